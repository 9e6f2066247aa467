//! The background thread: everything that may be slow. It runs gossip, checks, hooks, the control socket and joins,
//! handles signals, and reads and writes files.
//!
//! `Background` passes events, and `ControlApi` passes requests, to parts with private fields, such as
//! `Reloader`, `ActiveConfig`, `Reports`, `Status` and `Alerts`. No part names these two. The parts share
//! only the `Handles`.

use super::cluster::cluster_document::ClusterDocument;
use super::cluster::directory::Directory;
use super::cluster::own_address::OwnAddress;
use super::cluster::{joins, remote, reunion, tokens};
use super::control::api::{Change, ChangeSender, ControlApi};
use super::control::handover;
use super::control::new_key::NewKeys;
use super::core::executor::Work;
use super::core::queues::{CommandResult, QueueReceiver, QueueSender, ToBackground, ToCore};
use super::error::DaemonError;
use super::files::SharedFiles;
use super::handles::Handles;
use super::keepalived::dumps::Dumps;
use super::keepalived::{AS_KEEPALIVED, migration};
use super::options::{End, Options};
use super::report::alerts::{Alerts, Receivers};
use super::report::command_log::CommandLog;
use super::report::owners::{self, Owners};
use super::report::reports::{self, Reports};
use super::report::site_exchange;
use super::report::status::Status;
use super::settings::active_config::ActiveConfig;
use super::settings::reload::Reloader;
use super::settings::{requests, versions};
use super::start::{Files, Start};
use super::state_writer::StateWriter;
use super::workers::Workers;
use crate::config::Source;
use crate::engine::hooks::{HookState, StateChange};
use crate::engine::terms::StoredTerm;
use crate::engine::time::Timers;
use crate::engine::{Input, membership};
use crate::io::api::control;
use crate::io::api::events::Events;
use crate::io::cluster::gossip::{self, Gossip};
use crate::io::cluster::join::JoinServer;
use crate::io::cluster::quic::Transport;
use crate::io::cluster::{saved_state, state};
use crate::io::hooks::{Hooks, setup};
use crate::io::sys::signals::{DaemonSignal, Signals};
use crate::io::sys::{clock, systemd};
use futures::FutureExt;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{NodeId, Priority, Role};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;

/// Interval at which the daemon reads its file and nginx's sockets, and retries the parts of the settings that the host lacks.
const SOCKETS_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which a daemon with a keepalived.conf takes the next step of `haclusterd migrate`.
const MIGRATION_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a node asks another one whether it has a newer cluster document.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which a node repeats its report.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// Interval of gossip's rounds, which only repeat what was lost.
const GOSSIP_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of gossip messages that wait. Each can have 64 KiB. chitchat repeats what is lost.
const GOSSIP_QUEUE: usize = 64;
/// How long final messages get to reach their receiver: the answer to `haclusterd leave`, and the cluster
/// document that tells a node of its removal.
const FINAL_MESSAGE_TIME: Duration = Duration::from_millis(200);

/// The loop of the background thread. It passes each event to the parts that handle it.
struct Background {
    options: Options,
    /// The number of this start of the daemon.
    generation: u64,
    node: Arc<Handles>,
    gossip: Arc<Gossip>,
    /// Gossip messages from other members.
    gossip_sender: mpsc::Sender<(NodeId, SocketAddr, Vec<u8>)>,
    joins: Arc<JoinServer>,
    active: ActiveConfig,
    reloader: Reloader,
    new_keys: NewKeys,
    reports: Arc<Reports>,
    owners: Arc<Owners>,
    status: Arc<Status>,
    files: Arc<SharedFiles>,
    dumps: Dumps,
    control_api: Arc<ControlApi>,
    /// Changes of the configuration that operators request.
    changes: mpsc::Receiver<(Change, oneshot::Sender<CommandResult>)>,
    change_sender: ChangeSender,
    /// Wakes the task that reports problems and sends alerts.
    wake_watch: Arc<Notify>,
    /// How the core thread was asked to end. `None`: it was not, or by `haclusterd leave`.
    ending: Option<End>,
}

