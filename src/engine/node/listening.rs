//! Which ports each VIP has, and whether this host listens on them (T1 to T4).
//!
//! A check only shows what it was written for: a process may run although it has lost its frontend. The kernel's list of listeners
//! shows that for any program. Without the key `ports`, the owner's listeners say which ports a VIP has. The price: an owner that
//! closes only some of them is taken to mean it.

use super::health::PortEvidence;
use crate::interface::KnownPorts;
use crate::interface::reach::PortConfig;
use crate::time::Instant;
use haclusterd_proto::VipId;
use haclusterd_proto::ports::{Grade, MAX_PORTS, PortReport, PortState};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// This host's listeners, and what they mean for each VIP and virtual router.
#[derive(Clone, Default)]
pub(crate) struct Listening {
    /// See [`Input::Sockets`](crate::Input::Sockets). `None`: the daemon has not read them yet.
    pub sockets: Option<BTreeSet<SocketAddr>>,
    pub vips: BTreeMap<VipId, OwnPorts>,
    /// When an owner's closed ports begin to count.
    pub deadline: Option<Instant>,
    /// What the daemon has stored.
    pub stored: KnownPorts,
    /// The last message that this node has sent, and when. `None`: it has sent none.
    pub sent: Option<(PortReport, Instant)>,
}

impl Listening {
    /// The ports of a VIP or virtual router on this host.
    pub(crate) fn of(&self, vip: VipId) -> &OwnPorts {
        static NONE: std::sync::LazyLock<OwnPorts> = std::sync::LazyLock::new(OwnPorts::default);
        self.vips.get(&vip).unwrap_or(&NONE)
    }

    /// Those of the ports on which a program listens for any of the addresses.
    pub(crate) fn open(&self, ports: &BTreeSet<u16>, ips: &[IpAddr]) -> BTreeSet<u16> {
        let Some(sockets) = &self.sockets else { return BTreeSet::new() };

        let mut open = BTreeSet::new();
        for &port in ports {
            for &ip in ips {
                let any = if ip.is_ipv4() {
                    IpAddr::from(Ipv4Addr::UNSPECIFIED)
                } else {
                    Ipv6Addr::UNSPECIFIED.into()
                };
                if open.len() < MAX_PORTS && [ip, any].iter().any(|ip| sockets.contains(&(*ip, port).into()))
                {
                    open.insert(port);
                }
            }
        }
        open
    }
}

/// Whose listeners say which ports a VIP has.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    ThisHost,
    /// Another node owns the VIP, and has published these.
    Owner(&'a BTreeSet<u16>),
    /// The last ones stay.
    Nobody,
}

/// All that the state of one VIP's ports depends on.
pub(crate) struct Situation<'a> {
    pub config: &'a PortConfig,
    /// See [`PortState::open`].
    pub open: BTreeSet<u16>,
    pub source: Source<'a>,
    pub is_owner: bool,
    /// Another host has the VIP, as far as this one can tell.
    pub has_other_owner: bool,
    /// Closed ports change the rank of this node.
    pub binds: bool,
    /// Whether another member has this port, or had it before its service went down.
    pub is_elsewhere: &'a dyn Fn(u16) -> bool,
    /// A check has failed because a known server does not run.
    pub misses_server: bool,
    /// A check with a weight fails, and this host has a takeover program.
    pub program_may_help: bool,
}

/// The ports of one VIP on this host.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct OwnPorts {
    state: PortState,
    binds: bool,
    is_owner: bool,
    /// L1: the ports that this node lacked when it took the VIP, and still does.
    inherited: BTreeSet<u16>,
    /// The service has been there since this node took the VIP, and no other node has taken it since. Otherwise, a dead
    /// owner would only have a flaw once it has released the VIP, and take it again.
    has_served: bool,
    /// How many ports are closed, and when that number has last grown.
    closed: (usize, Instant),
    /// T4: the service is gone, but this host's takeover program may start it.
    may_start: bool,
}

