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
//! If an owner fails, nobody finishes its connections. So each owner shares a list of them with all members. The next owner then makes the
//! clients notice that their server is gone.
//!
//! A host that finishes connections is bound to the voters like an owner: if it loses contact with their majority, the fence drops its
//! packets within a lease.

use super::Engine;
use super::candidacy::Phase;
use super::interface::Action;
use super::owner::Owner;
use super::peers::Peer;
use super::shutdown::ShutdownPhase;
use super::time::Instant;
use super::vips::VipState;
use haclusterd_proto::cluster::{Connections, Message};
use haclusterd_proto::control::{self, Mode};
use haclusterd_proto::{Incarnation, NodeId, Term, VipId};
use serde::Serialize;
use std::time::Duration;

/// An unhealthy node finishes its connections for at most this long, because an nginx that hangs never answers.
const UNHEALTHY_LIMIT: Duration = Duration::from_secs(5);
/// A node that stops finishes its connections for at most this long.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(5);
/// The time for finishing connections is extended at least this often.
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time that the kernel gets to reset the connections that are left.
const RESET_TIMEOUT: Duration = Duration::from_secs(1);
/// An owner forwards no packets to a node whose last report is older than this. Reports come every second.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);

/// This node finishes the connections of a VIP that it has handed over.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Finishing {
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
}

/// Another node finishes connections of a VIP that this node has taken over.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Forwarding {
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

impl Engine {
    /// Called when this node removes the VIP's addresses although its lease has not ended. Returns true if it finishes its connections.
    /// Otherwise, it resets them, so that no client waits for an answer that cannot come.
    pub(super) fn begin_finishing(&mut self, at: usize, now: Instant) -> bool {
        let vip = &self.vips[at];
        let limit = match self.health.is_healthy() {
            true => vip.config.finish,
            false => vip.config.finish.min(UNHEALTHY_LIMIT),
        };
        if limit.is_zero() || !self.config.fenced || vip.interface.is_err() {
            self.outbox.push(Action::ResetConnections { vip: vip.id(), until: vip.until });
            return false;
        }
        let ends_at = now + limit;
        let finishing =
            Finishing { ends_at, renew_at: now, remaining: None, reported_to: None, reset_at: None };
        self.vips[at].finishing = Some(finishing);
        true
    }

    /// Takes the next step with connections that outlast a switchover: those that this node finishes, and those that it forwards.
    pub(super) fn continue_finishing(&mut self, at: usize, now: Instant) {
        let id = self.vips[at].id();
        self.vips[at].forwarding.retain(|to, forwarding| {
            let continues = forwarding.ends_at() > now;
            if !continues {
                self.outbox.push(Action::StopForwarding { vip: id, to: *to });
            }
            continues
        });
        let vip = &self.vips[at];
        let Some(mut finishing) = vip.finishing else { return };
        match vip.candidacy.phase() {
            // The addresses have not been moved yet.
            Phase::Releasing { .. } => return,
            // The VIP is back, so its connections are served as before.
            Phase::Owner { .. } => return self.vips[at].finishing = None,
            Phase::Idle | Phase::Requesting { .. } => {}
        }
        let until = self.contact_until(now);
        let is_reset = finishing.reset_at.is_some_and(|at| now >= at + RESET_TIMEOUT);
        let is_done = finishing.remaining == Some(0) && !vip.balancing.expects_connections(now);
        let Some(until) = until.filter(|_| !is_done && !is_reset) else {
            return self.end_finishing(at, now);
        };
        if self.finishing_ends_at(&finishing) <= now && finishing.reset_at.is_none() {
            finishing.reset_at = Some(now);
            self.outbox.push(Action::ResetConnections { vip: id, until: None });
        }
        if finishing.renew_at <= now {
            finishing.renew_at = now + (self.election.timers.lease / 4).min(MAX_RENEWAL_INTERVAL);
            self.outbox.push(Action::ExtendFinish(until));
        }
        let vip = &mut self.vips[at];
        if let Owner::Peer(owner) = vip.owner
            && let Some(incarnation) = self.election.peers.get(owner).and_then(Peer::incarnation)
            && finishing.reported_to != Some((owner, vip.owner_term, incarnation))
        {
            finishing.reported_to = Some((owner, vip.owner_term, incarnation));
            self.outbox.push(Action::ListConnections(id));
        }
        vip.finishing = Some(finishing);
    }

