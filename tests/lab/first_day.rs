//! The first commands of a new user, the mistakes that are easy to make, and the advice for each.

use crate::in_parallel;
use crate::lab::{JOINS_LATER, Lab};
use crate::net::{CLIENT, Net};
use crate::orders::ends;
use crate::proxy::backups::Server;
use std::fs;

const VIP: &str = "10.0.0.100/24";

/// Runs the command that `token create` prints on lb1, with a host name, and expects this exit code and text.
fn join(lab: &Lab, host: usize, code: i32, text: &str) {
    let file = lab.nodes[0].log_file().with_file_name("token");
    fs::write(&file, lab.nodes[0].must(&["token", "create"])).unwrap();
    ends(lab, host, &format!("join first --token-file {} --name lb{host}", file.display()), code, text);
}

/// Names lb1 `first`, in this case's own mount namespace.
fn name_first_host(lab: &Lab) {
    let hosts = lab.nodes[0].log_file().with_file_name("hosts");
    fs::write(&hosts, "10.0.0.11 first\n").unwrap();
    assert!(
        std::process::Command::new("mount")
            .arg("--bind")
            .arg(hosts)
            .arg("/etc/hosts")
            .status()
            .unwrap()
            .success()
    );
}

#[test]
fn host_that_has_run_init_too_or_has_left_can_join_by_the_advice() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", JOINS_LATER], VIP);
        name_first_host(&lab);
        ends(&lab, 2, "status", 3, "this host is in no cluster");
        ends(&lab, 2, "join first", 1, "haclusterd token create");
        let init = "init --name lb2 --vip 10.0.0.100/24";
        ends(&lab, 2, init, 1, "join its cluster instead");
        ends(&lab, 2, &format!("{init} --force"), 0, "a host already answers for 10.0.0.100");
        ends(&lab, 2, init, 1, "run `haclusterd reset`");
        lab.node(2).start();
        lab.until("lb2 advises to join", |lab| {
            String::from_utf8_lossy(&lab.nodes[1].run(&["status"]).stdout)
                .contains("join its cluster instead")
        });
        for round in 1..=2 {
            join(&lab, 2, 1, "run `haclusterd reset`");
            let config = lab.nodes[1].config();
            ends(&lab, 2, "reset", 0, "a copy is in");
            let copy = lab.nodes[1].state().join(format!("before-reset.{round}/haclusterd.toml"));
            assert_eq!(fs::read_to_string(copy).unwrap(), config);
            lab.node(2).reap();
            join(&lab, 2, 0, "lb2 joined");
            lab.node(2).start();
            lab.until_voters(&[1, 2], &["lb1", "lb2"]);
            lab.until_ok(1..=2);
            ends(&lab, 2, "leave", 0, "haclusterd reset");
            if round == 2 {
                ends(&lab, 2, "reset", 0, "a copy is in");
            }
            lab.node(2).reap();
        }
    });
}

#[test]
fn status_says_why_the_daemon_does_not_start() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member"], VIP);
        lab.node(1).stop();
        ends(&lab, 1, "status", 3, "start the daemon with");
        lab.nodes[0].edit("10.0.0.11:7946", "10.0.0.99:7946");
        ends(&lab, 1, "check", 0, "10.0.0.99 is not assigned to this host");
        lab.nodes[0].edit("10.0.0.99", "10.0.0.11");
        let taken =
            lab.net.inside(1, || std::net::UdpSocket::bind("10.0.0.11:7946").unwrap()).join().unwrap();
        ends(&lab, 1, "run", 1, "cannot listen");
        ends(&lab, 1, "status", 3, "cannot listen on UDP 10.0.0.11:7946");
        drop(taken);
        lab.node(1).start();
        lab.until_ok([1]);
        lab.node(1).stop();
        ends(&lab, 1, "status", 3, "start the daemon with");
        fs::write(lab.nodes[0].state().join("identity.pem"), "").unwrap();
        ends(&lab, 1, "status", 3, "identity.pem is damaged (the file is empty)");
        ends(&lab, 1, "reset", 0, "a copy is in");
        ends(&lab, 1, "init --name lb1 --vip 10.0.0.100/24", 0, "created cluster");
    });
}

