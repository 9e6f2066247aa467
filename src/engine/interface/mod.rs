//! What goes into the engine and what comes out of it: configuration, inputs and actions.
//!
//! The engine does no I/O. Each event reaches it as an [`Input`], and each effect leaves it as an [`Action`]. If an action has a
//! result, that arrives later as another input, so the engine never waits. All of these are plain data. So a journal of the
//! configuration, the inputs and their times repeats every decision, and a simulation can take the daemon's place. Journals store
//! these types, so a new field needs a default for older journals.

pub(crate) mod checks;
pub(crate) mod cloud;
pub(crate) mod reach;
pub(crate) mod vrrp;

use crate::addresses::Verify;
use crate::hooks::StateChange;
use crate::sites::Listing;
use crate::time::{Instant, Timers};
use checks::{CheckConfig, Outcome, Track};
use cloud::{Call, CallResult};
use haclusterd_proto::cloud::Cloud;
use haclusterd_proto::cluster::{Connections, Message, VoterSet, VoterSetId};
use haclusterd_proto::control::{NodeCommand, VoterRequest};
use haclusterd_proto::history::OwnerChange;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::reach::PortTest;
use haclusterd_proto::sites::SiteReport;
use haclusterd_proto::{AddrId, ClusterId, Incarnation, MacAddr, NodeId, Priority, Role, Term, VipId};
use reach::{Attempt, PortConfig, PortTarget, Traffic};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use vrrp::{ReceivedAdvert, RouterConfig};

/// One VIP, as configured.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VipConfig {
    /// The ID, which follows from the addresses.
    pub id: VipId,
    /// The name in logs and commands.
    pub name: String,
    /// The addresses, which move together.
    pub addresses: Arc<[AddrId]>,
    /// A node with a higher priority takes the VIP over from a healthy owner.
    pub preempt: bool,
    /// Time for which a better node must have been better before it takes the VIP over.
    pub preempt_delay: Duration,
    /// Time that the service may need after its failed check has recovered. A healthy owner does not hand over to that node meanwhile.
    #[serde(default)]
    pub start_time: Duration,
    /// The service may start together with the daemon, so `start_time` also follows that start.
    #[serde(default)]
    pub starts_with_daemon: bool,
    /// Interval at which an owner announces the VIP again. Zero: never.
    pub announce_refresh: Duration,
    /// Time for which a previous owner may finish its connections. Zero: it resets them at once.
    pub finish: Duration,
    /// Time after an owner's last advert in which it may return and finish its connections. Until then, the next owner resets none.
    #[serde(default)]
    pub reset_delay: Duration,
    /// The owner balances connections among the nodes.
    pub balanced: bool,
    /// The cloud whose API moves the VIP. `None`: no API must be called.
    pub cloud: Option<Cloud>,
    /// The checks that count for it. `None`: all except roles, or none if it has a role itself.
    #[serde(default)]
    pub checks: Option<Vec<Track>>,
    /// The check that must pass on its owner. Where it does not, the node is ineligible, but not unhealthy.
    #[serde(default)]
    pub role: Option<String>,
    /// Names of the preferred nodes, the best first. This order counts more than priorities.
    #[serde(default)]
    pub prefer: Vec<String>,
    /// Names of the only nodes that may own it. Empty: all may.
    #[serde(default)]
    pub only: Vec<String>,
    /// This node's base priority for it. `None`: that of the node.
    #[serde(default)]
    pub priority: Option<u8>,
    /// Its TCP ports.
    #[serde(default)]
    pub ports: PortConfig,
    /// A `[[service]]` may get its connections, so a connection from this host need not reach the owner.
    #[serde(default)]
    pub has_service: bool,
    /// The addresses in whose subnets nodes test each other's ports.
    #[serde(default)]
    pub ips: Vec<IpAddr>,
    /// Routes move with it, so it can work on a node outside its subnet.
    #[serde(default)]
    pub has_routes: bool,
    /// The interfaces of its addresses, each with whether it is for IPv6.
    #[serde(default)]
    pub networks: BTreeSet<(String, bool)>,
    /// The only interface that [`Input::LinksDown`] can mean, if all addresses are on it.
    #[serde(default)]
    pub only_link: Option<String>,
}

