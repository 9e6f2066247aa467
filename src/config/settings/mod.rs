//! The cluster settings: how they are combined with a node's file, and how they are edited, written, compared and shown.

pub(super) mod combine;
mod copy_rules;
mod digest;
pub mod edit;
pub(super) mod for_node;
mod inherit;
pub mod level;
mod needless;
pub(super) mod new_node;
pub(super) mod parsed;
pub(crate) mod settle;
mod shared;
pub(crate) mod show;
pub(super) mod write;
