//! Hooks, checks and notify programs that belong to no VIP, for example after a VIP was renamed, and VIPs without a check.

use super::hooks::{Notify, known_vip};
use super::{Config, cluster_and_vips, counterparts};
use haclusterd_proto::Role;

impl Config {
    /// Warnings about hooks that name a VIP which does not exist. The cluster settings may add it later.
    #[must_use]
    pub fn detached_hooks(&self) -> Vec<String> {
        let known: Vec<String> = self.all_vips().map(|vip| vip.name.clone()).collect();
        let mut warnings = Vec::new();
        for hook in &self.hooks {
            let faults = hook.vips.iter().flatten().filter_map(|vip| known_vip(vip, &known).err());
            warnings.extend(faults.map(|fault| format!("hook {}: vips: {fault}", hook.name)));
        }
        warnings
    }

    /// The checks, without that of the BGP sessions, which says nothing about a service.
    pub fn service_checks(&self) -> impl Iterator<Item = &super::Check> {
        self.checks.iter().filter(|check| check.kind.word() != "bgp")
    }

    /// The note about VIPs for which no check counts. `None`: there are none.
    #[must_use]
    pub fn unchecked_vips(&self) -> Option<String> {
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
            "no check counts for {}{more}, so it stays on a host whose service has failed; {remedy}",
            first.name
        ))
    }

    /// Notes about checks that count for no VIP, and about notify programs in `file` whose VIP is gone.
    #[must_use]
    pub fn unused_parts(&self, file: &str) -> Vec<String> {
        let mut notes = Vec::new();
        if self.node.role == Role::Witness || self.vips.is_empty() {
            return notes;
        }
        for name in self.checks.iter().map(|check| &check.name) {
            let counts_for_vip = self.vips.iter().any(|vip| {
                vip.placement.counts(name)
                    || self.checks_of(vip).iter().flatten().any(|track| track.check == *name)
            });
            let counts_for_router = self.instances().any(|router| {
                router.track.as_ref().is_none_or(|all| all.iter().any(|track| track.check == *name))
            });
            if !counts_for_vip && !counts_for_router {
                notes.push(format!(
                    "check {name} counts for no VIP; add it to a VIP's `checks`, or remove it"
                ));
            }
        }
        let own = cluster_and_vips(file, "".as_ref()).map(|(_, vips)| vips).unwrap_or_default();
        let used = counterparts(&self.vips, &own);
        for (at, vip) in own.iter().enumerate() {
            if vip.notify != Notify::default() && !used.contains(&Some(at)) {
                notes.push(format!(
                    "the notify programs of {} never run, because no VIP has its addresses; correct the file",
                    vip.name
                ));
            }
        }
        notes
    }
}
