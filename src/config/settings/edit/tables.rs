//! `[cluster]` and `[[vip]]` with each value in one spelling, so that texts can be compared.

use crate::config::error::Problems;
use crate::config::key::{self, Flag, KeySpec, Scope};
use crate::config::parse::values::show;
use crate::config::parse::{place, syntax};
use crate::config::proxies::USUAL_FINISH;
use crate::config::settings::write::shared_vip;
use crate::config::settings::{for_node, parsed};
use crate::config::{Address, Cluster, ConfigError, ParsedSettings, Vip};
use haclusterd_proto::VipId;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use toml::Value;

/// The two keys that `profile` stands for.
pub(crate) const TIMERS: [&str; 2] = [key::cluster::ADVERT_INTERVAL.name(), key::cluster::LEASE.name()];

/// The tables of a file, or of the cluster settings, that are the same on all nodes.
#[derive(Debug, Clone, PartialEq)]
pub struct Shared {
    has_cluster: bool,
    pub(super) cluster: Table,
    pub(super) vips: Vec<SharedVip>,
    positions: BTreeMap<VipId, usize>,
    /// For each `[[vrrp]]`, the ID of a VIP with the same addresses.
    routers: BTreeSet<VipId>,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct SharedVip {
    pub id: VipId,
    pub name: String,
    /// The interface that the table names.
    pub interface: Option<String>,
    /// The table has keys of one host, and otherwise only says which VIP they are for.
    pub is_only_for_host: bool,
    /// A route has a `src` that is not a VIP, so other hosts could not use it.
    pub has_own_source: bool,
    pub table: Table,
    text: String,
}

/// The values of one table.
#[derive(Debug, Clone, PartialEq)]
pub(in crate::config) struct Table {
    /// True for a `[[vip]]`, false for `[cluster]`.
    is_vip: bool,
    /// Most keys are left out if they have their default.
    values: toml::Table,
    /// The keys that the text has.
    written: BTreeSet<String>,
}

impl Shared {
    /// Reads the shared tables of a file. `path` only appears in messages.
    ///
    /// # Errors
    /// If they have mistakes.
    pub(crate) fn of_file(text: &str, path: &Path) -> Result<Shared, ConfigError> {
        let root = syntax(text, path)?;
        let (cluster, vips) = for_node::shared_tables(&root, Problems::new(text, path))?;
        Ok(Shared::new(&cluster, &vips, &parsed::plain_table(&root)))
    }

    pub(super) fn of_parsed(settings: &ParsedSettings<'_>) -> Result<Shared, ConfigError> {
        let (cluster, vips) = settings.cluster_and_vips()?;
        Ok(Shared::new(&cluster, &vips, &settings.values()))
    }

    fn new(cluster: &Cluster, vips: &[Vip], file: &toml::Table) -> Shared {
        let written = file.get("vip").and_then(Value::as_array).into_iter().flatten();
        let vip = |(vip, written): (&Vip, &Value)| SharedVip {
            id: vip.id,
            name: vip.name.clone(),
            interface: vip.interface.clone().filter(|_| !vip.announce.is_routed()),
            is_only_for_host: is_only_for_host(vip, written),
            has_own_source: vip
                .routes
                .iter()
                .filter_map(|route| route.source)
                .any(|ip| !vips.iter().flat_map(Vip::ips).any(|own| own == ip)),
            table: Table::of_vip(vip, Some(written)),
            text: shared_vip(vip),
        };
        Shared {
            has_cluster: file.contains_key("cluster"),
            cluster: Table::of_cluster(cluster, file.get("cluster")),
            routers: file.get("vrrp").and_then(Value::as_array).into_iter().flatten().map(id_of).collect(),
            positions: vips.iter().enumerate().map(|(at, vip)| (vip.id, at)).collect(),
            vips: vips.iter().zip(written).map(vip).collect(),
        }
    }

    /// Reads the cluster settings.
    ///
    /// # Errors
    /// If this release cannot read them.
    pub(crate) fn of_settings(text: &str) -> Result<Shared, ConfigError> {
        Shared::of_parsed(&ParsedSettings::of_text(text)?)
    }

