//! The state of a cluster in one word, and what is broken. Commands, metrics and the status page all show this one assessment.

use crate::control::{Degree, Health, Member, MemberState, Mode, Snapshot, Vip, VipState};
use crate::member::CheckState;
pub use crate::problem::Problem;
use crate::problem::ProblemKind;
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
    /// The node knows no owner of a VIP, but the nodes that it cannot reach may have one. The state is then `Down`.
    #[serde(default)]
    pub cut_off: bool,
}

impl Summary {
    /// The state as people read it.
    #[must_use]
    pub fn word(&self) -> String {
        if self.cut_off { "UNKNOWN".into() } else { self.state.to_string() }
    }
}

/// A member that has sent no advert counts as failed once it has been known for this long.
const MAX_JOINING_MS: u64 = 3000;

impl Snapshot {
    /// The daemon's summary. If it has sent none, one is made, without the ages that only the daemon knows.
    #[must_use]
    pub fn summary(&self) -> Summary {
        self.health.clone().unwrap_or_else(|| self.summary_with(self.own_problems()))
    }

    /// The problems that other nodes may not see for themselves: the warnings, and voters that are out of contact.
    #[must_use]
    pub fn own_problems(&self) -> Vec<Problem> {
        self.contact_problem().into_iter().chain(self.warnings.iter().cloned().map(Problem::new)).collect()
    }

    /// The problem that a voter is out of contact, although it is alive and this node has a majority.
    #[must_use]
    pub fn contact_problem(&self) -> Option<Problem> {
        if self.is_stranded() { None } else { self.voters_problem() }
    }

    /// The summary in which `reported` stands for the [own problems](Snapshot::own_problems) of all nodes.
    #[must_use]
    pub fn summary_with(&self, reported: Vec<Problem>) -> Summary {
        let mut problems: Vec<Problem> = self.vips.iter().filter_map(|vip| self.vip_problem(vip)).collect();
        let served = self.vips.len() - problems.len();
        if self.is_stranded() {
            problems.extend(self.voters_problem());
        }
        problems.extend(self.cluster.shared_failures.iter().filter_map(|check| self.shared_problem(check)));
        problems.extend(
            self.members
                .iter()
                .filter(|member| !self.has_only_shared_pages(member))
                .filter_map(|member| member_problem(member, self.start_command())),
        );
        problems.extend(self.standby_problem());
        problems.extend(reported);
        let state = match () {
            () if served < self.vips.len() => State::Down,
            () if problems.is_empty() => State::Ok,
            () => State::Degraded,
        };
        let nodes = self.members.iter().filter(|member| member.state != MemberState::Left).count();
        let cut_off = self.is_cut_off();
        let vips = if cut_off {
            "this node is cut off, and does not know whether the VIPs are served".into()
        } else {
            format!("{served} of {} VIPs served", self.vips.len())
        };
        let mut text = format!("{vips}, {} of {nodes} nodes alive", self.cluster.members_alive);
        let in_standby =
            self.members.iter().filter(|member| member.standby && member.state == MemberState::Alive);
        text.extend(in_standby.map(|member| format!(", {} in standby", member.name)));
        Summary { state, text, problems, cut_off }
    }

    /// See [`Summary::cut_off`].
    fn is_cut_off(&self) -> bool {
        let missing = self.cluster.voters.len().saturating_sub(self.cluster.voters_in_contact);
        let others_may_own = match self.cluster.mode {
            Mode::Quorum => missing >= self.cluster.quorum,
            Mode::TwoNode | Mode::Single => missing > 0,
            Mode::Joining => true,
        };
        others_may_own && self.vips.iter().any(|vip| vip.state == VipState::Unowned)
    }

    /// Whether this node can get no lease, for lack of voters.
    fn is_stranded(&self) -> bool {
        self.cluster.mode == Mode::Joining || self.lacks_majority()
    }

    /// The first VIP that could not fail over, because its other nodes are in standby.
    fn standby_problem(&self) -> Option<Problem> {
        let is_alone = |vip: &&Vip| vip.owner.is_some() && vip.next_owner.is_none() && vip.role.is_none();
        self.vips.iter().filter(is_alone).find_map(|vip| {
            let could_own = |member: &&Member| {
                member.standby
                    && member.state == MemberState::Alive
                    && member.role == crate::Role::Member
                    && (vip.only.is_empty() || vip.only.contains(&member.name))
            };
            let node = &self.members.iter().find(could_own)?.name;
            Some(ProblemKind::BackupInStandby { node, vip: &vip.name }.into())
        })
    }

