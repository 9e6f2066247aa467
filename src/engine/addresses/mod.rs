//! The addresses of one VIP on this host: when to add, renew, announce and remove them.
//!
//! The states are Absent -> Adding -> Held -> Quiesce -> Removing -> Absent. After each action, the engine waits for
//! the kernel's answer. So an address is never announced before it is there, and a lease is never released while the
//! address is still there.

pub mod acks;

use crate::time::Instant;
use serde::Serialize;
use std::time::Duration;

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Times of the announcements after the first one: a few close together in case one is lost, then one each second,
/// because neighbors ignore changes for about a second (Linux: `locktime`).
const ANNOUNCEMENT_TIMES: [Duration; 9] =
    [ms(5), ms(20), ms(50), ms(120), ms(1000), ms(2000), ms(3000), ms(4000), ms(5000)];
/// Times of the verify pings after the first one. Each neighbor is asked until it answers. The last time is the end:
/// missing answers are then no longer waited for. The early ones may find no room in the budget for ARP.
const VERIFY_TIMES: [Duration; 16] = [
    ms(5),
    ms(10),
    ms(20),
    ms(40),
    ms(80),
    ms(1000),
    ms(1500),
    ms(2000),
    ms(2500),
    ms(3000),
    ms(3500),
    ms(4000),
    ms(4500),
    ms(5000),
    ms(5500),
    ms(6000),
];
/// Delay before a failed kernel request is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Minimum time by which the fence is extended. It counts in jiffies of the kernel, so less would have no effect.
pub(crate) const FENCE_STEP: Duration = Duration::from_millis(4);
/// Time between refusing new connections and removing the address, in which requests can finish. Most take less. If
/// it were longer, more new connections would fail, and each client only tries again after a second.
const QUIESCE_DURATION: Duration = Duration::from_micros(500);
/// Delay before an address that another program has removed is added again, so that the two do not change it as fast
/// as they can.
const READD_DELAY: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
enum State {
    Absent,
    /// Another program removed an address. Other addresses of the VIP may still be there.
    Lost {
        readd_at: Instant,
    },
    /// The kernel has not confirmed the addresses yet.
    Adding,
    /// The addresses are on this host.
    Held {
        announcing: Schedule,
        verifying: Schedule,
        refresh_at: Instant,
    },
    /// New connections are refused until the addresses are removed.
    Quiesce {
        remove_at: Instant,
    },
    /// The kernel has not confirmed the removal yet.
    Removing {
        /// When the removal is requested again. `None`: the kernel is working on it.
        retry_at: Option<Instant>,
        /// The kernel does not remove them, but the fence drops all their packets.
        silent: bool,
    },
}

/// Target state of the addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// On this host until then.
    Held(Instant),
    /// Removed, as soon as requests have had a moment to finish.
    Quiesce,
    /// Removed at once.
    Gone,
}

/// Repeated messages, the first one at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
struct Schedule {
    /// Number of messages sent.
    done: usize,
    /// When the next message is due. `None`: there is none.
    next: Option<Instant>,
}

/// The state of one VIP's addresses on this host.
#[derive(Clone, Debug, Serialize)]
pub struct VipAddresses {
    state: State,
    /// Interval between later announcements. Zero: there are none.
    refresh: Duration,
    /// Until when the fence lets the packets pass, as last requested.
    fence_until: Instant,
    /// The lease has become shorter, so the kernel must get the new end of the addresses at once.
    shortened: bool,
    /// The kernel's last answer was an error, so the next renewal is urgent.
    #[serde(skip)] // only the time of that renewal depends on it
    has_failed: bool,
}

/// What must be done with the addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressAction {
    /// Add the addresses, or set a new end. The kernel removes them at `until` unless that is extended.
    Install {
        /// When the kernel must remove the addresses.
        until: Instant,
    },
    /// Let the fence pass the packets until then.
    Extend {
        /// When the fence must drop the packets.
        until: Instant,
    },
    /// Refuse new connections.
    Quiesce,
    /// Remove the addresses.
    Remove,
    /// Remove the addresses, but continue to serve their connections until then.
    Finish {
        /// When the fence must drop their packets.
        until: Instant,
    },
    /// Announce the addresses to all hosts of the network.
    Announce,
    /// Repeat that, once the network has room for it.
    AnnounceAgain,
    /// Ask individual neighbors whether they know the new place of the VIP.
    Verify(Verify),
}

