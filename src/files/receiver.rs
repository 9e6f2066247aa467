//! One host's side of a conversation. The pushing host is a receiver too.

use crate::host::{Host, Sites, locked};
use crate::install::{self, Failure, Guard, Installation, Target};
use crate::message::{Blame, Failed, Offer, Outline, Ready, Reply, Request};
use crate::present::{Present, current};
use crate::scope::main_path;
use crate::store::Store;
use crate::tree::{Contents, List};
use crate::version::{History, Versions};
use crate::{Result, merge, reader, watch, words};
use haclusterd_proto::sites::is_named;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// A conversation that another host has begun, or this one with itself.
pub struct Session {
    pusher: String,
    /// Only on the pushing host: the lists that its disk had when the push began. Later edits stay edits.
    pushed: BTreeMap<PathBuf, List>,
    is_reserved: bool,
    /// Those of the present files. `None`: these fail their test.
    sites: Option<Sites>,
    offer: Offer,
    changed: BTreeSet<PathBuf>,
    installation: Option<Installation>,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("pusher", &self.pusher).finish_non_exhaustive()
    }
}

/// What an offer means for this host.
struct Assessment {
    targets: Vec<Target>,
    conflicts: Vec<PathBuf>,
    /// The host has edits that it keeps, in any path.
    keeps_edits: bool,
    /// `--overwrite` drops edits, or a version that the pusher never had.
    discards: bool,
}

impl Session {
    pub fn new(pusher: &str) -> Session {
        Session {
            pusher: pusher.into(),
            pushed: BTreeMap::new(),
            is_reserved: false,
            sites: None,
            offer: Offer::default(),
            changed: BTreeSet::new(),
            installation: None,
        }
    }

    pub(crate) fn set_pushed(&mut self, lists: BTreeMap<PathBuf, List>) {
        self.pushed = lists;
    }

    /// Remembers that this host's edits have broken a site or a check.
    pub(crate) fn note_refusal(&self, host: &Host) -> Result<()> {
        let refused = main_path(host.scope.paths.iter())
            .and_then(|path| Some((path.clone(), self.pushed.get(path)?.digest())));
        if refused.is_some() {
            Store::open(host.disk)?.change_notes(|notes| notes.refused = refused)?;
        }
        Ok(())
    }

    pub fn answer(&mut self, host: &Host, request: Request) -> Reply {
        let is_offer = matches!(request, Request::Offer(_));
        let reply = self.reply(host, request).unwrap_or_else(Reply::Refused);

        let refusal = match &reply {
            Reply::Refused(why) | Reply::Unreadable(why) if is_offer => why.clone(),
            Reply::Conflicts(files) => format!("it conflicts with edits of {}", words::some(files)),
            _ => return reply,
        };
        if self.pusher != host.name {
            host.cluster.note(true, &format!("{} refused a push of {}: {refusal}", host.name, self.pusher));
        }
        reply
    }

    /// Must follow the last request, also if the pusher was lost. This host then keeps what it has installed, and the others catch up.
    pub fn end(&mut self, host: &Host) {
        if std::mem::take(&mut self.is_reserved) {
            self.installation = None;
            watch::finish_change(host);
        }
    }

    fn reply(&mut self, host: &Host, request: Request) -> Result<Reply> {
        match request {
            Request::Heads(ids) => Ok(Reply::Heads(locked(host.memory).heads(&ids))),
            Request::Scope => Ok(Reply::Scope(host.scope.describe())),
            Request::Fetch { path, source } => reader::outline(host, path, &source),
            Request::Read { path, source, wanted } => reader::contents(host, &path, &source, &wanted),
            Request::Reserve => {
                self.is_reserved = self.is_reserved || host.cluster.reserve();
                Ok(if self.is_reserved { Reply::Done } else { Reply::Busy })
            }
            _ if !self.is_reserved => Err("the push has not reserved this host".into()),
            Request::Describe => self.describe(host),
            Request::Offer(offer) => self.consider(host, offer),
            Request::Prepare(only) => self.ask_sites(host, only),
            Request::Install(contents) => Ok(self.install(host, contents)),
            Request::Inspect(sites) => Ok(Reply::Inspection(host.service.inspect(&sites))),
            Request::Undo => self.undo(host),
            Request::Supersede(outlines) => supersede(host, outlines),
        }
    }

