//! The keys of a `[[vip]]` that say which nodes may own it: `checks`, `role`, `ports`, `prefer` and `only`.

use super::{Announce, Check, Config, Kind, Vip};
use crate::engine::health::{Initial, Track};
use haclusterd_proto::Role;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// keepalived waits for three adverts before it takes a VIP back.
const START_TIME: Duration = Duration::from_secs(3);

/// Which nodes may own a VIP, and in which order. It is the same on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Placement {
    /// The checks that count for the VIP. `None`: none if it has a role, and otherwise all that are not roles.
    pub checks: Option<Vec<Track>>,
    /// Name of a check. Only nodes on which it passes may own the VIP.
    pub role: Option<String>,
    /// The TCP ports on which a node must listen. `None`: the owner's listeners say which ones.
    pub ports: Option<BTreeSet<u16>>,
    /// Names of nodes, the best one first. The order ranks before priorities.
    pub prefer: Vec<String>,
    /// Names of the nodes that may own the VIP. Empty: all.
    pub only: Vec<String>,
}

impl Placement {
    /// The same placement, with those lists sorted whose order has no meaning.
    pub(super) fn sorted(&self) -> Placement {
        let mut sorted = self.clone();
        if let Some(checks) = &mut sorted.checks {
            checks.sort_by(|a, b| a.check.cmp(&b.check));
        }
        sorted.only.sort();
        sorted
    }

    /// The names in `checks` and `role`.
    pub(crate) fn named_checks(&self) -> impl Iterator<Item = &String> {
        self.checks.iter().flatten().map(|track| &track.check).chain(&self.role)
    }

    /// Whether `only` lets the node with this name own the VIP.
    #[must_use]
    pub(crate) fn allows(&self, node: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| name == node)
    }

    /// Whether the check with this name counts for the VIP, if it is not the role of another one.
    #[must_use]
    pub(crate) fn counts(&self, check: &str) -> bool {
        self.counts_all_checks() || self.named_checks().any(|named| named == check)
    }

    /// Whether all checks apply to the VIP, except those that are roles.
    pub(super) fn counts_all_checks(&self) -> bool {
        self.checks.is_none() && self.role.is_none()
    }
}

impl Config {
    /// Whether the check with this name is the role of a VIP.
    #[must_use]
    pub(crate) fn is_role(&self, check: &str) -> bool {
        self.vips.iter().any(|vip| vip.placement.role.as_deref() == Some(check))
    }

    /// The VIP's `checks`. A VIP that BGP announces always depends on the BGP connection, so that check is added.
    #[must_use]
    pub(crate) fn checks_of(&self, vip: &Vip) -> Option<Vec<Track>> {
        let placement = &vip.placement;
        let mut tracks = placement.checks.clone();
        if vip.announce != Announce::Bgp || placement.counts_all_checks() {
            return tracks;
        }
        let is_bgp = |check: &&Check| check.kind == Kind::Bgp || check.name == "bgp";
        for Check { name, .. } in self.checks.iter().filter(is_bgp) {
            if !placement.named_checks().any(|named| named == name) {
                tracks.get_or_insert_default().push(Track {
                    check: name.clone(),
                    weight: None,
                    reverse: None,
                });
            }
        }
        tracks
    }

    /// Whether each check that counts for a VIP has a weight, so that none can put this node in fault. The number in a file can, whatever its weight.
    #[must_use]
    pub(crate) fn has_only_weights(&self) -> bool {
        for vip in &self.vips {
            for check in self.checks.iter().filter(|check| vip.placement.counts(&check.name)) {
                let track = vip.placement.checks.iter().flatten().find(|track| track.check == check.name);
                let weight = track.and_then(|track| track.weight).unwrap_or(check.counting.weight);
                if weight == 0 || matches!(check.kind, Kind::File(_)) {
                    return false;
                }
            }
        }
        true
    }

    /// Time that the VIP's service gets to open its ports after its check has recovered. Zero if a check tests the ports, or if the
    /// operator has chosen the delay.
    pub(crate) fn start_time(&self, vip: &Vip) -> Duration {
        if vip.preempts_at_once || !vip.preempt_delay.is_zero() || vip.placement.role.is_some() {
            return Duration::ZERO;
        }

        let mut time = Duration::ZERO;
        for check in
            self.checks.iter().filter(|check| vip.placement.counts(&check.name) && !self.is_role(&check.name))
        {
            match check.kind {
                Kind::Process(_) | Kind::Script(_) => time = START_TIME,
                Kind::Nginx(_) | Kind::Http(_) | Kind::Tcp(_) | Kind::Udp(_) => return Duration::ZERO,
                Kind::File(_) | Kind::Interface(_) | Kind::Gateway(_) | Kind::Bgp => {}
            }
        }
        time
    }

    /// Whether no check of the kind `nginx` counts for the VIP. A node without such a check, such as a witness, assumes
    /// that other nodes have one with the default name.
    #[must_use]
    pub(crate) fn ignores_nginx(&self, vip: &Vip) -> bool {
        let own = self.checks.iter().filter(|check| matches!(check.kind, Kind::Nginx(_)));
        let mut names: Vec<&str> = own.map(|check| check.name.as_str()).collect();
        if names.is_empty() {
            names.push("nginx");
        }
        let counts = |name: &str| {
            vip.placement.named_checks().any(|named| named == name)
                || vip.placement.counts_all_checks() && !self.is_role(name)
        };
        !names.into_iter().any(counts)
    }

