//! `[[check]]`: the health checks of this host and of real servers. `io::checks` runs them.

use super::secret::{self, Secret};
use crate::engine::health::Initial;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    pub name: String,
    pub kind: Kind,
    /// From the start of one run to the start of the next.
    pub interval: Duration,
    /// A run that takes longer has failed.
    pub timeout: Duration,
    /// Time from a failure to the next run, until the check is down. `None`: the interval applies.
    pub retry_delay: Option<Duration>,
    pub counting: Counting,
}

/// How results become the state of the check, and how that state changes the node's priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counting {
    /// Passes in a row until the check is up.
    pub rise: u32,
    /// Failures in a row until the check is down.
    pub fall: u32,
    /// 0: a node whose check is down hands over its VIPs. Positive: added to the priority while the check is up.
    /// Negative: added while it is down.
    pub weight: i16,
    /// Up counts as down, and down as up.
    pub reverse: bool,
    /// State before the first result.
    pub initial: Initial,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    Nginx(Box<Nginx>),
    Http(Http),
    /// Passes if the address accepts connections.
    Tcp(SocketAddr),
    Udp(Udp),
    Script(Script),
    Process(Process),
    /// The number in this file, times the weight, is added to the priority.
    File(PathBuf),
    /// Passes while this interface is up and has a link.
    Interface(String),
    Gateway(Gateway),
    /// Passes while a program on this host has a BGP connection.
    Bgp,
}

impl Kind {
    /// Whether it watches a proxy, whose connections two hosts may serve at the same time.
    #[must_use]
    pub(crate) fn is_of_proxy(&self) -> bool {
        matches!(self, Kind::Nginx(_) | Kind::Process(Process { is_proxy: true, .. }))
    }

    /// Whether the watched program must be able to listen on VIPs that this host does not have.
    #[must_use]
    pub(crate) fn needs_nonlocal_bind(&self) -> bool {
        match self {
            Kind::Nginx(nginx) => nginx.nonlocal_bind,
            Kind::Process(process) => process.nonlocal_bind,
            _ => false,
        }
    }

    /// The configured address that the check connects to, if it has one.
    pub(super) fn target(&self) -> Option<SocketAddr> {
        match self {
            Kind::Http(http) => Some(http.url.address),
            Kind::Nginx(nginx) => nginx.request.as_ref().map(|http| http.url.address),
            Kind::Tcp(address) | Kind::Udp(Udp { address, .. }) => Some(*address),
            _ => None,
        }
    }

    /// The value of the key `kind`.
    #[must_use]
    pub(crate) fn word(&self) -> &'static str {
        match self {
            Kind::Nginx(_) => "nginx",
            Kind::Http(_) => "http",
            Kind::Tcp(_) => "tcp",
            Kind::Udp(_) => "udp",
            Kind::Script(_) => "script",
            Kind::Process(_) => "process",
            Kind::File(_) => "file",
            Kind::Interface(_) => "interface",
            Kind::Gateway(_) => "gateway",
            Kind::Bgp => "bgp",
        }
    }
}

/// How to check nginx. Values that are not configured are read from the output of `nginx -T`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Nginx {
    /// How to start nginx for `-T` and `-V`. `None`: as the running master was started.
    pub command: Option<Vec<String>>,
    pub pid_file: Option<PathBuf>,
    /// `None`: request `/` from an address on which nginx listens.
    pub request: Option<Http>,
    /// Directories that nginx must be able to write to. Empty: none is checked. `None`: those of nginx's logs.
    pub log_dirs: Option<Vec<PathBuf>>,
    /// The check fails if the log disk has less free space.
    pub min_free_bytes: u64,
    pub min_free_inodes: u64,
    /// File systems that must be mounted.
    pub mounts: Vec<PathBuf>,
    /// URL of nginx's `stub_status`, which counts its connections.
    pub stub_status: Option<Url>,
    pub restart: Option<Restart>,
    /// Set `ip_nonlocal_bind` if nginx listens on a VIP that this host does not own.
    pub nonlocal_bind: bool,
    /// Warn this long before a certificate expires. `None`: that depends on its lifetime.
    pub certificate_warning: Option<Duration>,
    /// Patterns for the sites that the hosts do not compare, in lower case.
    pub host_sites: Vec<String>,
}

/// Starts nginx once after it has died, before its VIPs are handed over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restart {
    pub command: Vec<String>,
    /// Time from nginx's death until it must answer again.
    pub timeout: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Http {
    pub url: Url,
    /// Host name for the `Host` header and for TLS. `None`: the URL's.
    pub host: Option<String>,
    pub status: StatusSet,
    /// The response body must contain this text.
    pub body: Option<String>,
    /// The whole response body must have this MD5 digest.
    pub md5: Option<[u8; 16]>,
    /// A certificate that has expired only causes a warning.
    pub allow_expired: bool,
    /// File with the CA certificates. One of them must have issued the server's certificate, which must be valid for the
    /// host. `None`: only the certificate's dates are checked.
    pub ca: Option<PathBuf>,
    pub certificate_warning: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Udp {
    pub address: SocketAddr,
    pub send: Vec<u8>,
    /// The answer must begin with these bytes. `None`: no answer is needed.
    pub expect: Option<Vec<u8>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Script {
    pub command: Vec<String>,
    /// Name or numeric ID.
    pub user: String,
    /// Exit codes from 2 pass, and set the weight of a real server.
    pub sets_weight: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Process {
    pub programs: Programs,
    /// The check passes if the number of running processes is in this range.
    pub quorum: RangeInclusive<u32>,
    pub is_proxy: bool,
    /// As for [`Nginx`]. Only true for a proxy.
    pub nonlocal_bind: bool,
}

/// Which processes to count.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Programs {
    /// Those with this name in the kernel, which keeps at most 15 characters.
    Named(String),
    /// Those with these arguments. The first one is the program.
    Called(Vec<String>),
}

impl Programs {
    /// The name of the program, without its directory.
    pub(crate) fn name(&self) -> &str {
        let path = match self {
            Programs::Named(name) => name,
            Programs::Called(words) => words.first().map_or("", String::as_str),
        };
        path.rsplit('/').next().unwrap_or(path)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gateway {
    pub address: IpAddr,
    pub method: Method,
    /// Interface to send ARP requests from. `None`: the one with its subnet.
    pub interface: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// ARP request; for IPv6 a neighbor solicitation.
    Arp,
    /// Echo request and reply.
    Icmp,
}

/// A URL with an IP address instead of a name. With a name, a hanging resolver would look like a failed nginx.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Url {
    /// The URL as configured.
    pub text: Secret,
    pub tls: bool,
    pub address: SocketAddr,
    /// Host and port as written in the URL.
    pub host: String,
    /// Path and query. At least `/`.
    pub path: Secret,
}

/// Hides the query, which may have a token.
impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&secret::without_query(self.text.expose()))
    }
}

/// The HTTP status codes that count as a pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatusSet(pub(super) Vec<RangeInclusive<u16>>);

impl StatusSet {
    #[must_use]
    pub(crate) fn of(range: RangeInclusive<u16>) -> StatusSet {
        StatusSet(vec![range])
    }

    #[must_use]
    pub(crate) fn contains(&self, status: u16) -> bool {
        self.0.iter().any(|range| range.contains(&status))
    }
}
