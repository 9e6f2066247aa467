//! `[files]`: what this host shares with the hosts that it trusts.

use super::{Check, Kind};
use haclusterd_files::scope::Scope;
use std::path::PathBuf;

/// The paths that `files trust` chooses.
pub(crate) const NGINX_PATH: &str = "/etc/nginx";
pub(crate) const CERTBOT_PATH: &str = "/etc/letsencrypt";
pub(crate) const HAPROXY_PATH: &str = "/etc/haproxy";

pub(crate) const USE_COMMANDS: &str = "run `haclusterd files trust` with --test and --reload";
pub(crate) const UNKNOWN_SERVICE: &str = "neither nginx nor HAProxy is known to read the shared files: run `haclusterd files trust` \
    with --path, and with the commands for the service in --test and --reload";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    pub scope: Scope,
    pub trusted: Vec<Trusted>,
    /// They replace the daemon's own handling of HAProxy, and of an nginx that has no check or does not run on the host.
    pub commands: Option<Commands>,
}

/// The keys `test` and `reload`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commands {
    pub test: Vec<String>,
    pub reload: Vec<String>,
}

/// What must test and load the shared files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Readers {
    /// Beside commands, it only counts while it runs on the host.
    pub has_nginx: bool,
    pub other: Option<Program>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Program {
    Haproxy,
    Commands(Commands),
}

/// The servers for which a host has a check.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Checked {
    pub nginx: bool,
    haproxy: bool,
}

impl Checked {
    pub(crate) fn new(checks: &[Check]) -> Checked {
        let is_haproxy =
            |it: &Check| matches!(&it.kind, Kind::Process(it) if it.programs.name() == "haproxy");
        Checked {
            nginx: checks.iter().any(|it| matches!(it.kind, Kind::Nginx(_))),
            haproxy: checks.iter().any(is_haproxy),
        }
    }

    /// What `files trust` shares without `--path`. Empty: the operator must say it.
    pub(crate) fn default_paths(self) -> Vec<PathBuf> {
        if self.nginx {
            vec![NGINX_PATH.into(), CERTBOT_PATH.into()]
        } else {
            Vec::from_iter(self.haproxy.then(|| HAPROXY_PATH.into()))
        }
    }
}

impl Readers {
    /// A server reads the files if a path has its name. So does a checked nginx, or else a checked HAProxy.
    pub(crate) fn new(paths: &[PathBuf], commands: Option<Commands>, checked: Checked) -> Readers {
        if let Some(commands) = commands {
            return Readers { has_nginx: checked.nginx, other: Some(Program::Commands(commands)) };
        }

        let shares = |name| paths.iter().any(|path| path.ends_with(name));
        let has_nginx = checked.nginx || shares("nginx");
        let has_haproxy = shares("haproxy") || (checked.haproxy && !has_nginx);
        Readers { has_nginx, other: has_haproxy.then_some(Program::Haproxy) }
    }

    pub(crate) fn has_commands(&self) -> bool {
        matches!(self.other, Some(Program::Commands(_)))
    }

    /// The subject of a sentence.
    pub(crate) fn name(&self) -> &'static str {
        match (self.has_nginx, &self.other) {
            (true, None) => "nginx",
            (false, Some(Program::Haproxy)) => "HAProxy",
            _ => "the service",
        }
    }
}

/// A host that may read and replace the files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trusted {
    /// Only for messages, because a voter could give a name to another key.
    pub name: String,
    /// The [fingerprint](haclusterd_proto::key::PublicKey::fingerprint) of its key.
    pub key: String,
}

impl std::fmt::Display for Trusted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.name, self.key)
    }
}

impl Files {
    #[must_use]
    pub(crate) fn trusts(&self, key: &str) -> bool {
        self.trusted.iter().any(|it| it.key == key)
    }

    #[must_use]
    pub(crate) fn names(&self, node: &str) -> bool {
        self.trusted.iter().any(|it| it.name == node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_checks_say_which_servers_read_the_files() {
        for (paths, [nginx, haproxy], expected) in [
            ("/mnt", [true, false], (true, false)),
            ("/mnt", [false, true], (false, true)),
            ("/mnt", [true, true], (true, false)),
            ("/etc/caddy", [false, false], (false, false)),
            ("/etc/nginx /etc/letsencrypt", [false, true], (true, false)),
            ("/etc/haproxy /etc/letsencrypt", [false, false], (false, true)),
            ("/etc/haproxy", [true, false], (true, true)),
        ] {
            let list = Vec::from_iter(paths.split(' ').map(PathBuf::from));
            let readers = Readers::new(&list, None, Checked { nginx, haproxy });
            assert_eq!((readers.has_nginx, readers.other.is_some()), expected, "{paths} {nginx} {haproxy}");
        }
    }
}
