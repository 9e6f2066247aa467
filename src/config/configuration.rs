//! The whole configuration of a node.

use super::files::Files;
use super::hooks::{self, Fifo, Group, Hook, Mail, Notify, Setup};
use super::service::{Ipvs, Service};
use super::{Announce, Check, Cluster, Copies, Node, Vip, Vrrp};
use crate::engine::time::Timers;
use haclusterd_proto::cloud::Cloud;
use haclusterd_proto::{Role, VipId};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// UDP port of a node whose address names none.
pub(crate) const DEFAULT_PORT: u16 = 7946;

/// The directory of the programs that the cluster settings may name: `programs`, beside the configuration file.
#[must_use]
pub(crate) fn programs_beside(file: &Path) -> PathBuf {
    std::path::absolute(file).unwrap_or_else(|_| file.into()).with_file_name("programs")
}

/// A valid configuration of this node: its file, combined with the cluster settings if there are any.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub node: Node,
    pub cluster: Cluster,
    /// `[[vip]]`: the cluster elects their owners.
    pub vips: Vec<Vip>,
    /// `[[vrrp]]`: VRRP elects their masters.
    pub routers: Vec<Vrrp>,
    /// Virtual routers that elect no master, because the cluster has taken over. Their notifications follow their VIPs.
    pub followers: Vec<Vrrp>,
    /// The followers before `haclusterd migrate --finish`, until all hosts have finished.
    pub former_routers: Vec<Vrrp>,
    pub checks: Vec<Check>,
    /// Shared, because there can be thousands.
    pub services: Arc<[Service]>,
    pub ipvs: Ipvs,
    /// `[[group]]`: virtual routers that are also notified about as a whole.
    pub groups: Vec<Group>,
    pub vip_instances: Vec<hooks::Instance>,
    pub fifo: Option<Fifo>,
    pub setups: Vec<Setup>,
    pub program_rules: ProgramRules,
    /// A move resets this node's connections, whatever `finish` says, because it runs a keepalived.conf.
    pub never_finishes: bool,
    /// The timers for the digest, which must equal that of the last release with the same keepalived.conf. `None`: the real ones.
    pub compared_timers: Option<Timers>,
    pub hooks: Vec<Hook>,
    pub mail: Option<Mail>,
    pub web: Option<Web>,
    pub files: Option<Files>,
    /// Version of the cluster settings, which replace the file's `[cluster]` and `[[vip]]`. 0: there are none.
    pub settings: u64,
    /// A warning for each part of the cluster settings that this host cannot provide, such as a program.
    pub lacks: Vec<String>,
    /// Notify programs that the cluster settings name for a VIP. They do not run, because any member could choose them.
    pub withheld: Vec<(VipId, Notify)>,
    /// The names of those VIPs of the file that have notify programs, but are not in the cluster settings.
    pub unused_notify: Vec<String>,
    /// The values of the file that only repeat the cluster settings, or once did.
    pub copies: Copies,
    /// New timers of the cluster settings that take effect at the next start. `None`: the timers have not changed.
    pub later: Option<Timers>,
}

/// Which programs the daemon runs, and how.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProgramRules {
    /// Only those that no other user can change, with an empty environment.
    Strict,
    /// As keepalived does, with the daemon's environment. Root runs none that every user can change.
    Keepalived,
    /// The same with `enable_script_security`: root runs none that another user can change.
    SecureKeepalived,
}

/// `[web]`: the HTTP server for metrics and health.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Web {
    pub listen: SocketAddr,
    /// Also serves the status page for browsers.
    pub page: bool,
    /// DNS names that clients may use for this server. IP addresses always work.
    pub hosts: Vec<String>,
}

impl Config {
    /// The VIP with exactly these addresses.
    #[must_use]
    pub(crate) fn vip_with(&self, addresses: &[ipnet::IpNet]) -> Option<&Vip> {
        self.vips.iter().find(|vip| {
            vip.addresses.len() == addresses.len()
                && vip.addresses.iter().all(|it| addresses.contains(&it.net))
        })
    }

    /// Warnings about a valid configuration, each with a remedy.
    #[must_use]
    pub(crate) fn advice(&self) -> Vec<String> {
        let unencrypted = self.routers.iter().filter(|router| router.password.is_some() && !router.ah);
        let password = |router: &Vrrp| {
            format!(
                "{}: the password is sent unencrypted, so it protects only against mistakes; write \
                 authentication = \"ah\" on all hosts of the group",
                router.vip.name
            )
        };
        let warnings =
            unencrypted.map(password).chain(self.checks_of_vips()).chain(self.named_checks_advice());
        let mail = self.mail.iter().flat_map(hooks::Mail::advice);
        let warnings = warnings.chain(self.shared_networks());
        warnings.chain(mail).chain(self.unused_notifications()).chain(self.detached_hooks()).collect()
    }

    /// Warnings about checks that connect to a VIP.
    fn checks_of_vips(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for check in &self.checks {
            let Some(ip) = check.kind.target().map(|target| target.ip()) else { continue };
            if self.all_vips().flat_map(Vip::all).any(|address| address.ip() == ip) {
                warnings.push(format!(
                    "check {}: {ip} is a VIP, so all nodes check its owner, and fail together with it; use an \
                     address of this host, such as 127.0.0.1; for HTTP, set host to the site's name",
                    check.name
                ));
            }
        }
        warnings
    }

