//! Operators' commands for a node: standby, moving a VIP, and forgetting failures.

use crate::forecast::Outlook;
use crate::node::ports::{RETRY_INTERVAL, TRY_INTERVAL};
use crate::reason::Ineligible;
use crate::time::{Instant, SPARE_SESSION};
use crate::view::View;
use crate::vip::Vip;
use crate::vip::pin::Pin;
use crate::{Action, Engine};
use haclusterd_proto::cluster::{Message, Move};
use haclusterd_proto::control::{Degree, NodeCommand};
use haclusterd_proto::{MacAddr, NodeId, VipId};
use std::time::Duration;

impl Engine {
    /// Checks whether the command can be carried out, without doing so. Returns what [`Input::NodeCommand`] will do, as a message for
    /// the operator.
    ///
    /// # Errors
    /// Says why the command is refused and what to do, for example because a VIP would lose its only candidate.
    pub fn validate_command(&self, command: &NodeCommand, now: Instant) -> Result<String, String> {
        let me = &self.node.config.record.name;
        match command {
            NodeCommand::Standby { on: true, .. } if self.node.standby => {
                Ok(format!("{me} is already in standby"))
            }
            NodeCommand::Standby { on: true, force } => self.validate_standby(*force, now),
            NodeCommand::Standby { on: false, .. } => Ok(format!("{me} can own VIPs again")),
            NodeCommand::Move { vip, to: None, .. } => {
                self.vips.named(vip).map(|_| format!("the priorities decide again which node owns {vip}"))
            }
            NodeCommand::Move { vip, to: Some(to), .. } => self.validate_move(vip, to, false, now),
            NodeCommand::ForcedMove { vip, to, .. } => self.validate_move(vip, to, true, now),
            NodeCommand::ClearFailures => {
                Ok(format!("the failures of {me} are forgotten, and its hold-down has ended"))
            }
        }
    }

    /// Whether the command should wait a moment, because the VIP's next owner could not take over yet. That happens just after
    /// its start, a restart of its service, or a change of the owner or of the voters.
    #[must_use]
    pub fn is_premature(&self, command: &NodeCommand, now: Instant) -> bool {
        let view = self.view(now);
        match command {
            NodeCommand::Move { vip, to: Some(to), .. } | NodeCommand::ForcedMove { vip, to, .. } => {
                let (Ok(vip), Ok(node)) = (self.vips.named(vip), self.election.node_named(to)) else {
                    return false;
                };
                if !Outlook::present(&view).has_majority() {
                    return self.node.is_starting(now);
                }
                // The last port test may be older than the service.
                if matches!(command, NodeCommand::Move { .. }) && vip.fitness(&view).blockage(node).is_some()
                {
                    return true;
                }
                (vip.ranking(&view).place(node).is_some() || view.of(node).is_getting_ready())
                    && !vip.ranking(&view).ready().any(|place| place.node == node)
                    && vip.fitness(&view).standing(node).failure != Some(Degree::Down)
            }
            NodeCommand::Standby { on: true, .. } => self.is_standby_premature(&view),
            NodeCommand::Move { .. } | NodeCommand::Standby { .. } | NodeCommand::ClearFailures => false,
        }
    }

    /// How long a premature command waits at most: a node needs a lease to get ready, and then its next port test.
    #[must_use]
    pub fn max_command_wait(&self) -> Duration {
        self.election.timers.silence() + TRY_INTERVAL + RETRY_INTERVAL
    }

    /// Whether a voter refuses this host because another one uses its key. `None`: not known yet, so soon after the start.
    #[must_use]
    pub fn is_copy(&self, now: Instant) -> Option<bool> {
        let (election, lease) = (&self.election, &self.election.lease);
        let mut others = election.voters.set().map(|set| set.voters.clone()).unwrap_or_default();
        others.retain(|voter| *voter != self.me());
        let is_refused =
            others.iter().any(|voter| lease.is_duplicate(*voter) && election.is_alive(*voter, now));
        let is_certain = match is_refused {
            true => lease.copy_reporter().is_some(),
            false => others.is_empty() || others.iter().any(|voter| lease.session(*voter) != 0),
        };
        // Until then, a voter may still have the session of this host's last incarnation.
        let settles_at = self.node.started + election.timers.silence() + SPARE_SESSION;
        (is_certain || now >= settles_at).then_some(is_refused)
    }

