//! Removes one rule of the protocol at a time by changing the engine's input. The engine itself is not changed.
//!
//! Each removed rule must lead to two owners in some state. If it does not, the model has a gap.

use crate::world::{HOSTS, Packet, TICK, TIMERS, WITNESS};
use haclusterd_engine::time::{Instant, Timers};
use haclusterd_proto::Term;
use haclusterd_proto::cluster::{Advert, Answer, Grant, Message, Step, VoterSet};
use std::sync::Arc;

/// What happens without a rule. The rules have their names from docs/development/protocol.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// H1: a grant counts from the receipt of the answer, not from the sending of the advert.
    CountedFromReceipt,
    /// V0: a restarted voter grants VIPs at once.
    NoSilence,
    /// H3: the kernel does not end the address of a paused daemon.
    NoFence,
    /// V1: an old advert counts although a later one was accepted.
    StaleAdverts,
    /// M5: a grant counts although the VIP was released after its advert.
    LateGrants,
    /// H1: the witness has a shorter lease than the owner, and the owner counts its own.
    ShortVoter,
    /// H2: one grant of three is enough.
    NoQuorum,
    /// R1: a resumed lease lasts a full lease from the start of the new incarnation.
    FullLeaseAfterRestart,
    /// S1: a voter accepts adverts of nodes that act by another voter set.
    OtherVoters,
    /// S2: a new voter set leaves out all voters but one.
    TwoVotersAtOnce,
    /// F2, F7: the two voters that are left after a stop, or without a forgotten member, need no majority.
    LoosePair,
    /// S5: the new voters grant VIPs at once after a recovery.
    NoWaitAfterRecovery,
    /// D4: hosts that were declared lost keep their voter set when they return.
    RecoveryUndone,
}

const LEASE_US: u64 = TIMERS.lease.as_micros() as u64;

/// What a mutation must know about a host: its last adverts, and the adverts that it has accepted.
#[derive(Clone, Debug, Default)]
pub struct AdvertHistory {
    /// Number of the last advert, and when it was sent.
    last_advert: (u64, Instant),
    /// Number of the last advert that did not request the VIP.
    last_without_request: u64,
    /// Term in the last advert. `None`: that advert did not request the VIP.
    requested_term: Option<Term>,
    accepted: [u64; HOSTS],
}

impl AdvertHistory {
    /// When the last advert was sent.
    pub fn last_sent(&self) -> Instant {
        self.last_advert.1
    }

    pub fn sent(&mut self, advert: &Advert, now: Instant) {
        self.last_advert = (advert.seq, now);
        self.requested_term = advert.bids.iter().find(|bid| bid.want).map(|bid| bid.term);
        if self.requested_term.is_none() {
            self.last_without_request = advert.seq;
        }
    }
}

impl Mutation {
    /// The rules about changes of the voters.
    pub const OF_CHANGES: [Mutation; 2] = [Mutation::OtherVoters, Mutation::TwoVotersAtOnce];

    /// [`Mutation::TwoVotersAtOnce`]: what is decided instead of the proposed voter set.
    pub fn proposed(mutation: Option<Mutation>, set: VoterSet) -> VoterSet {
        match mutation {
            Some(Mutation::LoosePair) => VoterSet { strict: false, ..set },
            Some(Mutation::TwoVotersAtOnce) => {
                VoterSet { voters: set.voters.last().copied().into_iter().collect(), ..set }
            }
            _ => set,
        }
    }

    /// [`Mutation::NoWaitAfterRecovery`]: what the hosts learn instead of the decided voter set.
    pub fn decided(mutation: Option<Mutation>, set: Arc<VoterSet>) -> Arc<VoterSet> {
        match mutation {
            Some(Mutation::NoWaitAfterRecovery) => Arc::new(VoterSet { step: Step::Plain, ..(*set).clone() }),
            _ => set,
        }
    }

    pub const ALL: [Mutation; 8] = [
        Mutation::CountedFromReceipt,
        Mutation::NoSilence,
        Mutation::NoFence,
        Mutation::StaleAdverts,
        Mutation::LateGrants,
        Mutation::ShortVoter,
        Mutation::NoQuorum,
        Mutation::FullLeaseAfterRestart,
    ];

