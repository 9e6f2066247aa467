//! Reads the cluster settings for one node.

use super::parsed::{self, ParsedSettings};
use super::shared;
use crate::config::error::Problems;
use crate::config::hooks::Notify;
use crate::config::parse::section::Section;
use crate::config::parse::{Seen, check, cluster, hooks, routing, syntax, vips};
use crate::config::{Address, Cluster, ConfigError, Copies, Node, Vip, key};
use haclusterd_proto::settings::Settings;
use haclusterd_proto::{Priority, Role, VipId};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use toml::de::DeTable;

pub(super) struct ClusterSettings<'t> {
    pub cluster: Cluster,
    pub vips: Vec<Vip>,
    pub seen: Seen,
    /// All tables, with this node's address and the paths of the programs filled in.
    pub tables: DeTable<'t>,
    /// See [`crate::config::Config::withheld`].
    pub withheld: Vec<(VipId, Notify)>,
    /// See [`crate::config::Config::unused_notify`].
    pub unused_notify: Vec<String>,
    /// Those of routes and rules.
    pub copies: Copies,
}

/// Parses the cluster settings for this node. `own` are the VIPs of its file: they set the interfaces, labels, priorities,
/// routes, rules and notifications on this host. `programs`: the directory of the programs that the settings may name.
pub(super) fn read<'t>(
    settings: &ParsedSettings<'t>,
    node: &Node,
    own: &[Vip],
    programs: &Path,
    past: &Copies,
) -> Result<ClusterSettings<'t>, ConfigError> {
    let path = parsed::label(settings.version());
    let mut problems = Problems::new(settings.text(), &path);
    let mut tables = settings.root().clone();
    shared::restrict(&mut tables, &mut problems, node.listen.ip(), programs);
    if problems.exist() {
        return problems.into_result(None);
    }
    let mut file = Section::of_settings(&tables);
    let cluster = cluster::read(&mut file.table(&mut problems, key::root::CLUSTER), &mut problems);
    let node = Node { interface: node.interface.clone().or_else(|| only_interface(own)), ..node.clone() };
    let with_interface =
        own.iter().filter(|vip| vip.interface.is_some() && !vip.announce.is_routed()).flat_map(Vip::ips);
    let mut seen = Seen { with_interface: with_interface.collect(), ..Seen::new(&node) };
    let mut vips = vips(&mut file, &mut problems, Some(&node), &mut seen);
    // Only to report mistakes with their lines. The values are read once the node's file is merged with them.
    check::checks(&mut file, &mut problems, false);
    hooks::shared_hooks(&mut file, &mut problems);
    hooks::mail(&mut file, &mut problems);
    file.report_unknown_keys(&mut problems);

    let mut copies = Copies::default();
    let own = &copies.compare_routing(past, own, &vips);
    let counterparts = counterparts(&vips, own);
    let mut unused_notify = Vec::new();
    for (at, vip) in own.iter().enumerate() {
        if vip.notify != Notify::default() && !counterparts.contains(&Some(at)) {
            unused_notify.push(vip.name.clone());
        }
    }

    let mut withheld = Vec::new();
    for (at, vip) in counterparts.into_iter().zip(&mut vips) {
        let alert = Notify { alert: vip.notify.alert, ..Notify::default() };
        let notify = Notify { alert: false, ..std::mem::replace(&mut vip.notify, alert) };
        (vip.has_own_interface, vip.has_own_routes, vip.has_own_rules) = (false, false, false);
        match at {
            Some(at) => keep_local_keys(vip, &own[at]),
            None if notify != Notify::default() => withheld.push((vip.id, notify)),
            None => {}
        }
    }
    routing::keep_unique(&mut vips, &mut seen);
    seen.vips.clone_from(&vips);
    seen.with_interface.clear();
    problems.into_result(cluster.map(|cluster| ClusterSettings {
        cluster,
        vips,
        seen,
        tables,
        withheld,
        unused_notify,
        copies,
    }))
}

/// Returns true if this release understands the cluster settings. They may still not fit a node's own file.
#[must_use]
pub(crate) fn is_readable(settings: &Settings) -> bool {
    let Ok(settings) = ParsedSettings::parse(settings) else { return false };
    read(&settings, &any_node(), &[], Path::new("/"), &Copies::default()).is_ok()
}

/// Parses only `[cluster]` and `[[vip]]` of a file or of the cluster settings. `path` only appears in messages.
///
/// # Errors
/// If these tables have mistakes.
pub(crate) fn cluster_and_vips(text: &str, path: &Path) -> Result<(Cluster, Vec<Vip>), ConfigError> {
    shared_tables(&syntax(text, path)?, Problems::new(text, path))
}

