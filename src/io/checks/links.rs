//! Follows the kernel's notifications about this host's network interfaces and addresses, for checks that need them.

use crate::io::sys::neighbor;
use crate::io::sys::netlink::{Event, Kernel};
use crate::io::sys::own_addresses::OwnAddresses;
use haclusterd_proto::MacAddr;
use ipnet::IpNet;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Number of ARP probes that [`in_use`] sends.
const PROBES: usize = 3;
/// How long it waits for an answer to each.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(100);

/// The interfaces of this host, always up to date.
pub(super) struct Links {
    _kernel: Kernel,
    state: watch::Receiver<State>,
}

/// Interfaces by index, and the addresses on them with their prefix lengths.
#[derive(Default)]
struct State {
    links: BTreeMap<u32, Link>,
    nets: BTreeSet<(u32, IpNet)>,
    /// Those that are neither tentative nor added by the daemon.
    own: OwnAddresses,
}

struct Link {
    name: String,
    up: bool,
    mac: Option<MacAddr>,
}

impl Links {
    /// Connects to the kernel, and reads the current state.
    pub(crate) async fn watch() -> Result<Links, String> {
        let (send, state) = watch::channel(State::default());
        let events = Arc::new(move |event| send.send_modify(|state| state.apply(event)));
        let kernel = Kernel::start(events).await.map_err(|error| error.to_string())?;
        Ok(Links { _kernel: kernel, state })
    }

    /// Waits for the next change of any interface or address.
    pub(crate) async fn changed(&mut self) {
        if self.state.changed().await.is_err() {
            std::future::pending().await
        }
    }

    /// Whether an interface is up and has a carrier. `None`: it does not exist.
    pub(crate) fn is_up(&self, name: &str) -> Option<bool> {
        self.state.borrow().links.values().find(|link| link.name == name).map(|link| link.up)
    }

    /// Returns the index and hardware address of the interface through which ARP reaches an address: the one with this name, or
    /// without a name the one whose subnet contains the address.
    ///
    /// # Errors
    /// If there is no such interface, or it has no hardware address.
    pub(crate) fn interface_for(
        &self,
        address: IpAddr,
        name: Option<&str>,
    ) -> Result<(u32, MacAddr), String> {
        let state = self.state.borrow();
        let index = match name {
            Some(name) => {
                let found = state.links.iter().find(|(_, link)| link.name == name).map(|(index, _)| *index);
                found.ok_or_else(|| format!("interface {name} does not exist"))?
            }
            None => {
                let near = state.nets.iter().filter(|(_, net)| net.contains(&address));
                let best = near.max_by_key(|(_, net)| net.prefix_len()).map(|(index, _)| *index);
                best.ok_or(
                    "this host has no address in its subnet: set `interface`, or use method = \"icmp\"",
                )?
            }
        };
        let mac = state.links.get(&index).and_then(|link| link.mac);
        let mac = mac.ok_or("its interface has no hardware address: use method = \"icmp\"")?;
        Ok((index, mac))
    }

    /// Whether the interface with this index is up and has a carrier.
    pub(crate) fn can_send(&self, index: u32) -> bool {
        self.state.borrow().links.get(&index).is_some_and(|link| link.up)
    }

    /// The addresses of an interface in the order of the kernel's reports, except tentative ones and those that the daemon has added.
    pub(crate) fn own_addresses(&self, index: u32) -> Vec<IpNet> {
        self.state.borrow().own.iter().filter(|(at, _)| *at == index).map(|(_, net)| *net).collect()
    }

    /// The addresses of an interface that [`Links::own_addresses`] leaves out.
    pub(crate) fn unusable_addresses(&self, index: u32) -> Vec<IpNet> {
        let state = self.state.borrow();
        state.nets_of(index).filter(|net| !state.own.is_on(index, net.addr())).collect()
    }
}

/// Asks which other hosts have these addresses, and collects their MAC addresses for this time. Addresses outside this host's networks are
/// left out.
pub(crate) async fn answering_hosts(
    addrs: BTreeSet<IpAddr>,
    time: Duration,
) -> Result<BTreeMap<IpAddr, BTreeSet<MacAddr>>, String> {
    let links = Links::watch().await?;
    let (mut found, mut sockets) = (BTreeMap::new(), BTreeMap::new());
    let (sender, claims) = std::sync::mpsc::channel();
    let ears = Arc::new(move |claim: neighbor::Claim| _ = sender.send(claim));
    for addr in &addrs {
        let Ok((index, mac)) = links.interface_for(*addr, None) else { continue };
        if let Entry::Vacant(place) = sockets.entry(index) {
            let socket = neighbor::Neighbor::open(index, mac, addrs.clone(), ears.clone());
            place
                .insert(socket.map_err(|error| error.to_string())?)
                .recognize_proxies(links.state.borrow().nets_of(index));
        }
        sockets[&index].probe(*addr).map_err(|error| error.to_string())?;
        found.insert(*addr, BTreeSet::new());
    }
    tokio::time::sleep(time).await;
    for (addr, mac) in holders(claims.try_iter()) {
        found.entry(addr).or_default().insert(mac);
    }
    Ok(found)
}

