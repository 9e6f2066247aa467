//! The decision engine of haclusterd: it decides which VIPs this node owns, and what the daemon must do for that.
//!
//! The engine has no clock, socket, file or randomness, and never waits. [`Engine::handle`] gets an [`Input`] and the time,
//! changes the engine's state and returns [`Action`]s. The daemon (`src/daemon/core.rs`) carries them out. So the same engine
//! also runs in the simulation, in the model check, and in `haclusterd replay`. [`Engine`] explains the order of calls.
//!
//! A timer is a field with the time at which something is due. Each call of `handle` first does what is due, so a flood of inputs
//! delays no timer. If the daemon is late, `now` is simply a later time.
//!
//! Each part of the state has a module that owns its fields and the methods that need only them. Methods that combine parts belong to
//! [`Engine`], and are in the module of their topic.
//!
//! | Modules | Task |
//! |---|---|
//! | `interface` | configuration, inputs and actions |
//! | `election`, `local_health`, `host`, `vips`, [`routers`], `due`, `outbox` | the parts of the state |
//! | [`voter`], [`lease`] | grant VIPs to other nodes; count the grants that this node has |
//! | `pace` | how often adverts are sent |
//! | [`voters`], [`voter_requests`], `voter_updates` | which nodes vote, and how that changes |
//! | `eligibility`, `nodes`, [`rank`], [`hold_down`], [`health`] | whether this node may own a VIP, and whether it is the best candidate |
//! | [`candidacy`], `reconcile`, `shared_conditions` | request, own and release each VIP |
//! | `head_start` | which VIPs of a large handover move first |
//! | [`addresses`], [`address_probe`], [`observers`] | a VIP's addresses on this host, conflicts, and whether clients reach it |
//! | [`vrrp`], [`vrrp_receive`] | the state of a virtual router (VRRP), and the adverts that it accepts |
//! | `inputs`, `operator`, `advertise`, [`peers`] | inputs, operators' commands, adverts, and which nodes are alive |
//! | `finishing`, `balancing` | connections that outlast a switchover; which nodes are real servers of a VIP |
//! | [`cloud_calls`], `clouds` | when a cloud's API is called, and which nodes can move a VIP there |
//! | [`restart`], `shutdown` | graceful restart, and the end of the daemon |
//! | `status`, `notify`, [`hooks`] | what operators, metrics and hooks are shown |
//! | [`time`], [`owner`] | the engine's clock and timers; the owner of a VIP |
//! | [`consensus`], [`membership`] | the next version of the cluster document; independent of [`Engine`] |
//! | [`pool`] | which real servers of a service get connections; independent of [`Engine`] |
//! | [`acks`] | which neighbors know where a VIP is; only used by the daemon |

#![warn(missing_docs)]

pub mod acks;
pub mod address_probe;
pub mod addresses;
mod advertise;
mod balancing;
pub mod candidacy;
pub mod cloud_calls;
mod clouds;
pub mod consensus;
mod due;
mod election;
mod eligibility;
mod finishing;
mod head_start;
pub mod health;
pub mod hold_down;
pub mod hooks;
mod host;
mod inputs;
mod interface;
pub mod lease;
mod local_health;
pub mod membership;
mod nodes;
mod notify;
pub mod observers;
mod operator;
mod outbox;
pub mod owner;
mod pace;
pub mod peers;
pub mod pool;
pub mod rank;
mod reconcile;
pub mod restart;
pub mod routers;
mod shared_conditions;
mod shutdown;
mod status;
pub mod time;
mod vips;
pub mod voter;
pub mod voter_requests;
mod voter_updates;
pub mod voters;
pub mod vrrp;
pub mod vrrp_receive;

pub use eligibility::SELF_LEASE;
pub use interface::{Action, Config, Event, Input, NodeServer, VipConfig};

use due::Due;
use election::Election;
use haclusterd_proto::cluster::VoterSet;
use haclusterd_proto::{NodeId, Term, VipId};
use head_start::HeadStart;
use host::Host;
use local_health::LocalHealth;
use outbox::Outbox;
use owner::Owner;
use routers::VirtualRouters;
use serde::Serialize;
use shutdown::ShutdownPhase;
use std::collections::BTreeMap;
use time::Instant;
use vips::Vips;

