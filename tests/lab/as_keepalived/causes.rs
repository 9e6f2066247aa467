//! `status`, `explain` and `doctor` name the cause if clients do not reach a virtual router.

use super::{Site, instance};
use crate::in_parallel;
use crate::rival::VIP;

impl Site {
    /// The exit code and the output of a command on lb1.
    fn answer(&self, command: &[&str]) -> (i32, String) {
        let done = self.nodes[0].run(command);
        (done.status.code().unwrap(), String::from_utf8(done.stdout).unwrap())
    }
}

#[test]
fn each_instance_is_explained_by_its_own_checks() {
    in_parallel(|| {
        let site = Site::new(2);
        let script = |name: &str, program: &str, weight: i32| {
            format!(
                "vrrp_script {name} {{\n script {program}\n user root\n timeout 5\n weight {weight}\n}}\n"
            )
        };
        let tracking = |names: &str| format!("track_script {{\n{names}\n}}");
        site.start(2, &instance("good", 53, 200, &VIP.to_string(), ""));
        site.until_vip_on(2);

        site.start(1, &instance("good", 53, 100, &VIP.to_string(), ""));
        site.until("lb1 is a backup", || site.answer(&["explain"]).1.contains("= priority     100"));

        let conf = [
            script("flaw", "/bin/false", -10),
            script("of_web", "/bin/false", 0),
            script("of_db", "/bin/false", 0),
            script("passes", "/bin/true", 0),
            instance("web", 51, 100, "10.0.0.101", &tracking("flaw\nof_web")),
            instance("db", 52, 100, "10.0.0.102", &tracking("of_db")),
            instance("good", 53, 150, &VIP.to_string(), &tracking("passes")),
        ];
        site.write(1, "conf", 0o644, &conf.concat());
        site.signal(1, "RELOAD");

        for name in ["web", "db"] {
            site.until(name, || {
                let (_, status) = site.answer(&["status"]);
                let mut lines = status.lines().filter(|line| line.contains(&format!("{name} has no owner")));
                lines.any(|line| line.contains(&format!("of_{name}: ")))
            });
        }

        site.until("lb1 is still a backup", || {
            site.answer(&["explain", "good"]).1.contains("= priority     150")
        });
        let (_, explained) = site.answer(&["explain", "good"]);
        assert!(!explained.contains("cannot own") && !explained.contains("of_db"), "{explained}");
    });
}

#[test]
fn doctor_names_what_keeps_clients_from_an_address_that_is_there() {
    in_parallel(|| {
        let site = Site::new(1);
        site.start(1, &instance("V", 51, 100, &VIP.to_string(), ""));
        site.until_vip_on(1);
        let (usual_code, said) = site.answer(&["doctor"]);
        assert!(!said.contains("warning"), "{said}");

        let doctor_with = |before: &str, address: &str| {
            site.write(1, "conf", 0o644, &(before.to_owned() + &instance("V", 51, 100, address, "")));
            site.answer(&["doctor"])
        };
        let assert_warns = |(code, said): (i32, String), parts: &[&str]| {
            assert!(code == usual_code && parts.iter().all(|part| said.contains(part)), "{code}: {said}");
        };
        let strict = doctor_with("global_defs {\n vrrp_strict\n}\n", "10.0.0.100");
        assert_warns(
            strict,
            &["conf:4: V: strict mode accepts no packets", "V: its master drops all packets"],
        );

        site.net.ip(1, "link add eth1 up type veth peer name far");
        site.net.ip(1, "link set far up");
        assert_warns(
            doctor_with("", "10.0.0.109 dev eth1"),
            &["10.0.0.109 is on eth1, but its subnet is on eth0"],
        );

        site.net.ip(1, "link add eth2 link eth0 up type macvlan mode bridge");
        site.net.ip(1, "link add eth3 link eth0 up type macvlan mode bridge");
        site.net.ip(1, "address add 10.7.0.11/24 dev eth2");
        let on_eth2 = || doctor_with("", "10.7.0.100 dev eth2");
        assert_warns(on_eth2(), &["eth3 is on the same network as eth2", "net/ipv4/conf/eth3/arp_ignore=1"]);
        site.net.must(1, "sysctl -w net/ipv4/conf/eth3/arp_ignore=1");
        assert!(!on_eth2().1.contains("eth3"));

        assert!(!doctor_with("", "10.0.0.100 dev lo").1.contains("on lo"));
        site.net.must(1, "sysctl -w net.ipv4.conf.all.arp_ignore=1");
        assert_warns(
            doctor_with("", "10.0.0.100 dev lo"),
            &["warning: 10.0.0.100 is on lo, and with net.ipv4.conf.all.arp_ignore"],
        );
    });
}
