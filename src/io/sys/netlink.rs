//! The kernel's addresses, interfaces, neighbors, routes and rules. Only this module and its submodules use the crate
//! rtnetlink.
//!
//! The daemon's addresses differ from others in two ways:
//! - They are marked with [`IFA_PROTO`], so that the daemon never changes an address that somebody else has added. Before
//!   Linux 5.18, the kernel drops that mark, and `looks_like_ours` decides.
//! - They have a short lifetime, so that the kernel removes them if the daemon no longer renews them.
//!   The exception is an IPv6 address with `real_prefix` that the fence guards.
//!
//! Each command opens a new socket, which takes about 30 µs. So no command has to reconnect, none gets another one's
//! answer, and no flood of events can displace an answer. Only changes of addresses, which are frequent and must be quick, have a
//! socket that stays open.

pub(in crate::io) mod attributes;
mod batches;
pub(in crate::io) mod blocking;
pub(crate) mod lifetimes;
mod lists;
pub mod local_route;
pub mod macvlan;
mod monitor;
pub(in crate::io) mod namespaces;
mod neighbors;
pub mod routing;
mod strays;
mod upkeep;
pub(crate) mod vrf;

use crate::io::locked;
use blocking::{BlockingSocket, NETLINK_ROUTE};
use haclusterd_proto::MacAddr;
use ipnet::IpNet;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressFlags, AddressMessage, AddressProtocol, AddressScope,
};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{RwLock, oneshot};
use tokio::task::JoinSet;
use upkeep::Upkeep;

/// Marks the daemon's addresses. 112 is the protocol number of VRRP. The kernel uses 1 to 3, and keepalived 18. All
/// daemons use the same mark, so only one can run in a network namespace.
pub(crate) const IFA_PROTO: u8 = 112;
/// Index of the loopback interface.
pub(crate) const LOOPBACK: u32 = 1;
/// Longest lifetime in seconds by which [`looks_like_ours`] knows an address, also in earlier releases.
pub(in crate::io) const MAX_LIFETIME: u32 = 15;
/// Marks an IPv6 address with a subnet, also before Linux 5.18. The address has no route, so its metric has no effect.
const SUBNET_MARK: AddressAttribute = AddressAttribute::RoutePriority(IFA_PROTO as u32);

/// The kernel answers within the call. An answer that has not arrived by then was lost.
pub(in crate::io) const ANSWER_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of requests that wait for an answer at the same time. The answers to more would not fit the socket's
/// buffer.
const MAX_CONCURRENT_REQUESTS: usize = 64;

/// An address that the daemon adds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    pub ifindex: u32,
    /// Usually a single address (/32 or /128): see `src/io/host/prefixes.rs`.
    pub net: IpNet,
    /// Name for the address, with at most 15 bytes. Only for IPv4.
    pub label: Option<String>,
    /// Seconds until the kernel removes the address, unless it is renewed. At least 1. The kernel can take 0.6 s more.
    pub valid_for: u32,
    /// Only for IPv6: the address is not deprecated, so the kernel may choose it as a source.
    pub only: bool,
    /// Another interface may have a copy of the address, for example because this host is a real server.
    pub real_server: bool,
    /// Metric of the kernel's route to `net`, which a BGP daemon exports. `None`: no such route.
    pub metric: Option<u32>,
}

/// A group of addresses that must all be on this host, for example those of a VIP.
#[derive(Debug)]
pub struct AddressRequest {
    pub addresses: Vec<Address>,
    /// The daemon has added all of them, and none has gone since. Then they are only renewed, without a list of the
    /// host's addresses.
    pub present: bool,
}

/// A change that the kernel reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// An interface is new or has changed. `up`: it can send frames, because it is up, has a carrier and is not
    /// dormant.
    Link {
        index: u32,
        name: String,
        up: bool,
        mac: Option<MacAddr>,
        /// It is a port of a bridge, a bond or a VRF.
        enslaved: bool,
        /// It answers ARP requests and neighbor solicitations while it is up.
        arp: bool,
    },
    /// An interface is gone or has another name. This is the old name.
    LinkGone {
        index: u32,
        name: String,
    },
    /// An address is new, or belongs to another program now.
    AddressAdded {
        index: u32,
        net: IpNet,
        /// The daemon has added it.
        ours: bool,
        /// The kernel still checks whether another host has this IPv6 address. Until then, the host cannot use it.
        tentative: bool,
    },
    AddressGone {
        index: u32,
        net: IpNet,
    },
    /// Routes or rules of the daemon were removed a moment ago.
    RoutingGone(routing::RemovedRouting),
}

