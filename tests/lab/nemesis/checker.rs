//! Evaluates the records of a run: two owners at the same time, terms that did not rise, and times without an owner.

use super::wire::{Sighting, probe_interval};
use crate::client::Request;
use std::time::{Duration, Instant};

/// Two answers within this time are simultaneous: an address cannot move from one host to another so quickly.
const SAME_MOMENT: Duration = Duration::from_micros(100);
/// On a busy machine, the monitor of a host may record a new address this late without noticing it.
const MAX_MONITOR_DELAY: Duration = Duration::from_millis(250);
/// If the prober sleeps longer than this, the whole machine stood still, and the daemons too.
const MIN_STANDSTILL: Duration = Duration::from_millis(200);
/// A daemon may be this late between a decision and its log line.
const MAX_LOG_DELAY: Duration = Duration::from_millis(100);

/// The time in which two hosts certainly had the VIP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlap {
    pub from: Instant,
    pub to: Instant,
    pub hosts: Vec<usize>,
}

/// A takeover of the VIP, as logged by a daemon.
#[derive(Debug, Clone, Copy)]
pub struct Takeover {
    pub at: Instant,
    pub host: usize,
    pub term: u64,
}

/// A host got the VIP's address.
#[derive(Debug, Clone, Copy)]
pub struct Gain {
    /// When its monitor recorded that.
    pub at: Instant,
    /// How long the monitor stood still before.
    pub delay: Duration,
    pub host: usize,
}

/// Which hosts answered ARP, echo and HTTP requests, and when each host got the address. All lists are in order of
/// time.
#[derive(Debug)]
pub struct Answers<'a> {
    pub sightings: &'a [Sighting],
    pub requests: &'a [Request],
    pub gained: &'a [Gain],
}

impl Answers<'_> {
    /// Returns the times with two owners. If A answers after B, then A got the address in between, or both had it at
    /// the same time.
    pub fn overlaps(&self) -> Vec<Overlap> {
        let last_of_other_host = self.last_of_other_host();
        let mut found = Vec::new();
        for (at, sighting) in self.sightings.iter().enumerate() {
            let before = at.checked_sub(1).map(|last| self.sightings[last]);
            // All hosts receive a question at the same time.
            let simultaneous = before.filter(|other| {
                let same = sighting.question.is_some() && other.question == sighting.question;
                same && other.host != sighting.host && sighting.at - other.at < SAME_MOMENT
            });
            found.extend(simultaneous.map(|other| overlap(other, sighting.host, sighting.at)));
            found.extend(self.overlap_without_takeover(
                &last_of_other_host,
                sighting.host,
                sighting.at,
                sighting.at,
            ));
        }
        for request in self.requests {
            let host = request.answer.as_ref().ok().and_then(|name| name.strip_prefix("lb"));
            let host = host.and_then(|number| number.parse().ok());
            found.extend(host.and_then(|host| {
                self.overlap_without_takeover(&last_of_other_host, host, request.sent, request.done)
            }));
        }
        merged(found)
    }

    /// For each sighting, the index of the last earlier one of another host.
    fn last_of_other_host(&self) -> Vec<Option<usize>> {
        let mut last_of_other_host: Vec<Option<usize>> = vec![None; self.sightings.len()];
        for at in 1..self.sightings.len() {
            let same = self.sightings[at].host == self.sightings[at - 1].host;
            last_of_other_host[at] = if same { last_of_other_host[at - 1] } else { Some(at - 1) };
        }
        last_of_other_host
    }

    /// The host answered between `from` and `to`. Returns an overlap if it did not get the address after another host
    /// had the VIP: then both had it at that time.
    fn overlap_without_takeover(
        &self,
        last_of_other_host: &[Option<usize>],
        host: usize,
        from: Instant,
        to: Instant,
    ) -> Option<Overlap> {
        let last = self.sightings.partition_point(|sighting| sighting.at < from).checked_sub(1)?;
        let same = self.sightings[last].host == host;
        let other = self.sightings[if same { last_of_other_host[last]? } else { last }];
        let first = self.gained.partition_point(|gain| gain.at < other.at);
        let gain = self.gained[first..].iter().find(|gain| gain.host == host);
        let explained = gain.is_some_and(|gain| gain.at < to + gain.delay + MAX_MONITOR_DELAY);
        (!explained).then(|| overlap(other, host, other.at))
    }
}

fn overlap(other: Sighting, host: usize, to: Instant) -> Overlap {
    let mut hosts = vec![other.host, host];
    hosts.sort_unstable();
    Overlap { from: other.at, to, hosts }
}

fn merged(mut found: Vec<Overlap>) -> Vec<Overlap> {
    found.sort_by_key(|overlap| overlap.from);
    let mut all: Vec<Overlap> = Vec::new();
    for next in found {
        match all.last_mut().filter(|last| next.from <= last.to + probe_interval() * 4) {
            Some(last) => {
                last.to = last.to.max(next.to);
                last.hosts.extend(next.hosts);
                last.hosts.sort_unstable();
                last.hosts.dedup();
            }
            None => all.push(next),
        }
    }
    all
}

