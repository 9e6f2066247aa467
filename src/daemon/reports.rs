//! What each node reports about its own file and host, so that `status` shows it on all nodes.
//!
//! A report is one QUIC stream: the byte `N`, and JSON that is compressed with zstd. A node sends it to all members when it
//! changes, to each one that connects, and from time to time. No decision about a VIP depends on it.

use super::background::Background;
use super::control_api::ControlApi;
use crate::io::locked;
use haclusterd_proto::control::{MemberState, Snapshot};
use haclusterd_proto::member::line;
use haclusterd_proto::{Level, NodeId, Role};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// First byte of the message.
pub(super) const REPORT: u8 = b'N';
/// Maximum number of entries in each list of a report.
const MAX_ENTRIES: usize = 40;
/// Maximum length of a problem, and of another entry, in bytes.
const MAX_PROBLEM: usize = 600;
const MAX_LABEL: usize = 100;
/// Maximum length of a report's JSON in bytes.
const MAX_JSON: usize = 64 * 1024;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    /// The sender has no report of the receiver, and asks for it.
    pub asks: bool,
    /// A digest of each check, hook and mail, by labels such as `check app`.
    pub digests: BTreeMap<String, u64>,
    /// The keys for which the node's file overrides the cluster settings.
    pub overrides: Vec<String>,
    /// Warnings, each with its remedy.
    pub problems: Vec<String>,
}

impl Report {
    fn bounded(self) -> Report {
        let bound =
            |all: Vec<String>, max| all.iter().take(MAX_ENTRIES).map(|text| line(text, max)).collect();
        let digests =
            self.digests.iter().take(MAX_ENTRIES).map(|(label, digest)| (line(label, MAX_LABEL), *digest));
        Report {
            asks: self.asks,
            digests: digests.collect(),
            overrides: bound(self.overrides, MAX_LABEL),
            problems: bound(self.problems, MAX_PROBLEM),
        }
    }

    pub fn encode(&self) -> Option<Vec<u8>> {
        Some([vec![REPORT], zstd::bulk::compress(&serde_json::to_vec(self).ok()?, 0).ok()?].concat())
    }

    /// `None`: the message is malformed or too long.
    pub fn decode(bytes: &[u8]) -> Option<Report> {
        let json = zstd::bulk::decompress(bytes.get(1..)?, MAX_JSON).ok()?;
        serde_json::from_slice(&json).ok().map(Report::bounded)
    }
}

impl Background {
    /// Makes this node's report again, and sends it if it has changed.
    pub(super) fn update_report(&self) {
        let sources = self.sources();
        let problems = self.reloads.refusal.iter().chain(&self.start.config.lacks).cloned().collect();
        let report =
            Report { asks: false, digests: sources.digests(), overrides: sources.overrides(), problems }
                .bounded();
        if locked(&self.control_api.reports).insert(self.start.identity.node, report.clone()) != Some(report)
        {
            self.send_reports();
        }
    }

    /// Sends this node's report to all connected members.
    pub(super) fn send_reports(&self) {
        for (node, _) in self.transport.connected() {
            self.send_report(node, true);
        }
    }

    /// `may_ask`: also asks for that node's report, if it is missing.
    pub(super) fn send_report(&self, to: NodeId, may_ask: bool) {
        let reports = locked(&self.control_api.reports);
        let Some(own) = reports.get(&self.start.identity.node) else { return };
        if self.transport.level(to) >= Some(Level::ONE_PLACE)
            && let Some(bytes) =
                (Report { asks: may_ask && !reports.contains_key(&to), ..own.clone() }).encode()
        {
            let _ = self.transport.stream_to(to, bytes);
        }
    }

    /// Handles a message that begins with [`REPORT`].
    pub(super) fn receive_report(&self, from: NodeId, bytes: &[u8]) {
        let Some(report) = Report::decode(bytes) else { return };
        if report.asks {
            self.send_report(from, false);
        }
        let (document, me) = (&self.document.newest().document, self.start.identity.node);
        let mut reports = locked(&self.control_api.reports);
        reports.retain(|node, _| *node == me || document.member(*node).is_some());
        reports.insert(from, report);
    }
}

