//! Answers the requests that commands send through the control socket. The core thread decides. This part asks it, and
//! adds what only the background thread knows.

use super::cluster_document::ClusterDocument;
use super::commands::CommandLog;
use super::directory::Directory;
use super::problems::ProblemAges;
use super::reload::Proposed;
use super::remote::Remote;
use super::reports::Report;
use super::{CommandResult, QueueSender, ToCore};
use crate::engine::Input;
use crate::engine::voter_requests::REMOVED;
use crate::io::api::events::Events;
use crate::io::api::history::History;
use crate::io::api::web;
use crate::io::cluster::gossip::Gossip;
use crate::io::cluster::identity::Identity;
use crate::io::cluster::identity::store::StateDir;
use crate::io::cluster::quic::Transport;
use crate::io::cluster::state;
use crate::io::cluster::unreadable::Unreadable;
use crate::io::hooks::alert::Receiver;
use crate::io::{hooks, locked};
use arc_swap::{ArcSwap, ArcSwapOption};
use futures::FutureExt;
use haclusterd_proto::NodeId;
use haclusterd_proto::control::{
    ConfigTable, NodeCommand, Request, Response, SettingsRequest, Snapshot, TokenRequest,
};
use haclusterd_proto::history::OwnerChange;
use haclusterd_proto::summary::Problem;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};

/// How long a request waits for an answer of the core thread.
const CORE_ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a command waits for a node that is not ready, even with the longest lease. The operator's program waits for 30 s.
const MAX_READY_WAIT: Duration = Duration::from_secs(20);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);
const NO_ANSWER: &str =
    "the daemon's core thread does not answer; unless the daemon is stopping, see its log";

/// Answers the requests that commands send through the control socket.
pub(super) struct ControlApi {
    /// This node's name.
    pub name: String,
    pub remote: Remote,
    /// Of this node's own problems, and of the others.
    pub problem_ages: Mutex<[ProblemAges; 2]>,
    pub owners: Arc<History>,
    /// The changes of owners that the watch has not taken yet.
    pub new_owners: Mutex<Vec<OwnerChange>>,
    /// Where this node sends alerts.
    pub receivers: ArcSwap<Vec<Receiver>>,
    /// A problem for each receiver that gets no alerts.
    pub undelivered: ArcSwap<Vec<Problem>>,
    /// Makes the watch look at the cluster soon.
    pub look: Notify,
    pub core: QueueSender<ToCore>,
    pub transport: Transport,
    pub gossip: Weak<Gossip>,
    pub directory: Arc<Directory>,
    pub state_dir: PathBuf,
    pub document: ClusterDocument,
    pub hooks: Arc<hooks::Counters>,
    pub events: Arc<Events>,
    /// Warnings about VIPs that lack `cloud`.
    pub missing_cloud: ArcSwap<Vec<String>>,
    /// Why this node does not use the present cluster settings. `None`: it uses them.
    pub refused_settings: ArcSwapOption<String>,
    /// The shared part of the configuration file. Empty if there are cluster settings.
    pub shared_files: Arc<Mutex<String>>,
    pub identity: Arc<Identity>,
    /// The last report of each member, and of this node.
    pub reports: Mutex<BTreeMap<NodeId, Report>>,
    pub unreadable: Arc<Unreadable>,
    pub commands: Arc<CommandLog>,
    /// Sends changes to the background thread's loop, each with a sender for the result.
    pub change_sender: mpsc::Sender<(Change, oneshot::Sender<CommandResult>)>,
    /// Becomes true once the core thread has ended.
    pub end: watch::Receiver<bool>,
}

/// A change of the configuration. The background thread applies one after the other.
pub(super) enum Change {
    Reload,
    /// Finish a reload.
    Proposed(Box<Proposed>),
    ShowConfig(oneshot::Sender<Vec<ConfigTable>>),
    ShowSettings,
    /// Make the checks forget the failures that they keep.
    ClearFailures,
    Priority(u8),
    EditSettings(SettingsRequest),
    DryRun(SettingsRequest),
    /// Apply the cluster settings that were just decided.
    ApplySettings,
}

