//! Reads one line of `virtual_routes` or `virtual_rules`, and translates it into the words of iproute2. The destination
//! comes first, and synonyms are replaced by one word.

use crate::finding::{Findings, Kind};
use crate::model::RoutingEntry;
use crate::tree::{Statement, Word};
use crate::value::{invalid, net, parse_number};
use ipnet::Ipv6Net;
use std::net::IpAddr;

/// Words of a route that have a value: the word in keepalived, the word in iproute2, and whether the value is a number.
const ROUTE: [(&str, &str, bool); 33] = [
    ("via", "via", false),
    ("dev", "dev", false),
    ("oif", "dev", false),
    ("src", "src", false),
    ("table", "table", false),
    ("metric", "metric", true),
    ("priority", "metric", true),
    ("preference", "metric", true),
    ("scope", "scope", false),
    ("tos", "tos", false),
    ("dsfield", "tos", false),
    ("protocol", "proto", false),
    ("mtu", "mtu", false),
    ("hoplimit", "hoplimit", false),
    ("advmss", "advmss", false),
    ("rtt", "rtt", false),
    ("rttvar", "rttvar", false),
    ("reordering", "reordering", true),
    ("window", "window", true),
    ("cwnd", "cwnd", false),
    ("ssthresh", "ssthresh", false),
    ("realms", "realms", false),
    ("rto_min", "rto_min", false),
    ("initcwnd", "initcwnd", true),
    ("initrwnd", "initrwnd", true),
    ("weight", "weight", true),
    ("pref", "pref", false),
    ("quickack", "quickack", true),
    ("features", "features", false),
    ("congctl", "congctl", false),
    ("fastopen_no_cookie", "fastopen_no_cookie", true),
    ("ttl-propagate", "ttl-propagate", false),
    ("expires", "expires", true),
];
/// Words of a route without a value.
const ROUTE_FLAGS: [&str; 3] = ["onlink", "nexthop", "lock"];
/// Types of routes with their numbers (`RTN_…`), which can also be written.
const TYPES: [(&str, &str); 6] = [
    ("unicast", "1"),
    ("local", "2"),
    ("blackhole", "6"),
    ("unreachable", "7"),
    ("prohibit", "8"),
    ("throw", "9"),
];

/// The same as [`ROUTE`], for rules.
const RULE: [(&str, &str, bool); 23] = [
    ("from", "from", false),
    ("to", "to", false),
    ("iif", "iif", false),
    ("dev", "iif", false),
    ("oif", "oif", false),
    ("fwmark", "fwmark", false),
    ("tos", "tos", false),
    ("dsfield", "tos", false),
    ("table", "lookup", false),
    ("lookup", "lookup", false),
    ("priority", "priority", true),
    ("preference", "priority", true),
    ("order", "priority", true),
    ("ipproto", "ipproto", false),
    ("sport", "sport", false),
    ("dport", "dport", false),
    ("uidrange", "uidrange", false),
    ("suppress_prefixlength", "suppress_prefixlength", true),
    ("suppress_ifgroup", "suppress_ifgroup", false),
    ("sup_group", "suppress_ifgroup", false),
    ("tun_id", "tun_id", true),
    ("tunnel-id", "tun_id", true),
    ("realms", "realms", false),
];
const ACTIONS: [&str; 5] = ["blackhole", "unreachable", "prohibit", "nop", "l3mdev"];

/// A line that is being translated.
struct Line<'s> {
    statement: &'s Statement,
    findings: &'s mut Findings,
    /// The words that were not read yet.
    words: std::vec::IntoIter<&'s str>,
    /// Family of the addresses read so far. `None`: there was no address.
    ipv6: Option<bool>,
    /// The line is left out.
    rejected: bool,
}

