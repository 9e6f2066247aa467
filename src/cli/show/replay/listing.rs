//! Prints the records of a journal that this build's engine cannot take. It uses no type of the engine, so it
//! works for every schema.

use super::{Args, Format, milliseconds};
use crate::cli::output::print;
use crate::cli::output::table::printable;
use haclusterd_journal::{Content, Journal, Record};
use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(crate) struct Listing<'a> {
    args: &'a Args,
    journal: &'a Journal,
    /// Names by ID. Includes VIPs that are no longer configured.
    vips: BTreeMap<u64, String>,
    /// Number of records so far, also those that `--vip` hides.
    records: usize,
    /// Time of the last record.
    last: Duration,
}

impl<'a> Listing<'a> {
    pub(crate) fn new(args: &'a Args, journal: &'a Journal) -> Listing<'a> {
        let mut listing = Listing { args, journal, vips: BTreeMap::new(), records: 0, last: Duration::ZERO };
        listing.learn(journal.header());
        listing
    }

    /// Prints the records from the line `first` on, as far as the options select them.
    pub(crate) fn print_from(&mut self, first: usize, mut print: impl FnMut(&str)) {
        for record in self.journal.records() {
            if record.since.zip(self.args.until).is_some_and(|(since, until)| since > until) {
                return;
            }
            let input = match record.content {
                Content::Input(input) => serde_json::from_str(input.get()).ok(),
                Content::Other(_) | Content::Text(_) => None,
            };
            let mut vips = BTreeSet::new();
            if let Some(input) = &input {
                self.learn(input);
                self.find_vips(input, &mut vips);
            }
            if record.line < first {
                continue;
            }
            self.records += 1;
            self.last = record.since.unwrap_or(self.last);
            // A gap or a damaged line may concern any VIP.
            let is_selected = self.args.vip.is_empty()
                || input.is_none()
                || self.args.vip.iter().any(|name| vips.contains(name));
            if is_selected {
                print(&if self.args.output == Format::Json { json(&record) } else { line(&record, vips) });
            }
        }
    }

    pub(crate) fn summary(&self) -> String {
        let (node, writer) = (self.journal.node().unwrap_or("the node"), self.journal.writer());
        let (records, time) = (self.records, milliseconds(self.last));
        let text = format!(
            "{node}: {records} records up to {time} ms without their decisions, which {writer} can repeat"
        );
        format!("\n{}\n", printable(&text))
    }

    pub(crate) fn vip_names(&self) -> Vec<String> {
        self.vips.values().cloned().collect()
    }

    /// Takes the names of VIPs from any configuration in `value`.
    fn learn(&mut self, value: &Value) {
        for vip in value["vips"].as_array().into_iter().flatten() {
            if let (Some(id), Some(name)) = (vip["id"].as_u64(), vip["name"].as_str()) {
                self.vips.insert(id, name.into());
            }
        }
        for part in parts(value) {
            self.learn(part);
        }
    }

    /// Adds the names of the VIPs whose IDs are in `value`.
    fn find_vips(&self, value: &Value, found: &mut BTreeSet<String>) {
        found.extend(value.as_u64().and_then(|id| self.vips.get(&id)).cloned());
        for part in parts(value) {
            self.find_vips(part, found);
        }
    }
}

/// Returns the elements of an array, or the values of an object.
fn parts(value: &Value) -> impl Iterator<Item = &Value> {
    let fields = value.as_object().into_iter().flat_map(|object| object.values());
    value.as_array().into_iter().flatten().chain(fields)
}

fn line(record: &Record<'_>, vips: BTreeSet<String>) -> String {
    let mut text = match &record.content {
        Content::Input(json) | Content::Other(json) => json.get().to_owned(),
        Content::Text(text) => format!("line {} is damaged or incomplete: {text}", record.line),
    };
    if !vips.is_empty() {
        text = format!("{text} | {}", Vec::from_iter(vips).join(", "));
    }
    format!("{:>12}  {}\n", record.since.map_or("-".into(), milliseconds), printable(&text))
}

/// Has the fields of a repeated decision, with null for those that are unknown.
fn json(record: &Record<'_>) -> String {
    #[derive(Default, Serialize)]
    struct Entry<'a> {
        line: usize,
        since_us: Option<u128>,
        input: Option<&'a RawValue>,
        actions: (),
        same: (),
        #[serde(skip_serializing_if = "Option::is_none")]
        record: Option<&'a RawValue>,
        #[serde(skip_serializing_if = "Option::is_none")]
        text: Option<&'a str>,
    }
    let since_us = record.since.map(|since| since.as_micros());
    let mut entry = Entry { line: record.line, since_us, ..Entry::default() };
    match &record.content {
        Content::Input(json) => entry.input = Some(json),
        Content::Other(json) => entry.record = Some(json),
        Content::Text(text) => entry.text = Some(text),
    }
    print::json_line(&entry)
}
