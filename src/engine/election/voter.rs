//! The voter's half of the lease protocol: sessions and grants, kept in memory only.
//!
//! Its rules, as proved in docs/development/protocol.md:
//! - V0: after its start, a voter grants nothing for a lease.
//! - V1: only a new advert of the live session counts.
//! - V2: an accepted advert renews the session.
//! - V3: a VIP is granted if it is free.
//! - V4: when a session expires, all its grants end.
//! - V5: a VIP that the advert does not request is released.
//! - V7: no advert can use up the terms.
//! - V8: a host that another voter takes for a copy grants nothing.

use super::terms::believed;
use crate::time::{Instant, SPARE_SESSION, Timers};
use haclusterd_proto::cluster::{Advert, Answer, Bid, Grant, Refusal, Step, Verdict, VoterSetId, is_same};
use haclusterd_proto::{AddrId, Incarnation, NodeId, Term, VipId};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of VIPs whose terms a voter remembers: four times what a cluster may have. It limits what a hostile
/// member can add.
const MAX_KNOWN_VIPS: usize = 4096;

/// What this voter has granted, and to which nodes.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Voter {
    incarnation: Incarnation,
    /// Term of a VIP that this incarnation has not granted yet.
    first_term: Term,
    /// The highest term in which it has granted a VIP.
    #[serde(skip)] // decisions do not depend on it
    highest_term: Term,
    timers: Timers,
    /// Until then, nothing is granted: after a start (V0) or a recovery (S5), or because this host may be a copy (V8).
    silent_until: Instant,
    /// [`Voter::begins_to_grant`] has reported the end of `silent_until`.
    awake: bool,
    /// Until then, VIPs are granted only to their present owners: after a [`Step::Commit`] (S4).
    holders_only_until: Instant,
    sessions: BTreeMap<NodeId, Session>,
    next_session: u64,
    vips: BTreeMap<VipId, GrantRecord>,
    /// The granted VIP that has this address.
    granted_addresses: BTreeMap<AddrId, VipId>,
    /// Number of changes of `vips`. As long as it is the same, the last verdicts are still right.
    #[serde(skip)] // decisions do not depend on it
    changes: u64,
}

#[derive(Clone, Debug, Serialize)]
struct Session {
    /// Number of the session at this voter, from 1.
    id: u64,
    incarnation: Incarnation,
    /// Number of the last accepted advert.
    last_seq: u64,
    expires: Instant,
    #[serde(skip)] // decisions do not depend on it
    last_verdicts: Option<LastVerdicts>,
}

/// The last verdicts, and all that they depend on. If nothing of that has changed, the next advert gets the same ones.
#[derive(Clone, Debug)]
struct LastVerdicts {
    bids: Arc<[Bid]>,
    scope: GrantScope,
    changes: u64,
    verdicts: Arc<[Verdict]>,
}

impl Session {
    /// R2: returns true if the next incarnation of the node resumes this session. It proves this by naming both the
    /// incarnation and the session that this voter knows.
    fn is_resumed_by(&self, advert: &Advert) -> bool {
        let named = advert.resumes == Some(self.incarnation) && advert.session == self.id;
        named && advert.incarnation != self.incarnation
    }
}

/// The nodes to which a free VIP may be granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GrantScope {
    AllNodes,
    /// Only the node that owns the VIP already.
    PresentOwner,
    NoNode,
}

/// What a voter knows of one VIP.
#[derive(Clone, Debug, Default, Serialize)]
struct GrantRecord {
    /// The highest term so far.
    term: Term,
    /// The node that has the grant. `None`: the VIP is free.
    holder: Option<NodeId>,
    addresses: Arc<[AddrId]>,
}

