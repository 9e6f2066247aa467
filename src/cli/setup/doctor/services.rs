//! Mistakes in the setup of load balancing, on this host and on the real servers.
//!
//! The services are read from the kernel, so this also works for a daemon that runs a keepalived.conf.

use crate::io::checks::answering_hosts;
use crate::io::sys::ipvs::Ipvs;
use crate::io::sys::ipvs::connections::{self, State};
use crate::io::sys::{local, sysctl};
use haclusterd_proto::problem::ProblemKind;
use haclusterd_proto::service::{Forwarding, ServiceState, Target};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Time that hosts get to answer an ARP request, and clients to complete a handshake.
const ANSWER_TIME: Duration = Duration::from_millis(500);

/// `services`: those that the daemon runs.
pub(super) fn problems(services: &[ServiceState]) -> BTreeSet<String> {
    // The daemon itself warns if IPVS or a scheduler is missing.
    let (servers, mut problems) = (servers_of(services).unwrap_or_default(), BTreeSet::new());
    if servers.is_empty() {
        return problems;
    }
    let own: BTreeSet<IpAddr> =
        local::addresses().unwrap_or_default().into_iter().map(|(_, addr)| addr).collect();
    let vip_of = |target: &Target| target.socket().map(|socket| socket.ip());
    let direct = servers.iter().filter(|(.., method)| *method != Forwarding::Nat);
    let asked =
        direct.flat_map(|(target, server, _)| vip_of(target).into_iter().chain([server.ip()])).collect();
    let silent_before = silent_servers();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let macs = runtime.ok().and_then(|runtime| runtime.block_on(answering_hosts(asked, ANSWER_TIME)).ok());
    let silent = &silent_before & &silent_servers();
    for (target, server, method) in &servers {
        let (ip, vip) = (server.ip(), vip_of(target));
        let name = vip.map_or("the service's address".into(), |vip| vip.to_string());
        if own.contains(&ip) {
            if *method != Forwarding::Nat && vip.is_some_and(|vip| !own.contains(&vip)) {
                problems.insert(ProblemKind::ServerLacksVip { vip: &name }.text());
            }
            continue;
        }
        let forwarding = if ip.is_ipv4() { "net/ipv4/ip_forward" } else { "net/ipv6/conf/all/forwarding" };
        if *method == Forwarding::Nat && sysctl::read(forwarding).is_ok_and(|value| value == "0") {
            let setting = forwarding.replace('/', ".");
            problems.insert(ProblemKind::NoForwarding { setting: &setting }.text());
        } else if silent.contains(server) {
            problems.insert(
                ProblemKind::ServerSilent { server: *server, remedy: &remedy(*method, &name) }.text(),
            );
        }
        match macs.as_ref().map(|macs| (macs.get(&ip), vip.and_then(|vip| macs.get(&vip)))) {
            Some((None, _)) if *method == Forwarding::Dr => {
                problems.insert(ProblemKind::ServerTooFar { ip }.text());
            }
            // If this host does not have the VIP, the server may be its owner.
            Some((Some(of_server), Some(of_vip)))
                if !of_server.is_disjoint(of_vip) && vip.is_some_and(is_owned) =>
            {
                problems.insert(ProblemKind::ServerAnswersArp { ip, vip: &name }.text());
            }
            _ => {}
        }
    }
    problems
}

fn is_owned(vip: IpAddr) -> bool {
    local::addresses().unwrap_or_default().iter().any(|(interface, addr)| *addr == vip && interface != "lo")
}

/// The real servers that the kernel has for these services.
fn servers_of(services: &[ServiceState]) -> std::io::Result<Vec<(Target, SocketAddr, Forwarding)>> {
    let addresses: BTreeSet<&String> = services.iter().map(|service| &service.address).collect();
    let (mut ipvs, mut all) = (Ipvs::open()?, Vec::new());
    for target in ipvs.services()?.into_keys().filter(|target| addresses.contains(&target.to_string())) {
        all.extend(
            ipvs.servers(target)?
                .into_iter()
                .map(|(server, (settings, _))| (target, server, settings.method)),
        );
    }
    Ok(all)
}

/// The real servers with which no recent client has completed its handshake.
fn silent_servers() -> BTreeSet<SocketAddr> {
    let mut has_answered: BTreeMap<SocketAddr, bool> = BTreeMap::new();
    connections::list(ANSWER_TIME, |connection, state| {
        if let Some((_, server)) = connection.balanced.filter(|_| connection.client.port() != 0) {
            *has_answered.entry(server).or_default() |= state != State::Opening;
        }
    });
    has_answered.into_iter().filter_map(|(server, has_answered)| (!has_answered).then_some(server)).collect()
}

fn remedy(method: Forwarding, vip: &str) -> String {
    match method {
        Forwarding::Nat => {
            "check that its gateway is the VIP's owner, and that clients are in another network".into()
        }
        Forwarding::Dr => {
            format!("check that it has {vip} on lo, and that its rp_filter and firewall accept the clients")
        }
        Forwarding::Tun => {
            format!("check that it has {vip} on its tunnel interface, and that rp_filter is 0 or 2 there")
        }
    }
}
