//! The cluster settings with which a migration ends, and how they differ from those of `haclusterd init`.

use crate::config::key::vip::ANNOUNCE_REFRESH;
use crate::config::{self, Config, Kind, Vip};
use crate::io::sys::local;
use haclusterd_proto::Role;
use haclusterd_proto::control::{MemberState, Snapshot};
use humantime::format_duration;

/// Maximum number of VIPs that one line names.
const MAX_NAMES: usize = 3;

/// This host's configuration as the last host shares it. `config`: that of its new file.
pub(super) fn for_cluster(mut config: Config, snapshot: &Snapshot) -> Config {
    // Without such a check, the key has no effect today, but would make a later check of nginx remove the VIP.
    config.cluster.release_if_all_failed &= has_check_without_weight(snapshot);

    // A host that joins gets the interface of its own address as its default.
    config.node.interface = local::interface_with(config.node.listen.ip());

    let networks = local::own_networks(&config);
    for vip in &mut config.vips {
        // Each host's file has its own.
        (vip.routes, vip.rules, vip.has_own_interface) = Default::default();

        let interface = vip.interface.as_deref();
        let mut placed_here = vip.addresses.iter().filter(|address| address.interface.is_none());
        let found =
            placed_here.find_map(|address| config::interface_near(address.ip(), interface, &networks));
        vip.find_interface = found == interface;
    }
    config
}

/// Whether a host may track something without a weight, so that it relies on keepalived's fault state.
fn has_check_without_weight(snapshot: &Snapshot) -> bool {
    snapshot.members.iter().any(|member| {
        member.role == Role::Member
            && member.state != MemberState::Left
            && !member.checks.is_empty()
            && !snapshot.cluster.nodes_with_only_weights.contains(&member.name)
    })
}

/// A line for each setting that `haclusterd init` would not make, with its effect.
pub(super) fn differences_from_init(config: &Config) -> Vec<String> {
    let (cluster, mut lines) = (&config.cluster, Vec::new());

    let timers = config.later.unwrap_or(cluster.timers);
    if let Some((_, usual)) = config::profiles().find(|(name, usual)| *name == "lan" && *usual != timers) {
        lines.push(format!(
            "lease = \"{0}\", advert_interval = \"{1}\": if a host fails, clients wait for about {0} instead of {2}",
            format_duration(timers.lease),
            format_duration(timers.advert),
            format_duration(usual.lease)
        ));
    }
    if !cluster.strict_health {
        lines.push(
            "strict_health = false: a failed check with a weight only lowers the priority, so its host may keep a VIP".into(),
        );
    }
    if cluster.release_if_all_failed {
        lines.push(
            "all_failed = \"release\": if checks without a weight fail on all hosts, no host has the VIP, as with keepalived"
                .into(),
        );
    }

    let mut add_for_vips = |setting: &str, has_it: fn(&Vip) -> bool, effect: &str| {
        let names: Vec<&str> = config.vips.iter().filter(|vip| has_it(vip)).map(|vip| &*vip.name).collect();
        match names.len() {
            0 => {}
            1..=MAX_NAMES => lines.push(format!("{setting} for {}: {effect}", names.join(", "))),
            count => lines.push(format!("{setting} for {count} VIPs: {effect}")),
        }
    };
    add_for_vips(
        "finish = \"0s\"",
        |vip| vip.finish.is_some_and(|time| time.is_zero()),
        "a move resets open connections, instead of draining them",
    );
    add_for_vips(
        "real_prefix = true",
        |vip| vip.real_prefix,
        "addresses keep their prefix length, instead of /32 or /128",
    );
    add_for_vips("preempt = false", |vip| !vip.preempt, "a returning host does not take the VIP back");
    add_for_vips(
        "preempt_delay",
        |vip| !vip.preempt_delay.is_zero(),
        "a returning host waits before it takes the VIP back",
    );
    add_for_vips(
        "announce_refresh",
        |vip| vip.announce_refresh != Some(ANNOUNCE_REFRESH.default_value()),
        "the owner repeats gratuitous ARP at keepalived's interval",
    );
    add_for_vips(
        "checks",
        |vip| vip.placement.checks.is_some(),
        "only the listed checks apply, so add new ones there",
    );

    if !config.checks.iter().any(|check| matches!(check.kind, Kind::Nginx(_))) {
        lines.push("no check of the kind nginx: only your own checks move a VIP; to add it: haclusterd settings watch-nginx".into());
    }
    if config.mail.as_ref().is_some_and(|mail| !mail.alerts) {
        lines.push(
            "alerts = false in [mail]: no mail is sent, because keepalived.conf has no smtp_alert; before you set up mail, delete [mail] from each host's file".into(),
        );
    }
    lines
}
