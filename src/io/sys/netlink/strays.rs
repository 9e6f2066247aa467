//! Removes addresses that another program has added.

use super::blocking::{BlockingSocket, NETLINK_ROUTE};
use super::neighbors::gateways;
use super::{HostAddress, Kernel, KernelError, batches, connect, lists, name_of};
use ipnet::IpNet;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage, AddressScope};
use std::collections::BTreeMap;
use std::net::IpAddr;
use tokio::sync::oneshot;

impl Kernel {
    /// Removes these addresses in the background and logs that, except those that the host may need.
    /// `strays`: the name of the VIP, by interface index and address. The result tells when that is done.
    pub(in crate::io) fn remove_strays(
        &self,
        strays: BTreeMap<(u32, IpNet), String>,
    ) -> oneshot::Receiver<()> {
        self.lister.run(async move {
            if let Err(error) = remove_unneeded(&strays).await {
                tracing::warn!("cannot remove leftover addresses: {error}");
            }
        })
    }
}

async fn remove_unneeded(strays: &BTreeMap<(u32, IpNet), String>) -> Result<(), KernelError> {
    let handle = connect()?;
    let all = lists::addresses(&handle).await?;

    for message in &all {
        let Some(address) = HostAddress::of(message) else { continue };
        let HostAddress { ifindex, net, ours, .. } = address;
        let Some(vip) = strays.get(&(ifindex, net)) else { continue };
        if ours || !is_plain(message, net) || (!is_secondary(message) && has_secondaries(address, &all)) {
            continue;
        }
        if !is_secondary(message)
            && gateways(&handle, ifindex).await?.iter().any(|gateway| is_only_way_to(*gateway, address, &all))
        {
            continue;
        }

        let place = format!("{net} dev {}", name_of(ifindex).unwrap_or_default());
        match batches::remove(&mut BlockingSocket::open(NETLINK_ROUTE)?, &[(ifindex, net)]).pop() {
            None => tracing::warn!("{vip}: removed the leftover address {place}: another host owns the VIP"),
            Some((_, error)) => tracing::warn!("{vip}: {error}"),
        }
    }
    Ok(())
}

/// False for an address with a lifetime, as from DHCP, with the scope `host`, or with a peer.
fn is_plain(message: &AddressMessage, net: IpNet) -> bool {
    message.header.flags.contains(AddressHeaderFlags::Permanent)
        && message.header.scope != AddressScope::Host
        && message.attributes.contains(&AddressAttribute::Address(net.addr()))
}

fn is_secondary(message: &AddressMessage) -> bool {
    message.header.flags.contains(AddressHeaderFlags::Secondary)
}

/// Whether the kernel may remove other addresses together with this one.
fn has_secondaries(primary: HostAddress, all: &[AddressMessage]) -> bool {
    let mut secondaries = all.iter().filter(|message| is_secondary(message)).filter_map(HostAddress::of);
    primary.net.addr().is_ipv4()
        && secondaries
            .any(|other| other.ifindex == primary.ifindex && other.net.trunc() == primary.net.trunc())
}

/// Whether the kernel would remove the routes over this gateway together with the address.
fn is_only_way_to(gateway: IpAddr, address: HostAddress, all: &[AddressMessage]) -> bool {
    let near = all
        .iter()
        .filter_map(HostAddress::of)
        .filter(|other| other.ifindex == address.ifindex && other.net.contains(&gateway));
    address.net.contains(&gateway) && near.count() == 1
}
