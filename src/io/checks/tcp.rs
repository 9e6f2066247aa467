//! Checks that an address accepts TCP connections.

use super::http;
use crate::config::Check;
use crate::engine::health::Outcome;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Interval, timeout};

pub(super) struct Checker {
    address: SocketAddr,
    timeout: Duration,
}

impl Checker {
    pub(crate) fn new(check: &Check, address: SocketAddr) -> Checker {
        Checker { address, timeout: check.timeout }
    }
}

impl super::Checker for Checker {
    async fn next(&mut self, schedule: &mut Interval) -> Outcome {
        schedule.tick().await;
        let fail = |reason| Outcome::Fail(format!("{}: {reason}", self.address));
        match timeout(self.timeout, TcpStream::connect(self.address)).await {
            Ok(Ok(_)) => Outcome::Pass,
            Ok(Err(error)) => fail(http::connect_error(&error)),
            Err(_) => fail(http::timeout_reason("connection", self.timeout)),
        }
    }
}
