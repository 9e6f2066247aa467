//! Findings and translations of particular keepalived.conf files.

use super::verdict::node;
use haclusterd::config::Config;
use haclusterd::config::keepalived::{Kind, Mode, read_text, to_toml};
use haclusterd::config::settings::level;
use std::path::Path;

const INSTANCE: &str = "vrrp_instance A {
 interface eth0
 virtual_router_id 51
 virtual_ipaddress { 192.0.2.100/24 }
";

/// The findings, one per line, and the haclusterd.toml.
fn translate(text: &str, mode: Mode) -> (String, String) {
    let mut read = read_text(text, Path::new("k.conf"), "lb1");
    let toml = to_toml(&mut read, mode, &node());
    let findings: Vec<String> = read.findings.all.iter().map(ToString::to_string).collect();
    (findings.join("\n"), toml)
}

/// Checks parts of the findings and parts of the haclusterd.toml.
#[track_caller]
fn check(text: &str, mode: Mode, findings: &[&str], written: &[&str]) {
    let (all, toml) = translate(text, mode);
    for part in findings {
        assert!(all.contains(part), "{part:?} is not reported:\n{all}");
    }
    for part in written {
        assert!(toml.contains(part), "{part:?} is not written:\n{toml}");
    }
}

#[test]
fn sync_group_with_one_instance_keeps_its_checks_and_notifications() {
    let text = format!(
        "vrrp_script s {{\n script /bin/true\n}}\n{INSTANCE} notify_master /bin/own\n}}\nvrrp_sync_group G {{\n group {{ A }}\n \
         notify_master /bin/a\n notify_stop /bin/b\n track_script {{ s }}\n}}"
    );
    let one = "k.conf:10: the sync group G has only one instance; ";
    check(&text, Mode::Vrrp, &[one], &["[[group]]", "notify_stop = [\"/bin/b\"]", "track = [\"s\"]"]);
    let twice = "notify_master of the sync group G is left out, because A has one too";
    check(&text, Mode::Cluster, &[one, twice], &["[\"/bin/own\"]", "[\"/bin/b\"]", "name = \"A\""]);
}

/// A file with two scripts, and an instance for each pair of a number and further lines.
fn instances(all: &[(u8, &str)], mode: Mode) -> Config {
    let mut text =
        "vrrp_script web {\n script /bin/true\n weight -60\n}\nvrrp_script db {\n script /bin/true\n}\n"
            .to_owned();
    for (n, lines) in all {
        text += &format!(
            "vrrp_instance VI_{n} {{\n interface eth{n}\n virtual_router_id {n}\n virtual_ipaddress {{ 192.0.2.10{n}/24 }}\n{lines}\n}}\n"
        );
    }
    let (findings, toml) = translate(&text, mode);
    assert!(!findings.contains("is left out: "), "{findings}");
    Config::parse(&toml, Path::new("h.toml")).unwrap()
}

#[test]
fn active_active_pair_keeps_its_priorities_and_needs_no_new_level() {
    let tracks = "track_script { web }\ntrack_interface {\n eth1\n eth2\n}";
    let [high, low] = [150, 100].map(|priority| format!("priority {priority}\n{tracks}"));
    for mode in [Mode::Cluster, Mode::Both] {
        let hosts = [[(1, &*high), (2, &*low)], [(1, &*low), (2, &*high)]].map(|all| instances(&all, mode));
        let priorities = |config: &Config| {
            config.vips.iter().map(|vip| vip.priority.unwrap_or(config.node.priority).0).collect::<Vec<_>>()
        };
        assert_eq!(hosts.each_ref().map(priorities), [[150, 100], [100, 150]]);
        assert_eq!(hosts[0].digest(), hosts[1].digest());
        assert_eq!(level::of_settings(&hosts[0].shared_toml()).level.0, 6);
    }
}

