//! The members, as `haclusterd members` shows them.

use super::results::awaits_results;
use crate::node::STARTUP_TIMEOUT;
use crate::time::ms;
use crate::view::{PeerFacts, View};
use crate::vip::{Vip, Vips};
use crate::vrrp::routers::VirtualRouters;
use haclusterd_proto::control::{Health, Member, MemberState, Removal};
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{NodeId, Role};

/// Turns the facts about each node into a row of the snapshot.
pub(super) struct MemberList<'a> {
    view: &'a View<'a>,
    vips: &'a Vips,
    routers: &'a VirtualRouters,
}

impl<'a> MemberList<'a> {
    pub(crate) fn new(view: &'a View<'a>, vips: &'a Vips, routers: &'a VirtualRouters) -> MemberList<'a> {
        MemberList { view, vips, routers }
    }

    /// All members, by name. `own`: the record that this node has published. `removal`: how an absent node can be removed.
    pub(crate) fn rows(
        &self,
        own: &MemberRecord,
        removal: impl Fn(NodeId) -> Option<Removal>,
    ) -> Vec<Member> {
        let election = self.view.election;
        let mut rows = vec![self.row(self.view.own(), own, &removal)];

        // Readers of the snapshot find members by their names.
        for peer in self.view.peers().filter(|peer| !election.is_replaced(peer.node())) {
            let record = match peer.record() {
                Some(record) => record,
                None => {
                    &self.unknown_record(peer.node(), "its adverts arrive, but not its member record yet")
                }
            };
            rows.push(self.row(peer, record, &removal));
        }

        for &node in election.names.keys() {
            if node != election.me && election.peers.get(node).is_none() && !election.voters.is_removed(node)
            {
                let record = self.unknown_record(node, "nothing has arrived from it");
                rows.push(self.row(self.view.of(node), &record, &removal));
            }
        }

        rows.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        rows
    }

    fn row(
        &self,
        peer: PeerFacts,
        record: &MemberRecord,
        removal: impl Fn(NodeId) -> Option<Removal>,
    ) -> Member {
        let election = self.view.election;
        let node = peer.node();
        let state = self.state(peer);
        let held_down = peer.held_down();
        let rtt = if peer.is_me() { None } else { election.lease.rtt(node) };

        Member {
            name: record.name.clone(),
            id: node,
            is_self: peer.is_me(),
            address: record.addr,
            state,
            role: if election.voters.is_witness(node) { Role::Witness } else { record.role },
            voter: election.voters.is_voter(node),
            standby: record.standby,
            stopped: peer.is_stopping() && matches!(state, MemberState::Suspect | MemberState::Failed),
            removal: if matches!(state, MemberState::Failed | MemberState::Joining) {
                removal(node)
            } else {
                None
            },
            health: record.health,
            reason: record.reason.clone(),
            base_priority: record.base_priority,
            priority: record.priority,
            hold_down_ms: (!held_down.is_zero()).then_some(ms(held_down)),
            failure: self.view.failure_of(peer),
            sites: self.view.node.sites.overview.member(node).cloned(),
            awaits_results: state == MemberState::Alive && awaits_results(record, self.vips, self.view),
            unchanged_ms: ms(self.view.now.since(peer.changed_at())),
            checks: record.checks.clone(),
            vips: self.owned_by(peer),
            last_advert_ms: peer.silence().map(ms),
            rtt_us: rtt.map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
            version: record.version.clone(),
            incarnation: record.incarnation.to_string(),
            settings_version: record.settings,
            config_differs: !record.leaving && peer.config_differs(),
            // The daemon fills these in.
            level: None,
            unreadable: false,
            second_address: None,
            silent_address: None,
        }
    }

    fn state(&self, facts: PeerFacts) -> MemberState {
        let View { election, now, .. } = *self.view;
        if facts.has_left() {
            return MemberState::Left;
        }
        if facts.is_me() || facts.is_relayed() {
            return MemberState::Alive;
        }

        let Some(peer) = election.peers.get(facts.node()) else {
            let may_connect = self.view.node.is_starting(now);
            return if may_connect { MemberState::Joining } else { MemberState::Failed };
        };
        match facts.silence() {
            None if now < peer.first_known_at() + STARTUP_TIMEOUT => MemberState::Joining,
            // Gossip also brings the records of members that were lost before this daemon started.
            None => MemberState::Failed,
            Some(_) if !facts.is_alive() => MemberState::Failed,
            Some(silence) if silence >= peer.suspect_after(&election.timers) => MemberState::Suspect,
            Some(_) => MemberState::Alive,
        }
    }

    /// The names of the node's VIPs. Virtual routers are only known for this node.
    fn owned_by(&self, peer: PeerFacts) -> Vec<String> {
        let mut names = Vec::new();

        if peer.is_me() {
            let of_routers = self.routers.iter().map(|router| &router.local);
            for local in self.vips.iter().map(Vip::local).chain(of_routers) {
                if local.addresses.is_held() {
                    names.push(local.name().to_owned());
                }
            }
        } else if peer.is_present() && !peer.has_left() {
            for vip in self.vips.iter() {
                if vip.bids(self.view).find(peer.bids()).is_some_and(|bid| bid.holds.is_some()) {
                    names.push(vip.name().to_owned());
                }
            }
        }
        names
    }

    /// Stands for a record that has not arrived. The daemon fills in the address, if it knows one.
    fn unknown_record(&self, node: NodeId, reason: &str) -> MemberRecord {
        MemberRecord {
            node,
            name: self.view.name_of(node),
            addr: ([0; 4], 0).into(),
            version: String::new(),
            role: Role::Member,
            health: Health::Unknown,
            reason: reason.into(),
            checks: Vec::new(),
            priority: None,
            incarnation: Default::default(),
            ..self.view.node.config.record.clone()
        }
    }
}
