//! A virtual switch, the hosts and a client. Each is a network namespace that only this process knows, and that ends
//! with it.

use crate::frr::MACVLAN;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use socket2::{Domain, Socket, Type};
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::process::{Command, Output, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

pub const CLIENT: usize = 0;
/// A host that is not a member of the cluster.
pub const STRANGER: usize = 9;
const SWITCH: &str = "switch";

#[derive(Debug, Clone, Copy)]
pub struct Net;

impl Net {
    /// Creates the hosts 1 to `hosts` (10.0.0.11 and up), the client (10.0.0.10) and `STRANGER` (10.0.0.19).
    pub fn new(hosts: usize) -> Net {
        // iproute2 keeps the names of namespaces in /run. An empty /run keeps them apart from those of this machine.
        run(Command::new("mount").args(["-t", "tmpfs", "tmpfs", "/run"]));
        // `ip netns exec` gives each program its own mount namespace. `rshared` makes later mounts visible there too.
        run(Command::new("mount").args(["--make-rshared", "/"]));
        // Each host gets its own table of TCP connections, if the kernel can do that. Listing the large table of this machine takes
        // milliseconds, in which all other hosts and the client would lack a processor.
        let _ = std::fs::write("/proc/sys/net/ipv4/tcp_child_ehash_entries", "16384");
        // With nine hosts or more, the number of `STRANGER` belongs to a node.
        let hosts: Vec<usize> = (0..=hosts).chain((hosts < STRANGER).then_some(STRANGER)).collect();
        let names: Vec<String> =
            hosts.iter().map(|host| Net.host(*host)).chain([SWITCH.to_owned()]).collect();
        add_namespaces(&names);
        let bridge = "link add br0 type bridge forward_delay 0 stp_state 0 mcast_snooping 0\nlink set br0 up"
            .to_owned();
        let cable = |host: &usize| {
            let name = Net.host(*host);
            format!("link add p{host} type veth peer name eth0 netns {name}\nlink set p{host} master br0 up")
        };
        ip_batch(&["-n", SWITCH], [bridge].into_iter().chain(hosts.iter().map(cable)));
        for host in hosts {
            let (v4, v6) = (format!("10.0.0.{}/24", 10 + host), format!("fd00::{}/64", 10 + host));
            let own = ["link set lo up".into(), "link set eth0 up".into()];
            let addresses =
                [format!("address add {v4} dev eth0"), format!("address add {v6} dev eth0 nodad")];
            ip_batch(&["-n", &Net.host(host)], own.into_iter().chain(addresses));
        }
        Net
    }

    /// Unmounts /run. The namespaces end once no process uses them.
    pub fn end(self) {
        let _ = Command::new("umount").args(["-l", "/run"]).output();
    }

    /// Connects the host to a second network, which only nodes use: eth1 with 10.1.0.11 and up.
    pub fn second_path(self, host: usize) {
        let name = self.host(host);
        if host == 1 {
            ip(&format!("-n {SWITCH} link add br1 type bridge forward_delay 0 stp_state 0 mcast_snooping 0"));
            ip(&format!("-n {SWITCH} link set br1 up"));
        }
        ip(&format!("-n {SWITCH} link add q{host} type veth peer name eth1 netns {name}"));
        ip(&format!("-n {SWITCH} link set q{host} master br1 up"));
        ip(&format!("-n {name} link set eth1 up"));
        ip(&format!("-n {name} address add 10.1.0.{}/24 dev eth1", 10 + host));
    }

    /// Connects the host to the common network a second time: eth1 with 10.0.0.31 and up.
    pub fn second_interface(self, host: usize) {
        let name = self.host(host);
        ip(&format!("-n {SWITCH} link add s{host} type veth peer name eth1 netns {name}"));
        ip(&format!("-n {SWITCH} link set s{host} master br0 up"));
        ip(&format!("-n {name} link set eth1 up"));
        ip(&format!("-n {name} address add 10.0.0.{}/24 dev eth1", 30 + host));
    }

    /// Creates the host `inner` at 172.17.0.2 and fd17::2, whose only way out is `router`. That one masquerades it.
    pub fn add_behind(self, router: usize, inner: usize) {
        let name = self.host(inner);
        add_namespaces(std::slice::from_ref(&name));
        self.ip(router, &format!("link add inside type veth peer name eth0 netns {name}"));
        for (host, link, number) in [(router, "inside", 1), (inner, "eth0", 2)] {
            self.must(host, &format!("sysctl -qw net.ipv6.conf.{link}.accept_dad=0"));
            let steps = [
                format!("link set lo up\nlink set {link} up"),
                format!("address add 172.17.0.{number}/24 dev {link}"),
                format!("address add fd17::{number}/64 dev {link} nodad"),
            ];
            ip_batch(&["-n", &self.host(host)], steps.into_iter());
        }
        self.ip(inner, "route add default via 172.17.0.1");
        self.ip(inner, "route add default via fd17::1");
        self.must(router, "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1");
        self.nft(router, "table inet site { chain out { type nat hook postrouting priority 100; iifname inside masquerade; }; }");
    }

    fn host(self, host: usize) -> String {
        format!("host{host}")
    }

    /// A set or map of the host's fence, from all its tables.
    pub fn fence_set(self, host: usize, name: &str) -> String {
        let ruleset = self.nft(host, "list ruleset");
        let start = format!(" {name} {{");
        assert!(ruleset.contains(&start), "no set {name}: {ruleset}");
        ruleset.split(&start).skip(1).filter_map(|set| set.split("\n\t}").next()).collect()
    }

    /// Drops all packets from and to the host. The host's link stays up, so it notices nothing.
    pub fn cut(self, host: usize) {
        self.add_switch_rules(
            "cut",
            "forward",
            &format!("{}; {}", rule_from(host, "drop"), rule_to(host, "drop")),
        );
    }

    pub fn reconnect(self) {
        self.remove_switch_rules("cut");
    }

    /// Adds nftables rules to the switch, in a table of this name. No host can see or flush them.
    pub fn add_switch_rules(self, name: &str, hook: &str, rules: &str) {
        let chain = format!("type filter hook {hook} priority 0; {rules};");
        run_in(SWITCH, Command::new("nft").arg(format!("table bridge {name} {{ chain f {{ {chain} }}; }}")));
    }

    pub fn remove_switch_rules(self, name: &str) {
        run_in(SWITCH, Command::new("nft").arg(format!("delete table bridge {name}")));
    }

    /// Delays, duplicates or reorders packets to these hosts. `options` are those of netem(8). Packets from the hosts
    /// are not changed, so the switch still sees when they were sent.
    pub fn add_netem(self, hosts: &[usize], options: &str) {
        for host in hosts {
            let words = format!("-n {SWITCH} qdisc replace dev p{host} root netem {options}");
            run(Command::new("tc").args(words.split(' ')));
        }
    }

    /// Undoes `add_netem`.
    pub fn remove_netem(self, hosts: &[usize]) {
        for host in hosts {
            // It may be undone already: a host has one such fault at a time, and the latest one replaces the others.
            let words = format!("-n {SWITCH} qdisc del dev p{host} root");
            let _ = Command::new("tc").args(words.split(' ')).output();
        }
    }

    /// Returns true if the kernel supports netem.
    pub fn supports_netem(self) -> bool {
        let netem = ["-n", SWITCH, "qdisc", "add", "dev", "lo", "root", "netem", "delay", "0"];
        Command::new("tc").args(netem).output().is_ok_and(|done| done.status.success())
    }

    /// Interface index of the switch's port for the host. `None`: of the bridge itself.
    pub fn port_index(self, host: Option<usize>) -> u32 {
        let name = host.map_or("br0".into(), |host| format!("p{host}"));
        // /sys cannot be used: it shows the namespace that mounted it.
        let listed = ip(&format!("-n {SWITCH} -o link show {name}")).stdout;
        String::from_utf8_lossy(&listed).split(':').next().unwrap().parse().unwrap()
    }

    /// Sets the switch's end of the host's cable up or down, so the host gains or loses its carrier.
    pub fn set_carrier(self, host: usize, up: bool) {
        self.set_switch_port(&format!("p{host}"), up);
    }

    /// Like `set_carrier`, for the switch's port of this name.
    pub fn set_switch_port(self, port: &str, up: bool) {
        ip(&format!("-n {SWITCH} link set {port} {}", if up { "up" } else { "down" }));
    }

    pub fn ip(self, host: usize, command: &str) -> Output {
        run_in(&self.host(host), Command::new("ip").args(command.split(' ')))
    }

    /// Runs several iproute2 commands on the host.
    pub fn batch(self, host: usize, commands: impl Iterator<Item = String>) {
        ip_batch(&["-n", &self.host(host)], commands);
    }

    pub fn switch_batch(self, commands: impl Iterator<Item = String>) {
        ip_batch(&["-n", SWITCH], commands);
    }

    pub fn run_on_switch(self, program: &str, arguments: &[&str]) {
        run_in(SWITCH, Command::new(program).args(arguments));
    }

    /// Runs a program that must succeed on the host. Returns its output.
    pub fn must(self, host: usize, line: &str) -> String {
        let mut words = line.split(' ');
        String::from_utf8(run(self.command(host, words.next().unwrap()).args(words)).stdout).unwrap()
    }

    /// Runs an nft command on the host, as an administrator would. Returns its output.
    pub fn nft(self, host: usize, command: &str) -> String {
        let done = run_in(&self.host(host), Command::new("nft").arg(command));
        String::from_utf8(done.stdout).unwrap()
    }

    /// Waits until the host may use its link-local address: IPv6 first checks that no other host has it.
    pub fn until_link_local_is_usable(self, host: usize) {
        let tentative = || !self.ip(host, "-6 -o address show tentative").stdout.is_empty();
        while tentative() {
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Returns true if the host serves the address. With FRR, the address stays on a macvlan, and the host only serves
    /// it while that macvlan has a carrier. A host that only finishes connections has the address on `lo`.
    pub fn has_address(self, host: usize, address: IpAddr) -> bool {
        let ip = |entry: &InterfaceAddress| {
            let address = entry.address?;
            let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
            v4.or_else(|| address.as_sockaddr_in6().map(|v6| IpAddr::V6(v6.ip())))
        };
        let serves = |entry: &InterfaceAddress| {
            entry.interface_name != "lo" && (!entry.interface_name.starts_with(MACVLAN) || is_running(entry))
        };
        self.interfaces(host).iter().any(|entry| ip(entry) == Some(address) && serves(entry))
    }

    /// Returns true if FRR is the master on this host.
    pub fn frr_is_master(self, host: usize) -> bool {
        self.interfaces(host)
            .iter()
            .any(|entry| entry.interface_name.starts_with(MACVLAN) && is_running(entry))
    }

    /// All interfaces of the host, with each of their addresses.
    fn interfaces(self, host: usize) -> Vec<InterfaceAddress> {
        self.inside(host, || getifaddrs().unwrap().collect()).join().unwrap()
    }

    /// Returns true if `host` has the address, and no other of the hosts 1 to `hosts` has it.
    pub fn has_address_alone(self, hosts: usize, host: usize, address: IpAddr) -> bool {
        (1..=hosts).all(|other| self.has_address(other, address) == (other == host))
    }

    /// Begins this many connections, which send nothing.
    pub fn crowd(self, host: usize, to: SocketAddr, count: usize) -> Vec<Socket> {
        let connect = move |_| {
            let socket = Socket::new(Domain::for_address(to), Type::STREAM.nonblocking(), None).unwrap();
            let _ = socket.connect(&to.into());
            socket
        };
        self.inside(host, move || (0..count).map(connect).collect()).join().unwrap()
    }

    pub fn command(self, host: usize, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.host(host), program]).env("no_proxy", "*").stdin(Stdio::null());
        command
    }

    /// Runs `body` in a new thread inside the host's network namespace.
    pub fn inside<T: Send + 'static>(
        self,
        host: usize,
        body: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        run_in_namespace(&self.host(host), body)
    }

    /// Runs `body` in a new thread inside the switch's network namespace.
    pub fn inside_switch<T: Send + 'static>(
        self,
        body: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        run_in_namespace(SWITCH, body)
    }
}

