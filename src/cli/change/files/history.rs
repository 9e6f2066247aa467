//! `haclusterd files history`

use super::request;
use crate::cli::output::human;
use crate::cli::output::print::{self, Output};
use crate::cli::output::table::{self, Cell};
use crate::io::sys::clock;
use haclusterd_proto::control::SCHEMA;
use haclusterd_proto::files::{FilesRequest, FilesResponse, HistoryEntry, Occasion};
use haclusterd_proto::sites::and_more;
use serde::Serialize;
use std::path::{Path, PathBuf};

pub(super) fn run(paths: &[PathBuf], output: Output, socket: &Path) -> Result<(), u8> {
    #[derive(Serialize)]
    struct Json {
        schema: u32,
        versions: Vec<HistoryEntry>,
    }

    let versions = request(socket, FilesRequest::History(paths.into()), |response| match response {
        FilesResponse::History(versions) => Some(versions),
        _ => None,
    })?;
    print::text(&match output {
        Output::Json => print::json(&Json { schema: SCHEMA, versions }),
        _ if versions.is_empty() => "this host has got no push yet\n".into(),
        _ => render(&versions, clock::wall()),
    });
    Ok(())
}

/// `now`: seconds since 1970.
fn render(versions: &[HistoryEntry], now: i64) -> String {
    let mut rows = vec![["PATH", "VERSION", "WHEN", "BY", "CHANGES"].map(Cell::from).to_vec()];
    for entry in versions {
        let age_ms =
            entry.time.map(|time| now.saturating_sub(time).max(0).unsigned_abs().saturating_mul(1000));
        let when = age_ms.map(|ms| format!("{} ago", human::duration(ms))).unwrap_or_default();
        let by = match (&entry.user, &entry.host) {
            (Some(user), Some(host)) => format!("{user}@{host}"),
            _ if entry.occasion == Occasion::Agreement => "all hosts".into(),
            _ => String::new(),
        };

        let files =
            entry.first_change.as_ref().map(|first| and_more(first, entry.changes)).unwrap_or_default();
        let changes = match entry.occasion {
            Occasion::Undo => format!("undo: {files}"),
            Occasion::Revert => format!("taken back: {files}"),
            Occasion::Push | Occasion::Renewal | Occasion::Agreement => files,
        };
        rows.push(
            [entry.path.display().to_string(), entry.version.clone(), when, by, changes]
                .map(Cell::from)
                .to_vec(),
        );
    }
    table::render(&rows)
}
