//! The voters follow the living: which voter set comes next, as a pure function of the present one and the members' states.
//!
//! Each step adds or removes one voter, and the present voters decide it. docs/development/protocol.md has the rules F1 to F7.

mod deputies;
pub(crate) mod forgetting;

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
    /// It is one voter set ahead or behind, as for a moment after each step.
    Changing,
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
    /// It has run for long enough that a majority may depend on it.
    pub is_proven: bool,
    /// It can store the cluster document. Otherwise, it grants VIPs, but helps with no change of the voters.
    pub stores: bool,
}

impl Member {
    /// A member without any problem.
    pub fn steady(node: NodeId, is_witness: bool) -> Member {
        Member { node, presence: Presence::Steady, is_witness, is_proven: true, stores: true }
    }

    /// Whether it would take part in a decision now.
    fn decides(&self) -> bool {
        self.presence >= Presence::Stopping && self.stores
    }
}

/// All that the policy reads besides the voter set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Roster {
    /// All members, including this node, ordered by ID.
    pub members: Vec<Member>,
    /// The members in the order in which they joined.
    pub joined: Vec<NodeId>,
    /// The witnesses that have joined lately.
    pub new_witnesses: Vec<NodeId>,
    pub voters_max: usize,
    /// `on_minority = "release"`.
    pub is_always_strict: bool,
    /// `pair_fallback = true`.
    pub falls_back: bool,
    /// `yield_votes = false`.
    pub never_yields: bool,
    /// `forget_after` is set.
    pub forgets: bool,
    /// The members that have been absent for that long.
    pub overdue: Vec<NodeId>,
    /// The other one of two voters sends no adverts, but answers for a VIP, or this node misses the gateway.
    pub other_may_serve: bool,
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
        self.forget_succeeded(set)
            .or_else(|| self.note_size(set))
            .or_else(|| self.seat_witness(set))
            .or_else(|| self.grow(set))
            .or_else(|| self.drop_departed(set))
            .or_else(|| self.give_back(set))
            .or_else(|| self.forget_overdue(set))
            .or_else(|| self.change_promise(set))
            .or_else(|| self.with_absent_third(set))
    }

    /// F3: adds a voter while there are too few.
    fn grow(&self, set: &VoterSet) -> Option<VoterSet> {
        let staying = self.voters(set).filter(|voter| voter.presence != Presence::Left).count();
        if staying >= self.target(set) || set.voters.len() >= MAX_VOTERS {
            return None;
        }

        Roster::by_fitness(self.spares(set), set)
            .into_iter()
            .find_map(|spare| self.grow_by(set, spare, staying))
    }

    /// `None`: this member must not get the vote yet. `staying`: the number of voters that have not left.
    fn grow_by(&self, set: &VoterSet, spare: &Member, staying: usize) -> Option<VoterSet> {
        let mut next = self.with_vote(set, spare.node, true);
        // With an earlier release, an operator may have chosen a single voter to rule out two owners.
        if next.is_guarded_pair() && is_old_choice(set) {
            return None;
        }
        if !spare.stores && !next.is_guarded_pair() && !self.can_decide(&next) {
            return None;
        }

        // F6: the other voter cannot confirm a Prepare.
        let is_alone = self.has_fallen_back(set) && staying == 2 && !self.has_running(set, 2);
        if is_alone {
            if self.other_may_serve {
                return None;
            }
            next.step = Step::Commit;
        }

        // A witness that is alone has no service to lose.
        let may_serve =
            self.voters(set).any(|voter| voter.presence > Presence::Stopping && !voter.is_witness);
        let gets_veto = (next.voters.len() == 2 && next.strict) || (is_alone && may_serve);
        let completes_majority = set.voters.len() > 2 && !self.has_running(set, next.quorum());
        let is_needed = gets_veto || is_alone || completes_majority;
        // Without a third member, a second voter only adds a host that must not fail.
        let is_only_a_risk = staying == 1 && self.spares(set).count() == 1 && !self.falls_back;
        // A voter that has left grants nothing, and only takes part in decisions for a short time.
        let can_wait = staying == set.voters.len();
        let least = match (is_needed && can_wait, is_only_a_risk) {
            (false, _) => Presence::Starting,
            (true, false) => Presence::Flapping,
            (true, true) => Presence::Steady,
        };
        // If another member follows, the larger majority only depends on this one for two leases.
        let stays_needed = completes_majority && self.spares(set).count() == 1;
        // A new pair has yielded nothing, and somebody is just setting it up.
        let needs_proof = stays_needed || (gets_veto && (set.strict || is_alone));
        let is_too_new = needs_proof && can_wait && !spare.is_proven;
        (spare.presence >= least && !is_too_new).then_some(next)
    }

    /// F6: whether two voters do without a majority until a third host returns.
    pub fn has_fallen_back(&self, set: &VoterSet) -> bool {
        self.falls_back && set.is_guarded_pair() && self.is_pair_passing(set)
    }

    /// Removes a voter that has left (S7), or one that is gone and is replaced next (F1) or not waited for (F6).
    fn drop_departed(&self, set: &VoterSet) -> Option<VoterSet> {
        let worst = self.voters(set).min_by_key(|voter| voter.presence)?;
        let is_replaced =
            self.target(set) > 2 && self.spares(set).any(|spare| spare.presence == Presence::Steady);
        let is_given_up = self.falls_back
            && self
                .others(set)
                .all(|other| other.presence == Presence::Gone || other.presence >= Presence::Starting);
        let goes = match worst.presence {
            Presence::Left => self.voters(set).any(|voter| voter.presence != Presence::Left),
            Presence::Gone => set.voters.len() > 2 && (is_replaced || is_given_up),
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

    /// Lets two voters begin or cease to need each other.
    fn change_promise(&self, set: &VoterSet) -> Option<VoterSet> {
        let [first, _] = set.voters[..] else { return None };
        let is_third_gone = self.others(set).all(|other| other.presence == Presence::Gone);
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
        if set.voters.len() != 2 || !set.strict || self.target(set) < 3 {
            return None;
        }
        let third = self.others(set).max_by_key(|member| {
            (member.presence > Presence::Stopping, claim(member, set), member.presence)
        })?;
        (third.presence <= Presence::Stopping).then(|| self.with_vote(set, third.node, true))
    }

    /// F2: the way to voters that have a majority without the stopping ones. `None`: none is needed, or there is none.
    pub fn yield_plan(&self, set: &VoterSet) -> Option<Yield> {
        // F6: one of the pair serves and decides alone.
        let is_last_of_pair = self.has_fallen_back(set) && !self.has_running(set, 1) && !self.other_may_serve;
        if !is_last_of_pair && (set.is_guarded_pair() || !self.can_decide(set)) {
            return None;
        }

        let staying = self.voters(set).filter(|voter| voter.presence > Presence::Stopping && voter.stores);
        // A witness alone serves nothing, and as the only voter, it would have to be there at the next start.
        let helps = !self.never_yields
            && staying
                .chain(self.heirs(set))
                .any(|heir| !heir.is_witness || (set.voters.len() < 3 && !is_last_of_pair));
        if !helps {
            // The heir may have begun to stop after the first step.
            return Some(Yield { steps: 1, next: Some(self.with_absent_third(set)?) });
        }
        let mut way = std::iter::successors(self.yield_step(set), |set| self.yield_step(set));
        let next = way.next()?;
        let is_ready = self
            .voters(&next)
            .all(|voter| !matches!(voter.presence, Presence::Starting | Presence::Changing));
        Some(Yield { steps: way.fold(1, |steps, _| steps + 1), next: is_ready.then_some(next) })
    }

    fn yield_step(&self, set: &VoterSet) -> Option<VoterSet> {
        if self.has_running(set, set.quorum()) {
            return None;
        }
        // Of several stopping voters, the one with the lowest ID proposes the steps, so it goes last.
        let worst =
            self.voters(set).min_by_key(|voter| (voter.decides(), voter.presence, Reverse(voter.node)))?;
        let heir = Roster::by_fitness(self.heirs(set), set).first().map(|heir| heir.node);
        let next = match set.voters.len() {
            1 => self.with_vote(set, heir?, true),
            2 if !set.strict => VoterSet { step: Step::Commit, ..self.with_vote(set, heir?, true) },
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
            Some(node) if next.contains(node) => self.name(set, node, &mut marked),
            Some(node) => Mark::Excluded.put(node, true, &mut marked),
            None if !next.chosen => marked.removed.retain(|entry| !marks::is_choice(*entry)),
            None => {}
        }
        if let Some(node) = expelled {
            marks::add_removed(&mut marked, node);
        }
        self.completed(set, marked)
    }

    /// `set` without a voter that is away or about to be. A usual voter is owed its vote.
    fn without_absent(&self, set: &VoterSet, voter: &Member) -> VoterSet {
        let mut next = self.with_vote(set, voter.node, false);
        Mark::Owed.put(voter.node, self.usual(set).contains(&voter.node), &mut next);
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
        if votes {
            next.voters.insert(self.place_for(node, set), node);
        }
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
        if next.voters.len() <= self.target(&next) {
            for voter in next.voters.clone() {
                Mark::Owed.put(voter, false, &mut next);
            }
        }
        if next.voters != set.voters {
            set.voters.iter().for_each(|voter| Mark::FellBack.put(*voter, false, &mut next));
        }
        next
    }

    /// Whether two voters would only be a step on the way to another number.
    fn is_pair_passing(&self, set: &VoterSet) -> bool {
        let mut members = self.eligible(set).count();
        // F7: a successor is awaited.
        if members == 2 && forgetting::is_meant_as_pair(set) == Some(false) {
            members += 1;
        }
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

    /// Whether these voters could decide the next voter set.
    fn can_decide(&self, set: &VoterSet) -> bool {
        self.voters(set).filter(|voter| voter.decides()).count() >= set.quorum()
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

    /// Those of them that have no vote.
    fn others(&self, set: &VoterSet) -> impl Iterator<Item = &Member> {
        self.eligible(set).filter(|member| !set.contains(member.node))
    }

    /// The members that could get a vote now.
    fn spares(&self, set: &VoterSet) -> impl Iterator<Item = &Member> {
        self.others(set).filter(|member| member.presence >= Presence::Starting)
    }

    /// The members that could get the vote of a stopping voter, now or in a moment.
    fn heirs(&self, set: &VoterSet) -> impl Iterator<Item = &Member> {
        self.others(set).filter(|member| member.presence >= Presence::Changing && member.stores)
    }

    /// These members, the best voter first.
    fn by_fitness<'a>(members: impl Iterator<Item = &'a Member>, set: &VoterSet) -> Vec<&'a Member> {
        let mut members: Vec<&Member> = members.collect();
        members.sort_by_key(|member| Reverse((member.stores, member.presence, claim(member, set))));
        members
    }
}

/// A member's right to a vote, the weakest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    None,
    Witness,
    Usual,
}

fn claim(member: &Member, set: &VoterSet) -> Claim {
    if Mark::Owed.is_on(member.node, set) || Mark::Named.is_on(member.node, set) {
        return Claim::Usual;
    }
    if member.is_witness { Claim::Witness } else { Claim::None }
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
