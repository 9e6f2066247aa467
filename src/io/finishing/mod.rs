//! Connections that outlast a switchover: the previous owner finishes them, and the new one forwards their
//! packets. `src/engine` decides when.

pub(crate) mod connections;
pub(crate) mod finisher;
mod forwarder;
pub mod forwarding;
mod gate;
mod hangs;
pub(crate) mod http3;
pub mod import;
mod loopback_arp;
mod own;
mod ports;
mod reported;
mod stored;
mod tap;
