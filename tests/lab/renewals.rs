//! The kernel reports each renewal of an address. Programs such as ntpd wait until these events pause.

use crate::lab::Lab;
use crate::net::CLIENT;
use crate::{clients, in_virtual_time};
use rustix::process::Signal;
use std::time::{Duration, Instant};

const VIPS: &str = "10.0.0.100/24,fd00::100/64";

#[test]
fn served_and_finished_addresses_are_renewed_together_and_rarely() {
    in_virtual_time(|| {
        let lab = Lab::form(&["member"; 2], VIPS);
        lab.nodes[0].must(&["vip", "add", "10.0.0.101/24", "--name", "z"]);
        let streams = clients::connect(&lab, CLIENT, &[[10, 0, 0, 101].into()], 1);
        lab.nodes[0].must(&["move", "z", "lb2"]);
        let events = |seconds: &str| {
            let output =
                lab.net.command(1, "timeout").args([seconds, "ip", "-o", "monitor", "address"]).output();
            String::from_utf8(output.unwrap().stdout).unwrap()
        };

        lab.until("the events pause", |_| events("5").is_empty());
        let all = events("15");
        assert!(!all.contains("Deleted"), "{all}");
        for address in ["10.0.0.100/", "10.0.0.101/"] {
            assert!((2..=3).contains(&all.matches(address).count()), "{all}");
        }
        clients::ask(&streams[0]).unwrap();
    });
}

#[test]
fn backup_of_a_pair_does_not_wait_until_the_address_of_a_hanging_owner_expires() {
    in_virtual_time(|| {
        let mut lab = Lab::form(&["member"; 2], VIPS);
        lab.until_settled();
        lab.node(1).signal(Signal::STOP);
        let stopped = Instant::now();
        std::thread::sleep(Duration::from_millis(2800));
        assert!(lab.net.has_address(2, lab.vip[0]));

        std::thread::sleep(Duration::from_secs(10) - stopped.elapsed());
        assert!(!lab.vip.iter().any(|address| lab.net.has_address(1, *address)));
    });
}