/// Returns pairs of takeovers whose terms did not rise. Voters keep terms in memory, so a pair only counts if no daemon
/// has exited in between (`exits`).
pub fn terms_that_did_not_rise(takeovers: &[Takeover], exits: &[Instant]) -> Vec<(Takeover, Takeover)> {
    let mut wrong = Vec::new();
    for (at, later) in takeovers.iter().enumerate() {
        let exit = exits.iter().rev().find(|end| **end <= later.at).copied();
        let remembered = |earlier: &&Takeover| exit.is_none_or(|end| earlier.at > end + MAX_LOG_DELAY);
        for earlier in takeovers[..at].iter().rev().take_while(remembered) {
            let fell = later.term < earlier.term && later.at - earlier.at > MAX_LOG_DELAY;
            if later.host != earlier.host && (fell || later.term == earlier.term) {
                wrong.push((*earlier, *later));
            }
        }
    }
    wrong
}

/// Returns the times between two answers. `answers`: the moments with an answer, in order.
pub fn times_between_answers(answers: &[Instant], end: Instant) -> Vec<(Instant, Instant)> {
    let nexts = answers.iter().skip(1).copied().chain([end]);
    answers.iter().copied().zip(nexts).collect()
}

/// Returns the times from the first question without an answer to the next one with an answer.
pub fn unanswered(questions: &[Instant], sightings: &[Sighting]) -> Vec<(Instant, Instant)> {
    let mut answered = vec![false; questions.len()];
    sightings.iter().filter_map(|sighting| sighting.question).for_each(|question| answered[question] = true);
    let mut spans = Vec::new();
    let mut since = None;
    for (question, answered) in questions.iter().zip(answered) {
        match (answered, since) {
            (false, None) => since = Some(*question),
            (true, Some(from)) => {
                spans.push((from, *question));
                since = None;
            }
            _ => {}
        }
    }
    spans.extend(since.zip(questions.last().copied()));
    spans
}

/// Returns the times in which the whole machine stood still.
pub fn standstills(questions: &[Instant]) -> Vec<(Instant, Instant)> {
    let pairs = questions.windows(2).map(|pair| (pair[0], pair[1]));
    pairs.filter(|(from, to)| *to - *from > MIN_STANDSTILL).collect()
}

/// Returns `servable` without the times in which the machine stood still.
pub fn without_standstills(
    servable: &[(Instant, bool)],
    standstills: &[(Instant, Instant)],
) -> Vec<(Instant, bool)> {
    let mut all = servable.to_vec();
    for (from, to) in standstills {
        let then = servable.iter().rev().find(|(at, _)| at <= to).is_some_and(|(_, servable)| *servable);
        all.retain(|(at, _)| at < from || at > to);
        all.extend([(*from, false), (*to, then)]);
    }
    all.sort_by_key(|(at, _)| *at);
    all
}

