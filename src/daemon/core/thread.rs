//! The core thread. Its loop waits for a message or a deadline, passes it to the engine, and performs the engine's
//! actions. It never waits for a disk, a DNS name or another process.

use super::engine_config::engine_config;
use super::kernel_events::KernelEvents;
use super::lateness::Lateness;
use super::queues::{CommandResult, QueueReceiver, QueueSender, ToBackground, ToCore, Wait};
use super::resume;
use super::stalls::Stalls;
use crate::config::{Config, Vip};
use crate::daemon::core::executor::{Executor, Work};
use crate::daemon::error::DaemonError;
use crate::engine::owner::Owner;
use crate::engine::restart::SavedState;
use crate::engine::{self, Action, Engine, Input, SELF_LEASE};
use crate::io::balance::services::Services;
use crate::io::cluster::identity::Identity;
use crate::io::cluster::list_cache::Unread;
use crate::io::cluster::quic::{self, Transport};
use crate::io::cluster::unreadable::{Part, Unreadable};
use crate::io::fence::thread::FenceThread;
use crate::io::sys::clock::{self, Alarm};
use crate::io::sys::local;
use crate::io::sys::netlink::{Kernel, LOOPBACK};
use crate::io::sys::realtime;
use crate::io::vrrp::no_accept;
use crate::io::vrrp::virtual_macs::{self, VirtualMacs};
use haclusterd_journal::{Header, Recorder};
use haclusterd_proto::cluster::VoterSet;
use haclusterd_proto::control::{Mode, NodeCommand, Snapshot};
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::{VipId, codec};
use socket2::Socket;
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Interval at which sockets that could not be opened are tried again.
const SOCKET_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// After a step that has taken this long, its messages are sent before the next step begins.
const LONG_STEP: Duration = Duration::from_micros(300);
/// Before the transport closes, gossip gets this long to send this node's last record.
const FINAL_GOSSIP_TIME: Duration = Duration::from_millis(200);
/// Maximum time for [`Core::await_next_masters`].
const NEXT_MASTER_TIMEOUT: Duration = Duration::from_secs(5);
/// Enough for the messages of a switchover to leave the host. A peer that needs longer is lost anyway.
const TRANSPORT_CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

/// What the core thread needs to start.
pub(in crate::daemon) struct CoreArgs {
    pub config: Config,
    pub identity: Arc<Identity>,
    pub engine: engine::Config,
    /// The voter set by which this node acts.
    pub voters: VoterSet,
    /// What the previous incarnation left on this host.
    pub saved_state: Option<SavedState>,
    /// Path of the control socket.
    pub socket: PathBuf,
    pub state_dir: PathBuf,
    pub journal: Recorder,
    /// Sends messages to the core thread itself.
    pub sender: QueueSender<ToCore>,
    pub background: QueueSender<ToBackground>,
    pub unreadable: Arc<Unreadable>,
}

struct Core {
    alarm: Alarm,
    engine: Engine,
    journal: Recorder,
    executor: Executor,
    kernel_events: KernelEvents,
    services: Services,
    config: Config,
    sender: QueueSender<ToCore>,
    background: QueueSender<ToBackground>,
    /// Number of messages that could not be decoded.
    malformed: u64,
    unreadable: Arc<Unreadable>,
    /// Number of messages that referred to a list (see [`haclusterd_proto::packet`]) that this node does not have.
    unknown: u64,
    /// This thread has real-time priority.
    realtime: bool,
    /// The daemon's memory stays in RAM.
    resident: bool,
    lateness: Lateness,
    stalls: Stalls,
    /// The kernel has not renewed the fence for half a lease.
    fence_late: bool,
    /// The last [`ToBackground::Serving`].
    is_serving: bool,
    /// A new configuration that applies once removed VIPs are gone.
    next_config: Option<Config>,
    /// The commands that wait for the result of `standby`, each with the message for a success.
    standby_answers: Vec<(String, oneshot::Sender<Option<CommandResult>>)>,
    /// When the engine got its last input.
    decided_at: engine::time::Instant,
    /// The engine has ended.
    done: bool,
}

