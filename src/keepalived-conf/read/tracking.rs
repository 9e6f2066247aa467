//! Reads what instances can track (`vrrp_script`, `vrrp_track_process`, `track_file`), and the `track_…` blocks that do so.

use super::{all_comments, name};
use crate::finding::{At, Findings, Kind};
use crate::grammar::{FILE, Level, PROCESS_LEVEL, SCRIPT, check_block, report_untranslated};
use crate::model::{Command, Model, Track, TrackKind, Tracker, Watch};
use crate::tree::Statement;
use crate::value::{self, invalid, number, parse_number, seconds, text, words};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

/// Reads a `vrrp_script`, `vrrp_track_process` or `track_file`.
pub(crate) fn tracker(model: &mut Model, statement: &Statement, findings: &mut Findings) {
    let Some(name) = name(statement, findings) else { return };
    let kind = statement.key.as_str();
    let mut tracker = Tracker {
        at: statement.at.clone(),
        comments: all_comments(statement),
        name: name.to_owned(),
        weight: None,
        reverse: false,
        fork_delay: Duration::ZERO,
        terminate_delay: Duration::ZERO,
        watch: empty(kind),
    };
    for inner in statement.inner() {
        check_block(inner, false, findings);
        keyword(&mut tracker, inner, findings);
    }
    let (missing, key) = match &tracker.watch {
        Watch::Script { command, .. } => (command.words.is_empty(), "script"),
        Watch::Process { words, .. } => (words.is_empty(), "process"),
        Watch::File { path } => (path.is_empty(), "file"),
    };
    if missing {
        let remedy = "write one, or remove the block; keepalived ignores it too";
        return invalid(findings, statement, format!("{kind} {name} has no {key}"), remedy);
    }
    let same = |other: &Tracker| other.name == name && kind_of(&other.watch) == track_kind(kind);
    if model.trackers.iter().any(same) {
        let what = format!("there is already a {kind} {name}");
        let remedy = "choose another name; keepalived ignores this one, without a message";
        return findings.add(Kind::Missing, &statement.at, what, remedy);
    }
    model.trackers.push(tracker);
}

fn given_twice(s: &Statement, findings: &mut Findings) {
    invalid(findings, s, format!("{} is given twice", s.key), "remove one; keepalived uses the first one");
}

fn empty(kind: &str) -> Watch {
    match kind {
        "vrrp_script" => Watch::Script {
            command: Command { at: At::default(), words: Vec::new(), user: None },
            tcp: None,
            interval: Duration::from_secs(1),
            timeout: None,
            rise: 1,
            fall: 1,
            init_fail: false,
        },
        "vrrp_track_process" => {
            Watch::Process { words: Vec::new(), full_command: false, quorum: 1, quorum_max: None }
        }
        _ => Watch::File { path: String::new() },
    }
}

fn track_kind(key: &str) -> TrackKind {
    match key {
        "vrrp_script" | "track_script" => TrackKind::Script,
        "vrrp_track_process" | "track_process" => TrackKind::Process,
        "track_interface" => TrackKind::Interface,
        _ => TrackKind::File,
    }
}

fn kind_of(watch: &Watch) -> TrackKind {
    match watch {
        Watch::Script { .. } => TrackKind::Script,
        Watch::Process { .. } => TrackKind::Process,
        Watch::File { .. } => TrackKind::File,
    }
}

