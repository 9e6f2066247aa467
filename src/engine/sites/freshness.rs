//! Which hosts are behind, and how a host's files rank (L4, L5).
//!
//! Among hosts that share files, only a push says which files are right. A reload says nothing, because a broken or restored host
//! reloads too. Other hosts have no versions in common, so the order of their reloads is all that is known.

use super::comparison::Host;
use haclusterd_proto::NodeId;
use haclusterd_proto::sites::{Digests, Sharing, SiteReport};

/// L5: what a host's files mean for its rank.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// It is the owner, has the owner's shared files, or shares none with the owner and is not behind.
    #[default]
    Current,
    /// It has the newest version and no edits, but the owner has other files.
    UnlikeOwner,
    /// It has the newest version and no edits, and no owner is known.
    WithoutOwner,
    /// The test of a push has not ended there.
    Testing,
    /// Its disk differs from its version.
    Edited,
    /// A host with which it shares has a version that it lacks.
    Outdated,
    /// It shares no files with the owner, and is behind.
    Behind,
}

impl Freshness {
    /// Less is better.
    pub(crate) fn penalty(self) -> u64 {
        match self {
            Freshness::Current => 0,
            Freshness::UnlikeOwner | Freshness::WithoutOwner => 1,
            Freshness::Testing | Freshness::Edited | Freshness::Outdated | Freshness::Behind => 2,
        }
    }

    /// Why the host ranks after one with a lower penalty. `host` is its name, or "it".
    pub(crate) fn reason(self, host: &str) -> String {
        let fact = match self {
            Freshness::Current => "is up to date",
            Freshness::UnlikeOwner => "has other shared files than the owner",
            Freshness::WithoutOwner => "has shared files that cannot be compared with an owner's",
            Freshness::Testing => "is testing a push of shared files",
            Freshness::Edited => "has edits in its shared files",
            Freshness::Outdated => "lacks the newest version of the shared files",
            Freshness::Behind => "has a configuration of nginx that is behind",
        };
        format!("{host} {fact}")
    }
}

/// Whether two hosts share files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Relation {
    /// Each one trusts the other.
    Sharing,
    /// They do not.
    Apart,
    /// A member has level 6, and cannot know. All nodes must then rank as that one does.
    Unknown,
}

/// The hosts with which a host is compared for one VIP.
pub(super) struct Peers<'a> {
    /// Any of them may have the newest version.
    pub all: &'a [Host],
    /// Those that may own the VIP.
    pub candidates: &'a [&'a Host],
    /// See [`Scope::knows_sharing`](super::Scope::knows_sharing).
    pub knows_sharing: bool,
}

impl Peers<'_> {
    pub(super) fn relation(&self, host: &Host, other: &Host) -> Relation {
        if !self.knows_sharing {
            Relation::Unknown
        } else if host.node != other.node && trusts(host, other) && trusts(other, host) {
            Relation::Sharing
        } else {
            Relation::Apart
        }
    }

    fn share(&self, host: &Host, other: &Host) -> bool {
        self.relation(host, other) == Relation::Sharing
    }

    /// L4
    pub(super) fn is_behind(&self, host: &Host, other: &Host) -> bool {
        let (Some(own), Some(theirs)) = (&host.report, &other.report) else { return false };
        let (is_earlier, is_later) = (has_earlier_files(own, theirs), has_earlier_files(theirs, own));

        match self.relation(host, other) {
            Relation::Sharing => is_earlier && !is_later,
            Relation::Unknown if is_earlier || is_later => !is_later,
            Relation::Apart | Relation::Unknown => has_earlier_digest(&own.digests, &theirs.digests),
        }
    }

    /// L5. `owner`: the VIP's owner, or else its last one. `None`: none is known, as after all hosts have booted.
    pub(super) fn freshness(&self, host: &Host, owner: Option<NodeId>) -> Freshness {
        let by_reloads = |is_behind| if is_behind { Freshness::Behind } else { Freshness::Current };

        let Some(owner) = owner else {
            if self.all.iter().any(|other| self.share(host, other)) {
                return self.flaw(host).unwrap_or(Freshness::WithoutOwner);
            }
            return by_reloads(self.candidates.iter().any(|other| self.is_behind(host, other)));
        };
        let Some(owner) = self.candidates.iter().find(|it| it.node == owner) else {
            return Freshness::Current;
        };

        // The owner neither shares with itself nor is behind itself, so it never moves for its files.
        if !self.share(host, owner) {
            by_reloads(self.is_behind(host, owner))
        } else if is_ready_like(host, owner) {
            Freshness::Current
        } else {
            self.flaw(host).unwrap_or(Freshness::UnlikeOwner)
        }
    }

    /// `None`: the host's disk has exactly the newest version, and that has passed its test.
    fn flaw(&self, host: &Host) -> Option<Freshness> {
        let own = sharing(host)?;
        if own.is_testing {
            Some(Freshness::Testing)
        } else if own.has_edits {
            Some(Freshness::Edited)
        } else if self.all.iter().any(|other| self.share(host, other) && lacks_version(host, other)) {
            Some(Freshness::Outdated)
        } else {
            None
        }
    }
}

fn sharing(host: &Host) -> Option<&Sharing> {
    host.report.as_ref()?.sharing.as_ref()
}

fn trusts(host: &Host, other: &Host) -> bool {
    sharing(host).is_some_and(|own| own.trusted.contains(&other.node))
}

/// Whether the host has the owner's files, and is not testing them.
fn is_ready_like(host: &Host, owner: &Host) -> bool {
    let (Some(own), Some(theirs)) = (sharing(host), sharing(owner)) else { return false };
    !own.is_testing && own.disk == theirs.disk
}

/// Whether `other` has a later version of a path, or a version with an origin that the host lacks.
fn lacks_version(host: &Host, other: &Host) -> bool {
    let (Some(own), Some(theirs)) = (&host.report, &other.report) else { return false };
    has_earlier_files(own, theirs) || theirs.files.keys().any(|origin| !own.files.contains_key(origin))
}

/// Whether `other` has a later version of a path that both share.
fn has_earlier_files(node: &SiteReport, other: &SiteReport) -> bool {
    node.files.iter().any(|(origin, number)| other.files.get(origin).is_some_and(|later| number < later))
}

fn has_earlier_digest(own: &Digests, theirs: &Digests) -> bool {
    // After a rollback, each has replaced the other's configuration.
    has_replaced(theirs, own) && (!has_replaced(own, theirs) || own.loaded_at < theirs.loaded_at)
}

/// Whether the present configuration of `other` is an earlier one of `node`.
fn has_replaced(node: &Digests, other: &Digests) -> bool {
    node.all
        .split_last()
        .zip(other.all.last())
        .is_some_and(|((_, earlier), present)| earlier.contains(present))
}
