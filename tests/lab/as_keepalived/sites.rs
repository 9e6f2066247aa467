//! Routes, tunnels and scripts that work with keepalived.

use super::{Site, instance};
use crate::in_parallel;
use crate::rival::VIP;

#[test]
fn routes_coexist_and_only_ours_are_removed() {
    in_parallel(|| {
        let site = Site::new(1);
        site.net.ip(1, "route add 192.0.2.0/24 via 10.0.0.1");
        site.net.ip(1, "route add fd05::/64 via fd00::1");
        let routes = || {
            ["route list 192.0.2.0/24", "-6 route list fd05::/64"]
                .map(|it| site.net.must(1, &format!("ip {it}")))
        };
        let gateways = || -> Vec<String> {
            routes()
                .concat()
                .split("via ")
                .skip(1)
                .map(|rest| rest.split(' ').next().unwrap().into())
                .collect()
        };

        let common = "virtual_routes {\n192.0.2.0/24 via 10.0.0.2 dev eth0\n";
        let more = "192.0.2.0/24 via 10.0.0.3 dev eth0 append\n198.51.100.0/24 via 10.9.9.9\nfd05::/64 via fd00::2 dev eth0\n}";
        let first = instance("A", 51, 100, "10.0.0.100/24", &format!("{common}}}"));
        let both = first.clone() + &instance("B", 52, 100, "10.0.0.101/24", &format!("{common}{more}"));
        site.start(1, &both);
        site.until("all are there", || {
            gateways() == ["10.0.0.2", "10.0.0.1", "10.0.0.3", "fd00::1", "fd00::2"]
        });

        site.write(1, "conf", 0o644, &first);
        site.signal(1, "RELOAD");
        site.until("the common one stays", || gateways() == ["10.0.0.2", "10.0.0.1", "fd00::1"]);
        site.signal(1, "STOP");
        site.until("the host's own ones stay", || gateways() == ["10.0.0.1", "fd00::1"]);
    });
}

#[test]
fn instances_with_other_peers_share_a_vrid() {
    in_parallel(|| {
        let site = Site::new(2);
        let with = |name, priority, address, peer| {
            instance(name, 51, priority, address, &format!("unicast_peer {{\n{peer}\n}}"))
        };
        site.start(
            1,
            &(with("A", 100, "10.0.0.101", "10.0.0.13") + &with("B", 100, "10.0.0.100", "10.0.0.12")),
        );
        site.until_vip_on(1);

        site.start(2, &with("B", 150, "10.0.0.100", "10.0.0.11"));
        site.until_vip_on(2);
        assert!(site.net.has_address(1, "10.0.0.101".parse().unwrap()));
    });
}

#[test]
fn tunnel_and_direct_cable_have_a_master_and_stay_with_vrrp() {
    in_parallel(|| {
        let site = Site::new(2);
        let links = ["link add sync0 type veth", "tuntap add sync0 mode tun"];
        let count = 1 + usize::from(std::path::Path::new("/dev/net/tun").exists());
        for (host, command) in (1..=count).zip(links) {
            site.net.ip(host, command);
            site.net.ip(host, "address add 192.168.99.1/24 dev sync0");
            let conf = instance("V", 51, 100, &format!("{VIP}/24 dev eth0"), "dont_track_primary");
            site.start(host, &conf.replace("interface eth0", "interface sync0"));
            site.until("it is master", || site.net.has_address(host, VIP));

            site.refuses(host, "migrate", "stay with VRRP");
            assert!(!site.path(host, "state/keepalived-cluster").exists());
        }
    });
}

#[test]
fn slow_notify_script_holds_back_no_later_one() {
    in_parallel(|| {
        let site = Site::new(1);
        let [master, done] = ["master", "done"].map(|name| site.path(1, name).display().to_string());
        let script = site.write(
            1,
            "wait",
            0o755,
            &format!("#!/bin/sh\nuntil [ -e {master} ]; do sleep 0.1; done\ntouch {done}\n"),
        );
        let keys = format!("notify_backup {script}\nnotify_master \"/usr/bin/touch {master}\"");
        site.start(1, &instance("V", 51, 100, &VIP.to_string(), &keys));
        site.until("the first script has seen the second", || site.path(1, "done").exists());
    });
}
