//! Three hosts, their kernels and the network between them. Everything that can happen next is a [`Step`].
//!
//! Time passes in ticks of one advert interval. All other steps take no time. Packets arrive in order, except those
//! that are held back: they may arrive at any later time, or never. A [`Budget`] limits the number of faults. When it
//! is used up, only one sequence of steps remains.

use crate::mutation::{AdvertHistory, Mutation};
use crate::words::{Numbering, StateEncoder, holder};
use haclusterd_engine::health::{CheckConfig, Outcome};
use haclusterd_engine::restart::{ResumeState, SavedState};
use haclusterd_engine::time::{Instant, Timers};
use haclusterd_engine::{Action, Config, Engine, Input, VipConfig};
use haclusterd_proto::cluster::{Connections, Grant, Message, Step as VoterStep, VoterSet};
use haclusterd_proto::control::VoterRequest;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{AddrId, ClusterId, Incarnation, MacAddr, NodeId, Role, VipId};
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

pub const TICK: Duration = Duration::from_millis(50);
/// Six ticks: an owner serves for five ticks after its last renewal, and voters forget the grant at the sixth one.
pub const TIMERS: Timers = Timers { advert: TICK, lease: Duration::from_millis(300) };
const CLUSTER: ClusterId = ClusterId([7; 16]);
pub const VIP: VipId = VipId(1000);
/// Number of hosts. A and B may own the VIP, and W is a witness. All three vote.
pub const HOSTS: usize = 3;
pub const WITNESS: usize = 2;
/// Number of further members in a cluster with a spare member. They are down, and only make the cluster large enough.
const ABSENT_MEMBERS: usize = 10;
/// A host finishes connections for at most this long. Longer times only add states that differ in nothing else.
const FINISH: Duration = TICK.saturating_mul(8);
/// The entry in a step's log for [`Action::FinishKept`].
pub const FINISHES_KEPT: &str = "finishes kept connections";
/// Maximum number of packets that wait for a paused host, because a socket's buffer is limited.
const MAX_WAITING: usize = 8;

/// Maximum number of faults of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub struct Budget {
    /// Packets that are held back.
    pub late: u16,
    /// Packets that arrive twice.
    pub twice: u16,
    /// Directed links that are cut.
    pub cuts: u8,
    pub pauses: u8,
    pub restarts: u8,
    /// Hosts whose nginx dies.
    pub deaths: u8,
    /// Requests of operators to change the voters.
    pub changes: u8,
    /// Recoveries. The hosts that they declare lost can return later.
    pub recoveries: u8,
    /// Hosts act by a voter set before they have stored it, so a restart can take them back to an earlier one (D5).
    pub slow_disks: bool,
    /// Clean stops. A restart brings a stopped host back.
    pub stops: u8,
}

/// The state in which the search begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// A owns the VIP.
    Owned,
    /// The VIP has no owner, because nginx does not run anywhere yet.
    Free,
    /// A owns the VIP, and W is the only voter.
    WitnessVotes,
    /// Like [`Start::WitnessVotes`], but B has received nothing for a lease. So it can recover while A's lease lasts.
    CutOff,
    /// A owns the VIP, and W is stopped. B has begun to stop, and is about to yield its vote.
    Yielding,
    /// A owns the VIP, and needs the grants of both voters, itself and W. B is a spare member while its nginx is dead.
    SpareMember,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub start: Start,
    pub budget: Budget,
    pub mutation: Option<Mutation>,
    /// Hosts finish their connections after a switchover, and on their return after a failover.
    pub finish: bool,
    /// For random walks, which must continue even if they reach the same state again.
    pub walk: bool,
    pub forget_after: Option<Duration>,
}

impl Plan {
    pub fn may_change_voters(&self) -> bool {
        let Budget { changes, recoveries, stops, .. } = self.budget;
        changes > 0 || recoveries > 0 || stops > 0 || self.forget_after.is_some()
    }
}

/// The configuration that all hosts share.
#[derive(Clone, Copy)]
struct Settings {
    voters_max: usize,
    strict_pair: bool,
    forget_after: Option<Duration>,
    /// How long hosts may finish connections.
    finish: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A tick passes. Daemons that are not paused do what is due.
    Tick,
    /// The next packet arrives.
    Arrives,
    /// The next packet arrives, and a copy of it is held back.
    ArrivesTwice,
    /// The next packet is held back.
    HeldBack,
    /// A packet that was held back arrives.
    ArrivesLate(usize),
    /// A voter set that a host has proposed is decided.
    Decided(usize),
    /// A host learns the newest voter set.
    Learns(usize),
    /// A slow disk has stored the voter set that its host acts by.
    Stores(usize),
    /// The connections that a host finishes have ended.
    ConnectionsEnd(usize),
    Fault(Fault),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// All packets from the first host to the second are lost.
    Cut(usize, usize),
    Reconnect(usize, usize),
    /// SIGSTOP: the daemon does not run, and its input waits.
    Pause(usize),
    Continue(usize),
    /// SIGKILL and a new start. The new incarnation resumes what the kernel still serves. Everything else that the
    /// daemon knew is lost.
    Restart(usize),
    /// SIGTERM.
    Stop(usize),
    NginxDies(usize),
    NginxRuns(usize),
    /// An operator on the first host adds the second one to the voters, or removes it.
    ChangeVoters(usize, usize),
    /// An operator powers off all other voters, and makes this host the only one.
    Recover(usize),
    /// A host that was declared lost starts again, where it reaches the cluster.
    Return(usize),
}

