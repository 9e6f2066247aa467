//! Simulates hosts, a network and clocks. A seed determines the whole run.
//!
//! The kernel of a host drops the VIP's packets at the time that the engine has set, even if the daemon is paused or
//! dead. The engine relies on that. The address of a dead daemon stays until its lifetime ends.

use crate::clients::ClientWatcher;
use crate::cloud::{self, Cloud, Delivery};
use crate::comparison;
use crate::connections::{Firewall, PORT, SwitchPort};
use crate::documents::{Backup, DocumentEvent, Keeper, SimDocument, Stored, stored};
use crate::journals::Journals;
use crate::nginx::Nginx;
use crate::sessions::Sessions;
use haclusterd_engine::cloud_calls::Purpose;
use haclusterd_engine::consensus::Document;
use haclusterd_engine::health::{CheckConfig, Outcome};
use haclusterd_engine::hooks::HookState;
use haclusterd_engine::owner::Owner;
use haclusterd_engine::reach::{PortConfig, WEB_PORTS};
use haclusterd_engine::restart::{ResumeState, SavedState};
use haclusterd_engine::routers::RouterConfig;
use haclusterd_engine::terms::{self, StoredTerm};
use haclusterd_engine::time::{Instant, Timers};
use haclusterd_engine::voters::Voters;
use haclusterd_engine::vrrp::receive::ReceivedAdvert;
use haclusterd_engine::vrrp::{Settings, Version};
use haclusterd_engine::{Action, Config, Engine, Input, KnownPorts, VipConfig};
use haclusterd_journal::Header;
use haclusterd_proto::cluster::{Connections, Message, Refusal, Step, VoterSet, VoterSetId};
use haclusterd_proto::control::{Mode, VoterRequest};
use haclusterd_proto::document::{Split, Stamp};
use haclusterd_proto::history::OwnerChange;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{AddrId, ClusterId, Incarnation, MacAddr, NodeId, Role, Term, VipId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

pub const LAN: Timers = Timers { advert: Duration::from_millis(50), lease: Duration::from_millis(500) };
/// Real time since the start of the simulation, in microseconds.
pub type Micros = u64;
pub const MS: Micros = 1000;
pub const SECOND: Micros = 1_000_000;
const CLUSTER: ClusterId = ClusterId([7; 16]);
const GOSSIP_INTERVAL: Micros = 250 * MS;
/// Stands for any incarnation. The first one has number 1.
const ANY_INCARNATION: u64 = 0;
/// Time at the start of the simulation, in seconds since 1970.
pub const START_TIME_S: u64 = 1_800_000_000;
/// Added to the ID of a VIP's address to get the ID of its extra address, and to a VIP's ID if it has that address.
const EXTRA_ADDRESS: u64 = 10_000;
/// The address of each virtual router, and the interval of its adverts.
const ROUTER_ADDRESS: [u8; 4] = [10, 0, 0, 200];
const ROUTER_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub nodes: usize,
    pub vips: u64,
    pub witness: bool,
    /// Probability that a datagram is lost, in percent.
    pub loss: u8,
    pub duplicates: u8,
    /// Maximum one-way delay.
    pub delay: Micros,
    pub preempt: bool,
    /// With two voters, a majority is both (`on_minority = "release"`).
    pub strict_pair: bool,
    pub timers: Timers,
    /// Maximum error of the clocks' rates, in parts per million.
    pub drift: i64,
    /// Weight of the nodes' health check.
    pub weight: i16,
    pub strict_health: bool,
}

pub struct Host {
    pub engine: Option<Engine>,
    /// Index of the host whose key and state it has. For a copied host, this is another host.
    identity: usize,
    /// Timers of its configuration.
    pub timers: Timers,
    /// The lease of the running daemon. `timers` may already have another one for the next start.
    lease: Duration,
    /// The longest lease that it may have granted, as stored on its disk.
    pub granted: Duration,
    /// Its configuration has an extra address for each VIP, so that the VIPs have other IDs there.
    pub has_extra_address: bool,
    /// Its kernel neither adds nor removes addresses.
    pub kernel_refuses: bool,
    /// Its kernel refuses new addresses, but removes them.
    pub kernel_adds_nothing: bool,
    /// Until then, its nftables ruleset is locked: the fence cannot be opened, renewed or closed.
    locked_until: Micros,
    /// Commands for the fence that wait for the ruleset.
    waiting_fence_commands: Vec<FenceCommand>,
    /// Each write of the cluster document takes from half this time to all of it.
    pub disk_delay: Micros,
    /// No write of the cluster document succeeds.
    pub is_disk_full: bool,
    /// The last [`Input::Unwritable`] of its daemon.
    unwritable: Vec<NodeId>,
    /// How much later than others it gets a decided cluster document.
    pub document_delay: Micros,
    /// The daemon is paused (SIGSTOP). Its input waits.
    pub paused: bool,
    /// The engine's last deadline.
    due: Option<Instant>,
    waiting: Vec<Input>,
    /// Local time is `offset + real time * (1e6 + ppm) / 1e6`.
    offset: u64,
    pub ppm: i64,
    /// When each address ends, in local time. The kernel counts whole seconds, and may be late.
    pub kernel: BTreeMap<VipId, Instant>,
    /// Until when the fence lets the packets of each VIP pass, in local time.
    pub fence: BTreeMap<VipId, Instant>,
    /// Until when the fence lets connections continue that the host finishes, in local time.
    pub finishing: BTreeMap<VipId, Instant>,
    pub disk: Option<Stored>,
    pub(crate) keeper: Option<Keeper>,
    /// State for the next incarnation. It is lost when the host loses power.
    saved_state: Option<SavedState>,
    pub mode: Mode,
    pub(crate) incarnation: u64,
    generation: u64,
    /// What its wall clock has shown at the start of the simulation, in seconds since 1970.
    pub clock_s: u64,
    /// The first term of the running daemon.
    first_term: Term,
    /// The term on its disk, and one that is being written, with the time at which that ends.
    pub stored_term: Option<StoredTerm>,
    unstored_term: Option<(StoredTerm, Micros)>,
    record: Option<MemberRecord>,
    /// Removed nodes whose messages it drops.
    dismissed: Vec<NodeId>,
    pub healthy: bool,
    /// The page of its check is wrong, whatever the application does.
    pub has_bad_page: bool,
    /// The moves to this host, as stored on its disk.
    pub moves: Vec<haclusterd_engine::StoredMove>,
    /// Number of messages that it has sent.
    pub messages: u64,
    /// How often its timer has woken it up.
    pub alarms: u64,
    /// How often it has reset its connections.
    pub resets: u32,
    /// How often it has begun to finish kept connections.
    pub returns: u32,
    /// When it has challenged the clients of another owner.
    pub challenges: Vec<Micros>,
    /// Number of takeovers at which it has held HTTP/3 back.
    pub http3_waits: u32,
    /// When it has announced a VIP.
    pub announcements: Vec<Micros>,
    /// When it has sent an ARP packet that waits for no budget.
    pub arp_packets: Vec<Micros>,
    /// A firewall drops its messages in both directions. ARP passes.
    pub is_muted: bool,
    /// Its last question to the gateway had no answer.
    misses_gateway: bool,
    /// Number of its ARP probes.
    pub probes: u64,
    /// Number of its attempts to connect to VIPs.
    pub attempts: u64,
    /// The switch drops all its frames. Unlike with [`World::cut`], it reaches no neighbor either.
    pub is_cut_off: bool,
    /// It knows a host outside the cluster that answers.
    pub has_neighbors: bool,
    pub link: bool,
    pub(crate) is_off: bool,
    pub firewall: Firewall,
    /// The ports on which its service listens. See [`World::listen`].
    pub ports: Vec<u16>,
    /// The VIPs' ports, as stored on its disk.
    known_ports: KnownPorts,
    pub(crate) nginx: Nginx,
    /// Number of connections of other nodes that have arrived there.
    pub tests: u32,
    pub accepted_tests: u32,
    /// For [`Firewall::Limits`]: when each other host has connected.
    pub(crate) connections: BTreeMap<usize, Vec<Micros>>,
    pub switch_port: SwitchPort,
    pub(crate) clients: ClientWatcher,
    /// It cannot connect to any VIP, because of a local fault.
    pub cannot_reach_vips: bool,
    /// It has joined as a witness.
    pub is_witness: bool,
    /// It acts as a member although its certificate names a witness.
    pub claims_membership: bool,
    /// In each answer, it falsely reports that two hosts use the receiver's key.
    pub reports_copies: bool,
    pub left: bool,
    /// An operator has declared it lost. It stays off until it can reach the cluster.
    pub is_lost: bool,
    pub backup: Option<Backup>,
    wake: u64,
    /// The current second, and the number of the engine's calls in it.
    calls: (Micros, u32),
}

