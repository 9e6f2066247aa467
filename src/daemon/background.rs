//! The background thread: everything that may be slow. It runs gossip, checks, hooks, the control socket and joins,
//! handles signals, and reads and writes files.

use super::cluster_document::ClusterDocument;
use super::commands::CommandLog;
use super::control_api::{Change, ControlApi};
use super::directory::Directory;
use super::remote::{self, Remote};
use super::{CommandResult, DaemonError, QueueReceiver, QueueSender, Start, ToBackground, ToCore};
use crate::config::{Config, Source, file};
use crate::engine::health::Outcome;
use crate::engine::time::Timers;
use crate::engine::{Input, membership};
use crate::io::checks::{self, Running};
use crate::io::events::Events;
use crate::io::executor::Work;
use crate::io::gossip::{self, Gossip};
use crate::io::hooks::Hooks;
use crate::io::join::{JoinServer, Offer};
use crate::io::quic::Transport;
use crate::io::signals::{DaemonSignal, Signals};
use crate::io::{clock, cloud, control, local, locked, memory, saved_state, state, systemd, web};
use futures::FutureExt;
use haclusterd_proto::cluster::VoterSet;
use haclusterd_proto::control::SettingsRequest;
use haclusterd_proto::document::{Document, Member};
use haclusterd_proto::join::JoinRefusal;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::settings::Settings;
use haclusterd_proto::token::TokenId;
use haclusterd_proto::{NodeId, Priority};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// Interval at which the daemon looks on which sockets nginx listens.
const SOCKETS_INTERVAL: Duration = Duration::from_secs(2);
/// Interval at which a node asks another one whether it has a newer cluster document.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the daemon looks for problems. It also does that a second after each event.
const PROBLEMS_INTERVAL: Duration = Duration::from_secs(30);
/// Time until all parts of the daemon have applied a configuration.
const RELEASE_DELAY: Duration = Duration::from_secs(5);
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
    core: QueueSender<ToCore>,
    gossip: Arc<Gossip>,
    /// Gossip messages from other members.
    gossip_sender: mpsc::Sender<(NodeId, SocketAddr, Vec<u8>)>,
    pub directory: Arc<Directory>,
    joins: Arc<JoinServer>,
    /// What the join server sends to new nodes.
    join_settings: Arc<Mutex<String>>,
    pub document: ClusterDocument,
    /// The last cluster settings that did not fit this node's configuration file.
    pub refused_settings: Option<Settings>,
    /// When [`Background::note_problems`] is due.
    problems_due: Instant,
    /// When the memory is released that the start or a new configuration has needed.
    release_due: Option<Instant>,
    checks: Running,
    hooks: Hooks,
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
) -> Result<(), DaemonError> {
    let CoreHandle { core, work, ended: core_end, signals } = handle;
    // Becomes true once the core thread has ended. `haclusterd leave` waits for it.
    let (end_sender, end) = watch::channel(false);
    let mut background = Background::open(start, transport, core, end).await?;
    background.update_web_server();
    background.detect_cloud();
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
    background.serve(work, core_end, signals).await?;
    let _ = end_sender.send(true);
    if leaving.load(std::sync::atomic::Ordering::Relaxed) {
        tokio::time::sleep(FINAL_MESSAGE_TIME).await;
    }
    control_server.abort();
    ready.abort();
    Ok(())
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
            seeds: directory.seeds.clone(),
        };
        let events = Arc::new(Events::open(&start.options.state_dir));
        let known_starts = directory.clone();
        let document = ClusterDocument::start(
            &start,
            transport.clone(),
            events.clone(),
            Box::new(move |node, generation, last| known_starts.has_other_start(node, generation, last)),
        );
        let (core_inputs, member_directory) = (core.clone(), directory.clone());
        let report = Arc::new(move |record: MemberRecord| {
            member_directory.update(&record);
            // The engine does not need the key, and users attach journals of its inputs to bug reports.
            let record = MemberRecord { dial_key: [0; 16], ..record };
            core_inputs.send(ToCore::Input(Input::Member(Box::new(record))));
        });
        let keys = start.identity.clone();
        let outbox = Arc::new(transport.clone());
        let gossip = Arc::new(Gossip::start(settings, outbox, keys, gossip_messages, report).await?);
        let join_settings = Arc::new(Mutex::new(shared_settings(&start)));
        let joins = join_server(&start, document.clone(), directory.clone(), join_settings.clone());
        let mut checks = Running::default();
        update_checks(&mut checks, &start.config, &core);
        let hooks = Hooks::start(&start.config, &start.options.state_dir);
        directory.update_connections();
        let (change_sender, changes) = mpsc::channel(1);
        let control_api = Arc::new(ControlApi {
            name: start.config.node.name.clone(),
            remote: Remote::new(),
            problem_ages: Mutex::default(),
            core: core.clone(),
            transport: transport.clone(),
            gossip: Arc::downgrade(&gossip),
            directory: directory.clone(),
            state_dir: start.options.state_dir.clone(),
            document: document.clone(),
            hooks: hooks.counters(),
            missing_cloud: Default::default(),
            commands: Arc::new(CommandLog::new(start.config.node.name.clone(), events.clone())),
            events,
            change_sender,
            end,
        });
        Ok(Background {
            start,
            transport,
            core,
            gossip,
            gossip_sender,
            directory,
            joins,
            join_settings,
            document,
            refused_settings: None,
            problems_due: Instant::now(),
            release_due: Some(Instant::now() + RELEASE_DELAY),
            checks,
            hooks,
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
    ) -> Result<(), DaemonError> {
        let mut comparison_tick = tokio::time::interval(COMPARISON_INTERVAL);
        let mut newest_document = self.document.watch();
        newest_document.mark_changed();
        let mut sockets_tick = tokio::time::interval(SOCKETS_INTERVAL);
        let mut sockets = Vec::new();
        loop {
            tokio::select! {
                _ = comparison_tick.tick() => self.compare_documents(),
                Ok(()) = newest_document.changed() => self.document_changed(),
                _ = sockets_tick.tick() => {
                    let now = local::sockets(&self.start.config);
                    if now != sockets {
                        sockets.clone_from(&now);
                        self.core.send(ToCore::Input(Input::Sockets(now)));
                    }
                }
                () = tokio::time::sleep_until(self.problems_due) => self.note_problems(),
                () = tokio::time::sleep_until(self.release_due.unwrap_or(self.problems_due)), if self.release_due.is_some() => {
                    self.release_due = None;
                    memory::release_unused(&self.start.config, self.start.options.journal.is_some());
                }
                Some(job) = work.recv() => self.perform(job),
                result = &mut core_end => {
                    result.map_err(|_| DaemonError::CoreEnded)?;
                    break;
                }
                signal = signals.next() => match signal {
                    DaemonSignal::Terminate => self.handle_sigterm().await,
                    DaemonSignal::Restart => self.restart(),
                    DaemonSignal::Stop => self.stop(),
                    DaemonSignal::Reload => if let Err(error) = self.reload() {
                        tracing::error!("{error}");
                    },
                },
                Some((change, answer)) = self.changes.recv() => {
                    let result = match change {
                        Change::Reload => self.reload(),
                        Change::ApplySettings => {
                            self.document_changed();
                            let version = self.start.settings.as_ref().map_or(0, |settings| settings.version);
                            let alone = self.document.decided_alone().map_or_else(String::new, |text| format!("; {text}"));
                            Ok(format!("version {version} of the cluster settings is in force{alone}"))
                        }
                        Change::ShowSettings => self.show_settings(),
                        Change::Priority(priority) => self.set_priority(Priority(priority)),
                        Change::DryRun(request) => self.try_settings(&request),
                        Change::EditSettings(request) => {
                            self.edit(request, answer);
                            continue;
                        }
                    };
                    let _ = answer.send(result);
                }
            }
        }
        // The core thread's last notifications.
        for job in work.take_local() {
            if let ToBackground::Work(Work::Notify(change)) = job {
                self.hooks.changed(change);
            }
        }
        if let Ok(gossip) = Arc::try_unwrap(self.gossip) {
            gossip.stop().await;
        }
        self.hooks.stop().await;
        Ok(())
    }

    /// Handles SIGTERM, which systemd sends both to stop and to restart the daemon.
    async fn handle_sigterm(&self) {
        match systemd::restarts().await {
            true => self.restart(),
            false => self.stop(),
        }
    }

    /// Ends the daemon so that its next incarnation can resume the leases. If that could not start, because the
    /// configuration is invalid, the VIPs are handed over instead: otherwise they would have no owner until their
    /// leases expire.
    fn restart(&self) {
        let file = self.start.options.config.text();
        match file.and_then(|file| self.start.parse(&file, self.start.settings.as_ref())) {
            Ok(_) => self.core.send(ToCore::Input(Input::Restart)),
            Err(error) => {
                tracing::error!(
                    "cannot load the configuration, so a restart would fail; handing the VIPs over \
                     instead:\n{error}"
                );
                self.stop();
            }
        }
    }

    /// Hands the VIPs over and ends the daemon.
    fn stop(&self) {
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
            ToBackground::Work(Work::ProposeVoters(set)) => self.propose_voters(set),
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
            ToBackground::Work(Work::Notify(change)) => self.hooks.changed(change),
            ToBackground::Work(Work::Note(event)) => {
                self.control_api.events.note(event.warning, &event.text);
                self.problems_due = self.problems_due.min(Instant::now() + Duration::from_secs(1));
            }
            ToBackground::Stream { from, bytes, .. } if bytes.first() == Some(&remote::COMMAND) => {
                self.control_api.receive_command(from, &bytes, &self.start.config.cluster.managed_from);
            }
            ToBackground::Stream { from, addr, bytes } => {
                if let Err(bytes) = self.document.receive(from, bytes) {
                    let _ = self.gossip_sender.try_send((from, addr, bytes));
                }
            }
            ToBackground::Stranger(bytes) => self.document.receive_from_stranger(bytes),
            ToBackground::Join(connection) => drop(tokio::spawn(self.joins.clone().serve(connection))),
            ToBackground::Greet(peer) => {
                self.gossip.greet(peer);
                self.document.compare_with(peer);
            }
        }
    }

    /// Passes a new version of the cluster document on to the other parts of the daemon.
    fn document_changed(&mut self) {
        let newest = self.document.newest();
        let names = newest.document.members.iter().map(|member| (member.node(), member.name.clone()));
        self.core.send(ToCore::Input(Input::Names(names.collect())));
        self.core.send(ToCore::Input(Input::Voters(newest.document.voters.clone())));
        let of_file = self.start.settings.is_none().then(|| self.start.config.shared_toml());
        if let Err(error) = super::history::record(&self.start.options.state_dir, &newest.document, of_file) {
            tracing::warn!("cannot store the history of the cluster settings: {error}");
        }
        self.apply_settings();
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

    /// Proposes a voter set. If another change comes first, the engine proposes a new one.
    fn propose_voters(&self, set: VoterSet) {
        let newest = self.document.newest();
        let names: Vec<String> = set.voters.iter().map(|node| newest.document.name_of(*node)).collect();
        let (document, text) = (self.document.clone(), format!("the voters are {}", names.join(", ")));
        tokio::spawn(async move {
            let edit = Box::new(move |document: &_| membership::set_voters(document, &set));
            if let Err(error) = document.change(text, edit).await {
                tracing::debug!("the voters were not changed: {error}");
            }
        });
    }

    /// Changes the cluster settings for an operator. Answers once this node uses them.
    fn edit(&self, request: SettingsRequest, answer: oneshot::Sender<CommandResult>) {
        let (text, edit) = self.edit_settings(request);
        let (document, changes) = (self.document.clone(), self.control_api.change_sender.clone());
        tokio::spawn(async move {
            match document.change(text, edit).await {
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

    /// Reads the configuration file again and applies all of it, or nothing if it has a mistake.
    fn reload(&mut self) -> CommandResult {
        let source = &self.start.options.config;
        let failed = |error| format!("configuration not reloaded:\n{error}");
        let file = source.text().map_err(failed)?;
        let (config, advice) = self.start.parse(&file, self.start.settings.as_ref()).map_err(failed)?;
        let config = config.after(&self.start.config);
        if let Some(key) = self.start.config.needs_restart(&config) {
            return Err(format!(
                "configuration not reloaded: {}: {key} can only change when the daemon restarts",
                source.path().display()
            ));
        }
        advice.iter().for_each(|advice| tracing::warn!("{advice}"));
        self.start.file = file;
        self.apply_config(config);
        self.refused_settings = None;
        self.apply_settings();
        let advice = advice.iter().map(|advice| format!("\n{advice}")).collect::<String>();
        Ok(format!("configuration reloaded: {}{advice}", self.start.options.config.path().display()))
    }

    /// Changes the configuration file for an operator on another node.
    fn set_priority(&mut self, priority: Priority) -> CommandResult {
        let name = self.start.config.node.name.clone();
        let Source::Toml(path) = self.start.options.config.clone() else {
            return Err(format!("{name} runs a keepalived.conf; change that file"));
        };
        let reloaded = file::set_priority(&path, priority, || self.reload())
            .map_err(|error| format!("{error}; run the command on {name}"))?;
        // The mistakes could quote a password.
        let text = reloaded.map_err(|_| {
            format!("{name} cannot apply its configuration file; to see why, run `haclusterd reload` there")
        })?;
        Ok(format!("{name} has priority {priority}; {text}"))
    }

    /// Looks for problems now, so that `status` can say later since when they exist.
    fn note_problems(&mut self) {
        self.problems_due = Instant::now() + PROBLEMS_INTERVAL;
        let control_api = self.control_api.clone();
        tokio::spawn(async move { control_api.snapshot().await });
    }

    /// Applies a valid configuration to all parts of the daemon.
    pub(super) fn apply_config(&mut self, config: Config) {
        self.core.send(ToCore::Reload(Box::new(config.clone())));
        update_checks(&mut self.checks, &config, &self.core);
        self.hooks.reconfigure(&config);
        self.start.config = config;
        self.release_due = Some(Instant::now() + RELEASE_DELAY);
        *locked(&self.join_settings) = shared_settings(&self.start);
        self.update_web_server();
        self.detect_cloud();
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

/// The settings that must be the same on all nodes, for the configuration file of a node that joins. Empty if there are cluster settings.
fn shared_settings(start: &Start) -> String {
    if start.settings.is_some() { String::new() } else { start.config.shared_toml() }
}

fn update_checks(checks: &mut Running, config: &Config, core: &QueueSender<ToCore>) {
    let core = core.clone();
    // After `rise` passes in a row, further ones change nothing, and need not wake the core thread. The first few may have arrived
    // before the engine knew the check.
    let enough =
        config.checks.iter().map(|check| u64::from(check.counting.rise)).max().unwrap_or_default() + 20;
    let passes: Mutex<BTreeMap<(String, String), u64>> = Mutex::default();
    let report: checks::Report = Arc::new(move |name: &str, part: &str, outcome| {
        let mut passes = locked(&passes);
        let in_a_row = passes.entry((name.to_owned(), part.to_owned())).or_default();
        *in_a_row = if outcome == Outcome::Pass { *in_a_row + 1 } else { 0 };
        if *in_a_row > enough {
            return;
        }
        core.send(ToCore::Input(Input::Check { name: name.to_owned(), part: part.to_owned(), outcome }));
    });
    checks.update(config, &report);
}

fn join_server(
    start: &Start,
    document: ClusterDocument,
    directory: Arc<Directory>,
    join_settings: Arc<Mutex<String>>,
) -> Arc<JoinServer> {
    let me = start.config.node.listen;
    let (key_source, left) = (document.clone(), directory.clone());
    let admit = move |member: Member, token: TokenId| {
        let (document, left) = (document.clone(), left.left());
        async move {
            document.check_permission().map_err(JoinRefusal::NotAllowed)?;
            let refusal = Arc::new(Mutex::new(None));
            let (text, seen) = (format!("{} joined", member.name), refusal.clone());
            let edit = move |document: &Document| {
                let now = clock::wall().unsigned_abs();
                membership::admit(document, &member, token, &left, now).map_err(|why| {
                    let text = why.to_string();
                    *locked(&seen) = Some(why);
                    text
                })
            };
            match document.change(text, Box::new(edit)).await {
                Ok(()) => Ok((*document.newest()).clone()),
                Err(why) => {
                    let refusal = locked(&refusal).take();
                    Err(refusal.unwrap_or(JoinRefusal::Undecided(why)))
                }
            }
        }
        .boxed()
    };
    let offer = move || Offer {
        peers: std::iter::once(me).chain(directory.addresses()).collect(),
        settings: locked(&join_settings).clone(),
    };
    let key = move |id| {
        let newest = key_source.newest();
        newest.document.tokens.iter().find(|token| token.id == id).map(|token| token.key.clone())
    };
    Arc::new(JoinServer::new(Box::new(key), Box::new(admit), Box::new(offer)))
}
