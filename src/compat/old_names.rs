//! Recognizes the sentences by which earlier releases gave the kind of a change, an event or a problem.

use haclusterd_proto::control::{EventKind, LoggedEvent};
use haclusterd_proto::document::Change;
use haclusterd_proto::problem::{self, Problem, Scope};
use std::collections::BTreeMap;

/// First byte of the messages in which a node of c6f502c reports single connections. They are ignored.
pub(crate) const TRACKED_CONNECTIONS: u8 = b'T';

/// Returns true for a change of the cluster settings by a release that did not mark its ID.
pub fn changes_settings(change: &Change) -> bool {
    change.text.starts_with("new cluster settings") || change.text.starts_with("VIP ")
}

/// The kind of an event, also if a release without kinds has noted it.
pub fn event_kind(event: &LoggedEvent) -> Option<EventKind> {
    event.kind.or(event.text.starts_with("a change is lost").then_some(EventKind::LostChange))
}

/// Gives each problem from a release without codes an ID: that of a problem with the same text, or one made of its text.
pub fn recognize<'a>(all: impl Iterator<Item = &'a mut Problem>, members: &[&str]) {
    let (old, new): (Vec<_>, Vec<_>) = all.partition(|problem| problem.code == Problem::UNKNOWN);
    let by_text: BTreeMap<String, &mut Problem> =
        new.into_iter().map(|problem| (problem.key(), problem)).collect();
    for problem in old {
        if let Some(same) = by_text.get(&problem.key()) {
            (problem.code, problem.subject, problem.instance) =
                (same.code.clone(), same.subject.clone(), same.instance);
        } else {
            problem.subject =
                problem.text.split(' ').next().filter(|word| members.contains(word)).map(str::to_owned);
            problem.instance = problem::instance(&[problem.key()]);
        }
    }
}

/// The scope of a problem, also if this release does not know its code.
pub fn scope(problem: &Problem) -> Scope {
    let names_subject = problem.subject.is_some() && !problem.text.contains("this node");
    problem.scope().unwrap_or(if names_subject { Scope::Subject } else { Scope::Reporter })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_change_is_recognized_by_its_kind_or_by_the_old_words() {
        let lost = Some(EventKind::LostChange);
        for (kind, text, expected) in [
            (lost, "any wording", lost),
            (None, "a change is lost, because other nodes have changed the cluster", lost),
            (None, "lb2: a change is lost", None),
        ] {
            let event = LoggedEvent { id: 1, unix_ms: 0, warning: true, text: text.into(), kind };
            assert_eq!(event_kind(&event), expected, "{text}");
        }
    }
}
