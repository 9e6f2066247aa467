//! This host as a real server: it serves connections that a VIP's owner sends to it by direct routing or through a tunnel.
//!
//! For that, it needs a *copy* of the VIP's address on its loopback interface, must not answer ARP requests for the copy, and its fence must
//! let the balanced ports pass. For a VIP with `balance`, the daemon adds the copy. For a `[[service]]`, the operator does, as on any
//! other real server: checks would not notice if the copy ended with the daemon.
//!
//! While a node does not own the VIP, its `[[service]]` only balances to the node itself, so that no connection is balanced twice. If the
//! owner's daemon is killed, nothing makes that change on its host, so some new connections fail until the daemon runs again. `balance`
//! does not have this problem.

use crate::config::service::{Ipvs, Service};
use crate::config::{Config, Vip};
use crate::engine::time::Instant;
use crate::engine::{Input, NodeServer};
use crate::io::balance::services::{NodeService, Plan};
use crate::io::finishing::connections::ConnectionThread;
use crate::io::host::installer::Installer;
use crate::io::host::interfaces::Interfaces;
use crate::io::sys::netlink::LOOPBACK;
use crate::io::sys::sockets::Ports;
use crate::io::sys::{clock, sysctl};
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::service::Forwarding;
use haclusterd_proto::{Role, VipId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// Interval at which the copies are renewed, and the settings are checked.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// For this time, a new owner serves all new connections itself, because the previous one might send them back.
const BALANCE_DELAY: Duration = Duration::from_millis(100);
/// The kernel only answers for addresses of the interface that was asked, and only asks with those. Each with its acceptable values.
const ARP_SETTINGS: [(&str, &[&str]); 2] =
    [("net/ipv4/conf/all/arp_ignore", &["1", "2"]), ("net/ipv4/conf/all/arp_announce", &["2"])];

#[derive(Default)]
pub(crate) struct RealServer {
    is_member: bool,
    services: Arc<[Service]>,
    ipvs: Ipvs,
    /// The ports of VIPs that each real server of a `[[service]]` serves, unless it uses NAT.
    ports_by_server: BTreeMap<IpAddr, BTreeSet<SocketAddr>>,
    /// The real servers of each VIP with `balance`, and whether this node drains.
    balanced: BTreeMap<VipId, (Vec<NodeServer>, bool)>,
    /// See [`Input::RealServers`].
    ready: Vec<(VipId, IpAddr)>,
    /// The ports for which this host is a real server.
    ports: Ports,
    /// The ports that the fence lets pass: also those before the last renewal, whose connections may still be being reset.
    open_ports: Ports,
    /// Since when this node owns their addresses.
    owned_since: BTreeMap<IpAddr, Instant>,
    /// See [`Plan::passive`].
    passive: BTreeSet<IpAddr>,
    renew_at: Instant,
    /// The thread of the services needs a new plan.
    has_changed: bool,
    /// Why this host cannot be a real server.
    pub warnings: Vec<Problem>,
}

impl RealServer {
    pub(crate) fn reconfigure(&mut self, config: &Config) {
        self.is_member = config.node.role == Role::Member;
        (self.services, self.ipvs) = (config.services.clone(), config.ipvs.clone());
        let vips: BTreeSet<IpAddr> =
            config.all_vips().flat_map(Vip::all).map(|address| address.ip()).collect();
        self.ports_by_server.clear();
        for service in self.services.iter() {
            // Any packet could have a firewall mark.
            let all_ports = || vips.iter().map(|vip| SocketAddr::new(*vip, 0)).collect();
            let sockets = service
                .targets
                .iter()
                .flat_map(|target| target.socket().map_or_else(all_ports, |one| vec![one]));
            let sockets: Vec<SocketAddr> = sockets.filter(|socket| vips.contains(&socket.ip())).collect();
            for server in service.servers.iter().filter(|server| server.method != Forwarding::Nat) {
                self.ports_by_server.entry(server.address.ip()).or_default().extend(&sockets);
            }
        }
        self.balanced.retain(|id, _| config.vips.iter().any(|vip| vip.id == *id && !vip.balance.is_empty()));
        self.host_changed();
    }

    /// Notes that the host's addresses have changed.
    pub(crate) fn host_changed(&mut self) {
        (self.renew_at, self.has_changed) = (Instant::default(), true);
    }

    /// The ports of `[[service]]` for which this host is a real server, with a copy by the operator.
    pub(crate) fn configured_ports(&self, interfaces: &Interfaces) -> Ports {
        let own = || interfaces.host_addresses.iter().map(|(index, net)| (*index, net.addr()));
        let sockets = own().filter_map(|(_, addr)| self.ports_by_server.get(&addr)).flatten().copied();
        Ports(sockets.filter(|socket| own().any(|place| place == (LOOPBACK, socket.ip()))).collect())
    }

    /// Whether this node has a `[[service]]`.
    pub(crate) fn has_services(&self) -> bool {
        !self.services.is_empty()
    }

    /// Performs [`Action::Balance`](crate::engine::Action::Balance).
    pub(crate) fn balance(&mut self, vip: VipId, servers: Vec<NodeServer>, draining: bool) {
        self.balanced.insert(vip, (servers, draining));
        self.has_changed = true;
    }

    /// The ports whose connections do not end when this node hands a VIP over.
    pub(crate) fn spared(&self, interfaces: &Interfaces) -> Ports {
        let drains = |vip: &&Vip| self.balanced.get(&vip.id).is_some_and(|(_, draining)| *draining);
        let draining: BTreeSet<IpAddr> = interfaces.vips.iter().filter(drains).flat_map(Vip::ips).collect();
        Ports(self.ports.0.iter().copied().filter(|socket| !draining.contains(&socket.ip())).collect())
    }

    /// Adds, renews and removes the copies if that is due. Returns an input if the engine must know of a change.
    pub(crate) async fn renew(
        &mut self,
        interfaces: &Interfaces,
        installer: &mut Installer,
        connections: &ConnectionThread,
    ) -> Option<Input> {
        let now = clock::now();
        if now < self.renew_at {
            return None;
        }
        self.renew_at = now + RENEWAL_INTERVAL;
        self.warnings.clear();
        let (mut ports, mut copies, mut ready) =
            (self.configured_ports(interfaces), BTreeSet::new(), Vec::new());
        if let Err(error) = silence_arp(ports.addresses().into_iter()) {
            self.warnings.push(ProblemKind::ArpOnLoopback { error: &error }.into());
        }
        for vip in interfaces.vips.iter().filter(|vip| self.is_member && !vip.balance.is_empty()) {
            let missing = "it needs an address of its own on the VIP's interface, for each family of the VIP";
            match silence_arp(vip.ips()).and(interfaces.next_hops(vip).ok_or(missing.into())) {
                Ok(own) => {
                    ready.extend(own.into_iter().map(|addr| (vip.id, addr)));
                    ports.0.extend(vip.balanced().filter_map(|target| target.socket()));
                    copies.extend(vip.ips());
                }
                Err(reason) => {
                    self.warnings.push(ProblemKind::NotServerOf { vip: &vip.name, why: &reason }.into())
                }
            }
        }
        if let Err(reason) = installer.set_copies(copies, |old| connections.reset_all(old)).await {
            self.warnings.push(ProblemKind::NotServer { why: &reason }.into());
            ready.clear();
        }
        let open_ports = Ports(&ports.0 | &self.ports.0);
        if open_ports != self.open_ports {
            installer.fence.set_balanced(open_ports.clone());
            self.open_ports = open_ports;
        }
        if ports != self.ports {
            (self.ports, self.has_changed) = (ports, true);
        }
        connections.set_balanced(!self.services.is_empty() || !ready.is_empty(), self.spared(interfaces));
        (ready != self.ready).then(|| {
            self.ready.clone_from(&ready);
            Input::RealServers(ready)
        })
    }

    /// The plan for the thread of the services. `None`: it has not changed.
    pub(crate) fn new_plan(&mut self, interfaces: &Interfaces, installer: &Installer) -> Option<Plan> {
        let mut passive = self.ports.addresses();
        if !passive.is_empty() {
            let now = clock::now();
            let owned = installer.served_addresses().filter(|addr| passive.contains(addr));
            self.owned_since =
                owned.map(|addr| (addr, self.owned_since.get(&addr).copied().unwrap_or(now))).collect();
            passive.retain(|addr| {
                self.owned_since.get(addr).is_none_or(|since| now.since(*since) < BALANCE_DELAY)
            });
        }
        if !std::mem::take(&mut self.has_changed) && passive == self.passive {
            return None;
        }
        self.passive.clone_from(&passive);
        let mut node_services = Vec::new();
        for vip in interfaces.vips.iter().filter(|_| self.is_member) {
            let Some((nodes, _)) = self.balanced.get(&vip.id) else { continue };
            // A service without any server would refuse the connections that this host can serve as the owner.
            if nodes.iter().all(|node| node.unused.is_some())
                && self.ready.iter().all(|(id, _)| *id != vip.id)
            {
                continue;
            }
            node_services.extend(vip.balanced().map(|target| {
                let nodes = nodes.iter().filter(|node| node.address.is_ipv6() == target.is_ipv6());
                let address =
                    vip.all().find(|address| target.socket().is_some_and(|it| it.ip() == address.ip()));
                let interface = address.and_then(|address| vip.link_of(address)).unwrap_or_default();
                NodeService {
                    name: vip.name.clone(),
                    target,
                    interface: interface.into(),
                    nodes: nodes.cloned().collect(),
                }
            }));
        }
        Some(Plan {
            services: self.services.clone(),
            ipvs: self.ipvs.clone(),
            node_services,
            copies: self.ports.addresses(),
            passive,
            own: interfaces.host_addresses.iter().map(|(_, net)| net.addr()).collect(),
        })
    }
}

/// Keeps the kernel from using copies of these addresses in ARP packets. The settings stay, because a copy can outlast the daemon.
fn silence_arp(mut addresses: impl Iterator<Item = IpAddr>) -> Result<(), String> {
    if addresses.any(|addr| addr.is_ipv4()) {
        for (setting, values) in ARP_SETTINGS {
            if !sysctl::read(setting).is_ok_and(|value| values.contains(&value.as_str())) {
                sysctl::set(setting, values[0]).map_err(|error| error.to_string())?;
            }
        }
    }
    Ok(())
}
