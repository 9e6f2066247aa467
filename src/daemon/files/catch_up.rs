//! Installs the versions that this host has missed, or reports why it cannot.
//!
//! Each host asks the hosts that it trusts for their versions. That needs no answers of the sites, because a version is only
//! published after its push has ended.

use super::install::{self, Failure, Installation};
use super::{SharedFiles, reader};
use crate::daemon::report::reports::Finder;
use crate::io::files::channel::Message;
use crate::io::files::store::{Purpose, Versions};
use crate::io::files::tree::Digest;
use crate::io::locked;
use futures::future::join_all;
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::{NodeId, Role};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A short partition ends no connection, so a new one is not the only occasion to ask.
const INTERVAL: Duration = Duration::from_secs(5);
const HEADS_TIMEOUT: Duration = Duration::from_secs(2);
/// Versions that could not be installed are tried again after this time.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// A host with versions that this one lacks.
#[derive(Clone, PartialEq)]
struct Source {
    node: NodeId,
    name: String,
    /// The number and the digest of each such version.
    heads: BTreeMap<PathBuf, (u64, Digest)>,
}

/// An attempt that has failed.
struct Stuck {
    source: Source,
    problem: Problem,
    retry_at: Instant,
}

impl Stuck {
    fn new(files: &SharedFiles, source: Source, why: &str, pause: Duration) -> Stuck {
        let problem = ProblemKind::FilesOutdated { node: &files.node.name, ahead: &source.name, why }.into();
        Stuck { source, problem, retry_at: Instant::now() + pause }
    }
}

pub(super) async fn run(files: &SharedFiles) {
    let mut stuck = None;
    let mut paths = None;
    loop {
        let configured = files.files().map(|it| it.paths).unwrap_or_default();
        let mut problems = Vec::new();
        if let Ok(_turn) = files.turn.try_lock() {
            let mut result = files.recover().await;
            if result.is_ok() && paths.as_ref() != Some(&configured) {
                result = files.publish().await.map(|_| paths = Some(configured.clone()));
            }
            problems.extend(
                result
                    .err()
                    .map(|error| ProblemKind::FilesBroken { node: &files.node.name, error: &error }.into()),
            );
        }

        let hosts = trusted_hosts(files, &mut problems);
        stuck = round(files, hosts, stuck).await;
        problems.extend(stuck.as_ref().map(|it| it.problem.clone()));

        let is_idle = configured.is_empty() && problems.is_empty();
        files.reports.set(Finder::Files, problems);
        let _ = timeout(if is_idle { Duration::MAX } else { INTERVAL }, files.news.notified()).await;
    }
}

/// The members whose keys are trusted. Adds a problem for each trusted name that has another key.
fn trusted_hosts(files: &SharedFiles, problems: &mut Vec<Problem>) -> Vec<(NodeId, String)> {
    let Ok(config) = files.files() else { return Vec::new() };
    let mut hosts = Vec::new();
    for member in &files.node.document.newest().document.members {
        if member.role == Role::Witness || member.name == files.node.name {
            continue;
        }

        if config.trusts(&member.key.fingerprint()) {
            hosts.push((member.node(), member.name.clone()));
        } else if config.names(&member.name) {
            problems
                .push(ProblemKind::FilesKeyChanged { node: &files.node.name, other: &member.name }.into());
        }
    }
    hosts
}

async fn round(files: &SharedFiles, hosts: Vec<(NodeId, String)>, stuck: Option<Stuck>) -> Option<Stuck> {
    let asks = hosts.into_iter().map(|(node, name)| timeout(HEADS_TIMEOUT, ask_for_heads(files, node, name)));
    let mut sources: Vec<Source> = join_all(asks).await.into_iter().flatten().flatten().collect();

    // A push is under way, and may bring the same versions.
    let Ok(_turn) = files.turn.try_lock() else { return stuck };
    let own = locked(&files.published).clone();
    let paths = files.files().ok()?.paths;
    for source in &mut sources {
        source.heads.retain(|path, (number, id)| {
            paths.contains(path)
                && own.get(path).is_none_or(|own| *number >= own.number && own.id() != Some(id))
        });
    }

    sources.retain(|source| !source.heads.is_empty());
    sources.sort_by_key(|it| Reverse(it.heads.values().fold(0, |sum, head| head.0.saturating_add(sum))));
    if stuck.as_ref().is_some_and(|it| {
        sources.contains(&it.source) && it.source.heads == sources[0].heads && Instant::now() < it.retry_at
    }) {
        return stuck;
    }

    let mut unread = None;
    for source in sources {
        match catch_up(files, &source, &own).await {
            Ok(obstacle) => return obstacle.map(|why| Stuck::new(files, source, &why, RETRY_INTERVAL)),
            Err(why) => unread = Some(Stuck::new(files, source, &why, Duration::ZERO)),
        }
    }
    unread
}

async fn ask_for_heads(files: &SharedFiles, node: NodeId, name: String) -> Option<Source> {
    match files.open(node, &name).await.ok()?.ask(&Message::Heads).await.ok()? {
        Message::HeadsAre(heads) => Some(Source { node, name, heads }),
        _ => None,
    }
}

/// Installs all of the source's versions that it can. Returns why it has left one out. An error means that the source could not be read.
async fn catch_up(files: &SharedFiles, source: &Source, own: &Versions) -> Result<Option<String>, String> {
    let (paths, new): (Vec<PathBuf>, Vec<PathBuf>) =
        source.heads.keys().cloned().partition(|path| own.contains_key(path));
    let mut obstacle = new.first().map(|path| format!("{} was never pushed to it", path.display()));
    if paths.is_empty() {
        return Ok(obstacle);
    }
    if let Err(why) = files.recover().await {
        return Ok(Some(why));
    }

    // Each path on its own, so that an edit of nginx's files keeps no renewed certificate out.
    let mut channel = files.open(source.node, &source.name).await?;
    let (mut trees, mut present) = (Vec::new(), Vec::new());
    for tree in reader::fetch_lists(&mut channel, &paths, false).await? {
        match install::check(files, std::slice::from_ref(&tree), Purpose::Install).await {
            Ok(on_disk) => {
                present.extend(on_disk);
                trees.push(tree);
            }
            Err(Failure::Differs(why)) => obstacle = Some(format!("it {why}")),
            Err(Failure::Site(why) | Failure::Other(why)) => obstacle = Some(why),
        }
    }
    if trees.is_empty() {
        return Ok(obstacle);
    }

    let contents = reader::fetch_contents(&mut channel, &trees, &present).await?;
    let installed = async {
        let mut installation = Installation::new(files, trees, &contents, Purpose::Install).await?;
        let result = installation.run(Some(&BTreeSet::new())).await;
        if let (Ok(text), true) = (&result, installation.changes_files()) {
            files
                .node
                .events
                .note(false, &format!("caught up with {}: {}: {text}", source.name, installation.describe()));
        }
        installation.finish().await;
        result
    };

    let failure = installed.await.err().map(|mut failure| failure.text().clone());
    Ok(failure.or(files.publish().await.err()).or(obstacle))
}
