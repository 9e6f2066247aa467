//! Limits the peers that a node dials at a time. If many nodes start together and each one dials all, their handshakes can
//! all time out.

use crate::io::locked;
use haclusterd_proto::NodeId;
use std::sync::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

const MAX_AT_ONCE: usize = 4;

pub(super) struct Turns {
    places: Semaphore,
    voters: Mutex<Vec<NodeId>>,
}

impl Turns {
    pub fn new() -> Turns {
        Turns { places: Semaphore::new(MAX_AT_ONCE), voters: Mutex::default() }
    }

    pub fn set_voters(&self, voters: &[NodeId]) {
        *locked(&self.voters) = voters.to_vec();
    }

    /// Returns when the node may be dialed. Its turn lasts until the result is dropped. Leases depend on voters, so these
    /// never wait, and neither does an unknown node.
    pub async fn wait(&self, node: Option<NodeId>) -> Option<SemaphorePermit<'_>> {
        if locked(&self.voters).contains(&node?) {
            return None;
        }
        self.places.acquire().await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn peers_that_do_not_answer_delay_no_voter() {
        let [voter, member] = [1, 2].map(|n| NodeId([n; 16]));
        let turns = Turns::new();
        turns.set_voters(&[voter]);
        let ask = |node| turns.wait(node).now_or_never();

        let mut running: Vec<_> = (0..MAX_AT_ONCE).map(|_| ask(Some(member)).unwrap()).collect();
        assert!(ask(Some(member)).is_none());
        assert!(ask(Some(voter)).is_some() && ask(None).is_some());

        running.pop();
        assert!(ask(Some(member)).is_some());
    }
}
