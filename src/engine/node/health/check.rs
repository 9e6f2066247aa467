//! One check: counts successes and failures in a row, and derives the check's health and its effect on the priority.
//!
//! Each part of a check has a counter from 0 to `rise + fall - 1`. The part passes while its counter is at least
//! `rise`, and the check passes while all parts do. A counter starts at `rise - 1`, so the first result decides at
//! once.

use super::Trust;
use super::rounds::Rounds;
use crate::interface::checks::{CheckConfig, Initial, LOGS_PART, Outcome, Subject};
use haclusterd_proto::control::{Degree, Health};
use haclusterd_proto::member::{CheckState, MISSING_CHECK};
use serde::Serialize;

/// keepalived's limit for the product of a numeric result and its weight. Above it, the product is cut. Below its
/// negative value, the node is ineligible.
const MAX_PRIORITY_CHANGE: i64 = 253;

/// Effect of a check on the priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// The node is ineligible.
    Ineligible,
    /// This number is added to the priority.
    Add(i16),
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct Check {
    config: CheckConfig,
    parts: Vec<Part>,
    /// Last result of a numeric check. `None`: the check is not numeric.
    number: Option<i32>,
    /// A reload has added the check or one of its parts, which has no result yet.
    is_new: bool,
    /// Where it fails, the node only lacks a role.
    pub is_role: bool,
    /// A VIP names the check, but this node has none of that name.
    pub is_missing: bool,
    /// Only those of a `gateway` check can excuse it.
    #[serde(skip)] // the model has no such check
    pub rounds: Rounds,
}

#[derive(Clone, Debug, Default, Serialize)]
struct Part {
    counter: u32,
    has_result: bool,
    /// It only counts as passed because of its initial state.
    is_presumed: bool,
    /// The last result was [`Outcome::Closing`].
    #[serde(skip)] // the model has no such result
    is_closing: bool,
    /// The last result was [`Outcome::NoServer`].
    #[serde(skip)] // the model has no such result
    misses_server: bool,
    /// Message of the last result. `None`: it passed without one.
    message: Option<Message>,
    /// The degree of the last failed result. `None`: there was none.
    degree: Option<Degree>,
    /// After a bad page, the service only counts as down after this many further results that say so.
    doubts: u32,
}

#[derive(Clone, Debug, Serialize)]
struct Message {
    health: Health,
    text: String,
}

impl Check {
    pub(crate) fn new(config: CheckConfig) -> Check {
        let (rise, max_counter) = (config.rise, config.max_counter());
        let (counter, has_result) = match config.initial {
            Initial::Undecided => (rise.saturating_sub(1), false),
            Initial::Up => (max_counter, true),
            Initial::Down => (0, true),
        };
        let part =
            Part { counter, has_result, is_presumed: config.initial == Initial::Up, ..Part::default() };
        let number = config.numeric.then_some(0);
        Check {
            parts: vec![part; config.parts.len()],
            number,
            config,
            is_new: false,
            is_role: false,
            is_missing: false,
            rounds: Rounds::default(),
        }
    }

    /// A check that a reload has added. It has not passed before it has run, whatever its initial state.
    pub(crate) fn added(config: CheckConfig) -> Check {
        let mut check = Check::new(config);
        if check.config.initial != Initial::Down {
            let counter = check.config.rise.saturating_sub(1);
            check.parts.fill(Part { counter, ..Part::default() });
            check.is_new = true;
        }
        check
    }

    /// Stands for a check that a VIP names, but this node lacks. It has always failed.
    pub(crate) fn missing(name: &str) -> Check {
        let mut check = Check::new(CheckConfig::new(name, 1, 1, 0));
        let why = format!("{MISSING_CHECK}, but the node's configuration has no [[check]] of this name");
        check.report("", &Outcome::Certain(why));
        Check { is_missing: true, ..check }
    }

