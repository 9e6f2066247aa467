//! A connection lives as long as the host that has accepted it. After a move, that host still serves the connection, and the owner
//! forwards its packets there.
//!
//! A failover answers two questions. New connections go to the next owner after one lease, which costs nothing if the previous owner
//! has only paused. Resetting the old ones would cost all of them, so that waits for `reset_delay`. A failover is thus a switchover
//! whose report may come late.
//!
//! ```text
//!   Serving   --handover-----------------------> Finishing --none is left, or the time is up--> Absent
//!   Serving   --lease, link or contest is lost-> Kept
//!   Finishing --contact is lost----------------> Kept
//!   Kept      --another owner, within its wait-> Finishing
//!   Kept      --another owner, later-----------> reset; also at a stop, without the role, and after 10 minutes
//!   any state --takeover-----------------------> Serving
//! ```
//! Each owner sends the list of its connections to the next candidates. A new owner waits for the reports of its [`Predecessors`].
//! Then it challenges the connections that none has reported, so that their clients notice that the server is gone.
//!
//! A host that finishes connections is bound to the voters like an owner: if it loses contact with their majority, the fence drops its
//! packets within a lease.

mod http3;
mod predecessors;

use super::ownership::Ownership;
use super::ranking::Ranking;
use crate::election::candidacy::Phase;
use crate::election::peers::Peer;
use crate::interface::{Action, Stale, VipConfig};
use crate::node::ShutdownPhase;
use crate::outbox::Outbox;
use crate::text::event::VipNotice;
use crate::time::Instant;
use crate::time::schedule::Next;
use crate::view::{Facts, View};
use haclusterd_proto::cluster::{Connections, Http3, Message};
use haclusterd_proto::control;
use haclusterd_proto::{Incarnation, Level, NodeId, Term, VipId};
use predecessors::{Predecessors, REPORT_TIMEOUT};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// An unhealthy node finishes its connections for at most this long, because an nginx that hangs never answers. If it has
/// recovered by then, the connections that would outlast a failover get their whole time.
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
/// Kept connections are reset after this time, which outlasts the restart of a switch.
const KEEP_LIMIT: Duration = Duration::from_secs(600);
/// Maximum number of candidates that get an owner's connections. With all members, its traffic would grow with the cluster.
const MAX_SUCCESSORS: usize = 4;

/// The connections of a VIP that outlast a change of its owner.
#[derive(Clone, Default, Serialize)]
pub(crate) struct Leftovers {
    state: State,
    predecessors: Predecessors,
    /// The nodes that get this node's connections. `None`: it does not share them.
    #[serde(skip)] // no decision depends on it
    successors: Option<BTreeMap<NodeId, Incarnation>>,
}

/// What this host does with the VIP's connections.
#[derive(Clone, Copy, Default, Serialize)]
enum State {
    #[default]
    Absent,
    /// It owns the VIP.
    Serving {
        /// When it challenges the clients of earlier owners, at the earliest. `None`: it owes no challenges.
        #[serde(skip)] // only resets depend on it
        challenge_at: Option<Instant>,
    },
    /// It serves the connections that it has, although it no longer owns the VIP.
    Finishing(Finishing),
    /// It has removed the addresses, so the connections can neither send nor receive.
    Kept(Kept),
}

#[derive(Clone, Copy, Serialize)]
struct Kept {
    /// Until when another owner waits for this node. `None`: it does not wait.
    awaited_until: Option<Instant>,
    /// When finishing must end, and the same for a healthy node. `None`: it has not begun.
    #[serde(skip)] // only resets depend on it
    finish_by: Option<(Instant, Instant)>,
    /// This node has given way after an absence beyond `reset_delay`.
    #[serde(skip)] // only resets depend on it
    is_overdue: bool,
    /// When the connections are reset in any case.
    #[serde(skip)] // only resets depend on it
    ends_at: Instant,
}

