//! Requests `/` of each site before and after a reload, to find those that the new files have broken.

use super::super::tls;
use super::conf::{NginxInfo, Site};
use super::handshakes::Certificate;
use super::liveness;
use crate::io::sys::{clock, local};
use futures::StreamExt;
use haclusterd_proto::sites::{self, Tls};
use rustls::pki_types::ServerName;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::path::{Path, PathBuf};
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
/// Maximum number of sites that are asked although their own files stay the same.
const SAMPLE: usize = 50;
const TOO_MANY_REQUESTS: u16 = 429;
/// With this status code, nginx closes the connection without an answer.
const CLOSE: u16 = 444;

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

    /// Whether a rate limit may have refused the request, so that the answer says nothing about the site. The price: a site with
    /// `limit_req` can begin to answer 503 for another reason, and pass.
    fn is_limit_of(self, site: &Site) -> bool {
        match self {
            Answer::Status { code, .. } => code == TOO_MANY_REQUESTS || Some(code) == site.limit_status,
            Answer::None => site.limit_status == Some(CLOSE),
            Answer::TlsError => false,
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

/// The label of each site that is not local, with the end of its certificate's file in seconds since 1970. This can block.
pub(crate) fn sites_of(info: &NginxInfo) -> BTreeMap<String, Option<i64>> {
    let mut ends_by_file = HashMap::new();
    let mut sites = BTreeMap::new();
    for site in info.outline.sites.iter().filter(|site| !site.is_local) {
        let ends = certificate_of(site).and_then(|file| {
            *ends_by_file.entry(file).or_insert_with(|| Certificate::read(file).map(|it| it.ends()))
        });
        let known: &mut Option<i64> = sites.entry(label(site)).or_default();
        *known = known.or(ends);
    }
    sites
}

/// Asks the sites with these labels once. Leaves out those that give no answer, or only that of a rate limit.
pub(crate) async fn status_codes(info: &NginxInfo, labels: &BTreeSet<String>) -> BTreeMap<String, u16> {
    let sites = first_addresses(info, Some(labels));
    let answers = ask_all(sites.clone()).await;

    let mut codes = BTreeMap::new();
    for (site, answer) in sites.iter().zip(answers) {
        if let Answer::Status { code, .. } = answer
            && !answer.is_limit_of(site)
        {
            codes.insert(label(site), code);
        }
    }
    codes
}

fn label(site: &Site) -> String {
    sites::label(&site.name, site.address.port())
}

fn certificate_of(site: &Site) -> Option<&Path> {
    site.tls.as_ref()?.file.as_deref()
}

/// The sites that this host can ask, by their labels. A label can have several addresses.
fn reachable(info: &NginxInfo) -> BTreeMap<String, Vec<&Site>> {
    // A request to a VIP that this host lacks would reach the owner.
    let mut addresses: BTreeSet<_> = info.endpoints.iter().copied().collect();
    addresses.retain(|it| it.ip().is_unspecified() || local::has_address(it.ip()));

    let mut sites: BTreeMap<String, Vec<&Site>> = BTreeMap::new();
    for site in &info.outline.sites {
        if site.server_address.is_some_and(|it| addresses.contains(&it))
            && site.tls.as_ref().is_none_or(|tls| tls.may_connect)
        {
            sites.entry(label(site)).or_default().push(site);
        }
    }
    sites
}

/// One reachable site for each label. `only`: the labels, or `None` for all.
fn first_addresses(info: &NginxInfo, only: Option<&BTreeSet<String>>) -> Vec<Site> {
    let mut sites = reachable(info);
    sites.retain(|label, _| only.is_none_or(|only| only.contains(label)));
    sites.into_values().map(|addresses| addresses[0].clone()).collect()
}

/// Returns the sites whose file or certificate is in `changed`, and an even sample of the others.
fn choose(sites: Vec<Site>, changed: &BTreeSet<PathBuf>) -> Vec<Site> {
    let is_changed = |file: &Path| changed.contains(file);
    let (mut chosen, others): (Vec<Site>, Vec<Site>) = sites
        .into_iter()
        .partition(|site| is_changed(&site.file) || certificate_of(site).is_some_and(is_changed));

    let count = SAMPLE.min(others.len());
    chosen.extend((0..count).map(|step| others[step * others.len() / count].clone()));
    chosen
}

/// What the sites have answered before a change.
pub(crate) struct Visits {
    answers: Vec<(Site, Answer)>,
}

impl Visits {
    /// Asks the sites whose file or certificate is in `changed`, as nginx names it, and a sample of the others. Call it before any file is written.
    /// `only`: the labels that may be asked, or `None` for all.
    pub(crate) async fn before(
        info: &NginxInfo,
        only: Option<&BTreeSet<String>>,
        changed: &BTreeSet<PathBuf>,
    ) -> Visits {
        let mut sites = choose(first_addresses(info, only), changed);
        // A message names the first one.
        sites.sort_by_key(|site| site.name.is_empty());

        let first = ask_all(sites.clone()).await;
        let mut answers: Vec<(Site, Answer)> = sites.into_iter().zip(first).collect();
        answers.retain(|(site, answer)| matches!(answer, Answer::Status { .. }) && !answer.is_limit_of(site));

        // An answer that changes by itself would prove nothing later.
        let second = ask_all(answers.iter().map(|(site, _)| site.clone()).collect()).await;
        let steady = answers.into_iter().zip(second).filter(|((_, first), second)| first == second);
        Visits { answers: steady.map(|(answer, _)| answer).collect() }
    }

    /// Asks the sites again, as the new configuration describes them. Returns how many were compared, and answer as before.
    ///
    /// # Errors
    /// Names a site whose answer has got worse.
    pub(crate) async fn after(self, info: &NginxInfo) -> Result<usize, String> {
        let mut suspects = self.that_remain(info);
        let mut passed = Vec::new();
        let mut repeats = 0;
        while !suspects.is_empty() && repeats <= REPEATS {
            if repeats > 0 {
                sleep(PAUSE).await;
            }
            let answers = ask_all(suspects.iter().map(|it| it.site.clone()).collect()).await;
            for (suspect, answer) in suspects.iter_mut().zip(answers) {
                suspect.on_answer(answer);
            }

            let asked = suspects.len();
            passed.extend(suspects.extract_if(.., |it| it.has_passed()).map(|it| it.site));
            // Behind an application's own limit, only some requests of each round pass. So the count begins again while sites recover.
            let may_recover = suspects.len() < asked && suspects.iter().any(|it| it.now.is_some());
            repeats = if may_recover { 1 } else { repeats + 1 };
        }

        suspects.retain(|it| it.now.is_some());
        if let Some(Suspect { site, before, now: Some(now) }) = suspects.first() {
            let sites = sites::and_more(&label(site), suspects.len());
            return Err(format!("{sites} now answers {now}, before {before}"));
        }

        // Beside names, the port itself is no site for an operator.
        let named: BTreeSet<&str> =
            passed.iter().map(|site| &*site.name).filter(|it| !it.is_empty()).collect();
        Ok(if named.is_empty() { passed.len() } else { named.len() })
    }

    /// The sites that this host can still ask, at the same address if possible.
    fn that_remain(self, info: &NginxInfo) -> Vec<Suspect> {
        let sites = reachable(info);
        let mut suspects = Vec::new();
        for (old, before) in self.answers {
            let Some(addresses) = sites.get(&label(&old)) else { continue };
            let site = addresses.iter().copied().find(|it| it.address == old.address).unwrap_or(addresses[0]);
            // A port is only asked with TLS while it has no names, so its first name changes the question.
            if !site.name.is_empty() || site.tls.is_some() == old.tls.is_some() {
                suspects.push(Suspect { site: site.clone(), before, now: None });
            }
        }
        suspects
    }
}

/// A site that has not yet answered as well as before.
struct Suspect {
    site: Site,
    before: Answer,
    /// Its last answer. `None`: a rate limit has refused all requests since the reload.
    now: Option<Answer>,
}

impl Suspect {
    fn on_answer(&mut self, answer: Answer) {
        if !answer.is_limit_of(&self.site) {
            self.now = Some(answer);
        }
    }

    fn has_passed(&self) -> bool {
        self.now.is_some_and(|now| !now.is_worse_than(self.before))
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
    let address = liveness::reachable(site.server_address?);
    let host = if site.name.is_empty() { "localhost".into() } else { site.name.replace('*', "any") };

    let stream = TcpStream::connect(address).await.ok()?;
    // The request would wait 40 ms for the acknowledgment of the handshake's last packet.
    stream.set_nodelay(true).ok()?;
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

/// Only reads the status line. hyper would refuse a whole answer for a header of several lines, which nginx sends for such an `add_header`.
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
    use super::super::conf;
    use super::*;
    use std::fs;
    use tokio::io::{AsyncBufReadExt, BufReader};
    use tokio::net::TcpListener;

    const VERSION: &str = include_str!("../../../../tests/fixtures/nginx/debian.version");

    /// `files`: the path and the text of each file of the `http` block.
    fn info(files: &[(&str, &str)]) -> NginxInfo {
        let includes = String::from_iter(files.iter().map(|(path, _)| format!("include {path};")));
        let mut dump = format!("# configuration file /n/nginx.conf:\nhttp {{ {includes} }}\n");
        for (path, text) in files {
            dump += &format!("# configuration file {path}:\n{text}\n");
        }
        conf::read(&["nginx".into()], VERSION, &dump).unwrap()
    }

    /// Starts a server that gives each name its status codes in turn, and then repeats the last one. Returns its port.
    async fn serve(codes: &[(&str, &[u16])]) -> u16 {
        let mut codes: HashMap<String, Vec<u16>> =
            codes.iter().map(|(name, codes)| (format!("Host: {name}"), codes.to_vec())).collect();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut code = 200;
                let mut lines = BufReader::new(&mut stream).lines();
                while let Some(line) = lines.next_line().await.unwrap().filter(|line| !line.is_empty()) {
                    if let Some(codes) = codes.get_mut(&line) {
                        code = if codes.len() > 1 { codes.remove(0) } else { codes[0] };
                    }
                }
                stream.write_all(format!("HTTP/1.1 {code}").as_bytes()).await.unwrap();
            }
        });
        port
    }

    /// Compares a steady site, and one with these directives that gives these answers.
    async fn compare(directives: &str, codes: &[u16]) -> Result<usize, String> {
        let port = serve(&[("a", codes)]).await;
        let text = format!(
            "server {{ listen {port}; server_name steady; }} server {{ listen {port}; server_name a; {directives} }}"
        );
        let info = info(&[("/n/a", &text)]);
        let result = Visits::before(&info, None, &BTreeSet::new()).await.after(&info).await;
        result.map_err(|why| why.replace(&format!(":{port}"), ""))
    }

    #[tokio::test]
    async fn rate_limit_fails_nothing_and_hides_no_other_error() {
        const LIMIT: &str = "limit_req zone=a burst=1 nodelay;";
        let cases: [(&str, &[u16], Result<usize, &str>); 8] = [
            ("", &[200], Ok(2)),
            ("", &[200, 503], Ok(1)),
            ("", &[200, 200, 503, 200], Ok(2)),
            ("", &[200, 200, 429], Ok(1)),
            ("", &[200, 200, 503], Err("a now answers 503, before 200")),
            (LIMIT, &[503], Ok(1)),
            (LIMIT, &[200, 200, 503], Ok(1)),
            (LIMIT, &[200, 200, 503, 502, 503], Err("a now answers 502, before 200")),
        ];
        let results =
            futures::future::join_all(cases.map(|(directives, codes, _)| compare(directives, codes))).await;
        for ((directives, codes, expected), result) in cases.into_iter().zip(results) {
            assert_eq!(result, expected.map_err(String::from), "{directives} {codes:?}");
        }
    }

    #[tokio::test]
    async fn removed_site_is_skipped_and_a_new_one_has_a_status_code() {
        let port = serve(&[("gone", &[200, 200, 404]), ("new", &[403]), ("limited", &[429])]).await;
        let with = |names| info(&[("/n/a", &format!("server {{ listen {port}; server_name {names}; }}"))]);
        let new = with("a new limited");
        assert_eq!(Visits::before(&with("a gone"), None, &BTreeSet::new()).await.after(&new).await, Ok(1));

        let labels = BTreeSet::from(["new", "limited", "gone"].map(|name| sites::label(name, port)));
        assert_eq!(status_codes(&new, &labels).await, [(sites::label("new", port), 403)].into());
    }

    #[test]
    fn changed_sites_are_chosen_also_behind_a_link_and_the_others_are_sampled() {
        let many = String::from_iter((0..499).map(|n| format!("server {{ server_name s{n:03}; }}")));
        let info = info(&[
            ("/n/many", &many),
            ("/n/x", "server { server_name x; }"),
            ("/n/tls", "server { listen 80 ssl; server_name y; ssl_certificate y.pem; }"),
        ]);

        let chosen = choose(first_addresses(&info, None), &["/n/x".into(), "/n/y.pem".into()].into());
        let names = Vec::from_iter(chosen.iter().map(|site| site.name.as_str()));
        assert_eq!(names[..5], ["x", "y", "", "s009", "s019"]);
        assert_eq!(names[5..].len(), SAMPLE - 3);
    }

    #[test]
    fn sites_have_the_end_of_their_certificate_and_are_not_local() {
        let mut params = rcgen::CertificateParams::new(vec!["a".into()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem()).unwrap();

        let shared =
            format!("server {{ listen 443 ssl; server_name a; ssl_certificate {}; }}", file.path().display());
        let info = info(&[("/n/local/own", "server { listen 81; server_name own; }"), ("/n/a", &shared)]);
        assert_eq!(sites_of(&info), [("*:443".into(), None), ("a:443".into(), Some(978_307_200))].into());
    }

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
