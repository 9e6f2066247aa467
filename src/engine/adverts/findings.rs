//! Exchanges the results of checks with the other nodes, and finds failures that all of them share.

use crate::Engine;
use crate::interface::checks::Outcome;
use crate::node::health::rounds::Company;
use crate::node::history::{self, PAGE_MEMORY};
use crate::text::event::Notice;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::Message;
use haclusterd_proto::control::{Degree, Health};
use haclusterd_proto::findings::{Finding, Findings, Standing};
use std::time::Duration;

impl Engine {
    /// Notes the result of a check, and logs it if the check's state has changed.
    pub(crate) fn check_result(&mut self, name: &str, part: &str, outcome: &Outcome, now: Instant) {
        // A result can also change a reason, a degree or a number alone.
        self.outbox.due.state_changed();
        let before = self.node.health.checks.effects();
        let has_other_check =
            matches!(outcome, Outcome::Unanswered(..)) && self.ask_for_gateway_answers(name, now);
        let company = Company { has_other_check, is_resuming: self.node.is_resuming(now) };
        let state = self.node.health.report(name, part, outcome, company, now);
        if state.is_some()
            || self.node.health.checks.effects() != before
            || self.node.health.has_failed_page()
        {
            self.vips.mark_all();
            self.outbox.due.members_must_know_soon();
        }
        // An owner whose page fails waits for the next results of all nodes.
        let checks = &self.node.health.checks;
        let is_awaited = !checks.is_role(name) && self.is_page_failing_elsewhere(Some(name), now);
        if checks.degree_of(name, outcome) == Some(Degree::Page) || is_awaited {
            self.outbox.due.members_must_know();
        }
        let Some(state) = state else { return };
        match state.health {
            Health::Failed if self.node.health.checks.is_role(name) => {
                self.outbox.info(Notice::LacksRole(state.reason), now);
            }
            Health::Failed => self.outbox.warn(Notice::CheckFailed(state.reason), now),
            Health::Saturated => self.outbox.warn(Notice::CheckSaturated(state.reason), now),
            Health::Warn => self.outbox.warn(Notice::CheckWarns(state.reason), now),
            Health::Ok => self.outbox.info(Notice::CheckPasses(name.to_owned()), now),
            Health::Unknown | Health::Unchecked => {}
        }
    }

    /// Whether a page fails on another node, or is about to. `name`: only this check counts.
    fn is_page_failing_elsewhere(&self, name: Option<&str>, now: Instant) -> bool {
        let view = self.view(now);
        let mut all = self.election.peers.iter().filter_map(|(node, _)| view.of(node).findings());
        all.any(|(findings, _)| has_failing_page(findings, name))
    }

    /// Sends this node's findings to all members, unless all is well everywhere.
    pub(crate) fn send_findings(&mut self, now: Instant) {
        let (view, health) = (self.view(now), &self.node.health);
        let own_checks = self.vips.iter().filter(|vip| vip.config().tracks().is_some());
        let mut vips: Vec<_> =
            own_checks.map(|vip| (vip.id(), vip.fitness(&view).fit(view.me()).standing())).collect();
        vips.sort_unstable_by_key(|(vip, _)| *vip);
        let standing = view.standing();
        let has_problem = |standing: Standing| standing.failure.is_some() || standing.is_held_down;
        let has_news = has_problem(standing)
            || vips.iter().any(|(_, standing)| has_problem(*standing))
            || health
                .histories(None)
                .any(|(name, _)| health.recent_failure(name, PAGE_MEMORY, now).is_some())
            || health.checks.has_excuse()
            || self.is_page_failing_elsewhere(None, now);
        // After a problem, one more message says that it is over.
        if std::mem::replace(&mut self.has_sent_findings, has_news) || has_news {
            let incarnation = self.node.config.record.incarnation;
            let findings = Findings { incarnation, standing, vips, checks: self.node.health.findings(now) };
            self.outbox.send_to_all(self.election.listeners(), &Message::Findings(findings));
        }
    }

