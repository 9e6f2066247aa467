//! Finds forwarded connections that hang, because the network drops their packets between two nodes. A forwarded packet has
//! the client's address as its source, which a hypervisor may take for a forgery.
//!
//! The only evidence is a client that keeps repeating itself. Silence proves nothing. As soon as one connection works, the way
//! to its node is open, and a client that repeats itself has a problem of its own. A single connection may have one too, so it
//! gets more time.

use super::forwarder::{MAX_FORWARDED, Source};
use super::tap::Tap;
use crate::io::sys::segment::Numbers;
use haclusterd_proto::cluster::Connection;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const READ_INTERVAL: Duration = Duration::from_millis(50);
/// A connection hangs after so many repetitions that span this time. Linux gets there 3.3 s after its first attempt.
const MIN_REPETITIONS: u32 = 3;
const HANG_TIME: Duration = Duration::from_millis(2500);
/// The only connection to a node that hangs is reset this long after its first repetition.
const SINGLE_HANG_TIME: Duration = Duration::from_secs(10);
/// A node reports every second. After a longer gap, it has paused, and that explains the repetitions so far.
const MAX_REPORT_GAP: Duration = Duration::from_millis(1500);
/// A connection works if it advances for this long without a repetition. Unconfirmed data is repeated sooner.
const WORK_TIME: Duration = Duration::from_secs(1);

/// Watches the connections of those nodes whose way is not known to be open.
pub(super) struct Hangs {
    /// With the time of the next read. `None`: nothing is watched.
    tap: Option<(Tap, Instant)>,
    /// The addresses that the tap may not have yet.
    new_addrs: BTreeSet<IpAddr>,
    watched: BTreeMap<Source, Path>,
    working: BTreeSet<Source>,
    /// Number of connections that have hung since one has worked.
    count: Arc<AtomicU64>,
}

impl Hangs {
    pub(crate) fn new(count: Arc<AtomicU64>) -> Hangs {
        Hangs {
            tap: None,
            new_addrs: BTreeSet::new(),
            watched: BTreeMap::new(),
            working: BTreeSet::new(),
            count,
        }
    }

    /// Notes a report of the node, after which this host forwards these connections too.
    pub(crate) fn watch(&mut self, source: Source, connections: &[Connection], now: Instant) {
        if let Some(path) = self.watched.get_mut(&source) {
            path.note_report(now);
        }
        if connections.is_empty() || self.working.contains(&source) {
            return;
        }

        self.watched.entry(source).or_insert_with(|| Path::new(now));
        self.new_addrs.extend(connections.iter().map(|connection| connection.server.ip()));
    }

    /// Begins to receive the packets of all that is watched. The kernel compiles a new filter for that.
    pub(crate) fn update_tap(&mut self) -> io::Result<()> {
        let addrs = std::mem::take(&mut self.new_addrs);
        if addrs.is_empty() {
            return Ok(());
        }

        let (tap, _) = match &mut self.tap {
            Some(open) => open,
            closed => closed.insert((Tap::open()?, Instant::now())),
        };
        tap.add(addrs.into_iter())
    }

    /// Notes that this host no longer forwards packets there.
    pub(crate) fn forget(&mut self, source: Source) {
        self.watched.remove(&source);
        self.working.remove(&source);
    }

    /// When [`Hangs::find`] has work.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.tap.as_ref().map(|(_, read_at)| *read_at)
    }

    /// Returns the connections that have begun to hang. `source_of`: where a connection is forwarded.
    pub(crate) fn find(
        &mut self,
        source_of: impl Fn(&Connection) -> Option<Source>,
        now: Instant,
    ) -> Vec<Connection> {
        self.tap.take_if(|_| self.watched.is_empty());
        let Some((tap, read_at)) = self.tap.as_mut().filter(|(_, read_at)| *read_at <= now) else {
            return Vec::new();
        };
        *read_at = now + READ_INTERVAL;

        for (connection, numbers) in tap.read() {
            let Some(source) = source_of(&connection) else { continue };
            let Some(path) = self.watched.get_mut(&source) else { continue };
            if path.note(connection, numbers, now) == Some(Verdict::Works) {
                self.watched.remove(&source);
                self.working.insert(source);
                self.count.store(0, Ordering::Relaxed);
            }
        }

        let mut hanging = Vec::new();
        for path in self.watched.values_mut() {
            hanging.extend(path.take_hanging(|connection| source_of(connection).is_some(), now));
        }
        if let Some(first) = hanging.first()
            && self.count.fetch_add(hanging.len() as u64, Ordering::Relaxed) == 0
        {
            tracing::warn!(
                "{}: connections that the previous owner drains hang, and are reset; see `haclusterd doctor`",
                first.server.ip()
            );
        }
        hanging
    }
}

