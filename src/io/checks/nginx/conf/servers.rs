//! Finds the addresses at which a connection without data is harmless: it reaches no backend, and nginx logs it
//! only at the level `info`.
//!
//! That holds for the `http` block, because nginx creates a request only when the first byte arrives. `stream`
//! and `mail` begin their session at once. And on a port with both TLS and the PROXY protocol, nginx logs the
//! error "broken header". Also lists the sites.

use super::listen::{self, Address, Listen};
use super::stream::Targets;
use super::unique;
use haclusterd_proto::sites::MAX_NAME;
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// nginx's default for `limit_req_status`.
const LIMIT_STATUS: u16 = 503;

/// A name at one address, or the address itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Site {
    /// In lower case. It may have a `*`. Empty for the address itself.
    pub name: String,
    /// Where clients connect. It is as configured, so it can be a wildcard.
    pub address: SocketAddr,
    /// Where its `server` block listens. That differs if `stream` passes the clients on. `None`: on a Unix socket.
    pub server_address: Option<SocketAddr>,
    /// `None`: it has no certificate that matters.
    pub tls: Option<SiteTls>,
    /// The file with its `server` block. If several blocks have this name and address, the first one that is not local counts.
    pub file: Arc<Path>,
    /// That file belongs to the host.
    pub is_local: bool,
    /// The status code with which `limit_req` refuses a request. `None`: no location of the site has such a limit.
    pub limit_status: Option<u16>,
}

impl Site {
    /// A socket of nginx, for which no block is known.
    pub(in crate::io::checks::nginx) fn of_socket(address: SocketAddr) -> Site {
        let file = Path::new("").into();
        Site {
            name: String::new(),
            address,
            server_address: Some(address),
            tls: None,
            file,
            is_local: false,
            limit_status: None,
        }
    }

    pub(in crate::io::checks::nginx) fn is_behind_stream(&self) -> bool {
        self.server_address != Some(self.address)
    }
}

/// Where a site's certificate is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SiteTls {
    /// The number of the `server` block that has the certificate.
    pub block: usize,
    /// A handshake is harmless there.
    pub may_connect: bool,
    /// Its first `ssl_certificate`. `None`: that has a variable.
    pub file: Option<PathBuf>,
}

/// What a block and the blocks in it say about `limit_req`.
#[derive(Debug, Default)]
pub(super) struct RateLimit {
    is_set: bool,
    status: Option<u16>,
}

impl RateLimit {
    pub(super) fn take(&mut self, words: &[&str]) {
        match words {
            ["limit_req", ..] => self.is_set = true,
            ["limit_req_status", code] => self.status = code.parse().ok(),
            _ => {}
        }
    }

    /// See [`Site::limit_status`].
    fn status(&self, outer: &RateLimit) -> Option<u16> {
        (self.is_set || outer.is_set).then(|| self.status.or(outer.status).unwrap_or(LIMIT_STATUS))
    }
}

/// What the servers inherit from the block around them, such as `http`.
#[derive(Debug, Default)]
pub(super) struct Inherited {
    /// The first `ssl_certificate`.
    certificate: Option<String>,
    rate_limit: RateLimit,
}

impl Inherited {
    /// Takes a directive of that block.
    pub(super) fn take(&mut self, words: &[&str]) {
        self.rate_limit.take(words);
        if let ["ssl_certificate", file] = words {
            self.certificate.get_or_insert_with(|| (*file).into());
        }
    }
}

/// A `server` block.
#[derive(Debug)]
pub(super) struct Server {
    file: Arc<Path>,
    /// The file belongs to the host.
    is_local: bool,
    /// The name of the block around it.
    outer: String,
    /// There is a `listen` directive, perhaps for an address that cannot be checked.
    has_listen: bool,
    listens: Vec<Listen>,
    /// The addresses of `listen ... quic`.
    quic: Vec<SocketAddr>,
    /// `ssl on`, from old versions of nginx.
    tls: bool,
    names: Vec<String>,
    certificate: Option<String>,
    /// `ssl_reject_handshake on`
    rejects_handshake: bool,
    /// In `stream`: what may name the next server.
    targets: Vec<String>,
    pub(super) rate_limit: RateLimit,
}

