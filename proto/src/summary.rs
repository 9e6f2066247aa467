//! The state of a cluster in one word, and what is broken. Commands, metrics and the status page all show this one assessment.

use crate::control::{Degree, Health, Member, MemberState, Mode, Removal, Snapshot, Vip, VipState};
use crate::member::{CheckCause, CheckState, after_name};
pub use crate::problem::Problem;
use crate::problem::{Code, ProblemKind, recover_command};
use crate::ranking::Service;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The state of the cluster. Its number is the exit code of `haclusterd status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum State {
    /// Every VIP is served, would survive the loss of any one node as far as its configuration allows, and nothing
    /// needs attention.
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
    /// The codes of the problems for which a VIP does not count as served.
    pub const OUTAGE_CODES: [Code; 6] = [
        Code::OwnerFails,
        Code::Moving,
        Code::OwnerUnknown,
        Code::Unowned,
        Code::OnTwoHosts,
        Code::Unreachable,
    ];

    /// The codes of the problems that only say that other nodes are silent.
    const SILENCE_CODES: [Code; 6] = [
        Code::NoMajority,
        Code::VoterOutOfContact,
        Code::Failed,
        Code::Suspect,
        Code::Stopped,
        Code::InMaintenance,
    ];

    /// The problem that this node has no carrier, and so cannot know whether the others run.
    #[must_use]
    pub fn lost_carrier(&self) -> Option<&Problem> {
        self.problems.first().filter(|problem| problem.is(Code::NoCarrier))
    }

    /// Why this VIP does not count as served. `None`: it does, or this node was removed.
    #[must_use]
    pub fn problem_of(&self, vip: &str) -> Option<&Problem> {
        self.problems
            .iter()
            .find(|it| it.subject.as_deref() == Some(vip) && it.is_any(&Summary::OUTAGE_CODES))
    }

    /// The state as people read it.
    #[must_use]
    pub fn word(&self) -> String {
        if self.cut_off { "UNKNOWN".into() } else { self.state.to_string() }
    }

    /// Whether the node that has made this summary was removed from the cluster.
    #[must_use]
    pub fn is_of_removed_node(&self) -> bool {
        self.problems.iter().any(|it| it.is(Code::Removed))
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
    pub(crate) fn own_problems(&self) -> Vec<Problem> {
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
        let mut problems: Vec<Problem> = self
            .vips
            .iter()
            .filter_map(|vip| self.vip_problem(vip).or_else(|| reported_conflict(vip, &reported)))
            .collect();
        let served = self.vips.len() - problems.len();

        // A refused node seems to have failed, but it runs. Starting it would not help, and a recovery could cause two owners.
        // The other kinds with that code have an instance.
        let (refusals, reported): (Vec<_>, Vec<_>) =
            reported.into_iter().partition(|it| it.is(Code::TooOld) && it.instance == 0);
        let is_refused = |name: &String| refusals.iter().any(|it| it.subject.as_ref() == Some(name));
        problems.extend(refusals.iter().cloned());

        if self.is_stranded() && !self.cluster.voters.iter().any(is_refused) {
            problems.extend(self.voters_problem());
        }
        problems.extend(self.cluster.shared_failures.iter().filter_map(|check| self.shared_problem(check)));
        problems.extend(
            self.members
                .iter()
                .filter(|member| !self.has_only_shared_pages(member) && !is_refused(&member.name))
                .filter_map(|member| self.member_problem(member)),
        );
        problems.extend(self.standby_problem());
        problems.extend(self.size_problem());
        problems.extend(reported.into_iter().filter(|problem| !self.repeats_conflict(problem)));
        // Any other problem is the likely cause of these, and has a better remedy.
        if problems.is_empty() {
            problems.extend(self.redundancy_problem());
        }
        let state = match () {
            () if served < self.vips.len() => State::Down,
            () if problems.is_empty() => State::Ok,
            () => State::Degraded,
        };

        // A removed node takes the members for strangers, so its other remedies would harm the cluster.
        if problems.iter().any(|it| it.is(Code::Removed)) {
            problems.retain(|it| it.is(Code::Removed));
        }
        // Without a carrier, all other nodes seem to have failed. Starting them would not help, and a recovery would harm.
        if let Some(at) = problems.iter().position(|it| it.is(Code::NoCarrier)) {
            let cause = problems.remove(at);
            problems.retain(|problem| !problem.is_any(&Summary::SILENCE_CODES));
            problems.insert(0, cause);
        }

        let nodes = self.nodes();
        let cut_off = self.is_cut_off();
        let vips = if cut_off {
            "this node is cut off, and does not know whether the VIPs are served".into()
        } else {
            let word = if self.vips.iter().all(|vip| self.is_checked(vip)) { "served" } else { "owned" };
            format!("{served} of {} VIPs {word}", self.vips.len())
        };
        let mut text = format!("{vips}, {} of {nodes} nodes alive", self.cluster.members_alive);
        let in_standby =
            self.members.iter().filter(|member| member.standby && member.state == MemberState::Alive);
        text.extend(in_standby.map(|member| format!(", {} in standby", member.name)));
        Summary { state, text, problems, cut_off }
    }

    /// Whether no other member is alive, although one of them should be. With a direct cable, a planned reboot of the other host also
    /// ends the carrier, and that must cause no alert.
    #[must_use]
    pub fn hears_nobody(&self) -> bool {
        let others = || self.members.iter().filter(|it| !it.is_self && it.state != MemberState::Left);
        others().all(|member| member.state != MemberState::Alive)
            && others().any(|member| !member.standby && !member.stopped)
    }

    /// Whether the problem only says what the problem of a VIP on two hosts does.
    fn repeats_conflict(&self, problem: &Problem) -> bool {
        self.vips.iter().filter(|vip| vip.state == VipState::Conflict).any(|vip| {
            let same = Problem::from(ProblemKind::AddressInUse { vip: &vip.name, why: &vip.reason });
            problem.code == same.code && problem.instance == same.instance
        })
    }

    /// Whether a check counts for the VIP on its owner, or on any member if the owner is unknown. Without a check, nothing
    /// shows that a service runs. That of the BGP sessions does not show it either.
    fn is_checked(&self, vip: &Vip) -> bool {
        let has_check = |member: &Member| {
            member.checks.iter().any(|check| check.name != "bgp" && vip.counts(check, &self.cluster.roles))
        };
        match vip.owner.as_ref().and_then(|name| self.member(name)) {
            _ if vip.role.is_some() => true,
            Some(owner) => has_check(owner),
            None => self.members.iter().any(has_check),
        }
    }

    fn nodes(&self) -> usize {
        self.members.iter().filter(|member| member.state != MemberState::Left).count()
    }

    /// The problem that hosts of a group have never joined, or were not replaced.
    fn size_problem(&self) -> Option<Problem> {
        let (nodes, expected) = (self.nodes(), usize::from(self.cluster.expected_nodes?));
        let command = self.on_manager(&format!("haclusterd voter expect {nodes}"));
        (nodes < expected)
            .then(|| ProblemKind::TooFewNodes { nodes, expected, command: command.as_deref() }.into())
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
        self.vips.iter().find_map(|vip| {
            let mut backups = self.members.iter().filter(|member| vip.unfit_backups.contains(&member.name));
            let node = &backups.find(|member| member.standby && member.state == MemberState::Alive)?.name;
            Some(ProblemKind::BackupInStandby { node, vip: &vip.name }.into())
        })
    }

    /// The problem that a single failure would end the service, although the configuration offers better.
    fn redundancy_problem(&self) -> Option<Problem> {
        if let Some(Vip { name, owner: Some(owner), unfit_backups, .. }) =
            self.vips.iter().find(|vip| !vip.unfit_backups.is_empty())
        {
            return Some(ProblemKind::NoBackup { vip: name, owner, backups: unfit_backups }.into());
        }
        let is_at_risk =
            self.vips.iter().any(|vip| vip.needs.as_ref().is_some_and(|needs| !needs.is_empty()));
        let auto = if self.cluster.voters_chosen { self.on_manager("haclusterd voter auto") } else { None };
        (self.cluster.lacks_voters && is_at_risk)
            .then(|| ProblemKind::TooFewVoters { voters: &self.cluster.voters, auto: auto.as_deref() }.into())
    }

    /// A command that changes the cluster, with the node on which it must run. `None`: no such node is alive.
    fn on_manager(&self, command: &str) -> Option<String> {
        let managers = &self.cluster.managed_from;
        if managers.is_empty() || managers.contains(&self.node) {
            return Some(command.into());
        }
        Some(format!("on {}: {command}", managers.iter().find(|name| self.is_alive(name))?))
    }

    fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name && member.state != MemberState::Left)
    }

    fn is_alive(&self, name: &str) -> bool {
        self.member(name).is_some_and(|member| member.state == MemberState::Alive)
    }

    /// The member's failed checks that count for the VIP, including its role.
    fn failures<'a>(&self, vip: &Vip, member: &'a Member) -> impl Iterator<Item = &'a CheckState> {
        failed_checks(member)
            .filter(|check| vip.role.as_ref() == Some(&check.name) || vip.counts(check, &self.cluster.roles))
    }

    fn lacks_majority(&self) -> bool {
        matches!(self.cluster.mode, Mode::Quorum | Mode::Single)
            && self.cluster.voters_in_contact < self.cluster.quorum
    }

    fn vip_problem(&self, vip: &Vip) -> Option<Problem> {
        let Vip { name, reason, interface, .. } = vip;
        let owner = vip.owner.as_ref().and_then(|name| self.member(name));
        let in_standby = self.members.iter().find(|member| {
            member.standby
                && member.state == MemberState::Alive
                && member.role == crate::Role::Member
                && vip.allows(member)
                && self.failures(vip, member).next().is_none()
        });
        let in_standby = in_standby.map(|member| member.name.as_str());
        let cloud_error = vip.cloud.as_ref().and_then(|cloud| cloud.error.as_ref());
        let kind = match vip.state {
            // The master of a virtual router is only named by its address.
            VipState::Active
                if owner.is_none() && vip.term == 0 && vip.owner_failure == Some(Degree::Down) =>
            {
                ProblemKind::OwnerFails {
                    vip: name,
                    owner: vip.owner.as_ref()?,
                    why: "see `haclusterd status` there",
                    in_standby,
                }
            }
            VipState::Active => {
                let owner = owner.filter(|owner| is_dead(vip, owner))?;
                let closed = vip.closed_ports.iter().filter(|it| it.node == owner.name && !it.is_filtered);
                let closed: Vec<u16> = closed.map(|it| it.port).collect();
                if !closed.is_empty() && closed == vip.ports && self.failures(vip, owner).next().is_none() {
                    let ports = &crate::ports::in_words(closed);
                    return Some(ProblemKind::OwnerHasNoPort { vip: name, owner: &owner.name, ports }.into());
                }

                // The owner's record can arrive after its advert.
                let why = &reasons(self.failures(vip, owner))
                    .unwrap_or_else(|| format!("see `haclusterd status` on {}", owner.name));
                return Some(
                    ProblemKind::OwnerFails { vip: name, owner: &owner.name, why, in_standby }.into(),
                );
            }
            VipState::Moving => ProblemKind::Moving { vip: name },
            VipState::Unowned if self.is_cut_off() => ProblemKind::OwnerUnknown { vip: name, why: reason },
            VipState::Unowned => ProblemKind::Unowned {
                vip: name,
                why: reason,
                needs_other_nodes: !vip.only.is_empty() && !vip.only.iter().any(|node| self.is_alive(node)),
                has_majority: !self.lacks_majority(),
                in_standby,
            },
            // Only the master of a virtual router owns addresses without a term.
            VipState::Conflict if vip.owned_here && vip.term == 0 => {
                ProblemKind::RouterOnTwoHosts { vip: name, why: reason }
            }
            VipState::Conflict => ProblemKind::OnTwoHosts {
                vip: name,
                why: reason,
                interface,
                address: &vip.addresses.first().map_or(name.clone(), |net| net.addr().to_string()),
                is_alone: self.members.len() == 1,
            },
            VipState::Unreachable if vip.dead_link.is_some() => ProblemKind::OnDeadLink {
                vip: name,
                why: reason,
                owner: vip.owner.as_ref()?,
                link: vip.dead_link.as_ref()?,
            },
            VipState::Unreachable => ProblemKind::Unreachable {
                vip: name,
                why: cloud_error.unwrap_or(reason),
                next: vip.next_owner.as_deref().filter(|next| {
                    self.member(next).is_some_and(|next| self.failures(vip, next).next().is_none())
                }),
                cloud_fails: cloud_error.is_some(),
                is_stuck: vip.cloud.as_ref().is_some_and(|cloud| {
                    !cloud.routes_to_owner && cloud.unable.iter().any(|node| Some(node) != vip.owner.as_ref())
                }),
            },
        };
        Some(kind.into())
    }

    /// `None`: the check has failed everywhere lately, but passes at the moment.
    fn shared_problem(&self, name: &str) -> Option<Problem> {
        let alive = self.members.iter().filter(|member| member.state == MemberState::Alive);
        let failed = alive.flat_map(|member| failed_checks(member).map(move |check| (member, check)));

        // A full log disk and a dead nginx share no cause, and a VIP does move between them.
        let about_disk: Vec<bool> = failed
            .clone()
            .filter(|(_, check)| check.name == name)
            .map(|(_, check)| check.cause() == CheckCause::LogDisk)
            .collect();
        if about_disk.contains(&true)
            && about_disk.contains(&false)
            && !self.members.iter().any(|member| self.has_only_shared_pages(member))
        {
            return None;
        }

        let (member, check) = failed
            .filter(|(_, check)| check.name == name)
            .min_by_key(|(member, _)| member.failure != Some(Degree::Page))?;
        let kind = match member.failure {
            Some(Degree::Page) => ProblemKind::ApplicationFails { why: &check.reason },
            _ => ProblemKind::CheckFailsEverywhere { check: name },
        };
        Some(Problem { age_ms: Some(member.unchanged_ms), ..kind.into() })
    }

    /// The UDP port that a firewall must allow for this member. If its address is unknown, it must first reach this node's port.
    #[must_use]
    pub fn port_to_open(&self, member: &Member) -> u16 {
        let own = self.members.iter().find(|it| it.is_self).unwrap_or(member);
        member.known_address().unwrap_or(own.address).port()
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
        let (alive, absent): (Vec<String>, Vec<String>) =
            cluster.voters.iter().cloned().partition(|name| self.is_alive(name));
        let heir = self
            .members
            .iter()
            .find(|member| member.state == MemberState::Alive && member.role == crate::Role::Member);
        let recover = match heir {
            Some(heir) if alive.len() < cluster.quorum => {
                self.on_manager(&recover_command(&alive, &heir.name))
            }
            _ => None,
        };
        let (quorum, absent, start) = (cluster.quorum, &absent[..], self.start_command());
        let kind = if cluster.mode == Mode::Joining {
            ProblemKind::VotersUnknown
        } else if self.lacks_majority() {
            ProblemKind::NoMajority {
                contacts,
                voters: &cluster.voters,
                quorum,
                absent,
                start,
                recover: recover.as_deref(),
            }
        } else if contacts + failed < voters {
            let quorum = if cluster.mode == Mode::TwoNode { 1 } else { quorum };
            ProblemKind::VoterOutOfContact { contacts, voters, quorum, absent, start }
        } else {
            return None;
        };
        Some(kind.into())
    }

    fn member_problem(&self, member: &Member) -> Option<Problem> {
        let Member { name: node, state, .. } = member;
        if is_missing(member) {
            let start = self.start_command();
            let remove = member.removal.and_then(|removal| {
                let option = if removal == Removal::PoweredOff { " --powered-off" } else { "" };
                self.on_manager(&format!("haclusterd remove {node}{option}"))
            });
            let (remove, port) = (remove.as_deref().zip(member.removal), self.port_to_open(member));
            let kind = match state {
                _ if member.unreadable => ProblemKind::NoReadableAdverts { node },
                _ if member.standby => ProblemKind::InMaintenance { node, start },
                _ if member.stopped => ProblemKind::Stopped { node, start, remove },
                MemberState::Suspect => ProblemKind::Suspect { node, start, port },
                _ => ProblemKind::Failed { node, start, port, remove },
            };
            return Some(Problem { age_ms: member.last_advert_ms, ..kind.into() });
        }
        // The member's reason is only that of its worst check, but that in full length.
        let others = failed_checks(member).filter(|check| {
            !self.cluster.roles.contains(&check.name) && after_name(&check.name, &member.reason).is_none()
        });
        let why = &match reasons(others) {
            Some(others) => format!("{}; {others}", member.reason),
            None => member.reason.clone(),
        };
        let nginx = failed_checks(member).find(|check| check.name == "nginx");
        let kind = match member.health {
            _ if *state != MemberState::Alive => return None,
            Health::Failed if member.failure == Some(Degree::Page) => ProblemKind::PageFails { node, why },
            Health::Failed if nginx.is_some_and(|check| check.cause() != CheckCause::LogDisk) => {
                ProblemKind::NginxFails { node, why }
            }
            Health::Failed => ProblemKind::CheckFails { node, why },
            Health::Saturated => ProblemKind::Saturated { node, why },
            Health::Warn => ProblemKind::CheckWarns { node, why },
            Health::Ok | Health::Unknown | Health::Unchecked => return None,
        };
        Some(Problem { age_ms: Some(member.unchanged_ms), ..kind.into() })
    }
}

/// Whether the VIP's service is down on its owner.
fn is_dead(vip: &Vip, owner: &Member) -> bool {
    if let Some(rank) = vip.rank_of(&owner.name) {
        return rank.service == Service::Dead;
    }

    // The owner is no longer a candidate. Its degrees may not have arrived yet.
    match (vip.owner_failure, owner.failure) {
        (None, None) => vip.checks.is_none() && owner.health == Health::Failed && owner.priority.is_none(),
        (degree, _) => degree == Some(Degree::Down) && !vip.owner_answers,
    }
}

/// The conflict of a virtual router, on a backup. Only its masters can find it.
fn reported_conflict(vip: &Vip, reported: &[Problem]) -> Option<Problem> {
    let conflict = Problem::from(ProblemKind::TwoMasters { vip: &vip.name, why: "" });
    let is_reported = reported.iter().any(|it| it.code == conflict.code && it.instance == conflict.instance);
    is_reported.then(|| ProblemKind::RouterOnTwoHosts { vip: &vip.name, why: "two masters" }.into())
}

/// Why these checks fail. Each reason begins with the check's name. `None`: there are no checks.
fn reasons<'a>(checks: impl Iterator<Item = &'a CheckState>) -> Option<String> {
    checks.map(|check| check.reason.clone()).reduce(|all, one| format!("{all}; {one}"))
}

fn failed_checks(member: &Member) -> impl Iterator<Item = &CheckState> + Clone {
    member.checks.iter().filter(|check| check.health == Health::Failed)
}

fn is_missing(member: &Member) -> bool {
    match member.state {
        MemberState::Suspect | MemberState::Failed => true,
        MemberState::Joining => member.unchanged_ms > MAX_JOINING_MS,
        MemberState::Alive | MemberState::Left => false,
    }
}
