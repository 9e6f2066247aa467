//! Fills in values that a keepalived.conf can leave out, because keepalived finds them on the host.

use super::write::Node;
use crate::config::secret::shown_command;
use keepalived_conf::model::{Command, Model, Settings, TrackKind, Value, Watch};
use keepalived_conf::{Findings, Kind};
use std::collections::BTreeSet;

/// The user that keepalived runs programs as, if the file names none and this user exists.
const SCRIPT_USER: &str = "keepalived_script";

/// Sets the interface of each instance and the user of each program. Programs whose user does not exist are left out, as in
/// keepalived.
pub fn set(model: &mut Model, node: &Node, findings: &mut Findings) {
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
