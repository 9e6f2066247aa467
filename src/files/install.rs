//! Writes files, tests them and loads them. If any step fails, the host gets its earlier files back.

use crate::host::{Host, Rejection, Sites};
use crate::message::{Blame, Outline};
use crate::present::{Present, current};
use crate::store::{Change, Copies, Store};
use crate::tree::{Contents, List, Tree, full};
use crate::version::{History, Versions};
use crate::{Result, merge, words};
use haclusterd_proto::files::PathChanges;
use haclusterd_proto::sites::{and_more, is_named};
use std::collections::BTreeSet;
use std::path::PathBuf;

/// What one path will have.
pub(crate) struct Target {
    pub present: Present,
    /// The list for the disk.
    pub list: List,
    /// The version that it gets. `None`: it keeps its own.
    pub new: Option<Outline>,
    /// The entries that need no copy if they are replaced, because the history has them.
    pub expendable: List,
}

impl Target {
    /// Whether the disk will still differ from the version.
    pub(crate) fn keeps_edits(&self) -> bool {
        let path = &self.present.path;
        let new = self.new.as_ref().map(|it| current(path, &it.list));
        !merge::edits(path, new.as_ref().unwrap_or(&self.present.base), &self.list).is_empty()
    }

    /// Whether the new version has other files than the present one.
    pub(crate) fn has_new_tree(&self) -> bool {
        let new = self.new.as_ref().and_then(|it| it.version.as_ref());
        new.is_some_and(|new| self.present.version.as_ref().is_none_or(|old| old.tree != new.tree))
    }

    /// The files that are written or removed, or that the new version has changed.
    pub(crate) fn changed_files(&self) -> impl Iterator<Item = PathBuf> {
        let mut names = self.present.list.differences(&self.list);
        names.extend(self.new.iter().flat_map(|new| self.present.base.differences(&new.list)));
        names.into_iter().map(|name| full(&self.present.path, name))
    }

    /// Fails if the disk cannot take this change.
    pub(crate) fn check(&self, host: &Host) -> Result<()> {
        host.disk.check(&self.present.path, &self.present.list, &self.list)?;
        host.disk.check_replaceable(&self.present.path, &self.changed_files().collect())
    }

    fn changes(&self) -> PathChanges {
        let Present { path, base, list, .. } = &self.present;
        match &self.new {
            Some(new) if *list == self.list => base.changes_to(&current(path, &new.list), path),
            _ => list.changes_to(&self.list, path),
        }
    }
}

/// What changes, for an event.
pub(crate) fn describe(targets: &[Target]) -> String {
    let changes = targets.iter().map(Target::changes).filter(|it| !it.is_empty());
    let texts: Vec<String> = changes.map(|it| it.to_string()).collect();
    if texts.is_empty() { "unchanged files".into() } else { texts.join("; ") }
}

/// What the new files must not take away. Sites are compared after the test, before any reload.
#[derive(Default)]
pub(crate) struct Guard {
    /// The checks that pass must pass after the reload, and the open ports of the VIPs must stay open.
    pub keeps_health: bool,
    /// At most half of these may go, or one.
    pub most_of: Sites,
    /// None of these may go, or get a certificate that ends earlier.
    all_of: Sites,
    /// None of these may go. nginx serves them, but an edit has removed them, which this change would load.
    edited_away: Sites,
    /// The change would let clients get edits whose push has failed.
    loads_refused_edits: bool,
}

impl Guard {
    /// Protects all that a VIP's owner serves. `before`: those of its present files.
    pub(crate) fn protect_all(&mut self, host: &Host, before: Option<&Sites>) {
        self.keeps_health = true;
        self.all_of = host.service.running_sites();
        // Where the files say which certificate a site has, they count. Of two certificates, nginx may show the other one.
        self.all_of.extend(before.cloned().unwrap_or_default());
    }

    /// Keeps a host that has edits from loading harmful ones, on the occasion of another change. A backup may lose some sites.
    pub(crate) fn protect_running(&mut self, host: &Host, before: Option<&Sites>) -> Result<()> {
        let (running, is_owner) = (host.service.running_sites(), host.owns_vip()?);
        if let Some(before) = before.filter(|before| is_owner || loss_of_most(&running, before).is_some()) {
            self.edited_away = running;
            self.edited_away.retain(|label, _| !before.contains_key(label));
        }

        let store = Store::open(host.disk)?;
        if let Some((path, refused)) = store.notes().refused.filter(|_| is_owner) {
            let present = Present::read(host, &store, &path);
            self.loads_refused_edits =
                present.is_ok_and(|it| it.list.digest() == refused && !it.edits().is_empty());
        }
        Ok(())
    }

