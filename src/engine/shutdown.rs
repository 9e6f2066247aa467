//! How a node stops: it hands over its VIPs, then gives up its vote if it leaves the cluster for good, then exits.

use super::time::Instant;
use super::{Action, Engine};
use haclusterd_proto::control::Mode;
use serde::Serialize;
use std::time::Duration;

/// A stopping node waits at most this long until its kernel has removed its VIPs and an advert has released them.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// A stopping node exits after this time, even if it still finishes connections.
const MAX_FINISH_TIME: Duration = Duration::from_secs(8);
/// Minimum lease for a graceful restart. The end of one incarnation and the start of the next one take about 70 ms, and more on a busy
/// host. If the lease ends meanwhile, all connections are lost. If the VIP is handed over, they are finished.
const MIN_RESTART_LEASE: Duration = Duration::from_millis(200);
/// A voter that leaves the cluster waits this long, plus six leases, for the voter set without it.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that leaves the cluster gives gossip this long to spread its last record.
const LEAVE_GOSSIP_DELAY: Duration = Duration::from_millis(500);

/// How far a stopping node has got.
#[derive(Clone, Serialize)]
pub(super) enum ShutdownPhase {
    /// It hands its VIPs over.
    Stopping { since: Instant },
    /// It owns nothing and grants nothing, and tells the others that it leaves the cluster (S7).
    Leaving { since: Instant },
    /// The daemon exits.
    Done,
}

impl Engine {
    /// Begins to stop. `leave`: and to leave the cluster for good. A node that is already stopping can still be told to leave.
    pub(super) fn shutdown(&mut self, leave: bool, now: Instant) {
        if matches!(self.shutdown, Some(ShutdownPhase::Stopping { .. })) {
            self.config.record.leaving |= leave;
        }
        if self.shutdown.is_none() {
            self.config.record.leaving = leave;
            self.shutdown = Some(ShutdownPhase::Stopping { since: now });
            let text = if leave { "leaving the cluster" } else { "stopping" };
            self.outbox.info(text.into(), now);
        }
    }

    /// Whether the VIPs can stay on this host while the daemon restarts: the lease is long enough for that, or no other node could take over.
    pub(super) fn can_restart_gracefully(&self, now: Instant) -> bool {
        let mut held = self.vips.iter().filter(|vip| vip.candidacy.held_term().is_some());
        self.election.voters.mode() != Mode::Quorum
            || self.election.timers.lease >= MIN_RESTART_LEASE
            || held.any(|vip| !self.has_rival(vip, now))
    }

    /// Whether this node is leaving the cluster for good, or has left it.
    pub(super) fn is_leaving(&self) -> bool {
        self.config.record.leaving
    }

    /// Goes on to the next [`ShutdownPhase`] if the present one is finished or has taken too long.
    pub(super) fn continue_shutdown(&mut self, now: Instant) {
        let Some(shutdown) = &self.shutdown else { return };
        // All addresses are removed, and an advert that says so was sent.
        let is_released = self.vips.iter().all(|v| v.addresses.is_absent() && !v.candidacy.needs_lease())
            && self.routers.iter().all(|router| router.addresses.is_absent())
            && !self.due.is_any_advert_due(now);
        let has_listeners = !self.election.listeners().is_empty();
        match shutdown {
            // The connections have a time limit of their own, which is shorter.
            ShutdownPhase::Stopping { since }
                if now < *since + MAX_FINISH_TIME && self.vips.iter().any(|vip| vip.finishing.is_some()) => {}
            ShutdownPhase::Stopping { since } if is_released || now >= *since + SHUTDOWN_TIMEOUT => {
                if !is_released {
                    self.outbox.warn(
                        format!(
                            "this node's VIPs were not released within {} s; the kernel will remove their \
                             addresses by itself",
                            SHUTDOWN_TIMEOUT.as_secs()
                        ),
                        now,
                    );
                }
                self.shutdown = Some(if self.is_leaving() && has_listeners {
                    ShutdownPhase::Leaving { since: now }
                } else {
                    ShutdownPhase::Done
                });
                if matches!(self.shutdown, Some(ShutdownPhase::Done)) {
                    self.outbox.push(Action::Exit);
                } else {
                    self.publish(now);
                }
            }
            ShutdownPhase::Leaving { since } => {
                let is_voter = self.election.voters.is_voter(self.me());
                let has_announced = now >= *since + LEAVE_GOSSIP_DELAY;
                if (has_announced && !is_voter) || now >= *since + self.leave_timeout() {
                    if is_voter {
                        self.outbox.warn(
                            format!(
                                "this node is leaving, but the other voters have not removed its vote within {} s; \
                                 check that a majority of them is running",
                                self.leave_timeout().as_secs()
                            ),
                            now,
                        );
                    }
                    self.shutdown = Some(ShutdownPhase::Done);
                    self.outbox.push(Action::Exit);
                }
            }
            ShutdownPhase::Stopping { .. } | ShutdownPhase::Done => {}
        }
    }

    /// When [`Engine::continue_shutdown`] must be called again. `None`: this node is not stopping.
    pub(super) fn shutdown_deadline(&self, now: Instant) -> Option<Instant> {
        match &self.shutdown {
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
