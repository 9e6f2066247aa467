//! The report of a run.

use super::checker::{self, Answers, Gain, Overlap};
use super::journal::{self, LogLine};
use super::wire::probe_interval;
use super::{Options, RunRecord, StartedRound};
use crate::client::Request;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

/// Maximum number of overlaps that are shown in detail.
const MAX_SHOWN_OVERLAPS: usize = 5;
/// Log lines and address changes this long before and after an overlap are shown as well.
const LOG_MARGIN: Duration = Duration::from_secs(1);
/// If a majority of the voters is in contact, the VIP has an owner again within this time, even on a busy machine.
const MAX_UNOWNED: Duration = Duration::from_secs(5);
/// Number of log lines that are shown for each daemon.
const MAX_LOG_LINES: usize = 15;

/// Results of all rounds with one kind of fault.
#[derive(Debug, Default)]
struct Row {
    rounds: usize,
    lost: usize,
    /// Longest time in which no host answered ARP requests although one could have.
    unowned: Duration,
    /// Longest time in which the client got no answer although a host could have given one.
    gap: Duration,
}

pub struct Report {
    options: Options,
    rows: BTreeMap<&'static str, Row>,
    duration: Duration,
    overlaps: Vec<Overlap>,
    requests: usize,
    lost: usize,
    /// How often the VIP moved to another host, and how often a host took it over.
    changes: usize,
    number_of_takeovers: usize,
    /// Longest time in which the whole machine stood still.
    standstill: Duration,
    pub failures: Vec<String>,
}

impl Report {
    pub fn of(options: &Options, run: &RunRecord) -> Report {
        let RunRecord { sightings, requests, gained, .. } = run;
        let standstills = checker::standstills(&run.questions);
        let overlaps = Answers { sightings, requests, gained }.overlaps();
        let servable = checker::without_standstills(&run.servable, &standstills);
        let takeovers = journal::takeovers(&run.log_lines);
        let terms = checker::terms_that_did_not_rise(&takeovers, &run.exits);
        let mut failures: Vec<String> = run.error.clone().into_iter().collect();
        failures
            .extend(overlaps.iter().take(MAX_SHOWN_OVERLAPS).map(|overlap| run.describe_overlap(overlap)));
        failures.extend(terms.iter().map(|(earlier, later)| {
            format!("{}: lb{} took over with term {}", run.time(later.at), later.host, later.term)
                + &format!(", but lb{} had term {} at {}", earlier.host, earlier.term, run.time(earlier.at))
                + &run.log_lines_around(later.at, later.at)
        }));
        failures.extend(run.times_without_owner(&servable));
        if run.lost_frames > 0 {
            failures.push(format!("{} frames were lost, so the observation is incomplete", run.lost_frames));
        }
        if !failures.is_empty() {
            // Often only the end of the output is shown.
            let causes: Vec<&str> = failures.iter().filter_map(|text| text.lines().next()).collect();
            let summary = format!("{} has failed:\n{}", options.text(), causes.join("\n"));
            failures.extend((1..=options.nodes).map(|host| run.last_log_lines(host)));
            failures.push(summary);
        }
        Report {
            options: options.clone(),
            rows: run.rows(&servable),
            duration: run.ended - run.began,
            overlaps,
            requests: requests.len(),
            lost: requests.iter().filter(|request| request.answer.is_err()).count(),
            changes: takeovers.windows(2).filter(|pair| pair[0].host != pair[1].host).count(),
            number_of_takeovers: takeovers.len(),
            standstill: standstills.iter().map(|(from, to)| *to - *from).max().unwrap_or_default(),
            failures,
        }
    }

    fn time_with_two_owners(&self) -> Duration {
        self.overlaps.iter().map(|overlap| overlap.to - overlap.from).sum()
    }

    /// Appends the results to the lab's file of measurements.
    pub fn record(&self) {
        let Options { seconds, seed, nodes, quiet, .. } = &self.options;
        let rows = self.rows.iter().map(|(name, row)| {
            let row = json!({
                "rounds": row.rounds, "lost": row.lost, "unowned_ms": ms(row.unowned), "gap_ms": ms(row.gap),
            });
            ((*name).to_owned(), row)
        });
        let line = json!({
            "case": "nemesis", "seed": seed, "seconds": seconds, "nodes": nodes, "lasted_ms": ms(self.duration),
            "quiet": quiet.map(|quiet| format!("{quiet:?}")),
            "two_owners": self.overlaps.len(), "two_owners_ms": ms(self.time_with_two_owners()),
            "asked": self.requests, "lost": self.lost, "changes": self.changes, "taken": self.number_of_takeovers,
            "standstill_ms": ms(self.standstill),
            "kinds": rows.collect::<serde_json::Map<String, Value>>(),
        });
        crate::lab::note_line(&line);
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<22} | rounds | requests lost | longest unowned | longest gap", "fault")?;
        for (name, row) in &self.rows {
            let Row { rounds, lost, unowned, gap } = row;
            let (unowned, gap) = (ms(*unowned), ms(*gap));
            writeln!(f, "{name:<22} | {rounds:>6} | {lost:>13} | {unowned:>12} ms | {gap:>8} ms")?;
        }
        let (times, span) = (self.overlaps.len(), ms(self.time_with_two_owners()));
        writeln!(f, "two owners: {times} times, {span} ms in total")?;
        let per_hour = self.changes as f64 * 3600.0 / self.duration.as_secs_f64();
        let duration = self.duration.as_secs();
        writeln!(
            f,
            "changes of the owner: {} in {duration} s ({per_hour:.1} per hour); takeovers: {}",
            self.changes, self.number_of_takeovers
        )?;
        writeln!(f, "requests lost: {} of {}", self.lost, self.requests)?;
        if !self.standstill.is_zero() {
            writeln!(
                f,
                "this machine stood still for up to {} ms; such times are left out above",
                ms(self.standstill)
            )?;
        }
        write!(f, "{}", self.options.text())
    }
}

