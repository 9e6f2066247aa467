//! Encodes and decodes netlink attributes (linux/netlink.h): length, kind and value, padded to four bytes.

const NLA_F_NESTED: u16 = 0x8000;
/// The two highest bits of an attribute's kind are flags. These are the others.
const NLA_TYPE_MASK: u16 = 0x3fff;

/// Builds attributes or messages, one after the other.
#[derive(Debug, Default)]
pub(crate) struct Bytes(pub Vec<u8>);

impl Bytes {
    /// Adds an attribute with these bytes.
    pub(crate) fn bytes(&mut self, kind: u16, value: &[u8]) -> &mut Bytes {
        self.attribute(kind, |inner| inner.0.extend_from_slice(value))
    }

    /// Adds an attribute with a text that ends with a zero byte.
    pub(crate) fn text(&mut self, kind: u16, value: &str) -> &mut Bytes {
        self.attribute(kind, |inner| {
            inner.0.extend_from_slice(value.as_bytes());
            inner.0.push(0);
        })
    }

    /// Adds an attribute with a 32-bit number in network byte order.
    pub(crate) fn number(&mut self, kind: u16, value: u32) -> &mut Bytes {
        self.bytes(kind, &value.to_be_bytes())
    }

    /// Adds an attribute with a 64-bit number in network byte order.
    pub(crate) fn long(&mut self, kind: u16, value: u64) -> &mut Bytes {
        self.bytes(kind, &value.to_be_bytes())
    }

    /// Adds an attribute that consists of the attributes that `fill` adds.
    pub(crate) fn nest(&mut self, kind: u16, fill: impl FnOnce(&mut Bytes)) -> &mut Bytes {
        self.attribute(kind | NLA_F_NESTED, fill)
    }

    fn attribute(&mut self, kind: u16, fill: impl FnOnce(&mut Bytes)) -> &mut Bytes {
        let start = self.0.len();
        self.0.extend([0; 4]);
        fill(self);
        // All callers stay far below 64 KiB. If one did not, the kernel would refuse the message.
        let len = u16::try_from(self.0.len() - start).unwrap_or(0);
        self.put(start, &len.to_ne_bytes());
        self.put(start + 2, &kind.to_ne_bytes());
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    /// Overwrites bytes.
    pub(crate) fn put(&mut self, at: usize, value: &[u8]) {
        self.0[at..at + value.len()].copy_from_slice(value);
    }
}

impl AsRef<[u8]> for Bytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Kind and value of each attribute of a message or of a nested attribute.
pub(crate) fn attributes(bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let len = usize::from(u16::from_ne_bytes(octets(rest, 0)?));
        let kind = u16::from_ne_bytes(octets(rest, 2)?) & NLA_TYPE_MASK;
        let value = rest.get(4..len)?;
        rest = rest.get(len.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

/// The value of the first attribute of this kind.
pub(crate) fn attribute(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(found, _)| *found == kind).map(|(_, value)| value)
}

pub(crate) fn text(value: &[u8]) -> Option<&str> {
    std::str::from_utf8(value.strip_suffix(&[0]).unwrap_or(value)).ok()
}

pub(crate) fn octets<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..at + N)?.try_into().ok()
}
