//! Applies inputs to the engine's state: messages of other nodes, results of checks, and events of this host.
//!
//! Nothing is decided here. `reconcile` does that afterwards, for the VIPs that these functions mark.

use super::address_probe::Need;
use super::addresses::VipAddresses;
use super::health::Outcome;
use super::local_health::FENCE_LATE;
use super::outbox::WARNING_INTERVAL;
use super::pace::Pace;
use super::peers::{self, Peer, Receipt};
use super::routers::RouterState;
use super::time::Instant;
use super::vips::{Broken, RecordedTakeover, VipState};
use super::{Action, Config, Engine, Input};
use haclusterd_proto::cluster::{Advert, Answer, MAX_VIPS, Message, Takeover, is_same};
use haclusterd_proto::control::{Health, Mode};
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{MacAddr, NodeId, Role, Term, VipId};
use std::collections::BTreeMap;
use std::time::Duration;

impl Engine {
    /// Applies the input to the state, and marks the VIPs that must be checked because of it.
    pub(super) fn apply_input(&mut self, input: Input, now: Instant) {
        match &input {
            // The functions below mark the VIPs if there is anything new.
            Input::Deadline
            | Input::Message { .. }
            | Input::Connected(..)
            | Input::AddressAnswered { .. } => {}
            // Many VIPs wait for their next deadline, so that the kernel removes their addresses together.
            Input::Connections(_) if self.vips.are_many() => {}
            Input::Connections(connections) => self.schedule_vip(connections.vip, now),
            // If the result affects the VIPs, `refresh_conditions` finds a difference and marks them.
            Input::Check { .. } => self.due.health_check_reported(),
            Input::Installed(all) | Input::Removed(all) => {
                if all.iter().all(|(_, result)| result.is_ok()) {
                    self.due.fence_updated();
                }
                for (vip, result) in all {
                    let is_held = |vip: &VipState| vip.addresses.is_held() && vip.broken.is_none();
                    // A renewal that has succeeded changes nothing.
                    if result.is_err() || !self.vips.get(*vip).is_some_and(is_held) {
                        self.schedule_vip(*vip, now);
                    }
                }
            }
            Input::AddressLost(vip)
            | Input::UnmanagedAddress { vip, .. }
            | Input::CloudAnswered { vip, .. }
            | Input::Tried { vip, .. } => self.schedule_vip(*vip, now),
            _ => self.due.all_vips_changed(),
        }
        match input {
            Input::Deadline => {}
            Input::Message { from, message } => self.receive_message(from, message, now),
            Input::Connected(node, role) => {
                self.election.peers.connected(node, role, now);
                self.send_advert(node, now);
            }
            Input::Member(record) => self.receive_record(*record, now),
            Input::Check { name, part, outcome } => self.check_result(&name, &part, &outcome, now),
            Input::Interfaces(all) => {
                all.into_iter().for_each(|(vip, state)| self.update_interface(vip, state, now))
            }
            Input::Displaced(all) => all.into_iter().for_each(|(vip, why)| self.displace(vip, why, now)),
            Input::Installed(all) => {
                all.into_iter().for_each(|(vip, result)| self.installed(vip, result, now))
            }
            Input::Removed(all) => all.into_iter().for_each(|(vip, result)| self.removed(vip, result, now)),
            Input::Connections(connections) => self.report_connections(connections, now),
            Input::Silenced(all) => all.into_iter().for_each(|vip| self.silenced(vip)),
            Input::AddressLost(vip) => self.address_lost(vip, now),
            Input::UnmanagedAddress { vip, place } => self.unmanaged_address(vip, place, now),
            Input::CloudAnswered { vip, number, result } => self.cloud_answered(vip, number, result, now),
            Input::Macs(macs) => self.host.macs = macs,
            Input::RealServers(all) => self.host.real_servers = all,
            Input::Sockets(sockets) => self.host.sockets = sockets,
            Input::Tried { vip, attempt } => self.tried(vip, &attempt, now),
            Input::AddressAnswered { vip, mac } => self.address_answered(vip, mac, now),
            Input::Vrrp(advert) => self.vrrp(&advert, now),
            Input::Primary { vip, address } => self.routers.set_primary(vip, address),
            Input::GatewayAnswered => self.host.gateway_answered(now),
            Input::FenceLate(late) => self.set_fence_late(late, now),
            Input::Names(names) => self.election.names = names.into_iter().collect(),
            Input::Voters(set) => self.adopt_voters(set, now),
            Input::ChangeVoters(request) => self.change_voters(&request, now),
            Input::NodeCommand(command) => self.execute_command(&command, now),
            Input::Reconfigure(config) => self.reconfigure(*config, now),
            Input::Clone(from) => self.outbox.warn_once(
                format!(
                    "another host at {from} uses this node's key; stop the daemon on one of the two hosts, \
                     and join that host again under its own name"
                ),
                now,
            ),
            Input::Shutdown { leave } => self.shutdown(leave, now),
            Input::Restart => self.shutdown(false, now),
        }
    }

