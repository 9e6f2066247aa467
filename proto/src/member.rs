//! What a member publishes about itself, and how it is signed.
//!
//! Other members relay these records, so a connection does not prove who wrote them. Each record therefore travels
//! with its author's signature, and each reader verifies it with the author's key from the cluster document. It travels
//! as ASCII text, because chitchat's values are text.

pub use crate::control::Health;

use crate::codec::{self, DecodeError, EncodeError};
use crate::units::{Incarnation, MacAddr, NodeId, Priority, Role, VipId, check_name};
use data_encoding::BASE64_NOPAD;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// Maximum length of the reason in bytes. `members` shows it in one line.
pub(crate) const MAX_REASON: usize = 256;
/// Maximum number of MAC addresses in a record. A node with more sends all in its [`Readiness`](crate::readiness::Readiness).
pub const MAX_MACS: usize = 16;
/// Maximum number of listening sockets that other nodes learn, and test.
pub(crate) const MAX_SOCKETS: usize = 8;
/// Maximum number of VIPs whose connections are balanced among the nodes.
pub const MAX_BALANCED_VIPS: usize = 8;
/// Maximum number of checks.
pub const MAX_CHECKS: usize = 16;
/// Maximum length of a check's name in bytes.
pub const MAX_CHECK_NAME: usize = 32;
/// Maximum length of a check's reason in bytes.
const MAX_CHECK_REASON: usize = 100;
/// Maximum length of the version in bytes: a release number with a suffix.
pub const MAX_VERSION: usize = 32;
/// Maximum length of an encoded record in bytes. With all fields at their limits, it has about 3,100.
pub(crate) const MAX_RECORD: usize = 4096;
/// Maximum length of a signature in bytes. An ECDSA P-256 signature in DER has at most 72.
pub(crate) const MAX_SIGNATURE: usize = 72;
/// Maximum length of a signed record as text, in bytes: the limits above, with four characters for three bytes.
pub const MAX_TEXT: usize = 6_144;

/// Begins the reason of a check whose log disk is full, read-only or hangs. A record has no field for the
/// cause, so these words are part of its format, and never change.
pub const LOG_DISK: &str = "the log disk";

/// Begins the reason of a check that a VIP names, but the node lacks. These words are part of the format too.
pub const MISSING_CHECK: &str = "a VIP needs this check";

/// Part of the signed bytes, so that no other signature of the key is valid for a record.
const DOMAIN: &[u8] = b"haclusterd member v1\0";

/// What a member publishes about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// ID of the node. It must match the key that signed the record.
    pub node: NodeId,
    /// The node's name in logs and commands.
    pub name: String,
    /// Address at which other members reach it.
    pub addr: SocketAddr,
    /// Whether the node may own VIPs, or only vote.
    pub role: Role,
    /// Priority as configured: 1 to 254.
    pub base_priority: u8,
    /// Effective priority. `None`: it is ineligible.
    pub priority: Option<u8>,
    /// The worst result of its checks.
    pub health: Health,
    /// Why the health or the priority is as it is, for operators.
    pub reason: String,
    /// The state of each check, in the order of the configuration: at most [`MAX_CHECKS`].
    pub checks: Vec<CheckState>,
    /// MAC addresses from which the node may answer for its addresses: at most [`MAX_MACS`].
    pub macs: Vec<MacAddr>,
    /// Digest of its VIPs and timers. It shows whether two nodes have the same configuration.
    pub config_digest: u64,
    /// The version of the cluster settings that it uses. 0: its own configuration.
    pub settings: u64,
    /// Version of the node's daemon. Empty: unknown.
    pub version: String,
    /// The incarnation that has published the record.
    pub incarnation: Incarnation,
    /// Rises with each start of the node's daemon.
    pub generation: u64,
    /// Rises with each record of one generation.
    pub seq: u64,
    /// It leaves the cluster for good.
    pub leaving: bool,
    /// An operator has put it in standby: it owns no VIP.
    pub standby: bool,
    /// Sockets at which its nginx accepts connections to its VIPs: all addresses of a family, or one VIP.
    pub sockets: Vec<SocketAddr>,
    /// Key with which members can connect to the node even while outsiders flood it with connections.
    pub dial_key: [u8; 16],
    /// The VIPs for which the node is ready as a real server, with its own addresses on their networks: one for each family.
    pub real_servers: Vec<(VipId, IpAddr)>,
}

