//! What the engine knows, for commands, metrics and tests: the [`Snapshot`], with the reason for each VIP's owner and all
//! warnings.
//!
//! Each snapshot is computed on request from the present state, and changes no decision. It lists the members and the VIPs, adds
//! the forecast for the loss of each node, and then searches the same state for problems. This folder stores no warning, so none
//! has to be cleared when its cause ends. A node whose tests have no results yet is marked as such, so that a restart does not
//! look like the end of a problem.

mod members;
mod results;
mod votes;
mod warnings;

use crate::Engine;
use crate::command::voter_requests::RequestJudge;
use crate::election::seats::IntendedSize;
use crate::time::{Instant, ms};
use haclusterd_proto::cluster::Step;
use haclusterd_proto::control::{Cluster, Event, Health, Member, MemberState, Mode, SCHEMA, Snapshot};
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::problem::Problem;
use haclusterd_proto::ranking::Rank;
use haclusterd_proto::{Level, NodeId};
use members::MemberList;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warnings::Warnings;

/// A failure is reported as shared for this long after the last other node has had it.
const SHARED_FOR: std::time::Duration = std::time::Duration::from_secs(10);

impl Engine {
    /// The ID of this node's cluster.
    #[must_use]
    pub fn cluster(&self) -> haclusterd_proto::ClusterId {
        self.node.config.cluster
    }

    /// All that this node knows of the cluster. The daemon adds the VIPs' addresses, interfaces and neighbors, and its own counters and warnings.
    #[must_use]
    pub fn snapshot(&self, now: Instant) -> Snapshot {
        let (snapshot, problems) = self.snapshot_and_problems(now);
        Snapshot { warnings: problems.into_iter().map(|problem| problem.text).collect(), ..snapshot }
    }

    /// Like [`Engine::snapshot`], but returns the warnings apart, with their codes and subjects.
    #[must_use]
    pub fn snapshot_and_problems(&self, now: Instant) -> (Snapshot, Vec<Problem>) {
        let view = self.view(now);
        let own = self.outbox.published().unwrap_or(&self.node.config.record);
        let members = MemberList::new(&view, &self.vips, &self.routers)
            .rows(own, |node| RequestJudge::new(&view).removal(node));

        let mut snapshot = Snapshot {
            services: Default::default(),
            health: None,
            schema: SCHEMA,
            version: self.node.config.record.version.clone(),
            node: self.node.config.record.name.clone(),
            cluster: self.cluster_view(&members, now),
            vips: self
                .vips
                .iter()
                .map(|vip| self.routers.with_master(vip.id(), vip.status(&view), &view, &self.vips))
                .chain(self.routers.status(&view, &self.vips))
                .collect(),
            warnings: Vec::new(),
            events: self
                .outbox
                .events()
                .map(|(at, notice)| Event { age_ms: ms(now.since(*at)), text: notice.to_string() })
                .collect(),
            counters: self.counters(),
            members,
        };
        for row in &mut snapshot.vips {
            let members = &snapshot.members;
            row.priorities
                .retain(|own| !members.iter().any(|it| it.name == own.node && it.priority == own.priority));
        }
        self.forecaster(&view).complete(&mut snapshot.vips);
        (snapshot, Warnings::new(&view, &self.vips, &self.routers).all())
    }

    /// The candidates of the VIP with this name, as in a snapshot. Empty if there is no such VIP.
    #[must_use]
    pub fn ranking(&self, name: &str, now: Instant) -> Arc<[Rank]> {
        let Ok(vip) = self.vips.named(name) else { return Arc::default() };
        let view = self.view(now);
        self.routers.with_master(vip.id(), vip.status(&view), &view, &self.vips).ranking
    }

    /// The own account of each node for the VIP with this name, as this node knows it.
    #[doc(hidden)] // for the simulation
    #[must_use]
    pub fn fits(&self, name: &str, now: Instant) -> Vec<(haclusterd_proto::NodeId, String)> {
        let Ok(vip) = self.vips.named(name) else { return Vec::new() };
        let view = self.view(now);
        let fitness = vip.fitness(&view);

        let mut nodes: Vec<_> = view.active().map(|peer| peer.node()).collect();
        nodes.sort_unstable();
        nodes.into_iter().map(|node| (node, format!("{:?}", fitness.fit(node)))).collect()
    }

    /// The VIPs and virtual routers, as keepalived's monitoring knows its instances.
    #[must_use]
    pub fn instance_reports(
        &self,
        now: Instant,
    ) -> BTreeMap<haclusterd_proto::VipId, crate::vrrp::InstanceReport> {
        self.routers.instance_reports(&self.view(now), &self.vips)
    }

