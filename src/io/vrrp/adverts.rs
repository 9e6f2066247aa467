//! Receives and sends the adverts of virtual routers: turns received packets into inputs for the engine, and sends what
//! the engine decides.

mod sequence;

use self::sequence::Sequences;
use super::packet::IP_HEADER_LENGTH;
use super::{Interface, Listener, PacketHandler, Sender, To, VrrpError, VrrpPacket, Wire};
use crate::config::Vrrp;
use crate::engine::Input;
use crate::engine::time::Instant;
use crate::engine::vrrp::Version;
use crate::engine::vrrp::receive::ReceivedAdvert;
use crate::io::Inputs;
use crate::io::locked;
use crate::io::sys::clock;
use haclusterd_proto::vrrp::{
    Auth, Coverage, Flaw, Password, Repr, Version as Wired, Vrid, VrrpPriority, ah, hmac,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::num::NonZeroU16;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

/// Minimum time between two log lines about the same error.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How many packets were dropped for each reason, and when that was last logged. The engine counts the adverts that it
/// rejects itself.
type DropCounts = Arc<Mutex<BTreeMap<&'static str, (u64, Option<Instant>)>>>;

/// The sockets of all virtual routers.
pub(crate) struct Adverts {
    routers: Vec<Vrrp>,
    sockets: BTreeMap<(u32, Wire), Sockets>,
    counts: DropCounts,
    /// Sequence number of the last advert with an authentication header.
    sequence: AtomicU32,
    /// The sequence numbers of adverts with an HMAC.
    sequences: Arc<Mutex<Sequences>>,
    inputs: Inputs,
}

/// The sockets of one interface for one kind of packet.
struct Sockets {
    listener: Listener,
    sender: Sender,
}

impl std::fmt::Debug for Adverts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Adverts").field("sockets", &self.sockets.keys()).finish_non_exhaustive()
    }
}

impl Adverts {
    pub(crate) fn new(routers: Vec<Vrrp>, inputs: Inputs) -> Adverts {
        Adverts {
            routers,
            sockets: BTreeMap::new(),
            counts: DropCounts::default(),
            sequence: AtomicU32::new(0),
            sequences: Arc::default(),
            inputs,
        }
    }

    /// Applies a new configuration. Closes all sockets, so that they must be opened again.
    pub(crate) fn reconfigure(&mut self, routers: Vec<Vrrp>) {
        self.routers = routers;
        self.sockets.clear();
    }

    /// Opens the sockets that the virtual routers on this interface need and do not have yet.
    pub(crate) fn open(&mut self, name: &str, ifindex: u32) -> Result<(), VrrpError> {
        for wire in [Wire::V4, Wire::V4Ah, Wire::V6] {
            let there =
                |router: &&Vrrp| wire_of(router) == wire && router.vip.interface.as_deref() == Some(name);
            let routers: Vec<Vrrp> = self.routers.iter().filter(there).cloned().collect();
            if routers.is_empty() || self.sockets.contains_key(&(ifindex, wire)) {
                continue;
            }
            let groups: BTreeSet<IpAddr> =
                routers.iter().filter_map(|router| router.multicast_group).collect();
            let handler = self.packet_handler(routers);
            let sockets = Sockets {
                listener: Listener::open_with_groups(ifindex, wire, &groups, handler)?,
                sender: Sender::open(ifindex, wire)?,
            };
            self.sockets.insert((ifindex, wire), sockets);
        }
        Ok(())
    }

    /// Closes the sockets of an interface.
    pub(crate) fn close(&mut self, ifindex: u32) {
        self.sockets.retain(|(index, _), _| *index != ifindex);
    }

    /// The function that handles packets for these virtual routers.
    fn packet_handler(&self, routers: Vec<Vrrp>) -> PacketHandler {
        let (counts, inputs, sequences) = (self.counts.clone(), self.inputs.clone(), self.sequences.clone());
        Arc::new(move |packet| match heard(&routers, &packet) {
            Ok(Some(mut heard)) => {
                let router = routers.iter().find(|router| router.vip.id == heard.vip);
                if let Some((router, hmac)) = router.and_then(|router| Some((router, router.hmac.as_ref()?)))
                {
                    let verdict = hmac::verify(&packet.message, packet.source, &hmac.keys);
                    let sender = (router.vrid, packet.source);
                    heard.authentic &= locked(&sequences).accept(hmac, sender, verdict, SystemTime::now());
                }
                inputs(Input::Vrrp(Box::new(heard)));
            }
            Ok(None) => drop(count(&counts, "vrrp_other_vrid")),
            Err(flaw) => {
                if count(&counts, flaw.name()) {
                    let interface = Interface(packet.ifindex);
                    tracing::warn!("{interface}: dropped a VRRP packet from {}: {flaw}", packet.source);
                }
            }
        })
    }

    /// Whether the sockets of all virtual routers on this interface are open.
    #[must_use]
    pub(crate) fn has_sockets(&self, name: &str, ifindex: u32) -> bool {
        let mut there = self.routers.iter().filter(|router| router.vip.interface.as_deref() == Some(name));
        there.all(|router| self.sockets.contains_key(&(ifindex, wire_of(router))))
    }

