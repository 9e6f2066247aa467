//! What a node's checks have found, in more detail than its adverts and its member record can say.
//!
//! A node sends this to all members while one of its checks fails or has failed lately, and while a page fails on
//! another node. Only the order of candidates depends on it, never a grant.

use crate::cluster::MAX_VIPS;
use crate::control::Degree;
use crate::units::{Incarnation, VipId};
use serde::{Deserialize, Serialize};

/// The results of the sender's checks, and what they mean for its VIPs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// Its standing for all VIPs that name no checks.
    pub standing: Standing,
    /// Its standing for each other VIP, ordered by ID.
    pub vips: Vec<(VipId, Standing)>,
    /// Its checks, except roles.
    pub checks: Vec<Finding>,
}

/// How well a node can serve a VIP, by the checks that count for it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// How badly they fail. `None`: the node is healthy.
    pub failure: Option<Degree>,
    /// They leave the node no priority, so it only owns the VIP if no other one is better.
    pub is_last_resort: bool,
    /// They, or the node's links, have failed repeatedly.
    pub is_held_down: bool,
}

/// The recent results of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The check's name.
    pub check: String,
    /// The degree in which it counts as failed. `None`: it does not.
    pub failure: Option<Degree>,
    /// The degree of its last failed result, and the milliseconds since then. `None`: there was none.
    pub last_failure: Option<(Degree, u32)>,
    /// Each of its parts, with the milliseconds since that has last passed.
    pub passed_ms: Vec<(String, u32)>,
}

impl Finding {
    /// Maximum number of parts.
    pub const MAX_PARTS: usize = 16;
}

impl Findings {
    /// Maximum number of checks: those of a node, and as many that VIPs name but the node lacks.
    pub const MAX_CHECKS: usize = 2 * crate::member::MAX_CHECKS;

    /// Returns true if the message keeps all limits. An honest node sends no other.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.vips.len() <= MAX_VIPS
            && self.checks.len() <= Findings::MAX_CHECKS
            && self.checks.iter().all(|finding| finding.passed_ms.len() <= Finding::MAX_PARTS)
    }

    /// `None`: the sender has no such check.
    #[must_use]
    pub fn of_check(&self, name: &str) -> Option<&Finding> {
        self.checks.iter().find(|finding| finding.check == name)
    }

    /// The sender's standing for this VIP.
    #[must_use]
    pub fn of_vip(&self, vip: VipId) -> Standing {
        self.vips.binary_search_by_key(&vip, |(id, _)| *id).map_or(self.standing, |at| self.vips[at].1)
    }
}
