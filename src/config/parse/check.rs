//! Parses `[[check]]`.

use super::section::Section;
use super::types::{SECOND, count, text};
use super::values;
use crate::config::check::{
    Check, Counting, Gateway, Http, Kind, Method, Nginx, Process, Programs, Restart, Script, Udp,
};
use crate::config::error::{Fault, Problems};
use crate::config::key;
use haclusterd_proto::member::MAX_CHECKS;
use std::net::SocketAddr;
use std::time::Duration;

const HOST_KINDS: &[&str] =
    &["nginx", "http", "tcp", "udp", "script", "process", "file", "interface", "gateway", "bgp"];
const SERVER_KINDS: &[&str] = &["http", "tcp", "udp", "script", "ping"];

/// `needs_bgp`: adds a check of the kind `bgp` if there is none.
pub(super) fn checks(file: &mut Section<'_>, problems: &mut Problems<'_>, needs_bgp: bool) -> Vec<Check> {
    let mut checks: Vec<Check> = Vec::new();
    for mut section in file.tables(problems, key::root::CHECK) {
        let Some(check) = check(&mut section, problems, None) else { continue };
        if checks.iter().any(|other| other.name == check.name) {
            let fault = Fault::new(format!("{} is used twice", check.name), "give each check its own name");
            section.report(problems, key::check::NAME, fault);
        }
        section.report_unknown_keys(problems);
        checks.push(check);
    }
    if needs_bgp && !checks.iter().any(|check| check.kind == Kind::Bgp || check.name == "bgp") {
        checks.extend(check_of_kind("bgp", &mut Section::missing(key::root::CHECK), problems, None));
    }
    if checks.len() > MAX_CHECKS {
        let fault = Fault::new(format!("{} checks", checks.len()), format!("the maximum is {MAX_CHECKS}"));
        file.report(problems, key::root::CHECK, fault);
    }
    checks
}

/// `server`: the real server that is checked, and the default for addresses. `None`: this host is checked.
pub(super) fn check(
    s: &mut Section<'_>,
    problems: &mut Problems<'_>,
    server: Option<SocketAddr>,
) -> Option<Check> {
    let (key, kinds) = if server.is_some() {
        (key::server_check::KIND, SERVER_KINDS)
    } else {
        (key::check::KIND, HOST_KINDS)
    };
    let word = s.require_with(problems, key, text(|word| kind_word(word, kinds)))?;
    check_of_kind(word, s, problems, server)
}

/// Like [`check`], without reading the key `kind`.
fn check_of_kind(
    word: &str,
    s: &mut Section<'_>,
    problems: &mut Problems<'_>,
    server: Option<SocketAddr>,
) -> Option<Check> {
    let name = s.read(problems, key::check::NAME).unwrap_or_else(|| word.to_owned());
    let is_local = matches!(word, "file" | "interface" | "bgp");
    let default_interval = if is_local { Duration::from_millis(100) } else { SECOND };
    let interval = s.read(problems, key::check::INTERVAL).unwrap_or(default_interval);
    let timeout = s.read(problems, key::check::TIMEOUT).unwrap_or(interval.max(Duration::from_millis(100)));
    let retry_delay = server.and_then(|_| s.read(problems, key::server_check::RETRY_DELAY));
    let counting = counting(s, problems, word);
    let kind = match word {
        "nginx" => nginx(s, problems).map(|nginx| Kind::Nginx(Box::new(nginx))),
        "http" => request(s, problems, server).map(Kind::Http),
        "tcp" => address(s, problems, server).map(Kind::Tcp),
        "udp" => udp(s, problems, server).map(Kind::Udp),
        "ping" => {
            let address = s.read(problems, key::check::IP_ADDRESS).or(server.map(|server| server.ip()));
            address.map(|address| Kind::Gateway(Gateway { address, method: Method::Icmp, interface: None }))
        }
        "script" => script(s, problems, server.is_some()).map(Kind::Script),
        "process" => process(s, problems).map(Kind::Process),
        "file" => s.require(problems, key::check::PATH).map(Kind::File),
        "interface" => s.require(problems, key::check::INTERFACE).map(Kind::Interface),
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
        Some(server) => s.read(problems, key::check::ADDRESS).or(Some(server)),
        None => s.require(problems, key::check::ADDRESS),
    }
}

fn udp(s: &mut Section<'_>, problems: &mut Problems<'_>, server: Option<SocketAddr>) -> Option<Udp> {
    let (send, expect) = (s.read(problems, key::check::SEND), s.read(problems, key::check::EXPECT));
    Some(Udp { address: address(s, problems, server)?, send: send.unwrap_or_default(), expect })
}

