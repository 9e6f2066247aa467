//! Writes the files of a shared path.

use super::read::is_directory;
use super::{DIRECTORY, cannot, open_directory, parent};
use haclusterd_files::scope::TEMPORARY;
use haclusterd_files::tree::{Entry, Kind, List, TOP, Tree};
use nix::unistd::{Group, User};
use rustix::fs::{self as sys, AtFlags, Gid, Mode, OFlags, Uid};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// Besides its contents, a file needs up to this many bytes.
const BLOCK: u64 = 4096;
/// Bytes that must stay free, so that a change can be taken back.
const RESERVE: u64 = 1 << 20;

/// This host's numbers for each user and group of a list.
pub(super) type Owners<'a> = BTreeMap<(&'a str, &'a str), (Uid, Gid)>;

pub(super) fn owners<'a>(root: &Path, list: &'a List) -> Result<Owners<'a>, String> {
    let mut owners = Owners::new();
    for (name, Entry { user, group, .. }) in &list.0 {
        if owners.contains_key(&(user, group)) {
            continue;
        }

        let unknown = |what, id| {
            format!(
                "{} belongs to the {what} {id:?}, which is unknown here: add it",
                root.join(name).display()
            )
        };
        let uid = User::from_name(user).ok().flatten().ok_or_else(|| unknown("user", user))?.uid;
        let gid = Group::from_name(group).ok().flatten().ok_or_else(|| unknown("group", group))?.gid;
        owners.insert((user, group), (Uid::from_raw(uid.as_raw()), Gid::from_raw(gid.as_raw())));
    }
    Ok(owners)
}

/// The room in bytes that these entries of a list need.
pub(super) fn size_of<'a>(list: &List, names: impl IntoIterator<Item = &'a str>) -> u64 {
    let entries = names.into_iter().filter_map(|name| list.0.get(name));
    entries.map(|entry| BLOCK + if let Kind::File { size, .. } = entry.kind { size } else { 0 }).sum()
}

/// Fails unless the disk of this directory, which need not exist, has room for this many bytes.
pub(super) fn check_room(dir: &Path, bytes: u64) -> Result<(), String> {
    let Some(room) = dir.ancestors().find_map(|it| sys::statvfs(it).ok()) else { return Ok(()) };
    // Some file systems report no numbers.
    if room.f_blocks > 0 && room.f_bavail.saturating_mul(room.f_frsize) < bytes + RESERVE {
        let needed = (bytes + RESERVE).div_ceil(1 << 20);
        return Err(format!("the disk of {} is full: it needs {needed} MiB of free space", dir.display()));
    }
    Ok(())
}

/// Gives these names the state that they have in `tree`, whatever they are now. So it can be repeated after a crash.
///
/// Single files are renamed. If whole directories were swapped, an open shell would edit the old ones. Each new file is written in its
/// own directory, which may be a mount point, and may be all that protects a key.
pub(super) fn some(root: &Path, names: &BTreeSet<&str>, tree: &Tree) -> Result<(), String> {
    if names.is_empty() {
        return Ok(());
    }

    let owners = owners(root, &tree.list)?;
    DirBuilder::new().recursive(true).mode(0o755).create(root).map_err(cannot("create", root))?;
    let top = sys::open(root, DIRECTORY, Mode::empty()).map_err(cannot("open", root))?;
    let mut writer = Writer { top, tree, owners, disks: BTreeMap::new() };

    for name in names.iter().rev().filter(|name| **name != TOP) {
        writer.clear(name).map_err(cannot("remove", &root.join(name)))?;
    }
    let entries = || names.iter().filter_map(|name| Some((*name, tree.list.0.get(*name)?)));
    for (name, entry) in entries() {
        writer.put(name, entry).map_err(cannot("write", &root.join(name)))?;
    }
    // A directory only lets further users in once its files have their new modes.
    for (name, entry) in entries().rev().filter(|(_, entry)| entry.kind == Kind::Directory) {
        writer.set_directory(name, entry, entry.mode).map_err(cannot("write", &root.join(name)))?;
    }

    // For thousands of files, that is faster than `fsync`.
    writer.disks.values().try_for_each(sys::syncfs).map_err(cannot("write", root))
}

