//! Finds out whether a failed script with a weight means a dead service. Such a script may test anything, so one of two facts
//! must show that:
//!
//! * It only asks whether a known server runs, and the daemon does not find that server either.
//! * Port 80 or 443 listened for the VIP at one of its last two passes, and neither does now.
//!
//! If hooks may start the service, it need only run on the host that has the VIP.

use super::SERVERS;
use super::nginx::{master, processes};
use super::worker::BlockingWorker;
use crate::config::{Check, Config, Vip};
use crate::engine::health::{Outage, Outcome};
use crate::io::sys::local::{self, WEB_PORTS};
use crate::io::sys::sockets::Listener;
use arc_swap::ArcSwap;
use haclusterd_proto::VipId;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// Maximum time by which a look at the host delays a script's result.
const LOOK_TIMEOUT: Duration = Duration::from_millis(250);

/// The part of the configuration that matters here. A reload changes it without restarting the checks.
#[derive(Debug, Default)]
pub(super) struct Site {
    vips: Vec<Vip>,
    /// Names of the checks that have a weight, at least for one VIP.
    weighted: BTreeSet<String>,
    hooks_may_start: bool,
}

impl Site {
    pub(crate) fn new(config: &Config) -> Site {
        let mut weighted = BTreeSet::new();
        for check in config.checks.iter().filter(|check| check.counting.weight != 0) {
            weighted.insert(check.name.clone());
        }

        let of_vips = config.vips.iter().map(|vip| &vip.placement.checks);
        let of_routers = config.routers.iter().map(|router| &router.track);
        for track in of_vips.chain(of_routers).flatten().flatten() {
            if track.weight.is_some_and(|weight| weight != 0) {
                weighted.insert(track.check.clone());
            }
        }

        if weighted.is_empty() {
            return Site::default();
        }
        Site {
            vips: config.all_vips().cloned().collect(),
            weighted,
            hooks_may_start: config.runs_program_at_takeover(),
        }
    }
}

/// The host, just after a run of the script.
#[derive(Default)]
struct Host {
    listeners: Vec<Listener>,
    /// The VIPs that it has. Only known if hooks may start the service.
    held: BTreeSet<VipId>,
    /// The server that the script asks for does not run.
    lacks_server: bool,
}

impl Host {
    /// This can block. `server`: the one that the script has not found. It may only lack the rights for that.
    fn look(site: &Site, server: Option<&str>) -> Host {
        let mut listeners = local::listeners();
        listeners.retain(|listener| WEB_PORTS.contains(&listener.address.port()));

        Host {
            listeners,
            held: if site.hooks_may_start { held(&site.vips) } else { BTreeSet::new() },
            lacks_server: server.is_some_and(|server| !runs(server)),
        }
    }
}

fn runs(server: &str) -> bool {
    // The processes of OpenResty may be named nginx.
    if master::PROGRAMS.contains(&server) {
        return processes::runs_here(&master::PROGRAMS);
    }
    processes::runs_here(&[server])
}

/// The VIPs that this host has. One whose connections it only finishes is on `lo`.
fn held(vips: &[Vip]) -> BTreeSet<VipId> {
    let addresses = local::addresses().unwrap_or_default();
    let places: BTreeSet<(IpAddr, bool)> = addresses.iter().map(|(name, ip)| (*ip, name == "lo")).collect();

    let mut held = BTreeSet::new();
    for vip in vips {
        if vip.all().any(|address| places.contains(&(address.ip(), vip.link_of(address) == Some("lo")))) {
            held.insert(vip.id);
        }
    }
    held
}

fn listens_for(vip: &Vip, listeners: &[Listener]) -> bool {
    let mut sockets = vip.all().flat_map(|address| WEB_PORTS.map(|port| SocketAddr::new(address.ip(), port)));
    sockets.any(|socket| listeners.iter().any(|listener| listener.may_accept(socket)))
}

/// Adds what the host shows to the results of one script.
pub(super) struct Judge {
    check: String,
    site: Arc<ArcSwap<Site>>,
    server: Option<&'static str>,
    /// `None`: no result has needed it yet.
    worker: Option<BlockingWorker<Option<&'static str>, Host>>,
    /// The host at the script's last pass, without the VIPs that it has lost since. It also has the listeners of the pass
    /// before, because a service can die between the script's test and the look.
    at_last_pass: Host,
    /// Those of the last pass alone.
    last_listeners: Vec<Listener>,
    /// That of the last look.
    outage: Outage,
}

impl Judge {
    pub(crate) fn new(check: &Check, command: &[String], site: Arc<ArcSwap<Site>>) -> Judge {
        let words: Vec<&str> = command.iter().map(String::as_str).collect();
        Judge {
            check: check.name.clone(),
            site,
            server: named_server(&words),
            worker: None,
            at_last_pass: Host::default(),
            last_listeners: Vec::new(),
            outage: Outage::default(),
        }
    }

    pub(crate) async fn judge(&mut self, outcome: Outcome) -> Outcome {
        if !self.site.load().weighted.contains(&self.check) {
            return outcome;
        }

        let Outcome::Fail(reason) = outcome else {
            self.outage = Outage::default();
            if let Some(mut host) = self.look(None).await {
                let before = std::mem::replace(&mut self.last_listeners, host.listeners.clone());
                host.listeners.extend(before);
                self.at_last_pass = host;
            }
            return outcome;
        };

        if let Some(host) = self.look(self.server).await {
            self.at_last_pass.held.retain(|vip| host.held.contains(vip));
            self.outage = outage(&self.site.load(), &self.at_last_pass, &host);
        }
        if self.outage == Outage::default() {
            return Outcome::Fail(reason);
        }
        Outcome::Outage(reason, self.outage.clone())
    }

