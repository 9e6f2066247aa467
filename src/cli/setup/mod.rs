//! Commands that make this host a node, check its setup, and undo it.

pub(super) mod bgp;
pub(super) mod check;
pub(super) mod container;
mod docker;
pub(super) mod doctor;
mod existing;
pub(super) mod import;
pub(super) mod init;
pub(super) mod join;
pub(super) mod migrate;
pub(super) mod new_node;
mod other_ports;
pub(super) mod probe;
pub(super) mod reset;
pub(super) mod running;
