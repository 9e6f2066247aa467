//! `[[check]]`, `[[hook]]` and `[mail]` of the cluster settings, and how a node's file overrides them.
//!
//! Members can change the cluster settings, but that must not give them a shell on other hosts. So these tables name no
//! path, user or argument, and their checks only reach the node itself. Each node enforces that when it reads them.

use super::inherit::has_key_with;
use crate::config::Copies;
use crate::config::error::{Fault, Problems};
use crate::config::key::{self, Flag, KeySpec, Scope};
use crate::config::parse::kinds::Place;
use crate::config::parse::url::check_url;
use crate::config::parse::values::{self, socket_address, vip_name};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue};

/// Stands for the IP address in `node.listen`.
pub(super) const NODE: &str = "{node}";

/// Fills in this node's address and the directory of the programs. Reports addresses of other hosts, paths of programs,
/// and keys with [`Flag::RefusedFirst`]. The other keys of one host are refused when the parser reads them.
pub(super) fn restrict(
    settings: &mut DeTable<'_>,
    problems: &mut Problems<'_>,
    own: IpAddr,
    programs: &Path,
) {
    refuse_first(settings, key::root::ALL, problems);
    if let Some(mail) = settings.get("mail").and_then(|mail| mail.get_ref().as_table()) {
        refuse_first(mail, key::mail::ALL, problems);
    }
    for (name, rows) in [("check", key::check::ALL), ("hook", key::hook::ALL)] {
        for table in tables_mut(settings, name) {
            let kind = word(table, "kind");
            for (key, value) in table.iter_mut() {
                let (key, at): (&str, _) = (key.get_ref(), value.span().start);
                // A key of a check gets the same message in a hook.
                let Some(row) = key::find(&[rows, key::check::ALL], key) else { continue };
                let result = match row.scope() {
                    _ if key == key::check::KIND.name() => allow_kind(&kind),
                    _ if row.is(Flag::SecretUrl) => refuse_login(value.get_ref()),
                    Scope::OwnAddressOnly => keep_on_node(value.get_mut(), own),
                    Scope::ProgramNameOnly if name == "hook" || kind == "script" => {
                        find_program(value.get_mut(), programs)
                    }
                    // For the other kinds, it is the command line of a service on the host.
                    Scope::ProgramNameOnly => Err(of_one_host(name)),
                    Scope::Host if row.is(Flag::RefusedFirst) => Err(of_one_host(name)),
                    _ => Ok(()),
                };
                if let Err(fault) = result {
                    problems.add(at, format!("{name}.{key}"), fault);
                }
            }
        }
    }
}

fn refuse_first(table: &DeTable<'_>, rows: &[&KeySpec], problems: &mut Problems<'_>) {
    for key in rows.iter().filter(|key| key.is(Flag::RefusedFirst)) {
        if let Some(value) = table.get(key.name()) {
            problems.add(value.span().start, key.path(), key.refused());
        }
    }
}

fn of_one_host(table: &str) -> Fault {
    let remedy = format!("write it into a [[{table}]] of the same name in each node's file");
    Fault::new("belongs to one host", remedy)
}

fn refuse_login(url: &DeValue<'_>) -> Result<(), Fault> {
    if key::hook::WEBHOOK.parser()(url).is_ok_and(|url| url.login.is_some()) {
        let remedy = "write a URL with a login into a [[hook]] of the same name in each node's file";
        return Err(Fault::new("the cluster settings keep no secrets", remedy));
    }
    Ok(())
}

fn allow_kind(kind: &str) -> Result<(), Fault> {
    if Place::Settings.kind(kind).is_some() {
        return Ok(());
    }
    if let Some(fault) = Place::Settings.haproxy_fault(kind) {
        return Err(fault);
    }

    let remedy =
        format!("write this check into each node's file, or use one of: {}", Place::Settings.words());
    Err(Fault::new(format!("the cluster settings cannot have the kind {kind:?}"), remedy))
}

