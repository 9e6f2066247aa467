//! Requests a URL at each interval, over a new connection, as a client would.

use super::tls;
use crate::config::{Check, Http};
use crate::engine::health::Outcome;
use crate::io::sys::http::exchange;
use crate::io::sys::{clock, trust};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::{Request, Response};
use md5::{Digest, Md5};
use rustls::ClientConfig;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, Interval, timeout_at};

/// Number of bytes that are read of the response's body. With `md5`, the rest is read too, but not kept. The head must be under
/// 1 MiB, and the check's timeout covers the whole response.
const MAX_BODY: usize = 64 * 1024;

pub(super) struct Checker {
    client: Client,
    timeout: Duration,
    is_refused: Arc<AtomicBool>,
}

impl Checker {
    /// `is_refused` says whether the last connection has failed at once.
    pub(crate) fn new(check: &Check, http: Http, is_refused: Arc<AtomicBool>) -> Checker {
        Checker { client: Client::new(http), timeout: check.timeout, is_refused }
    }
}

impl super::Checker for Checker {
    async fn next(&mut self, schedule: &mut Interval) -> Outcome {
        schedule.tick().await;
        let result = self.client.ask(self.timeout).await;

        // A full proxy does not answer, so a timeout is no refusal.
        let is_refused = result.as_ref().is_err_and(|it| !it.connected && it.kind != FailureKind::TimedOut);
        self.is_refused.store(is_refused, Ordering::Relaxed);

        match result {
            Ok(answer) => answer.outcome,
            // A proxy whose service is gone accepts a connection and closes it.
            Err(failure) if failure.connected && failure.kind != FailureKind::Closed => {
                Outcome::BadPage(failure.text)
            }
            Err(failure) => Outcome::Fail(failure.text),
        }
    }
}

/// Sends the requests of one check.
pub(super) struct Client {
    http: Http,
    /// The error says why TLS cannot be used.
    tls: Result<Arc<ClientConfig>, String>,
}

/// An answer that passes the check.
pub(super) struct Answer {
    /// A pass, or a warning about the certificate.
    pub outcome: Outcome,
    /// The first 64 KiB of the body.
    pub body: Vec<u8>,
}

/// Why a request has failed.
#[derive(Debug)]
pub(super) struct Failure {
    pub kind: FailureKind,
    pub text: String,
    /// The server's host has accepted the connection.
    pub connected: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    /// The server accepted the connection, and closed it before the answer was complete.
    Closed,
    /// There was no complete answer before the timeout.
    TimedOut,
    /// Any other failure, for example a wrong status.
    Other,
}

impl Client {
    pub(crate) fn new(http: Http) -> Client {
        let tls = match http.url.tls {
            true => tls::config(http.ca.as_deref()),
            false => Err("the URL does not use TLS".into()),
        };
        Client { http, tls }
    }

    /// Sends a request and checks the answer. The text of a failure starts with the URL.
    pub(crate) async fn ask(&self, timeout: Duration) -> Result<Answer, Failure> {
        let timed_out = || Failure::new(FailureKind::TimedOut, timeout_reason("answer", timeout));
        let deadline = Instant::now() + timeout;
        let result = match timeout_at(deadline, TcpStream::connect(self.http.url.address)).await {
            Ok(Ok(stream)) => {
                timeout_at(deadline, self.ask_over(stream)).await.unwrap_or_else(|_| Err(timed_out()))
            }
            Ok(Err(error)) => Err(Failure::new(kind_of(&error), connect_error(&error)).before_connecting()),
            Err(_) => Err(timed_out().before_connecting()),
        };
        result.map_err(|failure| Failure { text: format!("{}: {}", self.http.url, failure.text), ..failure })
    }

    /// Sends the request, with TLS if the URL asks for it.
    async fn ask_over(&self, stream: TcpStream) -> Result<Answer, Failure> {
        if !self.http.url.tls {
            return self.exchange(stream, None).await;
        }
        let failure = |text| Failure::new(FailureKind::Other, text);
        let config = self.tls.clone().map_err(failure)?;
        let name = tls::server_name(&self.http).map_err(failure)?;
        let stream = tokio_rustls::TlsConnector::from(config).connect(name, stream).await;
        let stream = stream.map_err(|error| Failure::new(kind_of(&error), trust::describe(&error)))?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first()).cloned();
        let warning = match certificate {
            Some(der) => tls::check_dates(&der, clock::wall(), self.http.certificate_warning),
            None => Err("the server has no certificate".into()),
        };
        let warning = match warning {
            Err(reason) if self.http.allow_expired => Some(reason),
            other => other.map_err(failure)?,
        };
        self.exchange(stream, warning).await
    }

    /// Sends the request and reads the answer. `warning`: about the certificate.
    async fn exchange(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        warning: Option<String>,
    ) -> Result<Answer, Failure> {
        let check_response = async |response: Response<Incoming>| {
            let status = response.status().as_u16();
            // An nginx that stops in the middle of the body has failed too.
            let mut md5 = self.http.md5.map(|_| Md5::new());
            let body = read(response.into_body(), md5.as_mut()).await.map_err(http_failure)?;
            let answer = self.check(status, body, warning)?;
            match md5.map(|md5| <[u8; 16]>::from(md5.finalize())) {
                Some(digest) if Some(digest) != self.http.md5 => {
                    let text = format!("the body has another MD5 digest: {}", HEXLOWER.encode(&digest));
                    Err(Failure::new(FailureKind::Other, text))
                }
                _ => Ok(answer),
            }
        };
        exchange(stream, self.request()?, http_failure, check_response).await
    }

    fn request(&self) -> Result<Request<Empty<Bytes>>, Failure> {
        let url = &self.http.url;
        Request::get(url.path.expose())
            .header("host", self.http.host.as_deref().unwrap_or(&url.host))
            .header("user-agent", concat!("haclusterd/", env!("CARGO_PKG_VERSION")))
            .header("connection", "close")
            .body(Empty::new())
            .map_err(|error| Failure::new(FailureKind::Other, error.to_string()))
    }

    /// Compares an answer with the one that the check expects.
    fn check(&self, status: u16, body: Vec<u8>, warning: Option<String>) -> Result<Answer, Failure> {
        if !self.http.status.contains(status) {
            return Err(Failure::new(FailureKind::Other, format!("answered {status}")));
        }
        if let Some(text) = self.http.body.as_ref().filter(|text| !contains(&body, text.as_bytes())) {
            let text = format!("answered {status}, but the first 64 KiB of the body do not contain {text:?}");
            return Err(Failure::new(FailureKind::Other, text));
        }
        let text = |warning| format!("{}: {warning}", self.http.url);
        Ok(Answer { outcome: warning.map_or(Outcome::Pass, |w| Outcome::Warn(text(w))), body })
    }
}

