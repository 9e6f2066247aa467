//! Decides when one receiver gets an alert about the cluster, and from which node.
//!
//! All nodes share what the receiver was last [`Told`]. Each compares that with the present [`Situation`]. The first node
//! sends the difference, and each further one waits longer. So another node sends it if the first one has failed or cannot
//! deliver. Nodes that cannot reach each other may both send it, with the same ID.

pub mod fired;
pub mod maintenance;

use crate::time::Instant;
use haclusterd_proto::ClusterId;
use haclusterd_proto::control::{Health, Snapshot};
use haclusterd_proto::summary::{Problem, State, Summary};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::Hasher;
use std::time::Duration;

/// An alert waits until nothing has changed for this long, so that a failure and its move are one message, and a restart
/// of a daemon is none.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// But it waits no longer than this.
const MAX_DELAY: Duration = Duration::from_secs(10);
/// A move waits at most this long for the results that an all-clear needs, so that both are usually one message.
const MAX_RESULT_DELAY: Duration = Duration::from_secs(20);
/// [`QUIET_TIME`] and [`MAX_DELAY`] while the cluster flaps.
const FLAPPING_QUIET_TIME: Duration = Duration::from_secs(60);
const FLAPPING_TIME: Duration = Duration::from_secs(600);
/// The cluster flaps if an alert is about the same as so many earlier ones within [`FLAPPING_TIME`].
const FLAPPING_REPEATS: usize = 2;
/// Each further node waits this much longer.
const RANK_DELAY: Duration = Duration::from_secs(10);
/// The delay after a failed delivery doubles from a second to this.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Maximum number of subjects, of remembered alerts, and of moves that wait.
const MAX_SUBJECTS: usize = 16;
const MAX_RECENT: usize = 64;
const MAX_MOVES: usize = 4096;

/// The state of the cluster, without the details that change while a problem lasts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Situation {
    state: State,
    /// A digest of the name of each node or VIP with a problem, and how bad that is.
    subjects: BTreeMap<u32, u8>,
}

impl Default for Situation {
    fn default() -> Situation {
        Situation { state: State::Ok, subjects: BTreeMap::new() }
    }
}

impl Situation {
    /// `subjects`: the names of what has a problem, the worst first, each with how bad that is.
    pub(crate) fn new<'a>(state: State, subjects: impl IntoIterator<Item = (&'a str, u8)>) -> Situation {
        let mut all: BTreeMap<u32, u8> = BTreeMap::new();
        for (name, weight) in subjects {
            let key = digest(name.as_bytes()) as u32;
            if all.len() < MAX_SUBJECTS || all.contains_key(&key) {
                all.entry(key).and_modify(|worst| *worst = weight.max(*worst)).or_insert(weight);
            }
        }
        Situation { state, subjects: all }
    }

    /// The state in one word.
    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    /// Whether a receiver that knows `told` must learn of this. A problem that has become less bad is no news.
    fn is_news_after(&self, told: &Situation) -> bool {
        self.state != told.state
            || self.subjects.len() != told.subjects.len()
            || self.has_worse_subject_than(told)
    }

    /// Whether a node or VIP has a problem that `told` lacks, or a worse one.
    fn has_worse_subject_than(&self, told: &Situation) -> bool {
        self.subjects.iter().any(|(key, weight)| told.subjects.get(key) < Some(weight))
    }

    /// Whether this may only be better than `told` because results are missing.
    fn is_unproven_after(&self, told: &Situation, snapshot: &Snapshot) -> bool {
        let mut waiting = snapshot.members.iter().filter(|member| member.awaits_results);

        // The end of an outage only depends on the owners, and on what this node knows of them.
        if told.state == State::Down && self.state == State::Degraded {
            return waiting.any(|member| member.is_self || !member.vips.is_empty());
        }

        let is_better = self.subjects.len() < told.subjects.len()
            && !self.has_worse_subject_than(told)
            && (self.state == told.state || self.state == State::Ok);
        let mut servers = snapshot.services.iter().flat_map(|service| &service.servers);
        is_better && (waiting.next().is_some() || servers.any(|server| server.health == Health::Unknown))
    }
}