    /// Removes the VIP completely. Its connections have ended, or this node has lost contact with the voters.
    fn end_finishing(&mut self, at: usize, now: Instant) {
        let vip = &mut self.vips[at];
        let Some(finishing) = vip.finishing.take() else { return };
        self.outbox.push(Action::EndFinish(vip.id()));
        let (name, count) = (&vip.config.name, finishing.remaining.unwrap_or_default());
        match finishing.reset_at {
            Some(_) => self.outbox.warn(format!("{name}: the connections that were left were reset"), now),
            None if count > 0 => self.outbox.warn(
                format!("{name}: {count} connections were lost, because this node has lost contact with the voters"),
                now,
            ),
            None => {}
        }
    }

    /// Resets the connections that this node finishes, because its daemon restarts.
    pub(super) fn abort_finishing(&mut self) {
        for vip in self.vips.iter().filter(|vip| vip.finishing.is_some()) {
            self.outbox.push(Action::ResetConnections { vip: vip.id(), until: None });
            self.outbox.push(Action::EndFinish(vip.id()));
        }
    }

    /// Called before VIPs are removed from the configuration: resets the connections that this node finishes for them, and stops forwarding
    /// packets.
    pub(super) fn forget_connections(&mut self, is_removed: impl Fn(VipId) -> bool) {
        for vip in self.vips.iter_mut().filter(|vip| is_removed(vip.id())) {
            let id = vip.id();
            if vip.finishing.take().is_some() {
                self.outbox.push(Action::ResetConnections { vip: id, until: None });
                self.outbox.push(Action::EndFinish(id));
            }
            let nodes = std::mem::take(&mut vip.forwarding).into_keys();
            nodes.for_each(|to| self.outbox.push(Action::StopForwarding { vip: id, to }));
        }
    }

    /// When [`Engine::continue_finishing`] must be called again. `None`: no connection of this VIP outlasts a switchover.
    pub(super) fn finishing_deadline(&self, vip: &VipState) -> Option<Instant> {
        let finishing = vip.finishing.as_ref().map(|finishing| match finishing.reset_at {
            Some(at) => finishing.renew_at.min(at + RESET_TIMEOUT),
            None => finishing.renew_at.min(self.finishing_ends_at(finishing)),
        });
        vip.forwarding.values().map(Forwarding::ends_at).chain(finishing).min()
    }

    /// When the connections that are left are reset.
    fn finishing_ends_at(&self, finishing: &Finishing) -> Instant {
        match &self.shutdown {
            Some(ShutdownPhase::Stopping { since }) => finishing.ends_at.min(*since + SHUTDOWN_LIMIT),
            _ => finishing.ends_at,
        }
    }

    /// Until when this node may finish connections. `None`: it has lost contact with the voters.
    fn contact_until(&self, now: Instant) -> Option<Instant> {
        match self.election.voters.mode() {
            Mode::TwoNode => {
                let other = self.election.voters.other()?;
                self.election.is_alive(other, now).then(|| now + self.election.timers.holder())
            }
            _ => self.election.lease.contact_expiry(now),
        }
    }

    /// Has this host reset no unknown connections for a moment, if another node may still finish some.
    pub(super) fn await_connections(&mut self, at: usize, now: Instant) {
        let vip = &self.vips[at];
        let may_finish = |(node, end): (&NodeId, &Instant)| {
            now.since(*end) < vip.config.finish && self.election.is_alive(*node, now)
        };
        if self.config.fenced && vip.earlier_owners.iter().any(may_finish) {
            self.outbox.push(Action::AwaitConnections(vip.id()));
        }
    }

