//! Carries out the engine's actions. The kernel's answers are the engine's next inputs.
//!
//! - `Interfaces` keeps track of interfaces, packet sockets and the host's own addresses.
//! - `Installer` adds, renews and removes the addresses of VIPs, with their fence entries and routes.
//! - `Finisher` finishes, resets and forwards the connections of VIPs that change their owner.
//! - `Announcer` sends packets about VIPs.
//! - [`Clouds`] calls the APIs of clouds.
//! - `RealServer` lets this host serve connections that an owner balances.
//!
//! The core thread waits for the kernel when a VIP comes or goes, but not to keep one. Everything else that can take long,
//! for example writing files, is sent to the background thread as [`Work`].

use crate::config::Config;
use crate::engine::acks::AckSummary;
use crate::engine::hooks::StateChange;
use crate::engine::restart::SavedState;
use crate::engine::{Action, Event, Input};
use crate::io::Inputs;
use crate::io::balance::real_server::RealServer;
use crate::io::balance::services::Plan;
use crate::io::cloud::Clouds;
use crate::io::cluster::list_cache::{ListCache, Parcel, Unread};
use crate::io::cluster::quic::Transport;
use crate::io::fence::thread::FenceThread;
use crate::io::finishing::connections::{self, Command};
use crate::io::finishing::finisher::Finisher;
use crate::io::host::address_copies;
use crate::io::host::announcer::Announcer;
use crate::io::host::batch::Batch;
use crate::io::host::clients::ClientWatcher;
use crate::io::host::former_routers::FormerRouters;
use crate::io::host::installer::{InstallRequest, Installer};
use crate::io::host::interfaces::{Interfaces, Link};
use crate::io::host::prober::Prober;
use crate::io::host::reach::{Tester, VipTest};
use crate::io::host::repeats::Repeats;
use crate::io::host::strays::{Stray, Strays};
use crate::io::host::verify::{self, Verifier};
use crate::io::sys::clock;
use crate::io::sys::netlink::{self, Kernel};
use crate::io::vrrp::no_accept;
use crate::io::vrrp::virtual_macs::{InterfaceResult, VirtualMacs};
use haclusterd_proto::cluster::{Message, VoterSet};
use haclusterd_proto::history::OwnerChange;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::problem::Problem;
use haclusterd_proto::{NodeId, Term, VipId};
use ipnet::IpNet;
use socket2::Socket;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// What the background thread must do.
#[derive(Debug)]
pub(crate) enum Work {
    /// Publish this record by gossip.
    Publish(Box<MemberRecord>),
    /// Propose that the next version of the cluster document has this voter set. `None`: withdraw that.
    ProposeVoters(Option<VoterSet>),
    /// Send this node the cluster document.
    SendDocument(NodeId),
    /// Refuse these nodes, which are no longer members.
    Dismiss(Vec<NodeId>),
    /// Store what the next incarnation needs to resume leases.
    SaveState(Box<SavedState>),
    /// Store the term at which the next incarnation begins.
    StoreTerm(Term),
    StoreMoves(Vec<haclusterd_engine::StoredMove>),
    ReadSockets,
    StorePorts(haclusterd_engine::KnownPorts),
    PublishSites(std::sync::Arc<haclusterd_proto::sites::SiteReport>),
    /// Run the hooks for this change.
    Notify(Box<StateChange>),
    /// The next changes for the hooks belong to this configuration.
    ReconfigureHooks(Box<Config>),
    /// Add this change to the history of owners.
    Record(Box<OwnerChange>),
    /// Record this event for `haclusterd events`.
    Note(Event),
}

/// Passes the engine's actions to the part that carries them out, and returns the inputs that result from them and from
/// events of the kernel.
pub(crate) struct Executor {
    interfaces: Interfaces,
    installer: Installer,
    strays: Strays,
    finisher: Finisher,
    announcer: Announcer,
    repeats: Repeats,
    prober: Prober,
    former_routers: FormerRouters,
    real_server: RealServer,
    tester: Tester,
    clients: ClientWatcher,
    clouds: Clouds,
    transport: Transport,
    lists: ListCache,
    /// Number of messages to other nodes that were too long to send.
    oversize: u64,
    /// Addresses that others have added or removed since the last [`Executor::network_changes`], with their interfaces.
    changed_addresses: Vec<(u32, IpAddr)>,
    /// Sends work to the background thread.
    work: Box<dyn Fn(Work) + Send>,
}

