//! Routes the requests from the control socket and from other nodes to the parts that answer them.

use super::{handover, new_key, node_commands};
use crate::daemon::cluster::remote::{self, Remote};
use crate::daemon::cluster::tokens;
use crate::daemon::core::queues::{CommandResult, NO_ANSWER, ToCore};
use crate::daemon::files::SharedFiles;
use crate::daemon::handles::Handles;
use crate::daemon::report::alerts::Receivers;
use crate::daemon::report::owners::Owners;
use crate::daemon::report::status::Status;
use crate::daemon::settings::Caution;
use crate::daemon::settings::versions;
use haclusterd_proto::NodeId;
use haclusterd_proto::control::{ConfigTable, NodeCommand, Request, Response, SettingsRequest, TokenRequest};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// How long a command waits for a node that is not ready, even with the longest lease. The operator's program waits for 30 s.
const MAX_READY_WAIT: Duration = Duration::from_secs(20);

/// Sends changes to the background thread's loop, each with a sender for the result.
pub(in crate::daemon) type ChangeSender = mpsc::Sender<(Change, oneshot::Sender<CommandResult>)>;

pub(in crate::daemon) struct ControlApi {
    node: Arc<Handles>,
    status: Arc<Status>,
    owners: Arc<Owners>,
    receivers: Arc<Receivers>,
    files: Arc<SharedFiles>,
    remote: Remote,
    change_sender: ChangeSender,
    /// Becomes true once the core thread has ended.
    end: watch::Receiver<bool>,
}

/// A change of the configuration. The background thread applies one after the other.
pub(in crate::daemon) enum Change {
    Reload(Caution),
    ShowConfig(oneshot::Sender<Vec<ConfigTable>>),
    ShowSettings,
    /// Make the checks forget the failures that they keep.
    ClearFailures,
    Priority(u8),
    EditSettings(SettingsRequest, Caution),
    DryRun(SettingsRequest, Caution),
    /// Apply the cluster settings that were just decided.
    ApplySettings,
}

impl ControlApi {
    pub(crate) fn new(
        node: Arc<Handles>,
        status: Arc<Status>,
        owners: Arc<Owners>,
        receivers: Arc<Receivers>,
        files: Arc<SharedFiles>,
        change_sender: ChangeSender,
        end: watch::Receiver<bool>,
    ) -> ControlApi {
        ControlApi {
            remote: Remote::new(node.clone()),
            node,
            status,
            owners,
            receivers,
            files,
            change_sender,
            end,
        }
    }

