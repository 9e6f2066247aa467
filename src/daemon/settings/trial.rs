//! Judges a change of the configuration before it counts: would a VIP that is served now lose its owner?
//!
//! The evidence is a snapshot, with its forecasts, and this host's interfaces. What only other nodes can know, such as the
//! result of a new check, counts in favor of the change.

use crate::config::{self, Config, ParsedSettings, Vip};
use crate::io::sys::{local, netlink};
use haclusterd_proto::Role;
use haclusterd_proto::control::{self, Health, Member, MemberState, Snapshot};
use haclusterd_proto::member::CheckCause;
use std::collections::{BTreeMap, BTreeSet};

/// How a change is judged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caution {
    Usual,
    /// `--force`: an outage is only a warning.
    Forced,
    /// The edit was found at the daemon's start. Owners and results of checks may not be known yet, so this node counts as
    /// the owner of each VIP.
    AtStart,
}

/// The cluster before a change.
#[derive(Debug, Clone)]
pub(crate) struct Trial {
    snapshot: Snapshot,
    caution: Caution,
}

/// A change that is being judged.
struct Change<'a> {
    trial: &'a Trial,
    /// This node's configuration after the change.
    next: &'a Config,
    settings: &'a SettingsChange,
}

/// What a trial must know about a change of the cluster settings. By default, they stay as they are.
#[derive(Debug, Default)]
pub(crate) struct SettingsChange {
    differs: bool,
    /// The keys of each check, by its name.
    checks_before: BTreeMap<String, toml::Table>,
    checks_after: BTreeMap<String, toml::Table>,
    /// Before the change, a VIP keeps its owner if the checks fail on all nodes.
    kept_if_all_failed: bool,
}

impl SettingsChange {
    /// `before` is `None` if the present settings cannot be read.
    #[must_use]
    pub(crate) fn new(before: Option<&ParsedSettings<'_>>, after: &ParsedSettings<'_>) -> SettingsChange {
        let checks_after = BTreeMap::from_iter(after.checks());
        let Some(before) = before else {
            return SettingsChange { differs: true, checks_after, ..SettingsChange::default() };
        };
        if before.text() == after.text() {
            return SettingsChange::default();
        }

        SettingsChange {
            differs: true,
            checks_before: BTreeMap::from_iter(before.checks()),
            checks_after,
            kept_if_all_failed: before.cluster().is_some_and(|cluster| !cluster.release_if_all_failed),
        }
    }
}

impl Trial {
    #[must_use]
    pub(crate) fn new(snapshot: Snapshot, caution: Caution) -> Trial {
        Trial { snapshot, caution }
    }

    /// See [`replaced_vips`](super::replaced_vips).
    pub(super) fn replaced_vips(&self, next: &Config) -> Vec<String> {
        super::replaced_vips(&self.snapshot, &next.vips, next.is_keepalived_conf())
    }

    /// Returns warnings. `next`: this node's configuration after the change.
    ///
    /// # Errors
    /// A line for each VIP that would lose its owner, and the remedy.
    pub(crate) fn judge(&self, next: &Config, settings: &SettingsChange) -> Result<Vec<String>, String> {
        let change = Change { trial: self, next, settings };
        let rows = &self.snapshot.vips;
        // In reverse, so that a VIP replaces a virtual router with its addresses.
        let by_address: BTreeMap<_, &control::Vip> = rows
            .iter()
            .rev()
            .flat_map(|row| row.addresses.iter().map(move |net| (net.addr(), row)))
            .collect();
        let mut outages = Vec::new();
        for (at, vip) in next.all_vips().enumerate() {
            let row = vip.all().find_map(|address| by_address.get(&address.ip()).copied());
            let Some(row) = row.or_else(|| rows.iter().find(|row| row.name == vip.name)) else { continue };
            if row.owner.is_none() && self.caution != Caution::AtStart {
                continue;
            }
            // A backup's own file takes the VIP from nobody.
            let mut outage = None;
            if row.owned_here || settings.differs {
                outage = change.missing_interface(vip, row);
            }
            if at < next.vips.len() {
                outage =
                    outage.or_else(|| change.no_owner(vip, row)).or_else(|| change.missing_check(vip, row));
            }
            outages.extend(outage);
        }
        let outages = config::settings::edit::shortened(outages);
        if outages.is_empty() || self.caution == Caution::Forced {
            return Ok(outages);
        }
        Err(format!(
            "{}\ncorrect that, or add --force to the command that makes the change",
            outages.join("\n")
        ))
    }
}

