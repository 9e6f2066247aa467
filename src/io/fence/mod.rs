//! The fence: nftables rules by which the kernel stops serving a VIP when its lease expires, even if this daemon was
//! killed, stopped or hangs. The lifetimes of addresses (see [`crate::io::sys::netlink`]) also do that, but only in whole
//! seconds.
//!
//! Each address that may be served has an *entry*, which times out by itself, to a jiffy. Entries that end at
//! about the same time share the *common end*, which is renewed for all of them at once. Packets to and from
//! a *guarded* address without an entry are dropped. [`chains`] shows the rules.
//!
//! Each command first records what the table must contain. Then it replaces all elements of the addresses that
//! have changed, whatever the sets had before.
//!
//! The table has no owner flag, because it must outlive this process. So any program can change or remove it. Each
//! renewal notices that: it names the ruleset's generation, which the kernel compares. If anything has changed, the
//! daemon checks the table, and rebuilds it if necessary. It also does that at once when the kernel reports that a table
//! was deleted, because this host may only finish connections of an address, and must not answer for it.
//!
//! Limits of the fence:
//! - If its [`Layout`] names interfaces, it only covers the VIPs' own and those passed to [`Fence::set_extra_interfaces`].
//! - nftables counts the kernel's ticks. They stand still while the host is suspended, and can be late on a virtual
//!   machine that gets too little processor time.
//! - Root can remove it.

mod chains;
pub(super) mod copies;
pub(super) mod elements;
mod error;
mod extras;
pub(super) mod layout;
pub mod others;
pub(super) mod plain;
mod renewal;
pub(super) mod rules;
pub(super) mod saved;
pub(super) mod socket;
pub(super) mod table;
pub mod thread;
mod trial;
pub(super) mod wire;

pub use super::old_paths::fence::*;
pub use error::FenceError;
pub use extras::missing_features;
pub use layout::{Layout, accepts_missing_interfaces};
pub use socket::EventSocket;

use crate::engine::time::Instant;
use crate::io::sys::clock;
use crate::io::sys::netlink::LOOPBACK;
use crate::io::sys::sockets::Ports;
use copies::Purpose;
use extras::Extras;
use haclusterd_proto::MacAddr;
use layout::{Features, Host};
use renewal::{Renewal, Renewals};
use rustix::io::Errno;
use socket::{Refusal, Socket};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::time::Duration;
use table::{Family, Fingerprint, LEASED, NAME, Set};
use wire::Batch;

/// How long an address stays guarded after its last renewal. By then, the kernel has long removed the address, whose
/// lifetime is some seconds. Afterwards, an operator can add the address by hand and use it.
const GUARD_TTL: Duration = Duration::from_secs(30);
/// A guard of this age is sent again with the next command for its address. The rest of [`GUARD_TTL`] is longer
/// than the address's lifetime, which is at most 12 s.
const GUARD_RENEWAL_AGE: Duration = Duration::from_secs(10);
/// How long an address takes no new connections before it is removed, at most. The engine removes it much earlier. If
/// it does not remove it at all, the address works normally again after this time.
const QUIET_TTL: Duration = Duration::from_millis(100);
/// How long the list of connections that another host finishes may take to arrive. Each part of it starts this time
/// again. A client whose connection is on no list waits as long for its reset.
const AWAIT_TTL: Duration = Duration::from_secs(1);
/// The longest possible jiffy (HZ=100). The kernel rounds timeouts to jiffies. Before Linux 6.12, an entry whose
/// timeout was rounded to 0 stayed forever.
const MAX_JIFFY: Duration = Duration::from_millis(10);
/// Maximum time from reading the clock to the kernel's answer. If it takes longer, the remaining time is computed and
/// sent again. The kernel gets a relative time, so an entry can end too late by this much. That is safe, because it is
/// half of `LEASE_MARGIN` in `src/engine/time.rs`, by which an owner's lease ends earlier than its voters' grants.
const MAX_SEND_TIME: Duration = Duration::from_millis(5);
/// How often something is tried again that took too long or was disturbed by another program.
const MAX_ATTEMPTS: u32 = 3;
/// Maximum number of addresses in one transaction. Even a slow host must send it within [`MAX_SEND_TIME`].
const MAX_ADDRESSES_PER_TRANSACTION: usize = 8;
/// Maximum number of guarded addresses: those of the largest configuration, and of as many virtual routers.
const MAX_GUARDED: usize = 4096;

/// An address that may be served until a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FenceEntry {
    pub ifindex: u32,
    pub addr: IpAddr,
    /// The kernel drops the address's packets from this time on, or up to two jiffies earlier (8 ms if HZ is 250). With the common end,
    /// it can be earlier by a fifth of the remaining time.
    pub until: Instant,
    /// The address follows a virtual router, and the node also has VIPs of a cluster, whose lease ends at another
    /// time. It never has the common end.
    pub follows_router: bool,
}

