//! Writes a version, tests it and loads it. If any step fails, this host gets its earlier files back.

use super::{SharedFiles, blocking};
use crate::io::checks::nginx::{Reloader, Tested, Visits};
use crate::io::files::channel::{Message, Outline};
use crate::io::files::disk;
use crate::io::files::store::{self, Change, Purpose, Store, Versions};
use crate::io::files::tree::{Contents, Tree};
use crate::io::locked;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// A message names this many files.
const MAX_NAMED: usize = 10;

/// Why a version was not installed.
pub(super) enum Failure {
    /// This host has edits, or a version that the new one has not replaced.
    Differs(String),
    /// A site's answer has got worse.
    Site(String),
    Other(String),
}

impl Failure {
    pub(super) fn into_message(self) -> Message {
        match self {
            Failure::Differs(why) => Message::Differs(why),
            Failure::Site(why) => Message::SiteFailed(why),
            Failure::Other(why) => Message::Refused(why),
        }
    }

    pub(super) fn text(&mut self) -> &mut String {
        let (Failure::Differs(why) | Failure::Site(why) | Failure::Other(why)) = self;
        why
    }
}

impl From<String> for Failure {
    fn from(why: String) -> Failure {
        Failure::Other(why)
    }
}

/// Checks that this host can take these versions. Returns the present files of their paths.
pub(super) async fn check(
    files: &SharedFiles,
    trees: &[Outline],
    purpose: Purpose,
) -> Result<Vec<Tree>, Failure> {
    files.check_paths(trees.iter().map(|it| &it.path))?;
    let (state_dir, trees) = (files.node.state_dir.clone(), trees.to_vec());
    blocking(move || {
        let own = store::versions(&state_dir)?;
        Ok(trees.iter().map(|new| check_path(&state_dir, &own, new, purpose)).collect())
    })
    .await?
}

fn check_path(state_dir: &Path, own: &Versions, new: &Outline, purpose: Purpose) -> Result<Tree, Failure> {
    let Outline { path, version, list } = new;
    let (present, own) = (disk::read(path)?, own.get(path));
    let version = version.as_ref().ok_or_else(|| "the files have no version".to_owned())?;

    if purpose == Purpose::Install {
        let base = store::tree_of(state_dir, own)?.list;
        if own.is_some_and(|own| !version.includes(own)) {
            let names = name_some(path, base.differences(list));
            return Err(Failure::Differs(format!(
                "has a version of {} that the other host lacks{names}",
                path.display()
            )));
        }

        let lost = present.list.lost_edits(&base, list);
        if !lost.is_empty() {
            let what = if own.is_some() { "edits" } else { "files" };
            return Err(Failure::Differs(format!("has {what} of its own{}", name_some(path, lost))));
        }
    }

    disk::owners(path, list)?;
    let names = present.list.differences(list);
    if !names.is_empty() || own != Some(version) {
        // They may share one disk. The store keeps both trees, and copies of what is replaced.
        let written = disk::size_of(list, names.iter().copied());
        let stored = list.files().chain(present.list.files()).map(|(_, size)| size).sum::<u64>();
        disk::check_room(path, written)?;
        disk::check_room(state_dir, written + stored + disk::size_of(&present.list, names))?;
    }
    Ok(present)
}

/// The first of these files, after a colon.
fn name_some<'a>(path: &Path, names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names = names.into_iter();
    let first: Vec<String> =
        names.by_ref().take(MAX_NAMED).map(|name| path.join(name).display().to_string()).collect();
    match names.count() {
        0 if first.is_empty() => String::new(),
        0 => format!(": {}", first.join(", ")),
        more => format!(": {} and {more} more", first.join(", ")),
    }
}

/// One change of this host's files, from its beginning until it can no longer be taken back.
pub(super) struct Installation {
    nginx: Reloader,
    state_dir: PathBuf,
    /// All of `files.paths`.
    shared: Vec<PathBuf>,
    purpose: Purpose,
    changes: Arc<[Change]>,
    before: Versions,
    after: Versions,
    /// The files that nginx was asked to load. `None`: it was not.
    loaded: Option<Tested>,
}

impl Installation {
    /// `contents`: at least those that the host's present files lack.
    pub(super) async fn new(
        files: &SharedFiles,
        trees: Vec<Outline>,
        contents: &Contents,
        purpose: Purpose,
    ) -> Result<Installation, Failure> {
        // An operator may have edited a file since the first check.
        let present = check(files, &trees, purpose).await?;

        let (mut changes, mut after) = (Vec::new(), Versions::new());
        for (Outline { path, version, list }, present) in trees.into_iter().zip(present) {
            let new = Tree::new(list, contents)?;
            after.extend(version.map(|version| (path.clone(), version)));
            let before = if purpose == Purpose::Own { new.clone() } else { present };
            changes.push(Change { path, before, after: new });
        }

        let (nginx, state_dir) = (files.nginx(), files.node.state_dir.clone());
        let dir = state_dir.clone();
        let before = blocking(move || store::versions(&dir)).await?;
        Ok(Installation {
            nginx,
            state_dir,
            shared: files.files()?.paths,
            purpose,
            changes: changes.into(),
            before,
            after,
            loaded: None,
        })
    }

