//! Changes around the VIP: addresses that an administrator, a DHCP client or another program adds or removes,
//! interfaces that are renamed or get a new MAC address, and firewalls between clients and the VIP.

use crate::lab::{Lab, answering_host};
use crate::nemesis::wire::OwnerProbe;
use crate::net::{CLIENT, Net, STRANGER};
use crate::{in_parallel, timed, timing};
use rustix::process::Signal;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::thread::sleep;
use std::time::{Duration, Instant};

const THREE: &[&str] = &["member", "member", "member"];
const BOTH: &str = "10.0.0.100/24,fd00::100/64";
const VIP: &str = "10.0.0.100/24";
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 100);
const SECOND: Duration = Duration::from_secs(1);

/// Returns the source address that the host would use for a connection to `to`.
fn source(net: Net, host: usize, to: &str) -> String {
    let shown = String::from_utf8(net.ip(host, &format!("route get {to}")).stdout).unwrap();
    shown.split_whitespace().skip_while(|word| *word != "src").nth(1).unwrap_or_default().to_owned()
}

fn change_address(net: Net, host: usize, verb: &str, address: &str) {
    let nodad = if verb == "add" && address.contains(':') { " nodad" } else { "" };
    net.ip(host, &format!("address {verb} {address} dev eth0{nodad}"));
}

fn status(lab: &Lab, host: usize) -> String {
    String::from_utf8(lab.nodes[host - 1].run(&["status"]).stdout).unwrap()
}

/// `netplan apply`, a restart of systemd-networkd and a renewed DHCP lease remove the host's address and add it again.
#[test]
fn host_keeps_its_own_addresses_when_the_vip_comes_and_goes() {
    in_parallel(|| {
        for promote in ["0", "1"] {
            let mut lab = Lab::form(THREE, BOTH);
            let setting = format!("net.ipv4.conf.all.promote_secondaries={promote}");
            lab.net.command(1, "sysctl").args(["-qw", &setting]).status().unwrap();
            let renew = |lab: &mut Lab| {
                for own in ["10.0.0.11/24", "fd00::11/64"] {
                    change_address(lab.net, 1, "del", own);
                    sleep(SECOND / 20);
                    change_address(lab.net, 1, "add", own);
                }
            };
            lab.observe("own address renewed", SECOND, renew).never_two().ends_with(1);
            assert_eq!(source(lab.net, 1, "10.0.0.10"), "10.0.0.11");
            assert_eq!(source(lab.net, 1, "fd00::10"), "fd00::11");
            lab.observe("owner killed", SECOND * 3, |lab| lab.node(1).kill());
            assert_eq!(source(lab.net, 1, "10.0.0.10"), "10.0.0.11");
            assert_eq!(source(lab.net, 1, "fd00::10"), "fd00::11");
            assert!(
                lab.net.has_address(1, "10.0.0.11".parse().unwrap())
                    && lab.net.has_address(1, "fd00::11".parse().unwrap())
            );
        }
    });
}

#[test]
fn vip_works_in_a_subnet_where_the_host_has_no_other_address() {
    in_parallel(|| {
        let mut lab = Lab::form_with(THREE, "10.9.0.100/24,fd09::100/64", |node| {
            // With only a default route, a host sends packets for the VIP's subnet to the gateway, not to its
            // neighbors.
            Net.ip(node.host, "route add default via 10.0.0.10");
            if node.host == 1 {
                let route = "[[vip]]\nroutes = [\"198.51.100.0/24 via 10.9.0.10\"]";
                node.config_changes.push(("[[vip]]", route.into()));
            }
        });
        assert!(
            !Net.ip(1, "route show 198.51.100.0/24").stdout.is_empty(),
            "the VIP's route must be installed with it"
        );
        for own in ["10.9.0.10/24", "fd09::10/64"] {
            change_address(lab.net, CLIENT, "add", own);
        }
        let serves = |lab: &Lab, host: usize| {
            let vips: [IpAddr; 2] = ["10.9.0.100".parse().unwrap(), "fd09::100".parse().unwrap()];
            let name = Some(format!("lb{host}"));
            lab.until("the VIP is served", |lab| {
                vips.iter().all(|vip| answering_host(lab.net, *vip) == name)
            });
        };
        serves(&lab, 1);
        sleep(SECOND * 8);
        assert!(!lab.nodes.iter().any(|node| node.log().contains("unreachable")));
        assert_eq!(source(lab.net, 1, "10.9.0.10"), "10.9.0.100");
        assert_eq!(source(lab.net, 1, "10.0.0.10"), "10.0.0.11");
        // While it owns the VIP, the host gets its own address in that subnet. It must keep this address when the VIP
        // moves.
        for own in ["10.9.0.11/24", "fd09::11/64"] {
            change_address(lab.net, 1, "add", own);
        }
        let own = |lab: &Lab| {
            [source(lab.net, 1, "10.9.0.10"), source(lab.net, 1, "fd09::10")] == ["10.9.0.11", "fd09::11"]
        };
        lab.until("the host uses its own address", own);
        serves(&lab, 1);
        lab.node(1).kill_nginx();
        serves(&lab, 2);
        assert!(own(&lab));
        // The host may still finish a connection.
        lab.until("the routes of the VIPs that have moved are removed", |lab| {
            lab.net.ip(1, "route show proto 112").stdout.is_empty()
        });
    });
}

