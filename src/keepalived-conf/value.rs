//! Parses the values of statements. An invalid value is reported and then treated as if it were missing.

use crate::command;
use crate::finding::{Findings, Kind};
use crate::model::Command;
use crate::tree::{Statement, Word, has_command};
use ipnet::IpNet;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

impl Statement {
    /// A word after the keyword. `index` 0 is the first.
    pub(crate) fn arg(&self, index: usize) -> Option<&str> {
        self.args.get(index).map(|word| word.text.as_str())
    }

    /// The statements in its block.
    pub(crate) fn inner(&self) -> &[Statement] {
        self.body.as_deref().unwrap_or_default()
    }

    /// The keyword and all words after it, without the block.
    pub(crate) fn words(&self) -> String {
        let words = std::iter::once(&self.key).chain(self.args.iter().map(|word| &word.text));
        words.map(String::as_str).collect::<Vec<_>>().join(" ")
    }
}

/// Adds a finding of the kind [`Kind::Invalid`].
pub(crate) fn invalid(
    findings: &mut Findings,
    statement: &Statement,
    what: impl Into<String>,
    remedy: impl Into<String>,
) {
    findings.add(Kind::Invalid, &statement.at, what, remedy);
}

/// Keywords that keepalived ignores if their value is missing. With most others, it does not start.
const OPTIONAL_VALUE: [&str; 10] = [
    "default_interface",
    "notification_email_from",
    "notify_fifo",
    "notify_fifo_script",
    "router_id",
    "script_user",
    "smtp_helo_name",
    "vrrp_garp_extra_if",
    "vrrp_notify_fifo",
    "vrrp_notify_fifo_script",
];

/// The required value of a statement.
pub(crate) fn text<'s>(findings: &mut Findings, statement: &'s Statement) -> Option<&'s str> {
    let value = statement.arg(0);
    match value {
        None => {
            let what = format!("{} has no value", statement.key);
            let kind = if OPTIONAL_VALUE.contains(&&*statement.key) { Kind::Invalid } else { Kind::Fatal };
            findings.add(kind, &statement.at, what, "write one, or remove the line");
        }
        Some(word) if is_undefined(word) && !has_command(&statement.key) => {
            let what = format!("{} {word}: {word} is not defined above", statement.key);
            let remedy = "define it, or write the value; keepalived uses the name itself as the value";
            findings.add(Kind::Differs, &statement.at, what, remedy);
        }
        Some(_) => {}
    }
    value
}

/// Whether the word is `$NAME`. If `NAME` were defined, its value would be here.
fn is_undefined(word: &str) -> bool {
    let name = word.strip_prefix('$').unwrap_or_default();
    !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// The value as a number. `None`: it is missing or invalid, which is reported.
pub(crate) fn number(
    findings: &mut Findings,
    statement: &Statement,
    range: RangeInclusive<i64>,
) -> Option<i64> {
    let word = text(findings, statement)?;
    let value = parse_number(word).filter(|n| range.contains(n));
    if value.is_none() {
        let what = format!(
            "{}: expected a number from {} to {}, got {word}",
            statement.key,
            range.start(),
            range.end()
        );
        invalid(findings, statement, what, "keepalived ignores the line too");
    }
    value
}

/// A decimal, hexadecimal (`0x`) or octal (`0`) number, as in C.
pub(crate) fn parse_number(word: &str) -> Option<i64> {
    let (sign, digits) = match word.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, word.strip_prefix('+').unwrap_or(word)),
    };
    let value = match digits {
        _ if digits.starts_with(['+', '-']) => None,
        hex if hex.starts_with("0x") || hex.starts_with("0X") => i64::from_str_radix(&hex[2..], 16).ok(),
        octal if octal.len() > 1 && octal.starts_with('0') => i64::from_str_radix(octal, 8).ok(),
        _ => digits.parse::<i64>().ok(),
    };
    value.map(|n| sign * n)
}

