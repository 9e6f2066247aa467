//! On what basis this node owns one VIP, and whether the other voter owns it too.
//!
//! ```text
//!            takeover              the other one claims the VIP, or answers for it
//!   Backup -----------> Sole(basis) ------------------------------------------------> Contested
//!      ^                     ^                       it stops                           |   |
//!      |                     +----------------------------------------------------------+   |
//!      +------------------------------------------------------------------------------------+
//!                                           this node gives way
//! ```
//! The basis does not change during a contest, so that both owners decide by the same facts.

use super::contest::{self, Contest, Footing};
use super::interlude::{Interlude, Sign};
use super::{Claim, Segment};
use crate::text::reason::Handover;
use crate::time::Instant;
use crate::time::schedule::Next;
use haclusterd_proto::{Incarnation, Priority, Term};
use serde::Serialize;
use std::time::Duration;

/// An owner is blind for at most this long. After that, it has probably served clients, and the other node may start blind.
const MAX_BLIND_TIME: Duration = Duration::from_secs(300);
/// A second owner without adverts has stopped once it has not answered for this long, which covers five probes.
const STOPPED_AFTER: Duration = Duration::from_millis(300);
/// Answers with shorter pauses belong to one contest. That outlasts a regular probe.
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// Resets are held back for at most this long, which outlasts the restart of a switch.
const MAX_HOLD_TIME: Duration = Duration::from_secs(600);

/// Why this node believes that it is the only owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
enum Basis {
    /// The other voter's last advert did not claim the VIP.
    Agreed,
    /// The other voter is silent, and neighbors answer or it has announced its stop.
    PeerGone,
    /// This node has taken the VIP over from the silent other voter, and may be cut off itself.
    Unconfirmed,
    /// This node has had no advert since its start, for example because its switch port does not forward yet.
    Blind { until: Instant },
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
enum State {
    #[default]
    Backup,
    Sole(Basis),
    Contested {
        basis: Basis,
        since: Instant,
    },
}

/// What an owner knows at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Evidence {
    /// This node's term.
    pub term: Term,
    pub segment: Segment,
    /// The other voter may have failed.
    pub is_suspect: bool,
    /// It does not count as failed yet.
    pub is_alive: bool,
    /// Its last advert has announced that its daemon ends.
    pub has_stopped: bool,
    /// For how long it has missed this node's adverts, now or until a moment ago.
    pub silence: Duration,
    /// Its last advert, however old, and the highest term in it. `None`: there was none.
    pub last_advert: Option<((Incarnation, u64), Term)>,
    /// What that advert claims.
    pub last_claim: Option<Claim>,
    /// No host has answered the last five probes of this VIP.
    pub is_silent: bool,
}

/// What an owner must do after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Keep,
    /// Send the announcements that were withheld.
    Announce,
    /// The other owner has stopped: announce the VIP, and wait for its connections.
    Prevail,
    /// P8: repeat the hooks.
    RepeatHooks,
    /// P8: repeat the hooks in a new term.
    Reassert,
}

/// This node's ownership of one VIP, as one of two voters.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Tenure {
    state: State,
    /// When the other host has first and last answered for the VIP, without a long pause in between.
    answers: Option<(Instant, Instant)>,
    /// [`Evidence::silence`] at the beginning of the contest.
    #[serde(skip)] // only resets depend on it
    silence: Duration,
    #[serde(skip)] // only announcements depend on it
    announcements: Announcements,
    #[serde(skip)] // only hooks and the history depend on it
    interlude: Interlude,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Announcements {
    /// That of the takeover is still to come.
    First,
    #[default]
    Sent,
    Withheld,
}

impl Tenure {
    pub(crate) fn at_takeover(evidence: &Evidence, now: Instant) -> Tenure {
        let basis = match (evidence.last_advert, evidence.last_claim) {
            (None, _) => Basis::Blind { until: now + MAX_BLIND_TIME },
            (_, Some(_)) => Basis::Unconfirmed,
            (_, None) => Basis::Agreed,
        };
        Tenure { state: State::Sole(basis), announcements: Announcements::First, ..Tenure::default() }
    }

