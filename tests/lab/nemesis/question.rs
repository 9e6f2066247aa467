//! A question to all hosts about the VIP, in two forms: an ARP request, and an echo request as from a client with an
//! old neighbor entry. A host with the VIP answers both.
//!
//! Each question has a number, which the answers repeat.

use haclusterd_proto::MacAddr;
use haclusterd_proto::arp::{self, Operation, Repr};
use std::net::Ipv4Addr;

/// First bytes of the MAC address that sends the questions. The switch forwards no answers to it. The kernel sets the
/// bit 0x02 in the random address of a host, so that never begins with these.
pub const PROBE_MAC_PREFIX: [u8; 2] = [0x08, 0x5e];
/// IP and MAC address of the sender of echo requests. Each host has a permanent neighbor entry for it.
pub const ECHO_SENDER: (Ipv4Addr, &str) = (Ipv4Addr::new(10, 0, 0, 77), "08:5e:ff:ff:ff:ff");
const IPV4: u16 = 0x0800;
const ICMP: u8 = 1;
/// Length of an Ethernet header, an IPv4 header without options, and an echo message without data.
const ECHO_LEN: usize = 14 + 20 + 8;

/// A condition for a frame: size of the field (1, 2 or 4 bytes), its offset, and its value.
pub type Condition = (usize, u32, u32);

/// Matches frames in which a host shows that it has the VIP: ARP messages and IPv4 packets from the VIP's address.
pub fn answer_filters(vip: Ipv4Addr) -> [Vec<Condition>; 2] {
    let vip = vip.to_bits();
    [
        vec![(2, 12, arp::ETHERTYPE.into()), (4, 28, vip)],
        vec![(2, 12, IPV4.into()), (1, 23, ICMP.into()), (4, 26, vip)],
    ]
}

pub fn arp_probe(number: u32, vip: Ipv4Addr) -> [u8; arp::LEN] {
    let [c, d, e, f] = number.to_be_bytes();
    // An ARP probe has no sender address, so no host changes its neighbor entries.
    Repr::probe(MacAddr([PROBE_MAC_PREFIX[0], PROBE_MAC_PREFIX[1], c, d, e, f]), vip).emit()
}

pub fn echo_request(number: u32, vip: Ipv4Addr) -> [u8; ECHO_LEN] {
    let mut frame = [0; ECHO_LEN];
    frame[..6].copy_from_slice(&MacAddr::BROADCAST.0);
    frame[6..8].copy_from_slice(&PROBE_MAC_PREFIX);
    frame[8..12].fill(0xff);
    frame[12..14].copy_from_slice(&IPV4.to_be_bytes());
    frame[14] = 0x45;
    frame[17] = (ECHO_LEN - 14) as u8;
    frame[22..24].copy_from_slice(&[64, ICMP]);
    frame[26..30].copy_from_slice(&ECHO_SENDER.0.octets());
    frame[30..34].copy_from_slice(&vip.octets());
    frame[34] = 8;
    frame[38..].copy_from_slice(&number.to_be_bytes());
    let (header, echo) = (checksum(&frame[14..34]), checksum(&frame[34..]));
    frame[24..26].copy_from_slice(&header);
    frame[36..38].copy_from_slice(&echo);
    frame
}

/// Returns the number of the question that the frame answers. `None`: the frame is an announcement.
pub fn answered_question(frame: &[u8]) -> Option<u32> {
    if let Ok(arp) = Repr::parse(frame) {
        let MacAddr([a, b, rest @ ..]) = arp.target_mac;
        let ours = arp.operation == Operation::Reply && [a, b] == PROBE_MAC_PREFIX;
        return ours.then(|| u32::from_be_bytes(rest));
    }
    let echo = frame.get(34..ECHO_LEN)?;
    (echo[0] == 0).then(|| u32::from_be_bytes([echo[4], echo[5], echo[6], echo[7]]))
}

/// The Internet checksum of RFC 1071.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let sum: u32 = bytes.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]]))).sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    (!(folded as u16)).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const VIP: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 100);

    #[test]
    fn answer_repeats_the_number_of_its_question() {
        let asked = Repr::parse(&arp_probe(7, VIP)).unwrap();
        let mine = MacAddr([2, 0, 0, 0, 0, 1]);
        let answer = Repr {
            operation: Operation::Reply,
            sender_mac: mine,
            sender: VIP,
            target_mac: asked.sender_mac,
            ..Repr::request(mine, VIP, VIP)
        };
        assert_eq!(answered_question(&answer.emit()), Some(7));
        assert_eq!(answered_question(&Repr::gratuitous_reply(mine, VIP).emit()), None);

        let mut echo = echo_request(70_000, VIP);
        assert_eq!(answered_question(&echo), None, "a request is no answer");
        echo[34] = 0;
        assert_eq!(answered_question(&echo), Some(70_000));
    }

    #[test]
    fn checksum_of_a_message_with_its_checksum_is_zero() {
        let echo = echo_request(70_000, VIP);
        assert_eq!((checksum(&echo[14..34]), checksum(&echo[34..])), ([0, 0], [0, 0]));
    }
}
