//! What the daemon does besides with a keepalived.conf, and under keepalived's name.

pub(super) mod dumps;
pub(crate) mod migration;

use crate::config::{Check, Config, Kind, ProgramRules};
use crate::io::sys::command;
use std::io::Read;
use std::sync::OnceLock;

/// Bytes of a script in which to look for commands.
const MAX_SCRIPT: u64 = 64 * 1024;

/// The parts of the file that a daemon under keepalived's name runs. Not set: it has its own name.
pub(crate) static AS_KEEPALIVED: OnceLock<Parts> = OnceLock::new();

#[derive(Debug, Clone, Copy)]
pub(crate) struct Parts {
    pub instances: bool,
    pub virtual_servers: bool,
}

/// Leaves out what keepalived would not run on this host. Adds warnings to `advice`, and to the problems in `status`.
pub(super) fn fit_to_host(config: &mut Config, advice: &mut Vec<String>) {
    if config.program_rules == ProgramRules::Strict {
        return;
    }
    if AS_KEEPALIVED.get().is_some_and(|parts| !parts.virtual_servers) {
        config.services = [].into();
    }
    if AS_KEEPALIVED.get().is_some_and(|parts| !parts.instances) {
        (config.vips, config.routers, config.followers, config.checks) = Default::default();
    }
    for Check { name, kind, .. } in config.checks.clone() {
        let Kind::Script(script) = kind else { continue };
        if let Err(refusal) = command::check(&script.command, &script.user, config.program_rules) {
            let warning =
                format!("check {name} is disabled, so its failures move no VIP: {refusal}, and reload");
            advice.push(warning.clone());
            config.lacks.push(warning);
            remove_check(config, &name);
        } else if AS_KEEPALIVED.get().is_none()
            && let Some(script) = stops_keepalived(&script.command)
        {
            advice.push(format!("{script} {STOPS_KEEPALIVED}; {INSTEAD_OF_STOPPING}"));
        }
    }
}

fn remove_check(config: &mut Config, name: &str) {
    config.checks.retain(|check| check.name != name);
    let of_routers =
        config.routers.iter_mut().chain(&mut config.followers).filter_map(|router| router.track.as_mut());
    for tracks in of_routers.chain(config.vips.iter_mut().filter_map(|vip| vip.placement.checks.as_mut())) {
        tracks.retain(|track| track.check != name);
    }
}

pub(crate) const STOPS_KEEPALIVED: &str = "stops keepalived, which moves no VIP of haclusterd";
pub(crate) const INSTEAD_OF_STOPPING: &str =
    "let it exit with 1 instead, or install the package haclusterd-keepalived";

/// The word of a command that seems to stop keepalived, by its own text or as a script.
#[must_use]
pub(crate) fn stops_keepalived(words: &[String]) -> Option<&str> {
    uses_keepalived(words, &["stop", "restart", "kill", "killall", "pkill"], &["-0"])
}

/// Like [`stops_keepalived`], for a command that starts, reloads or looks for it.
#[must_use]
pub(crate) fn needs_keepalived(words: &[String]) -> Option<&str> {
    uses_keepalived(words, &["systemctl", "service", "pidof", "pgrep", "ps", "-0"], &[])
}

/// Looks for a line with keepalived's name and one of the `verbs`, but none of the `exceptions`.
fn uses_keepalived<'w>(words: &'w [String], verbs: &[&str], exceptions: &[&str]) -> Option<&'w str> {
    let is_use = |line: &str| {
        let code = line.split('#').next().unwrap_or_default();
        let words: Vec<&str> = code.split(|c: char| c.is_whitespace() || ";&|()`'\"$".contains(c)).collect();
        let has = |names: &[&str]| {
            words.iter().any(|word| names.contains(&word.rsplit('/').next().unwrap_or(word)))
        };
        has(&["keepalived", "keepalived.service", "keepalived.pid"]) && has(verbs) && !has(exceptions)
    };
    let has_use = |path: &&String| {
        let file = std::path::Path::new(path).is_file().then(|| std::fs::File::open(path).ok()).flatten();
        let mut text = Vec::new();
        file.is_some_and(|file| file.take(MAX_SCRIPT).read_to_end(&mut text).is_ok())
            && !text.starts_with(b"\x7fELF")
            && String::from_utf8_lossy(&text).lines().any(is_use)
    };
    let script = words.iter().filter(|word| word.starts_with('/')).find(has_use);
    script.or(words.first().filter(|_| is_use(&words.join(" ")))).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_ways_to_stop_keepalived_are_recognized() {
        for (line, stops) in [
            ("pidof nginx || killall keepalived", true),
            ("/usr/bin/systemctl stop keepalived.service", true),
            ("/etc/init.d/keepalived stop", true),
            ("kill $(cat /run/keepalived.pid)", true),
            ("# systemctl stop keepalived", false),
            ("killall -0 nginx || echo down >>/var/log/keepalived.log", false),
        ] {
            assert_eq!(stops_keepalived(&["sh", "-c", line].map(str::to_owned)).is_some(), stops, "{line}");
        }
    }
}
