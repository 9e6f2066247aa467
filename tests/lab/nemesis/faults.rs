//! Injects faults into the lab and ends them.

use super::clocks;
use super::plan::{Kind, Target};
use crate::lab::Lab;
use crate::net::{Net, rule_from, rule_to};
use crate::node::Node;
use rustix::process::Signal;
use std::io::Write;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

const DROP_20_PERCENT: &str = "numgen random mod 100 < 20 drop";
const CLOCK_STEP_S: i64 = 20 * 3600;
/// How long nodes remember that two hosts have used one key. If they could not tell which was first, they count neither (V1, H7).
const COPY_MEMORY: Duration = Duration::from_secs(10);

struct Active {
    id: usize,
    kind: Kind,
    host: usize,
    /// Ends the threads that keep the processors busy.
    stop: Arc<AtomicBool>,
    /// Another host with the same key.
    copy: Option<Node>,
}

pub struct Faults<'a> {
    pub lab: &'a mut Lab,
    voters: Vec<usize>,
    active: Vec<Active>,
    /// From each moment on, whether a host could serve the VIP: it has nginx, and a majority of the voters is in
    /// contact.
    pub servable: Vec<(Instant, bool)>,
    /// When daemons exited. Voters lose their terms then.
    pub exits: Vec<Instant>,
    /// The hosts that were copied, and when each copy ended.
    copies: Vec<(usize, Instant)>,
}

