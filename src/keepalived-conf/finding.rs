//! Findings about a `keepalived.conf`: where, what, and what to do.

use std::fmt;
use std::path::PathBuf;
use std::rc::Rc;

/// Maximum number of findings to keep. Further ones are only counted.
const MAX_FINDINGS: usize = 500;

/// How serious a finding is, from harmless to fatal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Nothing to do: haclusterd does not need it.
    Note,
    /// It is translated, but has another effect in haclusterd.
    Differs,
    /// haclusterd has no equivalent, so it is left out.
    Missing,
    /// A mistake that keepalived reports too. keepalived then ignores the line or uses the default.
    Invalid,
    /// keepalived starts with this file, but it is not imported: without the line, there would be two masters, or nothing to run.
    Refused,
    /// keepalived does not start with this file, or the file cannot be translated. Nothing is written.
    Fatal,
}

/// One finding. Printed as `FILE:LINE: what; remedy`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// How serious it is.
    pub kind: Kind,
    /// The line that it is about.
    pub at: At,
    /// What was found.
    pub what: String,
    /// What to do, or why nothing must be done. Empty if `what` says it.
    pub remedy: String,
}

/// A line of a file. Line 0 is the file as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct At {
    /// Path of the file, as it was opened.
    pub file: Rc<PathBuf>,
    /// Number of the line, from 1.
    pub line: usize,
}

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}", self.file.display()),
            line => write!(f, "{}:{line}", self.file.display()),
        }
    }
}

/// Characters that editors and web pages leave in a file, and that look like a space or like nothing.
const INVISIBLE: [(char, &str); 5] = [
    ('\u{feff}', "a byte order mark (BOM, U+FEFF); save the file without it"),
    ('\u{a0}', "a no-break space (U+00A0); replace it with a space"),
    ('\u{202f}', "a narrow no-break space (U+202F); replace it with a space"),
    ('\u{3000}', "a full-width space (U+3000); replace it with a space"),
    ('\u{200b}', "a zero-width space (U+200B); remove it"),
];

impl Finding {
    /// If the text quotes such a character, that is the cause, and no other remedy helps.
    fn name_invisible_character(&mut self) {
        let found = INVISIBLE.iter().find(|(c, _)| self.kind >= Kind::Invalid && self.what.contains(*c));
        if let Some((c, name)) = found {
            self.what = self.what.replace(*c, &format!("<U+{:04X}>", u32::from(*c)));
            self.remedy = format!("keepalived cannot read this either: the line has {name}");
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.remedy.is_empty() { "" } else { "; " };
        write!(f, "{}: {}{separator}{}", self.at, self.what, self.remedy)
    }
}

/// All findings about a file and its includes.
#[derive(Debug, Default)]
pub struct Findings {
    /// At most 500, in the order in which they were found.
    pub all: Vec<Finding>,
    /// Number of findings that are not in `all`.
    pub more: usize,
    /// The most serious kind, also of the findings that are not in `all`.
    worst: Option<Kind>,
}

impl Findings {
    /// Adds a finding, unless there is an equal one.
    pub fn add(&mut self, kind: Kind, at: &At, what: impl Into<String>, remedy: impl Into<String>) {
        self.worst = self.worst.max(Some(kind));
        // A fatal finding is kept even beyond the limit, because it is the reason for the failure.
        if self.all.len() >= MAX_FINDINGS && kind < Kind::Refused {
            self.more += 1;
            return;
        }
        let mut finding = Finding { kind, at: at.clone(), what: what.into(), remedy: remedy.into() };
        finding.name_invisible_character();
        if !self.all.contains(&finding) {
            self.all.push(finding);
        }
    }

    /// Whether there is a finding of the kind [`Kind::Refused`] or [`Kind::Fatal`], so that the file cannot be imported.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        self.worst >= Some(Kind::Refused)
    }

    /// Whether there is a finding of the kind [`Kind::Fatal`], so that no part of the file can be run.
    #[must_use]
    pub fn is_unusable(&self) -> bool {
        self.worst == Some(Kind::Fatal)
    }
}
