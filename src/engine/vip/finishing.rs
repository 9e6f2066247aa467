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
//! If an owner fails, nobody finishes its connections. So each owner lets the next candidates know them. The next owner then
//! makes the clients notice that their server is gone.
//!
//! A host that finishes connections is bound to the voters like an owner: if it loses contact with their majority, the fence drops its
//! packets within a lease.

use super::Vip;
use super::candidacy::Phase;
use super::decider::Decider;
use super::reachability::VipPorts;
use crate::election::peers::Peer;
use crate::event::VipNotice;
use crate::interface::{Action, Stale};
use crate::node::ShutdownPhase;
use crate::outbox::Outbox;
use crate::schedule::Next;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::cluster::{Connections, Message};
use haclusterd_proto::control::{self, Degree};
use haclusterd_proto::{Incarnation, NodeId, Term};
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
/// Maximum time that the kernel gets to reset the connections that are left.
const RESET_TIMEOUT: Duration = Duration::from_secs(1);
/// A previous owner gets copies of packets for this long after its release. Only its fence keeps it from routing them, and
/// a daemon that stops removes its fence after 200 ms at the earliest.
const COPY_TIME: Duration = Duration::from_millis(180);
/// An owner forwards no packets to a node whose last report is older than this. Reports come every second.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// So many of the next candidates get an owner's connections. With all members, its traffic would grow with the cluster.
const MAX_SUCCESSORS: usize = 4;

/// The connections of a VIP that outlast a switchover.
#[derive(Clone, Default, Serialize)]
pub(super) struct Leftovers {
    /// This node still serves connections of the VIP, although it has handed the VIP over.
    finishing: Option<Finishing>,
    /// The nodes that finish connections of the VIP, which this node has taken over.
    forwarding: BTreeMap<NodeId, Forwarding>,
    /// The nodes that get this node's connections. `None`: it does not serve the VIP. No decision depends on it.
    #[serde(skip)]
    successors: Option<BTreeMap<NodeId, Incarnation>>,
}

impl Leftovers {
    /// Called if the kernel has refused to finish the connections.
    pub fn cancel(&mut self) {
        self.finishing = None;
    }

    /// When the fence must be extended, the connections must be reset, or forwarding ends.
    pub(super) fn next(&self, view: &View) -> Next {
        let finishing = self.finishing.as_ref().map(|finishing| match finishing.reset_at {
            Some(at) => finishing.renew_at.min(at + RESET_TIMEOUT),
            None => finishing.renew_at.min(finishing.ends_at(view)),
        });
        Next::urgent(self.forwarding.values().map(Forwarding::ends_at).chain(finishing).min(), view.now)
    }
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
    fn ends_at(&self) -> Instant {
        self.reported_at + REPORT_TIMEOUT
    }
}

impl Finishing {
    /// When the connections that are left are reset.
    fn ends_at(&self, view: &View) -> Instant {
        idle_reset_at(view).map_or(self.ends_at, |at| self.ends_at.min(at + IDLE_TIME))
    }
}

/// From when on connections are reset between two requests. `None`: this node does not stop.
fn idle_reset_at(view: &View) -> Option<Instant> {
    match view.node.shutdown {
        Some(ShutdownPhase::Stopping { since }) => Some(since + SHUTDOWN_LIMIT),
        _ => None,
    }
}

impl Vip {
    pub fn is_finishing(&self) -> bool {
        self.leftovers.finishing.is_some()
    }

    /// Called when this node removes the VIP's addresses although its lease has not ended. Returns true if it finishes
    /// its connections. Otherwise, it resets them, so that no client waits for an answer that cannot come.
    pub(super) fn begin_finishing(&mut self, view: &View, outbox: &mut Outbox) -> bool {
        // A former primary must not take further writes.
        let has_lost_role =
            matches!(self.placement_exclusion(view), Some(crate::reason::Ineligible::LacksRole(_)));
        let finish = if has_lost_role { Duration::ZERO } else { self.config.finish };
        let limit = if self.is_served_well(view) { finish } else { finish.min(UNHEALTHY_LIMIT) };
        if limit.is_zero() || !view.node.config.fenced || self.interface().is_err() {
            outbox.push(Action::ResetConnections { vip: self.id(), until: self.until });
            return false;
        }
        let (ends_at, renew_at) = (view.now + limit, view.now);
        self.leftovers.finishing = Some(Finishing {
            ends_at,
            renew_at,
            remaining: None,
            reported_to: None,
            reset_at: None,
            stale: None,
        });
        true
    }

