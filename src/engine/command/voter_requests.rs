//! Operators' requests to change the voters: checks whether a change is possible now, and says what to do if it is not.
//!
//! [`crate::election::voters`] makes the new voter set from an accepted request.

use crate::election::peers::Peer;
use crate::election::seats::{Seat, Seats};
use crate::election::voter_change::VoterChange;
use crate::forecast::Outlook;
use crate::text::event::Notice;
use crate::time::Instant;
use crate::view::View;
use crate::voting::majority::Majority;
use crate::voting::yielding::Yielding;
use crate::{Action, Engine};
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{MAX_VOTERS, VoterSet};
use haclusterd_proto::control::{Mode, Removal, VoterRequest};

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
        RequestJudge::new(&self.view(now)).validate(request)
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
        let removed: Vec<NodeId> =
            self.election.voters.seats().into_iter().flat_map(Seats::removed).collect();
        if removed.contains(&self.me()) {
            self.outbox.warn(Notice::Removed, now);
        }
        if !removed.is_empty() {
            self.election.peers.remove(&removed, now);
            self.outbox.push(Action::Dismiss(removed));
        }
    }
}

/// Judges requests to change the voters. Each error says why the change is refused, and what to do instead.
pub(crate) struct RequestJudge<'a> {
    view: &'a View<'a>,
}

