//! Sends the [`Wanted`] state to the kernel, so that no entry ends later than its lease.

use super::elements::Home;
use super::layout::{Features, Layout};
use super::renewal::{self, Renewal, Renewals};
use super::ruleset::Ruleset;
use super::socket::{Refusal, Socket};
use super::table::{self, Family, LEASED, NAME, Set};
use super::wanted::{Access, Wanted};
use super::wire::Batch;
use super::{AWAIT_TTL, FenceError, MAX_ATTEMPTS, chains, elements, present, remaining};
use crate::engine::time::Instant;
use crate::io::sys::clock;
use crate::io::sys::netlink::LOOPBACK;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Maximum time from reading the clock to the kernel's answer. If it takes longer, the remaining time is computed and
/// sent again. The kernel gets a relative time, so an entry can end too late by this much. That is safe, because it is
/// half of `LEASE_MARGIN` in `src/engine/time/mod.rs`, by which an owner's lease ends earlier than its voters' grants.
const MAX_SEND_TIME: Duration = Duration::from_millis(5);
/// Maximum number of addresses with their own ends in one transaction. Even a slow host must send it within [`MAX_SEND_TIME`].
const MAX_ENDS_PER_TRANSACTION: usize = 8;
/// The same for other addresses. Their transaction contains no end of a lease, so it cannot be too late.
const MAX_ADDRESSES_PER_TRANSACTION: usize = 128;

#[derive(Debug)]
pub(crate) struct Writer {
    ruleset: Ruleset,
    features: Features,
    /// Extends the common end without a transaction. `None`: not possible here.
    renewals: Option<Renewals>,
    /// The common end that the kernel has confirmed last. `None`: there is none, or it is not known.
    common_end: Option<Instant>,
    /// Index and name of the interfaces that have chains.
    devices: BTreeMap<u32, String>,
    /// The table was found changed, and has not been built since.
    is_damaged: bool,
    repairs: u64,
}

impl Writer {
    /// `leases`: the durations of the leases for which entries are opened.
    pub(crate) fn new(socket: Socket, features: Features, leases: &[Duration]) -> Writer {
        let renewals = Renewals::open(leases).ok();
        Writer {
            ruleset: Ruleset::new(socket),
            features,
            renewals,
            common_end: None,
            devices: BTreeMap::new(),
            is_damaged: false,
            repairs: 0,
        }
    }

    pub(crate) fn features(&self) -> Features {
        self.features
    }

    /// How often the table was built because another program had changed or removed it.
    pub(crate) fn repairs(&self) -> u64 {
        self.repairs
    }

    /// See [`Ruleset::socket`].
    pub(crate) fn socket(&mut self) -> &mut Socket {
        self.ruleset.socket()
    }

    /// Whether the table sees the packets of these interfaces. False if one has no chains yet, or was renamed.
    pub(crate) fn covers(&self, devices: &BTreeMap<u32, String>) -> bool {
        !self.features.layout.tables().names_interfaces()
            || devices.iter().all(|(ifindex, name)| self.devices.get(ifindex) == Some(name))
    }

    /// Builds the table if the interfaces that need chains have changed.
    pub(crate) fn update_interfaces(&mut self, wanted: &mut Wanted) -> Result<(), FenceError> {
        let devices = wanted_devices(wanted, self.features.layout, self.socket());
        if devices == self.devices { Ok(()) } else { self.rebuild(wanted) }
    }

    /// Builds the table with other features. If the kernel refuses that, the present ones stay.
    pub(crate) fn change_features(
        &mut self,
        wanted: &mut Wanted,
        features: Features,
    ) -> Result<(), FenceError> {
        let before = std::mem::replace(&mut self.features, features);
        let outcome = self.rebuild(wanted);
        if let Err(FenceError::Refused { .. } | FenceError::Unsupported { .. }) = outcome {
            self.features = before;
            self.build(wanted)?;
        }
        outcome
    }

