//! Scripts for the last release, and files for any release, keep working. tests/released has what they accepted.

use haclusterd::config::keepalived::{Node, Tolerated};
use haclusterd::config::settings::level;
use haclusterd::config::{Config, Source};
use haclusterd::engine::vrrp::Version;
use haclusterd_proto::Level;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

const PROGRAM: &str = env!("CARGO_BIN_EXE_haclusterd");
const RELEASED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released");
const LAST_RELEASE: &str = "a70101c";
const ITS_LEVEL: Level = Level(6);

fn errors(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn names_in(directory: &Path) -> BTreeSet<String> {
    fs::read_to_string(directory.join("names.txt")).unwrap().lines().map(str::to_owned).collect()
}

/// Whether this is a command or an option that works although the help does not show it.
fn is_hidden_alias(name: &str) -> bool {
    let Some(("command" | "option", words)) = name.split_once(' ') else { return false };
    let output = Command::new(PROGRAM).args(words.split(' ')).arg("--help").output().unwrap();
    output.status.success() || errors(&output).contains("a value is required for")
}

#[test]
fn names_of_the_last_release_still_work() {
    let directory = tempfile::tempdir().unwrap();
    let output =
        Command::new(format!("{RELEASED}/names.sh")).arg(PROGRAM).arg(directory.path()).output().unwrap();
    assert!(output.status.success(), "{}", errors(&output));
    let present = names_in(directory.path());

    let released = names_in(&Path::new(RELEASED).join(LAST_RELEASE));
    let gone: BTreeSet<&str> =
        released.difference(&present).map(String::as_str).filter(|name| !is_hidden_alias(name)).collect();
    assert_eq!(gone, BTreeSet::new(), "users depend on these names");

    // Nodes of the last release could not read a new setting, so it must wait until all are upgraded.
    for name in present.difference(&released) {
        if let Some(("key [cluster" | "key [vip", _)) = name.split_once("] ") {
            let settings = format!("{} = 1", name["key ".len()..].replace("] ", "]\n"));
            assert!(
                level::of_settings(&settings).level > ITS_LEVEL,
                "{name} is not in src/config/parse/key/table.rs with `since`"
            );
        }
    }
    for unknown in
        ["command token forget", "option voter recover --all-are-off", "option status --output=xml"]
    {
        assert!(!is_hidden_alias(unknown), "{unknown}");
    }
}

/// A file that 7d0ca8e ran, and a03b87d refused.
fn old_file(name: &str) -> PathBuf {
    Path::new(RELEASED).join("7d0ca8e/configurations").join(name)
}

fn keepalived_source(path: PathBuf) -> Source {
    let listen = "127.0.0.1:7946".parse().unwrap();
    let node = Node { name: "lb1".into(), listen, has_account: |_| true, interface_with: |_| None };
    Source::Keepalived { path, id: "lb1".into(), node, tolerated: Tolerated::default() }
}

/// Loads the file as the daemon does, and asserts that one warning contains the text.
fn load_with_warning(name: &str, text: &str) -> Config {
    let (config, warnings) = keepalived_source(old_file(name)).parse("", None).unwrap();
    assert_eq!(warnings.iter().filter(|warning| warning.contains(text)).count(), 1, "{name}: {warnings:?}");
    config
}

#[test]
fn checks_of_the_vip_run_with_a_warning() {
    let source = Source::Toml(old_file("checks-of-the-vip.toml"));
    let (config, warnings) = source.parse(&source.text().unwrap(), None).unwrap();
    assert_eq!(config.checks.len(), 3);
    assert_eq!(warnings.iter().filter(|warning| warning.contains("10.0.0.100 is a VIP")).count(), 3);
}

#[test]
fn other_multicast_group_is_used() {
    let (config, _) = keepalived_source(old_file("other-multicast-group.conf")).parse("", None).unwrap();
    assert!(config.routers[0].multicast_group.is_some());
}

#[test]
fn keepalived_files_of_7d0ca8e_run_with_a_warning() {
    for (name, warning, addresses) in [
        ("address-in-two-instances.conf", "is already used", &["192.0.2.100", "192.0.2.101"][..]),
        ("gre-tunnel.conf", "tunnels of type gre", &["192.0.2.100"]),
        ("hmac-without-active-key.conf", "auth_hmac cannot be used", &["192.0.2.100"]),
        ("ipv6-with-password.conf", "a password by IPv6", &["2001:db8::100"]),
        ("ipv6-without-address.conf", "would be sent by IPv4", &["192.0.2.100"]),
        ("list-without-braces.conf", "track_interface has no block", &["192.0.2.100"]),
        ("no-instance.conf", "would do nothing", &[]),
    ] {
        let config = load_with_warning(name, warning);
        let of_routers: Vec<String> =
            config.all_vips().map(|vip| vip.ips().map(|ip| ip.to_string()).collect()).collect();
        assert_eq!(of_routers, addresses, "{name}");
        assert!(config.services.is_empty(), "{name}");

        let import = Command::new(PROGRAM).arg("import").arg(old_file(name)).output().unwrap();
        assert_eq!((import.status.code(), import.stdout.len()), (Some(1), 0), "{name}");
    }
    assert_eq!(load_with_warning("ipv6-with-password.conf", "by IPv6").routers[0].version, Version::V3);
    assert_eq!(load_with_warning("list-without-braces.conf", "no block").routers[0].vip.routes.len(), 1);
}

#[test]
fn reload_may_keep_a_refused_line_but_not_add_one() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let source = keepalived_source(file.path().into());
    let load = |text: &str| {
        fs::write(file.path(), text).unwrap();
        source.clone().parse("", None).map(drop).map_err(|error| error.to_string())
    };
    let text = fs::read_to_string(old_file("address-in-two-instances.conf")).unwrap();
    assert_eq!(load(&text), Ok(()));
    assert_eq!(load(&format!("# another line number\n{text}")), Ok(()));
    assert!(load(&text.replace("192.0.2.100", "192.0.2.77")).unwrap_err().contains("192.0.2.77"));
    assert!(source.for_next_start().parse("", None).is_ok());
    assert!(load("").unwrap_err().contains("would do nothing"));
}