#[derive(Clone, Debug)]
pub struct Packet {
    pub from: usize,
    pub to: usize,
    /// When this advert, or the advert that this packet answers, was sent.
    pub asked: Instant,
    pub message: Arc<Message>,
}

#[derive(Clone, Debug)]
pub struct Host {
    pub engine: Engine,
    pub paused: bool,
    /// It is powered off, and so also paused.
    is_lost: bool,
    /// Its daemon has ended, and so it is also paused.
    has_exited: bool,
    waiting: Vec<Packet>,
    /// Until when the kernel passes the VIP's packets. `None`: the host does not serve the VIP.
    pub serves_until: Option<Instant>,
    /// Until when the kernel passes the packets of connections that the host finishes. `None`: it finishes none.
    finishes_until: Option<Instant>,
    /// Some of these connections are still open.
    has_connections: bool,
    /// For each other voter, when the last advert was sent that it has accepted.
    accepted: [Instant; HOSTS],
    /// State for the next incarnation.
    saved_state: Option<SavedState>,
    pub nginx: bool,
    /// Its last advert to a voter was that of a spare member.
    pub is_spare: bool,
    incarnation: u64,
    /// The voter set that it acts by.
    voters: Arc<VoterSet>,
    /// With slow disks: the voter set on its disk if it differs from the one in use, and when it may accept the next one.
    stored_voters: Option<Arc<VoterSet>>,
    settled_at: Option<Instant>,
    /// Only used to remove rules.
    adverts: AdvertHistory,
}

#[derive(Clone)]
pub struct World {
    pub now: Instant,
    pub hosts: [Arc<Host>; HOSTS],
    /// Packets on their way, in order.
    pub in_flight: VecDeque<Packet>,
    pub held_back: Vec<Packet>,
    /// `cut[from][to]`: whether this directed link is cut.
    cut: [[bool; HOSTS]; HOSTS],
    pub left: Budget,
    settings: Settings,
    /// W requests nothing, so its adverts only matter for the choice of the voters. Otherwise, they only add states.
    pub has_witness_adverts: bool,
    /// Number of members, including absent ones.
    members: usize,
    /// The newest voter set that was decided.
    voters: Arc<VoterSet>,
    /// Voter sets that hosts have proposed.
    proposals: Vec<Arc<VoterSet>>,
    /// The host on which an operator has requested a recovery that is not decided yet.
    recovering: Option<usize>,
    pub mutation: Option<Mutation>,
    walk_steps: Option<u32>,
    /// Log messages of the last step: (host, text).
    pub logged: Vec<(usize, String)>,
}

pub fn node(at: usize) -> NodeId {
    NodeId([u8::try_from(at).unwrap() + 1; 16])
}

fn record(at: usize, incarnation: u64) -> MemberRecord {
    let addr = ([10, 0, 0, 1 + u8::try_from(at).unwrap()], 7946).into();
    let incarnation = Incarnation(u128::from(incarnation) << 64 | at as u128);
    let name = ["A", "B", "W"].get(at).map_or_else(|| format!("absent{at}"), ToString::to_string);
    MemberRecord {
        role: if at == WITNESS { Role::Witness } else { Role::Member },
        base_priority: if at == 0 { 150 } else { 100 },
        config_digest: 1,
        version: env!("CARGO_PKG_VERSION").into(),
        ..MemberRecord::new(node(at), name, addr, incarnation)
    }
}

fn engine(
    at: usize,
    incarnation: u64,
    timers: Timers,
    voters: &VoterSet,
    settings: Settings,
    now: Instant,
) -> Engine {
    let vip = VipConfig {
        // With no delay, the second owner would be gone before the check.
        preempt_delay: TICK,
        announce_refresh: Duration::ZERO,
        finish: settings.finish,
        reset_delay: settings.finish * 2,
        ..VipConfig::new(VIP, "vip", vec![AddrId(1)])
    };
    let check = CheckConfig::new("nginx", 1, 1, 0);
    let config = Config {
        cluster: CLUSTER,
        record: record(at, incarnation),
        timers,
        earlier_lease: Duration::ZERO,
        first_term: None,
        voters_max: settings.voters_max,
        strict_pair: settings.strict_pair,
        pair_fallback: false,
        never_yields: false,
        forget_after: settings.forget_after,
        spread: false,
        // No walk is long enough for the real time, and the proof holds for any.
        veto_after: Duration::ZERO,
        has_second_address: false,
        gateway: false,
        standby: false,
        moves: Vec::new(),
        known_ports: Default::default(),
        known_sites: Default::default(),
        has_takeover_program: false,
        fenced: true,
        strict_health: true,
        // So that a search can begin without an owner: without nginx, no node owns the VIP.
        release_if_all_failed: true,
        vips: vec![vip],
        routers: Vec::new(),
        checks: if at == WITNESS { Vec::new() } else { vec![check] },
    };
    Engine::new(config, Some(voters.clone()), now)
}

