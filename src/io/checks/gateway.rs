//! Checks that the gateway answers: to ARP (IPv6: a neighbor solicitation), which firewalls do not filter, or to a ping.

use super::http;
use super::links::Links;
use super::worker::{BlockingWorker, WorkerError};
use crate::config::{Check, Gateway, Method, is_link_local};
use crate::engine::health::Outcome;
use crate::io::sys::neighbor::{self, NeighborError, source};
use arc_swap::ArcSwap;
use haclusterd_proto::checksum::Sum;
use socket2::{Domain, Protocol, Socket, Type};
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{Interval, timeout_at};

/// Maximum wait for a tentative address. By default, duplicate address detection takes up to 2 s.
const TENTATIVE_TIME: Duration = Duration::from_secs(3);

pub(super) struct Checker {
    gateway: Gateway,
    timeout: Duration,
    request: Request,
    vips: Arc<ArcSwap<Vec<IpAddr>>>,
    link_local: LinkLocal,
}

/// Which link-local address asks. Port security may only admit the one that follows from the MAC address, and not a random one.
#[derive(Default)]
struct LinkLocal {
    is_derived: bool,
    has_had_answer: bool,
}

impl LinkLocal {
    /// Both take turns until the gateway has answered one.
    fn note(&mut self, is_answered: bool) {
        self.has_had_answer |= is_answered;
        if !self.has_had_answer {
            self.is_derived = !self.is_derived;
        }
    }
}

/// How to ask the gateway.
enum Request {
    /// `None`: the interfaces are not known yet.
    Arp(Option<Links>),
    Ping(BlockingWorker<(), Result<(), String>>),
}

impl Checker {
    pub fn new(check: &Check, gateway: Gateway, vips: Arc<ArcSwap<Vec<IpAddr>>>) -> Checker {
        let (address, timeout) = (gateway.address, check.timeout);
        let ping = || {
            let mut sequence = 0_u16;
            BlockingWorker::new(&check.name, move |(), result| {
                sequence = sequence.wrapping_add(1);
                let _ = result.send(ping(address, sequence, timeout));
            })
        };
        let request = match gateway.method {
            Method::Arp => Request::Arp(None),
            Method::Icmp => Request::Ping(ping()),
        };
        Checker { gateway, timeout, request, vips, link_local: LinkLocal::default() }
    }

    async fn ask(&mut self) -> Result<(), String> {
        let vips = self.vips.load_full();
        match &mut self.request {
            Request::Arp(Some(links)) => {
                send_arp(links, &self.gateway, &vips, &mut self.link_local, self.timeout).await
            }
            Request::Arp(none) => {
                send_arp(
                    none.insert(Links::watch().await?),
                    &self.gateway,
                    &vips,
                    &mut self.link_local,
                    self.timeout,
                )
                .await
            }
            Request::Ping(worker) => {
                let failed =
                    |error: WorkerError| Err(error.describe(http::timeout_reason("answer", self.timeout)));
                // `ping` has the same timeout and normally ends first.
                worker.run((), self.timeout * 2).await.unwrap_or_else(failed)
            }
        }
    }
}

impl super::Checker for Checker {
    async fn next(&mut self, schedule: &mut Interval) -> Outcome {
        schedule.tick().await;
        match self.ask().await {
            Ok(()) => Outcome::Pass,
            Err(reason) => Outcome::Fail(format!("{}: {reason}", self.gateway.address)),
        }
    }
}

/// Sends an ARP request or a neighbor solicitation, and waits for the answer. Opens a new socket each time, because an interface that
/// was removed and added again has another index.
async fn send_arp(
    links: &mut Links,
    gateway: &Gateway,
    vips: &[IpAddr],
    link_local: &mut LinkLocal,
    timeout: Duration,
) -> Result<(), String> {
    let deadline = Instant::now() + TENTATIVE_TIME;
    let (index, mac, from) = loop {
        let (index, mac) = links.interface_for(gateway.address, gateway.interface.as_deref())?;
        if !links.can_send(index) {
            return Err(NeighborError::Down { ifindex: index }.to_string());
        }

        // A question from a VIP would draw the gateway's packets to this host.
        let mut own = links.own_addresses(index);
        own.retain(|net| !vips.contains(&net.addr()));
        // Other hosts may share any other IPv6 address, and the kernel's order does not show which.
        if gateway.address.is_ipv6() {
            own.retain(|net| is_link_local(net.addr()) && !link_local.is_derived);
        }
        let from = source::choose(own.into_iter(), mac, gateway.address);

        // An address that has turned out to be a duplicate stays tentative.
        let is_tentative = from.is_some_and(|from| links.is_unusable(index, from));
        if !is_tentative || timeout_at(deadline.into(), links.changed()).await.is_err() {
            break (index, mac, from);
        }
    };

    let answers = neighbor::answers(index, mac, from, gateway.address, timeout).await;
    let is_answered = answers.map_err(|error| error.to_string())?;
    link_local.note(is_answered);

    match is_answered {
        true => Ok(()),
        false => Err(http::timeout_reason("answer", timeout)),
    }
}

/// Sends an echo request, and waits for the reply (RFC 792, RFC 4443). Blocks.
fn ping(address: IpAddr, sequence: u16, timeout: Duration) -> Result<(), String> {
    let (domain, protocol, request, reply) = match address {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4, 8, 0),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6, 128, 129),
    };
    let failed = |error: io::Error| format!("cannot ping: {error}");
    let mut socket = Socket::new(domain, Type::RAW, Some(protocol)).map_err(failed)?;
    socket.connect(&SocketAddr::new(address, 0).into()).map_err(failed)?;
    let id = std::process::id().to_be_bytes();
    let [high, low] = sequence.to_be_bytes();
    let mut packet = [request, 0, 0, 0, id[2], id[3], high, low];
    let sum = Sum::default().bytes(&packet).checksum().to_be_bytes();
    packet[2..4].copy_from_slice(&sum); // for IPv6, the kernel replaces it
    socket.send(&packet).map_err(failed)?;
    let deadline = Instant::now() + timeout;
    let mut buffer = [0; 256];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(http::timeout_reason("echo reply", timeout));
        }
        socket.set_read_timeout(Some(left)).map_err(failed)?;
        match socket.read(&mut buffer) {
            // For IPv4, the kernel also returns the IP header.
            Ok(length) => {
                let header = if address.is_ipv4() { usize::from(buffer[0] & 0xf) * 4 } else { 0 };
                let answer = buffer.get(header..length).unwrap_or_default();
                if answer.len() >= 8 && answer[0] == reply && answer[4..8] == packet[4..8] {
                    return Ok(());
                }
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {}
            Err(error) => return Err(failed(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ping_reaches_this_host() {
        if crate::test_support::lacks_root() {
            return;
        }

        for address in ["127.0.0.1", "::1"] {
            assert_eq!(ping(address.parse().unwrap(), 1, Duration::from_secs(5)), Ok(()), "{address}");
        }
    }
}