/// Like [`cluster_and_vips`], for a text that is already parsed.
pub(super) fn shared_tables<'t>(
    root: &'t DeTable<'t>,
    mut problems: Problems<'_>,
) -> Result<(Cluster, Vec<Vip>), ConfigError> {
    let mut file = Section::of_file(root);
    let cluster = cluster::read(&mut file.table(&mut problems, key::root::CLUSTER), &mut problems);
    let vips = vips(&mut file, &mut problems, Some(&any_node()), &mut Seen::default());
    problems.into_result(cluster.map(|cluster| (cluster, vips)))
}

/// For each VIP of the cluster settings, the position of the file's VIP that has one of its addresses. If there is
/// none, that of the VIP with the same name.
#[must_use]
pub(crate) fn counterparts(vips: &[Vip], own: &[Vip]) -> Vec<Option<usize>> {
    let by_ip: BTreeMap<_, usize> =
        own.iter().enumerate().flat_map(|(at, vip)| vip.ips().map(move |ip| (ip, at))).collect();
    let found: Vec<Option<usize>> =
        vips.iter().map(|vip| vip.ips().find_map(|ip| by_ip.get(&ip).copied())).collect();
    let by_name =
        |vip: &Vip| own.iter().position(|own| own.name == vip.name).filter(|at| !found.contains(&Some(*at)));
    vips.iter().zip(&found).map(|(vip, at)| at.or_else(|| by_name(vip))).collect()
}

/// The interface that all VIPs of the file name, if it is the same. It replaces a missing `node.interface`.
fn only_interface(own: &[Vip]) -> Option<String> {
    let mut all = own.iter().filter(|vip| !vip.announce.is_routed()).filter_map(|vip| vip.interface.as_ref());
    let first = all.next()?;
    all.all(|other| other == first).then(|| first.clone())
}

/// Copies the keys of this host from `own`, a VIP of the node's file, into a VIP of the cluster settings.
fn keep_local_keys(vip: &mut Vip, own: &Vip) {
    if !vip.announce.is_routed() && !own.announce.is_routed() {
        if own.has_own_interface {
            vip.interface.clone_from(&own.interface);
            vip.has_own_interface = true;
        }
        for address in &mut vip.addresses {
            if let Some(own) = own.addresses.iter().find(|own| own.ip() == address.ip() && own.is_placed()) {
                *address = Address { net: address.net, ..own.clone() };
            }
        }
    }
    if own.has_own_routes {
        vip.routes.clone_from(&own.routes);
        vip.has_own_routes = true;
    }
    if own.has_own_rules {
        vip.rules.clone_from(&own.rules);
        vip.has_own_rules = true;
    }
    // Settings that are made from a file leave a delay of zero out.
    vip.preempts_at_once |= own.preempts_at_once;
    vip.priority = own.priority;
    vip.notify = Notify { alert: vip.notify.alert || own.notify.alert, ..own.notify.clone() };
}

