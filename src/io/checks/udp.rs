//! Sends a datagram. The check fails if the server refuses it, or if it must answer and does not.

use super::http;
use crate::config::{Check, Udp};
use crate::engine::health::Outcome;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::UdpSocket;
use tokio::time::{Interval, timeout};

pub(super) struct Checker {
    udp: Udp,
    timeout: Duration,
    is_refused: Arc<AtomicBool>,
}

impl Checker {
    pub(crate) fn new(check: &Check, udp: Udp, is_refused: Arc<AtomicBool>) -> Checker {
        Checker { udp, timeout: check.timeout, is_refused }
    }

    /// Returns whether the answer begins as expected.
    async fn exchange(&self) -> io::Result<bool> {
        let Udp { address, send, expect } = &self.udp;
        let any: IpAddr =
            if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(address).await?;
        socket.send(send).await?;
        let expected = expect.as_deref().unwrap_or_default();
        let mut answer = vec![0; expected.len()];
        let length = socket.recv(&mut answer).await?;
        Ok(answer[..length] == *expected)
    }
}

impl super::Checker for Checker {
    async fn next(&mut self, schedule: &mut Interval) -> Outcome {
        schedule.tick().await;
        let result = timeout(self.timeout, self.exchange()).await;
        self.is_refused.store(matches!(result, Ok(Err(_))), Ordering::Relaxed);
        let reason = match result {
            Ok(Ok(true)) => return Outcome::Pass,
            Err(_) if self.udp.expect.is_none() => return Outcome::Pass,
            Ok(Ok(false)) => "the answer does not begin as expected".into(),
            Ok(Err(error)) => http::connect_error(&error),
            Err(_) => http::timeout_reason("answer", self.timeout),
        };
        Outcome::Fail(format!("{}: {reason}", self.udp.address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn answer_is_compared_and_closed_port_is_an_error() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let udp = Udp { address: server.local_addr().unwrap(), send: vec![1], expect: Some(b"ok".into()) };
        let checker = Checker { udp, timeout: Duration::ZERO, is_refused: Arc::default() };
        for (answer, passes) in [("okay", true), ("o", false)] {
            let serve = async {
                let (_, client) = server.recv_from(&mut [0]).await.unwrap();
                server.send_to(answer.as_bytes(), client).await.unwrap();
            };
            assert_eq!(tokio::join!(checker.exchange(), serve).0.unwrap(), passes);
        }
        drop(server);
        assert_eq!(checker.exchange().await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }
}
