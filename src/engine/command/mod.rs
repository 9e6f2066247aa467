//! Commands of operators, and the end of the daemon.

pub mod operator;
pub mod restart;
pub mod shutdown;
pub mod standby;
pub mod voter_requests;
