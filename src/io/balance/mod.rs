//! Load balancing with IPVS: the services that this host runs, and this host as a real server.

pub(crate) mod real_server;
pub(crate) mod services;
