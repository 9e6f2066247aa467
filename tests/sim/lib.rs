//! A simulated cluster: hosts, their kernels and the network between them, in simulated time.

#![allow(clippy::unwrap_used, missing_debug_implementations)]

mod clients;
pub mod cloud;
mod comparison;
pub mod connections;
pub mod documents;
pub mod journals;
mod nginx;
pub mod sessions;
pub mod world;
