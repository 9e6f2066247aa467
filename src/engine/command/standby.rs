//! Standby: an operator keeps this node from owning VIPs.
//!
//! The command is refused if no other node could own a VIP. But the others may get the same command at the same moment. So standby
//! is *on trial* until other nodes own the VIPs, and ends by itself if no candidate is left before that.

use crate::Engine;
use crate::election::owner::Owner;
use crate::forecast::{Forecaster, Outlook};
use crate::reach::ports::trial::{FAILED_TEST, Proof};
use crate::text::event::Notice;
use crate::time::Instant;
use crate::view::{PeerFacts, View};
use crate::vip::{Vip, Vips};
use crate::vrrp::routers::VirtualRouters;
use haclusterd_proto::{NodeId, VipId};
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
    Outlook::present(view).first_without(Some(view.me()), &ranking, ready).is_some_and(|place| {
        place.fit.failure() <= ranking.own().fit.failure()
            && vip.fitness(view).loss(Some(view.me()), place.node).is_none()
    })
}

/// The node that would get the VIP now.
fn next_owner(vip: &Vip, view: &View) -> Option<NodeId> {
    Some(Outlook::present(view).first_without(Some(view.me()), &vip.rank_now(view), true)?.node)
}

/// Whether that node has passed the command's port test.
fn proof(vip: &Vip, view: &View) -> Proof {
    next_owner(vip, view).map_or(Proof::Passed, |node| vip.fitness(view).ports().proof_for_command(node))
}

impl Engine {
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

/// Judges whether this node can go into standby now.
pub(crate) struct StandbyJudge<'a> {
    view: &'a View<'a>,
    vips: &'a Vips,
    routers: &'a VirtualRouters,
}

impl<'a> StandbyJudge<'a> {
    pub(crate) fn new(view: &'a View<'a>, vips: &'a Vips, routers: &'a VirtualRouters) -> StandbyJudge<'a> {
        StandbyJudge { view, vips, routers }
    }

    /// Refuses standby if a VIP would then have no owner.
    pub(crate) fn validate(&self) -> Result<(), String> {
        if !self.view.admits_new_owners() && self.held().next().is_some() {
            return Err("the voters are changing, so no other node can take over yet; repeat this in a few seconds, or use \
                        --force to leave the VIPs without an owner until then"
                .into());
        }

        for vip in self.held() {
            let Some(next) = next_owner(vip, self.view) else { continue };
            if let Some((why, advice)) = self.port_obstacle(vip, next) {
                let (next, name) = (self.view.name_of(next), vip.name());
                return Err(format!(
                    "{next} could not serve all of {name} now: {why}; repair that first, or use --force{advice}"
                ));
            }
        }

        let stuck = self.held().find(|vip| !has_successor(vip, true, self.view));
        match stuck.map(Vip::name).or_else(|| self.stuck_router()) {
            Some(name) => Err(format!(
                "no other node can own {name} now; run `haclusterd status` or `haclusterd explain {name}` to see why, and repair \
                 another node first, or use --force to leave {name} without an owner"
            )),
            None => Ok(()),
        }
    }

    /// Why the ports or sites of the VIP's next owner speak against it, and further advice. `None`: they do not.
    fn port_obstacle(&self, vip: &Vip, next: NodeId) -> Option<(String, &'static str)> {
        let fitness = vip.fitness(self.view);
        if fitness.ports().proof_for_command(next) == Proof::Failed {
            return Some((FAILED_TEST.into(), ""));
        }

        let loss = fitness.loss(Some(self.view.me()), next)?;
        Some((loss.to_string(), loss.further_advice()))
    }

    /// Whether a VIP of this node has a successor that could not take over at once.
    pub(crate) fn is_premature(&self) -> bool {
        let view = self.view;
        let is_any_starting = view.peers().any(PeerFacts::is_getting_ready);

        for vip in self.held() {
            let (fitness, next) = (vip.fitness(view), next_owner(vip, view));
            if proof(vip, view) != Proof::Passed
                || next.is_some_and(|next| fitness.may_change_sites(Some(view.me()), next))
            {
                return true;
            }
            if view.admits_new_owners() && has_successor(vip, true, view) {
                continue;
            }

            // The last port test, or the last list of listeners, may be older than the service.
            let is_any_blocked = view.peers().any(|peer| fitness.may_open_soon(peer.node()));
            if is_any_starting || is_any_blocked || has_successor(vip, false, view) {
                return true;
            }
        }
        is_any_starting && self.stuck_router().is_some()
    }

    fn held(&self) -> impl Iterator<Item = &Vip> {
        self.vips.iter().filter(|vip| vip.held_term().is_some())
    }

    fn stuck_router(&self) -> Option<&str> {
        Forecaster::new(self.view, self.vips, self.routers).router_without_successor()
    }
}