/// What a voter needs to know, beside its own records, to decide on an advert.
#[derive(Debug)]
pub(crate) struct Rules {
    /// The voter set that this node acts by.
    pub stamp: VoterSetId,
    /// This node votes.
    pub is_voter: bool,
    /// The step of that voter set. A [`Step::Prepare`] whose proposer is lost counts as [`Step::Plain`] (S3).
    pub step: Step,
    /// This node is one of the two voters that confirm a [`Step::Prepare`].
    pub confirms: bool,
    /// Two hosts use the sender's key, and the sender does not count as the node.
    pub sender_cloned: bool,
    /// The sender is a witness: it is granted nothing (V6).
    pub sender_is_witness: bool,
}

/// What has ended because a node's adverts no longer arrive.
#[derive(Debug)]
pub(crate) struct Expired {
    /// The nodes whose sessions have expired, with their incarnations.
    pub sessions: Vec<(NodeId, Incarnation)>,
    /// The VIPs that have become free, with their last terms.
    pub freed: Vec<(VipId, Term)>,
}

impl Voter {
    /// `earlier`: the lease that this node's previous incarnation may have granted. Zero if there was none.
    #[must_use]
    pub(crate) fn new(
        incarnation: Incarnation,
        first_term: Term,
        timers: Timers,
        earlier: Duration,
        now: Instant,
    ) -> Voter {
        Voter {
            incarnation,
            first_term,
            highest_term: first_term,
            timers,
            silent_until: now + Timers::silence_of(timers.lease.max(earlier)), // V0
            awake: false,
            holders_only_until: now,
            sessions: BTreeMap::new(),
            next_session: 1,
            vips: BTreeMap::new(),
            granted_addresses: BTreeMap::new(),
            changes: 0,
        }
    }

    /// S4: starts the time in which VIPs are granted only to their present owners. `lease`: the longest lease of all
    /// nodes.
    pub(crate) fn commit(&mut self, lease: Duration, now: Instant) {
        self.holders_only_until = now + Timers::silence_of(lease);
    }

    /// S5: grants nothing until everything that the lost voters have granted has ended. `lease`: the longest lease of
    /// all nodes.
    pub(crate) fn recover(&mut self, lease: Duration, now: Instant) {
        self.grant_nothing_until(now + Timers::silence_of(lease));
    }

    /// Refuses all adverts at least until then. Earlier grants last until they expire.
    pub(crate) fn grant_nothing_until(&mut self, until: Instant) {
        (self.silent_until, self.awake) = (self.silent_until.max(until), false);
    }

