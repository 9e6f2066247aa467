//! Gives this host the newest versions. Catching up keeps its edits, and `files restore` drops them.

use crate::host::{Host, Member, Standing, Unreached, locked};
use crate::install::{self, Failure, Guard, Installation, Target};
use crate::message::{Blame, Heads, Outline, Reply, Request, Source};
use crate::present::{Present, current};
use crate::store::Store;
use crate::tree::{Contents, Digest, TOP};
use crate::version::{self, Record, Versions};
use crate::watch::{Answer, heads_of};
use crate::words::UNCHANGED;
use crate::{Result, merge, reader, watch, words};
use haclusterd_proto::files::{Occasion, PushReport, PushResult, RestoreOptions, Step, StepState};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

/// For each path, a host that has a later version, and the ID of that.
pub(crate) type Newest = BTreeMap<PathBuf, (String, Digest)>;

/// The newest descendants of this host's versions. Without a version of its own, any counts.
pub(crate) fn newest(host: &Host, own: &Versions, others: &[(&str, &Heads)]) -> Newest {
    let mut newest = Newest::new();
    for path in &host.scope.paths {
        let heads = others.iter().filter_map(|(name, heads)| Some((name, heads.paths.get(path)?)));
        let later = heads
            .filter_map(|(name, head)| Some((name, head.version.as_ref().filter(|_| head.includes_yours)?)));
        let later = later.filter(|(_, (id, _))| own.get(path).is_none_or(|own| !own.includes(id)));
        if let Some((name, (id, _))) = later.rev().max_by_key(|(_, (_, number))| *number) {
            newest.insert(path.clone(), ((*name).into(), id.clone()));
        }
    }
    newest
}

