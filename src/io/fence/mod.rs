//! The fence: nftables rules by which the kernel stops serving a VIP when its lease expires, even if this daemon was
//! killed, stopped or hangs. The lifetimes of addresses (see [`crate::io::sys::netlink`]) also do that, but only in whole
//! seconds.
//!
//! Each address that may be served has an *entry*, which times out by itself, to a jiffy. Entries that end at
//! about the same time share the *common end*, which is renewed for all of them at once. Packets to and from
//! a *guarded* address without an entry are dropped. `chains` shows the rules.
//!
//! Each command first records in `Wanted` what the table must contain. Then the `Writer` replaces all elements of the
//! addresses that have changed, whatever the sets had before.
//!
//! The table has no owner flag, because it must outlive this process. So any program can change or remove it. Each
//! renewal notices that: it names the ruleset's generation, which the kernel compares. If anything has changed, the
//! daemon checks the table, and rebuilds it if necessary. Its [`thread`] also polls the generation, because a host
//! without renewals may have an address for which it must not answer.
//!
//! Limits of the fence:
//! - If its [`Layout`] names interfaces, it only covers the VIPs' own and those passed to [`Fence::set_extra_interfaces`].
//! - nftables counts the kernel's ticks. They stand still while the host is suspended, and can be late on a virtual
//!   machine that gets too little processor time.
//! - Once the address is removed, it only stops a container's answers after NAT if they leave by the VIP's interface. For a VIP
//!   on `lo`, that is the interface of the node's own address.
//! - Root can remove it.

mod chains;
pub(super) mod elements;
mod error;
mod extras;
pub(super) mod http3;
pub(super) mod layout;
mod left_open;
pub mod others;
pub(super) mod packet_copies;
pub(super) mod plain;
mod relief;
mod renewal;
pub(super) mod rules;
mod ruleset;
pub(super) mod saved;
pub(super) mod socket;
pub(super) mod table;
pub mod thread;
mod trial;
mod wanted;
pub(super) mod wire;
mod writer;

pub use error::FenceError;
pub use extras::missing_features;
pub use layout::Layout;
pub(crate) use layout::accepts_missing_interfaces;

use crate::engine::time::Instant;
use crate::io::sys::clock;
use crate::io::sys::netlink::LOOPBACK;
use crate::io::sys::sockets::Ports;
use extras::Extras;
use haclusterd_proto::MacAddr;
use http3::Http3Table;
use layout::Features;
use packet_copies::Copier;
use renewal::Renewal;
use rustix::io::Errno;
use socket::{Refusal, Socket};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use table::Set;
use wanted::{Access, Request, Wanted};
use wire::Batch;
use writer::Writer;

/// How long an address stays guarded after its last renewal. By then, the kernel has long removed the address, whose
/// lifetime is some seconds. Afterwards, an operator can add the address by hand and use it.
const GUARD_TTL: Duration = Duration::from_secs(30);
/// The lifetime of an IPv6 address whose prefix is advertised. radvd and dnsmasq pass it on, up to their default of a day.
pub(crate) const LONG_LIFETIME: Duration = Duration::from_secs(2 * 86_400);
/// How long an address takes no new connections before it is removed, at most. The engine removes it much earlier. If
/// it does not remove it at all, the address works normally again after this time.
const QUIET_TTL: Duration = Duration::from_millis(100);
/// How long the list of connections that another host finishes may take to arrive. Each part of it starts this time
/// again. A client whose connection is on no list waits as long for its reset.
const AWAIT_TTL: Duration = Duration::from_secs(1);
/// The longest possible jiffy (HZ=100). The kernel rounds timeouts to jiffies. Before Linux 6.12, an entry whose
/// timeout was rounded to 0 stayed forever.
const MAX_JIFFY: Duration = Duration::from_millis(10);
/// Maximum number of attempts if a request takes too long or another program disturbs it.
const MAX_ATTEMPTS: u32 = 3;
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
    /// The address has a lifetime of [`LONG_LIFETIME`], which its guard must outlast.
    pub is_lasting: bool,
}