/// A command for the fence.
#[derive(Clone, Copy)]
enum FenceCommand {
    Open(VipId, Instant),
    KeepAll(Instant),
    Close(VipId),
}

pub enum Event {
    Input(usize, u64, Box<Input>),
    Wake(usize, u64),
    /// A new daemon learns the state of its interfaces.
    Links(usize, u64),
    /// A new daemon gets the first result of its health check.
    Checks(usize, u64),
    /// The host requests a page of the application, as it does every second.
    Page(usize),
    Gossip,
    Document(usize, u64, Box<DocumentEvent>),
    Expire(usize),
    /// The fence has not been renewed in time (K2).
    FenceLate(usize, u64),
    Unlocked(usize),
    /// All grants of earlier incarnations have ended.
    GrantsEnded(usize, u64),
    /// A sample of the host's clients ends.
    Sample(usize, u64),
    /// The call with this number reaches the cloud, unless it is lost.
    CloudCall(usize, u64, VipId, u64),
}

impl Host {
    /// The ID of its voter set.
    pub fn voters(&self) -> Option<VoterSetId> {
        self.voter_set().map(VoterSet::stamp)
    }

    /// Ends the write of the term. If it has not had enough time, it is lost.
    fn end_write_of_term(&mut self, now: Micros) {
        if let Some((term, _)) = self.unstored_term.take().filter(|(_, end)| *end <= now) {
            self.stored_term = Some(term);
        }
    }

    pub fn id(&self) -> NodeId {
        node(self.identity)
    }

    pub fn runs(&self) -> bool {
        self.engine.is_some() && !self.paused
    }

    /// The document of its daemon, or else that on its disk.
    pub fn document(&self) -> Option<&SimDocument> {
        let in_memory = self.keeper.as_ref().filter(|_| self.engine.is_some());
        in_memory
            .map(|keeper| keeper.changes.consensus().document())
            .or(self.disk.as_ref().map(|(document, _)| document))
    }

    pub fn voter_set(&self) -> Option<&VoterSet> {
        self.document().map(|document| &document.voters)
    }

    /// Returns true if this host has proposed a Prepare that is not finished yet.
    pub fn prepares(&self) -> bool {
        self.voter_set().is_some_and(|set| set.step == Step::Prepare && set.proposer == node(self.identity))
    }
}

pub struct World {
    pub plan: Plan,
    pub rng: fastrand::Rng,
    pub now: Micros,
    pub hosts: Vec<Host>,
    /// Directed links that drop all packets: (sender, receiver).
    pub cut: BTreeSet<(usize, usize)>,
    queue: BinaryHeap<Reverse<(Micros, u64)>>,
    events: BTreeMap<u64, Event>,
    pub(crate) order: u64,
    /// Delay of all answers. They reach the daemon that runs when they arrive, because voters answer over the newest
    /// connection.
    pub slow_answers: Option<Micros>,
    /// Selects messages that the network loses.
    pub loses: fn(&Message) -> bool,
    /// The host in whose name the switch answers broadcast probes. `None`: the switch forwards them.
    pub cached_owner: Option<usize>,
    /// The switch drops all probes, as port security does.
    pub drops_probes: bool,
    pub gateway_answers: bool,
    pub reset_delay: Duration,
    /// Clients' connections to the first VIP. `None`: those that a host finishes end at a random time.
    pub sessions: Option<Sessions>,
    /// Changes the configuration of each host.
    pub adjust: fn(usize, &mut Config),
    /// Percentage of the requests that the application behind all hosts does not answer. See [`World::check_pages`].
    pub application_failures: u8,
    /// Minimum time for which a previous owner has connections to finish.
    pub shortest_connection: Micros,
    /// The virtual routers of all hosts. One with the ID of a VIP has that VIP's addresses.
    pub routers: Vec<VipId>,
    /// The address of the first VIP. Those of the others follow it. `None`: nodes know no addresses and no ports.
    pub first_vip: Option<Ipv4Addr>,
    /// A gateway answers in the subnet of the VIPs.
    pub has_gateway: bool,
    /// The cloud that moves all VIPs.
    pub cloud: Option<Cloud>,
    /// After so many calls of any engine, its schedule is compared with a step of all VIPs. `None`: never.
    pub compare_every: Option<u64>,
    calls: u64,
    pub log: Vec<String>,
    /// The hosts that have run their hooks as owners, in this order.
    pub owner_hooks: Vec<usize>,
    /// The same for all other states, each with its host.
    pub other_hooks: Vec<(usize, HookState)>,
    /// What the hosts have added to the history of owners.
    pub history: Vec<OwnerChange>,
    pub journals: Option<Journals>,
    pub violations: Vec<String>,
    /// The changes that operators were told had succeeded, each with a version that has it.
    pub confirmed_changes: Vec<(u64, Stamp)>,
    /// The splits with which recoveries have begun.
    pub recoveries: Vec<Split>,
    /// VIPs with two owners that the two-node mode has permitted. The time is when one of the owners first had a
    /// quorum.
    two_node_overlaps: BTreeMap<VipId, Option<Micros>>,
    highest_term: BTreeMap<VipId, (u64, usize)>,
    /// Terms of takeovers in the two-node mode, which does not guarantee that terms rise.
    two_node_terms: BTreeSet<(usize, VipId, u64)>,
}

pub fn node(at: usize) -> NodeId {
    NodeId([u8::try_from(at).unwrap() + 1; 16])
}

pub fn mac(at: usize) -> MacAddr {
    MacAddr([2, 0, 0, 0, 0, u8::try_from(at).unwrap() + 1])
}

pub fn address(at: usize) -> IpAddr {
    [10, 0, 0, u8::try_from(at).unwrap()].into()
}

pub fn vip(n: u64) -> VipId {
    VipId(1000 + n)
}