impl World {
    /// All daemons run and have a session with every voter, and the voters grant VIPs again after their start.
    pub fn new(plan: &Plan) -> World {
        let now = Instant::from_micros(1_000_000_000);
        let has_spare = plan.start == Start::SpareMember;
        let voters: &[usize] = match plan.start {
            Start::Owned | Start::Free | Start::Yielding => &[0, 1, WITNESS],
            Start::WitnessVotes | Start::CutOff => &[WITNESS],
            Start::SpareMember => &[0, WITNESS],
        };
        let settings = Settings {
            voters_max: voters.len(),
            // Commands and recoveries can leave two voters without a majority. For those, the proof assumes that a node
            // that cannot be reached is off, and cuts break that assumption.
            strict_pair: plan.budget.changes > 0 || plan.budget.recoveries > 0 || has_spare,
            forget_after: plan.forget_after,
            finish: if plan.finish { FINISH } else { Duration::ZERO },
        };
        let voters = Arc::new(VoterSet {
            voters: voters.iter().copied().map(node).collect(),
            strict: settings.strict_pair,
            ..VoterSet::first(CLUSTER, node(0))
        });
        let host = |at| {
            Arc::new(Host {
                engine: engine(at, 1, Mutation::timers(plan.mutation, at), &voters, settings, now),
                paused: false,
                is_lost: false,
                has_exited: false,
                waiting: Vec::new(),
                serves_until: None,
                finishes_until: None,
                has_connections: false,
                accepted: [now; HOSTS],
                saved_state: None,
                nginx: plan.start != Start::Free && !(has_spare && at == 1),
                is_spare: false,
                incarnation: 1,
                voters: voters.clone(),
                stored_voters: None,
                settled_at: None,
                adverts: AdvertHistory::default(),
            })
        };
        let mut world = World {
            now,
            hosts: [host(0), host(1), host(WITNESS)],
            in_flight: VecDeque::new(),
            held_back: Vec::new(),
            cut: Default::default(),
            left: plan.budget,
            settings,
            has_witness_adverts: plan.may_change_voters(),
            members: if has_spare { HOSTS + ABSENT_MEMBERS } else { HOSTS },
            voters: voters.clone(),
            proposals: Vec::new(),
            recovering: None,
            mutation: None,
            walk_steps: plan.walk.then_some(0),
            logged: Vec::new(),
        };
        (0..HOSTS).for_each(|at| world.send_first_inputs(at));
        world.run_without_faults(40);
        if plan.forget_after.is_some() {
            world.note_intended_size();
        }
        if plan.start == Start::Yielding {
            world.inject(Fault::Stop(WITNESS));
            world.run_without_faults(20);
            world.inject(Fault::Stop(1));
            world.run_without_faults(7);
        }
        if plan.start == Start::CutOff {
            world.inject(Fault::Cut(0, 1));
            world.inject(Fault::Cut(WITNESS, 1));
            world.run_without_faults(8);
        }
        world.mutation = plan.mutation;
        world
    }

    /// F7: the first version after the key was set notes that the cluster is not meant as a pair.
    fn note_intended_size(&mut self) {
        self.decide(0);
        for at in 0..HOSTS {
            self.learn(at);
            self.host(at).stored_voters = None;
        }

        self.run_without_faults(15);
        assert!(self.proposals.is_empty() && !(0..HOSTS).any(|at| self.is_forgotten(at)));
    }

