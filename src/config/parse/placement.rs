//! Parses the keys `checks`, `role`, `prefer` and `only` of a `[[vip]]`.

use super::check::check_name;
use super::section::{Section, text, texts};
use super::{track, values};
use crate::config::error::{Fault, Problems};
use crate::config::{Placement, key};
use crate::engine::health::Track;
use toml::de::DeValue;

/// The names need not exist: other nodes may have the checks, and the nodes may join later.
pub(super) fn read(section: &mut Section<'_>, problems: &mut Problems<'_>) -> Placement {
    let checks = section.read(problems, key::CHECKS, checks);
    let role = section.read(problems, key::ROLE, text(check_name));
    let prefer = section.read(problems, key::PREFER, nodes).unwrap_or_default();
    let only = section.read(problems, key::ONLY, nodes);
    if only.as_ref().is_some_and(Vec::is_empty) {
        let fault =
            Fault::new("no node could own the VIP", "name at least one, or remove the key to allow all");
        section.report(problems, key::ONLY, fault);
    }
    let placement = Placement { checks, role, prefer, only: only.unwrap_or_default() };
    if let Some(role) = &placement.role
        && placement.checks.iter().flatten().any(|track| track.check == *role)
    {
        section.report(
            problems,
            key::CHECKS,
            Fault::new(format!("{role} is also the role"), "remove it here"),
        );
    }
    for name in placement.prefer.iter().filter(|name| !placement.allows(name)) {
        let what = format!("{name} is not in only, so it cannot own the VIP");
        section.report(problems, key::PREFER, Fault::new(what, "add it to only, or remove it from prefer"));
    }
    placement
}

fn checks(value: &DeValue<'_>) -> Result<Vec<Track>, Fault> {
    let tracks = match value {
        DeValue::String(_) => vec![track::entry(key::CHECKS, value)?],
        _ => track::list(key::CHECKS, value)?,
    };
    for track in &tracks {
        check_name(&track.check)?;
    }
    Ok(tracks)
}

fn nodes(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    let names = texts(values::name)(value)?;
    let mut seen = std::collections::BTreeSet::new();
    if let Some(name) = names.iter().find(|name| !seen.insert(*name)) {
        return Err(Fault::new(format!("{name} is listed twice"), "remove one"));
    }
    Ok(names)
}
