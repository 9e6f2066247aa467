//! What this node knows of the other nodes: their last adverts, which of them are alive, and their records from gossip.
//!
//! A node is alive until several of its adverts in a row are missing. That time depends on how often the node must send to this
//! one. Nodes that do not vote exchange few adverts, so they also count a node as failed once a majority of the voters reports it
//! as silent. An advert of a new incarnation may come from a restart, or from a second host with the same key. So the new
//! incarnation only counts once the known one is silent. If both keep sending, the node is reported as a duplicate.

mod relay;

use crate::time::{ANSWER_TTL, Instant, SPARE_INTERVAL, Timers};
use haclusterd_proto::cluster::{Advert, Bid, Silent, VoterSetId, is_same};
use haclusterd_proto::control::Health;
use haclusterd_proto::findings::Findings;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::ports::PortReport;
use haclusterd_proto::reach::Reach;
use haclusterd_proto::readiness::Readiness;
use haclusterd_proto::{Incarnation, Level, MacAddr, NodeId, Role, Term, VipId};
use relay::{Miss, Relay};
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of other nodes.
pub const MAX_PEERS: usize = 128;

/// Maximum number of former hardware addresses: all of two nodes with an interface for each VIP.
const MAX_FORMER_MACS: usize = 4096;

/// Time for which a node that has left is still listed.
pub(crate) const LEFT_RETENTION: Duration = Duration::from_secs(3600);
/// Time for which a failed node is still listed. Voters are always listed.
pub(crate) const FAILED_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// How often this node expects an advert or an answer from another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Expected {
    /// At the configured interval.
    #[default]
    Fast,
    /// See [`Timers::steady_advert`].
    Steady,
    /// It votes, and this node is a spare member.
    Spare,
    /// This node votes, and it does not: `Steady`, unless its last advert says that it is a spare member.
    AsAdvertised,
    /// Neither of the two votes.
    Idle,
}

/// Another node, as this one knows it.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Peer {
    /// Its last record from gossip. `None`: there was none yet.
    record: Option<MemberRecord>,
    /// When each of its checks has last recovered outside standby.
    #[serde(skip)] // only the time of a handover depends on it
    recoveries: BTreeMap<String, Instant>,
    /// Its role by the cluster document at its last connection. `None`: it has not connected yet.
    role: Option<Role>,
    /// See [`Input::Level`](crate::Input::Level).
    #[serde(skip)] // the model has one level
    level: Option<Level>,
    /// When a record first said that the member leaves for good.
    left_at: Option<Instant>,
    /// `None`: no advert was received yet.
    last_advert: Option<LastAdvert>,
    /// What a voter has relayed since then.
    #[serde(skip)] // the model has no relays
    relay: Option<Relay>,
    /// The members that it misses, and whose adverts this voter relays to it.
    #[serde(skip)]
    misses: BTreeMap<NodeId, Miss>,
    /// What its checks have last found, and when that arrived.
    #[serde(skip)] // only the order of candidates depends on it
    findings: Option<(Arc<Findings>, Instant)>,
    /// Its last port tests, and when they arrived.
    #[serde(skip)] // only the order of candidates depends on it
    reach: Option<(Arc<Reach>, Instant)>,
    /// What it could serve, and when that arrived.
    #[serde(skip)] // the model has neither forecasts nor many MAC addresses
    readiness: Option<(Arc<Readiness>, Instant)>,
    /// It outlasts the incarnation that has sent it.
    #[serde(skip)] // the model's VIPs have no ports
    ports: Option<Arc<PortReport>>,
    /// When this node first learned of it.
    since: Instant,
    #[serde(skip)] // follows from the voter set
    expected: Expected,
    /// Another incarnation that also sends adverts. It is the next one, a copy on another host, or
    /// the one before, whose last packets were late. It counts once no adverts come from the one in `last_advert`.
    other_incarnation: Option<OtherIncarnation>,
    /// When two incarnations were last known to run at the same time.
    cloned_at: Option<Instant>,
    /// Its state in the last call of [`Peers::transitions`].
    was_alive: bool,
    /// When that state or its health last changed.
    changed_at: Instant,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct OtherIncarnation {
    incarnation: Incarnation,
    /// When its first advert was received.
    first_at: Instant,
    /// When it is forgotten, unless another advert of it arrives.
    expires: Instant,
}