/// Removes the half-written files beside these names.
pub(super) fn sweep(root: &Path, names: &BTreeSet<&str>) {
    let Ok(top) = sys::open(root, DIRECTORY, Mode::empty()) else { return };
    for (dir, _) in names.iter().flat_map(|name| parent(&top, name)) {
        let _ = sys::unlinkat(dir, TEMPORARY, AtFlags::empty());
    }
}

struct Writer<'a> {
    top: OwnedFd,
    tree: &'a Tree,
    owners: Owners<'a>,
    /// A directory on each file system that has changed.
    disks: BTreeMap<u64, OwnedFd>,
}

impl Writer<'_> {
    /// Like [`parent`], and notes the file system.
    fn parent<'n>(&mut self, name: &'n str) -> io::Result<(OwnedFd, &'n str)> {
        let (dir, last) = parent(&self.top, name)?;
        if let btree_map::Entry::Vacant(entry) = self.disks.entry(sys::fstat(&dir)?.st_dev) {
            entry.insert(dir.try_clone()?);
        }
        Ok((dir, last))
    }

    /// Removes what is in the way of the tree's entry, or what has this name although the tree lacks it.
    fn clear(&mut self, name: &str) -> io::Result<()> {
        let Ok((dir, last)) = self.parent(name) else { return Ok(()) };
        let Ok(stat) = sys::statat(&dir, last, AtFlags::SYMLINK_NOFOLLOW) else { return Ok(()) };
        let entry = self.tree.list.0.get(name);
        if entry.is_some_and(|it| (it.kind == Kind::Directory) == is_directory(&stat)) {
            return Ok(());
        }
        if !is_directory(&stat) {
            return Ok(sys::unlinkat(&dir, last, AtFlags::empty())?);
        }

        match sys::unlinkat(&dir, last, AtFlags::REMOVEDIR) {
            // It has a file of this host or one that was added a moment ago, or it is a mount point.
            Err(Errno::NOTEMPTY | Errno::BUSY) if entry.is_none() => Ok(()),
            other => Ok(other?),
        }
    }

    fn put(&mut self, name: &str, entry: &Entry) -> io::Result<()> {
        let (dir, last) = self.parent(name)?;
        let _ = sys::unlinkat(&dir, TEMPORARY, AtFlags::empty());
        match &entry.kind {
            Kind::Directory => {
                return match sys::mkdirat(&dir, last, Mode::RWXU) {
                    Err(Errno::EXIST) => {
                        let present = sys::statat(&dir, last, AtFlags::SYMLINK_NOFOLLOW)?.st_mode;
                        self.set_directory(name, entry, (entry.mode & present) | 0o700)
                    }
                    other => Ok(other?),
                };
            }
            Kind::Link { target } => sys::symlinkat(target, &dir, TEMPORARY)?,
            Kind::File { digest, .. } => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let mut file = File::from(sys::openat(&dir, TEMPORARY, flags, Mode::RUSR | Mode::WUSR)?);
                file.write_all(self.tree.contents.get(digest).ok_or(ErrorKind::InvalidData)?)?;
                sys::fchown(&file, None, Some(self.owner(entry).1))?;
                sys::fchmod(&file, Mode::from_raw_mode(entry.mode))?;
            }
        }

        let (uid, gid) = self.owner(entry);
        sys::chownat(&dir, TEMPORARY, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
        Ok(sys::renameat(&dir, TEMPORARY, &dir, last)?)
    }

    fn set_directory(&mut self, name: &str, entry: &Entry, mode: u32) -> io::Result<()> {
        let (dir, last) = self.parent(name)?;
        let (inner, (uid, gid)) = (open_directory(&dir, last)?, self.owner(entry));
        // The daemon lacks CAP_FOWNER, so it can only change the mode of what it owns.
        sys::fchown(&inner, Some(rustix::process::geteuid()), Some(gid))?;
        sys::fchmod(&inner, Mode::from_raw_mode(mode))?;
        Ok(sys::fchown(&inner, Some(uid), None)?)
    }

    fn owner(&self, entry: &Entry) -> (Uid, Gid) {
        self.owners[&(&*entry.user, &*entry.group)]
    }
}
