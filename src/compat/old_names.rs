//! Recognizes the sentences by which earlier releases gave the kind of a change, an event or a problem.

use haclusterd_proto::problem::{self, Problem, Scope};
use std::collections::BTreeMap;

/// First byte of the messages in which a node of c6f502c reports single connections. They are ignored.
pub(crate) const TRACKED_CONNECTIONS: u8 = b'T';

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