    /// Called when the addresses of a VIP have been added to this host. If the previous owner does not finish its connections, its clients are
    /// told. Otherwise, those that only wait would wait forever.
    pub(super) fn begin_serving(&mut self, vip: VipId, now: Instant) {
        let Some(vip) = self.vips.get(vip).filter(|vip| vip.is_owned_here()) else { return };
        let last_owner = vip.earlier_owners.iter().max_by_key(|(_, end)| **end).map(|(node, _)| *node);
        let finishes = |node| !vip.config.finish.is_zero() && self.election.is_alive(node, now);
        if last_owner.is_some_and(|node| !finishes(node)) {
            self.outbox.push(Action::ResetClients(vip.id()));
        }
        self.outbox.push(Action::ShareConnections(vip.id()));
    }

    /// Processes [`Input::Connections`](super::Input::Connections). The owner's report goes to all members, and that of a previous owner to the
    /// present one.
    pub(super) fn report_connections(&mut self, connections: Connections, now: Instant) {
        let Some(vip) = self.vips.get(connections.vip) else { return };
        if vip.is_owned_here() {
            let message = Message::Connections(connections);
            return self.outbox.send_to_all(self.election.listeners(), &message);
        }
        // A report from the time when this node still owned the VIP can arrive late.
        let Some(finishing) = vip.finishing.filter(|_| connections.handed_over) else { return };
        if finishing.remaining.is_none() && connections.remaining > 0 {
            let (name, count) = (&vip.config.name, connections.remaining);
            let limit = self.finishing_ends_at(&finishing).since(now).as_secs() + 1;
            self.outbox.info(format!("{name}: finishing {count} connections, for {limit} s at most"), now);
        }
        if let Some(vip) = self.vips.get_mut(connections.vip) {
            vip.finishing = Some(Finishing { remaining: Some(connections.remaining), ..finishing });
        }
        // Otherwise, a thousand VIPs without connections would cause a thousand messages.
        let has_news = connections.remaining > 0 || finishing.remaining.is_some();
        if let Some((owner, ..)) = finishing.reported_to.filter(|_| has_news) {
            self.outbox.send(owner, Message::Connections(connections));
        }
    }

    /// Processes another node's report. It only counts if either node owns the VIP.
    pub(super) fn receive_connections(&mut self, from: NodeId, connections: Connections, now: Instant) {
        let Some(vip) = self.vips.get(connections.vip).filter(|_| connections.is_sound()) else { return };
        if vip.owner == Owner::Peer(from) {
            return self.outbox.push(Action::StoreConnections { owner: from, connections });
        }
        let last_list = vip.forwarding.get(&from).map(|forwarding| forwarding.list);
        let owns = vip.candidacy.held_term().is_some();
        if last_list > Some(connections.list) || !owns || self.is_witness_node(from) {
            return;
        }
        let Some(vip) = self.vips.get_mut(connections.vip) else { return };
        let Connections { remaining, list, .. } = connections;
        vip.forwarding.insert(from, Forwarding { remaining, list, reported_at: now });
        self.due.vip_changed(vip, now);
        if !connections.complete || last_list != Some(list) {
            self.outbox.push(Action::AwaitConnections(vip.id()));
        }
        self.outbox.push(Action::Forward { to: from, connections });
    }

    /// The nodes that finish connections of this VIP, as far as this node knows.
    pub(super) fn finishing_nodes(&self, vip: &VipState) -> Vec<control::Finishing> {
        let here = vip.finishing.map(|finishing| (self.me(), finishing.remaining));
        let others = vip.forwarding.iter().map(|(node, forwarding)| (*node, Some(forwarding.remaining)));
        let all = here.into_iter().chain(others).filter(|(_, connections)| *connections != Some(0));
        all.map(|(node, connections)| control::Finishing { node: self.name_of(node), connections }).collect()
    }
}
