//! Collects the kernel's messages about removed routes and rules of the daemon.

use super::message::{RouteKey, is_own_rule};
use super::{PROTOCOL, RoutingEntry};
use ipnet::IpNet;
use libc::{BPF_ABS, BPF_B, BPF_H, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET};
use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::packet_route::rule::{RuleAttribute, RuleMessage};
use socket2::SockFilter;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Offsets of `nlmsg_type` and `rtm_protocol` in a message.
const TYPE_OFFSET: u32 = 4;
const PROTOCOL_OFFSET: u32 = 16 + 5;

/// Routes and rules of the daemon that were removed, by any program. Similar entries are not distinguished, because
/// adding an existing one does no harm.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemovedRouting {
    /// The destination of each route.
    routes: BTreeSet<IpNet>,
    /// The priority and the source of each rule.
    rules: BTreeSet<(u32, Option<IpAddr>)>,
    is_unknown: bool,
}

impl RemovedRouting {
    /// Messages were lost, so any entry may be gone.
    pub(in crate::io) fn unknown() -> RemovedRouting {
        RemovedRouting { is_unknown: true, ..RemovedRouting::default() }
    }

    pub(in crate::io) fn is_empty(&self) -> bool {
        *self == RemovedRouting::default()
    }

    pub(in crate::io) fn add_route(&mut self, route: &RouteMessage) {
        if u8::from(route.header.protocol) == PROTOCOL {
            self.routes.extend(RouteKey::of(route).map(|key| key.to));
        }
    }

    pub(in crate::io) fn add_rule(&mut self, rule: &RuleMessage) {
        if !is_own_rule(rule) {
            return;
        }
        let (mut priority, mut source) = (0, None);
        for attribute in &rule.attributes {
            match attribute {
                RuleAttribute::Priority(number) => priority = *number,
                RuleAttribute::Source(addr) => source = Some(*addr),
                _ => {}
            }
        }
        self.rules.insert((priority, source));
    }

    pub(in crate::io) fn may_include(&self, entry: &RoutingEntry) -> bool {
        match entry {
            _ if self.is_unknown => true,
            RoutingEntry::Route(route) => self.routes.contains(&route.to.trunc()),
            RoutingEntry::Rule(rule) => {
                let source = rule.from.filter(|net| net.prefix_len() > 0).map(|net| net.addr());
                self.rules.contains(&(rule.priority, source))
            }
        }
    }

    /// A socket filter that drops messages about new routes and rules, and about other programs' routes. A routing daemon
    /// can change a million routes, which would displace the messages about addresses.
    pub(in crate::io) fn filter() -> [SockFilter; 8] {
        // The filter loads numbers in network byte order, but netlink uses the host's.
        let program: [(u32, u8, u8, u32); 8] = [
            (BPF_LD | BPF_H | BPF_ABS, 0, 0, TYPE_OFFSET),
            (BPF_JMP | BPF_JEQ, 5, 0, libc::RTM_NEWROUTE.to_be().into()),
            (BPF_JMP | BPF_JEQ, 4, 0, libc::RTM_NEWRULE.to_be().into()),
            (BPF_JMP | BPF_JEQ, 0, 2, libc::RTM_DELROUTE.to_be().into()),
            (BPF_LD | BPF_B | BPF_ABS, 0, 0, PROTOCOL_OFFSET),
            (BPF_JMP | BPF_JEQ, 0, 1, PROTOCOL.into()),
            (BPF_RET, 0, 0, u32::MAX),
            (BPF_RET, 0, 0, 0),
        ];
        program.map(|(code, yes, no, operand)| SockFilter::new(code as u16, yes, no, operand))
    }
}
