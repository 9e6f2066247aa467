//! The files of one path at one moment.

use bytes::Bytes;
use haclusterd_proto::files::PathChanges;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Maximum size of a path's files together, in bytes.
pub(crate) const MAX_BYTES: u64 = 64 << 20;
/// Maximum number of a path's files, directories and links.
pub(crate) const MAX_ENTRIES: usize = 20_000;
/// Maximum length in bytes of a name within its path, and of a link's target.
const MAX_NAME: usize = 1024;
/// The bits of a mode that are copied. So no file becomes setuid.
pub(super) const MODE_BITS: u32 = 0o777;
/// The name of the path itself. Its mode may be all that protects a key.
pub(super) const TOP: &str = ".";
/// A new file has this name, at the top of its path, until it is complete.
pub(super) const TEMPORARY: &str = ".haclusterd-new";

/// A SHA-256 digest, in hexadecimal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Digest(String);

impl Digest {
    pub(crate) fn of(bytes: &[u8]) -> Digest {
        Digest(data_encoding::HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref()))
    }

    /// It can become the name of a file, so a received one must pass this.
    pub(super) fn is_sound(&self) -> bool {
        self.0.len() == 64 && self.0.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Directory,
    File { digest: Digest, size: u64 },
    Link { target: String },
}

/// A file, a directory or a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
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
pub struct List(pub(crate) BTreeMap<String, Entry>);

/// The contents of files.
pub(crate) type Contents = BTreeMap<Digest, Bytes>;

/// A list with the contents of all its files.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tree {
    pub list: List,
    pub contents: Contents,
}

/// Whether this name is neither sent nor changed, because it belongs to one host.
pub(super) fn belongs_to_host(root: &Path, name: &str) -> bool {
    let own: &[&str] = match root.file_name().and_then(|it| it.to_str()) {
        Some("nginx") => &["local", "modules-enabled"],
        Some("letsencrypt") => &["csr", "keys", super::certbot::HOOK],
        _ => &[],
    };
    // certbot also locks nginx's directory.
    own.contains(&name) || [TEMPORARY, ".certbot.lock"].contains(&name)
}

pub(super) fn too_large(root: &Path) -> String {
    format!(
        "{} has more than {MAX_ENTRIES} files or {} MiB: move what nginx does not need elsewhere",
        root.display(),
        MAX_BYTES >> 20
    )
}

impl List {
    /// Checks that the list keeps the limits, and that writing it changes nothing outside of `root`.
    pub(crate) fn check(&self, root: &Path) -> Result<(), String> {
        if self.0.len() > MAX_ENTRIES
            || self.files().map(|(_, size)| size).fold(0, u64::saturating_add) > MAX_BYTES
        {
            return Err(too_large(root));
        }

        for (name, entry) in &self.0 {
            let is_plain = name.split('/').all(|part| !["", ".", ".."].contains(&part))
                || (name == TOP && entry.kind == Kind::Directory);
            // Otherwise, a link could lead elsewhere.
            let is_in_directory = name
                .rsplit_once('/')
                .is_none_or(|(parent, _)| self.0.get(parent).is_some_and(|it| it.kind == Kind::Directory));
            if !is_plain || !is_in_directory || belongs_to_host(root, name) {
                return Err(format!("the name {name:?} is not within the shared part of {}", root.display()));
            }

            let target = if let Kind::Link { target } = &entry.kind { target } else { name };
            if [name, target].iter().any(|it| it.len() > MAX_NAME || it.contains(char::is_control)) {
                let path = root.join(name);
                return Err(format!(
                    "{path:?} has a control character or more than {MAX_NAME} bytes: rename it"
                ));
            }
            if entry.mode & !MODE_BITS != 0 {
                return Err(format!("{} has the mode {:o}", root.join(name).display(), entry.mode));
            }
        }
        Ok(())
    }

    pub(crate) fn digest(&self) -> Digest {
        Digest::of(&serde_json::to_vec(self).unwrap_or_default())
    }

    /// The digest and the size of each file.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&Digest, u64)> {
        self.0.values().filter_map(|entry| match &entry.kind {
            Kind::File { digest, size } => Some((digest, *size)),
            Kind::Directory | Kind::Link { .. } => None,
        })
    }

    /// The names for which the two lists differ.
    pub(crate) fn differences<'a>(&'a self, other: &'a List) -> BTreeSet<&'a str> {
        let names = self.0.keys().chain(other.0.keys());
        names.filter(|name| self.0.get(*name) != other.0.get(*name)).map(String::as_str).collect()
    }

    /// The edits since `base` that would be lost if `new` replaced this list.
    pub(crate) fn lost_edits<'a>(&'a self, base: &'a List, new: &List) -> Vec<&'a str> {
        self.differences(base).into_iter().filter(|name| self.0.get(*name) != new.0.get(*name)).collect()
    }

    pub(crate) fn changes_to(&self, new: &List, path: &Path) -> PathChanges {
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
    pub(crate) fn new(list: List, known: &Contents) -> Result<Tree, String> {
        let mut contents = Contents::new();
        for (digest, size) in list.files() {
            let bytes = known.get(digest).filter(|bytes| bytes.len() as u64 == size);
            contents.insert(digest.clone(), bytes.ok_or("the contents of a file are missing")?.clone());
        }
        Ok(Tree { list, contents })
    }
}
