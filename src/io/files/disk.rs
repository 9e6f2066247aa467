//! Reads and writes the files of a path.
//!
//! Below the path, nothing follows a link: each directory is opened from its parent with `O_NOFOLLOW`. So a user who owns one of
//! them cannot lead root elsewhere. `openat2` would do that in one call, but the unit's `RestrictSUIDSGID=` forbids it.

use super::cannot;
use super::tree::{self, Digest, Entry, Kind, List, MAX_BYTES, MAX_ENTRIES, MODE_BITS, TEMPORARY, TOP, Tree};
use nix::unistd::{Group, User};
use rustix::fs::{self as sys, AtFlags, FileType, Gid, Mode, OFlags, Uid};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);
/// Besides its contents, a file needs up to this many bytes.
const BLOCK: u64 = 4096;
/// Bytes that must stay free, so that a change can be taken back.
const RESERVE: u64 = 1 << 20;

/// Reads all that the hosts share of a path. A missing one is empty.
pub(crate) fn read(root: &Path) -> Result<Tree, String> {
    let mut reader = Reader::new(root);
    match sys::open(root, DIRECTORY, Mode::empty()) {
        Ok(dir) => reader.add(&dir, TOP, TOP).and_then(|_| reader.add_all(&dir, ""))?,
        Err(Errno::NOENT) => {}
        Err(error) => return Err(cannot("read", root)(error)),
    }
    reader.tree.list.check(root)?;
    Ok(reader.tree)
}

struct Reader<'a> {
    root: &'a Path,
    tree: Tree,
    bytes: u64,
    /// The names for each pair of a user and a group.
    owners: BTreeMap<(u32, u32), (String, String)>,
}

impl Reader<'_> {
    fn new(root: &Path) -> Reader<'_> {
        Reader { root, tree: Tree::default(), bytes: 0, owners: BTreeMap::new() }
    }

    /// `prefix`: the directory's name with a slash, or empty for the path itself.
    fn add_all(&mut self, dir: &OwnedFd, prefix: &str) -> Result<(), String> {
        let path = self.root.join(prefix);
        for entry in sys::Dir::read_from(dir).map_err(cannot("read", &path))? {
            let entry = entry.map_err(cannot("read", &path))?;
            let Ok(last) = entry.file_name().to_str() else {
                return Err(format!(
                    "the name {:?} in {} is not UTF-8: rename it",
                    entry.file_name(),
                    path.display()
                ));
            };
            let name = format!("{prefix}{last}");
            if [".", ".."].contains(&last) || tree::belongs_to_host(self.root, &name) {
                continue;
            }

            if self.add(dir, last, &name)? == Some(FileType::Directory) {
                let inner = open_directory(dir, last).map_err(cannot("read", &path.join(last)))?;
                self.add_all(&inner, &format!("{name}/"))?;
            }
        }
        Ok(())
    }

    /// Adds the entry `last` of `dir` under this name. `None`: it does not exist.
    fn add(&mut self, dir: &OwnedFd, last: &str, name: &str) -> Result<Option<FileType>, String> {
        let path = self.root.join(name);
        let stat = match sys::statat(dir, last, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => return Ok(None),
            other => other.map_err(cannot("read", &path))?,
        };

        let file_type = FileType::from_raw_mode(stat.st_mode);
        let kind = match file_type {
            FileType::Directory => Kind::Directory,
            FileType::RegularFile => self.add_contents(dir, last).map_err(cannot("read", &path))?,
            FileType::Symlink => {
                let target = sys::readlinkat(dir, last, []).map_err(cannot("read", &path))?;
                Kind::Link { target: target.into_string().map_err(cannot("read the link", &path))? }
            }
            _ => {
                return Err(format!("{} is a device, a socket or a pipe: move it elsewhere", path.display()));
            }
        };

        let (user, group) = self.owner(stat.st_uid, stat.st_gid).map_err(cannot("share", &path))?;
        self.tree.list.0.insert(name.into(), Entry { kind, mode: stat.st_mode & MODE_BITS, user, group });
        if self.tree.list.0.len() > MAX_ENTRIES || self.bytes > MAX_BYTES {
            return Err(tree::too_large(self.root));
        }
        Ok(Some(file_type))
    }

    fn add_contents(&mut self, dir: &OwnedFd, last: &str) -> io::Result<Kind> {
        // It may have become a pipe meanwhile.
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(sys::openat(dir, last, flags, Mode::empty())?);
        let mut bytes = Vec::with_capacity(file.metadata()?.len().min(MAX_BYTES) as usize);
        file.take(MAX_BYTES + 1 - self.bytes).read_to_end(&mut bytes)?;

        let (digest, size) = (Digest::of(&bytes), bytes.len() as u64);
        self.bytes += size;
        self.tree.contents.insert(digest.clone(), bytes.into());
        Ok(Kind::File { digest, size })
    }

    fn owner(&mut self, uid: u32, gid: u32) -> Result<(String, String), String> {
        if let Some(names) = self.owners.get(&(uid, gid)) {
            return Ok(names.clone());
        }

        let unknown = |what, id| format!("its {what} {id} has no name; give it another owner with chown");
        let user = User::from_uid(uid.into()).ok().flatten().ok_or_else(|| unknown("user", uid))?;
        let group = Group::from_gid(gid.into()).ok().flatten().ok_or_else(|| unknown("group", gid))?;
        Ok(self.owners.entry((uid, gid)).or_insert((user.name, group.name)).clone())
    }
}

