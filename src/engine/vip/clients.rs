//! The owner's verdict on whether it serves clients.
//!
//! Observers are not clients: a firewall may admit only a CDN. So while they do not reach the owner, it watches the new
//! connections to the VIP. It reports its verdict, and all nodes show that.

use super::Vip;
use crate::interface::Action;
use crate::interface::reach::{Traffic, ports_at};
use crate::outbox::Outbox;
use crate::schedule::Next;
use crate::time::Instant;
use crate::view::View;
use haclusterd_proto::NodeId;
use haclusterd_proto::cloud::Cloud;
use haclusterd_proto::control::Health;
use haclusterd_proto::reach::{Access, Serving};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// The owner waits this long for a client that it serves: after observers have begun to fail, and after a connection
/// that got no answer.
const WATCH_TIME: Duration = Duration::from_secs(3);

/// An owner has sent its first verdict by this time after the first observer has missed the VIP.
const VERDICT_TIME: Duration = Duration::from_millis(1500);

/// Time for which a full link explains missing answers.
const FULL_LINK_TIME: Duration = Duration::from_secs(10);

/// What the owner knows about its clients.
#[derive(Clone, Default)]
pub(super) struct Clients {
    /// `None`: this node has no reason to watch.
    watch: Option<Watch>,
    /// The sockets and nodes in the last [`Action::WatchClients`]. `None`: it had no sockets.
    requested: Option<(Vec<SocketAddr>, Arc<[IpAddr]>)>,
    verdict: Option<Serving>,
    link_is_full_until: Instant,
}

#[derive(Clone, Default)]
struct Watch {
    signs: Signs,
    since: Instant,
    /// What counts as seen. It stays until something contradicts it, because a site may have no client for hours.
    seen: Option<Traffic>,
    /// A connection without an answer, and when it came. It counts after [`WATCH_TIME`].
    pending: Option<(Traffic, Instant)>,
    /// A client was lost since the last one was served. The sample may only have missed its answer, so it takes two.
    has_lost_one: bool,
}

/// What the other nodes report about the owner.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Signs {
    /// Most observers miss the VIP.
    is_missed: bool,
    /// The owner's own address does not answer.
    is_silent: bool,
}

impl Watch {
    fn note(&mut self, traffic: Traffic, now: Instant) {
        if traffic >= Traffic::NodeServed {
            self.has_lost_one = false;
            self.seen = self.seen.max(Some(traffic));
            self.pending = None;
            return;
        }
        if traffic == Traffic::ClientLost && !std::mem::replace(&mut self.has_lost_one, true) {
            return;
        }
        // A firewall is meant to keep some out. So only a lost client contradicts one that was served.
        let is_news =
            self.seen != Some(traffic) && (self.seen < Some(traffic) || traffic == Traffic::ClientLost);
        if is_news && self.pending.is_none_or(|(pending, _)| pending < traffic) {
            self.pending = Some((traffic, now));
        }
    }

    fn confirm(&mut self, now: Instant) {
        if let Some((traffic, _)) = self.pending.take_if(|(_, since)| now.since(*since) >= WATCH_TIME) {
            self.seen = Some(traffic);
        }
    }
}

impl Clients {
    /// When the time alone may change the verdict.
    pub fn next(&self, now: Instant) -> Next {
        let watch = self.watch.as_ref();
        let waited_at = watch.map(|watch| watch.since + WATCH_TIME);
        let confirmed_at = watch.and_then(|watch| watch.pending).map(|(_, at)| at + WATCH_TIME);
        Next::changes(&[waited_at, confirmed_at, Some(self.link_is_full_until)], now)
    }

    fn seen(&self) -> Option<Traffic> {
        self.watch.as_ref()?.seen
    }
}

impl Vip {
    /// Handles [`Input::Traffic`](crate::Input::Traffic).
    pub fn note_traffic(&mut self, traffic: Traffic, now: Instant) {
        if traffic == Traffic::Delayed {
            self.clients.link_is_full_until = now + FULL_LINK_TIME;
        } else if let Some(watch) = &mut self.clients.watch {
            watch.note(traffic, now);
        }
    }

