//! Lists the values that are in force on a node, and where each one comes from.

use super::edit::{Table, default_of};
use super::parse::shared::{NODE, inherited_keys};
use super::parse::values::show;
use super::{Config, Vip, cluster_and_vips, counterparts, key};
use haclusterd_proto::control::{ConfigTable, ConfigValue, Origin};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use toml::Value;
use toml::de::DeTable;

/// Keys that are shown even if they have their default.
const CLUSTER_KEYS: [&str; 3] = [key::ON_MINORITY, key::ALL_FAILED, key::STRICT_HEALTH];
const VIP_KEYS: [&str; 2] = [key::PREEMPT, key::PREEMPT_DELAY];
/// Keys that come first in a table.
const FIRST_KEYS: [&str; 3] = ["name", "kind", key::ADDRESSES];
/// Keys whose values are never shown.
const SECRETS: [&str; 2] = ["password", "hmac_keys"];
const HIDDEN: &str = "(hidden)";
/// Keys of checks, hooks and mail that are expected to differ between hosts.
const HOST_KEYS: [&str; 7] = ["name", "kind", "pid_file", "log_dirs", "interface", "hello", "router_id"];

/// What a node's file and the cluster settings say, and the configuration that was made of them.
#[derive(Debug)]
pub struct Sources<'c> {
    config: &'c Config,
    file: toml::Table,
    settings: toml::Table,
}

