//! Wrappers of the kernel's interfaces and of other programs, which all features share.

pub(crate) mod challenges;
pub mod clock;
pub mod command;
pub(crate) mod connection_limit;
pub(crate) mod heap;
pub(super) mod http;
pub(crate) mod ipvs;
pub(crate) mod local;
pub(in crate::io) mod mounts;
pub(crate) mod name_service;
pub mod neighbor;
pub mod netlink;
pub(super) mod own_addresses;
pub(crate) mod patience;
pub(super) mod priority;
pub mod realtime;
pub(crate) mod segment;
pub(crate) mod signals;
pub mod sockets;
pub(crate) mod sysctl;
pub(crate) mod systemd;
#[cfg(test)]
pub(super) mod test_servers;
pub(super) mod trust;
