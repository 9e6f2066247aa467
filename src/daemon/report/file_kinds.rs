//! Which members still run a keepalived.conf, and what that means for the others.

use haclusterd_proto::control::Snapshot;
use haclusterd_proto::document::Document;
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::{NodeId, Role};
use std::collections::BTreeMap;

/// By name, whether a member runs a keepalived.conf, as far as that is known.
pub(in crate::daemon) struct FileKinds(BTreeMap<String, bool>);

impl FileKinds {
    pub(crate) fn new(document: &Document, reported: impl Fn(NodeId) -> Option<bool>) -> FileKinds {
        let known = document.members.iter().filter_map(|member| {
            Some((member.name.clone(), member.role == Role::Member && reported(member.node())?))
        });
        FileKinds(known.collect())
    }

    fn keepalived_nodes(&self) -> Vec<String> {
        self.0.iter().filter(|(_, has)| **has).map(|(name, _)| name.clone()).collect()
    }

    /// Why the cluster settings must not be changed. `None`: a change would reach all members.
    pub(crate) fn refusal(&self) -> Option<String> {
        let names = self.keepalived_nodes().join(", ");
        (!names.is_empty()).then(|| {
            format!(
                "this would not reach {names}, where keepalived.conf is the configuration; change that file, or first run \
                 `haclusterd migrate --finish` there"
            )
        })
    }

    /// Drops the differences that are part of a migration: only hosts with the same kind of file must agree.
    pub(crate) fn correct(&self, snapshot: &mut Snapshot, problems: &mut Vec<Problem>) {
        snapshot.cluster.keepalived_nodes = self.keepalived_nodes();
        if snapshot.cluster.keepalived_nodes.is_empty() {
            return;
        }

        let own = self.0.get(&snapshot.node);
        let is_witness = snapshot.members.iter().any(|it| it.is_self && it.role == Role::Witness);
        for member in snapshot.members.iter_mut().filter(|member| member.settings_version == 0) {
            let is_other_kind = self.0.get(&member.name).is_some_and(|kind| Some(kind) != own);
            if is_witness || member.role == Role::Witness || is_other_kind {
                let expected = Problem::from(ProblemKind::OtherFile { node: &member.name }).id();
                problems.retain(|problem| problem.id() != expected);
                member.config_differs = false;
            }
        }
    }
}