    /// The check with a changed configuration and, as far as possible, its results.
    pub(crate) fn with(&self, config: CheckConfig) -> Check {
        let mut check = Check::added(config);
        if check.config.numeric != self.config.numeric || self.is_missing {
            return check;
        }
        check.number = self.number;
        check.rounds = self.rounds;
        for (name, part) in check.config.parts.iter().zip(&mut check.parts) {
            let Some(old) = self.parts.iter().zip(&self.config.parts).find(|(_, n)| *n == name) else {
                continue;
            };
            let failures = self.config.max_counter().saturating_sub(old.0.counter);
            let counter = if old.0.counter >= self.config.rise {
                check.config.max_counter().saturating_sub(failures).max(check.config.rise)
            } else {
                old.0.counter.min(check.config.rise - 1)
            };
            *part = Part { counter, ..old.0.clone() };
        }
        // A check that still waits for its first results since the start is not new.
        check.is_new &= !check.has_all_results() && (self.is_new || self.has_all_results());
        check
    }

    /// Whether the service takes no new connections, but still serves the old ones.
    pub(crate) fn is_closing(&self) -> bool {
        self.parts.iter().any(|part| part.is_closing)
    }

    /// Whether a failure means that a known server does not run.
    pub(crate) fn misses_server(&self) -> bool {
        self.config.subjects.contains(&Subject::ServerProcess)
            || self.parts.iter().any(|part| part.misses_server)
    }

    pub(crate) fn has_part(&self, part: &str) -> bool {
        self.config.parts.iter().any(|name| name == part)
    }

    pub(crate) fn name(&self) -> &str {
        &self.config.name
    }

    /// Takes in a result. Results of unknown parts are ignored.
    pub(crate) fn report(&mut self, part: &str, outcome: &Outcome) {
        let Some(at) = self.config.parts.iter().position(|name| name == part) else { return };
        if let (Outcome::Number(number), Some(known)) = (outcome, &mut self.number) {
            *known = *number;
        }
        self.parts[at].report(outcome, &self.config);
        self.is_new &= !self.has_all_results();
    }

    /// G11: whether it only counts as passed because the gateway may be away for all nodes.
    pub(crate) fn is_excused(&self) -> bool {
        !self.is_up() && self.rounds.has_excuse() && !self.config.reverse
    }

    pub(crate) fn effect(&self) -> Effect {
        self.effect_as(None, None, Trust::Nothing)
    }

    /// Like [`Check::effect`], with another weight or `reverse`, if they are given.
    pub(crate) fn effect_as(&self, weight: Option<i16>, reverse: Option<bool>, trust: Trust) -> Effect {
        let weight = weight.unwrap_or(self.config.weight);
        let reverse = reverse.unwrap_or(self.config.reverse);
        if self.is_trusted(Trust::New) && !self.is_trusted(trust) {
            return Effect::Ineligible;
        }
        if let Some(number) = self.number {
            return numeric_effect(number, weight, reverse);
        }
        let is_up = self.is_up() || self.is_excused();
        let good = self.is_trusted(trust) || (self.has_all_results() && is_up != reverse);
        match weight {
            0 if !good => Effect::Ineligible,
            1.. if good => Effect::Add(weight),
            ..0 if !good => Effect::Add(weight),
            _ => Effect::Add(0),
        }
    }

    /// Whether only its excuse leaves the node a priority, with another weight if that is given.
    pub(crate) fn is_excused_outage(&self, weight: Option<i16>) -> bool {
        self.is_excused() && weight.unwrap_or(self.config.weight) == 0 && self.health() == Health::Failed
    }

    /// Whether the check counts as passed because its result is not known yet.
    pub(crate) fn is_trusted(&self, trust: Trust) -> bool {
        self.is_covered_by(trust) && self.health() == Health::Unknown
    }

    fn is_covered_by(&self, trust: Trust) -> bool {
        trust == Trust::All || (trust == Trust::New && self.is_new)
    }

    /// Whether its log disk has failed, while each other part passes or is trusted.
    pub(crate) fn only_lacks_logs(&self, trust: Trust) -> bool {
        let mut lacks_logs = false;
        for (name, part) in self.config.parts.iter().zip(&self.parts) {
            let is_up =
                if part.has_result { part.counter >= self.config.rise } else { self.is_covered_by(trust) };
            if name == LOGS_PART {
                lacks_logs = part.has_result && !is_up;
            } else if !is_up {
                return false;
            }
        }
        lacks_logs
    }

