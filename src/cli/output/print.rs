//! Prints results to standard output, and errors and warnings to standard error.

use haclusterd_proto::control::Snapshot;
use haclusterd_proto::summary::Summary;
use serde::Serialize;
use std::fmt;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::num::NonZeroU32;
use std::time::Duration;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Output {
    #[default]
    Table,
    /// A table with more columns.
    Wide,
    /// For scripts. `docs/reference/json.md` describes it.
    Json,
}

/// Options of commands that print a snapshot of the cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotArgs {
    /// Format: table, wide or json
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", hide_possible_values = true)]
    pub output: Output,
    /// Repeat every SECONDS (1 if left out), until interrupted
    #[arg(short, long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "1")]
    watch: Option<NonZeroU32>,
}

impl SnapshotArgs {
    /// With `--watch`, prints the result of `render` again and again, and never returns. In a terminal, each result
    /// replaces the last one. Without `--watch`, does nothing.
    pub(crate) fn watch<E: fmt::Display>(&self, render: impl Fn() -> Result<String, E>) {
        let Some(seconds) = self.watch else { return };
        let clear = if io::stdout().is_terminal() { "\x1b[H\x1b[2J" } else { "" };
        loop {
            let result = render().unwrap_or_else(|error| format!("{error}\n"));
            // A terminal without colors is cleared too.
            write(io::stdout(), clear);
            text(&result);
            std::thread::sleep(Duration::from_secs(seconds.get().into()));
        }
    }
}

/// Returns `value` as indented JSON.
pub(crate) fn json(value: &impl Serialize) -> String {
    // Serializing to a string only fails for maps whose keys are not strings.
    serde_json::to_string_pretty(value).expect("plain structures become JSON") + "\n"
}

/// Returns the fields that all outputs of a snapshot begin with, and then those of `part`.
pub(crate) fn snapshot_json(snapshot: &Snapshot, part: impl Serialize) -> String {
    #[derive(Serialize)]
    struct Whole<'a, T> {
        schema: u32,
        version: &'a str,
        node: &'a str,
        health: Summary,
        #[serde(flatten)]
        part: T,
    }
    let Snapshot { schema, version, node, .. } = snapshot;
    json(&Whole { schema: *schema, version, node, health: snapshot.summary(), part })
}

/// Returns `value` as a single line of JSON.
pub(crate) fn json_line(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("plain structures become JSON") + "\n"
}

/// Prints to standard output, with colors only in a terminal, and not if `NO_COLOR` is set. A reader that closes the output
/// early, such as `head`, causes no error message.
pub(crate) fn text(text: &str) {
    write(anstream::stdout().lock(), text);
}

fn write(mut out: impl Write, text: &str) {
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(cause) if cause.kind() != ErrorKind::BrokenPipe => {
            error(&format!("cannot write to standard output: {cause}"));
        }
        _ => {}
    }
}

/// Prints a line to standard error.
pub(crate) fn error(text: &str) {
    // If standard error is closed, there is no other place for the message.
    let _ = writeln!(io::stderr(), "haclusterd: {text}");
}

/// Prints a line to standard error without the program's name, for programs that parse it.
pub(crate) fn plain_error(text: &str) {
    let _ = writeln!(io::stderr(), "{text}");
}
