//! Carries out the engine's actions. The kernel's answers are the engine's next inputs.
//!
//! - [`Interfaces`] keeps track of interfaces, packet sockets and the host's own addresses.
//! - [`Installer`] adds, renews and removes the addresses of VIPs, with their fence entries and routes.
//! - [`Announcer`] sends packets about VIPs.
//! - [`Clouds`] calls the APIs of clouds.
//! - [`RealServer`] lets this host serve connections that an owner balances.
//!
//! The core thread waits for calls to the kernel: they take some hundred microseconds, and stay in order without a
//! queue. Everything that can take longer, for example writing files, is sent to the background thread as [`Work`].

mod announcer;
mod batch;
mod installer;
mod interfaces;
mod loopback_arp;
mod reach;
mod real_server;
mod routing;
mod subnets;
mod verify;
mod virtual_mac;

pub use routing::routing_entries_of;
pub use virtual_mac::interface_request;

use self::announcer::Announcer;
use self::batch::Batch;
use self::installer::{InstallRequest, Installer};
use self::interfaces::{Interfaces, Link};
use self::reach::VipTester;
use self::real_server::RealServer;
use self::verify::Verifier;
use super::clock;
use super::cloud::Clouds;
use super::connections::{self, ConnectionThread};
use super::fence::no_accept;
use super::fence_thread::FenceThread;
use super::list_cache::{ListCache, Parcel, Unread};
use super::netlink::{self, Kernel};
use super::quic::Transport;
use super::services::Plan;
use super::virtual_macs::{InterfaceResult, VirtualMacs};
use crate::config::Config;
use crate::engine::acks::AckSummary;
use crate::engine::hooks::StateChange;
use crate::engine::restart::SavedState;
use crate::engine::{Action, Event, Input};
use haclusterd_proto::cluster::{Connections, Message, VoterSet};
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{NodeId, Term, VipId};
use ipnet::IpNet;
use socket2::Socket;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// If a decision has more actions than this, its log messages and hooks wait for [`Executor::complete`]. Those of a thousand VIPs would
/// delay their handover by some milliseconds.
const MANY_ACTIONS: usize = 256;

/// What the background thread must do.
#[derive(Debug)]
pub enum Work {
    /// Publish this record by gossip.
    Publish(Box<MemberRecord>),
    /// Propose that the next version of the cluster document has this voter set.
    ProposeVoters(VoterSet),
    /// Send this node the cluster document.
    SendDocument(NodeId),
    /// Refuse these nodes, which are no longer members.
    Dismiss(Vec<NodeId>),
    /// Store what the next incarnation needs to resume leases.
    SaveState(Box<SavedState>),
    /// Run the hooks for this change.
    Notify(Box<StateChange>),
    /// Record this event for `haclusterd events`.
    Note(Event),
}

/// Receives an input for the engine. It must not block.
pub type Inputs = Arc<dyn Fn(Input) + Send + Sync>;

/// Passes the engine's actions to the part that carries them out, and returns the inputs that result from them and from
/// events of the kernel.
pub struct Executor {
    interfaces: Interfaces,
    installer: Installer,
    announcer: Announcer,
    real_server: RealServer,
    tester: VipTester,
    clouds: Clouds,
    transport: Transport,
    lists: ListCache,
    /// Number of messages to other nodes that were too long to send.
    oversize: u64,
    /// See [`MANY_ACTIONS`].
    postponed: Vec<Action>,
    /// Sends work to the background thread.
    work: Box<dyn Fn(Work) + Send>,
}

impl std::fmt::Debug for Executor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Executor").field("vips", &self.interfaces.vips).finish_non_exhaustive()
    }
}