/// How the background thread communicates with the core thread, and the daemon's signals.
pub(super) struct CoreHandle {
    pub core: QueueSender<ToCore>,
    pub work: QueueReceiver<ToBackground>,
    /// Resolves when the core thread has ended.
    pub ended: oneshot::Receiver<()>,
    pub signals: Signals,
}

/// Runs the background thread until the core thread has ended.
pub(super) async fn run(
    start: Start,
    transport: Transport,
    handle: CoreHandle,
    server: control::Server,
) -> Result<End, DaemonError> {
    let CoreHandle { core, work, ended: core_end, signals } = handle;
    // Becomes true once the core thread has ended. `haclusterd leave` waits for it.
    let (end_sender, end) = watch::channel(false);
    let (lease, earlier_lease) = (start.engine.timers.lease, start.engine.earlier_lease);
    let (background, mut tasks) = Background::open(start, transport, core, server, end).await?;
    if earlier_lease < lease {
        // A node without leases also starts if it cannot store this. It may get VIPs once its disk works.
        background.node.writer.store("the lease", move |dir| state::begin_lease(dir, lease).map(drop));
    }
    tasks.spawn(report_ready_after_lease(background.node.state_dir.clone(), lease, earlier_lease));
    let leaving = background.node.directory.leaving.clone();
    let end = background.serve(work, core_end, signals).await?;
    // This closes the control socket, so the command after `haclusterd leave` finds no daemon.
    tasks.shutdown().await;
    let _ = end_sender.send(true);
    if leaving.load(Ordering::Relaxed) {
        tokio::time::sleep(FINAL_MESSAGE_TIME).await;
    }
    Ok(end)
}

/// Starts gossip and the exchange of the cluster document.
async fn connect(
    start: &Start,
    transport: Transport,
    core: QueueSender<ToCore>,
    gossip_messages: mpsc::Receiver<(NodeId, SocketAddr, Vec<u8>)>,
) -> Result<(Arc<Handles>, Arc<Gossip>), DaemonError> {
    let directory = Arc::new(Directory::new(start, transport.clone()));
    let settings = gossip::Settings {
        me: start.identity.node,
        cluster: start.cluster.newest.document.cluster,
        advertise: start.config.node.listen,
        generation: start.engine.record.generation,
        interval: GOSSIP_INTERVAL,
        seeds: start.config.node.seeds.clone(),
        unreadable: start.unreadable.clone(),
    };
    let events = Arc::new(Events::open(&start.options.state_dir));
    for report in &start.reports {
        events.note(true, report);
    }
    let known_starts = directory.clone();
    let document = ClusterDocument::start(
        start,
        transport.clone(),
        events.clone(),
        Box::new(move |node, generation, last| known_starts.has_other_start(node, generation, last)),
    );
    let (core_inputs, member_directory) = (core.clone(), directory.clone());
    let unreadable = start.unreadable.clone();
    let report = Arc::new(move |record: MemberRecord| {
        unreadable.record_arrived(record.node);
        member_directory.update(&record);
        // The engine does not need the key, and users attach journals of its inputs to bug reports.
        let record = MemberRecord { dial_key: [0; 16], ..record };
        core_inputs.send(ToCore::Input(Input::Member(Box::new(record))));
    });
    let keys = start.identity.clone();
    let outbox = Arc::new(transport.clone());
    let gossip = Arc::new(Gossip::start(settings, outbox, keys, gossip_messages, report).await?);
    let node = Handles {
        has_handed_over: false.into(),
        name: start.config.node.name.clone(),
        identity: start.identity.clone(),
        core,
        transport,
        gossip: Arc::downgrade(&gossip),
        directory,
        document,
        events,
        state_dir: start.options.state_dir.clone(),
        writer: StateWriter::start(start.options.state_dir.clone()),
    };
    Ok((Arc::new(node), gossip))
}

async fn serve_control_socket(server: control::Server, api: Arc<ControlApi>, commands: Arc<CommandLog>) {
    let answer = move |request| {
        let api = api.clone();
        async move { api.answer(request).await }.boxed()
    };
    let record = move |command| {
        let commands = commands.clone();
        async move { commands.record(command).await }.boxed()
    };
    server.run(Arc::new(answer), Arc::new(record)).await;
}

