//! Commands for another node, such as `haclusterd standby lb2`. The request and its response are each one QUIC stream: the byte `C`, and JSON
//! that is compressed with zstd.
//!
//! The receiver decides by the sender's key whether it obeys (`managed_from`).

use super::packed;
use crate::daemon::handles::Handles;
use crate::engine::time::Instant;
use crate::io::cluster::identity::random;
use crate::io::locked;
use crate::io::sys::clock;
use crate::io::sys::patience;
use haclusterd_proto::NodeId;
use haclusterd_proto::control::{Request, Response};
use haclusterd_proto::member::line;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// First byte of each message.
pub(in crate::daemon) const COMMAND: u8 = b'C';
/// Shorter than the time for which a command waits for its own daemon.
const TIMEOUT: Duration = Duration::from_millis(2500);
/// How long another node's command waits for a node that is not ready. With the trial of standby, that is within [`TIMEOUT`].
pub(in crate::daemon) const MAX_READY_WAIT: Duration = Duration::from_millis(700);
/// Maximum length of a message's JSON in bytes.
const MAX_JSON: usize = 1 << 20;
/// The same for a request. Any member can send requests, and a few bytes can expand to a megabyte.
const MAX_REQUEST: usize = 1024;
/// Maximum number of other nodes' requests that are carried out at the same time.
const MAX_RUNNING: usize = 8;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// A node that was cut off would get a request when it returns, long after the operator was told that it failed. So the sender first asks
    /// for the receiver's time, and the request names it.
    Request {
        id: u64,
        time: Option<Instant>,
        request: Box<Request>,
    },
    Time {
        id: u64,
        time: Instant,
    },
    Response {
        id: u64,
        unix_ms: u64,
        response: Response,
    },
}

/// Another node's request that this node must carry out. [`Remote::finish`] answers it.
pub(in crate::daemon) struct Order {
    /// The name of that node.
    pub sender: String,
    pub request: Request,
    from: NodeId,
    id: u64,
    _permit: OwnedSemaphorePermit,
}

/// The requests between this node and others that are under way.
pub(in crate::daemon) struct Remote {
    node: Arc<Handles>,
    waiting: Mutex<BTreeMap<(NodeId, u64), oneshot::Sender<Message>>>,
    running: Arc<Semaphore>,
}

impl Remote {
    pub(crate) fn new(node: Arc<Handles>) -> Remote {
        Remote { node, waiting: Mutex::default(), running: Arc::new(Semaphore::new(MAX_RUNNING)) }
    }

    /// Has the node with this name answer a request.
    pub(crate) async fn ask(&self, name: &str, request: Request) -> Response {
        let document = &self.node.document.newest().document;
        let Some(node) = document.named(name).map(|member| member.node()) else {
            let all: Vec<&str> = document.members.iter().map(|member| member.name.as_str()).collect();
            return Response::Error(format!("there is no member {name}; the members are {}", all.join(", ")));
        };
        let (sent_ms, mut was_sent) = (clock::wall_ms(), false);
        let exchanges = async {
            match self.exchange(node, None, &request).await? {
                Message::Time { time, .. } => {
                    was_sent = true;
                    self.exchange(node, Some(time), &request).await
                }
                response => Some(response),
            }
        };
        let Ok(Some(Message::Response { unix_ms, mut response, .. })) =
            patience::timeout(TIMEOUT, exchanges).await
        else {
            let doubt = if was_sent { ", but may have carried out the command" } else { "" };
            return Response::Error(format!("{name} does not answer{doubt}; see `haclusterd members`"));
        };
        match &mut response {
            // Times by this node's clock, so that the events of all nodes can be sorted.
            Response::Events(events) => {
                let own_ms = unix_ms.max(sent_ms).min(clock::wall_ms());
                for event in events {
                    event.unix_ms = own_ms.saturating_sub(unix_ms.saturating_sub(event.unix_ms));
                }
            }
            // A terminal shows them.
            Response::Done(text) | Response::Error(text) => *text = line(text, 2000),
            _ => {}
        }
        response
    }

    /// `None`: there is no connection to the node.
    async fn exchange(&self, node: NodeId, time: Option<Instant>, request: &Request) -> Option<Message> {
        let (id, (sender, answer)) = (u64::from_le_bytes(random()), oneshot::channel());
        locked(&self.waiting).retain(|_, sender| !sender.is_closed());
        locked(&self.waiting).insert((node, id), sender);
        let bytes = encode(&Message::Request { id, time, request: Box::new(request.clone()) })?;
        if self.node.transport.stream_to(node, bytes) { answer.await.ok() } else { None }
    }

    /// Handles a message that begins with [`COMMAND`]. `managed_from`: as in this node's configuration.
    pub(crate) fn receive(&self, from: NodeId, bytes: &[u8], managed_from: &[String]) -> Option<Order> {
        let is_asked =
            locked(&self.waiting).iter().any(|((node, _), sender)| *node == from && !sender.is_closed());
        let message = decode(bytes, if is_asked { MAX_JSON } else { MAX_REQUEST })?;
        let (id, time, request) = match message {
            Message::Request { id, time, request } => (id, time, request),
            Message::Time { id, .. } | Message::Response { id, .. } => {
                let _ = locked(&self.waiting).remove(&(from, id))?.send(message);
                return None;
            }
        };
        let document = &self.node.document.newest().document;
        let name = document.name_of(from);
        if !document.may_manage(from) || !managed_from.is_empty() && !managed_from.contains(&name) {
            let text = format!(
                "cluster.managed_from does not list {name}: run the command on {}",
                managed_from.join(" or ")
            );
            self.respond(from, id, Response::Error(text));
            return None;
        }
        if request.command().is_some() && time.is_none_or(|time| clock::now().since(time) > TIMEOUT) {
            let _ = encode(&Message::Time { id, time: clock::now() })
                .map(|bytes| self.node.transport.stream_to(from, bytes));
            return None;
        }
        let Ok(permit) = self.running.clone().try_acquire_owned() else {
            self.respond(
                from,
                id,
                Response::Error("that node is busy with other commands; try again".into()),
            );
            return None;
        };
        Some(Order { sender: name, request: *request, from, id, _permit: permit })
    }

    pub(crate) fn finish(&self, order: Order, response: Response) {
        self.respond(order.from, order.id, response);
    }

    /// Sends a response. Of a list that is too long, it sends the newer part.
    fn respond(&self, to: NodeId, id: u64, mut response: Response) {
        loop {
            match (
                encode(&Message::Response { id, unix_ms: clock::wall_ms(), response: response.clone() }),
                &mut response,
            ) {
                (Some(bytes), _) => {
                    let _ = self.node.transport.stream_to(to, bytes);
                    return;
                }
                (None, Response::Events(all)) if all.len() > 1 => drop(all.drain(..all.len() / 2)),
                (None, Response::History(all)) if all.len() > 1 => drop(all.drain(..all.len() / 2)),
                (None, Response::Error(_)) => return,
                (None, _) => {
                    response = Response::Error("the answer is too long; run the command on that node".into())
                }
            }
        }
    }
}

/// `None`: the message is too long.
pub(crate) fn encode(message: &Message) -> Option<Vec<u8>> {
    packed::encode(COMMAND, message, MAX_JSON)
}

/// `None`: the message is malformed, or its JSON is longer than `max` bytes.
pub(crate) fn decode(bytes: &[u8], max: usize) -> Option<Message> {
    packed::decode(bytes, max)
}