    /// This node's verdict, if it owns the VIP and has a reason to watch it.
    pub fn own_serving(&self) -> Option<Serving> {
        self.clients.verdict
    }

    /// Whether the owner serves clients. `None`: there is no owner, or no sign of a problem.
    pub(super) fn serving(&self, view: &View) -> Option<Serving> {
        let owner = self.ownership.node()?;
        if owner == view.me() {
            return self.clients.verdict;
        }
        match view.reach_of(owner) {
            Some(reach) => reach.serving(self.id()),
            None if self.is_routed() => None,
            // An owner of an earlier release has no verdict.
            None => (self.is_missed(owner, view) && self.observations.missed_for(view.now) >= VERDICT_TIME)
                .then_some(Serving::No),
        }
    }

    /// Whether most observers miss the VIP. At its limit of connections, nginx answers some clients and not others.
    fn is_missed(&self, owner: NodeId, view: &View) -> bool {
        self.observations.is_unreachable(view.now)
            && view.health_of(owner) != Some(Health::Saturated)
            && self.is_routed_to(owner, view)
    }

    /// Begins, continues or ends the watch, and updates the verdict.
    pub(super) fn watch_clients(&mut self, view: &View, outbox: &mut Outbox) {
        let signs = if self.held_term().is_some() { self.signs(view) } else { None };
        let watch = self.clients.watch.take();
        self.clients.watch = signs.map(|signs| {
            // Clients that were served before a new sign prove nothing now.
            let is_new =
                |old: Signs| (signs.is_missed && !old.is_missed) || (signs.is_silent && !old.is_silent);
            let watch = watch.filter(|watch| !is_new(watch.signs));
            let mut watch = Watch { signs, ..watch.unwrap_or(Watch { since: view.now, ..Watch::default() }) };
            watch.confirm(view.now);
            watch
        });
        let sockets = if signs.is_some() { self.sockets_to_watch(view) } else { Vec::new() };
        let requested = (!sockets.is_empty()).then(|| (sockets, view.node.ports.table.addresses.clone()));
        if requested != self.clients.requested {
            let (sockets, nodes) = requested.clone().unwrap_or_default();
            outbox.push(Action::WatchClients { vip: self.id(), sockets, nodes });
            self.clients.requested = requested;
        }
        let verdict = self.clients.watch.as_ref().and_then(|watch| self.judge(watch, view));
        // The same clients would fill the next owner's link.
        let is_only_slow = verdict == Some(Serving::No) && view.now < self.clients.link_is_full_until;
        let verdict = if is_only_slow { Some(Serving::Doubtful) } else { verdict };
        if std::mem::replace(&mut self.clients.verdict, verdict) != verdict {
            outbox.due.members_must_know_soon();
        }
    }

    /// `None`: the other nodes reach this one, or do not try.
    fn signs(&self, view: &View) -> Option<Signs> {
        let me = view.me();
        let signs = Signs {
            is_missed: self.is_missed(me, view),
            is_silent: self.ports_of(me, view).any(|port| port.access == Access::Silent),
        };
        let ports = || self.ports_of(me, view).filter(|port| port.port > 0);
        let is_closed = ports().next().is_some() && ports().all(|port| !port.access.is_open());
        let counts = view.health_of(me) != Some(Health::Saturated) && !self.has_router();
        (counts && (signs != Signs::default() || is_closed)).then_some(signs)
    }

    /// The ports that are more open on another node. If there are none, all that the service has.
    fn sockets_to_watch(&self, view: &View) -> Vec<SocketAddr> {
        let worse = self.worse_sockets(view.me(), view);
        if !worse.is_empty() || self.config.ignores_nginx {
            return worse;
        }
        let mut all = Vec::new();
        for ip in &self.config.ips {
            let arrives_at =
                if is_translated(self.config.cloud, *ip) { Ipv4Addr::UNSPECIFIED.into() } else { *ip };
            all.extend(ports_at(&view.node.host.sockets, *ip).map(|port| SocketAddr::new(arrives_at, port)));
        }
        all
    }

