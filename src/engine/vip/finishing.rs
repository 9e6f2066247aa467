//! Connections that outlast a planned switchover. The previous owner still serves them, and the owner forwards their packets to it.
//!
//! ```text
//! previous owner                                       owner
//!   Finish: takes no new connections
//!   releases the VIP --------------------------------> AwaitConnections: resets no unknown connection
//!                                                      takes the VIP over
//!   ListConnections: lists its connections ----------> Forward: sends it their packets
//!   reports changes at least every second -----------> Forward
//!   EndFinish: none is left, or the time is up         StopForwarding
//! ```
//! If an owner fails, nobody finishes its connections. So each owner sends their list to the next candidates. The next owner then
//! makes the clients notice that their server is gone.
//!
//! A host that finishes connections is bound to the voters like an owner: if it loses contact with their majority, the fence drops its
//! packets within a lease.

use super::candidacy::Phase;
use super::facts::Facts;
use super::ownership::Ownership;
use super::ranking::Ranking;
use super::reachability::VipPorts;
use crate::election::peers::Peer;
use crate::event::VipNotice;
use crate::interface::{Action, Stale, VipConfig};
use crate::node::ShutdownPhase;
use crate::outbox::Outbox;
use crate::schedule::Next;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::cluster::{Connections, Message};
use haclusterd_proto::control;
use haclusterd_proto::{Incarnation, NodeId, Term, VipId};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// An unhealthy node finishes its connections for at most this long, because an nginx that hangs never answers.
const UNHEALTHY_LIMIT: Duration = Duration::from_secs(5);
/// A node that stops finishes its connections for at most this long.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(5);
/// After that, it has this long to reset each connection between two requests.
const IDLE_TIME: Duration = Duration::from_millis(600);
/// The time for finishing connections is extended at least this often.
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Time that the fence gets to open again after a pause of this node. Until then, it may drop resets.
const REOPEN_TIME: Duration = Duration::from_millis(50);
/// Maximum time that the kernel gets to reset the connections that are left.
const RESET_TIMEOUT: Duration = Duration::from_secs(1);
/// A previous owner gets copies of packets for this long after its release. Only its fence keeps it from routing them, and
/// a daemon that stops removes its fence after 200 ms at the earliest.
const COPY_TIME: Duration = Duration::from_millis(180);
/// An owner forwards no packets to a node whose last report is older than this, and than a lease: a shorter pause
/// of that node must cost no connection. Reports come every second.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Suspended connections are reset after this time, which outlasts the restart of a switch.
const SUSPENSION_LIMIT: Duration = Duration::from_secs(600);
/// Maximum number of candidates that get an owner's connections. With all members, its traffic would grow with the cluster.
const MAX_SUCCESSORS: usize = 4;

/// The connections of a VIP that outlast a switchover.
#[derive(Clone, Default, Serialize)]
pub(crate) struct Leftovers {
    /// This node still serves connections of the VIP, although it has handed the VIP over.
    finishing: Option<Finishing>,
    /// Until when this node keeps the connections that it had when its network failed. `None`: it keeps none.
    #[serde(skip)] // the model's interfaces never change
    suspended_until: Option<Instant>,
    /// P7: the previous owner may still serve its connections.
    #[serde(skip)] // follows from the VIP's doubt
    is_in_doubt: bool,
    /// The previous owner was missing at the takeover, and its clients have not been challenged yet.
    #[serde(skip)] // no decision depends on it
    owes_challenges: bool,
    /// The nodes that finish connections of the VIP, which this node has taken over.
    forwarding: BTreeMap<NodeId, Forwarding>,
    /// The nodes that get this node's connections. `None`: it does not serve the VIP. No decision depends on it.
    #[serde(skip)]
    successors: Option<BTreeMap<NodeId, Incarnation>>,
}

