//! A conversation about files, on a QUIC stream of its own. So it stays on the connection whose key was checked.
//!
//! Each *frame* is its length in four bytes, and then a [`Message`] in JSON or the contents of one file. An empty frame, once a
//! second, says that the sender is alive, because a test of nginx can take minutes.
//!
//! ```text
//! a push                          catching up, or `files diff`
//! Begin   -> Ready                Heads  -> HeadsAre
//! Offer   -> Wants                Fetch  -> Trees
//! Install, contents -> Done       Wants  -> contents
//! Undo    -> Done
//! ```
//!
//! Each answer can be `Refused`. A push ends when its stream does.

use super::store::{Version, Versions};
use super::tree::{Contents, Digest, List, MAX_BYTES};
use crate::io::sys::patience;
use haclusterd_proto::member::line;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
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
/// Maximum length in bytes of another host's text, which a terminal will show.
const MAX_TEXT: usize = 2000;
const LOST: &str = "the connection was lost";

/// The files of one path, without their contents.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Outline {
    pub(crate) path: PathBuf,
    /// `None`: these are a host's present files.
    pub(crate) version: Option<Version>,
    pub(crate) list: List,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Message {
    /// The receiver takes no other push until this one ends.
    Begin,
    /// The receiver's versions, and the sites in its present files, or why those fail their test.
    Ready {
        versions: Versions,
        sites: Result<BTreeSet<String>, String>,
    },
    Offer {
        trees: Vec<Outline>,
        overwrite: bool,
    },
    /// The contents that the receiver lacks, in the order in which they must be sent.
    Wants(BTreeSet<Digest>),
    /// `sites`: those whose answers must not get worse. `None`: all.
    Install {
        sites: Option<BTreeSet<String>>,
    },
    Undo,
    /// Asks for the number and the digest of each path's version.
    Heads,
    HeadsAre(BTreeMap<PathBuf, (u64, Digest)>),
    /// Asks for the versions of these paths, or for their present files.
    Fetch {
        paths: BTreeSet<PathBuf>,
        from_disk: bool,
    },
    Trees(Vec<Outline>),
    Done(String),
    Refused(String),
    /// The offer would replace the receiver's own edits, or a version that the sender lacks.
    Differs(String),
    /// The new files have passed nginx's test, but a site's answer has got worse.
    SiteFailed(String),
}

impl Message {
    /// Decodes a message, and checks that no list in it could lead outside of its path.
    pub fn decode(bytes: &[u8]) -> Result<Message, String> {
        let mut message = serde_json::from_slice(bytes)
            .map_err(|error| line(&format!("unknown message: {error}"), MAX_TEXT))?;
        match &mut message {
            Message::Offer { trees, .. } | Message::Trees(trees) => {
                for Outline { path, version, list } in trees.iter() {
                    list.check(path)?;
                    if version.as_ref().is_some_and(|it| !it.is_sound() || it.tree != list.digest()) {
                        return Err("a version does not fit its files".into());
                    }
                }
                if trees.iter().map(|it| &it.path).collect::<BTreeSet<_>>().len() < trees.len() {
                    return Err("a path is named twice".into());
                }
            }
            Message::Ready { versions, .. } if !versions.values().all(Version::is_sound) => {
                return Err("a version is malformed".into());
            }
            Message::Done(text)
            | Message::Refused(text)
            | Message::Differs(text)
            | Message::SiteFailed(text) => *text = line(text, MAX_TEXT),
            _ => {}
        }
        Ok(message)
    }

    /// The error for an answer that does not continue the conversation.
    pub(crate) fn into_refusal(self) -> String {
        match self {
            Message::Refused(why) | Message::Differs(why) | Message::SiteFailed(why) => why,
            _ => "unexpected message: check that both hosts have the same release".into(),
        }
    }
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

    /// Both ends of a conversation within this process.
    pub(crate) fn pair() -> (Channel, Channel) {
        let end = |stream| {
            let (reader, writer) = tokio::io::split(stream);
            Channel::new(writer, reader)
        };
        let (one, other) = tokio::io::duplex(PIECE);
        (end(one), end(other))
    }

    /// Returns no error, because the other host may have refused and hung up. The next [`Channel::receive`] tells.
    pub(crate) async fn send(&mut self, message: &Message) {
        let _ = self.write_frame(&serde_json::to_vec(message).unwrap_or_default()).await;
    }

    pub(crate) async fn receive(&mut self) -> Result<Message, String> {
        let frame = self.read_frame().await?;
        // A long list would delay the checks on this thread.
        tokio::task::spawn_blocking(move || Message::decode(&frame))
            .await
            .map_err(|error| error.to_string())?
    }

    pub(crate) async fn ask(&mut self, message: &Message) -> Result<Message, String> {
        self.send(message).await;
        self.receive().await
    }

    /// Answers [`Message::Wants`]. An empty file needs no frame.
    pub(crate) async fn send_contents(
        &mut self,
        wanted: &BTreeSet<Digest>,
        all: &Contents,
    ) -> Result<(), String> {
        for digest in wanted {
            self.write_frame(all.get(digest).ok_or("an unknown file was requested")?).await?;
        }
        Ok(())
    }

    /// Adds the contents that [`wanted`] has returned to `known`.
    pub(crate) async fn receive_contents(
        &mut self,
        trees: &[Outline],
        known: &mut Contents,
    ) -> Result<(), String> {
        known.insert(Digest::of(&[]), bytes::Bytes::new());
        let sizes: BTreeMap<&Digest, u64> = trees.iter().flat_map(|it| it.list.files()).collect();
        for digest in wanted(trees, known) {
            let bytes = self.read_frame().await?;
            if sizes[&digest] != bytes.len() as u64 || Digest::of(&bytes) != digest {
                return Err("a file has arrived with other contents".into());
            }
            known.insert(digest, bytes.into());
        }
        Ok(())
    }

    async fn write_frame(&mut self, bytes: &[u8]) -> Result<(), String> {
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes();
        let mut writer = patience::timeout(SILENCE_TIMEOUT, self.writer.lock()).await.map_err(|_| LOST)?;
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

    async fn read_frame(&mut self) -> Result<Vec<u8>, String> {
        let mut length = 0;
        while length == 0 {
            length = in_time(self.reader.read_u32()).await?;
        }
        if u64::from(length) > MAX_BYTES {
            return Err("a message is too long".into());
        }

        let mut bytes = vec![0; length as usize];
        for piece in bytes.chunks_mut(PIECE) {
            in_time(self.reader.read_exact(piece)).await?;
        }
        Ok(bytes)
    }
}

/// The contents of these trees that must be sent.
pub(crate) fn wanted(trees: &[Outline], known: &Contents) -> BTreeSet<Digest> {
    let files = trees.iter().flat_map(|it| it.list.files());
    files
        .filter(|(digest, size)| *size > 0 && !known.contains_key(digest))
        .map(|(digest, _)| digest.clone())
        .collect()
}

async fn in_time<T>(step: impl Future<Output = std::io::Result<T>>) -> Result<T, String> {
    patience::timeout(SILENCE_TIMEOUT, step).await.ok().and_then(Result::ok).ok_or_else(|| LOST.into())
}