/// The fence of this host. Calls usually return within some microseconds, and after `ANSWER_TIMEOUT` if the
/// kernel's answer is lost.
///
/// If this is dropped, the table stays. Its entries then expire, and until then, another [`Fence::start`] can take them
/// over.
#[derive(Debug)]
pub struct Fence {
    wanted: Wanted,
    writer: Writer,
    copier: Copier,
    http3: Http3Table,
    /// The features with which the fence has started.
    first_features: Features,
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
            wanted: Wanted::default(),
            writer: Writer::new(socket, features, leases),
            copier: Copier::default(),
            http3: Http3Table::default(),
            first_features: features,
        };
        fence.record(keep, Request::OwnEnd)?;
        match fence.writer.build(&mut fence.wanted) {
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
        self.writer.send(&mut self.wanted, has_chains, renewal, &addresses(fence_entries))
    }

    /// Like [`Fence::open`], but without a transaction, as [`Fence::try_keep`]. If this returns false, call
    /// [`Fence::open`].
    pub fn try_open(&mut self, fence_entries: &[FenceEntry]) -> bool {
        matches!(self.record_open(fence_entries), Ok((true, Some(_))))
            && self.wanted.unsent(&addresses(fence_entries)).is_empty()
            && self.writer.try_common_end(&self.wanted)
    }

    /// Lets these addresses have the common end, unless they follow a virtual router or that would shorten a lease
    /// by more than a tenth. Returns the result of [`Fence::record`], and the end that must be sent.
    fn record_open(&mut self, fence_entries: &[FenceEntry]) -> Result<(bool, Option<Renewal>), FenceError> {
        if self.wanted.can_share_end(fence_entries, clock::now()) {
            Ok((self.record(fence_entries, Request::CommonEnd)?, Some(Renewal::Common)))
        } else {
            Ok((self.record(fence_entries, Request::OwnEnd)?, None))
        }
    }

    /// Sets the end of all entries that are open now, except those of virtual routers, with one renewal. An entry
    /// that has expired but was not closed may open again. Returns true if another program had changed or removed
    /// the table, so that it was rebuilt.
    pub fn keep(&mut self, until: Instant) -> Result<bool, FenceError> {
        let passing = self.wanted.keep(until, clock::now());
        self.writer.send(&mut self.wanted, true, Some(Renewal::Common), &passing)
    }

    /// Like [`Fence::keep`], but without a transaction, which could wait for another program. Only an end that
    /// would be too late is replaced by one. If this returns false, call [`Fence::keep`].
    pub fn try_keep(&mut self, until: Instant) -> bool {
        let passing = self.wanted.keep(until, clock::now());
        self.writer.try_common_end(&self.wanted) && self.wanted.unsent(&passing).is_empty()
    }

    /// Guards addresses that this node must not serve, for `GUARD_TTL`. If another program adds one to this host, the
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
            let is_finishing = || self.wanted.access(&entry.addr) == Access::Finishing;
            self.writer.features().match_local || present.contains(&entry.addr) || is_finishing()
        });
        if fence_entries.is_empty() {
            return Ok(());
        }
        let has_chains = self.record(&fence_entries, Request::Guard)?;
        self.writer.send(&mut self.wanted, has_chains, None, &addresses(&fence_entries)).map(drop)
    }

    /// Builds the table again if another program has changed or removed it. Returns true in that case.
    pub fn repair(&mut self) -> Result<bool, FenceError> {
        self.writer.repair(&mut self.wanted)
    }

    /// Lets the fence also cover these interfaces, because packets for a VIP can arrive there as well. It no longer covers
    /// the others: one that has become a bridge's port passes the packets of other hosts.
    pub fn set_extra_interfaces(&mut self, interfaces: BTreeSet<u32>) -> Result<(), FenceError> {
        self.wanted.extra_interfaces = interfaces;
        self.writer.update_interfaces(&mut self.wanted)
    }

    /// Names the interface of the node's own address. A container's answers from a VIP on `lo` are stopped there.
    pub fn set_own_interface(&mut self, ifindex: u32) -> Result<(), FenceError> {
        self.wanted.own_interface = Some(ifindex);
        if self.wanted.addresses().any(|addr| self.wanted.interface_of(&addr) == Some(LOOPBACK)) {
            self.writer.rebuild(&mut self.wanted)
        } else {
            Ok(())
        }
    }

    /// Names the MAC addresses of this host. Frames that a bridge passes on to others are not fenced.
    pub fn set_macs(&mut self, macs: Vec<MacAddr>) -> Result<(), FenceError> {
        self.wanted.host.macs = macs;
        if self.writer.features().layout.tables().names_macs() {
            self.writer.rebuild(&mut self.wanted)
        } else {
            Ok(())
        }
    }

    /// Lets these ports pass without an entry, because this host is their real server. It still answers neither ARP requests nor neighbor
    /// solicitations for their addresses.
    pub fn set_balanced(&mut self, ports: Ports) -> Result<(), FenceError> {
        self.wanted.host.balanced = ports;
        self.writer.rebuild(&mut self.wanted)
    }

    /// Says on which ports of the VIPs this host serves HTTP/3. While it finishes their connections, those packets pass too.
    pub fn set_http3(&mut self, ports: BTreeSet<SocketAddr>) -> Result<(), FenceError> {
        if let Err(error) = self.http3.set_ports(&mut self.writer, &ports).map_err(FenceError::from) {
            tracing::warn!("a planned move ends the connections of HTTP/3: {error}");
            return Ok(());
        }

        self.wanted.host.http3 = ports;
        self.writer.rebuild(&mut self.wanted)
    }

    /// Uses these features from now on.
    fn set_extras(&mut self, extras: Extras) -> Result<(), FenceError> {
        extras.lacks().iter().for_each(|lack| tracing::warn!("{lack}"));
        self.copier.enable(extras.copyable);
        self.writer.change_features(&mut self.wanted, extras.features)
    }

    /// Removes the tables of [`packet_copies`], before the fence is left to the next incarnation.
    fn leave(mut self) -> Result<(), FenceError> {
        if self.copier.is_empty() {
            return Ok(());
        }
        let mut batch = Batch::begin(None);
        self.copier.remove_tables(&mut batch);
        Ok(self.writer.socket().commit(batch)?)
    }

    /// Also sends the packets of each address to a previous owner, until the given time: see `packet_copies`.
    pub(crate) fn copy_packets(&mut self, pairs: &[(IpAddr, (IpAddr, Instant))]) -> Result<(), FenceError> {
        let copies = self.copier.record(pairs, clock::now());
        let addrs: Vec<_> = pairs.iter().map(|(addr, _)| *addr).collect();
        Ok(self.writer.commit(|batch| self.copier.replace_tables(batch, &addrs, &copies))?)
    }

    /// Removes the entries of these addresses at once. They stay guarded, so all their packets are dropped. This is the
    /// first step when a VIP is released.
    pub fn close(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        self.wanted.close(addrs, clock::now());
        // Write first, because checking the table can fail. Renewals would extend an address that is left in it.
        if self.writer.write(&mut self.wanted, addrs).is_err() {
            return self.writer.rebuild(&mut self.wanted);
        }
        self.writer.send(&mut self.wanted, true, None, addrs).map(drop)
    }

    /// Removes the entries of these addresses, but lets their existing connections continue until the earliest of the given
    /// times.
    pub fn finish(&mut self, fence_entries: &[FenceEntry]) -> Result<(), FenceError> {
        if !self.writer.features().change_packets {
            return Err(FenceError::Unprivileged);
        }
        let has_chains = self.record(fence_entries, Request::Finish)?;
        self.writer
            .send(&mut self.wanted, has_chains, Some(Renewal::Finish), &addresses(fence_entries))
            .map(drop)
    }

    /// Lets the connections of all addresses that were passed to [`Fence::finish`] continue until then.
    pub fn extend_finish(&mut self, until: Instant) -> Result<(), FenceError> {
        if !self.wanted.extend_finish(until) {
            return Ok(());
        }
        self.writer.send(&mut self.wanted, true, Some(Renewal::Finish), &[]).map(drop)
    }

    /// Lets these addresses take no new connections, shortly before they are closed.
    pub fn quiet(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let quiet: Vec<_> = addrs.iter().map(|addr| (*addr, QUIET_TTL)).collect();
        Ok(self.writer.commit(|batch| {
            elements::remove(batch, Set::Quiet, addrs);
            elements::add_for(batch, Set::Quiet, &quiet);
        })?)
    }

    /// Keeps this host from resetting unknown connections of these addresses, for at least `AWAIT_TTL`. A previous owner may
    /// still serve them.
    pub(crate) fn expect_connections(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let end = clock::now() + AWAIT_TTL;
        let ends: Vec<_> =
            addrs.iter().map(|addr| (*addr, end.max(self.wanted.awaited_until(addr)))).collect();
        self.hold_resets(&ends)
    }

    /// Like [`Fence::expect_connections`], but each address has its own end, which replaces an earlier one.
    pub(crate) fn hold_resets(&mut self, ends: &[(IpAddr, Instant)]) -> Result<(), FenceError> {
        let (ends, now) = (BTreeMap::from_iter(ends.iter().copied()), clock::now());
        let listed = self.wanted.await_lists(&ends, now);
        let awaited: Vec<_> =
            ends.into_iter().filter_map(|(addr, end)| Some((addr, remaining(Some(end), now)?))).collect();
        self.commit_if_built(|batch| {
            elements::remove(batch, Set::Await, &listed);
            elements::add_for(batch, Set::Await, &awaited);
        })
    }

    /// These addresses are no longer on this host. If possible, they stay guarded, in case another program adds them.
    pub fn release(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        if self.writer.features().match_local { Ok(()) } else { self.forget(addrs) }
    }

    /// These addresses are no longer on this host, so they need no guard.
    pub fn forget(&mut self, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let homes = writer::homes(self.writer.socket(), &self.wanted, addrs);
        let known = self.wanted.forget(addrs);
        self.commit_if_built(|batch| {
            for set in [Set::Lease, Set::Guard, Set::Quiet, Set::Kept, Set::Finish] {
                elements::remove(batch, set, &known);
            }
            elements::remove_homes(batch, &homes);
        })
    }

    /// The addresses that an earlier incarnation's table lets pass, each with the earliest time at which that ends.
    pub fn left_open() -> Result<Vec<(IpAddr, Instant)>, FenceError> {
        left_open::read(&mut socket()?)
    }

    /// Removes the table.
    pub fn remove(self) -> Result<(), FenceError> {
        Ok(self.writer.remove_and(|batch| self.copier.remove_tables(batch))?)
    }

    /// Records a request. Returns false if an interface has no chains yet, or was renamed.
    fn record(&mut self, fence_entries: &[FenceEntry], request: Request) -> Result<bool, FenceError> {
        let now = clock::now();
        let own = fence_entries.iter().map(|entry| entry.ifindex);
        let devices = present(self.writer.socket(), own.chain(self.wanted.extra_interfaces.iter().copied()));
        self.wanted.record(fence_entries, request, |ifindex| devices.contains_key(&ifindex), now)?;
        Ok(self.writer.covers(&devices))
    }

    /// Makes a transaction, unless there is no table. Then the next renewal builds it.
    fn commit_if_built(&mut self, fill: impl Fn(&mut Batch)) -> Result<(), FenceError> {
        match self.writer.commit(fill) {
            Err(Refusal { errno: Errno::NOENT, .. }) => Ok(()),
            other => Ok(other?),
        }
    }
}

fn addresses(fence_entries: &[FenceEntry]) -> Vec<IpAddr> {
    fence_entries.iter().map(|entry| entry.addr).collect()
}

/// The time until `end`. `None`: there is no end, or the rest is too short to be sent.
fn remaining(end: Option<Instant>, now: Instant) -> Option<Duration> {
    Some(end?.since(now)).filter(|remaining| *remaining >= MAX_JIFFY)
}

/// Index and name of each of these interfaces that exists.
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
