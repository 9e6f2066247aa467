//! Applies inputs to the engine's state: messages of other nodes, results of checks, and events of this host.
//!
//! Nothing is decided here. The VIPs that these functions make due are stepped afterwards.

use crate::addresses::VipAddresses;
use crate::adverts::pace::Pace;
use crate::election::peers::{self, Peer, Receipt};
use crate::text::event::Notice;
use crate::text::reason::Ineligible;
use crate::time::Instant;
use crate::vip::{Local, Vip, Vips};
use crate::vrrp::routers::VirtualRouters;
use crate::{Action, Config, Engine, Input, Parts};
use haclusterd_proto::cluster::{Advert, Answer, MAX_VIPS, Message, Release, Takeover, is_same};
use haclusterd_proto::control::{Health, Mode};
use haclusterd_proto::member::{MAX_MACS, MemberRecord};
use haclusterd_proto::{MacAddr, NodeId, VipId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

impl Engine {
    /// Applies the input to the state, and makes the VIPs due that it concerns.
    pub(crate) fn apply_input(&mut self, input: Input, now: Instant) {
        if !is_frequent(&input) && !self.is_repetition(&input) {
            self.vips.mark_all();
        }
        match input {
            Input::Deadline => {}
            Input::Message { from, message } => self.receive_message(from, message, now),
            Input::Connected(node, role) => {
                self.election.peers.connected(node, role, now);
                self.send_advert(node, now);
                self.repeat_reach(node);
            }
            Input::Level(node, level) => {
                self.election.peers.set_level(node, level);
                self.update_sites(now);
                self.repeat_ports(node);
            }
            Input::Check { name, part, outcome } => self.check_result(&name, &part, &outcome, now),
            Input::Installed(all) => self.kernel_answered(all, now, Engine::installed),
            Input::Removed(all) => self.kernel_answered(all, now, Engine::removed),
            Input::AddressLost(id) => {
                if let Some(local) = local_of(&mut self.vips, &mut self.routers, id) {
                    local.lost(&mut self.outbox, now);
                }
            }
            // Each VIP has its own report, but the kernel must remove the addresses of many together.
            Input::Connections(connections) => {
                let Parts { view, vips, outbox, .. } = self.parts(now);
                if let Some(vip) = vips.change_soon(connections.vip) {
                    vip.leftovers.report_connections(connections, &vip.facts(&view), &view, outbox);
                }
            }
            Input::Http3 { vip, is_active } => {
                let Parts { view, vips, outbox, .. } = self.parts(now);
                if let Some(vip) = vips.change_soon(vip) {
                    vip.leftovers.note_http3(is_active, &vip.facts(&view), &view, outbox);
                }
            }
            Input::UnmanagedAddress { vip, place }
                if self.vips.get(vip).is_some_and(|vip| vip.conflicts.has_unmanaged(place.as_deref())) => {}
            Input::UnmanagedAddress { vip, place } => {
                let Parts { view, vips, outbox, .. } = self.parts(now);
                if let Some(vip) = vips.change(vip)
                    && vip.conflicts.set_unmanaged(place, &vip.facts(&view), outbox, now)
                {
                    vips.guard_again(); // the fence must know of this address at once
                    outbox.due.members_must_know();
                }
            }
            Input::CloudAnswered { vip, number, result } => {
                self.change_vip(vip, now, |vip, view, _| vip.cloud.answered(number, result, view));
            }
            Input::Subnets(addresses) => self.set_subnets(&addresses, now),
            Input::PortsTested { from, tests } => self.ports_tested(from, tests, now),
            Input::PacketArrived(own) => self.packet_arrived(own),
            Input::Traffic(all) => {
                for (vip, traffic) in all {
                    self.change_vip(vip, now, |vip, _, _| vip.reachability.note_traffic(traffic, now));
                }
            }
            Input::LinksDown(_) if self.is_repetition(&input) => {}
            Input::LinksDown(all) => {
                let mut all: BTreeMap<VipId, String> = all.into_iter().collect();
                for router in self.routers.iter_mut() {
                    router.set_link_down(all.get(&router.id()).cloned());
                }
                for vip in self.vips.change_all() {
                    vip.set_link_down(all.remove(&vip.id()), &mut self.outbox, now);
                }
            }
            Input::Tried { vip, attempt, accepted } => {
                if self.vips.get(vip).is_some_and(|vip| vip.reachability.is_first_failure(&attempt)) {
                    // The owner must know soon whether the other nodes have the same problem.
                    self.node.ports.hurry(now);
                }
                self.change_vip(vip, now, |vip, view, outbox| {
                    vip.reachability.tried(attempt, accepted, &vip.facts(view), view, outbox)
                })
            }
            // The answer came from another interface of this host.
            Input::AddressAnswered { mac, .. } if self.node.host.macs.contains(&mac) => {}
            Input::ProxyAnswered { vip, mac } if self.election.member_of(mac, now).is_none() => {
                self.change_vip(vip, now, |vip, _, _| vip.conflicts.forget(mac));
            }
            Input::AddressAnswered { vip, mac } | Input::ProxyAnswered { vip, mac } => {
                if let Some(router) = self.routers.get_mut(vip) {
                    router.address_answered(mac, &mut self.outbox, now);
                }
                self.change_vip(vip, now, |vip, view, outbox| vip.address_answered(mac, view, outbox));
            }
            Input::NeighborAnswered(all) => self.vips.neighbor_answered(&all, now),
            Input::GatewayAnswered => {
                let is_suspect = self.view(now).other_voter_is_suspect();
                self.node.gateway.answered(is_suspect, now);
            }
            Input::Vrrp(advert) => {
                let Parts { view, vips, routers, outbox } = self.parts(now);
                routers.receive(&advert, &view, vips, outbox);
            }
            Input::Member(record) => self.receive_record(*record, now),
            Input::Interfaces(all) => {
                for (id, state) in all {
                    self.set_interface(id, state, now);
                }
            }
            // The interface counts as unusable until the new configuration is in force, so the VIP leaves its old place.
            Input::Displaced(all) => {
                for (id, why) in all {
                    self.set_interface(id, Err(why), now);
                    self.change_vip(id, now, |vip, _, _| vip.displace());
                }
            }
            Input::Silenced(all) => {
                for id in all {
                    if let Some(local) = local_of(&mut self.vips, &mut self.routers, id) {
                        local.addresses.silenced();
                    }
                }
            }
            Input::Macs(macs) => {
                self.node.host.macs = macs;
                if self.own_macs().len() > MAX_MACS {
                    self.outbox.due.members_must_know_soon();
                }
            }
            Input::RealServers(all) => self.node.host.real_servers = all,
            Input::Sockets(sockets) => {
                self.node.listening.sockets = Some(sockets.into_iter().collect());
                self.node.listening.read_at = now;
            }
            Input::NginxSockets(sockets) => self.node.listening.of_nginx = sockets,
            Input::Listed(listing) => self.node.sites.note(listing, self.node.config.record.incarnation),
            Input::Files(versions) => self.node.sites.note_files(versions),
            Input::Sharing(sharing) => self.node.sites.note_sharing(sharing),
            Input::Sites(from, report) => self.node.sites.receive(from, report),
            Input::PortAccepted(vip) => self.change_vip(vip, now, |vip, view, _| vip.port_accepted(view)),
            Input::Prepare(command) => self.test_next_owners(&command, now),
            Input::Primary { vip, address } => {
                if let Some(router) = self.routers.get_mut(vip) {
                    router.set_primary(address);
                }
            }
            Input::FenceLate(late) => self.set_fence_late(late, now),
            Input::Names(names) => {
                self.election.joined = names.iter().map(|(node, _)| *node).collect();
                self.election.names = names.into_iter().collect();
                self.outbox.due.members_listed(self.election.listed_peers());
            }
            Input::NewWitnesses(nodes) => self.election.new_witnesses = nodes,
            Input::Unwritable(nodes) => self.election.unwritable = nodes,
            Input::TooOld(nodes) => self.set_too_old(nodes, now),
            Input::Abstaining(voters) => self.election.abstaining = voters,
            Input::Voters(set) => self.adopt_voters(set, now),
            Input::ChangeVoters(request) => self.change_voters(&request, now),
            Input::NodeCommand(command) => self.execute_command(&command, now),
            Input::Reconfigure(config) => self.reconfigure(*config, now),
            Input::Clone(from) => self.outbox.warn_once(Notice::KeyInUse(from), now),
            Input::Shutdown { leave } => self.stop(leave, now),
            Input::Stalled { length, is_busy } => {
                self.node.stalls.note_own(length, is_busy, now);
                self.routers.iter_mut().for_each(|router| router.note_stall(now));
            }
            Input::Restart => self.shutdown(false, now),
            Input::HandOver => self.hand_over(now),
        }
    }

    /// Whether the input only says what this node knows. These come with each change of the settings.
    fn is_repetition(&self, input: &Input) -> bool {
        match input {
            Input::Names(names) => {
                let known = &self.election.names;
                names.len() == known.len() && names.iter().all(|(node, name)| known.get(node) == Some(name))
            }
            Input::NewWitnesses(nodes) => *nodes == self.election.new_witnesses,
            Input::Abstaining(voters) => *voters == self.election.abstaining,
            Input::Voters(set) => self.election.voters.has_only(set),
            Input::LinksDown(all) => {
                let has_no_router = self.routers.iter().next().is_none();
                all.is_empty() && has_no_router && self.vips.iter().all(|vip| vip.link_down().is_none())
            }
            _ => false,
        }
    }

    fn receive_message(&mut self, from: NodeId, message: Message, now: Instant) {
        if self.election.voters.is_removed(from) {
            return;
        }
        match message {
            Message::Advert(advert) => self.receive_advert(from, &advert, now),
            Message::Answer(answer) => self.receive_answer(from, &answer, now),
            Message::Freed(freed) => self.note_freed(from, &freed.vips),
            Message::Overrule(vip, mac) => self.overrule(vip, mac, now),
            Message::Move(command) => {
                self.relay_move(from, command, now);
                self.move_vip(&command, from, now);
            }
            Message::RelayedMove(sender, command) if self.election.voters.is_voter(from) => {
                self.move_vip(&command, sender, now);
            }
            Message::RelayedMove(..) => {}
            Message::Missing(missing) => self.receive_missing(from, &missing, now),
            Message::Relayed(relayed) => self.receive_relayed(from, &relayed, now),
            Message::Observation(report) => {
                self.change_vip(report.vip, now, |vip, view, _| {
                    vip.reachability.receive_report(from, report, &vip.facts(view), now)
                });
            }
            Message::Takeover(takeover) => self.receive_takeover(from, takeover),
            Message::Connections(connections) => {
                self.change_vip(connections.vip, now, |vip, view, outbox| {
                    vip.leftovers.receive_connections(from, connections, &vip.facts(view), view, outbox);
                })
            }
            Message::Http3(message) => self.change_vip(message.vip, now, |vip, view, outbox| {
                vip.leftovers.receive_http3(from, message, &vip.facts(view), view, outbox);
            }),
            Message::Unanswered(own) => self.node.ports.dead.note_report(from, own, now),
            Message::Kept(all) => {
                for (id, millis) in all.into_iter().take(MAX_VIPS) {
                    self.change_vip(id, now, |vip, view, _| {
                        vip.leftovers.note_kept(
                            from,
                            Duration::from_millis(millis.into()),
                            &vip.facts(view),
                            view,
                        );
                    });
                }
            }
            Message::Cloud(report) => {
                self.change_vip(report.vip, now, |vip, view, _| vip.cloud.receive_report(from, report, view));
            }
            Message::Findings(findings) => self.receive_findings(from, findings, now),
            Message::GatewaySilent(check) => self.send_gateway_answer(from, check, now),
            Message::GatewayAnswered(answer) => self.receive_gateway_answer(&answer, now),
            Message::Ports(report) => self.receive_ports(from, report, now),
            Message::TestMe => self.node.ports.test_for(from, now),
            Message::Tested { has_passed } => self.node.ports.trial.on_reply(from, has_passed),
            Message::Reach(reach) => self.receive_reach(from, reach, now),
            Message::Readiness(readiness) => {
                if self.election.peers.set_readiness(from, readiness, now) {
                    self.vips.mark_all();
                }
            }
            Message::Release(release) => self.receive_release(from, &release, now),
            Message::Silent(silent) => self.election.receive_silent(from, &silent),
        }
    }

    /// Notes why the sender has taken over these VIPs.
    fn receive_takeover(&mut self, from: NodeId, Takeover { vips, why }: Takeover) {
        if vips.len() > MAX_VIPS || why.len() > Takeover::MAX_WHY || why.contains(char::is_control) {
            return;
        }
        for (id, term) in vips {
            if let Some(vip) = self.vips.change(id) {
                vip.note_takeover(from, term, why.clone());
            }
        }
    }

    /// Notes why the sender no longer owns these VIPs.
    fn receive_release(&mut self, from: NodeId, release: &Release, now: Instant) {
        let Parts { view, vips, .. } = self.parts(now);
        for (id, term) in release.vips.iter().take(MAX_VIPS) {
            // P8: an owner announces the VIP at once.
            let is_owned_here = vips.get(*id).is_some_and(Vip::is_owned_here);
            let vip = if is_owned_here { vips.change(*id) } else { vips.change_soon(*id) };
            if let Some(vip) = vip {
                vip.note_other_term(*term, &view);
                vip.last_loss.note_release((from, *term), &release.cause, release.is_outranked);
            }
        }
    }

    /// Notes the sender's state. If this node is a voter, it also decides about the bids and answers.
    fn receive_advert(&mut self, from: NodeId, advert: &Advert, now: Instant) {
        if !advert.is_sound() {
            return self.outbox.warn_once(Notice::InvalidAdverts(self.election.name_of(from)), now);
        }
        // P8: owners must see the first advert after a silence, even if it has no news.
        if self.election.voters.other() == Some(from)
            && let Some((_, last)) = self.election.peers.get(from).and_then(Peer::last_advert_id)
            && advert.seq.saturating_sub(last) > 3
        {
            self.vips.mark_all();
        }
        match self.election.peers.advert(from, advert, &self.election.timers, now) {
            Receipt::Stale => return,
            Receipt::Duplicate => {
                // V9: other voters take the sender for the node. In two-node mode, a host is ready without them.
                let is_ready = advert.bids.iter().any(|bid| bid.ready || bid.holds.is_some());
                if is_ready && self.election.voters.mode() != Mode::TwoNode {
                    self.election.peers.doubt(from, now);
                }
                self.outbox.warn_once(Notice::Copied(self.election.name_of(from)), now);
            }
            Receipt::Returned | Receipt::OtherIncarnationBegins => {
                for vip in self.vips.change_all() {
                    vip.cloud.locate(now);
                }
                // If many nodes advertised to all members now, each new member would cause too many adverts.
                match self.election.voters.is_voter(self.me()) && !self.outbox.due.is_large_cluster() {
                    true => self.outbox.due.members_must_know(),
                    false => self.send_advert(from, now),
                }
            }
            Receipt::BidsChanged(vips) => self.bids_changed(vips, now),
            Receipt::Unchanged | Receipt::OtherIncarnation => {}
        }
        if self.election.voters.is_newer_than(advert.voters) {
            self.outbox.push(Action::SendDocument(from));
        }
        if self.node.votes(&self.election) {
            let requests_vip = self.election.peers.get(from).is_some_and(Peer::needs_any_vip);
            let last_verdicts = self.election.voter.last_verdicts(from);
            let (answer, freed) =
                self.election.voter.advert(from, advert, &self.rules(from, advert.incarnation, now), now);
            if let Some(mut answer) = answer {
                let wait = self.node.stalls.advert_wait(&self.election.timers, now);
                answer.kept_us = u32::try_from(wait.as_micros()).unwrap_or(u32::MAX);
                let has_news = answer.refusal.is_some()
                    || answer.session != advert.session
                    || last_verdicts.is_none_or(|last| !is_same(&last, &answer.verdicts));
                // Otherwise, the answer waits for this node's next advert, which saves packets.
                // A late answer would shorten the pause that the node's connections survive.
                let has_clients =
                    requests_vip || self.vips.iter().any(|vip| vip.leftovers.is_forwarding_to(from));
                match has_clients || has_news || !self.election.voters.is_voter(from) {
                    true => self.outbox.answer(from, answer),
                    false => self.outbox.answer_later(from, answer, now),
                }
            }
            self.send_freed(freed, Some(from));
            if requests_vip && self.election.voters.is_voter(from) {
                let (has_own_pace, interval) = (
                    self.election.lease.needs_any_vip(),
                    self.pacing.interval(&self.election.renewal_timers()),
                );
                self.outbox.due.voter_advertised(has_own_pace, interval, now);
            }
        }
    }

    /// Makes the VIPs due for which another node has new bids.
    pub(crate) fn bids_changed(&mut self, ids: Vec<VipId>, now: Instant) {
        let Parts { view, vips, outbox, .. } = self.parts(now);
        if !ids.is_empty() {
            outbox.due.state_changed(); // a spare member may now be next in line
        }
        vips.mark_bids(ids, &view);
    }

    /// Counts the grants in a voter's answer.
    pub(crate) fn receive_answer(&mut self, from: NodeId, answer: &Answer, now: Instant) {
        if !self.election.speaks(from, answer.incarnation, now) {
            return;
        }
        let known_since = match self.election.peers.get(from) {
            Some(peer) => peer.known_since(answer.incarnation, now),
            None => Some(self.node.started), // this node itself
        };
        let session = self.election.lease.session(from);
        let news = self.election.lease.answer(from, answer, known_since, &self.election.timers, now);
        // P9: during its silence, it may have taken VIPs over or become unhealthy, which only an advert shows.
        let has_old_bids = !self.view(now).is_alive(from);
        if news.fresh && !has_old_bids {
            self.election.peers.answered(from, answer.incarnation, now);
        }
        self.explain_lapse(from, answer, now);
        // Also after this node's own answers, so that a copied machine that is cut off does not begin to vote.
        self.abstain_as_copy(now);
        if news.ask && self.pacing.pace == Pace::Spare {
            self.pacing.await_answers(&self.election.timers, now);
            self.send_advert(from, now);
        } else if news.ask && self.outbox.due.is_large_cluster() {
            self.outbox.due.voters_must_know(now);
        } else if news.ask {
            self.outbox.due.members_must_know();
        }
        if news.moved || self.election.lease.session(from) != session {
            self.vips.mark_all();
        } else if !news.verdicts.is_empty() || self.election.lease.common_expiry(now).is_none() {
            self.vips.mark(news.verdicts);
            self.vips.mark_renewals(&self.election.timers, now);
        }
    }

    /// Stores the record that a member published, and logs members that join or leave.
    fn receive_record(&mut self, record: MemberRecord, now: Instant) {
        let (node, leaving) = (record.node, record.leaving);
        if self.election.voters.is_removed(node) {
            return;
        }

        let old = self.election.peers.get(node).and_then(Peer::record);
        let has_recovered =
            old.is_some_and(|old| old.health == Health::Failed && record.health != Health::Failed);
        if old.is_none_or(|old| old.sockets != record.sockets || old.health != record.health) {
            self.hurry_tests_of(node, now);
        }
        if has_recovered {
            self.node.ports.expire(node);
        }

        let name = record.name.clone();
        let before = self.election.peers.get(node).map(|p| (p.record().is_some(), p.left()));
        let has_name = |peer: &Peer| !peer.left() && peer.record().is_some_and(|record| record.name == name);
        let name_is_taken = self
            .election
            .peers
            .iter()
            .any(|(other, peer)| other != node && has_name(peer) && !self.election.is_replaced(other));
        if !leaving && (name_is_taken || name == self.node.config.record.name) {
            self.outbox.warn_once(Notice::NameTaken(name.clone()), now);
        }
        if !self.election.peers.record(record, now) {
            return self.outbox.warn_once(Notice::TooManyMembers(name, peers::MAX_PEERS), now);
        }
        match before {
            Some((true, false)) if leaving => self.outbox.info(Notice::Left(name), now),
            None | Some((false, _)) if !leaving => {
                self.outbox.info(Notice::Joined(name), now);
                if !(self.outbox.due.is_large_cluster() && self.election.is_alive(node, now)) {
                    self.send_advert(node, now);
                }
            }
            _ => {}
        }
    }

    fn set_interface(&mut self, id: VipId, state: Result<MacAddr, String>, now: Instant) {
        let state = state.map_err(Ineligible::Reported);
        if state.is_ok() && self.vips.get(id).is_some_and(|vip| vip.has_interface_failed()) {
            self.node.host.link_returned_at = Some(now);
        }

        if let Some(router) = self.routers.get_mut(id) {
            router.set_interface(state.clone(), now);
        }
        self.change_vip(id, now, |vip, view, outbox| vip.set_interface(state, view, outbox));
    }

    /// Passes each of the kernel's answers to `apply`.
    fn kernel_answered(
        &mut self,
        all: Vec<(VipId, KernelResult)>,
        now: Instant,
        apply: fn(&mut Engine, VipId, KernelResult, Instant),
    ) {
        if all.iter().all(|(_, result)| result.is_ok()) {
            self.outbox.due.fence_updated();
        }
        self.outbox.slices.kernel_answered(now);
        self.outbox.due.state_changed();
        for (id, result) in all {
            apply(self, id, result, now);
        }
    }

    fn installed(&mut self, id: VipId, result: KernelResult, now: Instant) {
        let Parts { view, vips, routers, outbox } = self.parts(now);
        if let Some(vip) = vips.change(id) {
            vip.installed(result, &view, outbox);
        } else if let Some(router) = routers.get_mut(id) {
            let interval = router.renewal_interval(&view);
            router.local.installed(result, interval, outbox, now);
        }
    }

    fn removed(&mut self, id: VipId, result: KernelResult, now: Instant) {
        if let Some(vip) = self.vips.change(id) {
            vip.removed(result, &mut self.outbox, now);
        } else if let Some(router) = self.routers.get_mut(id) {
            router.local.removed(result, &mut self.outbox, now);
        }
    }

    /// P11: a voter that is no longer refused may have been upgraded, and still own VIPs. Its first advert gets the usual time.
    fn set_too_old(&mut self, nodes: BTreeSet<NodeId>, now: Instant) {
        if self.election.refused_voter().is_some() {
            for vip in self.vips.change_all() {
                vip.postpone_request(now + self.election.timers.silent_after());
            }
        }
        self.election.too_old = nodes;
    }

    /// While the fence is late, this node counts as unhealthy and hands its VIPs over (K2).
    fn set_fence_late(&mut self, late: bool, now: Instant) {
        if !self.node.health.set_fence_late(late) {
            return;
        }
        if late {
            self.outbox.warn(Notice::FenceLate, now);
        } else {
            self.outbox.info(Notice::FenceRenewed, now);
        }
    }

    /// Replaces the configuration. VIPs, virtual routers and checks that stay in it keep their state.
    fn reconfigure(&mut self, config: Config, now: Instant) {
        if self.node.is_stopping() {
            return;
        }
        // Installed addresses are kept apart meanwhile: a VIP may become a virtual router with the same addresses, or the
        // other way round.
        let continued = self.routers.continued(&config.routers);
        let of_vips = self.vips.change_all().map(|vip| (vip.id(), vip.local_mut()));
        let of_routers = self.routers.iter_mut().map(|router| (router.id(), &mut router.local));
        let take = |(id, local): (VipId, &mut Local)| {
            Some((*continued.get(&id).unwrap_or(&id), local.take_addresses()?))
        };
        let installed: BTreeMap<VipId, VipAddresses> = of_vips.chain(of_routers).filter_map(take).collect();
        self.vips.reconfigure(&config.vips, self.election.ceiling.first, &mut self.outbox, now);
        // K1: new cluster settings are no sign that somebody has repaired this host.
        if config.record.settings == self.node.config.record.settings {
            self.vips.change_all().for_each(|vip| vip.local_mut().forget_failures());
        }
        self.routers.reconfigure(&config.routers, &mut self.outbox, now);
        self.routers.adopt(&self.vips, now);
        self.routers.link(&mut self.vips);
        for (id, addresses) in installed {
            match local_of(&mut self.vips, &mut self.routers, id) {
                Some(local) => local.put_addresses(addresses),
                None => self.outbox.push(Action::Remove(id)),
            }
        }
        // Their MAC address or interface may have changed.
        for router in self.routers.iter_mut() {
            router.local.addresses.announce_soon(now);
        }
        self.node.health.reconfigure(&config);
        self.election.reconfigure(&config);
        self.node.config = config;
        self.outbox.due.members_must_know();
        self.outbox.info(Notice::Reloaded, now);
    }
}

/// The kernel's answer about the addresses of one VIP.
type KernelResult = Result<(), String>;

/// Whether the input comes so often that only the VIPs which it concerns are stepped after it.
fn is_frequent(input: &Input) -> bool {
    matches!(
        input,
        Input::Deadline
            | Input::Message { .. }
            | Input::Connected(..)
            | Input::Level(..)
            | Input::Check { .. }
            | Input::Installed(_)
            | Input::Removed(_)
            | Input::AddressLost(_)
            | Input::Connections(_)
            | Input::Http3 { .. }
            | Input::UnmanagedAddress { .. }
            | Input::CloudAnswered { .. }
            | Input::Tried { .. }
            | Input::PortAccepted(_)
            | Input::PortsTested { .. }
            | Input::PacketArrived(_)
            | Input::Traffic(_)
            | Input::AddressAnswered { .. }
            | Input::ProxyAnswered { .. }
            | Input::GatewayAnswered
            | Input::NeighborAnswered(_)
            | Input::Vrrp(_)
    )
}

/// The addresses of the VIP or virtual router with this ID. If there are both, those of the VIP, which becomes due.
fn local_of<'a>(vips: &'a mut Vips, routers: &'a mut VirtualRouters, id: VipId) -> Option<&'a mut Local> {
    vips.change(id).map(Vip::local_mut).or_else(|| Some(&mut routers.get_mut(id)?.local))
}