impl std::fmt::Debug for Executor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Executor").field("vips", &self.interfaces.vips).finish_non_exhaustive()
    }
}

impl Executor {
    pub(crate) fn new(
        config: &Config,
        transport: Transport,
        kernel: Kernel,
        fence: FenceThread,
        virtual_macs: VirtualMacs,
        inputs: Inputs,
        work: Box<dyn Fn(Work) + Send>,
    ) -> Executor {
        let responses: Arc<Mutex<verify::Responses>> = Arc::default();
        let mut real_server = RealServer::default();
        real_server.reconfigure(config);
        fence.expect_addresses(may_own_vips(config));
        Executor {
            real_server,
            announcer: Announcer::new(Verifier::new(kernel.clone(), responses.clone())),
            former_routers: FormerRouters::new(config),
            repeats: Repeats::default(),
            clouds: Clouds::new(config, inputs.clone()),
            tester: Tester { kernel: kernel.clone(), inputs: inputs.clone(), responses: responses.clone() },
            clients: ClientWatcher::new(inputs.clone()),
            strays: Strays::new(kernel.clone(), &config.node),
            prober: Prober::new(kernel.clone(), inputs.clone()),
            installer: Installer::new(kernel, fence),
            finisher: Finisher::new(inputs.clone(), config),
            interfaces: Interfaces::new(config, virtual_macs, responses, inputs),
            transport,
            lists: ListCache::default(),
            oversize: 0,
            changed_addresses: Vec::new(),
            work,
        }
    }

    /// See [`Finisher::manage_arp_ignore`].
    pub(super) fn manage_arp_ignore(&mut self, state_dir: &Path) {
        self.finisher.manage_arp_ignore(state_dir);
    }

    /// Performs the engine's actions, and returns the inputs that result from them. Addresses are removed and added
    /// last, each with one request for all VIPs. Call [`Executor::complete`] once the engine has processed those inputs.
    pub(crate) async fn perform(&mut self, actions: Vec<Action>) -> Vec<Input> {
        let mut batch = Batch::default();
        for action in actions.into_iter().filter_map(|action| batch.add(action)) {
            self.perform_now(action);
        }
        let Executor { interfaces, installer, finisher, announcer, .. } = self;
        let mut inputs = Vec::new();
        if !batch.quiesced.is_empty() {
            installer.quiesce(&batch.quiesced);
        }
        if !batch.awaited.is_empty() {
            installer.expect_connections(&batch.awaited, interfaces);
        }
        finisher
            .http3
            .expect(batch.awaited_http3.iter().filter_map(|id| interfaces.vip(*id)), &installer.fence);
        finisher.http3.write(&installer.fence);
        if !batch.held.is_empty() {
            installer.hold_resets(&batch.held, interfaces);
        }
        // The previous owner could be a real server, whose resets pass its fence.
        if !self.real_server.has_services() {
            installer.copy_packets(&batch.copied, interfaces);
        }
        if !batch.resets.is_empty() {
            inputs.extend(finisher.reset(&mut batch, installer, interfaces).await);
        }
        batch.removals.extend(finisher.end(batch.ended));
        for vip in batch.removals.iter().chain(batch.finishes.iter().map(|(vip, _)| vip)) {
            announcer.verifier.acks.forget(*vip);
        }
        if !batch.removals.is_empty() {
            inputs.extend(finisher.remove(&batch.removals, installer, interfaces).await);
        }
        inputs.extend(finisher.finish(&batch.finishes, installer, interfaces).await);
        finisher.finish_kept(&batch.kept, installer, interfaces).await;
        if let Some(until) = batch.finish_end {
            finisher.extend(until, installer);
        }
        if !batch.installs.is_empty() {
            inputs.push(self.install(&batch.installs).await);
        }
        // This looks at all VIPs, and each of them may cause an input.
        if !inputs.is_empty() || !batch.resets.is_empty() || batch.finish_end.is_some() {
            self.finisher.forget_ended(&self.installer, &self.interfaces);
        }
        self.update_routing().await;
        inputs
    }