impl World {
    pub fn new(plan: Plan) -> World {
        let mut rng = fastrand::Rng::with_seed(plan.seed);
        let hosts = (0..plan.nodes)
            .map(|at| Host {
                engine: None,
                identity: at,
                timers: plan.timers,
                lease: plan.timers.lease,
                granted: Duration::ZERO,
                has_extra_address: false,
                kernel_refuses: false,
                kernel_adds_nothing: false,
                locked_until: 0,
                waiting_fence_commands: Vec::new(),
                disk_delay: 0,
                is_disk_full: false,
                unwritable: Vec::new(),
                document_delay: 0,
                paused: false,
                due: None,
                waiting: Vec::new(),
                offset: rng.u64(0..1_000_000_000),
                ppm: rng.i64(-plan.drift..=plan.drift),
                kernel: BTreeMap::new(),
                fence: BTreeMap::new(),
                finishing: BTreeMap::new(),
                disk: None,
                keeper: None,
                saved_state: None,
                mode: Mode::Joining,
                incarnation: 0,
                generation: 0,
                clock_s: START_TIME_S,
                first_term: Term::default(),
                stored_term: None,
                unstored_term: None,
                record: None,
                dismissed: Vec::new(),
                healthy: true,
                has_bad_page: false,
                moves: Vec::new(),
                messages: 0,
                alarms: 0,
                resets: 0,
                returns: 0,
                challenges: Vec::new(),
                http3_waits: 0,
                announcements: Vec::new(),
                arp_packets: Vec::new(),
                is_muted: false,
                misses_gateway: false,
                probes: 0,
                attempts: 0,
                is_cut_off: false,
                has_neighbors: true,
                link: true,
                is_off: true,
                firewall: Firewall::Open,
                ports: vec![PORT],
                known_ports: KnownPorts::new(),
                nginx: Nginx::default(),
                tests: 0,
                accepted_tests: 0,
                connections: BTreeMap::new(),
                switch_port: SwitchPort::Forwards,
                clients: ClientWatcher::default(),
                cannot_reach_vips: false,
                is_witness: plan.witness && at + 1 == plan.nodes,
                claims_membership: false,
                reports_copies: false,
                left: false,
                is_lost: false,
                backup: None,
                wake: 0,
                calls: (0, 0),
            })
            .collect();
        let mut world = World {
            plan,
            rng,
            now: 0,
            hosts,
            cut: BTreeSet::new(),
            queue: BinaryHeap::new(),
            events: BTreeMap::new(),
            order: 0,
            slow_answers: None,
            loses: |_| false,
            cached_owner: None,
            drops_probes: false,
            gateway_answers: true,
            reset_delay: Duration::from_secs(3),
            sessions: None,
            adjust: |_, _| (),
            application_failures: 0,
            shortest_connection: 0,
            routers: Vec::new(),
            first_vip: None,
            has_gateway: false,
            cloud: None,
            compare_every: None,
            calls: 0,
            log: Vec::new(),
            owner_hooks: Vec::new(),
            other_hooks: Vec::new(),
            history: Vec::new(),
            journals: None,
            violations: Vec::new(),
            confirmed_changes: Vec::new(),
            recoveries: Vec::new(),
            two_node_overlaps: BTreeMap::new(),
            highest_term: BTreeMap::new(),
            two_node_terms: BTreeSet::new(),
        };
        let first = VoterSet::first(CLUSTER, node(0));
        world.hosts[0].disk = Some(stored(SimDocument::first(first)));
        world.at(GOSSIP_INTERVAL, Event::Gossip);
        world
    }

    pub fn vips(&self) -> Vec<VipId> {
        (0..self.plan.vips).map(vip).collect()
    }

    pub(crate) fn ip_of(&self, id: VipId) -> Option<Ipv4Addr> {
        Some(Ipv4Addr::from_bits(self.first_vip?.to_bits() + (id.0 - vip(0).0) as u32))
    }

    /// The engine of a host whose daemon runs.
    pub fn engine(&self, at: usize) -> &Engine {
        self.hosts[at].engine.as_ref().expect("the daemon runs")
    }

    pub fn note(&mut self, text: &str) {
        self.log.push(format!("{:>9.3} {text}", self.now as f64 / 1000.0));
    }

    // ---- faults

    pub fn start(&mut self, at: usize) {
        if self.hosts[at].engine.is_some() || self.hosts[at].left || self.hosts[at].is_lost {
            return;
        }
        self.note(&format!("n{at} starts"));
        self.join(at);
        let host = &mut self.hosts[at];
        let (last_generation, wall) = (host.generation, host.clock_s + self.now / SECOND);
        host.generation = wall.max(last_generation + 1);
        host.end_write_of_term(self.now);
        host.first_term = terms::first(host.stored_term, (last_generation, host.generation), wall);
        host.incarnation += 1;
        host.is_off = false;
        host.unwritable.clear();
        host.clients = ClientWatcher::default();
        if let Some(cloud) = &mut self.cloud {
            cloud.forget(at);
        }
        let config = self.config(at);
        let longest = config.earlier_lease.max(config.timers.lease);
        (self.hosts[at].lease, self.hosts[at].granted) = (config.timers.lease, longest);
        let silent = Timers::silence_of(longest).as_micros() as u64 + MS;
        self.at(self.now + silent, Event::GrantsEnded(at, self.hosts[at].incarnation));
        let now = self.local(at);
        let state = self.resume_state(at);
        let keeps = |vip: &VipId| state.open_until.iter().any(|(kept, _)| kept == vip);
        self.hosts[at].kernel.retain(|vip, _| keeps(vip)); // a new daemon removes leftover addresses
        self.hosts[at].fence.retain(|vip, _| keeps(vip));
        self.start_consensus(at);
        let header = Header::new(config, self.hosts[at].voter_set().cloned(), state, now);
        if let Some(journals) = &mut self.journals {
            journals.begin(at, self.hosts[at].generation, &header);
        }
        self.hosts[at].engine = Some(header.engine());
        self.hosts[at].wake += 1;
        let incarnation = self.hosts[at].incarnation;
        let (links, checks) = (self.rng.u64(100..20 * MS), self.rng.u64(100..300 * MS));
        self.at(self.now + links, Event::Links(at, incarnation));
        self.at(self.now + checks, Event::Checks(at, incarnation));
        self.feed(at, Input::Deadline);
        if let Some(ip) = self.first_vip {
            self.listen(at, &self.hosts[at].ports.clone());
            if let [10, 0, 0, _] = ip.octets() {
                self.feed(at, Input::Subnets(vec![(address(at), 24)]));
            }
            self.begin_sites(at);
        }
    }

    /// Gives a new host the newest cluster document, as a join does.
    fn join(&mut self, at: usize) {
        if self.hosts[at].disk.is_none() {
            self.hosts[at].disk = self.newest_document().cloned().map(stored);
        }
    }

    /// Returns the saved state, and the VIPs that this host still serves.
    pub fn resume_state(&self, at: usize) -> ResumeState {
        let saved_state = self.hosts[at].saved_state.clone().unwrap_or_default();
        let stamp = self.hosts[at].voters().unwrap_or_default();
        let saved_state = if saved_state.voters == stamp { saved_state } else { SavedState::default() };
        let served = saved_state.held.iter().map(|(vip, _)| *vip).filter(|vip| self.serves_id(at, *vip));
        // The kernel reports the remaining time in milliseconds.
        let rounded = |until: Instant| Instant::from_micros(until.micros() / 1000 * 1000);
        let open_until = served.map(|vip| (vip, rounded(self.hosts[at].fence[&vip]))).collect();
        ResumeState { memory: saved_state, open_until }
    }

    /// Returns the engine of a daemon that would start there now with this state.
    pub fn new_engine(&self, at: usize, state: &ResumeState) -> Engine {
        Header::new(self.config(at), self.hosts[at].voter_set().cloned(), state.clone(), self.local(at))
            .engine()
    }

