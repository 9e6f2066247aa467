//! Gathers the lists that [`plan`] needs, from this host's disk and store, and from other hosts.

use super::Push;
use crate::host::locked;
use crate::message::{Blame, Failed, Source};
use crate::plan::{self, Lineage, Plan};
use crate::present::Present;
use crate::store::Store;
use crate::tree::{Digest, List, full};
use crate::version::{self, History, Origin};
use crate::{Result, reader, words};
use haclusterd_proto::files::Occasion;
use haclusterd_proto::sites::and_more;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Those of the paths that are pushed.
pub(super) type Lineages = Vec<(PathBuf, Lineage)>;

impl Push<'_> {
    /// Makes the plans.
    pub(super) fn prepare(&mut self) -> Result<Lineages> {
        let (host, options) = (self.host, self.options);
        let store = Store::open(host.disk)?;
        let hosts: Vec<_> = self.parties.all().map(|it| (&*it.name, &it.ready)).collect();
        let mut lineages = Lineages::new();
        for path in
            host.scope.paths.iter().filter(|path| options.paths.is_empty() || options.paths.contains(path))
        {
            lineages.push((path.clone(), Lineage::new(path, store.versions().get(path), &hosts)?));
        }

        let origin = self.origin();
        let history: History = lineages.iter().map(|(path, it)| (path.clone(), it.records())).collect();
        let undone = if options.undo && options.to.is_none() {
            // Then the operator probably means an edit.
            plan::last_push(&history, &options.paths).or_else(|why| {
                for path in history.keys() {
                    self.check_no_edits(&Present::read(host, &store, path)?)?;
                }
                Err(why)
            })?
        } else {
            Vec::new()
        };
        lineages.retain(|(path, _)| undone.is_empty() || undone.iter().any(|it| it.0 == *path));

        for (path, record) in &undone {
            let first =
                record.first_change.as_ref().map(|name| format!(": {}", and_more(name, record.changes)));
            let note = format!(
                "this undoes version {} of {}{}",
                record.label(&history[path]),
                path.display(),
                first.unwrap_or_default()
            );
            locked(self.report).notes.push(note);
        }

        let mut pushed = BTreeMap::new();
        for (path, lineage) in &lineages {
            let present = Present::read(host, &store, path)?;
            self.contents.extend(present.known(&store)?);
            let newest = match &lineage.parent {
                Some(parent) => self.list(&store, path, &parent.tree)?,
                None => List::default(),
            };

            let list = if self.is_renewal && present.version.is_some() && present.edits().is_empty() {
                newest.clone()
            } else if !options.undo {
                pushed.insert(path.clone(), present.list.clone());
                plan::with_edits(&present, &newest, options)?
            } else if let Some(label) = &options.to {
                self.check_no_edits(&present)?;
                self.list(&store, path, &plan::chosen(path, &history[path], label)?)?
            } else {
                self.check_no_edits(&present)?;
                let record =
                    undone.iter().find(|it| it.0 == *path).map(|it| &it.1).ok_or("no push is known")?;
                let before = self.list(&store, path, record.before.as_ref().unwrap_or(&record.tree))?;
                plan::without_push(path, &newest, &before, &self.list(&store, path, &record.tree)?)?
            };

            list.check(path)?;
            plan::check_removals(path, &newest, &list, options)?;
            self.plans.push(Plan::new(path, lineage, &newest, list, &origin, options.overwrite));
        }

        self.check_own_files(&store, &lineages)?;
        self.parties.set_pushed(pushed);
        Ok(lineages)
    }

    fn origin(&self) -> Origin {
        let (occasion, user) = match (self.options.undo, self.is_renewal) {
            (true, _) => (Occasion::Undo, "root"),
            (false, true) => (Occasion::Renewal, "certbot"),
            (false, false) => (Occasion::Push, "root"),
        };
        Origin {
            serial: version::next_serial(self.parties.all().map(|it| &it.ready.history)),
            occasion,
            is_forced: self.options.force,
            time: Some(self.host.cluster.wall()),
            user: Some(self.options.user.clone().unwrap_or(user.into())),
            host: Some(self.host.name.into()),
        }
    }

    /// An operator who wants to get rid of a refused edit would otherwise take back the good push before it.
    fn check_no_edits(&self, present: &Present) -> Result<()> {
        let edits = present.edits();
        if edits.is_empty() || self.options.overwrite {
            return Ok(());
        }
        Err(format!(
            "this host has edits that were never pushed: {}; `haclusterd files restore` drops them, and keeps the last push",
            words::some(edits.iter().map(|name| full(&present.path, name)))
        ))
    }

    /// Refuses edits that fail their test here, before any other host tries them.
    fn check_own_files(&mut self, store: &Store, lineages: &Lineages) -> Result<()> {
        let has_failed =
            self.parties.all().position(|it| it.name == self.host.name && it.ready.sites.is_none());
        let Some(own) = has_failed.filter(|_| !self.options.undo && !self.is_renewal) else { return Ok(()) };

        // The cause may be a version that this host has missed, or an edit that stays here.
        for path in &self.host.scope.paths {
            let is_as_pushed = match lineages.iter().find(|it| it.0 == *path) {
                Some((_, lineage)) => lineage.parent.as_ref() == store.versions().get(path),
                None => Present::read(self.host, store, path).is_ok_and(|it| it.edits().is_empty()),
            };
            if !is_as_pushed {
                return Ok(());
            }
        }

        let Err(rejection) = self.host.service.test() else { return Ok(()) };
        let failed = Failed { text: rejection.public, whole: Some(rejection.whole), blame: Blame::Files };
        self.parties.fail(own, &failed, "");
        Err("repair the files and push again, or drop the edits with `haclusterd files restore`".into())
    }

    /// The list with this digest, from any host that has it. Its contents are added to those of the push.
    fn list(&mut self, store: &Store, path: &Path, digest: &Digest) -> Result<List> {
        if let Some(tree) = store.tree(digest)? {
            self.contents.extend(tree.contents);
            return Ok(tree.list);
        }

        let source = Source::Tree(digest.clone());
        for link in self.parties.links() {
            if let Ok(outline) = reader::fetch(&mut **link, path, source.clone())
                && outline.list.digest() == *digest
                && reader::complete(&mut **link, path, source.clone(), &outline.list, &mut self.contents)
                    .is_ok()
            {
                return Ok(outline.list);
            }
        }
        Err(format!("no running host has the files of that version of {}", path.display()))
    }
}
