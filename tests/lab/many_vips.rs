//! Moves of many VIPs at once.

use crate::lab::Lab;
use crate::node::Node;
use crate::{in_parallel, timing};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::PathBuf;

#[test]
fn each_of_twenty_vips_moves_once() {
    in_parallel(|| drain(20));
}

#[test]
fn each_of_a_thousand_vips_moves_once() {
    in_parallel(|| drain(1000));
}

/// Puts the owner in standby. The kernel must get one removal for each VIP, and the hooks one change.
fn drain(vips: usize) {
    // Three unoptimized daemons need longer than the default lease for so many.
    let lab = Lab::form_with(&["member"; 3], "10.0.0.100/24", |node| {
        node.config_changes = vec![(timing::DEFAULT_TIMERS, "profile = \"wan\"".into())];
    });
    let [old, new, _] = &lab.nodes[..] else { unreachable!() };
    let addresses = |host| lab.net.must(host, "ip address").matches("inet 10.2.").count();

    let calls = add_hook(new);
    let table = |n| format!("\n[[vip]]\naddresses = [\"10.2.{}.{}/32\"]\n", n / 100, n % 100 + 1);
    let tables: String = (0..vips).map(table).collect();
    for node in &lab.nodes {
        node.set_config(&(node.config() + &tables));
        node.must(&["reload"]);
    }
    lab.until("lb1 has all VIPs", |_| addresses(1) == vips);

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
    lab.until("lb2 has all VIPs", |_| addresses(1) == 0 && addresses(2) == vips);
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
