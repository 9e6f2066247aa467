//! Warns before a group from `join --create-with` shrinks to two nodes, which then need each other (F8).

use crate::cli::ANSWER_TIMEOUT;
use crate::cli::output::{print, table};
use crate::config;
use crate::io::api::control;
use haclusterd_proto::control::{MemberState, Request, Response, SettingsRequest, Snapshot};
use std::path::Path;

/// Prints the warning, if it applies. `node`: the name or ID of the node that goes. `None`: this node.
pub(in crate::cli) fn warn(node: Option<&str>, socket: &Path) {
    let Ok(snapshot) = control::snapshot(socket, ANSWER_TIMEOUT) else { return };
    let Some(warning) = warning(node.unwrap_or(&snapshot.node), &snapshot) else { return };

    let shown = control::ask(socket, &Request::Settings(SettingsRequest::Show), ANSWER_TIMEOUT);
    if let Ok(Response::Done(settings)) = shown
        && overrule_expected_nodes(&settings)
    {
        return;
    }
    print::error(&table::printable(&warning));
}

fn warning(node: &str, snapshot: &Snapshot) -> Option<String> {
    let expected = snapshot.cluster.expected_nodes?;
    if expected < 3 {
        return None;
    }

    let members = snapshot.members.iter().filter(|member| member.state != MemberState::Left);
    let (going, staying): (Vec<_>, Vec<_>) = members.partition(|member| member.is_called(node));
    let ([going], [first, second]) = (&going[..], &staying[..]) else { return None };

    let managers = &snapshot.cluster.managed_from;
    let manager = staying.iter().find(|member| managers.contains(&member.name)).unwrap_or(first);
    Some(format!(
        "warning: without {}, {} and {} have no failover: the cluster expects {expected} nodes (--create-with), so \
         two need each other; let a third host join, or make them a pair, which a split can give two owners: \
         on {}, run `haclusterd voter expect 2`",
        going.name, first.name, second.name, manager.name
    ))
}

/// Whether the cluster settings decide how two nodes vote, so that `voter expect` makes no difference.
fn overrule_expected_nodes(settings: &str) -> bool {
    let Ok((cluster, _)) = config::cluster_and_vips(settings, "cluster settings".as_ref()) else {
        return false;
    };
    cluster.pair_fallback || cluster.strict_pair || cluster.voters_max == 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::sample::three_nodes;

    fn expecting(nodes: u8) -> Snapshot {
        let mut snapshot = three_nodes();
        snapshot.cluster.expected_nodes = Some(nodes);
        snapshot
    }

    #[test]
    fn only_the_last_two_of_a_group_get_the_warning() {
        assert_eq!(warning("lb3", &three_nodes()), None);
        assert_eq!(warning("lb3", &expecting(2)), None);
        assert_eq!(warning("lb9", &expecting(3)), None);

        let mut group = expecting(5);
        group.members.push(group.members[1].clone());
        group.members[3].name = "lb4".into();
        assert_eq!(warning("lb3", &group), None);

        group.members[3].state = MemberState::Left;
        assert!(warning("lb3", &group).unwrap().contains("without lb3, lb1 and lb2 have no failover"));
        assert_eq!(warning(&group.members[2].id.to_string(), &group), warning("lb3", &group));
    }

    #[test]
    fn command_is_for_a_manager_that_stays() {
        let mut group = expecting(3);
        group.cluster.managed_from = vec!["lb1".into(), "lb3".into()];
        assert!(warning("lb1", &group).unwrap().ends_with("on lb3, run `haclusterd voter expect 2`"));
    }

    #[test]
    fn settings_can_make_the_expected_number_irrelevant() {
        let with = |line| {
            overrule_expected_nodes(&format!("[cluster]\n{line}\n[[vip]]\naddresses = ['10.0.0.100/24']"))
        };
        for line in ["pair_fallback = true", "on_minority = 'release'", "voters_max = 1"] {
            assert!(with(line), "{line}");
        }
        assert!(!with("forget_after = '10m'"));
    }
}
