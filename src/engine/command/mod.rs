//! Commands of operators, and the end of the daemon.

mod move_judge;
pub mod operator;
pub mod restart;
pub mod shutdown;
pub mod standby;
pub(crate) mod stored_moves;
pub mod voter_requests;