    /// How badly the check has failed, with another `reverse` if that is given. `None`: it has not.
    pub(crate) fn failure_as(&self, reverse: Option<bool>) -> Option<Degree> {
        let health = if self.is_excused() { Health::Ok } else { self.health() };
        if reverse.is_some_and(|reverse| reverse != self.config.reverse) {
            return (!matches!(health, Health::Failed | Health::Unknown)).then_some(Degree::Down);
        }
        if health != Health::Failed {
            return None;
        }
        let down = self.parts.iter().filter(|part| part.has_result && part.counter < self.config.rise);
        let worst = down.map(|part| part.degree.unwrap_or(Degree::Down)).max();
        if self.config.reverse { Some(Degree::Down) } else { worst.or(Some(Degree::Down)) }
    }

    /// The size of its weight, or of the given one. A check without a weight has the greatest importance.
    pub(crate) fn importance(&self, weight: Option<i16>) -> u16 {
        match weight.unwrap_or(self.config.weight) {
            0 => u16::MAX,
            weight => weight.unsigned_abs(),
        }
    }

    /// Whether its failure can mean that the service is down. That of a network or of a reversed check cannot.
    pub(crate) fn may_test_service(&self, reverse: Option<bool>) -> bool {
        !reverse.unwrap_or(self.config.reverse) && !self.config.subjects.contains(&Subject::Network)
    }

    /// Whether it is a script or the like that only changes the priority. Its failure alone says nothing about the service.
    pub(crate) fn is_side_task(&self, weight: Option<i16>, reverse: Option<bool>) -> bool {
        self.config.subjects.iter().all(|subject| matches!(subject, Subject::Other | Subject::ServerProcess))
            && self.effect_as(weight, reverse, Trust::Nothing) != Effect::Ineligible
    }

    /// What each part with a result tests, and whether that works. With [`Trust::All`], the other parts work too.
    pub(crate) fn evidence(&self, trust: Trust) -> impl Iterator<Item = (Subject, bool)> {
        let parts = if self.config.reverse || self.config.numeric { &[] } else { &self.parts[..] };

        self.config.subjects.iter().zip(parts).filter_map(move |(subject, part)| {
            let subject = if *subject == Subject::ServerProcess { Subject::Other } else { *subject };
            if !part.has_result {
                return (trust == Trust::All).then_some((subject, true));
            }
            let is_up = part.counter >= self.config.rise || self.is_excused();
            Some((subject, is_up || part.degree == Some(Degree::Page)))
        })
    }

    /// The degree in which this result is a failure. `None`: it is none.
    pub(crate) fn degree_of(&self, outcome: &Outcome) -> Option<Degree> {
        if self.config.reverse && !self.config.numeric {
            outcome.degree().is_none().then_some(Degree::Down)
        } else {
            outcome.degree()
        }
    }

    /// Returns true once each part has a result.
    fn has_all_results(&self) -> bool {
        self.parts.iter().all(|part| part.has_result)
    }

    pub(super) fn is_up(&self) -> bool {
        self.parts.iter().all(|part| part.counter >= self.config.rise)
    }

    pub(crate) fn health(&self) -> Health {
        if self.number.is_some() && self.is_new {
            return Health::Unknown;
        }
        if self.number.is_some() {
            let reported = self.message().map_or(Health::Ok, |message| message.health);
            return if self.effect() == Effect::Ineligible { Health::Failed } else { reported };
        }
        let down = |part: &Part| part.has_result && part.counter < self.config.rise;
        let good = match self.config.reverse {
            // One failed part is enough, whatever the others report.
            false if self.parts.iter().any(down) => return Health::Failed,
            _ if !self.has_all_results() => return Health::Unknown,
            reverse => self.is_up() != reverse,
        };
        match self.message() {
            _ if !good => Health::Failed,
            Some(message) if !self.config.reverse => message.health,
            _ => Health::Ok,
        }
    }

    /// The message of a failed part. If none has failed, the worst other message.
    fn message(&self) -> Option<&Message> {
        let down = |part: &&Part| part.has_result && part.counter < self.config.rise;
        let messages = || self.parts.iter().filter_map(|part| part.message.as_ref());
        match self.parts.iter().find(down) {
            Some(part) => part.message.as_ref(),
            None => messages()
                .find(|message| message.health == Health::Saturated)
                .or_else(|| messages().find(|message| message.health == Health::Warn)),
        }
    }