    fn validate_move(&self, vip: &str, to: &str, force: bool, now: Instant) -> Result<String, String> {
        let vip = self.vips.named(vip)?;
        let node = self.election.node_named(to)?;
        let (view, name) = (self.view(now), vip.name());
        if !Outlook::present(&view).has_majority() {
            return Err(format!(
                "no node can own {name} without a majority of the voters; {}",
                self.way_to_majority(now)
            ));
        }
        // If the page fails on the owner too, the move makes nothing worse.
        let of_owner = vip.owner_and_term(&view).and_then(|(owner, _)| vip.fitness(&view).failure(owner));
        let is_fit = vip.fitness(&view).standing(node).failure <= of_owner.min(Some(Degree::Page));
        let hosts = vip.conflicts.blocking_hosts(&vip.facts(&view), &view);
        let overrules = force && !hosts.is_empty();
        // No node is a candidate while such a host answers.
        let would_be_candidate =
            overrules && !self.election.is_witness(node) && exclusion(vip, node, &view).is_none();
        let could_own =
            is_fit && (would_be_candidate || vip.ranking(&view).ready().any(|place| place.node == node));
        if !could_own && self.election.is_witness(node) {
            return Err(format!("{to} is a witness, which never owns a VIP"));
        }
        if !could_own {
            return Err(format!("{to} could not own {name} now: {}", obstacle(vip, node, &view)));
        }
        if let Some(why) = vip
            .fitness(&view)
            .blockage(node)
            .filter(|_| !force && vip.fitness(&view).failure(node) > of_owner)
        {
            return Err(format!("{to} could not serve {name} now: {why}; to move it anyway, add --force"));
        }
        if let Some(obstacle) = vip.cloud.obstacle(node, &view) {
            // If the cloud has not followed the owner, an operator may know that it still routes to that node.
            let owner = vip.owner_and_term(&view).map(|(owner, _)| owner);
            if let Some(owner) = owner.filter(|owner| force && !vip.is_routed_to(*owner, &view)) {
                if vip.cloud.obstacle(owner, &view).is_some() {
                    return Ok(format!("{name} moves to {to}"));
                }
                let owner = view.name_of(owner);
                return Err(format!(
                    "{owner} still tries to move {name} in the cloud; repeat this when it has given up"
                ));
            }
            return Err(format!("the cloud would not move {name} to {to}: {obstacle}"));
        }
        if overrules {
            let hosts: Vec<String> = hosts.iter().map(MacAddr::to_string).collect();
            return Ok(format!(
                "{name} moves to {to}; from now on, answers of {} for it are ignored",
                hosts.join(", ")
            ));
        }
        Ok(format!("{name} moves to {to}"))
    }

    /// Carries out a command that [`Engine::validate_command`] has accepted.
    pub(crate) fn execute_command(&mut self, command: &NodeCommand, now: Instant) {
        match command {
            NodeCommand::ClearFailures => {
                self.node.health.clear_failures();
                for vip in self.vips.change_all() {
                    vip.forget_failures(now);
                }
                self.outbox.due.members_must_know();
            }
            NodeCommand::Standby { on, force } => self.set_standby(*on, *force, now),
            NodeCommand::Move { vip, to, for_s } => self.order_move(vip, to.as_deref(), *for_s, now),
            NodeCommand::ForcedMove { vip, to, for_s } => {
                self.order_move(vip, Some(to), *for_s, now);
                self.overrule_blocking_hosts(vip, now);
            }
        }
    }

    fn order_move(&mut self, vip: &str, to: Option<&str>, for_s: Option<u32>, now: Instant) {
        let Ok(vip) = self.vips.named(vip).map(Vip::id) else { return };
        let command = Move { vip, to: to.and_then(|name| self.election.node_named(name).ok()), for_s };
        self.outbox.send_to_all(self.election.listeners(), &Message::Move(command));
        self.move_vip(&command, self.me(), now);
    }

