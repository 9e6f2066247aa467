//! `haclusterd files`: connects the rules of the crate `haclusterd-files` with this daemon.
//!
//! * `jobs`: runs the rules on threads. `worker` gives them the other hosts, and `service` what reads the files: `nginx` and other
//!   `programs`.
//! * `rounds`: compares the hosts every few seconds.
//! * `conversations`: checks the key at the other end, and answers.
//!
//! The cluster's voters decide nothing here. Each conversation needs a connection whose key is a member's, and is in this host's own file.

mod conversations;
mod jobs;
mod nginx;
mod programs;
mod rounds;
mod service;
mod worker;

use super::core::queues::ToCore;
use super::handles::Handles;
use super::report::reports::Reports;
use super::report::status::Status;
use crate::config::Config;
use crate::config::files::{Checked, Commands, Files, Program, Readers, UNKNOWN_SERVICE};
use crate::engine::Input;
use crate::io::checks::baseline::Baseline;
use crate::io::checks::nginx::Reloader;
use crate::io::cluster::identity::random;
use crate::io::files::mounts;
use crate::io::files::places::{self, Places};
use crate::io::files::read::Stamp;
use crate::io::locked;
use haclusterd_files::host::{Host, Sites};
use haclusterd_files::scope::Scope;
use haclusterd_files::watch::Memory;
use haclusterd_files::{catch_up, diff, push, reader};
use haclusterd_proto::document::Member;
use haclusterd_proto::files::{FilesRequest, FilesResponse, PushReport};
use haclusterd_proto::sites::Sharing;
use haclusterd_proto::{Level, Role};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Notify;

/// Number of pushes whose reports are kept for their commands.
const MAX_REPORTS: usize = 16;

pub(super) struct SharedFiles {
    node: Arc<Handles>,
    status: Arc<Status>,
    reports: Arc<Reports>,
    settings: Mutex<Arc<Settings>>,
    /// Held for a whole push, a restore or a round.
    turn: Arc<tokio::sync::Mutex<()>>,
    memory: Mutex<Memory>,
    /// When this daemon has last reloaded nginx, and with which sites.
    reloaded: Mutex<Option<(SystemTime, Sites)>>,
    /// The files with which it has last reloaded another service.
    loaded_by_other: Mutex<Option<Stamp>>,
    /// Wakes the task of the rounds.
    news: Notify,
    /// The operator has run `clear-failures` since the last round.
    is_cleared: AtomicBool,
    pushes: Mutex<VecDeque<(u64, Arc<Mutex<PushReport>>)>>,
    started: Instant,
}

struct Settings {
    files: Option<Files>,
    checked: Checked,
    nginx: Reloader,
    baseline: Baseline,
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
            checked: Checked::new(&config.checks),
            nginx: Reloader::new(config),
            baseline: Baseline::new(config),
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
            turn: Arc::default(),
            memory: Mutex::default(),
            reloaded: Mutex::default(),
            loaded_by_other: Mutex::default(),
            news: Notify::new(),
            is_cleared: AtomicBool::new(false),
            pushes: Mutex::default(),
            started: Instant::now(),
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

    /// Accepts the hosts that do not trust this one.
    pub(super) fn clear_failures(&self) {
        self.is_cleared.store(true, Ordering::Relaxed);
        self.compare_soon();
    }

