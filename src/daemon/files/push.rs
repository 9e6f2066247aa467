//! Sends this host's files to all hosts that it trusts.
//!
//! 1. Each host, first this one, reserves itself for the push, and tests its present files.
//! 2. Each host says whether it would accept the version. One refusal ends the push.
//! 3. One host after the other installs it. Those without a VIP go first, so clients normally never see a version that fails.
//! 4. After a failure, the earlier hosts restore their files.
//!
//! In step 3, a host requests each site before and after its reload. It is a failure if a site now answers with a new 4xx or 5xx status,
//! with a TLS error, or not within 3 s. That does not apply to a site that answered with 5xx before. A certificate that has become wrong
//! or expired always is a failure.
//!
//! A push goes on if its command is interrupted. If the pushing daemon dies, the hosts that have installed the version keep it, and the
//! others catch up. Each path has its own versions, so the renewal of a certificate does not send unfinished edits of `/etc/nginx`.

use super::receiver::{self, Pusher};
use super::{SharedFiles, blocking};
use crate::config::files::NGINX_PATH;
use crate::daemon::core::queues::NO_ANSWER;
use crate::io::files::channel::{Channel, Message, Outline};
use crate::io::files::disk;
use crate::io::files::store::{self, Store, Version, Versions};
use crate::io::files::tree::{Contents, Digest};
use crate::io::locked;
use futures::future::join_all;
use haclusterd_proto::Role;
use haclusterd_proto::control::{MemberState, Snapshot};
use haclusterd_proto::document::Member;
use haclusterd_proto::files::{PathChanges, PushOptions, PushReport, PushResult, Step, StepState};
use haclusterd_proto::member::line;
use haclusterd_proto::sites::MAX_NAME;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const UNCHANGED: &str = "nothing has changed";
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A host that takes part.
struct Host {
    name: String,
    channel: Channel,
    versions: Versions,
    /// Those of its present files, or why they fail their test.
    sites: Result<BTreeSet<String>, String>,
    wanted: BTreeSet<Digest>,
}

/// What a push sends.
#[derive(Default)]
struct Offer {
    trees: Vec<Outline>,
    contents: Contents,
    changes: Vec<PathChanges>,
    /// See [`Push::supersede`].
    reverts: Versions,
}

struct Push {
    files: Arc<SharedFiles>,
    options: PushOptions,
    report: Arc<Mutex<PushReport>>,
    /// When the last step ended.
    stepped_at: Instant,
}

pub(super) async fn run(files: Arc<SharedFiles>, options: PushOptions, report: Arc<Mutex<PushReport>>) {
    let result = Push { files, options, report: report.clone(), stepped_at: Instant::now() }.run().await;
    locked(&report).result = Some(PushResult { ok: result.is_ok(), text: result.err().unwrap_or_default() });
}

impl Push {
    async fn run(mut self) -> Result<(), String> {
        let (own, receiving) = self.begin_here().await?;
        let result = self.send(own).await;
        // The next command must find the new version.
        let _ = receiving.await;
        result
    }

    async fn send(&mut self, own: Host) -> Result<(), String> {
        if let (Err(why), false) = (&own.sites, self.options.undo) {
            return Err(format!("{why}\n{UNCHANGED}: repair the files, and push again"));
        }

        let mut hosts = vec![own];
        hosts.extend(self.begin_elsewhere().await?);
        let offer = self.make_offer(&hosts).await?;
        locked(&self.report).paths.clone_from(&offer.changes);
        let sites = self.compared_sites(&hosts);
        self.offer(&mut hosts, &offer).await?;

        let snapshot = self.snapshot().await?;
        let owns_vip = |name| snapshot.members.iter().any(|it| it.name == name && !it.vips.is_empty());
        hosts.sort_by_cached_key(|host| (owns_vip(host.name.clone()), host.name == snapshot.node));
        if self.options.dry_run {
            hosts.iter().for_each(|host| self.step(&host.name, StepState::WouldAccept, "would accept it"));
            return Ok(());
        }
        self.install(hosts, offer, sites).await
    }

    /// Returns this host, and the task that receives for it.
    async fn begin_here(&self) -> Result<(Host, tokio::task::JoinHandle<()>), String> {
        let (mut channel, mut other_end) = Channel::pair();
        let (files, pusher) =
            (self.files.clone(), if self.options.undo { Pusher::Undo } else { Pusher::Edits });
        let receiving = tokio::spawn(async move {
            if let Err(failure) = receiver::serve(&files, &mut other_end, pusher).await {
                other_end.send(&failure.into_message()).await;
            }
        });

        let answer = channel.receive().await?;
        Ok((Host::new(&self.files.node.name, channel, answer)?, receiving))
    }

