//! `notify…`, `[[group]]`, `[notify]`, `[[setup]]`, `[[hook]]` and `[mail]`.

use super::check::{command_line, short_text};
use super::section::{Section, boolean, text, texts};
use super::{SECOND, absolute, optional_table, time, values, vip_name};
use crate::config::error::{Fault, Problems};
use crate::config::hooks::{
    AlertFormat, Deed, Fifo, Group, Hook, Login, Mail, Notify, Program, Security, Setup, Webhook, Words,
};
use std::time::Duration;
use toml::de::DeValue;

/// Maximum number of hooks of a node. Each of them can run for every VIP at the same time.
const MAX_HOOKS: usize = 16;
const MAX_RECIPIENTS: usize = 16;
const MAX_PASSWORD: usize = 1024;
const DAY: Duration = Duration::from_secs(24 * 3600);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The `notify…` keys of a VIP, virtual router or group.
pub(super) fn notify(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Notify {
    Notify {
        master: s.read(problems, "notify_master", notify_program),
        backup: s.read(problems, "notify_backup", notify_program),
        fault: s.read(problems, "notify_fault", notify_program),
        stop: s.read(problems, "notify_stop", notify_program),
        any: s.read(problems, "notify", notify_program),
        user: s.read(problems, "notify_user", text(short_text)),
        alert: s.read(problems, "smtp_alert", boolean).unwrap_or(false),
    }
}

pub(super) fn groups(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for mut s in file.tables(problems, "group") {
        let name = s.require(problems, "name", "\"G1\"", text(vip_name));
        let notify = notify(&mut s, problems);
        if let Some(name) = name {
            if groups.iter().any(|group| group.name == name) {
                let fault = Fault::new(format!("{name} is used twice"), "give each group its own name");
                s.report(problems, "name", fault);
            }
            groups.push(Group { name, notify });
        }
        s.report_unknown_keys(problems);
    }
    groups
}

pub(super) fn fifo(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Fifo> {
    let mut s = optional_table(file, problems, "notify")?;
    let path = s.require(problems, "fifo", "\"/run/haclusterd/notify\"", text(absolute));
    let script = s.read(problems, "fifo_script", program);
    let user = s.read(problems, "user", text(short_text));
    s.report_unknown_keys(problems);
    Some(Fifo { path: path?, script, user })
}

pub(super) fn setups(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Vec<Setup> {
    let mut setups = Vec::new();
    for mut s in file.tables(problems, "setup") {
        let (start, stop) = (s.read(problems, "start", program), s.read(problems, "stop", program));
        let user = s.read(problems, "user", text(short_text));
        let timeout = s.read(problems, "timeout", time(SECOND..=SECOND * 1000)).unwrap_or(SECOND * 10);
        if !s.has("start") && !s.has("stop") {
            s.report(problems, "start", Fault::new("missing", "write start = [\"/PATH\", …], stop, or both"));
        }
        s.report_unknown_keys(problems);
        setups.push(Setup { start, stop, user, timeout });
    }
    setups
}

/// `vips` are the names that a hook may use. `None`: any, because the cluster settings may add VIPs later.
pub(super) fn hooks(
    file: &mut Section<'_>,
    problems: &mut Problems<'_>,
    vips: Option<&[String]>,
) -> Vec<Hook> {
    read_hooks(file, problems, vips, true)
}

/// Reports the mistakes in the hooks of the cluster settings. These may leave the URL to the nodes' files.
pub(super) fn shared_hooks(settings: &mut Section<'_>, problems: &mut Problems<'_>) {
    read_hooks(settings, problems, None, false);
}

fn read_hooks(
    file: &mut Section<'_>,
    problems: &mut Problems<'_>,
    vips: Option<&[String]>,
    needs_deed: bool,
) -> Vec<Hook> {
    let (mut hooks, mut names) = (Vec::new(), Vec::new());
    for mut s in file.tables(problems, "hook") {
        let name = s.require(problems, "name", "\"cloud\"", text(vip_name));
        if let Some(name) = name.as_ref().filter(|name| names.contains(*name)) {
            s.report(
                problems,
                "name",
                Fault::new(format!("{name} is used twice"), "give each hook its own name"),
            );
        }
        names.extend(name.clone());
        hooks.extend(hook(&mut s, problems, name, vips));
        if s.has("command") == s.has("webhook") && (needs_deed || s.has("command")) {
            let remedy = "write command = [\"/usr/local/sbin/move-address\"] or webhook = \"https://…\"";
            let fault = Fault::new("exactly one of command and webhook is required", remedy);
            s.report(problems, "command", fault);
        }
        s.report_unknown_keys(problems);
    }
    if names.len() > MAX_HOOKS {
        let fault = Fault::new(format!("{} hooks", names.len()), format!("the maximum is {MAX_HOOKS}"));
        file.report(problems, "hook", fault);
    }
    hooks
}

fn hook(
    s: &mut Section<'_>,
    problems: &mut Problems<'_>,
    name: Option<String>,
    known: Option<&[String]>,
) -> Option<Hook> {
    let command = s.read(problems, "command", program);
    let webhook = s.read(problems, "webhook", text(webhook));
    let vips = s.read(
        problems,
        "vips",
        texts(|vip| known.map_or_else(|| vip_name(vip), |known| known_vip(vip, known))),
    );
    let user = s.read(problems, "user", text(short_text));
    let timeout = s.read(problems, "timeout", time(Duration::from_millis(100)..=SECOND * 600));
    let reconcile = s.read(problems, "reconcile", time(SECOND..=DAY));
    if webhook.is_some() && user.is_some() {
        let fault = Fault::new("has no effect with webhook", "remove it, or write command = […]");
        s.report(problems, "user", fault);
    }
    let alerts = alerts(s, problems);
    let deed = command.map(Deed::Command).or(webhook.map(Deed::Webhook))?;
    Some(Hook {
        name: name?,
        deed,
        vips,
        user,
        timeout: timeout.unwrap_or(DEFAULT_TIMEOUT),
        reconcile,
        alerts,
    })
}

/// The keys `alerts` and `format` of a hook.
fn alerts(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<AlertFormat> {
    let is_on = s.read(problems, "alerts", boolean).unwrap_or(false);
    let format = s.read(problems, "format", text(alert_format));
    if format.is_some() && !is_on {
        s.report(problems, "format", Fault::new("only applies to alerts", "add alerts = true, or remove it"));
    } else if format.is_some() && s.has("command") {
        s.report(
            problems,
            "format",
            Fault::new("has no effect with command", "remove it, or write webhook = \"https://…\""),
        );
    }
    for key in ["vips", "reconcile"] {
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
    is_on.then(|| format.unwrap_or(AlertFormat::Json))
}

fn alert_format(word: &str) -> Result<AlertFormat, Fault> {
    match word {
        "json" => Ok(AlertFormat::Json),
        "slack" => Ok(AlertFormat::Slack),
        "ntfy" => Ok(AlertFormat::Ntfy),
        "alertmanager" => Ok(AlertFormat::Alertmanager),
        _ => Err(Fault::expected("json, slack, ntfy or alertmanager", word)),
    }
}

/// The keys `username` and `password` of the mail. No message quotes the password, and it is taken as written.
fn login(s: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Login> {
    if !s.has("username") && !s.has("password") {
        // So that they are suggested for a misspelled key.
        s.value("username");
        s.value("password");
        return None;
    }
    let password = |value: &DeValue<'_>| {
        let text = value
            .as_str()
            .filter(|text| (1..=MAX_PASSWORD).contains(&text.len()) && !text.contains(char::is_control));
        let remedy = format!("write 1 to {MAX_PASSWORD} bytes in quotes, without control characters");
        text.map(str::to_owned).ok_or_else(|| Fault::new("is not a valid password", remedy))
    };
    let username = s.require(problems, "username", "\"haclusterd@example.com\"", text(short_text));
    let password = s.require(problems, "password", "\"SECRET\"", password);
    Some(Login { username: username?, password: password? })
}

pub(super) fn mail(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Mail> {
    let mut s = optional_table(file, problems, "mail")?;
    let server = s.require(problems, "server", "\"mail.example.com:587\"", text(server));
    let security = s.read(problems, "tls", text(security)).unwrap_or(Security::Starttls);
    let from = s.require(problems, "from", "\"haclusterd@example.com\"", text(mailbox));
    let to = s.require(problems, "to", "[\"admin@example.com\"]", recipients);
    let hello = s.read(problems, "hello", text(short_text));
    let router_id = s.read(problems, "router_id", text(short_text));
    let timeout = s.read(problems, "timeout", time(SECOND..=SECOND * 600)).unwrap_or(DEFAULT_TIMEOUT);
    let login = login(&mut s, problems);
    let alerts = s.read(problems, "alerts", boolean).unwrap_or(true);
    s.report_unknown_keys(problems);
    let (host, port) = server?;
    Some(Mail { host, port, security, from: from?, to: to?, hello, router_id, login, alerts, timeout })
}

/// A program with its arguments, or a table that also names its user.
pub(super) fn notify_program(value: &DeValue<'_>) -> Result<Program, Fault> {
    let DeValue::Table(table) = value else { return Ok(Program { words: program(value)?, user: None }) };
    let fault = |what: String| Fault::new(what, "write { command = [\"/bin/x\", \"-a\"], user = \"USER\" }");
    let (mut words, mut user) = (None, None);
    for (key, value) in table {
        match key.get_ref().as_ref() {
            "command" => words = Some(program(value.get_ref())?),
            "user" => user = Some(text(short_text)(value.get_ref())?),
            other => return Err(fault(format!("unknown key {other}"))),
        }
    }
    Ok(Program { words: words.ok_or_else(|| fault("command is missing".into()))?, user })
}

/// A program with its arguments. Its path must be absolute, because no shell searches for it.
fn program(value: &DeValue<'_>) -> Result<Words, Fault> {
    let words = command_line(value)?;
    if words[0].starts_with('/') {
        return Ok(words);
    }
    Err(Fault::expected("an absolute path for the program", &words[0]))
}

pub(in crate::config) fn known_vip(vip: &str, known: &[String]) -> Result<String, Fault> {
    let all: Vec<&str> = known.iter().map(String::as_str).collect();
    if all.contains(&vip) {
        return Ok(vip.to_owned());
    }
    let remedy = match keepalived_conf::nearest(vip, &all) {
        Some(near) => format!("did you mean {near}?"),
        None => "use the name of a [[vip]] or [[vrrp]]".into(),
    };
    Err(Fault::new(format!("no VIP is named {vip}"), remedy))
}

/// `http://` or `https://`, with a host name or IP address.
fn webhook(text: &str) -> Result<Webhook, Fault> {
    let fault = || Fault::expected("a URL such as https://HOST[:PORT]/PATH", text);
    let (tls, rest) = values::split_scheme(text).ok_or_else(fault)?;
    let at = rest.find(['/', '?']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(at);
    let (host, port) = split_port(authority).unwrap_or((authority, if tls { 443 } else { 80 }));
    let printable = |text: &str| text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#');
    if !is_host(without_brackets(host)) || !printable(path) || text.len() > 1024 {
        return Err(fault());
    }
    let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
    Ok(Webhook {
        text: text.into(),
        tls,
        host: without_brackets(host).into(),
        port,
        authority: authority.into(),
        path,
    })
}

/// Host and port of the mail server.
fn server(text: &str) -> Result<(String, u16), Fault> {
    let parts = split_port(text).filter(|(host, _)| is_host(without_brackets(host)));
    let parts = parts.map(|(host, port)| (without_brackets(host).to_owned(), port));
    parts.ok_or_else(|| Fault::expected("HOST:PORT", text))
}

/// Host and port. `None`: the text has no port.
fn split_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let is_complete = !host.contains(':') || host.ends_with(']');
    Some((host, port.parse().ok().filter(|port| *port > 0)?)).filter(|_| is_complete)
}

/// An IPv6 address without its brackets. Other texts are not changed.
fn without_brackets(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

fn is_host(host: &str) -> bool {
    let name = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    host.parse::<std::net::IpAddr>().is_ok() || ((1..=253).contains(&host.len()) && host.bytes().all(name))
}

fn security(word: &str) -> Result<Security, Fault> {
    match word {
        "none" => Ok(Security::None),
        "starttls" => Ok(Security::Starttls),
        "tls" => Ok(Security::Tls),
        _ => Err(Fault::expected("starttls, tls or none", word)),
    }
}

pub(in crate::config) fn is_mailbox(text: &str) -> bool {
    let parts = text.rsplit_once('@').filter(|(local, domain)| !local.is_empty() && !domain.is_empty());
    parts.is_some() && text.len() <= 254 && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn mailbox(text: &str) -> Result<String, Fault> {
    is_mailbox(text)
        .then(|| text.to_owned())
        .ok_or_else(|| Fault::expected("a mail address such as admin@example.com", text))
}

fn recipients(value: &DeValue<'_>) -> Result<Vec<String>, Fault> {
    let all: Vec<String> = texts(mailbox)(value)?;
    let count = all.len();
    (1..=MAX_RECIPIENTS)
        .contains(&count)
        .then_some(all)
        .ok_or_else(|| Fault::new(format!("{count} addresses"), format!("write 1 to {MAX_RECIPIENTS}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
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
            (webhook.host.as_str(), webhook.port, webhook.path.as_str()),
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
}