/// The fence of this host. Calls usually return within some microseconds, and after `ANSWER_TIMEOUT` if the
/// kernel's answer is lost.
///
/// If this is dropped, the table stays. Its entries then expire, and until then, another [`Fence::start`] can take them
/// over.
#[derive(Debug)]
pub struct Fence {
    socket: Socket,
    /// What the table must contain for each guarded address.
    guarded: HashMap<IpAddr, Guarded>,
    /// The common end that the kernel has confirmed last. `None`: there is none, or it is not known.
    common_end: Option<Instant>,
    /// Until when this host may finish connections.
    finish_end: Option<Instant>,
    /// Addresses of which another host may finish connections that this one does not know yet, and until when it waits for
    /// the list of them.
    awaited: HashMap<IpAddr, Instant>,
    host: Host,
    /// Extends the common end without a transaction. `None`: not possible here.
    renewals: Option<Renewals>,
    /// Interfaces that the fence also covers while an address is guarded, besides the addresses' own.
    extra_interfaces: BTreeSet<u32>,
    /// Index and name of the interfaces that have chains.
    devices: BTreeMap<u32, String>,
    features: Features,
    /// The features with which the fence has started.
    first_features: Features,
    /// The address families for which the kernel can copy packets.
    copyable: Vec<Family>,
    /// Addresses whose packets are copied: to which previous owner, and until when.
    copied: HashMap<IpAddr, (IpAddr, Instant)>,
    /// The ruleset's generation after our last transaction. `None`: another program has changed the ruleset since.
    generation: Option<u32>,
    /// The table as it was after it was built.
    built_table: Fingerprint,
    /// Another transaction, maybe of this daemon, came before the built table was read. So it is built again, but that does not
    /// count as a repair.
    is_unverified: bool,
}

/// What the table must contain for a guarded address.
#[derive(Debug, Clone, Copy, Default)]
struct Guarded {
    ifindex: u32,
    access: Access,
    /// See [`FenceEntry::follows_router`].
    follows_router: bool,
    /// When the address's elements were sent. `None`: they must be sent, because the kernel may have others.
    sent_at: Option<Instant>,
    /// When the daemon last opened, closed or guarded this address.
    requested_at: Instant,
}

/// Which packets of a guarded address pass.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Access {
    #[default]
    Closed,
    /// Those of existing connections: the address is in [`Set::Finish`].
    Finishing,
    /// All, until its lease ends at this time: the address is in [`Set::Lease`].
    Own(Instant),
    /// All, until the earliest of these leases ends: the address is in [`Set::Kept`].
    Common(Instant),
}

impl Guarded {
    fn set(&mut self, access: Access) {
        let keeps_common_end = matches!((self.access, access), (Access::Common(_), Access::Common(_)));
        if self.access != access && !keeps_common_end {
            self.sent_at = None;
        }
        self.access = access;
    }

    /// When the address's lease ends. `None`: it has no entry.
    fn until(&self) -> Option<Instant> {
        match self.access {
            Access::Own(until) | Access::Common(until) => Some(until),
            Access::Closed | Access::Finishing => None,
        }
    }

    /// Like [`Guarded::until`], but only if the address has the common end.
    fn common_until(&self) -> Option<Instant> {
        if let Access::Common(until) = self.access { Some(until) } else { None }
    }
}

impl Fence {
    /// Replaces the table of an earlier incarnation, in one transaction.
    ///
    /// `keep`: addresses that stay guarded, with entries until the given times. Also pass addresses that must be
    /// blocked, with a time in the past. All other addresses of the earlier table are no longer guarded. `leases`: the
    /// durations of the leases for which entries are opened.
    ///
    /// # Errors
    /// If the kernel lacks a feature, the process lacks a capability, or there are too many addresses.
    pub fn start(keep: &[FenceEntry], leases: &[Duration]) -> Result<Fence, FenceError> {
        let mut socket = socket()?;
        let features = layout::first(&mut socket)?;
        Fence::start_with(socket, features, keep, leases)
    }

    /// Like [`Fence::start`], but with this layout.
    pub fn start_in(layout: Layout, keep: &[FenceEntry], leases: &[Duration]) -> Result<Fence, FenceError> {
        let mut socket = socket()?;
        let features = trial::test_layout(&mut socket, layout)?;
        Fence::start_with(socket, features, keep, leases)
    }

    fn start_with(
        socket: Socket,
        features: Features,
        keep: &[FenceEntry],
        leases: &[Duration],
    ) -> Result<Fence, FenceError> {
        let mut fence = Fence {
            socket,
            renewals: Renewals::open(leases).ok(),
            guarded: HashMap::new(),
            common_end: None,
            finish_end: None,
            awaited: HashMap::new(),
            host: Host::default(),
            extra_interfaces: BTreeSet::new(),
            devices: BTreeMap::new(),
            features,
            first_features: features,
            copyable: Vec::new(),
            copied: HashMap::new(),
            generation: None,
            built_table: Fingerprint::new(),
            is_unverified: false,
        };
        fence.record(keep, |entry, _| Access::Own(entry.until))?;
        match fence.build() {
            // The next renewal opens the entries that were too late.
            Ok(()) | Err(FenceError::Late { .. }) => Ok(fence),
            Err(error) => Err(error),
        }
    }

