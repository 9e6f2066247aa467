//! The candidate's half of the lease protocol: which grants this node has, and until when they count.
//!
//! Its rules (docs/development/protocol.md has the proof):
//! - H1: a grant counts from the moment its advert was sent.
//! - H2: this node may serve a VIP as long as the grants of a majority last.
//! - H3: its lease ends with the oldest grant of that majority.
//! - H4: a voter that has restarted has forgotten its grants.
//! - H6: if no majority grants the VIP in time, the request is given up.
//! - H7: two hosts may use a voter's key. A new incarnation of a voter counts once this node has known it for a
//!   lease, and no other one has answered for a lease.
//! - M5: once an advert has released a VIP, answers to older adverts do not grant it.
//! - M6: an answer counts only for the incarnation that sent the advert.

use super::terms;
use crate::time::{Instant, MAX_LEASE, SPARE_SESSION, Timers};
use haclusterd_proto::cluster::{
    Answer, Bid, Grant, MAX_VOTERS, Refusal, Verdict, VoterSet, VoterSetId, is_same,
};
use haclusterd_proto::{Incarnation, NodeId, Term, VipId};
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of adverts whose send time is kept. The grants of older ones have ended.
const MAX_SENT: usize = 128;
/// Time for which a gap in a voter's answers counts as recent. That voter's next advert arrives earlier.
const GAP_MEMORY: Duration = Duration::from_secs(1);
/// Minimum time after which a request is given up.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_millis(20);
/// Time that the nodes get for each VIP beyond the first one, in addition. Round trips at rest do not show it, because unchanged lists are
/// neither sent nor checked.
const REQUEST_TIME_PER_VIP: Duration = Duration::from_micros(200);

/// The grants that this node has from each voter.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Lease {
    /// This incarnation of this node.
    incarnation: Incarnation,
    /// Number of the last advert.
    seq: u64,
    /// Numbers of the last adverts, and when each was sent.
    sent: VecDeque<(u64, Instant)>,
    voters: BTreeMap<NodeId, VoterState>,
    /// The VIPs that the last advert requested or kept, ordered by ID.
    wanted: Vec<Wanted>,
    /// Until when a VIP may be served without grants of this voter set: by grants of the set before, or because the
    /// previous incarnation had the lease.
    earlier_expiry: BTreeMap<VipId, Instant>,
    /// The incarnation whose sessions this one resumes.
    previous_incarnation: Option<Incarnation>,
    /// Number of voters that are a majority.
    quorum: usize,
    /// The voter set that this node acts by.
    stamp: VoterSetId,
    /// This node is a spare member, so its sessions last longer than grants would.
    is_spare: bool,
}

#[derive(Clone, Debug, Serialize)]
struct Wanted {
    vip: VipId,
    /// The last advert that did not want the VIP (M5).
    omitted: u64,
}

/// What this node knows of one voter, by its answers.
#[derive(Clone, Debug, Default, Serialize)]
struct VoterState {
    incarnation: Option<Incarnation>,
    /// Before this time, grants of this incarnation do not count (H7).
    counts_from: Instant,
    /// Number of this node's session at the voter. 0: none.
    session: u64,
    /// The session is that of this node's previous incarnation, and the voter has not answered yet whether it may be
    /// resumed.
    resumes: bool,
    /// Number of the last advert that the voter has answered.
    answered: u64,
    /// When that advert was sent.
    #[serde(skip)] // only the pace depends on it
    answered_sent_at: Instant,
    /// The longest recent time between two answered adverts, and until when it counts as recent.
    #[serde(skip)] // only resets depend on it
    gap: (Duration, Instant),
    /// For a spare member: until when it is in contact with the voter. No grant counts because of this.
    spare_until: Instant,
    /// Until when its grants count.
    until: Instant,
    rtt: Duration,
    /// Time for which it keeps a grant.
    lease: Duration,
    refusal: Option<Refusal>,
    /// Its verdicts, ordered by VIP. Each answer with news replaces all of them, which is much quicker in a list than in a map.
    vips: Vec<Verdict>,
    /// The last verdicts, if `vips` contains all of them.
    #[serde(skip)] // decisions do not depend on it
    last_verdicts: Option<Arc<[Verdict]>>,
    /// Number of grants in `vips`.
    #[serde(skip)]
    granted: usize,
}

