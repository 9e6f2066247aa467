//! A ranking in words.

use super::{Fitness, Place, Ranking};
use crate::reason::OwnerReason;
use crate::vip::ownership::Ownership;
use haclusterd_proto::control::VipPriority;
use haclusterd_proto::ranking::Rank;
use std::cmp::Ordering;
use std::sync::Arc;

impl Ranking {
    /// The candidates, as `explain` prints them.
    pub(super) fn describe(&self, fitness: &Fitness) -> Arc<[Rank]> {
        let mut ranks = Vec::new();
        let mut before = None;

        for place in &self.places {
            ranks.push(Rank {
                node: fitness.view.name_of(place.node),
                service: place.service,
                is_ready: place.bid.is_ready,
                behind_because: before.map(|before| place.why_after(before).to_owned()),
            });
            before = Some(place);
        }
        ranks.into()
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
            let place = self.place(peer.node()).filter(|place| !place.standing.is_last_resort);
            let priority = place.map(Place::priority);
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
        fitness: &Fitness,
    ) -> Option<OwnerReason> {
        let Fitness { config, view, .. } = *fitness;
        let owner = self.owner()?;
        if owner.bid.priority.is_none() || self.ready().all(|place| place.severity.is_some()) {
            return Some(OwnerReason::StaysUnhealthy);
        }
        if fitness.moved_to() == Some(owner.node) {
            return Some(OwnerReason::StaysMoved {
                owner: view.name_of(owner.node),
                vip: config.name.clone(),
            });
        }

        // The preferences and the candidates may have changed since the takeover.
        let is_first_choice = !config.prefer.is_empty() && owner.preference == 0;
        let mut healthy = self.rivals().filter(|rival| rival.node != owner.node && rival.severity.is_none());
        let has_new_rival = healthy.any(|rival| view.of(rival.node).changed_at() > ownership.since());
        if let Some(why) = ownership.takeover_reason()
            && !is_first_choice
            && !has_new_rival
        {
            return Some(OwnerReason::Received(why.to_owned()));
        }

        let priority = owner.priority();
        let Some(next) = self.ready().find(|place| place.node != owner.node) else {
            return Some(sole_reason(owner, fitness));
        };
        if next.standing.is_held_down {
            return Some(OwnerReason::RivalHeldDown(priority, view.name_of(next.node)));
        }

        let by_priority = match priority.cmp(&next.priority()) {
            Ordering::Less => OwnerReason::NotPreempted(priority, next.priority()),
            Ordering::Equal => OwnerReason::StaysEqual(priority),
            Ordering::Greater => OwnerReason::Higher(priority, next.priority()),
        };
        Some(preference_reason(owner, next, fitness).unwrap_or(by_priority))
    }

    /// Why this node takes the VIP over now. Other nodes show this too.
    pub(in crate::vip) fn takeover_reason(&self, fitness: &Fitness) -> OwnerReason {
        let view = fitness.view;
        let own = self.own();
        if own.bid.is_pinned {
            return OwnerReason::Moved(view.name_of(own.node));
        }
        let Some(best) = self.places.iter().find(|place| place.node != own.node) else {
            return sole_reason(own, fitness);
        };

        let priority = own.priority();
        let name = view.name_of(best.node);
        let is_healthy = own.severity.is_none();

        if !is_healthy && own.severity < best.severity {
            OwnerReason::LeastUnhealthy(view.name_of(own.node))
        } else if !is_healthy && best.severity.is_some() {
            OwnerReason::NoneHealthy
        } else if best.standing.failure.is_some() {
            OwnerReason::RivalUnhealthy(priority, name)
        } else if best.blockage.is_some() {
            OwnerReason::RivalBlocked(priority, name)
        } else if best.cloud_refuses && !own.cloud_refuses {
            OwnerReason::RivalRefused(priority, name)
        } else if best.standing.is_held_down && !own.standing.is_held_down {
            OwnerReason::RivalHeldDown(priority, name)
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
        None => OwnerReason::OnlyCandidate(owner.priority()),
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