/// The state of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckState {
    /// Name of the check, as configured.
    pub name: String,
    /// Result of the check.
    pub health: Health,
    /// Its effect on the priority. `None`: it makes the node ineligible.
    pub priority_change: Option<i16>,
    /// What is wrong, after the check's name and a colon. Empty if all is well.
    pub reason: String,
}

/// Why a check does not pass, as far as decisions depend on that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckCause {
    /// The node lacks the check. It then only counts for the VIPs that name it.
    Missing,
    /// The log disk is full, read-only or hangs.
    LogDisk,
    /// Anything else, or the check passes.
    Other,
}

/// A record with its author's signature. The record's bytes are kept as they were signed, because
/// encoding it again could give other bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedRecord {
    /// The encoded [`MemberRecord`].
    pub record: Vec<u8>,
    /// The author's signature of [`SignedRecord::message`] (ECDSA P-256, DER).
    pub signature: Vec<u8>,
}

/// Why a member record is invalid. Its author or the node that relayed it made the mistake.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// The text is longer than [`MAX_TEXT`]. Contains its length in bytes.
    #[error("member record has {0} characters, limit {MAX_TEXT}")]
    TooLong(usize),
    /// The text is not base64 without padding.
    #[error("member record is not base64")]
    NotBase64,
    /// The record or its signature cannot be decoded.
    #[error("member record: {0}")]
    Undecodable(#[from] DecodeError),
    /// A field has an invalid value or is too long. Contains the name of the field.
    #[error("member record has an invalid {0}")]
    Unsound(&'static str),
}

impl MemberRecord {
    /// The record of a member that has not published one yet.
    #[must_use]
    pub fn new(node: NodeId, name: String, addr: SocketAddr, incarnation: Incarnation) -> MemberRecord {
        MemberRecord {
            node,
            name,
            addr,
            role: Role::Member,
            base_priority: Priority::DEFAULT.0,
            priority: None,
            health: Health::Unknown,
            reason: String::new(),
            checks: Vec::new(),
            macs: Vec::new(),
            config_digest: 0,
            settings: 0,
            version: String::new(),
            incarnation,
            generation: 0,
            seq: 0,
            leaving: false,
            standby: false,
            sockets: Vec::new(),
            dial_key: [0; 16],
            real_servers: Vec::new(),
        }
    }

    /// The first field with an invalid value, if there is one.
    fn flaw(&self) -> Option<&'static str> {
        [
            (check_name(&self.name).is_ok(), "name"),
            (is_line(&self.reason, MAX_REASON), "reason"),
            (is_line(&self.version, MAX_VERSION), "version"),
            (
                self.checks.len() <= MAX_CHECKS && self.checks.iter().all(CheckState::is_sound),
                "list of checks",
            ),
            (self.macs.len() <= MAX_MACS, "list of MAC addresses"),
            (self.sockets.len() <= MAX_SOCKETS, "list of sockets"),
            (self.real_servers.len() <= 2 * MAX_BALANCED_VIPS, "list of real servers"),
        ]
        .into_iter()
        .find_map(|(sound, what)| (!sound).then_some(what))
    }

    /// Returns true if all fields keep their limits.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.flaw().is_none()
    }

    /// Shortens all fields to their limits: the messages of checks, and lists that depend on the configuration.
    #[must_use]
    pub fn bounded(mut self) -> MemberRecord {
        self.reason = line(&self.reason, MAX_REASON);
        self.version = line(&self.version, MAX_VERSION);
        self.checks.truncate(MAX_CHECKS);
        self.checks.iter_mut().for_each(CheckState::bound);
        self.macs.truncate(MAX_MACS);
        self.sockets.truncate(MAX_SOCKETS);
        self.real_servers.truncate(2 * MAX_BALANCED_VIPS);
        self
    }

    /// The record as bytes, to be signed.
    pub fn encode(&self) -> Result<Vec<u8>, EncodeError> {
        codec::encode(self, MAX_RECORD)
    }
}