/// The facts on which the next step with finished or kept connections depends.
pub(super) struct Conditions {
    /// Until when the fence may let the connections pass. `None`: this node has lost contact with the voters.
    pub contact_until: Option<Instant>,
    /// This node would serve the VIP well.
    pub is_healthy: bool,
    /// A check says that this node's service is down, so it may not read further requests.
    pub is_down: bool,
    /// Another check says that the service answers anyway.
    pub answers_anyway: bool,
    /// The owner may still balance new connections to this node.
    pub expects_connections: bool,
    /// This node is a former primary, which must keep no connection.
    pub has_lost_role: bool,
    /// The other one of two voters has served the VIP without this node.
    pub owner_was_alone: bool,
    /// The addresses are not on this host, and no removal is under way.
    pub is_absent: bool,
}

/// This node finishes the connections of a VIP that it has handed over.
#[derive(Clone, Copy, Debug, Serialize)]
struct Finishing {
    /// When the connections that are left are reset.
    ends_at: Instant,
    /// The same if this node is healthy by then.
    #[serde(skip)] // only resets depend on it
    healthy_end: Instant,
    /// When the fence gets a later end.
    renew_at: Instant,
    /// Number of connections that are left. `None`: not known yet.
    remaining: Option<u32>,
    /// See [`Input::Http3`](crate::Input::Http3).
    #[serde(skip)] // it only delays the end, as a connection that is left does
    has_http3: bool,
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
    /// This node has not owned the VIP, but was one of its real servers.
    #[serde(skip)] // the model balances no connections
    is_drain: bool,
}

impl Finishing {
    fn new(config: &VipConfig, is_healthy: bool, now: Instant) -> Finishing {
        let limit = if is_healthy { config.finish } else { config.finish.min(UNHEALTHY_LIMIT) };
        // Without a `reset_delay`, the VIP may be that of a database.
        let healthy_limit = if config.reset_delay.is_zero() { limit } else { config.finish };

        Finishing {
            ends_at: now + limit,
            healthy_end: now + healthy_limit,
            renew_at: now,
            remaining: None,
            has_http3: false,
            reported_to: None,
            reset_at: None,
            reopened_at: now,
            stale: None,
            is_drain: false,
        }
    }

    /// When the connections that are left are reset.
    fn ends_at(&self, view: &View) -> Instant {
        idle_reset_at(view).map_or(self.ends_at, |at| self.ends_at.min(at + IDLE_TIME)).max(self.reopened_at)
    }

    /// The same in seconds from now, rounded up.
    fn seconds_left(&self, view: &View) -> u64 {
        self.ends_at(view).since(view.now).as_secs() + 1
    }

    /// Whether clients of HTTP/3 still need this node, and the owner can forward their packets.
    fn drains_http3(&self, view: &View) -> bool {
        let owner = self.reported_to.map(|(owner, ..)| owner);
        self.has_http3 && owner.is_none_or(|owner| view.of(owner).has_level(Level::HTTP3))
    }

    /// Tells the owner that it need not forward HTTP/3 any longer.
    fn end_http3(&mut self, vip: VipId, view: &View, outbox: &mut Outbox) {
        if self.drains_http3(view)
            && let Some((owner, ..)) = self.reported_to
        {
            outbox.send(owner, Message::Http3(Http3::over(vip)));
        }
        self.has_http3 = false;
    }
}

/// From when on connections are reset between two requests. `None`: this node does not stop.
///
/// In standby, only the daemon's own stop counts, because a `standby --wait` in an `ExecStop=` may be delaying it.
fn idle_reset_at(view: &View) -> Option<Instant> {
    let handover = view.node.hands_over_since.filter(|_| !view.node.standby);
    match (handover, &view.node.shutdown) {
        (Some(since), _) | (None, &Some(ShutdownPhase::Stopping { since })) => Some(since + SHUTDOWN_LIMIT),
        _ => None,
    }
}