/// Runs the core thread. Sends the transport, or an error, through `ready` once it has started.
/// `end_sender` only gets a message if the thread ends as planned.
pub(in crate::daemon) fn run(
    args: CoreArgs,
    inbox: QueueReceiver<ToCore>,
    ready: oneshot::Sender<Result<Transport, DaemonError>>,
    end_sender: oneshot::Sender<()>,
) {
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return drop(ready.send(Err(error.into()))),
    };
    let packet_sockets = match runtime.block_on(open(args)) {
        Ok((core, transport)) => {
            let _ = ready.send(Ok(transport.clone()));
            let core = runtime.block_on(core.run(inbox));
            let _ = end_sender.send(());
            runtime.block_on(core.close(&transport))
        }
        Err(error) => return drop(ready.send(Err(error))),
    };
    drop(runtime);
    // The kernel takes about 10 ms for each, but can close them at the same time. The next incarnation has to wait for that.
    std::thread::scope(|scope| {
        for socket in packet_sockets {
            scope.spawn(move || drop(socket));
        }
    });
}

/// Starts everything that the core thread uses. Removes what earlier incarnations left in the kernel, except what is
/// resumed.
async fn open(args: CoreArgs) -> Result<(Core, Transport), DaemonError> {
    let CoreArgs { config, mut journal, sender, background, .. } = args;
    let realtime = config.node.realtime && realtime::raise();
    let resident = config.node.realtime && realtime::stay_resident();
    // First, because it binds the UDP port: a second daemon on this host must fail before it removes the first one's
    // addresses.
    let transport = start_transport(&config, &args.identity, &sender, &background)?;
    let (kernel_events, report) = KernelEvents::new();
    let kernel = Kernel::start(report).await?;
    let keep =
        resume::find(&config, args.saved_state.unwrap_or_default(), args.voters.stamp(), &kernel).await;
    // Routes and rules come first, so that no route points to an address that is gone.
    keep.remove_coexisting_routes(&config, &kernel).await;
    match kernel.sweep_routing(&keep.routing).await {
        Ok((0, 0)) => {}
        Ok((routes, rules)) => {
            tracing::warn!(
                "removed {routes} routes and {rules} rules that an earlier daemon process had left"
            );
        }
        Err(error) => {
            tracing::warn!("cannot remove the routes and rules of an earlier daemon process: {error}")
        }
    }
    let resumed = keep.addresses();
    let copies: Vec<_> =
        config.vips.iter().filter(|vip| !vip.balance.is_empty()).flat_map(|vip| vip.ips()).collect();
    let stays = |ifindex, addr| resumed.contains(&addr) || ifindex == LOOPBACK && copies.contains(&addr);
    for (_, net) in kernel.sweep(stays).await? {
        tracing::warn!("removed {net}, which an earlier daemon process had left");
    }
    // Removes the rules for `accept = false` of an earlier configuration. The executor adds those of the present one
    // once it knows the interfaces.
    let _ = no_accept::turn(&[]);
    virtual_macs::sweep(&keep.virtual_macs).await?;
    // Only now: until the old addresses are removed, the previous fence must guard them.
    let fence = FenceThread::start(&keep.fence_entries, &[config.cluster.timers.holder(), SELF_LEASE]);
    fence.add_extras(if resumed.is_empty() { Duration::ZERO } else { config.cluster.timers.lease * 2 });
    let has_fence = fence.missing().is_none();
    let (inputs, result_sender) = (sender.clone(), sender.clone());
    let (work, events) = (background.clone(), background.clone());
    let services = Services::new(
        &args.socket,
        Arc::new(move |event| events.send(ToBackground::Work(Work::Note(event)))),
    );
    let mut executor = Executor::new(
        &config,
        transport.clone(),
        kernel,
        fence,
        VirtualMacs::new(
            keep.virtual_macs,
            Arc::new(move |result| result_sender.send(ToCore::InterfaceResult(result))),
        ),
        Arc::new(move |input| match input {
            Input::Vrrp(_) => inputs.send_from_network(ToCore::Input(input)),
            _ => inputs.send_in_bulk(ToCore::Input(input)),
        }),
        Box::new(move |job| work.send(ToBackground::Work(job))),
    );
    executor.manage_arp_ignore(&args.state_dir);
    let engine = engine::Config { fenced: has_fence, ..args.engine };
    let header = Header::new(engine, Some(args.voters), keep.resume_state, clock::now());
    journal.begin(&header);
    let core = Core {
        alarm: Alarm::new()?,
        engine: header.engine(),
        journal,
        executor,
        kernel_events,
        services,
        config,
        sender,
        background,
        malformed: 0,
        unreadable: args.unreadable,
        unknown: 0,
        realtime,
        resident,
        lateness: Lateness::new(clock::now()),
        stalls: Stalls::new(clock::now()),
        fence_late: false,
        is_serving: true,
        next_config: None,
        standby_answers: Vec::new(),
        decided_at: clock::now(),
        done: false,
    };
    Ok((core, transport))
}