    /// See `Interfaces::missing_states`.
    pub(crate) fn missing_interfaces(&self) -> Option<Input> {
        self.interfaces.missing_states()
    }

    /// Completes what [`Executor::perform`] has begun and other nodes need not wait for. Returns the engine's inputs that result.
    pub(crate) async fn complete(&mut self) -> Vec<Input> {
        let Executor { interfaces, installer, finisher, real_server, .. } = self;
        let mut inputs = finisher.move_addresses(installer, interfaces).await;
        installer.route_subnets(interfaces).await;
        inputs.extend(real_server.renew(interfaces, installer, &finisher.connections).await);
        installer.renew().await;
        inputs
    }

    /// The services that this host must run. `None`: nothing has changed since the last call.
    pub(crate) fn new_plan(&mut self) -> Option<Plan> {
        self.real_server.new_plan(&self.interfaces, &self.installer)
    }

    /// Removes the addresses that this host has as a real server.
    pub(crate) async fn remove_copies(&mut self) {
        let _ =
            self.installer.set_copies(BTreeSet::new(), |old| self.finisher.connections.reset_all(old)).await;
    }

    /// See [`Command::HttpSockets`].
    pub(super) fn set_http_sockets(&self, sockets: Vec<SocketAddr>) {
        self.finisher.connections.send(Command::HttpSockets(sockets));
    }

    /// Says on which ports of the VIPs this host serves HTTP/3.
    pub(super) fn set_http3_ports(&mut self, ports: BTreeSet<SocketAddr>) {
        self.finisher.http3.set_ports(ports, &self.installer.fence);
    }

    /// Spares this member the tests for ARP proxies.
    pub(crate) fn note_member(&self, record: &MemberRecord) {
        self.announcer.verifier.set_member(record.node, &record.macs);
    }

    /// Decodes a message from another member.
    pub(crate) fn read(&mut self, from: NodeId, bytes: &[u8]) -> Result<Message, Unread> {
        self.lists.unpack(from, bytes)
    }

    /// Handles a new interface with a virtual MAC: sends the advert that waits for it, and adds the VIP's addresses.
    /// Returns the result for the engine. `None`: the VIP no longer needs the interface.
    pub(crate) async fn mac_interface_ready(&mut self, ready: InterfaceResult) -> Option<Input> {
        let Interfaces { virtual_macs, routers, .. } = &mut self.interfaces;
        let until = virtual_macs.finish_request(&ready)?;
        let InterfaceResult { vip, result, .. } = ready;
        let router = routers.iter().find(|router| router.vip.id == vip)?;
        let own = router.vip.virtual_mac.as_ref()?;
        if let Err(reason) = result.and_then(|index| virtual_macs.open(router, own, index)) {
            return Some(Input::Installed(vec![(vip, Err(reason))]));
        }
        if let Some(priority) = virtual_macs.take_delayed_advert(vip) {
            self.announcer.advertise(vip, priority, &mut self.interfaces);
        }
        let request = InstallRequest { vip, until, slack: Duration::ZERO, term: Term::default() };
        Some(self.install(&[request]).await)
    }

    /// Handles a burst of the kernel's events. Returns the engine's inputs that result from them. Afterwards, the caller
    /// must call [`Executor::update_routing`].
    pub(crate) fn kernel_events(&mut self, events: Vec<netlink::Event>) -> Vec<Input> {
        let mut inputs: Vec<Input> = events.into_iter().flat_map(|event| self.kernel_event(event)).collect();
        inputs.extend(self.network_changes());
        // Otherwise, a virtual router could start without its further links.
        inputs.sort_by_key(|input| !matches!(input, Input::LinksDown(_)));
        inputs
    }

