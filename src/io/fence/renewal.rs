//! Extends the common end of the fence's entries without an nftables transaction.
//!
//! Transactions would be a problem for other programs, and for the lease:
//! - Each transaction changes the generation of the ruleset. `nft -f` starts again when that happens while it works.
//!   With twenty renewals per second, it could never load a large set on a host that owns a VIP.
//! - While nft commits, it keeps the ruleset locked, for longer than a lease.
//!
//! Instead, this module sends a frame on the loopback interface. A rule there restarts the timeout of the elements of
//! [`super::table::ALIVE`] and drops the frame. The kernel reports the drop to the sender, which proves that the rule
//! exists. A rule has a fixed timeout, so there is one rule for each of several timeouts.

use super::{LOOPBACK, rules};
use crate::io::sys::neighbor::link_address;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::io;
use std::time::Duration;

/// IEEE's first ethertype for local experiments. No other program expects such frames.
pub const ETHERTYPE: u16 = 0x88b5;
/// Number of timeouts for each lease. They fall in steps of 1/32 of the lease, from the whole lease to two thirds of
/// it.
const TIMEOUTS_PER_LEASE: u32 = 12;
const STEPS_PER_LEASE: u32 = 32;

/// Added to the number of a rule that extends the time for finishing connections.
const FINISH_BIT: u8 = 0x80;

/// An end that several addresses share, and that a renewal frame extends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Renewal {
    /// The common end of the addresses that this host serves.
    Common,
    /// The time for finishing connections.
    Finish,
}

impl Renewal {
    /// The elements of [`super::table::ALIVE`] that time out at this end.
    pub fn keys(self) -> &'static [u16] {
        match self {
            Renewal::Common => &rules::ETHERTYPES,
            Renewal::Finish => &[rules::FINISH_KEY],
        }
    }

    /// The first byte of the frame for the rule with this number.
    pub fn frame(self, number: u8) -> u8 {
        match self {
            Renewal::Common => number,
            Renewal::Finish => number | FINISH_BIT,
        }
    }
}

/// Sends renewal frames.
#[derive(Debug)]
pub struct Renewals {
    socket: Socket,
    loopback: SockAddr,
    /// The timeouts of the rules, longest first.
    timeouts: Vec<Duration>,
}

impl Renewals {
    /// `leases`: the longest times for which entries are opened.
    pub fn open(leases: &[Duration]) -> io::Result<Renewals> {
        let mut timeouts: Vec<Duration> = leases
            .iter()
            .flat_map(|lease| {
                (0..TIMEOUTS_PER_LEASE).map(|step| *lease * (STEPS_PER_LEASE - step) / STEPS_PER_LEASE)
            })
            .collect();
        timeouts.sort_unstable_by(|a, b| b.cmp(a));
        // Protocol 0: this socket receives nothing.
        let socket = Socket::new(Domain::PACKET, Type::DGRAM.cloexec(), Some(Protocol::from(0)))?;
        Ok(Renewals { socket, loopback: link_address(LOOPBACK, ETHERTYPE)?, timeouts })
    }

    /// Number and timeout of each rule.
    pub fn timeouts(&self) -> impl Iterator<Item = (u8, Duration)> {
        (0..FINISH_BIT).zip(self.timeouts.iter().copied())
    }

    /// Sends the frame for the rule with the longest timeout up to `remaining`. Returns false if even that is
    /// more than 10% shorter, or if no rule dropped the frame.
    pub fn send(&self, renewal: Renewal, remaining: Duration) -> bool {
        let Some((number, timeout)) = self.timeouts().find(|(_, timeout)| *timeout <= remaining) else {
            return false;
        };
        if timeout * 10 < remaining * 9 {
            return false;
        }
        let sent = self.socket.send_to(&[renewal.frame(number); 8], &self.loopback);
        sent.is_err_and(|error| error.raw_os_error() == Some(libc::ENOBUFS))
    }
}
