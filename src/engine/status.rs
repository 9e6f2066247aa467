//! What the engine knows, for commands, metrics and tests: the [`Snapshot`], with the reason for each VIP's owner and all warnings.

use super::Engine;
use super::owner::Owner;
use super::peers::Peer;
use super::time::Instant;
use super::vips::{Broken, RecordedTakeover, VipState};
use super::voter_requests::REMOVED;
use super::vrrp::State as RouterRole;
use haclusterd_proto::cloud::CloudStatus;
use haclusterd_proto::control::{
    Cluster, Event, Health, Member, MemberState, Mode, SCHEMA, Snapshot, Vip, VipState as State,
};
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{NodeId, Role, VipId};
use std::collections::BTreeMap;
use std::time::Duration;

impl Engine {
    /// The ID of this node's cluster.
    #[must_use]
    pub fn cluster(&self) -> haclusterd_proto::ClusterId {
        self.config.cluster
    }

    /// All that this node knows of the cluster. The daemon adds the VIPs' addresses, interfaces and neighbors, and its own counters and warnings.
    #[must_use]
    pub fn snapshot(&self, now: Instant) -> Snapshot {
        let mut members: Vec<Member> =
            self.election.peers.iter().map(|(node, peer)| self.member_view(node, peer, now)).collect();
        members.push(self.own_member_view(now));
        members.sort_by(|a, b| (&a.name, &a.id).cmp(&(&b.name, &b.id)));
        Snapshot {
            services: Default::default(),
            health: None,
            schema: SCHEMA,
            version: self.config.record.version.clone(),
            node: self.config.record.name.clone(),
            cluster: self.cluster_view(&members, now),
            vips: self
                .vips
                .iter()
                .map(|vip| self.vip_view(vip, now))
                .chain((0..self.routers.len()).map(|at| self.router_view(at, now)))
                .collect(),
            warnings: self.warnings(now),
            events: self
                .outbox
                .events()
                .map(|(at, e)| Event { age_ms: ms(now.since(*at)), text: e.text.clone() })
                .collect(),
            counters: self.counters(),
            members,
        }
    }

    /// How well the present mode protects the VIPs against two owners and against none, for people to read.
    #[must_use]
    pub fn protection(&self) -> String {
        match self.election.voters.mode() {
            Mode::Joining => "this node owns no VIP until it has received the voter set".into(),
            Mode::Single => {
                "one voter: if it fails, no other node takes over; add two more members or witnesses".into()
            }
            Mode::TwoNode => {
                "two voters: if the network between them fails, a VIP may have two owners; add a third \
                 member or a witness"
                    .into()
            }
            Mode::Quorum if self.election.voters.set().is_some_and(|set| set.voters.len() == 2) => {
                "a VIP never has two owners, and has none while one of the two voters is down".into()
            }
            Mode::Quorum => "a VIP never has two owners, even if the network splits or a node hangs".into(),
        }
    }

    fn cluster_view(&self, members: &[Member], now: Instant) -> Cluster {
        let set = self.election.voters.set();
        let voters: Vec<NodeId> = set.map(|set| set.voters.clone()).unwrap_or_default();
        let mut names: Vec<String> = voters.iter().map(|node| self.name_of(*node)).collect();
        names.sort_unstable();
        Cluster {
            id: self.config.cluster.to_string(),
            mode: self.election.voters.mode(),
            protection: self.protection(),
            voters_in_contact: match self.election.voters.mode() {
                // A voter that has just started or acts by another voter set grants nothing, although its adverts arrive.
                Mode::Quorum => self.election.lease.contacts(now),
                _ => voters.iter().filter(|node| self.election.is_alive(**node, now)).count(),
            },
            voters: names,
            voters_version: self.election.voters.stamp().version,
            settings_version: self.config.record.settings,
            witnesses: set.iter().flat_map(|set| &set.witnesses).map(|node| self.name_of(*node)).collect(),
            voters_chosen: set.is_some_and(|set| set.chosen),
            voters_change: self.election.voters.pending_change().map(str::to_owned),
            quorum: set.map_or(0, haclusterd_proto::cluster::VoterSet::quorum),
            members_alive: members.iter().filter(|m| m.state == MemberState::Alive).count(),
            fence: false, // the daemon fills this in
        }
    }