impl Background {
    /// Makes all parts. Returns the loop, and the tasks that run beside it.
    async fn open(
        start: Start,
        transport: Transport,
        core: QueueSender<ToCore>,
        server: control::Server,
        end: watch::Receiver<bool>,
    ) -> Result<(Background, JoinSet<()>), DaemonError> {
        let (gossip_sender, gossip_messages) = mpsc::channel(GOSSIP_QUEUE);
        let (node, gossip) = connect(&start, transport, core, gossip_messages).await?;
        let hooks = Hooks::start(&start.config, &node.state_dir);
        node.directory.update_connections();
        let commands = Arc::new(CommandLog::new(node.name.clone(), node.events.clone()));
        let reports = Arc::new(Reports::new(node.clone()));
        let owners = Arc::new(Owners::load(node.clone()));
        let receivers = Arc::<Receivers>::default();
        let status = Arc::new(Status::new(
            node.clone(),
            reports.clone(),
            hooks.counters(),
            commands.clone(),
            start.unreadable.clone(),
        ));
        let workers = Workers::start(&start.config, &node, hooks, status.clone(), &owners);
        let reloader = Reloader::new(node.clone(), &start);
        let new_keys = NewKeys::new(node.clone(), &start.cluster.newest.document);
        let (options, generation) = (start.options.clone(), start.engine.record.generation);
        let files = Arc::new(SharedFiles::new(node.clone(), status.clone(), reports.clone(), &start.config));
        let active = ActiveConfig::new(
            start,
            node.clone(),
            workers,
            reports.clone(),
            receivers.clone(),
            files.clone(),
        );
        let alerts = Alerts::new(node.clone(), receivers.clone(), reports.clone(), owners.clone());
        let (change_sender, changes) = mpsc::channel(1);
        let control_api = Arc::new(ControlApi::new(
            node.clone(),
            status.clone(),
            owners.clone(),
            receivers,
            files.clone(),
            change_sender.clone(),
            end,
        ));
        let (mut tasks, wake_watch) = (JoinSet::new(), Arc::<Notify>::default());
        tasks.spawn(super::report::watch::start(
            status.clone(),
            reports.clone(),
            owners.clone(),
            alerts,
            wake_watch.clone(),
        ));
        tasks.spawn(serve_control_socket(server, control_api.clone(), commands));
        tasks.spawn(files.clone().run());
        let background = Background {
            joins: joins::server(&node, active.offer()),
            dumps: Dumps::default(),
            ending: None,
            options,
            generation,
            node,
            gossip,
            gossip_sender,
            active,
            reloader,
            new_keys,
            reports,
            owners,
            status,
            files,
            control_api,
            changes,
            change_sender,
            wake_watch,
        };
        Ok((background, tasks))
    }

