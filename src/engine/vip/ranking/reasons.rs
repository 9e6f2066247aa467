//! A ranking in words.

use super::{Fitness, Place, Ranking, rules};
use crate::text::reason::OwnerReason;
use crate::time::ms;
use crate::vip::moves::LastLoss;
use crate::vip::ownership::Ownership;
use haclusterd_proto::control::{Degree, VipPriority};
use haclusterd_proto::ranking::{Preemption, Rank, Service};
use haclusterd_proto::{NodeId, Priority};
use std::cmp::Ordering;
use std::sync::Arc;

impl Ranking {
    /// The candidates, as `explain` prints them.
    pub(super) fn describe(&self, fitness: &Fitness) -> Arc<[Rank]> {
        let preemptor = self.preemptor(fitness);
        let mut ranks = Vec::new();
        let mut before = None;

        for place in &self.places {
            ranks.push(Rank {
                node: fitness.view.name_of(place.node),
                service: place.fit.service(),
                is_ready: place.bid.is_ready,
                behind_because: before.map(|before| self.order.why_after(place, before)),
                is_as_healthy_as_owner: self
                    .owner
                    .is_none_or(|owner| place.fit.failure() <= owner.fit.failure()),
                preemption: (preemptor == Some(place.node)).then_some(Preemption {
                    below: place.priority(),
                    delay_ms: ms(fitness.config.preempt_delay),
                }),
            });
            before = Some(place);
        }
        ranks.into()
    }

    /// The node that would get the VIP if the owner's priority fell below its own. `None`: that would move nothing.
    fn preemptor(&self, fitness: &Fitness) -> Option<NodeId> {
        let mut owner = *self.owner()?;
        let next = *self.ready().find(|place| place.node != owner.node)?;

        // No owner hands over to a node with a problem, or to one that it cannot reach, only for its priority.
        let view = fitness.view;
        let is_reached = !view.of(owner.node).misses(next.node) && !view.of(next.node).misses(owner.node);
        if next.fit.service() != Service::Serves
            || !is_reached
            || next.bid.priority <= Some(Priority::LOWEST)
            || owner.priority() < next.priority()
        {
            return None;
        }

        owner.bid.priority = Some(Priority(next.priority() - 1));
        let mut places = self.places.clone();
        places.retain(|place| place.node != owner.node);
        places.push(owner);
        rules::sort(&mut places);

        let first = places.iter().find(|place| [owner.node, next.node].contains(&place.node))?;
        (first.node == next.node).then_some(next.node)
    }

    /// The nodes whose priority for this VIP differs from the one in their member records.
    pub(super) fn own_priorities(&self, fitness: &Fitness) -> Vec<VipPriority> {
        let view = fitness.view;
        let mut priorities = Vec::new();

        for peer in view.active().filter(|peer| fitness.allows(peer.node())) {
            let general = match peer.record() {
                _ if peer.is_me() => view.priority.map(|priority| priority.0),
                Some(record) if fitness.bids.of(peer).is_some() => record.priority,
                _ => continue,
            };
            let place = self.place(peer.node()).filter(|place| !place.fit.is_last_resort);
            let priority = place.map(|place| fitness.real_priority(place));
            if priority != general {
                priorities.push(VipPriority { node: view.name_of(peer.node()), priority });
            }
        }

        priorities.sort_by(|a, b| a.node.cmp(&b.node));
        priorities
    }

    /// Why the owner has the VIP. `None`: there is no owner.
    pub(in crate::vip) fn owner_reason(
        &self,
        ownership: &Ownership,
        last_loss: &LastLoss,
        fitness: &Fitness,
    ) -> Option<OwnerReason> {
        let Fitness { config, view, .. } = *fitness;
        let owner = self.owner()?;
        let serves_best = self.best_except(owner).is_some_and(|best| owner.serves_better(best));
        if owner.bid.priority.is_none() || (!serves_best && self.ready().all(|place| !place.fit.is_sound())) {
            return Some(OwnerReason::StaysUnhealthy);
        }
        if fitness.moved_to() == Some(owner.node) {
            return Some(OwnerReason::StaysMoved {
                owner: view.name_of(owner.node),
                vip: config.name.clone(),
            });
        }

        let reason = self.reason_for(owner, fitness);
        let is_first_choice = !config.prefer.is_empty() && owner.preference == 0;
        let mut healthy = self.rivals().filter(|rival| rival.node != owner.node && rival.fit.is_sound());
        let has_new_rival = healthy.any(|rival| view.of(rival.node).changed_at() > ownership.since());

        // The cause of the takeover is only of interest until other candidates are back, and its priorities may be outdated.
        Some(match ownership.takeover_reason() {
            None => self.as_lasting(reason, owner),
            Some(_) if is_first_choice || has_new_rival => self.as_lasting(reason, owner),
            Some(why) if why.ends_with(&reason.to_string()) => OwnerReason::Received(why.to_owned()),
            Some(why) => match last_loss.with_cause(self.as_lasting(reason, owner), view) {
                // If this node was cut off, it has seen a loss that never happened.
                OwnerReason::After(cause, reason) if !why.starts_with(&cause) => *reason,
                reason => reason,
            },
        })
    }

