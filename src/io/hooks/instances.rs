//! Translates state changes into those of keepalived's instances and sync groups, for notify programs, the FIFO and mails.
//!
//! While VIPs move between VRRP and the cluster, the changes come first from virtual routers and then from VIPs. The
//! programs must not notice that.

use crate::config::{Config, Vrrp};
use crate::engine::hooks::{HookState, Kind, StateChange};
use std::collections::{BTreeMap, BTreeSet};

/// The last state of each instance (false) and group (true), and what has caused it.
#[derive(Default)]
pub(super) struct Told(BTreeMap<(bool, String), (HookState, Kind)>);

impl Told {
    /// What the programs must learn of this change. A state that they know from another source is left out.
    pub(crate) fn translate(&mut self, config: &Config, changed: &StateChange) -> Vec<StateChange> {
        let mut changes = of_instances(config, changed);
        changes.retain(|own| {
            let before = self.0.insert((own.kind == Kind::Group, own.name.clone()), (own.part, changed.kind));
            before.is_none_or(|(state, source)| state != own.part || source == changed.kind)
        });
        changes
    }
}

fn of_instances(config: &Config, changed: &StateChange) -> Vec<StateChange> {
    let as_instance =
        |name: &str| StateChange { kind: Kind::Router, name: name.to_owned(), ..changed.clone() };
    match changed.kind {
        Kind::Group => vec![changed.clone()],
        Kind::Router => config
            .routers
            .iter()
            .filter(|router| router.vip.name == changed.name)
            .map(Vrrp::instance_name)
            .map(as_instance)
            .collect(),
        Kind::Vip => {
            let id = config.vips.iter().find(|vip| vip.name == changed.name).map(|vip| vip.id);
            let is_part = |router: &&Vrrp| id.is_some() && router.part_of == id;
            if config.routers.iter().any(|router| is_part(&router)) {
                return Vec::new();
            }

            let followers = config.followers.iter().filter(is_part).map(|it| (it.instance_name(), &it.group));
            let configured = config.vip_instances.iter().filter(|it| it.vip == changed.name);
            let (names, groups): (Vec<_>, BTreeSet<_>) =
                followers.chain(configured.map(|it| (&*it.name, &it.group))).unzip();
            if names.is_empty() {
                return vec![changed.clone()];
            }

            let groups = groups.into_iter().flatten().cloned().map(|name| StateChange {
                kind: Kind::Group,
                name,
                priority: 0,
                ..changed.clone()
            });
            names.into_iter().map(as_instance).chain(groups).collect()
        }
    }
}
