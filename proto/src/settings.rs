//! The cluster settings: VIPs, timers, checks and alerts, which are the same on all nodes. They are a part of the
//! cluster document.

use serde::{Deserialize, Serialize};

/// Maximum length of the text in bytes: enough for 1,024 VIPs with names and routes of their own.
pub const MAX_TEXT: usize = 192 * 1024;

/// A version of the cluster settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Version number, from 1. 0: the cluster has no settings.
    pub version: u64,
    /// TOML: `[cluster]`, `[[vip]]`, `[[check]]`, `[[hook]]` and `[mail]`, as in a configuration file.
    pub text: String,
}
