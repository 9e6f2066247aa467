//! Operator commands: move a VIP, put a node in standby, simulate a failure, show events, change the configuration.

use crate::health::until_all_report;
use crate::lab::{JOINS_LATER, Lab};
use crate::net::{CLIENT, Net};
use crate::{in_parallel, in_virtual_time, netns, timing};
use rustix::process::Signal;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Output;
use std::time::Duration;

const THREE: &[&str] = &["member", "member", "member"];
const VIP: &str = "10.0.0.100/24";
const SECOND: Duration = Duration::from_secs(1);
const NOBODY_USER: u32 = 65534;
/// ID of the group `haclusterd` in this test.
const GROUP: u32 = 4711;

/// Returns the output and the error messages of a command.
pub fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

/// Runs a command on the host. Asserts its exit code, and that its output contains `text`.
pub fn ends(lab: &Lab, host: usize, words: &str, code: i32, text: &str) {
    let output = lab.nodes[host - 1].run(&words.split(' ').collect::<Vec<_>>());
    let said = said(&output);
    assert!(
        output.status.code() == Some(code) && said.contains(text),
        "{words}: {:?}: {said}",
        output.status
    );
}

#[test]
fn operator_can_move_a_vip() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        // The command works on any node, also on one that neither has nor gets the VIP.
        lab.observe_move("moved by hand", 2, |lab| ends(lab, 3, "move 10.0.0.100 lb2", 0, "moves to lb2"))
            .never_two();
        ends(&lab, 1, "status", 0, "moved to lb2 by an operator");
        ends(&lab, 1, "move 10.0.0.100 lb9", 1, "there is no member lb9");
        ends(&lab, 1, "move 10.9.9.9 lb1", 1, "there is no VIP 10.9.9.9");
        // A new move replaces the one before.
        ends(&lab, 2, "move 10.0.0.100 lb3 --for 8s", 0, "moves to lb3");
        lab.until_owned_by(3);
        assert!(
            lab.nodes[1].log().contains("handed over: an operator moved it to lb3"),
            "{}",
            lab.nodes[1].log()
        );
        // After that time, the priorities decide again.
        lab.until_owned_by(1);
        ends(&lab, 2, "move 10.0.0.100 lb2", 0, "moves to lb2");
        lab.observe_move("its nginx killed", 1, |lab| lab.node(2).kill_nginx()).never_two();
        ends(&lab, 1, "move 10.0.0.100 lb2", 1, "could not own");
        lab.node(2).start_nginx();
        // The VIP returns to lb2, the node named in the last move.
        lab.until_owned_by(2);
        ends(&lab, 2, "move 10.0.0.100 auto", 0, "priorities decide again");
        lab.until_owned_by(1);
    });
}

#[test]
fn node_in_standby_owns_no_vip() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        ends(&lab, 2, "simulate --down lb1", 0, "lb2");
        ends(&lab, 2, "simulate --down lb1 --down lb3", 2, "too few");
        let stand_by = |lab: &mut Lab| ends(lab, 1, "standby --wait", 0, "is in standby");
        lab.observe_move("standby", 2, stand_by).never_two();
        ends(&lab, 3, "members", 0, "standby");
        // Standby also lasts after a restart.
        lab.node(1).signal(Signal::TERM);
        lab.node(1).reap();
        lab.node(1).start();
        lab.until_in_contact(1, 3);
        std::thread::sleep(SECOND);
        lab.until_owned_by(2);
        ends(&lab, 1, "events", 0, "root ran `haclusterd standby` on lb1");
        lab.node(3).kill_nginx();
        let simulate_failure = ["simulate", "--down", "lb2"];
        lab.until("lb3 is no candidate", |lab| lab.nodes[1].run(&simulate_failure).status.code() == Some(2));
        ends(&lab, 2, "standby", 1, "no other node can own");
        ends(&lab, 1, "unstandby", 0, "can own VIPs again");
        lab.until_owned_by(1);
    });
}

