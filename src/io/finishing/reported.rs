//! Turns the lists of a VIP's connections into reports for other nodes.

use crate::io::sys::sockets::Ports;
use haclusterd_proto::VipId;
use haclusterd_proto::cluster::{Connection, Connections};
use haclusterd_proto::service::Protocol;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant, SystemTime};

/// Interval of reports about finished connections if nothing has changed. The owner forwards nothing to a node that no longer
/// sends any.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// An owner shares its whole list again after this time, because messages may be lost.
const SHARE_AGAIN_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of connections of a VIP that an owner shares. Each takes about 100 bytes on a next candidate.
pub(super) const MAX_SHARED: usize = 10_000;

/// Why a host reports the connections of a VIP.
pub(super) enum Purpose {
    /// It owns the VIP. `only_old`: a connection must be on two successive lists. That always applies to those of IPVS.
    Share { only_old: bool },
    /// It finishes them, and the owner sends their packets to `next_hops`.
    Finish { next_hops: Vec<IpAddr>, handover: Handover },
}

/// The next owner continues the connections that IPVS balances without this host, so it only needs them once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Handover {
    /// There is no next owner yet.
    Waiting,
    /// The next list goes to it.
    Due,
    Done,
}

/// The last report about a VIP.
#[derive(Clone, Copy)]
struct LastReport {
    at: Instant,
    /// Number of the list that it belongs to, and when that list was made.
    list: u64,
    listed_at: Instant,
}

/// What other nodes know of a VIP's connections on this host.
pub(super) struct Reported {
    vip: VipId,
    purpose: Purpose,
    /// The connections of the last list that are only shared if the next one has them too.
    seen: BTreeSet<Connection>,
    /// The connections that were reported as open.
    known: BTreeSet<Connection>,
    /// `None`: the next report must contain all connections.
    last: Option<LastReport>,
}

impl Reported {
    pub(crate) fn new(vip: VipId, purpose: Purpose) -> Reported {
        Reported { vip, purpose, seen: BTreeSet::new(), known: BTreeSet::new(), last: None }
    }

    /// The connections that were reported as open.
    pub(super) fn into_open(self) -> BTreeSet<Connection> {
        self.known
    }

    pub(crate) fn is_shared(&self) -> bool {
        matches!(self.purpose, Purpose::Share { .. })
    }

    pub(crate) fn handover(&self) -> Handover {
        match self.purpose {
            Purpose::Share { .. } => Handover::Waiting,
            Purpose::Finish { handover, .. } => handover,
        }
    }

    /// Lets the next report contain all connections, because it has a new receiver.
    pub(crate) fn start_again(&mut self) {
        self.last = None;
        if let Purpose::Finish { handover: handover @ Handover::Waiting, .. } = &mut self.purpose {
            *handover = Handover::Due;
        }
    }

    /// When [`Reported::repeat`] has a report. `None`: not before the next list.
    pub(crate) fn repeat_at(&self) -> Option<Instant> {
        if self.is_shared() { None } else { Some(self.last?.at + REPORT_INTERVAL) }
    }

    /// A report without changes, if one is due.
    pub(crate) fn repeat(&mut self, now: Instant) -> Option<Connections> {
        if now < self.repeat_at()? {
            return None;
        }
        self.messages(&[], &[], now).pop()
    }

    /// Returns what has changed since the last report. `list`: the VIP's sockets, and its connections in IPVS. `spared`: the
    /// ports for which this host stays a real server.
    pub(crate) fn update(
        &mut self,
        list: BTreeSet<Connection>,
        spared: &Ports,
        now: Instant,
    ) -> Vec<Connections> {
        let open = match &mut self.purpose {
            &mut Purpose::Share { only_old } => {
                self.last.take_if(|last| now - last.listed_at >= SHARE_AGAIN_INTERVAL);
                self.select_shared(list, only_old)
            }
            Purpose::Finish { next_hops, handover } => {
                let open = select_finished(list, next_hops, spared, *handover);
                if *handover == Handover::Due {
                    *handover = Handover::Done;
                }
                open
            }
        };
        let opened: Vec<Connection> = match self.last {
            Some(_) => open.difference(&self.known).copied().collect(),
            None => open.iter().copied().collect(),
        };
        let closed: Vec<Connection> = self.known.difference(&open).copied().collect();
        self.known = open;
        if opened.is_empty() && closed.is_empty() && (self.is_shared() || self.last.is_some()) {
            return Vec::new();
        }
        self.messages(&opened, &closed, now)
    }

