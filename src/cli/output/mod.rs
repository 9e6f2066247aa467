//! How commands print, ask questions and log.

pub mod human;
pub(super) mod log;
pub mod print;
pub(super) mod prompt;
pub(super) mod sudo;
pub mod table;
