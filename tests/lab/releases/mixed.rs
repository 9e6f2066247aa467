//! Clusters with nodes of this release and of an unchanged earlier one. `make lab-releases` builds those, and runs these cases.

use super::later::{NEXT_RELEASE, apply_with};
use super::{THREE, VIP, status};
use crate::lab::{JOINS_LATER, Lab};
use crate::node::{OLD_NFTABLES, own_program};
use crate::orders::ends;
use crate::two_networks::{HEARTBEAT, lose, until_second_addresses_are_stored, use_heartbeat_network};
use crate::{in_parallel, in_virtual_time, timed, timing, with_default_timers};
use std::path::Path;
use std::time::Duration;

/// Where `tests/released/build.sh` keeps them, whatever cargo's target directory is.
const A03B87D: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/released/a03b87d/haclusterd");
const C6F502C: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/released/c6f502c/haclusterd");
const OF_1D7C95E: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/released/1d7c95e/haclusterd");
const A9A3312: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/released/a9a3312/haclusterd");
const D079C79: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/released/d079c79/haclusterd");
const CEBD6F0: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/released/cebd6f0/haclusterd");
const OF_7BA19EB: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/released/7ba19eb/haclusterd");
const SECOND: Duration = Duration::from_secs(1);
/// A failover of one release takes at most the lease of 500 ms.
const MAX_GAP: Duration = Duration::from_millis(600);

fn is_built(release: &str) -> bool {
    let exists = Path::new(release).exists();
    if !exists {
        println!("NOT RUN: {release} is not built; to build it: make lab-releases");
    }
    exists
}

