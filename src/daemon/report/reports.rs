//! What each node reports about its own file, its problems and its alerts, so that `status` shows it on all nodes.
//!
//! A report is one QUIC stream: the byte `N`, and JSON that is compressed with zstd. A node sends it to all members when it
//! changes, to each one that connects, and from time to time. No grant depends on it.

use super::file_kinds::FileKinds;
use super::own_sites::{self, OwnSites};
use super::problems;
use super::problems::{InheritedAges, ProblemAges};
use super::site_exchange::{SITES, SiteExchange};
use crate::config::Config;
use crate::config::settings::show::Sources;
use crate::daemon::cluster::packed;
use crate::daemon::core::queues::ToCore;
use crate::daemon::handles::Handles;
use crate::engine::Input;
use crate::engine::alerts::Told;
use crate::io::checks::nginx::{Found, SiteFacts};
use crate::io::cluster::state;
use crate::io::locked;
use crate::io::sys::clock;
use haclusterd_proto::control::{Member, MemberState, Snapshot};
use haclusterd_proto::member::line;
use haclusterd_proto::problem::{Code, Problem, ProblemKind, Scope};
use haclusterd_proto::sites::{SiteReport, Survey};
use haclusterd_proto::{NodeId, Role};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Instant, SystemTime};

/// First byte of the message.
pub(in crate::daemon) const REPORT: u8 = b'N';
/// Maximum number of entries in each list of a report.
const MAX_ENTRIES: usize = 40;
/// Maximum length of a problem, and of another entry, in bytes.
const MAX_PROBLEM: usize = 600;
const MAX_LABEL: usize = 100;
/// Maximum length of a report's JSON in bytes.
const MAX_JSON: usize = 128 * 1024;
/// Notes with these words are hidden during a migration, where that command does not work.
const SETTINGS_COMMAND: &str = "`haclusterd settings";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    /// The sender has no report of the receiver, and asks for it.
    pub asks: bool,
    /// A digest of each check, hook and mail, by labels such as `check app`.
    pub digests: BTreeMap<String, u64>,
    /// The keys for which the node's file overrides the cluster settings.
    pub overrides: Vec<String>,
    /// What the node's file or host lacks, each with its remedy.
    pub problems: Vec<String>,
    /// What may be intended on the node, such as an edit that waits.
    pub notes: Vec<String>,
    /// Its edits of shared files, until they are a problem.
    pub edits: Option<String>,
    /// The node's [own problems](Snapshot::own_problems).
    pub warnings: Vec<Problem>,
    /// The [`Problem::instance`] of each warning. Only filled in while the report is encoded.
    pub instances: Vec<u64>,
    /// The age of each problem in the node's summary, by [`Problem::id`], for a node that has just started.
    pub ages: BTreeMap<String, u64>,
    /// The time to which all ages refer.
    #[serde(skip)]
    pub aged_at: Option<Instant>,
    /// The node's receivers of alerts, by labels such as `hook chat`, each with the last alert that it has got.
    pub alerts: BTreeMap<String, Told>,
    /// The version of the node's [`SiteReport`]. `None`: it has none.
    pub sites: Option<u64>,
    /// The node runs a keepalived.conf. `None`: it has not reported its configuration yet.
    pub has_keepalived_conf: Option<bool>,
    /// See [`Config::has_only_weights`].
    pub has_only_weights: bool,
}

impl Report {
    fn bounded(self) -> Report {
        let bound =
            |all: Vec<String>, max| all.iter().take(MAX_ENTRIES).map(|text| line(text, max)).collect();
        let digests =
            self.digests.iter().take(MAX_ENTRIES).map(|(label, digest)| (line(label, MAX_LABEL), *digest));
        let warning = |problem: Problem| Problem {
            text: line(&problem.text, MAX_PROBLEM),
            fix: problem.fix.map(|fix| line(&fix, MAX_PROBLEM)),
            subject: problem.subject.map(|subject| line(&subject, MAX_LABEL)),
            code: line(&problem.code, MAX_LABEL),
            ..problem
        };
        let is_sound = |(label, told): &(String, Told)| label.len() <= MAX_LABEL && told.is_sound();
        Report {
            asks: self.asks,
            has_keepalived_conf: self.has_keepalived_conf,
            has_only_weights: self.has_only_weights,
            sites: self.sites,
            digests: digests.collect(),
            overrides: bound(self.overrides, MAX_LABEL),
            problems: bound(self.problems, MAX_PROBLEM),
            notes: bound(self.notes, MAX_PROBLEM),
            edits: self.edits.map(|text| line(&text, MAX_PROBLEM)),
            warnings: self.warnings.into_iter().take(MAX_ENTRIES).map(warning).collect(),
            instances: Vec::new(),
            ages: self.ages.into_iter().filter(|(id, _)| id.len() <= MAX_PROBLEM).take(MAX_ENTRIES).collect(),
            aged_at: Some(Instant::now()),
            alerts: self.alerts.into_iter().filter(is_sound).take(MAX_ENTRIES).collect(),
        }
    }