#[derive(Clone, Debug, Serialize)]
struct LastAdvert {
    at: Instant,
    incarnation: Incarnation,
    /// When the first advert of this incarnation was received.
    first_at: Instant,
    seq: u64,
    voters: VoterSetId,
    held_down: Duration,
    unhealthy: bool,
    /// Time until its next advert if the two nodes renew no lease.
    idle_interval: Duration,
    /// Voters that have received no advert from it for a lease.
    missed_by: Vec<NodeId>,
    /// Those voters are a majority.
    missed_by_majority: bool,
    bids: Arc<[Bid]>,
    /// Number of the first advert with these bids.
    #[serde(skip)] // the model has no relays
    bids_seq: u64,
    /// It requests or owns a VIP.
    #[serde(skip)] // follows from `bids`
    wants: bool,
    /// See [`Advert::is_spare`].
    #[serde(skip)] // follows from `bids` and `idle_interval`
    is_spare: bool,
    is_stopping: bool,
}

impl LastAdvert {
    /// The first advert of an incarnation that requests nothing.
    fn new(advert: &Advert, now: Instant) -> LastAdvert {
        LastAdvert {
            at: now,
            incarnation: advert.incarnation,
            first_at: now,
            seq: advert.seq,
            voters: advert.voters,
            held_down: Duration::from_millis(advert.held_down_ms.into()),
            unhealthy: advert.unhealthy,
            idle_interval: Duration::from_secs(advert.pause_s.max(1).into()),
            missed_by: Vec::new(),
            missed_by_majority: false,
            bids: advert.bids.clone(),
            bids_seq: advert.seq,
            wants: false,
            is_spare: advert.is_spare(),
            is_stopping: advert.pause_s == Advert::STOPPING,
        }
    }

    fn renew(&mut self, now: Instant) {
        self.held_down = self.held_down.saturating_sub(now.since(self.at));
        self.at = now;
    }
}

/// All other nodes that this one knows.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Peers {
    peers: BTreeMap<NodeId, Peer>,
    /// Former hardware addresses of nodes, and when each was last in use. A removed node may still answer for a VIP
    /// (C1).
    former_macs: VecDeque<(MacAddr, NodeId, Instant)>,
}

/// How a received advert relates to earlier ones of its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Receipt {
    /// A new advert that changes nothing.
    Unchanged,
    /// The ranking or the owner of these VIPs may have changed.
    BidsChanged(Vec<VipId>),
    /// The first one after the node was silent, or the first one of its next incarnation.
    Returned,
    /// Dropped: it is not newer than the last one, or there are too many nodes.
    Stale,
    /// The first one of another incarnation, although the known one still sends adverts.
    OtherIncarnationBegins,
    /// A further one of that other incarnation.
    OtherIncarnation,
    /// Two incarnations send adverts at the same time: two hosts use one key.
    Duplicate,
}

impl Peers {
    /// Notes a node's record from gossip. Returns false if there are too many nodes.
    pub(crate) fn record(&mut self, record: MemberRecord, now: Instant) -> bool {
        let Some(peer) = self.entry(record.node, now) else { return false };
        peer.left_at = record.leaving.then(|| peer.left_at.unwrap_or(now));
        peer.note_recoveries(&record, now);
        let before = peer.record.replace(record.clone());
        if before.as_ref().is_none_or(|before| before.health != record.health) {
            peer.changed_at = now;
        }
        let gone = before.iter().flat_map(|old| &old.macs).filter(|mac| !record.macs.contains(mac));
        gone.for_each(|mac| self.keep_former_mac(*mac, record.node, now));
        true
    }

    /// Notes the role that the cluster document gives a node that has connected.
    pub(crate) fn connected(&mut self, node: NodeId, role: Role, now: Instant) {
        if let Some(peer) = self.entry(node, now) {
            peer.role = Some(role);
        }
    }