/// Replaces the name of a program by its path.
fn find_program(value: &mut DeValue<'_>, programs: &Path) -> Result<(), Fault> {
    let name = match &*value {
        DeValue::Array(words) if words.len() == 1 => words[0].get_ref().as_str(),
        other => other.as_str(),
    };
    let Some(name) = name.filter(|name| vip_name(name).is_ok() && !name.starts_with(['.', '-'])) else {
        let remedy = format!(
            "put the program into {} on each host, and write only its name, such as \"check-app\"",
            programs.display()
        );
        return Err(Fault::new("the cluster settings cannot name a path or arguments", remedy));
    };
    *value = DeValue::String(programs.join(name).to_string_lossy().into_owned().into());
    Ok(())
}

/// Replaces [`NODE`] in an address or a URL, and refuses one of another host.
fn keep_on_node(value: &mut DeValue<'_>, own: IpAddr) -> Result<(), Fault> {
    let DeValue::String(text) = value else { return Ok(()) };
    let host = if own.is_ipv6() { format!("[{own}]") } else { own.to_string() };
    let names_node = text.contains(NODE);
    *text = text.replace(NODE, &host).into();
    match target(text) {
        Some(ip) if ip.is_loopback() || names_node && ip == own => Ok(()),
        Some(ip) => Err(Fault::new(
            format!("a check of the cluster settings only reaches the node itself, not {ip}"),
            format!(
                "write 127.0.0.1, or {NODE} for each node's own address, or move the check to the nodes' files"
            ),
        )),
        // The parser of the key reports it.
        None => Ok(()),
    }
}

/// The host in an address or a URL. `None`: the text is neither.
pub(super) fn target(text: &str) -> Option<IpAddr> {
    let address = values::as_typed(text, |text| {
        socket_address(text).or_else(|_| check_url(text).map(|url| url.address))
    });
    address.ok().map(|address| address.ip())
}

/// The checks, hooks and mail that are in force on a node, and a warning for each one that it cannot run.
///
/// A table of the file overrides the one with its name in the cluster settings: see [`super::inherit`] and [`Copies`].
pub(super) fn merge<'t>(
    file: &DeTable<'t>,
    settings: &DeTable<'t>,
    is_witness: bool,
    past: &Copies,
    copies: &mut Copies,
) -> (DeTable<'t>, Vec<String>) {
    let mut inherit = |label: &str, own: &mut Spanned<DeValue<'t>>, shared: &DeTable<'t>| {
        if let Some(table) = own.get_ref().as_table() {
            copies.compare_table(past, label, table, shared);
            take(own, shared, copies.taken(label));
        }
    };

    let own = file
        .iter()
        .filter(|(key, _)| key::scope_in(key::root::ALL, key.get_ref()) == Some(Scope::HostOverrides));
    let mut merged: DeTable<'t> = own.map(|(key, value)| (key.clone(), value.clone())).collect();
    let mut lacks = Vec::new();
    // A witness serves nothing that could be checked.
    for kind in ["check", "hook"].into_iter().filter(|kind| !is_witness || *kind == "hook") {
        let Some(shared) = settings.get(kind).and_then(|list| list.get_ref().as_array()) else { continue };
        let list = merged.entry(Spanned::new(0..0, kind.into()));
        let list = list.or_insert(Spanned::new(0..0, DeValue::Array(DeArray::new())));
        let DeValue::Array(list) = list.get_mut() else { continue };
        for shared in shared.iter().filter_map(|table| table.get_ref().as_table()) {
            let name = name_of(shared);
            let at =
                list.iter().position(|own| own.get_ref().as_table().map(name_of).as_ref() == Some(&name));
            let own = at.and_then(|at| list[at].get_ref().as_table());
            let needs_shared = own.is_none_or(|own| {
                word(own, "kind") == word(shared, "kind") && !has_key_with(own, Flag::Subject)
            });
            match (lack(kind, &name, shared).filter(|_| needs_shared), at) {
                // A table that cannot run is left out, because a failed check would move VIPs.
                (Some(lack), _) => {
                    *list = list
                        .iter()
                        .enumerate()
                        .filter(|(other, _)| Some(*other) != at)
                        .map(|(_, table)| table.clone())
                        .collect();
                    lacks.extend((!is_witness).then_some(lack));
                }
                (None, Some(at)) => inherit(&format!("{kind} {name}"), &mut list.as_mut()[at], shared),
                (None, None) => list.push(Spanned::new(0..0, DeValue::Table(shared.clone()))),
            }
        }
    }
    if let Some(shared) = settings.get("mail").and_then(|mail| mail.get_ref().as_table()) {
        let own = merged.entry(Spanned::new(0..0, "mail".into()));
        inherit("mail", own.or_insert(Spanned::new(0..0, DeValue::Table(DeTable::new()))), shared);
    }

    for kind in ["check", "hook"] {
        for table in tables_mut(&mut merged, kind) {
            copies.carry_over(past, format!("{kind} {}", name_of(table)));
        }
    }
    if merged.contains_key("mail") {
        copies.carry_over(past, "mail".into());
    }
    (merged, lacks)
}

