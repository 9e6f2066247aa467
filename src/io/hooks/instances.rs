//! Translates state changes into those of keepalived's instances and sync groups, for notify programs, the FIFO and mails.
//!
//! While VIPs move between VRRP and the cluster, the changes come first from virtual routers and then from VIPs. The
//! programs must not notice that.

use crate::config::{Config, Vrrp};
use crate::engine::hooks::{HookState, Kind, StateChange};
use std::collections::BTreeMap;

/// The last state of each instance (false) and group (true), and what has caused it.
#[derive(Default)]
pub(super) struct Told(BTreeMap<(bool, String), (HookState, Kind)>);

impl Told {
    /// What the programs must learn of this change. A state that they know from another source is left out.
    pub fn translate(&mut self, config: &Config, changed: &StateChange) -> Vec<StateChange> {
        let mut changes = of_instances(config, changed);
        changes.retain(|own| {
            let before = self.0.insert((own.kind == Kind::Group, own.name.clone()), (own.part, changed.kind));
            before.is_none_or(|(state, source)| state != own.part || source == changed.kind)
        });
        changes
    }
}

fn of_instances(config: &Config, changed: &StateChange) -> Vec<StateChange> {
    let as_instance = |router: &Vrrp| StateChange {
        kind: Kind::Router,
        name: router.instance_name().to_owned(),
        ..changed.clone()
    };
    match changed.kind {
        Kind::Group => vec![changed.clone()],
        Kind::Router => {
            config.routers.iter().filter(|router| router.vip.name == changed.name).map(as_instance).collect()
        }
        Kind::Vip => {
            let id = config.vips.iter().find(|vip| vip.name == changed.name).map(|vip| vip.id);
            let is_part = |router: &&Vrrp| id.is_some() && router.part_of == id;
            if config.routers.iter().any(|router| is_part(&router)) {
                return Vec::new();
            }
            let followers: Vec<&Vrrp> = config.followers.iter().filter(is_part).collect();
            let Some(first) = followers.first() else { return vec![changed.clone()] };
            let group = first.group.clone().map(|name| StateChange {
                kind: Kind::Group,
                name,
                priority: 0,
                ..changed.clone()
            });
            followers.into_iter().map(as_instance).chain(group).collect()
        }
    }
}
