//! Connections that take time must survive every planned switchover: slow pages, downloads, uploads, and connections on
//! which a client mostly waits.

use crate::lab::{Lab, answering_host};
use crate::net::{self, CLIENT, Net, STRANGER};
use crate::nginx::Options;
use crate::node::{Node, OLD_NFTABLES};
use crate::{in_parallel, in_virtual_time, timing};
use rustix::process::Signal;
use socket2::{Domain, Socket, Type};
use std::fs;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::thread::{JoinHandle, sleep, spawn};
use std::time::{Duration, Instant};

const VIPS: &str = "10.0.0.100/24,fd00::100/64";
const THREE: &[&str] = &["member"; 3];
/// Port of the program behind nginx.
pub const BACKEND: u16 = 8080;
/// A client gives up after this time.
const TIMEOUT: Duration = Duration::from_secs(40);
/// Duration of a slow page, and of all that takes long.
const SHORT: Duration = Duration::from_millis(300);
/// Together with a stall, it must fit into the 5 s that a stopping or unhealthy node waits.
const LONG: Duration = Duration::from_secs(3);

/// Starts a program on the host that answers slowly, as applications behind nginx do. It answers a request for `/MS`
/// after this number of milliseconds, with the host's name. Each line of a request's body is read before that. For
/// `/MS/PARTS`, it sends the answer in parts. On a WebSocket, it answers each line with the host's name.
pub fn start_backend(net: Net, host: usize) {
    net.inside(host, move || {
        let listener = TcpListener::bind(("::", BACKEND)).unwrap();
        spawn(move || {
            for client in listener.incoming().flatten() {
                spawn(move || answer_slowly(client, host));
            }
        });
    })
    .join()
    .unwrap();
}

/// Lets a previous owner also finish the connections that clients have with the backend itself.
pub fn finish_backend(lab: &Lab) {
    crate::kept::add_to_vip(lab, &format!("finish_ports = [80, {BACKEND}]"));
}

/// Spreads steps evenly over `span`. A late step does not delay the next ones, so stalls do not add up.
fn paced(steps: u32, span: Duration) -> impl Iterator<Item = u32> {
    let began = Instant::now();
    (1..=steps).inspect(move |step| sleep((span * *step / steps).saturating_sub(began.elapsed())))
}

fn answer_slowly(client: TcpStream, host: usize) -> std::io::Result<()> {
    let mut lines = BufReader::new(client.try_clone()?).lines().map_while(Result::ok);
    let request = lines.next().unwrap_or_default();
    let (mut body_lines, mut is_socket) = (0, false);
    for header in lines.by_ref().take_while(|line| !line.is_empty()) {
        body_lines = header.strip_prefix("Lines: ").map_or(body_lines, |count| count.parse().unwrap());
        is_socket |= header == UPGRADE;
    }
    if is_socket {
        write!(&client, "HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}\r\nConnection: upgrade\r\n\r\n")?;
        return lines.try_for_each(|_| writeln!(&client, "lb{host}"));
    }
    lines.take(body_lines).for_each(drop);
    let path = request.split(' ').nth(1).unwrap_or_default();
    let numbers: Vec<u32> = path.split('/').filter_map(|number| number.parse().ok()).collect();
    // A client may give up before it has sent a request.
    let Some(duration) = numbers.first().map(|millis| Duration::from_millis((*millis).into())) else {
        return Ok(());
    };
    let parts = numbers.get(1).copied().unwrap_or(1);
    let mut client = client;
    client.write_all(b"HTTP/1.0 200 OK\r\n\r\n")?;
    for _ in paced(parts, duration) {
        client.write_all(&[b'.'; 10_000])?;
    }
    client.write_all(format!("lb{host}").as_bytes())
}

const UPGRADE: &str = "Upgrade: websocket";

/// What a client receives: the name of the host that has answered, or why none has.
pub type Answer = Result<String, String>;

fn connect(to: SocketAddr, timeout: Duration) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    Ok(stream)
}

/// Sends a request to a slow page, and waits for the whole answer.
pub fn request(to: SocketAddr, path: &str, timeout: Duration) -> Answer {
    post(connect(to, timeout).map_err(|error| error.to_string())?, path, 0)
}