    /// Warnings about groups without members, and about `smtp_alert` without a mail server.
    fn unused_notifications(&self) -> Vec<String> {
        let used =
            || self.routers.iter().map(|it| &it.group).chain(self.vip_instances.iter().map(|it| &it.group));
        let has_members = |group: &&Group| used().flatten().any(|name| *name == group.name);
        let empty = self.groups.iter().filter(|group| !has_members(group));
        let no_members = |Group { name, .. }: &Group| {
            format!(
                "{name}: no [[vrrp]] has group = \"{name}\", so this [[group]] has no effect; add virtual \
                 routers to it, or remove it"
            )
        };
        let alerts = self.all_vips().map(|vip| (&vip.name, &vip.notify));
        let alerts = alerts.chain(self.groups.iter().map(|group| (&group.name, &group.notify)));
        let alerts = alerts.filter(|(_, notify)| notify.alert && self.mail.is_none());
        let no_server =
            |(name, _)| format!("{name}: smtp_alert needs a [mail] table; add one, or remove smtp_alert");
        empty.map(no_members).chain(alerts.map(no_server)).collect()
    }

    /// Warnings about VIPs that nothing would move if this host runs in that cloud. A hook, a notify program or a VIP on `lo` shows that an
    /// operator has taken care of it.
    #[must_use]
    pub(crate) fn missing_cloud(&self, cloud: Cloud) -> Vec<String> {
        let has_hook = |vip: &Vip| self.hooks.iter().any(|hook| hook.is_for(&vip.name));
        let relies_on_arp = |vip: &&Vip| {
            vip.announce == Announce::Arp
                && vip.interface.as_deref() != Some("lo")
                && vip.notify.master.is_none()
                && !has_hook(vip)
        };
        let place = match (self.program_rules, self.settings) {
            (ProgramRules::Strict, 0) => "on all nodes",
            (ProgramRules::Strict, _) => "with `haclusterd settings edit`",
            _ => "after `haclusterd migrate --finish`",
        };
        let warning = |vip: &Vip| {
            format!(
                "this host runs on {cloud}, where ARP does not move {}: add cloud = \"{}\" to its [[vip]] {place}, or cloud = \"none\" \
             if something else moves it",
                vip.name,
                cloud.as_str()
            )
        };
        self.vips
            .iter()
            .filter(|_| self.node.role == Role::Member)
            .filter(relies_on_arp)
            .map(warning)
            .collect()
    }

    #[must_use]
    pub(crate) fn is_keepalived_conf(&self) -> bool {
        self.program_rules != ProgramRules::Strict
    }

    /// The VIPs of the cluster and of all virtual routers.
    pub fn all_vips(&self) -> impl Iterator<Item = &Vip> {
        self.vips.iter().chain(self.routers.iter().map(|router| &router.vip))
    }

    /// If `decides`, the virtual routers whose addresses are in VIPs become followers. Otherwise, all send adverts again.
    pub(crate) fn let_cluster_decide(&mut self, decides: bool) {
        let all = std::mem::take(&mut self.routers).into_iter().chain(std::mem::take(&mut self.followers));
        (self.followers, self.routers) = all.partition(|router| decides && router.part_of.is_some());
    }

    /// The virtual routers and the followers.
    pub(crate) fn instances(&self) -> impl Iterator<Item = &Vrrp> {
        self.routers.iter().chain(&self.followers)
    }

    /// This configuration, to replace `running` without a restart. Timers that the cluster settings have changed take effect
    /// only at the next start, so that nodes change them one after the other: voters have granted leases by the old ones.
    #[must_use]
    pub(crate) fn after(mut self, running: &Config) -> Config {
        let timers = running.cluster.timers;
        if self.settings > 0 && self.cluster.timers != timers {
            self.later = Some(std::mem::replace(&mut self.cluster.timers, timers));
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Kind;
    use std::time::Duration;

    fn parse(text: &str) -> Config {
        Config::parse(text, Path::new("test.toml")).unwrap()
    }

    const NODE: &str = "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n";

    #[test]
    fn name_listen_role_and_timers_need_a_restart() {
        let old = parse(NODE);
        let with = |from: &str, to: &str| parse(&NODE.replace(from, to));
        assert_eq!(old.needs_restart(&with("lb1", "lb2")), Some("node.name"));
        assert_eq!(old.needs_restart(&with(".11", ".12")), Some("node.listen"));
        assert_eq!(old.needs_restart(&with("interface", "role = 'witness'\ninterface")), Some("node.role"));
        assert_eq!(
            old.needs_restart(&with("[node]", "[cluster]\nprofile = 'wan'\n[node]")),
            Some("cluster.lease")
        );
        assert_eq!(old.needs_restart(&with("eth0", "eth1")), None);
    }

    #[test]
    fn example_file_is_valid() {
        let config = parse(include_str!("../../deploy/haclusterd.toml"));
        assert_eq!((config.node.name.as_str(), config.node.role), ("lb1", Role::Member));
        assert_eq!(config.node.listen, "10.0.0.11:7946".parse().unwrap());
        assert_eq!(config.cluster.timers.lease, Duration::from_millis(500));
        assert_eq!(config.vips[0].addr_ids().len(), config.vips[0].addresses.len());
        let Kind::Nginx(nginx) = &config.checks[0].kind else { panic!("{:?}", config.checks[0]) };
        let request = nginx.request.as_ref().unwrap();
        assert!(request.status.contains(302) && !request.status.contains(404));
    }
}
