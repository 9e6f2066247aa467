//! Writes the configuration files of `haclusterd init` and `haclusterd join`, with comments for the operator.

use super::shared::NODE;
use super::write::{balanced, line, quoted, text_line, vip_section, with_profile};
use crate::config::{Announce, ParsedSettings, Placement, as_typed, check_url, key};
use haclusterd_proto::{Priority, Role};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::fmt::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The check that `--haproxy` stands for.
const HAPROXY_CHECK: &str =
    "\n[[check]]\nname = \"haproxy\"\nkind = \"process\"\nprogram = \"haproxy\"\nis_proxy = true\n";
/// Comments in a new node's file, with and without the shared tables.
const WITH_SHARED: &str = "
# The timers and VIPs of all nodes are in the cluster settings: haclusterd settings edit
# If you edit them below, a reload makes that change for all nodes. Changes made elsewhere do not
# appear in this file. To see what is in force: haclusterd config show
";
const WITHOUT_SHARED: &str = "
# VIPs, timers, checks and alerts are in the cluster settings: haclusterd settings edit
# To see what is in force on this node: haclusterd config show
";

/// Options of `haclusterd init` and `haclusterd join`.
#[derive(Debug, Clone)]
pub(crate) struct NewNode {
    pub name: String,
    pub listen: SocketAddr,
    pub second_listen: Option<SocketAddr>,
    pub role: Role,
    pub priority: Priority,
    pub interface: Option<String>,
    /// Each inner list is one VIP: addresses that move together.
    pub vips: Vec<Vec<IpNet>>,
    /// The VIPs that get `find_interface`.
    pub by_subnet: Vec<Vec<IpNet>>,
    /// TCP ports of these VIPs whose connections are balanced among the nodes.
    pub balance: Vec<u16>,
    /// The key `ports` of these VIPs.
    pub ports: Option<BTreeSet<u16>>,
    pub announce: Announce,
    /// Adds a check of kind `nginx`.
    pub nginx: bool,
    pub nginx_pid: Option<PathBuf>,
    pub nginx_url: Option<String>,
    /// Adds a check of HAProxy's processes.
    pub haproxy: bool,
    pub seeds: Vec<SocketAddr>,
}

impl NewNode {
    /// Returns the text of the file. `shared` is the text of `[cluster]` and `[[vip]]` from the cluster that the node joins.
    /// `None`: this node creates the cluster, with `self.vips`. Empty: the cluster has cluster settings, which the node gets
    /// after it has joined.
    #[must_use]
    pub(crate) fn to_toml(&self, shared: Option<&str>) -> String {
        self.without_check(shared) + &self.nginx() + self.haproxy()
    }

    /// Like [`NewNode::to_toml`], but without what only repeats a check in the cluster `settings`.
    #[must_use]
    pub(crate) fn to_toml_beside(&self, shared: Option<&str>, settings: &str) -> String {
        let haproxy = if named_check(settings, "haproxy").is_none() { self.haproxy() } else { "" };
        self.without_check(shared) + &self.nginx_beside(settings) + haproxy
    }

    /// Like [`NewNode::nginx`], but without what the cluster `settings` have.
    fn nginx_beside(&self, settings: &str) -> String {
        let Some(check) = nginx_check(settings) else { return self.nginx() };
        let url = check.get(key::check::URL.name()).and_then(toml::Value::as_str);
        let is_url_shared = url.is_some() && url == self.shared_url().as_deref();

        let nginx_url = self.nginx_url.clone().filter(|_| !is_url_shared);
        let nginx = self.nginx && (self.nginx_pid.is_some() || nginx_url.is_some());
        NewNode { nginx, nginx_url, ..self.clone() }.nginx()
    }

