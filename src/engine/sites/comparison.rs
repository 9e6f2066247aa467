//! Which of a VIP's sites each host lacks, and how the hosts compare for it (L1, L2).

use super::freshness::{Freshness, Peers, Relation};
use haclusterd_proto::NodeId;
use haclusterd_proto::sites::{self, SiteReport, SiteState, Sites, Tls};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

/// A member that may own VIPs.
#[derive(Clone)]
pub(super) struct Host {
    pub node: NodeId,
    pub name: String,
    pub is_in_standby: bool,
    /// Its last facts. `None`: none have arrived.
    pub report: Option<Arc<SiteReport>>,
}

impl Host {
    /// Whether only their reports can differ. Those can be too large to compare.
    pub(super) fn is_same_member(&self, other: &Host) -> bool {
        (self.node, &self.name, self.is_in_standby) == (other.node, &other.name, other.is_in_standby)
    }

    pub(super) fn sites(&self) -> Option<&Sites> {
        Some(&self.report.as_ref()?.survey.as_ref()?.sites)
    }

    /// Whether it has looked for its sites, and has found no list.
    fn cannot_list(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.surveyed_by.is_some() && report.survey.is_none())
    }

    /// See [`Sharing::has_other_service`](haclusterd_proto::sites::Sharing::has_other_service).
    pub(super) fn has_other_service(&self) -> bool {
        self.report.as_ref().and_then(|report| report.sharing.as_ref()).is_some_and(|it| it.has_other_service)
    }

    /// False once it is known not to have loaded the site.
    pub(super) fn may_have(&self, socket: SocketAddr, name: &str) -> bool {
        self.sites().is_none_or(|sites| find(sites, socket, name).is_some())
    }
}

/// L5: whether shared files also count for the VIPs whose sites are not compared.
pub(super) fn ranks_all_vips(hosts: &[Host], knows_sharing: bool) -> bool {
    knows_sharing && hosts.iter().any(Host::has_other_service)
}

/// The latest time at which any host has seen a certificate expire.
pub(super) fn expired_until<'a>(hosts: impl IntoIterator<Item = &'a Host>) -> Option<i64> {
    hosts.into_iter().filter_map(|host| host.report.as_ref()?.survey.as_ref()?.expired_until).max()
}

/// The address on which a program listens for all addresses of this one's family.
pub(super) fn wildcard(ip: IpAddr) -> IpAddr {
    if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// The site that a client gets at this address.
fn find(sites: &Sites, socket: SocketAddr, name: &str) -> Option<Tls> {
    let at = |ip| sites.get(&SocketAddr::new(ip, socket.port()))?.get(name).copied();
    at(socket.ip()).or_else(|| at(wildcard(socket.ip())))
}

/// All that distinguishes one VIP's comparison from another's. Most VIPs have the same, so the work does not grow with their number.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scope {
    /// The VIP's addresses. One on which no host listens by name is replaced by its wildcard.
    pub ips: BTreeSet<IpAddr>,
    /// The listeners already show whether these are open (T3).
    pub ports: BTreeSet<u16>,
    /// A check of nginx counts for the VIP.
    pub has_nginx: bool,
    /// Other ports do not belong to the VIP.
    pub are_ports_written: bool,
    /// See [`VipConfig::only`](crate::VipConfig::only).
    pub only: Vec<String>,
    /// All members have the level at which it matters which hosts share files.
    pub knows_sharing: bool,
    /// Its owner, or else its last one.
    pub owner: Option<NodeId>,
    /// Its place in the owner's [`SiteReport::inherited`].
    pub inheritance: Option<usize>,
}

/// A site that a VIP needs, and that a host would not serve.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lack {
    pub why: SiteState,
    pub name: String,
    pub port: u16,
}

impl Lack {
    /// The first of these sites with its cause, and the number of the others. `None`: there is none.
    pub(crate) fn in_words(lacks: &[Lack]) -> Option<String> {
        let Lack { why, name, port } = lacks.first()?;
        let cause = if *why == SiteState::Missing { String::new() } else { format!(" ({why})") };
        Some(sites::and_more(&(sites::label(name, *port) + &cause), lacks.len()))
    }
}

/// How the hosts compare for the VIPs of one [`Scope`].
#[derive(Default)]
pub(crate) struct Comparison {
    pub(super) scope: Scope,
    /// In their order, so expired certificates come last.
    lacks: BTreeMap<NodeId, Vec<Lack>>,
    /// The sites that each host has not loaded.
    missing: BTreeMap<NodeId, Arc<Sites>>,
    /// Each host that is behind another, with that one.
    behind: BTreeMap<(NodeId, NodeId), Relation>,
    freshness: BTreeMap<NodeId, Freshness>,
    /// False: only the shared files count.
    pub has_sites: bool,
}