    /// `None`: that takes too long.
    async fn look(&mut self, server: Option<&'static str>) -> Option<Host> {
        let site = self.site.clone();
        let worker = self.worker.get_or_insert_with(|| {
            BlockingWorker::new(&self.check, move |server, result| {
                let _ = result.send(Host::look(&site.load_full(), server));
            })
        });
        worker.run(server, LOOK_TIMEOUT).await.ok()
    }
}

/// The services that are gone, now that the script has failed.
fn outage(site: &Site, at_last_pass: &Host, now: &Host) -> Outage {
    let mut outage = Outage::default();

    for vip in &site.vips {
        let has_closed = listens_for(vip, &at_last_pass.listeners) && !listens_for(vip, &now.listeners);
        if !has_closed && !now.lacks_server {
            continue;
        }

        if !site.hooks_may_start || at_last_pass.held.contains(&vip.id) {
            outage.dead.insert(vip.id);
        } else if now.held.contains(&vip.id) {
            outage.starting.insert(vip.id);
        }
    }
    outage
}

/// The known server, if the command only asks whether that runs.
fn named_server(command: &[&str]) -> Option<&'static str> {
    let (program, arguments) = command.split_first()?;
    let operands: Vec<&str> = arguments.iter().copied().filter(|word| !word.starts_with('-')).collect();

    let name = match (file_name(program), &operands[..]) {
        ("sh" | "bash" | "dash", [line]) if arguments.contains(&"-c") => {
            return named_server(&Vec::from_iter(line.split_whitespace()));
        }
        ("killall", [name]) if arguments.contains(&"-0") => name,
        ("pidof" | "pgrep", [name]) => name,
        ("systemctl", ["is-active", unit]) => unit.trim_end_matches(".service"),
        _ => return None,
    };
    SERVERS.into_iter().find(|server| *server == file_name(name))
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn site(more: &str) -> Site {
        let text = format!(
            "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n\
             [[check]]\nkind = 'script'\ncommand = ['/bin/true']\nweight = 2\n[[vip]]\naddresses = ['10.0.0.9/24']\n{more}"
        );
        Site::new(&Config::parse(&text, Path::new("t.toml")).unwrap())
    }

    fn host(sockets: &str) -> Host {
        let listener =
            |text: &str| Listener { address: text.parse().unwrap(), inode: 0, waiting: 0, is_full: false };
        Host { listeners: sockets.split_whitespace().map(listener).collect(), ..Host::default() }
    }

    #[test]
    fn only_a_plain_question_names_a_server() {
        for (command, server) in [
            ("/usr/bin/killall,-0,haproxy", Some("haproxy")),
            ("/bin/pidof,/usr/sbin/nginx", Some("nginx")),
            ("/usr/bin/pgrep,-x,httpd", Some("httpd")),
            ("/bin/systemctl,is-active,--quiet,apache2.service", Some("apache2")),
            ("/bin/sh,-c,pidof haproxy", Some("haproxy")),
            ("/bin/sh,-c,pidof haproxy && test -e /run/ready", None),
            ("/usr/bin/killall,-HUP,haproxy", None),
            ("/usr/bin/pgrep,haproxy_exporter", None),
            ("/usr/bin/pgrep,-u,nginx,php-fpm", None),
            ("/bin/systemctl,is-enabled,nginx", None),
            ("/etc/keepalived/check,nginx", None),
        ] {
            assert_eq!(named_server(&Vec::from_iter(command.split(','))), server, "{command}");
        }
    }

    #[test]
    fn service_is_dead_once_the_last_web_port_of_the_vip_has_closed() {
        for (before, now, is_dead) in [
            ("0.0.0.0:80", "", true),
            ("[::]:443", "", true),
            ("10.0.0.9:80 127.0.0.1:80", "127.0.0.1:80", true),
            ("0.0.0.0:80 0.0.0.0:443", "0.0.0.0:443", false),
            ("0.0.0.0:80 0.0.0.0:9101", "0.0.0.0:80", false),
            ("10.0.0.8:80", "", false),
            ("", "", false),
        ] {
            let outage = outage(&site(""), &host(before), &host(now));
            assert_eq!(!outage.dead.is_empty(), is_dead, "{before} to {now}");
        }
    }

    #[test]
    fn service_that_a_hook_may_start_need_only_run_on_the_owner() {
        let site = site("notify_master = ['/bin/true']");
        let vip = BTreeSet::from([site.vips[0].id]);
        let backup = Host { lacks_server: true, ..Host::default() };
        let owner = Host { lacks_server: true, held: vip.clone(), ..Host::default() };

        assert_eq!(outage(&site, &backup, &backup), Outage::default());
        assert_eq!(outage(&site, &backup, &owner), Outage { starting: vip.clone(), ..Outage::default() });
        assert_eq!(outage(&site, &owner, &owner), Outage { dead: vip, ..Outage::default() });
    }

    #[test]
    fn only_a_program_at_a_takeover_may_start_the_service() {
        for (more, may_start) in [
            ("notify = ['/bin/true']", true),
            ("[[hook]]\nname = 'h'\ncommand = ['/bin/true']", true),
            ("notify_fault = ['/bin/true']", false),
            ("[[hook]]\nname = 'h'\nwebhook = 'http://127.0.0.1/'", false),
        ] {
            assert_eq!(site(more).hooks_may_start, may_start, "{more}");
        }
    }
}