/// The facts on which the next step of finishing depends.
pub(super) struct Conditions {
    /// Until when the fence may let the connections pass. `None`: this node has lost contact with the voters.
    pub contact_until: Option<Instant>,
    /// This node's service is down, so it will not read further requests.
    pub is_down: bool,
    /// The owner may still balance new connections to this node.
    pub expects_connections: bool,
    /// This node may get the VIP back: it neither stops nor is in standby.
    pub may_return: bool,
}

/// This node finishes the connections of a VIP that it has handed over.
#[derive(Clone, Copy, Debug, Serialize)]
struct Finishing {
    /// When the connections that are left are reset.
    ends_at: Instant,
    /// When the fence gets a later end.
    renew_at: Instant,
    /// Number of connections that are left. `None`: not known yet.
    remaining: Option<u32>,
    /// The owner that gets the reports, with its term and incarnation. `None`: none yet.
    reported_to: Option<(NodeId, Term, Incarnation)>,
    /// When the connections that were left were reset.
    reset_at: Option<Instant>,
    /// No connection is reset before this time. No rule of the ownership protocol depends on it.
    #[serde(skip)]
    reopened_at: Instant,
    /// The last [`Action::ResetStale`]. No decision depends on it.
    #[serde(skip)]
    stale: Option<Stale>,
}

/// Another node finishes connections of a VIP that this node has taken over.
#[derive(Clone, Copy, Debug, Serialize)]
struct Forwarding {
    /// Number of connections that are left.
    remaining: u32,
    /// Number of the node's latest list.
    list: u64,
    reported_at: Instant,
}

impl Forwarding {
    /// When this node stops forwarding packets, unless another report arrives.
    fn ends_at(&self, view: &View) -> Instant {
        if self.remaining == 0 {
            return self.reported_at + REPORT_TIMEOUT;
        }
        self.reported_at + REPORT_TIMEOUT.max(view.election.timers.lease)
    }
}

impl Finishing {
    /// When the connections that are left are reset.
    fn ends_at(&self, view: &View) -> Instant {
        idle_reset_at(view).map_or(self.ends_at, |at| self.ends_at.min(at + IDLE_TIME)).max(self.reopened_at)
    }
}

/// From when on connections are reset between two requests. `None`: this node does not stop.
fn idle_reset_at(view: &View) -> Option<Instant> {
    match view.node.shutdown {
        Some(ShutdownPhase::Stopping { since }) => Some(since + SHUTDOWN_LIMIT),
        _ => None,
    }
}

impl Leftovers {
    pub fn is_finishing(&self) -> bool {
        self.finishing.is_some()
    }

    /// Whether this node forwards packets to connections that the other one finishes.
    pub fn is_forwarding_to(&self, node: NodeId) -> bool {
        self.forwarding.get(&node).is_some_and(|forwarding| forwarding.remaining > 0)
    }

    /// Begins to finish this node's connections. Returns false if the configuration or the host does not allow that.
    pub(super) fn begin_finishing(&mut self, is_healthy: bool, facts: &Facts, view: &View) -> bool {
        let limit = if is_healthy { facts.config.finish } else { facts.config.finish.min(UNHEALTHY_LIMIT) };
        if limit.is_zero() || !view.node.config.fenced || !facts.has_interface {
            return false;
        }
        let (ends_at, renew_at) = (view.now + limit, view.now);
        self.finishing = Some(Finishing {
            ends_at,
            renew_at,
            remaining: None,
            reported_to: None,
            reset_at: None,
            reopened_at: view.now,
            stale: None,
        });
        true
    }

    /// Keeps this node's connections although the addresses are removed, because the VIP may come back.
    pub(super) fn suspend(&mut self, now: Instant) {
        self.suspended_until = Some(now + SUSPENSION_LIMIT);
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.suspended_until.is_some()
    }

    /// Resets the suspended connections once they cannot continue.
    pub(super) fn review_suspension(
        &mut self,
        has_lost_role: bool,
        facts: &Facts,
        view: &View,
        outbox: &mut Outbox,
    ) {
        if matches!(facts.phase, Phase::Owner { .. }) {
            self.suspended_until = None;
        }
        let Some(until) = self.suspended_until else { return };

        if facts.owning_peer(view).is_some() || has_lost_role || view.node.is_stopping() || view.now >= until
        {
            self.reset_suspended(facts.config.id, outbox);
        }
    }