impl ControlApi {
    /// Carries out a request. Returns once it is done or refused.
    pub async fn answer(&self, request: Request) -> Response {
        let request = match request {
            Request::On { node, request } if node == self.name => *request,
            request => request,
        };
        let changes_cluster = match &request {
            Request::Voters(_) | Request::DryRun(_) => true,
            Request::Settings(request) => *request != SettingsRequest::Show,
            Request::Tokens(request) => *request != TokenRequest::List,
            _ => false,
        };
        if changes_cluster && let Err(reason) = self.document.check_permission() {
            return Response::Error(reason);
        }
        match request {
            Request::Snapshot => match self.snapshot().await {
                Some(snapshot) => Response::Snapshot(Box::new(snapshot)),
                None => Response::Error(NO_ANSWER.into()),
            },
            Request::Leave => self.leave().await,
            Request::Voters(request) => {
                let result = self.ask_for_result(|answer| ToCore::Voters(request, answer)).await;
                result.map_or_else(Response::Error, Response::Done)
            }
            Request::Node(node_command) => self.node_command(node_command, MAX_READY_WAIT).await,
            Request::Forecast { down } => {
                let forecast = self.ask_for_result(|answer| ToCore::Forecast(down, answer)).await;
                forecast.map_or_else(Response::Error, Response::Forecast)
            }
            Request::Reload => self.change(Change::Reload).await,
            Request::Config => {
                let (sender, tables) = oneshot::channel();
                let refusal = self.change(Change::ShowConfig(sender)).await;
                tables.await.map_or(refusal, Response::Config)
            }
            Request::RotateKey => self.rotate_key().await.map_or_else(Response::Error, Response::Done),
            Request::Settings(SettingsRequest::Show) => self.change(Change::ShowSettings).await,
            Request::Settings(request) => self.change(Change::EditSettings(request)).await,
            Request::DryRun(request) => self.change(Change::DryRun(request)).await,
            Request::History => Response::History(self.history().await),
            Request::Owners => Response::Owners(self.owners.last(usize::MAX)),
            Request::TestAlert => self.test_alert().await.map_or_else(Response::Error, Response::Done),
            Request::Priority(priority) => self.change(Change::Priority(priority)).await,
            Request::On { node, request } => self.ask_node(&node, *request).await,
            Request::Tokens(request) => self.tokens(request).await,
            Request::Events { after } => Response::Events(self.events.after(after)),
        }
    }

    /// What the web server can show.
    pub fn view(self: &Arc<ControlApi>) -> web::View {
        let (control_api, events) = (self.clone(), self.events.clone());
        let ask = move || {
            let control_api = control_api.clone();
            async move { control_api.snapshot().await }.boxed()
        };
        web::View { ask: Arc::new(ask), events, owners: self.owners.clone() }
    }

    /// Asks the core thread. `question` makes the message from the sender for the answer. `None`: the core thread does
    /// not answer.
    pub async fn ask<T>(&self, question: impl FnOnce(oneshot::Sender<T>) -> ToCore) -> Option<T> {
        let (answer_sender, answer) = oneshot::channel();
        self.core.send(question(answer_sender));
        tokio::time::timeout(CORE_ANSWER_TIMEOUT, answer).await.ok()?.ok()
    }

    /// Asks the core thread a question that it can refuse to answer.
    async fn ask_for_result<T>(
        &self,
        question: impl FnOnce(oneshot::Sender<Result<T, String>>) -> ToCore,
    ) -> Result<T, String> {
        self.ask(question).await.unwrap_or_else(|| Err(NO_ANSWER.into()))
    }

    /// The core thread's snapshot, completed with what only the background thread knows. `None`: the core thread does
    /// not answer.
    pub async fn snapshot(&self) -> Option<Snapshot> {
        let mut snapshot = self.ask(ToCore::Snapshot).await?;
        let transport = self.transport.counters();
        let gossip = self.gossip.upgrade().map(|gossip| gossip.counters()).unwrap_or_default();
        let counters = [
            ("transport_datagrams_dropped", transport.datagrams_dropped),
            ("transport_streams_dropped", transport.streams_dropped),
            ("transport_oversize", transport.oversize),
            ("transport_unfinished", transport.unfinished),
            ("transport_handshakes_failed", transport.handshakes_failed),
            ("transport_dials_failed", transport.dials_failed),
            ("transport_not_members", transport.unknown),
            ("transport_refused", transport.refused),
            ("transport_duplicate_keys", transport.clones),
            ("transport_restarts", transport.restarts),
        ];
        let counters = counters.into_iter().chain(gossip).chain(self.hooks.all());
        snapshot.counters.extend(counters.map(|(name, count)| (name.to_owned(), count)));
        snapshot.counters.insert("events_unwritten".into(), self.events.unwritten());
        snapshot.cluster.as_keepalived = super::keepalived::AS_KEEPALIVED.get().is_some();
        snapshot.events.extend(self.commands.latest());
        snapshot.events.sort_by_key(|event| event.age_ms);
        snapshot.warnings.extend(self.missing_cloud.load().iter().cloned());
        snapshot.warnings.extend(self.refused_settings.load().as_deref().cloned());
        let unwritable = StateDir::check_writable(&self.state_dir).err().map(|error| error.to_string());
        snapshot.warnings.extend(unwritable.or_else(|| self.document.write_failure()).map(|error| {
            format!(
                "{} cannot store its state, so it cannot vote on changes of the cluster: {error}",
                self.name
            )
        }));
        self.add_releases(&mut snapshot);
        self.add_paths(&mut snapshot);
        let is_stray = self.document.is_stray();
        // If the engine knows of the removal, it has added the warning.
        if (transport.expelled > 0 || is_stray)
            && snapshot.cluster.voters_in_contact < snapshot.cluster.quorum
            && !self.directory.removed.load(Ordering::Relaxed)
        {
            snapshot.warnings.insert(0, REMOVED.into());
        }
        let mut own = snapshot.own_problems();
        own.extend(self.hooks.problems().into_iter().chain(self.undelivered.load().iter().cloned()));
        let [own_ages, other_ages] = &mut *locked(&self.problem_ages);
        own_ages.fill(&mut own);
        own.retain(|problem| !super::problems::is_passing(problem));
        let all = self.share_problems(own, &mut snapshot);
        snapshot.warnings = all.iter().filter(|it| it.fix.is_none()).map(|it| it.text.clone()).collect();
        let mut health = snapshot.summary_with(all);
        other_ages.fill(&mut health.problems);
        Some(Snapshot { health: Some(health), ..snapshot })
    }

