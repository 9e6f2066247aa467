//! Remembers for which addresses the daemon has lately asked all hosts. An answer does not say which question it belongs to, and all
//! sockets receive it.

use crate::io::locked;
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Instant;

/// More than the probes of all VIPs.
const MAX_REMEMBERED: usize = 4096;

/// The oldest one first, each with its interface.
static SENT: Mutex<VecDeque<(Instant, u32, IpAddr)>> = Mutex::new(VecDeque::new());

pub(super) fn note(ifindex: u32, addr: IpAddr) {
    let mut sent = locked(&SENT);
    if sent.len() == MAX_REMEMBERED {
        sent.pop_front();
    }
    sent.push_back((Instant::now(), ifindex, addr));
}

/// The number of broadcasts for this address since then.
pub(crate) fn count_since(since: Instant, ifindex: u32, addr: IpAddr) -> usize {
    let sent = locked(&SENT);
    let recent = sent.iter().rev().take_while(|(at, ..)| *at >= since);
    recent.filter(|(_, index, target)| (*index, *target) == (ifindex, addr)).count()
}
