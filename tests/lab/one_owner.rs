//! One owner, and always one: after recoveries and restores, and with wrong clocks, broken paths and bad disks.

use crate::disk::Disk;
use crate::lab::{JOINS_LATER, Lab};
use crate::nemesis::clocks;
use crate::orders::{ends, said};
use crate::{in_parallel, timed, timing};
use std::process::Stdio;
use std::time::Duration;

const THREE: &[&str] = &["member", "member", "member"];
const VIP: &str = "10.0.0.100/24";
const SECOND: Duration = Duration::from_secs(1);
const RECOVER: &str = "voter recover --others-powered-off --yes --keep lb1";

/// Waits until each of these hosts acts by these voters.
fn has_event(lab: &Lab, host: usize, text: &str) -> bool {
    String::from_utf8_lossy(&lab.nodes[host - 1].run(&["events"]).stdout).contains(text)
}

/// Only lb1 is left, and it has missed a change.
fn lose_majority(lab: &mut Lab, change: &str) {
    lab.node(1).kill();
    ends(lab, 2, change, 0, "");
    (2..=3).for_each(|host| lab.node(host).kill());
    lab.node(1).start();
    lab.until("lb1 answers", |lab| lab.nodes[0].ask("status").is_some());
}

#[test]
fn repaired_hosts_do_not_undo_a_recovery() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "member", JOINS_LATER, JOINS_LATER], VIP);
        lose_majority(&mut lab, "token create");
        ends(&lab, 1, RECOVER, 0, "voters: lb1\n");
        (4..=5).for_each(|host| lab.join(host, 50));
        lab.until_voters(&[1, 4, 5], &["lb1", "lb4", "lb5"]);
        ends(&lab, 1, "vip add 10.0.0.101/24", 0, "");
        let seen = lab.observe("lost voters return", SECOND, |lab| {
            (2..=3).for_each(|host| lab.node(host).start());
            lab.until_voters(&[1, 2, 3, 4, 5], &["lb1", "lb4", "lb5"]);
        });
        assert_eq!(seen.never_two().ends_with(1).failed(), 0);
        lab.until_ok(1..=5);
        ends(&lab, 2, "status", 0, "10.0.0.101");
        assert!(has_event(&lab, 2, "a change is lost"));
    });
}

/// The nodes that have joined since then must not go on as a second cluster.
#[test]
fn recovery_by_a_removed_node_is_void() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", "member", JOINS_LATER], VIP);
        lab.node(1).kill();
        lab.until_owned_by(2);
        ends(&lab, 2, "remove lb1 --yes", 0, "");
        (2..=3).for_each(|host| lab.node(host).kill());
        lab.node(1).start();
        lab.until("lb1 answers", |lab| lab.nodes[0].ask("status").is_some());
        ends(&lab, 1, RECOVER, 0, "voters: lb1\n");
        lab.join(4, 50);
        lab.until_voters(&[1, 4], &["lb1", "lb4"]);
        (2..=3).for_each(|host| lab.node(host).start());
        lab.until_voters(&[1, 2, 3, 4], &["lb2", "lb3"]);
        lab.until_owned_by(2);
        for host in [1, 4] {
            ends(&lab, host, "status", 2, "join it again");
        }
    });
}

#[test]
fn recovery_lasts_in_a_cluster_without_settings() {
    in_parallel(|| {
        let mut lab = Lab::form_with_only_files(THREE, VIP);
        lose_majority(&mut lab, "token create");
        ends(&lab, 1, RECOVER, 0, "voters: lb1\n");
        ends(&lab, 1, "token create --node lb9", 0, "");

        (2..=3).for_each(|host| lab.node(host).start());
        lab.until("the lost voters give their change up", |lab| {
            (2..=3).all(|host| has_event(lab, host, "a change is lost"))
        });
        lab.until_ok(1..=3);
        ends(&lab, 2, "token list", 0, "lb9");
    });
}

#[test]
fn wrong_date_does_not_prevent_a_failover() {
    in_parallel(|| {
        let mut lab = Lab::form_with(THREE, VIP, clocks::give_own_clocks);
        for years in [30, -50, 0] {
            lab.node(3).stop();
            clocks::step(&lab.nodes[2], years * 365 * 24 * 3600);
            lab.node(3).start();
            lab.until_ok(1..=3);
        }
        let before = lab.vip_status(2)["term"].as_u64();
        lab.observe_move("failover after a wrong date", 2, |lab| lab.net.cut(1)).never_two();
        assert!(lab.vip_status(2)["term"].as_u64() > before);
    });
}