    /// Notes the level of a known node.
    pub(crate) fn set_level(&mut self, node: NodeId, level: Level) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.level = Some(level);
        }
    }

    /// Notes what the checks of a known node have found.
    pub(crate) fn set_findings(&mut self, node: NodeId, findings: Findings, now: Instant) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.findings = Some((Arc::new(findings), now));
        }
    }

    /// Notes the port tests of a known node.
    pub(crate) fn set_reach(&mut self, node: NodeId, reach: Reach, now: Instant) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.reach = Some((Arc::new(reach), now));
        }
    }

    /// Notes the ports of a known node. Returns true if that is news.
    pub(crate) fn set_ports(&mut self, node: NodeId, report: PortReport) -> bool {
        let Some(peer) = self.peers.get_mut(&node) else { return false };
        let is_news = report.is_sound() && peer.ports.as_deref() != Some(&report);
        if is_news {
            peer.ports = Some(Arc::new(report));
        }
        is_news
    }

    /// Notes what a known node could serve. Returns true if that concerns the VIPs.
    pub(crate) fn set_readiness(&mut self, node: NodeId, readiness: Readiness, now: Instant) -> bool {
        let Some(peer) = self.peers.get_mut(&node) else { return false };
        if !readiness.is_sound() {
            return false;
        }
        let answers = peer.readiness().map_or(&[][..], |(old, _)| &old.answers);
        let has_changed = peer.sent_macs() != readiness.macs || answers != readiness.answers;
        let mut gone = peer.sent_macs().to_vec();
        gone.retain(|mac| readiness.macs.binary_search(mac).is_err());
        peer.readiness = Some((Arc::new(readiness), now));
        for mac in gone {
            self.keep_former_mac(mac, node, now);
        }
        has_changed
    }

    /// The node's role, if possible by the cluster document. `None`: the node is not known.
    #[must_use]
    pub(crate) fn role(&self, node: NodeId) -> Option<Role> {
        let peer = self.peers.get(&node)?;
        peer.role.or(peer.record.as_ref().map(|record| record.role))
    }

    fn keep_former_mac(&mut self, mac: MacAddr, node: NodeId, now: Instant) {
        if self.former_macs.len() == MAX_FORMER_MACS {
            self.former_macs.pop_front();
        }
        self.former_macs.push_back((mac, node, now));
    }

    /// The node that had this hardware address until at most 10 s ago (C1).
    #[must_use]
    pub(crate) fn had(&self, mac: MacAddr, now: Instant) -> Option<NodeId> {
        let lately = |(old, _, at): &&(MacAddr, NodeId, Instant)| *old == mac && now.since(*at) < ANSWER_TTL;
        self.former_macs.iter().rfind(lately).map(|(_, node, _)| *node)
    }

    /// Processes a node's advert.
    pub(crate) fn advert(&mut self, from: NodeId, advert: &Advert, timers: &Timers, now: Instant) -> Receipt {
        let Some(peer) = self.entry(from, now) else { return Receipt::Stale };
        let mut receipt = if peer.alive(timers, now) { Receipt::Unchanged } else { Receipt::Returned };
        let mut first_at = now;
        if let Some(old) = &peer.last_advert {
            if old.incarnation == advert.incarnation {
                if old.seq >= advert.seq {
                    return Receipt::Stale;
                }
                first_at = old.first_at;
            } else if now.since(old.at) >= peer.suspect_after(timers) {
                first_at = peer.known_since(advert.incarnation, now).unwrap_or(now);
                (peer.other_incarnation, receipt) = (None, Receipt::Returned);
            } else {
                return peer.other_advert(advert, timers, now);
            }
        }
        let before = peer.last_advert.as_ref().filter(|old| is_same(&old.bids, &advert.bids));
        if receipt == Receipt::Unchanged && (before.is_none() || peer.relay.is_some()) {
            receipt = Receipt::BidsChanged(changed_bids(peer.bids(), &advert.bids));
        }
        let (bids, wants) = match before {
            Some(old) => (old.bids.clone(), old.wants),
            None => (advert.bids.clone(), advert.bids.iter().any(|bid| bid.want)),
        };
        let bids_seq =
            before.filter(|old| old.incarnation == advert.incarnation).map_or(advert.seq, |old| old.bids_seq);
        peer.last_advert =
            Some(LastAdvert { first_at, bids, bids_seq, wants, ..LastAdvert::new(advert, now) });
        peer.relay = None;
        receipt
    }

    /// Treats the known one of two hosts with the node's key as new, so that neither counts. See [`Peer::speaks`].
    pub(crate) fn doubt(&mut self, node: NodeId, now: Instant) {
        if let Some(last_advert) = self.peers.get_mut(&node).and_then(|peer| peer.last_advert.as_mut()) {
            last_advert.first_at = now;
        }
    }

    /// Processes a voter's message that it no longer receives adverts from some nodes. It only counts for nodes that
    /// rarely send adverts to this one: they have failed once a majority of the voters (`quorum`) has reported them.
    pub(crate) fn silent(&mut self, voter: NodeId, silent: &Silent, quorum: usize) {
        for (node, incarnation) in &silent.members {
            let idle = self
                .peers
                .get_mut(node)
                .filter(|peer| matches!(peer.expected, Expected::Idle | Expected::Spare));
            let last_advert = idle
                .and_then(|peer| peer.last_advert.as_mut())
                .filter(|last_advert| last_advert.incarnation == *incarnation);
            let Some(last_advert) = last_advert.filter(|last_advert| !last_advert.missed_by.contains(&voter))
            else {
                continue;
            };
            last_advert.missed_by.push(voter);
            last_advert.missed_by_majority = last_advert.missed_by.len() >= quorum;
        }
    }

    /// Forgets nodes that left or failed long ago, except those for which `keep` returns true. Returns the forgotten
    /// nodes.
    pub(crate) fn forget(&mut self, keep: impl Fn(NodeId) -> bool, now: Instant) -> Vec<NodeId> {
        let gone = |peer: &Peer| {
            let silent = now.since(peer.newest().map_or(peer.since, |advert| advert.at));
            silent >= FAILED_RETENTION || peer.left_at.is_some_and(|at| now.since(at) >= LEFT_RETENTION)
        };
        let old: Vec<NodeId> = self
            .peers
            .iter()
            .filter(|(node, peer)| !keep(**node) && gone(peer))
            .map(|(node, _)| *node)
            .collect();
        old.iter().for_each(|node| drop(self.peers.remove(node)));
        old
    }

    /// Forgets nodes that were removed from the cluster, but keeps their hardware addresses for a while.
    pub(crate) fn remove(&mut self, nodes: &[NodeId], now: Instant) {
        for node in nodes {
            let Some(peer) = self.peers.remove(node) else { continue };
            for mac in peer.record.iter().flat_map(|record| &record.macs).chain(peer.sent_macs()) {
                self.keep_former_mac(*mac, *node, now);
            }
        }
    }

    /// Notes how often messages of each node are expected.
    pub(crate) fn set_paces(&mut self, expected: impl Fn(NodeId) -> Expected, timers: &Timers, now: Instant) {
        for (node, peer) in &mut self.peers {
            let (was_alive, was_rare) = (peer.alive(timers, now), peer.rare_interval());
            peer.expected = expected(*node);
            // A node that is expected more often from now on has not failed because of that.
            if was_alive
                && peer.rare_interval() < was_rare
                && let Some(last_advert) = &mut peer.last_advert
                && peer.other_incarnation.is_none_or(|other| other.first_at < last_advert.at)
            {
                last_advert.renew(now);
            }
        }
    }

    /// Notes that a node has answered, which also shows that it is alive.
    pub(crate) fn answered(&mut self, from: NodeId, incarnation: Incarnation, now: Instant) {
        let last_advert = self.peers.get_mut(&from).and_then(|peer| peer.last_advert.as_mut());
        if let Some(last_advert) = last_advert.filter(|last_advert| last_advert.incarnation == incarnation) {
            last_advert.renew(now);
        }
    }

    /// Number of known nodes.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.peers.len()
    }

    /// The nodes that have become alive (true) or have failed (false) since the last call.
    pub(crate) fn transitions(&mut self, timers: &Timers, now: Instant) -> Vec<(NodeId, bool)> {
        let mut changes = Vec::new();
        for (node, peer) in &mut self.peers {
            let alive = peer.is_present(timers, now) && !peer.left();
            if std::mem::replace(&mut peer.was_alive, alive) != alive {
                peer.changed_at = now;
                if !peer.left() {
                    changes.push((*node, alive));
                }
            }
        }
        changes
    }

    /// The entry of a node, new if necessary. `None`: there are too many nodes.
    fn entry(&mut self, node: NodeId, now: Instant) -> Option<&mut Peer> {
        if self.peers.len() >= MAX_PEERS && !self.peers.contains_key(&node) {
            return None;
        }
        Some(self.peers.entry(node).or_insert_with(|| Peer { since: now, ..Peer::default() }))
    }

    /// All known nodes, by node ID.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &Peer)> {
        self.peers.iter().map(|(node, peer)| (*node, peer))
    }

    /// `None`: the node is not known.
    #[must_use]
    pub(crate) fn get(&self, node: NodeId) -> Option<&Peer> {
        self.peers.get(&node)
    }
}

