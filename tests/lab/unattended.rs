//! Clusters that build and repair themselves.

mod fleet;

use crate::lab::{Lab, observe_every};
use crate::net::{Net, STRANGER};
use crate::node::Node;
use crate::orders::ends;
use crate::{in_parallel, in_virtual_time};
use fleet::Fleet;
use std::time::Duration;

const VIP: &str = "10.0.0.100/24";

/// Boots the hosts, the lowest address last. Then replaces the oldest one this often.
fn replace_hosts(size: usize, replacements: usize, is_in_aws: bool) {
    let spares: Vec<usize> = (size + 1..).filter(|host| *host != STRANGER).take(replacements).collect();
    let mut fleet = Fleet::new(size, spares[replacements - 1], is_in_aws);
    for host in (1..=size).rev() {
        assert!(fleet.lab.nodes.iter().all(|node| !node.state().join("identity.pem").exists()));
        fleet.boot(host, &format!("lb{host}"));
        std::thread::sleep(Duration::from_secs(2));
    }
    fleet.until_whole();

    for (round, new) in spares.into_iter().enumerate() {
        let hosts: Vec<usize> = fleet.names.keys().copied().chain([new]).collect();
        let name = if round % 4 < 2 { format!("lb{new}") } else { fleet.names[&hosts[0]].clone() };
        let seen = observe_every(Duration::from_millis(50), Net, &hosts, &fleet.lab.vip.clone(), || {
            fleet.terminate(hosts[0], round % 2 == 1);
            fleet.boot(new, &name);
            fleet.until_whole();
        });

        println!("round {round}: gap {:?}", seen.gap());
        assert!(seen.never_two().gap() < Duration::from_secs(1), "{seen:?}");
    }
}

#[test]
fn three_hosts_are_replaced_three_times() {
    in_virtual_time(|| replace_hosts(3, 9, false));
}

#[test]
fn pair_is_replaced_three_times() {
    in_virtual_time(|| replace_hosts(2, 6, false));
}

#[test]
fn hosts_in_aws_are_replaced_three_times() {
    in_virtual_time(|| replace_hosts(3, 9, true));
}

#[test]
fn forgotten_host_joins_again_but_a_removed_one_does_not() {
    in_virtual_time(|| {
        let mut fleet = Fleet::new(3, 3, false);
        (1..=3).for_each(|host| fleet.boot(host, &format!("lb{host}")));
        fleet.until_whole();

        let owner = fleet.owner();
        Net.cut(owner);
        fleet.until("it is forgotten", |fleet| fleet.lab.nodes[owner % 3].document().members.len() == 2);
        Net.reconnect();
        fleet.until_whole();

        Net.cut(3);
        fleet.until("it is removed", |fleet| fleet.lab.nodes[0].run(&["remove", "lb3"]).status.success());
        Net.reconnect();
        fleet.until("it knows that", |fleet| fleet.lab.nodes[2].document().members.len() == 2);
        std::thread::sleep(Duration::from_secs(12));
        assert_eq!(fleet.lab.nodes[0].document().members.len(), 2);
    });
}

#[test]
fn pair_whose_hosts_have_removed_each_other_gets_one_owner() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member"; 2], VIP);
        let owners = |lab: &Lab| (1..=2).filter(|host| Net.has_address(*host, lab.vip[0])).count();
        Net.cut(2);
        lab.until("both own the VIP", |lab| owners(lab) == 2);
        for (at, other) in [(0, "lb2"), (1, "lb1")] {
            lab.until("it is removed", |lab| {
                lab.nodes[at].run(&["remove", other, "--powered-off"]).status.success()
            });
            lab.nodes[at].restart();
        }

        Net.reconnect();
        lab.until("one has given way", |lab| {
            lab.nodes[0].document() == lab.nodes[1].document() && owners(lab) == 1
        });
    });
}

