//! The owner's watch on its clients.
//!
//! Observers are not clients: a firewall may admit only a CDN. So while they do not reach the owner, it watches the new
//! connections to the VIP.

use super::reports::Reports;
use super::verdict::{Evidence, Signs};
use super::vip_ports::VipPorts;
use crate::interface::reach::{Traffic, ports_at};
use crate::interface::{Action, VipConfig};
use crate::outbox::Outbox;
use crate::time::Instant;
use crate::time::schedule::Next;
use crate::view::View;
use haclusterd_proto::cloud::Cloud;
use haclusterd_proto::reach::Serving;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// The owner waits this long for a client that it serves: after observers have begun to fail, and after a connection
/// that got no answer.
const WATCH_TIME: Duration = Duration::from_secs(3);

/// Time for which a full link or queue explains missing answers.
const FULL_LINK_TIME: Duration = Duration::from_secs(10);

/// What the owner knows about its clients.
#[derive(Clone, Default)]
pub(super) struct Clients {
    /// `None`: this node has no reason to watch.
    watch: Option<Watch>,
    /// The sockets and nodes in the last [`Action::WatchClients`]. `None`: it had no sockets.
    requested: Option<(Vec<SocketAddr>, Arc<[IpAddr]>)>,
    link_is_full_until: Instant,
}

#[derive(Clone, Default)]
struct Watch {
    signs: Signs,
    since: Instant,
    /// The confirmed traffic. It stays until other traffic contradicts it, because a site may have no client for hours.
    seen: Option<Traffic>,
    /// A connection without an answer, and when it came. It is confirmed after [`WATCH_TIME`].
    pending: Option<(Traffic, Instant)>,
    /// A client was lost since the last one was served. The sample may only have missed its answer, so the first
    /// lost client is ignored.
    has_lost_one: bool,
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
        // A firewall may keep some clients out on purpose. So only a lost client contradicts one that was served.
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
    /// Handles [`Input::Traffic`](crate::Input::Traffic).
    pub(crate) fn note(&mut self, traffic: Traffic, now: Instant) {
        if matches!(traffic, Traffic::Delayed | Traffic::Queued) {
            self.link_is_full_until = now + FULL_LINK_TIME;
        } else if let Some(watch) = &mut self.watch {
            watch.note(traffic, now);
        }
    }

    /// Begins or continues the watch. Without `signs`, ends it.
    pub(crate) fn watch(
        &mut self,
        signs: Option<Signs>,
        config: &VipConfig,
        view: &View,
        outbox: &mut Outbox,
    ) {
        let before = self.watch.take();
        let mut sockets = Vec::new();
        if let Some(signs) = signs {
            let watch = match before {
                Some(watch) if !signs.has_more_than(watch.signs) => Watch { signs, ..watch },
                // Clients that were served before a new sign prove nothing now.
                _ => Watch { signs, since: view.now, ..Watch::default() },
            };
            self.watch.insert(watch).confirm(view.now);
            sockets = sockets_to_watch(config, view);
        }
        let requested = (!sockets.is_empty()).then(|| (sockets, view.node.ports.table.addresses.clone()));
        if requested != self.requested {
            let (sockets, nodes) = requested.clone().unwrap_or_default();
            outbox.push(Action::WatchClients { vip: config.id, sockets, nodes });
            self.requested = requested;
        }
    }

    /// The evidence for the verdict that follows `previous`. `None`: this node does not watch.
    pub(crate) fn evidence(
        &self,
        reports: &Reports,
        previous: Option<Serving>,
        now: Instant,
    ) -> Option<Evidence> {
        let watch = self.watch.as_ref()?;
        Some(Evidence {
            signs: watch.signs,
            missed_by: reports.missed_by(now),
            seen: watch.seen,
            is_early: now.since(watch.since) < WATCH_TIME,
            is_link_full: now < self.link_is_full_until,
            previous,
        })
    }

    /// When the time alone may change the verdict.
    pub(crate) fn next(&self, now: Instant) -> Next {
        let watch = self.watch.as_ref();
        let waited_at = watch.map(|watch| watch.since + WATCH_TIME);
        let confirmed_at = watch.and_then(|watch| watch.pending).map(|(_, at)| at + WATCH_TIME);
        Next::changes(&[waited_at, confirmed_at, Some(self.link_is_full_until)], now)
    }

    /// The confirmed traffic. `None`: there was none since the watch began.
    pub(crate) fn seen(&self) -> Option<Traffic> {
        self.watch.as_ref()?.seen
    }
}

/// The ports that are more open on another node. If there are none, all that the service has.
fn sockets_to_watch(config: &VipConfig, view: &View) -> Vec<SocketAddr> {
    let ports = VipPorts::new(config, view);
    let worse = ports.worse_sockets(view.me());
    if !worse.is_empty() {
        return worse;
    }

    let sockets = ports.of_service(&view.node.host.sockets);
    let mut all = Vec::new();
    for ip in &config.ips {
        let arrives_at = if is_translated(config.cloud, *ip) { Ipv4Addr::UNSPECIFIED.into() } else { *ip };
        all.extend(ports_at(&sockets, *ip).map(|port| SocketAddr::new(arrives_at, port)));
    }
    all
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

    /// What is confirmed after this traffic, which comes once a second.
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