/// This host's numbers for each user and group of a list.
pub(crate) type Owners<'a> = BTreeMap<(&'a str, &'a str), (Uid, Gid)>;

pub(crate) fn owners<'a>(root: &Path, list: &'a List) -> Result<Owners<'a>, String> {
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
pub(crate) fn size_of<'a>(list: &List, names: impl IntoIterator<Item = &'a str>) -> u64 {
    let entries = names.into_iter().filter_map(|name| list.0.get(name));
    entries.map(|entry| BLOCK + if let Kind::File { size, .. } = entry.kind { size } else { 0 }).sum()
}

/// Fails unless the disk of this directory, which need not exist, has room for so many bytes.
pub(crate) fn check_room(dir: &Path, bytes: u64) -> Result<(), String> {
    let Some(room) = dir.ancestors().find_map(|it| sys::statvfs(it).ok()) else { return Ok(()) };
    // Some file systems report no numbers.
    if room.f_blocks > 0 && room.f_bavail.saturating_mul(room.f_frsize) < bytes + RESERVE {
        let needed = (bytes + RESERVE).div_ceil(1 << 20);
        return Err(format!("the disk of {} is full: it needs {needed} MiB of free space", dir.display()));
    }
    Ok(())
}

/// Reads only these names.
pub(super) fn read_some(root: &Path, names: &BTreeSet<&str>) -> Result<Tree, String> {
    let Ok(top) = sys::open(root, DIRECTORY, Mode::empty()) else { return Ok(Tree::default()) };
    let mut reader = Reader::new(root);
    for name in names {
        if let Ok((dir, last)) = parent(&top, name) {
            reader.add(&dir, last, name)?;
        }
    }
    Ok(reader.tree)
}

/// Copies those files and links of `present` into `copies` that neither list has. Returns true if there were any.
pub(super) fn save_edits(
    root: &Path,
    present: &Tree,
    known: [&List; 2],
    copies: &Path,
) -> Result<bool, String> {
    let mut has_copies = false;
    for (name, Entry { kind, .. }) in &present.list.0 {
        let is_known = known.iter().any(|list| list.0.get(name).is_some_and(|it| it.kind == *kind));
        if is_known || *kind == Kind::Directory {
            continue;
        }

        let copy = copies.join(root.strip_prefix("/").unwrap_or(root)).join(name);
        let dir = copy.parent().unwrap_or(copies);
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(cannot("create", dir))?;
        let (top, last) =
            (File::open(dir).map_err(cannot("open", dir))?, name.rsplit('/').next().unwrap_or(name));
        create(&top.into(), last, kind, 0o600, present).map_err(cannot("write", &copy))?;
        has_copies = true;
    }

    if has_copies {
        sync(copies)?;
    }
    Ok(has_copies)
}