impl Faults<'_> {
    pub fn new(lab: &mut Lab) -> Faults<'_> {
        let servable = vec![(Instant::now(), true)];
        let mut faults = Faults {
            lab,
            voters: Vec::new(),
            active: Vec::new(),
            servable,
            exits: Vec::new(),
            copies: Vec::new(),
        };
        faults.read_voters();
        faults
    }

    /// Injects a fault and returns the host that it affects. `heal` ends the fault with the same `id`.
    pub fn inject(&mut self, id: usize, kind: Kind, target: Target, owner: usize) -> usize {
        let mut host = match target {
            Target::Owner => owner,
            Target::Host(host) => host,
        };
        if self.active.iter().any(|other| kind.rules_out(other.kind) || other.kind.rules_out(kind)) {
            println!("the next fault is left out, because an active one rules it out");
            return host;
        }
        while self.active.iter().any(|other| other.host == host && other.kind.excludes(kind)) {
            host = host % self.lab.nodes.len() + 1;
        }
        let stop: Arc<AtomicBool> = Arc::default();
        self.active.push(Active { id, kind, host, stop: stop.clone(), copy: None });
        let (net, table) = (self.lab.net, format!("fault{id}"));
        let both = |verdict: &str| format!("{}; {}", rule_from(host, verdict), rule_to(host, verdict));
        match kind {
            Kind::Killed => self.lab.node(host).kill(),
            Kind::KilledWhileChanging => {
                let create = ["token", "create", "--quiet", "--ttl", "1s"];
                let mut command = self.lab.node(host).command(&create);
                let mut command = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
                sleep(Duration::from_millis(fastrand::u64(5..60)));
                self.lab.node(host).kill();
                let _ = command.wait();
            }
            Kind::Paused => self.lab.node(host).signal(Signal::STOP),
            Kind::Restarted => {
                self.lab.node(host).signal(Signal::TERM);
                self.lab.node(host).reap();
            }
            Kind::CutOff => net.add_switch_rules(&table, "forward", &both("drop")),
            Kind::ReceivesNothing => net.add_switch_rules(&table, "forward", &rule_to(host, "drop")),
            Kind::SendsNothing => net.add_switch_rules(&table, "forward", &rule_from(host, "drop")),
            Kind::Lossy => net.add_switch_rules(&table, "forward", &both(DROP_20_PERCENT)),
            Kind::LossyEverywhere => net.add_switch_rules(&table, "forward", DROP_20_PERCENT),
            Kind::Delayed => net.add_netem(&[host], "delay 50ms 25ms"),
            Kind::DelayedEverywhere => net.add_netem(&self.hosts(), "delay 20ms 10ms"),
            Kind::Reordered => net.add_netem(&self.hosts(), "delay 2ms reorder 25% duplicate 20%"),
            Kind::LinkDown => net.set_carrier(host, false),
            Kind::AddressDeleted => delete_address(net, host, &format!("{}/32", self.lab.vip[0])),
            Kind::OwnAddressRenewed => delete_address(net, host, &own_address(host)),
            Kind::VipAddedByHand => add_address(net, host, &format!("{}/24", self.lab.vip[0])),
            Kind::NewMac => {
                let new = format!("02:00:00:{:02x}:{:02x}:{host:02x}", fastrand::u8(..), fastrand::u8(..));
                net.ip(host, &format!("link set eth0 address {new}"));
            }
            Kind::RulesFlushed => drop(net.nft(host, "flush ruleset")),
            Kind::RulesLoaded => load_blocklist(net, host),
            Kind::NginxKilled => self.lab.node(host).kill_nginx(),
            Kind::EveryNginxKilled => self.lab.nodes.iter_mut().for_each(Node::kill_nginx),
            Kind::NginxHung => self.lab.node(host).signal_nginx(Signal::STOP),
            Kind::ClockForward => clocks::step(self.lab.node(host), CLOCK_STEP_S),
            Kind::ClockBack => clocks::step(self.lab.node(host), -CLOCK_STEP_S),
            Kind::Busy => keep_busy(&stop),
            Kind::Copied => {
                let copy = self.lab.copy_of(host);
                self.active.last_mut().unwrap().copy = Some(copy);
            }
            Kind::OtherLease => self.restart_with(host, "profile = \"lan\"", "profile = \"wan\""),
        }
        if matches!(kind, Kind::Killed | Kind::Restarted | Kind::OtherLease | Kind::KilledWhileChanging) {
            self.exits.push(Instant::now());
        }
        self.update_servable();
        host
    }

    pub fn heal(&mut self, id: usize) {
        let Some(at) = self.active.iter().position(|fault| fault.id == id) else { return };
        let Active { kind, host, stop, copy, .. } = self.active.remove(at);
        let (net, table) = (self.lab.net, format!("fault{id}"));
        match kind {
            Kind::Killed | Kind::Restarted | Kind::KilledWhileChanging => self.lab.node(host).start(),
            Kind::Paused => self.lab.node(host).signal(Signal::CONT),
            Kind::CutOff
            | Kind::ReceivesNothing
            | Kind::SendsNothing
            | Kind::Lossy
            | Kind::LossyEverywhere => net.remove_switch_rules(&table),
            Kind::Delayed => net.remove_netem(&[host]),
            Kind::DelayedEverywhere | Kind::Reordered => net.remove_netem(&self.hosts()),
            Kind::LinkDown => net.set_carrier(host, true),
            Kind::AddressDeleted | Kind::RulesFlushed | Kind::RulesLoaded | Kind::NewMac => {}
            Kind::OwnAddressRenewed => add_address(net, host, &own_address(host)),
            Kind::VipAddedByHand => delete_address(net, host, &format!("{}/24", self.lab.vip[0])),
            Kind::EveryNginxKilled => self.lab.nodes.iter_mut().for_each(Node::start_nginx),
            Kind::Copied => {
                drop(copy);
                self.copies.push((host, Instant::now()));
            }
            Kind::OtherLease => {
                self.restart_with(host, "profile = \"wan\"", "profile = \"lan\"");
                self.exits.push(Instant::now());
            }
            Kind::NginxKilled => self.lab.node(host).start_nginx(),
            Kind::NginxHung => self.lab.node(host).signal_nginx(Signal::CONT),
            Kind::ClockForward | Kind::ClockBack => clocks::step(self.lab.node(host), 0),
            Kind::Busy => stop.store(true, Ordering::Relaxed),
        }
        self.update_servable();
    }

    /// The node `by` removes a member, whose host then joins again as a new node. Call this only without faults. Returns
    /// false if the voters are still changing.
    pub fn replace_member(&mut self, by: usize, host: usize) -> bool {
        let name = self.lab.node(host).name();
        if !self.lab.node(by).run(&["remove", &name, "--force"]).status.success() {
            return false;
        }
        self.lab.node(host).kill();
        self.lab.nodes[host - 1].delete_state();
        self.lab.join_through(by, host, 50);
        self.exits.push(Instant::now());
        true
    }

    /// One node adds a VIP, and another one removes it.
    pub fn change_vips(&self, by: usize, other: usize) {
        self.lab.nodes[by - 1].must(&["vip", "add", "10.0.0.210/24", "--name", "extra", "--force"]);
        self.lab.nodes[other - 1].must(&["vip", "remove", "extra"]);
    }

    /// Reads the voters from the status of the first node.
    pub fn read_voters(&mut self) {
        let status = self.lab.nodes[0].ask("status").unwrap_or_default();
        let votes = |host: &usize| {
            let voters = status["cluster"]["voters"].as_array().into_iter().flatten();
            voters.filter_map(|name| name.as_str()).any(|name| name == format!("lb{host}"))
        };
        self.voters = (1..=self.lab.nodes.len()).filter(votes).collect();
    }

    /// Restarts a node with a changed configuration, like an administrator who edits only one node.
    fn restart_with(&mut self, host: usize, old: &str, new: &str) {
        let node = self.lab.node(host);
        node.signal(Signal::TERM);
        node.reap();
        node.set_config(&node.config().replace(old, new));
        node.start();
    }

    pub fn heal_all(&mut self) {
        while let Some(id) = self.active.last().map(|fault| fault.id) {
            self.heal(id);
        }
    }

    fn hosts(&self) -> Vec<usize> {
        (1..=self.lab.nodes.len()).collect()
    }

    /// Makes the nodes' kernels look up the MAC addresses of their neighbors again. The client's kernel keeps its entries.
    pub fn forget_neighbors(&self) {
        self.hosts().into_iter().for_each(|host| drop(self.lab.net.ip(host, "neighbour flush dev eth0")));
    }

    /// A daemon cannot start while its host lacks its own address. This starts it again, as systemd does.
    pub fn repeat_failed_starts(&mut self) {
        let lacked_address = |line: &str| line.contains("cannot listen") && line.contains("os error 99");
        for node in &mut self.lab.nodes {
            if node.has_exited() && node.log().lines().last().is_some_and(lacked_address) {
                node.start();
            }
        }
    }

    /// Returns the nodes whose daemon has exited without being told to.
    pub fn unexpected_exits(&mut self) -> Vec<usize> {
        self.lab.nodes.iter_mut().filter_map(|node| node.has_exited().then_some(node.host)).collect()
    }

    fn update_servable(&mut self) {
        let affected = |host: usize, kinds: fn(Kind) -> bool| {
            self.active.iter().any(|fault| fault.host == host && kinds(fault.kind))
        };

        let is_doubted =
            |host: usize| self.copies.iter().any(|(of, end)| *of == host && end.elapsed() < COPY_MEMORY);
        let in_contact = |host: &usize| {
            !affected(*host, Kind::stops_daemon) && !affected(*host, Kind::isolates) && !is_doubted(*host)
        };
        let votes = self.voters.iter().filter(|host| in_contact(host)).count();
        let serves = |host: usize| in_contact(&host) && !affected(host, Kind::stops_nginx);
        let is_servable = votes > self.voters.len() / 2 && (1..=self.lab.nodes.len()).any(serves);
        self.servable.push((Instant::now(), is_servable));
    }
}