#[test]
fn each_vip_keeps_what_its_instance_tracks() {
    let mut all = [
        (1, "track_script { web }"),
        (2, "track_script {\n db\n web weight 20 reverse\n}"),
        (3, "track_interface {\n eth9 weight -5\n}"),
        (4, ""),
    ];
    for mode in [Mode::Cluster, Mode::Both] {
        let config = instances(&all, mode);
        let effects = |at: usize| {
            let tracks = config.vips[at].placement.checks.iter().flatten();
            let effect = |track: &haclusterd::engine::health::Track| {
                let own = config.checks.iter().find(|check| check.name == track.check).unwrap().counting;
                format!(
                    "{} {} {}",
                    track.check,
                    track.weight.unwrap_or(own.weight),
                    track.reverse.unwrap_or(own.reverse)
                )
            };
            tracks.map(effect).collect::<Vec<_>>().join(", ")
        };
        assert_eq!([0, 1, 2].map(effects), ["web -60 false", "db 0 false, web 20 true", "eth9 -5 false"]);
        assert_eq!(config.vips[3].placement.checks, Some(Vec::new()));
        all.reverse();
        assert_eq!(
            instances(&all, mode).digest(),
            config.digest(),
            "the order of the instances does not matter"
        );
        all.reverse();
    }
}

#[test]
fn invalid_mail_addresses_are_left_out() {
    let mail = "global_defs {\n notification_email {\n a@example.com\n root\n a b@\n }\n";
    let text = format!("{mail} smtp_server 192.0.2.1\n}}\n{INSTANCE}}}");
    let findings = ["k.conf:5: b@ is not a mail address"];
    check(&text, Mode::Vrrp, &findings, &["to = [\"a@example.com\", \"root@localhost\", \"a@localhost\"]"]);
    let findings = ["k.conf:3: no mail is sent, because there is no smtp_server"];
    check(&format!("{mail}}}\n{INSTANCE}}}"), Mode::Vrrp, &findings, &[]);
}

#[test]
fn script_with_dev_tcp_becomes_a_tcp_check() {
    let text = format!(
        "vrrp_script s {{\n script \"</dev/tcp/localhost/80\"\n}}\n{INSTANCE} track_script {{ s }}\n}}"
    );
    let written = ["kind = \"tcp\"\naddress = \"127.0.0.1:80\""];
    check(&text, Mode::Vrrp, &["k.conf:2: keepalived reads a file"], &written);
}

#[test]
fn undefined_names_are_reported_with_their_line() {
    let text = "vrrp_instance A {\n interface $if\n virtual_router_id $id\n}";
    let findings =
        ["k.conf:2: interface $if: $if is not defined above", "k.conf:3: virtual_router_id $id: $id is not"];
    check(text, Mode::Vrrp, &findings, &[]);
}

#[test]
fn address_owner_tracks_nothing_with_a_weight() {
    let text = format!(
        "vrrp_script s {{\n script /bin/true\n}}\n{INSTANCE} priority 255\n track_script {{ s weight 5\n }}\n}}"
    );
    check(&text, Mode::Vrrp, &["A: s is not tracked, because priority 255 never changes"], &["track = []"]);
}

#[test]
fn use_vmac_can_have_a_name_or_a_mac_address() {
    let one = |word: &str| format!("{INSTANCE} use_vmac {word}\n}}");
    check(&one("v0"), Mode::Vrrp, &[], &["virtual_mac = true", "virtual_mac_interface = \"v0\""]);
    check(
        &one("02:00:00:00:00:01"),
        Mode::Vrrp,
        &["the MAC address 02:00:00:00:00:01 is left out"],
        &["virtual_mac = true"],
    );
    check(&one("01:00:5e:00:00:01"), Mode::Vrrp, &["is a multicast MAC address"], &["virtual_mac = true"]);
}

#[test]
fn virtual_router_may_have_no_address() {
    let text = "vrrp_instance A {\n interface eth0\n virtual_router_id 51\n notify_master /bin/a\n}";
    let written = ["addresses = []", "notify_master = [\"/bin/a\"]"];
    check(text, Mode::Vrrp, &["A has no address in virtual_ipaddress"], &written);
}

#[test]
fn hmac_keys_are_kept_with_the_active_one_first() {
    let (old, new) = ("0123456789abcdef0123456789abcdef", "fedcba9876543210fedcba9876543210");
    let text = format!(
        "{INSTANCE} auth_hmac {{\n key 1 {old}\n key 2 {new}\n active_key 2\n anti_replay monotonic\n \
         mode permissive\n }}\n}}"
    );
    let keys = format!("hmac_keys = [\"2 {new}\", \"1 {old}\"]");
    check(&text, Mode::Vrrp, &[], &[&keys, "hmac_window = \"0s\"", "hmac_mode = \"permissive\""]);
}

