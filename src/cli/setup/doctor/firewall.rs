//! This host's firewall: how to open the cluster's port in it, and whether it would load at the next boot.

use crate::config::Node;
use crate::io::fence;
use crate::io::fence::others::{self, Chain};
use haclusterd_proto::problem::ProblemKind;
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

/// The files from which Debian and Red Hat load nftables at boot.
const SAVED_RULESETS: [&str; 2] = ["/etc/nftables.conf", "/etc/sysconfig/nftables.conf"];

/// The commands that open the node's ports. `None`: no firewall was found.
pub(super) fn advice(node: &Node) -> Option<String> {
    let sockets = [node.listen].into_iter().chain(node.second_listen);
    let each = sockets.flat_map(|socket| commands(&others::input_chains(socket.is_ipv4()), socket));
    let all: Vec<String> = each.collect::<BTreeSet<_>>().into_iter().collect();
    (!all.is_empty()).then(|| {
        format!(
            "this host has a firewall; to open the cluster's port in it: {}",
            one_command(&all.join("; "))
        )
    })
}

/// Makes one command of a list of commands, so that a `sudo` in front reaches them all.
fn one_command(line: &str) -> String {
    if !line.contains([';', '&']) {
        return line.into();
    }
    format!("sh -c {}", shlex::try_quote(line).unwrap_or_default())
}

/// A packet must pass all chains, so each gets a command.
fn commands(chains: &[Chain], socket: SocketAddr) -> Vec<String> {
    let port = socket.port();
    let iptables = if socket.is_ipv4() { "iptables" } else { "ip6tables" };
    let has_ufw = || {
        fs::read_to_string("/etc/ufw/ufw.conf")
            .is_ok_and(|text| text.lines().any(|line| line == "ENABLED=yes"))
    };
    let firewalld =
        format!("firewall-cmd --add-port={port}/udp && firewall-cmd --permanent --add-port={port}/udp");
    let in_iptables = || {
        if has_ufw() {
            format!("ufw allow {port}/udp")
        } else if Path::new("/run/firewalld").exists()
            && chains.iter().all(|chain| chain.table != "firewalld")
        {
            firewalld.clone()
        } else {
            format!("{iptables} -I INPUT -p udp --dport {port} -j ACCEPT")
        }
    };
    let mut all: Vec<String> =
        others::has_legacy_filter(socket.is_ipv4()).then(in_iptables).into_iter().collect();
    for Chain { family, table, name } in chains {
        match (*family, table.as_str(), name.as_str()) {
            (_, "firewalld", _) => all.push(firewalld.clone()),
            ("ip" | "ip6", "filter", "INPUT") => all.push(in_iptables()),
            // The other tables of iptables do not filter.
            ("ip" | "ip6", _, "INPUT") => {}
            _ => {
                let words = shlex::try_join([*family, table, name]).unwrap_or_default();
                all.push(format!("nft insert rule {words} udp dport {port} accept"));
            }
        }
    }
    all
}

/// A saved fence can fail the whole ruleset at boot, because tables of the family netdev name interfaces.
pub(super) fn saved_fence() -> Option<String> {
    let has_fence = |file: &&str| {
        let text = fs::read_to_string(file).unwrap_or_default();
        text.lines().any(|line| line.starts_with("table netdev haclusterd"))
            && (text.contains("[invalid type]") || !fence::accepts_missing_interfaces())
    };
    let file = SAVED_RULESETS.into_iter().find(has_fence)?;
    Some(ProblemKind::FenceSaved { file }.text())
}
