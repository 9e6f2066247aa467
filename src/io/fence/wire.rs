//! Encodes the netlink messages of nf_tables (linux/netfilter/nfnetlink.h). Their numbers are in network byte
//! order.
//!
//! ```text
//! 0        1         2             4
//! +--------+---------+-------------+--------------+
//! | family | version | resource id | attributes … |   after the netlink header
//! +--------+---------+-------------+--------------+
//! ```

use super::table::Family;
pub(crate) use crate::io::sys::netlink::attributes::{Bytes, attribute, attributes, octets, text};
use crate::io::sys::netlink::blocking::Requests;
pub(crate) use crate::io::sys::netlink::blocking::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_DUMP};
use std::net::IpAddr;

// The kernel's names and numbers.
const NFNL_SUBSYS_NFTABLES: u16 = 10;
const NFNL_MSG_BATCH_BEGIN: u16 = 16;
const NFNL_MSG_BATCH_END: u16 = 17;
const NFNL_BATCH_GENID: u16 = 1;

const NFPROTO_UNSPEC: u8 = 0;

/// The family of a table, with the kernel's number for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TableFamily {
    Inet = 1,
    Ip = 2,
    Arp = 3,
    Netdev = 5,
    Ip6 = 10,
}

impl TableFamily {
    pub(crate) const ALL: [TableFamily; 5] =
        [TableFamily::Netdev, TableFamily::Ip, TableFamily::Ip6, TableFamily::Arp, TableFamily::Inet];

    /// The families of the addresses in the packets that such a table sees.
    pub(crate) fn address_families(self) -> impl Iterator<Item = Family> {
        Family::BOTH.into_iter().filter(move |family| self.sees(*family))
    }

    /// Whether such a table sees frames of any protocol, so that each rule must test the ethertype.
    pub(crate) fn sees_all_ethertypes(self) -> bool {
        self == TableFamily::Netdev
    }

    pub(crate) fn sees(self, family: Family) -> bool {
        match self {
            TableFamily::Netdev | TableFamily::Inet => true,
            TableFamily::Ip | TableFamily::Arp => family == Family::V4,
            TableFamily::Ip6 => family == Family::V6,
        }
    }
}

impl From<Family> for TableFamily {
    fn from(family: Family) -> TableFamily {
        if family == Family::V4 { TableFamily::Ip } else { TableFamily::Ip6 }
    }
}

/// Length of the header that messages of netfilter have before their attributes.
pub(crate) const FAMILY_HEADER_LENGTH: usize = 4;

fn nf_tables(kind: u8) -> u16 {
    NFNL_SUBSYS_NFTABLES << 8 | u16::from(kind)
}

/// Adds a message about tables of a family.
pub(crate) fn add(
    requests: &mut Requests,
    family: TableFamily,
    kind: u8,
    flags: u16,
    fill: impl FnOnce(&mut Bytes),
) {
    requests.add(nf_tables(kind), flags, |bytes| {
        bytes.0.extend([family as u8, 0, 0, 0]);
        fill(bytes);
    });
}

/// Adds the message that begins or ends a transaction.
fn add_boundary(requests: &mut Requests, kind: u16, generation: Option<u32>) {
    requests.add(kind, 0, |bytes| {
        bytes.0.extend([NFPROTO_UNSPEC, 0]);
        bytes.0.extend(NFNL_SUBSYS_NFTABLES.to_be_bytes());
        if let Some(generation) = generation {
            bytes.number(NFNL_BATCH_GENID, generation);
        }
    });
}

/// The step that the kernel refuses if the process lacks the necessary capability.
pub(crate) const BEGIN_STEP: &str = "begin a transaction";

/// An nftables transaction. The kernel carries out all of its messages or none.
#[derive(Debug)]
pub(crate) struct Batch {
    requests: Requests,
    /// What each message does, in words that can follow "the kernel refused to".
    steps: Vec<&'static str>,
    /// The family of the tables in the next messages.
    family: TableFamily,
    /// The families in which the transaction has a table.
    families: &'static [TableFamily],
}

