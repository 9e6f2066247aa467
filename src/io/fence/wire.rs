//! Encodes and decodes the netlink messages of nf_tables (linux/netlink.h, linux/netfilter/nfnetlink.h).
//!
//! Headers are in the host's byte order. Numbers in the attributes of nf_tables are in network byte order. Everything
//! is padded to four bytes.
//!
//! ```text
//! 0        4      6       8          12     16       17        18            20
//! +--------+------+-------+----------+------+--------+---------+-------------+--------------+
//! | length | kind | flags | sequence | port | family | version | resource id | attributes … |
//! +--------+------+-------+----------+------+--------+---------+-------------+--------------+
//! attribute: length (2), kind (2), value
//! ```

use super::table::NFT_MSG_DELTABLE;
pub use crate::io::netlink::attributes::{Bytes, attribute, attributes, octets, text};
use rustix::io::Errno;

// The kernel's names and numbers.
const NLM_F_REQUEST: u16 = 0x1;
pub const NLM_F_DUMP: u16 = 0x300;
pub const NLM_F_CREATE: u16 = 0x400;
pub const NLM_F_APPEND: u16 = 0x800;
const NLM_F_ACK: u16 = 0x4;
/// In an answer: the list changed while it was read.
const NLM_F_DUMP_INTR: u16 = 0x10;

const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
/// The attribute of an error message that has an explanation in words.
const NLMSGERR_ATTR_MSG: u16 = 1;

const NFNL_SUBSYS_NFTABLES: u16 = 10;
const NFNL_MSG_BATCH_BEGIN: u16 = 16;
const NFNL_MSG_BATCH_END: u16 = 17;
const NFNL_BATCH_GENID: u16 = 1;

const NFPROTO_UNSPEC: u8 = 0;
const NFPROTO_NETDEV: u8 = 5;

/// Length of a netlink header in bytes.
const HEADER_LENGTH: usize = 16;
/// Length of the header that follows it in messages of netfilter: family, version and resource ID.
const FAMILY_HEADER_LENGTH: usize = 4;
/// Where the flags are in a netlink header.
const FLAGS_OFFSET: usize = 6;

impl Bytes {
    fn message(
        &mut self,
        kind: u16,
        flags: u16,
        sequence: u32,
        family: u8,
        resource: u16,
        fill: impl FnOnce(&mut Bytes),
    ) {
        let start = self.0.len();
        self.0.extend([0; 4]);
        self.0.extend(kind.to_ne_bytes());
        self.0.extend((flags | NLM_F_REQUEST).to_ne_bytes());
        self.0.extend(sequence.to_ne_bytes());
        self.0.extend([0, 0, 0, 0, family, 0]);
        self.0.extend(resource.to_be_bytes());
        fill(self);
        let len = u32::try_from(self.0.len() - start).unwrap_or(0);
        self.put(start, &len.to_ne_bytes());
    }
}

fn nf_tables(kind: u8) -> u16 {
    NFNL_SUBSYS_NFTABLES << 8 | u16::from(kind)
}

/// A request for information about tables of the family netdev. `kind`: `NFT_MSG_GET…`.
pub fn request(kind: u8, flags: u16, sequence: u32, fill: impl FnOnce(&mut Bytes)) -> Vec<u8> {
    let mut bytes = Bytes::default();
    bytes.message(nf_tables(kind), flags, sequence, NFPROTO_NETDEV, 0, fill);
    bytes.0
}

/// The step that the kernel refuses if the process lacks the necessary capability.
pub const BEGIN_STEP: &str = "begin a transaction";

/// An nftables transaction. The kernel carries out all of its messages or none.
#[derive(Debug)]
pub struct Batch {
    bytes: Bytes,
    /// Where the last message begins. 0: there is none.
    last_start: usize,
    first_sequence: u32,
    /// What each message does, in words that can follow "the kernel refused to".
    steps: Vec<&'static str>,
}

impl Batch {
    /// Begins a transaction. `generation`: the kernel refuses the transaction with [`Errno::RESTART`] if the ruleset
    /// has another generation. `None`: any generation.
    pub fn begin(first_sequence: u32, generation: Option<u32>) -> Batch {
        let mut bytes = Bytes::default();
        bytes.message(
            NFNL_MSG_BATCH_BEGIN,
            0,
            first_sequence,
            NFPROTO_UNSPEC,
            NFNL_SUBSYS_NFTABLES,
            |begin| {
                if let Some(generation) = generation {
                    begin.number(NFNL_BATCH_GENID, generation);
                }
            },
        );
        Batch { bytes, last_start: 0, first_sequence, steps: vec![BEGIN_STEP] }
    }

