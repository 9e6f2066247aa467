//! Why an advertisement is discarded, as far as its bytes show.
//!
//! Other checks need more than the bytes and are made elsewhere: the hop limit of 255, and whether the VRID, the
//! addresses, the interval and the password match the configuration.

/// Why a message is discarded. The sender made the mistake. For each reason, the RFC says "MUST discard", or leaves
/// no other choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Flaw {
    /// RFC 9568, 7.1: all fixed fields must be there. RFC 3768, 7.1: the message must be at least as long as the
    /// header.
    #[error("the message is shorter than its header")]
    Short,
    /// RFC 9568, 7.1: the version must be 3. RFC 3768, 7.1: the version must be 2.
    #[error("the version is neither 2 nor 3")]
    Version,
    /// RFC 9568, 5.2.2 and 7.1; RFC 3768, 5.3.2: the only type is 1, ADVERTISEMENT.
    #[error("the type is unknown")]
    Type,
    /// RFC 9568, 7.1: the message must contain as many addresses as it counts. RFC 2338, 7.1: and the authentication
    /// data.
    #[error("the message is too short for its number of addresses")]
    Length,
    /// RFC 9568, 7.1 and 5.2.8; RFC 3768, 7.1 and 5.3.8.
    #[error("the checksum is wrong")]
    Checksum,
    /// RFC 9568, 5.2.3; RFC 3768, 5.3.3: the ID must be 1 to 255. So 0 matches no configured router (7.1).
    #[error("the VRID is 0")]
    Vrid,
    /// RFC 9568, 5.2.5 (erratum 8299): a message without addresses must be ignored. Its reader decides that, because
    /// some users of keepalived have virtual routers without addresses.
    #[error("the message has no addresses")]
    Count,
    /// RFC 9568, 5.2.7; RFC 3768, 5.3.7: in version 2, a receiver discards all intervals except its own (7.1). In
    /// version 3, the master would count as lost at once (6.1).
    #[error("the interval is 0")]
    Interval,
    /// RFC 3768, 5.3.6: the authentication type must be known.
    #[error("the authentication type is unknown")]
    AuthType,
    /// RFC 4302, 2: the packet must have an authentication header with an ICV of 96 bits before the VRRP message.
    #[error("the authentication header is malformed")]
    AuthHeader,
    /// RFC 4302, 3.4.4: the integrity check value (ICV) must match the packet and the key.
    #[error("the packet was not authenticated with this router's password")]
    Integrity,
}

impl Flaw {
    /// All reasons, in the order of their definition.
    #[cfg(test)]
    pub(crate) const ALL: [Flaw; 11] = [
        Flaw::Short,
        Flaw::Version,
        Flaw::Type,
        Flaw::Length,
        Flaw::Checksum,
        Flaw::Vrid,
        Flaw::Count,
        Flaw::Interval,
        Flaw::AuthType,
        Flaw::AuthHeader,
        Flaw::Integrity,
    ];

    /// Name of the counter for this reason.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Flaw::Short => "vrrp_too_short",
            Flaw::Version => "vrrp_bad_version",
            Flaw::Type => "vrrp_bad_type",
            Flaw::Length => "vrrp_bad_length",
            Flaw::Checksum => "vrrp_bad_checksum",
            Flaw::Vrid => "vrrp_bad_vrid",
            Flaw::Count => "vrrp_no_addresses",
            Flaw::Interval => "vrrp_bad_interval",
            Flaw::AuthType => "vrrp_bad_auth_type",
            Flaw::AuthHeader => "vrrp_bad_auth_header",
            Flaw::Integrity => "vrrp_bad_integrity",
        }
    }
}

pub(super) fn require(holds: bool, flaw: Flaw) -> Result<(), Flaw> {
    if holds { Ok(()) } else { Err(flaw) }
}