    fn reset_suspended(&mut self, vip: VipId, outbox: &mut Outbox) {
        if self.suspended_until.take().is_some() {
            outbox.push(Action::ResetConnections { vip, until: None });
        }
    }

    /// Stops forwarding packets to nodes whose reports no longer arrive.
    pub(super) fn expire_forwarding(&mut self, vip: VipId, view: &View, outbox: &mut Outbox) {
        self.forwarding.retain(|to, forwarding| {
            let continues = forwarding.ends_at(view) > view.now;
            if !continues {
                outbox.push(Action::StopForwarding { vip, to: *to });
            }
            continues
        });
    }

    /// Takes the next step with the connections that this node finishes.
    pub(super) fn continue_finishing(
        &mut self,
        conditions: &Conditions,
        facts: &Facts,
        view: &View,
        outbox: &mut Outbox,
    ) {
        let (vip, now) = (facts.config.id, view.now);
        let Some(mut finishing) = self.finishing else { return };
        match facts.phase {
            // The addresses have not been moved yet.
            Phase::Releasing { .. } => return,
            // The VIP is back, so its connections are served as before.
            Phase::Owner { .. } => return self.cancel(),
            Phase::Idle | Phase::Requesting { .. } => {}
        }
        let is_reset = finishing.reset_at.is_some_and(|at| now >= at + RESET_TIMEOUT);
        let is_done = finishing.remaining == Some(0) && !conditions.expects_connections;
        if is_done || is_reset {
            return self.end_finishing(&finishing, facts, outbox, now);
        }
        let Some(until) = conditions.contact_until else {
            if conditions.may_return {
                self.suspend(now);
            } else {
                outbox.push(Action::ResetConnections { vip, until: None });
            }
            return self.end_finishing(&finishing, facts, outbox, now);
        };

        let interval = (view.election.renewal_timers().lease / 4).min(MAX_RENEWAL_INTERVAL);
        if now > finishing.renew_at + interval {
            finishing.reopened_at = now + REOPEN_TIME.min(interval);
        }
        let is_open = finishing.reopened_at <= now;

        let is_late = idle_reset_at(view).is_some_and(|at| at <= now);
        let stale = is_late.then_some(Stale::Idle).or(conditions.is_down.then_some(Stale::Unread));
        if let Some(which) = stale.filter(|which| is_open && finishing.stale.replace(*which) != Some(*which))
        {
            outbox.push(Action::ResetStale { vip, which });
        }
        if finishing.ends_at(view) <= now && finishing.reset_at.is_none() {
            finishing.reset_at = Some(now);
            outbox.push(Action::ResetConnections { vip, until: None });
        }
        if finishing.renew_at <= now {
            finishing.renew_at = if is_open { now + interval } else { finishing.reopened_at };
            outbox.push(Action::ExtendFinish(until));
        }
        if let Some((owner, term)) = facts.owning_peer(view)
            && let Some(incarnation) = view.election.peers.get(owner).and_then(Peer::incarnation)
            && finishing.reported_to != Some((owner, term, incarnation))
        {
            finishing.reported_to = Some((owner, term, incarnation));
            outbox.push(Action::ListConnections(vip));
        }
        self.finishing = Some(finishing);
    }

    /// Whether this node sends its connections to the next candidates.
    pub(super) fn is_sharing(&self) -> bool {
        self.successors.is_some()
    }

