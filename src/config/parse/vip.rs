//! Parses `[[vip]]`, and the keys that `[[vrrp]]` has in common with it.

use super::key::{self, KeySpec};
use super::section::Section;
use super::{Seen, hooks, place, placement, routing, service, values};
use crate::config::error::{Fault, Problems};
use crate::config::vrrp::ROUTER_END;
use crate::config::{Address, Announce, Node, Placement, Vip};
use haclusterd_proto::{Role, VipId};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

/// Reads a `[[vip]]`. `earlier`: the VIPs above it.
pub(super) fn read(
    section: &mut Section<'_>,
    problems: &mut Problems<'_>,
    node: Option<&Node>,
    seen: &mut Seen,
    earlier: &[Vip],
) -> Option<Vip> {
    let finish = section.read(problems, key::vip::FINISH);
    let vip = read_common(section, problems, node, seen, false, Vec::new());
    let balance = service::balance(section, problems, vip.as_ref(), earlier);
    // The next owner could not forward packets through a router.
    let is_routed = vip.as_ref().is_some_and(|vip| vip.announce.is_routed());
    let placement = placement::read(section, problems);
    // Clients must not go on writing to a former primary.
    let finish =
        if is_routed || finish.is_none() && placement.role.is_some() { Some(Duration::ZERO) } else { finish };
    let finish_ports = section.read(problems, key::vip::FINISH_PORTS);
    let priority = section.read(problems, key::vip::PRIORITY);
    let find_interface = section.get(problems, key::vip::FIND_INTERFACE);
    let reset_delay = section.read(problems, key::vip::RESET_DELAY);
    let mut vip = vip?;
    // An old primary that boots may still claim its role. A delay asks for preemption.
    vip.stays_by_role =
        placement.role.is_some() && !section.has(key::vip::PREEMPT) && vip.preempt_delay.is_zero();
    vip.preempt &= !vip.stays_by_role;
    Some(Vip { finish, finish_ports, reset_delay, balance, placement, priority, find_interface, ..vip })
}

/// Reads the keys that `[[vip]]` and `[[vrrp]]` have in common. `addresses` is required only if
/// `excluded` is empty. `is_router`: this is a `[[vrrp]]`.
pub(super) fn read_common(
    section: &mut Section<'_>,
    problems: &mut Problems<'_>,
    node: Option<&Node>,
    seen: &mut Seen,
    is_router: bool,
    mut excluded: Vec<Address>,
) -> Option<Vip> {
    let mut addresses = match section.has(key::vip::ADDRESSES) || excluded.is_empty() {
        true => section.require(problems, key::vip::ADDRESSES),
        false => Some(Vec::new()),
    };
    // A virtual router may have no address, because its notify programs can move one.
    addresses = addresses.filter(|all: &Vec<Address>| !all.is_empty() || !excluded.is_empty() || is_router);
    if !is_router {
        let faults =
            addresses.iter().flatten().filter_map(|address| values::not_a_network(address.net).err());
        faults.for_each(|fault| section.report(problems, key::vip::ADDRESSES, fault));
    }
    // True for a virtual router with addresses of a `[[vip]]`.
    let is_of_vip = |address: &Address| seen.vips.iter().any(|vip| vip.ips().any(|ip| ip == address.ip()));
    let is_also_vip = is_router && addresses.iter().flatten().chain(&excluded).any(is_of_vip);
    let first = addresses.iter().flatten().chain(&excluded).next();
    let first = first.map(|first| format!("{}{}", first.ip(), if is_also_vip { ROUTER_END } else { "" }));
    let name = section.read(problems, key::vip::NAME).or(first).unwrap_or_default();
    let own = section.read(problems, key::vip::INTERFACE);
    let announce = if is_router {
        Announce::Arp
    } else {
        announce(section, problems, addresses.as_deref().unwrap_or_default())
    };
    // On a network interface, a cloud would answer ARP probes for the VIP, which looks like a conflict.
    let own = if announce.is_routed() { Some("lo".to_owned()) } else { own };
    let interface = own.or_else(|| node.and_then(|node| node.interface.clone()));
    let label = section.read(problems, key::vip::LABEL);
    for (key, all) in [(key::vip::ADDRESSES, addresses.as_mut()), (key::vrrp::EXCLUDED, Some(&mut excluded))]
    {
        let result = all.map_or(Ok(()), |all| place::set_labels(all, label.as_ref()));
        result.unwrap_or_else(|fault| section.report(problems, key, fault));
    }
    let real_prefix = section.get(problems, key::vip::REAL_PREFIX);
    let preempt = section.get(problems, key::vip::PREEMPT);
    let preempt_delay = section.get(problems, key::vip::PREEMPT_DELAY);
    let refresh_key = if is_router { key::vrrp::ANNOUNCE_REFRESH } else { key::vip::ANNOUNCE_REFRESH };
    let announce_refresh = section.get(problems, refresh_key);
    let notify = hooks::notify(section, problems);
    let member = node.is_none_or(|node| node.role == Role::Member);
    let is_in_file = addresses.iter().flatten().any(|address| seen.with_interface.contains(&address.ip()));
    if interface.is_none() && member && !is_in_file {
        let remedy = "write interface = \"eth0\" here or in [node]";
        section.report(problems, key::vip::INTERFACE, Fault::new("missing", remedy));
    }
    if section.has(key::vip::ADDRESSES) && addresses.is_none() {
        let fault = Fault::new("no valid address", "write addresses = [\"10.0.0.100/24\"]");
        section.report(problems, key::vip::ADDRESSES, fault);
    }
    let mut own = BTreeSet::new();
    let listed = addresses.iter().flatten().filter(|address| own.insert(address.ip()) || !is_router);
    let listed: Vec<_> = listed.map(|address| (key::vip::ADDRESSES, address)).collect();
    for (key, address) in
        listed.into_iter().chain(excluded.iter().map(|address| (key::vrrp::EXCLUDED, address)))
    {
        let (ip, link) = (address.ip(), address.interface.clone().or(interface.clone()));
        let is_first_router = is_router && seen.router_addresses.insert(ip);
        let is_on_new_link = is_router && address.is_link_local() && seen.link_local.insert((ip, link));
        let may_repeat = if is_first_router { is_also_vip } else { is_on_new_link };
        if !may_repeat {
            report_repeated_address(section, problems, seen, (key, ip), &name);
        }
    }
    if name.is_empty() && addresses.is_some() {
        let fault = Fault::new("missing", "write name = \"VI_1\", as there is no address");
        section.report(problems, key::vip::NAME, fault);
    }
    if !seen.names.insert(name.clone()) {
        let fault = Fault::new(format!("{name} is used twice"), "give each VIP its own name");
        section.report(problems, key::vip::NAME, fault);
    }
    let addresses = addresses?;
    let mut vip = Vip {
        id: id(&addresses, &excluded),
        name,
        addresses,
        excluded,
        routes: Vec::new(),
        rules: Vec::new(),
        has_own_routes: section.has(key::vip::ROUTES),
        has_own_rules: section.has(key::vip::RULES),
        interface,
        has_own_interface: section.has(key::vip::INTERFACE),
        find_interface: false,
        real_prefix,
        virtual_mac: None,
        preempt,
        stays_by_role: false,
        preempt_delay,
        preempts_at_once: section.has(key::vip::PREEMPT_DELAY) && preempt_delay.is_zero(),
        announce_refresh: (!announce_refresh.is_zero()).then_some(announce_refresh),
        finish: Some(Duration::ZERO),
        finish_ports: None,
        reset_delay: None,
        balance: Vec::new(),
        announce,
        placement: Placement::default(),
        priority: None,
        notify,
    };
    routing::read(section, problems, seen, &mut vip, is_also_vip);
    Some(vip)
}

