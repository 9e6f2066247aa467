//! The owner's side of draining HTTP/3. Nobody has a list of such connections, so the owner forwards all that are not its own.

use crate::interface::Action;
use crate::outbox::Outbox;
use crate::time::Instant;
use haclusterd_proto::cluster::Http3;
use haclusterd_proto::{NodeId, VipId};

#[derive(Clone, Default)]
pub(super) struct Http3Forwarding {
    /// The node from which this incarnation has taken the VIP over. After a restart, the kernel no longer knows this host's connections.
    last_owner: Option<NodeId>,
    /// When the forwarding ends, unless another message arrives. `None`: nothing is forwarded.
    ends_at: Option<Instant>,
}

impl Http3Forwarding {
    /// Called at a takeover.
    pub(super) fn begin(&mut self, vip: VipId, last_owner: Option<NodeId>, outbox: &mut Outbox) {
        self.stop(vip, outbox);
        self.last_owner = last_owner;
    }

    /// Processes a message, which holds until this time.
    pub(super) fn receive(&mut self, from: NodeId, message: Http3, until: Instant, outbox: &mut Outbox) {
        if self.last_owner != Some(from) || !message.is_sound() {
            return;
        }

        if message.next_hops.is_empty() {
            self.stop(message.vip, outbox);
        } else if self.ends_at.replace(until).is_none() {
            outbox.push(Action::ForwardHttp3(message));
        }
    }

    pub(super) fn stop(&mut self, vip: VipId, outbox: &mut Outbox) {
        if self.ends_at.take().is_some() {
            outbox.push(Action::ForwardHttp3(Http3::over(vip)));
        }
    }

    /// The node that gets the packets.
    pub(super) fn receiver(&self) -> Option<NodeId> {
        self.ends_at.and(self.last_owner)
    }

    pub(super) fn ends_at(&self) -> Option<Instant> {
        self.ends_at
    }
}
