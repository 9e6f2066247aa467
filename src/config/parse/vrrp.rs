//! Parses `[[vrrp]]`.

use super::section::Section;
use super::{MAX_NODE_ADDRESSES, Seen, vip};
use crate::config::error::{Fault, Problems};
use crate::config::key::{self, KeySpec};
use crate::config::vrrp::have_other_peers;
use crate::config::{Address, Node, Vip, VirtualMac, Vrrp};
use crate::engine::vrrp::{ADDRESS_OWNER, Version};
use haclusterd_proto::VipId;
use haclusterd_proto::vrrp::{Centis, Seconds, Vrid};
use std::net::IpAddr;

/// Maximum number of virtual routers: one for each VRID and address family.
const MAX_ROUTERS: usize = 510;
const MAX_PEERS: usize = 64;
/// Maximum number of `excluded` addresses of a virtual router.
pub(in crate::config) const MAX_EXCLUDED: usize = 64;

pub(in crate::config) fn routers(
    file: &mut Section<'_>,
    problems: &mut Problems<'_>,
    node: Option<&Node>,
    seen: &mut Seen,
) -> Vec<Vrrp> {
    let mut routers: Vec<Vrrp> = Vec::new();
    let vip_addresses = seen.addresses.len();
    for mut section in file.tables(problems, key::root::VRRP) {
        let router = router(&mut section, problems, node, seen);
        for mut router in router.map(split_families).unwrap_or_default() {
            check_vrid(&section, problems, &routers, &router);
            // The same link-local address can be on several interfaces. Such an address has no fence: if the daemon hangs, the
            // address ends with its lifetime.
            if routers.iter().any(|other| other.vip.id == router.vip.id) {
                router.vip.id =
                    id_without_address(router.vrid, router.vip.interface.as_deref().unwrap_or_default());
            }
            join_vip(&section, problems, seen, &routers, &mut router);
            check_virtual_mac(&section, problems, &routers, &router);
            check_combinations(&section, problems, &router);
            routers.push(router);
        }
        section.report_unknown_keys(problems);
    }
    for vip in seen.vips.iter().filter(|vip| routers.iter().any(|router| router.part_of == Some(vip.id))) {
        let is_routed = |ip| seen.router_addresses.contains(&ip);
        let what = match vip.ips().find(|ip| !is_routed(*ip)) {
            Some(ip) => format!("{ip} of the VIP {} is in no virtual router", vip.name),
            None if routers.iter().any(|router| router.vip.id == vip.id) => continue,
            None => format!("no virtual router of the VIP {} is on its interface", vip.name),
        };
        let fault = Fault::new(what, "write the same addresses and interface in both");
        file.report(problems, key::root::VRRP, fault);
    }
    if routers.len() > MAX_ROUTERS {
        let what = format!("{} virtual routers", routers.len());
        let fault = Fault::new(what, format!("the maximum is {MAX_ROUTERS}"));
        file.report(problems, key::root::VRRP, fault);
    }
    // If the VIPs alone have too many, that is already reported.
    if vip_addresses <= MAX_NODE_ADDRESSES && seen.addresses.len() > MAX_NODE_ADDRESSES {
        let what = format!("{} addresses, with those of [[vip]]", seen.addresses.len());
        let remedy = format!("a node can have at most {MAX_NODE_ADDRESSES}");
        file.report(problems, key::root::VRRP, Fault::new(what, remedy));
    }
    routers
}

/// A virtual router has only one address family. One that is written with both becomes two, in the same group. The second
/// one gets the name of the first with `-ipv6`.
fn split_families(router: Vrrp) -> Vec<Vrrp> {
    let part = |ipv6: bool| {
        let of_family = |all: &[Address]| -> Vec<Address> {
            all.iter().filter(|address| address.ip().is_ipv6() == ipv6).cloned().collect()
        };
        let (addresses, excluded) = (of_family(&router.vip.addresses), of_family(&router.vip.excluded));
        let peers = router.peers.iter().copied().filter(|peer| peer.addr.is_ipv6() == ipv6).collect();
        let name = format!("{}{}", router.vip.name, if ipv6 { "-ipv6" } else { "" });
        let group = router.group.clone().or_else(|| Some(router.vip.name.clone()));
        let virtual_mac = router
            .vip
            .virtual_mac
            .as_ref()
            .map(|own| virtual_mac(router.vrid, ipv6, None).unwrap_or(own.clone()));
        let id = vip::id(&addresses, &excluded);
        let mut vip = Vip { id, name, addresses, excluded, virtual_mac, ..router.vip.clone() };
        vip.routes.retain(|route| route.to.addr().is_ipv6() == ipv6);
        vip.rules.retain(|rule| rule.ipv6 == ipv6);
        let listed = router.listed.iter().copied().filter(|ip| ip.is_ipv6() == ipv6).collect();
        Vrrp { vip, listed, peers, group, ..router.clone() }
    };
    let both = router.vip.ips().any(|ip| ip.is_ipv4()) && router.is_ipv6();
    if both { vec![part(false), part(true)] } else { vec![router] }
}

