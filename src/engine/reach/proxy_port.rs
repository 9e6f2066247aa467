//! Whether clients use the port 80 that a process with `is_proxy` implies.
//!
//! A firewall may open the VIP only for HTTPS. So an observer that has never found port 80 open there tries port 443 once.
//! If that fails too, it misses the VIP until the owner has served a client at one of these ports.
//! Each observer that connects to port 80 reports that once, by naming the owner among the members that it reaches.
//! The owner repeats that for each daemon that starts.

use super::vip_ports::VipPorts;
use crate::interface::reach::Attempt;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::NodeId;
use std::net::SocketAddr;

const HTTPS_PORT: u16 = 443;

#[derive(Clone, Default)]
pub(super) struct ProxyPort {
    was_open: bool,
    /// This daemon knows that from a connection since its start, and not only from a reminder.
    has_evidence: bool,
    https: Https,
    /// The next success may be that of port 443. Attempts can overlap, and their results name no port.
    has_asked_for_https: bool,
    /// The owner at this node's last report, and the start of its daemon. A restart makes it forget.
    reported_to: Option<(NodeId, Option<Instant>)>,
    /// The start of the newest daemon that this node has reminded as the owner.
    reminded: Option<Instant>,
}

/// What an observer knows of port 443 on the present owner. It makes only one attempt.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Https {
    #[default]
    Untried,
    /// Port 80 is closed, so the next attempt includes port 443.
    Wanted,
    Closed,
    /// It has accepted this node, or the owner serves clients. Port 80 may be closed on purpose.
    Open,
}

impl ProxyPort {
    /// Whether failed connections to port 80 alone say nothing about this owner.
    pub(crate) fn is_unproven(&self, owner: NodeId, ports: &VipPorts) -> bool {
        !self.was_open && ports.has_only_proxy_port() && ports.worse_sockets(owner).is_empty()
    }

    /// Adds port 443 to the sockets of a new attempt, if that is wanted.
    pub(crate) fn begin_attempt(&mut self, sockets: &mut Vec<SocketAddr>, owner: NodeId, ports: &VipPorts) {
        if self.https == Https::Wanted && self.is_unproven(owner, ports) {
            self.https = Https::Closed;
            self.has_asked_for_https = true;
            add_port(sockets, HTTPS_PORT);
        }
    }

    /// What the result of an attempt says about the owner. `is_routed`: no ARP tells a closed port from a missing address.
    pub(crate) fn weigh(
        &mut self,
        attempt: Attempt,
        is_routed: bool,
        owner: NodeId,
        ports: &VipPorts,
    ) -> Attempt {
        if attempt == Attempt::Reached && std::mem::take(&mut self.has_asked_for_https) && !self.was_open {
            self.https = Https::Open;
            return Attempt::Answered;
        }

        let reaches = match attempt {
            Attempt::Closed { reaches } if self.is_unproven(owner, ports) => reaches,
            Attempt::Missed { reaches } if is_routed && self.is_unproven(owner, ports) => reaches,
            other => return other,
        };
        match self.https {
            Https::Open => return Attempt::Answered,
            Https::Untried => self.https = Https::Wanted,
            Https::Wanted | Https::Closed => {}
        }

        if is_routed || !ports.expected_open(owner).is_empty() {
            Attempt::Missed { reaches }
        } else {
            Attempt::Closed { reaches }
        }
    }

    /// Notes that the VIP has accepted a connection of this node. Returns true if it must report that.
    pub(crate) fn note_connection(&mut self, owner: NodeId, ports: &VipPorts, view: &View) -> bool {
        if ports.has_only_proxy_port() {
            self.note_open();
        }

        let daemon = (owner, view.of(owner).started_at());
        self.was_open && self.reported_to.replace(daemon) != Some(daemon)
    }

    /// Whether this node, the owner, must report that port 80 was open. It does not pass a reminder on, or no
    /// restart would make a cluster forget a port that is now closed on purpose.
    pub(crate) fn must_remind(&mut self, view: &View) -> bool {
        if !self.has_evidence {
            return false;
        }

        let newest = view.election.active_peers(view.now).filter_map(|(_, peer)| peer.started_at()).max();
        let is_new = newest > self.reminded;
        self.reminded = self.reminded.max(newest);
        is_new
    }

    /// Notes that the VIP has accepted a connection of an observer.
    pub(crate) fn note_open(&mut self) {
        (self.was_open, self.has_evidence) = (true, true);
    }

    pub(crate) fn note_reminder(&mut self) {
        self.was_open = true;
    }

    /// Notes that the owner serves clients.
    pub(crate) fn note_clients(&mut self) {
        self.https = Https::Open;
    }

    /// Whether this node's attempts fail although the owner works.
    pub(crate) fn hides_service(&self, owner: NodeId, ports: &VipPorts) -> bool {
        self.https == Https::Open && self.is_unproven(owner, ports)
    }

    pub(crate) fn note_new_owner(&mut self) {
        self.https = Https::Untried;
    }
}

/// Adds this port for the address of each socket.
pub(super) fn add_port(sockets: &mut Vec<SocketAddr>, port: u16) {
    let added = Vec::from_iter(sockets.iter().map(|socket| SocketAddr::new(socket.ip(), port)));
    sockets.extend(added);
}
