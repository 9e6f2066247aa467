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
    /// Begin a push. It goes on even if the command ends.
    Push(PushOptions),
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
    /// The number of the push.
    Started(u64),
    /// What the push has done so far.
    Progress(PushReport),
    /// A unified diff.
    Diff(String),
}

/// What a push sends, and what it may overrule.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushOptions {
    /// Empty: all of `files.paths`.
    pub paths: Vec<PathBuf>,
    /// Send the previous version instead of the present files.
    pub undo: bool,
    /// Replace other hosts' own edits and newer versions.
    pub overwrite: bool,
    /// Do not compare the sites' answers.
    pub force: bool,
    /// Only ask whether the hosts would accept it.
    pub dry_run: bool,
}

impl PushOptions {
    /// The command that an operator runs for this.
    #[must_use]
    pub fn command(&self) -> String {
        let mut command = format!("files {}", if self.undo { "undo" } else { "push" });
        for path in &self.paths {
            command += &format!(" {}", crate::control::quoted(&path.to_string_lossy()));
        }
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

/// What a push has done. `files push -o json` prints it, so its field names are public. Its lists only grow.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushReport {
    /// How each path differs from its last version.
    pub paths: Vec<PathChanges>,
    /// The sites that another host has, and that this push removes.
    pub removed_sites: Vec<String>,
    /// What has happened on the hosts, in that order. A host appears again if it is restored.
    pub steps: Vec<Step>,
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
    /// It has not accepted the version.
    Refused,
    /// The version has failed its test there, or the host was lost meanwhile.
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
