//! Parses one route.

use super::{Words, number, set_once, table};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::net::IpAddr;

/// Metric of an IPv6 route that names none.
const IPV6_METRIC: u32 = 1024;
const MAX_HOPS: usize = 16;
/// Each metric with its number in the kernel (`RTAX_…`).
const METRICS: [(&str, u16); 10] = [
    ("mtu", 2),
    ("window", 3),
    ("ssthresh", 6),
    ("cwnd", 7),
    ("advmss", 8),
    ("reordering", 9),
    ("hoplimit", 10),
    ("initcwnd", 11),
    ("initrwnd", 14),
    ("quickack", 15),
];
const SCOPES: [(&str, u8); 5] =
    [("global", 0), ("site", 200), ("link", 253), ("host", 254), ("nowhere", 255)];
const KINDS: [(&str, RouteKind); 6] = [
    ("unicast", RouteKind::Unicast),
    ("local", RouteKind::Local),
    ("blackhole", RouteKind::Blackhole),
    ("unreachable", RouteKind::Unreachable),
    ("prohibit", RouteKind::Prohibit),
    ("throw", RouteKind::Throw),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteKind {
    Unicast,
    Local,
    Blackhole,
    Unreachable,
    Prohibit,
    Throw,
}

/// Router preference of RFC 4191, for IPv6 only.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Preference {
    Low,
    Medium,
    High,
}

/// The place of a route among others with the same [key](Route::key), as with `ip route prepend` and `append`.
///
/// Without one of these words, the kernel refuses a route if the host already has one with its key. A refused route or rule does not stop
/// the VIP's move, and `status` gives the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    First,
    Last,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// As configured.
    pub text: String,
    pub kind: RouteKind,
    pub to: IpNet,
    /// With more than one hop, the traffic is spread over them.
    pub hops: Vec<Hop>,
    pub table: u32,
    pub metric: u32,
    pub source: Option<IpAddr>,
    pub scope: u8,
    pub tos: u8,
    pub preference: Option<Preference>,
    /// Number in the kernel (`RTAX_…`), and value.
    pub metrics: Vec<(u16, u32)>,
    /// One bit for each metric that the kernel must not change (`lock`).
    pub locked: u32,
    /// `None`: it must be the only one with its key.
    pub position: Option<Position>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hop {
    /// The gateway. In an IPv4 route, it can be an IPv6 address.
    pub via: Option<IpAddr>,
    pub dev: Option<String>,
    /// 1 to 256 after `nexthop`. Otherwise 0.
    pub weight: u16,
    /// The gateway is on the link of `dev`, even if no subnet contains it.
    pub onlink: bool,
}

impl Route {
    /// Two routes of a host must differ in this, unless the later one has a [`Position`].
    #[must_use]
    pub(crate) fn key(&self) -> (IpNet, u32, u32, u8) {
        (self.to, self.table, self.metric, self.tos)
    }
}

/// The words read so far.
#[derive(Default)]
struct Draft {
    kind: Option<RouteKind>,
    to: Option<Target>,
    table: Option<u32>,
    metric: Option<u32>,
    source: Option<IpAddr>,
    scope: Option<u8>,
    tos: Option<u8>,
    preference: Option<Preference>,
    metrics: Vec<(u16, u32)>,
    locked: u32,
    position: Option<Position>,
    /// The first one has the `via` and `dev` before any `nexthop`.
    hops: Vec<Hop>,
}

/// Destination of a route.
enum Target {
    Net(IpNet),
    /// `default`: the family of the route decides between 0.0.0.0/0 and ::/0.
    Everything,
}

/// Parses a route. `ipv6` is its family if it contains no address.
pub(crate) fn read(text: &str, ipv6: bool) -> Result<Route, String> {
    let mut words = Words::new(text);
    let mut draft = Draft { hops: vec![Hop::default()], ..Draft::default() };
    while let Some(word) = words.rest.next() {
        draft.take(word, &mut words)?;
    }
    let ipv6 = words.ipv6.unwrap_or(ipv6);
    draft.finish(text, ipv6)
}

impl Draft {
    /// Stores one word with its value.
    fn take(&mut self, word: &str, words: &mut Words<'_>) -> Result<(), String> {
        if let Some((_, kind)) = KINDS.iter().find(|(name, _)| *name == word) {
            return set_once(&mut self.kind, word, *kind);
        }
        if let Some((_, number)) = METRICS.iter().find(|(name, _)| *name == word) {
            return self.metric(word, *number, words);
        }
        match word {
            "to" => {
                let value = words.value(word)?;
                self.target(value, words)
            }
            "prepend" => set_once(&mut self.position, "prepend or append", Position::First),
            "append" => set_once(&mut self.position, "prepend or append", Position::Last),
            "table" => set_once(&mut self.table, word, table::table(words.value(word)?)?),
            "metric" | "preference" | "priority" => set_once(&mut self.metric, word, words.number(word)?),
            "src" => set_once(&mut self.source, word, words.address(word)?),
            "scope" => set_once(&mut self.scope, word, scope(words.value(word)?)?),
            "tos" | "dsfield" => set_once(&mut self.tos, word, words.number(word)?),
            "pref" => set_once(&mut self.preference, word, preference(words.value(word)?)?),
            "nexthop" if self.hops.len() > MAX_HOPS => Err(format!("more than {MAX_HOPS} nexthops")),
            "nexthop" => {
                self.hops.push(Hop { weight: 1, ..Hop::default() });
                Ok(())
            }
            "via" | "dev" | "weight" | "onlink" => self.hop(word, words),
            "proto" | "protocol" => {
                Err(format!("{word} is not allowed: haclusterd marks its own routes with it"))
            }
            _ if self.to.is_none() && self.hops.len() == 1 => self.target(word, words),
            _ => Err(format!("unknown word {word}")),
        }
    }