/// Binds the node's UDP port and passes on what arrives there.
fn start_transport(
    config: &Config,
    identity: &Arc<Identity>,
    sender: &QueueSender<ToCore>,
    background: &QueueSender<ToBackground>,
) -> Result<Transport, DaemonError> {
    let mut settings = quic::Settings::of(identity, config.node.listen)?;
    settings.second_bind = config.node.second_listen;
    settings.dscp = config.node.dscp;
    let (core, background) = (sender.clone(), background.clone());
    let message = |from, bytes| ToCore::Message { from, bytes, received_at: clock::now() };
    let events = move |event| match event {
        quic::Event::Up { node, role, addr } => {
            core.send(ToCore::Input(Input::Connected(node, role)));
            background.send_from_network(ToBackground::Greet(node, addr));
        }
        quic::Event::Level { node, level } => core.send(ToCore::Input(Input::Level(node, level))),
        quic::Event::Down { node, reason } => {
            tracing::debug!("connection to {} closed: {reason}", node.short())
        }
        quic::Event::Datagram { from, bytes } => core.send_from_network(message(from, bytes)),
        quic::Event::Stream { from, bytes, .. } if bytes.first() == Some(&codec::VERSION) => {
            core.send_from_network(message(from, bytes.into()));
        }
        // Gossip messages begin with another byte than the protocol version.
        quic::Event::Stream { from, addr, bytes } => {
            background.send_from_network(ToBackground::Stream { from, addr, bytes })
        }
        quic::Event::Conversation(it) => background.send_from_network(ToBackground::Conversation(it)),
        quic::Event::Stranger { bytes } => background.send_from_network(ToBackground::Stranger(bytes)),
        quic::Event::Join(connection) => background.send_from_network(ToBackground::Join(connection)),
        quic::Event::TooOld(nodes) => core.send(ToCore::Input(Input::TooOld(nodes))),
        quic::Event::Clone { addr } => core.send_from_network(ToCore::Input(Input::Clone(addr.to_string()))),
    };
    Ok(Transport::start(settings, Arc::new(events))?)
}