/// The parts of a bid that decide about the ranking and the owner. The others only concern voters.
pub(crate) fn public_parts(bid: &Bid) -> impl PartialEq + use<> {
    (bid.vip, bid.priority, bid.ready, bid.holds, bid.pinned)
}

/// The VIPs whose bids differ between two lists in their [`public_parts`]. If VIPs were added or removed, this includes others too.
fn changed_bids(old: &[Bid], new: &[Bid]) -> Vec<VipId> {
    if !old.iter().map(|bid| bid.vip).eq(new.iter().map(|bid| bid.vip)) {
        return old.iter().chain(new).map(|bid| bid.vip).collect();
    }
    old.iter()
        .zip(new)
        .filter(|(old, new)| public_parts(old) != public_parts(new))
        .map(|(_, new)| new.vip)
        .collect()
}

impl Peer {
    /// Processes an advert of another incarnation, while the known one still sends adverts.
    fn other_advert(&mut self, advert: &Advert, timers: &Timers, now: Instant) -> Receipt {
        let incarnation = advert.incarnation;
        let expires = now + timers.silence().max(Duration::from_secs(advert.pause_s.into())) * 2;
        let Some(other) = self.other_incarnation.as_mut().filter(|other| now < other.expires) else {
            self.other_incarnation = Some(OtherIncarnation { incarnation, first_at: now, expires });
            return Receipt::OtherIncarnationBegins;
        };
        // If a third one replaced it, several copies would hide each other.
        if other.incarnation != incarnation {
            return Receipt::OtherIncarnation;
        }
        other.expires = expires;
        // If the node had only restarted, no adverts of its last incarnation would arrive this late.
        let late = other.first_at + self.suspect_after(timers);
        if self.last_advert_at() < Some(late) {
            return Receipt::OtherIncarnation;
        }
        self.cloned_at = Some(now);
        Receipt::Duplicate
    }

