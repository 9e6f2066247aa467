//! What other nodes must know of a node besides its adverts and its record, mostly for forecasts.
//!
//! A node sends this with its adverts to all members, unless it is empty. No grant depends on it.

use crate::cluster::{MAX_ADDRESSES, MAX_VIPS};
use crate::units::{MacAddr, VipId};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// What the sender could serve.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    /// It is one of two voters, and its gateway does not answer.
    pub misses_gateway: bool,
    /// The VIPs whose service answers there although a check fails, ordered by ID.
    pub answers: Vec<VipId>,
    /// Its virtual routers, ordered by ID. VRRP itself does not show backups.
    pub routers: Vec<(VipId, RouterRank)>,
    /// All its MAC addresses, in ascending order. Empty: its record has room for them.
    pub macs: Vec<MacAddr>,
}

/// The greatest one becomes the master.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouterRank {
    /// Effective priority. `None`: the router is ineligible.
    pub priority: Option<u8>,
    /// The source of its adverts. `None`: its interface has no address.
    pub address: Option<IpAddr>,
}

impl Readiness {
    /// Returns true if the message keeps all limits. An honest node sends no other.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.answers.len().max(self.routers.len()) <= MAX_VIPS && self.macs.len() <= MAX_ADDRESSES + MAX_VIPS
    }

    /// `None`: the sender has no such virtual router.
    #[must_use]
    pub fn router(&self, id: VipId) -> Option<RouterRank> {
        self.routers.binary_search_by_key(&id, |(id, _)| *id).ok().map(|at| self.routers[at].1)
    }
}
