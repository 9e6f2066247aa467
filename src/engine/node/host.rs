//! What the daemon reports about this host: its addresses, nginx's sockets, and whether the gateway answers.

use crate::time::{FAST_PROBE, Instant};
use haclusterd_proto::{MacAddr, VipId};
use serde::Serialize;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// In two-node mode, a node only takes over if the gateway has answered within this time.
const GATEWAY_TIMEOUT: Duration = Duration::from_millis(300);

/// This host, as the daemon last described it.
#[derive(Clone, Default, Serialize)]
pub(crate) struct Host {
    /// See [`Input::Macs`](crate::Input::Macs).
    pub macs: Vec<MacAddr>,
    /// See [`Input::Sockets`](crate::Input::Sockets).
    pub sockets: Vec<SocketAddr>,
    /// See [`Input::RealServers`](crate::Input::RealServers).
    pub real_servers: Vec<(VipId, IpAddr)>,
    /// When the gateway last answered. `None`: it has not answered yet.
    gateway_at: Option<Instant>,
    /// When the gateway was last probed.
    gateway_probed: Instant,
}

impl Host {
    /// Whether this host is ready as a real server of the VIP.
    pub fn is_real_server(&self, vip: VipId) -> bool {
        self.real_servers.iter().any(|(id, _)| *id == vip)
    }

    pub fn gateway_answered(&mut self, now: Instant) {
        self.gateway_at = Some(now);
    }

    /// Whether the gateway has answered just now.
    pub fn gateway_answers(&self, now: Instant) -> bool {
        self.gateway_at.is_some_and(|at| now.since(at) < GATEWAY_TIMEOUT)
    }

    /// Returns true if the caller must probe the gateway now.
    pub fn probe_gateway(&mut self, now: Instant) -> bool {
        let is_due = now.since(self.gateway_probed) >= FAST_PROBE;
        if is_due {
            self.gateway_probed = now;
        }
        is_due
    }
}
