//! Adds the members' second addresses to the snapshot, and warns of each member with which this node has lost its
//! redundancy.

use crate::daemon::handles::Handles;
use crate::io::cluster::quic::Path;
use crate::io::sys::local;
use haclusterd_proto::control::{Member, MemberState, Snapshot};
use haclusterd_proto::problem::{Problem, ProblemKind};
use std::net::SocketAddr;

pub(in crate::daemon) fn add(node: &Handles, snapshot: &mut Snapshot, problems: &mut Vec<Problem>) {
    let (own_first, own_second) = node.directory.own_addresses();
    let networks = if own_second.is_some() { local::networks().unwrap_or_default() } else { Vec::new() };
    let is_same_subnet = |a: SocketAddr, b: SocketAddr| {
        networks.iter().any(|(_, net)| net.addr() == a.ip() && net.contains(&b.ip()))
    };
    for member in &mut snapshot.members {
        let id = member.id;
        if member.address.ip().is_unspecified() && !member.is_self {
            member.address = node.directory.address_of(id).unwrap_or(member.address);
        }
        member.second_address = if member.is_self { own_second } else { node.directory.second_of(id) };
        let Some((own_second, second)) = own_second.zip(member.second_address) else { continue };
        if member.is_self || member.state != MemberState::Alive {
            continue;
        }
        let Member { name, address, .. } = &*member;
        let silent = node.transport.dead_path(id).map(|path| match path {
            Path::First => (own_first, *address),
            Path::Second => (own_second, second),
        });
        if let Some((own, other)) = silent {
            problems.push(ProblemKind::PathDead { node: name, own, other }.into());
        }
        if is_same_subnet(own_first, second) && !is_same_subnet(own_second, second) {
            problems.push(ProblemKind::PathsCrossed { node: name }.into());
        }
        member.silent_address = silent.map(|(_, other)| other);
    }
}