/// lb3 cannot take over, because its daemon is paused. The other nodes do not know that yet.
/// The command must arrive before lb1 has noticed that lb3 hangs.
#[test]
fn move_is_canceled_if_it_takes_too_long() {
    in_virtual_time(|| {
        let lab = Lab::form(THREE, VIP);
        lab.nodes[2].signal(Signal::STOP);
        let text = "10.0.0.100 did not move to lb3 within 30 s: lb3 could not own 10.0.0.100 now: no adverts are received";
        // Without `--force`, the command would first ask lb3 about its disk, and notice the pause.
        ends(&lab, 1, "move 10.0.0.100 lb3 --force", 1, text);
        lab.nodes[2].signal(Signal::CONT);
        std::thread::sleep(SECOND * 2);
        assert_eq!(lab.vip_status(2)["owner"], "lb1");
    });
}

#[test]
fn status_names_down_and_unhealthy_nodes_and_clear_failures_ends_a_hold_down() {
    in_parallel(|| {
        let mut lab = Lab::form(THREE, VIP);
        for _ in 0..4 {
            lab.node(2).kill_nginx();
            until_all_report(&lab, 2, "failed", "");
            lab.node(2).start_nginx();
            until_all_report(&lab, 2, "ok", "");
        }
        ends(&lab, 2, "status", 1, "lb2 is held down for");
        ends(&lab, 2, "clear-failures", 0, "its hold-down has ended");
        ends(&lab, 2, "status", 0, "");
        lab.node(2).kill_nginx();
        lab.node(3).kill();
        lab.until("lb3 has failed", |lab| said(&lab.nodes[0].run(&["status"])).contains("s: lb3 has failed"));
        ends(&lab, 1, "status", 1, "s: lb2 is unhealthy");
        ends(&lab, 1, "status", 1, "s: lb3 has failed");
        ends(&lab, 1, "move 10.0.0.100 lb3", 1, "no adverts are received from lb3");
        ends(&lab, 1, "move 10.0.0.100 lb2", 1, "nginx");
    });
}

#[test]
fn vip_add_rejects_an_address_that_another_host_uses() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        lab.net.ip(CLIENT, "address add 10.0.0.101/24 dev eth0");
        ends(&lab, 1, "vip add 10.0.0.101/24", 1, "a host already answers for 10.0.0.101");
        ends(&lab, 1, "vip add 10.9.0.1/24", 0, "no address in the subnet of 10.9.0.1");
        ends(&lab, 1, "vip add 10.0.0.101/24 --force", 0, "");
    });
}

#[test]
fn doctor_finds_settings_that_block_clients_or_nodes() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member"], VIP);
        let net = lab.net;
        let sysctl =
            |key: &str| assert!(net.command(1, "sysctl").args(["-qw", key]).status().unwrap().success());
        lab.net.ip(1, "link add lan1 type veth peer name lan2");
        ["lan1", "lan2"].iter().for_each(|name| drop(lab.net.ip(1, &format!("link set {name} up"))));
        lab.net.ip(1, "route add default dev lan1");
        sysctl("net.ipv4.conf.eth0.rp_filter=1");
        ends(&lab, 1, "doctor", 2, "rp_filter = 1 drops requests to VIPs on eth0");
        sysctl("net.ipv4.conf.eth0.rp_filter=2");
        lab.net.ip(1, "address del 10.0.0.11/24 dev eth0");
        ends(&lab, 1, "doctor", 2, "10.0.0.11 is not assigned to this host");
        ends(&lab, 1, "status", 1, "10.0.0.11 is not assigned to this host");
        lab.net.ip(1, "address add 10.0.0.11/24 dev eth0");
        let state = lab.node(1).log_file().with_file_name("state").display().to_string();
        netns::run(&format!("mount --bind {state} {state}"));
        netns::run(&format!("mount -o remount,ro,bind {state}"));
        ends(&lab, 1, "doctor", 2, "cannot be written to");
        netns::run(&format!("umount {state}"));
    });
}