impl Core {
    /// Runs until the engine has ended.
    async fn run(mut self, mut inbox: QueueReceiver<ToCore>) -> Core {
        self.process_initial_kernel_events().await;
        if let Some(input) = self.executor.missing_interfaces() {
            self.process(ToCore::Input(input)).await;
        }
        // Only now, because resumed leases could end while the start waits for the disk.
        if self.resident {
            realtime::load_program();
        }
        let mut sockets_retried_at = clock::now();
        let mut last_step_at = sockets_retried_at;
        let watchdog_interval = sd_notify::watchdog_enabled().map(|limit| limit / 3);
        let mut watchdog_notified_at = clock::now();
        while !self.done {
            let deadline =
                self.engine.deadline(clock::now()).into_iter().chain(self.executor.deadline()).min();
            let message = tokio::select! {
                biased;
                // A waiting message may renew a lease. The engine does what is due after each one.
                Some(message) = inbox.recv() => message,
                () = self.alarm.ring(deadline) => ToCore::Input(Input::Deadline),
                Some(events) = self.kernel_events.next() => ToCore::Kernel(events),
            };
            let now = clock::now();
            // What was due before the last step was done in that step.
            if let Some(due) = deadline.map(|at| at.max(last_step_at)).filter(|due| *due <= now) {
                self.lateness.record(now.since(due), now);
            }
            if let ToCore::Message { received_at, .. } = message {
                self.lateness.record_wait(now.since(received_at));
            }
            last_step_at = now;
            if let Some(stall) = self.stalls.after_wait(deadline, &self.config.cluster.timers, now) {
                self.decide(stall).await;
            }
            self.process(message).await;
            // Not every message reaches the engine.
            if deadline.is_some_and(|due| due <= now) && self.decided_at < now && !self.done {
                self.decide(Input::Deadline).await;
            }
            if clock::now().since(now) >= LONG_STEP {
                // The transport runs on this thread too. It sends in the first turn, at whose end tokio finds the waiting
                // packets. It reads those in the second one.
                tokio::task::yield_now().await;
                tokio::task::yield_now().await;
            }
            if !self.executor.is_resetting()
                && let Some(config) = self.next_config.take()
            {
                self.reload(config).await;
            }
            if !self.standby_answers.is_empty()
                && let Some(result) = self.engine.standby_result()
            {
                for (text, answer) in self.standby_answers.drain(..) {
                    let _ = answer.send(Some(result.clone().map(|()| text)));
                }
            }
            if let Some(plan) = self.executor.new_plan() {
                self.services.follow(plan);
            }
            self.remove_strays();
            self.report_serving();
            self.executor.fence().poll(now);
            // Because of the adverts, this is checked several times per lease.
            let late = self.executor.fence().is_late(&self.config.cluster.timers, clock::now());
            if std::mem::replace(&mut self.fence_late, late) != late {
                self.decide(Input::FenceLate(late)).await;
            }
            if clock::now().since(sockets_retried_at) >= SOCKET_RETRY_INTERVAL {
                sockets_retried_at = clock::now();
                for input in self.executor.retry_sockets() {
                    self.decide(input).await;
                }
            }
            if watchdog_interval.is_some_and(|interval| clock::now().since(watchdog_notified_at) >= interval)
            {
                watchdog_notified_at = clock::now();
                let _ = sd_notify::notify(&[sd_notify::NotifyState::Watchdog]);
            }
        }

        if self.engine.is_stopping() {
            self.await_next_masters(&mut inbox).await;
        }
        self
    }

    /// After a stop, removes the strays of each virtual router for which another master soon sends an advert.
    /// Otherwise, both hosts would answer for an address that this one has borrowed.
    async fn await_next_masters(&mut self, inbox: &mut QueueReceiver<ToCore>) {
        let with_strays = self.executor.routers_with_strays();
        let mut routers = self.engine_config(&self.config).routers;
        routers.retain(|router| with_strays.contains(&router.vip));

        // A backup takes over within an interval, or with version 2 within a second.
        let Some(interval) = routers.iter().map(|router| router.settings.interval).max() else { return };
        let end = tokio::time::Instant::now() + (interval + Duration::from_secs(1)).min(NEXT_MASTER_TIMEOUT);

        while !routers.is_empty() && tokio::time::Instant::now() < end {
            let advert = match tokio::time::timeout_at(end, inbox.recv()).await {
                Ok(Some(ToCore::Input(Input::Vrrp(advert)))) => advert,
                Ok(Some(ToCore::Snapshot(answer))) => {
                    let _ = answer.send(self.snapshot());
                    continue;
                }
                Ok(Some(_)) => continue,
                Ok(None) | Err(_) => return,
            };

            let is_valid =
                routers.iter().any(|router| router.vip == advert.vip && router.validate(&advert).is_ok());
            // With unicast, a host may also send to itself.
            if is_valid && advert.priority != engine::vrrp::LEAVING && !self.executor.host_has(advert.source)
            {
                routers.retain(|router| router.vip != advert.vip);
                self.executor.remove_strays_now(advert.vip).await;
            }
        }
    }

    /// Tells the checks whether clients reach this host, if that has changed.
    fn report_serving(&mut self) {
        let is_serving = self.executor.is_serving();
        if std::mem::replace(&mut self.is_serving, is_serving) != is_serving {
            self.background.send(ToBackground::Serving(is_serving));
        }
    }

