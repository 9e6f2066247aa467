//! How a node stops: it hands over its VIPs, gives up its vote if the others need that or if it leaves the cluster, and exits.

use crate::node::ShutdownPhase;
use crate::text::event::Notice;
use crate::time::Instant;
use crate::vip::Vip;
use crate::voting::yielding::Yielding;
use crate::{Action, Engine, Parts};
use std::time::Duration;

/// A stopping node waits at most this long until its kernel has removed its VIPs and an advert has released them.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// A stopping node exits after this time, even if it still finishes connections.
const MAX_FINISH_TIME: Duration = Duration::from_secs(8);
/// A voter that leaves the cluster waits this long, plus six leases, for the voter set without it.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that leaves the cluster gives gossip this long to spread its last record.
const LEAVE_GOSSIP_DELAY: Duration = Duration::from_millis(500);
/// If no stop follows a handover within this time, the node takes VIPs again. systemd gives the proxy 90 s to stop first.
const HANDOVER_TIME: Duration = Duration::from_secs(120);

impl Engine {
    /// Gives the VIPs away as a stop does, but keeps running.
    pub(crate) fn hand_over(&mut self, now: Instant) {
        if !self.node.is_handing_over() {
            self.node.hands_over_since = Some(now);
            self.outbox.info(Notice::HandingOver, now);
            self.outbox.due.members_must_know();
        }
    }

    /// Ends a handover whose stop was canceled.
    pub(crate) fn expire_handover(&mut self, now: Instant) {
        if self.handover_deadline().is_some_and(|end| end <= now) {
            self.node.hands_over_since = None;
            self.outbox.info(Notice::NotStopped, now);
            self.vips.mark_all();
        }
    }

    pub(crate) fn handover_deadline(&self) -> Option<Instant> {
        if self.node.is_stopping() {
            return None;
        }
        Some(self.node.hands_over_since? + HANDOVER_TIME)
    }

    /// Like [`Engine::shutdown`], if no next incarnation is expected.
    pub(crate) fn stop(&mut self, leave: bool, now: Instant) {
        // A copied host must not give the original's vote away.
        if !self.node.is_stopping() && self.election.voters.set().is_some() && self.is_copy(now) != Some(true)
        {
            self.node.yields_since = Some(now);
            self.outbox.due.members_must_know();
        }
        self.shutdown(leave, now);
    }

    /// Begins to stop. `leave`: and to leave the cluster for good. A node that is already stopping can still be told to leave.
    pub(crate) fn shutdown(&mut self, leave: bool, now: Instant) {
        if matches!(self.node.shutdown, Some(ShutdownPhase::Stopping { .. })) {
            self.node.config.record.leaving |= leave;
        }
        if self.node.shutdown.is_none() {
            self.node.config.record.leaving = leave;
            self.node.shutdown = Some(ShutdownPhase::Stopping { since: now });
            self.outbox.info(if leave { Notice::Leaving } else { Notice::Stopping }, now);
        }
    }

    /// Goes on to the next [`ShutdownPhase`] if the present one is finished or has taken too long.
    pub(crate) fn continue_shutdown(&mut self, now: Instant) {
        let Some(shutdown) = &self.node.shutdown else { return };
        // All addresses are removed, and an advert that says so was sent.
        let is_released = || {
            self.vips.iter().all(Vip::is_released)
                && self.routers.iter().all(|router| router.local.addresses.is_absent())
                && !self.outbox.due.is_any_advert_due(now)
        };
        let does_any_stay = self.election.peers.iter().any(|(_, peer)| !peer.left());
        match shutdown {
            // The connections have a time limit of their own, which is shorter.
            ShutdownPhase::Stopping { since }
                if now < *since + MAX_FINISH_TIME
                    && self.vips.iter().any(|vip| vip.leftovers.is_finishing()) => {}
            ShutdownPhase::Stopping { .. } if Yielding::new(&self.view(now)).is_yielding() => {}
            ShutdownPhase::Stopping { since } if is_released() || now >= *since + SHUTDOWN_TIMEOUT => {
                let is_released = is_released();
                if !self.node.is_leaving() && Yielding::new(&self.view(now)).has_failed_to_yield() {
                    self.outbox.warn(Notice::NotYielded, now);
                }
                if !is_released {
                    self.outbox.warn(Notice::NotReleased(SHUTDOWN_TIMEOUT.as_secs()), now);
                }
                if self.node.is_leaving() && does_any_stay {
                    self.node.shutdown = Some(ShutdownPhase::Leaving { since: now });
                    self.publish(now);
                } else {
                    self.exit(now);
                }
            }
            ShutdownPhase::Leaving { since } => {
                let is_voter = self.election.voters.is_voter(self.me());
                let has_announced = now >= *since + LEAVE_GOSSIP_DELAY;
                if (has_announced && !is_voter) || now >= *since + self.leave_timeout() {
                    if is_voter {
                        self.outbox.warn(Notice::StillVoter(self.leave_timeout().as_secs()), now);
                    }
                    self.exit(now);
                }
            }
            ShutdownPhase::Stopping { .. } | ShutdownPhase::Done => {}
        }
    }

    /// Runs the hooks for the state `stop`, and ends the daemon.
    fn exit(&mut self, now: Instant) {
        self.node.shutdown = Some(ShutdownPhase::Done);
        let Parts { view, vips, routers, outbox } = self.parts(now);
        for vip in vips.change_all() {
            vip.notify(&view, outbox);
        }
        routers.notify(&view, vips, outbox);
        self.outbox.push(Action::Exit);
    }

    /// When [`Engine::continue_shutdown`] must be called again. `None`: this node is not stopping.
    pub(crate) fn shutdown_deadline(&self, now: Instant) -> Option<Instant> {
        match &self.node.shutdown {
            // The connections that this node finishes have a longer time limit than its addresses.
            Some(ShutdownPhase::Stopping { since }) => {
                [SHUTDOWN_TIMEOUT, MAX_FINISH_TIME].map(|span| *since + span).into_iter().find(|at| *at > now)
            }
            Some(ShutdownPhase::Leaving { since }) => Some(*since + LEAVE_GOSSIP_DELAY)
                .filter(|at| *at > now)
                .or(Some(*since + self.leave_timeout())),
            Some(ShutdownPhase::Done) | None => None,
        }
    }

    /// How long a leaving voter waits until it is no longer one. Another voter may have to be added first, and each of the steps takes two leases.
    fn leave_timeout(&self) -> Duration {
        LEAVE_TIMEOUT + self.election.timers.lease * 6
    }
}
