//! Graceful restart: a new incarnation resumes the VIPs of the previous one while their leases last (rules R1 to R4).
//!
//! Before that, the daemon makes sure that the previous incarnation has ended, and asks the kernel until when the fence lets the VIPs pass.
//! A resumed lease ends at that time, unless voters renew it. A voter moves the session and its grants to the new incarnation only if the
//! adverts name the previous incarnation and the session that the voter knows. So late adverts of the previous incarnation, a second
//! successor and a copy of the saved state get nothing.

pub use crate::interface::SavedState;

use crate::text::event::Notice;
use crate::time::Instant;
use crate::{Action, Engine, Parts};
use haclusterd_proto::control::Mode;
use haclusterd_proto::{Term, VipId};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Minimum lease for a graceful restart. The end of one incarnation and the start of the next one take about 70 ms, and more on a busy
/// host. If the lease ends meanwhile, all connections are lost. If the VIP is handed over, they are finished.
const MIN_RESTART_LEASE: Duration = Duration::from_millis(200);

/// What a new incarnation can resume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ResumeState {
    /// The state that the previous incarnation saved.
    pub memory: SavedState,
    /// Until when the fence lets each VIP pass.
    pub open_until: Vec<(VipId, Instant)>,
}

impl Engine {
    /// Resumes the VIPs and virtual routers of the previous incarnation whose fence still lets them pass. If the fence has closed in the
    /// meantime, their addresses are removed.
    #[must_use]
    pub fn resume(mut self, resume_state: &ResumeState, now: Instant) -> Engine {
        let ResumeState { memory: saved, open_until } = resume_state;
        if saved.voters != self.election.voters.stamp() {
            return self;
        }
        self.election.lease.resume_sessions(saved.incarnation, &saved.sessions);
        for vip in self.vips.change_all() {
            let held = |(id, term): &&(VipId, Term)| *id == vip.id() && *term != Term::default();
            let term = saved.held.iter().find(held).map(|(_, term)| *term);
            let until = open_until.iter().find(|(id, _)| *id == vip.id()).map(|(_, end)| *end);
            let (Some(term), Some(until)) = (term, until) else { continue };
            if until <= now {
                vip.local_mut().addresses.discard(now);
                continue;
            }
            self.election.lease.keep_until(vip.id(), until);
            vip.resume(term, until, now);
            self.node.resumed = true;
        }
        for router in self.routers.iter_mut() {
            let held = saved.held.iter().any(|(id, _)| *id == router.id());
            let until = open_until.iter().find(|(id, _)| *id == router.id()).map(|(_, end)| *end);
            match until.filter(|_| held) {
                Some(until) if until > now => {
                    router.resume(until);
                    self.node.resumed = true;
                }
                Some(_) => router.used_mut(&mut self.vips).addresses.discard(now),
                None => {}
            }
        }
        self.routers.link(&mut self.vips);
        if self.node.resumed {
            self.outbox.info(Notice::Restarted, now);
        }
        self
    }

    /// Whether the VIPs can stay on this host while the daemon restarts: the lease is long enough for that, or no other
    /// node could take over.
    pub(crate) fn can_restart_gracefully(&self, now: Instant) -> bool {
        let mut held = self.vips.iter().filter(|vip| vip.held_term().is_some());
        let can_keep = self.election.voters.mode() != Mode::Quorum
            || self.election.timers.lease >= MIN_RESTART_LEASE
            || held.any(|vip| vip.rank_now(&self.view(now)).rivals().all(|rival| !rival.fit.is_sound()));
        can_keep && !self.node.is_stopping()
    }

    /// Ends this incarnation, and leaves its VIPs in the kernel.
    pub(crate) fn exit_for_restart(&mut self, now: Instant) {
        self.outbox.info(Notice::Restarting, now);
        for vip in self.vips.change_all() {
            vip.leftovers.abort_finishing(vip.id(), &mut self.outbox);
        }
        let Parts { view, vips, routers, outbox } = self.parts(now);
        routers.prepare_restart(&view, vips, outbox);
        self.outbox.push(Action::Exit);
    }

    /// Saves what the next incarnation needs, if that has changed.
    pub(crate) fn save_state(&mut self) {
        let masters = || self.routers.iter().filter(|r| r.leads()).map(|r| (r.id(), Term::default()));
        let held = || self.vips.iter().filter_map(|vip| Some((vip.id(), vip.held_term()?))).chain(masters());
        let saved = self.outbox.saved_state();
        if saved.voters == self.election.voters.stamp()
            && saved.sessions.iter().copied().eq(self.election.lease.sessions())
            && saved.held.iter().copied().eq(held())
        {
            return;
        }
        let state = SavedState {
            incarnation: self.node.config.record.incarnation,
            voters: self.election.voters.stamp(),
            sessions: self.election.lease.sessions().collect(),
            held: held().collect(),
        };
        self.outbox.save_state(state);
    }
}
