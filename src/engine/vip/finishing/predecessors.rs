//! The earlier owners of a VIP, as its owner sees them. It forwards the connections that they report. While a report may still come,
//! it resets no connection that it does not know.

use super::http3::Http3Forwarding;
use crate::election::peers::Peer;
use crate::interface::{Action, VipConfig};
use crate::outbox::Outbox;
use crate::reach::VipPorts;
use crate::time::Instant;
use crate::view::View;
use crate::vip::ownership::Ownership;
use haclusterd_proto::cluster::{Connections, Http3};
use haclusterd_proto::{Incarnation, NodeId, VipId};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time for which [`Action::AwaitConnections`] holds resets back.
const AWAIT_TIME: Duration = Duration::from_secs(1);
/// A previous owner gets copies of packets for this long after its release. Only its fence keeps it from routing them, and
/// a daemon that stops removes its fence after 200 ms at the earliest.
const COPY_TIME: Duration = Duration::from_millis(180);
/// A node that finishes connections reports them at least this often.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// A node without a report for this long finishes no connections.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Default, Serialize)]
pub(super) struct Predecessors {
    /// The nodes that finish connections.
    forwarding: BTreeMap<NodeId, Forwarding>,
    #[serde(skip)] // no decision depends on it
    http3: Http3Forwarding,
    /// The nodes that may return and finish connections.
    #[serde(skip)] // only resets depend on it
    expected: BTreeMap<NodeId, Expected>,
    /// The end of the last [`Action::AwaitConnections`].
    #[serde(skip)] // only resets depend on it
    awaited_until: Instant,
    /// See [`Predecessors::await_rival`].
    #[serde(skip)] // only resets depend on it
    rival_until: Instant,
    /// The result of [`Predecessors::expected_until`] at the last [`Action::HoldResets`].
    #[serde(skip)] // only resets depend on it
    held_until: Instant,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Forwarding {
    /// Number of connections that are left.
    remaining: u32,
    /// Number of the node's latest list.
    list: u64,
    /// When this node stops forwarding packets, unless another report arrives.
    ends_at: Instant,
}

#[derive(Clone, Copy)]
struct Expected {
    /// A later incarnation finishes no connections.
    incarnation: Option<Incarnation>,
    until: Instant,
}

impl Predecessors {
    pub(crate) fn is_forwarding_to(&self, node: NodeId) -> bool {
        self.forwarding.get(&node).is_some_and(|forwarding| forwarding.remaining > 0)
            || self.http3.receiver() == Some(node)
    }

    /// The nodes that have reported connections, each with their number, and whether it finishes HTTP/3.
    pub(crate) fn finishing(&self) -> impl Iterator<Item = (NodeId, u32, bool)> {
        let receiver = self.http3.receiver();
        let unlisted = receiver.filter(|node| !self.forwarding.contains_key(node)).map(|node| (node, 0));

        let listed = self.forwarding.iter().map(|(node, forwarding)| (*node, forwarding.remaining));
        listed.chain(unlisted).map(move |(node, remaining)| (node, remaining, receiver == Some(node)))
    }

    /// Until when this host resets no unknown connections. A challenge would have no effect before.
    pub(crate) fn quiet_until(&self) -> Instant {
        self.awaited_until.max(self.expected_until())
    }

    fn expected_until(&self) -> Instant {
        self.expected.values().map(|expected| expected.until).fold(self.rival_until, Instant::max)
    }

    /// Notes until when the other one of two voters may be a second owner, with connections of its own.
    pub(crate) fn await_rival(&mut self, until: Option<Instant>) {
        self.rival_until = until.unwrap_or_default();
    }

    /// Notes that the node may finish connections if it returns before this time.
    pub(crate) fn expect(&mut self, node: NodeId, until: Instant, config: &VipConfig, view: &View) {
        let until = until.min(view.now + config.reset_delay);
        if view.now < until && view.node.config.fenced {
            self.expected.insert(node, Expected { incarnation: incarnation_of(node, view), until });
        }
    }

