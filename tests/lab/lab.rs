//! A cluster on a virtual switch, its clients, and what they and the address monitors observe during a fault.

use crate::client::{self, Report, Request};
use crate::net::{CLIENT, Net, STRANGER};
use crate::node::{Node, own_program};
use crate::timing;
use crate::watch::{AddressMonitor, Holding};
use haclusterd_proto::Role;
use serde_json::{Value, json};
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Upper limit for a client's gap in every case. It is no performance target: a longer gap means that something is
/// wrong.
const MAX_GAP: Duration = Duration::from_secs(3);
/// Two hosts may seem to overlap for this long. Each host's monitor is a thread, which a busy machine may wake later
/// than the monitor of another host. The engine's tests and the simulation prove that a node removes the address before
/// it releases the lease.
const MAX_MONITOR_DELAY: Duration = Duration::from_millis(5);
/// Time before the fault in which clients and monitors already run.
pub const TIME_BEFORE_FAULT: Duration = Duration::from_millis(500);

pub struct Lab {
    pub nodes: Vec<Node>,
    pub net: Net,
    /// Addresses of the VIP.
    pub vip: Vec<IpAddr>,
    dir: tempfile::TempDir,
}

/// Role of a node that does not join until the case calls `Lab::join`.
pub const JOINS_LATER: &str = "later";

/// What clients and monitors observed during a fault.
#[derive(Debug)]
pub struct Observation {
    /// One report for each address of the VIP.
    pub clients: Vec<Report>,
    pub holding: Holding,
}

impl Observation {
    /// Asserts that only this host has the VIP at the end, that it answers the clients, and that their gap was short.
    #[track_caller]
    pub fn ends_with(&self, host: usize) -> &Observation {
        assert_eq!(self.holding.holders, [host], "{self:?}");
        for client in &self.clients {
            assert!(timing::is_timely(client.gap, MAX_GAP), "{self:?}");
            assert_eq!(client.answered.last(), Some(&format!("lb{host}")), "{self:?}");
        }
        self
    }

    /// Asserts that two hosts never had the VIP at the same time.
    #[track_caller]
    pub fn never_two(&self) -> &Observation {
        // A previous owner only moves its fenced address after the release, and a stall can come in between.
        assert!(self.holding.overlap < MAX_MONITOR_DELAY + timing::stall(), "{self:?}");
        self
    }

    /// Longest time without an answer. Compare it with `timing::is_timely`.
    pub fn gap(&self) -> Duration {
        self.clients.iter().map(|client| client.gap).max().unwrap_or_default()
    }

    /// Number of requests without an answer.
    pub fn failed(&self) -> usize {
        self.clients.iter().map(|client| client.failed).sum()
    }
}

/// Prints the logs of all daemons if the case has failed.
impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for node in &self.nodes {
                let health = node.ask("status").unwrap_or_default()["health"].take();
                println!("{}: {health}\n{}", node.name(), node.log());
            }
        }
        self.net.end();
    }
}

impl Lab {
    /// Starts a cluster with one node for each role. Waits until its voters are in contact and the first node owns the VIP.
    pub fn form(roles: &[&str], vip: &str) -> Lab {
        Lab::form_with(roles, vip, |_| ())
    }

    /// Like `form`, for a cluster without cluster settings, whose nodes use only their files.
    pub fn form_with_only_files(roles: &[&str], vip: &str) -> Lab {
        Lab::form_with(roles, vip, |node| node.only_files = true)
    }