    /// Whether the disk or nginx gets other files than it has.
    pub(super) fn changes_files(&self) -> bool {
        let is_new =
            |(path, new): (_, &store::Version)| self.before.get(path).is_none_or(|old| old.tree != new.tree);
        self.after.iter().any(is_new) || self.changes.iter().any(|it| it.before.list != it.after.list)
    }

    /// The paths and their changes, for the events.
    pub(super) fn describe(&self) -> String {
        let describe = |Change { path, before, after }: &Change| match self.purpose {
            Purpose::Own => path.display().to_string(),
            Purpose::Install | Purpose::Overwrite => before.list.changes_to(&after.list, path).to_string(),
        };
        self.changes.iter().map(describe).collect::<Vec<_>>().join("; ")
    }

    /// Returns what was done. `sites`: those whose answers must not get worse, or `None` for all.
    pub(super) async fn run(&mut self, sites: Option<&BTreeSet<String>>) -> Result<String, Failure> {
        let store = self.lock().await?;
        let mut failure = match self.steps(&store, sites).await {
            Ok(text) => return Ok(text),
            Err(failure) => failure,
        };

        let restored = async {
            with(&store, Store::roll_back).await?;
            self.load_earlier_files(&store).await
        };
        *failure.text() +=
            &restored.await.map_or_else(|why| format!("; NOT RESTORED: {why}"), |()| "; restored".into());
        Err(failure)
    }

    async fn steps(
        &mut self,
        store: &Arc<Mutex<Store>>,
        sites: Option<&BTreeSet<String>>,
    ) -> Result<String, Failure> {
        let (changes, purpose) = (self.changes.clone(), self.purpose);
        let copies = with(store, move |store| store.begin(&changes, purpose)).await?;

        let mut text = if self.changes_files() {
            self.test_and_load(sites).await?
        } else {
            "has these files already".into()
        };
        if let Some(copies) = copies {
            text += &format!("; copies of its earlier files are in {}", copies.display());
        }

        let after = self.after.clone();
        with(store, move |store| store.commit(after)).await?;
        Ok(text)
    }

    async fn test_and_load(&mut self, sites: Option<&BTreeSet<String>>) -> Result<String, Failure> {
        let tested = self.nginx.test().await?;
        let visits = Visits::before(&tested.info, sites, &BTreeSet::new()).await;
        let info = tested.info.clone();
        if !self.nginx.reload(self.loaded.insert(tested)).await? {
            return Ok("tested; nginx does not run".into());
        }

        Ok(match visits.after(&info).await.map_err(Failure::Site)? {
            0 => "tested, reloaded".into(),
            1 => "tested, reloaded, 1 site answers as before".into(),
            count => format!("tested, reloaded, {count} sites answer as before"),
        })
    }

    /// Takes a successful change back, because it has failed on another host.
    pub(super) async fn undo(&self) -> Result<(), String> {
        let store = self.lock().await?;
        let (changes, before, purpose) = (self.changes.clone(), self.before.clone(), self.purpose);
        with(&store, move |store| store.take_back(&changes, before, purpose)).await?;
        self.load_earlier_files(&store).await
    }

    /// Deletes what was only kept for [`Installation::undo`].
    pub(super) async fn finish(self) {
        let _ = blocking(move || Store::lock(&self.state_dir).map(|store| store.tidy())).await;
    }

    /// Edits that were never pushed make way for a moment, because they may be what has failed.
    async fn load_earlier_files(&self, store: &Arc<Mutex<Store>>) -> Result<(), String> {
        let Some(tested) = &self.loaded else { return Ok(()) };
        if self.purpose == Purpose::Own && self.after.keys().any(|path| !self.before.contains_key(path)) {
            return Err("there is no earlier push, so repair the files and reload nginx".into());
        }

        let mut last = self.before.clone();
        last.retain(|path, _| {
            self.shared.contains(path) && (self.purpose == Purpose::Own || !self.after.contains_key(path))
        });
        let state_dir = self.state_dir.clone();
        let reloaded = async {
            let has_edits = with(store, move |store| make_way(store, &state_dir, last)).await?;
            self.nginx.reload(tested).await?;
            if has_edits {
                tokio::time::sleep(tested.reading_time()).await;
            }
            Ok(())
        };
        reloaded.await.and(with(store, Store::roll_back).await)
    }

    async fn lock(&self) -> Result<Arc<Mutex<Store>>, String> {
        let state_dir = self.state_dir.clone();
        blocking(move || Store::lock(&state_dir).map(|store| Arc::new(Mutex::new(store)))).await
    }
}

/// Writes the files of these versions, until [`Store::roll_back`]. Returns true if that has changed any.
fn make_way(store: &mut Store, state_dir: &Path, versions: Versions) -> Result<bool, String> {
    let mut changes = Vec::new();
    for (path, version) in versions {
        changes.push(Change {
            before: disk::read(&path)?,
            after: store::tree_of(state_dir, Some(&version))?,
            path,
        });
    }

    changes.retain(|it| it.before.list != it.after.list);
    store.begin(&changes, Purpose::Own)?;
    Ok(!changes.is_empty())
}

async fn with<T: Send + 'static>(
    store: &Arc<Mutex<Store>>,
    work: impl FnOnce(&mut Store) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let store = store.clone();
    blocking(move || work(&mut locked(&store))).await
}
