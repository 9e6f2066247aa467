//! Extends the common end of the fence's entries without an nftables transaction.
//!
//! Transactions would be a problem for other programs, and for the lease:
//! - Each transaction changes the generation of the ruleset. `nft -f` starts again when that happens while it works.
//!   With twenty renewals per second, it could never load a large set on a host that owns a VIP.
//! - While nft commits, it keeps the ruleset locked, for longer than a lease.
//!
//! Instead, this module sends a frame on the loopback interface, for each of the fence's tables. A rule there restarts a
//! timer and drops the frame. A rule has a fixed timeout, so there is one rule for each of several timeouts. Another
//! program's chain may drop the frame first, so the daemon reads the timer afterwards.

use super::layout::Layout;
use super::socket::Socket as Netlink;
use super::table::{self, ALIVE, FINISHING, NAME};
use super::wire::{Batch, TableFamily};
use super::{MAX_JIFFY, elements, rules};
use crate::io::sys::clock;
use crate::io::sys::neighbor::link_address;
use crate::io::sys::netlink::LOOPBACK;
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::time::Duration;

/// Length of a frame in bytes. The IP headers of `layout/ip.rs` contain it too.
const FRAME_LENGTH: usize = 48;
/// Where a frame has the number of its rule.
const NUMBER_OFFSET: usize = 40;

/// Number of timeouts for each lease. They fall in steps of 1/32 of the lease, from the whole lease to two thirds of
/// it.
const TIMEOUTS_PER_LEASE: u32 = 12;
const STEPS_PER_LEASE: u32 = 32;
/// Added to the number of a rule that extends the time for finishing connections.
const FINISH_BIT: u8 = 0x80;
/// The chain that sees the packets on `lo`, and sends the renewal frames among them to [`RENEW`].
pub(crate) const RENEWALS: &str = "renewals";
/// The chain with the rules that restart timers.
pub(crate) const RENEW: &str = "renew";
/// The priority of [`RENEWALS`]: before the chains of nearly all other programs.
pub(crate) const PRIORITY: i32 = -100_000;
/// After this many lost frames in a row, the daemon warns.
const MAX_LOST: u32 = 20;

/// An end that several addresses share, and that a renewal frame extends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// The common end of the addresses that this host serves.
    Common,
    /// The time for finishing connections.
    Finish,
}

impl Renewal {
    pub(crate) const BOTH: [Renewal; 2] = [Renewal::Common, Renewal::Finish];

    /// The timer that has this end.
    fn timer(self) -> &'static str {
        if self == Renewal::Common { ALIVE } else { FINISHING }
    }

    /// The number of the rule that restarts this end's timer. `number`: that of the timeout.
    fn rule(self, number: u8) -> u8 {
        if self == Renewal::Common { number } else { number | FINISH_BIT }
    }

    /// Sets this end in a transaction. If `remaining` is `None`, the timer stops.
    pub(crate) fn set(self, batch: &mut Batch, remaining: Option<Duration>, renewals: Option<&Renewals>) {
        let longest = renewals.map(Renewals::longest).unwrap_or_default();
        batch.in_each_table(|batch| elements::set_timer(batch, (NAME, self.timer()), remaining, longest));
    }
}

/// Creates the chain [`RENEW`] in the batch's present table.
pub(crate) fn add_chain(batch: &mut Batch, renewals: Option<&Renewals>) {
    table::new_plain_chain(batch, RENEW);
    let Some(renewals) = renewals else { return };
    for renewal in Renewal::BOTH {
        for (number, timeout) in renewals.timeouts() {
            rules::add_rule(batch, NAME, RENEW, |list| {
                rules::load(list, NUMBER_OFFSET as u32, 1);
                rules::require_equal(list, &[renewal.rule(number)]);
                rules::restart_timer(list, renewal.timer(), timeout, renewals.longest());
                rules::drop_packet(list);
            });
        }
    }
}

/// Sends renewal frames.
#[derive(Debug)]
pub(crate) struct Renewals {
    socket: Socket,
    /// The timeouts of the rules, longest first.
    timeouts: Vec<Duration>,
    /// Number of frames in a row that have not restarted their timer.
    lost: u32,
}

impl Renewals {
    /// `leases`: the longest times for which entries are opened.
    pub(crate) fn open(leases: &[Duration]) -> io::Result<Renewals> {
        let mut timeouts: Vec<Duration> = leases
            .iter()
            .flat_map(|lease| {
                (0..TIMEOUTS_PER_LEASE).map(|step| *lease * (STEPS_PER_LEASE - step) / STEPS_PER_LEASE)
            })
            .collect();
        timeouts.sort_unstable_by(|a, b| b.cmp(a));
        // Protocol 0: this socket receives nothing.
        let socket = Socket::new(Domain::PACKET, Type::DGRAM.cloexec(), Some(Protocol::from(0)))?;
        Ok(Renewals { socket, timeouts, lost: 0 })
    }

    /// Number and timeout of each rule.
    fn timeouts(&self) -> impl Iterator<Item = (u8, Duration)> {
        (0..FINISH_BIT).zip(self.timeouts.iter().copied())
    }

    fn longest(&self) -> Duration {
        self.timeouts.first().copied().unwrap_or_default()
    }

    /// Sends these tables the frame for the rule with the longest timeout up to `remaining`. Returns false if even that is more than
    /// 10% shorter, or if a timer does not have that time afterwards.
    pub(crate) fn send(
        &mut self,
        renewal: Renewal,
        remaining: Duration,
        layout: Layout,
        tables: &[TableFamily],
        netlink: &mut Netlink,
    ) -> bool {
        let Some((number, timeout)) = self.timeouts().find(|(_, timeout)| *timeout <= remaining) else {
            return false;
        };
        if timeout * 10 < remaining * 9 {
            return false;
        }
        let has_arrived = tables.iter().all(|family| {
            let sent_at = clock::now();
            self.send_frame(layout.tables().renewal_header(*family), renewal.rule(number));
            let left = elements::time_left(netlink, *family, renewal.timer());
            let least = timeout.saturating_sub(clock::now().since(sent_at) + MAX_JIFFY * 2);
            left.is_some_and(|left| (least..=timeout).contains(&left))
        });
        self.lost = if has_arrived { 0 } else { self.lost.saturating_add(1) };
        if self.lost == MAX_LOST {
            tracing::warn!(
                "the frames that renew the fence are lost on lo, so each renewal changes the nftables ruleset, which \
                 can keep `nft -f` from finishing; set lo up, and let other programs' chains accept its frames"
            );
        }
        has_arrived
    }

    fn send_frame(&self, (ethertype, header): (u16, &[u8]), rule: u8) {
        let mut frame = [0; FRAME_LENGTH];
        frame[..header.len()].copy_from_slice(header);
        frame[NUMBER_OFFSET] = rule;
        // A frame that the egress hook drops causes an error too.
        let _ = link_address(LOOPBACK, ethertype).and_then(|to| self.socket.send_to(&frame, &to));
    }
}
