//! What the daemon reports about this host: its addresses, its links and its sockets.

use crate::time::Instant;
use haclusterd_proto::{MacAddr, VipId};
use serde::Serialize;
use std::net::{IpAddr, SocketAddr};

/// This host, as the daemon last described it.
#[derive(Clone, Default, Serialize)]
pub(crate) struct Host {
    /// See [`Input::Macs`](crate::Input::Macs).
    pub macs: Vec<MacAddr>,
    /// Its listeners on the VIPs' binding ports, which other nodes test. Those for all addresses come first.
    pub sockets: Vec<SocketAddr>,
    /// See [`Input::RealServers`](crate::Input::RealServers).
    pub real_servers: Vec<(VipId, IpAddr)>,
    /// When a failed interface of a VIP last became usable. `None`: never.
    #[serde(skip)] // the model's interfaces never change
    pub link_returned_at: Option<Instant>,
}

impl Host {
    /// Whether this host is ready as a real server of the VIP.
    pub(crate) fn is_real_server(&self, vip: VipId) -> bool {
        self.real_servers.iter().any(|(id, _)| *id == vip)
    }
}
