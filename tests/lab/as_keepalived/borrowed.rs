//! Virtual routers whose address is also in their host's network configuration.

use super::{Site, instance};
use crate::in_parallel;
use crate::lab::answering_host;
use crate::node::NEW_NFTABLES;
use crate::rival::VIP;
use std::net::IpAddr;

const MISTAKE: &str = "which haclusterd did not add and does not fence";

fn status(site: &Site) -> String {
    String::from_utf8(site.nodes[0].run(&["status"]).stdout).unwrap()
}

fn until_served_by(site: &Site, name: &str, address: IpAddr) {
    site.until("the client is served", || answering_host(site.net, address).as_deref() == Some(name));
}

fn is_fenced(site: &Site, address: &str) -> bool {
    site.net.fence_set(1, if address.contains(':') { "guard6" } else { "guard4" }).contains(address)
}

/// `place`: the arguments of `ip address add`. `more`: further lines of the instance.
fn test_remedy(address: &str, place: &str, more: &str) {
    let site = Site::new(1);
    site.net.must(1, "sysctl -qw net.ipv4.conf.all.rp_filter=2");
    site.net.must(1, &format!("ip address add {place} dev eth0"));
    site.start(1, &instance("VI_1", 51, 150, address, more));

    site.until("status names the mistake", || status(&site).contains(MISTAKE));
    until_served_by(&site, "lb1", address.parse().unwrap());
    assert!(!is_fenced(&site, address));

    let shown = status(&site);
    let remedy = shown.split('`').find(|part| part.starts_with("ip address del")).unwrap();
    // An instance with a virtual MAC does not migrate anyway.
    if more.is_empty() {
        site.refuses(1, "migrate", remedy);
    }
    site.net.must(1, remedy);
    site.until("the address is the daemon's own", || {
        is_fenced(&site, address) && status(&site).starts_with("OK")
    });
    until_served_by(&site, "lb1", address.parse().unwrap());
}

#[test]
fn master_serves_an_address_of_the_host_and_names_the_remedy() {
    in_parallel(|| test_remedy("10.0.0.100", "10.0.0.100/24", ""));
}

#[test]
fn master_serves_an_ipv6_address_of_the_host() {
    in_parallel(|| test_remedy("fd00::100", "fd00::100/64 nodad", ""));
}

#[test]
fn master_with_a_virtual_mac_serves_an_address_of_the_host() {
    in_parallel(|| test_remedy("10.0.0.100", "10.0.0.100/24", "use_vmac"));
}

#[test]
fn first_address_as_a_vip_leaves_one_master_and_its_remedy_keeps_the_other_address() {
    in_parallel(|| {
        let site = Site::new(2);
        site.net.must(1, "ip -4 address flush dev eth0");
        site.net.must(1, "ip address add 10.0.0.100/24 dev eth0");
        site.net.must(1, "ip address add 10.0.0.11/24 dev eth0");
        site.net.must(1, "ip route add default via 10.0.0.10");
        site.start(2, &instance("VI_1", 51, 100, "10.0.0.100/24", ""));
        site.until("lb2 is the master", || site.net.has_address(2, VIP));

        site.start(1, &instance("VI_1", 51, 150, "10.0.0.100/24", ""));
        site.until("lb2 gives way", || !site.net.has_address(2, VIP));

        site.nodes[0].run(&["standby", "--force"]);
        site.until("the backup names the mistake", || {
            site.net.has_address(2, VIP) && status(&site).contains(MISTAKE)
        });
        let shown = status(&site);
        let remedy = shown.lines().find(|line| line.contains(MISTAKE)).unwrap();
        for command in remedy.split('`').skip(1).step_by(2) {
            site.net.must(1, command);
        }
        assert!(!site.net.has_address(1, VIP) && site.net.has_address(1, [10, 0, 0, 11].into()), "{shown}");
        assert!(site.net.must(1, "ip route").contains("default via 10.0.0.10"));
    });
}