    /// Whether the decisions after this input can be left to a later call. With many VIPs, such inputs come by the
    /// thousand, and each decision looks at all VIPs.
    pub(super) fn can_wait(&self, input: &Input, now: Instant) -> bool {
        let concerns_one_vip =
            matches!(input, Input::AddressAnswered { .. } | Input::AddressLost(_) | Input::Connections(_));
        concerns_one_vip
            && self.vips.are_many()
            && self.routers.is_empty()
            && !self.due.must_check_all()
            && !self.due.is_any_advert_due(now)
    }

    pub(super) fn receive_message(&mut self, from: NodeId, message: Message, now: Instant) {
        if self.election.voters.is_removed(from) {
            return;
        }
        match message {
            Message::Advert(advert) => self.receive_advert(from, &advert, now),
            Message::Answer(answer) => self.receive_answer(from, &answer, now),
            Message::Freed(freed) => self.note_freed(from, &freed.vips, now),
            Message::Move(command) => self.move_vip(&command, Some(from), now),
            Message::Observation(observation) => self.observation(from, &observation, now),
            Message::Takeover(takeover) => self.receive_takeover(from, takeover),
            Message::Connections(connections) => self.receive_connections(from, connections, now),
            Message::Cloud(report) => self.receive_cloud_report(from, report, now),
            Message::Silent(silent) => self.election.receive_silent(from, &silent),
        }
    }

    /// Notes why the sender has taken over these VIPs.
    fn receive_takeover(&mut self, from: NodeId, Takeover { vips, why }: Takeover) {
        if vips.len() > MAX_VIPS || why.len() > Takeover::MAX_WHY || why.contains(char::is_control) {
            return;
        }
        for (vip, term) in vips {
            if let Some(vip) = self.vips.get_mut(vip) {
                vip.takeover = Some(RecordedTakeover { node: from, term, why: why.clone() });
            }
        }
    }

    /// Notes the sender's state. If this node is a voter, it also decides about the bids and answers.
    pub(super) fn receive_advert(&mut self, from: NodeId, advert: &Advert, now: Instant) {
        if !advert.is_sound() {
            let text = format!("invalid adverts from {} are ignored; check that host", self.name_of(from));
            return self.outbox.warn_once(text, now);
        }
        match self.election.peers.advert(from, advert, &self.election.timers, now) {
            Receipt::Stale => return,
            Receipt::Duplicate => {
                // V9: other voters take the sender for the node. In two-node mode, a host is ready without them.
                let is_ready = advert.bids.iter().any(|bid| bid.ready || bid.holds.is_some());
                if is_ready && self.election.voters.mode() != Mode::TwoNode {
                    self.election.peers.doubt(from, now);
                }
                let name = self.name_of(from);
                self.outbox.warn_once(
                    format!(
                        "{name} runs on two hosts with one key; stop the daemon on one of them, and join \
                         that host again under its own name"
                    ),
                    now,
                );
            }
            Receipt::Returned | Receipt::OtherIncarnationBegins => {
                self.locate_owned_vips(now);
                self.due.all_vips_changed();
                // If many nodes advertised to all members now, each new member would cause too many adverts.
                match self.election.voters.is_voter(self.me()) && !self.due.is_large_cluster() {
                    true => self.due.members_must_know(),
                    false => self.send_advert(from, now),
                }
            }
            Receipt::BidsChanged(vips) => self.bids_changed(vips, now),
            Receipt::Unchanged | Receipt::OtherIncarnation => {}
        }
        if self.election.voters.is_newer_than(advert.voters) {
            self.outbox.push(Action::SendDocument(from));
        }
        if self.votes() {
            let requests_vip = self.election.peers.get(from).is_some_and(Peer::needs_any_vip);
            let last_verdicts = self.election.voter.last_verdicts(from);
            let (answer, freed) =
                self.election.voter.advert(from, advert, &self.rules(from, advert.incarnation, now), now);
            if let Some(answer) = answer {
                let has_news = answer.refusal.is_some()
                    || answer.session != advert.session
                    || last_verdicts.is_none_or(|last| !is_same(&last, &answer.verdicts));
                // Otherwise, the answer waits for this node's next advert, which saves packets.
                match requests_vip || has_news || !self.election.voters.is_voter(from) {
                    true => self.outbox.answer(from, answer),
                    false => self.outbox.answer_later(from, answer, now),
                }
            }
            self.send_freed(freed, Some(from), now);
            if requests_vip && self.election.voters.is_voter(from) {
                let (has_own_pace, interval) =
                    (self.election.lease.needs_any_vip(), self.pacing.interval(&self.election.timers));
                self.due.voter_advertised(has_own_pace, interval, now);
            }
        }
    }

