//! Waits until `haclusterd status` shows the effect of a change, on this node and on the others.

use crate::cli::output::table::printable;
use crate::cli::output::{print, prompt};
use crate::cli::{ANSWER_TIMEOUT, absent, ask};
use crate::io::api::control;
use haclusterd_proto::control::{
    Health, Member, MemberState, Mode, Request, Response, Snapshot, Vip, VipState,
};
use haclusterd_proto::ranking::{Rank, Service};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

/// Maximum time to wait. An owner may wait 5 s for the first port tests of a better node.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time to wait for the end of a state that may also last, such as a candidate that is not ready.
const GRACE: Duration = Duration::from_millis(500);
/// A node that has just released or requested a VIP only says with its next regular advert that it is ready again.
const READY_AGAIN_MS: u64 = 5000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Another node that does not answer within this time is not asked again.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of other nodes to ask. Each one sends its whole state.
const MAX_PEERS: usize = 8;

/// Waits for the effect if `code`, the exit code of a change, is 0. Returns `code`. `node`: the node that was changed.
pub(super) fn after(code: u8, node: Option<&str>, socket: &Path) -> u8 {
    if code == 0
        && let Ok(snapshot) = control::snapshot(socket, ANSWER_TIMEOUT)
    {
        wait(node, &snapshot.members, socket);
    }
    code
}

/// Waits until no VIP is about to get a new owner, and the nodes agree. The change is made, so a timeout is only a warning.
pub(super) fn wait(node: Option<&str>, members: &[Member], socket: &Path) {
    let mut watch = Watch::new(node, members, socket);

    let unfinished = prompt::waiting("until the change has taken effect", || {
        loop {
            let asked_at = Instant::now();
            let pending = watch.pending()?;
            let waited = watch.began.elapsed();
            if waited >= TIMEOUT {
                return Some(pending);
            }
            // With many VIPs, the questions would keep the daemons from making the change.
            std::thread::sleep(POLL_INTERVAL.max(waited / 20).max(asked_at.elapsed().min(MAX_POLL_INTERVAL)));
        }
    });

    if let Some(pending) = unfinished {
        print::error(&format!(
            "warning: the change is made, but after {} s, {}; see `haclusterd status --watch`",
            TIMEOUT.as_secs(),
            printable(&pending)
        ));
    }
}

struct Watch<'a> {
    socket: &'a Path,
    began: Instant,
    /// Names of the other nodes to ask.
    peers: Vec<String>,
    /// Names of the VIPs that are known to have no `preempt_delay`.
    undelayed: BTreeSet<String>,
}

impl<'a> Watch<'a> {
    fn new(node: Option<&str>, members: &[Member], socket: &'a Path) -> Watch<'a> {
        let mut members = Vec::from_iter(members);
        members.retain(|member| !member.is_self && member.state == MemberState::Alive);
        members.sort_by_key(|it| (Some(it.name.as_str()) != node, it.vips.is_empty(), !it.voter));
        let peers = members.into_iter().take(MAX_PEERS).map(|member| member.name.clone()).collect();

        let mut undelayed = BTreeSet::new();
        if let Some(paths) = absent::PATHS.get()
            && let Ok(config) = paths.load()
        {
            let vips = config.vips.iter().filter(|vip| vip.preempt_delay.is_zero());
            undelayed.extend(vips.map(|vip| vip.name.clone()));
        }

        Watch { socket, began: Instant::now(), peers, undelayed }
    }

    /// Describes what is still to come. `None`: nothing, or this node cannot know.
    fn pending(&mut self) -> Option<String> {
        let is_early = self.began.elapsed() < GRACE;
        let own = control::snapshot(self.socket, ANSWER_TIMEOUT).ok().filter(is_in_contact)?;
        if let Some(pending) = takeover(&own, is_early) {
            return Some(pending);
        }

        let mut views = vec![own];
        for name in std::mem::take(&mut self.peers) {
            let request = ask::on(Some(&name), Request::Snapshot);
            if let Ok(Response::Snapshot(view)) = control::ask(self.socket, &request, PEER_TIMEOUT)
                && is_in_contact(&view)
            {
                views.push(*view);
                self.peers.push(name);
            }
        }

        for view in &views {
            if let Some(pending) = takeover(view, is_early) {
                return Some(pending);
            }
            if let Some(other) = views.iter().find(|other| differs(view, other, is_early)) {
                return Some(format!("{} and {} still show different states", view.node, other.node));
            }
        }
        self.switchover(&views[0], is_early)
    }

    /// Describes a VIP that its owner is about to hand over.
    fn switchover(&self, own: &Snapshot, is_early: bool) -> Option<String> {
        // Each ranking is a request, so one VIP stands for all that are placed alike.
        let mut asked = BTreeSet::new();

        for vip in own.vips.iter().filter(|vip| vip.state == VipState::Active && !is_router(vip)) {
            let is_delayed = !self.undelayed.contains(&vip.name);
            if !asked.insert((&vip.owner, &vip.next_owner, &vip.reason, &vip.prefer, is_delayed)) {
                continue;
            }

            let request = Request::Ranking { vip: vip.name.clone() };
            let Ok(Response::Ranking(ranking)) = control::ask(self.socket, &request, ANSWER_TIMEOUT) else {
                return None;
            };
            if let Some(node) = successor(vip, &ranking, is_delayed, is_early) {
                return Some(format!("{} has not moved to {node} yet", vip.name));
            }
        }
        None
    }
}

/// Whether the node reaches enough voters for a VIP to get an owner.
fn is_in_contact(view: &Snapshot) -> bool {
    view.cluster.mode == Mode::TwoNode || view.cluster.voters_in_contact >= view.cluster.quorum
}

/// VRRP elects the owner of a virtual router, and does not show whether one will come.
fn is_router(vip: &Vip) -> bool {
    vip.term == 0 && vip.unowned_ms.is_none()
}

fn alive<'a>(view: &'a Snapshot, name: &str) -> Option<&'a Member> {
    view.members.iter().find(|member| member.name == name && member.state == MemberState::Alive)
}

