//! Says whether a file that nginx reads is shared. Links count by where they lead, because `sites-enabled` is full of them.

use haclusterd_files::scope::Scope;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// It is this file of a shared path.
    Shared(PathBuf),
    /// It is meant to differ between the hosts.
    Own,
    /// It really is this file, which no push sends.
    Outside(PathBuf),
}

pub(crate) struct Places<'a> {
    scope: &'a Scope,
    /// The paths that exist, by their devices and inodes. So a link or a mount may lead to them.
    roots: BTreeMap<(u64, u64), &'a Path>,
}

impl<'a> Places<'a> {
    pub(crate) fn new(scope: &'a Scope) -> Places<'a> {
        let roots = scope.paths.iter().filter_map(|root| Some((identity(root)?, root.as_path())));
        Places { scope, roots: roots.collect() }
    }

    pub(crate) fn of(&self, file: &Path) -> Place {
        let real = file.canonicalize().unwrap_or_else(|_| file.into());
        let within = |dir: &Path| Some(self.roots.get(&identity(dir)?)?.join(real.strip_prefix(dir).ok()?));
        let real = real.ancestors().skip(1).find_map(within).unwrap_or(real.clone());

        if self.scope.may_differ(file) || self.scope.may_differ(&real) {
            Place::Own
        } else if self.scope.shares(&real) {
            Place::Shared(real)
        } else {
            Place::Outside(real)
        }
    }

    /// The shared files to which these lead, if they are links. An edit by way of `sites-enabled` is in such a file.
    pub(crate) fn targets_of_links(&self, files: &[PathBuf]) -> Vec<PathBuf> {
        let places =
            files.iter().filter(|file| file.is_symlink() && file.is_file()).map(|link| self.of(link));
        places
            .filter_map(|place| if let Place::Shared(target) = place { Some(target) } else { None })
            .collect()
    }
}

fn identity(dir: &Path) -> Option<(u64, u64)> {
    dir.metadata().ok().map(|it| (it.dev(), it.ino()))
}

/// Whether a directory above this path keeps other users out.
pub(crate) fn is_hidden(path: &Path) -> bool {
    let real = path.canonicalize().unwrap_or_else(|_| path.into());
    real.ancestors().skip(1).any(|dir| dir.metadata().is_ok_and(|it| it.mode() & 0o001 == 0))
}
