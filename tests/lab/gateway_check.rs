//! What a check of the kind `gateway` sends, and what it takes for an answer.

use crate::in_parallel;
use crate::lab::Lab;
use crate::nemesis::packet;
use crate::net::STRANGER;
use crate::node::Node;
use crate::orders::{ends, said};
use crate::timing::{self, PATIENCE};
use haclusterd_proto::arp::{self, Operation};
use haclusterd_proto::{MacAddr, ndp};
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

#[derive(Debug, PartialEq)]
struct Question {
    request: arp::Repr,
    padding: Vec<u8>,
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
    fn question(&self) -> Option<Question> {
        let mut frame = [0; 128];
        let length = (&self.socket).read(&mut frame).ok()?;
        let request = arp::Repr::parse(&frame[..length]).ok().filter(|it| it.target == self.address)?;
        Some(Question { request, padding: frame[arp::LEN..length].to_vec() })
    }

    fn next_question(&self) -> Question {
        let start = Instant::now();
        loop {
            assert!(start.elapsed() < PATIENCE, "nobody asks for the router");
            if let Some(question) = self.question() {
                return question;
            }
        }
    }

    fn answer(&self, question: &Question) {
        let question = question.request;
        let request = arp::Repr::request_to(question.sender_mac, Router::MAC, self.address, question.sender);
        let answer = arp::Repr { operation: Operation::Reply, target_mac: question.sender_mac, ..request };
        self.socket.send(&answer.emit()).unwrap();
    }

    /// Answers one round. The next one first asks the router alone. Returns its question to all hosts.
    fn question_after_an_answer(&self) -> Question {
        self.answer(&self.next_question());
        self.next_question();
        self.next_question()
    }

    /// Sends the probe of another host's check.
    fn probe_like(&self, question: &Question) {
        let probe = arp::Repr::probe(Router::MAC, self.address);
        self.socket.send(&[&probe.emit(), &question.padding[..]].concat()).unwrap();
    }

    fn probe(&self) {
        self.socket.send(&arp::Repr::probe(Router::MAC, self.address).emit()).unwrap();
    }
}

/// One host whose check asks a [`Router`].
fn host_with_router(address: &str, keys: &str) -> (Lab, Router) {
    with_router(1, address, keys)
}

/// Two hosts. Only the owner has a check, which asks a [`Router`].
fn pair_with_router(address: &str, keys: &str) -> (Lab, Router) {
    with_router(2, address, &format!("weight = -20\n{keys}"))
}

fn with_router(hosts: usize, address: &str, keys: &str) -> (Lab, Router) {
    let lab = Lab::form(&["member"; 2][..hosts], "10.0.0.100/24");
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
            add_check(node, "address = '10.0.0.1'\nweight = -20\ninterval = '8s'");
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
        router.next_question();

        // Until the second inquiry has run for a while.
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(15) {
            router.probe();
            assert_eq!(router.question(), None, "after {:?}", start.elapsed());
        }

        router.answer(&router.next_question());
        lab.until_ok([1]);
    });
}

#[test]
fn probes_of_another_check_postpone_none() {
    in_parallel(|| {
        let (_lab, router) = host_with_router("10.0.9.1", "interval = '6s'");
        let question = router.next_question();

        let start = Instant::now();
        while router.question().is_none() {
            router.probe_like(&question);
            assert!(start.elapsed() < Duration::from_secs(10), "the second inquiry waits");
        }
    });
}

#[test]
fn probe_just_before_a_round_only_counts_if_its_sender_has_missed_a_round() {
    in_parallel(|| {
        let (lab, router) = pair_with_router("10.0.9.1", "fall = 1\ninterval = '8s'\ntimeout = '6s'");
        let probe_before_next_round = |question, wait_ms| {
            std::thread::sleep(Duration::from_millis(wait_ms));
            router.probe_like(question);
            router.next_question()
        };

        // A probe during the round counts, so the check stays up.
        let after_answer = router.question_after_an_answer();
        router.probe_like(&after_answer);

        let after_silence = probe_before_next_round(&after_answer, 5700);
        probe_before_next_round(&after_silence, 6900);
        lab.until("the VIP has left and returned", |lab| takeovers(&lab.nodes[0]) == 2);
    });
}

#[test]
fn excused_check_that_misses_one_round_still_counts_questions_to_a_slow_router() {
    in_parallel(|| {
        let (lab, router) = pair_with_router("10.0.9.1", "interval = '2s'\ntimeout = '2s'");
        let after_answer = router.question_after_an_answer();
        router.probe_like(&after_answer);
        for _ in 0..2 {
            router.probe_like(&router.next_question());
        }

        router.next_question();
        for _ in 0..3 {
            router.next_question();
            router.probe_like(&after_answer);
        }
        assert_eq!(takeovers(&lab.nodes[1]), 0);
    });
}