    fn member_view(&self, node: NodeId, peer: &Peer, now: Instant) -> Member {
        let unknown = MemberRecord {
            node,
            name: node.short(),
            role: Role::Member,
            health: Health::Unknown,
            reason: "its adverts arrive, but not its member record yet".into(),
            checks: Vec::new(),
            priority: None,
            config_digest: self.config.record.config_digest,
            ..self.config.record.clone()
        };
        let record = peer.record().unwrap_or(&unknown);
        let timers = &self.election.timers;
        let silent = peer.last_advert_at().map(|at| now.since(at));
        let state = match silent {
            _ if peer.left() => MemberState::Left,
            None => MemberState::Joining,
            Some(_) if !peer.alive(timers, now) => MemberState::Failed,
            Some(silent) if silent >= peer.suspect_after(timers) => MemberState::Suspect,
            Some(_) => MemberState::Alive,
        };
        let alive = state == MemberState::Alive || state == MemberState::Suspect;
        let holds = |vip: &VipId| peer.bid(*vip).is_some_and(|bid| bid.holds.is_some());
        let vips = self.vips.iter().filter(|v| alive && holds(&v.id()));
        Member {
            vips: vips.map(|v| v.config.name.clone()).collect(),
            state,
            last_advert_ms: silent.map(ms),
            rtt_us: self
                .election
                .lease
                .rtt(node)
                .map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
            hold_down_ms: some_ms(self.held_down(node, now)),
            unchanged_ms: ms(now.since(peer.changed_at())),
            ..self.member_from_record(record)
        }
    }

    fn own_member_view(&self, now: Instant) -> Member {
        let record = self.outbox.published().unwrap_or(&self.config.record);
        let held = self.vips.iter().filter(|v| v.addresses.is_held()).map(|v| &v.config.name);
        let led = self.routers.iter().filter(|r| r.addresses.is_held()).map(|r| &r.config.name);
        Member {
            is_self: true,
            vips: held.chain(led).cloned().collect(),
            hold_down_ms: some_ms(self.held_down(self.me(), now)),
            unchanged_ms: ms(now.since(self.health.changed_at())),
            ..self.member_from_record(record)
        }
    }

    fn member_from_record(&self, record: &MemberRecord) -> Member {
        Member {
            name: record.name.clone(),
            id: record.node.to_string(),
            is_self: false,
            address: record.addr,
            state: MemberState::Alive,
            role: if self.election.voters.is_witness(record.node) { Role::Witness } else { record.role },
            voter: self.election.voters.is_voter(record.node),
            standby: record.standby,
            health: record.health,
            reason: record.reason.clone(),
            base_priority: record.base_priority,
            priority: record.priority,
            hold_down_ms: None,
            unchanged_ms: 0,
            checks: record.checks.clone(),
            vips: Vec::new(),
            last_advert_ms: None,
            rtt_us: None,
            version: record.version.clone(),
            incarnation: record.incarnation.to_string(),
            settings_version: record.settings,
            config_differs: self.config_differs(record),
        }
    }

