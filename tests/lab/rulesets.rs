//! Other programs load large nftables rulesets, keep them locked, or take the fence's table.

use crate::lab::Lab;
use crate::orders::ends;
use crate::{in_parallel, in_virtual_time};
use haclusterd::io::fence::others;
use std::io::Write;
use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

const VIP: &str = "10.0.0.100/24";
const TWO: &[&str] = &["member"; 2];

fn repairs(lab: &Lab, host: usize) -> u64 {
    lab.nodes[host - 1].ask("status").unwrap()["counters"]["fence_repairs"].as_u64().unwrap()
}

/// kube-proxy makes a chain for each service and each endpoint. So many would stall the other cases on a shared kernel.
#[test]
fn many_chains_disturb_neither_the_owner_nor_a_failover() {
    in_virtual_time(|| {
        let mut lab = Lab::form(TWO, VIP);
        let chains: String = (0..17_000).map(|number| format!("chain endpoint{number} {{ }}\n")).collect();
        let input = "chain input { type filter hook input priority 0; tcp dport 23 drop; }";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("table ip other {{\n{chains}{input}\n}}\n")).unwrap();
        for host in [1, 2] {
            lab.net.must(host, &format!("nft -f {}", file.path().display()));
        }

        let seen = lab.observe_during("the owner's chains change", |lab| {
            for number in 0..8 {
                lab.net.nft(1, &format!("add chain ip other service{number}"));
                sleep(Duration::from_millis(500));
            }
        });
        assert_eq!((seen.failed(), &seen.holding.order[..], repairs(&lab, 1)), (0, &[1][..], 0), "{seen:?}");

        let found = lab.net.inside(1, || others::input_chains(true)).join().unwrap();
        assert_eq!(Vec::from_iter(found.iter().map(|chain| &chain.name)), ["input"]);

        lab.net.cut(1);
        lab.until("lb2 serves", |lab| {
            crate::lab::answering_host(lab.net, lab.vip[0]).as_deref() == Some("lb2")
        });
    });
}

/// `make lab NAME=guest` shows what a subscription would cost.
#[test]
fn owner_and_backup_notice_a_flush_without_subscribing_to_events() {
    const NETFILTER: &str = "12";
    in_parallel(|| {
        let lab = Lab::form(TWO, VIP);
        for host in [1, 2] {
            lab.until("the VIP is guarded", |lab| lab.net.fence_set(host, "guard4").contains("10.0.0.100"));
            lab.net.nft(host, "flush ruleset");
            lab.until("the fence is repaired", |lab| repairs(lab, host) > 0);

            let sockets = lab.net.must(host, "cat /proc/net/netlink");
            for line in sockets.lines() {
                let fields: Vec<&str> = line.split_whitespace().collect();
                let (protocol, groups) = (fields[1], fields[3]);
                assert!(protocol != NETFILTER || groups == "00000000", "{sockets}");
            }
        }
    });
}

#[test]
fn status_reports_a_backup_whose_fence_cannot_be_built() {
    in_parallel(|| {
        let lab = Lab::form(TWO, VIP);
        lab.until_ok([1, 2]);

        // Only this process can change the table, which ends with it.
        let mut nft = lab.net.command(2, "nft").arg("-i").stdin(Stdio::piped()).spawn().unwrap();
        let mut commands = nft.stdin.take().unwrap();
        commands.write_all(b"add table inet haclusterd { flags owner; }\n").unwrap();
        lab.until("the owner knows", |lab| !lab.nodes[0].run(&["status"]).status.success());
        ends(&lab, 1, "status", 1, "no fence: cannot rebuild the nftables table");
        assert_eq!(lab.nodes[1].ask("status").unwrap()["cluster"]["fence"], false);

        drop(commands);
        nft.wait().unwrap();
        lab.until_ok([1, 2]);
    });
}

#[test]
fn owner_of_a_pair_only_hands_over_if_a_lock_may_outlast_its_fence() {
    in_virtual_time(|| {
        let mut lab = Lab::form(TWO, VIP);
        let seen =
            lab.observe_during("locked for 1 s", |lab| lab.nodes[0].lock_ruleset(Duration::from_secs(1)));
        assert_eq!((seen.failed(), &seen.holding.order[..]), (0, &[1][..]), "{seen:?}");

        let seen =
            lab.observe_during("locked for 4 s", |lab| lab.nodes[0].lock_ruleset(Duration::from_secs(4)));
        assert!(seen.holding.order.contains(&2) && seen.gap() < Duration::from_secs(1), "{seen:?}");
    });
}
