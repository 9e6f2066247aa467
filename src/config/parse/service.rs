//! Parses `[[service]]`, `[ipvs]`, and the key `balance` of a `[[vip]]`.

use super::check::check;
use super::hooks::notify_program;
use super::section::{Section, boolean, number, text, texts};
use super::{SECOND, optional_table, time, values, vip_name, within};
use crate::config::error::{Fault, Problems};
use crate::config::service::{Ipvs, Scheduling, Server, Service, UpDown};
use crate::config::{Check, Vip, key};
use crate::engine::pool::{Quorum, Share};
use haclusterd_proto::member::MAX_BALANCED_VIPS;
use haclusterd_proto::service::{Forwarding, Protocol, Target};
use keepalived_conf::SCHEDULERS;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;
use toml::de::DeValue;

/// Maximum number of real servers in the kernel, for all addresses of all services together.
const MAX_SERVERS: usize = 65_536;
/// Maximum number of ports in `balance`. Each has rules in the fence.
const MAX_BALANCED_PORTS: usize = 16;
/// The longest time that the kernel accepts with any clock rate.
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 86_400);

pub(super) fn services(file: &mut Section<'_>, problems: &mut Problems<'_>, vips: &[Vip]) -> Vec<Service> {
    let mut users: BTreeMap<Target, String> = BTreeMap::new();
    for vip in vips {
        users.extend(vip.balanced().map(|target| (target, format!("`balance` of the VIP {}", vip.name))));
    }
    let (mut services, mut names) = (Vec::new(), BTreeSet::new());
    for mut s in file.tables(problems, "service") {
        let service = service(&mut s, problems);
        s.report_unknown_keys(problems);
        let Some(service) = service else { continue };
        for target in &service.targets {
            if let Some(other) = users.insert(*target, format!("the service {}", service.name)) {
                s.report(
                    problems,
                    "addresses",
                    Fault::new(format!("{target} is already in {other}"), "remove one"),
                );
            }
        }
        if !names.insert(service.name.clone()) {
            let fault =
                Fault::new(format!("{} is used twice", service.name), "give each service its own name");
            s.report(problems, "name", fault);
        }
        services.push(service);
    }
    let count: usize = services.iter().map(|service| service.targets.len() * service.servers.len()).sum();
    if count > MAX_SERVERS {
        let what = format!("{count} real servers for all addresses together");
        file.report(problems, "service", Fault::new(what, format!("the maximum is {MAX_SERVERS}")));
    }
    services
}

