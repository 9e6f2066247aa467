//! Reports changes of interfaces and addresses, and the removal of the daemon's routes and rules.
//!
//! The kernel also sends a message for each renewal of an address. And if the daemon reads too slowly, the kernel drops
//! messages. So the monitor remembers what it has reported, and only reports differences. After a loss, it reads a new
//! list and reports how that differs. Its memory is as large as the host's own tables.

use super::routing::RemovedRouting;
use super::{Event, Events, HostAddress, KernelError, Upkeep, lists};
use futures::StreamExt;
use haclusterd_proto::MacAddr;
use ipnet::IpNet;
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::sys::AsyncSocket;
use rustix::net::sockopt::{set_socket_recv_buffer_size, set_socket_recv_buffer_size_force};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// Time between a loss of messages and the new list. Until then, the daemon knows of no changes, so it must be short.
/// But if the kernel sends too many messages, the daemon must not read lists all the time.
const RESYNC_DELAY: Duration = Duration::from_millis(100);
/// Delay before removed routes and rules are reported. `ip route flush` only ends when it finds none, and a program that
/// removes them again and again must not keep the daemon busy.
const ROUTING_DELAY: Duration = Duration::from_millis(20);
/// Size of the receive buffer in bytes, which the kernel doubles. It must have room for the messages about 2,048 new addresses, because
/// nothing is read while the daemon adds them.
pub(super) const RECEIVE_BUFFER_SIZE: usize = 1024 * 1024;

type Messages = rtnetlink::proto::NetlinkUnsolicitedStream<RouteNetlinkMessage>;

/// An interface as last reported.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Link {
    name: String,
    up: bool,
    mac: Option<MacAddr>,
    enslaved: bool,
    arp: bool,
}

struct Monitor {
    links: BTreeMap<u32, Link>,
    /// By interface index and address: whether the daemon has added the address, and whether it is tentative.
    addresses: BTreeMap<(u32, IpNet), (bool, bool)>,
    events: Events,
    resyncs: Arc<AtomicU64>,
    lister: Upkeep,
    buffer_size: usize,
}

pub(super) async fn start(
    events: Events,
    resyncs: Arc<AtomicU64>,
    lister: Upkeep,
    buffer_size: usize,
) -> Result<JoinSet<()>, KernelError> {
    let mut monitor =
        Monitor { links: BTreeMap::new(), addresses: BTreeMap::new(), events, resyncs, lister, buffer_size };
    let messages = monitor.open().await?;
    let mut task = JoinSet::new();
    task.spawn(monitor.run(messages));
    Ok(task)
}

impl Monitor {
    async fn run(mut self, mut messages: Messages) {
        loop {
            self.report_changes(&mut messages).await;
            tracing::warn!("lost messages of the kernel about interfaces and addresses; reading a new list");
            self.resyncs.fetch_add(1, Ordering::Relaxed);
            messages = loop {
                tokio::time::sleep(RESYNC_DELAY).await;
                match self.open().await {
                    Ok(messages) => break messages,
                    Err(error) => {
                        tracing::debug!(%error, "cannot read the list of interfaces and addresses yet")
                    }
                }
            };
            (self.events)(Event::RoutingGone(RemovedRouting::unknown()));
        }
    }

    /// Subscribes to changes, then reads the lists, so that no change is missed.
    async fn open(&mut self) -> Result<Messages, KernelError> {
        let groups = [
            MulticastGroup::Link,
            MulticastGroup::Ipv4Ifaddr,
            MulticastGroup::Ipv6Ifaddr,
            MulticastGroup::Ipv4Route,
            MulticastGroup::Ipv6Route,
            MulticastGroup::Ipv4Rule,
            MulticastGroup::Ipv6Rule,
        ];
        let (connection, _, messages) = rtnetlink::new_multicast_connection(&groups)?;
        let socket = connection.socket_ref().socket_ref();
        if let Err(error) = socket2::SockRef::from(socket).attach_filter(&RemovedRouting::filter()) {
            tracing::debug!(%error, "cannot filter the kernel's messages about routes");
        }
        // If neither is allowed, a large takeover is followed by a new list.
        let _ = set_socket_recv_buffer_size_force(socket, self.buffer_size)
            .or_else(|_| set_socket_recv_buffer_size(socket, self.buffer_size));
        // This task ends when `messages` is dropped.
        tokio::spawn(connection);
        // The lists need a second socket. In its messages about changes, the kernel repeats the sequence number of the
        // request that caused the change, even if another program sent it. On the same socket, such a message could be
        // taken for the answer.
        let lists = self.lister.run(async {
            let handle = super::connect()?;
            let links = lists::links(&handle, |link| Some((link.header.index, Link::of(link)?))).await?;
            Ok::<_, KernelError>((links, super::list(&handle).await?))
        });
        let (links, addresses) = lists.await.map_err(|_| KernelError::NoAnswer)??;
        self.report_differences(links.into_iter().collect(), &addresses);
        Ok(messages)
    }

