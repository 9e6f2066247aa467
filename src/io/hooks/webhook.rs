//! Sends a message to a webhook by HTTP POST. Any status 2xx is a success.

use crate::config::hooks::Webhook;
use crate::config::secret::Filter;
use crate::io::sys::http;
use bytes::Bytes;
use haclusterd_proto::member::line;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::{Request, Response};
use rustls::pki_types::ServerName;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// Maximum length in bytes of a response that is read to explain a failure.
const MAX_BODY: usize = 4096;
/// Maximum length in bytes of the part of it that is shown.
const MAX_ANSWER: usize = 200;

/// What a request has besides its URL.
pub(super) struct Post {
    pub content_type: &'static str,
    pub headers: Vec<(&'static str, String)>,
    pub body: Vec<u8>,
}

impl Post {
    pub fn json(body: Vec<u8>) -> Post {
        Post { content_type: "application/json", headers: Vec::new(), body }
    }
}

/// Escapes a text for Slack and similar chats, which would make links and mentions of `<…>`.
pub(super) fn for_chat(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Sends `body`. Blocks, for example while a name server looks up the host, so call this in a separate thread.
///
/// # Errors
/// If there is no response before the timeout, or its status is not 2xx.
pub(super) fn post(webhook: &Webhook, body: Post, timeout: Duration) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    let result = runtime.block_on(async { tokio::time::timeout(timeout, send(webhook, body)).await });
    // Does not wait for a name server that has not answered yet.
    runtime.shutdown_background();
    let timed_out = |_| Err(format!("no answer within {}", humantime::format_duration(timeout)));
    // The path may be a secret, and other nodes can read the error.
    let url = format!("{}://{}", if webhook.tls { "https" } else { "http" }, webhook.authority);
    result.unwrap_or_else(timed_out).map_err(|reason| format!("{url}: {reason}"))
}

async fn send(webhook: &Webhook, body: Post) -> Result<(), String> {
    let stream = TcpStream::connect((webhook.host.as_str(), webhook.port)).await;
    let stream = stream.map_err(|error| error.to_string())?;
    if !webhook.tls {
        return exchange(webhook, stream, body).await;
    }
    let name = ServerName::try_from(webhook.host.clone()).map_err(|error| error.to_string())?;
    let stream = tokio_rustls::TlsConnector::from(http::tls()?).connect(name, stream).await;
    exchange(webhook, stream.map_err(|error| format!("TLS: {error}"))?, body).await
}

async fn exchange(
    webhook: &Webhook,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    Post { content_type, headers, body }: Post,
) -> Result<(), String> {
    let request = headers
        .into_iter()
        .fold(Request::post(webhook.path.expose()), |request, (name, value)| request.header(name, value))
        .header("host", &webhook.authority)
        .header("user-agent", concat!("haclusterd/", env!("CARGO_PKG_VERSION")))
        .header("content-type", content_type)
        .header("connection", "close")
        .body(Full::new(Bytes::from(body)))
        .map_err(|error| error.to_string())?;
    let check_status = async |response: Response<Incoming>| {
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let body = Limited::new(response.into_body(), MAX_BODY).collect().await;
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        let mut filter = Filter::default();
        filter.add_path(webhook.path.expose());
        let text = filter.apply(&String::from_utf8_lossy(&body));
        Err(format!(
            "answered {status}: {}",
            line(text.lines().next().unwrap_or_default().trim(), MAX_ANSWER)
        ))
    };
    http::exchange(stream, request, |error| error.to_string(), check_status).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::TcpListener;

    const SECOND: Duration = Duration::from_secs(1);

    fn webhook(port: u16) -> Webhook {
        Webhook {
            tls: false,
            host: "localhost".into(),
            port,
            authority: format!("localhost:{port}"),
            path: "/x?key=secret".into(),
        }
    }

    /// Sends a message to a server that gives this answer. Returns the request and the result.
    fn post_to_server(answer: &'static str) -> (String, Result<(), String>) {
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
        assert!(text.starts_with("POST /x?key=secret HTTP/1.1\r\nhost: localhost:"), "{text}");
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

    #[test]
    fn missing_answer_ends_with_the_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let reason = post(&webhook(port), Post::json(b"{}\n".into()), SECOND / 10).unwrap_err();
        assert!(reason.ends_with("no answer within 100ms"), "{reason}");
    }
}