    fn without_check(&self, shared: Option<&str>) -> String {
        let mut text = String::from(
            "# Configuration of haclusterd. After a change: haclusterd check && haclusterd reload\n\n[node]\n",
        );
        let _ = writeln!(text, "name = {}", quoted(&self.name));
        let _ = writeln!(text, "listen = {}", quoted(&self.listen.to_string()));
        if let Some(second) = self.second_listen {
            let second = quoted(&second.to_string());
            let _ = writeln!(text, "second_listen = {second}   # nodes also talk over this network");
        }
        let _ = writeln!(text, "role = {}", quoted(self.role.as_str()));
        let _ = writeln!(text, "priority = {}         # 1 to 254; the highest owns the VIPs", self.priority);
        if let Some(interface) = &self.interface {
            let _ = writeln!(text, "interface = {}", quoted(interface));
        }
        if !self.seeds.is_empty() {
            let seeds: Vec<String> = self.seeds.iter().map(|seed| quoted(&seed.to_string())).collect();
            let _ = writeln!(
                text,
                "seeds = [{}]   # addresses to contact, besides those already known",
                seeds.join(", ")
            );
        }
        match shared {
            Some("") => text.push_str(WITHOUT_SHARED),
            Some(shared) => text = text + WITH_SHARED + &with_profile(shared),
            None => {
                text.push_str(WITH_SHARED);
                text += "[cluster]\n";
                text += &line(key::cluster::PROFILE, "\"lan\"         # advert interval 50 ms, lease 500 ms");
                for addresses in &self.vips {
                    text += &(vip_section(None, addresses, true, Duration::ZERO) + &balanced(&self.balance));
                    text += &self.announce.to_toml();
                    text += &Placement { ports: self.ports.clone(), ..Placement::default() }.to_toml();
                    if self.by_subnet.contains(addresses) {
                        text += &line(
                            key::vip::FIND_INTERFACE,
                            "true   # each node uses its interface with this subnet",
                        );
                    }
                }
            }
        }
        text
    }

    /// The checks for the cluster settings, or an empty text. They leave out what only applies to this host.
    #[must_use]
    pub(crate) fn shared_check(&self) -> String {
        if !self.nginx {
            return self.haproxy().into();
        }
        let url = self.shared_url().map(|url| text_line(key::check::URL, url));
        format!("\n[[check]]\nkind = \"nginx\"\n{}{}", url.unwrap_or_default(), self.haproxy())
    }

    /// The `[[check]]` for HAProxy, or an empty text if it is not wanted.
    fn haproxy(&self) -> &'static str {
        if self.haproxy { HAPROXY_CHECK } else { "" }
    }

    /// The URL of the check as all nodes can use it. `None`: there is none, or it only applies to this host.
    fn shared_url(&self) -> Option<String> {
        let url = as_typed(self.nginx_url.as_deref()?, check_url).ok()?;
        let (ip, text) = (url.address.ip(), url.text.expose());
        let host = if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() };
        let own = (ip == self.listen.ip()).then(|| text.replacen(&host, NODE, 1));
        if ip.is_loopback() { Some(text.to_owned()) } else { own.filter(|text| text.contains(NODE)) }
    }

    /// The `[[check]]` for nginx, or an empty text if it is not wanted.
    fn nginx(&self) -> String {
        if !self.nginx {
            return String::new();
        }
        let mut text = String::from(
            "\n# If this check fails, another node takes over the VIPs. To run it once: haclusterd check --run\n\
             # Keys here apply to this host only, and override those in the cluster settings.\n\
             [[check]]\nkind = \"nginx\"\n",
        );
        if let Some(pid) = &self.nginx_pid {
            let _ = writeln!(text, "pid_file = {}", quoted(&pid.to_string_lossy()));
        }
        if let Some(url) = &self.nginx_url {
            let _ = writeln!(text, "url = {}", quoted(url));
        }
        text
    }
}

/// The check that a `[[check]]` with only `kind = "nginx"` stands for.
fn nginx_check(settings: &str) -> Option<toml::Table> {
    let check = named_check(settings, "nginx")?;
    (check.get(key::check::KIND.name())?.as_str()? == "nginx").then_some(check)
}