    /// Warnings about checks that VIPs name: those that this node lacks, and roles that can pass without a result.
    #[must_use]
    pub(crate) fn named_checks_advice(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.node.role == Role::Witness {
            return warnings;
        }
        let mut lacking: BTreeMap<&String, Vec<&str>> = BTreeMap::new();
        for vip in self.vips.iter().filter(|vip| vip.placement.allows(&self.node.name)) {
            for name in vip.placement.named_checks() {
                if !self.checks.iter().any(|check| check.name == *name) {
                    lacking.entry(name).or_default().push(&vip.name);
                }
            }
        }
        for (name, vips) in lacking {
            let more = if vips.len() > 1 { format!(" and {} more", vips.len() - 1) } else { String::new() };
            warnings.push(format!(
                "{}{more}: this node has no check {name}, so it is treated as failed here; add a [[check]] with \
                 name = \"{name}\" to the cluster settings, or to this node's file",
                vips[0]
            ));
        }
        for Check { name, counting, .. } in self.checks.iter().filter(|check| self.is_role(&check.name)) {
            if counting.reverse {
                warnings.push(format!(
                    "check {name}: with reverse, a node also has this role while its service is down; test for the \
                     role itself, and remove reverse"
                ));
            } else if counting.initial == Initial::Up {
                warnings.push(format!(
                    "check {name}: with initial = \"up\", a node has this role before the check has run; remove initial"
                ));
            }
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use haclusterd_proto::settings::Settings;
    use std::path::Path;
    use std::time::Duration;

    const NODE: &str = "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n";
    const VIP: &str = "[[vip]]\nname = 'db'\naddresses = ['10.0.0.9']\n";
    const CHECKS: &str = "[[check]]\nkind = 'nginx'\nname = 'web'\n[[check]]\nkind = 'http'\nname = 'primary'\nurl = 'http://[::1]/'\n";

    fn read(text: &str, settings: Option<&str>) -> Result<Config, String> {
        let settings = settings.map(|text| Settings { version: 3, text: text.into() });
        Config::parse_with(text, Path::new("h.toml"), settings.as_ref()).map_err(|error| error.to_string())
    }

    fn with(keys: &str) -> Config {
        read(&format!("{NODE}{VIP}{keys}\n{CHECKS}"), None).unwrap()
    }

    #[test]
    fn each_shared_key_is_passed_on_and_changes_the_digest() {
        let mut digests = vec![with("").digest()];
        for keys in [
            "checks = []",
            "checks = 'web'",
            "checks = [{ check = 'web', weight = -20 }]",
            "checks = [{ check = 'web', reverse = false }, 'primary']",
            "role = 'primary'",
            "role = 'primary'\nfinish = '10m'",
            "prefer = ['lb1', 'lb2']",
            "prefer = ['lb2', 'lb1']",
            "only = ['lb2', 'lb1']",
        ] {
            let config = with(keys);
            let shared = config.shared_toml();
            assert_eq!(read(&format!("{NODE}{shared}"), None).unwrap().vips, config.vips, "{keys}");
            assert!(!digests.contains(&config.digest()), "{keys}");
            digests.push(config.digest());
        }
        let sorted = with("only = ['lb1', 'lb2']\nchecks = ['primary', 'web']");
        assert_eq!(sorted.digest(), with("only = ['lb2', 'lb1']\nchecks = ['web', 'primary']").digest());
    }

    #[test]
    fn priority_belongs_to_one_host() {
        let (own, plain) = (with("priority = 90"), with(""));
        assert_eq!((own.digest(), own.shared_toml()), (plain.digest(), plain.shared_toml()));
        let merged =
            read(&format!("{NODE}{VIP}priority = 90"), Some(&format!("{VIP}prefer = 'lb2'"))).unwrap();
        assert_eq!(merged.vips[0].priority, own.vips[0].priority);
        assert_eq!(merged.vips[0].placement.prefer, ["lb2"]);
        assert_eq!(merged.advice(), [""; 0]);
        let error = read(NODE, Some(&format!("{VIP}priority = 90"))).unwrap_err();
        assert!(error.contains(":4: vip.priority: belongs to one node; "), "{error}");
    }

    #[test]
    fn vip_with_a_role_stays_on_its_owner_unless_its_keys_ask_for_preemption() {
        for (keys, preempts) in [
            ("", false),
            ("preempt = false", false),
            ("preempt = true", true),
            ("preempt_delay = '5s'", true),
        ] {
            let config = with(&format!("role = 'primary'\n{keys}"));
            assert_eq!(config.vips[0].preempt, preempts, "{keys}");

            let joined = read(&format!("{NODE}{}{CHECKS}", config.shared_toml()), None).unwrap();
            assert_eq!((joined.vips[0].preempt, joined.digest()), (preempts, config.digest()), "{keys}");
        }
        // The last release has this digest too.
        assert_eq!(with("role = 'primary'").digest(), with("role = 'primary'\npreempt = true").digest());
    }

    #[test]
    fn role_resets_connections_by_default() {
        assert_eq!(with("role = 'primary'").vips[0].finish, Some(Duration::ZERO));
        assert_eq!(with("role = 'primary'\nfinish = '3s'").vips[0].finish, Some(Duration::from_secs(3)));
    }

    #[test]
    fn mistakes_are_reported_with_line_key_and_remedy() {
        for (keys, message) in [
            ("checks = [7]", "vip.checks: expected the name of a check, got a number; write checks = ["),
            ("checks = ['a', 'a']", "vip.checks: a is listed twice; remove one"),
            ("checks = ['a/b']", "vip.checks: invalid name \"a/b\"; use 1 to 32"),
            ("checks = ['a']\nrole = 'a'", "vip.checks: a is also the role; remove it here"),
            ("role = ['a']", "vip.role: expected a text in quotes, got a list"),
            ("role = ''", "vip.role: invalid name \"\"; use 1 to 32"),
            ("prefer = ['lb1,lb2']", "vip.prefer: \"lb1,lb2\" is not a node name; "),
            ("prefer = ['lb1', 'lb1']", "vip.prefer: lb1 is listed twice; remove one"),
            (
                "prefer = ['lb3']\nonly = ['lb1']",
                "vip.prefer: lb3 is not in only, so it cannot own the VIP; ",
            ),
            ("only = []", "vip.only: no node could own the VIP; "),
            ("priority = 255", "vip.priority: expected a number from 1 to 254, got 255"),
            ("check = ['a']", "vip.check: unknown key; did you mean checks?"),
        ] {
            let error = read(&format!("{NODE}{VIP}{keys}"), None).unwrap_err();
            assert!(error.starts_with(&format!("h.toml:8: {message}")), "{error}");
        }
    }

    #[test]
    fn lacking_check_causes_a_warning_only_on_nodes_that_could_own_the_vip() {
        assert!(with("checks = ['haproxy']").advice()[0].starts_with("db: this node has no check haproxy, "));
        assert!(with("role = 'leader'").advice()[0].starts_with("db: this node has no check leader, "));
        assert_eq!(with("role = 'leader'\nonly = ['lb2']").advice(), [""; 0]);
        assert_eq!(with("role = 'primary'\nchecks = ['web']").advice(), [""; 0]);
        let witness = read(&format!("{NODE}role = 'witness'\n{VIP}role = 'leader'"), None).unwrap();
        assert_eq!(witness.advice(), [""; 0]);
    }

    #[test]
    fn role_that_passes_without_an_answer_causes_a_warning() {
        for key in ["reverse = true", "initial = 'up'"] {
            let config = read(&format!("{NODE}{VIP}role = 'primary'\n{CHECKS}{key}"), None).unwrap();
            assert!(config.advice()[0].starts_with("check primary: with "), "{key}");
        }
    }

    #[test]
    fn only_a_service_without_a_test_of_its_ports_gets_time_to_start() {
        let checks = "[[check]]\nkind = 'process'\nprogram = 'haproxy'\n[[check]]\nkind = 'tcp'\naddress = '127.0.0.1:80'";
        for (keys, seconds) in [
            ("checks = ['process']", 3),
            ("", 0),
            ("checks = []", 0),
            ("checks = ['process']\nrole = 'tcp'", 0),
            ("checks = ['process']\npreempt_delay = '1s'", 0),
            ("checks = ['process']\npreempt_delay = '0s'", 0),
        ] {
            let config = read(&format!("{NODE}{VIP}{keys}\n{checks}"), None).unwrap();
            assert_eq!(config.start_time(&config.vips[0]).as_secs(), seconds, "{keys}");
        }
    }

    #[test]
    fn nginx_is_ignored_unless_its_check_counts() {
        let ignores = |config: Config| config.ignores_nginx(&config.vips[0]);
        for (keys, expected) in
            [("", false), ("checks = ['web']", false), ("checks = []", true), ("role = 'primary'", true)]
        {
            assert_eq!(ignores(with(keys)), expected, "{keys}");
        }
        for (keys, expected) in [("", false), ("checks = ['nginx']", false), ("checks = ['haproxy']", true)] {
            assert_eq!(ignores(read(&format!("{NODE}{VIP}{keys}"), None).unwrap()), expected, "{keys}");
        }
    }

    #[test]
    fn bgp_connection_counts_for_each_vip_that_bgp_announces() {
        let names = |keys: &str| {
            let config = with(&format!("announce = 'bgp'\n{keys}"));
            Some(config.checks_of(&config.vips[0])?.into_iter().map(|track| track.check).collect::<Vec<_>>())
        };
        assert_eq!(names(""), None);
        assert_eq!(names("checks = ['web']").unwrap(), ["web", "bgp"]);
        assert_eq!(names("checks = ['bgp']").unwrap(), ["bgp"]);
        assert_eq!(names("role = 'primary'").unwrap(), ["bgp"]);
    }
}