impl Batch {
    /// Begins a transaction. `generation`: the kernel refuses the transaction with `ERESTART` if the ruleset
    /// has another generation. `None`: any generation.
    pub(crate) fn begin(generation: Option<u32>) -> Batch {
        let mut requests = Requests::default();
        add_boundary(&mut requests, NFNL_MSG_BATCH_BEGIN, generation);
        Batch { requests, steps: vec![BEGIN_STEP], family: TableFamily::Netdev, families: &[] }
    }

    /// Like [`Batch::begin`], for changes of tables with the same name in these families.
    pub(crate) fn for_tables(generation: Option<u32>, families: &'static [TableFamily]) -> Batch {
        Batch { families, ..Batch::begin(generation) }
    }

    /// Calls `fill` for each of these tables.
    pub(crate) fn in_each_table(&mut self, fill: impl Fn(&mut Batch)) {
        for family in self.families {
            self.in_family(*family, &fill);
        }
    }

    /// Calls `fill` for each of these tables that sees addresses of this family.
    pub(crate) fn in_each_table_for(&mut self, family: Family, fill: impl Fn(&mut Batch)) {
        for table in self.families.iter().filter(|table| table.sees(family)) {
            self.in_family(*table, &fill);
        }
    }

    /// The family of the tables in the next messages.
    pub(crate) fn family(&self) -> TableFamily {
        self.family
    }

    /// Lets the messages that `fill` adds be about tables of this family, instead of netdev.
    pub(crate) fn in_family(&mut self, family: TableFamily, fill: impl FnOnce(&mut Batch)) {
        let before = std::mem::replace(&mut self.family, family);
        fill(self);
        self.family = before;
    }

    /// Adds a message. `step`: what it does, in words that can follow "the kernel refused to".
    pub(crate) fn add(&mut self, kind: u8, flags: u16, step: &'static str, fill: impl FnOnce(&mut Bytes)) {
        add(&mut self.requests, self.family, kind, flags, fill);
        self.steps.push(step);
    }

    /// Completes the transaction. Returns its messages, and the step of each except the end. The last step
    /// requests an acknowledgement, which stands for the whole transaction. The end itself is only acknowledged
    /// since Linux 6.10.
    pub(crate) fn seal(mut self) -> (Requests, Vec<&'static str>) {
        self.requests.acknowledge_last();
        add_boundary(&mut self.requests, NFNL_MSG_BATCH_END, None);
        (self.requests, self.steps)
    }

    /// Number of messages.
    pub(crate) fn len(&self) -> u32 {
        self.steps.len() as u32 - 1
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The address as the kernel has it in packets and sets.
pub(crate) fn address_bytes(addr: IpAddr) -> Vec<u8> {
    match addr {
        IpAddr::V4(addr) => addr.octets().into(),
        IpAddr::V6(addr) => addr.octets().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(text: &str) -> Vec<u8> {
        data_encoding::HEXLOWER.decode(text.replace(' ', "").as_bytes()).unwrap()
    }

    /// What nft 1.0.6 sends for `delete table netdev t`, except for the generation and the acknowledgement.
    #[cfg(target_endian = "little")]
    #[test]
    fn transaction_has_the_bytes_that_nft_sends() {
        let mut batch = Batch::begin(Some(0x0102));
        assert!(batch.is_empty());
        batch.add(2, 0, "delete", |table| {
            table.text(1, "t");
        });
        let begin = "1c000000 1000 0100 07000000 00000000 00 00 000a 0800 0100 00000102";
        let delete = "1c000000 020a 0500 08000000 00000000 05 00 0000 0600 0100 74000000";
        let end = "14000000 1100 0100 09000000 00000000 00 00 000a";
        assert!(!batch.is_empty());
        let (requests, steps) = batch.seal();
        assert_eq!(requests.numbered(7), hex(&[begin, delete, end].concat()));
        assert_eq!(steps, [BEGIN_STEP, "delete"]);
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
}
