//! Tests that the fence works while other programs change the ruleset.

use super::{
    FLOOD, LEASE, LONG, PACE, PATIENT, THIRD, V4, V6, all_answered, clients, fence_after_handover,
    fence_entries, host, ip, none_answered, run, vips, wired,
};
use haclusterd::io::fence::{Fence, FenceEntry, FenceError};
use haclusterd::io::sys::clock;
use std::io::Write;
use std::process::{Command, Stdio};
use std::thread::sleep;

const OTHER: &str = "inet other";

fn nft(command: &str) {
    run(&format!("nft {command}"));
}

/// The fence's table, without the elements of its sets, which change by themselves.
fn ours() -> String {
    let table = run("nft list table netdev haclusterd");
    // A long list takes several lines.
    let parts = table.split("elements = {").enumerate();
    let rest: String =
        parts.map(|(at, part)| if at == 0 { part } else { part.split_once('}').unwrap().1 }).collect();
    rest.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn damaged_table_is_repaired_by_the_next_renewal() {
    wired(|| async {
        let v0 = host();
        let mut fence = Fence::start(&[], &[]).unwrap();
        let mut open = || fence.open(&fence_entries(v0, clock::now() + LONG)).unwrap();
        assert!(!open());
        let whole = ours();
        for damage in [
            "flush ruleset".to_owned(),
            "delete table netdev haclusterd".to_owned(),
            format!("flush chain netdev haclusterd ingress-{v0}"),
            format!("flush chain netdev haclusterd egress-{v0}"),
            format!("insert rule netdev haclusterd egress-{v0} accept"),
            "add table netdev haclusterd { flags dormant; }".to_owned(),
            "add chain netdev haclusterd empty { type filter hook ingress device v0 priority 0; policy drop; }".to_owned(),
            format!("chain netdev haclusterd egress-{v0} {{ policy drop; }}"),
        ] {
            nft(&damage);
            assert!(open(), "{damage}");
            assert_eq!(super::open_addresses(), vips(), "{damage}");
            assert_eq!(ours(), whole, "{damage}");
            assert!(!open(), "{damage}");
        }
        nft(&format!("flush chain netdev haclusterd ingress-{v0}"));
        nft(&format!("delete chain netdev haclusterd ingress-{v0}"));
        assert!(open());
        assert_eq!(ours(), whole);
        fence.close(&vips()).unwrap();
        none_answered();
    });
}

#[test]
fn renewals_fail_while_the_table_cannot_be_repaired() {
    wired(|| async {
        let v0 = host();
        let mut fence = Fence::start(&[], &[]).unwrap();
        let mut open = || fence.open(&fence_entries(v0, clock::now() + LONG));
        let _ = open().unwrap();
        nft("delete table netdev haclusterd");
        let mut owner = Command::new("nft").arg("-i").stdin(Stdio::piped()).spawn().unwrap();
        let mut words = owner.stdin.take().unwrap();
        words.write_all(b"add table netdev haclusterd { flags owner; }\n").unwrap();
        while !run("nft list ruleset").contains("haclusterd") {
            sleep(LEASE / 30);
        }
        for _ in 0..2 {
            let error = open().unwrap_err();
            assert!(matches!(error, FenceError::Refused { .. }), "{error}");
        }
        drop(words);
        owner.wait().unwrap();
        assert!(open().unwrap());
        assert!(!open().unwrap());
    });
}

/// A flush also removes the table that forwards connections, so the owner must not reset those.
#[test]
fn each_command_that_finds_a_flush_holds_resets_back() {
    wired(|| async {
        let [open, other] = fence_entries(host(), clock::now() + LONG);
        for command in ["open", "keep", "guard", "close", "set_balanced", "repair"] {
            let mut fence = Fence::start(&[open, other], &[LONG]).unwrap();
            nft("flush ruleset");
            match command {
                "open" => assert!(fence.open(&[open]).unwrap()),
                "keep" => assert!(fence.keep(open.until).unwrap()),
                "guard" => fence.guard(vec![other], &vips()).unwrap(),
                "close" => fence.close(&[other.addr]).unwrap(),
                "set_balanced" => fence.set_balanced(Default::default()).unwrap(),
                _ => assert!(fence.repair().unwrap()),
            }
            assert!(run("nft list set netdev haclusterd await4").contains(V4), "{command}");
        }
    });
}

#[test]
fn flush_on_a_host_without_addresses_holds_no_resets_back_at_its_takeover() {
    wired(|| async {
        let entries = fence_entries(host(), clock::now() + LONG);
        let mut fence = Fence::start(&[], &[LONG]).unwrap();
        nft("flush ruleset");
        assert!(!fence.repair().unwrap());

        assert!(fence.open(&entries).unwrap());
        assert!(!run("nft list set netdev haclusterd await4").contains(V4));
    });
}

#[test]
fn closing_also_repairs_the_table() {
    wired(|| async {
        let v0 = host();
        let mut fence = Fence::start(&[], &[]).unwrap();
        let _ = fence.open(&fence_entries(v0, clock::now() + LONG)).unwrap();
        nft("flush ruleset");
        fence.close(&vips()).unwrap();
        none_answered();
        nft("flush ruleset");
        fence.forget(&vips()).unwrap();
        assert!(fence.open(&[]).unwrap(), "the repair is reported");
    });
}

#[test]
fn address_is_closed_even_if_the_table_cannot_be_checked() {
    wired(|| async {
        let v0 = host();
        let mut fence = Fence::start(&[], &[]).unwrap();
        let _ = fence.open(&fence_entries(v0, clock::now() + LONG)).unwrap();
        // These are more rules than the fence reads.
        let rules = "accept\n".repeat(17_000);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("table netdev haclusterd {{\nchain other {{\n{rules}}}\n}}\n"))
            .unwrap();
        nft(&format!("-f {}", file.path().display()));
        fence.close(&vips()).unwrap_err();
        none_answered();
    });
}

