//! Clusters with nodes of this release and of the unchanged release 0.7.0. `make lab-releases` builds that, and runs these cases.

use super::{THREE, VIP};
use crate::administration::until_reported;
use crate::files;
use crate::lab::{JOINS_LATER, Lab};
use crate::node::{OLD_NFTABLES, own_program};
use crate::orders::ends;
use crate::two_networks::{HEARTBEAT, lose, until_second_addresses_are_stored, use_heartbeat_network};
use crate::{in_parallel, in_virtual_time, timed, timing};
use std::path::Path;
use std::time::Duration;

/// Where `tests/released/build.sh` keeps it, whatever cargo's target directory is.
const OF_A70101C: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/released/a70101c/haclusterd");
const SECOND: Duration = Duration::from_secs(1);
/// A failover of one release takes at most the lease of 500 ms.
const MAX_GAP: Duration = Duration::from_millis(600);

fn is_built() -> bool {
    let exists = Path::new(OF_A70101C).exists();
    if !exists {
        println!("NOT RUN: {OF_A70101C} is not built; to build it: make lab-releases");
    }
    exists
}

fn old_cluster(roles: &[&str]) -> Lab {
    Lab::form_with(roles, VIP, |node| node.program = OF_A70101C.into())
}

/// Installs a release on one host as a package does, while a client sends requests.
fn install(lab: &mut Lab, host: usize, program: &str) {
    lab.node(host).program = program.into();
    ends(lab, host, "check", 0, "is valid");
    let seen = lab.observe(&format!("lb{host} gets another release"), SECOND, |lab| {
        lab.node(host).restart();
        lab.until_ok(1..=lab.nodes.len());
    });
    seen.never_two().ends_with(1);
    assert_eq!((seen.failed(), &seen.holding.order[..]), (0, &[1][..]), "{seen:?}");
}

/// Changes the cluster on each node, has each node answer the next one, and cuts the owner off.
fn use_cluster(lab: &mut Lab) {
    let hosts = lab.nodes.len();
    for host in 1..=hosts {
        ends(lab, host, "vip add 10.0.0.101/24 --force", 0, "is in force");
        ends(lab, host % hosts + 1, "settings undo", 0, "is in force");
        ends(lab, host, &format!("clear-failures lb{}", host % hosts + 1), 0, "");
    }
    let seen = lab.observe("mixed releases: owner cut off", 2 * SECOND, |lab| lab.net.cut(1));
    assert!(timing::is_timely(seen.gap(), MAX_GAP) && seen.clients[0].answered == ["lb1", "lb2"], "{seen:?}");
    // Of two voters, the one that is cut off keeps the address.
    if hosts > 2 {
        seen.never_two().ends_with(2);
    }
    lab.net.reconnect();
    lab.until_owned_by(1);
    lab.until_ok(1..=hosts);
}

/// The owner is upgraded first and rolled back first, so each release fails over to the other one.
fn upgrade_and_roll_back(roles: &[&str]) {
    let mut lab = old_cluster(roles);
    // In one of the two cases, the owner's fence has the layout for old kernels.
    lab.node(1).variables.extend((roles.len() == 2).then_some(OLD_NFTABLES));
    for program in [own_program(), OF_A70101C.into()] {
        for host in 1..=roles.len() {
            install(&mut lab, host, &program);
            if host == 1 {
                use_cluster(&mut lab);
            }
        }
    }
}

