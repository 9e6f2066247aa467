//! Reads `listen` directives.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

const DEFAULT_PORT: u16 = 80;

/// Where nginx listens or connects.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Address {
    /// As configured, so it can be a wildcard address.
    Tcp(SocketAddr),
    Unix(String),
}

impl Address {
    /// Returns `None` for a host name.
    pub(super) fn read(text: &str) -> Option<Address> {
        match text.strip_prefix("unix:") {
            Some(path) => Some(Address::Unix(path.into())),
            None => address(text).map(Address::Tcp),
        }
    }

    pub(super) fn tcp(&self) -> Option<SocketAddr> {
        match self {
            Address::Tcp(address) => Some(*address),
            Address::Unix(_) => None,
        }
    }

    /// `None`: other hosts cannot connect to it.
    pub(super) fn public(&self) -> Option<SocketAddr> {
        self.tcp().filter(|address| !address.ip().is_loopback())
    }

    /// The wildcard address that also accepts connections to this one. `None`: this is not a loopback address.
    pub(super) fn wildcard_for_loopback(&self) -> Option<Address> {
        let address = self.tcp().filter(|address| address.ip().is_loopback())?;
        let any: IpAddr =
            if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        Some(Address::Tcp((any, address.port()).into()))
    }
}

/// A `listen` directive for connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Listen {
    pub(super) address: Address,
    pub(super) tls: bool,
    /// Clients must use the PROXY protocol.
    pub(super) proxy_protocol: bool,
    /// It makes its server the default one at the address.
    pub(super) is_default: bool,
}

impl Listen {
    /// What applies to a server without a `listen` directive.
    pub(super) fn implied() -> Listen {
        Listen {
            address: Address::Tcp(wildcard(DEFAULT_PORT)),
            tls: false,
            proxy_protocol: false,
            is_default: false,
        }
    }

    /// Reads the arguments of a `listen` directive. Returns `None` for UDP, and for a host name.
    pub(super) fn read(words: &[&str]) -> Option<Listen> {
        let (listen_address, flags) = words.split_first()?;
        let has = |flag| flags.contains(&flag);
        if is_quic(flags) || has("udp") {
            return None;
        }
        Some(Listen {
            address: Address::read(listen_address)?,
            tls: has("ssl"),
            proxy_protocol: has("proxy_protocol"),
            is_default: has("default_server") || has("default"),
        })
    }
}

/// Reads the arguments of a `listen` directive for HTTP/3. Returns `None` for all others.
pub(super) fn quic_address(words: &[&str]) -> Option<SocketAddr> {
    let (listen_address, flags) = words.split_first()?;
    address(listen_address).filter(|_| is_quic(flags))
}

fn is_quic(flags: &[&str]) -> bool {
    flags.contains(&"quic") || flags.contains(&"http3")
}

fn wildcard(port: u16) -> SocketAddr {
    (Ipv4Addr::UNSPECIFIED, port).into()
}

/// Reads `PORT`, `ADDRESS` or `ADDRESS:PORT`.
fn address(text: &str) -> Option<SocketAddr> {
    if let Some(rest) = text.strip_prefix('[') {
        let (host, rest) = rest.split_once(']')?;
        let port = if rest.is_empty() { DEFAULT_PORT } else { port(rest.strip_prefix(':')?)? };
        return Some((host.parse::<Ipv6Addr>().ok()?, port).into());
    }
    if let Some(port) = port(text) {
        return Some(wildcard(port));
    }
    let (host, port) = match text.split_once(':') {
        Some((host, text)) => (host, port(text)?),
        None => (text, DEFAULT_PORT),
    };
    let host: IpAddr = match host {
        "*" => Ipv4Addr::UNSPECIFIED.into(),
        "localhost" => Ipv4Addr::LOCALHOST.into(),
        host => host.parse::<Ipv4Addr>().ok()?.into(),
    };
    Some((host, port).into())
}

/// Reads a port, or the first one of a range such as `8000-8010`.
fn port(text: &str) -> Option<u16> {
    text.split('-').next()?.parse().ok().filter(|port| *port > 0)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<Listen> {
        Listen::read(&text.split(' ').collect::<Vec<_>>())
    }

    #[test]
    fn addresses_are_read() {
        for (text, expected) in [
            ("80", "0.0.0.0:80"),
            ("*:8080", "0.0.0.0:8080"),
            ("*", "0.0.0.0:80"),
            ("0.0.0.0:81", "0.0.0.0:81"),
            ("1.2.3.4:82", "1.2.3.4:82"),
            ("1.2.3.4", "1.2.3.4:80"),
            ("localhost:8080", "127.0.0.1:8080"),
            ("8000-8010", "0.0.0.0:8000"),
            ("[::]:80", "[::]:80"),
            ("[::1]", "[::1]:80"),
        ] {
            assert_eq!(read(text).unwrap().address, Address::Tcp(expected.parse().unwrap()), "{text}");
        }
        assert_eq!(read("unix:/run/x.sock").unwrap().address, Address::Unix("/run/x.sock".into()));
    }

    #[test]
    fn addresses_that_cannot_be_checked_are_ignored() {
        let odd = ["", ":", "[", "[::1", "[::1]x", "[::1]:", "[x]", "0", "1.2.3.4:0", "1.2.3.4:99999", "-"];
        let others = ["web.example:80", "443 quic reuseport", "443 http3"];
        for text in odd.iter().chain(&others) {
            assert_eq!(read(text), None, "{text}");
        }
        assert_eq!(Listen::read(&[]), None);
    }

    #[test]
    fn flags() {
        let listen = read("443 ssl http2 default_server proxy_protocol backlog=9").unwrap();
        assert!(listen.tls && listen.proxy_protocol && listen.is_default);
        assert_eq!(read("80").unwrap(), Listen::implied());
    }
}