impl<'a> RequestJudge<'a> {
    pub(crate) fn new(view: &'a View<'a>) -> RequestJudge<'a> {
        RequestJudge { view }
    }

    /// See [`Engine::validate_voter_request`].
    pub(crate) fn validate(&self, request: &VoterRequest) -> Result<(VoterChange, String), String> {
        let View { election, now, .. } = *self.view;
        self.may_change_voters(request)?;
        let set = election.voters.set().ok_or(
            "this node has not received the voter set yet; wait until `haclusterd status` shows the voters",
        )?;
        let node = |name: &String| election.node_named(name);
        let (change, text) = match request {
            VoterRequest::Add { name, witness } => {
                let (node, witness) = (node(name)?, *witness);
                self.may_add(set, node, name)?;
                let role = if witness { "a voter and a witness" } else { "a voter" };
                (VoterChange::Add { node, witness }, format!("{name} is {role}"))
            }
            VoterRequest::Remove { name } => {
                let node = node(name)?;
                self.may_remove(set, node, name)?;
                (VoterChange::Remove(node), format!("{name} is no longer a voter"))
            }
            VoterRequest::Expel { name, force, is_off } => {
                let node = node(name)?;
                let is_two_node = election.voters.mode() == Mode::TwoNode;
                if is_two_node && set.contains(node) && !election.is_alive(node, now) && !is_off {
                    return Err(format!(
                        "no adverts are received from {name}, but it may still own a VIP, because two nodes \
                         cannot tell a failed host from a failed link; power {name} off, then run \
                         `haclusterd remove {name} --powered-off`"
                    ));
                }
                self.may_expel(set, node, name, *force)?;
                (VoterChange::Expel(node), format!("{name} is removed from the cluster"))
            }
            VoterRequest::Automatic if !set.chosen => {
                return Err("the cluster already chooses its voters automatically".into());
            }
            VoterRequest::Automatic => {
                (VoterChange::Automatic, "the cluster chooses its voters automatically again".into())
            }
            VoterRequest::Expect { nodes: 0 } => return Err("a cluster has at least one node".into()),
            VoterRequest::Expect { nodes } => {
                (VoterChange::Expect(*nodes), format!("the expected number of nodes is {nodes}"))
            }
            VoterRequest::Recover { keep } => {
                let mut nodes = keep.iter().map(node).collect::<Result<Vec<_>, _>>()?;
                // The usual voters stay senior to their deputies.
                let roster = Yielding::new(self.view).roster();
                let usual = roster.map(|roster| roster.usual(&Seats::decode(set))).unwrap_or_default();
                nodes.sort_by_key(|node| !usual.contains(node));
                self.may_recover(set, &nodes)?;
                (VoterChange::Recover(nodes), format!("the only voters are {}", keep.join(", ")))
            }
        };

        match Majority::new(self.view)
            .why_undecidable()
            .filter(|_| !matches!(change, VoterChange::Recover(_)))
        {
            Some(why) => Err(why),
            None => Ok((change, text)),
        }
    }

    /// The option with which `haclusterd remove` would remove this failed node. `None`: it would be refused.
    pub(crate) fn removal(&self, node: NodeId) -> Option<Removal> {
        let view = self.view;
        let is_accepted = |is_off| {
            let request = VoterRequest::Expel { name: node.to_string(), force: false, is_off };
            self.validate(&request).is_ok()
        };

        if !Outlook::present(view).has_majority() || !is_accepted(true) {
            return None;
        }

        Some(if is_accepted(false) { Removal::Plain } else { Removal::PoweredOff })
    }

    /// Whether this node can change the voters at all now.
    fn may_change_voters(&self, request: &VoterRequest) -> Result<(), String> {
        let election = self.view.election;
        if self.view.node.is_stopping() {
            return Err("this node is stopping".into());
        }

        // The unfinished change may wait for the very node that this request removes.
        let may_overtake = election.voters.is_preparing()
            && match request {
                VoterRequest::Expel { .. } => election.voters.mode() == Mode::TwoNode,
                VoterRequest::Recover { .. } => true,
                _ => false,
            };
        match election.voters.pending_change().filter(|_| !may_overtake) {
            Some(text) => Err(format!(
                "another change of the voters is still under way ({text}); try again once `haclusterd voter \
                 list` no longer shows it, or if too many voters stay off, see `haclusterd voter \
                 recover --help`"
            )),
            None => Ok(()),
        }
    }

    /// How many of these nodes are alive.
    fn count_alive(&self, voters: impl Iterator<Item = NodeId>) -> usize {
        let View { election, now, .. } = *self.view;
        voters.filter(|node| election.is_alive(*node, now)).count()
    }

    fn may_add(&self, set: &VoterSet, node: NodeId, name: &str) -> Result<(), String> {
        let View { election, now, .. } = *self.view;
        if !set.contains(node) && set.voters.len() >= MAX_VOTERS {
            return Err(format!(
                "there are already {MAX_VOTERS} voters, the maximum; first run `haclusterd voter remove` for \
                 one of them"
            ));
        }

        if !election.is_alive(node, now) {
            return Err(format!(
                "no adverts are received from {name}; start its daemon or repair its network first"
            ));
        }

        Ok(())
    }

    fn may_remove(&self, set: &VoterSet, node: NodeId, name: &str) -> Result<(), String> {
        let View { election, now, .. } = *self.view;
        if !set.contains(node) {
            // The cluster may have replaced it, or could give it a vote later.
            let could_vote = Seats::decode(set).seat(node) != Seat::Excluded;
            return if could_vote { Ok(()) } else { Err(format!("{name} is not a voter")) };
        }

        if set.voters.len() == 1 {
            return Err(format!("{name} is the only voter; add another one first"));
        }

        if set.is_guarded_pair() && !election.is_alive(node, now) {
            return Err(format!(
                "no adverts are received from {name}, but it may still own a VIP; start its daemon first, or \
                 if the host is lost for good, run `haclusterd remove {name} --powered-off`"
            ));
        }

        self.leaves_a_majority(set, node)
    }

    /// Without `node`, a majority of the other voters must be alive. Otherwise, no later change would be possible either.
    fn leaves_a_majority(&self, set: &VoterSet, node: NodeId) -> Result<(), String> {
        let remaining = || set.voters.iter().copied().filter(|voter| *voter != node);
        let (count, alive) = (remaining().count(), self.count_alive(remaining()));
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

    fn may_expel(&self, set: &VoterSet, node: NodeId, name: &str, force: bool) -> Result<(), String> {
        let View { election, now, .. } = *self.view;
        if node == election.me {
            return Err(
                "this is the node itself; to take it out of the cluster, run `haclusterd leave`".into()
            );
        }

        if election.present_peer(node, now).is_some() && !force {
            return Err(format!(
                "{name} is alive; run `haclusterd leave` on it, or remove it anyway with --force, which \
                 takes its VIPs away"
            ));
        }

        if set.contains(node) { self.leaves_a_majority(set, node) } else { Ok(()) }
    }

    fn may_recover(&self, set: &VoterSet, keep: &[NodeId]) -> Result<(), String> {
        let View { election, now, .. } = *self.view;
        // A voter that acts by another voter set grants nothing to this node.
        let can_grant = |node: &NodeId| {
            let stamp = election.peers.get(*node).map(Peer::voters);
            stamp.is_none_or(|stamp| stamp == election.voters.stamp())
        };

        // `status` offers the recovery once the lease has ended, which can be before the voters count as failed.
        let is_missed = |node: &NodeId| {
            !election.lease.in_contact(now)
                && election.peers.get(*node).is_some_and(|peer| peer.is_missed(&election.timers, now))
        };

        let granting = set
            .voters
            .iter()
            .copied()
            .filter(|node| !is_missed(node) && can_grant(node) && !election.abstaining.contains(node));
        if self.count_alive(granting) >= set.quorum() && set.voters.len() != 2 {
            return Err("a majority of the voters is alive, so there is nothing to recover".into());
        }

        match keep.iter().find(|node| !election.is_alive(**node, now)) {
            Some(node) => Err(format!(
                "no adverts are received from {}; keep only nodes that are alive",
                election.name_of(*node)
            )),
            None if keep.len() > MAX_VOTERS => Err(format!("at most {MAX_VOTERS} nodes can be voters")),
            None => Ok(()),
        }
    }
}