    fn describe(&mut self, host: &Host) -> Result<Reply> {
        install::recover(host)?;
        let store = Store::open(host.disk)?;
        self.sites = match host.service.test_unless_passed() {
            Err(rejection) if rejection.is_of_setup => return Err(rejection.public),
            result => result.ok(),
        };

        let sites = self.sites.as_ref().map(|sites| sites.keys().cloned().collect());
        Ok(Reply::Ready(Ready { versions: store.versions().clone(), history: store.history()?, sites }))
    }

    fn consider(&mut self, host: &Host, offer: Offer) -> Result<Reply> {
        offer.trees.iter().try_for_each(|it| host.check_path(&it.path))?;
        self.offer = offer;
        let assessment = match self.assess(host) {
            Ok(assessment) => assessment,
            Err(why) => return Ok(Reply::Unreadable(why)),
        };
        if !assessment.conflicts.is_empty() {
            return Ok(Reply::Conflicts(assessment.conflicts));
        }

        let (store, mut wanted) = (Store::open(host.disk)?, BTreeSet::new());
        for (target, Outline { path, list, .. }) in assessment.targets.iter().zip(&self.offer.trees) {
            let Target { present, list: after, .. } = target;
            if target.has_new_tree() || present.list != *after {
                target.check(host)?;
            }
            // With a version, the pusher has checked that. A new host of a cluster that has one only loses its package's files.
            let is_first_push = target.new.as_ref().is_some_and(|it| it.records.len() <= 1);
            if is_first_push
                && present.version.is_none()
                && !self.offer.force
                && let Some(removal) = merge::removal_of_most(path, &present.list, after)
            {
                return Err(format!("would lose {removal}; if that is right, add --force"));
            }

            wanted.extend(list.wanted(&present.known(&store)?));
            self.changed.extend(target.changed_files());
        }
        Ok(Reply::Wants { wanted, has_edits: assessment.keeps_edits })
    }

    fn assess(&self, host: &Host) -> Result<Assessment> {
        let store = Store::open(host.disk)?;
        let mut all =
            Assessment { targets: Vec::new(), conflicts: Vec::new(), keeps_edits: false, discards: false };
        for new in &self.offer.trees {
            let (present, theirs) = (Present::read(host, &store, &new.path)?, current(&new.path, &new.list));
            let is_foreign = self.offer.foreign.contains(&new.path);
            let expendable = if is_foreign { List::default() } else { present.base.clone() };

            let pushed = self.pushed.get(&new.path);
            let list = if self.offer.overwrite && pushed.is_none() {
                all.discards |= is_foreign || !present.edits().is_empty();
                theirs
            } else {
                let merged = merge::merge(&new.path, pushed.unwrap_or(&present.base), &present.list, &theirs);
                all.conflicts.extend(present.files(&merged.conflicts));
                merged.list
            };

            let target = Target { present, list, new: Some(new.clone()), expendable };
            all.keeps_edits |= target.keeps_edits();
            all.targets.push(target);
        }

        for path in host.scope.paths.iter().filter(|path| self.offer.trees.iter().all(|it| it.path != **path))
        {
            all.keeps_edits |= !Present::read(host, &store, path).is_ok_and(|it| it.edits().is_empty());
        }
        Ok(all)
    }

    fn ask_sites(&self, host: &Host, only: Option<BTreeSet<String>>) -> Result<Reply> {
        let Some(sites) = self.sites.as_ref().filter(|_| !self.offer.force) else { return Ok(Reply::Done) };
        if self.changed.is_empty() && (self.offer.is_renewal || host.service.runs_present_files()) {
            return Ok(Reply::Done);
        }

        // The default server has answered for all other names, and a new host only had that of its package.
        let is_new = Store::open(host.disk)?.versions().is_empty();
        let mut labels: BTreeSet<String> = sites.keys().cloned().collect();
        labels.retain(|label| {
            only.as_ref().is_none_or(|it| it.contains(label)) && (!is_new || is_named(label))
        });
        host.service.ask_sites(&labels, &self.changed);
        Ok(Reply::Done)
    }

