//! The background thread: everything that may be slow. It runs gossip, checks, hooks, the control socket and joins,
//! handles signals, and reads and writes files.

use super::cluster_document::ClusterDocument;
use super::commands::CommandLog;
use super::control_api::{Change, ControlApi};
use super::directory::Directory;
use super::keepalived::AS_KEEPALIVED;
use super::keepalived::dumps::Cleared;
use super::reload::Reloads;
use super::remote::{self, Remote};
use super::settings::earlier;
use super::start::Files;
use super::state_writer::StateWriter;
use super::{CommandResult, DaemonError, End, QueueReceiver, QueueSender, Start, ToBackground, ToCore};
use super::{alerts, joins, owners, reports};
use crate::config::{Config, Source};
use crate::daemon::executor::Work;
use crate::engine::hooks::{HookState, StateChange};
use crate::engine::terms::StoredTerm;
use crate::engine::time::Timers;
use crate::engine::{Input, membership};
use crate::io::api::events::Events;
use crate::io::api::{control, web};
use crate::io::checks::{self, Running};
use crate::io::cluster::gossip::{self, Gossip};
use crate::io::cluster::join::JoinServer;
use crate::io::cluster::quic::Transport;
use crate::io::cluster::{saved_state, state};
use crate::io::hooks::{Hooks, setup};
use crate::io::sys::signals::{DaemonSignal, Signals};
use crate::io::sys::{clock, command, local, systemd};
use crate::io::{cloud, locked};
use futures::FutureExt;
use haclusterd_proto::control::SettingsRequest;
use haclusterd_proto::key::PublicKey;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::settings::Settings;
use haclusterd_proto::{NodeId, Priority, Role};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// Interval at which the daemon looks on which sockets nginx listens, and for what the settings need but the host lacks.
const SOCKETS_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which a daemon with a keepalived.conf looks whether `haclusterd migrate` needs a step.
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

/// The state of the background thread.
pub(super) struct Background {
    pub start: Start,
    pub transport: Transport,
    pub core: QueueSender<ToCore>,
    pub gossip: Arc<Gossip>,
    /// Gossip messages from other members.
    gossip_sender: mpsc::Sender<(NodeId, SocketAddr, Vec<u8>)>,
    pub directory: Arc<Directory>,
    joins: Arc<JoinServer>,
    pub document: ClusterDocument,
    /// The last cluster settings that did not fit this node's configuration file.
    pub refused_settings: Option<Settings>,
    pub reloads: Reloads,
    /// The members' keys in the last cluster document.
    pub member_keys: BTreeSet<PublicKey>,
    /// What a joining node gets for its file.
    offer: Arc<Mutex<String>>,
    pub writer: StateWriter,
    checks: Running,
    hooks: Hooks,
    /// How the core thread was asked to end. `None`: it was not, or by `haclusterd leave`.
    pub ending: Option<End>,
    pub cleared: Cleared,
    web: web::Running,
    pub control_api: Arc<ControlApi>,
    /// Changes of the configuration that operators request through the control socket.
    changes: mpsc::Receiver<(Change, oneshot::Sender<CommandResult>)>,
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
    let mut background = Background::open(start, transport, core, end).await?;
    background.update_web_server();
    background.detect_cloud();
    background.update_offer();
    background.update_report();
    let watch = tokio::spawn(super::watch::start(background.control_api.clone(), background.writer.clone()));
    let control_api = background.control_api.clone();
    let commands = control_api.commands.clone();
    let control_server = tokio::spawn(server.run(
        Arc::new(move |request| {
            let control_api = control_api.clone();
            async move { control_api.answer(request).await }.boxed()
        }),
        Arc::new(move |command| {
            let commands = commands.clone();
            async move { commands.record(command).await }.boxed()
        }),
    ));
    let Start { options, engine, .. } = &background.start;
    let ready = tokio::spawn(report_ready_after_lease(
        options.state_dir.clone(),
        engine.timers.lease,
        engine.earlier_lease,
    ));
    let leaving = background.directory.leaving.clone();
    let end = background.serve(work, core_end, signals).await?;
    let _ = end_sender.send(true);
    if leaving.load(std::sync::atomic::Ordering::Relaxed) {
        tokio::time::sleep(FINAL_MESSAGE_TIME).await;
    }
    control_server.abort();
    ready.abort();
    watch.abort();
    Ok(end)
}

