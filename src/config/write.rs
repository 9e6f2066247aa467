//! Writes the configuration files of `haclusterd init` and `haclusterd join`, with comments for the operator.

use super::parse::values::show;
use super::{Address, Announce, Config, Vip};
use haclusterd_proto::{Priority, Role};
use ipnet::IpNet;
use std::fmt::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Options of `haclusterd init` and `haclusterd join`.
#[derive(Debug, Clone)]
pub struct NewNode {
    pub name: String,
    pub listen: SocketAddr,
    pub role: Role,
    pub priority: Priority,
    pub interface: Option<String>,
    /// Each inner list is one VIP: addresses that move together.
    pub vips: Vec<Vec<IpNet>>,
    /// TCP ports of these VIPs whose connections are balanced among the nodes.
    pub balance: Vec<u16>,
    pub announce: Announce,
    /// Adds a check of kind `nginx`.
    pub nginx: bool,
    pub nginx_pid: Option<PathBuf>,
    pub nginx_url: Option<String>,
    pub seeds: Vec<SocketAddr>,
}

impl NewNode {
    /// Returns the text of the file. `shared` is the text of `[cluster]` and `[[vip]]` from the cluster that the node joins.
    /// `None`: this node creates the cluster, with `self.vips`. Empty: the cluster has cluster settings, which the node gets
    /// after it has joined.
    #[must_use]
    pub fn to_toml(&self, shared: Option<&str>) -> String {
        let mut text = String::from(
            "# Configuration of haclusterd. After a change: haclusterd check && haclusterd reload\n\n[node]\n",
        );
        let _ = writeln!(text, "name = {}", quoted(&self.name));
        let _ = writeln!(text, "listen = {}", quoted(&self.listen.to_string()));
        let _ = writeln!(text, "role = {}", quoted(self.role.as_str()));
        let _ = writeln!(text, "priority = {}         # 1 to 254; the highest owns the VIPs", self.priority);
        if let Some(interface) = &self.interface {
            let _ = writeln!(text, "interface = {}", quoted(interface));
        }
        if !self.seeds.is_empty() {
            let seeds: Vec<String> = self.seeds.iter().map(|seed| quoted(&seed.to_string())).collect();
            let _ = writeln!(
                text,
                "seeds = [{}]   # nodes to contact at start, besides those already known",
                seeds.join(", ")
            );
        }
        let same = "\n# The timers and the VIPs must be the same on every node.\n";
        match shared {
            Some("") => text.push_str(
                "\n# Timers and VIPs are in the cluster settings. To see them: haclusterd settings show\n",
            ),
            Some(shared) => text = text + same + shared,
            None => {
                text.push_str(same);
                text.push_str("[cluster]\nprofile = \"lan\"         # advert interval 50 ms, lease 500 ms\n");
                for addresses in &self.vips {
                    text += &(vip_section(None, addresses, true, Duration::ZERO) + &balance(&self.balance));
                    text += &self.announce.to_toml();
                }
            }
        }
        text.push_str(&self.nginx());
        text
    }

