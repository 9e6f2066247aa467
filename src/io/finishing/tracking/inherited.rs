//! The connections of other owners, of whose VIPs this node is the heir.

use super::owned::{MAX_TRACKED, REPEAT_INTERVAL};
use haclusterd_proto::cluster::Connection;
use haclusterd_proto::tracked::Changes;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Maximum number of connections, of all owners together.
const MAX_STORED: usize = 2 * MAX_TRACKED;
/// Maximum number of addresses: those of the largest configuration, and as many of an earlier one.
const MAX_ADDRESSES: usize = 2048;
/// A connection is forgotten if its owner has not repeated it for this long. One repetition may be lost.
const LIFETIME: Duration = Duration::from_secs(REPEAT_INTERVAL.as_secs() * 5 / 2);

#[derive(Default)]
pub(super) struct Inherited {
    /// By the address of the VIP: each connection, with when it was last reported.
    addresses: HashMap<IpAddr, HashMap<Connection, Instant>>,
    count: usize,
    /// When old connections are looked for. `None`: there is none.
    expire_at: Option<Instant>,
}

impl Inherited {
    pub fn apply(&mut self, Changes { open, closed }: Changes, now: Instant) {
        for connection in closed {
            let removed =
                self.addresses.get_mut(&connection.server.ip()).and_then(|all| all.remove(&connection));
            self.count -= usize::from(removed.is_some());
        }
        for connection in open {
            let addr = connection.server.ip();
            let has_room = self.addresses.len() < MAX_ADDRESSES || self.addresses.contains_key(&addr);
            if has_room && self.count < MAX_STORED {
                self.count +=
                    usize::from(self.addresses.entry(addr).or_default().insert(connection, now).is_none());
                self.expire_at.get_or_insert(now + REPEAT_INTERVAL);
            }
        }
    }

    /// Removes and returns the connections of these addresses, the last reported one first.
    pub fn take(&mut self, addrs: &[IpAddr]) -> Vec<Connection> {
        let mut all: Vec<_> = addrs.iter().filter_map(|addr| self.addresses.remove(addr)).flatten().collect();
        self.count -= all.len();
        all.sort_unstable_by_key(|(_, at)| Reverse(*at));
        all.into_iter().map(|(connection, _)| connection).collect()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.expire_at
    }

    /// Forgets old connections, if that is due.
    pub fn expire(&mut self, now: Instant) {
        if self.expire_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        self.addresses.retain(|_, all| {
            all.retain(|_, at| now - *at < LIFETIME);
            all.shrink_to_fit();
            !all.is_empty()
        });
        self.count = self.addresses.values().map(HashMap::len).sum();
        self.expire_at = (self.count > 0).then_some(now + REPEAT_INTERVAL);
    }
}
