//! Converts the configuration to what the engine needs to know of it.

use crate::config::{Config, Vrrp};
use crate::engine::routers::RouterConfig;
use crate::engine::vrrp::Settings;
use crate::engine::{self, VipConfig};
use crate::io::checks::check_config;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{ClusterId, Incarnation, NodeId};
use ipnet::IpNet;
use std::time::Duration;

/// The engine's configuration. The caller sets `standby`, `moves`, `known_ports`, `known_sites`,
/// `earlier_lease`, `first_term` and `fenced`, which do not depend on the
/// configuration file. `networks`: this host's own, each with its interface.
pub(in crate::daemon) fn engine_config(
    config: &Config,
    networks: &[(String, IpNet)],
    (cluster, node): (ClusterId, NodeId),
    incarnation: Incarnation,
    generation: u64,
) -> engine::Config {
    let record = MemberRecord {
        role: config.node.role,
        base_priority: config.node.priority.0,
        config_digest: config.digest(),
        settings: config.settings,
        version: crate::release::VERSION.into(),
        generation,
        ..MemberRecord::new(node, config.node.name.clone(), config.node.listen, incarnation)
    };
    let vips = config.vips.iter().map(|vip| VipConfig {
        id: vip.id,
        name: vip.name.clone(),
        addresses: vip.addr_ids().into(),
        preempt: vip.preempt,
        preempt_delay: vip.preempt_delay,
        announce_refresh: vip.announce_refresh.unwrap_or_default(),
        start_time: config.start_time(vip),
        starts_with_daemon: config.has_check_of_proxy(vip),
        finish: config.finish(vip),
        reset_delay: config.reset_delay(vip),
        balanced: !vip.balance.is_empty(),
        cloud: vip.announce.cloud(),
        checks: config.checks_of(vip),
        role: vip.placement.role.clone(),
        prefer: vip.placement.prefer.clone(),
        only: vip.placement.only.clone(),
        priority: vip.priority.map(|priority| priority.0),
        ports: config.ports_of(vip),
        has_service: config.has_service(vip),
        ips: vip.ips().collect(),
        only_link: crate::io::host::tracked_links::only_link(vip, &config.routers, networks)
            .map(str::to_owned),
        has_routes: !vip.routes.is_empty(),
        networks: vip.all().filter_map(|it| Some((vip.link_of(it)?.to_owned(), it.ip().is_ipv6()))).collect(),
    });
    engine::Config {
        cluster,
        record,
        timers: config.cluster.timers,
        earlier_lease: Duration::ZERO,
        first_term: None,
        voters_max: config.cluster.voters_max,
        strict_pair: config.cluster.strict_pair,
        pair_fallback: config.cluster.pair_fallback,
        never_yields: !config.cluster.yield_votes,
        forget_after: config.cluster.forget_after,
        spread: config.cluster.spread,
        veto_after: engine::Config::VETO_AFTER,
        has_second_address: config.node.second_listen.is_some(),
        gateway: config.cluster.gateway.is_some(),
        standby: false,
        moves: Vec::new(),
        known_ports: Default::default(),
        known_sites: Default::default(),
        has_takeover_program: config.runs_program_at_takeover(),
        fenced: false,
        strict_health: config.cluster.strict_health,
        release_if_all_failed: config.cluster.release_if_all_failed,
        vips: vips.collect(),
        routers: config.routers.iter().map(router_config).collect(),
        checks: config.checks.iter().map(check_config).collect(),
    }
}

/// A virtual router.
pub(crate) fn router_config(router: &Vrrp) -> RouterConfig {
    let vip = &router.vip;
    RouterConfig {
        vip: vip.id,
        name: vip.name.clone(),
        vrid: router.vrid,
        settings: Settings {
            version: router.version,
            interval: router.interval,
            preempt: vip.preempt,
            preempt_delay: vip.preempt_delay,
            eager: router.eager,
            startup_delay: router.startup_delay,
        },
        priority: router.priority,
        addresses: router.listed.clone(),
        peers: router.peers.clone(),
        group: router.group.clone(),
        track: router.track.clone(),
        announce_refresh: vip.announce_refresh.unwrap_or_default(),
    }
}