    /// The `[[check]]` for nginx, or an empty text if it is not wanted.
    fn nginx(&self) -> String {
        if !self.nginx {
            return String::new();
        }
        let mut text = String::from(
            "\n# If this check fails, another node takes over the VIPs. haclusterd finds the pid file and the addresses of\n\
             # nginx with `nginx -T`. To run the check once: haclusterd check --run\n\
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

impl Config {
    /// The text of `[cluster]` and `[[vip]]`, which a joining node gets because they must be the same on every node.
    #[must_use]
    pub fn shared_toml(&self) -> String {
        let timers = self.cluster.timers;
        let mut text = String::from("[cluster]\n");
        let _ = writeln!(text, "voters_max = {}", self.cluster.voters_max);
        let _ = writeln!(text, "advert_interval = {}", quoted(&show(timers.advert)));
        let _ = writeln!(text, "lease = {}", quoted(&show(timers.lease)));
        if self.cluster.strict_pair {
            text.push_str("on_minority = \"release\"\n");
        }
        if !self.cluster.strict_health {
            text.push_str("strict_health = false\n");
        }
        if self.cluster.release_if_all_failed {
            text.push_str("all_failed = \"release\"\n");
        }
        if let Some(gateway) = self.cluster.gateway {
            let _ = writeln!(text, "gateway = {}", quoted(&gateway.to_string()));
        }
        if !self.cluster.managed_from.is_empty() {
            text.push_str(&list("managed_from", &self.cluster.managed_from));
        }
        self.vips.iter().for_each(|vip| text.push_str(&section(&keys(vip))));
        text
    }
}

/// The keys of a `[[vip]]` that every node must have.
fn keys(vip: &Vip) -> String {
    let mut text = String::new();
    let _ = writeln!(text, "name = {}", quoted(&vip.name));
    // The interface of the VIP may differ between hosts, so it is left out, and so are labels that depend on it.
    let shared = |address: &Address| match address.interface {
        Some(_) => address.to_string(),
        None => address.net.to_string(),
    };
    text.push_str(&list("addresses", vip.addresses.iter().map(shared)));
    let routes: Vec<&str> = vip.routes.iter().map(|route| route.text.as_str()).collect();
    let rules: Vec<&str> = vip.rules.iter().map(|rule| rule.text.as_str()).collect();
    for (key, entries) in [("routes", routes), ("rules", rules)] {
        if !entries.is_empty() {
            text.push_str(&list(key, entries));
        }
    }
    if !vip.preempt {
        text.push_str("preempt = false\n");
    }
    if !vip.preempt_delay.is_zero() {
        let _ = writeln!(text, "preempt_delay = {}", quoted(&show(vip.preempt_delay)));
    }
    let refresh = vip.announce_refresh.unwrap_or_default();
    let _ = writeln!(text, "announce_refresh = {}", quoted(&show(refresh)));
    let _ = writeln!(text, "finish = {}", quoted(&show(vip.finish)));
    text + &balance(&vip.balance) + &vip.announce.to_toml()
}

fn balance(ports: &[u16]) -> String {
    if ports.is_empty() { String::new() } else { format!("balance = {ports:?}\n") }
}

/// The text of a new `[[vip]]`. Without `name`, the VIP is named after its first address.
#[must_use]
pub fn vip_section(name: Option<&str>, addresses: &[IpNet], preempt: bool, delay: Duration) -> String {
    let name = name.map(|name| format!("name = {}\n", quoted(name)));
    let preempt = if preempt { "" } else { "preempt = false\n" };
    let delay = (!delay.is_zero()).then(|| format!("preempt_delay = {}\n", quoted(&show(delay))));
    section(
        &[name.unwrap_or_default(), list("addresses", addresses), preempt.into(), delay.unwrap_or_default()]
            .concat(),
    )
}

fn section(keys: &str) -> String {
    format!("\n[[vip]]\n{keys}")
}

/// `key = ["…", "…"]`
fn list(key: &str, all: impl IntoIterator<Item = impl ToString>) -> String {
    let all: Vec<String> = all.into_iter().map(|one| quoted(&one.to_string())).collect();
    format!("{key} = [{}]\n", all.join(", "))
}

fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Kind;
    use std::path::Path;

    fn new_node() -> NewNode {
        NewNode {
            name: "lb1".into(),
            listen: "10.0.0.11:7946".parse().unwrap(),
            role: Role::Member,
            priority: Priority(150),
            interface: Some("eth0".into()),
            vips: vec![vec!["10.0.0.100/24".parse().unwrap(), "fd00::100/64".parse().unwrap()]],
            balance: vec![80, 443],
            announce: Announce::Arp,
            nginx: true,
            nginx_pid: Some("/run/nginx \"odd\".pid".into()),
            nginx_url: Some("http://127.0.0.1/".into()),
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
}
