//! The join token: a string that an operator copies from a member to a new node.
//!
//! ```text
//! hacl1.<id, 8>.<secret, 26>      base32, lower case, no padding
//! ```
//! The ID is public and names the token in lists and logs. With the secret, the new node and the
//! cluster prove to each other that they belong together. Secret scanners can find the prefix.

use crate::control::TokenSummary;
use crate::units::Role;
use data_encoding::BASE32_NOPAD_NOCASE as BASE32;
use ring::hkdf;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Start of each token of this version.
pub(crate) const PREFIX: &str = "hacl1";

/// A join token.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// The public part, which names the token in lists and logs.
    pub id: TokenId,
    /// 128 random bits. The cluster only stores the key that is derived from them.
    pub secret: [u8; 16],
}

/// The public name of a token.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TokenId(pub [u8; 5]);

/// A key derived from the token's secret. It proves that a node knows the secret, and is all that the cluster keeps of it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenKey(pub [u8; 32]);

/// Maximum number of node names that a token lists, the latest ones.
pub const MAX_USED_BY: usize = 8;
/// [`TokenRecord::expires`] of a token that lasts until it is revoked.
pub const NEVER: u64 = i64::MAX as u64;
/// [`TokenRecord::uses_left`] of a token with which any number of nodes can join.
pub const UNLIMITED: u32 = u32::MAX;

/// A join token as the cluster document has it: what it allows, and how it was used. All times are in seconds since 1970, by the clock
/// of the node that has noted them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// ID of the token.
    pub id: TokenId,
    /// The key derived from the token's secret.
    pub key: TokenKey,
    /// The only node name that may join with it. `None` allows any name.
    pub node: Option<String>,
    /// The only role in which nodes may join with it.
    pub role: Role,
    /// Time at which it was created.
    pub created: u64,
    /// Time at which it expires.
    pub expires: u64,
    /// Number of nodes that can still join with it.
    pub uses_left: u32,
    /// Names of the nodes that have joined with it, at most [`MAX_USED_BY`].
    pub used_by: Vec<String>,
    /// Time at which a node last joined with it. `None`: none has joined.
    pub last_used: Option<u64>,
    /// Time at which an operator revoked it. `None`: it is not revoked.
    pub revoked: Option<u64>,
}

/// Whether a token can still be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenState {
    /// Nodes can join with it.
    Ready,
    /// It has no uses left.
    Used,
    /// It expired before it was used up.
    Expired,
    /// An operator has revoked it.
    Revoked,
}

impl TokenRecord {
    /// The record of a new token. `now`: seconds since 1970.
    #[must_use]
    pub fn new(
        token: &Token,
        now: u64,
        ttl_s: u64,
        uses: u32,
        node: Option<String>,
        role: Role,
    ) -> TokenRecord {
        TokenRecord {
            id: token.id,
            key: token.key(),
            node,
            role,
            created: now,
            expires: now.saturating_add(ttl_s).min(NEVER),
            uses_left: uses,
            used_by: Vec::new(),
            last_used: None,
            revoked: None,
        }
    }

    /// What operators see of the token.
    #[must_use]
    pub fn summary(&self, now: u64) -> TokenSummary {
        let state = match self.state(now) {
            TokenState::Ready => "ready",
            TokenState::Used => "used",
            TokenState::Expired => "expired",
            TokenState::Revoked => "revoked",
        };
        TokenSummary {
            id: self.id.to_string(),
            state: state.into(),
            uses_left: self.uses_left,
            used_by: self.used_by.clone(),
            node: self.node.clone(),
            role: self.role,
            expires_s: self.expires.cast_signed().saturating_sub(now.cast_signed()),
        }
    }

    /// Whether the token can still be used. `now`: seconds since 1970.
    #[must_use]
    pub fn state(&self, now: u64) -> TokenState {
        match self {
            TokenRecord { revoked: Some(_), .. } => TokenState::Revoked,
            TokenRecord { uses_left: 0, .. } => TokenState::Used,
            TokenRecord { expires, .. } if *expires <= now => TokenState::Expired,
            _ => TokenState::Ready,
        }
    }

    /// When the token was used up, revoked, or expired. `None` if it can still be used.
    #[must_use]
    pub fn ended(&self, now: u64) -> Option<u64> {
        match self.state(now) {
            TokenState::Ready => None,
            TokenState::Revoked => self.revoked,
            TokenState::Used => self.last_used,
            TokenState::Expired => Some(self.expires),
        }
    }
}

/// Why a text is not a valid token. No error contains the text, because it may contain a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text is empty.
    #[error("the token is empty: paste the line that `haclusterd token create` printed")]
    Empty,
    /// The text does not start like a join token.
    #[error("this is not a join token: one starts with \"hacl1.\" (see `haclusterd token create`)")]
    NotAToken,
    /// The text starts like a token of another version, for example with `hacl2.`.
    #[error(
        "this join token was created by another release: create one with the release that runs on this node"
    )]
    Version,
    /// The token does not have three parts, separated by dots. Contains their number.
    #[error(
        "the token has {0} parts instead of 3: copy the whole line that `haclusterd token create` printed"
    )]
    Parts(usize),
    /// A part of the token is too short or too long.
    #[error("the token's {part} has {len} characters instead of {want}: copy the whole token")]
    Length {
        /// Name of the part: `id` or `secret`.
        part: &'static str,
        /// Number of characters in the part.
        len: usize,
        /// Number of characters that the part must have.
        want: usize,
    },
    /// A part of the token is not base32.
    #[error("the token's {part} has a character other than a-z and 2-7: copy the token again")]
    Letter {
        /// Name of the part: `id` or `secret`.
        part: &'static str,
    },
}