    /// Time since the ages were right.
    fn passed_ms(&self) -> u64 {
        self.aged_at.and_then(|at| at.elapsed().as_millis().try_into().ok()).unwrap_or(0)
    }

    /// The report with its present ages.
    fn aged(&self) -> Report {
        let ages = self.ages.iter().map(|(id, age)| (id.clone(), age.saturating_add(self.passed_ms())));
        Report { warnings: self.aged_warnings(), ages: ages.collect(), ..self.clone() }
    }

    /// The warnings with their present ages.
    fn aged_warnings(&self) -> Vec<Problem> {
        let passed = self.passed_ms();
        let aged =
            |it: &Problem| Problem { age_ms: it.age_ms.map(|ms| ms.saturating_add(passed)), ..it.clone() };
        self.warnings.iter().map(aged).collect()
    }

    /// All that the other nodes must learn of at once if it changes.
    fn news(&self) -> impl PartialEq + use<'_> {
        let warnings: Vec<String> = self.warnings.iter().map(Problem::id).collect();
        (
            &self.digests,
            &self.overrides,
            &self.problems,
            &self.notes,
            &self.edits,
            warnings,
            &self.alerts,
            self.sites,
            self.has_keepalived_conf,
            self.has_only_weights,
        )
    }

    pub(crate) fn encode(&self) -> Option<Vec<u8>> {
        let instances = self.warnings.iter().map(|problem| problem.instance).collect();
        packed::encode(REPORT, &Report { instances, ..self.clone() }, MAX_JSON)
    }

    /// `None`: the message is malformed or too long.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Report> {
        let mut report: Report = packed::decode(bytes, MAX_JSON)?;
        for (problem, instance) in report.warnings.iter_mut().zip(&report.instances) {
            problem.instance = *instance;
        }
        Some(report.bounded())
    }
}

/// A part of the daemon that leaves its problems in [`Reports`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::daemon) enum Finder {
    CloudDetection,
    Settings,
    Alerts,
    Files,
}

/// The problems of this node, and the reports of all nodes.
pub(in crate::daemon) struct Reports {
    node: Arc<Handles>,
    /// The last report of each member, and of this node.
    by_node: Mutex<BTreeMap<NodeId, Report>>,
    found: Mutex<BTreeMap<Finder, Vec<Problem>>>,
    /// The ages of this node's own problems, and of those in the summary.
    ages: Mutex<[ProblemAges; 2]>,
    inherited: Mutex<InheritedAges>,
    own_sites: Mutex<OwnSites>,
    site_exchange: Mutex<SiteExchange>,
    /// `None`: this daemon has stored none.
    stored_sites: Mutex<Option<SiteReport>>,
    /// The last [`Input::Unwritable`].
    unwritable: Mutex<Vec<NodeId>>,
    started: Instant,
}

impl Reports {
    pub(crate) fn new(node: Arc<Handles>) -> Reports {
        Reports {
            node,
            by_node: Mutex::default(),
            found: Mutex::default(),
            ages: Mutex::default(),
            inherited: Mutex::default(),
            own_sites: Mutex::default(),
            site_exchange: Mutex::default(),
            stored_sites: Mutex::default(),
            unwritable: Mutex::default(),
            started: Instant::now(),
        }
    }

    /// Replaces the problems that a part has found.
    pub(crate) fn set(&self, finder: Finder, problems: Vec<Problem>) {
        locked(&self.found).insert(finder, problems);
    }

    pub(crate) fn found_by(&self, finder: Finder) -> Vec<Problem> {
        locked(&self.found).get(&finder).cloned().unwrap_or_default()
    }

