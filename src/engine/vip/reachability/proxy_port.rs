//! Whether clients use the port 80 that a process with `is_proxy` implies.
//!
//! A firewall may open the VIP only for HTTPS. So the port only judges an owner once it has been open on the VIP,
//! or while it is more open on another node. Until then, the owner watches for clients that it loses there.
//! Each observer that connects reports that once, by naming the owner among the members that it reaches.

use super::ports::VipPorts;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::NodeId;

#[derive(Clone, Default)]
pub(super) struct ProxyPort {
    was_open: bool,
    /// The owner at this node's last report, and the start of its daemon. A restart makes it forget.
    reported_to: Option<(NodeId, Option<Instant>)>,
}

impl ProxyPort {
    /// Whether failed connections say nothing about this owner.
    pub fn is_unused(&self, owner: NodeId, ports: &VipPorts) -> bool {
        !self.was_open && ports.has_only_proxy_port() && ports.worse_sockets(owner).is_empty()
    }

    /// Notes that the VIP has accepted a connection of this node. Returns true if it must report that.
    pub fn note_connection(&mut self, owner: NodeId, ports: &VipPorts, view: &View) -> bool {
        self.was_open |= ports.has_only_proxy_port();

        let daemon = (owner, view.of(owner).started_at());
        self.was_open && self.reported_to.replace(daemon) != Some(daemon)
    }

    /// Notes that the VIP has accepted a connection of another observer, or of a client.
    pub fn note_open(&mut self) {
        self.was_open = true;
    }
}
