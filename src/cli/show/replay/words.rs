//! Describes the engine's inputs and actions in a few words, with the names of nodes and VIPs from the journal.

use crate::engine::Listing;
use crate::engine::addresses::Verify;
use crate::engine::health::Outcome;
use crate::engine::owner::Owner;
use crate::engine::time::Instant;
use crate::engine::{Action, Config, Input};
use haclusterd_journal::Header;
use haclusterd_proto::cluster::{Message, VoterSet};
use haclusterd_proto::control::{NodeCommand, VoterRequest};
use haclusterd_proto::sites;
use haclusterd_proto::{MacAddr, NodeId, VipId};
use std::collections::{BTreeMap, BTreeSet};

/// The names that appeared in the journal so far.
pub(crate) struct Names {
    started: Instant,
    own: NodeId,
    nodes: BTreeMap<NodeId, String>,
    /// Includes VIPs that are no longer configured.
    vips: BTreeMap<VipId, String>,
    /// VIPs whose addresses are installed. Installing them again is a renewal.
    installed: BTreeSet<VipId>,
}

/// An action in words.
pub(crate) struct Description {
    /// `None`: the action is not about a single VIP.
    pub vip: Option<VipId>,
    /// The action is repeated all the time, and changes nothing.
    pub is_routine: bool,
    pub text: String,
}

impl Names {
    pub(crate) fn new(header: &Header) -> Names {
        let mut names = Names {
            started: header.started,
            own: header.config.record.node,
            nodes: BTreeMap::new(),
            vips: BTreeMap::new(),
            installed: BTreeSet::new(),
        };
        names.learn_config(&header.config);
        names
    }

    /// Takes new names from an input.
    pub(crate) fn learn(&mut self, input: &Input) {
        match input {
            Input::Member(record) => drop(self.nodes.insert(record.node, record.name.clone())),
            Input::Reconfigure(config) => self.learn_config(config),
            Input::AddressLost(vip) => drop(self.installed.remove(vip)),
            _ => {}
        }
    }

    fn learn_config(&mut self, config: &Config) {
        self.nodes.insert(config.record.node, config.record.name.clone());
        self.vips.extend(config.vips.iter().map(|vip| (vip.id, vip.name.clone())));
    }

    /// Milliseconds since the daemon started.
    pub(crate) fn time(&self, at: Instant) -> String {
        super::milliseconds(at.since(self.started))
    }

    pub(crate) fn vips(&self) -> impl Iterator<Item = (VipId, String)> {
        self.vips.iter().map(|(vip, name)| (*vip, name.clone()))
    }

    pub(crate) fn vip(&self, vip: VipId) -> String {
        self.vips.get(&vip).cloned().unwrap_or_else(|| vip.to_string())
    }

    fn node(&self, node: NodeId) -> String {
        self.nodes.get(&node).cloned().unwrap_or_else(|| node.short())
    }

    pub(crate) fn owner(&self, owner: Owner) -> String {
        match owner {
            Owner::Nobody => "nobody".into(),
            Owner::Us { term, .. } => format!("{} (term {term})", self.node(self.own)),
            Owner::Peer(node) => self.node(node),
        }
    }

