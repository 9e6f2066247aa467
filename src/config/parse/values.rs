//! Parsers of single values: each returns a valid value or a [`Fault`]. The command line uses them too.

use crate::config::cluster::INIT_LEVEL;
use crate::config::error::Fault;
use crate::config::interfaces::is_interface_name;
use crate::config::secret::Secret;
use crate::config::{DEFAULT_PORT, StatusSet};
use crate::engine::routers::UnicastPeer;
use crate::engine::time::Timers;
use crate::engine::vrrp::Version;
use data_encoding::HEXLOWER_PERMISSIVE;
use haclusterd_proto::cluster::MAX_VOTERS;
use haclusterd_proto::member::MAX_CHECK_NAME;
use haclusterd_proto::service::{Forwarding, Protocol};
use haclusterd_proto::{Priority, Role, units};
use ipnet::IpNet;
use keepalived_conf::SCHEDULERS;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum length of the name of a VIP, group or hook.
const MAX_NAME: usize = 63;
/// Maximum length of a text or of a word in a command, in bytes.
pub(super) const MAX_TEXT: usize = 1024;
/// Maximum length of a VRRP password. Adverts have no room for more.
const MAX_VRRP_PASSWORD: usize = 8;
const HOST_ADDRESS: &str = "a unicast address that a host can have";

/// Parses a value. If that fails, tries it without surrounding spaces, and then in lower case: `500MS`, `HTTP`.
///
/// # Errors
/// The error for the text as it was written.
pub(crate) fn as_typed<T, E>(text: &str, parse: impl Fn(&str) -> Result<T, E>) -> Result<T, E> {
    parse(text).or_else(|error| {
        parse(text.trim()).or_else(|_| parse(&text.trim().to_ascii_lowercase())).map_err(|_| error)
    })
}

pub(crate) fn name(text: &str) -> Result<String, Fault> {
    let remedy = "use 1 to 63 letters a-z and digits, with hyphens only in between, for example lb1";
    units::check_name(text)
        .map(|()| text.to_owned())
        .map_err(|_| Fault::new(format!("{text:?} is not a node name"), remedy))
}

/// The name of a site, perhaps with a port, in which `*` stands for any text.
pub(crate) fn site_pattern(text: &str) -> Result<String, Fault> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "*.-_:".contains(c);
    if text.is_empty() || !text.chars().all(is_allowed) || text.contains("**") {
        let remedy = "write it as `haclusterd sites` shows it, for example \"old.example.com\", \"*.lan\" or \"*:9113\"";
        return Err(Fault::new(format!("{text:?} is not the name of a site"), remedy));
    }
    Ok(text.to_ascii_lowercase())
}

pub(crate) fn role(text: &str) -> Result<Role, Fault> {
    text.parse::<Role>().map_err(|_| Fault::expected("member or witness", text))
}

pub(crate) fn priority(text: &str) -> Result<Priority, Fault> {
    let number = text.parse::<u8>().ok().filter(|n| (1..=254).contains(n));
    number.map(Priority).ok_or_else(|| Fault::expected("a number from 1 to 254", text))
}

pub(crate) fn interface(text: &str) -> Result<String, Fault> {
    is_interface_name(text)
        .then(|| text.to_owned())
        .ok_or_else(|| Fault::expected("an interface name such as eth0", text))
}

/// IP address and UDP port of a node. Without a port, [`DEFAULT_PORT`].
pub(crate) fn address(text: &str) -> Result<SocketAddr, Fault> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    let parsed = text.parse().ok().or_else(|| bare.parse().ok().map(|ip| SocketAddr::new(ip, DEFAULT_PORT)));
    parsed.ok_or_else(|| Fault::expected("an address such as 10.0.0.11 or 10.0.0.11:7946", text))
}

/// Time after which an absent member is removed.
pub(crate) fn forget_after(text: &str) -> Result<Duration, Fault> {
    duration(text, &(Duration::from_secs(10)..=Duration::from_secs(30 * 86_400)))
}

/// IP address and UDP port on which this node listens.
pub(crate) fn node_address(text: &str) -> Result<SocketAddr, Fault> {
    let parsed = address(text)?;
    let ip = parsed.ip();
    if ip.is_unspecified() || ip.is_multicast() || parsed.port() == 0 {
        let remedy = "write this node's own address; otherwise, it could send cluster packets from a VIP";
        return Err(Fault::new(format!("{text} is not the address of one host"), remedy));
    }
    Ok(parsed)
}

