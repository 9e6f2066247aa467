//! Metrics in the format of Prometheus, for `/metrics` and `haclusterd metrics`. docs/reference/metrics.md lists them.
//!
//! Members that have left have no metrics. Only alive members have `haclusterd_member_check_failed` and `haclusterd_member_role`, and
//! only other nodes have `haclusterd_member_paths`. The quantiles of `haclusterd_core_late_seconds` are 0.999 and 1, the maximum.

use haclusterd_proto::control::{Health, Member, MemberState, Snapshot, Vip, VipState};
use haclusterd_proto::member::CheckState;
use haclusterd_proto::service::{ServerState, ServiceState};
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use std::sync::atomic::AtomicU64;

pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

type Labels = Vec<(&'static str, String)>;
type FloatGauge = Gauge<f64, AtomicU64>;
/// A metric that exists for each VIP or each member: its name, its help text, its unit, and a function that returns its value.
/// `None`: this VIP or member has no value.
type Metric<T> = (&'static str, &'static str, Option<Unit>, fn(&T) -> Option<f64>);

/// Entries of the snapshot's `counters` that can fall. They are exported as gauges.
const GAUGES: [&str; 5] =
    ["connections_hung", "core_realtime", "core_resident", "core_late_p999_us", "core_late_max_us"];

/// Returns all metrics.
#[must_use]
pub(crate) fn text(snapshot: &Snapshot) -> String {
    let mut registry = Registry::with_prefix("haclusterd");
    cluster(&mut registry, snapshot);
    vips(&mut registry, &snapshot.vips);
    served(&mut registry, snapshot);
    members(&mut registry, &snapshot.members);
    checks(&mut registry, snapshot);
    services(&mut registry, &snapshot.services);
    core(&mut registry, snapshot);
    for (name, count) in snapshot.counters.iter().filter(|(name, _)| !GAUGES.contains(&name.as_str())) {
        let counter = Counter::<u64>::default();
        counter.inc_by(*count);
        registry.register(name, "Count since the daemon started", counter);
    }
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = encode(&mut text, &registry);
    text
}

/// Adds a gauge without labels.
fn add_gauge(registry: &mut Registry, name: &str, help: &str, value: f64) {
    let gauge = FloatGauge::default();
    gauge.set(value);
    registry.register(name, help, gauge);
}

/// Adds a gauge with a value for each set of labels. Labels without a value are left out.
fn add_gauges(
    registry: &mut Registry,
    (name, help, unit): (&str, &str, Option<Unit>),
    values: impl Iterator<Item = (Labels, Option<f64>)>,
) {
    let family = Family::<Labels, FloatGauge>::default();
    for (labels, value) in values {
        if let Some(value) = value {
            family.get_or_create(&labels).set(value);
        }
    }
    match unit {
        Some(unit) => registry.register_with_unit(name, help, unit, family),
        None => registry.register(name, help, family),
    }
}

/// 1 for true, and 0 for false.
fn flag(value: bool) -> f64 {
    f64::from(u8::from(value))
}

fn cluster(registry: &mut Registry, snapshot: &Snapshot) {
    let cluster = &snapshot.cluster;
    let labels = vec![
        ("version", snapshot.version.clone()),
        ("node", snapshot.node.clone()),
        ("cluster", cluster.id.clone()),
        ("mode", cluster.mode.to_string()),
    ];
    let build_info = ("build_info", "Always 1; the labels describe this node", None);
    add_gauges(registry, build_info, [(labels, Some(1.0))].into_iter());
    let gauges = [
        ("health", "0: OK, 1: DEGRADED, 2: DOWN", f64::from(snapshot.summary().state as u8)),
        (
            "level",
            "The feature level that a node's release must support to be in this cluster",
            f64::from(cluster.level.0),
        ),
        ("voters", "Number of nodes that vote", cluster.voters.len() as f64),
        ("voters_in_contact", "Number of voters that answer this node", cluster.voters_in_contact as f64),
        ("voters_needed", "Number of voters that make a majority", cluster.quorum as f64),
        (
            "voters_version",
            "A number that rises when the list of voters changes",
            cluster.voters_version as f64,
        ),
        ("members_alive", "Number of nodes that are alive, including this one", cluster.members_alive as f64),
        ("fence", "1: the kernel blocks a VIP when its lease expires", flag(cluster.fence)),
        ("warnings", "Number of warnings in `haclusterd status`", snapshot.warnings.len() as f64),
    ];
    for (name, help, value) in gauges {
        add_gauge(registry, name, help, value);
    }
}

fn served(registry: &mut Registry, snapshot: &Snapshot) {
    let summary = snapshot.summary();
    let values = snapshot.vips.iter().map(|vip| {
        let is_served = vip.state == VipState::Active && summary.problem_of(&vip.name).is_none();
        (vec![("vip", vip.name.clone())], Some(flag(is_served)))
    });
    add_gauges(
        registry,
        ("vip_served", "1: clients can use the VIP, as far as this node knows", None),
        values,
    );
}

fn vips(registry: &mut Registry, vips: &[Vip]) {
    let metrics: [Metric<Vip>; 11] = [
        ("vip_has_owner", "1: the VIP has an owner, as far as this node knows", None, |vip| {
            Some(flag(matches!(vip.state, VipState::Active | VipState::Unreachable)))
        }),
        ("vip_owned_here", "1: this node owns the VIP", None, |vip| Some(flag(vip.owned_here))),
        ("vip_conflict", "1: another host answers for the VIP, or it has two owners", None, |vip| {
            Some(flag(vip.state == VipState::Conflict))
        }),
        ("vip_unreachable", "1: the owner is healthy, but serves no clients", None, |vip| {
            Some(flag(vip.state == VipState::Unreachable))
        }),
        (
            "vip_finishing",
            "Connections that previous owners still serve. Only they and the owner report this number",
            None,
            |vip| {
                Some(vip.finishing.iter().filter_map(|finishing| finishing.connections).map(f64::from).sum())
            },
        ),
        ("vip_cloud_routed", "1: the cloud sends the VIP's traffic to the owner", None, |vip| {
            Some(flag(vip.cloud.as_ref()?.routes_to_owner))
        }),
        (
            "vip_cloud_delay",
            "How long the cloud took to move the VIP to its owner",
            Some(Unit::Seconds),
            |vip| Some(vip.cloud.as_ref()?.took_ms? as f64 / 1000.0),
        ),
        (
            "vip_cloud_unable",
            "Number of nodes that cannot move the VIP through the cloud's API",
            None,
            |vip| Some(vip.cloud.as_ref()?.unable.len() as f64),
        ),
        ("vip_term", "A number that rises with each new owner", None, |vip| Some(vip.term as f64)),
        (
            "vip_lease_remaining",
            "Time until the lease expires. Only the owner reports it",
            Some(Unit::Seconds),
            |vip| vip.lease_remaining_ms.map(|ms| ms as f64 / 1000.0),
        ),
        ("vip_owner_age", "Time since the owner took over", Some(Unit::Seconds), |vip| {
            vip.owner_age_ms.map(|ms| ms as f64 / 1000.0)
        }),
    ];
    for (name, help, unit, value) in metrics {
        let values = vips.iter().map(|vip| (vec![("vip", vip.name.clone())], value(vip)));
        add_gauges(registry, (name, help, unit), values);
    }
}

fn members(registry: &mut Registry, members: &[Member]) {
    let metrics: [Metric<Member>; 9] = [
        ("member_alive", "1: the member's heartbeats arrive", None, |member| {
            Some(flag(member.state == MemberState::Alive))
        }),
        (
            "member_healthy",
            "0: a check other than a `role` fails or has no result, or nginx is at its connection limit",
            None,
            |member| {
                Some(flag(!matches!(member.health, Health::Failed | Health::Unknown | Health::Saturated)))
            },
        ),
        (
            "member_priority",
            "The member's priority, including weights. 0: it cannot own a VIP",
            None,
            |member| Some(f64::from(member.priority.unwrap_or(0))),
        ),
        ("member_standby", "1: the member is in standby, so it takes no VIP", None, |member| {
            Some(flag(member.standby))
        }),
        ("member_config_differs", "1: the member's VIPs or timers differ from this node's", None, |member| {
            Some(flag(member.config_differs))
        }),
        (
            "member_sites_lacking",
            "Number of a VIP's sites that the member's nginx cannot serve",
            None,
            |member| Some(member.sites.as_ref()?.lacking as f64),
        ),
        (
            "member_behind",
            "1: another node has a newer nginx configuration than this member",
            None,
            |member| Some(flag(!member.sites.as_ref()?.behind.is_empty())),
        ),
        (
            "member_certificate_expiry",
            "The earliest expiry among the certificates of the member's sites, as Unix time",
            Some(Unit::Seconds),
            |member| Some(member.sites.as_ref()?.first_expiry? as f64),
        ),
        ("member_rtt", "Round-trip time to the member, if it is a voter", Some(Unit::Seconds), |member| {
            member.rtt_us.map(|us| us as f64 / 1e6)
        }),
    ];
    for (name, help, unit, value) in metrics {
        let values = members
            .iter()
            .filter(|member| member.state != MemberState::Left)
            .map(|member| (vec![("member", member.name.clone())], value(member)));
        add_gauges(registry, (name, help, unit), values);
    }
    let has_second = members.iter().any(|member| member.is_self && member.second_address.is_some());
    let paths = |member: &Member| {
        let has_two = has_second && member.second_address.is_some() && member.silent_address.is_none();
        if member.state == MemberState::Alive { 1.0 + flag(has_two) } else { 0.0 }
    };
    let others = members.iter().filter(|member| !member.is_self && member.state != MemberState::Left);
    let values = others.map(|member| (vec![("member", member.name.clone())], Some(paths(member))));
    add_gauges(
        registry,
        ("member_paths", "Number of networks over which the member's messages arrive: 0, 1 or 2", None),
        values,
    );
}

fn checks(registry: &mut Registry, snapshot: &Snapshot) {
    let own = snapshot.members.iter().filter(|member| member.is_self).flat_map(|member| &member.checks);
    let is_role = |check: &CheckState| snapshot.cluster.roles.contains(&check.name);
    let values = own.filter(|check| !is_role(check)).map(|check| {
        let passes = matches!(check.health, Health::Ok | Health::Warn | Health::Unchecked);
        (vec![("check", check.name.clone())], Some(flag(passes)))
    });
    add_gauges(registry, ("check_healthy", "1: the check passes on this node", None), values);
    let alive = snapshot.members.iter().filter(|member| member.state == MemberState::Alive);
    let all = alive.flat_map(|member| member.checks.iter().map(move |check| (member, check)));
    let labels = |member: &Member, label, check: &CheckState| {
        vec![("member", member.name.clone()), (label, check.name.clone())]
    };
    let values = all
        .clone()
        .filter(|(_, check)| !is_role(check))
        .map(|(member, check)| (labels(member, "check", check), Some(flag(check.health == Health::Failed))));
    add_gauges(registry, ("member_check_failed", "1: the check fails on the member", None), values);
    let values = all.filter(|(_, check)| is_role(check)).map(|(member, check)| {
        let has_role = !matches!(check.health, Health::Failed | Health::Unknown);
        (labels(member, "role", check), Some(flag(has_role)))
    });
    add_gauges(
        registry,
        ("member_role", "1: the member passes this check, which a VIP names as its `role`", None),
        values,
    );
}

fn services(registry: &mut Registry, services: &[ServiceState]) {
    let labels = |service: &ServiceState| {
        vec![("service", service.name.clone()), ("address", service.address.clone())]
    };
    let values = services
        .iter()
        .map(|service| (labels(service), Some(flag(service.has_quorum && service.error.is_empty()))));
    add_gauges(
        registry,
        ("service_up", "1: the service is set up in IPVS, and enough real servers are healthy", None),
        values,
    );
    let metrics: [Metric<ServerState>; 4] = [
        ("server_healthy", "0: a check of the real server fails or has no result yet", None, |server| {
            Some(flag(!matches!(server.health, Health::Failed | Health::Unknown)))
        }),
        ("server_weight", "The real server's weight. 0: it gets no new connections", None, |server| {
            Some(server.weight.unwrap_or(0).into())
        }),
        ("server_active_connections", "Established connections to the real server", None, |server| {
            Some(server.active_connections.into())
        }),
        (
            "server_inactive_connections",
            "Connections to the real server that are not established, such as closing ones",
            None,
            |server| Some(server.inactive_connections.into()),
        ),
    ];
    for (name, help, unit, value) in metrics {
        let servers =
            services.iter().flat_map(|service| service.servers.iter().map(move |server| (service, server)));
        let values = servers.map(|(service, server)| {
            ([labels(service), vec![("server", server.address.to_string())]].concat(), value(server))
        });
        add_gauges(registry, (name, help, unit), values);
    }
}

fn core(registry: &mut Registry, snapshot: &Snapshot) {
    let value = |name: &str| snapshot.counters.get(name).copied().unwrap_or_default() as f64;
    add_gauge(
        registry,
        "core_realtime",
        "1: the thread that renews leases has real-time priority",
        value("core_realtime"),
    );
    add_gauge(registry, "core_resident", "1: the daemon's memory stays in RAM", value("core_resident"));
    let quantiles = [("0.999", "core_late_p999_us"), ("1", "core_late_max_us")];
    let values = quantiles
        .into_iter()
        .map(|(quantile, counter)| (vec![("quantile", quantile.to_owned())], Some(value(counter) / 1e6)));
    let help = "How late the thread that renews leases woke up in the last 5 to 10 minutes";
    add_gauges(registry, ("core_late", help, Some(Unit::Seconds)), values);
}