    /// Counts the grants in a voter's answer.
    pub(super) fn receive_answer(&mut self, from: NodeId, answer: &Answer, now: Instant) {
        if !self.election.speaks(from, answer.incarnation, now) {
            return;
        }
        let known_since = match self.election.peers.get(from) {
            Some(peer) => peer.known_since(answer.incarnation, now),
            None => Some(self.started), // this node itself
        };
        let news = self.election.lease.answer(from, answer, known_since, &self.election.timers, now);
        if news.fresh {
            self.election.peers.answered(from, answer.incarnation, now);
        }
        // Also after this node's own answers, so that a copy that is cut off does not begin to vote.
        self.abstain_as_copy(now);
        if news.ask && self.pacing.pace == Pace::Spare {
            self.pacing.await_answers(&self.election.timers, now);
            self.send_advert(from, now);
        } else if news.ask && self.due.is_large_cluster() {
            self.due.voters_must_know(now);
        } else if news.ask {
            self.due.members_must_know();
        }
        if news.moved {
            self.due.all_vips_changed();
        } else if !news.verdicts.is_empty() || self.election.lease.common_expiry(now).is_none() {
            news.verdicts.into_iter().for_each(|vip| self.verdict_changed(vip, now));
            self.schedule_renewals(now);
        }
    }

    /// Stores the record that a member published, and logs members that join or leave.
    pub(super) fn receive_record(&mut self, record: MemberRecord, now: Instant) {
        let (node, leaving) = (record.node, record.leaving);
        if self.election.voters.is_removed(node) {
            return;
        }
        let name = record.name.clone();
        let before = self.election.peers.get(node).map(|p| (p.record().is_some(), p.left()));
        let has_name = |peer: &Peer| !peer.left() && peer.record().is_some_and(|record| record.name == name);
        let name_is_taken = self.election.peers.iter().any(|(other, peer)| other != node && has_name(peer));
        if name_is_taken || name == self.config.record.name {
            self.outbox.warn_once(
                format!(
                    "two members are named {name}; run `haclusterd leave` on one of them, and join it again \
                     under another name"
                ),
                now,
            );
        }
        if !self.election.peers.record(record, now) {
            self.outbox.warn_once(
                format!(
                    "{name} is ignored: this node already knows {} other members, the maximum",
                    peers::MAX_PEERS
                ),
                now,
            );
            return;
        }
        match before {
            Some((true, false)) if leaving => self.outbox.info(format!("{name} left the cluster"), now),
            None | Some((false, _)) if !leaving => {
                self.outbox.info(format!("{name} is a member of the cluster"), now);
                self.send_advert(node, now);
            }
            _ => {}
        }
    }

    /// Notes the result of a check, and logs it if the check's state has changed.
    pub(super) fn check_result(&mut self, name: &str, part: &str, outcome: &Outcome, now: Instant) {
        let Some(state) = self.health.report(name, part, outcome, now) else { return };
        self.due.all_vips_changed();
        match state.health {
            Health::Failed => self.outbox.warn(format!("check failed: {}", state.reason), now),
            Health::Saturated => self.outbox.warn(format!("saturated, not failed: {}", state.reason), now),
            Health::Warn => self.outbox.warn(state.reason, now),
            Health::Ok => self.outbox.info(format!("check {name} passes"), now),
            Health::Unknown | Health::Unchecked => {}
        }
    }