    /// Returns the other trusted hosts that run.
    async fn begin_elsewhere(&mut self) -> Result<Vec<Host>, String> {
        let (files, config, snapshot) = (self.files.clone(), self.files.files()?, self.snapshot().await?);
        let newest = files.node.document.newest();

        let mut begins = Vec::new();
        for member in &newest.document.members {
            let (name, files) = (&member.name, &files);
            if member.role == Role::Witness || *name == files.node.name {
                continue;
            }

            if !config.names(name) && !config.trusts(&member.key.fingerprint()) {
                self.step(name, StepState::Untrusted, "is not trusted here, and gets nothing");
            } else if matches!(state_of(&snapshot, name), MemberState::Failed | MemberState::Left) {
                self.step_down(name);
            } else {
                begins.push(async move {
                    let mut channel = files.open(member.node(), name).await.map_err(|why| (member, why))?;
                    let answer = channel.ask(&Message::Begin).await.map_err(|why| (member, why))?;
                    Host::new(name, channel, answer).map_err(|why| (member, why))
                });
            }
        }

        let begun = join_all(begins).await;
        let (mut hosts, mut is_refused) = (Vec::new(), false);
        for host in begun {
            match host {
                Ok(host) => hosts.push(host),
                Err((member, _)) if self.has_just_failed(member).await? => self.step_down(&member.name),
                Err((member, why)) => {
                    self.step(&member.name, StepState::Refused, &why);
                    is_refused = true;
                }
            }
        }
        if is_refused { Err(UNCHANGED.into()) } else { Ok(hosts) }
    }

