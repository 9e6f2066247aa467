//! `haclusterd replay` with the journals of earlier releases, and with those that other builds could write.

use serde_json::Value;
use std::io::Write;
use std::process::{Command, Stdio};

const OF_7D0CA8E: &str = include_str!("../released/7d0ca8e/journal.jsonl");
const OF_A03B87D: &str = include_str!("../released/a03b87d/journal.jsonl");
const OF_C6F502C: &str = include_str!("../released/c6f502c/journal.jsonl");
const OF_1D7C95E: &str = include_str!("../released/1d7c95e/journal.jsonl");
const OF_A9A3312: &str = include_str!("../released/a9a3312/journal.jsonl");
const OF_D079C79: &str = include_str!("../released/d079c79/journal.jsonl");
const OF_CEBD6F0: &str = include_str!("../released/cebd6f0/journal.jsonl");
const OF_7BA19EB: &str = include_str!("../released/7ba19eb/journal.jsonl");
const OF_A70101C: &str = include_str!("../released/a70101c/journal.jsonl");
/// The ID of 10.0.0.101 in all journals.
const SECOND_VIP: &str = "3115018181556409182";

#[derive(Debug)]
struct Printed {
    /// The lines about records, without the summaries.
    records: Vec<String>,
    errors: String,
    code: i32,
}

