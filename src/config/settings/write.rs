//! Writes `[cluster]` and `[[vip]]` as TOML, for the cluster settings and for the files of joining nodes.

use crate::config::key::{self, KeySpec};
use crate::config::parse::values::{profiles, show};
use crate::config::{Address, Announce, Cluster, Config, Placement, Vip};
use crate::engine::health::Track;
use crate::engine::time::Timers;
use ipnet::IpNet;
use std::fmt::Display;
use std::time::Duration;

/// Begins the cluster settings that `init` makes. Stored settings and operators' files are recognized by this wording.
pub(crate) const SETTINGS_HEADER: &str =
    "# The settings of all nodes. To change them: haclusterd settings edit\n";
const VIP: &str = "\n[[vip]]\n";

impl Config {
    /// The text of `[cluster]` and `[[vip]]`, which a joining node gets because they must be the same on every node.
    #[must_use]
    pub fn shared_toml(&self) -> String {
        let mut text = self.cluster.to_toml();
        for mut vip in self.vips.iter().cloned() {
            // Each host takes these from its own keepalived.conf.
            if self.is_keepalived_conf() {
                vip.real_prefix = false;
                vip.routes.clear();
            }
            text += &shared_vip(&vip);
        }
        text
    }

    /// The first cluster settings of a cluster that this node creates. `checks`: further tables.
    #[must_use]
    pub(crate) fn first_settings(&self, checks: &str) -> String {
        let mut text = SETTINGS_HEADER.to_owned() + &self.cluster.to_toml();
        for vip in &self.vips {
            text += &shared_vip(vip);
            // For nodes that do not find the subnet, or do not look for it.
            let is_on_network = !vip.announce.is_routed() && vip.interface.as_deref() != Some("lo");
            if !vip.has_own_interface && is_on_network && vip.interface != self.node.interface {
                text.extend(vip.interface.iter().map(|interface| text_line(key::vip::INTERFACE, interface)));
            }
        }
        text + checks
    }
}

/// The text of a new `[[vip]]`. Without `name`, the VIP is named after its first address.
#[must_use]
pub(crate) fn vip_section(name: Option<&str>, addresses: &[IpNet], preempt: bool, delay: Duration) -> String {
    let name = name.map(|name| text_line(key::vip::NAME, name)).unwrap_or_default();
    [VIP, &name, &list(key::vip::ADDRESSES, addresses), &preemption(preempt, delay)].concat()
}

fn timer_lines(Timers { advert, lease }: Timers) -> String {
    text_line(key::cluster::ADVERT_INTERVAL, show(advert)) + &text_line(key::cluster::LEASE, show(lease))
}

/// Replaces the timers that [`Cluster::to_toml`] has written by their profile, if they have one.
pub(super) fn with_profile(text: &str) -> String {
    let mut text = text.to_owned();
    for (name, timers) in profiles() {
        text = text.replace(&timer_lines(timers), &text_line(key::cluster::PROFILE, name));
    }
    text
}

impl Cluster {
    /// The table `[cluster]`.
    pub(in crate::config) fn to_toml(&self) -> String {
        let Cluster {
            voters_max,
            strict_pair,
            pair_fallback,
            yield_votes,
            forget_after,
            spread,
            timers,
            gateway,
            strict_health,
            release_if_all_failed,
            managed_from,
            level,
        } = self;
        let mut text = String::from("[cluster]\n") + &line(key::cluster::VOTERS_MAX, voters_max);
        text += &timer_lines(*timers);
        if *strict_pair {
            text += &text_line(key::cluster::ON_MINORITY, "release");
        }
        if *pair_fallback {
            text += &line(key::cluster::PAIR_FALLBACK, true);
        }
        if !yield_votes {
            text += &line(key::cluster::YIELD_VOTES, false);
        }
        text.extend(forget_after.map(|time| text_line(key::cluster::FORGET_AFTER, show(time))));
        if *spread {
            text += &line(key::cluster::SPREAD, true);
        }
        if !strict_health {
            text += &line(key::cluster::STRICT_HEALTH, false);
        }
        if *release_if_all_failed {
            text += &text_line(key::cluster::ALL_FAILED, "release");
        }
        text.extend(gateway.map(|gateway| text_line(key::cluster::GATEWAY, gateway)));
        text += &list(key::cluster::MANAGED_FROM, managed_from);
        if let Some(level) = level {
            text += &line(key::cluster::LEVEL, level);
        }
        text
    }
}

