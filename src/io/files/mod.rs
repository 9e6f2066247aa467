//! The disk and the network for `haclusterd files`. Its rules are in the crate `haclusterd-files`.
//!
//! * `read`, `write`: the files of a shared path. `disk`: gives those, and the store, to the rules.
//! * `places`: says whether a file that a service reads is shared. `mounts`: finds those that a container has mounted.
//! * `commands`: runs the test and the reload of a service.
//! * `channel`: a conversation between two hosts. `certbot`: makes certbot push its renewals.
//!
//! All that touches the disk blocks. Below a path, nothing follows a link: each directory is opened from its parent with `O_NOFOLLOW`.
//! So a user who owns one of them cannot lead root elsewhere. `openat2` would do that in one call, but the unit's `RestrictSUIDSGID=`
//! forbids it.

pub(crate) mod certbot;
pub(crate) mod channel;
pub(crate) mod commands;
pub(crate) mod disk;
pub(crate) mod mounts;
pub(crate) mod places;
pub(crate) mod read;
#[cfg(test)]
mod tests;
mod write;

use rustix::fs::{Mode, OFlags, openat};
use std::fmt::Display;
use std::os::fd::OwnedFd;
use std::path::Path;

const DIRECTORY: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);

/// Makes the text of an error, such as "cannot read /etc/nginx/a: Permission denied".
fn cannot<E: Display>(verb: &str, path: &Path) -> impl Fn(E) -> String {
    move |error| format!("cannot {verb} {}: {error}", shown(path))
}

/// A path without control characters, because any user may have chosen a name in it.
fn shown(path: &Path) -> String {
    path.display().to_string().replace(char::is_control, "?")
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
    openat(dir, last, DIRECTORY | OFlags::NOFOLLOW, Mode::empty())
}