impl<'s> Line<'s> {
    fn new(statement: &'s Statement, findings: &'s mut Findings) -> Line<'s> {
        let words = std::iter::once(&statement.key).chain(statement.args.iter().map(|word| &word.text));
        let words: Vec<&str> = words.map(String::as_str).collect();
        Line { statement, findings, words: words.into_iter(), ipv6: None, rejected: false }
    }

    fn report(&mut self, what: String, remedy: &str) {
        invalid(self.findings, self.statement, what, remedy);
    }

    fn reject(&mut self, what: String) {
        self.report(what, "correct or remove the line; keepalived ignores it too");
        self.rejected = true;
    }

    /// The value after `word`. If it is missing, the finding is fatal, because keepalived does not start.
    fn value(&mut self, word: &str) -> &'s str {
        self.words.next().unwrap_or_else(|| {
            let what = format!("{word} has no value");
            self.findings.add(Kind::Fatal, &self.statement.at, what, "write one, or remove the word");
            ""
        })
    }

    /// Rejects the line if the value is not a number.
    fn check_number(&mut self, word: &str, value: &str) {
        if parse_number(value).is_none_or(|n| !(0..=i64::from(u32::MAX)).contains(&n)) {
            self.reject(format!("expected a number after {word}, got {value}"));
        }
    }

    /// The address with its prefix length. Rejects the line if an earlier address has the other family.
    fn net(&mut self, text: &str) -> Option<String> {
        let (ip, length) = text.split_once('/').map_or((text, None), |(ip, n)| (ip, Some(n)));
        let ip: IpAddr = ip.parse().ok()?;
        let net = net(self.findings, self.statement, ip, length);
        if self.ipv6.replace(ip.is_ipv6()).is_some_and(|ipv6| ipv6 != ip.is_ipv6()) {
            self.reject(format!("IPv4 and IPv6 are mixed in {}", self.statement.words()));
        }
        Some(net.to_string())
    }

    /// Rejects the line if the value is not an address.
    fn check_address(&mut self, word: &str, value: &str) {
        if self.net(value).is_none() {
            self.reject(format!("expected an IP address after {word}, got {value}"));
        } else if value.contains('/') {
            self.report(
                format!("{word} {value} has a prefix length"),
                "remove it; keepalived ignores the line",
            );
        }
    }

    /// `None`: the line was rejected.
    fn finish(self, words: Vec<String>) -> Option<RoutingEntry> {
        let is_tracked = self.statement.args.iter().all(|word| word.text != "no_track");
        (!self.rejected).then(|| RoutingEntry {
            at: self.statement.at.clone(),
            text: words.join(" "),
            is_tracked,
            is_appended: self.statement.args.iter().any(|word| word.text == "append"),
        })
    }
}

/// The name of a type of route, which is given by name or number. Another number stays as it is.
fn route_type(word: &str) -> Option<&str> {
    let known = TYPES.iter().find(|(name, number)| word == *name || word == *number).map(|(name, _)| *name);
    known.or_else(|| word.parse::<u8>().is_ok().then_some(word))
}

/// Translates a route. `None`: it is invalid, which is reported.
pub(crate) fn route(statement: &Statement, findings: &mut Findings) -> Option<RoutingEntry> {
    let mut line = Line::new(statement, findings);
    let (mut kind, mut to, mut rest, mut after_nexthop) = (None, None, Vec::<String>::new(), false);
    let (mut is_tracked, mut has_dev) = (true, false);
    while let Some(word) = line.words.next() {
        after_nexthop |= word == "nexthop";
        match word {
            "no_track" => is_tracked = false,
            "inet" | "inet6" | "append" | "prepend" => {}
            "track_group" => _ = line.value(word),
            "to" => match line.value(word) {
                value if is_destination(value) => to = Some(value),
                value => line.reject(format!("expected a destination after to, got {value}")),
            },
            "gw" | "or" => {
                let what = format!("the word {word} is obsolete in routes");
                line.report(what, "write via, or a nexthop for each gateway");
                let gateway = line.value(word);
                if word == "gw" {
                    line.check_address(word, gateway);
                    rest.extend(["via".to_owned(), gateway.to_owned()]);
                } else {
                    let what = format!("the second gateway {gateway} is left out");
                    line.report(what, "write a nexthop for each gateway");
                }
            }
            _ if kind.is_none() && route_type(word).is_some() => {
                kind = route_type(word);
                if line.words.as_slice().is_empty() {
                    line.value(word);
                }
            }
            _ if ROUTE_FLAGS.contains(&word) => rest.push(word.to_owned()),
            "via" => {
                let mut value = line.value(word);
                if value == "inet" || value == "inet6" {
                    value = line.value(word);
                }
                line.check_address(word, value);
                rest.extend([word.to_owned(), value.to_owned()]);
            }
            _ => match ROUTE.iter().find(|(keyword, ..)| *keyword == word) {
                Some((_, translated, is_number)) => {
                    let mut value = line.value(word);
                    if value == "lock" {
                        rest.extend([(*translated).to_owned(), value.to_owned()]);
                        rest.push(line.value(word).to_owned());
                        continue;
                    }
                    if *is_number {
                        line.check_number(word, value);
                    }
                    if word == "src" {
                        line.check_address(word, value);
                    }
                    has_dev |= *translated == "dev" && !after_nexthop;
                    value = value.trim();
                    // The daemon knows its routes by a protocol of its own.
                    if word != "protocol" {
                        rest.extend([(*translated).to_owned(), value.to_owned()]);
                    }
                }
                // If there are two destinations, the last one counts.
                None if is_destination(word) => to = Some(word),
                None => {
                    line.reject(format!("unknown word {word} in a route"));
                    break;
                }
            },
        }
    }
    if line.findings.is_unusable() {
        return None;
    }
    let to = match to {
        Some(to @ ("default" | "default6" | "all" | "any")) => {
            Some(if to == "default6" { "::/0" } else { to }.to_owned())
        }
        Some(to) => line.net(to).or_else(|| {
            line.reject(format!("expected a destination, got {to}"));
            None
        }),
        None if line.rejected => None,
        None => {
            line.reject("the route has no destination".into());
            None
        }
    };
    if is_tracked && !has_dev && !line.rejected {
        let what = format!("keepalived does not track the route {} without an interface", statement.words());
        line.report(what, "add dev INTERFACE or no_track; haclusterd restores it if it is removed");
    }
    let start = kind.map(str::to_owned).into_iter().chain(to);
    line.finish(start.chain(rest).collect())
}