    /// A text with only the shared keys of a file, for [`Shared::of_file`]. It has no secrets.
    #[must_use]
    pub fn extract(file: &str) -> String {
        let mut file: toml::Table = file.parse().unwrap_or_default();
        file.retain(|name, _| key::scope_in(key::root::ALL, name) == Some(Scope::Cluster));
        let vips = file.get_mut("vip").and_then(Value::as_array_mut).into_iter().flatten();
        for vip in vips.filter_map(Value::as_table_mut) {
            vip.retain(|key, _| !is_host_key(key));
        }
        file.to_string()
    }

    /// The VIPs whose tables in a file only have keys of one host. [`Shared::extract`] leaves these keys out. Empty if the file has
    /// mistakes.
    #[must_use]
    pub(crate) fn only_for_host(file: &str) -> Vec<VipId> {
        let Ok(file) = ParsedSettings::of_text(file) else { return Vec::new() };
        let Ok((_, vips)) = file.cluster_and_vips() else { return Vec::new() };
        let values = file.values();
        let all = vips.iter().zip(values.get("vip").and_then(Value::as_array).into_iter().flatten());
        all.filter(|(vip, written)| is_only_for_host(vip, written)).map(|(vip, _)| vip.id).collect()
    }

    /// Whether the text has neither `[cluster]` nor `[[vip]]`.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_cluster && self.vips.is_empty()
    }

    /// The number of VIPs.
    #[must_use]
    pub(crate) fn count(&self) -> usize {
        self.vips.len()
    }

    /// The position of the VIP with the same addresses.
    pub(super) fn find(&self, vip: &SharedVip) -> Option<usize> {
        self.positions.get(&vip.id).copied()
    }

    /// Whether a `[[vrrp]]` has the addresses of the VIP.
    pub(super) fn has_router_for(&self, vip: &SharedVip) -> bool {
        self.routers.contains(&vip.id)
    }

    /// The position of the VIP with the same name.
    pub(super) fn named(&self, vip: &SharedVip) -> Option<usize> {
        self.vips.iter().position(|other| other.name == vip.name)
    }
}

impl SharedVip {
    pub(crate) fn to_toml(&self) -> String {
        self.text.clone()
    }

    /// The table of a VIP that has only these addresses.
    pub(crate) fn defaults(&self) -> Table {
        let text = format!(
            "[[vip]]\n{} = {}\n",
            key::vip::ADDRESSES.name(),
            self.table.text(key::vip::ADDRESSES.name())
        );
        let plain = Shared::of_settings(&text).ok().and_then(|mut shared| shared.vips.pop());
        Table { written: BTreeSet::new(), ..plain.map_or_else(|| self.table.clone(), |plain| plain.table) }
    }
}

impl Table {
    /// `written`: the table as the text has it.
    pub(crate) fn of_cluster(cluster: &Cluster, written: Option<&Value>) -> Table {
        let mut table = Table::new(&cluster.to_toml(), written);
        if table.written.remove(key::cluster::PROFILE.name()) {
            table.written.extend(TIMERS.map(String::from));
        }
        table
    }

    /// `written`: the table as the text has it.
    pub(crate) fn of_vip(vip: &Vip, written: Option<&Value>) -> Table {
        let text = shared_vip(&Vip { placement: vip.placement.sorted(), ..vip.clone() });
        Table { is_vip: true, ..Table::new(&text, written) }
    }

    /// `text`: a header, and keys in their one spelling.
    fn new(text: &str, written: Option<&Value>) -> Table {
        let keys = text.trim_start().split_once('\n').map_or("", |(_, keys)| keys);
        let written = written.and_then(Value::as_table).into_iter().flat_map(toml::Table::keys);
        let written = written.filter(|key| !is_host_key(key)).cloned().collect();
        Table { is_vip: false, values: keys.parse().unwrap_or_default(), written }
    }

    /// The keys that any of the tables has a value for, or has written.
    pub(crate) fn keys_of(tables: &[&Table]) -> BTreeSet<String> {
        tables.iter().flat_map(|table| table.values.keys().chain(&table.written)).cloned().collect()
    }

