//! What the engine logs. The text of each event is made here and nowhere else.

use crate::text::reason::{Handover, Ineligible, OwnerReason, RouterReason};
use haclusterd_proto::Term;
use haclusterd_proto::cloud::Cloud;
use haclusterd_proto::problem::{ProblemKind, REMOVED};
use thiserror::Error as Text;

/// Something that has happened. Nodes appear with their names.
#[derive(Clone, Debug, PartialEq, Eq, Text)]
pub(crate) enum Notice {
    /// The name of a VIP or a virtual router, and what has happened to it.
    #[error("{0}: {1}")]
    Vip(String, VipNotice),
    #[error("{0}")]
    NoTakeover(OwnerReason),
    /// See `RouterConfig::misconfiguration`.
    #[error("{0}")]
    Misconfigured(String),

    #[error("this node could not renew its lease, because {0}")]
    Lapsed(Lapse),
    #[error("configuration reloaded")]
    Reloaded,
    #[error("restarting; the kernel keeps this node's VIPs until their leases end")]
    Restarting,
    #[error("restarted; this node keeps its VIPs")]
    Restarted,
    #[error("handing the VIPs over, because the proxy stops together with the daemon")]
    HandingOver,
    #[error("the daemon was not stopped after all, so this node takes VIPs again")]
    NotStopped,
    #[error("stopping")]
    Stopping,
    #[error("leaving the cluster")]
    Leaving,
    #[error(
        "this node's VIPs were not released within {0} s; the kernel will remove their addresses by itself"
    )]
    NotReleased(u64),
    #[error(
        "this node is leaving, but the other voters have not removed its vote within {0} s; check that a \
         majority of them is running"
    )]
    StillVoter(u64),
    #[error(
        "this node cannot give up its vote in time, so no VIP has an owner until a majority of the voters runs again"
    )]
    NotYielded,
    #[error(
        "standby is refused, because no other node can own the VIPs any longer; if the others were put in \
         standby at the same time, run `haclusterd unstandby NODE` for one of them first"
    )]
    StandbyRefused,

    #[error("check {0} passes")]
    CheckPasses(String),
    #[error("{0}")]
    CheckWarns(String),
    #[error("saturated, not failed: {0}")]
    CheckSaturated(String),
    #[error("this node lacks a role: {0}")]
    LacksRole(String),
    #[error("check failed: {0}")]
    CheckFailed(String),
    #[error("{}", Ineligible::FenceLate)]
    FenceLate,
    #[error("the kernel renews the fence again")]
    FenceRenewed,

    #[error("{0} is alive")]
    Alive(String),
    #[error("{0} has failed: no adverts are received from it")]
    Failed(String),
    #[error("{0} was stopped")]
    Stopped(String),
    #[error("{0} is a member of the cluster")]
    Joined(String),
    #[error("{0} left the cluster")]
    Left(String),
    #[error("{0} is ignored: this node already knows {1} other members, the maximum")]
    TooManyMembers(String, usize),
    #[error(
        "two members are named {0}; run `haclusterd reset` on one of them, and join it again under another name"
    )]
    NameTaken(String),
    #[error("invalid adverts from {0} are ignored; check that host")]
    InvalidAdverts(String),
    #[error("{}", ProblemKind::Copied { node: _0 }.text())]
    Copied(String),
    #[error(
        "another host at {0} uses this node's key; stop the daemon on one of the two hosts, and join that host \
         again under its own name"
    )]
    KeyInUse(String),
    #[error(
        "{0} reports that this node runs on two hosts with one key, so this host does not vote; stop the \
         daemon on one of them, and join that host again under its own name"
    )]
    TakenForCopy(String),

    #[error("new voter set: {} (version {version}); {protection}", names.join(", "))]
    NewVoters { names: Vec<String>, version: u64, protection: String },
    #[error("an operator's change of the voters was refused: {0}")]
    ChangeRefused(String),
    /// See `Voters::give_up`.
    #[error("{0}")]
    ChangeCanceled(String),
    #[error("{}", REMOVED)]
    Removed,
}

/// Why the voters' answers came too late. Times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Text)]
pub(crate) enum Lapse {
    #[error("this host paused for at least {0} ms")]
    Paused(u128),
    #[error("the daemon was busy, or waited for the kernel, for {0} ms")]
    Busy(u128),
    #[error("the voter {0} paused for at least {1} ms")]
    VoterPaused(String, u128),
    #[error("its restart took too long; with many VIPs, use a longer lease")]
    SlowRestart,
    #[error("it is the only voter, and a voter grants nothing for one lease after a restart")]
    OnlyVoterRestarted,
    #[error("too many voters were down")]
    VotersDown,
    #[error("the network lost or delayed packets")]
    Network,
}

/// Something that has happened to a VIP or a virtual router.
#[derive(Clone, Debug, PartialEq, Eq, Text)]
pub(crate) enum VipNotice {
    #[error("taken over, term {0}: {1}")]
    TakenOver(Term, OwnerReason),
    #[error("handed over: {0}")]
    HandedOver(Handover),
    #[error("lease expired; removing the address")]
    LeaseExpired,
    #[error("lease expired: {contacts} of {voters} voters in contact, {needed} needed; removing the address")]
    MajorityLost { contacts: usize, voters: usize, needed: usize },
    #[error("owned by {0}")]
    OwnedBy(String),
    #[error("no other node owns it any longer; announced again")]
    Uncontested,
    #[error("an operator moved it to {to} (command on {sender})")]
    Moved { to: String, sender: String },
    #[error("an operator ended its move (command on {0})")]
    MoveEnded(String),
    #[error("an operator has overruled {0}; its answers are ignored")]
    Overruled(haclusterd_proto::MacAddr),

    #[error("{0}")]
    Problem(Ineligible),
    #[error("its interface is usable")]
    InterfaceUsable,
    #[error("another program removed its address; it is added again")]
    AddressLost,
    #[error("{0} was removed")]
    UnmanagedRemoved(String),
    #[error("it is reachable again")]
    Reachable,

    #[error("draining {count} connections, for {seconds} s at most")]
    Finishing { count: u32, seconds: u64 },
    #[error("draining HTTP/3, for {seconds} s at most")]
    FinishingHttp3 { seconds: u64 },
    #[error("the connections that were left were reset")]
    ConnectionsReset,
    #[error("{0} connections were lost, because this node has lost contact with the voters")]
    ConnectionsLost(u32),

    #[error("{0} routes to this node, {1} ms after the takeover")]
    CloudRoutes(Cloud, u64),
    #[error("{0} no longer routes to this node, the owner; moving it back")]
    CloudMovedAway(Cloud),
    #[error("{0}: {1}")]
    CloudFails(Cloud, String),
    #[error("calls to {0} succeed again")]
    CloudWorks(Cloud),

    #[error("master, {0}")]
    Master(RouterReason),
    #[error("backup")]
    Backup,
    #[error("backup: {0}")]
    BackupBecause(RouterReason),
    #[error("{0}")]
    Fault(RouterReason),
}

impl VipNotice {
    /// The event for the VIP or virtual router with this name.
    pub(crate) fn of(self, name: &str) -> Notice {
        Notice::Vip(name.to_owned(), self)
    }
}