    /// Addresses, interface and neighbors are empty: the daemon fills them in.
    fn vip_view(&self, vip: &VipState, now: Instant) -> Vip {
        let owner = self.election.owner_of(vip, now);
        let node = self.election.node_of(owner);
        let mine = matches!(owner, Owner::Us { .. });
        let holders = self
            .election
            .peers
            .iter()
            .filter(|(_, p)| p.holds(vip.id(), &self.election.timers, now).is_some())
            .count();
        let cloud = self.cloud_status(vip, node, now);
        let state = match node {
            _ if self.conflict_text(vip, now).is_some() || holders + usize::from(mine) > 1 => State::Conflict,
            None if vip.free_since.is_some_and(|at| now.since(at) < Duration::from_secs(1)) => State::Moving,
            None => State::Unowned,
            Some(_) if mine && !vip.addresses.is_held() => State::Moving,
            Some(_) if self.unreachable_text(vip, now).is_some() => State::Unreachable,
            Some(_) => match &cloud {
                Some(CloudStatus { routes_to_owner: false, error: Some(_), .. }) => State::Unreachable,
                Some(CloudStatus { routes_to_owner: false, .. }) => State::Moving,
                _ => State::Active,
            },
        };
        let term = match owner {
            Owner::Nobody => self.highest_term(vip, now),
            owner => self.election.term_of(vip, owner, now),
        };
        // An unhealthy node would only take over a VIP without an owner.
        let is_next = |candidate: &NodeId| Some(*candidate) != node && !self.is_unhealthy(*candidate);
        let next = self.ranking(vip, true, now).into_iter().find(is_next);
        let moved_to = self.election.moved_to(vip, now).map(|node| self.name_of(node));
        Vip {
            name: vip.config.name.clone(),
            id: vip.id().to_string(),
            addresses: Vec::new(),
            interface: String::new(),
            owner: node.map(|node| self.name_of(node)),
            owned_here: mine,
            state,
            term: term.0,
            owner_age_ms: node.map(|_| ms(now.since(vip.owner_since))),
            lease_remaining_ms: vip.until.filter(|_| mine).map(|until| ms(until.since(now))),
            neighbors_asked: None,
            neighbors_acked: None,
            neighbors_silent: Vec::new(),
            finishing: self.finishing_nodes(vip),
            cloud,
            moved_to,
            next_owner: next.map(|node| self.name_of(node)),
            reason: self.owner_reason(vip, owner, now),
        }
    }

    /// The state of a virtual router. Its owner is the master. For a master on another host, only the address is known.
    fn router_view(&self, at: usize, now: Instant) -> Vip {
        let router = &self.routers[at];
        let state = router.router.state();
        let mine = state == RouterRole::Master;
        let is_installed =
            self.vips.get(router.id()).map_or(&router.addresses, |vip| &vip.addresses).is_held();
        let master = router.master.filter(|(advert, heard)| now.since(*heard) < advert.interval * 4);
        let settings = &router.config.settings;
        let what = format!("VRRPv{} VRID {}", settings.version.number(), router.config.vrid);
        let why = match (state, master) {
            (RouterRole::Master, _) => format!("{what}: priority {}", router.router.priority()),
            (RouterRole::Backup, Some((advert, _))) => {
                format!(
                    "{what}: priority {}, and the master has {}",
                    router.router.priority(),
                    advert.priority
                )
            }
            (RouterRole::Backup, None) => format!("{what}: no adverts are received from a master"),
            (RouterRole::Init, _) => format!("{what}: fault: {}", self.why_fault(at, now)),
        };
        let owner = match mine {
            true => Some(self.config.record.name.clone()),
            false => master.map(|(advert, _)| advert.source.to_string()),
        };
        Vip {
            name: router.config.name.clone(),
            id: router.id().to_string(),
            addresses: Vec::new(),
            interface: String::new(),
            state: match owner {
                None => State::Unowned,
                Some(_) if mine && !is_installed => State::Moving,
                Some(_) => State::Active,
            },
            owner,
            owned_here: mine,
            term: 0,
            owner_age_ms: Some(ms(now.since(router.since))),
            lease_remaining_ms: router.router.until().map(|until| ms(until.since(now))),
            neighbors_asked: None,
            neighbors_acked: None,
            neighbors_silent: Vec::new(),
            finishing: Vec::new(),
            cloud: None,
            moved_to: None,
            next_owner: None,
            reason: why,
        }
    }