/// After a crash, they would draw that MAC from the next master.
#[test]
fn packets_from_an_address_of_the_host_get_no_virtual_mac() {
    in_parallel(|| {
        let mut site = Site::new(1);
        site.net.must(1, "ip address add 10.0.0.100/24 dev eth0");
        let file = site.write(1, "conf", 0o644, &instance("VI_1", 51, 150, "10.0.0.100", "use_vmac"));
        site.nodes[0].variables.push(NEW_NFTABLES);
        site.nodes[0].start_with(&["--keepalived-conf", &file]);

        site.until("status names the mistake", || status(&site).contains(MISTAKE));
        assert!(!site.net.nft(1, "list tables").contains("haclusterd-mask"));
    });
}

#[test]
fn only_address_of_the_host_outlasts_the_daemon() {
    in_parallel(|| {
        let site = Site::new(1);
        let own = IpAddr::from([10, 0, 0, 11]);

        for signal in ["TERM", "KILL"] {
            site.start(1, &instance("VI_1", 51, 150, "10.0.0.11/24\n10.0.0.100/24", ""));
            until_served_by(&site, "lb1", VIP);
            assert!(is_fenced(&site, "10.0.0.100") && !is_fenced(&site, "10.0.0.11"));

            site.net.must(1, &format!("kill -{signal} {}", site.read(1, "pid").trim()));
            site.until("the daemon has ended", || signal == "KILL" || site.read(1, "pid").is_empty());
            site.until("the other address is gone", || !site.net.has_address(1, VIP));
            assert_eq!(answering_host(site.net, own).as_deref(), Some("lb1"), "{signal}");
        }
    });
}

#[test]
fn address_that_appears_after_a_term_as_master_loses_its_guard() {
    in_parallel(|| {
        let site = Site::new(1);
        site.start(1, &instance("VI_1", 51, 150, "10.0.0.100/24", ""));
        site.until_vip_on(1);

        site.net.set_carrier(1, false);
        site.until("the address is gone", || !site.net.has_address(1, VIP));
        site.net.must(1, "ip address add 10.0.0.100/24 dev eth0");
        site.net.set_carrier(1, true);

        site.until("status names the mistake", || status(&site).contains(MISTAKE));
        assert!(!is_fenced(&site, "10.0.0.100"));
        until_served_by(&site, "lb1", VIP);
    });
}

#[test]
fn better_master_still_gets_the_address_for_itself() {
    in_parallel(|| {
        let site = Site::new(2);
        site.net.must(1, "ip address add 10.0.0.100/24 dev eth0");
        site.start(1, &instance("VI_1", 51, 100, "10.0.0.100/24", ""));
        site.until("status names the mistake", || status(&site).contains(MISTAKE));

        site.start(2, &instance("VI_1", 51, 150, "10.0.0.100/24", ""));
        site.until_vip_on(2);
        until_served_by(&site, "lb2", VIP);
    });
}

#[test]
fn stop_leaves_the_address_only_if_no_other_master_follows() {
    in_parallel(|| {
        let site = Site::new(2);
        site.net.must(1, "ip address add 10.0.0.100/24 dev eth0");
        let conf = |priority| instance("VI_1", 51, priority, "10.0.0.100/24", "").replace("int 1", "int 3");

        for has_partner in [false, true] {
            site.start(1, &conf(250));
            site.until("status names the mistake", || status(&site).contains(MISTAKE));
            if has_partner {
                site.start(2, &conf(240));
                site.until("lb2 knows its master", || site.nodes[1].run(&["status"]).status.success());
            }

            site.signal(1, "STOP");
            site.until("the daemon has ended", || site.read(1, "pid").is_empty());
            assert_eq!(site.net.has_address(1, VIP), !has_partner);
        }
        until_served_by(&site, "lb2", VIP);
    });
}

#[test]
fn router_that_accepts_no_packets_borrows_no_address() {
    in_parallel(|| {
        let site = Site::new(1);
        site.net.must(1, "ip address add 10.0.0.100/24 dev eth0");
        site.start(1, &instance("VI_1", 51, 150, "10.0.0.100/24", "no_accept"));

        site.until("the address is refused", || status(&site).contains("(interface index"));
        assert!(!status(&site).contains(MISTAKE));
    });
}
