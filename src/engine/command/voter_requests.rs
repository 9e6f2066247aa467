//! Operators' requests to change the voters: checks whether a change is possible now, and says what to do if it is not.
//!
//! [`voters`] makes the new voter set from an accepted request.

pub use haclusterd_proto::problem::REMOVED;

use crate::election::marks::{self, Mark};
use crate::election::peers::Peer;
use crate::election::voters::VoterChange;
use crate::event::Notice;
use crate::forecast::Outlook;
use crate::time::Instant;
use crate::{Action, Engine};
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{MAX_VOTERS, VoterSet};
use haclusterd_proto::control::{Mode, Removal, VoterRequest};
use haclusterd_proto::problem::{Problem, ProblemKind, recover_command};

impl Engine {
    /// Checks whether the change is possible now, without making it. Returns the change, with node IDs instead of names, and a message for the
    /// operator that says what it brings about.
    ///
    /// # Errors
    /// Says why the change is refused and what to do instead: another change is not finished, a name is unknown,
    /// or the change could leave the cluster without a majority.
    pub fn validate_voter_request(
        &self,
        request: &VoterRequest,
        now: Instant,
    ) -> Result<(VoterChange, String), String> {
        self.may_change_voters(request)?;
        let set = self.election.voters.set().ok_or(
            "this node has not received the voter set yet; wait until `haclusterd status` shows the voters",
        )?;
        let node = |name: &String| self.election.node_named(name);
        let (change, text) = match request {
            VoterRequest::Add { name, witness } => {
                let (node, witness) = (node(name)?, *witness);
                self.may_add(set, node, witness, name, now)?;
                let role = if witness { "a voter and a witness" } else { "a voter" };
                (VoterChange::Add { node, witness }, format!("{name} is {role}"))
            }
            VoterRequest::Remove { name } => {
                let node = node(name)?;
                self.may_remove(set, node, name, now)?;
                (VoterChange::Remove(node), format!("{name} is no longer a voter"))
            }
            VoterRequest::Expel { name, force, is_off } => {
                let node = node(name)?;
                let is_two_node = self.election.voters.mode() == Mode::TwoNode;
                if is_two_node && set.contains(node) && !self.election.is_alive(node, now) && !is_off {
                    return Err(format!(
                        "no adverts are received from {name}, but it may still own a VIP, because two nodes \
                         cannot tell a failed host from a failed link; power {name} off, then run \
                         `haclusterd remove {name} --powered-off`"
                    ));
                }
                self.may_expel(set, node, name, *force, now)?;
                (VoterChange::Expel(node), format!("{name} is removed from the cluster"))
            }
            VoterRequest::Automatic if !set.chosen => {
                return Err("the cluster already chooses its voters automatically".into());
            }
            VoterRequest::Automatic => {
                (VoterChange::Automatic, "the cluster chooses its voters automatically again".into())
            }
            VoterRequest::Recover { keep } => {
                let nodes = keep.iter().map(node).collect::<Result<Vec<_>, _>>()?;
                self.may_recover(set, &nodes, now)?;
                (VoterChange::Recover(nodes), format!("the only voters are {}", keep.join(", ")))
            }
        };
        match self.why_undecidable(now).filter(|_| !matches!(change, VoterChange::Recover(_))) {
            Some(why) => Err(why),
            None => Ok((change, text)),
        }
    }

    /// Why the voters cannot decide any change, and what leads out. `None`: they can, or one of two decides alone.
    pub(crate) fn why_undecidable(&self, now: Instant) -> Option<String> {
        let set = self.election.voters.set().filter(|_| self.election.voters.mode() == Mode::Quorum)?;
        let (alive, absent): (Vec<NodeId>, Vec<NodeId>) =
            set.voters.iter().partition(|node| self.election.is_alive(**node, now));
        let (restored, deciding): (Vec<NodeId>, Vec<NodeId>) =
            alive.iter().partition(|node| self.election.abstaining.contains(node));
        if deciding.len() >= set.quorum() {
            return None;
        }
        let names = |nodes: &[NodeId]| {
            nodes.iter().map(|node| self.election.name_of(*node)).collect::<Vec<_>>().join(", ")
        };
        let mut text = format!(
            "the cluster cannot be changed: {} of {} voters must agree",
            set.quorum(),
            set.voters.len()
        );
        if !restored.is_empty() {
            text += &format!(", and a restore from a backup has cost {} the vote", names(&restored));
        }
        if absent.is_empty() {
            return Some(text + "; this ends by itself within 10 s");
        }
        Some(format!("{text}; {}", self.way_to_majority(now)))
    }