fn is_destination(word: &str) -> bool {
    matches!(word, "default" | "default6" | "all" | "any")
        || word.split('/').next().is_some_and(|ip| ip.parse::<IpAddr>().is_ok())
}

/// Translates a rule. `None`: it is invalid, which is reported.
pub(crate) fn rule(statement: &Statement, findings: &mut Findings) -> Option<RoutingEntry> {
    let mut line = Line::new(statement, findings);
    let mut translated: Vec<String> = Vec::new();
    let (mut priority, mut goto, mut actions) = (None, None, 0);
    while let Some(word) = line.words.next() {
        match word {
            "no_track" | "inet" | "inet6" | "type" => {}
            "protocol" | "track_group" => _ = line.value(word),
            "not" => translated.push(word.to_owned()),
            "goto" => {
                let target = line.value(word);
                line.check_number(word, target);
                goto = parse_number(target);
                actions += 1;
                translated.extend([word.to_owned(), target.to_owned()]);
            }
            _ if ACTIONS.contains(&word) => {
                actions += 1;
                translated.push(word.to_owned());
            }
            _ => {
                let Some((_, name, is_number)) = RULE.iter().find(|(keyword, ..)| *keyword == word) else {
                    line.reject(format!("unknown word {word} in a rule"));
                    break;
                };
                let mut value = line.value(word).to_owned();
                match *name {
                    "from" | "to" if value != "all" && value != "any" && value != "default" => {
                        match line.net(&value) {
                            Some(net) => value = net,
                            None => line.reject(format!("expected an IP address after {word}, got {value}")),
                        }
                    }
                    "sport" | "dport" if !value.contains('-') => {
                        line.reject(format!("expected a range such as 80-80 after {word}, got {value}"))
                    }
                    "lookup" => actions += 1,
                    "priority" => priority = parse_number(&value),
                    _ => {}
                }
                if *is_number {
                    line.check_number(word, &value);
                }
                translated.extend([(*name).to_owned(), value]);
            }
        }
    }
    if line.findings.is_unusable() {
        return None;
    }
    if !line.rejected {
        check_rule(&mut line, priority, goto, actions);
    }
    line.finish(translated)
}

/// Adds a priority to each rule without one: 16384, 16383 and so on in the order of the file, separately for IPv4 and IPv6.
/// keepalived does the same.
pub(crate) fn add_rule_priorities(statements: &mut [Statement], findings: &mut Findings) {
    let mut next = [16384_i64; 2];
    for statement in statements {
        let is_instance = statement.key == "vrrp_instance";
        let body = statement.body.iter_mut().flatten();
        let rules: Vec<&mut Statement> = match statement.key.as_str() {
            "static_rules" => body.collect(),
            "vrrp_instance" => {
                let blocks = body.filter(|inner| inner.key == "virtual_rules");
                blocks.filter_map(|block| block.body.as_mut()).flatten().collect()
            }
            _ => continue,
        };
        for line in rules {
            let Some(rule) = rule(line, &mut Findings::default()) else { continue };
            let words = || rule.text.split(' ');
            if words().any(|word| word == "priority") {
                continue;
            }
            let ipv6 = line.key == "inet6" || words().any(|word| word.parse::<Ipv6Net>().is_ok());
            let next = &mut next[usize::from(ipv6)];
            let priority = *next;
            *next -= 1;
            if is_instance {
                let what = format!("the rule has no priority and gets {priority}");
                let remedy = "write one; otherwise it changes when rules are added or removed above";
                invalid(findings, line, what, remedy);
            }
            let more = ["priority".to_owned(), priority.to_string()];
            line.args.extend(more.map(|text| Word { text, quoted: false }));
        }
    }
}

fn check_rule(line: &mut Line<'_>, priority: Option<i64>, goto: Option<i64>, actions: usize) {
    if actions != 1 {
        line.reject(format!("the rule has {actions} actions instead of one"));
    }
    if let (Some(own), Some(target)) = (priority, goto)
        && own >= target
    {
        line.reject(format!("goto {target} does not lead to a later rule"));
    }
}
