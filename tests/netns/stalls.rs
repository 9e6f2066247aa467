//! Measures how long this machine keeps an ordinary thread waiting.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

const TICK: Duration = Duration::from_millis(100);

pub struct Stalls {
    /// The thread ends when this is dropped.
    stop: Sender<()>,
    thread: JoinHandle<(Duration, SystemTime)>,
}

impl Stalls {
    pub fn watch() -> Stalls {
        let (stop, stopped) = channel();
        let thread = std::thread::spawn(move || {
            let (mut longest, mut last) = ((Duration::ZERO, SystemTime::now()), Instant::now());
            loop {
                let result = stopped.recv_timeout(TICK);
                let before = std::mem::replace(&mut last, Instant::now());
                longest = longest.max(((last - before).saturating_sub(TICK), SystemTime::now()));
                if result != Err(RecvTimeoutError::Timeout) {
                    return longest;
                }
            }
        });
        Stalls { stop, thread }
    }

    /// Describes the longest stall, with its end as in the daemons' logs.
    pub fn longest(self) -> String {
        drop(self.stop);
        let (span, end) = self.thread.join().unwrap();
        format!(
            "longest stall of this machine: {} ms, until {}",
            span.as_millis(),
            humantime::format_rfc3339_millis(end)
        )
    }
}
