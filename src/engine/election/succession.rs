//! The voters follow the living: which voter set comes next, as a pure function of the present one and the members' states.
//!
//! Each step adds or removes one voter, and the present voters decide it. docs/development/protocol.md has the rules F1 to F6.

use super::marks::{self, Mark};
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{MAX_VOTERS, Step, VoterSet};
use std::cmp::Reverse;

/// How fit a member is to vote, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Presence {
    /// It has left the cluster for good.
    Left,
    /// It has been absent for long enough to be replaced.
    Gone,
    Absent,
    /// It still votes, but its daemon is about to end.
    Stopping,
    /// It runs, but cannot get a vote: it acts by another voter set, only other nodes reach it, or two hosts have its key.
    Unfit,
    /// Its grants would not count yet (V0, H7).
    Starting,
    /// It could vote, but has lost its vote too often lately.
    Flapping,
    Steady,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Member {
    pub node: NodeId,
    pub presence: Presence,
    pub is_witness: bool,
}

/// All that the policy reads besides the voter set.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    /// All members, including this node, ordered by ID.
    pub members: Vec<Member>,
    pub voters_max: usize,
    /// `on_minority = "release"`.
    pub is_always_strict: bool,
    /// `pair_fallback = true`.
    pub falls_back: bool,
}

/// What must happen before the stopping voters may end.
#[derive(Debug)]
pub(crate) struct Yield {
    /// Number of voter sets that must be decided.
    pub steps: u32,
    /// The first of them. `None`: it waits for a member that has just started.
    pub next: Option<VoterSet>,
}

impl Roster {
    /// The next voter set that needs neither an operator nor a stopping daemon. `None`: the voters stay.
    pub fn next(&self, set: &VoterSet) -> Option<VoterSet> {
        if self.voters(set).any(|voter| voter.presence == Presence::Stopping) {
            return None;
        }
        self.grow(set)
            .or_else(|| self.drop_departed(set))
            .or_else(|| self.give_back(set))
            .or_else(|| self.change_promise(set))
            .or_else(|| self.with_absent_third(set))
    }

    /// F3: adds a voter while there are too few.
    fn grow(&self, set: &VoterSet) -> Option<VoterSet> {
        let staying = self.voters(set).filter(|voter| voter.presence != Presence::Left).count();
        if staying >= self.target(set) || set.voters.len() >= MAX_VOTERS {
            return None;
        }
        let spare = self.best_spare(set)?;
        let mut next = self.with_vote(set, spare.node, true);
        Mark::Owed.put(spare.node, false, &mut next);
        // With an earlier release, an operator may have chosen a single voter to rule out two owners.
        if next.is_guarded_pair() && is_old_choice(set) {
            return None;
        }
        let is_needed = next.voters.len() == 2 && next.strict
            || set.voters.len() > 2 && !self.has_running(set, next.quorum());
        // Without a third member, a second voter only adds a host that must not fail.
        let is_only_a_risk = staying == 1 && self.spares(set).count() == 1 && !self.falls_back;
        // A voter that has left grants nothing, and only takes part in decisions for a short time.
        let can_wait = staying == set.voters.len();
        let least = match (is_needed && can_wait, is_only_a_risk) {
            (false, _) => Presence::Starting,
            (true, false) => Presence::Flapping,
            (true, true) => Presence::Steady,
        };
        (spare.presence >= least).then_some(next)
    }

    /// Removes a voter that has left (S7), or one that is gone and is replaced next (F1) or not waited for (F6).
    fn drop_departed(&self, set: &VoterSet) -> Option<VoterSet> {
        let worst = self.voters(set).min_by_key(|voter| voter.presence)?;
        let is_replaced =
            self.target(set) > 2 && self.spares(set).any(|spare| spare.presence == Presence::Steady);
        let goes = match worst.presence {
            Presence::Left => self.voters(set).any(|voter| voter.presence != Presence::Left),
            Presence::Gone => set.voters.len() > 2 && (is_replaced || self.falls_back),
            _ => false,
        };
        let next = goes.then(|| self.without_absent(set, worst))?;
        if next.is_guarded_pair() || self.has_running(&next, next.quorum()) {
            return Some(next);
        }
        // The rest could decide nothing without the voter that leaves, so an absent one goes first.
        let absent =
            self.voters(set).find(|voter| matches!(voter.presence, Presence::Gone | Presence::Absent));
        Some(absent.map_or(next, |absent| self.without_absent(set, absent)))
    }