#[test]
fn what_would_create_a_second_master_is_refused() {
    let second = INSTANCE.replace("instance A", "instance B").replace("eth0", "eth1");
    let repeated = format!("{INSTANCE}}}\n{second}}}");
    let hmac = format!("{INSTANCE} auth_hmac {{\n key 1 a\n }}\n}}");
    let only_ipv6 =
        "vrrp_instance A {\n interface eth0\n virtual_router_id 51\n native_ipv6\n no_virtual_ipaddress\n}"
            .to_owned();
    let ipv6 = INSTANCE.replace("192.0.2.100/24", "2001:db8::9")
        + " version 2\n authentication {\n auth_type PASS\n auth_pass a\n }\n}";
    for (text, part) in [
        (repeated, "k.conf:9: 192.0.2.100 is already used"),
        (hmac, "k.conf:5: A: auth_hmac cannot be used: active_key names no key"),
        (only_ipv6, "k.conf:4: A: adverts without addresses would be sent by IPv4"),
        (ipv6, "A: keepalived crashes when it receives a password by IPv6"),
    ] {
        let mut read = read_text(&text, Path::new("k.conf"), "lb1");
        let _ = to_toml(&mut read, Mode::Vrrp, &node());
        let refused = read.findings.all.iter().filter(|finding| finding.kind == Kind::Refused);
        let refused: Vec<String> = refused.map(ToString::to_string).collect();
        let is_reported =
            refused.len() == 1 && refused[0].contains(part) && refused[0].contains("two masters");
        assert!(is_reported, "{part} is not refused: {:?}", read.findings.all);
        assert!(read.findings.is_fatal());
    }
}

#[test]
fn tracked_process_has_the_defaults_and_delays_of_keepalived() {
    let text = format!(
        "vrrp_track_process p {{\n process webd\n terminate_delay 2\n}}\n{INSTANCE} track_process {{ p }}\n}}"
    );
    check(&text, Mode::Vrrp, &[], &["weight = 0", "interval = \"200ms\"", "rise = 1", "fall = 11"]);
}

#[test]
fn unknown_word_after_a_tracked_script_drops_the_line() {
    let text =
        format!("vrrp_script c {{\n script /bin/false\n}}\n{INSTANCE} track_script {{ c weight=0 }}\n}}");
    let mut read = read_text(&text, Path::new("k.conf"), "lb1");
    assert!(to_toml(&mut read, Mode::Vrrp, &node()).contains("track = []"));
    assert!(read.findings.all[0].what.contains("c is not tracked"), "{:?}", read.findings.all);
}

#[test]
fn invisible_characters_are_named() {
    for (before, after, name) in [
        ("\u{feff}", "", "BOM"),
        ("", "\u{a0}priority 9\n", "no-break space"),
        ("", "priority\u{3000}9\n", "full-width"),
    ] {
        let read = read_text(&format!("{before}{INSTANCE}{after}}}"), Path::new("k.conf"), "lb1");
        assert!(read.findings.all[0].remedy.contains(name), "{:?}", read.findings.all);
    }
}

/// One user for all programs, unless a program has its own.
#[test]
fn each_notify_program_keeps_its_user() {
    let text = format!(
        "{INSTANCE} notify_master /bin/a nobody\n notify_backup \"/bin/b c\" daemon adm\n notify /bin/d nobody\n}}"
    );
    let written = [
        "notify_master = [\"/bin/a\"]",
        "notify_backup = { command = [\"/bin/b\", \"c\"], user = \"daemon:adm\" }",
        "notify = [\"/bin/d\"]",
        "notify_user = \"nobody\"",
    ];
    check(&text, Mode::Vrrp, &[], &written);
}

#[test]
fn missing_brace_is_suggested_before_the_next_block() {
    let text = format!("vrrp_script s {{\n script /bin/true\n{INSTANCE}}}\n");
    check(&text, Mode::Vrrp, &["add } above vrrp_instance A in line 3"], &[]);
}

