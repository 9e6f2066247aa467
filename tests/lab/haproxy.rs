//! A real HAProxy on each host, and its faults. All hosts see each other's processes, so each one has a name of its own.

use crate::net::{CLIENT, Net};
use crate::node::Node;
use crate::proxy::backups::Server;
use crate::{client, timing};
use rustix::process::Signal;
use std::fs;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::time::Duration;

/// Gives the node the check that `init --haproxy` writes, instead of that of nginx.
pub fn check_only(node: &mut Node) {
    node.kill_nginx();
    node.watches_nginx = false;

    let timeout = if timing::is_patient() { "timeout = '9s'\n" } else { "" };
    node.extra_config = format!(
        "[[check]]\nname = 'haproxy'\nkind = 'process'\nprogram = 'haproxy{}'\nis_proxy = true\n{timeout}",
        node.host
    );
}

/// Starts HAProxy with one frontend on these ports, and waits until it answers.
pub fn start(host: usize, ports: &[u16]) -> Server {
    let program = format!("/run/haproxy{host}");
    let binds: String = ports.iter().map(|port| format!(" bind :{port}\n")).collect();
    let config = format!(
        "global\n maxconn 100\n nbthread 1\n stats socket {program}.sock level admin\n\
         frontend web\n mode http\n timeout client 1m\n{binds} \
         http-request return status 200 content-type text/plain string lb{host}\n"
    );
    if !fs::exists(&program).unwrap() {
        symlink("/usr/sbin/haproxy", &program).unwrap();
    }
    fs::write(format!("{program}.cfg"), config).unwrap();

    let server = Server::start(host, &program, &format!("-db -f {program}.cfg"));
    let own = ([10, 0, 0, 10 + host as u8], ports[0]).into();
    timing::until("HAProxy answers", || ask(own, timing::request_timeout()).is_some());
    server
}

/// The host that answers a client there.
pub fn ask(socket: SocketAddr, timeout: Duration) -> Option<String> {
    let request = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(client::send_request(socket, timeout)).answer.ok()
    };
    Net.inside(CLIENT, request).join().unwrap()
}

/// What can happen to HAProxy while its process exists.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    Frozen,
    LostFrontend,
    ClosedFirewall,
}

impl Fault {
    pub const ALL: [Fault; 3] = [Fault::Frozen, Fault::LostFrontend, Fault::ClosedFirewall];

    pub fn inject(self, host: usize, server: &Server, port: u16) {
        match self {
            Fault::Frozen => server.signal(Signal::STOP),
            Fault::LostFrontend => order(host, "disable frontend web"),
            Fault::ClosedFirewall => {
                let chain = format!("type filter hook input priority 0; iifname eth0 tcp dport {port} drop;");
                Net.nft(host, &format!("table inet closed {{ chain input {{ {chain} }}; }}"));
            }
        }
    }

    pub fn undo(self, host: usize, server: &Server) {
        match self {
            Fault::Frozen => server.signal(Signal::CONT),
            Fault::LostFrontend => order(host, "enable frontend web"),
            Fault::ClosedFirewall => drop(Net.nft(host, "delete table inet closed")),
        }
    }
}

fn order(host: usize, command: &str) {
    let mut socket = UnixStream::connect(format!("/run/haproxy{host}.sock")).unwrap();
    writeln!(socket, "{command}").unwrap();

    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    assert_eq!(answer.trim(), "");
}
