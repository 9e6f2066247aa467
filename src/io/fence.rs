//! The fence: nftables rules by which the kernel stops serving a VIP when its lease expires, even if this daemon was
//! killed, stopped or hangs. The lifetimes of addresses (see [`super::netlink`]) also do that, but only in whole
//! seconds.
//!
//! One nftables set has an *entry* for each address that may be served. Entries time out by themselves, to a jiffy. A
//! second set has the *guarded* addresses, which need an entry. Packets to and from a guarded address without an entry
//! are dropped. [`table`] shows the rules.
//!
//! The table belongs to the nftables family netdev, for three reasons:
//! - One set works for ARP and IP, and changes in one transaction.
//! - Its egress hook also sees the frames of packet sockets, so the fence blocks late announcements of the daemon
//!   itself.
//! - A table of the family arp would not block clients that have the address in their ARP cache.
//!
//! This needs Linux 5.16. The daemon needs 5.18 anyway, to mark addresses as its own.
//!
//! The table has no owner flag, because it must outlive this process. So any program can change or remove it. Each
//! renewal notices that: it names the ruleset's generation, which the kernel compares. If anything has changed, the
//! daemon checks the table, and rebuilds it if necessary. It also does that at once when the kernel reports that a table
//! was deleted, because this host may only finish connections of an address, and must not answer for it.
//!
//! Limits of the fence:
//! - It only covers the VIPs' own interfaces and those passed to [`Fence::set_extra_interfaces`].
//! - nftables counts the kernel's ticks. They stand still while the host is suspended, and can be late on a virtual
//!   machine that gets too little processor time.
//! - Root can remove it.

mod elements;
mod error;
pub mod forwarding;
pub mod no_accept;
mod plain;
mod renewal;
mod rules;
mod socket;
pub mod source_mac;
mod table;
mod wire;

pub use error::FenceError;
pub use socket::EventSocket;

use super::clock;
use super::netlink::LOOPBACK;
use super::sockets::Ports;
use crate::engine::time::Instant;
use renewal::{Renewal, Renewals};
use rustix::io::Errno;
use socket::{Refusal, Socket};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::time::Duration;
use table::{Fingerprint, Set};
use wire::Batch;

/// How long an address stays guarded after its last renewal. By then, the kernel has long removed the address, whose
/// lifetime is some seconds. Afterwards, an operator can add the address by hand and use it.
const GUARD_TTL: Duration = Duration::from_secs(30);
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
/// An entry is gone for certain this long after its end, even if the kernel's ticks are late.
const EXPIRY_MARGIN: Duration = Duration::from_secs(1);
/// How often something is tried again that took too long or was disturbed by another program.
const MAX_ATTEMPTS: u32 = 3;
/// Maximum number of addresses in one transaction, which takes up to 2 ms.
const MAX_ADDRESSES_PER_TRANSACTION: usize = 48;
/// The same after such a transaction has taken too long.
const ADDRESSES_ON_SLOW_HOST: usize = 8;
/// Maximum number of guarded addresses: those of the largest configuration, and of as many virtual routers.
const MAX_GUARDED: usize = 4096;

/// An address that may be served until a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FenceEntry {
    pub ifindex: u32,
    pub addr: IpAddr,
    /// The kernel drops the address's packets from this time on, or up to two jiffies earlier (8 ms if HZ is 250). With the common end,
    /// it can be earlier by a tenth of the remaining time, or a little more.
    pub until: Instant,
}

/// The result of [`Fence::open`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Opened {
    /// Another program had removed or changed the table, so it was rebuilt. In between, it may not have blocked
    /// anything.
    pub repaired: bool,
    /// Addresses without an entry, because their time is over or their interface is gone.
    pub closed: Vec<IpAddr>,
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
    /// Addresses that may pass until the common end, which is renewed for all of them at once.
    with_common_end: HashSet<IpAddr>,
    /// `None`: there is no common end, so only their own entries let these addresses pass.
    common_end: Option<Instant>,
    /// Addresses whose connections this host only finishes.
    finishing: HashSet<IpAddr>,
    /// Until when it may do that. `None`: it may not.
    finish_end: Option<Instant>,
    /// Addresses of which another host may finish connections that this one does not know yet, and until when it waits for
    /// the list of them.
    awaited: HashMap<IpAddr, Instant>,
    /// Ports that pass without an entry, because this host is their real server.
    balanced: Ports,
    /// Extends the common end without a transaction. `None`: not possible here.
    renewals: Option<Renewals>,
    /// Interfaces that the fence also covers while an address is guarded, besides the addresses' own.
    extra_interfaces: BTreeSet<u32>,
    /// Index and name of the interfaces that have chains.
    devices: BTreeMap<u32, String>,
    /// The kernel can check in a netdev chain whether an address belongs to this host.
    can_match_local: bool,
    /// The ruleset's generation after our last transaction. `None`: another program has changed the ruleset since.
    generation: Option<u32>,
    /// Another program may have changed the sets, so the next renewal must send all addresses that pass or finish connections.
    must_refill: bool,
    /// The table as it was after it was built.
    built_table: Fingerprint,
}

