//! The thread's loop: it carries out [`Command`]s, and lists connections when that is due.

use super::{Balanced, Command, reset_own};
use crate::engine::{Input, Stale};
use crate::io::Inputs;
use crate::io::finishing::forwarder::{Forwarder, MAX_FORWARDED};
use crate::io::finishing::gate::Gate;
use crate::io::finishing::hangs::Hangs;
use crate::io::finishing::http3::Activity;
use crate::io::finishing::import::Import;
use crate::io::finishing::own::Own;
use crate::io::finishing::ports::{self, FinishPorts, Listeners};
use crate::io::finishing::reported::{Handover, Purpose, Reported};
use crate::io::finishing::stored::Stored;
use crate::io::sys::challenges::Challenges;
use crate::io::sys::ipvs::connections as ipvs;
use crate::io::sys::{clock, sockets};
use arc_swap::ArcSwap;
use haclusterd_proto::VipId;
use haclusterd_proto::cluster::{Connection, Connections};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Commands are collected for at most this long. Giving connections to IPVS is slow, and must not delay the forwarding of others.
const MAX_BATCH_TIME: Duration = Duration::from_millis(50);
/// The pause between two lists is at least this long, and so many times as long as a list takes: it uses 1 % of a core.
const STEADY_PACE: (Duration, u32) = (Duration::from_secs(1), 100);
/// The same while clients depend on the next list: during a handover, and while stale connections are reset.
const HURRIED_PACE: (Duration, u32) = (Duration::from_millis(250), 4);
/// A handover is complete after this time. Most short requests have ended by then, and their ports are free for the new owner.
const HANDOVER_TIME: Duration = Duration::from_secs(2);
/// Interval at which an owner lists its connections with `track_connections = false`.
const SLOW_INTERVAL: Duration = Duration::from_secs(10);
/// Time between two parts of a long list, so that the core thread can do other work.
const PART_INTERVAL: Duration = Duration::from_millis(1);
/// A request is unread if nothing has happened on its connection for this long.
const UNREAD_TIME: Duration = Duration::from_millis(500);
/// How long the table of an earlier incarnation stays, until the nodes that finish connections have listed them again.
const LEFTOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for listing the connections of IPVS: for the next owner, which waits for a second, and to share them.
const BALANCED_LIST_TIMEOUT: Duration = Duration::from_millis(700);
const BALANCED_SHARE_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the importer runs after it got its last connection.
const IMPORT_TIME: Duration = Duration::from_secs(1);

/// What the thread knows.
pub(super) struct State {
    report: Inputs,
    /// The VIPs whose connections are reported.
    reported: BTreeMap<VipId, ListedVip>,
    stored: Stored,
    finish_ports: FinishPorts,
    listeners: Listeners,
    /// This host has just got a VIP. A listener may accept connections to it, and close before the first list.
    has_new_vip: bool,
    /// See [`Command::HttpSockets`].
    http_sockets: Vec<SocketAddr>,
    challenges: Challenges,
    is_slow: bool,
    /// When the last list was finished. One list serves all VIPs.
    listed_at: Instant,
    /// The processor time of the last two lists. The lower one sets the pace, so that one slow list delays no other.
    costs: [Duration; 2],
    forwarder: Forwarder,
    gate: Gate,
    http3: Activity,
    own: Own,
    hangs: Hangs,
    /// The addresses of the last [`Command::ResetOwn`].
    removed: BTreeSet<IpAddr>,
    balanced: Arc<ArcSwap<Balanced>>,
    /// With the time when it is stopped.
    importer: Option<(Import, Instant)>,
    /// Number of connections that IPVS has got since the last takeover.
    imported: usize,
}

/// A VIP whose connections this host reports.
struct ListedVip {
    addrs: BTreeSet<IpAddr>,
    reported: Reported,
    /// Earlier lists leave this VIP out.
    not_before: Instant,
    /// Until when the lists have [`HURRIED_PACE`].
    hurry_until: Instant,
    /// It needs a list at `not_before`, whatever the pace is.
    is_urgent: bool,
    /// The kinds of connections that are reset before each list.
    stale: Vec<Stale>,
    /// Another node owns it, so this host only serves its `finish_ports`.
    is_given_away: bool,
    /// The last [`Input::Http3`].
    has_http3: bool,
}

