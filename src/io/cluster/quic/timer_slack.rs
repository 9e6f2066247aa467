//! Runs quinn on tokio, with two differences: its timers fire 90 ms later, and its socket is a [`ClusterSocket`].
//!
//! QUIC uses timers to send acknowledgements and to request them. The next advert carries both. If a timer fires a
//! little later, the advert is usually sent first, and neither host has to wake up for an extra packet. Adverts never
//! wait for these timers, because datagrams are not sent again. Only lost parts of streams are repeated later.

use super::first_packets::Filter;
use super::locked;
use super::socket::ClusterSocket;
use crate::io::sys::clock::{self, Alarm};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Delay of each timer. An acknowledgement is due after 25 ms, and the next advert is sent after 100 to 110 ms with the
/// usual profile.
const TIMER_SLACK: Duration = Duration::from_millis(90);

#[derive(Debug)]
pub(super) struct SlackRuntime {
    queue: Arc<Mutex<Queue>>,
    last_timer: AtomicU64,
    filter: Arc<Filter>,
    _alarm_task: JoinSet<()>,
}

/// The timers that connections wait for. They share one file descriptor, so that connections cannot use up the
/// process's descriptors.
#[derive(Debug)]
struct Queue {
    alarm: Alarm,
    /// The time to which the alarm is set, or `None` if it is not set.
    armed_for: Option<Instant>,
    waiting: BTreeMap<(Instant, u64), Waker>,
}

impl SlackRuntime {
    /// Must be called inside a tokio runtime.
    pub(crate) fn new(filter: Arc<Filter>) -> io::Result<SlackRuntime> {
        let queue =
            Arc::new(Mutex::new(Queue { alarm: Alarm::new()?, armed_for: None, waiting: BTreeMap::new() }));
        let waits = queue.clone();
        let _alarm_task = JoinSet::from_iter([poll_fn(move |cx| locked(&waits).wake_due(cx))]);
        Ok(SlackRuntime { queue, last_timer: AtomicU64::new(0), filter, _alarm_task })
    }
}

impl Queue {
    /// Wakes the timers that are due. Never completes.
    fn wake_due(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.alarm.poll(cx).is_ready() {
            self.armed_for = None;
            let now = Instant::now();
            while let Some(first) = self.waiting.first_entry().filter(|first| first.key().0 <= now) {
                first.remove().wake();
            }
            self.arm();
        }
        Poll::Pending
    }

    /// Sets the alarm to the earliest timer.
    fn arm(&mut self) {
        let first = self.waiting.first_key_value().map(|((at, _), _)| *at);
        if let Some(at) = first.filter(|_| first != self.armed_for) {
            // Cannot fail: the kernel only refuses invalid descriptors and times.
            let _ = self.alarm.arm(clock::now() + at.saturating_duration_since(Instant::now()));
            self.armed_for = first;
        }
    }
}

impl Runtime for SlackRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        let id = self.last_timer.fetch_add(1, Relaxed);
        Box::pin(Timer { queue: self.queue.clone(), id, at: at + TIMER_SLACK })
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(ClusterSocket::new(socket, self.filter.clone())?))
    }
}

/// A timer of quinn. tokio's own timer would also wake up for each earlier time to which it was set.
#[derive(Debug)]
struct Timer {
    queue: Arc<Mutex<Queue>>,
    id: u64,
    at: Instant,
}

impl AsyncTimer for Timer {
    /// quinn polls the timer after each reset, which adds it to the queue again.
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        let old = std::mem::replace(&mut self.at, at + TIMER_SLACK);
        locked(&self.queue).waiting.remove(&(old, self.id));
    }

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if self.at <= Instant::now() {
            return Poll::Ready(());
        }
        let mut queue = locked(&self.queue);
        queue.waiting.insert((self.at, self.id), cx.waker().clone());
        queue.arm();
        Poll::Pending
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        locked(&self.queue).waiting.remove(&(self.at, self.id));
    }
}

#[cfg(test)]
mod tests {
    use super::super::first_packets::KeyedIds;
    use super::*;

    fn runtime() -> SlackRuntime {
        SlackRuntime::new(Arc::new(Filter::new(KeyedIds::own([0; 16]), KeyedIds::of_members([0; 16]))))
            .unwrap()
    }

    #[tokio::test]
    async fn reset_timer_fires_only_after_the_new_time_plus_slack() {
        let (runtime, begun) = (runtime(), Instant::now());
        let mut timer = runtime.new_timer(begun);
        timer.as_mut().reset(begun + Duration::from_millis(60));
        poll_fn(|cx| timer.as_mut().poll(cx)).await;
        assert!(begun.elapsed() >= Duration::from_millis(60) + TIMER_SLACK);
    }

    #[tokio::test]
    async fn timers_fire_no_earlier_than_set() {
        let (runtime, begun) = (runtime(), Instant::now());
        let wait = |n: u64| {
            let at = begun + Duration::from_millis(n * 37 % 100);
            let mut timer = runtime.new_timer(begun + Duration::from_secs(60));
            async move {
                let mut cx = Context::from_waker(Waker::noop());
                assert!(timer.as_mut().poll(&mut cx).is_pending());
                timer.as_mut().reset(at);
                poll_fn(|cx| timer.as_mut().poll(cx)).await;
                assert!(Instant::now() >= at + TIMER_SLACK);
            }
        };
        let all = futures::future::join_all((0..200).map(wait));
        tokio::time::timeout(Duration::from_secs(10), all).await.unwrap();
        assert!(locked(&runtime.queue).waiting.is_empty());
    }
}
