//! What a check of the kind `gateway` sends, and what it takes for an answer.

use crate::in_parallel;
use crate::lab::Lab;
use crate::nemesis::packet;
use crate::net::STRANGER;
use crate::node::Node;
use crate::orders::{ends, said};
use crate::timing::PATIENCE;
use haclusterd_proto::MacAddr;
use haclusterd_proto::arp::{self, Operation};
use nix::net::if_::if_nametoindex;
use socket2::Socket;
use std::io::Read;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

const ROUTER: usize = STRANGER;

fn form(hosts: usize, router: &str) -> Lab {
    Lab::form_with(&["member"; 2][..hosts], "10.0.0.100/24,fd00::100/64", |node| {
        node.extra_config = format!(
            "[[check]]\nkind = 'gateway'\naddress = '{router}'\ninterface = 'eth0'\nweight = -1\n\
             interval = '300ms'\ntimeout = '300ms'\n"
        );
    })
}

fn add_check(node: &Node, keys: &str) {
    node.set_config(&format!("{}[[check]]\nkind = 'gateway'\n{keys}\n", node.config()));
}

/// A router that only does what the case tells it.
struct Router {
    socket: Socket,
    address: Ipv4Addr,
}

impl Router {
    const MAC: MacAddr = MacAddr([2, 0, 0, 0, 9, 9]);

    fn new(lab: &Lab, address: &str) -> Router {
        lab.net.ip(ROUTER, "link set eth0 promisc on");
        let open = || packet::bound(if_nametoindex("eth0").unwrap(), arp::ETHERTYPE);
        let socket = lab.net.inside(ROUTER, open).join().unwrap();

        socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        Router { socket, address: address.parse().unwrap() }
    }

    /// `None`: nobody asks for its address just now.
    fn question(&self) -> Option<arp::Repr> {
        let mut frame = [0; 128];
        let length = (&self.socket).read(&mut frame).ok()?;
        arp::Repr::parse(&frame[..length]).ok().filter(|it| it.target == self.address)
    }

    fn next_question(&self) -> arp::Repr {
        let start = Instant::now();
        loop {
            assert!(start.elapsed() < PATIENCE, "nobody asks for the router");
            if let Some(question) = self.question() {
                return question;
            }
        }
    }

    fn answer(&self, question: &arp::Repr) {
        let request = arp::Repr::request_to(question.sender_mac, Router::MAC, self.address, question.sender);
        let answer = arp::Repr { operation: Operation::Reply, target_mac: question.sender_mac, ..request };
        self.socket.send(&answer.emit()).unwrap();
    }

    fn probe(&self) {
        self.socket.send(&arp::Repr::probe(Router::MAC, self.address).emit()).unwrap();
    }
}

/// One host whose check asks a [`Router`].
fn host_with_router(address: &str, keys: &str) -> (Lab, Router) {
    let lab = Lab::form(&["member"], "10.0.0.100/24");
    let router = Router::new(&lab, address);

    add_check(&lab.nodes[0], &format!("address = '{address}'\ninterface = 'eth0'\n{keys}"));
    lab.nodes[0].must(&["reload"]);
    (lab, router)
}

fn takeovers(node: &Node) -> usize {
    node.log().matches(": taken over").count()
}

fn until_check_passes(lab: &Lab) {
    lab.until("the check passes", |lab| lab.nodes[0].run(&["check", "--run"]).status.success());
}

#[test]
fn starting_router_keeps_its_ipv6_address() {
    in_parallel(|| {
        let lab = form(1, "fd00::1");
        for lost in [None, Some("to fd00::11"), Some("scope link")] {
            if let Some(addresses) = lost {
                lab.net.ip(1, &format!("-6 address flush dev eth0 {addresses}"));
            }

            lab.net.ip(ROUTER, "address add fd00::1/64 dev eth0");
            lab.until("the router has tested its address", |lab| {
                let shown = lab.net.must(ROUTER, "ip address show to fd00::1");
                assert!(!shown.contains("dadfailed"), "without {lost:?}: {shown}");
                !shown.contains("tentative")
            });
            until_check_passes(&lab);
            lab.net.ip(ROUTER, "address del fd00::1/64 dev eth0");
        }
    });
}

#[test]
fn probes_of_other_hosts_do_not_answer_for_a_dead_router() {
    in_parallel(|| {
        // Outside the hosts' subnet, so they send probes.
        let lab = form(2, "10.0.9.1");
        for _ in 0..3 {
            let printed = String::from_utf8(lab.nodes[0].run(&["check", "--run"]).stdout).unwrap();
            assert!(printed.contains("10.0.9.1: no answer"), "{printed}");
        }

        lab.net.ip(ROUTER, "address add 10.0.9.1/32 dev eth0");
        until_check_passes(&lab);
    });
}