    /// Why this owner has the VIP, or why it has none.
    pub(super) fn owner_reason(&self, vip: &VipState, owner: Owner, now: Instant) -> String {
        if let Some(text) = self.conflict_text(vip, now).or_else(|| self.unreachable_text(vip, now)) {
            return text;
        }
        let ranking = self.ranking(vip, true, now);
        let priority_of = |node: NodeId| match node == self.me() {
            true => self.advertised_priority(vip, now),
            false => self.election.peers.get(node).and_then(|p| p.bid(vip.id())).and_then(|bid| bid.priority),
        };
        let Some(owner) = self.election.node_of(owner) else {
            return self.no_owner_reason(vip, ranking.is_empty(), now);
        };
        let priority = priority_of(owner).filter(|_| !ranking.iter().all(|node| self.is_unhealthy(*node)));
        let Some(priority) = priority else {
            return "no candidate is healthy, so it stays where it is".into();
        };
        if self.election.moved_to(vip, now) == Some(owner) {
            let (owner, vip) = (self.name_of(owner), &vip.config.name);
            return format!("moved to {owner} by an operator; to undo: haclusterd move {vip} auto");
        }
        let is_present =
            |takeover: &&RecordedTakeover| takeover.node == owner && takeover.term == vip.owner_term;
        if let Some(takeover) = vip.takeover.as_ref().filter(is_present) {
            return takeover.why.clone();
        }
        let next = ranking.into_iter().find(|node| *node != owner);
        let held_down = next.filter(|node| !self.held_down(*node, now).is_zero());
        if let Some(name) = held_down.map(|node| self.name_of(node)) {
            return format!("priority {priority}; {name} is held down after repeated failures");
        }
        match next.and_then(priority_of) {
            None => format!("priority {priority}, the only candidate"),
            Some(next) if next == priority => {
                format!("priority {priority} = {next}; between equal priorities, the owner keeps it")
            }
            Some(next) if next > priority => format!("priority {priority} < {next}, but not preempted"),
            Some(next) => format!("priority {priority} > {next}"),
        }
    }

    /// Why this node takes the VIP over now. Other nodes show this text too.
    pub(super) fn takeover_reason(&self, vip: &VipState, now: Instant) -> String {
        let (mine, rivals) = (self.own_candidate(vip, false, now), self.rivals(vip, false, now));
        let priority = mine.priority.map_or(0, |priority| priority.0);
        if mine.pinned {
            return format!("moved to {} by an operator", self.name_of(self.me()));
        }
        let Some(best) = rivals.into_iter().min_by_key(|rival| rival.key(vip.id(), vip.config.preempt))
        else {
            return format!("priority {priority}, the only candidate");
        };
        let (name, other) = (self.name_of(best.node), best.priority.map_or(0, |priority| priority.0));
        if best.unhealthy && mine.unhealthy {
            "no candidate is healthy".into()
        } else if best.unhealthy {
            format!("priority {priority}; {name} is unhealthy")
        } else if best.cloud_refuses && !mine.cloud_refuses {
            format!("priority {priority}; the cloud would not move it to {name}")
        } else if best.held_down && !mine.held_down {
            format!("priority {priority}; {name} is held down after repeated failures")
        } else if other > priority || mine.unhealthy {
            format!("priority {priority}; {name} has priority {other}, but cannot take it over now")
        } else if other == priority {
            format!("priority {priority}, the same as that of {name}")
        } else {
            format!("priority {priority} > {other}")
        }
    }

    fn no_owner_reason(&self, vip: &VipState, no_candidate: bool, now: Instant) -> String {
        if self.election.voters.mode() == Mode::Quorum && !self.election.lease.in_contact(now) {
            return "too few voters are in contact with this node, so it does not know the owner; run \
                 `haclusterd status` on another node"
                .into();
        }
        if let Some(reason) = self.takeover_obstacle(vip, now) {
            return reason;
        }
        match (no_candidate, self.exclusion_reason(vip, now)) {
            (true, Some(reason)) => format!("no node is a candidate; on this node: {reason}"),
            (true, None) => format!("no node is a candidate; on this node: {}", self.reason()),
            (false, _) => "a node is about to take it over".into(),
        }
    }

    /// The warning that a third node cannot become a voter, because one of the two present voters is down and cannot confirm the change (S3).
    fn waits_for_removal(&self, now: Instant) -> Option<String> {
        let other = self.election.voters.other().filter(|other| !self.election.is_alive(*other, now))?;
        let (third, _) = self.election.active_peers(now).find(|(node, _)| *node != other)?;
        let (other, third) = (self.name_of(other), self.name_of(third));
        Some(format!(
            "{third} cannot become a voter until {other} returns or is removed; if {other} is lost for good, \
             run `haclusterd remove {other}`"
        ))
    }