impl Failure {
    pub(crate) fn new(kind: FailureKind, text: impl Into<String>) -> Failure {
        Failure { kind, text: text.into(), connected: true }
    }

    /// Marks a failure to connect.
    pub(crate) fn before_connecting(self) -> Failure {
        Failure { connected: false, ..self }
    }
}

fn contains(body: &[u8], text: &[u8]) -> bool {
    body.windows(text.len().max(1)).any(|window| window == text)
}

/// Returns the first 64 KiB of a body. `md5` gets all of it.
async fn read(mut body: Incoming, mut md5: Option<&mut Md5>) -> Result<Vec<u8>, hyper::Error> {
    let mut all = Vec::new();
    while let Some(frame) = body.frame().await {
        if let Some(data) = frame?.data_ref() {
            all.extend(&data[..data.len().min(MAX_BODY - all.len())]);
            if let Some(md5) = &mut md5 {
                md5.update(data);
            }
        }
        if all.len() == MAX_BODY && md5.is_none() {
            break;
        }
    }
    Ok(all)
}

fn http_failure(error: hyper::Error) -> Failure {
    let source = std::error::Error::source(&error).and_then(|source| source.downcast_ref::<io::Error>());
    let reset = source.is_some_and(|source| kind_of(source) == FailureKind::Closed);
    match error.is_incomplete_message() || error.is_canceled() || error.is_closed() || reset {
        true => Failure::new(FailureKind::Closed, "closed the connection before the answer was complete"),
        false => Failure::new(FailureKind::Other, format!("invalid answer: {error}")),
    }
}

fn kind_of(error: &io::Error) -> FailureKind {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    match error.kind() {
        BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof => FailureKind::Closed,
        _ => FailureKind::Other,
    }
}

/// Says why a connection could not be made.
pub(super) fn connect_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".into(),
        _ => format!("cannot connect: {error}"),
    }
}

/// Says that there was no `expected` (such as "answer") before the timeout.
pub(super) fn timeout_reason(expected: &str, timeout: Duration) -> String {
    format!("no {expected} within {}", humantime::format_duration(timeout))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Kind};
    use crate::io::sys::test_servers::*;
    use std::net::SocketAddr;

    fn client(scheme: &str, server: SocketAddr, keys: &str) -> Client {
        let node = "[node]\nname = 'n'\nlisten = '127.0.0.1'";
        let text = format!("{node}\n[[check]]\nkind = 'http'\nurl = '{scheme}://{server}/'\n{keys}");
        let mut config = Config::parse(&text, "t".as_ref()).unwrap();
        let Kind::Http(http) = config.checks.remove(0).kind else { panic!() };
        Client::new(http)
    }

    #[tokio::test]
    async fn endless_answer_ends_at_a_size_limit() {
        for reply in LARGE_HEADS {
            let failure = client("http", reply.server(), "").ask(LONG).await.err().unwrap();
            assert!(failure.text.ends_with("too large"), "{reply:?}: {failure:?}");
        }

        let answer = client("http", ENDLESS_BODY.server(), "status = '500'").ask(LONG).await.unwrap();
        assert_eq!(answer.body.len(), MAX_BODY);
    }

    #[tokio::test]
    async fn incomplete_answer_ends_with_the_timeout() {
        let mut clients = vec![
            client("https", SLOW_HANDSHAKE.server(), ""),
            client("http", ENDLESS_BODY.server(), &format!("md5 = '{}'", "0".repeat(32))),
        ];
        for reply in LATE_HEADS.into_iter().chain([SLOW_BODY, ENDLESS_INTERIM]) {
            clients.push(client("http", reply.server(), ""));
        }

        for client in clients {
            let failure = client.ask(SHORT).await.err().unwrap();
            assert_eq!(failure.kind, FailureKind::TimedOut, "{failure:?}");
        }
    }

    #[tokio::test]
    async fn self_signed_certificate_can_be_the_ca() {
        let tls = SelfSigned::new();
        let file = tempfile::NamedTempFile::new().unwrap();
        let encoded = data_encoding::BASE64.encode(&tls.certificate);
        std::fs::write(&file, format!("-----BEGIN CERTIFICATE-----\n{encoded}\n-----END CERTIFICATE-----\n"))
            .unwrap();
        let server =
            serve(move |stream| converse(tls.accept(stream), &[("\r\n\r\n", "HTTP/1.1 204 OK\r\n\r\n")]));

        let client = client("https", server, &format!("ca = '{}'", file.path().display()));
        assert_eq!(client.ask(LONG).await.unwrap().outcome, Outcome::Pass);
    }
}
