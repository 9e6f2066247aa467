//! Parses the configuration file table by table. Reports all mistakes at once.

mod check;
pub(in crate::config) mod hmac;
pub mod hooks;
mod placement;
mod routing;
pub mod section;
mod service;
pub(super) mod settled;
pub(super) mod shared;
pub mod track;
#[cfg(test)]
mod typed_tests;
pub mod types;
pub mod values;
pub mod vrrp;

use super::error::{ConfigError, Fault, Problems};
use super::key::{self, KeySpec, Scope};
use super::{Address, Announce, Cluster, Config, Node, Placement, Vip, Web, place};
use crate::engine::time::Timers;
use haclusterd_proto::cloud::Cloud;
use haclusterd_proto::cluster::{self, MAX_VIPS};
use haclusterd_proto::settings::Settings;
use haclusterd_proto::{Role, VipId};
use section::Section;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;
use toml::Spanned;
use toml::de::DeTable;
use types::SECOND;

/// Minimum number of advert intervals in a lease. With fewer, one lost packet in each direction could cost the VIP.
const MIN_ADVERTS_PER_LEASE: u32 = 4;
const MAX_SEEDS: usize = 16;
/// Maximum number of addresses of a node, in all `[[vip]]` and `[[vrrp]]` together. The fence guards four times as many,
/// because it also guards removed addresses for some time.
pub(super) const MAX_NODE_ADDRESSES: usize = 1024;
// So an advert has room for the addresses of every valid configuration.
const _: () = assert!(MAX_NODE_ADDRESSES <= cluster::MAX_ADDRESSES);
/// Maximum number of addresses that clouds move. Each needs its own calls.
const MAX_CLOUD_ADDRESSES: usize = 64;

/// See [`Config::parse_with`].
pub(super) fn config(source: &str, path: &Path, settings: Option<&Settings>) -> Result<Config, ConfigError> {
    let mut problems = Problems::new(source, path);
    let Some(root) = document(source, &mut problems) else { return problems.into_result(None) };
    let mut file = Section::of_file(root.get_ref());
    let node = node(&mut file.table(&mut problems, key::root::NODE), &mut problems);
    let mut cluster = cluster(&mut file.table(&mut problems, key::root::CLUSTER), &mut problems);
    let mut seen = node.as_ref().map(Seen::new).unwrap_or_default();
    let mut vips = vips(&mut file, &mut problems, node.as_ref(), &mut seen);
    let (mut shared_tables, mut withheld) = (DeTable::new(), Vec::new());
    if let Some((settings, node)) = settings.zip(node.as_ref()) {
        let shared = settled::read(settings, node, &vips, &super::programs_beside(path))?;
        (cluster, vips, seen) = (Some(shared.cluster), shared.vips, shared.seen);
        (shared_tables, withheld) = (shared.tables, shared.withheld);
    }
    let routers = vrrp::routers(&mut file, &mut problems, node.as_ref(), &mut seen);
    let is_member = node.as_ref().is_some_and(|node| node.role == Role::Member);
    let needs_bgp = is_member && vips.iter().any(|vip| vip.announce == Announce::Bgp);
    let (merged, lacks) = shared::merge(root.get_ref(), &shared_tables, !is_member);
    let mut merged = Section::of_file(&merged);
    // These are read from `merged`.
    for table in key::root::ALL.iter().filter(|table| table.scope() == Scope::HostOverrides) {
        file.mark_known(table);
    }
    file.mark_known(key::root::NGINX);
    if file.has(key::root::NGINX) {
        let remedy = "write [[check]] with kind = \"nginx\" instead";
        file.report(&mut problems, key::root::NGINX, Fault::new("no longer supported", remedy));
    }
    let checks = check::checks(&mut merged, &mut problems, needs_bgp);
    // A check of the cluster settings may be left out on this node.
    let shared_checks =
        settings.filter(|_| !seen.tracked.is_empty()).map(|settings| shared::checks_of(&settings.text));
    seen.tracked.retain(|(_, name)| !shared_checks.iter().flatten().any(|(shared, _)| shared == name));
    track::report_unknown(&mut problems, &seen.tracked, &checks);
    let groups = hooks::groups(&mut file, &mut problems);
    let fifo = hooks::fifo(&mut file, &mut problems);
    let setups = hooks::setups(&mut file, &mut problems);
    let names: Vec<String> =
        vips.iter().chain(routers.iter().map(|r| &r.vip)).map(|vip| vip.name.clone()).collect();
    // The cluster settings may add a VIP later that a hook already names.
    let names = settings.is_none().then_some(names.as_slice());
    let hooks = hooks::hooks(&mut merged, &mut problems, names);
    let mail = hooks::mail(&mut merged, &mut problems);
    let services = service::services(&mut file, &mut problems, &vips).into();
    let ipvs = service::ipvs(&mut file, &mut problems);
    let web = web(&mut file, &mut problems);
    file.report_unknown_keys(&mut problems);
    let config = node.zip(cluster).map(|(node, cluster)| Config {
        node,
        cluster,
        vips,
        routers,
        checks,
        services,
        ipvs,
        groups,
        fifo,
        setups,
        followers: Vec::new(),
        program_rules: super::ProgramRules::Strict,
        never_finishes: false,
        hooks,
        mail,
        web,
        settings: settings.map_or(0, |settings| settings.version),
        lacks,
        withheld,
        later: None,
    });
    problems.into_result(config)
}

