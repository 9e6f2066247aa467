//! The state of a cluster, as the control socket reports it.

use crate::cloud::CloudStatus;
use crate::level::Level;
use crate::member::{CheckCause, CheckState};
use crate::ranking::Rank;
use crate::service::ServiceState;
use crate::sites::MemberSites;
use crate::summary::Summary;
use crate::units::{BadUnit, NodeId, Role, VipId, as_text};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;

/// What one node knows about the cluster at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Snapshot {
    /// Version of the JSON format: the daemon's [`SCHEMA`](super::SCHEMA).
    pub schema: u32,
    /// Version of the daemon that answers.
    pub version: String,
    /// The name of the node that answers.
    pub node: String,
    /// Read it with [`Snapshot::summary`].
    pub health: Option<Summary>,
    /// The state of the whole cluster.
    pub cluster: Cluster,
    /// Sorted by name.
    pub members: Vec<Member>,
    /// In the order of the configuration.
    pub vips: Vec<Vip>,
    /// The services that this node balances, or is ready to balance.
    #[serde(default)]
    pub services: Arc<[ServiceState]>,
    /// Problems that an operator should solve, with their causes and remedies.
    pub warnings: Vec<String>,
    /// The last events, the newest one first.
    pub events: Vec<Event>,
    /// Counters since the daemon started, by name.
    pub counters: BTreeMap<String, u64>,
}

/// The state of the whole cluster, as the node that answers knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// ID of the cluster: 32 hexadecimal digits.
    pub id: String,
    /// The daemon was started as `keepalived`, so remedies name that service.
    #[serde(default)]
    pub as_keepalived: bool,
    /// What keeps a VIP from having two owners.
    pub mode: Mode,
    /// What the mode guarantees, in one sentence.
    pub protection: String,
    /// Names of the voters.
    pub voters: Vec<String>,
    /// Version of the voter set.
    pub voters_version: u64,
    /// Names of the voters that an operator made witnesses: they own no VIP.
    pub witnesses: Vec<String>,
    /// An operator has chosen the voters, so none is added automatically.
    pub voters_chosen: bool,
    /// Each voter is needed for a majority, although the members and the configuration would allow more voters.
    #[serde(default)]
    pub lacks_voters: bool,
    /// The voters that only stand in for another member, each with that member's name.
    #[serde(default)]
    pub deputies: BTreeMap<String, String>,
    /// With `forget_after`: whether two members that are left do without a majority. `None`: the key is not set.
    #[serde(default)]
    pub meant_as_pair: Option<bool>,
    /// The number of `--create-with` or `voter expect`. `None`: neither was given.
    #[serde(default)]
    pub expected_nodes: Option<u8>,
    /// Names of the only nodes that may change the cluster. Empty: all may.
    #[serde(default)]
    pub managed_from: Vec<String>,
    /// Description of the change of the voter set that is under way, if this node knows of one.
    pub voters_change: Option<String>,
    /// Why the last change of the voter set that was requested on this node was canceled. `None`: it was not.
    #[serde(default)]
    pub voters_change_canceled: Option<String>,
    /// The voters have just changed, and no VIP gets a new owner until the earlier grants have ended.
    #[serde(default)]
    pub voters_settling: bool,
    /// The version of the cluster settings that this node uses. 0: its own configuration.
    pub settings_version: u64,
    /// Number of voters that accept this node's adverts, including itself.
    pub voters_in_contact: usize,
    /// Number of voters that are a majority.
    pub quorum: usize,
    /// Number of members that are alive, including this node.
    pub members_alive: usize,
    /// The fence works on this node: if the daemon hangs, the kernel stops serving a VIP when its lease expires.
    pub fence: bool,
    /// The lowest level of a release that can be a member, because of what the cluster uses.
    #[serde(default)]
    pub level: Level,
    /// Names of the checks that are roles of VIPs. If such a check fails, the node only lacks that role.
    #[serde(default)]
    pub roles: Vec<String>,
    /// Names of the checks that fail on all nodes, so that no move would help.
    #[serde(default)]
    pub shared_failures: Vec<String>,
    /// A sentence for each difference between the nodes' files, waiting edit, and unused part. These may be intended.
    #[serde(default)]
    pub differences: Vec<String>,
    /// The nodes that are known to run a keepalived.conf. The cluster can have no settings until there are none.
    #[serde(default)]
    pub keepalived_nodes: Vec<String>,
    /// The nodes that are known to stay candidates for all VIPs whatever their checks find, because each check has a weight.
    #[serde(default)]
    pub nodes_with_only_weights: Vec<String>,
}

/// What keeps a VIP from having two owners.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// This node does not know the voter set yet.
    Joining,
    /// One voter: no other node can take over from it.
    Single,
    /// Two voters without a majority: best effort, with ARP probes.
    TwoNode,
    /// A majority of the voters must grant each lease.
    Quorum,
}