/// A forgotten alias, cloud-init or a running keepalived can add the VIP's address to a node that does not own the VIP.
#[test]
fn vip_address_added_by_hand_on_another_node_does_not_answer() {
    in_parallel(|| {
        let lab = Lab::form(THREE, BOTH);
        let probe = OwnerProbe::new(lab.net, 3, ADDRESS);
        for address in ["10.0.0.100/24", "fd00::100/64"] {
            // With a lifetime, the daemon does not remove it.
            lab.net.ip(3, &format!("address add {address} dev eth0 nodad valid_lft 900 preferred_lft 900"));
        }
        lab.until("lb3 guards the VIP", |lab| lab.net.fence_set(3, "guard4").contains("10.0.0.100"));
        let then = Instant::now();
        lab.until("status of lb3 tells how to remove the address", |lab| {
            status(lab, 3).contains("run `ip address del 10.0.0.100/24 dev eth0`")
        });
        sleep(SECOND * 2);
        assert_eq!(probe.owners_since(then), [1]);
        assert_eq!(answering_host(lab.net, "fd00::100".parse().unwrap()), Some("lb1".into()));
        // lb3 does not get the VIP before the address is removed.
        lab.nodes[0].must(&["standby"]);
        lab.until_owned_by(2);
        lab.nodes[1].run(&["standby"]);
        for address in ["10.0.0.100/24", "fd00::100/64"] {
            change_address(lab.net, 3, "del", address);
        }
        lab.until("lb3 is a candidate again", |lab| lab.nodes[1].run(&["standby"]).status.success());
        lab.until_owned_by(3);
        drop(probe.end());
    });
}

#[test]
fn every_node_reports_a_member_that_answers_without_owning_the_vip() {
    timed(|| {
        let mut lab = Lab::form(THREE, VIP);
        // A daemon that stops removes its fence. The fence of a killed daemon would keep the address silent for up to
        // 30 s.
        lab.node(3).signal(Signal::TERM);
        lab.node(3).reap();
        change_address(lab.net, 3, "add", VIP);
        let added = Instant::now();
        lab.until("all nodes report the conflict", |lab| {
            (1..=2).all(|host| {
                lab.vip_status(host)["state"] == "conflict" && status(lab, host).contains("conflict: lb3 (")
            })
        });
        // Each of three nodes probes a calm VIP every 30 s at the latest.
        assert!(timing::is_timely(added.elapsed(), SECOND * 35), "{:?}", added.elapsed());
        change_address(lab.net, 3, "del", VIP);
        lab.until_owned_by(1);
    });
}

/// Linux answers ARP requests for each of its addresses on every interface, also on an interface without addresses.
#[test]
fn second_interface_without_addresses_causes_no_conflict() {
    in_parallel(|| {
        let mut lab = Lab::form_with(THREE, VIP, |node| {
            if node.host == 1 {
                for host in 1..=3 {
                    Net.second_interface(host);
                    Net.ip(host, "address flush dev eth1");
                }
            }
        });
        sleep(SECOND * 5);
        assert!(!lab.nodes.iter().any(|node| node.log().contains("conflict")));
        lab.observe_move("owner with a spare interface killed", 2, |lab| lab.node(1).kill());
    });
}

/// Linux answers ARP requests for each of its addresses on every interface.
#[test]
fn second_interface_on_the_same_network_does_not_delay_a_failover() {
    timed(|| {
        let mut lab = Lab::form_with(THREE, VIP, |node| {
            if node.host == 1 {
                (1..=3).for_each(|host| Net.second_interface(host));
            }
            node.config_changes.push(("[[vip]]", "[[vip]]\ninterface = \"eth1\"".into()));
        });
        sleep(SECOND * 3);
        assert!(!lab.nodes.iter().any(|node| node.log().contains("conflict")));
        lab.observe_move("owner with two interfaces killed", 2, |lab| lab.node(1).kill());
    });
}

