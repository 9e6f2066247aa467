//! haclusterd keeps each virtual IP address (VIP) on one node of a cluster.
//!
//! This crate is the program. The crate `haclusterd-engine` makes all decisions, and is re-exported here as [`engine`].
//! The crate `haclusterd-proto` defines what nodes and commands send to each other.
//!
//! `docs/development/architecture.md` explains the parts and their layers, and `docs/development/protocol.md` why a VIP never has two owners.

#![cfg_attr(not(test), warn(unreachable_pub))]

pub mod cli;
pub mod config;
mod daemon;
pub mod io;
pub mod release;
mod test_build;

pub use haclusterd_engine as engine;

#[cfg(any(test, fuzzing))]
#[path = "../tests/fuzz/mod.rs"]
pub mod fuzz;

#[cfg(test)]
#[path = "../tests/released/messages.rs"]
mod released_messages;

#[cfg(test)]
#[path = "../tests/support.rs"]
mod test_support;