impl Comparison {
    /// Sites only count if all hosts can list theirs, because nothing could be compared fairly otherwise. `None`: nothing counts.
    pub(super) fn new(scope: &Scope, all: &[Host]) -> Option<Comparison> {
        let hosts: Vec<&Host> =
            all.iter().filter(|host| scope.only.is_empty() || scope.only.contains(&host.name)).collect();
        let has_sites = scope.has_nginx && !hosts.iter().any(|host| host.cannot_list());
        if !has_sites && !ranks_all_vips(all, scope.knows_sharing) {
            return None;
        }

        let mut comparison = Comparison { scope: scope.clone(), has_sites, ..Comparison::default() };
        let peers = Peers { all, candidates: &hosts, knows_sharing: scope.knows_sharing };
        let (needs, expired_until) = (needs(scope, &hosts), expired_until(hosts.iter().copied()));
        for host in &hosts {
            for other in hosts.iter().filter(|other| peers.is_behind(host, other)) {
                comparison.behind.insert((host.node, other.node), peers.relation(host, other));
            }
            // With sites, the owner waits for the host's survey instead.
            let is_unheard = !has_sites && host.report.is_none() && Some(host.node) != scope.owner;
            let freshness = if is_unheard { Freshness::Outdated } else { peers.freshness(host, scope.owner) };
            comparison.freshness.insert(host.node, freshness);

            let Some(sites) = host.sites().filter(|_| has_sites) else { continue };
            let (mut lacks, mut missing) = (BTreeMap::new(), Sites::new());
            for &(socket, name, of_owner) in &needs {
                let covers = |other: &&Host| {
                    let tls = other.sites().and_then(|sites| find(sites, socket, name));
                    matches!(tls, Some(Tls::Certificate { has_name: true, .. }))
                };
                // A certificate that only the owner can see is no reason for a move.
                let tls = find(sites, socket, name).map(|tls| if tls == Tls::None { of_owner } else { tls });
                let why = match tls {
                    None => SiteState::Missing,
                    Some(Tls::Refused) => SiteState::Refused,
                    Some(Tls::Certificate { ends, .. }) if Some(ends) <= expired_until => SiteState::Expired,
                    Some(Tls::Certificate { has_name: false, .. }) if hosts.iter().any(covers) => {
                        SiteState::WrongCertificate
                    }
                    Some(_) => continue,
                };
                if why == SiteState::Missing {
                    missing.entry(socket).or_default().insert(name.to_owned(), Tls::None);
                }
                lacks.insert((name, socket.port()), why);
            }

            let mut lacks: Vec<Lack> =
                lacks.into_iter().map(|((name, port), why)| Lack { why, name: name.into(), port }).collect();
            lacks.sort();
            comparison.lacks.insert(host.node, lacks);
            comparison.missing.insert(host.node, Arc::new(missing));
        }
        Some(comparison)
    }

    /// L2
    pub(crate) fn lacks(&self, node: NodeId) -> &[Lack] {
        self.lacks.get(&node).map_or(&[], Vec::as_slice)
    }

    pub(super) fn missing(&self, node: NodeId) -> Option<&Arc<Sites>> {
        self.missing.get(&node).filter(|sites| !sites.is_empty())
    }

    /// L4
    pub(crate) fn is_behind(&self, node: NodeId, other: NodeId) -> bool {
        self.behind.contains_key(&(node, other))
    }

    /// L6: whether the node is behind the other one, and no problem of shared files covers that.
    pub(super) fn is_reported_behind(&self, node: NodeId, other: NodeId) -> bool {
        self.behind.get(&(node, other)).is_some_and(|relation| *relation != Relation::Sharing)
    }

    /// L5
    pub(crate) fn freshness(&self, node: NodeId) -> Freshness {
        self.freshness.get(&node).copied().unwrap_or_default()
    }
}

/// L1: the sites that the VIP needs, each at one of its addresses, and with the owner's certificate.
fn needs<'a>(scope: &Scope, hosts: &[&'a Host]) -> Vec<(SocketAddr, &'a str, Tls)> {
    let Some(owner) = hosts.iter().find(|host| Some(host.node) == scope.owner) else { return Vec::new() };
    let inherited =
        owner.report.as_ref().zip(scope.inheritance).and_then(|(report, at)| report.inherited.get(at));

    // A host in standby may be the last one that a removal reaches.
    let is_elsewhere = |(socket, name, _): &(SocketAddr, &str, Tls)| {
        hosts.iter().any(|host| !host.is_in_standby && host.may_have(*socket, name))
    };
    let inherited = inherited.into_iter().flat_map(|it| sites::each(&it.sites)).filter(is_elsewhere);

    let mut needs = Vec::new();
    for (socket, name, tls) in owner.sites().into_iter().flat_map(sites::each).chain(inherited) {
        let counts = match scope.ports.contains(&socket.port()) {
            true => !name.is_empty() || tls != Tls::None,
            false => !scope.are_ports_written,
        };
        let ips = scope.ips.iter().filter(|ip| counts && [**ip, wildcard(**ip)].contains(&socket.ip()));
        needs.extend(ips.map(|ip| (SocketAddr::new(*ip, socket.port()), name, tls)));
    }
    needs
}
