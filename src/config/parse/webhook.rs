//! The URL, headers and proxy of a webhook. All can be secrets, so no message quotes them.

use super::values::{MAX_TEXT, is_host, split_scheme, without_brackets};
use crate::config::error::Fault;
use crate::config::hooks::{Headers, Proxy, Webhook};
use crate::config::secret::refuse_hidden;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use std::net::Ipv6Addr;
use toml::de::DeValue;
use ureq::http::{HeaderName, Uri};

const MAX_HEADERS: usize = 16;
/// Maximum length of a header's value in bytes. Signed tokens are long.
const MAX_VALUE: usize = 8192;
/// The HTTP client sets these headers.
const RESERVED: [&str; 4] = ["connection", "content-length", "expect", "transfer-encoding"];
/// The configuration allows these characters in a URL, but HTTP does not.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'"').add(b'<').add(b'>').add(b'`');

/// `http://` or `https://`, with a host name or IP address, and optionally a login.
pub fn url(text: &str) -> Result<Webhook, Fault> {
    refuse_hidden(text)?;
    parse_url(text).ok_or_else(|| {
        Fault::new(
            "expected a URL such as https://HOST[:PORT]/PATH",
            "write at most 1024 ASCII characters, without spaces and #; percent-encode punctuation in a login",
        )
    })
}

fn parse_url(text: &str) -> Option<Webhook> {
    if text.len() > MAX_TEXT || !text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
        return None;
    }
    let (tls, rest) = split_scheme(text)?;
    let mut text = utf8_percent_encode(text, ESCAPED).to_string();
    // Without a port, an IPv6 address needs no brackets.
    if let Some(bare) = rest.split(['/', '?']).next().filter(|host| host.parse::<Ipv6Addr>().is_ok()) {
        text = text.replacen(bare, &format!("[{bare}]"), 1);
    }
    let uri: Uri = text.parse().ok()?;
    let (host, whole) = (uri.host()?, uri.authority()?.as_str());
    let (login, authority) =
        whole.rsplit_once('@').map_or((None, whole), |(login, rest)| (Some(login), rest));
    let default_port = if tls { 443 } else { 80 };
    let port = if authority == host { default_port } else { uri.port_u16()? };
    if port == 0 || !is_host(without_brackets(host)) {
        return None;
    }
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    Some(Webhook {
        tls,
        host: without_brackets(host).into(),
        port,
        authority: authority.into(),
        path: format!("{}{query}", uri.path()).into(),
        login: login.map(Into::into),
        headers: Vec::new(),
        proxy: Proxy::FromEnvironment,
    })
}

pub fn headers(value: &DeValue<'_>) -> Result<Headers, Fault> {
    let fault = |what: String| Fault::new(what, "write headers = { Authorization = \"Bearer TOKEN\" }");
    let Some(table) = value.as_table().filter(|table| table.len() <= MAX_HEADERS) else {
        return Err(fault(format!("expected a table with up to {MAX_HEADERS} headers")));
    };
    let mut headers = Headers::new();
    for (name, value) in table {
        let Ok(name) = name.get_ref().parse::<HeaderName>() else {
            return Err(fault("invalid name of a header".into()));
        };
        if RESERVED.contains(&name.as_str()) || headers.iter().any(|(other, _)| other == name.as_str()) {
            return Err(Fault::new(format!("{name} is already set"), "remove it"));
        }
        match value.get_ref().as_str() {
            Some(text) if text.len() <= MAX_VALUE && text.bytes().all(|byte| matches!(byte, b' '..=b'~')) => {
                headers.push((name.to_string(), text.into()));
            }
            _ => {
                return Err(fault(format!(
                    "expected values of up to {MAX_VALUE} printable ASCII characters"
                )));
            }
        }
    }
    Ok(headers)
}

/// The URL of an HTTP proxy, or `none`. The scheme `http://` is optional.
pub fn proxy(text: &str) -> Result<Proxy, Fault> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(Proxy::None);
    }
    let text = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    if ureq::Proxy::new(&text).is_ok() && parse_url(&text).is_some_and(|url| url.path.expose() == "/") {
        return Ok(Proxy::Url(text.into()));
    }
    Err(Fault::new("expected an HTTP proxy", "write \"http://[USER:PASSWORD@]HOST:PORT\" or \"none\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_split_into_its_parts() {
        for (text, parts) in [
            ("HTTPS://a_b", "a_b 443 a_b /"),
            ("http://u:p%40@h:81?to=a@b", "h 81 h:81 /?to=a@b"),
            ("http://u:1@h/a/../b", "h 80 h /a/../b"),
            ("http://[::1]:81/<a>", "::1 81 [::1]:81 /%3Ca%3E"),
            ("http://fd00::1/", "fd00::1 80 [fd00::1] /"),
        ] {
            let Webhook { host, port, authority, path, .. } = url(text).unwrap();
            assert_eq!(format!("{host} {port} {authority} {}", path.expose()), parts);
        }
        for c in ('!'..='~').filter(|c| *c != '#') {
            assert!(url(&format!("http://h/{c}?{c}")).is_ok(), "{c}");
        }
        for text in ["http://", "http://h:0", "http://h:", "http://h:65536", "http://u:a/b@h", "http://h/#a"]
        {
            assert!(url(text).is_err(), "{text}");
        }
    }
}
