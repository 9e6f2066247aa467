//! Explores all states of two nodes with one VIP. From each one, contact must leave exactly one owner.
//!
//! The tenures and the table are the real ones. All else may do its worst: adverts are lost or late, any answer of a neighbor or of the
//! other host may be missing, a node takes over whenever it knows of no owner, and nodes restart.

use super::*;
use crate::pair::Incumbent;
use haclusterd_proto::VipId;
use haclusterd_proto::cluster::Bid;
use std::collections::HashSet;
use std::hash::Hash;
use std::mem::discriminant;

const NOW: Instant = Instant::from_micros(1_000_000_000);
/// The longest patience of the table.
const LONG: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug)]
struct Site {
    priorities: [u8; 2],
    preempt: bool,
}

/// The parts of a bid that change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Advert {
    holds: Option<Term>,
    priority: Option<Priority>,
    ready: bool,
}

#[derive(Clone, Debug, Default)]
struct Node {
    tenure: Tenure,
    holds: Option<Term>,
    /// The other node's last advert.
    heard: Option<Advert>,
    is_in_contact: bool,
    /// An advert of the other node that is on its way.
    coming: Option<Advert>,
}

#[derive(Clone, Debug)]
struct Pair {
    site: Site,
    nodes: [Node; 2],
}

#[derive(Clone, Copy, Debug)]
enum Event {
    /// Replaces an advert that is on its way, which is then lost.
    Advertises,
    Receives,
    MissesAdverts,
    NeighborAnswers,
    GetsAnswer,
    /// The other host has answered for as long as any patience lasts.
    KeepsGettingAnswers,
    AnswersEnd,
    BlindnessEnds,
    TakesOver,
    Restarts,
}

const EVENTS: [Event; 10] = [
    Event::Advertises,
    Event::Receives,
    Event::MissesAdverts,
    Event::NeighborAnswers,
    Event::GetsAnswer,
    Event::KeepsGettingAnswers,
    Event::AnswersEnd,
    Event::BlindnessEnds,
    Event::TakesOver,
    Event::Restarts,
];

impl Advert {
    fn bid(self) -> Bid {
        let (Advert { holds, priority, ready }, term) = (self, Term(0));
        Bid { vip: VipId(1), priority, ready, want: true, holds, pinned: false, term, addresses: [].into() }
    }
}

impl Node {
    fn evidence(&self, segment: Segment) -> Option<Evidence> {
        Some(Evidence {
            term: self.holds?,
            segment,
            is_suspect: !self.is_in_contact,
            is_alive: self.is_in_contact,
            last_advert: self.heard.map(|_| ((Incarnation(1), 1), Term(0))),
            last_claim: self.heard.and_then(|advert| Claim::of(&advert.bid())),
            is_silent: false,
            // A stop leads to the same state as `NeighborAnswers`.
            has_stopped: false,
            silence: Duration::ZERO,
        })
    }

    fn knows_owner(&self) -> bool {
        self.is_in_contact && self.heard.is_some_and(|advert| advert.holds.is_some())
    }
}

impl Pair {
    fn advert_of(&self, at: usize) -> Advert {
        let node = &self.nodes[at];
        let priority = node.tenure.advertised(Priority(self.site.priorities[at]), self.site.preempt);
        let advert = Advert { holds: node.holds, priority: Some(priority), ready: true };

        let mut bid = advert.bid();
        node.tenure.footing().mark(&mut bid);
        Advert { priority: bid.priority, ready: bid.ready, ..advert }
    }

    /// An event that cannot happen changes nothing.
    fn apply(&mut self, event: Event, at: usize) {
        let (advert, other_owns) = (self.advert_of(at), self.nodes[1 - at].holds.is_some());
        let node = &mut self.nodes[at];
        let gets_answers = other_owns && node.holds.is_some() && !node.is_in_contact;
        let may_take_over = node.holds.is_none() && !node.knows_owner();
        let long_ago = Instant::from_micros(NOW.micros() - LONG.as_micros() as u64);

        match (event, &mut node.tenure.state) {
            (Event::Advertises, _) => self.nodes[1 - at].coming = Some(advert),
            (Event::Receives, _) => {
                if let Some(advert) = node.coming.take() {
                    (node.heard, node.is_in_contact) = (Some(advert), true);
                }
            }
            (Event::MissesAdverts, _) => node.is_in_contact = false,
            (Event::NeighborAnswers, _) if !node.is_in_contact => self.step(at, Segment::PeerGone),
            (Event::GetsAnswer, _) if gets_answers => node.tenure.answered(node.heard.is_some(), NOW),
            (Event::KeepsGettingAnswers, _) if gets_answers && node.tenure.answers.is_some() => {
                node.tenure.answers = Some((long_ago, NOW));
            }
            (Event::AnswersEnd, _) => node.tenure.answers = None,
            (Event::BlindnessEnds, State::Sole(Basis::Blind { until })) => *until = NOW,
            (Event::TakesOver, _) if may_take_over => {
                // The table does not depend on terms.
                node.holds = Some(Term(1));
                node.tenure = Tenure::at_takeover(&node.evidence(Segment::InContact).unwrap(), NOW);
            }
            (Event::Restarts, _) => *node = Node::default(),
            _ => {}
        }

        let is_in_contact = self.nodes[at].is_in_contact;
        self.step(at, if is_in_contact { Segment::InContact } else { Segment::MaybeIsolated { since: NOW } });
    }