    /// Notes the state of a VIP's interface, and logs it if it has changed.
    pub(super) fn update_interface(&mut self, vip: VipId, state: Result<MacAddr, String>, now: Instant) {
        if let Some(at) = self.routers.position_of(vip) {
            self.routers[at].set_interface(state.clone(), now);
        }
        let Some(vip) = self.vips.get_mut(vip) else { return };
        vip.interface_reported = true;
        if vip.interface == state {
            return;
        }
        let text = match &state {
            Ok(_) => format!("{}: its interface is usable", vip.config.name),
            Err(reason) => format!("{}: {reason}", vip.config.name),
        };
        if state.is_ok() {
            vip.addresses.announce_again(now);
        }
        (vip.interface, vip.broken) = (state, None);
        if self.config.record.role == Role::Member {
            self.outbox.info(text, now);
        }
    }

    /// Treats the VIP's interface as unusable until the new configuration is in force, so that the VIP is removed from its old place. This does
    /// not count as a failure of this node.
    pub(super) fn displace(&mut self, vip: VipId, why: String, now: Instant) {
        self.update_interface(vip, Err(why), now);
        if let Some(vip) = self.vips.get_mut(vip) {
            (vip.interface_reported, vip.resumed) = (false, false);
        }
    }

    /// Handles [`Input::Installed`]. After a failure, the VIP counts as broken here for a while.
    pub(super) fn installed(&mut self, vip: VipId, result: Result<(), String>, now: Instant) {
        let cluster_interval = self.renewal_interval() + self.slack(vip);
        let interval = self
            .routers
            .position_of(vip)
            .map_or(cluster_interval, |at| self.routers[at].renewal_interval(cluster_interval));
        let Some(LocalVip { name, addresses, broken }) = self.local_vip(vip) else { return };
        let is_new = addresses.installed(result.is_ok(), interval, now);
        let Err(reason) = result else {
            *broken = None;
            if is_new {
                self.begin_serving(vip, now);
            }
            return;
        };
        let text = format!("{name}: {reason}");
        if !addresses.is_held() {
            Broken::note(broken, reason, Duration::ZERO, now);
        }
        self.outbox.warn_once(text, now);
    }

    pub(super) fn removed(&mut self, vip: VipId, result: Result<(), String>, now: Instant) {
        let Some(LocalVip { name, addresses, .. }) = self.local_vip(vip) else { return };
        addresses.removed(result.is_ok(), now);
        if let Err(reason) = result {
            let text = format!("{name}: {reason}");
            self.outbox.warn_once(text, now);
            if let Some(vip) = self.vips.get_mut(vip) {
                vip.finishing = None;
            }
        }
    }

    pub(super) fn silenced(&mut self, vip: VipId) {
        if let Some(LocalVip { addresses, .. }) = self.local_vip(vip) {
            addresses.silenced();
        }
    }

    /// Handles [`Input::AddressLost`]: the address is added again.
    pub(super) fn address_lost(&mut self, vip: VipId, now: Instant) {
        let Some(LocalVip { name, addresses, .. }) = self.local_vip(vip) else { return };
        if addresses.lost(now) {
            let text = format!("{name}: another program removed its address; it is added again");
            self.outbox.warn_once(text, now);
        }
    }

