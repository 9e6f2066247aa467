//! Checks that the gateway answers: to ARP (IPv6: a neighbor solicitation), which firewalls do not filter, or to a ping.

use super::http;
use super::links::Links;
use super::worker::{BlockingWorker, WorkerError};
use crate::config::{Check, Gateway, Method, is_link_local};
use crate::engine::health::Outcome;
use crate::io::sys::neighbor::{Inquiry, NeighborError, source};
use arc_swap::ArcSwap;
use haclusterd_proto::MacAddr;
use haclusterd_proto::checksum::Sum;
use ipnet::IpNet;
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
}

/// How to ask the gateway.
enum Request {
    Arp(Box<Arp>),
    Ping(BlockingWorker<(), Result<(), String>>),
}

/// Asks by ARP or neighbor solicitation.
#[derive(Default)]
struct Arp {
    /// `None`: the interfaces are not known yet.
    links: Option<Links>,
    /// When a test first found one of the interface's addresses tentative. A duplicate stays so.
    tentative_since: Option<Instant>,
}

impl Checker {
    pub(crate) fn new(check: &Check, gateway: Gateway, vips: Arc<ArcSwap<Vec<IpAddr>>>) -> Checker {
        let (address, timeout) = (gateway.address, check.timeout);
        let ping = || {
            let mut sequence = 0_u16;
            BlockingWorker::new(&check.name, move |(), result| {
                sequence = sequence.wrapping_add(1);
                let _ = result.send(ping(address, sequence, timeout));
            })
        };
        let request = match gateway.method {
            Method::Arp => Request::Arp(Box::default()),
            Method::Icmp => Request::Ping(ping()),
        };
        Checker { gateway, timeout, request, vips }
    }
}

impl super::Checker for Checker {
    async fn next(&mut self, schedule: &mut Interval) -> Outcome {
        schedule.tick().await;
        let address = self.gateway.address;

        let outcome = match &mut self.request {
            Request::Arp(arp) => arp.round(&self.gateway, &self.vips.load_full(), self.timeout).await,
            Request::Ping(worker) => {
                let failed =
                    |error: WorkerError| Err(error.describe(http::timeout_reason("answer", self.timeout)));
                // `ping` has the same timeout and normally ends first.
                worker.run((), self.timeout * 2).await.unwrap_or_else(failed).map(|()| Outcome::Pass)
            }
        };
        outcome.unwrap_or_else(|reason| Outcome::Fail(format!("{address}: {reason}")))
    }
}

impl Arp {
    /// Opens a new socket each time, because an interface that was removed and added again has another index.
    async fn round(
        &mut self,
        gateway: &Gateway,
        vips: &[IpAddr],
        timeout: Duration,
    ) -> Result<Outcome, String> {
        let links = match &mut self.links {
            Some(links) => links,
            None => self.links.insert(Links::watch().await?),
        };

        loop {
            let since = self.tentative_since.take().unwrap_or_else(Instant::now);
            let (index, mac) = links.interface_for(gateway.address, gateway.interface.as_deref())?;

            // A question from a VIP would draw the gateway's packets to this host.
            let (mut own, mut tentative) = (links.own_addresses(index), links.unusable_addresses(index));
            own.retain(|net| !vips.contains(&net.addr()));
            tentative.retain(|net| {
                gateway.address.is_ipv6() && net.addr().is_ipv6() && !vips.contains(&net.addr())
            });

            // The kernel only tests an address while there is a carrier.
            self.tentative_since = (!tentative.is_empty() && links.can_send(index)).then_some(since);
            let may_wait = self.tentative_since.is_some() && since.elapsed() < TENTATIVE_TIME;
            let mut sources = sources(&own, &tentative, mac, gateway.address);
            if may_wait {
                sources.retain(|source| tentative.iter().all(|net| net.addr() != *source));
            }

            // Without a source, the question is a probe, which takes its IPv6 address from a starting router.
            if gateway.address.is_ipv4() || !sources.is_empty() {
                let outcome = ask(index, mac, sources, gateway.address, timeout).await;
                let outcome = outcome.map_err(|error| error.to_string())?;
                if !may_wait || outcome.degree().is_none() {
                    return Ok(outcome);
                }
            }

            let _ = timeout_at((since + TENTATIVE_TIME).into(), links.changed()).await;
        }
    }
}

/// Asks the gateway once. The engine compares the times of the questions with those of other nodes.
async fn ask(
    index: u32,
    mac: MacAddr,
    sources: Vec<IpAddr>,
    gateway: IpAddr,
    timeout: Duration,
) -> Result<Outcome, NeighborError> {
    let inquiry = Inquiry::open(index, mac, sources, gateway).await?;
    let asked = Instant::now();
    if inquiry.ask(timeout, true).await? {
        return Ok(Outcome::Answered(asked.elapsed()));
    }

    let reason = format!("{gateway}: {}", http::timeout_reason("answer", timeout));
    Ok(Outcome::Unanswered(reason, asked.elapsed()))
}

/// The addresses that may ask the gateway, the best one first. Port security may only admit one of those for IPv6.
fn sources(own: &[IpNet], tentative: &[IpNet], mac: MacAddr, gateway: IpAddr) -> Vec<IpAddr> {
    if gateway.is_ipv4() {
        return Vec::from_iter(source::among(own.iter().copied(), gateway));
    }

    let link_local = own.iter().map(IpNet::addr).find(|addr| addr.is_ipv6() && is_link_local(*addr));
    let mut sources = Vec::from_iter(link_local);
    sources.push(source::derived(mac));
    sources.dedup();

    // Among several, other hosts may share one, and the kernel's order does not show which.
    let in_subnet = Vec::from_iter(own.iter().chain(tentative).filter(|net| net.contains(&gateway)));
    if let [only] = in_subnet[..]
        && own.contains(only)
        && !sources.contains(&only.addr())
    {
        sources.push(only.addr());
    }
    sources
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