    /// Sends an end and the changes of these addresses. Builds the table instead if it lacks chains, or if
    /// another program has changed or removed it. Returns true in the latter case.
    pub(crate) fn send(
        &mut self,
        wanted: &mut Wanted,
        has_chains: bool,
        renewal: Option<Renewal>,
        addrs: &[IpAddr],
    ) -> Result<bool, FenceError> {
        let repairs = self.repairs;
        if !has_chains {
            self.rebuild(wanted)?;
        } else if self.is_intact(wanted)? {
            let end_sent = renewal.map_or(Ok(()), |renewal| self.send_end(wanted, renewal));
            match self.write(wanted, addrs).and(end_sent) {
                Err(FenceError::Refused { .. }) => self.note_damage(wanted),
                outcome => outcome?,
            }
        }
        if self.is_damaged {
            self.build(wanted)?;
        }

        wanted.assert_sent(addrs, self.common_end);
        Ok(self.repairs > repairs)
    }

    /// Sends the common end with a frame, unless the kernel has it already. Returns false if that is not
    /// possible, or if another program may have changed the ruleset.
    pub(crate) fn try_common_end(&mut self, wanted: &Wanted) -> bool {
        let end = wanted.end(Renewal::Common);
        if end.is_none() || end != self.common_end {
            let now = clock::now();
            if !self.send_frame(wanted, Renewal::Common, remaining(end, now)) {
                return false;
            }
            self.common_end = end;
            if clock::now().since(now) > MAX_SEND_TIME && self.send_end(wanted, Renewal::Common).is_err() {
                return false;
            }
        }
        !self.ruleset.may_be_changed()
    }

    /// Sends an end, with a frame if possible. If that takes too long every time, removes the end, because it
    /// would be too late.
    fn send_end(&mut self, wanted: &Wanted, renewal: Renewal) -> Result<(), FenceError> {
        let end = wanted.end(renewal);
        let outcome = send_in_time(clock::now, |now| {
            if !self.send_frame(wanted, renewal, remaining(end, now)) {
                self.ruleset.commit(self.features.layout, |batch, _| {
                    renewal.set(batch, remaining(end, clock::now()), self.renewals.as_ref())
                })?;
            }
            Ok(())
        });
        if renewal == Renewal::Common {
            self.common_end = if outcome.is_ok() { end } else { None };
        }
        if let Err(FenceError::Late { .. }) = outcome {
            self.commit(|batch| renewal.set(batch, None, None))?;
        }
        outcome
    }

    /// Restarts a timeout without a transaction. Returns false if that is not possible.
    fn send_frame(&mut self, wanted: &Wanted, renewal: Renewal, remaining: Option<Duration>) -> bool {
        let (Some(renewals), Some(remaining)) = (&mut self.renewals, remaining) else { return false };
        // Tables without addresses get no frame, because IPv6 may be disabled. Their timers are set before they get
        // their first address.
        let mut tables = self.features.layout.tables().families().to_vec();
        tables.retain(|table| wanted.addresses().any(|addr| table.sees(Family::of(addr))));
        renewals.send(renewal, remaining, self.features.layout, &tables, self.ruleset.socket())
    }

    /// Sends the changes of these addresses, in transactions that are small enough to be quick. If one fails, the
    /// others are still sent.
    pub(crate) fn write(&mut self, wanted: &mut Wanted, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let (own, others): (Vec<_>, Vec<_>) =
            wanted.unsent(addrs).into_iter().partition(|addr| matches!(wanted.access(addr), Access::Own(_)));

        let mut outcome = Ok(());
        for part in own.chunks(MAX_ENDS_PER_TRANSACTION) {
            outcome = outcome.and(self.write_own_ends(wanted, part));
        }
        for part in others.chunks(MAX_ADDRESSES_PER_TRANSACTION) {
            // This error must not hide behind `Late`, because only it makes the caller build the table.
            outcome = self.replace_elements(wanted, part).and(outcome);
        }
        outcome
    }