    /// Why the health is not `Ok`, with the check's name in front. Empty if all is well.
    pub(crate) fn reason(&self) -> String {
        let name = &self.config.name;
        let text = match (self.health(), self.number) {
            (Health::Ok | Health::Unchecked, _) => return String::new(),
            (Health::Unknown, _) => "no result yet".to_owned(),
            (Health::Failed, Some(number)) => format!("its result {number} makes the node ineligible"),
            (Health::Failed, None) if self.config.reverse => {
                "passes, which is treated as a failure (reverse)".to_owned()
            }
            _ => self.message().map_or_else(
                || "has not passed `rise` times in a row yet".into(),
                |message| message.text.clone(),
            ),
        };
        format!("{name}: {text}")
    }

    /// What other nodes and operators learn of the check.
    pub(crate) fn state(&self) -> CheckState {
        let priority_change = match self.effect() {
            // G11: other nodes need this for their verdict.
            _ if self.is_excused_outage(None) => None,
            Effect::Ineligible => None,
            Effect::Add(weight) => Some(weight),
        };

        let mut reason = self.reason();
        if reason.is_empty() && self.parts.iter().any(|part| part.is_presumed) {
            reason = format!("{}: has not passed yet", self.name());
        }

        CheckState { name: self.config.name.clone(), health: self.health(), priority_change, reason }
    }
}

fn numeric_effect(number: i32, weight: i16, reverse: bool) -> Effect {
    if weight == 0 {
        return if (number != 0) ^ reverse { Effect::Ineligible } else { Effect::Add(0) };
    }
    let product = i64::from(number) * i64::from(weight);
    let product = if reverse { -product } else { product };
    if product < -MAX_PRIORITY_CHANGE {
        return Effect::Ineligible;
    }
    i16::try_from(product.min(MAX_PRIORITY_CHANGE)).map_or(Effect::Ineligible, Effect::Add)
}

impl Part {
    /// Counts a result. Only results in a row count: a failure of a failed part resets its counter, and so does a
    /// success of a part that passes.
    fn report(&mut self, outcome: &Outcome, config: &CheckConfig) {
        self.has_result = true;
        self.is_closing = matches!(outcome, Outcome::Closing(_));
        self.misses_server = matches!(outcome, Outcome::NoServer(_));
        self.is_presumed &= outcome.degree().is_some() && !config.reverse;
        (self.degree, self.doubts) = match outcome {
            Outcome::BadPage(_) => (Some(Degree::Page), config.fall.saturating_sub(1)),
            Outcome::Fail(_) if self.doubts > 0 => (self.degree, self.doubts - 1),
            _ => (outcome.degree().or(self.degree), 0),
        };

        self.counter = config.count(self.counter, outcome);

        self.message = match outcome {
            Outcome::Pass | Outcome::Answered(_) | Outcome::Number(_) => None,
            Outcome::Warn(text) => Some(Message { health: Health::Warn, text: text.clone() }),
            Outcome::Saturated(text) => Some(Message { health: Health::Saturated, text: text.clone() }),
            Outcome::Fail(text)
            | Outcome::BadPage(text)
            | Outcome::NoServer(text)
            | Outcome::Unanswered(text, _)
            | Outcome::Certain(text)
            | Outcome::Closing(text) => Some(Message { health: Health::Failed, text: text.clone() }),
        };
    }
}

impl CheckConfig {
    /// The counter of a part after this result.
    fn count(&self, counter: u32, outcome: &Outcome) -> u32 {
        match outcome {
            Outcome::Certain(_) | Outcome::Closing(_) => 0,
            _ if outcome.degree().is_some() && counter > self.rise => counter - 1,
            _ if outcome.degree().is_some() => 0,
            _ if counter + 1 >= self.rise => self.max_counter(),
            _ => counter + 1,
        }
    }

    /// A check with one part and the usual settings.
    #[must_use]
    pub fn new(name: &str, rise: u32, fall: u32, weight: i16) -> CheckConfig {
        let parts = vec![String::new()];
        CheckConfig {
            name: name.into(),
            parts,
            subjects: Vec::new(),
            rise,
            fall,
            weight,
            numeric: false,
            reverse: false,
            initial: Initial::default(),
        }
    }

    fn max_counter(&self) -> u32 {
        (self.rise + self.fall).saturating_sub(1)
    }
}
