#![allow(clippy::print_stdout)] // `--nocapture` shows the measured times.

use super::*;
use crate::io::sys::connection_limit::attack;
use http_body_util::Empty;
use serde_json::json;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Instant;

const LOCAL_CLIENT: Client = Client { source: IpAddr::V4(Ipv4Addr::LOCALHOST), is_local: true };

/// lb1 answers and owns the VIP, and lb3 has failed.
fn snapshot() -> Snapshot {
    let member = |name: &str, state: &str| {
        json!({
            "name": name, "id": name[2..].repeat(32), "is_self": name == "lb1", "address": "10.0.0.11:7946", "state": state, "role": "member",
            "voter": true, "standby": false, "health": "ok", "reason": "", "base_priority": 100,
            "priority": 100, "hold_down_ms": null, "unchanged_ms": 5000, "checks": [], "vips": [], "last_advert_ms": 0, "rtt_us": null,
            "version": "0.1.0", "incarnation": "", "settings_version": 0, "config_differs": false
        })
    };
    let vip = json!({
        "name": "web", "id": "1", "addresses": ["10.0.0.100/24"], "interface": "eth0", "owner": "lb1", "owned_here": true,
        "state": "active", "term": 7, "owner_age_ms": 1000, "lease_remaining_ms": 430, "neighbors_asked": null, "neighbors_acked": null,
        "neighbors_silent": [], "finishing": [], "moved_to": null, "next_owner": "lb2", "reason": "priority 150 > 100"
    });
    let cluster = json!({
        "id": "3f9a", "mode": "quorum", "protection": "", "voters": ["lb1", "lb2", "lb3"], "settings_version": 0, "voters_version": 3,
        "witnesses": [], "voters_chosen": false, "voters_change": null, "voters_in_contact": 2, "quorum": 2,
        "members_alive": 2, "fence": true
    });
    let all = json!({
        "schema": 1, "version": "0.1.0", "node": "lb1", "cluster": cluster, "vips": [vip], "warnings": [], "events": [],
        "members": [member("lb1", "alive"), member("lb2", "alive"), member("lb3", "failed")],
        "counters": { "packets_dropped": 0, "core_realtime": 1 }
    });
    serde_json::from_value(all).unwrap()
}

fn site(page: bool, snapshot: Option<Snapshot>) -> (Site, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let events = Arc::new(Events::open(dir.path()));
    events.note(true, "lb3 has failed");
    let ask: Ask = Arc::new(move || {
        let snapshot = snapshot.clone();
        Box::pin(async move { snapshot })
    });
    let listen: SocketAddr = "127.0.0.1:9746".parse().unwrap();
    let viewers = ConnectionLimit::new(Limits { total: 1, reserved: 0, per_source: 1 });
    (
        Site {
            web: Web { listen, page, hosts: vec!["lb1.example.com".into()] },
            view: View { ask, sites: Arc::new(|| Box::pin(async { None })), events, owners: Arc::default() },
            viewers,
        },
        dir,
    )
}

fn get(path: &str) -> Request<Empty<Bytes>> {
    Request::get(path).header(HOST, "127.0.0.1:9746").body(Empty::new()).unwrap()
}

async fn text(response: Response<Body>) -> (u16, String) {
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test]
async fn metrics_and_health_are_served_without_the_page() {
    let (site, _dir) = site(false, Some(snapshot()));
    let (status, metrics) = text(site.answer(&get("/metrics"), LOCAL_CLIENT).await).await;
    assert_eq!(status, 200);
    for line in [
        "haclusterd_vip_owned_here{vip=\"web\"} 1.0",
        "haclusterd_member_alive{member=\"lb3\"} 0.0",
        "haclusterd_voters_in_contact 2.0",
        "haclusterd_packets_dropped_total 0",
        "haclusterd_vip_lease_remaining_seconds{vip=\"web\"} 0.43",
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} is not in\n{metrics}");
    }
    assert_eq!(text(site.answer(&get("/healthz"), LOCAL_CLIENT).await).await, (200, "ok\n".into()));
    assert_eq!(text(site.answer(&get("/"), LOCAL_CLIENT).await).await.0, 404);
    assert_eq!(text(site.answer(&get("/live"), LOCAL_CLIENT).await).await.0, 404);
}

#[tokio::test]
async fn a_daemon_whose_core_hangs_is_not_healthy() {
    let (site, _dir) = site(false, None);
    assert_eq!(text(site.answer(&get("/healthz"), LOCAL_CLIENT).await).await.0, 503);
}

