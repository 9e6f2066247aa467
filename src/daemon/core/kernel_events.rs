//! Passes the kernel's events to the core thread in bursts.
//!
//! After each burst, the core thread looks at all addresses and interfaces of the host. So the longer that takes, the
//! longer it lets the next events gather.

use crate::io::sys::netlink::{Event, Events};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{Instant, sleep_until};

/// The pause after a burst, as a multiple of the time that it has taken.
const PAUSE_FACTOR: u32 = 20;
/// The loss of a carrier may wait this long.
const MAX_PAUSE: Duration = Duration::from_millis(100);

/// The events that wait. None is dropped, because the kernel reports each only once.
pub(in crate::daemon) struct KernelEvents {
    queue: UnboundedReceiver<Event>,
    paused_until: Instant,
}

impl KernelEvents {
    /// Also returns the function that adds an event.
    pub(crate) fn new() -> (KernelEvents, Events) {
        let (sender, queue) = unbounded_channel();
        (
            KernelEvents { queue, paused_until: Instant::now() },
            Arc::new(move |event| drop(sender.send(event))),
        )
    }

    /// All events so far, without waiting.
    pub(crate) fn take(&mut self) -> Vec<Event> {
        std::iter::from_fn(|| self.queue.try_recv().ok()).collect()
    }

    /// Waits for the next burst. `None`: the monitor has ended. Safe to cancel.
    pub(crate) async fn next(&mut self) -> Option<Vec<Event>> {
        if Instant::now() < self.paused_until {
            sleep_until(self.paused_until).await;
        }
        let first = self.queue.recv().await?;
        Some([first].into_iter().chain(self.take()).collect())
    }

    /// Notes how long the last burst has taken.
    pub(crate) fn pause_after(&mut self, work: Duration) {
        self.paused_until = Instant::now() + (work * PAUSE_FACTOR).min(MAX_PAUSE);
    }
}
