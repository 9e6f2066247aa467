//! `[files]`: what this host shares with the hosts that it trusts.

use haclusterd_files::scope::Scope;

/// The paths that `files trust` chooses.
pub(crate) const NGINX_PATH: &str = "/etc/nginx";
pub(crate) const CERTBOT_PATH: &str = "/etc/letsencrypt";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Files {
    pub scope: Scope,
    pub trusted: Vec<Trusted>,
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
