//! Chooses the proxy for a webhook. ureq's own choice ignores the URL's scheme, and knows no networks in `no_proxy`.

use crate::config::hooks::{Proxy, Webhook};
use ipnet::IpNet;
use std::net::IpAddr;

/// `None`: the connection is direct. `environment` returns the value of a variable.
///
/// # Errors
/// If the variable that applies is invalid. The message does not quote it.
pub(super) fn choose(
    webhook: &Webhook,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<Option<ureq::Proxy>, String> {
    let variable = |name: &str| {
        let values = [environment(name), environment(&name.to_ascii_uppercase())];
        values.into_iter().flatten().find(|value| !value.trim().is_empty())
    };
    let name = if webhook.tls { "https_proxy" } else { "http_proxy" };
    let mut proxy = webhook.proxy.clone();
    if proxy == Proxy::FromEnvironment
        && !is_exempt(&webhook.host, &variable("no_proxy").unwrap_or_default())
        && let Some(text) = variable(name)
    {
        proxy = Proxy::parse(text.trim()).ok_or_else(|| {
            format!(
                "{name} in the daemon's environment is invalid; set it to http://[USER:PASSWORD@]HOST:PORT"
            )
        })?;
    }
    let Proxy::Url(url) = proxy else { return Ok(None) };
    ureq::Proxy::new(url.expose()).map(Some).map_err(|error| error.to_string())
}

/// Whether `no_proxy` covers the host. Loopback is always exempt, because a proxy would reach its own.
fn is_exempt(host: &str, no_proxy: &str) -> bool {
    let list = format!("localhost,127.0.0.0/8,::1,{}", no_proxy.to_ascii_lowercase());
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    list.split([',', ' ']).any(|entry| covers(entry, &host))
}

fn covers(entry: &str, host: &str) -> bool {
    if entry == "*" {
        return true;
    }
    if let Ok(ip) = host.parse::<IpAddr>() {
        return entry.trim_matches(['[', ']']).parse() == Ok(ip)
            || entry.parse::<IpNet>().is_ok_and(|net| net.contains(&ip));
    }
    let domain = entry.trim_start_matches('*').trim_matches('.');
    host == domain || host.ends_with(&format!(".{domain}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::hooks::webhook::tests::webhook_with;

    #[test]
    fn proxy_depends_on_key_scheme_and_host() {
        let environment = |name: &str| match name {
            "http_proxy" => Some("plain:3128".into()),
            "https_proxy" => Some(String::new()),
            "HTTPS_PROXY" => Some("http://u:p@secure:3128/".into()),
            "no_proxy" => Some("Corp.test, .lan,10.0.0.0/8,fd00::1".into()),
            _ => None,
        };
        for (url, key, expected) in [
            ("http://a.test", "", Some("plain")),
            ("https://notcorp.test", "", Some("secure")),
            ("https://a.corp.test", "", None),
            ("https://a.lan", "", None),
            ("http://10.1.2.3", "", None),
            ("http://[fd00::1]", "", None),
            ("http://localhost", "", None),
            ("http://a.test", "proxy = 'none'", None),
            ("http://a.lan", "proxy = 'http://own:1'", Some("own")),
        ] {
            let proxy = choose(&webhook_with(url, key), environment).unwrap();
            assert_eq!(proxy.as_ref().map(ureq::Proxy::host), expected, "{url}");
        }
        let error =
            choose(&webhook_with("http://a.test", ""), |_| Some("socks5://u:S3CR@h".into())).unwrap_err();
        assert!(error.starts_with("http_proxy ") && !error.contains("S3CR"), "{error}");
    }
}
