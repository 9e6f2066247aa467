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
pub mod file;
pub mod hooks;
mod interfaces;
pub mod keepalived;
mod node;
mod parse;
mod placement;
mod proxies;
pub(crate) mod routing;
pub mod secret;
pub mod service;
pub mod settings;
mod vip;
mod vrrp;

pub use announce::{Announce, is_public_ipv4};
pub use check::*;
pub use cluster::Cluster;
pub use configuration::{Config, DEFAULT_PORT, ProgramRules, Web, programs_beside};
pub use copy_record::{Copies, Release};
pub use error::{ConfigError, Fault, Problem, decode, read};
pub use interfaces::interface_near;
pub use keepalived::source::{Membership, Source};
pub use node::{Node, Seed};
pub(crate) use parse::key;
pub use parse::url::check_url;
pub(crate) use parse::values::profiles;
pub use parse::values::{
    address, as_typed, forget_after, interface, name, node_address, priority, vip_address,
};
pub use placement::Placement;
pub use routing::{Action, Hop, Position, Preference, Route, RouteKind, Rule};
pub use settings::for_node::{cluster_and_vips, counterparts, is_readable};
pub use settings::new_node::NewNode;
pub use settings::parsed::ParsedSettings;
pub use settings::write::{SETTINGS_HEADER, vip_section};
pub use vip::{Address, Vip, is_link_local};
pub use vrrp::{Hmac, VirtualMac, Vrrp};
