//! Lists the values that are in force on a node, and where each one comes from.

use super::edit::{TIMERS, Table};
use super::shared::NODE;
use crate::config::key::{self, Flag, KeySpec, Scope};
use crate::config::parse::values::show;
use crate::config::secret::{HIDDEN, only_server, without_login, without_query};
use crate::config::{Config, Vip, cluster_and_vips, counterparts};
use haclusterd_proto::control::{ConfigTable, ConfigValue, Origin};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::net::IpAddr;
use toml::Value;

/// What a node's file and the cluster settings say, and the configuration that was made of them.
#[derive(Debug)]
pub(crate) struct Sources<'c> {
    config: &'c Config,
    file_text: &'c str,
    file: toml::Table,
    settings: toml::Table,
}

impl Sources<'_> {
    /// `settings`: empty if there are none.
    #[must_use]
    pub(crate) fn new<'c>(config: &'c Config, file: &'c str, settings: &str) -> Sources<'c> {
        Sources {
            config,
            file_text: file,
            file: file.parse().unwrap_or_default(),
            settings: settings.parse().unwrap_or_default(),
        }
    }

    /// All tables. Secrets are hidden.
    #[must_use]
    pub(crate) fn tables(&self) -> Vec<ConfigTable> {
        let Config { node, cluster, vips, .. } = self.config;
        let mut own = Values::of(self.file.get("node"), Origin::File);
        own.or_default(key::node::ROLE, node.role.as_str());
        own.or_default(key::node::PRIORITY, i64::from(node.priority.0));
        own.or_default(key::node::DSCP, i64::from(node.dscp));
        own.or_default(key::node::REALTIME, node.realtime);
        own.or_default(key::node::TRACK_CONNECTIONS, node.track_connections);
        let mut tables = vec![own.finish("node", false)];
        let mut shared = self.shared(&Table::of_cluster(cluster, self.shared_text().get("cluster")));
        if self.config.later.is_some() {
            for key in TIMERS {
                shared.0.entry(key.into()).and_modify(|(_, origin)| *origin = Origin::LastStart);
            }
        }
        tables.push(shared.finish("cluster", false));
        let own_vips =
            cluster_and_vips(self.file_text, "".as_ref()).map(|(_, vips)| vips).unwrap_or_default();
        let own_tables: Vec<&Value> = list(&self.file, "vip").collect();
        for ((vip, written), at) in
            vips.iter().zip(list(self.shared_text(), "vip")).zip(counterparts(vips, &own_vips))
        {
            let mut values = self.vip(vip, written, at.and_then(|at| own_tables.get(at).copied()));
            values.or_default(key::vip::FINISH, show(self.config.finish(vip)));
            if at.is_some_and(|at| own_vips[at].addresses.iter().any(|address| address.interface.is_some())) {
                values
                    .0
                    .entry(key::vip::ADDRESSES.name().into())
                    .and_modify(|(_, origin)| *origin = Origin::File);
            }
            tables.push(values.finish("vip", true));
        }
        for (label, mut values) in self.alerts_and_checks() {
            let kind = label.split(' ').next().unwrap_or_default();
            values.hide_secrets();
            tables.push(values.finish(kind, kind != "mail"));
        }
        let is_listed =
            |name: &str| name == "node" || key::scope_in(key::root::ALL, name) != Some(Scope::Host);
        for (name, value) in self.file.iter().filter(|(name, _)| !is_listed(name)) {
            for table in value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice) {
                let mut values = Values::of(Some(table), Origin::File);
                values.hide_secrets();
                tables.push(values.finish(name, value.is_array()));
            }
        }
        tables
    }

    /// A digest of what the node's file adds to each check, hook and mail, by labels such as `check app`. Nodes with the
    /// same digests behave in the same way.
    #[must_use]
    pub(crate) fn digests(&self) -> BTreeMap<String, u64> {
        let digest = |text: String| {
            let mut hasher = siphasher::sip::SipHasher13::new();
            hasher.write(text.as_bytes());
            hasher.finish()
        };
        let mut digests = BTreeMap::new();
        for (label, values) in self.alerts_and_checks() {
            // Other nodes could find a password by its digest.
            let is_compared = |key: &str| !has_flag(key, Flag::MayDiffer) && !has_flag(key, Flag::Secret);
            let compared = values.0.iter().filter(|(key, _)| is_compared(key));
            let compared = compared.filter(|(_, (_, origin))| *origin != Origin::Default);
            let shared = find(&self.settings, &label);
            let lines = compared.map(|(key, (value, _))| {
                let value = &match value {
                    Value::String(url) if has_flag(key, Flag::SecretUrl) => without_login(url).into(),
                    other => other.clone(),
                };
                format!("{key}={}\n", self.comparable(value, shared.and_then(|table| table.get(key))))
            });
            let text = lines.collect();
            digests.insert(label, digest(text));
        }
        let notify = |vip: &Value| {
            let keys = vip.as_table().into_iter().flatten().filter(|(key, _)| is_notify(key));
            keys.map(|(key, value)| format!("{key}={value}\n")).collect::<String>()
        };
        let programs: BTreeSet<String> =
            list(&self.file, "vip").map(notify).filter(|text| !text.is_empty()).collect();
        if !programs.is_empty() {
            let text: String = programs.into_iter().collect();
            digests.insert("notify programs".into(), digest(self.without_own_address(&text)));
        }
        digests
    }

    /// The keys for which the node's file has other values than the cluster settings, such as `url of check nginx`.
    #[must_use]
    pub(crate) fn overrides(&self) -> Vec<String> {
        let mut keys = Vec::new();
        for (label, values) in self.alerts_and_checks() {
            let shared = find(&self.settings, &label).and_then(Value::as_table).into_iter().flatten();
            for (key, shared) in shared.filter(|(key, _)| !has_flag(key, Flag::MayDiffer)) {
                if values
                    .0
                    .get(key)
                    .is_none_or(|(own, _)| self.comparable(own, Some(shared)) != shared.to_string())
                {
                    keys.push(format!("{key} of {label}"));
                }
            }
        }
        keys.extend(self.overridden_routing());
        keys
    }

    /// The routes and rules that are not those of the cluster settings, such as `routes of vip web`.
    fn overridden_routing(&self) -> Vec<String> {
        let mut keys = Vec::new();
        if !self.config.vips.iter().any(|vip| vip.has_own_routes || vip.has_own_rules) {
            return keys;
        }
        let Ok((_, shared)) = cluster_and_vips(&self.settings.to_string(), "".as_ref()) else { return keys };
        for (vip, shared) in self.config.vips.iter().zip(shared) {
            if vip.routes != shared.routes {
                keys.push(format!("routes of vip {}", vip.name));
            }
            if vip.rules != shared.rules {
                keys.push(format!("rules of vip {}", vip.name));
            }
        }
        keys
    }

    /// The keys of checks, hooks and mail that the `old` file had, and that now come from the cluster settings.
    #[must_use]
    pub(crate) fn inherited_since(&self, old: &Sources<'_>) -> Vec<String> {
        let mut keys = Vec::new();
        for (label, values) in self.alerts_and_checks() {
            let Some(before) = find(&old.file, &label) else { continue };
            if find(&self.file, &label).is_none() {
                keys.push(label);
                continue;
            }
            let inherited = values
                .0
                .iter()
                .filter(|(key, (_, origin))| *origin == Origin::Settings && before.get(key).is_some());
            keys.extend(inherited.map(|(key, _)| format!("{key} of {label}")));
        }
        keys
    }

    /// The text by which nodes compare a value. An address in the `shared` value means the same host on all nodes.
    fn comparable(&self, value: &Value, shared: Option<&Value>) -> String {
        if shared == Some(value) { value.to_string() } else { self.without_own_address(&value.to_string()) }
    }

    /// Replaces each whole address that is this node's by [`NODE`].
    fn without_own_address(&self, text: &str) -> String {
        let own = self.config.node.listen.ip();
        let is_separator = |c: char| !(c.is_ascii_hexdigit() || c == '.' || c == ':' && own.is_ipv6());
        let mut replaced = String::new();
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            replaced += if word.parse::<IpAddr>() == Ok(own) { NODE } else { word };
            replaced += &piece[word.len()..];
        }
        replaced.replace(&format!("[{NODE}]"), NODE)
    }

    /// The text that has `[cluster]` and `[[vip]]`.
    fn shared_text(&self) -> &toml::Table {
        if self.config.settings > 0 { &self.settings } else { &self.file }
    }

    fn shared_origin(&self) -> Origin {
        if self.config.settings > 0 { Origin::Settings } else { Origin::File }
    }

    fn shared(&self, table: &Table) -> Values {
        let always = table.rows().iter().filter(|key| key.is(Flag::AlwaysShown));
        let keys = Table::keys_of(&[table]).into_iter().chain(always.map(|key| key.name().to_owned()));
        let value = |key: String| {
            let value = table.get_or_default(&key)?;
            let origin = if table.has(&key) { self.shared_origin() } else { Origin::Default };
            Some((key, (value, origin)))
        };
        Values(keys.filter_map(value).collect())
    }

    fn vip(&self, vip: &Vip, written: &Value, own: Option<&Value>) -> Values {
        let mut values = self.shared(&Table::of_vip(vip, Some(written)));
        for (table, origin) in [(Some(written), self.shared_origin()), (own, Origin::File)] {
            let is_used = |name: &str| match key::scope_in(key::vip::ALL, name) {
                _ if name == key::vip::ROUTES.name() => origin != Origin::File || vip.has_own_routes,
                _ if name == key::vip::RULES.name() => origin != Origin::File || vip.has_own_rules,
                None | Some(Scope::Cluster) => false,
                Some(Scope::Withheld) => own.is_none() || origin == Origin::File,
                _ if name == key::vip::SMTP_ALERT.name() => {
                    table.and_then(|table| table[name].as_bool()) == Some(vip.notify.alert)
                }
                // The interface in force is added below.
                _ => name != key::vip::INTERFACE.name(),
            };
            values.0.extend(Values::of(table, origin).0.into_iter().filter(|(key, _)| is_used(key)));
        }
        if self.config.withheld.iter().any(|(id, _)| *id == vip.id) {
            values.0.retain(|key, _| !is_notify(key));
        }
        if let Some(interface) = &vip.interface {
            let origin = if vip.announce.is_routed() {
                Origin::Default
            } else if vip.is_placed_by_subnet() {
                Origin::Subnet
            } else if !vip.has_own_interface && written.get("interface").is_some() {
                Origin::Settings
            } else {
                Origin::File
            };
            values.0.insert("interface".into(), (interface.as_str().into(), origin));
        }
        values
    }

    /// The checks, hooks and mail that are in force, each with a label such as `check app`.
    fn alerts_and_checks(&self) -> Vec<(String, Values)> {
        let merged = |label: String| {
            let (own, shared) = (find(&self.file, &label), find(&self.settings, &label));
            let mut shared = Values::of(shared, Origin::Settings);
            if own.is_none() {
                return (label, shared);
            }

            let mut values = Values::of(own, Origin::File);
            for key in self.config.copies.taken(&label) {
                values.0.remove(key);
                values.0.extend(shared.0.remove_entry(key));
            }
            (label, values)
        };
        let mut all = Vec::new();
        for check in &self.config.checks {
            let (label, mut values) = merged(format!("check {}", check.name));
            values.or_default(key::check::NAME, check.name.as_str());
            values.or_default(key::check::KIND, check.kind.word());
            values.or_default(key::check::INTERVAL, show(check.interval));
            values.or_default(key::check::TIMEOUT, show(check.timeout));
            values.or_default(key::check::RISE, check.counting.rise);
            values.or_default(key::check::FALL, check.counting.fall);
            values.or_default(key::check::WEIGHT, i64::from(check.counting.weight));
            all.push((label, values));
        }
        all.extend(self.config.hooks.iter().map(|hook| merged(format!("hook {}", hook.name))));
        all.extend(self.config.mail.as_ref().map(|_| merged("mail".into())));
        all
    }
}