#[test]
fn vip_moves_across_a_broken_path() {
    timed(|| {
        let mut lab = Lab::form(&["member", "member", "witness"], VIP);
        lab.net.add_switch_rules("cut", "forward", "iifname { p1, p2 } oifname { p1, p2 } drop");
        lab.until("all nodes name the path", |lab| {
            let warnings =
                |node: &crate::node::Node| node.ask("status").unwrap_or_default()["warnings"].to_string();
            lab.nodes.iter().all(|node| warnings(node).contains("lb1 and lb2 cannot reach each other"))
        });
        (1..=3).for_each(|host| ends(&lab, host, "status", 1, "1 of 1 VIPs served"));
        for (to, command) in [(2, "move 10.0.0.100 lb2"), (1, "move 10.0.0.100 lb1")] {
            ends(&lab, 1, command, 0, "");
            lab.until_owned_by(to);
        }
        let seen = lab.observe_move("nginx dies behind a broken path", 2, |lab| lab.node(1).kill_nginx());
        assert!(timing::is_timely(seen.never_two().gap(), SECOND / 2), "{seen:?}");
    });
}

#[test]
fn slow_disks_cost_no_lease_when_the_voters_change() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        for (host, ms) in [(2, 300), (1, 1000)] {
            lab.node(host).slow_down_disk(ms);
            lab.node(host).stop();
            lab.node(host).start();
            lab.until_ok(1..=3);
        }
        lab.until_owned_by(1);
        let term = lab.vip_status(1)["term"].clone();
        // The owner still writes the new settings when the voters change.
        ends(&lab, 3, "vip add 10.0.0.101/24", 0, "");
        for command in ["voter remove lb3", "voter add lb3", "remove lb3 --yes"] {
            if command.starts_with("remove") {
                lab.node(3).kill();
                lab.until_in_contact(2, 2);
            }
            let seen =
                lab.observe(&format!("slow disks: {command}"), SECOND, |lab| ends(lab, 2, command, 0, ""));
            assert_eq!(seen.never_two().ends_with(1).failed(), 0, "{seen:?}");
        }
        assert_eq!(lab.vip_status(1)["term"], term);
    });
}

/// Backs these hosts up, restarts them, and restores them.
fn restore(lab: &mut Lab, hosts: &[usize]) {
    for host in hosts {
        lab.node(*host).back_up("night");
        lab.node(*host).restart();
        lab.until_ok(1..=3);
    }
    // Starts are numbered by the second, so a restore within the same one would not be noticed.
    std::thread::sleep(SECOND);
    hosts.iter().for_each(|host| lab.node(*host).kill());
    for host in hosts {
        lab.node(*host).restore("night");
    }
}

#[test]
fn restored_majority_can_change_the_cluster() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        restore(&mut lab, &[2, 3]);
        (2..=3).for_each(|host| lab.node(host).start());
        lab.until("both vote again", |lab| {
            ["lb2", "lb3"].iter().all(|name| has_event(lab, 1, &format!("{name}: restored")))
        });
        ends(&lab, 1, "vip add 10.0.0.101/24", 0, "");
        lab.until_ok(1..=3);
    });
}

#[test]
fn status_names_the_way_out_if_one_voter_is_restored_and_one_is_lost() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        restore(&mut lab, &[2]);
        lab.node(3).kill();
        lab.node(2).start();
        let remedy = "--keep lb";
        lab.until("status has the remedy", |lab| {
            lab.nodes[0].ask("status").unwrap_or_default()["warnings"].to_string().contains(remedy)
        });
        ends(&lab, 1, "remove lb3 --yes", 1, remedy);
        ends(&lab, 1, &format!("{RECOVER} --keep lb2"), 0, "voters: lb1, lb2\n");
        lab.until("lb2 votes again", |lab| has_event(lab, 1, "lb2: restored"));
        ends(&lab, 1, "vip add 10.0.0.101/24", 0, "");
    });
}

#[test]
fn standby_on_all_hosts_at_once_is_refused_on_one() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        for _ in 0..3 {
            let start = |node: &crate::node::Node| {
                node.command(&["standby"]).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
            };
            let commands: Vec<_> = lab.nodes.iter().map(start).collect();
            let done: Vec<bool> =
                commands.into_iter().map(|command| command.unwrap().wait().unwrap().success()).collect();
            let refused = done.iter().position(|done| !done).expect("one command is refused");
            lab.until("a node whose command was refused owns the VIP", |lab| {
                (1..=3).any(|host| !done[host - 1] && lab.net.has_address(host, lab.vip[0]))
            });
            assert!(!lab.nodes[refused].state().join("standby").exists());
            (1..=3).for_each(|host| ends(&lab, host, "unstandby", 0, ""));
            lab.until_owned_by(1);
            lab.until_ok(1..=3);
        }
    });
}

/// Restarts the node with its state directory on a disk of its own.
fn own_disk(lab: &mut Lab, host: usize) -> Disk {
    lab.node(host).stop();
    lab.node(host).back_up("state-before");
    let state = lab.nodes[host - 1].state();
    let disk = Disk::new(&state);
    let before = state.with_file_name("state-before");
    lab.net.must(host, &format!("cp -a {}/. {}", before.display(), state.display()));
    lab.node(host).start();
    disk
}