/// A member, as this node knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Name of the node in logs and commands.
    pub name: String,
    /// ID of the node: 32 hexadecimal digits.
    #[serde(with = "as_text")]
    pub id: NodeId,
    /// It is the node that answers.
    pub is_self: bool,
    /// Address and UDP port at which other nodes reach it. Texts must use [`Member::known_address`].
    pub address: SocketAddr,
    /// Whether it takes part in the cluster.
    pub state: MemberState,
    /// Whether it may own VIPs, or only vote.
    pub role: Role,
    /// It is a voter: its grants count.
    pub voter: bool,
    /// An operator has put it in standby: it owns no VIP.
    pub standby: bool,
    /// The worst result of its checks.
    pub health: Health,
    /// Why `health` is not `ok`.
    pub reason: String,
    /// Priority as configured: 1 to 254.
    pub base_priority: u8,
    /// Effective priority. `None`: it is ineligible.
    pub priority: Option<u8>,
    /// Remaining time of its hold-down. `None`: it is not in hold-down.
    pub hold_down_ms: Option<u64>,
    /// Time since this node last saw its state or its health change.
    pub unchanged_ms: u64,
    /// Its checks, and their effects on the priority.
    pub checks: Vec<CheckState>,
    /// Names of the VIPs that it owns.
    pub vips: Vec<String>,
    /// Time since its last advert. `None`: there was none yet.
    pub last_advert_ms: Option<u64>,
    /// Last round trip time. `None`: it is no voter, or has not answered yet.
    pub rtt_us: Option<u64>,
    /// Version of its daemon. Empty: unknown.
    pub version: String,
    /// Its incarnation: 32 hexadecimal digits, which change at each start of its daemon.
    pub incarnation: String,
    /// The version of the cluster settings that it uses. 0: its own configuration.
    pub settings_version: u64,
    /// Its VIPs or timers differ from those of the node that answers.
    pub config_differs: bool,
    /// The highest level that both it and the node that answers have. `None`: it is not connected.
    #[serde(default)]
    pub level: Option<Level>,
    /// The node that answers cannot read its messages or its member record.
    #[serde(default)]
    pub unreadable: bool,
    /// Its address on a second network. `None`: it has none.
    #[serde(default)]
    pub second_address: Option<SocketAddr>,
    /// The one of its two addresses from which nothing reaches the node that answers. `None`: there is no such address.
    #[serde(default)]
    pub silent_address: Option<SocketAddr>,
    /// How badly its checks fail. `None`: none has failed.
    #[serde(default)]
    pub failure: Option<Degree>,
    /// No adverts arrive because its daemon was stopped cleanly.
    #[serde(default)]
    pub stopped: bool,
    /// How `haclusterd remove` can remove it now. `None`: it is alive, or the voters would refuse.
    #[serde(default)]
    pub removal: Option<Removal>,
    /// The sites of its nginx. `None`: it has not listed them.
    #[serde(default)]
    pub sites: Option<MemberSites>,
    /// It is alive, but may have a problem that no test has found yet, for example after a restart. Only the daemon knows it.
    #[serde(skip)]
    pub awaits_results: bool,
}

impl Member {
    /// Whether this is its name or its ID.
    #[must_use]
    pub fn is_called(&self, name: &str) -> bool {
        self.name == name || name.parse() == Ok(self.id)
    }

    /// Its address. `None`: the node that answers has never received it, and reports 0.0.0.0:0.
    #[must_use]
    pub fn known_address(&self) -> Option<SocketAddr> {
        (self.address.port() != 0).then_some(self.address)
    }

    /// Whether it runs, and would not serve a site that a VIP needs.
    #[must_use]
    pub fn lacks_sites(&self) -> bool {
        self.state == MemberState::Alive && self.sites.as_ref().is_some_and(|sites| sites.lacking > 0)
    }
}

/// How a failed member can be removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Removal {
    /// Without an option.
    Plain,
    /// An operator must vouch that its host is off.
    PoweredOff,
}

/// Whether a member takes part in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// Its adverts arrive.
    Alive,
    /// 3 adverts are missing.
    Suspect,
    /// 6 adverts are missing, or a majority of the voters has lost contact with it.
    Failed,
    /// It has left the cluster for good.
    Left,
    /// It is known by gossip, but has sent no advert yet.
    Joining,
}

/// The result of one check, or the worst result of all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// All checks pass.
    Ok,
    /// All checks pass, but an operator should look at one of them.
    Warn,
    /// A check has failed.
    Failed,
    /// There is no result yet.
    Unknown,
    /// No check is configured.
    Unchecked,
    /// The service works, but has reached its limit of connections.
    Saturated,
}

