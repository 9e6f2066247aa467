//! Whether the next owner of a VIP would serve the same as its owner (L1 to L6).
//!
//! Each node publishes the sites that its nginx has loaded, and the digests of its last configurations. All nodes derive the same
//! [`Comparison`] from those facts. It only orders healthy nodes, so a host that lacks a site still serves if no other one can.

mod comparison;
mod freshness;
mod overview;
mod update;

pub(crate) use comparison::{Comparison, Lack};
pub(crate) use freshness::Freshness;
pub use overview::SiteOverview;

use comparison::Scope;
use haclusterd_proto::sites::{FileVersions, MAX_DIGESTS, Sharing, SiteReport, Survey};
use haclusterd_proto::{Incarnation, NodeId, VipId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What the daemon has found out about this host's sites.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Listing {
    /// nginx is down, or its survey is under way. The last facts still count.
    Pending,
    /// The survey has failed. The last facts still count.
    Failed,
    /// This host has no nginx whose configuration the daemon could read.
    Impossible,
    /// The survey has ended.
    Found {
        /// Its result.
        survey: Arc<Survey>,
        /// The digest of nginx's files.
        digest: u64,
        /// Changes whenever nginx has new workers, also after a crash.
        workers: u64,
        /// Changes whenever nginx reads its files, also if it then refuses them. `None`: that is not known.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reads: Option<u64>,
        /// The time of the survey, in seconds since 1970.
        at: i64,
    },
}

/// The sites of all nodes, and what they mean for each VIP.
#[derive(Clone, Default)]
pub(crate) struct Sites {
    own: Arc<SiteReport>,
    /// An [`Action::PublishSites`](crate::Action::PublishSites) has had `own` as it is now.
    is_published: bool,
    /// A host's report has changed since the hosts were last compared.
    has_news: bool,
    /// The daemon has begun to report this host's sites.
    is_listed: bool,
    /// See [`Scope::knows_sharing`].
    knows_sharing: bool,
    of_others: BTreeMap<NodeId, Arc<SiteReport>>,
    /// The owner of each VIP, or else its last one.
    owners: BTreeMap<VipId, NodeId>,
    /// The comparisons that are in use. `None`: the rules do not apply.
    by_scope: BTreeMap<Scope, Option<Arc<Comparison>>>,
    by_vip: BTreeMap<VipId, Arc<Comparison>>,
    pub overview: Arc<SiteOverview>,
}

impl Sites {
    /// Continues with what an earlier incarnation has stored.
    pub(crate) fn resumed(stored: &SiteReport) -> Sites {
        Sites { own: Arc::new(SiteReport { surveyed_by: None, ..stored.clone() }), ..Sites::default() }
    }

    /// How the hosts compare for the VIP. `None`: neither sites nor shared files count for it.
    pub(crate) fn of(&self, vip: VipId) -> Option<&Comparison> {
        self.by_vip.get(&vip).map(Arc::as_ref)
    }

    /// The VIP's sites that the node lacks.
    pub(crate) fn lacks(&self, vip: VipId, node: NodeId) -> &[Lack] {
        self.of(vip).map_or(&[], |comparison| comparison.lacks(node))
    }

    /// The incarnation of another node that has ended its survey. `None`: one is under way.
    pub(crate) fn surveyed_by(&self, node: NodeId) -> Option<Incarnation> {
        self.of_others.get(&node)?.surveyed_by
    }

    pub(crate) fn has_surveyed(&self) -> bool {
        self.own.surveyed_by.is_some()
    }

    /// Handles [`Input::Sites`](crate::Input::Sites).
    pub(crate) fn receive(&mut self, from: NodeId, report: Arc<SiteReport>) {
        self.of_others.insert(from, report);
        self.has_news |= self.overview.hosts().iter().any(|host| host.node == from);
    }

    /// Handles [`Input::Listed`](crate::Input::Listed).
    pub(crate) fn note(&mut self, listing: Listing, incarnation: Incarnation) {
        self.is_listed = true;
        self.change_own(|own| {
            own.surveyed_by = (listing != Listing::Pending).then_some(incarnation);
            match listing {
                Listing::Pending | Listing::Failed => {}
                Listing::Impossible => own.survey = None,
                Listing::Found { survey, digest, workers, reads, at } => {
                    let mut has_loaded = false;
                    if own.digests.workers != workers {
                        has_loaded = reads.is_none() || own.digests.reads != reads;
                        (own.digests.workers, own.digests.reads) = (workers, reads);
                    }

                    let digests = &mut own.digests.all;
                    if (has_loaded || digests.is_empty()) && digests.last() != Some(&digest) {
                        digests.retain(|earlier| *earlier != digest);
                        digests.push(digest);
                        digests.drain(..digests.len().saturating_sub(MAX_DIGESTS));
                        own.digests.loaded_at = at;
                    }
                    // A new daemon also reads edits that nginx has never loaded.
                    if digests.last() == Some(&digest) || own.survey.is_none() {
                        own.survey = Some(survey);
                    }
                }
            }
        });
    }

    /// Handles [`Input::Files`](crate::Input::Files).
    pub(crate) fn note_files(&mut self, versions: FileVersions) {
        self.change_own(|own| own.files = versions);
    }

    /// Handles [`Input::Sharing`](crate::Input::Sharing).
    pub(crate) fn note_sharing(&mut self, sharing: Option<Sharing>) {
        self.change_own(|own| own.sharing = sharing);
    }

    /// Handles `clear-failures` (L6).
    pub(crate) fn forget(&mut self) {
        self.change_own(|own| {
            own.inherited.clear();
            own.digests.all.drain(..own.digests.all.len().saturating_sub(1));
        });
    }

    fn change_own(&mut self, change: impl FnOnce(&mut SiteReport)) {
        let mut own = SiteReport::clone(&self.own);
        change(&mut own);
        if own != *self.own {
            self.own = Arc::new(own);
            self.note_own_change();
        }
    }

    fn note_own_change(&mut self) {
        self.is_published = false;
        self.has_news = true;
    }
}
