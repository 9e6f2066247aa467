//! How the daemon is started, and how it ends.

use crate::config::Source;
use std::path::PathBuf;

/// The arguments of `haclusterd run`.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    pub config: Source,
    pub state_dir: PathBuf,
    /// Path of the control socket.
    pub socket: PathBuf,
    /// File in which to record the engine's inputs. `None`: they are not recorded.
    pub journal: Option<PathBuf>,
}

impl Options {
    /// The options as the process after a restart has them.
    pub(super) fn for_next_start(&self) -> Options {
        Options { config: self.config.for_next_start(), ..self.clone() }
    }
}

/// How the daemon has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Stopped,
    /// It has left its VIPs to the next process.
    Restarted,
    /// It has a new key or address, or has entered or left the cluster of `haclusterd migrate`. The caller must start it again at once.
    Continued,
}
