//! Tests routes and rules.

use crate::netns::{run, wired};
use haclusterd::config::Config;
use haclusterd::io::host::routing_entries_of;
use haclusterd::io::sys::netlink::Kernel;
use haclusterd::io::sys::netlink::routing::{RoutingEntry, RoutingError};
use std::path::Path;
use std::sync::Arc;

async fn kernel() -> Kernel {
    run("ip addr add 10.9.0.1/24 dev v0");
    run("ip addr add fd09::1/64 dev v0 nodad");
    Kernel::start(Arc::new(|_| {})).await.unwrap()
}

/// Parses routes and rules as in the configuration.
fn routing(routes: &[&str], rules: &[&str]) -> Vec<RoutingEntry> {
    let text = format!(
        "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'v0'\n[[vip]]\naddresses = ['10.9.0.100']\n\
         routes = {routes:?}\nrules = {rules:?}"
    );
    routing_entries_of(&Config::parse(&text, Path::new("t.toml")).unwrap().vips[0], Default::default())
        .collect()
}

async fn put(kernel: &Kernel, routing: &[RoutingEntry], known: bool) -> Vec<Result<(), RoutingError>> {
    kernel.put(&routing.iter().map(|entry| (entry, known)).collect::<Vec<_>>()).await
}

async fn put_all(kernel: &Kernel, routing: &[RoutingEntry]) {
    for (entry, outcome) in routing.iter().zip(put(kernel, routing, false).await) {
        outcome.unwrap_or_else(|error| panic!("{}: {error}", entry.text()));
    }
}

async fn take_all(kernel: &Kernel, routing: &[RoutingEntry]) {
    let all: Vec<&RoutingEntry> = routing.iter().collect();
    kernel.take(&all).await.into_iter().for_each(Result::unwrap);
}

/// All routes with haclusterd's protocol number, and all rules except the kernel's own.
fn shown() -> String {
    let routes = [run("ip -4 route show table all proto 112"), run("ip -6 route show table all proto 112")];
    let rules = run("ip rule show") + &run("ip -6 rule show");
    let own = ["0:", "32766:", "32767:"];
    let rules = rules.lines().filter(|line| !own.iter().any(|own| line.starts_with(own)));
    routes.concat() + &rules.collect::<Vec<_>>().join("\n")
}

/// Each route as in the configuration, and as `ip route` shows it.
const ROUTES: [(&str, &str); 9] = [
    (
        "192.0.2.0/24 via 10.9.0.2 dev v0 table 100 metric 5 src 10.9.0.1 mtu lock 1400 initcwnd 20",
        "192.0.2.0/24 via 10.9.0.2 dev v0 table 100 src 10.9.0.1 metric 5 mtu lock 1400 initcwnd 20",
    ),
    ("blackhole 198.51.100.0/24", "blackhole 198.51.100.0/24"),
    ("unreachable 198.51.101.0/24 metric 7", "unreachable 198.51.101.0/24 metric 7"),
    ("prohibit fd0a::/64 table 100", "prohibit fd0a::/64 dev lo table 100 metric 1024"),
    ("192.0.3.0/24 dev v0 scope host tos 0x10", "192.0.3.0/24 tos 0x10 dev v0 scope host"),
    ("192.0.4.0/24 via 172.16.0.1 dev v0 onlink", "192.0.4.0/24 via 172.16.0.1 dev v0 onlink"),
    ("192.0.5.0/24 via inet6 fd09::2 dev v0", "192.0.5.0/24 via inet6 fd09::2 dev v0"),
    ("default via fd09::2 table 101 pref high", "default via fd09::2 dev v0 table 101 metric 1024 pref high"),
    ("192.0.6.0/24 nexthop via 10.9.0.2 weight 3 nexthop via 10.9.0.3 dev v0", "192.0.6.0/24"),
];

/// Each rule as in the configuration, and as `ip rule` shows it.
const RULES: [(&str, &str); 6] = [
    ("from 10.9.0.100 table 100 priority 200", "200:\tfrom 10.9.0.100 lookup 100 proto 112"),
    (
        "to 192.0.2.0/24 fwmark 7 lookup 100",
        "16384:\tfrom all to 192.0.2.0/24 fwmark 0x7 lookup 100 proto 112",
    ),
    (
        "not from fd0a::/64 iif v7 priority 201 table 102",
        "201:\tnot from fd0a::/64 iif v7 [detached] lookup 102 proto 112",
    ),
    (
        "fwmark 0x10/0xf0 oif v0 tos 16 ipproto tcp sport 80 dport 8000-8080 uidrange 0-99 priority 202 blackhole",
        "202:\tfrom all tos 0x10 fwmark 0x10/0xf0 oif v0 uidrange 0-99 ipproto tcp sport 80 dport 8000-8080 blackhole",
    ),
    ("suppress_prefixlength 0 table main priority 203", "203:\tfrom all lookup main suppress_prefixlength 0"),
    ("from fd09::9 order 204 unreachable", "204:\tfrom fd09::9 unreachable proto 112"),
];