    /// Takes back an interrupted change, and then keeps comparing the hosts.
    pub(super) async fn run(self: Arc<Self>) {
        rounds::run(&self).await;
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
            FilesRequest::Keys(names) => self.keys(&names).map(FilesResponse::Keys),
            FilesRequest::Scope(names) => Ok(FilesResponse::Scope(self.scope_of_others(&names).await)),
            FilesRequest::Reads { paths, commands } => {
                let commands = commands.map(|(test, reload)| Commands { test, reload });
                self.reads(Scope { paths, ignore: Vec::new() }, commands).await.map(FilesResponse::Reads)
            }
            FilesRequest::Push(options) => self.start(move |host, report| push::run(host, &options, report)),
            FilesRequest::Restore(mut options) => self.start(move |host, report| {
                options.files.extend(Places::new(host.scope).targets_of_links(&options.files));
                catch_up::restore(host, &options, report);
            }),
            FilesRequest::Progress(id) => {
                let report =
                    locked(&self.pushes).iter().find(|it| it.0 == id).map(|it| locked(&it.1).clone());
                let lost = "the daemon has restarted meanwhile: run the command again";
                report.map(FilesResponse::Progress).ok_or_else(|| lost.into())
            }
            FilesRequest::History(paths) => {
                self.files()?;
                self.work(move |host, _| reader::history(host, &paths)).await?.map(FilesResponse::History)
            }
            FilesRequest::Diff(other) => {
                self.files()?;
                let other = other.filter(|name| *name != self.node.name);
                self.work(move |host, _| diff::run(host, other.as_deref(), places::is_hidden))
                    .await?
                    .map(FilesResponse::Diff)
            }
        }
    }

    fn keys(&self, names: &[String]) -> Result<Vec<(String, String)>, String> {
        self.check_possible()?;

        let mut keys = vec![(self.node.name.clone(), self.node.identity.public_key().fingerprint())];
        for name in names.iter().filter(|name| **name != self.node.name) {
            let member = self.member(name)?;
            if member.role == Role::Witness {
                return Err(format!("{name} is a witness, which shares no files"));
            }
            keys.push((name.clone(), member.key.fingerprint()));
        }
        Ok(keys)
    }

    /// See [`FilesRequest::Reads`].
    async fn reads(
        self: &Arc<Self>,
        scope: Scope,
        commands: Option<Commands>,
    ) -> Result<Vec<PathBuf>, String> {
        let readers = Readers::new(&scope.paths, commands, locked(&self.settings).checked);
        let mut files = Vec::new();
        if readers.has_nginx && (!readers.has_commands() || self.nginx().runs_on_host().await) {
            self.nginx().find().await?;
            if let Ok(tested) = self.nginx().test().await {
                files.extend(tested.info.outline.compared_files().into_iter().map(|(file, _)| file));
                files.extend_from_slice(&tested.info.outline.certificates);
            }
        }

        match readers.other {
            None if readers.has_nginx => {}
            None => return Err(UNKNOWN_SERVICE.into()),
            Some(Program::Haproxy) => {
                let found = self.work(move |_, _| programs::find_haproxy(&scope)).await??;
                files.extend(found.into_iter().flat_map(|haproxy| haproxy.files));
            }
            Some(Program::Commands(commands)) => {
                let check = move || {
                    programs::check_commands(&commands)?;
                    scope.paths.iter().try_for_each(|root| mounts::check(root, |_| true))
                };
                self.work(move |_, _| check()).await??;
            }
        }
        Ok(files)
    }

    /// Begins a command that goes on even if its caller ends.
    fn start(
        self: &Arc<Self>,
        command: impl FnOnce(&Host, &Mutex<PushReport>) + Send + 'static,
    ) -> Result<FilesResponse, String> {
        self.files()?;
        let (id, report) = (u32::from_le_bytes(random()).into(), Arc::<Mutex<PushReport>>::default());
        let growing = report.clone();
        self.spawn(move |host, _| command(host, &growing))?;

        let mut pushes = locked(&self.pushes);
        pushes.truncate(MAX_REPORTS - 1);
        pushes.push_front((id, report));
        Ok(FilesResponse::Started(id))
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

    fn baseline(&self) -> Baseline {
        locked(&self.settings).baseline.clone()
    }

    fn readers(&self) -> Readers {
        let Ok(files) = self.files() else { return Readers::default() };
        Readers::new(&files.scope.paths, files.commands, locked(&self.settings).checked)
    }

    fn member(&self, name: &str) -> Result<Member, String> {
        let member = self.node.document.newest().document.named(name).cloned();
        member.ok_or_else(|| format!("there is no member {name}; see `haclusterd members`"))
    }

    /// The other members that are not witnesses.
    fn other_hosts(&self) -> Vec<Member> {
        let mut members = self.node.document.newest().document.members.clone();
        members.retain(|member| member.role != Role::Witness && member.name != self.node.name);
        members
    }

    /// Whether the member is connected, and runs the last release.
    fn is_old(&self, member: &Member) -> bool {
        self.node.transport.level(member.node()).is_some_and(|level| level < Level::FILES)
    }

    /// Tells the engine about this host's versions and disk.
    fn publish(&self) {
        let has_other_service = self.readers().other.is_some() || !locked(&self.settings).checked.nginx;
        let (files, memory) = (self.files().ok(), locked(&self.memory));
        let numbers = memory.versions().values().map(|it| (it.origin, it.number)).collect();
        let sharing = files.map(|files| Sharing {
            trusted: self
                .other_hosts()
                .iter()
                .filter(|it| files.trusts(&it.key.fingerprint()))
                .map(Member::node)
                .collect(),
            disk: memory.disk(),
            has_edits: memory.has_edits(),
            is_testing: memory.is_testing,
            has_other_service,
        });
        self.node.core.send(ToCore::Input(Input::Sharing(sharing)));
        self.node.core.send(ToCore::Input(Input::Files(numbers)));
    }
}