    fn overrule_blocking_hosts(&mut self, vip: &str, now: Instant) {
        let Ok(vip) = self.vips.named(vip) else { return };
        let view = self.view(now);
        let id = vip.id();
        let hosts = vip.conflicts.blocking_hosts(&vip.facts(&view), &view);

        for mac in hosts {
            self.outbox.send_to_all(self.election.listeners(), &Message::Overrule(id, mac));
            self.overrule(id, mac, now);
        }
    }

    /// Ignores the answers of a host outside the cluster for the VIP.
    pub(crate) fn overrule(&mut self, vip: VipId, mac: MacAddr, now: Instant) {
        self.change_vip(vip, now, |vip, view, outbox| {
            vip.conflicts.overrule(mac, &vip.facts(view), view, outbox)
        });
    }

    /// Begins or ends a move. `sender`: the node on which the operator gave the command.
    pub(crate) fn move_vip(&mut self, command: &Move, sender: NodeId, now: Instant) {
        self.change_vip(command.vip, now, |vip, view, outbox| vip.apply_move(command, sender, view, outbox));
        self.outbox.due.state_changed();
    }

    /// Continues the moves that an earlier incarnation has stored.
    pub(crate) fn resume_moves(&mut self, now: Instant) {
        for stored in &self.node.config.moves {
            let pin = Pin::resume(stored, self.me(), now);
            self.stored_moves.push((stored.vip, pin.clone(), stored.overruled.clone()));
            if let Some(vip) = self.vips.change(stored.vip) {
                vip.pin = pin;
                for mac in &stored.overruled {
                    vip.conflicts.overruled.add(*mac, now);
                }
            }
        }
    }

    /// Has the daemon store the moves, if they have changed.
    pub(crate) fn store_moves(&mut self, now: Instant) {
        let mut moves = Vec::new();
        for vip in self.vips.iter() {
            let overruled: Vec<MacAddr> = vip.conflicts.overruled.macs(now).collect();
            if vip.pin.must_be_stored(now) || !overruled.is_empty() {
                moves.push((vip.id(), vip.pin.clone(), overruled));
            }
        }
        if moves != self.stored_moves {
            self.outbox.push(Action::StoreMoves(
                moves.iter().map(|(vip, pin, overruled)| pin.stored(*vip, overruled.clone(), now)).collect(),
            ));
            self.stored_moves = moves;
        }
    }
}

/// Why the node could not own the VIP, whatever its checks and hosts outside the cluster do. `None`: no cause is known.
fn exclusion(vip: &Vip, node: NodeId, view: &View) -> Option<String> {
    if node == view.me() {
        return vip.exclusion(view).map(|why| why.to_string());
    }
    let name = view.name_of(node);
    let Some(peer) = view.election.present_peer(node, view.now) else {
        return Some(format!("no adverts are received from {name}"));
    };
    if peer.record().is_some_and(|record| record.standby) {
        return Some(format!("{name} is in standby; to undo: haclusterd unstandby {name}"));
    }
    if view.is_third(node) {
        return Some(format!(
            "while there are only two voters, only they own VIPs; wait until {name} votes, or run `haclusterd voter add {name}`"
        ));
    }
    if let Some(obstacle) = vip.fitness(view).placement_obstacle(node) {
        return Some(obstacle);
    }
    vip.bids(view).of(view.of(node)).is_none().then(|| format!("{name} has no such VIP in its configuration"))
}

/// Why the node could not own the VIP now. Never empty.
fn obstacle(vip: &Vip, node: NodeId, view: &View) -> String {
    let (name, peer) = (view.name_of(node), view.election.peers.get(node));
    let reason = if node == view.me() {
        vip.obstacle(view).map(|why| why.to_string())
    } else {
        exclusion(vip, node, view).or_else(|| Some(peer?.record()?.reason.clone()))
    };
    if let Some(reason) = reason.filter(|reason| !reason.is_empty()) {
        return reason;
    }
    if let Some(mac) = vip.conflicts.blocking_hosts(&vip.facts(view), view).first() {
        return Ineligible::Stranger(*mac).to_string();
    }
    if vip.bids(view).of(view.of(node)).is_some_and(|bid| bid.priority.is_none()) {
        return format!("{name} is not a candidate; run `haclusterd status` there to see why");
    }
    vip.cloud.obstacle(node, view).map_or_else(
        || format!("{name} reaches too few voters, or has just handed it over or failed to serve it"),
        str::to_owned,
    )
}
