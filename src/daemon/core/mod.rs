//! The core thread, which runs the engine and carries out its actions.

pub(crate) mod engine_config;
pub(crate) mod executor;
pub(super) mod kernel_events;
pub(super) mod lateness;
pub(super) mod queues;
pub(super) mod resume;
pub(super) mod stalls;
pub(super) mod thread;