    /// What an operator can do while too many voters are absent.
    pub(crate) fn way_to_majority(&self, now: Instant) -> String {
        let Some(set) = self.election.voters.set() else { return "see `haclusterd doctor`".into() };
        if self.election.voters.is_removed(self.me()) {
            return REMOVED.into();
        }
        let names = |is_alive| {
            let voters = set.voters.iter().filter(|node| self.election.is_alive(**node, now) == is_alive);
            voters.map(|node| self.election.name_of(*node)).collect::<Vec<_>>()
        };
        let absent = names(false).join(", ");
        let nodes = self.election.active_peers(now).map(|(node, _)| node).chain([self.me()]);
        // Witnesses alone would serve nothing.
        let heirs = nodes.filter(|node| !self.election.is_witness(*node));
        let Some(heir) = heirs.map(|node| self.election.name_of(node)).min() else {
            return format!("start {absent}");
        };
        let command = recover_command(&names(true), &heir);
        format!("start {absent}; or check that these hosts are off, and run `{command}`")
    }

    /// The warning that the VIPs have a majority, but changes of the cluster have none.
    pub(crate) fn restore_warning(&self, now: Instant) -> Option<Problem> {
        if self.election.abstaining.is_empty() || !self.election.lease.in_contact(now) {
            return None;
        }
        Some(ProblemKind::Unchangeable { refusal: &self.why_undecidable(now)? }.into())
    }

    /// The option with which `haclusterd remove` would remove this failed node. `None`: it would be refused.
    pub(crate) fn removal(&self, node: NodeId, now: Instant) -> Option<Removal> {
        let is_accepted = |is_off| {
            let request = VoterRequest::Expel { name: node.to_string(), force: false, is_off };
            self.validate_voter_request(&request, now).is_ok()
        };
        if !Outlook::present(&self.view(now)).has_majority() || !is_accepted(true) {
            return None;
        }
        Some(if is_accepted(false) { Removal::Plain } else { Removal::PoweredOff })
    }

    /// Whether this node can change the voters at all now.
    fn may_change_voters(&self, request: &VoterRequest) -> Result<(), String> {
        if self.node.is_stopping() {
            return Err("this node is stopping".into());
        }
        // The unfinished change may wait for the very node that this request removes.
        let may_overtake = self.election.voters.is_preparing()
            && match request {
                VoterRequest::Expel { .. } => self.election.voters.mode() == Mode::TwoNode,
                VoterRequest::Recover { .. } => true,
                _ => false,
            };
        match self.election.voters.pending_change().filter(|_| !may_overtake) {
            Some(text) => Err(format!(
                "another change of the voters is not finished yet ({text}); try again once `haclusterd voter \
                 list` no longer shows it, or if too many voters stay off, see `haclusterd voter \
                 recover --help`"
            )),
            None => Ok(()),
        }
    }

    /// How many of these nodes are alive.
    fn count_alive(&self, voters: impl Iterator<Item = NodeId>, now: Instant) -> usize {
        voters.filter(|node| self.election.is_alive(*node, now)).count()
    }

    // Each of the following functions returns an error that says why the change is refused and what to do instead.

    fn may_add(
        &self,
        set: &VoterSet,
        node: NodeId,
        witness: bool,
        name: &str,
        now: Instant,
    ) -> Result<(), String> {
        // After `voter remove`, the cluster may just have given the free vote to this node.
        let names_it = set.chosen && !Mark::Named.is_on(node, set);
        if set.contains(node) && self.election.voters.is_witness(node) == witness && !names_it {
            return Err(format!("{name} is already a voter"));
        }
        if !set.contains(node) && set.voters.len() >= MAX_VOTERS {
            return Err(format!(
                "there are already {MAX_VOTERS} voters, the maximum; first run `haclusterd voter remove` for \
                 one of them"
            ));
        }
        if !self.election.is_alive(node, now) {
            return Err(format!(
                "no adverts are received from {name}; start its daemon or repair its network first"
            ));
        }
        Ok(())
    }

