//! Nodes of 0.7.0 and of this release must have the same order. Otherwise, they could pass a VIP back and forth.

use super::sort;
use crate::sites::Freshness;
use crate::text::reason::Blockage;
use crate::view::{Fit, Severity};
use crate::vip::ranking::{Offer, Place};
use haclusterd_proto::control::Degree;
use haclusterd_proto::ranking::Service;
use haclusterd_proto::{NodeId, Priority, VipId};
use proptest::bool::weighted;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

/// A place as 0.7.0 makes and sorts it. This must never follow a change of the rules.
#[derive(Clone, Copy)]
struct Released {
    facts: Place,
    service: Service,
    class: Service,
    /// Whether the failure leaves no priority, and its degree.
    severity: Option<(bool, Degree)>,
    is_held_down: bool,
    is_in_subnet: Option<bool>,
    /// The numbers of ports and of sites that it lacks, and whether it is behind.
    lacks: (usize, usize, bool),
}

impl Released {
    fn new(facts: Place) -> Released {
        let Fit { is_undetailed, worst_check, answers_anyway, lacks_result, lacks, .. } = facts.fit;
        let Fit { blockage, cloud_refuses, lacks_sites, files, .. } = facts.fit;
        let standing = facts.fit.standing();
        let checks = match standing.failure.max(worst_check) {
            Some(Degree::Down) if !answers_anyway => Service::Dead,
            None if !lacks_result => Service::Serves,
            _ => Service::Impaired,
        };
        let of_standing = standing.failure.map(|degree| match is_undetailed {
            true => (true, Degree::Down),
            false => (standing.is_last_resort, degree),
        });
        let of_ports = blockage.map(|why| (why != Blockage::Link, Degree::Page));
        let severity = of_standing.max(of_ports);

        let class = if checks == Service::Dead && standing.failure.is_some() {
            if of_standing.is_some_and(|(is_fatal, _)| is_fatal) { Service::Dead } else { Service::Blocked }
        } else if cloud_refuses || blockage.is_some_and(|why| why != Blockage::Link) {
            Service::Blocked
        } else if severity.is_some() {
            Service::Impaired
        } else {
            Service::Serves
        };
        let service = match checks {
            Service::Dead => Service::Dead,
            Service::Impaired => class.max(Service::Impaired),
            _ => class,
        };

        Released {
            facts,
            service,
            class,
            severity,
            is_held_down: standing.is_held_down,
            is_in_subnet: facts.is_in_subnet,
            lacks: (lacks, lacks_sites, files == Freshness::Behind),
        }
    }

    fn named_severity(self) -> Severity {
        match self.severity {
            None => Severity::Sound,
            Some((false, Degree::Page)) => Severity::WeightedPage,
            Some((false, Degree::Down)) => Severity::WeightedDown,
            Some((true, Degree::Page)) => Severity::Page,
            Some((true, Degree::Down)) => Severity::Down,
        }
    }

    fn key(self) -> impl Ord {
        let it = self.facts;
        let health = (self.class, self.severity, it.fit.cloud_refuses);
        let situation = (!it.bid.is_pinned, self.is_in_subnet == Some(false), self.is_held_down);
        let choices = (!it.keeps_vip, it.preference, u8::MAX - it.priority(), !it.wins_ties);
        (it.bid.priority.is_none(), health, situation, self.lacks, choices, it.lot, it.node)
    }

    fn excused(mut self) -> Released {
        self.is_held_down = false;
        self.lacks = (0, 0, false);
        if self.class == Service::Impaired {
            self.class = Service::Serves;
            self.severity = None;
        }
        self
    }

    fn overtakes(self, other: Released) -> bool {
        (self.service < other.service || other.service == Service::Dead)
            && self.excused().key() < other.excused().key()
    }

    fn sort(places: &mut [Released]) {
        let is_in_subnet = |it: &Released| it.is_in_subnet == Some(true) && it.facts.bid.priority.is_some();
        if !places.iter().any(is_in_subnet) {
            places.iter_mut().for_each(|place| place.is_in_subnet = None);
        }

        places.sort_by_key(|place| place.key());

        for at in 0..places.len() {
            while places[at].service > places[at].class
                && let Some(better) = places[at..].iter().position(|place| place.overtakes(places[at]))
            {
                places[at..=at + better].rotate_left(1);
            }
        }
    }
}

prop_compose! {
    fn any_fit()(
        worst_check in option::of(select(&[Degree::Page, Degree::Down])),
        (answers_anyway, lacks_result) in (weighted(0.3), weighted(0.2)),
        own_failure in option::weighted(0.4, select(&[Degree::Page, Degree::Down])),
        is_last_resort: bool,
        is_undetailed in weighted(0.2),
        is_held_down in weighted(0.3),
        blockage in option::weighted(0.25, select(vec![Blockage::Link, Blockage::Address([10, 0, 0, 1].into())])),
        cloud_refuses in weighted(0.1),
        // Mostly none, so that the later rules decide too.
        (lacks, lacks_sites) in (select(&[0_usize, 0, 0, 0, 1, 2]), select(&[0_usize, 0, 0, 0, 1, 2])),
        is_behind in weighted(0.2),
    ) -> Fit {
        // Beside a node of 0.7.0, no hosts count as sharing files.
        let files = if is_behind { Freshness::Behind } else { Freshness::Current };
        Fit {
            own_failure, is_last_resort, is_held_down, is_undetailed, worst_check, answers_anyway, lacks_result, lacks,
            blockage, cloud_refuses, lacks_sites, files,
        }
    }
}

prop_compose! {
    fn any_place()(
        id: [u8; 16],
        fit in any_fit(),
        priority in option::weighted(0.9, (1..4_u8).prop_map(Priority)),
        (is_pinned, is_incumbent, preempt) in (weighted(0.1), weighted(0.3), any::<bool>()),
        is_in_subnet: Option<bool>,
        preference in 0..2_usize,
    ) -> Place {
        let bid = Offer { priority, is_ready: true, is_pinned, is_incumbent };
        Place { fit, is_in_subnet, preference, ..Place::plain(NodeId(id), bid, VipId(1), preempt) }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    #[test]
    fn order_is_that_of_0_7_0(mut places in prop::collection::vec(any_place(), 1..7)) {
        let mut released: Vec<Released> = places.iter().copied().map(Released::new).collect();
        Released::sort(&mut released);
        sort(&mut places);

        for (place, old) in places.iter().zip(&released) {
            prop_assert_eq!(place.node, old.facts.node);
            prop_assert_eq!(place.fit.service(), old.service);
            prop_assert_eq!(place.grade(), (old.class, old.named_severity()));
        }
    }
}