    /// F4: a witness or a named voter that has returned gets a vote, and then its deputy loses one.
    fn give_back(&self, set: &VoterSet) -> Option<VoterSet> {
        if !self.has_running(set, set.voters.len()) || set.voters.len() < 3 {
            return None;
        }
        let newest_first = set.voters.iter().rev().filter_map(|node| self.member(*node));
        let deputy = newest_first.min_by_key(|voter| claim(voter, set))?;
        let is_owed =
            |member: &Member| Mark::Owed.is_on(member.node, set) && claim(member, set) > claim(deputy, set);
        if set.voters.len() > self.target(set)
            && let Some(returned) = self.voters(set).find(|voter| is_owed(voter))
        {
            let mut next = self.with_vote(set, deputy.node, false);
            Mark::Owed.put(returned.node, false, &mut next);
            return Some(next);
        }
        let returned = self.spares(set).find(|spare| spare.presence == Presence::Steady && is_owed(spare))?;
        Some(match set.voters.len() {
            MAX_VOTERS => self.with_vote(set, deputy.node, false),
            _ => self.with_vote(set, returned.node, true),
        })
    }

    /// Lets two voters begin or cease to need each other.
    fn change_promise(&self, set: &VoterSet) -> Option<VoterSet> {
        let [first, _] = set.voters[..] else { return None };
        let is_third_gone =
            self.eligible(set).all(|it| set.contains(it.node) || it.presence == Presence::Gone);
        let is_passing = self.is_pair_passing(set);
        let strict = self.is_always_strict
            || is_passing
                && match self.falls_back {
                    true => set.strict && !is_third_gone,
                    false => set.strict || Mark::FellBack.is_on(first, set),
                };
        let mut next = VoterSet { strict, ..plain(set) };
        Mark::FellBack.put(first, is_passing && !strict, &mut next);
        (strict != set.strict).then_some(next)
    }

    /// F3: gives a strict pair a third voter that is away. A majority is still two, but then any two will do.
    fn with_absent_third(&self, set: &VoterSet) -> Option<VoterSet> {
        if set.voters.len() != 2 || !set.strict || self.target(set) < 3 || self.falls_back {
            return None;
        }
        let others = self.eligible(set).filter(|member| !set.contains(member.node));
        let third = others.max_by_key(|member| (member.presence, claim(member, set)))?;
        let mut next = self.with_vote(set, third.node, true);
        Mark::Owed.put(third.node, false, &mut next);
        (third.presence <= Presence::Stopping).then_some(next)
    }

    /// F2: the way to voters that have a majority without the stopping ones. `None`: none is needed, or there is none.
    pub fn yield_plan(&self, set: &VoterSet) -> Option<Yield> {
        let alive = self.voters(set).filter(|voter| voter.presence >= Presence::Stopping).count();
        let mut heirs =
            self.voters(set).filter(|voter| voter.presence > Presence::Stopping).chain(self.spares(set));
        // A witness alone serves nothing, and as the only voter, it would have to be there at the next start.
        let helps = heirs.any(|heir| !heir.is_witness || set.voters.len() < 3);
        if set.is_guarded_pair() || alive < set.quorum() {
            return None;
        }
        if !helps {
            // The heir may have begun to stop after the first step.
            return Some(Yield { steps: 1, next: Some(self.with_absent_third(set)?) });
        }
        let mut way = std::iter::successors(self.yield_step(set), |set| self.yield_step(set));
        let next = way.next()?;
        let is_ready = self.voters(&next).all(|voter| voter.presence != Presence::Starting);
        Some(Yield { steps: way.fold(1, |steps, _| steps + 1), next: is_ready.then_some(next) })
    }

    fn yield_step(&self, set: &VoterSet) -> Option<VoterSet> {
        if self.has_running(set, set.quorum()) {
            return None;
        }
        // Of several stopping voters, the one with the lowest ID proposes the steps, so it goes last.
        let worst = self.voters(set).min_by_key(|voter| (voter.presence, Reverse(voter.node)))?;
        let next = match set.voters.len() {
            1 => self.with_vote(set, self.best_spare(set)?.node, true),
            _ => self.without_absent(set, worst),
        };
        Some(VoterSet { strict: true, ..next })
    }

    /// F5: completes `next`, which an operator has made of `set`. `named`: the node of `voter add` or `voter remove`.
    pub fn with_choice(&self, set: &VoterSet, next: &VoterSet, named: Option<NodeId>) -> VoterSet {
        let mut marked = plain(set);
        for voter in self.voters(set).filter(|voter| !next.contains(voter.node)) {
            marked = self.without_absent(&marked, voter);
        }
        (marked.voters, marked.step) = (next.voters.clone(), next.step);
        marked.witnesses.clone_from(&next.witnesses);
        for node in
            next.voters.iter().filter(|node| Some(**node) != named && Mark::Witness.is_on(**node, set))
        {
            marked.witnesses.push(*node);
        }
        let expelled = next.removed.last().copied().filter(|node| !set.removed.contains(node));
        for node in named.into_iter().chain(expelled) {
            Mark::LASTING.iter().for_each(|mark| mark.put(node, false, &mut marked));
        }
        match named {
            // The number of voters only stays above `voters_max` if all are named.
            Some(node) if next.contains(node) && next.voters.len() > self.target(set) => {
                next.voters.iter().for_each(|voter| Mark::Named.put(*voter, true, &mut marked));
            }
            Some(node) if next.contains(node) => Mark::Named.put(node, true, &mut marked),
            Some(node) => Mark::Excluded.put(node, true, &mut marked),
            None if !next.chosen => marked.removed.retain(|entry| !marks::is_choice(*entry)),
            None => {}
        }
        if let Some(node) = expelled {
            marks::add_removed(&mut marked, node);
        }
        self.completed(set, marked)
    }