/// strace disturbs each call that changes a file, one per attempt.
#[test]
fn init_can_be_repeated_after_a_kill_or_a_full_disk_at_any_point() {
    in_parallel(|| {
        let lab = Lab::hosts(1, VIP);
        let node = &lab.nodes[0];
        let init = ["init", "--name", "lb1", "--vip", VIP, "--if-needed"];
        let written = || {
            let read = |name| std::fs::read_to_string(node.state().join(name)).ok();
            let all = (node.config(), node.document().settings, ["applied.json", "address.json"].map(read));
            node.must(&["check"]);
            node.delete_state();
            all
        };
        node.must(&init);
        let expected = written();

        let kills =
            ["write", "/^link", "/^rename", "fsync"].map(|calls| format!("{calls}:signal=KILL:when=N"));
        for fault in kills.into_iter().chain(["fsync:error=ENOSPC:when=N+".into()]) {
            for at in 1.. {
                let inject = format!("inject={}", fault.replace("=N", &format!("={at}")));
                let strace = ["strace", "-o", "/dev/null", "-e", &inject].map(String::from);
                let first = node.daemon_command(&strace, &init).output().unwrap();
                let error = String::from_utf8_lossy(&first.stderr);
                assert!(
                    first.status.code() != Some(1) || error.contains("No space left"),
                    "{inject}: {error}"
                );

                node.must(&init);
                assert_eq!(written(), expected, "{inject}");
                if first.status.success() {
                    assert!(at > 1, "{inject} has missed the files");
                    break;
                }
            }
        }

        node.set_config("# the operator's own file\n");
        ends(&lab, 1, &init.join(" "), 1, "already exists");
    });
}

#[test]
fn commands_can_be_repeated_and_a_node_follows_its_address() {
    in_parallel(|| {
        let mut lab = Lab::hosts(2, VIP);
        lab.nodes.iter_mut().for_each(|node| node.variables.push(crate::timing::FORCE_LONG_TIMERS));
        let init = format!("init --name lb1 --vip {VIP} --cloud none --token-file /run/token --if-needed");
        std::fs::write("/run/token", "hacl1.aaaaaaaa.aaaaaaaaaaaaaaaaaaaaaaaaaa").unwrap();
        ends(&lab, 1, &init, 1, "easy to guess");
        std::fs::write("/run/token", lab.nodes[0].must(&["token", "generate"])).unwrap();
        ends(&lab, 1, &init, 0, "created cluster");
        ends(&lab, 1, &init, 0, "unchanged");
        ends(&lab, 1, &init.replace(".100", ".101"), 1, "differs from --vip");

        let join = "join 10.0.0.77 10.0.0.11 --name lb2 --token-file /run/token --wait";
        ends(&lab, 2, &format!("{join} --timeout 1s"), 10, "10.0.0.11");
        lab.node(1).start();
        ends(&lab, 2, join, 0, "joined");
        lab.nodes[1].delete_config();
        ends(&lab, 2, join, 0, "joined");
        ends(&lab, 2, "join nowhere.invalid --wait", 0, "unchanged");
        lab.node(2).start();
        ends(&lab, 2, "status --wait", 0, "OK");

        let add = format!("vip add {VIP} --if-needed");
        ends(&lab, 2, &add, 0, "unchanged");
        ends(&lab, 2, &format!("{add} --name other"), 1, "");

        Net.ip(2, "address delete 10.0.0.12/24 dev eth0");
        Net.ip(2, "address add 10.0.0.32/24 dev eth0");
        lab.until("lb1 knows the address", |lab| lab.nodes[0].must(&["members"]).contains("10.0.0.32"));
        lab.until_ok(1..=2);

        let file = lab.nodes[1].state().with_file_name("haclusterd.toml");
        let mount = |options: &[&str]| {
            assert!(
                std::process::Command::new("mount")
                    .args(options)
                    .args([&file, &file])
                    .status()
                    .unwrap()
                    .success()
            );
        };
        let change_address = |old: &str, new: &str| {
            Net.ip(2, &format!("address delete {old}/24 dev eth0"));
            Net.ip(2, &format!("address add {new}/24 dev eth0"));
            lab.until("lb1 knows the address", |lab| lab.nodes[0].must(&["members"]).contains(new));
            lab.until_ok(1..=2);
        };
        mount(&["--bind", "-o", "ro"]);
        change_address("10.0.0.32", "10.0.0.42");
        change_address("10.0.0.42", "10.0.0.52");
        ends(&lab, 2, "reload", 0, "");

        // Root corrects the file, which the daemon still cannot write.
        mount(&["-o", "remount,bind,rw"]);
        std::fs::write(&file, lab.nodes[1].config().replace("10.0.0.32", "10.0.0.52")).unwrap();
        mount(&["-o", "remount,bind,ro"]);
        change_address("10.0.0.52", "10.0.0.62");
        assert!(lab.nodes[1].config().contains("10.0.0.52"));
    });
}