#[test]
fn rules_without_priority_get_descending_ones() {
    let rules = |more: &str| format!("virtual_rules {{\n from 192.0.2.0/24 table 5\n{more} }}\n}}\n");
    let second = INSTANCE.replace("instance A", "instance B").replace(" 51", " 52").replace(".100", ".101");
    let text = format!(
        "static_rules {{\n from 198.51.100.0/24 table 5\n}}\n{INSTANCE}{}{second}{}",
        rules(""),
        rules(" from 2001:db8::/64 table 5\n")
    );
    let findings = ["k.conf:9: the rule has no priority and gets 16383", "16382", "gets 16384"];
    check(
        &text,
        Mode::Vrrp,
        &findings,
        &["lookup 5 priority 16383", "lookup 5 priority 16382", "lookup 5 priority 16384"],
    );
}

#[test]
fn missing_value_is_fatal_where_keepalived_does_not_start() {
    let kinds = |word: &str| {
        let text = format!("global_defs {{\n {word}\n}}\n{INSTANCE}}}\n");
        let read = read_text(&text, Path::new("k.conf"), "lb1");
        read.findings.all.iter().map(|finding| finding.kind).collect::<Vec<Kind>>()
    };
    assert!(kinds("umask").contains(&Kind::Fatal));
    assert!(kinds("debug").contains(&Kind::Fatal));
    assert_eq!(kinds("router_id"), [Kind::Invalid]);
}

#[test]
fn only_the_invalid_address_is_left_out() {
    let text = format!(
        "{INSTANCE} virtual_ipaddress_excluded {{\n 192.0.2.102\n 192.0.2.255/24\n 192.0.2.103\n }}\n}}"
    );
    check(&text, Mode::Vrrp, &["k.conf:7: "], &["192.0.2.102/32", "192.0.2.103/32"]);
}

#[test]
fn addresses_beyond_the_limits_are_left_out() {
    let addresses = |from: u32, count: u32| -> String {
        (from..from + count).map(|i| format!(" 10.0.{}.{}\n", i / 256, i % 256)).collect()
    };
    let mut text = String::new();
    for i in 0..6 {
        let own = addresses(1 + i * 200, 200);
        text += &format!(
            "vrrp_instance I{i} {{\n interface eth0\n virtual_router_id {}\n virtual_ipaddress {{\n{own} }}\n}}\n",
            i + 1
        );
    }
    check(&text, Mode::Vrrp, &["I5 is left out: this host would have more than 1024 addresses"], &["\"I4\""]);

    let text = format!("{INSTANCE} virtual_ipaddress_excluded {{\n{} }}\n}}\n", addresses(1, 70));
    check(&text, Mode::Vrrp, &["10.0.0.65 and those after it are left out"], &["10.0.0.64/32"]);
}

#[test]
fn static_route_with_an_invalid_address_is_left_out() {
    for word in ["via", "gw", "src"] {
        let text = format!("static_routes {{\n 10.8.0.0/16 dev eth0 {word} -1\n}}\n{INSTANCE}}}");
        let (findings, toml) = translate(&text, Mode::Vrrp);

        assert!(findings.contains(&format!("k.conf:2: expected an IP address after {word}")), "{findings}");
        assert!(toml.contains("192.0.2.100") && !toml.contains("10.8.0.0"), "{toml}");
    }
}

#[test]
fn track_group_needs_a_name_and_a_definition() {
    let text = format!(
        "track_group {{\n}}\nstatic_routes {{\n 10.8.0.0/16 dev eth0 track_group G\n}}\n{INSTANCE}}}"
    );
    let findings = ["k.conf:1: track_group has no name", "k.conf:4: track_group G is not defined above"];
    check(&text, Mode::Vrrp, &findings, &["10.8.0.0/16"]);
}

#[test]
fn lines_of_a_virtual_server_that_keepalived_ignores_are_reported() {
    for (line, finding) in [
        ("snmp_name a b", "k.conf:2: snmp_name: expected one word, got 2"),
        ("sorry_server_inhibit", "k.conf:2: sorry_server_inhibit has no sorry_server above it"),
        ("sorry_server_lvs_method DR", "k.conf:2: sorry_server_lvs_method has no sorry_server above it"),
    ] {
        let servers = "sorry_server 10.0.0.9 80\n real_server 10.0.0.1 80 {\n }";
        let text = format!("virtual_server 192.0.2.100 80 {{\n {line}\n {servers}\n}}\n{INSTANCE}}}");
        check(&text, Mode::Vrrp, &[finding], &["10.0.0.9"]);
    }
}