impl Sources<'_> {
    /// `settings`: empty if there are none.
    #[must_use]
    pub fn new<'c>(config: &'c Config, file: &str, settings: &str) -> Sources<'c> {
        Sources {
            config,
            file: file.parse().unwrap_or_default(),
            settings: settings.parse().unwrap_or_default(),
        }
    }

    /// All tables. Secrets are hidden.
    #[must_use]
    pub fn tables(&self) -> Vec<ConfigTable> {
        let Config { node, cluster, vips, .. } = self.config;
        let mut own = Values::of(self.file.get("node"), Origin::File);
        own.or_default("role", node.role.as_str());
        own.or_default("priority", i64::from(node.priority.0));
        own.or_default("realtime", node.realtime);
        own.or_default("track_connections", node.track_connections);
        let mut tables = vec![own.finish("node", false)];
        let mut shared =
            self.shared(&Table::of_cluster(cluster, self.shared_text().get("cluster")), &CLUSTER_KEYS);
        if self.config.later.is_some() {
            for key in [key::ADVERT_INTERVAL, key::LEASE] {
                shared.0.entry(key.into()).and_modify(|(_, origin)| *origin = Origin::LastStart);
            }
        }
        tables.push(shared.finish("cluster", false));
        let own_vips =
            cluster_and_vips(&self.file.to_string(), "".as_ref()).map(|(_, vips)| vips).unwrap_or_default();
        let own_tables: Vec<&Value> = list(&self.file, "vip").collect();
        for ((vip, written), at) in
            vips.iter().zip(list(self.shared_text(), "vip")).zip(counterparts(vips, &own_vips))
        {
            let mut values = self.vip(vip, written, at.and_then(|at| own_tables.get(at).copied()));
            if at.is_some_and(|at| own_vips[at].addresses.iter().any(|address| address.interface.is_some())) {
                values.0.entry(key::ADDRESSES.into()).and_modify(|(_, origin)| *origin = Origin::File);
            }
            tables.push(values.finish("vip", true));
        }
        for (label, mut values) in self.alerts_and_checks() {
            let kind = label.split(' ').next().unwrap_or_default();
            values.hide_secrets();
            tables.push(values.finish(kind, kind != "mail"));
        }
        let is_listed = |name: &str| ["node", "cluster", "vip", "check", "hook", "mail"].contains(&name);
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
    pub fn digests(&self) -> BTreeMap<String, u64> {
        let digest = |text: String| {
            let mut hasher = siphasher::sip::SipHasher13::new();
            hasher.write(self.without_own_address(&text).as_bytes());
            hasher.finish()
        };
        let mut digests = BTreeMap::new();
        for (label, values) in self.alerts_and_checks() {
            // Other nodes could find a password by its digest.
            let is_compared = |key: &str| !HOST_KEYS.contains(&key) && !SECRETS.contains(&key);
            let compared = values.0.iter().filter(|(key, _)| is_compared(key));
            let compared = compared.filter(|(_, (_, origin))| *origin != Origin::Default);
            digests.insert(
                label,
                digest(compared.map(|(key, (value, _))| format!("{key}={value}\n")).collect()),
            );
        }
        let notify = |vip: &Value| {
            let keys = vip.as_table().into_iter().flatten().filter(|(key, _)| key.starts_with("notify"));
            keys.map(|(key, value)| format!("{key}={value}\n")).collect::<String>()
        };
        let programs: BTreeSet<String> =
            list(&self.file, "vip").map(notify).filter(|text| !text.is_empty()).collect();
        if !programs.is_empty() {
            digests.insert("notify programs".into(), digest(programs.into_iter().collect()));
        }
        digests
    }

    /// The keys for which the node's file has other values than the cluster settings, such as `url of check nginx`.
    #[must_use]
    pub fn overrides(&self) -> Vec<String> {
        let mut keys = Vec::new();
        for (label, values) in self.alerts_and_checks() {
            let shared = find(&self.settings, &label).and_then(Value::as_table).into_iter().flatten();
            for (key, shared) in shared.filter(|(key, _)| !HOST_KEYS.contains(&key.as_str())) {
                if values
                    .0
                    .get(key)
                    .is_none_or(|(own, _)| self.without_own_address(&own.to_string()) != shared.to_string())
                {
                    keys.push(format!("{key} of {label}"));
                }
            }
        }
        keys
    }

    /// The keys of checks, hooks and mail that the `old` file had, and that now come from the cluster settings.
    #[must_use]
    pub fn inherited_since(&self, old: &Sources<'_>) -> Vec<String> {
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

    fn without_own_address(&self, text: &str) -> String {
        let own = self.config.node.listen.ip().to_string();
        text.replace(&format!("[{own}]"), NODE).replace(&own, NODE)
    }

    /// The text that has `[cluster]` and `[[vip]]`.
    fn shared_text(&self) -> &toml::Table {
        if self.config.settings > 0 { &self.settings } else { &self.file }
    }

    fn shared_origin(&self) -> Origin {
        if self.config.settings > 0 { Origin::Settings } else { Origin::File }
    }

    fn shared(&self, table: &Table, always: &[&str]) -> Values {
        let keys = Table::keys_of(&[table]).into_iter().chain(always.iter().map(|key| (*key).to_owned()));
        let value = |key: String| {
            let value = table.get(&key).cloned().or_else(|| default_of(&key))?;
            let origin = if table.has(&key) { self.shared_origin() } else { Origin::Default };
            Some((key, (value, origin)))
        };
        Values(keys.filter_map(value).collect())
    }

    fn vip(&self, vip: &Vip, written: &Value, own: Option<&Value>) -> Values {
        let mut values = self.shared(&Table::of_vip(vip, Some(written)), &VIP_KEYS);
        for (table, origin) in [(Some(written), self.shared_origin()), (own, Origin::File)] {
            let is_used = |key: &str| match key {
                "label" | "priority" => true,
                "smtp_alert" => table.and_then(|table| table[key].as_bool()) == Some(vip.notify.alert),
                _ => key.starts_with("notify") && (own.is_none() || origin == Origin::File),
            };
            values.0.extend(Values::of(table, origin).0.into_iter().filter(|(key, _)| is_used(key)));
        }
        if self.config.withheld.iter().any(|(id, _)| *id == vip.id) {
            values.0.retain(|key, _| !key.starts_with("notify"));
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
            let mut values = Values::of(shared, Origin::Settings);
            let texts = [own, shared].map(|table| table.and_then(Value::as_table).map(ToString::to_string));
            if let [Some(Ok(own)), Some(Ok(shared))] =
                texts.each_ref().map(|text| text.as_deref().map(DeTable::parse))
            {
                let inherited = inherited_keys(own.get_ref(), shared.get_ref());
                values.0.retain(|key, _| inherited.contains(key));
            }
            values.0.extend(Values::of(own, Origin::File).0);
            (label, values)
        };
        let mut all = Vec::new();
        for check in &self.config.checks {
            let (label, mut values) = merged(format!("check {}", check.name));
            values.or_default("name", check.name.as_str());
            values.or_default("kind", check.kind.word());
            values.or_default("interval", show(check.interval));
            values.or_default("timeout", show(check.timeout));
            values.or_default("rise", check.counting.rise);
            values.or_default("fall", check.counting.fall);
            values.or_default("weight", i64::from(check.counting.weight));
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

    fn or_default(&mut self, key: &str, value: impl Into<Value>) {
        self.0.entry(key.into()).or_insert((value.into(), Origin::Default));
    }

    fn hide_secrets(&mut self) {
        for (key, (value, origin)) in &mut self.0 {
            if SECRETS.contains(&key.as_str()) {
                *value = HIDDEN.into();
            } else if key == "webhook" && *origin == Origin::File {
                let url = value.as_str().unwrap_or_default();
                let server: Vec<&str> = url.split(['/', '?']).take(3).collect();
                *value = format!("{}/{HIDDEN}", server.join("/")).into();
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
        values.sort_by_key(|value| {
            FIRST_KEYS.iter().position(|key| *key == value.key).unwrap_or(FIRST_KEYS.len())
        });
        ConfigTable { table: table.into(), repeats, values }
    }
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

    #[test]
    fn digests_ignore_what_is_expected_to_differ() {
        let digests = |host: u8, file: &str| with(host, file, |sources| sources.digests());
        assert_eq!(digests(11, ""), digests(12, "[[check]]\nkind = 'nginx'\nfall = 5\npid_file = '/a'"));
        assert_ne!(digests(11, ""), digests(12, "[[check]]\nkind = 'nginx'\nfall = 3"));
        let own = |host: u8| format!("[[check]]\nkind = 'tcp'\naddress = '10.0.0.{host}:80'");
        assert_eq!(digests(11, &own(11)), digests(12, &own(12)));
    }
}