/// What an answer has changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct News {
    /// It answers a later advert than all earlier answers of this voter.
    pub fresh: bool,
    /// Another advert must follow at once: a session was opened, or voters have granted a VIP in different terms.
    pub ask: bool,
    /// The session or the refusal has changed, so all VIPs must be checked.
    pub moved: bool,
    /// The VIPs whose verdicts have changed.
    pub verdicts: Vec<VipId>,
}

impl Lease {
    /// No voter has granted anything to this incarnation yet.
    #[must_use]
    pub(crate) fn new(incarnation: Incarnation) -> Lease {
        Lease { incarnation, ..Lease::default() }
    }

    /// Switches to another voter set. `held`: the VIPs that this node owns without the grants of a majority, and
    /// until when it may keep them without grants of the new set.
    pub(crate) fn adopt(&mut self, set: &VoterSet, held: &[(VipId, Instant)], now: Instant) {
        let vips: Vec<VipId> = self
            .voters
            .values()
            .flat_map(|v| v.vips.iter().map(|seen| seen.vip))
            .chain(self.earlier_expiry.keys().copied())
            .collect();
        let expiries: Vec<_> =
            vips.into_iter().filter_map(|vip| Some((vip, self.expiry(vip, now)?))).collect();
        self.earlier_expiry = expiries.into_iter().chain(held.iter().copied()).collect();
        self.voters.retain(|node, _| set.contains(*node));
        for node in &set.voters {
            self.voters.entry(*node).or_default();
        }
        self.quorum = set.quorum();
        self.stamp = set.stamp();
    }

    /// Asks the voters to let this node resume the sessions of its previous incarnation `run`.
    pub(crate) fn resume_sessions(&mut self, run: Incarnation, sessions: &[(NodeId, u64)]) {
        self.previous_incarnation = Some(run);
        for (node, session) in sessions {
            if let Some(voter) = self.voters.get_mut(node) {
                (voter.session, voter.resumes) = (*session, true);
            }
        }
    }

    /// Lets this node serve a VIP until then, because the previous incarnation had the lease.
    pub(crate) fn keep_until(&mut self, vip: VipId, until: Instant) {
        self.earlier_expiry.insert(vip, until);
    }

    /// The incarnation whose session at this voter must be resumed. `None`: none.
    #[must_use]
    pub(crate) fn resumes(&self, voter: NodeId) -> Option<Incarnation> {
        self.previous_incarnation.filter(|_| self.voters.get(&voter).is_some_and(|v| v.resumes))
    }

    /// The voters at which this node has a session, with its number.
    pub(crate) fn sessions(&self) -> impl Iterator<Item = (NodeId, u64)> {
        self.voters.iter().filter(|(_, v)| v.session != 0).map(|(node, v)| (*node, v.session))
    }

    /// Sets the VIPs that this node requests or keeps, from the next advert on. Returns those whose grants it gives up.
    pub(crate) fn set_bids(&mut self, bids: &[Bid]) -> Vec<VipId> {
        let mut wanted = Vec::new();
        for bid in bids.iter().filter(|bid| bid.want) {
            // The last advert has omitted a VIP that is new here.
            let omitted = last_omission(&self.wanted, bid.vip).unwrap_or(self.seq);
            wanted.push(Wanted { vip: bid.vip, omitted });
        }
        wanted.sort_unstable_by_key(|wanted| wanted.vip);

        // A VIP that the adverts no longer want is released, so its earlier grants must no longer count.
        self.earlier_expiry.retain(|vip, _| is_wanted(&wanted, *vip));
        for voter in self.voters.values_mut() {
            let before = voter.vips.len();
            voter.vips.retain(|seen| seen.grant != Grant::Granted || is_wanted(&wanted, seen.vip));
            if voter.vips.len() != before {
                voter.last_verdicts = None;
            }
        }

        let mut released = Vec::new();
        for old in &self.wanted {
            if !is_wanted(&wanted, old.vip) {
                released.push(old.vip);
            }
        }

        self.wanted = wanted;
        released
    }

