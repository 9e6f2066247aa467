//! Virtual routers (VRRP).

pub mod receive;
mod report;
mod router;
pub mod routers;
mod second_master;

pub use report::{InstanceReport, RouterCounts};
pub use router::*;