    fn run_without_faults(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.tick();
            while !self.in_flight.is_empty() {
                self.arrive(false);
            }
        }
    }

    /// Lists the steps that are possible now.
    pub fn steps(&self, steps: &mut Vec<Step>) {
        match self.in_flight.is_empty() {
            true => steps.push(Step::Tick),
            false => {
                steps.push(Step::Arrives);
                steps.extend((self.left.twice > 0).then_some(Step::ArrivesTwice));
                steps.extend((self.left.late > 0).then_some(Step::HeldBack));
            }
        }
        // A fault of another host may as well happen when that host acts next. This avoids equivalent states.
        let acts = |at: usize| self.in_flight.front().is_none_or(|packet| packet.to == at);
        let late = self.held_back.iter().enumerate().filter(|(_, p)| acts(p.to) && !self.hosts[p.to].paused);
        steps.extend(late.map(|(at, _)| Step::ArrivesLate(at)));
        steps.extend((0..self.proposals.len()).filter(|_| self.can_decide()).map(Step::Decided));
        steps.extend((0..HOSTS).filter(|at| self.hosts[*at].stored_voters.is_some()).map(Step::Stores));
        let learns =
            |at: &usize| acts(*at) && !self.hosts[*at].paused && self.hosts[*at].voters != self.voters;
        steps.extend((0..HOSTS).filter(learns).map(Step::Learns));
        let ends = |at: &usize| acts(*at) && !self.hosts[*at].paused && self.hosts[*at].has_connections;
        steps.extend((0..HOSTS).filter(ends).map(Step::ConnectionsEnd));
        let mut faults = Vec::new();
        for at in (0..HOSTS).filter(|at| acts(*at)) {
            self.faults(at, &mut faults);
        }
        steps.extend(faults.into_iter().map(Step::Fault));
    }

    fn faults(&self, at: usize, faults: &mut Vec<Fault>) {
        let (host, left) = (&self.hosts[at], &self.left);
        if host.is_lost {
            return faults.extend((self.recovering.is_none()).then_some(Fault::Return(at)));
        }
        faults.extend((left.restarts > 0).then_some(Fault::Restart(at)));
        if host.paused {
            return faults.extend((!host.has_exited).then_some(Fault::Continue(at)));
        }
        faults.extend((left.stops > 0 && !host.engine.is_stopping()).then_some(Fault::Stop(at)));
        faults.extend((left.pauses > 0).then_some(Fault::Pause(at)));
        if at != WITNESS {
            match host.nginx {
                true => faults.extend((left.deaths > 0).then_some(Fault::NginxDies(at))),
                false => faults.push(Fault::NginxRuns(at)),
            }
        }
        faults.extend((left.recoveries > 0 && self.recovering.is_none()).then_some(Fault::Recover(at)));
        if left.changes > 0 {
            faults.extend((0..HOSTS).map(|voter| Fault::ChangeVoters(at, voter)));
        }
        for to in (0..HOSTS).filter(|to| *to != at) {
            match self.cut[at][to] {
                true => faults.push(Fault::Reconnect(at, to)),
                false => faults.extend((left.cuts > 0).then_some(Fault::Cut(at, to))),
            }
        }
    }

    pub fn perform(&mut self, step: &Step) {
        self.logged.clear();
        self.walk_steps = self.walk_steps.map(|steps| steps + 1);
        match step {
            Step::Tick => self.tick(),
            Step::Arrives => self.arrive(false),
            Step::ArrivesTwice => {
                self.left.twice -= 1;
                self.arrive(true);
            }
            Step::HeldBack => {
                self.left.late -= 1;
                let packet = self.in_flight.pop_front().unwrap();
                self.hold(packet);
            }
            Step::ArrivesLate(at) => {
                let packet = self.held_back.remove(*at);
                self.deliver(packet);
            }
            Step::Decided(at) => self.decide(*at),
            Step::Learns(at) => self.learn(*at),
            Step::Stores(at) => self.host(*at).stored_voters = None,
            Step::ConnectionsEnd(at) => {
                self.host(*at).has_connections = false;
                self.feed(*at, Input::Connections(self.connections(*at)));
            }
            Step::Fault(fault) => self.inject(*fault),
        }
    }

    /// D1 and D5: with slow disks, a majority must have stored the present voter set, and have had it for a lease.
    fn can_decide(&self) -> bool {
        let accepts = |at: &usize| {
            let host = &self.hosts[*at];
            let is_settled = host.stored_voters.is_none() && host.settled_at.is_none_or(|at| at <= self.now);
            self.voters.contains(node(*at)) && host.voters == self.voters && is_settled
        };
        !self.left.slow_disks || (0..HOSTS).filter(accepts).count() >= self.voters.quorum()
    }

    /// Only the successor of the newest voter set can be decided, or a recovery, which replaces any other version (D4).
    fn decide(&mut self, proposal: usize) {
        let set = self.proposals.remove(proposal);
        let is_recovery = set.step == VoterStep::Recover;
        if is_recovery || (set.version == self.voters.version + 1 && self.recovering.is_none()) {
            (self.voters, self.recovering) = (Mutation::decided(self.mutation, set), None);
            let newest = self.voters.version;
            self.proposals.retain(|proposal| proposal.version > newest);
        }
    }

    fn learn(&mut self, at: usize) {
        let newest = self.voters.clone();
        let before = std::mem::replace(&mut self.host(at).voters, newest.clone());
        if self.left.slow_disks {
            self.host(at).stored_voters.get_or_insert(before);
            self.host(at).settled_at = Some(self.now + TIMERS.silence());
        }
        self.feed(at, Input::Voters((*newest).clone()));
    }

    fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::Cut(from, to) => {
                self.left.cuts -= 1;
                self.cut[from][to] = true;
            }
            Fault::Reconnect(from, to) => self.cut[from][to] = false,
            Fault::Pause(at) => {
                self.left.pauses -= 1;
                self.host(at).paused = true;
                let (waits, flies): (Vec<_>, Vec<_>) =
                    self.in_flight.drain(..).partition(|packet| packet.to == at);
                self.in_flight = flies.into();
                self.host(at).waiting = waits;
            }
            Fault::Continue(at) => {
                self.host(at).paused = false;
                let waiting = std::mem::take(&mut self.host(at).waiting);
                self.in_flight.extend(waiting);
            }
            Fault::Restart(at) => {
                self.left.restarts -= 1;
                self.restart(at);
            }
            Fault::NginxDies(at) => {
                self.left.deaths -= 1;
                self.set_nginx(at, false);
            }
            Fault::Stop(at) => {
                self.left.stops -= 1;
                self.feed(at, Input::Shutdown { leave: false });
            }
            Fault::Recover(at) => self.recover(at),
            Fault::Return(at) => {
                let newest = self.voters.clone();
                let learns = self.mutation != Some(Mutation::RecoveryUndone);
                let host = self.host(at);
                host.is_lost = false;
                if learns {
                    host.voters = newest;
                }
                self.restart(at);
            }
            Fault::NginxRuns(at) => self.set_nginx(at, true),
            Fault::ChangeVoters(at, voter) => {
                self.left.changes -= 1;
                let name = ["A", "B", "W"][voter].to_owned();
                let request = match self.hosts[at].voters.contains(node(voter)) {
                    true => VoterRequest::Remove { name },
                    false => VoterRequest::Add { name, witness: voter == WITNESS },
                };
                self.feed(at, Input::ChangeVoters(request));
            }
        }
    }

    fn recover(&mut self, at: usize) {
        self.left.recoveries -= 1;
        let votes = |other: usize| {
            self.hosts.iter().any(|host| host.voters.contains(node(other)))
                || self.voters.contains(node(other))
        };
        for other in (0..HOSTS).filter(|other| *other != at && votes(*other)).collect::<Vec<_>>() {
            self.in_flight.retain(|packet| packet.to != other);
            let host = self.host(other);
            (host.is_lost, host.paused) = (true, true);
            (host.serves_until, host.finishes_until, host.saved_state) = (None, None, None);
        }
        self.proposals.clear();
        self.recovering = Some(at);
    }

    fn request_recovery(&mut self, at: usize) {
        let keep = vec![["A", "B", "W"][at].to_owned()];
        self.feed(at, Input::ChangeVoters(VoterRequest::Recover { keep }));
    }

    /// A new incarnation resumes the VIP if the kernel still serves it, and removes the address otherwise.
    fn restart(&mut self, at: usize) {
        let incarnation = self.hosts[at].incarnation + 1;
        let since = Mutation::start_time(self.mutation, self.now);
        let timers = Mutation::timers(self.mutation, at);
        let (now, mutation, settings) = (self.now, self.mutation, self.settings);
        let settled_at = self.left.slow_disks.then(|| now + TIMERS.silence());
        let host = self.host(at);
        (host.voters, host.settled_at) =
            (host.stored_voters.take().unwrap_or(host.voters.clone()), settled_at);
        let memory = host.saved_state.take().unwrap_or_default();
        let held = memory.held.iter().any(|(vip, _)| *vip == VIP);
        let fence = host
            .serves_until
            .filter(|_| held)
            .map(|until| (VIP, Mutation::resumed_until(mutation, until, now)));
        host.serves_until = host.serves_until.filter(|_| held);
        let state = ResumeState { memory, open_until: fence.into_iter().collect() };
        host.engine = engine(at, incarnation, timers, &host.voters, settings, since).resume(&state, now);
        (host.incarnation, host.paused, host.has_connections) = (incarnation, false, false);
        host.has_exited = false;
        host.waiting.clear();
        self.send_first_inputs(at);
    }

    /// Passes the first inputs to a new daemon. Messages that it sends before it has all of them are lost.
    fn send_first_inputs(&mut self, at: usize) {
        let flight = self.in_flight.clone();
        if at != WITNESS {
            let state = Ok(MacAddr([2, 0, 0, 0, 0, u8::try_from(at).unwrap()]));
            self.feed(at, Input::Interfaces(vec![(VIP, state)]));
            self.set_nginx(at, self.hosts[at].nginx);
        }
        for other in (0..self.members).filter(|other| *other != at) {
            let incarnation = self.hosts.get(other).map_or(1, |host| host.incarnation);
            self.feed(at, Input::Member(Box::new(record(other, incarnation))));
        }
        self.in_flight = flight;
    }

    fn set_nginx(&mut self, at: usize, runs: bool) {
        self.host(at).nginx = runs;
        let outcome = if runs { Outcome::Pass } else { Outcome::Certain("killed".into()) };
        self.feed(at, Input::Check { name: "nginx".into(), part: String::new(), outcome });
    }

    fn tick(&mut self) {
        self.now = self.now + TICK;
        for at in 0..HOSTS {
            let host = &self.hosts[at];
            let kept = host.paused && self.mutation == Some(Mutation::NoFence);
            if host.serves_until.is_some_and(|until| until <= self.now) && !kept {
                self.host(at).serves_until = None;
            }
            if !self.hosts[at].paused {
                self.feed(at, Input::Deadline);
            }
            // The operator repeats the command until the lost voters count as failed.
            if self.recovering == Some(at) && !self.hosts[at].paused && self.proposals.is_empty() {
                self.request_recovery(at);
            }
        }
    }

    fn arrive(&mut self, twice: bool) {
        let packet = self.in_flight.pop_front().unwrap();
        if twice {
            self.hold(packet.clone());
        }
        self.deliver(packet);
    }

    fn hold(&mut self, packet: Packet) {
        self.held_back.push(packet);
        self.held_back.sort_by_key(Packet::order);
    }

    fn deliver(&mut self, packet: Packet) {
        if self.mutation != Some(Mutation::StaleAdverts) {
            // Older packets would be ignored (V1), so they are dropped here to avoid equivalent states.
            self.held_back.retain(|held| !packet.outdates(held));
        }
        let voters = self.hosts[packet.to].voters.clone();
        if matches!(&*packet.message, Message::Answer(answer) if answer.refusal.is_none()) {
            let last = &mut self.host(packet.to).accepted[packet.from];
            *last = packet.asked.max(*last);
        }
        let message = Mutation::received(self.mutation, &packet, &voters, &mut self.host(packet.to).adverts);
        let sent = self.in_flight.len();
        self.feed(packet.to, Input::Message { from: node(packet.from), message });
        for answer in self.in_flight.range_mut(sent..) {
            Mutation::restore_number(self.mutation, &packet, answer);
            if let (Message::Advert(_), Message::Answer(_)) = (&*packet.message, &*answer.message) {
                answer.asked = packet.asked;
            }
        }
    }

    fn host(&mut self, at: usize) -> &mut Host {
        Arc::make_mut(&mut self.hosts[at])
    }

    /// Passes an input to the engine, as the daemon does. The kernel's answers come before any other input.
    fn feed(&mut self, at: usize, input: Input) {
        if self.hosts[at].has_exited {
            return;
        }
        let now = self.now;
        let mut todo = VecDeque::from([input]);
        while let Some(input) = todo.pop_front() {
            for action in self.host(at).engine.handle(input, now) {
                match action {
                    Action::Send { to, message } => self.send(at, to, message),
                    Action::Extend(ends) => {
                        self.host(at).serves_until = ends.first().map(|(_, until)| *until)
                    }
                    Action::ExtendAll(until) => {
                        let end = &mut self.host(at).serves_until;
                        *end = end.map(|_| until);
                    }
                    Action::SaveState(memory) => self.host(at).saved_state = Some(*memory),
                    Action::Install { vip, until, .. } => {
                        self.host(at).serves_until = Some(until);
                        todo.push_back(Input::Installed(vec![(vip, Ok(()))]));
                    }
                    Action::Remove(vip) => {
                        self.host(at).serves_until = None;
                        todo.push_back(Input::Removed(vec![(vip, Ok(()))]));
                    }
                    Action::Finish { vip, until } => {
                        let host = self.host(at);
                        (host.serves_until, host.finishes_until, host.has_connections) =
                            (None, Some(until), true);
                        todo.push_back(Input::Removed(vec![(vip, Ok(()))]));
                    }
                    Action::FinishKept { until, .. } => {
                        let host = self.host(at);
                        (host.finishes_until, host.has_connections) = (Some(until), true);
                        self.logged.push((at, FINISHES_KEPT.into()));
                    }
                    Action::ExtendFinish(until) => {
                        let end = &mut self.host(at).finishes_until;
                        *end = end.map(|_| until);
                    }
                    Action::ListConnections(_) => {
                        todo.push_back(Input::Connections(self.connections(at)));
                    }
                    Action::ResetConnections { .. } => self.host(at).has_connections = false,
                    Action::EndFinish(vip) => {
                        let host = self.host(at);
                        (host.finishes_until, host.has_connections) = (None, false);
                        todo.push_back(Input::Removed(vec![(vip, Ok(()))]));
                    }
                    Action::Exit => {
                        let host = self.host(at);
                        (host.has_exited, host.paused) = (true, true);
                    }
                    Action::Log(event) => self.logged.push((at, event.text)),
                    Action::ProposeVoters(set) => {
                        let set = Mutation::proposed(self.mutation, set);
                        self.proposals.push(Arc::new(set));
                    }
                    _ => {}
                }
            }
        }
    }

    /// The host's report about the connections that it finishes.
    fn connections(&self, at: usize) -> Connections {
        Connections {
            handed_over: true,
            vip: VIP,
            list: 1,
            complete: true,
            remaining: self.hosts[at].has_connections.into(),
            next_hops: vec![[10, 0, 0, 1 + u8::try_from(at).unwrap()].into()],
            open: Vec::new(),
            closed: Vec::new(),
        }
    }

    fn send(&mut self, from: usize, to: NodeId, message: Message) {
        let is_voter = self.hosts[from].voters.contains(to);
        let to = usize::from(to.0[0]) - 1;
        if to >= HOSTS {
            return;
        }
        if let Message::Advert(advert) = &message {
            if is_voter {
                self.host(from).is_spare = advert.is_spare();
            }
            let now = self.now;
            self.host(from).adverts.sent(advert, now);
            if from == WITNESS && !self.has_witness_adverts {
                return;
            }
        }
        // Relays and findings only change the ranking, and the model finds every order of requests without them.
        // Only resets depend on the message about kept connections.
        if self.cut[from][to]
            || matches!(message, Message::Missing(_) | Message::Findings(_) | Message::Kept(_))
        {
            return;
        }
        let packet = Packet { from, to, asked: self.now, message: Arc::new(message) };
        match self.hosts[to].paused {
            true if self.hosts[to].waiting.len() < MAX_WAITING => self.host(to).waiting.push(packet),
            true => {}
            false => self.in_flight.push_back(packet),
        }
    }

    pub fn holders(&self) -> usize {
        self.hosts.iter().filter(|host| host.serves_until.is_some()).count()
    }

    /// Whether another host acts by a voter set that has removed this one. Only F7 removes members here.
    pub fn is_forgotten(&self, at: usize) -> bool {
        (0..HOSTS).any(|other| other != at && self.hosts[other].voters.removed.contains(&node(at)))
    }

    /// Whether the newest voter set grants by majority.
    pub fn needs_majority(&self) -> bool {
        !self.voters.is_guarded_pair()
    }

    /// Whether a host finishes connections now.
    pub fn is_finishing(&self, at: usize) -> bool {
        let host = &self.hosts[at];
        // Without a fence, only the daemon could end them.
        let kept = host.paused && self.mutation == Some(Mutation::NoFence);
        host.finishes_until.is_some_and(|until| until > self.now || kept)
    }

    /// Whether two of the three voters, one of which is the host itself, have accepted an advert that it sent within the last lease.
    pub fn is_in_contact(&self, at: usize) -> bool {
        let host = &self.hosts[at];
        let others = (0..HOSTS).filter(|other| *other != at).map(|other| host.accepted[other]);
        let last = others.max().unwrap().min(host.adverts.last_sent());
        self.now.since(last) < TIMERS.lease
    }

    /// Returns true if a log message of the last step contains this text.
    pub fn was_said(&self, what: &str) -> bool {
        self.logged.iter().any(|(_, text)| text.contains(what))
    }

    /// Describes the hosts, for a counterexample.
    pub fn describe_hosts(&self) -> String {
        let host = |(at, host): (usize, &Arc<Host>)| {
            let name = ["A", "B", "W"][at];
            let state = if host.paused {
                " paused"
            } else if host.nginx {
                ""
            } else {
                " without nginx"
            };
            let serves = host
                .serves_until
                .map(|until| format!(" SERVES for {} ms", until.since(self.now).as_millis()));
            let finishes = if self.is_finishing(at) { " finishes connections" } else { "" };
            let grants =
                holder(&host.engine).map(|to| format!(" grants {}", ["A", "B", "W"][to as usize - 1]));
            format!("{name}{state}{}{finishes}{}", serves.unwrap_or_default(), grants.unwrap_or_default())
        };
        let hosts: Vec<String> = self.hosts.iter().enumerate().map(host).collect();
        let logged: Vec<String> = self.logged.iter().map(|(_, text)| text.clone()).collect();
        format!(
            "{:>6} ms  {}  {}",
            self.now.micros() / 1000 - 1_000_000,
            hosts.join(" | "),
            logged.join("; ")
        )
    }

    pub fn describe(&self, step: &Step) -> String {
        let first = self.in_flight.front().map(Packet::describe).unwrap_or_default();
        match step {
            Step::Tick => "a tick passes".into(),
            Step::Arrives => format!("{first} arrives"),
            Step::ArrivesTwice => format!("{first} arrives, and its copy is held back"),
            Step::HeldBack => format!("{first} is held back"),
            Step::ArrivesLate(at) => format!("late: {}", self.held_back[*at].describe()),
            Step::Decided(at) => format!("decided: {}", describe_voters(&self.proposals[*at])),
            Step::Learns(at) => format!("{} learns the newest voter set", ["A", "B", "W"][*at]),
            Step::Stores(at) => format!("{} has stored its voter set", ["A", "B", "W"][*at]),
            Step::ConnectionsEnd(at) => format!("the connections of {} end", ["A", "B", "W"][*at]),
            Step::Fault(fault) => format!("{fault:?}"),
        }
    }

    fn encode(&self) -> Vec<u64> {
        let mut encoder = StateEncoder::new(self.now);
        for (at, host) in self.hosts.iter().enumerate() {
            let numbering = Numbering { adverts: at, sessions: at };
            encoder.add(numbering, &host.engine);
            encoder.add(
                numbering,
                &(
                    host.paused,
                    host.is_lost,
                    &host.saved_state,
                    host.nginx,
                    host.is_spare,
                    host.incarnation,
                    host.serves_until,
                ),
            );
            encoder.add(numbering, &(host.finishes_until, host.has_connections, host.accepted));
            let stored = host.stored_voters.as_ref().map(|set| set.stamp());
            encoder.add(numbering, &(host.voters.stamp(), stored, host.settled_at));
            host.waiting.iter().for_each(|packet| packet.encode(&mut encoder));
        }
        let proposals: Vec<_> = self.proposals.iter().map(|set| set.stamp()).collect();
        encoder
            .add(Numbering { adverts: 0, sessions: 0 }, &(self.voters.stamp(), proposals, self.recovering));
        self.in_flight.iter().chain(&self.held_back).for_each(|packet| packet.encode(&mut encoder));
        encoder.add(
            Numbering { adverts: 0, sessions: 0 },
            &(self.in_flight.len(), self.held_back.len(), self.cut),
        );
        encoder.finish()
    }
}