    /// Adds a message. `step`: what it does, in words that can follow "the kernel refused to".
    pub fn add(&mut self, kind: u8, flags: u16, step: &'static str, fill: impl FnOnce(&mut Bytes)) {
        let sequence = self.next_sequence();
        self.last_start = self.bytes.0.len();
        self.bytes.message(nf_tables(kind), flags, sequence, NFPROTO_NETDEV, 0, fill);
        self.steps.push(step);
    }

    /// Completes the transaction and returns its bytes. The last message requests an acknowledgement, which stands for
    /// the whole transaction. The end itself is only acknowledged since Linux 6.10.
    pub fn seal(&mut self) -> &[u8] {
        let at = self.last_start + FLAGS_OFFSET;
        let flags = u16::from_ne_bytes([self.bytes.0[at], self.bytes.0[at + 1]]) | NLM_F_ACK;
        self.bytes.put(at, &flags.to_ne_bytes());
        let end = self.next_sequence();
        self.bytes.message(NFNL_MSG_BATCH_END, 0, end, NFPROTO_UNSPEC, NFNL_SUBSYS_NFTABLES, |_| ());
        &self.bytes.0
    }

    pub fn is_empty(&self) -> bool {
        self.last_start == 0
    }

    /// The first sequence number after this transaction.
    pub fn next_sequence(&self) -> u32 {
        self.first_sequence.wrapping_add(u32::try_from(self.steps.len()).unwrap_or(0))
    }

    /// Whether this is the sequence number of the last message.
    pub fn ends_with(&self, sequence: u32) -> bool {
        sequence == self.next_sequence().wrapping_sub(1)
    }

    /// What the message with this sequence number does. `None`: it is not part of this transaction.
    pub fn step(&self, sequence: u32) -> Option<&'static str> {
        self.steps.get(usize::try_from(sequence.wrapping_sub(self.first_sequence)).ok()?).copied()
    }
}

/// A message from the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Message<'a> {
    pub sequence: u32,
    pub reply: Reply<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reply<'a> {
    Acknowledged,
    Refused {
        errno: Errno,
        text: Option<&'a str>,
    },
    /// An answer to a request. `consistent`: the list did not change while it was read.
    Answer {
        attributes: &'a [u8],
        consistent: bool,
    },
    /// The end of a list.
    Done,
}

/// The messages in a datagram. Ends at the first one that is malformed.
pub fn messages(datagram: &[u8]) -> impl Iterator<Item = Message<'_>> {
    let mut rest = datagram;
    std::iter::from_fn(move || {
        let len = usize::try_from(u32::from_ne_bytes(octets(rest, 0)?)).ok()?;
        let message = rest.get(..len)?;
        rest = rest.get(len.next_multiple_of(4)..).unwrap_or_default();
        Some(Message { sequence: u32::from_ne_bytes(octets(message, 8)?), reply: reply(message)? })
    })
}

/// Whether one of these events says that a table was deleted.
pub fn has_deleted_table(datagram: &[u8]) -> bool {
    let mut rest = datagram;
    while let Some(length) = octets(rest, 0).map(u32::from_ne_bytes).filter(|length| *length > 0) {
        if octets(rest, 4).map(u16::from_ne_bytes) == Some(nf_tables(NFT_MSG_DELTABLE)) {
            return true;
        }
        rest = rest.get((length as usize).next_multiple_of(4)..).unwrap_or_default();
    }
    false
}

