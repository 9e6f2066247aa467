//! Reads the files of a shared path, or only their metadata.

use super::{DIRECTORY, cannot, open_directory, parent, shown};
use haclusterd_files::host::Reading;
use haclusterd_files::scope::{Scope, is_bookkeeping};
use haclusterd_files::tree::{self, Digest, Entry, Kind, MAX_BYTES, MAX_ENTRIES, MODE_BITS, TOP, Tree};
use nix::unistd::{Group, User};
use rustix::fs::{self as sys, AtFlags, FileType, Mode, OFlags, Stat};
use rustix::io::Errno;
use siphasher::sip::SipHasher13;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::hash::{Hash, Hasher};
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::{Duration, SystemTime};

/// Maximum number of directories between a path and a file.
const MAX_DEPTH: usize = 64;

/// Reads all that the hosts share of a path. A missing one is empty.
pub(super) fn all(root: &Path, scope: &Scope) -> Result<Reading, String> {
    let mut reader = Reader::new(root);
    let holders = walk(root, scope, &mut |dir, last, name, stat| reader.add(dir, last, name, stat))?;
    reader.tree.list.check(root)?;
    Ok(Reading { tree: reader.tree, holders })
}

/// Reads only these names.
pub(super) fn some(root: &Path, names: &BTreeSet<&str>) -> Result<Tree, String> {
    let Ok(top) = sys::open(root, DIRECTORY, Mode::empty()) else { return Ok(Tree::default()) };
    let mut reader = Reader::new(root);
    for name in names {
        if let Ok((dir, last)) = parent(&top, name)
            && let Some(stat) = stat_of(&dir, last, &root.join(name))?
        {
            reader.add(&dir, last, name, &stat)?;
        }
    }
    Ok(reader.tree)
}

/// What the metadata of all shared files say.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamp {
    /// It changes with any file.
    digest: u64,
    /// The last change of a file or a link, except those of certbot's bookkeeping.
    pub changed_at: SystemTime,
}

impl Stamp {
    pub(crate) fn of(scope: &Scope) -> Stamp {
        let (mut hasher, mut changed_at) = (SipHasher13::new(), SystemTime::UNIX_EPOCH);
        for root in &scope.paths {
            let result = walk(root, scope, &mut |_, _, name, stat| {
                (name, stat.st_ino, stat.st_size, stat.st_ctime, stat.st_ctime_nsec).hash(&mut hasher);
                if !is_directory(stat) && !is_bookkeeping(root, name) {
                    let nanoseconds = stat.st_ctime_nsec.try_into().unwrap_or(0);
                    let time = Duration::new(stat.st_ctime.try_into().unwrap_or(0), nanoseconds);
                    changed_at = changed_at.max(SystemTime::UNIX_EPOCH + time);
                }
                Ok(())
            });
            result.hash(&mut hasher);
        }
        Stamp { digest: hasher.finish(), changed_at }
    }
}

/// Gets each entry's directory, its name in that and in the path, and its metadata.
type Visitor<'a> = dyn FnMut(&OwnedFd, &str, &str, &Stat) -> Result<(), String> + 'a;

/// Visits the shared entries of a path. Returns the directories in which it has left something out.
fn walk(root: &Path, scope: &Scope, visit: &mut Visitor) -> Result<BTreeSet<String>, String> {
    let top = match sys::open(root, DIRECTORY, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(BTreeSet::new()),
        other => other.map_err(cannot("read", root))?,
    };
    visit(&top, TOP, TOP, &sys::fstat(&top).map_err(cannot("read", root))?)?;

    let mut walk = Walk { root, scope, visit, entries: 1, holders: BTreeSet::new() };
    walk.directory(&top, TOP, 0)?;
    Ok(walk.holders)
}

struct Walk<'a, 'v> {
    root: &'a Path,
    scope: &'a Scope,
    visit: &'a mut Visitor<'v>,
    entries: usize,
    holders: BTreeSet<String>,
}

impl Walk<'_, '_> {
    fn directory(&mut self, dir: &OwnedFd, own_name: &str, depth: usize) -> Result<(), String> {
        if depth > MAX_DEPTH {
            let first = shown(&self.root.join(own_name.split('/').next().unwrap_or(own_name)));
            return Err(format!(
                "{first} has more than {MAX_DEPTH} levels of directories: remove it, or list it in files.ignore"
            ));
        }

        let path = tree::full(self.root, own_name);
        for entry in sys::Dir::read_from(dir).map_err(cannot("read", &path))? {
            let entry = entry.map_err(cannot("read", &path))?;
            let last = entry.file_name().to_string_lossy();
            if [".", ".."].contains(&&*last) {
                continue;
            }

            let name = if own_name == TOP { last.to_string() } else { format!("{own_name}/{last}") };
            if self.scope.belongs_to_host(self.root, &name) {
                self.holders.insert(own_name.into());
                continue;
            }
            if entry.file_name().to_str().is_err() {
                return Err(format!(
                    "the name {:?} in {} is not UTF-8: rename it",
                    entry.file_name(),
                    shown(&path)
                ));
            }

            let Some(stat) = stat_of(dir, &last, &path.join(&*last))? else { continue };
            self.entries += 1;
            if self.entries > MAX_ENTRIES {
                return Err(tree::too_large(self.root));
            }
            (self.visit)(dir, &last, &name, &stat)?;
            if is_directory(&stat) {
                let inner = open_directory(dir, &last).map_err(cannot("read", &path.join(&*last)))?;
                self.directory(&inner, &name, depth + 1)?;
            }
        }
        Ok(())
    }
}

/// `None`: the entry does not exist.
fn stat_of(dir: &OwnedFd, last: &str, path: &Path) -> Result<Option<Stat>, String> {
    match sys::statat(dir, last, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => Ok(None),
        other => other.map(Some).map_err(cannot("read", path)),
    }
}

pub(super) fn is_directory(stat: &Stat) -> bool {
    FileType::from_raw_mode(stat.st_mode) == FileType::Directory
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

    /// Adds the entry `last` of `dir` under this name.
    fn add(&mut self, dir: &OwnedFd, last: &str, name: &str, stat: &Stat) -> Result<(), String> {
        let path = tree::full(self.root, name);
        let kind = match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => Kind::Directory,
            FileType::RegularFile => self.add_contents(dir, last).map_err(cannot("read", &path))?,
            FileType::Symlink => {
                let target = sys::readlinkat(dir, last, []).map_err(cannot("read", &path))?;
                Kind::Link { target: target.into_string().map_err(cannot("read the link", &path))? }
            }
            _ => {
                let path = shown(&path);
                return Err(format!(
                    "{path} is a device, a socket or a pipe: move it elsewhere, or list it in files.ignore"
                ));
            }
        };

        let (user, group) = self.owner(stat.st_uid, stat.st_gid).map_err(cannot("share", &path))?;
        self.tree.list.0.insert(name.into(), Entry { kind, mode: stat.st_mode & MODE_BITS, user, group });
        if self.bytes > MAX_BYTES {
            return Err(tree::too_large(self.root));
        }
        Ok(())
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