impl RunRecord {
    fn rows(&self, servable: &[(Instant, bool)]) -> BTreeMap<&'static str, Row> {
        let mut rows: BTreeMap<&'static str, Row> = BTreeMap::new();
        // The time before the first round counts as "no fault".
        let row_at = |at: Instant| {
            let round = self.rounds.partition_point(|round| round.at <= at).checked_sub(1);
            round.map_or("no fault", |round| self.rounds[round].name())
        };
        for round in &self.rounds {
            rows.entry(round.name()).or_default().rounds += 1;
        }
        for request in self.requests.iter().filter(|request| request.answer.is_err()) {
            rows.entry(row_at(request.sent)).or_default().lost += 1;
        }
        for span in checker::unanswered(&self.questions, &self.sightings) {
            let row = rows.entry(row_at(span.0)).or_default();
            row.unowned = row.unowned.max(checker::longest_servable(span, servable));
        }
        let mut answered: Vec<Instant> =
            self.requests.iter().filter(|a| a.answer.is_ok()).map(|a| a.done).collect();
        answered.sort_unstable();
        // There is always a short time between two answers, and the last answer came shortly before the fault.
        let gaps = checker::times_between_answers(&answered, self.ended).into_iter();
        for span in gaps.filter(|span| span.1.saturating_duration_since(span.0) > probe_interval() * 2) {
            let row = rows.entry(row_at(span.0 + probe_interval() * 2)).or_default();
            row.gap = row.gap.max(checker::longest_servable(span, servable));
        }
        rows
    }

    fn time(&self, at: Instant) -> String {
        format!("{:.4} s", at.saturating_duration_since(self.began).as_secs_f64())
    }

    /// Describes an overlap: the answers at that time, address changes, and log lines.
    fn describe_overlap(&self, overlap: &Overlap) -> String {
        let hosts: Vec<String> = overlap.hosts.iter().map(|host| format!("lb{host}")).collect();
        let mut text = format!(
            "two owners from {} to {}: {}",
            self.time(overlap.from),
            self.time(overlap.to),
            hosts.join(" and ")
        );
        let (from, to) = (overlap.from - probe_interval() * 2, overlap.from + probe_interval() * 2);
        let during = |at: Instant| from <= at && at <= to;
        for sighting in self.sightings.iter().filter(|sighting| during(sighting.at)) {
            let question =
                sighting.question.map_or("announcement".into(), |question| format!("question {question}"));
            text += &format!(
                "\n    {}  lb{} answers for the VIP ({question})",
                self.time(sighting.at),
                sighting.host
            );
        }
        for Request { sent, done, answer } in
            self.requests.iter().filter(|request| during(request.sent) || during(request.done))
        {
            text += &format!("\n    {} to {}  HTTP request: {answer:?}", self.time(*sent), self.time(*done));
        }
        for Gain { at, host, .. } in
            self.gained.iter().filter(|gain| (from - LOG_MARGIN..to + LOG_MARGIN).contains(&gain.at))
        {
            text += &format!("\n    {}  lb{host} gets the VIP's address", self.time(*at));
        }
        text + &self.log_lines_around(from, to)
    }

    fn times_without_owner(&self, servable: &[(Instant, bool)]) -> Vec<String> {
        let spans = checker::unanswered(&self.questions, &self.sightings).into_iter();
        let long = spans.filter(|span| checker::longest_servable(*span, servable) > MAX_UNOWNED);
        let describe = |(from, to)| {
            let what = format!("no owner from {} to {}", self.time(from), self.time(to));
            what + &self.log_lines_around(from, to)
        };
        long.map(describe).collect()
    }

    /// Returns the daemons' log lines from around this time.
    fn log_lines_around(&self, from: Instant, to: Instant) -> String {
        let around = from - LOG_MARGIN..to + LOG_MARGIN;
        let log_lines = self.log_lines.iter().filter(|line| around.contains(&line.at));
        log_lines
            .map(|line| format!("\n    {}  lb{} logged: {}", self.time(line.at), line.host, line.text))
            .collect()
    }

    fn last_log_lines(&self, host: usize) -> String {
        let own: Vec<&LogLine> = self.log_lines.iter().filter(|line| line.host == host).collect();
        let last = own.iter().skip(own.len().saturating_sub(MAX_LOG_LINES));
        let text: Vec<String> =
            last.map(|line| format!("    {}  {}", self.time(line.at), line.text)).collect();
        format!("last log lines of lb{host}:\n{}", text.join("\n"))
    }
}

impl StartedRound {
    fn name(&self) -> &'static str {
        match self.kinds.as_slice() {
            [kind] => kind.name(),
            _ => "two faults",
        }
    }
}

fn ms(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
