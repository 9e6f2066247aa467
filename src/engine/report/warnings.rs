//! Finds the problems that only the engine knows of.

use crate::Engine;
use crate::reason::Blockage;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::problem::{Problem, ProblemKind};
use std::collections::BTreeMap;
use std::time::Duration;

/// Unanswered adverts are reported after this time and two leases. A restarted voter's answers count late (H7).
const UNANSWERED_DELAY: Duration = Duration::from_secs(2);

impl Engine {
    /// The warning that a third node cannot become a voter, because one of the two present voters is down and cannot confirm the change (S3).
    fn waits_for_removal(&self, now: Instant) -> Option<Problem> {
        let other = self.election.voters.other().filter(|other| !self.election.is_alive(*other, now))?;
        let (third, _) = self.election.active_peers(now).find(|(node, _)| *node != other)?;
        let (other, third) = (self.election.name_of(other), self.election.name_of(third));
        Some(ProblemKind::ThirdVoterWaits { node: &third, absent: &other }.into())
    }

    /// The warning that the other one of two voters sends adverts, but does not answer those of this node.
    fn one_way_warning(&self, now: Instant) -> Option<Problem> {
        let election = &self.election;
        let other = election.voters.other()?;
        let peer = election.alive_peer(other, now)?;
        let (_, answered) = election.lease.last_answered().find(|(node, _)| *node == other)?;
        let since = answered.max(election.voters.adopted_at()).max(peer.changed_at());
        let delay = UNANSWERED_DELAY + election.voters.longest_lease(election.timers.lease) * 2;
        if now.since(since).min(peer.known_for(now)) < delay {
            return None;
        }
        Some(
            ProblemKind::OneWay { node: &election.name_of(other), sender: &self.node.config.record.name }
                .into(),
        )
    }

    /// A warning for each closed port of a healthy node, for all VIPs together. A node reports its links itself.
    fn port_warnings(&self, view: &View) -> Vec<Problem> {
        let nodes = self.election.active_peers(view.now).map(|(node, _)| node).chain([self.me()]);
        let mut all: BTreeMap<(String, Blockage), Vec<&str>> = BTreeMap::new();
        for node in nodes {
            for vip in self.vips.iter() {
                let blockage = vip.fitness(view).blockage(node).filter(|why| *why != Blockage::Link);
                if let Some(why) = blockage.filter(|_| {
                    vip.fitness(view).standing(node).failure.is_none() && vip.fitness(view).allows(node)
                }) {
                    all.entry((view.name_of(node), why)).or_default().push(vip.name());
                }
            }
        }
        let warning = |((node, why), vips): ((String, Blockage), Vec<&str>)| {
            let more = if vips.len() > 1 { format!(" and {} more", vips.len() - 1) } else { String::new() };
            let (node, vips) = (&node, &format!("{}{more}", vips[0]));
            match why {
                Blockage::Path(_) => ProblemKind::Unreached { node, vips, why: &why.to_string() }.into(),
                _ => ProblemKind::Blocked { node, vips, why: &why.to_string() }.into(),
            }
        };
        all.into_iter().map(warning).collect()
    }

    pub(super) fn warnings(&self, view: &View) -> Vec<Problem> {
        let now = view.now;
        let is_allowed = |node| self.vips.iter().any(|vip| vip.fitness(view).allows(node));
        let mut warnings = Vec::new();
        if self.election.voters.is_removed(self.me()) {
            warnings.push(ProblemKind::Removed.into());
        }
        warnings.extend(self.waits_for_removal(now));
        if self.node.host.misses_gateway() {
            warnings.push(ProblemKind::GatewayUnreached { node: &self.node.config.record.name }.into());
        }
        warnings.extend(self.restore_warning(now));
        warnings.extend(self.path_warnings(now));
        warnings.extend(self.one_way_warning(now));
        warnings.extend(self.port_warnings(view));
        warnings.extend(self.vips.iter().flat_map(|vip| vip.warnings(view)));
        warnings.extend(self.routers.iter().filter_map(|router| router.conflict(now)));
        for router in self.routers.iter().filter(|router| self.vips.get(router.id()).is_none()) {
            warnings.extend(router.host_warning(view));
        }
        for why in self.routers.iter().flat_map(|router| router.troubles(now)) {
            warnings.push(ProblemKind::VrrpMismatch { why }.into());
        }
        let peers = || {
            self.election
                .peers
                .iter()
                .filter(|(node, peer)| !peer.left() && !self.election.is_replaced(*node))
        };
        for node in peers().map(|(node, _)| node).chain([self.me()]) {
            let left = view.of(node).held_down();
            if !left.is_zero() && view.is_alive(node) && (self.vips.is_empty() || is_allowed(node)) {
                let name = self.election.name_of(node);
                warnings.push(ProblemKind::HeldDown { node: &name, seconds: left.as_secs() + 1 }.into());
            }
        }
        for (node, peer) in peers() {
            let name = self.election.name_of(node);
            if let Some(record) = peer.record().filter(|_| view.of(node).config_differs()) {
                warnings.push(self.difference(&name, record).into());
            }
            if !self.node.config.checks.is_empty()
                && peer.record().is_some_and(|record| record.checks.is_empty())
                && is_allowed(node)
            {
                warnings.push(ProblemKind::Unchecked { node: &name }.into());
            }
            if peer.cloned(now) {
                warnings.push(ProblemKind::Copied { node: &name }.into());
            }
        }
        warnings
    }

    /// Why the member has other VIPs or timers than this node.
    fn difference<'a>(&self, node: &'a str, record: &MemberRecord) -> ProblemKind<'a> {
        match (record.settings, self.node.config.record.settings) {
            (0, 0) => ProblemKind::OtherFile { node },
            (theirs, ours) if theirs == ours => ProblemKind::OtherTimers { node },
            (theirs, ours) => ProblemKind::OtherSettings { node, theirs, ours },
        }
    }
}