    /// The socket that sends adverts with the interface's own MAC address.
    #[must_use]
    pub(crate) fn sender(&self, ifindex: u32, router: &Vrrp) -> Option<&Sender> {
        self.sockets.get(&(ifindex, wire_of(router))).map(|sockets| &sockets.sender)
    }

    /// Sends an advert to the multicast group, or to each configured peer. Returns true if all were sent.
    pub(crate) fn send(&self, router: &Vrrp, priority: u8, sender: &Sender, source: IpAddr) -> bool {
        let Some(advert) = advert(router, priority) else { return false };
        let sequence = router.ah.then(|| self.next_sequence());
        let signing = router.hmac.as_ref().filter(|hmac| hmac.sends).and_then(|hmac| {
            Some((hmac.keys.first()?, locked(&self.sequences).next(hmac, SystemTime::now())))
        });
        let send = |to: To| {
            let destination = to.address(source);
            let mut message = advert.emit(source, destination);
            if let Some((key, sequence)) = signing {
                message = key.sign(&message, sequence, source, destination);
            }
            let message = match (sequence, source, destination) {
                (Some(number), IpAddr::V4(source), IpAddr::V4(to)) => {
                    authenticate(router, &message, source, to, number)
                }
                _ => message,
            };
            sender.send(source, to, &message).is_ok()
        };
        match router.peers.as_slice() {
            [] => send(destination(router)),
            // If one peer cannot be reached, the others still get the advert.
            peers => peers.iter().filter(|peer| !send(To::Unicast(peer.addr))).count() == 0,
        }
    }

    /// The sequence number of the next advert with an authentication header. keepalived drops an advert whose number is
    /// not higher than the last one, even if this daemon has restarted. So the number is the time in quarters of a
    /// second.
    fn next_sequence(&self) -> u32 {
        let quarters = clock::wall().wrapping_mul(4) as u32;
        let next = self.sequence.load(Ordering::Relaxed).wrapping_add(1).max(quarters);
        self.sequence.store(next, Ordering::Relaxed);
        next
    }

    /// Number of packets dropped before they reached the engine, by reason, since the start.
    #[must_use]
    pub(crate) fn counters(&self) -> BTreeMap<String, u64> {
        let counts = locked(&self.counts);
        let mut all: BTreeMap<String, u64> =
            counts.iter().map(|(name, (count, _))| ((*name).to_owned(), *count)).collect();
        if !self.routers.is_empty() {
            let sum = |of: fn(&Listener) -> u64| self.sockets.values().map(|s| of(&s.listener)).sum();
            all.insert("vrrp_dropped".into(), sum(Listener::dropped));
            all.insert("vrrp_malformed".into(), sum(Listener::malformed));
        }
        all
    }
}

/// Counts a dropped packet. Returns true if it is time to log this reason again.
fn count(counts: &DropCounts, name: &'static str) -> bool {
    let mut counts = locked(counts);
    let (count, said) = counts.entry(name).or_default();
    *count += 1;
    let now = clock::now();
    let due = said.is_none_or(|at| now.since(at) >= LOG_INTERVAL);
    if due {
        *said = Some(now);
    }
    due
}

/// Decodes the advert in a packet, of whatever virtual router.
pub(crate) fn read(packet: &VrrpPacket) -> Result<Repr, Flaw> {
    let whole = with_ip_header(packet);
    let checked = whole.as_deref().map(ah::Packet::check).transpose()?;
    let message = checked.as_ref().map_or(&packet.message[..], ah::Packet::message);
    Repr::parse(message, packet.source, packet.destination)
}

/// The IP header and the message, if the packet has an authentication header, which covers both.
fn with_ip_header(packet: &VrrpPacket) -> Option<Vec<u8>> {
    packet.ah.then(|| [packet.ip_header.as_slice(), &packet.message].concat())
}

/// Whether the packet's authentication header is correct. True if it has none.
fn is_authentic(packet: &VrrpPacket, key: &Password) -> bool {
    let whole = with_ip_header(packet);
    whole.is_none_or(|whole| ah::Packet::check(&whole).is_ok_and(|checked| checked.verify(key).is_ok()))
}