/// The last alert that a receiver has got from any node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Told {
    /// Rises with each alert.
    number: u64,
    /// The same on each node that makes this alert.
    pub id: u64,
    /// What the alert has said.
    pub situation: Situation,
    /// The next alert sums up the changes until the cluster is calm.
    pub is_flapping: bool,
    /// Its sender did not know whether the VIPs were served.
    #[serde(default)]
    pub is_cut_off: bool,
}

impl Told {
    /// Returns true if it keeps all limits. An honest node sends no other.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.situation.subjects.len() <= MAX_SUBJECTS && self.number < u64::MAX / 2
    }
}

/// An alert that must be sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Draft {
    /// What the receiver knows afterwards.
    pub told: Told,
    /// Each VIP that has moved since the last alert, with the term of its new owner.
    pub moves: BTreeSet<(String, u64)>,
    /// Number of changes that it sums up after flapping. `None`: the cluster has not flapped.
    pub changes: Option<usize>,
}

/// The alerts for one receiver.
#[derive(Debug)]
pub struct Alerter {
    cluster: ClusterId,
    told: Told,
    /// The last alerts, and when this node learned of each. `None`: it has only ended a problem.
    recent: VecDeque<(Instant, Option<Situation>)>,
    situation: Situation,
    /// The receiver has learned of the situation. If another node then tells it something else, this one does not contradict
    /// that, because the two would never stop.
    is_told: bool,
    moves: BTreeSet<(String, u64)>,
    /// When the situation has last changed or a VIP has moved, and how often since the last alert.
    changed_at: Instant,
    changes: usize,
    /// When the state has last changed.
    state_since: Instant,
    /// Since when the receiver lacks something. `None`: it does not.
    news_since: Option<Instant>,
    /// Since when an all-clear waits for results. `None`: none does.
    unproven_since: Option<Instant>,
    /// When to try again after a failed delivery, and the delay until then.
    retry: Option<(Instant, Duration)>,
}

impl Alerter {
    /// `told`: as stored by the previous incarnation.
    #[must_use]
    pub fn new(cluster: ClusterId, told: Told, now: Instant) -> Alerter {
        Alerter {
            cluster,
            situation: told.situation.clone(),
            told,
            is_told: false,
            recent: VecDeque::new(),
            moves: BTreeSet::new(),
            changed_at: now,
            changes: 0,
            state_since: now,
            news_since: None,
            unproven_since: None,
            retry: None,
        }
    }

    /// The last alert, as far as this node knows.
    #[must_use]
    pub fn told(&self) -> &Told {
        &self.told
    }

    /// Whether the receiver lacks something.
    #[must_use]
    pub fn has_news(&self) -> bool {
        self.news_since.is_some()
    }

    /// Notes the present situation, and the VIPs that have moved since the last call.
    pub fn observe(&mut self, situation: Situation, moves: &[(String, u64)], now: Instant) {
        if situation != self.situation || !moves.is_empty() {
            self.changed_at = now;
            self.changes += 1;
        }
        if situation.state != self.situation.state {
            self.state_since = now;
        }
        self.is_told =
            (self.is_told && situation == self.situation) || !situation.is_news_after(&self.told.situation);
        self.situation = situation;
        self.moves.extend(moves.iter().take(MAX_MOVES.saturating_sub(self.moves.len())).cloned());
        let has_news = self.told.is_flapping || !self.moves.is_empty() || !self.is_told;
        self.news_since = has_news.then(|| self.news_since.unwrap_or(now));
        if !has_news {
            self.changes = 0;
            self.retry = None;
        }
    }

    /// The situation to [observe](Alerter::observe). It stays as last told until good results support an all-clear.
    pub fn proven_situation(&mut self, snapshot: &Snapshot, now: Instant) -> Situation {
        let situation = maintenance::situation(snapshot, &self.told);
        if situation.is_unproven_after(&self.told.situation, snapshot) {
            self.unproven_since.get_or_insert(now);
            return self.told.situation.clone();
        }

        // The delays begin with the last result. Otherwise, several nodes would now send the waiting moves at once.
        if self.unproven_since.take().is_some() {
            self.news_since = None;
        }
        situation
    }

    /// What an alert or its repetition must say now.
    #[must_use]
    pub fn summary(&self, snapshot: &Snapshot) -> Summary {
        let mut summary = snapshot.summary();
        if self.unproven_since.is_some() {
            summary.state = self.told.situation.state;
            summary.problems.push(Problem::new("no result shows yet that the last problem has ended".into()));
        }
        summary
    }