/// Until when the next owner waits for this node, which has lost contact or its link. `None`: it does not wait.
fn awaited_until(config: &VipConfig, view: &View) -> Option<Instant> {
    if config.reset_delay.is_zero() || !view.node.config.fenced {
        return None;
    }

    // After a pause, the present time is much later than the last advert.
    let answered = view.election.lease.last_answered().filter(|(voter, _)| *voter != view.me());
    Some(answered.map(|(_, sent)| sent).max().unwrap_or(view.now) + config.reset_delay)
}

/// The owner's side.
impl Leftovers {
    /// Called at a takeover. The connections that this host has kept or finished are served as before.
    pub(super) fn take_over(
        &mut self,
        config: &VipConfig,
        ownership: &Ownership,
        view: &View,
        outbox: &mut Outbox,
    ) {
        self.predecessors.begin(config, ownership, view, outbox);

        let challenge_at = ownership.last_owner().map(|(node, _)| {
            let may_report = view.is_alive(node) && !config.finish.is_zero();
            if may_report { view.now + REPORT_TIMEOUT } else { view.now }
        });
        self.state = State::Serving { challenge_at };
    }

    /// Called while this node owns the VIP and has its addresses, unless it is unconfirmed (P7).
    pub(super) fn serve(&mut self, vip: VipId, ranking: &Ranking, view: &View, outbox: &mut Outbox) {
        if self.challenge_at().is_some_and(|at| at <= view.now) {
            self.state = State::Serving { challenge_at: None };
            outbox.push(Action::ResetClients(vip));
        }
        self.share(vip, ranking, view, outbox);
    }

    /// When this node challenges the clients of earlier owners. `None`: it owes no challenges.
    fn challenge_at(&self) -> Option<Instant> {
        let State::Serving { challenge_at } = self.state else { return None };
        Some(challenge_at?.max(self.predecessors.quiet_until()))
    }

    /// Sends this node's connections to the first nodes of the ranking from now on. All connections are sent at the
    /// beginning, and again if one of these nodes is new or has lost them in a restart.
    fn share(&mut self, vip: VipId, ranking: &Ranking, view: &View, outbox: &mut Outbox) {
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

    /// Makes the next step send all connections again, because the addresses have just been added.
    pub(super) fn share_again(&mut self) {
        self.successors = None;
    }

    /// See [`Predecessors::await_rival`].
    pub(super) fn await_rival(&mut self, until: Option<Instant>, config: &VipConfig, view: &View) {
        self.predecessors
            .await_rival(until.filter(|_| !config.reset_delay.is_zero() && view.node.config.fenced));
    }

    /// Follows the earlier owners, and notes if this node no longer owns the VIP.
    pub(super) fn follow_owners(&mut self, vip: VipId, is_owner: bool, view: &View, outbox: &mut Outbox) {
        self.predecessors.step(vip, is_owner, view, outbox);
        if is_owner {
            return;
        }

        self.successors = None;
        if matches!(self.state, State::Serving { .. }) {
            self.state = State::Absent;
        }
    }

    /// Whether this node forwards packets to connections that the other one finishes.
    pub(crate) fn is_forwarding_to(&self, node: NodeId) -> bool {
        self.predecessors.is_forwarding_to(node)
    }

    /// Processes [`Message::Kept`].
    pub(crate) fn note_kept(&mut self, from: NodeId, time_to_return: Duration, facts: &Facts, view: &View) {
        self.predecessors.expect(from, view.now + time_to_return, &facts.config, view);
    }

    /// Processes another node's report. It is ignored unless that node or this one owns the VIP.
    pub(crate) fn receive_connections(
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
        if connections.handed_over && facts.is_held() && !view.election.is_witness(from) {
            self.predecessors.receive(from, connections, &facts.config, view, outbox);
        }
    }

    /// Processes [`Message::Http3`].
    pub(crate) fn receive_http3(
        &mut self,
        from: NodeId,
        message: Http3,
        facts: &Facts,
        view: &View,
        outbox: &mut Outbox,
    ) {
        if facts.is_held() {
            self.predecessors.receive_http3(from, message, &facts.config, view, outbox);
        }
    }
}

/// The side of a node that has lost the VIP.
impl Leftovers {
    pub(crate) fn is_finishing(&self) -> bool {
        matches!(self.state, State::Finishing(_))
    }

