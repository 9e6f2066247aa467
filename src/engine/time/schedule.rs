//! When each VIP is due for its next step. A call of the engine costs as much as the VIPs that are due in it.

use crate::time::Instant;
use haclusterd_proto::VipId;
use std::collections::BTreeSet;
use std::time::Duration;

/// Routine work waits at most this long for the next regular advert: a little more than the interval of the default
/// profile.
const MAX_ROUTINE_DELAY: Duration = Duration::from_millis(110);

/// When a VIP, or one of its parts, is due although nothing changes. The default is never.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Next {
    /// The VIP must be stepped by then.
    deadline: Option<Instant>,
    /// From then on, it has work that can wait for the next regular advert, so that the host wakes up once for both.
    routine: Option<Instant>,
}

impl Next {
    /// Work that must be done on time. If it has become due during this step, it follows with the next advert.
    pub(crate) fn urgent(at: Option<Instant>, now: Instant) -> Next {
        if at > Some(now) { Next { deadline: at, routine: None } } else { Next::routine(at, now) }
    }

    /// Work that can wait for the next regular advert.
    pub(crate) fn routine(at: Option<Instant>, now: Instant) -> Next {
        Next { deadline: at.map(|at| at.max(now) + MAX_ROUTINE_DELAY), routine: at }
    }

    /// Conditions change at these times. Times in the past have had their effect, and are ignored.
    pub(crate) fn changes(times: &[Option<Instant>], now: Instant) -> Next {
        Next { deadline: times.iter().flatten().copied().filter(|at| *at > now).min(), routine: None }
    }

    /// The earlier times of both.
    pub(crate) fn min(self, other: Next) -> Next {
        Next {
            deadline: earlier(self.deadline, other.deadline),
            routine: earlier(self.routine, other.routine),
        }
    }
}

/// The earlier of two times. `None` means never.
fn earlier(a: Option<Instant>, b: Option<Instant>) -> Option<Instant> {
    a.min(b).or(a).or(b)
}

/// Returns a duration between half of `longest` and `longest`, which depends on the VIP. So periodic work for many
/// VIPs is not due for all of them at once.
pub(crate) fn spread(vip: VipId, longest: Duration) -> Duration {
    longest / 2 + longest / 128 * u32::try_from(vip.0 % 64).unwrap_or(0)
}

/// The times of all VIPs. A VIP is named by its position among them, ordered by ID.
#[derive(Clone)]
pub(crate) struct Schedule {
    are_all_due: bool,
    deadlines: Queue,
    routine: Queue,
}

impl Schedule {
    /// Makes a schedule for this number of VIPs. All are due.
    pub(crate) fn new(vips: usize) -> Schedule {
        let queue = Queue { times: vec![None; vips], order: BTreeSet::new() };
        Schedule { are_all_due: true, deadlines: queue.clone(), routine: queue }
    }

    /// Makes the VIP due at once.
    pub(crate) fn mark(&mut self, vip: usize) {
        self.deadlines.set(vip, Some(Instant::default()));
    }

    /// Makes the VIP due with the next regular advert.
    pub(crate) fn mark_soon(&mut self, vip: usize) {
        self.routine.set(vip, Some(Instant::default()));
    }

    pub(crate) fn mark_all(&mut self) {
        self.are_all_due = true;
    }

    /// Makes the VIPs due that have routine work.
    pub(crate) fn mark_routine(&mut self, now: Instant) {
        for vip in self.routine.due(now) {
            self.mark(vip);
        }
    }

    pub(crate) fn are_all_due(&self) -> bool {
        self.are_all_due
    }

    /// The VIPs that are due, in their order. The caller steps each one, and passes the result to [`Schedule::set`].
    pub(crate) fn take_due(&mut self, now: Instant) -> Vec<usize> {
        if std::mem::take(&mut self.are_all_due) {
            return (0..self.deadlines.times.len()).collect();
        }
        self.deadlines.due(now)
    }

    pub(crate) fn set(&mut self, vip: usize, next: Next) {
        self.deadlines.set(vip, next.deadline);
        self.routine.set(vip, next.routine);
    }

    /// When the next VIP is due. `None`: never, unless something changes.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if self.are_all_due {
            return Some(Instant::default());
        }
        self.deadlines.order.first().map(|(at, _)| *at)
    }
}

/// At most one time for each VIP.
#[derive(Clone)]
struct Queue {
    times: Vec<Option<Instant>>,
    order: BTreeSet<(Instant, usize)>,
}

impl Queue {
    fn set(&mut self, vip: usize, time: Option<Instant>) {
        let before = std::mem::replace(&mut self.times[vip], time);
        if before == time {
            return;
        }
        if let Some(before) = before {
            self.order.remove(&(before, vip));
        }
        self.order.extend(time.map(|time| (time, vip)));
    }

    fn due(&self, now: Instant) -> Vec<usize> {
        let mut due: Vec<usize> = self.order.range(..=(now, usize::MAX)).map(|(_, vip)| *vip).collect();
        due.sort_unstable();
        due
    }
}