impl Printed {
    fn json(&self) -> Vec<Value> {
        self.records.iter().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn line_numbers(&self) -> Vec<usize> {
        self.json().iter().map(|entry| entry["line"].as_u64().unwrap() as usize).collect()
    }
}

fn replay(journal: &str, options: &str) -> Printed {
    let mut child = Command::new(env!("CARGO_BIN_EXE_haclusterd"))
        .args(["replay", "/dev/stdin"])
        .args(options.split_whitespace())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(journal.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let records = text.lines().take_while(|line| !line.is_empty()).map(str::to_owned).collect();
    Printed {
        records,
        errors: String::from_utf8(output.stderr).unwrap(),
        code: output.status.code().unwrap(),
    }
}

fn with_schema(journal: &str, schema: u32) -> String {
    format!("{{\"schema\":{schema},{}", journal.split_once(',').unwrap().1)
}

/// The released journals, and variants that no build can repeat. Each has the build that `replay` must name.
fn journals() -> Vec<(String, &'static str)> {
    let by = |journal: &str, version: &str| {
        journal.replacen("\"0.1.0\"", &format!("\"{version}\",\"exact_version\":true"), 1)
    };
    let present = with_schema(OF_A03B87D, haclusterd_journal::SCHEMA);
    let unknown_input = present.replacen("\"Deadline\"", "{\"Dawn\":1}", 1);
    let own = haclusterd::release::VERSION;
    vec![
        (OF_7D0CA8E.into(), "0.1.0+7d0ca8e"),
        (OF_A03B87D.into(), "0.1.0+a03b87d"),
        (OF_C6F502C.into(), "0.1.0+c6f502c"),
        (OF_1D7C95E.into(), "0.2.0+1d7c95e"),
        (OF_A9A3312.into(), "0.3.0+a9a3312"),
        (OF_D079C79.into(), "0.4.0+d079c79"),
        (OF_CEBD6F0.into(), "0.5.0+cebd6f0"),
        (OF_7BA19EB.into(), "0.6.0+7ba19eb"),
        (OF_A70101C.into(), "0.7.0+a70101c"),
        (with_schema(OF_7D0CA8E, 4), "0.1.0 (a commit between 7d0ca8e and a03b87d)"),
        (by(&with_schema(OF_A03B87D, 999), "9.0.0"), "9.0.0"),
        (by(&unknown_input, "0.1.0+1234567"), "0.1.0+1234567"),
        (by(&unknown_input, own), own),
        (by(&present.replacen("\"timers\"", "\"clocks\"", 1), "0.1.0+1234567"), "0.1.0+1234567"),
    ]
}

/// Returns the time of each record in microseconds since the start.
fn times(journal: &str) -> Vec<u64> {
    let mut lines = journal.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let started = lines.next().unwrap()["started"].as_u64().unwrap();
    lines.map(|line| line["step"]["at"].as_u64().unwrap() - started).collect()
}

#[test]
fn all_records_are_printed_and_the_build_is_named() {
    for (journal, build) in journals() {
        let times = times(&journal);
        let millis: Vec<String> = times.iter().map(|us| format!("{}.{:03}", us / 1000, us % 1000)).collect();
        for format in ["", "-o wide"] {
            let printed = replay(&journal, format);
            let shown = printed.records.iter().map(|line| line.split_whitespace().next().unwrap());
            assert_eq!(shown.collect::<Vec<_>>(), millis, "{build} {format}");
            assert!(printed.errors.contains(&format!("haclusterd {build}")), "{build}: {}", printed.errors);
        }
        let printed = replay(&journal, "-o json");
        let shown = printed.json().into_iter().map(|entry| entry["since_us"].as_u64().unwrap());
        assert_eq!(shown.collect::<Vec<_>>(), times, "{build}");
        assert_eq!(printed.line_numbers(), Vec::from_iter(2..times.len() + 2), "{build}");
        assert!(printed.errors.contains(&format!("haclusterd {build}")), "{build}: {}", printed.errors);
    }
}

#[test]
fn exit_code_is_0_only_if_all_decisions_were_repeated() {
    for (journal, build) in journals() {
        let printed = replay(&journal, "-o json");
        let same: Option<Vec<bool>> = printed.json().iter().map(|entry| entry["same"].as_bool()).collect();
        let expected = same.as_ref().map_or(1, |same| if same.contains(&false) { 2 } else { 0 });
        assert_eq!(printed.code, expected, "{build}: {}", printed.errors);
        assert_eq!(
            same.is_some(),
            [OF_A03B87D, OF_C6F502C, OF_1D7C95E, OF_A9A3312, OF_D079C79, OF_CEBD6F0, OF_7BA19EB, OF_A70101C]
                .contains(&journal.as_str())
                && haclusterd_journal::SCHEMA == 7,
            "{build}"
        );
    }
}

#[test]
fn inputs_of_another_schema_are_printed_unchanged() {
    for format in ["short", "wide", "json"] {
        let printed = replay(OF_7D0CA8E, &format!("-o {format}"));
        assert_eq!(printed.records.len(), OF_7D0CA8E.lines().count() - 1);
        for (line, shown) in OF_7D0CA8E.lines().skip(1).zip(&printed.records) {
            let input = line.split_once("\"input\":").unwrap().1.rsplit_once(",\"actions\"").unwrap().0;
            assert!(shown.contains(input), "{input}\n{shown}");
        }
    }
}

#[test]
fn until_ends_the_records() {
    for (journal, build) in journals() {
        let times = times(&journal);
        let expected = times.iter().filter(|micros| **micros <= 300_000).count();
        assert!(expected > 10 && expected < times.len());
        for format in ["short", "wide", "json"] {
            assert_eq!(
                replay(&journal, &format!("--until 300 -o {format}")).records.len(),
                expected,
                "{build}"
            );
        }
    }
}

#[test]
fn vip_selects_the_records_with_its_id() {
    for journal in [OF_7D0CA8E.into(), with_schema(OF_A03B87D, 999)] {
        let lines = journal.lines().zip(1..).skip(1);
        let expected: Vec<usize> =
            lines.filter(|(line, _)| line.contains(SECOND_VIP)).map(|(_, n)| n).collect();
        assert!(expected.len() > 3);
        assert_eq!(replay(&journal, "--vip 10.0.0.101 -o json").line_numbers(), expected);
        let printed = replay(&journal, "--vip 10.0.0.101");
        assert_eq!(printed.records.len(), expected.len());
        assert!(printed.records.iter().all(|line| line.ends_with("10.0.0.101")), "{printed:#?}");
        let printed = replay(&journal, "--vip web");
        assert!(printed.records.is_empty(), "{printed:#?}");
        assert!(
            printed.errors.contains("no VIP named \"web\"; it has: 10.0.0.100, 10.0.0.101"),
            "{printed:#?}"
        );
    }
}

#[test]
fn records_after_a_gap_or_a_damaged_line_are_printed() {
    for journal in [OF_7D0CA8E, OF_A03B87D] {
        let mut lines: Vec<&str> = journal.lines().collect();
        lines.insert(5, "{\"gap\":{\"lost\":17}}");
        lines.insert(9, "\x1b[2Jnonsense");
        lines.extend(["\"full\"", "{\"step\":{\"at\":13"]);
        let printed = replay(&lines.join("\n"), "-o json");
        assert_eq!(printed.line_numbers(), Vec::from_iter(2..=lines.len()));
        let entries = printed.json();
        assert_eq!(entries[4]["record"]["gap"]["lost"], 17);
        assert_eq!(entries[8]["text"], "\x1b[2Jnonsense");
        assert_eq!(printed.code, 1);
        let printed = replay(&lines.join("\n"), "");
        assert_eq!(printed.records.len(), lines.len() - 1);
        assert_eq!(printed.records[8].trim(), "-  line 10 is damaged or incomplete:  [2Jnonsense");
    }
}
