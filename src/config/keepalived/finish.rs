//! Writes the haclusterd.toml of `haclusterd migrate --finish`, from the text that a migrated host runs.

use crate::config::file::set_node_key;
use crate::config::settings::settle;
use crate::config::{Config, key};
use toml_edit::{Array, ArrayOfTables, Item, Table, value};

/// Begins such a file, so that a repeated command knows that it may replace it.
pub(crate) const FINISHED_HEADER: &str =
    "# Written by haclusterd migrate --finish. After a change: haclusterd check && haclusterd reload\n\n";

const CLUSTER_COMMENT: &str = "\n# Once all hosts have finished, the cluster settings decide, also about all_failed: haclusterd settings show\n";

/// `both`: the translation in [`Mode::Both`](super::Mode::Both). `config`: what the member has made of it.
pub(crate) fn finished_toml(both: &str, config: &Config) -> Result<String, String> {
    let mut file = settle::parse(both)?;
    if let Some(node) = file[key::root::NODE.name()].as_table_mut() {
        node.decor_mut().set_prefix(FINISHED_HEADER);
    }
    if !config.node.seeds.is_empty() {
        let seeds: Array = config.node.seeds.iter().map(ToString::to_string).collect();
        set_node_key(&mut file, key::node::SEEDS.name(), seeds);
    }

    let cluster = settle::parse(&config.cluster.to_toml())?;
    let mut table = keys_of(cluster[key::root::CLUSTER.name()].as_table(), |_| true);
    table.decor_mut().set_prefix(CLUSTER_COMMENT);
    file[key::root::CLUSTER.name()] = Item::Table(table);

    // Sample files name a mail server that nobody has used. Alerts that it refuses would keep the site `DEGRADED`.
    if config.mail.is_some() && !sends_mail(config) {
        file[key::root::MAIL.name()][key::mail::ALERTS.name()] = value(false);
    }

    let routers = file.remove(key::root::VRRP.name()).and_then(|item| item.into_array_of_tables().ok());
    let mut routers = routers.unwrap_or_default();
    let mut instances = ArrayOfTables::new();
    let tables = file[key::root::VIP.name()].as_array_of_tables_mut().ok_or("the file has no VIP")?;
    for (table, vip) in tables.iter_mut().zip(&config.vips) {
        if vip.real_prefix {
            table[key::vip::REAL_PREFIX.name()] = value(true);
        }

        for follower in config.followers.iter().filter(|follower| follower.part_of == Some(vip.id)) {
            let notify = take_notify(&mut routers, &follower.vip.name);
            // Another host may have another name for the VIP, and write that into the cluster settings.
            let passes_name = follower.vip.notify.any.is_some() || config.fifo.is_some();
            if follower.group.is_none() && !passes_name {
                table.extend(notify);
            } else {
                let mut instance = Table::new();
                instance[key::instance::NAME.name()] = value(follower.instance_name());
                instance[key::instance::VIP.name()] = value(&vip.name);
                instance
                    .extend(follower.group.iter().map(|group| (key::instance::GROUP.name(), value(group))));
                instance.extend(notify);
                instances.push(instance);
            }
        }
    }

    file[key::root::INSTANCE.name()] = Item::ArrayOfTables(instances);
    file[key::root::VRRP.name()] = Item::ArrayOfTables(routers);
    Ok(file.to_string())
}

/// Whether an instance or a sync group has `smtp_alert`.
fn sends_mail(config: &Config) -> bool {
    config.instances().any(|router| router.vip.notify.alert)
        || config.groups.iter().any(|group| group.notify.alert)
}

/// Removes the virtual router with this name, and returns its keys for notifications.
fn take_notify(routers: &mut ArrayOfTables, name: &str) -> Table {
    let has_name = |table: &Table| table.get(key::vip::NAME.name()).and_then(Item::as_str) == Some(name);
    let router = routers.iter().find(|table| has_name(table));
    let notify = keys_of(router, |key| key.starts_with("notify") || key == "smtp_alert");

    routers.retain(|table| !has_name(table));
    notify
}

fn keys_of(table: Option<&Table>, is_wanted: fn(&str) -> bool) -> Table {
    let all = table.into_iter().flat_map(Table::iter);
    all.filter(|(key, _)| is_wanted(key)).map(|(key, item)| (key, item.clone())).collect()
}
