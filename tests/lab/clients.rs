//! What clients feel: none hangs after a failover, and none stalls in a planned move.

use crate::lab::{ClientThread, Lab};
use crate::net::CLIENT;
use crate::{finishing, in_parallel, in_virtual_time, timed, timing};
use rustix::process::Signal;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

const VIPS: &str = "10.0.0.100/24,fd00::100/64";
const THREE: &[&str] = &["member"; 3];
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n";
const MOMENT: Duration = Duration::from_millis(300);
/// A client gives up after this time.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Sends a request, and reads its answer.
pub fn ask(mut stream: &TcpStream) -> io::Result<()> {
    stream.write_all(REQUEST)?;
    let mut answer = [0; 1000];
    let length = stream.read(&mut answer)?;
    if answer[..length].starts_with(b"HTTP/1.1 200") { Ok(()) } else { Err(ErrorKind::UnexpectedEof.into()) }
}

/// Opens `count` connections from a host to each address. Each has had an answer.
pub fn connect(lab: &Lab, host: usize, addrs: &[IpAddr], count: usize) -> Vec<TcpStream> {
    let all = addrs.repeat(count);
    let open = |to: &IpAddr| {
        let stream = TcpStream::connect_timeout(&SocketAddr::new(*to, 80), TIMEOUT).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        ask(&stream).unwrap();
        stream
    };
    lab.net.inside(host, move || all.iter().map(open).collect()).join().unwrap()
}

/// What happens to a client that only waits.
fn fate(mut stream: &TcpStream) -> Result<(), ErrorKind> {
    stream.read_exact(&mut [0]).map_err(|error| error.kind())
}

/// Waits for the age from which the next owner knows a connection. A stall delays the owner's list.
pub fn grow_old() {
    sleep(Duration::from_secs(3) + timing::extra_lease());
}

pub fn assert_reset(streams: &[TcpStream]) {
    for stream in streams {
        assert_eq!(fate(stream), Err(ErrorKind::ConnectionReset), "{stream:?}");
    }
}

/// Asks on each connection with this pause, until the returned function is called. That returns the errors.
fn keep_busy(streams: Vec<TcpStream>, pause: Duration) -> impl FnOnce() -> Vec<String> {
    let is_over = Arc::new(AtomicBool::new(false));
    let start = |stream: TcpStream| {
        let is_over = is_over.clone();
        spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                ask(&stream)?;
                sleep(pause);
            }
            Ok(())
        })
    };
    let threads: Vec<JoinHandle<io::Result<()>>> = streams.into_iter().map(start).collect();
    move || {
        is_over.store(true, Ordering::Relaxed);
        threads
            .into_iter()
            .filter_map(|thread| thread.join().unwrap().err())
            .map(|error| error.to_string())
            .collect()
    }
}

#[test]
fn waiting_clients_are_reset_by_the_next_candidate_of_each_vip() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIPS);
        lab.nodes[0].must(&["vip", "add", "10.0.0.101/24", "--name", "z", "--prefer", "lb1,lb3"]);
        lab.until("lb3 is next for the second VIP", |lab| {
            let status = lab.nodes[0].ask("status").unwrap_or_default();
            let is_ready = |vip: &serde_json::Value| vip["next_owner"] == "lb3" && vip["owned_here"] == true;
            status["vips"].as_array().is_some_and(|all| all.iter().any(is_ready))
        });
        let streams = connect(&lab, CLIENT, &[&lab.vip[..], &[[10, 0, 0, 101].into()]].concat(), 20);
        grow_old();
        lab.net.cut(1);
        assert_reset(&streams);
    });
}

#[test]
fn connections_outlast_a_lost_carrier_until_another_node_has_the_vip() {
    in_parallel(|| {
        let lab = Lab::form(&["member"; 2], VIPS);
        let streams = connect(&lab, CLIENT, &lab.vip, 2);
        let sockets = |lab: &Lab| lab.net.must(1, "ss -Htn state established dst 10.0.0.10").lines().count();

        lab.net.set_carrier(2, false);
        lab.net.set_carrier(1, false);
        lab.until("lb1 has removed the VIP", |lab| !lab.net.has_address(1, lab.vip[0]));
        lab.net.set_carrier(1, true);
        lab.until_only_at(1);
        lab.net.set_carrier(2, true);
        for stream in &streams {
            ask(stream).unwrap();
        }

        lab.until_ok(1..=2);
        lab.net.set_carrier(1, false);
        lab.until_only_at(2);
        assert_eq!(sockets(&lab), 2);
        lab.nodes[0].must(&["standby", "--force"]);
        lab.net.set_carrier(1, true);
        lab.until("lb1 has closed its connections", |lab| sockets(lab) == 0);
    });
}

