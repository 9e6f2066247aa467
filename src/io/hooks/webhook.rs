//! Sends a message to a webhook by HTTP POST. Any status 2xx is a success.

mod tls;

use super::proxy;
use crate::config::hooks::Webhook;
use crate::config::secret::Filter;
use crate::io::sys::trust;
use data_encoding::BASE64;
use haclusterd_proto::member::line;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use ureq::http::{Method, Request, Response};
use ureq::{Agent, AsSendBody, Body, Proxy, ProxyProtocol};

/// Maximum length in bytes of a response that is read to explain a failure.
const MAX_BODY: u64 = 4096;
/// Maximum length in bytes of the part of it that is shown.
const MAX_ANSWER: usize = 200;

/// What a request has besides its URL.
pub(super) struct Post {
    pub content_type: &'static str,
    pub headers: Vec<(&'static str, String)>,
    pub body: Vec<u8>,
}

impl Post {
    pub(crate) fn json(body: Vec<u8>) -> Post {
        Post { content_type: "application/json", headers: Vec::new(), body }
    }
}

/// Escapes a text for Slack and similar chats, which would make links and mentions of `<…>`.
pub(super) fn for_chat(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Sends `body`. Blocks, for example while a name server looks up the host, so call this in a separate thread.
///
/// `timeout` covers the name lookup, the proxy, TLS and the whole reply, so a slow server cannot extend it. The reply's head may have
/// 64 KiB, and a proxy's reply to CONNECT 128 KiB.
///
/// # Errors
/// If there is no response before the timeout, or its status is not 2xx.
pub(super) fn post(webhook: &Webhook, body: Post, timeout: Duration) -> Result<(), String> {
    let client = Client::new(webhook, timeout)?;
    let Post { content_type, mut headers, body } = body;
    headers.push(("content-type", content_type.into()));
    let response = client.send(Method::POST, headers, body.as_slice())?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let mut answer = Vec::new();
    let _ = response.into_body().into_reader().take(MAX_BODY).read_to_end(&mut answer);
    let text = client.filter().apply(&String::from_utf8_lossy(&answer));
    let text = line(text.lines().next().unwrap_or_default().trim(), MAX_ANSWER);
    Err(client.failure(&format!("answered {status}: {text}")))
}

/// Returns the server's time in whole seconds, from the `Date` of any answer to HEAD. `None`: there is none. Blocks.
pub(super) fn server_time(webhook: &Webhook, timeout: Duration) -> Option<SystemTime> {
    let response = Client::new(webhook, timeout).ok()?.send(Method::HEAD, Vec::new(), ()).ok()?;
    httpdate::parse_http_date(response.headers().get("date")?.to_str().ok()?).ok()
}

/// Sends requests to one webhook. Its errors have no secrets, because other nodes can read them.
struct Client<'a> {
    webhook: &'a Webhook,
    proxy: Option<Proxy>,
    /// `None`: neither the server nor the proxy uses TLS.
    tls: Option<Arc<ClientConfig>>,
    timeout: Duration,
}

impl Client<'_> {
    fn new(webhook: &Webhook, timeout: Duration) -> Result<Client<'_>, String> {
        let proxy = proxy::choose(webhook, |name| std::env::var(name).ok())?;
        let has_tls_proxy = proxy.as_ref().is_some_and(|proxy| proxy.protocol() == ProxyProtocol::Https);