    /// `None`: the key has its default.
    pub(crate) fn get(&self, key: &str) -> Option<&Value> {
        self.values.get(key)
    }

    /// `None`: the key has neither a value nor a default.
    pub(crate) fn get_or_default(&self, key: &str) -> Option<Value> {
        let stays_by_role =
            self.get(key::vip::ROLE.name()).is_some() && self.get(key::vip::PREEMPT_DELAY.name()).is_none();
        match self.get(key) {
            Some(value) => Some(value.clone()),
            None if key == key::vip::PREEMPT.name() && stays_by_role => Some(false.into()),
            None => key::find(&[self.rows()], key)?.default_toml(),
        }
    }

    /// Whether the value is the `finish` that `init` has stored up to 0.6.0 for a VIP without that key. Nobody has changed it then.
    pub(crate) fn has_stored_default(&self, key: &str) -> bool {
        key == key::vip::FINISH.name() && self.get(key).and_then(Value::as_str) == Some(&show(USUAL_FINISH))
    }

    /// The keys that such a table can have.
    pub(crate) fn rows(&self) -> &'static [&'static KeySpec] {
        if self.is_vip { key::vip::ALL } else { key::cluster::ALL }
    }

    /// The table with the value that `other` has for one key.
    pub(crate) fn with_key_of(mut self, other: &Table, key: &str) -> Table {
        self.values.extend(other.get(key).map(|value| (key.to_owned(), value.clone())));
        self.written.insert(key.into());
        self
    }

    /// Whether the text has the key.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.written.contains(key)
    }

    /// The value of a key, for messages.
    pub(crate) fn text(&self, key: &str) -> String {
        self.get_or_default(key).map_or("(not set)".into(), |value| value.to_string())
    }

    /// The addresses without `dev` and `label`.
    pub(crate) fn nets(&self) -> BTreeSet<&str> {
        self.addresses().filter_map(|address| address.split(' ').next()).collect()
    }

    fn addresses(&self) -> impl Iterator<Item = &str> {
        self.get(key::vip::ADDRESSES.name())
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
    }

    /// Whether this table has the addresses of the `present` settings, apart from `dev` and `label`. False if it removes a
    /// `dev` that the settings got from the `old` file, because that edit must reach the settings too.
    pub(crate) fn only_places_addresses_of(&self, present: &Table, old: &Table) -> bool {
        let has_dev = |table: &Table| table.addresses().any(|address| address.contains(' '));
        let removes_dev = !has_dev(self)
            && has_dev(old)
            && old.get(key::vip::ADDRESSES.name()) == present.get(key::vip::ADDRESSES.name());
        self.nets() == present.nets() && !removes_dev
    }
}

/// See [`SharedVip::is_only_for_host`]. `written`: the VIP's table.
fn is_only_for_host(vip: &Vip, written: &Value) -> bool {
    let Some(table) = written.as_table() else { return false };
    let identifies = |key: &str| key::find(&[key::vip::ALL], key).is_some_and(|key| key.is(Flag::Identifies));
    let has_name = table.contains_key(key::vip::NAME.name());

    let mut others = table.keys().filter(|key| !identifies(key)).peekable();
    (others.peek().is_some() || vip.addresses.iter().any(Address::is_placed))
        && others.all(|key| is_host_key(key) || key::file_wins(key) && !has_name)
}

fn id_of(table: &Value) -> VipId {
    let all = table
        .get(key::vip::ADDRESSES.name())
        .map(|all| all.as_array().map_or(std::slice::from_ref(all), Vec::as_slice));
    let addresses = all.into_iter().flatten().filter_map(|text| place::address(text.as_str()?).ok());
    VipId::of(&addresses.map(|address| address.ip()).collect::<Vec<_>>())
}

/// Whether each host sets this key of a `[[vip]]` for itself.
fn is_host_key(name: &str) -> bool {
    match key::scope_in(key::vip::ALL, name) {
        Some(scope) => scope != Scope::Cluster,
        // A misspelled notify key is a mistake of this host, and not an edit of the cluster settings.
        None => name.starts_with(key::vip::NOTIFY.name()),
    }
}
