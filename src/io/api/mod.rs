//! What the daemon offers to operators: the control socket, the status page with metrics, and the events.

pub mod control;
pub(crate) mod events;
pub(crate) mod history;
pub(crate) mod web;