/// A `[[vip]]` with the keys that every node must have.
pub(super) fn shared_vip(vip: &Vip) -> String {
    let Vip {
        name,
        addresses,
        routes,
        rules,
        preempt,
        stays_by_role,
        preempt_delay,
        announce_refresh,
        finish,
        finish_ports,
        reset_delay,
        balance,
        announce,
        placement,
        find_interface,
        real_prefix,
        // Each host has its own: see `keep_local_keys`.
        preempts_at_once: _,
        has_own_interface: _,
        has_own_routes: _,
        has_own_rules: _,
        priority: _,
        interface: _,
        notify: _,
        // No key of a `[[vip]]` sets these.
        id: _,
        excluded: _,
        virtual_mac: _,
    } = vip;
    // Without `dev`, a label depends on the interface of the VIP.
    let shared = |address: &Address| match address.interface {
        Some(_) => address.to_string(),
        None => address.net.to_string(),
    };
    [
        VIP.into(),
        text_line(key::vip::NAME, name),
        list(key::vip::ADDRESSES, addresses.iter().map(shared)),
        list(key::vip::ROUTES, routes.iter().map(|route| &route.text)),
        list(key::vip::RULES, rules.iter().map(|rule| &rule.text)),
        preemption(*preempt || *stays_by_role, *preempt_delay),
        if *preempt && placement.role.is_some() && preempt_delay.is_zero() {
            line(key::vip::PREEMPT, true)
        } else {
            String::new()
        },
        text_line(key::vip::ANNOUNCE_REFRESH, show(announce_refresh.unwrap_or_default())),
        finish.map(|time| text_line(key::vip::FINISH, show(time))).unwrap_or_default(),
        finish_ports
            .as_ref()
            .map(|ports| line(key::vip::FINISH_PORTS, format!("{:?}", Vec::from_iter(ports))))
            .unwrap_or_default(),
        reset_delay.map(|delay| text_line(key::vip::RESET_DELAY, show(delay))).unwrap_or_default(),
        balanced(balance),
        announce.to_toml(),
        placement.to_toml(),
        if *real_prefix { line(key::vip::REAL_PREFIX, true) } else { String::new() },
        if *find_interface { line(key::vip::FIND_INTERFACE, true) } else { String::new() },
    ]
    .concat()
}

impl Announce {
    /// The line for a `[[vip]]`. Empty for the default.
    #[must_use]
    pub(crate) fn to_toml(self) -> String {
        match self {
            Announce::Arp => String::new(),
            Announce::NoCloud => text_line(key::vip::CLOUD, "none"),
            Announce::Cloud(cloud) => text_line(key::vip::CLOUD, cloud.as_str()),
            Announce::Bgp => text_line(key::vip::ANNOUNCE, "bgp"),
        }
    }
}

impl Placement {
    /// A line of TOML for each key that is set.
    #[must_use]
    pub(crate) fn to_toml(&self) -> String {
        let Placement { checks, role, ports, prefer, only } = self;
        let mut text = String::new();
        if let Some(checks) = checks {
            let entries: Vec<String> = checks.iter().map(entry).collect();
            text += &line(key::vip::CHECKS, format!("[{}]", entries.join(", ")));
        }
        text.extend(role.as_ref().map(|role| text_line(key::vip::ROLE, role)));
        if let Some(ports) = ports {
            text += &line(key::vip::PORTS, format!("{:?}", Vec::from_iter(ports)));
        }
        text + &list(key::vip::PREFER, prefer) + &list(key::vip::ONLY, only)
    }
}

/// An entry of `checks`.
fn entry(Track { check, weight, reverse }: &Track) -> String {
    if weight.is_none() && reverse.is_none() {
        return quoted(check);
    }
    let weight = weight.map(|weight| format!(", weight = {weight}")).unwrap_or_default();
    let reverse = reverse.map(|reverse| format!(", reverse = {reverse}")).unwrap_or_default();
    format!("{{ check = {}{weight}{reverse} }}", quoted(check))
}

fn preemption(preempt: bool, delay: Duration) -> String {
    let text = if preempt { String::new() } else { line(key::vip::PREEMPT, false) };
    if delay.is_zero() { text } else { text + &text_line(key::vip::PREEMPT_DELAY, show(delay)) }
}

pub(super) fn balanced(ports: &[u16]) -> String {
    if ports.is_empty() { String::new() } else { line(key::vip::BALANCE, format!("{ports:?}")) }
}

/// `key = ["…", "…"]`, or nothing for an empty list.
fn list(key: &KeySpec, all: impl IntoIterator<Item = impl ToString>) -> String {
    let all: Vec<String> = all.into_iter().map(|one| quoted(&one.to_string())).collect();
    if all.is_empty() { String::new() } else { line(key, format!("[{}]", all.join(", "))) }
}

/// `key = "…"`
pub(super) fn text_line(key: &KeySpec, value: impl ToString) -> String {
    line(key, quoted(&value.to_string()))
}

pub(super) fn line(key: &KeySpec, value: impl Display) -> String {
    format!("{} = {value}\n", key.name())
}

pub(super) fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Config {
        Config::parse(text, "t.toml".as_ref()).unwrap()
    }

    #[test]
    fn shared_keys_are_written_as_they_were_read() {
        let shared = r#"[cluster]
voters_max = 5
advert_interval = "20ms"
lease = "1s 500ms"
on_minority = "release"
strict_health = false
all_failed = "release"
gateway = "10.0.0.1"
managed_from = ["lb1", "lb2"]
level = 2

[[vip]]
name = "web"
addresses = ["10.0.0.100/24", "fd00::100/64"]
routes = ["default via 10.0.0.1 table 9"]
rules = ["from 10.0.0.100 table 9"]
preempt = false
preempt_delay = "5s"
announce_refresh = "0s"
finish = "1m"
finish_ports = [443, 8443]
balance = [80, 443]
cloud = "none"
checks = ["haproxy", { check = "link", weight = -20, reverse = true }]
role = "primary"
prefer = ["lb2", "lb1"]
only = ["lb1", "lb2"]
"#;
        let config =
            parse(&format!("[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n{shared}"));
        assert_eq!(config.shared_toml(), shared);
    }
}
