//! Migrated clusters, and `haclusterd migrate --finish`.

use super::{Site, instance};
use crate::node::Node;
use crate::{in_parallel, in_virtual_time};
use std::fs;
use std::thread::sleep;
use std::time::Duration;

impl Site {
    /// Two hosts with a sync group and a single instance. lb1 is the owner. A third host is a witness.
    fn migrated(hosts: usize) -> Site {
        let mut site = Site::new(hosts);
        // The second host must get the timers of the first.
        site.nodes[1].variables.retain(|it| *it != crate::timing::FORCE_LONG_TIMERS);
        for (host, priority) in [(1, 150), (2, 100)] {
            let script = format!("#!/bin/sh\necho $* >>{}\n", site.path(host, "told").display());
            let notify = format!("notify \"{} own\"", site.write(host, "notify", 0o755, &script));
            let routes =
                "virtual_routes {\n10.5.0.0/16 via 10.0.0.1 dev eth0\n10.5.0.0/16 via 10.0.0.2 dev eth0\n}";
            let conf = [
                format!("vrrp_sync_group G {{\n group {{\n A\n B\n}}\n {notify}\n}}\n"),
                instance("A", 51, priority, "10.0.0.100/24", &notify),
                instance("B", 52, priority, "10.0.0.101/24", routes),
                instance("C", 53, priority, "10.0.0.102/24", &notify),
            ];
            site.start(host, &conf.concat().replace("advert_int 1", "advert_int 2"));
            site.until_vip_on(1);
        }

        let printed = site.nodes[0].must(&["migrate", "--hosts", "2", "--name", "lb1"]);
        assert!(printed.contains("lease 6s, advert interval 1s"), "{printed}");
        let token = site.write(2, "token", 0o600, &printed);
        site.nodes[1].must(&[
            "migrate",
            "10.0.0.11",
            "--hosts",
            "2",
            "--name",
            "lb2",
            "--token-file",
            &token,
        ]);

        if hosts == 3 {
            let token =
                site.write(3, "token", 0o600, &site.nodes[0].must(&["token", "create", "--role", "witness"]));
            site.nodes[2].must(&[
                "join",
                "10.0.0.11",
                "--role",
                "witness",
                "--name",
                "lb3",
                "--token-file",
                &token,
            ]);
            site.nodes[2].start();
        }
        site.until("all vote", || {
            let cluster = &site.nodes[0].ask("status").unwrap_or_default()["cluster"];
            cluster["voters_in_contact"] == hosts && cluster["voters_settling"] == false
        });
        site.until_ok();
        site
    }

    fn until_ok(&self) {
        self.until("all are OK", || self.nodes.iter().all(|node| node.run(&["status"]).status.success()));
    }

    fn assert_stays_on(&self, host: usize, case: &str, steps: impl FnOnce()) {
        assert_eq!(self.observe(case, steps).holding.order, [host], "{case}: {}", self.about());
    }

    fn stop(&self, host: usize) {
        self.signal(host, "STOP");
        self.until("it has ended", || !self.path(host, "pid").exists());
    }
}

#[test]
fn hosts_finish_one_by_one_and_keep_their_scripts() {
    in_virtual_time(|| {
        let site = Site::migrated(3);
        site.nodes[0].must(&["check"]);
        site.refuses(1, "priority set 160", "keepalived.conf");
        site.refuses(1, "alert test", "migrate --finish");

        let script = site.read(1, "notify");
        site.write(1, "notify", 0o755, &format!("{script}[ $1 = own ] || systemctl stop keepalived\n"));
        site.refuses(1, "migrate --finish", "stops keepalived");
        site.write(1, "notify", 0o755, &script);
        assert!(site.nodes[0].must(&["migrate", "--finish", "--dry-run"]).contains("[[instance]]"));
        assert!(!site.path(1, "haclusterd.toml").exists());

        for host in [1, 1, 2] {
            site.refuses(3, "vip add 10.0.0.103/24", "migrate --finish");
            site.assert_stays_on(1, "a host finishes", || {
                drop(site.nodes[host - 1].must(&["migrate", "--finish"]))
            });
            site.until_ok();
        }

        site.nodes[2].must(&["vip", "add", "10.0.0.103/24"]);
        site.until("the new VIP is served", || site.net.has_address(1, "10.0.0.103".parse().unwrap()));
        site.write(2, "told", 0o644, "");
        site.stop(1);
        for line in ["own GROUP G MASTER 0\n", "own INSTANCE A MASTER 100\n", "own INSTANCE C MASTER 100\n"] {
            site.until(line, || site.read(2, "told").contains(line));
        }
        assert_eq!(site.net.must(2, "ip route list 10.5.0.0/16").lines().count(), 2);

        // The old command starts the ordinary node.
        site.start(1, &site.read(1, "conf"));
        site.until_ok();
    });
}

#[test]
fn host_that_is_installed_again_stays_a_backup_of_a_finished_one() {
    in_parallel(|| {
        let site = Site::migrated(2);
        site.nodes[1].must(&["migrate", "--finish"]);
        site.refuses(1, "migrate --undo", "lb2 runs no keepalived.conf");
        site.stop(1);
        site.until_vip_on(2);

        fs::remove_dir_all(site.path(1, "state")).unwrap();
        site.assert_stays_on(2, "the preferred host is installed again", || {
            site.start(1, &site.read(1, "conf"));
            sleep(Duration::from_secs(8));
        });
    });
}

