//! Reads a point in time as people type it, such as `yesterday`, `22:30`, `2 hours ago` or `2026-12-25 03:00`.

use jiff::civil::{Date, DateTime, Time};
use jiff::{Timestamp, ToSpan, ZonedDateTime};

/// Maximum length of the text in bytes.
const MAX_TEXT: usize = 100;
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
/// When a night begins.
const EVENING: Time = Time::constant(18, 0, 0, 0);

/// A value parser for clap. Returns milliseconds since 1970.
pub(in crate::cli) fn parse(text: &str) -> Result<u64, String> {
    let time = (text.len() <= MAX_TEXT).then(|| parse_at(text, &ZonedDateTime::now())).flatten();
    let examples = "expected a time such as 12h, \"2 days ago\", yesterday, \"last night\", 22:30, \"friday 9pm\" or \
                    \"2026-12-25 03:00\"";
    time.map(|time| u64::try_from(time.as_millisecond()).unwrap_or(0)).ok_or_else(|| examples.into())
}

/// A day alone stands for its beginning. A time or weekday alone stands for the last one that has passed.
fn parse_at(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if let Ok(time) = text.parse::<Timestamp>() {
        return Some(time);
    }
    // `history` prints times with their zone.
    if let Some(time) = text.strip_suffix(" UTC").and_then(|time| format!("{time}Z").parse().ok()) {
        return Some(time);
    }
    if let Some((time, zone)) = text.rsplit_once(' ')
        && let Some(time) = time
            .parse::<DateTime>()
            .ok()
            .and_then(|time| time.to_zoned_datetime(now.time_zone().clone()).ok())
        && time.strftime("%Z").to_string() == zone
    {
        return Some(time.timestamp());
    }
    // A span is case-sensitive: 1M is a month.
    let span = text.trim_start_matches('-').trim_end_matches(" ago");
    if let Ok(span) = humantime::parse_duration(span).or_else(|_| humantime::parse_duration(&one_unit(span)))
    {
        return Some(now.timestamp().checked_sub(span).unwrap_or(Timestamp::MIN));
    }
    let text = text.to_lowercase();
    let local = match text.as_str() {
        "now" => return Some(now.timestamp()),
        "last night" => now.date().yesterday().ok()?.to_datetime(EVENING),
        _ => day_and_time(&text, now)?,
    };
    local.to_zoned_datetime(now.time_zone().clone()).ok().map(|time| time.timestamp())
}

/// Turns `last week` or `an hour` into a span with a number.
fn one_unit(text: &str) -> String {
    let text = text.to_lowercase();
    let text = text.trim_end_matches(" ago");
    ["last ", "an ", "a "]
        .iter()
        .find_map(|word| Some(format!("1 {}", text.strip_prefix(word)?)))
        .unwrap_or(text.into())
}

fn day_and_time(text: &str, now: &ZonedDateTime) -> Option<DateTime> {
    if let Ok(time) = text.parse::<DateTime>() {
        return Some(time);
    }
    if let Some(time) = time_of_day(text) {
        let day = if time <= now.time() { now.date() } else { now.date().yesterday().ok()? };
        return Some(day.to_datetime(time));
    }
    let text = text.strip_prefix("last ").unwrap_or(text);
    let (day, time) = match text.split_once(' ') {
        Some((day, time)) => (day, time_of_day(time.strip_prefix("at ").unwrap_or(time))?),
        None => (text, Time::midnight()),
    };
    let weekday = WEEKDAYS.iter().position(|name| day.len() >= 3 && name.starts_with(day));
    let day = match (day, weekday) {
        ("today", _) => now.date(),
        ("yesterday", _) => now.date().yesterday().ok()?,
        (_, Some(weekday)) => {
            let today = i64::from(now.weekday().to_monday_zero_offset());
            let back = (today - i64::try_from(weekday).ok()? - 1).rem_euclid(7) + 1;
            now.date().checked_sub(back.days()).ok()?
        }
        _ => day.parse::<Date>().ok()?,
    };
    Some(day.to_datetime(time))
}

/// `3:05`, `22:30:15`, `9pm`, `12:30 am`, `noon` or `midnight`.
fn time_of_day(text: &str) -> Option<Time> {
    let text = match text {
        "noon" => "12:00",
        "midnight" => "0:00",
        other => other,
    };
    let half =
        [("am", 0), ("pm", 12)].into_iter().find_map(|(end, hours)| Some((text.strip_suffix(end)?, hours)));
    let digits = half.map_or(text, |(digits, _)| digits.trim_end());
    let parts: Vec<i8> = digits.split(':').map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let hour = match (half, parts.as_slice()) {
        (Some((_, hours)), [hour @ 1..=12, ..]) => hour % 12 + hours,
        (None, [hour, _, ..]) => *hour,
        _ => return None,
    };
    let part = |at: usize| parts.get(at).copied().unwrap_or(0);
    Time::new(hour, part(1), part(2), 0).ok().filter(|_| parts.len() <= 3)
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::tz::TimeZone;

    #[test]
    fn times_are_read_in_the_local_zone() {
        // A Sunday, on which the clocks were put back at 3:00.
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = "2026-10-25T08:00:00Z".parse::<Timestamp>().unwrap().to_zoned_datetime(zone);
        for (text, utc) in [
            ("12h", "10-24T20:00"),
            (" 2 hours  ago", "10-25T06:00"),
            ("An hour ago", "10-25T07:00"),
            ("-90min", "10-25T06:30"),
            ("last week", "10-18T08:00"),
            ("today", "10-24T22:00"),
            ("Yesterday", "10-23T22:00"),
            ("yesterday at 10pm", "10-24T20:00"),
            ("last night", "10-24T16:00"),
            ("8:30", "10-25T07:30"),
            ("22:30", "10-24T20:30"),
            ("12 am", "10-24T22:00"),
            ("fri 9:15pm", "10-23T19:15"),
            ("last sunday", "10-17T22:00"),
            ("2026-10-01", "09-30T22:00"),
            ("2026-10-01 3:05", "10-01T01:05"),
            ("2026-10-01T03:05:00", "10-01T01:05"),
            ("2026-10-01 03:05:00 CEST", "10-01T01:05"),
            ("2026-10-01 03:05:00 UTC", "10-01T03:05"),
            ("2026-10-01 03:05:00Z", "10-01T03:05"),
        ] {
            assert_eq!(parse_at(text, &now), format!("2026-{utc}:00Z").parse().ok(), "{text}");
        }
        for text in
            ["", "12", "25:00", "13pm", "1:2:3:4", "tomorrow", "2026-13-01", "yesterday x", "1.2.2026"]
        {
            assert_eq!(parse_at(text, &now), None, "{text}");
        }
    }
}