/// Parses TOML. `None`: the syntax is wrong, which is reported.
fn document<'t>(text: &'t str, problems: &mut Problems<'_>) -> Option<Spanned<DeTable<'t>>> {
    let report = |error: toml::de::Error| {
        let at = error.span().map_or(0, |span| span.start);
        let fault = Fault::new(error.message().to_owned(), "correct the TOML syntax of this line");
        problems.add(at, "syntax", fault);
    };
    DeTable::parse(text).map_err(report).ok()
}

fn web(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Web> {
    let mut s = file.optional_table(problems, key::root::WEB)?;
    let listen = s.require(problems, key::web::LISTEN);
    let page = s.get(problems, key::web::PAGE);
    let hosts = s.read(problems, key::web::HOSTS).unwrap_or_default();
    s.report_unknown_keys(problems);
    Some(Web { listen: listen?, page, hosts })
}

fn node(section: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Node> {
    let name = section.require(problems, key::node::NAME);
    let listen = section.require(problems, key::node::LISTEN);
    let second_listen = section.read(problems, key::node::SECOND_LISTEN);
    if let Some((first, second)) = listen.zip(second_listen)
        && first.ip() == second.ip()
    {
        let remedy = "use this host's address on another network, or remove the key";
        section.report(
            problems,
            key::node::SECOND_LISTEN,
            Fault::new(format!("{} is also node.listen", first.ip()), remedy),
        );
    }
    let role = section.get(problems, key::node::ROLE);
    let priority = section.get(problems, key::node::PRIORITY);
    let interface = section.read(problems, key::node::INTERFACE);
    let seeds = section.read(problems, key::node::SEEDS).unwrap_or_default();
    if seeds.len() > MAX_SEEDS {
        let fault = Fault::new(format!("{} seeds", seeds.len()), format!("the maximum is {MAX_SEEDS}"));
        section.report(problems, key::node::SEEDS, fault);
    }
    let realtime = section.get(problems, key::node::REALTIME);
    let track_connections = section.get(problems, key::node::TRACK_CONNECTIONS);
    let cloud_token_file = section.get(problems, key::node::CLOUD_TOKEN_FILE);
    section.report_unknown_keys(problems);
    Some(Node {
        name: name?,
        listen: listen?,
        second_listen,
        role,
        priority,
        interface,
        seeds,
        realtime,
        track_connections,
        cloud_token_file,
    })
}

fn cluster(section: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Cluster> {
    let voters_max = section.get(problems, key::cluster::VOTERS_MAX);
    let strict_pair = section.get(problems, key::cluster::ON_MINORITY);
    let release_if_all_failed = section.get(problems, key::cluster::ALL_FAILED);
    let profile = section.read(problems, key::cluster::PROFILE);
    let advert = section.read(problems, key::cluster::ADVERT_INTERVAL);
    let lease = section.read(problems, key::cluster::LEASE);
    let gateway = section.read(problems, key::cluster::GATEWAY);
    let strict_health = section.get(problems, key::cluster::STRICT_HEALTH);
    let managed_from = section.read(problems, key::cluster::MANAGED_FROM).unwrap_or_default();
    let level = section.read(problems, key::cluster::LEVEL).unwrap_or_default();
    let mut timers = timers(section, problems, profile, advert, lease);
    // The lab cannot write its long timers into a keepalived.conf, or into the recorded files of a release.
    if cfg!(test_build) && std::env::var_os("HACLUSTERD_TEST_LONG_TIMERS").is_some() {
        timers = Timers { advert: SECOND / 2, lease: SECOND * 4 };
    }
    section.report_unknown_keys(problems);
    Some(Cluster {
        voters_max,
        strict_pair,
        timers,
        gateway,
        strict_health,
        release_if_all_failed,
        managed_from,
        level,
    })
}

/// Advert interval and lease, from `profile` or from the two keys. Without any of them, those of the profile `lan`.
fn timers(
    section: &Section<'_>,
    problems: &mut Problems<'_>,
    profile: Option<Timers>,
    advert: Option<Duration>,
    lease: Option<Duration>,
) -> Timers {
    let lan = key::cluster::PROFILE.default_value();
    let timers = match (profile, advert, lease) {
        (Some(profile), None, None) => return profile,
        (None, None, None) => return lan,
        (None, Some(advert), Some(lease)) => Timers { advert, lease },
        (Some(_), _, _) => {
            let remedy = "keep either the profile or the other two";
            let fault = Fault::new("conflicts with advert_interval and lease", remedy);
            section.report(problems, key::cluster::PROFILE, fault);
            return lan;
        }
        (None, _, _) => {
            let remedy = "set both, or only profile";
            section.report(
                problems,
                key::cluster::LEASE,
                Fault::new("must be set together with advert_interval", remedy),
            );
            return lan;
        }
    };
    let min = timers.advert * MIN_ADVERTS_PER_LEASE;
    if timers.lease < min {
        let remedy =
            format!("write at least {MIN_ADVERTS_PER_LEASE} times advert_interval: {}", values::show(min));
        section.report(problems, key::cluster::LEASE, Fault::new("too short", remedy));
    }
    timers
}

fn vips(
    file: &mut Section<'_>,
    problems: &mut Problems<'_>,
    node: Option<&Node>,
    seen: &mut Seen,
) -> Vec<Vip> {
    let mut vips = Vec::new();
    for mut section in file.tables(problems, key::root::VIP) {
        let finish = section.read(problems, key::vip::FINISH);
        let vip = vip(&mut section, problems, node, seen, false, Vec::new());
        let balance = service::balance(&mut section, problems, vip.as_ref(), &vips);
        // The next owner could not forward packets through a router.
        let is_routed = vip.as_ref().is_some_and(|vip| vip.announce.is_routed());
        let placement = placement::read(&mut section, problems);
        // Clients must not go on writing to a former primary.
        let default_finish =
            if placement.role.is_some() { Duration::ZERO } else { key::vip::FINISH.default_value() };
        let finish = if is_routed { Duration::ZERO } else { finish.unwrap_or(default_finish) };
        let priority = section.read(problems, key::vip::PRIORITY);
        let find_interface = section.get(problems, key::vip::FIND_INTERFACE);
        vips.extend(vip.map(|vip| Vip { finish, balance, placement, priority, find_interface, ..vip }));
        section.report_unknown_keys(problems);
    }
    if vips.len() > MAX_VIPS {
        let fault = Fault::new(format!("{} VIPs", vips.len()), format!("the maximum is {MAX_VIPS}"));
        file.report(problems, key::root::VIP, fault);
    }
    let in_clouds = vips.iter().filter(|vip| vip.announce.cloud().is_some()).flat_map(Vip::ips).count();
    if in_clouds > MAX_CLOUD_ADDRESSES {
        let remedy = format!("the maximum is {MAX_CLOUD_ADDRESSES}, because clouds limit the rate of calls");
        file.report(
            problems,
            key::root::VIP,
            Fault::new(format!("{in_clouds} addresses with cloud"), remedy),
        );
    }
    for (cloud, remedy) in [
        (Cloud::Aws, "use private VIPs, and associate the Elastic IP addresses with them"),
        (Cloud::DigitalOcean, "remove the others"),
    ] {
        let addresses = vips.iter().filter(|vip| vip.announce.cloud() == Some(cloud)).flat_map(Vip::ips);
        if addresses.filter(|ip| super::is_public_ipv4(*ip)).count() > 1 {
            file.report(
                problems,
                key::root::VIP,
                Fault::new(format!("{cloud} gives a host only one public VIP"), remedy),
            );
        }
    }
    if seen.addresses.len() > MAX_NODE_ADDRESSES {
        let what = format!("{} addresses", seen.addresses.len());
        let remedy = format!("a node can have at most {MAX_NODE_ADDRESSES}, with those of [[vrrp]]");
        file.report(problems, key::root::VIP, Fault::new(what, remedy));
    }
    seen.vips.clone_from(&vips);
    vips
}

/// Values read so far that the rest of the file must not repeat, or refers to.
#[derive(Default)]
struct Seen {
    /// The node's own address.
    listen: Option<IpAddr>,
    second_listen: Option<IpAddr>,
    /// Each address, with the name of its VIP.
    addresses: BTreeMap<IpAddr, String>,
    /// Names of VIPs and virtual routers.
    names: Vec<String>,
    /// What makes each route or rule unique, with the name of its VIP.
    routing: BTreeMap<String, String>,
    /// While the cluster settings are read: the addresses of those VIPs whose interface is in the file.
    with_interface: BTreeSet<IpAddr>,
    /// Checks that virtual routers track: offset in the text, and name.
    tracked: Vec<(usize, String)>,
    /// All `[[vip]]`. Filled before any `[[vrrp]]` is read: a virtual router may have the addresses of a VIP while the VIP
    /// is moved from VRRP to the cluster.
    vips: Vec<Vip>,
    router_addresses: BTreeSet<IpAddr>,
    /// The link-local addresses of virtual routers, with their interfaces.
    link_local: BTreeSet<(IpAddr, Option<String>)>,
}

impl Seen {
    fn new(node: &Node) -> Seen {
        let second_listen = node.second_listen.map(|second| second.ip());
        Seen { listen: Some(node.listen.ip()), second_listen, ..Seen::default() }
    }
}

/// Reads the keys that `[[vip]]` and `[[vrrp]]` have in common. `addresses` is required only if
/// `excluded` is empty. `is_router`: this is a `[[vrrp]]`.
fn vip(
    section: &mut Section<'_>,
    problems: &mut Problems<'_>,
    node: Option<&Node>,
    seen: &mut Seen,
    is_router: bool,
    mut excluded: Vec<Address>,
) -> Option<Vip> {
    let mut addresses = match section.has(key::vip::ADDRESSES) || excluded.is_empty() {
        true => section.require(problems, key::vip::ADDRESSES),
        false => Some(Vec::new()),
    };
    // A virtual router may have none, if its notify programs move an address.
    addresses = addresses.filter(|all: &Vec<Address>| !all.is_empty() || !excluded.is_empty() || is_router);
    if !is_router {
        let faults =
            addresses.iter().flatten().filter_map(|address| values::not_a_network(address.net).err());
        faults.for_each(|fault| section.report(problems, key::vip::ADDRESSES, fault));
    }
    // True for a virtual router with addresses of a `[[vip]]`.
    let is_of_vip = |address: &Address| seen.vips.iter().any(|vip| vip.ips().any(|ip| ip == address.ip()));
    let is_also_vip = is_router && addresses.iter().flatten().chain(&excluded).any(is_of_vip);
    let first = addresses.iter().flatten().chain(&excluded).next();
    let first = first
        .map(|first| format!("{}{}", first.ip(), if is_also_vip { super::vrrp::ROUTER_END } else { "" }));
    let name = section.read(problems, key::vip::NAME).or(first).unwrap_or_default();
    let own = section.read(problems, key::vip::INTERFACE);
    let announce = if is_router {
        Announce::Arp
    } else {
        announce(section, problems, addresses.as_deref().unwrap_or_default())
    };
    // On a network interface, a cloud would answer ARP probes for the VIP, which looks like a conflict.
    let own = if announce.is_routed() { Some("lo".to_owned()) } else { own };
    let interface = own.or_else(|| node.and_then(|node| node.interface.clone()));
    let label = section.read(problems, key::vip::LABEL);
    for (key, all) in [(key::vip::ADDRESSES, addresses.as_mut()), (key::vrrp::EXCLUDED, Some(&mut excluded))]
    {
        let result = all.map_or(Ok(()), |all| place::set_labels(all, label.as_ref()));
        result.unwrap_or_else(|fault| section.report(problems, key, fault));
    }
    let preempt = section.get(problems, key::vip::PREEMPT);
    let preempt_delay = section.get(problems, key::vip::PREEMPT_DELAY);
    let refresh_key = if is_router { key::vrrp::ANNOUNCE_REFRESH } else { key::vip::ANNOUNCE_REFRESH };
    let announce_refresh = section.get(problems, refresh_key);
    let notify = hooks::notify(section, problems);
    let member = node.is_none_or(|node| node.role == Role::Member);
    let is_in_file = addresses.iter().flatten().any(|address| seen.with_interface.contains(&address.ip()));
    if interface.is_none() && member && !is_in_file {
        let remedy = "write interface = \"eth0\" here or in [node]";
        section.report(problems, key::vip::INTERFACE, Fault::new("missing", remedy));
    }
    if section.has(key::vip::ADDRESSES) && addresses.is_none() {
        let fault = Fault::new("no valid address", "write addresses = [\"10.0.0.100/24\"]");
        section.report(problems, key::vip::ADDRESSES, fault);
    }
    let mut own = BTreeSet::new();
    let listed = addresses.iter().flatten().filter(|address| own.insert(address.ip()) || !is_router);
    let listed: Vec<_> = listed.map(|address| (key::vip::ADDRESSES, address)).collect();
    for (key, address) in
        listed.into_iter().chain(excluded.iter().map(|address| (key::vrrp::EXCLUDED, address)))
    {
        let (ip, link) = (address.ip(), address.interface.clone().or(interface.clone()));
        let is_first_router = is_router && seen.router_addresses.insert(ip);
        let is_on_new_link = is_router && address.is_link_local() && seen.link_local.insert((ip, link));
        let may_repeat = if is_first_router { is_also_vip } else { is_on_new_link };
        if !may_repeat {
            report_repeated_address(section, problems, seen, (key, ip), &name);
        }
    }
    if name.is_empty() && addresses.is_some() {
        section.report(
            problems,
            key::vip::NAME,
            Fault::new("missing", "write name = \"VI_1\", as there is no address"),
        );
    }
    if seen.names.contains(&name) {
        let fault = Fault::new(format!("{name} is used twice"), "give each VIP its own name");
        section.report(problems, key::vip::NAME, fault);
    }
    seen.names.push(name.clone());
    let addresses = addresses?;
    let mut vip = Vip {
        id: id(&addresses, &excluded),
        name,
        addresses,
        excluded,
        routes: Vec::new(),
        rules: Vec::new(),
        interface,
        has_own_interface: section.has(key::vip::INTERFACE),
        find_interface: false,
        virtual_mac: None,
        preempt,
        preempt_delay,
        announce_refresh: (!announce_refresh.is_zero()).then_some(announce_refresh),
        finish: Duration::ZERO,
        balance: Vec::new(),
        announce,
        placement: Placement::default(),
        priority: None,
        notify,
    };
    routing::read(section, problems, seen, &mut vip, is_also_vip);
    Some(vip)
}

/// Reads `cloud` and `announce`.
fn announce(section: &mut Section<'_>, problems: &mut Problems<'_>, addresses: &[Address]) -> Announce {
    let cloud = section.read(problems, key::vip::CLOUD);
    let bgp = section.read(problems, key::vip::ANNOUNCE).filter(|announce| *announce == Announce::Bgp);
    if bgp.is_some() && cloud.is_some_and(Announce::is_routed) {
        section.report(
            problems,
            key::vip::ANNOUNCE,
            Fault::new("conflicts with cloud", "remove one of the two"),
        );
    }
    let announce = bgp.or(cloud).unwrap_or_default();
    if announce.is_routed() && addresses.iter().any(|address| address.interface.is_some()) {
        let fault =
            Fault::new("a VIP that a cloud or BGP moves is always on lo", "write the addresses without dev");
        section.report(problems, key::vip::ADDRESSES, fault);
    }
    announce
}

/// The ID depends on the addresses in adverts. Excluded addresses count only if there are no others.
fn id(addresses: &[Address], excluded: &[Address]) -> VipId {
    let counted = if addresses.is_empty() { excluded } else { addresses };
    VipId::of(&counted.iter().map(Address::ip).collect::<Vec<_>>())
}

/// Reports an address that is the node's own or already in a VIP. `name` is the VIP that now has the address.
fn report_repeated_address(
    section: &Section<'_>,
    problems: &mut Problems<'_>,
    seen: &mut Seen,
    (key, ip): (&KeySpec, IpAddr),
    name: &str,
) {
    for (own_key, own) in [("listen", seen.listen), ("second_listen", seen.second_listen)] {
        if own == Some(ip) {
            let remedy = "use an address that no host has as its own";
            section.report(problems, key, Fault::new(format!("{ip} is also node.{own_key}"), remedy));
        }
    }
    if let Some(other) = seen.addresses.insert(ip, name.to_owned()) {
        let what = format!("{ip} is already in the VIP {other}");
        section.report(problems, key, Fault::new(what, "an address can be in only one VIP"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn errors(text: &str) -> String {
        Config::parse(text, Path::new("h.toml")).unwrap_err().to_string()
    }

    #[test]
    fn mistakes_are_reported_with_line_key_and_remedy() {
        let text = "[node]\nname = 'LB 1'\nlisten = '0.0.0.0'\nprioritty = 3\n[cluster]\nvoters_max = 4\n";
        let all = errors(text);
        for part in [
            "h.toml:2: node.name: \"LB 1\" is not a node name; ",
            "h.toml:3: node.listen: 0.0.0.0 is not the address of one host; ",
            "h.toml:4: node.prioritty: unknown key; did you mean priority?",
            "h.toml:6: cluster.voters_max: expected 1, 3, 5 or 7, got 4",
        ] {
            assert!(all.contains(part), "{part} is not in\n{all}");
        }
    }

    #[test]
    fn second_address_is_neither_the_first_one_nor_a_vip() {
        for (second, message) in [
            ("10.0.0.1:7000", "h.toml:4: node.second_listen: 10.0.0.1 is also node.listen; use this host's"),
            ("0.0.0.0", "h.toml:4: node.second_listen: 0.0.0.0 is not the address of one host; write"),
            ("eth1", "h.toml:4: node.second_listen: expected an address such as"),
            ("10.1.0.9", "h.toml:7: vip.addresses: 10.1.0.9 is also node.second_listen; use"),
        ] {
            let all = errors(&format!(
                "[node]\nname = 'a'\nlisten = '10.0.0.1'\nsecond_listen = '{second}'\ninterface = 'eth0'\n\
                 [[vip]]\naddresses = ['10.1.0.9']"
            ));
            assert!(all.contains(message), "{all}");
        }
    }

    #[test]
    fn numbers_have_no_quotes() {
        let message = |priority: &str| {
            let text = format!("[node]\nname = 'a'\nlisten = '10.0.0.1'\npriority = {priority}\n");
            errors(&text).replace("h.toml:4: node.priority: ", "")
        };
        assert_eq!(message("300"), "expected a number from 1 to 254, got 300");
        assert_eq!(message("'nginx'"), "expected a number from 1 to 254, got \"nginx\"");
        assert_eq!(message("'150'"), "expected a number without quotes, got a text");
        assert_eq!(message("0x10"), "not in decimal notation; write the number with the digits 0 to 9");
        assert_eq!(message("true"), "expected a whole number, got a boolean");
    }

    #[test]
    fn repeated_addresses_and_missing_interfaces_are_reported() {
        let node = "[node]\nname = 'a'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n";
        let vip = "[[vip]]\naddresses = ['10.0.0.9']\n";
        assert!(errors(&format!("{node}{vip}{vip}")).contains("10.0.0.9 is already in the VIP 10.0.0.9"));
        assert!(errors(&format!("{node}[[vip]]\naddresses = ['10.0.0.1']")).contains("is also node.listen"));
        assert!(
            errors("[node]\nname = 'a'\nlisten = '10.0.0.1'\n[[vip]]\naddresses = ['10.0.0.9']")
                .contains("vip.interface: missing")
        );
    }

    #[test]
    fn too_many_addresses_are_reported_where_they_are() {
        let table = |name: &str, from: usize, count: usize| {
            let all: Vec<String> =
                (from..from + count).map(|n| format!("'10.1.{}.{}'", n / 256, n % 256)).collect();
            format!("[[{name}]]\naddresses = [{}]\n", all.join(", "))
        };
        let parse = |tables: &str| {
            let node = "[node]\nname = 'a'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n";
            Config::parse(&format!("{node}{tables}"), Path::new("h.toml")).map_err(|error| error.to_string())
        };
        let router = |from, count| table("vrrp", from, count) + "vrid = 1\n";
        assert!(parse(&(table("vip", 0, 1000) + &router(1000, 24))).is_ok());
        assert_eq!(
            parse(&table("vip", 0, 1025)).unwrap_err(),
            "h.toml:5: vip: 1025 addresses; a node can have at most 1024, with those of [[vrrp]]"
        );
        assert_eq!(
            parse(&(table("vip", 0, 1000) + &router(1000, 25))).unwrap_err(),
            "h.toml:7: vrrp: 1025 addresses, with those of [[vip]]; a node can have at most 1024"
        );
    }

    #[test]
    fn lease_has_at_least_four_advert_intervals() {
        let node = "[node]\nname = 'a'\nlisten = '10.0.0.1'\n";
        assert!(
            errors(&format!("{node}[cluster]\nadvert_interval = '100ms'\nlease = '300ms'"))
                .contains("at least 4 times")
        );
        assert!(errors(&format!("{node}[cluster]\nlease = '300ms'")).contains("must be set together"));
        assert!(
            errors(&format!("{node}[cluster]\nprofile = 'lan'\nlease = '300ms'")).contains("conflicts with")
        );
    }

    #[test]
    fn syntax_errors_name_the_line() {
        assert!(errors("[node]\nname = \n").starts_with("h.toml:2: syntax: "));
        assert!(errors("").contains("node.name: missing"));
    }

    proptest! {
        #[test]
        fn no_text_makes_the_parser_panic(text in "(\\[|\\]|node|vip|cluster|check|kind|nginx|=|'|\"|\n|[a-z0-9./:-]| ){0,80}") {
            let _ = Config::parse(&text, Path::new("x"));
        }
    }
}
