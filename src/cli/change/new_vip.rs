//! What `init` and `vip add` find out about the addresses of a new VIP.

use crate::cli::output::print;
use crate::config;
use crate::io::checks;
use crate::io::sys::{local, netlink};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// This host's interface with the subnet of the addresses, if possible `preferred`. `None`: there is none.
pub(in crate::cli) fn interface(addresses: &[IpNet], preferred: Option<&str>) -> Option<String> {
    let networks = local::networks().ok()?;
    addresses
        .iter()
        .find_map(|net| config::interface_near(net.addr(), preferred, &networks))
        .map(str::to_owned)
}

/// Warns of each address whose subnet is not on the interface on which it will be.
pub(in crate::cli) fn warn_of_subnets(addresses: &[IpNet], on: &str) {
    for net in addresses {
        let warning = match interface(&[*net], Some(on)) {
            Some(found) if found == on => continue,
            Some(found) => format!("the subnet of {} is on {found}, but the VIP will be on {on}", net.addr()),
            None => {
                let own = local::networks().unwrap_or_default().into_iter();
                let own =
                    own.filter(|(name, own)| name == on && own.addr().is_ipv4() == net.addr().is_ipv4());
                let own = own.map(|(_, own)| own.trunc()).find(|own| own.prefix_len() < own.max_prefix_len());
                let advice = own
                    .map(|own| format!("; {on} is in {own}, so you may want a free address of that subnet"));
                format!(
                    "this host has no address in the subnet of {net}, so clients only reach it if a router sends it \
                     here{}",
                    advice.unwrap_or_default()
                )
            }
        };
        print::error(&format!("warning: {warning}"));
    }
}

/// Those of the addresses that this host has, or for which [another one answers](used_by_others). `on`: as there.
pub(in crate::cli) fn in_use(addresses: BTreeSet<IpAddr>, on: Option<&str>) -> BTreeSet<IpAddr> {
    let own = local::addresses().unwrap_or_default().into_iter().map(|(_, ip)| ip);
    let mut found: BTreeSet<IpAddr> = own.filter(|ip| addresses.contains(ip)).collect();
    found.extend(used_by_others(addresses, on));
    found
}

/// Those of the addresses for which another host answers, on the interface `on` or on one with their subnet. Warns if that
/// cannot be found out.
pub(in crate::cli) fn used_by_others(addresses: BTreeSet<IpAddr>, on: Option<&str>) -> BTreeSet<IpAddr> {
    let networks = local::networks().unwrap_or_default();
    let mut questions: BTreeMap<&str, BTreeSet<IpAddr>> = BTreeMap::new();
    if let Some(on) = on {
        questions.insert(on, addresses.clone());
    }
    for (name, net) in &networks {
        questions.entry(name).or_default().extend(addresses.iter().filter(|ip| net.contains(*ip)));
    }

    let mut found = BTreeSet::new();
    for (name, addresses) in questions {
        let Some(first) = addresses.first().copied() else { continue };
        if name == "lo" || netlink::index_of(name).is_none() || local::lacks_mac(name) {
            continue;
        }
        match probe(addresses, name) {
            Ok(answered) => found.extend(answered),
            Err(error) => print::error(&format!(
                "warning: cannot find out whether another host on {name} uses {first}: {error}"
            )),
        }
    }
    found
}

fn probe(addresses: BTreeSet<IpAddr>, on: &str) -> Result<BTreeSet<IpAddr>, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| error.to_string())?.block_on(checks::in_use(addresses, on))
}
