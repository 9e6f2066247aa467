//! Parsers of packets that any host on the same network can send.

use crate::config::Config;
use crate::io::cluster::quic::first_packets::{Filter, KeyedIds};
use crate::io::cluster::quic::paths::{Addresses, Frame, Number, Numbers};
use crate::io::vrrp::adverts::{heard, read};
use crate::io::vrrp::{VrrpPacket, Wire, packet::split};
use bytes::Bytes;
use haclusterd_proto::checksum::Sum;
use haclusterd_proto::vrrp::ah::AH;
use haclusterd_proto::vrrp::{Flaw, PROTOCOL, Password, Repr};
use haclusterd_proto::{arp, ndp};
use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;
use std::time::Instant;

/// One virtual router of each kind. All have the VRID of the recorded packets, 51.
const ROUTERS: [&str; 3] = [
    "version = 2\npassword = 'secret'\nauthentication = 'ah'\naddresses = ['10.0.0.100']",
    "version = 2\npassword = 'secret'\naddresses = ['10.0.0.100']",
    "addresses = ['fe80::100', 'fd00::100']",
];

thread_local! {
    static CONFIGS: Vec<Config> = ROUTERS.iter().map(|router| config(router)).collect();
}

fn config(router: &str) -> Config {
    let text = format!(
        "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n[[vrrp]]\nvrid = 51\n{router}\n"
    );
    Config::parse(&text, Path::new("test.toml")).unwrap()
}

/// Reads the frames of a member with two addresses. The first byte of the input is the length of each one.
pub fn frames(bytes: &[u8]) {
    let Some((len, frames)) = bytes.split_first() else { return };
    let mut numbers = Numbers::default();
    for frame in frames.chunks(usize::from(*len).max(1)) {
        if let Frame::Numbered(number) = Frame::of(frame) {
            numbers.is_new(number);
            assert!(!numbers.is_new(number));
        }
    }
}

/// Filters packets that the kernel delivers together. The first byte of the input is the length of each packet; the
/// last one may be shorter.
pub fn first_packets(bytes: &[u8]) {
    let Some((stride, packets)) = bytes.split_first() else { return };
    let filter = Filter::new(KeyedIds::own([1; 16]), KeyedIds::of_members([2; 16]));
    let mut buffer = packets.to_vec();
    let rest = filter.clean(&mut buffer, (*stride).into(), ([10, 0, 0, 1], 7946).into(), Instant::now());
    assert!(rest <= packets.len());
}

/// Parses an IP packet, and once more with a correct checksum.
pub fn vrrp(bytes: &[u8]) {
    let Some(mut packet) = ip_packet(bytes) else { return };
    check_packet(&packet);
    if read(&packet) == Err(Flaw::Checksum) {
        packet.message = with_checksum(&packet).into();
        assert_ne!(read(&packet), Err(Flaw::Checksum));
        check_packet(&packet);
    }
}

fn check_packet(packet: &VrrpPacket) {
    if let Ok(repr) = read(packet) {
        let (source, destination) = (packet.source, packet.destination);
        assert_eq!(Repr::parse(&repr.emit(source, destination), source, destination), Ok(repr));
    }
    CONFIGS.with(|configs| configs.iter().for_each(|config| drop(heard(&config.routers, packet))));
}

/// Returns the packet as the kernel delivers it: with its header for IPv4, without it for IPv6.
fn ip_packet(bytes: &[u8]) -> Option<VrrpPacket> {
    if bytes.first()? >> 4 == 4 {
        return split(bytes, if *bytes.get(9)? == AH { Wire::V4Ah } else { Wire::V4 });
    }
    let (header, message) = bytes.split_first_chunk::<40>()?;
    let address = |at: usize| IpAddr::from(Ipv6Addr::from(*header[at..].first_chunk::<16>().unwrap()));
    Some(VrrpPacket {
        ifindex: 1,
        source: address(8),
        destination: address(24),
        hops: header[7],
        ah: false,
        ip_header: Vec::new(),
        message: Bytes::copy_from_slice(message),
    })
}

fn with_checksum(packet: &VrrpPacket) -> Vec<u8> {
    let mut bytes = packet.message.to_vec();
    let message = &mut bytes[if packet.ah { 24 } else { 0 }..];
    let count = usize::from(message[3]);
    let length = match (packet.source.is_ipv6(), message[0] >> 4) {
        (true, _) => 8 + 16 * count,
        (false, 2) => 8 + 4 * count + Password::LEN,
        (false, _) => 8 + 4 * count,
    };
    let sum = match packet.source.is_ipv6() {
        true => Sum::default().pseudo_header(packet.source, packet.destination, PROTOCOL, length),
        false => Sum::default(),
    };
    let checksum = sum.bytes(&message[..6]).bytes(&message[8..length]).checksum();
    message[6..8].copy_from_slice(&checksum.to_be_bytes());
    bytes
}

