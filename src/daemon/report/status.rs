//! Completes the core thread's snapshot with what only the background thread knows.

use super::command_log::CommandLog;
use super::paths;
use super::reports::{Finder, Reports};
use crate::config::settings::level;
use crate::daemon::cluster::releases;
use crate::daemon::core::queues::ToCore;
use crate::daemon::handles::Handles;
use crate::io::api::history::History;
use crate::io::cluster::identity::store::StateDir;
use crate::io::cluster::unreadable::{Part, Unreadable};
use crate::io::sys::clock;
use crate::io::{hooks, locked};
use crate::release::VERSION;
use haclusterd_proto::control::{Event, Mode, Snapshot};
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::summary::Summary;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;

/// Maximum number of events about outages in a snapshot.
const MAX_NOTED: usize = 20;

/// Makes the snapshots for commands, the web server and alerts.
pub(in crate::daemon) struct Status {
    node: Arc<Handles>,
    reports: Arc<Reports>,
    hooks: Arc<hooks::Counters>,
    commands: Arc<CommandLog>,
    unreadable: Arc<Unreadable>,
    /// Number of expulsions after which a majority has still accepted this node.
    disproved_expulsions: AtomicU64,
    history: OnceLock<Arc<History>>,
    /// The last events about outages, the newest one first.
    noted: Mutex<VecDeque<(Instant, String)>>,
}

impl Status {
    pub(crate) fn new(
        node: Arc<Handles>,
        reports: Arc<Reports>,
        hooks: Arc<hooks::Counters>,
        commands: Arc<CommandLog>,
        unreadable: Arc<Unreadable>,
    ) -> Status {
        Status {
            node,
            reports,
            hooks,
            commands,
            unreadable,
            disproved_expulsions: AtomicU64::new(0),
            history: OnceLock::new(),
            noted: Mutex::default(),
        }
    }

    /// From now on, takes ages from this history, which outlasts a restart.
    pub(crate) fn date_by(&self, history: Arc<History>) {
        let _ = self.history.set(history);
    }

    /// Adds an event to the stored ones, and to those of later snapshots.
    pub(crate) fn note(&self, warning: bool, text: String) {
        self.node.events.note(warning, &text);
        let mut noted = locked(&self.noted);
        noted.truncate(MAX_NOTED - 1);
        noted.push_front((Instant::now(), text));
    }

    /// `None`: the core thread does not answer.
    pub(crate) async fn snapshot(&self) -> Option<Snapshot> {
        let (mut snapshot, mut problems) = self.node.core.ask(ToCore::Snapshot).await?;
        let transport = self.node.transport.counters();
        let gossip = self.node.gossip.upgrade().map(|gossip| gossip.counters()).unwrap_or_default();
        let counters = [
            ("transport_datagrams_dropped", transport.datagrams_dropped),
            ("transport_streams_dropped", transport.streams_dropped),
            ("transport_oversize", transport.oversize),
            ("transport_unfinished", transport.unfinished),
            ("transport_handshakes_failed", transport.handshakes_failed),
            ("transport_dials_failed", transport.dials_failed),
            ("transport_not_members", transport.unknown),
            ("transport_refused", transport.refused),
            ("transport_duplicate_keys", transport.clones),
            ("transport_restarts", transport.restarts),
        ];
        let counters = counters.into_iter().chain(gossip).chain(self.hooks.all());
        snapshot.counters.extend(counters.map(|(name, count)| (name.to_owned(), count)));
        snapshot.counters.insert("events_unwritten".into(), self.node.events.unwritten());
        snapshot.cluster.as_keepalived = crate::daemon::keepalived::AS_KEEPALIVED.get().is_some();
        snapshot.cluster.managed_from.clone_from(&self.node.document.newest().document.managed_from);
        snapshot.events.extend(self.commands.latest());
        for (at, text) in locked(&self.noted).iter() {
            let age_ms = at.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
            snapshot.events.push(Event { age_ms, text: text.clone() });
        }
        snapshot.events.sort_by_key(|event| event.age_ms);
        problems.extend(self.reports.found_by(Finder::CloudDetection));
        problems.extend(self.reports.found_by(Finder::Settings));
        problems.extend(self.reports.found_by(Finder::Files));
        let unwritable = StateDir::check_writable(&self.node.state_dir).err().map(|error| error.to_string());
        problems.extend(
            unwritable
                .or_else(|| self.node.document.write_failure())
                .map(|error| ProblemKind::StateUnwritable { node: &self.node.name, error: &error }.into()),
        );
        self.add_releases(&mut snapshot, &mut problems);
        paths::add(&self.node, &mut snapshot, &mut problems);
        // If the engine knows of the removal, it has added the warning.
        if self.is_shut_out(transport.expelled, &snapshot)
            && !self.node.directory.removed.load(Ordering::Relaxed)
        {
            problems.insert(0, ProblemKind::Removed.into());
        }
        let mut own: Vec<Problem> = snapshot.contact_problem().into_iter().chain(problems).collect();
        own.extend(self.hooks.problems().into_iter().chain(self.reports.found_by(Finder::Alerts)));
        self.reports.summarize(own, &mut snapshot);
        if let Some(history) = self.history.get() {
            backdate(&mut snapshot, history, clock::wall_ms());
        }
        Some(snapshot)
    }

