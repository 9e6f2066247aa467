//! The contents of messages about state changes: for hooks, and for keepalived's notify programs, FIFO and mails.

use crate::config::Config;
use crate::config::hooks::{Notify, Program};
use crate::engine::hooks::{HookState, Kind, StateChange};
use serde::Serialize;

/// Version of the message format. Raise it when a key is removed or changes its meaning.
const SCHEMA: u32 = 1;
/// Maximum length in bytes of a line in the FIFO, for programs that read it for keepalived.
const MAX_LINE: usize = 1024;

/// What a hook receives: as JSON on its standard input, and in environment variables. docs/reference/hooks.md describes the fields.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Message<'a> {
    schema: u32,
    hook: &'a str,
    node: &'a str,
    vip: &'a str,
    /// Without prefix length.
    addresses: &'a [String],
    state: &'static str,
    old_owner: &'a str,
    new_owner: &'a str,
    /// Orders the runs of the old and the new owner. If an API can compare a value, such as a tag, a program can store the epoch
    /// there and refuse a lower one.
    epoch: u64,
    reason: &'a str,
    /// All of it in one sentence.
    text: String,
}

impl<'a> Message<'a> {
    pub(crate) fn new(
        node: &'a str,
        hook: &'a str,
        addresses: &'a [String],
        changed: &'a StateChange,
    ) -> Message<'a> {
        Message {
            schema: SCHEMA,
            hook,
            node,
            vip: &changed.name,
            addresses,
            state: changed.part.word(),
            old_owner: &changed.old_owner,
            new_owner: &changed.new_owner,
            epoch: changed.epoch,
            reason: &changed.reason,
            text: sentence(node, &format!("in the state {}", changed.part.word()), changed),
        }
    }

    /// The message as one line. `is_for_chat`: its text may be shown in a chat.
    pub(crate) fn json(&self, is_for_chat: bool) -> Vec<u8> {
        let text = if is_for_chat { super::webhook::for_chat(&self.text) } else { self.text.clone() };
        let mut line = serde_json::to_vec(&Message { text, ..self.clone() }).unwrap_or_default();
        line.push(b'\n');
        line
    }

    pub(crate) fn environment(&self) -> Vec<(&'static str, String)> {
        [
            ("HACLUSTERD_HOOK", self.hook.to_owned()),
            ("HACLUSTERD_NODE", self.node.to_owned()),
            ("HACLUSTERD_VIP", self.vip.to_owned()),
            ("HACLUSTERD_ADDRESSES", self.addresses.join(" ")),
            ("HACLUSTERD_STATE", self.state.to_owned()),
            ("HACLUSTERD_OLD_OWNER", self.old_owner.to_owned()),
            ("HACLUSTERD_NEW_OWNER", self.new_owner.to_owned()),
            ("HACLUSTERD_EPOCH", self.epoch.to_string()),
            ("HACLUSTERD_REASON", self.reason.to_owned()),
            ("HACLUSTERD_TEXT", self.text.clone()),
        ]
        .map(|(key, value)| (key, value.replace(char::is_control, " ")))
        .into()
    }
}

fn kind_word(kind: Kind) -> &'static str {
    match kind {
        Kind::Vip | Kind::Router => "INSTANCE",
        Kind::Group => "GROUP",
    }
}

/// Returns the line for keepalived's FIFO, such as `INSTANCE "VI_1" MASTER 100`.
pub(super) fn fifo_line(changed: &StateChange) -> String {
    let StateChange { kind, name, part, priority, .. } = changed;
    let mut line = format!("{} \"{name}\" {} {priority}\n", kind_word(*kind), part.vrrp());
    line.truncate(MAX_LINE); // never cuts a line, because names are short
    line
}

/// Returns the programs that keepalived would run, in its order, each with its user.
pub(super) fn programs(notify: &Notify, changed: &StateChange) -> Vec<Program> {
    let own = match changed.part {
        HookState::Owner => &notify.master,
        HookState::Backup => &notify.backup,
        HookState::Fault => &notify.fault,
        HookState::Stop => &notify.stop,
    };
    let mut any = notify.any.clone();
    if let Some(any) = &mut any {
        let more =
            [kind_word(changed.kind), &changed.name, changed.part.vrrp(), &changed.priority.to_string()];
        any.words.extend(more.map(str::to_owned));
    }
    let with_user = |program: Program| Program { user: program.user.or(notify.user.clone()), ..program };
    own.iter().cloned().chain(any).map(with_user).collect()
}

/// Returns the notify settings of the VIP, virtual router or group that has changed. `None`: it is no longer configured.
pub(super) fn notify_of<'c>(config: &'c Config, changed: &StateChange) -> Option<&'c Notify> {
    let named = |name: &String| *name == changed.name;
    match changed.kind {
        Kind::Vip => config.vips.iter().find(|vip| named(&vip.name)).map(|vip| &vip.notify),
        Kind::Router => match config.instances().find(|router| router.instance_name() == changed.name) {
            Some(router) => Some(&router.vip.notify),
            None => config.vip_instances.iter().find(|it| named(&it.name)).map(|it| &it.notify),
        },
        Kind::Group => config.groups.iter().find(|group| named(&group.name)).map(|group| &group.notify),
    }
}