impl Change<'_> {
    /// An interface that the VIP newly needs, and that this host lacks. Other hosts probably lack it too.
    fn missing_interface(&self, vip: &Vip, row: &control::Vip) -> Option<String> {
        let me = self.allowed(vip).find(|member| member.is_self)?;
        // With a virtual MAC address, the snapshot names the interface that the daemon has made.
        let is_used = |name: &str| match &vip.virtual_mac {
            Some(_) if vip.interface.as_deref() == Some(name) => netlink::index_of(&row.interface).is_none(),
            _ => row.interface == name || row.other_interfaces.iter().any(|other| other == name),
        };
        let mut links = vip.all().filter_map(|address| vip.link_of(address)).filter(|name| !is_used(name));
        let why = links.find_map(|name| match netlink::index_of(name) {
            None => Some(format!("it has no interface {name}")),
            Some(_) => {
                (row.owned_here && local::is_down(name)).then(|| format!("its interface {name} is down"))
            }
        })?;
        Some(format!("{} could no longer own {}: {why}", me.name, vip.name))
    }

    /// A check that the VIP would newly lack on this node as its owner, or on all nodes.
    fn missing_check(&self, vip: &Vip, row: &control::Vip) -> Option<String> {
        let is_owner = row.owned_here || self.trial.caution == Caution::AtStart;
        for name in vip.placement.named_checks() {
            let mut losers = self.allowed(vip).filter(|member| self.newly_lacks(member, name, row));
            let Some(first) = losers.clone().next() else { continue };
            let me = losers.find(|member| member.is_self);
            let is_known = self.allowed(vip).any(|member| {
                self.health(member, name).is_some() && (me.is_none() || reported(member, name).is_some())
            });
            if !is_known || is_owner && me.is_some() {
                return Some(format!(
                    "{} would fail on {}: it has no check {name}",
                    vip.name,
                    me.unwrap_or(first).name
                ));
            }
        }
        None
    }

    /// Why no node could serve the VIP, if the change is the cause.
    fn no_owner(&self, vip: &Vip, row: &control::Vip) -> Option<String> {
        let placement = &vip.placement;
        let names: Option<BTreeSet<String>> =
            self.next.checks_of(vip).map(|all| all.into_iter().map(|track| track.check).collect());
        let keeps_checks = placement.role == row.role && names == row.checks.clone().map(BTreeSet::from_iter);
        let keeps_shared_checks = self.settings.checks_before == self.settings.checks_after;
        let begins_releasing = self.settings.kept_if_all_failed && self.next.cluster.release_if_all_failed;
        if keeps_checks && keeps_shared_checks && placement.only == row.only && !begins_releasing {
            return None;
        }
        let is_forecast_valid = keeps_checks && keeps_shared_checks;
        let mut obstacles = Vec::new();
        for member in self.allowed(vip) {
            let obstacle = match self.obstacle(member, vip) {
                None if is_forecast_valid && row.unfit_nodes.contains(&member.name) => {
                    format!("cannot serve it (see `haclusterd explain {}`)", row.name)
                }
                obstacle => obstacle?,
            };
            obstacles.push(format!("{} {obstacle}", member.name));
        }
        if obstacles.is_empty() {
            obstacles.push("no known member may own it".into());
        }
        Some(format!("{} would have no owner: {}", vip.name, obstacles.join(", ")))
    }

    /// What would keep a member from owning the VIP, as the rest of a sentence.
    ///
    /// The engine's `unfit_nodes` only judges alive nodes, under the present settings. So this covers absent nodes, and the
    /// checks that a change can make decisive. All other rules belong to the engine's ranking.
    fn obstacle(&self, member: &Member, vip: &Vip) -> Option<String> {
        let is_start = self.trial.caution == Caution::AtStart;
        if member.state == MemberState::Failed || is_start && member.state != MemberState::Alive {
            return Some("is not alive".into());
        }
        if member.standby {
            return Some("is in standby".into());
        }

        for name in self.required_checks(member, vip) {
            match self.health(member, name) {
                None => return Some(format!("has no check {name}")),
                Some(Health::Failed) => return Some(format!("fails the check {name}")),
                Some(Health::Unknown) if is_start => {
                    return Some(format!("has no result of the check {name} yet"));
                }
                Some(_) => {}
            }
        }
        None
    }

    /// The checks that the member would have to pass to own the VIP.
    fn required_checks<'m>(&self, member: &'m Member, vip: &'m Vip) -> Vec<&'m String> {
        let mut required: Vec<&String> = vip.placement.role.iter().collect();
        if !self.next.cluster.release_if_all_failed {
            return required;
        }

        for check in &member.checks {
            let name = &check.name;
            let mut tracks = vip.placement.checks.iter().flatten().filter(|track| track.check == *name);
            let is_weighted = check.priority_change.is_some()
                || tracks.any(|track| track.weight.is_some() || track.reverse.is_some());
            let counts = vip.placement.counts(name) && !self.next.is_role(name);
            // The reason is that of the first part that fails, and the log disk comes last.
            if counts
                && !is_weighted
                && check.cause() != CheckCause::LogDisk
                && self.health(member, name).is_some()
            {
                required.push(name);
            }
        }
        required
    }

    /// The members that the new configuration would let own the VIP.
    fn allowed(&self, vip: &Vip) -> impl Iterator<Item = &Member> + Clone {
        let Snapshot { members, cluster, .. } = &self.trial.snapshot;
        members.iter().filter(|member| {
            member.role == Role::Member
                && member.state != MemberState::Left
                && !cluster.witnesses.contains(&member.name)
                && vip.placement.allows(&member.name)
        })
    }

    /// Whether the member would lack a check that has not counted against the VIP so far.
    fn newly_lacks(&self, member: &Member, check: &str, row: &control::Vip) -> bool {
        let was_named = row.checks.iter().flatten().chain(&row.role).any(|name| name == check);
        // A check that is already missing is reported as failed.
        let has_worked = reported(member, check).is_some_and(|health| health != Health::Failed);
        self.health(member, check).is_none() && (!was_named || has_worked)
    }

    /// The result of a check on a member after the change. `None`: the member would lack the check.
    fn health(&self, member: &Member, check: &str) -> Option<Health> {
        let is_here = self.next.checks.iter().any(|own| own.name == check);
        let before = self.settings.checks_before.get(check);
        let after = self.settings.checks_after.get(check);
        if !is_here && (member.is_self || before.is_some() && after.is_none()) {
            None
        } else if after.is_none() && before.is_some() && !member.is_self {
            // That node's file may have the check, as this one's does, but its role must not depend on a guess.
            reported(member, check).filter(|_| !self.next.is_role(check))
        } else if after.is_some() && before != after {
            Some(Health::Unknown)
        } else {
            reported(member, check).or(member.is_self.then_some(Health::Unknown))
        }
    }
}

fn reported(member: &Member, check: &str) -> Option<Health> {
    member.checks.iter().find(|state| state.name == check).map(|state| state.health)
}
