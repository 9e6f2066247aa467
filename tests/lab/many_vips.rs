//! Moves of many VIPs at once.

use crate::lab::Lab;
use crate::net::CLIENT;
use crate::node::Node;
use crate::{in_parallel, timing};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

#[test]
fn each_of_twenty_vips_moves_once() {
    in_parallel(|| drain(20));
}

#[test]
fn each_of_a_thousand_vips_moves_once() {
    in_parallel(|| drain(1000));
}

#[test]
fn connections_of_twenty_vips_survive_a_move() {
    in_parallel(|| drain_with_connections(20));
}

#[test]
fn connections_of_four_hundred_vips_survive_a_move() {
    in_parallel(|| drain_with_connections(400));
}

fn address(number: usize) -> String {
    format!("10.2.{}.{}", number / 100, number % 100 + 1)
}

fn count_addresses(lab: &Lab, host: usize) -> usize {
    lab.net.must(host, "ip address").matches("inet 10.2.").count()
}

fn form() -> Lab {
    // Three unoptimized daemons need longer than the default lease for so many.
    Lab::form_with(&["member"; 3], "10.0.0.100/24", |node| {
        node.config_changes = vec![(timing::DEFAULT_TIMERS, "profile = \"wan\"".into())];
    })
}

fn add_vips(lab: &Lab, vips: usize) {
    let table = |number| format!("\n[[vip]]\naddresses = [\"{}/32\"]\n", address(number));
    let tables: String = (0..vips).map(table).collect();
    for node in &lab.nodes {
        node.set_config(&(node.config() + &tables));
        node.must(&["reload"]);
    }
    lab.until("lb1 has all VIPs", |lab| count_addresses(lab, 1) == vips);
}

/// Puts the owner in standby while each VIP has a connection.
fn drain_with_connections(vips: usize) {
    let lab = form();
    add_vips(&lab, vips);
    lab.net.ip(CLIENT, "route add 10.2.0.0/16 dev eth0");

    let listener = lab.net.inside(1, || TcpListener::bind("0.0.0.0:443").unwrap()).join().unwrap();
    let connect = move |number| {
        let client = TcpStream::connect((address(number), 443)).unwrap();
        (client, listener.accept().unwrap().0)
    };
    let connections: Vec<_> =
        lab.net.inside(CLIENT, move || (0..vips).map(connect).collect()).join().unwrap();

    lab.until("another node can own them", |lab| lab.nodes[0].run(&["standby"]).status.success());
    lab.until("lb2 forwards all connections", |lab| {
        let ruleset = lab.net.nft(2, "list ruleset");
        (0..vips).all(|number| ruleset.contains(&format!("{} . 443", address(number))))
    });

    for (mut client, mut server) in connections {
        let mut received = [0];
        client.write_all(b"x").unwrap();
        server.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        server.read_exact(&mut received).unwrap();
        assert_eq!(&received, b"x");
    }
}

/// Puts the owner in standby. The kernel must get one removal for each VIP, and the hooks one change.
fn drain(vips: usize) {
    let lab = form();
    let [old, new, _] = &lab.nodes[..] else { unreachable!() };
    let calls = add_hook(new);
    add_vips(&lab, vips);

    let file = old.log_file().with_file_name("addresses");
    let output = File::create(&file).unwrap();
    let words = ["-rcvbuf", "50000000", "-oneline", "monitor", "address"];
    let mut monitor = lab.net.command(1, "ip").args(words).stdout(output).spawn().unwrap();
    let await_monitor = |marker: &str| {
        lab.until("the monitor has caught up", |lab| {
            lab.net.ip(1, &format!("address replace {marker} dev lo"));
            fs::read_to_string(&file).unwrap().contains(marker)
        });
    };
    await_monitor("10.3.0.1/32");
    fs::write(&calls, "").unwrap();

    lab.until("another node can own them", |_| old.run(&["standby"]).status.success());
    lab.until("lb2 has all VIPs", |lab| count_addresses(lab, 1) == 0 && count_addresses(lab, 2) == vips);
    lab.until("the hook has run for each VIP", |_| {
        let calls = fs::read_to_string(&calls).unwrap();
        calls.lines().filter(|line| line.starts_with("owner 10.2.")).collect::<BTreeSet<_>>().len() == vips
    });

    await_monitor("10.3.0.2/32");
    monitor.kill().unwrap();
    monitor.wait().unwrap();
    let changes = fs::read_to_string(&file).unwrap();
    let removals = changes.lines().filter(|line| line.starts_with("Deleted") && line.contains("inet 10.2."));
    assert_eq!(removals.count(), vips);

    for node in &lab.nodes {
        let log = node.log();
        assert!(!log.contains("were reset") && !log.contains("lease expired"), "{}", node.name());
    }
}

/// Returns the file in which the hook notes its calls.
fn add_hook(node: &Node) -> PathBuf {
    let calls = node.log_file().with_file_name("calls");
    let script = format!("echo $HACLUSTERD_STATE $HACLUSTERD_VIP >>{}", calls.display());
    let table = format!(
        "\n[[hook]]\nname = \"note\"\nuser = \"root\"\ncommand = [\"/bin/sh\", \"-c\", \"{script}\"]\n"
    );
    node.set_config(&(node.config() + &table));
    calls
}