/// Like [`request`], on an open connection and with `lines` lines of body.
fn post(mut stream: TcpStream, path: &str, lines: u32) -> Answer {
    let mut exchange = || {
        let length = lines * 10_000;
        write!(stream, "POST {path} HTTP/1.0\r\nLines: {lines}\r\nContent-Length: {length}\r\n\r\n")?;
        for _ in paced(lines, LONG) {
            stream.write_all(&[&[b'.'; 9_999][..], b"\n"].concat())?;
        }
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    };
    let answer = exchange().map_err(|error: std::io::Error| error.to_string())?;
    answer.rsplit_once('.').map(|(_, name)| name.to_owned()).ok_or(format!("incomplete: {answer:.80}"))
}

/// A WebSocket to the program of [`start_backend`]. Real messages have a frame, which nginx does not read.
pub struct WebSocket(BufReader<TcpStream>);

impl WebSocket {
    pub fn connect(to: SocketAddr) -> std::io::Result<WebSocket> {
        WebSocket::upgrade(connect(to, TIMEOUT)?)
    }

    fn upgrade(mut stream: TcpStream) -> std::io::Result<WebSocket> {
        write!(stream, "GET /socket HTTP/1.1\r\nHost: vip\r\n{UPGRADE}\r\nConnection: Upgrade\r\n\r\n")?;
        let mut socket = WebSocket(BufReader::new(stream));
        while !socket.read()?.is_empty() {}
        Ok(socket)
    }

    /// Returns the name of the host at the other end.
    pub fn ask(&mut self) -> std::io::Result<String> {
        self.0.get_mut().write_all(b"hello\n")?;
        self.read()
    }

    /// Waits for a line.
    pub fn read(&mut self) -> std::io::Result<String> {
        self.0.by_ref().lines().next().ok_or(ErrorKind::UnexpectedEof)?
    }
}

/// Exchanges lines over a WebSocket for the time [`LONG`].
fn converse(stream: TcpStream) -> Answer {
    const LINES: u32 = 20;
    let exchange = || {
        let (mut socket, mut answer) = (WebSocket::upgrade(stream)?, String::new());
        for _ in paced(LINES, LONG) {
            answer = socket.ask()?;
        }
        Ok(answer)
    };
    exchange().map_err(|error: std::io::Error| error.to_string())
}

/// Starts a client that waits for longer than any test takes.
fn start_waiting_clients(lab: &Lab) -> Vec<Client> {
    start(lab, &[("a client that waits", BACKEND, |stream| post(stream, "/60000", 0))])
}

/// Moves the VIP from the first node to the second one, while a client waits for its answer.
fn move_with_waiting_clients(lab: &Lab) -> Vec<Client> {
    let clients = start_waiting_clients(lab);
    lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
    sleep(SHORT);
    clients
}

/// Checks that all clients are told that their connection is lost, instead of waiting for their own timeout.
fn are_reset(clients: Vec<Client>, case: &str) {
    for client in clients {
        let answer = client.thread.join().unwrap();
        assert!(answer.as_ref().is_err_and(|error| error.contains("reset")), "{case}: {answer:?}");
    }
}

/// A client that is connected before the switchover, and what it does.
struct Client {
    what: &'static str,
    to: IpAddr,
    thread: JoinHandle<Answer>,
}

