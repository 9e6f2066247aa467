//! Errors of a configuration file: where the mistake is, what is wrong, and what to write instead.

use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};

/// Maximum size of a configuration file. 32 VIPs with every key and comment need 20 KiB.
const MAX_BYTES: u64 = 4 * 1024 * 1024;
/// Maximum number of mistakes to list. Further ones are only counted.
const MAX_PROBLEMS: usize = 20;

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("{}: cannot be read: {error}; check the path (--config) and its permissions", path.display())]
    Unreadable { path: PathBuf, error: std::io::Error },
    /// A keepalived.conf that cannot be used: one line per error.
    #[error("{0}")]
    Keepalived(String),
    #[error("{}", list(problems, *more))]
    Bad {
        /// In the order of the file. Never empty.
        problems: Vec<Problem>,
        /// Number of mistakes that are not in `problems`.
        more: usize,
    },
}

/// One mistake. Printed as `FILE:LINE: key: what is wrong; what to write instead`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub path: PathBuf,
    pub line: usize,
    pub key: String,
    pub fault: Fault,
}

/// What is wrong with a value, and what to write instead.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    pub what: String,
    /// Empty if `what` already says what to write.
    pub remedy: String,
}

impl Fault {
    pub(super) fn new(what: impl Into<String>, remedy: impl Into<String>) -> Fault {
        Fault { what: what.into(), remedy: remedy.into() }
    }

    /// `expected a number from 1 to 255, got "nginx"`. A whole number in `got` is shown without quotes.
    pub(super) fn expected(expected: impl fmt::Display, got: &str) -> Fault {
        match got.parse::<i64>() {
            Ok(_) => Fault::new(format!("expected {expected}, got {got}"), ""),
            Err(_) => Fault::new(format!("expected {expected}, got {got:?}"), ""),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.remedy.is_empty() { "" } else { "; " };
        write!(f, "{}{separator}{}", self.what, self.remedy)
    }
}

impl std::error::Error for Fault {}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}: {}", self.path.display(), self.line, self.key, self.fault)
    }
}

/// One line per mistake.
fn list(problems: &[Problem], more: usize) -> String {
    let mut lines: Vec<String> = problems.iter().map(Problem::to_string).collect();
    if more > 0 {
        lines.push(format!("and {more} more"));
    }
    lines.join("\n")
}

/// Collects the mistakes of one file.
pub(super) struct Problems<'t> {
    text: &'t str,
    path: &'t Path,
    /// Offset into the text, key, and what is wrong.
    found: Vec<(usize, String, Fault)>,
}

impl<'t> Problems<'t> {
    pub(super) fn new(text: &'t str, path: &'t Path) -> Problems<'t> {
        Problems { text, path, found: Vec::new() }
    }

    /// `at` is the offset of the mistake in the text.
    pub(super) fn add(&mut self, at: usize, key: impl Into<String>, fault: Fault) {
        self.found.push((at, key.into(), fault));
    }

    /// Whether a mistake was added.
    pub(super) fn exist(&self) -> bool {
        !self.found.is_empty()
    }

    /// Returns the value if it exists and no mistake was added.
    pub(super) fn into_result<T>(mut self, value: Option<T>) -> Result<T, ConfigError> {
        if let (Some(value), true) = (value, self.found.is_empty()) {
            return Ok(value);
        }
        self.found.sort_by_key(|(at, ..)| *at);
        // A check of a service is read once for each server.
        self.found.dedup();
        let more = self.found.len().saturating_sub(MAX_PROBLEMS);
        self.found.truncate(MAX_PROBLEMS);
        let problems = std::mem::take(&mut self.found)
            .into_iter()
            .map(|(at, key, fault)| Problem { path: self.path.into(), line: self.line(at), key, fault })
            .collect();
        Err(ConfigError::Bad { problems, more })
    }

    /// Number of the line with the offset `at`, from 1.
    fn line(&self, at: usize) -> usize {
        let before = self.text.as_bytes().get(..at).unwrap_or(self.text.as_bytes());
        1 + before.iter().filter(|byte| **byte == b'\n').count()
    }
}

/// The text of a file in UTF-8, without the byte order mark that editors on Windows add.
///
/// # Errors
/// If the file has another encoding, such as UTF-16.
pub(crate) fn decode(bytes: Vec<u8>) -> Result<String, std::string::FromUtf8Error> {
    Ok(String::from_utf8(bytes)?.trim_start_matches('\u{feff}').to_owned())
}

/// Reads the whole file.
///
/// # Errors
/// The file cannot be read, is larger than `MAX_BYTES`, or is not UTF-8.
pub(crate) fn read(path: &Path) -> Result<String, ConfigError> {
    let unreadable = |error| ConfigError::Unreadable { path: path.into(), error };
    let file = std::fs::File::open(path).map_err(unreadable)?;
    let mut bytes = Vec::new();
    file.take(MAX_BYTES + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > MAX_BYTES {
        let what = format!("larger than {} MiB, the limit for a configuration", MAX_BYTES >> 20);
        return Err(unreadable(std::io::Error::other(what)));
    }
    decode(bytes).map_err(|error| {
        let valid =
            String::from_utf8_lossy(&error.as_bytes()[..error.utf8_error().valid_up_to()]).into_owned();
        let mut problems = Problems::new(&valid, path);
        problems.add(valid.len(), "text", Fault::new("not UTF-8", "save the file as UTF-8"));
        match problems.into_result(None::<()>) {
            Err(error) => error,
            Ok(()) => unreadable(std::io::Error::other("not UTF-8")),
        }
    })
}