    fn metric(&mut self, word: &str, number: u16, words: &mut Words<'_>) -> Result<(), String> {
        let mut value = words.value(word)?;
        if value == "lock" {
            self.locked |= 1 << number;
            value = words.value(word)?;
        }
        if self.metrics.iter().any(|(other, _)| *other == number) {
            return Err(format!("{word} is given twice"));
        }
        let value =
            super::number(value).ok_or_else(|| format!("expected a number after {word}, got {value}"))?;
        self.metrics.push((number, value));
        Ok(())
    }

    fn target(&mut self, text: &str, words: &mut Words<'_>) -> Result<(), String> {
        let target = match text {
            "default" | "all" | "any" => Target::Everything,
            "default6" => Target::Net(Ipv6Net::default().into()),
            _ if !text.starts_with(|c: char| c.is_ascii_digit()) && !text.contains(':') => {
                return Err(format!("unknown word {text}"));
            }
            _ => Target::Net(words.net(text).map_err(|_| format!("expected a destination, got {text}"))?),
        };
        if let Target::Net(net) = &target {
            words.check_family(net.addr())?;
            if net.trunc() != *net {
                return Err(format!("{net} is the address of a host, write {}", net.trunc()));
            }
        }
        set_once(&mut self.to, "the destination", target)
    }

    fn hop(&mut self, word: &str, words: &mut Words<'_>) -> Result<(), String> {
        let is_nexthop = self.hops.len() > 1;
        let Some(hop) = self.hops.last_mut() else { return Ok(()) };
        match word {
            "via" => {
                let value = words.value(word)?;
                let has_family = matches!(value, "inet" | "inet6");
                let text = if has_family { words.value(word)? } else { value };
                let via: IpAddr =
                    text.parse().map_err(|_| format!("expected an IP address after via, got {text}"))?;
                if has_family && (value == "inet6") != via.is_ipv6() {
                    return Err(format!("expected an address of the family {value}, got {text}"));
                }
                if !has_family {
                    words.check_family(via)?;
                }
                set_once(&mut hop.via, word, via)
            }
            "dev" => set_once(&mut hop.dev, word, words.interface(word)?),
            "weight" if is_nexthop => {
                hop.weight = words.number(word)?;
                let legal = (1..=256).contains(&hop.weight);
                if legal {
                    Ok(())
                } else {
                    Err(format!("expected a weight from 1 to 256, got {}", hop.weight))
                }
            }
            "weight" => Err("weight is only allowed after nexthop".into()),
            _ => {
                hop.onlink = true;
                Ok(())
            }
        }
    }

    /// The route, if its words fit together.
    fn finish(mut self, text: &str, ipv6: bool) -> Result<Route, String> {
        let own = self.hops.remove(0);
        if !self.hops.is_empty() && own != Hop::default() {
            return Err("via and dev must come after nexthop".into());
        }
        let to = match self.to.ok_or("missing destination")? {
            Target::Net(net) => net,
            Target::Everything if ipv6 => Ipv6Net::default().into(),
            Target::Everything => Ipv4Net::default().into(),
        };
        let kind = self.kind.unwrap_or(RouteKind::Unicast);
        if self.hops.is_empty() && own != Hop::default() {
            self.hops.push(own);
        }
        let forwards = matches!(kind, RouteKind::Unicast | RouteKind::Local);
        if !forwards && !self.hops.is_empty() {
            return Err(format!("a route of type {} cannot have via or dev", kind_name(kind)));
        }
        if forwards && self.hops.iter().all(|hop| hop.via.is_none() && hop.dev.is_none()) {
            return Err("missing via or dev".into());
        }
        if ipv6 && self.hops.iter().any(|hop| hop.via.is_some_and(|via| via.is_ipv4())) {
            return Err("an IPv6 route cannot have an IPv4 gateway".into());
        }
        if self.preference.is_some() && !ipv6 {
            return Err("pref is only for IPv6".into());
        }
        let is_direct = self.hops.iter().all(|hop| hop.via.is_none());
        let scope = match kind {
            RouteKind::Local => 254,
            RouteKind::Unicast if is_direct => 253,
            _ => 0,
        };
        Ok(Route {
            text: text.to_owned(),
            kind,
            to,
            hops: self.hops,
            table: self.table.unwrap_or(if kind == RouteKind::Local { 255 } else { table::MAIN }),
            metric: self.metric.unwrap_or(if ipv6 { IPV6_METRIC } else { 0 }),
            source: self.source,
            scope: self.scope.unwrap_or(scope),
            tos: self.tos.unwrap_or_default(),
            preference: self.preference,
            metrics: self.metrics,
            locked: self.locked,
            position: self.position,
        })
    }
}

fn kind_name(kind: RouteKind) -> &'static str {
    KINDS.iter().find(|(_, other)| *other == kind).map_or("", |(name, _)| name)
}

fn scope(text: &str) -> Result<u8, String> {
    let named = SCOPES.iter().find(|(name, _)| *name == text).map(|(_, scope)| *scope);
    let scope = named.or_else(|| number(text)?.try_into().ok());
    scope.ok_or_else(|| format!("unknown scope {text}"))
}

fn preference(text: &str) -> Result<Preference, String> {
    match text {
        "low" => Ok(Preference::Low),
        "medium" => Ok(Preference::Medium),
        "high" => Ok(Preference::High),
        _ => Err(format!("expected low, medium or high after pref, got {text}")),
    }
}

#[cfg(test)]
mod tests;