    /// When the last advert or answer was received. `None`: none yet.
    #[must_use]
    pub(crate) fn last_advert_at(&self) -> Option<Instant> {
        self.last_advert.as_ref().map(|h| h.at)
    }

    /// Its last report of its ports. `None`: there was none.
    pub(crate) fn ports(&self) -> Option<&PortReport> {
        self.ports.as_deref()
    }

    /// Whether it reads the messages of this level.
    pub(crate) fn has_level(&self, level: Level) -> bool {
        self.level.is_none_or(|own| own >= level)
    }

    /// Returns true if its adverts arrive, and no majority of the voters misses them.
    #[must_use]
    pub(crate) fn alive(&self, timers: &Timers, now: Instant) -> bool {
        let recent = |last_advert: &LastAdvert| {
            !last_advert.missed_by_majority && now.since(last_advert.at) < self.silent_after(timers)
        };
        self.last_advert.as_ref().is_some_and(recent)
    }

    /// Time without an advert after which the node has failed and is no longer a candidate.
    #[must_use]
    pub(crate) fn silent_after(&self, timers: &Timers) -> Duration {
        (timers.silent_after() + self.usual_interval(timers).saturating_sub(timers.advert))
            .max(self.rare_interval() * 3)
    }

    /// Time without an advert after which the node is suspect.
    #[must_use]
    pub(crate) fn suspect_after(&self, timers: &Timers) -> Duration {
        timers.suspect_after().max(self.usual_interval(timers) * 5 / 2).max(self.rare_interval() * 3 / 2)
    }

