//! `notify…`, `[[group]]`, `[notify]`, `[[setup]]`, `[[hook]]` and `[mail]`.

use super::section::Section;
use super::types::texts;
use super::values::vip_name;
use crate::config::error::{Fault, Problems};
use crate::config::hooks::{
    AlertFormat, Deed, Fifo, Group, Hook, Instance, Login, Mail, Notify, Proxy, Security, Setup, Webhook,
    known_vip,
};
use crate::config::key::{self, KeySpec};

/// Maximum number of hooks of a node. Each of them can run for every VIP at the same time.
const MAX_HOOKS: usize = 16;
/// Mail servers expect TLS from the first byte on this port (RFC 8314).
const SMTPS_PORT: u16 = 465;

/// The `notify…` keys of a VIP, virtual router or group.
pub(super) fn notify(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Notify {
    Notify {
        master: s.read(problems, key::vip::NOTIFY_MASTER),
        backup: s.read(problems, key::vip::NOTIFY_BACKUP),
        fault: s.read(problems, key::vip::NOTIFY_FAULT),
        stop: s.read(problems, key::vip::NOTIFY_STOP),
        any: s.read(problems, key::vip::NOTIFY),
        user: s.read(problems, key::vip::NOTIFY_USER),
        alert: s.get(problems, key::vip::SMTP_ALERT),
    }
}

pub(in crate::config) fn groups(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for mut s in file.tables(problems, key::root::GROUP) {
        let name = s.require(problems, key::group::NAME);
        let notify = notify(&mut s, problems);
        if let Some(name) = name {
            if groups.iter().any(|group| group.name == name) {
                let fault = Fault::new(format!("{name} is used twice"), "give each group its own name");
                s.report(problems, key::group::NAME, fault);
            }
            groups.push(Group { name, notify });
        }
        s.report_unknown_keys(problems);
    }
    groups
}

pub(in crate::config) fn instances(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Vec<Instance> {
    let mut instances: Vec<Instance> = Vec::new();
    for mut s in file.tables(problems, key::root::INSTANCE) {
        let name = s.require(problems, key::instance::NAME);
        let vip = s.require(problems, key::instance::VIP);
        let group = s.read(problems, key::instance::GROUP);
        let notify = notify(&mut s, problems);

        if let Some((name, vip)) = name.zip(vip) {
            if instances.iter().any(|other| other.name == name) {
                let fault = Fault::new(format!("{name} is used twice"), "give each instance its own name");
                s.report(problems, key::instance::NAME, fault);
            }
            instances.push(Instance { name, vip, group, notify });
        }
        s.report_unknown_keys(problems);
    }
    instances
}

pub(in crate::config) fn fifo(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Fifo> {
    let mut s = file.optional_table(problems, key::root::NOTIFY)?;
    let path = s.require(problems, key::notify::FIFO);
    let script = s.read(problems, key::notify::FIFO_SCRIPT);
    let user = s.read(problems, key::notify::USER);
    s.report_unknown_keys(problems);
    Some(Fifo { path: path?, script, user })
}

pub(in crate::config) fn setups(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Vec<Setup> {
    let mut setups = Vec::new();
    for mut s in file.tables(problems, key::root::SETUP) {
        let (start, stop) = (s.read(problems, key::setup::START), s.read(problems, key::setup::STOP));
        let user = s.read(problems, key::setup::USER);
        let timeout = s.get(problems, key::setup::TIMEOUT);
        if !s.has(key::setup::START) && !s.has(key::setup::STOP) {
            s.report(problems, key::setup::START, key::setup::START.missing());
        }
        s.report_unknown_keys(problems);
        setups.push(Setup { start, stop, user, timeout });
    }
    setups
}

/// `vips` are the names that a hook may use. `None`: any, because the cluster settings may add VIPs later.
pub(in crate::config) fn hooks(
    file: &mut Section<'_>,
    problems: &mut Problems<'_>,
    vips: Option<&[String]>,
) -> Vec<Hook> {
    read_hooks(file, problems, vips, true)
}

/// Reports the mistakes in the hooks of the cluster settings. These may leave the URL to the nodes' files.
pub(in crate::config) fn shared_hooks(settings: &mut Section<'_>, problems: &mut Problems<'_>) {
    read_hooks(settings, problems, None, false);
}

fn read_hooks(
    file: &mut Section<'_>,
    problems: &mut Problems<'_>,
    vips: Option<&[String]>,
    needs_deed: bool,
) -> Vec<Hook> {
    let (mut hooks, mut names) = (Vec::new(), Vec::new());
    for mut s in file.tables(problems, key::root::HOOK) {
        let name = s.require(problems, key::hook::NAME);
        if let Some(name) = name.as_ref().filter(|name| names.contains(*name)) {
            let fault = Fault::new(format!("{name} is used twice"), "give each hook its own name");
            s.report(problems, key::hook::NAME, fault);
        }
        names.extend(name.clone());
        hooks.extend(hook(&mut s, problems, name, vips));
        if s.has(key::hook::COMMAND) == s.has(key::hook::WEBHOOK) && (needs_deed || s.has(key::hook::COMMAND))
        {
            let remedy = "write command = [\"/usr/local/sbin/move-address\"] or webhook = \"https://…\"";
            let fault = Fault::new("exactly one of command and webhook is required", remedy);
            s.report(problems, key::hook::COMMAND, fault);
        }
        s.report_unknown_keys(problems);
    }
    if names.len() > MAX_HOOKS {
        let fault = Fault::new(format!("{} hooks", names.len()), format!("the maximum is {MAX_HOOKS}"));
        file.report(problems, key::root::HOOK, fault);
    }
    hooks
}

fn hook(
    s: &mut Section<'_>,
    problems: &mut Problems<'_>,
    name: Option<String>,
    known: Option<&[String]>,
) -> Option<Hook> {
    let command = s.read(problems, key::hook::COMMAND);
    let webhook = webhook(s, problems);
    let vips = s.read_with(
        problems,
        key::hook::VIPS,
        texts(|vip| known.map_or_else(|| vip_name(vip), |known| known_vip(vip, known))),
    );
    let user = s.read(problems, key::hook::USER);
    let timeout = s.get(problems, key::hook::TIMEOUT);
    let reconcile = s.read(problems, key::hook::RECONCILE);
    if webhook.is_some() && user.is_some() {
        let fault = Fault::new("has no effect with webhook", "remove it, or write command = […]");
        s.report(problems, key::hook::USER, fault);
    }
    let alerts = alerts(s, problems);
    let deed = command.map(Deed::Command).or(webhook.map(Deed::Webhook))?;
    Some(Hook { name: name?, deed, vips, user, timeout, reconcile, alerts })
}

/// The keys `webhook`, `headers` and `proxy` of a hook.
fn webhook(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Webhook> {
    let url = s.read(problems, key::hook::WEBHOOK);
    let headers = s.read(problems, key::hook::HEADERS).unwrap_or_default();
    let proxy = s.read(problems, key::hook::PROXY).unwrap_or(Proxy::FromEnvironment);
    for key in [key::hook::HEADERS as &KeySpec, key::hook::PROXY] {
        if s.has(key) && !s.has(key::hook::WEBHOOK) {
            let fault =
                Fault::new("requires webhook in the same table", "add webhook = \"https://…\", or remove it");
            s.report(problems, key, fault);
        }
    }
    let url = url?;
    if url.login.is_some() && headers.iter().any(|(name, _)| name == "authorization") {
        let fault = Fault::new("Authorization conflicts with the login in the URL", "remove one of them");
        s.report(problems, key::hook::HEADERS, fault);
    }
    Some(Webhook { headers, proxy, ..url })
}

/// The keys `alerts` and `format` of a hook.
fn alerts(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<AlertFormat> {
    let is_on = s.get(problems, key::hook::ALERTS);
    let format = s.read(problems, key::hook::FORMAT);
    if format.is_some() && !is_on {
        let fault = Fault::new("only applies to alerts", "add alerts = true, or remove it");
        s.report(problems, key::hook::FORMAT, fault);
    } else if format.is_some() && s.has(key::hook::COMMAND) {
        let fault = Fault::new("has no effect with command", "remove it, or write webhook = \"https://…\"");
        s.report(problems, key::hook::FORMAT, fault);
    }
    for key in [key::hook::VIPS as &KeySpec, key::hook::RECONCILE] {
        if is_on && s.has(key) {
            s.report(
                problems,
                key,
                Fault::new(
                    "has no effect with alerts = true, which are about the whole cluster",
                    "remove it",
                ),
            );
        }
    }
    is_on.then(|| format.unwrap_or_else(|| key::hook::FORMAT.default_value()))
}

/// The keys `username` and `password` of the mail.
fn login(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Login> {
    if !s.has(key::mail::USERNAME) && !s.has(key::mail::PASSWORD) {
        // So that they are suggested for a misspelled key.
        s.mark_known(key::mail::USERNAME);
        s.mark_known(key::mail::PASSWORD);
        return None;
    }
    let username = s.require(problems, key::mail::USERNAME);
    let password = s.require(problems, key::mail::PASSWORD);
    Some(Login { username: username?, password: password? })
}

pub(in crate::config) fn mail(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Mail> {
    let mut s = file.optional_table(problems, key::root::MAIL)?;
    let server = s.require(problems, key::mail::SERVER);
    let security = s.read(problems, key::mail::TLS);
    let from = s.require(problems, key::mail::FROM);
    let to = s.require(problems, key::mail::TO);
    let hello = s.read(problems, key::mail::HELLO);
    let router_id = s.read(problems, key::mail::ROUTER_ID);
    let timeout = s.get(problems, key::mail::TIMEOUT);
    let login = login(&mut s, problems);
    let alerts = s.get(problems, key::mail::ALERTS);
    s.report_unknown_keys(problems);
    let (host, port) = server?;
    let security = security.unwrap_or(if port == SMTPS_PORT { Security::Tls } else { Security::Starttls });
    Some(Mail { host, port, security, from: from?, to: to?, hello, router_id, login, alerts, timeout })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::config::hooks::{Program, Security};
    use crate::config::parse::types::SECOND;
    use std::path::Path;

    fn parse(more: &str) -> Result<Config, String> {
        let text = format!(
            "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n[[vip]]\nname = 'web'\naddresses = ['10.0.0.9']\n{more}"
        );
        Config::parse(&text, Path::new("t.toml")).map_err(|error| error.to_string())
    }

    #[test]
    fn all_keys_for_notifications_are_read() {
        let config = parse(
            "notify = ['/x', 'a b']\nnotify_user = 'nobody:adm'\nsmtp_alert = true\n\
             notify_fault = { command = '/f', user = 'daemon' }\n\
             [[vrrp]]\nname = 'VI_1'\nvrid = 1\naddresses = ['10.0.0.8']\ngroup = 'G'\nnotify_master = '/m'\n\
             [[group]]\nname = 'G'\nnotify_stop = ['/s']\n[notify]\nfifo = '/run/f'\nfifo_script = ['/r']\n\
             [mail]\nserver = '[fd00::1]:25'\nfrom = 'a@b'\nto = 'c@d'",
        )
        .unwrap();
        let vip = &config.vips[0].notify;
        assert_eq!(
            (vip.any.as_ref().map(|program| program.words.join("|")), vip.alert),
            (Some("/x|a b".into()), true)
        );
        let fault = Program { words: vec!["/f".into()], user: Some("daemon".into()) };
        assert_eq!(vip.fault, Some(fault));
        assert_eq!(vip.user.as_deref(), Some("nobody:adm"));
        assert_eq!(config.routers[0].vip.notify.master.as_ref().unwrap().words, ["/m"]);
        assert_eq!(config.groups[0].notify.stop.as_ref().unwrap().words, ["/s"]);
        assert_eq!(config.fifo.unwrap().path, Path::new("/run/f"));
        let mail = config.mail.unwrap();
        assert_eq!((mail.host.as_str(), mail.port, mail.security), ("fd00::1", 25, Security::Starttls));
    }

    #[test]
    fn mail_to_port_465_uses_tls_unless_the_key_says_otherwise() {
        for (keys, expected) in [
            ("server = 'h:465'", Security::Tls),
            ("server = 'h:587'", Security::Starttls),
            ("server = 'h:465'\ntls = 'starttls'", Security::Starttls),
        ] {
            let config = parse(&format!("[mail]\nfrom = 'a@b'\nto = 'c@d'\n{keys}")).unwrap();
            assert_eq!(config.mail.unwrap().security, expected, "{keys}");
        }
    }

    #[test]
    fn hook_has_a_command_or_a_webhook() {
        let config = parse(
            "[[hook]]\nname = 'a'\ncommand = ['/a']\nvips = ['web']\nreconcile = '1m'\n\
             [[hook]]\nname = 'b'\nwebhook = 'https://api.example.com:8443?x=1'",
        );
        let hooks = config.unwrap().hooks;
        assert_eq!((hooks[0].timeout, hooks[0].reconcile), (SECOND * 30, Some(SECOND * 60)));
        assert!(hooks[0].is_for("web") && !hooks[0].is_for("mail") && hooks[1].is_for("mail"));
        let Deed::Webhook(webhook) = &hooks[1].deed else { panic!() };
        assert_eq!(
            (webhook.host.as_str(), webhook.port, webhook.path.expose()),
            ("api.example.com", 8443, "/?x=1")
        );
    }

    #[test]
    fn mistakes_are_reported() {
        for (more, message) in [
            ("notify = ['x']", "t.toml:8: vip.notify: expected an absolute path for the program, got \"x\""),
            ("notify = { user = 'nobody' }", "vip.notify: command is missing; write { command ="),
            ("notify_mster = ['/x']", "did you mean notify_master?"),
            ("[[group]]\nname = 'G'\n[[group]]\nname = 'G'", "group.name: G is used twice"),
            ("[notify]\nfifo_script = ['/x']", "notify.fifo: missing"),
            ("[[hook]]\nname = 'a'", "hook.command: exactly one of command and webhook is required"),
            (
                "[[hook]]\nname = 'a'\ncommand = '/a'\nwebhook = 'http://x/'",
                "exactly one of command and webhook",
            ),
            (
                "[[hook]]\nname = 'a'\ncommand = '/a'\nvips = ['wbe']",
                "no VIP is named wbe; did you mean web?",
            ),
            ("[[hook]]\nname = 'a'\nwebhook = 'ftp://x/'", "expected a URL such as https://HOST[:PORT]/PATH"),
            ("[[hook]]\nname = 'a'\nwebhook = 'http://x/'\nuser = 'nobody'", "has no effect with webhook"),
            (
                "[[hook]]\nname = 'a'\nwebhook = 'http://x/'\nformat = 'ntfy'",
                "hook.format: only applies to alerts",
            ),
            (
                "[[hook]]\nname = 'a'\ncommand = '/a'\nalerts = true\nvips = ['web']",
                "hook.vips: has no effect",
            ),
            ("[mail]\nserver = 'x:25'\nfrom = 'a@b'\nto = 'c@d'\nusername = 'u'", "mail.password: missing"),
            ("[mail]\nserver = 'x:25'\nfrom = 'a@b'\nto = 'c@d'\npasword = 'u'", "did you mean password?"),
            ("[mail]\nserver = 'x'\nfrom = 'a@b'\nto = 'c@d'", "mail.server: expected HOST:PORT, got \"x\""),
            ("[mail]\nserver = 'x:25'\nfrom = 'ab'\nto = []", "mail.to: 0 addresses; write 1 to 16"),
        ] {
            let error = parse(more).unwrap_err();
            assert!(error.contains(message), "{message} is not in\n{error}");
        }
        let many: String = (0..17).map(|n| format!("[[hook]]\nname = 'h{n}'\ncommand = '/a'\n")).collect();
        assert!(parse(&many).unwrap_err().contains("hook: 17 hooks; the maximum is 16"));
    }

    #[test]
    fn notifications_without_effect_give_a_warning() {
        let advice = parse("smtp_alert = true\n[[group]]\nname = 'G'\nnotify = '/x'").unwrap().advice();
        assert!(advice[0].starts_with("G: no [[vrrp]] has group = \"G\""), "{advice:?}");
        assert!(advice[1].starts_with("web: smtp_alert needs a [mail] table"), "{advice:?}");
    }

    #[test]
    fn line_break_in_a_value_for_a_server_is_reported() {
        for table in [
            "[mail]\nserver = \"a|b:25\"\nfrom = 'a@b'\nto = 'c@d'",
            "[mail]\nserver = 'a:25'\nfrom = \"a@b|c\"\nto = 'c@d'",
            "[mail]\nserver = 'a:25'\nfrom = 'a@b'\nto = \"c@d|e\"",
            "[[hook]]\nname = 'a'\nwebhook = \"http://h/a|b\"",
            "[[hook]]\nname = 'a'\nwebhook = 'http://h/'\nheaders = { a = \"b|c\" }",
            "[[hook]]\nname = 'a'\nwebhook = 'http://h/'\nheaders = { \"a|b\" = 'c' }",
            "[[hook]]\nname = 'a'\nwebhook = 'http://h/'\nproxy = \"http://u|v:p@h:1\"",
            "[[check]]\nkind = 'http'\nurl = \"http://127.0.0.1/a|b\"",
            "[[check]]\nkind = 'http'\nurl = 'http://127.0.0.1/'\nhost = \"a|b\"",
            "[[group]]\nname = \"a|b\"",
        ] {
            parse(&table.replace('|', "")).unwrap();
            for end in ["\\r", "\\n", "\\u0000"] {
                assert!(parse(&table.replace('|', end)).is_err(), "{table}");
            }
        }

        let config =
            parse("[mail]\nserver = 'a:25'\nfrom = 'a@b'\nto = 'c@d'\nhello = \"a\\nRSET\"").unwrap();
        assert!(config.advice()[0].starts_with("mail.hello: is cut "));
    }
}
