//! Updates the configuration file with the values of environment variables. The rest of the file stays unchanged.

use super::environment::{Environment, Router};
use crate::config;
use crate::config::file::set_node_key;
use ipnet::IpNet;
use std::net::SocketAddr;
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, value};

/// Name of the health check for `HACLUSTERD_CHECK_URL`.
const CHECK_NAME: &str = "HACLUSTERD_CHECK_URL";

/// Returns the updated text of the file. `listen` is the node's new address, or `None` if it stays. `last_vips`: the VIPs
/// that the variable had at the last start. `None`: not known.
pub(super) fn updated(
    text: &str,
    environment: &Environment,
    last_vips: Option<&[Vec<IpNet>]>,
    listen: Option<SocketAddr>,
) -> Result<String, String> {
    let mut file = config::settings::settle::parse(text)?;
    if let Some(listen) = listen {
        set_node_key(&mut file, "listen", listen.to_string());
    }
    if let Some(interface) = &environment.interface {
        set_node_key(&mut file, "interface", interface);
    }
    if let Some(priority) = environment.priority {
        set_node_key(&mut file, "priority", i64::from(priority.0));
    }
    if !environment.vips.is_empty() {
        update_vips(tables(&mut file, "vip")?, &environment.vips, last_vips);
    }
    if let Some(url) = &environment.check_url {
        let checks = tables(&mut file, "check")?;
        checks.retain(|check| check.get("name").and_then(Item::as_str) != Some(CHECK_NAME));
        checks.push(
            [("name", value(CHECK_NAME)), ("kind", value("http")), ("url", value(url.text.expose()))]
                .into_iter()
                .collect(),
        );
    }
    if let Some(router) = &environment.router {
        let routers = tables(&mut file, "vrrp")?;
        routers.clear();
        routers.push(router_table(router));
    }
    Ok(file.to_string())
}

/// Returns the tables `[[key]]` of the file.
fn tables<'f>(file: &'f mut DocumentMut, key: &str) -> Result<&'f mut ArrayOfTables, String> {
    let item = file.entry(key).or_insert(Item::ArrayOfTables(ArrayOfTables::new()));
    item.as_array_of_tables_mut()
        .ok_or_else(|| format!("{key} is not an array of tables: write each {key} as [[{key}]]"))
}

/// Removes the VIPs that are no longer `wanted`, and adds missing ones. Those that an operator has added to the file stay.
fn update_vips(tables: &mut ArrayOfTables, wanted: &[Vec<IpNet>], last: Option<&[Vec<IpNet>]>) {
    tables.retain(|table| {
        wanted.contains(&addresses(table)) || last.is_some_and(|last| !last.contains(&addresses(table)))
    });
    for vip in wanted {
        if !tables.iter().any(|table| addresses(table) == *vip) {
            tables.push([("addresses", address_list(vip))].into_iter().collect());
        }
    }
}

/// Returns the addresses of a `[[vip]]`, without further words such as `dev eth1`.
fn addresses(table: &Table) -> Vec<IpNet> {
    let all = table.get("addresses").and_then(Item::as_array).into_iter().flatten();
    let addresses = all.filter_map(|entry| entry.as_str()?.split_whitespace().next());
    addresses.filter_map(|address| config::vip_address(address).ok()).collect()
}

fn address_list(addresses: &[IpNet]) -> Item {
    value(addresses.iter().map(ToString::to_string).collect::<Array>())
}

/// Returns the `[[vrrp]]` of a virtual router. It uses VRRP version 2, like keepalived by default, or version 3 for IPv6.
fn router_table(router: &Router) -> Table {
    let ipv6 = router.addresses.iter().any(|net| net.addr().is_ipv6());
    let mut table: Table = [
        ("addresses", address_list(&router.addresses)),
        ("vrid", value(router.vrid)),
        ("version", value(if ipv6 { 3 } else { 2 })),
        ("priority", value(router.priority)),
        ("state", value(if router.master { "master" } else { "backup" })),
        ("advert_interval", value(format!("{}s", router.interval))),
    ]
    .into_iter()
    .collect();
    // With `state MASTER`, keepalived ignores `nopreempt`.
    if !router.preempt && !router.master {
        table.insert("preempt", value(false));
    }
    let peers = router.peers.iter().filter(|peer| !crate::io::sys::local::has_address(**peer));
    let peers: Array = peers.map(ToString::to_string).collect();
    if !peers.is_empty() {
        table.insert("unicast_peers", value(peers));
    }
    if let Some(password) = &router.password {
        table.insert("password", value(password.expose()));
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Kind};
    use std::path::Path;

    const FILE: &str = "# comment\n[node]\nname = \"lb1\"\nlisten = \"10.0.0.11:7946\"\npriority = 150 # highest\n\
                        interface = \"eth0\"\n\n[[vip]]\naddresses = [\"10.0.0.100/24\"]\npreempt = false\n";

    fn environment(variables: &[(&str, &str)]) -> Environment {
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Environment::read(variables).unwrap()
    }

    fn config(variables: &[(&str, &str)]) -> Config {
        let text = updated(FILE, &environment(variables), None, None).unwrap();
        Config::parse(&text, Path::new("t.toml")).unwrap()
    }

    #[test]
    fn vip_that_an_operator_has_added_stays() {
        let environment = environment(&[("HACLUSTERD_VIP", "10.9.0.1/24")]);
        let file = "[[vip]]\naddresses = ['10.9.0.2/24']\n[[vip]]\naddresses = ['10.9.0.3/24']\n";
        let text = updated(file, &environment, Some(&[vec!["10.9.0.2/24".parse().unwrap()]]), None).unwrap();
        assert_eq!(["10.9.0.1", "10.9.0.2", "10.9.0.3"].map(|ip| text.contains(ip)), [true, false, true]);
    }

    #[test]
    fn a_file_without_changes_stays_the_same() {
        let same = [("HACLUSTERD_VIP", "10.0.0.100/24"), ("HACLUSTERD_PRIORITY", "150")];
        for variables in [&[][..], &same] {
            assert_eq!(updated(FILE, &environment(variables), None, None).unwrap(), FILE);
        }
    }

    #[test]
    fn vips_are_added_and_removed_and_others_keep_their_keys() {
        let more = config(&[("HACLUSTERD_VIP", "10.0.0.100/24 10.0.0.101/24")]);
        assert_eq!(more.vips.iter().map(|vip| vip.preempt).collect::<Vec<_>>(), [false, true]);
        assert_eq!(config(&[("HACLUSTERD_VIP", "10.0.0.101/24")]).vips.len(), 1);
    }

    #[test]
    fn the_new_virtual_router_and_check_are_valid() {
        let variables = [
            ("KEEPALIVED_VIP", "10.0.0.200/24, 10.0.0.201/24"),
            ("KEEPALIVED_AUTH_PASS", "123456789"),
            ("HACLUSTERD_CHECK_URL", "http://127.0.0.1/"),
        ];
        let config = config(&variables);
        assert_eq!(config.routers[0].password, Some("12345678".into()));
        assert!(matches!(&config.checks[0].kind, Kind::Http(_)));
    }
}