/// How badly a check has failed. A node with a greater degree ranks lower.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Degree {
    /// The service is there, but its page is slow or wrong. An application that all nodes share may be the cause.
    Page,
    /// The service is gone or hangs, or the host cannot run it.
    Down,
}

/// A VIP, as the node that answers knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vip {
    /// Name of the VIP, as configured.
    pub name: String,
    /// ID of the VIP: 16 hexadecimal digits, the same on all nodes.
    #[serde(with = "as_text")]
    pub id: VipId,
    /// With prefix lengths.
    pub addresses: Vec<IpNet>,
    /// Its interface on the node that answers. Empty on a witness.
    pub interface: String,
    /// Name of the owner. `None`: no node owns it, as far as this one knows.
    pub owner: Option<String>,
    /// The node that answers owns it.
    pub owned_here: bool,
    /// Whether clients can reach it.
    pub state: VipState,
    /// A number that rises with each new owner.
    pub term: u64,
    /// Time since the owner took it over.
    pub owner_age_ms: Option<u64>,
    /// Remaining time of the lease. Known only on the owner.
    pub lease_remaining_ms: Option<u64>,
    /// Number of neighbors that were asked whether they know the VIP's location, since this node last took it over or
    /// announced it. Known only on the owner.
    pub neighbors_asked: Option<usize>,
    /// Number of neighbors that have answered.
    pub neighbors_acked: Option<usize>,
    /// Addresses of the neighbors that did not answer in time.
    pub neighbors_silent: Vec<String>,
    /// Previous owners that still serve connections of the VIP. Known only there and on the owner.
    #[serde(default)]
    pub finishing: Vec<Finishing>,
    /// Whether its cloud follows the owner. `None`: no cloud moves it.
    pub cloud: Option<CloudStatus>,
    /// Name of the member to which an operator has moved it.
    pub moved_to: Option<String>,
    /// Name of the member that would take it over if its owner failed.
    pub next_owner: Option<String>,
    /// Why the owner owns it, or why no node does.
    pub reason: String,
    /// Names of the checks that count for it. `None`: all except roles.
    #[serde(default)]
    pub checks: Option<Vec<String>>,
    /// Name of the check that must pass on its owner. `None`: it follows no role.
    #[serde(default)]
    pub role: Option<String>,
    /// Names of the preferred nodes, the best first.
    #[serde(default)]
    pub prefer: Vec<String>,
    /// Names of the only nodes that may own it. Empty: all may.
    #[serde(default)]
    pub only: Vec<String>,
    /// How badly its checks fail on the owner. `None`: they pass, or only lower the priority.
    #[serde(default)]
    pub owner_failure: Option<Degree>,
    /// The nodes whose effective priority for it differs from [`Member::priority`], except those that `only` leaves out.
    #[serde(default)]
    pub priorities: Vec<VipPriority>,
    /// Time since it has had no owner, as far as this node knows. `None`: it has one.
    #[serde(default)]
    pub unowned_ms: Option<u64>,
    /// Names of the nodes that could not serve all its clients, because a port is closed or a link is down.
    #[serde(default)]
    pub blocked: Vec<String>,
    /// Names of the nodes that refuse port tests in the same way as its owner. Only clients can show whether they work.
    #[serde(default)]
    pub unverified: Vec<String>,
    /// Its TCP ports, if they are binding.
    #[serde(default)]
    pub ports: Vec<u16>,
    /// Those of them that are closed on an alive node.
    #[serde(default)]
    pub closed_ports: Vec<ClosedPort>,
    /// The owner's service answers, although `owner_failure` says that it is down.
    #[serde(default)]
    pub owner_answers: bool,
    /// The nodes whose failure alone would leave it unserved. `None`: it is not served now, or they are not known.
    #[serde(default)]
    pub needs: Option<Vec<Need>>,
    /// Names of the other nodes that its configuration allows, if none of them could take it over.
    #[serde(default)]
    pub unfit_backups: Vec<String>,
    /// Names of the alive nodes that its configuration allows, but that could not serve it.
    #[serde(default)]
    pub unfit_nodes: Vec<String>,
    /// The interfaces that its addresses name with `dev`, on the node that answers.
    #[serde(default)]
    pub other_interfaces: Vec<String>,
    /// The interface that has all its addresses, if that is down on the owner.
    #[serde(default)]
    pub dead_link: Option<String>,
    /// Its candidates, the best first. Empty for a virtual router. They can be many, so commands ask for them with
    /// [`Request::Ranking`](super::Request::Ranking).
    #[serde(skip)]
    pub ranking: Arc<[Rank]>,
}

impl Vip {
    /// `None`: the node is no candidate, or the ranking is not known.
    #[must_use]
    pub fn rank_of(&self, node: &str) -> Option<&Rank> {
        self.ranking.iter().find(|rank| rank.node == node)
    }

