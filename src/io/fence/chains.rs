//! The fence's rules for packets, as nft(8) would show them in the family netdev. IPv6 has the same ones. Each
//! [layout](super::layout) makes its chains of them, and [`table`] has the sets.
//!
//! ```text
//! chain ingress-2 {                                   (one for each interface)
//!     tcp flags & (syn | ack) == syn jump flags-in4
//!     ip daddr @kept4 @alive accept                   (the short path for nearly all packets of a VIP)
//!     ip daddr @guard4 jump to4
//! }
//! chain flags-in4 {
//!     ip daddr @quiet4 drop
//! }
//! chain to4 {
//!     @leased ip daddr @lease4 accept
//!     @alive ip daddr @kept4 accept
//!     @finishing ip daddr @finish4 tcp flags & syn == 0 accept    (and ICMP)
//!     @finishing ip daddr @finish4 iifname != @outer accept       (containers, guests and VPN clients)
//!     @finishing ip daddr @finish4 ip daddr @udp4-443 udp dport 443 accept    (if it cannot open a connection: see `http3`)
//!     ip daddr 10.0.0.100 th dport 80 accept                      (if the host is a real server; and ICMP errors)
//!     ip ttl 1 meta l4proto tcp drop                              (from another node: see `copies`)
//!     fib daddr type local drop                                   (packets that the host only forwards pass)
//! }
//! chain egress-2 {
//!     tcp flags & (rst | ack) == rst jump flags-out4
//!     ip saddr @kept4 @alive accept
//!     ip saddr @guard4 jump from4
//!     arp saddr ip @guard4 jump from-arp
//! }
//! chain flags-out4 {
//!     ip saddr @await4 drop                                       (unless the host only forwards the packet)
//! }
//! chain from4 {
//!     @leased ip saddr @lease4 accept
//!     @alive ip saddr @kept4 accept
//!     @finishing ip saddr @finish4 tcp flags & ack == ack accept
//!     @finishing ip saddr @finish4 oifname != @outer udp accept   (and echo replies)
//!     @finishing ip saddr @finish4 ip saddr @udp4-443 udp sport 443 accept
//!     ip saddr 10.0.0.100 th sport 80 accept
//!     fib saddr type local drop                                   (in netdev, also neighbor advertisements)
//!     ip saddr . oifname @home4 fib daddr type != local drop      (answers of a container, after NAT)
//! }
//! chain from-arp {
//!     @leased arp saddr ip @lease4 accept
//!     @alive arp saddr ip @kept4 accept
//!     @finishing arp saddr ip @finish4 arp operation request arp saddr ip set 0.0.0.0 accept
//!     drop
//! }
//! ```
//! Incoming ARP packets and neighbor solicitations pass: they show which other hosts use a VIP. The kernel's answers to
//! them are dropped on their way out.

use super::layout::{Features, Host};
use super::rules::{self, ACK, AddressOffset, DESTINATION, RST, SOURCE, SYN, TCP, UDP};
use super::rules::{NFT_PAYLOAD_NETWORK_HEADER, NFT_PAYLOAD_TRANSPORT_HEADER, NFT_REG_1};
use super::rules::{drop_packet, pass_packet, require_equal, require_in_set};
use super::table::{self, ALIVE, FINISHING, Family, LEASED, NAME, OUTER, Set, SetKind};
use super::wire::{Batch, Bytes, address_bytes};
use super::{elements, http3};
use crate::io::sys::sockets::Ports;
use std::collections::BTreeMap;

/// Where an ARP packet has its operation and its sender's address, in bytes.
const ARP_OPERATION_OFFSET: u32 = 6;
const ARP_SENDER_OFFSET: u32 = 14;
const ARP_REQUEST: u16 = 1;

/// A kind of packet with an address that may be fenced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    In(Family),
    Out(Family),
    /// Only outgoing ones.
    Arp,
}

/// Fills a chain that sees all packets of these kinds.
pub(crate) fn add_hook_rules(batch: &mut Batch, chain: &str, kinds: &[Kind]) {
    for &kind in kinds {
        if let Some(flags_chain) = kind.flags_chain() {
            kind.add_rule(batch, chain, |list| {
                // Resets of unknown connections are the only ones without ACK.
                let flag = if kind.side() == SOURCE { RST } else { SYN };
                kind.require_flags(list, flag | ACK, flag);
                rules::jump(list, flags_chain);
            });
            kind.add_rule(batch, chain, |list| {
                // This lookup is the cheapest one, and ends the rule for the host's other traffic.
                kind.require_in(list, Set::Kept);
                kind.require_common_end(list);
                pass_packet(list);
            });
        }
        kind.add_rule(batch, chain, |list| {
            kind.require_in(list, Set::Guard);
            rules::jump(list, kind.decision_chain());
        });
    }
}

