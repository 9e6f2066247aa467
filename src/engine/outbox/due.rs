//! Which adverts and reports are due.

use crate::time::{self, Instant};
use serde::Serialize;
use std::time::Duration;

/// The adverts to send, and whether there is anything to report.
///
/// Code that changes the engine's state calls the method that names the change. Each of them marks all the work that
/// follows, so no caller can forget a part of it. [`Engine::handle`](crate::Engine::handle) then asks what must be done.
#[derive(Clone, Serialize)]
pub(crate) struct Due {
    /// The published record, the guarded VIPs and the saved state may have to be updated.
    report: bool,

    /// The bids may have changed and must be made again before the next advert.
    bids_outdated: bool,
    /// An advert must go to all members in this call.
    advertise_now: bool,
    /// The next regular advert must go to all members, not only to the voters.
    advertise_to_all: bool,
    /// When the next regular advert to the voters is due.
    next_advert: Instant,
    /// When the next regular advert to all members is due.
    next_idle_advert: Instant,
    /// Seconds between two regular adverts to members with which this node renews no lease.
    idle_pause: u8,
    /// Until when a spare member collects the news that can wait. If many nodes start, each has news all the time.
    #[serde(skip)] // the model loses adverts anyway
    collects_until: Instant,
    /// The next regular advert is due a tenth of an interval later than usual, so that another voter sends first and this node can follow.
    /// See [`Due::voter_advertised`].
    delay_next_advert: bool,
    /// S8: a new voter set has shortened the lease, and the kernel does not know that yet. Until it does, this node sends no adverts:
    /// if the daemon hung now, the host would serve a VIP for longer than the other nodes expect.
    fence_outlasts_lease: bool,
}

/// For code that changes the engine's state: each method names what has happened.
impl Due {
    /// A new incarnation advertises and reports at once.
    pub(crate) fn new(now: Instant) -> Due {
        Due {
            report: true,
            bids_outdated: true,
            advertise_now: true,
            advertise_to_all: false,
            next_advert: now,
            next_idle_advert: now,
            idle_pause: 1,
            collects_until: now,
            delay_next_advert: false,
            fence_outlasts_lease: false,
        }
    }

    /// A bid, an owner, a check or the addresses on this host have changed.
    pub(crate) fn state_changed(&mut self) {
        self.report = true;
    }

    /// The last advert no longer has the right bids.
    pub(crate) fn bids_changed(&mut self) {
        self.bids_outdated = true;
        self.report = true;
    }

    /// All members must learn of a change in this call.
    pub(crate) fn members_must_know(&mut self) {
        self.advertise_now = true;
    }

    /// All members must learn of a change with the next regular advert.
    pub(crate) fn members_must_know_soon(&mut self) {
        self.advertise_to_all = true;
    }

    /// The voters must learn of a change in this call.
    pub(crate) fn voters_must_know(&mut self, now: Instant) {
        self.next_advert = now;
    }

    /// Another voter has sent an advert that requests a VIP. This node's next advert follows now if it is due soon, so it goes out together
    /// with the answer, which saves packets and CPU wake-ups. `has_own_pace`: this node requests or owns a VIP itself.
    pub(crate) fn voter_advertised(&mut self, has_own_pace: bool, interval: Duration, now: Instant) {
        // With its own pace, the limit is lower. Otherwise, two such nodes would trigger each other's adverts without end.
        let limit = if has_own_pace { interval / 2 } else { interval * 3 / 4 };
        let remaining = self.next_advert.since(now);
        let is_due_soon = !remaining.is_zero() && remaining <= limit;
        if is_due_soon {
            self.next_advert = now;
        }
        self.delay_next_advert |= is_due_soon || !has_own_pace;
    }

    /// A new voter set has shortened the lease (S8). `serves`: the kernel serves a VIP by the longer one.
    pub(crate) fn lease_shortened(&mut self, serves: bool) {
        self.fence_outlasts_lease = serves;
    }

    /// The kernel has been given the present end of the leases (S8).
    pub(crate) fn fence_updated(&mut self) {
        self.fence_outlasts_lease = false;
    }

    /// The cluster document has this number of other members.
    pub(crate) fn members_listed(&mut self, members: usize) {
        self.idle_pause = self.idle_pause.max(time::idle_pause(members));
    }

    /// An advert goes out now. Returns true if it must go to all `members`, not only to the voters.
    pub(crate) fn advertised(
        &mut self,
        members: usize,
        is_spare: bool,
        interval: Duration,
        now: Instant,
    ) -> bool {
        assert!(
            !self.fence_outlasts_lease,
            "S8: an advert is sent before the kernel knows the shorter lease"
        );
        if !is_spare {
            self.collects_until = now;
        }

        let is_urgent = std::mem::take(&mut self.advertise_now);
        let to_all = is_urgent || self.must_members_know(now) || self.next_idle_advert <= now;
        if to_all {
            self.idle_pause = time::idle_pause(members);
            let pause = Duration::from_secs(self.idle_pause.into());
            let has_news = std::mem::take(&mut self.advertise_to_all);
            if is_spare && has_news {
                self.collects_until = now + pause;
            }

            // News is repeated after a second, because a packet may be lost.
            let repeats = is_urgent || (has_news && !is_spare);
            self.next_idle_advert = now + if repeats { Duration::from_secs(1) } else { pause };
        }

        let delay_percent = if std::mem::take(&mut self.delay_next_advert) { 10 } else { 0 };
        self.next_advert = now + interval * (100 + delay_percent) / 100;
        to_all
    }
}

/// For the code that does the work: each method returns whether, or when, something must be done.
impl Due {
    /// Whether the bids must be made again. Clears the mark, because the caller makes them now.
    pub(crate) fn take_outdated_bids(&mut self) -> bool {
        std::mem::take(&mut self.bids_outdated)
    }

    /// Whether the next regular advert has news for all members.
    pub(crate) fn must_members_know(&self, now: Instant) -> bool {
        self.advertise_to_all && self.collects_until <= now
    }

    /// Whether the regular advert is due.
    pub(crate) fn is_regular_advert_due(&self, now: Instant) -> bool {
        self.next_advert <= now
    }

    /// Whether any advert is due.
    pub(crate) fn is_any_advert_due(&self, now: Instant) -> bool {
        self.advertise_now || self.is_regular_advert_due(now)
    }

    /// Whether an advert must be sent now. If S8 forbids it, the advert is due again in a millisecond.
    pub(crate) fn may_advertise(&mut self, now: Instant) -> bool {
        if self.fence_outlasts_lease {
            self.next_advert = now + Duration::from_millis(1);
            return false;
        }
        self.is_any_advert_due(now)
    }

    /// Seconds until the next regular advert to members with which this node renews no lease.
    pub(crate) fn idle_pause(&self) -> u8 {
        self.idle_pause
    }

    /// Whether there are more than ten other members.
    pub(crate) fn is_large_cluster(&self) -> bool {
        self.idle_pause > 1
    }

    /// Whether the published record, the guarded VIPs or the saved state may have to be updated.
    pub(crate) fn must_report(&self) -> bool {
        self.report
    }

    /// Like [`Due::must_report`], but also clears the mark, because the caller updates them now.
    pub(crate) fn take_report(&mut self) -> bool {
        std::mem::take(&mut self.report)
    }

    /// When the next regular advert is due.
    pub(crate) fn deadline(&self) -> Instant {
        self.next_advert
    }
}
