//! Counts the ARP and neighbor discovery packets of all sockets on an interface. A switch with ARP inspection shuts a port
//! down at more than 15 in a second. Packets that can wait ask for [`room`] first.

use crate::io::locked;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Packets in a second without a takeover. The answers of an owner to three observers must fit too.
const AT_REST: usize = 3;
/// Packets in a second for each address of a takeover.
const PER_ADDRESS: usize = 4;
/// The same for a small takeover as a whole. The kernel needs some packets too.
const MIN_IN_TAKEOVER: usize = 12;
const SWITCH_LIMIT: usize = 15;
const TAKEOVER_TIME: Duration = Duration::from_secs(7);
/// The probes of a silent voter, and the takeover after them, have left the window after this time.
const MAX_PAUSE_OF_TEST: Duration = Duration::from_millis(1300);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const WINDOW: Duration = Duration::from_secs(1);

static BUDGETS: Mutex<BTreeMap<u32, Budget>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Budget {
    sent: VecDeque<Instant>,
    /// The first announcements of addresses.
    takeovers: VecDeque<Instant>,
    /// When a takeover has last announced an address, or this node, one of two voters, has probed the silent other one.
    needed_at: Option<Instant>,
}

impl Budget {
    fn limit(&self) -> usize {
        match self.takeovers.len() {
            0 => AT_REST,
            addresses => (addresses * PER_ADDRESS).max(MIN_IN_TAKEOVER),
        }
    }

    /// Whether a takeover may need the whole budget, or has left no room in it.
    fn is_needed(&self, now: Instant) -> bool {
        let is_full = !self.takeovers.is_empty() && self.sent.len() >= self.limit();
        is_full || self.needed_at.is_some_and(|at| now - at < WINDOW)
    }
}

fn with_budget<T>(ifindex: u32, action: impl FnOnce(&mut Budget, Instant) -> T) -> T {
    let mut all = locked(&BUDGETS);
    let (budget, now) = (all.entry(ifindex).or_default(), Instant::now());
    for (times, span) in [(&mut budget.sent, WINDOW), (&mut budget.takeovers, TAKEOVER_TIME)] {
        times.drain(..times.partition_point(|at| now - *at >= span));
    }
    action(budget, now)
}

pub(super) fn note_sent(ifindex: u32, packets: usize) {
    with_budget(ifindex, |budget, now| budget.sent.extend(std::iter::repeat_n(now, packets)));
}

pub(super) fn note_takeover(ifindex: u32) {
    with_budget(ifindex, |budget, now| {
        // The probes before it have shown that the port takes more.
        if budget.takeovers.is_empty() && budget.sent.len() > SWITCH_LIMIT {
            budget.sent.clear();
        }
        budget.takeovers.push_back(now);
        budget.needed_at = Some(now);
    });
}

/// How many packets may be sent now.
pub(crate) fn room(ifindex: u32) -> usize {
    with_budget(ifindex, |budget, _| budget.limit().saturating_sub(budget.sent.len()))
}

pub(crate) fn note_suspicion(ifindex: u32) {
    with_budget(ifindex, |budget, now| budget.needed_at = Some(now));
}

/// The time for which one test may still wait for a takeover. The old owner's silence causes many tests just then.
pub(super) struct Patience(Duration);

impl Patience {
    pub(super) fn new() -> Patience {
        Patience(MAX_PAUSE_OF_TEST)
    }

    /// Waits while a takeover needs the budget. Call it before each packet.
    pub(super) async fn give_way(&mut self, ifindex: u32) {
        while !self.0.is_zero() && with_budget(ifindex, |budget, now| budget.is_needed(now)) {
            self.0 = self.0.saturating_sub(POLL_INTERVAL);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_wait_for_the_second_of_a_takeover_and_then_for_room() {
        let start = Instant::now();
        let mut budget = Budget { takeovers: [start].into(), needed_at: Some(start), ..Budget::default() };
        assert!(budget.is_needed(start + WINDOW / 2));

        let later = start + WINDOW * 2;
        budget.sent.extend([later; MIN_IN_TAKEOVER - 1]);
        assert!(!budget.is_needed(later));

        budget.sent.push_back(later);
        assert!(budget.is_needed(later));

        budget.takeovers.clear();
        assert!(!budget.is_needed(later));
    }
}
