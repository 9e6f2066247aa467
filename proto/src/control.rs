//! The control socket: each connection carries one request and one answer, each as a line of JSON.
//!
//! `members -o json` and `status -o json` print [`Snapshot`], so its field names are public: fields may be added, but
//! never renamed. A new field needs a default, because commands also ask daemons of earlier releases. A duration has its
//! unit in its name.

mod snapshot;

pub use snapshot::{
    ClosedPort, Cluster, Degree, Event, Finishing, Health, Member, MemberState, Mode, Need, Removal,
    Snapshot, Vip, VipPriority, VipState,
};

use crate::files::{FilesRequest, FilesResponse};
use crate::history::{Outage, OwnerChange};
use crate::ranking::Rank;
use crate::token::TokenId;
use crate::units::Role;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Version of the JSON format. It rises when a field changes its meaning or is removed.
pub const SCHEMA: u32 = 1;

/// A request to the daemon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Request {
    /// Show what the node knows about the cluster.
    Snapshot,
    /// Hand over all VIPs, leave the cluster for good, and exit.
    Leave,
    /// Change the voter set. The answer comes once the change has begun.
    Voters(VoterRequest),
    /// Carry out a command on the node that receives it.
    #[serde(rename = "order")] // the name that older daemons know
    Node(NodeCommand),
    /// Forecast the owners of all VIPs if the members with these names failed.
    Forecast {
        /// Names of the members that would fail.
        down: Vec<String>,
    },
    /// List the candidates for a VIP, the best first.
    Ranking {
        /// Name of the VIP.
        vip: String,
    },
    /// Reload the configuration. If it contains a mistake, nothing changes.
    Reload,
    /// List the values that are in force on this node.
    Config,
    /// Replace this node's key.
    RotateKey,
    /// Show or change the cluster settings.
    Settings(SettingsRequest),
    /// Check a change of the cluster settings, and show their new text without applying it.
    DryRun(SettingsRequest),
    /// A reload, a change of the cluster settings or its dry run, even if a VIP would lose its owner.
    Forced(Box<Request>),
    /// List the last versions of the cluster settings.
    History,
    /// List the changes of the VIPs' owners.
    Owners,
    /// List the times in which VIPs were down.
    Outages,
    /// Send a test alert to all receivers of this node.
    TestAlert,
    /// Write this base priority into the configuration file, and apply it.
    Priority(u8),
    /// Have another node answer a request.
    On {
        /// Name of the node.
        node: String,
        /// What it must do.
        request: Box<Request>,
    },
    /// Create, list or revoke join tokens.
    Tokens(TokenRequest),
    /// List the events after the one with this number.
    Events {
        /// ID of the last event that is already known. 0: list all stored events.
        after: u64,
    },
    /// Asks whether the last request on this node to change the cluster settings has changed nothing, and no version has followed.
    WasUnchanged,
    /// If systemd is about to stop or restart the daemon, hand the VIPs over now. The answer comes once their connections have ended.
    HandOver,
    /// List each site on each host.
    Sites,
    /// Compare or push the shared files.
    Files(FilesRequest),
}

impl Request {
    /// Whether only root and the daemon's user may send the request. A node's file may have secrets in any value.
    #[must_use]
    pub fn needs_root(&self) -> bool {
        match self {
            Request::On { request, .. } | Request::Forced(request) => request.needs_root(),
            _ => {
                self.command().is_some()
                    || matches!(self, Request::Config | Request::HandOver | Request::Files(_))
            }
        }
    }

    /// The request without [`Request::Forced`].
    #[must_use]
    pub fn unforced(&self) -> &Request {
        match self {
            Request::Forced(request) => request.unforced(),
            request => request,
        }
    }

