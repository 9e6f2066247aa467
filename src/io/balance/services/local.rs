//! Lets this host serve its *local clients* itself: the programs, containers and guests that use a VIP with `balance`.
//!
//! Another node could not answer them. A program sends from the VIP, which that node has too, and it has no route to a container.
//! IPVS cannot leave clients out, but it prefers a service with a firewall mark. So their first packets get a mark, whose
//! service has only this host as its server.
//!
//! ```text
//! table ip haclusterd-local {                                     (and ip6)
//!     chain output { type filter hook output priority -99; tcp flags & (syn | ack) == syn jump opening }
//!     chain input { type filter hook input priority 98; tcp flags & (syn | ack) == syn jump opening }
//!     chain opening { ip daddr 10.0.0.100 tcp dport 80 iifname != "eth0" meta mark set 12400 }
//! }
//! ```
//! Without that service, the table has no effect. So it may outlast the daemon.

use super::NodeService;
use crate::io::fence::rules::{self, ACK, NFT_PAYLOAD_TRANSPORT_HEADER, NFT_REG_1, SYN, TCP};
use crate::io::fence::table::{self, Family, Hook};
use crate::io::fence::wire::{Batch, address_bytes};
use crate::io::fence::{FenceError, plain};
use haclusterd_proto::service::Target;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

const NAME: &str = "haclusterd-local";
/// The chain for packets that open a connection.
const OPENING: &str = "opening";
/// It stays on the packet, so it has none of the bits that kube-proxy, Calico and Tailscale test.
const MARK: u32 = 0x3070;

const STEP: &str = "add nftables rules for this host's clients of a balanced VIP";
/// Just before IPVS, which has the priorities -98 and 99. So no other rule replaces the mark in between.
const HOOKS: [Hook; 2] = [
    Hook { name: "output", number: 3, priority: -99, step: STEP },
    Hook { name: "input", number: 1, priority: 98, step: STEP },
];

/// Each balanced port, with the name of the interface at which the other clients arrive.
type Ports = BTreeMap<SocketAddr, String>;

/// The rules that mark the packets of local clients.
#[derive(Default)]
pub(super) struct Marks {
    /// `None`: the kernel may have other rules, for example those of an earlier incarnation.
    written: Option<Ports>,
    /// See [`plain::handles`].
    handles: Vec<Vec<u8>>,
}

impl Marks {
    /// Writes the rules if the services have changed, or if a firewall has removed or replaced their tables.
    pub(crate) fn set(&mut self, services: &[NodeService]) -> Result<(), FenceError> {
        let mut ports = Ports::new();
        for service in services {
            ports.extend(service.target.socket().map(|socket| (socket, service.interface.clone())));
        }
        if self.written.as_ref() == Some(&ports) && (ports.is_empty() || !self.has_lost_tables(&ports)) {
            return Ok(());
        }

        self.written = None;
        plain::replace(NAME, |batch, _| {
            for family in Family::BOTH {
                batch.in_family(family.into(), |batch| add_table(batch, family, &ports));
            }
        })?;
        self.handles = plain::handles(NAME).unwrap_or_default();
        self.written = Some(ports);
        Ok(())
    }

    fn has_lost_tables(&self, ports: &Ports) -> bool {
        let families: BTreeSet<bool> = ports.keys().map(SocketAddr::is_ipv6).collect();
        plain::handles(NAME).is_some_and(|found| found != self.handles || found.len() != families.len())
    }
}

/// The services for the marked packets of these services, each with its only server.
pub(super) fn services(services: &[NodeService]) -> BTreeMap<Target, SocketAddr> {
    let mut local = BTreeMap::new();
    for service in services {
        let ipv6 = service.target.is_ipv6();
        // Direct routing changes neither the packet's address nor its port.
        let server = if ipv6 { (Ipv6Addr::LOCALHOST, 0).into() } else { (Ipv4Addr::LOCALHOST, 0).into() };
        local.insert(Target::Mark { mark: MARK, ipv6 }, server);
    }
    local
}

fn add_table(batch: &mut Batch, family: Family, ports: &Ports) {
    let ports: Vec<_> = ports.iter().filter(|(socket, _)| Family::of(socket.ip()) == family).collect();
    if ports.is_empty() {
        return;
    }

    plain::new_table(batch, NAME);
    table::new_plain_chain_in(batch, NAME, OPENING);
    for (socket, interface) in ports {
        rules::add_rule(batch, NAME, OPENING, |list| {
            rules::DESTINATION.load(list, family);
            rules::require_equal(list, &address_bytes(socket.ip()));
            rules::load_meta(list, rules::NFT_META_L4PROTO);
            rules::require_equal(list, &[TCP]);
            rules::load_payload(list, NFT_REG_1, NFT_PAYLOAD_TRANSPORT_HEADER, 2, 2);
            rules::require_equal(list, &socket.port().to_be_bytes());
            rules::require_other_text(list, rules::NFT_META_IIFNAME, interface);
            rules::set_mark(list, MARK);
        });
    }

    for hook in &HOOKS {
        table::new_chain(batch, NAME, hook, hook.name, None);
        rules::add_rule(batch, NAME, hook.name, |list| {
            rules::require_flags(list, SYN | ACK, SYN);
            rules::jump(list, OPENING);
        });
    }
}