impl VipConfig {
    /// The checks that count for the VIP, apart from its role. `None`: all except roles.
    pub(crate) fn tracks(&self) -> Option<&[Track]> {
        match &self.checks {
            None if self.role.is_some() => Some(&[]),
            checks => checks.as_deref(),
        }
    }
}

/// A node as a real server of a VIP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct NodeServer {
    /// The node's name.
    pub name: String,
    /// Its own address on the VIP's network.
    pub address: IpAddr,
    /// Why it gets no new connections. `None`: it does.
    pub unused: Option<String>,
}

impl VipConfig {
    /// A VIP with the default settings of the configuration file, except that connections are reset in a switchover.
    #[must_use]
    pub fn new(id: VipId, name: &str, addresses: Vec<AddrId>) -> VipConfig {
        VipConfig {
            id,
            name: name.into(),
            addresses: addresses.into(),
            preempt: true,
            preempt_delay: Duration::ZERO,
            start_time: Duration::ZERO,
            starts_with_daemon: false,
            announce_refresh: Duration::from_secs(30),
            finish: Duration::ZERO,
            reset_delay: Duration::ZERO,
            balanced: false,
            cloud: None,
            checks: None,
            role: None,
            prefer: Vec::new(),
            only: Vec::new(),
            priority: None,
            ports: PortConfig::default(),
            has_service: false,
            ips: Vec::new(),
            has_routes: false,
            networks: Default::default(),
            only_link: None,
        }
    }
}

/// All that the engine knows about its node from files.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Config {
    /// The cluster to which this node belongs.
    pub cluster: ClusterId,
    /// What this node publishes about itself. The engine fills in the fields that change, such as health and priority.
    pub record: MemberRecord,
    /// The advert interval and the lease.
    pub timers: Timers,
    /// The longest lease that an earlier incarnation of this node may have granted (V0).
    pub earlier_lease: Duration,
    /// Where this incarnation's terms begin: see [`terms::first`](crate::election::terms::first). `None`: they begin at the record's generation,
    /// and there is no [`Action::StoreTerm`].
    #[serde(default)]
    pub first_term: Option<Term>,
    /// Joining nodes become voters up to this number.
    pub voters_max: usize,
    /// `on_minority = "release"`: of two voters, neither owns a VIP without the other.
    pub strict_pair: bool,
    /// If the third voter stays away, the other two go on without a majority (F6).
    #[serde(default)]
    pub pair_fallback: bool,
    /// `yield_votes = false`: a stopping voter keeps its vote (F2).
    #[serde(default)]
    pub never_yields: bool,
    /// A member that is absent for this long is removed (F7). `None`: never.
    #[serde(default)]
    pub forget_after: Option<Duration>,
    /// Between equal nodes, the hash decides also against the owner.
    #[serde(default)]
    pub spread: bool,
    /// For how long a member must have run before a majority depends on it (F3).
    #[serde(default)]
    pub veto_after: Duration,
    /// The adverts also take a second network.
    #[serde(default)]
    pub has_second_address: bool,
    /// A gateway is configured: in two-node mode, this node takes over only while the gateway answers.
    pub gateway: bool,
    /// An operator put this node in standby before the daemon started.
    pub standby: bool,
    /// The last [`Action::StoreMoves`] of an earlier incarnation, with the times that are left now.
    #[serde(default)]
    pub moves: Vec<StoredMove>,
    /// The last [`Action::StorePorts`] of an earlier incarnation.
    #[serde(default)]
    pub known_ports: KnownPorts,
    /// The last [`Action::PublishSites`] of an earlier incarnation.
    #[serde(default)]
    pub known_sites: SiteReport,
    /// A program on this host learns of each takeover, so it may start the service.
    #[serde(default)]
    pub has_takeover_program: bool,
    /// The kernel has a fence. Then the lifetime of the addresses is only the second line of defense.
    pub fenced: bool,
    /// A node with a failed check ranks below all healthy nodes, whatever the checks' weights.
    pub strict_health: bool,
    /// `all_failed = "release"`: no node owns a VIP while the checks of all candidates fail.
    pub release_if_all_failed: bool,
    /// The VIPs that the cluster moves.
    pub vips: Vec<VipConfig>,
    /// The virtual routers (VRRP) of this node.
    pub routers: Vec<RouterConfig>,
    /// The checks of this node. Without checks, it always counts as healthy.
    pub checks: Vec<CheckConfig>,
}

