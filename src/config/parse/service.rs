//! Parses `[[service]]`, `[ipvs]`, and the key `balance` of a `[[vip]]`.

use super::check::check;
use super::section::Section;
use super::types::{count, texts};
use crate::config::error::{Fault, Problems};
use crate::config::key::{self, KeySpec};
use crate::config::service::{Ipvs, Scheduling, Server, Service, UpDown};
use crate::config::{Check, Vip};
use crate::engine::pool::{Quorum, Share};
use haclusterd_proto::member::MAX_BALANCED_VIPS;
use haclusterd_proto::service::{Forwarding, Protocol, Target};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// Maximum number of real servers in the kernel, for all addresses of all services together.
const MAX_SERVERS: usize = 65_536;

pub(in crate::config) fn services(
    file: &mut Section<'_>,
    problems: &mut Problems<'_>,
    vips: &[Vip],
) -> Vec<Service> {
    let mut users: BTreeMap<Target, String> = BTreeMap::new();
    for vip in vips {
        users.extend(vip.balanced().map(|target| (target, format!("`balance` of the VIP {}", vip.name))));
    }
    let (mut services, mut names) = (Vec::new(), BTreeSet::new());
    for mut s in file.tables(problems, key::root::SERVICE) {
        let service = service(&mut s, problems);
        s.report_unknown_keys(problems);
        let Some(service) = service else { continue };
        for target in &service.targets {
            if let Some(other) = users.insert(*target, format!("the service {}", service.name)) {
                let fault = Fault::new(format!("{target} is already in {other}"), "remove one");
                s.report(problems, key::service::ADDRESSES, fault);
            }
        }
        if !names.insert(service.name.clone()) {
            let fault =
                Fault::new(format!("{} is used twice", service.name), "give each service its own name");
            s.report(problems, key::service::NAME, fault);
        }
        services.push(service);
    }
    let count = count_servers(&services);
    if count > MAX_SERVERS {
        let what = format!("{count} real servers for all addresses together");
        file.report(problems, key::root::SERVICE, Fault::new(what, format!("the maximum is {MAX_SERVERS}")));
    }
    services
}

fn count_servers(services: &[Service]) -> usize {
    services.iter().map(|service| service.targets.len() * service.servers.len()).sum()
}

/// The services in these texts, which have no `name`. `None`: they have a mistake.
pub(in crate::config) fn of_parts(texts: &[String], path: &std::path::Path) -> Option<Vec<Service>> {
    let mut all = Vec::new();
    for text in texts {
        let (root, mut problems) = (super::syntax(text, path).ok()?, Problems::new(text, path));
        let part = services(&mut Section::of_file(&root), &mut problems, &[]);
        all.extend(problems.into_result(Some(part)).ok()?);
    }

    let mut targets = BTreeSet::new();
    let are_distinct = all.iter().flat_map(|service| &service.targets).all(|target| targets.insert(*target));
    (are_distinct && count_servers(&all) <= MAX_SERVERS).then_some(all)
}