    fn config(&self, at: usize) -> Config {
        let host = &self.hosts[at];
        let addr = (address(at), 7946).into();
        let incarnation = Incarnation(u128::from(host.incarnation) << 64 | at as u128);
        let record = MemberRecord {
            role: if host.is_witness && !host.claims_membership { Role::Witness } else { Role::Member },
            base_priority: [150, 100, 100, 90, 80, 70, 60][host.identity.min(6)],
            config_digest: 1,
            version: env!("CARGO_PKG_VERSION").into(),
            generation: host.generation,
            ..MemberRecord::new(self.id(at), format!("n{at}"), addr, incarnation)
        };
        let more = |vip: VipId| host.has_extra_address.then_some(AddrId(vip.0 + EXTRA_ADDRESS));
        let vips = self.vips().into_iter().map(|vip| VipConfig {
            preempt: self.plan.preempt,
            finish: Duration::from_secs(4),
            reset_delay: self.reset_delay,
            cloud: self.cloud.as_ref().map(Cloud::vendor),
            ips: self.ip_of(vip).into_iter().map(IpAddr::V4).collect(),
            ports: PortConfig {
                candidates: WEB_PORTS.into(),
                are_written: false,
                are_binding: true,
                patience: Duration::from_secs(2),
                has_nginx: false,
            },
            ..VipConfig::new(
                self.configured_id(at, vip),
                &format!("vip{}", vip.0),
                [AddrId(vip.0)].into_iter().chain(more(vip)).collect(),
            )
        });
        let routers = self.routers.iter().zip(1..).map(|(vip, vrid)| RouterConfig {
            vip: *vip,
            name: format!("router{vrid}"),
            vrid,
            settings: Settings {
                version: Version::V3,
                interval: ROUTER_INTERVAL,
                preempt: true,
                preempt_delay: Duration::ZERO,
                eager: false,
                startup_delay: Duration::ZERO,
            },
            // With equal priorities, VRRP has two masters for a moment.
            priority: 150 - 10 * at as u8,
            addresses: vec![ROUTER_ADDRESS.into()],
            peers: Vec::new(),
            group: None,
            track: None,
            announce_refresh: Duration::ZERO,
        });
        let check = CheckConfig::new("nginx", 1, 2, self.plan.weight);
        let mut config = Config {
            moves: host.moves.clone(),
            known_ports: host.known_ports.clone(),
            known_sites: host.nginx.published.as_deref().cloned().unwrap_or_default(),
            earlier_lease: host.granted,
            first_term: Some(host.first_term),
            strict_pair: self.plan.strict_pair,
            strict_health: self.plan.strict_health,
            vips: vips.collect(),
            routers: if host.is_witness { Vec::new() } else { routers.collect() },
            checks: vec![check],
            has_second_address: false,
            ..Config::new(CLUSTER, record, host.timers)
        };
        (self.adjust)(at, &mut config);

        // As the daemon does.
        for vip in &mut config.vips {
            if vip.finish.is_zero() || vip.cloud.is_some() || vip.role.is_some() {
                vip.reset_delay = Duration::ZERO;
            }
        }
        config
    }

    /// Kills the daemon. Its addresses stay in the kernel.
    pub fn kill(&mut self, at: usize) {
        if self.hosts[at].engine.take().is_some() {
            self.note(&format!("n{at} killed"));
            self.hosts[at].end_write_of_term(self.now);
            self.hosts[at].incarnation += 1;
            self.hosts[at].paused = false;
            self.hosts[at].waiting.clear();
        }
    }

    pub fn power_off(&mut self, at: usize) {
        self.kill(at);
        self.hosts[at].is_off = true;
        self.hosts[at].kernel.clear();
        self.hosts[at].fence.clear();
        self.hosts[at].finishing.clear();
        self.hosts[at].saved_state = None;
    }

    /// Reloads the configuration, in which only `preempt_delay` has changed.
    pub fn reload(&mut self, at: usize) {
        if self.hosts[at].engine.is_some() {
            self.note(&format!("n{at} reloads"));
            let mut config = self.config(at);
            config
                .vips
                .iter_mut()
                .for_each(|vip| vip.preempt_delay = Duration::from_millis(self.rng.u64(0..300)));
            let host = &mut self.hosts[at];
            (host.lease, host.granted) = (config.timers.lease, host.granted.max(config.timers.lease));
            self.feed(at, Input::Reconfigure(Box::new(config)));
            self.set_link(at, self.hosts[at].link);
        }
    }

    /// Kills the daemon or asks it to restart, and starts it again after the pause.
    pub fn restart(&mut self, at: usize, pause: Micros) {
        if self.hosts[at].paused || self.hosts[at].engine.is_none() {
            return;
        }
        match self.rng.bool() {
            true => self.kill(at),
            false => {
                self.request_restart(at);
            }
        }
        self.run_until(self.now + pause);
        self.start(at);
    }

    pub fn request_restart(&mut self, at: usize) {
        self.note(&format!("n{at} is asked to restart"));
        self.feed(at, Input::Restart);
    }

    pub fn pause(&mut self, at: usize) {
        if self.hosts[at].engine.is_some() && !self.hosts[at].paused {
            self.note(&format!("n{at} paused"));
            self.hosts[at].paused = true;
        }
    }

    pub fn resume(&mut self, at: usize) {
        if self.hosts[at].paused {
            self.note(&format!("n{at} resumed"));
            self.hosts[at].paused = false;
            let late = self.hosts[at].due.map(|due| self.local(at).since(due));
            if let Some(length) = late.filter(|late| *late > self.hosts[at].timers.lateness()) {
                self.feed(at, Input::Stalled { length, is_busy: false });
            }
            for input in std::mem::take(&mut self.hosts[at].waiting) {
                self.feed(at, input);
            }
            self.feed(at, Input::Deadline);
        }
    }

    /// An operator requests a change on the first host that runs.
    pub fn ask_voters(&mut self, request: VoterRequest) {
        if let Some(at) = (0..self.hosts.len()).find(|at| self.hosts[*at].runs()) {
            self.ask_voters_on(at, request);
        }
    }

    pub fn ask_voters_on(&mut self, at: usize, request: VoterRequest) {
        if self.hosts[at].runs() {
            self.note(&format!("an operator requests {request:?} on n{at}"));
            self.feed(at, Input::ChangeVoters(request));
        }
    }

    /// The document that replaces those of all other hosts.
    pub fn newest_document(&self) -> Option<&SimDocument> {
        let documents = self.hosts.iter().filter_map(Host::document);
        documents.reduce(|best, other| if other.replaces(best) { other } else { best })
    }

    fn newest_voters(&self) -> Option<&VoterSet> {
        self.newest_document().map(|document| &document.voters)
    }

    pub fn set_health(&mut self, at: usize, healthy: bool) {
        self.hosts[at].healthy = healthy;
        let outcome = if healthy { Outcome::Pass } else { Outcome::Certain("killed".into()) };
        self.feed(at, Input::Check { name: "nginx".into(), part: String::new(), outcome });
    }

    /// From now on, the host's service listens on these ports. Its check does not notice that.
    pub fn listen(&mut self, at: usize, ports: &[u16]) {
        self.hosts[at].ports = ports.to_vec();
        self.feed(at, self.sockets(at));
    }

    /// What the daemon finds when it reads the host's listeners.
    pub fn sockets(&self, at: usize) -> Input {
        Input::Sockets(
            self.hosts[at].ports.iter().map(|port| (Ipv4Addr::UNSPECIFIED, *port).into()).collect(),
        )
    }