impl AddressAction {
    /// Whether neighbors learn from it that the VIP is on this host.
    pub(crate) fn draws_clients(self) -> bool {
        matches!(self, AddressAction::Announce | AddressAction::AnnounceAgain | AddressAction::Verify(_))
    }
}

/// A verify ping asks a neighbor for its hardware address, with the VIP as the sender. The neighbor's answer shows
/// that it knows where the VIP is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Verify {
    /// Ask the gateways and other neighbors for the first time.
    Begin,
    /// Ask the neighbors that have not answered yet.
    Again,
    /// Stop waiting for answers.
    End,
}

impl VipAddresses {
    /// `refresh`: interval between two announcements while the addresses are on this host. Zero turns them off.
    #[must_use]
    pub fn new(refresh: Duration) -> VipAddresses {
        VipAddresses {
            state: State::Absent,
            refresh,
            fence_until: Instant::default(),
            shortened: false,
            has_failed: false,
        }
    }

    /// The interval between two announcements.
    #[must_use]
    pub(crate) fn refresh(&self) -> Duration {
        self.refresh
    }

    /// Changes the interval between two announcements.
    pub(crate) fn set_refresh(&mut self, refresh: Duration) {
        self.refresh = refresh;
    }

    /// Returns true if no address is on this host.
    #[must_use]
    pub(crate) fn is_absent(&self) -> bool {
        self.state == State::Absent
    }

    /// Returns true if this host does not answer for the addresses, so that another node may own the VIP.
    #[must_use]
    pub(crate) fn is_silent(&self) -> bool {
        self.is_absent() || self.is_stuck()
    }

    /// Returns true if the addresses could not be removed, and the fence drops their packets.
    #[must_use]
    pub(crate) fn is_stuck(&self) -> bool {
        matches!(self.state, State::Removing { silent: true, .. })
    }

    /// Returns true if the addresses are on this host.
    #[must_use]
    pub(crate) fn is_held(&self) -> bool {
        matches!(self.state, State::Held { .. })
    }

    /// Returns true if the kernel has not confirmed the addresses yet.
    #[must_use]
    pub(crate) fn is_adding(&self) -> bool {
        self.state == State::Adding
    }

    /// Returns what must be done now to reach the target state. `renew`: interval at which the end of the addresses
    /// is extended.
    pub fn follow(&mut self, target: Target, renew: Duration, now: Instant) -> Vec<AddressAction> {
        match (&mut self.state, target) {
            (State::Absent, Target::Held(until)) => self.add(until),
            (State::Lost { readd_at }, Target::Held(until)) if *readd_at <= now => self.add(until),
            // The kernel is slow: the lease has been renewed before the addresses are there.
            (State::Adding, Target::Held(until)) if until >= self.fence_until + FENCE_STEP => {
                self.fence_until = until;
                vec![AddressAction::Extend { until }]
            }
            (State::Held { announcing, verifying, refresh_at }, Target::Held(until)) => {
                let mut actions = Vec::new();
                if *refresh_at <= now || std::mem::take(&mut self.shortened) {
                    *refresh_at = now + renew;
                    self.fence_until = until;
                    actions.push(AddressAction::Install { until });
                } else if until >= self.fence_until + FENCE_STEP {
                    self.fence_until = until;
                    actions.push(AddressAction::Extend { until });
                }
                let refresh = (!self.refresh.is_zero()).then_some(self.refresh);
                if announcing.is_due(&ANNOUNCEMENT_TIMES, refresh, now) {
                    actions.push(if announcing.done == 1 {
                        AddressAction::Announce
                    } else {
                        AddressAction::AnnounceAgain
                    });
                }
                if verifying.is_due(&VERIFY_TIMES, None, now) {
                    actions.push(AddressAction::Verify(match verifying {
                        Schedule { done: 1, .. } => Verify::Begin,
                        Schedule { next: Some(_), .. } => Verify::Again,
                        Schedule { next: None, .. } => Verify::End,
                    }));
                }
                actions
            }
            (State::Held { .. }, Target::Quiesce) => {
                self.state = State::Quiesce { remove_at: now + QUIESCE_DURATION };
                vec![AddressAction::Quiesce]
            }
            (State::Quiesce { remove_at }, Target::Quiesce) if now < *remove_at => Vec::new(),
            (State::Quiesce { .. }, _)
            | (State::Lost { .. } | State::Adding | State::Held { .. }, Target::Quiesce | Target::Gone) => {
                self.state = State::Removing { retry_at: None, silent: false };
                vec![AddressAction::Remove]
            }
            (State::Removing { retry_at, .. }, _) if retry_at.is_some_and(|at| at <= now) => {
                *retry_at = None;
                vec![AddressAction::Remove]
            }
            _ => Vec::new(),
        }
    }

