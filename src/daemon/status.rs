//! Completes the core thread's snapshot with what only the background thread knows.

use super::commands::CommandLog;
use super::handles::Handles;
use super::queues::ToCore;
use super::reports::{Finder, Reports};
use super::{paths, releases};
use crate::config::level;
use crate::engine::voter_requests::REMOVED;
use crate::io::cluster::identity::store::StateDir;
use crate::io::cluster::unreadable::{Part, Unreadable};
use crate::io::hooks;
use crate::release::VERSION;
use haclusterd_proto::control::Snapshot;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Makes the snapshots for commands, the web server and alerts.
pub(super) struct Status {
    node: Arc<Handles>,
    reports: Arc<Reports>,
    hooks: Arc<hooks::Counters>,
    commands: Arc<CommandLog>,
    unreadable: Arc<Unreadable>,
}

impl Status {
    pub fn new(
        node: Arc<Handles>,
        reports: Arc<Reports>,
        hooks: Arc<hooks::Counters>,
        commands: Arc<CommandLog>,
        unreadable: Arc<Unreadable>,
    ) -> Status {
        Status { node, reports, hooks, commands, unreadable }
    }

    /// `None`: the core thread does not answer.
    pub async fn snapshot(&self) -> Option<Snapshot> {
        let mut snapshot = self.node.core.ask(ToCore::Snapshot).await?;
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
        snapshot.cluster.as_keepalived = super::keepalived::AS_KEEPALIVED.get().is_some();
        snapshot.events.extend(self.commands.latest());
        snapshot.events.sort_by_key(|event| event.age_ms);
        snapshot.warnings.extend(self.reports.found_by(Finder::CloudDetection).into_iter().map(|it| it.text));
        snapshot.warnings.extend(self.reports.found_by(Finder::Settings).into_iter().map(|it| it.text));
        let unwritable = StateDir::check_writable(&self.node.state_dir).err().map(|error| error.to_string());
        snapshot.warnings.extend(unwritable.or_else(|| self.node.document.write_failure()).map(|error| {
            format!(
                "{} cannot store its state, so it cannot vote on changes of the cluster: {error}",
                self.node.name
            )
        }));
        self.add_releases(&mut snapshot);
        paths::add(&self.node, &mut snapshot);
        let is_stray = self.node.document.is_stray();
        // If the engine knows of the removal, it has added the warning.
        if (transport.expelled > 0 || is_stray)
            && snapshot.cluster.voters_in_contact < snapshot.cluster.quorum
            && !self.node.directory.removed.load(Ordering::Relaxed)
        {
            snapshot.warnings.insert(0, REMOVED.into());
        }
        let mut own = snapshot.own_problems();
        own.extend(self.hooks.problems().into_iter().chain(self.reports.found_by(Finder::Alerts)));
        self.reports.summarize(own, &mut snapshot);
        Some(snapshot)
    }

    /// Adds the levels, and a warning for each node with which this one cannot work.
    fn add_releases(&self, snapshot: &mut Snapshot) {
        let document = &self.node.document.newest().document;
        let need = self.node.document.required_level(document);
        snapshot.cluster.level = need.level;
        for member in &mut snapshot.members {
            let Ok(node) = member.id.parse() else { continue };
            member.level = if member.is_self { Some(level::own()) } else { self.node.transport.level(node) };
            member.unreadable = member.level.is_some() && self.unreadable.of(node).is_some();
        }
        for member in &document.members {
            let (node, name) = (member.node(), &member.name);
            let Some(level) = self.node.transport.level(node) else { continue };
            if level < need.level {
                snapshot.warnings.push(format!(
                    "{} but {name} has level {level}: upgrade {name}, or run `haclusterd settings undo`",
                    releases::describe(&need)
                ));
            }
            let what = match self.unreadable.of(node) {
                Some(Part::Messages) => "messages",
                Some(Part::Record) => "member record",
                None => continue,
            };
            snapshot.warnings.push(format!(
                "this node cannot read the {what} of {name}, so a failover may be late or fail: install the same \
                 release on both nodes; this one has haclusterd {VERSION}"
            ));
        }
        for (node, name) in self.node.identity.members.awaited() {
            let address =
                self.node.directory.address_of(node).map(|at| format!(" at {}", at.ip())).unwrap_or_default();
            snapshot.warnings.push(format!(
                "node {name}{address} has not arrived since the upgrade from haclusterd 7d0ca8e, which cannot talk to \
                 this release: upgrade and start it; if it is lost for good, run `haclusterd remove {name}`"
            ));
        }
    }
}