    /// Takes the next step with the connections that this node finishes, and with those that it forwards.
    pub(super) fn continue_finishing(&mut self, view: &View, outbox: &mut Outbox) {
        let (vip, now) = (self.id(), view.now);
        self.leftovers.forwarding.retain(|to, forwarding| {
            let continues = forwarding.ends_at() > now;
            if !continues {
                outbox.push(Action::StopForwarding { vip, to: *to });
            }
            continues
        });
        self.update_successors(view, outbox);
        let Some(mut finishing) = self.leftovers.finishing else { return };
        match self.candidacy.phase() {
            // The addresses have not been moved yet.
            Phase::Releasing { .. } => return,
            // The VIP is back, so its connections are served as before.
            Phase::Owner { .. } => return self.leftovers.cancel(),
            Phase::Idle | Phase::Requesting { .. } => {}
        }
        let is_reset = finishing.reset_at.is_some_and(|at| now >= at + RESET_TIMEOUT);
        let is_done = finishing.remaining == Some(0) && !self.balancing.expects_connections(now);
        let (Some(until), false) = (Decider::of(view).contact_until(view), is_done || is_reset) else {
            return self.end_finishing(&finishing, outbox, now);
        };
        let is_down = self.standing(view.me(), view).failure == Some(Degree::Down);
        let is_late = idle_reset_at(view).is_some_and(|at| at <= now);
        let stale = is_late.then_some(Stale::Idle).or(is_down.then_some(Stale::Unread));
        if let Some(which) = stale.filter(|which| finishing.stale.replace(*which) != Some(*which)) {
            outbox.push(Action::ResetStale { vip, which });
        }
        if finishing.ends_at(view) <= now && finishing.reset_at.is_none() {
            finishing.reset_at = Some(now);
            outbox.push(Action::ResetConnections { vip, until: None });
        }
        if finishing.renew_at <= now {
            finishing.renew_at = now + (view.election.renewal_timers().lease / 4).min(MAX_RENEWAL_INTERVAL);
            outbox.push(Action::ExtendFinish(until));
        }
        if let Some((owner, term)) = self.ownership.peer(view)
            && let Some(incarnation) = view.election.peers.get(owner).and_then(Peer::incarnation)
            && finishing.reported_to != Some((owner, term, incarnation))
        {
            finishing.reported_to = Some((owner, term, incarnation));
            outbox.push(Action::ListConnections(vip));
        }
        self.leftovers.finishing = Some(finishing);
    }

    fn find_successors(&self, view: &View) -> BTreeMap<NodeId, Incarnation> {
        let with_incarnation = |node| Some((node, view.election.peers.get(node)?.incarnation()?));
        self.ranking(true, view).into_iter().filter_map(with_incarnation).take(MAX_SUCCESSORS).collect()
    }

    /// Shares all connections again if a next candidate is new, or has lost them in a restart.
    fn update_successors(&mut self, view: &View, outbox: &mut Outbox) {
        let (Some(before), true) = (self.leftovers.successors.take(), self.is_owned_here()) else { return };
        let successors = self.find_successors(view);
        if successors.iter().any(|(node, incarnation)| before.get(node) != Some(incarnation)) {
            outbox.push(Action::ShareConnections(self.id()));
        }
        self.leftovers.successors = Some(successors);
    }

    /// Removes the VIP completely. Its connections have ended, or this node has lost contact with the voters.
    fn end_finishing(&mut self, finishing: &Finishing, outbox: &mut Outbox, now: Instant) {
        self.leftovers.finishing = None;
        outbox.push(Action::EndFinish(self.id()));
        let count = finishing.remaining.unwrap_or_default();
        if finishing.reset_at.is_some() {
            outbox.warn(VipNotice::ConnectionsReset.of(self.name()), now);
        } else if count > 0 {
            outbox.warn(VipNotice::ConnectionsLost(count).of(self.name()), now);
        }
    }

    /// Resets the connections that this node finishes, because its daemon restarts or the VIP is removed.
    pub fn abort_finishing(&mut self, outbox: &mut Outbox) {
        if self.leftovers.finishing.take().is_some() {
            outbox.push(Action::ResetConnections { vip: self.id(), until: None });
            outbox.push(Action::EndFinish(self.id()));
        }
    }

    /// Called when the VIP is removed from the configuration.
    pub(super) fn forget_connections(&mut self, outbox: &mut Outbox) {
        self.abort_finishing(outbox);
        for to in std::mem::take(&mut self.leftovers.forwarding).into_keys() {
            outbox.push(Action::StopForwarding { vip: self.id(), to });
        }
    }

