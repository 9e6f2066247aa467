//! The daemon starts without the things that a boot can still bring.

use crate::lab::{Lab, answering_host};
use crate::orders::ends;
use crate::{in_parallel, netns};

const VIP: &str = "10.0.0.100/24";

#[test]
fn node_waits_for_its_interface_and_its_listen_address() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member"; 2], VIP);
        lab.node(2).stop();
        lab.net.ip(2, "address flush dev eth0");
        lab.net.ip(2, "link set eth0 down");
        lab.net.ip(2, "link set eth0 name early");
        lab.node(2).start();
        lab.until("lb2 says for what it waits", |lab| {
            let status = lab.nodes[1].ask("status").unwrap_or_default().to_string();
            status.contains("10.0.0.12 is not assigned") && status.contains("eth0 does not exist")
        });

        lab.net.ip(2, "link set early name eth0");
        lab.net.ip(2, "link set eth0 up");
        lab.net.ip(2, "address add 10.0.0.12/24 dev eth0");
        lab.until_ok(1..=2);
        let log = lab.nodes[1].log();
        assert!(log.contains("waiting for the listen address 10.0.0.12"), "{log}");
        assert!(!log.contains("taken over"), "{log}");
        lab.node(1).stop();
        lab.until_only_at(2);
    });
}

#[test]
fn virtual_router_needs_neither_the_listen_address_nor_a_writable_disk() {
    in_parallel(|| {
        let mut lab = Lab::hosts(1, VIP);
        lab.nodes[0].init_without_vip();
        let node = "[node]\nname = 'lb1'\nlisten = '10.0.0.99'\ninterface = 'eth0'\n";
        let router = format!("[[vrrp]]\nvrid = 9\naddresses = ['{VIP}']\n");
        lab.nodes[0].set_config(&format!("{node}{router}"));
        let state = lab.nodes[0].state().display().to_string();
        netns::run(&format!("mount --bind {state} {state}"));
        netns::run(&format!("mount -o remount,ro,bind {state}"));
        lab.node(1).start();
        lab.until("lb1 answers", |lab| answering_host(lab.net, lab.vip[0]).is_some());
        ends(&lab, 1, "status", 1, "cannot store its state");

        netns::run(&format!("umount {state}"));
        lab.until("the lease is stored", |lab| lab.nodes[0].state().join("lease").exists());
    });
}
