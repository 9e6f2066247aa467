//! Notices that this host's switch port forwards nothing, although its link is up.
//!
//! The port tests ask nodes and neighbors by ARP anyway. Silence alone proves little: a subnet may have no other host, a firewall
//! may drop the answers, or the whole switch may be down. So a port only counts as dead if a host has answered there before, no
//! packet has arrived either, and another node says that it misses this one while it reaches the subnet. For the hold-down,
//! that is one failure until a host answers again.

use crate::time::Instant;
use haclusterd_proto::NodeId;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// A port must be silent for this long. Shorter faults are not worth the connections that a move costs.
const SILENCE_UNTIL_DEAD: Duration = Duration::from_secs(3);
/// When a switch returns, another node may notice that first. This node's tests must go on failing for this long after its report.
const REPORT_DELAY: Duration = Duration::from_millis(500);
/// Another node repeats its report with each test.
const REPORT_LIFETIME: Duration = Duration::from_secs(3);

/// The subnets in which a host has answered since the daemon started, each with this host's address there.
#[derive(Clone, Default)]
pub(crate) struct DeadPorts(BTreeMap<IpNet, Silence>);

/// What has happened in a subnet since its last answer or packet.
#[derive(Clone, Default)]
struct Silence {
    /// When the first test began.
    since: Option<Instant>,
    /// When the last one ended.
    until: Option<Instant>,
    /// When each node has first and last reported that it gets answers, but none from this node.
    reports: BTreeMap<NodeId, (Instant, Instant)>,
    /// The nodes whose reports counted when the last test ended.
    connected: Vec<NodeId>,
    /// The port has been dead since the last answer.
    has_failed: bool,
}

impl Silence {
    fn is_long(&self) -> bool {
        self.since.zip(self.until).is_some_and(|(since, until)| until.since(since) >= SILENCE_UNTIL_DEAD)
    }
}

impl DeadPorts {
    fn at(&mut self, own: IpAddr) -> Option<&mut Silence> {
        self.0.iter_mut().find(|(net, _)| net.addr() == own).map(|(_, silence)| silence)
    }

    /// Notes that tests begin from the `tested` ones of this host's `subnets`. Without tests, nothing would end a silence.
    /// Returns true if that ends the last failure of a port.
    pub(crate) fn begin_tests(&mut self, subnets: &[IpNet], tested: &[IpAddr], now: Instant) -> bool {
        let had_any_failed = self.has_any_failed();
        self.0.retain(|net, _| subnets.contains(net));

        for (net, silence) in &mut self.0 {
            if tested.contains(&net.addr()) {
                silence.since.get_or_insert(now);
            } else {
                *silence = Silence::default();
            }
        }
        had_any_failed && !self.has_any_failed()
    }

    /// A host has answered a test in this subnet. Returns true if its port has failed since the answer before.
    pub(crate) fn note_answer(&mut self, net: IpNet) -> bool {
        self.0.insert(net, Silence::default()).is_some_and(|silence| silence.has_failed)
    }

    /// A packet has arrived on the interface of this address. Returns true if its port has failed since the last answer.
    pub(crate) fn note_packet(&mut self, own: IpAddr) -> bool {
        let Some(silence) = self.at(own) else { return false };
        *silence = Silence { has_failed: silence.has_failed, ..Silence::default() };
        silence.has_failed
    }

    /// No host has answered a test from this address. Returns true if the silence is long, and the port has failed.
    pub(crate) fn note_silence(&mut self, own: IpAddr, now: Instant) -> bool {
        let Some(silence) = self.at(own).filter(|silence| silence.since.is_some()) else { return false };
        silence.until = Some(now);
        if !silence.is_long() {
            return false;
        }

        silence.reports.retain(|_, (_, last)| now.since(*last) < REPORT_LIFETIME);
        silence.connected.clear();
        for (node, (first, _)) in &silence.reports {
            if now.since(*first) >= REPORT_DELAY {
                silence.connected.push(*node);
            }
        }

        silence.has_failed |= !silence.connected.is_empty();
        silence.has_failed
    }

    /// Processes [`Message::Unanswered`](haclusterd_proto::cluster::Message::Unanswered).
    pub(crate) fn note_report(&mut self, from: NodeId, own: IpAddr, now: Instant) {
        // On a private VLAN, nodes never answer each other. Their earlier reports say nothing about this silence.
        if let Some(silence) = self.at(own).filter(|silence| silence.until.is_some()) {
            let (_, last) = silence.reports.entry(from).or_insert((now, now));
            *last = now;
        }
    }

    pub(crate) fn has_any_failed(&self) -> bool {
        self.0.values().any(|silence| silence.has_failed)
    }

    /// Whether the last test in the subnet of this address has got an answer, or a packet has arrived since.
    pub(crate) fn is_connected_near(&self, ip: IpAddr) -> bool {
        self.0.iter().any(|(net, silence)| net.contains(&ip) && silence.until.is_none())
    }

    /// This host's address behind a dead port in a subnet of these addresses, with the nodes that get answers there.
    pub(crate) fn near(&self, ips: &[IpAddr]) -> Option<(IpAddr, &[NodeId])> {
        let mut dead = self.0.iter().filter(|(_, silence)| !silence.connected.is_empty());
        let (net, silence) = dead.find(|(net, _)| ips.iter().any(|ip| net.contains(ip)))?;
        Some((net.addr(), &silence.connected))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When a switch returns, the other node may have had its answer just after this one's last question.
    #[test]
    fn report_only_counts_once_a_later_test_has_failed_too() {
        let at = |ms| Instant::default() + Duration::from_millis(ms);
        let (net, other): (IpNet, _) = ("10.0.0.1/24".parse().unwrap(), NodeId([2; 16]));
        let mut ports = DeadPorts::default();
        ports.note_answer(net);
        ports.begin_tests(&[net], &[net.addr()], at(0));
        ports.note_silence(net.addr(), at(3000));

        ports.note_report(other, net.addr(), at(3900));
        assert!(!ports.note_silence(net.addr(), at(4000)));
        assert!(ports.note_silence(net.addr(), at(5000)));
        assert_eq!(ports.near(&[net.addr()]), Some((net.addr(), &[other][..])));
    }
}
