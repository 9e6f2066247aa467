//! Standby: an operator keeps this node from owning VIPs.
//!
//! The command is refused if no other node could own a VIP. But the others may get the same command at the same moment. So standby
//! is *on trial* until other nodes own the VIPs, and ends by itself if no candidate is left before that.

use crate::Engine;
use crate::election::owner::Owner;
use crate::event::Notice;
use crate::forecast::Outlook;
use crate::time::Instant;
use crate::view::View;
use crate::vip::Vip;
use haclusterd_proto::VipId;
use serde::Serialize;
use std::time::Duration;

/// A trial ends after this time at the latest. The command waits for it, and gets its answer within 2 s.
const MAX_TRIAL: Duration = Duration::from_millis(1500);
/// Interval at which a trial is reviewed. With many VIPs, that takes too long to do it after each input.
const REVIEW_INTERVAL: Duration = Duration::from_millis(50);

/// The VIPs that this node has handed over because of standby, and that have no new owner yet.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Trial {
    vips: Vec<VipId>,
    until: Instant,
    pub review_at: Instant,
}

/// Whether another node could serve the VIP at least as well as this one.
/// `ready`: only nodes that could own it at once.
fn has_successor(vip: &Vip, ready: bool, view: &View) -> bool {
    let ranking = vip.rank_now(view);
    let accepted = ranking.own().failure();
    Outlook::present(view)
        .candidates(&ranking, ready)
        .any(|place| place.node != view.me() && place.failure() <= accepted)
}

impl Engine {
    /// Refuses standby if a VIP would then have no owner, unless `force` is set.
    pub(crate) fn validate_standby(&self, force: bool, now: Instant) -> Result<String, String> {
        if !force
            && !self.view(now).admits_new_owners()
            && self.vips.iter().any(|vip| vip.held_term().is_some())
        {
            return Err("the voters are changing, so no other node can take over yet; repeat this in a few seconds, or use \
                        --force to leave the VIPs without an owner until then"
                .into());
        }
        let has_no_rival =
            |vip: &&Vip| vip.held_term().is_some() && !has_successor(vip, true, &self.view(now));
        let stuck = self.vips.iter().find(has_no_rival).map(Vip::name);
        match stuck.or_else(|| self.router_without_successor(&self.view(now))).filter(|_| !force) {
            Some(name) => Err(format!(
                "no other node can own {name} now; run `haclusterd status` or `haclusterd explain {name}` to see why, and repair \
                 another node first, or use --force to leave {name} without an owner"
            )),
            None => Ok(format!(
                "{0} is in standby and hands over its VIPs; to undo: haclusterd unstandby {0}",
                self.node.config.record.name
            )),
        }
    }

    /// Whether a VIP of this node has a successor that could not take over at once.
    pub(crate) fn is_standby_premature(&self, view: &View) -> bool {
        let is_any_starting = self.election.peers.iter().any(|(node, _)| view.of(node).is_getting_ready());
        let must_wait = |vip: &Vip| {
            // The last port test may be older than the service.
            let is_any_blocked =
                self.election.peers.iter().any(|(node, _)| vip.fitness(view).blockage(node).is_some());
            (is_any_starting || is_any_blocked || has_successor(vip, false, view))
                && !(view.admits_new_owners() && has_successor(vip, true, view))
        };
        self.vips.iter().any(|vip| vip.held_term().is_some() && must_wait(vip))
            || is_any_starting && self.router_without_successor(view).is_some()
    }

    /// Begins or ends standby. With `force`, there is no trial.
    pub(crate) fn set_standby(&mut self, on: bool, force: bool, now: Instant) {
        if force || !on {
            self.standby_trial = None;
        }
        if std::mem::replace(&mut self.node.standby, on) == on {
            return;
        }
        self.outbox.due.members_must_know();
        let held = self.vips.iter().filter(|vip| on && !force && vip.held_term().is_some());
        let vips: Vec<VipId> = held.map(Vip::id).collect();
        self.standby_trial = (!vips.is_empty()).then(|| Trial {
            vips,
            until: now + MAX_TRIAL,
            review_at: now + REVIEW_INTERVAL,
        });
    }

    /// Ends standby if a VIP can get no other owner. In either case, the trial lasts until all VIPs are served again, because a script
    /// goes on as soon as the command ends.
    pub(crate) fn review_standby(&mut self, now: Instant) {
        let Some(Trial { mut vips, until, .. }) = self.standby_trial.take_if(|trial| trial.review_at <= now)
        else {
            return;
        };
        vips.retain(|vip| match self.owner(*vip, now) {
            Owner::Nobody => true,
            Owner::Us { .. } => self.node.standby,
            Owner::Peer(_) => false,
        });
        let has_rival = |vip: &Vip| has_successor(vip, false, &self.view(now));
        if self.node.standby && !vips.iter().filter_map(|vip| self.vips.get(*vip)).all(has_rival) {
            self.set_standby(false, false, now);
            self.outbox.warn(Notice::StandbyRefused, now);
        }
        if !vips.is_empty() && now < until {
            self.standby_trial = Some(Trial { vips, until, review_at: now + REVIEW_INTERVAL });
        }
    }

    /// The result of the last command for standby. `None`: it is still on trial.
    #[must_use]
    pub fn standby_result(&self) -> Option<Result<(), String>> {
        let result = || if self.node.standby { Ok(()) } else { Err(Notice::StandbyRefused.to_string()) };
        self.standby_trial.is_none().then(result)
    }
}