fn reply(message: &[u8]) -> Option<Reply<'_>> {
    let flags = u16::from_ne_bytes(octets(message, FLAGS_OFFSET)?);
    match u16::from_ne_bytes(octets(message, 4)?) {
        NLMSG_DONE => Some(Reply::Done),
        NLMSG_ERROR => {
            let code = i32::from_ne_bytes(octets(message, HEADER_LENGTH)?);
            // Before it is the header of the request, without its content, because the socket has NETLINK_CAP_ACK set.
            let extra = message.get(HEADER_LENGTH + 4 + HEADER_LENGTH..).unwrap_or_default();
            Some(match code.saturating_neg() {
                0 => Reply::Acknowledged,
                code => Reply::Refused {
                    errno: errno(code),
                    text: attribute(extra, NLMSGERR_ATTR_MSG).and_then(text),
                },
            })
        }
        _ => Some(Reply::Answer {
            attributes: message.get(HEADER_LENGTH + FAMILY_HEADER_LENGTH..)?,
            consistent: flags & NLM_F_DUMP_INTR == 0,
        }),
    }
}

fn errno(code: i32) -> Errno {
    // Linux has no other error numbers.
    if (1..4096).contains(&code) { Errno::from_raw_os_error(code) } else { Errno::BADMSG }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn hex(text: &str) -> Vec<u8> {
        data_encoding::HEXLOWER.decode(text.replace(' ', "").as_bytes()).unwrap()
    }

    /// What nft 1.0.6 sends for `delete table netdev t`, except for the generation and the acknowledgement.
    #[cfg(target_endian = "little")]
    #[test]
    fn transaction_has_the_bytes_that_nft_sends() {
        let mut batch = Batch::begin(7, Some(0x0102));
        assert!(batch.is_empty());
        batch.add(2, 0, "delete", |table| {
            table.text(1, "t");
        });
        let begin = "1c000000 1000 0100 07000000 00000000 00 00 000a 0800 0100 00000102";
        let delete = "1c000000 020a 0500 08000000 00000000 05 00 0000 0600 0100 74000000";
        let end = "14000000 1100 0100 09000000 00000000 00 00 000a";
        assert_eq!(batch.seal(), hex(&[begin, delete, end].concat()));
        assert_eq!(batch.next_sequence(), 9);
        assert!(batch.ends_with(8) && !batch.is_empty());
        assert_eq!(batch.step(6), None);
        assert_eq!(batch.step(7), Some(BEGIN_STEP));
        assert_eq!(batch.step(8), Some("delete"));
        assert_eq!(batch.step(9), None);
    }

    #[cfg(target_endian = "little")]
    #[test]
    fn replies_of_the_kernel_are_decoded() {
        let acknowledged =
            "24000000 0200 0001 08000000 00000000 00000000 14000000 020a 0500 08000000 00000000";
        let refused = "30000000 0200 0003 09000000 00000000 feffffff 14000000 020a 0500 09000000 00000000
                       0b00 0100 6e6f2073657400 00";
        let answer = "1c000000 000a 1200 0a000000 00000000 05 00 0007 0800 0200 00000001";
        let done = "14000000 0300 0200 0b000000 00000000 00000000";
        let all = hex(&[acknowledged, refused, answer, done].concat().replace('\n', ""));
        let replies: Vec<_> = messages(&all).map(|message| (message.sequence, message.reply)).collect();
        let attributes = &hex("0800 0200 00000001");
        assert_eq!(
            replies,
            [
                (8, Reply::Acknowledged),
                (9, Reply::Refused { errno: Errno::NOENT, text: Some("no set") }),
                (10, Reply::Answer { attributes, consistent: false }),
                (11, Reply::Done),
            ]
        );
        assert_eq!(attribute(attributes, 2), Some(&[0, 0, 0, 1][..]));
        assert_eq!(attribute(attributes, 1), None);
    }

    #[test]
    fn nested_attributes_are_padded() {
        let mut bytes = Bytes::default();
        bytes.nest(4, |nest| {
            nest.text(3, "ab").long(5, 300);
        });
        let nest = attribute(&bytes.0, 4).unwrap();
        assert_eq!(bytes.0.len(), 4 + 8 + 12);
        assert_eq!(attribute(nest, 3).and_then(text), Some("ab"));
        assert_eq!(attribute(nest, 5), Some(&300_u64.to_be_bytes()[..]));
    }

    proptest! {
        #[test]
        fn no_input_makes_the_decoder_panic(datagram in prop::collection::vec(any::<u8>(), 0..256)) {
            for message in messages(&datagram) {
                if let Reply::Answer { attributes: found, .. } = message.reply {
                    attributes(found).for_each(drop);
                }
            }
            attributes(&datagram).for_each(drop);
        }
    }
}
