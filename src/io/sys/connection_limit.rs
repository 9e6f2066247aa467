//! Limits how many connections a listener serves at a time, in total and from each source, so that no client can lock
//! out the others.
//!
//! If there is no free slot, a new connection takes the slot of the oldest one that has not sent its whole request
//! yet. An honest client sends its request at once, so it is never the oldest for long.

use crate::io::locked;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// The limits of one listener.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Maximum number of connections.
    pub total: usize,
    /// The part of `total` that is reserved for trusted sources.
    pub reserved: usize,
    /// Maximum number of connections from one source. Does not apply to trusted sources.
    pub per_source: usize,
}

/// Tracks the open connections of a listener. `S` identifies a source, for example by user ID.
#[derive(Debug)]
pub(crate) struct ConnectionLimit<S> {
    limits: Limits,
    /// Sorted by age, the oldest first.
    open: Mutex<Vec<Open<S>>>,
}

#[derive(Debug)]
struct Open<S> {
    source: S,
    trusted: bool,
    /// True while its request is being answered. It then keeps its slot.
    busy: bool,
    /// Notified when another connection takes the slot. Its address also identifies the connection.
    displaced: Arc<Notify>,
}

/// A connection's slot. It is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct Slot<S: PartialEq> {
    limit: Arc<ConnectionLimit<S>>,
    displaced: Arc<Notify>,
}

impl<S: PartialEq> ConnectionLimit<S> {
    #[must_use]
    pub(crate) fn new(limits: Limits) -> Arc<ConnectionLimit<S>> {
        Arc::new(ConnectionLimit { limits, open: Mutex::default() })
    }

    /// Returns a slot for a new connection, or `None` if all slots are used and none of their connections may be
    /// closed.
    pub(crate) fn admit(self: &Arc<Self>, source: S, trusted: bool) -> Option<Slot<S>> {
        let Limits { total, reserved, per_source } = self.limits;
        let mut open = locked(&self.open);
        let untrusted = open.iter().filter(|one| !one.trusted).count();
        let same_source = open.iter().filter(|one| one.source == source).count();
        let source_is_full = !trusted && same_source >= per_source;
        if source_is_full || open.len() >= total || (!trusted && untrusted >= total - reserved) {
            let replaceable = |one: &Open<S>| match source_is_full {
                true => one.source == source,
                false => trusted || !one.trusted,
            };
            let idle = open.iter().enumerate().filter(|(_, one)| !one.busy && replaceable(one));
            // The first one is the oldest.
            let (at, _) = idle.min_by_key(|(_, one)| one.trusted)?;
            open.remove(at).displaced.notify_one();
        }
        let displaced = Arc::new(Notify::new());
        open.push(Open { source, trusted, busy: false, displaced: displaced.clone() });
        Some(Slot { limit: self.clone(), displaced })
    }
}

impl<S: PartialEq> Slot<S> {
    /// Call this with true while the request is being answered: no other connection can then take the slot.
    pub(crate) fn set_busy(&self, busy: bool) {
        if let Some(own) =
            locked(&self.limit.open).iter_mut().find(|one| Arc::ptr_eq(&one.displaced, &self.displaced))
        {
            own.busy = busy;
        }
    }

    /// Returns when another connection has taken the slot. The caller must then close its connection.
    pub(crate) async fn displaced(&self) {
        self.displaced.notified().await;
    }
}

impl<S: PartialEq> Drop for Slot<S> {
    fn drop(&mut self) {
        locked(&self.limit.open).retain(|one| !Arc::ptr_eq(&one.displaced, &self.displaced));
    }
}

/// The source that an IP address belongs to: an IPv6 host can use every address of its /64.
#[must_use]
pub(crate) fn source_of(addr: IpAddr) -> IpAddr {
    match addr.to_canonical() {
        IpAddr::V6(addr) if !addr.is_loopback() => {
            Ipv6Addr::from_bits(addr.to_bits() & (u128::MAX << 64)).into()
        }
        addr => addr,
    }
}

/// Simulates attackers, for the tests of listeners.
#[cfg(test)]
pub(crate) mod attack {
    use std::io::{self, ErrorKind, Read, Write};
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;

