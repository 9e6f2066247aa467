//! The fence of kernels that lack the egress hook, or refuse a ruleset with a missing interface.

use super::{LEASE, LONG, PATIENT, V4, V6, fence_entries, host, index, keep_open_together, none_answered};
use super::{open_addresses, run, vips, wired};
use haclusterd::io::fence::{Fence, FenceEntry, FenceError, Layout};
use haclusterd::io::sys::clock;
use haclusterd_proto::MacAddr;
use std::process::Command;
use std::time::Duration;

const BRIDGE: MacAddr = MacAddr([2, 0, 0, 0, 0, 0xb0]);

pub fn start(keep: &[FenceEntry], leases: &[Duration]) -> Result<Fence, FenceError> {
    Fence::start_in(Layout::Ip, keep, leases)
}

fn pings(namespace: &str, addr: &str, seconds: u32) -> bool {
    let words = format!("netns exec {namespace} ping -c1 -w{seconds} {addr}");
    Command::new("ip").args(words.split(' ')).output().unwrap().status.success()
}

#[test]
fn entries_are_renewed_together_and_closed_separately() {
    wired(|| async { keep_open_together(start, &[PATIENT, LEASE]) });
}

#[test]
fn renewals_need_no_transaction_with_or_without_ipv6() {
    wired(|| async {
        let entries = fence_entries(host(), clock::now() + LONG);
        for entries in [&entries[..], &entries[..1]] {
            let mut fence = start(&[], &[LONG]).unwrap();
            let _ = fence.open(entries).unwrap();
            assert!((0..10).any(|_| fence.try_keep(clock::now() + LONG)), "{entries:?}");
            run("sysctl -qw net.ipv6.conf.all.disable_ipv6=1");
        }
    });
}

#[test]
fn each_layout_continues_and_replaces_the_other_one() {
    wired(|| async {
        let entries = fence_entries(host(), clock::now() + LONG);
        let _ = Fence::start_in(Layout::Netdev, &entries, &[]).unwrap();
        let _ = start(&entries, &[]).unwrap();
        assert!(!run("nft list tables").contains("netdev"));
        assert_eq!(open_addresses(), vips());
        let mut fence = Fence::start_in(Layout::Netdev, &entries, &[]).unwrap();
        assert_eq!(run("nft list tables").trim(), "table netdev haclusterd");
        // As from a ruleset that was saved before an upgrade of the kernel.
        run("nft add table ip haclusterd");
        assert!(fence.repair().unwrap());
        assert_eq!(run("nft list tables").trim(), "table netdev haclusterd");
    });
}

#[test]
fn each_table_is_repaired() {
    wired(|| async {
        let mut fence = start(&fence_entries(host(), clock::now()), &[]).unwrap();
        for family in ["ip", "ip6", "arp"] {
            run(&format!("nft delete table {family} haclusterd"));
            assert!(fence.repair().unwrap(), "{family}");
        }
        none_answered();
        fence.remove().unwrap();
        assert_eq!(run("nft list ruleset"), "");
    });
}

/// The host has handed the VIPs over to its peer, and still has them on `lo`.
#[test]
fn bridge_passes_the_frames_of_guests_and_fences_its_own() {
    wired(|| async {
        run("ip netns add guest");
        run(&format!("ip link add br0 up address {BRIDGE} type bridge mcast_snooping 0"));
        run("ip link set br0 type bridge nf_call_iptables 1 nf_call_ip6tables 1");
        run("ip link add tap0 up master br0 type veth peer name eth0 netns guest");
        run("ip link set v0 master br0");
        run("ip addr flush dev v0");
        run("ip -n guest link set eth0 up");
        for (vip, net, length) in [(V4, "10.9.0.", "/24"), (V6, "fd00::", "/64 nodad")] {
            run(&format!("ip addr add {net}1{length} dev br0"));
            run(&format!("ip addr add {vip} dev lo"));
            run(&format!("ip -n guest addr add {net}3{length} dev eth0"));
            run(&format!("ip -n peer addr add {vip}{length} dev v1"));
        }
        let br0 = index("br0");
        let mut fence = start(&fence_entries(br0, clock::now()), &[]).unwrap();
        let of_vlans = (0..200).map(|n| MacAddr([2, 9, 9, 9, 9, n]));
        fence.set_macs(of_vlans.chain([BRIDGE]).collect()).unwrap();
        for vip in [V4, V6] {
            assert!(pings("guest", vip, 5), "{vip}");
        }
        run("ip -n peer addr flush dev v1");
        run("nft add table inet count");
        // Before NAT, which could send the packets to a container.
        run("nft add chain inet count in { type filter hook prerouting priority -150 ; }");
        run(&format!("nft add rule inet count in ip daddr {V4} counter"));
        run(&format!("nft add rule inet count in ip6 daddr {V6} counter"));
        for vip in [V4, V6] {
            run(&format!("ip -n guest neigh replace {vip} lladdr {BRIDGE} dev eth0 nud permanent"));
            assert!(!pings("guest", vip, 1), "{vip}");
        }
        let received = run("nft list table inet count");
        assert_eq!(received.matches("packets 0 ").count(), 2, "{received}");
        let sends =
            |vip, guest| Command::new("ping").args(["-c1", "-w1", "-I", vip, guest]).output().unwrap();
        let guest_has_received = || run("ip netns exec guest nstat -asz IcmpInEchos Icmp6InEchos");
        for (vip, guest) in [(V4, "10.9.0.3"), (V6, "fd00::3")] {
            sends(vip, guest);
        }
        assert_eq!(guest_has_received().matches(" 0 ").count(), 2, "{}", guest_has_received());
        let _ = fence.open(&fence_entries(br0, clock::now() + LONG)).unwrap();
        for (vip, guest) in [(V4, "10.9.0.3"), (V6, "fd00::3")] {
            assert!(pings("guest", vip, 5) && sends(vip, guest).status.success(), "{vip}");
        }
    });
}
