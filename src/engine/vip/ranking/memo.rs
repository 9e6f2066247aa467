//! Keeps a ranking for snapshots and commands until its facts change. The election always ranks the present facts.

use super::{Fitness, Offer, Ranking};
use haclusterd_proto::NodeId;
use haclusterd_proto::control::VipPriority;
use haclusterd_proto::ranking::Rank;
use haclusterd_proto::reach::Serving;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

/// The ranking of one VIP, made when it is first needed.
#[derive(Clone, Default)]
pub(crate) struct Memo(OnceLock<Arc<Kept>>);

/// A ranking, with what a snapshot shows of it.
pub(crate) struct Kept {
    basis: Basis,
    ranking: Ranking,
    ranks: Arc<[Rank]>,
    priorities: Vec<VipPriority>,
}

impl Kept {
    pub(crate) fn new(ranking: Ranking, fitness: &Fitness) -> Kept {
        Kept {
            basis: Basis::new(fitness, ranking.own().bid),
            ranks: ranking.describe(fitness),
            priorities: ranking.own_priorities(fitness),
            ranking,
        }
    }

    pub(crate) fn ranks(&self) -> Arc<[Rank]> {
        self.ranks.clone()
    }

    pub(crate) fn priorities(&self) -> Vec<VipPriority> {
        self.priorities.clone()
    }
}

impl Deref for Kept {
    type Target = Ranking;

    fn deref(&self) -> &Ranking {
        &self.ranking
    }
}

/// The facts that a step of the VIP can change. Messages that change other facts [clear](Memo::clear) the memo.
#[derive(PartialEq, Eq)]
struct Basis {
    own: Offer,
    owner: Option<NodeId>,
    serving: Option<Serving>,
    moved_to: Option<NodeId>,
    is_move_fresh: bool,
    cloud_changes: u64,
}

impl Basis {
    fn new(fitness: &Fitness, own: Offer) -> Basis {
        Basis {
            own,
            owner: fitness.facts.owner_node(),
            serving: fitness.reachability.serving(&fitness.facts, fitness.view),
            moved_to: fitness.moved_to(),
            is_move_fresh: fitness.pin.is_fresh(fitness.view.now),
            cloud_changes: fitness.cloud.changes(),
        }
    }
}

impl Memo {
    /// `make` is only called if the memo is empty.
    pub(crate) fn get(&self, make: impl FnOnce() -> Kept) -> &Kept {
        self.0.get_or_init(|| Arc::new(make()))
    }

    pub(crate) fn is_outdated(&self, fitness: &Fitness, own: Offer) -> bool {
        self.0.get().is_some_and(|kept| kept.basis != Basis::new(fitness, own))
    }

    pub(crate) fn clear(&mut self) {
        self.0.take();
    }
}
