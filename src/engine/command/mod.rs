//! Commands of operators, and the end of the daemon.
//!
//! A command has two phases. The first one only reads the state: it predicts the effect, and refuses with a remedy if, for
//! example, a VIP would lose its only candidate. The accepted command then arrives as an input, so the journal records it. No
//! command assigns a VIP. A move, standby or a stop only changes the candidates or their order, and the usual election does the
//! rest. So a lost or late command cannot cause a second owner.

mod move_judge;
pub(crate) mod operator;
pub mod restart;
pub(crate) mod shutdown;
pub(crate) mod standby;
pub(crate) mod stored_moves;
pub(crate) mod voter_requests;
