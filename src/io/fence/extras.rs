//! Finds out which optional expressions the kernel's nftables has.

use super::copies::{self, Copies};
use super::rules;
use super::socket::Socket;
use super::table::{self, Family};
use super::wire::{Batch, Bytes};
use crate::io::sys::netlink::LOOPBACK;
use std::net::IpAddr;

/// The features that only spare clients some waiting.
pub struct Extras {
    /// See [`Features::log`](table::Features::log).
    pub can_log: bool,
    /// The address families for which the kernel can copy packets.
    pub copyable: Vec<Family>,
}

impl Extras {
    /// This makes the kernel load modules, for which neither a renewal nor a takeover must wait.
    pub fn test(socket: &mut Socket) -> Extras {
        let can_log = has_rule(socket, rules::log_packet);
        let trial: Copies = [IpAddr::from([0; 4]), IpAddr::from([0; 16])].map(|to| (to, Vec::new())).into();
        let can_copy = |family: &Family| {
            let mut batch = Batch::begin(None);
            copies::replace(&mut batch, *family, &trial);
            copies::replace(&mut batch, *family, &Copies::new());
            socket.commit(batch).is_ok()
        };
        Extras { can_log, copyable: Family::BOTH.into_iter().filter(can_copy).collect() }
    }
}

/// See [`Features::match_local`](table::Features::match_local).
pub fn can_match_local(socket: &mut Socket) -> bool {
    has_rule(socket, |list| rules::require_local(list, rules::DESTINATION))
}

fn has_rule(socket: &mut Socket, rule: impl FnOnce(&mut Bytes)) -> bool {
    let Some(loopback) = socket.device(LOOPBACK) else { return false };
    let mut batch = Batch::begin(None);
    table::test_rule(&mut batch, &loopback, rule);
    socket.commit(batch).is_ok()
}
