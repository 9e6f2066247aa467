use super::*;
use haclusterd_proto::settings::Settings;
use std::collections::BTreeSet;
use std::path::Path;

const NODE: &str = "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n";

/// Every key that a member can set on all hosts. Add one only if it names no path, user, command line or secret.
const ALLOWED: [&str; 2] = [
    "cluster = { profile = 'lan', forget_after = '10m' }",
    "[cluster]
     voters_max = 3\n on_minority = 'hold'\n all_failed = 'hold'\n advert_interval = '1s'\n lease = '4s'
     gateway = '10.0.0.1'\n strict_health = true\n managed_from = 'lb1'\n level = 2\n pair_fallback = true\n yield_votes = false
     spread = true
     [[vip]]
     name = 'web'\n addresses = '10.0.0.9'\n interface = 'eth0'\n label = 'eth0:v'\n routes = []\n rules = []
     preempt = true\n preempt_delay = '1s'\n announce_refresh = '1s'\n finish = '1s'\n finish_ports = [80]\n ports = [80]\n reset_delay = '1s'\n balance = [80]
     cloud = 'none'\n announce = 'arp'\n checks = []\n role = 'a'\n prefer = 'lb1'\n only = 'lb1'
     find_interface = true\n real_prefix = true\n smtp_alert = true\n notify = '/a'\n notify_user = 'a'
     notify_master = '/a'\n notify_backup = '/a'\n notify_fault = '/a'\n notify_stop = '/a'
     [[check]]
     kind = 'nginx'\n name = 'a'\n interval = '1s'\n timeout = '1s'\n rise = 1\n fall = 1\n weight = 1
     reverse = true\n initial = 'up'\n url = 'http://{node}/'\n md5 = '0123456789abcdef0123456789abcdef'
     allow_expired = true\n status = '200'\n host = 'a'\n body = 'a'\n certificate_warning = '1d'
     min_free = '1m'\n min_free_inodes = 1\n stub_status = 'http://127.0.0.1/'\n nonlocal_bind = true
     host_sites = 'a'
     [[check]]\n kind = 'udp'\n address = '127.0.0.1:53'\n send = 'ff'\n expect = 'ff'
     [[check]]\n kind = 'script'\n command = 'a'
     [[check]]\n kind = 'process'\n program = 'a'\n quorum = 1\n quorum_max = 1\n is_proxy = true
     [[check]]\n kind = 'interface'\n interface = 'eth0'
     [[hook]]\n name = 'a'\n command = 'a'\n vips = 'web'\n timeout = '1s'\n reconcile = '1s'
     [[hook]]\n name = 'b'\n webhook = 'http://a/'\n alerts = true\n format = 'json'
     [mail]
     server = 'a:25'\n tls = 'tls'\n from = 'a@b'\n to = 'a@b'\n hello = 'a'\n router_id = 'a'
     timeout = '1s'\n alerts = true",
];

/// The mistakes of these cluster settings. Empty if they load.
fn mistakes(settings: &str) -> String {
    let settings = Settings { version: 1, text: settings.into() };
    let config = Config::parse_with(NODE, Path::new("/nowhere/h.toml"), Some(&settings));
    config.err().map(|error| error.to_string()).unwrap_or_default()
}

#[test]
fn cluster_settings_allow_exactly_the_listed_keys() {
    let mut listed = BTreeSet::new();
    for settings in ALLOWED {
        assert_eq!(mistakes(settings), "");
        for (name, value) in settings.parse::<toml::Table>().unwrap() {
            for table in value.as_array().cloned().unwrap_or(vec![value]) {
                listed.extend(table.as_table().unwrap().keys().map(|key| format!("{name}.{key}")));
            }
            listed.insert(name);
        }
    }
    let allowed = all().filter(|key| key.scope != Scope::Host).map(|key| key.path.to_owned());
    assert_eq!(listed, allowed.collect());
}

#[test]
fn cluster_settings_refuse_each_key_of_one_host() {
    for (rows, table) in [
        (root::ALL, ""),
        (cluster::ALL, "[cluster]"),
        (vip::ALL, "[[vip]]\naddresses = '10.0.0.9'"),
        (check::ALL, "[[check]]\nkind = 'nginx'"),
        (hook::ALL, "[[hook]]\nname = 'a'"),
        (mail::ALL, "[mail]\nserver = 'a:25'\nfrom = 'a@b'\nto = 'a@b'"),
    ] {
        for key in rows.iter().filter(|key| key.scope == Scope::Host) {
            let reason = match key.path {
                "vip.priority" => "belongs to one node",
                "mail.username" | "mail.password" => "the cluster settings keep no secrets",
                "setup" | "nginx" | "check.path" | "check.address" | "check.method" => "unknown key",
                _ => "belongs to one host",
            };
            let found = mistakes(&format!("{table}\n{} = 1", key.name));
            assert!(found.contains(&format!(": {}: {reason}; ", key.path)), "{}: {found}", key.path);
        }
    }
}

#[test]
fn cluster_settings_allow_exactly_the_listed_kinds() {
    for kind in ["file", "gateway", "ping"] {
        let found = mistakes(&format!("[[check]]\nkind = '{kind}'"));
        assert!(found.ends_with("one of: nginx, http, tcp, udp, script, process, interface, bgp"), "{found}");
    }
}

/// Otherwise, a row would promise a protection that no code provides.
#[test]
fn scopes_and_flags_are_only_in_tables_that_enforce_them() {
    for key in all() {
        let table = key.path.rsplit_once('.').map_or("", |(table, _)| table);
        let is_enforced = match key.scope {
            Scope::Cluster => matches!(table, "" | "cluster" | "vip"),
            Scope::HostOverrides => matches!(table, "" | "vip" | "check" | "hook" | "mail"),
            Scope::OwnAddressOnly | Scope::ProgramNameOnly => matches!(table, "check" | "hook"),
            Scope::Withheld => table == "vip",
            Scope::Host => true,
        };
        assert!(is_enforced, "{}", key.path);
        if key.is(Flag::Secret) || key.is(Flag::RefusedFirst) {
            assert_eq!(key.scope, Scope::Host, "{}", key.path);
        }
    }
}

/// Such keys are looked up by their names alone.
#[test]
fn shared_keys_with_the_same_name_have_the_same_flags() {
    let tables = [cluster::ALL, vip::ALL, check::ALL, hook::ALL, mail::ALL];
    for key in tables.concat() {
        let first = find(&tables, key.name).unwrap();
        for flag in [Flag::Secret, Flag::RoutesSecret] {
            assert_eq!(key.is(flag), first.is(flag), "{flag:?} of {} and {}", key.path, first.path);
        }
    }
}
