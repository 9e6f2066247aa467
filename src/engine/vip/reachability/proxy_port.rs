//! Whether clients use the port 80 that a process with `is_proxy` implies.
//!
//! A firewall may open the VIP only for HTTPS. So the port only judges the owner once it has been open on the VIP. An owner
//! cannot see that itself, so each observer reports it once, by naming the owner among the members that it reaches.

use super::ports::VipPorts;

#[derive(Clone, Default)]
pub(super) struct ProxyPort {
    was_open: bool,
    /// This node has reported that since the owner has changed.
    is_reported: bool,
}

impl ProxyPort {
    /// Whether failed connections say nothing about the owner.
    pub fn is_unused(&self, ports: &VipPorts) -> bool {
        !self.was_open && ports.has_only_proxy_port()
    }

    /// Notes that the VIP has accepted a connection of this node. Returns true if it must report that.
    pub fn note_connection(&mut self, ports: &VipPorts) -> bool {
        self.was_open |= ports.has_only_proxy_port();
        self.was_open && !std::mem::replace(&mut self.is_reported, true)
    }

    /// Notes such a report of another observer.
    pub fn note_report(&mut self) {
        self.was_open = true;
    }

    pub fn note_new_owner(&mut self) {
        self.is_reported = false;
    }
}