    /// Returns true if this node owns or requests a VIP.
    #[must_use]
    pub(crate) fn needs_any_vip(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Returns the number for a new advert, and notes when it was sent (H1).
    pub(crate) fn send(&mut self, now: Instant) -> u64 {
        self.seq += 1;
        if self.sent.len() == MAX_SENT {
            self.sent.pop_front();
        }
        self.sent.push_back((self.seq, now));
        self.seq
    }

    /// Notes whether this node is a spare member from the next advert on. If not, the voters must answer by `end`.
    pub(crate) fn set_spare(&mut self, is_spare: bool, end: Instant) {
        for voter in self.voters.values_mut().filter(|_| !is_spare) {
            voter.spare_until = voter.spare_until.min(end);
        }
        self.is_spare = is_spare;
    }

    /// Each voter, and when the last advert that it has answered was sent.
    pub(crate) fn last_answered(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        self.voters.iter().map(|(node, voter)| (*node, voter.answered_sent_at))
    }

    /// For how long the voter has missed this node's adverts, now or until a moment ago.
    pub(crate) fn silence_at(&self, voter: NodeId, now: Instant) -> Duration {
        let Some(voter) = self.voters.get(&voter) else { return Duration::ZERO };
        now.since(voter.answered_sent_at).max(voter.recent_gap(now))
    }

    /// Number of this node's session at the voter. 0: none.
    #[must_use]
    pub(crate) fn session(&self, voter: NodeId) -> u64 {
        self.voters.get(&voter).map_or(0, |v| v.session)
    }

    /// Processes a voter's answer to an advert.
    ///
    /// `known_since`: when the first advert of the voter's incarnation that answers was received. `None`: no advert
    /// of it has been received.
    pub(crate) fn answer(
        &mut self,
        from: NodeId,
        answer: &Answer,
        known_since: Option<Instant>,
        timers: &Timers,
        now: Instant,
    ) -> News {
        if answer.asker != self.incarnation {
            return News::default(); // M6
        }
        let sent = self.sent.iter().find(|(seq, _)| *seq == answer.seq).map(|(_, at)| *at);
        let (Some(sent), Some(voter)) = (sent, self.voters.get_mut(&from)) else { return News::default() };
        if !voter.accepts_incarnation(answer.incarnation, known_since, timers, now)
            || answer.seq <= voter.answered
        {
            return News::default();
        }
        let gap = sent.since(voter.answered_sent_at);
        if gap > voter.recent_gap(now) {
            voter.gap = (gap, now + GAP_MEMORY);
        }
        (voter.answered, voter.answered_sent_at) = (answer.seq, sent);
        voter.rtt = now.since(sent).saturating_sub(Duration::from_micros(answer.kept_us.into()));
        voter.lease = Duration::from_micros(answer.lease_us).min(MAX_LEASE);
        let moved = voter.refusal != answer.refusal;
        voter.refusal = answer.refusal;
        if answer.refusal.is_some() {
            return News { fresh: true, moved, ..News::default() }; // its earlier grants last until they expire
        }
        if answer.session != voter.session {
            voter.end_session();
            voter.session = answer.session;
            return News { fresh: true, ask: true, moved: true, ..News::default() };
        }
        if answer.voters != self.stamp || now < voter.counts_from {
            return News { fresh: true, moved, ..News::default() };
        }
        // If the voter's lease and this node's differ, the shorter one counts.
        voter.until = voter.until.max(sent + timers.holder_of(voter.lease));
        voter.spare_until = if self.is_spare { sent + SPARE_SESSION } else { Instant::default() };
        if voter.last_verdicts.as_ref().is_some_and(|last_verdicts| is_same(last_verdicts, &answer.verdicts))
        {
            return News { fresh: true, moved, ..News::default() };
        }
        // M5
        let is_stale = |vip| last_omission(&self.wanted, vip).is_none_or(|omitted| answer.seq <= omitted);
        let counts = |verdict: &&Verdict| verdict.grant != Grant::Granted || !is_stale(verdict.vip);
        let (verdicts, has_new_term) = voter.replace_verdicts(answer.verdicts.iter().filter(counts));
        voter.last_verdicts = (voter.vips.len() == answer.verdicts.len()).then(|| answer.verdicts.clone());
        // If no term has changed, another advert would only get the same answer, again and again, as fast as the
        // network allows.
        News { fresh: true, ask: has_new_term && self.terms_differ(now), moved, verdicts }
    }

    /// Until when this node may serve the VIP (H3). `None`: it may not.
    #[must_use]
    pub(crate) fn expiry(&self, vip: VipId, now: Instant) -> Option<Instant> {
        let quorum_expiry = self.quorum_expiry(self.grants(vip, now).map(|(_, until)| until));
        let earlier_expiry = self.earlier_expiry.get(&vip).copied().filter(|until| *until > now);
        quorum_expiry.max(earlier_expiry)
    }

    /// Until when this node may serve all VIPs that it requests or owns: the lease of each one lasts at least until
    /// then.
    #[must_use]
    pub(crate) fn common_expiry(&self, now: Instant) -> Option<Instant> {
        let grants_all = |voter: &&VoterState| {
            voter.until > now && voter.last_verdicts.is_some() && voter.granted == self.wanted.len()
        };
        self.quorum_expiry(self.voters.values().filter(grants_all).map(|voter| voter.until))
    }

    /// The time until which a majority's grants last. `ends`: the end of each grant.
    fn quorum_expiry(&self, ends: impl Iterator<Item = Instant>) -> Option<Instant> {
        let mut all = [Instant::default(); MAX_VOTERS];
        let mut count = 0;
        ends.take(MAX_VOTERS).for_each(|end| {
            all[count] = end;
            count += 1;
        });
        let all = &mut all[..count];
        all.sort_unstable();
        count.checked_sub(self.quorum.max(1)).map(|at| all[at])
    }

    /// The term in which this node may begin to serve the VIP: a majority has granted the VIP in exactly this term.
    /// `None`: there is none.
    #[must_use]
    pub(crate) fn opening_term(&self, vip: VipId, now: Instant) -> Option<Term> {
        self.majority_term(&self.granted_terms(vip, now))
    }

    /// The terms of the VIP's grants that count now.
    fn granted_terms(&self, vip: VipId, now: Instant) -> Vec<Term> {
        self.grants(vip, now).map(|(term, _)| term).collect()
    }

    fn majority_term(&self, terms: &[Term]) -> Option<Term> {
        let granted = |term: Term| terms.iter().filter(|other| **other == term).count();
        terms.iter().copied().filter(|term| granted(*term) >= self.quorum.max(1)).max()
    }

    /// Returns true if a majority of the voters accepts this node's adverts.
    #[must_use]
    pub(crate) fn in_contact(&self, now: Instant) -> bool {
        self.contacts(now) >= self.quorum.max(1)
    }

    /// Until when a majority of the voters accepts this node's adverts. `None`: it does not.
    #[must_use]
    pub(crate) fn contact_expiry(&self, now: Instant) -> Option<Instant> {
        self.quorum_expiry(self.voters.values().map(|voter| voter.until).filter(|until| *until > now))
    }

    /// Number of voters that accept this node's adverts.
    #[must_use]
    pub(crate) fn contacts(&self, now: Instant) -> usize {
        self.voters.values().filter(|v| v.contact_until() > now).count()
    }

    /// The voters that accept this node's adverts, as one bit for each voter.
    #[must_use]
    pub(crate) fn contact_bits(&self, now: Instant) -> u8 {
        self.voters.values().fold(0, |bits, voter| bits << 1 | u8::from(voter.contact_until() > now))
    }

    /// Checks that a majority of the voters reports the VIP as free or granted to this node.
    ///
    /// # Errors
    /// The VIP is not free: the node that holds it, if a voter has named one.
    pub(crate) fn free(&self, vip: VipId, now: Instant) -> Result<(), Option<NodeId>> {
        let mut free = 0;
        let mut holder = None;
        for (_, seen) in self.verdicts(vip).filter(|(voter, _)| voter.contact_until() > now) {
            match seen.grant {
                Grant::Held { by } | Grant::Overlaps { by } => holder = Some(by),
                Grant::Granted | Grant::Free => free += 1,
            }
        }
        if free >= self.quorum.max(1) { Ok(()) } else { Err(holder) }
    }

    /// Processes a voter's message that the VIP has become free.
    pub(crate) fn freed(&mut self, from: NodeId, vip: VipId, term: Term) {
        let Some(voter) = self.voters.get_mut(&from) else { return };
        // Without an earlier verdict, this node has not asked this voter for the VIP.
        if let Some(seen) = voter.position_of(vip).map(|at| &mut voter.vips[at])
            && !matches!(seen.grant, Grant::Granted)
            && seen.term <= term
        {
            *seen = Verdict { vip, term, grant: Grant::Free };
            voter.last_verdicts = None;
        }
    }

    /// Time after which a request without a majority is given up (H6): three round trips to the slowest voter, 20 ms
    /// to 1 s, plus 0.2 ms for each VIP beyond the first one. `vips`: the number of configured VIPs.
    #[must_use]
    pub(crate) fn request_timeout(&self, vips: usize) -> Duration {
        let slowest = self.voters.values().map(|v| v.rtt).max().unwrap_or_default();
        let more_vips = u32::try_from(vips.saturating_sub(1)).unwrap_or(u32::MAX);
        (slowest * 3).clamp(MIN_REQUEST_TIMEOUT, Duration::from_secs(1)) + REQUEST_TIME_PER_VIP * more_vips
    }

    /// The longest lease of all voters.
    #[must_use]
    pub(crate) fn longest(&self) -> Duration {
        self.voters.values().map(|voter| voter.lease).max().unwrap_or_default()
    }

    /// The shortest lease of all voters. `None`: none has answered.
    pub(crate) fn shortest(&self) -> Option<Duration> {
        self.voters.values().filter(|voter| voter.answered > 0).map(|voter| voter.lease).min()
    }

    /// The terms that the voters have reported for the VIP.
    pub(crate) fn terms(&self, vip: VipId) -> impl Iterator<Item = Term> {
        self.verdicts(vip).map(|(_, seen)| seen.term)
    }

    /// The lowest term in which a majority of the voters that are in contact can grant the VIP.
    #[must_use]
    pub(crate) fn term_of_majority(&self, vip: VipId, now: Instant) -> Term {
        let in_contact = self.verdicts(vip).filter(|(voter, _)| voter.contact_until() > now);
        terms::of_majority(in_contact.map(|(_, seen)| seen.term), self.quorum)
    }

    /// Returns true if the voter refuses this node because another host uses the same key.
    #[must_use]
    pub(crate) fn is_duplicate(&self, voter: NodeId) -> bool {
        let refusal = self.voters.get(&voter).and_then(|voter| voter.refusal);
        matches!(refusal, Some(Refusal::DuplicateId { .. }))
    }

    /// A voter whose last answer was [`Refusal::TWO_HOSTS`], however long ago.
    #[must_use]
    pub(crate) fn copy_reporter(&self) -> Option<NodeId> {
        self.voters.iter().find(|(_, voter)| voter.refusal == Some(Refusal::TWO_HOSTS)).map(|(node, _)| *node)
    }

    /// Last round trip time to the voter. `None`: it has not answered yet.
    #[must_use]
    pub(crate) fn rtt(&self, voter: NodeId) -> Option<Duration> {
        self.voters.get(&voter).filter(|v| v.answered > 0).map(|v| v.rtt)
    }

    /// The grants of the VIP that count now: the term and the end of each.
    fn grants(&self, vip: VipId, now: Instant) -> impl Iterator<Item = (Term, Instant)> {
        let grants =
            self.verdicts(vip).filter(move |(voter, seen)| voter.until > now && seen.grant == Grant::Granted);
        grants.map(|(voter, seen)| (seen.term, voter.until))
    }

    /// The voters that have given a verdict on the VIP, each with that verdict.
    fn verdicts(&self, vip: VipId) -> impl Iterator<Item = (&VoterState, &Verdict)> {
        // Usually, the VIP has the same position in all lists.
        let mut at = 0;
        self.voters.values().filter_map(move |voter| {
            if voter.vips.get(at).is_none_or(|seen| seen.vip != vip) {
                at = voter.position_of(vip)?;
            }
            Some((voter, &voter.vips[at]))
        })
    }

    /// Returns true if a majority has granted a VIP, but not in the same term.
    fn terms_differ(&self, now: Instant) -> bool {
        self.wanted.iter().any(|wanted| {
            let terms = self.granted_terms(wanted.vip, now);
            terms.len() >= self.quorum.max(1) && self.majority_term(&terms).is_none()
        })
    }
}

/// The last advert that did not want the VIP. `None`: it is not wanted now.
fn last_omission(wanted: &[Wanted], vip: VipId) -> Option<u64> {
    wanted.binary_search_by_key(&vip, |wanted| wanted.vip).ok().map(|at| wanted[at].omitted)
}

fn is_wanted(wanted: &[Wanted], vip: VipId) -> bool {
    last_omission(wanted, vip).is_some()
}

impl VoterState {
    fn recent_gap(&self, now: Instant) -> Duration {
        let (length, until) = self.gap;
        if now < until { length } else { Duration::ZERO }
    }