    /// Reports this node's file, and the parts of its configuration that are not in force.
    pub(crate) fn set_file(&self, sources: &Sources<'_>, problems: Vec<String>, notes: Vec<String>) {
        self.change(|report| {
            report.digests = sources.digests();
            report.overrides = sources.overrides();
            report.problems = problems;
            report.notes = notes;
        });
    }

    /// Reports what commands on other hosts must know of this node's configuration.
    pub(crate) fn set_config(&self, config: &Config) {
        self.change(|report| {
            report.has_keepalived_conf = Some(config.is_keepalived_conf());
            report.has_only_weights = config.has_only_weights();
        });
    }

    fn nodes_with_only_weights(&self, snapshot: &Snapshot) -> Vec<String> {
        let reports = locked(&self.by_node);
        let nodes = of_alive_members(&reports, snapshot).filter(|(_, report)| report.has_only_weights);
        nodes.map(|(member, _)| member.name.clone()).collect()
    }

    pub(crate) fn file_kinds(&self) -> FileKinds {
        let (document, reports) = (&self.node.document.newest().document, locked(&self.by_node));
        FileKinds::new(document, |node| reports.get(&node)?.has_keepalived_conf)
    }

    /// Tells the engine what the checks of nginx know about this host's sites, if that is news.
    pub(crate) fn set_sites(&self, facts: &[SiteFacts], config: &Config) {
        if let Some(listing) = locked(&self.own_sites).update(facts, config, clock::wall()) {
            self.node.core.send(ToCore::Input(Input::Listed(listing)));
        }
    }

    /// See [`OwnSites::first`].
    pub(crate) fn own_survey(&self) -> Option<(Arc<Found>, SystemTime)> {
        locked(&self.own_sites).first()
    }

    /// The sites that this node has last published, perhaps before its daemon was restarted.
    pub(crate) fn stored_survey(&self) -> Option<Arc<Survey>> {
        locked(&self.stored_sites).as_ref()?.survey.clone()
    }

    /// The digest of the files that nginx has loaded, if the checks have read other ones.
    pub(crate) fn loaded_instead_of_survey(&self) -> Option<u64> {
        let loaded = *locked(&self.stored_sites).as_ref()?.digests.all.last()?;
        (loaded != locked(&self.own_sites).digest()).then_some(loaded)
    }

    /// Performs [`Action::PublishSites`](crate::engine::Action::PublishSites).
    pub(crate) fn publish_sites(&self, sites: &SiteReport) {
        let version = locked(&self.site_exchange).publish(sites);
        self.change(|report| report.sites = version);

        let lasting = SiteReport { surveyed_by: None, ..sites.clone() };
        if locked(&self.stored_sites).replace(lasting.clone()).as_ref() != Some(&lasting) {
            self.node.writer.store("the sites", move |dir| state::sites::store(dir, &lasting));
        }
    }

    /// Handles a message that begins with [`SITES`].
    pub(crate) fn receive_sites(&self, from: NodeId, bytes: &[u8]) {
        let mut exchange = locked(&self.site_exchange);
        if bytes == [SITES] {
            for part in exchange.parts() {
                // The node asks again after the next report.
                let _ = self.node.transport.stream_in_bulk(from, part.clone());
            }
        } else if let Some(report) = exchange.receive(from, bytes) {
            self.node.core.send(ToCore::Input(Input::Sites(from, Arc::new(report))));
        }
    }

    /// Reports the last alert that each of this node's receivers has got.
    pub(crate) fn set_alerts(&self, alerts: BTreeMap<String, Told>) {
        self.change(|report| report.alerts = alerts);
    }

    /// The last alert to this receiver, as each node knows it.
    pub(crate) fn last_alerts(&self, receiver: &str) -> Vec<Told> {
        locked(&self.by_node).values().filter_map(|report| report.alerts.get(receiver).cloned()).collect()
    }

    /// How many alive nodes with this receiver come before this node, by name.
    pub(crate) fn rank(&self, receiver: &str, snapshot: &Snapshot) -> u32 {
        of_alive_members(&locked(&self.by_node), snapshot)
            .map(|(member, report)| {
                u32::from(member.name < self.node.name && report.alerts.contains_key(receiver))
            })
            .sum()
    }