/// Creates a set for each port of [`Host::http3`], with its addresses. A single set would need a key that nft cannot print.
pub(crate) fn add_http3_sets(batch: &mut Batch, host: &Host) {
    for family in batch.family().address_families() {
        for (port, keys) in http3_addresses(host, family) {
            let set = http3_set(family, port);
            table::new_set(batch, NAME, &set, family.key(), SetKind::Growing);
            elements::add_keys(batch, (NAME, &set), &keys);
        }
    }
}

/// The addresses of each port of [`Host::http3`], as keys.
fn http3_addresses(host: &Host, family: Family) -> BTreeMap<u16, Vec<Vec<u8>>> {
    let mut by_port: BTreeMap<u16, Vec<_>> = BTreeMap::new();
    for socket in host.http3.iter().filter(|socket| Family::of(socket.ip()) == family) {
        by_port.entry(socket.port()).or_default().push(address_bytes(socket.ip()));
    }
    by_port
}

fn http3_set(family: Family, port: u16) -> String {
    format!("udp{}-{port}", if family == Family::V4 { 4 } else { 6 })
}

impl Kind {
    pub(crate) fn family(self) -> Family {
        match self {
            Kind::In(family) | Kind::Out(family) => family,
            Kind::Arp => Family::V4,
        }
    }

    fn side(self) -> AddressOffset {
        if matches!(self, Kind::In(_)) { DESTINATION } else { SOURCE }
    }

