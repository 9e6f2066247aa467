//! P10: while the other one of two voters is missing, one of its VIPs on each network is probed for all: the *scout*.

use super::Vip;
use crate::view::View;
use std::collections::BTreeMap;

/// The scouts and their followers, by their positions among all VIPs.
#[derive(Clone, Default)]
pub(super) struct Scouts {
    groups: Vec<Group>,
    is_current: bool,
}

#[derive(Clone)]
struct Group {
    scout: usize,
    followers: Vec<usize>,
    /// The followers know of the scout's present silence.
    is_warned: bool,
}

impl Scouts {
    /// Notes that something has changed for all VIPs.
    pub fn expire(&mut self) {
        self.is_current = false;
    }

    /// Chooses the scouts again if that is needed. Returns the VIPs that are due because of it.
    pub fn choose(&mut self, vips: &mut [Vip], view: &View) -> Vec<usize> {
        if self.is_current && self.groups.iter().all(|group| vips[group.scout].misses_owner(view)) {
            return Vec::new();
        }

        let mut networks: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for vip in vips.iter().filter(|vip| vip.misses_owner(view)) {
            networks.entry(&vip.config.networks).or_default().push(vip.position);
        }
        let group = |mut all: Vec<usize>| Group { scout: all.remove(0), followers: all, is_warned: false };
        *self = Scouts { groups: networks.into_values().map(group).collect(), is_current: true };

        let mut follows = vec![false; vips.len()];
        self.groups.iter().flat_map(|group| &group.followers).for_each(|at| follows[*at] = true);
        (0..vips.len())
            .filter(|at| std::mem::replace(&mut vips[*at].has_scout, follows[*at]) != follows[*at])
            .collect()
    }

    /// Lets the followers share the last probe of their scouts, and its answer. Returns the VIPs that are due because of it.
    pub fn warn(&mut self, vips: &mut [Vip]) -> Vec<usize> {
        let mut due = Vec::new();
        for group in &mut self.groups {
            let has_missed = vips[group.scout].conflicts.prober().has_sent_last_probe();
            if std::mem::replace(&mut group.is_warned, has_missed) == has_missed {
                continue;
            }

            for at in &group.followers {
                vips[*at].doubt = vips[group.scout].doubt.clone();
                vips[*at].conflicts.follow_scout(has_missed);
            }
            due.extend(&group.followers);
        }
        due
    }
}