fn old_cluster(release: &str, roles: &[&str]) -> Lab {
    Lab::form_with(roles, VIP, |node| node.program = release.into())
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
fn upgrade_and_roll_back(release: &str, roles: &[&str]) {
    let mut lab = old_cluster(release, roles);
    // In one of the two cases, the owner has tables that a03b87d does not know.
    lab.node(1).variables.extend((roles.len() == 2).then_some(OLD_NFTABLES));
    for program in [own_program(), release.into()] {
        for host in 1..=roles.len() {
            install(&mut lab, host, &program);
            if host == 1 {
                use_cluster(&mut lab);
            }
        }
    }
}

fn join_through_each_other(release: &str, version: &str) {
    let mut lab = old_cluster(release, &["member", JOINS_LATER, JOINS_LATER]);
    lab.node(2).program = own_program();
    lab.join_through(1, 2, 100);
    lab.until_in_contact(2, 2);
    // Releases before 0.3.0 do not send the token's secret, so only their own members admit them.
    let sends_secret = ![A03B87D, C6F502C, OF_1D7C95E].contains(&release);
    lab.join_through(if sends_secret { 2 } else { 1 }, 3, 90);
    (1..=3).for_each(|host| lab.until_in_contact(host, 3));
    lab.until_ok(1..=3);
    ends(&lab, 2, "status", 0, &format!("releases {version} (lb1, lb3), "));
    ends(&lab, 1, "members", 0, haclusterd::release::VERSION);
    // To wait, each release reads the snapshot of the other one.
    ends(&lab, 1, "standby lb2 --wait", 0, "standby");
    ends(&lab, 2, "standby lb3 --wait", 0, "standby");
}

/// All files repeat a route and a check, which the settings then change. `next`: the releases that follow the `first`.
fn upgrade_with_outdated_copies(first: &str, next: &[&str]) {
    const CHECK: &str = "[[check]]\nname = 'link'\nkind = 'interface'\ninterface = 'eth0'\n";
    let mut lab = old_cluster(first, &THREE[..2]);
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
    apply(&lab, format!("{}\n{CHECK}fall = 7\n", settings(&lab).replace("10.5.0.0", "10.6.0.0")));

    for host in 1..=2 {
        for release in next {
            lab.node(host).program = (*release).into();
            lab.node(host).restart();
            lab.until_ok(1..=2);
        }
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
}

#[test]
fn upgrade_from_c6f502c_keeps_what_is_in_force() {
    if is_built(C6F502C) {
        in_parallel(|| upgrade_with_outdated_copies(C6F502C, &[]));
    }
}

#[test]
fn upgrade_from_1d7c95e_keeps_what_is_in_force() {
    if is_built(OF_1D7C95E) {
        in_parallel(|| upgrade_with_outdated_copies(OF_1D7C95E, &[]));
    }
}

#[test]
fn upgrade_from_a9a3312_keeps_what_is_in_force() {
    if is_built(A9A3312) {
        in_parallel(|| upgrade_with_outdated_copies(A9A3312, &[]));
    }
}

#[test]
fn upgrade_from_d079c79_keeps_what_is_in_force() {
    if is_built(D079C79) {
        in_parallel(|| upgrade_with_outdated_copies(D079C79, &[]));
    }
}

#[test]
fn upgrade_from_cebd6f0_keeps_what_is_in_force() {
    if is_built(CEBD6F0) {
        in_parallel(|| upgrade_with_outdated_copies(CEBD6F0, &[]));
    }
}

#[test]
fn upgrade_from_7ba19eb_keeps_what_is_in_force() {
    if is_built(OF_7BA19EB) {
        in_parallel(|| upgrade_with_outdated_copies(OF_7BA19EB, &[]));
    }
}

#[test]
fn new_vip_of_a_database_finishes_nothing_on_a_node_of_7ba19eb() {
    if !is_built(OF_7BA19EB) {
        return;
    }
    in_parallel(|| {
        let mut lab = old_cluster(OF_7BA19EB, &THREE[..2]);
        install(&mut lab, 2, &own_program());
        let unfinished =
            |lab: &Lab| lab.nodes[0].must(&["settings", "show"]).matches("finish = \"0s\"").count();

        ends(&lab, 2, "vip add 10.0.0.101/24", 0, "");
        assert_eq!(unfinished(&lab), 0);
        ends(&lab, 2, "vip add 10.0.0.102/24 --no-checks", 0, "");
        assert_eq!(unfinished(&lab), 1);
    });
}

#[test]
fn upgrade_keeps_what_1d7c95e_has_made_of_a_node_of_c6f502c() {
    if is_built(C6F502C) && is_built(OF_1D7C95E) {
        in_parallel(|| upgrade_with_outdated_copies(C6F502C, &[OF_1D7C95E]));
    }
}

#[test]
fn second_upgrade_keeps_what_1d7c95e_has_made_of_a_rollback() {
    if is_built(C6F502C) && is_built(OF_1D7C95E) {
        in_parallel(|| upgrade_with_outdated_copies(C6F502C, &[&own_program(), OF_1D7C95E]));
    }
}

#[test]
fn second_upgrade_keeps_what_c6f502c_has_made_of_a_rollback() {
    if is_built(C6F502C) && is_built(OF_1D7C95E) {
        in_parallel(|| upgrade_with_outdated_copies(OF_1D7C95E, &[&own_program(), C6F502C]));
    }
}

macro_rules! cases_of_each_release {
    ($($name:ident: $release:expr, $version:literal;)*) => {$(
        mod $name {
            use super::*;

            #[test]
            fn two_nodes_are_upgraded_and_rolled_back_one_at_a_time() {
                if is_built($release) {
                    timed(|| upgrade_and_roll_back($release, &THREE[..2]));
                }
            }

            #[test]
            fn three_nodes_are_upgraded_and_rolled_back_one_at_a_time() {
                if is_built($release) {
                    timed(|| upgrade_and_roll_back($release, THREE));
                }
            }

            #[test]
            fn nodes_of_each_release_join_through_the_other_one() {
                if is_built($release) {
                    in_parallel(|| join_through_each_other($release, $version));
                }
            }
        }
    )*};
}

cases_of_each_release! {
    a03b87d: A03B87D, "0.1.0";
    c6f502c: C6F502C, "0.1.0+c6f502c";
    of_1d7c95e: OF_1D7C95E, "0.2.0+1d7c95e";
    a9a3312: A9A3312, "0.3.0+a9a3312";
    d079c79: D079C79, "0.4.0+d079c79";
    cebd6f0: CEBD6F0, "0.5.0+cebd6f0";
    of_7ba19eb: OF_7BA19EB, "0.6.0+7ba19eb";
}

#[test]
fn a03b87d_works_beside_nodes_with_second_addresses_and_reads_their_files() {
    if is_built(A03B87D) {
        in_parallel(|| {
            let mut lab = Lab::form_with(THREE, VIP, |node| {
                use_heartbeat_network(node);
                node.only_files = true;
                node.config_changes = vec![("level = 2", String::new())];
            });
            until_second_addresses_are_stored(&lab, 3);
            // Without seeds, lb3 can only find the others by its file.
            let config = lab.nodes[2].config().replace("second_listen", "# ").replace("seeds", "# ");
            lab.nodes[2].set_config(&config);
            install(&mut lab, 3, A03B87D);
            assert!(!lab.nodes[2].log().contains("10.0.0.11:7946"), "a03b87d must dial the first addresses");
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

#[test]
fn a03b87d_holds_a_new_key_back_and_refuses_the_files_that_have_it() {
    if is_built(A03B87D) {
        in_parallel(|| {
            let mut lab = old_cluster(A03B87D, THREE);
            let apply = apply_with(&lab, "all_failed");
            for host in 1..=3 {
                if host > 1 {
                    ends(&lab, 1, &apply, 1, &format!("on all members: upgrade lb{host}"));
                }
                (lab.node(host).program, lab.node(host).variables) = (own_program(), vec![NEXT_RELEASE]);
                lab.node(host).restart();
                lab.until_ok(1..=3);
            }
            ends(&lab, 1, &apply, 0, "version 1");
            lab.node(3).stop();
            lab.node(3).program = A03B87D.into();
            ends(&lab, 3, "run", 1, "this cluster needs haclusterd");
            lab.node(3).program = own_program();
            lab.node(3).start();
            lab.until_ok(1..=3);
            ends(&lab, 1, "settings undo", 0, "version 2");
            lab.node(3).program = A03B87D.into();
            lab.node(3).restart();
            lab.until_ok(1..=3);
            assert_eq!(status(&lab, 3)["cluster"]["settings_version"], 2);
        });
    }
}

#[test]
fn c6f502c_goes_on_after_a_replacement_and_a_yield() {
    if is_built(C6F502C) {
        with_default_timers(|| {
            let mut lab = Lab::form(&["member", "member", "member", JOINS_LATER], VIP);
            lab.join(4, 80);
            ends(&lab, 1, "voter add lb3 --witness", 0, "");
            lab.node(3).kill();
            lab.until_voters(&[1, 2, 4], &["lb1", "lb2", "lb4"]);
            [4, 2].into_iter().for_each(|host| lab.node(host).stop());
            lab.until_voters(&[1], &["lb1"]);
            lab.node(1).stop();
            for host in 1..=3 {
                lab.node(host).program = C6F502C.into();
                ends(&lab, host, "check", 0, "is valid");
                lab.node(host).start();
            }
            lab.until_voters(&[1, 2, 3], &["lb1"]);
            lab.until_only_at(1);
            ends(&lab, 1, "voter auto", 0, "");
            lab.until_voters(&[1, 2, 3], &["lb1", "lb2", "lb3"]);
        });
    }
}

/// This release would rank lb2 first, because it answers. 1d7c95e ranks lb1 first, because its failed check has a weight.
#[test]
fn vip_stays_at_rest_where_1d7c95e_has_another_order() {
    if is_built(OF_1D7C95E) {
        in_parallel(|| {
            let mut lab = Lab::form_with(&THREE[..2], VIP, |node| {
                let test = format!("['/usr/bin/test', '!', '-e', '/run/flaw{}']", node.host);
                node.extra_config = format!("[[check]]\nkind = 'script'\ntimeout = '5s'\ncommand = {test}\n");
            });
            lab.nodes[0].edit("kind = \"nginx\"", "kind = \"nginx\"\nweight = -20");
            lab.nodes[0].must(&["reload"]);
            install(&mut lab, 2, OF_1D7C95E);

            std::fs::write("/run/flaw2", "").unwrap();
            lab.until("lb2 has a flaw", |lab| {
                status(lab, 1)["health"].to_string().contains("lb2 is unhealthy")
            });
            let term = lab.vip_status(1)["term"].clone();
            lab.observe("two orders", 3 * SECOND, |lab| lab.node(1).kill_nginx());
            assert_eq!(lab.vip_status(1)["term"], term);

            lab.node(2).program = own_program();
            lab.node(2).restart();
            lab.until_owned_by(2);
        });
    }
}

#[test]
fn deputy_outlasts_an_upgrade_from_1d7c95e_and_a_rollback() {
    if is_built(OF_1D7C95E) {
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
            restart_with(&mut lab, OF_1D7C95E);
            restart_with(&mut lab, &own_program());
            ends(&lab, 1, "voter list", 0, "lb4 (deputy for lb3)");
            lab.node(3).program = OF_1D7C95E.into();
            lab.node(3).start();
            lab.until_voters(&[1, 2, 3, 4], &["lb1", "lb2", "lb3"]);
        });
    }
}

#[test]
fn upgrade_from_1d7c95e_keeps_its_deputy_and_only_names_a_witness_without_a_vote() {
    if is_built(OF_1D7C95E) {
        in_virtual_time(|| {
            let mut lab = old_cluster(OF_1D7C95E, &["member", "member", "member", JOINS_LATER, JOINS_LATER]);
            lab.join(4, 80);
            ends(&lab, 1, "voter add lb3 --witness", 0, "");
            lab.node(3).kill();
            lab.until_voters(&[1, 2, 4], &["lb1", "lb2", "lb4"]);
            lab.nodes[4].join(&lab.nodes[0], 70, "witness");
            lab.node(5).start();

            for host in [1, 2, 4, 5] {
                lab.until_in_contact(host, 3);
                lab.node(host).program = own_program();
                lab.node(host).restart();
                lab.until_in_contact(host, 3);
            }
            ends(&lab, 1, "voter list", 0, "lb1, lb2, lb4 (deputy for lb3)");
            lab.node(3).start();
            lab.until_voters(&[1, 3], &["lb1", "lb2", "lb3"]);
            lab.until_ok(1..=5);

            for command in ["voter add lb5 --witness", "voter remove lb2"] {
                ends(&lab, 1, "status", 0, &format!("`haclusterd {command}`"));
            }
            ends(&lab, 1, "voter add lb5 --witness", 0, "");
            ends(&lab, 1, "voter remove lb2", 0, "voters: lb1, lb3 (witness), lb5 (witness)");
        });
    }
}

macro_rules! sites_of_each_release {
    ($($name:ident: $release:ident;)*) => {$(
        mod $name {
            use super::*;

            #[test]
            fn dead_service_behind_a_script_with_a_weight_gets_no_vip() {
                if is_built($release) {
                    in_parallel(|| crate::weighted::dead_backup_is_refused_by($release));
                }
            }

            #[test]
            fn database_keeps_one_writer() {
                if is_built($release) {
                    in_virtual_time(|| crate::kept::database_keeps_one_writer_beside($release));
                }
            }
        }
    )*};
}

sites_of_each_release! {
    site_of_1d7c95e: OF_1D7C95E;
    site_of_a9a3312: A9A3312;
    site_of_d079c79: D079C79;
    site_of_cebd6f0: CEBD6F0;
    site_of_7ba19eb: OF_7BA19EB;
}
