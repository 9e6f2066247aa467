//! `routes` and `rules` of a `[[vip]]` or `[[vrrp]]`.

use super::section::Section;
use super::types::texts;
use super::{Seen, Vip};
use crate::config::error::{Fault, Problems};
use crate::config::{key, routing};

/// Maximum number of routes of a VIP, and of rules. The kernel needs some microseconds for each, and the addresses are
/// announced only afterwards.
pub(in crate::config) const MAX_ENTRIES: usize = 64;

/// Reads both keys into `vip`. `is_also_vip`: this is a virtual router with the addresses of a `[[vip]]`, whose routes and
/// rules it may repeat.
pub(super) fn read(
    section: &mut Section<'_>,
    problems: &mut Problems<'_>,
    seen: &mut Seen,
    vip: &mut Vip,
    is_also_vip: bool,
) {
    // The family of routes and rules without an address. IPv4 if the VIP has addresses of both families.
    let ipv6 = vip.is_ipv6() && vip.ips().all(|ip| ip.is_ipv6());
    let route = |text: &str| routing::route(text, ipv6).map_err(|problem| fault(text, &problem, "route"));
    let rule = |text: &str| routing::rule(text, ipv6).map_err(|problem| fault(text, &problem, "rule"));
    vip.routes = section.read_with(problems, key::vip::ROUTES, texts(route)).unwrap_or_default();
    vip.rules = section.read_with(problems, key::vip::RULES, texts(rule)).unwrap_or_default();
    for (key, count) in [(key::vip::ROUTES, vip.routes.len()), (key::vip::RULES, vip.rules.len())] {
        if count > MAX_ENTRIES {
            let fault =
                Fault::new(format!("{count} {}", key.name()), format!("the maximum is {MAX_ENTRIES}"));
            section.report(problems, key, fault);
        }
    }
    let routes = vip
        .routes
        .iter()
        .filter(|route| route.position.is_none())
        .map(|route| (key::vip::ROUTES, &route.text, format!("{:?}", route.key())));
    let rules = vip.rules.iter().map(|rule| (key::vip::RULES, &rule.text, rule.key()));
    for (key, text, unique) in routes.chain(rules).filter(|_| !is_also_vip) {
        if let Some(other) = seen.routing.insert(unique, vip.name.clone()) {
            let what = format!("{text:?} conflicts with the {} of {other}", key.name());
            let remedy =
                "give each route its own destination, table or metric, and each rule its own priority";
            section.report(problems, key, Fault::new(what, remedy));
        }
    }
}

/// Notes the routes and rules that are in force after a node's file has replaced some of the cluster settings. If two VIPs
/// now have the same one, the first keeps it: a file that is out of date must not keep the daemon from starting.
pub(in crate::config) fn keep_unique(vips: &mut [Vip], seen: &mut Seen) {
    seen.routing.clear();
    for Vip { name, routes, rules, .. } in vips {
        routes.retain(|route| {
            route.position.is_some()
                || seen.routing.insert(format!("{:?}", route.key()), name.clone()).is_none()
        });
        rules.retain(|rule| seen.routing.insert(rule.key(), name.clone()).is_none());
    }
}

fn fault(text: &str, problem: &str, command: &str) -> Fault {
    Fault::new(
        format!("{text:?}: {problem}"),
        format!("write it as for `ip {command} add`; docs/reference/vips.md lists the words"),
    )
}

#[cfg(test)]
mod tests {
    use crate::config::Config;
    use std::path::Path;

    fn read(text: &str) -> Result<Config, String> {
        let node = "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n";
        Config::parse(&format!("{node}{text}"), Path::new("t.toml")).map_err(|error| error.to_string())
    }

    const WEB: &str = "routes = ['default dev eth0 table 100']\nrules = ['from 10.0.0.9 table 100', 'fwmark 7 table 100']\n";

    #[test]
    fn entries_without_address_have_the_family_of_the_vip() {
        let routers = read(&format!(
            "[[vrrp]]\nvrid = 1\naddresses = ['fd00::9']\nroutes = ['default dev eth0']\nrules = ['fwmark 7 table 100']\n\
             [[vrrp]]\nvrid = 2\naddresses = ['10.0.0.9', 'fd00::8']\n{WEB}"
        ));
        let routers = routers.unwrap().routers;
        assert!(routers[0].vip.routes[0].to.addr().is_ipv6() && routers[0].vip.rules[0].ipv6);
        let count = |at: usize| (routers[at].vip.routes.len(), routers[at].vip.rules.len());
        assert_eq!((count(1), count(2)), ((1, 2), (0, 0)), "each of its own family");
    }

    #[test]
    fn virtual_router_that_is_also_a_vip_has_the_same_routes() {
        let vip = format!("[[vip]]\naddresses = ['10.0.0.9']\n{WEB}");
        let with = |keys: &str| read(&format!("{vip}[[vrrp]]\nvrid = 1\naddresses = ['10.0.0.9']\n{keys}"));
        assert!(with(WEB).is_ok());
        assert!(with("").unwrap_err().contains("vrrp.routes: differs from the VIP"));
    }

    #[test]
    fn mistakes_are_reported() {
        let many = (0..65).map(|n| format!("'blackhole 10.3.{n}.0/24'")).collect::<Vec<_>>().join(",");
        for (keys, part) in [
            (
                "routes = ['10.3.0.0/16 gateway 1']",
                "vip.routes: \"10.3.0.0/16 gateway 1\": unknown word gateway",
            ),
            ("rules = ['from 10.0.0.9']", "vip.rules: \"from 10.0.0.9\": missing table"),
            (
                "routes = ['blackhole 10.3.0.0/16', 'unreachable 10.3.0.0/16']",
                "conflicts with the routes of 10.0.0.9",
            ),
            (
                "rules = ['from 10.0.0.9 table 1']\n[[vip]]\naddresses = ['10.0.0.8']\nrules = ['from 10.0.0.9  lookup 1']",
                "conflicts with the rules of 10.0.0.9",
            ),
            (&format!("routes = [{many}]"), "vip.routes: 65 routes"),
        ] {
            let error = read(&format!("[[vip]]\naddresses = ['10.0.0.9']\n{keys}")).unwrap_err();
            assert!(error.contains(part), "{keys}: {error}");
        }
    }
}
