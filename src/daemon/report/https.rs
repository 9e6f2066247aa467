//! Keeps `standby` and `move` from closing port 443.
//!
//! The ranking ignores nginx's ports, because a fresh host with only port 80 must never block a good one.

use super::offers::{HTTPS, Offered, can_serve};
use haclusterd_proto::control::{Health, NodeCommand, Snapshot, Vip, VipState};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// Each refusal has these words, by which another node knows that it may try again.
pub(in crate::daemon) const REFUSAL: &str = "would lose HTTPS";

/// What a node has reported.
pub(super) struct Server<'a> {
    pub nginx: &'a Offered,
    pub hooks_may_open_ports: bool,
}

/// The nginx of all alive nodes.
pub(super) struct Servers<'a> {
    by_name: BTreeMap<&'a str, Server<'a>>,
    snapshot: &'a Snapshot,
}

impl<'a> Servers<'a> {
    pub(crate) fn new(by_name: BTreeMap<&'a str, Server<'a>>, snapshot: &'a Snapshot) -> Servers<'a> {
        Servers { by_name, snapshot }
    }

    /// Why this node refuses the command. `None`: it would not close the port at this address of the VIP.
    pub(crate) fn refusal(&self, command: &NodeCommand, vip: &Vip, ip: IpAddr) -> Option<String> {
        let target = match command {
            NodeCommand::Standby { on: true, force: false } if vip.owned_here => vip.next_owner.as_deref()?,
            NodeCommand::Move { vip: name, to: Some(to), .. } if *name == vip.name => to.as_str(),
            _ => return None,
        };

        let socket = SocketAddr::new(ip, HTTPS);
        let owner = self.healthy_owner(vip)?;
        if !self.listens(owner, socket) || !self.lacks(target, socket) {
            return None;
        }

        let mut others = self.by_name.keys().filter(|name| **name != owner);
        let third = others.find(|name| self.listens(name, socket) && can_serve(name, vip));
        let alternative = match (command, third) {
            (NodeCommand::Move { .. }, _) => "add --force".to_owned(),
            (_, Some(third)) => {
                format!("first run `haclusterd standby {target}`, because {third} could serve")
            }
            (_, None) => format!("run `haclusterd standby --force` on {owner}"),
        };
        Some(format!(
            "{} {REFUSAL}: nginx on {target} does not listen on {socket} as it does on {owner}; let it listen there, \
             or {alternative}",
            vip.name
        ))
    }

    fn healthy_owner(&self, vip: &Vip) -> Option<&str> {
        let owner = self.snapshot.members.iter().find(|member| Some(&member.name) == vip.owner.as_ref())?;
        (vip.state == VipState::Active && owner.health != Health::Failed).then_some(&owner.name)
    }

    fn listens(&self, node: &str, socket: SocketAddr) -> bool {
        self.by_name.get(node).is_some_and(|server| server.nginx.accepts(socket))
    }

    /// False if that is not certain.
    fn lacks(&self, node: &str, socket: SocketAddr) -> bool {
        let Some(server) = self.by_name.get(node) else { return false };
        !server.hooks_may_open_ports
            && server.nginx.lacks(socket)
            && !server.nginx.may_accept_https(socket.ip())
    }
}
