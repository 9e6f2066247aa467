//! What `haclusterd files` asks its daemon, and the answers.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Maximum number of directories that a host shares.
pub const MAX_PATHS: usize = 16;

/// A request about the files that trusted hosts share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FilesRequest {
    /// List the keys of this node and of the members with these names, if they could share files.
    Keys(Vec<String>),
    /// Ask the members with these names what they share. Only those that trust this node answer.
    Scope(Vec<String>),
    /// Begin a push. It goes on even if the command ends.
    Push(PushOptions),
    /// Begin to give this host the newest versions. It is followed like a push.
    Restore(RestoreOptions),
    /// List the last versions of these paths. Empty: of all.
    History(Vec<PathBuf>),
    /// List the files that nginx or HAProxy reads, except those in nginx's `local/` and `modules-enabled/`. It fails if no service
    /// could load the files with these keys of `[files]`.
    Reads {
        /// Directories.
        paths: Vec<PathBuf>,
        /// `test` and `reload`. They are not run.
        commands: Option<(Vec<String>, Vec<String>)>,
    },
    /// Show how far the push with this number has got.
    Progress(u64),
    /// Compare this host's files with those of this member. `None`: with the last push.
    Diff(Option<String>),
}

/// The daemon's answer to a [`FilesRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FilesResponse {
    /// Each node's name and key, this node first.
    Keys(Vec<(String, String)>),
    /// `None`: no member has answered.
    Scope(Option<SharedScope>),
    /// The number of the push.
    Started(u64),
    /// What the push has done so far.
    Progress(PushReport),
    /// A unified diff.
    Diff(String),
    /// The newest version of each path comes first.
    History(Vec<HistoryEntry>),
    /// The main file comes first. Empty: they are not known.
    Reads(Vec<PathBuf>),
}

/// The keys `files.paths` and `files.ignore` of a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedScope {
    /// Directories.
    pub paths: Vec<PathBuf>,
    /// Patterns.
    pub ignore: Vec<String>,
}

/// What a push sends, and what it may overrule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PushOptions {
    /// Empty: all of `files.paths`.
    pub paths: Vec<PathBuf>,
    /// Take back the last push instead of sending the edits.
    pub undo: bool,
    /// With `undo`, return to the version with this [label](HistoryEntry::version).
    pub to: Option<String>,
    /// The operator who has called `sudo`, for the history.
    pub user: Option<String>,
    /// Replace other hosts' own edits, and versions that have forked.
    pub overwrite: bool,
    /// Do not compare answers, checks and ports, and allow large removals.
    pub force: bool,
    /// Only ask whether the hosts would accept it.
    pub dry_run: bool,
}

impl PushOptions {
    /// The command that an operator runs for this.
    #[must_use]
    pub fn command(&self) -> String {
        let mut command = format!("files {}", if self.undo { "undo" } else { "push" });
        command.extend(self.to.iter().map(|label| format!(" --to {}", crate::control::quoted(label))));
        command += &arguments(&self.paths);
        for (is_set, flag) in
            [(self.overwrite, " --overwrite"), (self.force, " --force"), (self.dry_run, " --dry-run")]
        {
            if is_set {
                command += flag;
            }
        }
        command
    }
}

/// Which edits a host drops.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreOptions {
    /// Files or directories within `files.paths`. Empty: all.
    pub files: Vec<PathBuf>,
    /// Also take a site, a certificate, a port or a passing check from a VIP's owner.
    pub force: bool,
}

impl RestoreOptions {
    /// The command that an operator runs for this.
    #[must_use]
    pub fn command(&self) -> String {
        format!("files restore{}{}", arguments(&self.files), if self.force { " --force" } else { "" })
    }
}

fn arguments(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| format!(" {}", crate::control::quoted(&path.to_string_lossy()))).collect()
}

/// A version of a path. `files history -o json` prints it, so its field names are public.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// One of `files.paths`.
    pub path: PathBuf,
    /// Its number. If both sides of a fork have used that, a period and four characters follow.
    pub version: String,
    /// How it was made.
    pub occasion: Occasion,
    /// In seconds since 1970. `None`, like the user and the host: it is not known.
    pub time: Option<i64>,
    /// The operator, as the pushing host has named them.
    pub user: Option<String>,
    /// Name of the pushing host.
    pub host: Option<String>,
    /// The first file that it has changed, within the path.
    pub first_change: Option<String>,
    /// Number of files that it has changed.
    pub changes: usize,
}

/// How a version was made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Occasion {
    /// By `files push`.
    Push,
    /// By a push of only certbot's path.
    Renewal,
    /// By `files undo`.
    Undo,
    /// It replaces a version that has failed its test, and that a lost host may have.
    Revert,
    /// All hosts had the same edits.
    Agreement,
}

/// What a push has done. `files push -o json` prints it, so its field names are public. Its lists only grow.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushReport {
    /// How each path differs from its last version.
    pub paths: Vec<PathChanges>,
    /// The sites that another host has, and that this push removes.
    pub removed_sites: Vec<String>,
    /// What has happened on the hosts, in that order. A host appears again if it is restored.
    pub steps: Vec<Step>,
    /// What else the operator should know, such as the command that takes the push back.
    #[serde(default)]
    pub notes: Vec<String>,
    /// `None`: the push still runs.
    pub result: Option<PushResult>,
}

/// The names that differ between two versions of a path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathChanges {
    /// One of `files.paths`.
    pub path: PathBuf,
    /// Their contents, kind, mode or owner differs.
    pub changed: Vec<String>,
    /// Only the new version has them.
    pub added: Vec<String>,
    /// Only the old version has them.
    pub removed: Vec<String>,
}

impl PathChanges {
    /// Whether both versions have the same files.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.changed.is_empty() && self.added.is_empty() && self.removed.is_empty()
    }
}

impl std::fmt::Display for PathChanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut counts = Vec::new();
        for (names, word) in [(&self.changed, "changed"), (&self.added, "added"), (&self.removed, "removed")]
        {
            if !names.is_empty() {
                counts.push(format!("{} {word}", names.len()));
            }
        }
        let counts = if counts.is_empty() { "unchanged".into() } else { counts.join(", ") };
        write!(f, "{}: {counts}", self.path.display())
    }
}

/// One step on one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// Name of the node.
    pub host: String,
    /// What has happened, for programs.
    pub state: StepState,
    /// What has happened, for operators.
    pub text: String,
    /// How long it has taken.
    pub took_ms: u64,
}

/// What has happened on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepState {
    /// It has the version.
    Done,
    /// In a dry run, it would accept the version.
    WouldAccept,
    /// It catches up when it returns.
    Down,
    /// `files.trusted` does not list it.
    Untrusted,
    /// It cannot take the version now, and the push has gone on without it.
    Skipped,
    /// It has not accepted the version.
    Refused,
    /// The version has failed its test there.
    Failed,
    /// It has its earlier files again, because the version has failed on another host.
    Restored,
}

/// How a push has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushResult {
    /// Each running trusted host has the version, or would accept it in a dry run.
    pub ok: bool,
    /// Why not, and what to do. Empty after a success.
    pub text: String,
}