/// A node that fits all settings: no VIP can have its address, and a witness needs no interface.
fn any_node() -> Node {
    Node {
        name: String::new(),
        listen: (Ipv4Addr::UNSPECIFIED, 0).into(),
        second_listen: None,
        role: Role::Witness,
        priority: Priority::DEFAULT,
        interface: None,
        seeds: Vec::new(),
        seed_names: Vec::new(),
        token_file: None,
        dscp: 0,
        notify_wait: None,
        realtime: false,
        track_connections: false,
        cloud_token_file: PathBuf::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    const NODE: &str = "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n";

    fn parse(file: &str, shared: &str) -> Result<Config, String> {
        let settings = Settings { version: 7, text: shared.into() };
        let config = Config::parse_with(&format!("{NODE}{file}"), Path::new("h.toml"), Some(&settings));
        config.map_err(|error| error.to_string())
    }

    #[test]
    fn cluster_settings_replace_the_file_except_for_local_keys() {
        let file = "[cluster]\nprofile = 'wan'\n[[vip]]\naddresses = ['10.0.0.8']\n[[vip]]\nname = 'mine'\ninterface = 'eth7'\n\
                    preempt = false\naddresses = ['10.0.0.9']\nnotify_master = ['/bin/true']\n";
        let config =
            parse(file, "[cluster]\nprofile = 'fast'\n[[vip]]\nname = 'web'\naddresses = ['10.0.0.9']")
                .unwrap();
        assert_eq!((config.settings, config.cluster.timers.lease.as_millis()), (7, 150));
        let [web] = config.vips.as_slice() else { panic!("{:?}", config.vips) };
        assert_eq!((web.name.as_str(), web.interface.as_deref(), web.preempt), ("web", Some("eth7"), true));
        assert!(web.notify.master.is_some());
    }

    #[test]
    fn interface_and_alert_of_the_settings_count_although_the_file_has_the_vip() {
        let vip = "[[vip]]\naddresses = ['10.0.0.9']\n";
        let config = parse(vip, &format!("{vip}interface = 'eth1'\nsmtp_alert = true")).unwrap();
        assert_eq!((config.vips[0].interface.as_deref(), config.vips[0].notify.alert), (Some("eth1"), true));
    }

    #[test]
    fn keys_of_this_host_stay_when_the_settings_change_the_addresses() {
        let file = "[[vip]]\nname = 'web'\naddresses = ['10.0.0.9/24']\ninterface = 'eth1'\npriority = 7";
        for keys in ["addresses = ['10.0.0.9/25', 'fd00::9']", "name = 'web'\naddresses = ['10.0.0.8']"] {
            let vip = &parse(file, &format!("[[vip]]\n{keys}")).unwrap().vips[0];
            assert_eq!((vip.interface.as_deref(), vip.priority), (Some("eth1"), Some(Priority(7))));
        }
    }

    #[test]
    fn routes_and_rules_of_the_file_replace_the_shared_ones() {
        let vip = "[[vip]]\naddresses = '10.0.0.9'\n";
        let (route, rule) = ("default dev eth0", "fwmark 1 table 1");
        let shared = format!("{vip}routes = '{route}'\nrules = '{rule}'");
        for (keys, expected) in [
            ("", vec![route, rule]),
            ("routes = 'default dev eth1'", vec!["default dev eth1", rule]),
            ("routes = []\nrules = 'fwmark 2 table 1'", vec!["fwmark 2 table 1"]),
        ] {
            let Vip { routes, rules, .. } = &parse(&format!("{vip}{keys}"), &shared).unwrap().vips[0];
            let texts = routes.iter().map(|route| &*route.text).chain(rules.iter().map(|rule| &*rule.text));
            assert_eq!(texts.collect::<Vec<_>>(), expected);
        }
        let moved = format!("{vip}{}", shared.replace("0.9", "0.8"));
        assert_eq!(parse(&shared, &moved).unwrap().vips.iter().flat_map(|vip| &vip.routes).count(), 1);
    }

    #[test]
    fn notify_programs_of_the_settings_are_withheld() {
        let config = parse("", "[[vip]]\naddresses = ['10.0.0.9']\nnotify_master = ['/bin/sh']").unwrap();
        assert_eq!((&config.vips[0].notify, config.withheld.len()), (&Notify::default(), 1));
    }

    #[test]
    fn virtual_router_may_have_the_addresses_of_a_vip_in_the_cluster_settings() {
        let addresses = "interface = 'eth7'\naddresses = ['10.0.0.9/24 label eth7:web']\n";
        let file = format!("[[vip]]\n{addresses}[[vrrp]]\nvrid = 1\n{addresses}");
        parse(&file, "[[vip]]\naddresses = ['10.0.0.9/24']").unwrap();
    }

    #[test]
    fn node_needs_no_interface_if_its_file_names_one_for_each_vip() {
        let vips = "[[vip]]\naddresses = ['10.0.0.9']\n#a\n[[vip]]\naddresses = ['10.1.0.9']\n#b\n";
        let own = vips.replace("#a", "interface = 'eth0'").replace("#b", "interface = 'eth1'");
        let file = NODE.replace("interface = 'eth0'\n", &own);
        let parse =
            |text| Config::parse_with(&file, Path::new("h.toml"), Some(&Settings { version: 1, text }));
        assert_eq!(parse(vips.into()).unwrap().vips[1].interface.as_deref(), Some("eth1"));
        let error = parse(vips.replace("10.1.0.9", "10.1.0.8")).unwrap_err();
        assert!(error.to_string().contains("vip.interface: missing"));
    }

    #[test]
    fn mistakes_in_cluster_settings_name_version_and_line() {
        let error = parse("", "[cluster]\n[[vip]]\naddresses = ['10.0.0.11']").unwrap_err();
        assert!(error.starts_with("cluster settings (version 7):3: vip.addresses: "), "{error}");
        let error = parse(
            "[[vrrp]]\nvrid = 1\naddresses = ['10.0.0.9', '10.0.0.8']",
            "[[vip]]\naddresses = ['10.0.0.9']",
        );
        assert!(error.unwrap_err().starts_with("h.toml:"));
    }

    /// Otherwise, the hook of one node could keep that node from using new cluster settings.
    #[test]
    fn hook_may_name_a_vip_that_the_cluster_settings_lack() {
        let hook = "[[hook]]\nname = 'a'\ncommand = ['/bin/true']\nvips = ['later']\n";
        assert!(parse(hook, "").unwrap().advice()[0].contains("no VIP is named later"));
        assert!(Config::parse(&format!("{NODE}{hook}"), Path::new("h.toml")).is_err());
    }
}