/// Unicast address of a VIP with its prefix length. Without a length, /32 or /128, as in keepalived.
pub(crate) fn vip_address(text: &str) -> Result<IpNet, Fault> {
    router_address(text).and_then(not_a_network)
}

/// Fails if this is the address of an IPv4 network, such as 10.0.0.0/24. Most often, that is a mistake.
pub(crate) fn not_a_network(net: IpNet) -> Result<IpNet, Fault> {
    let is_network = matches!(net, IpNet::V4(v4) if v4.prefix_len() < 31 && v4.addr() == v4.network());
    if is_network { Err(Fault::expected(HOST_ADDRESS, &net.to_string())) } else { Ok(net) }
}

/// Like [`vip_address`], for a virtual router, which may have the lowest address of a network, as in keepalived.
pub(crate) fn router_address(text: &str) -> Result<IpNet, Fault> {
    let parsed = text.parse().ok().or_else(|| text.parse().ok().map(|ip: IpAddr| IpNet::from(ip)));
    let net: IpNet =
        parsed.ok_or_else(|| Fault::expected("an address such as 10.0.0.100/24 or fd00::100/64", text))?;
    let ip = net.addr();
    let broadcast = matches!(net, IpNet::V4(v4) if v4.prefix_len() < 31 && v4.addr() == v4.broadcast());
    if ip.is_unspecified() || ip.is_multicast() || ip.is_loopback() || broadcast {
        return Err(Fault::expected(HOST_ADDRESS, text));
    }
    Ok(net)
}

/// A time with its unit, such as `50ms`.
pub(crate) fn duration(text: &str, range: &RangeInclusive<Duration>) -> Result<Duration, Fault> {
    let parsed = humantime::parse_duration(text).ok().filter(|time| range.contains(time));
    parsed.ok_or_else(|| {
        let (min, max) = (show(*range.start()), show(*range.end()));
        Fault::expected(format!("a time from {min} to {max}, such as \"1s\""), text)
    })
}

/// The time in the form that [`duration`] parses.
pub(in crate::config) fn show(span: Duration) -> String {
    match span.is_zero() {
        true => "0s".into(),
        false => humantime::format_duration(span).to_string(),
    }
}

/// Accepted HTTP status codes: `200-399`, or a list such as `200,204,301-302`.
pub(crate) fn status(text: &str) -> Result<StatusSet, Fault> {
    let one = |part: &str| {
        let (from, to) = part.split_once('-').unwrap_or((part, part));
        let (from, to): (u16, u16) = (from.trim().parse().ok()?, to.trim().parse().ok()?);
        (100 <= from && from <= to && to <= 599).then_some(from..=to)
    };
    let ranges: Option<Vec<_>> = text.split(',').map(one).collect();
    ranges
        .map(StatusSet)
        .ok_or_else(|| Fault::expected("status codes such as \"200-399\" or \"200,204,301-302\"", text))
}

pub(crate) fn socket_address(text: &str) -> Result<SocketAddr, Fault> {
    text.parse().map_err(|_| Fault::expected("IP:PORT", text))
}

pub(crate) fn within(text: &str, range: RangeInclusive<i32>) -> Result<i32, Fault> {
    text.parse()
        .ok()
        .filter(|n| range.contains(n))
        .ok_or_else(|| Fault::expected(format!("a number from {} to {}", range.start(), range.end()), text))
}

pub(crate) fn odd_voters(text: &str) -> Result<usize, Fault> {
    let number = text.parse::<usize>().ok().filter(|n| n % 2 == 1 && *n <= MAX_VOTERS);
    number.ok_or_else(|| Fault::expected("1, 3, 5 or 7", text))
}

pub(crate) fn level(text: &str) -> Result<u8, Fault> {
    let level = text.parse().ok().filter(|level| *level == INIT_LEVEL);
    level.ok_or_else(|| Fault::expected(INIT_LEVEL, text))
}

/// The values of `cluster.profile`, from the shortest lease to the longest.
pub(crate) fn profiles() -> impl Iterator<Item = (&'static str, Timers)> {
    let ms = Duration::from_millis;
    [("aggressive", 5, 50), ("fast", 15, 150), ("lan", 50, 500), ("wan", 200, 2000)]
        .into_iter()
        .map(move |(name, advert, lease)| (name, Timers { advert: ms(advert), lease: ms(lease) }))
}