/// Reports a VRID that another virtual router uses on the same interface, unless their peers differ.
fn check_vrid(section: &Section<'_>, problems: &mut Problems<'_>, others: &[Vrrp], router: &Vrrp) {
    let key = |router: &Vrrp| (router.vrid, router.is_ipv6(), router.vip.interface.clone());
    let peers = |router: &Vrrp| router.peers.iter().map(|peer| peer.addr).collect();
    let is_apart = |other: &Vrrp| {
        other.vip.id != router.vip.id && have_other_peers([router, other].map(peers), router.source)
    };
    if let Some(other) = others.iter().find(|other| key(other) == key(router) && !is_apart(other)) {
        let what = format!("{} is already used by {} on this interface", other.vrid, other.vip.name);
        section.report(problems, key::vrrp::VRID, Fault::new(what, "choose another VRID"));
    }
}

/// A `[[vip]]` can have the addresses of a virtual router, or of a group, while it is moved from VRRP to the cluster.
/// Reports differences between the two: the addresses must not change their place when VRRP is removed.
fn join_vip(
    section: &Section<'_>,
    problems: &mut Problems<'_>,
    seen: &Seen,
    others: &[Vrrp],
    router: &mut Vrrp,
) {
    let shares = |vip: &&Vip| vip.ips().any(|ip| router.vip.all().any(|own| own.ip() == ip));
    let Some(vip) = seen.vips.iter().find(shares) else { return };
    let own = &router.vip;
    let twin = |address: &Address| vip.all().find(|other| other.ip() == address.ip());
    if own.all().any(|address| twin(address).is_none()) {
        let what = format!("some, but not all, are in the VIP {}", vip.name);
        return section.report(
            problems,
            key::vip::ADDRESSES,
            Fault::new(what, "write the same addresses in both"),
        );
    }
    let pairs = || own.all().filter_map(|address| Some((address, twin(address)?)));
    let mut siblings = others.iter().filter(|other| other.part_of == Some(vip.id));
    // A virtual router that has all addresses must also have all routes and rules.
    let is_alone = own.all().count() == vip.addresses.len() && router.group.is_none();
    let differences: [(&KeySpec, bool); 7] = [
        (key::vip::INTERFACE, is_alone && own.interface != vip.interface),
        (key::vip::ADDRESSES, pairs().any(|(address, twin)| own.link_of(address) != vip.link_of(twin))),
        (
            key::vip::ADDRESSES,
            pairs().any(|(address, twin)| (address.net, &address.label) != (twin.net, &twin.label)),
        ),
        (
            key::vip::ROUTES,
            is_alone && own.routes.len() != vip.routes.len()
                || own.routes.iter().any(|route| !vip.routes.contains(route)),
        ),
        (
            key::vip::RULES,
            is_alone && own.rules.len() != vip.rules.len()
                || own.rules.iter().any(|rule| !vip.rules.contains(rule)),
        ),
        (key::vrrp::GROUP, siblings.any(|other| other.group.is_none() || other.group != router.group)),
        (key::vrrp::VIRTUAL_MAC, own.virtual_mac.is_some()),
    ];
    for (key, _) in differences.into_iter().filter(|(_, differs)| *differs) {
        let what = format!("differs from the VIP {}, which has the same addresses", vip.name);
        let remedy = "make both equal, without virtual_mac; the virtual routers of one VIP need one group";
        section.report(problems, key, Fault::new(what, remedy));
    }
    let is_first = own.interface == vip.interface && others.iter().all(|other| other.vip.id != vip.id);
    router.part_of = Some(vip.id);
    let own = &mut router.vip;
    own.excluded.clear();
    own.real_prefix = vip.real_prefix;
    (own.addresses, own.routes, own.rules) = Default::default();
    if is_first {
        (own.id, own.addresses, own.routes, own.rules) =
            (vip.id, vip.addresses.clone(), vip.routes.clone(), vip.rules.clone());
    }
}