/// Receives all events in order. It is called by the monitor's task, so it must not block.
pub(crate) type Events = Arc<dyn Fn(Event) + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum KernelError {
    #[error(
        "this process lacks {missing}: run it as root, or with AmbientCapabilities=CAP_NET_ADMIN CAP_NET_RAW \
         in its unit"
    )]
    Capability { missing: String },
    #[error("there is no interface with index {ifindex}")]
    NoInterface { ifindex: u32 },
    #[error(
        "this host already has {address} (interface index {ifindex}), which haclusterd did not add: remove \
         it (ip address del {address} dev …), or remove it from the configuration"
    )]
    Foreign { ifindex: u32, address: IpNet },
    #[error("the kernel refused to {verb} {address}: {source}{remedy}")]
    Refused { verb: &'static str, address: IpNet, source: io::Error, remedy: &'static str },
    #[error("the kernel refused to remove {entry}: {source}")]
    RoutingNotRemoved { entry: String, source: io::Error },
    #[error("cannot list the kernel's {what}: {why}")]
    NoList { what: &'static str, why: String },
    #[error("netlink failed: {0}")]
    NoSocket(#[from] io::Error),
    #[error("the kernel did not answer within {} ms", ANSWER_TIMEOUT.as_millis())]
    NoAnswer,
}

/// Returns an error that names all capabilities that this process lacks.
pub fn check_capabilities() -> Result<(), KernelError> {
    use rustix::thread::CapabilitySet;
    let have = rustix::thread::capabilities(None).map_or(CapabilitySet::empty(), |sets| sets.effective);
    let needed = [(CapabilitySet::NET_ADMIN, "CAP_NET_ADMIN"), (CapabilitySet::NET_RAW, "CAP_NET_RAW")];
    let missing: Vec<&str> =
        needed.into_iter().filter(|(bit, _)| !have.contains(*bit)).map(|(_, name)| name).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(KernelError::Capability { missing: missing.join(" and ") })
}

/// The index of an interface. `None`: there is no interface with this name.
#[must_use]
pub fn index_of(name: &str) -> Option<u32> {
    use rustix::net::{AddressFamily, SocketType, netdevice, socket};
    let any = socket(AddressFamily::INET, SocketType::DGRAM, None).ok()?;
    netdevice::name_to_index(any, name).ok()
}

/// The name of an interface. `None`: there is no interface with this index.
#[must_use]
pub fn name_of(ifindex: u32) -> Option<String> {
    use rustix::net::{AddressFamily, SocketType, netdevice, socket};
    let any = socket(AddressFamily::INET, SocketType::DGRAM, None).ok()?;
    netdevice::index_to_name(any, ifindex).ok()
}

/// The words that must precede `ip address del` in a remedy. Without that step, the kernel removes all addresses of an IPv4
/// subnet together with the first one.
pub(crate) fn promotion_step(ifindex: u32, net: IpNet) -> String {
    match name_of(ifindex) {
        Some(name) if net.addr().is_ipv4() && net.prefix_len() < 32 => {
            format!("`sysctl -w net/ipv4/conf/{name}/promote_secondaries=1`, then ")
        }
        _ => String::new(),
    }
}

/// Those of these addresses that another program has added, each with the index of its interface.
pub(crate) fn foreign_addresses(wanted: &BTreeSet<IpAddr>) -> Result<Vec<(u32, IpNet)>, KernelError> {
    let found = batches::find(&mut BlockingSocket::open(NETLINK_ROUTE)?, wanted)?;
    Ok(found.iter().filter(|it| !it.ours).map(|it| (it.ifindex, it.net)).collect())
}

/// The name of the interface by which packets to this address leave. `None`: there is no route to it.
#[must_use]
pub(crate) fn interface_to(addr: IpAddr) -> Option<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    runtime.block_on(async { name_of(neighbors::outgoing(&connect().ok()?, addr).await?) })
}