impl Executor {
    pub fn new(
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
        Executor {
            real_server,
            announcer: Announcer { verifier: Verifier::new(kernel.clone(), responses.clone()), unsent: 0 },
            clouds: Clouds::new(config, inputs.clone()),
            tester: VipTester::new(kernel.clone(), inputs.clone()),
            installer: Installer::new(kernel, fence, ConnectionThread::start(inputs.clone())),
            interfaces: Interfaces::new(config, virtual_macs, responses, inputs),
            transport,
            lists: ListCache::default(),
            oversize: 0,
            postponed: Vec::new(),
            work,
        }
    }

    /// Performs the engine's actions, and returns the inputs that result from them. Addresses are removed and added
    /// last, each with one request for all VIPs. Call [`Executor::complete`] once the engine has processed those inputs.
    pub async fn perform(&mut self, actions: Vec<Action>) -> Vec<Input> {
        let mut batch = Batch::default();
        let postpones = actions.len() > MANY_ACTIONS || !self.postponed.is_empty();
        for action in actions.into_iter().filter_map(|action| batch.add(action)) {
            match action {
                Action::Log(_) | Action::Notify(_) if postpones => self.postponed.push(action),
                _ => self.perform_now(action),
            }
        }
        let Batch {
            installs,
            mut removals,
            finishes,
            finish_end,
            mut ended,
            resets,
            mut reset_ends,
            quiesced,
            awaited,
        } = batch;
        if !quiesced.is_empty() {
            let addrs: Vec<_> = quiesced.iter().flat_map(|vip| self.installer.addresses_of(*vip)).collect();
            self.installer.fence.quiesce(&addrs);
        }
        self.installer.expect_connections(awaited.into_iter(), &self.interfaces);
        let mut inputs = Vec::new();
        if !resets.is_empty() {
            // Only addresses on the loopback interface may be left to the kernel.
            inputs.extend(self.installer.move_finished(&mut self.interfaces).await);
            let waiting = self.installer.reset_connections(&resets, &self.interfaces);
            let must_wait = |vip: &VipId| waiting.contains(vip);
            // The kernel soon removes the addresses with which this host finishes connections.
            ended.extract_if(.., |vip| must_wait(vip)).for_each(|vip| self.installer.forget(vip));
            let staying: Vec<VipId> = removals.extract_if(.., |vip| must_wait(vip)).collect();
            if !staying.is_empty() {
                reset_ends.retain(|(vip, _)| staying.contains(vip));
                self.installer.extend(&reset_ends, &mut self.interfaces);
                inputs.push(installer::still_resetting(staying));
            }
        }
        removals.extend(ended);
        if !removals.is_empty() {
            removals.iter().for_each(|vip| self.announcer.verifier.forget(*vip));
            let (removed, silenced) = self.installer.remove(&removals, &mut self.interfaces).await;
            inputs.push(Input::Removed(removed));
            if !silenced.is_empty() {
                inputs.push(Input::Silenced(silenced));
            }
        }
        if !finishes.is_empty() {
            finishes.iter().for_each(|(vip, _)| self.announcer.verifier.forget(*vip));
            inputs.extend(self.installer.finish(&finishes, &mut self.interfaces).await);
        }
        if let Some(until) = finish_end {
            self.installer.extend_finish(until, &self.interfaces).await;
        }
        if !installs.is_empty() {
            inputs.push(self.install(&installs).await);
        }
        self.installer.restore_arp();
        self.route_subnets().await;
        inputs
    }

    /// Completes what [`Executor::perform`] has begun and other nodes need not wait for. Returns the engine's inputs that result.
    pub async fn complete(&mut self) -> Vec<Input> {
        if !self.postponed.is_empty() {
            // The transport runs on this thread too, and must send the adverts first.
            tokio::task::yield_now().await;
            std::mem::take(&mut self.postponed).into_iter().for_each(|action| self.perform_now(action));
        }
        let mut inputs = Vec::new();
        if self.installer.is_move_due() {
            inputs = self.installer.move_finished(&mut self.interfaces).await;
        }
        self.route_subnets().await;
        inputs.extend(self.real_server.renew(&self.interfaces, &mut self.installer).await);
        inputs
    }