    /// Runs until the core thread has ended.
    async fn serve(
        mut self,
        mut work: QueueReceiver<ToBackground>,
        mut core_end: oneshot::Receiver<()>,
        mut signals: Signals,
    ) -> Result<End, DaemonError> {
        let mut comparison_tick = tokio::time::interval(COMPARISON_INTERVAL);
        let mut newest_document = self.node.document.watch();
        newest_document.mark_changed();
        let mut second_addresses = self.node.transport.second_addresses();
        second_addresses.mark_changed();
        let mut abstaining = self.node.document.abstaining.clone();
        let mut sockets_tick = tokio::time::interval(SOCKETS_INTERVAL);
        let check_changed = self.active.workers().check_changed();
        let mut report_tick = tokio::time::interval(REPORT_INTERVAL);
        let mut migration_tick = tokio::time::interval(MIGRATION_INTERVAL);
        let has_keepalived_conf = !matches!(self.active.reader().source, Source::Toml(_));
        let mut own_address = OwnAddress::new(self.active.config(), &self.options);
        let mut reunion = std::pin::pin!(reunion::run(self.node.clone()));
        loop {
            tokio::select! {
                _ = comparison_tick.tick() => {
                    self.compare_documents();
                    self.add_waiting_tokens();
                    self.new_keys.propose_waiting();
                }
                _ = report_tick.tick() => self.reports.send_to_all(),
                Ok(()) = newest_document.changed() => {
                    self.document_changed();
                    self.follow_migration().await;
                }
                _ = migration_tick.tick(), if has_keepalived_conf => self.follow_migration().await,
                Ok(()) = second_addresses.changed() => {
                    let named = second_addresses.borrow_and_update().clone();
                    self.node.directory.update_second_addresses(&named);
                }
                Ok(()) = abstaining.changed() => {
                    self.node.core.send(ToCore::Input(Input::Abstaining(abstaining.borrow().clone())));
                }
                () = &mut reunion, if self.ending.is_none() => {
                    tracing::warn!("the cluster had forgotten this node; it has joined again, and restarts");
                    self.start_again(Input::Shutdown { leave: false });
                }
                _ = sockets_tick.tick() => {
                    if self.ending.is_none() && own_address.follow(self.active.config(), &self.options) {
                        self.start_again(Input::Restart);
                    }
                    self.reloader.watch_file(&mut self.active);
                    self.reloader.propose_found_edit(&mut self.active).await;
                    self.active.retry_missing_parts();
                    let sites = self.active.workers().checks().nginx_sites();
                    self.reports.set_sites(&sites, self.active.config());
                    self.active.workers().report_ports();
                }
                () = check_changed.notified() => self.active.workers().report_ports(),
                Some(job) = work.recv() => self.perform(job),
                result = &mut core_end => {
                    result.map_err(|_| DaemonError::CoreEnded)?;
                    break;
                }
                signal = signals.next() => self.handle(signal).await,
                Some(decision) = self.reloader.decision() => self.reloader.finish(&mut self.active, decision).await,
                Some((change, answer)) = self.changes.recv() => self.change(change, answer).await,
            }
        }
        let end = self.end();
        // The core thread's last notifications.
        for job in work.take_local() {
            if matches!(job, ToBackground::Work(Work::Notify(_) | Work::ReconfigureHooks(_))) {
                self.perform(job);
            }
        }
        if self.owners.has_news() {
            self.owners.store();
        }
        if let Ok(gossip) = Arc::try_unwrap(self.gossip) {
            gossip.stop().await;
        }
        let config = self.active.stop().await;
        let _ = tokio::time::timeout(FINAL_MESSAGE_TIME, self.node.writer.flush()).await;
        if end == End::Stopped {
            setup::change(&config.setups, &[]);
        }
        Ok(end)
    }

    async fn change(&mut self, change: Change, answer: oneshot::Sender<CommandResult>) {
        if let Some(why) = self.refusal(&change) {
            return drop(answer.send(Err(why)));
        }

        let result = match change {
            Change::Reload(caution) => return self.reloader.reload(&mut self.active, caution, answer).await,
            Change::ShowConfig(tables) => return drop(tables.send(self.active.sources().tables())),
            Change::ApplySettings => return self.apply_own_change(answer),
            Change::ClearFailures => {
                self.active.workers().checks().clear_failures();
                self.files.clear_failures();
                Ok(String::new())
            }
            Change::ShowSettings => requests::show(&self.node, &self.active.checker()),
            Change::Priority(priority) => {
                self.reloader.set_priority(&mut self.active, Priority(priority)).await
            }
            Change::DryRun(request, caution) => {
                requests::dry_run(&self.node, &self.active.checker(), &request, caution).await
            }
            Change::EditSettings(request, caution) => {
                let (node, checker) = (self.node.clone(), self.active.checker());
                let changes = self.change_sender.clone();
                tokio::spawn(async move {
                    let version = node.document.newest().document.settings.version;
                    match requests::change(&node, checker, request, caution).await {
                        Ok(()) if node.document.newest().document.settings.version == version => {
                            versions::note_unchanged(&node).await;
                            let text =
                                format!("unchanged: version {version} of the cluster settings is in force");
                            let _ = answer.send(Ok(text));
                        }
                        Ok(()) => drop(changes.send((Change::ApplySettings, answer)).await),
                        Err(error) => drop(answer.send(Err(error))),
                    }
                });
                return;
            }
        };
        let _ = answer.send(result);
    }

