//! Compares this node's nginx with those of the others, to find what clients would miss after a failover.

use crate::config::Config;
use crate::engine::reach::ports_at;
use crate::io::api::history::History;
use crate::io::checks::Validity;
use crate::io::checks::nginx::{MAX_SITES, Offer};
use haclusterd_proto::control::Vip;
use haclusterd_proto::member::line;
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::ranking::Service;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

/// A certificate that ends within so many seconds should have been renewed, unless its lifetime is short.
const WEEK: i64 = 7 * 24 * 3600;
/// Maximum number of sockets in a report, and the maximum length of a site's label in bytes.
const MAX_SOCKETS: usize = 512;
const MAX_LABEL: usize = 100;
/// Maximum number of sites that a note names.
const MAX_NAMED: usize = 4;
/// For how long after a takeover this node's ports are compared with those that the previous owner had. Ports are only read every
/// few seconds, and that node may have had the VIP for less.
const RECENT_MS: u64 = 10_000;

/// What all nginx of a node offer, as the other nodes learn it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Offered {
    sockets: Vec<SocketAddr>,
    certificates: BTreeMap<String, i64>,
}

impl Offered {
    pub(super) fn bounded(self) -> Offered {
        let certificates = self.certificates.iter().map(|(site, end)| (line(site, MAX_LABEL), *end));
        Offered {
            sockets: self.sockets.into_iter().take(MAX_SOCKETS).collect(),
            certificates: certificates.take(MAX_SITES).collect(),
        }
    }

    /// Whether it has one for the site that is still valid at this time.
    fn has_certificate(&self, site: &str, at: i64) -> bool {
        self.certificates.get(&line(site, MAX_LABEL)) > Some(&at)
    }

    fn accepts(&self, socket: SocketAddr) -> bool {
        accepts(&self.sockets, socket)
    }

    /// False without any socket: that nginx restarts, or the daemon cannot see its ports.
    fn lacks(&self, socket: SocketAddr) -> bool {
        !self.sockets.is_empty() && !self.accepts(socket)
    }
}

/// Whether the node is a candidate that would answer the VIP's clients.
fn can_serve(node: &str, vip: &Vip) -> bool {
    vip.ranking.iter().any(|rank| rank.node == node && rank.service == Service::Serves)
}

fn accepts(sockets: &[SocketAddr], socket: SocketAddr) -> bool {
    ports_at(sockets, socket.ip()).any(|port| port == socket.port())
}

/// What this node offers, and for which VIPs.
#[derive(Default)]
pub(in crate::daemon) struct OwnOffer {
    node: String,
    sockets: Vec<SocketAddr>,
    certificates: BTreeMap<String, Validity>,
    /// Those of an nginx that is down. They only count for the other nodes.
    idle_certificates: BTreeMap<String, Validity>,
    /// All sites with a certificate. `None`: the list is unknown or cut off.
    sites: Option<BTreeSet<String>>,
    /// The addresses of each VIP, by its name.
    vips: BTreeMap<String, Vec<IpAddr>>,
    /// The names of those that a running nginx of this node may have to serve.
    served: BTreeSet<String>,
    /// The names of those for which no check of nginx counts.
    without_nginx: BTreeSet<String>,
}

impl OwnOffer {
    /// `offers`: by the names of the checks.
    pub(crate) fn new(offers: &BTreeMap<String, Offer>, config: &Config) -> OwnOffer {
        let vips = config.all_vips().map(|vip| (vip.name.clone(), vip.ips().collect())).collect();
        let mut own = OwnOffer { node: config.node.name.clone(), vips, ..OwnOffer::default() };
        let lists: Option<Vec<_>> = offers.values().map(|offer| offer.sites.as_ref()).collect();
        own.sites = lists.map(|lists| lists.into_iter().flatten().cloned().collect());

        for (check, offer) in offers {
            let certificates = if offer.is_down { &mut own.idle_certificates } else { &mut own.certificates };
            certificates.extend(offer.certificates.clone());
            let Some(sockets) = &offer.sockets else { continue };
            own.sockets.extend(sockets);

            for vip in config.all_vips() {
                let only = &vip.placement.only;
                if vip.placement.counts(check) && (only.is_empty() || only.contains(&own.node)) {
                    own.served.insert(vip.name.clone());
                }
            }
        }

        let without_nginx = config.all_vips().filter(|vip| config.ignores_nginx(vip));
        own.without_nginx = without_nginx.map(|vip| vip.name.clone()).collect();

        own.sockets.sort_unstable();
        own.sockets.dedup();
        own
    }

