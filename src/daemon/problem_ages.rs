//! Notes since when each problem of the cluster exists.

use haclusterd_proto::summary::Problem;
use std::collections::BTreeMap;
use std::time::Instant;

/// When each present problem was first seen.
#[derive(Default)]
pub(super) struct ProblemAges(BTreeMap<String, Instant>);

impl ProblemAges {
    /// Adds the ages that are missing, and forgets the problems that are gone.
    pub fn fill(&mut self, problems: &mut [Problem]) {
        let known = std::mem::take(&mut self.0);
        for problem in problems.iter_mut().filter(|problem| problem.age_ms.is_none()) {
            // A text may count down seconds.
            let key: String = problem.text.split(' ').filter(|word| word.parse::<f64>().is_err()).collect();
            let since = known.get(&key).copied().unwrap_or_else(Instant::now);
            problem.age_ms = since.elapsed().as_millis().try_into().ok();
            self.0.insert(key, since);
        }
    }
}
