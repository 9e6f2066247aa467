//! Time limits that a pause of this host does not use up.
//!
//! The clock runs on while a virtual machine stands still. Afterwards, an ordinary timeout ends before the thread or
//! program that must answer has had a processor.

use std::pin::pin;
use std::time::Duration;
use tokio::time::error::Elapsed;

/// A limit consists of this many waits. A pause of any length ends only one of them.
const WAITS: u32 = 4;

/// Like [`tokio::time::timeout`], but a pause of the calling thread counts as a quarter of `limit` at most.
pub(crate) async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Result<T, Elapsed> {
    let mut future = pin!(future);
    for _ in 1..WAITS {
        if let Ok(output) = tokio::time::timeout(limit / WAITS, &mut future).await {
            return Ok(output);
        }
    }
    tokio::time::timeout(limit / WAITS, future).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, advance, sleep};

    const LIMIT: Duration = Duration::from_secs(2);

    #[tokio::test(start_paused = true)]
    async fn answer_after_a_pause_is_in_time() {
        let answer = async {
            advance(LIMIT * 10).await;
            sleep(LIMIT / 2).await;
        };
        assert_eq!(timeout(LIMIT, answer).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_pause_the_limit_applies() {
        let began = Instant::now();
        assert!(timeout(LIMIT, sleep(LIMIT * 2)).await.is_err());
        assert_eq!(began.elapsed(), LIMIT);
    }
}