    /// Turns the reason for which the owner would get the VIP into that for which it keeps it.
    fn as_lasting(&self, reason: OwnerReason, owner: &Place) -> OwnerReason {
        let could_move = self.best_except(owner).is_some_and(|best| best.bid.is_ready);
        match reason {
            OwnerReason::Equal(priority, _) => OwnerReason::StaysEqual(priority),
            OwnerReason::RivalNotReady(own, _, other) if could_move && own < other => {
                OwnerReason::NotPreempted(own, other)
            }
            OwnerReason::PreferredNotReady(node) if could_move => OwnerReason::PreferredNotPreempting(node),
            reason => reason,
        }
    }

    fn best_except(&self, place: &Place) -> Option<&Place> {
        self.places.iter().find(|other| other.node != place.node)
    }

    /// Why this candidate gets the VIP, and not the best other one.
    pub(in crate::vip) fn reason_for(&self, own: &Place, fitness: &Fitness) -> OwnerReason {
        let view = fitness.view;
        if own.bid.is_pinned {
            return OwnerReason::Moved(view.name_of(own.node));
        }
        let Some(best) = self.best_except(own) else { return sole_reason(own, fitness) };

        let priority = fitness.real_priority(own);
        let name = view.name_of(best.node);
        let is_healthy = own.fit.is_sound();

        if own.fit.own_failure == Some(Degree::Page) && own.grade() < best.grade() {
            OwnerReason::LeastUnhealthy(view.name_of(own.node))
        } else if !is_healthy && own.serves_better(best) {
            OwnerReason::StillAnswers(view.name_of(own.node))
        } else if !is_healthy && !best.fit.is_sound() {
            OwnerReason::NoneHealthy
        } else if best.fit.own_failure.is_some() {
            OwnerReason::RivalUnhealthy(priority, name)
        } else if best.fit.blockage.is_some() {
            OwnerReason::RivalBlocked(priority, name)
        } else if best.fit.cloud_refuses && !own.fit.cloud_refuses {
            OwnerReason::RivalRefused(priority, name)
        } else if best.fit.is_held_down && !own.fit.is_held_down {
            OwnerReason::RivalHeldDown(priority, name)
        } else if best.fit.lacks > own.fit.lacks {
            OwnerReason::RivalLacksPort(priority, name)
        } else if best.fit.lacks_sites > own.fit.lacks_sites {
            OwnerReason::RivalLacksSites(priority, name)
        } else if best.fit.files.penalty() > own.fit.files.penalty() {
            OwnerReason::RivalFiles(priority, best.fit.files.reason(&name))
        } else if is_healthy && let Some(reason) = preference_reason(own, best, fitness) {
            reason
        } else if best.priority() > priority || !is_healthy {
            OwnerReason::RivalNotReady(priority, name, best.priority())
        } else if best.priority() == priority {
            OwnerReason::Equal(priority, name)
        } else {
            OwnerReason::Higher(priority, best.priority())
        }
    }
}

/// The reason of an owner without a rival.
fn sole_reason(owner: &Place, fitness: &Fitness) -> OwnerReason {
    match &fitness.config.role {
        Some(role) => OwnerReason::HasRole(fitness.view.name_of(owner.node), role.clone()),
        None => OwnerReason::OnlyCandidate(fitness.real_priority(owner)),
    }
}

/// What the VIP's `prefer` says about the two nodes. `None`: it makes no difference.
fn preference_reason(owner: &Place, next: &Place, fitness: &Fitness) -> Option<OwnerReason> {
    let view = fitness.view;
    match owner.preference.cmp(&next.preference) {
        Ordering::Less => Some(OwnerReason::Preferred(view.name_of(owner.node), view.name_of(next.node))),
        Ordering::Equal => None,
        Ordering::Greater => Some(OwnerReason::PreferredNotReady(view.name_of(next.node))),
    }
}
