//! Reads `global_defs`.

use super::all_comments;
use crate::finding::{At, Findings, Kind};
use crate::grammar::{GLOBAL, check_block, report_untranslated};
use crate::model::Global;
use crate::tree::Statement;
use crate::value::{address, boolean, command, invalid, number, seconds, text, user};
use std::net::IpAddr;
use std::time::Duration;

pub(crate) fn read(global: &mut Global, statement: &Statement, findings: &mut Findings) {
    global.comments.extend(all_comments(statement));
    for inner in statement.inner() {
        keyword(global, inner, findings);
    }
}

fn keyword(global: &mut Global, s: &Statement, findings: &mut Findings) {
    if check_block(s, s.key == "notification_email", findings) {
        match s.key.as_str() {
            "router_id" => global.router_id = text(findings, s).map(str::to_owned),
            "vrrp_version" => global.version = version(s, findings).or(global.version),
            "v3_checksum_as_v2" => global.checksum_as_v2 = boolean(findings, s).unwrap_or(false),
            "lvs_timeouts" | "lvs_sync_daemon" => crate::lvs::global(global, s, findings),
            "vrrp_strict" => global.strict = true,
            "script_user" => global.script_user = text(findings, s).and_then(|_| user(&s.args)),
            "enable_script_security" => global.script_security = true,
            "vrrp_startup_delay" => global.startup_delay = seconds(findings, s, 0.001..=4294.0),
            "startup_script" => global.startup_script = global.startup_script.take().or(command(findings, s)),
            "shutdown_script" => {
                global.shutdown_script = global.shutdown_script.take().or(command(findings, s))
            }
            "startup_script_timeout" => global.startup_timeout = seconds(findings, s, 1.0..=1000.0),
            "shutdown_script_timeout" => global.shutdown_timeout = seconds(findings, s, 1.0..=1000.0),
            "include_check" => include_check(s, findings),
            "default_interface" => global.default_interface = s.arg(0).map(str::to_owned),
            "notify_fifo" | "vrrp_notify_fifo" => fifo(global, s, findings),
            "notify_fifo_script" | "vrrp_notify_fifo_script" => {
                if global.fifo_script.is_some() {
                    findings.add(
                        Kind::Missing,
                        &s.at,
                        "a second FIFO script has no equivalent",
                        "remove one",
                    );
                }
                global.fifo_script = global.fifo_script.take().or(command(findings, s));
            }
            "vrrp_mcast_group4" => global.multicast_group4 = multicast(s, findings),
            "vrrp_mcast_group6" => global.multicast_group6 = multicast(s, findings),
            _ if s.key.starts_with("vrrp_garp")
                || s.key.starts_with("vrrp_gna")
                || s.key.starts_with("vrrp_down") =>
            {
                global.garp_refresh =
                    announcements(s, &s.key["vrrp_".len()..], findings).or(global.garp_refresh);
            }
            _ => mail(global, s, findings),
        }
    }
}

/// Reads the keywords for mail. Reports keywords that are not translated.
fn mail(global: &mut Global, s: &Statement, findings: &mut Findings) {
    match s.key.as_str() {
        "smtp_alert" | "smtp_alert_vrrp" => global.smtp_alert = boolean(findings, s).or(global.smtp_alert),
        "no_email_faults" => {
            let remedy = "remove smtp_alert, and send mails in notify_master and notify_backup";
            findings.add(Kind::Missing, &s.at, "mails are also sent about faults", remedy);
        }
        "notification_email" => {
            if s.inner().is_empty() {
                let what = "notification_email has no addresses";
                invalid(findings, s, what, "write one address per line, or remove it");
            }
            for line in s.inner() {
                let words = std::iter::once(&line.key).chain(line.args.iter().map(|word| &word.text));
                global.mail.to.extend(words.map(|word| (line.at.clone(), word.clone())));
            }
        }
        "notification_email_from" => global.mail.from = text(findings, s).map(str::to_owned),
        "smtp_helo_name" => global.mail.hello = text(findings, s).map(str::to_owned),
        "smtp_connect_timeout" => global.mail.timeout = seconds(findings, s, 0.001..=4294.0),
        "smtp_server" => {
            let Some(host) = text(findings, s) else { return };
            let port = s.arg(1).map(|port| port.parse().ok().filter(|port| *port > 0));
            if let Some(None) = port {
                let what = format!("smtp_server: expected a port, got {}", s.arg(1).unwrap_or_default());
                invalid(findings, s, what, "write a number from 1 to 65535; port 25 is used");
            }
            global.mail.server = Some((host.to_owned(), port.flatten().unwrap_or(25)));
        }
        _ => report_untranslated(&GLOBAL, s, findings),
    }
}

fn include_check(s: &Statement, findings: &mut Findings) {
    let mut seen = Vec::new();
    for word in s.args.iter().map(|word| word.text.as_str()) {
        if !matches!(word, "read" | "match" | "wildcard_match" | "brace_match") || seen.contains(&word) {
            let remedy = "write read, match, wildcard_match or brace_match, each once";
            invalid(findings, s, format!("include_check: {word} is unknown or repeated"), remedy);
        }
        seen.push(word);
    }
    let explanation = "haclusterd reports every missing file";
    findings.add(Kind::Note, &s.at, "include_check is not needed", explanation);
}

fn fifo(global: &mut Global, s: &Statement, findings: &mut Findings) {
    let Some(path) = text(findings, s) else { return };
    if global.fifo.as_deref().is_some_and(|other| other != path) {
        let remedy = "use one FIFO for both purposes";
        findings.add(Kind::Missing, &s.at, "a second FIFO has no equivalent", remedy);
    }
    global.fifo.get_or_insert_with(|| path.to_owned());
}

/// The group to which adverts are sent.
pub(crate) fn multicast(s: &Statement, findings: &mut Findings) -> Option<(At, IpAddr)> {
    let group = text(findings, s).and_then(|word| address(findings, s, word))?;
    Some((s.at.clone(), group))
}

pub(crate) fn version(s: &Statement, findings: &mut Findings) -> Option<u8> {
    number(findings, s, 2..=3).and_then(|version| u8::try_from(version).ok())
}

/// Reads the keywords for announcements and timers, of `global_defs` or of an instance. Only `garp_master_refresh` is
/// translated, and returned. `key` is the keyword without `vrrp_`.
pub(crate) fn announcements(s: &Statement, key: &str, findings: &mut Findings) -> Option<Duration> {
    let explanation = "a new master announces each address ten times within five seconds";
    match key {
        "garp_master_refresh" => return seconds(findings, s, 0.0..=86400.0),
        "down_timer_adverts" => {
            if number(findings, s, 1..=100).is_some_and(|count| count != 3) {
                let what = format!("{} is always 3, as in RFC 9568 6.1", s.key);
                findings.add(Kind::Differs, &s.at, what, "remove it on all hosts of the group");
            }
        }
        "garp_interval" | "gna_interval" => {
            if seconds(findings, s, 0.000_001..=4294.0).is_some() {
                findings.add(Kind::Note, &s.at, format!("{} is not needed", s.key), explanation);
            }
        }
        // A delay in seconds, or a number of announcements.
        _ => {
            let max = if key.ends_with("delay") { 5 } else { 10 };
            let (kind, what) = match number(findings, s, 0..=86400).filter(|n| *n > max) {
                Some(_) => (Kind::Differs, format!("{} is more than haclusterd does", s.key)),
                None => (Kind::Note, format!("{} is not needed", s.key)),
            };
            findings.add(kind, &s.at, what, explanation);
        }
    }
    None
}