    /// Removes addresses that other programs have left on this host, if another host owns their VIP.
    fn remove_strays(&mut self) {
        let mut strays = self.executor.due_strays();
        if strays.is_empty() || self.engine.is_stopping() {
            return;
        }

        let now = clock::now();
        if self.config.routers.is_empty() {
            strays.retain(|stray| matches!(self.engine.owner(stray.vip, now), Owner::Peer(_)));
        } else {
            // Only a snapshot has the masters of virtual routers.
            let (snapshot, _) = self.engine.snapshot_and_problems(now);
            strays.retain(|stray| {
                snapshot.vips.iter().any(|vip| vip.id == stray.vip && vip.owner.is_some() && !vip.owned_here)
            });
        }
        self.executor.remove_strays(strays);
    }

    /// Ends the executor and the transport. Returns the packet sockets, for the caller to close.
    async fn close(mut self, transport: &Transport) -> Vec<Socket> {
        let restarts = !self.engine.is_stopping();
        if !restarts {
            // Gossip still has to send this node's last record.
            tokio::time::sleep(FINAL_GOSSIP_TIME).await;
            self.executor.remove_copies().await;
            self.services.stop().await;
        }
        // Only now: it takes the kernel tens of milliseconds, and the next incarnation waits for this one's last advert.
        let packet_sockets = self.executor.close();
        if !restarts {
            transport.close(TRANSPORT_CLOSE_TIMEOUT).await;
        }
        packet_sockets
    }

    /// Processes what the kernel has reported about interfaces and addresses so far. This must happen before the
    /// engine's first decision: otherwise, it would give up a resumed VIP because its interface seems to be missing.
    async fn process_initial_kernel_events(&mut self) {
        let inputs = self.executor.kernel_events(self.kernel_events.take());
        // Also without any event: the first plan for the services needs the engine's decisions.
        for input in inputs.into_iter().chain([Input::Deadline]) {
            self.decide(input).await;
        }
    }

    async fn process(&mut self, message: ToCore) {
        match message {
            ToCore::Input(input) => self.decide(input).await,
            ToCore::Message { from, bytes, .. } => match self.executor.read(from, &bytes) {
                Ok(message) => self.decide(Input::Message { from, message }).await,
                Err(Unread::Unknown) => self.unknown += 1,
                Err(Unread::Malformed(_)) => {
                    self.malformed += 1;
                    self.unreadable.note(from, Part::Messages);
                }
            },
            ToCore::Kernel(events) => {
                let began = clock::thread_time();
                let inputs = self.executor.kernel_events(events);
                self.kernel_events.pause_after(clock::thread_time().saturating_sub(began));
                for input in inputs {
                    self.decide(input).await;
                }
                self.executor.update_routing().await;
            }
            ToCore::InterfaceResult(result) => {
                if let Some(input) = self.executor.mac_interface_ready(result).await {
                    self.decide(input).await;
                }
            }
            ToCore::Http3Ports(ports) => self.executor.set_http3_ports(ports),
            ToCore::HttpSockets(sockets) => self.executor.set_http_sockets(sockets),
            ToCore::Snapshot(answer) => drop(answer.send(self.snapshot())),
            ToCore::Ranking(vip, answer) => drop(answer.send(self.engine.ranking(&vip, clock::now()))),
            ToCore::Instances(answer) => drop(answer.send(self.engine.instance_reports(clock::now()))),
            ToCore::Voters(request, answer) => {
                let result = self.engine.validate_voter_request(&request, clock::now()).map(|(_, text)| text);
                self.answer_and_apply(result, answer, Input::ChangeVoters(request)).await;
            }
            ToCore::NodeCommand(command, wait, answer) => {
                let now = clock::now();
                match self.engine.validate_command(&command, now) {
                    _ if self.must_wait(&command, wait, now) => drop(answer.send(None)),
                    Ok(text) if matches!(command, NodeCommand::Standby { on: true, .. }) => {
                        self.decide(Input::NodeCommand(command)).await;
                        self.standby_answers.push((text, answer));
                    }
                    result => self.answer_and_apply(result, answer, Input::NodeCommand(command)).await,
                }
            }
            ToCore::OtherMayServe(answer) => {
                let _ = answer.send(self.engine.other_voter_may_serve(clock::now()));
            }
            ToCore::Sites(answer) => drop(answer.send(self.engine.sites())),
            ToCore::IsCopy(answer) => drop(answer.send(self.engine.is_copy(clock::now()))),
            ToCore::Forecast(down, answer) => drop(answer.send(self.engine.forecast(&down, clock::now()))),
            ToCore::Reload(config) => {
                self.next_config = None;
                self.reload(*config).await;
            }
        }
    }