    fn position_of(&self, vip: VipId) -> Option<usize> {
        self.vips.binary_search_by_key(&vip, |seen| seen.vip).ok()
    }

    /// Returns the VIPs whose verdicts have changed, and whether any has a new term.
    fn replace_verdicts<'a>(&mut self, verdicts: impl Iterator<Item = &'a Verdict>) -> (Vec<VipId>, bool) {
        let mut verdicts: Vec<Verdict> = verdicts.cloned().collect();
        // An honest voter has done this already.
        verdicts.sort_by_key(|verdict| verdict.vip);
        verdicts.dedup_by_key(|verdict| verdict.vip);
        self.granted = verdicts.iter().filter(|seen| seen.grant == Grant::Granted).count();

        let mut before = std::mem::replace(&mut self.vips, verdicts).into_iter().peekable();
        let mut changed = Vec::new();
        let mut has_new_term = false;
        for seen in &self.vips {
            // Both lists are sorted, so the answer no longer has these VIPs.
            while let Some(dropped) = before.next_if(|old| old.vip < seen.vip) {
                changed.push(dropped.vip);
            }

            let old = before.next_if(|old| old.vip == seen.vip);
            if old.as_ref() != Some(seen) {
                changed.push(seen.vip);
            }
            if old.is_none_or(|old| old.term != seen.term) {
                has_new_term = true;
            }
        }

        // Nor does it have those after its last VIP.
        changed.extend(before.map(|old| old.vip));
        (changed, has_new_term)
    }