    /// Notes that a host has answered for the VIP while the other voter's adverts are missing. A blind owner takes any host for that voter.
    pub(crate) fn answered(&mut self, is_other_voter: bool, now: Instant) {
        if is_other_voter || self.is_blind() {
            let first = self.answers.filter(|(_, last)| now.since(*last) < MAX_PAUSE).map(|(first, _)| first);
            self.answers = Some((first.unwrap_or(now), now));
        }
    }

    /// P8: notes that the other voter has released the VIP, which it has owned beside this node.
    pub(crate) fn note_release(&mut self, now: Instant) {
        self.interlude.note(Sign::Certain, now);
    }

    /// Takes an owner's next step. Call it until it returns [`Decision::Keep`].
    pub(crate) fn step(&mut self, evidence: &Evidence, now: Instant) -> Decision {
        let claim = evidence.last_claim.filter(|_| evidence.is_alive);
        if !evidence.is_suspect {
            self.answers = None;
        }
        let answers = self.stopped_at().is_some_and(|at| now < at);

        // An answer of the first owner shows no interlude to the later one.
        let is_first_owner = evidence.last_claim.is_none() && !self.is_blind();
        if claim.is_some_and(|claim| claim.term >= evidence.term) || (answers && is_first_owner) {
            self.interlude.note(Sign::Certain, now);
        }

        let has_rival = claim.is_some() || answers;
        // An owner that has restarted, or whose voters have changed, had no takeover.
        let basis = self.basis().unwrap_or(Basis::Agreed);
        match (self.is_contested(), has_rival) {
            (true, true) => Decision::Keep,
            (false, true) => {
                self.state = State::Contested { basis, since: now };
                self.silence = evidence.silence;
                Decision::Keep
            }
            (true, false) => {
                // The contest has shown that this node is not cut off.
                self.state = State::Sole(if self.is_blind() { basis } else { Basis::PeerGone });
                Decision::Prevail
            }
            (false, false) => {
                self.state = State::Sole(basis.after(evidence, now));
                self.decide_alone(evidence, now)
            }
        }
    }

    fn decide_alone(&mut self, evidence: &Evidence, now: Instant) -> Decision {
        if let Some((advert, term)) = evidence.last_advert {
            if evidence.is_suspect {
                self.interlude.note_silence(advert, term);
            } else if self.interlude.shows_takeover(advert, term, evidence.term) {
                self.interlude.note(Sign::RisenTerm, now);
                return Decision::Prevail;
            }
        }

        if self.announcements == Announcements::Withheld && self.unsure_since(evidence.segment).is_none() {
            self.announcements = Announcements::Sent;
            return Decision::Announce;
        }

        match self.interlude.take_end(now) {
            Some(Sign::Certain) => Decision::Reassert,
            Some(Sign::RisenTerm) => Decision::RepeatHooks,
            None => Decision::Keep,
        }
    }

    /// Why this owner must give way now. `name`: that of the other one. `None`: it keeps the VIP for now.
    pub(crate) fn reason_to_yield(&self, contest: &Contest, name: String) -> Option<Handover> {
        if !self.is_contested() {
            return None;
        }
        if let Some(other) = contest.other {
            return contest.by_adverts(other, name);
        }

        let basis = contest::Basis { is_unconfirmed: self.is_unconfirmed(), is_blind: self.is_blind() };
        let (patience, reason) = contest.by_answers(basis);

        // Only a new answer shows that the other owner has not given way meanwhile.
        let (first, last) = self.answers?;
        (last.since(first) >= patience).then(|| reason(name))
    }

