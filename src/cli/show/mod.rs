//! Commands that show the cluster and its past, and change nothing.

pub(super) mod config;
pub(super) mod events;
pub(super) mod explain;
pub(super) mod history;
pub mod members;
pub(crate) mod replay;
pub mod services;
pub(super) mod simulate;
pub(super) mod sites;
pub mod status;
pub(super) mod top;
pub(super) mod when;