/// Parses an ARP frame. An accepted frame must be encoded without a change, except for padding.
pub fn arp(frame: &[u8]) {
    if let Ok(repr) = arp::Repr::parse(frame) {
        assert!(frame.starts_with(&repr.emit()));
    }
}

/// Parses the beginning of a client's packet.
pub fn syn(packet: &[u8]) {
    let _ = crate::io::sys::segment::Segment::parse(packet);
    let _ = crate::io::sys::segment::Numbers::parse(packet);
}

/// Like `arp`, for neighbor discovery, and once more with a correct checksum.
pub fn ndp(frame: &[u8]) {
    let checksum = |frame: &[u8]| {
        let address = |at: usize| IpAddr::from(Ipv6Addr::from(*frame[at..].first_chunk::<16>().unwrap()));
        let end = 54 + usize::from(u16::from_be_bytes([frame[18], frame[19]]));
        let sum = Sum::default().pseudo_header(address(22), address(38), ndp::ICMPV6, end - 54);
        sum.bytes(&frame[54..56]).bytes(&frame[58..end]).checksum()
    };
    let mut frame = frame.to_vec();
    if ndp::Repr::parse(&frame) == Err(haclusterd_proto::ethernet::BadFrame::Field("checksum")) {
        let checksum = checksum(&frame);
        frame[56..58].copy_from_slice(&checksum.to_be_bytes());
    }
    if let Ok(repr) = ndp::Repr::parse(&frame) {
        assert!(frame.starts_with(&repr.emit()));
        let _ = ndp::Packet::check(&frame).unwrap().target_mac();
    }
}

pub mod seeds {
    use super::*;
    use crate::fuzz::read_all;
    use data_encoding::HEXLOWER;
    use haclusterd_proto::MacAddr;
    use std::net::Ipv4Addr;

    const MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);

    pub fn frames() -> Vec<Vec<u8>> {
        let addresses =
            Addresses { first: ([10, 0, 0, 1], 7946).into(), second: "[fd00::1]:7946".parse().ok() };
        let frames = [addresses.encode(), Number { series: 1, count: 2 }.encode(b"C")];
        frames.iter().map(|frame| [&[frame.len() as u8][..], &frame.repeat(3)].concat()).collect()
    }

    pub fn first_packets() -> Vec<Vec<u8>> {
        let first = |id: &[u8]| [&[0xc0, 0, 0, 0, 1, id.len() as u8][..], id, &[0; 8]].concat();
        let packets = [first(&KeyedIds::own([1; 16]).generate()), first(&[7; 20]), vec![0x40; 40]];
        packets.iter().map(|packet| [&[packet.len() as u8][..], &packet.repeat(3)].concat()).collect()
    }

    /// Packets that were recorded from other programs.
    pub fn vrrp() -> Vec<Vec<u8>> {
        let fixtures = read_all(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/vrrp"));
        let text = String::from_utf8(fixtures.concat()).unwrap();
        let packets = text.lines().filter(|line| !line.starts_with('#'));
        packets.map(|line| HEXLOWER.decode(line.as_bytes()).unwrap()).collect()
    }

    pub fn arp() -> Vec<Vec<u8>> {
        let (host, vip) = (Ipv4Addr::new(10, 0, 0, 1), Ipv4Addr::new(10, 0, 0, 100));
        let all = [
            arp::Repr::gratuitous_request(MAC, vip),
            arp::Repr::gratuitous_reply(MAC, vip),
            arp::Repr::probe(MAC, vip),
            arp::Repr::request(MAC, host, vip),
        ];
        all.iter().map(|repr| repr.emit().to_vec()).collect()
    }

    pub fn syn() -> Vec<Vec<u8>> {
        let tcp = [&[0x13, 0x88, 0, 80][..], &[0; 8], &[0x50, 0x02]].concat();
        let ipv4 = [0x45, 0, 0, 40, 0, 0, 0, 0, 64, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, 100];
        vec![[&ipv4[..], &tcp].concat(), [&[0x60, 0, 0, 0, 0, 20, 6, 64][..], &[0xfd; 32], &tcp].concat()]
    }

    pub fn ndp() -> Vec<Vec<u8>> {
        let [host, vip] = [1, 0x100].map(|last| Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, last));
        let all = [
            ndp::Repr::unsolicited(MAC, vip),
            ndp::Repr::question(MAC, host, vip, None),
            ndp::Repr::question(MAC, host, vip, Some(MAC)),
            ndp::Repr::probe(MAC, vip),
        ];
        all.iter().map(ndp::Repr::emit).collect()
    }
}
