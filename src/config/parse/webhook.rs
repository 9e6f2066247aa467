//! The headers and proxy of a webhook. Both can be secrets, so no message quotes them.

use super::url::to_webhook;
use crate::config::error::Fault;
use crate::config::hooks::{Headers, Proxy};
use toml::de::DeValue;
use ureq::http::HeaderName;

const MAX_HEADERS: usize = 16;
/// Maximum length of a header's value in bytes. Signed tokens are long.
const MAX_VALUE: usize = 8192;
/// The HTTP client sets these headers.
const RESERVED: [&str; 4] = ["connection", "content-length", "expect", "transfer-encoding"];

pub(crate) fn headers(value: &DeValue<'_>) -> Result<Headers, Fault> {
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
pub(crate) fn proxy(text: &str) -> Result<Proxy, Fault> {
    if text.eq_ignore_ascii_case("none") {
        return Ok(Proxy::None);
    }
    let text = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    if ureq::Proxy::new(&text).is_ok() && to_webhook(&text).is_some_and(|url| url.path.expose() == "/") {
        return Ok(Proxy::Url(text.into()));
    }
    Err(Fault::new("expected an HTTP proxy", "write \"http://[USER:PASSWORD@]HOST:PORT\" or \"none\""))
}

impl Proxy {
    /// Returns `None` if the text is not a valid value of the key `proxy`.
    #[must_use]
    pub(crate) fn parse(text: &str) -> Option<Proxy> {
        proxy(text).ok()
    }
}