    fn add(&mut self, until: Instant) -> Vec<AddressAction> {
        self.state = State::Adding;
        self.fence_until = until;
        vec![AddressAction::Install { until }]
    }

    /// Notes that the fence has been extended for all VIPs at once. Returns false if the addresses are not on this
    /// host.
    pub(crate) fn prolong(&mut self, until: Instant) -> bool {
        let there = matches!(self.state, State::Held { .. } | State::Adding);
        if there {
            self.fence_until = self.fence_until.max(until);
        }
        there
    }

    /// Notes that the lease has become shorter: the kernel must get the new end of the addresses at once.
    pub(crate) fn shorten(&mut self) {
        self.shortened = true;
    }

    /// Makes the next renewal of the addresses due.
    pub(crate) fn renew_now(&mut self, now: Instant) {
        if let State::Held { refresh_at, .. } = &mut self.state {
            *refresh_at = now;
        }
    }

    /// Processes the kernel's answer to [`AddressAction::Install`]. Returns true if the addresses have just been
    /// added.
    pub fn installed(&mut self, ok: bool, renew: Duration, now: Instant) -> bool {
        self.has_failed = !ok;
        match (&self.state, ok) {
            (State::Adding, true) => {
                let (first, refresh_at) = (Schedule::begin(now), now + renew);
                self.state = State::Held { announcing: first, verifying: first, refresh_at };
                true
            }
            // Some of the addresses may have been added.
            (State::Adding, false) => {
                self.state = State::Removing { retry_at: Some(now), silent: false };
                false
            }
            // The addresses stay until the end that the kernel knows. Until then, there is time to try again.
            (State::Held { .. }, false) => {
                if let State::Held { refresh_at, .. } = &mut self.state {
                    *refresh_at = now + RETRY_DELAY;
                }
                false
            }
            _ => false,
        }
    }

    /// Processes the kernel's answer to [`AddressAction::Remove`].
    pub(crate) fn removed(&mut self, ok: bool, now: Instant) {
        if let State::Removing { retry_at, .. } = &mut self.state {
            match ok {
                true => self.state = State::Absent,
                false => *retry_at = Some(now + RETRY_DELAY),
            }
        }
    }

    /// Notes that the fence drops the packets of addresses that could not be removed.
    pub(crate) fn silenced(&mut self) {
        if let State::Removing { silent, .. } = &mut self.state {
            *silent = true;
        }
    }

    /// Notes that another program has removed an address. Returns true if it must be added again.
    pub(crate) fn lost(&mut self, now: Instant) -> bool {
        let held = self.is_held();
        if held {
            self.state = State::Lost { readd_at: now + READD_DELAY };
        }
        held
    }

    /// Removes addresses that the previous incarnation has left on this host.
    pub(crate) fn discard(&mut self, now: Instant) {
        self.state = State::Removing { retry_at: Some(now), silent: false };
    }

    /// Delays the further announcements and questions to neighbors.
    pub(crate) fn delay_repetitions(&mut self, delay: Duration) {
        if let State::Held { announcing, verifying, .. } = &mut self.state {
            announcing.next = announcing.next.map(|at| at + delay);
            verifying.next = verifying.next.map(|at| at + delay);
        }
    }

    /// Starts the announcements again: after the link has returned, or after a conflict.
    pub(crate) fn announce_again(&mut self, now: Instant) {
        if let State::Held { announcing, verifying, .. } = &mut self.state {
            (*announcing, *verifying) = (Schedule::begin(now), Schedule::begin(now));
        }
    }

    /// Like [`VipAddresses::announce_again`], for a cause that may go on for ever. All these announcements count as repetitions,
    /// which wait for the budget for ARP.
    pub(crate) fn repeat_announcements(&mut self, now: Instant) {
        if let State::Held { announcing, .. } = &mut self.state {
            *announcing = Schedule { done: announcing.done.min(1), next: Some(now) };
        }
    }