    /// Like `form`, but calls `prepare` for each node before the daemons start.
    pub fn form_with(roles: &[&str], vip: &str, prepare: impl Fn(&mut Node)) -> Lab {
        let members = roles.iter().filter(|role| **role != JOINS_LATER).count();
        let mut lab = Lab::create(roles, vip, prepare);
        if timing::is_patient() && members > 1 && lab.nodes[0].program == own_program() {
            lab.appoint_voters(members);
        }
        lab.nodes[1..members].iter_mut().for_each(Node::start);
        let voters = members.min(3);
        // Two nodes with `on_minority = "release"` need a majority, which is both.
        let strict = lab.nodes[0].config().contains("on_minority = \"release\"");
        let mode = if strict { "quorum" } else { ["single", "two-node", "quorum"][voters - 1] };
        lab.until("all nodes are members and the voters are in contact", |lab| {
            lab.nodes[..members].iter().all(|node| {
                let status = node.ask("status").unwrap_or_default();
                status["cluster"]["voters"].as_array().is_some_and(|all| all.len() == voters)
                    && status["cluster"]["voters_in_contact"] == voters
                    && status["cluster"]["members_alive"] == members
                    && status["cluster"]["mode"] == mode
            })
        });
        lab.until_owned_by(1);
        lab
    }

    /// Lets the first three members vote from their start. With a long lease, adding one after the other takes 22 s. Nodes
    /// that join later, and all cases in virtual time, go that way.
    fn appoint_voters(&mut self, members: usize) {
        self.nodes[0].stop();

        // If the joins took longer than a lease, lb1 has already had the VIP. The case must not count that move.
        let log = self.nodes[0].log();
        let is_move = |line: &str| line.contains(": taken over") || line.contains(": handed over");
        let rest: String = log.split_inclusive('\n').filter(|line| !is_move(line)).collect();
        std::fs::write(self.nodes[0].log_file(), rest).unwrap();

        let mut document = self.nodes[0].document();
        let mut all: Vec<_> = document.members.iter().collect();
        all.sort_by_key(|member| (member.role != Role::Witness, &member.name));
        document.voters.voters = all.iter().take(3).map(|member| member.node()).collect();
        document.voters.voters.sort_unstable();
        for node in &self.nodes[..members] {
            node.set_document(document.clone());
        }
        self.nodes[0].start();
        // Else another node could be the first owner.
        self.until("lb1 has the results of its checks", |lab| {
            lab.nodes[0]
                .ask("status")
                .is_some_and(|status| !status["checks"].to_string().contains("\"unknown\""))
        });
    }

    /// Creates hosts with nginx, but without haclusterd's files. `vip` lists the addresses of the VIP with prefix lengths,
    /// separated by commas.
    pub fn hosts(count: usize, vip: &str) -> Lab {
        let dir = tempfile::tempdir().unwrap();
        let net = Net::new(count);
        let nodes = (1..=count).map(|host| Node::new(net, dir.path().join(format!("lb{host}")), host));
        let nodes = nodes.collect();
        let address = |text: &str| text.split('/').next().and_then(|ip| ip.parse().ok()).unwrap();
        Lab { nodes, net, vip: vip.split(',').map(address).collect(), dir }
    }

    /// Starts the first node. The others join, but are not started.
    pub fn create(roles: &[&str], vip: &str, prepare: impl Fn(&mut Node)) -> Lab {
        let mut lab = Lab::hosts(roles.len(), vip);
        lab.nodes.iter_mut().for_each(prepare);
        lab.nodes[0].init(150, vip);
        lab.nodes[0].start();
        lab.until("the first node answers", |lab| lab.nodes[0].ask("status").is_some());
        let (first, others) = lab.nodes.split_at_mut(1);
        for (node, (role, priority)) in others
            .iter_mut()
            .zip(roles[1..].iter().zip((5..=100).rev().step_by(10).chain(std::iter::repeat(5))))
            .filter(|(_, (role, _))| **role != JOINS_LATER)
        {
            node.join(&first[0], priority, role);
        }
        lab
    }

    /// Lets a node with the role `JOINS_LATER` join the cluster through the first node.
    pub fn join(&mut self, host: usize, priority: u8) {
        self.join_through(1, host, priority);
    }

    /// Lets a node without state join the cluster through the member `through`.
    pub fn join_through(&mut self, through: usize, host: usize, priority: u8) {
        self.nodes[host - 1].join(&self.nodes[through - 1], priority, "member");
        self.node(host).start();
    }

    pub fn node(&mut self, host: usize) -> &mut Node {
        &mut self.nodes[host - 1]
    }

