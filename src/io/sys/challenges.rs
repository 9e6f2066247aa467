//! Ends the waiting of clients whose server is gone.
//!
//! A *challenge* is a TCP packet with wrong numbers. The client answers it with the right ones (RFC 9293, 3.10.7.4), and this
//! host's kernel, which does not know the connection, replies with a reset.

use super::netlink::local_route::is_local;
use super::segment::{ACK, TCP};
use haclusterd_proto::checksum::Sum;
use haclusterd_proto::cluster::Connection;
use socket2::{Domain, Protocol, Socket, Type};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A sequence number and an acknowledgment number.
type Numbers = [u32; 2];

/// A stateful firewall only passes a wrong packet if both of its numbers lie in the past. That is true for one of these.
const PAIRINGS: [Numbers; 4] = [[1, 1], [1, 1 << 31], [1 << 31, 1], [1 << 31, 1 << 31]];
const WINDOW: u16 = 1000;
/// When clients are challenged: once they know the new owner's hardware address, and again in case a packet was lost. Linux
/// answers one challenge in 500 ms.
const DELAYS: [Duration; 3] =
    [Duration::from_millis(10), Duration::from_millis(600), Duration::from_millis(1500)];
/// Most clients answer the first pairing. With this pause, all VIPs that have moved together send that one first.
const PAIRING_INTERVAL: Duration = Duration::from_millis(5);
/// Number of packets in one burst. They fit into the buffer of a socket, even if none can be sent.
const BURST: usize = 200;
const BURST_INTERVAL: Duration = Duration::from_micros(800);

/// The challenges that are still to be sent.
#[derive(Default)]
pub(crate) struct Challenges {
    /// In the order in which they are due.
    rounds: VecDeque<Round>,
    next_burst: Option<Instant>,
}

/// One packet for each of some clients.
struct Round {
    due: Instant,
    numbers: Numbers,
    clients: Arc<[Connection]>,
    sent: usize,
}

impl Challenges {
    /// Queues all challenges for these connections. This host must have their servers' addresses.
    pub(crate) fn add(&mut self, mut clients: Vec<Connection>, now: Instant) {
        if clients.is_empty() {
            return;
        }
        clients.sort_by_key(|one| one.server.ip());
        let clients: Arc<[Connection]> = clients.into();
        for delay in DELAYS {
            for (place, numbers) in (0..).zip(PAIRINGS) {
                let due = now + delay + PAIRING_INTERVAL * place;
                let at = self.rounds.partition_point(|round| round.due <= due);
                self.rounds.insert(at, Round { due, numbers, clients: clients.clone(), sent: 0 });
            }
        }
    }

    /// When [`Challenges::send_due`] has work. `None`: the queue is empty.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.next_burst.max(Some(self.rounds.front()?.due))
    }

    /// Sends one burst, if it is due.
    pub(crate) fn send_due(&mut self, now: Instant) {
        if let Some((clients, numbers)) = self.take_burst(now)
            && let Err(error) = send(&clients, numbers)
        {
            tracing::warn!("clients whose server is gone may wait in vain: {error}");
            self.rounds.clear();
        }
    }

    fn take_burst(&mut self, now: Instant) -> Option<(Vec<Connection>, Numbers)> {
        if now < self.deadline()? {
            return None;
        }
        let round = self.rounds.front_mut()?;
        let (clients, numbers) = (round.clients[round.sent..].chunks(BURST).next()?.to_vec(), round.numbers);
        round.sent += clients.len();
        if round.sent == round.clients.len() {
            self.rounds.pop_front();
        }
        self.next_burst = Some(now + BURST_INTERVAL * clients.len() as u32 / BURST as u32);
        Some((clients, numbers))
    }
}

fn send(connections: &[Connection], numbers: Numbers) -> io::Result<()> {
    for of_address in connections.chunk_by(|a, b| a.server.ip() == b.server.ip()) {
        let source = SocketAddr::new(of_address[0].server.ip(), 0);
        let socket = Socket::new(Domain::for_address(source), Type::RAW.nonblocking(), Some(Protocol::TCP))?;
        // With `ip_nonlocal_bind`, the socket accepts any address.
        if !is_local(source.ip()) || socket.bind(&source.into()).is_err() {
            continue; // this host no longer has the VIP
        }
        for connection in of_address {
            // A client that cannot be reached does not matter.
            let _ = socket
                .send_to(&segment(connection, numbers), &SocketAddr::new(connection.client.ip(), 0).into());
        }
    }
    Ok(())
}

fn segment(Connection { client, server, .. }: &Connection, [sequence, acknowledgment]: Numbers) -> [u8; 20] {
    const HEADER_WORDS: u8 = 5;
    let mut segment = [0; 20];
    segment[0..2].copy_from_slice(&server.port().to_be_bytes());
    segment[2..4].copy_from_slice(&client.port().to_be_bytes());
    segment[4..8].copy_from_slice(&sequence.to_be_bytes());
    segment[8..12].copy_from_slice(&acknowledgment.to_be_bytes());
    segment[12..14].copy_from_slice(&[HEADER_WORDS << 4, ACK]);
    segment[14..16].copy_from_slice(&WINDOW.to_be_bytes());
    let sum = Sum::default().pseudo_header(server.ip(), client.ip(), TCP, segment.len());
    let checksum = sum.bytes(&segment).checksum();
    segment[16..18].copy_from_slice(&checksum.to_be_bytes());
    segment
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_clients_get_a_first_packet_before_any_gets_a_second_one() {
        let (mut queue, began) = (Challenges::default(), Instant::now());
        for vip in [100, 101] {
            let server = ([10, 0, 0, vip], 80).into();
            let one = |port| Connection { client: ([10, 0, 0, 9], port).into(), server, balanced: None };
            queue.add((0..5000).map(one).collect(), began);
        }
        assert_eq!(queue.take_burst(began), None);
        let mut sent = Vec::new();
        while let Some(at) = queue.deadline() {
            let (clients, numbers) = queue.take_burst(at).unwrap();
            sent.extend(clients.iter().map(|_| (at - began, numbers)));
        }
        assert!(sent[..10_000].iter().all(|(_, numbers)| *numbers == PAIRINGS[0]));
        assert_eq!((sent[9999].0.as_millis(), sent.len()), (49, 120_000));
    }
}