    fn usual_interval(&self, timers: &Timers) -> Duration {
        if self.expected == Expected::Fast { timers.advert } else { timers.steady_advert() }
    }

    /// The interval of its messages. Zero: they come several times in each lease.
    fn rare_interval(&self) -> Duration {
        match (self.expected, &self.last_advert) {
            (Expected::Idle, Some(last_advert)) => last_advert.idle_interval,
            (Expected::Spare, _) | (Expected::AsAdvertised, Some(LastAdvert { is_spare: true, .. })) => {
                SPARE_INTERVAL
            }
            _ => Duration::ZERO,
        }
    }

    /// The voter set that it acts by.
    #[must_use]
    pub(crate) fn voters(&self) -> VoterSetId {
        self.last_advert.as_ref().map(|h| h.voters).unwrap_or_default()
    }

    /// Returns true if its last advert says that its daemon is about to end.
    pub(crate) fn is_stopping(&self) -> bool {
        self.newest().is_some_and(|advert| advert.is_stopping)
    }

    /// Returns true if its last advert says that a check has failed.
    #[must_use]
    pub(crate) fn is_unhealthy(&self) -> bool {
        self.newest().is_some_and(|h| h.unhealthy)
    }

    /// What the checks of its present incarnation have last found, and when that arrived.
    pub(crate) fn findings(&self) -> Option<(&Findings, Instant)> {
        let (findings, at) = self.findings.as_ref()?;
        (self.incarnation() == Some(findings.incarnation)).then_some((findings, *at))
    }

    /// The last port tests of its present incarnation, and when they arrived.
    pub(crate) fn reach(&self) -> Option<(&Reach, Instant)> {
        let (reach, at) = self.reach.as_ref()?;
        (self.incarnation() == Some(reach.incarnation)).then_some((reach, *at))
    }

    /// What it could serve, and when that arrived.
    pub(crate) fn readiness(&self) -> Option<(&Readiness, Instant)> {
        self.readiness.as_ref().map(|(readiness, at)| (&**readiness, *at))
    }

    /// See [`Readiness::macs`]. Like those in the record, they stay valid when the node fails.
    fn sent_macs(&self) -> &[MacAddr] {
        self.readiness.as_ref().map_or(&[], |(readiness, _)| &readiness.macs)
    }

    /// Whether the node may answer for a VIP from this hardware address.
    pub(crate) fn has_mac(&self, mac: MacAddr) -> bool {
        self.record().is_some_and(|record| record.macs.contains(&mac))
            || self.sent_macs().binary_search(&mac).is_ok()
    }

    /// Time for which it remains in hold-down, by its last advert.
    #[must_use]
    pub(crate) fn held_down(&self, now: Instant) -> Duration {
        self.newest().map_or(Duration::ZERO, |h| h.held_down.saturating_sub(now.since(h.at)))
    }

    /// When the first advert of this incarnation was received. `None`: it is not known.
    #[must_use]
    pub(crate) fn known_since(&self, incarnation: Incarnation, now: Instant) -> Option<Instant> {
        let known = self.last_advert.as_ref().filter(|known| known.incarnation == incarnation);
        let other =
            self.other_incarnation.filter(|other| other.incarnation == incarnation && now < other.expires);
        known.map(|known| known.first_at).or(other.map(|other| other.first_at))
    }

    /// When the first advert of the incarnation that counts was received.
    pub(crate) fn started_at(&self) -> Option<Instant> {
        self.last_advert.as_ref().map(|known| known.first_at)
    }

    /// Time since the first advert of the incarnation that counts. Zero: there was none yet.
    #[must_use]
    pub(crate) fn known_for(&self, now: Instant) -> Duration {
        self.last_advert.as_ref().map_or(Duration::ZERO, |known| now.since(known.first_at))
    }