#[test]
fn one_of_two_voters_only_resets_clients_if_it_is_the_owner_that_is_cut_off() {
    in_parallel(|| {
        let lab = Lab::form(&["member"; 2], VIPS);
        let streams = connect(&lab, CLIENT, &lab.vip, 2);
        grow_old();
        lab.net.cut(2);
        lab.until("lb2 has taken over", |lab| lab.net.has_address(2, lab.vip[0]));
        lab.net.reconnect();
        lab.until_only_at(1);
        lab.until_ok(1..=2);
        grow_old();
        for stream in &streams {
            ask(stream).unwrap();
        }

        // Only the owner's list names a host that lb2 can ask.
        lab.net.must(2, "ip neigh flush all");
        lab.net.cut(1);
        assert_reset(&streams);
    });
}

#[test]
fn candidate_that_has_restarted_gets_the_connections_again() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIPS);
        let streams = connect(&lab, CLIENT, &lab.vip, 2);
        lab.node(2).restart();
        lab.until_ok(1..=3);
        lab.until("lb2 is next", |lab| lab.vip_status(1)["next_owner"] == "lb2");
        grow_old();
        lab.net.cut(1);
        assert_reset(&streams);
    });
}

#[test]
fn without_tracking_only_old_connections_are_reset() {
    in_parallel(|| {
        let lab = Lab::form_with(THREE, VIPS, |node| {
            node.config_changes.push(("[node]", "[node]\ntrack_connections = false".into()));
        });
        let old = connect(&lab, CLIENT, &lab.vip, 1);
        sleep(Duration::from_secs(20));
        let young = connect(&lab, CLIENT, &lab.vip, 1);
        grow_old();
        lab.net.cut(1);
        assert_reset(&old);
        young[0].set_read_timeout(Some(MOMENT)).unwrap();
        assert_eq!(fate(&young[0]), Err(ErrorKind::WouldBlock));
    });
}

#[test]
fn new_owner_copies_packets_to_the_previous_one_for_a_moment() {
    in_virtual_time(|| {
        let mut lab = Lab::form(THREE, VIPS);
        let end = keep_busy(connect(&lab, CLIENT, &lab.vip, 5), Duration::from_millis(5));
        let rules = "table ip count { counter copies {}; chain in { type filter hook prerouting priority 0; \
                     ip daddr 10.0.0.100 ip ttl 1 counter name copies; }; }";
        lab.net.nft(1, rules);
        // Until the nodes have exchanged their addresses.
        sleep(MOMENT);
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        // These are lb2's own. Their copies must not disturb them.
        let end_of_new = keep_busy(connect(&lab, CLIENT, &lab.vip, 2), Duration::from_millis(5));
        sleep(MOMENT * 5);
        let copies = || lab.net.must(1, "nft list counter ip count copies");
        let before = copies();
        sleep(MOMENT);
        assert!(!before.contains("packets 0 ") && copies() == before, "{before}");
        assert_eq!([end(), end_of_new()].concat(), [""; 0]);
        // After a rollback, a03b87d would not remove this table.
        assert!(lab.net.nft(2, "list tables").contains("haclusterd-copy"));
        lab.node(2).signal(Signal::USR2);
        lab.node(2).reap();
        assert!(!lab.net.nft(2, "list tables").contains("haclusterd-copy"));
    });
}

/// Hosts with containers are routers. An ICMP error would make `connect` fail.
#[test]
fn previous_owner_does_not_answer_copies_as_a_router() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIPS);
        for host in 1..=3 {
            lab.net.must(host, "sysctl -qw net.ipv4.ip_forward=1");
        }
        lab.net.nft(
            CLIENT,
            "table ip count { counter errors {}; chain in { type filter hook input priority 0; \
                             icmp type time-exceeded counter name errors; }; }",
        );
        let client = ClientThread::start(lab.net, lab.vip[0], Duration::from_millis(500));
        lab.nodes[0].must(&["standby", "--wait"]);
        sleep(MOMENT);
        lab.node(2).stop();
        sleep(MOMENT * 4);
        client.end();
        let errors = lab.net.must(CLIENT, "nft list counter ip count errors");
        assert!(errors.contains("packets 0 "), "{errors}");
    });
}

