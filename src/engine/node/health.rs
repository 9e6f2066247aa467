//! Turns the results of checks into this node's health and effective priority, with keepalived's rise, fall, weight and reverse.
//!
//! The effective priority is the base priority plus the weights, limited to 1..=254. If a check with weight 0 fails, the node has
//! no priority. Unlike in keepalived, any failed check also makes the node *unhealthy*. With `strict_health`, it then ranks after
//! all healthy candidates, because a weight that is too small would leave the VIP on a dead service.
//!
//! Where a method takes `tracks`, only these checks count. `None`: all except those that are roles of VIPs, or that this node
//! lacks.

mod check;
pub(crate) mod rounds;

pub use crate::interface::checks::{CheckConfig, Initial, LOGS_PART, Outcome, Subject, Track};
pub(crate) use check::Effect;

use crate::time::Instant;
use check::Check;
use haclusterd_proto::Priority;
use haclusterd_proto::control::{Degree, Health};
use haclusterd_proto::member::CheckState;
use rounds::{Answer, Company, Rounds};
use serde::Serialize;

/// Which checks count as passed while they have no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    Nothing,
    /// Those that a reload has added. This node has served without them.
    New,
    /// All, because they have passed for the previous incarnation.
    All,
}

/// What a VIP's ports say about its service. They grade a failed script or process check with a weight (T2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PortEvidence {
    /// The VIP has none. So the check only shows an outage if it misses a known server.
    Missing,
    Open,
    Closed,
}

/// How much a result says about the service.
struct Test {
    subject: Subject,
    /// See [`Check::importance`].
    importance: u16,
}

impl Test {
    /// A port or a script may test anything. Only the operator's weights show which of them is the service.
    fn outweighs(&self, other: &Test) -> bool {
        self.subject > other.subject || (other.subject <= Subject::Port && self.importance > other.importance)
    }
}

/// All checks of this node.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CheckSet {
    checks: Vec<Check>,
}

impl CheckSet {
    /// The checks before their first results.
    #[must_use]
    pub fn new(configs: &[CheckConfig]) -> CheckSet {
        CheckSet { checks: configs.iter().cloned().map(Check::new).collect() }
    }

    /// Changes the configuration. A check that keeps its name keeps its results.
    pub(crate) fn reconfigure(&mut self, configs: &[CheckConfig]) {
        let old = std::mem::take(&mut self.checks);
        let known = |config: &CheckConfig| old.iter().find(|check| check.name() == config.name);
        let renew = |config: &CheckConfig| match known(config) {
            Some(check) => check.with(config.clone()),
            None => Check::added(config.clone()),
        };
        self.checks = configs.iter().map(renew).collect();
    }

    /// Takes in a result. Returns the check's state if its health has changed. Results of unknown checks are ignored.
    pub fn report(&mut self, name: &str, part: &str, outcome: &Outcome) -> Option<CheckState> {
        let check = self.checks.iter_mut().find(|check| check.name() == name)?;
        let before = check.health();
        check.report(part, outcome);
        (check.health() != before).then(|| check.state())
    }

    /// Makes sure that there is a check of this name. If the node has none, it gets one that has failed.
    pub(crate) fn require(&mut self, name: &str) {
        if self.get(name).is_none() {
            self.checks.push(Check::missing(name));
        }
    }

    /// From now on, a failure of this check only means that the node lacks a role.
    pub(crate) fn make_role(&mut self, name: &str) {
        for check in self.checks.iter_mut().filter(|check| check.name() == name && !check.is_missing) {
            check.is_role = true;
        }
    }

    /// G11: notes a result that [`CheckSet::report`] has just counted.
    pub(crate) fn note_round(&mut self, name: &str, outcome: &Outcome, company: Company, now: Instant) {
        let Some(check) = self.checks.iter_mut().find(|check| check.name() == name) else { return };
        let is_up = check.is_up();
        match outcome {
            Outcome::Unanswered(_, waited) => check.rounds.on_silence(now.before(*waited), company, now),
            Outcome::Answered(waited) => {
                check.rounds.on_answer(Answer { asked: now.before(*waited), arrived: now }, is_up)
            }
            _ if outcome.degree().is_none() => {
                check.rounds.on_answer(Answer { asked: now, arrived: now }, is_up)
            }
            _ => check.rounds.on_own_fault(),
        }
    }

    /// `None`: there is no such check.
    pub(crate) fn rounds_of(&mut self, name: &str) -> Option<&mut Rounds> {
        self.checks.iter_mut().find(|check| check.name() == name).map(|check| &mut check.rounds)
    }

    /// G11: whether a check is reported as failed, but counts as passed.
    pub(crate) fn has_excuse(&self) -> bool {
        self.checks.iter().any(Check::is_excused)
    }

    /// Whether a check would leave no priority if it were not excused.
    pub(crate) fn has_excused_outage(&self, tracks: Option<&[Track]>) -> bool {
        self.counted(tracks)
            .any(|(check, weight, reverse)| reverse != Some(true) && check.is_excused_outage(weight))
    }