#[test]
fn renewal_does_not_guard_closed_addresses_for_longer() {
    wired(|| async {
        let [open, closed] = fence_entries(host(), clock::now() + LONG);
        let mut fence = Fence::start(&[open, closed], &[LONG]).unwrap();
        fence.close(&[closed.addr]).unwrap();
        // Another program's change, which also shows whether the address is sent again.
        nft("flush set netdev haclusterd guard6");
        fence.keep(clock::now() + LONG).unwrap();
        assert!(!run("nft list set netdev haclusterd guard6").contains(V6));
        assert!((0..5).any(|_| fence.try_keep(clock::now() + LONG)), "renewals need transactions");
        fence.guard(vec![closed], &vips()).unwrap();
        assert!(run("nft list set netdev haclusterd guard6").contains(V6));
    });
}

#[test]
fn flushed_sets_are_filled_by_the_next_renewal() {
    wired(|| async {
        let v0 = host();
        let mut fence = Fence::start(&[], &[]).unwrap();
        // This address takes the common end, so the VIPs need their own entries.
        let _ = fence.open(&[FenceEntry {
            ifindex: v0,
            addr: ip(THIRD),
            until: clock::now() + LONG * 2,
            follows_router: false,
            is_lasting: false,
        }]);
        let mut open = || fence.open(&fence_entries(v0, clock::now() + LONG)).unwrap();
        let _ = open();
        const SETS: [&str; 4] = ["guard4", "lease4", "guard6", "lease6"];
        SETS.iter().for_each(|set| nft(&format!("flush set netdev haclusterd {set}")));
        assert!(!open());
        for set in SETS {
            assert!(run(&format!("nft list set netdev haclusterd {set}")).contains("elements"), "{set}");
        }
        nft(&format!("add element netdev haclusterd lease4 {{ 10.9.0.7, {V4} }}"));
        assert!(!open());
        let mut keep = || fence.keep(clock::now() + LONG).unwrap();
        keep();
        nft("flush set netdev haclusterd kept4");
        assert!(!keep());
        assert!(run("nft list set netdev haclusterd kept4").contains(V4));
    });
}

#[test]
fn next_renewal_blocks_a_handed_over_address_again() {
    wired(|| async {
        let mut fence = fence_after_handover(host());
        nft("flush set netdev haclusterd finish4");
        fence.keep(clock::now() + LONG).unwrap();
        none_answered();
    });
}

#[test]
fn flushed_set_is_filled_even_if_another_command_notices_the_change_first() {
    wired(|| async {
        let mut fence = Fence::start(&[], &[LONG]).unwrap();
        let _ = fence.open(&fence_entries(host(), clock::now() + LONG)).unwrap();
        fence.keep(clock::now() + LONG).unwrap();
        nft("flush set netdev haclusterd kept4");
        assert!(!fence.repair().unwrap());
        assert!(!fence.try_keep(clock::now() + LONG));
        fence.keep(clock::now() + LONG).unwrap();
        assert!(run("nft list set netdev haclusterd kept4").contains(V4));
    });
}

