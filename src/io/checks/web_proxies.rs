//! Finds out from `/proc` which proxies listen on the web ports, and at which addresses.

use super::nginx::{master, processes};
use super::published::Published;
use crate::io::locked;
use crate::io::sys::local;
use crate::io::sys::sockets::Listener;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;

/// Number of each process's open files that are looked at. Servers open their ports first, and can have very many connections.
const MAX_FILES: usize = 4096;

/// The proxies that would get the clients of new VIPs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WebProxies {
    pub nginx: bool,
    pub haproxy: bool,
}

impl WebProxies {
    /// Finds those with port 80 or 443 of a wildcard address or a VIP, also if Docker publishes it. This can block.
    pub(crate) fn find(vips: &[IpAddr]) -> WebProxies {
        let mut listeners = local::listeners();
        listeners.retain(|Listener { address, .. }| {
            local::WEB_PORTS.contains(&address.port())
                && (address.ip().is_unspecified() || vips.contains(&address.ip()))
        });
        let mut published = Published::find(vips);
        published.retain(Published::is_web);
        let has_port = |pid| {
            !take_open_in(pid, &mut listeners.clone()).is_empty()
                || published.iter().any(|port| port.leads_to(pid, false))
        };

        let mut found = WebProxies::default();
        for pid in processes::all() {
            let name = processes::name(pid);
            if master::PROGRAMS.iter().any(|known| name.starts_with(known)) {
                found.nginx = found.nginx || has_port(pid);
            } else if name == "haproxy" {
                found.haproxy = found.haproxy || has_port(pid);
            }
        }
        found
    }
}

/// Where a proxy listens on port 80. Port 443 is left out: in TCP mode, each test by a node of 0.6.0 would reach a backend.
#[derive(Debug, Default)]
pub(super) struct HttpPort {
    sockets: Mutex<Vec<SocketAddr>>,
    /// The processes and the inodes for which they were found.
    basis: Mutex<(Vec<u32>, Vec<u32>)>,
}

impl HttpPort {
    /// Looks at the proxy's processes. While nothing listens, the last result stays. This can block.
    pub(crate) fn update(&self, pids: &[u32]) {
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

    pub(crate) fn sockets(&self) -> Vec<SocketAddr> {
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