    fn judge(&self, watch: &Watch, view: &View) -> Option<Serving> {
        let Signs { is_missed, is_silent } = watch.signs;
        if view.now.since(watch.since) < WATCH_TIME && watch.seen != Some(Traffic::ClientServed) {
            let is_bad = |verdict: &Serving| matches!(verdict, Serving::Doubtful | Serving::No);
            return self.clients.verdict.filter(is_bad).or(is_missed.then_some(Serving::Watching));
        }
        let is_any_better =
            || view.election.active_peers(view.now).any(|(node, _)| self.is_better(node, view));
        // A single observer may have a problem of its own, unless its connections arrive here.
        let is_confirmed =
            self.observations.missed_by(view.now) > 1 || watch.seen == Some(Traffic::NodeIgnored);
        match watch.seen {
            // If the link only fails to send, this host still answers, but no client gets that.
            _ if is_missed && is_silent && is_any_better() => Some(Serving::No),
            Some(Traffic::ClientServed) => Some(Serving::Yes),
            Some(Traffic::ClientLost) => Some(Serving::No),
            Some(Traffic::ClientIgnored) if is_missed || is_any_better() => Some(Serving::No),
            _ if is_missed && is_confirmed && is_any_better() => Some(Serving::No),
            Some(Traffic::ClientIgnored) => Some(Serving::Doubtful),
            _ => (is_missed || is_silent).then_some(Serving::Doubtful),
        }
    }

    /// Whether observers get further on that node than on this one.
    fn is_better(&self, node: NodeId, view: &View) -> bool {
        let reach = |node| self.observations.reach(node, view.now);
        // Observers may lack a route to a routed VIP, wherever it is. So the owner's own address must be worse too.
        let is_reached_better = || reach(node) && !(self.is_routed() && reach(view.me()));
        !view.election.is_witness(node) && self.has_better_ports(node, view).unwrap_or_else(is_reached_better)
    }

    /// Whether a move to the node may help the clients that this one does not serve. If this one has lost clients that it
    /// served, a node that refuses observers in the same way is worth a try.
    pub(super) fn may_help(&self, node: NodeId, view: &View) -> bool {
        self.is_better(node, view) || self.clients.seen() == Some(Traffic::ClientLost)
    }
}

/// Whether the cloud may deliver packets for this address of the VIP to the host's own address.
fn is_translated(cloud: Option<Cloud>, ip: IpAddr) -> bool {
    matches!(cloud, Some(Cloud::Aws | Cloud::DigitalOcean))
        && matches!(ip, IpAddr::V4(ip) if !ip.is_private())
}

#[cfg(test)]
mod tests {
    use super::*;
    use Traffic::{ClientIgnored, ClientLost, ClientServed, NodeIgnored};

    /// What counts after this traffic, which comes once a second.
    fn seen(all: &[Traffic]) -> Option<Traffic> {
        let (mut watch, mut now) = (Watch::default(), Instant::default());
        for traffic in all {
            now = now + Duration::from_secs(1);
            watch.note(*traffic, now);
            watch.confirm(now);
        }
        watch.seen
    }

    #[test]
    fn only_a_lost_client_contradicts_one_that_was_served() {
        let after_served = |traffic| seen(&[ClientServed, traffic, traffic, NodeIgnored, traffic]);
        assert_eq!([NodeIgnored, ClientIgnored].map(after_served), [Some(ClientServed); 2]);
        assert_eq!(seen(&[&[ClientServed][..], &[ClientLost; 5]].concat()), Some(ClientLost));
        assert_eq!(seen(&[&[ClientServed, ClientLost][..], &[NodeIgnored; 9]].concat()), Some(ClientServed));
        assert_eq!(seen(&[ClientLost, ClientLost, ClientServed, ClientLost, ClientLost]), Some(ClientServed));
    }
}