    fn step(&mut self, at: usize, segment: Segment) {
        let Some(evidence) = self.nodes[at].evidence(segment) else { return };
        while self.nodes[at].tenure.step(&evidence, NOW) != Decision::Keep {}

        let (own, node, site) = (self.advert_of(at), &self.nodes[at], self.site);
        let is_outranked = |incumbent: Incumbent| {
            // The ranking's rules for healthy nodes. The hash prefers the first node.
            let key = |advert: Advert, at: usize, side| {
                let is_incumbent = incumbent == side;
                (is_incumbent && !site.preempt, advert.priority, is_incumbent, at == 0)
            };
            let own = key(own, at, Incumbent::ThisNode);
            node.heard.is_some_and(|other| key(other, 1 - at, Incumbent::OtherNode) > own)
        };
        let contest = Contest {
            own: Claim::of(&own.bid()).unwrap(),
            other: evidence.last_claim.filter(|_| evidence.is_alive),
            is_outranked: &is_outranked,
            preempt: site.preempt,
            is_unhealthy: false,
            has_lower_id: at == 0,
        };

        if node.tenure.reason_to_yield(&contest, String::new()).is_some() {
            (self.nodes[at].holds, self.nodes[at].tenure) = (None, Tenure::default());
        }
    }

    fn owners(&self) -> usize {
        self.nodes.iter().filter(|node| node.holds.is_some()).count()
    }

    /// From now on, all adverts arrive, also those that are late. Returns the number of owners after each exchange.
    fn meet(mut self) -> [usize; 4] {
        std::array::from_fn(|_| {
            for event in [Event::Receives, Event::Advertises, Event::Receives] {
                (0..2).for_each(|at| self.apply(event, at));
            }
            // The second candidate waits for the first one.
            if self.owners() == 0 {
                self.apply(Event::TakesOver, 0);
            }
            self.owners()
        })
    }

    /// Both nodes get an advert that is not late. Returns the number of owners.
    fn meet_at_once(mut self) -> usize {
        for event in [Event::Advertises, Event::Receives] {
            (0..2).for_each(|at| self.apply(event, at));
        }
        self.owners()
    }

    /// Leaves out what no decision of ownership depends on.
    fn key(&self) -> impl Hash + Eq + use<> {
        self.nodes.each_ref().map(|Node { tenure, holds, heard, is_in_contact, coming }| {
            let basis = tenure.basis().as_ref().map(discriminant);
            (tenure.is_contested(), basis, tenure.answers, *holds, *heard, *is_in_contact, *coming)
        })
    }
}

/// Calls `check` for each state.
fn explore(site: Site, mut check: impl FnMut(&Pair)) {
    let mut stack = vec![Pair { site, nodes: Default::default() }];
    let mut seen = HashSet::new();

    while let Some(pair) = stack.pop() {
        check(&pair);
        for (event, at) in EVENTS.into_iter().flat_map(|event| [(event, 0), (event, 1)]) {
            let mut next = pair.clone();
            next.apply(event, at);
            if seen.insert(next.key()) {
                stack.push(next);
            }
        }
    }
}

fn assert_one_owner_remains(priorities: [u8; 2], preempt: bool) {
    let mut contests = 0;
    explore(Site { priorities, preempt }, |pair| {
        contests += usize::from(pair.owners() == 2);
        assert_eq!(pair.clone().meet()[1..], [1; 3], "{pair:#?}");

        // The VIP does not even lose its owner for a moment.
        if pair.owners() == 2 {
            assert_eq!(pair.clone().meet_at_once(), 1, "{pair:#?}");
        }
    });
    assert!(contests > 1000, "{contests}");
}

#[test]
fn exactly_one_owner_remains_once_the_nodes_are_in_contact() {
    for (priorities, preempt) in [([100, 100], true), ([100, 150], true), ([100, 150], false)] {
        assert_one_owner_remains(priorities, preempt);
    }
}

/// The first node has booted without adverts, and has taken the VIP that the second one owns. Neither preempts.
fn blind_beside_an_owner() -> Pair {
    let mut pair = Pair { site: Site { priorities: [150, 100], preempt: false }, nodes: Default::default() };
    for (event, at) in
        [(Event::Advertises, 0), (Event::Receives, 1), (Event::TakesOver, 1), (Event::TakesOver, 0)]
    {
        pair.apply(event, at);
    }
    assert_eq!(pair.owners(), 2);
    pair
}

#[test]
fn blind_owner_gives_way_despite_its_priority() {
    let mut pair = blind_beside_an_owner();
    for event in [Event::Advertises, Event::Receives] {
        (0..2).for_each(|at| pair.apply(event, at));
    }
    assert_eq!(pair.nodes.map(|node| node.holds.is_some()), [false, true]);
}

/// A blind owner only probes every 2 s. If the other one gave way before that, both would.
#[test]
fn outranked_owner_waits_until_a_blind_one_has_noticed_it() {
    let pair = blind_beside_an_owner();
    let contest = Contest {
        own: Claim::of(&pair.advert_of(1).bid()).unwrap(),
        other: None,
        is_outranked: &|_| true,
        preempt: false,
        is_unhealthy: false,
        has_lower_id: false,
    };

    let yields_after = |seconds| {
        let mut tenure = pair.nodes[1].tenure.clone();
        for second in 0..=seconds {
            let now = NOW + Duration::from_secs(second);
            tenure.answered(true, now);
            let evidence = pair.nodes[1].evidence(Segment::InContact).unwrap();
            tenure.step(&Evidence { is_alive: false, is_suspect: true, ..evidence }, now);
        }
        tenure.reason_to_yield(&contest, String::new()).is_some()
    };
    assert_eq!([3, 5].map(yields_after), [false, true]);
}