    /// Called at a takeover. Finds the earlier owners that may still have connections.
    pub(crate) fn begin(
        &mut self,
        config: &VipConfig,
        ownership: &Ownership,
        view: &View,
        outbox: &mut Outbox,
    ) {
        self.held_until = Instant::default();
        let (lease, last_owner) = (view.election.timers.lease, ownership.last_owner());
        let may_finish = |(node, end)| view.now.since(end) < config.finish && view.is_alive(node);
        self.http3.begin(config.id, last_owner.map(|(node, _)| node), outbox);

        for (node, end) in ownership.earlier_owners() {
            let (peer, is_last) = (view.of(node), last_owner == Some((node, end)));
            // This node may only have got its adverts through a voter, or rarely.
            let silence = peer.silence().unwrap_or(Duration::MAX).min(view.now.since(end) + lease);
            // A short lease ends before its holder counts as failed.
            let is_missing = !peer.is_alive() || (is_last && silence > lease / 2);
            let can_finish = !peer.is_stopping() && peer.reach().is_none_or(|reach| reach.is_fenced);

            if is_missing && can_finish && view.now.since(end) < config.finish + config.reset_delay {
                self.expect(node, view.now + config.reset_delay.saturating_sub(silence), config, view);
            }
            if is_last && !is_missing && may_finish((node, end)) && view.node.config.fenced {
                outbox.push(Action::AwaitHttp3(config.id));
            }
        }

        if !view.node.config.fenced || !ownership.earlier_owners().any(may_finish) {
            return;
        }
        self.await_list(config.id, view.now, outbox);

        // A real server's resets pass its fence, so it must not get the packets of other hosts' connections.
        let Some((node, end)) = last_owner.filter(|last| may_finish(*last) && !config.balanced) else {
            return;
        };
        if view.now < end + COPY_TIME && view.of(node).reach().is_some_and(|reach| reach.is_fenced) {
            let to = VipPorts::new(config, view).addresses_of(node);
            outbox.push(Action::CopyPackets { vip: config.id, to, until: end + COPY_TIME });
        }
    }

    fn await_list(&mut self, vip: VipId, now: Instant, outbox: &mut Outbox) {
        self.awaited_until = now + AWAIT_TIME;
        outbox.push(Action::AwaitConnections(vip));
    }

    /// Processes the report of a node that finishes connections.
    pub(crate) fn receive(
        &mut self,
        from: NodeId,
        report: Connections,
        config: &VipConfig,
        view: &View,
        outbox: &mut Outbox,
    ) {
        let Connections { remaining, list, complete, .. } = report;
        let last_list = self.forwarding.get(&from).map(|forwarding| forwarding.list);
        if last_list > Some(list) {
            return;
        }

        let timeout = if remaining == 0 { REPORT_TIMEOUT } else { patience(config, view) };
        self.forwarding.insert(from, Forwarding { remaining, list, ends_at: view.now + timeout });
        self.expected.remove(&from);

        if !complete || last_list != Some(list) {
            self.await_list(config.id, view.now, outbox);
        }
        outbox.push(Action::Forward { to: from, connections: report });
    }

    /// Processes the message of a node that finishes HTTP/3.
    pub(crate) fn receive_http3(
        &mut self,
        from: NodeId,
        message: Http3,
        config: &VipConfig,
        view: &View,
        outbox: &mut Outbox,
    ) {
        self.http3.receive(from, message, view.now + patience(config, view), outbox);
    }

    /// Gives up on the nodes that no longer report or cannot return, and holds resets back for the others.
    pub(crate) fn step(&mut self, vip: VipId, is_owner: bool, view: &View, outbox: &mut Outbox) {
        let now = view.now;
        self.forwarding.retain(|to, forwarding| {
            if forwarding.ends_at <= now {
                outbox.push(Action::StopForwarding { vip, to: *to });
            }
            now < forwarding.ends_at
        });
        if self.http3.ends_at().is_some_and(|at| at <= now || !is_owner) {
            self.http3.stop(vip, outbox);
        }
        self.expected.retain(|node, it| now < it.until && incarnation_of(*node, view) == it.incarnation);

        let until = self.expected_until();
        // A long wait must not outlast this ownership in the kernel.
        let must_tell = is_owner || until < self.held_until;
        if must_tell && until.max(now) != self.held_until.max(now) {
            self.held_until = until;
            outbox.push(Action::HoldResets { vip, until: self.quiet_until().max(now) });
        }
    }

    /// Called when the VIP is removed from the configuration.
    pub(crate) fn forget(&mut self, vip: VipId, outbox: &mut Outbox) {
        self.http3.stop(vip, outbox);
        for to in std::mem::take(&mut self.forwarding).into_keys() {
            outbox.push(Action::StopForwarding { vip, to });
        }
    }

    /// When forwarding to a node ends.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.forwarding.values().map(|forwarding| forwarding.ends_at).chain(self.http3.ends_at()).min()
    }
}

/// How long packets are forwarded after a node's last report. A pause of that node must cost no connection, unless it ends an owner's
/// connections too.
fn patience(config: &VipConfig, view: &View) -> Duration {
    REPORT_TIMEOUT.max(view.election.timers.lease).max(config.reset_delay + REPORT_INTERVAL)
}

fn incarnation_of(node: NodeId, view: &View) -> Option<Incarnation> {
    view.election.peers.get(node).and_then(Peer::incarnation)
}
