//! The environment variables that only debug builds read. Add none: each makes the lab test something that users do not run.

use crate::engine::time::Timers;
use std::time::Duration;

fn variable(name: &str) -> Option<String> {
    if cfg!(test_build) { std::env::var(name).ok() } else { None }
}

/// The lab cannot write its long timers into a keepalived.conf, or into the recorded files of a release.
pub(crate) fn long_timers() -> Option<Timers> {
    variable("HACLUSTERD_TEST_LONG_TIMERS")?;
    Some(Timers { advert: Duration::from_millis(500), lease: Duration::from_secs(4) })
}

/// The daemon acts as a later release that has introduced this key.
pub(crate) fn new_key() -> Option<String> {
    variable("HACLUSTERD_TEST_NEW_KEY")
}

/// The daemon uses the tables for kernels before Linux 6.16.
pub(crate) fn has_old_nftables() -> bool {
    variable("HACLUSTERD_TEST_OLD_NFTABLES").is_some_and(|value| value == "1")
}

/// How long a handover waits for the fence in a patient case: see tests/lab/timing.rs. The lab's hosts share one kernel, where
/// a transaction that waits for its ruleset blocks those of all other namespaces.
pub(crate) fn fence_stall() -> Option<Duration> {
    variable("HACLUSTERD_TEST_PATIENT")?;
    Some(Duration::from_secs(2))
}
