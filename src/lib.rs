//! haclusterd keeps each virtual IP address (VIP) on one node of a cluster.
//!
//! This crate is the program. The crate `haclusterd-engine` makes all decisions, and is re-exported here as [`engine`].
//! The crate `haclusterd-proto` defines what nodes and commands send to each other.
//!
//! The code has layers. A file only imports from its own layer and the layers below it, and a test in `tests/integration`
//! checks this.
//!
//! | Layer | Code | Task |
//! |---|---|---|
//! | 5 | `src/main.rs`, [`cli`] | parses commands, prints results and returns exit codes |
//! | 4 | [`daemon`] | passes input to the engine, and has [`io`] carry out the engine's actions |
//! | 3 | [`io`], [`config`], `compat` | use the kernel, the network and files, and decide nothing |
//! | 2 | [`engine`] | combines the decisions of layer 1, and describes the cluster for commands and metrics |
//! | 1 | modules of the engine such as `voter`, `lease` and `candidacy` | make one decision each |
//! | 0 | `time`, `rank` and `owner` of the engine, `haclusterd-proto`, [`release`] | define basic types and formats |
//!
//! `docs/development/architecture.md` explains how the parts work together, and `docs/development/protocol.md` why a VIP never has two owners.

pub mod cli;
mod compat;
pub mod config;
pub mod daemon;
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
