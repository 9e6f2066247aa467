//! Wrappers of the kernel's interfaces and of other programs, which all features share.

pub(crate) mod challenges;
pub mod clock;
pub mod command;
pub mod connection_limit;
pub(super) mod http;
pub mod ipvs;
pub mod local;
pub mod name_service;
pub mod neighbor;
pub mod netlink;
pub(super) mod own_addresses;
pub(crate) mod patience;
pub(super) mod priority;
pub mod realtime;
pub mod segment;
pub mod signals;
pub mod sockets;
pub mod sysctl;
pub mod systemd;
#[cfg(test)]
pub(super) mod test_servers;
pub(super) mod trust;