    /// When the next session expires, or the next restriction of grants ends.
    #[must_use]
    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        let silence = [self.silent_until, self.holders_only_until].into_iter().filter(|end| now < *end).min();
        self.sessions.values().map(|s| s.expires).chain(silence).min()
    }

    /// Returns true once, when this voter may begin to grant VIPs.
    pub(crate) fn begins_to_grant(&mut self, now: Instant) -> bool {
        let begins = !self.awake && now >= self.silent_until;
        self.awake |= begins;
        begins
    }

    /// V4: removes expired sessions and their grants.
    pub(crate) fn expire(&mut self, now: Instant) -> Expired {
        let over = |(node, session): (&NodeId, &Session)| {
            (session.expires <= now).then_some((*node, session.incarnation))
        };
        let ended: Vec<(NodeId, Incarnation)> = self.sessions.iter().filter_map(over).collect();
        let mut freed = Vec::new();
        for (node, _) in &ended {
            self.sessions.remove(node);
            freed.extend(self.release(*node, |_| false));
        }
        Expired { sessions: ended, freed }
    }

    /// The highest term in which this voter has granted any VIP.
    #[must_use]
    pub(crate) fn highest_term(&self) -> Term {
        self.highest_term
    }

    /// Returns true if any incarnation of the node has a session.
    #[must_use]
    pub(crate) fn has_session(&self, node: NodeId) -> bool {
        self.sessions.contains_key(&node)
    }

    /// The last verdicts that this voter sent to the node.
    #[must_use]
    pub(crate) fn last_verdicts(&self, node: NodeId) -> Option<Arc<[Verdict]>> {
        self.last_decision(node).map(|last| last.verdicts.clone())
    }

    /// Decides on an advert. Returns the answer, and the VIPs that the sender has released.
    ///
    /// There is no answer if the advert is not newer than the last accepted one.
    pub(crate) fn advert(
        &mut self,
        from: NodeId,
        advert: &Advert,
        rules: &Rules,
        now: Instant,
    ) -> (Option<Answer>, Vec<(VipId, Term)>) {
        let session = match self.admit(from, advert, rules, now) {
            Ok(Some(session)) => session,
            Ok(None) => return (None, Vec::new()),
            Err((session, refusal)) => {
                return (Some(self.answer(advert, rules, session, refusal)), Vec::new());
            }
        };
        let (verdicts, freed) = self.decide_all(from, &advert.bids, rules, now);
        let answer = Answer { verdicts, ..self.answer(advert, rules, session, None) };
        (Some(answer), freed)
    }

    /// Returns a verdict for each bid, and the grants that the sender has given up.
    fn decide_all(
        &mut self,
        from: NodeId,
        bids: &Arc<[Bid]>,
        rules: &Rules,
        now: Instant,
    ) -> (Arc<[Verdict]>, Vec<(VipId, Term)>) {
        let scope = self.grant_scope(rules, now);
        if let Some(last) = self.last_decision(from)
            && last.changes == self.changes
            && last.scope == scope
            && is_same(&last.bids, bids)
        {
            return (last.verdicts.clone(), Vec::new());
        }

        let freed = self.release(from, |vip| wants(bids, vip));
        let verdicts: Vec<Verdict> = bids.iter().map(|bid| self.decide(from, bid, scope)).collect();
        for verdict in &verdicts {
            self.highest_term = self.highest_term.max(verdict.term);
        }

        // The last list is used again if it is equal: then later comparisons with it are fast.
        let verdicts = match self.last_decision(from) {
            Some(last) if *last.verdicts == *verdicts => last.verdicts.clone(),
            _ => Arc::from(verdicts),
        };

        if let Some(session) = self.sessions.get_mut(&from) {
            session.last_verdicts = Some(LastVerdicts {
                bids: bids.clone(),
                scope,
                changes: self.changes,
                verdicts: verdicts.clone(),
            });
        }
        (verdicts, freed)
    }

    /// V6, S3: which nodes may get a grant now.
    fn grant_scope(&self, rules: &Rules, now: Instant) -> GrantScope {
        if rules.sender_is_witness {
            GrantScope::NoNode
        } else if now >= self.holders_only_until && rules.step != Step::Prepare {
            GrantScope::AllNodes
        } else {
            GrantScope::PresentOwner
        }
    }

    fn last_decision(&self, node: NodeId) -> Option<&LastVerdicts> {
        self.sessions.get(&node)?.last_verdicts.as_ref()
    }

    /// V1 and V2: renews the sender's session, and returns its number. Returns `Ok(None)` if the advert is not newer
    /// than the last accepted one.
    ///
    /// # Errors
    /// The advert does not count. The number is the session that the sender must name in its next advert (0: none),
    /// and the refusal says why it was refused. A session that has just been opened is no refusal.
    fn admit(
        &mut self,
        from: NodeId,
        advert: &Advert,
        rules: &Rules,
        now: Instant,
    ) -> Result<Option<u64>, (u64, Option<Refusal>)> {
        let refuse = |refusal| Err((0, Some(refusal)));
        if !rules.is_voter {
            return refuse(Refusal::NotAVoter);
        }
        if rules.sender_cloned {
            return refuse(Refusal::TWO_HOSTS);
        }
        if advert.voters != rules.stamp {
            return refuse(Refusal::OtherVoters);
        }
        if rules.step == Step::Prepare && !rules.confirms {
            return refuse(Refusal::Unsettled);
        }
        if now < self.silent_until {
            return refuse(Refusal::Booting { left_ms: left_ms(self.silent_until, now) });
        }
        let expires = now + self.timers.lease;
        let Some(session) = self.sessions.get_mut(&from) else {
            let id = self.next_session;
            self.next_session += 1;
            let (incarnation, last_seq) = (advert.incarnation, advert.seq);
            self.sessions.insert(from, Session { id, incarnation, last_seq, expires, last_verdicts: None });
            return Err((id, None));
        };
        if session.is_resumed_by(advert) {
            (session.id, self.next_session) = (self.next_session, self.next_session + 1);
            (session.incarnation, session.last_seq) = (advert.incarnation, advert.seq);
            return Err((session.id, None));
        }
        if session.incarnation != advert.incarnation {
            return refuse(Refusal::DuplicateId { left_ms: left_ms(session.expires, now).max(1) });
        }
        if advert.seq <= session.last_seq {
            return Ok(None);
        }
        if advert.session != session.id {
            return Err((session.id, None));
        }
        // The node became a witness while it owned a VIP. Its session is not renewed until it releases the VIP, so
        // its grants end in any case.
        let holds =
            |(vip, grant): (&VipId, &GrantRecord)| grant.holder == Some(from) && wants(&advert.bids, *vip);
        if rules.sender_is_witness && self.vips.iter().any(holds) {
            return refuse(Refusal::Witness);
        }
        session.last_seq = advert.seq;
        // The advert of a spare member releases all its VIPs (V5), so no grant lasts longer because of this.
        session.expires = if advert.is_spare() { expires.max(now + SPARE_SESSION) } else { expires };
        Ok(Some(session.id))
    }

    /// Ends the grants of `node`, except those for which `keeps` returns true (V4, V5). Returns the VIPs with their
    /// last terms.
    fn release(&mut self, node: NodeId, keeps: impl Fn(VipId) -> bool) -> Vec<(VipId, Term)> {
        let mut freed = Vec::new();
        for (vip, grant) in self.vips.iter_mut().filter(|(vip, s)| s.holder == Some(node) && !keeps(**vip)) {
            grant.holder = None;
            for address in std::mem::take(&mut grant.addresses).iter() {
                self.granted_addresses.remove(address);
            }
            freed.push((*vip, grant.term));
        }
        self.changes += u64::from(!freed.is_empty());
        freed
    }

    /// V3: decides on one bid, and grants the VIP if it is free.
    fn decide(&mut self, from: NodeId, bid: &Bid, scope: GrantScope) -> Verdict {
        let verdict = |term, grant| Verdict { vip: bid.vip, term, grant };
        let may_grant =
            scope == GrantScope::AllNodes || (scope == GrantScope::PresentOwner && bid.holds.is_some());
        if !self.make_room(bid.vip) {
            return verdict(Term::default(), Grant::Free);
        }
        let is_free = || self.vips.get(&bid.vip).is_none_or(|grant| grant.holder.is_none());
        let overlap = if bid.want && is_free() { self.overlap(bid) } else { None };
        let unknown = GrantRecord { term: self.first_term, ..GrantRecord::default() };
        let grant = self.vips.entry(bid.vip).or_insert(unknown);
        let known_term = believed(bid.term, grant.term);
        match (grant.holder, overlap) {
            (Some(holder), _) if holder == from => {
                self.changes += u64::from(grant.term < known_term);
                grant.term = grant.term.max(known_term);
                verdict(grant.term, Grant::Granted)
            }
            (Some(by), _) => verdict(grant.term, Grant::Held { by }),
            (None, _) if !bid.want || !may_grant => verdict(grant.term, Grant::Free),
            (None, Some(by)) => verdict(grant.term, Grant::Overlaps { by }),
            (None, None) => {
                self.changes += 1;
                // If this voter has restarted and forgotten the owner, the owner keeps its term. A new owner gets a
                // higher one.
                let resumes =
                    bid.holds.is_some_and(|held| held >= grant.term && believed(held, grant.term) == held);
                grant.term =
                    if resumes { grant.term.max(known_term) } else { grant.term.max(known_term).next() };
                grant.holder = Some(from);
                grant.addresses.clone_from(&bid.addresses);
                self.granted_addresses.extend(bid.addresses.iter().map(|address| (*address, bid.vip)));
                verdict(grant.term, Grant::Granted)
            }
        }
    }

    /// Makes room for this VIP, if it is new. Returns false if all places are taken by granted VIPs.
    ///
    /// Of the free VIPs, the one with the lowest term is forgotten, so that invented VIPs cannot displace real ones.
    fn make_room(&mut self, vip: VipId) -> bool {
        if self.vips.len() < MAX_KNOWN_VIPS || self.vips.contains_key(&vip) {
            return true;
        }
        let unheld = self.vips.iter().filter(|(_, grant)| grant.holder.is_none());
        let least = unheld.min_by_key(|(_, grant)| grant.term).map(|(vip, _)| *vip);
        self.changes += 1;
        least.is_some_and(|vip| self.vips.remove(&vip).is_some())
    }

    /// The node that holds another VIP with one of the bid's addresses.
    fn overlap(&self, bid: &Bid) -> Option<NodeId> {
        let mut vips = bid.addresses.iter().filter_map(|address| self.granted_addresses.get(address));
        vips.find(|vip| **vip != bid.vip).and_then(|vip| self.vips.get(vip)?.holder)
    }

    fn answer(&self, advert: &Advert, rules: &Rules, session: u64, refusal: Option<Refusal>) -> Answer {
        Answer {
            asker: advert.incarnation,
            seq: advert.seq,
            incarnation: self.incarnation,
            voters: rules.stamp,
            session,
            lease_us: u64::try_from(self.timers.lease.as_micros()).unwrap_or(u64::MAX),
            kept_us: 0,
            refusal,
            verdicts: Arc::default(),
        }
    }
}