/// Whether this is a group that the configuration does not name. A `[[vrrp]]` with IPv4 and IPv6 addresses forms one.
pub(super) fn is_unnamed_group(config: &Config, changed: &StateChange) -> bool {
    let same = |name: &String| *name == changed.name;
    changed.kind == Kind::Group
        && config.routers.iter().any(|router| same(&router.vip.name))
        && !config.groups.iter().any(|group| same(&group.name))
}

/// Returns the subject of a mail, which is keepalived's, and its text.
pub(super) fn mail(router_id: &str, node: &str, changed: &StateChange) -> (String, String) {
    let StateChange { kind, name, part, .. } = changed;
    let what = if *kind == Kind::Group { "Group" } else { "Instance" };
    let subject = format!("[{router_id}] VRRP {what} {name} - Entering {} state", part.vrrp());
    (subject, sentence(node, part.vrrp(), changed) + "\r\n")
}

/// For example `web is MASTER on lb1: priority 150 > 100`.
fn sentence(node: &str, state: &str, StateChange { name, reason, .. }: &StateChange) -> String {
    let colon = if reason.is_empty() { "" } else { ": " };
    format!("{name} is {state} on {node}{colon}{reason}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn changed(kind: Kind, name: &str, part: HookState) -> StateChange {
        StateChange {
            kind,
            name: name.into(),
            part,
            priority: 100,
            old_owner: "lb2".into(),
            new_owner: "lb1".into(),
            epoch: 7,
            reason: "priority 100 > 90".into(),
        }
    }

    fn config() -> Config {
        let text = "[node]\nname = 'lb1'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n\
                    [[vip]]\nname = 'web'\naddresses = ['10.0.0.9/24', 'fd00::9']\nnotify_master = ['/m', 'a']\nnotify = ['/n', 'b c']\n\
                    [[vrrp]]\nname = 'both'\nvrid = 1\naddresses = ['10.0.0.8', 'fd00::8']";
        Config::parse(text, Path::new("t")).unwrap()
    }

    #[test]
    fn notify_programs_get_the_arguments_of_keepalived() {
        let config = config();
        let words = |kind, part| {
            let changed = changed(kind, "web", part);
            let all = programs(&config.vips[0].notify, &changed);
            (all.iter().map(|program| program.words.join("|")).collect::<Vec<_>>(), fifo_line(&changed))
        };
        let (all, line) = words(Kind::Vip, HookState::Owner);
        assert_eq!(all, ["/m|a", "/n|b c|INSTANCE|web|MASTER|100"]);
        assert_eq!(line, "INSTANCE \"web\" MASTER 100\n");
        let (all, line) = words(Kind::Group, HookState::Fault);
        assert_eq!(all, ["/n|b c|GROUP|web|FAULT|100"]);
        assert_eq!(line, "GROUP \"web\" FAULT 100\n");
    }

    #[test]
    fn json_and_environment_of_a_hook_are_equal() {
        let addresses = ["10.0.0.9", "fd00::9"].map(String::from);
        let changed = changed(Kind::Vip, "web", HookState::Owner);
        let message = Message::new("lb1", "cloud", &addresses, &changed);
        let json: serde_json::Value = serde_json::from_slice(&message.json(false)).unwrap();
        for (key, value) in message.environment() {
            let key = key.trim_start_matches("HACLUSTERD_").to_lowercase();
            let shown = match &json[&key] {
                serde_json::Value::String(text) => text.clone(),
                serde_json::Value::Array(all) => {
                    all.iter().map(|one| one.as_str().unwrap()).collect::<Vec<_>>().join(" ")
                }
                other => other.to_string(),
            };
            assert_eq!(shown, value, "{key}");
        }
        assert_eq!(
            (&json["schema"], &json["addresses"][1], &json["state"]),
            (&1.into(), &"fd00::9".into(), &"owner".into())
        );
        assert_eq!(json.as_object().unwrap().len(), message.environment().len() + 1);
    }

    #[test]
    fn group_without_a_name_is_recognized() {
        assert!(is_unnamed_group(&config(), &changed(Kind::Group, "both", HookState::Owner)));
        assert!(!is_unnamed_group(&config(), &changed(Kind::Router, "both", HookState::Owner)));
    }

    #[test]
    fn mail_has_the_subject_of_keepalived() {
        let (subject, text) = mail("R1", "lb1", &changed(Kind::Router, "VI_1", HookState::Owner));
        assert_eq!(subject, "[R1] VRRP Instance VI_1 - Entering MASTER state");
        assert_eq!(text, "VI_1 is MASTER on lb1: priority 100 > 90\r\n");
        let (subject, _) = mail("R1", "lb1", &changed(Kind::Group, "G1", HookState::Fault));
        assert_eq!(subject, "[R1] VRRP Group G1 - Entering FAULT state");
    }
}
