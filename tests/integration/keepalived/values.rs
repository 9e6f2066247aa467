//! Compares the values that haclusterd reads with those that keepalived prints when it starts (`keepalived -d`).

use super::corpus::{Case, cases, crashed};
use super::oracle;
use super::verdict::{node, read_file};
use haclusterd::config::keepalived::{Mode, read_text, to_toml};
use haclusterd::config::{Address, Config, Vrrp};
use haclusterd_proto::vrrp::{GROUP_V4, GROUP_V6};
use std::fs;
use std::net::IpAddr;
use std::path::Path;

/// Files whose values differ, with the reason.
const EXPECTED_DIFFERENCES: [(&str, &str); 5] = [
    ("108-unknown-block-in-instance", "haclusterd skips an unknown block, and keepalived reads its lines"),
    ("128-vip-bad-prefix", "an invalid prefix length becomes 0 or 32"),
    ("197-prefix-of-keyword", "as in 108"),
    ("235-braces-inside-a-value", "as in 108"),
    ("247-undefined-name", "keepalived reads the braces as a block, and loses the address"),
];

/// The values of each instance that keepalived prints.
fn their_instances(dump: &str) -> Vec<String> {
    // Each line begins with the time. Values are indented, unlike messages of other processes, which can be in between.
    let lines =
        dump.lines().filter_map(|line| Some(line.split_once(": ")?.1).filter(|text| text.starts_with(' ')));
    let (mut instances, mut list) = (Vec::<String>::new(), "");
    for line in lines.skip_while(|line| !line.starts_with(" VRRP Instance")) {
        let (key, value) = line.trim().split_once(" = ").unwrap_or((line.trim(), ""));
        let added = match key {
            "VRRP Instance" => {
                instances.push(String::new());
                continue;
            }
            "VRRP Version" => format!("version {value}"),
            "Wantstate" if value == "MASTER" => " master".into(),
            // With IPv6, the interface follows after a comma.
            _ if key.starts_with("Multicast address ") => {
                format!(" to {}", key.split([' ', ',']).nth(2).unwrap_or_default())
            }
            "Virtual Router ID" => format!(" vrid {value}"),
            "Priority" => format!(" priority {value}"),
            "Advert interval" => {
                let (number, unit) = value.split_once(' ').unwrap_or((value, ""));
                let millis = number.parse::<u64>().unwrap_or_default() * if unit == "sec" { 1000 } else { 1 };
                format!(" every {millis} ms")
            }
            "Preempt" if value == "disabled" => " nopreempt".into(),
            "Preempt delay" => format!(" after {value}"),
            "Accept" if value == "disabled" => " no_accept".into(),
            "Authentication type" if value != "none" => format!(" {value}"),
            "Password" => format!(" {value}"),
            _ if key.starts_with("Virtual IP") || key == "Unicast Peer :" => {
                list = key.split(['(', ':']).next().unwrap_or_default().trim();
                continue;
            }
            _ if line.starts_with("     ") && !list.is_empty() => {
                let mut words = key.split(' ');
                let mut text = format!("\n  {list}: {}", words.next().unwrap_or_default());
                while let Some(word) = words.next() {
                    if word == "dev" || word == "label" {
                        let value = words.next().unwrap_or_default();
                        // An interface with a virtual MAC is printed with the one below it.
                        text += &format!(" {word} {}", value.split('@').next_back().unwrap_or(value));
                    }
                }
                text
            }
            _ => {
                list = "";
                continue;
            }
        };
        instances.last_mut().unwrap().push_str(&added);
    }
    instances
}

/// The same values of a virtual router of haclusterd, in the same form.
fn our_instance(router: &Vrrp) -> String {
    let vip = &router.vip;
    let standard: IpAddr = if router.is_ipv6() { GROUP_V6.into() } else { GROUP_V4.into() };
    let group = router.multicast_group.unwrap_or(standard);
    let mut text = format!(
        "version {}{}{} vrid {} priority {} every {} ms{}{}{}",
        router.version.number(),
        if router.eager { " master" } else { "" },
        if router.peers.is_empty() { format!(" to {group}") } else { String::new() },
        router.vrid,
        router.priority,
        router.interval.as_millis(),
        if router.accept { "" } else { " no_accept" },
        if vip.preempt { "" } else { " nopreempt" },
        if vip.preempt_delay.is_zero() {
            String::new()
        } else {
            format!(" after {} secs", vip.preempt_delay.as_secs_f64())
        },
    );
    match &router.password {
        // keepalived does not print this password.
        Some(_) if router.ah => text += " IPSEC_AH",
        Some(password) => text += &format!(" SIMPLE_PASSWORD {}", password.expose()),
        None => {}
    }
    let mut add = |list: &str, address: &Address| {
        let Address { net, interface, label } = address;
        let shown =
            if net.prefix_len() == net.max_prefix_len() { net.addr().to_string() } else { net.to_string() };
        let interface = interface.as_ref().or(vip.interface.as_ref()).unwrap();
        let label = label.as_ref().map(|label| format!(" label {label}")).unwrap_or_default();
        text += &format!("\n  {list}: {shown} dev {interface}{label}");
    };
    let listed =
        router.listed.iter().filter_map(|ip| vip.addresses.iter().find(|address| address.ip() == *ip));
    listed.for_each(|address| add("Virtual IP", address));
    vip.excluded.iter().for_each(|address| add("Virtual IP Excluded", address));
    router.peers.iter().for_each(|peer| text += &format!("\n  Unicast Peer: {}", peer.addr));
    text
}

/// The address and the interface in a line of `virtual_ipaddress`.
fn place(line: &str) -> Option<(&str, &str)> {
    let (net, rest) = line.strip_prefix("  Virtual IP: ")?.split_once(" dev ")?;
    net.split('/').next().zip(rest.split(' ').next())
}