impl ControlApi {
    /// Adds the problems that alive members report, and the differences between them.
    pub(super) fn add_reports(&self, snapshot: &mut Snapshot) {
        let reports = locked(&self.reports);
        // A node that was rolled back sends no reports, so its last one is out of date.
        let reporting = snapshot
            .members
            .iter()
            .filter(|member| member.state == MemberState::Alive && member.level >= Some(Level::ONE_PLACE));
        let all: Vec<_> =
            reporting.filter_map(|member| Some((member, reports.get(&member.id.parse().ok()?)?))).collect();
        let problems = grouped(
            all.iter().flat_map(|(member, report)| report.problems.iter().map(|text| (text, &*member.name))),
        );
        let warnings: Vec<String> =
            problems.into_iter().map(|(text, names)| format!("{names}: {text}")).collect();
        let owners = all.iter().filter(|(member, _)| member.role == Role::Member);
        snapshot.cluster.differences =
            differences(&owners.map(|(member, report)| (&*member.name, *report)).collect::<Vec<_>>());
        snapshot.warnings.extend(warnings);
    }
}

/// The names of the nodes with each value, separated by commas.
fn grouped<'n, T: Ord>(all: impl Iterator<Item = (T, &'n str)>) -> BTreeMap<T, String> {
    let mut groups: BTreeMap<T, Vec<&str>> = BTreeMap::new();
    for (value, name) in all {
        groups.entry(value).or_default().push(name);
    }
    groups.into_iter().map(|(value, names)| (value, names.join(", "))).collect()
}

/// A sentence for each check, hook or mail that is not the same on all of these nodes, or not as in the cluster settings.
fn differences(reports: &[(&str, &Report)]) -> Vec<String> {
    let mut lines = Vec::new();
    for label in reports.iter().flat_map(|(_, report)| report.digests.keys()).collect::<BTreeSet<_>>() {
        let mut groups = grouped(reports.iter().map(|(name, report)| (report.digests.get(label), *name)));
        let lacking = groups.remove(&None);
        let mut groups: Vec<String> = groups.into_values().collect();
        groups.sort();
        if let Some(lacking) = lacking {
            lines.push(format!("{label}: missing on {lacking}, but present on {}", groups.join(", ")));
        }
        if groups.len() > 1 {
            lines.push(format!("{label}: differs between {}", groups.join(" and ")));
        }
    }
    let overrides =
        grouped(reports.iter().flat_map(|(name, report)| report.overrides.iter().map(|key| (key, *name))));
    lines.extend(
        overrides
            .iter()
            .map(|(key, names)| format!("{key}: the file overrides the cluster settings on {names}")),
    );
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn differences_name_the_nodes() {
        let report = |digests: &[(&str, u64)]| Report {
            digests: digests.iter().map(|(label, digest)| ((*label).to_owned(), *digest)).collect(),
            ..Report::default()
        };
        let usual = report(&[("check nginx", 1), ("hook chat", 2), ("mail", 3)]);
        let other =
            Report { overrides: vec!["to of mail".into()], ..report(&[("check nginx", 1), ("mail", 4)]) };
        let expected = [
            "hook chat: missing on lb3, but present on lb1, lb2",
            "mail: differs between lb1, lb2 and lb3",
            "to of mail: the file overrides the cluster settings on lb3",
        ];
        assert_eq!(differences(&[("lb1", &usual), ("lb2", &usual), ("lb3", &other)]), expected);
    }

    #[test]
    fn received_report_keeps_the_limits_and_has_no_control_characters() {
        let problems = vec![format!("a\x1b[2J{}", "b".repeat(700)); 50];
        let received = Report::decode(&Report { problems, ..Report::default() }.encode().unwrap()).unwrap();
        assert_eq!((received.problems.len(), received.problems[0].len()), (MAX_ENTRIES, MAX_PROBLEM));
        assert!(received.problems[0].starts_with("a [2J"));
    }
}
