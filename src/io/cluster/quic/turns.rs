//! Limits the peers that a node dials at a time. If many nodes start together and each one dials all, their handshakes can
//! all time out.

use crate::io::locked;
use haclusterd_proto::NodeId;
use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

const MAX_AT_ONCE: usize = 4;
/// An attempt that takes longer goes on, but no longer delays others. Its peer is probably off.
const MAX_TURN: Duration = Duration::from_millis(250);

pub(super) struct Turns {
    places: Semaphore,
    voters: Mutex<Vec<NodeId>>,
}

impl Turns {
    pub(crate) fn new() -> Turns {
        Turns { places: Semaphore::new(MAX_AT_ONCE), voters: Mutex::default() }
    }

    pub(crate) fn set_voters(&self, voters: &[NodeId]) {
        *locked(&self.voters) = voters.to_vec();
    }

    /// Runs `dial` when it is the node's turn. Leases depend on voters, so these never wait, and neither does an unknown node.
    pub(crate) async fn run<T>(&self, node: Option<NodeId>, dial: impl Future<Output = T>) -> T {
        if node.is_none_or(|node| locked(&self.voters).contains(&node)) {
            return dial.await;
        }

        let mut dial = pin!(dial);
        let place = self.places.acquire().await;
        if let Ok(result) = timeout(MAX_TURN, &mut dial).await {
            return result;
        }

        drop(place);
        dial.await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::{join, join_all};
    use tokio::time::{Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn peers_that_do_not_answer_only_delay_members_and_not_for_long() {
        let [voter, member] = [1, 2].map(|n| NodeId([n; 16]));
        let turns = Turns::new();
        turns.set_voters(&[voter]);

        let began = Instant::now();
        let dead = (0..MAX_AT_ONCE).map(|_| turns.run(Some(member), sleep(MAX_TURN * 8)));
        let alive = [Some(voter), None, Some(member)].map(|node| turns.run(node, async { began.elapsed() }));
        let (_, waits) = join(join_all(dead), join_all(alive)).await;

        assert_eq!(waits, [Duration::ZERO, Duration::ZERO, MAX_TURN]);
    }
}
