//! Parses `[[check]]`.

use super::section::{Section, boolean, number, text, texts};
use super::{SECOND, absolute, ip, socket_address, time, values, within};
use crate::config::check::{
    Check, Counting, Gateway, Http, Kind, Method, Nginx, Process, Programs, Restart, Script, Udp,
};
use crate::config::error::{Fault, Problems};
use crate::engine::health::Initial;
use data_encoding::HEXLOWER_PERMISSIVE;
use haclusterd_proto::member::{MAX_CHECK_NAME, MAX_CHECKS};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use toml::de::DeValue;

const HOST_KINDS: &[&str] =
    &["nginx", "http", "tcp", "udp", "script", "process", "file", "interface", "gateway", "bgp"];
const SERVER_KINDS: &[&str] = &["http", "tcp", "udp", "script", "ping"];
const DAY: Duration = Duration::from_secs(24 * 3600);
const MINUTE: Duration = Duration::from_secs(60);
/// Default of `min_free`: enough for nginx's buffers and a few minutes of a busy log.
const MIN_FREE_BYTES: u64 = 16 << 20;
/// Default of `min_free_inodes`. A log rotation creates a handful of files.
const MIN_FREE_INODES: u64 = 16;
/// Maximum number of words in a command: the program and its arguments.
const MAX_WORDS: usize = 64;
/// Maximum length of a text or of a word in a command, in bytes.
const MAX_TEXT: usize = 1024;

/// `needs_bgp`: adds a check of the kind `bgp` if there is none.
pub(super) fn checks(file: &mut Section<'_>, problems: &mut Problems<'_>, needs_bgp: bool) -> Vec<Check> {
    let mut checks: Vec<Check> = Vec::new();
    for mut section in file.tables(problems, "check") {
        let Some(check) = check(&mut section, problems, None) else { continue };
        if checks.iter().any(|other| other.name == check.name) {
            let fault = Fault::new(format!("{} is used twice", check.name), "give each check its own name");
            section.report(problems, "name", fault);
        }
        section.report_unknown_keys(problems);
        checks.push(check);
    }
    if needs_bgp && !checks.iter().any(|check| check.kind == Kind::Bgp || check.name == "bgp") {
        checks.extend(check_of_kind("bgp", &mut Section::new("check", 0, None), problems, None));
    }
    if checks.len() > MAX_CHECKS {
        let fault = Fault::new(format!("{} checks", checks.len()), format!("the maximum is {MAX_CHECKS}"));
        file.report(problems, "check", fault);
    }
    checks
}

/// `server`: the real server that is checked, and the default for addresses. `None`: this host is checked.
pub(super) fn check(
    s: &mut Section<'_>,
    problems: &mut Problems<'_>,
    server: Option<SocketAddr>,
) -> Option<Check> {
    let kinds = if server.is_some() { SERVER_KINDS } else { HOST_KINDS };
    let word =
        s.require(problems, "kind", &format!("{:?}", kinds[0]), text(|word| kind_word(word, kinds)))?;
    check_of_kind(word, s, problems, server)
}

/// Like [`check`], without reading the key `kind`.
fn check_of_kind(
    word: &str,
    s: &mut Section<'_>,
    problems: &mut Problems<'_>,
    server: Option<SocketAddr>,
) -> Option<Check> {
    let name = s.read(problems, "name", text(check_name)).unwrap_or_else(|| word.to_owned());
    let is_local = matches!(word, "file" | "interface" | "bgp");
    let default_interval = if is_local { Duration::from_millis(100) } else { SECOND };
    let period = || time(Duration::from_millis(10)..=MINUTE * 10);
    let interval = s.read(problems, "interval", period()).unwrap_or(default_interval);
    let timeout = s.read(problems, "timeout", period()).unwrap_or(interval.max(Duration::from_millis(100)));
    let retry_delay =
        server.and_then(|_| s.read(problems, "retry_delay", time(Duration::ZERO..=MINUTE * 10)));
    let counting = counting(s, problems, word);
    let kind = match word {
        "nginx" => nginx(s, problems).map(|nginx| Kind::Nginx(Box::new(nginx))),
        "http" => request(s, problems, server).map(Kind::Http),
        "tcp" => address(s, problems, server).map(Kind::Tcp),
        "udp" => udp(s, problems, server).map(Kind::Udp),
        "ping" => {
            let address = s.read(problems, "address", text(ip)).or(server.map(|server| server.ip()));
            address.map(|address| Kind::Gateway(Gateway { address, method: Method::Icmp, interface: None }))
        }
        "script" => script(s, problems, server.is_some()).map(Kind::Script),
        "process" => process(s, problems).map(Kind::Process),
        "file" => s.require(problems, "path", "\"/etc/haclusterd/weight\"", text(absolute)).map(Kind::File),
        "interface" => {
            s.require(problems, "interface", "\"eth1\"", text(values::interface)).map(Kind::Interface)
        }
        "bgp" => Some(Kind::Bgp),
        _ => gateway(s, problems).map(Kind::Gateway),
    };
    Some(Check { name, kind: kind?, interval, timeout, retry_delay, counting })
}