    /// From now on, the check of each host also requests a page every second, each at another moment.
    pub fn check_pages(&mut self) {
        for at in 0..self.hosts.len() {
            let offset = self.rng.u64(..SECOND);
            self.at(self.now + offset, Event::Page(at));
        }
    }

    fn request_page(&mut self, at: usize) {
        self.at(self.now + SECOND, Event::Page(at));
        if self.hosts[at].healthy {
            let fails = self.hosts[at].has_bad_page || self.rng.u8(..100) < self.application_failures;
            let outcome = if fails { Outcome::BadPage("502".into()) } else { Outcome::Pass };
            self.feed(at, Input::Check { name: "nginx".into(), part: String::new(), outcome });
        }
    }

    pub fn set_link(&mut self, at: usize, up: bool) {
        self.hosts[at].link = up;
        let state = if up { Ok(mac(at)) } else { Err("eth0 is down".to_string()) };
        let vips = self.vips().into_iter().map(|vip| self.configured_id(at, vip));
        let states = vips.chain(self.routers.iter().copied()).map(|vip| (vip, state.clone())).collect();
        self.feed(at, Input::Interfaces(states));
        for vip in self.routers.clone() {
            self.feed(at, Input::Primary { vip, address: Some(address(at)) });
        }
    }

    pub fn stop(&mut self, at: usize, leave: bool) {
        if self.hosts[at].engine.is_some() {
            self.note(&format!("n{at} {}", if leave { "leaves" } else { "stops" }));
            self.hosts[at].left |= leave;
            self.feed(at, Input::Shutdown { leave });
        }
    }

    /// Uses the disk and the key of one host on another host, which has never been started.
    pub fn copy(&mut self, from: usize, to: usize) {
        self.note(&format!("n{to} is a copy of n{from}"));
        self.hosts[to].identity = from;
        self.hosts[to].is_witness = self.hosts[from].is_witness;
        self.hosts[to].disk = self.hosts[from].disk.clone();
    }

    /// Locks the nftables ruleset, as loading a large ruleset does.
    pub fn lock_ruleset(&mut self, at: usize, span: Micros) {
        self.note(&format!("n{at}: the ruleset is locked"));
        self.hosts[at].locked_until = self.now + span;

        // Each advert renews the entries, so they have about the time left for which they were opened.
        let shortest_entry = self.hosts[at].fence.values().min().map(|end| end.since(self.local(at)));
        let patience =
            self.hosts[at].timers.fence_patience(shortest_entry.unwrap_or_default()).as_micros() as u64;
        if patience < span {
            self.at(self.now + patience, Event::FenceLate(at, self.hosts[at].incarnation));
        }
        self.at(self.now + span, Event::Unlocked(at));
    }

    pub fn delete_by_hand(&mut self, at: usize, vip: VipId) {
        let vip = self.configured_id(at, vip);
        if self.hosts[at].kernel.remove(&vip).is_some() {
            self.feed(at, Input::AddressLost(vip));
        }
    }

    pub fn heal(&mut self) {
        self.cut.clear();
        self.plan.loss = 0;
        self.application_failures = 0;
        for at in 0..self.hosts.len() {
            self.resume(at);
            let host = &mut self.hosts[at];
            (host.link, host.healthy, host.disk_delay, host.is_lost) = (true, true, 0, false);
            if std::mem::take(&mut host.kernel_refuses) {
                self.run_until(self.now + MS); // answers of the kernel that are still on their way
                self.reload(at);
            }
            // A host that stops may still finish connections for some seconds.
            if self.hosts[at].engine.as_ref().is_some_and(Engine::is_stopping) {
                self.kill(at);
            }
            match self.hosts[at].engine.is_some() {
                true => {
                    self.set_link(at, true);
                    self.set_health(at, true);
                }
                false => self.start(at),
            }
        }
    }

    // ---- events

    pub fn run_until(&mut self, end: Micros) {
        while let Some(Reverse((at, id))) = self.queue.peek().copied() {
            if at > end {
                break;
            }
            self.queue.pop();
            self.now = at;
            if let Some(cloud) = &mut self.cloud {
                cloud.advance(at);
            }
            match self.events.remove(&id) {
                Some(Event::Input(host, incarnation, input))
                    if [ANY_INCARNATION, self.hosts[host].incarnation].contains(&incarnation) =>
                {
                    self.feed(host, *input)
                }
                Some(Event::Wake(host, wake)) if self.hosts[host].wake == wake => {
                    self.hosts[host].alarms += 1;
                    self.feed(host, Input::Deadline)
                }
                Some(Event::Links(host, incarnation)) if self.hosts[host].incarnation == incarnation => {
                    self.set_link(host, self.hosts[host].link)
                }
                Some(Event::Checks(host, incarnation)) if self.hosts[host].incarnation == incarnation => {
                    self.set_health(host, self.hosts[host].healthy)
                }
                Some(Event::FenceLate(host, incarnation)) if self.hosts[host].incarnation == incarnation => {
                    self.feed(host, Input::FenceLate(true))
                }
                Some(Event::Unlocked(host)) => {
                    for command in std::mem::take(&mut self.hosts[host].waiting_fence_commands) {
                        self.apply(host, command);
                    }
                    self.feed(host, Input::FenceLate(false));
                }
                Some(Event::GrantsEnded(host, incarnation))
                    if self.hosts[host].incarnation == incarnation =>
                {
                    self.hosts[host].granted = self.hosts[host].lease;
                }
                Some(Event::Document(host, incarnation, event))
                    if self.hosts[host].incarnation == incarnation =>
                {
                    self.document_event(host, *event);
                }
                Some(Event::Sample(host, incarnation)) if self.hosts[host].incarnation == incarnation => {
                    self.end_sample(host);
                }
                Some(Event::CloudCall(host, incarnation, vip, number))
                    if self.hosts[host].incarnation == incarnation =>
                {
                    self.deliver_call(host, vip, number);
                }
                Some(Event::Page(host)) => self.request_page(host),
                Some(Event::Gossip) => self.gossip(),
                Some(Event::Expire(host)) => self.expire(host),
                _ => {}
            }
            self.check();
        }
        self.now = end;
    }

    pub fn at(&mut self, when: Micros, event: Event) {
        self.order += 1;
        self.events.insert(self.order, event);
        self.queue.push(Reverse((when, self.order)));
    }

    pub fn schedule_input(&mut self, host: usize, delay: Micros, input: Input) {
        let incarnation = self.hosts[host].incarnation;
        self.at(self.now + delay, Event::Input(host, incarnation, Box::new(input)));
    }

    pub fn local(&self, at: usize) -> Instant {
        let host = &self.hosts[at];
        let drift = (self.now as i128 * i128::from(host.ppm) / 1_000_000) as i64;
        Instant::from_micros((host.offset + self.now).saturating_add_signed(drift))
    }

    pub fn real(&self, at: usize, local: Instant) -> Micros {
        let host = &self.hosts[at];
        let since = i128::from(local.micros()) - i128::from(host.offset);
        let real = since * 1_000_000 / (1_000_000 + i128::from(host.ppm)) + 1;
        u64::try_from(real).unwrap_or(0).max(self.now)
    }

