//! How long clients of HAProxy wait after faults that leave its process: `make bench NAME=haproxy`.
//!
//! Each system is a pair with its defaults: haclusterd has the check of `init --haproxy`, and keepalived the usual `killall -0`.

use crate::haproxy::{self, Fault};
use crate::net::Net;
use crate::proxy::backups::Server;
use crate::rival::{Keepalived, VIP};
use crate::{benchmark, ports, timing};
use std::thread::sleep;
use std::time::{Duration, Instant};

const ROUNDS: u32 = 3;
/// The rounds of a closed firewall are spread over the interval of the port tests.
const TEST_INTERVAL: Duration = Duration::from_secs(15);
/// A gap that lasts for this long counts as permanent.
const LIMIT: Duration = Duration::from_secs(35);
const REQUEST_TIMEOUT: Duration = Duration::from_millis(50);

/// The time until that host answers. `None`: it does not within [`LIMIT`].
fn wait_for(host: usize, port: u16) -> Option<Duration> {
    let start = Instant::now();
    while haproxy::ask((VIP, port).into(), REQUEST_TIMEOUT) != Some(format!("lb{host}")) {
        if start.elapsed() > LIMIT {
            return None;
        }
        sleep(Duration::from_millis(5));
    }
    Some(start.elapsed())
}

/// Prints the gaps of each fault of lb1. `reset` lets lb1 take the VIP again.
fn measure(system: &str, server: &Server, port: u16, reset: impl Fn()) {
    for fault in Fault::ALL {
        let mut gaps = Vec::new();
        for round in 0..ROUNDS {
            wait_for(1, port).expect("lb1 serves");
            let spread =
                if matches!(fault, Fault::ClosedFirewall) { TEST_INTERVAL } else { Duration::from_secs(1) };
            sleep(Duration::from_secs(3) + spread * round / ROUNDS);

            fault.inject(1, server, port);
            let gap = wait_for(2, port);
            fault.undo(1, server);
            reset();

            gaps.push(gap.map_or(format!("over {LIMIT:?}"), |gap| format!("{} ms", gap.as_millis())));
            if gap.is_none() {
                break;
            }
        }
        println!("{system}, port {port}, {fault:?}: {}", gaps.join(", "));
    }
}

fn of_haclusterd(port: u16) {
    let (lab, servers) = ports::pair(port);
    measure("haclusterd", &servers[0], port, || {
        for node in &lab.nodes {
            node.must(&["clear-failures"]);
        }
    });
}

#[test]
#[ignore = "takes minutes: make bench NAME=haproxy"]
fn haclusterd_on_80() {
    benchmark(|| of_haclusterd(80));
}

#[test]
#[ignore = "takes minutes: make bench NAME=haproxy"]
fn haclusterd_on_443() {
    benchmark(|| of_haclusterd(443));
}

#[test]
#[ignore = "takes minutes: make bench NAME=haproxy"]
fn haclusterd_on_8443() {
    benchmark(|| of_haclusterd(8443));
}

/// Its script does not depend on the port.
#[test]
#[ignore = "takes minutes and needs keepalived: make bench NAME=haproxy"]
fn keepalived() {
    benchmark(|| {
        let (dir, net) = (tempfile::tempdir().unwrap(), Net::new(2));
        let hosts = [1, 2].map(|host| {
            let config = format!(
                "global_defs {{\n script_user root\n}}\n\
                 vrrp_script haproxy {{\n script \"/usr/bin/killall -0 haproxy{host}\"\n interval 2\n weight 2\n}}\n\
                 vrrp_instance web {{\n interface eth0\n virtual_router_id 51\n priority {}\n \
                 virtual_ipaddress {{\n {VIP}/24\n }}\n track_script {{\n haproxy\n }}\n}}\n",
                102 - host
            );
            let server = haproxy::start(host, &[443]);
            (server, Keepalived::start(net, dir.path().join(format!("lb{host}")), host, &config))
        });
        timing::until("the script passes", || hosts.iter().all(|(_, it)| it.log().contains("succeeded")));

        measure("keepalived", &hosts[0].0, 443, || ());
        net.end();
    });
}