/// All files repeat a route and a check, which the settings then change.
#[test]
fn upgrade_from_a70101c_keeps_what_is_in_force() {
    if !is_built() {
        return;
    }
    in_parallel(|| {
        const CHECK: &str = "[[check]]\nname = 'link'\nkind = 'interface'\ninterface = 'eth0'\n";
        let mut lab = old_cluster(&THREE[..2]);
        let apply = |lab: &Lab, text: String| {
            let file = lab.nodes[0].log_file().with_file_name("settings.toml");
            std::fs::write(&file, text).unwrap();
            ends(lab, 1, &format!("settings apply {}", file.display()), 0, "is in force");
        };
        let settings = |lab: &Lab| lab.nodes[0].must(&["settings", "show"]);
        let in_force = |lab: &Lab, host: usize| {
            let shown = lab.nodes[host - 1].must(&["config", "show"]);
            let lines = shown.lines().filter(|line| line.starts_with("routes") || line.starts_with("fall"));
            lines.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
        };

        for host in 1..=2 {
            lab.node(host).edit("[[vip]]\n", &format!("{CHECK}[[vip]]\nroutes = ['10.5.0.0/16 dev eth0']\n"));
            ends(&lab, host, "reload", 0, "");
        }
        apply(&lab, format!("{}\n{CHECK}fall = 7\n", settings(&lab).replace("10.5.0.0", "10.7.0.0")));

        for host in 1..=2 {
            let before = in_force(&lab, host);
            assert!(before.contains("routes"), "{before}");

            lab.node(host).program = own_program();
            for _ in 0..2 {
                ends(&lab, host, "check", 0, "is valid");
                lab.node(host).restart();
                lab.until_ok(1..=2);
                assert_eq!(in_force(&lab, host), before);
            }
        }

        apply(&lab, settings(&lab).replace("fall = 7", "fall = 8"));
        assert!((1..=2).all(|host| in_force(&lab, host).contains("fall = 8")));
    });
}

#[test]
fn two_nodes_are_upgraded_and_rolled_back_one_at_a_time() {
    if is_built() {
        timed(|| upgrade_and_roll_back(&THREE[..2]));
    }
}

#[test]
fn three_nodes_are_upgraded_and_rolled_back_one_at_a_time() {
    if is_built() {
        timed(|| upgrade_and_roll_back(THREE));
    }
}

#[test]
fn nodes_of_each_release_join_through_the_other_one() {
    if !is_built() {
        return;
    }
    in_parallel(|| {
        let mut lab = old_cluster(&["member", JOINS_LATER, JOINS_LATER]);
        lab.node(2).program = own_program();
        lab.join_through(1, 2, 100);
        lab.until_in_contact(2, 2);
        lab.join_through(2, 3, 90);
        (1..=3).for_each(|host| lab.until_in_contact(host, 3));
        lab.until_ok(1..=3);
        ends(&lab, 2, "status", 0, "releases 0.7.0+a70101c (lb1, lb3), ");
        ends(&lab, 1, "members", 0, haclusterd::release::VERSION);
        // To wait, each release reads the snapshot of the other one.
        ends(&lab, 1, "standby lb2 --wait", 0, "standby");
        ends(&lab, 2, "standby lb3 --wait", 0, "standby");
    });
}

#[test]
fn node_that_is_rolled_back_finds_the_others_and_uses_both_networks() {
    if is_built() {
        in_parallel(|| {
            let mut lab = Lab::form_with(THREE, VIP, use_heartbeat_network);
            until_second_addresses_are_stored(&lab, 3);
            // Without seeds, lb3 can only find the others by its file.
            let config = lab.nodes[2].config().replace("seeds", "# ");
            lab.nodes[2].set_config(&config);
            install(&mut lab, 3, OF_A70101C);
            ends(&lab, 3, "vip add 10.0.0.101/24 --force", 0, "is in force");
            ends(&lab, 1, "clear-failures lb3", 0, "");
            let seen = lab.observe("mixed releases: network lost", SECOND, |lab| lose(lab, HEARTBEAT));
            seen.ends_with(1);
            assert_eq!((seen.failed(), &seen.holding.order[..]), (0, &[1][..]), "{seen:?}");
            lab.net.reconnect();
            lab.until_ok(1..=3);
        });
    }
}

mod site_of_a70101c {
    use super::*;

    #[test]
    fn dead_service_behind_a_script_with_a_weight_gets_no_vip() {
        if is_built() {
            in_parallel(|| crate::weighted::dead_backup_is_refused_by(OF_A70101C));
        }
    }

    #[test]
    fn database_keeps_one_writer() {
        if is_built() {
            in_virtual_time(|| crate::kept::database_keeps_one_writer_beside(OF_A70101C));
        }
    }