    /// Sends this node's connections to the first nodes of the ranking from now on. All connections are sent at the
    /// beginning, and again if one of these nodes is new or has lost them in a restart.
    pub(super) fn share(&mut self, vip: VipId, ranking: &Ranking, view: &View, outbox: &mut Outbox) {
        let with_incarnation = |node| Some((node, view.election.peers.get(node)?.incarnation()?));
        let successors: BTreeMap<NodeId, Incarnation> =
            ranking.rivals().filter_map(|rival| with_incarnation(rival.node)).take(MAX_SUCCESSORS).collect();
        let is_any_new = match &self.successors {
            Some(before) => {
                successors.iter().any(|(node, incarnation)| before.get(node) != Some(incarnation))
            }
            None => true,
        };
        if is_any_new {
            outbox.push(Action::ShareConnections(vip));
        }
        self.successors = Some(successors);
    }

    pub(super) fn stop_sharing(&mut self) {
        self.owes_challenges = false;
        self.successors = None;
    }

    /// Removes the VIP completely. Its connections have ended, or this node has lost contact with the voters.
    fn end_finishing(&mut self, finishing: &Finishing, facts: &Facts, outbox: &mut Outbox, now: Instant) {
        self.finishing = None;
        outbox.push(Action::EndFinish(facts.config.id));
        let count = finishing.remaining.unwrap_or_default();
        if finishing.reset_at.is_some() {
            outbox.warn(VipNotice::ConnectionsReset.of(&facts.config.name), now);
        } else if count > 0 && !self.is_suspended() {
            outbox.warn(VipNotice::ConnectionsLost(count).of(&facts.config.name), now);
        }
    }

    /// Resets the connections that this node finishes, because its daemon restarts or the VIP is removed.
    pub fn abort_finishing(&mut self, vip: VipId, outbox: &mut Outbox) {
        if self.finishing.take().is_some() {
            outbox.push(Action::ResetConnections { vip, until: None });
            outbox.push(Action::EndFinish(vip));
        }
    }

    /// Called when the VIP is removed from the configuration.
    pub(super) fn forget_connections(&mut self, vip: VipId, outbox: &mut Outbox) {
        self.abort_finishing(vip, outbox);
        self.reset_suspended(vip, outbox);
        for to in std::mem::take(&mut self.forwarding).into_keys() {
            outbox.push(Action::StopForwarding { vip, to });
        }
    }

    /// Called if the kernel has refused to finish the connections.
    pub(super) fn cancel(&mut self) {
        self.finishing = None;
    }

    /// When the fence must be extended, the connections must be reset, or forwarding ends.
    pub(super) fn next(&self, view: &View) -> Next {
        let finishing = self.finishing.as_ref().map(|finishing| match finishing.reset_at {
            Some(at) => finishing.renew_at.min(at + RESET_TIMEOUT),
            None => finishing.renew_at.min(finishing.ends_at(view)),
        });
        let forwarding = self.forwarding.values().map(|forwarding| forwarding.ends_at(view));
        Next::urgent(forwarding.chain(finishing).chain(self.suspended_until).min(), view.now)
    }

    /// Returns true if a doubt has just ended. [`Leftovers::begin_serving`] had no effect during it.
    pub(super) fn set_doubt(&mut self, is_in_doubt: bool) -> bool {
        std::mem::replace(&mut self.is_in_doubt, is_in_doubt) && !is_in_doubt
    }

    /// Called when the addresses have been added to this host. If the previous owner does not finish its connections,
    /// they are reset. Otherwise, a client that only waits for data would wait forever.
    pub(super) fn begin_serving(
        &mut self,
        config: &VipConfig,
        ownership: &Ownership,
        ranking: &Ranking,
        view: &View,
        outbox: &mut Outbox,
    ) {
        self.owes_challenges |=
            ownership.last_owner().is_some_and(|(node, _)| config.finish.is_zero() || !view.is_alive(node));

        // Sharing must wait too, because it discards the previous owner's list.
        if self.is_in_doubt {
            return;
        }

        if std::mem::take(&mut self.owes_challenges) {
            outbox.push(Action::ResetClients(config.id));
        }
        self.successors = None;
        self.share(config.id, ranking, view, outbox);
    }

