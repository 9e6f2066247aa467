//! Fills in values that a keepalived.conf can leave out, because keepalived finds them on the host.

use super::write::Node;
use crate::config::secret::shown_command;
use keepalived_conf::model::{Command, Model, Settings, TrackKind, Value, Watch};
use keepalived_conf::{Finding, Findings, Kind};
use std::collections::BTreeSet;

/// The user that keepalived runs programs as, if the file names none and this user exists.
const SCRIPT_USER: &str = "keepalived_script";

/// Returns a warning for each script that keepalived drops for lack of its default user, but haclusterd runs.
/// Call this before the translation, which sets the users.
///
/// These are not among the file's findings, so that they change no exit code.
pub(crate) fn scripts_that_keepalived_drops(model: &Model, node: &Node) -> Vec<Finding> {
    if !model.global.script_security || model.global.script_user.is_some() || (node.has_account)(SCRIPT_USER)
    {
        return Vec::new();
    }

    let mut commands = Vec::from_iter(model.all_commands());
    for tracker in &model.trackers {
        // This script becomes a check of a port.
        if let Watch::Script { command, tcp: Some(_), .. } = &tracker.watch {
            commands.push(command);
        }
    }

    let mut warnings = Findings::default();
    for command in commands.into_iter().filter(|command| command.user.is_none()) {
        let what = format!(
            "keepalived ignores {} because there is no user {SCRIPT_USER}, but haclusterd runs it as root",
            shown_command(&command.words)
        );
        let remedy = "remove the script, or test it and write `script_user root` in global_defs";
        warnings.add(Kind::Differs, &command.at, what, remedy);
    }
    warnings.all
}

/// Sets the interface of each instance and the user of each program. Programs whose user does not exist are left out, as in
/// keepalived.
pub(crate) fn set(model: &mut Model, node: &Node, findings: &mut Findings) {
    for instance in model.instances.iter_mut().filter(|instance| instance.interface.is_none()) {
        instance.interface = instance.source.as_ref().and_then(|(_, source)| (node.interface_with)(*source));
    }
    let usual = if (node.has_account)(SCRIPT_USER) { SCRIPT_USER } else { "root" };
    let default = model.global.script_user.clone().unwrap_or_else(|| usual.to_owned());
    let set_user = |command: &mut Command, findings: &mut Findings| {
        let user = command.user.get_or_insert_with(|| default.clone());
        let exists = (node.has_account)(user);
        if !exists {
            let what = format!("{} is left out: there is no user {user}", shown_command(&command.words));
            let remedy = match user.contains(['>', '<', '|', '&', ';']) {
                true => "no shell runs the command; write \"/bin/sh -c 'COMMAND > FILE'\"",
                false => {
                    "correct the words after the command, or create the user; keepalived ignores the program too"
                }
            };
            findings.add(Kind::Invalid, &command.at, what, remedy);
        }
        exists
    };
    let mut removed = BTreeSet::new();
    model.trackers.retain_mut(|tracker| {
        let is_usable = match &mut tracker.watch {
            Watch::Script { command, tcp: None, .. } => set_user(command, findings),
            _ => true,
        };
        if !is_usable {
            removed.insert(tracker.name.clone());
        }
        is_usable
    });
    let instances = model.instances.iter_mut().map(|instance| (&mut instance.tracks, &mut instance.notify));
    let groups = model.groups.iter_mut().map(|group| (&mut group.tracks, &mut group.notify));
    for (tracks, notify) in instances.chain(groups) {
        tracks.retain(|track| track.kind != TrackKind::Script || !removed.contains(&track.name));
        notify.programs.retain_mut(|(_, command)| set_user(command, findings));
        let mut seen = BTreeSet::new();
        notify.programs.retain(|(key, command)| {
            let is_first = seen.insert(*key);
            if !is_first {
                let remedy = "remove one; keepalived runs the first one too";
                findings.add(Kind::Invalid, &command.at, format!("{key} is given twice"), remedy);
            }
            is_first
        });
    }
    let mut set_users = |settings: &mut Settings| {
        settings.retain(
            |_, value| if let Value::Command(command) = value { set_user(command, findings) } else { true },
        );
    };
    for server in &mut model.virtual_servers {
        set_users(&mut server.settings);
        for real in &mut server.real_servers {
            set_users(&mut real.settings);
            real.checkers.iter_mut().for_each(|checker| set_users(&mut checker.settings));
        }
    }
    let global = &mut model.global;
    global.fifo_script.take_if(|command| !set_user(command, findings));
    for script in [&mut global.startup_script, &mut global.shutdown_script] {
        script.take_if(|command| !set_user(command, findings));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn keepalived_only_drops_a_secured_script_without_any_user() {
        const SECURE: &str = "enable_script_security";

        for (global, script, has_default_user, warnings) in [
            (SECURE, "/bin/false", false, 1),
            (SECURE, "\"</dev/tcp/127.0.0.1/80\"", false, 1),
            (SECURE, "/bin/false", true, 0),
            (SECURE, "/bin/false\nuser root", false, 0),
            ("enable_script_security\nscript_user root", "/bin/false", false, 0),
            ("", "/bin/false", false, 0),
        ] {
            let text = format!("global_defs {{\n{global}\n}}\nvrrp_script old {{\nscript {script}\n}}\n");
            let read = keepalived_conf::read_stream(text.as_bytes(), Path::new("conf"), "lb1");
            let node = Node {
                name: "lb1".into(),
                listen: ([127, 0, 0, 1], 7946).into(),
                has_account: if has_default_user { |_| true } else { |user| user == "root" },
                interface_with: |_| None,
            };

            assert_eq!(scripts_that_keepalived_drops(&read.model, &node).len(), warnings, "{text}");
        }
    }
}
