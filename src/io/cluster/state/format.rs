//! How the JSON files of the state directory name their level, and how a file that cannot be read is kept.
//!
//! A file that names its level looks like this:
//!
//! ```text
//! {"newest": "this cluster needs haclusterd 0.7.0 or later", "level": 6, "content": ...}
//! ```
//! A release that lacks the level refuses the file, and prints the sentence. A file without this envelope has only its content.

use super::StateError;
use crate::config::settings::level::{self, Need};
use crate::io::cluster::identity::store::read_private;
use crate::release::VERSION;
use haclusterd_proto::Level;
use haclusterd_proto::member::line;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// Maximum length of a later release's sentence in a message, in bytes.
const MAX_SENTENCE: usize = 300;

/// A file that names its level.
#[derive(Serialize, Deserialize)]
struct Envelope<T> {
    newest: String,
    level: Level,
    content: T,
}

/// The bytes of a file whose content has this need.
pub(super) fn encode(content: &impl Serialize, need: &Need) -> Vec<u8> {
    let Need { level, feature } = need;
    let newest = if *level > Level::OLDEST {
        format!(
            "this cluster needs haclusterd {VERSION} or another release with level {level}, for {feature}"
        )
    } else {
        format!("this cluster needs haclusterd {} or later", Level::OLDEST_RELEASE)
    };
    json(&Envelope { newest, level: *level, content })
}

/// The bytes of a file without an envelope.
pub(super) fn json(content: &impl Serialize) -> Vec<u8> {
    // Only fails for maps whose keys are not strings, and there are none.
    serde_json::to_vec(content).unwrap_or_default()
}

/// Reads a file. `None`: it does not exist. Fields that this release does not know are ignored.
pub(crate) fn load<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, StateError> {
    Ok(read(path)?.map(|(parsed, _)| parsed))
}

/// Like [`load`], but fails if the file has a field that this release would lose when it writes the file.
pub(super) fn load_whole<T: DeserializeOwned + Serialize>(path: &Path) -> Result<Option<T>, StateError> {
    let Some((parsed, content)) = read(path)? else { return Ok(None) };
    match lost_field(&content, &serde_json::from_slice(&json(&parsed)).unwrap_or_default()) {
        Some(field) => Err(unreadable(path, format!("unknown field {field:?}"))),
        None => Ok(Some(parsed)),
    }
}

/// The content of a file, both parsed and as plain JSON. The first is not made from the second, which rounds large numbers.
fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<(T, Value)>, StateError> {
    let Some(bytes) = read_private(path)? else { return Ok(None) };
    let unreadable = |error| unreadable(path, error);
    let mut file: Value = serde_json::from_slice(&bytes).map_err(unreadable)?;
    let level = file["level"].as_u64().unwrap_or_default();
    if level > level::own().0.into() {
        let sentence = file["newest"].as_str().map(|sentence| line(sentence, MAX_SENTENCE));
        let needs = sentence.unwrap_or_else(|| format!("this cluster needs a release with level {level}"));
        return Err(StateError::LaterRelease { path: path.into(), needs });
    }
    if level == 0 {
        return Ok(Some((serde_json::from_slice(&bytes).map_err(unreadable)?, file)));
    }
    if file.get("content").is_none() {
        let needs = file["newest"].as_str().unwrap_or("it has a level, but no content");
        return Err(self::unreadable(path, needs));
    }
    let envelope: Envelope<T> = serde_json::from_slice(&bytes).map_err(unreadable)?;
    Ok(Some((envelope.content, file["content"].take())))
}

pub(super) fn unreadable(path: &Path, what: impl ToString) -> StateError {
    StateError::Unreadable { path: path.into(), what: line(&what.to_string(), MAX_SENTENCE) }
}

/// A field that `stored` has and `kept` lacks, at any depth.
fn lost_field<'a>(stored: &'a Value, kept: &Value) -> Option<&'a str> {
    match stored {
        Value::Object(fields) => fields.iter().find_map(|(name, stored)| match kept.get(name) {
            Some(kept) => lost_field(stored, kept),
            None => Some(name),
        }),
        Value::Array(items) => {
            items.iter().enumerate().find_map(|(at, stored)| lost_field(stored, &kept[at]))
        }
        _ => None,
    }
}

/// Renames a file to `NAME.ENDING`, or to `NAME.ENDING.2` and so on if that exists. Returns the new path.
pub(crate) fn set_aside(path: &Path, ending: &str) -> std::io::Result<PathBuf> {
    let with = |suffix: String| {
        let mut name = path.as_os_str().to_owned();
        name.push(suffix);
        PathBuf::from(name)
    };
    let mut aside = with(format!(".{ending}"));
    let mut number = 1;
    while aside.symlink_metadata().is_ok() {
        number += 1;
        aside = with(format!(".{ending}.{number}"));
    }
    std::fs::rename(path, &aside).map(|()| aside)
}