    /// Reports how these lists differ from what was reported.
    fn report_differences(&mut self, links: BTreeMap<u32, Link>, addresses: &[HostAddress]) {
        let gone: Vec<u32> = self.links.keys().filter(|index| !links.contains_key(index)).copied().collect();
        gone.into_iter().for_each(|index| self.report_link_gone(index));
        links.into_iter().for_each(|(index, link)| self.report_link(index, link));

        let listed: BTreeSet<_> = addresses.iter().map(|address| (address.ifindex, address.net)).collect();
        let gone: Vec<_> = self.addresses.keys().filter(|key| !listed.contains(key)).copied().collect();
        gone.into_iter().for_each(|(index, net)| self.report_address_gone(index, net));
        addresses.iter().for_each(|host_address| self.report_address(host_address));
    }

    /// Reports changes until messages are lost.
    async fn report_changes(&mut self, messages: &mut Messages) {
        let (mut removed, mut report_at) = (RemovedRouting::default(), Instant::now());
        loop {
            let next = tokio::select! {
                next = messages.next() => next,
                () = sleep_until(report_at), if !removed.is_empty() => {
                    (self.events)(Event::RoutingGone(std::mem::take(&mut removed)));
                    continue;
                }
            };
            let Some(Ok((message, _))) = next else { return };
            if removed.is_empty() {
                report_at = Instant::now() + ROUTING_DELAY;
            }
            match message.payload {
                NetlinkPayload::InnerMessage(RouteNetlinkMessage::DelRoute(route)) => {
                    removed.add_route(&route)
                }
                NetlinkPayload::InnerMessage(RouteNetlinkMessage::DelRule(rule)) => removed.add_rule(&rule),
                NetlinkPayload::InnerMessage(message) => self.handle_message(&message),
                NetlinkPayload::Overrun(_) => return,
                _ => {}
            }
        }
    }

    fn handle_message(&mut self, message: &RouteNetlinkMessage) {
        match message {
            RouteNetlinkMessage::NewLink(message) => {
                if let Some(link) = Link::of(message) {
                    self.report_link(message.header.index, link);
                }
            }
            // If a port leaves a bridge, the kernel sends the same message with the family of bridges.
            RouteNetlinkMessage::DelLink(link) if is_interface(link) => {
                self.report_link_gone(link.header.index)
            }
            RouteNetlinkMessage::NewAddress(address) => {
                if let Some(host_address) = HostAddress::of(address) {
                    self.report_address(&host_address);
                }
            }
            RouteNetlinkMessage::DelAddress(address) => {
                if let Some(host_address) = HostAddress::of(address) {
                    self.report_address_gone(host_address.ifindex, host_address.net);
                }
            }
            _ => {}
        }
    }

    fn report_link(&mut self, index: u32, link: Link) {
        let before = self.links.insert(index, link.clone());
        if before.as_ref() == Some(&link) {
            return;
        }
        if let Some(before) = before.filter(|before| before.name != link.name) {
            (self.events)(Event::LinkGone { index, name: before.name });
        }
        let Link { name, up, mac, enslaved, arp } = link;
        (self.events)(Event::Link { index, name, up, mac, enslaved, arp });
    }

    /// Reports that an interface is gone. So are its addresses, whether or not the kernel says so.
    fn report_link_gone(&mut self, index: u32) {
        let later = self.addresses.range((index, IpNet::default())..).map(|(place, _)| *place);
        let lost: Vec<_> = later.take_while(|(on, _)| *on == index).collect();
        lost.into_iter().for_each(|(index, net)| self.report_address_gone(index, net));
        if let Some(link) = self.links.remove(&index) {
            (self.events)(Event::LinkGone { index, name: link.name });
        }
    }

    fn report_address(&mut self, host_address: &HostAddress) {
        let HostAddress { ifindex: index, net, ours, tentative } = *host_address;
        if self.addresses.insert((index, net), (ours, tentative)) != Some((ours, tentative)) {
            (self.events)(Event::AddressAdded { index, net, ours, tentative });
        }
    }

    fn report_address_gone(&mut self, index: u32, net: IpNet) {
        if self.addresses.remove(&(index, net)).is_some() {
            (self.events)(Event::AddressGone { index, net });
        }
    }
}

impl Link {
    fn of(message: &LinkMessage) -> Option<Link> {
        if !is_interface(message) {
            return None;
        }
        let name = message.attributes.iter().find_map(|attribute| match attribute {
            LinkAttribute::IfName(name) => Some(name.clone()),
            _ => None,
        })?;
        let mac = message.attributes.iter().find_map(|attribute| match attribute {
            LinkAttribute::Address(bytes) => bytes.as_slice().try_into().ok().map(MacAddr),
            _ => None,
        });
        // The flag `Running` is not used, because it follows the carrier up to a second late (linkwatch).
        let flags = message.header.flags;
        let up = flags.contains(LinkFlags::Up | LinkFlags::LowerUp) && !flags.contains(LinkFlags::Dormant);
        let enslaved = message.attributes.iter().any(|it| matches!(it, LinkAttribute::Controller(_)));
        let arp = !flags.intersects(LinkFlags::NoArp | LinkFlags::Loopback);
        Some(Link { name, up, mac, enslaved, arp })
    }
}

fn is_interface(message: &LinkMessage) -> bool {
    message.header.interface_family == AddressFamily::Unspec
}