    pub(crate) fn describe_input(&self, input: &Input) -> String {
        match input {
            Input::Deadline => "deadline".into(),
            Input::Message { from, message } => {
                format!("{} from {}", message_kind(message), self.node(*from))
            }
            Input::Connected(node, _) => format!("connected to {}", self.node(*node)),
            Input::Member(record) => format!("member record of {}", record.name),
            Input::Check { name, part, outcome } => check(name, part, outcome),
            Input::Interfaces(all) => {
                let one = |(vip, state): &(VipId, Result<MacAddr, String>)| match state {
                    Ok(mac) => format!("{}: interface {mac}", self.vip(*vip)),
                    Err(why) => format!("{}: {why}", self.vip(*vip)),
                };
                all.iter().map(one).collect::<Vec<_>>().join(", ")
            }
            Input::Displaced(all) => {
                let one = |(vip, why): &(VipId, String)| format!("{}: {why}", self.vip(*vip));
                all.iter().map(one).collect::<Vec<_>>().join(", ")
            }
            Input::Installed(all) => self.each(all, "installed"),
            Input::Removed(all) => self.each(all, "removed"),
            Input::Connections(report) => {
                format!("{}: {} connections left to drain", self.vip(report.vip), report.remaining)
            }
            Input::Http3 { vip, is_active } => {
                format!(
                    "{}: {} use HTTP/3",
                    self.vip(*vip),
                    if *is_active { "clients" } else { "no clients" }
                )
            }
            Input::Silenced(all) => {
                let names: Vec<String> = all.iter().map(|vip| self.vip(*vip)).collect();
                format!("{}: not removed, but the fence drops its packets", names.join(", "))
            }
            Input::AddressLost(vip) => format!("{}: another program removed an address", self.vip(*vip)),
            Input::UnmanagedAddress { vip, place: Some(place) } => {
                format!("{}: another program added {place}", self.vip(*vip))
            }
            Input::UnmanagedAddress { vip, place: None } => {
                format!("{}: the address of the other program is gone", self.vip(*vip))
            }
            Input::Macs(macs) => {
                let macs: Vec<String> = macs.iter().map(ToString::to_string).collect();
                format!("this host's MAC addresses are {}", macs.join(" "))
            }
            Input::CloudAnswered { vip, number, result } => {
                format!("call {number} to the cloud of {} has ended: {result:?}", self.vip(*vip))
            }
            Input::RealServers(all) => {
                let addresses: Vec<String> = all.iter().map(|(_, addr)| addr.to_string()).collect();
                format!("addresses of this host as a real server: {}", addresses.join(" "))
            }
            Input::PortAccepted(vip) => format!("{}: a port has accepted a test", self.vip(*vip)),
            Input::Listed(Listing::Found { survey, .. }) => {
                format!("nginx has {} sites", sites::each(&survey.sites).count())
            }
            Input::Listed(Listing::Pending) => "the sites of nginx are not known yet".into(),
            Input::Listed(Listing::Failed | Listing::Impossible) => {
                "the sites of nginx cannot be listed".into()
            }
            Input::Files(_) => "the versions of the shared files".into(),
            Input::Sharing(_) => "the state of the shared files".into(),
            Input::Sites(node, _) => format!("the sites of {}", self.node(*node)),
            Input::Prepare(_) => "told to test the next owners".into(),
            Input::Sockets(sockets) => {
                let sockets: Vec<String> = sockets.iter().map(ToString::to_string).collect();
                format!("programs listen on {}", sockets.join(" "))
            }
            Input::NginxSockets(sockets) => format!("nginx has {} sockets for HTTP", sockets.len()),
            Input::Tried { vip, attempt, .. } => {
                format!("{}: attempt to connect: {attempt:?}", self.vip(*vip))
            }
            Input::Subnets(all) => format!("this host's addresses in the subnets of the VIPs: {all:?}"),
            Input::PacketArrived(own) => format!("packets may still arrive on the interface of {own}"),
            Input::PortsTested { from, tests: None } => format!("no host answers {from}"),
            Input::PortsTested { tests: Some(tests), .. } => {
                let tests: Vec<String> =
                    tests.iter().map(|it| format!("{} {:?}", it.socket, it.access)).collect();
                format!("port tests: {}", tests.join(", "))
            }
            Input::Traffic(all) => {
                let one = |(vip, traffic): &(VipId, _)| format!("{}: {traffic:?}", self.vip(*vip));
                all.iter().map(one).collect::<Vec<_>>().join(", ")
            }
            Input::LinksDown(all) => format!("{} VIPs have a further interface that is down", all.len()),
            Input::AddressAnswered { vip, mac } => format!("{mac} answers for {}", self.vip(*vip)),
            Input::ProxyAnswered { vip, mac } => {
                format!("the ARP proxy {mac} answers for {}", self.vip(*vip))
            }
            Input::Vrrp(advert) => {
                let (vip, source) = (self.vip(advert.vip), advert.source);
                format!("{vip}: VRRP advert from {source}, priority {}", advert.priority)
            }
            Input::Primary { vip, address: Some(address) } => {
                format!("{}: VRRP adverts are sent from {address}", self.vip(*vip))
            }
            Input::Primary { vip, address: None } => {
                format!("{}: no address to send VRRP adverts from", self.vip(*vip))
            }
            Input::NeighborAnswered(_) => "a neighbor answers".into(),
            Input::GatewayAnswered => "gateway answers".into(),
            Input::FenceLate(true) => "the kernel does not renew the fence in time".into(),
            Input::FenceLate(false) => "the kernel renews the fence again".into(),
            Input::Names(names) => format!("{} members in the cluster document", names.len()),
            Input::NewWitnesses(nodes) => format!("{} witnesses have joined lately", nodes.len()),
            Input::Unwritable(nodes) => format!("{} nodes cannot store their state", nodes.len()),
            Input::Level(node, level) => format!("{} has level {level}", self.node(*node)),
            Input::TooOld(nodes) => format!("{} nodes are refused as too old", nodes.len()),
            Input::Abstaining(voters) => format!("{} voters were restored from a backup", voters.len()),
            Input::Voters(set) => self.voters(set),
            Input::Reconfigure(_) => "new configuration".into(),
            Input::Clone(from) => format!("another host uses this node's key, at {from}"),
            Input::Shutdown { leave: true } => "told to leave".into(),
            Input::Shutdown { leave: false } => "told to stop".into(),
            Input::ChangeVoters(request) => format!("told to {}", voter_request(request)),
            Input::NodeCommand(NodeCommand::Standby { on: true, .. }) => "told to go into standby".into(),
            Input::NodeCommand(NodeCommand::Standby { on: false, .. }) => "told to leave standby".into(),
            Input::NodeCommand(
                NodeCommand::Move { vip, to: Some(to), .. } | NodeCommand::ForcedMove { vip, to, .. },
            ) => {
                format!("told to move {vip} to {to}")
            }
            Input::NodeCommand(NodeCommand::Move { vip, to: None, .. }) => {
                format!("told to end the move of {vip}")
            }
            Input::NodeCommand(NodeCommand::ClearFailures) => "told to clear its failures".into(),
            Input::Stalled { length, .. } => format!("stalled for {} ms", length.as_millis()),
            Input::HandOver => "told to hand over".into(),
            Input::Restart => "told to restart".into(),
        }
    }