/// The value as seconds, which may have a fraction. `None`: it is missing or invalid, which is reported.
pub(crate) fn seconds(
    findings: &mut Findings,
    statement: &Statement,
    range: RangeInclusive<f64>,
) -> Option<Duration> {
    let word = text(findings, statement)?;
    let value = decimal(word).filter(|n| range.contains(n));
    if value.is_none() {
        let what = format!(
            "{}: expected seconds from {} to {}, got {word}",
            statement.key,
            range.start(),
            range.end()
        );
        invalid(findings, statement, what, "keepalived ignores the line too");
    }
    value.map(|seconds| Duration::from_micros((seconds * 1e6).round() as u64))
}

/// A number without sign and exponent.
fn decimal(word: &str) -> Option<f64> {
    let has_digits_only = !word.is_empty() && word.chars().all(|c| c.is_ascii_digit() || c == '.');
    word.parse().ok().filter(|_| has_digits_only)
}

/// True without a value. `None`: the value is invalid, which is reported.
pub(crate) fn boolean(findings: &mut Findings, statement: &Statement) -> Option<bool> {
    match statement.arg(0).map(str::to_ascii_lowercase).as_deref() {
        None | Some("on" | "true" | "yes") => Some(true),
        Some("off" | "false" | "no") => Some(false),
        Some(word) => {
            let what = format!("{}: expected on or off, got {word}", statement.key);
            invalid(findings, statement, what, "write on, off, true, false, yes or no");
            None
        }
    }
}

pub(crate) fn address(findings: &mut Findings, statement: &Statement, word: &str) -> Option<IpAddr> {
    let address = word.parse().ok();
    if address.is_none() {
        let what = format!("expected an IP address, got {word}");
        invalid(findings, statement, what, "correct or remove it; keepalived ignores it too");
    }
    address
}

/// The address with its prefix length. Without a valid length, /32 or /128, as in keepalived.
pub(crate) fn net(findings: &mut Findings, statement: &Statement, ip: IpAddr, length: Option<&str>) -> IpNet {
    let max = if ip.is_ipv4() { 32 } else { 128 };
    let parsed = length.map_or(Some(max), |text| text.parse().ok().filter(|length| *length <= max));
    if parsed.is_none() {
        let what =
            format!("{ip}: expected a prefix length from 0 to {max}, got {}", length.unwrap_or_default());
        invalid(findings, statement, what, format!("/{max} is used, as in keepalived"));
    }
    IpNet::new_assert(ip, parsed.unwrap_or(max))
}

/// A command with the user who runs it: `KEY "PROGRAM ARGS" [USER [GROUP]]`.
pub(crate) fn command(findings: &mut Findings, statement: &Statement) -> Option<Command> {
    let words = words(findings, statement)?;
    Some(Command { at: statement.at.clone(), words, user: user(&statement.args[1..]) })
}

/// The program and the arguments of a command.
pub(crate) fn words(findings: &mut Findings, statement: &Statement) -> Option<Vec<String>> {
    let line = text(findings, statement)?;
    let (what, remedy) = match command::split(line) {
        Some(words) if !words.is_empty() => return Some(words),
        Some(_) => ("the command is empty", "write one"),
        None => (
            "a quotation mark or a character after a backslash is missing, so keepalived ignores the command",
            "add it",
        ),
    };
    invalid(findings, statement, format!("{}: {what}", statement.key), remedy);
    None
}

/// The user in `words`, and the group after it. keepalived ignores any other words.
pub(crate) fn user(words: &[Word]) -> Option<String> {
    let name = words.first()?.text.clone();
    // Since keepalived 2.4, a colon before the group also sets the other groups of the user.
    let group = words.get(1).map(|word| word.text.trim_start_matches(':')).filter(|group| !group.is_empty());
    Some(group.map_or(name.clone(), |group| format!("{name}:{group}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_parsed_as_in_c() {
        for (word, value) in [
            ("10", Some(10)),
            ("-0x10", Some(-16)),
            ("010", Some(8)),
            ("09", None),
            ("--1", None),
            ("", None),
            ("1x", None),
        ] {
            assert_eq!(parse_number(word), value, "{word}");
        }
        assert_eq!(
            (decimal("0.5"), decimal("-1"), decimal("1e3"), decimal(".5")),
            (Some(0.5), None, None, Some(0.5))
        );
    }
}
