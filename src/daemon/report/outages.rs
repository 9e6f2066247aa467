//! Notes in the history when a VIP is down and when it is served again, and makes the lines for the log.
//!
//! An outage is a time of at least 3 s in which a VIP is not served. It is logged as an error, so `journalctl -u haclusterd -p err` shows it.
//!
//! A node that is cut off notes `UNKNOWN`. That entry disappears when the node is back, if the others have served the VIP meanwhile.
//! An outage is not listed if no daemon was running to see it.

use crate::io::api::history::{History, MIN_OUTAGE_MS, Note};
use haclusterd_proto::control::{MemberState, Snapshot, Vip};
use haclusterd_proto::history::Outage;
use haclusterd_proto::problem::{Code, Problem};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time for which a VIP must be served before its outage is closed. Meanwhile, the other nodes' history arrives.
const SERVED_MS: u64 = 2000;
/// Time for which this node must be cut off before it reports that.
const CUT_OFF_MS: u64 = 5000;
/// Time that a VIP has to be served for the first time. Hosts and their services do not start all at once.
const START_MS: u64 = 30_000;
/// The most that remains of that time once the VIP has an owner, or several nodes run without a majority.
const SERVICE_START_MS: u64 = 10_000;

/// A line for the log and the events.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Line {
    Error(String),
    Info(String),
}

/// The present time in milliseconds.
#[derive(Clone, Copy)]
pub(super) struct Now {
    pub uptime_ms: u64,
    pub unix_ms: u64,
}

/// What a snapshot has changed.
#[derive(Default)]
pub(super) struct News {
    pub lines: Vec<Line>,
    pub notes: Vec<Note>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Served,
    CutOff,
    Down,
}

/// What this node has seen of one VIP.
struct Track {
    verdict: Verdict,
    /// The uptime at which the verdict began.
    since_ms: u64,
    /// Before this uptime, the VIP may still be starting.
    quiet_until_ms: u64,
    /// The worst verdict that was logged since the VIP was last served, and the clock time at which it began.
    logged: Option<(Verdict, u64)>,
}

impl Track {
    fn new(since_ms: u64) -> Track {
        Track { verdict: Verdict::CutOff, since_ms, quiet_until_ms: since_ms + START_MS, logged: None }
    }

    /// Returns the clock time at which the verdict began, once it has lasted long enough to count.
    fn observe(&mut self, verdict: Verdict, now: Now) -> Option<u64> {
        if verdict != self.verdict {
            self.verdict = verdict;
            self.since_ms = now.uptime_ms;
        }
        if verdict == Verdict::Served {
            self.quiet_until_ms = 0;
        }

        let delay = match verdict {
            Verdict::Served => SERVED_MS,
            Verdict::CutOff => CUT_OFF_MS,
            Verdict::Down => MIN_OUTAGE_MS,
        };
        let age = now.uptime_ms - self.since_ms;
        (age >= delay && now.uptime_ms >= self.quiet_until_ms).then(|| now.unix_ms.saturating_sub(age))
    }

    /// The error for the present verdict, unless the log has it. `cause`: the problem that has the remedy.
    fn error(
        &mut self,
        vip: &Vip,
        problem: &Problem,
        cause: Option<&Problem>,
        began_ms: u64,
    ) -> Option<Line> {
        if self.logged.is_some_and(|(logged, _)| logged >= self.verdict) {
            return None;
        }

        self.logged = Some((self.verdict, began_ms));
        let what = match self.verdict {
            Verdict::CutOff => "this node is cut off, and does not know whether the VIP is served",
            _ => "down",
        };
        let remedy =
            cause.and_then(|cause| cause.fix.as_ref()).map(|fix| format!("; {fix}")).unwrap_or_default();
        Some(Line::Error(format!("{}: {what}: {}{remedy}", vip.name, problem.text)))
    }
}

/// Follows the summary's verdict on each VIP.
pub(super) struct OutageWatch(BTreeMap<String, Track>);

impl OutageWatch {
    /// Goes on with the outages that lasted when the daemon ended. Their errors are already in the log.
    pub(crate) fn resume(history: &History) -> OutageWatch {
        let mut tracks = BTreeMap::new();
        for Note { outage, .. } in history.open_notes().into_values().flatten() {
            let verdict = if outage.cut_off { Verdict::CutOff } else { Verdict::Down };
            tracks.insert(outage.vip, Track { logged: Some((verdict, outage.unix_ms)), ..Track::new(0) });
        }
        OutageWatch(tracks)
    }

    /// Whether the end of an outage has yet to be logged.
    pub(crate) fn is_busy(&self) -> bool {
        self.0.values().any(|track| track.logged.is_some())
    }

