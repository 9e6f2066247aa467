//! Whether a move from this node to a better one would help clients (G1 to G3).

use super::{Fitness, Place, Ranking};
use crate::election::peers::Peer;
use crate::node::history::History;
use crate::reach::ports::trial::Proof;
use crate::sites::Lack;
use crate::text::reason::{Blockage, Handover, Ineligible, number};
use crate::time::Instant;
use crate::view::Severity;
use haclusterd_proto::NodeId;
use haclusterd_proto::control::Degree;
use haclusterd_proto::ranking::Service;
use std::time::Duration;

/// A healthy owner waits at most this long for the first port tests of a better candidate.
const MAX_TEST_TIME: Duration = Duration::from_secs(5);
/// If a change breaks a site on all hosts at once, all have reported that within this time.
const SITES_SETTLE: Duration = Duration::from_secs(5);
/// A node that no longer reaches any host reports that within this time.
const ISOLATED_TEST_TIME: Duration = Duration::from_secs(15);

/// Compares this node with the other candidates.
pub(crate) struct Switchover<'a> {
    fitness: Fitness<'a>,
    ranking: Ranking,
}

impl<'a> Switchover<'a> {
    pub(crate) fn new(fitness: Fitness<'a>, mut ranking: Ranking) -> Switchover<'a> {
        ranking.excuse_own_outage(&fitness);
        Switchover { fitness, ranking }
    }

    /// The best candidate for the VIP. `None`: it is this node, or a move to it would not help.
    pub(crate) fn target(&self) -> Option<NodeId> {
        let own = self.ranking.own();
        let first = self.first_choice()?;
        let serves_better = first.serves_better(own);
        if first.node == own.node || (first.fit.severity().is_down() && !serves_better) {
            return None;
        }

        let is_asked = self.fitness.is_just_moved_to(first.node);
        let is_forced = is_asked && own.fit.cloud_refuses;
        if first.fit.cloud_refuses && own.fit.is_sound() && !is_forced {
            return None;
        }

        // A switchover to a node with the same problem would not help, unless an operator has just asked for it.
        let is_healthier = first.fit.is_sound() || first.grade() < own.grade() || serves_better;
        (is_asked || (is_healthier && self.is_own_fault())).then_some(first.node)
    }

    /// The first candidate that is worth considering now.
    fn first_choice(&self) -> Option<&Place> {
        let Fitness { view, pin, bids, .. } = self.fitness;
        let mut ready = self.ranking.ready();
        if self.has_problem() {
            return ready.find(|place| place.gets_lease);
        }

        // Otherwise, a second move could lead the VIP over the node with the highest priority.
        if pin.awaits_move(bids, view) {
            return None;
        }

        // A node that this one cannot reach could not forward its connections. A higher priority is not worth that.
        let first =
            ready.find(|place| view.is_alive(place.node) || self.fitness.moved_to() == Some(place.node));
        first.filter(|place| place.gets_lease)
    }

    fn rivals(&self) -> impl Iterator<Item = &Place> {
        self.ranking.rivals().filter(|rival| rival.gets_lease)
    }

    fn ahead(&self) -> impl Iterator<Item = &Place> {
        self.ranking.ahead().iter().filter(|rival| rival.gets_lease)
    }

    /// Whether a candidate that could own the VIP at once would serve it better than this node, which has no priority.
    pub(crate) fn has_better_host(&self) -> bool {
        let view = self.fitness.view;
        let own = self.ranking.own();
        let is_worst = own.fit.is_sound() || view.node.health.is_fence_late();
        let (group, severity) = if is_worst { (Service::Dead, Severity::Down) } else { own.grade() };

        view.admits_new_owners()
            && self.ahead().any(|rival| rival.bid.is_ready && rival.grade() < (group, severity))
            && (severity.is_down() || self.is_own_fault())
    }

    /// Whether this node is a candidate, and no other one is healthier. Those that are not ready may be in a moment.
    pub(crate) fn is_last_hope(&self) -> bool {
        let own = self.ranking.own();
        own.bid.priority.is_some() && self.ahead().all(|place| place.grade() >= own.grade())
    }

    /// Whether clients that do not reach this node might be served by another one.
    pub(crate) fn has_reachable_host(&self) -> bool {
        let Fitness { reachability, facts, view, .. } = &self.fitness;
        self.answering().any(|rival| reachability.may_help(rival.node, facts, view))
    }

    fn answering(&self) -> impl Iterator<Item = &Place> {
        self.rivals().filter(|rival| rival.fit.is_sound() || rival.fit.group() == Service::Impaired)
    }

    /// Whether one of these other nodes would serve the VIP. It need not accept a handover, because it takes a free VIP anyway.
    pub(crate) fn has_serving_host_among(&self, nodes: &[NodeId]) -> bool {
        let mut places = nodes.iter().filter_map(|node| self.ranking.place(*node));
        places.any(|place| place.gets_lease && self.ranking.would_serve(place))
    }

    /// False if only pages fail on this node, and it is not certain yet that they work on the next owner.
    fn is_own_fault(&self) -> bool {
        let Fitness { config, view, .. } = self.fitness;
        let health = &view.node.health;
        if health.checks.failure(config.tracks()) != Some(Degree::Page) {
            return true;
        }

        let mut failed: Vec<(&str, &History)> = health.histories(config.tracks()).collect();
        failed.retain(|(name, _)| health.checks.failure_of(name) == Some(Degree::Page));

        for rival in self.rivals() {
            if !rival.fit.is_sound() && rival.grade() >= self.ranking.own().grade() {
                continue;
            }

            let findings = view.of(rival.node).findings();
            if failed.iter().all(|(name, history)| history.is_outlasted_by(name, findings)) {
                return true;
            }

            // The first one would take over. But one whose page fails now and then must not block the move for ever.
            if !failed.iter().all(|(_, history)| history.has_long_streak()) {
                break;
            }
        }
        false
    }

    /// When `target` gets the VIP, if it has been better since then. There is no delay if this node fails in any way, or
    /// an operator moved the VIP. Otherwise, the longest wait counts. `None`: the end of one is not known yet.
    pub(crate) fn due_at(&self, target: NodeId, since: Instant) -> Option<Instant> {
        let own = self.ranking.own().fit;
        if !own.is_sound() || own.cloud_refuses || self.fitness.moved_to() == Some(target) {
            return Some(since);
        }

        let mut waits = vec![self.wait_to_settle(target), self.wait_for_first_tests(target)];
        // An owner without a problem has nothing to gain from haste.
        if !self.has_problem() {
            waits.extend([
                self.wait_for_survey(target)?,
                self.wait_for_new_test(target, since),
                self.wait_for_start(target, since),
                self.wait_for_answer(target, since)?,
            ]);
        }
        Some(since + waits.into_iter().max()?)
    }

    /// L2: `preempt_delay`, unless clients miss a port or a site here.
    fn wait_to_settle(&self, target: NodeId) -> Duration {
        let own = self.ranking.own().fit;
        match self.ranking.place(target).map(|place| place.fit) {
            Some(theirs) if theirs.lacks < own.lacks => Duration::ZERO,
            Some(theirs) if theirs.lacks_sites < own.lacks_sites => SITES_SETTLE,
            _ => self.fitness.config.preempt_delay,
        }
    }

    fn wait_for_first_tests(&self, target: NodeId) -> Duration {
        if self.fitness.ports().is_untested(target) { MAX_TEST_TIME } else { Duration::ZERO }
    }

    /// L2: until the target has listed its sites.
    fn wait_for_survey(&self, target: NodeId) -> Option<Duration> {
        if self.fitness.awaits_survey(target) { None } else { Some(Duration::ZERO) }
    }

    /// T7: the last connection to the target may be 16 s old.
    fn wait_for_new_test(&self, target: NodeId, since: Instant) -> Duration {
        if self.fitness.ports().proof(target, since) == Proof::Passed {
            Duration::ZERO
        } else {
            MAX_TEST_TIME
        }
    }

    /// G9: the target's process runs, but may not listen yet. With binding ports, it says so itself.
    fn wait_for_start(&self, target: NodeId, since: Instant) -> Duration {
        let Fitness { config, view, .. } = self.fitness;
        let own_ports = view.node.listening.of(config.id);
        let has_same_ports =
            view.of(target).ports(config.id).is_some_and(|it| it.needed == own_ports.state().needed);
        if config.start_time.is_zero() || (own_ports.binds() && has_same_ports) {
            return Duration::ZERO;
        }

        let daemon_start = view.election.peers.get(target).and_then(Peer::started_at);
        let started_at = if config.starts_with_daemon { daemon_start } else { None };
        let last_start = self.fitness.checks_of(target).recovered_at(since).max(started_at);
        last_start.map_or(Duration::ZERO, |at| (at + config.start_time).since(since))
    }

    /// G7: until the target has answered in each of the VIP's subnets.
    fn wait_for_answer(&self, target: NodeId, since: Instant) -> Option<Duration> {
        let (view, ports) = (self.fitness.view, self.fitness.ports());
        let mut wait = Duration::ZERO;
        if self.fitness.facts.is_routed {
            return Some(wait);
        }

        // The first report of its addresses can be lost.
        if view.of(target).subnets().is_none_or(|all| all.is_empty())
            && !ports.addresses_of(view.me()).is_empty()
        {
            wait = MAX_TEST_TIME;
        }

        for address in ports.unreached_since(target, since) {
            if !view.node.ports.has_tested(view.me(), address) {
                wait = wait.max(MAX_TEST_TIME);
            } else if view.of(target).reach().is_some_and(|reach| reach.has_neighbor(target, address)) {
                // On a private VLAN, the nodes only reach their gateway.
                wait = wait.max(ISOLATED_TEST_TIME);
            } else {
                return None;
            }
        }
        Some(wait)
    }

    /// Whether a check, a link or the cloud fails on this node, also if that only lowers its priority. A lack is no problem.
    fn has_problem(&self) -> bool {
        let checks = self.fitness.checks;
        checks.has_failed()
            || self.fitness.facts.link_down.is_some()
            || checks.priority() < Some(checks.base())
            || self.ranking.own().fit.cloud_refuses
    }

    /// Why this node hands the VIP over to `target`.
    pub(crate) fn reason(&self, target: NodeId) -> Handover {
        let Fitness { view, checks, .. } = self.fitness;
        let own = self.ranking.own();
        let node = view.name_of(target);
        let Some(better) = self.ranking.place(target) else { return Handover::Outranked(node) };
        let mine = number(checks.priority());

        if self.fitness.moved_to() == Some(target) {
            Handover::Moved(node)
        } else if let Some(why) = &self.fitness.facts.link_down {
            Handover::Ineligible(why.clone())
        } else if own.fit.blockage == Some(Blockage::WasUnreachable) && !checks.has_failed() {
            Handover::Ineligible(Ineligible::WasUnreachable)
        } else if !own.fit.is_sound() {
            Handover::Ineligible(checks.why_unhealthy())
        } else if let Some(why) = self.fitness.closed_ports(own.node)
            && better.fit.lacks < own.fit.lacks
        {
            Handover::Ineligible(why)
        } else if let Some(sites) = Lack::in_words(self.fitness.lacking_sites(own.node))
            && better.fit.lacks_sites < own.fit.lacks_sites
        {
            Handover::Ineligible(Ineligible::LacksSites(sites))
        } else if own.fit.cloud_refuses {
            Handover::CloudRefuses
        } else if better.preference < own.preference {
            Handover::Preferred(node)
        } else if better.priority() > mine && better.preference == own.preference {
            Handover::Priority { node, theirs: better.priority(), mine }
        } else if own.fit.is_held_down {
            Handover::HeldDown { node: view.name_of(own.node), seconds: view.own().held_down().as_secs() + 1 }
        } else {
            Handover::Outranked(node)
        }
    }
}
