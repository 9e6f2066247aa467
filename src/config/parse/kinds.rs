//! The table of the kinds of checks, and the reader of each kind.

use super::key;
use super::section::Section;
use super::types::{SECOND, count, text};
use super::url::check_url;
use crate::config::check::{
    Check, Counting, Gateway, Http, Kind, Method, Nginx, Process, Programs, Restart, Script, Udp,
};
use crate::config::error::{Fault, Problems};
use Place::{File, Server, Settings};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Where a check is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::config) enum Place {
    /// A `[[check]]` of a node's file.
    File,
    /// A `[[check]]` of the cluster settings. It must not read a file that it names, or reach another host.
    Settings,
    /// A check of a real server.
    Server,
}

/// Reads the keys that only this kind has. The address is that of the real server, if one is checked.
type Reader = fn(&mut Section<'_>, &mut Problems<'_>, Option<SocketAddr>) -> Option<Kind>;

/// A row of the table of kinds.
pub(in crate::config) struct KindSpec {
    word: &'static str,
    places: &'static [Place],
    defaults: Defaults,
    reader: Reader,
}

/// A kind's defaults for the keys that all checks have.
struct Defaults {
    interval: Duration,
    rise: u32,
    fall: u32,
    weight: i16,
    /// The valid weights.
    weights: RangeInclusive<i32>,
}

const KEEPALIVED: Defaults = Defaults { interval: SECOND, rise: 1, fall: 1, weight: 0, weights: -253..=253 };
/// One lost answer is not a failure.
const NETWORK: Defaults = Defaults { fall: 2, ..KEEPALIVED };
/// These checks only ask the kernel, so they can run often.
const LOCAL: Defaults = Defaults { interval: Duration::from_millis(100), ..KEEPALIVED };

/// All kinds, in the order in which messages list them.
#[rustfmt::skip]
static KINDS: &[KindSpec] = &[
    row("nginx",     &[File, Settings],         nginx,     NETWORK),
    row("http",      &[File, Settings, Server], http,      NETWORK),
    row("tcp",       &[File, Settings, Server], tcp,       NETWORK),
    row("udp",       &[File, Settings, Server], udp,       NETWORK),
    row("script",    &[File, Settings, Server], script,    KEEPALIVED),
    row("process",   &[File, Settings],         process,   Defaults { weights: -254..=254, ..KEEPALIVED }),
    row("file",      &[File],                   file,      Defaults { weight: 1, weights: -32_768..=32_767, ..LOCAL }),
    row("interface", &[File, Settings],         interface, LOCAL),
    row("gateway",   &[File],                   gateway,   NETWORK),
    row("ping",      &[Server],                 ping,      NETWORK),
    BGP,
];
/// A connection must last for 15 runs, because a router that refuses the session first accepts the connection.
pub(super) const BGP: KindSpec =
    row("bgp", &[File, Settings], |_, _, _| Some(Kind::Bgp), Defaults { rise: 15, ..LOCAL });

const fn row(word: &'static str, places: &'static [Place], reader: Reader, defaults: Defaults) -> KindSpec {
    KindSpec { word, places, defaults, reader }
}

impl Place {
    /// The kind with this name, if it may be written here.
    pub(crate) fn kind(self, word: &str) -> Option<&'static KindSpec> {
        self.kinds().find(|kind| kind.word == word)
    }

    /// The names of the kinds that may be written here, for messages.
    pub(crate) fn words(self) -> String {
        self.kinds().map(|kind| kind.word).collect::<Vec<_>>().join(", ")
    }

    /// Returns the error for `kind = "haproxy"`, and `None` for any other word.
    pub(crate) fn haproxy_fault(self, word: &str) -> Option<Fault> {
        let remedy =
            "write kind = \"process\", program = \"haproxy\" and is_proxy = true, as `init --haproxy` does";
        let is_haproxy = self != Server && word.eq_ignore_ascii_case("haproxy");
        is_haproxy.then(|| Fault::new(format!("unknown kind {word:?}"), remedy))
    }

    fn kinds(self) -> impl Iterator<Item = &'static KindSpec> {
        KINDS.iter().filter(move |kind| kind.places.contains(&self))
    }
}