impl OwnPorts {
    /// Continues with the ports that an earlier incarnation has known.
    pub(crate) fn resumed(needed: BTreeSet<u16>) -> OwnPorts {
        OwnPorts { state: PortState { needed, ..PortState::default() }, ..OwnPorts::default() }
    }

    /// Derives the state from the situation. Returns when the time alone will change it.
    pub(crate) fn update(&mut self, situation: Situation, now: Instant) -> Option<Instant> {
        self.follow_ownership(&situation);
        self.learn(&situation);
        self.state.open = situation.open;
        self.binds = situation.binds;

        let is_gone = match self.evidence() {
            PortEvidence::Missing => situation.misses_server,
            evidence => evidence == PortEvidence::Closed,
        };
        self.has_served |= self.is_owner && !is_gone;
        self.may_start = is_gone && situation.program_may_help && !self.has_served;

        let (count, (before, grown_at)) = (self.state.closed().count(), self.closed);
        self.closed = (count, if count > before { now } else { grown_at });

        self.state.grade = Grade::Fine;
        if count == 0 || !self.binds || self.may_start {
            return None;
        }

        // A restart of the service is quicker than a move there and back.
        let counts_at = self.closed.1 + situation.config.patience;
        if situation.is_owner && now < counts_at {
            return Some(counts_at);
        }
        self.state.grade = if is_gone { Grade::Dead } else { Grade::Lacking };
        None
    }

    fn follow_ownership(&mut self, situation: &Situation) {
        let has_taken_over = situation.is_owner && !self.is_owner;
        self.is_owner = situation.is_owner;
        if has_taken_over || situation.has_other_owner {
            self.has_served = false;
        }

        if has_taken_over {
            self.inherited.clone_from(&self.state.needed);
        }
        self.inherited.retain(|port| {
            situation.is_owner && !situation.open.contains(port) && (situation.is_elsewhere)(*port)
        });
    }

    /// T1
    fn learn(&mut self, situation: &Situation) {
        let PortConfig { candidates, are_written, .. } = situation.config;
        let needed = &mut self.state.needed;

        match situation.source {
            _ if *are_written => needed.clone_from(candidates),
            // Only the owner's checks may name a port, and this node does not look for that.
            Source::Owner(ports) if situation.binds => *needed = ports & candidates,
            Source::Owner(ports) => needed.clone_from(ports),
            Source::ThisHost => {
                if !situation.open.is_empty() {
                    needed.clone_from(&situation.open);
                    needed.extend(&self.inherited);
                }
                *needed = needed.intersection(candidates).copied().take(MAX_PORTS).collect();
            }
            Source::Nobody => {}
        }
    }

    /// Handles `clear-failures`.
    pub(crate) fn forget(&mut self) {
        self.state.needed.clear();
        self.inherited.clear();
    }

    pub(crate) fn state(&self) -> &PortState {
        &self.state
    }

    /// Whether closed ports change the rank of this node.
    pub(crate) fn binds(&self) -> bool {
        self.binds && !self.state.needed.is_empty()
    }

    pub(crate) fn is_owner(&self) -> bool {
        self.is_owner
    }

    pub(crate) fn is_dead(&self) -> bool {
        self.state.grade == Grade::Dead
    }

    /// T4: whether this node owns the VIP, and waits for its program to start the service.
    pub(crate) fn is_starting(&self) -> bool {
        self.may_start && self.is_owner
    }

    /// What the ports say about a failed check. T4: on a backup whose program may start the service, that is only a flaw.
    pub(crate) fn evidence_for_checks(&self) -> PortEvidence {
        if self.may_start && !self.is_owner { PortEvidence::Open } else { self.evidence() }
    }

    fn evidence(&self) -> PortEvidence {
        if self.state.needed.is_empty() {
            PortEvidence::Missing
        } else if self.state.needed.is_disjoint(&self.state.open) {
            PortEvidence::Closed
        } else {
            PortEvidence::Open
        }
    }
}