    /// Why a keepalived.conf, here or on another member, rules the change out.
    fn refusal(&self, change: &Change) -> Option<String> {
        let is_own = self.active.config().is_keepalived_conf();
        let remedy = match change {
            Change::ShowConfig(_) if is_own => "to see its values, run `haclusterd import`",
            Change::Priority(_) if is_own => "change the priority in that file, and reload",
            Change::EditSettings(..) | Change::DryRun(..) if is_own => {
                "change that file, or get cluster settings with `haclusterd migrate --finish`"
            }
            Change::EditSettings(..) | Change::DryRun(..) if self.active.settings().is_none() => {
                return self.reports.file_kinds().refusal();
            }
            _ => return None,
        };
        Some(format!("this node runs a keepalived.conf; {remedy}"))
    }

    /// Applies the settings that an operator has changed on this node. Answers once they are stored.
    fn apply_own_change(&mut self, answer: oneshot::Sender<CommandResult>) {
        self.document_changed();
        self.active.apply_settings();
        let version = self.active.settings().map_or(0, |settings| settings.version);
        let alone = self.node.document.decided_alone().map_or_else(String::new, |text| format!("; {text}"));
        let text = format!("version {version} of the cluster settings is in force{alone}");
        let writer = self.node.writer.clone();
        tokio::spawn(async move {
            writer.flush().await;
            answer.send(Ok(text))
        });
    }

    async fn follow_migration(&mut self) {
        let is_ending = self.ending.is_some() || self.node.directory.leaving.load(Ordering::Relaxed);
        if !is_ending && migration::step(&self.options, &self.node, &self.status, &mut self.active).await {
            self.start_again(Input::Restart);
        }
    }

    /// Ends the engine with this input, and has the process start again.
    fn start_again(&mut self, end: Input) {
        self.ending = Some(End::Continued);
        self.node.core.send(ToCore::Input(end));
    }

    /// How the daemon ends, if it does now. A host that leaves the cluster of `haclusterd migrate` returns to VRRP.
    fn end(&self) -> End {
        let is_migrated = matches!(self.active.reader().source, Source::Migrated { .. });
        self.ending.unwrap_or(if is_migrated { End::Continued } else { End::Stopped })
    }

    fn notify(&mut self, change: Box<StateChange>) {
        // After an early handover, the hooks get `stop` before the signal says how the daemon ends.
        let has_handed_over = self.node.has_handed_over.load(Ordering::Relaxed);
        if change.part != HookState::Stop || has_handed_over || self.end() != End::Continued {
            self.active.workers().notify(change);
        }
    }

    async fn handle(&mut self, signal: DaemonSignal) {
        let is_keepalived = AS_KEEPALIVED.get().is_some();
        match signal {
            DaemonSignal::Reload => self.reloader.reload_and_log(&mut self.active).await,
            // systemd sends it both to stop and to restart the daemon. Scripts restart keepalived to cause a failover.
            DaemonSignal::Terminate if !is_keepalived => self.terminate().await,
            DaemonSignal::Terminate | DaemonSignal::Stop => self.stop(),
            _ if is_keepalived => {
                self.dumps.write(signal, self.active.config(), &self.node.core, &self.status).await
            }
            DaemonSignal::Restart => self.restart(),
            DaemonSignal::Data | DaemonSignal::Json | DaemonSignal::ClearStatistics => {}
        }
    }

    /// A restart that must wait for another unit, or that includes a proxy, hands the VIPs over, unless one
    /// of them would have no owner.
    async fn terminate(&mut self) {
        let awaited = match systemd::restart().await {
            None => return self.stop(),
            Some(systemd::Restart::AtOnce) => return self.restart(),
            Some(systemd::Restart::After(unit)) => unit,
        };

        if handover::has_vip_without_successor(&self.status).await {
            return self.restart();
        }

        tracing::info!("systemd also stops or starts {awaited}, so this restart hands the VIPs over");
        self.stop();
    }

