//! Checks as configured, and their results.

use haclusterd_proto::control::Degree;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The part of a check of nginx that tests the disks of its logs.
pub const LOGS_PART: &str = "logs";

/// A check, as configured.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckConfig {
    /// The name in logs and commands. Results are assigned by it.
    pub name: String,
    /// The parts that are counted separately: at least one. The name of an only part may be empty.
    pub parts: Vec<String>,
    /// Number of successes in a row after which a failed part passes again.
    pub rise: u32,
    /// Number of failures in a row after which a part has failed.
    pub fall: u32,
    /// Effect on the priority. Positive: added while the check passes. Negative: added while it fails. 0: the node is
    /// ineligible while it fails. If the check is numeric, each result is multiplied by it.
    pub weight: i16,
    /// The results are numbers. Before the first one, the number is 0.
    pub numeric: bool,
    /// A success counts as a failure, and a failure as a success. A number counts with the opposite sign.
    pub reverse: bool,
    /// The state before the first result.
    pub initial: Initial,
    /// What each part tests. Without an entry, that is [`Subject::Other`].
    #[serde(default)]
    pub subjects: Vec<Subject>,
}

/// What a check tests. Up to [`Subject::Network`], the results of a greater one say more about whether clients get an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    /// A disk, a file, a process, or whatever a script tests.
    Other,
    /// A port, which may belong to the service or to something behind it.
    Port,
    /// The service itself.
    Nginx,
    /// The way to the clients.
    Network,
    /// The process of a web server or proxy. It counts like [`Subject::Other`], but for a VIP without ports, its absence is an outage.
    ServerProcess,
}

/// The state of a check before its first result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Initial {
    /// Unknown: with weight 0, the node is ineligible until the first result, which decides at once.
    #[default]
    Undecided,
    /// Passes, until there are `fall` failures.
    Up,
    /// Fails, until there are `rise` successes.
    Down,
}

/// A result of a check, or of one of its parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// A success.
    Pass,
    /// Passes, but an operator should look at the cause.
    Warn(String),
    /// Passes, but the service is at its limit and cannot take more.
    Saturated(String),
    /// A number, which is multiplied by the weight and added to the priority.
    Number(i32),
    /// A failure, which counts towards `fall`.
    #[serde(alias = "Silent")] // in journals of 0.6.0
    Fail(String),
    /// A failure that counts at once, because it is certain: for example, the process has exited or the disk is full.
    Certain(String),
    /// A failure, which counts towards `fall`. The service is there, but its page is slow or wrong.
    BadPage(String),
    /// Like `Certain`, but the service still serves the connections that it has.
    Closing(String),
    /// Like `Fail`, for a script that only asks whether a known server runs. The daemon does not find that server either.
    NoServer(String),
    /// Like `Pass`, for a gateway that was asked by ARP this long ago.
    Answered(Duration),
    /// Like `Fail`, for a gateway that was asked by ARP this long ago. It may be away for all nodes (G11).
    Unanswered(String, Duration),
}

impl Outcome {
    /// `None`: it is not a failure.
    #[must_use]
    pub fn degree(&self) -> Option<Degree> {
        match self {
            Outcome::Fail(_)
            | Outcome::Certain(_)
            | Outcome::Closing(_)
            | Outcome::NoServer(_)
            | Outcome::Unanswered(..) => Some(Degree::Down),
            Outcome::BadPage(_) => Some(Degree::Page),
            Outcome::Pass
            | Outcome::Answered(_)
            | Outcome::Warn(_)
            | Outcome::Saturated(_)
            | Outcome::Number(_) => None,
        }
    }
}

/// A check that counts for one virtual router. `weight` and `reverse` replace the check's own values, if they are
/// given.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Track {
    /// The check's name.
    pub check: String,
    /// See [`CheckConfig::weight`]. `None`: the check's own value counts.
    pub weight: Option<i16>,
    /// See [`CheckConfig::reverse`]. `None`: the check's own value counts.
    pub reverse: Option<bool>,
}