impl KindSpec {
    /// Reads all keys except `kind`. `server`: the real server that is checked. `None`: this host is checked.
    pub(crate) fn read(
        &self,
        s: &mut Section<'_>,
        problems: &mut Problems<'_>,
        server: Option<SocketAddr>,
    ) -> Option<Check> {
        let defaults = &self.defaults;
        let name = s.read(problems, key::check::NAME).unwrap_or_else(|| self.word.to_owned());
        let interval = s.read(problems, key::check::INTERVAL).unwrap_or(defaults.interval);
        let timeout =
            s.read(problems, key::check::TIMEOUT).unwrap_or(interval.max(Duration::from_millis(100)));
        let retry_delay =
            if server.is_some() { s.read(problems, key::server_check::RETRY_DELAY) } else { None };
        let weight = count(defaults.weights.clone());
        let counting = Counting {
            rise: s.read(problems, key::check::RISE).unwrap_or(defaults.rise),
            fall: s.read(problems, key::check::FALL).unwrap_or(defaults.fall),
            weight: s.read_with(problems, key::check::WEIGHT, weight).unwrap_or(defaults.weight),
            reverse: s.get(problems, key::check::REVERSE),
            initial: s.get(problems, key::check::INITIAL),
        };
        let kind = (self.reader)(s, problems, server)?;
        Some(Check { name, kind, interval, timeout, retry_delay, counting })
    }
}

fn nginx(s: &mut Section<'_>, problems: &mut Problems<'_>, _: Option<SocketAddr>) -> Option<Kind> {
    let request = s.has(key::check::URL).then(|| request(s, problems, None));
    let command = s.read(problems, key::check::COMMAND);
    let restart = s.read(problems, key::check::RESTART);
    let restart_timeout = s.read(problems, key::check::RESTART_TIMEOUT);
    if restart_timeout.is_some() && restart.is_none() {
        let remedy = "write restart = [\"systemctl\", \"restart\", \"nginx\"], or remove it";
        s.report(problems, key::check::RESTART_TIMEOUT, Fault::new("has no effect without restart", remedy));
    }
    let timeout = restart_timeout.unwrap_or_else(|| key::check::RESTART_TIMEOUT.default_value());
    Some(Kind::Nginx(Box::new(Nginx {
        command,
        pid_file: s.read(problems, key::check::PID_FILE),
        request: match request {
            Some(request) => Some(request?),
            None => None,
        },
        log_dirs: s.read(problems, key::check::LOG_DIRS),
        min_free_bytes: s.get(problems, key::check::MIN_FREE),
        min_free_inodes: s.get(problems, key::check::MIN_FREE_INODES),
        mounts: s.read(problems, key::check::MOUNTS).unwrap_or_default(),
        stub_status: s.read(problems, key::check::STUB_STATUS),
        restart: restart.map(|command| Restart { command, timeout }),
        nonlocal_bind: s.get(problems, key::check::NONLOCAL_BIND),
        certificate_warning: s.read(problems, key::check::CERTIFICATE_WARNING),
        host_sites: s.read(problems, key::check::HOST_SITES).unwrap_or_default(),
    })))
}

fn http(s: &mut Section<'_>, problems: &mut Problems<'_>, server: Option<SocketAddr>) -> Option<Kind> {
    request(s, problems, server).map(Kind::Http)
}

/// Reads the keys of an HTTP request. If there is a real server, `url` is optional, and `{server}` in it stands for its IP address.
fn request(s: &mut Section<'_>, problems: &mut Problems<'_>, server: Option<SocketAddr>) -> Option<Http> {
    let url = match server {
        None => s.require(problems, key::check::URL),
        Some(server) => {
            let host = if server.is_ipv6() { format!("[{}]", server.ip()) } else { server.ip().to_string() };
            let port = if server.port() == 0 { 80 } else { server.port() };
            let url = |text: &str| match text.starts_with('/') {
                true => check_url(&format!("http://{host}:{port}{text}")),
                false => check_url(&text.replace("{server}", &host)),
            };
            s.read_with(problems, key::check::URL, text(url)).or_else(|| url("/").ok())
        }
    };
    let md5 = s.read(problems, key::check::MD5);
    let allow_expired = s.get(problems, key::check::ALLOW_EXPIRED);
    let status = s.get(problems, key::check::STATUS);
    let (host, body) = (s.read(problems, key::check::HOST), s.read(problems, key::check::BODY));
    let ca = s.read(problems, key::check::CA);
    let certificate_warning = s.read(problems, key::check::CERTIFICATE_WARNING);
    let url = url?;
    if ca.is_some() && !url.tls {
        let fault = Fault::new("has no effect without HTTPS", "write url = \"https://…\"");
        s.report(problems, key::check::CA, fault);
    }
    Some(Http { url, host, status, body, md5, allow_expired, ca, certificate_warning })
}

