//! The clocks. The engine only uses CLOCK_BOOTTIME, which continues while the host is suspended, and never jumps.

use crate::engine::time::Instant;
use crate::io::watch_descriptor;
use nix::time::ClockId;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use std::future::poll_fn;
use std::io;
use std::os::fd::OwnedFd;
use std::task::{Context, Poll, ready};
use std::time::SystemTime;
use tokio::io::unix::AsyncFd;

/// The present time of CLOCK_BOOTTIME.
#[must_use]
pub fn now() -> Instant {
    // Through the C library, where tests/vm/virtual_time.c can replace it.
    Instant::default() + ClockId::CLOCK_BOOTTIME.now().expect("Linux has this clock").into()
}

/// The processor time that this thread has used.
pub(crate) fn thread_time() -> std::time::Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// The core thread's timer. tokio's timers only count milliseconds: at the shortest advert interval, each advert would
/// be up to 10% late.
#[derive(Debug)]
pub(crate) struct Alarm {
    timer: AsyncFd<OwnedFd>,
    set: Option<Instant>,
}

impl Alarm {
    /// Must be called in a tokio runtime.
    pub(crate) fn new() -> io::Result<Alarm> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = watch_descriptor(timerfd_create(TimerfdClockId::Boottime, flags)?)?;
        Ok(Alarm { timer, set: None })
    }

    /// Returns at `deadline`, not before. `None`: never returns. Safe to cancel.
    pub(crate) async fn ring(&mut self, deadline: Option<Instant>) {
        let Some(deadline) = deadline else { return std::future::pending().await };
        if deadline <= now() {
            // Let other tasks run, so that a series of past deadlines does not delay received messages.
            tokio::task::yield_now().await;
        }
        while now() < deadline {
            if self.set != Some(deadline) && self.arm(deadline).is_err() {
                // If the kernel refuses the timer, use tokio's, which can be late.
                return tokio::time::sleep(deadline.since(now())).await;
            }
            poll_fn(|cx| self.poll(cx)).await;
            // In virtual time, the clock's reading can be older than the timer's expiry. The timer must then be set again.
            self.set = None;
        }
    }

    /// Ready once the timer has expired since it was last set.
    pub(crate) fn poll(&self, cx: &mut Context<'_>) -> Poll<()> {
        while let Ok(mut ready) = ready!(self.timer.poll_read_ready(cx)) {
            // The timer must be read, but the value does not matter.
            if ready.try_io(|timer| Ok(rustix::io::read(timer.get_ref(), &mut [0; 8])?)).is_ok() {
                // It expires only once, so another read would be in vain.
                ready.clear_ready();
                return Poll::Ready(());
            }
        }
        Poll::Pending // the runtime ends
    }

    /// Sets the timer.
    pub(crate) fn arm(&mut self, deadline: Instant) -> io::Result<()> {
        let since_boot = deadline.since(Instant::default());
        let at = Timespec {
            tv_sec: i64::try_from(since_boot.as_secs()).unwrap_or(i64::MAX),
            // 0 would disarm the timer. The clock only counts microseconds, so one nanosecond more makes no difference.
            tv_nsec: i64::from(since_boot.subsec_nanos()) + 1,
        };
        let once = Itimerspec { it_interval: Timespec::default(), it_value: at };
        timerfd_settime(self.timer.get_ref(), TimerfdTimerFlags::ABSTIME, &once)?;
        self.set = Some(deadline);
        Ok(())
    }
}

/// The wall clock in seconds since 1970, for certificates and for texts that operators read. No decision depends on it.
#[must_use]
pub(crate) fn wall() -> i64 {
    (wall_ms() / 1000).cast_signed()
}

/// Like [`wall`], in milliseconds.
#[must_use]
pub(crate) fn wall_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX)
}

/// Whether a program such as chrony keeps the wall clock right. Also true if the kernel does not say.
#[must_use]
#[allow(unsafe_code, reason = "neither std nor rustix asks for it")]
pub(crate) fn is_synchronized() -> bool {
    // SAFETY: an empty request changes nothing, and the kernel only writes to the structure.
    let status = unsafe {
        let mut state: libc::timex = std::mem::zeroed();
        libc::adjtimex(&raw mut state)
    };
    status != libc::TIME_ERROR
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn timer_can_be_used_again() {
        let mut alarm = Alarm::new().unwrap();
        for _ in 0..3 {
            let deadline = now() + Duration::from_millis(3);
            alarm.ring(Some(deadline)).await;
            assert!(now() >= deadline);
        }
        alarm.ring(Some(now())).await;
        assert!(tokio::time::timeout(Duration::from_millis(5), alarm.ring(None)).await.is_err());
    }

    #[tokio::test]
    async fn canceled_wait_does_not_affect_the_next_one() {
        let mut alarm = Alarm::new().unwrap();
        let far = now() + Duration::from_secs(60);
        assert!(tokio::time::timeout(Duration::from_millis(5), alarm.ring(Some(far))).await.is_err());
        alarm.ring(Some(now() + Duration::from_millis(3))).await;
        let near = now() + Duration::from_millis(20);
        assert!(tokio::time::timeout(Duration::ZERO, alarm.ring(Some(near))).await.is_err());
        std::thread::sleep(Duration::from_millis(25));
        let next = now() + Duration::from_millis(5);
        alarm.ring(Some(next)).await;
        assert!(now() >= next, "the expiry of an earlier, canceled wait does not count");
    }
}