#[tokio::test]
async fn other_methods_and_unknown_host_names_are_refused() {
    let (site, _dir) = site(true, Some(snapshot()));
    let post = Request::post("/metrics").body(Empty::<Bytes>::new()).unwrap();
    assert_eq!(site.answer(&post, LOCAL_CLIENT).await.status(), 405);
    let rebinding =
        Request::get("/").header(HOST, "evil.example.com:9746").body(Empty::<Bytes>::new()).unwrap();
    assert_eq!(site.answer(&rebinding, LOCAL_CLIENT).await.status(), 403);
    for host in ["localhost:9746", "lb1:9746", "[::1]:9746", "10.0.0.11", "LB1.example.com:9746"] {
        let request = Request::get("/").header(HOST, host).body(Empty::<Bytes>::new()).unwrap();
        assert_eq!(site.answer(&request, LOCAL_CLIENT).await.status(), 200, "{host}");
    }
}

#[tokio::test]
async fn monitoring_may_use_any_name_unless_the_server_is_local_or_lists_names() {
    let (mut site, _dir) = site(true, Some(snapshot()));
    for (listen, hosts, expected) in [
        ("10.0.0.11:9746", vec![], [200, 200, 403, 403]),
        ("10.0.0.11:9746", vec!["lb1.example.com".to_owned()], [403; 4]),
        ("127.0.0.1:9746", vec![], [403; 4]),
    ] {
        site.web = Web { listen: listen.parse().unwrap(), page: true, hosts };
        for (path, status) in ["/metrics", "/healthz", "/", "/live"].into_iter().zip(expected) {
            let request = Request::get(path).header(HOST, "lb1.example.org:9746").body(()).unwrap();
            assert_eq!(
                site.answer(&request, LOCAL_CLIENT).await.status(),
                status,
                "{path} of {:?}",
                site.web
            );
        }
    }
}

#[tokio::test]
async fn live_updates_have_a_limited_number_of_viewers() {
    let (site, _dir) = site(true, Some(snapshot()));
    let mut first = site.answer(&get("/live"), LOCAL_CLIENT).await.into_body();
    assert_eq!(site.answer(&get("/live"), LOCAL_CLIENT).await.status(), 503);
    let frame = first.frame().await.unwrap().unwrap().into_data().unwrap();
    let message = String::from_utf8(frame.to_vec()).unwrap();
    let update: serde_json::Value =
        serde_json::from_str(message.strip_prefix("data: ").unwrap().trim()).unwrap();
    assert_eq!(update["snapshot"]["vips"][0]["owner"], "lb1");
    assert_eq!(update["events"][0]["text"], "lb3 has failed");
    drop(first);
    assert_eq!(site.answer(&get("/live"), LOCAL_CLIENT).await.status(), 200);
}

#[test]
fn the_page_loads_nothing_from_other_servers() {
    let page = include_str!("page.html");
    for word in ["http://", "https://", "src=", "@import", "url("] {
        assert!(!page.contains(word), "{word}");
    }
}

/// Starts a server in its own thread, on a free port.
fn start_server() -> (SocketAddr, tempfile::TempDir) {
    let listen = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let (site, dir) = site(true, Some(snapshot()));
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(serve(Web { listen, page: true, hosts: Vec::new() }, site.view));
    });
    while std::net::TcpStream::connect(listen).is_err() {
        std::thread::yield_now();
    }
    (listen, dir)
}

fn ask_health(server: SocketAddr) -> io::Result<String> {
    let mut stream = std::net::TcpStream::connect(server)?;
    stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n")?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}

#[test]
fn clients_that_open_many_connections_do_not_lock_out_health_probes() {
    let (server, _dir) = start_server();
    let attacker = || {
        let stream = std::net::TcpStream::connect(server)?;
        stream.set_nonblocking(true)?;
        Ok(stream)
    };
    let slow = [b"GET /healthz HTTP/1.1\r\nX: ".as_slice(), &[b'x'; 10_000]].concat();
    // Requests for live updates never end, but their number is limited.
    for request in [b"".as_slice(), &slow, b"GET /live HTTP/1.1\r\n\r\n"] {
        attack::during(&[&attacker, &attacker], request, || {
            let times = (0..20).map(|_| {
                let start = Instant::now();
                let answer = ask_health(server).unwrap();
                assert!(answer.ends_with("ok\n"), "{answer}");
                start.elapsed()
            });
            let slowest = times.max().unwrap();
            println!("slowest answer after {slowest:?}");
            assert!(slowest < Duration::from_secs(5), "{slowest:?}");
        });
    }
}

#[test]
fn a_connection_without_a_complete_request_is_closed() {
    let (server, _dir) = start_server();
    for request in ["", "GET /healthz HTTP/1.1\r\nX: "] {
        let mut stream = std::net::TcpStream::connect(server).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let start = Instant::now();
        let _ = stream.read_to_end(&mut Vec::new());
        assert!(start.elapsed() < HEAD_TIMEOUT * 2, "{request:?}: {:?}", start.elapsed());
    }
}