/// What has happened, for [`crate::Engine::handle`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Input {
    /// The time of [`crate::Engine::deadline`] has come.
    Deadline,
    /// A message from another node.
    Message {
        /// The sender, according to its key.
        from: NodeId,
        /// What it has sent.
        message: Message,
    },
    /// There is a new connection to that node. The role is that in the cluster document.
    Connected(NodeId, Role),
    /// The record that a member published. The daemon has verified its signature.
    Member(Box<MemberRecord>),
    /// The result of one run of a check.
    Check {
        /// The check's name.
        name: String,
        /// The part of the check that was run. Empty if the check has only one.
        part: String,
        /// The result.
        outcome: Outcome,
    },
    /// The state of the VIPs' interfaces: the hardware address, or why the interface cannot be used.
    Interfaces(Vec<(VipId, Result<MacAddr, String>)>),
    /// The next [`Input::Reconfigure`] removes these VIPs or changes their interface or addresses. With the reason for each.
    Displaced(Vec<(VipId, String)>),
    /// The result of [`Action::Install`].
    Installed(Vec<(VipId, Result<(), String>)>),
    /// The result of [`Action::Remove`].
    Removed(Vec<(VipId, Result<(), String>)>),
    /// The kernel did not remove an address of these VIPs, but the fence drops their packets.
    Silenced(Vec<VipId>),
    /// The connections of a VIP on this host, after [`Action::ShareConnections`] or [`Action::Finish`]. After the latter, there is a report
    /// at least once a second.
    Connections(Connections),
    /// Whether clients use HTTP/3 on a VIP that this host finishes. It comes before the report of the connections. At first, none do.
    Http3 {
        /// The VIP.
        vip: VipId,
        /// A packet of such a connection has arrived lately.
        is_active: bool,
    },
    /// Another program removed an address of the VIP.
    AddressLost(VipId),
    /// This host has an address of the VIP that haclusterd did not add.
    UnmanagedAddress {
        /// The VIP that has this address.
        vip: VipId,
        /// The address and its interface, in the syntax of `ip address del`. `None`: it was removed.
        place: Option<String>,
    },
    /// All MAC addresses from which this host may answer for its addresses.
    Macs(Vec<MacAddr>),
    /// Where programs listen on ports that a VIP could have. A socket for both families counts as two.
    Sockets(Vec<SocketAddr>),
    /// Where the `http` blocks of the checked nginx listen.
    NginxSockets(Vec<SocketAddr>),
    /// What is known about the sites of this host's nginx.
    Listed(Listing),
    /// The versions of the files that this host shares.
    Files(haclusterd_proto::sites::FileVersions),
    /// The state of the files that this host shares. `None`: it shares none.
    Sharing(Option<haclusterd_proto::sites::Sharing>),
    /// The last [`Action::PublishSites`] of another node.
    Sites(NodeId, Arc<SiteReport>),
    /// The VIPs for which this host is ready as a real server, with its own addresses on their networks.
    RealServers(Vec<(VipId, IpAddr)>),
    /// The result of [`Action::CallCloud`].
    CloudAnswered {
        /// The VIP.
        vip: VipId,
        /// Number of the call.
        number: u64,
        /// What the call has shown.
        result: CallResult,
    },
    /// The result of [`Action::TryVip`].
    Tried {
        /// The VIP of another node.
        vip: VipId,
        /// Whether the VIP answered.
        attempt: Attempt,
        /// Its sockets that have accepted a connection.
        #[serde(default)]
        accepted: Vec<SocketAddr>,
    },
    /// This host's own address in each subnet of the VIPs, with the prefix length.
    Subnets(Vec<(IpAddr, u8)>),
    /// The result of [`Action::TestPorts`].
    PortsTested {
        /// This host's address in the subnet.
        from: IpAddr,
        /// The results. `None`: no host in the subnet answered, so this node may be cut off.
        tests: Option<Vec<PortTest>>,
    },
    /// No host has answered [`Action::TestPorts`] from this address, but a packet for this host has arrived on its interface,
    /// or the daemon could not listen for one.
    PacketArrived(IpAddr),
    /// What has happened lately at the VIPs of [`Action::WatchClients`].
    Traffic(Vec<(VipId, Traffic)>),
    /// All VIPs and virtual routers that need a further interface that cannot be used, each with the reason.
    LinksDown(Vec<(VipId, String)>),
    /// Another host answered an ARP probe for the VIP or announced it.
    AddressAnswered {
        /// The VIP for which it answered.
        vip: VipId,
        /// The hardware address of that host.
        mac: MacAddr,
    },
    /// Like [`Input::AddressAnswered`], but the host answers for any address. That also holds for its earlier answers.
    ProxyAnswered {
        /// The VIP for which it answered.
        vip: VipId,
        /// The hardware address of that host.
        mac: MacAddr,
    },
    /// The gateway answered [`Action::ProbeGateway`].
    GatewayAnswered,
    /// A host on the network of these VIPs answered [`Action::ProbeNeighbors`].
    NeighborAnswered(Vec<VipId>),
    /// `true`: the kernel has not renewed the fence within [`Timers::fence_patience`]. `false`: it renews the fence again.
    FenceLate(bool),
    /// An advert for one of this node's virtual routers.
    Vrrp(Box<ReceivedAdvert>),
    /// The interface of a virtual router has a new address, or none.
    Primary {
        /// The virtual router.
        vip: VipId,
        /// The source address of its adverts. `None`: its interface has no address, so it cannot send any.
        address: Option<IpAddr>,
    },
    /// The names of all nodes in the cluster document, in the order in which they joined.
    Names(Vec<(NodeId, String)>),
    /// The witnesses that have joined lately, and so get a vote (F4).
    NewWitnesses(Vec<NodeId>),
    /// The nodes that report that they cannot store the cluster document (F2, F3).
    Unwritable(Vec<NodeId>),
    /// The voter set of a new version of the cluster document, which the daemon has verified. Also the result of
    /// [`Action::ProposeVoters`].
    Voters(VoterSet),
    /// The voters that do not vote about the cluster document, because they were restored from a backup (D3).
    Abstaining(Vec<NodeId>),
    /// The configuration was reloaded.
    Reconfigure(Box<Config>),
    /// An operator's request that [`crate::Engine::validate_voter_request`] has accepted.
    ChangeVoters(VoterRequest),
    /// An operator's command that [`crate::Engine::validate_command`] has accepted.
    NodeCommand(NodeCommand),
    /// The host at this address uses this node's key.
    Clone(String),
    /// Hand over all VIPs, then exit.
    Shutdown {
        /// Also leave the cluster for good.
        leave: bool,
    },
    /// Exit at once and leave the VIPs in the kernel for the next incarnation (graceful restart). If the lease is too short for that,
    /// this is the same as `Shutdown` without `leave`.
    Restart,
    /// Hand the VIPs over as for `Shutdown`, which is about to follow. If it does not, the node takes VIPs again after two minutes.
    HandOver,
    /// The engine is called more than [`Timers::lateness`] too late. This comes before all inputs that have waited.
    Stalled {
        /// How much too late.
        length: Duration,
        /// The daemon worked, or waited for the kernel. False: it got no processor, or the whole host stood still.
        is_busy: bool,
    },
    /// A port has accepted [`Action::ProbePorts`].
    PortAccepted(VipId),
    /// An operator has given this command, and it is about to be validated. If it moves VIPs, their next owners are tested first.
    Prepare(NodeCommand),
    /// The members that run, but whose connections are refused because their release is too old. This replaces the previous set.
    TooOld(BTreeSet<NodeId>),
    /// The level of the newest connection to that node. It follows [`Input::Connected`]. Without it, the node has all levels.
    Level(NodeId, haclusterd_proto::Level),
}

