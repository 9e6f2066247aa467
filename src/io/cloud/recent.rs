//! Lets all addresses of a node share a request that asks the same.

use super::Result;
use crate::engine::time::Instant;
use crate::io::locked;
use crate::io::sys::clock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// An answer still counts if its request began this long before.
const MAX_AGE: Duration = Duration::from_millis(250);

struct Answer<T> {
    began: Instant,
    ended: Instant,
    result: Result<T>,
}

type Slot<T> = Arc<tokio::sync::Mutex<Option<Answer<T>>>>;

/// The latest answers, by their requests.
pub(super) struct Recent<T> {
    slots: Mutex<BTreeMap<String, Slot<T>>>,
    /// Answers to requests that began earlier are outdated.
    changed_at: Mutex<Instant>,
}

impl<T> Default for Recent<T> {
    fn default() -> Recent<T> {
        Recent { slots: Mutex::default(), changed_at: Mutex::default() }
    }
}

impl<T: Clone> Recent<T> {
    /// Runs `request`, unless one with the same key is under way or has just succeeded.
    pub(crate) async fn get(&self, key: &str, request: impl Future<Output = Result<T>>) -> Result<T> {
        let (asked, changed_at) = (clock::now(), *locked(&self.changed_at));
        let counts = |answer: &Answer<T>| match answer.result {
            Ok(_) => asked.since(answer.began) <= MAX_AGE && answer.began >= changed_at,
            Err(_) => answer.ended >= asked,
        };
        let slot = {
            let mut slots = locked(&self.slots);
            let is_needed = |slot: &Slot<T>| {
                Arc::strong_count(slot) > 1 || slot.try_lock().is_ok_and(|it| it.as_ref().is_some_and(counts))
            };
            slots.retain(|_, slot| is_needed(slot));
            slots.entry(key.to_owned()).or_default().clone()
        };
        let mut slot = slot.lock().await;
        if let Some(answer) = slot.as_ref().filter(|answer| counts(answer)) {
            return answer.result.clone();
        }
        let began = clock::now();
        let result = request.await;
        *slot = Some(Answer { began, ended: clock::now(), result: result.clone() });
        result
    }

    /// Called when this node has changed something.
    pub(crate) fn forget(&self) {
        *locked(&self.changed_at) = clock::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test]
    async fn answer_is_shared_until_something_changes_and_a_failure_only_while_it_is_awaited() {
        let (recent, count) = (Recent::default(), Cell::new(0));
        let get = async |key: &str, result: Result<()>| {
            let request = async {
                count.set(count.get() + 1);
                tokio::time::sleep(Duration::from_millis(2)).await;
                result
            };
            recent.get(key, request).await
        };
        let _ = tokio::join!(get("a", Ok(())), get("a", Ok(())), get("b", Ok(())));
        assert_eq!(count.take(), 2);
        recent.forget();
        let (_, second) = tokio::join!(get("a", Err("down".into())), get("a", Ok(())));
        assert_eq!((second, count.take()), (Err("down".into()), 1));
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert_eq!(get("a", Ok(())).await, Ok(()));
    }
}