#[test]
fn vip_of_another_subnet_is_a_warning_until_the_operator_confirms_it() {
    in_parallel(|| {
        let mut lab = Lab::hosts(1, VIP);
        let init = "init --name lb1 --listen 10.0.0.11 --vip 192.0.2.100/24";
        ends(&lab, 1, init, 0, "no address in the subnet of 192.0.2.100/24");
        lab.node(1).start();
        lab.until_owned_by(1);
        // The host has the VIP now, with its prefix length.
        ends(&lab, 1, "reload", 0, "");
        ends(&lab, 1, "status", 1, "run `haclusterd vip set 192.0.2.100 --interface eth0`");
        ends(&lab, 1, "vip set 192.0.2.100 --interface eth0", 0, "in force");
        lab.until_ok([1]);
    });
}

#[test]
fn address_in_use_is_refused_on_any_interface() {
    in_parallel(|| {
        let mut lab = Lab::hosts(1, VIP);
        lab.net.second_path(1);
        lab.net.second_path(CLIENT);
        // Otherwise, the client would answer for its second address on eth0 too.
        lab.net.must(CLIENT, "sysctl -qw net.ipv4.conf.all.arp_ignore=1");
        lab.net.ip(CLIENT, "address add 192.0.2.10/24 dev eth0");
        let taken = [
            "10.0.0.10/24",
            "fd00::10/64",
            "192.0.2.10/24",
            "10.1.0.10/24",
            "10.1.0.10/24 --interface eth0",
            "10.0.0.101/24,10.1.0.10/24",
        ];

        let file = lab.nodes[0].state().with_file_name("haclusterd.toml");
        for vip in taken {
            let init = format!("init --name lb1 --listen 10.0.0.11 --vip {vip}");
            ends(&lab, 1, &init, 1, "a host already answers");
            assert!(!file.exists() && !lab.nodes[0].state().exists(), "{vip}");
        }

        lab.nodes[0].set_config(
            "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n[[vip]]\naddresses = ['10.0.0.10/24']\n",
        );
        ends(&lab, 1, "init --use-config", 0, "warning: a host already answers");
        lab.nodes[0].delete_state();

        lab.nodes[0].init(150, VIP);
        lab.node(1).start();
        lab.until_ok([1]);
        for vip in taken {
            ends(&lab, 1, &format!("vip add {}", vip.replace(',', " ")), 1, "a host already answers");
        }
        ends(&lab, 1, "vip add 10.0.0.101/24 --interface eht0", 1, "it has no interface eht0");
        ends(&lab, 1, "vip add 10.0.0.101/24 --interface eht0 --force", 0, "version 2");
    });
}

#[test]
fn init_checks_the_proxy_that_has_a_web_port() {
    in_parallel(|| {
        let mut lab = Lab::hosts(1, VIP);
        let written_by = |lab: &Lab, options: &str| {
            ends(lab, 1, &format!("init --name lb1 --listen 10.0.0.11{options}"), 0, "created cluster");
            let written = lab.nodes[0].config() + &lab.nodes[0].document().settings.text;
            lab.nodes[0].delete_state();
            written
        };
        let is_like = |lab: &Lab, option: &str| {
            assert_eq!(
                written_by(lab, &format!(" --vip {VIP}")),
                written_by(lab, &format!(" --vip {VIP} {option}"))
            );
        };
        let haproxy_on = |address: &str| {
            let config = format!("global\n maxconn 10\nfrontend web\n timeout client 1m\n bind {address}\n");
            fs::write("/run/haproxy.cfg", config).unwrap();
            let server = Server::start(1, "/usr/sbin/haproxy", "-db -f /run/haproxy.cfg");
            crate::timing::until("HAProxy listens", || {
                Net.must(1, "ss -Hltn").contains(&format!("{address} "))
            });
            server
        };

        is_like(&lab, "--nginx");
        assert!(!written_by(&lab, &format!(" --vip {VIP} --no-checks")).contains("[[check]]"));
        assert!(!written_by(&lab, "").contains("[[check]]"));

        let haproxy = haproxy_on("0.0.0.0:443");
        is_like(&lab, "--nginx --haproxy");
        lab.node(1).kill_nginx();
        is_like(&lab, "--haproxy");
        drop(haproxy);

        for address in ["127.0.0.1:80", "0.0.0.0:8080"] {
            let _haproxy = haproxy_on(address);
            is_like(&lab, "--no-checks");
        }
    });
}