#[test]
fn dead_router_is_reported_on_all_nodes_and_prevents_no_failover() {
    in_parallel(|| {
        let mut lab = Lab::form_with(&["member"; 2], "10.0.0.100/24", |node| {
            node.extra_config = "[[check]]\nkind = 'gateway'\naddress = '10.0.0.19'\n".to_owned();
        });
        lab.until_ok(1..=2);

        lab.net.add_switch_rules("router", "forward", "arp saddr ip 10.0.0.19 drop");
        lab.until("both nodes blame the gateway", |lab| {
            let is_down = |node: &Node| {
                let output = node.run(&["status"]);
                output.status.code() == Some(2) && said(&output).contains("10.0.0.19: no answer")
            };
            lab.nodes.iter().all(is_down)
        });
        lab.until_only_at(1);

        lab.node(1).kill_nginx();
        lab.until_only_at(2);
    });
}

/// After a power failure, hosts can be back before their router.
#[test]
fn backup_that_starts_while_the_router_is_away_does_not_get_the_vip() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member"; 2], "10.0.0.100/24");
        lab.node(2).stop();

        // A round is longer than the backup needs to get ready.
        for node in &lab.nodes {
            add_check(node, "address = '10.0.0.1'\ninterval = '8s'");
        }
        lab.node(1).must(&["reload"]);
        lab.until("lb1 misses the router", |lab| lab.nodes[0].log().contains("10.0.0.1: no answer"));

        lab.node(2).start();
        lab.until("lb2 misses the router", |lab| lab.nodes[1].log().contains("10.0.0.1: no answer"));
        assert!(!lab.nodes[1].log().contains(": taken over"));
    });
}

/// Each one can make a starting router give its address up (RFC 5227).
#[test]
fn check_broadcasts_one_probe_in_each_round_of_an_outage() {
    in_parallel(|| {
        let lab = form(1, "10.0.9.1");
        lab.until("lb1 misses the router", |lab| lab.nodes[0].log().contains("10.0.9.1: no answer"));

        let start = Instant::now();
        let router = Router::new(&lab, "10.0.9.1");
        for _ in 0..20 {
            router.next_question();
        }
        assert!(start.elapsed() > 18 * Duration::from_millis(300), "{:?}", start.elapsed());
    });
}

#[test]
fn check_sends_no_probe_between_those_of_a_starting_router() {
    in_parallel(|| {
        let (lab, router) = host_with_router("10.0.9.1", "interval = '12s'");
        router.answer(&router.next_question());

        // The next round first asks the router alone. A fifth of its timeout later, it would ask all hosts.
        router.next_question();
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(6) {
            router.probe();
            assert_eq!(router.question(), None, "after {:?}", start.elapsed());
        }

        router.answer(&router.next_question());
        lab.until_ok([1]);
    });
}

/// The checks of other nodes with a short interval do that.
#[test]
fn check_finds_the_router_although_another_host_never_stops_probing() {
    in_parallel(|| {
        let lab = form(1, "10.0.9.1");
        let router = Router::new(&lab, "10.0.9.1");
        lab.until("lb1 misses the router", |lab| lab.nodes[0].log().contains("10.0.9.1: no answer"));

        let probe_until = |what: &str, is_true: &dyn Fn() -> bool| {
            let start = Instant::now();
            while !is_true() {
                assert!(start.elapsed() < Duration::from_secs(10), "not within 10 s: {what}");
                router.probe();
                std::thread::sleep(Duration::from_millis(20));
            }
        };

        let start = Instant::now();
        probe_until("some rounds have passed", &|| start.elapsed() > Duration::from_secs(2));

        // The kernel answers before the check can begin its next round.
        lab.net.ip(ROUTER, "address add 10.0.9.1/32 dev eth0");
        probe_until("the check passes", &|| lab.nodes[0].log().contains("check gateway passes"));
    });
}

#[test]
fn slow_router_that_misses_one_round_does_not_fail_the_check() {
    in_parallel(|| {
        let (lab, router) = host_with_router("10.0.0.1", "interval = '4s'\nrise = 3");

        // A round without an answer has two questions.
        router.answer(&router.next_question());
        router.next_question();
        router.next_question();

        // Another host probes before the answer comes.
        let question = router.next_question();
        router.probe();
        std::thread::sleep(Duration::from_millis(200));
        router.answer(&question);

        router.answer(&router.next_question());
        assert!(!lab.nodes[0].log().contains("no answer"));
    });
}

#[test]
fn check_passes_behind_port_security_and_names_a_link_that_is_down() {
    in_parallel(|| {
        let lab = form(1, "10.0.0.19");
        lab.net.add_switch_rules("security", "forward", "iifname p1 arp saddr ip != 10.0.0.11 drop");
        until_check_passes(&lab);

        lab.net.ip(1, "link set eth0 down");
        ends(&lab, 1, "check --run", 2, "is down or gone, so nothing was sent");
    });
}

