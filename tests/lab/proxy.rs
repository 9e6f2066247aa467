//! The recipe "nginx as a reverse proxy": its steps for an application that is slow and unreliable, with many
//! configurations of nginx. The check must test nginx, and leave the application and the logs alone.

pub mod backups;

use crate::disk::Disk;
use crate::health::until_all_report;
use crate::in_parallel;
use crate::lab::Lab;
use crate::net::{CLIENT, Net};
use crate::nginx::{Nginx, Place};
use crate::node::Node;
use rustix::process::Signal;
use std::cell::OnceCell;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Barrier};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

const THREE: &[&str] = &["member", "member", "member"];
const VIP: &str = "10.0.0.100/24";
const APPLICATION: &str = "10.0.0.10:8080";
/// In this time, each check runs three times, and each observer connects to the VIP.
const IDLE_TIME: Duration = Duration::from_millis(3500);
const PROXY: &str = "location / { proxy_pass http://10.0.0.10:8080; }";
const TLS: &str = "ssl_certificate valid.pem; ssl_certificate_key key.pem;";

/// A configuration of nginx, and how a client uses it.
struct Site {
    name: &'static str,
    /// The `http` or `stream` block.
    block: String,
    place: Place,
    /// Options of curl, and the URL without its path.
    client: &'static str,
}

impl Site {
    fn http(name: &'static str, servers: &str, client: &'static str) -> Site {
        let block = format!("http {{ access_log logs/access.log; {servers} }}");
        Site { name, block, place: Place::Host, client }
    }

    fn plain(name: &'static str, place: Place) -> Site {
        Site { place, ..Site::http(name, &format!("server {{ listen 80; {PROXY} }}"), "http://a.test") }
    }

    fn install(&self, node: &mut Node) {
        for (file, expires) in [("valid.pem", 4000), ("expired.pem", 2001)] {
            let key_file = node.nginx.root().join("key.pem");
            let known = fs::read_to_string(&key_file).map(|pem| rcgen::KeyPair::from_pem(&pem).unwrap());
            let key = known.unwrap_or_else(|_| rcgen::KeyPair::generate().unwrap());
            let mut params = rcgen::CertificateParams::new(vec!["a.test".into()]).unwrap();
            params.not_after = rcgen::date_time_ymd(expires, 1, 1);
            fs::write(node.nginx.root().join(file), params.self_signed(&key).unwrap().pem()).unwrap();
            fs::write(key_file, key.serialize_pem()).unwrap();
        }
        node.nginx.serve(&self.block, self.place);
        node.finds_nginx = true;
    }

    fn request(&self, net: Net, path: &str, seconds: &str) -> Command {
        let mut curl = net.command(CLIENT, "curl");
        curl.args(["-sk", "--noproxy", "*", "-m", seconds, "--connect-to", "::10.0.0.100:"]);
        curl.args(format!("{}{path}", self.client).split(' ')).stdout(Stdio::piped());
        curl
    }

    fn until_served_by(&self, lab: &Lab, host: usize) {
        lab.until(&format!("{}: the client is served by lb{host}", self.name), |lab| {
            self.request(lab.net, "/who", "1").output().unwrap().stdout == format!("lb{host}").as_bytes()
        });
    }
}

/// The application behind all nodes. It answers `/who` with the node that has asked, and `/slow` only when the case
/// lets it. For other paths, it fails in turn with an error and without an answer.
struct Application {
    net: Net,
    state: Arc<State>,
    thread: Option<JoinHandle<()>>,
}

struct State {
    connections: AtomicUsize,
    has_slow_request: AtomicBool,
    slow_answer: Barrier,
    has_ended: AtomicBool,
}