#[test]
fn requests_that_a_hung_nginx_has_not_read_are_reset_with_the_move() {
    timed(|| {
        let mut lab = Lab::form(THREE, VIPS);
        let streams = connect(&lab, CLIENT, &lab.vip, 2);
        lab.node(1).signal_nginx(Signal::STOP);
        streams.iter().for_each(|mut stream| stream.write_all(REQUEST).unwrap());
        lab.until("lb2 has the address", |lab| lab.net.has_address(2, lab.vip[0]));
        let moved = Instant::now();
        assert_reset(&streams);
        assert!(timing::is_timely(moved.elapsed(), Duration::from_secs(3)), "{:?}", moved.elapsed());
        lab.node(1).signal_nginx(Signal::CONT);
    });
}

#[test]
fn stop_resets_an_idle_connection_before_a_waiting_one() {
    in_virtual_time(|| {
        let mut lab = Lab::form(THREE, VIPS);
        let [idle, mut waiting] = connect(&lab, CLIENT, &lab.vip[..1], 2).try_into().unwrap();
        sleep(MOMENT);
        waiting.write_all(b"GET / HT").unwrap();
        lab.node(1).signal(Signal::TERM);
        assert_reset(&[idle]);
        let first = Instant::now();
        assert_reset(&[waiting]);
        assert!(first.elapsed() > Duration::from_millis(50), "{:?}", first.elapsed());
        lab.node(1).reap();
    });
}

#[test]
fn own_clients_of_the_owner_do_not_hang_after_a_move_or_a_stop() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIPS);
        let assert_ended = |streams: Vec<TcpStream>| {
            for stream in streams {
                let fate = fate(&stream);
                assert!(
                    matches!(fate, Err(ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted)),
                    "{fate:?}"
                );
            }
        };
        let streams = connect(&lab, 1, &lab.vip, 1);
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        assert_ended(streams);
        let streams = connect(&lab, 2, &lab.vip, 1);
        lab.node(2).stop();
        assert_ended(streams);
    });
}

#[test]
fn firewall_reload_on_the_new_owner_resets_no_connection() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIPS);
        // nginx ends a connection after 1,000 requests.
        let end = keep_busy(connect(&lab, CLIENT, &lab.vip, 10), Duration::from_millis(12));
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        for _ in 0..3 {
            sleep(MOMENT * 5);
            lab.net.nft(2, "flush ruleset");
        }
        sleep(MOMENT);
        assert_eq!(end(), [""; 0]);
    });
}

/// Drops what lb2 forwards, as the spoof filter of a hypervisor does.
fn filter_sources(lab: &Lab) {
    let rules = "iifname p2 ip saddr 10.0.0.10 drop; iifname p2 ip6 saddr fd00::10 drop";
    lab.net.add_switch_rules("spoof", "prerouting", rules);
}

#[test]
fn requests_and_downloads_that_hang_behind_a_spoof_filter_are_reset() {
    in_virtual_time(|| {
        let lab = Lab::form(&["member"; 2], VIPS);
        finishing::finish_backend(&lab);
        finishing::start_backend(lab.net, 1);
        let idle = connect(&lab, CLIENT, &lab.vip, 2);
        let backend = SocketAddr::new(lab.vip[0], finishing::BACKEND);
        let mut download =
            lab.net.inside(CLIENT, move || TcpStream::connect(backend)).join().unwrap().unwrap();
        download.set_read_timeout(Some(TIMEOUT)).unwrap();
        download.write_all(b"GET /60000/600 HTTP/1.0\r\n\r\n").unwrap();
        let download = spawn(move || io::copy(&mut download, &mut io::sink()));

        filter_sources(&lab);
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        for stream in &idle {
            let began = Instant::now();
            assert_eq!(ask(stream).unwrap_err().kind(), ErrorKind::ConnectionReset);
            assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
        }
        assert_eq!(download.join().unwrap().unwrap_err().kind(), ErrorKind::ConnectionReset);

        let doctor = String::from_utf8(lab.nodes[1].run(&["doctor"]).stdout).unwrap();
        assert!(doctor.contains("anti-spoofing"), "{doctor}");
    });
}

#[test]
fn short_fault_between_the_nodes_resets_no_forwarded_connection() {
    in_virtual_time(|| {
        let lab = Lab::form(&["member"; 2], VIPS);
        let streams = connect(&lab, CLIENT, &lab.vip, 2);
        filter_sources(&lab);
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        sleep(Duration::from_secs(10));

        let errors = keep_busy(streams, MOMENT);
        // The second fault may be longer, because connections have worked by then.
        for seconds in [1, 5] {
            filter_sources(&lab);
            sleep(Duration::from_secs(seconds));
            lab.net.remove_switch_rules("spoof");
            sleep(Duration::from_secs(5));
        }
        assert_eq!(errors(), [""; 0]);
    });
}