fn kind_word(word: &str, kinds: &[&'static str]) -> Result<&'static str, Fault> {
    let known = kinds.iter().copied().find(|kind| *kind == word);
    known.ok_or_else(|| {
        Fault::new(format!("unknown kind {word:?}"), format!("write one of: {}", kinds.join(", ")))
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
    Counting {
        rise: section.read(problems, key::check::RISE).unwrap_or(rise),
        fall: section.read(problems, key::check::FALL).unwrap_or(fall),
        weight: section.read_with(problems, key::check::WEIGHT, count(min..=max)).unwrap_or(default),
        reverse: section.get(problems, key::check::REVERSE),
        initial: section.get(problems, key::check::INITIAL),
    }
}

fn nginx(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Nginx> {
    let request = s.has(key::check::URL).then(|| request(s, problems, None));
    let command = s.read(problems, key::check::COMMAND);
    let restart = s.read(problems, key::check::RESTART);
    let restart_timeout = s.read(problems, key::check::RESTART_TIMEOUT);
    if restart_timeout.is_some() && restart.is_none() {
        let remedy = "write restart = [\"systemctl\", \"restart\", \"nginx\"], or remove it";
        s.report(problems, key::check::RESTART_TIMEOUT, Fault::new("has no effect without restart", remedy));
    }
    let timeout = restart_timeout.unwrap_or_else(|| key::check::RESTART_TIMEOUT.default_value());
    Some(Nginx {
        command,
        pid_file: s.read(problems, key::check::PID_FILE),
        request: match request {
            Some(request) => Some(request?),
            None => None,
        },
        log_dirs: s.read(problems, key::check::LOG_DIRS),
        min_free_bytes: s.get(problems, key::check::MIN_FREE),
        min_free_inodes: s.get(problems, key::check::MIN_FREE_INODES),
        mounts: s.read(problems, key::check::MOUNTS).unwrap_or_default(),
        stub_status: s.read(problems, key::check::STUB_STATUS),
        restart: restart.map(|command| Restart { command, timeout }),
        nonlocal_bind: s.get(problems, key::check::NONLOCAL_BIND),
        certificate_warning: s.get(problems, key::check::CERTIFICATE_WARNING),
    })
}

/// Reads the keys of an HTTP request. If there is a real server, `url` is optional, and `{server}` in it stands for its IP address.
fn request(s: &mut Section<'_>, problems: &mut Problems<'_>, server: Option<SocketAddr>) -> Option<Http> {
    let url = match server {
        None => s.require(problems, key::check::URL),
        Some(server) => {
            let host = if server.is_ipv6() { format!("[{}]", server.ip()) } else { server.ip().to_string() };
            let port = if server.port() == 0 { 80 } else { server.port() };
            let url = |text: &str| match text.starts_with('/') {
                true => values::url(&format!("http://{host}:{port}{text}")),
                false => values::url(&text.replace("{server}", &host)),
            };
            s.read_with(problems, key::check::URL, text(url)).or_else(|| url("/").ok())
        }
    };
    let md5 = s.read(problems, key::check::MD5);
    let allow_expired = s.get(problems, key::check::ALLOW_EXPIRED);
    let status = s.get(problems, key::check::STATUS);
    let (host, body) = (s.read(problems, key::check::HOST), s.read(problems, key::check::BODY));
    let ca = s.read(problems, key::check::CA);
    let certificate_warning = s.get(problems, key::check::CERTIFICATE_WARNING);
    let url = url?;
    if ca.is_some() && !url.tls {
        s.report(
            problems,
            key::check::CA,
            Fault::new("has no effect without HTTPS", "write url = \"https://…\""),
        );
    }
    Some(Http { url, host, status, body, md5, allow_expired, ca, certificate_warning })
}

fn script(s: &mut Section<'_>, problems: &mut Problems<'_>, of_server: bool) -> Option<Script> {
    let sets_weight = of_server && s.get(problems, key::server_check::SETS_WEIGHT);
    let user = s.get(problems, key::check::USER);
    let command = s.require(problems, key::check::COMMAND);
    let command = command?;
    if !command[0].starts_with('/') {
        let fault = Fault::expected("an absolute path for the program", &command[0]);
        s.report(problems, key::check::COMMAND, fault);
    }
    Some(Script { command, user, sets_weight })
}

fn process(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Process> {
    let name = s.read(problems, key::check::PROGRAM);
    let command = s.read(problems, key::check::COMMAND);
    let min = s.get(problems, key::check::QUORUM);
    let max = s.read(problems, key::check::QUORUM_MAX).unwrap_or(u32::MAX);
    if min > max {
        let fault = Fault::new(format!("{min} is more than quorum_max"), format!("write at most {max}"));
        s.report(problems, key::check::QUORUM, fault);
    }
    let programs = match (name, command) {
        // The kernel keeps only 15 characters of a process name.
        (Some(name), None) => Programs::Named(name.chars().take(15).collect()),
        (None, Some(command)) => Programs::Called(command),
        _ => {
            let remedy = "write program = \"nginx\" or command = [\"/usr/sbin/nginx\", \"-g\", …]";
            let fault = Fault::new("exactly one of program and command is required", remedy);
            s.report(problems, key::check::PROGRAM, fault);
            return None;
        }
    };
    Some(Process { programs, quorum: min..=max })
}

fn gateway(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Gateway> {
    let address = s.require(problems, key::check::IP_ADDRESS);
    let method = s.get(problems, key::check::METHOD);
    let interface = s.read(problems, key::check::INTERFACE);
    Some(Gateway { address: address?, method, interface })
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