    /// Must not look at all addresses or interfaces of the host.
    fn kernel_event(&mut self, event: netlink::Event) -> Vec<Input> {
        self.strays.note(&event);
        let Executor { interfaces, installer, announcer, .. } = self;
        match event {
            netlink::Event::Link { index, name, up, mac, enslaved, arp } => {
                if interfaces.link_changed(&name, Link { index, up, mac, enslaved, arp, neighbor: None }) {
                    installer.routing.resync_all();
                    installer.subnets.changed = true;
                    // The engine requests an announcement when a VIP's main interface comes up. Addresses on other
                    // interfaces are announced here.
                    for vip in interfaces.vips.iter().filter(|vip| installer.is_complete(vip.id)) {
                        announcer.announce(vip, interfaces, |address| {
                            address.interface.as_deref() == Some(name.as_str())
                        });
                    }
                }
                interfaces.states_of(&name)
            }
            netlink::Event::LinkGone { index, name } => {
                interfaces.link_gone(&name, index);
                interfaces.states_of(&name)
            }
            netlink::Event::AddressGone { index, net } => {
                self.host_address_changed((index, net), false);
                self.installer.address_lost((index, net)).into_iter().map(Input::AddressLost).collect()
            }
            netlink::Event::RoutingGone(removed) => {
                installer.subnets.note_removed(&removed);
                installer.routing.note_removed(&removed);
                Vec::new()
            }
            netlink::Event::AddressAdded { index, net, ours, tentative } => {
                installer.address_added((index, net), ours);
                self.host_address_changed((index, net), !ours && !tentative);
                Vec::new()
            }
        }
    }

    /// Returns the inputs that follow from all events of the kernel so far.
    fn network_changes(&mut self) -> Vec<Input> {
        if !std::mem::take(&mut self.interfaces.has_changed) {
            return Vec::new();
        }
        let (indexes, mut addrs): (BTreeSet<_>, BTreeSet<_>) =
            std::mem::take(&mut self.changed_addresses).into_iter().unzip();
        addrs.extend(self.update_copies());
        let mut inputs = Vec::from_iter(self.interfaces.update_macs(&self.installer.fence));
        inputs.extend(self.interfaces.source_inputs(&indexes));
        inputs.extend(self.interfaces.unmanaged_address_inputs(&addrs));
        inputs.extend(self.interfaces.update_subnets().into_iter().chain(self.interfaces.update_links()));
        inputs
    }

    /// Adds and removes routes, so that this host has a route to the subnet of each VIP that it owns. Then restores
    /// the lost routes and rules of VIPs, whose gateways may be in those subnets.
    pub(crate) async fn update_routing(&mut self) {
        self.installer.route_subnets(&self.interfaces).await;
        self.installer.restore_routing(&self.interfaces);
    }

    /// Sends the packets that are due: questions to neighbors, repeated announcements, and the adverts of former virtual routers.
    pub(crate) fn verify(&mut self) {
        self.announcer.verify(&self.interfaces);
        self.announcer.unsent += self.repeats.send(|vip| self.installer.is_served(vip), &self.interfaces);
        self.former_routers.advertise(|vip| self.installer.is_served(vip), &self.interfaces, clock::now());
    }

    /// When [`Executor::verify`] must be called again.
    pub(super) fn deadline(&self) -> Option<haclusterd_engine::time::Instant> {
        self.former_routers.deadline()
    }

    /// Applies a new configuration. `continued`: the old and the new IDs of virtual routers that stay master. `moved`: those whose
    /// addresses get another interface, label or MAC address. Before, the addresses of all other changed VIPs must be removed.
    /// Afterwards, the engine needs [`Executor::all_interface_states`].
    pub(crate) async fn reconfigure(
        &mut self,
        config: &Config,
        continued: BTreeMap<VipId, VipId>,
        moved: &[VipId],
    ) {
        self.installer.withdraw(moved, &mut self.interfaces).await;
        self.interfaces.reconfigure(config);
        self.former_routers = FormerRouters::new(config);
        self.real_server.reconfigure(config);
        self.clouds.reconfigure(config);
        self.strays.reconfigure();
        self.installer.fence.expect_addresses(may_own_vips(config));
        self.finisher.reconfigure(config);
        self.clients.retain(|vip| self.interfaces.vip(vip).is_some());
        self.update_copies();
        self.installer.rename(continued);
        self.announcer.verifier.forget_other_addresses(&self.interfaces.vips);
        self.installer.subnets.changed = true;
    }

    /// Whether this host has a VIP, or may be a real server for one.
    pub(super) fn is_serving(&self) -> bool {
        !self.installer.is_empty() || self.real_server.has_services()
    }