#[test]
fn each_node_finds_the_interface_of_a_new_vip_by_its_subnet() {
    in_parallel(|| {
        let lab = Lab::form(&["member", "member"], VIP);
        for (host, name) in [(1, "back"), (2, "lan2")] {
            lab.net.ip(host, &format!("link add {name} type veth peer name other"));
            lab.net.ip(host, &format!("address add 10.8.0.{host}/24 dev {name}"));
            lab.net.ip(host, "link set other up");
            lab.net.ip(host, &format!("link set {name} up"));
        }
        ends(&lab, 1, "vip add 10.8.0.100/24", 0, "in force");
        ends(&lab, 1, "vip add 10.8.0.101/24 --interface eth0", 0, "the subnet of 10.8.0.101 is on back");
        for (host, name) in [(1, "back"), (2, "lan2")] {
            let vips = &lab.nodes[host - 1].ask("status").unwrap()["vips"];
            assert_eq!((&vips[1]["interface"], &vips[2]["interface"]), (&name.into(), &"eth0".into()));
        }
    });
}

#[test]
fn node_avoids_a_temporary_address_and_warns_of_one_with_a_lease() {
    in_parallel(|| {
        let lab = Lab::hosts(2, VIP);
        lab.net.ip(1, "-4 address flush dev eth0");
        lab.net.ip(1, "-6 address flush dev eth0 scope global");
        lab.net.must(1, "sysctl -w net.ipv6.conf.eth0.use_tempaddr=2 net.ipv6.conf.eth0.accept_dad=0");
        lab.net.ip(1, "address add 2001:db8:1::11/64 dev eth0 mngtmpaddr nodad");
        lab.until("lb1 has a temporary address", |lab| {
            !lab.net.ip(1, "address show temporary -tentative").stdout.is_empty()
        });
        ends(&lab, 1, "init --name lb1 --vip 2001:db8:1::200/64", 0, "[2001:db8:1::11]:7946");

        lab.net.ip(2, "address change 10.0.0.12/24 dev eth0 valid_lft 600 preferred_lft 600");
        ends(&lab, 2, "init --name lb2 --vip 10.0.0.100/24", 0, "10.0.0.12 comes from DHCP");
    });
}

#[test]
fn check_finds_what_the_daemon_could_not_use() {
    in_parallel(|| {
        let lab = Lab::form(&["member"], VIP);
        let good = lab.nodes[0].config();
        for (table, warning) in [
            (
                "[[check]]\nkind = 'script'\ncommand = ['/usr/local/bin/chek']",
                "/usr/local/bin/chek does not exist",
            ),
            ("[[check]]\nkind = 'script'\ncommand = ['/etc/passwd']", "not an executable file"),
            ("[[check]]\nkind = 'interface'\ninterface = 'eht0'", "interface eht0 does not exist"),
            ("[[hook]]\nname = 'a'\ncommand = ['/bin/true']\nuser = 'nobdy'", "user nobdy does not exist"),
            ("[[hook]]\nname = 'a'\ncommand = ['/bin/true']\nvips = ['wbe']", "no VIP is named wbe"),
        ] {
            lab.nodes[0].set_config(&format!("{good}\n{table}\n"));
            ends(&lab, 1, "check", 0, warning);
        }
    });
}

