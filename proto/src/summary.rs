//! The state of a cluster in one word, and what is broken. Commands, metrics and the status page all show this one assessment.

use crate::control::{Health, Member, MemberState, Mode, Snapshot, Vip, VipState};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The state of the cluster. Its number is the exit code of `haclusterd status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum State {
    /// Every VIP is served, and nothing needs attention.
    Ok = 0,
    /// Every VIP has an owner, but something needs attention.
    Degraded = 1,
    /// Clients cannot use at least one VIP.
    Down = 2,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["OK", "DEGRADED", "DOWN"][*self as usize])
    }
}

/// The state of the cluster, as one node knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The state in one word.
    pub state: State,
    /// The state in one sentence.
    pub text: String,
    /// The worst ones first.
    pub problems: Vec<Problem>,
}

/// Something that an operator must fix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// What is broken.
    pub text: String,
    /// Time since the node that answers noticed it. `None`: not known.
    pub age_ms: Option<u64>,
    /// What to do. `None`: the text says that.
    pub fix: Option<String>,
}

impl Snapshot {
    /// The daemon's summary. If it has sent none, one is made, without the ages that only the daemon knows.
    #[must_use]
    pub fn summary(&self) -> Summary {
        if let Some(summary) = &self.health {
            return summary.clone();
        }
        let mut problems: Vec<Problem> = self.vips.iter().filter_map(|vip| self.vip_problem(vip)).collect();
        let served = self.vips.len() - problems.len();
        problems.extend(self.voters_problem());
        problems.extend(self.members.iter().filter_map(member_problem));
        problems.extend(self.warnings.iter().map(|text| Problem {
            text: text.clone(),
            age_ms: None,
            fix: None,
        }));
        let state = match () {
            () if served < self.vips.len() => State::Down,
            () if problems.is_empty() => State::Ok,
            () => State::Degraded,
        };
        let nodes = self.members.iter().filter(|member| member.state != MemberState::Left).count();
        let mut text = format!(
            "{served} of {} VIPs served, {} of {nodes} nodes alive",
            self.vips.len(),
            self.cluster.members_alive
        );
        let in_standby =
            self.members.iter().filter(|member| member.standby && member.state == MemberState::Alive);
        text.extend(in_standby.map(|member| format!(", {} in standby", member.name)));
        Summary { state, text, problems }
    }

    fn lacks_majority(&self) -> bool {
        self.cluster.mode == Mode::Quorum && self.cluster.voters_in_contact < self.cluster.quorum
    }

    fn vip_problem(&self, vip: &Vip) -> Option<Problem> {
        let Vip { name, reason, interface, .. } = vip;
        let owner = self.members.iter().find(|member| Some(&member.name) == vip.owner.as_ref());
        let in_standby = self.members.iter().find(|member| {
            member.standby
                && member.state == MemberState::Alive
                && member.role == crate::Role::Member
                && member.health != Health::Failed
        });
        let find_candidate = in_standby.map_or(format!("haclusterd explain {name}"), |member| {
            format!("haclusterd unstandby {}", member.name)
        });
        let cloud_error = vip.cloud.as_ref().and_then(|cloud| cloud.error.as_ref());
        let (text, fix) = match vip.state {
            VipState::Active => {
                // A check with a weight only lowers the priority.
                let owner = owner.filter(|owner| {
                    owner.health == Health::Failed && owner.priority.is_none() && vip.term > 0
                })?;
                (format!("{name} is on {}, whose checks fail", owner.name), Some(find_candidate))
            }
            VipState::Moving => {
                (format!("{name} is moving to a new owner"), Some("wait: haclusterd status --watch".into()))
            }
            VipState::Unowned => (
                format!("{name} has no owner: {reason}"),
                Some(find_candidate).filter(|_| !self.lacks_majority()),
            ),
            VipState::Conflict => {
                let address =
                    vip.addresses.first().and_then(|address| address.split('/').next()).unwrap_or(name);
                (
                    format!("{name} is on two hosts: {reason}"),
                    Some(format!("find them: arping -I {interface} {address}")),
                )
            }
            VipState::Unreachable => (
                format!("{name} cannot be reached: {}", cloud_error.unwrap_or(reason)),
                vip.next_owner.as_ref().map(|next| format!("haclusterd move {name} {next}")),
            ),
        };
        Some(Problem { text, age_ms: None, fix })
    }

    /// `None`: all voters are in contact, or enough are and the others are listed as failed members.
    fn voters_problem(&self) -> Option<Problem> {
        let cluster = &self.cluster;
        let (contacts, voters) = (cluster.voters_in_contact, cluster.voters.len());
        let failed = self.members.iter().filter(|member| member.voter && is_missing(member)).count();
        let is_alive = |name: &&String| {
            self.members.iter().any(|member| member.name == **name && member.state == MemberState::Alive)
        };
        let start = match cluster
            .voters
            .iter()
            .filter(|name| !is_alive(name))
            .cloned()
            .collect::<Vec<_>>()
            .join(", ")
        {
            absent if absent.is_empty() => "if no node has just started: haclusterd doctor".into(),
            absent => format!("on {absent}: systemctl start haclusterd"),
        };
        let in_contact =
            format!("{contacts} of {voters} voters are in contact with this node, {} needed", cluster.quorum);
        let (text, fix) = match () {
            () if cluster.mode == Mode::Joining => {
                ("this node does not know the voters yet".into(), "haclusterd doctor".into())
            }
            () if self.lacks_majority() => {
                (in_contact, start + "; if they are lost for good: haclusterd voter recover --help")
            }
            () if contacts + failed < voters => (in_contact, start),
            () => return None,
        };
        Some(Problem { text, age_ms: None, fix: Some(fix) })
    }
}

fn is_missing(member: &Member) -> bool {
    matches!(member.state, MemberState::Suspect | MemberState::Failed)
}

fn member_problem(member: &Member) -> Option<Problem> {
    let Member { name, reason, state, .. } = member;
    if is_missing(member) {
        let word = if *state == MemberState::Failed { "has failed" } else { "is suspect" };
        return Some(Problem {
            text: format!("{name} {word}: no adverts are received from it"),
            age_ms: member.last_advert_ms,
            fix: Some(format!(
                "on {name}: systemctl start haclusterd; if it is lost for good: haclusterd remove {name}"
            )),
        });
    }
    let has_failed =
        |name: &str| member.checks.iter().any(|check| check.name == name && check.health == Health::Failed);
    let (word, fix) = match member.health {
        _ if *state != MemberState::Alive => return None,
        Health::Failed if has_failed("nginx") && !reason.contains("disk") => {
            ("is unhealthy", "systemctl restart nginx")
        }
        Health::Failed => ("is unhealthy", "repair that, and test it: haclusterd check --run"),
        Health::Saturated => ("is saturated", "raise worker_connections, then: nginx -s reload"),
        Health::Warn => ("needs attention", "repair that, and test it: haclusterd check --run"),
        Health::Ok | Health::Unknown | Health::Unchecked => return None,
    };
    Some(Problem {
        text: format!("{name} {word}: {reason}"),
        age_ms: Some(member.unchanged_ms),
        fix: Some(format!("on {name}: {fix}")),
    })
}