    /// The command that an operator runs for this, for example `remove lb3`. `None` for a request that changes
    /// nothing, or that only a unit sends.
    #[must_use]
    pub fn command(&self) -> Option<String> {
        let flag = |is_set: bool, flag| if is_set { flag } else { "" };
        Some(match self {
            Request::Files(FilesRequest::Push(options)) => options.command(),
            Request::Files(FilesRequest::Restore(options)) => options.command(),
            Request::Snapshot
            | Request::Files(_)
            | Request::Forecast { .. }
            | Request::Events { .. }
            | Request::History
            | Request::Owners
            | Request::Outages
            | Request::Sites
            | Request::WasUnchanged
            | Request::HandOver
            | Request::Ranking { .. }
            | Request::Config => {
                return None;
            }
            Request::DryRun(request) => Request::Settings(request.clone()).command()? + " --dry-run",
            Request::Forced(request) => request.command()? + " --force",
            Request::Priority(priority) => format!("priority set {priority}"),
            Request::On { node, request } => match **request {
                Request::Priority(priority) => format!("priority set {} {priority}", quoted(node)),
                _ => format!("{} {}", request.command()?, quoted(node)),
            },
            Request::Leave => "leave".into(),
            Request::Reload => "reload".into(),
            Request::TestAlert => "alert test".into(),
            Request::RotateKey => "rotate-key".into(),
            Request::Node(order) => match order {
                NodeCommand::Standby { on: true, force } => format!("standby{}", flag(*force, " --force")),
                NodeCommand::Standby { on: false, .. } => "unstandby".into(),
                NodeCommand::Move { vip, to, for_s } => {
                    move_command(vip, to.as_deref().unwrap_or("auto"), *for_s)
                }
                NodeCommand::ForcedMove { vip, to, for_s } => move_command(vip, to, *for_s) + " --force",
                NodeCommand::ClearFailures => "clear-failures".into(),
            },
            Request::Voters(request) => match request {
                VoterRequest::Add { name, witness } => {
                    format!("voter add {}{}", quoted(name), flag(*witness, " --witness"))
                }
                VoterRequest::Remove { name } => format!("voter remove {}", quoted(name)),
                VoterRequest::Expel { name, force, is_off } => {
                    format!(
                        "remove {}{}{}",
                        quoted(name),
                        flag(*force, " --force"),
                        flag(*is_off, " --powered-off")
                    )
                }
                VoterRequest::Automatic => "voter auto".into(),
                VoterRequest::Expect { nodes } => format!("voter expect {nodes}"),
                VoterRequest::Recover { keep } => {
                    let keep: String = keep.iter().map(|name| format!(" --keep {}", quoted(name))).collect();
                    format!("voter recover{keep} --others-powered-off")
                }
            },
            Request::Tokens(request) => match request {
                TokenRequest::List => return None,
                TokenRequest::Create { node, .. } => {
                    let node =
                        node.as_ref().map(|name| format!(" --node {}", quoted(name))).unwrap_or_default();
                    format!("token create{node}")
                }
                TokenRequest::Revoke { id } => format!("token revoke {id}"),
            },
            Request::Settings(request) => match request {
                SettingsRequest::Show => return None,
                SettingsRequest::Apply { .. } => "settings apply".into(),
                SettingsRequest::Overwrite { .. } => "settings apply --overwrite".into(),
                SettingsRequest::Undo { to, .. } => format!("settings undo --to {to}"),
                SettingsRequest::Add { .. } => {
                    let addresses = request.added_addresses().into_iter();
                    format!("vip add{}", addresses.map(|one| format!(" {}", quoted(one))).collect::<String>())
                }
                SettingsRequest::Set { name, .. } => format!("vip set {}", quoted(name)),
                SettingsRequest::Remove { name } => format!("vip remove {}", quoted(name)),
            },
        })
    }
}

fn move_command(vip: &str, to: &str, for_s: Option<u32>) -> String {
    let lasts = for_s.map(|seconds| format!(" --for {seconds}s")).unwrap_or_default();
    format!("move {} {}{lasts}", quoted(vip), quoted(to))
}

/// Returns the text, quoted unless it is an ordinary name or address: it may come from a user without permission.
pub(crate) fn quoted(text: &str) -> String {
    let is_plain = |char: char| char.is_alphanumeric() || "-_.:/".contains(char);
    if !text.is_empty() && text.chars().all(is_plain) { text.into() } else { format!("{text:?}") }
}

/// A command for the node that receives it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeCommand {
    /// Hand over all VIPs and own none until the node leaves standby. `force`: even if no other node can own them.
    Standby {
        /// True: enter standby. False: leave it.
        on: bool,
        /// Enter standby even if a VIP then has no owner.
        force: bool,
    },
    /// Move a VIP to the member `to`, for `for_s` seconds. `None`: end the move, so that priorities decide again.
    Move {
        /// Name of the VIP.
        vip: String,
        /// Name of the member that must own the VIP. `None`: end the move.
        to: Option<String>,
        /// Time in seconds after which the move ends. `None`: it has no time limit.
        for_s: Option<u32>,
    },
    /// Like `Move`, even if other nodes cannot connect to the member.
    #[serde(rename = "forced-move")]
    ForcedMove {
        /// Name of the VIP.
        vip: String,
        /// Name of the member that must own the VIP.
        to: String,
        /// Time in seconds after which the move ends. `None`: it has no time limit.
        for_s: Option<u32>,
    },
    /// Forget the node's failures, which ends its hold-down.
    ClearFailures,
}