    /// Reports this node's `own` problems, and puts those of all nodes into the snapshot.
    pub(crate) fn summarize(&self, mut own: Vec<Problem>, snapshot: &mut Snapshot) {
        locked(&self.own_sites).on_snapshot(snapshot);
        own.extend(locked(&self.own_sites).problems(snapshot, clock::wall()));
        self.file_kinds().correct(snapshot, &mut own);
        snapshot.cluster.nodes_with_only_weights = self.nodes_with_only_weights(snapshot);
        let [own_ages, other_ages] = &mut *locked(&self.ages);
        own_ages.fill(&mut own);
        let edits =
            own.iter().find(|it| it.is(Code::FilesEdited) && !it.is_visible()).map(|it| it.text.clone());
        self.change(|report| report.edits = edits);
        own.retain(Problem::is_visible);
        let all = self.share_problems(own, snapshot);
        let notes = own_sites::notes(snapshot, &all);
        snapshot.cluster.differences.extend(notes);
        self.tell_unwritable();
        snapshot.warnings = all.iter().filter(|it| it.fix.is_none()).map(|it| it.text.clone()).collect();
        let mut health = snapshot.summary_with(all);
        other_ages.fill(&mut health.problems);
        self.share_ages(&mut health.problems);
        snapshot.health = Some(health);
    }

    /// Takes the ages of problems that are older than this daemon from the other nodes, and reports all ages.
    fn share_ages(&self, problems: &mut [Problem]) {
        let uptime_ms = self.started.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
        locked(&self.inherited).extend(problems, uptime_ms, |id| {
            let reports = locked(&self.by_node);
            let others = reports.iter().filter(|(node, _)| **node != self.node.identity.node);
            others.filter_map(|(_, it)| Some(it.ages.get(id)?.saturating_add(it.passed_ms()))).max()
        });

        let ages = problems.iter().take(MAX_ENTRIES).filter_map(|it| Some((it.id(), it.age_ms?))).collect();
        self.change(|report| report.ages = ages);
    }

    /// Changes this node's report, and sends it if that is news.
    fn change(&self, change: impl FnOnce(&mut Report)) {
        let mut reports = locked(&self.by_node);
        let own = reports.entry(self.node.identity.node).or_default();
        let mut new = own.aged();
        change(&mut new);
        let new = new.bounded();
        let is_news = new.news() != own.news();
        *own = new;
        drop(reports);
        if is_news {
            self.send_to_all();
        }
    }

    /// Sends this node's report to all connected members.
    pub(crate) fn send_to_all(&self) {
        self.send_to(self.node.transport.connected().into_iter().map(|(node, _)| node), true);
    }

    /// `may_ask`: also asks for that node's report, if it is missing.
    pub(crate) fn send(&self, to: NodeId, may_ask: bool) {
        self.send_to([to], may_ask);
    }

    fn send_to(&self, nodes: impl IntoIterator<Item = NodeId>, may_ask: bool) {
        let reports = locked(&self.by_node);
        let Some(own) = reports.get(&self.node.identity.node) else { return };

        let mut encoded = BTreeMap::new();
        for to in nodes.into_iter().filter(|to| self.node.transport.level(*to).is_some()) {
            let asks = may_ask && !reports.contains_key(&to);
            if let Some(bytes) = encoded.entry(asks).or_insert_with(|| Report { asks, ..own.aged() }.encode())
            {
                let _ = self.node.transport.stream_to(to, bytes.clone());
            }
        }
    }

    /// Handles a message that begins with [`REPORT`].
    pub(crate) fn receive(&self, from: NodeId, bytes: &[u8]) {
        let Some(mut report) = Report::decode(bytes) else { return };
        if report.asks {
            self.send(from, false);
        }

        if report.sites.is_some_and(|version| locked(&self.site_exchange).lacks(from, version)) {
            let _ = self.node.transport.stream_to(from, vec![SITES]);
        }

        // Only this node's own removal may end its alerts.
        report.warnings.retain(|problem| !problem.is(Code::Removed));

        locked(&self.by_node).insert(from, report);
        self.tell_unwritable();
    }

    /// Forgets the reports of nodes that are no longer members.
    pub(crate) fn forget_removed(&self) {
        let document = &self.node.document.newest().document;
        let members: BTreeSet<NodeId> = document.members.iter().map(|member| member.node()).collect();
        locked(&self.by_node).retain(|node, _| *node == self.node.identity.node || members.contains(node));
        locked(&self.site_exchange).retain(|node| members.contains(node));
    }

