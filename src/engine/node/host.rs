//! What the daemon reports about this host: its addresses, nginx's sockets, and whether the gateway answers.

use crate::time::{FAST_PROBE, Instant};
use haclusterd_proto::{MacAddr, VipId};
use serde::Serialize;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// In two-node mode, a node only takes over if the gateway has answered within this time.
const GATEWAY_TIMEOUT: Duration = Duration::from_millis(300);
/// Interval between two probes of the gateway while the other voter's adverts arrive.
const GATEWAY_INTERVAL: Duration = Duration::from_secs(1);
/// The gateway is reported once it has answered no probe for this long.
const GATEWAY_REPORT_DELAY: Duration = Duration::from_secs(5);

/// This host, as the daemon last described it.
#[derive(Clone, Default, Serialize)]
pub(crate) struct Host {
    /// See [`Input::Macs`](crate::Input::Macs).
    pub macs: Vec<MacAddr>,
    /// See [`Input::Sockets`](crate::Input::Sockets).
    pub sockets: Vec<SocketAddr>,
    /// See [`Input::RealServers`](crate::Input::RealServers).
    pub real_servers: Vec<(VipId, IpAddr)>,
    /// When a failed interface of a VIP last became usable. `None`: never.
    #[serde(skip)] // the model's interfaces never change
    pub link_returned_at: Option<Instant>,
    /// When the gateway last answered while the other voter was suspect. `None`: never.
    gateway_at: Option<Instant>,
    /// When the gateway was last probed.
    gateway_probed: Instant,
    /// When the first probe since the gateway's last answer was sent. `None`: there was no such probe.
    gateway_awaited: Option<Instant>,
}

impl Host {
    /// Whether this host is ready as a real server of the VIP.
    pub fn is_real_server(&self, vip: VipId) -> bool {
        self.real_servers.iter().any(|(id, _)| *id == vip)
    }

    /// `is_urgent`: the other voter is suspect. An earlier answer permits no takeover, because this node may have been
    /// cut off since.
    pub fn gateway_answered(&mut self, is_urgent: bool, now: Instant) {
        self.gateway_awaited = None;
        if is_urgent {
            self.gateway_at = Some(now);
        }
    }

    /// Forgets unanswered probes, because this node needs no gateway.
    pub fn forget_gateway(&mut self) {
        self.gateway_awaited = None;
    }

    /// Whether this node needs the gateway for a takeover, and its probes have been unanswered for a while.
    pub fn misses_gateway(&self) -> bool {
        self.gateway_awaited.is_some_and(|at| self.gateway_probed.since(at) >= GATEWAY_REPORT_DELAY)
    }

    /// Whether the gateway has answered just now.
    pub fn gateway_answers(&self, now: Instant) -> bool {
        self.gateway_at.is_some_and(|at| now.since(at) < GATEWAY_TIMEOUT)
    }

    /// Returns true if the caller must probe the gateway now. `is_urgent`: the other voter is suspect.
    pub fn probe_gateway(&mut self, is_urgent: bool, now: Instant) -> bool {
        let interval = match (is_urgent, self.gateway_awaited.is_none() && self.gateway_answers(now)) {
            (false, _) => GATEWAY_INTERVAL,
            (true, true) => GATEWAY_TIMEOUT / 2,
            (true, false) => FAST_PROBE,
        };
        let is_due = now.since(self.gateway_probed) >= interval;
        if is_due {
            self.gateway_probed = now;
            self.gateway_awaited.get_or_insert(now);
        }
        is_due
    }
}
