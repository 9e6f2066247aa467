//! Parses `[[check]]`.

use super::kinds::{BGP, Place};
use super::section::Section;
use super::types::text;
use crate::config::check::{Check, Kind};
use crate::config::error::{Fault, Problems};
use crate::config::key;
use haclusterd_proto::member::MAX_CHECKS;
use std::net::SocketAddr;

/// `needs_bgp`: adds a check of the kind `bgp` if there is none.
pub(in crate::config) fn checks(
    file: &mut Section<'_>,
    problems: &mut Problems<'_>,
    needs_bgp: bool,
) -> Vec<Check> {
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
        checks.extend(BGP.read(&mut Section::missing(key::root::CHECK), problems, None));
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
    let (key, place) = match server {
        Some(_) => (key::server_check::KIND, Place::Server),
        None => (key::check::KIND, Place::File),
    };
    let kind = text(|word| {
        if let Some(fault) = place.haproxy_fault(word) {
            return Err(fault);
        }
        place.kind(word).ok_or_else(|| {
            Fault::new(format!("unknown kind {word:?}"), format!("write one of: {}", place.words()))
        })
    });
    s.require_with(problems, key, kind)?.read(s, problems, server)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::config::parse::types::SECOND;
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
            ("kind = 'haproxy'", "check.kind: unknown kind \"haproxy\"; write kind = \"process\", program"),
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