    fn get(&self, name: &str) -> Option<&Check> {
        self.checks.iter().find(|check| check.name() == name)
    }

    pub(crate) fn is_role(&self, name: &str) -> bool {
        self.get(name).is_some_and(|check| check.is_role)
    }

    pub(crate) fn has_part(&self, name: &str, part: &str) -> bool {
        self.get(name).is_some_and(|check| check.has_part(part))
    }

    /// Whether the check has run and passed, or is trusted.
    pub(crate) fn passes(&self, name: &str, trust: Trust) -> bool {
        let passes = |check: &Check| !matches!(check.health(), Health::Failed | Health::Unknown);
        self.get(name).is_some_and(|check| passes(check) || check.is_trusted(trust))
    }

    /// Whether the check leaves the node healthy. Unless `is_strict`, a failed one with a weight does. `None`: it has
    /// no result.
    pub(crate) fn leaves_healthy(&self, name: &str, is_strict: bool) -> Option<bool> {
        let check = self.get(name).filter(|check| check.health() != Health::Unknown)?;
        Some(check.failure_as(None).is_none() || (!is_strict && check.effect() != Effect::Ineligible))
    }

    /// The checks that count, each with the `weight` and `reverse` that replace its own.
    fn counted(&self, tracks: Option<&[Track]>) -> impl Iterator<Item = (&Check, Option<i16>, Option<bool>)> {
        let all =
            self.checks.iter().filter(move |check| tracks.is_none() && !check.is_role && !check.is_missing);
        let named = tracks.into_iter().flatten();
        let named = named.filter_map(|track| Some((self.get(&track.check)?, track.weight, track.reverse)));
        all.map(|check| (check, None, None)).chain(named)
    }

    /// Whether a check that would count without `tracks` is not among them.
    pub(crate) fn has_others_than(&self, tracks: &[Track]) -> bool {
        self.counted(None).any(|(check, ..)| !tracks.iter().any(|track| track.check == check.name()))
    }

    /// The effective priority. `None`: the node is ineligible, because a check with weight 0 has failed or has no
    /// result yet.
    /// `tracks`: only these checks count.
    pub(crate) fn priority(
        &self,
        base: Priority,
        tracks: Option<&[Track]>,
        trust: Trust,
    ) -> Option<Priority> {
        add_effects(
            base,
            self.counted(tracks).map(|(check, weight, reverse)| check.effect_as(weight, reverse, trust)),
        )
    }

    /// Whether failed log disks are the only reason why the checks leave no priority.
    pub(crate) fn only_lacks_logs(&self, tracks: Option<&[Track]>, trust: Trust) -> bool {
        self.counted(tracks).all(|(check, weight, reverse)| {
            check.effect_as(weight, reverse, trust) != Effect::Ineligible || check.only_lacks_logs(trust)
        })
    }

    /// All of each check that can change a priority or a rank.
    pub(crate) fn effects(&self) -> Vec<impl PartialEq + use<>> {
        let mut effects = Vec::new();
        for check in &self.checks {
            let evidence: Vec<_> = check.evidence(Trust::Nothing).collect();
            let effect = check.effect_as(Some(1), None, Trust::Nothing);
            effects.push((effect, check.failure_as(None), evidence, check.misses_server()));
        }
        effects
    }

    /// How badly the worst check has failed. One that makes the node ineligible is worse than all with a weight.
    /// `None`: none has failed.
    pub(crate) fn failure(&self, tracks: Option<&[Track]>) -> Option<Degree> {
        let failures = self.counted(tracks).filter_map(|(check, weight, reverse)| {
            let is_fatal = check.effect_as(weight, reverse, Trust::Nothing) == Effect::Ineligible;
            Some((is_fatal, check.failure_as(reverse)?))
        });
        failures.max().map(|(_, degree)| degree)
    }

    /// The worst degree in which a check fails, whatever its weight. `None`: none has failed.
    pub(crate) fn worst_degree(&self, tracks: Option<&[Track]>) -> Option<Degree> {
        self.counted(tracks).filter_map(|(check, _, reverse)| check.failure_as(reverse)).max()
    }

    /// Whether one of these checks has found that its service stops gracefully.
    pub(crate) fn is_closing(&self, tracks: Option<&[Track]>) -> bool {
        self.counted(tracks).any(|(check, ..)| check.is_closing())
    }