    fn contact_until(&self) -> Instant {
        self.until.max(self.spare_until)
    }

    /// Notes which incarnation of the voter answers. Returns false if its answer must be ignored (H7).
    ///
    /// While the grants of one incarnation last, the next one cannot grant anything (V0). So another incarnation that
    /// answers then is a copy on another host, or has nothing to grant yet.
    fn accepts_incarnation(
        &mut self,
        incarnation: Incarnation,
        known_since: Option<Instant>,
        timers: &Timers,
        now: Instant,
    ) -> bool {
        if self.incarnation == Some(incarnation) {
            return true;
        }
        if self.contact_until() > now {
            return false;
        }
        let silence = timers.silence();
        // If this node was cut off, the last incarnation may only seem to have ended.
        let observed = known_since.unwrap_or(now) + silence;
        self.counts_from = match (self.incarnation, self.contact_until()) {
            (None, _) if self.resumes => now, // this node's previous incarnation knew the voter
            (_, ended) => observed.max(ended + silence.saturating_sub(timers.holder())),
        };
        self.incarnation = Some(incarnation);
        self.end_session(); // H4
        true
    }

    fn end_session(&mut self) {
        (self.until, self.spare_until) = Default::default();
        (self.session, self.resumes) = (0, false);
        self.vips.clear();
        self.last_verdicts = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use haclusterd_proto::ClusterId;
    use haclusterd_proto::cluster::Verdict;

    const TIMERS: Timers = Timers { advert: Duration::from_millis(50), lease: Duration::from_millis(500) };
    const VIP: VipId = VipId(7);

    /// `ms` milliseconds after the grants of [`granted`].
    fn at(ms: u64) -> Instant {
        Instant::from_micros((1000 + ms) * 1000)
    }

    fn node(n: u8) -> NodeId {
        NodeId([n; 16])
    }

    fn answer(lease: &Lease, seq: u64, lease_remaining_ms: u64, grant: Grant) -> Answer {
        Answer {
            asker: Incarnation(9),
            seq,
            incarnation: Incarnation(1),
            voters: lease.stamp,
            session: 4,
            lease_us: lease_remaining_ms * 1000,
            kept_us: 0,
            refusal: None,
            verdicts: [Verdict { vip: VIP, term: Term(1), grant }].into(),
        }
    }

    fn bid() -> Bid {
        let (priority, holds, addresses) = Default::default();
        Bid { vip: VIP, priority, ready: true, want: true, holds, pinned: false, term: Term(1), addresses }
    }

    /// Two of three voters have granted the VIP to an advert sent at 0.
    fn granted(lease_remaining_ms: u64) -> Lease {
        let voters = (1..=3).map(node).collect();
        let set = VoterSet { voters, ..VoterSet::first(ClusterId([0; 16]), node(1)) };
        let mut lease = Lease::new(Incarnation(9));
        lease.adopt(&set, &[], at(0));
        lease.set_bids(&[bid()]);
        // The first answer opens the session, the second grants.
        for sent in [Instant::default(), at(0)] {
            let seq = lease.send(sent);
            for voter in [1, 2] {
                let answer = answer(&lease, seq, lease_remaining_ms, Grant::Granted);
                lease.answer(node(voter), &answer, None, &TIMERS, sent + Duration::from_millis(1));
            }
        }
        lease
    }

    #[test]
    fn a_grant_counts_from_the_moment_its_advert_was_sent() {
        assert_eq!(granted(500).expiry(VIP, at(1)), Some(at(0) + TIMERS.holder()));
        assert_eq!(granted(500).opening_term(VIP, at(1)), Some(Term(1)));
    }

    /// I2
    #[test]
    fn grants_in_different_terms_open_no_term() {
        let mut lease = granted(500);
        let seq = lease.send(at(50));
        let verdicts = [Verdict { vip: VIP, term: Term(2), grant: Grant::Granted }].into();
        let later = Answer { verdicts, ..answer(&lease, seq, 500, Grant::Granted) };

        lease.answer(node(1), &later, None, &TIMERS, at(51));
        assert_eq!(lease.opening_term(VIP, at(51)), None);
        lease.answer(node(2), &later, None, &TIMERS, at(51));
        assert_eq!(lease.opening_term(VIP, at(51)), Some(Term(2)));
    }

    #[test]
    fn round_trip_excludes_the_time_for_which_the_voter_kept_the_answer() {
        let mut lease = granted(500);
        let seq = lease.send(at(50));
        let kept = Answer { kept_us: 49_000, ..answer(&lease, seq, 500, Grant::Free) };
        lease.answer(node(1), &kept, None, &TIMERS, at(100));
        assert_eq!(lease.rtt(node(1)), Some(Duration::from_millis(1)));
    }

    #[test]
    fn same_verdicts_renew_the_lease_and_change_nothing_else() {
        let mut lease = granted(500);
        let seq = lease.send(at(50));
        for voter in [1, 2] {
            let answer = answer(&lease, seq, 500, Grant::Granted);
            let news = lease.answer(node(voter), &answer, None, &TIMERS, at(51));
            assert_eq!(news, News { fresh: true, ..News::default() });
        }
        assert_eq!(lease.expiry(VIP, at(51)), Some(at(50) + TIMERS.holder()));
        assert_eq!(lease.common_expiry(at(51)), Some(at(50) + TIMERS.holder()));
    }

    #[test]
    fn there_is_no_common_expiry_before_all_wanted_vips_are_granted() {
        let mut lease = granted(500);
        lease.set_bids(&[bid(), Bid { vip: VipId(8), ..bid() }]);
        let seq = lease.send(at(10));
        for voter in [1, 2] {
            let answer = answer(&lease, seq, 500, Grant::Granted);
            lease.answer(node(voter), &answer, None, &TIMERS, at(11));
        }
        assert_eq!(lease.common_expiry(at(11)), None);
        assert!(lease.expiry(VIP, at(11)).is_some());
    }

    #[test]
    fn repeated_or_unordered_verdicts_grant_no_other_vip() {
        let mut lease = granted(500);
        lease.set_bids(&[bid(), Bid { vip: VipId(8), ..bid() }]);
        let seq = lease.send(at(10));
        let verdict = |vip, grant| Verdict { vip, term: Term(1), grant };
        let verdicts =
            [verdict(VIP, Grant::Granted), verdict(VipId(1), Grant::Free), verdict(VIP, Grant::Granted)];
        for voter in [1, 2] {
            let answer =
                Answer { verdicts: verdicts.clone().into(), ..answer(&lease, seq, 500, Grant::Free) };
            assert_eq!(lease.answer(node(voter), &answer, None, &TIMERS, at(11)).verdicts, [VipId(1)]);
        }
        assert_eq!((lease.common_expiry(at(11)), lease.expiry(VipId(8), at(11))), (None, None));
        assert!(lease.expiry(VIP, at(11)).is_some());
    }

    #[test]
    fn shorter_lease_counts() {
        assert!(granted(100).expiry(VIP, at(1)).unwrap() < at(100));
        assert_eq!(granted(5000).expiry(VIP, at(1)), Some(at(0) + TIMERS.holder()));
    }

    #[test]
    fn answer_to_an_advert_before_the_release_grants_nothing() {
        let mut lease = granted(500);
        let early = lease.send(at(10));
        lease.set_bids(&[]);
        lease.send(at(20));
        lease.set_bids(&[bid()]);
        let late = answer(&lease, early, 500, Grant::Granted);
        for voter in [1, 2] {
            lease.answer(node(voter), &late, None, &TIMERS, at(30));
        }
        assert_eq!(lease.expiry(VIP, at(30)), None);
    }

    #[test]
    fn answer_to_another_incarnation_grants_nothing() {
        let mut lease = granted(500);
        let seq = lease.send(at(100));
        for voter in [1, 2] {
            let foreign = Answer { asker: Incarnation(8), ..answer(&lease, seq, 500, Grant::Granted) };
            assert_eq!(lease.answer(node(voter), &foreign, None, &TIMERS, at(101)), News::default());
        }
        assert_eq!(lease.expiry(VIP, at(101)), Some(at(0) + TIMERS.holder()));
    }

    /// The voter's machine was copied, and the copy votes as well.
    #[test]
    fn if_two_hosts_use_a_voters_key_only_the_known_one_counts() {
        let mut lease = granted(500);
        let copy = |answer: Answer| Answer { incarnation: Incarnation(2), ..answer };
        for ms in (50..2000).step_by(50) {
            let seq = lease.send(at(ms));
            let held = answer(&lease, seq, 500, Grant::Granted);
            let free = copy(answer(&lease, seq, 500, Grant::Free));
            lease.answer(node(2), &free, None, &TIMERS, at(ms));
            lease.answer(node(2), &held, None, &TIMERS, at(ms));
            lease.answer(node(1), &held, None, &TIMERS, at(ms));
            assert_eq!(lease.expiry(VIP, at(ms)), Some(at(ms) + TIMERS.holder()));
        }
    }

    #[test]
    fn voters_new_incarnation_counts_after_a_lease() {
        let mut lease = granted(500);
        for ms in (100..900).step_by(50) {
            let seq = lease.send(at(ms));
            let new = answer(&lease, seq, 500, Grant::Granted);
            lease.answer(node(3), &new, None, &TIMERS, at(ms));
            let counts = lease.grants(VIP, at(ms)).any(|(_, until)| until == at(ms) + TIMERS.holder());
            assert_eq!(counts, at(ms) >= at(100) + TIMERS.silence(), "{ms}");
        }
    }

    #[test]
    fn if_two_new_hosts_use_a_voters_key_neither_counts() {
        let mut lease = granted(500);
        for ms in (600..5000).step_by(50) {
            let seq = lease.send(at(ms));
            let one = answer(&lease, seq, 500, Grant::Granted);
            lease.answer(
                node(2),
                &Answer { incarnation: Incarnation(2), ..one.clone() },
                None,
                &TIMERS,
                at(ms),
            );
            lease.answer(node(2), &Answer { incarnation: Incarnation(3), ..one }, None, &TIMERS, at(ms));
            assert_eq!(lease.contacts(at(ms)), 0, "{ms}");
        }
    }

    #[test]
    fn released_vip_is_neither_held_nor_free() {
        let mut lease = granted(500);
        lease.set_bids(&[]);
        let seq = lease.send(at(10));
        assert_eq!(lease.expiry(VIP, at(11)), None);
        assert!(lease.free(VIP, at(11)).is_err(), "no voter has reported it as free");
        let late = answer(&lease, seq, 500, Grant::Granted);
        lease.answer(node(1), &late, None, &TIMERS, at(12));
        assert_eq!(lease.expiry(VIP, at(12)), None, "an answer to the release grants nothing");
    }
}
