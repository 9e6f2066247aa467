//! Reads a journal of any build as plain JSON, without the types of the engine.
//!
//! Every schema keeps what this file reads: `schema`, `version`, `started` and the node's name in the header,
//! `at` and `input` in a step, and `id` and `name` in a list of `vips`.

use super::{JournalError, Line, MAX_BYTES, MAX_LINE, Replay};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A journal of any schema, in memory. So it can be read twice, also if it came from a pipe.
#[derive(Debug)]
pub struct Journal {
    pub(super) path: PathBuf,
    pub(super) bytes: Arc<[u8]>,
    pub(super) schema: u32,
    build: String,
    header: Value,
}

/// A line after the header, as it was written.
#[derive(Debug)]
pub struct Record<'a> {
    /// Number of the line, from 1.
    pub line: usize,
    /// Time since the daemon started. `None`: the record has no time.
    pub since: Option<Duration>,
    /// What the line contains.
    pub content: Content<'a>,
}

/// What a line contains. JSON stays text, because some of its numbers have 128 bits.
#[derive(Debug)]
pub enum Content<'a> {
    /// The input of a step.
    Input(&'a RawValue),
    /// Any other JSON, such as a gap.
    Other(&'a RawValue),
    /// A line that is not JSON: it is damaged or incomplete.
    Text(String),
}

impl Journal {
    /// Reads a file.
    ///
    /// # Errors
    /// If the file cannot be read, is too large, or does not begin with the header of a journal.
    pub fn read(path: &Path) -> Result<Journal, JournalError> {
        #[derive(Deserialize)]
        struct Format {
            schema: u32,
            version: String,
            #[serde(default)]
            exact_version: bool,
        }
        let limit = MAX_BYTES + MAX_LINE;
        let mut bytes = Vec::new();
        let read = File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes));
        read.map_err(|error| JournalError::Unreadable { path: path.into(), error })?;

        let not_a_journal = |why: String| JournalError::Bad {
            path: path.into(),
            line: 1,
            what: format!("not a journal of `haclusterd run --journal`: {why}"),
        };
        if bytes.len() as u64 == limit {
            return Err(not_a_journal(format!("the file is larger than {} MiB", MAX_BYTES >> 20)));
        }
        let first = lines(&bytes).next().unwrap_or_default();
        let header: Value =
            serde_json::from_slice(first).map_err(|error| not_a_journal(error.to_string()))?;
        let Format { schema, version, exact_version } =
            Format::deserialize(&header).map_err(|error| not_a_journal(error.to_string()))?;
        let build = if exact_version { version } else { crate::old_builds::build_by_schema(version, schema) };
        Ok(Journal { path: path.into(), bytes: bytes.into(), schema, build, header })
    }

    /// The version of the build that wrote the journal, such as `0.4.0+1a2b3c4`. Empty for the simulation.
    #[must_use]
    pub fn build(&self) -> &str {
        &self.build
    }

    /// Names the program that can repeat the decisions, for messages.
    #[must_use]
    pub fn writer(&self) -> String {
        if self.build.is_empty() {
            return "the build whose simulation wrote it".into();
        }
        format!("haclusterd {}", self.build)
    }

    /// The first line.
    #[must_use]
    pub fn header(&self) -> &Value {
        &self.header
    }

    /// The name of the node that wrote the journal. `None`: the header does not have it.
    #[must_use]
    pub fn node(&self) -> Option<&str> {
        self.header["config"]["record"]["name"].as_str()
    }

    /// Gives the inputs to this build's engine.
    ///
    /// # Errors
    /// If the journal has another schema, if its header does not fit the engine, or if the engine panics on it.
    pub fn replay(&self) -> Result<Replay, JournalError> {
        Replay::new(self)
    }

    /// Whether this build's types do not fit one of the complete lines after the header.
    #[must_use]
    pub fn has_unknown_lines(&self) -> bool {
        let mut complete = lines(&self.bytes).skip(1).filter(|text| text.ends_with(b"\n"));
        complete.any(|text| serde_json::from_slice::<Line>(text).is_err())
    }

    /// Returns all lines after the header, also those after a gap or a damaged line.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        let started = self.header["started"].as_u64();
        lines(&self.bytes).zip(1..).skip(1).map(move |(text, line)| {
            let (at, content) = parse(text);
            let since =
                at.zip(started).map(|(at, started)| Duration::from_micros(at.saturating_sub(started)));
            Record { line, since, content }
        })
    }
}

fn lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.split_inclusive(|byte| *byte == b'\n')
}

/// Returns the time of a line in microseconds, if it has one, and its content.
fn parse(text: &[u8]) -> (Option<u64>, Content<'_>) {
    #[derive(Deserialize)]
    struct AnyLine<'a> {
        #[serde(borrow)]
        step: AnyStep<'a>,
    }
    #[derive(Deserialize)]
    struct AnyStep<'a> {
        at: u64,
        #[serde(borrow)]
        input: &'a RawValue,
    }
    if let Ok(AnyLine { step }) = serde_json::from_slice(text) {
        return (Some(step.at), Content::Input(step.input));
    }
    match serde_json::from_slice(text) {
        Ok(json) => (None, Content::Other(json)),
        Err(_) => (None, Content::Text(String::from_utf8_lossy(text).trim_end().into())),
    }
}