    /// Describes an action, and remembers which VIPs are installed.
    pub(crate) fn describe_action(&mut self, action: &Action) -> Description {
        let (vip, is_routine, text) = match action {
            Action::Send { to, message } => {
                (None, true, format!("{} to {}", message_kind(message), self.node(*to)))
            }
            Action::Install { vip, until, .. } => {
                let is_renewal = !self.installed.insert(*vip);
                let verb = if is_renewal { "renew" } else { "install" };
                (Some(*vip), is_renewal, format!("{verb} {}", self.until(*vip, *until)))
            }
            Action::Extend(fences) => {
                let fences: Vec<String> =
                    fences.iter().map(|(vip, until)| self.until(*vip, *until)).collect();
                (None, true, format!("extend the fence of {}", fences.join(" and ")))
            }
            Action::ExtendAll(until) => {
                (None, true, format!("extend all fences until {}", self.time(*until)))
            }
            Action::Quiesce(vip) => {
                (Some(*vip), false, format!("accept no new connections for {}", self.vip(*vip)))
            }
            Action::Guard(vips) => {
                let vips: Vec<String> = vips.iter().map(|vip| self.vip(*vip)).collect();
                (None, true, format!("guard {}", vips.join(" and ")))
            }
            Action::Remove(vip) => {
                self.installed.remove(vip);
                (Some(*vip), false, format!("remove {}", self.vip(*vip)))
            }
            Action::Finish { vip, until } => {
                self.installed.remove(vip);
                (Some(*vip), false, format!("drain the connections of {}", self.until(*vip, *until)))
            }
            Action::ExtendFinish(until) => {
                (None, true, format!("drain connections until {}", self.time(*until)))
            }
            Action::ShareConnections(vip) => {
                (Some(*vip), false, format!("share the connections of {}", self.vip(*vip)))
            }
            Action::ResetStale { vip, which } => {
                let which = match which {
                    Some(crate::engine::Stale::Idle) => "the idle",
                    Some(crate::engine::Stale::Unread) => "the unread",
                    None => "no further",
                };
                (Some(*vip), false, format!("reset {which} connections of {}", self.vip(*vip)))
            }
            Action::HoldResets { vip, .. } => (
                Some(*vip),
                false,
                format!("wait before resetting unknown connections of {}", self.vip(*vip)),
            ),
            Action::FinishKept { vip, .. } => {
                (Some(*vip), false, format!("drain the kept connections of {}", self.vip(*vip)))
            }
            Action::CopyPackets { vip, .. } => {
                (Some(*vip), true, format!("copy packets of {} to its previous owner", self.vip(*vip)))
            }
            Action::StoreConnections { owner, connections } => {
                let (vip, owner) = (self.vip(connections.vip), self.node(*owner));
                (Some(connections.vip), true, format!("store connections of {vip} with {owner}"))
            }
            Action::Balance { vip, servers, .. } => {
                let used = servers.iter().filter(|server| server.unused.is_none());
                let used: Vec<String> = used.map(|server| server.address.to_string()).collect();
                (Some(*vip), false, format!("balance {} among {}", self.vip(*vip), used.join(" ")))
            }
            Action::CallCloud { vip, call } => (
                Some(*vip),
                false,
                format!("call {} to the cloud of {}: {:?}", call.number, self.vip(*vip), call.purpose),
            ),
            Action::Drain(vip) => {
                (Some(*vip), false, format!("drain the balanced connections of {}", self.vip(*vip)))
            }
            Action::ResetClients(vip) => {
                let text = format!("reset the clients of the last owner of {}", self.vip(*vip));
                (Some(*vip), false, text)
            }
            Action::ListConnections(vip) => {
                (Some(*vip), false, format!("list the connections of {}", self.vip(*vip)))
            }
            Action::ResetConnections { vip, .. } => {
                (Some(*vip), false, format!("reset the connections of {}", self.vip(*vip)))
            }
            Action::EndFinish(vip) => {
                (Some(*vip), false, format!("stop draining connections of {}", self.vip(*vip)))
            }
            Action::AwaitConnections(vip) => (
                Some(*vip),
                false,
                format!("expect connections of {} that another node drains", self.vip(*vip)),
            ),
            Action::Forward { to, connections } => {
                let (vip, to) = (self.vip(connections.vip), self.node(*to));
                let text = format!("forward {} connections of {vip} to {to}", connections.remaining);
                (Some(connections.vip), true, text)
            }
            Action::AwaitHttp3(vip) => {
                (Some(*vip), false, format!("expect HTTP/3 of {} that another node drains", self.vip(*vip)))
            }
            Action::ForwardHttp3(message) => {
                let verb = if message.next_hops.is_empty() { "stop forwarding" } else { "forward" };
                (Some(message.vip), false, format!("{verb} HTTP/3 of {}", self.vip(message.vip)))
            }
            Action::StopForwarding { vip, to } => {
                let text = format!("stop forwarding connections of {} to {}", self.vip(*vip), self.node(*to));
                (Some(*vip), false, text)
            }
            Action::Announce(vip) | Action::AnnounceAgain(vip) => {
                (Some(*vip), false, format!("announce {}", self.vip(*vip)))
            }
            Action::Verify { vip, what } => {
                let text = match what {
                    Verify::Begin => "ask neighbors whether they know the new owner of",
                    Verify::Again => "ask neighbors again about",
                    Verify::End => "stop waiting for neighbors that were asked about",
                };
                (Some(*vip), *what == Verify::Again, format!("{text} {}", self.vip(*vip)))
            }
            Action::Probe(vip) => (Some(*vip), true, format!("probe {}", self.vip(*vip))),
            Action::ProbeHost(vip, mac) => (Some(*vip), true, format!("probe {} at {mac}", self.vip(*vip))),
            Action::ProbePorts(vip, _) => (Some(*vip), true, format!("test the ports of {}", self.vip(*vip))),
            Action::TryVip { vip, .. } => (Some(*vip), true, format!("connect to {}", self.vip(*vip))),
            Action::TestPorts { targets, .. } => {
                let nodes: Vec<NodeId> = targets.iter().map(|target| target.node).collect();
                (None, true, format!("test the ports of {}", self.all(&nodes)))
            }
            Action::WatchClients { vip, sockets, .. } => {
                let verb = if sockets.is_empty() { "stop watching" } else { "watch" };
                (Some(*vip), false, format!("{verb} the clients of {}", self.vip(*vip)))
            }
            Action::Record(change) => (None, true, format!("note that {} is on {}", change.vip, change.to)),
            Action::Vrrp { vip, priority } => {
                (Some(*vip), true, format!("send VRRP advert for {}, priority {priority}", self.vip(*vip)))
            }
            Action::ProbeNeighbors(vip) => {
                (Some(*vip), true, format!("probe the neighbors of {}", self.vip(*vip)))
            }
            Action::ProbeGateway => (None, true, "probe the gateway".into()),
            Action::Publish(record) => {
                let priority = record.priority.map_or("out".into(), |priority| priority.to_string());
                (None, false, format!("publish priority {priority}, health {:?}", record.health))
            }
            Action::ProposeVoters(set) => (None, false, format!("propose {}", self.voters(set))),
            Action::SendDocument(to) => {
                (None, true, format!("send the cluster document to {}", self.all(&[*to])))
            }
            Action::Dismiss(nodes) => (None, false, format!("disconnect {}", self.all(nodes))),
            Action::PublishSites(_) => (None, true, "publish the sites".into()),
            Action::ReadSockets => (None, true, "read the listeners".into()),
            Action::StorePorts(ports) => (None, true, format!("store the ports of {} VIPs", ports.len())),
            Action::StoreMoves(moves) => (None, true, format!("store {} moves", moves.len())),
            Action::StoreTerm(term) => (None, true, format!("store term {term} for the next start")),
            Action::WithdrawVoters => (None, false, "withdraw the proposed voters".into()),
            Action::SaveState(_) => (None, true, "save state for the next start".into()),
            Action::Notify(change) => {
                (None, false, format!("run hooks: {} {}", change.name, change.part.vrrp()))
            }
            Action::Log(event) => {
                (None, false, format!("{} {:?}", if event.warning { "warn" } else { "log" }, event.text))
            }
            Action::Exit => (None, false, "exit".into()),
        };
        Description { vip, is_routine, text }
    }