        let mut client = Client { webhook, proxy, tls: None, timeout };
        if webhook.tls || has_tls_proxy {
            client.tls = Some(trust::of_host().map_err(|reason| client.failure(&reason))?);
        }
        Ok(client)
    }

    fn send(
        &self,
        method: Method,
        headers: Vec<(&'static str, String)>,
        body: impl AsSendBody,
    ) -> Result<Response<Body>, String> {
        let mut headers: BTreeMap<&str, String> = headers.into_iter().collect();
        headers.insert("connection", "close".into());
        if let Some(login) = self.login() {
            headers.insert("authorization", format!("Basic {}", BASE64.encode(&login)));
        }
        for (name, value) in &self.webhook.headers {
            headers.insert(name, value.expose().into());
        }
        let mut request = Request::builder().method(method).uri(self.server() + self.webhook.path.expose());
        let host = headers.remove("host").unwrap_or_else(|| self.webhook.authority.clone());
        request = request.header("host", host);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let request = request.body(body).map_err(|error| self.failure(&error.to_string()))?;
        self.agent().run(request).map_err(|error| self.failure(&self.describe(&error)))
    }

    fn agent(&self) -> Agent {
        let config = Agent::config_builder()
            .proxy(self.proxy.clone())
            .timeout_global(Some(self.timeout))
            .max_redirects(0)
            .http_status_as_error(false)
            .user_agent(concat!("haclusterd/", env!("CARGO_PKG_VERSION")))
            .build();

        match &self.tls {
            Some(trusted) => tls::agent(config, trusted.clone()),
            None => config.new_agent(),
        }
    }

    /// The decoded `USER:PASSWORD` of the URL.
    fn login(&self) -> Option<Vec<u8>> {
        let login = self.webhook.login.as_ref()?.expose();
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        Some(percent_decode_str(&format!("{user}:{password}")).collect())
    }

    fn server(&self) -> String {
        format!("{}://{}", if self.webhook.tls { "https" } else { "http" }, self.webhook.authority)
    }

    fn failure(&self, reason: &str) -> String {
        let way = if self.proxy.is_some() { " through the proxy" } else { "" };
        format!("{}{way}: {reason}", self.server())
    }

    fn describe(&self, error: &ureq::Error) -> String {
        match error {
            ureq::Error::Timeout(_) => {
                format!("no answer within {}", humantime::format_duration(self.timeout))
            }
            ureq::Error::Rustls(error) => format!("TLS: {error}"),
            ureq::Error::Io(error) if error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>()) => {
                trust::describe(error)
            }
            ureq::Error::Io(error) => error.to_string(),
            other => line(&self.filter().apply(&other.to_string()), MAX_ANSWER),
        }
    }

    /// Hides all secrets of a request.
    fn filter(&self) -> Filter {
        let mut filter = Filter::default();
        filter.add_path(self.webhook.path.expose());
        let mut logins = Vec::from_iter(self.login());
        for (_, value) in &self.webhook.headers {
            filter.add(value.expose());
            if let Some(encoded) = value.expose().strip_prefix("Basic ") {
                logins.extend(BASE64.decode(encoded.as_bytes()).ok());
            }
        }
        if let Some(proxy) = &self.proxy
            && let Some(user) = proxy.username()
        {
            logins.push(format!("{user}:{}", proxy.password().unwrap_or_default()).into());
        }
        for login in logins {
            filter.add(&String::from_utf8_lossy(&login));
            filter.add(&BASE64.encode(&login));
        }
        filter
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::config::Config;
    use crate::config::hooks::Deed;
    use crate::io::sys::test_servers::*;
    use std::io::Write;
    use std::net::TcpListener;

    const SECOND: Duration = Duration::from_secs(1);

    fn webhook(port: u16) -> Webhook {
        webhook_with(&format!("http://localhost:{port}/x?key=secret"), "")
    }

    pub(crate) fn webhook_with(url: &str, keys: &str) -> Webhook {
        let node = "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'";
        let text = format!("{node}\n[[hook]]\nname = 'a'\nwebhook = '{url}'\n{keys}");
        let mut config = Config::parse(&text, "t".as_ref()).unwrap();
        let Deed::Webhook(webhook) = config.hooks.remove(0).deed else { panic!() };
        webhook
    }

    /// Sends a message to a server that gives this answer. Returns the request and the result.
    fn post_to_server(answer: &'static str) -> (String, Result<(), String>) {
        post_to(webhook, answer)
    }

    fn post_to(webhook: fn(u16) -> Webhook, answer: &'static str) -> (String, Result<(), String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut text = Vec::new();
            while !text.ends_with(b"{}\n") {
                let mut chunk = [0; 1024];
                let length = stream.read(&mut chunk).unwrap();
                text.extend(&chunk[..length]);
            }
            stream.write_all(answer.as_bytes()).unwrap();
            String::from_utf8(text).unwrap()
        });
        let result = post(&webhook(port), Post::json(b"{}\n".into()), SECOND * 5);
        (server.join().unwrap(), result)
    }

    #[test]
    fn every_2xx_is_a_success() {
        let (text, result) = post_to_server("HTTP/1.1 204 No Content\r\n\r\n");
        assert_eq!(result, Ok(()));
        assert!(text.starts_with("POST /x?key=secret HTTP/1.1\r\n"), "{text}");
        assert!(text.contains("\r\nhost: localhost:"), "{text}");
        assert!(text.contains("content-type: application/json\r\n"), "{text}");
    }

    #[test]
    fn failure_shows_the_answer_but_not_the_query() {
        let (_, result) = post_to_server("HTTP/1.1 403 Forbidden\r\ncontent-length: 9\r\n\r\nno rights");
        let reason = result.unwrap_err();
        assert!(
            reason.ends_with(": answered 403 Forbidden: no rights") && !reason.contains("/x"),
            "{reason}"
        );
        assert!(!reason.contains("secret"), "{reason}");
    }

    #[test]
    fn answer_that_repeats_the_url_is_filtered() {
        let (_, result) =
            post_to_server("HTTP/1.1 404 Not Found\r\ncontent-length: 16\r\n\r\nno /x?key=secret");
        let reason = result.unwrap_err();
        assert!(reason.ends_with("404 Not Found: no /(hidden)?key=(hidden)"), "{reason}");
    }

    /// Sends a request as a client that trusts only `tls`.
    fn status(url: &str, proxy: Option<String>, tls: &SelfSigned, timeout: Duration) -> Result<u16, String> {
        let webhook = &webhook_with(url, "");
        let proxy = proxy.map(|url| Proxy::new(&url).unwrap());
        let client = Client { webhook, proxy, tls: Some(tls.client()), timeout };
        Ok(client.send(Method::HEAD, Vec::new(), ())?.status().as_u16())
    }

    /// The failures if a server or a proxy gives this reply, with and without TLS.
    fn failures(reply: Reply, timeout: Duration) -> [String; 5] {
        let tls = SelfSigned::new();
        let plain = || format!("http://{}", reply.server());
        let secure = || {
            let tls = tls.clone();
            format!("https://{}", serve(move |stream| reply.send(tls.accept(stream))))
        };

        let ways = [
            (plain(), None),
            (secure(), None),
            (plain(), Some(plain())),
            (secure(), Some(plain())),
            (secure(), Some(secure())),
        ];
        ways.map(|(url, proxy)| status(&url, proxy, &tls, timeout).unwrap_err())
    }

    #[test]
    fn late_answer_ends_with_the_timeout() {
        let mut reasons = LATE_HEADS.map(|reply| failures(reply, SHORT)).concat();
        let url = format!("https://{}", SLOW_HANDSHAKE.server());
        reasons.push(status(&url, None, &SelfSigned::new(), SHORT).unwrap_err());

        for reason in reasons {
            assert!(reason.ends_with("no answer within 200ms"), "{reason}");
        }
    }

    #[test]
    fn endless_head_ends_at_a_size_limit() {
        for reason in LARGE_HEADS.map(|reply| failures(reply, LONG)).concat() {
            assert!(reason.contains("header") || reason.contains("CONNECT proxy failed"), "{reason}");
        }
    }

    /// Which limit comes first depends on how many responses arrive together.
    #[test]
    fn endless_interim_responses_end_at_a_limit() {
        let url = format!("http://{}", ENDLESS_INTERIM.server());
        let reason = status(&url, None, &SelfSigned::new(), SHORT).unwrap_err();
        assert!(reason.contains("header is too big") || reason.ends_with("within 200ms"), "{reason}");
    }

    #[test]
    fn incomplete_body_is_cut() {
        for (reply, timeout) in [(ENDLESS_BODY, LONG), (SLOW_BODY, SHORT)] {
            let webhook = webhook_with(&format!("http://{}", reply.server()), "");
            let started = std::time::Instant::now();
            let reason = post(&webhook, Post::json(Vec::new()), timeout).unwrap_err();
            assert!(reason.len() < 2 * MAX_ANSWER && started.elapsed() < LONG, "{reason}");
        }
    }

    #[test]
    fn server_behind_a_tls_proxy_needs_a_trusted_certificate_of_its_own() {
        const OK: [(&str, &str); 1] = [("\r\n\r\n", "HTTP/1.1 200 OK\r\n\r\n")];
        let trusted = SelfSigned::new();
        let ask = |server: SelfSigned| {
            let proxy = trusted.clone();
            let address = serve(move |stream| {
                let mut tunnel = proxy.accept(stream);
                converse(&mut tunnel, &OK)?;
                converse(server.accept(tunnel), &OK)
            });
            let url = format!("https://{address}");
            status(&url, Some(url.clone()), &trusted, LONG)
        };

        assert_eq!(ask(trusted.clone()), Ok(200));
        let reason = ask(SelfSigned::new()).unwrap_err();
        assert!(reason.contains("TLS: invalid peer certificate: it is self-signed"), "{reason}");
    }

    #[test]
    fn redirect_is_a_failure() {
        let (_, result) = post_to_server("HTTP/1.1 302 Found\r\nlocation: /y\r\ncontent-length: 0\r\n\r\n");
        assert!(result.unwrap_err().contains("answered 302 Found"));
    }

    #[test]
    fn logins_and_headers_are_sent_but_never_shown() {
        let webhook = |port| {
            let keys = format!("headers = {{ X-Key = 'T0KEN' }}\nproxy = 'http://v:q@127.0.0.1:{port}'");
            webhook_with("http://u:%70@localhost:1/x", &keys)
        };
        let (text, result) = post_to(webhook, "HTTP/1.1 401 Unauthorized\r\n\r\np q dTpw djpx T0KEN");
        assert!(text.starts_with("POST http://localhost:1/x "), "{text}");
        for header in ["authorization: Basic dTpw", "proxy-authorization: Basic djpx", "x-key: T0KEN"] {
            assert!(text.lines().any(|line| line == header), "{text}");
        }
        let start = "http://localhost:1 through the proxy: answered 401 Unauthorized:";
        assert_eq!(result, Err(start.to_owned() + &" (hidden)".repeat(5)));
    }
}