    /// Tells the cluster document and the engine which nodes cannot store their state.
    fn tell_unwritable(&self) {
        let reports = locked(&self.by_node);
        let mut failing = BTreeMap::new();
        for (node, report) in reports.iter() {
            if let Some(problem) = report.warnings.iter().find(|problem| problem.is(Code::StateUnwritable)) {
                failing.insert(*node, problem.text.clone());
            }
        }
        let nodes: Vec<NodeId> = failing.keys().copied().collect();
        self.node.document.set_unwritable(failing);
        if std::mem::replace(&mut *locked(&self.unwritable), nodes.clone()) != nodes {
            self.node.core.send(ToCore::Input(Input::Unwritable(nodes)));
        }
    }

    /// Reports this node's own problems, and adds the differences between the nodes. Returns the problems of all alive
    /// members.
    fn share_problems(&self, own: Vec<Problem>, snapshot: &mut Snapshot) -> Vec<Problem> {
        let reported =
            own.iter().filter(|problem| problem.scope() != Some(Scope::Everywhere)).cloned().collect();
        self.change(|report| report.warnings = reported);
        let reports = locked(&self.by_node);
        let all: Vec<_> = of_alive_members(&reports, snapshot).collect();
        // A report has only the first problems.
        let warnings = |(member, report): &(&Member, &Report)| {
            if member.is_self { own.clone() } else { report.aged_warnings() }
        };
        let warnings: Vec<_> = all.iter().map(|one| (&*one.0.name, warnings(one))).collect();
        let mut merged = problems::merge(&warnings);
        let lacks =
            all.iter().flat_map(|(member, report)| report.problems.iter().map(|text| (text, &*member.name)));
        merged.extend(
            grouped(lacks)
                .into_iter()
                .map(|(why, nodes)| ProblemKind::NotInForce { nodes: &nodes, why }.into()),
        );
        let owners = all.iter().filter(|(member, _)| member.role == Role::Member);
        // A keepalived.conf has no tables to compare.
        let is_migrating = !snapshot.cluster.keepalived_nodes.is_empty();
        let own_kind = reports.get(&self.node.identity.node).map(|own| own.has_keepalived_conf);
        let owners =
            owners.filter(|(_, report)| !is_migrating || Some(report.has_keepalived_conf) == own_kind);
        let mut lines =
            differences(&owners.map(|(member, report)| (&*member.name, *report)).collect::<Vec<_>>());
        let notes =
            all.iter().flat_map(|(member, report)| report.notes.iter().map(|text| (text, &*member.name)));
        let notes = notes.filter(|(text, _)| !is_migrating || !text.contains(SETTINGS_COMMAND));
        lines.extend(grouped(notes).iter().map(|(text, nodes)| format!("{nodes}: {text}")));
        lines.extend(all.iter().filter_map(|(_, report)| report.edits.clone()));
        snapshot.cluster.differences.extend(lines);
        merged
    }
}

/// The alive members that have sent a report, by name. That of a node which is not connected may be out of date.
fn of_alive_members<'a>(
    reports: &'a BTreeMap<NodeId, Report>,
    snapshot: &'a Snapshot,
) -> impl Iterator<Item = (&'a Member, &'a Report)> {
    let is_alive = |member: &&Member| member.state == MemberState::Alive && member.level.is_some();
    snapshot.members.iter().filter(is_alive).filter_map(|member| Some((member, reports.get(&member.id)?)))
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

    /// Nodes of all releases look for these words in each other's texts.
    #[test]
    fn words_that_are_formats_stay() {
        assert_eq!(SETTINGS_COMMAND, "`haclusterd settings");
        assert_eq!(haclusterd_proto::member::MISSING_CHECK, "a VIP needs this check");
    }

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
    fn received_problem_has_the_id_of_the_sent_one() {
        let sent = Problem::from(ProblemKind::StateUnwritable { node: "lb1", error: &"long ".repeat(200) });
        let bytes = Report { warnings: vec![sent.clone()], ..Report::default() }.encode().unwrap();
        assert_eq!(Report::decode(&bytes).unwrap().warnings[0].id(), sent.id());
    }

    #[test]
    fn received_report_keeps_the_limits_and_has_no_control_characters() {
        let problems = vec![format!("a\x1b[2J{}", "b".repeat(700)); 50];
        let received = Report::decode(&Report { problems, ..Report::default() }.encode().unwrap()).unwrap();
        assert_eq!((received.problems.len(), received.problems[0].len()), (MAX_ENTRIES, MAX_PROBLEM));
        assert!(received.problems[0].starts_with("a [2J"));
    }
}