    fn counters(&self) -> BTreeMap<String, u64> {
        let vips = [("conflicts", self.vips.conflicts), ("unreachable", self.vips.unreachable)];
        let rejected = self.routers.rejected_adverts().into_iter().map(|(why, count)| (why.name(), count));
        let all = self.health.counters().into_iter().chain(vips).chain(rejected);
        all.map(|(name, count)| (name.to_owned(), count)).collect()
    }

    fn warnings(&self, now: Instant) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.election.voters.is_removed(self.me()) {
            warnings.push(REMOVED.to_owned());
        }
        if let Some(text) = self.waits_for_removal(now) {
            warnings.push(text);
        }
        for vip in self.vips.iter() {
            for text in self.conflict_text(vip, now).into_iter().chain(vip.unmanaged_text()) {
                warnings.push(format!("{}: {text}", vip.config.name));
            }
            warnings.extend(self.cloud_warnings(vip, now));
            if let Err(reason) = &vip.interface
                && self.config.record.role == Role::Member
            {
                warnings.push(format!("{}: {reason}", vip.config.name));
            }
            if let Some(Broken { reason, .. }) = &vip.broken {
                warnings
                    .push(format!("{}: {reason}; once repaired, run `haclusterd reload`", vip.config.name));
            }
        }
        warnings.extend(self.routers.iter().flat_map(|router| router.troubles(now)).cloned());
        for node in self.election.peers.iter().map(|(node, _)| node).chain([self.me()]) {
            let left = self.held_down(node, now);
            if !left.is_zero() {
                let name = self.name_of(node);
                let s = left.as_secs() + 1;
                warnings.push(format!(
                    "{name} is held down for {s} s more after repeated failures, so all healthy nodes rank \
                     before it; to end this, run `haclusterd clear-failures {name}`"
                ));
            }
        }
        for (node, peer) in self.election.peers.iter().filter(|(_, peer)| !peer.left()) {
            let name = self.name_of(node);
            if let Some(record) = peer.record().filter(|record| self.config_differs(record)) {
                warnings.push(format!(
                    "{name} has other VIPs or timers than this node: {}",
                    self.config_remedy(record)
                ));
            }
            let has_no_check =
                |record: &MemberRecord| record.role == Role::Member && record.checks.is_empty();
            if !self.config.checks.is_empty()
                && !self.vips.is_empty()
                && peer.record().is_some_and(has_no_check)
            {
                warnings.push(format!(
                    "{name} has no [[check]], so it would take over VIPs even if its nginx has failed; \
                     configure the same checks as on this node"
                ));
            }
            if peer.cloned(now) {
                warnings.push(format!(
                    "{name} runs on two hosts with one key; stop the daemon on one of them, and join that \
                     host again under its own name"
                ));
            }
        }
        warnings
    }
}

impl Engine {
    /// Whether the member has other VIPs or timers than this node.
    fn config_differs(&self, record: &MemberRecord) -> bool {
        let own = &self.config.record;
        (record.config_digest, record.settings) != (own.config_digest, own.settings)
    }

    /// What an operator must do if [`Engine::config_differs`].
    fn config_remedy(&self, record: &MemberRecord) -> String {
        match (record.settings, self.config.record.settings) {
            (0, 0) => {
                "make [cluster] and [[vip]] the same in both files, and run `haclusterd reload` on both nodes"
                    .into()
            }
            (theirs, ours) if theirs == ours => {
                "the timers have changed; restart the daemon on each node that has not been restarted since"
                    .into()
            }
            (theirs, ours) => format!(
                "it uses version {theirs} of the cluster settings, and this node version {ours}; to see why, \
                 run `haclusterd events` on the node with the older version"
            ),
        }
    }
}

/// `None` if `span` is zero.
fn some_ms(span: Duration) -> Option<u64> {
    (!span.is_zero()).then(|| ms(span))
}

fn ms(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

impl Engine {
    /// What this node publishes about itself, without the fields that change.
    #[must_use]
    pub fn record(&self) -> &MemberRecord {
        &self.config.record
    }

    /// Whether this node is stopping, for good or not. False during a graceful restart.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.shutdown.is_some()
    }

    /// How many voters there are, and so how owners are decided.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.election.voters.mode()
    }
}
