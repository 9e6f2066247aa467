//! Parsers of single values: each returns a valid value or a [`Fault`]. The command line uses them too.

use crate::config::error::Fault;
use crate::config::{DEFAULT_PORT, StatusSet, Url};
use haclusterd_proto::{Priority, Role, units};
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Maximum length of an interface name in the kernel: `IFNAMSIZ` without the final zero byte.
const MAX_INTERFACE: usize = 15;
const HOST_ADDRESS: &str = "a unicast address that a host can have";

/// Parses a value. If that fails, tries it without surrounding spaces, and then in lower case: `500MS`, `HTTP`.
///
/// # Errors
/// The error for the text as it was written.
pub fn as_typed<T, E>(text: &str, parse: impl Fn(&str) -> Result<T, E>) -> Result<T, E> {
    parse(text).or_else(|error| {
        parse(text.trim()).or_else(|_| parse(&text.trim().to_ascii_lowercase())).map_err(|_| error)
    })
}

/// Whether a URL has the scheme `https`, and the text after `://`. `None`: it has neither `http` nor `https`.
pub(super) fn split_scheme(text: &str) -> Option<(bool, &str)> {
    let (scheme, rest) = text.split_once("://")?;
    let tls = scheme.eq_ignore_ascii_case("https");
    (tls || scheme.eq_ignore_ascii_case("http")).then_some((tls, rest))
}

pub fn name(text: &str) -> Result<String, Fault> {
    let remedy = "use 1 to 63 letters a-z and digits, with hyphens only in between, for example lb1";
    units::check_name(text)
        .map(|()| text.to_owned())
        .map_err(|_| Fault::new(format!("{text:?} is not a node name"), remedy))
}

pub fn role(text: &str) -> Result<Role, Fault> {
    text.parse::<Role>().map_err(|_| Fault::expected("member or witness", text))
}

pub fn priority(text: &str) -> Result<Priority, Fault> {
    let number = text.parse::<u8>().ok().filter(|n| (1..=254).contains(n));
    number.map(Priority).ok_or_else(|| Fault::expected("a number from 1 to 254", text))
}

pub fn interface(text: &str) -> Result<String, Fault> {
    let legal = |c: char| !c.is_whitespace() && !c.is_control() && c != '/' && c != ':';
    let ok =
        (1..=MAX_INTERFACE).contains(&text.len()) && text.chars().all(legal) && text != "." && text != "..";
    ok.then(|| text.to_owned()).ok_or_else(|| Fault::expected("an interface name such as eth0", text))
}

/// IP address and UDP port of a node. Without a port, [`DEFAULT_PORT`].
pub fn address(text: &str) -> Result<SocketAddr, Fault> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    let parsed = text.parse().ok().or_else(|| bare.parse().ok().map(|ip| SocketAddr::new(ip, DEFAULT_PORT)));
    parsed.ok_or_else(|| Fault::expected("an address such as 10.0.0.11 or 10.0.0.11:7946", text))
}

/// IP address and UDP port on which this node listens.
pub fn node_address(text: &str) -> Result<SocketAddr, Fault> {
    let parsed = address(text)?;
    let ip = parsed.ip();
    if ip.is_unspecified() || ip.is_multicast() || parsed.port() == 0 {
        let remedy = "write this node's own address; otherwise, it could send cluster packets from a VIP";
        return Err(Fault::new(format!("{text} is not the address of one host"), remedy));
    }
    Ok(parsed)
}

/// Unicast address of a VIP with its prefix length. Without a length, /32 or /128, as in keepalived.
pub fn vip_address(text: &str) -> Result<IpNet, Fault> {
    router_address(text).and_then(not_a_network)
}

/// Fails if this is the address of an IPv4 network, such as 10.0.0.0/24. Most often, that is a mistake.
pub fn not_a_network(net: IpNet) -> Result<IpNet, Fault> {
    let is_network = matches!(net, IpNet::V4(v4) if v4.prefix_len() < 31 && v4.addr() == v4.network());
    if is_network { Err(Fault::expected(HOST_ADDRESS, &net.to_string())) } else { Ok(net) }
}

/// Like [`vip_address`], for a virtual router, which may have the lowest address of a network, as in keepalived.
pub fn router_address(text: &str) -> Result<IpNet, Fault> {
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
pub fn duration(text: &str, range: &RangeInclusive<Duration>) -> Result<Duration, Fault> {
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

/// `http://` or `https://`, with an IP address or `localhost`. Names are refused: with a name, a hanging resolver would
/// look like a failed nginx.
pub fn url(text: &str) -> Result<Url, Fault> {
    let fault = |remedy: &str| Fault::new(format!("{text:?} cannot be checked"), remedy.to_owned());
    let (tls, rest) =
        split_scheme(text).ok_or_else(|| fault("write http://IP[:PORT]/PATH or https://IP[:PORT]/PATH"))?;
    let port = if tls { 443 } else { 80 };
    let (host, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let numeric = match host.to_ascii_lowercase().strip_prefix("localhost") {
        Some(port) => format!("127.0.0.1{port}"),
        None => host.to_owned(),
    };
    let bare = numeric.trim_start_matches('[').trim_end_matches(']');
    let address = numeric.parse().ok().or_else(|| bare.parse().ok().map(|ip| SocketAddr::new(ip, port)));
    let address = address.ok_or_else(|| {
        fault("write an IP address or localhost as the host; other names are not looked up")
    })?;
    let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
    let printable = path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#');
    if !printable || text.len() > 1024 {
        return Err(fault("write a path of at most 1000 printable ASCII characters, without spaces and #"));
    }
    Ok(Url { text: text.to_owned(), tls, address, host: host.to_owned(), path })
}

/// Accepted HTTP status codes: `200-399`, or a list such as `200,204,301-302`.
pub fn status(text: &str) -> Result<StatusSet, Fault> {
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
    fn url_needs_an_ip_address_or_localhost() {
        let read = url("http://localhost:8080/healthz?x=1").unwrap();
        assert_eq!((read.address.to_string(), read.path.as_str()), ("127.0.0.1:8080".into(), "/healthz?x=1"));
        assert_eq!(url("http://[::1]").unwrap().address, "[::1]:80".parse().unwrap());
        assert_eq!(url("https://127.0.0.1").unwrap().address, "127.0.0.1:443".parse().unwrap());
        for bad in ["ftp://127.0.0.1/", "http://nginx/", "127.0.0.1", "http://", "http://127.0.0.1/a b"] {
            assert!(url(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn status_codes_are_numbers_and_ranges() {
        let set = status("200,204,301-302").unwrap();
        assert!(set.contains(302) && !set.contains(201));
        assert!(status("399-200").is_err() && status("").is_err() && status("20").is_err());
    }
}