impl Application {
    fn start(net: Net) -> Application {
        let state = Arc::new(State {
            connections: AtomicUsize::new(0),
            has_slow_request: AtomicBool::new(false),
            slow_answer: Barrier::new(2),
            has_ended: AtomicBool::new(false),
        });
        let listener = net.inside(CLIENT, || TcpListener::bind(APPLICATION).unwrap()).join().unwrap();
        let shared = state.clone();
        let thread = std::thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !shared.has_ended.load(SeqCst)) {
                let (number, state) = (shared.connections.fetch_add(1, SeqCst), shared.clone());
                std::thread::spawn(move || answer(&stream, number, &state));
            }
        });
        Application { net, state, thread: Some(thread) }
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        self.state.has_ended.store(true, SeqCst);
        let _ = self.net.inside(CLIENT, || TcpStream::connect(APPLICATION)).join();
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn answer(mut stream: &TcpStream, number: usize, state: &State) {
    let Ok(IpAddr::V4(node)) = stream.peer_addr().map(|peer| peer.ip()) else { return };
    let lines = BufReader::new(stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let head: Vec<String> = lines.collect();
    let status = match head.first().and_then(|line| line.split(' ').nth(1)) {
        Some("/who") => 200,
        Some("/slow") => {
            state.has_slow_request.store(true, SeqCst);
            state.slow_answer.wait();
            200
        }
        _ if number.is_multiple_of(2) => 500,
        _ => return,
    };
    let _ = write!(stream, "HTTP/1.0 {status} X\r\ncontent-length: 3\r\n\r\nlb{}", node.octets()[3] - 10);
}

fn logs(lab: &Lab) -> Vec<String> {
    let access = |node: &Node| fs::read_to_string(node.nginx.root().join("logs/access.log")).unwrap();
    lab.nodes.iter().map(|node| access(node) + &node.nginx.error_log()).collect()
}

fn run_recipe(site: &Site) {
    let name = site.name;
    let mut lab = Lab::form_with(THREE, VIP, |node| {
        site.install(node);
        if site.block.contains("old.test") {
            node.config_changes
                .push(("kind = \"nginx\"", "kind = \"nginx\"\nhost_sites = \"old.test\"".into()));
        }
    });
    let application = Application::start(lab.net);
    lab.until_ok(1..=3);
    let before = logs(&lab);
    sleep(IDLE_TIME);
    assert_eq!(application.state.connections.load(SeqCst), 0, "{name}: connections to the application");
    assert_eq!(logs(&lab), before, "{name}");
    site.until_served_by(&lab, 1);
    for _ in 0..2 {
        site.request(lab.net, "/", "5").output().unwrap();
    }

    let mut slow = site.request(lab.net, "/slow", "20").spawn().unwrap();
    lab.until("the slow request has arrived", |_| application.state.has_slow_request.load(SeqCst));
    lab.until_ok(1..=3);
    for node in &lab.nodes {
        assert!(!node.log().contains("unreachable"), "{name}");
    }
    lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
    site.until_served_by(&lab, 2);
    application.state.slow_answer.wait();
    if site.place == Place::OwnNetwork {
        // A node only finishes the connections of its own sockets.
        slow.kill().and_then(|()| slow.wait()).unwrap();
    } else {
        assert_eq!(slow.wait_with_output().unwrap().stdout, b"lb1", "{name}: the slow page was lost");
    }

    lab.net.cut(2);
    lab.node(2).kill();
    lab.node(2).kill_nginx();
    site.until_served_by(&lab, 1);
    lab.node(1).signal_nginx(Signal::STOP);
    site.until_served_by(&lab, 3);
}

#[test]
fn nginx_that_answers_no_plain_request_is_healthy() {
    in_parallel(|| {
        let closes = "server { listen 80 default_server; location / { return 444; } }";
        let named = format!("{closes} server {{ listen 80; server_name a.test; {PROXY} }}");
        run_recipe(&Site::http("444", &named, "http://a.test"));
        let http2 = format!("server {{ listen 80 http2; {PROXY} }}");
        run_recipe(&Site::http("cleartext HTTP/2", &http2, "--http2-prior-knowledge http://a.test"));
        let behind =
            format!("server {{ listen 80 proxy_protocol; listen 443 ssl proxy_protocol; {TLS} {PROXY} }}");
        run_recipe(&Site::http("PROXY protocol", &behind, "--haproxy-protocol https://a.test"));
    });
}

#[test]
fn nginx_with_unusual_tls_or_only_streams_is_healthy() {
    in_parallel(|| {
        let expired = format!(
            "server {{ listen 443 ssl; server_name old.test; {} }} \
             server {{ listen 443 ssl; server_name a.test; {TLS} {PROXY} }}",
            TLS.replace("valid", "expired")
        );
        run_recipe(&Site::http("expired certificate", &expired, "https://a.test"));
        let old = format!(
            "server {{ listen 443 ssl; ssl_protocols TLSv1.2; ssl_ciphers ECDHE-ECDSA-AES128-SHA; {TLS} {PROXY} }}"
        );
        run_recipe(&Site::http("old ciphers", &old, "https://a.test"));
        let block = format!(
            "stream {{ log_format short $remote_addr; access_log logs/access.log short; \
             server {{ listen 80; proxy_pass {APPLICATION}; }} }}"
        );
        run_recipe(&Site { block, ..Site::plain("stream", Place::Host) });
    });
}

#[test]
fn nginx_in_a_container_is_healthy() {
    in_parallel(|| {
        run_recipe(&Site::plain("container with the host's network", Place::Container));
        run_recipe(&Site::plain("container with a published port", Place::OwnNetwork));
    });
}

/// Without the VIP, a node cannot connect to its nginx.
#[test]
fn hung_nginx_that_listens_only_on_the_vip_stays_failed() {
    in_parallel(|| {
        // A worker that opens a named pipe waits like an idle one, so only connections show that it hangs.
        let servers = "server { listen 10.0.0.100:80; location / { return 200 ok; } \
                       location /hang { root .; access_log $uri_pipe; return 200 ok; } } \
                       map $uri $uri_pipe { default pipe; }";
        let site = Site::http("only the VIP", servers, "http://a.test");
        let mut lab = Lab::form_with(THREE, VIP, |node| {
            Net.must(node.host, "sysctl -w net.ipv4.ip_nonlocal_bind=1");
            site.install(node);
        });
        let stays_failed = |lab: &mut Lab, reason: &str| {
            lab.until_owned_by(2);
            until_all_report(lab, 1, "failed", reason);
            let seen = lab.observe("nginx on the VIP hangs", IDLE_TIME, |_| ());
            assert_eq!(seen.holding.order, [2], "{seen:?}");
            until_all_report(lab, 1, "failed", reason);
        };
        lab.node(1).nginx.signal_workers(Signal::STOP);
        stays_failed(&mut lab, "is stopped");
        // The stopped worker remains beside the new one.
        lab.node(1).nginx.reload();
        until_all_report(&lab, 1, "ok", "");
        lab.until_owned_by(1);

        let pipe = lab.nodes[0].nginx.root().join("pipe");
        lab.net.must(1, &format!("mkfifo {}", pipe.display()));
        site.request(lab.net, "/", "10").output().unwrap();
        site.request(lab.net, "/hang", "1").output().unwrap();
        stays_failed(&mut lab, "10.0.0.100:80: no answer within");
        let _reader = fs::File::open(pipe).unwrap();
        until_all_report(&lab, 1, "ok", "");
    });
}

/// Once connections have worked, the weaker test of processes and sockets cannot outvote them.
#[test]
fn clear_failures_reaches_the_check() {
    in_parallel(|| {
        let site = Site::plain("firewall", Place::Host);
        let lab = Lab::form_with(&["member"], VIP, |node| site.install(node));
        until_all_report(&lab, 1, "ok", "");
        let rule = "ip daddr 127.0.0.1 tcp dport 80 reject with tcp reset";
        lab.net.nft(
            1,
            &format!("table ip own {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"),
        );
        until_all_report(&lab, 1, "failed", "127.0.0.1:80: connection refused");
        lab.nodes[0].must(&["clear-failures"]);
        until_all_report(&lab, 1, "ok", "");
    });
}

#[test]
fn nginx_may_move_into_a_container_but_an_unrelated_one_does_not_replace_it() {
    in_parallel(|| {
        let mut lab = Lab::form_with(&["member"], VIP, |node| Site::plain("host", Place::Host).install(node));
        let container = Site::plain("container", Place::Container);
        lab.node(1).kill_nginx();
        until_all_report(&lab, 1, "failed", "has exited");
        let logs = lab.nodes[0].nginx.root().join("logs");
        let disk = Disk::new(&logs);
        lab.node(1).nginx.serve(&container.block, Place::Container);
        // The lab's disk is smaller than the default of `min_free`.
        until_all_report(&lab, 1, "failed", "is full");
        lab.node(1).kill_nginx();
        drop(disk);
        lab.node(1).nginx.serve(&container.block, Place::Container);
        until_all_report(&lab, 1, "ok", "");

        let mut other = Nginx::stopped(lab.net, logs.with_file_name("other"), 1);
        lab.node(1).stop();
        lab.node(1).nginx.serve(&container.block, Place::Host);
        lab.node(1).start();
        until_all_report(&lab, 1, "ok", "");
        other.serve("http { access_log off; server { listen 81; } }", Place::Container);
        // The daemon looks at nginx's workers every 2 s.
        sleep(Duration::from_secs(6));
        lab.node(1).kill_nginx();
        until_all_report(&lab, 1, "failed", "has exited");
        sleep(IDLE_TIME);
        assert_eq!(lab.nodes[0].ask("members").unwrap()["members"][0]["health"], "failed");
    });
}

fn shut_log_disk_down(place: Place) {
    let site = Site::plain("xfs", place);
    let mut lab = Lab::form_with(&["member"], VIP, |node| site.install(node));
    lab.node(1).stop();
    lab.node(1).kill_nginx();
    let Some(disk) = Disk::with_xfs(&lab.nodes[0].nginx.root().join("logs")) else {
        return println!("NOT RUN: this kernel lacks XFS");
    };
    lab.node(1).nginx.serve(&site.block, place);

    let started = std::time::Instant::now();
    lab.node(1).start();
    until_all_report(&lab, 1, "ok", "");
    disk.shut_down();
    until_all_report(&lab, 1, "failed", "(os error 5)");
    assert!(started.elapsed() < Duration::from_secs(30), "the check has waited for its next test file");
}

#[test]
fn dead_xfs_fails_the_check_before_the_next_test_file() {
    in_parallel(|| shut_log_disk_down(Place::Host));
}

/// The check only knows these logs as open files.
#[test]
fn dead_xfs_fails_the_check_of_nginx_in_a_container() {
    in_parallel(|| shut_log_disk_down(Place::Container));
}

/// With `url`, the check also tests the application, which all nodes share.
#[test]
fn failing_application_moves_no_vip_but_a_hung_nginx_still_does() {
    in_parallel(|| {
        let site = Site::plain("url", Place::Host);
        let running = OnceCell::new();
        let mut lab = Lab::form_with(THREE, VIP, |node| {
            running.get_or_init(|| Application::start(Net));
            site.install(node);
            node.extra_config = "url = 'http://127.0.0.1/who'\n".into();
        });
        lab.until_ok(1..=3);
        let seen = lab.observe_during("the application fails", |lab| {
            drop(running);
            (1..=3).for_each(|host| until_all_report(lab, host, "failed", "answered 502"));
        });
        assert_eq!(seen.holding.order, [1], "{seen:?}");
        lab.node(1).nginx.signal_workers(Signal::STOP);
        lab.until_owned_by(2);
        lab.node(2).kill_nginx();
        lab.until_owned_by(3);
    });
}
