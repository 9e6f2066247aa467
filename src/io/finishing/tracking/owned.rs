//! The connections of the VIPs that this node owns, and what their heirs must still learn.

use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::Connection;
use haclusterd_proto::tracked::Changes;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Maximum number of connections, for all VIPs together.
pub const MAX_TRACKED: usize = 256 * 1024;
/// Interval at which the heir gets all connections again, because it forgets them, and because messages can be lost.
pub const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of repeated connections in a message.
const MAX_REPEATED: usize = 250;
/// The end of a connection waits this long for a message that is needed anyway.
const CLOSE_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Owned {
    addresses: HashMap<IpAddr, Address>,
    count: usize,
    outboxes: BTreeMap<NodeId, Outbox>,
    /// `None`: there was no connection at the last repetition, nor since.
    repeat_at: Option<Instant>,
}

struct Address {
    heir: NodeId,
    connections: HashMap<Connection, Known>,
}

struct Known {
    since: Instant,
    is_sent: bool,
}

/// What one heir lacks. Connections that have ended meanwhile are skipped, so most short ones are never sent.
#[derive(Default)]
struct Outbox {
    opened: VecDeque<Connection>,
    repeated: VecDeque<Connection>,
    closed: VecDeque<Connection>,
    /// When the next message is due. `None`: the heir lacks nothing.
    due: Option<Instant>,
}

impl Outbox {
    fn send_by(&mut self, at: Instant) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}

/// Appends to a queue, unless an heir that takes no messages has let it grow to its limit.
fn enqueue(queue: &mut VecDeque<Connection>, connections: impl IntoIterator<Item = Connection>) {
    queue.extend(connections.into_iter().take(MAX_TRACKED.saturating_sub(queue.len())));
}

impl Owned {
    /// See [`Command::Track`](super::Command::Track).
    pub fn track(&mut self, addr: IpAddr, heir: Option<NodeId>, now: Instant) {
        let connections = self.addresses.remove(&addr).map(|old| old.connections).unwrap_or_default();
        let Some(heir) = heir else {
            self.count -= connections.len();
            return;
        };
        if !connections.is_empty() {
            let outbox = self.outboxes.entry(heir).or_default();
            enqueue(&mut outbox.repeated, connections.keys().copied());
            outbox.send_by(now);
        }
        self.addresses.insert(addr, Address { heir, connections });
    }

    pub fn open(&mut self, connection: Connection, now: Instant) {
        let Some(address) = self.addresses.get_mut(&connection.server.ip()) else { return };
        if self.count < MAX_TRACKED && !address.connections.contains_key(&connection) {
            address.connections.insert(connection, Known { since: now, is_sent: false });
            self.count += 1;
            let outbox = self.outboxes.entry(address.heir).or_default();
            enqueue(&mut outbox.opened, [connection]);
            outbox.send_by(now);
            self.repeat_at.get_or_insert(now + REPEAT_INTERVAL);
        }
    }

    pub fn close(&mut self, connection: Connection, now: Instant) {
        let Some(address) = self.addresses.get_mut(&connection.server.ip()) else { return };
        let Some(known) = address.connections.remove(&connection) else { return };
        self.count -= 1;
        if known.is_sent {
            let outbox = self.outboxes.entry(address.heir).or_default();
            enqueue(&mut outbox.closed, [connection]);
            outbox.send_by(now + CLOSE_DELAY);
        }
    }

    /// Makes up for lost packets, and forgets the connections of a SYN flood. `all`: the sockets of these addresses, as
    /// they were `at` that time.
    pub fn correct(&mut self, addrs: &BTreeSet<IpAddr>, all: &BTreeSet<Connection>, at: Instant) {
        let known = addrs.iter().filter_map(|addr| self.addresses.get(addr)).flat_map(|it| &it.connections);
        let gone = known.filter(|(one, known)| known.since < at && !all.contains(one));
        for connection in gone.map(|(one, _)| *one).collect::<Vec<_>>() {
            self.close(connection, at);
        }
        all.iter().for_each(|connection| self.open(*connection, at));
    }

    /// When [`Owned::changes`] has something to do.
    pub fn deadline(&self) -> Option<Instant> {
        self.outboxes.values().filter_map(|outbox| outbox.due).chain(self.repeat_at).min()
    }