    fn check(&self, after: &Sites) -> Result<(), Failure> {
        if let Some(loss) = loss_of_most(&self.most_of, after) {
            return Err(Failure::new(Blame::Removal, format!("would lose {loss}")));
        }
        if self.loads_refused_edits {
            return Err(Failure::new(
                Blame::Host,
                "owns a VIP, and would load edits whose push has failed".into(),
            ));
        }

        for (label, ends) in self.all_of.iter().filter(|(label, _)| is_named(label)) {
            let what = match after.get(label) {
                None => "",
                Some(new) if new.is_some() && new < ends => "the later certificate of ",
                Some(_) => continue,
            };
            return Err(Failure::new(Blame::Removal, format!("owns a VIP, and would lose {what}{label}")));
        }

        match self.edited_away.keys().find(|label| is_named(label) && !after.contains_key(*label)) {
            Some(label) => {
                Err(Failure::new(Blame::Host, format!("would load an edit of its own that removes {label}")))
            }
            None => Ok(()),
        }
    }
}

/// Says which sites go, if they are at least two, and more than half.
fn loss_of_most(before: &Sites, after: &Sites) -> Option<String> {
    let (all, kept) = (names(before), names(after));
    let gone: Vec<&str> = all.difference(&kept).copied().collect();
    let is_most = gone.len() >= 2 && 2 * gone.len() > all.len();
    is_most.then(|| format!("{} of its {} sites: {}", gone.len(), all.len(), and_more(gone[0], gone.len())))
}

/// A site on two ports counts once.
fn names(sites: &Sites) -> BTreeSet<&str> {
    sites.keys().filter(|label| is_named(label)).filter_map(|label| Some(label.rsplit_once(':')?.0)).collect()
}

/// Why files were not installed.
pub(crate) struct Failure {
    pub blame: Blame,
    /// What any host may learn.
    pub reason: String,
    rejection: Option<Box<Rejection>>,
    /// How it was taken back, as the end of a sentence.
    outcome: String,
    /// The service was asked to load the files.
    pub has_reloaded: bool,
}

impl Failure {
    pub(crate) fn new(blame: Blame, reason: String) -> Failure {
        Failure { blame, reason, rejection: None, outcome: String::new(), has_reloaded: false }
    }

    pub(crate) fn public(&self) -> String {
        format!("{}{}", self.reason, self.outcome)
    }

    /// The text with the service's own words.
    pub(crate) fn whole(&self) -> String {
        words::extend(self.rejection.as_ref().map_or(&self.reason, |it| &it.whole), &self.outcome)
    }

    pub(crate) fn may_quote_own_file(&self) -> bool {
        self.rejection.as_ref().is_some_and(|it| it.may_quote_own_file)
    }
}

impl From<String> for Failure {
    fn from(reason: String) -> Failure {
        Failure::new(Blame::Files, reason)
    }
}

impl From<Rejection> for Failure {
    fn from(rejection: Rejection) -> Failure {
        Failure { rejection: Some(rejection.clone().into()), ..rejection.public.into() }
    }
}

/// One change of a host's files, from its beginning until it can no longer be taken back.
pub(crate) struct Installation {
    changes: Vec<Change>,
    /// For each change, the names that need a copy.
    replaced: Vec<Vec<String>>,
    trees: Vec<Tree>,
    records: History,
    before: Versions,
    after: Versions,
    /// `None`: the service was not reloaded. Otherwise, whether it ran the disk's files before.
    ran_edits: Option<bool>,
    /// Those of the new files. `None`: these were not tested.
    pub sites: Option<Sites>,
}

impl Installation {
    /// `received`: at least the contents that the host lacks.
    pub(crate) fn new(host: &Host, targets: Vec<Target>, received: Contents) -> Result<Installation> {
        let store = Store::open(host.disk)?;
        let mut known = received;
        for target in &targets {
            known.extend(target.present.known(&store)?);
        }

        let (mut changes, mut replaced, mut trees) = (Vec::new(), Vec::new(), Vec::new());
        let (mut records, mut after) = (History::new(), Versions::new());
        for Target { present, list, new, expendable } in targets {
            let change = present.change_to(host, &list, &known)?;
            let edited = change
                .names()
                .into_iter()
                .filter(|name| present.list.0.get(*name) != expendable.0.get(*name));
            replaced.push(edited.map(str::to_owned).collect());
            changes.push(change);

            if let Some(Outline { path, list, version: Some(version), records: new }) = new
                && present.version.as_ref() != Some(&version)
            {
                trees.push(Tree::new(list, &known)?);
                records.insert(path.clone(), new);
                after.insert(path, version);
            }
        }

        let before = store.versions().clone();
        Ok(Installation { changes, replaced, trees, records, before, after, ran_edits: None, sites: None })
    }

    pub(crate) fn changes_disk(&self) -> bool {
        self.changes.iter().any(|it| it.before.list != it.after.list)
    }