    /// Adds entries for these addresses, or sets their ends. That also undoes [`Fence::finish`]. If the host is
    /// too slow, no entry ends later than its lease. An address whose time is over or whose interface is gone gets
    /// none. Returns true if another program had changed or removed the table, so that it was rebuilt.
    pub fn open(&mut self, fence_entries: &[FenceEntry]) -> Result<bool, FenceError> {
        let (has_chains, renewal) = self.record_open(fence_entries)?;
        self.send(has_chains, renewal, &addresses(fence_entries))
    }

    /// Like [`Fence::open`], but without a transaction, as [`Fence::try_keep`]. If this returns false, call
    /// [`Fence::open`].
    pub fn try_open(&mut self, fence_entries: &[FenceEntry]) -> bool {
        matches!(self.record_open(fence_entries), Ok((true, Some(_))))
            && self.unsent(&addresses(fence_entries)).is_empty()
            && self.try_common_end()
    }

    /// Lets these addresses have the common end, unless they follow a virtual router or that would shorten a lease
    /// by more than a tenth. Returns the result of [`Fence::record`], and the end that must be sent.
    fn record_open(&mut self, fence_entries: &[FenceEntry]) -> Result<(bool, Option<Renewal>), FenceError> {
        let now = clock::now();
        let mut leases: HashMap<IpAddr, Instant> = self
            .guarded
            .iter()
            .filter_map(|(addr, guarded)| Some((*addr, guarded.common_until()?)))
            .collect();
        let of_cluster = fence_entries.iter().filter(|entry| !entry.follows_router);
        leases.extend(of_cluster.map(|entry| (entry.addr, entry.until)));
        let range = leases.values().min().zip(leases.values().max());
        let are_close =
            range.is_some_and(|(first, last)| *first > now && first.since(now) * 10 >= last.since(now) * 9);
        let has_chains = self.record(fence_entries, |entry, _| {
            if are_close && !entry.follows_router {
                Access::Common(entry.until)
            } else {
                Access::Own(entry.until)
            }
        })?;
        Ok((has_chains, are_close.then_some(Renewal::Common)))
    }

    /// Sets the end of all entries that are open now, except those of virtual routers, at the cost of one. An entry
    /// that has expired but was not closed may open again. Returns true if another program had changed or removed
    /// the table, so that it was rebuilt.
    pub fn keep(&mut self, until: Instant) -> Result<bool, FenceError> {
        let passing = self.record_keep(until);
        self.send(true, Some(Renewal::Common), &passing)
    }

    /// Like [`Fence::keep`], but without a transaction, which could wait for another program. Only an end that
    /// would be too late is replaced by one. If this returns false, call [`Fence::keep`].
    pub fn try_keep(&mut self, until: Instant) -> bool {
        let passing = self.record_keep(until);
        self.try_common_end() && self.unsent(&passing).is_empty()
    }

    /// Returns the addresses that are not closed. To send a closed one again would guard it for longer.
    fn record_keep(&mut self, until: Instant) -> Vec<IpAddr> {
        let now = clock::now();
        for guarded in self.guarded.values_mut().filter(|guarded| !guarded.follows_router) {
            if guarded.common_until().is_some() || guarded.until() > Some(now) {
                guarded.set(Access::Common(until));
            }
        }
        let passing = self.guarded.iter().filter(|(_, guarded)| guarded.access != Access::Closed);
        passing.map(|(addr, _)| *addr).collect()
    }

    /// Sends the common end with a frame, unless the kernel has it already. Returns false if that is not
    /// possible, or if another program may have changed the ruleset.
    fn try_common_end(&mut self) -> bool {
        let end = self.end(Renewal::Common);
        if end.is_none() || end != self.common_end {
            let now = clock::now();
            if !self.send_frame(Renewal::Common, remaining(end, now)) {
                return false;
            }
            self.common_end = end;
            if clock::now().since(now) > MAX_SEND_TIME && self.send_end(Renewal::Common).is_err() {
                return false;
            }
        }
        !self.may_be_changed()
    }

    /// Guards addresses that this node must not serve, for [`GUARD_TTL`]. If another program adds one to this host, the
    /// host does not answer for it and receives nothing for it.
    ///
    /// `present`: the addresses that this host has. If the kernel cannot check whether an address belongs to this host,
    /// only those are guarded: otherwise, the fence would also drop packets that the host forwards.
    pub fn guard(
        &mut self,
        mut fence_entries: Vec<FenceEntry>,
        present: &[IpAddr],
    ) -> Result<(), FenceError> {
        fence_entries.retain(|entry| {
            let is_finishing = || self.access(&entry.addr) == Access::Finishing;
            self.features.match_local || present.contains(&entry.addr) || is_finishing()
        });
        if fence_entries.is_empty() {
            return Ok(());
        }
        let closed = |_: &FenceEntry, old| if old == Access::Finishing { old } else { Access::Closed };
        let has_chains = self.record(&fence_entries, closed)?;
        self.send(has_chains, None, &addresses(&fence_entries)).map(drop)
    }