impl Server {
    pub(super) fn new(outer: &str, file: &Path, is_local: bool) -> Server {
        Server {
            file: file.into(),
            is_local,
            outer: outer.into(),
            has_listen: false,
            listens: Vec::new(),
            quic: Vec::new(),
            tls: false,
            names: Vec::new(),
            certificate: None,
            rejects_handshake: false,
            targets: Vec::new(),
            rate_limit: RateLimit::default(),
        }
    }

    /// Takes a directive of the `server` block.
    pub(super) fn take(&mut self, words: &[&str]) {
        self.rate_limit.take(words);
        match words {
            ["listen", words @ ..] => {
                self.has_listen = true;
                self.listens.extend(Listen::read(words));
                self.quic.extend(listen::quic_address(words));
            }
            ["server_name", names @ ..] => {
                let names = names.iter().map(|name| name.trim_start_matches('.').to_ascii_lowercase());
                self.names.extend(names.filter(|name| is_name(name)));
            }
            ["ssl_reject_handshake", "on"] => self.rejects_handshake = true,
            ["ssl_certificate", file] if self.certificate.is_none() => {
                self.certificate = Some((*file).into())
            }
            ["ssl", "on"] => self.tls = true,
            ["proxy_pass" | "pass", target] | ["set", _, target] if self.outer == "stream" => {
                self.targets.push((*target).into())
            }
            _ => {}
        }
    }

    fn is_http(&self) -> bool {
        self.outer == "http"
    }

    /// Its names, and the empty one for the address itself.
    fn site_names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str).chain([""])
    }

    fn listens(&self) -> Vec<Listen> {
        let listens = if self.has_listen { self.listens.clone() } else { vec![Listen::implied()] };
        listens.into_iter().map(|listen| Listen { tls: listen.tls || self.tls, ..listen }).collect()
    }
}

/// Whether a `server_name` is one by which clients could ask for a site on any host.
fn is_name(name: &str) -> bool {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "*.-_".contains(c));
    is_plain && name.len() <= MAX_NAME && !["", "_", "-", "localhost"].contains(&name)
}

/// Returns the harmless addresses as configured, so with wildcards. Those that a loopback address reaches come
/// first.
pub(super) fn endpoints(servers: &[Server]) -> Vec<SocketAddr> {
    // A socket for a wildcard address also serves the other addresses of its port, so whole ports are judged.
    let (mut not_http, mut tls, mut proxy_protocol) = (HashSet::new(), HashSet::new(), HashSet::new());
    let mut addresses = Vec::new();
    for server in servers {
        for listen in server.listens() {
            let Some(address) = listen.address.tcp() else { continue };
            let port = address.port();
            not_http.extend((!server.is_http()).then_some(port));
            tls.extend(listen.tls.then_some(port));
            proxy_protocol.extend(listen.proxy_protocol.then_some(port));
            addresses.push(address);
        }
    }
    let is_harmful =
        |port| not_http.contains(&port) || (tls.contains(&port) && proxy_protocol.contains(&port));
    addresses.retain(|address| !is_harmful(address.port()));
    addresses.sort_by_key(|address| !address.ip().is_unspecified() && !address.ip().is_loopback());
    unique(addresses)
}

/// Returns the addresses of the `http` block as configured, so with wildcards.
pub(super) fn http_sockets(servers: &[Server]) -> Vec<SocketAddr> {
    let of_http = servers.iter().filter(|server| server.is_http());
    unique(of_http.flat_map(Server::listens).filter_map(|listen| listen.address.tcp()))
}

/// Like [`http_sockets`], for HTTP/3.
pub(super) fn quic_sockets(servers: &[Server]) -> Vec<SocketAddr> {
    unique(servers.iter().filter(|server| server.is_http()).flat_map(|server| server.quic.iter().copied()))
}

/// What the servers at one address have in common.
struct Socket {
    /// Their numbers.
    blocks: Vec<usize>,
    /// The number of the default server.
    default: usize,
    /// One `ssl` counts for all of them.
    has_tls: bool,
    has_names: bool,
}