/// The connections that are forwarded to one node.
struct Path {
    courses: BTreeMap<Connection, Course>,
    /// Those that hang, but are not reset yet.
    suspects: BTreeSet<Connection>,
    /// A connection was reset because it hung.
    has_hung: bool,
    reported_at: Instant,
}

impl Path {
    fn new(now: Instant) -> Path {
        Path { courses: BTreeMap::new(), suspects: BTreeSet::new(), has_hung: false, reported_at: now }
    }

    fn note_report(&mut self, now: Instant) {
        if now - std::mem::replace(&mut self.reported_at, now) > MAX_REPORT_GAP {
            self.courses.clear();
            self.suspects.clear();
        }
    }

    fn note(&mut self, connection: Connection, packet: Numbers, now: Instant) -> Option<Verdict> {
        if self.courses.len() >= MAX_FORWARDED {
            return None;
        }

        let course = self.courses.entry(connection).or_default();
        let verdict = course.note(packet, now);
        if verdict == Some(Verdict::Hangs) {
            self.suspects.insert(connection);
        } else if course.repetitions.is_none() {
            self.suspects.remove(&connection);
        }
        verdict
    }

    /// Returns the connections that must be reset now.
    fn take_hanging(
        &mut self,
        is_forwarded: impl Fn(&Connection) -> bool,
        now: Instant,
    ) -> BTreeSet<Connection> {
        self.suspects.retain(is_forwarded);
        let Some(first) = self.suspects.first() else { return BTreeSet::new() };

        let since =
            self.courses.get(first).and_then(|course| course.repetitions).map_or(now, |(since, _)| since);
        let is_certain = self.has_hung || self.suspects.len() > 1 || now - since >= SINGLE_HANG_TIME;
        if !is_certain || now - self.reported_at > MAX_REPORT_GAP {
            return BTreeSet::new();
        }

        self.has_hung = true;
        for connection in &self.suspects {
            self.courses.remove(connection);
        }
        std::mem::take(&mut self.suspects)
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Works,
    Hangs,
}

/// What a client has sent on one connection.
#[derive(Default)]
struct Course {
    /// The highest sequence and acknowledgment numbers.
    highest: Option<[u32; 2]>,
    /// The first advance of each since the last repetition. An advance of one is no answer to that of the other.
    advances_since: [Option<Instant>; 2],
    /// The first repetition since the last advance, and their number.
    repetitions: Option<(Instant, u32)>,
}

impl Course {
    fn note(&mut self, packet: Numbers, now: Instant) -> Option<Verdict> {
        // Keep-alives and window probes have one byte at most, and answers to them have no SACK.
        let has_data = packet.length > 1;
        let numbers = [packet.sent, packet.acknowledged];
        let Some(highest) = &mut self.highest else {
            self.highest = Some(numbers);
            self.advances_since = [has_data.then_some(now), None];
            return None;
        };

        let is_later = |at: usize| numbers[at].wrapping_sub(highest[at]).cast_signed() > 0;
        let advances = [has_data && is_later(0), is_later(1)];
        *highest = [0, 1].map(|at| if is_later(at) { numbers[at] } else { highest[at] });

        if advances.contains(&true) {
            self.repetitions = None;
            let works = (0..2)
                .any(|at| advances[at] && now - *self.advances_since[at].get_or_insert(now) >= WORK_TIME);
            return works.then_some(Verdict::Works);
        }
        if !has_data && !packet.has_sack {
            return None;
        }

        self.advances_since = [None; 2];
        let (since, count) = self.repetitions.get_or_insert((now, 0));
        *count += 1;
        (*count >= MIN_REPETITIONS && now - *since >= HANG_TIME).then_some(Verdict::Hangs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// When Linux sends a packet that is never confirmed, in milliseconds.
    const ATTEMPTS: [u64; 7] = [0, 200, 410, 820, 1650, 3300, 6600];
    const REQUEST: Numbers = Numbers { sent: u32::MAX, acknowledged: 7, length: 30, has_sack: false };

    /// The first verdict, and its time.
    fn verdict(packets: impl IntoIterator<Item = (u64, Numbers)>) -> Option<(u64, Verdict)> {
        let began = Instant::now();
        let mut course = Course::default();
        packets
            .into_iter()
            .find_map(|(ms, packet)| Some((ms, course.note(packet, began + Duration::from_millis(ms))?)))
    }

    #[test]
    fn repeated_request_or_download_hangs() {
        for packet in [REQUEST, Numbers { length: 0, has_sack: true, ..REQUEST }] {
            assert_eq!(verdict(ATTEMPTS.map(|ms| (ms, packet))), Some((3300, Verdict::Hangs)));
        }
    }

    /// When each connection is reset, in milliseconds. All have one address. `starts`: when each sends a request that is never
    /// confirmed. `pause`: when their node sends no reports.
    fn resets(starts: &[u64], attempts: &[u64], pause: std::ops::Range<u64>) -> Vec<u64> {
        let began = Instant::now();
        let (mut path, mut resets) = (Path::new(began), Vec::new());
        for ms in (0..20_000).step_by(10) {
            let now = began + Duration::from_millis(ms);
            if (ms % 1000 == 0 && !pause.contains(&ms)) || ms == pause.end {
                path.note_report(now);
            }

            for (port, start) in (1..).zip(starts) {
                let (client, server) = (([10, 0, 0, 9], port).into(), ([10, 0, 0, 100], 80).into());
                if attempts.iter().any(|attempt| start + attempt == ms) {
                    path.note(Connection { client, server, balanced: None }, REQUEST, now);
                }
            }
            resets.extend(path.take_hanging(|_| true, now).iter().map(|_| ms));
        }
        resets
    }

    #[test]
    fn single_connection_gets_10_s_but_several_do_not() {
        assert_eq!(resets(&[0], &ATTEMPTS, 0..0), [10_200]);
        assert_eq!(resets(&[0, 0], &ATTEMPTS, 0..0), [3300, 3300]);
        assert_eq!(resets(&[0, 1000, 9000], &ATTEMPTS, 0..0), [4300, 4300, 12_300]);
    }

    #[test]
    fn repetitions_while_the_node_has_paused_prove_nothing() {
        assert_eq!(resets(&[1100, 1100], &ATTEMPTS[..6], 1100..3100), [0; 0]);
    }

    #[test]
    fn request_long_after_the_last_answer_is_no_proof() {
        let answer = [6, 7]
            .map(|acknowledged| (0, Numbers { sent: u32::MAX - 30, acknowledged, length: 0, ..REQUEST }));
        let request = ATTEMPTS.map(|ms| (2000 + ms, REQUEST));
        assert_eq!(verdict(answer.into_iter().chain(request)), Some((5300, Verdict::Hangs)));
    }

    #[test]
    fn keep_alives_and_window_probes_prove_nothing() {
        for length in [0, 1] {
            assert_eq!(verdict(ATTEMPTS.map(|ms| (ms, Numbers { length, ..REQUEST }))), None);
        }
    }

    #[test]
    fn connection_works_again_after_a_short_fault() {
        let fault = ATTEMPTS[..5].iter().map(|ms| (*ms, REQUEST));
        let later = [(4000, 29), (4500, 59), (5000, 89)].map(|(ms, sent)| (ms, Numbers { sent, ..REQUEST }));
        assert_eq!(verdict(fault.chain(later)), Some((5000, Verdict::Works)));
    }
}