    /// Carries out an operator's command for this node. Standby is also stored, so that it lasts over a restart.
    pub async fn node_command(&self, node_command: NodeCommand, max_wait: Duration) -> Response {
        if matches!(node_command, NodeCommand::ClearFailures) {
            self.change(Change::ClearFailures).await;
        }
        let standby = match &node_command {
            NodeCommand::Standby { on, .. } => Some(*on),
            NodeCommand::Move { .. } | NodeCommand::ForcedMove { .. } | NodeCommand::ClearFailures => None,
        };
        self.wait_while_premature(&node_command, max_wait).await;
        let result = self.ask_for_result(|answer| ToCore::NodeCommand(node_command, answer)).await;
        let (Ok(_), Some(on)) = (&result, standby) else {
            return result.map_or_else(Response::Error, Response::Done);
        };
        let dir = self.state_dir.clone();
        match tokio::task::spawn_blocking(move || state::store_standby(&dir, on)).await {
            Ok(Ok(())) => result.map_or_else(Response::Error, Response::Done),
            Ok(Err(error)) => {
                Response::Error(format!("done, but a restart of the daemon will undo it: {error}"))
            }
            Err(error) => Response::Error(error.to_string()),
        }
    }

    /// Scripts give their next command sooner than the nodes are ready for it. After the limit, it is refused with its reason.
    async fn wait_while_premature(&self, command: &NodeCommand, max_wait: Duration) {
        let began = tokio::time::Instant::now();
        while let Some(Some(limit)) = self.ask(|answer| ToCore::IsPremature(command.clone(), answer)).await
            && began.elapsed() < limit.min(max_wait)
        {
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    }

    /// Has the background thread's loop change the configuration.
    async fn change(&self, change: Change) -> Response {
        let (result_sender, result) = oneshot::channel();
        let _ = self.change_sender.send((change, result_sender)).await;
        let result = result.await.unwrap_or_else(|_| Err("the daemon is stopping".into()));
        result.map_or_else(Response::Error, Response::Done)
    }

    /// Hands the VIPs over, leaves the cluster for good, ends the daemon and deletes this node's identity.
    async fn leave(&self) -> Response {
        let dir = self.state_dir.clone();
        let marked = tokio::task::spawn_blocking(move || state::mark_left(&dir)).await;
        match marked {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Response::Error(format!("this node has not left: {error}")),
            Err(error) => return Response::Error(error.to_string()),
        }
        self.directory.leaving.store(true, Ordering::Relaxed);
        self.core.send(ToCore::Input(Input::Shutdown { leave: true }));
        let mut end = self.end.clone();
        if end.wait_for(|ended| *ended).await.is_err() {
            return Response::Error("the daemon failed before it had left the cluster; see its log".into());
        }
        match state::retire(&self.state_dir) {
            Ok(()) => Response::Done(
                "this node has handed over its VIPs and left the cluster; its daemon has ended; before it joins a cluster again, run `haclusterd reset`".into(),
            ),
            Err(error) => {
                Response::Error(format!("this node has left, but its identity could not be removed: {error}"))
            }
        }
    }
}
