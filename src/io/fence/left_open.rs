//! Reads which addresses the tables of an earlier incarnation still let pass, in any layout.

use super::elements::{elements, time_of_timer};
use super::socket::{Refusal, Socket};
use super::table::{ALIVE, LEASED, Set};
use super::wire::{self, TableFamily};
use super::{FenceError, Layout, MAX_ATTEMPTS, MAX_JIFFY};
use crate::engine::time::Instant;
use crate::io::sys::clock;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// See [`Fence::left_open`](super::Fence::left_open). Returns no address if the sets keep changing.
pub(crate) fn read(socket: &mut Socket) -> Result<Vec<(IpAddr, Instant)>, FenceError> {
    for _ in 0..MAX_ATTEMPTS {
        let now = clock::now();
        if let Some(addresses) = open_addresses(socket)? {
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

/// The addresses that the fence lets pass, each with the remaining time. An address can be listed twice. `None`: the
/// sets changed while they were read.
fn open_addresses(socket: &mut Socket) -> Result<Option<Vec<(IpAddr, Duration)>>, Refusal> {
    let mut open = Vec::new();
    for &table in Layout::BOTH.iter().flat_map(|layout| layout.tables().ip_families()) {
        let Some(addresses) = open_in(socket, table)? else { return Ok(None) };
        open.extend(addresses);
    }
    Ok(Some(open))
}

fn open_in(socket: &mut Socket, table: TableFamily) -> Result<Option<Vec<(IpAddr, Duration)>>, Refusal> {
    let Some(alive) = elements(socket, table, ALIVE)? else { return Ok(None) };
    let Some(leased) = elements(socket, table, LEASED)? else { return Ok(None) };
    let (common_end, last_end) = (time_of_timer(&alive), time_of_timer(&leased));
    let mut open = Vec::new();
    for family in table.address_families() {
        let sets = [Set::Lease, Set::Kept, Set::Finish].map(|set| elements(socket, table, set.name(family)));
        let [leases, kept, finishing] = sets;
        let (Some(leases), Some(mut kept), Some(finishing)) = (leases?, kept?, finishing?) else {
            return Ok(None);
        };
        // The table of an earlier release can have an address in both sets. It does not pass then.
        let finishing: BTreeSet<_> = finishing.into_iter().map(|(key, _)| key).collect();
        kept.retain(|(key, _)| !finishing.contains(key));
        open.extend(
            leases.iter().filter_map(|(key, remaining)| Some((address(key)?, last_end.min(*remaining)?))),
        );
        open.extend(kept.iter().filter_map(|(key, _)| Some((address(key)?, common_end?))));
    }
    Ok(Some(open))
}

fn address(key: &[u8]) -> Option<IpAddr> {
    match key.len() {
        4 => Some(IpAddr::from(wire::octets::<4>(key, 0)?)),
        _ => Some(IpAddr::from(wire::octets::<16>(key, 0)?)),
    }
}