#[test]
fn purge_removes_all_files_except_the_operators_programs() {
    let root = tempfile::tempdir().unwrap();
    let mut script = include_str!("../../deploy/debian/postrm").replace("deb-systemd-helper", "true");
    for top in ["/etc/", "/var/", "/run/"] {
        script = script.replace(top, &format!(".{top}"));
    }
    let purge_after = |commands: &str| {
        let all = format!("{commands}\n{script}\nfind . -path '*haclusterd*' | sort");
        let mut shell = std::process::Command::new("sh");
        let done = shell.args(["-ec", &all, "postrm", "purge"]).current_dir(&root).output().unwrap();
        assert!(done.status.success(), "{done:?}");
        String::from_utf8(done.stdout).unwrap()
    };

    let node = "mkdir -p etc/haclusterd/programs var/lib/haclusterd
                touch etc/haclusterd/haclusterd.toml etc/haclusterd/cloud-token var/lib/haclusterd/identity.pem";
    assert_eq!(purge_after(""), "");
    assert_eq!(purge_after(node), "");
    assert_eq!(
        purge_after(&format!("{node} etc/haclusterd/programs/check-app")),
        "./etc/haclusterd\n./etc/haclusterd/programs\n./etc/haclusterd/programs/check-app\n"
    );
}

#[test]
fn pulled_cable_is_the_first_problem_and_no_other_host_is_blamed() {
    in_parallel(|| {
        let lab = Lab::form(&["member"; 3], VIP);
        let status = |host: usize| String::from_utf8(lab.nodes[host - 1].run(&["status"]).stdout).unwrap();
        lab.net.set_carrier(1, false);
        lab.until("lb1 names its carrier", |_| status(1).contains("lb1 reaches no other node"));
        lab.until("lb2 names the network", |_| {
            status(2).contains("check the network, and open UDP port 7946")
        });

        let text = status(1);
        assert!(text.lines().nth(1).unwrap().contains("eth0 is down or has no carrier"), "{text}");
        assert!(!text.contains("systemctl start") && !text.contains("voter recover"), "{text}");
        ends(&lab, 1, "token create", 1, "eth0 is down or has no carrier");

        // As a network manager does.
        lab.net.ip(1, "address del 10.0.0.11/24 dev eth0");
        let text = String::from_utf8(lab.nodes[0].run(&["doctor"]).stdout).unwrap();
        assert!(text.contains("lb1 reaches no other node") && !text.contains("start its host"), "{text}");

        lab.net.ip(1, "address add 10.0.0.11/24 dev eth0");
        lab.net.set_carrier(1, true);
        lab.until_ok(1..=3);
        ends(&lab, 1, "move 10.0.0.100 lb3", 0, " is now on lb3\n");
        ends(&lab, 3, "standby --wait", 0, " is now on lb1\n");
    });
}

#[test]
fn doctor_tests_a_new_host_and_init_says_what_it_has_set_up() {
    in_parallel(|| {
        let mut lab = Lab::hosts(1, VIP);
        ends(&lab, 1, "doctor", 0, "this host is in no cluster");
        let taken =
            lab.net.inside(1, || std::net::UdpSocket::bind("10.0.0.11:7946").unwrap()).join().unwrap();
        ends(&lab, 1, "doctor", 2, "cannot use UDP port 7946");
        drop(taken);

        let init = "init --name lb1 --vip 10.0.0.10/24 --haproxy --force";
        ends(&lab, 1, init, 0, "  VIP            10.0.0.10/24\n  check          haproxy\n");
        lab.node(1).start();
        let count = |lab: &Lab, code: &str| {
            let status = String::from_utf8(lab.nodes[0].run(&["status", "-o", "json"]).stdout).unwrap();
            status.matches(&format!("\"code\": \"{code}\"")).count()
        };
        lab.until("the address in use is found", |lab| count(lab, "vip_conflict") == 1);
        assert_eq!(count(&lab, "address_in_use"), 0);
    });
}