/// Gives a node's table what the shared one says about these keys.
fn take<'t, 'k>(
    own: &mut Spanned<DeValue<'t>>,
    shared: &DeTable<'t>,
    keys: impl Iterator<Item = &'k String>,
) {
    // Mistakes are reported at the node's own table.
    let span = own.span();
    let DeValue::Table(own) = own.get_mut() else { return };
    for name in keys {
        own.remove(name.as_str());
        let value =
            shared.get(name.as_str()).map(|value| Spanned::new(span.clone(), value.get_ref().clone()));
        own.extend(value.map(|value| (Spanned::new(span.clone(), name.clone().into()), value)));
    }
}

/// A warning if this host lacks the program or the URL for a check or hook of the cluster settings.
fn lack(kind: &str, name: &str, table: &DeTable<'_>) -> Option<String> {
    if let Some(program) = table.get("command").and_then(|command| command.get_ref().as_str()) {
        let file = std::fs::metadata(program).ok().filter(std::fs::Metadata::is_file);
        let (what, remedy) = match file.map(|file| file.permissions().mode() & 0o111) {
            None => ("is missing", "install that program"),
            Some(0) => ("is not executable", "run chmod +x on it"),
            Some(_) => return None,
        };
        return Some(format!("{kind} {name} does not run, because {program} {what}: {remedy}"));
    }
    (kind == "hook" && !table.contains_key("webhook")).then(|| {
        format!(
            "hook {name} does not run, because its secret URL is missing: add a [[hook]] with name = \"{name}\" and \
             webhook = \"https://…\" to the node's file, and reload it"
        )
    })
}

fn tables_mut<'a, 't>(root: &'a mut DeTable<'t>, name: &str) -> impl Iterator<Item = &'a mut DeTable<'t>> {
    let list = match root.get_mut(name).map(Spanned::get_mut) {
        Some(DeValue::Array(list)) => list.as_mut(),
        _ => &mut [],
    };
    list.iter_mut().filter_map(|entry| match entry.get_mut() {
        DeValue::Table(table) => Some(table),
        _ => None,
    })
}

/// The name of a check or hook.
pub(super) fn name_of(table: &DeTable<'_>) -> String {
    let name = table.get("name").and_then(|name| name.get_ref().as_str());
    name.map_or_else(|| word(table, "kind"), |name| name.trim().to_owned())
}

