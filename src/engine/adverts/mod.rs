//! Sends this node's adverts and publishes its member record.

mod findings;
mod gateway_answers;
mod lapses;
pub(crate) mod pace;
mod ports;
mod relays;

use crate::Engine;
use crate::text::reason;
use crate::time::Instant;
use haclusterd_proto::cluster::{Advert, Message};
use haclusterd_proto::member::{MAX_MACS, MemberRecord};
use haclusterd_proto::{MacAddr, NodeId};
use pace::Pace;
use std::collections::BTreeSet;

impl Engine {
    /// Sends an advert to all voters, and to all other members if there is news or their regular advert is due. Also sends the delayed answers.
    pub(crate) fn advertise(&mut self, now: Instant) {
        let seq = self.next_seq(now);
        let listeners = self.election.listeners();
        self.pacing.choose(self.can_be_spare(now), &self.node, &mut self.election, now);
        let to_all = self.outbox.due.advertised(
            listeners.len().max(self.election.listed_peers()),
            self.pacing.pace == Pace::Spare,
            self.pacing.interval(&self.election.renewal_timers()),
            now,
        );
        self.outbox.send_delayed_answers(now);
        if to_all {
            self.send_ports(now);
            self.send_readiness(now);
            self.send_findings(now);
            self.send_kept(now);
        }
        // Regular adverts renew leases, and only voters grant them.
        for to in listeners.into_iter().filter(|to| to_all || self.election.voters.is_voter(*to)) {
            self.outbox.send(to, Message::Advert(self.advert_for(to, seq, now)));
        }
        if to_all {
            // After the adverts. Otherwise a VIP that is handed over because it is unreachable would seem to have recovered.
            self.send_reach(now);
            for report in self.vips.iter().filter_map(|vip| vip.cloud.own_report(self.election.me)) {
                self.outbox.send_to_all(self.election.listeners(), &Message::Cloud(report.clone()));
            }
        }
        self.ask_for_missing(to_all, now);
        self.advertise_to_self(seq, now);
    }

    /// Tells all members of the connections that this node may still finish. Its adverts can arrive although it cannot do that yet.
    fn send_kept(&mut self, now: Instant) {
        let millis = |time: std::time::Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let kept: Vec<_> = self
            .vips
            .iter()
            .filter_map(|vip| Some((vip.id(), millis(vip.leftovers.time_to_return(now)?))))
            .collect();
        if !kept.is_empty() {
            self.outbox.send_to_all(self.election.listeners(), &Message::Kept(kept));
        }
    }

    /// Sends an advert to one node.
    pub(crate) fn send_advert(&mut self, to: NodeId, now: Instant) {
        let seq = self.next_seq(now);
        self.outbox.send(to, Message::Advert(self.advert_for(to, seq, now)));
    }

    /// The sequence number of a new advert, which must be sent at `now`: its grants count from then on (H1). Also updates the bids.
    fn next_seq(&mut self, now: Instant) -> u64 {
        if self.outbox.due.take_outdated_bids() {
            let change = self.election.set_bids(self.vips.bids(&self.view(now)));
            if change.concerns_all {
                self.outbox.due.members_must_know_soon();
            }
            self.vips.mark(change.released);
        }
        self.election.lease.send(now)
    }

    /// Passes the advert to this node's own voter and applies its answer, as for any other voter.
    pub(crate) fn advertise_to_self(&mut self, seq: u64, now: Instant) {
        if !self.node.votes(&self.election) {
            return;
        }
        let me = self.me();
        let advert = self.advert_for(me, seq, now);
        let (answer, freed) =
            self.election.voter.advert(me, &advert, &self.rules(me, advert.incarnation, now), now);
        self.send_freed(freed, None);
        if let Some(answer) = answer {
            self.receive_answer(me, &answer, now);
        }
    }

    /// The advert for one receiver. Adverts differ only in the session, which each voter gives to this node.
    pub(crate) fn advert_for(&self, to: NodeId, seq: u64, now: Instant) -> Advert {
        Advert {
            incarnation: self.node.config.record.incarnation,
            seq,
            voters: self.election.voters.stamp(),
            session: self.election.lease.session(to),
            resumes: self.election.lease.resumes(to),
            held_down_ms: u32::try_from(self.node.health.held_down(None, now).as_millis())
                .unwrap_or(u32::MAX),
            unhealthy: self.view(now).standing().failure.is_some(),
            pause_s: match self.election.voters.is_voter(to) {
                _ if self.node.yields_since.is_some() => Advert::STOPPING,
                true if self.pacing.pace == Pace::Spare => Advert::SPARE_PAUSE_S,
                true => 1,
                false => self.outbox.due.idle_pause(),
            },
            bids: self.election.bids().clone(),
        }
    }

    /// The MAC addresses from which this node may answer for a VIP, the most important first.
    pub(crate) fn own_macs(&self) -> Vec<MacAddr> {
        let of_vips = self.vips.iter().filter_map(|vip| vip.interface().ok());
        let mut distinct = BTreeSet::new();
        of_vips.chain(self.node.host.macs.iter().copied()).filter(|mac| distinct.insert(*mac)).collect()
    }

    /// Publishes this node's member record if it has changed.
    pub(crate) fn publish(&mut self, now: Instant) {
        let (view, node) = (self.view(now), &self.node);
        let mut macs = self.own_macs();
        macs.truncate(MAX_MACS);
        macs.sort_unstable();
        let is_candidate =
            self.vips.iter().any(|vip| vip.is_owned_here() || vip.advertised_priority(&view).is_some());
        self.outbox.publish(MemberRecord {
            priority: if is_candidate { view.priority.map(|priority| priority.0) } else { None },
            health: node.health.checks.health(),
            reason: reason::text(&self.vips.problem(&view)),
            checks: node.health.checks.states(),
            macs,
            sockets: node.host.sockets.clone(),
            real_servers: node.host.real_servers.clone(),
            leaving: node.has_stopped() && node.is_leaving(),
            standby: node.standby,
            ..node.config.record.clone()
        });
    }
}
