//! The file that the daemon's configuration comes from: a haclusterd.toml or a keepalived.conf.

use super::{Node, Tolerated, load, load_as_member};
use crate::config::settings::combine;
use crate::config::{Config, ConfigError, Copies, ParsedSettings, error};
use crate::engine::time::Timers;
use haclusterd_proto::settings::Settings;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone)]
pub enum Source {
    Toml(PathBuf),
    /// A keepalived.conf that is run as it is. Lines that begin with `@id` apply if they name `id`.
    Keepalived {
        path: PathBuf,
        id: String,
        node: Node,
        tolerated: Tolerated,
    },
    /// The same on a member of a cluster, after `haclusterd migrate`.
    Migrated {
        path: PathBuf,
        id: String,
        node: Node,
        tolerated: Tolerated,
        membership: Membership,
    },
}

/// What a member of a cluster needs besides its keepalived.conf.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Membership {
    pub listen: SocketAddr,
    pub seeds: Vec<SocketAddr>,
    /// Number of hosts in the VRRP group.
    pub hosts: usize,
    /// All of them have joined, so the cluster elects the owners. Otherwise VRRP does.
    pub is_complete: bool,
    /// `None`: those of the profile `lan`, which releases before 0.3.0 always use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timers: Option<Timers>,
}

impl Source {
    #[must_use]
    pub(crate) fn path(&self) -> &Path {
        match self {
            Source::Toml(path) | Source::Keepalived { path, .. } | Source::Migrated { path, .. } => path,
        }
    }

    /// The same file as a new process reads it: that one tolerates the refused lines that it finds at its own start.
    #[must_use]
    pub fn for_next_start(&self) -> Source {
        let mut source = self.clone();
        if let Source::Keepalived { tolerated, .. } | Source::Migrated { tolerated, .. } = &mut source {
            *tolerated = Tolerated::default();
        }
        source
    }

    /// Reads the file. Returns an empty text for a keepalived.conf: [`Source::parse`] reads it each time, because it can
    /// include other files.
    pub fn text(&self) -> Result<String, ConfigError> {
        match self {
            Source::Toml(path) => error::read(path),
            Source::Keepalived { .. } | Source::Migrated { .. } => Ok(String::new()),
        }
    }

    /// Returns the configuration and warnings about it. `settings` are the cluster settings, if there are any.
    pub fn parse(
        &self,
        text: &str,
        settings: Option<&Settings>,
    ) -> Result<(Config, Vec<String>), ConfigError> {
        let settings = settings.map(ParsedSettings::parse).transpose()?;
        self.combine(text, settings.as_ref(), &Copies::default())
    }

    /// Like [`Source::parse`], for settings that are already parsed. `past`: the copies at the last reading.
    pub(crate) fn combine(
        &self,
        text: &str,
        settings: Option<&ParsedSettings<'_>>,
        past: &Copies,
    ) -> Result<(Config, Vec<String>), ConfigError> {
        match self {
            Source::Toml(path) => combine::config(text, path, settings, past).map(|config| {
                let advice = config.advice();
                (config, advice)
            }),
            Source::Keepalived { path, id, node, tolerated } => load(path, id, node, tolerated),
            Source::Migrated { path, id, node, tolerated, membership } => {
                load_as_member(path, id, node, tolerated, membership)
            }
        }
    }
}
