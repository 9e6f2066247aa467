//! The cluster document and its next version. Independent of [`Engine`](crate::Engine).
//!
//! All nodes store the same document, and each change makes a whole new version. [`founding`] chooses the host that creates the
//! first one. [`membership`] computes the next version from the present one, and [`consensus`] has the voters decide it. If
//! another change is decided first, the proposer applies its own again to that version, so neither is lost. Leases are not in the
//! document, so a failover waits for no disk.

pub mod consensus;
pub mod founding;
mod joins;
pub mod membership;