/// A request to show or change the cluster settings. Each change makes a new version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SettingsRequest {
    /// Show the settings as the text that [`SettingsRequest::Apply`] accepts.
    Show,
    /// Replace all settings. The text begins with the version on which it is based.
    Apply {
        /// The settings in TOML, after a line such as `version = 7`.
        text: String,
    },
    /// Make a new version with the text of an earlier one.
    Undo {
        /// The present version. If it has changed, the request is refused.
        from: u64,
        /// The earlier version.
        to: u64,
        /// Its text, as the operator has seen it.
        text: String,
    },
    /// Add a VIP: a section `[[vip]]` in TOML.
    Add {
        /// The section in TOML, including the line `[[vip]]`.
        section: String,
    },
    /// Change keys of a VIP.
    Set {
        /// Name of the VIP, or one of its addresses.
        name: String,
        /// The keys to set, as lines of TOML.
        keys: String,
        /// Names of the keys to remove.
        clear: Vec<String>,
    },
    /// Remove the VIP with this name.
    Remove {
        /// Name of the VIP, or one of its addresses.
        name: String,
    },
    /// Like [`SettingsRequest::Apply`], but the text need not name a version. Since 0.3.0.
    Overwrite {
        /// The settings in TOML.
        text: String,
    },
}

impl SettingsRequest {
    /// The operator's text, if it is to replace all settings.
    #[must_use]
    pub fn replacement(&self) -> Option<&str> {
        match self {
            SettingsRequest::Apply { text } | SettingsRequest::Overwrite { text } => Some(text),
            _ => None,
        }
    }

    /// The addresses of the VIP that the request adds, for messages.
    #[must_use]
    pub fn added_addresses(&self) -> Vec<&str> {
        let SettingsRequest::Add { section } = self else { return Vec::new() };
        // In the section, the addresses are quoted, and only they contain a slash.
        section.split('"').filter(|part| part.contains('/')).collect()
    }
}

/// A present or earlier version of the cluster settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsVersion {
    /// Its number. 0: the VIPs and timers of the configuration files.
    pub version: u64,
    /// When a node first had it, in milliseconds since 1970. `None` for version 0.
    pub unix_ms: Option<u64>,
    /// Name of the node that made it. Empty: not known.
    pub by: String,
    /// What was changed. Empty: not known.
    pub change: String,
    /// The settings in TOML.
    pub text: String,
}

/// A table of the configuration that is in force on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigTable {
    /// Its name, such as `cluster` or `vip`.
    pub table: String,
    /// There can be several tables of this name.
    pub repeats: bool,
    /// Its keys.
    pub values: Vec<ConfigValue>,
}

/// A value that is in force on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigValue {
    /// Name of the key.
    pub key: String,
    /// The value in TOML. Secrets are hidden.
    pub value: String,
    /// Where it comes from.
    pub origin: Origin,
}

/// Where a value of the configuration comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Origin {
    /// The node's own file.
    File,
    /// The cluster settings.
    Settings,
    /// Neither has the key.
    Default,
    /// An interface that was chosen by the subnet of its VIP.
    Subnet,
    /// A timer that the cluster settings have changed since the daemon started.
    LastStart,
}

/// A request about join tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TokenRequest {
    /// Create a token, which is valid for `ttl_s` seconds. `node`: the only node name that may join with it.
    Create {
        /// Time in seconds until the token expires, at most 30 days.
        ttl_s: u64,
        /// Number of nodes that can join with the token, 1 to 100.
        uses: u32,
        /// The only node name that may join with the token. `None` allows any name.
        node: Option<String>,
        /// The only role in which nodes may join with the token.
        role: Role,
    },
    /// List all tokens, without their secrets.
    List,
    /// Revoke a token. No node can join with it after that.
    Revoke {
        /// ID of the token.
        id: TokenId,
    },
}

/// A join token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenSummary {
    /// ID of the token: 8 characters.
    pub id: String,
    /// `ready`, `used`, `expired` or `revoked`.
    pub state: String,
    /// Number of nodes that can still join with it.
    pub uses_left: u32,
    /// Names of the nodes that have joined with it, the latest ones.
    pub used_by: Vec<String>,
    /// The only node name that may join with it. `None` allows any name.
    pub node: Option<String>,
    /// The only role in which nodes may join with it.
    pub role: Role,
    /// Time until the token expires. Negative if it has expired.
    pub expires_s: i64,
}

