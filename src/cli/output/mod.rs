//! How commands print, ask questions and log.

pub(crate) mod human;
pub(super) mod log;
pub(crate) mod print;
pub(super) mod prompt;
pub(super) mod sudo;
pub(crate) mod table;
