//! `haclusterd files`: hosts that trust each other share nginx's files.
//!
//! * `push`: sends this host's files to all, and takes them back if they fail anywhere.
//! * `receiver`: a host's side of a push. The pushing host is a receiver too.
//! * `install`: writes, tests and loads a version, or restores the one before.
//! * `catch_up`: fetches the versions that this host has missed. `reader`: answers that, and `files diff`.
//!
//! The cluster's voters decide nothing here. Each conversation needs a connection whose key is a member's, and is in this host's own file.

mod catch_up;
mod install;
mod push;
mod reader;
mod receiver;

use super::core::queues::ToCore;
use super::handles::Handles;
use super::report::reports::Reports;
use super::report::status::Status;
use crate::config::Config;
use crate::config::files::Files;
use crate::engine::Input;
use crate::io::checks::nginx::Reloader;
use crate::io::cluster::identity::random;
use crate::io::cluster::quic::Conversation;
use crate::io::files::channel::{Channel, Message};
use crate::io::files::store::{self, Versions};
use crate::io::locked;
use crate::io::sys::patience;
use haclusterd_proto::files::{FilesRequest, FilesResponse, PushOptions, PushReport};
use haclusterd_proto::key::PublicKey;
use haclusterd_proto::{Level, NodeId, Role};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// Number of pushes whose reports are kept for their commands.
const MAX_REPORTS: usize = 16;
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct SharedFiles {
    node: Arc<Handles>,
    status: Arc<Status>,
    reports: Arc<Reports>,
    settings: Mutex<Arc<Settings>>,
    /// Held for a whole push, or for catching up.
    turn: tokio::sync::Mutex<()>,
    /// The versions that other hosts may fetch. One that a push could still take back is not among them.
    published: Mutex<Versions>,
    /// Wakes the task that catches up.
    news: Notify,
    pushes: Mutex<VecDeque<(u64, Arc<Mutex<PushReport>>)>>,
}

struct Settings {
    files: Option<Files>,
    nginx: Reloader,
    lease: Duration,
    /// Why this node could not share files, whatever its configuration says about them.
    obstacle: Option<&'static str>,
}

impl Settings {
    fn new(config: &Config) -> Settings {
        let obstacle = if config.node.role == Role::Witness {
            Some("is a witness, which shares no files")
        } else if config.is_keepalived_conf() {
            Some("runs a keepalived.conf: first run `haclusterd migrate --finish`")
        } else if !rustix::process::geteuid().is_root() {
            Some("needs a daemon that runs as root to share files")
        } else {
            None
        };
        Settings {
            files: config.files.clone(),
            nginx: Reloader::new(config),
            lease: config.cluster.timers.lease,
            obstacle,
        }
    }
}

impl SharedFiles {
    pub(super) fn new(
        node: Arc<Handles>,
        status: Arc<Status>,
        reports: Arc<Reports>,
        config: &Config,
    ) -> SharedFiles {
        SharedFiles {
            node,
            status,
            reports,
            settings: Mutex::new(Arc::new(Settings::new(config))),
            turn: tokio::sync::Mutex::default(),
            published: Mutex::default(),
            news: Notify::new(),
            pushes: Mutex::default(),
        }
    }

    pub(super) fn configure(&self, config: &Config) {
        *locked(&self.settings) = Arc::new(Settings::new(config));
        self.compare_soon();
    }

    /// Compares the versions now, for example because a host has connected.
    pub(super) fn compare_soon(&self) {
        self.news.notify_one();
    }

    /// Takes back an interrupted change, and then keeps catching up.
    pub(super) async fn run(self: Arc<Self>) {
        catch_up::run(&self).await;
    }

    /// A line on what an operator must do after `rotate-key`. `None`: this host shares no files.
    pub(super) fn after_new_key(&self) -> Option<String> {
        let name = &self.node.name;
        self.files()
            .ok()
            .map(|_| format!("\nto share files again, run on the other hosts: haclusterd files trust {name}"))
    }

    pub(super) async fn answer(self: &Arc<Self>, request: FilesRequest) -> Result<FilesResponse, String> {
        match request {
            FilesRequest::Keys(names) => self.keys(&names).await.map(FilesResponse::Keys),
            FilesRequest::Push(options) => self.start_push(options).map(FilesResponse::Started),
            FilesRequest::Progress(id) => {
                let report =
                    locked(&self.pushes).iter().find(|it| it.0 == id).map(|it| locked(&it.1).clone());
                let lost = "the daemon has restarted during the push: run the command again";
                report.map(FilesResponse::Progress).ok_or_else(|| lost.into())
            }
            FilesRequest::Diff(node) => reader::diff(self, node).await.map(FilesResponse::Diff),
        }
    }

    /// Answers a conversation that another member has begun.
    pub(super) async fn serve(self: Arc<Self>, Conversation { key, send, receive }: Conversation) {
        let mut channel = Channel::new(send, receive);
        let result = async {
            let sender = self.trusted_name(&key)?;
            match channel.receive().await? {
                Message::Begin => {
                    receiver::serve(&self, &mut channel, receiver::Pusher::Other(&sender, &key)).await
                }
                request => Ok(reader::serve(&self, &mut channel, request).await?),
            }
        };
        if let Err(failure) = result.await {
            channel.send(&failure.into_message()).await;
        }
    }

