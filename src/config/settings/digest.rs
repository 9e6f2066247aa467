//! A digest of everything that must be the same on all nodes, so that nodes can compare their configurations.

use crate::config::proxies::USUAL_FINISH;
use crate::config::{Cluster, Config, Vip};
use crate::engine::time::Timers;
use ipnet::IpNet;
use std::fmt::Write;

impl Config {
    /// Equal on two nodes if they have the same VIP addresses, preemption, placement, timers, number of voters and rules
    /// for failed checks. Names, interfaces and the gateway are left out, because they may differ between hosts.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let digest = ring::digest::digest(&ring::digest::SHA256, self.canonical().as_bytes());
        digest.as_ref().iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    /// The hashed text. Other releases must get the same one, so a value that is left out stays out, and a new
    /// key adds nothing while it has its default.
    fn canonical(&self) -> String {
        let Cluster {
            voters_max,
            strict_pair,
            pair_fallback,
            yield_votes,
            forget_after,
            spread,
            timers,
            strict_health,
            release_if_all_failed,
            level,
            gateway: _,
            managed_from: _,
        } = self.cluster;
        let Timers { advert, lease } = self.compared_timers.unwrap_or(timers);
        let (advert, lease) = (advert.as_micros(), lease.as_micros());
        let mut text = format!(
            "haclusterd configuration v1\nvoters_max {voters_max}\nadvert_us {advert}\nlease_us {lease}\n"
        );
        if strict_pair {
            text.push_str("on_minority release\n");
        }
        if pair_fallback {
            text.push_str("pair_fallback true\n");
        }
        if !yield_votes {
            text.push_str("yield_votes false\n");
        }
        text.extend(forget_after.map(|time| format!("forget_after_us {}\n", time.as_micros())));
        if spread {
            text.push_str("spread true\n");
        }
        if !strict_health {
            text.push_str("strict_health false\n");
        }
        if release_if_all_failed {
            text.push_str("all_failed release\n");
        }
        if let Some(level) = level {
            let _ = writeln!(text, "level {level}");
        }
        let mut vips: Vec<String> = self.vips.iter().map(canonical_vip).collect();
        vips.sort_unstable();
        text + &vips.concat()
    }
}

fn canonical_vip(vip: &Vip) -> String {
    let Vip {
        addresses,
        preempt,
        stays_by_role,
        preempt_delay,
        balance,
        finish,
        reset_delay,
        announce,
        placement,
        // Each host has its own.
        priority: _,
        // These do not affect which node owns the VIP.
        name: _,
        finish_ports: _,
        preempts_at_once: _,
        routes: _,
        rules: _,
        interface: _,
        has_own_interface: _,
        has_own_routes: _,
        has_own_rules: _,
        find_interface: _,
        real_prefix: _,
        announce_refresh: _,
        notify: _,
        // No key of a `[[vip]]` sets these.
        id: _,
        excluded: _,
        virtual_mac: _,
    } = vip;
    let mut nets: Vec<IpNet> = addresses.iter().map(|address| address.net).collect();
    nets.sort_unstable();
    let mut text = "vip".to_owned();
    text.extend(nets.iter().map(|net| format!(" {net}")));
    let preempt = *preempt || *stays_by_role;
    let _ = write!(text, " preempt {preempt} delay_us {}", preempt_delay.as_micros());
    text.extend(balance.iter().map(|port| format!(" balance {port}")));
    let _ = writeln!(text, " finish_us {}", finish.unwrap_or(USUAL_FINISH).as_micros());
    text.extend(reset_delay.map(|delay| format!("reset_delay_us {}\n", delay.as_micros())));
    if announce.is_routed() {
        text += &announce.to_toml();
    }
    text + &placement.sorted().to_toml()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn digest(rest: &str) -> u64 {
        let text = format!("[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n{rest}");
        Config::parse(&text, Path::new("test.toml")).unwrap().digest()
    }

    #[test]
    fn digest_ignores_order_names_and_interfaces() {
        let a =
            digest("[[vip]]\naddresses = ['10.0.0.8/24', 'fd00::8/64']\n[[vip]]\naddresses = ['10.0.0.9']");
        let b = digest(
            "[cluster]\nprofile = 'lan'\ngateway = '10.0.0.254'\n[[vip]]\nname = 'x'\ninterface = 'eth7'\n\
             addresses = '10.0.0.9/32'\n[[vip]]\naddresses = ['fd00::8/64', '10.0.0.8/24']",
        );
        assert_eq!(a, b);
    }

    #[test]
    fn digest_changes_with_every_shared_setting() {
        let base = digest("[[vip]]\naddresses = ['10.0.0.9']");
        for other in [
            "[[vip]]\naddresses = ['10.0.0.8']",
            "[[vip]]\naddresses = ['10.0.0.9/24']",
            "[[vip]]\naddresses = ['10.0.0.9']\npreempt = false",
            "[[vip]]\naddresses = ['10.0.0.9']\npreempt_delay = '5s'",
            "[[vip]]\naddresses = ['10.0.0.9']\nfinish = '0s'",
            "[[vip]]\naddresses = ['10.0.0.9']\nbalance = [80]",
            "[cluster]\nprofile = 'wan'\n[[vip]]\naddresses = ['10.0.0.9']",
            "[cluster]\nstrict_health = false\n[[vip]]\naddresses = ['10.0.0.9']",
            "[cluster]\nvoters_max = 5\n[[vip]]\naddresses = ['10.0.0.9']",
            "[cluster]\non_minority = 'release'\n[[vip]]\naddresses = ['10.0.0.9']",
            "[cluster]\nall_failed = 'release'\n[[vip]]\naddresses = ['10.0.0.9']",
            "[cluster]\nlevel = 2\n[[vip]]\naddresses = ['10.0.0.9']",
            "",
        ] {
            assert_ne!(base, digest(other), "{other}");
        }
    }

    #[test]
    fn unwritten_finish_counts_as_ten_minutes_whatever_the_checks_are() {
        let vip = "[[vip]]\naddresses = ['10.0.0.9']\n";
        assert_eq!(digest(vip), digest(&format!("{vip}finish = '10m'")));
        assert_eq!(digest(vip), digest(&format!("{vip}[[check]]\nkind = 'nginx'")));
    }

    #[test]
    fn digest_is_the_same_in_every_release() {
        assert_eq!(digest(""), 15_872_980_427_282_132_234);
    }
}