#[test]
fn renamed_or_removed_interface_moves_the_vip() {
    in_parallel(|| {
        let changes: [&[&str]; 2] = [&["set eth0 down", "set eth0 name lan0", "set lan0 up"], &["del eth0"]];
        for change in changes {
            let mut lab = Lab::form(THREE, VIP);
            let seen = lab.observe_move("interface renamed or removed", 2, |lab| {
                change.iter().for_each(|step| drop(lab.net.ip(1, &format!("link {step}"))));
            });
            seen.never_two();
        }
    });
}

/// Packets for a VIP on `lo` arrive on another interface.
#[test]
fn crashed_owner_of_a_vip_on_lo_stops_answering_before_the_next_owner_answers() {
    in_parallel(|| {
        let mut lab = Lab::form_with(THREE, VIP, |node| {
            node.config_changes.push(("[[vip]]", "[[vip]]\ninterface = \"lo\"".into()));
        });
        let probe = OwnerProbe::new(lab.net, 3, ADDRESS);
        let began = Instant::now();
        lab.until("lb1 answers", |_| probe.owners_since(began).contains(&1));
        lab.node(1).kill();
        lab.until("lb2 answers, and the address of lb1 has expired", |lab| {
            probe.owners_since(began).contains(&2) && !lab.net.must(1, "ip address").contains("10.0.0.100")
        });
        let (_, sightings, _) = probe.end();
        let of =
            |host| sightings.iter().filter(move |sighting| sighting.host == host).map(|sighting| sighting.at);
        assert!(of(1).max().unwrap() < of(2).min().unwrap());
    });
}

/// Drops the requests of clients to nginx. The nginx check uses the loopback address, so it still passes. `extra` are
/// more conditions of the nftables rule.
pub fn close_port(net: Net, host: usize, extra: &str) {
    net.nft(host, "add table inet firewall");
    net.nft(host, "add chain inet firewall input { type filter hook input priority 0 ; }");
    net.nft(host, &format!("add rule inet firewall input iifname eth0 {extra} tcp dport 80 drop"));
}

#[test]
fn unreachable_vip_is_reported_and_moves_once() {
    timed(|| {
        let lab = Lab::form(THREE, VIP);
        close_port(lab.net, 1, "");
        let closed = Instant::now();
        lab.until("all nodes report that the VIP is unreachable", |lab| {
            (1..=3).all(|host| {
                let vip = lab.vip_status(host);
                vip["state"] == "unreachable"
                    && vip["reason"].as_str().unwrap().starts_with("unreachable from lb2, lb3 for ")
            })
        });
        assert!(timing::is_timely(closed.elapsed(), SECOND * 12), "{:?}", closed.elapsed());
        assert_eq!(lab.nodes[2].run(&["status"]).status.code(), Some(2));
        lab.until_owned_by(2);
        assert_eq!(answering_host(lab.net, ADDRESS.into()), Some("lb2".into()));
        // lb1 has the highest priority. It must not get the VIP back, because its firewall still drops requests.
        close_port(lab.net, 2, "");
        lab.until("the VIP is also unreachable on lb2", |lab| lab.vip_status(3)["state"] == "unreachable");
        sleep(SECOND * 6);
        assert_eq!(lab.vip_status(3)["owner"], "lb2", "the VIP must not move again for the same reason");
    });
}

#[test]
fn single_faulty_observer_does_not_move_the_vip() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        let broken = |lab: &mut Lab| {
            lab.net.nft(2, "add table inet firewall");
            lab.net.nft(2, "add chain inet firewall output { type filter hook output priority 0 ; }");
            lab.net.nft(2, "add rule inet firewall output ip daddr 10.0.0.100 drop");
        };
        let seen = lab.observe("one faulty observer", SECOND * 8, broken);
        assert_eq!((seen.never_two().ends_with(1).holding.order.as_slice(), seen.failed()), (&[1][..], 0));
        assert!(!lab.nodes.iter().any(|node| node.log().contains("unreachable")));
    });
}

#[test]
fn vip_stays_if_all_other_candidates_are_unreachable_too() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        sleep(SECOND * 3); // observers ignore a port that they have never reached
        (1..=3).for_each(|host| close_port(lab.net, host, ""));
        lab.until("without a client, the firewalls may be intended", |lab| {
            status(lab, 1).contains("try it from a client")
        });
        assert_eq!(answering_host(lab.net, ADDRESS.into()), None);
        lab.until("the VIP is reported as unreachable", |lab| lab.vip_status(1)["state"] == "unreachable");
        sleep(SECOND * 6);
        assert_eq!(lab.vip_status(1)["owner"], "lb1");
    });
}