    /// How well the present mode protects the VIPs against two owners and against none, for people to read.
    #[must_use]
    pub(crate) fn protection(&self) -> String {
        let is_strict = self.election.voters.set().is_some_and(|set| set.strict);
        match self.election.voters.mode() {
            Mode::Joining => "this node owns no VIP until it has received the voter set".into(),
            Mode::Single if is_strict && self.election.names.len() > 2 => {
                "a VIP never has two owners, and has none without the only voter; start the other hosts"
                    .into()
            }
            Mode::Single if self.election.names.len() > 2 => {
                "one voter: if it fails, no other node takes over".into()
            }
            Mode::Single => {
                "one voter: if it fails, no other node takes over; add two more members or witnesses".into()
            }
            Mode::TwoNode if self.election.voters.step() == Step::Prepare => {
                "the voters are changing; until then, no VIP gets a new owner".into()
            }
            Mode::TwoNode if self.node.config.pair_fallback && self.election.names.len() > 2 => {
                "two voters (pair_fallback): if the network between them fails, a VIP may have two owners; \
                 start a third host"
                    .into()
            }
            Mode::TwoNode => {
                "two voters: if the network between them fails, a VIP may have two owners; add a third \
                 member or a witness"
                    .into()
            }
            Mode::Quorum if self.node.config.pair_fallback => {
                "a VIP has at most one owner until the third voter stays away; then it may have two \
                 (pair_fallback)"
                    .into()
            }
            Mode::Quorum if self.election.voters.set().is_some_and(|set| set.voters.len() == 2) => {
                "a VIP never has two owners, and has none while one of the two voters is down".into()
            }
            Mode::Quorum => "a VIP never has two owners, even if the network splits or a node hangs".into(),
        }
    }

    /// Like [`Engine::protection`], but names the remedy if a change of the voters cannot end.
    fn protection_at(&self, now: Instant) -> String {
        let lost = self.election.voters.awaited_proposer().filter(|_| self.election.has_lost_proposer(now));
        let Some(name) = lost.map(|node| self.election.name_of(node)) else { return self.protection() };
        format!(
            "{name} has failed while it added a voter, so a VIP may have two owners, and the cluster cannot be \
             changed; start {name}, or run: haclusterd remove {name} --powered-off"
        )
    }

    fn cluster_view(&self, members: &[Member], now: Instant) -> Cluster {
        let set = self.election.voters.set();
        let voters: Vec<NodeId> = set.map(|set| set.voters.clone()).unwrap_or_default();
        let mut names: Vec<String> = voters.iter().map(|node| self.election.name_of(*node)).collect();
        names.sort_unstable();
        let roles: BTreeSet<&String> =
            self.node.config.vips.iter().filter_map(|vip| vip.role.as_ref()).collect();
        let checks = members.iter().flat_map(|member| &member.checks);
        let failed: BTreeSet<&String> = checks
            .filter(|check| check.health == Health::Failed && !roles.contains(&check.name))
            .map(|check| &check.name)
            .collect();
        let votes = votes::Votes::of(&self.view(now));
        Cluster {
            id: self.node.config.cluster.to_string(),
            mode: self.election.voters.mode(),
            protection: self.protection_at(now),
            voters_in_contact: match self.election.voters.mode() {
                // A voter that has just started or acts by another voter set grants nothing, although its adverts arrive.
                Mode::Quorum => self.election.lease.contacts(now),
                _ => voters.iter().filter(|node| self.election.is_alive(**node, now)).count(),
            },
            voters: names,
            deputies: votes.deputies,
            expected_nodes: self.election.voters.seats().and_then(|seats| seats.expected_members),
            meant_as_pair: votes.intended_size.map(|size| size == IntendedSize::Pair),
            voters_version: self.election.voters.stamp().version,
            settings_version: self.node.config.record.settings,
            witnesses: votes.witnesses,
            as_keepalived: false,
            voters_settling: !self.election.voters.is_preparing()
                && self.election.admits_new_owners_at().is_some_and(|at| now < at),
            lacks_voters: self.forecaster(&self.view(now)).lacks_voters(),
            voters_chosen: set.is_some_and(|set| set.chosen),
            voters_change: self.election.voters.pending_change().map(str::to_owned),
            voters_change_canceled: self.election.voters.canceled().map(str::to_owned),
            quorum: set.map_or(0, haclusterd_proto::cluster::VoterSet::quorum),
            members_alive: members.iter().filter(|m| m.state == MemberState::Alive).count(),
            roles: roles.into_iter().cloned().collect(),
            // The daemon fills these in.
            keepalived_nodes: Vec::new(),
            nodes_with_only_weights: Vec::new(),
            differences: self
                .vips
                .iter()
                .flat_map(|vip| vip.notes(&self.view(now)))
                .chain(votes.notes)
                .collect(),
            shared_failures: failed
                .into_iter()
                .filter(|name| self.view(now).shared_failure(name, SHARED_FOR).is_some())
                .cloned()
                .collect(),
            // The daemon fills these in.
            managed_from: Vec::new(),
            fence: false,
            level: Level::OLDEST,
        }
    }

    fn counters(&self) -> BTreeMap<String, u64> {
        let vips = [
            ("conflicts", self.outbox.counters.conflicts),
            ("unreachable", self.outbox.counters.unreachable),
        ];
        let rejected = self.routers.rejected_adverts().into_iter().map(|(why, count)| (why.name(), count));
        let all = self.node.health.counters().into_iter().chain(vips).chain(rejected);
        all.map(|(name, count)| (name.to_owned(), count)).collect()
    }

    /// What this node publishes about itself, without the fields that change.
    #[must_use]
    pub fn record(&self) -> &MemberRecord {
        &self.node.config.record
    }

    /// Whether this node is stopping, for good or not. False during a graceful restart.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.node.is_stopping()
    }

    /// How many voters there are, and so how owners are decided.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.election.voters.mode()
    }
}
