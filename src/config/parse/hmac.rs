//! Parses `hmac_keys`, `hmac_window` and `hmac_mode` of a `[[vrrp]]`.

use super::section::Section;
use crate::config::Hmac;
use crate::config::error::{Fault, Problems};
use crate::config::key::{self, KeySpec};
use data_encoding::HEXLOWER_PERMISSIVE;
use haclusterd_proto::vrrp::hmac::HmacKey;
use std::fs;
use std::time::Duration;

/// Shortest default of `hmac_window`.
const MIN_WINDOW: Duration = Duration::from_secs(5);
pub(crate) const MAX_WINDOW: Duration = Duration::from_secs(300);

/// `advert_interval`: that of the virtual router.
pub(super) fn hmac(
    s: &mut Section<'_>,
    problems: &mut Problems<'_>,
    advert_interval: Duration,
) -> Option<Hmac> {
    let keys = s.read(problems, key::vrrp::HMAC_KEYS);
    let window = s.read(problems, key::vrrp::HMAC_WINDOW);
    let (sends, required) = s.get(problems, key::vrrp::HMAC_MODE);
    let keys = keys.unwrap_or_default();
    if keys.is_empty() {
        let others: [&KeySpec; 2] = [key::vrrp::HMAC_WINDOW, key::vrrp::HMAC_MODE];
        for key in others.into_iter().filter(|key| s.has(key)) {
            s.report(problems, key, Fault::new("has no effect without hmac_keys", "add them, or remove it"));
        }
        return None;
    }
    if let Some((at, _)) =
        keys.iter().enumerate().find(|(at, key)| keys[..*at].iter().any(|k| k.id() == key.id()))
    {
        let what = format!("the number {} is used twice", keys[at].id());
        s.report(problems, key::vrrp::HMAC_KEYS, Fault::new(what, "give each key its own number"));
    }
    let window = window.unwrap_or((advert_interval * 3).clamp(MIN_WINDOW, MAX_WINDOW));
    Some(Hmac { keys, window, sends, required })
}

/// Parses `1 hex:000102…`, `1 file:PATH` or `1 TEXT`, as in keepalived. The messages do not show the key.
pub(in crate::config) fn key(text: &str) -> Result<HmacKey, Fault> {
    let fault = |what: &str| {
        Fault::new(
            what,
            "write a number from 1 to 255 and a key, for example \"1 file:/etc/haclusterd/vrrp51.key\"",
        )
    };
    let (id, value) =
        text.trim().split_once(char::is_whitespace).ok_or_else(|| fault("a number or a key is missing"))?;
    let id = id.parse().map_err(|_| fault("the number of a key is invalid"))?;
    let value = value.trim();
    let content = match value.strip_prefix("file:") {
        Some(path) => fs::read_to_string(path).map_err(|error| {
            Fault::new(
                format!("{path} cannot be read: {error}"),
                "correct the path, or the file's permissions",
            )
        })?,
        None => value.to_owned(),
    };
    let content = content.trim();
    let bytes = match content.strip_prefix("hex:") {
        Some(digits) => HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).map_err(|_| {
            Fault::new("a key has invalid hexadecimal digits", "create one: openssl rand -hex 32")
        })?,
        None => content.as_bytes().to_vec(),
    };
    let len = bytes.len();
    HmacKey::new(id, bytes).ok_or_else(|| {
        let what = format!("key {id} has {len} bytes, but must have 32 to 64, and a number from 1 to 255");
        Fault::new(what, "create one: openssl rand -hex 32, and write hex: before it")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_texts_hexadecimal_numbers_or_files() {
        let secret = "0123456789abcdef0123456789abcdef";
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), format!("hex:{secret}{secret}\n")).unwrap();
        let from_file = key(&format!("7 file:{}", file.path().display())).unwrap();
        assert_eq!(from_file, key(&format!("7 hex:{secret}{secret}")).unwrap());
        assert_eq!(key(&format!("1 {secret}")).unwrap().id(), 1);
        for (text, message) in [
            ("1", "a number or a key is missing"),
            ("0 hex:00", "key 0 has 1 bytes"),
            ("1 hex:0g", "invalid hexadecimal digits"),
            ("1 file:/nowhere", "/nowhere cannot be read"),
            ("1 secret", "key 1 has 6 bytes, but must have 32 to 64"),
        ] {
            let fault = format!("{:?}", key(text).unwrap_err());
            assert!(fault.contains(message) && !fault.contains("secret"), "{fault}");
        }
    }
}