/// Decides for one node which VIPs it owns: as a candidate, it requests VIPs from voters; as a voter, it grants them to candidates.
///
/// # Order of calls
/// ```text
/// engine = Engine::new(config, stored voter set, now).resume(state of the previous incarnation, now)
/// repeat:
///     wait for an input, at most until engine.deadline(now)
///     actions = engine.handle(input, now)          // Input::Deadline if no input came
///     carry out all actions, in their order
///     pass each result to engine.handle, as the next input
/// until one of the actions is Action::Exit
/// ```
/// - `now` must come from one clock that never goes back and also counts while the host is suspended (CLOCK_BOOTTIME).
/// - Each call of [`handle`](Engine::handle) can change the deadline, so ask for it again after each call.
/// - Other inputs may come before a result. The engine then decides by what it knows: for example, it does not announce an address
///   before the kernel has added it, and does not release a VIP before the kernel has removed its addresses.
///
/// | Action | Its result, as an input |
/// |---|---|
/// | [`Install`](Action::Install), [`Remove`](Action::Remove) | [`Installed`](Input::Installed), [`Removed`](Input::Removed) |
/// | [`Finish`](Action::Finish) | [`Removed`](Input::Removed), then [`Connections`](Input::Connections) at least every second |
/// | [`ProposeVoters`](Action::ProposeVoters) | [`Voters`](Input::Voters), unless another version comes first |
/// | [`CallCloud`](Action::CallCloud) | [`CloudAnswered`](Input::CloudAnswered), unless another call cancels it |
/// | [`TryVip`](Action::TryVip) | [`Tried`](Input::Tried) |
/// | [`Probe`](Action::Probe) | [`AddressAnswered`](Input::AddressAnswered), for each host that answers |
/// | [`ProbeGateway`](Action::ProbeGateway) | [`GatewayAnswered`](Input::GatewayAnswered), if it answers |
/// | [`Send`](Action::Send) of an advert | [`Message`](Input::Message) with the voter's answer, if neither is lost |
///
/// # How this node gets a VIP
/// 1. The VIP is free, and no better candidate requests it. `handle` returns `Send`, with an advert that requests the VIP from each voter.
/// 2. The answers of a majority grant it. `handle` returns `Install`.
/// 3. `Installed` arrives. `handle` returns `Announce`, and from then on adverts that renew the lease, and `Extend` or `ExtendAll` for
///    the fence.
/// 4. A better candidate appears, or a check fails. `handle` returns `Quiesce` and then `Remove`. After `Removed`, the next
///    advert no longer requests the VIP. That releases it.
///
/// # What `handle` does
/// 1. It ends the sessions of nodes whose adverts no longer arrive, and so the grants of this voter to them.
/// 2. It applies the input to the state.
/// 3. It decides for each VIP on which the input or the time has an effect (`reconcile`).
/// 4. If an advert is due or news must go out, it advertises. The answer of this node's own voter is there at once, so it decides again.
/// 5. It runs the virtual routers, and updates the fence, the published record, the hooks and the saved state.
///
/// The state is plain data, so the model check (`tests/model`) can copy an engine and compare two of them.
#[derive(Clone, Serialize)]
pub struct Engine {
    /// What this node reads from its files.
    config: Config,
    /// When this incarnation began.
    started: Instant,
    /// This incarnation has resumed VIPs or virtual routers from the previous one.
    resumed: bool,
    /// An operator has put this node in standby.
    standby: bool,
    /// `None`: this node is not stopping.
    shutdown: Option<ShutdownPhase>,

    /// The other nodes, the voters, and what they grant.
    election: Election,
    /// Whether this host can serve VIPs: checks, fence and earlier failures.
    health: LocalHealth,
    /// This host's MAC addresses and sockets, and its gateway.
    host: Host,
    /// Each VIP: this node's candidacy, the addresses on this host, and the owner.
    vips: Vips,
    /// The virtual routers (VRRP).
    routers: VirtualRouters,

    /// What must be done next. Code that changes the fields above says so here.
    due: Due,
    /// How often adverts are due.
    #[serde(skip)] // the model loses adverts anyway
    pacing: pace::Pacing,
    /// Whether further VIPs must wait until they are handed over.
    #[serde(skip)] // the model has one VIP
    head_start: HeadStart,
    /// The actions that the current call of `handle` will return, and what was passed on before.
    outbox: Outbox,
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Engine").field("node", &self.config.record.name).finish_non_exhaustive()
    }
}