    pub(super) fn is_kept(&self) -> bool {
        matches!(self.state, State::Kept(_))
    }

    /// For how long the owner should still wait for this node's kept connections. `None`: it should not wait.
    pub(crate) fn time_to_return(&self, now: Instant) -> Option<Duration> {
        let State::Kept(kept) = self.state else { return None };
        kept.awaited_until.filter(|until| now < *until).map(|until| until.since(now))
    }

    /// Begins to finish this node's connections. Returns false if the configuration or the host does not allow that.
    pub(super) fn begin_finishing(&mut self, is_healthy: bool, facts: &Facts, view: &View) -> bool {
        if facts.config.finish.is_zero() || !view.node.config.fenced || !facts.has_interface {
            return false;
        }

        self.state = State::Finishing(Finishing {
            is_drain: !facts.is_held(),
            ..Finishing::new(&facts.config, is_healthy, view.now)
        });
        true
    }

    /// Keeps this node's connections although the addresses are removed, because it may serve them again.
    pub(super) fn keep(&mut self, config: &VipConfig, view: &View) {
        let awaited_until = awaited_until(config, view);
        self.state = State::Kept(Kept {
            awaited_until,
            is_overdue: false,
            finish_by: None,
            ends_at: view.now + KEEP_LIMIT,
        });
    }

    /// Like [`Leftovers::keep`], for one of two owners that gives way before adverts arrive. The other one waits from now on.
    pub(super) fn keep_after_contest(&mut self, is_overdue: bool, config: &VipConfig, view: &View) {
        let awaited_until = view.node.config.fenced.then(|| view.now + config.reset_delay);
        self.state =
            State::Kept(Kept { awaited_until, is_overdue, finish_by: None, ends_at: view.now + KEEP_LIMIT });
    }

    /// Takes the next step with the connections that this node finishes or keeps.
    pub(super) fn step(&mut self, conditions: &Conditions, facts: &Facts, view: &View, outbox: &mut Outbox) {
        if let State::Finishing(finishing) = self.state {
            self.continue_finishing(finishing, conditions, facts, view, outbox);
        }
        if let State::Kept(kept) = self.state {
            self.review_kept(kept, conditions, facts, view, outbox);
        }
    }

    fn review_kept(
        &mut self,
        kept: Kept,
        conditions: &Conditions,
        facts: &Facts,
        view: &View,
        outbox: &mut Outbox,
    ) {
        let (vip, now) = (facts.config.id, view.now);
        let has_owner = facts.owning_peer(view).is_some();
        let is_too_late = has_owner && kept.awaited_until.is_none_or(|at| at <= now);
        let are_dead = kept.is_overdue && conditions.owner_was_alone;
        if is_too_late
            || are_dead
            || conditions.has_lost_role
            || view.node.is_handing_over()
            || kept.ends_at <= now
        {
            return self.reset_kept(vip, outbox);
        }

        // H5: only in contact with the voters. The addresses must be gone, so that they only return behind the fence.
        let Some(until) = conditions.contact_until else { return };
        if !has_owner || !conditions.is_absent || facts.is_held() || !facts.has_interface {
            return;
        }

        let mut finishing =
            Finishing::new(&facts.config, !conditions.is_down || conditions.answers_anyway, now);
        finishing.reopened_at = now + REOPEN_TIME;

        outbox.push(Action::FinishKept { vip, until });
        if let Some(ends) = kept.finish_by {
            (finishing.ends_at, finishing.healthy_end) = ends;
        }
        self.continue_finishing(finishing, conditions, facts, view, outbox);
    }

