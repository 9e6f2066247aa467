//! The files of one path at one moment.

use bytes::Bytes;
use haclusterd_proto::files::PathChanges;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Maximum size of a path's files together, in bytes.
pub const MAX_BYTES: u64 = 64 << 20;
/// Maximum number of a path's files, directories and links.
pub const MAX_ENTRIES: usize = 20_000;
/// Maximum length in bytes of a name within its path, and of a link's target.
const MAX_NAME: usize = 1024;
/// The bits of a mode that are copied. So no file becomes setuid.
pub const MODE_BITS: u32 = 0o777;
/// The name of the path itself. Its mode may be all that protects a key.
pub const TOP: &str = ".";

/// A SHA-256 digest, in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Digest(String);

impl Digest {
    pub fn of(bytes: &[u8]) -> Digest {
        Digest(data_encoding::HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref()))
    }

    /// It can become the name of a file, so a received one must pass this.
    pub fn is_sound(&self) -> bool {
        self.0.len() == 64 && self.0.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    /// The first 64 bits.
    pub fn short(&self) -> u64 {
        self.0.get(..16).and_then(|start| u64::from_str_radix(start, 16).ok()).unwrap_or(0)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Directory,
    File { digest: Digest, size: u64 },
    Link { target: String },
}

/// A file, a directory or a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub kind: Kind,
    pub mode: u32,
    /// By name, because hosts number their users differently.
    pub user: String,
    pub group: String,
}

/// The entries by their names within the path, such as `conf.d/shop.conf`. So a directory precedes what it contains.
///
/// Versions are digests of its JSON, which must stay the same in later releases.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct List(pub BTreeMap<String, Entry>);

/// The contents of files.
pub type Contents = BTreeMap<Digest, Bytes>;

/// A list with the contents of all its files.
#[derive(Debug, Clone, Default)]
pub struct Tree {
    pub list: List,
    pub contents: Contents,
}

/// The directories that contain a name, from the path itself downwards.
pub fn ancestors(name: &str) -> impl Iterator<Item = &str> {
    let top = (name != TOP).then_some(TOP);
    top.into_iter().chain(name.match_indices('/').map(|(at, _)| &name[..at]))
}

/// The absolute path of a name.
pub fn full(root: &Path, name: &str) -> PathBuf {
    if name == TOP { root.into() } else { root.join(name) }
}

pub fn too_large(root: &Path) -> String {
    format!(
        "{} has more than {MAX_ENTRIES} files or {} MiB: move what nginx does not need elsewhere, or list it in files.ignore",
        root.display(),
        MAX_BYTES >> 20
    )
}

impl List {
    /// Checks that the list keeps the limits, and that writing it changes nothing outside of `root`.
    pub fn check(&self, root: &Path) -> Result<(), String> {
        if self.0.len() > MAX_ENTRIES
            || self.files().map(|(_, size)| size).fold(0, u64::saturating_add) > MAX_BYTES
        {
            return Err(too_large(root));
        }

        for (name, entry) in &self.0 {
            let is_plain = name.split('/').all(|part| !["", ".", ".."].contains(&part))
                || (name == TOP && entry.kind == Kind::Directory);
            // Otherwise, a link could lead elsewhere.
            let is_in_directory = name.rsplit_once('/').is_none_or(|(parent, _)| self.has_directory(parent));
            if !is_plain || !is_in_directory {
                return Err(format!("the name {name:?} is not within {}", root.display()));
            }

            let target = if let Kind::Link { target } = &entry.kind { target } else { name };
            if [name, target].iter().any(|it| it.len() > MAX_NAME || it.contains(char::is_control)) {
                let path = root.join(name);
                return Err(format!(
                    "the name {path:?} has a control character or is longer than {MAX_NAME} bytes: rename it"
                ));
            }
            if entry.mode & !MODE_BITS != 0 {
                return Err(format!("{} has the mode {:o}", root.join(name).display(), entry.mode));
            }
        }
        Ok(())
    }

    pub fn digest(&self) -> Digest {
        Digest::of(&serde_json::to_vec(self).unwrap_or_default())
    }

    /// The digest and the size of each file.
    pub fn files(&self) -> impl Iterator<Item = (&Digest, u64)> {
        self.0.values().filter_map(|entry| match &entry.kind {
            Kind::File { digest, size } => Some((digest, *size)),
            Kind::Directory | Kind::Link { .. } => None,
        })
    }

    /// The names for which the two lists differ.
    pub fn differences<'a>(&'a self, other: &'a List) -> BTreeSet<&'a str> {
        let names = self.0.keys().chain(other.0.keys());
        names.filter(|name| self.0.get(*name) != other.0.get(*name)).map(String::as_str).collect()
    }

    /// The entries whose names pass the test.
    pub(crate) fn filtered(&self, keeps: impl Fn(&str) -> bool) -> List {
        let kept = self.0.iter().filter(|(name, _)| keeps(name));
        List(kept.map(|(name, entry)| (name.clone(), entry.clone())).collect())
    }

    pub(crate) fn has_directory(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|entry| entry.kind == Kind::Directory)
    }

    /// The contents that this list needs, and that `known` lacks.
    pub(crate) fn wanted(&self, known: &Contents) -> BTreeSet<Digest> {
        self.files().map(|(digest, _)| digest).filter(|digest| !known.contains_key(digest)).cloned().collect()
    }

    pub fn changes_to(&self, new: &List, path: &Path) -> PathChanges {
        let mut changes = PathChanges { path: path.into(), ..PathChanges::default() };
        for name in self.differences(new) {
            match (self.0.contains_key(name), new.0.contains_key(name)) {
                (true, true) => changes.changed.push(name.into()),
                (true, false) => changes.removed.push(name.into()),
                (false, _) => changes.added.push(name.into()),
            }
        }
        changes
    }
}

impl Tree {
    /// Takes the contents that the list needs from `known`.
    pub fn new(list: List, known: &Contents) -> Result<Tree, String> {
        let mut contents = Contents::new();
        for (digest, size) in list.files() {
            let bytes = known.get(digest).filter(|bytes| bytes.len() as u64 == size);
            contents.insert(digest.clone(), bytes.ok_or("the contents of a file are missing")?.clone());
        }
        Ok(Tree { list, contents })
    }
}