#[test]
fn missing_key_file_does_not_turn_authentication_off() {
    let directory = tempfile::tempdir().unwrap();
    let text = fs::read_to_string(old_file("hmac-without-active-key.conf")).unwrap();
    let key = format!("file:{}/missing\n active_key 1", directory.path().display());
    let file = directory.path().join("keepalived.conf");
    fs::write(&file, text.replace("0123456789abcdef0123456789abcdef", &key)).unwrap();
    let error = keepalived_source(file).parse("", None).unwrap_err().to_string();
    assert!(error.contains("missing cannot be read"), "{error}");
}

#[test]
fn import_reads_pipes_and_standard_input() {
    let directory = tempfile::tempdir().unwrap();
    let instance = "vrrp_instance A {\n interface eth0\n virtual_router_id 51\n virtual_ipaddress {\n 192.0.2.100\n }\n}\n";
    fs::write(directory.path().join("instance.conf"), instance).unwrap();
    fs::write(directory.path().join("main.conf"), "include instance.conf\n").unwrap();
    let shell = |line: &str| {
        let script = format!("import() {{ \"$0\" import --name lb1 \"$@\"; }}; {line}");
        Command::new("bash").args(["-c", &script, PROGRAM]).current_dir(&directory).output().unwrap()
    };
    let expected = String::from_utf8(shell("import main.conf").stdout).unwrap();
    assert!(expected.contains("192.0.2.100"), "{expected}");
    for line in [
        "cat main.conf | import /dev/stdin",
        "cat main.conf | import -",
        "import /dev/stdin <main.conf",
        "import <(cat main.conf)",
    ] {
        let output = shell(line);
        assert!(output.status.success(), "{line}: {}", errors(&output));
        assert_eq!(String::from_utf8(output.stdout).unwrap(), expected, "{line}");
    }
    assert!(errors(&shell("yes | import -")).contains("larger than 8 MiB"));
}