    /// Whether a VIP stays on this host until its connections are reset. That takes a second at most.
    #[must_use]
    pub(crate) fn is_resetting(&self) -> bool {
        self.finisher.is_resetting()
    }

    /// Reports the states of all interfaces, for a new configuration.
    pub(crate) fn all_interface_states(&mut self) -> Vec<Input> {
        self.interfaces.all_states(&self.installer.fence)
    }

    /// Does what no event of the kernel causes: opens sockets that could not be opened, renews rules, and notices changed
    /// settings. Call it about once a second. Returns the engine's inputs that result.
    pub(crate) fn retry_sockets(&mut self) -> Vec<Input> {
        self.interfaces.renew_router_rules(&self.installer.fence, clock::now());
        self.finisher.forget_ended(&self.installer, &self.interfaces);
        let changed = self.update_copies();
        let mut inputs = self.interfaces.retry_sockets();
        inputs.extend(self.interfaces.unmanaged_address_inputs(&changed));
        inputs
    }

    /// See [`Strays::due`].
    pub(super) fn due_strays(&mut self) -> Vec<Stray> {
        self.strays.due(&self.interfaces, clock::now())
    }

    /// See [`Strays::remove`].
    pub(super) fn remove_strays(&mut self, strays: Vec<Stray>) {
        self.strays.remove(strays, clock::now());
    }

    /// See [`Strays::routers`].
    pub(super) fn routers_with_strays(&self) -> Vec<VipId> {
        self.strays.routers(&self.interfaces)
    }

    /// See [`Strays::remove_now`].
    pub(super) async fn remove_strays_now(&self, vip: VipId) {
        self.strays.remove_now(vip, &self.interfaces).await;
    }

    /// Finds the copies of VIPs that may stay on other interfaces. Returns the addresses for which that has changed.
    fn update_copies(&mut self) -> BTreeSet<IpAddr> {
        let of_services = self.real_server.configured_ports(&self.interfaces).addresses();
        let silent = &address_copies::silent(&self.interfaces) - &of_services;
        let all = &silent | &of_services;
        let changed = &all ^ &self.interfaces.operator_copies;
        self.interfaces.operator_copies = all;
        self.interfaces.silent_copies = silent;
        if !changed.is_empty() {
            // An earlier incarnation's addresses keep their fence entries too.
            self.installer.unguard_copies(&self.interfaces, &self.installer.prefixes.own_addresses());
        }
        changed
    }

    /// Ends the executor. If addresses are still installed, the fence stays: for the next incarnation, or until the
    /// kernel removes them. Returns the packet sockets, for the caller to close.
    pub(crate) fn close(self) -> Vec<Socket> {
        let packet_sockets = self.interfaces.packet_sockets();
        if self.installer.is_empty() {
            self.installer.fence.remove();
            if self.interfaces.routers.iter().any(|router| !router.accept) {
                let _ = no_accept::turn(&[]);
            }
            let present = self.interfaces.host_addresses.iter().map(|(_, net)| net.addr()).collect();
            let removed = &self.finisher.removed - &present;
            if !removed.is_empty() {
                connections::reset_own(&removed);
            }
            self.finisher.close();
            connections::remove_tables();
            self.interfaces.virtual_macs.close();
        } else {
            self.installer.fence.leave();
        }
        packet_sockets
    }

    #[must_use]
    pub(crate) fn fence(&self) -> &FenceThread {
        &self.installer.fence
    }

    /// See [`Interfaces::networks`].
    pub(super) fn networks(&self) -> Vec<(String, IpNet)> {
        self.interfaces.networks()
    }

    /// Whether this host has the address as its own.
    #[must_use]
    pub(crate) fn host_has(&self, addr: IpAddr) -> bool {
        self.interfaces.host_addresses.contains(addr)
    }

