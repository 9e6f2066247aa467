//! Finds the nginx that serves this host's clients, also in a container, and the command that started its master.
//! nginx shows this command in its process title.
//!
//! Any process can have such a title, and the daemon runs the command as root. So only commands of processes that
//! fully belong to root are trusted: not setuid programs, whose arguments come from another user, and no program
//! in a container. And the program that is run is the file of the process, not the name in the title.

use super::super::published::Published;
use super::master::PROGRAMS;
use super::processes::{self, Place, State, has_own_namespace};
use crate::io::sys::local;
use crate::io::sys::netlink::namespaces;
use ipnet::Ipv4Net;
use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

/// The pid file of nginx's packages.
pub(super) const USUAL_PID_FILE: &str = "/run/nginx.pid";
/// If both exist, systemd runs this host and starts its nginx.
const SERVICE_FILES: [&str; 2] =
    ["/run/systemd/system", "/etc/systemd/system/multi-user.target.wants/nginx.service"];

/// Why no master was found.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoMaster {
    #[error("nginx is not running")]
    NotRunning,
    /// That is no failure, because the VIP's ports show whether the right one works.
    #[error("several nginx are running, and a web port is open")]
    SeveralBehindPort,
    #[error("several nginx are running: {remedy}")]
    Several { remedy: &'static str },
    /// The search has no result, for this reason.
    #[error("{0}")]
    Unknown(String),
}

/// A running nginx.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Master {
    pub pid: u32,
    /// The program and its arguments. `None`: the daemon must not run them.
    pub command: Option<Vec<String>>,
    pub place: Place,
    /// The daemon may see its open files.
    pub shows_files: bool,
    /// The usual pid file names it.
    pub is_usual: bool,
    /// It has a network of its own, and no published web port is known to lead there.
    pub is_guess: bool,
}

/// Finds nginx, and remembers enough not to mistake an unrelated nginx for one that has died.
#[derive(Debug, Default)]
pub(super) struct Finder {
    /// The master that was found last.
    last: Option<Master>,
    /// Its parent, which takes over again if a binary upgrade is canceled.
    parent: Option<u32>,
    /// Masters that ran beside it: in later places, or when it died.
    unrelated: BTreeSet<u32>,
}

impl Finder {
    /// Returns the master that the pid file names. Without one, searches all processes. `vips`: all VIPs.
    /// `seen_at`: when the last master was last seen, as [`processes::ticks`] tells the time.
    ///
    /// # Errors
    /// If no nginx runs, or several run and it is unclear which one is meant.
    pub(crate) fn find(
        &mut self,
        pid_file: Option<&Path>,
        vips: &[IpAddr],
        seen_at: u64,
    ) -> Result<Master, NoMaster> {
        if let Some(file) = pid_file {
            return named_in(file).map(master).ok_or(NoMaster::NotRunning);
        }

        let usual = named_in(Path::new(USUAL_PID_FILE));
        let mut masters = self.search(usual, vips, seen_at);
        note_published(&mut masters, vips);
        masters.retain(|master| !self.unrelated.contains(&master.pid));

        let place = masters.iter().map(|master| master.place).min().ok_or(NoMaster::NotRunning)?;
        let (best, later): (Vec<Master>, Vec<Master>) =
            masters.into_iter().partition(|master| master.place == place);

        let found = self.choose(best, usual, vips)?;
        self.unrelated.extend(later.iter().map(|master| master.pid));
        self.last = Some(found.clone());
        self.parent = processes::stat(found.pid).map(|stat| stat.parent);
        Ok(found)
    }

