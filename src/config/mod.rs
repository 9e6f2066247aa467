//! The configuration file: TOML text in, a [`Config`] with only valid values out.
//!
//! Code that uses a [`Config`] does not check its values again. If the file has mistakes, parsing it returns a [`ConfigError`]
//! that lists each of them with file, line, key and correction.
//!
//! There are four layers, and each only imports from those before it:
//!
//! 1. The files beside this one, and `routing/`, have the types.
//! 2. `parse/` has the table of keys, and reads single tables.
//! 3. `settings/` combines a node's file with the cluster settings, and edits and writes them.
//! 4. `keepalived/` translates a keepalived.conf.

mod announce;
mod check;
mod cluster;
mod configuration;
mod copy_record;
mod detached;
mod error;
pub(crate) mod file;
pub(crate) mod files;
pub(crate) mod hooks;
mod interfaces;
pub mod keepalived;
mod node;
mod parse;
mod placement;
mod ports;
mod proxies;
pub(crate) mod routing;
pub(crate) mod secret;
pub(crate) mod service;
pub mod settings;
mod vip;
mod vrrp;

pub(crate) use announce::{Announce, is_public_ipv4};
pub use check::*;
pub(crate) use cluster::Cluster;
pub use configuration::Config;
pub(crate) use configuration::{DEFAULT_PORT, ProgramRules, Web, programs_beside};
pub(crate) use copy_record::{Copies, Release};
pub(crate) use error::{ConfigError, Fault, Problem, decode, read};
pub(crate) use interfaces::interface_near;
pub(crate) use keepalived::source::Membership;
pub use keepalived::source::Source;
pub(crate) use node::{Node, Seed};
pub(crate) use parse::key;
pub(crate) use parse::url::check_url;
pub(crate) use parse::values::profiles;
pub(crate) use parse::values::{
    as_typed, forget_after, interface, name, node_address, priority, vip_address,
};
pub(crate) use parse::{ignore_pattern, shared_path};
pub(crate) use placement::Placement;
pub(crate) use routing::{Action, Hop, Position, Preference, Route, RouteKind, Rule};
pub(crate) use settings::for_node::{cluster_and_vips, counterparts, is_readable};
pub(crate) use settings::new_node::NewNode;
pub(crate) use settings::parsed::ParsedSettings;
pub(crate) use settings::write::{SETTINGS_HEADER, vip_section};
pub use vip::Address;
pub(crate) use vip::{Vip, is_link_local};
pub use vrrp::Vrrp;
pub(crate) use vrrp::{Hmac, VirtualMac};
