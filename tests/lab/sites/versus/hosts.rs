//! The hosts of a site, each with its service, and with keepalived or haclusterd under that name.

use super::network::Link;
use super::plan::Plan;
use super::service::Server;
use crate::net::Net;
use crate::node::{NEW_NFTABLES, OLD_NFTABLES, own_program};
use crate::rival::Keepalived;
use crate::timing;
use std::path::Path;
use std::process::{Command, Output};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum System {
    Keepalived,
    /// haclusterd with the same keepalived.conf.
    SameFile,
    /// The same after `haclusterd migrate`.
    Migrated,
    /// The same after `haclusterd migrate --finish`.
    Finished,
}

impl System {
    pub fn is_cluster(self) -> bool {
        matches!(self, System::Migrated | System::Finished)
    }
}

pub struct Hosts {
    plan: Plan,
    system: System,
    all: Vec<(Server, Keepalived)>,
}

impl Hosts {
    /// Returns once lb1 is the master, and the others are ready to take over.
    pub fn start(plan: &Plan, system: System, root: &Path) -> Hosts {
        let mut hosts = Hosts { plan: *plan, system, all: Vec::new() };
        let vip = plan.vip().parse().unwrap();
        std::os::unix::fs::symlink(own_program(), root.join("keepalived")).unwrap();
        for host in 1..=plan.hosts {
            let dir = root.join(format!("lb{host}"));
            let server = Server::start(plan, host, &dir);
            let mut daemon = Keepalived::new(Net, dir.clone(), host, &plan.keepalived_conf(host, &dir));
            if system != System::Keepalived {
                daemon.program = root.join("keepalived");
                let layout = if plan.has_old_fence { OLD_NFTABLES } else { NEW_NFTABLES };
                let timers = timing::is_patient().then_some(timing::FORCE_LONG_TIMERS);
                daemon
                    .variables
                    .extend(timers.into_iter().chain([layout]).map(|(name, value)| (name, value.into())));
                daemon.variables.push(("HACLUSTERD_STATE_DIR", dir.join("state").into()));
                daemon.variables.push(("HACLUSTERD_CONFIG", dir.join("haclusterd.toml").into()));
                daemon.variables.push(("HACLUSTERD_SOCKET", dir.join("socket").into()));
            }
            daemon.start_again();
            hosts.all.push((server, daemon));
            timing::until("lb1 is the master", || Net.has_address(1, vip));
        }
        timing::until("the others are backups", || {
            hosts.all[1..].iter().all(|(_, daemon)| daemon.log().contains("Entering BACKUP STATE"))
        });
        if system.is_cluster() {
            hosts.migrate();
        }
        for host in (1..=plan.hosts).filter(|_| system == System::Finished) {
            let done = hosts.shell(host, "haclusterd migrate --finish");
            assert!(done.status.success(), "lb{host} does not finish: {done:?}");
        }
        // 0.3.0 lacks the key.
        if plan.has_proxy_check
            && system == System::Finished
            && super::earlier_release().as_deref() != Some("a9a3312")
        {
            hosts.check_haproxy(&root.join("settings"));
        }
        timing::until("only lb1 has the VIP", || Net.has_address_alone(plan.hosts, 1, vip));
        let net = plan.addresses().pop().unwrap().1.pop().unwrap();
        timing::until("it has its prefix length", || Net.must(1, "ip address show dev eth0").contains(&net));
        hosts
    }

    /// Follows the manual.
    fn migrate(&self) {
        let migrate = |host: usize, line: &str| {
            timing::until("the daemon answers", || {
                self.shell(host, "haclusterd members").status.code() != Some(3)
            });
            let done = self.shell(host, &format!("{line} --name lb{host}"));
            assert!(done.status.success(), "lb{host} does not migrate: {done:?}");
            String::from_utf8(done.stdout).unwrap()
        };
        let printed = migrate(1, &format!("haclusterd migrate --hosts {}", self.plan.hosts));
        for host in 2..=self.plan.hosts {
            migrate(host, printed.lines().find(|line| line.starts_with("echo ")).unwrap());
        }
        for host in 1..=self.plan.hosts {
            timing::until("the cluster decides", || {
                let output = self.shell(host, "haclusterd status -o json").stdout;
                let status: serde_json::Value = serde_json::from_slice(&output).unwrap_or_default();
                status["vips"].as_array().is_some_and(|vips| vips.len() == 1)
                    && status["cluster"]["voters_in_contact"] == self.plan.hosts.min(3)
                    && status["cluster"]["voters_settling"] == false
            });
        }
    }

    /// Adds the check to the cluster settings, by way of this file.
    fn check_haproxy(&self, file: &Path) {
        let check = "[[check]]\nname = 'haproxy'\nkind = 'process'\nprogram = 'haproxy'\nis_proxy = true\n";
        timing::until("the cluster is OK", || self.shell(1, "haclusterd status").status.success());
        let settings = String::from_utf8(self.shell(1, "haclusterd settings show").stdout).unwrap();
        std::fs::write(file, settings.replace("\nchecks = [", "\nchecks = ['haproxy', ") + "\n" + check)
            .unwrap();

        let done = self.shell(1, &format!("haclusterd settings apply {}", file.display()));
        assert!(done.status.success(), "the check is refused: {done:?}");
    }

    fn shell(&self, host: usize, line: &str) -> Output {
        self.command(host, line).output().unwrap()
    }

    pub fn command(&self, host: usize, line: &str) -> Command {
        let mut command = Net.command(host, "sh");
        command.args(["-c", &line.replace("haclusterd", "\"$0\""), &own_program()]);
        command.envs(self.all[host - 1].1.variables.clone());
        command
    }

    pub fn server(&mut self, host: usize) -> &mut Server {
        &mut self.all[host - 1].0
    }

    pub fn daemon(&mut self, host: usize) -> &mut Keepalived {
        &mut self.all[host - 1].1
    }

    /// Lets the switch pass or drop all frames of the host, which keeps its carrier.
    pub fn set_forwarding(&self, host: usize, forwards: bool) {
        if forwards {
            return Net.remove_switch_rules(&format!("off{host}"));
        }
        let ports: Vec<String> = Link::all_of(&self.plan).iter().map(|link| link.port(host)).collect();
        let rules = format!("iifname {{ {0} }} drop; oifname {{ {0} }} drop", ports.join(", "));
        Net.add_switch_rules(&format!("off{host}"), "forward", &rules);
    }

    /// The host loses what its daemon had in the kernel and in /run.
    pub fn power_off(&mut self, host: usize) {
        self.set_forwarding(host, false);
        self.daemon(host).kill();
        let addresses = self.plan.addresses().into_iter();
        let ips = addresses.flat_map(|(dev, all)| all.into_iter().map(move |net| (dev.clone(), net)));
        Net.batch(
            host,
            ips.map(|(dev, net)| format!("address flush dev {dev} to {}", net.split('/').next().unwrap())),
        );
        self.shell(host, "[ -z \"$HACLUSTERD_SOCKET\" ] || rm -f \"$HACLUSTERD_SOCKET\"*");
    }

    pub fn boot(&mut self, host: usize) {
        self.set_forwarding(host, true);
        self.daemon(host).start_again();
    }
}

/// Prints the state and the log of each host.
impl Drop for Hosts {
    fn drop(&mut self) {
        for (host, (_, daemon)) in (1..).zip(&self.all) {
            println!("--- lb{host}\n{}", daemon.log());
            if self.system != System::Keepalived {
                println!("{}", String::from_utf8_lossy(&self.shell(host, "haclusterd status").stdout));
            }
        }
    }
}