    /// Builds the table again if another program has changed or removed it. Returns true if it had.
    pub fn repair(&mut self) -> Result<bool, FenceError> {
        let was_known = !self.is_unverified;
        let is_intact = self.guarded.is_empty() || self.is_intact()?;
        if !is_intact {
            // The table for forwarded packets is probably gone too. It returns with the next report of the node that finishes
            // the connections.
            let end = clock::now() + AWAIT_TTL * 2;
            self.awaited.extend(self.with_entries().into_iter().map(|addr| (addr, end)));
            self.build()?;
        }
        Ok(was_known && !is_intact)
    }

    /// Whether another program may have changed the ruleset since the last transaction.
    fn may_be_changed(&mut self) -> bool {
        self.socket.generation().map_or(true, |generation| Some(generation) != self.generation)
    }

    /// Lets the fence also cover these interfaces, because packets for a VIP can arrive there as well. It no longer covers
    /// the others: one that has become a bridge's port passes the packets of other hosts.
    pub fn set_extra_interfaces(&mut self, interfaces: BTreeSet<u32>) -> Result<(), FenceError> {
        self.extra_interfaces = interfaces;
        if self.wanted_devices() == self.devices { Ok(()) } else { self.build() }
    }

    /// Names the MAC addresses of this host. Frames that a bridge passes on to others are not fenced.
    pub fn set_macs(&mut self, macs: Vec<MacAddr>) -> Result<(), FenceError> {
        self.host.macs = macs;
        if self.features.layout.tables().names_macs() { self.build() } else { Ok(()) }
    }

    /// Index and name of the interfaces that must have chains.
    fn wanted_devices(&self) -> BTreeMap<u32, String> {
        if !self.features.layout.tables().names_interfaces() {
            return BTreeMap::new();
        }
        let own = self.guarded.values().map(|guarded| guarded.ifindex);
        present(
            &self.socket,
            own.chain(self.extra_interfaces.iter().copied().filter(|_| !self.guarded.is_empty())),
        )
    }

    /// Lets these ports pass without an entry, because this host is their real server. It still answers neither ARP requests nor neighbor
    /// solicitations for their addresses.
    pub fn set_balanced(&mut self, ports: Ports) -> Result<(), FenceError> {
        self.host.balanced = ports;
        self.build()
    }

    /// Uses these features from now on.
    fn set_extras(&mut self, extras: Extras) -> Result<(), FenceError> {
        extras.lacks().iter().for_each(|lack| tracing::warn!("{lack}"));
        self.copyable = extras.copyable;
        self.change_features(extras.features)
    }

    /// Prepares the table for the next incarnation. That may be a03b87d, which would neither read nor remove the tables of
    /// the later layout and of [`copies`].
    fn leave(mut self) -> Result<(), FenceError> {
        if self.features.layout != self.first_features.layout {
            self.change_features(self.first_features)?;
        }
        if self.copied.is_empty() {
            return Ok(());
        }
        let mut batch = self.begin(None);
        self.remove_copies(&mut batch);
        Ok(self.socket.commit(batch)?)
    }

    /// Builds the table with other features. If the kernel refuses that, the present ones stay.
    fn change_features(&mut self, features: Features) -> Result<(), FenceError> {
        let before = std::mem::replace(&mut self.features, features);
        let outcome = self.build();
        if let Err(FenceError::Refused { .. } | FenceError::Unsupported { .. }) = outcome {
            self.features = before;
            self.build()?;
        }
        outcome
    }

    /// Also sends the packets of each address to a previous owner, until the given time: see [`copies`].
    pub fn copy_packets(&mut self, pairs: &[(IpAddr, (IpAddr, Instant))]) -> Result<(), FenceError> {
        let now = clock::now();
        self.copied.retain(|_, (_, end)| *end > now);
        self.copied.extend(pairs.iter().copied());
        let mut all = copies::Copies::new();
        for (addr, (to, end)) in &self.copied {
            all.entry(*to).or_default().extend(remaining(Some(*end), now).map(|timeout| (*addr, timeout)));
        }
        Ok(self.commit(|fence, batch, _| {
            let is_used = |family: &&Family| pairs.iter().any(|(addr, _)| Family::of(*addr) == **family);
            fence
                .copyable
                .iter()
                .filter(is_used)
                .for_each(|family| copies::replace(batch, Purpose::Connections, *family, &all));
        })?)
    }

    /// Removes the entries of these addresses at once. They stay guarded, so all their packets are dropped. This is the
    /// first step when a VIP is released.
    pub fn close(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        self.record_closed(addrs);
        // Before the table is checked, which can fail: renewals would extend an address that is left in it.
        if self.write(addrs).is_err() {
            return self.build();
        }
        self.send(true, None, addrs).map(drop)
    }

    /// Removes the entries of these addresses, but lets their existing connections continue until the earliest of the given
    /// times.
    pub fn finish(&mut self, fence_entries: &[FenceEntry]) -> Result<(), FenceError> {
        if !self.features.change_packets {
            return Err(FenceError::Unprivileged);
        }
        let has_chains = self.record(fence_entries, |_, _| Access::Finishing)?;
        self.finish_end = fence_entries.iter().map(|entry| entry.until).min();
        self.send(has_chains, Some(Renewal::Finish), &addresses(fence_entries)).map(drop)
    }