    /// Adds the outages that have begun or ended to the history.
    pub(crate) fn step(&mut self, snapshot: &Snapshot, history: &History, now: Now) -> News {
        let summary = snapshot.summary();
        let vips = if summary.is_of_removed_node() { &[] } else { &snapshot.vips[..] };
        let no_majority = summary.problems.iter().find(|problem| problem.is(Code::NoMajority));
        let mut open_notes = history.open_notes();
        let mut earlier = std::mem::take(&mut self.0);
        let mut news = News::default();
        let mut served_again = Vec::new();

        for vip in vips {
            let track = earlier.remove(&vip.name).unwrap_or_else(|| Track::new(now.uptime_ms));
            let track = self.0.entry(vip.name.clone()).or_insert(track);
            let mut open = open_notes.remove(&vip.name).unwrap_or_default();
            let problem = summary.problem_of(&vip.name);
            let verdict = match problem {
                None => Verdict::Served,
                Some(_) if summary.cut_off && vip.owner.is_none() => Verdict::CutOff,
                Some(_) => Verdict::Down,
            };
            if vip.owner.is_some() || (no_majority.is_some() && snapshot.cluster.members_alive > 1) {
                track.quiet_until_ms = track.quiet_until_ms.min(now.uptime_ms + SERVICE_START_MS);
            }
            let Some(began_ms) = track.observe(verdict, now) else { continue };

            let Some(problem) = problem else {
                // Another node may see a fault that this one cannot see.
                open.retain(|note| note.outage.unix_ms < began_ms || !is_kept_by_peer(note, snapshot));
                if let Some((_, since)) = track.logged.take() {
                    served_again.push((vip, since));
                }
                news.notes.extend(open.into_iter().map(|note| closed(note, began_ms)));
                continue;
            };

            if verdict == Verdict::Down {
                let doubts = open.extract_if(.., |note| note.outage.cut_off);
                news.notes.extend(doubts.map(|note| closed(note, began_ms)));
            }
            let error = track.error(vip, problem, no_majority, began_ms);
            // If another node has closed the note too soon, a further one begins now.
            if open.is_empty() && (error.is_some() || verdict == Verdict::Down) {
                let outage = Outage {
                    unix_ms: if error.is_some() { began_ms } else { now.unix_ms },
                    vip: vip.name.clone(),
                    down_ms: None,
                    cause: problem.text.clone(),
                    unowned: vip.owner.is_none(),
                    cut_off: verdict == Verdict::CutOff,
                    noted_by: snapshot.node.clone(),
                };
                news.notes.push(Note { id: now.unix_ms, outage: outage.bounded() });
            }
            news.lines.extend(error);
        }

        // The remaining notes are of VIPs that were removed.
        for note in open_notes.into_values().flatten() {
            let is_gone = earlier.get(&note.outage.vip).is_some_and(|it| it.quiet_until_ms == 0)
                || now.uptime_ms >= START_MS;
            if is_gone && !is_kept_by_peer(&note, snapshot) {
                news.notes.push(closed(note, now.unix_ms));
            }
        }

        history.add_notes(news.notes.clone());
        if !served_again.is_empty() {
            let outages = history.outages();
            news.lines
                .extend(served_again.into_iter().map(|(vip, since)| all_clear(vip, since, &outages, now)));
        }
        news
    }
}

/// Whether the note is of another node that is alive, and so will close it.
fn is_kept_by_peer(note: &Note, snapshot: &Snapshot) -> bool {
    let node = &note.outage.noted_by;
    snapshot.members.iter().any(|it| it.name == *node && !it.is_self && it.state == MemberState::Alive)
}

fn closed(mut note: Note, end_ms: u64) -> Note {
    note.outage.down_ms = Some(end_ms.saturating_sub(note.outage.unix_ms));
    note
}

/// The line that follows the error about the time from `since_ms` on.
fn all_clear(vip: &Vip, since_ms: u64, outages: &[Outage], now: Now) -> Line {
    let name = &vip.name;
    let owner = vip.owner.as_deref().unwrap_or("another host");
    let Some(outage) = outages.iter().rfind(|it| it.vip == *name && !it.cut_off && it.end_ms() >= since_ms)
    else {
        return Line::Info(format!(
            "{name}: served by {owner}; no outage is known for the time without contact"
        ));
    };

    let length_ms = outage.down_ms.unwrap_or(now.unix_ms.saturating_sub(outage.unix_ms));
    let length = humantime::format_duration(Duration::from_secs(length_ms / 1000));
    Line::Info(format!("{name}: served again by {owner}, after an outage of {length}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(uptime_ms: u64) -> Now {
        Now { uptime_ms, unix_ms: 1_000_000 + uptime_ms }
    }

    #[test]
    fn failovers_do_not_add_up_to_an_outage() {
        let mut track = Track::new(0);
        for start in [1000, 5000] {
            track.observe(Verdict::Served, at(start - 400));
            assert_eq!(track.observe(Verdict::Down, at(start)), None);
            assert_eq!(track.observe(Verdict::Down, at(start + 2900)), None);
        }
        assert_eq!(track.observe(Verdict::Down, at(8000)), Some(1_005_000));
    }

    #[test]
    fn vip_that_is_never_served_counts_after_the_time_to_start() {
        let mut track = Track::new(0);
        assert_eq!(track.observe(Verdict::Down, at(0)), None);
        assert_eq!(track.observe(Verdict::Down, at(29_000)), None);
        assert_eq!(track.observe(Verdict::Down, at(30_000)), Some(1_000_000));
    }
}
