//! Virtual routers (VRRP).

pub mod receive;
mod report;
mod router;
pub mod routers;

pub use report::{InstanceReport, RouterCounts};
pub use router::*;