    /// Whether other nodes treat this one as removed. `expulsions`: how many connections they have refused for that reason.
    fn is_shut_out(&self, expulsions: u64, snapshot: &Snapshot) -> bool {
        if snapshot.cluster.voters_in_contact >= snapshot.cluster.quorum {
            self.disproved_expulsions.store(expulsions, Ordering::Relaxed);
            return false;
        }

        expulsions > self.disproved_expulsions.load(Ordering::Relaxed) || self.node.document.is_stray()
    }

    /// Adds the levels, and a warning for each node with which this one cannot work.
    fn add_releases(&self, snapshot: &mut Snapshot, problems: &mut Vec<Problem>) {
        let document = &self.node.document.newest().document;
        let need = self.node.document.required_level(document);
        snapshot.cluster.level = need.level;
        for member in &mut snapshot.members {
            let node = member.id;
            member.level = if member.is_self { Some(level::own()) } else { self.node.transport.level(node) };
            member.unreadable = member.level.is_some() && self.unreadable.of(node).is_some();
        }
        let too_old = self.node.transport.too_old();
        for member in &document.members {
            let (node, name) = (member.node(), &member.name);
            if too_old.contains(&node) {
                let cluster = &snapshot.cluster;
                let is_pair = cluster.mode == Mode::TwoNode
                    && cluster.voters.contains(name)
                    && cluster.voters.contains(&self.node.name);
                problems.push(ProblemKind::TooOld { node: name, is_pair }.into());
            }
            let Some(level) = self.node.transport.level(node) else { continue };
            if level < need.level {
                problems.push(
                    ProblemKind::LevelTooLow { node: name, level, requirement: &releases::describe(&need) }
                        .into(),
                );
            }
            let what = match self.unreadable.of(node) {
                Some(Part::Messages) => "messages",
                Some(Part::Record) => "member record",
                None => continue,
            };
            problems.push(ProblemKind::Unreadable { node: name, what, version: VERSION }.into());
        }
        for (node, name) in self.node.identity.members.awaited() {
            let ip = self.node.directory.address_of(node).map(|at| at.ip());
            problems.push(ProblemKind::NotUpgraded { node: &name, ip }.into());
        }
    }
}

/// Extends the ages of owners and outages to the time before this node has learned of them.
fn backdate(snapshot: &mut Snapshot, history: &History, now_ms: u64) {
    let open = history.open_notes();
    for vip in &mut snapshot.vips {
        if let Some(owner) = &vip.owner {
            let age = history.takeover_ms(&vip.name, vip.term, owner).map(|at| now_ms.saturating_sub(at));
            vip.owner_age_ms = vip.owner_age_ms.max(age);
        }

        for note in open.get(&vip.name).into_iter().flatten() {
            if vip.unowned_ms.is_some() && note.outage.unowned {
                vip.unowned_ms = vip.unowned_ms.max(Some(now_ms.saturating_sub(note.outage.unix_ms)));
            }
        }
    }

    for problem in snapshot.health.iter_mut().flat_map(|health| &mut health.problems) {
        if problem.is_any(&Summary::OUTAGE_CODES)
            && let Some(notes) = problem.subject.as_ref().and_then(|vip| open.get(vip))
        {
            let age = notes.iter().map(|note| now_ms.saturating_sub(note.outage.unix_ms)).max();
            problem.age_ms = problem.age_ms.max(age);
        }
    }
}