/// Access to the kernel's network configuration. Events are reported as long as this value or a clone of it exists.
#[derive(Debug, Clone)]
pub struct Kernel {
    _monitor: Arc<JoinSet<()>>,
    /// An open connection for times when no file descriptor is left, so that a VIP can still be removed.
    spare: rtnetlink::Handle,
    socket: Arc<Mutex<BlockingSocket>>,
    resyncs: Arc<AtomicU64>,
    /// A list can take seconds, so it has another thread than the renewals.
    lister: Upkeep,
    renewer: Upkeep,
    /// Each renewal in the queue of `renewer` holds this for reading.
    renewals: Arc<RwLock<()>>,
    /// The addresses whose last renewal has failed.
    unrenewed: Arc<Mutex<BTreeSet<IpNet>>>,
}

impl Kernel {
    /// Starts to report events: first all interfaces and addresses, then each change. If events are lost or the socket
    /// fails, a new list is compared with what was reported, and the differences are reported.
    pub async fn start(events: Events) -> Result<Kernel, KernelError> {
        Kernel::start_with_buffer(events, monitor::RECEIVE_BUFFER_SIZE).await
    }

    /// Like [`Kernel::start`], with room for this many bytes of unread events.
    pub async fn start_with_buffer(events: Events, size: usize) -> Result<Kernel, KernelError> {
        let resyncs = Arc::new(AtomicU64::new(0));
        let (lister, renewer) = (Upkeep::start("lists")?, Upkeep::start("renewals")?);
        // A removal waits for it.
        drop(renewer.run(async { super::realtime::raise() }));
        let monitor = monitor::start(events, resyncs.clone(), lister.clone(), size).await?;
        let socket = Arc::new(Mutex::new(BlockingSocket::open(NETLINK_ROUTE)?));
        Ok(Kernel {
            _monitor: Arc::new(monitor),
            spare: connect()?,
            socket,
            resyncs,
            lister,
            renewer,
            renewals: Arc::default(),
            unrenewed: Arc::default(),
        })
    }

    /// How often events were lost, so that a new list was needed.
    #[must_use]
    pub fn resyncs(&self) -> u64 {
        self.resyncs.load(Ordering::Relaxed)
    }

    /// Adds or renews several groups of addresses. Each group succeeds or fails as a whole.
    pub async fn install(
        &self,
        requests: &[AddressRequest],
    ) -> Result<Vec<Result<(), KernelError>>, KernelError> {
        // The transport runs on this thread too. Its adverts must not wait while another program keeps the kernel busy.
        tokio::task::yield_now().await;

        let host_addresses = if requests.iter().all(|request| request.present) {
            HostAddresses::default()
        } else {
            let wanted = requests.iter().flat_map(|request| &request.addresses).map(|it| it.net.addr());
            HostAddresses::new(batches::find(&mut locked(&self.socket), &wanted.collect())?)
        };
        let is_present = |request: &AddressRequest, address| request.present || host_addresses.has(address);
        let mut results: Vec<_> = requests.iter().map(|request| host_addresses.allow(request)).collect();
        let allowed = requests.iter().enumerate().filter(|(at, _)| results[*at].is_ok());
        let (positions, additions): (Vec<usize>, Vec<(&Address, bool)>) = allowed
            .flat_map(|(at, request)| {
                request.addresses.iter().map(move |address| (at, (address, is_present(request, address))))
            })
            .unzip();
        let resized: Vec<_> =
            additions.iter().filter_map(|(address, _)| host_addresses.with_other_length(address)).collect();
        if !resized.is_empty() {
            self.await_renewals().await;
            // If this fails, the kernel refuses the addition.
            let _ = self.remove(&resized);
        }
        let outcomes = batches::add(&mut locked(&self.socket), &additions);
        let mut added = Vec::new();
        for ((at, (address, present)), outcome) in positions.into_iter().zip(additions).zip(outcomes) {
            match outcome {
                Ok(()) if !present => added.push((at, (address.ifindex, address.net))),
                Err(error) if results[at].is_ok() => results[at] = Err(error),
                _ => {}
            }
        }
        let undo: Vec<_> =
            added.iter().filter(|(at, _)| results[*at].is_err()).map(|(_, place)| *place).collect();
        if !undo.is_empty() {
            // If this fails too, the kernel removes the addresses when their lifetime ends.
            let _ = self.remove(&undo);
        }
        Ok(results)
    }

