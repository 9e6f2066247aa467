//! Finds the shared files that a container has mounted one by one.
//!
//! A push replaces a file with a new one. Such a mount keeps the old one, so the container would test and load that.

use crate::io::sys::local;
use crate::io::sys::mounts::{self, Mount};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Fails if a file below `root` is mounted in that way, and `counts`.
pub(crate) fn check(root: &Path, counts: impl Fn(&Path) -> bool) -> Result<(), String> {
    let (Ok(real), Ok(own)) = (root.canonicalize(), fs::read_to_string("/proc/self/mountinfo")) else {
        return Ok(());
    };
    let above = mounts::parse(&own).filter(|mount| real.starts_with(&mount.point));
    let Some(own) = above.max_by_key(|mount| mount.point.components().count()) else { return Ok(()) };
    let source = own.source.join(real.strip_prefix(&own.point).unwrap_or(&real));

    let mut seen = BTreeSet::from_iter(fs::read_link("/proc/self/ns/mnt"));
    for pid in local::process_ids() {
        if !fs::read_link(format!("/proc/{pid}/ns/mnt")).is_ok_and(|namespace| seen.insert(namespace)) {
            continue;
        }

        let table = fs::read_to_string(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
        for mount in mounts::parse(&table).filter(|mount| mount.device == own.device) {
            if let Some(file) = file_of(&mount, &source, root).filter(|file| file.is_file() && counts(file)) {
                return Err(format!(
                    "{} is mounted into a container, which would keep its old contents: mount its directory instead, and \
                     recreate the container, which has process {pid}",
                    super::shown(&file)
                ));
            }
        }
    }
    Ok(())
}

/// `source`: the place of `root` within its file system.
fn file_of(mount: &Mount, source: &Path, root: &Path) -> Option<PathBuf> {
    Some(root.join(mount.source.strip_prefix(source).ok()?))
}