/// The ports of the VIPs that have some, but no key `ports`.
pub type KnownPorts = BTreeMap<VipId, BTreeSet<u16>>;

/// An operator's last `move` of a VIP, if it has named this node, has overruled hosts, or other nodes may have missed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMove {
    /// The VIP.
    pub vip: VipId,
    /// The node that the command has named. `None`: it has ended a move.
    pub to: Option<NodeId>,
    /// The time that is left of a move to this node. `None`: it has no limit.
    pub rest: Option<Duration>,
    /// The members that may have missed the command.
    pub unaware: Vec<NodeId>,
    /// The hosts that a forced move has overruled.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overruled: Vec<MacAddr>,
}

/// What the daemon must do. [`crate::Engine`] lists the actions that have a result.
#[must_use = "the actions must be carried out in their order"]
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum Action {
    /// Send a message to another node. It may be lost.
    Send {
        /// The receiver.
        to: NodeId,
        /// What to send.
        message: Message,
    },
    /// Add the VIP's addresses, or extend their lifetime if they exist.
    Install {
        /// The VIP.
        vip: VipId,
        /// From this time on, the fence must drop the VIP's packets, and the kernel must remove the addresses by itself.
        until: Instant,
        /// The kernel may keep the addresses for this much longer. The fence ends at `until` in any case.
        slack: Duration,
        /// The term in which this node owns the VIP. Zero for a virtual router.
        term: Term,
    },
    /// Let the fence pass the packets of each VIP until the given time.
    Extend(Vec<(VipId, Instant)>),
    /// The same for all VIPs that the fence lets pass now, except those of virtual routers.
    ExtendAll(Instant),
    /// Accept no new connections to this VIP: its addresses are about to be removed.
    Quiesce(VipId),
    /// This node does not own these VIPs. If this host has one of their addresses, the fence must drop its packets.
    Guard(Vec<VipId>),
    /// Remove the VIP's addresses.
    Remove(VipId),
    /// Like `Remove`, but this host continues to serve the VIP's connections until the given time. It takes no new connections, and does not
    /// answer for the addresses.
    Finish {
        /// The VIP.
        vip: VipId,
        /// From this time on, the fence must drop the connections' packets.
        until: Instant,
    },
    /// Like `Finish`, for connections whose addresses were already removed. First set the fence, and then add the addresses, only to `lo`.
    FinishKept {
        /// The VIP.
        vip: VipId,
        /// From this time on, the fence must drop the connections' packets.
        until: Instant,
    },
    /// Report the connections of the VIP, which this node owns, beginning with all. Another owner needs them if this host fails.
    ShareConnections(VipId),
    /// Until `EndFinish`, reset the connections of this kind, which this host finishes in vain.
    ResetStale {
        /// The VIP.
        vip: VipId,
        /// The kind. `None`: reset those of the earlier kinds no longer, because the service has recovered.
        which: Option<Stale>,
    },
    /// Also send the VIP's packets to its previous owner, which has not listed its connections yet.
    CopyPackets {
        /// The VIP.
        vip: VipId,
        /// The addresses of the previous owner.
        to: Vec<IpAddr>,
        /// When this host stops sending the packets there.
        until: Instant,
    },
    /// Keep these connections of another node's VIP, in case that node fails.
    StoreConnections {
        /// The owner.
        owner: NodeId,
        /// The changes since its last message.
        connections: Connections,
    },
    /// This host has the VIP's addresses now: have the clients of the stored connections notice that their server is gone, unless a
    /// node has reported that it finishes them. This can come some seconds after [`Action::ShareConnections`].
    ResetClients(VipId),
    /// Whenever this node owns the VIP, balance its connections among these servers.
    Balance {
        /// The VIP.
        vip: VipId,
        /// All nodes that may have connections.
        servers: Vec<NodeServer>,
        /// The connections that this node has as a real server are listed and reset together with its other ones.
        draining: bool,
    },
    /// Report the connections that this node has as a real server of the VIP, until [`Action::EndFinish`].
    Drain(VipId),
    /// Let this host continue to serve the connections of all VIPs for which there was a `Finish`, until then.
    ExtendFinish(Instant),
    /// Report all connections that this host finishes for the VIP, as a new list.
    ListConnections(VipId),
    /// Reset all connections of the VIP, also if its addresses are already removed.
    ResetConnections {
        /// The VIP.
        vip: VipId,
        /// If that takes long, the fence may let the resets pass until then. `None`: the fence stays as it is.
        until: Option<Instant>,
    },
    /// Stop finishing connections of the VIP: remove its addresses completely.
    EndFinish(VipId),
    /// This node takes the VIP over from a node that may finish connections. Until the list of them is complete, this host must not
    /// reset connections that it does not know, for one second at most.
    AwaitConnections(VipId),
    /// Like `AwaitConnections`, but until this time, which replaces an earlier one. A previous owner may return and finish its connections.
    HoldResets {
        /// The VIP.
        vip: VipId,
        /// From this time on, this host resets the connections that it does not know.
        until: Instant,
    },
    /// Forward the packets of these connections to the node that finishes them.
    Forward {
        /// The node that finishes them.
        to: NodeId,
        /// The changes since the last message of the same node.
        connections: Connections,
    },
    /// Forward the packets of all HTTP/3 connections that this host has not accepted itself. Without next hops, stop that.
    ForwardHttp3(haclusterd_proto::cluster::Http3),
    /// This node takes the VIP over from a node that may finish HTTP/3. Drop the packets of unknown connections until they are
    /// forwarded, for one second at most.
    AwaitHttp3(VipId),
    /// Stop forwarding packets of the VIP to this node.
    StopForwarding {
        /// The VIP.
        vip: VipId,
        /// The node that no longer finishes connections.
        to: NodeId,
    },
    /// Begin a call to the VIP's cloud, or change the end of the call that is under way.
    CallCloud {
        /// The VIP.
        vip: VipId,
        /// The call.
        call: Call,
    },
    /// Send gratuitous ARP or unsolicited neighbor advertisements for the VIP.
    Announce(VipId),
    /// Like [`Action::Announce`], but it can wait until the network has room for it.
    AnnounceAgain(VipId),
    /// Ask individual neighbors whether they know where the VIP is.
    Verify {
        /// The VIP, which this node owns.
        vip: VipId,
        /// Begin, continue or end it.
        what: Verify,
    },
    /// Send an ARP probe or neighbor solicitation for the VIP, to learn which hosts answer for it.
    Probe(VipId),
    /// Like [`Action::Probe`], but sent only to this MAC address.
    ProbeHost(VipId, MacAddr),
    /// Test these ports of the VIP, because the switch may drop probes.
    ProbePorts(VipId, BTreeSet<u16>),
    /// Connect to another node's VIP as a client does. If that fails, connect to these members, to learn whether this node's own
    /// network works.
    TryVip {
        /// The VIP.
        vip: VipId,
        /// The sockets on which the owner's service accepts connections. Empty: only ask by ARP.
        sockets: Vec<SocketAddr>,
        /// The other members and their addresses.
        members: Vec<(NodeId, IpAddr)>,
        /// The VIP's sockets that must accept. Of the others, one is enough.
        open: Vec<SocketAddr>,
        /// Connect to these addresses of the owner instead, because it would balance a connection to the VIP.
        instead: Vec<IpAddr>,
    },
    /// Connect to the own addresses of other nodes in one subnet.
    TestPorts {
        /// This host's address in the subnet.
        from: IpAddr,
        /// The nodes.
        targets: Vec<PortTarget>,
    },
    /// Report whether this host answers the connections to its VIP, until the next such action.
    WatchClients {
        /// The VIP.
        vip: VipId,
        /// Its addresses and ports. 0.0.0.0 is any address of this host. Empty: no longer watch the VIP.
        sockets: Vec<SocketAddr>,
        /// The addresses of all nodes, which are no clients.
        nodes: Arc<[IpAddr]>,
    },
    /// Send an ARP probe or neighbor solicitation to the gateway.
    ProbeGateway,
    /// Find out whether any host on the VIP's network answers this one.
    ProbeNeighbors(VipId),
    /// Send an advert of a virtual router.
    Vrrp {
        /// The virtual router.
        vip: VipId,
        /// The priority in the advert. 0: this node is no longer the master.
        priority: u8,
    },
    /// Publish this node's record to all members.
    Publish(Box<MemberRecord>),
    /// Propose that the next version of the cluster document has this voter set. It can fail, and is then repeated.
    ProposeVoters(VoterSet),
    /// No longer propose that voter set.
    WithdrawVoters,
    /// That node has an older voter set: send it the cluster document.
    SendDocument(NodeId),
    /// These nodes were removed from the cluster: close their connections. If one of them connects again, tell it so.
    Dismiss(Vec<NodeId>),
    /// Save what the next incarnation needs for a graceful restart.
    SaveState(Box<SavedState>),
    /// Store this ceiling, at which the terms of the next incarnation begin.
    StoreTerm(Term),
    /// Store these moves instead of all earlier ones.
    StoreMoves(Vec<StoredMove>),
    /// Read the listeners now, and report them even if they have not changed.
    ReadSockets,
    /// Store these ports instead of all earlier ones.
    StorePorts(KnownPorts),
    /// Store this report, and send it to all members, also to those that connect later.
    PublishSites(Arc<SiteReport>),
    /// Run the hooks for this change.
    Notify(Box<StateChange>),
    /// Add this to the history, with the present time.
    Record(Box<OwnerChange>),
    /// Write this to the log.
    Log(Event),
    /// Exit: this node owns nothing any longer, or the next incarnation resumes what it owns.
    Exit,
}