/// nginx does not listen on the VIP's IPv6 address, and firewalls drop IPv4 requests between the nodes.
#[test]
fn port_that_is_closed_between_nodes_does_not_make_the_vip_unreachable() {
    in_parallel(|| {
        let lab = Lab::form_with(THREE, BOTH, |node| {
            close_port(Net, node.host, "ip saddr 10.0.0.11-10.0.0.13");
            node.kill_nginx();
            let file = node.nginx.root().join("nginx.conf");
            let text = fs::read_to_string(&file).unwrap().replace("listen [::]:80;", "");
            fs::write(&file, text).unwrap();
            node.start_nginx();
        });
        sleep(SECOND * 8);
        assert!(!lab.nodes.iter().any(|node| node.log().contains("unreachable")));
    });
}

/// The former owner is the router of its containers. Its fence outlives its daemon, but must not drop forwarded
/// packets.
#[test]
fn crashed_owner_still_forwards_requests_from_its_containers_to_the_vip() {
    timed(|| {
        let mut lab = Lab::form(THREE, VIP);
        // The second network stands for the containers: host 9 is on it, and reaches the other hosts only through lb1.
        let net = lab.net;
        net.ip(1, "link add inside type veth peer name eth1 netns host9");
        for (host, step) in [
            (1, "address add 172.20.0.1/24 dev inside"),
            (1, "link set inside up"),
            (STRANGER, "link set eth0 down"),
            (STRANGER, "address add 172.20.0.2/24 dev eth1"),
            (STRANGER, "link set eth1 up"),
            (STRANGER, "route add default via 172.20.0.1"),
            (2, "route add 172.20.0.0/24 via 10.0.0.11"),
        ] {
            net.ip(host, step);
        }
        assert!(net.command(1, "sysctl").args(["-qw", "net.ipv4.ip_forward=1"]).status().unwrap().success());
        let request = || {
            let mut curl = net.command(STRANGER, "curl");
            let answer = curl.args(["-s", "-m1", "http://10.0.0.100/"]).output().unwrap().stdout;
            String::from_utf8(answer).unwrap()
        };
        lab.until("lb1 answers its own container", |_| request() == "lb1");
        lab.node(1).kill();
        lab.until_owned_by(2);
        let begin = Instant::now();
        lab.until("the container reaches the next owner", |_| request() == "lb2");
        assert!(timing::is_timely(begin.elapsed(), SECOND * 8), "{:?}", begin.elapsed());
    });
}

#[test]
fn address_of_a_removed_vip_can_be_added_by_hand() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        let (vip, address) = ("10.0.0.101/24", "10.0.0.101".parse().unwrap());
        lab.nodes[0].must(&["vip", "add", vip]);
        lab.until("the new VIP is served", |lab| answering_host(lab.net, address) == Some("lb1".into()));
        lab.nodes[0].must(&["vip", "remove", vip]);
        lab.until("the removed VIP is no longer served", |lab| answering_host(lab.net, address).is_none());
        sleep(SECOND * 31);
        change_address(lab.net, 1, "add", vip);
        // After this, the daemon creates the fence again.
        lab.net.nft(1, "flush ruleset");
        lab.until("the fence is restored", |lab| lab.net.nft(1, "list ruleset").contains(" haclusterd {"));
        assert_eq!(answering_host(lab.net, address), Some("lb1".into()));
    });
}

#[test]
fn address_that_already_serves_clients_keeps_answering_until_the_cluster_has_an_owner() {
    in_parallel(|| {
        let mut lab = Lab::create(&["member", crate::lab::JOINS_LATER], VIP, |node| {
            if node.host == 1 {
                // Otherwise lb1 takes the VIP back as soon as the address is gone.
                node.config_changes.push(("[[vip]]", "[[vip]]\npreempt = false".into()));
                change_address(Net, 1, "add", VIP);
            }
        });
        sleep(SECOND * 3);
        assert_eq!(answering_host(lab.net, ADDRESS.into()), Some("lb1".into()));
        assert!(status(&lab, 1).contains("run `ip address del 10.0.0.100/24 dev eth0`"));
        lab.join(2, 50);
        lab.until_owned_by(2);
        lab.until("only lb2 answers", |lab| answering_host(lab.net, ADDRESS.into()) == Some("lb2".into()));
    });
}

/// `interface` names the interface whose link is monitored, and `dev` the one that has the address.
#[test]
fn vip_address_may_be_on_a_different_interface_than_the_monitored_one() {
    in_parallel(|| {
        let lab = Lab::form_with(THREE, VIP, |node| {
            if node.host == 1 {
                (1..=3).for_each(|host| Net.second_interface(host));
            }
            node.config_changes.push(("[[vip]]", "[[vip]]\ninterface = \"eth1\"".into()));
            node.config_changes.push(("\"10.0.0.100/24\"", "\"10.0.0.100/24 dev eth0\"".into()));
        });
        assert_eq!(answering_host(lab.net, ADDRESS.into()), Some("lb1".into()));
    });
}