/// Has each name at each address once.
#[derive(Default)]
struct SiteList {
    sites: Vec<Site>,
    indexes: HashMap<(SocketAddr, String), usize>,
}

impl SiteList {
    fn add(&mut self, new: Site) {
        let index = *self.indexes.entry((new.address, new.name.clone())).or_insert(self.sites.len());
        let Some(site) = self.sites.get_mut(index) else { return self.sites.push(new) };

        // The first block with a name gets its clients. But the other hosts have the site if any block is shared.
        if site.is_local && !new.is_local {
            site.file = new.file.clone();
            site.is_local = false;
        }
        // `stream` can pass one name to servers with and without TLS.
        if new.is_behind_stream() && site.tls.is_none() && new.tls.is_some() {
            site.tls = new.tls;
            site.server_address = new.server_address;
        }
    }
}

/// All `server` blocks of a configuration.
pub(super) struct Servers<'a> {
    all: &'a [Server],
    inherited: &'a HashMap<String, Inherited>,
    /// Where relative paths begin.
    dir: &'a Path,
    sockets: HashMap<Address, Socket>,
    harmless: HashSet<SocketAddr>,
}

impl<'a> Servers<'a> {
    pub(super) fn new(
        all: &'a [Server],
        inherited: &'a HashMap<String, Inherited>,
        dir: &'a Path,
    ) -> Servers<'a> {
        let mut sockets = HashMap::new();
        for (block, server) in all.iter().enumerate() {
            for listen in server.listens() {
                let first = Socket { blocks: Vec::new(), default: block, has_tls: false, has_names: false };
                let socket = sockets.entry(listen.address).or_insert(first);
                socket.blocks.push(block);
                socket.has_tls |= listen.tls;
                socket.has_names |= !server.names.is_empty();
                if listen.is_default {
                    socket.default = block;
                }
            }
        }
        Servers { all, inherited, dir, sockets, harmless: endpoints(all).into_iter().collect() }
    }

    /// Returns one site for each name and address.
    pub(super) fn sites(&self, targets: &Targets) -> Vec<Site> {
        let mut list = SiteList::default();
        for (block, server) in self.all.iter().enumerate() {
            for listen in server.listens() {
                let Some(address) = listen.address.public() else { continue };
                for name in server.site_names() {
                    list.add(self.site(address, block, &listen.address, name));
                }
            }
        }

        for front in self.all.iter().filter(|server| !server.targets.is_empty()) {
            for address in front.listens().iter().filter_map(|listen| listen.address.public()) {
                self.add_sites_behind(address, targets, &mut list);
            }
        }
        list.sites
    }

    /// Adds the sites to which a server of `stream` passes the clients of one address. Only their own blocks make them local, because
    /// `stream` is often in `modules-enabled/`.
    fn add_sites_behind(&self, address: SocketAddr, targets: &Targets, list: &mut SiteList) {
        let behind = self.sockets_behind(address, targets);
        let has_names = behind.iter().any(|(_, socket)| socket.has_names);
        for (inner, socket) in behind {
            for &block in &socket.blocks {
                for name in self.all[block].site_names().filter(|name| !(name.is_empty() && has_names)) {
                    list.add(self.site(address, block, inner, name));
                }
            }
        }
    }

    /// The sockets of this nginx to which `stream` passes the handshakes at an address, also in several steps.
    fn sockets_behind(&self, address: SocketAddr, targets: &Targets) -> Vec<(&Address, &Socket)> {
        let mut found = Vec::from_iter(self.sockets.get_key_value(&Address::Tcp(address)));
        let mut seen: HashSet<&Address> = found.iter().map(|(address, _)| *address).collect();
        let mut done = 0;
        while let Some(&(_, socket)) = found.get(done) {
            done += 1;
            if socket.has_tls {
                continue;
            }

            for target in socket.blocks.iter().flat_map(|block| targets.addresses(&self.all[*block].targets))
            {
                let exact = self.sockets.get_key_value(&target);
                let Some(next) =
                    exact.or_else(|| self.sockets.get_key_value(&target.wildcard_for_loopback()?))
                else {
                    continue;
                };
                if seen.insert(next.0) {
                    found.push(next);
                }
            }
        }
        found.into_iter().skip(1).collect()
    }

    /// The site that clients get at `address`, from a block that listens on `inner`.
    fn site(&self, address: SocketAddr, block: usize, inner: &Address, name: &str) -> Site {
        let server = &self.all[block];
        Site {
            name: name.to_owned(),
            address,
            server_address: inner.tcp(),
            tls: self.tls(block, inner, name),
            file: server.file.clone(),
            is_local: server.is_local,
            limit_status: self.limit_status(server),
        }
    }

    fn limit_status(&self, server: &Server) -> Option<u16> {
        let outer = self.inherited.get(&server.outer).map(|outer| &outer.rate_limit);
        server.rate_limit.status(outer.unwrap_or(&RateLimit::default()))
    }

    /// The certificate that a client gets if it asks for this name of a block.
    fn tls(&self, block: usize, address: &Address, name: &str) -> Option<SiteTls> {
        let socket = self.sockets.get(address)?;
        // Beside blocks with names, one without usually turns clients away, and has a dummy certificate.
        if !socket.has_tls || (name.is_empty() && socket.has_names) {
            return None;
        }
        let block = if name.is_empty() { socket.default } else { block };
        if self.all[block].rejects_handshake {
            return None;
        }

        // A handshake begins with the default server's certificate, and keeps it unless the name's block has one.
        let (block, certificate) =
            [block, socket.default].into_iter().find_map(|block| Some((block, self.certificate(block)?)))?;
        let is_file = !certificate.contains('$') && !certificate.starts_with("data:");
        // A variable is usually the name, and there is no certificate for a made-up one.
        let has_certificate = is_file || !(name.is_empty() || name.contains('*'));
        Some(SiteTls {
            block,
            may_connect: has_certificate && address.tcp().is_some_and(|it| self.harmless.contains(&it)),
            file: is_file.then(|| self.dir.join(certificate)),
        })
    }

    /// The first `ssl_certificate` of a server, or else of the block around it.
    fn certificate(&self, block: usize) -> Option<&str> {
        let server = &self.all[block];
        server.certificate.as_deref().or_else(|| self.inherited.get(&server.outer)?.certificate.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each server is the name of its block, a colon, and its directives.
    fn found(servers: &[&str]) -> Vec<String> {
        let server = |text: &&str| {
            let (block, directives) = text.split_once(": ").unwrap();
            let mut server = Server::new(block, Path::new("/n"), false);
            for directive in directives.split(';') {
                server.take(&directive.split_whitespace().collect::<Vec<_>>());
            }
            server
        };
        let servers: Vec<Server> = servers.iter().map(server).collect();
        endpoints(&servers).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn addresses_that_loopback_reaches_come_first() {
        let endpoints = found(&[
            "http: listen 192.0.2.1:80; listen 443 ssl; listen 81 proxy_protocol",
            "http: listen [::1]:82 http2; listen 443 ssl; return 444",
            "http: server_name a",
        ]);
        assert_eq!(endpoints, ["0.0.0.0:443", "0.0.0.0:81", "[::1]:82", "0.0.0.0:80", "192.0.2.1:80"]);
    }

    #[test]
    fn ports_where_a_connection_does_harm_are_left_out() {
        for servers in [
            &["http: listen unix:/x; listen 443 quic"][..],
            &["stream: listen 443", "mail: listen 25"],
            &["http: listen 443 ssl proxy_protocol"],
            &["http: listen 443 proxy_protocol; ssl on"],
            &["http: listen 443 ssl", "http: listen 443 proxy_protocol"],
            &["http: listen 127.0.0.1:443", "stream: listen 192.0.2.1:443"],
        ] {
            assert_eq!(found(servers), [""; 0], "{servers:?}");
        }
        assert_eq!(found(&["http: listen 443 ssl", "stream: listen 443 udp"]), ["0.0.0.0:443"]);
    }
}
