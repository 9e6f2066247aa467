//! `--if-needed`: whether the node on this host already is what `init` or `join` asks for.

use crate::cli::{NodeArgs, Paths};
use crate::config::{Config, Kind, Vip};
use crate::io::cluster::identity::{self, Identity};
use crate::io::cluster::state;
use haclusterd_proto::document::Document;

/// The node that this host already has.
pub(super) struct Existing {
    pub identity: Identity,
    pub document: Document,
}

impl Existing {
    /// `None`: this host has no node.
    pub(crate) fn find(paths: &Paths) -> Result<Option<Existing>, String> {
        let dir = &paths.state_dir;
        if identity::refuse_existing(dir).is_ok() {
            return Ok(None);
        }

        state::refuse_left(dir).map_err(|error| error.to_string())?;
        let identity = Identity::load(dir).map_err(|error| error.to_string())?;
        let document = state::load_cluster(dir).map_err(|error| error.to_string())?.newest.document;
        Ok(Some(Existing { identity, document }))
    }

    /// Returns the node's configuration, or names an option that it does not fulfill.
    pub(crate) fn fulfills(&self, wanted: &NodeArgs, paths: &Paths) -> Result<Config, String> {
        if self.document.member(self.identity.node).is_none() {
            return Err(
                "this node was removed from its cluster; to start over, run `haclusterd reset`".into()
            );
        }

        let config = paths.load().map_err(|error| error.to_string())?;
        let node = &config.node;
        let has_nginx = config.checks.iter().any(|check| matches!(check.kind, Kind::Nginx(_)));
        let has_priority =
            wanted.priority == node.priority || wanted.priority == haclusterd_proto::Priority::DEFAULT;

        require("--name", wanted.name.as_ref().is_none_or(|name| *name == node.name))?;
        require("--listen", wanted.listen.is_none_or(|listen| listen == node.listen))?;
        require("--second-listen", wanted.second_listen.is_none_or(|it| it.0 == node.second_listen))?;
        require("--interface", wanted.interface.is_none() || wanted.interface == node.interface)?;
        require("--role", wanted.use_config || wanted.role == node.role)?;
        require("--priority", has_priority)?;
        require(
            "--nginx",
            has_nginx || !(wanted.nginx || wanted.nginx_pid.is_some() || wanted.nginx_url.is_some()),
        )?;
        require("--haproxy", !wanted.haproxy || config.checks.iter().any(|check| check.name == "haproxy"))?;
        Ok(config)
    }

    pub(crate) fn describe(&self) -> String {
        match self.document.member(self.identity.node) {
            Some(member) => format!("unchanged: {} is already a member\n", member.name),
            None => {
                "unchanged: this node is no longer a member; `haclusterd status` says what to do\n".into()
            }
        }
    }
}

/// The VIPs of `--vip`. Fails if the cluster lacks one.
pub(super) fn vips<'a>(wanted: &NodeArgs, config: &'a Config) -> Result<Vec<&'a Vip>, String> {
    let found: Vec<&Vip> = wanted.vips()?.iter().filter_map(|addresses| config.vip_with(addresses)).collect();
    require("--vip", found.len() == wanted.vip.len())?;
    Ok(found)
}

pub(super) fn require(option: &str, holds: bool) -> Result<(), String> {
    if holds {
        return Ok(());
    }
    Err(format!(
        "this host already has a node, which differs from {option}; compare with `haclusterd config show`, and \
         change the option or the node"
    ))
}
