//! The processor time of nodes at rest, beside the last release: `make bench NAME=idle`.

use super::meter::Meter;
use crate::benchmark;
use crate::lab::Lab;
use crate::node::own_program;
use std::thread::sleep;
use std::time::Duration;

/// The releases take turns on the same hosts, so that a drift of the machine affects both.
const ROUNDS: usize = 3;
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// Two intervals of the port tests.
const MEASURED_TIME: Duration = Duration::from_secs(30);

/// Restarts all nodes with the program. Returns the percent of a core that the owner and a backup then use.
fn cpu_percent(lab: &mut Lab, program: &str) -> [f64; 2] {
    for host in 1..=3 {
        lab.node(host).program = program.into();
        lab.node(host).restart();
        lab.until_ok(1..=3);
    }
    lab.until_owned_by(1);
    sleep(SETTLE_TIME);

    let meters = [1, 2].map(|host| Meter::start(host, vec![lab.nodes[host - 1].pid()]));
    sleep(MEASURED_TIME);
    meters.map(|meter| meter.read().cpu_percent)
}

#[test]
#[ignore = "a benchmark: make bench NAME=idle"]
fn beside_the_last_release() {
    benchmark(|| {
        let last = std::env::var("LAB_LAST_RELEASE").expect("run this with: make bench NAME=idle");
        let mut lab = Lab::form_with(&["member"; 3], "10.0.0.100/24", |node| node.program.clone_from(&last));

        println!("\n| Round | Release | Owner, % of a core | Backup |\n|---|---|---|---|");
        for round in 1..=ROUNDS {
            for (name, program) in [("last", &last), ("this", &own_program())] {
                let [owner, backup] = cpu_percent(&mut lab, program);
                println!("| {round} | {name} | {owner:.2} | {backup:.2} |");
            }
        }
    });
}