    /// Like [`Kernel::install`], but does not wait if all addresses only need a renewal. After a renewal has failed, the next
    /// call waits, and so reports the error.
    pub(in crate::io) async fn keep(
        &self,
        requests: &[AddressRequest],
    ) -> Result<Vec<Result<(), KernelError>>, KernelError> {
        let addresses: Vec<Address> =
            requests.iter().flat_map(|request| &request.addresses).cloned().collect();
        if addresses.is_empty() {
            return Ok(requests.iter().map(|_| Ok(())).collect());
        }

        let failures =
            addresses.iter().filter(|address| locked(&self.unrenewed).remove(&address.net)).count();
        if failures > 0 || requests.iter().any(|request| !request.present) {
            let results = self.install(requests).await?;
            let failed =
                requests.iter().zip(&results).filter(|(request, result)| request.present && result.is_err());
            locked(&self.unrenewed)
                .extend(failed.flat_map(|(request, _)| &request.addresses).map(|address| address.net));
            return Ok(results);
        }
        let (socket, unrenewed) = (self.socket.clone(), self.unrenewed.clone());
        self.renew_later(async move {
            let renewals: Vec<_> = addresses.iter().map(|address| (address, true)).collect();
            let outcomes = batches::add(&mut locked(&socket), &renewals);
            let failed = addresses.iter().zip(outcomes).filter(|(_, outcome)| outcome.is_err());
            locked(&unrenewed).extend(failed.map(|(address, _)| address.net));
        });
        Ok(requests.iter().map(|_| Ok(())).collect())
    }

    /// Whether the last renewal of one of these addresses has failed.
    pub(in crate::io) fn has_unrenewed(&self, addresses: &[Address]) -> bool {
        let unrenewed = locked(&self.unrenewed);
        addresses.iter().any(|address| unrenewed.contains(&address.net))
    }

    /// Queues a job that would undo a removal. [`Kernel::await_renewals`] waits for it.
    fn renew_later<T: Send + 'static>(
        &self,
        job: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        // This succeeds, because the one task that renews and removes is not in `await_renewals` now.
        let guard = self.renewals.clone().try_read_owned();
        self.renewer.run(async move {
            let _guard = guard;
            job.await
        })
    }

    pub(in crate::io) async fn await_renewals(&self) {
        drop(self.renewals.write().await);
    }

    /// Adds all of these addresses or none. Renews those that the daemon has added before.
    ///
    /// # Errors
    /// If this host has one of the addresses from another program, which then stays as it is; if an interface does not
    /// exist; or if the kernel refuses.
    pub async fn add(&self, addresses: &[Address]) -> Result<(), KernelError> {
        let request = AddressRequest { addresses: addresses.to_vec(), present: false };
        self.install(&[request]).await?.into_iter().collect()
    }

    /// Removes those of these addresses that the daemon has added. Returns those that are still there, each with the
    /// reason.
    pub async fn delete(
        &self,
        addresses: &[(u32, IpNet)],
    ) -> Result<Vec<((u32, IpNet), KernelError)>, KernelError> {
        if addresses.is_empty() {
            return Ok(Vec::new());
        }
        self.await_renewals().await;
        // Adverts leave first, as in `install`.
        tokio::task::yield_now().await;

        let wanted = addresses.iter().map(|(_, net)| net.addr()).collect();
        let found = batches::find(&mut locked(&self.socket), &wanted)?;
        let ours: BTreeSet<_> = found.iter().filter(|it| it.ours).map(|it| (it.ifindex, it.net)).collect();

        // The last ones come first: without a subnet's first address, the kernel rebuilds the routes of all others.
        let present: Vec<_> =
            addresses.iter().rev().copied().filter(|address| ours.contains(address)).collect();
        Ok(self.remove(&present))
    }

    fn remove(&self, addresses: &[(u32, IpNet)]) -> Vec<((u32, IpNet), KernelError)> {
        batches::remove(&mut locked(&self.socket), addresses)
    }

    fn connect(&self) -> rtnetlink::Handle {
        connect().unwrap_or_else(|_| self.spare.clone())
    }

    /// All addresses that the daemon or an earlier incarnation has added, each with the index of its interface.
    pub async fn own_addresses(&self) -> Result<Vec<(u32, IpNet)>, KernelError> {
        let ours = list(&self.connect()).await?.into_iter().filter(|address| address.ours);
        Ok(ours.map(|address| (address.ifindex, address.net)).collect())
    }

    /// Removes all addresses of the daemon except those for which `keep` is true, by interface and address.
    /// Returns the removed ones.
    pub async fn sweep(&self, keep: impl Fn(u32, IpAddr) -> bool) -> Result<Vec<(u32, IpNet)>, KernelError> {
        let mut ours = self.own_addresses().await?;
        ours.retain(|(ifindex, net)| !keep(*ifindex, net.addr()));
        match self.remove(&ours).pop() {
            Some((_, error)) => Err(error),
            None => Ok(ours),
        }
    }
}

