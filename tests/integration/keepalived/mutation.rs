//! Adds random mistakes to the fixtures, and compares what haclusterd reports with what the installed keepalived reports.
//!
//! `MUTATIONS=n` sets the number of files. `MUTATION_SEED=k` checks only the file with this seed, and prints it.

use super::corpus::{Case, cases, crashed};
use super::verdict::{complaints, is_rejected, node, read_file, rejections};
use super::{oracle, values};
use haclusterd::config::keepalived::{Mode, Read, to_toml};
use std::fs;
use std::path::Path;
use std::sync::Mutex;

/// Default number of files.
const MUTATIONS: u64 = 200;
const THREADS: usize = 6;
/// Fixtures about which the two disagree even without a mutation (see corpus.rs).
const EXCLUDED: [&str; 3] = [
    "232-namespace-missing-hides-the-rest.conf",
    "174-include-under-condition-reads-twice.conf",
    "226-no-vips-wanted-newer-keyword.conf",
];
/// Messages of keepalived after which the two cannot be compared: keepalived then skips the rest of an instance or script, prints memory
/// that it has already freed, or does not replace a definition after one with several lines.
const INCOMPARABLE: [&str; 7] = [
    "Unknown keyword '$",
    "not found/accessible",
    "\u{fffd}",
    "doesn't exist",
    "Error setting global script uid/gid",
    "Unable to set uid/gid",
    "Unable to set default user",
];

/// Random numbers (xorshift64*) that a seed determines.
struct Dice(u64);

impl Dice {
    fn new(seed: u64) -> Dice {
        Dice(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    /// A number from 0 to `sides` - 1.
    fn roll(&mut self, sides: usize) -> usize {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        usize::try_from((self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) % sides as u64).unwrap()
    }
}

const NUMBERS: [&str; 10] = ["0", "-1", "1", "2", "254", "255", "256", "65536", "1.5", "99999999999"];
const MARKS: [&str; 8] = ["{", "}", "\"", "'", "#", "!", " ", "\\"];

/// Changes one line of the text. `words` are words that it may get.
fn mutate(text: &str, words: &[String], dice: &mut Dice) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let at = dice.roll(lines.len());
    match dice.roll(8) {
        0 => drop(lines.remove(at)),
        1 => lines.insert(at, lines[at].clone()),
        2 => {
            let other = dice.roll(lines.len());
            lines.swap(at, other);
        }
        3 => lines[at] = change_word(&lines[at], dice, |_| String::new()),
        4 => lines[at] = change_word(&lines[at], dice, |_| NUMBERS[at % NUMBERS.len()].to_owned()),
        5 => {
            let word = words[dice.roll(words.len())].clone();
            lines[at] = change_word(&lines[at], dice, |_| word.clone());
        }
        6 => lines[at] = change_word(&lines[at], dice, |word| format!("{word} {word}")),
        _ => {
            let mark = MARKS[dice.roll(MARKS.len())];
            let ends: Vec<usize> =
                lines[at].char_indices().map(|(end, _)| end).chain([lines[at].len()]).collect();
            lines[at].insert_str(ends[dice.roll(ends.len())], mark);
        }
    }
    lines.join("\n") + "\n"
}

/// Changes one random word of the line.
fn change_word(line: &str, dice: &mut Dice, change: impl Fn(&str) -> String) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let not_empty: Vec<usize> = (0..words.len()).filter(|at| !words[*at].is_empty()).collect();
    if not_empty.is_empty() {
        return line.to_owned();
    }
    let chosen = not_empty[dice.roll(not_empty.len())];
    let changed = words
        .iter()
        .enumerate()
        .map(|(at, word)| if at == chosen { change(word) } else { (*word).to_owned() });
    changed.collect::<Vec<_>>().join(" ")
}

/// Copies the files that the fixtures include.
fn copy_includes(dir: &Path) {
    fs::create_dir(dir.join("parts")).unwrap();
    let parts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/keepalived/parts");
    let copy = std::process::Command::new("cp").arg("-rT").arg(parts).arg(dir.join("parts")).status();
    assert!(copy.unwrap().success());
}

