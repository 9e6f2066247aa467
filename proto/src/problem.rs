//! Problems that an operator must fix. [`ProblemKind`] is the catalog of all of them.

mod catalog;

pub use catalog::{Code, ProblemKind, REMOVED, recover_command};
use serde::{Deserialize, Serialize};
use std::hash::Hasher;
use std::time::Duration;

/// Something that an operator must fix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// What is broken.
    pub text: String,
    /// Time since a node first noticed it. `None`: not known.
    pub age_ms: Option<u64>,
    /// What to do. `None`: the text says that.
    pub fix: Option<String>,
    /// Name of the node or VIP that has the problem. `None`: the cluster has it.
    #[serde(default)]
    pub subject: Option<String>,
    /// The kind of the problem, for programs. It stays the same in later releases.
    #[serde(default = "unknown_code")]
    pub code: String,
    /// Distinguishes problems with the same code and subject, such as two hooks that fail. Only the daemons know it.
    #[serde(skip)]
    pub instance: u64,
}

fn unknown_code() -> String {
    Problem::UNKNOWN.into()
}

/// Which nodes find a problem, and so how it is listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The text speaks for the node that reports it. So it begins with the names of these nodes, unless all report it.
    Reporter,
    /// The text names its subject, and is true whichever node reports it.
    Subject,
    /// Each node finds the problem itself. A report would only be late.
    Everywhere,
    /// Only `haclusterd doctor` or `check` finds it.
    Command,
}

/// What all problems with one code have in common.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Class {
    /// See [`Problem::code`].
    pub code: &'static str,
    /// Which nodes find them.
    pub scope: Scope,
    /// A younger problem is not shown, because it usually ends by itself.
    pub visible_after_ms: u64,
}

impl Problem {
    /// The code of a problem of which only the text is known.
    pub(crate) const UNKNOWN: &str = "unknown";

    /// A problem of which only the text is known.
    #[must_use]
    pub fn new(text: String) -> Problem {
        Problem { text, age_ms: None, fix: None, subject: None, code: unknown_code(), instance: 0 }
    }

    /// The same problem, which has lasted for this time.
    #[must_use]
    pub fn with_age(self, age: Duration) -> Problem {
        Problem { age_ms: age.as_millis().try_into().ok(), ..self }
    }

    /// Stays the same while the problem lasts. It does not depend on the wording.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{} {} {}", self.code, self.subject.as_deref().unwrap_or_default(), self.instance)
    }

    /// `None`: this release does not know the code.
    #[must_use]
    pub fn scope(&self) -> Option<Scope> {
        self.class().map(|class| class.scope)
    }

    /// Whether the problem has lasted long enough to be shown.
    #[must_use]
    pub fn is_visible(&self) -> bool {
        self.class().is_none_or(|class| self.age_ms.unwrap_or(0) >= class.visible_after_ms)
    }

    /// Whether it has this code.
    #[must_use]
    pub fn is(&self, code: Code) -> bool {
        self.code == code.as_str()
    }

    /// Whether it has one of these codes.
    #[must_use]
    pub fn is_any(&self, codes: &[Code]) -> bool {
        codes.iter().any(|code| self.is(*code))
    }

    fn class(&self) -> Option<&'static Class> {
        ProblemKind::CLASSES.iter().find(|class| class.code == self.code)
    }
}

/// Makes [`Problem::instance`] from names and error messages. Their numbers are ignored, because they may count seconds.
#[must_use]
pub(crate) fn instance(parts: &[String]) -> u64 {
    let mut hasher = siphasher::sip::SipHasher13::new();
    for part in parts {
        hasher.write(without_numbers(part).as_bytes());
        hasher.write(&[0]);
    }
    hasher.finish()
}

fn without_numbers(text: &str) -> String {
    text.split(' ').filter(|word| word.parse::<f64>().is_err()).collect()
}

#[cfg(test)]
mod reference;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_outlasts_changing_numbers_but_separates_subjects_and_instances() {
        let held = |node, seconds| Problem::from(ProblemKind::HeldDown { node, seconds }).id();
        assert_eq!(held("lb1", 9), held("lb1", 8));
        assert_ne!(held("lb1", 9), held("lb2", 9));
        let hook = |hook, error| Problem::from(ProblemKind::HookFails { hook, error }).id();
        assert_eq!(hook("chat", "silent for 5 s"), hook("chat", "silent for 6 s"));
        assert_ne!(hook("chat", "refused"), hook("pager", "refused"));
    }

    #[test]
    fn other_version_of_the_settings_is_only_a_problem_if_it_lasts() {
        let is_visible = |kind, ms| Problem::from(kind).with_age(Duration::from_millis(ms)).is_visible();
        let behind = ProblemKind::OtherSettings { node: "lb3", theirs: 0, ours: 1 };
        assert!(!is_visible(behind, 1999) && is_visible(behind, 2000));
        assert!(is_visible(ProblemKind::NoFence { why: "" }, 0));
    }

    #[test]
    fn kinds_with_one_code_have_one_scope_and_delay() {
        for one in ProblemKind::CLASSES {
            for other in ProblemKind::CLASSES.iter().filter(|other| other.code == one.code) {
                assert_eq!(
                    (one.scope, one.visible_after_ms),
                    (other.scope, other.visible_after_ms),
                    "{}",
                    one.code
                );
            }
        }
    }
}