impl Token {
    /// Whether the secret can be a random one. Fewer than one in a billion random secrets fail this test.
    #[must_use]
    pub fn looks_random(&self) -> bool {
        std::collections::BTreeSet::from(self.secret).len() > self.secret.len() / 2
    }

    /// Derives the key from the secret and the ID. The secret itself is never used as a key, and the key of one token
    /// reveals nothing about another.
    #[must_use]
    pub fn key(&self) -> TokenKey {
        let mut key = [0; 32];
        hkdf::Salt::new(hkdf::HKDF_SHA256, b"haclusterd join token v1")
            .extract(&self.secret)
            .expand(&[&self.id.0], hkdf::HKDF_SHA256)
            .and_then(|okm| okm.fill(&mut key))
            .expect("HKDF-SHA256 gives 32 bytes");
        TokenKey(key)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}.{}.{}", self.id, base32(&self.secret))
    }
}

impl FromStr for Token {
    type Err = TokenError;

    /// Reads a token. Spaces and line ends around it are ignored, because it comes from a file or a terminal.
    fn from_str(text: &str) -> Result<Token, TokenError> {
        let parts: Vec<&str> = text.trim().split('.').collect();
        let token = |id, secret| Ok(Token { id: TokenId(part("id", id)?), secret: part("secret", secret)? });
        match parts[..] {
            [""] => Err(TokenError::Empty),
            [PREFIX, id, secret] => token(id, secret),
            // Release 0.1.0 also wrote the hash of its CA's key. The secret proves the cluster too.
            [PREFIX, hash, id, secret] if part::<32>("hash", hash).is_ok() => token(id, secret),
            [PREFIX, ..] => Err(TokenError::Parts(parts.len())),
            [other, _, ..] if is_other_version(other) => Err(TokenError::Version),
            _ => Err(TokenError::NotAToken),
        }
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&base32(&self.0))
    }
}

impl FromStr for TokenId {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<TokenId, TokenError> {
        part("id", text).map(TokenId)
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenId({self})")
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({}, secret hidden)", self.id)
    }
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKey(hidden)")
    }
}

fn is_other_version(head: &str) -> bool {
    head.strip_prefix("hacl")
        .is_some_and(|digits| !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit()))
}

fn base32(bytes: &[u8]) -> String {
    BASE32.encode(bytes).to_ascii_lowercase()
}

fn part<const N: usize>(part: &'static str, text: &str) -> Result<[u8; N], TokenError> {
    let want = BASE32.encode_len(N);
    if text.len() != want {
        return Err(TokenError::Length { part, len: text.chars().count(), want });
    }
    let bytes = BASE32.decode(text.as_bytes()).map_err(|_| TokenError::Letter { part })?;
    bytes.try_into().map_err(|_| TokenError::Letter { part })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn token() -> Token {
        Token { id: TokenId([1, 2, 3, 4, 5]), secret: [0x5a; 16] }
    }

    #[test]
    fn token_has_three_parts_and_41_characters() {
        let text = token().to_string();
        assert_eq!(text.split('.').map(str::len).collect::<Vec<_>>(), [5, 8, 26]);
        assert!(text.starts_with("hacl1.aebagbaf.") && text.len() == 41, "{text}");
    }

    #[test]
    fn token_with_the_hash_of_a_ca_is_read_too() {
        let with =
            |hash: &str| token().to_string().replace("hacl1.", &format!("hacl1.{hash}.")).parse::<Token>();
        assert_eq!(with(&base32(&[7; 32])), Ok(token()));
        assert_eq!(with("abc"), Err(TokenError::Parts(4)));
    }

    #[test]
    fn only_display_shows_the_secret() {
        let secret = base32(&token().secret);
        assert!(!format!("{:?} {:?}", token(), token().key()).contains(&secret));
    }

    #[test]
    fn each_mistake_has_its_own_error() {
        let text = token().to_string();
        let parse = |text: &str| text.parse::<Token>().unwrap_err();
        assert_eq!(parse("  \n"), TokenError::Empty);
        assert_eq!(parse("SWMTKN-1-abc-def"), TokenError::NotAToken);
        assert_eq!(parse(&text.replace("hacl1.", "hacl2.")), TokenError::Version);
        assert_eq!(parse(&text[..14]), TokenError::Parts(2));
        assert_eq!(parse(&text[..27]), TokenError::Length { part: "secret", len: 12, want: 26 });
        assert_eq!(parse(&text.replace("aebagbaf", "aebagba1")), TokenError::Letter { part: "id" });
    }

    #[test]
    fn key_depends_on_the_secret_and_on_the_id() {
        let other_id = Token { id: TokenId([0; 5]), ..token() };
        let other_secret = Token { secret: [0; 16], ..token() };
        assert!(token().key() == token().key());
        assert!(token().key() != other_id.key() && token().key() != other_secret.key());
    }

    proptest! {
        #[test]
        fn tokens_are_read_as_they_were_written(id: [u8; 5], secret: [u8; 16]) {
            let token = Token { id: TokenId(id), secret };
            prop_assert_eq!(format!(" {token}\n").parse(), Ok(token));
        }

        #[test]
        fn parsing_never_panics(text in ".{0,120}") {
            let _ = text.parse::<Token>();
        }
    }
}