/// What a reason says about the check of this name. `None`: it is not about that check.
#[must_use]
pub fn after_name<'a>(check: &str, reason: &'a str) -> Option<&'a str> {
    reason.strip_prefix(check)?.strip_prefix(": ")
}

impl CheckState {
    /// The only place that reads the words of a reason.
    #[must_use]
    pub fn cause(&self) -> CheckCause {
        match after_name(&self.name, &self.reason) {
            Some(why) if why.starts_with(MISSING_CHECK) => CheckCause::Missing,
            Some(why) if why.starts_with(LOG_DISK) => CheckCause::LogDisk,
            _ => CheckCause::Other,
        }
    }

    /// Returns true if it has no result, or only counts as passed. A check that has really passed gives no reason.
    #[must_use]
    pub fn is_unproven(&self) -> bool {
        self.health == Health::Unknown || (self.health == Health::Ok && !self.reason.is_empty())
    }

    fn is_sound(&self) -> bool {
        is_line(&self.name, MAX_CHECK_NAME) && is_line(&self.reason, MAX_CHECK_REASON)
    }

    fn bound(&mut self) {
        self.name = line(&self.name, MAX_CHECK_NAME);
        self.reason = line(&self.reason, MAX_CHECK_REASON);
    }
}

/// Returns true if the text has at most `max` bytes and no control characters, because terminals show it.
fn is_line(text: &str, max: usize) -> bool {
    text.len() <= max && !text.contains(char::is_control)
}

/// Shortens a text to `max` bytes, and replaces its control characters by spaces.
#[must_use]
pub fn line(text: &str, max: usize) -> String {
    let mut line: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    line.truncate((0..=max.min(line.len())).rev().find(|&at| line.is_char_boundary(at)).unwrap_or(0));
    line
}

impl SignedRecord {
    /// The bytes that the author's key signs.
    #[must_use]
    pub fn message(record: &[u8]) -> Vec<u8> {
        [DOMAIN, record].concat()
    }

    /// Decodes the record and checks its fields, but not the signature.
    ///
    /// # Errors
    /// The record cannot be decoded, or a field has an invalid value.
    pub fn open(&self) -> Result<MemberRecord, MemberError> {
        let record: MemberRecord = codec::decode(&self.record)?;
        record.flaw().map_or(Ok(record), |what| Err(MemberError::Unsound(what)))
    }

    /// The signed record as text.
    pub fn encode(&self) -> Result<String, EncodeError> {
        Ok(BASE64_NOPAD.encode(&codec::encode(self, MAX_TEXT / 4 * 3)?))
    }