/// The values of one table by their keys.
struct Values(BTreeMap<String, (Value, Origin)>);

impl Values {
    fn of(table: Option<&Value>, origin: Origin) -> Values {
        let all = table.and_then(Value::as_table).into_iter().flatten();
        Values(all.map(|(key, value)| (key.clone(), (value.clone(), origin))).collect())
    }

    fn or_default(&mut self, key: &KeySpec, value: impl Into<Value>) {
        self.0.entry(key.name().into()).or_insert((value.into(), Origin::Default));
    }

    fn hide_secrets(&mut self) {
        for (key, (value, origin)) in &mut self.0 {
            if *origin == Origin::File {
                hide_secrets(key, value);
            }
        }
    }

    fn finish(self, table: &str, repeats: bool) -> ConfigTable {
        let value = |(key, (value, origin)): (String, (Value, Origin))| ConfigValue {
            key,
            value: value.to_string(),
            origin,
        };
        let mut values: Vec<ConfigValue> = self.0.into_iter().map(value).collect();
        values.sort_by_cached_key(|value| {
            key::names_with(Flag::Identifies).position(|name| name == value.key).unwrap_or(usize::MAX)
        });
        ConfigTable { table: table.into(), repeats, values }
    }
}

/// Hides the secrets in a value of the node's file, also in inner tables such as `[[service.check]]`.
fn hide_secrets(key: &str, value: &mut Value) {
    match value {
        _ if has_flag(key, Flag::Secret) => *value = HIDDEN.into(),
        Value::String(url) if has_flag(key, Flag::SecretUrl) => *url = only_server(url),
        Value::String(url) if has_flag(key, Flag::SecretQuery) => *url = without_query(url),
        Value::Array(all) => all.iter_mut().for_each(|one| hide_secrets(key, one)),
        Value::Table(table) => table.iter_mut().for_each(|(key, one)| hide_secrets(key, one)),
        _ => {}
    }
}

