//! The texts that operators read: reasons for decisions, and events in the log.

pub(crate) mod event;
pub(crate) mod reason;