    fn each(&self, all: &[(VipId, Result<(), String>)], verb: &str) -> String {
        let each = all.iter().map(|(vip, result)| format!("{}: {}", self.vip(*vip), outcome(verb, result)));
        each.collect::<Vec<_>>().join(", ")
    }

    fn until(&self, vip: VipId, until: Instant) -> String {
        format!("{} until {}", self.vip(vip), self.time(until))
    }

    fn voters(&self, set: &VoterSet) -> String {
        format!("voters {} ({:?}: {})", set.version, set.step, self.all(&set.voters))
    }

    fn all(&self, nodes: &[NodeId]) -> String {
        nodes.iter().map(|node| self.node(*node)).collect::<Vec<_>>().join(" ")
    }
}

fn message_kind(message: &Message) -> &'static str {
    match message {
        Message::Advert(_) => "advert",
        Message::Answer(_) => "answer",
        Message::Freed(_) => "freed",
        Message::Overrule(..) => "overrule",
        Message::Http3(_) => "draining of HTTP/3",
        Message::Kept(_) => "kept connections",
        Message::Unanswered(_) => "unanswered test",
        Message::Ports(_) => "ports",
        Message::TestMe => "request for a test",
        Message::Tested { .. } => "result of a test",
        Message::GatewaySilent(_) => "silent gateway",
        Message::GatewayAnswered(_) => "answer of the gateway",
        Message::Move(_) => "move",
        Message::Silent(_) => "silent",
        Message::Observation(_) => "observation",
        Message::Takeover(_) => "takeover",
        Message::Cloud(_) => "report about a cloud",
        Message::Connections(_) => "connections",
        Message::Missing(_) => "missing members",
        Message::Relayed(_) => "relayed advert",
        Message::RelayedMove(..) => "relayed move",
        Message::Findings(_) => "findings",
        Message::Reach(_) => "port tests",
        Message::Readiness(_) => "readiness",
        Message::Release(_) => "release",
    }
}

