//! Only the connections of proxies outlast a failover. Another program on the same VIP, such as a database, may allow only one writer.

use crate::config::{Address, Config};
use crate::io::checks::Proxies;
use crate::io::sys::local;
use crate::io::sys::sockets::{self, Listener, Ports};
use haclusterd_proto::VipId;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

/// Resets the connections that are known to belong to other programs.
#[derive(Debug, Default)]
pub(crate) struct Unproxied {
    proxies: Proxies,
    /// The addresses of each VIP without a written `reset_delay`. That key asks to keep all connections.
    addresses: BTreeMap<VipId, Vec<IpAddr>>,
    balanced: BTreeSet<SocketAddr>,
}

impl Unproxied {
    pub(super) fn new(config: &Config) -> Unproxied {
        let mut unproxied = Unproxied { proxies: Proxies::new(config), ..Unproxied::default() };
        for vip in config.vips.iter().filter(|vip| vip.reset_delay.is_none()) {
            unproxied.addresses.insert(vip.id, vip.all().map(Address::ip).collect());
            for port in &vip.balance {
                unproxied.balanced.extend(vip.ips().map(|ip| SocketAddr::new(ip, *port)));
            }
        }
        unproxied
    }

    /// `spared`: the ports for which this host is a real server.
    pub(super) fn reset(&self, vips: &[VipId], spared: &Ports) -> io::Result<()> {
        let addrs: BTreeSet<IpAddr> =
            vips.iter().filter_map(|vip| self.addresses.get(vip)).flatten().copied().collect();
        if addrs.is_empty() {
            return Ok(());
        }

        let mut used: BTreeSet<SocketAddr> =
            sockets::connections(&addrs)?.iter().map(|one| one.server).collect();
        used.retain(|server| !self.balanced.contains(server) && !spared.contains(*server));

        let mut listeners = local::listeners();
        listeners.retain(|listener| used.iter().any(|server| listener.may_accept(*server)));
        let foreign = self.proxies.foreign(listeners.clone());

        used.retain(|server| listener_of(*server, &listeners).is_some_and(|it| foreign.contains(it)));
        if used.is_empty() {
            return Ok(());
        }

        let names = Vec::from_iter(used.iter().map(SocketAddr::to_string)).join(", ");
        tracing::info!(
            "resetting connections to {names}: no checked proxy listens there; to keep them, set reset_delay"
        );
        sockets::reset_among(&addrs, |connection, _| used.contains(&connection.server))
    }
}

/// The socket that gets the connections to this address: the most specific one.
fn listener_of(server: SocketAddr, listeners: &[Listener]) -> Option<&Listener> {
    let matching = listeners.iter().filter(|listener| listener.may_accept(server));
    matching.max_by_key(|listener| (listener.address == server, listener.accepts(server)))
}