    fn may_remove(&self, set: &VoterSet, node: NodeId, name: &str, now: Instant) -> Result<(), String> {
        if !set.contains(node) {
            // The cluster may have replaced it, or could give it a vote later.
            let could_vote = self.roster(now).is_some() && !Mark::Excluded.is_on(node, set);
            return if could_vote { Ok(()) } else { Err(format!("{name} is not a voter")) };
        }
        if set.voters.len() == 1 {
            return Err(format!("{name} is the only voter; add another one first"));
        }
        if set.is_guarded_pair() && !self.election.is_alive(node, now) {
            return Err(format!(
                "no adverts are received from {name}, but it may still own a VIP; start its daemon first, or \
                 if the host is lost for good, run `haclusterd remove {name} --powered-off`"
            ));
        }
        self.leaves_a_majority(set, node, now)
    }

    /// Without `node`, a majority of the other voters must be alive. Otherwise, no later change would be possible either.
    fn leaves_a_majority(&self, set: &VoterSet, node: NodeId, now: Instant) -> Result<(), String> {
        let remaining = || set.voters.iter().copied().filter(|voter| *voter != node);
        let (count, alive) = (remaining().count(), self.count_alive(remaining(), now));
        if alive > count / 2 {
            return Ok(());
        }
        if count == 0 {
            return Err("it is the only voter; start it, or see `haclusterd voter recover --help`".into());
        }
        Err(format!(
            "only {alive} of the {count} remaining voters would be alive, which is no majority; start the \
             others first, or see `haclusterd voter recover --help`"
        ))
    }

    fn may_expel(
        &self,
        set: &VoterSet,
        node: NodeId,
        name: &str,
        force: bool,
        now: Instant,
    ) -> Result<(), String> {
        if node == self.me() {
            return Err(
                "this is the node itself; to take it out of the cluster, run `haclusterd leave`".into()
            );
        }
        if self.election.present_peer(node, now).is_some() && !force {
            return Err(format!(
                "{name} is alive; run `haclusterd leave` on it, or remove it anyway with --force, which \
                 takes its VIPs away"
            ));
        }
        if set.contains(node) { self.leaves_a_majority(set, node, now) } else { Ok(()) }
    }

    fn may_recover(&self, set: &VoterSet, keep: &[NodeId], now: Instant) -> Result<(), String> {
        // A voter that acts by another voter set grants nothing to this node.
        let can_grant = |node: &NodeId| {
            let stamp = self.election.peers.get(*node).map(Peer::voters);
            stamp.is_none_or(|stamp| stamp == self.election.voters.stamp())
        };
        // `status` offers the recovery once the lease has ended, which can be before the voters count as failed.
        let is_missed = |node: &NodeId| {
            !self.election.lease.in_contact(now)
                && self
                    .election
                    .peers
                    .get(*node)
                    .is_some_and(|peer| peer.is_missed(&self.election.timers, now))
        };
        let granting =
            set.voters.iter().copied().filter(|node| {
                !is_missed(node) && can_grant(node) && !self.election.abstaining.contains(node)
            });
        if self.count_alive(granting, now) >= set.quorum() && set.voters.len() != 2 {
            return Err("a majority of the voters is alive, so there is nothing to recover".into());
        }
        match keep.iter().find(|node| !self.election.is_alive(**node, now)) {
            Some(node) => Err(format!(
                "no adverts are received from {}; keep only nodes that are alive",
                self.election.name_of(*node)
            )),
            None if keep.len() > MAX_VOTERS => Err(format!("at most {MAX_VOTERS} nodes can be voters")),
            None => Ok(()),
        }
    }

    /// Begins the change that an operator has requested.
    pub(crate) fn change_voters(&mut self, request: &VoterRequest, now: Instant) {
        match self.validate_voter_request(request, now) {
            Ok((change, text)) => {
                self.election.voters.request_change(change.clone(), text, now);
                if let (VoterChange::Expel(node), VoterRequest::Expel { force: false, .. }) =
                    (change, request)
                {
                    self.election.voters.remove_unless_it_returns(node);
                }
            }
            Err(reason) => self.outbox.info(Notice::ChangeRefused(reason), now),
        }
    }

    /// S6: forgets the members that the voter set names as removed, and closes their connections.
    pub(crate) fn dismiss(&mut self, now: Instant) {
        let mut removed = self.election.voters.set().map(|set| set.removed.clone()).unwrap_or_default();
        removed.retain(|entry| !marks::is_mark(*entry));
        if removed.contains(&self.me()) {
            self.outbox.warn(Notice::Removed, now);
        }
        if !removed.is_empty() {
            self.election.peers.remove(&removed, now);
            self.outbox.push(Action::Dismiss(removed));
        }
    }
}