    /// Whether its `only` lets the member own it.
    #[must_use]
    pub fn allows(&self, member: &Member) -> bool {
        self.only.is_empty() || self.only.contains(&member.name)
    }

    /// Whether the check counts for it, apart from its role. `roles`: the checks that are roles of any VIP.
    #[must_use]
    pub fn counts(&self, check: &CheckState, roles: &[String]) -> bool {
        match &self.checks {
            Some(names) => names.contains(&check.name),
            None => {
                self.role.is_none() && !roles.contains(&check.name) && check.cause() != CheckCause::Missing
            }
        }
    }
}

/// A port of a VIP that is closed on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedPort {
    /// The node's name.
    pub node: String,
    /// The port.
    pub port: u16,
    /// A program listens there, but other nodes cannot connect.
    pub is_filtered: bool,
}

/// A node without which a VIP would not be served.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Need {
    /// Name of the node.
    pub node: String,
    /// That only holds for a crash, not for a clean stop.
    pub safe_to_stop: bool,
}

/// A node's effective priority for one VIP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipPriority {
    /// Name of the node.
    pub node: String,
    /// `None`: it is ineligible.
    pub priority: Option<u8>,
}

/// A previous owner still serves connections that it had when it handed a VIP over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finishing {
    /// Name of the node.
    pub node: String,
    /// Number of TCP connections that are left. `None`: not counted yet.
    pub connections: Option<u32>,
    /// It also serves connections of HTTP/3, which cannot be counted.
    #[serde(default)]
    pub http3: bool,
}

/// Whether clients can reach a VIP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VipState {
    /// A node owns it and has its addresses.
    Active,
    /// A new owner is taking it over.
    Moving,
    /// No node owns it.
    Unowned,
    /// A host other than the owner answers for it, or two members own it.
    Conflict,
    /// Its owner has its addresses, but other nodes cannot connect to it.
    Unreachable,
}

/// An event that the node has logged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Time since the event.
    pub age_ms: u64,
    /// What happened, for operators.
    pub text: String,
}

impl Health {
    /// The word for this result in JSON and in the output of commands.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Health::Ok => "ok",
            Health::Warn => "warn",
            Health::Failed => "failed",
            Health::Unknown => "unknown",
            Health::Unchecked => "unchecked",
            Health::Saturated => "saturated",
        }
    }
}

impl Mode {
    /// The word for this mode in JSON and in the output of commands.
    #[must_use]
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Mode::Joining => "joining",
            Mode::Single => "single",
            Mode::TwoNode => "two-node",
            Mode::Quorum => "quorum",
        }
    }
}

impl MemberState {
    const ALL: [MemberState; 5] = [
        MemberState::Alive,
        MemberState::Suspect,
        MemberState::Failed,
        MemberState::Left,
        MemberState::Joining,
    ];

    /// The word for this state in JSON and in the output of commands.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            MemberState::Alive => "alive",
            MemberState::Suspect => "suspect",
            MemberState::Failed => "failed",
            MemberState::Left => "left",
            MemberState::Joining => "joining",
        }
    }
}

impl VipState {
    /// The word for this state in JSON and in the output of commands.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            VipState::Active => "active",
            VipState::Moving => "moving",
            VipState::Unowned => "unowned",
            VipState::Conflict => "conflict",
            VipState::Unreachable => "unreachable",
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for MemberState {
    type Err = BadUnit;

    fn from_str(text: &str) -> Result<MemberState, BadUnit> {
        let bad = || BadUnit {
            what: "a member's state (alive, suspect, failed, left or joining)",
            text: text.into(),
        };
        MemberState::ALL.into_iter().find(|state| state.as_str() == text).ok_or_else(bad)
    }
}

impl fmt::Display for VipState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn as_json(name: impl fmt::Display) -> String {
        format!("\"{name}\"")
    }

    #[test]
    fn names_are_the_same_in_json_and_in_tables() {
        for mode in [Mode::Joining, Mode::Single, Mode::TwoNode, Mode::Quorum] {
            assert_eq!(serde_json::to_string(&mode).unwrap(), as_json(mode));
        }
        for state in
            [VipState::Active, VipState::Moving, VipState::Unowned, VipState::Conflict, VipState::Unreachable]
        {
            assert_eq!(serde_json::to_string(&state).unwrap(), as_json(state));
        }
        for health in [Health::Ok, Health::Warn, Health::Failed, Health::Unknown, Health::Saturated] {
            assert_eq!(serde_json::to_string(&health).unwrap(), as_json(health));
        }
        for state in MemberState::ALL {
            assert_eq!(serde_json::to_string(&state).unwrap(), as_json(state));
            assert_eq!(state.to_string().parse(), Ok(state));
        }
        assert!("Alive".parse::<MemberState>().is_err());
    }
}
