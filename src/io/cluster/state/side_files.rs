//! The files of the state directory without which a node can start. One that cannot be read is renamed to
//! `NAME.unreadable` and reported, instead of being overwritten.

use super::applied::Applied;
use super::migration::{self, Record};
use super::removals::Removal;
use super::{
    ALERTS, APPLIED, Alerts, COPIES, GENERATION, HISTORY, HOOKS, History, HookRecord, LEASE, MOVES, OUTAGES,
    OWNERS, PEERS, PORTS, Peers, REMOVALS, SITES, StateError, TERM, TOKENS, UNCHANGED, UNREADABLE, format,
};
use crate::config::Copies;
use crate::io::api::events;
use crate::io::api::history::Note;
use crate::io::cluster::identity::store::StateDir;
use haclusterd_proto::history::OwnerChange;
use haclusterd_proto::settings::Settings;
use haclusterd_proto::sites::SiteReport;
use haclusterd_proto::token::TokenRecord;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Maximum number of unreadable versions that are kept of one file.
const MAX_COPIES: u64 = 3;

/// A file that cannot be read.
#[derive(Debug)]
pub(crate) struct Unreadable {
    name: &'static str,
    error: StateError,
    /// What the node does without the file.
    effect: &'static str,
}

impl std::fmt::Display for Unreadable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}; {}", self.error, self.effect)
    }
}

/// Reads one of these files. Returns what the node does without it, if that fails.
fn inspect(dir: &Path, name: &'static str) -> Option<Unreadable> {
    let path = &dir.join(name);
    let (result, effect) = match name {
        HISTORY => (format::load::<History>(path).map(drop), "`settings history` asks the other nodes"),
        APPLIED => (
            format::load::<Applied>(path).map(drop),
            "only later edits of the configuration file take effect",
        ),
        COPIES => (
            format::load::<Copies>(path).map(drop),
            "outdated copies in the configuration file take effect again",
        ),
        PEERS => {
            (format::load::<Peers>(path).map(drop), "the node asks its seeds for the members' addresses")
        }
        HOOKS => (format::load::<Vec<HookRecord>>(path).map(drop), "all hooks run once more"),
        TOKENS => (format::load::<Vec<TokenRecord>>(path).map(drop), "its join tokens are not valid"),
        MOVES => (format::load::<Vec<super::moves::Stored>>(path).map(drop), "moves to this node have ended"),
        PORTS => {
            (format::load::<Vec<super::ports::Stored>>(path).map(drop), "the owners show the VIPs' ports")
        }
        SITES => (format::load::<SiteReport>(path).map(drop), "no host is treated as behind this one"),
        OWNERS => (format::load::<Vec<OwnerChange>>(path).map(drop), "the other nodes send their history"),
        OUTAGES => (format::load::<Vec<Note>>(path).map(drop), "the other nodes send their outages"),
        ALERTS => (format::load::<Alerts>(path).map(drop), "an alert may be sent once more"),
        UNCHANGED => (super::read_number(path).map(drop), "`settings undo` takes the last version back"),
        REMOVALS => {
            (format::load::<Vec<Removal>>(path).map(drop), "removed hosts may learn of their removal later")
        }
        GENERATION => (super::read_number(path).map(drop), "the clock numbers this start"),
        TERM => (super::read_term(dir).map(drop), "the clock and the other nodes set the next epoch"),
        LEASE => (super::read_lease(dir).map(drop), "this voter waits for the longest lease, over a minute"),
        migration::RECORD => (format::load::<Record>(path).map(drop), "it is written again"),
        events::CURRENT_FILE | events::OLDER_FILE => {
            (events::check(path).map_err(|what| format::unreadable(path, what)), "its events are not shown")
        }
        _ => (format::load::<Settings>(path).map(drop), "the settings of the cluster document are used"),
    };
    result.err().map(|error| Unreadable { name, error, effect })
}

/// Returns the files that cannot be read. Changes nothing.
///
/// # Errors
/// If a file belongs to a later release.
pub(crate) fn unreadable(dir: &Path) -> Result<Vec<Unreadable>, StateError> {
    let settings = migration::settings_file(dir);
    let names =
        [settings, APPLIED, HISTORY, PEERS, HOOKS, TOKENS, GENERATION, TERM, LEASE, MOVES, migration::RECORD];
    let names = names.into_iter().chain([
        COPIES,
        UNCHANGED,
        REMOVALS,
        PORTS,
        SITES,
        OWNERS,
        OUTAGES,
        ALERTS,
        events::CURRENT_FILE,
        events::OLDER_FILE,
    ]);
    let refuse_later = |file: Unreadable| match file.error {
        StateError::LaterRelease { .. } => Err(file.error),
        _ => Ok(file),
    };
    names.filter_map(|name| inspect(dir, name)).map(refuse_later).collect()
}

impl Unreadable {
    /// Renames the file, and returns the report for operators. `lease` stays until the voter has waited, so that a restart
    /// does not end the wait.
    pub(crate) fn set_aside(&self, dir: &Path) -> String {
        if self.name == LEASE {
            return self.to_string();
        }
        self.rename(dir).unwrap_or_else(|error| format!("{self}; {error}"))
    }

    fn rename(&self, dir: &Path) -> Result<String, StateError> {
        let path = dir.join(self.name);
        match keep_unreadable(&path) {
            Ok(aside) => Ok(format!("{self}; the file is kept as {}", aside.display())),
            Err(error) => Err(format::unreadable(&path, format!("it cannot be renamed either: {error}"))),
        }
    }
}

/// Renames a file that cannot be read to `NAME.unreadable`, `NAME.unreadable.2` and so on. Returns the new path. The first copies stay,
/// because they have the most of the lost content. The newest one replaces the last.
pub(crate) fn keep_unreadable(path: &Path) -> io::Result<PathBuf> {
    let mut last = path.as_os_str().to_owned();
    last.push(format!(".{UNREADABLE}.{MAX_COPIES}"));
    let _ = fs::remove_file(last);
    format::set_aside(path, UNREADABLE)
}

/// Deletes the copies beyond the limit of [`keep_unreadable`]. Earlier releases have filled disks with them.
pub(crate) fn remove_surplus_copies(dir: &Path) {
    let infix = format!(".{UNREADABLE}.");
    for file in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = file.file_name();
        let Some((_, number)) = name.to_str().and_then(|name| name.rsplit_once(&infix)) else { continue };
        if number.parse::<u64>().is_ok_and(|number| number > MAX_COPIES) {
            let _ = fs::remove_file(file.path());
        }
    }
}

/// Writes one of these files. If the present one cannot be read, it is set aside first.
pub(in crate::io) fn replace(state: &StateDir, name: &'static str, bytes: &[u8]) -> Result<(), StateError> {
    let dir = state.dir();
    if let Some(file) = inspect(dir, name) {
        state.check_room()?;
        let report = file.rename(dir)?;
        tracing::warn!("{report}");
    }
    Ok(state.replace(name, bytes)?)
}