    /// Lets the connections of all addresses that were passed to [`Fence::finish`] continue until then.
    pub fn extend_finish(&mut self, until: Instant) -> Result<(), FenceError> {
        if self.guarded.values().all(|guarded| guarded.access != Access::Finishing) {
            return Ok(());
        }
        self.finish_end = Some(until);
        self.send(true, Some(Renewal::Finish), &[]).map(drop)
    }

    /// Lets these addresses take no new connections, shortly before they are closed.
    pub fn quiet(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let quiet: Vec<_> = addrs.iter().map(|addr| (*addr, QUIET_TTL)).collect();
        Ok(self.commit(|_, batch, _| {
            elements::remove(batch, Set::Quiet, addrs);
            elements::add_for(batch, Set::Quiet, &quiet);
        })?)
    }

    /// For some time, resets no connections of these addresses that this host does not know.
    pub fn expect_connections(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let now = clock::now();
        // The kernel may keep an address a little longer.
        self.awaited.retain(|_, end| *end + AWAIT_TTL > now);
        let listed: Vec<_> = addrs.iter().copied().filter(|addr| self.awaited.contains_key(addr)).collect();
        self.awaited.extend(addrs.iter().map(|addr| (*addr, now + AWAIT_TTL)));
        let awaited: Vec<_> = addrs.iter().map(|addr| (*addr, AWAIT_TTL)).collect();
        self.commit_if_built(|batch| {
            elements::remove(batch, Set::Await, &listed);
            elements::add_for(batch, Set::Await, &awaited);
        })
    }

    /// These addresses are no longer on this host. If possible, they stay guarded, in case another program adds them.
    pub fn release(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        if self.features.match_local { Ok(()) } else { self.forget(addrs) }
    }

    /// These addresses are no longer on this host, so they need no guard.
    pub fn forget(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let known: Vec<_> =
            addrs.iter().copied().filter(|addr| self.guarded.remove(addr).is_some()).collect();
        self.commit_if_built(|batch| {
            for set in [Set::Lease, Set::Guard, Set::Quiet, Set::Kept, Set::Finish] {
                elements::remove(batch, set, &known);
            }
        })
    }

    /// Makes a transaction, unless there is no table. Then the next renewal builds it.
    fn commit_if_built(&mut self, fill: impl Fn(&mut Batch)) -> Result<(), FenceError> {
        match self.commit(|_, batch, _| fill(batch)) {
            Err(Refusal { errno: Errno::NOENT, .. }) => Ok(()),
            other => Ok(other?),
        }
    }

    /// The addresses that an earlier incarnation's table lets pass, each with the earliest time at which that ends.
    pub fn left_open() -> Result<Vec<(IpAddr, Instant)>, FenceError> {
        let mut socket = socket()?;
        for _ in 0..MAX_ATTEMPTS {
            let now = clock::now();
            if let Some(addresses) = elements::open_addresses(&mut socket)? {
                let mut open = BTreeMap::new();
                for (addr, remaining) in addresses {
                    let until = open.entry(addr).or_insert(now);
                    *until = (*until).max(now + remaining.saturating_sub(MAX_JIFFY));
                }
                return Ok(open.into_iter().collect());
            }
        }
        Ok(Vec::new())
    }

    /// Removes the table.
    pub fn remove(mut self) -> Result<(), FenceError> {
        let mut batch = self.begin(None);
        table::remove(&mut batch, &mut self.socket);
        self.remove_copies(&mut batch);
        Ok(self.socket.commit(batch)?)
    }

    fn remove_copies(&self, batch: &mut Batch) {
        for family in &self.copyable {
            copies::replace(batch, Purpose::Connections, *family, &copies::Copies::new());
        }
    }

    /// Guards these addresses. `access` gets each entry with its present access, and returns the new one. Returns
    /// false if an interface has no chains yet, or was renamed.
    fn record(
        &mut self,
        fence_entries: &[FenceEntry],
        access: impl Fn(&FenceEntry, Access) -> Access,
    ) -> Result<bool, FenceError> {
        let now = clock::now();
        self.forget_expired(now);
        let new = fence_entries.iter().filter(|entry| !self.guarded.contains_key(&entry.addr)).count();
        if self.guarded.len() + new > MAX_GUARDED {
            return Err(FenceError::TooMany(self.guarded.len() + new));
        }
        let wanted =
            fence_entries.iter().map(|entry| entry.ifindex).chain(self.extra_interfaces.iter().copied());
        let devices = present(&self.socket, wanted);
        for entry in fence_entries {
            let guarded = self.guarded.entry(entry.addr).or_default();
            let has_interface = devices.contains_key(&entry.ifindex);
            guarded.set(if has_interface { access(entry, guarded.access) } else { Access::Closed });
            guarded.ifindex = entry.ifindex;
            guarded.follows_router = entry.follows_router;
            guarded.requested_at = now;
            guarded.sent_at.take_if(|at| now.since(*at) >= GUARD_RENEWAL_AGE);
        }
        let has_chains = |(ifindex, name)| self.devices.get(ifindex) == Some(name);
        Ok(!self.features.layout.tables().names_interfaces() || devices.iter().all(has_chains))
    }