/// Describes a VIP that is not served now, but is about to be.
fn takeover(view: &Snapshot, is_early: bool) -> Option<String> {
    for vip in view.vips.iter().filter(|vip| !is_router(vip)) {
        let is_coming = match vip.state {
            VipState::Moving if vip.owner.is_some() || is_early => true,
            VipState::Moving | VipState::Unowned => vip.next_owner.is_some() || awaits_check(vip, view),
            _ => false,
        };
        if is_coming {
            return Some(format!("{} is not served yet", vip.name));
        }
    }
    None
}

/// Whether the first result of a check could give the VIP a candidate.
fn awaits_check(vip: &Vip, view: &Snapshot) -> bool {
    for member in &view.members {
        if member.state != MemberState::Alive || member.standby || !vip.allows(member) {
            continue;
        }
        for check in member.checks.iter().filter(|check| check.health == Health::Unknown) {
            if vip.counts(check, &view.cluster.roles) || vip.role.as_ref() == Some(&check.name) {
                return true;
            }
        }
    }
    false
}

/// Whether `view` shows the node of `other`, or its VIPs, in another way than that node does.
fn differs(view: &Snapshot, other: &Snapshot, is_early: bool) -> bool {
    let Some(seen) = alive(view, &other.node) else { return false };
    let Some(actual) = alive(other, &other.node) else { return false };
    if seen.standby != actual.standby
        || seen.base_priority != actual.base_priority
        || seen.settings_version != actual.settings_version
        || view.cluster.voters_version != other.cluster.voters_version
    {
        return true;
    }

    let health_differs = seen.health != actual.health
        || seen.hold_down_ms.is_some() != actual.hold_down_ms.is_some()
        || view.summary().state != other.summary().state;
    if is_early && health_differs {
        return true;
    }

    for (seen, actual) in view.vips.iter().zip(&other.vips) {
        if seen.id != actual.id || is_router(actual) || seen.state == VipState::Conflict {
            continue;
        }
        if actual.owned_here != (seen.owner.as_ref() == Some(&other.node)) {
            return true;
        }
        if is_early && (seen.moved_to != actual.moved_to || seen.next_owner != actual.next_owner) {
            return true;
        }
    }
    false
}

/// The node to which the owner is about to hand the VIP over. `is_delayed`: the VIP may have a `preempt_delay`.
fn successor<'a>(vip: &Vip, ranking: &'a [Rank], is_delayed: bool, is_early: bool) -> Option<&'a str> {
    let owner = vip.owner.as_ref()?;
    let may_get_ready = is_early || vip.owner_age_ms < Some(READY_AGAIN_MS);
    let best = ranking.iter().find(|rank| rank.is_ready || may_get_ready || rank.node == *owner)?;
    if best.node == *owner || best.service != Service::Serves {
        return None;
    }

    let may_stay = ranking.iter().any(|rank| rank.node == *owner && rank.service == Service::Serves);
    if may_stay && is_delayed { None } else { Some(&best.node) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::sample::three_nodes;

    fn ranking(nodes: &[&str]) -> Vec<Rank> {
        let rank = |node: &&str| Rank {
            node: (*node).into(),
            service: Service::Serves,
            is_ready: true,
            behind_because: None,
            is_as_healthy_as_owner: true,
            preemption: None,
        };
        nodes.iter().map(rank).collect()
    }

    #[test]
    fn owner_is_only_awaited_if_one_can_come() {
        let mut view = three_nodes();
        assert_eq!(takeover(&view, true), None);

        view.vips[0].owner = None;
        view.vips[0].state = VipState::Unowned;
        assert_eq!(takeover(&view, false).unwrap(), "web is not served yet");

        view.vips[0].next_owner = None;
        assert_eq!(takeover(&view, true), None);

        view.members[1].checks[0].health = Health::Unknown;
        assert!(takeover(&view, false).is_some());

        view.vips[0].state = VipState::Conflict;
        assert_eq!(takeover(&view, true), None);
    }

    #[test]
    fn switchover_is_only_awaited_if_it_is_due() {
        let vip = &three_nodes().vips[0];
        assert_eq!(successor(vip, &ranking(&["lb1", "lb2"]), false, true), None);
        assert_eq!(successor(vip, &ranking(&["lb2"]), true, false), Some("lb2"));

        let mut outranked = ranking(&["lb2", "lb1"]);
        assert_eq!(successor(vip, &outranked, false, false), Some("lb2"));
        assert_eq!(successor(vip, &outranked, true, true), None);

        outranked[0].is_ready = false;
        assert_eq!(successor(vip, &outranked, false, true), Some("lb2"));
        assert_eq!(successor(vip, &outranked, false, false), None);
        let just_moved = Vip { owner_age_ms: Some(1000), ..vip.clone() };
        assert_eq!(successor(&just_moved, &outranked, false, false), Some("lb2"));
    }

    #[test]
    fn nodes_only_have_to_agree_while_they_are_in_contact() {
        let mut view = three_nodes();
        let mut lb1 = three_nodes();
        assert!(!differs(&view, &lb1, true));

        lb1.members[0].standby = true;
        assert!(differs(&view, &lb1, false));

        view.members[0].state = MemberState::Failed;
        assert!(!differs(&view, &lb1, true));
    }
}