fn tcp(s: &mut Section<'_>, problems: &mut Problems<'_>, server: Option<SocketAddr>) -> Option<Kind> {
    address(s, problems, server).map(Kind::Tcp)
}

/// The key `address`. It is required unless there is a real server with a port.
fn address(
    s: &mut Section<'_>,
    problems: &mut Problems<'_>,
    server: Option<SocketAddr>,
) -> Option<SocketAddr> {
    match server.filter(|server| server.port() != 0) {
        Some(server) => s.read(problems, key::check::ADDRESS).or(Some(server)),
        None => s.require(problems, key::check::ADDRESS),
    }
}

fn udp(s: &mut Section<'_>, problems: &mut Problems<'_>, server: Option<SocketAddr>) -> Option<Kind> {
    let (send, expect) = (s.read(problems, key::check::SEND), s.read(problems, key::check::EXPECT));
    Some(Kind::Udp(Udp { address: address(s, problems, server)?, send: send.unwrap_or_default(), expect }))
}

fn script(s: &mut Section<'_>, problems: &mut Problems<'_>, server: Option<SocketAddr>) -> Option<Kind> {
    let sets_weight = server.is_some() && s.get(problems, key::server_check::SETS_WEIGHT);
    let user = s.get(problems, key::check::USER);
    let command = s.require(problems, key::check::COMMAND);
    let command = command?;
    if !command[0].starts_with('/') {
        let fault = Fault::expected("an absolute path for the program", &command[0]);
        s.report(problems, key::check::COMMAND, fault);
    }
    Some(Kind::Script(Script { command, user, sets_weight }))
}

fn process(s: &mut Section<'_>, problems: &mut Problems<'_>, _: Option<SocketAddr>) -> Option<Kind> {
    let name = s.read(problems, key::check::PROGRAM);
    let command = s.read(problems, key::check::COMMAND);
    let min = s.get(problems, key::check::QUORUM);
    let max = s.read(problems, key::check::QUORUM_MAX).unwrap_or(u32::MAX);
    if min > max {
        let fault = Fault::new(format!("{min} is more than quorum_max"), format!("write at most {max}"));
        s.report(problems, key::check::QUORUM, fault);
    }
    let is_proxy = s.get(problems, key::check::IS_PROXY);
    // Without `is_proxy`, the key is a mistake.
    let nonlocal_bind = s.has(key::check::IS_PROXY) && s.get(problems, key::check::NONLOCAL_BIND) && is_proxy;
    let programs = match (name, command) {
        // The kernel keeps only 15 characters of a process name.
        (Some(name), None) => Programs::Named(name.chars().take(15).collect()),
        (None, Some(command)) => Programs::Called(command),
        _ => {
            let remedy = "write program = \"nginx\" or command = [\"/usr/sbin/nginx\", \"-g\", …]";
            let fault = Fault::new("exactly one of program and command is required", remedy);
            s.report(problems, key::check::PROGRAM, fault);
            return None;
        }
    };
    Some(Kind::Process(Process { programs, quorum: min..=max, is_proxy, nonlocal_bind }))
}

fn file(s: &mut Section<'_>, problems: &mut Problems<'_>, _: Option<SocketAddr>) -> Option<Kind> {
    s.require(problems, key::check::PATH).map(Kind::File)
}

fn interface(s: &mut Section<'_>, problems: &mut Problems<'_>, _: Option<SocketAddr>) -> Option<Kind> {
    s.require(problems, key::check::INTERFACE).map(Kind::Interface)
}

fn gateway(s: &mut Section<'_>, problems: &mut Problems<'_>, _: Option<SocketAddr>) -> Option<Kind> {
    let address = s.require(problems, key::check::IP_ADDRESS);
    let method = s.get(problems, key::check::METHOD);
    let interface = s.read(problems, key::check::INTERFACE);
    Some(Kind::Gateway(Gateway { address: address?, method, interface }))
}

fn ping(s: &mut Section<'_>, problems: &mut Problems<'_>, server: Option<SocketAddr>) -> Option<Kind> {
    let address = s.read(problems, key::check::IP_ADDRESS).or(server.map(|server| server.ip()))?;
    Some(Kind::Gateway(Gateway { address, method: Method::Icmp, interface: None }))
}