    /// Returns true if this incarnation counts as the node.
    ///
    /// If two hosts use the node's key, only the one counts that was known for a lease before the other one appeared.
    #[must_use]
    pub(crate) fn speaks(&self, incarnation: Incarnation, timers: &Timers, now: Instant) -> bool {
        let first_at =
            || self.known_since(incarnation, now).zip(self.other_incarnation.map(|other| other.first_at));
        self.cloned_at.is_none_or(|at| now.since(at) >= timers.copy_timeout())
            || first_at().is_some_and(|(first_at, other)| other.since(first_at) >= timers.silence())
    }

    /// The incarnation that counts for this node. `None`: no advert was received yet.
    #[must_use]
    pub(crate) fn incarnation(&self) -> Option<Incarnation> {
        self.last_advert.as_ref().map(|h| h.incarnation)
    }

    /// The incarnation and the number of its last advert. `None`: none was received yet.
    pub(crate) fn last_advert_id(&self) -> Option<(Incarnation, u64)> {
        self.last_advert.as_ref().map(|last| (last.incarnation, last.seq))
    }

    /// Returns true if it requests or owns a VIP, by its last advert.
    #[must_use]
    pub(crate) fn needs_any_vip(&self) -> bool {
        self.last_advert.as_ref().is_some_and(|h| h.wants)
    }

    /// The bids of its last advert, however old.
    #[must_use]
    pub(crate) fn bids(&self) -> &[Bid] {
        self.newest().map_or(&[], |last_advert| &last_advert.bids)
    }

    /// The bid for this VIP in its last advert, however old.
    #[must_use]
    pub(crate) fn bid(&self, vip: VipId) -> Option<&Bid> {
        let bids = self.bids();
        bids.binary_search_by_key(&vip, |bid| bid.vip).ok().map(|at| &bids[at])
    }

    /// The last record that the node published. `None`: there was none yet.
    #[must_use]
    pub(crate) fn record(&self) -> Option<&MemberRecord> {
        self.record.as_ref()
    }

    /// Compares its next record with the last one.
    fn note_recoveries(&mut self, next: &MemberRecord, now: Instant) {
        for check in self.record.iter().flat_map(|record| &record.checks) {
            if check.health == Health::Failed {
                self.recoveries.insert(check.name.clone(), now);
            }
        }

        let passes = |name: &str| next.checks.iter().any(|it| it.name == name && it.health != Health::Failed);
        self.recoveries.retain(|name, _| !next.standby && passes(name));
    }

    /// When each of its checks has last recovered outside standby.
    pub(crate) fn recoveries(&self) -> &BTreeMap<String, Instant> {
        &self.recoveries
    }

    /// When this node first learned of it.
    pub(crate) fn first_known_at(&self) -> Instant {
        self.since
    }

    /// When its state or its health last changed.
    #[must_use]
    pub(crate) fn changed_at(&self) -> Instant {
        self.changed_at
    }

    /// Returns true if it has left the cluster for good.
    #[must_use]
    pub(crate) fn left(&self) -> bool {
        self.left_at.is_some()
    }

    /// Returns true if two hosts have used its key within the last 10 s.
    #[must_use]
    pub(crate) fn cloned(&self, now: Instant) -> bool {
        self.cloned_at.is_some_and(|at| now.since(at) < Duration::from_secs(10))
    }

