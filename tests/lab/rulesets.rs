//! Other programs load large nftables rulesets, keep them locked, or take the fence's table.

use crate::in_virtual_time;
use crate::lab::Lab;
use haclusterd::io::fence::others;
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