    #[test]
    fn deputy_outlasts_a_rollback_and_an_upgrade() {
        if is_built() {
            in_virtual_time(|| {
                let mut lab = Lab::form(&["member", "member", "member", JOINS_LATER], VIP);
                lab.join(4, 80);
                let restart_with = |lab: &mut Lab, program: &str| {
                    for host in [1, 2, 4] {
                        lab.node(host).program = program.into();
                        ends(lab, host, "check", 0, "is valid");
                        lab.node(host).restart();
                        lab.until_in_contact(host, 3);
                    }
                    lab.until_voters(&[1, 2, 4], &["lb1", "lb2", "lb4"]);
                    lab.until_only_at(1);
                };

                lab.node(3).kill();
                lab.until_voters(&[1, 2, 4], &["lb1", "lb2", "lb4"]);
                restart_with(&mut lab, OF_A70101C);
                restart_with(&mut lab, &own_program());
                ends(&lab, 1, "voter list", 0, "lb4 (in place of lb3)");
                lab.node(3).program = OF_A70101C.into();
                lab.node(3).start();
                lab.until_voters(&[1, 2, 3, 4], &["lb1", "lb2", "lb3"]);
            });
        }
    }
}

#[test]
fn shared_files_outlast_an_upgrade_and_a_rollback() {
    if !is_built() {
        return;
    }
    in_parallel(|| {
        let mut lab = Lab::form_with(&THREE[..2], VIP, |node| {
            files::prepare(node);
            files::write_site(node, &format!("return 200 {};", node.name()));
            node.nginx.reload();
            node.program = OF_A70101C.into();
        });
        for node in &lab.nodes {
            node.must(&[
                "files",
                "trust",
                "lb1",
                "lb2",
                "--path",
                "/mnt/sites",
                "--path",
                "/mnt/letsencrypt",
            ]);
        }
        let (renewed, page) = ("letsencrypt/certificate", "sites/page");
        let write = |lab: &Lab, name: &str, text| {
            let file = files::shared(&lab.nodes[0]).join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        };
        let on_backup =
            |lab: &Lab, name| std::fs::read_to_string(files::shared(&lab.nodes[1]).join(name)).unwrap();
        write(&lab, page, "1");
        write(&lab, renewed, "1");
        lab.nodes[0].must(&["files", "push"]);

        install(&mut lab, 1, &own_program());
        ends(&lab, 2, "files push", 1, "lb1 has a later release");
        write(&lab, renewed, "2");
        ends(
            &lab,
            1,
            "files push /mnt/letsencrypt",
            1,
            "lb2  has the last release, and catches up after its upgrade",
        );
        until_reported(&lab, "the certificates that lb1 has renewed have not reached lb2");
        install(&mut lab, 2, &own_program());
        assert_eq!(on_backup(&lab, renewed), "2");

        lab.nodes.iter().for_each(|node| node.edit("[files]\n", "[files]\nignore = ['a.site']\n"));
        lab.nodes.iter().for_each(|node| drop(node.must(&["reload"])));
        write(&lab, page, "2");
        lab.nodes[0].must(&["files", "push"]);
        lab.nodes.iter().for_each(|node| node.edit("ignore = ", "# ignore = "));
        (1..=2).for_each(|host| install(&mut lab, host, OF_A70101C));
        ends(&lab, 2, "files undo", 0, "/mnt/sites: 1 changed");
        assert_eq!(on_backup(&lab, page), "1");

        (1..=2).for_each(|host| install(&mut lab, host, &own_program()));
        lab.nodes.iter().for_each(|node| node.edit("# ignore = ", "ignore = "));
        lab.nodes.iter().for_each(|node| drop(node.must(&["reload"])));
        ends(&lab, 1, "files undo", 0, "/mnt/sites: 1 changed");
        assert_eq!(on_backup(&lab, page), "2");
    });
}

#[test]
fn previous_owner_does_not_wait_for_http3_that_an_old_owner_cannot_forward() {
    in_parallel(|| {
        if !is_built() {
            return;
        }
        let mut lab = old_cluster(THREE);
        crate::quic::start_server(lab.net, 1);
        install(&mut lab, 1, &own_program());
        let client = crate::quic::Client::connect(lab.net, lab.vip[0], timing::PATIENCE).unwrap();
        assert_eq!(client.request(Duration::ZERO, timing::PATIENCE), Ok("lb1".into()));

        // With a new owner that forwards, this would take 30 s.
        let output = lab.nodes[0].must(&["standby", "--timeout", "20s"]);
        assert!(!output.contains("stopped waiting"), "{output}");
        lab.until_owned_by(2);
        assert_eq!(super::status(&lab, 2)["counters"]["messages_malformed"], 0);
    });
}
