//! The programs behind the VIP. Each answers with the name of its host; behind a router, that is always `STRANGER`.

use super::network::Network;
use super::plan::Plan;
use crate::bench::clients::{Client, Protocol};
use crate::net::{CLIENT, Net, STRANGER};
use crate::nginx::{Nginx, Place};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The file that gets a line with the host for each hook of a new master.
pub const MASTERS: &str = "masters";
/// The number of connections that HAProxy serves. As many can wait in its queue.
pub const MAXCONN: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    NginxTls,
    Haproxy,
    /// Redis without replication. A write is lost if a host accepts it while new clients reach another one.
    Database,
    Dns,
    ContainerPort,
    NatGateway,
    Ipv6Router,
}

/// The service on one host.
pub struct Server {
    dir: PathBuf,
    nginx: Nginx,
    program: Option<Child>,
}

impl Service {
    pub const ALL: [Service; 7] = [
        Service::NginxTls,
        Service::Haproxy,
        Service::Database,
        Service::Dns,
        Service::ContainerPort,
        Service::NatGateway,
        Service::Ipv6Router,
    ];

    pub fn is_router(self) -> bool {
        matches!(self, Service::NatGateway | Service::Ipv6Router)
    }

    pub fn fits(self, network: Network) -> bool {
        match self {
            // The containers have the same subnet as the clients behind the firewall.
            Service::ContainerPort => !matches!(network, Network::Ipv6Only | Network::StatefulFirewall),
            Service::NatGateway => network != Network::Ipv6Only,
            Service::Ipv6Router => {
                matches!(network, Network::Flat | Network::AdvertLink | Network::Vlans | Network::Ipv6Only)
            }
            _ => true,
        }
    }
}

/// Prepares what the hosts share, in `dir`. Returns the client, and the server behind a router.
pub fn prepare(plan: &Plan, dir: &Path) -> (Client, Option<Nginx>) {
    let (ip, port, protocol) = match plan.service {
        Service::NginxTls => (plan.vip(), 443, Protocol::Https(certificate(dir))),
        Service::Haproxy | Service::ContainerPort => (plan.vip(), 80, Protocol::Http),
        Service::Database => (plan.vip(), 6379, Protocol::Redis),
        Service::Dns => (plan.vip(), 53, Protocol::Dns),
        Service::NatGateway => {
            Net.ip(CLIENT, "route add 10.2.0.0/24 via 10.0.0.100");
            ("10.2.0.19", 80, Protocol::Http)
        }
        Service::Ipv6Router => {
            // The client gets its address and its route from radvd.
            Net.ip(CLIENT, "address delete fd00::10/64 dev eth0");
            Net.must(CLIENT, "sysctl -qw net.ipv6.conf.eth0.accept_ra=2");
            Net.ip(STRANGER, "route add fd01::/64 via fd02::100");
            ("fd02::19", 80, Protocol::Http)
        }
    };
    let server = SocketAddr::new(ip.parse().unwrap(), port);
    let client = Client { server, protocol, pause: Duration::from_millis(50), end: Instant::now() };
    (client, plan.service.is_router().then(|| Nginx::new(Net, dir.join("outside"), STRANGER)))
}

fn certificate(dir: &Path) -> Arc<rustls::ClientConfig> {
    let made = rcgen::generate_simple_self_signed(["vip".to_owned()]).unwrap();
    fs::write(dir.join("vip.pem"), made.cert.pem() + &made.signing_key.serialize_pem()).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    #[allow(deprecated, reason = "ring is the only provider")]
    let builder = rustls::ClientConfig::builder();
    Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
}

