//! Operators' commands for a node: standby, moving a VIP, forgetting failures, and the forecast of `haclusterd simulate`.
//!
//! The node to which a VIP is moved stores the move as a [`Pin`], and its adverts tell all others. A move only makes that node the first
//! candidate, so a lost message can delay a switchover but never cause a second owner.

use super::Engine;
use super::time::Instant;
use super::vips::VipState;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{Message, Move, VoterSet};
use haclusterd_proto::control::{Forecast, Mode, NodeCommand, VipForecast};
use serde::Serialize;
use std::time::Duration;

pub(super) const STANDS_BY: &str = "this node is in standby; to undo: haclusterd unstandby";

/// After the end of a move, members that still advertise it are told for this long that it has ended. If a member was out of reach for
/// longer, it has probably restarted, which ends a move too.
const END_OF_MOVE_TIMEOUT: Duration = Duration::from_secs(600);

/// An operator has moved a VIP to this node.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Pin {
    /// When the move ends. `None`: with this incarnation, or with another move.
    until: Option<Instant>,
}

impl Pin {
    pub fn is_valid(self, now: Instant) -> bool {
        self.until.is_none_or(|until| now < until)
    }

    /// See `until`.
    pub fn end(self) -> Option<Instant> {
        self.until
    }
}

impl Engine {
    /// Checks whether the command can be carried out, without doing so. Returns what [`Input::NodeCommand`] will do, as a message for
    /// the operator.
    ///
    /// # Errors
    /// Says why the command is refused and what to do, for example because a VIP would lose its only candidate.
    pub fn validate_command(&self, command: &NodeCommand, now: Instant) -> Result<String, String> {
        let me = &self.config.record.name;
        match command {
            NodeCommand::Standby { on: true, .. } if self.standby => {
                Ok(format!("{me} is already in standby"))
            }
            NodeCommand::Standby { on: true, force } => self.validate_standby(*force, now),
            NodeCommand::Standby { on: false, .. } => Ok(format!("{me} can own VIPs again")),
            NodeCommand::Move { vip, to: None, .. } => {
                self.vips.named(vip).map(|_| format!("the priorities decide again which node owns {vip}"))
            }
            NodeCommand::Move { vip, to: Some(to), .. } => self.validate_move(vip, to, now),
            NodeCommand::ClearFailures => {
                Ok(format!("the failures of {me} are forgotten, and its hold-down has ended"))
            }
        }
    }

    /// Refuses standby if a VIP would then have no owner, unless `force` is set.
    fn validate_standby(&self, force: bool, now: Instant) -> Result<String, String> {
        let has_no_rival = |vip: &&VipState| {
            vip.candidacy.held_term().is_some()
                && self.rivals(vip, true, now).iter().all(|rival| rival.unhealthy || rival.cloud_refuses)
        };
        match self.vips.iter().find(has_no_rival).filter(|_| !force) {
            Some(vip) => Err(format!(
                "no other node can own {name} now; run `haclusterd explain {name}` to see why, and repair \
                 another node first, or use --force to leave {name} without an owner",
                name = vip.config.name
            )),
            None => Ok(format!(
                "{0} is in standby and hands over its VIPs; to undo: haclusterd unstandby {0}",
                self.config.record.name
            )),
        }
    }

    fn validate_move(&self, vip: &str, to: &str, now: Instant) -> Result<String, String> {
        let vip = self.vips.named(vip)?;
        let node = self.node_named(to)?;
        let could_own = self.ranking(vip, true, now).contains(&node) && !self.is_unhealthy(node);
        if !could_own && self.is_witness_node(node) {
            return Err(format!("{to} is a witness, which never owns a VIP"));
        }
        if !could_own {
            return Err(format!(
                "{to} could not own {} now: {}",
                vip.config.name,
                self.obstacle(vip, node, now)
            ));
        }
        if let Some(obstacle) = self.cloud_obstacle(vip, node, now) {
            return Err(format!("the cloud would not move {} to {to}: {obstacle}", vip.config.name));
        }
        Ok(format!("{} moves to {to}", vip.config.name))
    }

    /// Why the node could not own the VIP now.
    fn obstacle(&self, vip: &VipState, node: NodeId, now: Instant) -> String {
        if node == self.me() {
            let reason = self.exclusion_reason(vip, now).or_else(|| vip.broken_reason(now));
            return reason.unwrap_or_else(|| self.reason());
        }
        let name = self.name_of(node);
        let Some(peer) = self.election.alive_peer(node, now) else {
            return format!("no adverts are received from {name}");
        };
        let record = peer.record();
        if record.is_some_and(|record| record.standby) {
            return format!("{name} is in standby; to undo: haclusterd unstandby {name}");
        }
        let reason = record.map(|record| record.reason.clone()).filter(|reason| !reason.is_empty());
        match (reason, self.election.bid_of(peer, vip)) {
            (_, None) => format!("{name} has no such VIP in its configuration"),
            (Some(reason), _) => reason,
            (None, Some(bid)) if bid.priority.is_none() => {
                format!("{name} is not a candidate; run `haclusterd status` there to see why")
            }
            (None, Some(_)) => format!("{name} reaches too few voters, or failed to serve it recently"),
        }
    }

