//! Decides which problems and moves belong to the planned maintenance of a node in standby. They cause no alert.

use super::{Situation, Told};
use crate::time::Instant;
use haclusterd_proto::control::{Health, MemberState, Snapshot};
use haclusterd_proto::history::OwnerChange;
use haclusterd_proto::summary::State;
use std::collections::BTreeMap;
use std::time::Duration;

/// A node that has just started sends no alert, because it may not have met the others yet.
const START_DELAY: Duration = Duration::from_secs(5);
/// The problems of a node in standby are no alarm until they have lasted this long.
const MAINTENANCE_TIME: Duration = Duration::from_secs(30 * 60);
/// For this time after standby, VIPs that return to a node are a part of its maintenance. It is also the start delay of a
/// node in standby, whose network may come up late.
const RETURN_TIME: Duration = Duration::from_secs(60);
/// A node's VIPs can move this much earlier than gossip shows that it is in standby.
const STANDBY_LAG: Duration = Duration::from_secs(2);

/// Remembers the nodes that are in standby, or have just been.
#[derive(Debug, Default)]
pub struct Maintenance {
    /// When each node was last seen in standby.
    in_standby: BTreeMap<String, Instant>,
    /// The moves within [`STANDBY_LAG`], and when each was seen.
    recent_moves: Vec<(Instant, OwnerChange)>,
}

/// Moves, each as the name of its VIP and the new term.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Moves {
    /// New moves that no maintenance explains.
    pub unplanned: Vec<(String, u64)>,
    /// Earlier moves that have turned out to be planned.
    pub excused: Vec<(String, u64)>,
}

impl Maintenance {
    /// `changes`: the new owners since the last call.
    pub fn sort(&mut self, snapshot: &Snapshot, changes: &[OwnerChange], now: Instant) -> Moves {
        self.in_standby.retain(|_, at| now.since(*at) < RETURN_TIME);
        for member in snapshot.members.iter().filter(|member| member.standby) {
            self.in_standby.insert(member.name.clone(), now);
        }
        self.recent_moves.retain(|(at, _)| now.since(*at) < STANDBY_LAG);
        let mut moves = Moves::default();
        for (at, change) in std::mem::take(&mut self.recent_moves) {
            if self.is_unplanned(&change) {
                self.recent_moves.push((at, change));
            } else {
                moves.excused.push((change.vip, change.term));
            }
        }
        for change in changes {
            if self.is_unplanned(change) {
                moves.unplanned.push((change.vip.clone(), change.term));
                self.recent_moves.push((now, change.clone()));
            }
        }
        moves
    }

    fn is_unplanned(&self, change: &OwnerChange) -> bool {
        let Some(from) = &change.from else { return false };
        !self.in_standby.contains_key(from) && !self.in_standby.contains_key(&change.to)
    }
}

/// Time after the daemon's start in which this node sends no alert.
#[must_use]
pub fn start_delay(snapshot: &Snapshot) -> Duration {
    if snapshot.members.iter().any(|member| member.is_self && member.standby) {
        RETURN_TIME
    } else {
        START_DELAY
    }
}

/// The situation without the problems of planned maintenance. If these are the only ones, it is still as last `told`, unless
/// that was an outage.
#[must_use]
pub(crate) fn situation(snapshot: &Snapshot, told: &Told) -> Situation {
    let summary = snapshot.summary();
    let mut subjects = Vec::new();
    for problem in &summary.problems {
        let name = problem.subject.as_deref().unwrap_or_default();
        let member = snapshot.members.iter().find(|member| member.name == name);
        let is_recent = problem.age_ms.is_none_or(|age| Duration::from_millis(age) < MAINTENANCE_TIME);
        let weight = match member {
            Some(member) if member.standby && is_recent => continue,
            Some(member) if member.state != MemberState::Alive => 2,
            Some(member) => u8::from(member.health == Health::Failed),
            None => 0,
        };
        subjects.push((name, weight));
    }
    if subjects.is_empty() && summary.state != State::Ok && told.situation.state() != State::Down {
        return told.situation.clone();
    }
    Situation::new(summary.state, subjects)
}