    /// Messages about routes and rules that the kernel has refused, why this host cannot be a real server, and about
    /// borrowed addresses and gateways.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = Problem> {
        let of_host = self.installer.routing.refused().chain(&self.real_server.warnings).cloned();
        of_host
            .chain(self.installer.warnings(&self.interfaces))
            .chain(self.strays.warnings(&self.interfaces, |vip| self.installer.is_served(vip)))
            .chain(self.announcer.verifier.warnings(&self.interfaces))
    }

    /// How many neighbors know that this node owns the VIP. `None`: it does not own it.
    #[must_use]
    pub(crate) fn acknowledged(&self, vip: VipId) -> Option<AckSummary> {
        self.announcer.verifier.acks.summary(vip)
    }

    /// Counters since the start, by name (see docs/reference/json.md). Those of dropped VRRP packets do not include what the
    /// engine has rejected.
    #[must_use]
    pub(crate) fn counters(&self) -> BTreeMap<String, u64> {
        let Executor { announcer: Announcer { verifier, unsent, .. }, installer, .. } = self;
        let counters = [
            ("fence_repairs", installer.fence.repairs()),
            ("fence_failures", installer.fence.failures()),
            ("messages_oversize", self.oversize),
            ("connections_hung", self.finisher.connections.hung()),
            ("frames_unsent", *unsent),
            ("neighbors_asked", verifier.acks.counts.asked),
            ("neighbors_acked", verifier.acks.counts.acked),
            ("neighbors_silent", verifier.acks.counts.silent),
            ("neighbors_left_out", verifier.acks.counts.left_out),
            ("neighbors_answers_dropped", verifier.dropped()),
        ];
        let mut all = self.interfaces.adverts.counters();
        all.extend(counters.map(|(name, count)| (name.to_owned(), count)));
        all
    }

    /// Performs an action that has no result.
    fn perform_now(&mut self, action: Action) {
        let Executor { interfaces, installer, finisher, announcer, .. } = self;
        match action {
            Action::Send { to, message } => {
                let is_bulk = matches!(message, Message::Connections(_));
                match self.lists.pack(to, message) {
                    Ok(Parcel::Stream(bytes)) if is_bulk => drop(self.transport.stream_in_bulk(to, bytes)),
                    Ok(Parcel::Datagram(bytes)) => drop(self.transport.datagram(to, bytes)),
                    Ok(Parcel::Stream(bytes)) => drop(self.transport.stream_to(to, bytes)),
                    Err(_) => self.oversize += 1,
                }
            }
            Action::Extend(ends) => installer.extend(&ends, interfaces),
            Action::ExtendAll(until) => installer.fence.extend_all(until),
            Action::Guard(vips) => installer.guard(&vips, interfaces),
            Action::Announce(vip) => {
                let _span = tracing::debug_span!("announce").entered();
                if let Some((vip, _)) = interfaces.vip_and_link(vip) {
                    announcer.announce(vip, interfaces, |_| true);
                }
            }
            Action::AnnounceAgain(vip) => {
                if let Some(vip) = interfaces.vip(vip) {
                    self.repeats.add(vip, interfaces);
                }
            }
            Action::Verify { vip, what } => announcer.verifier.acks.request(vip, what),
            Action::Probe(vip) => {
                if let Some((vip, _)) = interfaces.vip_and_link(vip) {
                    announcer.probe(vip, interfaces);
                }
            }
            Action::ProbeHost(vip, mac) => announcer.probe_host(vip, mac, interfaces),
            Action::TryVip { vip, sockets, mut members, open, instead } => {
                // With two networks, it is usually the second address that is on the VIP's one.
                let second = self.transport.second_addresses().borrow().clone();
                let more = members.iter().filter_map(|(node, _)| Some((*node, (*second.get(node)?)?.ip())));
                members.extend(more.collect::<Vec<_>>());
                self.tester.try_vip(VipTest { vip, sockets, members, open, instead }, interfaces);
            }
            Action::ProbePorts(vip, ports) => self.tester.probe_ports(vip, &ports, interfaces),
            Action::TestPorts { from, targets } => self.tester.test_ports(from, targets, interfaces),
            Action::WatchClients { vip, sockets, nodes } => self.clients.watch(vip, &sockets, nodes),
            Action::Record(change) => (self.work)(Work::Record(change)),
            Action::CallCloud { vip, call } => self.clouds.call(vip, call),
            Action::ProbeNeighbors(vip) => self.prober.probe_neighbors(vip, interfaces),
            Action::ProbeGateway => self.prober.probe_gateway(interfaces),
            Action::Vrrp { vip, priority } => announcer.advertise(vip, priority, interfaces),
            Action::Publish(record) => (self.work)(Work::Publish(record)),
            Action::ProposeVoters(set) => (self.work)(Work::ProposeVoters(Some(set))),
            Action::WithdrawVoters => (self.work)(Work::ProposeVoters(None)),
            Action::SendDocument(to) => (self.work)(Work::SendDocument(to)),
            Action::Dismiss(nodes) => {
                self.lists.forget(&nodes);
                for node in &nodes {
                    announcer.verifier.set_member(*node, &[]);
                }
                (self.work)(Work::Dismiss(nodes));
            }
            Action::SaveState(state) => (self.work)(Work::SaveState(state)),
            Action::PublishSites(report) => (self.work)(Work::PublishSites(report)),
            Action::ReadSockets => (self.work)(Work::ReadSockets),
            Action::StorePorts(ports) => (self.work)(Work::StorePorts(ports)),
            Action::StoreMoves(moves) => (self.work)(Work::StoreMoves(moves)),
            Action::StoreTerm(ceiling) => (self.work)(Work::StoreTerm(ceiling)),
            Action::Notify(change) => (self.work)(Work::Notify(change)),
            Action::Log(event) => {
                match event.warning {
                    true => tracing::warn!("{}", event.text),
                    false => tracing::info!("{}", event.text),
                }
                (self.work)(Work::Note(event));
            }
            Action::ResetStale { vip, which } => finisher.connections.send(Command::ResetStale(vip, which)),
            Action::ShareConnections(vip) => {
                finisher
                    .connections
                    .send(Command::Share(vip, installer.addresses_of(vip).into_iter().collect()));
            }
            Action::StoreConnections { owner, connections } => {
                self.prober.note_clients(&connections, interfaces);
                finisher.store(owner, connections, interfaces);
            }
            Action::ResetClients(vip) => {
                finisher.connections.send(Command::ResetClients(vip));
            }
            Action::Balance { vip, servers, draining } => {
                announcer
                    .verifier
                    .real_servers
                    .insert(vip, servers.iter().map(|node| node.address).collect());
                self.real_server.balance(vip, servers, draining);
                finisher.connections.set_balanced(true, self.real_server.spared(interfaces));
            }
            Action::Drain(vip) => finisher.drain(vip, interfaces),
            Action::ListConnections(vip) => {
                finisher.connections.send(Command::List(vip));
            }
            Action::Forward { to, connections } => {
                announcer.verifier.acks.leave_out(connections.vip, &connections.next_hops);
                finisher.forward(to, connections, interfaces);
            }
            Action::ForwardHttp3(message) => finisher.http3.forward(&message, interfaces),
            Action::StopForwarding { vip, to } => finisher.connections.send(Command::StopForwarding(vip, to)),
            // `perform` handles these, and the core thread ends after `Exit`.
            Action::Install { .. }
            | Action::Remove(_)
            | Action::Quiesce(_)
            | Action::AwaitConnections(_)
            | Action::AwaitHttp3(_)
            | Action::HoldResets { .. }
            | Action::FinishKept { .. }
            | Action::CopyPackets { .. }
            | Action::Finish { .. }
            | Action::ExtendFinish(_)
            | Action::ResetConnections { .. }
            | Action::EndFinish(_)
            | Action::Exit => {}
        }
    }

    /// Adds or renews the addresses of these VIPs. Returns the results for the engine.
    async fn install(&mut self, installs: &[InstallRequest]) -> Input {
        let Executor { interfaces, installer, finisher, announcer, .. } = self;
        for install in installs {
            finisher.cancel_move(install.vip);
        }
        Input::Installed(installer.install(installs, interfaces, announcer).await)
    }

    /// Records whether the host has an address that haclusterd has not added.
    fn host_address_changed(&mut self, (index, net): (u32, IpNet), there: bool) {
        if self.interfaces.host_addresses.set((index, net), there) {
            self.installer.subnets.changed = true;
            if there {
                self.installer.routing.note_address(net);
            }
            self.real_server.host_changed();
            self.changed_addresses.push((index, net.addr()));
            self.interfaces.has_changed = true;
        }
    }
}

/// A witness has no interface for any VIP.
fn may_own_vips(config: &Config) -> bool {
    config.all_vips().any(|vip| vip.interface.is_some())
}