    /// Drops moves that have turned out to be planned. Call [`Alerter::observe`] afterwards.
    pub fn forget(&mut self, moves: &[(String, u64)]) {
        self.moves.retain(|one| !moves.contains(one));
    }

    /// The alert that this node must send now. `rank`: how many nodes come before it.
    #[must_use]
    pub fn due(&self, rank: u32, now: Instant) -> Option<Draft> {
        let since = self.news_since?;
        let repeats = self.repeats(now);
        let is_new_problem = repeats == 0
            && self.situation.state != State::Ok
            && self.situation.is_news_after(&self.told.situation);
        let (quiet, longest) = if self.told.is_flapping && !is_new_problem {
            (FLAPPING_QUIET_TIME, FLAPPING_TIME)
        } else {
            (QUIET_TIME, MAX_DELAY)
        };
        // While the cluster flaps, there is always news. A new problem counts from its own beginning.
        let since = if self.told.is_flapping && is_new_problem { self.changed_at } else { since };
        let mut at = (self.changed_at + quiet).min(since + longest);
        if let Some(since) = self.unproven_since {
            at = at.max(since + MAX_RESULT_DELAY);
        }

        if now < at + RANK_DELAY * rank || self.retry.is_some_and(|(retry_at, _)| now < retry_at) {
            return None;
        }
        // An alert that is due for another cause must not report the moment of a failover as an outage.
        if self.situation.state == State::Down && now < self.state_since + QUIET_TIME {
            return None;
        }

        let is_flapping = if self.told.is_flapping {
            now.since(self.changed_at) < FLAPPING_QUIET_TIME
        } else {
            repeats >= FLAPPING_REPEATS
        };
        let number = self.told.number + 1;
        let content = format!("{} {number} {:?} {:?}", self.cluster, self.situation, self.moves);
        Some(Draft {
            told: Told {
                number,
                id: digest(content.as_bytes()),
                situation: self.situation.clone(),
                is_flapping,
                is_cut_off: false,
            },
            moves: self.moves.clone(),
            changes: self.told.is_flapping.then_some(self.changes),
        })
    }

    /// Number of recent alerts that were about the same as the next one.
    fn repeats(&self, now: Instant) -> usize {
        let Some(topic) = self.topic(&self.situation) else { return 0 };
        let is_same = |(at, earlier): &&(Instant, Option<Situation>)| {
            now.since(*at) < FLAPPING_TIME && earlier.as_ref() == Some(&topic)
        };
        self.recent.iter().filter(is_same).count()
    }

    /// What the next alert is about. `None`: it only says that all is well again.
    fn topic(&self, situation: &Situation) -> Option<Situation> {
        (situation.state != State::Ok || self.told.situation.state == State::Ok).then(|| situation.clone())
    }

    /// The receiver has accepted this alert.
    pub fn delivered(&mut self, draft: Draft, now: Instant) {
        let later = &self.moves - &draft.moves;
        let is_told = draft.told.situation == self.situation;
        self.adopt(draft.told, now);
        (self.moves, self.is_told) = (later, is_told);
    }

    /// The receiver has not accepted an alert.
    pub fn failed(&mut self, now: Instant) {
        let delay = self.retry.map_or(Duration::from_secs(1), |(_, delay)| (delay * 2).min(MAX_RETRY_DELAY));
        self.retry = Some((now + delay, delay));
    }

    /// Notes the last alert that another node knows. That node had seen the same moves as this one, and the same
    /// problems from its own side.
    pub fn adopt(&mut self, told: Told, now: Instant) {
        if (told.number, told.id) <= (self.told.number, self.told.id) {
            return;
        }
        self.recent.truncate(MAX_RECENT - 1);
        self.recent.push_front((now, self.topic(&told.situation)));
        self.is_told |= told.situation.state == self.situation.state;
        self.told = told;
        self.moves.clear();
        self.changes = 0;
        self.news_since = None;
        self.retry = None;
    }
}

fn digest(bytes: &[u8]) -> u64 {
    let mut hasher = siphasher::sip::SipHasher13::new();
    hasher.write(bytes);
    hasher.finish()
}

#[cfg(test)]
mod tests;