    pub(crate) fn receive_findings(&mut self, from: NodeId, findings: Findings, now: Instant) {
        if !findings.is_sound() {
            return;
        }
        let view = self.view(now);
        let is_same = |(old, _): (&Findings, Instant)| has_same_failures(old, &findings);
        if !view.of(from).findings().is_some_and(is_same) || self.node.health.has_failed_page() {
            self.vips.mark_all();
        }
        // The sender must know soon that this node can report its results.
        if has_failing_page(&findings, None) && !self.has_sent_findings {
            self.outbox.due.members_must_know_soon();
        }
        self.election.peers.set_findings(from, findings, now);
    }

    /// Counts the failures of this node, except those that all nodes share.
    pub(crate) fn update_hold_downs(&mut self, now: Instant) {
        let mut has_changed = self.node.health.update_hold_downs(self.node.config.strict_health, now);
        let counted =
            self.node.health.histories(None).filter(|(_, history)| history.hold_down.can_be_excused());
        let is_shared = |name: &&str| {
            let shared = self.view(now).shared_failure(name, PAGE_MEMORY);
            shared.is_some() && shared == self.node.health.recent_failure(name, PAGE_MEMORY, now)
        };
        let shared: Vec<String> =
            counted.map(|(name, _)| name).filter(is_shared).map(str::to_owned).collect();
        for name in shared {
            has_changed |= self.node.health.excuse(&name);
        }
        if has_changed {
            self.vips.mark_all();
            self.outbox.due.members_must_know();
        }
    }
}

fn has_same_failures(old: &Findings, new: &Findings) -> bool {
    let old_failures = old.checks.iter().map(|finding| finding.failure);
    old.standing == new.standing
        && old.vips == new.vips
        && old_failures.eq(new.checks.iter().map(|finding| finding.failure))
}

fn has_failing_page(findings: &Findings, name: Option<&str>) -> bool {
    // The sender repeats its findings with each failed result.
    const JUST_NOW_MS: u32 = 1000;
    findings.checks.iter().filter(|finding| name.is_none_or(|name| finding.check == name)).any(|finding| {
        finding.failure == Some(Degree::Page)
            || matches!(finding.last_failure, Some((Degree::Page, ..JUST_NOW_MS)))
    })
}

impl View<'_> {
    /// The degree in which the check has failed lately on all nodes that have it and may own VIPs. Where the service is
    /// down, its page cannot be tested. `None`: it has not, or on fewer than two nodes. `memory`: how long a failed page
    /// counts.
    pub(crate) fn shared_failure(&self, name: &str, memory: Duration) -> Option<Degree> {
        let mut degrees = Vec::new();
        let may_own = !self.node.standby && !self.election.is_witness(self.me());
        if may_own && self.node.config.checks.iter().any(|check| check.name == name) {
            degrees.push(self.node.health.recent_failure(name, memory, self.now)?);
        }

        let mut unknown = 0;
        for (node, peer) in self.election.active_peers(self.now) {
            let Some(record) = peer.record() else { continue };
            if record.standby || self.election.is_witness(node) {
                continue;
            }
            let Some(state) = record.checks.iter().find(|state| state.name == name) else { continue };

            match self.of(node).findings() {
                Some((findings, at)) => {
                    let finding = findings.of_check(name)?;
                    degrees.push(reported_failure(finding, self.now.since(at), memory)?);
                }
                // Findings can be lost, and voters relay none.
                None if state.health == Health::Failed => unknown += 1,
                None => return None,
            }
        }

        let least = *degrees.iter().min()?;
        let sharing = degrees.iter().filter(|degree| **degree == least).count() + unknown;
        if sharing > 1 { Some(least) } else { None }
    }
}

/// The degree of a peer's present or recent failure. `delay`: the time since `finding` arrived.
fn reported_failure(finding: &Finding, delay: Duration, memory: Duration) -> Option<Degree> {
    if finding.failure.is_some() {
        return finding.failure;
    }

    let (degree, ms) = finding.last_failure?;
    let age = Duration::from_millis(ms.into()) + delay;
    history::is_recent(degree, age, memory).then_some(degree)
}