    /// `set` without a voter that is away or about to be. A witness or a named voter is owed its vote.
    fn without_absent(&self, set: &VoterSet, voter: &Member) -> VoterSet {
        let mut next = self.with_vote(set, voter.node, false);
        Mark::Owed.put(voter.node, claim(voter, set) > Claim::None, &mut next);
        if voter.presence == Presence::Left {
            Mark::LASTING.iter().for_each(|mark| mark.put(voter.node, false, &mut next));
        }
        let next = self.completed(set, next);
        // A voter that is only absent may still grant VIPs, so the others must go on with a majority.
        VoterSet { strict: next.strict || voter.presence != Presence::Left, ..next }
    }

    /// `set` with a voter more or less. A witness stays one.
    fn with_vote(&self, set: &VoterSet, node: NodeId, votes: bool) -> VoterSet {
        let is_witness = set.witnesses.contains(&node) || Mark::Witness.is_on(node, set);
        let mut next = plain(set);
        next.voters.retain(|voter| *voter != node);
        next.witnesses.retain(|voter| *voter != node);
        next.voters.extend(votes.then_some(node));
        next.witnesses.extend((votes && is_witness).then_some(node));
        Mark::Witness.put(node, is_witness && !votes, &mut next);
        self.completed(set, next)
    }

    /// Sets the fields of `next` that follow from its voters and marks.
    fn completed(&self, set: &VoterSet, mut next: VoterSet) -> VoterSet {
        next.chosen = marks::has_choices(&next);
        let is_reduced = next.voters.len() < 3 && next.step != Step::Recover;
        let had_majority = set.strict || set.voters.len() > 2 || set.voters.len() == 1 && is_old_choice(set);
        next.strict = self.is_always_strict || is_reduced && had_majority && self.is_pair_passing(&next);
        if next.voters != set.voters {
            set.voters.iter().for_each(|voter| Mark::FellBack.put(*voter, false, &mut next));
        }
        next
    }

    /// Whether two voters would only be a step on the way to another number.
    fn is_pair_passing(&self, set: &VoterSet) -> bool {
        let members = self.eligible(set).count();
        members > 1 && self.target(set).min(members) != 2
    }

    /// The number of voters that the cluster should have.
    fn target(&self, set: &VoterSet) -> usize {
        self.voters_max.max(self.eligible(set).filter(|member| Mark::Named.is_on(member.node, set)).count())
    }

    /// Whether at least `needed` voters run and go on running.
    fn has_running(&self, set: &VoterSet, needed: usize) -> bool {
        self.voters(set).filter(|voter| voter.presence > Presence::Stopping).count() >= needed
    }

    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    pub fn voters(&self, set: &VoterSet) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| set.contains(member.node))
    }

    /// The members that may vote while they run.
    fn eligible(&self, set: &VoterSet) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| {
            member.presence != Presence::Left
                && !set.removed.contains(&member.node)
                && !Mark::Excluded.is_on(member.node, set)
        })
    }

    /// The members that could get a vote now.
    fn spares(&self, set: &VoterSet) -> impl Iterator<Item = &Member> {
        self.eligible(set)
            .filter(|member| member.presence >= Presence::Starting && !set.contains(member.node))
    }

    fn best_spare(&self, set: &VoterSet) -> Option<&Member> {
        self.spares(set).min_by_key(|spare| (Reverse(spare.presence), Reverse(claim(spare, set))))
    }
}

/// A member's right to a vote, the weakest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    None,
    Witness,
    Named,
}

fn claim(member: &Member, set: &VoterSet) -> Claim {
    match (Mark::Named.is_on(member.node, set), member.is_witness) {
        (true, _) => Claim::Named,
        (false, true) => Claim::Witness,
        (false, false) => Claim::None,
    }
}

/// Whether an operator has chosen the voters with a release that had no marks.
fn is_old_choice(set: &VoterSet) -> bool {
    set.chosen && !marks::has_choices(set)
}

/// The base of the next version. The choices that an earlier release has made or ended become marks.
fn plain(set: &VoterSet) -> VoterSet {
    let mut next = VoterSet { step: Step::Plain, confirm: Vec::new(), ..set.clone() };
    if !set.chosen {
        next.removed.retain(|entry| !marks::is_choice(*entry));
    } else if is_old_choice(set) {
        set.voters.iter().for_each(|voter| Mark::Named.put(*voter, true, &mut next));
    }
    next
}

#[cfg(test)]
mod tests;