    /// Whether a member that has not taken part is down. One that has stopped a moment ago still counts as alive for a lease.
    async fn has_just_failed(&self, member: &Member) -> Result<bool, String> {
        let end = Instant::now() + locked(&self.files.settings).lease;
        while state_of(&self.snapshot().await?, &member.name) == MemberState::Alive {
            if Instant::now() >= end || self.files.node.transport.level(member.node()).is_some() {
                return Ok(false);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    }

    /// `hosts`: this one comes first.
    async fn make_offer(&self, hosts: &[Host]) -> Result<Offer, String> {
        let mut paths = self.files.files()?.paths;
        if !self.options.paths.is_empty() {
            paths.retain(|path| self.options.paths.contains(path));
        } else if self.options.undo {
            let nginx = paths.iter().position(|path| path == Path::new(NGINX_PATH));
            paths = vec![paths.swap_remove(nginx.unwrap_or(0))];
        }

        let versions: Vec<Versions> = hosts.iter().map(|host| host.versions.clone()).collect();
        let (state_dir, options) = (self.files.node.state_dir.clone(), self.options.clone());
        blocking(move || {
            let mut offer = Offer::default();
            paths.into_iter().try_for_each(|path| offer.add(path, &versions, &state_dir, &options))?;
            Ok(offer)
        })
        .await
        .map_err(|why| format!("{why}\n{UNCHANGED}"))
    }

    /// The sites whose answers must not get worse: those that exist before the push. Also reports those that it removes.
    fn compared_sites(&self, hosts: &[Host]) -> Option<BTreeSet<String>> {
        // This host's files are the new ones already.
        let before =
            hosts.iter().skip(usize::from(!self.options.undo)).filter_map(|host| host.sites.as_ref().ok());
        let before = before.cloned().reduce(|all, more| &all | &more);

        let changes_nginx =
            self.options.paths.is_empty() || self.options.paths.iter().any(|it| it == Path::new(NGINX_PATH));
        if let (Some(before), Ok(after), true) =
            (&before, &hosts[0].sites, changes_nginx && !self.options.undo)
        {
            locked(&self.report).removed_sites =
                before.difference(after).map(|it| line(it, MAX_NAME)).collect();
        }
        if self.options.force { Some(BTreeSet::new()) } else { before }
    }

    /// Asks all hosts whether they would accept it.
    async fn offer(&mut self, hosts: &mut [Host], offer: &Offer) -> Result<(), String> {
        let message = Message::Offer { trees: offer.trees.clone(), overwrite: self.options.overwrite };
        let answers = join_all(hosts.iter_mut().map(|host| host.channel.ask(&message))).await;

        let (mut is_refused, mut differs) = (false, None);
        for (host, answer) in hosts.iter_mut().zip(answers) {
            match answer {
                Ok(Message::Wants(wanted)) => host.wanted = wanted,
                Ok(Message::Differs(why)) => {
                    self.step(&host.name, StepState::Refused, &why);
                    differs = Some(if host.name == self.files.node.name {
                        String::new()
                    } else {
                        format!(" {}", host.name)
                    });
                }
                other => {
                    self.step(
                        &host.name,
                        StepState::Refused,
                        &other.map_or_else(|why| why, Message::into_refusal),
                    );
                    is_refused = true;
                }
            }
        }

        match differs {
            Some(host) => Err(format!(
                "{UNCHANGED}; compare with `haclusterd files diff{host}`; to replace those files and keep a copy, add --overwrite"
            )),
            None if is_refused => Err(UNCHANGED.into()),
            None => Ok(()),
        }
    }

    async fn install(
        &mut self,
        hosts: Vec<Host>,
        offer: Offer,
        sites: Option<BTreeSet<String>>,
    ) -> Result<(), String> {
        let (request, mut done) = (Message::Install { sites }, Vec::new());
        for mut host in hosts {
            host.channel.send(&request).await;
            // If this fails, the host says why, or is lost.
            let _ = host.channel.send_contents(&host.wanted, &offer.contents).await;

            let (why, mut advice, is_lost) = match host.channel.receive().await {
                Ok(Message::Done(text)) => {
                    self.step(&host.name, StepState::Done, &text);
                    done.push(host);
                    continue;
                }
                Ok(Message::SiteFailed(why)) => (why, "; to accept that answer, add --force", false),
                Ok(other) => (other.into_refusal(), "", false),
                Err(why) => (why, "; run the command again", true),
            };
            self.step(&host.name, StepState::Failed, &why);

            let is_restored = self.undo(&mut done).await;
            if is_lost || !is_restored {
                self.supersede(offer.reverts).await?;
                if self.options.overwrite {
                    advice = "; a host that was not restored may bring it back, so push working files with --overwrite";
                }
            }
            let edits = if self.options.undo {
                String::new()
            } else {
                format!(", and your edits stay on {}", self.files.node.name)
            };
            return Err(format!("the push was taken back{edits}{advice}"));
        }
        Ok(())
    }

    /// Returns true if all these hosts have their earlier files again.
    async fn undo(&mut self, hosts: &mut [Host]) -> bool {
        let answers = join_all(hosts.iter_mut().map(|host| host.channel.ask(&Message::Undo))).await;
        let mut is_restored = true;
        for (host, answer) in hosts.iter().zip(answers) {
            match answer {
                Ok(Message::Done(text)) => self.step(&host.name, StepState::Restored, &text),
                other => {
                    let why = other.map_or_else(|why| why, Message::into_refusal);
                    self.step(&host.name, StepState::Failed, &format!("NOT RESTORED: {why}"));
                    is_restored = false;
                }
            }
        }
        is_restored
    }

    /// A lost host may have the version, and all others would catch up with it. So this host records a later one with the old files.
    async fn supersede(&self, reverts: Versions) -> Result<(), String> {
        let state_dir = self.files.node.state_dir.clone();
        blocking(move || Store::lock(&state_dir)?.record(reverts)).await?;
        self.files.publish().await.map(drop)
    }

    async fn snapshot(&self) -> Result<Snapshot, String> {
        self.files.status.snapshot().await.ok_or_else(|| NO_ANSWER.into())
    }

    fn step_down(&mut self, host: &str) {
        self.step(host, StepState::Down, "is down, and catches up when it returns");
    }

    fn step(&mut self, host: &str, state: StepState, text: &str) {
        let took = std::mem::replace(&mut self.stepped_at, Instant::now()).elapsed();
        let took_ms = took.as_millis().try_into().unwrap_or(u64::MAX);
        locked(&self.report).steps.push(Step { host: host.into(), state, text: text.into(), took_ms });
    }
}

fn state_of(snapshot: &Snapshot, name: &str) -> MemberState {
    snapshot
        .members
        .iter()
        .find(|member| member.name == name)
        .map_or(MemberState::Failed, |member| member.state)
}

impl Host {
    fn new(name: &str, channel: Channel, answer: Message) -> Result<Host, String> {
        match answer {
            Message::Ready { versions, sites } => {
                Ok(Host { name: name.into(), channel, versions, sites, wanted: BTreeSet::new() })
            }
            other => Err(other.into_refusal()),
        }
    }
}

impl Offer {
    /// Adds a path. `versions`: those of each host, first this one's. This blocks.
    fn add(
        &mut self,
        path: PathBuf,
        versions: &[Versions],
        state_dir: &Path,
        options: &PushOptions,
    ) -> Result<(), String> {
        let own = versions[0].get(&path);
        let tree = if options.undo {
            let previous = own.and_then(|it| it.previous.as_ref());
            let previous = previous.ok_or_else(|| format!("{} has no earlier version", path.display()))?;
            let missed = || {
                format!(
                    "this host has missed the previous version of {}: run the command on another one",
                    path.display()
                )
            };
            store::tree(state_dir, previous)?.ok_or_else(missed)?
        } else {
            disk::read(&path)?
        };

        let mut replaced: Vec<&Version> = versions.iter().filter_map(|it| it.get(&path)).collect();
        replaced.retain(|other| options.overwrite && own.is_none_or(|own| !own.includes(other)));
        let digest = tree.list.digest();
        let version = match own {
            Some(own) if own.tree == digest && replaced.is_empty() => own.clone(),
            _ => Version::new(digest, own, &replaced),
        };

        if let Some(own) = own.filter(|own| **own != version && replaced.is_empty()) {
            self.reverts.insert(path.clone(), Version::new(own.tree.clone(), Some(own), &[&version]));
        }
        self.changes.push(store::tree_of(state_dir, own)?.list.changes_to(&tree.list, &path));
        self.contents.extend(tree.contents);
        self.trees.push(Outline { path, version: Some(version), list: tree.list });
        Ok(())
    }
}
