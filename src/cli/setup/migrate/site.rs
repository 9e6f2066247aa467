//! What a site with VRRP relies on, and what of that a cluster can keep.

use crate::config::{Config, Vrrp};
use crate::engine::time::{MAX_LEASE, Timers};
use crate::io::sys::{local, netlink};
use haclusterd_proto::vrrp::VrrpPriority;
use humantime::format_duration;

/// The instances that become VIPs.
fn moving(config: &Config) -> impl Iterator<Item = &Vrrp> {
    config.instances().filter(|router| router.part_of.is_some())
}

/// Timers that wait as long as the slowest instance, and at least as long as the default. A pair waits for six adverts.
pub(super) fn timers(config: &Config) -> Timers {
    let lease = moving(config).map(|router| router.interval * 3).max().unwrap_or_default().min(MAX_LEASE);
    let default = config.cluster.timers;
    if lease > default.lease { Timers { advert: lease / 6, lease } } else { default }
}

/// The timers, and what they cost.
pub(super) fn describe(timers: Timers) -> String {
    format!(
        "Timers: lease {0}, advert interval {1}. If a host fails, clients wait for about {0}.\n\
         A pause of less than {2} ms moves no VIP.\n",
        format_duration(timers.lease),
        format_duration(timers.advert),
        timers.tolerance().min(timers.silent_after().saturating_sub(timers.steady_advert())).as_millis(),
    )
}

/// Fails if the cluster would leave a VIP without an owner where VRRP has a master.
pub(super) fn check(config: &Config) -> Result<(), String> {
    for router in moving(config) {
        let link = router.vip.interface.as_deref().unwrap_or_default();
        let mut vips = config.vips.iter().filter(|vip| Some(vip.id) == router.part_of);
        let has_clients_elsewhere =
            vips.any(|vip| vip.all().any(|address| vip.link_of(address) != Some(link)));

        let why = if !router.tracks_link && has_clients_elsewhere {
            format!("a cluster has no dont_track_primary, so the VIP would end with the carrier of {link}")
        } else if local::lacks_mac(link) {
            format!("a VIP of a cluster cannot use {link}, which has no MAC address")
        } else {
            continue;
        };
        return Err(format!(
            "{}: {why}; stay with VRRP, or let the instance use the interface of its addresses in each keepalived.conf; \
             nothing has changed",
            router.instance_name()
        ));
    }
    Ok(())
}

/// Fails if the file does not say how many hosts there are. Backups send nothing, so the network does not say it either.
pub(super) fn check_hosts_are_listed(config: &Config) -> Result<(), String> {
    let Some(router) = moving(config).find(|router| router.peers.is_empty()) else { return Ok(()) };
    Err(format!(
        "{} uses multicast, so the number of hosts is unknown; add --hosts N, and count this host and all backups, also \
         those that are switched off; nothing has changed",
        router.instance_name()
    ))
}

/// Fails if an instance's interface has its address from another program. A virtual router serves such an
/// address, but a cluster would block it.
pub(super) fn check_addresses(config: &Config) -> Result<(), String> {
    for router in moving(config) {
        let vip = &router.vip;
        for (index, net) in netlink::foreign_addresses(&vip.ips().collect()).unwrap_or_default() {
            let Some(link) = netlink::name_of(index) else { continue };
            let is_its_link =
                vip.all().any(|own| own.ip() == net.addr() && vip.link_of(own) == Some(link.as_str()));

            if is_its_link && index != netlink::LOOPBACK {
                let promotion = netlink::promotion_step(index, net);
                return Err(format!(
                    "{}: haclusterd did not add {net} to {link}, so a cluster would block it; stay with VRRP, or \
                     remove it from the network's configuration, and run {promotion}`ip address del {net} dev {link}`; \
                     nothing has changed",
                    router.instance_name()
                ));
            }
        }
    }
    Ok(())
}

pub(super) fn warnings(config: &Config) -> impl Iterator<Item = String> {
    moving(config).filter(|router| router.priority == VrrpPriority::ADDRESS_OWNER.0).map(|router| {
        format!(
            "{}: with priority 255, this host would become a second owner if you installed it again; write 254",
            router.instance_name()
        )
    })
}