    /// Whether a check is down, but the service answers anyway: each test that fails is a side task, or is outweighed by one
    /// that passes.
    pub(crate) fn has_only_flaws(&self, tracks: Option<&[Track]>, trust: Trust, ports: PortEvidence) -> bool {
        if self.worst_degree(tracks) != Some(Degree::Down) {
            return false;
        }

        let mut passing = Vec::new();
        let mut failing = Vec::new();
        for (check, weight, reverse) in self.counted(tracks) {
            let importance = check.importance(weight);
            if importance < u16::MAX && !check.may_test_service(reverse) {
                continue;
            }

            if check.failure_as(reverse) == Some(Degree::Down) {
                let is_outage = match ports {
                    PortEvidence::Missing => check.misses_server(),
                    PortEvidence::Open => false,
                    PortEvidence::Closed => true,
                };
                if check.is_side_task(weight, reverse) && !is_outage {
                    continue;
                }
                failing.push(Test { subject: Subject::Other, importance });
            }
            for (subject, works) in check.evidence(trust) {
                if !works {
                    failing.push(Test { subject, importance });
                } else if subject != Subject::Network {
                    passing.push(Test { subject, importance });
                }
            }
        }
        failing.iter().all(|failed| passing.iter().any(|passed| passed.outweighs(failed)))
    }

    /// Whether a check with a weight has failed.
    pub(crate) fn has_weighted_failure(&self, tracks: Option<&[Track]>) -> bool {
        self.counted(tracks).any(|(check, weight, reverse)| {
            check.importance(weight) < u16::MAX && check.failure_as(reverse).is_some()
        })
    }

    /// Whether a check has failed because a known server does not run.
    pub(crate) fn misses_server(&self, tracks: Option<&[Track]>) -> bool {
        self.counted(tracks)
            .any(|(check, _, reverse)| check.misses_server() && check.failure_as(reverse).is_some())
    }

    /// The degree in which this result speaks against the node. `None`: it does not.
    pub(crate) fn degree_of(&self, name: &str, outcome: &Outcome) -> Option<Degree> {
        self.get(name).filter(|check| !check.is_role)?.degree_of(outcome)
    }

    /// Whether a reload has added one of these checks, and it has no result yet.
    pub(crate) fn awaits_new(&self, tracks: Option<&[Track]>) -> bool {
        self.counted(tracks).any(|(check, ..)| check.is_trusted(Trust::New))
    }

    /// How badly this check has failed. `None`: it has not.
    pub(crate) fn failure_of(&self, name: &str) -> Option<Degree> {
        self.get(name)?.failure_as(None)
    }

    /// Returns true if a check has failed.
    #[must_use]
    pub(crate) fn is_unhealthy(&self) -> bool {
        self.failure(None).is_some()
    }

    /// The health of the worst check. Without checks: [`Health::Unchecked`].
    #[must_use]
    pub fn health(&self) -> Health {
        self.health_of(None)
    }

    pub(crate) fn health_of(&self, tracks: Option<&[Track]>) -> Health {
        match self.worst(tracks) {
            Some(check) if check.is_missing && tracks.is_none() => Health::Warn,
            Some(check) => check.health(),
            None if self.checks.is_empty() => Health::Unchecked,
            None => Health::Ok,
        }
    }

    /// Why the health is not `Ok`: the message of the worst check. Empty if all is well.
    #[must_use]
    pub fn reason(&self) -> String {
        self.reason_of(None)
    }

    pub(crate) fn reason_of(&self, tracks: Option<&[Track]>) -> String {
        self.worst(tracks).map(Check::reason).unwrap_or_default()
    }

    /// Why these checks leave no priority: the message of one without a weight. `None`: they leave one.
    pub(crate) fn why_ineligible(&self, tracks: Option<&[Track]>) -> Option<String> {
        let (check, ..) = self
            .counted(tracks)
            .filter(|(check, weight, reverse)| {
                check.effect_as(*weight, *reverse, Trust::Nothing) == Effect::Ineligible
            })
            .min_by_key(|(check, ..)| check.health() == Health::Unknown)?;

        Some(match check.health() {
            Health::Failed | Health::Unknown => check.reason(),
            _ => format!("{}: its result is treated as a failure for this instance", check.name()),
        })
    }

    /// The state of each check, and its effect on the priority.
    #[must_use]
    pub(crate) fn states(&self) -> Vec<CheckState> {
        self.checks.iter().map(Check::state).collect()
    }

    /// The check with the worst health, the first one if there are several.
    fn worst(&self, tracks: Option<&[Track]>) -> Option<&Check> {
        // A missing check is only worth a warning where it does not count.
        let missing = self.checks.iter().filter(|check| check.is_missing && tracks.is_none());
        self.counted(tracks).map(|(check, ..)| check).chain(missing).min_by_key(|check| {
            match check.health() {
                _ if check.is_missing && tracks.is_none() => 4,
                Health::Failed if check.failure_as(None) == Some(Degree::Down) => 0,
                Health::Failed => 1,
                Health::Unknown => 2,
                Health::Saturated => 3,
                Health::Warn => 4,
                Health::Ok | Health::Unchecked => 5,
            }
        })
    }
}

fn add_effects(base: Priority, effects: impl Iterator<Item = Effect>) -> Option<Priority> {
    let mut sum = i32::from(base.0);
    for effect in effects {
        match effect {
            Effect::Ineligible => return None,
            Effect::Add(weight) => sum = sum.saturating_add(weight.into()),
        }
    }
    u8::try_from(sum.clamp(1, 254)).ok().map(Priority)
}

#[cfg(test)]
mod tests;