/// Gives these names the state that they have in `tree`, whatever they are now. So it can be repeated after a crash.
///
/// Single files are renamed. If whole directories were swapped, an open shell would edit the old ones.
pub(super) fn write(root: &Path, names: &BTreeSet<&str>, tree: &Tree) -> Result<(), String> {
    let _ = fs::remove_file(root.join(TEMPORARY));
    if names.is_empty() {
        return Ok(());
    }

    let owners = owners(root, &tree.list)?;
    DirBuilder::new().recursive(true).mode(0o755).create(root).map_err(cannot("create", root))?;
    let top = sys::open(root, DIRECTORY, Mode::empty()).map_err(cannot("open", root))?;

    for name in names.iter().rev().filter(|name| **name != TOP) {
        clear(&top, name, tree.list.0.get(*name)).map_err(cannot("remove", &root.join(name)))?;
    }
    for name in names {
        if let Some(entry) = tree.list.0.get(*name) {
            let owner = owners[&(&*entry.user, &*entry.group)];
            put(&top, name, entry, owner, tree).map_err(cannot("write", &root.join(name)))?;
        }
    }
    sync(root)
}

/// Removes what is in the way of an entry. `None`: nothing may have this name.
fn clear(top: &OwnedFd, name: &str, entry: Option<&Entry>) -> rustix::io::Result<()> {
    let Ok((dir, last)) = parent(top, name) else { return Ok(()) };
    let Ok(stat) = sys::statat(&dir, last, AtFlags::SYMLINK_NOFOLLOW) else { return Ok(()) };
    let is_directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
    if entry.is_some_and(|it| (it.kind == Kind::Directory) == is_directory) {
        return Ok(());
    }

    match sys::unlinkat(&dir, last, if is_directory { AtFlags::REMOVEDIR } else { AtFlags::empty() }) {
        // It has a file of this host, or one that was added a moment ago.
        Err(Errno::NOTEMPTY) if entry.is_none() => Ok(()),
        other => other,
    }
}

fn put(top: &OwnedFd, name: &str, entry: &Entry, (uid, gid): (Uid, Gid), tree: &Tree) -> io::Result<()> {
    let (dir, last) = parent(top, name)?;
    if entry.kind == Kind::Directory {
        create(&dir, last, &entry.kind, entry.mode, tree)?;
        let inner = open_directory(&dir, last)?;
        // The daemon lacks CAP_FOWNER, so it can only change the mode of what it owns.
        sys::fchown(&inner, Some(rustix::process::geteuid()), None)?;
        sys::fchmod(&inner, Mode::from_raw_mode(entry.mode))?;
        return Ok(sys::fchown(&inner, Some(uid), Some(gid))?);
    }

    create(top, TEMPORARY, &entry.kind, entry.mode, tree)?;
    sys::chownat(top, TEMPORARY, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(sys::renameat(top, TEMPORARY, &dir, last)?)
}

/// Creates an entry that belongs to the daemon. A directory may exist already.
fn create(dir: &OwnedFd, last: &str, kind: &Kind, mode: u32, tree: &Tree) -> io::Result<()> {
    match kind {
        Kind::Directory => match sys::mkdirat(dir, last, Mode::RWXU) {
            Err(Errno::EXIST) => Ok(()),
            other => Ok(other?),
        },
        Kind::Link { target } => Ok(sys::symlinkat(target, dir, last)?),
        Kind::File { digest, .. } => {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let mut file = File::from(sys::openat(dir, last, flags, Mode::RUSR | Mode::WUSR)?);
            file.write_all(tree.contents.get(digest).ok_or(ErrorKind::InvalidData)?)?;
            Ok(sys::fchmod(&file, Mode::from_raw_mode(mode))?)
        }
    }
}

/// Opens the directory that contains `name`, and returns it with the name's last part.
fn parent<'a>(top: &OwnedFd, name: &'a str) -> rustix::io::Result<(OwnedFd, &'a str)> {
    let mut parts = name.split('/');
    let last = parts.next_back().unwrap_or(name);
    let mut dir = open_directory(top, ".")?;
    for part in parts {
        dir = open_directory(&dir, part)?;
    }
    Ok((dir, last))
}

fn open_directory(dir: &OwnedFd, last: &str) -> rustix::io::Result<OwnedFd> {
    sys::openat(dir, last, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())
}

/// Waits until the disk of this directory has all that was written. For thousands of files, that is faster than `fsync`.
fn sync(dir: &Path) -> Result<(), String> {
    sys::syncfs(fs::File::open(dir).map_err(cannot("open", dir))?).map_err(cannot("write", dir))
}