impl ListedVip {
    fn list_now(&mut self) {
        let now = Instant::now();
        (self.is_urgent, self.not_before, self.hurry_until) = (true, now, now + HANDOVER_TIME);
    }

    /// When it needs the next list, if the last one has ended at that time and had that cost.
    fn list_at(&self, last: Instant, cost: Duration) -> Instant {
        let is_hurried = !self.reported.is_shared() && (last < self.hurry_until || !self.stale.is_empty());
        let (shortest, factor) = if is_hurried { HURRIED_PACE } else { STEADY_PACE };
        if self.is_urgent { self.not_before } else { self.not_before.max(last + shortest.max(cost * factor)) }
    }
}

impl State {
    pub(super) fn new(
        report: Inputs,
        balanced: Arc<ArcSwap<Balanced>>,
        hangs: Hangs,
        is_slow: bool,
    ) -> State {
        let forwarder = Forwarder::new(Instant::now() + LEFTOVER_TIMEOUT);
        let (reported, stored, challenges, removed, costs) = Default::default();
        State {
            report,
            reported,
            stored,
            finish_ports: FinishPorts::default(),
            listeners: Listeners::default(),
            has_new_vip: false,
            http_sockets: Vec::new(),
            challenges,
            is_slow,
            listed_at: Instant::now(),
            costs,
            forwarder,
            gate: Gate::default(),
            http3: Activity::default(),
            own: Own::default(),
            hangs,
            removed,
            balanced,
            importer: None,
            imported: 0,
        }
    }

    fn next_list(&self) -> Option<Instant> {
        let cost = self.costs[0].min(self.costs[1]);
        self.reported.values().map(|vip| vip.list_at(self.listed_at, cost)).min()
    }

    /// Reports the VIP's connections from now on.
    fn begin_reports(&mut self, id: VipId, addrs: BTreeSet<IpAddr>, purpose: Purpose, is_given_away: bool) {
        let (reported, now) = (Reported::new(id, purpose), Instant::now());
        // Not at once: a list takes the kernel some milliseconds, and the VIP is moving now.
        let (not_before, hurry_until) = (now + HURRIED_PACE.0, now + HANDOVER_TIME);
        self.reported.insert(
            id,
            ListedVip {
                addrs,
                reported,
                not_before,
                hurry_until,
                is_urgent: true,
                stale: Vec::new(),
                is_given_away,
                has_http3: false,
            },
        );
    }

