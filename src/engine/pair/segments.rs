//! The [`Segment`] of each network. One VIP on it, the *scout*, is probed for all (P10).

use super::Segment;
use crate::time::Instant;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Interval between two questions to the neighbors. The second one must not fall into the same second as the packets of the takeover.
const ASK_INTERVAL: Duration = Duration::from_millis(1200);

/// The interfaces and families of a VIP's addresses.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Network {
    pub links: BTreeSet<(String, bool)>,
    /// False if routes or a virtual router lead to the VIP. No neighbor can then say anything.
    pub has_neighbors: bool,
}

/// Why the silence of the other voter matters for a VIP. The first one makes the best scout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) enum Interest {
    /// The other voter has owned it, and this node would take it over.
    MissesOwner,
    /// This node has taken it over from the other voter.
    ReplacesOwner,
    /// This node owns it, and the other voter may take it over.
    Owns,
    /// This node would take it over, and it has had no known owner.
    Wants,
}

/// What the probes of a scout have shown.
#[derive(Clone, Copy)]
pub(crate) struct Probes {
    /// The other voter answers them.
    pub are_answered: bool,
    /// The VIP is silent unless the last one gets an answer.
    pub are_complete: bool,
}

/// What a VIP knows of its network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Lookout {
    pub interest: Option<Interest>,
    pub segment: Segment,
    pub is_scout: bool,
    /// The VIP shares the last probe of its scout, which has been sent.
    pub is_warned: bool,
}

impl Lookout {
    /// Whether the VIP needs no probes before the scout's last one.
    pub(crate) fn has_scout(&self) -> bool {
        self.interest == Some(Interest::MissesOwner) && !self.is_scout
    }
}

/// The VIPs on one network, by their positions among all VIPs.
#[derive(Clone, Default)]
struct Group {
    segment: Segment,
    /// The scout first.
    members: Vec<(Interest, usize)>,
    ask_at: Instant,
    /// The segment and the warning that the members have last got.
    told: Option<(Segment, bool)>,
}

/// What follows from a step of [`Segments`].
#[derive(Default)]
pub(crate) struct News {
    pub lookouts: Vec<(usize, Lookout)>,
    /// The scouts whose neighbors must be asked.
    pub questions: Vec<usize>,
}

/// The networks on which the other voter is missing.
#[derive(Clone, Default)]
pub(crate) struct Segments {
    groups: BTreeMap<Network, Group>,
}

impl Segments {
    /// Sets the VIPs that have an interest. A network that had some before keeps its state.
    pub(crate) fn regroup(&mut self, vips: Vec<(Network, Interest, usize)>) {
        let mut before = std::mem::take(&mut self.groups);
        for (network, interest, position) in vips {
            let group = self.groups.entry(network).or_insert_with_key(|network| Group {
                members: Vec::new(),
                told: None,
                ..before.remove(network).unwrap_or_default()
            });
            group.members.push((interest, position));
        }

        for group in self.groups.values_mut() {
            group.members.sort_unstable();
        }
    }

    pub(crate) fn neighbor_answered(&mut self, network: &Network, now: Instant) {
        if let Some(group) = self.groups.get_mut(network) {
            group.segment.neighbor_answered(now);
        }
    }

    /// `probes_of`: the results for a position. `gateway_answers`: `None` if no gateway is configured.
    pub(crate) fn step(
        &mut self,
        probes_of: impl Fn(usize) -> Probes,
        gateway_answers: Option<bool>,
        now: Instant,
    ) -> News {
        let mut news = News::default();
        for (network, group) in &mut self.groups {
            let (interest, scout) = group.members[0];
            let probes = probes_of(scout);

            group.segment.step(probes.are_answered, now);
            if gateway_answers == Some(true) {
                group.segment.neighbor_answered(now);
            }
            if !network.has_neighbors && !probes.are_answered {
                group.segment = Segment::PeerGone;
            }

            if matches!(group.segment, Segment::MaybeIsolated { .. }) && group.ask_at <= now {
                group.ask_at = now + ASK_INTERVAL;
                // A backup waits for its gateway anyway.
                if gateway_answers.is_none() || !interest.is_of_backup() {
                    news.questions.push(scout);
                }
            }

            group.tell(interest == Interest::MissesOwner && probes.are_complete, &mut news);
        }
        news
    }

    /// Whether a takeover may be near.
    pub(crate) fn has_waiting_backup(&self) -> bool {
        let waits = |group: &Group| group.members.iter().any(|(interest, _)| interest.is_of_backup());
        self.groups
            .values()
            .any(|group| !matches!(group.segment, Segment::PeerAnswers { .. }) && waits(group))
    }

    /// When [`Segments::step`] must be called again, if nothing changes.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let deadline_of = |group: &Group| match group.segment {
            Segment::MaybeIsolated { .. } => Some(group.ask_at),
            segment => segment.deadline(),
        };
        self.groups.values().filter_map(deadline_of).min()
    }
}

impl Interest {
    fn is_of_backup(self) -> bool {
        matches!(self, Interest::MissesOwner | Interest::Wants)
    }
}

impl Group {
    fn tell(&mut self, warns: bool, news: &mut News) {
        let segment = self.segment;
        if self.told.replace((segment, warns)) == Some((segment, warns)) {
            return;
        }

        for (index, (interest, position)) in self.members.iter().copied().enumerate() {
            let is_scout = index == 0;
            let is_warned = warns && !is_scout && interest == Interest::MissesOwner;
            news.lookouts
                .push((position, Lookout { interest: Some(interest), segment, is_scout, is_warned }));
        }
    }
}
