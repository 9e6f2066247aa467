//! `prepare-unit`: adapts the newly installed `haclusterd.service` to this host. The packages run it before they
//! restart the daemon.

use super::running;
use crate::cli::{fail, print};
use crate::io::sys::command::{Account, command};
use std::fs;
use std::path::{Path, PathBuf};

const UNIT: &str = "haclusterd.service";
const HANDOVER: &str = "haclusterd-handover.service";
/// It resets all earlier assertions, so its name sorts before the site's own drop-ins. `postrm` removes it.
const DROP_IN: &str = "/etc/systemd/system/haclusterd.service.d/00-state-directory.conf";
const USUAL_IDENTITY: &str = "/var/lib/haclusterd/identity.pem";

pub(in crate::cli) fn prepare() -> u8 {
    let pid = property("MainPID").parse().ok().filter(|pid| *pid != 0);

    // Otherwise, only the daemon's next start would start this unit, and a shutdown may come first.
    if pid.is_some() && property("Wants").split_whitespace().any(|unit| unit == HANDOVER) {
        // It fails if the operator has masked the unit.
        let _ = systemctl(&["start", "--no-block", HANDOVER]);
    }

    let state_dir = match pid.map(running::options) {
        Some(Ok((paths, _))) => Some(paths.state_dir),
        _ => state_dir_in(&property("Environment")),
    };
    match state_dir.as_deref().map(allow_start_with) {
        Some(Err(error)) => fail(&error),
        _ => 0,
    }
}

/// Writes the drop-in if the node's key is in this directory, but the unit's assertion would fail.
fn allow_start_with(state_dir: &Path) -> Result<(), String> {
    let identity = state_dir.join("identity.pem");
    if !identity.exists() || Path::new(USUAL_IDENTITY).exists() {
        return Ok(());
    }

    let identity = identity.display().to_string().replace('%', "%%");
    // `systemctl show` cannot print assertions.
    if !needs_usual_identity(&systemctl(&["cat", UNIT]).unwrap_or_default(), &identity) {
        return Ok(());
    }

    let text = format!(
        "# Written by the package haclusterd, because the daemon has another state directory.\n\
         # The unit starts if one of these files exists.\n\
         [Unit]\n\
         AssertPathExists=\n\
         AssertPathExists=|{identity}\n\
         AssertPathExists=|{USUAL_IDENTITY}\n"
    );
    fs::create_dir_all(Path::new(DROP_IN).with_file_name(""))
        .and_then(|()| fs::write(DROP_IN, text))
        .map_err(|error| format!("cannot write {DROP_IN}, which {UNIT} needs to start: {error}"))?;
    print::text(&format!(
        "wrote {DROP_IN}, so that {UNIT} starts with the state directory {}\n",
        state_dir.display()
    ));
    systemctl(&["daemon-reload"]).map(drop)
}

/// Whether the unit asserts the usual file, and does not accept `identity` instead. `unit`: its text and its drop-ins.
fn needs_usual_identity(unit: &str, identity: &str) -> bool {
    let mut required = Vec::new();
    let mut alternatives = Vec::new();
    for (key, value) in unit.lines().filter_map(|line| line.split_once('=')) {
        let key = key.trim();
        let value = value.trim();
        if key.starts_with("Assert") && value.is_empty() {
            required.clear();
            alternatives.clear();
        } else if key == "AssertPathExists" {
            match value.strip_prefix('|') {
                Some(path) => alternatives.push(path),
                None => required.push(value),
            }
        }
    }

    required.contains(&USUAL_IDENTITY)
        || (alternatives.contains(&USUAL_IDENTITY) && !alternatives.contains(&identity))
}

/// The state directory that the unit's property `Environment` names, if any.
fn state_dir_in(environment: &str) -> Option<PathBuf> {
    let variables = shlex::split(environment)?;
    let value = variables.iter().find_map(|variable| variable.strip_prefix("HACLUSTERD_STATE_DIR="))?;
    Some(Path::new("/").join(value))
}

/// A property of the daemon's unit. Empty if systemd does not answer.
fn property(name: &str) -> String {
    systemctl(&["show", "--value", "--property", name, UNIT]).unwrap_or_default()
}

/// Returns what `systemctl` prints.
pub(super) fn systemctl(arguments: &[&str]) -> Result<String, String> {
    let words: Vec<String> = ["systemctl"].iter().chain(arguments).map(ToString::to_string).collect();
    let output = command(&words, Account::own())?.output().map_err(|error| format!("systemctl: {error}"))?;
    if !output.status.success() {
        let why = String::from_utf8_lossy(&output.stderr);
        return Err(format!("`{}` has failed: {}", words.join(" "), why.trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_in_is_only_needed_while_the_usual_assertion_applies() {
        let shipped = include_str!("../../../deploy/haclusterd.service");
        let usual = format!("AssertPathExists=\nAssertPathExists=|{USUAL_IDENTITY}");
        for (drop_in, is_needed) in [
            ("", true),
            ("# AssertPathExists=", true),
            ("AssertPathExists=|/srv/identity.pem", true),
            ("AssertPathExists=\nAssertPathExists=/srv/identity.pem", false),
            (" AssertHost = ", false),
            (&format!("{usual}\nAssertPathExists=|!/run/haclusterd"), true),
            (&format!("{usual}\nAssertPathExists=|/srv/identity.pem"), false),
        ] {
            let unit = format!("{shipped}[Unit]\n{drop_in}");
            assert_eq!(needs_usual_identity(&unit, "/srv/identity.pem"), is_needed, "{drop_in}");
        }
    }

    #[test]
    fn state_directory_is_read_from_the_environment() {
        assert_eq!(state_dir_in("A=1 \"HACLUSTERD_STATE_DIR=/srv/a b\""), Some("/srv/a b".into()));
        assert_eq!(state_dir_in("RUST_LOG=debug"), None);
    }
}
