//! Commands that change a running cluster: its settings, its members and the owners of its VIPs.

mod disks;
mod effect;
pub(super) mod files;
pub(super) mod last_two;
pub(super) mod new_vip;
pub(super) mod orders;
pub(super) mod placement;
pub(super) mod priority;
pub(super) mod settings;
pub(super) mod token;
pub(super) mod vip;
pub(super) mod voter;
