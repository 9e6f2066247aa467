//! The HTTP server of `[web]`: metrics, health, and a status page. It only answers GET, and changes nothing.
//!
//! Connections, viewers of the status page and the time of a request are limited, so that clients cannot lock out others.

pub(crate) mod metrics;
mod page;

use super::events::Events;
use super::history::History;
use crate::config::Web;
use crate::engine::SiteOverview;
use crate::io::sys::connection_limit::{ConnectionLimit, Limits, Slot, source_of};
use bytes::Bytes;
use futures::future::BoxFuture;
use haclusterd_proto::control::{Snapshot, VipState};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use socket2::SockRef;
use std::convert::Infallible;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// Connections at the same time: Prometheus, health probes and a few browsers. Some are reserved for this host, so that its
/// health probes are always answered.
const CONNECTION_LIMITS: Limits = Limits { total: 64, reserved: 16, per_source: 16 };
/// Viewers of the status page. Each costs a snapshot per second.
const VIEWER_LIMITS: Limits = Limits { total: 8, reserved: 2, per_source: 4 };
/// Maximum time for a client to send the head of its request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after which a connection is closed if the client does not acknowledge the data sent to it.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two attempts to listen or accept.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const TEXT: &str = "text/plain; charset=utf-8";

/// Returns a state of the cluster, or `None` if the core thread does not answer.
pub(crate) type Ask<T = Snapshot> = Arc<dyn Fn() -> BoxFuture<'static, Option<T>> + Send + Sync>;
type Body = UnsyncBoxBody<Bytes, Infallible>;

/// The data for answers to requests.
#[derive(Clone)]
pub(crate) struct View {
    pub ask: Ask,
    pub sites: Ask<Arc<SiteOverview>>,
    pub events: Arc<Events>,
    pub owners: Arc<History>,
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View").finish_non_exhaustive()
    }
}

/// The server, if `[web]` is configured. Dropping it stops the server.
#[derive(Debug, Default)]
pub(crate) struct Running {
    web: Option<Web>,
    task: JoinSet<()>,
}

impl Running {
    /// Starts, restarts or stops the server if `web` has changed.
    pub(crate) fn update(&mut self, web: Option<&Web>, view: &View) {
        if self.web.as_ref() != web {
            *self = Running { web: web.cloned(), task: JoinSet::new() };
            if let Some(web) = web {
                self.task.spawn(serve(web.clone(), view.clone()));
            }
        }
    }
}