    /// Returns all masters that could serve this host's clients. If the last one has died, notes those that ran beside it.
    /// So the check fails even if a second nginx was already running. That one is only watched after its restart, or if the usual pid
    /// file names it.
    fn search(&mut self, usual: Option<u32>, vips: &[IpAddr], seen_at: u64) -> Vec<Master> {
        let mut pids: Vec<u32> = processes::all().filter(|pid| is_master(*pid)).collect();
        // A new worker has its master's title for a moment.
        pids.retain(|pid| {
            !processes::stat(*pid).is_some_and(|stat| is_master(stat.parent))
                || !processes::children(*pid).is_empty()
        });

        // If that one was a guess, the proxy may be among the others.
        if self.last.take_if(|last| !is_nginx(last.pid)).is_some_and(|last| !last.is_guess) {
            let ran_beside = |pid: &&u32| processes::stat(**pid).is_some_and(|stat| stat.started < seen_at);
            self.unrelated.extend(pids.iter().filter(ran_beside).filter(|pid| Some(**pid) != self.parent));
        }
        self.unrelated.retain(|pid| pids.contains(pid) && Some(*pid) != usual);

        // During a binary upgrade, the new master is a child of the old one.
        let parents: Vec<u32> = pids.iter().filter_map(|pid| Some(processes::stat(*pid)?.parent)).collect();
        let mut masters: Vec<Master> =
            pids.into_iter().filter(|pid| !parents.contains(pid)).map(master).collect();
        // With `master_process off`, nginx has no title.
        masters.extend(usual.filter(|pid| !is_master(*pid)).map(master));

        let is_service = SERVICE_FILES.iter().all(|file| Path::new(file).exists());
        masters.retain(|master| {
            master.place != Place::OwnNetwork || (!is_service && is_behind_this_host(master.pid, vips))
        });
        masters
    }

    /// Chooses among masters in the same place. `usual`: the one in the usual pid file.
    ///
    /// The master that was found last stays. Otherwise, the one in the usual pid file wins, and then the one on port 80 or 443.
    /// Among containers with their own network, the one that `docker-proxy` publishes on a web port comes before all these. While
    /// that container is dead, an application's nginx can be taken for it. The VIP's closed ports then show the failure.
    fn choose(
        &self,
        mut masters: Vec<Master>,
        usual: Option<u32>,
        vips: &[IpAddr],
    ) -> Result<Master, NoMaster> {
        let preferences: [&dyn Fn(&Master) -> bool; 4] = [
            &|master| !master.is_guess,
            &|master| self.last.as_ref().is_some_and(|last| last.pid == master.pid),
            &|master| Some(master.pid) == usual,
            &|master| listens_on_web_port(master.pid),
        ];
        for is_preferred in preferences {
            if masters.len() > 1 && masters.iter().any(is_preferred) {
                masters.retain(is_preferred);
            }
        }

        if masters.len() > 1 && is_web_port_open(vips) {
            return Err(NoMaster::SeveralBehindPort);
        }

        let remedy = if masters.iter().all(|master| master.place >= Place::Container) {
            "replace this check by one of the kind `http`, as in \"Without docker-proxy\" of docs/guide/docker.md"
        } else {
            "set `pid_file`"
        };
        let [master] = masters.try_into().map_err(|_| NoMaster::Several { remedy })?;
        Ok(master)
    }
}

/// A container to which Docker leads a web port is no guess.
fn note_published(masters: &mut [Master], vips: &[IpAddr]) {
    if masters.iter().any(|master| master.is_guess) {
        let ports = Published::web_ports(vips);
        for master in masters.iter_mut().filter(|master| master.is_guess) {
            master.is_guess = !ports.iter().any(|port| port.leads_to(master.pid));
        }
    }
}

/// Whether any program listens on a web port of the VIPs.
fn is_web_port_open(vips: &[IpAddr]) -> bool {
    let is_on_vip = |ip: IpAddr| ip.is_unspecified() || vips.contains(&ip);
    local::listeners()
        .iter()
        .any(|it| is_on_vip(it.address.ip()) && local::WEB_PORTS.contains(&it.address.port()))
}

/// Returns the process ID in a pid file, if that process is a running nginx.
fn named_in(file: &Path) -> Option<u32> {
    fs::read_to_string(file).ok()?.trim().parse().ok().filter(|pid| is_nginx(*pid))
}

fn is_nginx(pid: u32) -> bool {
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    PROGRAMS.iter().any(|known| name.starts_with(known)) && processes::state(pid) != State::Exited
}

fn is_master(pid: u32) -> bool {
    is_nginx(pid) && command_in(&processes::title(pid)).is_some()
}

/// Returns the command in the title of a master. `None`: the title is not that of a master.
pub(super) fn command_in(title: &str) -> Option<&str> {
    Some(title.split_once(": master process ")?.1)
}