fn describe_voters(set: &VoterSet) -> String {
    let names = |nodes: &[NodeId]| -> Vec<&str> {
        (0..HOSTS).filter(|at| nodes.contains(&node(*at))).map(|at| ["A", "B", "W"][at]).collect()
    };
    let (voters, removed) = (names(&set.voters), names(&set.removed));
    format!(
        "version {}, {:?}, voters {voters:?}, strict: {}, removed {removed:?}",
        set.version, set.step, set.strict
    )
}

impl Packet {
    fn number(&self) -> (u8, u64) {
        match &*self.message {
            Message::Advert(advert) => (0, advert.seq),
            Message::Answer(answer) => (1, answer.seq),
            _ => (2, 0),
        }
    }

    /// Returns true for an answer to this host. Unless `any` is set, the answer must grant the VIP.
    pub fn is_answer_to(&self, to: usize, any: bool) -> bool {
        let Message::Answer(answer) = &*self.message else { return false };
        self.to == to && (any || answer.verdicts.iter().any(|verdict| verdict.grant == Grant::Granted))
    }

    /// Returns true for an advert with which this host requests the VIP without owning it.
    pub fn requests_vip(&self, from: usize) -> bool {
        let Message::Advert(advert) = &*self.message else { return false };
        self.from == from && advert.bids.iter().any(|bid| bid.want && bid.holds.is_none())
    }

