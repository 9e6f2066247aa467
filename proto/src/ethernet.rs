//! The 14 bytes at the start of each Ethernet frame, and the errors of a frame.
//!
//! ```text
//!  0      6      12          14
//! +------+------+-----------+---------
//! |  to  | from | ethertype | payload
//! +------+------+-----------+---------
//! ```

use crate::units::MacAddr;

/// Length of the header in bytes.
pub(crate) const HEADER: usize = 14;

/// Receiver and sender of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// Hardware address of the receiver.
    pub to: MacAddr,
    /// Hardware address of the sender.
    pub from: MacAddr,
}

/// Why a frame is invalid. The sender made the mistake, because the kernel only passes on complete frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadFrame {
    /// The frame is too short.
    #[error("the frame has {have} bytes, at least {need} are needed")]
    Short {
        /// Minimum length in bytes.
        need: usize,
        /// Length of the frame in bytes.
        have: usize,
    },
    /// A field has a value that is not allowed here. Contains the name of the field.
    #[error("the frame's {0} is wrong")]
    Field(&'static str),
}

impl Header {
    /// Reads the header. The frame must have at least [`HEADER`] bytes.
    pub(crate) fn of(frame: &[u8]) -> Header {
        Header { to: MacAddr(octets(frame, 0)), from: MacAddr(octets(frame, 6)) }
    }

    pub(crate) fn emit(self, ethertype: u16) -> [u8; HEADER] {
        let mut bytes = [0; HEADER];
        bytes[..6].copy_from_slice(&self.to.0);
        bytes[6..12].copy_from_slice(&self.from.0);
        bytes[12..].copy_from_slice(&ethertype.to_be_bytes());
        bytes
    }
}

/// The `N` bytes from position `at`, which must be there.
pub(crate) fn octets<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    std::array::from_fn(|n| bytes[at + n])
}

pub(crate) fn at_least(frame: &[u8], need: usize) -> Result<(), BadFrame> {
    if frame.len() < need {
        return Err(BadFrame::Short { need, have: frame.len() });
    }
    Ok(())
}

pub(crate) fn require(holds: bool, field: &'static str) -> Result<(), BadFrame> {
    if holds { Ok(()) } else { Err(BadFrame::Field(field)) }
}