fn named_check(settings: &str, name: &str) -> Option<toml::Table> {
    let checks = ParsedSettings::of_text(settings).ok()?.checks();
    checks.into_iter().find_map(|(own, check)| (own == name).then_some(check))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Kind};
    use std::path::Path;

    fn new_node() -> NewNode {
        NewNode {
            by_subnet: Vec::new(),
            name: "lb1".into(),
            listen: "10.0.0.11:7946".parse().unwrap(),
            second_listen: None,
            role: Role::Member,
            priority: Priority(150),
            interface: Some("eth0".into()),
            vips: vec![vec!["10.0.0.100/24".parse().unwrap(), "fd00::100/64".parse().unwrap()]],
            balance: vec![80, 443],
            ports: None,
            announce: Announce::Arp,
            nginx: true,
            nginx_pid: Some("/run/nginx \"odd\".pid".into()),
            nginx_url: Some("http://127.0.0.1/".into()),
            haproxy: false,
            seeds: vec!["10.0.0.12:7946".parse().unwrap()],
        }
    }

    fn parse(text: &str) -> Config {
        Config::parse(text, Path::new("t.toml")).unwrap()
    }

    #[test]
    fn written_file_is_valid_and_has_the_options() {
        let config = parse(&new_node().to_toml(None));
        assert_eq!(config.node.priority, Priority(150));
        assert_eq!(config.vips[0].addresses.len(), 2);
        let Kind::Nginx(nginx) = &config.checks[0].kind else { panic!("{:?}", config.checks) };
        assert_eq!(nginx.pid_file.as_deref(), Some(Path::new("/run/nginx \"odd\".pid")));
    }

    #[test]
    fn joining_node_gets_routes_and_addresses_with_own_interface() {
        let first = parse(
            "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n[[vip]]\nlabel = 'eth0:v'\n\
             addresses = ['10.0.0.100/24', '10.1.0.100/24 dev eth1 label eth1:v']\n\
             routes = ['default via 10.1.0.1 table 9']\nrules = ['from 10.1.0.100 table 9']",
        );
        let joined = parse(
            &NewNode { interface: Some("ens3".into()), ..new_node() }.to_toml(Some(&first.shared_toml())),
        );
        let shown = |config: &Config| config.vips[0].all().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(shown(&joined), ["10.0.0.100/24", "10.1.0.100/24 dev eth1 label eth1:v"]);
        assert_eq!(
            (&joined.vips[0].routes, &joined.vips[0].rules),
            (&first.vips[0].routes, &first.vips[0].rules)
        );
        assert_eq!(joined.digest(), first.digest());
    }

    #[test]
    fn joining_node_gets_the_same_vips_and_timers() {
        let first = parse(&new_node().to_toml(None));
        let joined = parse(&NewNode { name: "lb2".into(), ..new_node() }.to_toml(Some(&first.shared_toml())));
        assert_eq!((joined.vips, joined.cluster), (first.vips.clone(), first.cluster.clone()));
    }

    #[test]
    fn file_only_has_the_check_if_the_settings_lack_a_part_of_it() {
        for (pid, url, is_in_file) in [
            (None, None, false),
            (None, Some("http://127.0.0.1/up"), false),
            (None, Some("http://10.0.0.11/up"), false),
            (None, Some("http://172.17.0.2/up"), true),
            (Some("/run/n.pid"), None, true),
        ] {
            let new =
                NewNode { nginx_pid: pid.map(Into::into), nginx_url: url.map(Into::into), ..new_node() };
            assert_eq!(new.to_toml_beside(None, &new.shared_check()).contains("[[check]]"), is_in_file);
            assert!(new.to_toml_beside(None, "").contains("[[check]]"));
        }
    }

    #[test]
    fn first_file_has_the_same_vips_as_the_first_settings() {
        for (nginx, haproxy) in [(false, false), (true, false), (false, true), (true, true)] {
            let plain = NewNode { nginx_pid: None, nginx_url: None, balance: Vec::new(), ..new_node() };
            let node = NewNode { nginx, haproxy, ..plain };
            let config = parse(&node.to_toml(None));
            let file = node.to_toml_beside(None, &config.first_settings(&node.shared_check()));

            assert_eq!(parse(&file).vips, config.vips, "{file}");
            assert_eq!(config.finish(&config.vips[0]).is_zero(), !nginx && !haproxy, "{file}");
        }
    }

    #[test]
    fn file_repeats_no_key_of_the_shared_check() {
        let text = new_node().to_toml_beside(None, &(new_node().shared_check() + "body = 'up'"));
        assert!(text.contains("pid_file") && !text.contains("url"), "{text}");
    }

    #[test]
    fn haproxy_is_checked_by_the_cluster_settings_and_finishes_its_connections() {
        let node = NewNode { nginx: false, haproxy: true, balance: Vec::new(), ..new_node() };
        let text = parse(&node.to_toml(None)).first_settings(&node.shared_check());
        let file = node.to_toml_beside(None, &text);
        assert!(!file.contains("[[check]]"), "{file}");

        let settings = haclusterd_proto::settings::Settings { version: 1, text };
        let config = Config::parse_with(&file, Path::new("h.toml"), Some(&settings)).unwrap();
        assert!(config.is_proxy(&config.vips[0]) && !config.finish(&config.vips[0]).is_zero());
        assert!(config.checks[0].kind.needs_nonlocal_bind());
    }

    #[test]
    fn profile_can_be_changed_in_the_file_of_a_joined_node() {
        let joined = new_node().to_toml(Some(&parse(&new_node().to_toml(None)).shared_toml()));
        assert_eq!(parse(&joined.replace("\"lan\"", "\"fast\"")).cluster.timers.lease.as_millis(), 150);
    }
}
