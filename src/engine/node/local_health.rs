//! Whether this host can serve VIPs: its checks, its fence, its links, and how often they have failed.

use super::health::rounds::Company;
use super::health::{CheckSet, Outcome, Trust};
use super::history::History;
use super::hold_down::HoldDown;
use crate::interface::Config;
use crate::interface::checks::Track;
use crate::text::reason::Ineligible;
use crate::time::Instant;
use haclusterd_proto::control::{Degree, Health};
use haclusterd_proto::findings::{Finding, Findings};
use haclusterd_proto::member::CheckState;
use haclusterd_proto::{Priority, Role};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The health of this host. Where a method takes `tracks`, only these checks count. `None`: all except roles.
#[derive(Clone, Serialize)]
pub(crate) struct LocalHealth {
    pub checks: CheckSet,
    /// For each check that has had a result, except roles.
    #[serde(skip)] // only the order of candidates depends on it
    histories: BTreeMap<String, History>,
    /// The checks that are roles of VIPs, also if this node lacks them.
    #[serde(skip)] // follows from the configuration
    roles: BTreeSet<String>,
    /// When the health of the checks last changed.
    changed_at: Instant,
    /// See [`Input::FenceLate`](crate::Input::FenceLate).
    fence_late: bool,
    /// The interfaces of all VIPs can be used.
    has_links: bool,
    /// Failures of the links, the fence and the leases. They concern all VIPs.
    pub hold_down: HoldDown,
    /// Counters: checks that failed, and checks that became saturated.
    failed: u64,
    saturated: u64,
}

impl LocalHealth {
    pub(crate) fn new(config: &Config, now: Instant) -> LocalHealth {
        let mut checks = CheckSet::new(&config.checks);
        name_checks(&mut checks, config);
        LocalHealth {
            checks,
            histories: BTreeMap::new(),
            roles: roles(config),
            changed_at: now,
            fence_late: false,
            has_links: false,
            hold_down: HoldDown::default(),
            failed: 0,
            saturated: 0,
        }
    }

    pub(crate) fn reconfigure(&mut self, config: &Config) {
        self.checks.reconfigure(&config.checks);
        name_checks(&mut self.checks, config);
        self.roles = roles(config);
        let is_kept = |name: &String| config.checks.iter().any(|check| check.name == *name);
        self.histories.retain(|name, _| is_kept(name) && !self.checks.is_role(name));
    }

    /// Notes the result of a check. Returns the check's state if that has changed.
    pub(crate) fn report(
        &mut self,
        name: &str,
        part: &str,
        outcome: &Outcome,
        company: Company,
        now: Instant,
    ) -> Option<CheckState> {
        let before = self.checks.health();
        let state = self.checks.report(name, part, outcome);
        self.checks.note_round(name, outcome, company, now);
        if self.checks.health() != before {
            self.changed_at = now;
        }
        if self.checks.is_role(name) || !self.checks.has_part(name, part) {
            return state;
        }
        let has_failed = self.checks.failure_of(name).is_some();
        let degree = self.checks.degree_of(name, outcome);
        self.histories.entry(name.to_owned()).or_default().note(part, degree, has_failed, now);
        let health = state.as_ref().map(|state| state.health);
        self.failed += u64::from(health == Some(Health::Failed));
        self.saturated += u64::from(health == Some(Health::Saturated));
        state
    }

    /// Notes whether the fence is late. Returns true if that has changed.
    pub(crate) fn set_fence_late(&mut self, late: bool) -> bool {
        std::mem::replace(&mut self.fence_late, late) != late
    }

    /// Notes whether the interfaces of all VIPs can be used.
    pub(crate) fn set_links(&mut self, has_links: bool) {
        self.has_links = has_links;
    }

    /// The priority `base` after the checks. `None`: this node must not own the VIP, because of a check or because the
    /// fence is late (K2).
    pub(crate) fn priority(
        &self,
        base: Priority,
        tracks: Option<&[Track]>,
        trust: Trust,
    ) -> Option<Priority> {
        if self.fence_late { None } else { self.checks.priority(base, tracks, trust) }
    }

    /// Whether these checks only make the node ineligible because they have no result yet.
    pub(crate) fn awaits_results(&self, tracks: Option<&[Track]>) -> bool {
        let is_eligible = |trust| self.priority(Priority::DEFAULT, tracks, trust).is_some();
        !is_eligible(Trust::Nothing) && is_eligible(Trust::All)
    }

    /// Why this node is unhealthy, if it is: because of its kernel or its checks.
    pub(crate) fn why_unhealthy(&self, tracks: Option<&[Track]>) -> Ineligible {
        if self.fence_late {
            Ineligible::FenceLate
        } else {
            Ineligible::Reported(self.checks.reason_of(tracks))
        }
    }