    /// The chain that decides about packets of guarded addresses.
    pub(crate) fn decision_chain(self) -> &'static str {
        match self {
            Kind::In(Family::V4) => "to4",
            Kind::In(Family::V6) => "to6",
            Kind::Out(Family::V4) => "from4",
            Kind::Out(Family::V6) => "from6",
            Kind::Arp => "from-arp",
        }
    }

    /// The chain for incoming SYNs, or for the resets of unknown connections.
    pub(crate) fn flags_chain(self) -> Option<&'static str> {
        match self {
            Kind::In(Family::V4) => Some("flags-in4"),
            Kind::In(Family::V6) => Some("flags-in6"),
            Kind::Out(Family::V4) => Some("flags-out4"),
            Kind::Out(Family::V6) => Some("flags-out6"),
            Kind::Arp => None,
        }
    }

    /// Adds a rule for packets of this kind. If the table also sees other protocols, the rule tests the ethertype.
    /// Otherwise, nft could not name the packet's fields.
    fn add_rule(self, batch: &mut Batch, chain: &str, expressions: impl FnOnce(&mut Bytes)) {
        let sees_others = batch.family().sees_all_ethertypes();
        rules::add_rule(batch, NAME, chain, |list| {
            match self {
                _ if !sees_others => {}
                Kind::Arp => rules::require_ethertype(list, rules::ARP),
                _ => rules::require_family(list, self.family()),
            }
            expressions(list);
        });
    }

    fn load_address(self, list: &mut Bytes) {
        match self {
            Kind::Arp => rules::load(list, ARP_SENDER_OFFSET, 4),
            _ => self.side().load(list, self.family()),
        }
    }

    fn require_in(self, list: &mut Bytes, set: Set) {
        self.load_address(list);
        require_in_set(list, set.name(self.family()));
    }

    /// The timer comes first. Otherwise, an address could be closed between both lookups, and the timer be started for
    /// another one.
    fn require_common_end(self, list: &mut Bytes) {
        rules::require_running(list, ALIVE);
        self.require_in(list, Set::Kept);
    }

    fn require_finishing(self, list: &mut Bytes) {
        rules::require_running(list, FINISHING);
        self.require_in(list, Set::Finish);
    }

    /// Loads the number of the transport protocol.
    fn load_protocol(self, list: &mut Bytes) {
        match self {
            Kind::Out(Family::V4) => rules::load(list, 9, 1),
            Kind::Out(Family::V6) => rules::load(list, 6, 1),
            _ => rules::load_meta(list, rules::NFT_META_L4PROTO),
        }
    }

    fn require_protocol(self, list: &mut Bytes, protocol: u8) {
        self.load_protocol(list);
        require_equal(list, &[protocol]);
    }

    /// Loads bytes of the transport header. Before Linux 6.1.72, the egress hook looks for it in the wrong place. So this
    /// assumes that the host's own packets have no IP options.
    fn load_transport(self, list: &mut Bytes, offset: u32, length: u32) {
        match self {
            Kind::Out(Family::V4) => rules::load(list, 20 + offset, length),
            Kind::Out(Family::V6) => rules::load(list, 40 + offset, length),
            _ => rules::load_payload(list, NFT_REG_1, NFT_PAYLOAD_TRANSPORT_HEADER, offset, length),
        }
    }

    /// Loads these flags of a TCP packet. Ends the rule for other packets.
    fn load_flags(self, list: &mut Bytes, among: u8) {
        self.require_protocol(list, TCP);
        self.load_transport(list, rules::FLAGS_OFFSET, 1);
        rules::change_bits(list, NFT_REG_1, &[among], &[0]);
    }

    fn require_flags(self, list: &mut Bytes, among: u8, set: u8) {
        self.load_flags(list, among);
        require_equal(list, &[set]);
    }

    fn require_icmp(self, list: &mut Bytes, icmp_type: u8) {
        self.require_protocol(list, self.family().icmp().0);
        self.load_transport(list, 0, 1);
        require_equal(list, &[icmp_type]);
    }

    fn require_inner_interface(self, list: &mut Bytes) {
        rules::load_meta(
            list,
            if self.side() == SOURCE { rules::NFT_META_OIFNAME } else { rules::NFT_META_IIFNAME },
        );
        rules::require_not_in_set(list, OUTER);
    }

    /// Fills the chain that [`Kind::flags_chain`] names. `require_own_packet` must match the outgoing packets of this
    /// host, but not those that it forwards.
    pub(crate) fn fill_flags_chain(
        self,
        batch: &mut Batch,
        chain: &str,
        require_own_packet: impl FnOnce(&mut Bytes),
    ) {
        self.add_rule(batch, chain, |list| {
            if self.side() == SOURCE {
                self.require_in(list, Set::Await);
                // A container's resets pass: no previous owner finishes the connections of a published port.
                require_own_packet(list);
            } else {
                self.require_in(list, Set::Quiet);
            }
            drop_packet(list);
        });
    }

    /// Adds the rules of the decision chain that let addresses with an entry pass until it ends. For ARP, that
    /// completes the chain. Other kinds must also get [`Kind::drop_rest`].
    pub(crate) fn fill_decision_chain(self, batch: &mut Batch, features: Features, host: &Host) {
        let chain = self.decision_chain();
        self.add_rule(batch, chain, |list| {
            rules::require_running(list, LEASED);
            self.require_in(list, Set::Lease);
            pass_packet(list);
        });
        self.add_rule(batch, chain, |list| {
            self.require_common_end(list);
            pass_packet(list);
        });
        if features.change_packets {
            self.add_finish_rules(batch, host);
        }
        if self == Kind::Arp {
            return self.add_rule(batch, chain, drop_packet);
        }
        self.add_real_server_rules(batch, &host.balanced);
        if self.side() == DESTINATION {
            // A router would answer these copies with an ICMP error, which makes a client's `connect` fail.
            self.add_rule(batch, chain, |list| {
                rules::load(list, self.family().ttl_offset(), 1);
                require_equal(list, &[1]);
                self.require_protocol(list, TCP);
                drop_packet(list);
            });
        }
    }

    /// Lets the decision chain drop ICMP packets of this type, also if the address is not on this host.
    pub(crate) fn drop_icmp(self, batch: &mut Batch, icmp_type: u8) {
        self.add_rule(batch, self.decision_chain(), |list| {
            self.require_icmp(list, icmp_type);
            drop_packet(list);
        });
    }

    /// Ends the decision chain for IP packets. With [`Features::match_local`], packets that the host only forwards pass,
    /// for example for containers or routed clients, except those of [`Kind::drop_translated`]. Without it, an address is
    /// only guarded while this host has it.
    ///
    /// `on_interface`: also use [`rules::require_local_on_interface`].
    pub(crate) fn drop_rest(self, batch: &mut Batch, features: Features, on_interface: bool) {
        let chain = self.decision_chain();
        if !features.match_local {
            return self.add_rule(batch, chain, drop_packet);
        }
        if on_interface {
            self.add_rule(batch, chain, |list| {
                rules::require_local_on_interface(list, self.side());
                drop_packet(list);
            });
        }
        self.add_rule(batch, chain, |list| {
            rules::require_local(list, self.side());
            drop_packet(list);
        });
        if self.side() == SOURCE {
            self.drop_translated(batch);
        }
    }

    /// Drops what leaves from the address by the address's own interface, even after this host has removed it. NAT goes on
    /// giving that address to the answers of a container, as with a port that Docker publishes. The owner's packets to
    /// this host's containers and routed clients leave by other interfaces.
    ///
    /// The price: this host cannot route the owner's packets back into the network from which they came.
    fn drop_translated(self, batch: &mut Batch) {
        self.add_rule(batch, self.decision_chain(), |list| {
            rules::load_source_and_exit(list, self.family());
            require_in_set(list, self.family().home_set());
            // A client may send from another VIP. This host passes its packets on to a previous owner or a real server.
            rules::require_remote_destination(list);
            drop_packet(list);
        });
    }

    /// Lets the packets of connections pass that this host only finishes. It takes no new connections, does not answer
    /// for the address, and does not reset connections that it does not know, because the owner may have them.
    ///
    /// While it has the address, the kernel cannot route to the owner. So it serves the clients behind its other interfaces.
    fn add_finish_rules(self, batch: &mut Batch, host: &Host) {
        let http3_ports = http3_addresses(host, self.family());
        let require_http3 = |list: &mut Bytes, port: u16| {
            self.load_address(list);
            require_in_set(list, &http3_set(self.family(), port));
            self.require_protocol(list, UDP);
            self.load_transport(list, self.side().port_offset(), 2);
            require_equal(list, &port.to_be_bytes());
        };
        let mut pass_if = |condition: &dyn Fn(&mut Bytes)| {
            self.add_rule(batch, self.decision_chain(), |list| {
                self.require_finishing(list);
                condition(list);
                pass_packet(list);
            });
        };
        match self {
            Kind::In(family) => {
                pass_if(&|list| self.require_flags(list, SYN, 0));
                // For example "packet too big", without which a connection can hang.
                pass_if(&|list| self.require_protocol(list, family.icmp().0));
                pass_if(&|list| self.require_inner_interface(list));
                for port in http3_ports.into_keys() {
                    for header in http3::CONTINUATIONS {
                        pass_if(&|list| {
                            require_http3(list, port);
                            header.require(list);
                        });
                    }
                }
            }
            // All packets of a connection have ACK, and so does a reset by this host's programs.
            Kind::Out(family) => {
                pass_if(&|list| self.require_flags(list, ACK, ACK));
                pass_if(&|list| {
                    self.require_inner_interface(list);
                    self.require_protocol(list, UDP);
                });
                let echo_reply = if family == Family::V4 { 0 } else { 129 };
                pass_if(&|list| {
                    self.require_inner_interface(list);
                    self.require_icmp(list, echo_reply);
                });
                for port in http3_ports.into_keys() {
                    pass_if(&|list| require_http3(list, port));
                }
            }
            // The host must still ask for its clients' hardware addresses, but not in the name of the VIP.
            Kind::Arp => pass_if(&|list| {
                rules::load(list, ARP_OPERATION_OFFSET, 2);
                require_equal(list, &ARP_REQUEST.to_be_bytes());
                rules::load_value(list, &[0; 4]);
                rules::store(list, NFT_REG_1, NFT_PAYLOAD_NETWORK_HEADER, ARP_SENDER_OFFSET, 4);
            }),
        }
    }

    /// Lets the packets of ports pass for which this host is a real server.
    fn add_real_server_rules(self, batch: &mut Batch, balanced: &Ports) {
        let (icmp, error) = self.family().icmp();
        let mut pass_if = |addr, condition: &dyn Fn(&mut Bytes)| {
            if Family::of(addr) == self.family() {
                self.add_rule(batch, self.decision_chain(), |list| {
                    self.load_address(list);
                    require_equal(list, &address_bytes(addr));
                    condition(list);
                    pass_packet(list);
                });
            }
        };
        for socket in &balanced.0 {
            pass_if(socket.ip(), &|list| {
                self.load_protocol(list);
                rules::require_different(list, &[icmp]);
                // Port 0 stands for all ports.
                if socket.port() != 0 {
                    self.load_transport(list, self.side().port_offset(), 2);
                    require_equal(list, &socket.port().to_be_bytes());
                }
            });
        }
        if self.side() == DESTINATION {
            for addr in balanced.addresses() {
                pass_if(addr, &|list| self.require_icmp(list, error));
            }
        }
    }
}
