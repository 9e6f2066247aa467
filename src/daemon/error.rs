//! Why the daemon cannot start or go on.

use crate::config::ConfigError;
use crate::io::api::control::ControlError;
use crate::io::cluster::gossip::GossipError;
use crate::io::cluster::identity::IdentityError;
use crate::io::cluster::quic::TransportError;
use crate::io::cluster::state::StateError;
use crate::io::sys::netlink::KernelError;
use crate::io::sys::netlink::macvlan::MacvlanError;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub(crate) enum DaemonError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Kernel(#[from] KernelError),
    #[error(transparent)]
    Macvlan(#[from] MacvlanError),
    #[error(transparent)]
    Transport(#[from] TransportError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Gossip(#[from] GossipError),
    #[error(
        "{}: node.{key} is {file:?}, but this node joined its cluster with {document:?}: correct the file; to change \
         the {key}, then run `haclusterd reset` while the daemon runs, and join again",
        path.display()
    )]
    OtherNode { path: PathBuf, key: &'static str, file: String, document: String },
    #[error("the runtime could not be started: {0}")]
    Runtime(#[from] std::io::Error),
    #[error("the core thread ended unexpectedly: this is a bug in haclusterd; see the log")]
    CoreEnded,
}
