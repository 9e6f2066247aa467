//! The processor time of nodes at rest, beside the last release and keepalived: `make bench NAME=idle`.

use super::meter::Meter;
use crate::benchmark;
use crate::lab::Lab;
use crate::node::own_program;
use crate::rival::{Keepalived, VIP};
use rustix::process::Pid;
use std::thread::sleep;
use std::time::Duration;

/// The programs take turns on the same hosts, so that a drift of the machine affects all.
const ROUNDS: usize = 3;
/// Nodes send more adverts in their first 10 s.
const SETTLE_TIME: Duration = Duration::from_secs(12);
/// Two intervals of the port tests.
const MEASURED_TIME: Duration = Duration::from_secs(32);

/// The percent of a core that the owner and a backup use, once they are at rest.
fn cpu_percent(pids: impl Fn(usize) -> Vec<Pid>) -> [f64; 2] {
    sleep(SETTLE_TIME);
    let meters = [1, 2].map(|host| Meter::start(host, pids(host)));
    sleep(MEASURED_TIME);
    meters.map(|meter| meter.read().cpu_percent)
}

fn of_haclusterd(lab: &mut Lab, program: &str) -> [f64; 2] {
    for node in &mut lab.nodes {
        node.program = program.into();
        node.start();
    }
    lab.until_ok(1..=3);
    lab.until_owned_by(1);

    let used = cpu_percent(|host| vec![lab.nodes[host - 1].pid()]);
    lab.nodes.iter_mut().for_each(|node| node.stop());
    used
}

/// keepalived sends adverts and checks nginx as often as haclusterd does.
fn of_keepalived(lab: &Lab) -> [f64; 2] {
    let dir = tempfile::tempdir().unwrap();
    let start = |host: usize| {
        let config = format!(
            "global_defs {{\n vrrp_version 3\n script_user root\n}}\n\
             vrrp_script nginx {{\n script \"/usr/bin/killall -0 nginx\"\n interval 1\n}}\n\
             vrrp_instance web {{\n state BACKUP\n interface eth0\n virtual_router_id 51\n priority {}\n advert_int 0.1\n \
             virtual_ipaddress {{\n {VIP}/24\n }}\n track_script {{\n nginx\n }}\n}}\n",
            200 - host
        );
        Keepalived::start(lab.net, dir.path().join(format!("lb{host}")), host, &config)
    };
    let mut hosts: Vec<Keepalived> = (1..=3).map(start).collect();
    lab.until("keepalived has a master", |lab| lab.net.has_address_alone(3, 1, VIP));

    let used = cpu_percent(|host| hosts[host - 1].pids());
    hosts.iter_mut().rev().for_each(Keepalived::stop);
    used
}

#[test]
#[ignore = "a benchmark: make bench NAME=idle"]
fn beside_the_last_release_and_keepalived() {
    benchmark(|| {
        let last = std::env::var("LAB_LAST_RELEASE").expect("run this with: make bench NAME=idle");
        let mut lab = Lab::form_with(&["member"; 3], "10.0.0.100/24", |node| node.program.clone_from(&last));
        lab.nodes.iter_mut().for_each(|node| node.stop());

        println!("\n| Round | Program | Owner, % of a core | Backup |\n|---|---|---|---|");
        for round in 1..=ROUNDS {
            let print =
                |name, [owner, backup]: [f64; 2]| println!("| {round} | {name} | {owner:.2} | {backup:.2} |");
            print("last release", of_haclusterd(&mut lab, &last));
            print("this one", of_haclusterd(&mut lab, &own_program()));
            print("keepalived", of_keepalived(&lab));
        }
    });
}
