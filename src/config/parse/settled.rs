//! Reads the cluster settings, which replace the file's own `[cluster]` and `[[vip]]`.

use super::{Problems, Section, Seen, cluster, document, table, vips};
use crate::config::{Address, Cluster, ConfigError, Node, Vip};
use haclusterd_proto::settings::Settings;
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::path::PathBuf;

pub(super) struct ClusterSettings {
    pub cluster: Cluster,
    pub vips: Vec<Vip>,
    pub seen: Seen,
    /// The file has a VIP that the cluster settings do not have.
    pub lacks_own_vip: bool,
}

/// Parses the cluster settings for this node. `own` are the VIPs of its file: they still set the interfaces, labels and
/// notifications on this host.
pub(super) fn read(settings: &Settings, node: &Node, own: &[Vip]) -> Result<ClusterSettings, ConfigError> {
    // Stands in the place of a file name in messages.
    let path = PathBuf::from(format!("cluster settings (version {})", settings.version));
    let mut problems = Problems::new(&settings.text, &path);
    let Some(root) = document(&settings.text, &mut problems) else { return problems.into_result(None) };
    let mut file = Section::new("", 0, Some(root.get_ref()));
    let cluster = cluster(&mut table(&mut file, &mut problems, "cluster"), &mut problems);
    let node = Node { interface: node.interface.clone().or_else(|| only_interface(own)), ..node.clone() };
    let with_interface = own
        .iter()
        .filter(|vip| vip.interface.is_some() && !vip.announce.is_routed())
        .map(|vip| nets(&vip.addresses));
    let mut seen = Seen { with_interface: with_interface.collect(), ..Seen::new(&node) };
    let mut vips = vips(&mut file, &mut problems, Some(&node), &mut seen);
    file.report_unknown_keys(&mut problems);
    let same_vip =
        |vip: &Vip, all: &[Vip]| all.iter().position(|other| nets(&other.addresses) == nets(&vip.addresses));
    let lacks_own_vip = own.iter().any(|vip| same_vip(vip, &vips).is_none());
    for vip in &mut vips {
        if let Some(at) = same_vip(vip, own) {
            keep_local_keys(vip, &own[at]);
        }
    }
    seen.vips.clone_from(&vips);
    seen.with_interface.clear();
    problems.into_result(cluster.map(|cluster| ClusterSettings { cluster, vips, seen, lacks_own_vip }))
}

/// Copies what each node's file sets for its own host.
fn keep_local_keys(vip: &mut Vip, own: &Vip) {
    if !vip.announce.is_routed() && !own.announce.is_routed() {
        vip.interface.clone_from(&own.interface);
        vip.addresses.clone_from(&own.addresses);
    }
    vip.notify.clone_from(&own.notify);
}

/// What identifies a VIP in both the file and the cluster settings.
pub(super) fn nets(addresses: &[Address]) -> BTreeSet<IpNet> {
    addresses.iter().map(|address| address.net).collect()
}

/// The interface that all VIPs of the file name, if it is the same. It replaces a missing `node.interface`.
fn only_interface(own: &[Vip]) -> Option<String> {
    let mut all = own.iter().filter(|vip| !vip.announce.is_routed()).filter_map(|vip| vip.interface.as_ref());
    let first = all.next()?;
    all.all(|other| other == first).then(|| first.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use std::path::Path;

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
        assert!(config.advice().iter().any(|advice| advice.contains("version 7")), "10.0.0.8 is not served");
        assert!(parse("", "[[vip]]\naddresses = ['10.0.0.9']").unwrap().advice().is_empty());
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
        assert!(parse(hook, "").is_ok());
        assert!(Config::parse(&format!("{NODE}{hook}"), Path::new("h.toml")).is_err());
    }
}