    /// Starts a copy of the node, with the same state directory, on the host `STRANGER`. It runs as the last of
    /// `nodes`.
    pub fn start_clone(&mut self, of: usize) {
        let copy = self.copy_of(of);
        self.nodes.push(copy);
    }

    /// Starts a copy of the node, with the same state directory, on the host `STRANGER`. It stops when it is dropped.
    pub fn copy_of(&self, of: usize) -> Node {
        let dir = self.dir.path().join("copy");
        let _ = std::fs::remove_dir_all(&dir);
        let mut copy = self.nodes[of - 1].copy_to(STRANGER, dir);
        copy.start();
        copy
    }

    /// Returns the VIP from the host's `haclusterd status`. `Value::Null`: the daemon does not answer.
    pub fn vip_status(&self, host: usize) -> Value {
        self.nodes[host - 1].ask("status").unwrap_or_default()["vips"][0].clone()
    }

    /// Like [`timing::until`].
    #[track_caller]
    pub fn until(&self, what: &str, is_true: impl Fn(&Lab) -> bool) {
        timing::until(what, || is_true(self));
    }

    /// Waits until a VIP could get a new owner. Within a lease of a change of the voters, a fault costs more time (S4).
    pub fn until_settled(&self) {
        self.until("the voters have settled", |lab| {
            lab.nodes[0].ask("status").unwrap_or_default()["cluster"]["voters_settling"] != true
        });
    }

    /// Waits until only this host has the addresses of the VIP, and answers there.
    #[track_caller]
    pub fn until_only_at(&self, host: usize) {
        for address in &self.vip {
            self.until(&format!("only lb{host} has {address}, and answers"), |lab| {
                lab.nodes.iter().all(|node| lab.net.has_address(node.host, *address) == (node.host == host))
                    && answering_host(lab.net, *address) == Some(format!("lb{host}"))
            });
        }
    }

    /// Waits until this number of voters, including the node itself, accept the node's adverts.
    #[track_caller]
    pub fn until_in_contact(&self, host: usize, voters: usize) {
        self.until(&format!("lb{host} is in contact with {voters} voters"), |lab| {
            let status = lab.nodes[host - 1].ask("status").unwrap_or_default();
            status["cluster"]["voters_in_contact"] == voters
        });
    }

    /// Waits until these hosts have these voters, in the order of their names, and the change is complete. A third voter
    /// is already listed during Prepare, when no node would take over from its proposer (S3).
    #[track_caller]
    pub fn until_voters(&self, hosts: &[usize], names: &[&str]) {
        self.until(&format!("{hosts:?} have the voters {names:?}"), |lab| {
            hosts.iter().all(|host| {
                let cluster = &lab.nodes[host - 1].ask("status").unwrap_or_default()["cluster"];
                cluster["voters"] == serde_json::json!(names)
                    && (names.len() < 3 || cluster["mode"] == "quorum")
            })
        });
    }

    /// Waits until `haclusterd status` exits with 0 on these hosts.
    #[track_caller]
    pub fn until_ok(&self, hosts: impl IntoIterator<Item = usize>) {
        for host in hosts {
            self.until(&format!("the status of lb{host} is OK"), |lab| {
                lab.nodes[host - 1].run(&["status"]).status.success()
            });
        }
    }

    #[track_caller]
    pub fn until_owned_by(&self, host: usize) {
        self.until(&format!("lb{host} owns the VIP"), |lab| {
            let vip = lab.vip_status(host);
            vip["owned_here"] == true && vip["state"] == "active"
        });
    }

    /// Observes the VIP from the fault until this host serves it.
    pub fn observe_move(&mut self, case: &str, to: usize, fault: impl FnOnce(&mut Lab)) -> Observation {
        let seen = self.observe_during(case, |lab| {
            fault(lab);
            lab.until_only_at(to);
            // The VIP must stay there.
            std::thread::sleep(TIME_BEFORE_FAULT);
        });
        seen.ends_with(to);
        seen
    }