/// Decodes an advert for one of these virtual routers. `Ok(None)`: it belongs to another virtual router on this link.
pub(crate) fn heard(routers: &[Vrrp], packet: &VrrpPacket) -> Result<Option<ReceivedAdvert>, Flaw> {
    let advert = read(packet)?;
    // Another group of hosts can use the same VRID with another multicast group.
    let is_its_group = |router: &Vrrp| {
        !packet.destination.is_multicast() || packet.destination == destination(router).address(packet.source)
    };
    let ours = routers.iter().filter(|router| router.vrid == advert.vrid.get() && is_its_group(router));
    let lacks_sender = |router: &&Vrrp| router.peers.iter().all(|peer| peer.addr != packet.source);
    let Some(router) = ours.min_by_key(lacks_sender) else { return Ok(None) };
    if advert.addresses.is_empty() && !router.listed.is_empty() {
        return Err(Flaw::Count);
    }
    let (version, authentic) = match advert.version {
        Wired::V2 { auth, .. } => (Version::V2, auth == expected_auth(router)),
        Wired::V3 { .. } => (Version::V3, true),
    };
    let other_checksum = match advert.version {
        Wired::V3 { coverage, .. } if packet.source.is_ipv4() => {
            Some(coverage == Coverage::PseudoHeader).filter(|theirs| *theirs != router.pseudo_header)
        }
        _ => None,
    };
    Ok(Some(ReceivedAdvert {
        vip: router.vip.id,
        source: packet.source,
        hops: packet.hops,
        multicast: packet.destination.is_multicast(),
        version,
        priority: advert.priority.0,
        interval: advert.version.interval(),
        addresses: advert.addresses,
        authentic: authentic && is_authentic(packet, &key(router)),
        other_checksum,
    }))
}

/// Adds an authentication header, which also covers the IP header that the socket sends.
fn authenticate(
    router: &Vrrp,
    message: &[u8],
    source: Ipv4Addr,
    destination: Ipv4Addr,
    sequence: u32,
) -> Vec<u8> {
    let header = ah::Repr { source, destination, id: NonZeroU16::MIN, sequence, message };
    header.emit(&key(router)).split_off(IP_HEADER_LENGTH)
}

/// The kind of packet that the virtual router uses.
pub(crate) fn wire_of(router: &Vrrp) -> Wire {
    match (router.is_ipv6(), router.ah) {
        (true, _) => Wire::V6,
        (false, true) => Wire::V4Ah,
        (false, false) => Wire::V4,
    }
}

/// Where a virtual router without peers sends its adverts.
fn destination(router: &Vrrp) -> To {
    router.multicast_group.map_or(To::Multicast, To::Group)
}

fn key(router: &Vrrp) -> Password {
    Password::new(router.password.as_ref().map_or("", |password| password.expose()).as_bytes())
}

/// The authentication that adverts of this virtual router must have.
fn expected_auth(router: &Vrrp) -> Auth {
    match (&router.password, router.ah) {
        (None, _) => Auth::None,
        (Some(_), true) => Auth::Ah,
        (Some(_), false) => Auth::Pass(key(router)),
    }
}

/// The advert of a virtual router. `None`: the configuration does not allow such values.
fn advert(router: &Vrrp, priority: u8) -> Option<Repr> {
    let version = match router.version {
        Version::V2 => Wired::V2 { interval: router.interval.try_into().ok()?, auth: expected_auth(router) },
        Version::V3 => {
            let coverage = if router.pseudo_header { Coverage::PseudoHeader } else { Coverage::Message };
            Wired::V3 { interval: router.interval.try_into().ok()?, coverage }
        }
    };
    Some(Repr {
        version,
        vrid: Vrid::new(router.vrid)?,
        priority: VrrpPriority(priority),
        addresses: router.listed.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use std::path::Path;

    #[test]
    fn advert_without_addresses_is_valid_only_if_none_is_configured() {
        let read = |keys: &str| {
            let text = format!(
                "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n[[vrrp]]\nvrid = 51\n{keys}"
            );
            Config::parse(&text, Path::new("t.toml")).unwrap().routers
        };
        let (none, one) = (read("excluded = ['10.0.0.9']"), read("addresses = ['10.0.0.9']"));
        let (source, destination) = (Ipv4Addr::new(10, 0, 0, 2).into(), Ipv4Addr::new(224, 0, 0, 18).into());
        let message = advert(&none[0], 100).unwrap().emit(source, destination);
        let packet = VrrpPacket {
            ifindex: 1,
            source,
            destination,
            hops: 255,
            ah: false,
            ip_header: Vec::new(),
            message: message.into(),
        };
        assert!(heard(&none, &packet).unwrap().unwrap().addresses.is_empty());
        assert_eq!(heard(&one, &packet), Err(Flaw::Count));
    }

    #[test]
    fn other_form_of_the_checksum_is_noticed_for_ipv4() {
        for (address, source, destination, expected) in
            [("10.0.0.9", "10.0.0.2", "224.0.0.18", Some(false)), ("fd00::9", "fe80::2", "ff02::12", None)]
        {
            let [ours, theirs] = [true, false].map(|pseudo_header| {
                let text = format!(
                    "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n[[vrrp]]\nvrid = 51\n\
                     addresses = ['{address}']\nchecksum_pseudo_header = {pseudo_header}"
                );
                Config::parse(&text, Path::new("t.toml")).unwrap().routers
            });
            let (source, destination) = (source.parse().unwrap(), destination.parse().unwrap());
            let message = advert(&theirs[0], 100).unwrap().emit(source, destination).into();
            let packet = VrrpPacket {
                ifindex: 1,
                source,
                destination,
                hops: 255,
                ah: false,
                ip_header: Vec::new(),
                message,
            };
            let found =
                [ours, theirs].map(|routers| heard(&routers, &packet).unwrap().unwrap().other_checksum);
            assert_eq!(found, [expected, None]);
        }
    }
}
