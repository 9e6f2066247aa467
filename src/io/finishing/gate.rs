//! Keeps a previous owner's own programs and guests from its other ports than `finish_ports`.
//!
//! It has the VIP on `lo`, so they would reach its own database instead of the owner's. The fence only stops new connections from outside.
//!
//! ```text
//! table ip haclusterd-gate {                                                              (and ip6)
//!     chain output { type filter hook output priority -900; tcp flags & (syn | ack) == syn jump opening }
//!     chain prerouting { type filter hook prerouting priority -900; tcp flags & (syn | ack) == syn jump opening }
//!     chain opening {
//!         ip daddr != @closed return
//!         fib daddr type != local return
//!         ip daddr . tcp dport @open return
//!         add @refused { ip daddr . tcp dport }
//!         @current drop
//!     }
//! }
//! ```
//! The rules drop the packet, so a guest repeats it, and then reaches the owner. They come before NAT, which may lead to a container. Packets
//! pass once the address has left this host.

use crate::io::fence::elements;
use crate::io::fence::plain;
use crate::io::fence::rules::{self, ACK, DESTINATION, SYN, TCP};
use crate::io::fence::socket::Socket;
use crate::io::fence::table::{self, Family, Hook, SetKind};
use crate::io::fence::wire::{Batch, address_bytes};
use crate::io::fence::{FenceError, socket};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

const NAME: &str = "haclusterd-gate";
const OPENING: &str = "opening";
const CLOSED: &str = "closed";
const OPEN: &str = "open";
const REFUSED: &str = "refused";

const STEP: &str = "add nftables rules for this host's clients of a VIP that it drains";
const OUTPUT: Hook = Hook { name: "output", number: 3, priority: -900, step: STEP };

/// Maximum number of refusals that the kernel notes for each family, until they are read.
const MAX_REFUSED: u32 = 256;

/// The addresses that this host drains, each with the ports that stay open.
pub(super) type OpenPorts = BTreeMap<IpAddr, BTreeSet<u16>>;

#[derive(Default)]
pub(super) struct Gate {
    /// It stays open, because closing it after a transaction makes the thread wait.
    socket: Option<Socket>,
    /// What the kernel has, and since when. `None`: that is unknown.
    written: Option<(OpenPorts, Instant)>,
}

impl Gate {
    /// Refuses new connections to these addresses, except to their open ports. Call this at least every 10 s.
    pub(crate) fn set(&mut self, wanted: OpenPorts) -> Result<(), FenceError> {
        let is_written = self.written.as_ref().is_some_and(|(written, _)| *written == wanted);
        let is_old = self.written.as_ref().is_some_and(|(_, at)| at.elapsed() >= plain::LIFETIME / 3);
        if is_written && (wanted.is_empty() || !is_old) {
            return Ok(());
        }

        self.written = None;
        let socket = match &mut self.socket {
            Some(socket) => socket,
            none => none.insert(socket()?),
        };
        // A refusal that is lost with the old table is noted again when its packet is repeated.
        let mut batch = Batch::begin(None);
        plain::remove_everywhere(&mut batch, socket, NAME);
        for family in families(&wanted) {
            batch.in_family(family.into(), |batch| add_table(batch, family, &wanted));
        }
        if !batch.is_empty() {
            socket.commit(batch)?;
        }

        self.written = Some((wanted, Instant::now()));
        Ok(())
    }

    /// The ports to which a connection was refused since the last call. The next [`Gate::set`] restores rules that a firewall has removed.
    pub(crate) fn take_refused(&mut self) -> BTreeSet<SocketAddr> {
        let (Some(socket), Some((written, _))) = (&mut self.socket, &self.written) else {
            return BTreeSet::new();
        };

        let mut refused = BTreeSet::new();
        let mut is_lost = false;
        for family in families(written) {
            match elements::keys(socket, family.into(), (NAME, REFUSED)) {
                Ok(keys) => refused.extend(keys.iter().filter_map(|key| elements::socket_of(key))),
                Err(_) => is_lost = true,
            }
        }

        if is_lost || !refused.is_empty() {
            self.written = None;
        }
        refused
    }

    /// Removes the tables, if there are any.
    pub(crate) fn remove() -> Result<(), FenceError> {
        plain::replace(NAME, |_, _| ())
    }
}

fn families(ports: &OpenPorts) -> impl Iterator<Item = Family> {
    Family::BOTH.into_iter().filter(|family| ports.keys().any(|addr| Family::of(*addr) == *family))
}

fn add_table(batch: &mut Batch, family: Family, ports: &OpenPorts) {
    plain::new_table(batch, NAME);
    plain::new_lifetime(batch, NAME);
    table::new_set(batch, NAME, CLOSED, family.key(), SetKind::Growing);
    table::new_set(batch, NAME, OPEN, family.socket_key(), SetKind::Growing);
    table::new_set(batch, NAME, REFUSED, family.socket_key(), SetKind::FilledByRules(MAX_REFUSED));

    let (mut closed, mut open) = (Vec::new(), Vec::new());
    for (addr, ports) in ports.iter().filter(|(addr, _)| Family::of(**addr) == family) {
        closed.push(address_bytes(*addr));
        open.extend(ports.iter().map(|port| elements::socket_key(SocketAddr::new(*addr, *port))));
    }
    elements::add_keys(batch, (NAME, CLOSED), &closed);
    elements::add_keys(batch, (NAME, OPEN), &open);

    add_opening_chain(batch, family);
    for hook in [OUTPUT, plain::PREROUTING] {
        table::new_chain(batch, NAME, &hook, hook.name, None);
        rules::add_rule(batch, NAME, hook.name, |list| {
            rules::require_flags(list, SYN | ACK, SYN);
            rules::jump(list, OPENING);
        });
    }
}

fn add_opening_chain(batch: &mut Batch, family: Family) {
    table::new_plain_chain_in(batch, NAME, OPENING);
    rules::add_rule(batch, NAME, OPENING, |list| {
        DESTINATION.load(list, family);
        rules::require_not_in_set(list, CLOSED);
        rules::leave_chain(list);
    });
    rules::add_rule(batch, NAME, OPENING, |list| {
        rules::require_remote_destination(list);
        rules::leave_chain(list);
    });
    rules::add_rule(batch, NAME, OPENING, |list| {
        DESTINATION.load_with_port(list, family, TCP);
        rules::require_in_set(list, OPEN);
        rules::leave_chain(list);
    });
    // A full set ends its rule, so the packet is dropped by another one.
    rules::add_rule(batch, NAME, OPENING, |list| {
        DESTINATION.load_with_port(list, family, TCP);
        rules::add_to_set(list, REFUSED);
    });
    rules::add_rule(batch, NAME, OPENING, |list| {
        plain::require_current(list);
        rules::drop_packet(list);
    });
}
