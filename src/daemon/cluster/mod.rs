//! This node as a member: the cluster document, joins, and messages to the other members.

pub(crate) mod cluster_document;
pub(super) mod directory;
pub(super) mod file_offer;
pub(super) mod joins;
pub(in crate::daemon) mod own_address;
pub(crate) mod packed;
pub(super) mod releases;
pub(crate) mod remote;
pub(crate) mod reunion;
pub(crate) mod tokens;
