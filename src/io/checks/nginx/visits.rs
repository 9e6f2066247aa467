//! Requests `/` of each site before and after a reload, to find those that the new files have broken.

use super::super::tls;
use super::conf::{NginxInfo, Site};
use super::handshakes::Certificate;
use super::liveness;
use super::survey::RELOAD_TIME;
use crate::io::sys::{clock, local};
use futures::StreamExt;
use haclusterd_proto::sites::{self, Tls};
use rustls::pki_types::ServerName;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_CONCURRENT: usize = 16;
/// A worse answer counts if it repeats this often, with this pause.
const REPEATS: usize = 3;
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// `is_trusted`: the certificate covers the name and has not expired, or there is no TLS.
    Status {
        code: u16,
        is_trusted: bool,
    },
    TlsError,
    None,
}

impl Answer {
    fn is_worse_than(self, before: Answer) -> bool {
        let Answer::Status { code: old, is_trusted: was_trusted } = before else { return false };
        match self {
            Answer::Status { code, is_trusted } => {
                (was_trusted && !is_trusted) || (old < 500 && code >= 400 && code != old)
            }
            Answer::TlsError | Answer::None => old < 500,
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Answer::Status { code, is_trusted: true } => code.fmt(f),
            Answer::Status { code, is_trusted: false } => {
                write!(f, "{code} with a wrong or expired certificate")
            }
            Answer::TlsError => f.write_str("with a TLS error"),
            Answer::None => write!(f, "nothing within {} s", TIMEOUT.as_secs()),
        }
    }
}

/// The sites of a configuration that have a name, as operators see them, and the ports of the others.
pub(crate) fn labels(info: &NginxInfo) -> BTreeSet<String> {
    info.outline.sites.iter().map(label).collect()
}

fn label(site: &Site) -> String {
    sites::label(&site.name, site.address.port())
}

/// What the sites have answered before a reload.
pub(crate) struct Visits {
    answers: Vec<(Site, Answer)>,
}

impl Visits {
    /// Asks the sites of the new files that this host can reach. `only`: their [`labels`]. `None`: all.
    pub(crate) async fn before_reload(info: &NginxInfo, only: Option<&BTreeSet<String>>) -> Visits {
        // A request to a VIP that this host lacks would reach the owner.
        let mut addresses: BTreeSet<_> = info.endpoints.iter().copied().collect();
        addresses.retain(|it| it.ip().is_unspecified() || local::has_address(it.ip()));

        let mut sites = BTreeMap::new();
        for site in info.outline.sites.iter().filter(|site| addresses.contains(&site.address)) {
            if only.is_none_or(|only| only.contains(&label(site))) {
                sites.entry(label(site)).or_insert(site.clone());
            }
        }

        // A message names the first one.
        let mut sites: Vec<Site> = sites.into_values().collect();
        sites.sort_by_key(|site| site.name.is_empty());
        let answers = ask_all(sites.clone()).await;
        Visits {
            answers: sites
                .into_iter()
                .zip(answers)
                .filter(|(_, it)| matches!(it, Answer::Status { .. }))
                .collect(),
        }
    }

    /// Returns the number of sites that answer as before.
    ///
    /// # Errors
    /// Names a site whose answer has got worse.
    pub(crate) async fn after_reload(self) -> Result<usize, String> {
        // Beside names, the port itself is no site for an operator.
        let named: BTreeSet<&str> =
            self.answers.iter().map(|(site, _)| &*site.name).filter(|it| !it.is_empty()).collect();
        let count = if named.is_empty() { self.answers.len() } else { named.len() };

        let mut suspects: Vec<(Site, Answer, Answer)> =
            self.answers.into_iter().map(|(site, it)| (site, it, it)).collect();
        let (mut repeats, mut pause) = (0, RELOAD_TIME);
        while let Some((site, before, now)) = suspects.first() {
            if repeats > REPEATS {
                return Err(format!(
                    "{} now answers {now}, before {before}",
                    sites::and_more(&label(site), suspects.len())
                ));
            }

            sleep(std::mem::replace(&mut pause, PAUSE)).await;
            let answers = ask_all(suspects.iter().map(|(site, ..)| site.clone()).collect()).await;
            let asked = suspects.len();
            suspects = suspects
                .into_iter()
                .zip(answers)
                .map(|((site, before, _), now)| (site, before, now))
                .collect();
            suspects.retain(|(_, before, now)| now.is_worse_than(*before));
            // With `limit_req`, only some requests of each round pass. So the count begins again while sites recover.
            repeats = if suspects.len() < asked { 1 } else { repeats + 1 };
        }
        Ok(count)
    }
}

async fn ask_all(sites: Vec<Site>) -> Vec<Answer> {
    let connector = tls::config(None).ok().map(TlsConnector::from);
    let asks = sites.into_iter().map(|site| {
        let connector = connector.clone();
        async move { timeout(TIMEOUT, ask(&site, connector)).await.ok().flatten().unwrap_or(Answer::None) }
    });
    futures::stream::iter(asks).buffered(MAX_CONCURRENT).collect().await
}

async fn ask(site: &Site, connector: Option<TlsConnector>) -> Option<Answer> {
    let address = liveness::reachable(site.address);
    let host = if site.name.is_empty() { "localhost".into() } else { site.name.replace('*', "any") };
    if site.tls.as_ref().is_some_and(|tls| !tls.may_connect) {
        return None;
    }

    let stream = TcpStream::connect(address).await.ok()?;
    if site.tls.is_none() {
        return Some(Answer::Status { code: status(stream, &host).await?, is_trusted: true });
    }

    let Ok(stream) = connector?.connect(ServerName::try_from(host.clone()).ok()?, stream).await else {
        return Some(Answer::TlsError);
    };
    let certificate = Certificate::parse(stream.get_ref().1.peer_certificates()?.first()?)?;
    let is_trusted = matches!(certificate.for_name(&site.name), Tls::Certificate { ends, has_name: true, .. } if ends > clock::wall());
    Some(Answer::Status { code: status(stream, &host).await?, is_trusted })
}

async fn status(mut stream: impl AsyncRead + AsyncWrite + Unpin, host: &str) -> Option<u16> {
    let request =
        format!("GET / HTTP/1.1\r\nHost: {host}\r\nUser-Agent: haclusterd\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    stream.flush().await.ok()?;

    let mut start = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut start).await.ok()?;
    str::from_utf8(&start).ok()?.strip_prefix("HTTP/1.1 ")?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_error_of_a_working_site_is_worse() {
        let status = |code| Answer::Status { code, is_trusted: true };
        let untrusted = Answer::Status { code: 200, is_trusted: false };
        for (before, now, is_worse) in [
            (status(200), status(301), false),
            (status(200), status(404), true),
            (status(401), status(401), false),
            (status(401), status(502), true),
            (status(502), status(504), false),
            (status(200), Answer::None, true),
            (status(200), Answer::TlsError, true),
            (status(200), untrusted, true),
            (untrusted, untrusted, false),
        ] {
            assert_eq!(now.is_worse_than(before), is_worse, "{before} {now}");
        }
    }
}