#[test]
fn check_that_stays_down_after_one_answer_still_ignores_questions_to_a_slow_router() {
    in_parallel(|| {
        let (lab, router) = pair_with_router("10.0.9.1", "rise = 2\ninterval = '2s'\ntimeout = '2s'");
        router.next_question();
        let after_answer = router.question_after_an_answer();

        for _ in 0..4 {
            router.next_question();
            router.probe_like(&after_answer);
        }
        lab.until_only_at(2);
        assert_eq!(takeovers(&lab.nodes[0]), 1);
    });
}

#[test]
fn slow_router_does_not_return_the_vip_to_a_host_that_has_lost_it() {
    in_parallel(|| {
        for address in ["10.0.0.1", "10.0.9.1"] {
            let lab = Lab::form(&["member"; 2], "10.0.0.100/24");
            let router = Router::new(&lab, address);
            let start_check = |node: &Node| {
                add_check(node, &format!("address = '{address}'\ninterface = 'eth0'\ninterval = '2s'"));
                node.must(&["reload"]);
            };

            // The router only answers lb2.
            start_check(&lab.nodes[1]);
            let first = router.next_question();
            router.answer(&first);
            let is_of_lb2 = |it: &Question| it.request.sender_mac == first.request.sender_mac;

            start_check(&lab.nodes[0]);
            let start = Instant::now();
            while !lab.nodes[1].log().contains(": taken over") {
                assert!(start.elapsed() < PATIENCE, "lb1 keeps the VIP");
                if let Some(question) = router.question().filter(is_of_lb2) {
                    router.answer(&question);
                }
            }

            // Now it only answers when lb2 has asked all hosts.
            let questions = std::iter::repeat_with(|| router.next_question());
            for question in questions.filter(|it| is_of_lb2(it) && !it.padding.is_empty()).take(4) {
                router.answer(&question);
            }
            assert_eq!(takeovers(&lab.nodes[0]), 1, "{address}");
        }
    });
}

/// A check of 0.5.0 with a short interval does that.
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

        // The check of another host asks before the answer comes.
        let question = router.next_question();
        router.probe();
        std::thread::sleep(Duration::from_millis(200));
        router.answer(&question);

        router.answer(&router.next_question());
        assert!(!lab.nodes[0].log().contains("no answer"));
    });
}

/// RFC 5227 recommends zeros there, and tells receivers to ignore that field.
#[test]
fn check_finds_a_router_that_insists_on_an_empty_target_mac() {
    in_parallel(|| {
        for address in ["10.0.0.1", "10.0.9.1"] {
            let (lab, router) = host_with_router(address, "interval = '300ms'");
            lab.until("lb1 misses the router", |lab| lab.nodes[0].log().contains(": no answer"));

            let start = Instant::now();
            while !lab.nodes[0].log().contains("check gateway passes") {
                assert!(start.elapsed() < PATIENCE, "the check does not find {address}");
                if let Some(question) = router.question().filter(|it| it.request.target_mac == MacAddr::ZERO)
                {
                    router.answer(&question);
                }
            }
        }
    });
}