    async fn keys(&self, names: &[String]) -> Result<Vec<(String, String)>, String> {
        self.check_possible()?;
        self.nginx().find().await?;

        let document = &self.node.document.newest().document;
        let mut keys = vec![(self.node.name.clone(), self.node.identity.public_key().fingerprint())];
        for name in names.iter().filter(|name| **name != self.node.name) {
            let member = document
                .named(name)
                .ok_or_else(|| format!("there is no member {name}; see `haclusterd members`"))?;
            if member.role == Role::Witness {
                return Err(format!("{name} is a witness, which shares no files"));
            }
            self.check_level(member.node(), name)?;
            keys.push((name.clone(), member.key.fingerprint()));
        }
        Ok(keys)
    }

    fn start_push(self: &Arc<Self>, options: PushOptions) -> Result<u64, String> {
        self.check_paths(&options.paths)?;

        let (id, report) = (u32::from_le_bytes(random()).into(), Arc::<Mutex<PushReport>>::default());
        let mut pushes = locked(&self.pushes);
        pushes.truncate(MAX_REPORTS - 1);
        pushes.push_front((id, report.clone()));
        tokio::spawn(push::run(self.clone(), options, report));
        Ok(id)
    }

    fn check_possible(&self) -> Result<(), String> {
        locked(&self.settings).obstacle.map_or(Ok(()), |why| Err(format!("{} {why}", self.node.name)))
    }

    fn files(&self) -> Result<Files, String> {
        self.check_possible()?;
        let name = &self.node.name;
        let files = locked(&self.settings).files.clone();
        files.ok_or_else(|| format!("{name} shares no files: run `haclusterd files trust` there, with the names of the other hosts"))
    }

    fn nginx(&self) -> Reloader {
        locked(&self.settings).nginx.clone()
    }

    fn check_paths<'a>(&self, paths: impl IntoIterator<Item = &'a PathBuf>) -> Result<(), String> {
        let files = self.files()?;
        match paths.into_iter().find(|path| !files.paths.contains(path)) {
            Some(path) => Err(format!("files.paths on {} does not list {}", self.node.name, path.display())),
            None => Ok(()),
        }
    }

    fn check_level(&self, node: NodeId, name: &str) -> Result<(), String> {
        if self.node.transport.level(node).is_some_and(|level| level < Level::FILES) {
            return Err(format!("{name} has release 0.6.0, which cannot share files: upgrade it"));
        }
        Ok(())
    }

    /// The name of the member with this key, if it may read and replace this host's files.
    fn trusted_name(&self, key: &PublicKey) -> Result<String, String> {
        let (files, members) = (self.files()?, &self.node.identity.members);
        let Some((name, Role::Member)) = members.node_with(key).and_then(|node| members.get(node)) else {
            return Err(format!("{} only shares files with members that are not witnesses", self.node.name));
        };

        if !files.trusts(&key.fingerprint()) {
            let own = &self.node.name;
            return Err(format!(
                "{own} does not trust the key of {name}; run on {own}: haclusterd files trust {name}"
            ));
        }
        Ok(name)
    }

    /// Begins a conversation with a trusted member.
    async fn open(&self, node: NodeId, name: &str) -> Result<Channel, String> {
        self.check_level(node, name)?;
        let opened = patience::timeout(OPEN_TIMEOUT, self.node.transport.converse(node)).await.ok().flatten();
        let Conversation { key, send, receive } = opened.ok_or_else(|| {
            format!("{} has no connection to {name}; see `haclusterd status`", self.node.name)
        })?;
        self.trusted_name(&key)?;
        Ok(Channel::new(send, receive))
    }

    /// Takes back a change that a crash has interrupted. The caller has the turn.
    async fn recover(&self) -> Result<(), String> {
        let state_dir = self.node.state_dir.clone();
        if blocking(move || store::recover(&state_dir)).await? {
            self.node.events.note(true, "a change of the shared files was interrupted, and was taken back");
            let nginx = self.nginx();
            if let Err(why) = async { nginx.reload(&nginx.test().await?).await }.await {
                tracing::warn!("cannot load the restored files: {why}");
            }
        }
        Ok(())
    }

    /// Offers the stored versions to other hosts, and tells the engine about them. The caller has the turn.
    async fn publish(&self) -> Result<Versions, String> {
        let state_dir = self.node.state_dir.clone();
        let mut versions = blocking(move || store::versions(&state_dir)).await?;
        let paths = self.files().map(|files| files.paths).unwrap_or_default();
        versions.retain(|path, _| paths.contains(path));

        let numbers = versions.values().map(|it| (it.origin, it.number)).collect();
        self.node.core.send(ToCore::Input(Input::Files(numbers)));
        locked(&self.published).clone_from(&versions);
        Ok(versions)
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?
}
