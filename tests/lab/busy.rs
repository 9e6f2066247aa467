//! Nothing that is ordinary on a load balancer delays a renewal. `make bench NAME=load` has the full loads.

use crate::clients::{ask, connect};
use crate::lab::Lab;
use crate::net::CLIENT;
use crate::{in_parallel, timed, timing};
use rustix::process::Signal;
use std::time::Duration;

const VIP: &str = "10.0.0.100/24";
const THREE: &[&str] = &["member"; 3];

#[test]
fn adverts_and_answers_go_first_on_the_link_and_only_have_a_configured_dscp() {
    in_parallel(|| {
        let lab = Lab::form_with(THREE, VIP, |node| {
            if node.host == 2 {
                node.config_changes.push(("[node]", "[node]\ndscp = 48".into()));
            }
        });
        for (host, class) in [(1, "cs0"), (2, "cs6")] {
            let rules = format!(
                "add table inet seen; add counter inet seen first; add counter inet seen others; \
                 add chain inet seen out {{ type filter hook postrouting priority 0; }}; \
                 add rule inet seen out udp sport 7946 meta priority 0:7 ip dscp {class} counter name first accept; \
                 add rule inet seen out udp sport 7946 counter name others"
            );
            lab.net.nft(host, &rules);
            let has_counted =
                |name| !lab.net.nft(host, &format!("list counter inet seen {name}")).contains("packets 0 ");
            lab.until("a packet was sent", |_| has_counted("first") || has_counted("others"));
            assert!(!has_counted("others"), "lb{host}");
        }
    });
}

#[test]
fn thousands_of_other_addresses_cost_no_lease() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        lab.net.must(1, "ip link add services type veth peer name other");
        let line = |n: usize| format!("address add 172.20.{}.{}/32 dev services\n", n / 250, n % 250);
        std::fs::write("/run/batch", (0..4000).map(line).collect::<String>()).unwrap();
        lab.net.must(1, "ip -batch /run/batch");
        lab.net.must(1, "ip link delete services");
        // The daemon only notices this after all earlier events.
        lab.net.set_carrier(1, false);
        lab.until("lb1 has noticed it", |lab| lab.nodes[0].log().contains("no carrier"));
        let log = lab.nodes[0].log();
        assert!(!log.split("no carrier").next().unwrap().contains("lease expired"), "{log}");
    });
}

/// Any of them can wait for the RTNL lock, which all namespaces share. So no test may hold it.
#[test]
fn core_thread_sends_no_routing_requests_while_it_keeps_a_vip() {
    in_parallel(|| {
        let lab = Lab::form_with(&["member"], VIP, |node| {
            node.config_changes.push(("[[vip]]", "[[vip]]\nroutes = ['10.5.0.0/16 dev eth0']".into()));
        });
        lab.until("the route is there", |lab| lab.net.must(1, "ip route").contains("10.5.0.0"));
        let pid = lab.nodes[0].pid().as_raw_nonzero().to_string();
        let options = ["-f", "-Y", "-X", "raw", "-e", "trace=socket,sendto", "-o", "/run/calls", "-p", &pid];
        let mut strace = lab.net.command(1, "strace").args(options).spawn().unwrap();
        let calls = || std::fs::read_to_string("/run/calls").unwrap_or_default();
        // RTM_NEWADDR, and RTM_NEWROUTE.
        let renewals = ["nlmsg_type=0x14,", "nlmsg_type=0x18,"];
        lab.until("both were renewed", |lab| {
            lab.nodes[0].ask("status").is_some() && renewals.iter().all(|kind| calls().contains(kind))
        });
        strace.kill().unwrap();
        strace.wait().unwrap();
        for call in calls().lines().filter(|call| call.contains("<core>")) {
            // AF_NETLINK
            assert!(
                !call.contains("socket(0x10,") && !renewals.iter().any(|kind| call.contains(kind)),
                "{call}"
            );
        }
    });
}

#[test]
fn connections_outlast_pauses_of_all_nodes() {
    timed(|| {
        let lab = Lab::form(THREE, VIP);
        lab.until_settled();
        let pool = connect(&lab, CLIENT, &lab.vip, 5);
        let takeovers = |host: usize| lab.nodes[host - 1].log().matches("taken over").count();
        let before = [1, 2, 3].map(takeovers);
        for round in 1..=2 {
            lab.nodes.iter().for_each(|node| node.signal(Signal::STOP));
            std::thread::sleep(Duration::from_millis(600) + timing::extra_lease());
            lab.nodes.iter().rev().for_each(|node| node.signal(Signal::CONT));
            lab.until("lb1 has a new lease", |_| takeovers(1) == before[0] + round);
            pool.iter().for_each(|stream| ask(stream).unwrap());
        }
        assert_eq!([2, 3].map(takeovers), before[1..]);
        let status = String::from_utf8(lab.nodes[0].run(&["status"]).stdout).unwrap();
        assert!(status.contains("replace the timers"), "{status}");
    });
}