    /// Carries out a request. Returns once it is done or refused.
    pub(crate) async fn answer(&self, request: Request) -> Response {
        let (request, caution) = match request {
            Request::On { node, request } if node == self.node.name => (*request, Caution::Usual),
            Request::Forced(request) => (*request, Caution::Forced),
            request => (request, Caution::Usual),
        };
        let changes_cluster = match &request {
            Request::Voters(_) | Request::DryRun(_) => true,
            Request::Settings(request) => *request != SettingsRequest::Show,
            Request::Tokens(request) => *request != TokenRequest::List,
            _ => false,
        };
        if changes_cluster && let Err(reason) = self.node.document.check_permission() {
            return Response::Error(reason);
        }
        match request {
            Request::Snapshot => match self.status.snapshot().await {
                Some(snapshot) => Response::Snapshot(Box::new(snapshot)),
                None => Response::Error(NO_ANSWER.into()),
            },
            Request::Leave => node_commands::leave(&self.node, &self.status, self.end.clone())
                .await
                .map_or_else(Response::Error, Response::Done),
            Request::HandOver => Response::Done(handover::run(&self.node, &self.status).await.into()),
            Request::Voters(request) => {
                let result = self.node.core.ask_for_result(|answer| ToCore::Voters(request, answer)).await;
                result.map_or_else(Response::Error, Response::Done)
            }
            Request::Node(node_command) => self.node_command(node_command, MAX_READY_WAIT).await,
            Request::Forecast { down } => {
                let forecast = self.node.core.ask_for_result(|answer| ToCore::Forecast(down, answer)).await;
                forecast.map_or_else(Response::Error, Response::Forecast)
            }
            Request::Reload => self.change(Change::Reload(caution)).await,
            Request::Config => {
                let (sender, tables) = oneshot::channel();
                let refusal = self.change(Change::ShowConfig(sender)).await;
                tables.await.map_or(refusal, Response::Config)
            }
            Request::RotateKey => match new_key::rotate(&self.node, &self.status).await {
                Ok(text) => Response::Done(text + &self.files.after_new_key().unwrap_or_default()),
                Err(why) => Response::Error(why),
            },
            Request::Files(request) => {
                self.files.answer(request).await.map_or_else(Response::Error, Response::Files)
            }
            Request::Settings(SettingsRequest::Show) => self.change(Change::ShowSettings).await,
            Request::Settings(request) => self.change(Change::EditSettings(request, caution)).await,
            Request::DryRun(request) => self.change(Change::DryRun(request, caution)).await,
            Request::Forced(_) => Response::Error("this request cannot be forced".into()),
            Request::History => Response::History(versions::completed(&self.node, &self.remote).await),
            Request::WasUnchanged => Response::WasUnchanged(versions::was_unchanged(&self.node)),
            Request::Ranking { vip } => match self.node.core.ask(|answer| ToCore::Ranking(vip, answer)).await
            {
                Some(ranking) => Response::Ranking(ranking),
                None => Response::Error(NO_ANSWER.into()),
            },
            Request::Sites => match self.node.core.ask(ToCore::Sites).await {
                Some(overview) => Response::Sites(overview.table().clone()),
                None => Response::Error(NO_ANSWER.into()),
            },
            Request::Owners => Response::Owners(self.owners.history().last(usize::MAX)),
            Request::Outages => Response::Outages(self.owners.history().outages()),
            Request::TestAlert => {
                self.receivers.test(&self.status).await.map_or_else(Response::Error, Response::Done)
            }
            Request::Priority(priority) => self.change(Change::Priority(priority)).await,
            Request::On { node, request } => node_commands::ask_other(&self.remote, &node, *request).await,
            Request::Tokens(request) => tokens::answer(&self.node, request).await,
            Request::Events { after } => Response::Events(self.node.events.after(after)),
        }
    }

    /// Handles a message that begins with [`remote::COMMAND`]. `managed_from`: as in this node's configuration.
    pub(crate) fn receive_command(
        self: &Arc<ControlApi>,
        from: NodeId,
        bytes: &[u8],
        managed_from: &[String],
    ) {
        let Some(order) = self.remote.receive(from, bytes, managed_from) else { return };
        let api = self.clone();
        tokio::spawn(async move {
            let response = api.obey(&order.sender, order.request.clone()).await;
            api.remote.finish(order, response);
        });
    }

    /// Carries out the request of the node `sender`.
    async fn obey(&self, sender: &str, request: Request) -> Response {
        let command = request.command();
        let response = match request {
            Request::History => Response::History(versions::own(&self.node)),
            Request::Snapshot | Request::Events { .. } | Request::Priority(_) => self.answer(request).await,
            Request::Node(
                command @ (NodeCommand::Standby { force: false, .. } | NodeCommand::ClearFailures),
            ) => self.node_command(command, remote::MAX_READY_WAIT).await,
            _ => Response::Error("this command only works on the node itself".into()),
        };
        if let (Some(command), Response::Done(_)) = (command, &response) {
            let text = format!("an operator on {sender} ran `haclusterd {command}` for this node");
            tracing::info!("{text}");
            self.node.events.note(false, &text);
        }
        response
    }

    async fn node_command(&self, command: NodeCommand, max_wait: Duration) -> Response {
        if matches!(command, NodeCommand::ClearFailures) {
            self.change(Change::ClearFailures).await;
        }
        node_commands::run(&self.node, command, max_wait).await
    }

    /// Has the background thread's loop change the configuration.
    async fn change(&self, change: Change) -> Response {
        let (result_sender, result) = oneshot::channel();
        let _ = self.change_sender.send((change, result_sender)).await;
        let result = result.await.unwrap_or_else(|_| Err("the daemon is stopping".into()));
        result.map_or_else(Response::Error, Response::Done)
    }
}