    /// Forgets addresses that nobody has guarded for [`GUARD_TTL`]. They are no longer VIPs, so an operator may use
    /// them.
    fn forget_expired(&mut self, now: Instant) {
        self.guarded
            .retain(|_, guarded| guarded.until().is_some() || now.since(guarded.requested_at) < GUARD_TTL);
    }

    /// Records that these addresses have no entry.
    fn record_closed(&mut self, addrs: &[IpAddr]) {
        let now = clock::now();
        for addr in addrs {
            let Some(guarded) = self.guarded.get_mut(addr) else { continue };
            guarded.set(Access::Closed);
            guarded.requested_at = now;
            guarded.sent_at.take_if(|at| now.since(*at) >= GUARD_RENEWAL_AGE);
        }
    }

    fn access(&self, addr: &IpAddr) -> Access {
        self.guarded.get(addr).map_or(Access::Closed, |guarded| guarded.access)
    }

    /// Those of these addresses whose elements must be sent.
    fn unsent(&self, addrs: &[IpAddr]) -> Vec<IpAddr> {
        let is_unsent =
            |addr: &IpAddr| self.guarded.get(addr).is_some_and(|guarded| guarded.sent_at.is_none());
        addrs.iter().copied().filter(is_unsent).collect()
    }

    /// The end that the kernel must have. `None`: no address needs it.
    fn end(&self, renewal: Renewal) -> Option<Instant> {
        match renewal {
            Renewal::Common => self.guarded.values().filter_map(Guarded::common_until).min(),
            Renewal::Finish => self.finish_end,
        }
    }

    /// Sends an end and the changes of these addresses. Builds the table instead if it lacks chains, or if
    /// another program has changed or removed it. Returns true in the latter case.
    fn send(
        &mut self,
        has_chains: bool,
        renewal: Option<Renewal>,
        addrs: &[IpAddr],
    ) -> Result<bool, FenceError> {
        let was_known = !self.is_unverified;
        let mut must_build = !has_chains || !self.is_intact()?;
        if !must_build {
            let end_sent = renewal.map_or(Ok(()), |renewal| self.send_end(renewal));
            match self.write(addrs).and(end_sent) {
                Err(FenceError::Refused { .. }) => must_build = true,
                outcome => outcome?,
            }
        }
        if must_build {
            self.build()?;
        }
        for guarded in addrs.iter().filter_map(|addr| self.guarded.get(addr)) {
            assert!(guarded.sent_at.is_some(), "H3, H5: the kernel has confirmed {guarded:?}");
            let is_in_time = guarded.common_until().is_none_or(|until| self.common_end <= Some(until));
            assert!(is_in_time, "H3, S8: the common end does not outlast {guarded:?}");
        }
        Ok(was_known && has_chains && must_build)
    }

    /// Sends an end, with a frame if possible. If that takes too long every time, removes the end, because it
    /// would be too late.
    fn send_end(&mut self, renewal: Renewal) -> Result<(), FenceError> {
        let end = self.end(renewal);
        let outcome = send_in_time(clock::now, |now| {
            if !self.send_frame(renewal, remaining(end, now)) {
                self.commit(|fence, batch, now| {
                    renewal.set(batch, remaining(end, now), fence.renewals.as_ref())
                })?;
            }
            Ok(())
        });
        if renewal == Renewal::Common {
            self.common_end = if outcome.is_ok() { end } else { None };
        }
        if let Err(FenceError::Late { .. }) = outcome {
            self.commit(|_, batch, _| renewal.set(batch, None, None))?;
        }
        outcome
    }

    /// Restarts a timeout without a transaction. Returns false if that is not possible.
    fn send_frame(&mut self, renewal: Renewal, remaining: Option<Duration>) -> bool {
        let (Some(renewals), Some(remaining)) = (&mut self.renewals, remaining) else { return false };
        // IPv6 may be disabled. A table's timers are set before it gets its first address.
        let mut tables = self.features.layout.tables().families().to_vec();
        tables.retain(|table| self.guarded.keys().any(|addr| table.sees(Family::of(*addr))));
        renewals.send(renewal, remaining, self.features.layout, &tables, &mut self.socket)
    }

    /// Sends the changes of these addresses, in transactions that are small enough to be quick. If one fails, the
    /// others are still sent.
    fn write(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let mut outcome = Ok(());
        for part in self.unsent(addrs).chunks(MAX_ADDRESSES_PER_TRANSACTION) {
            outcome = outcome.and(self.write_part(part));
        }
        outcome
    }

    /// Sends the elements of these addresses in one transaction. If that takes too long every time, closes their
    /// own entries, because they would end too late.
    fn write_part(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let own: Vec<IpAddr> =
            addrs.iter().copied().filter(|addr| matches!(self.access(addr), Access::Own(_))).collect();
        if own.is_empty() {
            // The transaction contains no end of a lease, so it cannot be too late.
            return self.replace_elements(addrs);
        }
        let outcome = send_in_time(clock::now, |_| self.replace_elements(addrs));
        if let Err(FenceError::Late { .. }) = outcome {
            self.record_closed(&own);
            self.replace_elements(&own)?;
        }
        outcome
    }

