//! Hooks that belong to no VIP, for example after a VIP was renamed, and VIPs without a check.

use super::Config;
use super::hooks::known_vip;

impl Config {
    /// Warnings about hooks that name a VIP which does not exist. The cluster settings may add it later.
    #[must_use]
    pub(crate) fn detached_hooks(&self) -> Vec<String> {
        let known: Vec<String> = self.all_vips().map(|vip| vip.name.clone()).collect();
        let mut warnings = Vec::new();
        for hook in &self.hooks {
            let faults = hook.vips.iter().flatten().filter_map(|vip| known_vip(vip, &known).err());
            warnings.extend(faults.map(|fault| format!("hook {}: vips: {fault}", hook.name)));
        }
        warnings
    }

    /// The checks, without that of the BGP sessions, which says nothing about a service.
    pub(crate) fn service_checks(&self) -> impl Iterator<Item = &super::Check> {
        self.checks.iter().filter(|check| check.kind.word() != "bgp")
    }

    /// The note about VIPs for which no check counts. `None`: there are none.
    #[must_use]
    pub(crate) fn unchecked_vips(&self) -> Option<String> {
        let is_role = |name: &String| self.vips.iter().any(|vip| vip.placement.role.as_ref() == Some(name));
        let has_general_check = self.service_checks().any(|check| !is_role(&check.name));
        let mut unchecked = self.vips.iter().filter(|vip| {
            vip.placement.role.is_none()
                && self.checks_of(vip).map_or(!has_general_check, |all| all.is_empty())
        });

        let first = unchecked.next()?;
        let more = match unchecked.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        let remedy = match first.placement.checks {
            Some(_) => "name one in its `checks` with `haclusterd settings edit`",
            None => "for nginx, run `haclusterd settings watch-nginx`",
        };
        Some(format!(
            "no check applies to {}{more}, so it stays on a host whose service has failed; {remedy}",
            first.name
        ))
    }
}