#[test]
fn check_hears_another_through_a_switch_that_drops_the_padding() {
    in_parallel(|| {
        let (lab, router) = pair_with_router("10.0.0.1", "");

        // A third host asks as lb1 does, for six rounds.
        let other = arp::Repr::request(Router::MAC, Ipv4Addr::new(10, 0, 0, 13), router.address);
        for _ in 0..12 {
            let target_mac = router.next_question().request.target_mac;
            router.socket.send(&arp::Repr { target_mac, ..other }.emit()).unwrap();
        }

        assert!(lab.nodes[0].log().contains("10.0.0.1: no answer"));
        assert!(!lab.nodes[1].log().contains(": taken over"));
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

/// Records the IPv6 questions for `fd00::19` that reach the router's link.
struct Solicitations(Socket);

impl Solicitations {
    fn new(lab: &Lab) -> Solicitations {
        let open = || packet::bound(if_nametoindex("eth0").unwrap(), ndp::ETHERTYPE);
        let socket = lab.net.inside(ROUTER, open).join().unwrap();

        socket.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        Solicitations(socket)
    }

    /// The destinations of the marked ones since the last call. Only those from the link-local address count.
    fn marked(&self) -> Vec<String> {
        let (mut frame, mut groups) = ([0; 256], Vec::new());
        while let Ok(length) = (&self.0).read(&mut frame) {
            let question = ndp::Repr::parse(&frame[..length]).ok();
            let marked = question.filter(|it| it.class_and_flow != 0 && it.from.is_unicast_link_local());
            groups.extend(marked.map(|it| it.to.to_string()));
        }
        groups
    }
}

/// One host whose check asks `fd00::19`, which the router does not have yet.
fn host_without_ipv6_router(keys: &str) -> (Lab, Solicitations) {
    let lab = Lab::form(&["member"], "10.0.0.100/24");
    let questions = Solicitations::new(&lab);
    lab.net.ip(ROUTER, "address del fd00::19/64 dev eth0");

    add_check(&lab.nodes[0], &format!("address = 'fd00::19'\ninterface = 'eth0'\n{keys}"));
    lab.nodes[0].must(&["reload"]);
    (lab, questions)
}

#[test]
fn new_process_sends_no_question_to_all_nodes() {
    in_parallel(|| {
        let lab = Lab::form(&["member"], "10.0.0.100/24");
        let questions = Solicitations::new(&lab);

        add_check(&lab.nodes[0], "address = 'fd00::19'\ninterface = 'eth0'\ninterval = '30s'");
        until_check_passes(&lab);
        assert_eq!(questions.marked(), ["ff02::1:ff00:19"]);
    });
}

/// Two hosts that do not hear each other's questions for `fd00::19`, which the router does not have yet.
fn pair_without_ipv6_router(first_interval: &str) -> (Lab, Solicitations) {
    let lab = Lab::form(&["member"; 2], "10.0.0.100/24");
    let questions = Solicitations::new(&lab);
    lab.net.ip(ROUTER, "address del fd00::19/64 dev eth0");
    lab.net.add_switch_rules("filter", "forward", "oifname { p1, p2 } ip6 daddr ff02::1:ff00:19 drop");

    for (node, interval) in lab.nodes.iter().zip([first_interval, "300ms"]) {
        add_check(node, &format!("address = 'fd00::19'\ninterface = 'eth0'\ninterval = '{interval}'"));
        node.must(&["reload"]);
        timing::until("a host has asked", || !questions.marked().is_empty());
    }

    lab.until("the second host's check has failed", |lab| lab.nodes[1].log().contains("check failed"));
    (lab, questions)
}

#[test]
fn ipv6_check_passes_as_soon_as_another_host_finds_the_router() {
    in_parallel(|| {
        // Otherwise, the first host's next question comes after two minutes.
        let (lab, _) = pair_without_ipv6_router("10m");

        lab.net.ip(ROUTER, "address add fd00::19/64 dev eth0 nodad");
        lab.until("the first host's check is up", |lab| lab.nodes[0].log().contains("check gateway passes"));
    });
}

#[test]
fn host_that_has_lost_the_ipv6_router_does_not_recover_with_another_one() {
    in_parallel(|| {
        let (lab, questions) = pair_without_ipv6_router("300ms");
        lab.net.add_switch_rules("cut", "forward", "oifname p1 ip6 saddr fd00::19 drop");
        lab.until("the first host's check has failed", |lab| lab.nodes[0].log().contains("check failed"));

        lab.net.ip(ROUTER, "address add fd00::19/64 dev eth0 nodad");
        lab.until("the second host's check is up", |lab| lab.nodes[1].log().contains("check gateway passes"));

        questions.marked();
        let mut count = 0;
        timing::until("the first host has asked in two more rounds", || {
            count += questions.marked().len();
            count >= 4
        });
        assert!(!lab.nodes[0].log().contains("check gateway passes"), "{}", lab.nodes[0].log());
    });
}

#[test]
fn ipv6_router_that_returns_within_a_round_does_not_fail_the_check() {
    in_parallel(|| {
        let (lab, questions) = host_without_ipv6_router("interval = '10s'");
        let mut count = 0;
        timing::until("the check has asked twice", || {
            count += questions.marked().len();
            count >= 2
        });

        lab.net.ip(ROUTER, "address add fd00::19/64 dev eth0 nodad");
        lab.until("the check is up", |lab| lab.nodes[0].log().contains("check gateway passes"));
        assert!(!lab.nodes[0].log().contains("check failed"), "{}", lab.nodes[0].log());
    });
}

#[test]
fn check_that_is_down_keeps_asking_while_an_address_is_tentative() {
    in_parallel(|| {
        let (lab, questions) = host_without_ipv6_router("interval = '300ms'");
        lab.until("the check has failed", |lab| lab.nodes[0].log().contains("check failed"));
        lab.net.must(1, "sysctl -w net.ipv6.conf.eth0.accept_dad=1 net.ipv6.conf.eth0.dad_transmits=60");

        // The wait would take 3 s each time, whereas the machine only stalls now and then.
        lab.until("five rounds take less than 3 s", |lab| {
            lab.net.ip(1, "address add fd00::77/64 dev eth0");
            let (start, mut count) = (Instant::now(), 0);
            questions.marked();
            while count < 10 && start.elapsed() < Duration::from_millis(2500) {
                count += questions.marked().len();
            }

            lab.net.ip(1, "address del fd00::77/64 dev eth0");
            count >= 10 && start.elapsed() < Duration::from_secs(3)
        });
    });
}
