//! Translates a keepalived.conf into a haclusterd.toml. The crate `keepalived-conf` reads it.

mod defaults;
mod write;

pub use keepalived_conf::{Finding, Findings, Kind, Read, read, read_text};
pub use write::{Mode, Node};

use super::{Config, ConfigError};
use std::path::Path;

/// Returns the configuration with a virtual router for each instance, and warnings about everything that is different, left
/// out or wrong.
///
/// # Errors
/// keepalived would not start with this file either, or too much of it cannot be translated.
pub fn load(path: &Path, id: &str, node: &Node) -> Result<(Config, Vec<String>), ConfigError> {
    let mut read = read(path, id);
    let (_, config) = translate(&mut read, Mode::Vrrp, node);
    let messages = |wanted: fn(Kind) -> bool| -> Vec<String> {
        read.findings.all.iter().filter(|finding| wanted(finding.kind)).map(ToString::to_string).collect()
    };
    match config.filter(|_| !read.findings.is_fatal()) {
        Some(config) => Ok((config, messages(|kind| kind != Kind::Note))),
        None => Err(ConfigError::Keepalived(messages(|kind| kind >= Kind::Refused).join("\n"))),
    }
}

/// Returns the text of a haclusterd.toml, which [`Config::parse`] accepts. Adds findings about what cannot be translated.
#[must_use]
pub fn to_toml(read: &mut Read, mode: Mode, node: &Node) -> String {
    translate(read, mode, node).0
}

fn translate(read: &mut Read, mode: Mode, node: &Node) -> (String, Option<Config>) {
    defaults::set(&mut read.model, node, &mut read.findings);
    write::write(&read.model, mode, node, &mut read.findings)
}