/// Addresses of this host.
#[derive(Debug, Default)]
struct HostAddresses(BTreeMap<IpAddr, Vec<HostAddress>>);

impl HostAddresses {
    fn new(host_addresses: Vec<HostAddress>) -> HostAddresses {
        let mut present = HostAddresses::default();
        for address in host_addresses {
            present.0.entry(address.net.addr()).or_default().push(address);
        }
        present
    }

    fn at(&self, address: &Address) -> &[HostAddress] {
        self.0.get(&address.net.addr()).map(Vec::as_slice).unwrap_or_default()
    }

    fn has(&self, address: &Address) -> bool {
        self.at(address).iter().any(|other| (other.ifindex, other.net) == (address.ifindex, address.net))
    }

    /// The daemon's IPv6 address that is in the way: the kernel neither changes its length, nor adds it a second time.
    fn with_other_length(&self, address: &Address) -> Option<(u32, IpNet)> {
        let old = self.at(address).iter().find(|old| old.ours && old.ifindex == address.ifindex)?;
        (old.net.addr().is_ipv6() && old.net != address.net).then_some((old.ifindex, old.net))
    }

    /// Returns an error if another program has added one of the addresses.
    fn allow(&self, request: &AddressRequest) -> Result<(), KernelError> {
        for address in request.addresses.iter().filter(|_| !request.present) {
            let is_allowed = |other: &HostAddress| {
                other.ours
                    || other.ifindex != address.ifindex && crate::config::is_link_local(other.net.addr())
                    || address.real_server && (other.ifindex != address.ifindex || other.ifindex == LOOPBACK)
            };
            if let Some(other) = self.at(address).iter().find(|other| !is_allowed(other)) {
                return Err(KernelError::Foreign { ifindex: other.ifindex, address: other.net });
            }
        }
        Ok(())
    }
}

/// An address of this host.
#[derive(Debug, Clone, Copy)]
struct HostAddress {
    ifindex: u32,
    net: IpNet,
    ours: bool,
    tentative: bool,
}

impl HostAddress {
    /// `None`: it is not an address of the host, but for example a multicast group.
    fn of(message: &AddressMessage) -> Option<HostAddress> {
        let find =
            |wanted: fn(&AddressAttribute) -> Option<IpAddr>| message.attributes.iter().find_map(wanted);
        // On a point-to-point link, IFA_ADDRESS is the address of the other end.
        let local = find(|a| if let AddressAttribute::Local(ip) = a { Some(*ip) } else { None });
        let address = find(|a| if let AddressAttribute::Address(ip) = a { Some(*ip) } else { None });
        let mark = message.attributes.iter().find(|it| matches!(it, AddressAttribute::Protocol(_)));
        let own_mark = AddressAttribute::Protocol(AddressProtocol::Other(IFA_PROTO));
        let ours = mark.map_or_else(|| looks_like_ours(message), |mark| *mark == own_mark);
        let net = IpNet::new(local.or(address)?, message.header.prefix_len).ok()?;
        let tentative = message.attributes.iter().any(|attribute| match attribute {
            AddressAttribute::Flags(flags) => flags.contains(AddressFlags::Tentative),
            _ => false,
        });
        Some(HostAddress { ifindex: message.header.index, net, ours, tentative })
    }
}

/// Whether an address without a mark has what [`new_address_message`] gives it. No other program adds an address for a few
/// seconds that is deprecated from the start, or that skips the search for duplicates.
fn looks_like_ours(message: &AddressMessage) -> bool {
    let (mut flags, mut lifetime, mut has_metric) = (AddressFlags::empty(), None, false);
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Flags(all) => flags = *all,
            AddressAttribute::CacheInfo(times) => lifetime = Some(times),
            AddressAttribute::RoutePriority(_) => has_metric = true,
            _ => {}
        }
    }
    if flags.contains(AddressFlags::NoDad | AddressFlags::NoPrefixRoute)
        && message.attributes.contains(&SUBNET_MARK)
    {
        return true;
    }
    let Some(lifetime) = lifetime.filter(|times| times.ifa_valid <= MAX_LIFETIME) else { return false };
    let is_typical = match message.header.family {
        AddressFamily::Inet => lifetime.ifa_preferred == 0,
        _ => message.header.prefix_len == 128 && flags.contains(AddressFlags::NoDad),
    };
    is_typical && (has_metric || flags.contains(AddressFlags::NoPrefixRoute))
}