    fn replace_elements(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let now = clock::now();
        self.commit(|fence, batch, now| {
            for set in [Set::Guard, Set::Lease, Set::Kept, Set::Finish] {
                elements::remove(batch, set, addrs);
            }
            fence.add_elements(batch, addrs, now);
        })?;
        for addr in addrs {
            self.guarded.entry(*addr).and_modify(|guarded| guarded.sent_at = Some(now));
        }
        Ok(())
    }

    /// Adds each of these addresses to the guarded ones, and to the set for its access.
    fn add_elements(&self, batch: &mut Batch, addrs: &[IpAddr], now: Instant) {
        let (mut own, mut common, mut finishing) = (Vec::new(), Vec::new(), Vec::new());
        for addr in addrs {
            match self.access(addr) {
                Access::Closed => {}
                Access::Finishing => finishing.push(*addr),
                Access::Own(until) => own.extend(remaining(Some(until), now).map(|timeout| (*addr, timeout))),
                Access::Common(_) => common.push(*addr),
            }
        }
        let guards: Vec<_> = addrs.iter().map(|addr| (*addr, GUARD_TTL)).collect();
        elements::add_for(batch, Set::Guard, &guards);
        if !own.is_empty() {
            let last = remaining(self.guarded.values().filter_map(Guarded::until).max(), now);
            batch.in_each_table(|batch| elements::set_timer(batch, (NAME, LEASED), last, Duration::ZERO));
        }
        elements::add_for(batch, Set::Lease, &own);
        elements::add(batch, Set::Kept, &common);
        elements::add(batch, Set::Finish, &finishing);
        if !finishing.is_empty() {
            let all = self.guarded.values().filter(|guarded| guarded.access == Access::Finishing);
            elements::set_outer(batch, &present(&self.socket, all.map(|guarded| guarded.ifindex)));
        }
    }

    fn begin(&self, generation: Option<u32>) -> Batch {
        Batch::for_tables(generation, self.features.layout.tables().families())
    }

    /// Makes a transaction, on the condition that nobody has changed the ruleset. If somebody has, repeats it without
    /// that condition, and the next command checks the table. `fill` gets the time
    /// of each attempt, because the last one may have waited for a lock.
    fn commit(&mut self, fill: impl Fn(&Fence, &mut Batch, Instant)) -> Result<(), Refusal> {
        for generation in [self.generation, None] {
            let mut batch = self.begin(generation);
            fill(self, &mut batch, clock::now());
            if batch.is_empty() {
                return Ok(());
            }
            match self.socket.commit(batch) {
                Err(Refusal { errno: Errno::RESTART, .. }) if generation.is_some() => self.generation = None,
                outcome => {
                    self.generation = outcome.is_ok().then_some(generation).flatten().map(next);
                    return outcome;
                }
            }
        }
        Ok(())
    }

    /// Whether the table is as it was built. Only looks if another program has changed the ruleset.
    fn is_intact(&mut self) -> Result<bool, FenceError> {
        if !self.may_be_changed() {
            return Ok(true);
        }
        self.generation = None;
        // The fingerprint does not show whether the other program has changed the sets.
        for guarded in self.guarded.values_mut() {
            guarded.sent_at = None;
        }
        for _ in 0..MAX_ATTEMPTS {
            let generation = self.socket.generation()?;
            let fingerprint = table::fingerprint(&mut self.socket)?;
            if generation == self.socket.generation()? {
                let is_built = |table: &Fingerprint| !table.is_empty() && *table == self.built_table;
                let is_intact = fingerprint.as_ref().is_some_and(is_built);
                self.generation = is_intact.then_some(generation);
                return Ok(is_intact);
            }
        }
        // The ruleset is changing right now. The next renewal checks again.
        Ok(true)
    }

    /// Replaces the whole table, or creates it.
    fn build(&mut self) -> Result<(), FenceError> {
        // If this fails, the next renewal builds the table again.
        self.generation = None;
        self.built_table = Fingerprint::new();
        let now = clock::now();
        self.forget_expired(now);
        let all: Vec<_> = self.guarded.keys().copied().collect();
        let before = self.socket.generation()?;
        self.replace(&all)?;
        let fingerprint = table::fingerprint(&mut self.socket)?;
        // If the generation rose by more than one, another program may have changed the table before it was read.
        self.is_unverified = self.socket.generation()? != next(before);
        if !self.is_unverified {
            self.generation = Some(next(before));
            self.built_table = fingerprint.unwrap_or_default();
        }
        // Building took some time, so all ends would be too late. Send them again.
        for guarded in self.guarded.values_mut() {
            guarded.sent_at = if matches!(guarded.access, Access::Own(_)) { None } else { Some(now) };
        }
        self.common_end = None;
        let mut outcome = Ok(());
        for renewal in Renewal::BOTH {
            if self.end(renewal) > Some(now) {
                outcome = outcome.and(self.send_end(renewal));
            }
        }
        outcome.and(self.write(&all))
    }