/// The hosts whose versions of a path are neither ancestors nor descendants of this one's.
pub(crate) fn forks<'a>(own: &'a Versions, others: &[(&'a str, &Heads)]) -> Vec<(&'a str, &'a Path)> {
    let mut forks = Vec::new();
    for (name, heads) in others {
        for (path, version) in own {
            let Some(head) = heads.paths.get(path) else { continue };
            if !head.includes_yours && head.version.as_ref().is_some_and(|(id, _)| !version.includes(id)) {
                forks.push((*name, path.as_path()));
            }
        }
    }
    forks
}

/// Why a host does not get a version.
#[derive(Debug, Clone)]
pub(crate) struct Obstacle {
    pub why: String,
    /// The files whose edits must go. Empty: all.
    pub files: Vec<PathBuf>,
    /// It may go away without a change of any shared file, and another attempt does no harm.
    pub may_retry: bool,
}

impl Obstacle {
    pub(crate) fn of_failure(failure: &Failure, has_edits: bool) -> Obstacle {
        Obstacle { why: failure.public(), files: Vec::new(), may_retry: !has_edits && !failure.has_reloaded }
    }
}

/// What this host can take of the newest versions.
#[derive(Default)]
struct Gathered {
    targets: Vec<Target>,
    contents: Contents,
    /// The records of the versions that it has missed.
    missed: Vec<Record>,
    keeps_edits: bool,
    /// Why a path keeps its version.
    obstacle: Option<Obstacle>,
}

impl Gathered {
    /// `restored`: the files and directories whose edits are dropped. An error means that another host could not be read.
    fn new(host: &Host, newest: &Newest, restored: &[PathBuf]) -> Result<Gathered> {
        let (store, mut all) = (Store::open(host.disk)?, Gathered::default());
        for path in &host.scope.paths {
            let located = restored.iter().filter_map(|file| host.scope.locate(file));
            let tops: Vec<&str> = located.filter(|(root, _)| root == path).map(|(_, name)| name).collect();
            let present = match Present::read(host, &store, path) {
                Ok(present) => present,
                Err(why) if !tops.is_empty() => return Err(why),
                Err(why) => {
                    all.keeps_edits = true;
                    all.obstruct(newest.contains_key(path), why, Vec::new());
                    continue;
                }
            };

            let new = match newest.get(path) {
                Some((name, _)) => {
                    Some(all.fetch(host, &store, &present, name).map_err(|why| format!("{name}: {why}"))?)
                }
                None => None,
            };
            all.add(present, new, &tops)?;
        }
        Ok(all)
    }

    fn fetch(
        &mut self,
        host: &Host,
        store: &Store,
        present: &Present,
        name: &str,
    ) -> Result<Outline, Unreached> {
        let (path, mut link) = (&present.path, host.cluster.open(name)?);
        let outline = reader::fetch(&mut *link, path, Source::Version)?;
        let own = present.version.as_ref();
        if !outline.version.as_ref().is_some_and(|new| own.is_none_or(|own| new.includes(own.id()))) {
            return Err(Unreached::Refused("its version has just changed".into()));
        }

        self.contents.extend(present.known(store).map_err(Unreached::Refused)?);
        reader::complete(
            &mut *link,
            path,
            Source::Tree(outline.list.digest()),
            &outline.list,
            &mut self.contents,
        )?;
        Ok(outline)
    }

    /// `tops`: the names whose edits are dropped.
    fn add(&mut self, present: Present, new: Option<Outline>, tops: &[&str]) -> Result<()> {
        let path = &present.path.clone();
        let theirs = new.as_ref().map_or_else(|| present.base.clone(), |it| current(path, &it.list));
        if !tops.is_empty() && new.is_none() && present.version.is_none() {
            return Err(format!(
                "no host that could be asked has a version of {}, so there is nothing to restore",
                path.display()
            ));
        }
        if let Some(name) = tops.iter().find(|it| {
            **it != TOP
                && [&present.list, &present.base, &theirs].iter().all(|list| !list.0.contains_key(**it))
        }) {
            return Err(format!(
                "{} is neither on this host nor in the last push",
                path.join(name).display()
            ));
        }

        let ours = merge::replace(&present.list, &theirs, tops);
        let merged = merge::merge(path, &present.base, &ours, &theirs);
        let files = present.files(&merged.conflicts);
        // Only the operator can say that the files of a new host may go.
        let is_stranger = present.version.is_none() && !merge::edits(path, &ours, &theirs).is_empty();
        self.obstruct(
            is_stranger && new.is_some(),
            format!("it has no version of {}", path.display()),
            Vec::new(),
        );
        self.obstruct(
            !files.is_empty(),
            format!("it has edited the same files: {}", words::some(&files)),
            files,
        );

        let (list, new) =
            if is_stranger || !merged.conflicts.is_empty() { (ours, None) } else { (merged.list, new) };
        let records = new.iter().flat_map(|it| &it.records);
        self.missed.extend(
            records.filter(|it| present.version.as_ref().is_none_or(|own| !own.includes(&it.id))).cloned(),
        );

        let target = Target { expendable: present.base.clone(), present, list, new };
        self.keeps_edits |= target.keeps_edits();
        if target.new.is_some() || !tops.is_empty() {
            self.targets.push(target);
        }
        Ok(())
    }

    fn obstruct(&mut self, is_obstacle: bool, why: String, files: Vec<PathBuf>) {
        if is_obstacle && self.obstacle.is_none() {
            self.obstacle = Some(Obstacle { why, files, may_retry: false });
        }
    }

    fn check(&self, host: &Host) -> Result<()> {
        self.targets.iter().try_for_each(|target| target.check(host))
    }
}

/// Installs all of these versions that it can. Returns why it has left one out. An error means that a host could not be read.
pub(crate) fn run(host: &Host, newest: &Newest) -> Result<Option<Obstacle>> {
    let mut gathered = Gathered::new(host, newest, &[])?;
    let (obstacle, keeps_edits) = (gathered.obstacle.take(), gathered.keeps_edits);
    let Some((name, _)) = gathered.targets.first().and_then(|it| newest.get(&it.present.path)) else {
        return Ok(obstacle);
    };

    let changes = install::describe(&gathered.targets);
    let result = install_missed(host, gathered);
    watch::finish_change(host);
    match result {
        Ok(text) => {
            host.cluster.note(false, &format!("caught up with {name}: {changes}: {text}"));
            Ok(obstacle)
        }
        Err(failure) => {
            if failure.has_reloaded {
                host.cluster
                    .note(true, &format!("cannot catch up with {name}: {changes}: {}", failure.public()));
            }
            Ok(Some(Obstacle::of_failure(&failure, keeps_edits)))
        }
    }
}

fn install_missed(host: &Host, gathered: Gathered) -> Result<String, Failure> {
    gathered.check(host)?;
    let changed = gathered.targets.iter().flat_map(Target::changed_files).collect();
    let is_agreed = gathered.missed.iter().all(|it| it.origin.occasion == Occasion::Agreement);
    let has_news = !is_agreed && gathered.targets.iter().any(Target::has_new_tree);
    let mut installation = Installation::new(host, gathered.targets, gathered.contents)?;
    let (before, mut guard) = (host.service.test_unless_passed().ok(), Guard::default());
    if !installation.changes_disk() && (!has_news || host.service.runs_present_files()) {
        return installation.run(host, false, &guard);
    }

    guard.keeps_health = !gathered.missed.iter().any(|it| it.origin.is_forced);
    if let Some(sites) = before.as_ref().filter(|_| guard.keeps_health) {
        host.service.ask_sites(&sites.keys().cloned().collect(), &changed);
    }
    if gathered.keeps_edits {
        guard.protect_running(host, before.as_ref())?;
    }
    watch::begin_change(host);
    installation.run(host, true, &guard)
}

/// Carries out `files restore`.
pub fn restore(host: &Host, options: &RestoreOptions, report: &Mutex<PushReport>) {
    let result = if host.cluster.reserve() {
        let result = drop_edits(host, options, report);
        locked(host.memory).forget_obstacle();
        watch::finish_change(host);
        result
    } else {
        Err(format!("{UNCHANGED}: this host is busy with a push: try again"))
    };

    if let Err(why) = &result {
        host.cluster
            .note(true, &format!("`haclusterd {}` has failed on {}: {why}", options.command(), host.name));
    }
    locked(report).result = Some(PushResult { ok: result.is_ok(), text: result.err().unwrap_or_default() });
}

fn drop_edits(host: &Host, options: &RestoreOptions, report: &Mutex<PushReport>) -> Result<()> {
    if let Some(file) = options.files.iter().find(|file| !host.scope.shares(file)) {
        return Err(format!(
            "{UNCHANGED}: {} is not shared; see files.paths and files.ignore",
            file.display()
        ));
    }

    let began = host.cluster.now_ms();
    install::recover(host)?;
    let own = Store::open(host.disk)?.versions().clone();
    let answers = ask_for_heads(host, &own)?;
    let newest = newest(host, &own, &heads_of(&answers));
    for (name, answer) in &answers {
        let note = match answer {
            Answer::Heads(_) => continue,
            Answer::Untrusting => {
                format!("{name} does not trust this host; run there: haclusterd files trust {}", host.name)
            }
            Answer::Old | Answer::None => format!("{name} could not be asked for a later version"),
        };
        locked(report).notes.push(note);
    }

    // A path that was never pushed has nothing to return to.
    let mut restored = options.files.clone();
    if restored.is_empty() {
        restored.extend(
            host.scope.paths.iter().filter(|it| own.contains_key(*it) || newest.contains_key(*it)).cloned(),
        );
    }
    let restored = if restored.is_empty() { &host.scope.paths } else { &restored };
    let mut gathered = Gathered::new(host, &newest, restored).map_err(|why| format!("{UNCHANGED}: {why}"))?;
    let (obstacle, changes) = (gathered.obstacle.take(), install::describe(&gathered.targets));
    locked(report).paths =
        gathered.targets.iter().map(|it| it.present.list.changes_to(&it.list, &it.present.path)).collect();

    let result = install_restored(host, gathered, options.force);
    let (state, text) = match &result {
        Ok(text) => (StepState::Done, text.clone()),
        Err(failure) => (StepState::Failed, failure.whole()),
    };
    let took_ms = host.cluster.now_ms().saturating_sub(began);
    locked(report).steps.push(Step { host: host.name.into(), state, text, took_ms });

    let text = result.map_err(|failure| match failure.blame {
        Blame::Removal => {
            format!("{UNCHANGED}: {} {}; {}", host.name, failure.reason, advice_for_owner(host))
        }
        Blame::Answer => {
            format!(
                "the pushed files were taken back here, because {}; {}",
                failure.reason,
                advice_for_owner(host)
            )
        }
        _ => format!("the pushed files cannot be loaded here: {}", failure.public()),
    })?;
    host.cluster.note(false, &format!("{} restored {changes}: {text}", host.name));

    if let Some(Obstacle { why, files, .. }) = obstacle {
        return Err(format!(
            "this host still lacks a push, because {why}; to drop that too, run `{}`",
            words::restore(&files)
        ));
    }

    // The new versions may be one side of a fork.
    let own = Store::open(host.disk)?.versions().clone();
    let answers = ask_for_heads(host, &own)?;
    match forks(&own, &heads_of(&answers)).first() {
        Some((name, path)) => {
            Err(format!("{name} has got another push of {}; see `haclusterd status`", path.display()))
        }
        None => Ok(()),
    }
}

fn advice_for_owner(host: &Host) -> &'static str {
    watch::survey(host);
    if watch::is_push_harmless(host) {
        "`haclusterd files push` sends its edits to the other hosts; to drop them anyway, add --force"
    } else {
        "look at its edits with `haclusterd files diff`; to drop them anyway, add --force"
    }
}

fn ask_for_heads(host: &Host, own: &Versions) -> Result<Vec<(String, Answer)>> {
    let mut answers = Vec::new();
    for Member { name, standing, .. } in host.cluster.members()? {
        if name == host.name || standing == Standing::Untrusted {
            continue;
        }

        let ask = || host.cluster.open(&name)?.ask(Request::Heads(version::ids(own)));
        let answer = match (standing == Standing::Running).then(ask) {
            Some(Ok(Reply::Heads(heads))) => Answer::Heads(heads),
            Some(Ok(Reply::Untrusting(_))) => Answer::Untrusting,
            _ => Answer::None,
        };
        answers.push((name, answer));
    }
    Ok(answers)
}

fn install_restored(host: &Host, gathered: Gathered, force: bool) -> Result<String, Failure> {
    gathered.check(host)?;
    let mut installation = Installation::new(host, gathered.targets, gathered.contents)?;
    let (before, mut guard) = (host.service.test_unless_passed().ok(), Guard::default());
    if !force && host.owns_vip()? {
        guard.protect_all(host, before.as_ref());
    }

    let loads = installation.changes_disk() || !host.service.runs_present_files();
    watch::begin_change(host);
    installation.run(host, loads, &guard)
}