fn connect() -> Result<rtnetlink::Handle, KernelError> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    // This task ends when the handle is dropped.
    tokio::spawn(connection);
    Ok(handle)
}

async fn list(handle: &rtnetlink::Handle) -> Result<Vec<HostAddress>, KernelError> {
    Ok(lists::addresses(handle).await?.iter().filter_map(HostAddress::of).collect())
}

fn message(ifindex: u32, net: IpNet) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = if net.addr().is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    message.header.prefix_len = net.prefix_len();
    message.header.scope = AddressScope::Universe;
    message.header.index = ifindex;
    message.attributes = vec![AddressAttribute::Local(net.addr()), AddressAttribute::Address(net.addr())];
    message
}

/// The message that adds an address.
fn new_address_message(address: &Address) -> AddressMessage {
    let mut message = message(address.ifindex, address.net);
    // FRR 10 does not export an address that has this flag.
    let mut flags =
        if address.metric.is_some() { AddressFlags::empty() } else { AddressFlags::NoPrefixRoute };
    message.attributes.extend(address.metric.map(AddressAttribute::RoutePriority));
    match address.net.addr() {
        // The kernel never chooses an address with this scope as a source. But it lists it before all others, and some
        // programs take the first address of a network card for the host's own.
        IpAddr::V4(_) if address.ifindex == LOOPBACK => message.header.scope = AddressScope::Host,
        IpAddr::V4(_) => {}
        // Without this flag, the address could not be used for a second, while the kernel looks for duplicates. The
        // daemon has done that already.
        IpAddr::V6(_) => flags |= AddressFlags::NoDad,
    }
    if address.net.addr().is_ipv6() && address.net.prefix_len() < 128 {
        message.attributes.push(SUBNET_MARK);
    }
    let mut lifetime = AddressCacheInfo::default();
    lifetime.ifa_valid = address.valid_for;
    // Deprecated from the start: incoming connections work, but IPv6 does not choose it for outgoing ones.
    lifetime.ifa_preferred = if address.only && address.net.addr().is_ipv6() { address.valid_for } else { 0 };
    message.attributes.extend([
        AddressAttribute::Flags(flags),
        AddressAttribute::Protocol(AddressProtocol::Other(IFA_PROTO)),
        AddressAttribute::CacheInfo(lifetime),
    ]);
    if let (Some(label), IpAddr::V4(_)) = (&address.label, address.net.addr()) {
        message.attributes.push(AddressAttribute::Label(label.clone()));
    }
    message
}

/// Waits for the kernel's answer, for at most [`ANSWER_TIMEOUT`].
async fn answer<T>(request: impl Future<Output = T>) -> Result<T, KernelError> {
    let mut request = pin!(request);
    // On a busy host, each system call of the connection may outlast a whole wait, before the answer is passed on.
    const WAITS: u32 = 10;
    for _ in 0..WAITS {
        if let Ok(answer) = tokio::time::timeout(ANSWER_TIMEOUT / WAITS, &mut request).await {
            return Ok(answer);
        }
    }
    Err(KernelError::NoAnswer)
}

fn errno(error: &rtnetlink::Error) -> Errno {
    match error {
        rtnetlink::Error::NetlinkError(answer) => Errno::from_raw_os_error(answer.code.abs()),
        _ => Errno::IO,
    }
}

fn refusal(errno: Errno, verb: &'static str, ifindex: u32, address: IpNet) -> KernelError {
    let remedy = match errno {
        Errno::PERM => return KernelError::Capability { missing: "CAP_NET_ADMIN".into() },
        Errno::NODEV => return KernelError::NoInterface { ifindex },
        Errno::ACCESS | Errno::OPNOTSUPP if address.addr().is_ipv6() => {
            "; IPv6 is switched off there, see net.ipv6.conf.*.disable_ipv6"
        }
        _ => "",
    };
    KernelError::Refused { verb, address, source: errno.into(), remedy }
}