fn own_address(host: usize) -> String {
    format!("10.0.0.{}/24", 10 + host)
}

fn add_address(net: Net, host: usize, address: &str) {
    // An error does not matter: another fault may have set the interface down.
    let _ = net.command(host, "ip").args(["address", "add", address, "dev", "eth0"]).output();
}

fn delete_address(net: Net, host: usize, address: &str) {
    // An error does not matter: the host may have lost the address just before, because the owner has changed.
    let _ = net.command(host, "ip").args(["address", "del", address, "dev", "eth0"]).output();
}

/// Replaces a large blocklist, like a service that refreshes it. Meanwhile, the kernel locks the ruleset.
fn load_blocklist(net: Net, host: usize) {
    let addresses: Vec<String> =
        (0..30_000).map(|n| Ipv4Addr::from(0x0b00_0000 + n * 7).to_string()).collect();
    let set = format!("type ipv4_addr; flags interval; elements = {{ {} }}", addresses.join(","));
    let table = "table inet blocklist";
    let mut nft = net.command(host, "nft");
    let mut nft = nft.args(["-f", "-"]).stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    std::thread::spawn(move || {
        let text = format!("{table}\ndelete {table}\n{table} {{\nset bad {{\n{set}\n}}\n}}\n");
        // nft fails if the ruleset is flushed meanwhile.
        let _ = nft.stdin.take().unwrap().write_all(text.as_bytes());
        let _ = nft.wait();
    });
}

/// Keeps all processors busy, at normal priority.
pub fn keep_busy(stop: &Arc<AtomicBool>) {
    for _ in 0..std::thread::available_parallelism().map_or(2, usize::from) {
        let stop = stop.clone();
        std::thread::spawn(move || while !stop.load(Ordering::Relaxed) {});
    }
}