fn keyword(tracker: &mut Tracker, s: &Statement, findings: &mut Findings) {
    if s.key == "weight" {
        let max = match tracker.watch {
            Watch::Script { .. } => 253,
            Watch::Process { .. } => 254,
            Watch::File { .. } => i64::from(i32::MAX),
        };
        tracker.weight = number(findings, s, -max..=max).and_then(|weight| i32::try_from(weight).ok());
        tracker.reverse = s.arg(1) == Some("reverse");
        if let Some(word) = s.arg(1).filter(|word| !matches!(*word, "reverse" | "noreverse")) {
            invalid(findings, s, format!("unknown word {word}"), "write weight N, or weight N reverse");
        }
        return;
    }
    match &mut tracker.watch {
        Watch::Script { command, tcp, interval, timeout, rise, fall, init_fail } => match s.key.as_str() {
            "script" => {
                *tcp = tcp_address(s, findings);
                let user = command.user.take();
                if let Some(own) = script(s, findings) {
                    *command = own;
                }
                command.user = user;
            }
            "interval" => *interval = time(s, findings).unwrap_or(*interval),
            "timeout" => *timeout = time(s, findings),
            "rise" => *rise = count(s, 1..=i64::from(i32::MAX), findings).unwrap_or(*rise),
            "fall" => *fall = count(s, 1..=i64::from(i32::MAX), findings).unwrap_or(*fall),
            "user" => command.user = text(findings, s).and_then(|_| value::user(&s.args)),
            "init_fail" => *init_fail = true,
            _ => report_untranslated(&SCRIPT, s, findings),
        },
        Watch::Process { words, full_command, quorum, quorum_max } => match s.key.as_str() {
            "process" if !words.is_empty() => given_twice(s, findings),
            "process" => {
                *words = s.args.iter().map(|word| word.text.clone()).collect();
                *full_command |= words.len() > 1;
            }
            "quorum" => *quorum = count(s, 1..=65535, findings).unwrap_or(*quorum),
            "quorum_max" => *quorum_max = count(s, 0..=65535, findings),
            "full_command" => *full_command = true,
            "param_match" => {
                let what = "param_match has no equivalent: all arguments must be equal";
                findings.add(Kind::Missing, &s.at, what, "write all arguments, or only the program");
            }
            "delay" | "fork_delay" | "terminate_delay" => {
                let Some(delay) = seconds(findings, s, 0.0..=3600.0) else { return };
                if s.key != "terminate_delay" {
                    tracker.fork_delay = delay;
                }
                if s.key != "fork_delay" {
                    tracker.terminate_delay = delay;
                }
            }
            _ => report_untranslated(&PROCESS_LEVEL, s, findings),
        },
        Watch::File { path } => match s.key.as_str() {
            "file" if !path.is_empty() => given_twice(s, findings),
            "file" => *path = text(findings, s).unwrap_or_default().to_owned(),
            "init_file" => {
                let what = "init_file has no equivalent: a missing file is treated as 0";
                findings.add(Kind::Differs, &s.at, what, "create the file in the program that writes it");
            }
            _ => report_untranslated(&FILE, s, findings),
        },
    }
}

/// A time in seconds. keepalived 2.2 uses the default instead of a time with a fraction. Later versions accept it, and so
/// does haclusterd, with a finding.
fn time(s: &Statement, findings: &mut Findings) -> Option<Duration> {
    let value = seconds(findings, s, 0.000_001..=4294.0)?;
    if s.arg(0).is_some_and(|word| word.contains('.')) {
        let what = format!("{} {} has a fraction, which keepalived 2.2 rejects", s.key, value.as_secs_f64());
        invalid(findings, s, what, "haclusterd uses it");
    }
    Some(value)
}

fn count(s: &Statement, range: std::ops::RangeInclusive<i64>, findings: &mut Findings) -> Option<u32> {
    number(findings, s, range).and_then(|n| u32::try_from(n).ok())
}

/// The command of a `vrrp_script`. `script "</PATH"` checks whether the file can be read.
fn script(s: &Statement, findings: &mut Findings) -> Option<Command> {
    let line = text(findings, s)?;
    if let Some(path) = line.strip_prefix('<') {
        let words = ["/usr/bin/test", "-r", path.trim()].map(str::to_owned).to_vec();
        return Some(Command { at: s.at.clone(), words, user: None });
    }
    let words = words(findings, s)?;
    if s.args.len() > 1 {
        let what = format!("script {line}: the words after it are ignored, as in keepalived");
        findings.add(Kind::Differs, &s.at, what, "put the whole command in one pair of quotes");
    }
    Some(Command { at: s.at.clone(), words, user: None })
}