/// Creates network namespaces with the kernel's default settings.
pub fn add_namespaces(names: &[String]) {
    ip_batch(&[], names.iter().map(|name| format!("netns add {name}")));
    for name in names {
        run_in_namespace(name, use_kernel_defaults).join().unwrap();
    }
}

/// Gives this thread's new network namespace the kernel's default settings. It has inherited those for IPv4 from the machine. With Docker,
/// that includes forwarding, by which a previous owner would hide outdated ARP entries.
fn use_kernel_defaults() {
    let off = [
        "forwarding",
        "rp_filter",
        "proxy_arp",
        "arp_accept",
        "arp_announce",
        "arp_filter",
        "arp_ignore",
        "arp_notify",
        "accept_local",
        "route_localnet",
        "promote_secondaries",
    ];
    let on = ["accept_redirects", "secure_redirects", "send_redirects"];

    for scope in ["all", "default"] {
        for (keys, value) in [(&off[..], "0"), (&on[..], "1")] {
            for key in keys {
                std::fs::write(format!("/proc/sys/net/ipv4/conf/{scope}/{key}"), value).unwrap();
            }
        }
    }
}

fn is_running(entry: &InterfaceAddress) -> bool {
    entry.flags.contains(InterfaceFlags::IFF_RUNNING)
}