    /// Observes the VIP while `fault` runs and for `span` after it, to show what does not happen. With a long lease, that
    /// takes longer.
    pub fn observe(&mut self, case: &str, span: Duration, fault: impl FnOnce(&mut Lab)) -> Observation {
        self.observe_during(case, |lab| {
            fault(lab);
            std::thread::sleep(span + timing::extra_lease());
        })
    }

    /// Observes the VIP while `steps` runs. Also prints and records the result.
    pub fn observe_during(&mut self, case: &str, steps: impl FnOnce(&mut Lab)) -> Observation {
        self.until_settled();
        let mut hosts: Vec<usize> = self.nodes.iter().map(|node| node.host).chain([STRANGER]).collect();
        // A cloned node is the last one, and runs on the host `STRANGER`.
        hosts.dedup();
        let vip = self.vip.clone();
        let seen = observe(self.net, &hosts, &vip, || steps(self));
        record(case, &seen);
        seen
    }
}

/// Returns what clients and the monitors on `hosts` observe while `steps` runs, and shortly before.
pub fn observe(net: Net, hosts: &[usize], vip: &[IpAddr], steps: impl FnOnce()) -> Observation {
    observe_every(timing::request_interval(), net, hosts, vip, steps)
}

/// Like [`observe`], with this time between requests. They take most of the processor time of a virtual machine.
pub fn observe_every(
    interval: Duration,
    net: Net,
    hosts: &[usize],
    vip: &[IpAddr],
    steps: impl FnOnce(),
) -> Observation {
    let monitor = AddressMonitor::new(net, hosts, vip);
    let clients: Vec<_> = vip.iter().map(|address| ClientThread::start(net, *address, interval)).collect();
    std::thread::sleep(TIME_BEFORE_FAULT);
    steps();
    clients.iter().for_each(ClientThread::stop);
    let clients = clients.into_iter().map(|client| client::report(&client.end())).collect();
    Observation { clients, holding: monitor.end(net) }
}

/// A client that sends requests to the VIP from its own host until it is stopped.
pub struct ClientThread {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Vec<Request>>,
}

impl ClientThread {
    pub fn start(net: Net, vip: IpAddr, interval: Duration) -> ClientThread {
        let stop: Arc<AtomicBool> = Arc::default();
        let (stopped, web) = (stop.clone(), SocketAddr::new(vip, 80));
        ClientThread {
            stop,
            thread: net.inside(CLIENT, move || {
                client::send_requests(&stopped, web, interval, timing::request_timeout())
            }),
        }
    }

    /// Sends no more requests. Requests that are under way are still awaited.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Stops and returns all requests.
    pub fn end(self) -> Vec<Request> {
        self.stop();
        self.thread.join().unwrap()
    }
}

/// Returns the name of the host that now answers an HTTP request to this address. `None`: no answer.
pub fn answering_host(net: Net, address: IpAddr) -> Option<String> {
    let request = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime
            .block_on(client::send_request(SocketAddr::new(address, 80), timing::request_timeout()))
            .answer
            .ok()
    };
    net.inside(CLIENT, request).join().unwrap()
}

/// Prints what each client observed, and appends it to the file of measurements.
pub fn record(case: &str, seen: &Observation) {
    let ms = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let Observation { clients, holding } = seen;
    for Report { gap, failed, requests, answered, .. } in clients {
        println!(
            "{case:<36} | gap {:>4} ms | failed {failed:>3} of {requests:>4} | overlap {:>4} ms | unowned {:>4} ms | {}",
            ms(*gap),
            ms(holding.overlap),
            ms(holding.unowned),
            answered.join(" ")
        );
        note_line(&json!({
            "case": case, "gap_ms": ms(*gap), "failed": failed, "asked": requests,
            "overlap_ms": ms(holding.overlap), "nobody_ms": ms(holding.unowned),
        }));
    }
}

/// Appends a line to the file of measurements, `lab-results.jsonl`.
pub fn note_line(line: &Value) {
    let path = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("lab-results.jsonl");
    let mut file = std::fs::OpenOptions::new().create(true).append(true).open(path).unwrap();
    writeln!(file, "{line}").unwrap();
}
