//! Finds out from `/proc` which proxies listen on the web ports, and which other ports they have.

use super::nginx::{master, processes};
use super::published::Published;
use crate::io::sys::local;
use crate::io::sys::sockets::Listener;
use std::collections::BTreeSet;
use std::net::IpAddr;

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
        let published = Published::web_ports(vips);
        let has_port = |pid| {
            !take_open_in(pid, &mut listeners.clone()).is_empty()
                || published.iter().any(|port| port.leads_to(pid))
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

/// The ports on which the processes with this name listen for the VIPs. This can block.
pub(crate) fn ports_of_program(name: &str, vips: &[IpAddr]) -> BTreeSet<u16> {
    let mut listeners = local::listeners();
    listeners
        .retain(|Listener { address, .. }| address.ip().is_unspecified() || vips.contains(&address.ip()));

    let mut ports = BTreeSet::new();
    for pid in processes::all().filter(|pid| processes::name(*pid) == name) {
        ports.extend(take_open_in(pid, &mut listeners).iter().map(|listener| listener.address.port()));
    }
    ports
}

/// Removes and returns the sockets that a process has open, as far as the daemon may see that.
fn take_open_in(pid: u32, listeners: &mut Vec<Listener>) -> Vec<Listener> {
    let mut taken = Vec::new();
    if listeners.is_empty() {
        return taken;
    }

    for inode in processes::first_sockets(pid) {
        taken.extend(listeners.extract_if(.., |listener| listener.inode == inode));
    }
    taken
}