    pub(super) fn offered(&self) -> Offered {
        let all = self.idle_certificates.iter().chain(&self.certificates);
        let ends = all.map(|(site, validity)| (site.clone(), validity.to));
        Offered { sockets: self.sockets.clone(), certificates: ends.collect() }
    }

    /// The addresses of a VIP. Empty if nginx is not its service.
    fn web_addresses(&self, vip: &str) -> &[IpAddr] {
        match self.vips.get(vip) {
            Some(addresses) if !self.without_nginx.contains(vip) => addresses,
            _ => &[],
        }
    }

    /// The sockets of a VIP on which another node listens, but not this one.
    fn lacks(&self, vip: &str, theirs: &Offered) -> Vec<SocketAddr> {
        let mut sockets = Vec::new();
        for ip in self.vips.get(vip).into_iter().flatten() {
            let ports = |sockets| ports_at(sockets, *ip).collect::<BTreeSet<_>>();
            let lacking = &ports(&theirs.sockets) - &ports(&self.sockets);
            sockets.extend(lacking.into_iter().map(|port| SocketAddr::new(*ip, port)));
        }
        sockets
    }

    /// A note for each other node that serves sites on a VIP for which this one has no certificate. `owners`: the names of each VIP
    /// and of its owner.
    pub(super) fn missing_sites<'a>(
        &self,
        owners: impl Iterator<Item = (&'a str, &'a str)>,
        others: &BTreeMap<&str, &Offered>,
    ) -> Vec<String> {
        let Some(own) = &self.sites else { return Vec::new() };
        let mut addresses: BTreeMap<&str, Vec<IpAddr>> = BTreeMap::new();
        for (vip, owner) in owners.filter(|(vip, _)| self.served.contains(*vip)) {
            addresses.entry(owner).or_default().extend(self.vips.get(vip).into_iter().flatten());
        }

        let mut notes = Vec::new();
        for (owner, ips) in addresses {
            let labels = others.get(owner).into_iter().flat_map(|theirs| theirs.certificates.keys());
            let missing: Vec<&String> = labels.filter(|label| lacks_site(own, label, &ips)).collect();
            if let Some(first) = missing.first() {
                let sites = and_more(first, missing.len());
                notes.push(format!(
                    "nginx has no certificate for {sites}, which {owner} serves; if clients use that site, copy nginx's files from {owner}"
                ));
            }
        }
        notes
    }

    /// A note about the certificates that have expired on all nodes. They may belong to an abandoned site.
    pub(super) fn expired_everywhere(&self, others: &BTreeMap<&str, &Offered>, now: i64) -> Option<String> {
        let mut sites = Vec::new();
        for (site, validity) in &self.certificates {
            if validity.to <= now && !others.values().any(|theirs| theirs.has_certificate(site, now)) {
                sites.push(line(site, MAX_LABEL));
            }
        }

        let named = sites.chunks(MAX_NAMED).next()?;
        Some(format!(
            "the certificate for {} has expired, and no running node has a valid one; if clients use that site, renew it, and reload nginx",
            and_more(&named.join(", "), sites.len() - named.len() + 1)
        ))
    }

    /// The certificate that ends first, among those that another node has renewed. `now`: seconds since 1970.
    pub(super) fn old_certificate(
        &self,
        others: &BTreeMap<&str, &Offered>,
        vips: &[Vip],
        now: i64,
    ) -> Option<Problem> {
        let mut old = Vec::new();
        for (site, validity) in &self.certificates {
            let (end, due_until) = (validity.to, now + validity.margin(WEEK));
            if end >= due_until {
                continue;
            }

            // One node always has a later certificate. That only counts if it is not due itself.
            let least = if end <= now { now } else { due_until };
            if let Some((other, _)) = others.iter().find(|(_, theirs)| theirs.has_certificate(site, least)) {
                old.push((end, site, *other));
            }
        }

        let (end, site, other) = *old.iter().min()?;
        let sites = &and_more(site, old.len());
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(end.max(0).unsigned_abs());
        let time = &humantime::format_rfc3339_seconds(time).to_string();

        let (node, has_expired) = (&self.node, end <= now);
        if has_expired && let Some((vip, other)) = self.helpful_move(site, others, vips, now) {
            return Some(ProblemKind::ServesExpiredCertificate { node, sites, time, other, vip }.into());
        }
        Some(ProblemKind::OldCertificate { node, sites, has_expired, time, other }.into())
    }

    /// A VIP on which this node serves the expired site, and a node that would serve it and all valid ones.
    fn helpful_move<'a>(
        &self,
        site: &str,
        others: &BTreeMap<&'a str, &Offered>,
        vips: &'a [Vip],
        now: i64,
    ) -> Option<(&'a str, &'a str)> {
        let needed = self.certificates.iter().filter(|(label, own)| *label == site || own.to > now);
        for vip in vips.iter().filter(|vip| vip.owned_here) {
            let addresses = self.web_addresses(&vip.name);
            let is_on_vip = !addresses.is_empty() && lacks_site(&BTreeSet::new(), site, addresses);

            for (other, theirs) in others {
                let has_all = needed.clone().all(|(label, _)| theirs.has_certificate(label, now));
                if is_on_vip && has_all && can_serve(other, vip) {
                    return Some((&vip.name, other));
                }
            }
        }
        None
    }
}