    /// Starts the announcements again, once the kernel has had time to apply a new configuration.
    pub(crate) fn announce_soon(&mut self, now: Instant) {
        self.announce_again(now + ANNOUNCEMENT_TIMES[0]);
    }

    /// When [`VipAddresses::follow`] must be called again, if nothing changes.
    #[must_use]
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.next_step().into_iter().chain(self.next_renewal()).min()
    }

    /// When the lifetime of the addresses must be extended. `None`: they are not on this host.
    #[must_use]
    pub(crate) fn next_renewal(&self) -> Option<Instant> {
        match self.state {
            State::Held { refresh_at, .. } => Some(refresh_at),
            _ => None,
        }
    }

    /// Like [`VipAddresses::deadline`], but without regular renewals.
    #[must_use]
    pub(crate) fn next_step(&self) -> Option<Instant> {
        match self.state {
            State::Held { announcing, verifying, refresh_at } => announcing
                .next
                .into_iter()
                .chain(verifying.next)
                .chain(self.has_failed.then_some(refresh_at))
                .min(),
            State::Removing { retry_at, .. } => retry_at,
            State::Lost { readd_at } => Some(readd_at),
            State::Quiesce { remove_at } => Some(remove_at),
            State::Absent | State::Adding => None,
        }
    }
}

impl Schedule {
    fn begin(now: Instant) -> Schedule {
        Schedule { done: 0, next: Some(now) }
    }

