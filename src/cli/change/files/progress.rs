//! Prints what a push or a restore does, while the daemon carries it out.

use super::request;
use crate::cli::fail;
use crate::cli::output::print::{self, Output};
use crate::cli::output::table::printable;
use haclusterd_proto::control::SCHEMA;
use haclusterd_proto::files::{FilesRequest, FilesResponse, PushReport};
use haclusterd_proto::sites::and_more;
use serde::Serialize;
use std::path::Path;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// This many removed sites are named.
const MAX_SITES: usize = 20;

/// `names_files`: also prints each file that changes.
pub(super) fn follow(
    start: FilesRequest,
    names_files: bool,
    output: Output,
    socket: &Path,
) -> Result<(), u8> {
    let id = request(socket, start, |response| match response {
        FilesResponse::Started(id) => Some(id),
        _ => None,
    })?;

    let mut printed = Printed::default();
    loop {
        let report = request(socket, FilesRequest::Progress(id), |response| match response {
            FilesResponse::Progress(report) => Some(report),
            _ => None,
        })?;

        // The lines about the paths come first.
        if output != Output::Json && (!report.paths.is_empty() || report.result.is_some()) {
            print::text(&harmless(&printed.news(&report, names_files)));
        }

        if let Some(result) = &report.result {
            if output == Output::Json {
                print::text(&json(&report));
            }
            return if result.ok { Ok(()) } else { Err(fail(&harmless(&[&result.text]).trim_end())) };
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Joins lines that can quote files and names, and must not control the terminal.
fn harmless(texts: &[impl AsRef<str>]) -> String {
    texts.iter().flat_map(|text| text.as_ref().lines()).map(|line| printable(line) + "\n").collect()
}

/// How much of a growing report was printed.
#[derive(Default)]
struct Printed {
    has_paths: bool,
    has_sites: bool,
    steps: usize,
}

impl Printed {
    fn news(&mut self, report: &PushReport, names_files: bool) -> Vec<String> {
        let mut lines = Vec::new();
        if !std::mem::replace(&mut self.has_paths, true) {
            lines.extend(paths(report, names_files));
        }

        let sites = &report.removed_sites;
        if !sites.is_empty() && !std::mem::replace(&mut self.has_sites, true) {
            let first = sites[..sites.len().min(MAX_SITES)].join(", ");
            lines.push(format!(
                "sites that go: {}",
                and_more(&first, sites.len().saturating_sub(MAX_SITES) + 1)
            ));
        }

        lines
            .extend(report.steps.iter().skip(self.steps).map(|step| format!("{}  {}", step.host, step.text)));
        self.steps = report.steps.len();
        if report.result.is_some() {
            lines.extend_from_slice(&report.notes);
        }
        lines
    }
}

fn paths(report: &PushReport, names_files: bool) -> Vec<String> {
    let (mut lines, is_unchanged) = (Vec::new(), report.paths.iter().all(|changes| changes.is_empty()));
    for changes in report.paths.iter().filter(|changes| is_unchanged || !changes.is_empty()) {
        lines.push(changes.to_string());
        for (mark, names) in
            [("changed", &changes.changed), ("added  ", &changes.added), ("removed", &changes.removed)]
        {
            lines.extend(names.iter().filter(|_| names_files).map(|name| format!("  {mark} {name}")));
        }
    }
    lines
}

fn json(report: &PushReport) -> String {
    #[derive(Serialize)]
    struct Json<'a> {
        schema: u32,
        #[serde(flatten)]
        report: &'a PushReport,
    }
    print::json(&Json { schema: SCHEMA, report })
}