pub(crate) fn profile(text: &str) -> Result<Timers, Fault> {
    let found = profiles().find(|(name, _)| *name == text).map(|(_, timers)| timers);
    found.ok_or_else(|| Fault::expected("lan, fast, aggressive or wan", text))
}

pub(crate) fn ip(text: &str) -> Result<IpAddr, Fault> {
    text.parse().map_err(|_| Fault::expected("an IP address such as 10.0.0.1", text))
}

pub(crate) fn absolute(text: &str) -> Result<PathBuf, Fault> {
    let path = PathBuf::from(text);
    if path.is_absolute() { Ok(path) } else { Err(Fault::expected("an absolute path", text)) }
}

/// Name of a VIP, virtual router, group or hook.
pub(crate) fn vip_name(text: &str) -> Result<String, Fault> {
    let legal = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    let ok = (1..=MAX_NAME).contains(&text.len()) && text.chars().all(legal);
    ok.then(|| text.to_owned()).ok_or_else(|| {
        let remedy = format!("use 1 to {MAX_NAME} letters, digits and any of - _ . :");
        Fault::new(format!("invalid name {text:?}"), remedy)
    })
}

pub(crate) fn check_name(name: &str) -> Result<String, Fault> {
    let legal = |c: char| c.is_ascii_alphanumeric() || "-_. ".contains(c);
    let ok = (1..=MAX_CHECK_NAME).contains(&name.len()) && name.chars().all(legal) && name.trim() == name;
    ok.then(|| name.to_owned()).ok_or_else(|| {
        let remedy = format!("use 1 to {MAX_CHECK_NAME} letters, digits, spaces and any of - _ .");
        Fault::new(format!("invalid name {name:?}"), remedy)
    })
}

pub(crate) fn hex(text: &str) -> Result<Vec<u8>, Fault> {
    let bytes = HEXLOWER_PERMISSIVE.decode(text.replace(' ', "").as_bytes());
    bytes.map_err(|_| Fault::expected("pairs of hexadecimal digits", text))
}

pub(crate) fn md5(text: &str) -> Result<[u8; 16], Fault> {
    hex(text)?.try_into().map_err(|_| Fault::expected("the 32 digits that md5sum prints", text))
}

pub(crate) fn host(text: &str) -> Result<String, Fault> {
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    let ok = (1..=253).contains(&text.len()) && text.bytes().all(legal);
    ok.then(|| text.to_owned()).ok_or_else(|| Fault::expected("a host name such as www.example.com", text))
}

/// Any text that is not empty and not too long.
pub(crate) fn short_text(text: &str) -> Result<String, Fault> {
    let ok = (1..=MAX_TEXT).contains(&text.len());
    ok.then(|| text.to_owned())
        .ok_or_else(|| Fault::new(format!("{} bytes", text.len()), format!("write 1 to {MAX_TEXT} bytes")))
}

/// A size in bytes: `64MiB`, `1GB` or `100000`. As in nginx, `64m` means `64MiB`.
pub(crate) fn bytes(text: &str) -> Result<u64, Fault> {
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at(digits);
    let factor: Option<u64> = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => Some(1),
        "kb" => Some(1_000),
        "mb" => Some(1_000_000),
        "gb" => Some(1_000_000_000),
        "k" | "kib" => Some(1 << 10),
        "m" | "mib" => Some(1 << 20),
        "g" | "gib" => Some(1 << 30),
        _ => None,
    };
    let size =
        factor.zip(number.parse().ok()).and_then(|(factor, number): (u64, u64)| number.checked_mul(factor));
    size.ok_or_else(|| Fault::expected("a size such as \"64MiB\" (KiB, MiB or GiB)", text))
}

/// Host and port of the mail server.
pub(crate) fn mail_server(text: &str) -> Result<(String, u16), Fault> {
    let parts = split_port(text).filter(|(host, _)| is_host(without_brackets(host)));
    let parts = parts.map(|(host, port)| (without_brackets(host).to_owned(), port));
    parts.ok_or_else(|| Fault::expected("HOST:PORT", text))
}

