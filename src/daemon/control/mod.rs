//! Answers operators' commands.

pub(super) mod api;
pub(super) mod handover;
pub(super) mod new_key;
pub(super) mod node_commands;