    pub fn feed(&mut self, at: usize, input: Input) {
        if self.hosts[at].paused {
            // A socket's buffer is limited.
            if self.hosts[at].waiting.len() < 2000 {
                self.hosts[at].waiting.push(input);
            }
            return;
        }
        let now = self.local(at);
        let second = self.now / SECOND;
        let host = &mut self.hosts[at];
        host.calls = if host.calls.0 == second { (second, host.calls.1 + 1) } else { (second, 1) };
        // Each VIP has inputs of its own.
        let limit = 3000 + 100 * (self.plan.vips - 1);
        let busy = u64::from(host.calls.1) > limit;
        let Some(engine) = &mut host.engine else { return };
        let fed = self.journals.is_some().then(|| input.clone());
        let actions = engine.handle(input, now);
        if let (Some(journals), Some(input)) = (&mut self.journals, fed) {
            journals.step(at, now, input, &actions);
        }
        self.calls += 1;
        if self.compare_every.is_some_and(|calls| self.calls.is_multiple_of(calls))
            && !actions.contains(&Action::Exit)
            && let Some(difference) = comparison::difference(engine, now)
        {
            self.violations
                .push(format!("schedule: {:.3} ms: n{at}: {difference}", self.now as f64 / 1000.0));
        }
        host.mode = engine.mode();
        let deadline = engine.deadline(now);
        host.due = deadline;
        host.wake += 1;
        let wake = host.wake;
        if busy {
            self.violations.push(format!("n{at} is busy: over {limit} calls in second {second}"));
        }
        if let Some(deadline) = deadline {
            let when = self.real(at, deadline).max(self.now + 1);
            self.at(when, Event::Wake(at, wake));
        }
        for action in actions {
            self.perform(at, action);
        }
        self.check_terms(at, now);
    }

    fn perform(&mut self, at: usize, action: Action) {
        self.follow_sessions(at, &action);
        self.count_arp_packets(at, &action);
        match action {
            Action::Send { to, message } => {
                self.hosts[at].messages += 1;
                self.send(at, to, message);
            }
            Action::Install { vip, .. }
                if self.hosts[at].kernel_refuses || self.hosts[at].kernel_adds_nothing =>
            {
                let why = "the kernel refuses it".to_string();
                self.schedule_input(at, 200, Input::Installed(vec![(vip, Err(why))]));
            }
            Action::Install { vip, until, slack, .. } => {
                self.hosts[at].finishing.remove(&vip);
                self.command_fence(at, FenceCommand::Open(vip, until));
                // The kernel counts whole seconds, and may be up to 0.6 s late.
                let left = until.since(self.local(at)) + slack;
                let late = Duration::from_millis(self.rng.u64(0..600));
                let end = self.local(at) + Duration::from_secs(left.as_millis().div_ceil(1000) as u64) + late;
                self.hosts[at].kernel.insert(vip, end);
                let when = self.real(at, end);
                self.at(when, Event::Expire(at));
                let delay = self.rng.u64(30..300);
                self.schedule_input(at, delay, Input::Installed(vec![(vip, Ok(()))]));
            }
            Action::ExtendAll(until) => self.command_fence(at, FenceCommand::KeepAll(until)),
            Action::Extend(ends) => ends
                .into_iter()
                .for_each(|(vip, until)| self.command_fence(at, FenceCommand::Open(vip, until))),
            Action::Finish { vip, until } | Action::FinishKept { vip, until }
                if until.since(self.local(at)) > self.hosts[at].lease =>
            {
                self.violations.push(format!("n{at} finishes connections of {vip} for longer than a lease"));
            }
            Action::FinishKept { vip, until } => {
                if self.serves_id(at, vip) {
                    self.violations
                        .push(format!("n{at} finishes connections of {vip} before it has removed it"));
                }
                self.hosts[at].finishing.insert(vip, until);
                self.hosts[at].returns += 1;
            }
            Action::ExtendFinish(until) => {
                self.hosts[at].finishing.values_mut().for_each(|end| *end = until);
            }
            Action::Remove(vip) | Action::Finish { vip, .. } if self.hosts[at].kernel_refuses => {
                self.command_fence(at, FenceCommand::Close(vip));
                let why = "the kernel refuses it".to_string();
                self.schedule_input(at, 200, Input::Removed(vec![(vip, Err(why))]));
                if self.now >= self.hosts[at].locked_until {
                    self.schedule_input(at, 300, Input::Silenced(vec![vip]));
                }
            }
            Action::Remove(vip) | Action::Finish { vip, .. } => {
                if let Action::Finish { until, .. } = action {
                    self.hosts[at].finishing.insert(vip, until);
                }
                self.command_fence(at, FenceCommand::Close(vip));
                self.hosts[at].kernel.remove(&vip);
                let delay = self.rng.u64(30..300);
                self.schedule_input(at, delay, Input::Removed(vec![(vip, Ok(()))]));
            }
            Action::Probe(vip) => self.probe(at, vip, None),
            Action::ProbeHost(vip, mac) => self.probe(at, vip, Some(mac)),
            Action::Publish(record) => {
                self.hosts[at].record = Some(*record);
                self.gossip_from(at);
            }
            Action::ProposeVoters(set) => self.propose_voters(at, Some(set)),
            Action::WithdrawVoters => self.propose_voters(at, None),
            Action::SendDocument(to) => self.send_document(at, to),
            Action::Log(event) => self.note(&format!("n{at}: {}", event.text)),
            Action::Exit => {
                self.note(&format!("n{at} exits"));
                self.hosts[at].engine = None;
                self.hosts[at].incarnation += 1;
            }
            Action::StoreTerm(ceiling) => {
                // Only the time of a quick disk: I2 assumes that no majority fails during this write.
                let host = &mut self.hosts[at];
                host.end_write_of_term(Micros::MAX);
                host.unstored_term =
                    Some((StoredTerm { ceiling, generation: host.generation }, self.now + MS));
            }
            Action::StoreMoves(moves) => self.hosts[at].moves = moves,
            Action::ReadSockets => self.schedule_input(at, MS, self.sockets(at)),
            Action::StorePorts(ports) => self.hosts[at].known_ports = ports,
            Action::PublishSites(report) => {
                self.hosts[at].nginx.published = Some(report);
                self.send_sites(at);
            }
            Action::ProbePorts(vip, ports) => self.probe_ports(at, vip, &ports),
            Action::Dismiss(nodes) => self.hosts[at].dismissed = nodes,
            Action::SaveState(saved_state) => self.hosts[at].saved_state = Some(*saved_state),
            Action::Announce(_) | Action::AnnounceAgain(_) => {
                self.hosts[at].announcements.push(self.now);
                self.cached_owner = self.cached_owner.and(Some(at));
            }
            Action::Notify(change) if change.part == HookState::Owner => self.owner_hooks.push(at),
            Action::Notify(change) => self.other_hooks.push((at, change.part)),
            Action::Quiesce(_) | Action::Verify { .. } => {}
            Action::Guard(_) => {}
            Action::Record(change) => self.history.push(*change),
            Action::TestPorts { from, targets } => self.test_ports(at, from, targets),
            Action::TryVip { vip, sockets, members, open, .. } => {
                self.hosts[at].attempts += 1;
                self.try_vip(at, vip, &members, &sockets, &open)
            }
            Action::WatchClients { vip, sockets, nodes } => {
                if self.hosts[at].clients.watch(vip, &sockets, nodes, self.now) {
                    self.schedule_sample(at);
                }
            }
            Action::CallCloud { vip, call } => {
                if self.cloud.as_mut().expect("there is a cloud").call(at, vip, call, self.now) {
                    self.send_call(at, vip, call.number);
                }
            }
            Action::ListConnections(_) if self.sessions.is_some() => {}
            Action::ListConnections(vip) => {
                // All connections end at a random time.
                let list = self.now;
                let report = |remaining| {
                    let (next_hops, open, closed) = (vec![[10, 0, 0, 1].into()], Vec::new(), Vec::new());
                    Input::Connections(Connections {
                        vip,
                        list,
                        handed_over: true,
                        complete: true,
                        remaining,
                        next_hops,
                        open,
                        closed,
                    })
                };
                self.schedule_input(at, MS, report(3));
                let end = self.shortest_connection + self.rng.u64(MS..5 * SECOND);
                self.schedule_input(at, end, report(0));
            }
            Action::EndFinish(vip) => drop(self.hosts[at].finishing.remove(&vip)),
            Action::Balance { .. } | Action::Drain(_) => {}
            Action::ResetConnections { .. } => self.hosts[at].resets += 1,
            Action::AwaitConnections(_) | Action::HoldResets { .. } => {}
            Action::AwaitHttp3(_) => self.hosts[at].http3_waits += 1,
            Action::ResetClients(_) => self.hosts[at].challenges.push(self.now),
            Action::ProbeNeighbors(_) if self.hosts[at].is_cut_off || !self.hosts[at].has_neighbors => {}
            Action::ProbeNeighbors(vip) => self.schedule_input(at, 120, Input::NeighborAnswered(vec![vip])),
            Action::ResetStale { .. } | Action::CopyPackets { .. } => {}
            Action::ShareConnections(_) | Action::StoreConnections { .. } => {}
            Action::Forward { .. } | Action::ForwardHttp3(_) | Action::StopForwarding { .. } => {}
            Action::Vrrp { vip, priority } => self.send_vrrp(at, vip, priority),
            Action::ProbeGateway if self.gateway_answers && !self.hosts[at].is_cut_off => {
                self.schedule_input(at, 120, Input::GatewayAnswered)
            }
            Action::ProbeGateway => {}
        }
    }