/// Removes what docs/reference/keepalived.md lists as different: with priority 255, the first state, and addresses that are given twice.
fn comparable(instance: &str) -> String {
    let mut lines: Vec<&str> = Vec::new();
    for line in instance.lines() {
        let is_same = |earlier: &&str| place(line).is_some() && place(earlier) == place(line);
        let line = lines.iter().copied().find(is_same).unwrap_or(line);
        if !line.starts_with("  Virtual IP Excluded") || !lines.contains(&line) {
            lines.push(line);
        }
    }
    let text = lines.join("\n");
    if text.contains(" priority 255 ") { text.replacen(" master", "", 1) } else { text }
}

/// Describes the difference between the values of both programs. `None`: there is none, or keepalived does not run this file on this host.
pub fn difference(file: &Path) -> Option<String> {
    let mut read = read_file(file, "");
    let text = to_toml(&mut read, Mode::Vrrp, &node());
    if read.findings.is_fatal() {
        return None;
    }
    let ours: Vec<String> = Config::parse(&text, file).unwrap().routers.iter().map(our_instance).collect();
    let dump = oracle::dump(file, tempfile::tempdir().unwrap().path());
    let theirs = their_instances(&dump);
    // The BFD process prints its own values in between.
    let is_comparable = !theirs.is_empty() && !dump.contains("Starting BFD child process");
    let comparable = |all: &[String]| all.iter().map(|instance| comparable(instance)).collect::<Vec<_>>();
    let differs = is_comparable && comparable(&ours) != comparable(&theirs);
    differs.then(|| format!("keepalived:\n{}\nhaclusterd:\n{}\n", theirs.join("\n"), ours.join("\n")))
}

#[test]
fn instances_have_the_same_values_as_in_keepalived() {
    const THREADS: usize = 8;
    crate::netns::isolated(&[], || {
        oracle::create_interfaces();
        let is_usable = |case: &Case| !crashed(case.exit) && case.options.is_empty();
        // All files take half a minute.
        let step = if std::env::var_os("MUTATIONS").is_some() { 1 } else { 6 };
        let cases: Vec<Case> = cases().into_iter().filter(is_usable).step_by(step).collect();
        let compare = |case: &Case| {
            let name = case.file.file_stem().unwrap().to_str().unwrap();
            let is_expected = EXPECTED_DIFFERENCES.iter().any(|(other, _)| *other == name);
            let difference = difference(&case.file);
            (difference.is_some() != is_expected).then(|| format!("{name}: {difference:#?}"))
        };
        // keepalived mostly waits while it starts.
        let wrong: Vec<String> = std::thread::scope(|scope| {
            let parts = cases.chunks(cases.len().div_ceil(THREADS));
            let threads: Vec<_> = parts
                .map(|part| scope.spawn(|| part.iter().filter_map(compare).collect::<Vec<_>>()))
                .collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
    });
}

/// Commands as in a keepalived.conf. keepalived removes quotes and escapes twice.
const COMMANDS: [&str; 13] = [
    r#"/bin/true"#,
    r#""/bin/true a  b""#,
    r#""/bin/sh -c \"exit 0\"""#,
    r#""/bin/sh -c 'exit 0'""#,
    r#"'/bin/sh -c "exit 0"'"#,
    r#"'/bin/true \'a b\' c'"#,
    r#""/bin/true a\ b a\\ b""#,
    r#""/bin/true \x41 \\x42 \\\\x43""#,
    r#""/bin/true '' \"\" \\\"a\\\"""#,
    r#""/bin/true 'a'b\"c d\"""#,
    r#""/bin/true \\$x # ! ~""#,
    r#""/bin/true 'two 'two words'""#,
    r#""/bin/true '""#,
];

#[test]
fn commands_have_the_same_words_as_in_keepalived() {
    crate::netns::isolated(&[], || {
        oracle::create_interfaces();
        let script = |(number, command)| format!("vrrp_script c{number} {{\n script {command}\n}}\n");
        let scripts: String = COMMANDS.iter().enumerate().map(script).collect();
        let tracked: String = (0..COMMANDS.len()).map(|number| format!(" c{number}\n")).collect();
        let mut text = format!("global_defs {{\n script_user root\n}}\n{scripts}");
        for (number, command) in COMMANDS.iter().enumerate() {
            text += &format!(
                "vrrp_instance i{number} {{\n interface eth0\n virtual_router_id {}\n virtual_ipaddress {{\n \
                 192.0.2.{}\n }}\n track_script {{\n{tracked} }}\n notify_master {command} root\n}}\n",
                number + 1,
                number + 100
            );
        }
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("keepalived.conf");
        fs::write(&file, &text).unwrap();
        let read = read_text(&text, Path::new("keepalived.conf"), "host");
        assert!(read.findings.all.is_empty(), "{:?}", read.findings.all);
        let show = |words: &[String]| -> String { words.iter().map(|word| format!(" '{word}'")).collect() };
        let mut ours: Vec<String> = read.model.commands().map(|command| show(&command.words[1..])).collect();
        let dump = oracle::dump(&file, dir.path());
        // keepalived prints the resolved path of the program.
        let arguments =
            |line: &str| line.split_once("' ").map_or(String::new(), |(_, rest)| format!(" {rest}"));
        let commands = dump.lines().filter_map(|line| {
            let line =
                line.split_once("Command = ").or(line.split_once("Master state transition script = "))?.1;
            Some(arguments(line.split(", uid:gid").next().unwrap_or_default()))
        });
        let mut theirs: Vec<String> = commands.collect();
        ours.sort();
        theirs.sort();
        assert_eq!(ours, theirs, "{dump}");
        assert_eq!(ours.len(), COMMANDS.len() * 2);
    });
}
