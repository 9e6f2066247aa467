//! Announcements while frames are lost: how long it takes until a client's neighbor cache points to the new owner.

use crate::lab::{ClientThread, Lab};
use crate::net::{CLIENT, Net};
use crate::{client, in_virtual_time};
use std::time::{Duration, Instant};

const VIP: &str = "10.0.0.100";
const MOVES: usize = 10;
const LOSS: &str = "numgen random mod 100 < 20 drop";
/// Upper limit for this time. It is no performance target: announcements are repeated after 5, 20, 50 and 120 ms.
const MAX_UPDATE_TIME: Duration = Duration::from_millis(500);

#[test]
fn neighbors_learn_the_new_owner_while_a_fifth_of_all_frames_is_lost() {
    in_virtual_time(|| {
        // A host that finishes connections has the VIP itself, so it is not asked. Here, all hosts must be asked.
        let lab = Lab::form_with(&["member"; 3], "10.0.0.100/24", |node| {
            // The other nodes get this setting when they join.
            if node.host == 1 {
                node.config_changes = vec![("[[vip]]", "[[vip]]\nfinish = \"0s\"".to_owned())];
            }
        });
        // This client has the VIP in its neighbor cache.
        let client = ClientThread::start(lab.net, VIP.parse().unwrap(), client::REQUEST_INTERVAL);
        lab.net.add_switch_rules("loss", "forward", LOSS);
        let moved = (0..MOVES).map(|number| 2 - number % 2).map(|host| {
            // The command is refused while too few voters are in contact.
            lab.until("the VIP is moved", |lab| {
                lab.nodes[2].run(&["move", VIP, &format!("lb{host}")]).status.success()
            });
            let span = time_until_cache_has(lab.net, host);
            lab.until("all neighbors that were asked have acknowledged the new owner", |lab| {
                let vip = lab.vip_status(host);
                vip["neighbors_asked"].as_u64() > Some(0) && vip["neighbors_asked"] == vip["neighbors_acked"]
            });
            span
        });
        let times: Vec<Duration> = moved.collect();
        let asked = client.end();
        assert!(times.iter().all(|span| *span < MAX_UPDATE_TIME), "{times:?}");
        assert!(asked.iter().any(|asked| asked.answer.is_ok()));
    });
}

/// Returns the time until the client's neighbor cache has the MAC address of this host.
fn time_until_cache_has(net: Net, host: usize) -> Duration {
    let words = |output: std::process::Output| String::from_utf8_lossy(&output.stdout).into_owned();
    let link = words(net.ip(host, "-o link show eth0"));
    let mac = link.split_once("link/ether ").and_then(|(_, rest)| rest.split(' ').next()).unwrap().to_owned();
    let begin = Instant::now();
    while !words(net.ip(CLIENT, &format!("neigh show {VIP}"))).contains(&mac) {
        assert!(begin.elapsed() < Duration::from_secs(15), "the client does not learn {mac}");
        std::thread::sleep(Duration::from_millis(1));
    }
    begin.elapsed()
}
