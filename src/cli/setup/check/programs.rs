//! Finds the programs, users and files that a configuration names, but that the daemon could not use on this host.

use crate::config::hooks::{Deed, Notify};
use crate::config::{Check, Config, Http, Kind};
use crate::io::sys::command::{self, Account};
use std::collections::BTreeSet;

/// A program or a file that a part of the configuration needs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Need<'c> {
    /// With the user who runs it. `None`: the daemon's own.
    Program(&'c [String], Option<&'c str>),
    File(&'c std::path::Path),
}

/// A line for each one, with its remedy.
pub(in crate::cli) fn problems(config: &Config) -> Vec<String> {
    let mut needs: Vec<(String, Need<'_>)> = Vec::new();
    for check in &config.checks {
        needs.extend(of_check(check).into_iter().map(|need| (format!("check {}", check.name), need)));
    }
    for service in config.services.iter() {
        let checks = service.servers.iter().flat_map(|server| &server.checks);
        needs.extend(checks.flat_map(of_check).map(|need| (format!("service {}", service.name), need)));
    }
    for hook in &config.hooks {
        if let Deed::Command(words) = &hook.deed {
            needs.push((format!("hook {}", hook.name), Need::Program(words, hook.user.as_deref())));
        }
    }
    let groups = config.groups.iter().map(|group| (&group.name, &group.notify));
    let instances = config.vip_instances.iter().map(|instance| (&instance.name, &instance.notify));
    for (name, notify) in config.all_vips().map(|vip| (&vip.name, &vip.notify)).chain(groups).chain(instances)
    {
        needs.extend(of_notify(notify).map(|need| (format!("notify program of {name}"), need)));
    }
    if let Some((fifo, words)) = config.fifo.as_ref().and_then(|fifo| Some((fifo, fifo.script.as_ref()?))) {
        needs.push(("notify.fifo_script".into(), Need::Program(words, fifo.user.as_deref())));
    }
    if let Some(commands) = config.files.as_ref().and_then(|files| files.commands.as_ref()) {
        needs.push(("files.test".into(), Need::Program(&commands.test, None)));
        needs.push(("files.reload".into(), Need::Program(&commands.reload, None)));
    }
    let mut seen = BTreeSet::new();
    let needs = needs.iter().filter(|(_, need)| seen.insert(need));
    needs.filter_map(|(what, need)| Some(format!("{what}: {}", problem(need)?))).collect()
}

fn of_check(check: &Check) -> Vec<Need<'_>> {
    fn ca(http: &Http) -> Option<Need<'_>> {
        http.ca.as_deref().map(Need::File)
    }
    match &check.kind {
        Kind::Script(script) => vec![Need::Program(&script.command, Some(&script.user))],
        Kind::Http(http) => ca(http).into_iter().collect(),
        Kind::Nginx(nginx) => {
            let commands = nginx.command.iter().chain(nginx.restart.iter().map(|restart| &restart.command));
            commands
                .map(|words| Need::Program(words, None))
                .chain(nginx.request.as_ref().and_then(ca))
                .collect()
        }
        _ => Vec::new(),
    }
}

fn of_notify(notify: &Notify) -> impl Iterator<Item = Need<'_>> {
    let Notify { master, backup, fault, stop, any, user, alert: _ } = notify;
    let programs = [master, backup, fault, stop, any].into_iter().flatten();
    programs.map(move |program| Need::Program(&program.words, program.user.as_deref().or(user.as_deref())))
}

fn problem(need: &Need<'_>) -> Option<String> {
    let (words, user) = match need {
        Need::File(path) => {
            return std::fs::File::open(path)
                .err()
                .map(|error| format!("{}: {error}; correct the path", path.display()));
        }
        Need::Program(words, user) => {
            (words, user.map_or_else(|| Account::own().ids().0.to_string(), str::to_owned))
        }
    };
    if let Some(fault) = command::file_fault(&words[0]) {
        return Some(format!("{}; {}", fault.what, fault.detail));
    }
    command::trust(words, &user).err().map(|refusal| refusal.to_string())
}
