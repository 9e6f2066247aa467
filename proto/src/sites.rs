//! The sites that each node's nginx has loaded, and how they compare.
//!
//! A *site* is a port, or a `server_name` on it. Only the order of candidates and `status` depend on sites, never a grant.

use crate::units::{Incarnation, NodeId, VipId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// Maximum number of sites of one node. A name counts once for each address on which it is served.
///
/// If nginx has more than half as many combinations of a name and a `listen` address, the node lists none, and sites are not compared.
pub const MAX_SITES: usize = 50_000;
/// Maximum length of a site's name in bytes, as in the DNS.
pub const MAX_NAME: usize = 253;
/// Number of configurations that a node remembers.
pub const MAX_DIGESTS: usize = 16;

/// The names at each address on which nginx listens. The empty name stands for the port itself.
pub type Sites = BTreeMap<SocketAddr, BTreeMap<String, Tls>>;

/// What a site does in a TLS handshake.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Tls {
    /// It has no TLS, or nothing is known about that.
    #[default]
    None,
    /// nginx refuses the handshake.
    Refused,
    /// It shows this certificate. Times are in seconds since 1970.
    Certificate {
        /// When it expires.
        ends: i64,
        /// When it should have been renewed.
        due: i64,
        /// It covers the site's name.
        has_name: bool,
    },
}

impl Tls {
    /// When its certificate expires. `None`: none is known.
    #[must_use]
    pub fn ends(self) -> Option<i64> {
        match self {
            Tls::Certificate { ends, .. } => Some(ends),
            Tls::None | Tls::Refused => None,
        }
    }
}

/// The sites of one node that clients of a VIP could use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// They are at wildcard addresses, or at those of VIPs.
    pub sites: Sites,
    /// The latest end of a certificate that has passed, by the node's clock. All nodes judge all certificates by the latest such time,
    /// so that one certificate expires everywhere at once.
    pub expired_until: Option<i64>,
}

/// All sites, each with its address and name.
pub fn each(sites: &Sites) -> impl Iterator<Item = (SocketAddr, &str, Tls)> {
    sites.iter().flat_map(|(socket, names)| names.iter().map(|(name, tls)| (*socket, name.as_str(), *tls)))
}

/// A site as operators see it: `shop.example.com:443`, or `*:443` for the port itself.
#[must_use]
pub fn label(name: &str, port: u16) -> String {
    format!("{}:{port}", if name.is_empty() { "*" } else { name })
}

/// Whether the [`label`] is that of a site with a name.
#[must_use]
pub fn is_named(label: &str) -> bool {
    !label.starts_with("*:")
}

/// The first of `count` sites, as a part of a sentence.
#[must_use]
pub fn and_more(first: &str, count: usize) -> String {
    if count > 1 { format!("{first} and {} more", count - 1) } else { first.to_owned() }
}

/// The configurations that a node's nginx has loaded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digests {
    /// The digests of different ones. The last one is in force.
    pub all: Vec<u64>,
    /// When the last one has replaced another, in seconds since 1970.
    pub loaded_at: i64,
    /// Identifies the workers that have loaded it.
    pub workers: u64,
    /// Identifies the reading of the files that has led to those workers. `None`: it is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads: Option<u64>,
}

/// L1: sites that an owner lacked when it took these VIPs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inheritance {
    /// The VIPs that still need them.
    pub vips: BTreeSet<VipId>,
    /// The earlier owners, which may have served them.
    pub from: BTreeSet<NodeId>,
    /// Only their addresses and names matter.
    pub sites: Arc<Sites>,
}

/// What a node stores about its sites, and sends to all members.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteReport {
    /// The incarnation that has finished or given up its survey. `None`: the facts are those from before a start or a reload.
    pub surveyed_by: Option<Incarnation>,
    /// `None`: it has never listed its sites, or cannot.
    pub survey: Option<Arc<Survey>>,
    /// Empty before the first survey.
    pub digests: Digests,
    /// Each VIP is in one entry at most.
    pub inherited: Vec<Inheritance>,
    /// Empty unless the node shares files.
    pub files: FileVersions,
    /// `None`: the node shares no files, or is below [`Level::FILES`](crate::Level::FILES).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sharing: Option<Sharing>,
}

/// The state of a node's shared files. Two nodes *share* if each one trusts the other.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sharing {
    /// The members that may read and replace its files.
    pub trusted: BTreeSet<NodeId>,
    /// The digest of all shared files on its disk.
    pub disk: u64,
    /// The files on its disk differ from its versions.
    pub has_edits: bool,
    /// It has the files of a push whose test has not ended.
    pub is_testing: bool,
    /// Not only an nginx with a check reads them, so they count for all VIPs.
    #[serde(default)]
    pub has_other_service: bool,
}

/// The number of each shared path's version. The key is equal on all hosts whose versions go back to the same first push.
pub type FileVersions = BTreeMap<u64, u64>;

impl SiteReport {
    /// Returns true if the report keeps all limits. An honest node sends no other.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let is_name = |name: &str| name.len() <= MAX_NAME && !name.contains(char::is_control);
        let own = self.survey.iter().map(|survey| &survey.sites);
        let mut lists = own.chain(self.inherited.iter().map(|inherited| &*inherited.sites));
        self.digests.all.len() <= MAX_DIGESTS
            && self.files.len() <= crate::files::MAX_PATHS
            && self.sharing.as_ref().is_none_or(|it| it.trusted.len() <= crate::document::MAX_MEMBERS)
            && self.inherited.len() <= crate::cluster::MAX_VIPS
            && lists.all(|sites| {
                each(sites).count() <= MAX_SITES && each(sites).all(|(_, name, _)| is_name(name))
            })
    }
}

/// The sites of one member, in short.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberSites {
    /// Number of sites that a VIP needs, and that it lacks.
    pub lacking: usize,
    /// The first of them.
    pub first_lack: Option<String>,
    /// Names of the nodes that have a later version of its shared files, or have replaced its configuration of nginx with another one.
    pub behind: Vec<String>,
    /// When its first certificate expires, in seconds since 1970.
    pub first_expiry: Option<i64>,
}

/// Each site on each host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteTable {
    /// Names of the nodes that have listed their sites.
    pub hosts: Vec<String>,
    /// Differences come first.
    pub sites: Vec<SiteRow>,
}

/// One site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRow {
    /// See [`label`].
    pub site: String,
    /// By the name of each host.
    pub hosts: BTreeMap<String, SiteCell>,
}

/// One site on one host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteCell {
    /// Whether the host would serve it.
    pub state: SiteState,
    /// When its certificate expires, in seconds since 1970.
    pub expires: Option<i64>,
}

/// Whether a host would serve a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SiteState {
    /// It would.
    Ok,
    /// Its nginx has not loaded the site, and no VIP needs it.
    Absent,
    /// Its nginx has not loaded a site that a VIP needs.
    Missing,
    /// Its nginx refuses the TLS handshake.
    Refused,
    /// Its certificate omits the name, which that of another host covers.
    WrongCertificate,
    /// Its certificate has expired.
    Expired,
}

impl fmt::Display for SiteState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SiteState::Ok => "ok",
            SiteState::Absent => "-",
            SiteState::Missing => "missing",
            SiteState::Refused => "handshake refused",
            SiteState::WrongCertificate => "wrong certificate",
            SiteState::Expired => "expired",
        })
    }
}