    /// Ends the daemon so that its next incarnation can resume the leases. If that could not start, because the
    /// configuration or the state directory is invalid, the VIPs are handed over instead: otherwise they would have no owner until their
    /// leases expire.
    fn restart(&mut self) {
        match Files::read(&self.options.for_next_start()) {
            Ok(_) => {
                self.ending.get_or_insert(End::Restarted);
                self.node.core.send(ToCore::Input(Input::Restart));
            }
            Err(error) => {
                tracing::error!(
                    "cannot load the configuration or the state, so a restart would fail; handing the VIPs over \
                     instead:\n{error}"
                );
                self.stop();
            }
        }
    }

    /// Hands the VIPs over and ends the daemon.
    fn stop(&mut self) {
        self.ending = Some(End::Stopped);
        let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
        self.node.core.send(ToCore::Input(Input::Shutdown { leave: false }));
    }

    /// Does what the core thread asks for.
    fn perform(&mut self, job: ToBackground) {
        match job {
            ToBackground::Work(Work::Publish(record)) => {
                let dial_key = self.node.identity.dial_key();
                self.gossip.publish(MemberRecord { dial_key, ..*record });
            }
            ToBackground::Work(Work::ProposeVoters(set)) => self.node.document.propose_voters(set),
            ToBackground::Work(Work::SendDocument(to)) => self.node.document.send_to(to),
            ToBackground::Work(Work::Dismiss(nodes)) => self.dismiss(nodes),
            ToBackground::Work(Work::SaveState(saved)) => {
                // In this thread, so that the latest state is stored last. It takes no time: the file is usually in
                // memory, and not synced.
                if let Err(error) = saved_state::store(&saved_state::path_for(&self.options.socket), &saved) {
                    tracing::warn!(
                        "cannot store the state for a restart, so a restart would move this node's VIPs: \
                         {error}"
                    );
                }
            }
            ToBackground::Work(Work::StoreTerm(ceiling)) => {
                let term = StoredTerm { ceiling, generation: self.generation };
                self.node.writer.store("the term", move |dir| state::store_term(dir, term));
            }
            ToBackground::Work(Work::ReadSockets) => self.active.workers().repeat_ports(),
            ToBackground::Work(Work::StorePorts(ports)) => {
                self.node.writer.store("the VIPs' ports", move |dir| state::ports::store(dir, &ports));
            }
            ToBackground::Work(Work::PublishSites(report)) => self.reports.publish_sites(&report),
            ToBackground::Work(Work::StoreMoves(moves)) => {
                let wall = crate::io::sys::clock::wall();
                self.node.writer.store("the moves", move |dir| state::moves::store(dir, &moves, wall));
            }
            ToBackground::Work(Work::Notify(change)) => self.notify(change),
            ToBackground::Work(Work::ReconfigureHooks(config)) => {
                self.active.workers().reconfigure_hooks(config)
            }
            ToBackground::Work(Work::Note(event)) => {
                self.node.events.note(event.warning, &event.text);
                self.wake_watch.notify_one();
            }
            ToBackground::Serving(is_serving) => self.active.workers().checks().set_serving(is_serving),
            ToBackground::Work(Work::Record(change)) => self.owners.note(*change),
            ToBackground::Stream { from, bytes, .. } if bytes.first() == Some(&owners::OWNERS) => {
                self.owners.receive(from, &bytes);
            }
            ToBackground::Stream { from, bytes, .. } if bytes.first() == Some(&remote::COMMAND) => {
                self.control_api.receive_command(from, &bytes, &self.active.config().cluster.managed_from);
            }
            ToBackground::Stream { from, bytes, .. } if bytes.first() == Some(&reports::REPORT) => {
                self.reports.receive(from, &bytes);
            }
            ToBackground::Stream { from, bytes, .. } if bytes.first() == Some(&site_exchange::SITES) => {
                self.reports.receive_sites(from, &bytes);
            }
            ToBackground::Stream { from, addr, bytes } => {
                if let Err(bytes) = self.node.document.receive(from, bytes) {
                    let _ = self.gossip_sender.try_send((from, addr, bytes));
                }
            }
            ToBackground::Conversation(it) => drop(tokio::spawn(self.files.clone().serve(*it))),
            ToBackground::Stranger(bytes) => self.node.document.receive_from_stranger(bytes),
            ToBackground::Join(connection) => drop(tokio::spawn(self.joins.clone().serve(connection))),
            ToBackground::Greet(node, peer) => {
                self.reports.send(node, true);
                self.owners.catch_up(node);
                self.files.compare_soon();
                self.gossip.greet(peer);
                self.node.document.compare_with(peer);
            }
        }
    }