    fn install(&mut self, host: &Host, contents: Contents) -> Reply {
        // An operator may have edited a file since the offer.
        let assessment = self.assess(host).and_then(|it| match it.conflicts.is_empty() {
            true => Ok(it),
            false => Err(format!("has just edited {}", words::some(&it.conflicts))),
        });
        let has_edits = !assessment.as_ref().is_ok_and(|it| !it.keeps_edits);
        let changes = assessment.as_ref().map_or("files".into(), |it| install::describe(&it.targets));
        let event = format!("{} pushed {changes}", self.pusher);

        let result = assessment.map_err(Failure::from).and_then(|it| self.run(host, it, contents, &event));
        let failure = match result {
            Ok(reply) => return reply,
            Err(failure) => failure,
        };

        host.cluster.note(true, &format!("{event}: {}", failure.public()));
        watch::note_failure(host, &self.offer.trees, &failure, has_edits);
        // The old files may have passed long ago.
        if failure.blame == Blame::Files && !has_edits && self.sites.is_some() {
            self.sites = host.service.test().ok();
        }
        let is_excused = failure.blame != Blame::Removal && (has_edits || self.sites.is_none());
        let quotes_pushed_file = !has_edits && !failure.may_quote_own_file();
        Reply::Failed(Failed {
            text: failure.public(),
            whole: (quotes_pushed_file || self.pusher == host.name).then(|| failure.whole()),
            blame: if is_excused { Blame::Host } else { failure.blame },
        })
    }

    fn run(
        &mut self,
        host: &Host,
        assessment: Assessment,
        contents: Contents,
        event: &str,
    ) -> Result<Reply, Failure> {
        let guard = self.guard(host, &assessment)?;
        let has_new_tree = assessment.targets.iter().any(Target::has_new_tree);
        let mut installation = Installation::new(host, assessment.targets, contents)?;
        let is_loaded = || self.offer.is_renewal || host.service.runs_present_files();
        let loads = has_new_tree || installation.changes_disk() || !is_loaded();

        if loads {
            watch::begin_change(host);
        }
        let text = installation.run(host, loads, &guard)?;
        if loads {
            host.cluster.note(false, &format!("{event}: {text}"));
        }

        let mut new_sites = BTreeSet::new();
        if let (Some(before), Some(after)) = (&self.sites, &installation.sites) {
            new_sites.extend(after.keys().filter(|label| !before.contains_key(*label)).cloned());
        }
        self.installation = Some(installation);
        Ok(Reply::Installed { text, new_sites })
    }

    fn guard(&self, host: &Host, assessment: &Assessment) -> Result<Guard> {
        let (mut guard, before) = (Guard::default(), self.sites.as_ref());
        if self.offer.force {
            return Ok(guard);
        }

        guard.keeps_health = true;
        // The pusher's files have lost their sites already.
        let sends_sites =
            main_path(host.scope.paths.iter()).is_some_and(|path| self.pushed.contains_key(path));
        guard.most_of =
            if sends_sites { host.service.running_sites() } else { before.cloned().unwrap_or_default() };
        if assessment.discards && host.owns_vip()? {
            guard.protect_all(host, before);
        } else if assessment.keeps_edits && !sends_sites {
            guard.protect_running(host, before)?;
        }
        Ok(guard)
    }

    fn undo(&mut self, host: &Host) -> Result<Reply> {
        if let Some(installation) = self.installation.take() {
            installation.undo(host)?;
            let event = format!("{} took its push back, because it has failed on another host", self.pusher);
            host.cluster.note(true, &event);
        }
        Ok(Reply::Done)
    }
}

/// Records those of these versions that have the same files as this host's own.
fn supersede(host: &Host, outlines: Vec<Outline>) -> Result<Reply> {
    install::recover(host)?;
    let (mut store, mut versions, mut history) = (Store::open(host.disk)?, Versions::new(), History::new());
    for Outline { path, version, records, .. } in outlines {
        if let (Some(new), Some(own)) = (version, store.versions().get(&path))
            && new.tree == own.tree
            && new.includes(own.id())
        {
            history.insert(path.clone(), records);
            versions.insert(path, new);
        }
    }
    store.commit(versions, &history).map(|()| Reply::Done)
}