#[test]
fn check_asks_from_the_first_address_of_the_subnet() {
    in_parallel(|| {
        let lab = form(1, "10.0.0.19");
        lab.net.ip(1, "address add 10.0.0.5/24 dev eth0");
        lab.net.add_switch_rules("security", "forward", "iifname p1 arp saddr ip != 10.0.0.11 drop");

        until_check_passes(&lab);
    });
}

#[test]
fn check_does_not_ask_from_an_ipv6_address_that_hosts_may_share() {
    in_parallel(|| {
        let lab = form(1, "fd00::1");
        lab.net.ip(ROUTER, "address add fd00::1/64 dev eth0 nodad");
        lab.net.ip(1, "address add fd00::500/64 dev eth0 nodad");
        lab.net.add_switch_rules("security", "forward", "iifname p1 ip6 saddr fd00::500 drop");
        until_check_passes(&lab);

        lab.net.ip(1, "-6 address flush dev eth0 scope link");
        lab.net.add_switch_rules("shared", "forward", "iifname p1 ip6 saddr fd00::/64 drop");
        until_check_passes(&lab);
    });
}

#[test]
fn first_test_passes_whichever_ipv6_address_port_security_admits() {
    in_parallel(|| {
        let lab = form(1, "fd00::1");
        lab.net.ip(ROUTER, "address add fd00::1/64 dev eth0 nodad");
        lab.net.ip(1, "-6 address flush dev eth0 scope link");
        lab.net.ip(1, "address add fe80::7/64 dev eth0 nodad");

        for (table, dropped) in [("own", "fe80::7"), ("derived", "fe80::/64")] {
            lab.net.add_switch_rules(table, "forward", &format!("iifname p1 ip6 saddr {dropped} drop"));
            until_check_passes(&lab);
        }
    });
}

#[test]
fn check_passes_although_the_link_local_address_is_a_duplicate() {
    in_parallel(|| {
        let lab = form(1, "fe80::1");
        for address in ["fe80::1/64", "fe80::7/64"] {
            lab.net.ip(ROUTER, &format!("address add {address} dev eth0 nodad"));
        }

        lab.net.ip(1, "-6 address flush dev eth0 scope link");
        lab.net.must(1, "sysctl -w net.ipv6.conf.eth0.accept_dad=1");
        lab.net.ip(1, "address add fe80::7/64 dev eth0");
        lab.until("lb1 has found the duplicate", |lab| lab.net.must(1, "ip address").contains("dadfailed"));

        until_check_passes(&lab);
    });
}

#[test]
fn check_does_not_wait_for_a_tentative_address_without_a_carrier() {
    in_parallel(|| {
        let lab = form(1, "fd00::19");
        lab.net.set_carrier(1, false);
        lab.net.must(1, "sysctl -w net.ipv6.conf.eth0.accept_dad=1 net.ipv6.conf.eth0.dad_transmits=60");
        lab.net.ip(1, "address add fd00::77/64 dev eth0");

        // The wait would take 3 s each time, whereas the machine only stalls now and then.
        lab.until("a run takes less than 3 s", |lab| {
            let start = Instant::now();
            ends(lab, 1, "check --run", 2, "no answer within 300ms");
            start.elapsed() < Duration::from_secs(3)
        });
    });
}

/// Three hosts with the default check. Only their way to the router passes the switch's rules.
fn three_hosts() -> Lab {
    let lab = Lab::form_with(&["member"; 3], "10.0.0.100/24", |node| {
        node.extra_config = "[[check]]\nkind = 'gateway'\naddress = '10.0.0.19'\n".to_owned();
    });
    lab.until_ok(1..=3);
    lab.until_only_at(1);
    lab
}

#[test]
fn vip_goes_to_the_only_host_that_still_has_the_router() {
    in_parallel(|| {
        let lab = three_hosts();
        lab.net.add_switch_rules("rack", "forward", "oifname { p1, p2 } arp saddr ip 10.0.0.19 drop");
        lab.until_only_at(3);
    });
}

#[test]
fn outage_and_return_of_the_router_move_nothing() {
    in_parallel(|| {
        let lab = three_hosts();
        let before = Vec::from_iter(lab.nodes.iter().map(takeovers));

        lab.net.ip(ROUTER, "address del 10.0.0.19/24 dev eth0");
        lab.until("all checks have failed", |lab| {
            lab.nodes.iter().all(|node| node.log().contains("10.0.0.19: no answer"))
        });

        lab.net.ip(ROUTER, "address add 10.0.0.19/24 dev eth0");
        lab.until_ok(1..=3);
        assert_eq!(Vec::from_iter(lab.nodes.iter().map(takeovers)), before);
    });
}
