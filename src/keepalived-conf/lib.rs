//! Reads a `keepalived.conf` as keepalived does: with its includes, conditions, definitions and sequences.
//!
//! [`read()`] returns the content of the file as a [`Model`], and a [`Finding`] for everything that is wrong, or different in
//! haclusterd. Each finding has the file, the line, and what to do.
//!
//! ```
//! let text = "vrrp_instance web {
//!     interface eth0
//!     virtual_router_id 51
//!     prioritty 150
//!     virtual_ipaddress { 10.0.0.100/24 }
//! }";
//! let read = keepalived_conf::read_text(text, "keepalived.conf".as_ref(), "lb1");
//!
//! let web = &read.model.instances[0];
//! assert_eq!((web.vrid, web.own_priority()), (Some(51), 100));
//! for finding in &read.findings.all {
//!     println!("{finding}");
//! }
//! # let printed: Vec<String> = read.findings.all.iter().map(ToString::to_string).collect();
//! # assert_eq!(printed, ["keepalived.conf:4: unknown keyword prioritty in vrrp_instance; did you mean priority? \
//! #     keepalived ignores the line"]);
//! ```
//!
//! This prints:
//!
//! ```text
//! keepalived.conf:4: unknown keyword prioritty in vrrp_instance; did you mean priority? keepalived ignores the line
//! ```
//!
//! # How it works
//! The modules run in this order:
//!
//! ```text
//! source   reads the file and its includes, and separates comments
//! lines    expands conditions, definitions and sequences
//! tree     groups words into statements and blocks
//! read     checks the values and fills the model (grammar: keywords that are not translated)
//! ```
//! Each step limits its time and memory, so that no file can exhaust them: there are limits for files, lines, lengths,
//! nesting and findings.
//!
//! # Known differences from keepalived 2.2.7
//! - A file that an `@id` line includes is read once. keepalived reads it twice, and reports duplicates.
//! - If `net_namespace` names a missing namespace, this parser continues. keepalived stops reading.
//! - After a definition with several lines, this parser also replaces the other definitions in that line. keepalived does not.
//! - A missing quotation mark is not reported in a line for another host, or after a backslash.
//! - A group with a colon, as in `notify "/bin/true" root :root`, works as in keepalived 2.4. Version 2.2.7 ignores the program.
//! - The path of an include is validated differently if it ends with a backslash, or has a `{` without `}`.
//! - Mistakes that make keepalived hang or crash are errors here: a definition that uses itself, some unclosed quotes, and
//!   `HTTP_GET` without `url`.
#![forbid(unsafe_code)]
#![warn(missing_docs, unreachable_pub)]

mod bfd;
mod command;
mod finding;
mod grammar;
mod lines;
mod lvs;
pub mod model;
mod read;
mod source;
mod tree;
mod value;

pub use finding::{At, Finding, Findings, Kind};
pub use grammar::nearest;
pub use lvs::SCHEDULERS;

use model::Model;
use source::{RawLine, Reader};
use std::path::Path;

/// The content of a `keepalived.conf`, and all findings about it.
#[derive(Debug)]
pub struct Read {
    /// The content. Empty if there is a fatal finding about the syntax.
    pub model: Model,
    /// What is wrong, or different in haclusterd.
    pub findings: Findings,
}

/// Reads a file and its includes. Lines that begin with `@id` apply if they name `id`. For keepalived, that is the host's
/// name up to the first dot, unless it is started with another one.
///
/// A file that cannot be read is a finding of the kind [`Kind::Fatal`].
#[must_use]
pub fn read(path: &Path, id: &str) -> Read {
    let mut findings = Findings::default();
    let reader = Reader::open(path, &mut findings);
    parse(reader, path, id, findings)
}

/// Reads a stream such as a pipe, as [`read()`] reads a file. Its includes are relative to the current directory. `path` only
/// appears in messages.
#[must_use]
pub fn read_stream(stream: impl std::io::Read, path: &Path, id: &str) -> Read {
    let mut findings = Findings::default();
    let reader = Reader::for_stream(stream, path, &mut findings);
    parse(reader, path, id, findings)
}

/// Like [`read()`], but for a text. Its includes are ignored. `path` only appears in messages.
#[must_use]
pub fn read_text(text: &str, path: &Path, id: &str) -> Read {
    parse(Reader::for_text(text, path), path, id, Findings::default())
}

fn parse(input: (Reader, Vec<RawLine>), path: &Path, id: &str, mut findings: Findings) -> Read {
    let lines = lines::expand(input, id, &mut findings);
    let statements = tree::build(lines, &mut findings);
    let model = if findings.is_fatal() { Model::default() } else { read::model(statements, &mut findings) };
    let model = Model { file: path.to_owned(), ..model };
    Read { model, findings }
}
