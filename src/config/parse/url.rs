//! The URLs of checks and webhooks. They can be secrets, so no message quotes them.
//!
//! A request has the host and the path as they were written. A parser for browsers would change their case, port and dot segments.

use super::values::{MAX_TEXT, is_host, without_brackets};
use crate::config::Url;
use crate::config::error::Fault;
use crate::config::hooks::{Proxy, Webhook};
use crate::config::secret::refuse_hidden;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use std::net::{Ipv6Addr, SocketAddr};
use ureq::http::uri::Authority;

/// The configuration allows these characters in a URL, but HTTP does not.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'"').add(b'<').add(b'>').add(b'`');
const CHARACTERS: &str = "at most 1024 ASCII characters, without spaces and #";

struct Parts<'t> {
    tls: bool,
    default_port: u16,
    /// `[LOGIN@]HOST[:PORT]`
    authority: &'t str,
    /// Path and query. At least `/`.
    path: String,
}

/// `None`: the scheme is neither `http` nor `https`, or the text does not consist of [`CHARACTERS`].
fn split(text: &str) -> Option<Parts<'_>> {
    if text.len() > MAX_TEXT || !text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
        return None;
    }

    let (scheme, rest) = text.split_once("://")?;
    let (tls, default_port) = match scheme.to_ascii_lowercase().as_str() {
        "http" => (false, 80),
        "https" => (true, 443),
        _ => return None,
    };
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
    Some(Parts { tls, default_port, authority, path })
}

/// A URL with an IP address or `localhost`. Names are refused: with a name, a hanging resolver would look like a failed nginx.
pub(crate) fn check_url(text: &str) -> Result<Url, Fault> {
    let fault = |remedy: &str| Fault::new("the URL cannot be checked", remedy);
    let Some(Parts { tls, default_port, authority, path }) = split(text) else {
        return Err(fault(&format!(
            "write http://IP[:PORT]/PATH or https://IP[:PORT]/PATH, in {CHARACTERS}"
        )));
    };
    if authority.contains('@') {
        return Err(Fault::new("a login in the URL is not supported", "remove the part up to @"));
    }
    refuse_hidden(text)?;

    let numeric = match authority.to_ascii_lowercase().strip_prefix("localhost") {
        Some(port) => format!("127.0.0.1{port}"),
        None => authority.to_owned(),
    };
    let bare = numeric.trim_start_matches('[').trim_end_matches(']');
    let address = numeric.parse().or_else(|_| bare.parse().map(|ip| SocketAddr::new(ip, default_port)));
    let Ok(address) = address else {
        return Err(fault("write an IP address or localhost as the host; other names are not looked up"));
    };
    Ok(Url { text: text.into(), tls, address, host: authority.to_owned(), path: path.into() })
}

/// A URL with a host name or IP address, and optionally a login.
pub(crate) fn webhook_url(text: &str) -> Result<Webhook, Fault> {
    refuse_hidden(text)?;
    to_webhook(text).ok_or_else(|| {
        let remedy = format!("write {CHARACTERS}; percent-encode punctuation in a login");
        Fault::new("expected a URL such as https://HOST[:PORT]/PATH", remedy)
    })
}

pub(super) fn to_webhook(text: &str) -> Option<Webhook> {
    let Parts { tls, default_port, authority, path } = split(text)?;
    // Without a port, an IPv6 address needs no brackets.
    let whole: Authority = match authority.parse::<Ipv6Addr>() {
        Ok(_) => format!("[{authority}]").parse().ok()?,
        Err(_) => escaped(authority).parse().ok()?,
    };
    let (login, authority) = match whole.as_str().rsplit_once('@') {
        Some((login, rest)) => (Some(login), rest),
        None => (None, whole.as_str()),
    };

    let host = without_brackets(whole.host());
    let port = if authority == whole.host() { default_port } else { whole.port_u16()? };
    if port == 0 || !is_host(host) {
        return None;
    }
    Some(Webhook {
        tls,
        host: host.into(),
        port,
        authority: authority.into(),
        path: escaped(&path).into(),
        login: login.map(Into::into),
        headers: Vec::new(),
        proxy: Proxy::FromEnvironment,
    })
}

fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_of_a_check_needs_an_ip_address_or_localhost() {
        let read = check_url("http://localhost:8080/healthz?x=1").unwrap();
        assert_eq!((read.address.to_string(), read.path.expose()), ("127.0.0.1:8080".into(), "/healthz?x=1"));
        assert_eq!(check_url("http://[::1]").unwrap().address, "[::1]:80".parse().unwrap());
        assert_eq!(check_url("https://127.0.0.1").unwrap().address, "127.0.0.1:443".parse().unwrap());
        for bad in ["ftp://127.0.0.1/", "http://nginx/", "127.0.0.1", "http://", "http://127.0.0.1/a b"] {
            assert!(check_url(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn url_of_a_check_is_not_normalized() {
        for (text, parts) in [
            ("HTTP://LocalHost:80/A/../%7e", "127.0.0.1:80 LocalHost:80 /A/../%7e"),
            ("https://[FD00:0::1]?<a>", "[fd00::1]:443 [FD00:0::1] /?<a>"),
            ("http://fd00::1/", "[fd00::1]:80 fd00::1 /"),
            ("http://[fe80::1%2]:81", "[fe80::1%2]:81 [fe80::1%2]:81 /"),
        ] {
            let url = check_url(text).unwrap();
            assert_eq!(format!("{} {} {}", url.address, url.host, url.path.expose()), parts);
            assert_eq!(url.text.expose(), text);
        }
    }

    #[test]
    fn url_of_a_webhook_is_split_into_its_parts() {
        for (text, parts) in [
            ("HTTPS://a_b", "a_b 443 a_b /"),
            ("http://u:p%40@h:81?to=a@b", "h 81 h:81 /?to=a@b"),
            ("http://u:1@h/a/../b", "h 80 h /a/../b"),
            ("http://[::1]:81/<a>", "::1 81 [::1]:81 /%3Ca%3E"),
            ("http://fd00::1/", "fd00::1 80 [fd00::1] /"),
        ] {
            let Webhook { host, port, authority, path, .. } = webhook_url(text).unwrap();
            assert_eq!(format!("{host} {port} {authority} {}", path.expose()), parts);
        }
        for c in ('!'..='~').filter(|c| *c != '#') {
            assert!(webhook_url(&format!("http://h/{c}?{c}")).is_ok(), "{c}");
        }
        for text in ["http://", "http://h:0", "http://h:", "http://h:65536", "http://u:a/b@h", "http://h/#a"]
        {
            assert!(webhook_url(text).is_err(), "{text}");
        }
    }
}
