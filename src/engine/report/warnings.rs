//! Finds the problems that only the engine knows of.

use crate::interface::VipConfig;
use crate::reach::WEB_PORTS;
use crate::sites::Lack;
use crate::text::reason::Blockage;
use crate::view::View;
use crate::vip::ranking::Closure;
use crate::vip::{Vip, Vips};
use crate::voting::majority::Majority;
use crate::vrrp::routers::VirtualRouters;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::ports::{self, Grade};
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::sites::SiteState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Unanswered adverts are reported after this time and two leases. A restarted voter's answers count late (H7).
const UNANSWERED_DELAY: Duration = Duration::from_secs(2);

/// A voter reports two members that miss each other after this time, so that lost packets cause no warning.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// The warnings of one snapshot.
pub(crate) struct Warnings<'a> {
    view: &'a View<'a>,
    vips: &'a Vips,
    routers: &'a VirtualRouters,
}

impl<'a> Warnings<'a> {
    pub(crate) fn new(view: &'a View<'a>, vips: &'a Vips, routers: &'a VirtualRouters) -> Warnings<'a> {
        Warnings { view, vips, routers }
    }

    pub(crate) fn all(&self) -> Vec<Problem> {
        let view = self.view;
        let View { election, now, .. } = *self.view;
        let is_allowed = |node| self.vips.iter().any(|vip| vip.fitness(view).allows(node));
        let mut warnings = Vec::new();
        if election.voters.is_removed(election.me) {
            warnings.push(ProblemKind::Removed.into());
        }

        warnings.extend(self.waits_for_removal());
        if self.view.node.gateway.is_missing() {
            warnings.push(ProblemKind::GatewayUnreached { node: &self.view.node.config.record.name }.into());
        }

        warnings.extend(Majority::new(view).restore_warning());
        warnings.extend(self.path_warnings());
        warnings.extend(self.one_way_warning());
        warnings.extend(self.port_warnings());
        warnings.extend(self.listener_warnings());
        warnings.extend(self.closure_warnings());
        warnings.extend(self.own_address_warnings());
        warnings.extend(self.site_warnings());
        warnings.extend(self.vips.iter().flat_map(|vip| vip.warnings(view)));
        warnings.extend(self.routers.iter().filter_map(|router| router.conflict(now)));
        for router in self.routers.iter().filter(|router| self.vips.get(router.id()).is_none()) {
            warnings.extend(router.host_warning(view));
        }

        for why in self.routers.iter().flat_map(|router| router.troubles(now)) {
            warnings.push(ProblemKind::VrrpMismatch { why }.into());
        }

        let peers =
            || election.peers.iter().filter(|(node, peer)| !peer.left() && !election.is_replaced(*node));

        for node in peers().map(|(node, _)| node).chain([election.me]) {
            let left = view.of(node).held_down();
            if !left.is_zero() && view.is_alive(node) && (self.vips.is_empty() || is_allowed(node)) {
                let name = election.name_of(node);
                warnings.push(ProblemKind::HeldDown { node: &name, seconds: left.as_secs() + 1 }.into());
            }
        }

        for (node, peer) in peers() {
            let name = election.name_of(node);
            if let Some(record) = peer.record().filter(|_| view.of(node).config_differs()) {
                warnings.push(self.difference(&name, record).into());
            }
            if !self.view.node.config.checks.is_empty()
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

    /// The warning that a third node cannot become a voter, because one of the two present voters is down and cannot confirm the change (S3).
    fn waits_for_removal(&self) -> Option<Problem> {
        let View { election, now, .. } = *self.view;
        // F6 does without the confirmation.
        if self.view.node.config.pair_fallback {
            return None;
        }

        let other = election.voters.other().filter(|other| !election.is_alive(*other, now))?;
        let (third, _) = election.active_peers(now).find(|(node, _)| *node != other)?;
        let (other, third) = (election.name_of(other), election.name_of(third));
        Some(ProblemKind::ThirdVoterWaits { node: &third, absent: &other }.into())
    }

    /// The warning that the other one of two voters sends adverts, but does not answer those of this node.
    fn one_way_warning(&self) -> Option<Problem> {
        let View { election, now, .. } = *self.view;
        let other = election.voters.other()?;
        let peer = election.alive_peer(other, now)?;
        let (_, answered) = election.lease.last_answered().find(|(node, _)| *node == other)?;
        let since = answered.max(election.voters.adopted_at()).max(peer.changed_at());
        let delay = UNANSWERED_DELAY + election.voters.longest_lease(election.timers.lease) * 2;
        if now.since(since).min(peer.known_for(now)) < delay {
            return None;
        }

        Some(
            ProblemKind::OneWay {
                node: &election.name_of(other),
                sender: &self.view.node.config.record.name,
            }
            .into(),
        )
    }

    /// A warning for each closed port of a healthy node, for all VIPs together. A node reports its links, and that it was unreachable, itself.
    fn port_warnings(&self) -> Vec<Problem> {
        let view = self.view;
        let election = self.view.election;
        let nodes = election.active_peers(view.now).map(|(node, _)| node).chain([election.me]);
        let mut all: BTreeMap<(String, Blockage), Vec<&str>> = BTreeMap::new();
        for node in nodes {
            for vip in self.vips.iter() {
                let blockage = vip.fitness(view).blockage(node);
                let blockage =
                    blockage.filter(|why| !matches!(why, Blockage::Link | Blockage::WasUnreachable));
                if let Some(why) = blockage.filter(|_| {
                    vip.fitness(view).fit(node).own_failure.is_none() && vip.fitness(view).allows(node)
                }) {
                    all.entry((view.name_of(node), why)).or_default().push(vip.name());
                }
            }
        }

        let warning = |((node, why), vips): ((String, Blockage), Vec<&str>)| {
            let (node, vips) = (&node, &first_and_more(&vips));
            match why {
                Blockage::Path(_) => ProblemKind::Unreached { node, vips, why: &why.to_string() }.into(),
                _ => ProblemKind::Blocked { node, vips, why: &why.to_string() }.into(),
            }
        };

        all.into_iter().map(warning).collect()
    }

    /// L3: a warning for the ports on which this node does not listen, unless a failed check or the verdict has the cause.
    fn listener_warnings(&self) -> Vec<Problem> {
        let view = self.view;
        let mut all: BTreeMap<(bool, String), Vec<&str>> = BTreeMap::new();

        for vip in self.vips.iter().filter(|vip| vip.fitness(view).allows(view.me())) {
            let state = view.node.listening.of(vip.id()).state();
            let is_urgent = match state.grade {
                Grade::Lacking if vip.closure(view).is_some() => continue,
                Grade::Lacking => vip.is_owned_here(),
                Grade::Dead if !vip.is_owned_here() && vip.checks(view).has_only_closed_ports() => true,
                Grade::Dead | Grade::Fine => continue,
            };
            all.entry((is_urgent, ports::in_words(state.lacks()))).or_default().push(vip.name());
        }

        let mut warnings = Vec::new();
        for ((is_urgent, ports), vips) in &all {
            let (node, vips) = (&view.node.config.record.name, &first_and_more(vips));
            warnings.push(match is_urgent {
                true => ProblemKind::PortsClosed { node, vips, ports }.into(),
                false => ProblemKind::PortsLacking { node, vips, ports }.into(),
            });
        }
        warnings
    }

    /// T3: a warning for the ports that this node, the owner, and another one have closed.
    fn closure_warnings(&self) -> Vec<Problem> {
        let (view, owner) = (self.view, &self.view.node.config.record.name);
        let mut all: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for vip in self.vips.iter() {
            if vip.is_owned_here() && vip.closure(view) == Some(Closure::Everywhere) {
                let state = view.node.listening.of(vip.id()).state();
                all.entry(ports::in_words(state.lacks())).or_default().push(vip.name());
            }
        }

        let mut warnings = Vec::new();
        for (ports, vips) in &all {
            warnings.push(ProblemKind::PortsGone { owner, vips: &first_and_more(vips), ports }.into());
        }
        warnings
    }

    /// A warning for each web port on which nginx listens at this host's own address, while nothing does at any VIP.
    fn own_address_warnings(&self) -> Vec<Problem> {
        let (view, listening) = (self.view, &self.view.node.listening);
        let mut warnings = Vec::new();

        for &socket in &listening.of_nginx {
            let Some(net) = view.node.ports.subnets.all().iter().find(|net| net.addr() == socket.ip()) else {
                continue;
            };
            // IPVS passes connections on to the host's own address.
            let is_meant = |vip: &&Vip| {
                let VipConfig { ports, ips, has_service, .. } = vip.config();
                ports.has_nginx
                    && !ports.are_written
                    && !has_service
                    && WEB_PORTS.contains(&socket.port())
                    && ips.iter().any(|ip| net.contains(ip))
                    && vip.fitness(view).allows(view.me())
            };
            let has_port = |vip: &Vip| !listening.open(&[socket.port()].into(), &vip.config().ips).is_empty();

            if let Some(vip) = self.vips.iter().find(is_meant)
                && !self.vips.iter().any(has_port)
            {
                let node = &view.node.config.record.name;
                warnings.push(ProblemKind::OnlyOwnAddress { node, socket, vip: vip.name() }.into());
            }
        }
        warnings
    }

    /// L3, L6: whether this node lacks sites, or is behind. The daemon reports its expired certificates.
    fn site_warnings(&self) -> Vec<Problem> {
        let (view, node) = (self.view, &self.view.node.config.record.name);
        let overview = &view.node.sites.overview;
        if overview.member(view.me()).is_none() {
            return Vec::new();
        }

        let ahead = overview.reported_ahead(view.me());
        let mut warnings = Vec::from_iter(ahead.map(|ahead| ProblemKind::Behind { node, ahead }.into()));

        let lacks = |vip: &Vip| {
            let all = view.node.sites.lacks(vip.id(), view.me());
            Lack::in_words(&all[..all.partition_point(|lack| lack.why != SiteState::Expired)])
        };
        let owned = self
            .vips
            .iter()
            .filter(|vip| vip.is_owned_here())
            .find_map(|vip| Some((vip.name(), lacks(vip)?)));
        if let Some((vip, sites)) = owned {
            warnings.push(ProblemKind::OwnerLacksSites { node, sites: &sites, vip }.into());
        } else if let Some(sites) = self.vips.iter().find_map(lacks).filter(|_| !view.node.standby) {
            warnings.push(ProblemKind::LacksSites { node, sites: &sites }.into());
        }
        warnings
    }

    /// Why the member has other VIPs or timers than this node.
    fn difference<'n>(&self, node: &'n str, record: &MemberRecord) -> ProblemKind<'n> {
        match (record.settings, self.view.node.config.record.settings) {
            (0, 0) => ProblemKind::OtherFile { node },
            (theirs, ours) if theirs == ours => ProblemKind::OtherTimers { node },
            (theirs, ours) => ProblemKind::OtherSettings { node, theirs, ours },
        }
    }

    /// A warning for each broken path that this node is an end of, or for which it relays.
    fn path_warnings(&self) -> Vec<Problem> {
        let View { election, now, .. } = *self.view;
        let (peers, timers) = (&election.peers, &election.timers);
        let unreached = peers.iter().filter(|(_, peer)| !peer.alive(timers, now));
        let own = unreached.filter_map(|(node, peer)| Some((election.me, node, peer.relayed_by(now)?)));
        let relayed = peers.iter().flat_map(|(asker, peer)| {
            let lasting = peer.misses(now).filter(|(_, time)| *time >= REPORT_DELAY);
            lasting.map(move |(node, _)| (asker, node, election.me))
        });
        let mut paths = BTreeSet::new();
        for (one, other, voter) in own.chain(relayed) {
            let mut ends = [election.name_of(one), election.name_of(other)];
            ends.sort_unstable();
            paths.insert((ends, election.name_of(voter)));
        }

        paths
            .iter()
            .map(|([node, other], voter)| ProblemKind::Relayed { node, other, voter }.into())
            .collect()
    }
}

/// The first name, and the number of others.
fn first_and_more(names: &[&str]) -> String {
    match names {
        [first, _, ..] => format!("{first} and {} more", names.len() - 1),
        _ => names.concat(),
    }
}