impl Engine {
    /// Creates the engine of a new incarnation. `voters`: the voter set that this node has stored. `None`: it has never received one, and
    /// owns nothing until it does.
    #[must_use]
    pub fn new(config: Config, voters: Option<VoterSet>, now: Instant) -> Engine {
        let first_term = Term::first(config.record.generation);
        let mut engine = Engine {
            started: now,
            resumed: false,
            standby: config.standby,
            shutdown: None,
            election: Election::new(&config, voters, now),
            health: LocalHealth::new(&config.checks, now),
            host: Host::default(),
            vips: Vips::new(&config.vips, first_term, now),
            routers: VirtualRouters::new(&config.routers, now),
            due: Due::new(now),
            pacing: pace::Pacing::new(now),
            head_start: HeadStart::default(),
            outbox: Outbox::default(),
            config,
        };
        engine.vips.set_probe_intervals(0);
        if let Some(set) = engine.election.voters.set().cloned() {
            engine.election.lease.adopt(&set, &[], now);
            engine.dismiss(now);
        }
        engine
    }

    /// Does all that is due at `now`, applies the input, and returns the actions that follow, in the order in which the daemon must carry
    /// them out. [`Engine`] describes the steps.
    pub fn handle(&mut self, input: Input, now: Instant) -> Vec<Action> {
        let expired = self.election.voter.expire(now);
        self.send_freed(expired.freed, None, now);
        self.send_silent(expired.sessions);
        if self.election.voter.begins_to_grant(now) {
            self.due.members_must_know();
        }
        // If a graceful restart is not possible, `apply_input` handles `Restart` like `Shutdown`.
        if matches!(input, Input::Restart) && self.shutdown.is_none() && self.can_restart_gracefully(now) {
            self.outbox.info(
                "restarting; the kernel keeps this node's VIPs until the daemon runs again".into(),
                now,
            );
            self.abort_finishing();
            self.outbox.push(Action::Exit);
            return self.outbox.take();
        }
        let can_wait = self.can_wait(&input, now);
        self.apply_input(input, now);
        if can_wait {
            return self.outbox.take();
        }
        self.refresh_conditions(now);
        if self.health.update_hold_down(now) {
            self.due.members_must_know();
        }
        if self.due.must_check_all() || self.due.is_regular_advert_due(now) {
            self.propose_voters(now);
        }
        if self.due.is_regular_advert_due(now) {
            self.schedule_routine_work(now);
        }
        self.reconcile(now);
        self.keep_pace(now);
        // The answer of this node's own voter can change VIPs, and that can require another advert. After four rounds, the rest is left to
        // the next call.
        for _ in 0..4 {
            if !self.due.may_advertise(now) {
                break;
            }
            self.advertise(now);
            self.reconcile(now);
        }
        self.run_routers(now);
        // Has the fence block the VIPs that other nodes own.
        let has_router = |vip| self.routers.get(vip).is_some();
        let guard = self.vips.guard(has_router, self.due.must_report(), now);
        guard.into_iter().for_each(|action| self.outbox.push(action));
        self.do_housekeeping(now);
        if self.due.take_report() || self.shutdown.is_some() || !self.routers.is_empty() {
            self.publish(now);
            self.continue_shutdown(now);
            self.notify(now);
            self.save_state();
        }
        self.outbox.take()
    }

    /// The present owner of the VIP, as far as this node knows.
    #[must_use]
    pub fn owner(&self, vip: VipId, now: Instant) -> Owner {
        self.vips.get(vip).map_or(Owner::Nobody, |vip| self.election.owner_of(vip, now))
    }

    /// The old and new IDs of the virtual routers that stay master with this configuration.
    #[must_use]
    pub fn continued_routers(&self, config: &Config) -> BTreeMap<VipId, VipId> {
        self.routers.continued(&config.routers)
    }

    /// When [`Engine::handle`] must be called with [`Input::Deadline`] if no other input comes before. Each call of `handle` can change
    /// this time.
    #[must_use]
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        [self.due.deadline()]
            .into_iter()
            .chain(self.election.voter.deadline(now))
            .chain(self.health.hold_down.deadline())
            .chain(self.pacing.deadline())
            .chain(self.routers.deadline())
            .chain(self.shutdown_deadline(now))
            .min()
    }

    /// Probes the gateway if the other one of two voters may have failed, logs which nodes are alive, and forgets those that are long gone.
    fn do_housekeeping(&mut self, now: Instant) {
        if self.config.gateway && self.election.other_voter_is_suspect(now) && self.host.probe_gateway(now) {
            self.outbox.push(Action::ProbeGateway);
        }
        for (node, alive) in self.election.peers.transitions(&self.election.timers, now) {
            let name = self.name_of(node);
            match alive {
                true => self.outbox.info(format!("{name} is alive"), now),
                false => self.outbox.warn(format!("{name} has failed: no adverts are received from it"), now),
            }
        }
        self.election.forget_members(now);
    }

    /// The ID of this node.
    fn me(&self) -> NodeId {
        self.config.record.node
    }
}