/// What the table must contain for a guarded address.
#[derive(Debug, Clone, Copy)]
struct Guarded {
    ifindex: u32,
    /// When the address's entry ends. `None`: it has no entry.
    until: Option<Instant>,
    /// The latest end that the kernel may know for its own entry. The common end cannot shorten that.
    sent_until: Option<Instant>,
    /// When the kernel was last told to guard this address for [`GUARD_TTL`].
    guard_sent_at: Option<Instant>,
    /// When the daemon last opened, closed or guarded this address.
    requested_at: Instant,
    /// What the kernel has confirmed last.
    listed: Listed,
}

/// The sets in which a guarded address may be. It need not be removed from the others, which is most of the work when many VIPs move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Listed {
    /// In none that lets packets pass.
    Blocked,
    /// Not in [`Set::Finish`]. With the time after which it is not in [`Set::Lease`] either, on a clock that stands still while the host is
    /// suspended, as the kernel's timeouts do.
    Served(std::time::Instant),
    /// In [`Set::Finish`], and not in [`Set::Lease`]. It may still be in [`Set::Kept`].
    Finishing,
    Anywhere,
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
        let mut fence = Fence {
            socket: socket()?,
            renewals: Renewals::open(leases).ok(),
            guarded: HashMap::new(),
            with_common_end: HashSet::new(),
            common_end: None,
            finishing: HashSet::new(),
            finish_end: None,
            awaited: HashMap::new(),
            balanced: Ports::default(),
            extra_interfaces: BTreeSet::new(),
            devices: BTreeMap::new(),
            can_match_local: false,
            generation: None,
            must_refill: false,
            built_table: Fingerprint::new(),
        };
        fence.can_match_local = fence.test_local_match();
        fence.record_entries(keep)?;
        fence.build()?;
        Ok(fence)
    }

    /// Adds entries for these addresses, or extends them. That also undoes [`Fence::finish`]. On an error, no entry ends later than its lease.
    pub fn open(&mut self, fence_entries: &[FenceEntry]) -> Result<Opened, FenceError> {
        let has_chains = self.record_entries(fence_entries)?;
        let addrs: Vec<IpAddr> = fence_entries.iter().map(|entry| entry.addr).collect();
        addrs.iter().for_each(|addr| _ = self.finishing.remove(addr));
        let now = clock::now();
        let is_intact =
            has_chains && (self.renew_with_common_end(&addrs, now)? || self.write_and_check(&addrs)?);
        if !is_intact {
            self.build()?;
        }
        let now = clock::now();
        let closed = addrs.into_iter().filter(|addr| !self.is_open(*addr, now)).collect();
        Ok(Opened { repaired: has_chains && !is_intact, closed })
    }

    /// If these addresses and those with the common end can all end at about the same time, lets all of them have the
    /// common end. Returns true if it was extended without a transaction, so that nothing is left to do.
    fn renew_with_common_end(&mut self, addrs: &[IpAddr], now: Instant) -> Result<bool, FenceError> {
        let end = self.possible_common_end(addrs, now);
        if let Some(end) = end.filter(|_| self.have_common_end(addrs, now))
            && self.extend_common_end(end)?
        {
            return Ok(true);
        }
        // The new addresses need a transaction. They can only have the common end if it is not later than their own.
        let together = end.is_some_and(|end| self.common_end.is_none_or(|common_end| common_end <= end));
        for addr in addrs {
            if together {
                self.with_common_end.insert(*addr)
            } else {
                self.with_common_end.remove(addr)
            };
        }
        // Many addresses then need no entries of their own, which saves half of the kernel's work.
        let are_many = addrs.len() > MAX_ADDRESSES_PER_TRANSACTION;
        if let Some(end) = end.filter(|_| together && are_many && end != self.common_end) {
            // If this fails, each address gets its own entry.
            let _ = self.extend_common_end(end);
        }
        Ok(false)
    }

    /// Like [`Fence::open`], but without a transaction, as [`Fence::try_keep`]. If this returns false, call [`Fence::open`].
    pub fn try_open(&mut self, fence_entries: &[FenceEntry]) -> bool {
        let addrs: Vec<IpAddr> = fence_entries.iter().map(|entry| entry.addr).collect();
        // In a takeover, the fence's thread would have to record the entries a second time.
        if !addrs.iter().all(|addr| self.with_common_end.contains(addr)) {
            return false;
        }
        let now = clock::now();
        if !(self.record_entries(fence_entries).unwrap_or(false) && self.have_common_end(&addrs, now)) {
            return false;
        }
        match self.possible_common_end(&addrs, now) {
            // Only the lifetime of the addresses is renewed.
            Some(end) if Some(end) == self.common_end => !self.may_be_changed(),
            Some(end) => self.extend_common_end(end).unwrap_or(false),
            None => false,
        }
    }

    /// The earliest end of these addresses and of those with the common end. `None`: that would shorten some of them by more than a tenth.
    fn possible_common_end(&self, addrs: &[IpAddr], now: Instant) -> Option<Instant> {
        let until = |addr: &IpAddr| self.guarded.get(addr)?.until;
        let ends: Vec<Instant> = self.with_common_end.iter().chain(addrs).filter_map(until).collect();
        let (first, last) = (*ends.iter().min()?, *ends.iter().max()?);
        (first.since(now) * 10 >= last.since(now) * 9).then_some(first)
    }

    /// Whether all these addresses have the common end, keep it for long enough without a transaction, and have no own entry that lasts
    /// longer than their lease (S8).
    fn have_common_end(&self, addrs: &[IpAddr], now: Instant) -> bool {
        let suffices = |addr: &IpAddr| {
            self.with_common_end.contains(addr)
                && self.has_recent_guard(addr, now)
                && self.guarded.get(addr).is_some_and(|guarded| guarded.sent_until <= guarded.until)
        };
        addrs.iter().all(suffices)
    }

    /// False: the kernel must be told again to guard the address.
    fn has_recent_guard(&self, addr: &IpAddr, now: Instant) -> bool {
        // The guard must last longer than the address. A served address is only renewed every 10 s, and then lives for 12 s. For a
        // finishing address, these times are 5 s and 3 s. So its guard may be older, and a handover need not renew it.
        let max_age = if self.finishing.contains(addr) { GUARD_TTL * 2 / 3 } else { GUARD_TTL / 3 };
        let sent_at = self.guarded.get(addr).and_then(|guarded| guarded.guard_sent_at);
        sent_at.is_some_and(|at| now.since(at) < max_age)
    }

    /// Extends all entries that are open now, at the cost of one. On an error, they end as before. Returns true if
    /// another program had changed or removed the table, so that it was rebuilt.
    pub fn keep(&mut self, until: Instant) -> Result<bool, FenceError> {
        let new = self.without_common_end();
        self.forget_listing(&new);
        self.with_common_end.extend(&new);
        if new.is_empty() && self.extend_common_end(until)? && !self.must_refill {
            return Ok(false);
        }
        self.common_end = Some(until);
        let outcome = send_in_time(clock::now, |_| self.send_common_end(&new));
        match outcome {
            Ok(()) if self.generation.is_some() && !self.must_refill => Ok(false),
            // The table may exist with empty sets.
            Ok(()) if self.is_intact()? => {
                let addrs: Vec<_> = self.with_common_end.iter().chain(&self.finishing).copied().collect();
                self.must_refill = false;
                self.write(&addrs).map(|()| false)
            }
            Ok(()) | Err(FenceError::Refused { .. }) => self.build().map(|()| true),
            Err(late) => {
                self.common_end = None;
                self.send_common_end(&[]).and(Err(late))
            }
        }
    }

    /// Like [`Fence::keep`], but without a transaction, which could wait for another program. Only an end that would be too late is
    /// removed by one. If this returns false, call [`Fence::keep`].
    pub fn try_keep(&mut self, until: Instant) -> bool {
        self.without_common_end().is_empty()
            && self.extend_common_end(until).unwrap_or(false)
            && !self.must_refill
    }

    /// The addresses that only pass because of their own entries.
    fn without_common_end(&self) -> Vec<IpAddr> {
        let now = clock::now();
        let open = self.guarded.iter().filter(|(_, guarded)| guarded.until.is_some_and(|until| until > now));
        open.map(|(addr, _)| *addr).filter(|addr| !self.with_common_end.contains(addr)).collect()
    }

    /// Extends the common end without a transaction. Returns false if that is not possible, or if another program has
    /// changed the ruleset. In the latter case, the end may be extended, but the table must be checked.
    fn extend_common_end(&mut self, until: Instant) -> Result<bool, FenceError> {
        let is_known = Some(self.socket.generation()?) == self.generation;
        match self.send_renewal(Renewal::Common, until) {
            Err(late) => {
                self.common_end = None;
                self.send_common_end(&[]).and(Err(late))
            }
            Ok(is_extended) => {
                if is_extended {
                    self.common_end = Some(until);
                    self.with_common_end.iter().for_each(|addr| {
                        self.guarded.entry(*addr).and_modify(|guarded| guarded.until = Some(until));
                    });
                }
                Ok(is_extended && is_known)
            }
        }
    }

    /// Restarts a timeout without a transaction. Returns false if that is not possible.
    fn send_renewal(&self, renewal: Renewal, until: Instant) -> Result<bool, FenceError> {
        let Some(renewals) = &self.renewals else { return Ok(false) };
        let began = clock::now();
        let (mut is_extended, mut was_extended) = (true, false);
        send_in_time(clock::now, |now| {
            let rule = renewals.rule_for(until.since(now));
            is_extended = rule.is_some_and(|number| renewals.send(renewal, number));
            was_extended |= is_extended;
            Ok(())
        })?;
        match was_extended && !is_extended {
            // An extension took so long that the rest is too short for another one.
            true => Err(FenceError::Late { took: clock::now().since(began) }),
            false => Ok(is_extended),
        }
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
            self.can_match_local || present.contains(&entry.addr) || self.finishing.contains(&entry.addr)
        });
        if fence_entries.is_empty() {
            return Ok(());
        }
        let has_chains = self.record_entries(&fence_entries)?;
        let mut addrs: Vec<IpAddr> = fence_entries.iter().map(|entry| entry.addr).collect();
        self.record_closed(&addrs);
        if Some(self.socket.generation()?) == self.generation {
            let now = clock::now();
            let is_closed = |guarded: &Guarded| matches!(guarded.listed, Listed::Blocked | Listed::Finishing);
            addrs.retain(|addr| {
                !(self.guarded.get(addr).is_some_and(is_closed) && self.has_recent_guard(addr, now))
            });
        }
        if has_chains && self.write_and_check(&addrs)? { Ok(()) } else { self.build() }
    }

    /// Builds the table again if another program has changed or removed it. Returns true if it had.
    pub fn repair(&mut self) -> Result<bool, FenceError> {
        self.generation = None;
        let is_intact = self.guarded.is_empty() || self.is_intact()?;
        if !is_intact {
            // The table for forwarded packets is probably gone too. It returns with the next report of the node that finishes
            // the connections.
            let end = clock::now() + AWAIT_TTL * 2;
            let open = self.guarded.iter().filter(|(_, guarded)| guarded.until.is_some());
            self.awaited.extend(open.map(|(addr, _)| (*addr, end)));
            self.build()?;
        }
        Ok(!is_intact)
    }

    /// Whether another program may have changed the ruleset since the last transaction.
    pub fn may_be_changed(&mut self) -> bool {
        self.socket.generation().map_or(true, |generation| Some(generation) != self.generation)
    }

    /// From the next renewal on, the fence also covers these interfaces, because packets for a VIP can arrive there as
    /// well.
    pub fn set_extra_interfaces(&mut self, interfaces: BTreeSet<u32>) {
        self.extra_interfaces = interfaces;
    }

    /// Lets these ports pass without an entry, because this host is their real server. It still answers neither ARP requests nor neighbor
    /// solicitations for their addresses.
    pub fn set_balanced(&mut self, ports: Ports) -> Result<(), FenceError> {
        self.balanced = ports;
        self.build()
    }

    fn test_local_match(&mut self) -> bool {
        let Some(loopback) = self.socket.device(LOOPBACK) else { return false };
        let mut batch = self.socket.batch(None);
        table::test_local_match(&mut batch, &loopback);
        self.socket.commit(batch).is_ok()
    }

    /// Removes the entries of these addresses at once. They stay guarded, so all their packets are dropped. This is the
    /// first step when a VIP is released.
    pub fn close(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        self.record_closed(addrs);
        addrs.iter().for_each(|addr| _ = self.finishing.remove(addr));
        if self.write_and_check(addrs)? { Ok(()) } else { self.build() }
    }

    /// Removes the entries of these addresses, but lets their existing connections continue until the earliest of the given
    /// times.
    pub fn finish(&mut self, fence_entries: &[FenceEntry]) -> Result<(), FenceError> {
        let has_chains = self.record_entries(fence_entries)?;
        let addrs: Vec<IpAddr> = fence_entries.iter().map(|entry| entry.addr).collect();
        self.record_closed(&addrs);
        self.finishing.extend(&addrs);
        self.finish_end = fence_entries.iter().map(|entry| entry.until).min();
        if has_chains && self.write_and_check(&addrs)? { Ok(()) } else { self.build() }
    }

    /// Lets the connections of all addresses that were passed to [`Fence::finish`] continue until then.
    pub fn extend_finish(&mut self, until: Instant) -> Result<(), FenceError> {
        if self.finishing.is_empty() {
            return Ok(());
        }
        self.finish_end = Some(until);
        let outcome = self.send_renewal(Renewal::Finish, until);
        match outcome {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(_) => self.finish_end = None,
        }
        // Without the fence, this host would answer ARP requests for these addresses.
        match send_in_time(clock::now, |_| self.send_finish_end()) {
            Ok(()) => outcome.map(drop),
            Err(late @ FenceError::Late { .. }) => {
                self.finish_end = None;
                self.send_finish_end().and(Err(late))
            }
            Err(_) => self.build(),
        }
    }

    fn send_finish_end(&mut self) -> Result<(), FenceError> {
        Ok(self.commit(|fence, batch, now| fence.put_finishing(batch, &[], &[], now))?)
    }

    /// Replaces `removed` by those of `addrs` whose connections this host finishes, and sets the end for all of them.
    fn put_finishing(&self, batch: &mut Batch, removed: &[IpAddr], addrs: &[IpAddr], now: Instant) {
        let added: Vec<_> = addrs.iter().copied().filter(|addr| self.finishing.contains(addr)).collect();
        elements::remove(batch, Set::Finish, removed);
        elements::add(batch, Set::Finish, &added);
        if !self.finishing.is_empty() {
            elements::set_end(batch, &[rules::FINISH_KEY], self.finish_remaining(now));
        }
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
        let outcome = self.commit(|_, batch, _| {
            elements::remove(batch, Set::Await, &listed);
            elements::add_for(batch, Set::Await, &awaited);
        });
        match outcome {
            // There is no table. `open` builds it.
            Err(Refusal { errno: Errno::NOENT, .. }) => Ok(()),
            other => Ok(other?),
        }
    }

    /// These addresses are no longer on this host. If possible, they stay guarded, in case another program adds them.
    pub fn release(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        if self.can_match_local { Ok(()) } else { self.forget(addrs) }
    }

    /// These addresses are no longer on this host, and need not be guarded any more.
    pub fn forget(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let known: Vec<_> =
            addrs.iter().copied().filter(|addr| self.guarded.remove(addr).is_some()).collect();
        for addr in &known {
            self.with_common_end.remove(addr);
            self.finishing.remove(addr);
        }
        let gone = self.commit(|_, batch, _| {
            for set in [Set::Lease, Set::Guard, Set::Quiet, Set::Kept, Set::Finish] {
                elements::remove(batch, set, &known);
            }
        });
        match gone {
            // There is no table. The next renewal builds it.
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
        let mut batch = self.socket.batch(None);
        table::remove(&mut batch);
        Ok(self.socket.commit(batch)?)
    }

    /// Records what the table must contain for these addresses. Returns false if an interface has no chains yet, or was
    /// renamed.
    fn record_entries(&mut self, fence_entries: &[FenceEntry]) -> Result<bool, FenceError> {
        let now = clock::now();
        self.forget_expired(now);
        let new = fence_entries.iter().filter(|entry| !self.guarded.contains_key(&entry.addr)).count();
        if self.guarded.len() + new > MAX_GUARDED {
            return Err(FenceError::TooMany(self.guarded.len() + new));
        }
        let wanted =
            fence_entries.iter().map(|entry| entry.ifindex).chain(self.extra_interfaces.iter().copied());
        let devices = present(&self.socket, wanted);
        for FenceEntry { ifindex, addr, until } in fence_entries.iter().copied() {
            let until = devices.contains_key(&ifindex).then_some(until);
            let new = Guarded {
                ifindex,
                until,
                sent_until: None,
                guard_sent_at: None,
                requested_at: now,
                listed: Listed::Anywhere,
            };
            let update =
                |old: &mut Guarded| (old.ifindex, old.until, old.requested_at) = (ifindex, until, now);
            self.guarded.entry(addr).and_modify(update).or_insert(new);
        }
        Ok(devices.iter().all(|(ifindex, name)| self.devices.get(ifindex) == Some(name)))
    }

    /// Forgets addresses that nobody has guarded for [`GUARD_TTL`]. They are no longer VIPs, so an operator may use
    /// them.
    fn forget_expired(&mut self, now: Instant) {
        let is_expired =
            |guarded: &Guarded| guarded.until.is_none() && now.since(guarded.requested_at) >= GUARD_TTL;
        for (addr, _) in self.guarded.extract_if(|_, guarded| is_expired(guarded)) {
            self.with_common_end.remove(&addr);
            self.finishing.remove(&addr);
        }
    }

    /// Records that these addresses have no entry.
    fn record_closed(&mut self, addrs: &[IpAddr]) {
        let now = clock::now();
        for addr in addrs {
            self.with_common_end.remove(addr);
            if let Some(guarded) = self.guarded.get_mut(addr) {
                (guarded.until, guarded.requested_at) = (None, now);
            }
        }
    }

    /// The time for which this host may finish connections. `None`: it is over, or the rest is too short to be sent.
    fn finish_remaining(&self, now: Instant) -> Option<Duration> {
        Some(self.finish_end?.since(now)).filter(|remaining| *remaining >= MAX_JIFFY)
    }

    /// The remaining time of the address's own entry. `None`: it has none, or the rest is too short to be sent.
    fn remaining(&self, addr: IpAddr, now: Instant) -> Option<Duration> {
        let remaining = self.guarded.get(&addr)?.until?.since(now);
        (remaining >= MAX_JIFFY).then_some(remaining)
    }

    /// False: the address must not pass, or the common end lets it pass for as long as it may.
    fn needs_own_entry(&self, addr: IpAddr) -> bool {
        let common_end = self.common_end.filter(|_| self.with_common_end.contains(&addr));
        self.guarded.get(&addr).is_some_and(|guarded| guarded.until > common_end)
    }

    /// The time until the common end. `None`: it is over, or the rest is too short to be sent.
    fn common_remaining(&self, now: Instant) -> Option<Duration> {
        Some(self.common_end?.since(now)).filter(|remaining| *remaining >= MAX_JIFFY)
    }

    fn is_open(&self, addr: IpAddr, now: Instant) -> bool {
        self.remaining(addr, now).is_some()
            || (self.with_common_end.contains(&addr) && self.common_remaining(now).is_some())
    }

    /// Sends the common end, and `new` addresses that have it.
    fn send_common_end(&mut self, new: &[IpAddr]) -> Result<(), FenceError> {
        Ok(self.commit(|fence, batch, now| {
            elements::add(batch, Set::Kept, new);
            elements::set_end(batch, &rules::ETHERTYPES, fence.common_remaining(now));
        })?)
    }

    /// Sends the entries of these addresses. Returns false if the table is missing or was changed.
    fn write_and_check(&mut self, addrs: &[IpAddr]) -> Result<bool, FenceError> {
        match self.write(addrs) {
            Ok(()) => self.is_intact(),
            Err(FenceError::Refused { .. }) => Ok(false),
            Err(other) => Err(other),
        }
    }

    /// Sends the entries of these addresses, in transactions that are small enough to be quick. If one fails, the
    /// others are still sent.
    fn write(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        self.write_in_parts(addrs, MAX_ADDRESSES_PER_TRANSACTION)
    }

    fn write_in_parts(&mut self, addrs: &[IpAddr], size: usize) -> Result<(), FenceError> {
        let mut outcome = Ok(());
        for part in addrs.chunks(size) {
            let next = self.write_part(part);
            outcome = outcome.and(next);
        }
        outcome
    }

    /// Sends the entries of these addresses in one transaction. If that takes too long every time, closes them, because
    /// they would end too late.
    fn write_part(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let known: Vec<_> = addrs.iter().copied().filter(|addr| self.guarded.contains_key(addr)).collect();
        if self.finishing.is_empty() && !known.iter().any(|addr| self.needs_own_entry(*addr)) {
            // The transaction contains no end of a lease, so it cannot be too late.
            return self.send_entries(&known, clock::now());
        }
        let outcome = send_in_time(clock::now, |now| self.send_entries(&known, now));
        if let Err(FenceError::Late { .. }) = outcome {
            if known.len() > ADDRESSES_ON_SLOW_HOST {
                // The late entries must not stay while the other parts are sent.
                self.commit(|_, batch, _| {
                    elements::remove(batch, Set::Lease, &known);
                    elements::set_end(batch, &[rules::FINISH_KEY], None);
                })?;
                return self.write_in_parts(&known, ADDRESSES_ON_SLOW_HOST);
            }
            self.record_closed(&known);
            self.finish_end = None;
            self.send_entries(&known, clock::now())?;
        }
        outcome
    }

    fn send_entries(&mut self, known: &[IpAddr], now: Instant) -> Result<(), FenceError> {
        let guards: Vec<_> = known.iter().map(|addr| (*addr, GUARD_TTL)).collect();
        let with_common_end: Vec<_> =
            known.iter().copied().filter(|addr| self.with_common_end.contains(addr)).collect();
        let those = |is_so: &dyn Fn(&Guarded) -> bool| -> Vec<IpAddr> {
            known.iter().copied().filter(|addr| self.guarded.get(addr).is_some_and(is_so)).collect()
        };
        let mut old_guards: Vec<_> =
            known.iter().copied().filter(|addr| !self.has_recent_guard(addr, now)).collect();
        if old_guards.is_empty() {
            // `commit` counts a generation for each transaction, but the kernel only for those that change something.
            old_guards.extend(known.first());
        }
        let may_lack_guard = those(&|guarded| guarded.listed == Listed::Anywhere);
        let needs_guard = |addr: &IpAddr| old_guards.contains(addr) || may_lack_guard.contains(addr);
        let new_guards: Vec<_> = guards.iter().copied().filter(|(addr, _)| needs_guard(addr)).collect();
        let mut may_pass = those(&|guarded| guarded.listed != Listed::Blocked);
        may_pass.retain(|addr| !self.finishing.contains(addr));
        let began = std::time::Instant::now();
        let may_have_entry = those(&|guarded| match guarded.listed {
            Listed::Served(entry_gone_at) => began < entry_gone_at,
            listed => listed == Listed::Anywhere,
        });
        let may_finish = those(&|guarded| matches!(guarded.listed, Listed::Finishing | Listed::Anywhere));
        self.forget_listing(known);
        self.commit(|fence, batch, now| {
            let remaining = |addr: &IpAddr| Some((*addr, fence.remaining(*addr, now)?));
            let open: Vec<_> =
                known.iter().filter(|addr| fence.needs_own_entry(**addr)).filter_map(remaining).collect();
            // Another program may have added addresses to the sets.
            let (new_guards, [old_guards, may_pass, may_have_entry, may_finish]) = match fence.generation {
                Some(_) => (&new_guards, [&old_guards[..], &may_pass, &may_have_entry, &may_finish]),
                None => (&guards, [known; 4]),
            };
            elements::remove(batch, Set::Kept, may_pass);
            elements::add(batch, Set::Kept, &with_common_end);
            elements::remove(batch, Set::Guard, old_guards);
            elements::add_for(batch, Set::Guard, new_guards);
            elements::remove(batch, Set::Lease, may_have_entry);
            elements::add_for(batch, Set::Lease, &open);
            fence.put_finishing(batch, may_finish, known, now);
        })?;
        let committed_at = std::time::Instant::now();
        for addr in known {
            let has_own_entry = self.needs_own_entry(*addr);
            let Some(guarded) = self.guarded.get_mut(addr) else { continue };
            if old_guards.contains(addr) {
                guarded.guard_sent_at = Some(now);
            }
            guarded.sent_until = guarded.until;
            let passes = guarded.until.is_some() || self.with_common_end.contains(addr);
            guarded.listed = match (passes, has_own_entry) {
                (false, _) if self.finishing.contains(addr) => Listed::Finishing,
                (false, _) => Listed::Blocked,
                (true, false) => Listed::Served(committed_at),
                (true, true) => {
                    let remaining = guarded.until.map_or(Duration::ZERO, |until| until.since(now));
                    Listed::Served(committed_at + remaining + EXPIRY_MARGIN)
                }
            };
        }
        Ok(())
    }

    /// Call this before a transaction that may add these addresses to a set. It can take effect although its answer is lost.
    fn forget_listing(&mut self, addrs: &[IpAddr]) {
        for addr in addrs {
            let Some(guarded) = self.guarded.get_mut(addr) else { continue };
            (guarded.listed, guarded.sent_until) = (Listed::Anywhere, guarded.sent_until.max(guarded.until));
        }
    }

    /// Makes a transaction, on the condition that nobody has changed the ruleset. If somebody has, repeats it without
    /// that condition: a renewal does not wait until [`Fence::is_intact`] has checked the table. `fill` gets the time
    /// of each attempt, because the last one may have waited for a lock.
    fn commit(&mut self, fill: impl Fn(&Fence, &mut Batch, Instant)) -> Result<(), Refusal> {
        for generation in [self.generation, None] {
            let mut batch = self.socket.batch(generation);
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
        if self.generation.is_some() {
            return Ok(true);
        }
        // The fingerprint does not show whether the other program has changed the sets.
        self.guarded.values_mut().for_each(|guarded| guarded.listed = Listed::Anywhere);
        self.must_refill = true;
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
        (self.generation, self.built_table) = (None, Fingerprint::new());
        self.forget_expired(clock::now());
        let all: Vec<_> = self.guarded.keys().copied().collect();
        self.forget_listing(&all);
        let before = self.socket.generation()?;
        self.replace()?;
        let fingerprint = table::fingerprint(&mut self.socket)?;
        // If the generation rose by more than one, another program may have changed the table before it was read.
        if self.socket.generation()? == next(before) {
            self.generation = Some(next(before));
            self.built_table = fingerprint.unwrap_or_default();
        }
        // Building took some time, so the entries and the common end would be too late. Send them again.
        if self.common_end.is_some() && send_in_time(clock::now, |_| self.send_common_end(&[])).is_err() {
            self.common_end = None;
            self.send_common_end(&[])?;
        }
        self.must_refill = false;
        self.write(&all)
    }

    /// Sends the whole table. If an interface disappears meanwhile, tries again without it.
    fn replace(&mut self) -> Result<(), FenceError> {
        let mut attempt = 1;
        loop {
            let own = self.guarded.values().map(|guarded| guarded.ifindex);
            let extra_interfaces = self.extra_interfaces.iter().copied().filter(|_| !self.guarded.is_empty());
            self.devices = present(&self.socket, own.chain(extra_interfaces));
            let batch = self.whole_table_batch(clock::now());
            match self.socket.commit(batch) {
                // An interface disappeared after we had looked.
                Err(Refusal { errno: Errno::NOENT | Errno::NODEV, .. }) if attempt < MAX_ATTEMPTS => {
                    attempt += 1
                }
                outcome => return Ok(outcome?),
            }
        }
    }

    /// The transaction that creates the whole table.
    fn whole_table_batch(&self, now: Instant) -> Batch {
        let mut batch = self.socket.batch(None);
        if self.devices.is_empty()
            && let Some(loopback) = self.socket.device(LOOPBACK)
        {
            table::test_hooks(&mut batch, &loopback);
        }
        table::remove(&mut batch);
        let timeouts = self.renewals.iter().flat_map(Renewals::timeouts);
        table::make(
            &mut batch,
            timeouts,
            self.socket.device(LOOPBACK).as_deref(),
            self.can_match_local,
            &self.balanced,
        );
        for (ifindex, name) in &self.devices {
            table::hook(&mut batch, *ifindex, name);
        }
        let guards: Vec<_> = self.guarded.keys().map(|addr| (*addr, GUARD_TTL)).collect();
        let open: Vec<_> =
            self.guarded.keys().filter_map(|addr| Some((*addr, self.remaining(*addr, now)?))).collect();
        let with_common_end: Vec<_> = self.with_common_end.iter().copied().collect();
        elements::add_for(&mut batch, Set::Guard, &guards);
        elements::add(&mut batch, Set::Kept, &with_common_end);
        elements::set_end(&mut batch, &rules::ETHERTYPES, self.common_remaining(now));
        elements::add_for(&mut batch, Set::Lease, &open);
        let all: Vec<_> = self.guarded.keys().copied().collect();
        self.put_finishing(&mut batch, &[], &all, now);
        let awaited = self.awaited.iter().map(|(addr, end)| (*addr, end.since(now)));
        let awaited: Vec<_> = awaited.filter(|(_, remaining)| *remaining >= MAX_JIFFY).collect();
        elements::add_for(&mut batch, Set::Await, &awaited);
        batch
    }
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
fn present(socket: &Socket, ifindexes: impl Iterator<Item = u32>) -> BTreeMap<u32, String> {
    let distinct: BTreeSet<u32> = ifindexes.collect();
    distinct.into_iter().filter_map(|ifindex| Some((ifindex, socket.device(ifindex)?))).collect()
}

fn socket() -> Result<Socket, FenceError> {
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