/// Reports a virtual MAC interface whose name is taken. The default name contains only the VRID, so it repeats if two
/// interfaces have the same VRID.
fn check_virtual_mac(section: &Section<'_>, problems: &mut Problems<'_>, others: &[Vrrp], router: &Vrrp) {
    let name = |router: &Vrrp| router.vip.virtual_mac.as_ref().map(|own| own.interface.clone());
    let Some(own) = name(router) else { return };
    let what = if router.vip.interface.as_ref() == Some(&own) {
        format!("{own} is the interface below it")
    } else if let Some(other) = others.iter().find(|other| name(other).as_ref() == Some(&own)) {
        format!("{own} is already used by {}", other.vip.name)
    } else {
        return;
    };
    let remedy = "choose another name, for example virtual_mac_interface = \"vrrp.51b\"";
    section.report(problems, key::vrrp::VIRTUAL_MAC_INTERFACE, Fault::new(what, remedy));
}

fn router(
    s: &mut Section<'_>,
    problems: &mut Problems<'_>,
    node: Option<&Node>,
    seen: &mut Seen,
) -> Option<Vrrp> {
    let excluded = s.read(problems, key::vrrp::EXCLUDED).unwrap_or_default();
    if excluded.len() > MAX_EXCLUDED {
        let fault =
            Fault::new(format!("{} addresses", excluded.len()), format!("the maximum is {MAX_EXCLUDED}"));
        s.report(problems, key::vrrp::EXCLUDED, fault);
    }
    let vip = vip::read_common(s, problems, node, seen, true, excluded);
    let vrid = s.require(problems, key::vrrp::VRID);
    let default_priority = node.map_or(100, |node| node.priority.0);
    let priority = s.read(problems, key::vrrp::PRIORITY).unwrap_or(default_priority);
    let version = s.get(problems, key::vrrp::VERSION);
    let interval = s.get(problems, key::vrrp::ADVERT_INTERVAL);
    let eager = s.get(problems, key::vrrp::STATE);
    let password = s.read(problems, key::vrrp::PASSWORD);
    let ah = s.get(problems, key::vrrp::AUTHENTICATION);
    let hmac = super::hmac::hmac(s, problems, interval);
    let peers = s.read(problems, key::vrrp::UNICAST_PEERS).unwrap_or_default();
    let source = s.read(problems, key::vrrp::SOURCE);
    let multicast_group = s.read(problems, key::vrrp::MULTICAST_GROUP);
    let startup_delay = s.get(problems, key::vrrp::STARTUP_DELAY);
    let tracks_link = s.get(problems, key::vrrp::TRACK_LINK);
    let untracked = s.read(problems, key::vrrp::UNTRACKED_INTERFACES).unwrap_or_default();
    let pseudo_header = s.get(problems, key::vrrp::CHECKSUM_PSEUDO_HEADER);
    let accept = s.get(problems, key::vrrp::ACCEPT);
    let group = s.read(problems, key::vrrp::GROUP);
    let track = s.read(problems, key::vrrp::TRACK);
    seen.tracked
        .extend(track.iter().flatten().map(|track| (s.position(key::vrrp::TRACK), track.check.clone())));
    let has_virtual_mac = s.get(problems, key::vrrp::VIRTUAL_MAC);
    let mac_interface = s.read(problems, key::vrrp::VIRTUAL_MAC_INTERFACE);
    if mac_interface.is_some() && !has_virtual_mac {
        let fault = Fault::new("has no effect without virtual_mac", "write virtual_mac = true, or remove it");
        s.report(problems, key::vrrp::VIRTUAL_MAC_INTERFACE, fault);
    }
    let vrid = vrid?;
    let mut vip = vip?;
    // keepalived lists an address as often as its file has it, and rejects adverts with another number of addresses.
    let listed: Vec<IpAddr> = vip.ips().collect();
    let mut distinct = std::collections::BTreeSet::new();
    vip.addresses.retain(|address| distinct.insert(address.ip()));
    vip.id = vip::id(&vip.addresses, &vip.excluded);
    let both_families = vip.is_ipv6() && vip.ips().any(|ip| ip.is_ipv4());
    if both_families && (source.is_some() || mac_interface.is_some()) {
        let key: &KeySpec =
            if source.is_some() { key::vrrp::SOURCE } else { key::vrrp::VIRTUAL_MAC_INTERFACE };
        let remedy = "remove it, or write one [[vrrp]] for each family, with the same group";
        s.report(problems, key, Fault::new("cannot apply to both IPv4 and IPv6", remedy));
    }
    let has_peers = |v6: bool| peers.iter().any(|peer| peer.addr.is_ipv6() == v6);
    if both_families && has_peers(true) != has_peers(false) {
        let remedy = "write an IPv4 and an IPv6 address of each peer";
        let fault = Fault::new("no peer for one of the two address families", remedy);
        s.report(problems, key::vrrp::UNICAST_PEERS, fault);
    }
    if vip.all().next().is_none() {
        vip.id = id_without_address(vrid, vip.interface.as_deref().unwrap_or_default());
    }
    let mut router = Vrrp {
        vip,
        listed,
        part_of: None,
        multicast_group,
        startup_delay,
        tracks_link,
        untracked,
        vrid,
        version,
        priority,
        interval,
        eager: eager || priority == ADDRESS_OWNER,
        password,
        ah,
        hmac,
        peers,
        source,
        pseudo_header,
        accept: accept || priority == ADDRESS_OWNER,
        group,
        track,
    };
    let ipv6 = router.is_ipv6();
    router.vip.virtual_mac = has_virtual_mac.then(|| virtual_mac(vrid, ipv6, mac_interface)).flatten();
    Some(router)
}