/// The first of `count` sites.
fn and_more(site: &str, count: usize) -> String {
    if count > 1 { format!("{site} (and {} more)", count - 1) } else { site.to_owned() }
}

/// Whether another node's site is at one of these addresses, and none of the `own` sites replaces it there. A label is
/// `NAME:PORT` for all addresses, or `NAME at ADDRESS:PORT`.
fn lacks_site(own: &BTreeSet<String>, label: &str, ips: &[IpAddr]) -> bool {
    if own.contains(label) {
        return false;
    }

    if let Some((name, socket)) = label.split_once(" at ") {
        let Ok(socket) = socket.parse::<SocketAddr>() else { return false };
        return ips.contains(&socket.ip()) && !own.contains(&format!("{name}:{}", socket.port()));
    }

    let Some((name, port)) = label.rsplit_once(':') else { return false };
    let Ok(port) = port.parse() else { return false };
    !ips.iter().any(|ip| own.contains(&format!("{name} at {}", SocketAddr::new(*ip, port))))
}

/// The names of a VIP and of the nodes that have served it lately.
pub(super) struct VipOwners<'a> {
    vip: &'a str,
    present: Option<&'a str>,
    /// Only if this node has just taken the VIP over.
    previous: Option<String>,
}

impl<'a> VipOwners<'a> {
    pub(crate) fn of(vip: &'a Vip, history: Option<&History>, now_ms: u64) -> VipOwners<'a> {
        let present = vip.owner.as_deref();
        let previous = history.zip(present).filter(|_| vip.owned_here).and_then(|(history, owner)| {
            history.previous_owner(&vip.name, vip.term, owner, now_ms.saturating_sub(RECENT_MS))
        });
        VipOwners { vip: &vip.name, present, previous }
    }
}

/// The ports that other nodes have served on a VIP, and that this node lacks. They are remembered, because a port that only a
/// backup has is no fault: an operator may add it there first.
#[derive(Default)]
pub(super) struct MissingPorts {
    /// By the name of the VIP, each socket with the node that has served it last.
    by_vip: BTreeMap<String, BTreeMap<SocketAddr, String>>,
    /// What the other nodes offered before this node's recent takeovers.
    before_takeover: BTreeMap<String, Offered>,
}

impl MissingPorts {
    /// Returns the first port that a failover to this node would close, or has closed. `others`: what the other alive nodes
    /// offer.
    pub(crate) fn update<'a>(
        &mut self,
        own: &OwnOffer,
        owners: impl Iterator<Item = VipOwners<'a>>,
        others: &BTreeMap<&str, &Offered>,
    ) -> Option<Problem> {
        let (node, mut problem, mut has_taken_over) = (own.node.as_str(), None, false);
        let mut before = std::mem::take(&mut self.by_vip);

        for VipOwners { vip, present: owner, previous } in owners {
            has_taken_over |= previous.is_some();

            let mut missing = before.remove(vip).unwrap_or_default();
            missing.retain(|socket, server| {
                let is_removed = others.get(server.as_str()).is_some_and(|theirs| theirs.lacks(*socket));
                !accepts(&own.sockets, *socket) && !is_removed
            });

            if let Some((owner, theirs)) = owner.and_then(|owner| others.get_key_value(owner)) {
                // Also while this node's nginx is down, because its start may bring the VIP at once.
                let sockets = own.lacks(vip, theirs);
                if let Some(socket) =
                    sockets.first().filter(|_| problem.is_none() && own.served.contains(vip))
                {
                    problem =
                        Some(ProblemKind::PortMissing { node, owner, socket: &socket.to_string() }.into());
                }
                missing.extend(sockets.into_iter().map(|socket| (socket, (*owner).to_owned())));
            } else if owner == Some(node) && own.served.contains(vip) {
                if let Some((previous, theirs)) =
                    previous.and_then(|it| self.before_takeover.get_key_value(&it))
                {
                    missing
                        .extend(own.lacks(vip, theirs).into_iter().map(|socket| (socket, previous.clone())));
                }

                let still_has = |(socket, server): &(&SocketAddr, &String)| {
                    others.get(server.as_str()).is_some_and(|theirs| accepts(&theirs.sockets, **socket))
                };
                if let Some((socket, previous)) = missing.iter().find(still_has) {
                    problem =
                        Some(ProblemKind::PortLost { node, previous, socket: &socket.to_string() }.into());
                }
            }

            if !missing.is_empty() {
                self.by_vip.insert(vip.to_owned(), missing);
            }
        }

        if !has_taken_over {
            self.before_takeover =
                others.iter().map(|(name, theirs)| ((*name).to_owned(), (*theirs).clone())).collect();
        }
        problem
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_only_old_beside_a_renewed_one() {
        let ending = |days: i64| Offered {
            certificates: [("a:443".into(), days * WEEK / 7)].into(),
            ..Offered::default()
        };
        for (lifetime, own, other, is_old) in [
            (90, -3, 60, true),
            (90, -3, 2, true),
            (90, 6, 60, true),
            (90, 8, 60, false),
            (90, 2, 5, false),
            (90, -3, -1, false),
            (6, 1, 5, true),
            (6, 2, 5, false),
            (6, 5, 60, false),
        ] {
            let validity = Validity { from: (own - lifetime) * WEEK / 7, to: own * WEEK / 7 };
            let offer = OwnOffer { certificates: [("a:443".into(), validity)].into(), ..OwnOffer::default() };
            assert_eq!(
                offer.old_certificate(&[("lb1", &ending(other))].into(), &[], 0).is_some(),
                is_old,
                "{own} {other}"
            );
        }
    }

    #[test]
    fn site_is_only_missing_if_it_is_on_the_vip_and_the_own_list_is_known() {
        for (own, of_owner, is_missing) in [
            (Some("www:443"), "shop:443", true),
            (Some("shop:8443"), "shop:443", true),
            (Some("shop at 10.0.0.12:443"), "shop at 10.0.0.100:443", true),
            (Some("shop:443"), "shop:443", false),
            (Some("shop:443"), "shop at 10.0.0.100:443", false),
            (Some("shop at 10.0.0.100:443"), "shop:443", false),
            (Some("www:443"), "admin at 10.0.0.11:443", false),
            (None, "shop:443", false),
        ] {
            let offer = OwnOffer {
                sites: own.map(|site| [site.into()].into()),
                vips: [("web".into(), vec![[10, 0, 0, 100].into()])].into(),
                served: ["web".into()].into(),
                ..OwnOffer::default()
            };
            let theirs = Offered { certificates: [(of_owner.into(), 0)].into(), ..Offered::default() };
            let notes = |owner| offer.missing_sites([("web", owner)].into_iter(), &[("lb1", &theirs)].into());

            assert_eq!(notes("lb1").concat().contains(of_owner), is_missing, "{own:?} {of_owner}");
            assert_eq!(notes("lb2"), [""; 0]);
        }
    }

    fn offer(ports: &[u16]) -> Offered {
        let sockets = ports.iter().map(|port| SocketAddr::from(([0; 4], *port)));
        Offered { sockets: sockets.collect(), ..Offered::default() }
    }

    /// The problem that lb2 finds with its own ports and those of lb1, or an empty text.
    fn find(
        missing: &mut MissingPorts,
        owner: &str,
        previous: Option<&str>,
        [own, of_lb1]: [&[u16]; 2],
    ) -> String {
        let own = OwnOffer {
            node: "lb2".into(),
            sockets: offer(own).sockets,
            vips: [("web".into(), vec![[10, 0, 0, 100].into()])].into(),
            served: ["web".into()].into(),
            ..OwnOffer::default()
        };
        let owners = VipOwners { vip: "web", present: Some(owner), previous: previous.map(Into::into) };
        let problem = missing.update(&own, [owners].into_iter(), &[("lb1", &offer(of_lb1))].into());
        problem.map(|problem| problem.text).unwrap_or_default()
    }

    #[test]
    fn port_is_only_lost_if_the_previous_owner_has_served_it_and_still_has_it() {
        let mut missing = MissingPorts::default();
        let mut found = |owner: &str, of_lb1: &[u16]| find(&mut missing, owner, None, [&[80], of_lb1]);

        assert!(found("lb1", &[80, 81]).contains("a failover would close that port"));
        assert_eq!(found("lb2", &[]), "");
        assert!(found("lb2", &[80, 81]).contains("clients are refused at 10.0.0.100:81"));
        assert_eq!(found("lb2", &[80]), "");
        assert_eq!(found("lb2", &[80, 81]), "", "the backup has got it first");
    }

    #[test]
    fn previous_owner_counts_with_the_ports_that_it_had_before_the_takeover() {
        let mut missing = MissingPorts::default();
        let mut found =
            |previous, own: &[u16], of_lb1: &[u16]| find(&mut missing, "lb2", previous, [own, of_lb1]);

        assert_eq!(found(None, &[80, 81], &[80, 81]), "");
        assert_eq!(found(None, &[80], &[80, 81]), "", "the owner has closed it first");
        assert_eq!(found(None, &[80, 81], &[80, 81]), "");
        for _ in 0..2 {
            assert_eq!(found(Some("lb1"), &[80, 81], &[80, 81, 82]), "", "the backup has got it first");
        }

        assert!(found(Some("lb1"), &[80], &[80, 81, 82]).contains("clients are refused at 10.0.0.100:81"));
        assert!(found(None, &[80], &[80, 81, 82]).contains("clients are refused at 10.0.0.100:81"));
        assert_eq!(found(None, &[80, 81], &[80, 81, 82]), "");
    }

    #[test]
    fn only_ports_at_the_vip_count() {
        let sockets = ["0.0.0.0:80", "[::]:81", "10.0.0.100:443", "10.0.0.11:8080", "127.0.0.1:9000"];
        let offered = Offered { sockets: sockets.map(|it| it.parse().unwrap()).into(), ..Offered::default() };
        let vips = [("web".into(), vec![[10, 0, 0, 100].into()])].into();
        let lacking = OwnOffer { vips, ..OwnOffer::default() }.lacks("web", &offered);
        assert_eq!(lacking, [80, 443].map(|port| SocketAddr::from(([10, 0, 0, 100], port))));
    }
}