    /// Whether an announcement that is due may be sent. It would draw the clients of another owner, unless this is a takeover.
    pub(crate) fn admits_announcement(&mut self, segment: Segment, now: Instant) -> bool {
        let is_quiet = self.is_contested() || self.expects_rival(segment, now);
        let is_admitted = !is_quiet || self.announcements == Announcements::First;

        if !is_admitted {
            self.announcements = Announcements::Withheld;
        } else if self.announcements == Announcements::First {
            self.announcements = Announcements::Sent;
        }
        is_admitted
    }

    /// Whether this owner may be cut off, and must notice quickly if the other one returns.
    pub(crate) fn expects_rival(&self, segment: Segment, now: Instant) -> bool {
        self.unsure_since(segment).is_some() && segment.urgent_until() > Some(now)
    }

    /// Until when connections that this owner does not know may belong to the other one. `None`: they do not.
    pub(crate) fn holds_resets_until(&self, segment: Segment) -> Option<Instant> {
        self.unsure_since(segment).map(|since| since + MAX_HOLD_TIME)
    }

    fn unsure_since(&self, segment: Segment) -> Option<Instant> {
        match self.state {
            State::Contested { since, .. } => Some(since),
            State::Sole(Basis::Agreed | Basis::Unconfirmed) => segment.in_question_since(),
            State::Backup | State::Sole(Basis::PeerGone | Basis::Blind { .. }) => None,
        }
    }

    /// P7: whether this owner was away from the network for longer than the other one has waited for it.
    pub(crate) fn returns_after(&self, reset_delay: Duration) -> bool {
        let was_away = matches!(self.basis(), Some(Basis::Agreed | Basis::Unconfirmed));
        self.is_contested() && was_away && self.silence > reset_delay
    }

    pub(crate) fn is_contested(&self) -> bool {
        matches!(self.state, State::Contested { .. })
    }

    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.basis() == Some(Basis::Unconfirmed)
    }

    fn is_blind(&self) -> bool {
        matches!(self.basis(), Some(Basis::Blind { .. }))
    }

    fn basis(&self) -> Option<Basis> {
        match self.state {
            State::Backup => None,
            State::Sole(basis) | State::Contested { basis, .. } => Some(basis),
        }
    }

    pub(crate) fn footing(&self) -> Footing {
        match self.basis() {
            Some(Basis::PeerGone) => Footing::Alone,
            Some(Basis::Unconfirmed) => Footing::Unconfirmed,
            Some(Basis::Agreed | Basis::Blind { .. }) | None => Footing::Usual,
        }
    }

    /// The priority in this node's adverts. Without `preempt`, that of a blind owner is the lowest one, so that the VIP stays where
    /// clients have used it.
    pub(crate) fn advertised(&self, priority: Priority, preempt: bool) -> Priority {
        if self.is_blind() && !preempt { Priority::LOWEST } else { priority }
    }

    fn stopped_at(&self) -> Option<Instant> {
        self.answers.map(|(_, last)| last + STOPPED_AFTER)
    }

    /// When the time alone changes a step.
    pub(crate) fn next(&self, now: Instant) -> Next {
        let end = match self.state {
            State::Sole(Basis::Blind { until }) => Some(until),
            State::Backup | State::Sole(_) | State::Contested { .. } => None,
        };
        Next::changes(&[end, self.stopped_at(), self.interlude.ends_at()], now)
    }
}

impl Basis {
    /// The basis of an owner without a rival.
    fn after(self, evidence: &Evidence, now: Instant) -> Basis {
        let is_confirmed = match evidence.segment {
            Segment::PeerGone => true,
            // The other voter answers for another VIP.
            Segment::PeerAnswers { .. } => evidence.is_silent,
            Segment::InContact | Segment::MaybeIsolated { .. } | Segment::Confirming { .. } => false,
        };

        match self {
            _ if !evidence.is_suspect => Basis::Agreed,
            Basis::Blind { until } if now < until => self,
            Basis::Blind { .. } => Basis::PeerGone,
            Basis::Agreed if evidence.has_stopped => Basis::PeerGone,
            _ if is_confirmed => Basis::PeerGone,
            _ => self,
        }
    }
}

#[cfg(test)]
mod tests;