    /// Carries out a command that [`Engine::validate_command`] has accepted.
    pub(super) fn execute_command(&mut self, command: &NodeCommand, now: Instant) {
        match command {
            NodeCommand::ClearFailures => {
                self.health.hold_down.clear();
                for vip in self.vips.iter_mut() {
                    vip.broken = None;
                    vip.observations.forgive();
                    vip.cloud.calls.restart(now);
                }
                self.due.members_must_know();
                self.due.all_vips_changed();
            }
            NodeCommand::Standby { on, .. } => {
                if std::mem::replace(&mut self.standby, *on) != *on {
                    self.due.members_must_know();
                }
            }
            NodeCommand::Move { vip, to, for_s } => {
                let Ok(vip) = self.vips.named(vip).map(VipState::id) else { return };
                let to = to.as_ref().and_then(|name| self.node_named(name).ok());
                let command = Move { vip, to, for_s: *for_s };
                self.outbox.send_to_all(self.election.listeners(), &Message::Move(command));
                self.move_vip(&command, None, now);
                if let Some(vip) = self.vips.get_mut(vip) {
                    vip.move_ended_at = to.is_none().then_some(now);
                }
            }
        }
    }

    /// Tells a member that still advertises a move of this VIP that an operator has ended the move.
    pub(super) fn repeat_end_of_move(&mut self, at: usize, now: Instant) {
        let vip = &self.vips[at];
        let recent = vip.move_ended_at.is_some_and(|at| now.since(at) < END_OF_MOVE_TIMEOUT);
        let Some(node) = self.election.moved_to(vip, now).filter(|node| recent && *node != self.me()) else {
            return;
        };
        let command = Move { vip: vip.id(), to: None, for_s: None };
        self.outbox.send(node, Message::Move(command));
    }

    /// Begins or ends a move. `sender`: the node on which the operator gave the command. `None`: this node. Its daemon logs such commands, so they
    /// are not logged here.
    pub(super) fn move_vip(&mut self, command: &Move, sender: Option<NodeId>, now: Instant) {
        let is_to_this_node = command.to == Some(self.me());
        // The sender repeats the message until the VIP has moved.
        let is_new =
            self.vips.get(command.vip).is_some_and(|vip| self.election.moved_to(vip, now) != command.to);
        let until = command.for_s.map(|seconds| now + Duration::from_secs(seconds.into()));
        let Some(vip) = self.vips.get_mut(command.vip) else { return };
        vip.pin = is_to_this_node.then_some(Pin { until });
        vip.move_ended_at = vip.move_ended_at.filter(|_| command.to.is_none());
        let vip = vip.config.name.clone();
        self.due.members_must_know();
        self.due.all_vips_changed();
        if let Some(sender) = sender.filter(|_| is_new) {
            let sender = self.name_of(sender);
            let text = match command.to {
                Some(to) => {
                    format!("{vip}: an operator moved it to {} (command on {sender})", self.name_of(to))
                }
                None => format!("{vip}: an operator ended its move (command on {sender})"),
            };
            self.outbox.info(text, now);
        }
    }

    /// Which node would own each VIP if the nodes in `down` failed.
    ///
    /// # Errors
    /// Says which name in `down` is unknown or ambiguous.
    pub fn forecast(&self, down: &[String], now: Instant) -> Result<Forecast, String> {
        let down: Vec<NodeId> = down.iter().map(|name| self.node_named(name)).collect::<Result<_, _>>()?;
        let set = self.election.voters.set();
        let remains = |voter: &&NodeId| !down.contains(voter) && self.election.is_alive(**voter, now);
        let voters = set.map_or(0, |set| set.voters.iter().filter(remains).count());
        let needed = match self.election.voters.mode() {
            Mode::TwoNode => 1,
            _ => set.map_or(usize::MAX, VoterSet::quorum),
        };
        let new_owner = |vip: &VipState| {
            let ranking = self.ranking(vip, false, now);
            let first = ranking.into_iter().find(|node| !down.contains(node) && !self.is_unhealthy(*node));
            first.filter(|_| voters >= needed).map(|node| self.name_of(node))
        };
        let vip = |vip: &VipState| VipForecast {
            name: vip.config.name.clone(),
            owner: self.election.node_of(self.election.owner_of(vip, now)).map(|node| self.name_of(node)),
            new_owner: new_owner(vip),
        };
        Ok(Forecast { voters, needed, vips: self.vips.iter().map(vip).collect() })
    }
}