fn voter_request(request: &VoterRequest) -> String {
    match request {
        VoterRequest::Add { name, witness: true } => format!("make {name} a voter and witness"),
        VoterRequest::Add { name, witness: false } => format!("make {name} a voter"),
        VoterRequest::Remove { name } => format!("take the vote of {name}"),
        VoterRequest::Expel { name, .. } => format!("remove {name} from the cluster"),
        VoterRequest::Automatic => "choose the voters itself".into(),
        VoterRequest::Expect { nodes } => format!("expect {nodes} nodes"),
        VoterRequest::Recover { keep } => format!("recover with the voters {}", keep.join(" ")),
    }
}

/// `verb`, or `not` and `verb` with the reason: `installed`, or `not installed: no such device`.
fn outcome(verb: &str, result: &Result<(), String>) -> String {
    match result {
        Ok(()) => verb.into(),
        Err(reason) => format!("not {verb}: {reason}"),
    }
}

fn check(name: &str, part: &str, outcome: &Outcome) -> String {
    let result = match outcome {
        Outcome::Pass | Outcome::Answered(_) => "passes".into(),
        Outcome::Warn(reason) => format!("warns: {reason}"),
        Outcome::Saturated(reason) => format!("is saturated: {reason}"),
        Outcome::Number(number) => format!("has the number {number}"),
        Outcome::Fail(reason) | Outcome::Unanswered(reason, _) => format!("fails: {reason}"),
        Outcome::NoServer(reason) => {
            format!("fails, and its server is gone: {reason}")
        }
        Outcome::BadPage(reason) => format!("finds a bad page: {reason}"),
        Outcome::Certain(reason) | Outcome::Closing(reason) => {
            format!("fails, which takes effect at once: {reason}")
        }
    };
    match part {
        "" => format!("check {name} {result}"),
        part => format!("check {name}, {part}, {result}"),
    }
}
