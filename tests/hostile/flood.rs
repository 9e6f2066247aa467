//! Simulates an outsider that sends first packets of QUIC connections from forged addresses. The packets themselves
//! are valid.

use haclusterd::io::cluster::identity::{Identity, tls};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const PACKETS: usize = 64;
const MILLISECOND: Duration = Duration::from_millis(1);

/// Records the packets with which clients begin connections. Nothing in them depends on the sender's address.
fn first_packets() -> Vec<Vec<u8>> {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let target = socket.local_addr().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _inside = runtime.enter();
    let endpoint = quinn::Endpoint::client("127.0.0.1:0".parse().unwrap()).unwrap();
    let capture = |_| {
        let config = tls::client_config_for_join(&Identity::generate().unwrap()).unwrap();
        let connecting = endpoint.connect_with(config, target, tls::SERVER_NAME).unwrap();
        let mut packet = vec![0; 1500];
        let len = socket.recv(&mut packet).unwrap();
        drop(connecting);
        packet.truncate(len);
        packet
    };
    (0..PACKETS).map(capture).collect()
}

/// Sends `per_second` packets from the `sources` in turn, until `stop` is set. Returns the number of packets.
pub fn flood(target: SocketAddr, sources: &[Ipv4Addr], per_second: u64, stop: &AtomicBool) -> u64 {
    let SocketAddr::V4(target) = target else { panic!("IPv4 only") };
    let packets = first_packets();
    let socket = raw_socket().unwrap();
    let address = socket2::SockAddr::from(target);
    let (start, mut sent) = (Instant::now(), 0);
    while !stop.load(Ordering::Relaxed) {
        let due = start.elapsed().as_millis() as u64 * per_second / 1000;
        while sent < due {
            let at = sent as usize;
            let source = SocketAddrV4::new(sources[at % sources.len()], 7946);
            let packet = datagram(source, target, &packets[at % PACKETS]);
            // The queue of the interface may be full.
            let _ = socket.send_to(&packet, &address);
            sent += 1;
        }
        std::thread::sleep(MILLISECOND);
    }
    sent
}

fn raw_socket() -> io::Result<socket2::Socket> {
    use socket2::{Domain, Protocol, Socket, Type};
    // With this protocol, the sender also writes the IP header.
    Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(libc::IPPROTO_RAW)))
}

/// Returns a datagram with its IPv4 and UDP headers. The kernel fills in the IPv4 checksum, and the UDP checksum is
/// optional.
fn datagram(source: SocketAddrV4, target: SocketAddrV4, bytes: &[u8]) -> Vec<u8> {
    let len = |headers: usize| u16::try_from(headers + bytes.len()).unwrap().to_be_bytes();
    let mut packet = vec![0x45, 0];
    packet.extend(len(28));
    packet.extend([0, 0, 0, 0, 64, libc::IPPROTO_UDP as u8, 0, 0]);
    packet.extend(source.ip().octets());
    packet.extend(target.ip().octets());
    packet.extend(source.port().to_be_bytes());
    packet.extend(target.port().to_be_bytes());
    packet.extend(len(8));
    packet.extend([0, 0]);
    packet.extend(bytes);
    packet
}