impl Background {
    async fn open(
        start: Start,
        transport: Transport,
        core: QueueSender<ToCore>,
        end: watch::Receiver<bool>,
    ) -> Result<Background, DaemonError> {
        let directory = Arc::new(Directory::new(&start, transport.clone()));
        let (gossip_sender, gossip_messages) = mpsc::channel(GOSSIP_QUEUE);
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
        let shared_files = Arc::new(Mutex::new(shared_settings(&start)));
        let document = ClusterDocument::start(
            &start,
            transport.clone(),
            events.clone(),
            Box::new(move |node, generation, last| known_starts.has_other_start(node, generation, last)),
            shared_files.clone(),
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
        let offer = Arc::<Mutex<String>>::default();
        let joins =
            joins::server(&start, document.clone(), directory.clone(), shared_files.clone(), offer.clone());
        let mut checks = Running::default();
        update_checks(&mut checks, &start.config, &core);
        let hooks = Hooks::start(&start.config, &start.options.state_dir);
        directory.update_connections();
        let (change_sender, changes) = mpsc::channel(1);
        let control_api = Arc::new(ControlApi {
            name: start.config.node.name.clone(),
            remote: Remote::new(),
            problem_ages: Mutex::default(),
            owners: Arc::default(),
            new_owners: Mutex::default(),
            receivers: alerts::receivers(&start).into(),
            undelivered: Default::default(),
            look: Default::default(),
            core: core.clone(),
            transport: transport.clone(),
            gossip: Arc::downgrade(&gossip),
            directory: directory.clone(),
            state_dir: start.options.state_dir.clone(),
            document: document.clone(),
            hooks: hooks.counters(),
            missing_cloud: Default::default(),
            refused_settings: Default::default(),
            shared_files,
            identity: start.identity.clone(),
            reports: Mutex::default(),
            unreadable: start.unreadable.clone(),
            commands: Arc::new(CommandLog::new(start.config.node.name.clone(), events.clone())),
            events,
            change_sender,
            end,
        });
        Ok(Background {
            writer: StateWriter::start(start.options.state_dir.clone()),
            member_keys: start
                .cluster
                .newest
                .document
                .members
                .iter()
                .map(|member| member.key.clone())
                .collect(),
            reloads: Reloads::default(),
            offer,
            start,
            transport,
            core,
            gossip,
            gossip_sender,
            directory,
            joins,
            document,
            refused_settings: None,
            checks,
            hooks,
            ending: None,
            cleared: Cleared::default(),
            web: web::Running::default(),
            control_api,
            changes,
        })
    }

    /// Runs until the core thread has ended.
    async fn serve(
        mut self,
        mut work: QueueReceiver<ToBackground>,
        mut core_end: oneshot::Receiver<()>,
        mut signals: Signals,
    ) -> Result<End, DaemonError> {
        let mut comparison_tick = tokio::time::interval(COMPARISON_INTERVAL);
        let mut newest_document = self.document.watch();
        newest_document.mark_changed();
        let mut second_addresses = self.transport.second_addresses();
        second_addresses.mark_changed();
        let mut abstaining = self.document.abstaining.clone();
        let mut sockets_tick = tokio::time::interval(SOCKETS_INTERVAL);
        let mut report_tick = tokio::time::interval(REPORT_INTERVAL);
        let mut migration_tick = tokio::time::interval(MIGRATION_INTERVAL);
        let has_keepalived_conf = !matches!(self.start.reader.source, Source::Toml(_));
        let mut sockets = Vec::new();
        loop {
            tokio::select! {
                _ = comparison_tick.tick() => {
                    self.compare_documents();
                    self.add_waiting_tokens();
                    self.propose_waiting_key();
                }
                _ = report_tick.tick() => self.control_api.send_reports(),
                Ok(()) = newest_document.changed() => {
                    self.document_changed();
                    self.follow_migration().await;
                }
                _ = migration_tick.tick(), if has_keepalived_conf => self.follow_migration().await,
                Ok(()) = second_addresses.changed() => {
                    let named = second_addresses.borrow_and_update().clone();
                    self.directory.update_second_addresses(&named);
                }
                Ok(()) = abstaining.changed() => {
                    self.core.send(ToCore::Input(Input::Abstaining(abstaining.borrow().clone())));
                }
                _ = sockets_tick.tick() => {
                    self.propose_found_edit();
                    self.look_for_missing_parts();
                    let now = local::sockets(&self.start.config, &self.checks.nginx_endpoints());
                    if now != sockets {
                        sockets.clone_from(&now);
                        self.core.send(ToCore::Input(Input::Sockets(now)));
                    }
                }
                Some(job) = work.recv() => self.perform(job),
                result = &mut core_end => {
                    result.map_err(|_| DaemonError::CoreEnded)?;
                    break;
                }
                signal = signals.next() => self.handle(signal).await,
                Some((change, answer)) = self.changes.recv() => {
                    let result = match change {
                        Change::Reload => {
                            self.reload(answer);
                            continue;
                        }
                        Change::Proposed(proposed) => {
                            self.finish_reload(*proposed);
                            continue;
                        }
                        Change::ShowConfig(_) if self.start.file.is_empty() => {
                            Err("this node runs a keepalived.conf; to see its values, run `haclusterd import`".into())
                        }
                        Change::ShowConfig(tables) => {
                            let _ = tables.send(self.sources().tables());
                            continue;
                        }
                        Change::ApplySettings => {
                            self.document_changed();
                            self.apply_settings();
                            let version = self.start.settings.as_ref().map_or(0, |settings| settings.version);
                            let alone = self.document.decided_alone().map_or_else(String::new, |text| format!("; {text}"));
                            let text = format!("version {version} of the cluster settings is in force{alone}");
                            let writer = self.writer.clone();
                            tokio::spawn(async move {
                                writer.flush().await;
                                answer.send(Ok(text))
                            });
                            continue;
                        }
                        Change::ClearFailures => {
                            self.checks.clear_failures();
                            Ok(String::new())
                        }
                        Change::ShowSettings => self.show_settings(),
                        Change::Priority(priority) => self.set_priority(Priority(priority)),
                        Change::DryRun(request) => self.try_settings(&request),
                        Change::EditSettings(_) if self.start.file.is_empty() => {
                            Err("this node runs a keepalived.conf, and uses no cluster settings; change that file".into())
                        }
                        Change::EditSettings(request) => {
                            self.edit(request, answer);
                            continue;
                        }
                    };
                    let _ = answer.send(result);
                }
            }
        }
        let end = self.end();
        // The core thread's last notifications.
        for job in work.take_local() {
            if let ToBackground::Work(Work::Notify(change)) = job {
                self.notify(change);
            }
        }
        if !locked(&self.control_api.new_owners).is_empty() {
            super::watch::store_owners(&self.control_api, &self.writer);
        }
        if let Ok(gossip) = Arc::try_unwrap(self.gossip) {
            gossip.stop().await;
        }
        self.hooks.stop().await;
        let _ = tokio::time::timeout(FINAL_MESSAGE_TIME, self.writer.flush()).await;
        if end == End::Stopped {
            setup::change(&self.start.config.setups, &[]);
        }
        Ok(end)
    }

    /// How the daemon ends, if it does now. A host that leaves the cluster of `haclusterd migrate` returns to VRRP.
    fn end(&self) -> End {
        let is_migrated = matches!(self.start.reader.source, Source::Migrated { .. });
        self.ending.unwrap_or(if is_migrated { End::Continued } else { End::Stopped })
    }

    fn notify(&self, change: Box<StateChange>) {
        if change.part != HookState::Stop || self.end() != End::Continued {
            self.hooks.changed(change);
        }
    }

    pub(super) fn is_ending(&self) -> bool {
        self.ending.is_some() || self.directory.leaving.load(std::sync::atomic::Ordering::Relaxed)
    }

    async fn handle(&mut self, signal: DaemonSignal) {
        let is_keepalived = AS_KEEPALIVED.get().is_some();
        match signal {
            DaemonSignal::Reload => self.reload_and_log(),
            // systemd sends it both to stop and to restart the daemon. Scripts restart keepalived to cause a failover.
            DaemonSignal::Terminate if !is_keepalived && systemd::restarts().await => self.restart(),
            DaemonSignal::Terminate | DaemonSignal::Stop => self.stop(),
            _ if is_keepalived => self.dump(signal).await,
            DaemonSignal::Restart => self.restart(),
            DaemonSignal::Data | DaemonSignal::Json | DaemonSignal::ClearStatistics => {}
        }
    }

    /// Ends the daemon so that its next incarnation can resume the leases. If that could not start, because the
    /// configuration or the state directory is invalid, the VIPs are handed over instead: otherwise they would have no owner until their
    /// leases expire.
    fn restart(&mut self) {
        match Files::read(&self.start.options.for_next_start()) {
            Ok(_) => {
                self.ending.get_or_insert(End::Restarted);
                self.core.send(ToCore::Input(Input::Restart));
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
        self.core.send(ToCore::Input(Input::Shutdown { leave: false }));
    }

    /// Does what the core thread asks for.
    fn perform(&mut self, job: ToBackground) {
        match job {
            ToBackground::Work(Work::Publish(record)) => {
                let dial_key = self.start.identity.dial_key();
                self.gossip.publish(MemberRecord { dial_key, ..*record });
            }
            ToBackground::Work(Work::ProposeVoters(set)) => self.document.propose_voters(set),
            ToBackground::Work(Work::SendDocument(to)) => self.document.send_to(to),
            ToBackground::Work(Work::Dismiss(nodes)) => self.dismiss(nodes),
            ToBackground::Work(Work::SaveState(saved)) => {
                // In this thread, so that the latest state is stored last. It takes no time: the file is usually in
                // memory, and not synced.
                if let Err(error) =
                    saved_state::store(&saved_state::path_for(&self.start.options.socket), &saved)
                {
                    tracing::warn!(
                        "cannot store the state for a restart, so a restart would move this node's VIPs: \
                         {error}"
                    );
                }
            }
            ToBackground::Work(Work::StoreTerm(ceiling)) => {
                let term = StoredTerm { ceiling, generation: self.start.engine.record.generation };
                self.writer.store("the term", move |dir| state::store_term(dir, term));
            }
            ToBackground::Work(Work::StoreMoves(moves)) => {
                let wall = crate::io::sys::clock::wall();
                self.writer.store("the moves", move |dir| state::moves::store(dir, &moves, wall));
            }
            ToBackground::Work(Work::Notify(change)) => self.notify(change),
            ToBackground::Work(Work::Note(event)) => {
                self.control_api.events.note(event.warning, &event.text);
                self.control_api.look.notify_one();
            }
            ToBackground::Work(Work::Record(change)) => self.control_api.note_owner(*change),
            ToBackground::Stream { bytes, .. } if bytes.first() == Some(&owners::OWNERS) => {
                self.control_api.receive_owners(&bytes);
            }
            ToBackground::Stream { from, bytes, .. } if bytes.first() == Some(&remote::COMMAND) => {
                self.control_api.receive_command(from, &bytes, &self.start.config.cluster.managed_from);
            }
            ToBackground::Stream { from, bytes, .. } if bytes.first() == Some(&reports::REPORT) => {
                self.control_api.receive_report(from, &bytes);
            }
            ToBackground::Stream { from, addr, bytes } => {
                if let Err(bytes) = self.document.receive(from, bytes) {
                    let _ = self.gossip_sender.try_send((from, addr, bytes));
                }
            }
            ToBackground::Stranger(bytes) => self.document.receive_from_stranger(bytes),
            ToBackground::Join(connection) => drop(tokio::spawn(self.joins.clone().serve(connection))),
            ToBackground::Greet(node, peer) => {
                self.control_api.send_report(node, true);
                self.control_api.catch_up(node);
                self.gossip.greet(peer);
                self.document.compare_with(peer);
            }
        }
    }

    /// Passes a new version of the cluster document on to the other parts of the daemon.
    fn document_changed(&mut self) {
        let newest = self.document.newest();
        let names = newest.document.members.iter().map(|member| (member.node(), member.name.clone()));
        let names = names.chain(self.start.identity.members.awaited());
        self.core.send(ToCore::Input(Input::Names(names.collect())));
        // A node of 7d0ca8e connects before its role is known.
        for witness in newest.document.members.iter().filter(|member| member.role == Role::Witness) {
            if self.transport.level(witness.node()).is_some() {
                self.core.send(ToCore::Input(Input::Connected(witness.node(), Role::Witness)));
            }
        }
        self.core.send(ToCore::Input(Input::Voters(newest.document.voters.clone())));
        self.follow_new_keys(&newest.document);
        let of_file = self.start.settings.is_none().then(|| self.start.config.shared_toml());
        self.writer.store("the history of the cluster settings", move |dir| {
            super::history::record(dir, &newest.document, of_file.clone())
        });
        if !self.reloads.is_proposing {
            self.apply_settings();
        }
        self.add_waiting_tokens();
    }

    fn add_waiting_tokens(&self) {
        let control_api = self.control_api.clone();
        tokio::spawn(async move { control_api.add_waiting_tokens().await });
    }

    /// Asks one member whether it has a newer document, and removes members that have left from the document.
    fn compare_documents(&self) {
        let connected = self.transport.connected();
        if !connected.is_empty() {
            let at = usize::try_from(clock::wall().unsigned_abs()).unwrap_or(0) % connected.len();
            self.document.compare_with(connected[at].1);
        }
        let left = self.directory.left();
        let newest = self.document.newest();
        if newest.document.voters.contains(self.start.identity.node)
            && membership::forget(&newest.document, &left).is_some()
        {
            let names: Vec<String> = left.iter().map(|node| newest.document.name_of(*node)).collect();
            let (document, text) = (self.document.clone(), format!("left the cluster: {}", names.join(", ")));
            let edit = Box::new(move |document: &_| Ok(membership::forget(document, &left)));
            tokio::spawn(async move { document.change(text, edit).await });
        }
    }

    /// Changes the cluster settings for an operator. Answers once this node uses them.
    fn edit(&self, request: SettingsRequest, answer: oneshot::Sender<CommandResult>) {
        let (text, edit) = self.edit_settings(request);
        let (document, changes) = (self.document.clone(), self.control_api.change_sender.clone());
        tokio::spawn(async move {
            match document.change_settings(text, edit).await {
                Ok(()) => drop(changes.send((Change::ApplySettings, answer)).await),
                Err(error) => drop(answer.send(Err(error))),
            }
        });
    }

    /// Closes the connections to removed nodes and accepts no new ones. First, the nodes get some time to receive the cluster document,
    /// which tells them of their removal.
    fn dismiss(&self, nodes: Vec<NodeId>) {
        self.directory.remove_nodes(&nodes);
        let (transport, document) = (self.transport.clone(), self.document.clone());
        tokio::spawn(async move {
            tokio::time::sleep(FINAL_MESSAGE_TIME).await;
            transport.forbid(&nodes, document.notice().into());
        });
    }

    /// Applies a valid configuration to all parts of the daemon.
    pub(super) fn apply_config(&mut self, config: Config) {
        command::set_rules(config.program_rules);
        let [old, new] = [&self.start.config, &config].map(|config| setup::reversible(&config.setups));
        if old != new {
            tokio::task::spawn_blocking(move || setup::change(&old, &new));
        }
        self.core.send(ToCore::Reload(Box::new(config.clone())));
        update_checks(&mut self.checks, &config, &self.core);
        self.hooks.reconfigure(&config);
        self.directory.set_seeds(&config.node.seeds);
        self.start.config = config;
        self.control_api.receivers.store(alerts::receivers(&self.start));
        *locked(&self.control_api.shared_files) = shared_settings(&self.start);
        self.update_web_server();
        self.detect_cloud();
        self.update_offer();
        self.update_report();
    }

    fn update_offer(&self) {
        let Start { reader, file, config, settings, .. } = &self.start;
        *locked(&self.offer) = earlier::offer(reader, file, config, settings.as_ref());
    }

    /// Has `status` warn if this host runs in a cloud that the configuration does not name.
    fn detect_cloud(&self) {
        let (config, control_api) = (self.start.config.clone(), self.control_api.clone());
        tokio::task::spawn_blocking(move || {
            control_api.missing_cloud.store(Arc::new(cloud::missing(&config)))
        });
    }

    /// Starts, changes or stops the web server as configured.
    fn update_web_server(&mut self) {
        self.web.update(self.start.config.web.as_ref(), &self.control_api.view());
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

/// The shared tables of the file, from which the level of the cluster follows. Empty if there are cluster settings.
fn shared_settings(start: &Start) -> String {
    if start.settings.is_some() { String::new() } else { start.config.shared_toml() }
}

fn update_checks(checks: &mut Running, config: &Config, core: &QueueSender<ToCore>) {
    let core = core.clone();
    let report: checks::Report = Arc::new(move |name: &str, part: &str, outcome| {
        core.send(ToCore::Input(Input::Check { name: name.to_owned(), part: part.to_owned(), outcome }));
    });
    checks.update(config, &report);
}