    /// Returns true if a message is due now, and counts it as sent.
    ///
    /// `times`: when the messages after the first one are due, counted from the first. `after`: interval of all later
    /// ones. `None`: there are none.
    fn is_due(&mut self, times: &[Duration], after: Option<Duration>, now: Instant) -> bool {
        let due = self.next.is_some_and(|at| at <= now);
        if due {
            let last = self.done.checked_sub(1).and_then(|last| times.get(last)).copied().unwrap_or_default();
            let delay = times.get(self.done).map(|next| next.saturating_sub(last)).or(after);
            self.next = delay.map(|delay| now + delay);
            self.done += 1;
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RENEW: Duration = Duration::from_millis(250);
    const END: Instant = Instant::from_micros(u64::MAX);

    fn at(ms: u64) -> Instant {
        Instant::from_micros(ms * 1000)
    }

    fn held(refresh: Duration) -> VipAddresses {
        let mut vip = VipAddresses::new(refresh);
        assert_eq!(vip.follow(Target::Held(END), RENEW, at(0)), [AddressAction::Install { until: END }]);
        assert!(vip.installed(true, RENEW, at(0)));
        vip
    }

    /// Milliseconds of every announcement until `end`.
    fn announcements(vip: &mut VipAddresses, end: u64) -> Vec<u64> {
        let announces = |vip: &mut VipAddresses, ms| {
            vip.follow(Target::Held(END), RENEW, at(ms))
                .iter()
                .any(|it| matches!(it, AddressAction::Announce | AddressAction::AnnounceAgain))
        };
        (0..end).filter(|ms| announces(vip, *ms)).collect()
    }

    #[test]
    fn announcements_come_close_together_then_each_second_then_at_their_interval() {
        let mut vip = held(Duration::from_secs(30));
        assert_eq!(
            announcements(&mut vip, 70_000),
            [0, 5, 20, 50, 120, 1000, 2000, 3000, 4000, 5000, 35_000, 65_000]
        );
        assert_eq!(announcements(&mut held(Duration::ZERO), 60_000).len(), 10);
    }

    #[test]
    fn neighbors_are_asked_for_five_seconds_and_have_one_more_to_answer() {
        let mut vip = held(Duration::from_secs(30));
        let mut verified = Vec::new();
        for ms in 0..20_000 {
            let actions = vip.follow(Target::Held(END), RENEW, at(ms));
            verified.extend(actions.into_iter().filter_map(|action| match action {
                AddressAction::Verify(what) => Some((ms, what)),
                _ => None,
            }));
        }
        let again =
            [5, 10, 20, 40, 80].into_iter().chain((1000..6000).step_by(500)).map(|ms| (ms, Verify::Again));
        let all: Vec<_> =
            [(0, Verify::Begin)].into_iter().chain(again).chain([(6000, Verify::End)]).collect();
        assert_eq!(verified, all);
        vip.announce_again(at(20_000));
        assert!(
            vip.follow(Target::Held(END), RENEW, at(20_000)).contains(&AddressAction::Verify(Verify::Begin))
        );
    }

    #[test]
    fn no_neighbor_is_asked_after_the_vip_has_gone() {
        let mut vip = held(Duration::ZERO);
        let actions: Vec<_> = (1..20_000).flat_map(|ms| vip.follow(Target::Gone, RENEW, at(ms))).collect();
        assert_eq!(actions, [AddressAction::Remove]);
    }

    #[test]
    fn nothing_is_announced_before_the_kernel_has_the_address() {
        let mut vip = VipAddresses::new(Duration::ZERO);
        vip.follow(Target::Held(at(500)), RENEW, at(0));
        assert_eq!(vip.follow(Target::Held(at(501)), RENEW, at(1)), []);
        assert_eq!(
            vip.follow(Target::Held(at(550)), RENEW, at(50)),
            [AddressAction::Extend { until: at(550) }],
            "the kernel is slow"
        );
    }

    #[test]
    fn a_removal_is_repeated_until_the_kernel_confirms_it() {
        let mut vip = held(Duration::ZERO);
        assert_eq!(vip.follow(Target::Gone, RENEW, at(1)), [AddressAction::Remove]);
        vip.removed(false, at(1));
        assert_eq!(vip.follow(Target::Gone, RENEW, at(2)), []);
        assert_eq!(vip.follow(Target::Gone, RENEW, at(101)), [AddressAction::Remove]);
        vip.removed(true, at(101));
        assert!(vip.is_absent());
    }

    #[test]
    fn requests_have_time_to_finish() {
        let mut vip = held(Duration::ZERO);
        let mut quit = |micros| vip.follow(Target::Quiesce, RENEW, Instant::from_micros(micros));
        assert_eq!(quit(1000), [AddressAction::Quiesce]);
        assert_eq!((quit(1000), quit(1499)), (vec![], vec![]));
        assert_eq!(quit(1500), [AddressAction::Remove]);
        let mut vip = held(Duration::ZERO);
        vip.follow(Target::Quiesce, RENEW, at(1));
        assert_eq!(vip.follow(Target::Gone, RENEW, at(1)), [AddressAction::Remove], "its lease has ended");
    }

    #[test]
    fn removed_address_is_added_again() {
        let mut vip = held(Duration::ZERO);
        assert!(vip.lost(at(10)));
        assert_eq!(vip.follow(Target::Held(END), RENEW, at(10)), []);
        assert_eq!(vip.follow(Target::Held(END), RENEW, at(30)), [AddressAction::Install { until: END }]);
    }

    #[test]
    fn other_addresses_are_still_removed_after_one_was_lost() {
        let mut vip = held(Duration::ZERO);
        vip.lost(at(10));
        assert!(!vip.is_absent());
        assert_eq!(vip.follow(Target::Gone, RENEW, at(11)), [AddressAction::Remove]);
    }

    #[test]
    fn failed_renewal_is_repeated() {
        let mut vip = held(Duration::ZERO);
        vip.installed(false, RENEW, at(10));
        assert!(vip.is_held());
        assert!(
            vip.follow(Target::Held(END), RENEW, at(110)).contains(&AddressAction::Install { until: END })
        );
    }

    #[test]
    fn fence_follows_the_lease_between_two_renewals_of_the_addresses() {
        let mut vip = VipAddresses::new(Duration::ZERO);
        vip.follow(Target::Held(at(500)), RENEW, at(0));
        vip.installed(true, RENEW, at(0));
        let mut follow = |end, now| vip.follow(Target::Held(at(end)), RENEW, at(now));
        assert!(!follow(503, 3).contains(&AddressAction::Extend { until: at(503) }), "3 ms are too little");
        assert!(follow(550, 50).contains(&AddressAction::Extend { until: at(550) }));
        assert!(follow(800, 300).contains(&AddressAction::Install { until: at(800) }));
        assert!(
            !follow(800, 301).contains(&AddressAction::Extend { until: at(800) }),
            "the renewal has done it"
        );
    }

    #[test]
    fn end_of_the_addresses_is_extended_while_they_are_held() {
        let mut vip = held(Duration::ZERO);
        let actions: Vec<_> = (1..=500).flat_map(|ms| vip.follow(Target::Held(END), RENEW, at(ms))).collect();
        assert_eq!(actions.iter().filter(|a| matches!(a, AddressAction::Install { .. })).count(), 2);
    }
}
