//! Addresses of a VIP that another program has left on a host.

use crate::in_parallel;
use crate::lab::Lab;

const VIP: &str = "10.0.0.100/24";

#[test]
fn leftover_addresses_prevent_no_failover() {
    in_parallel(|| {
        let mut lab =
            Lab::form(&["member"; 2], "10.0.0.100/24,fd00::100/64,fd00::101/64,10.0.0.129/24,10.0.0.130/24");
        lab.node(2).stop();
        // The third stays tentative. The last two are a primary address and its secondary.
        for address in [VIP, "fd00::100/64 nodad", "fd00::101/64", "10.0.0.129/25", "10.0.0.130/25"] {
            lab.net.ip(2, &format!("address add {address} dev eth0"));
        }
        lab.node(2).start();
        lab.until("all are removed", |lab| lab.nodes[1].log().matches("removed the leftover").count() == 5);
        lab.until_ok(1..=2);
        lab.node(1).kill();
        lab.until_only_at(2);
    });
}

#[test]
fn addresses_that_the_host_may_need_stay() {
    in_parallel(|| {
        let lab = Lab::form(&["member"; 2], VIP);
        for host in 1..=2 {
            for name in ["noarp", "deaf", "off", "other"] {
                lab.net.ip(host, &format!("link add name {name} up type veth peer name {name}-end"));
                lab.net.ip(host, &format!("link set {name}-end up"));
            }
        }
        // The VIP's address, its interface, and the place of the copy.
        let cases = [
            ("10.5.0.1/24", "eth0", "dev eth0"),
            ("10.8.0.1/24", "eth0", "dev eth0"),
            ("10.0.0.101/24", "eth0", "dev eth0 valid_lft 900 preferred_lft 900"),
            ("10.0.0.102/32", "eth0", "dev eth0 scope host"),
            ("10.0.0.103/32", "eth0", "dev eth0 peer 10.6.0.1"),
            ("10.0.0.104/32", "eth0", "dev lo"),
            ("10.0.0.105/32", "eth0", "dev other"),
            ("10.7.0.1/32", "noarp", "dev noarp"),
            ("10.7.0.2/32", "deaf", "dev deaf"),
            ("10.7.0.3/32", "off", "dev off"),
        ];
        for (address, interface, _) in cases {
            lab.nodes[0].must(&["vip", "add", address, "--interface", interface]);
        }
        lab.until("lb1 owns all", |lab| {
            let status = lab.nodes[1].ask("status").unwrap_or_default();
            (0..=cases.len()).all(|at| status["vips"][at]["owner"] == "lb1")
        });

        lab.net.ip(2, "link set noarp arp off");
        lab.net.ip(2, "link set dev off down");
        lab.net.must(2, "sysctl -qw net.ipv4.conf.deaf.arp_ignore=8");
        // The first copy is a primary address, and must not be seen without its secondary.
        lab.net.ip(2, "address add 10.5.0.1/24 dev eth0 valid_lft 900 preferred_lft 900");
        lab.net.ip(2, "address add 10.5.0.12/24 dev eth0");
        // The second is the only way to a gateway.
        lab.net.ip(2, "address add 10.8.0.1/24 dev eth0 valid_lft 900 preferred_lft 900");
        lab.net.ip(2, "route add default via 10.8.0.254 metric 900");
        for (address, _, place) in cases {
            lab.net.ip(2, &format!("address replace {address} {place}"));
        }

        // The removal of this one shows that the daemon has judged the others.
        lab.net.ip(2, &format!("address add {VIP} dev eth0"));
        lab.until("it is removed", |lab| lab.nodes[1].log().contains("leftover address 10.0.0.100/24"));
        let all = lab.net.must(2, "ip -4 address").replace(" peer", "/32 peer");
        for (address, ..) in cases {
            assert!(all.contains(address), "{address}: {all}");
        }
        assert!(all.contains("10.5.0.12/24") && all.contains("10.0.0.12/24"), "{all}");
    });
}
