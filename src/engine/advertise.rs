//! Sends this node's adverts and publishes its member record.

use super::Engine;
use super::pace::Pace;
use super::shutdown::ShutdownPhase;
use super::time::Instant;
use super::vips::VipState;
use haclusterd_proto::cluster::{Advert, Bid, Message};
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{MacAddr, NodeId};

impl Engine {
    /// Sends an advert to all voters, and to all other members if there is news or their regular advert is due. Also sends the delayed answers.
    pub(super) fn advertise(&mut self, now: Instant) {
        let seq = self.next_seq(now);
        let listeners = self.election.listeners();
        self.choose_pace(now);
        let to_all = self.due.advertised(listeners.len(), self.pacing.interval(&self.election.timers), now);
        self.outbox.send_delayed_answers(now);
        // Regular adverts renew leases, and only voters grant them.
        for to in listeners.into_iter().filter(|to| to_all || self.election.voters.is_voter(*to)) {
            self.outbox.send(to, Message::Advert(self.advert_for(to, seq, now)));
        }
        if to_all {
            self.send_cloud_reports();
        }
        self.advertise_to_self(seq, now);
    }

    /// Sends an advert to one node.
    pub(super) fn send_advert(&mut self, to: NodeId, now: Instant) {
        let seq = self.next_seq(now);
        self.outbox.send(to, Message::Advert(self.advert_for(to, seq, now)));
    }

    /// The sequence number of a new advert, which must be sent at `now`: its grants count from then on (H1). Also updates the bids.
    fn next_seq(&mut self, now: Instant) -> u64 {
        if self.due.take_outdated_bids() {
            let bids = self.vips.by_id().iter().map(|at| self.next_bid(*at, now)).collect();
            if self.election.set_bids(bids) {
                self.due.members_must_know_soon();
            }
        }
        self.election.lease.send(now)
    }

    /// Whether the last bid for this VIP is still correct.
    pub(super) fn is_advertised(&self, vip: &VipState, now: Instant) -> bool {
        vip.bid_in(self.election.bids()) == Some(&self.bid(vip, now))
    }

    /// The last bid for this VIP, or a new one if that is outdated.
    fn next_bid(&mut self, at: usize, now: Instant) -> Bid {
        let is_outdated = std::mem::take(&mut self.vips[at].is_bid_outdated);
        let last = self.vips[at].bid_in(self.election.bids()).filter(|_| !is_outdated);
        last.cloned().unwrap_or_else(|| self.bid(&self.vips[at], now))
    }

    /// The bid for this VIP, as it must be now.
    pub(super) fn bid(&self, vip: &VipState, now: Instant) -> Bid {
        let want = vip.candidacy.needs_lease();
        Bid {
            vip: vip.id(),
            priority: self.advertised_priority(vip, now),
            ready: self.election.is_ready(now)
                && !vip.candidacy.is_postponed(now)
                && vip.accepts_handover(now),
            want,
            holds: vip.candidacy.held_term(),
            pinned: vip.is_pinned(now),
            term: self.highest_term(vip, now),
            addresses: vip.config.addresses.clone(),
        }
    }

    /// Passes the advert to this node's own voter and applies its answer, as for any other voter.
    pub(super) fn advertise_to_self(&mut self, seq: u64, now: Instant) {
        if !self.votes() {
            return;
        }
        let me = self.me();
        let advert = self.advert_for(me, seq, now);
        let (answer, freed) =
            self.election.voter.advert(me, &advert, &self.rules(me, advert.incarnation, now), now);
        self.send_freed(freed, None, now);
        if let Some(answer) = answer {
            self.receive_answer(me, &answer, now);
        }
    }

    /// The advert for one receiver. Adverts differ only in the session, which each voter gives to this node.
    pub(super) fn advert_for(&self, to: NodeId, seq: u64, now: Instant) -> Advert {
        Advert {
            incarnation: self.config.record.incarnation,
            seq,
            voters: self.election.voters.stamp(),
            session: self.election.lease.session(to),
            resumes: self.election.lease.resumes(to),
            held_down_ms: u32::try_from(self.health.hold_down.left(now).as_millis()).unwrap_or(u32::MAX),
            unhealthy: self.is_unhealthy(self.me()),
            pause_s: match self.election.voters.is_voter(to) {
                true if self.pacing.pace == Pace::Spare => Advert::SPARE_PAUSE_S,
                true => 1,
                false => self.due.idle_pause(),
            },
            bids: self.election.bids().clone(),
        }
    }

    /// Publishes this node's member record if it has changed.
    pub(super) fn publish(&mut self, now: Instant) {
        let leaving = matches!(self.shutdown, Some(ShutdownPhase::Leaving { .. } | ShutdownPhase::Done))
            && self.is_leaving();
        let vip_macs = self.vips.iter().filter_map(|v| v.interface.clone().ok());
        let mut macs: Vec<MacAddr> = vip_macs.chain(self.host.macs.iter().copied()).collect();
        macs.sort_unstable();
        macs.dedup();
        // While the first VIPs have a head start, the record stays the same: a new one would make all nodes check all VIPs.
        let is_candidate =
            self.vips.iter().any(|vip| vip.is_owned_here() || self.advertised_priority(vip, now).is_some());
        self.outbox.publish(MemberRecord {
            priority: self.vips.shared.effective_priority.filter(|_| is_candidate).map(|priority| priority.0),
            health: self.health.checks.health(),
            reason: self.reason(),
            checks: self.health.checks.states(),
            macs,
            sockets: self.host.sockets.clone(),
            real_servers: self.host.real_servers.clone(),
            leaving,
            standby: self.standby,
            ..self.config.record.clone()
        });
    }

    /// Why this node cannot serve all its VIPs, for `haclusterd members`. Empty: it can.
    pub(super) fn reason(&self) -> String {
        if self.is_witness() {
            return self.health.checks.reason();
        }
        let unusable = self.vips.iter().find_map(|v| v.interface.as_ref().err().cloned());
        let broken = self.vips.iter().find_map(|v| v.broken.as_ref().map(|broken| broken.reason.clone()));
        let health = Some(self.health.problem()).filter(|r| !r.is_empty());
        health.or(unusable).or(broken).unwrap_or_default()
    }
}