    /// The VIP or virtual router with this ID. If there are both, the VIP. `None`: there is neither.
    pub(super) fn local_vip(&mut self, vip: VipId) -> Option<LocalVip<'_>> {
        if let Some(state) = self.vips.get_mut(vip) {
            let VipState { config, addresses, broken, .. } = state;
            return Some(LocalVip { name: &config.name, addresses, broken });
        }
        let RouterState { config, addresses, broken, .. } =
            self.routers.iter_mut().find(|router| router.id() == vip)?;
        Some(LocalVip { name: &config.name, addresses, broken })
    }

    pub(super) fn unmanaged_address(&mut self, vip: VipId, place: Option<String>, now: Instant) {
        let Some(vip) = self.vips.get_mut(vip) else { return };
        if vip.unmanaged == place {
            return;
        }
        let before = std::mem::replace(&mut vip.unmanaged, place);
        let (name, text) = (vip.config.name.clone(), vip.unmanaged_text());
        self.vips.guard_again(); // the fence must know of this address at once
        match text {
            Some(text) => self.outbox.warn(format!("{name}: {text}"), now),
            None => self.outbox.info(format!("{name}: {} was removed", before.unwrap_or_default()), now),
        }
    }

    /// Notes which host answers for the VIP, and reports a conflict if that host must not.
    pub(super) fn address_answered(&mut self, vip: VipId, mac: MacAddr, now: Instant) {
        // The answer came from another interface of this host.
        if self.host.macs.contains(&mac) {
            return;
        }
        let member = self.election.member_of(mac, now);
        let rival = member.is_some() && member == self.election.voters.other();
        let Some(at) = self.vips.position_of(vip) else { return };
        // A member's answer only matters to a node that waits for it. In two-node mode, all VIPs are checked anyway.
        if member.is_none() || self.probe_need(&self.vips[at], now) == Need::Take {
            self.due.vip_changed(&mut self.vips[at], now);
        }
        let vip = &mut self.vips[at];
        vip.prober.heard(mac, now);
        if rival && vip.addresses.is_held() {
            vip.rival_answered_at = Some(now);
        }
        let due = vip.conflict_reported_at.is_none_or(|at| now.since(at) >= WARNING_INTERVAL);
        let Some(text) = self.conflict_text(&self.vips[at], now).filter(|_| due) else { return };
        let vip = &mut self.vips[at];
        vip.conflict_reported_at = Some(now);
        vip.addresses.announce_again(now); // RFC 5227 2.4 (c): an owner defends its address
        self.due.vip_changed(vip, now);
        self.vips.conflicts += 1;
        let text = format!("{}: {text}", self.vips[at].config.name);
        self.outbox.warn(text, now);
    }

    /// While the fence is late, this node counts as unhealthy and hands its VIPs over (K2).
    pub(super) fn set_fence_late(&mut self, late: bool, now: Instant) {
        match self.health.set_fence_late(late) {
            true if late => self.outbox.warn(FENCE_LATE.into(), now),
            true => self.outbox.info("the kernel renews the fence again".into(), now),
            false => {}
        }
    }

    /// Replaces the configuration. VIPs, virtual routers and checks that stay in it keep their state.
    pub(super) fn reconfigure(&mut self, config: Config, now: Instant) {
        if self.shutdown.is_some() {
            return;
        }
        self.health.checks.reconfigure(&config.checks);
        let continued = self.routers.continued(&config.routers);
        // Installed addresses are kept apart meanwhile: a VIP may become a virtual router with the same addresses, or the other way round.
        let mut installed: BTreeMap<VipId, VipAddresses> = BTreeMap::new();
        let mut take = |id: VipId, addresses: &mut VipAddresses| {
            if !addresses.is_absent() {
                installed.insert(id, std::mem::replace(addresses, VipAddresses::new(Duration::ZERO)));
            }
        };
        self.vips.iter_mut().for_each(|vip| take(vip.id(), &mut vip.addresses));
        self.routers.iter_mut().for_each(|router| take(router.id(), &mut router.addresses));
        let new_id = |id: VipId| continued.get(&id).copied().unwrap_or(id);
        let mut installed: BTreeMap<VipId, VipAddresses> =
            installed.into_iter().map(|(id, addresses)| (new_id(id), addresses)).collect();
        self.forget_connections(|id| config.vips.iter().all(|vip| vip.id != id));
        for (vip, priority) in self.routers.reconfigure(&config.routers, now) {
            self.outbox.push(Action::Vrrp { vip, priority });
        }
        self.vips.reconfigure(&config.vips, Term::first(config.record.generation), now);
        let vips = config.vips.iter().map(|vip| (vip.id, vip.announce_refresh));
        let routers = config.routers.iter().map(|router| (router.vip, router.announce_refresh));
        for (id, refresh) in vips.chain(routers) {
            let Some(LocalVip { addresses, .. }) = self.local_vip(id) else { continue };
            if let Some(mut kept) = installed.remove(&id) {
                kept.shorten(); // the new configuration may have a shorter lease
                *addresses = kept;
            }
            addresses.set_refresh(refresh);
        }
        // Their MAC address or interface may have changed.
        self.routers.iter_mut().for_each(|router| router.addresses.announce_soon(now));
        installed.into_keys().for_each(|vip| self.outbox.push(Action::Remove(vip)));
        self.election.timers = config.timers;
        self.config = config;
        self.vips.set_probe_intervals(self.election.peers.len());
        self.due.members_must_know();
        self.outbox.info("configuration reloaded".into(), now);
    }
}

/// The parts of a VIP or a virtual router that concern its addresses on this host.
pub(super) struct LocalVip<'a> {
    pub name: &'a str,
    pub addresses: &'a mut VipAddresses,
    pub broken: &'a mut Option<Broken>,
}