    /// The services that this host must run. `None`: nothing has changed since the last call.
    pub fn new_plan(&mut self) -> Option<Plan> {
        self.real_server.new_plan(&self.interfaces, &self.installer)
    }

    /// Removes the addresses that this host has as a real server.
    pub async fn remove_copies(&mut self) {
        let _ = self.installer.set_copies(BTreeSet::new()).await;
    }

    /// Decodes a message from another member.
    pub fn read(&mut self, from: NodeId, bytes: &[u8]) -> Result<Message, Unread> {
        self.lists.unpack(from, bytes)
    }

    /// Handles a new interface with a virtual MAC: sends the advert that waits for it, and adds the VIP's addresses.
    /// Returns the result for the engine. `None`: the VIP no longer needs the interface.
    pub async fn mac_interface_ready(&mut self, ready: InterfaceResult) -> Option<Input> {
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
        let request =
            InstallRequest { vip, until, slack: Duration::ZERO, term: Term::default(), awaits: false };
        Some(self.install(&[request]).await)
    }

    /// Handles an event of the kernel. Returns the engine's inputs that result from it. Afterwards, the caller must call
    /// [`Executor::route_subnets`].
    pub fn kernel_event(&mut self, event: netlink::Event) -> Vec<Input> {
        let Executor { interfaces, installer, announcer, .. } = self;
        match event {
            netlink::Event::Link { index, name, up, mac, enslaved } => {
                if interfaces.link_changed(&name, Link { index, up, mac, enslaved, neighbor: None }) {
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
                let macs = interfaces.update_macs(&installer.fence);
                interfaces.states_of(&name).into_iter().chain(macs).collect()
            }
            netlink::Event::LinkGone { index, name } => {
                interfaces.link_gone(&name, index);
                interfaces.states_of(&name)
            }
            netlink::Event::AddressGone { index, net } => {
                let mut inputs = self.host_address_changed((index, net), false);
                inputs.extend(self.installer.address_lost((index, net)).into_iter().map(Input::AddressLost));
                inputs.extend(self.interfaces.source_inputs(index));
                inputs
            }
            netlink::Event::AddressAdded { index, net, ours, tentative } => {
                let mut inputs = self.host_address_changed((index, net), !ours && !tentative);
                inputs.extend(self.interfaces.source_inputs(index));
                inputs
            }
        }
    }

    /// Adds and removes routes, so that this host has a route to the subnet of each VIP that it owns.
    pub async fn route_subnets(&mut self) {
        self.installer.route_subnets(&self.interfaces).await;
    }

    /// Asks the neighbors that the engine wants to ask now whether they know this node as the owner of a VIP.
    pub fn verify(&mut self) {
        self.announcer.verify(&self.interfaces);
    }

    /// Applies a new configuration. `continued`: the old and the new IDs of virtual routers that stay master. `moved`: those whose
    /// addresses get another interface, label or MAC address. Before, the addresses of all other changed VIPs must be removed.
    /// Afterwards, the engine needs [`Executor::all_interface_states`].
    pub async fn reconfigure(&mut self, config: &Config, continued: BTreeMap<VipId, VipId>, moved: &[VipId]) {
        self.installer.withdraw(moved, &mut self.interfaces).await;
        self.interfaces.reconfigure(config);
        self.real_server.reconfigure(config);
        self.clouds.reconfigure(config);
        self.interfaces.operator_copies = self.real_server.configured_ports(&self.interfaces).addresses();
        self.installer.rename(continued);
        self.announcer.verifier.forget_other_addresses(&self.interfaces.vips);
        self.installer.subnets.changed = true;
    }

    /// Whether a VIP stays on this host until its connections are reset. That takes a second at most.
    #[must_use]
    pub fn is_resetting(&self) -> bool {
        self.installer.is_resetting()
    }

    /// Reports the states of all interfaces, for a new configuration.
    pub fn all_interface_states(&mut self) -> Vec<Input> {
        self.interfaces.all_states(&self.installer.fence)
    }

    /// Tries again to open sockets that could not be opened. Returns inputs that report the interfaces where this
    /// succeeded.
    pub fn retry_sockets(&mut self) -> Vec<Input> {
        self.interfaces.retry_sockets()
    }

    /// Ends the executor. If addresses are still installed, the fence stays: for the next incarnation, or until the
    /// kernel removes them. Returns the packet sockets, for the caller to close.
    pub fn close(self) -> Vec<Socket> {
        let packet_sockets = self.interfaces.packet_sockets();
        if self.installer.is_empty() {
            if self.interfaces.routers.iter().any(|router| !router.accept) {
                let _ = no_accept::turn(&[]);
            }
            self.installer.fence.remove();
            drop(self.installer.connections);
            connections::remove_table();
            self.interfaces.virtual_macs.close();
        }
        packet_sockets
    }

    #[must_use]
    pub fn fence(&self) -> &FenceThread {
        &self.installer.fence
    }

    /// Messages about routes and rules that the kernel has refused, and why this host cannot be a real server.
    pub fn warnings(&self) -> impl Iterator<Item = &String> {
        self.installer.routing.refused().chain(&self.real_server.warnings)
    }

    /// How many neighbors know that this node owns the VIP. `None`: it does not own it.
    #[must_use]
    pub fn acknowledged(&self, vip: VipId) -> Option<AckSummary> {
        self.announcer.verifier.acks.summary(vip)
    }

    /// Counters since the start, by name (see docs/json.md). Those of dropped VRRP packets do not include what the
    /// engine has rejected.
    #[must_use]
    pub fn counters(&self) -> BTreeMap<String, u64> {
        let Executor { announcer: Announcer { verifier, unsent }, installer, .. } = self;
        let counters = [
            ("fence_repairs", installer.fence.repairs()),
            ("fence_failures", installer.fence.failures()),
            ("messages_oversize", self.oversize),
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
        let Executor { interfaces, installer, announcer, .. } = self;
        match action {
            Action::Send { to, message } => match self.lists.pack(to, message) {
                Ok(Parcel::Datagram(bytes)) => drop(self.transport.datagram(to, bytes)),
                Ok(Parcel::Stream(bytes)) => drop(self.transport.stream_to(to, bytes)),
                Err(_) => self.oversize += 1,
            },
            Action::Extend(ends) => installer.extend(&ends, interfaces),
            Action::ExtendAll(until) => installer.fence.extend_all(until),
            Action::Guard(vips) => {
                let now = clock::now();
                let known = vips.iter().filter_map(|vip| interfaces.vip_and_link(*vip));
                let fence_entries =
                    known.flat_map(|(vip, _)| interfaces.fence_entries_of(vip, now)).collect();
                let present = interfaces.host_addresses.iter().map(|(_, net)| net.addr()).collect();
                installer.fence.guard(fence_entries, present);
            }
            Action::Announce(vip) => {
                let _span = tracing::debug_span!("announce").entered();
                if let Some((vip, _)) = interfaces.vip_and_link(vip) {
                    announcer.announce(vip, interfaces, |_| true);
                }
            }
            Action::Verify { vip, what } => announcer.verifier.request(vip, what),
            Action::Probe(vip) => {
                if let Some((vip, _)) = interfaces.vip_and_link(vip) {
                    announcer.probe(vip, interfaces);
                }
            }
            Action::TryVip { vip, sockets, members } => {
                self.tester.try_vip(vip, &sockets, members, interfaces);
            }
            Action::CallCloud { vip, call } => self.clouds.call(vip, call),
            Action::ProbeGateway => announcer.probe_gateway(interfaces),
            Action::Vrrp { vip, priority } => announcer.advertise(vip, priority, interfaces),
            Action::Publish(record) => (self.work)(Work::Publish(record)),
            Action::ProposeVoters(set) => (self.work)(Work::ProposeVoters(set)),
            Action::SendDocument(to) => (self.work)(Work::SendDocument(to)),
            Action::Dismiss(nodes) => {
                self.lists.forget(&nodes);
                (self.work)(Work::Dismiss(nodes));
            }
            Action::SaveState(state) => (self.work)(Work::SaveState(state)),
            Action::Notify(change) => (self.work)(Work::Notify(change)),
            Action::Log(event) => {
                match event.warning {
                    true => tracing::warn!("{}", event.text),
                    false => tracing::info!("{}", event.text),
                }
                (self.work)(Work::Note(event));
            }
            Action::ShareConnections(vip) => {
                installer.connections.share(vip, installer.addresses_of(vip).into_iter().collect());
            }
            Action::StoreConnections { owner, connections } => {
                installer.connections.store(owner, only_of_vip(connections, interfaces));
            }
            Action::ResetClients(vip) => installer.connections.reset_clients(vip),
            Action::Balance { vip, servers, draining } => {
                announcer
                    .verifier
                    .real_servers
                    .insert(vip, servers.iter().map(|node| node.address).collect());
                self.real_server.balance(vip, servers, draining);
                installer.connections.set_balanced(true, self.real_server.spared(interfaces));
            }
            Action::Drain(id) => {
                if let Some(vip) = interfaces.vip(id) {
                    installer.connections.drain(
                        id,
                        vip.ips().collect(),
                        interfaces.next_hops(vip).unwrap_or_default(),
                    );
                }
            }
            Action::ListConnections(vip) => installer.connections.list(vip),
            Action::Forward { to, connections } => {
                announcer.verifier.acks.leave_out(connections.vip, &connections.next_hops);
                if let Some((_, link)) = interfaces.vip_and_link(connections.vip) {
                    installer.connections.forward(to, link.index, only_of_vip(connections, interfaces));
                }
            }
            Action::StopForwarding { vip, to } => installer.connections.stop_forwarding(vip, to),
            // `perform` handles these, and the core thread ends after `Exit`.
            Action::Install { .. }
            | Action::Remove(_)
            | Action::Quiesce(_)
            | Action::AwaitConnections(_)
            | Action::Finish { .. }
            | Action::ExtendFinish(_)
            | Action::ResetConnections { .. }
            | Action::EndFinish(_)
            | Action::Exit => {}
        }
    }

    /// Adds or renews the addresses of these VIPs. Returns the results for the engine.
    async fn install(&mut self, installs: &[InstallRequest]) -> Input {
        let Executor { interfaces, installer, announcer, .. } = self;
        Input::Installed(installer.install(installs, interfaces, announcer).await)
    }

    /// Records whether the host has an address that haclusterd has not added. Returns the engine's inputs that result.
    fn host_address_changed(&mut self, address: (u32, IpNet), there: bool) -> Vec<Input> {
        if !self.interfaces.host_address_changed(address, there) {
            return Vec::new();
        }
        self.installer.subnets.changed = true;
        self.real_server.host_changed();
        let copies = self.real_server.configured_ports(&self.interfaces).addresses();
        let mut changed = &copies ^ &self.interfaces.operator_copies;
        changed.insert(address.1.addr());
        self.interfaces.operator_copies = copies;
        let mut inputs: Vec<Input> =
            changed.into_iter().flat_map(|addr| self.interfaces.unmanaged_address_inputs(addr)).collect();
        inputs.extend(self.interfaces.update_macs(&self.installer.fence));
        inputs
    }
}

/// Removes connections to other addresses from a node's report, so that no node can redirect this host's own connections.
fn only_of_vip(mut report: Connections, interfaces: &Interfaces) -> Connections {
    let vip = interfaces.vip(report.vip);
    let addrs: BTreeSet<_> = vip.into_iter().flat_map(|vip| vip.ips()).collect();
    report.open.retain(|connection| addrs.contains(&connection.server.ip()));
    report
}