/// What an incarnation saves for the next one. It may be out of date, so it only counts where the voters and the kernel confirm it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedState {
    /// The incarnation that saved this.
    pub incarnation: Incarnation,
    /// The voter set that it acted by. Nothing is resumed under another one (R4).
    pub voters: VoterSetId,
    /// Its session at each voter.
    pub sessions: Vec<(NodeId, u64)>,
    /// The VIPs that it owned, with their terms. For a virtual router, the term is zero.
    pub held: Vec<(VipId, Term)>,
}

/// A log message, which `haclusterd status` and `haclusterd events` also show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Event {
    /// An operator should look at it.
    pub warning: bool,
    /// The message, without a final period.
    pub text: String,
}

impl Config {
    /// The daemon's [`Config::veto_after`]. A host that has just booted is the most likely one to fail.
    pub const VETO_AFTER: Duration = Duration::from_secs(10);

    /// The defaults of the configuration file, without any VIP, virtual router or check.
    #[must_use]
    pub fn new(cluster: ClusterId, record: MemberRecord, timers: Timers) -> Config {
        Config {
            cluster,
            record,
            timers,
            earlier_lease: Duration::ZERO,
            first_term: None,
            voters_max: 3,
            strict_pair: false,
            pair_fallback: false,
            never_yields: false,
            forget_after: None,
            spread: false,
            veto_after: Config::VETO_AFTER,
            has_second_address: false,
            gateway: false,
            standby: false,
            moves: Vec::new(),
            known_ports: KnownPorts::new(),
            known_sites: SiteReport::default(),
            has_takeover_program: false,
            fenced: true,
            strict_health: true,
            release_if_all_failed: false,
            vips: Vec::new(),
            routers: Vec::new(),
            checks: Vec::new(),
        }
    }

    /// The configured priority of this node, before its checks change it.
    #[must_use]
    pub(crate) fn base(&self) -> Priority {
        Priority(self.record.base_priority)
    }
}

/// A kind of connection that is better reset now than at the end of the time for finishing it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Stale {
    /// The service has not read the client's request.
    Unread,
    /// The service has answered the last request.
    Idle,
}
