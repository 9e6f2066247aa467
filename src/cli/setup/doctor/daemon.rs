//! Problems that the daemon knows of: of this node, the other members, and the cluster.

use crate::cli::change::orders;
use crate::cli::show::status;
use haclusterd_proto::Role;
use haclusterd_proto::control::{Member, MemberState, Snapshot, VipState};
use haclusterd_proto::problem::{Code, ProblemKind};

pub(super) fn problems(snapshot: &Snapshot) -> Vec<String> {
    let unreachable =
        snapshot.vips.iter().filter(|vip| vip.state == VipState::Unreachable && orders::has_arrived(vip));
    let mut problems: Vec<String> = unreachable
        .map(|vip| match (&vip.owner, &vip.dead_link) {
            (Some(owner), Some(link)) => {
                ProblemKind::OnDeadLink { vip: &vip.name, why: &vip.reason, owner, link }.text()
            }
            _ => ProblemKind::OwnerUnreachable { vip: &vip.name, why: &vip.reason }.text(),
        })
        .collect();
    let summary = snapshot.summary();
    for problem in &summary.problems {
        if problem.is_any(&[Code::NoCarrier, Code::NoMajority, Code::NoBackup, Code::TooFewVoters])
            && let Some(fix) = &problem.fix
        {
            problems.push(format!("{}; {fix}", problem.text));
        }
    }
    problems.extend(snapshot.warnings.iter().cloned());
    let unhealthy = status::members_with_problems(snapshot);
    problems.extend(unhealthy.map(|member| format!("{}: {}", member.name, member.reason)));
    if summary.lost_carrier().is_none() {
        problems.extend(snapshot.members.iter().filter_map(|member| connection_problem(member, snapshot)));
    }
    problems.extend(unknown_nodes(snapshot));
    let counter = |name: &str| snapshot.counters.get(name).copied();
    if counter("core_realtime") == Some(0) {
        problems.push(ProblemKind::NoRealtime.text());
    }
    if counter("core_resident") == Some(0) {
        problems.push(ProblemKind::NotResident.text());
    }
    if counter("connections_hung") > Some(0) {
        problems.push(ProblemKind::ForwardingFails.text());
    }
    let own_version = crate::release::VERSION;
    if snapshot.version != own_version {
        problems.push(ProblemKind::OtherVersion { daemon: &snapshot.version, command: own_version }.text());
    }
    if let Some(node) = snapshot.members.iter().find(|member| member.is_self && member.standby) {
        problems.push(ProblemKind::InStandby { node: &node.name }.text());
    }
    problems
}

/// Whether there are other members, and all of them are alive.
pub(super) fn reaches_other_members(snapshot: &Snapshot) -> bool {
    let others =
        || snapshot.members.iter().filter(|member| !member.is_self && member.state != MemberState::Left);
    others().next().is_some() && others().all(|member| member.state == MemberState::Alive)
}

/// The first VIP whose `prefer` or `only` names a node that is not a member, for example one that was removed.
fn unknown_nodes(snapshot: &Snapshot) -> Option<String> {
    let is_member = |name: &String| {
        snapshot.members.iter().any(|member| member.name == *name && member.state != MemberState::Left)
    };
    snapshot.vips.iter().find_map(|vip| {
        let node = vip.prefer.iter().chain(&vip.only).find(|name| !is_member(name))?;
        Some(ProblemKind::UnknownNode { vip: &vip.name, node }.text())
    })
}

/// Advice that would make the cluster safer. It does not count as a problem.
pub(super) fn suggestions(snapshot: &Snapshot) -> Vec<String> {
    let hosts = snapshot.cluster.keepalived_nodes.join(", ");
    if !hosts.is_empty() && snapshot.members.len() > 1 {
        return vec![format!(
            "to get alerts and cluster settings, run `haclusterd migrate --finish` on {hosts}"
        )];
    }

    voters_in_rooms(snapshot).into_iter().collect()
}

/// The cluster knows no rooms. A witness beside more than two hosts suggests that there are some.
fn voters_in_rooms(snapshot: &Snapshot) -> Option<String> {
    let members = snapshot.members.iter().filter(|member| member.state != MemberState::Left);
    let (witnesses, hosts): (Vec<&Member>, Vec<_>) = members.partition(|member| member.role == Role::Witness);
    let is_by_chance = snapshot.cluster.voters.len() == 3 && !snapshot.cluster.voters_chosen;
    (is_by_chance && !witnesses.is_empty() && hosts.len() >= 4).then(|| {
        format!(
            "only {} vote; if two of them share a room, its failure ends the service: for five voters, set voters_max = 5 \
             with `haclusterd settings edit`, or name one voter in each room with `haclusterd voter add` and `voter remove`",
            snapshot.cluster.voters.join(", ")
        )
    })
}

/// A member whose adverts do not reach this node.
fn connection_problem(member: &Member, snapshot: &Snapshot) -> Option<String> {
    let (node, own) = (&member.name, &snapshot.node);
    let address = &member.known_address().map_or_else(|| node.clone(), |address| address.to_string());
    let port = snapshot.port_to_open(member);
    match member.state {
        MemberState::Joining => Some(ProblemKind::NoAdvertYet { node, address, port, own }.text()),
        MemberState::Failed => Some(ProblemKind::NoMoreAdverts { node, address, port, own }.text()),
        MemberState::Alive | MemberState::Suspect | MemberState::Left => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::sample;

    #[test]
    fn a_healthy_cluster_has_no_problems() {
        let mut snapshot = sample::three_nodes();
        snapshot.version = crate::release::VERSION.into();
        assert_eq!(problems(&snapshot), Vec::<String>::new());
    }

    #[test]
    fn remedies_name_the_own_port_if_a_members_address_is_unknown() {
        for state in [MemberState::Joining, MemberState::Suspect, MemberState::Failed] {
            let mut snapshot = Snapshot { health: None, ..sample::lb3_failed() };
            snapshot.members[0].address.set_port(7000);
            snapshot.members[2].address = ([0; 4], 0).into();
            snapshot.members[2].state = state;

            // Alerts and the status page have the remedies of `status`.
            let texts = problems(&snapshot).join("\n") + &status::render(&snapshot, true);
            assert!(texts.contains("UDP port 7000"), "{texts}");
            assert!(!texts.contains("port 0") && !texts.contains("0.0.0.0"), "{texts}");
        }
    }

    #[test]
    fn each_problem_is_listed() {
        let mut snapshot = sample::lb3_failed();
        snapshot.members[0].standby = true;
        snapshot.counters.insert("core_realtime".into(), 0);
        snapshot.vips[0].prefer = vec!["lb3".into(), "lb9".into()];
        let found = problems(&snapshot).join("\n");
        for part in
            ["lb3 does not answer", "UDP port", "CAP_SYS_NICE", "lb1 is in standby", "web names the node lb9"]
        {
            assert!(found.contains(part), "{part}: {found}");
        }
    }
}