    /// [`Mutation::ShortVoter`]: the lease of the witness is shorter than that of the others.
    pub fn timers(mutation: Option<Mutation>, at: usize) -> Timers {
        match mutation {
            Some(Mutation::ShortVoter) if at == WITNESS => Timers { lease: TICK * 2, ..TIMERS },
            _ => TIMERS,
        }
    }

    /// [`Mutation::NoSilence`]: when a daemon that starts now believes that it has started.
    pub fn start_time(mutation: Option<Mutation>, now: Instant) -> Instant {
        match mutation {
            Some(Mutation::NoSilence) => {
                let earlier = now.micros() - TIMERS.silence().as_micros() as u64;
                Instant::from_micros(earlier)
            }
            _ => now,
        }
    }

    /// [`Mutation::FullLeaseAfterRestart`]: end of a resumed lease. `until`: how long the kernel still passes the VIP's
    /// packets.
    pub fn resumed_until(mutation: Option<Mutation>, until: Instant, now: Instant) -> Instant {
        if mutation == Some(Mutation::FullLeaseAfterRestart) { now + TIMERS.holder() } else { until }
    }

    /// The message that the host receives instead of the packet's own one.
    pub fn received(
        mutation: Option<Mutation>,
        packet: &Packet,
        voters: &VoterSet,
        history: &mut AdvertHistory,
    ) -> Message {
        let mut message = (*packet.message).clone();
        match (mutation, &mut message) {
            (Some(Mutation::OtherVoters), Message::Advert(advert)) => advert.voters = voters.stamp(),
            (Some(Mutation::OtherVoters), Message::Answer(answer)) => answer.voters = voters.stamp(),
            (Some(Mutation::CountedFromReceipt), Message::Answer(answer))
                if answer.seq > history.last_without_request =>
            {
                answer.seq = history.last_advert.0; // adverts are sent at every tick, so the last one was sent now
            }
            (Some(Mutation::StaleAdverts), Message::Advert(advert)) => {
                let last = &mut history.accepted[packet.from];
                *last = advert.seq.max(*last + 1);
                advert.seq = *last;
            }
            (Some(Mutation::LateGrants), Message::Answer(answer)) => {
                move_to_new_request(answer, packet.asked, history)
            }
            (Some(Mutation::ShortVoter), Message::Answer(answer)) => answer.lease_us = LEASE_US,
            (Some(Mutation::NoQuorum), Message::Answer(answer)) => grant_all(answer, history),
            _ => {}
        }
        message
    }

    /// [`Mutation::StaleAdverts`]: puts the original number back into the answer, so that the sender of the advert
    /// recognizes it.
    pub fn restore_number(mutation: Option<Mutation>, advert: &Packet, answer: &mut Packet) {
        if let (Some(Mutation::StaleAdverts), Message::Advert(asked)) = (mutation, &*advert.message)
            && answer.to == advert.from
            && let Message::Answer(answer) = Arc::make_mut(&mut answer.message)
        {
            answer.seq = asked.seq;
        }
    }
}

/// [`Mutation::LateGrants`]: changes the answer as if it belonged to the first advert that requested the VIP again.
/// Only the time of the grant stays.
fn move_to_new_request(answer: &mut Answer, asked: Instant, history: &AdvertHistory) {
    let (last, sent) = history.last_advert;
    let granted = answer.verdicts.iter().any(|verdict| verdict.grant == Grant::Granted);
    if granted && answer.seq <= history.last_without_request && last > history.last_without_request {
        answer.seq = last;
        let passed = u64::try_from(sent.since(asked).as_micros()).unwrap_or(LEASE_US);
        answer.lease_us = LEASE_US.saturating_sub(passed);
    }
}

/// [`Mutation::NoQuorum`]: the host's own grant is enough, so each other voter's answer becomes a second grant.
fn grant_all(answer: &mut Answer, history: &AdvertHistory) {
    for verdict in Arc::make_mut(&mut answer.verdicts) {
        verdict.grant = if history.requested_term.is_some() { Grant::Granted } else { Grant::Free };
        verdict.term = history.requested_term.unwrap_or(verdict.term);
    }
}