    /// Sends the elements of these addresses in one transaction. If that takes too long every time, closes their
    /// entries, because they would end too late.
    fn write_own_ends(&mut self, wanted: &mut Wanted, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let outcome = send_in_time(clock::now, |_| self.replace_elements(wanted, addrs));
        if let Err(FenceError::Late { .. }) = outcome {
            wanted.close(addrs, clock::now());
            self.replace_elements(wanted, addrs)?;
        }
        outcome
    }

    fn replace_elements(&mut self, wanted: &mut Wanted, addrs: &[IpAddr]) -> Result<(), FenceError> {
        let started_at = clock::now();
        let homes = homes(self.socket(), wanted, addrs);
        self.ruleset.commit(self.features.layout, |batch, socket| {
            let now = clock::now();
            for set in [Set::Guard, Set::Lease, Set::Kept, Set::Finish] {
                elements::remove(batch, set, addrs);
            }
            add_elements(batch, socket, wanted, addrs, now);
            elements::remove_homes(batch, &homes);
            elements::add_homes(batch, &homes);
        })?;
        wanted.mark_sent(addrs, started_at);
        Ok(())
    }

    /// Makes a transaction that contains no end of a lease.
    pub(crate) fn commit(&mut self, fill: impl Fn(&mut Batch)) -> Result<(), Refusal> {
        self.ruleset.commit(self.features.layout, |batch, _| fill(batch))
    }

    /// Builds the table again if another program has changed or removed it. Returns true in that case.
    pub(crate) fn repair(&mut self, wanted: &mut Wanted) -> Result<bool, FenceError> {
        let repairs = self.repairs;
        // A witness needs no table, and must leave that of another cluster's daemon alone.
        let is_needed = wanted.expects_addresses || wanted.addresses().next().is_some();
        if !self.is_intact(wanted)? && is_needed {
            self.build(wanted)?;
        }
        Ok(self.repairs > repairs)
    }

    /// Whether the table is certainly as it was built. This never waits for another program.
    pub(crate) fn is_untouched(&mut self) -> bool {
        !self.is_damaged && !self.ruleset.may_be_changed()
    }

    /// Whether the table was found changed, and has not been built since.
    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// Whether the table is as it was built. Only reads it if another program has changed the ruleset.
    fn is_intact(&mut self, wanted: &mut Wanted) -> Result<bool, Refusal> {
        if !self.is_damaged && self.ruleset.may_be_changed() {
            // The fingerprint does not show whether the other program has changed the sets.
            wanted.mark_all_unsent();
            if !self.ruleset.is_as_built()? {
                self.note_damage(wanted);
            }
        }
        Ok(!self.is_damaged)
    }

    fn note_damage(&mut self, wanted: &mut Wanted) {
        self.is_damaged = true;
        // The table for forwarded packets is probably gone too. It returns with the next report of the node that finishes
        // the connections.
        wanted.await_all_lists(clock::now() + AWAIT_TTL * 2);
    }

    /// Like [`Writer::build`], but first looks for changes by other programs, which the new table would hide.
    pub(crate) fn rebuild(&mut self, wanted: &mut Wanted) -> Result<(), FenceError> {
        // A table that cannot be read is replaced too.
        let _ = self.is_intact(wanted);
        self.build(wanted)
    }

    /// Replaces the whole table, or creates it.
    pub(crate) fn build(&mut self, wanted: &mut Wanted) -> Result<(), FenceError> {
        let now = clock::now();
        wanted.forget_expired(now);
        let all: Vec<_> = wanted.addresses().collect();

        let is_repair = self.is_damaged && self.ruleset.is_verified();
        self.replace_table(wanted, &all)?;
        self.repairs += u64::from(is_repair);
        self.is_damaged = false;

        // Building took some time, so all ends would be too late. Send them again.
        wanted.mark_built(now);
        self.common_end = None;
        let mut outcome = Ok(());
        for renewal in Renewal::BOTH {
            if wanted.end(renewal) > Some(now) {
                outcome = outcome.and(self.send_end(wanted, renewal));
            }
        }
        outcome.and(self.write(wanted, &all))
    }