/// Runs the server. If the port is in use, tries again until it is free: the daemon works without this server.
async fn serve(web: Web, view: View) {
    let mut has_warned = false;
    let listener = loop {
        match TcpListener::bind(web.listen).await {
            Ok(listener) => break listener,
            Err(error) if !has_warned => {
                has_warned = true;
                tracing::warn!(
                    "cannot listen on web.listen {}: {error}; trying again every second",
                    web.listen
                );
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    let site = Arc::new(Site { web, view, viewers: ConnectionLimit::new(VIEWER_LIMITS) });
    let connections = ConnectionLimit::new(CONNECTION_LIMITS);
    loop {
        // Lets other tasks read requests that have arrived, before a new connection can take their slots.
        tokio::task::yield_now().await;
        let Ok((stream, peer)) = listener.accept().await else {
            tokio::time::sleep(RETRY_INTERVAL).await;
            continue;
        };
        let client = Client {
            source: source_of(peer.ip()),
            is_local: peer.ip().is_loopback() || stream.local_addr().is_ok_and(|own| own.ip() == peer.ip()),
        };
        if let Some(slot) = connections.admit(client.source, client.is_local) {
            tokio::spawn(serve_connection(stream, client, site.clone(), slot));
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Client {
    source: IpAddr,
    /// The client runs on this host. It can be a health probe, or a proxy with many users.
    is_local: bool,
}

/// Answers one request, and closes the connection. Until then, a new connection can take its slot, so that slow clients cannot
/// lock out others.
async fn serve_connection(stream: TcpStream, client: Client, site: Arc<Site>, slot: Slot<IpAddr>) {
    let _ = SockRef::from(&stream).set_tcp_user_timeout(Some(UNREAD_TIMEOUT));
    let answer = hyper::service::service_fn(|request| {
        let (site, slot) = (&site, &slot);
        async move {
            let response = site.answer(&request, client).await;
            // A connection for live updates keeps its slot for as long as it is open. `VIEWER_LIMITS` limits their number.
            slot.set_busy(
                response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == page::EVENT_STREAM),
            );
            Ok::<_, Infallible>(response)
        }
    });
    let mut server = hyper::server::conn::http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).keep_alive(false);
    tokio::select! {
        _ = server.serve_connection(TokioIo::new(stream), answer) => {}
        () = slot.displaced() => {}
    }
}

struct Site {
    web: Web,
    view: View,
    viewers: Arc<ConnectionLimit<IpAddr>>,
}

impl Site {
    async fn answer<B>(&self, request: &Request<B>, client: Client) -> Response<Body> {
        if request.method() != Method::GET {
            return plain(StatusCode::METHOD_NOT_ALLOWED, "only GET is supported\n");
        }
        if !self.is_open_to_any_name(request.uri().path()) && !self.is_allowed_host(request) {
            return plain(
                StatusCode::FORBIDDEN,
                "unknown host name: add it to web.hosts in haclusterd.toml, or use an IP address\n",
            );
        }
        match (request.uri().path(), self.web.page) {
            ("/metrics", _) => self.metrics().await,
            ("/healthz", _) => self.health().await,
            ("/", true) => page::page(),
            ("/live", true) => page::live(&self.view, self.viewers.admit(client.source, client.is_local)),
            _ => plain(
                StatusCode::NOT_FOUND,
                "not found; there are /metrics, /healthz and, with web.page = true, /\n",
            ),
        }
    }

    /// Whether this is a path for monitoring, on a server that other hosts can reach and that lists no names. Monitoring
    /// often knows hosts by their DNS names.
    fn is_open_to_any_name(&self, path: &str) -> bool {
        matches!(path, "/metrics" | "/healthz")
            && self.web.hosts.is_empty()
            && !self.web.listen.ip().is_loopback()
    }

    /// Whether the request's `Host` is an IP address, a name without a dot, or listed in `web.hosts`. This prevents DNS rebinding:
    /// otherwise, a malicious website could give this host's address to its own name, and then read this server's data
    /// through a visitor's browser.
    fn is_allowed_host<B>(&self, request: &Request<B>) -> bool {
        let Some(host) = request.headers().get(HOST).and_then(|host| host.to_str().ok()) else { return true };
        let name = host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
        let name = name.map_or(host, |(name, _)| name).trim_matches(['[', ']']);
        let is_listed = || self.web.hosts.iter().any(|host| host.eq_ignore_ascii_case(name));
        name.parse::<IpAddr>().is_ok() || !name.contains('.') || is_listed()
    }

    async fn metrics(&self) -> Response<Body> {
        match (self.view.ask)().await {
            Some(snapshot) => answer(StatusCode::OK, metrics::CONTENT_TYPE, metrics::text(&snapshot)),
            None => core_silent(),
        }
    }

    /// Status 200 while the daemon works, so that a supervisor can restart it otherwise.
    async fn health(&self) -> Response<Body> {
        let Some(snapshot) = (self.view.ask)().await else { return core_silent() };
        let are_active = snapshot.vips.iter().all(|vip| vip.state == VipState::Active);
        plain(
            StatusCode::OK,
            if are_active { "ok\n" } else { "ok, but a VIP is not active: see haclusterd status\n" },
        )
    }
}

fn core_silent() -> Response<Body> {
    plain(
        StatusCode::SERVICE_UNAVAILABLE,
        "the core thread does not answer: the daemon is stopping or overloaded\n",
    )
}

fn plain(status: StatusCode, text: &'static str) -> Response<Body> {
    answer(status, TEXT, text)
}

fn answer(status: StatusCode, kind: &'static str, text: impl Into<Bytes>) -> Response<Body> {
    respond(status, kind, Full::new(text.into()).boxed_unsync())
}

fn respond(status: StatusCode, kind: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    headers.insert("content-security-policy", HeaderValue::from_static(page::CONTENT_SECURITY_POLICY));
    response
}

#[cfg(test)]
mod tests;
