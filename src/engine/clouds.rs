//! VIPs that a cloud moves: starts the calls that [`cloud_calls`](super::cloud_calls) decides on, and shares their results with all members.

use super::cloud_calls::{CHECK_INTERVAL, CallResult, CloudCalls};
use super::time::Instant;
use super::vips::VipState;
use super::{Action, Engine, rank};
use haclusterd_proto::cloud::{CloudReport, CloudStatus};
use haclusterd_proto::cluster::Message;
use haclusterd_proto::member::line;
use haclusterd_proto::{NodeId, VipId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Minimum average interval between two checks in the whole cluster. Hetzner Cloud allows one request per second.
const MIN_CHECK_SPACING: Duration = Duration::from_secs(3);

/// What this node knows about a VIP in its cloud.
#[derive(Clone, Debug, Default)]
pub(super) struct CloudState {
    pub calls: CloudCalls,
    /// The last report of each node, including this one.
    reports: BTreeMap<NodeId, CloudReport>,
}

impl Engine {
    /// Starts or extends a call to the VIP's cloud if that is due, and reports what has changed.
    pub(super) fn call_cloud(&mut self, at: usize, now: Instant) {
        let Some(cloud) = self.vips[at].config.cloud else { return };
        let (me, is_witness) = (self.me(), self.is_witness());
        let vip = &mut self.vips[at];
        let (id, lease) =
            (vip.id(), vip.candidacy.held_term().zip(vip.until).filter(|_| vip.is_owned_here()));
        let CloudState { calls, reports } = &mut vip.cloud;
        if is_witness && calls.term().is_none() {
            return;
        }
        if let Some(call) = calls.step(lease, vip.resumed, now) {
            self.outbox.push(Action::CallCloud { vip: id, call });
        }
        let report = CloudReport {
            vip: id,
            incarnation: self.config.record.incarnation,
            can_move: calls.can_move(),
            term: calls.term(),
            routes_here: calls.routes_here(),
            took_ms: calls.took().and_then(|took| took.as_millis().try_into().ok()),
            problem: calls.problem().map(|problem| line(problem, CloudReport::MAX_PROBLEM)),
        };
        let Some(old) = reports.insert(me, report.clone()).filter(|old| *old != report) else { return };
        self.due.members_must_know();
        self.due.all_vips_changed();
        let name = &vip.config.name;
        if let Some(ms) = report.took_ms.filter(|_| !old.routes_here) {
            self.outbox.info(format!("{name}: {cloud} routes to this node, {ms} ms after the takeover"), now);
        } else if old.routes_here && !report.routes_here && old.term == report.term {
            self.outbox.warn(
                format!("{name}: {cloud} no longer routes to this node, the owner; moving it back"),
                now,
            );
        }
        match (&old.problem, &report.problem) {
            (None, Some(problem)) => self.outbox.warn(format!("{name}: {cloud}: {problem}"), now),
            (Some(_), None) => self.outbox.info(format!("{name}: calls to {cloud} succeed again"), now),
            _ => {}
        }
    }

    /// Processes [`Input::CloudAnswered`](super::Input::CloudAnswered).
    pub(super) fn cloud_answered(&mut self, id: VipId, number: u64, result: CallResult, now: Instant) {
        let checks = self
            .vips
            .iter()
            .filter(|vip| vip.config.cloud.is_some())
            .flat_map(|vip| vip.config.addresses.iter())
            .count()
            * self.election.peers.len();
        let interval = CHECK_INTERVAL.max(MIN_CHECK_SPACING * u32::try_from(checks).unwrap_or(u32::MAX));
        let interval = interval - Duration::from_millis(rank::jitter_ms(id, self.me(), number, 5000));
        if let Some(vip) = self.vips.get_mut(id) {
            vip.cloud.calls.finished(number, result, interval, now);
        }
    }

    /// Stores another node's report.
    pub(super) fn receive_cloud_report(&mut self, from: NodeId, mut report: CloudReport, now: Instant) {
        let delay = Duration::from_millis(500 + rank::jitter_ms(report.vip, self.me(), 0, 1000));
        let Some(vip) = self.vips.get_mut(report.vip).filter(|vip| vip.config.cloud.is_some()) else {
            return;
        };
        report.problem = report.problem.map(|problem| line(&problem, CloudReport::MAX_PROBLEM));
        let old = vip.cloud.reports.insert(from, report.clone());
        if old.as_ref() == Some(&report) {
            return;
        }
        // If the owner fails to move the VIP, it must know soon whether this node would succeed.
        let progress = |report: &CloudReport| (report.term, report.routes_here);
        if report.term.is_some() && old.as_ref().map(progress) != Some(progress(&report)) {
            vip.cloud.calls.check_by(now + delay);
        }
        if report.can_move && old.is_some_and(|old| !old.can_move) {
            vip.cloud.calls.try_again(now);
        }
        let me = self.config.record.node;
        vip.cloud.reports.retain(|node, _| *node == me || self.election.peers.get(*node).is_some());
        self.due.vip_changed(vip, now);
    }

    /// A2: asks the clouds soon where this node's VIPs are. A node that was cut off is back, and its last call may have been late.
    pub(super) fn locate_owned_vips(&mut self, now: Instant) {
        for vip in self.vips.iter_mut().filter(|vip| vip.cloud.calls.routes_here()) {
            vip.cloud.calls.check_by(now + Duration::from_millis(500));
        }
    }

    /// Sends this node's reports to all members.
    pub(super) fn send_cloud_reports(&mut self) {
        let me = self.me();
        for report in self.vips.iter().filter_map(|vip| vip.cloud.reports.get(&me)) {
            self.outbox.send_to_all(self.election.listeners(), &Message::Cloud(report.clone()));
        }
    }

    /// The last report of the node's present incarnation. `None`: there is none, or the node is not alive or is a witness.
    fn cloud_report<'a>(&self, vip: &'a VipState, node: NodeId, now: Instant) -> Option<&'a CloudReport> {
        let report = vip.cloud.reports.get(&node).filter(|_| !self.is_witness_node(node))?;
        let is_present = node == self.me()
            || self.election.alive_peer(node, now)?.incarnation() == Some(report.incarnation);
        is_present.then_some(report)
    }

    /// A3: why the cloud would not move the VIP to the node. `None`: it would, or no cloud moves the VIP.
    pub(super) fn cloud_obstacle<'a>(
        &self,
        vip: &'a VipState,
        node: NodeId,
        now: Instant,
    ) -> Option<&'a str> {
        vip.config.cloud?;
        match self.cloud_report(vip, node, now) {
            Some(CloudReport { can_move: true, .. }) => None,
            Some(CloudReport { problem: Some(problem), .. }) => Some(problem),
            _ => Some("it has not checked its access to the cloud yet"),
        }
    }

    /// The nodes that report a problem with the VIP's cloud.
    fn cloud_problems<'a>(
        &self,
        vip: &'a VipState,
        now: Instant,
    ) -> impl Iterator<Item = (String, &'a CloudReport, &'a String)> {
        vip.cloud.reports.keys().filter_map(move |node| {
            let report = self.cloud_report(vip, *node, now)?;
            Some((self.name_of(*node), report, report.problem.as_ref()?))
        })
    }

    /// `None`: no cloud moves the VIP.
    pub(super) fn cloud_status(
        &self,
        vip: &VipState,
        owner: Option<NodeId>,
        now: Instant,
    ) -> Option<CloudStatus> {
        let report = owner.and_then(|owner| self.cloud_report(vip, owner, now));
        let report = report.filter(|report| report.term == Some(vip.owner_term));
        let unable = self.cloud_problems(vip, now).filter(|(_, report, _)| report.term.is_none());
        Some(CloudStatus {
            kind: vip.config.cloud?,
            routes_to_owner: report.is_some_and(|report| report.routes_here),
            took_ms: report.and_then(|report| report.took_ms),
            error: report.and_then(|report| report.problem.clone()),
            unable: unable.map(|(name, ..)| name).collect(),
        })
    }

    /// A warning for each node that has a problem with the VIP's cloud.
    pub(super) fn cloud_warnings(&self, vip: &VipState, now: Instant) -> Vec<String> {
        let (name, Some(cloud)) = (&vip.config.name, vip.config.cloud) else { return Vec::new() };
        let warning = |(node, report, problem): (String, &CloudReport, &String)| {
            let what = match report {
                CloudReport { term: None, .. } => format!("{node} could not take over {name} on {cloud}"),
                CloudReport { routes_here: false, .. } => {
                    format!("{node} owns {name}, but cannot move it on {cloud}")
                }
                CloudReport { .. } => format!("{node} owns {name}, but its last check of {cloud} failed"),
            };
            format!("{what}: {problem}; once repaired, run `haclusterd reload` on {node}")
        };
        self.cloud_problems(vip, now).map(warning).collect()
    }
}