/// The key `address`. It is required unless there is a real server with a port.
fn address(
    s: &mut Section<'_>,
    problems: &mut Problems<'_>,
    server: Option<SocketAddr>,
) -> Option<SocketAddr> {
    match server.filter(|server| server.port() != 0) {
        Some(server) => s.read(problems, "address", text(socket_address)).or(Some(server)),
        None => s.require(problems, "address", "\"127.0.0.1:80\"", text(socket_address)),
    }
}

fn udp(s: &mut Section<'_>, problems: &mut Problems<'_>, server: Option<SocketAddr>) -> Option<Udp> {
    let (send, expect) = (s.read(problems, "send", text(hex)), s.read(problems, "expect", text(hex)));
    Some(Udp { address: address(s, problems, server)?, send: send.unwrap_or_default(), expect })
}

fn hex(text: &str) -> Result<Vec<u8>, Fault> {
    let bytes = HEXLOWER_PERMISSIVE.decode(text.replace(' ', "").as_bytes());
    bytes.map_err(|_| Fault::expected("pairs of hexadecimal digits", text))
}

fn md5(text: &str) -> Result<[u8; 16], Fault> {
    hex(text)?.try_into().map_err(|_| Fault::expected("the 32 digits that md5sum prints", text))
}

fn kind_word(word: &str, kinds: &[&'static str]) -> Result<&'static str, Fault> {
    let known = kinds.iter().copied().find(|kind| *kind == word);
    known.ok_or_else(|| {
        Fault::new(format!("unknown kind {word:?}"), format!("write one of: {}", kinds.join(", ")))
    })
}

pub(super) fn check_name(name: &str) -> Result<String, Fault> {
    let legal = |c: char| c.is_ascii_alphanumeric() || "-_. ".contains(c);
    let ok = (1..=MAX_CHECK_NAME).contains(&name.len()) && name.chars().all(legal) && name.trim() == name;
    ok.then(|| name.to_owned()).ok_or_else(|| {
        let remedy = format!("use 1 to {MAX_CHECK_NAME} letters, digits, spaces and any of - _ .");
        Fault::new(format!("invalid name {name:?}"), remedy)
    })
}

/// The defaults are those of keepalived, except `fall` of checks over the network: one lost answer is not a failure.
fn counting(section: &mut Section<'_>, problems: &mut Problems<'_>, word: &str) -> Counting {
    let fall = if matches!(word, "nginx" | "http" | "tcp" | "udp" | "ping" | "gateway") { 2 } else { 1 };
    // A router closes the connection at once if it refuses the session.
    let rise = if word == "bgp" { 15 } else { 1 };
    let (min, max, default) = match word {
        "file" => (i32::from(i16::MIN), i32::from(i16::MAX), 1),
        "process" => (-254, 254, 0),
        _ => (-253, 253, 0),
    };
    let count = || number(|n| within(n, 1..=100).map(i32::unsigned_abs));
    Counting {
        rise: section.read(problems, "rise", count()).unwrap_or(rise),
        fall: section.read(problems, "fall", count()).unwrap_or(fall),
        weight: section
            .read(problems, "weight", number(|n| within(n, min..=max)))
            .and_then(|weight| i16::try_from(weight).ok())
            .unwrap_or(default),
        reverse: section.read(problems, "reverse", boolean).unwrap_or(false),
        initial: section.read(problems, "initial", text(initial)).unwrap_or_default(),
    }
}

fn initial(word: &str) -> Result<Initial, Fault> {
    match word {
        "undecided" => Ok(Initial::Undecided),
        "up" => Ok(Initial::Up),
        "down" => Ok(Initial::Down),
        _ => Err(Fault::expected("undecided, up or down", word)),
    }
}

fn nginx(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Nginx> {
    let request = s.has("url").then(|| request(s, problems, None));
    let command = s.read(problems, "command", command_line);
    let restart = s.read(problems, "restart", command_line);
    let restart_timeout = s.read(problems, "restart_timeout", time(Duration::from_millis(100)..=MINUTE));
    if restart_timeout.is_some() && restart.is_none() {
        let remedy = "write restart = [\"systemctl\", \"restart\", \"nginx\"], or remove it";
        s.report(problems, "restart_timeout", Fault::new("has no effect without restart", remedy));
    }
    let timeout = restart_timeout.unwrap_or(SECOND * 5);
    Some(Nginx {
        command,
        pid_file: s.read(problems, "pid_file", text(absolute)),
        request: match request {
            Some(request) => Some(request?),
            None => None,
        },
        log_dirs: s.read(problems, "log_dirs", texts(absolute)),
        min_free_bytes: s.read(problems, "min_free", text(bytes)).unwrap_or(MIN_FREE_BYTES),
        min_free_inodes: s
            .read(problems, "min_free_inodes", number(|n| within(n, 0..=1_000_000)))
            .map_or(MIN_FREE_INODES, |n| n.unsigned_abs().into()),
        mounts: s.read(problems, "mounts", texts(absolute)).unwrap_or_default(),
        stub_status: s.read(problems, "stub_status", text(values::url)),
        restart: restart.map(|command| Restart { command, timeout }),
        nonlocal_bind: s.read(problems, "nonlocal_bind", boolean).unwrap_or(true),
        certificate_warning: certificate_warning(s, problems),
    })
}

/// Reads the keys of an HTTP request. If there is a real server, `url` is optional, and `{server}` in it stands for its IP address.
fn request(s: &mut Section<'_>, problems: &mut Problems<'_>, server: Option<SocketAddr>) -> Option<Http> {
    let url = match server {
        None => s.require(problems, "url", "\"http://127.0.0.1/\"", text(values::url)),
        Some(server) => {
            let host = if server.is_ipv6() { format!("[{}]", server.ip()) } else { server.ip().to_string() };
            let port = if server.port() == 0 { 80 } else { server.port() };
            let url = |text: &str| match text.starts_with('/') {
                true => values::url(&format!("http://{host}:{port}{text}")),
                false => values::url(&text.replace("{server}", &host)),
            };
            s.read(problems, "url", text(url)).or_else(|| url("/").ok())
        }
    };
    let md5 = s.read(problems, "md5", text(md5));
    let allow_expired = s.read(problems, "allow_expired", boolean).unwrap_or(false);
    let status = s.read(problems, "status", text(values::status));
    let (host, body) = (s.read(problems, "host", text(host)), s.read(problems, "body", text(short_text)));
    let ca: Option<PathBuf> = s.read(problems, "ca", text(absolute));
    let certificate_warning = certificate_warning(s, problems);
    let url = url?;
    if ca.is_some() && !url.tls {
        s.report(problems, "ca", Fault::new("has no effect without HTTPS", "write url = \"https://…\""));
    }
    let status = status.or_else(|| values::status("200-399").ok())?;
    Some(Http { url, host, status, body, md5, allow_expired, ca, certificate_warning })
}

fn certificate_warning(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Duration {
    s.read(problems, "certificate_warning", time(Duration::ZERO..=DAY * 365)).unwrap_or(DAY * 14)
}

fn script(s: &mut Section<'_>, problems: &mut Problems<'_>, of_server: bool) -> Option<Script> {
    let sets_weight = of_server && s.read(problems, "sets_weight", boolean).unwrap_or(false);
    let user = s.read(problems, "user", text(short_text)).unwrap_or_else(|| "nobody".into());
    let command = s.require(problems, "command", "[\"/usr/local/bin/check-app\", \"--fast\"]", command_line);
    let command = command?;
    if !command[0].starts_with('/') {
        let fault = Fault::expected("an absolute path for the program", &command[0]);
        s.report(problems, "command", fault);
    }
    Some(Script { command, user, sets_weight })
}

fn process(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Process> {
    let name = s.read(problems, "program", text(short_text));
    let command = s.read(problems, "command", command_line);
    let count = || number(|n| within(n, 0..=1_000_000).map(i32::unsigned_abs));
    let min = s.read(problems, "quorum", count()).unwrap_or(1);
    let max = s.read(problems, "quorum_max", count()).unwrap_or(u32::MAX);
    if min > max {
        let fault = Fault::new(format!("{min} is more than quorum_max"), format!("write at most {max}"));
        s.report(problems, "quorum", fault);
    }
    let programs = match (name, command) {
        // The kernel keeps only 15 characters of a process name.
        (Some(name), None) => Programs::Named(name.chars().take(15).collect()),
        (None, Some(command)) => Programs::Called(command),
        _ => {
            let remedy = "write program = \"nginx\" or command = [\"/usr/sbin/nginx\", \"-g\", …]";
            let fault = Fault::new("exactly one of program and command is required", remedy);
            s.report(problems, "program", fault);
            return None;
        }
    };
    Some(Process { programs, quorum: min..=max })
}

fn gateway(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Gateway> {
    let address = s.require(problems, "address", "\"10.0.0.1\"", text(ip));
    let method = s.read(problems, "method", text(method)).unwrap_or(Method::Arp);
    let interface = s.read(problems, "interface", text(values::interface));
    Some(Gateway { address: address?, method, interface })
}

fn method(word: &str) -> Result<Method, Fault> {
    match word {
        "arp" => Ok(Method::Arp),
        "icmp" => Ok(Method::Icmp),
        _ => Err(Fault::expected("arp or icmp", word)),
    }
}

fn host(text: &str) -> Result<String, Fault> {
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    let ok = (1..=253).contains(&text.len()) && text.bytes().all(legal);
    ok.then(|| text.to_owned()).ok_or_else(|| Fault::expected("a host name such as www.example.com", text))
}

/// Any text that is not empty and not too long.
pub(super) fn short_text(text: &str) -> Result<String, Fault> {
    let ok = (1..=MAX_TEXT).contains(&text.len());
    ok.then(|| text.to_owned())
        .ok_or_else(|| Fault::new(format!("{} bytes", text.len()), format!("write 1 to {MAX_TEXT} bytes")))
}

/// A program and its arguments. No shell splits them into words.
pub(super) fn command_line(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    let words: Vec<String> = texts(|word| Ok(word.to_owned()))(value)?;
    let ok = (1..=MAX_WORDS).contains(&words.len())
        && words.iter().all(|word| word.len() <= MAX_TEXT && !word.contains('\0'))
        && !words[0].is_empty();
    ok.then_some(words).ok_or_else(|| {
        let remedy = "write the program and its arguments as a list: [\"/bin/x\", \"-a\"]; no shell is used";
        Fault::new("not a valid command", remedy)
    })
}

/// A size in bytes: `64MiB`, `1GB` or `100000`. As in nginx, `64m` means `64MiB`.
fn bytes(text: &str) -> Result<u64, Fault> {
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at(digits);
    let factor: Option<u64> = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => Some(1),
        "kb" => Some(1_000),
        "mb" => Some(1_000_000),
        "gb" => Some(1_000_000_000),
        "k" | "kib" => Some(1 << 10),
        "m" | "mib" => Some(1 << 20),
        "g" | "gib" => Some(1 << 30),
        _ => None,
    };
    let size =
        factor.zip(number.parse().ok()).and_then(|(factor, number): (u64, u64)| number.checked_mul(factor));
    size.ok_or_else(|| Fault::expected("a size such as \"64MiB\" (KiB, MiB or GiB)", text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use std::path::Path;

    fn parse(check: &str) -> Result<Vec<Check>, String> {
        let text = format!("[node]\nname = 'n'\nlisten = '10.0.0.1'\n[[check]]\n{check}");
        Config::parse(&text, Path::new("t.toml"))
            .map(|config| config.checks)
            .map_err(|error| error.to_string())
    }

    fn one(check: &str) -> Check {
        parse(check).unwrap().remove(0)
    }

    #[test]
    fn nginx_check_needs_no_other_keys() {
        let check = one("kind = 'nginx'");
        assert_eq!((check.name.as_str(), check.interval, check.timeout), ("nginx", SECOND, SECOND));
        let Kind::Nginx(nginx) = check.kind else { panic!() };
        assert_eq!((nginx.command, nginx.pid_file, nginx.restart), (None, None, None));
        assert_eq!(nginx.min_free_bytes, 16 << 20);
    }

    #[test]
    fn every_kind_is_parsed() {
        for (text, word) in [
            ("kind = 'http'\nurl = 'https://127.0.0.1/'\nhost = 'www.example.com'\nbody = 'ok'", "http"),
            ("kind = 'tcp'\naddress = '[::1]:80'", "tcp"),
            ("kind = 'script'\ncommand = ['/bin/true', '-x']\nuser = 'daemon'\ninitial = 'down'", "script"),
            ("kind = 'process'\nprogram = 'nginx'\nquorum = 2\nweight = -254", "process"),
            ("kind = 'file'\npath = '/etc/w'\nweight = 10000", "file"),
            ("kind = 'interface'\ninterface = 'eth1'\nreverse = true", "interface"),
            ("kind = 'gateway'\naddress = '10.0.0.254'\nmethod = 'icmp'", "gateway"),
        ] {
            assert_eq!(one(text).kind.word(), word);
        }
    }

    #[test]
    fn defaults_are_those_of_keepalived_except_for_services() {
        let script = one("kind = 'script'\ncommand = '/bin/true'\ninterval = '2s'");
        assert_eq!((script.counting.rise, script.counting.fall, script.counting.weight), (1, 1, 0));
        assert_eq!(script.timeout, SECOND * 2, "the timeout of a script is its interval");
        assert_eq!(one("kind = 'tcp'\naddress = '10.0.0.1:1'").counting.fall, 2);
        assert_eq!(one("kind = 'file'\npath = '/w'").counting.weight, 1);
    }

    #[test]
    fn check_of_a_vip_causes_a_warning() {
        let advice = |check: &str| {
            let node = "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'";
            let text =
                format!("{node}\n[[vip]]\naddresses = ['10.0.0.9/24']\n[[check]]\nname = 'c'\n{check}");
            Config::parse(&text, Path::new("t.toml")).unwrap().advice()
        };
        for check in [
            "kind = 'http'\nurl = 'http://10.0.0.9/'",
            "kind = 'nginx'\nurl = 'http://10.0.0.9/'",
            "kind = 'tcp'\naddress = '10.0.0.9:80'",
            "kind = 'udp'\naddress = '10.0.0.9:53'",
        ] {
            let warnings = advice(check);
            assert!(
                warnings.len() == 1 && warnings[0].starts_with("check c: 10.0.0.9 is a VIP"),
                "{warnings:?}"
            );
            assert_eq!(advice(&check.replace("10.0.0.9", "127.0.0.1")), [""; 0]);
        }
    }

    #[test]
    fn mistakes_are_reported() {
        for (text, message) in [
            ("kind = 'ngnix'", "check.kind: unknown kind \"ngnix\"; write one of: nginx, http"),
            ("", "check.kind: missing"),
            ("kind = 'http'", "check.url: missing"),
            ("kind = 'tcp'\naddress = 'nginx:80'", "expected IP:PORT"),
            ("kind = 'tcp'\naddress = '10.0.0.1:1'\nurl = 'http://x'", "check.url: unknown key"),
            (
                "kind = 'script'\ncommand = ['true']",
                "expected an absolute path for the program, got \"true\"",
            ),
            ("kind = 'script'\ncommand = []", "no shell is used"),
            ("kind = 'process'", "exactly one of program and command is required"),
            ("kind = 'process'\nprogram = 'x'\nquorum = 3\nquorum_max = 2", "3 is more than quorum_max"),
            ("kind = 'nginx'\nrestart_timeout = '3s'", "has no effect without restart"),
            ("kind = 'nginx'\nmin_free = '64 blocks'", "expected a size such as \"64MiB\""),
            ("kind = 'http'\nurl = 'http://127.0.0.1/'\nca = '/ca.pem'", "has no effect without HTTPS"),
            (
                "kind = 'script'\ncommand = ['/x']\nweight = 254",
                "expected a number from -253 to 253, got 254",
            ),
            ("kind = 'nginx'\n[[check]]\nkind = 'nginx'", "nginx is used twice"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(message), "{message} is not in\n{error}");
        }
        let old = "[node]\nname = 'n'\nlisten = '10.0.0.1'\n[nginx]\n";
        let error = Config::parse(old, Path::new("t.toml")).unwrap_err().to_string();
        assert!(error.contains("t.toml:4: nginx: no longer supported; write [[check]]"), "{error}");
    }
}