#[test]
fn move_to_a_full_disk_is_refused_and_lasts_when_repeated() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member"], VIP);
        let disk = own_disk(&mut lab, 2);
        lab.until_ok(1..=2);
        lab.until("lb2 could take over", |lab| lab.vip_status(1)["next_owner"] == "lb2");

        disk.fill();
        for host in 1..=2 {
            ends(&lab, host, "move 10.0.0.100 lb2", 1, "No space left on device");
        }
        assert!(lab.vip_status(1)["moved_to"].is_null());
        disk.free();
        ends(&lab, 1, "move 10.0.0.100 lb2", 0, "moves to lb2");
        lab.node(2).restart();
        lab.until("the move is back", |lab| lab.vip_status(1)["moved_to"] == "lb2");
        lab.until_ok(1..=2);

        disk.fill();
        ends(&lab, 1, "move 10.0.0.100 auto", 0, "");
        lab.until("the end is stored", |lab| !lab.nodes[1].state().join("moves.json").exists());
        ends(&lab, 1, "move 10.0.0.100 lb2 --force", 1, "a restart of a daemon will undo that");
        lab.until_owned_by(2);
        ends(&lab, 1, "vip add 10.0.0.101/24", 0, "decided alone, because lb2 cannot store its state");
        lab.node(2).stop();
    });
}

#[test]
fn changes_name_the_full_disks_of_voters_and_work_when_repeated() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        let mut disks = Vec::new();
        for host in 2..=3 {
            disks.push(own_disk(&mut lab, host));
            lab.until_ok(1..=3);
        }
        lab.until_voters(&[1, 2, 3], &["lb1", "lb2", "lb3"]);

        for command in ["vip add 10.0.0.101/24", "token create", "voter remove lb3"] {
            disks.iter().for_each(Disk::fill);
            let output = lab.nodes[0].run(&command.split(' ').collect::<Vec<_>>());
            let said = said(&output);
            assert_eq!(output.status.code(), Some(1), "{command}: {said}");
            assert!(said.contains("lb2 cannot store") && said.contains("lb3 cannot store"), "{said}");
            assert!(said.contains("No space left") && !said.contains("no answer"), "{said}");

            disks.iter().for_each(Disk::free);
            ends(&lab, 1, command, 0, "");
        }
        (2..=3).for_each(|host| lab.node(host).kill());
    });
}

#[test]
fn join_on_a_full_disk_keeps_the_token() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", JOINS_LATER], VIP);
        let state = lab.nodes[1].state();
        let token = state.with_file_name("token");
        std::fs::write(&token, lab.nodes[0].must(&["token", "create"])).unwrap();
        let join = format!("join 10.0.0.11 --name lb2 --token-file {}", token.display());

        std::fs::create_dir_all(&state).unwrap();
        let disk = Disk::new(&state);
        std::fs::write(state.join("spare"), [1; 32 * 1024]).unwrap();
        disk.fill();
        std::fs::remove_file(state.join("spare")).unwrap();
        ends(&lab, 2, &join, 16, "that disk is full");
        assert!(!lab.nodes[0].must(&["members"]).contains("lb2"));

        disk.free();
        // Only the last step fails.
        let obstacle = state.join(".applied.json.tmp");
        std::fs::create_dir(&obstacle).unwrap();
        ends(&lab, 2, &join, 1, "repeat the command");
        std::fs::remove_dir(obstacle).unwrap();
        ends(&lab, 2, &join, 0, "lb2 joined");
        ends(&lab, 2, &join, 1, "already has an identity");
        lab.node(1).stop();
    });
}

#[test]
fn full_state_directory_is_reported_and_is_no_restore() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        lab.node(3).stop();
        lab.node(3).back_up("state-before");
        let (state, before) = (lab.nodes[2].state(), lab.nodes[2].state().with_file_name("state-before"));
        let disk = Disk::new(&state);
        lab.net.must(3, &format!("cp -a {}/. {}", before.display(), state.display()));
        disk.fill();
        for _ in 0..2 {
            lab.node(3).start();
            lab.until_in_contact(3, 3);
            ends(&lab, 3, "status", 1, "lb3 cannot store its state");
            std::thread::sleep(SECOND);
            lab.node(3).stop();
        }
        disk.free();
        lab.node(3).start();
        lab.until_ok(1..=3);
        disk.fill();
        ends(&lab, 1, "vip add 10.0.0.101/24", 0, "");
        disk.free();
        lab.until_ok(1..=3);
        lab.until("the document is stored", |_| {
            std::fs::read_to_string(state.join("cluster.json")).unwrap().contains("10.0.0.101")
        });
        assert!(!lab.nodes[2].log().contains("restored from a backup"));
        lab.node(3).stop();
    });
}