/// An nftables rule of the switch for packets from the host.
pub fn rule_from(host: usize, verdict: &str) -> String {
    format!("iifname p{host} {verdict}")
}

/// An nftables rule of the switch for packets to the host.
pub fn rule_to(host: usize, verdict: &str) -> String {
    format!("oifname p{host} {verdict}")
}

/// Runs `body` in a new thread inside the network namespace of this name.
pub fn run_in_namespace<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let name = name.to_owned();
    std::thread::spawn(move || {
        enter(&name);
        body()
    })
}

/// Moves this thread into the network namespace of this name.
fn enter(name: &str) {
    let namespace = std::fs::File::open(format!("/run/netns/{name}")).unwrap();
    let kind = rustix::thread::LinkNameSpaceType::Network;
    rustix::thread::move_into_link_name_space(std::os::fd::AsFd::as_fd(&namespace), Some(kind)).unwrap();
}

/// Runs a program that needs no /sys in a network namespace. `ip netns exec` would mount it, which takes long on a busy machine.
fn run_in(namespace: &str, command: &mut Command) -> Output {
    let run = || {
        enter(namespace);
        run(command)
    };
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn ip(command: &str) -> Output {
    run(Command::new("ip").args(command.split(' ')))
}

/// Runs several iproute2 commands in one process.
fn ip_batch(options: &[&str], commands: impl Iterator<Item = String>) {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    commands.for_each(|command| writeln!(file, "{command}").unwrap());
    run(Command::new("ip").args(options).arg("-batch").arg(file.path()));
}

fn run(command: &mut Command) -> Output {
    let done = command.output().expect("iproute2 and nftables are installed");
    let error = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{command:?}: {error} (the lab needs root and network namespaces)");
    done
}