    /// The daemon asks up to three times for a neighbor, unless it gets an answer. It does so for the gateway until that has missed once.
    fn count_arp_packets(&mut self, at: usize, action: &Action) {
        let host = &mut self.hosts[at];
        let count = match action {
            Action::ProbeNeighbors(_) if host.is_cut_off => 3,
            Action::ProbeGateway
                if !std::mem::replace(&mut host.misses_gateway, host.is_cut_off) && host.is_cut_off =>
            {
                3
            }
            Action::Announce(_) => 2,
            Action::Probe(_) | Action::ProbeHost(..) | Action::ProbeNeighbors(_) | Action::ProbeGateway => 1,
            _ => 0,
        };
        host.arp_packets.extend([self.now].repeat(count));
    }

    fn schedule_sample(&mut self, at: usize) {
        if let Some(end) = self.hosts[at].clients.sample_end() {
            self.at(end, Event::Sample(at, self.hosts[at].incarnation));
        }
    }

    fn end_sample(&mut self, at: usize) {
        let traffic = self.hosts[at].clients.end_sample(self.now);
        self.schedule_sample(at);
        if !traffic.is_empty() {
            self.feed(at, Input::Traffic(traffic));
        }
    }

    fn send_call(&mut self, at: usize, vip: VipId, number: u64) {
        self.at(self.now + cloud::LATENCY, Event::CloudCall(at, self.hosts[at].incarnation, vip, number));
    }

    fn deliver_call(&mut self, at: usize, vip: VipId, number: u64) {
        let local = self.local(at);
        let cloud = self.cloud.as_mut().expect("there is a cloud");
        let result = match cloud.deliver(at, vip, number, local, self.now) {
            Delivery::Canceled => return,
            Delivery::Lost => return self.send_call(at, vip, number),
            Delivery::TimedOut(result) => result,
            Delivery::Answered(purpose, result) => {
                if purpose == Purpose::Move && !self.serves(at, vip) {
                    let ms = self.now / MS;
                    self.violations.push(format!("A1: {ms} ms: n{at} moves {vip} without owning it"));
                }
                result
            }
        };
        self.schedule_input(at, cloud::LATENCY, Input::CloudAnswered { vip, number, result });
    }

    fn send_vrrp(&mut self, from: usize, vip: VipId, priority: u8) {
        for to in (0..self.hosts.len()).filter(|to| *to != from) {
            let advert = ReceivedAdvert {
                vip,
                source: address(from),
                hops: u8::MAX,
                multicast: true,
                version: Version::V3,
                priority,
                interval: ROUTER_INTERVAL,
                addresses: vec![ROUTER_ADDRESS.into()],
                authentic: true,
                other_checksum: None,
            };
            if self.reaches(from, to) {
                self.schedule_input(to, 120, Input::Vrrp(Box::new(advert)));
            }
        }
    }

    fn command_fence(&mut self, at: usize, command: FenceCommand) {
        match self.now < self.hosts[at].locked_until {
            true => self.hosts[at].waiting_fence_commands.push(command),
            false => self.apply(at, command),
        }
    }

    fn apply(&mut self, at: usize, command: FenceCommand) {
        match command {
            FenceCommand::Open(vip, until) => self.open(at, vip, until),
            FenceCommand::KeepAll(until) => {
                let now = self.local(at);
                let open = self.hosts[at].fence.iter().filter(|(_, end)| now < **end).map(|(vip, _)| *vip);
                let open = open.filter(|vip| !self.routers.contains(vip));
                open.collect::<Vec<_>>().into_iter().for_each(|vip| self.open(at, vip, until));
            }
            FenceCommand::Close(vip) => drop(self.hosts[at].fence.remove(&vip)),
        }
    }

    fn open(&mut self, at: usize, vip: VipId, until: Instant) {
        self.hosts[at].fence.insert(vip, until);
        let when = self.real(at, until);
        self.at(when, Event::Expire(at));
    }

    fn send(&mut self, from: usize, to: NodeId, mut message: Message) {
        if let Message::Answer(answer) = &mut message
            && self.hosts[from].reports_copies
        {
            answer.refusal = Some(Refusal::TWO_HOSTS);
        }
        let same = |at: &usize| self.id(*at) == to && self.id(*at) != self.id(from);
        for to in (0..self.hosts.len()).filter(same).collect::<Vec<_>>() {
            self.send_to_host(from, to, &message);
        }
    }

    fn send_to_host(&mut self, from: usize, to: usize, message: &Message) {
        if !self.reaches(from, to) || self.rng.u8(0..100) < self.plan.loss || (self.loses)(message) {
            return;
        }
        if self.hosts[from].is_muted || self.hosts[to].is_muted {
            return;
        }
        // The removed node gets the document that names it, and its messages are dropped.
        if self.hosts[to].dismissed.contains(&self.id(from)) {
            return self.send_document(to, self.id(from));
        }
        if self.hosts[from].dismissed.contains(&self.id(to)) {
            return;
        }
        if let (Message::Answer(_), Some(delay)) = (message, self.slow_answers) {
            let input = Input::Message { from: self.id(from), message: message.clone() };
            return self.at(self.now + delay, Event::Input(to, ANY_INCARNATION, Box::new(input)));
        }
        let copies = if self.rng.u8(0..100) < self.plan.duplicates { 2 } else { 1 };
        for _ in 0..copies {
            let delay = self.rng.u64(100..=self.plan.delay.max(200));
            let input = Input::Message { from: self.id(from), message: message.clone() };
            self.schedule_input(to, delay, input);
        }
    }

    pub fn reaches(&self, from: usize, to: usize) -> bool {
        let linked = self.hosts[from].link && self.hosts[to].link;
        let is_cut_off = self.hosts[from].is_cut_off || self.hosts[to].is_cut_off;
        linked && !is_cut_off && !self.cut.contains(&(from, to))
    }

