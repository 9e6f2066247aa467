//! What the daemon offers to operators: the control socket, the status page with metrics, and the events.

pub mod control;
pub mod events;
pub mod history;
pub mod web;
