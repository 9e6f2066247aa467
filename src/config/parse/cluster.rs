//! Parses `[cluster]`.

use super::key;
use super::section::Section;
use super::values::show;
use crate::config::Cluster;
use crate::config::error::{Fault, Problems};
use crate::engine::time::Timers;
use std::time::Duration;

/// Minimum number of advert intervals in a lease. With fewer, one lost packet in each direction could cost the VIP.
const MIN_ADVERTS_PER_LEASE: u32 = 4;

pub(in crate::config) fn read(section: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Cluster> {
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