/// Whether a key with this name has the flag, in any table.
fn has_flag(name: &str, flag: Flag) -> bool {
    key::names_with(flag).any(|flagged| flagged == name)
}

/// Whether this key of a `[[vip]]` names a notify program or its user.
fn is_notify(name: &str) -> bool {
    key::scope_in(key::vip::ALL, name) == Some(Scope::Withheld)
}

fn list<'t>(text: &'t toml::Table, name: &str) -> impl Iterator<Item = &'t Value> + use<'t> {
    text.get(name).and_then(Value::as_array).into_iter().flatten()
}

/// The table with a label such as `check app` or `mail`.
fn find<'t>(text: &'t toml::Table, label: &str) -> Option<&'t Value> {
    let Some((table, name)) = label.split_once(' ') else { return text.get(label) };
    let name_of =
        |table: &Value| table.get("name").and_then(Value::as_str).map(|name| name.trim().to_owned());
    list(text, table).find(|table| name_of(table).unwrap_or_else(|| kind(table)) == name)
}

fn kind(check: &Value) -> String {
    check.get("kind").and_then(Value::as_str).unwrap_or_default().trim().to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;
    use haclusterd_proto::settings::Settings;

    const SETTINGS: &str = "[cluster]\nprofile = 'wan'\n[[vip]]\naddresses = ['10.0.0.9']\npreempt = false\n\
                            [[check]]\nkind = 'nginx'\nfall = 5\nrise = 2\n[[hook]]\nname = 'chat'\n";

    fn with<T>(host: u8, file: &str, read: impl Fn(&Sources<'_>) -> T) -> T {
        let file = format!("[node]\nname = 'lb1'\nlisten = '10.0.0.{host}'\ninterface = 'eth0'\n{file}");
        let settings = Settings { version: 3, text: SETTINGS.into() };
        read(&Sources::new(
            &Config::parse_with(&file, "h.toml".as_ref(), Some(&settings)).unwrap(),
            &file,
            SETTINGS,
        ))
    }

    #[test]
    fn each_value_has_its_origin_and_secrets_are_hidden() {
        let file = "[[vip]]\naddresses = '10.0.0.9'\npreempt = true\npriority = 7\n[[check]]\nkind = 'nginx'\nfall = 3\n\
                    [[hook]]\nname = 'chat'\nwebhook = 'https://chat.example.com/T0KEN'\n\
                    [[vrrp]]\nvrid = 1\nversion = 2\naddresses = ['10.0.0.8']\npassword = 'T0KEN'\n";
        let lines = |table: ConfigTable| {
            table
                .values
                .into_iter()
                .map(move |one| format!("{}.{} = {} {:?}\n", table.table, one.key, one.value, one.origin))
        };
        let text: String = with(11, file, |sources| sources.tables()).into_iter().flat_map(lines).collect();
        for line in [
            "node.priority = 100 Default",
            "cluster.lease = \"2s\" Settings",
            "cluster.on_minority = \"hold\" Default",
            "vip.preempt = false Settings",
            "vip.priority = 7 File",
            "vip.interface = \"eth0\" File",
            "check.fall = 3 File",
            "check.rise = 2 Settings",
            "hook.webhook = \"https://chat.example.com/(hidden)\" File",
            "vrrp.vrid = 1 File",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
        assert!(!text.contains("T0KEN"), "{text}");
        assert_eq!(with(11, file, |sources| sources.overrides()), ["fall of check nginx"]);
    }

    /// The digests and overrides of the node with this address.
    fn report(listen: &str, file: &str, shared: &str) -> (BTreeMap<String, u64>, Vec<String>) {
        let file = format!("[node]\nname = 'lb1'\nlisten = '{listen}:7946'\ninterface = 'eth0'\n{file}");
        let settings = Settings { version: 3, text: shared.into() };
        let config = Config::parse_with(&file, "h.toml".as_ref(), Some(&settings)).unwrap();
        let sources = Sources::new(&config, &file, shared);
        (sources.digests(), sources.overrides())
    }

    #[test]
    fn only_a_whole_address_in_the_file_is_the_nodes_own() {
        let mail = |host: &str| format!("[mail]\nserver = '{host}:25'\nfrom = 'a@b'\nto = 'c@d'");
        for (one, two, similar) in [
            ("10.0.0.11", "10.0.0.12", "10.0.0.110"),
            ("10.0.0.11", "10.0.0.12", "110.0.0.11"),
            ("[fd00::1]", "[fd00::2]", "[fd00::1:a]"),
        ] {
            let (similar, own) = (mail(similar), mail(one));
            for (file, shared) in [("", &*similar), (&*similar, ""), ("", &*own), (&*own, &*own)] {
                assert_eq!(report(one, file, shared), report(two, file, shared), "{file}{shared}");
            }
            assert_eq!(report(one, &own, ""), report(two, &mail(two), ""));
        }
    }

    #[test]
    fn digests_ignore_what_is_expected_to_differ() {
        let digests = |host: u8, file: &str| with(host, file, |sources| sources.digests());
        assert_eq!(digests(11, ""), digests(12, "[[check]]\nkind = 'nginx'\nfall = 5\npid_file = '/a'"));
        assert_ne!(digests(11, ""), digests(12, "[[check]]\nkind = 'nginx'\nfall = 3"));
        let own = |host: u8| format!("[[check]]\nkind = 'tcp'\naddress = '10.0.0.{host}:80'");
        assert_eq!(digests(11, &own(11)), digests(12, &own(12)));
    }
}