pub(super) fn ipvs(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Ipvs {
    let Some(mut s) = optional_table(file, problems, "ipvs") else { return Ipvs::default() };
    let timeouts = ["tcp_timeout", "tcp_fin_timeout", "udp_timeout"]
        .map(|key| s.read(problems, key, time(SECOND..=MAX_TIMEOUT)).unwrap_or_default());
    let interface = s.read(problems, "sync_interface", text(values::interface));
    let id = s.read(problems, "sync_id", count(0..=255)).unwrap_or(0);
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
    let ports = s.read(problems, key::BALANCE, |value| match value {
        DeValue::Array(all) if all.len() <= MAX_BALANCED_PORTS => {
            all.iter().map(|port| count(1..=65_535)(port.get_ref())).collect::<Result<BTreeSet<u16>, _>>()
        }
        _ => Err(Fault::new(
            format!("expected up to {MAX_BALANCED_PORTS} TCP ports"),
            "write balance = [80, 443]",
        )),
    });
    let Some((ports, vip)) = ports.filter(|ports| !ports.is_empty()).zip(vip) else { return Vec::new() };
    if vip.interface.as_deref() == Some("lo") || vip.all().any(|address| address.interface.is_some()) {
        let what = "needs a VIP whose addresses are all on one network interface";
        s.report(
            problems,
            key::BALANCE,
            Fault::new(what, "write the addresses without dev, and do not use lo, cloud or BGP"),
        );
    }
    if earlier.iter().filter(|vip| !vip.balance.is_empty()).count() == MAX_BALANCED_VIPS {
        let what = format!("at most {MAX_BALANCED_VIPS} VIPs can be balanced");
        s.report(problems, key::BALANCE, Fault::new(what, "put several addresses into one VIP"));
    }
    ports.into_iter().collect()
}

fn service(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Service> {
    let name = s.read(problems, "name", text(vip_name));
    let protocols = Protocol::ALL.map(|protocol| (protocol.as_str(), protocol));
    let protocol =
        s.read(problems, "protocol", text(|word| one_of(word, &protocols))).unwrap_or(Protocol::Tcp);
    let targets =
        s.require(problems, "addresses", "[\"10.0.0.100:80\"]", texts(|text| target(text, protocol)));
    if targets.as_ref().is_some_and(Vec::is_empty) {
        s.report(problems, "addresses", Fault::new("empty", "write addresses = [\"10.0.0.100:80\"]"));
    }
    let targets = targets.unwrap_or_default();
    let scheduling = scheduling(s, problems, &targets);
    let servers = servers(s, problems, &targets);
    let quorum = Quorum {
        weight: s.read(problems, "quorum", count(1..=i32::MAX)).unwrap_or(1),
        hysteresis: s.read(problems, "hysteresis", count(0..=i32::MAX)).unwrap_or(0),
    };
    let notify = up_down(s, problems);
    let notify_at_stop = s.read(problems, "notify_at_stop", boolean).unwrap_or(false);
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
    let schedulers: Vec<_> = SCHEDULERS.iter().map(|name| (*name, *name)).collect();
    let scheduler = s.read(problems, "scheduler", text(|word| one_of(word, &schedulers))).unwrap_or("wlc");
    let flags = s.read(problems, "flags", texts(|word| one_of(word, &Scheduling::FLAGS))).unwrap_or_default();
    let persistence = s.read(problems, "persistence", time(SECOND..=MAX_TIMEOUT));
    let bits = if targets.iter().all(|target| target.is_ipv6()) { 128 } else { 32 };
    let persistence_prefix = s.read(problems, "persistence_prefix", count(1..=bits));
    let has_all_ports = targets.iter().filter_map(|target| target.socket()).any(|socket| socket.port() == 0);
    if !s.has("persistence") && (has_all_ports || persistence_prefix.is_some()) {
        let what = "missing, but port 0 and persistence_prefix need it";
        s.report(problems, "persistence", Fault::new(what, "write persistence = \"5m\""));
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
    let methods = Forwarding::ALL.map(|method| (method.as_str(), method));
    let method = || text(|word| one_of(word, &methods));
    let default_method = service.require(problems, "method", "\"dr\", \"nat\" or \"tun\"", method());
    let inhibit = service.read(problems, "inhibit_on_failure", boolean).unwrap_or(false);
    let common_checks = service.tables(problems, "service.check");
    let sections = service.tables(problems, "service.server");
    if sections.is_empty() {
        let remedy = "add [[service.server]] with address = \"10.0.0.21\"";
        service.report(problems, "server", Fault::new("missing", remedy));
    }
    let (mut servers, mut seen) = (Vec::new(), BTreeSet::new());
    for mut s in sections {
        let Some(address) = s.require(problems, "address", "\"10.0.0.21\"", text(server_address)) else {
            continue;
        };
        let mut server = Server {
            address,
            method: s.read(problems, "method", method()).or(default_method).unwrap_or(Forwarding::Nat),
            share: Share {
                weight: s.read(problems, "weight", count(0..=65_535)).unwrap_or(1),
                inhibit_on_failure: s.read(problems, "inhibit_on_failure", boolean).unwrap_or(inhibit),
                sorry: s.read(problems, "sorry", boolean).unwrap_or(false),
            },
            max_connections: s.read(problems, "max_connections", count(0..=i32::MAX)).unwrap_or(0),
            resume_connections: s.read(problems, "resume_connections", count(0..=i32::MAX)).unwrap_or(0),
            checks: Vec::new(),
            notify: up_down(&mut s, problems),
        };
        if let Some((key, fault)) = mistake(&server, targets) {
            s.report(problems, key, fault);
        }
        let checked = targets.iter().find_map(|target| server.address_for(*target)).unwrap_or(address);
        // A server may also be the sorry server.
        if !seen.insert((checked, server.share.sorry)) {
            s.report(problems, "address", Fault::new(format!("{checked} is used twice"), "remove one"));
        }
        // The page of a sorry server would fail the checks for the others.
        let common = common_checks.iter().filter(|_| !server.share.sorry).cloned();
        server.checks = checks(common.chain(s.tables(problems, "service.server.check")), problems, checked);
        s.report_unknown_keys(problems);
        servers.push(server);
    }
    servers
}

/// The first value of the server that does not fit the others, with its key.
fn mistake(server: &Server, targets: &[Target]) -> Option<(&'static str, Fault)> {
    if !targets.is_empty() && targets.iter().all(|target| server.address_for(*target).is_none()) {
        let what = "the service has no address of this family (IPv4 or IPv6)";
        return Some(("address", Fault::new(what, "use one family, or method = \"tun\"")));
    }
    let port = server.address.port();
    let differs = targets.iter().filter_map(|target| target.socket()).any(|socket| socket.port() != port);
    if server.method != Forwarding::Nat && port != 0 && differs {
        let what = format!("method {} cannot change the port to {port}", server.method.as_str());
        return Some(("address", Fault::new(what, "leave the port out, or use method = \"nat\"")));
    }
    (server.resume_connections > server.max_connections)
        .then(|| ("resume_connections", Fault::new("more than max_connections", "write a lower number")))
}

fn checks<'a>(
    sections: impl Iterator<Item = Section<'a>>,
    problems: &mut Problems<'_>,
    server: SocketAddr,
) -> Vec<Check> {
    let mut checks: Vec<Check> = Vec::new();
    for mut s in sections {
        let Some(mut check) = check(&mut s, problems, Some(server)) else { continue };
        if s.has("weight") {
            s.report(problems, "weight", Fault::new("has no effect here", "set it in [[service.server]]"));
        }
        // Results are assigned by name.
        if checks.iter().any(|other| other.name == check.name) {
            check.name = format!("{} #{}", check.name, checks.len() + 1);
        }
        s.report_unknown_keys(problems);
        checks.push(check);
    }
    checks
}

fn server_address(text: &str) -> Result<SocketAddr, Fault> {
    let with_port = text.parse().map(|socket: SocketAddr| (socket.ip(), socket.port()));
    let address = with_port.or_else(|_| text.parse().map(|ip: IpAddr| (ip, 0)));
    address.map(SocketAddr::from).map_err(|_| Fault::expected("IP or IP:PORT", text))
}

fn up_down(s: &mut Section<'_>, problems: &mut Problems<'_>) -> UpDown {
    UpDown {
        up: s.read(problems, "notify_up", notify_program),
        down: s.read(problems, "notify_down", notify_program),
    }
}

/// Parses a number in a range that fits `T`.
fn count<T: TryFrom<i32> + Default>(range: RangeInclusive<i32>) -> impl Fn(&DeValue<'_>) -> Result<T, Fault> {
    number(move |text| Ok(within(text, range.clone())?.try_into().unwrap_or_default()))
}

fn one_of<T: Copy>(word: &str, known: &[(&str, T)]) -> Result<T, Fault> {
    known.iter().find(|(name, _)| *name == word).map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
        Fault::new(format!("unknown value {word:?}"), format!("write one of: {}", names.join(", ")))
    })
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
            Kind::Http(http) => (check.name.as_str(), http.url.text.as_str()),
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
            (format!("{vip} true"), "write balance = [80, 443]"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(message) && error.lines().count() == 1, "{message} is not in\n{error}");
        }
    }
}