/// A change of the voter set. Members are given by their names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VoterRequest {
    /// Make a member a voter. `witness`: it owns no VIP.
    Add {
        /// Name of the member.
        name: String,
        /// The member owns no VIP.
        witness: bool,
    },
    /// Take a member's vote away. It stays a member.
    Remove {
        /// Name of the member.
        name: String,
    },
    /// Remove a member from the cluster.
    Expel {
        /// Name of the member.
        name: String,
        /// Even if it is alive.
        force: bool,
        /// An operator vouches that it is powered off.
        #[serde(default)]
        is_off: bool,
    },
    /// Let the voters be chosen automatically again.
    Automatic,
    /// Continue with only these voters. An operator vouches that the others are powered off.
    Recover {
        /// Names of the members that will be the only voters.
        keep: Vec<String>,
    },
    /// Set the number of nodes that the cluster should have.
    Expect {
        /// At least 1.
        nodes: u8,
    },
}

/// The daemon's answer to a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Response {
    /// The answer to [`Request::Snapshot`].
    Snapshot(Box<Snapshot>),
    /// The answer to [`Request::Forecast`].
    Forecast(Forecast),
    /// The answer to [`Request::Ranking`].
    Ranking(Arc<[Rank]>),
    /// The events, the oldest one first.
    Events(Vec<LoggedEvent>),
    /// The last versions of the cluster settings, the oldest one first.
    History(Vec<SettingsVersion>),
    /// The changes of the VIPs' owners, the oldest one first.
    Owners(Vec<OwnerChange>),
    /// The times in which VIPs were down, the oldest one first.
    Outages(Vec<Outage>),
    /// The answer to [`Request::Config`].
    Config(Vec<ConfigTable>),
    /// All join tokens, without their secrets.
    Tokens(Vec<TokenSummary>),
    /// The request was carried out. The text says what has changed.
    Done(String),
    /// The request was refused. The text says why, and what to do.
    Error(String),
    /// The answer to [`Request::WasUnchanged`].
    WasUnchanged(bool),
    /// The answer to [`Request::Sites`].
    Sites(crate::sites::SiteTable),
    /// The answer to [`Request::Files`].
    Files(FilesResponse),
}

/// The owners of all VIPs if some members failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forecast {
    /// Number of voters that would be left.
    pub voters: usize,
    /// Number of voters that are a majority.
    pub needed: usize,
    /// The present and the new owner of each VIP.
    pub vips: Vec<VipForecast>,
    /// No VIP would lose its owner if the members were stopped cleanly instead, so that they could yield their votes.
    #[serde(default)]
    pub safe_to_stop: bool,
}

/// The present and the new owner of a VIP. `None`: no node owns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipForecast {
    /// Name of the VIP.
    pub name: String,
    /// Name of the present owner.
    pub owner: Option<String>,
    /// Name of the owner after the members have failed.
    pub new_owner: Option<String>,
}

/// An event in the event log, which is kept when the daemon stops.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoggedEvent {
    /// Rises by one with each event of this node.
    pub id: u64,
    /// Time in milliseconds since 1970.
    pub unix_ms: u64,
    /// The event needs an operator's attention.
    pub warning: bool,
    /// What happened, for operators.
    pub text: String,
    /// What happened, for programs. `None`: the event has no kind, or an earlier release has noted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<EventKind>,
}

/// The kind of a [`LoggedEvent`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// A change of the cluster is lost, because nodes had cluster documents that contradict each other.
    LostChange,
    /// A kind of a later release.
    #[serde(other)]
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_that_change_something_have_a_command() {
        let move_to = |to: Option<&str>, for_s| {
            Request::Node(NodeCommand::Move { vip: "web".into(), to: to.map(str::to_owned), for_s })
        };
        let remove = |name: &str| VoterRequest::Expel { name: name.into(), force: true, is_off: false };
        let section = "\n[[vip]]\nname = \"api\"\naddresses = [\"10.0.0.101/24\", \"fd00::1/64\"]\n".into();
        for (request, command) in [
            (Request::Leave, "leave"),
            (Request::Node(NodeCommand::Standby { on: true, force: true }), "standby --force"),
            (move_to(Some("lb2"), Some(60)), "move web lb2 --for 60s"),
            (move_to(None, None), "move web auto"),
            (Request::Voters(remove("lb3")), "remove lb3 --force"),
            (Request::Voters(remove("x` \x1b[2J")), "remove \"x` \\u{1b}[2J\" --force"),
            (Request::Settings(SettingsRequest::Add { section }), "vip add 10.0.0.101/24 fd00::1/64"),
        ] {
            assert_eq!(request.command().as_deref(), Some(command));
        }
        for request in [Request::Snapshot, Request::Settings(SettingsRequest::Show)] {
            assert_eq!(request.command(), None);
        }
    }
}
