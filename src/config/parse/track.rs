//! `track` and `checks`: the checks that count for a virtual router or a VIP.

use super::types::{boolean, kind, number};
use super::values::{check_name, within};
use crate::config::Check;
use crate::config::error::{Fault, Problems};
use crate::engine::health::Track;
use haclusterd_proto::member::MAX_CHECKS;
use toml::de::DeValue;

/// A mistake in the value of `key`, with an example as the remedy.
fn fault(key: &str, what: impl Into<String>) -> Fault {
    Fault::new(
        what,
        format!("write {key} = [\"NAME\", {{ check = \"NAME\", weight = -20, reverse = true }}]"),
    )
}

/// Parses `track` of a `[[vrrp]]`.
pub(crate) fn of_router(value: &DeValue<'_>) -> Result<Vec<Track>, Fault> {
    list("track", value)
}

/// Parses `checks` of a `[[vip]]`.
pub(crate) fn of_vip(value: &DeValue<'_>) -> Result<Vec<Track>, Fault> {
    let tracks = match value {
        DeValue::String(_) => vec![entry("checks", value)?],
        _ => list("checks", value)?,
    };
    for track in &tracks {
        check_name(&track.check)?;
    }
    Ok(tracks)
}

fn list(key: &str, value: &DeValue<'_>) -> Result<Vec<Track>, Fault> {
    let DeValue::Array(all) = value else {
        return Err(fault(key, format!("expected a list, got {}", kind(value))));
    };
    let tracks: Vec<Track> = all.iter().map(|one| entry(key, one.get_ref())).collect::<Result<_, _>>()?;
    let is_repeated = |at: usize| tracks[..at].iter().any(|other| other.check == tracks[at].check);
    match (0..tracks.len()).find(|at| is_repeated(*at)) {
        Some(at) => Err(Fault::new(format!("{} is listed twice", tracks[at].check), "remove one")),
        None if tracks.len() > MAX_CHECKS => {
            Err(Fault::new(format!("{} checks", tracks.len()), format!("the maximum is {MAX_CHECKS}")))
        }
        None => Ok(tracks),
    }
}

fn entry(key: &str, value: &DeValue<'_>) -> Result<Track, Fault> {
    let mut track = Track { check: String::new(), weight: None, reverse: None };
    match value {
        DeValue::String(name) => track.check = name.to_string(),
        DeValue::Table(table) => {
            for (inner, value) in table {
                match (inner.get_ref().as_ref(), value.get_ref()) {
                    ("check", DeValue::String(name)) => track.check = name.to_string(),
                    ("weight", value) => {
                        let weight = number(|text| within(text, -254..=254))(value)?;
                        track.weight = i16::try_from(weight).ok();
                    }
                    ("reverse", value) => track.reverse = Some(boolean(value)?),
                    (inner, _) => return Err(fault(key, format!("unknown or invalid key {inner}"))),
                }
            }
        }
        other => return Err(fault(key, format!("expected the name of a check, got {}", kind(other)))),
    }
    if track.check.is_empty() {
        return Err(fault(key, "an entry names no check"));
    }
    Ok(track)
}

/// Reports each name in `tracked` that is not in `checks`, with its offset in the text.
pub(in crate::config) fn report_unknown(
    problems: &mut Problems<'_>,
    tracked: &[(usize, String)],
    checks: &[Check],
) {
    for (at, name) in tracked {
        if !checks.iter().any(|check| check.name == *name) {
            let known: Vec<&str> = checks.iter().map(|check| check.name.as_str()).collect();
            let remedy = match known.is_empty() {
                true => "add a [[check]]".to_owned(),
                false => format!("use one of: {}", known.join(", ")),
            };
            problems.add(*at, "vrrp.track", Fault::new(format!("unknown check {name}"), remedy));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;
    use crate::engine::health::Track;
    use std::path::Path;

    fn parse(track: &str) -> Result<Vec<Track>, String> {
        let text = format!(
            "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n[[vrrp]]\nvrid = 51\n\
             addresses = ['10.0.0.100/24']\ntrack = {track}\n[[check]]\nkind = 'script'\nname = 'a'\n\
             command = ['/bin/true']\n"
        );
        let config = Config::parse(&text, Path::new("t.toml")).map_err(|error| error.to_string())?;
        Ok(config.routers[0].track.clone().unwrap())
    }

    #[test]
    fn track_entry_may_replace_weight_and_reverse_of_the_check() {
        assert_eq!(parse("['a']").unwrap(), [Track { check: "a".into(), weight: None, reverse: None }]);
        let other = parse("[{ check = 'a', weight = -20, reverse = true }]").unwrap();
        assert_eq!(other, [Track { check: "a".into(), weight: Some(-20), reverse: Some(true) }]);
        assert_eq!(parse("[]").unwrap(), []);
    }

    #[test]
    fn mistakes_are_reported() {
        for (track, message) in [
            ("['b']", "vrrp.track: unknown check b; use one of: a"),
            ("'a'", "vrrp.track: expected a list, got a text; write track = [\"NAME\""),
            ("['a', 'a']", "a is listed twice"),
            ("[{ weight = 1 }]", "an entry names no check"),
            ("[{ check = 'a', weight = 255 }]", "expected a number from -254 to 254, got 255"),
            ("[{ check = 'a', wait = 1 }]", "unknown or invalid key wait"),
            ("[7]", "expected the name of a check, got a number"),
        ] {
            assert!(parse(track).unwrap_err().contains(message), "{track}: {}", parse(track).unwrap_err());
        }
    }
}