    pub fn id(&self, at: usize) -> NodeId {
        self.hosts[at].id()
    }

    /// Returns the ID that the VIP has in the host's configuration.
    fn configured_id(&self, at: usize, vip: VipId) -> VipId {
        if self.hosts[at].has_extra_address { VipId(vip.0 + EXTRA_ADDRESS) } else { vip }
    }

    fn probe(&mut self, at: usize, vip: VipId, to: Option<MacAddr>) {
        self.hosts[at].probes += 1;
        if self.drops_probes {
            return;
        }
        if let (Some(cached), None) = (self.cached_owner, to) {
            if cached != at {
                self.schedule_input(at, 60, Input::AddressAnswered { vip, mac: mac(cached) });
            }
            return;
        }
        let address = VipId(if vip.0 >= EXTRA_ADDRESS { vip.0 - EXTRA_ADDRESS } else { vip.0 });
        for other in 0..self.hosts.len() {
            if other != at
                && to.is_none_or(|to| to == mac(other))
                && self.serves(other, address)
                && self.reaches(at, other)
                && self.reaches(other, at)
            {
                self.schedule_input(at, 120, Input::AddressAnswered { vip, mac: mac(other) });
            }
        }
    }

    fn gossip(&mut self) {
        let full: Vec<NodeId> = self.hosts.iter().filter(|host| host.is_disk_full).map(Host::id).collect();
        for at in 0..self.hosts.len() {
            self.gossip_from(at);
            self.send_sites(at);
            if std::mem::replace(&mut self.hosts[at].unwritable, full.clone()) != full {
                self.feed(at, Input::Unwritable(full.clone()));
            }
        }
        self.compare_documents();
        self.at(self.now + GOSSIP_INTERVAL, Event::Gossip);
    }

    fn gossip_from(&mut self, at: usize) {
        let Some(mut record) = self.hosts[at].record.clone().filter(|_| !self.hosts[at].paused) else {
            return;
        };
        if self.hosts[at].claims_membership {
            record.role = Role::Witness; // other nodes read the role in the certificate
        }
        let newer =
            |other: &Host| other.identity == self.hosts[at].identity && other.generation > record.generation;
        if self.hosts.iter().any(newer) {
            return;
        }
        // Gossip passes on the last record of a node even after the node has stopped.
        for to in (0..self.hosts.len()).filter(|to| *to != at) {
            let passes_on =
                |other: usize| self.hosts[other].runs() && self.reaches(at, other) && self.reaches(other, to);
            if self.reaches(at, to) || (0..self.hosts.len()).any(passes_on) {
                let delay = self.rng.u64(500..30 * MS);
                self.schedule_input(to, delay, Input::Member(Box::new(record.clone())));
            }
        }
    }

    fn expire(&mut self, at: usize) {
        let now = self.local(at);
        let gone: Vec<VipId> =
            self.hosts[at].kernel.iter().filter(|(_, until)| **until <= now).map(|(vip, _)| *vip).collect();
        for vip in gone {
            self.hosts[at].kernel.remove(&vip);
            self.feed(at, Input::AddressLost(vip));
        }
    }

    // ---- conditions that must always hold

    /// Returns the highest term under which a host owns the VIP.
    pub fn term(&self, vip: VipId) -> Option<u64> {
        let term = |at: usize| match self.hosts[at]
            .engine
            .as_ref()?
            .owner(self.configured_id(at, vip), self.local(at))
        {
            Owner::Us { term, .. } => Some(term.0),
            _ => None,
        };
        (0..self.hosts.len()).filter_map(term).max()
    }

    pub fn holders(&self, vip: VipId) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| self.serves(*at, vip)).collect()
    }

    /// Returns true if the host has the VIP's address and its fence lets the packets pass.
    fn serves(&self, at: usize, vip: VipId) -> bool {
        self.serves_id(at, self.configured_id(at, vip))
    }

    /// Like `serves`, but `vip` is the ID in the host's configuration.
    fn serves_id(&self, at: usize, vip: VipId) -> bool {
        let open = self.hosts[at].fence.get(&vip).is_some_and(|until| self.local(at) < *until);
        open && self.hosts[at].kernel.contains_key(&vip)
    }

    /// Returns true if the node may not own VIPs, by its role or by an operator's decision.
    pub fn is_witness(&self, at: usize) -> bool {
        let named = |set: &VoterSet| {
            Voters::new(node(at), Some(set.clone()), Instant::default()).is_witness(node(at))
        };
        self.hosts[at].is_witness || self.newest_voters().is_some_and(named)
    }

    /// Returns true if the node is a voter in the issuer's newest voter set.
    pub fn votes(&self, at: usize) -> bool {
        self.newest_voters().is_some_and(|set| set.contains(node(at)))
    }

    /// Returns true if the node is in hold-down after repeated failures.
    pub fn is_held_down(&self, at: usize) -> bool {
        let Some(engine) = &self.hosts[at].engine else { return false };
        let members = engine.snapshot(self.local(at)).members;
        members.iter().any(|member| member.is_self && member.hold_down_ms.is_some())
    }

    /// Returns true if a node that has left is still a voter in the issuer's voter set.
    pub fn votes_lost(&self) -> bool {
        let voters = self.newest_voters().map(|set| set.voters.clone()).unwrap_or_default();
        (0..self.hosts.len()).any(|at| self.hosts[at].left && voters.contains(&node(at)))
    }

    fn check(&mut self) {
        for vip in self.vips() {
            let holders = self.holders(vip);
            if holders.len() < 2 {
                // An address that was deleted by hand may come back within the lease.
                let is_over =
                    |since: &mut Option<Micros>| since.is_none_or(|since| self.now >= since + 500 * MS);
                if self.two_node_overlaps.get_mut(&vip).is_some_and(is_over) {
                    self.two_node_overlaps.remove(&vip);
                }
                continue;
            }
            let promised = holders.iter().any(|at| self.hosts[*at].mode == Mode::Quorum);
            // An overlap from the two-node mode must end within a lease after a node has a quorum.
            let inherited = match self.two_node_overlaps.get(&vip).copied() {
                None if promised => false,
                None | Some(None) => {
                    self.two_node_overlaps.insert(vip, promised.then_some(self.now));
                    true
                }
                Some(Some(since)) => self.now < since + 500 * MS,
            };
            if !inherited {
                self.violations.push(format!(
                    "I1: {:.3} ms: {vip} has the owners {holders:?}",
                    self.now as f64 / 1000.0
                ));
            }
        }
    }

    /// A majority has lost its state, so I2 does not hold for the terms so far.
    pub fn forget_terms(&mut self) {
        self.highest_term.clear();
    }

    /// I2: successive owners that took over with a quorum must have rising terms.
    fn check_terms(&mut self, at: usize, now: Instant) {
        for vip in self.vips() {
            let Some(engine) = &self.hosts[at].engine else { return };
            let Owner::Us { term, .. } = engine.owner(self.configured_id(at, vip), now) else { continue };
            if self.hosts[at].mode != Mode::Quorum {
                self.two_node_terms.insert((at, vip, term.0));
            }
            if self.two_node_terms.contains(&(at, vip, term.0)) {
                continue;
            }
            let (highest, by) = self.highest_term.get(&vip).copied().unwrap_or((0, at));
            if by != at && term.0 <= highest {
                self.violations
                    .push(format!("I2: n{at} owns {vip} with term {term}, but n{by} had term {highest}"));
            }
            if by == at || term.0 > highest {
                self.highest_term.insert(vip, (term.0, at));
            }
        }
    }
}
