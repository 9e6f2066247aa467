//! Keeps secrets out of messages. Other nodes, the status page and alerts show what a node reports.
//!
//! If a server or program repeats a secret, the secret is replaced by `(hidden)`.

use super::error::Fault;
use std::fmt;
use std::net::IpAddr;

/// Shown in place of a secret.
pub(crate) const HIDDEN: &str = "(hidden)";
/// A shorter part of a secret is only hidden as a whole word, because many harmless words contain it.
const MIN_PART: usize = 4;
/// A word is hidden if it shares this number of consecutive bytes with a secret. Servers shorten what they quote.
const MIN_EXCERPT: usize = 8;
/// Ends of the names of options, variables and headers whose values are secrets.
const SECRET_NAMES: [&str; 6] = ["password", "pass", "token", "secret", "key", "bearer"];

/// A text that cannot be printed: it has neither `Display` nor `Serialize`, and `Debug` hides it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// The text, for its receiver or for this node's file.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl<T: Into<String>> From<T> for Secret {
    fn from(text: T) -> Secret {
        Secret(text.into())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

/// The URL with its query hidden.
pub(super) fn without_query(url: &str) -> String {
    url.split_once('?').map_or_else(|| url.to_owned(), |(page, _)| format!("{page}?{HIDDEN}"))
}

/// The URL with all hidden but its scheme, host and port.
pub(super) fn only_server(url: &str) -> String {
    let public = without_login(url);
    let server: Vec<&str> = public.split(['/', '?']).take(3).collect();
    format!("{}/{HIDDEN}", server.join("/"))
}

/// Refuses a URL that a command has printed without its secret. Otherwise, applying that output would destroy the URL.
pub(super) fn refuse_hidden(url: &str) -> Result<(), Fault> {
    if url.ends_with(HIDDEN) {
        let remedy = "write the whole URL; `haclusterd settings show` only prints it for root";
        return Err(Fault::new("a part of the URL was hidden", remedy));
    }
    Ok(())
}

/// The URL without `USER:PASSWORD@`.
pub(super) fn without_login(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let authority = rest.split(['/', '?']).next().unwrap_or(rest);
    format!("{scheme}://{}", &rest[authority.rfind('@').map_or(0, |at| at + 1)..])
}

/// Whether the text has a URL, or a login such as `user:password@host`.
pub(super) fn has_url_or_login(text: &str) -> bool {
    text.contains("://") || text.rsplit_once('@').is_some_and(|(login, _)| login.contains(':'))
}

/// The program of a command line, for a message. Any argument may be a secret.
#[must_use]
pub(crate) fn shown_command(words: &[String]) -> &str {
    words.first().map_or("", String::as_str)
}

/// A program's output without the arguments that it repeats. Paths, URLs, addresses, ports and the names of options stay,
/// because they explain a failure. Arguments that are shorter than `MIN_PART` stay too.
#[must_use]
pub(crate) fn without_arguments(output: &str, words: &[String]) -> String {
    let mut hidden = Vec::new();
    for word in words.iter().skip(1) {
        let value = match word.strip_prefix("--") {
            Some(option) => option.split_once('=').map_or("", |(_, value)| value),
            // The value may follow the letter at once, as in `-pSECRET`.
            None => word.strip_prefix('-').map_or(word.as_str(), |option| option.get(1..).unwrap_or(option)),
        };
        let is_place = value.starts_with('/')
            || value.contains("://")
            || value.parse::<IpAddr>().is_ok()
            || value.parse::<u16>().is_ok();
        if value.len() >= MIN_PART && !is_place {
            hidden.push(value);
        }
    }

    hidden.sort_by_key(|value| std::cmp::Reverse(value.len()));
    hidden.iter().fold(output.to_owned(), |text, value| text.replace(value, HIDDEN))
}

/// Hides secrets in the answer of a server or program that got them. It compares words, because an answer may quote
/// only a part of a secret, or escape its punctuation.
#[derive(Debug, Default)]
pub(crate) struct Filter {
    /// The runs of letters and digits in the secrets, in lower case.
    parts: Vec<Secret>,
}

impl Filter {
    /// For the URLs in a command line, and the values of options such as `--token`.
    #[must_use]
    pub(crate) fn of_command(words: &[String]) -> Filter {
        let mut filter = Filter::default();
        let mut previous = "";
        for word in words.iter().flat_map(|word| word.split_whitespace()) {
            if let Some((_, url)) = word.split_once("://") {
                // A password may have a slash, and a query may have an `@`.
                let before_query = url.split('?').next().unwrap_or(url);
                filter.add(before_query.rsplit_once('@').map_or("", |(login, _)| login));
                filter.add_path(url.find(['/', '?']).map_or("", |at| &url[at..]));
            } else if names_secret(previous) || matches!(previous, "-u" | "--user") && word.contains(':') {
                filter.add(word);
            } else if let Some((name, value)) = word.split_once('=')
                && names_secret(name)
            {
                filter.add(value);
            }
            previous = word;
        }
        filter
    }

    pub(crate) fn add(&mut self, secret: &str) {
        let parts = secret.split(is_separator).filter(|part| !part.is_empty());
        self.parts.extend(parts.map(|part| Secret(part.to_lowercase())));
    }

    /// Adds the path and the query of a URL, as written and decoded. The names in the query are not secret.
    pub(crate) fn add_path(&mut self, path: &str) {
        let (page, query) = path.split_once('?').unwrap_or((path, ""));
        let values = query.split('&').map(|pair| {
            // A token in Base64 can end with `=`.
            pair.trim_end_matches('=').split_once('=').map_or(pair, |(_, value)| value)
        });
        for text in values.chain([page]) {
            self.add(text);
            for (left, right) in form_urlencoded::parse(text.as_bytes()) {
                self.add(&left);
                self.add(&right);
            }
        }
    }

    /// The text with [`HIDDEN`] in place of each word that reveals a part of a secret.
    #[must_use]
    pub(crate) fn apply(&self, text: &str) -> String {
        let mut shown = String::new();
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            shown += if self.hides(&word.to_lowercase()) { HIDDEN } else { word };
            shown += &piece[word.len()..];
        }
        shown
    }

    fn hides(&self, word: &str) -> bool {
        self.parts.iter().any(|Secret(part)| {
            if part.len() < MIN_PART {
                return word == part;
            }
            let length = part.len().min(MIN_EXCERPT);
            let mut excerpts = word.as_bytes().windows(length);
            excerpts.any(|excerpt| part.as_bytes().windows(length).any(|own| own == excerpt))
        })
    }
}

