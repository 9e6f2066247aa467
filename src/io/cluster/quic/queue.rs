//! The messages that wait for a stream of one connection.

use super::STREAM_MAX;
use haclusterd_proto::cluster::MAX_VIPS;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// Maximum number of ordinary messages. Their senders repeat those that do not fit.
pub(super) const MAX_QUEUED: usize = 64;
/// Maximum number of bulk messages, and their size together. Nobody repeats these.
const MAX_BULK: usize = 2 * MAX_VIPS;
const MAX_BULK_BYTES: usize = MAX_QUEUED * STREAM_MAX;

pub(super) enum Outgoing {
    Message(Vec<u8>),
    /// Answered once the peer has acknowledged everything that was queued before it.
    Flush(oneshot::Sender<()>),
}

/// With the room that it takes.
type Bulk = (Outgoing, Option<OwnedSemaphorePermit>);

#[derive(Clone)]
pub(super) struct Sender {
    ordinary: mpsc::Sender<Outgoing>,
    bulk: mpsc::Sender<Bulk>,
    /// One permit for each byte that still fits into `bulk`.
    room: Arc<Semaphore>,
}

pub(super) struct Receiver {
    ordinary: mpsc::Receiver<Outgoing>,
    bulk: mpsc::Receiver<Bulk>,
}

pub(super) fn new() -> (Sender, Receiver) {
    let (ordinary, ordinary_receiver) = mpsc::channel(MAX_QUEUED);
    let (bulk, bulk_receiver) = mpsc::channel(MAX_BULK);
    let room = Arc::new(Semaphore::new(MAX_BULK_BYTES));
    (Sender { ordinary, bulk, room }, Receiver { ordinary: ordinary_receiver, bulk: bulk_receiver })
}

impl Sender {
    /// Returns false if there is no room.
    pub(crate) fn send(&self, message: Vec<u8>) -> bool {
        self.ordinary.try_send(Outgoing::Message(message)).is_ok()
    }

    /// Like [`Sender::send`], but ordinary messages go first: a lease may depend on them.
    pub(crate) fn send_in_bulk(&self, message: Vec<u8>) -> bool {
        let size = u32::try_from(message.len()).unwrap_or(u32::MAX);
        let Ok(room) = self.room.clone().try_acquire_many_owned(size) else { return false };
        self.bulk.try_send((Outgoing::Message(message), Some(room))).is_ok()
    }

    /// Returns once the peer has acknowledged all queued messages, or when the connection has ended.
    pub(crate) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        if self.bulk.send((Outgoing::Flush(done), None)).await.is_ok() {
            let _ = flushed.await;
        }
    }
}

impl Receiver {
    pub(crate) async fn recv(&mut self) -> Option<Outgoing> {
        tokio::select! {
            biased;
            Some(next) = self.ordinary.recv() => Some(next),
            Some((next, _room)) = self.bulk.recv() => Some(next),
            else => None,
        }
    }
}