    fn describe(&self) -> String {
        let name = |at: usize| ["A", "B", "W"][at];
        let what = match &*self.message {
            Message::Advert(advert) => {
                let bid = &advert.bids[0];
                format!(
                    "advert {} (requests the VIP: {}, owns it with term: {:?})",
                    advert.seq,
                    bid.want,
                    bid.holds.map(|term| term.0)
                )
            }
            Message::Answer(answer) => {
                let verdict = answer.verdicts.first().map(|verdict| (verdict.grant, verdict.term.0));
                format!("answer to {} ({:?} {:?})", answer.seq, answer.refusal, verdict)
            }
            Message::Freed(_) => "freed".into(),
            Message::Overrule(..) => "overrule".into(),
            Message::Move(_) => "move".into(),
            Message::Silent(_) => "silent".into(),
            Message::Observation(_) => "observation".into(),
            Message::Takeover(_) => "takeover".into(),
            Message::Readiness(_) => "readiness".into(),
            Message::Release(_) => "release".into(),
            Message::Reach(_) => "port tests".into(),
            Message::Cloud(_) => "cloud".into(),
            Message::Findings(_) => "findings".into(),
            Message::Connections(_) | Message::Http3(_) | Message::Kept(_) => "connections".into(),
            Message::Unanswered(_) => "unanswered test".into(),
            Message::Ports(_) | Message::TestMe | Message::Tested { .. } => "ports".into(),
            Message::GatewaySilent(_) => "silent gateway".into(),
            Message::GatewayAnswered(_) => "answer of the gateway".into(),
            Message::Missing(_) | Message::Relayed(_) | Message::RelayedMove(..) => "relay".into(),
        };
        format!("{} to {}: {what}", name(self.from), name(self.to))
    }

    fn order(&self) -> (usize, usize, (u8, u64)) {
        (self.from, self.to, self.number())
    }

    fn outdates(&self, other: &Packet) -> bool {
        let ((kind, number), (other_kind, other_number)) = (self.number(), other.number());
        (self.from, self.to, kind) == (other.from, other.to, other_kind) && other_number < number
    }

    fn encode(&self, encoder: &mut StateEncoder) {
        let numbering = match &*self.message {
            Message::Answer(_) => Numbering { adverts: self.to, sessions: self.from },
            _ => Numbering { adverts: self.from, sessions: self.to },
        };
        encoder.add(numbering, &(self.from, self.to, self.asked));
        encoder.add(numbering, &*self.message);
    }
}

impl Hash for World {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        match self.walk_steps {
            Some(steps) => steps.hash(hasher),
            None => (self.encode(), self.left).hash(hasher),
        }
    }
}

impl PartialEq for World {
    fn eq(&self, other: &World) -> bool {
        (self.encode(), self.left) == (other.encode(), other.left)
    }
}