fn is_separator(c: char) -> bool {
    !c.is_alphanumeric()
}

fn names_secret(word: &str) -> bool {
    let name = word.trim_end_matches(':').to_ascii_lowercase();
    !name.contains(['/', '=']) && SECRET_NAMES.iter().any(|end| name.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::settle;
    use crate::config::settings::show::Sources;
    use crate::config::{Config, ConfigError};

    const NODE: &str = "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n";

    fn parse(tables: &str) -> Result<Config, ConfigError> {
        Config::parse(&format!("{NODE}{tables}"), "t.toml".as_ref())
    }

    #[test]
    fn answer_is_filtered_however_it_quotes_the_url() {
        let mut filter = Filter::default();
        filter.add_path("/x/Abcdefgh1234?token=k%33y5&QmFzZQ==");
        for (answer, shown) in [
            ("invalid token: expired", "invalid token: expired"),
            ("no id=ABCDEFGH1234.", "no id=(hidden)."),
            (r"\/x\/Abcdefgh1234", r"\/(hidden)\/(hidden)"),
            ("%2FAbcdefgh1234", "%(hidden)"),
            ("Abcdefgh1…", "(hidden)…"),
            ("k3y5 or QmFzZQ", "(hidden) or (hidden)"),
        ] {
            assert_eq!(filter.apply(answer), shown);
        }
    }

    #[test]
    fn usual_secrets_of_a_command_line_are_hidden() {
        for arguments in [
            "https://h/S3CR",
            "https://h?to=S3CR@S3CR&key=S3CR",
            "redis://:S3CR@h",
            "--token S3CR",
            "PGPASSWORD=S3CR",
            "Bearer S3CR",
        ] {
            let words = ["/bin/key", "one", arguments, "two"].map(String::from);
            let shown = Filter::of_command(&words).apply(&words.join(" "));
            assert_eq!(shown, format!("/bin/key one {} two", arguments.replace("S3CR", HIDDEN)));
        }
    }

    #[test]
    fn output_does_not_repeat_arguments() {
        let words =
            ["/bin/db", "-a", "S3CR", "-pT0PS", "--auth=L0GN", "--host", "10.0.0.1", "6379", "/etc/db"];
        let output = without_arguments(&words.join(" "), &words.map(String::from));
        assert_eq!(output, "/bin/db -a (hidden) -p(hidden) --auth=(hidden) --host 10.0.0.1 6379 /etc/db");
    }

    #[test]
    fn mistakes_quote_no_secret() {
        const HOOK: &str = "[[hook]]\nname = 'a'";
        const CHECK: &str = "[[check]]\nkind = 'nginx'";
        for (table, line) in [
            (HOOK, "webhook = 'http://ops:S3CR@h:0/'"),
            (HOOK, "proxy = 'socks5://ops:S3CR@h'"),
            (HOOK, "headers = 'Authorization: S3CR'"),
            (HOOK, "headers = { 'Bearer S3CR' = '' }"),
            (HOOK, "headers = { a = 'S3CRü' }"),
            (HOOK, "webhook = 'h/S3CR'"),
            (HOOK, "webhook = 'https://h/(hidden)'"),
            (CHECK, "url = 'http://127.0.0.1/?(hidden)'"),
            (HOOK, "webhook = 'https://h/S3CR"),
            (HOOK, "webhook = https://h/S3CR"),
            (HOOK, "webhok = 'https://h/S3CR'"),
            (HOOK, "'https://h/S3CR' = true"),
            (HOOK, "format = 'https://h/S3CR'"),
            (HOOK, "vips = ['https://h/S3CR']"),
            (HOOK, "command = 'https://h/S3CR'"),
            (HOOK, "command = 'page -p S3CR'"),
            (CHECK, "url = 'http://ops:S3CR@127.0.0.1/'"),
            (CHECK, "stub_status = 'name/?key=S3CR'"),
            ("[mail]", "server = 'ops:S3CR@h:25'"),
            ("[mail]", "password = S3CR"),
        ] {
            let text = format!("{table}\n{line}\n");
            let in_settings = settle::Draft::parse(&text).err().unwrap_or_default();
            let errors = format!("{} {in_settings}", parse(&text).unwrap_err());
            assert!(!errors.contains("S3CR"), "{errors}");
        }
    }

    #[test]
    fn valid_configuration_is_printed_without_secrets() {
        let tables = "[[hook]]\nname = 'a'\nwebhook = 'https://h/S3CR'\n\
                      [[hook]]\nname = 'b'\nwebhook = 'https://S3CR:S3CR@h?S3CR'\nheaders = { a = 'S3CR' }\nproxy = 'u:S3CR@p:1'\n\
                      [[check]]\nkind = 'nginx'\nurl = 'http://[::1]/up?S3CR'\nstub_status = 'http://[::1]?k=S3CR'\n\
                      [mail]\nserver = 'h:25'\nfrom = 'a@b'\nto = 'c@d'\nusername = 'u'\npassword = 'S3CR'\n\
                      [[vrrp]]\nvrid = 1\nversion = 2\naddresses = ['10.0.0.8']\npassword = 'S3CR'\n\
                      [[service]]\nname = 's'\naddresses = ['10.0.0.9:80']\nmethod = 'dr'\n[[service.server]]\naddress = '10.0.0.7:80'\n\
                      [[service.check]]\nkind = 'http'\nurl = '/up?S3CR'\n";
        let config = parse(tables).unwrap();
        let text = format!("{config:?} {:?}", Sources::new(&config, tables, "").tables());
        assert!(!text.contains("S3CR") && text.contains("http://[::1]/up?(hidden)"), "{text}");
    }
}