#[test]
fn pair_keeps_its_patience_and_follows_an_address() {
    in_virtual_time(|| {
        let site = Site::migrated(2);
        site.assert_stays_on(1, "the owner is silent", || {
            site.net.cut(1);
            sleep(Duration::from_secs(3));
            site.net.reconnect();
        });

        site.net.ip(2, "address delete 10.0.0.12/24 dev eth0");
        site.net.ip(2, "address add 10.0.0.32/24 dev eth0");
        site.until("lb1 knows the address", || site.nodes[0].must(&["members"]).contains("10.0.0.32"));
        site.until_ok();
    });
}

/// Finishes a pair whose second instance is on eth1. `weights`: of each host's check. Returns the site, what the first
/// `--finish` has printed, and the cluster settings.
fn finish_with_weights(weights: [i32; 2]) -> (Site, String, String) {
    let site = Site::new(2);
    for (host, weight) in (1..).zip(weights) {
        site.net.ip(host, "link add eth1 link eth0 up type macvlan");
        site.net.ip(host, &format!("address add 10.8.0.1{host}/24 dev eth1"));

        let tracking = "track_script {\n c\n}";
        let conf = [
            "global_defs {\n notification_email {\n a@example.invalid\n}\n smtp_server 127.0.0.1\n}\n".into(),
            format!("vrrp_script c {{\n script /bin/true\n user root\n timeout 5\n weight {weight}\n}}\n"),
            instance("A", 51, 100, "10.0.0.100/24", tracking),
            instance("B", 52, 100, "10.8.0.100/24", tracking).replace("eth0", "eth1"),
            instance("C", 53, 100, "10.9.0.100/24", tracking).replace("eth0", "eth1"),
        ];
        site.start(host, &conf.concat());
        site.until("the daemon answers", || site.nodes[host - 1].run(&["members"]).status.success());
    }

    let token =
        site.write(2, "token", 0o600, &site.nodes[0].must(&["migrate", "--hosts", "2", "--name", "lb1"]));
    site.nodes[1].must(&["migrate", "10.0.0.11", "--hosts", "2", "--name", "lb2", "--token-file", &token]);
    let can_finish = |node: &Node| node.run(&["migrate", "--finish", "--dry-run"]).status.success();
    site.until("the cluster elects the owners", || site.nodes.iter().all(can_finish));

    let printed = site.nodes[0].must(&["migrate", "--finish"]);
    site.nodes[1].must(&["migrate", "--finish"]);
    let settings = site.nodes[1].must(&["settings", "show"]);
    (site, printed, settings)
}

#[test]
fn finished_site_keeps_its_vips_if_all_checks_fail_and_tells_new_hosts_their_interfaces() {
    in_parallel(|| {
        let (site, printed, settings) = finish_with_weights([-20, -20]);
        for setting in [
            "lease = \"4s\"",
            "strict_health",
            "finish = \"0s\" for A, B, C",
            "real_prefix",
            "alerts = false",
        ] {
            assert!(printed.contains(setting), "{setting}: {printed}");
        }
        assert!(!printed.contains("announce_refresh"), "{printed}");
        assert!(!printed.contains("all_failed") && !settings.contains("all_failed"), "{printed}{settings}");
        assert!(site.read(1, "haclusterd.toml").contains("alerts = false"));

        let settings: toml::Table = settings.parse().unwrap();
        let place = |at: usize| {
            let vip = &settings["vip"][at];
            (vip.get("find_interface").is_some(), vip.get("interface").and_then(toml::Value::as_str))
        };
        assert_eq!([0, 1, 2].map(place), [(true, None), (true, Some("eth1")), (false, Some("eth1"))]);
    });
}

#[test]
fn finished_site_releases_its_vips_if_any_host_has_a_check_without_a_weight() {
    in_parallel(|| {
        let (_site, printed, settings) = finish_with_weights([0, -20]);
        let key = "all_failed = \"release\"";
        assert!(printed.contains(key) && settings.contains(key), "{printed}{settings}");
    });
}

#[test]
fn each_way_to_add_an_address_to_a_vip_warns_of_the_failover() {
    in_parallel(|| {
        let (site, _, settings) = finish_with_weights([-20, -20]);
        let warns = |command: &[&str]| {
            let done = site.nodes[1].run(command);
            assert!(done.status.success(), "{done:?}");
            let said = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
            said.contains("A: a change of its addresses acts as a failover") && said.contains("vip add")
        };
        let with_second =
            |text: &str| text.replace("\"10.0.0.100/24\"", "\"10.0.0.100/24\", \"10.0.0.109/24\"");
        assert!(!warns(&["check"]) && !warns(&["reload"]));

        let path = site.write(2, "settings", 0o600, &with_second(&settings));
        assert!(warns(&["settings", "apply", "--dry-run", &path]));

        site.write(2, "haclusterd.toml", 0o600, &with_second(&site.read(2, "haclusterd.toml")));
        assert!(warns(&["check"]));
        assert!(warns(&["reload"]));
    });
}
