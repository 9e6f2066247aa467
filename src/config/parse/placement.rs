//! Parses the keys `checks`, `role`, `ports`, `prefer` and `only` of a `[[vip]]`.

use super::section::Section;
use crate::config::error::{Fault, Problems};
use crate::config::{Placement, key};

/// The names need not exist: other nodes may have the checks, and the nodes may join later.
pub(super) fn read(section: &mut Section<'_>, problems: &mut Problems<'_>) -> Placement {
    let checks = section.read(problems, key::vip::CHECKS);
    let role = section.read(problems, key::vip::ROLE);
    let ports = section.read(problems, key::vip::PORTS);
    let prefer = section.read(problems, key::vip::PREFER).unwrap_or_default();
    let only = section.read(problems, key::vip::ONLY);
    if only.as_ref().is_some_and(Vec::is_empty) {
        let fault =
            Fault::new("no node could own the VIP", "name at least one, or remove the key to allow all");
        section.report(problems, key::vip::ONLY, fault);
    }
    let placement = Placement { checks, role, ports, prefer, only: only.unwrap_or_default() };
    if let Some(role) = &placement.role
        && placement.checks.iter().flatten().any(|track| track.check == *role)
    {
        let fault = Fault::new(format!("{role} is also the role"), "remove it here");
        section.report(problems, key::vip::CHECKS, fault);
    }
    for name in placement.prefer.iter().filter(|name| !placement.allows(name)) {
        let what = format!("{name} is not in only, so it cannot own the VIP");
        let fault = Fault::new(what, "add it to only, or remove it from prefer");
        section.report(problems, key::vip::PREFER, fault);
    }
    placement
}

impl Placement {
    /// The names in `prefer` and `only`, each with its key.
    pub(crate) fn named_nodes(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let preferred = self.prefer.iter().map(|name| (key::vip::PREFER.name(), name));
        preferred.chain(self.only.iter().map(|name| (key::vip::ONLY.name(), name)))
    }
}