fn master(pid: u32) -> Master {
    let (place, shows_files) = (processes::place(pid), processes::root(&pid.to_string()).is_some());
    let command = if place == Place::Host { trusted_command(pid) } else { None };
    let is_usual = place < Place::Container && named_in(Path::new(USUAL_PID_FILE)) == Some(pid);
    Master { pid, command, place, shows_files, is_usual, is_guess: place == Place::OwnNetwork }
}

fn listens_on_web_port(pid: u32) -> bool {
    let inodes = processes::socket_inodes(&processes::open_files(pid).unwrap_or_default());
    processes::listeners(pid, &inodes).iter().any(|socket| local::WEB_PORTS.contains(&socket.address.port()))
}

/// Whether this host connects the network of a process with the clients. An interface must lead there. And this
/// host is its gateway, or they share a subnet and the process has no direct route to the VIPs.
fn is_behind_this_host(pid: u32, vips: &[IpAddr]) -> bool {
    let addresses = local::addresses().unwrap_or_default();
    if !namespaces::is_linked_to(pid) {
        return false;
    }
    let own: Vec<IpAddr> = addresses.into_iter().map(|(_, ip)| ip).filter(|ip| !vips.contains(ip)).collect();
    let table = processes::network_table(pid, "route");
    let routes: Vec<(Ipv4Net, Ipv4Addr)> = table.lines().filter_map(route).collect();
    let is_direct = |ip: &IpAddr| {
        let IpAddr::V4(ip) = ip else { return false };
        routes.iter().any(|(net, gateway)| gateway.is_unspecified() && net.contains(ip))
    };
    let is_gateway = routes.iter().any(|(_, gateway)| own.contains(&IpAddr::V4(*gateway)));
    is_gateway || (has_own_namespace(pid, "pid") && own.iter().any(is_direct) && !vips.iter().any(is_direct))
}

/// Parses a line of `/proc/net/route`. Returns the destination and the gateway.
fn route(line: &str) -> Option<(Ipv4Net, Ipv4Addr)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let address =
        |at: usize| Some(Ipv4Addr::from(u32::from_str_radix(fields.get(at)?, 16).ok()?.to_ne_bytes()));
    Some((Ipv4Net::with_netmask(address(1)?, address(7)?).ok()?, address(2)?))
}

/// Returns the command of a master on this host, or `None` if its program cannot be trusted.
fn trusted_command(pid: u32) -> Option<Vec<String>> {
    let mut words = split_title(processes::title(pid).strip_prefix("nginx: master process ")?);
    *words.first_mut()? = processes::trusted_program(pid, &PROGRAMS)?;
    Some(words)
}

/// Splits the command in a title into its arguments. The title has no quotes, so the value of `-g` ends where a word ends with `;` and
/// the next one is an option.
fn split_title(title: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    let mut global = false;
    for word in title.split_ascii_whitespace() {
        let ends = words.last().is_some_and(|last| last.ends_with(';')) && word.starts_with('-');
        match words.last_mut() {
            Some(last) if global && last != "-g" && !ends => {
                last.push(' ');
                last.push_str(word);
            }
            _ => {
                global = word == "-g" || (global && !ends);
                words.push(word.to_owned());
            }
        }
    }
    // Its value was empty. Without this, nginx would take the next argument for the value.
    words.pop_if(|last| last == "-g");
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    #[test]
    fn process_with_the_title_of_nginx_is_not_trusted() {
        let mut sleeper = Command::new("/bin/sleep");
        let mut child = sleeper.arg0("nginx: master process /tmp/evil").arg("60").spawn().unwrap();
        assert!(!is_master(child.id()));
        assert_eq!(master(child.id()).command, None);
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn title_is_split_into_arguments() {
        for (title, expected) in [
            ("nginx", &["nginx"][..]),
            (
                "/usr/sbin/nginx -g daemon on; master_process on;",
                &["/usr/sbin/nginx", "-g", "daemon on; master_process on;"],
            ),
            (
                "nginx -p /x -g daemon off; -c /x/n.conf",
                &["nginx", "-p", "/x", "-g", "daemon off;", "-c", "/x/n.conf"],
            ),
            ("nginx -c /etc/n.conf -e stderr", &["nginx", "-c", "/etc/n.conf", "-e", "stderr"]),
            ("nginx -g", &["nginx"]),
        ] {
            assert_eq!(split_title(title), expected, "{title}");
        }
    }
}