    /// What is wrong with the kernel or the checks. `None`: nothing.
    pub(crate) fn problem(&self, tracks: Option<&[Track]>) -> Option<Ineligible> {
        if self.fence_late { Some(Ineligible::FenceLate) } else { self.problem_of_checks(tracks) }
    }

    /// What is wrong with the checks. `None`: nothing.
    pub(crate) fn problem_of_checks(&self, tracks: Option<&[Track]>) -> Option<Ineligible> {
        let reason = self.checks.reason_of(tracks);
        (!reason.is_empty()).then_some(Ineligible::Reported(reason))
    }

    /// Whether the check of this name is a role on the nodes that have it.
    pub(crate) fn is_role(&self, name: &str) -> bool {
        self.roles.contains(name)
    }

    pub(crate) fn is_fence_late(&self) -> bool {
        self.fence_late
    }

    /// Whether the fence is in time and the interfaces of all VIPs can be used.
    pub(crate) fn is_host_sound(&self) -> bool {
        self.has_links && !self.fence_late
    }

    /// When the health of the checks last changed.
    pub(crate) fn changed_at(&self) -> Instant {
        self.changed_at
    }

    /// The counters, with their names.
    pub(crate) fn counters(&self) -> [(&'static str, u64); 2] {
        [("checks_failed", self.failed), ("checks_saturated", self.saturated)]
    }

    // Recent results.

    /// The checks that have had a result, with their names.
    pub(crate) fn histories(&self, tracks: Option<&[Track]>) -> impl Iterator<Item = (&str, &History)> {
        let counts =
            move |name: &str| tracks.is_none_or(|tracks| tracks.iter().any(|track| track.check == name));
        self.histories
            .iter()
            .map(|(name, history)| (name.as_str(), history))
            .filter(move |(name, _)| counts(name))
    }

    /// The degree in which the check fails now or has failed lately, at most `memory` ago. `None`: it has not.
    pub(crate) fn recent_failure(&self, name: &str, memory: Duration, now: Instant) -> Option<Degree> {
        let history = self.histories.get(name)?;
        self.checks.failure_of(name).or_else(|| history.recent_failure(memory, now))
    }

    /// Whether a check fails only because of its page.
    pub(crate) fn has_failed_page(&self) -> bool {
        self.histories.keys().any(|name| self.checks.failure_of(name) == Some(Degree::Page))
    }

    /// What other nodes learn of the checks.
    pub(crate) fn findings(&self, now: Instant) -> Vec<Finding> {
        let finding =
            |(name, history): (&str, &History)| history.finding(name, self.checks.failure_of(name), now);
        self.histories(None).take(Findings::MAX_CHECKS).map(finding).collect()
    }

    // Hold-down.

    /// Counts a failure for each check that has begun to make this node unhealthy, and for the host. Returns true if a
    /// hold-down has just ended. `is_strict`: see [`Config::strict_health`].
    pub(crate) fn update_hold_downs(&mut self, is_strict: bool, now: Instant) -> bool {
        let mut has_any_ended = self.hold_down.observe(self.is_host_sound(), now);
        for (name, history) in &mut self.histories {
            if let Some(is_healthy) = self.checks.leaves_healthy(name, is_strict) {
                has_any_ended |= history.hold_down.observe(is_healthy, now);
            }
        }
        has_any_ended
    }

    /// Takes back the check's last failure, because the other nodes have it too. Returns true if it had counted.
    pub(crate) fn excuse(&mut self, name: &str) -> bool {
        self.histories.get_mut(name).is_some_and(|history| history.hold_down.excuse())
    }

    /// How long this node will still be in hold-down. Zero: it is not.
    pub(crate) fn held_down(&self, tracks: Option<&[Track]>, now: Instant) -> Duration {
        let of_checks = self.histories(tracks).map(|(_, history)| history.hold_down.left(now));
        of_checks.fold(self.hold_down.left(now), Duration::max)
    }

    /// When the next hold-down ends.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let of_checks = self.histories.values().filter_map(|history| history.hold_down.deadline());
        of_checks.chain(self.hold_down.deadline()).min()
    }

    /// Ends all hold-downs.
    pub(crate) fn clear_failures(&mut self) {
        self.hold_down.clear();
        for history in self.histories.values_mut() {
            history.hold_down.clear();
        }
    }
}

/// Tells the checks which of them the VIPs name. A witness owns no VIP, so it needs none of those.
fn name_checks(checks: &mut CheckSet, config: &Config) {
    for vip in &config.vips {
        if config.record.role == Role::Member
            && (vip.only.is_empty() || vip.only.contains(&config.record.name))
        {
            for name in vip.checks.iter().flatten().map(|track| &track.check).chain(&vip.role) {
                checks.require(name);
            }
        }
        if let Some(role) = &vip.role {
            checks.make_role(role);
        }
    }
}

fn roles(config: &Config) -> BTreeSet<String> {
    config.vips.iter().filter_map(|vip| vip.role.clone()).collect()
}