    pub(super) fn reset_kept(&mut self, vip: VipId, outbox: &mut Outbox) {
        if self.is_kept() {
            self.state = State::Absent;
            outbox.push(Action::ResetConnections { vip, until: None });
        }
    }

    fn continue_finishing(
        &mut self,
        mut finishing: Finishing,
        conditions: &Conditions,
        facts: &Facts,
        view: &View,
        outbox: &mut Outbox,
    ) {
        let (vip, now) = (facts.config.id, view.now);
        // The addresses have not been moved yet.
        if matches!(facts.phase, Phase::Releasing { .. }) {
            return;
        }

        let is_reset = finishing.reset_at.is_some_and(|at| now >= at + RESET_TIMEOUT);
        let is_done = finishing.remaining == Some(0)
            && !conditions.expects_connections
            && !finishing.drains_http3(view);
        if is_done || is_reset {
            return self.end_finishing(&finishing, facts, outbox, now);
        }
        let Some(until) = conditions.contact_until else {
            return self.interrupt_finishing(&finishing, facts, view, outbox);
        };

        let interval = (view.election.renewal_timers().lease / 4).min(MAX_RENEWAL_INTERVAL);
        if now > finishing.renew_at + interval {
            finishing.reopened_at = now + REOPEN_TIME.min(interval);
        }
        let is_open = finishing.reopened_at <= now;

        let is_cut_short = (finishing.ends_at..finishing.healthy_end).contains(&now);
        if is_cut_short && conditions.is_healthy && is_open && finishing.reset_at.is_none() {
            finishing.ends_at = finishing.healthy_end;
            finishing.stale = None;
            outbox.push(Action::ResetStale { vip, which: None });
        }

        let is_late = idle_reset_at(view).is_some_and(|at| at <= now);
        let stale = is_late.then_some(Stale::Idle).or(conditions.is_down.then_some(Stale::Unread));
        if let Some(which) = stale.filter(|which| is_open && finishing.stale.replace(*which) != Some(*which))
        {
            outbox.push(Action::ResetStale { vip, which: Some(which) });
        }
        if finishing.ends_at(view) <= now && finishing.reset_at.is_none() {
            finishing.end_http3(vip, view, outbox);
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
        self.state = State::Finishing(finishing);
    }

    /// This node has lost contact with the voters. It keeps the connections if it may finish them later, or get the VIP back.
    fn interrupt_finishing(
        &mut self,
        finishing: &Finishing,
        facts: &Facts,
        view: &View,
        outbox: &mut Outbox,
    ) {
        let (vip, now) = (facts.config.id, view.now);
        let awaited_until = awaited_until(&facts.config, view)
            .filter(|_| !finishing.is_drain && finishing.reset_at.is_none());
        if view.node.is_handing_over() || (view.node.standby && awaited_until.is_none()) {
            outbox.push(Action::ResetConnections { vip, until: None });
            return self.end_finishing(finishing, facts, outbox, now);
        }

        self.state = State::Kept(Kept {
            awaited_until,
            is_overdue: false,
            finish_by: Some((finishing.ends_at, finishing.healthy_end)),
            ends_at: now + KEEP_LIMIT,
        });
        outbox.push(Action::EndFinish(vip));
    }

    /// Removes the VIP completely. Its connections have ended, or are lost.
    fn end_finishing(&mut self, finishing: &Finishing, facts: &Facts, outbox: &mut Outbox, now: Instant) {
        self.state = State::Absent;
        outbox.push(Action::EndFinish(facts.config.id));

        let count = finishing.remaining.unwrap_or_default();
        if finishing.reset_at.is_some() {
            outbox.warn(VipNotice::ConnectionsReset.of(&facts.config.name), now);
        } else if count > 0 {
            outbox.warn(VipNotice::ConnectionsLost(count).of(&facts.config.name), now);
        }
    }

    /// Resets the connections that this node finishes, because its daemon restarts or the VIP is removed.
    pub(crate) fn abort_finishing(&mut self, vip: VipId, outbox: &mut Outbox) {
        if self.is_finishing() {
            self.state = State::Absent;
            outbox.push(Action::ResetConnections { vip, until: None });
            outbox.push(Action::EndFinish(vip));
        }
    }

    /// Called if the kernel has refused to finish the connections.
    pub(super) fn cancel(&mut self) {
        if self.is_finishing() {
            self.state = State::Absent;
        }
    }
}

/// Both sides.
impl Leftovers {
    /// Processes [`Input::Connections`](crate::Input::Connections). The owner's report goes to the next candidates, and that of
    /// a previous owner to the present one.
    pub(crate) fn report_connections(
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
        let (State::Finishing(finishing), true) = (self.state, connections.handed_over) else { return };
        let count = connections.remaining;
        if finishing.remaining.is_none() && count > 0 {
            let seconds = finishing.seconds_left(view);
            outbox.info(VipNotice::Finishing { count, seconds }.of(&facts.config.name), view.now);
        }
        self.state = State::Finishing(Finishing { remaining: Some(count), ..finishing });

        let Some((owner, ..)) = finishing.reported_to else { return };
        if finishing.drains_http3(view) && connections.complete {
            let message = Http3 { vip: connections.vip, next_hops: connections.next_hops.clone() };
            outbox.send(owner, Message::Http3(message));
        }
        // Otherwise, a thousand VIPs without connections would cause a thousand messages.
        if count > 0 || finishing.remaining.is_some() {
            outbox.send(owner, Message::Connections(connections));
        }
    }