fn wants(bids: &[Bid], vip: VipId) -> bool {
    bids.binary_search_by_key(&vip, |bid| bid.vip).is_ok_and(|at| bids[at].want)
}

fn left_ms(until: Instant, now: Instant) -> u32 {
    u32::try_from(until.since(now).as_millis()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use haclusterd_proto::Priority;

    const TIMERS: Timers = Timers { advert: Duration::from_millis(50), lease: Duration::from_millis(500) };
    const OWNER: NodeId = NodeId([2; 16]);
    const RULES: Rules = Rules {
        stamp: VoterSetId { version: 4, digest: 4 },
        is_voter: true,
        step: Step::Plain,
        confirms: false,
        sender_cloned: false,
        sender_is_witness: false,
    };

    fn at(ms: u64) -> Instant {
        Instant::from_micros(ms * 1000)
    }

    fn advert(incarnation: u128, seq: u64, session: u64) -> Advert {
        let (vip, term, addresses) = (VipId(1), Term(1), vec![AddrId(1)].into());
        let priority = Some(Priority(100));
        let bid = Bid { vip, priority, ready: true, want: true, holds: None, pinned: false, term, addresses };
        Advert {
            incarnation: Incarnation(incarnation),
            seq,
            voters: RULES.stamp,
            session,
            resumes: None,
            held_down_ms: 0,
            unhealthy: false,
            pause_s: 1,
            bids: [bid].into(),
        }
    }

    /// A voter that has granted the VIP to incarnation 7 of the owner, in session 1, at 1000 ms.
    fn granted() -> Voter {
        let mut voter = Voter::new(Incarnation(1), Term::default(), TIMERS, Duration::ZERO, at(0));
        assert_eq!(refusal(&mut voter, &advert(7, 1, 0), &RULES, 999), None, "opens a session");
        let (answer, _) = voter.advert(OWNER, &advert(7, 2, 1), &RULES, at(1000));
        assert_eq!(answer.unwrap().verdicts[0].grant, Grant::Granted);
        voter
    }

    fn refusal(voter: &mut Voter, advert: &Advert, rules: &Rules, ms: u64) -> Option<Refusal> {
        voter.advert(OWNER, advert, rules, at(ms)).0.expect("an answer").refusal
    }

    fn ended(mut voter: Voter, ms: u64) -> bool {
        !voter.expire(at(ms)).freed.is_empty()
    }

    #[test]
    fn only_a_new_advert_of_the_session_renews_it() {
        for late in [1, 2] {
            let mut voter = granted();
            assert_eq!(voter.advert(OWNER, &advert(7, late, 1), &RULES, at(1400)).0, None);
            assert!(ended(voter, 1500));
        }
        let mut voter = granted();
        assert_eq!(refusal(&mut voter, &advert(7, 3, 1), &RULES, 1400), None);
        assert!(!ended(voter, 1899));
    }

    #[test]
    fn only_the_next_incarnation_that_knows_the_session_resumes_it() {
        let resuming = |run, session| Advert { resumes: Some(Incarnation(run)), ..advert(8, 1, session) };
        for other in [resuming(6, 1), resuming(7, 9)] {
            let refused = refusal(&mut granted(), &other, &RULES, 1100);
            assert!(matches!(refused, Some(Refusal::DuplicateId { .. })), "{other:?}");
        }
        let mut voter = granted();
        assert_eq!(refusal(&mut voter, &resuming(7, 1), &RULES, 1400), None);
        assert!(!ended(voter.clone(), 1499), "the new incarnation has the grant");
        assert!(ended(voter, 1500), "resuming does not renew the session");
    }

    #[test]
    fn nothing_is_granted_under_another_voter_set_or_during_prepare() {
        let other = Rules { stamp: VoterSetId::default(), ..RULES };
        assert_eq!(refusal(&mut granted(), &advert(7, 3, 1), &other, 1100), Some(Refusal::OtherVoters));
        let prepares = Rules { step: Step::Prepare, ..RULES };
        assert_eq!(refusal(&mut granted(), &advert(7, 3, 1), &prepares, 1100), Some(Refusal::Unsettled));
    }

    #[test]
    fn during_prepare_only_the_owner_is_granted_its_vip() {
        let prepares = Rules { step: Step::Prepare, confirms: true, ..RULES };
        let mut voter = granted();
        let mut grant = |seq, want, holds| {
            let advert = advert(7, seq, 1);
            let bids = [Bid { want, holds, ..advert.bids[0].clone() }].into();
            voter.advert(OWNER, &Advert { bids, ..advert }, &prepares, at(1100)).0.unwrap().verdicts[0].grant
        };
        let grants = [grant(3, false, None), grant(4, true, None), grant(5, true, Some(Term(2)))];
        assert_eq!(grants, [Grant::Free, Grant::Free, Grant::Granted]);
    }

    #[test]
    fn after_a_commit_a_new_owner_waits_for_a_lease() {
        let mut voter = granted();
        voter.commit(TIMERS.lease, at(1100));

        let steps =
            [(3, false, 1200, Grant::Free), (4, true, 1599, Grant::Free), (5, true, 1900, Grant::Granted)];
        for (seq, want, ms, expected) in steps {
            let advert = advert(7, seq, 1);
            let bids = [Bid { want, ..advert.bids[0].clone() }].into();
            let (answer, _) = voter.advert(OWNER, &Advert { bids, ..advert }, &RULES, at(ms));
            assert_eq!(answer.unwrap().verdicts[0].grant, expected, "at {ms} ms");
        }
    }

    #[test]
    fn after_a_recovery_nothing_is_granted_for_a_lease() {
        let mut voter = granted();
        voter.recover(TIMERS.lease, at(1100));
        assert!(matches!(refusal(&mut voter, &advert(7, 3, 1), &RULES, 1600), Some(Refusal::Booting { .. })));
    }
}
