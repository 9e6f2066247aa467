//! `[cluster]`: its values, and how they are read and written.
//!
//! The writer and `digest.rs` name all fields, so a new field does not compile until both handle it.

use super::error::{Fault, Problems};
use super::key;
use super::parse::section::Section;
use super::parse::values::show;
use super::write::{line, list, text_line};
use crate::engine::time::Timers;
use std::net::IpAddr;
use std::time::Duration;

/// Minimum number of advert intervals in a lease. With fewer, one lost packet in each direction could cost the VIP.
const MIN_ADVERTS_PER_LEASE: u32 = 4;

/// The value of `level` that `init` writes. Without it, nodes of release 0.6.0 could follow the rules of level 1.
pub(super) const INIT_LEVEL: u8 = 2;

/// `[cluster]`: what must be the same on every node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// Joining nodes become voters up to this number.
    pub voters_max: usize,
    /// With two voters: a node that has lost the other one owns no VIP (`on_minority = "release"`).
    pub strict_pair: bool,
    /// If the third voter stays away, the other two go on without a majority.
    pub pair_fallback: bool,
    /// A stopping voter gives its vote away if the others need that.
    pub yield_votes: bool,
    /// A member that is absent for this long is removed. `None`: never.
    pub forget_after: Option<Duration>,
    /// Between equal nodes, the hash decides also against the owner.
    pub spread: bool,
    pub timers: Timers,
    /// With two voters: a node takes over only while this address answers.
    pub gateway: Option<IpAddr>,
    /// Nodes with a failed check rank after all healthy nodes, whatever their priorities.
    pub strict_health: bool,
    /// While no candidate is healthy, the VIPs have no owner. Otherwise an unhealthy node owns them.
    pub release_if_all_failed: bool,
    /// Names of the nodes that may change the cluster. Empty: all.
    pub managed_from: Vec<String>,
    /// The key `level`, which is part of the digest. Its only valid value is [`INIT_LEVEL`].
    pub level: Option<u8>,
}

pub(super) fn read(section: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Cluster> {
    let voters_max = section.get(problems, key::cluster::VOTERS_MAX);
    let strict_pair = section.get(problems, key::cluster::ON_MINORITY);
    let pair_fallback = section.get(problems, key::cluster::PAIR_FALLBACK);
    if pair_fallback && strict_pair {
        let fault = Fault::new("conflicts with on_minority = \"release\"", "remove one of the two");
        section.report(problems, key::cluster::PAIR_FALLBACK, fault);
    }
    let yield_votes = section.get(problems, key::cluster::YIELD_VOTES);
    let release_if_all_failed = section.get(problems, key::cluster::ALL_FAILED);
    let profile = section.read(problems, key::cluster::PROFILE);
    let advert = section.read(problems, key::cluster::ADVERT_INTERVAL);
    let lease = section.read(problems, key::cluster::LEASE);
    let gateway = section.read(problems, key::cluster::GATEWAY);
    let strict_health = section.get(problems, key::cluster::STRICT_HEALTH);
    let managed_from = section.read(problems, key::cluster::MANAGED_FROM).unwrap_or_default();
    let forget_after = section.read(problems, key::cluster::FORGET_AFTER);
    if forget_after.is_some() && !managed_from.is_empty() {
        let fault = Fault::new("could remove all nodes of managed_from", "remove one of the two keys");
        section.report(problems, key::cluster::FORGET_AFTER, fault);
    }
    let spread = section.get(problems, key::cluster::SPREAD);
    let level = section.read(problems, key::cluster::LEVEL);
    let written = timers(section, problems, profile, advert, lease);
    let timers = crate::test_build::long_timers().unwrap_or(written);
    section.report_unknown_keys(problems);
    Some(Cluster {
        voters_max,
        strict_pair,
        pair_fallback,
        yield_votes,
        forget_after,
        spread,
        timers,
        gateway,
        strict_health,
        release_if_all_failed,
        managed_from,
        level,
    })
}

/// Advert interval and lease, from `profile` or from the two keys. Without any of them, those of the profile `lan`.
fn timers(
    section: &Section<'_>,
    problems: &mut Problems<'_>,
    profile: Option<Timers>,
    advert: Option<Duration>,
    lease: Option<Duration>,
) -> Timers {
    let lan = key::cluster::PROFILE.default_value();
    let timers = match (profile, advert, lease) {
        (Some(profile), None, None) => return profile,
        (None, None, None) => return lan,
        (None, Some(advert), Some(lease)) => Timers { advert, lease },
        (Some(_), _, _) => {
            let remedy = "keep either the profile or the other two";
            let fault = Fault::new("conflicts with advert_interval and lease", remedy);
            section.report(problems, key::cluster::PROFILE, fault);
            return lan;
        }
        (None, _, _) => {
            let remedy = "set both, or only profile";
            let fault = Fault::new("must be set together with advert_interval", remedy);
            section.report(problems, key::cluster::LEASE, fault);
            return lan;
        }
    };
    let min = timers.advert * MIN_ADVERTS_PER_LEASE;
    if timers.lease < min {
        let remedy = format!("write at least {MIN_ADVERTS_PER_LEASE} times advert_interval: {}", show(min));
        section.report(problems, key::cluster::LEASE, Fault::new("too short", remedy));
    }
    timers
}

fn timer_lines(Timers { advert, lease }: Timers) -> String {
    text_line(key::cluster::ADVERT_INTERVAL, show(advert)) + &text_line(key::cluster::LEASE, show(lease))
}

/// Replaces the timers that [`Cluster::to_toml`] has written by their profile, if they have one.
pub(super) fn with_profile(text: &str) -> String {
    let mut text = text.to_owned();
    for (name, timers) in super::profiles() {
        text = text.replace(&timer_lines(timers), &text_line(key::cluster::PROFILE, name));
    }
    text
}

impl Cluster {
    /// The table `[cluster]`.
    pub(super) fn to_toml(&self) -> String {
        let Cluster {
            voters_max,
            strict_pair,
            pair_fallback,
            yield_votes,
            forget_after,
            spread,
            timers,
            gateway,
            strict_health,
            release_if_all_failed,
            managed_from,
            level,
        } = self;
        let mut text = String::from("[cluster]\n") + &line(key::cluster::VOTERS_MAX, voters_max);
        text += &timer_lines(*timers);
        if *strict_pair {
            text += &text_line(key::cluster::ON_MINORITY, "release");
        }
        if *pair_fallback {
            text += &line(key::cluster::PAIR_FALLBACK, true);
        }
        if !yield_votes {
            text += &line(key::cluster::YIELD_VOTES, false);
        }
        text.extend(forget_after.map(|time| text_line(key::cluster::FORGET_AFTER, show(time))));
        if *spread {
            text += &line(key::cluster::SPREAD, true);
        }
        if !strict_health {
            text += &line(key::cluster::STRICT_HEALTH, false);
        }
        if *release_if_all_failed {
            text += &text_line(key::cluster::ALL_FAILED, "release");
        }
        text.extend(gateway.map(|gateway| text_line(key::cluster::GATEWAY, gateway)));
        text += &list(key::cluster::MANAGED_FROM, managed_from);
        if let Some(level) = level {
            text += &line(key::cluster::LEVEL, level);
        }
        text
    }
}