    /// Processes [`Input::Http3`](crate::Input::Http3).
    pub(crate) fn note_http3(&mut self, is_active: bool, facts: &Facts, view: &View, outbox: &mut Outbox) {
        let State::Finishing(finishing) = &mut self.state else { return };
        if !is_active {
            return finishing.end_http3(facts.config.id, view, outbox);
        }

        finishing.has_http3 = finishing.reset_at.is_none();
        if finishing.drains_http3(view) {
            let seconds = finishing.seconds_left(view);
            outbox.info(VipNotice::FinishingHttp3 { seconds }.of(&facts.config.name), view.now);
        }
    }

    /// Called when the VIP is removed from the configuration.
    pub(super) fn forget_connections(&mut self, vip: VipId, outbox: &mut Outbox) {
        self.abort_finishing(vip, outbox);
        self.reset_kept(vip, outbox);
        self.predecessors.forget(vip, outbox);
    }

    /// When the fence must be extended, connections must be reset or challenged, or forwarding ends.
    pub(super) fn next(&self, view: &View) -> Next {
        let now = view.now;
        let own = match self.state {
            State::Absent | State::Serving { .. } => Next::changes(&[self.challenge_at()], now),
            State::Finishing(finishing) => {
                let end = finishing.reset_at.map_or(finishing.ends_at(view), |at| at + RESET_TIMEOUT);
                Next::urgent(Some(finishing.renew_at.min(end)), now)
            }
            State::Kept(kept) => Next::changes(&[kept.awaited_until, Some(kept.ends_at)], now),
        };
        own.min(Next::urgent(self.predecessors.deadline(), now))
    }

    /// The nodes that finish connections of this VIP, as far as this node knows.
    pub(super) fn finishing_nodes(&self, view: &View) -> Vec<control::Finishing> {
        let mut all = Vec::new();
        if let State::Finishing(finishing) = self.state {
            all.push((view.me(), finishing.remaining, finishing.drains_http3(view)));
        }
        all.extend(
            self.predecessors.finishing().map(|(node, remaining, http3)| (node, Some(remaining), http3)),
        );

        all.retain(|(_, connections, http3)| *connections != Some(0) || *http3);
        all.into_iter()
            .map(|(node, connections, http3)| control::Finishing {
                node: view.name_of(node),
                connections,
                http3,
            })
            .collect()
    }
}