impl Server {
    /// Also writes the scripts `check` and `hook` into `dir`.
    pub fn start(plan: &Plan, host: usize, dir: &Path) -> Server {
        let mut server =
            Server { dir: dir.into(), nginx: Nginx::stopped(Net, dir.join("nginx"), host), program: None };
        let dir = dir.display();
        server.write("check", &format!("#!/bin/sh\n[ ! -e {dir}/failed ]\n"));
        server.write("notify", "#!/bin/sh\n");
        let record = format!("[ $3 != MASTER ] || echo {host} >>{dir}/../{MASTERS}");
        server.write("hook", &format!("#!/bin/sh\n{record}\nexec {dir}/notify \"$@\"\n"));
        let page =
            |listen: &str| format!("http {{ access_log off; server {{ {listen}; return 200 lb{host}; }} }}");
        match plan.service {
            Service::NginxTls => {
                let pem = format!("{dir}/../vip.pem");
                let listen = format!(
                    "listen 443 ssl; listen [::]:443 ssl; ssl_certificate {pem}; ssl_certificate_key {pem}"
                );
                server.nginx.serve(&page(&listen), Place::Host);
            }
            Service::ContainerPort => server.nginx.serve(&page("listen 80"), Place::OwnNetwork),
            Service::Haproxy => {
                let answer =
                    format!("http-request return status 200 content-type text/plain string lb{host}");
                let front = "frontend web\n mode http\n timeout client 1m\n bind :::80 v4v6";
                server.write(
                    "haproxy.cfg",
                    &format!("global\n maxconn {MAXCONN}\n nbthread 1\n{front}\n {answer}\n"),
                );
                server.run(host, "haproxy -f haproxy.cfg");
            }
            Service::Database => {
                server.run(host, &format!("redis-server --protected-mode no --dbfilename lb{host}"))
            }
            Service::Dns => {
                server.run(host, &format!("dnsmasq -d -C /dev/null --no-resolv --txt-record=vip,lb{host}"))
            }
            Service::NatGateway => server.start_gateway(host, plan.hosts),
            Service::Ipv6Router => {
                Net.must(host, "sysctl -qw net.ipv6.conf.all.forwarding=1");
                // Only the VIP has a prefix from which clients can make an address.
                Net.ip(host, &format!("address delete fd00::1{host}/64 dev eth0"));
                Net.ip(host, &format!("address add fd00::1{host}/112 dev eth0 nodad"));
                let prefix =
                    "prefix ::/64 { }; MinRtrAdvInterval 3; MaxRtrAdvInterval 4; AdvDefaultLifetime 600;";
                server.write(
                    "radvd.conf",
                    &format!(
                        "interface eth0 {{ AdvSendAdvert on; AdvRASrcAddress {{ fe80::1; }}; {prefix} }};\n"
                    ),
                );
                // With SIGTERM, radvd would withdraw the router that the next master continues.
                let stop = "kill -9 $(cat radvd.pid); rm -f radvd.pid";
                let start = format!(
                    "[ $3 != MASTER ] || /usr/sbin/radvd -m none -C {dir}/radvd.conf -p {dir}/radvd.pid"
                );
                server.write("notify", &format!("#!/bin/sh\ncd {dir}\n{stop}\n{start}\n"));
            }
        }
        server
    }

    /// A NAT router that only passes known connections. A new master gets them from conntrackd.
    fn start_gateway(&mut self, host: usize, hosts: usize) {
        Net.nft(
            host,
            "table ip gateway { chain out { type nat hook postrouting priority 100; iifname eth0 oifname eth2 snat to 10.2.0.100; }; \
             chain strict { type filter hook prerouting priority 0; ct state invalid drop; }; }",
        );
        let tcp = "net.netfilter.nf_conntrack_tcp";
        Net.must(host, &format!("sysctl -qw net.ipv4.ip_forward=1 {tcp}_loose=0 {tcp}_be_liberal=1"));
        let dir = self.dir.display();
        // The acknowledgments of FTFW only work between two hosts.
        let mode = if hosts > 2 { "NOTRACK" } else { "FTFW" };
        let config = format!(
            "Sync {{\n Mode {mode} {{\n }}\n Multicast {{\n IPv4_address 225.0.0.50\n Group 3780\n IPv4_interface 10.0.0.1{host}\n \
             Interface eth0\n }}\n}}\nGeneral {{\n Systemd off\n HashSize 1024\n HashLimit 8192\n LockFile {dir}/lock\n \
             UNIX {{\n Path {dir}/conntrackd\n }}\n Filter From Userspace {{\n Protocol Accept {{\n TCP\n }}\n }}\n}}\n"
        );
        self.write("conntrackd.conf", &config);
        let steps = "case $3 in MASTER) steps='c R B' ;; BACKUP) steps='t n' ;; *) steps=t ;; esac";
        let run =
            format!("for step in $steps; do /usr/sbin/conntrackd -C {dir}/conntrackd.conf -$step; done");
        self.write("notify", &format!("#!/bin/sh\n{steps}\n{run}\n"));
        self.run(host, "conntrackd -C conntrackd.conf");
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.dir.join(name), text).unwrap();
        fs::set_permissions(self.dir.join(name), fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn run(&mut self, host: usize, line: &str) {
        let mut words = line.split(' ');
        let mut command = Net.command(host, words.next().unwrap());
        self.program =
            Some(command.args(words).current_dir(&self.dir).stdout(Stdio::null()).spawn().unwrap());
    }

    /// Lets the check fail, while the service goes on.
    pub fn fail_check(&self) {
        self.write("failed", "");
    }

    pub fn pass_check(&self) {
        fs::remove_file(self.dir.join("failed")).unwrap();
    }

    pub fn crash(&mut self) {
        self.fail_check();
        self.nginx.kill();
        if let Some(program) = &self.program {
            kill_process(Pid::from_child(program), Signal::KILL).unwrap();
        }
    }
}