    /// Passes a new version of the cluster document on to the other parts of the daemon.
    fn document_changed(&mut self) {
        let newest = self.node.document.newest();
        let names = newest.document.members.iter().map(|member| (member.node(), member.name.clone()));
        let names = names.chain(self.node.identity.members.awaited());
        self.node.core.send(ToCore::Input(Input::Names(names.collect())));
        let witnesses = crate::engine::membership::new_witnesses(&newest.document);
        self.node.core.send(ToCore::Input(Input::NewWitnesses(witnesses)));
        // A node of 0.1.0 connects before its role is known.
        for witness in newest.document.members.iter().filter(|member| member.role == Role::Witness) {
            if self.node.transport.level(witness.node()).is_some() {
                self.node.core.send(ToCore::Input(Input::Connected(witness.node(), Role::Witness)));
            }
        }
        self.node.core.send(ToCore::Input(Input::Voters(newest.document.voters.clone())));
        self.node.transport.set_voters(&newest.document.voters.voters);
        self.reports.forget_removed();
        self.new_keys.follow(&newest.document);
        let removals = self.node.document.removals();
        self.node.writer.store("the removals", move |dir| state::removals::store(dir, &removals));
        let of_file = self.active.settings().is_none().then(|| self.active.config().shared_toml());
        self.node.writer.store("the history of the cluster settings", move |dir| {
            versions::record(dir, &newest.document, of_file.clone())
        });
        if !self.reloader.is_proposing() {
            self.reloader.watch_file(&mut self.active);
            self.active.apply_settings();
        }
        self.add_waiting_tokens();
    }

    fn add_waiting_tokens(&self) {
        let node = self.node.clone();
        tokio::spawn(async move { tokens::add_waiting(&node).await });
    }

    /// Asks one member whether it has a newer document, and removes members that have left from the document.
    fn compare_documents(&self) {
        let connected = self.node.transport.connected();
        if !connected.is_empty() {
            let at = usize::try_from(clock::wall().unsigned_abs()).unwrap_or(0) % connected.len();
            self.node.document.compare_with(connected[at].1);
        }
        let left = self.node.directory.left();
        let newest = self.node.document.newest();
        if newest.document.voters.contains(self.node.identity.node)
            && membership::forget(&newest.document, &left).is_some()
        {
            let names: Vec<String> = left.iter().map(|node| newest.document.name_of(*node)).collect();
            let (document, text) =
                (self.node.document.clone(), format!("left the cluster: {}", names.join(", ")));
            let edit = Box::new(move |document: &_| Ok(membership::forget(document, &left)));
            tokio::spawn(async move { document.change(text, edit).await });
        }
    }

    /// Closes the connections to removed nodes and accepts no new ones. First, the nodes get some time to receive the cluster document,
    /// which tells them of their removal.
    fn dismiss(&self, nodes: Vec<NodeId>) {
        self.node.directory.set_rival(self.node.document.newest().possible_rival());
        self.node.directory.remove_nodes(&nodes);
        let transport = self.node.transport.clone();
        tokio::spawn(async move {
            tokio::time::sleep(FINAL_MESSAGE_TIME).await;
            transport.forbid(&nodes);
        });
    }
}

/// Tells systemd that the daemon is ready once this node's voter can grant leases again (rule V0). To restart one
/// node after the other, wait for this each time: before, stopping the next node could leave too few voters.
///
/// `earlier`: the longest lease that an earlier incarnation may have granted.
async fn report_ready_after_lease(state_dir: PathBuf, lease: Duration, earlier: Duration) {
    tokio::time::sleep(Timers::silence_of(lease.max(earlier))).await;
    if earlier > lease {
        let stored = tokio::task::spawn_blocking(move || state::store_lease(&state_dir, lease)).await;
        if let Ok(Err(error)) = stored {
            tracing::warn!(
                "cannot store the new lease, so this voter waits too long at its next start: {error}"
            );
        }
    }
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
}