    pub(super) fn run(mut self, commands: &Receiver<Command>) {
        loop {
            let repeats = self.reported.values().map(|vip| vip.reported.repeat_at());
            let import_end = self.importer.as_ref().map(|(_, end)| *end);
            let others = [
                self.next_list(),
                self.challenges.deadline(),
                self.hangs.deadline(),
                import_end,
                self.forwarder.remove_at,
            ];
            let command = match repeats.chain(others).flatten().min() {
                Some(next) => commands.recv_timeout(next.saturating_duration_since(Instant::now())),
                None => commands.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            match command {
                Ok(command) => self.carry_out(command),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            // One list and one write are enough for all VIPs that move together.
            let began = Instant::now();
            while began.elapsed() < MAX_BATCH_TIME
                && let Ok(command) = commands.try_recv()
            {
                self.carry_out(command);
            }
            self.forwarder.write(Instant::now());
            self.update_gate();
            if std::mem::take(&mut self.has_new_vip) {
                self.listeners.update();
            }
            self.own = Own::default();
            if let Err(error) = self.hangs.update_tap() {
                tracing::warn!("cannot watch whether forwarded connections hang: {error}");
            }

            self.list_connections();
            self.update_gate();
            if !self.removed.is_empty() {
                reset_own(&std::mem::take(&mut self.removed));
            }
            let now = Instant::now();
            self.importer.take_if(|(_, end)| *end <= now);
            self.reset_hanging(now);
            self.challenges.send_due(now);
            for report in self.reported.values_mut().filter_map(|vip| vip.reported.repeat(now)) {
                (self.report)(Input::Connections(report));
            }
            if self.forwarder.remove_at.is_some_and(|at| at <= now) {
                self.forwarder.remove();
            }
        }
    }

    fn carry_out(&mut self, command: Command) {
        match command {
            Command::Share(vip, addrs) => {
                if let Some(listed) = self.reported.get_mut(&vip)
                    && listed.reported.is_shared()
                {
                    listed.addrs = addrs;
                    return listed.reported.start_again();
                }
                self.removed.retain(|addr| !addrs.contains(addr));
                // The previous owner sends no list if it has lost its lease.
                self.continue_balanced(vip);
                self.imported = 0;
                self.has_new_vip = true;
                self.begin_reports(vip, addrs, Purpose::Share { only_old: self.is_slow }, false);
            }
            Command::Store(owner, report) => self.stored.store(owner, report, Instant::now()),
            Command::ResetClients(vip) => {
                self.continue_balanced(vip);
                self.challenges.add(self.stored.take_earlier(vip), Instant::now());
            }
            Command::Finish { vip, addrs, next_hops } => {
                let purpose = Purpose::Finish { next_hops, handover: Handover::Waiting };
                self.begin_reports(vip, addrs, purpose, true);
            }
            Command::Drain { vip, addrs, next_hops } => {
                let purpose = Purpose::Finish { next_hops, handover: Handover::Done };
                self.begin_reports(vip, addrs, purpose, false);
            }
            Command::List(vip) => {
                if let Some(vip) = self.reported.get_mut(&vip) {
                    vip.reported.start_again();
                    vip.list_now();
                }
            }
            Command::Hurry(vip) => self.reported.get_mut(&vip).into_iter().for_each(ListedVip::list_now),
            Command::Reconfigure(finish_ports) => self.finish_ports = finish_ports,
            Command::HttpSockets(sockets) => self.http_sockets = sockets,
            Command::ResetStale(vip, stale) => {
                if let Some(vip) = self.reported.get_mut(&vip) {
                    match stale {
                        Some(stale) => vip.stale.push(stale),
                        None => vip.stale.clear(),
                    }
                    vip.list_now();
                }
            }
            Command::ResetOwn(addrs) => self.removed.extend(addrs),
            Command::End(vip) => {
                if let Some(listed) = self.reported.remove(&vip) {
                    self.stored.keep_own(vip, listed.reported.into_open());
                }
            }
            Command::Abandon(vip) => self.stored.abandon_own(vip, Instant::now()),
            // Until the sender notices this node's restart, it only reports changes. They must not replace the table that is left.
            Command::Forward { connections, .. }
                if self.forwarder.remove_at.is_some()
                    && connections.complete
                    && connections.open.len() < connections.remaining as usize =>
            {
                self.forwarder.remove_at = Some(Instant::now() + LEFTOVER_TIMEOUT);
            }
            Command::Forward { to, way, mut connections } => {
                self.stored.forget(&connections);
                let vips = self.reported.values().flat_map(|vip| &vip.addrs).copied();
                self.own.remove_from(&mut connections, vips);
                let open = self.import(connections.open);
                let report = Connections { open, ..connections };
                self.forwarder.apply(to, way, &report);
                self.hangs.watch((report.vip, to), &report.open, Instant::now());
            }
            Command::StopForwarding(vip, to) => {
                self.hangs.forget((vip, to));
                let left = self.forwarder.stop((vip, to));
                self.challenges.add(left, Instant::now());
            }
        }
    }

    /// Gives IPVS the connections that the VIP's last owner has balanced. The others stay stored.
    fn continue_balanced(&mut self, vip: VipId) {
        let balanced = self.stored.retire(vip, Instant::now());
        self.import(balanced);
    }

    fn reset_hanging(&mut self, now: Instant) {
        let hanging = self.hangs.find(|connection| self.forwarder.source_of(connection), now);
        if !hanging.is_empty() {
            self.forwarder.abandon(&hanging);
            self.forwarder.write(now);
            self.challenges.add(hanging, now);
        }
    }

    /// Gives IPVS the balanced connections, and returns the others.
    fn import(&mut self, connections: impl IntoIterator<Item = Connection>) -> Vec<Connection> {
        let (balanced, others): (Vec<_>, _) = connections.into_iter().partition(|one| one.balanced.is_some());
        self.imported = self.imported.saturating_add(balanced.len());
        if balanced.is_empty() || self.imported > MAX_FORWARDED || !self.balanced.load().has_services {
            return others;
        }
        let importer = self.importer.take().map_or_else(Import::start, |(running, _)| Ok(Some(running)));
        let result = importer.and_then(|importer| match importer {
            Some(importer) => self.importer.insert((importer, Instant::now() + IMPORT_TIME)).0.add(&balanced),
            None => Ok(()),
        });
        if let Err(error) = result {
            tracing::warn!("connections that the previous owner has balanced are reset: {error}");
        }
        others
    }

    /// The open connections of IPVS, if a VIP that is due needs them.
    fn list_balanced(&self, now: Instant) -> Vec<Connection> {
        let due = || {
            self.reported
                .values()
                .filter(|vip| vip.not_before <= now && vip.reported.handover() != Handover::Done)
        };
        let mut found = Vec::new();
        if self.balanced.load().has_services && due().next().is_some() {
            let is_handover = due().any(|vip| vip.reported.handover() == Handover::Due);
            let limit = if is_handover { BALANCED_LIST_TIMEOUT } else { BALANCED_SHARE_TIMEOUT };
            let is_complete =
                ipvs::list(limit, |one, state| found.extend((state != ipvs::State::Closed).then_some(one)));
            if is_handover && !is_complete {
                tracing::warn!(
                    "IPVS has too many connections to hand all over in time; set ipvs.sync_interface"
                );
            }
        }
        found
    }

    /// Resets the stale connections of the VIPs that are due.
    fn reset_stale(&self, now: Instant) {
        let due = self.reported.values().filter(|vip| vip.not_before <= now && !vip.stale.is_empty());
        let kinds: BTreeMap<IpAddr, &[Stale]> =
            due.flat_map(|vip| vip.addrs.iter().map(|addr| (*addr, &vip.stale[..]))).collect();
        if kinds.is_empty() {
            return;
        }
        let spared = &self.balanced.load().spared;
        let is_stale = |connection: &Connection, activity: sockets::Activity| {
            let sockets::Activity { has_unread, has_unconfirmed, since_sent, since_received } = activity;
            let is = |kind: &Stale| match kind {
                Stale::Unread => has_unread && since_received.min(since_sent) >= UNREAD_TIME,
                Stale::Idle => !has_unread && !has_unconfirmed && since_sent <= since_received,
            };
            !spared.contains(connection.server)
                && kinds.get(&connection.server.ip()).is_some_and(|all| all.iter().any(is))
        };
        if let Err(error) = sockets::reset_among(&kinds.keys().copied().collect(), is_stale) {
            tracing::debug!("cannot reset stale connections: {error}");
        }
    }

    /// Keeps this host's programs and guests from the other ports than `finish_ports`. If that fails, it drains nothing.
    fn update_gate(&mut self) {
        let given_away = || self.reported.values().filter(|vip| vip.is_given_away).flat_map(|vip| &vip.addrs);
        let spared = &self.balanced.load().spared;

        let open = self.finish_ports.open(given_away().copied(), &self.http_sockets, spared);
        let is_needed = !open.is_empty();
        if let Err(error) = self.gate.set(open)
            && is_needed
        {
            tracing::warn!(
                "resetting all connections, because this host's programs could reach its database: {error}"
            );
            let _ = sockets::reset(&given_away().copied().collect(), spared, usize::MAX);
        }
    }

    /// Ends the draining of each VIP whose gate has refused a connection. The program reaches the owner once no connection is left here.
    fn make_way(&mut self) {
        let refused = self.gate.take_refused();
        for vip in self.reported.values().filter(|vip| vip.is_given_away) {
            if let Some(server) = refused.iter().find(|server| vip.addrs.contains(&server.ip())) {
                tracing::info!(
                    "resetting all connections, because a program behind this host needs the owner of {server}"
                );
                let _ = sockets::reset(&vip.addrs, &self.balanced.load().spared, usize::MAX);
            }
        }
    }

    /// Resets the connections to the other ports than `finish_ports` of the VIPs that are due. Returns those ports.
    fn reset_other_ports(&self, now: Instant) -> BTreeSet<SocketAddr> {
        let due = self.reported.values().filter(|vip| vip.not_before <= now && vip.is_given_away);
        let addrs = due.flat_map(|vip| &vip.addrs).copied().collect();
        let spared = &self.balanced.load().spared;
        let others = self.finish_ports.others(&addrs, &self.listeners, &self.http_sockets, spared);

        // `doctor` names a kernel that cannot do this. The owner then resets the clients, because the list leaves them out.
        let used = ports::reset(&others).unwrap_or_default();
        if !used.is_empty() {
            let names = Vec::from_iter(used.iter().map(SocketAddr::to_string)).join(", ");
            tracing::info!(
                "connections to {names} were reset; to drain them instead, list the port in finish_ports"
            );
        }
        others
    }

    /// Reports whether clients use HTTP/3 on the VIPs that this host has given away, if that has changed.
    fn report_http3(&mut self) {
        if !self.reported.values().any(|vip| vip.is_given_away) {
            return;
        }

        let active = self.http3.addresses();
        for (id, vip) in self.reported.iter_mut().filter(|(_, vip)| vip.is_given_away) {
            let is_active = !vip.addrs.is_disjoint(&active);
            if std::mem::replace(&mut vip.has_http3, is_active) != is_active {
                (self.report)(Input::Http3 { vip: *id, is_active });
            }
        }
    }

    /// Lists the connections if that is due, and reports what has changed.
    fn list_connections(&mut self) {
        let now = Instant::now();
        if self.next_list().is_none_or(|at| now < at) {
            return;
        }

        let used_before = clock::thread_time();
        self.listeners.update();
        self.report_http3();
        self.make_way();
        let other_ports = self.reset_other_ports(now);
        self.reset_stale(now);
        let found = self.find_connections(now);
        let mut found =
            found.inspect_err(|error| tracing::warn!("cannot list this host's connections: {error}"));
        if let Ok(found) = &found {
            self.listeners.forget_unused(found.values().flatten());
        }

        let settings = self.balanced.load_full();
        for vip in self.reported.values_mut().filter(|vip| vip.not_before <= now) {
            vip.is_urgent = false;
            if self.is_slow && vip.reported.is_shared() {
                vip.not_before = now + SLOW_INTERVAL;
            }
            let Ok(found) = &mut found else { continue };
            let mut list: BTreeSet<Connection> =
                vip.addrs.iter().filter_map(|addr| found.remove(addr)).flatten().collect();
            list.retain(|one| one.balanced.is_some() || !other_ports.contains(&one.server));
            for part in vip.reported.update(list, &settings.spared, now) {
                let is_last = part.complete;
                (self.report)(Input::Connections(part));
                if !is_last {
                    std::thread::sleep(PART_INTERVAL);
                }
            }
        }
        self.listed_at = Instant::now();
        self.costs = [self.costs[1], clock::thread_time().saturating_sub(used_before)];
    }

    /// The sockets and the connections of IPVS, by the address of their VIP.
    fn find_connections(&self, now: Instant) -> std::io::Result<BTreeMap<IpAddr, Vec<Connection>>> {
        let addrs = self.reported.values().flat_map(|vip| &vip.addrs).copied().collect();
        let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for connection in sockets::connections(&addrs)?.into_iter().chain(self.list_balanced(now)) {
            found.entry(connection.server.ip()).or_default().push(connection);
        }
        Ok(found)
    }
}