/// The address in `script "</dev/tcp/HOST/PORT"`, as bash understands it. `None`: the script is something else.
fn tcp_address(s: &Statement, findings: &mut Findings) -> Option<SocketAddr> {
    let (host, port) = s.arg(0)?.strip_prefix('<')?.trim().strip_prefix("/dev/tcp/")?.split_once('/')?;
    let host = if host == "localhost" { "127.0.0.1" } else { host };
    let socket = SocketAddr::new(host.parse().ok()?, port.parse().ok().filter(|port| *port > 0)?);
    let what = format!("keepalived reads a file /dev/tcp/{host}/{port}, so this script always fails there");
    findings.add(Kind::Differs, &s.at, what, "haclusterd connects to that port instead");
    Some(socket)
}

/// Reads the lines of a `track_…` block into `tracks`. `known` is everything that can be tracked by name.
pub(crate) fn read_tracks(
    tracks: &mut Vec<Track>,
    known: &[Tracker],
    statement: &Statement,
    findings: &mut Findings,
) {
    if !check_block(statement, true, findings) {
        return;
    }
    let kind = track_kind(&statement.key);
    for line in statement.inner() {
        let is_known =
            known.iter().any(|tracker| tracker.name == line.key && kind_of(&tracker.watch) == kind);
        if kind != TrackKind::Interface && !is_known {
            let what = format!("{} {} is not defined above", statement.key, line.key);
            let remedy = "define it before the instance, or remove the line; keepalived ignores it too";
            invalid(findings, line, what, remedy);
            continue;
        }
        if tracks.iter().any(|track| track.kind == kind && track.name == line.key) {
            let what = format!("{} is tracked twice", line.key);
            invalid(findings, line, what, "remove one; keepalived uses the first one");
            continue;
        }
        if let Some(word) = line.arg(0).filter(|word| *word != "weight") {
            let what = format!("unknown word {word}, so {} is not tracked", line.key);
            let remedy =
                "write one name per line: NAME [weight N [reverse]]; keepalived ignores the line too";
            invalid(findings, line, what, remedy);
            continue;
        }
        let (weight, reverse) = weight(line, kind, findings);
        tracks.push(Track { at: line.at.clone(), kind, name: line.key.clone(), weight, reverse });
    }
}

/// Checks a `track_bfd` block, which is not translated. `known`: the names of all `bfd_instance` above it.
pub(crate) fn track_bfd(known: &[String], level: &Level, statement: &Statement, findings: &mut Findings) {
    let mut seen = BTreeSet::new();
    for line in statement.inner() {
        if !known.contains(&line.key) {
            let what = format!("no bfd_instance {} is defined above", line.key);
            invalid(findings, line, what, "keepalived ignores the line too");
        }
        if !seen.insert(&line.key) {
            invalid(findings, line, format!("{} is tracked twice", line.key), "remove one");
        }
        weight(line, TrackKind::Interface, findings);
    }
    report_untranslated(level, statement, findings);
}

/// Reads `weight N [reverse|noreverse]`.
fn weight(line: &Statement, kind: TrackKind, findings: &mut Findings) -> (Option<i32>, bool) {
    let mut words = line.args.iter().map(|word| word.text.as_str());
    let (mut weight, mut reverse) = (None, false);
    while let Some(word) = words.next() {
        match word {
            "weight" => {
                let max = if matches!(kind, TrackKind::Script | TrackKind::Interface) { 253 } else { 254 };
                let value = words.next().and_then(parse_number);
                weight = value.filter(|n| n.abs() <= max).and_then(|n| i32::try_from(n).ok());
                if weight.is_none() {
                    let what = format!("{}: expected a weight from -{max} to {max}", line.key);
                    invalid(findings, line, what, "correct or remove it");
                }
            }
            "reverse" => reverse = true,
            "noreverse" | "no_reverse" => reverse = false,
            _ => {
                let remedy = "write one name per line: NAME [weight N [reverse]]";
                invalid(findings, line, format!("unknown word {word}"), remedy);
            }
        }
    }
    (weight, reverse)
}