    /// The term in which it owns the VIP, by its last advert. `None`: it does not own the VIP, or has failed.
    #[must_use]
    pub(crate) fn holds(&self, vip: VipId, timers: &Timers, now: Instant) -> Option<Term> {
        self.bid(vip).filter(|_| self.is_present(timers, now))?.holds
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMERS: Timers = Timers { advert: Duration::from_millis(50), lease: Duration::from_millis(500) };
    const NODE: NodeId = NodeId([7; 16]);

    fn at(ms: u64) -> Instant {
        Instant::from_micros(ms * 1000)
    }

    fn advert(incarnation: u128, seq: u64) -> Advert {
        let incarnation = Incarnation(incarnation);
        Advert {
            incarnation,
            seq,
            voters: VoterSetId::default(),
            session: 0,
            resumes: None,
            held_down_ms: 0,
            unhealthy: false,
            pause_s: 1,
            bids: Arc::default(),
        }
    }

    #[test]
    fn replayed_adverts_are_dropped() {
        let mut peers = Peers::default();
        assert_eq!(peers.advert(NODE, &advert(1, 5), &TIMERS, at(0)), Receipt::Returned);
        assert_eq!(peers.advert(NODE, &advert(1, 5), &TIMERS, at(1)), Receipt::Stale);
        assert_eq!(peers.advert(NODE, &advert(1, 6), &TIMERS, at(2)), Receipt::Unchanged);
    }

    #[test]
    fn simultaneous_incarnations_are_copies_and_successive_ones_are_restarts() {
        let mut peers = Peers::default();
        let mut receive = |incarnation, ms| peers.advert(NODE, &advert(incarnation, ms), &TIMERS, at(ms));
        assert_eq!([receive(1, 1), receive(1, 50)], [Receipt::Returned, Receipt::Unchanged]);
        assert_eq!(
            [receive(2, 100), receive(2, 150), receive(2, 200)],
            [Receipt::OtherIncarnationBegins, Receipt::OtherIncarnation, Receipt::Returned]
        );
        assert_eq!(
            [receive(1, 201), receive(2, 250)],
            [Receipt::OtherIncarnationBegins, Receipt::Unchanged],
            "a late packet"
        );
        (300..=3000).step_by(50).for_each(|ms| assert_eq!(receive(2, ms), Receipt::Unchanged));
        assert_eq!(
            [receive(3, 3000), receive(2, 3050), receive(3, 3100), receive(4, 3110), receive(2, 3150)].last(),
            Some(&Receipt::Unchanged)
        );
        assert_eq!(
            [receive(3, 3160), receive(2, 3200)],
            [Receipt::Duplicate, Receipt::Unchanged],
            "the known one counts, and a second copy does not hide the first one"
        );
        assert!(peers.get(NODE).unwrap().cloned(at(3210)));
    }

    #[test]
    fn peer_fails_after_six_missed_adverts_and_returns_with_the_next() {
        let mut peers = Peers::default();
        peers.advert(NODE, &advert(1, 1), &TIMERS, at(0));
        assert!(peers.get(NODE).unwrap().alive(&TIMERS, at(299)));
        assert!(!peers.get(NODE).unwrap().alive(&TIMERS, at(300)));
        assert_eq!(peers.advert(NODE, &advert(1, 2), &TIMERS, at(400)), Receipt::Returned);
    }

    #[test]
    fn peer_with_rare_adverts_fails_when_a_majority_of_the_voters_misses_it() {
        let (alive, voter) =
            (|peers: &Peers| peers.get(NODE).unwrap().alive(&TIMERS, at(9000)), |n| NodeId([n; 16]));
        let mut peers = Peers::default();
        peers.advert(NODE, &Advert { pause_s: 10, ..advert(1, 1) }, &TIMERS, at(0));
        peers.set_paces(|_| Expected::Idle, &TIMERS, at(0));
        let missed = |incarnation| Silent { members: vec![(NODE, Incarnation(incarnation))] };
        peers.silent(voter(1), &missed(1), 2);
        peers.silent(voter(1), &missed(1), 2);
        peers.silent(voter(2), &missed(9), 2);
        assert!(alive(&peers), "reported by one voter, and by one that means another incarnation");
        peers.silent(voter(3), &missed(1), 2);
        assert!(!alive(&peers));
        assert_eq!(peers.advert(NODE, &advert(1, 2), &TIMERS, at(9000)), Receipt::Returned);
        assert!(alive(&peers));
    }

    #[test]
    fn number_of_peers_is_limited_and_failed_ones_are_forgotten() {
        let mut peers = Peers::default();
        for node in 0..=MAX_PEERS {
            peers.advert(NodeId([u8::try_from(node).unwrap(); 16]), &advert(1, 1), &TIMERS, at(0));
        }
        assert_eq!(peers.iter().count(), MAX_PEERS);
        peers.forget(|_| false, at(0) + FAILED_RETENTION);
        assert_eq!(peers.iter().count(), 0);
    }
}
