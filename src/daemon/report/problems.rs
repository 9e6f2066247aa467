//! Makes one list of the problems of all nodes, and notes since when each one exists.

use haclusterd_proto::problem::{Problem, Scope};
use std::collections::BTreeMap;
use std::time::Instant;

/// When each present problem was first seen.
#[derive(Default)]
pub(in crate::daemon) struct ProblemAges(BTreeMap<String, Instant>);

impl ProblemAges {
    /// Adds the ages that are missing, and forgets the problems that are gone.
    pub(crate) fn fill(&mut self, problems: &mut [Problem]) {
        let known = std::mem::take(&mut self.0);
        for problem in problems.iter_mut().filter(|problem| problem.age_ms.is_none()) {
            let since = known.get(&problem.id()).copied().unwrap_or_else(Instant::now);
            problem.age_ms = since.elapsed().as_millis().try_into().ok();
            self.0.insert(problem.id(), since);
        }
    }
}

/// A daemon finds the problems that are older than itself within this time.
const DISCOVERY_MS: u64 = 15_000;

/// For each problem that began before this daemon, by how many milliseconds. Only other nodes know that.
#[derive(Default)]
pub(in crate::daemon) struct InheritedAges(BTreeMap<String, u64>);

impl InheritedAges {
    /// `reported` returns the greatest age that another node gives for a [`Problem::id`].
    pub(crate) fn extend(
        &mut self,
        problems: &mut [Problem],
        uptime_ms: u64,
        reported: impl Fn(&str) -> Option<u64>,
    ) {
        let known = std::mem::take(&mut self.0);
        for problem in problems {
            let id = problem.id();
            let mut lead_ms = known.get(&id).copied();
            if uptime_ms < DISCOVERY_MS {
                lead_ms = lead_ms.max(reported(&id).and_then(|age| age.checked_sub(uptime_ms)));
            }
            if let Some(lead_ms) = lead_ms {
                problem.age_ms = problem.age_ms.max(Some(lead_ms.saturating_add(uptime_ms)));
                self.0.insert(id, lead_ms);
            }
        }
    }
}

/// Lists each problem once, with its greatest age. It begins with the nodes that report it, if its scope says so.
/// `reports`: each node's name and problems, by name.
pub(in crate::daemon) fn merge(reports: &[(&str, Vec<Problem>)]) -> Vec<Problem> {
    let mut merged: Vec<(Problem, Vec<&str>)> = Vec::new();
    let mut positions = BTreeMap::new();
    for (name, problems) in reports {
        for problem in problems {
            let at = *positions.entry(problem.id()).or_insert(merged.len());
            if at == merged.len() {
                merged.push((problem.clone(), Vec::new()));
            }
            let (first, names) = &mut merged[at];
            first.age_ms = first.age_ms.max(problem.age_ms);
            if names.last() != Some(name) {
                names.push(name);
            }
        }
    }
    for (problem, names) in &mut merged {
        if names.len() < reports.len() && scope(problem) == Scope::Reporter {
            problem.text = format!("{}: {}", names.join(", "), problem.text);
        }
        if let (None, [only]) = (&problem.subject, &names[..]) {
            problem.subject = Some((*only).to_owned());
        }
    }
    merged.into_iter().map(|(problem, _)| problem).collect()
}

/// The scope of a problem, also if only another release knows its code.
fn scope(problem: &Problem) -> Scope {
    let names_subject = problem.subject.is_some() && !problem.text.contains("this node");
    problem.scope().unwrap_or(if names_subject { Scope::Subject } else { Scope::Reporter })
}

#[cfg(test)]
mod tests {
    use super::*;
    use haclusterd_proto::problem::ProblemKind;

    const NO_FENCE: ProblemKind = ProblemKind::NoFence { why: "no nftables" };
    const HOOK: ProblemKind = ProblemKind::HookFails { hook: "a", error: "refused" };

    fn merged([one, two, three]: [Vec<Problem>; 3]) -> Vec<Problem> {
        merge(&[("lb1", one), ("lb2", two), ("lb3", three)])
    }

    #[test]
    fn problem_is_listed_once_with_the_nodes_that_have_it() {
        let aged = |kind: ProblemKind, age_ms| Problem { age_ms: Some(age_ms), ..kind.into() };
        let held = |seconds| ProblemKind::HeldDown { node: "lb3", seconds };
        let all = merged([
            vec![aged(NO_FENCE, 1), aged(held(9), 2)],
            vec![aged(NO_FENCE, 5), aged(HOOK, 3), aged(held(8), 1)],
            vec![aged(NO_FENCE, 2), aged(HOOK, 7)],
        ]);
        let hook = Problem { text: format!("lb2, lb3: {}", HOOK.text()), ..aged(HOOK, 7) };
        assert_eq!(all, [aged(NO_FENCE, 5), aged(held(9), 2), hook]);
    }

    #[test]
    fn age_from_before_the_start_lasts_as_long_as_its_problem() {
        let mut ages = InheritedAges::default();
        let mut age = |kind: ProblemKind, uptime_ms, reported| {
            let mut problems = [Problem { age_ms: Some(5), ..kind.into() }];
            ages.extend(&mut problems, uptime_ms, |_| reported);
            problems[0].age_ms.unwrap()
        };
        assert_eq!(age(HOOK, 1000, Some(60_000)), 60_000);
        assert_eq!(age(HOOK, 21_000, None), 80_000);
        assert_eq!(age(NO_FENCE, 22_000, None), 5);
        assert_eq!(age(HOOK, 23_000, Some(82_000)), 5);
    }

    #[test]
    fn wording_does_not_matter() {
        let reworded = Problem { text: "lb1 other words".into(), ..HOOK.into() };
        assert_eq!(merged([vec![HOOK.into()], vec![reworded], vec![HOOK.into()]]), [HOOK.into()]);
    }
}