    fn replace_table(&mut self, wanted: &Wanted, all: &[IpAddr]) -> Result<(), Refusal> {
        let (layout, renewals) = (self.features.layout, self.renewals.as_ref());
        self.ruleset.replace(layout, |batch, socket| {
            self.devices = wanted_devices(wanted, layout, socket);
            let now = clock::now();
            let loopback = socket.device(LOOPBACK).unwrap_or_default();
            batch.in_each_table(|batch| {
                table::create(batch);
                chains::add_http3_sets(batch, &wanted.host);
                renewal::add_chain(batch, renewals);
                layout.tables().add_renewals_chain(batch, &loopback);
                layout.tables().add_chains(batch, self.features, &wanted.host);
                for (ifindex, name) in &self.devices {
                    layout.tables().add_interface(batch, *ifindex, name);
                }
            });
            add_elements(batch, socket, wanted, all, now);
            elements::add_homes(batch, &homes(socket, wanted, all));
            for renewal in Renewal::BOTH {
                renewal.set(batch, remaining(wanted.end(renewal), now), renewals);
            }
            elements::add_for(batch, Set::Await, &wanted.awaited(now));
        })
    }

    /// Removes the table. `fill` adds further changes to that transaction.
    pub(crate) fn remove_and(mut self, fill: impl FnOnce(&mut Batch)) -> Result<(), Refusal> {
        self.ruleset.remove_and(self.features.layout, |batch, _| fill(batch))
    }
}

/// Index and name of the interfaces that must have chains.
fn wanted_devices(wanted: &Wanted, layout: Layout, socket: &Socket) -> BTreeMap<u32, String> {
    if layout.tables().names_interfaces() {
        present(socket, wanted.interfaces().into_iter())
    } else {
        BTreeMap::new()
    }
}

/// Each of these addresses that is guarded, with the interface by which its answers leave. The element for an earlier interface is left to time out.
pub(crate) fn homes(socket: &Socket, wanted: &Wanted, addrs: &[IpAddr]) -> Vec<Home> {
    let home_of = |addr: &IpAddr| match wanted.interface_of(addr)? {
        LOOPBACK => wanted.own_interface.filter(|own| *own != LOOPBACK),
        ifindex => Some(ifindex),
    };
    let devices = present(socket, addrs.iter().filter_map(home_of));

    let mut homes = Vec::new();
    for addr in addrs {
        if let Some(device) = home_of(addr).and_then(|ifindex| devices.get(&ifindex)) {
            homes.push(Home { addr: *addr, device: device.clone(), timeout: wanted.guard_time(addr) });
        }
    }
    homes
}

/// Adds each of these addresses to the guarded ones, and to the set for its access.
fn add_elements(batch: &mut Batch, socket: &Socket, wanted: &Wanted, addrs: &[IpAddr], now: Instant) {
    let (mut own, mut common, mut finishing) = (Vec::new(), Vec::new(), Vec::new());
    for addr in addrs {
        match wanted.access(addr) {
            Access::Closed => {}
            Access::Finishing => finishing.push(*addr),
            Access::Own(until) => own.extend(remaining(Some(until), now).map(|timeout| (*addr, timeout))),
            Access::Common(_) => common.push(*addr),
        }
    }
    let guards: Vec<_> = addrs.iter().map(|addr| (*addr, wanted.guard_time(addr))).collect();
    elements::add_for(batch, Set::Guard, &guards);
    if !own.is_empty() {
        let last = remaining(wanted.last_end(), now);
        batch.in_each_table(|batch| elements::set_timer(batch, (NAME, LEASED), last, Duration::ZERO));
    }
    elements::add_for(batch, Set::Lease, &own);
    elements::add(batch, Set::Kept, &common);
    elements::add(batch, Set::Finish, &finishing);
    if !finishing.is_empty() {
        elements::set_outer(batch, &present(socket, wanted.finishing_interfaces()));
    }
}

/// Repeats `send` until one call takes at most [`MAX_SEND_TIME`]. Each call gets the present time.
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
}
