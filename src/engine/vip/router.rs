//! A VIP that also has a virtual router, while a site moves from VRRP to the cluster.
//!
//! Its addresses follow the virtual router, and only the master is a candidate. No virtual router takes the VIP from an
//! owner in the cluster whose VRRP adverts do not arrive, for example because it no longer sends any. The master may
//! be a keepalived, so only the virtual router reports conflicts. The VIP has no observers, and the fence does not guard it.

use super::Vip;
use crate::election::owner::Owner;
use crate::text::reason::Ineligible;
use crate::view::View;
use serde::Serialize;
use std::time::Duration;

/// What a VIP knows of its virtual router.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct RouterLink {
    pub is_master: bool,
    /// Interval between two of its adverts.
    pub interval: Duration,
}

impl Vip {
    /// Returns true if the router's state has changed.
    pub(crate) fn set_router(&mut self, link: Option<RouterLink>) -> bool {
        // Notify programs now follow the VIP, and must learn its state.
        if self.router.is_some() && link.is_none() {
            self.last_notified = Default::default();
        }
        std::mem::replace(&mut self.router, link) != link
    }

    pub(crate) fn has_router(&self) -> bool {
        self.router.is_some()
    }

    /// `None`: the VIP has no virtual router, or that is the master.
    pub(super) fn router_exclusion(&self) -> Option<Ineligible> {
        self.router.is_some_and(|router| !router.is_master).then_some(Ineligible::NotMaster)
    }

    /// Whether this node's virtual router must not be the master, unless it hears another one.
    pub(crate) fn keeps_router_back(&self, view: &View) -> bool {
        matches!(self.owner(view), Owner::Peer(_))
    }

    /// The interval at which the addresses are renewed. Only an advert of the virtual router extends their end.
    pub(super) fn with_router_interval(&self, interval: Duration) -> Duration {
        self.router.map_or(interval, |router| interval.max(router.interval))
    }
}