    /// Reads a signed record from text. [`SignedRecord::open`] then decodes the record itself.
    ///
    /// # Errors
    /// The text is too long or not base64, or one of its parts is too long.
    pub fn decode(text: &str) -> Result<SignedRecord, MemberError> {
        if text.len() > MAX_TEXT {
            return Err(MemberError::TooLong(text.len()));
        }
        let bytes = BASE64_NOPAD.decode(text.as_bytes()).map_err(|_| MemberError::NotBase64)?;
        let signed: SignedRecord = codec::decode(&bytes)?;
        [
            (signed.record.len() <= MAX_RECORD, "length"),
            (signed.signature.len() <= MAX_SIGNATURE, "signature"),
        ]
        .into_iter()
        .find_map(|(sound, what)| (!sound).then_some(what))
        .map_or(Ok(signed), |what| Err(MemberError::Unsound(what)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn record() -> MemberRecord {
        MemberRecord {
            real_servers: vec![(VipId::of(&[]), [0xfd; 16].into()); 2 * MAX_BALANCED_VIPS],
            node: NodeId([7; 16]),
            name: "lb1".into(),
            addr: "192.0.2.1:7400".parse().unwrap(),
            role: Role::Member,
            base_priority: 100,
            priority: Some(90),
            health: Health::Warn,
            reason: "one of two workers answers".into(),
            checks: vec![check("slow", "no answer")],
            macs: vec![MacAddr([2; 6])],
            config_digest: 5,
            settings: 3,
            version: "0.1.0".into(),
            incarnation: Incarnation(3),
            generation: 4,
            seq: 9,
            leaving: false,
            standby: false,
            sockets: vec!["0.0.0.0:80".parse().unwrap()],
            dial_key: [255; 16],
        }
    }

    fn check(name: &str, reason: &str) -> CheckState {
        CheckState {
            name: name.into(),
            health: Health::Warn,
            priority_change: Some(-10),
            reason: reason.into(),
        }
    }

    fn signed(record: &MemberRecord) -> SignedRecord {
        let record = codec::encode(record, codec::MAX).unwrap();
        SignedRecord { record, signature: vec![1; 72] }
    }

    #[test]
    fn records_are_read_as_they_were_written() {
        let sent = signed(&record());
        let text = sent.encode().unwrap();
        assert!(text.is_ascii() && text.len() < MAX_TEXT);
        let read = SignedRecord::decode(&text).unwrap();
        assert_eq!(read, sent);
        assert_eq!(read.open().unwrap(), record());
    }

    #[test]
    fn largest_record_fits() {
        let mut large = record();
        large.name = "x".repeat(63);
        large.addr = "[2001:db8::1]:65535".parse().unwrap();
        large.reason = "\u{10ffff}".repeat(64);
        large.checks = vec![check(&"x".repeat(MAX_CHECK_NAME), &"x".repeat(MAX_CHECK_REASON)); MAX_CHECKS];
        large.macs = vec![MacAddr::BROADCAST; MAX_MACS];
        large.sockets = vec![large.addr; MAX_SOCKETS];
        large.version = "v".repeat(MAX_VERSION);
        (large.generation, large.seq) = (u64::MAX, u64::MAX);
        let record = large.encode().unwrap();
        let signed = SignedRecord { record, signature: vec![0; MAX_SIGNATURE] };
        let text = signed.encode().unwrap();
        assert_eq!(SignedRecord::decode(&text).unwrap().open().unwrap(), large);
    }

    #[test]
    fn invalid_fields_are_refused_and_can_be_shortened() {
        let broken: [fn(&mut MemberRecord); 5] = [
            |r| r.name = "Not A Name".into(),
            |r| r.reason = "r".repeat(MAX_REASON + 1),
            |r| r.reason = "\x1b[2J".into(),
            |r| r.macs = vec![MacAddr::ZERO; MAX_MACS + 1],
            |r| r.version = "v".repeat(MAX_VERSION + 1),
        ];
        for (n, breakage) in broken.iter().enumerate() {
            let mut record = record();
            breakage(&mut record);
            assert!(matches!(signed(&record).open(), Err(MemberError::Unsound(_))), "{n}");
            if n > 0 {
                assert!(record.bounded().is_sound(), "{n}");
            }
        }
    }

    #[test]
    fn long_reason_is_cut_between_characters() {
        let mut long = record();
        long.reason = "é".repeat(200);
        assert_eq!(long.bounded().reason, "é".repeat(128));
    }

    #[test]
    fn signature_covers_the_domain() {
        assert!(SignedRecord::message(b"x").starts_with(b"haclusterd member v1\0"));
    }

    proptest! {
        #[test]
        fn decoding_never_panics(text in ".{0,300}", bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = SignedRecord::decode(&text);
            if let Ok(signed) = SignedRecord::decode(&BASE64_NOPAD.encode(&bytes)) {
                let _ = signed.open();
            }
        }
    }
}