/// Whether keepalived only complains about lines of which haclusterd reports that it does not use them, or about lines in such
/// blocks.
fn only_about_unused_lines(read: &Read, text: &str, messages: &str) -> bool {
    let line = |message: &str| message.split_once("Line ")?.1.split(')').next()?.parse::<usize>().ok();
    let is_reported = |line: usize| read.findings.all.iter().any(|finding| finding.at.line == line);
    // A top-level block begins where a line is not indented.
    let block = |line: usize| {
        let before = text.lines().take(line).enumerate();
        let heads = before.filter(|(_, text)| text.starts_with(|c: char| c.is_ascii_alphabetic()));
        heads.last().map_or(0, |(at, _)| at + 1)
    };
    let is_unused = |line: usize| is_reported(line) || is_reported(block(line));
    rejections(messages).all(|message| line(message).is_some_and(is_unused))
}

/// Describes the difference between haclusterd and keepalived. `None`: there is none, or they cannot be compared.
fn difference(case: &Case, text: &str, dir: &Path) -> Option<String> {
    let file = dir.join("keepalived.conf");
    fs::write(&file, text).unwrap();
    let mut read = read_file(&file, &case.options);
    let _ = to_toml(&mut read, Mode::Vrrp, &node());
    let complaints = complaints(&read);
    let (exit, messages) = oracle::check(&file, &case.options).filter(|(exit, _)| !crashed(*exit))?;
    if INCOMPARABLE.iter().any(|part| messages.contains(part)) {
        return None;
    }
    let is_rejected = is_rejected(exit, &messages);
    if complaints.is_empty() && is_rejected && only_about_unused_lines(&read, text, &messages) {
        return None;
    }
    // Known differences: unlike keepalived, haclusterd complains of a list without {, and of a condition after a }.
    let is_documented = |complaint: &String| {
        (read.findings.is_fatal() && complaint.contains(" has no block"))
            || complaint.contains("unknown keyword @")
    };
    if complaints.is_empty() == is_rejected && !complaints.iter().any(is_documented) {
        let messages = messages.replace(&*dir.to_string_lossy(), "");
        return Some(format!("keepalived exits with {exit}: {messages}\n    haclusterd: {complaints:?}"));
    }
    // This starts keepalived, which takes ten times as long as the check. `make fuzz NAME=mutations` does it.
    let compares_values = !is_rejected && std::env::var_os("MUTATIONS").is_some() && case.options.is_empty();
    compares_values.then(|| values::difference(&file)).flatten()
}

#[test]
fn haclusterd_and_keepalived_reject_the_same_mutations() {
    crate::netns::isolated(&[], || {
        oracle::create_interfaces();
        let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
        let only_seed = number("MUTATION_SEED");
        let seeds = only_seed.map_or(0..number("MUTATIONS").unwrap_or(MUTATIONS), |seed| seed..seed + 1);
        let is_excluded = |case: &Case| EXCLUDED.iter().any(|name| case.file.ends_with(name));
        let is_usable = |case: &Case| !crashed(case.exit) && !is_excluded(case);
        let cases: Vec<Case> = cases().into_iter().filter(is_usable).collect();
        let texts: Vec<String> = cases
            .iter()
            .map(|case| String::from_utf8_lossy(&fs::read(&case.file).unwrap()).into_owned())
            .collect();
        let words: Vec<String> =
            texts.iter().flat_map(|text| text.split_whitespace()).map(str::to_owned).collect();
        let check = |seed: u64, dir: &Path| {
            let mut dice = Dice::new(seed);
            let chosen = dice.roll(cases.len());
            let mut text = texts[chosen].clone();
            for _ in 0..=dice.roll(2) {
                text = mutate(&text, &words, &mut dice);
            }
            if only_seed.is_some() {
                println!("{text}");
            }
            let difference = difference(&cases[chosen], &text, dir)?;
            let name = cases[chosen].file.file_stem().unwrap().display();
            Some(format!("seed {seed}, {name}: {difference}"))
        };
        let seeds = Mutex::new(seeds);
        // keepalived mostly waits.
        let wrong: Vec<String> = std::thread::scope(|scope| {
            let run = || {
                let dir = tempfile::tempdir().unwrap();
                copy_includes(dir.path());
                let next = || seeds.lock().unwrap().next();
                std::iter::from_fn(next).filter_map(|seed| check(seed, dir.path())).collect::<Vec<_>>()
            };
            let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(run)).collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
    });
}
