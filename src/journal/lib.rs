//! Records and replays the inputs of the engine, so that anyone can reproduce its decisions.
//!
//! The engine is a function of its initial state (the configuration, the stored voter set, the state left by the previous process,
//! and the start time) and of its inputs. A journal contains exactly these, as lines of JSON:
//!
//! ```text
//! {"schema":7,"version":"0.1.0+1a2b3c4","exact_version":true,"started":81234567,"config":{..},..}
//! {"step":{"at":81234600,"input":{..},"actions":"9f86d081884c7d65"}}
//! {"gap":{"lost":17}}     17 inputs are missing because the disk was too slow; the rest cannot be replayed
//! "full"                  the journal has reached its maximum size
//! ```
//! Times are in microseconds of the engine's clock. `actions` is a digest of the actions that the engine returned. It is null if the
//! engine panicked. A journal contains names, addresses and the messages of checks, but no keys or tokens, because these never
//! reach the engine.
//!
//! `recorder` writes a journal while the daemon runs, `replay` runs an engine with its inputs. `records`
//! reads the lines of any schema, for journals that this engine cannot take.

#![warn(missing_docs, unreachable_pub)]

mod old_builds;
mod recorder;
mod records;
mod replay;
#[doc(hidden)] // for tests, also of other crates
pub mod sample;
#[cfg(test)]
mod tests;

pub use recorder::{Recorder, Writing, record};
pub use records::{Content, Journal, Record};
pub use replay::{Decided, Replay};

use haclusterd_engine::restart::ResumeState;
use haclusterd_engine::time::Instant;
use haclusterd_engine::{Action, Config, Engine, Input};
use haclusterd_proto::cluster::VoterSet;
use serde::{Deserialize, Serialize};
use std::hash::Hasher;
use std::io::{self, BufRead, Cursor, ErrorKind, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

/// Version of the format. Raise it when a line changes its meaning. `records.rs` says what must stay.
pub const SCHEMA: u32 = 7;
/// Maximum size of a journal in bytes. With three nodes, that is about half an hour.
const MAX_BYTES: u64 = 64 * 1024 * 1024;
/// Maximum length of a line in bytes. The longest lines contain a configuration: about 400 KiB with 1,024 VIPs.
const MAX_LINE: u64 = 2 * 1024 * 1024;
/// Maximum number of lines. Even with the shortest lines, fewer fit into [`MAX_BYTES`].
const MAX_LINES: usize = 1_000_000;

/// The initial state of an engine. The daemon creates its own engine from it too, so nothing can be missing here.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Header {
    /// [`SCHEMA`] of the program that has written the journal.
    pub schema: u32,
    /// The version of that program, as in its member record. Empty in the simulation.
    pub version: String,
    /// Whether `version` identifies the build. False up to 0.1.1, whose version does not name its commit.
    #[serde(default)]
    pub exact_version: bool,
    /// When the engine was created.
    pub started: Instant,
    /// The engine's configuration.
    pub config: Config,
    /// The voter set that the node had stored. `None`: it had never received one.
    pub voters: Option<VoterSet>,
    /// What the previous process has left.
    pub resume_state: ResumeState,
}

/// One input, and a digest of the actions that the engine returned.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Step {
    /// When the engine got the input.
    pub at: Instant,
    /// The input.
    pub input: Input,
    /// A hash of the actions that the engine returned. `None`: it panicked.
    pub actions: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Line {
    Step(Step),
    Gap { lost: u64 },
    Full,
}

/// Why a journal cannot be replayed, or not to its end.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The file cannot be opened or read.
    #[error("{}: cannot be read: {error}; check the path and its permissions", path.display())]
    Unreadable {
        /// The journal.
        path: PathBuf,
        /// The error of the system.
        error: io::Error,
    },
    /// A line is damaged, missing, or from another version of the program.
    #[error("{}:{line}: {what}", path.display())]
    Bad {
        /// The journal.
        path: PathBuf,
        /// Number of the line, from 1.
        line: usize,
        /// What is wrong, and what to do.
        what: String,
    },
}

impl Header {
    /// The header of a journal that this program writes.
    #[must_use]
    pub fn new(
        config: Config,
        voters: Option<VoterSet>,
        resume_state: ResumeState,
        started: Instant,
    ) -> Header {
        let version = config.record.version.clone();
        Header { schema: SCHEMA, version, exact_version: true, started, config, voters, resume_state }
    }

    /// An engine in this initial state.
    #[must_use]
    pub fn engine(&self) -> Engine {
        Engine::new(self.config.clone(), self.voters.clone(), self.started)
            .resume(&self.resume_state, self.started)
    }
}

impl Step {
    /// A line for an input and the actions that followed. `actions`: `None` if the engine panicked.
    #[must_use]
    pub fn new(at: Instant, input: Input, actions: Option<&[Action]>) -> Step {
        Step { at, input, actions: actions.map(digest) }
    }
}

/// Returns a hash of the actions, to find out whether a replay decides the same.
fn digest(actions: &[Action]) -> String {
    let mut hash = siphasher::sip::SipHasher13::new();
    hash.write(&json(&actions));
    format!("{:016x}", hash.finish())
}

fn json(value: &impl Serialize) -> Vec<u8> {
    // Only fails for maps whose keys are not strings, and there are none.
    serde_json::to_vec(value).unwrap_or_default()
}