pub(in crate::config) fn ipvs(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Ipvs {
    let Some(mut s) = file.optional_table(problems, key::root::IPVS) else { return Ipvs::default() };
    let timeouts = [key::ipvs::TCP_TIMEOUT, key::ipvs::TCP_FIN_TIMEOUT, key::ipvs::UDP_TIMEOUT]
        .map(|key| s.read(problems, key).unwrap_or_default());
    let interface = s.read(problems, key::ipvs::SYNC_INTERFACE);
    let id = s.get(problems, key::ipvs::SYNC_ID);
    s.report_unknown_keys(problems);
    Ipvs { timeouts, sync: interface.map(|interface| (interface, id)) }
}

/// The ports of `balance`, sorted. `vip`: the rest of this table, if it is valid. `earlier`: the VIPs above it.
pub(super) fn balance(
    s: &mut Section<'_>,
    problems: &mut Problems<'_>,
    vip: Option<&Vip>,
    earlier: &[Vip],
) -> Vec<u16> {
    let ports = s.read(problems, key::vip::BALANCE);
    let Some((ports, vip)) = ports.filter(|ports| !ports.is_empty()).zip(vip) else { return Vec::new() };
    if vip.interface.as_deref() == Some("lo") || vip.all().any(|address| address.interface.is_some()) {
        let what = "needs a VIP whose addresses are all on one network interface";
        let fault = Fault::new(what, "write the addresses without dev, and do not use lo, cloud or BGP");
        s.report(problems, key::vip::BALANCE, fault);
    }
    if earlier.iter().filter(|vip| !vip.balance.is_empty()).count() == MAX_BALANCED_VIPS {
        let what = format!("at most {MAX_BALANCED_VIPS} VIPs can be balanced");
        s.report(problems, key::vip::BALANCE, Fault::new(what, "put several addresses into one VIP"));
    }
    ports.into_iter().collect()
}

fn service(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Service> {
    let name = s.read(problems, key::service::NAME);
    let protocol = s.get(problems, key::service::PROTOCOL);
    let targets = s.require_with(problems, key::service::ADDRESSES, texts(|text| target(text, protocol)));
    if targets.as_ref().is_some_and(Vec::is_empty) {
        let fault = Fault::new("empty", "write addresses = [\"10.0.0.100:80\"]");
        s.report(problems, key::service::ADDRESSES, fault);
    }
    let targets = targets.unwrap_or_default();
    let scheduling = scheduling(s, problems, &targets);
    let servers = servers(s, problems, &targets);
    let quorum = Quorum {
        weight: s.get(problems, key::service::QUORUM),
        hysteresis: s.get(problems, key::service::HYSTERESIS),
    };
    let notify = up_down(s, problems);
    let notify_at_stop = s.get(problems, key::service::NOTIFY_AT_STOP);
    let name = name.unwrap_or(targets.first()?.to_string());
    Some(Service { name, targets, scheduling, servers, quorum, notify, notify_at_stop })
}

fn target(text: &str, protocol: Protocol) -> Result<Target, Fault> {
    let mark =
        |mark: &str, ipv6| mark.parse().ok().filter(|mark| *mark > 0).map(|mark| Target::Mark { mark, ipv6 });
    let target = match text.split(' ').collect::<Vec<_>>()[..] {
        ["fwmark", number] => mark(number, false),
        ["fwmark", number, "ipv6"] => mark(number, true),
        _ => text
            .parse()
            .ok()
            .map(|socket: SocketAddr| Target::Socket(protocol, (socket.ip(), socket.port()).into())),
    };
    target.ok_or_else(|| Fault::expected("IP:PORT, fwmark N, or fwmark N ipv6", text))
}

fn scheduling(s: &mut Section<'_>, problems: &mut Problems<'_>, targets: &[Target]) -> Scheduling {
    let scheduler = s.get(problems, key::service::SCHEDULER);
    let flags = s.read(problems, key::service::FLAGS).unwrap_or_default();
    let persistence = s.read(problems, key::service::PERSISTENCE);
    let bits = if targets.iter().all(|target| target.is_ipv6()) { 128 } else { 32 };
    let persistence_prefix = s.read_with(problems, key::service::PERSISTENCE_PREFIX, count(1..=bits));
    let has_all_ports = targets.iter().filter_map(|target| target.socket()).any(|socket| socket.port() == 0);
    if !s.has(key::service::PERSISTENCE) && (has_all_ports || persistence_prefix.is_some()) {
        let what = "missing, but port 0 and persistence_prefix need it";
        s.report(problems, key::service::PERSISTENCE, Fault::new(what, "write persistence = \"5m\""));
    }
    Scheduling {
        scheduler: scheduler.to_owned(),
        flags: flags.iter().fold(0, |all, flag| all | flag),
        persistence: persistence.and_then(|time| time.as_secs().try_into().ok()).unwrap_or(0),
        persistence_prefix: persistence_prefix.filter(|prefix| i32::from(*prefix) < bits),
    }
}

/// Reads `[[service.server]]`, and the keys of the service that apply to all its servers.
fn servers(service: &mut Section<'_>, problems: &mut Problems<'_>, targets: &[Target]) -> Vec<Server> {
    let default_method = service.require(problems, key::service::METHOD);
    let inhibit = service.get(problems, key::service::INHIBIT_ON_FAILURE);
    let common_checks = service.tables(problems, key::service::CHECK);
    let sections = service.tables(problems, key::service::SERVER);
    if sections.is_empty() {
        let remedy = "add [[service.server]] with address = \"10.0.0.21\"";
        service.report(problems, key::service::SERVER, Fault::new("missing", remedy));
    }
    let (mut servers, mut seen) = (Vec::with_capacity(sections.len()), BTreeSet::new());
    for mut s in sections {
        let Some(address) = s.require(problems, key::server::ADDRESS) else {
            continue;
        };
        let mut server = Server {
            address,
            method: s.read(problems, key::service::METHOD).or(default_method).unwrap_or(Forwarding::Nat),
            share: Share {
                weight: s.get(problems, key::server::WEIGHT),
                inhibit_on_failure: s.read(problems, key::service::INHIBIT_ON_FAILURE).unwrap_or(inhibit),
                sorry: s.get(problems, key::server::SORRY),
            },
            max_connections: s.get(problems, key::server::MAX_CONNECTIONS),
            resume_connections: s.get(problems, key::server::RESUME_CONNECTIONS),
            checks: Vec::new(),
            notify: up_down(&mut s, problems),
        };
        if let Some((key, fault)) = mistake(&server, targets) {
            s.report(problems, key, fault);
        }
        let checked = targets.iter().find_map(|target| server.address_for(*target)).unwrap_or(address);
        // A server may also be the sorry server.
        if !seen.insert((checked, server.share.sorry)) {
            let fault = Fault::new(format!("{checked} is used twice"), "remove one");
            s.report(problems, key::server::ADDRESS, fault);
        }
        // The page of a sorry server would fail the checks for the others.
        let common = common_checks.iter().filter(|_| !server.share.sorry).cloned();
        server.checks = checks(common.chain(s.tables(problems, key::server::CHECK)), problems, checked);
        s.report_unknown_keys(problems);
        servers.push(server);
    }
    servers
}

/// The first value of the server that does not fit the others, with its key.
fn mistake(server: &Server, targets: &[Target]) -> Option<(&'static KeySpec, Fault)> {
    if !targets.is_empty() && targets.iter().all(|target| server.address_for(*target).is_none()) {
        let what = "the service has no address of this family (IPv4 or IPv6)";
        return Some((key::server::ADDRESS, Fault::new(what, "use one family, or method = \"tun\"")));
    }
    let port = server.address.port();
    let differs = targets.iter().filter_map(|target| target.socket()).any(|socket| socket.port() != port);
    if server.method != Forwarding::Nat && port != 0 && differs {
        let what = format!("method {} cannot change the port to {port}", server.method.as_str());
        return Some((key::server::ADDRESS, Fault::new(what, "leave the port out, or use method = \"nat\"")));
    }
    if server.resume_connections > server.max_connections {
        let fault = Fault::new("more than max_connections", "write a lower number");
        return Some((key::server::RESUME_CONNECTIONS, fault));
    }
    None
}

fn checks<'a>(
    sections: impl Iterator<Item = Section<'a>>,
    problems: &mut Problems<'_>,
    server: SocketAddr,
) -> Vec<Check> {
    let mut checks: Vec<Check> = Vec::new();
    for mut s in sections {
        let Some(mut check) = check(&mut s, problems, Some(server)) else { continue };
        if s.has(key::check::WEIGHT) {
            let fault = Fault::new("has no effect here", "set it in [[service.server]]");
            s.report(problems, key::check::WEIGHT, fault);
        }
        // Results are assigned by name.
        if checks.iter().any(|other| other.name == check.name) {
            check.name = format!("{} #{}", check.name, checks.len() + 1);
        }
        s.report_unknown_keys(problems);
        // Most of the many servers have one check, and a list would reserve room for four.
        checks.reserve_exact(1);
        checks.push(check);
    }
    checks
}

fn up_down(s: &mut Section<'_>, problems: &mut Problems<'_>) -> UpDown {
    UpDown {
        up: s.read(problems, key::service::NOTIFY_UP),
        down: s.read(problems, key::service::NOTIFY_DOWN),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{Config, Kind};
    use std::path::Path;

    const SERVICE: &str = "[[service]]\naddresses = ['10.0.0.100:8080']\nmethod = 'dr'\n\
                           server = [{ address = '10.0.0.21' }, { address = '10.0.0.22' }]\n";

    fn parse(text: &str) -> Result<Config, String> {
        let text = format!("{text}\n[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n");
        Config::parse(&text, Path::new("t.toml")).map_err(|error| error.to_string())
    }

    #[test]
    fn checks_of_a_service_ask_each_server() {
        let checks = "check = [{ kind = 'http', url = '/up' }, { kind = 'http', url = 'https://{server}/' }]";
        let config = parse(&format!("{SERVICE}{checks}")).unwrap();
        let urls = config.services[0].servers[1].checks.iter().map(|check| match &check.kind {
            Kind::Http(http) => (check.name.as_str(), http.url.text.expose()),
            other => panic!("{other:?}"),
        });
        let expected = [("http", "http://10.0.0.22:8080/up"), ("http #2", "https://10.0.0.22/")];
        assert_eq!(urls.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn each_mistake_is_reported_once() {
        let vip = "[[vip]]\naddresses = ['10.0.0.100']\nbalance =";
        for (text, message) in [
            (
                SERVICE.replace(".21", ".21:81"),
                "t.toml:4: service.server.address: method dr cannot change the port",
            ),
            (SERVICE.replace("10.0.0.21", "fd00::21"), "no address of this family"),
            (SERVICE.replace(".21", ".22:8080"), "10.0.0.22:8080 is used twice"),
            (SERVICE.replace(":8080", ":0"), "service.persistence: missing"),
            (SERVICE.replace(":8080", ""), "expected IP:PORT"),
            (SERVICE.replace("'dr'", "'route'"), "write one of: dr, nat, tun"),
            (
                format!("{SERVICE}check = [{{ kind = 'nginx' }}]"),
                "t.toml:5: service.check.kind: unknown kind",
            ),
            (format!("{SERVICE}{vip} [8080]"), "is already in `balance` of the VIP 10.0.0.100"),
            (format!("{vip} true"), "write a list such as [80, 443]"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(message) && error.lines().count() == 1, "{message} is not in\n{error}");
        }
    }
}
