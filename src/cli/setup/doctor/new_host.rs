//! `haclusterd doctor` before `init` or `join`: whether this host could be a node with the defaults.

use super::{OK, PROBLEMS_FOUND, check, firewall};
use crate::cli::fail;
use crate::cli::output::print;
use crate::cli::output::table::printable;
use crate::config::{Config, DEFAULT_PORT};
use crate::io::checks::WebProxies;
use crate::io::sys::netlink;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;

pub(super) fn run() -> u8 {
    if netlink::check_capabilities().is_err() {
        return fail(&"this command needs root, with CAP_NET_ADMIN and CAP_NET_RAW, to test the kernel");
    }
    let file = "[node]\nname = 'this-host'\nlisten = '127.0.0.1'\n[[check]]\nkind = 'nginx'\n";
    let config = match Config::parse(file, Path::new("the defaults")) {
        Ok(config) => config,
        Err(error) => return fail(&error),
    };

    let mut problems = check::kernel_lacks(config.node.role);
    problems.extend(port_problem());
    problems.extend(check::broken_nginx_files(&config).map(|problem| problem.text));
    if problems.is_empty() {
        print::text("no problems found\n");
    }
    problems.iter().for_each(|problem| print::text(&format!("{}\n", printable(problem))));

    let WebProxies { nginx, haproxy } = WebProxies::find(&[]);
    if !nginx && !haproxy {
        print::text(
            "note: no nginx or HAProxy listens on port 80 or 443 of all addresses; start it before `init`\n",
        );
    }
    if let Some(advice) = firewall::advice(&config.node) {
        print::text(&format!("note: {}\n", printable(&advice)));
    }
    print::text(
        "note: this host is in no cluster; create one with `haclusterd init --vip ADDRESS/LENGTH`, or join one with the \
         command that `haclusterd token create` prints on a member\n",
    );
    if problems.is_empty() { OK } else { PROBLEMS_FOUND }
}

fn port_problem() -> Option<String> {
    let error = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, DEFAULT_PORT)).err()?;
    Some(format!(
        "cannot use UDP port {DEFAULT_PORT}: {error}; stop the program that `ss -ulpn` shows there, or give `init` or \
         `join` another port with --listen ADDRESS:PORT"
    ))
}