/// Returns the longest part of `span` in which a host could have answered. `servable`: from each moment on, whether one
/// could.
pub fn longest_servable(span: (Instant, Instant), servable: &[(Instant, bool)]) -> Duration {
    let ends = servable.iter().skip(1).map(|(at, _)| *at).chain([span.1]);
    let parts = servable.iter().zip(ends).filter(|((_, servable), _)| *servable);
    let clipped = parts.map(|((from, _), to)| to.min(span.1).saturating_duration_since(span.0.max(*from)));
    clipped.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// `sightings`: (millisecond, host). `gained`: when each host got the address.
    fn overlaps(
        sightings: &[(u64, usize)],
        gained: &[(u64, usize)],
        requests: &[(u64, u64, usize)],
    ) -> Vec<(u64, u64)> {
        let begin = Instant::now();
        let sightings: Vec<Sighting> = sightings
            .iter()
            .map(|&(at, host)| Sighting { at: begin + ms(at), host, question: None })
            .collect();
        let gained: Vec<_> =
            gained.iter().map(|&(at, host)| Gain { at: begin + ms(at), delay: ms(0), host }).collect();
        let requests: Vec<Request> = requests
            .iter()
            .map(|&(sent, done, host)| Request {
                sent: begin + ms(sent),
                done: begin + ms(done),
                answer: Ok(format!("lb{host}")),
            })
            .collect();
        let since = |at: Instant| u64::try_from((at - begin).as_millis()).unwrap();
        let found = Answers { sightings: &sightings, requests: &requests, gained: &gained }.overlaps();
        found.iter().map(|overlap| (since(overlap.from), since(overlap.to))).collect()
    }

    #[test]
    fn moves_are_no_overlap() {
        let sightings = [(0, 1), (5, 1), (10, 2), (15, 2), (20, 1), (25, 1)];
        assert_eq!(overlaps(&sightings, &[(0, 1), (9, 2), (18, 1)], &[]), []);
    }

    #[test]
    fn answer_without_a_takeover_is_an_overlap() {
        let sightings = [(0, 1), (5, 1), (10, 2), (15, 2), (20, 1), (25, 2)];
        assert_eq!(overlaps(&sightings, &[(0, 1), (9, 2)], &[]), [(15, 20)]);
    }

    #[test]
    fn late_record_of_a_takeover_only_counts_if_the_monitor_stood_still() {
        let begin = Instant::now();
        let sightings =
            [(0, 1), (10, 2)].map(|(at, host)| Sighting { at: begin + ms(at), host, question: None });
        let count = |delay| {
            let gained = [Gain { at: begin + ms(400), delay: ms(delay), host: 2 }];
            Answers { sightings: &sightings, requests: &[], gained: &gained }.overlaps().len()
        };
        assert_eq!((count(0), count(300)), (1, 0));
    }

    #[test]
    fn alternating_answers_are_one_overlap() {
        let turns: Vec<(u64, usize)> =
            (0..100).map(|n| (n * 5, 1 + usize::from(n >= 20 && n % 2 == 1))).collect();
        assert_eq!(overlaps(&turns, &[(0, 1), (102, 2)], &[]), [(105, 490)]);
    }

    #[test]
    fn http_answer_of_the_old_owner_after_the_new_one_is_an_overlap() {
        let sightings = [(0, 1), (10, 2), (15, 2)];
        let gained = [(0, 1), (9, 2)];
        assert_eq!(overlaps(&sightings, &gained, &[(8, 12, 1), (13, 14, 2)]), []);
        assert_eq!(overlaps(&sightings, &gained, &[(16, 18, 1)]), [(15, 15)]);
    }

    #[test]
    fn two_answers_to_one_question_are_an_overlap() {
        let begin = Instant::now();
        let answer =
            |after: u64, host| Sighting { at: begin + Duration::from_micros(after), host, question: Some(0) };
        let gained = [1, 2].map(|host| Gain { at: begin, delay: ms(0), host });
        let count = |later| {
            let sightings = [answer(0, 1), answer(later, 2)];
            Answers { sightings: &sightings, requests: &[], gained: &gained }.overlaps().len()
        };
        assert_eq!((count(30), count(3000)), (1, 0));
    }

    #[test]
    fn terms_must_rise_unless_a_daemon_has_exited() {
        let begin = Instant::now();
        let take = |at, host, term| Takeover { at: begin + ms(at), host, term };
        let wrong = |takeovers: &[Takeover], exits: &[u64]| {
            let exits: Vec<Instant> = exits.iter().map(|at| begin + ms(*at)).collect();
            terms_that_did_not_rise(takeovers, &exits).len()
        };
        assert_eq!(wrong(&[take(0, 1, 4), take(1000, 2, 5), take(2000, 1, 6)], &[]), 0);
        assert_eq!(wrong(&[take(0, 1, 4), take(1000, 2, 4)], &[]), 1);
        assert_eq!(wrong(&[take(0, 1, 4), take(1000, 2, 3)], &[]), 1);
        assert_eq!(wrong(&[take(0, 1, 4), take(1000, 2, 3)], &[500]), 0);
        assert_eq!(wrong(&[take(0, 1, 4), take(1000, 1, 4)], &[]), 0, "the same owner may keep its term");
        assert_eq!(wrong(&[take(0, 1, 5), take(20, 2, 4)], &[]), 0, "log lines may be a little late");
    }

    #[test]
    fn only_time_in_which_a_host_could_have_answered_counts() {
        let begin = Instant::now();
        let at = |after| begin + ms(after);
        let servable = [(at(0), true), (at(100), false), (at(300), true)];
        assert_eq!(longest_servable((at(50), at(450)), &servable), ms(150));
        assert_eq!(longest_servable((at(120), at(280)), &servable), ms(0));
        assert_eq!(longest_servable((at(20), at(110)), &servable), ms(80));
    }

    #[test]
    fn standstills_do_not_count() {
        let begin = Instant::now();
        let at = |after| begin + ms(after);
        let questions = [at(0), at(5), at(1005), at(1010)];
        let still = standstills(&questions);
        assert_eq!(still, [(at(5), at(1005))]);
        let servable = [(at(0), true), (at(400), false), (at(900), true)];
        assert_eq!(without_standstills(&servable, &still), [(at(0), true), (at(5), false), (at(1005), true)]);
    }

    #[test]
    fn time_without_an_answer_ends_with_the_next_answer() {
        let begin = Instant::now();
        let questions: Vec<Instant> = (0..6).map(|n| begin + ms(n * 5)).collect();
        let sightings = [0, 3, 4].map(|n| Sighting { at: questions[n], host: 1, question: Some(n) });
        let spans = unanswered(&questions, &sightings);
        assert_eq!(spans, [(questions[1], questions[3]), (questions[5], questions[5])]);
    }
}