/// Reads `cloud` and `announce`.
fn announce(section: &mut Section<'_>, problems: &mut Problems<'_>, addresses: &[Address]) -> Announce {
    let cloud = section.read(problems, key::vip::CLOUD);
    let bgp = section.read(problems, key::vip::ANNOUNCE).filter(|announce| *announce == Announce::Bgp);
    if bgp.is_some() && cloud.is_some_and(Announce::is_routed) {
        let fault = Fault::new("conflicts with cloud", "remove one of the two");
        section.report(problems, key::vip::ANNOUNCE, fault);
    }
    let announce = bgp.or(cloud).unwrap_or_default();
    if announce.is_routed() && addresses.iter().any(|address| address.interface.is_some()) {
        let fault =
            Fault::new("a VIP that a cloud or BGP moves is always on lo", "write the addresses without dev");
        section.report(problems, key::vip::ADDRESSES, fault);
    }
    announce
}

/// The ID depends on the addresses in adverts. Excluded addresses count only if there are no others.
pub(super) fn id(addresses: &[Address], excluded: &[Address]) -> VipId {
    let counted = if addresses.is_empty() { excluded } else { addresses };
    VipId::of(&counted.iter().map(Address::ip).collect::<Vec<_>>())
}

/// Reports an address that is the node's own or already in a VIP. `name` is the VIP that now has the address.
fn report_repeated_address(
    section: &Section<'_>,
    problems: &mut Problems<'_>,
    seen: &mut Seen,
    (key, ip): (&KeySpec, IpAddr),
    name: &str,
) {
    for (own_key, own) in [("listen", seen.listen), ("second_listen", seen.second_listen)] {
        if own == Some(ip) {
            let remedy = "use an address that no host has as its own";
            section.report(problems, key, Fault::new(format!("{ip} is also node.{own_key}"), remedy));
        }
    }
    if let Some(other) = seen.addresses.insert(ip, name.to_owned()) {
        let what = format!("{ip} is already in the VIP {other}");
        section.report(problems, key, Fault::new(what, "an address can be in only one VIP"));
    }
}
