//! The members, as `haclusterd members` shows them.

use super::results::awaits_results;
use crate::Engine;
use crate::election::peers::Peer;
use crate::time::{Instant, ms};
use crate::view::View;
use crate::vip::Vip;
use haclusterd_proto::control::{Degree, Health, Member, MemberState};
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{NodeId, Role, VipId};
use std::time::Duration;

impl Engine {
    pub(super) fn member_view(&self, node: NodeId, peer: &Peer, now: Instant) -> Member {
        let unknown = self.unknown_record(node, "its adverts arrive, but not its member record yet");
        let record = peer.record().unwrap_or(&unknown);
        let timers = &self.election.timers;
        let silent = peer.last_advert_at().map(|at| now.since(at));
        let state = match silent {
            _ if peer.left() => MemberState::Left,
            _ if peer.relayed_by(now).is_some() => MemberState::Alive,
            None => MemberState::Joining,
            Some(_) if !peer.alive(timers, now) => MemberState::Failed,
            Some(silent) if silent >= peer.suspect_after(timers) => MemberState::Suspect,
            Some(_) => MemberState::Alive,
        };
        let alive = state == MemberState::Alive || state == MemberState::Suspect;
        let holds = |vip: &VipId| peer.bid(*vip).is_some_and(|bid| bid.holds.is_some());
        let vips = self.vips.iter().filter(|v| alive && holds(&v.id()));
        Member {
            vips: vips.map(|v| v.name().to_owned()).collect(),
            state,
            awaits_results: state == MemberState::Alive && awaits_results(node, &self.vips, &self.view(now)),
            stopped: peer.is_stopping() && matches!(state, MemberState::Suspect | MemberState::Failed),
            removal: if matches!(state, MemberState::Failed | MemberState::Joining) {
                self.removal(node, now)
            } else {
                None
            },
            last_advert_ms: silent.map(ms),
            rtt_us: self
                .election
                .lease
                .rtt(node)
                .map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
            hold_down_ms: some_ms(self.view(now).held_down(node)),
            unchanged_ms: ms(now.since(peer.changed_at())),
            failure: self
                .view(now)
                .standing(node)
                .failure
                .or_else(|| weighted_failure(node, &self.view(now))),
            ..self.member_from_record(record)
        }
    }

    /// The nodes of the cluster document of which this incarnation knows nothing else.
    pub(super) fn absent_members(&self, now: Instant) -> impl Iterator<Item = Member> {
        let is_absent = |node: &NodeId| {
            *node != self.me()
                && self.election.peers.get(*node).is_none()
                && !self.election.voters.is_removed(*node)
        };
        let state = if self.node.is_starting(now) { MemberState::Joining } else { MemberState::Failed };
        self.election.names.keys().copied().filter(is_absent).map(move |node| Member {
            state,
            removal: self.removal(node, now),
            unchanged_ms: ms(now.since(self.node.started)),
            ..self.member_from_record(&self.unknown_record(node, "nothing has arrived from it"))
        })
    }

    /// Stands for a record that has not arrived. The daemon fills in the address, if it knows one.
    fn unknown_record(&self, node: NodeId, reason: &str) -> MemberRecord {
        MemberRecord {
            node,
            name: self.election.name_of(node),
            addr: ([0; 4], 0).into(),
            version: String::new(),
            role: Role::Member,
            health: Health::Unknown,
            reason: reason.into(),
            checks: Vec::new(),
            priority: None,
            incarnation: Default::default(),
            ..self.node.config.record.clone()
        }
    }

    pub(super) fn own_member_view(&self, now: Instant) -> Member {
        let record = self.outbox.published().unwrap_or(&self.node.config.record);
        let locals = self.vips.iter().map(Vip::local).chain(self.routers.iter().map(|router| &router.local));
        Member {
            is_self: true,
            awaits_results: awaits_results(self.me(), &self.vips, &self.view(now)),
            failure: self.node.health.checks.failure(None),
            vips: locals
                .filter(|local| local.addresses.is_held())
                .map(|local| local.name().to_owned())
                .collect(),
            hold_down_ms: some_ms(self.view(now).held_down(self.me())),
            unchanged_ms: ms(now.since(self.node.health.changed_at())),
            ..self.member_from_record(record)
        }
    }

    fn member_from_record(&self, record: &MemberRecord) -> Member {
        Member {
            name: record.name.clone(),
            id: record.node.to_string(),
            is_self: false,
            address: record.addr,
            state: MemberState::Alive,
            role: if self.election.voters.is_witness(record.node) { Role::Witness } else { record.role },
            voter: self.election.voters.is_voter(record.node),
            standby: record.standby,
            stopped: false,
            removal: None,
            health: record.health,
            reason: record.reason.clone(),
            base_priority: record.base_priority,
            priority: record.priority,
            hold_down_ms: None,
            failure: None,
            awaits_results: false,
            unchanged_ms: 0,
            checks: record.checks.clone(),
            vips: Vec::new(),
            last_advert_ms: None,
            rtt_us: None,
            version: record.version.clone(),
            incarnation: record.incarnation.to_string(),
            settings_version: record.settings,
            config_differs: !record.leaving && self.config_differs(record),
            // The daemon fills these in.
            level: None,
            unreadable: false,
            second_address: None,
            silent_address: None,
        }
    }
}

/// How badly the checks of another node fail, also if that only lowers its priority.
fn weighted_failure(node: NodeId, view: &View) -> Option<Degree> {
    view.findings_of(node)?.0.checks.iter().filter_map(|finding| finding.failure).max()
}

/// `None` if `span` is zero.
fn some_ms(span: Duration) -> Option<u64> {
    (!span.is_zero()).then(|| ms(span))
}