    const MAX_HELD: usize = 100;

    /// Runs `case` while each attacker holds as many connections as it can. Each of the `attackers` opens a
    /// non-blocking connection. It then sends `request` byte by byte, but never its end.
    pub(crate) fn during<S: Read + Write>(
        attackers: &[&(dyn Fn() -> io::Result<S> + Sync)],
        request: &[u8],
        case: impl FnOnce(),
    ) {
        let stop = AtomicBool::new(false);
        thread::scope(|scope| {
            for attacker in attackers {
                let stop = &stop;
                scope.spawn(move || hold(attacker, request, stop));
            }
            thread::sleep(std::time::Duration::from_millis(300));
            let _stop = StopOnDrop(&stop);
            case();
        });
    }

    /// Ends the attack, also if the case panics.
    struct StopOnDrop<'a>(&'a AtomicBool);

    impl Drop for StopOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    fn hold<S: Read + Write>(connect: impl Fn() -> io::Result<S>, request: &[u8], stop: &AtomicBool) {
        let mut held: Vec<(S, std::slice::Iter<'_, u8>)> = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            held.extend(
                (held.len()..MAX_HELD).map_while(|_| connect().ok()).map(|stream| (stream, request.iter())),
            );
            held.retain_mut(|(stream, rest)| {
                let sent = rest.next().map_or(Ok(1), |byte| stream.write(&[*byte]));
                sent.is_ok()
                    && stream.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const LIMITS: Limits = Limits { total: 6, reserved: 2, per_source: 3 };

    fn is_displaced(slot: &Slot<u32>) -> bool {
        slot.displaced().now_or_never().is_some()
    }

    #[test]
    fn source_with_too_many_connections_loses_its_oldest_idle_one() {
        let limit = ConnectionLimit::new(LIMITS);
        let other = limit.admit(2, false).unwrap();
        let slots: Vec<_> = (0..3).map(|_| limit.admit(1, false).unwrap()).collect();
        slots[0].set_busy(true);
        let _new = limit.admit(1, false).unwrap();
        assert_eq!(slots.iter().map(is_displaced).collect::<Vec<_>>(), [false, true, false]);
        assert!(!is_displaced(&other));
    }

    #[test]
    fn untrusted_sources_lose_the_oldest_idle_connection_but_never_reserved_slots() {
        let limit = ConnectionLimit::new(LIMITS);
        let root: Vec<_> = (0..2).map(|_| limit.admit(0, true).unwrap()).collect();
        let users: Vec<_> = (1..=4).map(|user| limit.admit(user, false).unwrap()).collect();
        let _new = limit.admit(5, false).unwrap();
        assert!(is_displaced(&users[0]) && !users[1..].iter().any(is_displaced));
        assert!(!root.iter().any(is_displaced));
        let _more_of_root: Vec<_> = (0..3).map(|_| limit.admit(0, true).unwrap()).collect();
        assert!(users[1..].iter().all(is_displaced) && !root.iter().any(is_displaced));
    }

    #[test]
    fn busy_connections_keep_their_slots_until_they_end() {
        let limit = ConnectionLimit::new(LIMITS);
        let busy = |source| {
            let slot = limit.admit(source, false).unwrap();
            slot.set_busy(true);
            slot
        };
        let mut slots: Vec<_> = (1..=4).map(busy).collect();
        assert!(limit.admit(5, false).is_none());
        assert!(limit.admit(0, true).is_some());
        slots.pop();
        assert!(limit.admit(5, false).is_some());
    }

    #[test]
    fn ipv6_64_network_is_one_source() {
        let source = |addr: &str| source_of(addr.parse().unwrap());
        assert_eq!(source("2001:db8:1:2::1"), source("2001:db8:1:2:ffff::9"));
        assert_ne!(source("2001:db8:1:2::1"), source("2001:db8:1:3::1"));
        assert_eq!(source("::ffff:10.0.0.1"), source("10.0.0.1"));
        assert_ne!(source("10.0.0.1"), source("10.0.0.2"));
        assert!(source("::1").is_loopback());
    }
}
