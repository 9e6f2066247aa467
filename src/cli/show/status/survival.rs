//! Says which failures the cluster would survive now.

use haclusterd_proto::control::{Member, Mode, Need, Snapshot, Vip};
use std::collections::BTreeMap;

/// One sentence for each group of VIPs that need the same nodes. Nothing is said of a VIP for which that is not known.
pub(super) fn lines(snapshot: &Snapshot) -> Vec<String> {
    let mut groups: BTreeMap<(&[Need], bool), Vec<&Vip>> = BTreeMap::new();
    for vip in &snapshot.vips {
        if let Some(needs) = &vip.needs {
            groups.entry((needs, vip.role.is_some() && needs.len() == 1)).or_default().push(vip);
        }
    }

    let lacks_sites = snapshot.members.iter().any(Member::lacks_sites);
    let mut lines = Vec::new();
    for ((needs, follows_role), vips) in &groups {
        // The forecast does not know that a failover may close a port, or end a site.
        let is_any_closed = vips.iter().any(|vip| lacks_port_on_next_owner(vip));
        if (lacks_sites || is_any_closed) && needs.iter().all(|need| need.safe_to_stop) {
            continue;
        }

        let subject = match vips[..] {
            _ if vips.len() == snapshot.vips.len() => "the cluster".into(),
            [vip] => vip.name.clone(),
            _ => format!("{} and {} more", vips[0].name, vips.len() - 1),
        };
        lines.push(format!("{subject} {}", outcome(needs, *follows_role)));
    }
    if snapshot.cluster.mode == Mode::TwoNode && !groups.is_empty() {
        lines.push("with two voters, a VIP may have two owners if the network splits".into());
    }
    lines
}

fn lacks_port_on_next_owner(vip: &Vip) -> bool {
    vip.closed_ports.iter().any(|closed| !closed.is_filtered && Some(&closed.node) == vip.next_owner.as_ref())
}

fn outcome(needs: &[Need], follows_role: bool) -> String {
    let names = needs.iter().map(|need| need.node.as_str()).collect::<Vec<_>>().join(" or ");
    if needs.is_empty() {
        "would survive the failure of any one node".into()
    } else if follows_role {
        format!("would survive the failure of {names} once another node has the role")
    } else if needs.iter().all(|need| need.safe_to_stop) {
        format!("would survive a clean stop of {names}, but not a crash")
    } else {
        format!("would not survive the failure of {names}")
    }
}
