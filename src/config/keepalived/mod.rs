//! Translates a keepalived.conf into a haclusterd.toml. The crate `keepalived-conf` reads it.

mod defaults;
mod finish;
pub(super) mod source;
mod write;

pub(crate) use defaults::scripts_that_keepalived_drops;
pub(crate) use finish::{FINISHED_HEADER, finished_toml};
pub(crate) use keepalived_conf::{Findings, read_stream};
pub use keepalived_conf::{Kind, Read, read, read_text};
pub use write::{Mode, Node};

use super::{Config, ConfigError, Membership, ProgramRules};
use std::path::Path;
use std::sync::{Arc, OnceLock};

/// The findings of the kind [`Kind::Refused`] that a daemon found at its start. Clones share them.
///
/// A file that ran before an upgrade must still run, so these findings are only warnings. A reload must not add another
/// one, because the daemon can keep its present configuration.
#[derive(Debug, Clone, Default)]
pub struct Tolerated(Arc<OnceLock<Vec<String>>>);

/// Returns the configuration with a virtual router for each instance, and warnings about everything that is different, left
/// out or wrong. The first call fills `tolerated`.
///
/// # Errors
/// keepalived would not start with this file either, too much of it cannot be translated, or it has a refused line that
/// is not tolerated.
pub(crate) fn load(
    path: &Path,
    id: &str,
    node: &Node,
    tolerated: &Tolerated,
) -> Result<(Config, Vec<String>), ConfigError> {
    load_in(Mode::Vrrp, read(path, id), node, tolerated)
}

/// Like [`load`], but with a VIP of the cluster for each instance or sync group.
fn load_as_member(
    path: &Path,
    id: &str,
    node: &Node,
    tolerated: &Tolerated,
    membership: &Membership,
) -> Result<(Config, Vec<String>), ConfigError> {
    let node = Node { listen: membership.listen, ..node.clone() };
    let (mut config, warnings) = load_in(Mode::Both, read(path, id), &node, tolerated)?;
    config.node.seeds.clone_from(&membership.seeds);
    config.compared_timers = membership.timers.map(|own| std::mem::replace(&mut config.cluster.timers, own));
    // As in keepalived, only priorities decide, and a host in fault has no VIP even if no other one can have it.
    config.cluster.strict_health = false;
    config.cluster.release_if_all_failed = true;
    // `finish` is part of the digest, which must equal that of the other members, also of the last release.
    config.never_finishes = true;
    for vip in &mut config.vips {
        vip.finish = Some(super::proxies::USUAL_FINISH);
    }
    // The translation only writes this key for IPv6.
    for vip in config.vips.iter_mut().filter(|vip| !vip.is_ipv6()) {
        vip.real_prefix = true;
        for router in config.routers.iter_mut().filter(|router| router.part_of == Some(vip.id)) {
            router.vip.real_prefix = true;
        }
    }
    config.let_cluster_decide(membership.is_complete);
    Ok((config, warnings))
}

/// The rules by which the daemon runs the file's scripts.
#[must_use]
pub(crate) fn program_rules(model: &keepalived_conf::model::Model) -> ProgramRules {
    if model.global.script_security { ProgramRules::SecureKeepalived } else { ProgramRules::Keepalived }
}

fn load_in(
    mode: Mode,
    mut read: Read,
    node: &Node,
    tolerated: &Tolerated,
) -> Result<(Config, Vec<String>), ConfigError> {
    let (_, config) = translate(&mut read, mode, node);
    let config = config.map(|config| Config { program_rules: program_rules(&read.model), ..config });
    let findings = || read.findings.all.iter();
    let refused = findings().filter(|finding| finding.kind == Kind::Refused);
    let tolerated = tolerated.0.get_or_init(|| refused.map(|finding| finding.what.clone()).collect());
    let errors: Vec<String> = findings()
        .filter(|finding| finding.kind >= Kind::Refused && !tolerated.contains(&finding.what))
        .map(ToString::to_string)
        .collect();
    let warnings = findings().filter(|finding| finding.kind != Kind::Note).map(ToString::to_string);
    match config {
        Some(config) if errors.is_empty() && !read.findings.is_unusable() => Ok((config, warnings.collect())),
        _ => Err(ConfigError::Keepalived(errors.join("\n"))),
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