/// The ID of a virtual router without any address, made from its VRID and its interface, whose name has at most 15 bytes.
fn id_without_address(vrid: u8, interface: &str) -> VipId {
    let mut bytes = [vrid; 16];
    bytes
        .iter_mut()
        .skip(1)
        .zip(interface.bytes().chain(std::iter::repeat(0)))
        .for_each(|(to, byte)| *to = byte);
    VipId::of(&[bytes.into()])
}

/// The default name of the interface is `vrrp.VRID`, as in keepalived, and `vrrp6.VRID` for IPv6.
fn virtual_mac(vrid: u8, ipv6: bool, interface: Option<String>) -> Option<VirtualMac> {
    let interface = interface.unwrap_or_else(|| format!("vrrp{}.{vrid}", if ipv6 { "6" } else { "" }));
    Some(VirtualMac { interface, mac: Vrid::new(vrid)?.mac(ipv6) })
}

/// Reports values that do not fit together.
fn check_combinations(s: &Section<'_>, problems: &mut Problems<'_>, router: &Vrrp) {
    let ipv6 = router.is_ipv6();
    let mut report = |key: &KeySpec, what: &str, remedy: &str| {
        s.report(problems, key, Fault::new(what, remedy));
    };
    let Vip { preempt, preempt_delay, .. } = &router.vip;
    if ipv6 && router.password.is_some() && router.version == Version::V2 {
        report(key::vrrp::PASSWORD, "IPv6 has no authentication", "remove it on all hosts");
    }
    let is_valid_interval = match router.version {
        Version::V2 => Seconds::try_from(router.interval).is_ok(),
        Version::V3 => Centis::try_from(router.interval).is_ok(),
    };
    if !is_valid_interval {
        let remedy = "write whole seconds (version 2), or 10ms to 40.95s in steps of 10ms (version 3)";
        report(key::vrrp::ADVERT_INTERVAL, "adverts cannot contain this interval", remedy);
    }
    if router.password.is_some() && router.version == Version::V3 {
        report(key::vrrp::PASSWORD, "VRRP version 3 has no authentication", "remove it");
    }
    if router.hmac.is_some() && router.password.is_some() {
        report(key::vrrp::PASSWORD, "has no effect with hmac_keys", "remove one of the two");
    }
    if router.ah && router.password.is_none() {
        report(
            key::vrrp::AUTHENTICATION,
            "needs a password",
            "write password = \"…\", with up to 8 characters",
        );
    }
    let same_family = |ip: &IpAddr| ip.is_ipv6() == ipv6;
    if !router.peers.iter().all(|peer| same_family(&peer.addr)) || router.peers.len() > MAX_PEERS {
        let remedy = "write up to 64 addresses of the same family as addresses";
        report(key::vrrp::UNICAST_PEERS, "wrong address family, or too many peers", remedy);
    }
    if !router.source.iter().all(same_family) {
        let remedy = "write an address of this host, of the same family as addresses";
        report(key::vrrp::SOURCE, "wrong address family", remedy);
    }
    if !router.multicast_group.iter().all(|group| same_family(group) && group.is_multicast()) {
        report(
            key::vrrp::MULTICAST_GROUP,
            "not a group of this address family",
            "write an address such as 224.0.0.18 or ff02::12",
        );
    }
    if !preempt_delay.is_zero() && !preempt {
        report(key::vip::PREEMPT_DELAY, "has no effect with preempt = false", "remove one of the two");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::config::parse::types::SECOND;
    use std::path::Path;

    fn parse(text: &str) -> Result<Vec<Vrrp>, String> {
        let node = "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\npriority = 120\n";
        let config = Config::parse(&format!("{node}{text}"), Path::new("t.toml"));
        config.map(|config| config.routers).map_err(|error| error.to_string())
    }

    const WEB: &str = "[[vrrp]]\nvrid = 51\naddresses = ['10.0.0.100/24']\n";

    #[test]
    fn vrid_and_addresses_are_enough() {
        let router = parse(WEB).unwrap().remove(0);
        assert_eq!((router.version, router.priority, router.interval), (Version::V3, 120, SECOND));
        assert_eq!((router.vip.announce_refresh, router.pseudo_header), (None, true));
        assert_eq!(router.vip.virtual_mac, None);
    }

    #[test]
    fn unencrypted_password_gives_a_warning() {
        let advice = |more: &str| {
            let text = format!(
                "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n{WEB}version = 2\n{more}"
            );
            Config::parse(&text, Path::new("t.toml")).unwrap().advice()
        };
        assert!(advice("password = 'x'")[0].starts_with("10.0.0.100: the password is sent unencrypted"));
        assert_eq!(advice("password = 'x'\nauthentication = 'ah'"), [""; 0]);
    }

    #[test]
    fn both_families_in_one_table_make_two_routers_in_one_group() {
        let both = "[[vrrp]]\nname = 'web'\nvrid = 51\naddresses = ['10.0.0.100/24', 'fd00::100/64']\nvirtual_mac = true\n\
                    unicast_peers = ['10.0.0.12', 'fd00::12']";
        let routers = parse(both).unwrap();
        let shown: Vec<_> = routers
            .iter()
            .map(|r| {
                (
                    r.vip.name.as_str(),
                    r.vip.addresses.len(),
                    r.peers.len(),
                    r.group.as_deref(),
                    r.vip.address_interface(),
                )
            })
            .collect();
        let group = Some("web");
        assert_eq!(
            shown,
            [("web", 1, 1, group, Some("vrrp.51")), ("web-ipv6", 1, 1, group, Some("vrrp6.51"))]
        );
    }

    #[test]
    fn adverts_without_addresses_are_sent_by_the_protocol_of_the_source_or_the_peers() {
        for (keys, ipv6) in [
            ("addresses = []\n", false),
            ("addresses = []\nunicast_peers = ['fd00::2']", true),
            ("addresses = []\nsource = 'fd00::1'\nvirtual_mac = true", true),
            ("excluded = ['fd00::100']", false),
        ] {
            let router = parse(&format!("[[vrrp]]\nname = 'n'\nvrid = 51\n{keys}")).unwrap().remove(0);
            assert_eq!(router.is_ipv6(), ipv6, "{keys}");
            let interface = if ipv6 { "vrrp6.51" } else { "vrrp.51" };
            assert!(router.vip.virtual_mac.is_none_or(|own| own.interface == interface), "{keys}");
        }
    }

    #[test]
    fn virtual_router_may_have_the_addresses_of_a_vip() {
        let routers = parse(&format!("{WEB}[[vip]]\naddresses = ['10.0.0.100/24']\n")).unwrap();
        assert_eq!(routers[0].vip.name, "10.0.0.100-vrrp");
    }

    #[test]
    fn first_router_of_a_group_moves_all_addresses_of_their_vip() {
        let second = "[[vrrp]]\nvrid = 52\ninterface = 'eth1'\naddresses = ['10.1.0.100']\ngroup = 'g'\n";
        let vip = "[[vip]]\nname = 'g'\naddresses = ['10.0.0.100/24', '10.1.0.100 dev eth1']";
        let routers = parse(&format!("{second}{WEB}group = 'g'\n{vip}")).unwrap();
        let shown: Vec<_> =
            routers.iter().map(|r| (r.instance_name(), r.listed.len(), r.vip.addresses.len())).collect();
        assert_eq!(shown, [("10.1.0.100", 1, 0), ("10.0.0.100", 1, 2)]);
        assert!(parse(&format!("{second}{WEB}{vip}")).unwrap_err().contains("need one group"));
    }

    #[test]
    fn link_local_address_can_be_on_two_interfaces() {
        let on = |name: &str| {
            format!("[[vrrp]]\nvrid = 1\nname = '{name}'\ninterface = '{name}'\naddresses = ['fe80::1']\n")
        };
        let routers = parse(&(on("eth1") + &on("eth2"))).unwrap();
        assert_ne!(routers[0].vip.id, routers[1].vip.id);
    }

    #[test]
    fn virtual_mac_has_its_own_interface() {
        let own = |text: &str| parse(text).unwrap().remove(0).vip.virtual_mac.unwrap();
        let four = own(&format!("{WEB}virtual_mac = true"));
        assert_eq!(
            (four.interface.as_str(), four.mac.to_string().as_str()),
            ("vrrp.51", "00:00:5e:00:01:33")
        );
        let six = own("[[vrrp]]\nvrid = 51\naddresses = ['fd00::1']\nvirtual_mac = true");
        assert_eq!((six.interface.as_str(), six.mac.to_string().as_str()), ("vrrp6.51", "00:00:5e:00:02:33"));
    }

    #[test]
    fn mistakes_are_reported() {
        for (more, message) in [
            ("version = 4", "vrrp.version: expected 2 or 3, got 4"),
            (
                "version = 2\nadvert_interval = '100ms'",
                "vrrp.advert_interval: adverts cannot contain this interval",
            ),
            ("advert_interval = '15ms'", "adverts cannot contain this interval"),
            ("password = 'x'", "VRRP version 3 has no authentication"),
            ("version = 2\npassword = '123456789'", "invalid password of 9 bytes"),
            ("version = 2\nauthentication = 'ah'", "vrrp.authentication: needs a password"),
            ("unicast_peers = ['fd00::2']", "wrong address family"),
            ("preempt = false\npreempt_delay = '3s'", "has no effect with preempt = false"),
            (
                "[[vrrp]]\nvrid = 51\naddresses = ['10.0.0.101']",
                "vrrp.vrid: 51 is already used by 10.0.0.100 on this interface",
            ),
            (
                "[[vrrp]]\nvrid = 52\naddresses = ['10.0.0.101', 'fd00::1']\nversion = 2\npassword = 'x'",
                "vrrp.password: IPv6 has no authentication",
            ),
            (
                "[[vrrp]]\nvrid = 52\naddresses = ['10.0.0.101', 'fd00::1']\nsource = '10.0.0.1'",
                "vrrp.source: cannot apply to both IPv4 and IPv6",
            ),
            (
                "[[vrrp]]\nvrid = 52\naddresses = ['10.0.0.101', 'fd00::1']\nunicast_peers = ['10.0.0.2']",
                "vrrp.unicast_peers: no peer for one of the two address families",
            ),
            (
                "[[vrrp]]\nvrid = 52\naddresses = ['10.0.0.101', '10.0.0.102']\n[[vip]]\naddresses = ['10.0.0.101']",
                "vrrp.addresses: some, but not all, are in the VIP 10.0.0.101",
            ),
            (
                "[[vrrp]]\nvrid = 0\naddresses = ['10.0.0.101']",
                "vrrp.vrid: expected a number from 1 to 255, got 0",
            ),
            (
                "[[vip]]\naddresses = ['10.0.0.100', '10.0.0.101']",
                "10.0.0.101 of the VIP 10.0.0.100 is in no virtual router",
            ),
            ("multicast_group = '10.0.0.9'", "vrrp.multicast_group: not a group of this address family"),
            ("[[vrrp]]\nvrid = 52\nname = 'b'\naddresses = ['10.0.0.100/24']", "is already in the VIP"),
            (
                "virtual_mac = true\n[[vip]]\naddresses = ['10.0.0.100/24']",
                "vrrp.virtual_mac: differs from the VIP 10.0.0.100, which has the same addresses",
            ),
            (
                "interface = 'eth1'\n[[vip]]\naddresses = ['10.0.0.100/24']",
                "vrrp.interface: differs from the VIP 10.0.0.100",
            ),
            ("virtual_mac_interface = 'vrrp.51'", "has no effect without virtual_mac"),
            ("virtual_mac = true\nvirtual_mac_interface = 'eth0'", "eth0 is the interface below it"),
            (
                "virtual_mac = true\n[[vrrp]]\nvrid = 51\naddresses = ['10.1.0.1']\ninterface = 'eth1'\nvirtual_mac = true",
                "vrrp.virtual_mac_interface: vrrp.51 is already used by 10.0.0.100",
            ),
        ] {
            let error = parse(&format!("{WEB}{more}")).unwrap_err();
            assert!(error.contains(message), "{message} is not in\n{error}");
        }
    }
}
