//! A conversation about files, on a QUIC stream of its own. So it stays on the connection whose key was checked.
//!
//! Each *frame* is its length in four bytes, and then its contents. A message is one frame of JSON. If it carries files, a frame with
//! their number follows, and then one for each. An empty frame, once a second, says that the sender is alive, because a test of nginx
//! can take minutes.

use crate::io::sys::patience;
use bytes::Bytes;
use haclusterd_files::host::Unreached;
use haclusterd_files::message::Message;
use haclusterd_files::tree::{Digest, MAX_BYTES, MAX_ENTRIES};
use haclusterd_proto::files::MAX_PATHS;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The sender pauses after this many bytes, because the thread that renews the leases also encrypts them.
const PIECE: usize = 32 * 1024;
const PAUSE: Duration = Duration::from_millis(1);

/// The frames of a message. A long list takes a while.
pub(crate) fn encode(mut message: impl Message) -> Vec<Bytes> {
    let mut frames = vec![serde_json::to_vec(&message).unwrap_or_default().into()];
    if let Some(contents) = message.contents() {
        contents.retain(|_, bytes| !bytes.is_empty());
        frames.push(contents.len().to_string().into());
        frames.extend(contents.values().cloned());
    }
    frames
}

/// Decodes a message. `files`: calls [`Channel::receive_files`], if it carries some.
pub(crate) fn decode<M: Message>(
    frame: &[u8],
    files: impl FnOnce() -> Result<Vec<Bytes>, Unreached>,
) -> Result<M, Unreached> {
    let mut message = M::decode(frame).map_err(Unreached::Refused)?;
    if let Some(contents) = message.contents() {
        contents.extend(files()?.into_iter().chain([Bytes::new()]).map(|bytes| (Digest::of(&bytes), bytes)));
    }
    Ok(message)
}

type Writer = Arc<Mutex<dyn AsyncWrite + Send + Unpin>>;

pub(crate) struct Channel {
    writer: Writer,
    reader: Box<dyn AsyncRead + Send + Sync + Unpin>,
    /// Bytes since the last pause.
    unpaced: usize,
    _heartbeat: JoinSet<()>,
}

impl Channel {
    pub(crate) fn new(
        writer: impl AsyncWrite + Send + Unpin + 'static,
        reader: impl AsyncRead + Send + Sync + Unpin + 'static,
    ) -> Channel {
        let writer: Writer = Arc::new(Mutex::new(writer));
        let (mut heartbeat, shared) = (JoinSet::new(), writer.clone());
        heartbeat.spawn(async move {
            loop {
                tokio::time::sleep(HEARTBEAT_INTERVAL).await;
                if shared.lock().await.write_u32(0).await.is_err() {
                    return;
                }
            }
        });
        Channel { writer, reader: Box::new(reader), unpaced: 0, _heartbeat: heartbeat }
    }

    /// Returns no error, because the other host may have refused and hung up. The next [`Channel::receive`] tells.
    pub(crate) async fn send(&mut self, frames: Vec<Bytes>) {
        for frame in frames {
            if self.write_frame(&frame).await.is_err() {
                return;
            }
        }
    }

    /// The files that follow a message.
    pub(crate) async fn receive_files(&mut self) -> Result<Vec<Bytes>, Unreached> {
        let too_many = || Unreached::Refused("a message has too many or too large files".into());
        let count = serde_json::from_slice(&self.receive().await?)
            .ok()
            .filter(|count| *count <= MAX_PATHS * MAX_ENTRIES);

        let (mut files, mut size) = (Vec::new(), 0);
        for _ in 0..count.ok_or_else(too_many)? {
            let file = self.receive().await?;
            size += file.len() as u64;
            if size > MAX_PATHS as u64 * MAX_BYTES {
                return Err(too_many());
            }
            files.push(file);
        }
        Ok(files)
    }

    async fn write_frame(&mut self, bytes: &[u8]) -> Result<(), Unreached> {
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes();
        let mut writer =
            patience::timeout(SILENCE_TIMEOUT, self.writer.lock()).await.map_err(|_| Unreached::Lost)?;
        for piece in [&length[..]].into_iter().chain(bytes.chunks(PIECE)) {
            in_time(writer.write_all(piece)).await?;
            self.unpaced += piece.len();
            if self.unpaced >= PIECE {
                self.unpaced = 0;
                tokio::time::sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    /// The next frame.
    pub(crate) async fn receive(&mut self) -> Result<Bytes, Unreached> {
        let mut length = 0;
        while length == 0 {
            length = in_time(self.reader.read_u32()).await?;
        }
        if u64::from(length) > MAX_BYTES {
            return Err(Unreached::Refused("a message is too long".into()));
        }

        let mut bytes = vec![0; length as usize];
        for piece in bytes.chunks_mut(PIECE) {
            in_time(self.reader.read_exact(piece)).await?;
        }
        Ok(bytes.into())
    }
}

async fn in_time<T>(step: impl Future<Output = std::io::Result<T>>) -> Result<T, Unreached> {
    patience::timeout(SILENCE_TIMEOUT, step).await.ok().and_then(Result::ok).ok_or(Unreached::Lost)
}