    fn lacks_majority(&self) -> bool {
        matches!(self.cluster.mode, Mode::Quorum | Mode::Single)
            && self.cluster.voters_in_contact < self.cluster.quorum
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
        let in_standby = in_standby.map(|member| member.name.as_str());
        let cloud_error = vip.cloud.as_ref().and_then(|cloud| cloud.error.as_ref());
        let kind = match vip.state {
            VipState::Active => {
                // With a bad page, the owner still serves clients.
                let is_down = |owner: &&Member| match (vip.owner_failure, owner.failure) {
                    // The daemons of earlier releases report no degrees.
                    (None, None) => {
                        vip.checks.is_none() && owner.health == Health::Failed && owner.priority.is_none()
                    }
                    (degree, _) => degree == Some(Degree::Down),
                };
                ProblemKind::OwnerFails { vip: name, owner: &owner.filter(is_down)?.name, in_standby }
            }
            VipState::Moving => ProblemKind::Moving { vip: name },
            VipState::Unowned if self.is_cut_off() => ProblemKind::OwnerUnknown { vip: name, why: reason },
            VipState::Unowned => ProblemKind::Unowned {
                vip: name,
                why: reason,
                has_majority: !self.lacks_majority(),
                in_standby,
            },
            VipState::Conflict => ProblemKind::OnTwoHosts {
                vip: name,
                why: reason,
                interface,
                address: vip.addresses.first().and_then(|address| address.split('/').next()).unwrap_or(name),
                is_alone: self.members.len() == 1,
            },
            VipState::Unreachable => ProblemKind::Unreachable {
                vip: name,
                why: cloud_error.unwrap_or(reason),
                next: vip.next_owner.as_deref(),
                cloud_fails: cloud_error.is_some(),
                is_stuck: match (&vip.cloud, &vip.next_owner) {
                    (Some(cloud), Some(next)) => !cloud.routes_to_owner && cloud.unable.contains(next),
                    _ => false,
                },
            },
        };
        Some(kind.into())
    }

    /// `None`: the check has failed everywhere lately, but passes at the moment.
    fn shared_problem(&self, name: &str) -> Option<Problem> {
        let alive = self.members.iter().filter(|member| member.state == MemberState::Alive);
        let failed = alive.flat_map(|member| failed_checks(member).map(move |check| (member, check)));
        let (member, check) = failed
            .filter(|(_, check)| check.name == name)
            .min_by_key(|(member, _)| member.failure != Some(Degree::Page))?;
        let kind = match member.failure {
            Some(Degree::Page) => ProblemKind::ApplicationFails { why: &check.reason },
            _ => ProblemKind::CheckFailsEverywhere { check: name },
        };
        Some(Problem { age_ms: Some(member.unchanged_ms), ..kind.into() })
    }

    /// The command that starts a daemon. Other nodes probably have the same service as this one.
    fn start_command(&self) -> &'static str {
        if self.cluster.as_keepalived { "systemctl start keepalived" } else { "systemctl start haclusterd" }
    }

    /// Whether [`Snapshot::shared_problem`] says all that is wrong with the member.
    fn has_only_shared_pages(&self, member: &Member) -> bool {
        let is_explained =
            |name| self.cluster.shared_failures.contains(name) || self.cluster.roles.contains(name);
        member.state == MemberState::Alive
            && member.failure == Some(Degree::Page)
            && failed_checks(member).all(|check| is_explained(&check.name))
    }

    /// `None`: all voters are in contact, or enough are and the others are listed as failed members.
    fn voters_problem(&self) -> Option<Problem> {
        let cluster = &self.cluster;
        let (contacts, voters) = (cluster.voters_in_contact, cluster.voters.len());
        let failed = self.members.iter().filter(|member| member.voter && is_missing(member)).count();
        let is_alive = |name: &&String| {
            self.members.iter().any(|member| member.name == **name && member.state == MemberState::Alive)
        };
        let absent: Vec<String> = cluster.voters.iter().filter(|name| !is_alive(name)).cloned().collect();
        let (quorum, absent, start) = (cluster.quorum, &absent[..], self.start_command());
        let kind = if cluster.mode == Mode::Joining {
            ProblemKind::VotersUnknown
        } else if self.lacks_majority() {
            ProblemKind::NoMajority { contacts, voters: &cluster.voters, quorum, absent, start }
        } else if contacts + failed < voters {
            ProblemKind::VoterOutOfContact { contacts, voters, quorum, absent, start }
        } else {
            return None;
        };
        Some(kind.into())
    }
}

fn failed_checks(member: &Member) -> impl Iterator<Item = &CheckState> {
    member.checks.iter().filter(|check| check.health == Health::Failed)
}

fn is_missing(member: &Member) -> bool {
    match member.state {
        MemberState::Suspect | MemberState::Failed => true,
        MemberState::Joining => member.unchanged_ms > MAX_JOINING_MS,
        MemberState::Alive | MemberState::Left => false,
    }
}

/// `start`: the command that starts a daemon.
fn member_problem(member: &Member, start: &str) -> Option<Problem> {
    let Member { name: node, reason: why, state, .. } = member;
    if is_missing(member) {
        let kind = match state {
            _ if member.unreadable => ProblemKind::NoReadableAdverts { node },
            _ if member.standby => ProblemKind::InMaintenance { node, start },
            MemberState::Suspect => ProblemKind::Suspect { node, start },
            _ => ProblemKind::Failed { node, start },
        };
        return Some(Problem { age_ms: member.last_advert_ms, ..kind.into() });
    }
    let nginx = failed_checks(member).find(|check| check.name == "nginx");
    let kind = match member.health {
        _ if *state != MemberState::Alive => return None,
        Health::Failed if member.failure == Some(Degree::Page) => ProblemKind::PageFails { node, why },
        Health::Failed if nginx.is_some_and(|check| !check.is_about_log_disk()) => {
            ProblemKind::NginxFails { node, why }
        }
        Health::Failed => ProblemKind::CheckFails { node, why },
        Health::Saturated => ProblemKind::Saturated { node, why },
        Health::Warn => ProblemKind::CheckWarns { node, why },
        Health::Ok | Health::Unknown | Health::Unchecked => return None,
    };
    Some(Problem { age_ms: Some(member.unchanged_ms), ..kind.into() })
}
