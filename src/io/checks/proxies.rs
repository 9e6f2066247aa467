//! Finds out from `/proc` whether a listening socket belongs to a checked proxy, or to another program.

use super::nginx::{master, processes};
use super::process;
use crate::config::{Config, Kind, Programs};
use crate::io::locked;
use crate::io::sys::local;
use crate::io::sys::sockets::Listener;
use std::fs;
use std::net::SocketAddr;
use std::sync::Mutex;

/// Programs that hold a port for another one, which may be a proxy. The kernel keeps 15 bytes of a name.
const RELAYS: [&str; 7] =
    ["docker-proxy", "dockerd", "conmon", "rootless", "slirp4netns", "pasta", "systemd-socket-"];
/// Number of each process's open files that are looked at. Servers open their ports first, and can have very many connections.
const MAX_FILES: usize = 4096;

/// The programs that this node's checks watch as proxies.
#[derive(Debug, Clone, Default)]
pub(in crate::io) struct Proxies {
    has_nginx: bool,
    others: Vec<Programs>,
}

impl Proxies {
    pub fn new(config: &Config) -> Proxies {
        let mut proxies = Proxies::default();
        for check in &config.checks {
            match &check.kind {
                Kind::Nginx(_) => proxies.has_nginx = true,
                Kind::Process(process) if process.is_proxy => proxies.others.push(process.programs.clone()),
                _ => {}
            }
        }
        proxies
    }

    /// Those of the sockets that are known to belong to another program. This can block.
    pub fn foreign(&self, mut listeners: Vec<Listener>) -> Vec<Listener> {
        // Proxies come first, because their sockets may also be open in systemd.
        let mut others = Vec::new();
        for pid in processes::all() {
            if listeners.is_empty() {
                break;
            }

            let name = processes::name(pid);
            if self.includes(pid, &name) || RELAYS.iter().any(|relay| name.starts_with(relay)) {
                take_open_in(pid, &mut listeners);
            } else {
                others.push(pid);
            }
        }

        others.into_iter().flat_map(|pid| take_open_in(pid, &mut listeners)).collect()
    }

    fn includes(&self, pid: u32, name: &str) -> bool {
        if self.has_nginx && master::PROGRAMS.iter().any(|known| name.starts_with(known)) {
            return true;
        }
        // Workers can have other arguments than the process that is checked.
        self.others
            .iter()
            .any(|programs| programs.name() == name || process::matches(programs, pid.cast_signed()))
    }
}

/// Where a proxy listens on port 80. Port 443 is left out: in TCP mode, each test of it would reach a backend.
#[derive(Debug, Default)]
pub(super) struct HttpPort {
    sockets: Mutex<Vec<SocketAddr>>,
    /// The processes and the inodes for which they were found.
    basis: Mutex<(Vec<u32>, Vec<u32>)>,
}

impl HttpPort {
    /// Looks at the proxy's processes. While nothing listens, the last result stays. This can block.
    pub fn update(&self, pids: &[u32]) {
        let mut listeners = local::listeners();
        listeners.retain(|listener| listener.address.port() == 80);

        let basis = (pids.to_vec(), listeners.iter().map(|listener| listener.inode).collect());
        if listeners.is_empty() || *locked(&self.basis) == basis {
            return;
        }

        let own = pids.iter().flat_map(|pid| take_open_in(*pid, &mut listeners));
        let sockets = own.map(|listener| listener.address).collect();
        *locked(&self.sockets) = sockets;
        *locked(&self.basis) = basis;
    }

    pub fn sockets(&self) -> Vec<SocketAddr> {
        locked(&self.sockets).clone()
    }
}

/// Removes and returns the sockets that a process has open, as far as the daemon may see that.
fn take_open_in(pid: u32, listeners: &mut Vec<Listener>) -> Vec<Listener> {
    let mut taken = Vec::new();
    if listeners.is_empty() {
        return taken;
    }

    for file in fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten().take(MAX_FILES) {
        let inode = processes::socket_inode(&file.path());
        taken.extend(listeners.extract_if(.., |listener| Some(listener.inode) == inode));
    }
    taken
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;
    use std::os::fd::OwnedFd;
    use std::process::Command;

    #[test]
    fn socket_is_foreign_unless_a_proxy_or_a_relay_has_it_too() {
        let dir = tempfile::tempdir().unwrap();
        let proxies = Proxies { has_nginx: true, others: vec![Programs::Named("traefik".into())] };

        for (name, is_foreign) in
            [("postgres", true), ("angie", false), ("traefik", false), ("docker-proxy", false)]
        {
            let socket = TcpListener::bind("127.0.0.1:0").unwrap();
            let mut listeners = local::listeners();
            listeners.retain(|listener| listener.address == socket.local_addr().unwrap());

            let program = dir.path().join(name);
            std::os::unix::fs::symlink("/bin/sleep", &program).unwrap();
            let copy = OwnedFd::from(socket.try_clone().unwrap());
            let mut child = Command::new(program).arg("60").stdin(copy).spawn().unwrap();
            while processes::name(child.id()) != name {
                std::thread::yield_now();
            }

            let foreign = proxies.foreign(listeners);
            child.kill().and_then(|()| child.wait()).unwrap();
            assert_eq!(foreign.len(), usize::from(is_foreign), "{name}");
        }
    }

    #[test]
    fn socket_of_an_unknown_program_is_not_foreign() {
        let listener = Listener { address: ([0; 4], 5432).into(), inode: 0, waiting: 0, is_full: false };
        assert_eq!(Proxies::default().foreign(vec![listener]), []);
    }
}