/// A client's name, the port to which it connects, and what it does there.
type ClientKind = (&'static str, u16, fn(TcpStream) -> Answer);

const SLOW_PAGES: [ClientKind; 10] =
    [("a slow page", 80, |stream| post(stream, &format!("/slow/{}", SHORT.as_millis()), 0)); 10];
const VERY_SLOW_PAGE: ClientKind =
    ("a very slow page", 80, |stream| post(stream, &format!("/slow/{}", LONG.as_millis()), 0));
const LONG_CONNECTIONS: [ClientKind; 6] = [
    VERY_SLOW_PAGE,
    VERY_SLOW_PAGE,
    ("a download", 80, |stream| post(stream, &format!("/slow/{}/100", LONG.as_millis()), 0)),
    ("an upload", 80, |stream| post(stream, "/slow/1", 20)),
    ("a client that waits", BACKEND, |stream| post(stream, &format!("/{}", LONG.as_millis()), 0)),
    ("a WebSocket", 80, converse),
];

/// Starts these clients for each address of the VIP, and returns when all are connected. That takes a second longer if a client
/// gets the port of a connection that a previous owner has just finished.
fn start(lab: &Lab, kinds: &[ClientKind]) -> Vec<Client> {
    let all: Vec<_> = lab.vip.iter().flat_map(|to| kinds.iter().map(|kind| (*to, *kind))).collect();
    let sockets: Vec<_> = all.iter().map(|(to, (_, port, _))| SocketAddr::new(*to, *port)).collect();
    let connect_all = move || sockets.iter().map(|to| connect(*to, TIMEOUT).unwrap()).collect::<Vec<_>>();
    let streams = lab.net.inside(CLIENT, connect_all).join().unwrap();
    let clients = all.into_iter().zip(streams);
    clients
        .map(|((to, (what, _, run)), stream)| Client { what, to, thread: spawn(move || run(stream)) })
        .collect()
}

/// Starts clients with connections of each kind.
fn start_clients(lab: &Lab) -> Vec<Client> {
    start(lab, &[&SLOW_PAGES[..], &LONG_CONNECTIONS].concat())
}

/// Checks that `host`, the owner before the switchover, completes all connections, and that another one takes new ones.
fn switch_over(lab: &mut Lab, case: &str, host: usize, switch_over: impl FnOnce(&mut Lab)) {
    lab.until_settled();
    let mut clients = start(lab, &LONG_CONNECTIONS);
    let seen = lab.observe_during(case, |lab| {
        clients.extend(start(lab, &SLOW_PAGES));
        switch_over(lab);
        lab.until("another host answers", |lab| {
            answering_host(lab.net, lab.vip[0]).is_some_and(|name| name != format!("lb{host}"))
        });
    });
    assert_eq!(lost(clients, host), [], "{case}");
    assert_ne!(seen.clients[0].answered.last(), Some(&format!("lb{host}")), "{seen:?}");
    assert_eq!(seen.failed(), 0, "{seen:?}");
}

/// Waits for all clients. Returns those that this host has not answered completely.
fn lost(clients: Vec<Client>, host: usize) -> Vec<(&'static str, IpAddr, Answer)> {
    let expected = Ok(format!("lb{host}"));
    let answers = clients.into_iter().map(|client| (client.what, client.to, client.thread.join().unwrap()));
    answers.filter(|(.., answer)| *answer != expected).collect()
}

/// The check of [`add_check`] fails while this file contains a number other than 0.
pub fn failure_file(node: &Node) -> PathBuf {
    node.state().join("failure")
}

pub fn add_check(node: &mut Node) {
    node.extra_config = format!(
        "\n[[check]]\nname = \"maintenance\"\nkind = \"file\"\nweight = 0\npath = \"{}\"\n",
        failure_file(node).display()
    );
}

fn form() -> Lab {
    let lab = Lab::form_with(THREE, VIPS, add_check);
    finish_backend(&lab);
    (1..=3).for_each(|host| start_backend(lab.net, host));
    lab.until_settled();
    lab
}

/// Moves the VIP in a circle, so that each node also owns it while others finish its earlier connections.
#[test]
fn connections_survive_several_moves() {
    in_parallel(|| {
        let mut lab = form();
        for (from, to) in [(1, "lb2"), (2, "lb3"), (3, "lb1"), (1, "lb2")] {
            let case = format!("move from lb{from} to {to}");
            switch_over(&mut lab, &case, from, |lab| drop(lab.nodes[0].must(&["move", "10.0.0.100", to])));
        }
        let early = start_clients(&lab);
        for to in ["lb3", "lb1", "lb2", "lb1"] {
            lab.nodes[0].must(&["move", "10.0.0.100", to]);
        }
        assert_eq!(lost(early, 2), [], "four moves in a row");
    });
}

/// lb3 may only send the packets of connections that it knows, and those of the cluster.
#[test]
fn connections_survive_on_an_older_kernel_whatever_its_firewall_lets_out() {
    in_parallel(|| {
        let mut lab = Lab::form_with(THREE, VIPS, |node| node.variables = vec![OLD_NFTABLES]);
        finish_backend(&lab);
        (1..=3).for_each(|host| start_backend(lab.net, host));
        let chain = "type filter hook output priority 0; ct state untracked meta l4proto tcp drop";
        lab.net.nft(3, &format!("table inet firewall {{ chain output {{ {chain}; }}; }}"));
        for (from, to, family) in [(1, 2, "ip6"), (2, 3, "netdev")] {
            switch_over(&mut lab, &format!("move to lb{to} with a table {family}"), from, |lab| {
                // The table only exists while there are old connections, and those of the other clients end by the clock.
                let web = SocketAddr::new(lab.vip[0], 80);
                let _socket =
                    lab.net.inside(CLIENT, move || WebSocket::connect(web)).join().unwrap().unwrap();
                lab.nodes[0].must(&["move", "10.0.0.100", &format!("lb{to}")]);
                let table = format!("table {family} haclusterd-forward");
                lab.until(&table, |lab| lab.net.nft(to, "list tables").contains(&table));
            });
        }
    });
}

#[test]
fn connections_survive_on_an_older_kernel_if_the_previous_owner_is_in_another_subnet() {
    in_parallel(|| {
        let mut lab = Lab::form_with(THREE, VIPS, |node| node.variables = vec![OLD_NFTABLES]);
        finish_backend(&lab);
        start_backend(lab.net, 1);
        lab.net.ip(1, "address del fd00::11/64 dev eth0");
        lab.net.ip(1, "address add fd01::11/64 dev eth0 nodad");
        lab.net.ip(1, "route replace fd00::/64 dev eth0");
        switch_over(&mut lab, "move to another subnet", 1, |lab| {
            lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        });
    });
}

/// A host often hands its VIPs over because it is overloaded.
#[test]
fn connections_survive_if_the_processors_are_busy() {
    in_parallel(|| {
        let lab = form();
        let clients = start(&lab, &LONG_CONNECTIONS);
        let end = Instant::now() + LONG;
        for _ in 0..48 * std::thread::available_parallelism().unwrap().get() {
            spawn(move || while Instant::now() < end {});
        }
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        assert_eq!(lost(clients, 1), []);
    });
}

#[test]
fn connections_survive_if_the_fence_is_late() {
    in_virtual_time(|| {
        let lab = form();
        let clients = start_clients(&lab);

        let mut tracer = lab.nodes[0].delay_fence(Duration::from_millis(50));
        lab.nodes[0].must(&["standby"]);
        tracer.kill().unwrap();
        tracer.wait().unwrap();

        assert_eq!(lost(clients, 1), []);
    });
}

/// The pauses begin at different times between two reports, and between two renewals of the address.
#[test]
fn connections_survive_pauses_of_the_previous_owner_that_its_lease_outlasts() {
    in_virtual_time(|| {
        let lab = Lab::form_with(THREE, VIPS, |node| node.variables.push(timing::FORCE_LONG_TIMERS));
        start_backend(lab.net, 1);
        lab.until_settled();
        let web = SocketAddr::new(lab.vip[0], 80);
        let mut socket = lab.net.inside(CLIENT, move || WebSocket::connect(web)).join().unwrap().unwrap();

        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        for millis in (1000..3000).step_by(200) {
            sleep(Duration::from_millis(millis));
            lab.nodes[0].signal(Signal::STOP);
            sleep(Duration::from_millis(2300));
            assert!(lab.net.must(1, "ip address show dev lo").contains("10.0.0.100"), "after {millis} ms");
            lab.nodes[0].signal(Signal::CONT);
            assert_eq!(socket.ask().map_err(|error| error.kind()), Ok("lb1".into()), "after {millis} ms");
        }
    });
}

#[test]
fn connections_survive_if_many_vips_are_handed_over_together() {
    in_parallel(|| {
        let mut lab = form();
        let more: String = (1..70).map(|n| format!("\n[[vip]]\naddresses = [\"10.2.0.{n}/32\"]\n")).collect();
        for node in &lab.nodes {
            node.set_config(&(node.config() + &more));
            node.must(&["reload"]);
        }
        lab.until("lb1 owns all VIPs, and lb2 is next", |lab| {
            let status = lab.nodes[0].ask("status").unwrap_or_default();
            (0..70)
                .all(|at| status["vips"][at]["owner"] == "lb1" && status["vips"][at]["next_owner"] == "lb2")
        });
        switch_over(&mut lab, "standby with 70 VIPs", 1, |lab| drop(lab.nodes[0].must(&["standby"])));
    });
}

/// Every host can then bind its nginx to the VIP before it owns it.
#[test]
fn connections_survive_if_nginx_listens_only_on_the_vip() {
    in_parallel(|| {
        let mut lab = form();
        for host in 1..=3 {
            for setting in ["net.ipv4.ip_nonlocal_bind=1", "net.ipv6.ip_nonlocal_bind=1"] {
                assert!(lab.net.command(host, "sysctl").args(["-qw", setting]).status().unwrap().success());
            }
            lab.node(host).nginx.set(Options { only_vip: true, ..Options::default() });
        }
        lab.until_ok(1..=3);
        lab.until_owned_by(1);
        switch_over(&mut lab, "move", 1, |lab| drop(lab.nodes[0].must(&["move", "10.0.0.100", "lb2"])));
        switch_over(&mut lab, "move back", 2, |lab| drop(lab.nodes[0].must(&["move", "10.0.0.100", "lb1"])));
    });
}

#[test]
fn connections_survive_standby_a_failed_check_a_lower_priority_and_a_stop() {
    in_parallel(|| {
        let mut lab = form();
        // An unhealthy node resets the requests that its nginx leaves unread, so other tests must not keep that waiting.
        lab.nodes[0].nginx.raise_priority();

        switch_over(&mut lab, "standby", 1, |lab| drop(lab.nodes[0].must(&["standby"])));
        switch_over(&mut lab, "preemption", 2, |lab| drop(lab.nodes[0].must(&["unstandby"])));
        switch_over(&mut lab, "failed check", 1, |lab| fs::write(failure_file(&lab.nodes[0]), "1").unwrap());
        switch_over(&mut lab, "check passes again", 2, |lab| {
            fs::remove_file(failure_file(&lab.nodes[0])).unwrap();
        });
        switch_over(&mut lab, "lower priority", 1, |lab| {
            let config = lab.node(1).config().replace("priority = 150", "priority = 50");
            lab.node(1).set_config(&config);
            lab.node(1).signal(Signal::HUP);
        });
        switch_over(&mut lab, "stop", 2, |lab| lab.node(2).signal(Signal::TERM));
        lab.node(2).reap();
    });
}

/// `systemctl restart nftables` removes the fence, and a stopped daemon cannot restore it.
#[test]
fn host_that_finishes_connections_answers_no_arp_requests_without_its_fence() {
    in_parallel(|| {
        let mut lab = form();
        let clients = move_with_waiting_clients(&lab);
        lab.node(1).signal(Signal::STOP);
        lab.net.nft(1, "flush ruleset");
        lab.net.cut(2);
        let addresses = lab.net.ip(1, "-o address show dev lo").stdout;
        assert!(String::from_utf8(addresses).unwrap().contains("10.0.0.100"));
        let question = ["-c1", "-w1", "-I", "eth0", "10.0.0.100"];
        let asked = lab.net.command(CLIENT, "arping").args(question).output().unwrap();
        assert!(!asked.status.success(), "{}", String::from_utf8_lossy(&asked.stdout));
        lab.net.reconnect();
        lab.node(1).signal(Signal::CONT);
        lab.node(1).signal(Signal::TERM);
        lab.node(1).reap();
        drop(clients);
        let setting =
            lab.net.command(1, "cat").arg("/proc/sys/net/ipv4/conf/eth0/arp_ignore").output().unwrap();
        assert_eq!(setting.stdout, b"0\n");
    });
}

#[test]
fn successor_of_a_killed_daemon_only_restores_the_arp_ignore_that_it_had_changed() {
    in_parallel(|| {
        let mut lab = form();
        let net = lab.net;
        let value =
            |name| net.must(1, &format!("sysctl -n net.ipv4.conf.{name}.arp_ignore")).trim().to_owned();
        net.ip(1, "link add before type veth peer name meanwhile");
        net.must(1, "sysctl net.ipv4.conf.before.arp_ignore=1");

        let _clients = move_with_waiting_clients(&lab);
        timing::until("the settings are changed", || ["eth0", "meanwhile"].map(value) == ["1", "1"]);
        lab.node(1).kill();
        net.must(1, "sysctl net.ipv4.conf.meanwhile.arp_ignore=2");
        lab.node(1).start();
        timing::until("the setting is restored", || value("eth0") == "0");

        net.must(1, "sysctl net.ipv4.conf.eth0.arp_ignore=1");
        lab.node(1).restart();
        lab.until_in_contact(1, 3);
        lab.node(1).stop();
        assert_eq!(["eth0", "before", "meanwhile"].map(value), ["1", "1", "2"]);
    });
}

#[test]
fn connections_that_nobody_can_finish_are_reset() {
    in_parallel(|| {
        let mut lab = form();
        let clients = move_with_waiting_clients(&lab);
        lab.net.cut(1);
        are_reset(clients, "the previous owner is cut off");
        lab.net.reconnect();

        let clients = start_waiting_clients(&lab);
        lab.node(2).signal_nginx(Signal::STOP);
        lab.until_owned_by(1);
        are_reset(clients, "nginx hangs");
        lab.node(2).signal_nginx(Signal::CONT);
        // The operator has moved the VIP to it.
        lab.until_owned_by(2);

        let clients = start_waiting_clients(&lab);
        lab.node(2).signal(Signal::TERM);
        are_reset(clients, "the daemon stops");
        lab.node(2).reap();

        lab.until_owned_by(1);
        let clients = start_waiting_clients(&lab);
        lab.nodes[2].must(&["vip", "remove", "10.0.0.100"]);
        are_reset(clients, "the VIP is removed");
    });
}

/// The pause begins just before a renewal of the fence, which therefore closes before the lease ends.
#[test]
fn resets_that_become_due_in_a_pause_reach_the_clients() {
    in_virtual_time(|| {
        let lab = Lab::form_with(THREE, VIPS, |node| node.variables.push(timing::FORCE_LONG_TIMERS));
        finish_backend(&lab);
        start_backend(lab.net, 1);
        lab.until_settled();
        let clients = start_waiting_clients(&lab);

        lab.nodes[0].signal(Signal::TERM);
        sleep(Duration::from_millis(3950));
        lab.nodes[0].signal(Signal::STOP);
        sleep(Duration::from_millis(2350));
        lab.nodes[0].signal(Signal::CONT);
        are_reset(clients, "the daemon pauses while it stops");
    });
}

/// Checks that `command` removes the VIP from lb1, and that many clients learn of it. An address that has been removed can send no resets.
fn resets_all_connections(lab: &Lab, command: &[&str]) {
    let backend = SocketAddr::new(lab.vip[0], BACKEND);
    let connect = move || (0..2000).map(|_| TcpStream::connect(backend).unwrap()).collect::<Vec<_>>();
    let clients = lab.net.inside(CLIENT, connect).join().unwrap();
    lab.nodes[2].must(command);
    for (number, client) in clients.iter().enumerate() {
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        let answer = (&mut &*client).read(&mut [0]);
        let is_reset = answer.as_ref().is_err_and(|error| error.kind() == ErrorKind::ConnectionReset);
        assert!(is_reset, "connection {number}: {answer:?}");
    }
    lab.until("the address is gone", |lab| !lab.net.has_address(1, backend.ip()));
}

#[test]
fn vip_is_removed_after_all_its_connections_were_reset() {
    in_parallel(|| resets_all_connections(&form(), &["vip", "remove", "10.0.0.100"]));
}

#[test]
fn host_that_cannot_finish_its_connections_resets_all_of_them() {
    in_parallel(|| {
        let lab = form();
        // The next owner would forward IPv6 packets to this address.
        lab.net.ip(1, "address delete fd00::11/64 dev eth0");
        resets_all_connections(&lab, &["move", "10.0.0.100", "lb2"]);
    });
}

/// The next daemon could not start with this configuration, so the VIP cannot stay.
#[test]
fn connections_survive_an_upgrade_that_hands_over() {
    in_parallel(|| {
        let mut lab = form();
        lab.node(1).set_config("invalid");
        switch_over(&mut lab, "upgrade", 1, |lab| lab.node(1).signal(Signal::USR2));
        lab.node(1).reap();
    });
}

/// While the daemon of an owner restarts, for example for an upgrade, the kernel keeps the VIP. It also continues to forward packets to a
/// previous owner.
#[test]
fn connections_survive_a_restart_of_the_owner() {
    in_parallel(|| {
        let mut lab = form();
        let clients = start_clients(&lab);
        lab.node(1).signal(Signal::USR2);
        lab.node(1).reap();
        lab.node(1).start();
        assert_eq!(lost(clients, 1), []);
        // A restarted voter grants nothing for a lease (V0), and the next restart needs its vote.
        (1..=3).for_each(|host| lab.until_in_contact(host, 3));

        let clients = start_clients(&lab);
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        sleep(SHORT);
        lab.node(2).signal(Signal::USR2);
        lab.node(2).reap();
        lab.node(2).start();
        assert_eq!(lost(clients, 1), []);
    });
}

#[test]
fn standby_waits_until_all_connections_are_finished() {
    in_parallel(|| {
        let lab = form();
        let clients = start_clients(&lab);
        let text = lab.nodes[0].must(&["standby", "--wait"]);
        assert!(text.starts_with("lb1 is draining "), "{text}");
        assert!(clients.iter().all(|client| client.thread.is_finished()), "{text}");
        assert_eq!(lost(clients, 1), []);
    });
}

/// The client's host has lost power, for example. Its program connects again from the same port.
#[test]
fn client_that_has_forgotten_its_connection_can_connect_again() {
    const PORT: u16 = 40_000;
    in_parallel(|| {
        let lab = form();
        // Otherwise, packets between namespaces have no checksum that could be wrong.
        let offload = lab.net.command(CLIENT, "ethtool").args(["-K", "eth0", "tx", "off"]).output();
        assert!(offload.unwrap().status.success());
        let connect = |to: IpAddr| {
            let connect = move || {
                let socket = Socket::new(Domain::for_address((to, BACKEND).into()), Type::STREAM, None)?;
                socket.set_reuse_address(true)?;
                let any: IpAddr = if to.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
                socket.bind(&SocketAddr::new(any, PORT).into())?;
                socket.connect_timeout(&SocketAddr::new(to, BACKEND).into(), TIMEOUT)?;
                Ok::<_, std::io::Error>(socket)
            };
            lab.net.inside(CLIENT, connect).join().unwrap().unwrap()
        };
        let forgotten: Vec<Socket> = lab.vip.iter().map(|to| connect(*to)).collect();
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        sleep(SHORT);
        lab.net.nft(
            CLIENT,
            "add table inet lost; add chain inet lost out { type filter hook output priority 0; }; \
             add rule inet lost out tcp sport 40000 drop",
        );
        for socket in forgotten {
            socket.set_linger(Some(Duration::ZERO)).unwrap();
        }
        lab.net.nft(CLIENT, "delete table inet lost");
        for to in &lab.vip {
            let mut again = TcpStream::from(connect(*to));
            again.write_all(b"GET /1 HTTP/1.0\r\n\r\n").unwrap();
            let mut answer = String::new();
            again.read_to_string(&mut answer).unwrap();
            assert!(answer.ends_with("lb2"), "{to}");
        }
    });
}

/// After the switchover, the path to a client behind a gateway gets a lower MTU. The gateway tells that to the VIP, and
/// the previous owner must learn it. All hosts have a firewall that drops packets of connections that it does not know.
#[test]
fn download_survives_a_path_with_a_lower_mtu() {
    in_parallel(|| {
        let lab = form();
        let ip = |command: &str| {
            assert!(Command::new("ip").args(command.split(' ')).status().unwrap().success(), "{command}");
        };
        crate::net::add_namespaces(&["far".into()]);
        lab.net.ip(STRANGER, "link add far0 type veth peer name eth0 netns far");
        lab.net.ip(STRANGER, "address add 10.9.0.1/24 dev far0");
        lab.net.ip(STRANGER, "link set far0 up");
        ip("-n far address add 10.9.0.2/24 dev eth0");
        ip("-n far link set eth0 up");
        ip("-n far route add default via 10.9.0.1");
        let sysctl = |host: usize, setting: &str| {
            assert!(lab.net.command(host, "sysctl").args(["-qw", setting]).status().unwrap().success());
        };
        sysctl(STRANGER, "net.ipv4.ip_forward=1");
        for host in 1..=3 {
            lab.net.ip(host, "route add 10.9.0.0/24 via 10.0.0.19");
            sysctl(host, "net.ipv4.conf.eth0.rp_filter=1");
            let rules = "add table inet firewall; \
                 add chain inet firewall in { type filter hook input priority 0; }; \
                 add rule inet firewall in ct state invalid drop";
            lab.net.nft(host, rules);
        }
        let web = SocketAddr::new(lab.vip[0], 80);
        let stream = net::run_in_namespace("far", move || connect(web, TIMEOUT)).join().unwrap().unwrap();
        let client = spawn(move || post(stream, "/slow/2000/100", 0));
        sleep(SHORT);
        lab.nodes[0].must(&["move", "10.0.0.100", "lb2"]);
        sleep(SHORT);
        lab.net.ip(STRANGER, "link set far0 mtu 1300");
        assert_eq!(client.join().unwrap(), Ok("lb1".to_owned()));
    });
}