    /// Returns what was done. `loads`: the service must test and load the files.
    pub(crate) fn run(&mut self, host: &Host, loads: bool, guard: &Guard) -> Result<String, Failure> {
        let (mut store, mut copies) = (Store::open(host.disk)?, Copies::default());
        let result = self.steps(host, &mut store, &mut copies, loads.then_some(guard));
        let restored = if result.is_ok() { Ok(()) } else { take_back(host, &mut store, &mut copies) };
        let way_back =
            copies.command().map(|it| format!("; to get its replaced files back: {it}")).unwrap_or_default();

        match result {
            Ok(text) => Ok(text + &way_back),
            Err(failure) => {
                let outcome = match restored {
                    Ok(()) => "; restored".into(),
                    Err(why) if store.is_changing() => format!("; NOT RESTORED: {why}"),
                    Err(why) => format!("; restored, but NOT LOADED: {why}"),
                };
                Err(Failure {
                    outcome: outcome + &way_back,
                    has_reloaded: self.ran_edits.is_some(),
                    ..failure
                })
            }
        }
    }

    fn steps(
        &mut self,
        host: &Host,
        store: &mut Store,
        copies: &mut Copies,
        guard: Option<&Guard>,
    ) -> Result<String, Failure> {
        if guard.is_none() && self.after.is_empty() {
            return Ok("has these files already".into());
        }

        let ran_edits = host.service.runs_present_files();
        if guard.is_some_and(|it| it.keeps_health) {
            // A new backup has the ports of its package.
            host.service.note_health(!self.before.is_empty() || host.owns_vip()?);
        }
        for tree in &self.trees {
            store.save_tree(tree)?;
        }
        store.begin(&self.changes, copies)?;

        let mut text = "has these files already".to_owned();
        if let Some(guard) = guard {
            guard.check(self.sites.insert(host.service.test()?))?;
            store.begin_reload(*self.ran_edits.insert(ran_edits))?;
            text = reload(host)?;
        }

        for (Change { path, before, .. }, names) in self.changes.iter().zip(&self.replaced) {
            copies.add(host.disk, path, before, &Vec::from_iter(names.iter().map(String::as_str)))?;
        }
        store.commit(self.after.clone(), &self.records)?;
        Ok(text)
    }

    /// Takes a successful change back, because it has failed on another host.
    pub(crate) fn undo(&self, host: &Host) -> Result<()> {
        Store::open(host.disk)?.reopen(&self.changes, self.before.clone(), self.ran_edits)?;
        settle(host)
    }
}

fn reload(host: &Host) -> Result<String, Failure> {
    if !host.service.reload()? {
        return Ok(format!("tested; {} does not run", host.service.name()));
    }

    let compared =
        host.service.compare_sites().and_then(|count| host.service.compare_health().map(|()| count));
    Ok(match compared.map_err(|why| Failure::new(Blame::Answer, why))? {
        0 => "tested, reloaded".into(),
        1 => "tested, reloaded, 1 site answers as before".into(),
        count => format!("tested, reloaded, {count} sites answer as before"),
    })
}

/// Takes back a change that a crash has interrupted. The caller has the turn.
pub(crate) fn recover(host: &Host) -> Result<()> {
    let store = Store::open(host.disk)?;
    if !store.is_changing() && !store.needs_reload() {
        return Ok(());
    }

    let result = settle(host);
    let outcome = result
        .as_ref()
        .map_or_else(|why| format!("cannot be taken back: {why}"), |()| "was taken back".into());
    host.cluster.note(true, &format!("a change of the shared files was interrupted, and {outcome}"));
    result
}

fn settle(host: &Host) -> Result<()> {
    let mut copies = Copies::default();
    let result = take_back(host, &mut Store::open(host.disk)?, &mut copies);
    if let Some(command) = copies.command() {
        host.cluster.note(
            true,
            &format!("files were edited during a change that was taken back; to get them back: {command}"),
        );
    }
    result
}

/// Restores the files from before the journal's changes, and makes the service run what it ran before.
///
/// If that is not known, edits make way for a moment, because they may be what has failed. Each step can be repeated after a crash.
fn take_back(host: &Host, store: &mut Store, copies: &mut Copies) -> Result<()> {
    store.roll_back(copies)?;
    if !store.needs_reload() {
        return Ok(());
    }

    let mut changes = Vec::new();
    for path in
        host.scope.paths.iter().filter(|path| !store.ran_edits() && store.versions().contains_key(*path))
    {
        if let Ok(present) = Present::read(host, store, path)
            && !present.edits().is_empty()
        {
            changes.push(present.change_to(host, &present.base, &present.known(store)?)?);
        }
    }

    store.begin(&changes, copies)?;
    let reloaded = host.service.test().and_then(|_| host.service.reload());
    if !changes.is_empty() {
        host.service.await_reading();
    }
    store.roll_back(copies)?;
    store.commit(Versions::new(), &History::new())?;
    reloaded.map(drop).map_err(|rejection| rejection.public)
}