    /// The addresses that have an entry.
    fn with_entries(&self) -> Vec<IpAddr> {
        let open = self.guarded.iter().filter(|(_, guarded)| guarded.until().is_some());
        open.map(|(addr, _)| *addr).collect()
    }

    /// Sends the whole table. If an interface disappears meanwhile, tries again without it.
    fn replace(&mut self, all: &[IpAddr]) -> Result<(), FenceError> {
        let mut attempt = 1;
        loop {
            self.devices = self.wanted_devices();
            let mut batch = self.begin(None);
            table::remove(&mut batch, &mut self.socket);
            self.add_whole_table(&mut batch, all, clock::now());
            match self.socket.commit(batch) {
                // An interface disappeared after we had looked.
                Err(Refusal { errno: Errno::NOENT | Errno::NODEV, .. }) if attempt < MAX_ATTEMPTS => {
                    attempt += 1
                }
                outcome => return Ok(outcome?),
            }
        }
    }

    fn add_whole_table(&self, batch: &mut Batch, all: &[IpAddr], now: Instant) {
        let loopback = self.socket.device(LOOPBACK).unwrap_or_default();
        let tables = self.features.layout.tables();
        batch.in_each_table(|batch| {
            table::create(batch);
            renewal::add_chain(batch, self.renewals.as_ref());
            tables.add_renewals_chain(batch, &loopback);
            tables.add_chains(batch, self.features, &self.host);
            for (ifindex, name) in &self.devices {
                tables.add_interface(batch, *ifindex, name);
            }
        });
        self.add_elements(batch, all, now);
        for renewal in Renewal::BOTH {
            renewal.set(batch, remaining(self.end(renewal), now), self.renewals.as_ref());
        }
        let awaited: Vec<_> = self
            .awaited
            .iter()
            .filter_map(|(addr, end)| Some((*addr, remaining(Some(*end), now)?)))
            .collect();
        elements::add_for(batch, Set::Await, &awaited);
    }
}

fn addresses(fence_entries: &[FenceEntry]) -> Vec<IpAddr> {
    fence_entries.iter().map(|entry| entry.addr).collect()
}

/// The time until `end`. `None`: there is no end, or the rest is too short to be sent.
fn remaining(end: Option<Instant>, now: Instant) -> Option<Duration> {
    Some(end?.since(now)).filter(|remaining| *remaining >= MAX_JIFFY)
}

/// Repeats `send` until one call is quick enough for the time that it was given.
fn send_in_time(
    clock: impl Fn() -> Instant,
    mut send: impl FnMut(Instant) -> Result<(), FenceError>,
) -> Result<(), FenceError> {
    let mut took = Duration::ZERO;
    for _ in 0..MAX_ATTEMPTS {
        let now = clock();
        send(now)?;
        took = clock().since(now);
        if took <= MAX_SEND_TIME {
            return Ok(());
        }
    }
    Err(FenceError::Late { took })
}

/// The generation after this one. The kernel skips 0, which means "any".
fn next(generation: u32) -> u32 {
    generation.wrapping_add(1).max(1)
}

/// Those of these interfaces that exist, with their names.
pub(super) fn present(socket: &Socket, ifindexes: impl Iterator<Item = u32>) -> BTreeMap<u32, String> {
    let distinct: BTreeSet<u32> = ifindexes.collect();
    distinct.into_iter().filter_map(|ifindex| Some((ifindex, socket.device(ifindex)?))).collect()
}

pub(super) fn socket() -> Result<Socket, FenceError> {
    Socket::open().map_err(|error| {
        let errno = Errno::from_io_error(&error).unwrap_or(Errno::IO);
        Refusal { errno, step: "open a netfilter socket", text: None }.into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// Calls [`send_in_time`] with a clock that advances by the next of `durations` with each attempt. Returns its
    /// result and the number of attempts.
    fn send_attempts(durations: &[u64]) -> (Result<(), FenceError>, usize) {
        let (now, sent) = (Cell::new(Instant::from_micros(0)), Cell::new(0));
        let outcome = send_in_time(
            || now.get(),
            |at| {
                assert_eq!(at, now.get(), "each attempt gets the present time");
                now.set(now.get() + Duration::from_millis(durations[sent.get()]));
                sent.set(sent.get() + 1);
                Ok(())
            },
        );
        (outcome, sent.get())
    }

    #[test]
    fn slow_renewal_is_sent_again_with_the_remaining_time() {
        assert!(matches!(send_attempts(&[5]), (Ok(()), 1)));
        assert!(matches!(send_attempts(&[6, 5000, 1]), (Ok(()), 3)));
        let (outcome, sent) = send_attempts(&[6, 6, 7]);
        assert!(matches!(outcome, Err(FenceError::Late { took }) if took.as_millis() == 7));
        assert_eq!(sent, 3);
    }

    #[test]
    fn next_generation_skips_zero() {
        assert_eq!(next(7), 8);
        assert_eq!(next(u32::MAX), 1);
    }
}