/// Host and port. `None`: the text has no port.
fn split_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let is_complete = !host.contains(':') || host.ends_with(']');
    is_complete.then_some((host, port.parse().ok().filter(|port| *port > 0)?))
}

/// An IPv6 address without its brackets. Other texts are not changed.
pub(super) fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

pub(super) fn is_host(host: &str) -> bool {
    let name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    host.parse::<std::net::IpAddr>().is_ok() || ((1..=253).contains(&host.len()) && host.bytes().all(name))
}

pub(crate) fn is_mailbox(text: &str) -> bool {
    let parts = text.rsplit_once('@').filter(|(local, domain)| !local.is_empty() && !domain.is_empty());
    parts.is_some() && text.len() <= 254 && text.bytes().all(|byte| byte.is_ascii_graphic())
}

pub(crate) fn mailbox(text: &str) -> Result<String, Fault> {
    is_mailbox(text)
        .then(|| text.to_owned())
        .ok_or_else(|| Fault::expected("a mail address such as admin@example.com", text))
}

pub(crate) fn unicast_peer(text: &str) -> Result<UnicastPeer, Fault> {
    text.parse()
        .map_err(|()| Fault::expected("an address such as \"10.0.0.12 min_ttl 254 max_ttl 255\"", text))
}

pub(crate) fn vrrp_version(text: &str) -> Result<Version, Fault> {
    match text {
        "2" => Ok(Version::V2),
        "3" => Ok(Version::V3),
        _ => Err(Fault::expected("2 or 3", text)),
    }
}

/// The message does not show the password.
pub(crate) fn vrrp_password(text: &str) -> Result<Secret, Fault> {
    let ok = (1..=MAX_VRRP_PASSWORD).contains(&text.len()) && text.is_ascii();
    ok.then(|| Secret::from(text)).ok_or_else(|| {
        let remedy = format!("write 1 to {MAX_VRRP_PASSWORD} ASCII characters");
        Fault::new(format!("invalid password of {} bytes", text.len()), remedy)
    })
}

pub(crate) fn server_address(text: &str) -> Result<SocketAddr, Fault> {
    let with_port = text.parse().map(|socket: SocketAddr| (socket.ip(), socket.port()));
    let address = with_port.or_else(|_| text.parse().map(|ip: IpAddr| (ip, 0)));
    address.map(SocketAddr::from).map_err(|_| Fault::expected("IP or IP:PORT", text))
}

pub(crate) fn one_of<T: Copy>(word: &str, known: &[(&str, T)]) -> Result<T, Fault> {
    known.iter().find(|(name, _)| *name == word).map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = known.iter().map(|(name, _)| *name).collect();
        Fault::new(format!("unknown value {word:?}"), format!("write one of: {}", names.join(", ")))
    })
}

pub(crate) fn protocol(word: &str) -> Result<Protocol, Fault> {
    one_of(word, &Protocol::ALL.map(|protocol| (protocol.as_str(), protocol)))
}

pub(crate) fn forwarding(word: &str) -> Result<Forwarding, Fault> {
    one_of(word, &Forwarding::ALL.map(|method| (method.as_str(), method)))
}

pub(crate) fn scheduler(word: &str) -> Result<&'static str, Fault> {
    one_of(word, &SCHEDULERS.iter().map(|name| (*name, *name)).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_without_port_gets_the_default() {
        assert_eq!(address("10.0.0.1").unwrap(), "10.0.0.1:7946".parse().unwrap());
        assert_eq!(address("[fd00::1]").unwrap(), "[fd00::1]:7946".parse().unwrap());
        assert_eq!(address("fd00::1").unwrap(), "[fd00::1]:7946".parse().unwrap());
        assert!(address("lb1:7946").is_err() && node_address("0.0.0.0:7946").is_err());
    }

    #[test]
    fn vip_must_be_a_unicast_host_address() {
        assert_eq!(vip_address("10.0.0.9").unwrap().to_string(), "10.0.0.9/32");
        for bad in ["10.0.0.0/24", "10.0.0.255/24", "224.0.0.18", "::", "127.0.0.1", "x"] {
            assert!(vip_address(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn status_codes_are_numbers_and_ranges() {
        let set = status("200,204,301-302").unwrap();
        assert!(set.contains(302) && !set.contains(201));
        assert!(status("399-200").is_err() && status("").is_err() && status("20").is_err());
    }
}
