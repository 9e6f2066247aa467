//! Asks the trusted hosts what they have, looks at the disk's metadata, and lets the rules compare.

use super::{Settings, SharedFiles};
use crate::daemon::report::reports::Finder;
use crate::io::checks::nginx::Found;
use crate::io::files::places::{Place, Places};
use crate::io::files::read::Stamp;
use crate::io::locked;
use futures::future::join_all;
use haclusterd_files::host::Host;
use haclusterd_files::message::{Reply, Request};
use haclusterd_files::watch::{self, Answer, News};
use haclusterd_proto::document::Member;
use haclusterd_proto::problem::{Problem, ProblemKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// A short partition ends no connection, so a new one is not the only occasion to ask.
const INTERVAL: Duration = Duration::from_secs(5);
/// The metadata of all shared files are read this often.
const STAMP_INTERVAL: Duration = Duration::from_secs(9);

/// What the last round has seen.
#[derive(Default)]
struct Seen {
    settings: Option<Arc<Settings>>,
    /// The names of the members whose keys are trusted. The ranking must learn of a change.
    trusted: Vec<String>,
    /// `None`: the next round must read the files.
    stamp: Option<(Stamp, Instant)>,
    /// A survey of nginx, and the digest of the files in it that must be equal on all hosts.
    loaded: Option<(Arc<Found>, u64)>,
}

pub(super) async fn run(files: &Arc<SharedFiles>) {
    // The first round asks no host, so that the others soon learn what this one has.
    let (mut seen, mut is_first) = (Seen::default(), true);
    loop {
        let mut problems = Vec::new();
        let hosts = if is_first { Vec::new() } else { trusted_hosts(files, &mut problems) };
        let ids = locked(&files.memory).ids();
        let answers =
            join_all(hosts.iter().map(|member| ask(files, member, Request::Heads(ids.clone())))).await;

        // Otherwise, a push is under way, and may bring the same versions.
        if let Ok(_turn) = files.turn.try_lock()
            && locked(&files.memory).ids() == ids
        {
            let shared = files.clone();
            let round =
                files.work(move |host, _| (seen.round(&shared, host, &answers, is_first), seen)).await;
            let found;
            (found, seen) = round.unwrap_or_else(|error| {
                (
                    vec![ProblemKind::FilesBroken { node: &files.node.name, error: &error }.into()],
                    Seen::default(),
                )
            });
            problems.extend(found);

            let is_idle = files.files().is_err() && problems.is_empty();
            files.reports.set(Finder::Files, problems);
            if is_idle {
                files.news.notified().await;
            }
            if std::mem::take(&mut is_first) || is_idle {
                continue;
            }
        }
        let _ = timeout(INTERVAL, files.news.notified()).await;
    }
}

/// The members whose keys are trusted. Adds a problem for each trusted name that has another key.
fn trusted_hosts(files: &SharedFiles, problems: &mut Vec<Problem>) -> Vec<Member> {
    let Ok(config) = files.files() else { return Vec::new() };
    let mut hosts = Vec::new();
    for member in files.other_hosts() {
        if config.trusts(&member.key.fingerprint()) {
            hosts.push(member);
        } else if config.names(&member.name) {
            problems
                .push(ProblemKind::FilesKeyChanged { node: &files.node.name, other: &member.name }.into());
        }
    }
    hosts
}

async fn ask(files: &SharedFiles, member: &Member, request: Request) -> (String, Answer) {
    let answer = match files.ask_briefly(member, request).await {
        Some(Reply::Heads(heads)) => Answer::Heads(heads),
        Some(Reply::Untrusting(_)) => Answer::Untrusting,
        _ if files.is_old(member) => Answer::Old,
        _ => Answer::None,
    };
    (member.name.clone(), answer)
}

impl Seen {
    fn round(
        &mut self,
        files: &SharedFiles,
        host: &Host,
        answers: &[(String, Answer)],
        is_first: bool,
    ) -> Vec<Problem> {
        let settings = locked(&files.settings).clone();
        if !self.settings.as_ref().is_some_and(|seen| Arc::ptr_eq(seen, &settings)) {
            *self = Seen { settings: Some(settings), ..Seen::default() };
        }

        let trusted: Vec<String> = answers.iter().map(|(name, _)| name.clone()).collect();
        if trusted != self.trusted {
            self.trusted = trusted;
            self.stamp = None;
        }

        let has_changed = self.has_disk_changed(host);
        let result = if is_first {
            watch::start(host).map(|()| Vec::new())
        } else {
            locked(&files.memory).loaded = self.loaded(files, host);
            let is_cleared = files.is_cleared.swap(false, Ordering::Relaxed);
            watch::round(host, answers, News { files: has_changed, is_cleared })
        };

        result.unwrap_or_else(|error| {
            self.stamp = None;
            vec![ProblemKind::FilesBroken { node: host.name, error: &error }.into()]
        })
    }

    fn has_disk_changed(&mut self, host: &Host) -> bool {
        if self.stamp.is_some_and(|(_, at)| at.elapsed() < STAMP_INTERVAL) {
            return false;
        }
        let stamp = Stamp::of(host.scope);
        self.stamp.replace((stamp, Instant::now())).is_none_or(|(before, _)| before != stamp)
    }

    /// A digest of the files that nginx has loaded, except the host's own. `None`: they are not known.
    fn loaded(&mut self, files: &SharedFiles, host: &Host) -> Option<u64> {
        let (found, _) = files.reports.own_survey()?;
        // A new daemon also surveys edits that nginx has never loaded. Then it only has a digest of all files, which equals no
        // other host's. That is right, unless only an ignored file has changed.
        if let Some(digest) = files.reports.loaded_instead_of_survey() {
            return host.scope.ignore.is_empty().then_some(digest);
        }

        if !self.loaded.as_ref().is_some_and(|(seen, _)| Arc::ptr_eq(seen, &found)) {
            // A file in `local/` can change the order.
            let places = Places::new(host.scope);
            let compared = found.files.iter().filter(|(file, _)| places.of(file) != Place::Own);
            let digest = compared.fold(0u64, |sum, (_, digest)| sum.wrapping_add(*digest));
            self.loaded = Some((found, digest));
        }
        self.loaded.as_ref().map(|(_, digest)| *digest)
    }
}