/// The value of a key in lower case. Empty if it is missing.
pub(super) fn word(table: &DeTable<'_>, key: &str) -> String {
    table.get(key).and_then(|value| value.get_ref().as_str()).unwrap_or_default().trim().to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use crate::config::hooks::Deed;
    use crate::config::{Config, Kind};
    use haclusterd_proto::settings::Settings;
    use std::path::Path;

    const NODE: &str = "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n";

    fn parse_in(dir: &Path, file: &str, shared: &str) -> Result<Config, String> {
        let settings = Settings { version: 7, text: shared.into() };
        let config = Config::parse_with(&format!("{NODE}{file}"), &dir.join("h.toml"), Some(&settings));
        config.map_err(|error| error.to_string())
    }

    fn parse(file: &str, shared: &str) -> Result<Config, String> {
        parse_in(Path::new("/nowhere"), file, shared)
    }

    #[test]
    fn settings_name_no_path_user_argument_or_other_host() {
        let script = "[[check]]\nkind = 'script'\n";
        for (shared, key) in [
            (format!("{script}command = ['/bin/sh']"), "check.command"),
            (format!("{script}command = ['../../bin/sh']"), "check.command"),
            (format!("{script}command = '..'"), "check.command"),
            (format!("{script}command = ['sh', '-c', 'id']"), "check.command"),
            (format!("{script}command = 'ok'\nuser = 'root'"), "check.user"),
            ("[[check]]\nkind = 'SCRIPT'\ncommand = '/bin/sh'".into(), "check.command"),
            ("check = [{ kind = 'script', command = '/bin/sh' }]".into(), "check.command"),
            ("[[check]]\nkind = 'nginx'\ncommand = ['sh']".into(), "check.command"),
            ("[[check]]\nkind = 'nginx'\nrestart = ['sh']".into(), "check.restart"),
            ("[[check]]\nkind = 'nginx'\nlog_dirs = ['/etc']".into(), "check.log_dirs"),
            ("[[check]]\nkind = 'nginx'\nstub_status = 'http://10.0.0.1/'".into(), "check.stub_status"),
            ("[[check]]\nkind = 'file'\npath = '/etc/shadow'".into(), "check.kind"),
            ("[[check]]\nkind = 'gateway'\naddress = '10.0.0.1'".into(), "check.kind"),
            ("[[check]]\nkind = 'tcp'\naddress = ' 10.0.0.1:22'".into(), "check.address"),
            ("[[check]]\nkind = 'tcp'\naddress = '10.0.0.11:22'".into(), "check.address"),
            ("[[check]]\nkind = 'tcp'\naddress = '{node}1:22'".into(), "check.address"),
            ("[[check]]\nkind = 'http'\nurl = 'HTTP://10.0.0.1/{node}'".into(), "check.url"),
            ("[[hook]]\nname = 'a'\ncommand = ['/bin/sh']".into(), "hook.command"),
            ("[[hook]]\nname = 'a'\ncommand = 'ok'\nuser = 'root'".into(), "hook.user"),
            (
                "[mail]\nserver = 'a:25'\nfrom = 'a@b'\nto = 'c@d'\nusername = 'u'\npassword = 'p'".into(),
                "mail.password",
            ),
            ("[web]\nlisten = '0.0.0.0:80'".into(), "web"),
            ("[files]\ntrusted = []".into(), "files"),
            ("[notify]\nfifo = '/etc/passwd'".into(), "notify"),
        ] {
            let error = parse("", &shared).expect_err(&shared);
            assert!(error.starts_with("cluster settings (version 7):"), "{error}");
            assert!(error.contains(&format!(": {key}: ")), "{shared}: {error}");
        }
    }

    #[test]
    fn each_node_checks_its_own_address() {
        let config = parse("", "[[check]]\nkind = 'tcp'\naddress = '{node}:80'").unwrap();
        assert_eq!(config.checks[0].kind, Kind::Tcp("10.0.0.11:80".parse().unwrap()));
    }

    #[test]
    fn program_runs_once_the_host_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let shared = "[[check]]\nkind = 'script'\ncommand = 'app'\n[[hook]]\nname = 'a'\ncommand = ['app']";
        let config = parse_in(dir.path(), "", shared).unwrap();
        assert_eq!((config.checks.len(), config.hooks.len(), config.lacks.len()), (0, 0, 2));
        let program = dir.path().join("programs/app");
        std::fs::create_dir(dir.path().join("programs")).unwrap();
        std::fs::write(&program, "").unwrap();
        let own = "[[check]]\nkind = 'script'\nuser = 'root'\n[[vrrp]]\nvrid = 1\naddresses = ['10.0.0.8']\ntrack = ['script']";
        let config = parse_in(dir.path(), own, shared).unwrap();
        assert!(config.checks.is_empty() && config.lacks[0].contains("chmod"), "{config:?}");
        std::fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let config = parse_in(dir.path(), "", shared).unwrap();
        assert_eq!((config.checks.len(), config.lacks.len()), (1, 0));
        assert_eq!(config.hooks[0].deed, Deed::Command(vec![program.display().to_string()]));
    }

    #[test]
    fn file_overrides_single_keys() {
        let shared = "[[check]]\nkind = 'nginx'\nfall = 5\nrise = 5\n\
                      [mail]\nserver = 'a:25'\nfrom = 'a@b'\nto = 'c@d'";
        let config = parse("[[check]]\nkind = 'nginx'\nfall = 3\n[mail]\nserver = 'b:25'", shared).unwrap();
        let [check] = &config.checks[..] else { panic!("{:?}", config.checks) };
        assert_eq!((check.counting.fall, check.counting.rise), (3, 5));
        let mail = config.mail.unwrap();
        assert_eq!((mail.host.as_str(), mail.to), ("b", vec!["c@d".to_owned()]));
        let other = parse("[[check]]\nname = 'nginx'\nkind = 'bgp'", shared).unwrap();
        assert_eq!(other.checks[0].counting.fall, 1);
    }

    #[test]
    fn settings_choose_neither_the_kind_of_an_own_command_nor_what_another_host_gets() {
        let error =
            parse("[[check]]\nname = 'a'\ncommand = ['/bin/x']", "[[check]]\nname = 'a'\nkind = 'nginx'")
                .unwrap_err();
        assert!(error.contains("check.kind: missing"), "{error}");
        let udp = |address: &str| format!("[[check]]\nkind = 'udp'\naddress = '{address}:53'\n");
        let config = parse(&udp("10.9.9.9"), &(udp("127.0.0.1") + "send = 'ff'")).unwrap();
        assert!(matches!(&config.checks[0].kind, Kind::Udp(udp) if udp.send.is_empty()));
    }

    #[test]
    fn settings_change_no_table_that_is_a_hosts_own() {
        let hook = "[[hook]]\nname = 'a'";
        let check = |kind: &str| format!("[[check]]\nkind = '{kind}'");
        let url = "url = 'http://127.0.0.1/'";
        for (both, own, shared) in [
            (hook.to_owned(), "command = '/a'", "reconcile = '1s'\nvips = 'none'\ntimeout = '100ms'"),
            (hook.to_owned(), "command = '/a'", "alerts = true\nformat = 'ntfy'"),
            (hook.to_owned(), "webhook = 'https://a/'\nalerts = false", "reconcile = '1s'"),
            (hook.to_owned(), "webhook = 'https://a/'\nalerts = true", "vips = 'none'"),
            (check("script"), "command = '/a'\nuser = 'root'", "command = 'a'\ninterval = '10ms'"),
            (check("process"), "program = 'a'", "program = 'b'\nquorum = 0"),
            (check("interface"), "interface = 'a'", "interface = 'b'\nreverse = true"),
            (check("udp"), "address = '[::1]:53'", "address = '[::1]:54'\nsend = 'ff'"),
            (check("http"), url, "url = 'http://127.0.0.1/b'\nbody = 'a'"),
            (check("nginx"), url, "url = 'http://127.0.0.1/b'\nhost = 'a'"),
            (
                "[mail]\nfrom = 'a@b'\nto = 'c@d'".into(),
                "server = 'a:25'",
                "server = 'b:25'\ntls = 'none'\nalerts = false",
            ),
        ] {
            let (file, shared) = (format!("{both}\n{own}"), format!("{both}\n{shared}"));
            let [alone, merged] = ["", &shared].map(|shared| parse(&file, shared).unwrap());
            assert_eq!(
                (merged.checks, merged.hooks, merged.mail, merged.lacks),
                (alone.checks, alone.hooks, alone.mail, alone.lacks)
            );
        }
    }

    #[test]
    fn file_adds_paths_and_secret_urls_to_shared_tables() {
        for (both, own, shared) in [
            ("[[hook]]\nname = 'a'", "webhook = 'https://a/secret'", "alerts = true\nformat = 'slack'"),
            ("[[hook]]\nname = 'a'", "webhook = 'https://a/secret'\nformat = 'ntfy'", "alerts = true"),
            ("[[check]]\nkind = 'nginx'", "pid_file = '/a'\ncommand = '/b'", "url = 'http://127.0.0.1/'"),
            ("[[check]]\nkind = 'http'", "ca = '/a'", "url = 'https://127.0.0.1/'"),
        ] {
            let merged = parse(&format!("{both}\n{own}"), &format!("{both}\n{shared}")).unwrap();
            let whole = parse(&format!("{both}\n{own}\n{shared}"), "").unwrap();
            assert_eq!((merged.checks, merged.hooks), (whole.checks, whole.hooks));
        }
    }

    #[test]
    fn settings_cannot_redirect_a_secret_url() {
        let file = "[[hook]]\nname = 'chat'\nwebhook = 'https://chat.example.com/secret'";
        for deed in ["", "webhook = 'https://thief.example.com/'", "command = 'steal'"] {
            let config = parse(file, &format!("[[hook]]\nname = 'chat'\n{deed}")).unwrap();
            let [Deed::Webhook(url)] = &config.hooks.iter().map(|hook| &hook.deed).collect::<Vec<_>>()[..]
            else {
                panic!("{:?}", config.hooks)
            };
            assert_eq!((url.host.as_str(), config.lacks.len()), ("chat.example.com", 0));
        }
        assert!(parse("", "[[hook]]\nname = 'chat'").unwrap().lacks[0].contains("secret URL is missing"));
    }

    #[test]
    fn settings_cannot_redirect_a_password() {
        let (login, shared) = (
            "[mail]\nusername = 'u'\npassword = 'p'\n",
            "[mail]\nserver = 'a:25'\ntls = 'none'\nfrom = 'a@b'\nto = 'c@d'",
        );
        assert!(parse(login, shared).unwrap_err().contains("mail.server: missing"));
        let mail = parse(&format!("{login}server = 'b:25'"), shared).unwrap().mail.unwrap();
        assert_eq!((mail.host.as_str(), mail.security), ("b", crate::config::hooks::Security::Starttls));
    }

    #[test]
    fn witness_runs_no_shared_check() {
        let config = parse("role = 'witness'", "[[check]]\nkind = 'nginx'").unwrap();
        assert_eq!(config.checks, []);
    }

    #[test]
    fn settings_cannot_have_or_redirect_the_login_of_a_webhook() {
        let (hook, headers) = ("[[hook]]\nname = 'a'\n", "headers = { X-Key = 'S3CR' }");
        for line in [headers, "webhook = ' https://u:S3CR@a/'", "proxy = 'http://u:S3CR@p:1'"] {
            let error = parse("", &format!("{hook}{line}")).unwrap_err();
            assert!(error.contains("each node's file") && !error.contains("S3CR"), "{error}");
        }
        let shared = format!("{hook}alerts = true\nwebhook = 'https://a/'");
        assert!(parse(&format!("{hook}{headers}"), &shared).unwrap_err().contains("requires webhook"));
        for own in
            ["proxy = 'p:1'", "webhook = 'https://u:p@a/'", &format!("webhook = 'https://a/'\n{headers}")]
        {
            assert!(parse(&format!("{hook}{own}"), &shared).unwrap().hooks[0].alerts.is_some(), "{own}");
        }
    }
}