    /// At most one message for each heir that `is_ready`.
    pub fn changes(&mut self, now: Instant, is_ready: impl Fn(NodeId) -> bool) -> Vec<(NodeId, Changes)> {
        if self.repeat_at.take_if(|at| *at <= now).is_some() && self.count > 0 {
            self.repeat_at = Some(now + REPEAT_INTERVAL);
            let all: Vec<_> = self.addresses.iter().map(|(addr, address)| (*addr, address.heir)).collect();
            all.into_iter().for_each(|(addr, heir)| self.track(addr, Some(heir), now));
        }
        let mut all = Vec::new();
        for (heir, outbox) in &mut self.outboxes {
            if outbox.due.is_none_or(|due| now < due) || !is_ready(*heir) {
                continue;
            }
            let mut take = |queue: &mut VecDeque<Connection>, max| -> Vec<Connection> {
                let mark = |one: &Connection| {
                    let address = self.addresses.get_mut(&one.server.ip()).filter(|it| it.heir == *heir);
                    address
                        .and_then(|it| it.connections.get_mut(one))
                        .map(|known| known.is_sent = true)
                        .is_some()
                };
                std::iter::from_fn(|| queue.pop_front()).filter(mark).take(max).collect()
            };
            let mut open = take(&mut outbox.opened, Changes::MAX - MAX_REPEATED);
            open.extend(take(&mut outbox.repeated, MAX_REPEATED));
            // A client may have used its port again.
            let is_over = |one: &Connection| {
                self.addresses.get(&one.server.ip()).is_none_or(|it| !it.connections.contains_key(one))
            };
            let closed = std::iter::from_fn(|| outbox.closed.pop_front()).filter(is_over);
            let changes = Changes { open, closed: closed.take(Changes::MAX).collect() };
            if [&outbox.opened, &outbox.repeated, &outbox.closed].iter().all(|queue| queue.is_empty()) {
                *outbox = Outbox::default();
            }
            all.extend((changes != Changes::default()).then_some((*heir, changes)));
        }
        let heirs: BTreeSet<NodeId> = self.addresses.values().map(|address| address.heir).collect();
        self.outboxes.retain(|heir, outbox| outbox.due.is_some() && heirs.contains(heir));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::super::inherited::Inherited;
    use super::*;
    use std::net::{Ipv4Addr, SocketAddr};

    const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 100));
    const HEIR: NodeId = NodeId([2; 16]);

    fn connection(number: u32) -> Connection {
        Connection {
            client: (Ipv4Addr::from(number), 5000).into(),
            server: SocketAddr::new(VIP, 80),
            balanced: None,
        }
    }

    /// Delivers all that is due, and returns the number of messages.
    fn deliver(owned: &mut Owned, heir: &mut Inherited, now: Instant) -> usize {
        let mut count = 0;
        while owned.deadline().is_some_and(|at| at <= now) {
            for (_, changes) in owned.changes(now, |_| true) {
                heir.apply(Changes::decode(&changes.encode().unwrap()).unwrap(), now);
                count += 1;
            }
        }
        heir.expire(now);
        count
    }

    #[test]
    fn heir_knows_the_open_connections_and_short_ones_cost_no_message() {
        let (mut owned, mut heir, now) = (Owned::default(), Inherited::default(), Instant::now());
        owned.track(VIP, Some(HEIR), now);
        owned.open(connection(1), now);
        owned.close(connection(1), now);
        assert_eq!(deliver(&mut owned, &mut heir, now), 0);
        (2..5).for_each(|number| owned.open(connection(number), now));
        assert_eq!(deliver(&mut owned, &mut heir, now), 1);
        (3..5).for_each(|number| owned.close(connection(number), now));
        owned.open(connection(4), now);
        for minute in 1..10 {
            deliver(&mut owned, &mut heir, now + REPEAT_INTERVAL * minute);
        }
        assert_eq!(BTreeSet::from_iter(heir.take(&[VIP])), [connection(2), connection(4)].into());
    }

    #[test]
    fn flood_ends_at_the_limit_and_the_next_list_replaces_it() {
        let (mut owned, mut heir, now) = (Owned::default(), Inherited::default(), Instant::now());
        owned.track(VIP, Some(HEIR), now);
        (1..300_000).for_each(|number| owned.open(connection(number), now));
        deliver(&mut owned, &mut heir, now);
        assert_eq!((owned.count, heir.take(&[VIP]).len()), (MAX_TRACKED, MAX_TRACKED));
        owned.correct(&[VIP].into(), &[connection(0)].into(), now + CLOSE_DELAY);
        deliver(&mut owned, &mut heir, now + CLOSE_DELAY);
        assert_eq!((owned.count, heir.take(&[VIP])), (1, vec![connection(0)]));
    }

    #[test]
    fn new_heir_gets_all_and_the_old_one_forgets_them() {
        let (mut owned, now) = (Owned::default(), Instant::now());
        let [mut old, mut new] = <[Inherited; 2]>::default();
        owned.track(VIP, Some(HEIR), now);
        owned.open(connection(1), now);
        deliver(&mut owned, &mut old, now);
        owned.track(VIP, Some(NodeId([3; 16])), now);
        deliver(&mut owned, &mut new, now);
        assert_eq!(new.take(&[VIP]), [connection(1)]);
        old.expire(now + REPEAT_INTERVAL * 3);
        assert_eq!((old.deadline(), old.take(&[VIP])), (None, Vec::new()));
    }
}