#[test]
fn entries_are_renewed_although_another_chain_drops_the_frames() {
    wired(|| async {
        let mut fence = Fence::start(&[], &[PATIENT]).unwrap();
        let _ = fence.open(&fence_entries(host(), clock::now() + PATIENT)).unwrap();
        nft("add table netdev other");
        nft(
            "add chain netdev other lo { type filter hook egress device lo priority -200000 ; policy drop ; }",
        );
        let clients = clients(PACE);
        for _ in 0..50 {
            let until = clock::now() + PATIENT;
            if !fence.try_keep(until) {
                fence.keep(until).unwrap();
            }
            sleep(PATIENT / 25);
        }
        all_answered(clients);
    });
}

#[test]
fn tables_of_other_programs_do_not_change() {
    wired(|| async {
        let v0 = host();
        nft("add table inet other");
        nft("add chain inet other input { type filter hook input priority 0 ; }");
        nft("add rule inet other input ip saddr 192.0.2.1 drop");
        let before = run(&format!("nft -a list table {OTHER}"));
        let unchanged = |when: &str| assert_eq!(run(&format!("nft -a list table {OTHER}")), before, "{when}");

        let mut fence = Fence::start(&[], &[]).unwrap();
        unchanged("start");
        let _ = fence.open(&fence_entries(v0, clock::now() + LONG)).unwrap();
        unchanged("open");
        let flood = clients(FLOOD);
        for number in 0..20 {
            nft(&format!("add table inet other{number}"));
            let is_repaired = fence.open(&fence_entries(v0, clock::now() + LONG)).unwrap();
            assert!(!is_repaired, "only another table has changed");
        }
        sleep(LEASE / 3);
        all_answered(flood);
        nft("delete table netdev haclusterd");
        assert!(fence.open(&fence_entries(v0, clock::now() + LEASE)).unwrap());
        unchanged("repair");
        fence.remove().unwrap();
        unchanged("remove");
        assert!(!run("nft list ruleset").contains("haclusterd"));
    });
}

#[test]
fn fence_stays_if_dropped_and_disappears_if_removed() {
    wired(|| async {
        let v0 = host();
        let mut fence = Fence::start(&[], &[]).unwrap();
        let _ = fence.open(&fence_entries(v0, clock::now() + LEASE)).unwrap();
        drop(fence);
        assert!(run("nft list ruleset").contains(&format!("egress-{v0}")));
        sleep(LEASE);
        none_answered();

        Fence::start(&[], &[]).unwrap().remove().unwrap();
        assert_eq!(run("nft list ruleset"), "");
        let free = clients(FLOOD);
        sleep(LEASE / 3);
        all_answered(free);
    });
}

/// `nft` starts again whenever the ruleset changes while it works, and locks the ruleset while it commits.
#[test]
fn large_set_can_be_loaded_during_renewals() {
    wired(|| async {
        let v0 = host();
        // While other tests run, nft uses all the time that this process gets.
        let lease = LEASE * 5;
        let mut fence = Fence::start(&[], &[lease]).unwrap();
        let addresses: Vec<String> =
            (0..40_000u32).map(|n| std::net::Ipv4Addr::from(0x0b00_0000 + n * 7).to_string()).collect();
        let table = "table inet other";
        let set = format!(
            "set bad {{\ntype ipv4_addr; flags interval; auto-merge; elements = {{ {} }}\n}}",
            addresses.join(",")
        );
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("{table}\ndelete {table}\n{table} {{\n{set}\n}}\n")).unwrap();
        let clients = clients(PACE);
        let mut renew = || _ = fence.open(&fence_entries(v0, clock::now() + lease)).unwrap();
        for _ in 0..2 {
            // The first renewals need transactions, also after a change by another program. Those would wait for nft, however long it takes.
            (0..3).for_each(|_| renew());
            let mut nft = Command::new("nft").arg("-f").arg(file.path()).spawn().unwrap();
            let began = clock::now();
            let status = loop {
                if let Some(status) = nft.try_wait().unwrap() {
                    break status;
                }
                assert!(clock::now().since(began) < LEASE * 50, "nft does not end");
                renew();
                sleep(LEASE / 10);
            };
            assert!(status.success());
        }
        all_answered(clients);
    });
}