    fn select_shared(&mut self, mut list: BTreeSet<Connection>, only_old: bool) -> BTreeSet<Connection> {
        let waiting: BTreeSet<_> =
            list.iter().filter(|one| only_old || one.balanced.is_some()).copied().collect();
        for one in waiting.iter().rev() {
            // If this host fails, the connections for which it is the real server are lost.
            let is_own = one.balanced.is_some() && list.contains(&Connection { balanced: None, ..*one });
            if is_own || !self.seen.contains(one) {
                list.remove(one);
            }
        }
        self.seen = waiting;
        // New connections must not push out the older ones, whose clients are more likely to wait.
        let excess = list.len().saturating_sub(MAX_SHARED);
        for one in list.difference(&self.known).take(excess).copied().collect::<Vec<_>>() {
            list.remove(&one);
        }
        list
    }

    /// The parts of a report: at least one.
    fn messages(&mut self, opened: &[Connection], closed: &[Connection], now: Instant) -> Vec<Connections> {
        let last = self.last.unwrap_or_else(|| LastReport { at: now, list: next_list(), listed_at: now });
        self.last = Some(LastReport { at: now, ..last });
        let parts = opened.len().max(closed.len()).div_ceil(Connections::MAX).max(1);
        let (mut opened, mut closed) = (opened.chunks(Connections::MAX), closed.chunks(Connections::MAX));
        let message = |part| Connections {
            vip: self.vip,
            list: last.list,
            handed_over: !self.is_shared(),
            complete: part == parts,
            remaining: u32::try_from(self.known.len()).unwrap_or(u32::MAX),
            next_hops: match &self.purpose {
                Purpose::Finish { next_hops, .. } => next_hops.clone(),
                Purpose::Share { .. } => Vec::new(),
            },
            open: opened.next().unwrap_or_default().to_vec(),
            closed: closed.next().unwrap_or_default().to_vec(),
        };
        (1..=parts).map(message).collect()
    }
}

fn select_finished(
    list: BTreeSet<Connection>,
    next_hops: &[IpAddr],
    spared: &Ports,
    handover: Handover,
) -> BTreeSet<Connection> {
    let mut selected = Vec::new();
    for mut one in list {
        if one.balanced.is_none() {
            let Some(hop) = next_hops.iter().find(|hop| hop.is_ipv4() == one.server.is_ipv4()) else {
                continue;
            };
            // IPVS does not know connections that are older than their service, or that were idle for long.
            if spared.contains(one.server) {
                one.balanced = Some((Protocol::Tcp, SocketAddr::new(*hop, one.server.port())));
            }
        }
        if one.balanced.is_none() || handover != Handover::Done {
            selected.push(one);
        }
    }
    selected.into_iter().collect()
}

/// A number for a new list of connections. It is higher than all earlier ones, also after a restart of the host.
fn next_list() -> u64 {
    let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    /// Lists connections from these ports. Returns how many are reported as opened and as closed.
    fn update(reported: &mut Reported, ports: Range<u16>) -> (usize, usize) {
        let server = ([10, 0, 0, 100], 80).into();
        let list =
            ports.map(|port| Connection { client: ([10, 0, 0, 9], port).into(), server, balanced: None });
        let all = reported.update(list.collect(), &Ports::default(), Instant::now());
        assert!(all.iter().all(Connections::is_sound));
        (all.iter().map(|it| it.open.len()).sum(), all.iter().map(|it| it.closed.len()).sum())
    }

    #[test]
    fn owner_shares_changes_and_keeps_older_connections_at_its_limit() {
        let mut reported = Reported::new(VipId(1), Purpose::Share { only_old: false });
        assert_eq!(update(&mut reported, 5000..14_000), (9000, 0));
        assert_eq!(update(&mut reported, 0..20_000), (1000, 0));
        assert_eq!(update(&mut reported, 5000..5010), (0, 9990));
        reported.start_again();
        assert_eq!((update(&mut reported, 5000..5010), reported.repeat_at()), ((10, 0), None));
    }

    #[test]
    fn slow_list_only_shares_connections_that_it_has_seen_before() {
        let mut reported = Reported::new(VipId(1), Purpose::Share { only_old: true });
        assert_eq!([0..3, 1..9].map(|ports| update(&mut reported, ports)), [(0, 0), (2, 0)]);
    }

    #[test]
    fn finishing_host_reports_every_second_without_a_list() {
        let next_hops = vec![[10, 0, 0, 11].into()];
        let mut reported = Reported::new(VipId(1), Purpose::Finish { next_hops, handover: Handover::Due });
        assert_eq!(update(&mut reported, 0..7), (7, 0));
        let due = reported.repeat_at().unwrap();
        let report = reported.repeat(due).unwrap();
        assert_eq!((report.remaining, report.complete, report.open.len()), (7, true, 0));
        assert_eq!((reported.repeat(due), reported.repeat_at()), (None, Some(due + REPORT_INTERVAL)));
    }
}
