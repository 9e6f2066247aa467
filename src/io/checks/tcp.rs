//! Checks that an address accepts TCP connections.

use super::http;
use crate::config::Check;
use crate::engine::health::Outcome;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Interval, timeout};

pub(super) struct Checker {
    address: SocketAddr,
    timeout: Duration,
    is_refused: Arc<AtomicBool>,
}

impl Checker {
    pub(crate) fn new(check: &Check, address: SocketAddr, is_refused: Arc<AtomicBool>) -> Checker {
        Checker { address, timeout: check.timeout, is_refused }
    }
}

impl super::Checker for Checker {
    async fn next(&mut self, schedule: &mut Interval) -> Outcome {
        schedule.tick().await;
        let fail = |reason| Outcome::Fail(format!("{}: {reason}", self.address));
        let result = timeout(self.timeout, TcpStream::connect(self.address)).await;
        self.is_refused.store(matches!(result, Ok(Err(_))), Ordering::Relaxed);
        match result {
            Ok(Ok(_)) => Outcome::Pass,
            Ok(Err(error)) => fail(http::connect_error(&error)),
            Err(_) => fail(http::timeout_reason("connection", self.timeout)),
        }
    }
}
