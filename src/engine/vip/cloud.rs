//! VIPs that a cloud moves: starts the calls that [`cloud_calls`](super::cloud_calls) decides on, and shares their results with all members.

use super::cloud_calls::{CHECK_INTERVAL, CallResult, CloudCalls, budget_factor};
use crate::election::jitter::jitter_ms;
use crate::interface::{Action, VipConfig};
use crate::outbox::Outbox;
use crate::text::event::VipNotice;
use crate::time::Instant;
use crate::time::schedule::Next;
use crate::view::View;
use haclusterd_proto::cloud::{CloudReport, CloudStatus};
use haclusterd_proto::member::line;
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::reach::Serving;
use haclusterd_proto::{NodeId, Term, VipId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Minimum average interval between the regular checks of two nodes. Hetzner Cloud allows one request per second.
const MIN_CHECK_SPACING: Duration = Duration::from_secs(6);

/// What this node knows about a VIP in its cloud. If the VIP has no cloud, this makes no call and is no obstacle.
#[derive(Clone)]
pub(crate) struct CloudState {
    config: Arc<VipConfig>,
    calls: CloudCalls,
    /// The last report of each node, including this one.
    reports: BTreeMap<NodeId, CloudReport>,
    /// How often a report has changed.
    changes: u64,
}

impl CloudState {
    pub(super) fn new(config: Arc<VipConfig>) -> CloudState {
        CloudState { config, calls: CloudCalls::default(), reports: BTreeMap::new(), changes: 0 }
    }

    /// Applies a new configuration. If it names a different cloud, all results are dropped.
    pub(super) fn reconfigure(&mut self, config: Arc<VipConfig>, now: Instant) {
        if self.config.cloud == config.cloud {
            self.config = config;
            self.calls.recheck(now);
        } else {
            *self = CloudState::new(config);
        }
    }

    fn name(&self) -> &str {
        &self.config.name
    }

    /// Forgets earlier failures, and checks again at once.
    pub(super) fn restart(&mut self, now: Instant) {
        self.calls.restart(now);
    }

    /// Asks the cloud where the VIP is, at this time at the latest.
    pub(super) fn check_by(&mut self, at: Instant) {
        self.calls.check_by(at);
    }

    /// Starts or extends a call to the VIP's cloud if that is due, and reports what has changed. Returns true if this
    /// node's report has changed, and so perhaps its rank.
    ///
    /// See [`CloudCalls::step`] for `lease` and `resumed`.
    pub(super) fn step(
        &mut self,
        lease: Option<(Term, Instant)>,
        resumed: bool,
        view: &View,
        outbox: &mut Outbox,
    ) -> bool {
        let Some(cloud) = self.config.cloud else { return false };
        let (vip, now) = (self.config.id, view.now);
        let CloudState { calls, reports, .. } = self;
        if view.is_witness() && calls.term().is_none() {
            return false;
        }
        if let Some(call) = calls.step(lease, resumed, now) {
            outbox.push(Action::CallCloud { vip, call });
        }
        let report = CloudReport {
            vip,
            incarnation: view.node.config.record.incarnation,
            can_move: calls.can_move(),
            term: calls.term(),
            routes_here: calls.routes_here(),
            took_ms: calls.took().and_then(|took| took.as_millis().try_into().ok()),
            problem: calls.problem().map(|problem| line(problem, CloudReport::MAX_PROBLEM)),
        };
        let Some(old) = reports.insert(view.me(), report.clone()).filter(|old| *old != report) else {
            return false;
        };
        self.changes += 1;
        outbox.due.members_must_know();
        if let (Some(ms), false) = (report.took_ms, old.routes_here) {
            outbox.info(VipNotice::CloudRoutes(cloud, ms).of(self.name()), now);
        } else if old.routes_here && !report.routes_here && old.term == report.term {
            outbox.warn(VipNotice::CloudMovedAway(cloud).of(self.name()), now);
        }
        match (old.problem, report.problem) {
            (None, Some(problem)) => outbox.warn(VipNotice::CloudFails(cloud, problem).of(self.name()), now),
            (Some(_), None) => outbox.info(VipNotice::CloudWorks(cloud).of(self.name()), now),
            _ => {}
        }
        true
    }

    /// When [`CloudState::step`] must be called again.
    pub(super) fn next(&self, is_owned_here: bool, view: &View) -> Next {
        if self.config.cloud.is_none() || (!is_owned_here && view.is_witness()) {
            return Next::default();
        }
        Next::urgent(Some(self.calls.deadline(view.election.timers.advert, view.now)), view.now)
    }

    /// Processes [`Input::CloudAnswered`](crate::Input::CloudAnswered).
    pub(crate) fn answered(&mut self, number: u64, result: CallResult, view: &View) {
        let nodes = u32::try_from(view.election.peers.len()).unwrap_or(u32::MAX);
        let interval = CHECK_INTERVAL.max(MIN_CHECK_SPACING * nodes) * budget_factor(&result);
        // A node checks all its VIPs at the same moment, so that they share the requests.
        let period = u64::try_from(interval.as_micros()).unwrap_or(u64::MAX);
        let phase = (view.now.micros() + jitter_ms(VipId(0), view.me(), 0, period / 1000) * 1000) % period;
        self.calls.finished(number, result, Duration::from_micros(period - phase), view.now);
    }

    /// Stores another node's report.
    pub(crate) fn receive_report(&mut self, from: NodeId, mut report: CloudReport, view: &View) {
        if self.config.cloud.is_none() {
            return;
        }
        let delay = Duration::from_millis(500 + jitter_ms(VipId(0), view.me(), 0, 1000));
        let CloudState { calls, reports, .. } = self;
        report.problem = report.problem.map(|problem| line(&problem, CloudReport::MAX_PROBLEM));
        let old = reports.insert(from, report.clone());
        self.changes += u64::from(old.as_ref() != Some(&report));
        let progress = |report: &CloudReport| (report.term, report.routes_here);
        if report.term.is_some() && old.as_ref().map(progress) != Some(progress(&report)) {
            calls.check_by(view.now + delay);
        }
        // If the owner fails to move the VIP, it must know soon whether this node would succeed.
        let is_stuck =
            |report: &CloudReport| report.term.is_some() && !report.routes_here && report.problem.is_some();
        if is_stuck(&report) && !old.as_ref().is_some_and(is_stuck) {
            calls.test_by(view.now + delay);
        }
        if report.can_move && old.is_some_and(|old| !old.can_move) {
            calls.try_again(view.now);
        }
        reports.retain(|node, _| *node == view.me() || view.election.peers.get(*node).is_some());
    }

    /// A2: asks the cloud soon where the VIP is, if it was here. A node that was cut off is back, and its last call may
    /// have been late.
    pub(crate) fn locate(&mut self, now: Instant) {
        if self.calls.routes_here() {
            self.check_by(now + Duration::from_millis(500));
        }
    }

    /// Rises whenever a report changes.
    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    /// This node's last report. `None`: no cloud moves the VIP.
    pub(crate) fn own_report(&self, me: NodeId) -> Option<&CloudReport> {
        self.reports.get(&me)
    }

    /// The last report of the node's present incarnation. `None`: there is none, or the node is not alive or is a
    /// witness.
    fn report(&self, node: NodeId, view: &View) -> Option<&CloudReport> {
        let report = self.reports.get(&node)?;
        let is_present = node == view.me()
            || view.election.alive_peer(node, view.now)?.incarnation() == Some(report.incarnation);
        (is_present && !view.election.is_witness(node)).then_some(report)
    }

    /// A3: why the cloud would not move the VIP to the node. `None`: it would, or no cloud moves the VIP.
    pub(crate) fn obstacle(&self, node: NodeId, view: &View) -> Option<&str> {
        self.config.cloud?;
        match self.report(node, view) {
            Some(CloudReport { can_move: true, .. }) => None,
            Some(CloudReport { problem: Some(problem), .. }) => Some(problem),
            _ => Some("it has not checked its access to the cloud yet"),
        }
    }

    /// Whether the node's first check of the cloud has no result yet.
    pub(crate) fn is_unchecked(&self, node: NodeId, view: &View) -> bool {
        self.obstacle(node, view).is_some()
            && self.report(node, view).is_none_or(|report| report.problem.is_none())
    }

    /// The nodes that report a problem with the VIP's cloud.
    fn cloud_problems(&self, view: &View) -> impl Iterator<Item = (String, &CloudReport, &String)> {
        self.reports.keys().filter_map(move |node| {
            let report = self.report(*node, view)?;
            Some((view.name_of(*node), report, report.problem.as_ref()?))
        })
    }

    /// The owner's report, if it is about this term.
    fn owner_report(&self, owner: NodeId, term: Option<Term>, view: &View) -> Option<&CloudReport> {
        self.report(owner, view).filter(|report| report.term == term)
    }

    /// False while a cloud has not confirmed that it routes to this owner in this term.
    pub(super) fn routes_to(&self, owner: NodeId, term: Option<Term>, view: &View) -> bool {
        self.config.cloud.is_none()
            || self.owner_report(owner, term, view).is_some_and(|report| report.routes_here)
    }

    /// The cloud's part of the VIP's status. `None`: no cloud moves the VIP.
    pub(super) fn status(
        &self,
        owner: Option<NodeId>,
        term: Option<Term>,
        serving: Option<Serving>,
        view: &View,
    ) -> Option<CloudStatus> {
        let report = owner.and_then(|owner| self.owner_report(owner, term, view));
        let unable = self.cloud_problems(view).filter(|(_, report, _)| report.term.is_none());
        Some(CloudStatus {
            kind: self.config.cloud?,
            routes_to_owner: report.is_some_and(|report| report.routes_here),
            took_ms: report.and_then(|report| report.took_ms),
            error: report.and_then(|report| report.problem.clone()),
            unable: unable.map(|(name, ..)| name).collect(),
            is_missed: matches!(serving, Some(Serving::Doubtful | Serving::No)),
        })
    }

    /// A warning for each node that has a problem with the VIP's cloud.
    pub(super) fn cloud_warnings(&self, view: &View) -> Vec<Problem> {
        let (vip, Some(cloud)) = (self.name(), self.config.cloud) else { return Vec::new() };
        let warning = |(node, report, error): (String, &CloudReport, &String)| {
            let node = &node;
            Problem::from(match report {
                CloudReport { term: None, .. } => ProblemKind::CloudUnusable { node, vip, cloud, error },
                CloudReport { routes_here: false, .. } => {
                    ProblemKind::CloudMoveFails { node, vip, cloud, error }
                }
                CloudReport { .. } => ProblemKind::CloudCheckFails { node, vip, cloud, error },
            })
        };
        self.cloud_problems(view).map(warning).collect()
    }
}