/// Those of these addresses for which another host on the interface answers.
pub(crate) async fn in_use(addrs: BTreeSet<IpAddr>, interface: &str) -> Result<BTreeSet<IpAddr>, String> {
    let links = Links::watch().await?;
    let Some(first) = addrs.first() else { return Ok(addrs) };
    let (index, mac) = links.interface_for(*first, Some(interface))?;
    let (sender, claims) = std::sync::mpsc::channel();
    let ears = Arc::new(move |claim: neighbor::Claim| _ = sender.send(claim));
    let socket =
        neighbor::Neighbor::open(index, mac, addrs.clone(), ears).map_err(|error| error.to_string())?;
    socket.recognize_proxies(links.state.borrow().nets_of(index));
    // Several probes, because packets can get lost.
    for _ in 0..PROBES {
        for addr in &addrs {
            socket.probe(*addr).map_err(|error| error.to_string())?;
        }
        tokio::time::sleep(ANSWER_TIMEOUT).await;
    }
    let others = holders(claims.try_iter()).into_iter().map(|(addr, _)| addr);
    Ok(others.filter(|addr| addrs.contains(addr)).collect())
}

/// The other interfaces of this host that answer ARP for the addresses of this one. By default, Linux answers on each interface that
/// gets the request.
pub(crate) async fn second_interfaces(interface: &str) -> Result<BTreeSet<String>, String> {
    let links = Links::watch().await?;
    let (index, mac) = links.interface_for(Ipv4Addr::UNSPECIFIED.into(), Some(interface))?;
    let own = links.state.borrow().nets_of(index).map(|net| net.addr()).find(IpAddr::is_ipv4);
    let Some(own) = own else { return Ok(BTreeSet::new()) };

    let (sender, claims) = std::sync::mpsc::channel();
    let ears = Arc::new(move |claim: neighbor::Claim| _ = sender.send(claim));
    let socket =
        neighbor::Neighbor::open(index, mac, [own].into(), ears).map_err(|error| error.to_string())?;
    socket.probe(own).map_err(|error| error.to_string())?;
    tokio::time::sleep(ANSWER_TIMEOUT).await;

    let (state, mut names) = (links.state.borrow(), BTreeSet::new());
    for (_, mac) in holders(claims.try_iter()) {
        // The ports of a bond or a bridge can have its MAC address, but have no IP address.
        let with_mac = state.links.iter().filter(|(_, link)| link.mac == Some(mac));
        let answering = with_mac.min_by_key(|(index, _)| state.nets_of(**index).next().is_none());
        names.extend(answering.map(|(_, link)| link.name.clone()));
    }
    Ok(names)
}

/// Each address with the hosts that have it, according to these claims.
fn holders(claims: impl Iterator<Item = neighbor::Claim>) -> BTreeSet<(IpAddr, MacAddr)> {
    let mut holders = BTreeSet::new();
    for neighbor::Claim { addr, mac, kind, .. } in claims {
        match kind {
            neighbor::ClaimKind::Answer | neighbor::ClaimKind::Announcement => {
                _ = holders.insert((addr, mac))
            }
            neighbor::ClaimKind::Proxy => _ = holders.remove(&(addr, mac)),
            neighbor::ClaimKind::Probe => {}
        }
    }
    holders
}

impl State {
    fn nets_of(&self, index: u32) -> impl Iterator<Item = IpNet> {
        self.nets.iter().filter(move |(at, _)| *at == index).map(|(_, net)| *net)
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Link { index, name, up, mac, .. } => {
                drop(self.links.insert(index, Link { name, up, mac }))
            }
            Event::LinkGone { index, name } => {
                if self.links.get(&index).is_some_and(|link| link.name == name) {
                    self.links.remove(&index);
                }
            }
            Event::AddressAdded { index, net, ours, tentative } => {
                self.nets.insert((index, net));
                // A renewal of its lifetime must not move it to the end.
                let is_known = self.own.places_of(net.addr()).any(|place| place == (index, net));
                if ours || tentative || !is_known {
                    self.own.set((index, net), !ours && !tentative);
                }
            }
            Event::AddressGone { index, net } => {
                self.nets.remove(&(index, net));
                self.own.set((index, net), false);
            }
            Event::RoutingGone(_) => {}
        }
    }
}