    /// Scripts give their next command sooner than the nodes are ready for it. After the wait, it is refused with its reason.
    fn must_wait(&self, command: &NodeCommand, wait: Wait, now: engine::time::Instant) -> bool {
        self.engine.is_premature(command, now)
            && tokio::time::Instant::now() < wait.end(self.engine.max_command_wait())
    }

    /// Answers the operator, then passes the command to the engine if it was accepted.
    async fn answer_and_apply(
        &mut self,
        result: CommandResult,
        answer: oneshot::Sender<impl From<CommandResult>>,
        input: Input,
    ) {
        let accepted = result.is_ok();
        let _ = answer.send(result.into());
        if accepted {
            self.decide(input).await;
        }
    }

    /// Passes the input to the engine and performs its actions, which can lead to more inputs.
    async fn decide(&mut self, input: Input) {
        let mut todo = VecDeque::from([input]);
        while let Some(input) = todo.pop_front() {
            let now = clock::now();
            self.decided_at = now;
            self.journal.input(now, &input);
            if let Input::Member(record) = &input {
                self.executor.note_member(record);
            }
            let actions = tracing::debug_span!("decide").in_scope(|| self.engine.handle(input, now));
            self.journal.actions(&actions);
            self.done |= actions.contains(&Action::Exit);
            todo.extend(self.executor.perform(actions).await);
            if todo.is_empty() {
                todo.extend(self.executor.complete().await);
            }
            if let Some(stall) =
                self.stalls.after_work(&self.config.cluster.timers, clock::now()).filter(|_| !self.done)
            {
                todo.push_front(stall);
            }
        }
        self.executor.verify();
    }

    fn engine_config(&self, config: &Config) -> engine::Config {
        let record = self.engine.record();
        let mut engine = engine_config(
            config,
            &self.executor.networks(),
            (self.engine.cluster(), record.node),
            record.incarnation,
            record.generation,
        );
        engine.fenced = self.executor.fence().missing().is_none();
        engine
    }

    /// Applies a new configuration. Ignored while the daemon stops.
    async fn reload(&mut self, config: Config) {
        if self.engine.is_stopping() {
            return;
        }
        let engine = self.engine_config(&config);
        let (continued, moved) = self.continued_routers(&config, &engine);
        // The addresses of all others whose interface or addresses have changed are removed before the new configuration
        // applies.
        let new_vips: BTreeMap<VipId, _> = config.all_vips().map(|vip| (vip.id, vip)).collect();
        let mut displaced = Vec::new();
        for old in self.config.all_vips().filter(|old| !continued.contains_key(&old.id)) {
            let reason = match new_vips.get(&old.id) {
                Some(new) if place(new) == place(old) => continue,
                Some(_) => "its interface or addresses changed in the configuration",
                // Its group must not notice the end of a virtual router whose addresses belong to a VIP.
                None if self.config.routers.iter().any(|it| {
                    it.vip.id == old.id && it.part_of.is_some_and(|vip| new_vips.contains_key(&vip))
                }) =>
                {
                    continue;
                }
                None => "it is no longer in the configuration",
            };
            displaced.push((old.id, reason.to_owned()));
        }
        if !displaced.is_empty() {
            self.decide(Input::Displaced(displaced)).await;
        }
        // With the new configuration, the engine no longer knows the VIPs that still wait for that.
        if self.executor.is_resetting() {
            self.next_config = Some(config);
            return;
        }
        // Only now: the hooks need the old configuration for the end of the displaced VIPs.
        self.background.send(ToBackground::Work(Work::ReconfigureHooks(Box::new(config.clone()))));
        // First, because the engine may add addresses at once.
        self.executor.reconfigure(&config, continued, &moved).await;
        self.decide(Input::Reconfigure(Box::new(engine))).await;
        self.config = config;
        for input in self.executor.all_interface_states() {
            self.decide(input).await;
        }
    }