#[test]
fn invalid_configuration_is_rejected_completely() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        let node = &lab.nodes[0];
        ends(&lab, 1, "priority set 20", 0, "priority 20");
        lab.until_owned_by(2);
        assert!(node.config().contains("priority = 20"));
        let good = node.config();
        node.set_config(&good.replace(timing::timers(), "profile = \"quick\""));
        ends(&lab, 1, "reload", 1, "cluster.profile");
        ends(&lab, 1, "priority set 90", 1, "cluster.profile");
        assert!(node.config().contains("priority = 20"), "the old priority must be restored");
        node.set_config(
            &(good.replace("priority = 20", "priority = 150") + "\n[web]\nlisten = \"10.0.0.11:9746\"\n"),
        );
        ends(&lab, 1, "reload", 0, "configuration reloaded");
        lab.until_owned_by(1);
        assert!(fetch(lab.net, "/metrics").contains("haclusterd_vip_owned_here{vip=\"10.0.0.100\"} 1.0"));
        assert!(fetch(lab.net, "/healthz").ends_with("ok\n"));
        ends(&lab, 1, "metrics", 0, "haclusterd_voters_in_contact 3.0");
    });
}

/// The kernel tells the daemon which user has opened the control socket.
#[test]
fn users_in_the_haclusterd_group_have_read_only_access() {
    in_parallel(|| {
        let groups = std::fs::read_to_string("/etc/group").unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), format!("{groups}haclusterd:x:{GROUP}:\n")).unwrap();
        netns::run(&format!("mount --bind {} /etc/group", file.path().display()));
        let lab = Lab::form(&["member"], VIP);
        let node = &lab.nodes[0];
        // The test's temporary directory is closed to other users. /run is not.
        netns::run(&format!("chmod -R go+X {}", node.log_file().ancestors().nth(2).unwrap().display()));
        for (group, words, code, text) in [
            (GROUP, "status", 0, "lb1"),
            (GROUP, "events", 0, ""),
            (GROUP, "settings show", 0, "version = 1"),
            (GROUP, "config show", 1, "only root and the daemon's user"),
            (GROUP, "reload", 1, "only root and the daemon's user"),
            (GROUP, "standby --force", 1, "only root and the daemon's user"),
            (GROUP + 1, "status", 3, "this user may not open"),
        ] {
            let output = node.run_as((NOBODY_USER, group), &words.split(' ').collect::<Vec<_>>());
            let said = said(&output);
            assert!(output.status.code() == Some(code) && said.contains(text), "{group} {words}: {said}");
        }
    });
}

/// Requests a page from the web server of lb1, which starts to listen a moment after the reload.
fn fetch(net: Net, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.0\r\n\r\n");
    let ask = move || -> std::io::Result<String> {
        let mut stream = TcpStream::connect("10.0.0.11:9746")?;
        stream.write_all(request.as_bytes())?;
        let mut text = String::new();
        stream.read_to_string(&mut text)?;
        Ok(text)
    };
    let asked = net.inside(CLIENT, move || {
        (0..50).find_map(|_| {
            std::thread::sleep(Duration::from_millis(100));
            ask().ok()
        })
    });
    asked.join().unwrap().expect("the web server of lb1 answers")
}

#[test]
fn standby_works_right_after_the_voters_have_changed() {
    in_parallel(|| {
        let mut lab = Lab::form(&["member", "member", JOINS_LATER], VIP);
        lab.join(3, 90);
        lab.until_voters(&[1, 2, 3], &["lb1", "lb2", "lb3"]);
        ends(&lab, 3, "standby lb1 --wait", 0, "is in standby");
        ends(&lab, 1, "unstandby", 0, "can own VIPs again");
        for host in [3, 1, 2, 1] {
            ends(&lab, 2, &format!("move 10.0.0.100 lb{host}"), 0, "moves to");
        }
    });
}

#[test]
fn move_works_right_after_a_port_was_opened() {
    in_parallel(|| {
        let lab = Lab::form(THREE, VIP);
        lab.until("lb2 is next", |lab| lab.vip_status(1)["next_owner"] == "lb2");
        crate::network::close_port(lab.net, 2, "");
        lab.until("lb2 is passed over", |lab| lab.vip_status(1)["next_owner"] == "lb3");
        lab.net.nft(2, "delete table inet firewall");
        ends(&lab, 1, "move 10.0.0.100 lb2", 0, "moves to lb2");
    });
}
