//! Parsers of TOML values: the types in the table of keys. The parsers of single texts are in [`values`].

use super::values::{self, MAX_TEXT, as_typed, mailbox, short_text, within};
use crate::config::error::Fault;
use crate::config::hooks::{Program, Words};
use crate::config::secret::Secret;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;
use toml::de::DeValue;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
/// Maximum number of words in a command: the program and its arguments.
const MAX_WORDS: usize = 64;
const MAX_RECIPIENTS: usize = 16;
const MAX_PASSWORD: usize = 1024;
/// Maximum number of ports in `balance`. Each has rules in the fence.
pub(crate) const MAX_BALANCED_PORTS: usize = 16;
pub(crate) const MAX_FINISH_PORTS: usize = 256;

/// Parses a text.
pub(crate) fn text<T>(parse: impl Fn(&str) -> Result<T, Fault>) -> impl Fn(&DeValue<'_>) -> Result<T, Fault> {
    move |value| match value {
        DeValue::String(text) => as_typed(text, &parse),
        other => Err(wrong_type("a text in quotes", other)),
    }
}

/// Parses a text, or each text of a list.
pub(crate) fn texts<T>(
    parse: impl Fn(&str) -> Result<T, Fault>,
) -> impl Fn(&DeValue<'_>) -> Result<Vec<T>, Fault> {
    move |value| match value {
        DeValue::String(one) => Ok(vec![as_typed(one, &parse)?]),
        DeValue::Array(all) => all.iter().map(|one| text(&parse)(one.get_ref())).collect(),
        other => Err(wrong_type("a list of texts: [\"…\", \"…\"]", other)),
    }
}

/// Parses a whole number in decimal notation, without quotes.
pub(crate) fn number<T>(
    parse: impl Fn(&str) -> Result<T, Fault>,
) -> impl Fn(&DeValue<'_>) -> Result<T, Fault> {
    move |value| match value {
        DeValue::Integer(number) if number.radix() == 10 => parse(number.as_str()),
        DeValue::Integer(_) => {
            Err(Fault::new("not in decimal notation", "write the number with the digits 0 to 9"))
        }
        // If the text is not a number in the range, the message of `parse` names the range.
        DeValue::String(text) => {
            Err(parse(text).err().unwrap_or_else(|| wrong_type("a number without quotes", value)))
        }
        other => Err(wrong_type("a whole number", other)),
    }
}

pub(crate) fn boolean(value: &DeValue<'_>) -> Result<bool, Fault> {
    match value {
        DeValue::Boolean(value) => Ok(*value),
        other => Err(wrong_type("true or false", other)),
    }
}

/// Parses a number in a range that fits `T`.
pub(crate) fn count<T: TryFrom<i32> + Default>(
    range: RangeInclusive<i32>,
) -> impl Fn(&DeValue<'_>) -> Result<T, Fault> {
    number(move |text| Ok(within(text, range.clone())?.try_into().unwrap_or_default()))
}

pub(crate) fn time(range: RangeInclusive<Duration>) -> impl Fn(&DeValue<'_>) -> Result<Duration, Fault> {
    text(move |text| values::duration(text, &range))
}

/// Parses one of a few words, each with its meaning.
pub(crate) fn word<T: Copy>(known: &[(&str, T)]) -> impl Fn(&DeValue<'_>) -> Result<T, Fault> {
    text(move |word| {
        if let Some((_, meaning)) = known.iter().find(|(name, _)| *name == word) {
            return Ok(*meaning);
        }
        let mut names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
        let last = names.pop().unwrap_or_default();
        Err(Fault::expected(format!("{} or {last}", names.join(", ")), word))
    })
}

/// A program and its arguments. No shell splits them into words.
pub(crate) fn command_line(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    let words: Vec<String> = texts(|word| Ok(word.to_owned()))(value)?;
    let ok = (1..=MAX_WORDS).contains(&words.len())
        && words.iter().all(|word| word.len() <= MAX_TEXT && !word.contains('\0'))
        && !words[0].is_empty();
    ok.then_some(words).ok_or_else(|| {
        let remedy = "write the program and its arguments as a list: [\"/bin/x\", \"-a\"]; no shell is used";
        Fault::new("not a valid command", remedy)
    })
}

/// A program with its arguments. Its path must be absolute, because no shell searches for it.
pub(crate) fn program(value: &DeValue<'_>) -> Result<Words, Fault> {
    let words = command_line(value)?;
    if words[0].starts_with('/') {
        return Ok(words);
    }
    // The text may be a whole command line with a password.
    let name = words[0].split_whitespace().next().unwrap_or_default();
    Err(Fault::expected("an absolute path for the program", name))
}

/// A program with its arguments, or a table that also names its user.
pub(crate) fn notify_program(value: &DeValue<'_>) -> Result<Program, Fault> {
    let DeValue::Table(table) = value else { return Ok(Program { words: program(value)?, user: None }) };
    let fault = |what: String| Fault::new(what, "write { command = [\"/bin/x\", \"-a\"], user = \"USER\" }");
    let (mut words, mut user) = (None, None);
    for (key, value) in table {
        match key.get_ref().as_ref() {
            "command" => words = Some(program(value.get_ref())?),
            "user" => user = Some(text(short_text)(value.get_ref())?),
            other => return Err(fault(format!("unknown key {other}"))),
        }
    }
    Ok(Program { words: words.ok_or_else(|| fault("command is missing".into()))?, user })
}

pub(crate) fn recipients(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    let all: Vec<String> = texts(mailbox)(value)?;
    let count = all.len();
    (1..=MAX_RECIPIENTS)
        .contains(&count)
        .then_some(all)
        .ok_or_else(|| Fault::new(format!("{count} addresses"), format!("write 1 to {MAX_RECIPIENTS}")))
}

/// Names of nodes, each at most once.
pub(crate) fn nodes(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    let names = texts(values::name)(value)?;
    let mut seen = BTreeSet::new();
    if let Some(name) = names.iter().find(|name| !seen.insert(*name)) {
        return Err(Fault::new(format!("{name} is listed twice"), "remove one"));
    }
    Ok(names)
}

/// The password is taken as written, and no message quotes it.
pub(crate) fn mail_password(value: &DeValue<'_>) -> Result<Secret, Fault> {
    let text = value
        .as_str()
        .filter(|text| (1..=MAX_PASSWORD).contains(&text.len()) && !text.contains(char::is_control));
    let remedy = format!("write 1 to {MAX_PASSWORD} bytes in quotes, without control characters");
    text.map(Secret::from).ok_or_else(|| Fault::new("is not a valid password", remedy))
}

/// A list of at most `max` TCP ports.
pub(crate) fn tcp_ports(max: usize) -> impl Fn(&DeValue<'_>) -> Result<BTreeSet<u16>, Fault> {
    move |value| match value {
        DeValue::Array(all) if all.len() <= max => {
            all.iter().map(|port| count(1..=65_535)(port.get_ref())).collect()
        }
        _ => Err(Fault::new(format!("expected up to {max} TCP ports"), "write a list such as [80, 443]")),
    }
}

/// The type of the value, for messages.
pub(crate) fn kind(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::String(_) => "a text",
        DeValue::Integer(_) => "a number",
        DeValue::Float(_) => "a decimal number",
        DeValue::Boolean(_) => "a boolean",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
    }
}

fn wrong_type(expected: &str, value: &DeValue<'_>) -> Fault {
    Fault::new(format!("expected {expected}, got {}", kind(value)), "")
}