/// Writes a journal, up to its maximum size. It contains only whole lines.
#[derive(Debug)]
pub struct Writer<W: Write> {
    out: W,
    /// Number of bytes that may still be written.
    left: u64,
}

impl<W: Write> Writer<W> {
    /// Begins an empty journal.
    pub fn new(out: W) -> Writer<W> {
        Writer { out, left: MAX_BYTES }
    }

    /// Writes the first line. Call this once, before the other functions.
    ///
    /// # Errors
    /// If the journal cannot be written.
    pub fn header(&mut self, header: &Header) -> io::Result<()> {
        self.put(json(header))
    }

    /// Records an input.
    ///
    /// # Errors
    /// If the journal has reached its maximum size, or cannot be written.
    pub fn step(&mut self, step: Step) -> io::Result<()> {
        self.line(&Line::Step(step))
    }

    /// Records that `lost` inputs are missing here.
    ///
    /// # Errors
    /// The same as for [`Writer::step`].
    pub(crate) fn gap(&mut self, lost: u64) -> io::Result<()> {
        self.line(&Line::Gap { lost })
    }

    /// Passes everything on to the file.
    ///
    /// # Errors
    /// If the journal cannot be written.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }

    fn line(&mut self, line: &Line) -> io::Result<()> {
        let text = json(line);
        if text.len() as u64 >= self.left {
            self.out.write_all(&[&json(&Line::Full)[..], b"\n"].concat())?;
            self.out.flush()?;
            let full = format!("the journal has reached its maximum size of {} MiB", MAX_BYTES >> 20);
            return Err(io::Error::new(ErrorKind::FileTooLarge, full));
        }
        self.put(text)
    }

    fn put(&mut self, mut text: Vec<u8>) -> io::Result<()> {
        text.push(b'\n');
        self.left = self.left.saturating_sub(text.len() as u64);
        self.out.write_all(&text)
    }
}

/// Reads a journal. It may come from anyone, so lengths are limited.
#[derive(Debug)]
struct Reader {
    path: PathBuf,
    lines: Cursor<Arc<[u8]>>,
    /// See [`Journal::writer`].
    writer: String,
    /// Number of the last line read.
    line: usize,
    header: Header,
    /// Why the journal ends before the daemon did. `None`: it does not.
    end: Option<&'static str>,
}

impl Reader {
    fn new(journal: &Journal) -> Result<Reader, JournalError> {
        let (path, writer) = (journal.path.clone(), journal.writer());
        let mut lines = Cursor::new(journal.bytes.clone());
        let text = next_line(&mut lines);
        match header(&text, journal.schema, &writer) {
            Ok(header) => Ok(Reader { path, lines, writer, line: 1, header, end: None }),
            Err(what) => Err(JournalError::Bad { path, line: 1, what }),
        }
    }

    /// Returns the next input, or `None` at the end of the journal.
    fn step(&mut self) -> Result<Option<Step>, JournalError> {
        let text = next_line(&mut self.lines);
        if text.is_empty() {
            return Ok(None);
        }
        self.line += 1;
        if self.line > MAX_LINES {
            return Err(self.bad(format!("no journal has more than {MAX_LINES} lines")));
        }
        if text.last() != Some(&b'\n') && (text.len() as u64) < MAX_LINE {
            self.end = Some("its last line is incomplete: the daemon was killed, or its disk was full");
            return Ok(None);
        }
        match serde_json::from_slice(&text) {
            Ok(Line::Step(step)) => Ok(Some(step)),
            Ok(Line::Gap { lost }) => Err(self.bad(format!(
                "{lost} inputs are missing because the daemon's disk was too slow, so the rest cannot be \
                 replayed: record again, on another disk"
            ))),
            Ok(Line::Full) => {
                self.end = Some("it reached its maximum size; the daemon continued");
                Ok(None)
            }
            Err(error) => Err(self.bad(unreadable_line(&text, &error, &self.writer))),
        }
    }

    fn bad(&self, what: String) -> JournalError {
        JournalError::Bad { path: self.path.clone(), line: self.line, what }
    }
}

/// Returns the next line with its line feed, at most [`MAX_LINE`] bytes. Empty at the end of the file.
fn next_line(lines: &mut Cursor<Arc<[u8]>>) -> Vec<u8> {
    let mut text = Vec::new();
    // Reading from memory cannot fail.
    let _ = lines.take(MAX_LINE).read_until(b'\n', &mut text);
    text
}

fn header(text: &[u8], schema: u32, writer: &str) -> Result<Header, String> {
    if schema != SCHEMA {
        return Err(format!(
            "the journal has schema {schema}, but this program has schema {SCHEMA}: to repeat the decisions, \
             replay it with {writer}"
        ));
    }
    serde_json::from_slice(text).map_err(|error| unreadable_line(text, &error, writer))
}

/// Says why a line cannot be read. `writer`: the program that wrote it.
fn unreadable_line(text: &[u8], error: &serde_json::Error, writer: &str) -> String {
    if text.len() as u64 >= MAX_LINE {
        return format!("the line is longer than {} KiB, the maximum in a journal", MAX_LINE >> 10);
    }
    format!("not a line of a journal for this build: {error}; if the file is intact, replay it with {writer}")
}