    /// Processes [`Input::Connections`](crate::Input::Connections). The owner's report goes to the next candidates, and that of
    /// a previous owner to the present one.
    pub fn report_connections(
        &mut self,
        connections: Connections,
        facts: &Facts,
        view: &View,
        outbox: &mut Outbox,
    ) {
        if matches!(facts.phase, Phase::Owner { .. }) {
            let to: Vec<NodeId> = self.successors.iter().flat_map(BTreeMap::keys).copied().collect();
            return outbox.send_to_all(to, &Message::Connections(connections));
        }
        // A report from the time when this node still owned the VIP can arrive late.
        let (Some(finishing), true) = (self.finishing, connections.handed_over) else { return };
        let count = connections.remaining;
        if finishing.remaining.is_none() && count > 0 {
            let seconds = finishing.ends_at(view).since(view.now).as_secs() + 1;
            outbox.info(VipNotice::Finishing { count, seconds }.of(&facts.config.name), view.now);
        }
        self.finishing = Some(Finishing { remaining: Some(count), ..finishing });
        // Otherwise, a thousand VIPs without connections would cause a thousand messages.
        let has_news = count > 0 || finishing.remaining.is_some();
        if has_news && let Some((owner, ..)) = finishing.reported_to {
            outbox.send(owner, Message::Connections(connections));
        }
    }

    /// Processes another node's report. It is ignored unless that node or this one owns the VIP.
    pub fn receive_connections(
        &mut self,
        from: NodeId,
        connections: Connections,
        facts: &Facts,
        view: &View,
        outbox: &mut Outbox,
    ) {
        if !connections.is_sound() {
            return;
        }
        if facts.owner_node() == Some(from) {
            return outbox.push(Action::StoreConnections { owner: from, connections });
        }
        // The last list of a previous owner can arrive late.
        if !connections.handed_over {
            return;
        }
        let Connections { remaining, list, .. } = connections;
        let last_list = self.forwarding.get(&from).map(|forwarding| forwarding.list);
        if last_list > Some(list) || !facts.is_held() || view.election.is_witness(from) {
            return;
        }
        self.forwarding.insert(from, Forwarding { remaining, list, reported_at: view.now });
        if !connections.complete || last_list != Some(list) {
            outbox.push(Action::AwaitConnections(facts.config.id));
        }
        outbox.push(Action::Forward { to: from, connections });
    }

    /// The nodes that finish connections of this VIP, as far as this node knows.
    pub(super) fn finishing_nodes(&self, view: &View) -> Vec<control::Finishing> {
        let Leftovers { finishing, forwarding, .. } = self;
        let here = finishing.map(|finishing| (view.me(), finishing.remaining));
        let others = forwarding.iter().map(|(node, forwarding)| (*node, Some(forwarding.remaining)));
        let all = here.into_iter().chain(others).filter(|(_, connections)| *connections != Some(0));
        all.map(|(node, connections)| control::Finishing { node: view.name_of(node), connections }).collect()
    }
}

/// Called at a takeover. If an earlier owner may still finish connections, this host must not reset unknown ones until
/// their list has arrived.
pub(super) fn await_connections(config: &VipConfig, ownership: &Ownership, view: &View, outbox: &mut Outbox) {
    let may_finish = |(node, end)| view.now.since(end) < config.finish && view.is_alive(node);
    if !view.node.config.fenced || !ownership.earlier_owners().any(may_finish) {
        return;
    }
    outbox.push(Action::AwaitConnections(config.id));
    // A real server's resets pass its fence, so it must not get the packets of other hosts' connections.
    let Some((node, end)) = ownership.last_owner().filter(|last| may_finish(*last) && !config.balanced)
    else {
        return;
    };
    if view.now < end + COPY_TIME && view.of(node).reach().is_some_and(|reach| reach.is_fenced) {
        let to = VipPorts::new(config, view).addresses_of(node);
        outbox.push(Action::CopyPackets { vip: config.id, to, until: end + COPY_TIME });
    }
}