    /// The old and new IDs of the virtual routers that stay master with this configuration, and the old IDs of those whose addresses the
    /// executor must move.
    fn continued_routers(
        &self,
        config: &Config,
        engine: &engine::Config,
    ) -> (BTreeMap<VipId, VipId>, Vec<VipId>) {
        let router = |config: &Config, id| config.routers.iter().find(|router| router.vip.id == id).cloned();
        let (mut continued, mut moved) = (BTreeMap::new(), Vec::new());
        for (old_id, new_id) in self.engine.continued_routers(engine) {
            let both = router(&self.config, old_id).zip(router(config, new_id));
            let Some((old, new)) = both.filter(|(old, new)| old.can_continue_as(new)) else { continue };
            continued.insert(old_id, new_id);
            if !old.keeps_addresses(&new) {
                moved.push(old_id);
            }
        }
        (continued, moved)
    }

    /// The engine's snapshot, completed with what only this thread knows.
    fn snapshot(&self) -> (Snapshot, Vec<Problem>) {
        let (mut snapshot, mut problems) = self.engine.snapshot_and_problems(clock::now());
        let configs: BTreeMap<_, _> = self.config.all_vips().map(|config| (config.id, config)).collect();
        for vip in &mut snapshot.vips {
            let Some(config) = configs.get(&vip.id) else { continue };
            vip.addresses = config.all().map(|address| address.net).collect();
            vip.interface = config.address_interface().unwrap_or_default().to_owned();
            vip.other_interfaces = config.all().filter_map(|address| address.interface.clone()).collect();
            vip.other_interfaces.dedup();
            if let Some(result) = self.executor.acknowledged(config.id) {
                vip.neighbors_asked = Some(result.asked);
                vip.neighbors_acked = Some(result.acked);
                vip.neighbors_silent = result.silent.iter().map(ToString::to_string).collect();
            }
        }
        let fence_fault = self.executor.fence().fault();
        snapshot.cluster.fence = fence_fault.is_none();
        if let Some(reason) = &fence_fault
            && self.config.all_vips().next().is_some()
        {
            problems.push(ProblemKind::NoFence { why: reason }.into());
        }
        let status = self.services.status();
        snapshot.services = status.services.clone();
        problems.extend(self.executor.warnings().chain(status.warnings.iter().cloned()));
        problems.extend(local::missing_addresses_by(&self.config.node, |ip| self.executor.host_has(ip)));
        if snapshot.hears_nobody()
            && let Some(interface) = &local::lost_link(&self.config.node)
        {
            problems.push(ProblemKind::NoCarrier { node: &self.config.node.name, interface }.into());
        }
        if self.config.later.is_some() {
            problems.push(ProblemKind::TimersWait.into());
        }
        // Virtual routers have no lease.
        if self.engine.mode() != Mode::TwoNode && self.config.later.is_none() && !self.config.vips.is_empty()
        {
            problems.extend(self.stalls.warning(&self.config, clock::now()));
        }
        let late = self.lateness.p999().unwrap_or_default();
        let limit = self.config.cluster.timers.lateness();
        if late > limit {
            let overload = super::lateness::overload_message(late, limit, self.realtime);
            problems.push(ProblemKind::Overloaded { why: &overload }.into());
        }
        let counters = [
            ("core_queue_dropped", self.sender.dropped()),
            ("background_queue_dropped", self.background.dropped()),
            ("journal_dropped", self.journal.dropped()),
            ("messages_malformed", self.malformed),
            ("messages_unknown_list", self.unknown),
            ("core_realtime", u64::from(self.realtime)),
            ("core_resident", u64::from(self.resident)),
            ("core_late_p999_us", micros(late)),
            ("core_late_max_us", micros(self.lateness.max())),
        ];
        snapshot.counters.extend(counters.map(|(name, count)| (name.to_owned(), count)));
        // The engine also counts dropped VRRP packets.
        for (name, count) in self.executor.counters() {
            *snapshot.counters.entry(name).or_default() += count;
        }
        (snapshot, problems)
    }
}

/// What decides where the VIP's addresses are on this host.
fn place(vip: &Vip) -> impl PartialEq {
    (&vip.interface, &vip.virtual_mac, &vip.addresses, &vip.excluded)
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}