    /// Has this host reset no unknown connections for a moment, if another node may still finish some.
    pub(super) fn await_connections(&self, view: &View, outbox: &mut Outbox) {
        let may_finish = |(node, end)| view.now.since(end) < self.config.finish && view.is_alive(node);
        if !view.node.config.fenced || !self.ownership.earlier_owners().any(may_finish) {
            return;
        }
        outbox.push(Action::AwaitConnections(self.id()));
        // A real server's resets pass its fence, so it must not get the packets of other hosts' connections.
        let Some((node, end)) = self.last_owner().filter(|last| may_finish(*last) && !self.config.balanced)
        else {
            return;
        };
        if view.now < end + COPY_TIME && view.reach_of(node).is_some_and(|reach| reach.is_fenced) {
            let to = VipPorts::new(&self.config, view).addresses_of(node);
            outbox.push(Action::CopyPackets { vip: self.id(), to, until: end + COPY_TIME });
        }
    }

    /// The node that has owned the VIP last, and until when.
    fn last_owner(&self) -> Option<(NodeId, Instant)> {
        self.ownership.earlier_owners().max_by_key(|(_, end)| *end)
    }

    /// Called when the addresses have been added to this host. If the previous owner does not finish its connections,
    /// its clients are told. Otherwise, those that only wait would wait forever.
    pub(super) fn begin_serving(&mut self, view: &View, outbox: &mut Outbox) {
        if self.last_owner().is_some_and(|(node, _)| self.config.finish.is_zero() || !view.is_alive(node)) {
            outbox.push(Action::ResetClients(self.id()));
        }
        self.leftovers.successors = Some(self.find_successors(view));
        outbox.push(Action::ShareConnections(self.id()));
    }

    /// Processes [`Input::Connections`](crate::Input::Connections). The owner's report goes to the next candidates, and that of
    /// a previous owner to the present one.
    pub fn report_connections(&mut self, connections: Connections, view: &View, outbox: &mut Outbox) {
        if self.is_owned_here() {
            let to: Vec<NodeId> =
                self.leftovers.successors.iter().flat_map(BTreeMap::keys).copied().collect();
            return outbox.send_to_all(to, &Message::Connections(connections));
        }
        // A report from the time when this node still owned the VIP can arrive late.
        let (Some(finishing), true) = (self.leftovers.finishing, connections.handed_over) else { return };
        let count = connections.remaining;
        if finishing.remaining.is_none() && count > 0 {
            let seconds = finishing.ends_at(view).since(view.now).as_secs() + 1;
            outbox.info(VipNotice::Finishing { count, seconds }.of(self.name()), view.now);
        }
        self.leftovers.finishing = Some(Finishing { remaining: Some(count), ..finishing });
        // Otherwise, a thousand VIPs without connections would cause a thousand messages.
        let has_news = count > 0 || finishing.remaining.is_some();
        if has_news && let Some((owner, ..)) = finishing.reported_to {
            outbox.send(owner, Message::Connections(connections));
        }
    }

    /// Processes another node's report. It only counts if either node owns the VIP.
    pub fn receive_connections(
        &mut self,
        from: NodeId,
        connections: Connections,
        view: &View,
        outbox: &mut Outbox,
    ) {
        if !connections.is_sound() {
            return;
        }
        if self.ownership.node() == Some(from) {
            return outbox.push(Action::StoreConnections { owner: from, connections });
        }
        // The last list of a previous owner can arrive late.
        if !connections.handed_over {
            return;
        }
        let Connections { remaining, list, .. } = connections;
        let last_list = self.leftovers.forwarding.get(&from).map(|forwarding| forwarding.list);
        if last_list > Some(list) || self.held_term().is_none() || view.election.is_witness(from) {
            return;
        }
        self.leftovers.forwarding.insert(from, Forwarding { remaining, list, reported_at: view.now });
        if !connections.complete || last_list != Some(list) {
            outbox.push(Action::AwaitConnections(self.id()));
        }
        outbox.push(Action::Forward { to: from, connections });
    }

    /// The nodes that finish connections of this VIP, as far as this node knows.
    pub(super) fn finishing_nodes(&self, view: &View) -> Vec<control::Finishing> {
        let Leftovers { finishing, forwarding, .. } = &self.leftovers;
        let here = finishing.map(|finishing| (view.me(), finishing.remaining));
        let others = forwarding.iter().map(|(node, forwarding)| (*node, Some(forwarding.remaining)));
        let all = here.into_iter().chain(others).filter(|(_, connections)| *connections != Some(0));
        all.map(|(node, connections)| control::Finishing { node: view.name_of(node), connections }).collect()
    }
}
