//! Virtual routers (VRRP), so that this node can share addresses with keepalived and other routers.
//!
//! VRRP has no voters: the master sends adverts, and a backup takes over when they stop. So a split network has two masters,
//! which `second_master` can only report. `router` is the state machine of the RFCs, and knows nothing of checks, groups and
//! addresses, so that it can be compared with their text. [`routers`] gives it a priority and the adverts that [`receive`] has
//! accepted, and makes the addresses follow its state. All routers of a group are asked before one of them takes over, so that
//! they become master together.

pub mod receive;
mod report;
mod router;
pub mod routers;
mod second_master;

pub use report::InstanceReport;
pub use router::*;