#[test]
fn group_remembers_its_size() {
    in_parallel(|| {
        let mut lab = Lab::hosts(3, VIP);
        lab.nodes.iter_mut().for_each(|node| node.variables.push(crate::timing::FORCE_LONG_TIMERS));
        std::fs::write("/run/token", lab.nodes[0].must(&["token", "generate"])).unwrap();
        let join = |host: usize| {
            format!(
                "join 10.0.0.11,10.0.0.12,10.0.0.13 --name lb{host} --token-file /run/token --create-with 3 --cloud none --vip"
            )
        };
        let wait = |host| {
            let words = format!("{} {VIP} --never-create", join(host));
            lab.nodes[host - 1].command(&words.split(' ').collect::<Vec<_>>()).spawn().unwrap()
        };
        let probe = |host: usize| format!("probe 10.0.0.1{host} --token-file /run/token");

        ends(&lab, 1, &probe(2), 1, "10.0.0.12");
        let [mut second, mut third] = [2, 3].map(wait);
        lab.until("lb2 answers", |lab| {
            lab.nodes[0].run(&probe(2).split(' ').collect::<Vec<_>>()).status.success()
        });
        ends(&lab, 1, &format!("{} {VIP} --never-create --timeout 2s", join(1)), 10, "--never-create");
        ends(&lab, 1, &format!("{} {VIP}", join(1)), 0, "created cluster");

        third.kill().unwrap();
        third.wait().unwrap();
        lab.node(1).start();
        assert!(second.wait().unwrap().success());
        lab.node(2).start();
        ends(&lab, 2, "status --wait-ready", 0, "only 2 of 3 expected nodes");
        lab.until_voters(&[1, 2], &["lb1", "lb2"]);
        assert_eq!(lab.nodes[0].ask("status").unwrap()["cluster"]["mode"], "quorum");
        ends(&lab, 1, "status", 1, "haclusterd voter expect 2");
        ends(&lab, 3, &probe(1), 1, "10.0.0.11");
        ends(&lab, 2, &format!("{} 10.0.0.101/24", join(2)), 0, "haclusterd vip add 10.0.0.101/24");

        for last in 110..115 {
            let add = ["vip", "add", &format!("10.0.0.{last}/24"), "--if-needed"].map(String::from);
            let start = |node: &Node| node.command(&add.each_ref().map(String::as_str)).spawn().unwrap();
            let commands: Vec<_> = lab.nodes[..2].iter().map(start).collect();
            assert!(commands.into_iter().all(|mut command| command.wait().unwrap().success()));
        }

        ends(&lab, 1, "voter expect 2", 0, "expected nodes: 2");
        lab.until_ok(1..=2);
        assert_eq!(lab.nodes[0].ask("status").unwrap()["cluster"]["mode"], "two-node");
    });
}

/// Runs a command that takes lb3 out of a group of three, and follows its advice.
fn shrink_group(host: usize, command: &str) {
    let lab = Lab::form(&["member"; 3], VIP);
    ends(&lab, 1, "voter expect 3", 0, "expected nodes: 3");
    lab.until("lb3 knows the number", |lab| {
        lab.nodes[2].ask("status").unwrap()["cluster"]["expected_nodes"] == 3
    });
    lab.until_ok(1..=3);

    ends(&lab, host, command, 0, "on lb1, run `haclusterd voter expect 2`");
    lab.until_voters(&[1, 2], &["lb1", "lb2"]);
    assert_eq!(lab.nodes[0].ask("status").unwrap()["cluster"]["mode"], "quorum");

    ends(&lab, 1, "voter expect 2", 0, "expected nodes: 2");
    lab.until("the two are a pair", |lab| {
        lab.nodes[1].ask("status").unwrap()["cluster"]["mode"] == "two-node"
    });
}

#[test]
fn leave_warns_that_the_last_two_of_a_group_have_no_failover() {
    in_parallel(|| shrink_group(3, "leave --yes"));
}

#[test]
fn reset_warns_that_the_last_two_of_a_group_have_no_failover() {
    in_parallel(|| shrink_group(3, "reset --yes"));
}

#[test]
fn remove_warns_that_the_last_two_of_a_group_have_no_failover() {
    in_parallel(|| shrink_group(1, "remove lb3 --force --yes"));
}