#[test]
fn every_keyword_means_the_same_as_in_iproute2() {
    wired(|| async {
        let kernel = kernel().await;
        let all = routing(&ROUTES.map(|(text, _)| text), &RULES.map(|(text, _)| text));
        put_all(&kernel, &all).await;
        let text = shown().replace("  ", " ").replace("  ", " ");
        for (_, wanted) in ROUTES.into_iter().chain(RULES) {
            assert!(text.contains(wanted), "{wanted:?} is not in\n{text}");
        }
        assert!(text.contains("nexthop via 10.9.0.2 dev v0 weight 3"), "{text}");
        let before = text;
        put(&kernel, &all, true).await.into_iter().for_each(Result::unwrap);
        assert_eq!(before, shown().replace("  ", " ").replace("  ", " "), "existing entries do not change");
        take_all(&kernel, &all).await;
        assert_eq!(shown(), "");
        take_all(&kernel, &all).await;
    });
}

#[test]
fn entries_of_other_programs_are_kept() {
    wired(|| async {
        let kernel = kernel().await;
        run("ip route add 192.0.2.0/24 via 10.9.0.9");
        run("ip rule add from 10.9.0.100 lookup 100 priority 200");
        let all = routing(&["192.0.2.0/24 via 10.9.0.2"], &["from 10.9.0.100 table 100 priority 200"]);
        // The kernel can have several equal rules, but only one such route.
        let outcomes = put(&kernel, &all, false).await;
        assert!(matches!(outcomes[..], [Err(RoutingError::Foreign), Ok(())]), "{outcomes:?}");
        take_all(&kernel, &all).await;
        assert_eq!(kernel.sweep_routing(&[]).await.unwrap(), (0, 0));
        assert!(run("ip route show 192.0.2.0/24").contains("via 10.9.0.9"));
        assert!(run("ip rule show").contains("from 10.9.0.100 lookup 100"));
    });
}

#[test]
fn entries_of_a_killed_daemon_are_removed_or_kept() {
    wired(|| async {
        let kernel = kernel().await;
        let old = routing(
            &["192.0.2.0/24 via 10.9.0.2", "blackhole 192.0.3.0/24 table 7", "fd0a::/64 via fd09::2"],
            &["from 10.9.0.100 table 100", "from fd09::9 table 101"],
        );
        put_all(&kernel, &old).await;
        let kept = routing(&["192.0.2.0/24 via 10.9.0.3"], &["from 10.9.0.100 table 100"]);
        assert_eq!(kernel.sweep_routing(&kept).await.unwrap(), (2, 1));
        let left = shown();
        assert!(left.contains("via 10.9.0.2") && left.contains("from 10.9.0.100"), "{left}");
        put_all(&kernel, &kept).await;
        let now = shown();
        assert!(now.contains("via 10.9.0.3") && !now.contains("via 10.9.0.2"), "{now}");
        assert_eq!(kernel.sweep_routing(&[]).await.unwrap(), (1, 1));
        assert_eq!(shown(), "");
    });
}

#[test]
fn refused_routes_cause_errors_that_say_what_to_do() {
    wired(|| async {
        let kernel = kernel().await;
        let all = routing(
            &[
                "192.0.2.0/24 via 172.16.0.1",
                "192.0.3.0/24 dev nosuch",
                "blackhole 192.0.4.0/24",
                "192.0.5.0/24 dev v0 src 10.8.8.8",
            ],
            &[],
        );
        let said: Vec<String> = put(&kernel, &all, false)
            .await
            .into_iter()
            .map(|outcome| outcome.map_or_else(|error| error.to_string(), |()| "there".into()))
            .collect();
        for (said, part) in said.iter().zip([
            "name one with `dev`",
            "no interface nosuch",
            "there",
            "must be one of this host or of the VIP",
        ]) {
            assert!(said.contains(part), "{part}: {said}");
        }
    });
}
