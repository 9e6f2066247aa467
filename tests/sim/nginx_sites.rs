//! The VIP goes to a host that serves the same (L1 to L6).

use super::clusters::one_vip;
use super::sites::{PRIVATE, Site};
use super::verdicts::status;
use haclusterd_engine::{Config, Input, Listing};
use haclusterd_proto::Level;
use haclusterd_proto::control::NodeCommand;
use haclusterd_proto::sites::{MemberSites, Sharing, SiteState, Survey, Tls};
use haclusterd_sim::world::{MS, Plan, SECOND};

const STANDBY: NodeCommand = NodeCommand::Standby { on: true, force: false };
const UNSTANDBY: NodeCommand = NodeCommand::Standby { on: false, force: false };
const VALID: Tls = Tls::Certificate { ends: 9000, due: 8000, has_name: true };
const EXPIRED: Tls = Tls::Certificate { ends: 10, due: 5, has_name: true };
const OTHER_NAME: Tls = Tls::Certificate { ends: 9000, due: 8000, has_name: false };
const WWW: (&str, Tls) = ("www", VALID);
const SHOP: (&str, Tls) = ("shop", VALID);
/// The digests of successive configurations.
const OLD: u64 = 1;
const NEW: u64 = 2;
/// The digest of a disk with edits.
const EDITED: u64 = 99;
/// The first push of the shared path.
const ORIGIN: u64 = 7;

fn by_number(at: usize, config: &mut Config) {
    equal(at, config);
    config.record.base_priority = 150 - 10 * at as u8;
}

fn equal(_: usize, config: &mut Config) {
    config.record.base_priority = 100;
    config.vips.iter_mut().for_each(|vip| vip.ports.has_nginx = true);
}

/// These sites on port 443.
fn survey(sites: &[(&str, Tls)]) -> Survey {
    let names = sites.iter().map(|(name, tls)| ((*name).to_owned(), *tls)).collect();
    let expired_until = sites.iter().any(|(_, tls)| *tls == EXPIRED).then_some(10);
    Survey { sites: [("0.0.0.0:443".parse().unwrap(), names)].into(), expired_until }
}

/// Hosts with equal files and both sites. n0 owns the VIP.
fn cluster(plan: Plan, adjust: fn(usize, &mut Config)) -> Site {
    let hosts = plan.nodes;
    let mut site = Site::start(plan, None, PRIVATE, |world| {
        world.adjust = adjust;
        (0..hosts).for_each(|at| world.load_nginx(at, survey(&[WWW, SHOP]), OLD));
    });
    site.world.run_until(12 * SECOND);
    site.move_to(0, false).unwrap();
    site.world.run_until(14 * SECOND);
    site.command(0, &NodeCommand::Move { vip: "vip1000".into(), to: None, for_s: None }).unwrap();
    site.run(12 * SECOND);
    assert_eq!(site.owners(), [0]);
    site
}

fn reload(site: &mut Site, at: usize, sites: &[(&str, Tls)], digest: u64) {
    site.world.load_nginx(at, survey(sites), digest);
    site.run(2 * SECOND);
}

/// Its check passes again before its survey has ended.
fn restart(site: &mut Site, at: usize, sites: &[(&str, Tls)], digest: u64) {
    site.world.set_health(at, false);
    site.world.load_nginx(at, survey(sites), digest);
    site.run(300 * MS);
    site.world.set_health(at, true);
    site.run(2 * SECOND);
}

/// The codes and subjects of all problems, whatever their delays are.
fn problems(site: &Site, at: usize) -> Vec<String> {
    let problems = status(&site.world, at).summary().problems.clone();
    problems.iter().map(|it| format!("{} {}", it.code, it.subject.as_deref().unwrap_or_default())).collect()
}

fn sites_of(site: &Site, at: usize, node: usize) -> MemberSites {
    status(&site.world, at).members.remove(node).sites.unwrap()
}

/// L5, L6
#[test]
fn preferred_host_that_was_off_during_a_change_gets_the_vip_once_it_has_caught_up() {
    let mut site = cluster(one_vip(1, 3), by_number);
    site.world.power_off(0);
    for at in [1, 2] {
        reload(&mut site, at, &[WWW, SHOP], NEW);
    }

    site.world.start(0);
    site.stays_served_by(1, 20 * SECOND);
    assert_eq!(problems(&site, 2), ["node_behind n0"]);
    assert_eq!(sites_of(&site, 2, 0).behind, ["n1", "n2"]);

    reload(&mut site, 0, &[WWW, SHOP], NEW);
    site.until_served_by(0, 2 * SECOND);
    assert_eq!(problems(&site, 2), [""; 0]);
}

/// Its last facts were good, but its files have changed while it was off.
#[test]
fn host_preempts_nobody_before_its_survey_has_ended() {
    let mut site = cluster(one_vip(1, 3), by_number);
    site.world.power_off(0);
    site.until_served_by(1, SECOND);

    site.world.set_listing(0, Listing::Pending);
    site.world.start(0);
    site.stays_served_by(1, 15 * SECOND);
    site.world.set_listing(0, Listing::Failed);
    site.until_served_by(0, 3 * SECOND);
}

/// L5
#[test]
fn host_that_is_behind_serves_if_no_other_can_and_after_a_move() {
    let mut site = cluster(one_vip(1, 2), by_number);
    reload(&mut site, 0, &[WWW, SHOP], NEW);
    assert_eq!(problems(&site, 0), ["node_behind n1"]);

    restart(&mut site, 0, &[WWW, SHOP], NEW);
    site.until_served_by(0, 5 * SECOND);
    site.move_to(1, false).unwrap();
    site.run(20 * SECOND);
    assert_eq!(site.owners(), [0, 1, 0, 1]);
}

/// L5
#[test]
fn owner_that_is_behind_keeps_the_vip() {
    let mut site = cluster(one_vip(1, 3), by_number);
    reload(&mut site, 1, &[WWW, SHOP], NEW);
    site.stays_served_by(0, 20 * SECOND);
}

/// L5
#[test]
fn backup_that_is_behind_the_failed_owner_is_passed_over() {
    let mut site = cluster(one_vip(1, 3), by_number);
    for at in [0, 2] {
        reload(&mut site, at, &[WWW, SHOP], NEW);
    }
    site.world.power_off(0);
    site.run(15 * SECOND);
    assert_eq!(site.owners(), [0, 2]);
}

/// L4
#[test]
fn hosts_that_were_never_equal_are_never_behind_but_their_sites_are_compared() {
    let mut site = Site::start(one_vip(1, 2), None, PRIVATE, |world| {
        world.adjust = by_number;
        (0..2).for_each(|at| world.load_nginx(at, survey(&[WWW]), 10 + at as u64));
    });
    site.run(13 * SECOND);
    reload(&mut site, 0, &[WWW], NEW);
    assert_eq!(problems(&site, 0), [""; 0]);

    reload(&mut site, 0, &[WWW, SHOP], 3);
    assert_eq!(problems(&site, 0), ["sites_lacking n1"]);
}

/// L4
#[test]
fn after_a_rollback_only_the_host_that_has_loaded_its_files_earlier_is_behind() {
    let mut site = cluster(one_vip(1, 2), by_number);
    for (at, digest) in [(0, NEW), (1, NEW), (1, OLD)] {
        reload(&mut site, at, &[WWW, SHOP], digest);
    }
    assert_eq!(problems(&site, 1), ["node_behind n0"]);
}

/// L4
#[test]
fn edit_that_nginx_has_not_loaded_changes_neither_digest_nor_sites() {
    // Both values are 1 at the start. A crash changes the workers, and a refused reload changes the reads.
    for (workers, reads, is_loaded) in
        [(1, Some(1), false), (2, Some(1), false), (1, Some(2), false), (2, Some(2), true), (2, None, true)]
    {
        let mut site = cluster(one_vip(1, 2), by_number);
        let found = Listing::Found { survey: survey(&[WWW]).into(), digest: NEW, workers, reads, at: 99 };
        site.world.kill(1);
        site.world.set_listing(1, found);
        site.world.start(1);
        site.run(15 * SECOND);
        assert_eq!(problems(&site, 0).is_empty(), !is_loaded, "{workers} {reads:?}");
    }
}

/// The shared files of a host.
#[derive(Clone, Copy, Debug)]
enum Files {
    /// This version and no edits. The digest of its disk is that number.
    Clean(u64),
    /// This version, and edits that give its disk this digest.
    Edited(u64, u64),
    /// It is testing this version, and still has the number before.
    Testing(u64),
    /// No version at all.
    Unversioned,
}

/// Gives these files to a host that trusts those hosts.
fn share_with(site: &mut Site, at: usize, trusted: &[usize], files: Files) {
    share_for(site, at, trusted, files, false);
}

fn share_for(site: &mut Site, at: usize, trusted: &[usize], files: Files, has_other_service: bool) {
    let trusted = trusted.iter().filter(|other| **other != at).map(|other| site.world.id(*other)).collect();
    let clean = Sharing { trusted, has_other_service, ..Sharing::default() };
    let (number, sharing) = match files {
        Files::Clean(number) => (Some(number), Sharing { disk: number, ..clean }),
        Files::Edited(number, disk) => (Some(number), Sharing { disk, has_edits: true, ..clean }),
        Files::Testing(number) => (Some(number - 1), Sharing { disk: number, is_testing: true, ..clean }),
        Files::Unversioned => (None, clean),
    };
    site.world.feed(at, Input::Files(number.map(|number| (ORIGIN, number)).into_iter().collect()));
    site.world.feed(at, Input::Sharing(Some(sharing)));
}

/// Gives the hosts these files, and makes all of them trust each other.
fn share(site: &mut Site, files: &[Files]) {
    let all = Vec::from_iter(0..files.len());
    for (at, files) in files.iter().enumerate() {
        share_with(site, at, &all, *files);
    }
    site.run(SECOND);
}

/// The order of the hosts, on which all of them must agree.
fn order(site: &Site, hosts: usize) -> Vec<String> {
    let at = |at| Vec::from_iter(site.status(at).ranking.iter().map(|rank| rank.node.to_string()));
    (1..hosts).for_each(|other| assert_eq!(at(other), at(0)));
    at(0)
}

/// Why `explain` puts a host at this place.
fn why_at(site: &Site, place: usize) -> String {
    site.status(0).ranking[place].behind_because.clone().unwrap()
}

/// L5: the priorities ask for the opposite order.
#[test]
fn backups_rank_by_the_owners_files_then_by_the_newest_version() {
    for (last, why) in [
        (Files::Clean(1), "it lacks the newest version of the shared files"),
        (Files::Unversioned, "it lacks the newest version of the shared files"),
        (Files::Edited(2, EDITED + 1), "it has edits in its shared files"),
        (Files::Testing(3), "it is testing a push of shared files"),
    ] {
        let mut site = cluster(one_vip(1, 4), by_number);
        share(&mut site, &[Files::Edited(2, EDITED), last, Files::Clean(2), Files::Edited(1, EDITED)]);

        assert_eq!(order(&site, 4), ["n0", "n3", "n2", "n1"], "{last:?}");
        assert_eq!([why_at(&site, 2), why_at(&site, 3)], ["it has other shared files than the owner", why]);
        site.world.power_off(0);
        site.run(15 * SECOND);
        assert_eq!(site.owners(), [0, 3]);
    }
}

/// L5
#[test]
fn owner_keeps_the_vip_whatever_its_shared_files_are() {
    for files in [Files::Edited(2, EDITED), Files::Clean(1), Files::Testing(3)] {
        let mut site = cluster(one_vip(1, 3), by_number);
        share(&mut site, &[files, Files::Clean(2), Files::Clean(2)]);
        site.stays_served_by(0, 20 * SECOND);
    }
}

/// L4, L5: its reload is the latest one, and has replaced the configuration of the others.
#[test]
fn preferred_host_that_boots_with_a_refused_edit_stays_a_backup_and_nobody_is_behind_it() {
    let mut site = cluster(one_vip(1, 3), by_number);
    share(&mut site, &[Files::Edited(1, EDITED), Files::Clean(1), Files::Clean(1)]);
    site.world.power_off(0);
    site.until_served_by(1, SECOND);

    site.world.load_nginx(0, survey(&[WWW, SHOP]), NEW);
    site.world.start(0);
    site.stays_served_by(1, 20 * SECOND);
    assert_eq!(problems(&site, 2), [""; 0]);
    assert!((0..3).all(|node| sites_of(&site, 2, node).behind.is_empty()));
    assert_eq!(order(&site, 3), ["n1", "n2", "n0"]);

    share_with(&mut site, 0, &[1, 2], Files::Clean(1));
    site.until_served_by(0, 2 * SECOND);
}

/// L5: the owner is testing the same files.
#[test]
fn host_that_is_testing_a_push_is_passed_over() {
    let mut site = cluster(one_vip(1, 3), by_number);
    share(&mut site, &[Files::Testing(2), Files::Testing(2), Files::Clean(1)]);
    site.world.power_off(0);
    site.run(15 * SECOND);
    assert_eq!(site.owners(), [0, 2]);
    let reason = site.status(2).reason;
    assert!(reason.ends_with("priority 130; n1 is testing a push of shared files"), "{reason}");
}

/// L5
#[test]
fn host_with_the_newest_version_gets_the_vip_after_all_hosts_have_booted() {
    let mut site = cluster(one_vip(1, 2), by_number);
    share(&mut site, &[Files::Clean(1), Files::Clean(2)]);
    (0..2).for_each(|at| site.world.power_off(at));
    site.run(5 * SECOND);

    (0..2).for_each(|at| site.world.start(at));
    site.run(20 * SECOND);
    assert_eq!(site.owners(), [0, 1]);
}

fn without_nginx(at: usize, config: &mut Config) {
    by_number(at, config);
    config.vips.iter_mut().for_each(|vip| vip.ports.has_nginx = false);
}

/// L5: with HAProxy, with nginx in a container, and with a second VIP beside an nginx that is stopped.
#[test]
fn preferred_host_catches_up_before_it_gets_the_vip_of_any_service() {
    type Adjust = fn(usize, &mut Config);
    let cases: [(Adjust, Listing); 3] = [
        (without_nginx, Listing::Impossible),
        (by_number, Listing::Impossible),
        (without_nginx, Listing::Pending),
    ];
    for (adjust, listing) in cases {
        let mut site = cluster(one_vip(1, 3), adjust);
        for at in 0..3 {
            site.world.set_listing(at, listing.clone());
            share_for(&mut site, at, &[0, 1, 2], Files::Clean(1), true);
        }
        site.run(2 * SECOND);
        site.world.power_off(0);
        (1..3).for_each(|at| share_for(&mut site, at, &[0, 1, 2], Files::Clean(2), true));
        site.run(SECOND);

        site.world.start(0);
        site.stays_served_by(1, 20 * SECOND);
        assert_eq!(why_at(&site, 2), "it lacks the newest version of the shared files");

        share_for(&mut site, 0, &[1, 2], Files::Clean(2), true);
        site.until_served_by(0, 2 * SECOND);
    }
}

/// L5: a database has nothing to do with nginx's files.
#[test]
fn files_of_nginx_do_not_count_for_a_vip_without_its_check() {
    let mut site = cluster(one_vip(1, 3), without_nginx);
    share(&mut site, &[Files::Clean(2), Files::Clean(1), Files::Clean(2)]);
    assert_eq!(order(&site, 3), ["n0", "n1", "n2"]);
}

/// L4, L6: a renewed certificate changes no digest.
#[test]
fn host_that_has_missed_a_push_is_behind_but_the_engine_reports_no_problem() {
    let mut site = cluster(one_vip(1, 3), by_number);
    share(&mut site, &[Files::Clean(1); 3]);
    site.world.power_off(0);
    (1..3).for_each(|at| share_with(&mut site, at, &[0, 1, 2], Files::Clean(2)));
    site.run(SECOND);

    site.world.start(0);
    site.stays_served_by(1, 20 * SECOND);
    assert_eq!(sites_of(&site, 2, 0).behind, ["n1", "n2"]);
    assert_eq!(problems(&site, 2), [""; 0]);

    share_with(&mut site, 0, &[1, 2], Files::Clean(2));
    site.until_served_by(0, 2 * SECOND);
}

/// L5
#[test]
fn only_a_push_excuses_the_lack_of_a_site_among_hosts_that_share() {
    let mut site = cluster(one_vip(1, 2), by_number);
    share(&mut site, &[Files::Clean(1), Files::Edited(1, EDITED)]);
    reload(&mut site, 1, &[WWW], NEW);
    assert!(site.move_to(1, false).unwrap_err().contains("shop:443"));

    share(&mut site, &[Files::Clean(1), Files::Clean(2)]);
    site.move_to(1, false).unwrap();
}

/// L4, L6
#[test]
fn with_trust_in_one_direction_only_the_reloads_count() {
    let mut site = cluster(one_vip(1, 3), by_number);
    share(&mut site, &[Files::Clean(2); 3]);
    share_with(&mut site, 1, &[], Files::Edited(1, EDITED));
    site.run(SECOND);
    assert_eq!(order(&site, 3), ["n0", "n1", "n2"]);
    assert_eq!(problems(&site, 2), [""; 0]);

    reload(&mut site, 0, &[WWW, SHOP], NEW);
    assert_eq!(order(&site, 3), ["n0", "n2", "n1"]);
    assert_eq!(problems(&site, 2), ["node_behind n1"]);

    site.command(0, &NodeCommand::ClearFailures).unwrap();
    site.run(SECOND);
    assert_eq!(problems(&site, 2), [""; 0]);
}

/// L4, L5: at that level, numbers and then reloads count, whatever the trust and the disks are.
#[test]
fn member_of_level_6_keeps_its_order_in_force() {
    let mut site = cluster(one_vip(1, 4), by_number);
    let set_level = |site: &mut Site, level| {
        (0..3).for_each(|at| site.world.feed(at, Input::Level(site.world.id(3), level)));
    };
    set_level(&mut site, Level::OLDEST);
    share(&mut site, &[Files::Clean(2), Files::Edited(2, EDITED), Files::Clean(2)]);
    assert_eq!(order(&site, 3), ["n0", "n1", "n2", "n3"]);

    share(&mut site, &[Files::Clean(2), Files::Clean(1), Files::Clean(2)]);
    assert_eq!(order(&site, 3), ["n0", "n2", "n3", "n1"]);
    assert_eq!(problems(&site, 2), ["node_behind n1"]);

    share(&mut site, &[Files::Clean(2), Files::Edited(2, EDITED), Files::Clean(2)]);
    for at in [0, 1, 3] {
        reload(&mut site, at, &[WWW, SHOP], NEW);
    }
    assert_eq!(order(&site, 3), ["n0", "n1", "n3", "n2"]);

    set_level(&mut site, Level::FILES);
    assert_eq!(order(&site, 3), ["n0", "n2", "n3", "n1"]);
}

/// L6
#[test]
fn clear_failures_and_standby_end_the_comparison() {
    for (at, command) in [(0, NodeCommand::ClearFailures), (1, STANDBY)] {
        let mut site = cluster(one_vip(1, 3), by_number);
        for at in [0, 2] {
            reload(&mut site, at, &[WWW, SHOP], NEW + at as u64);
        }
        site.command(2, &NodeCommand::ClearFailures).unwrap();
        site.run(SECOND);
        assert_eq!(sites_of(&site, 2, 1).behind, ["n0"]);

        site.command(at, &command).unwrap();
        site.run(SECOND);
        assert_eq!(problems(&site, 2), [""; 0]);
    }
}

/// L2, L3
#[test]
fn backup_that_lacks_a_site_is_named_passed_over_and_needs_force() {
    for (shop, state) in [
        (None, SiteState::Missing),
        (Some(OTHER_NAME), SiteState::WrongCertificate),
        (Some(Tls::Refused), SiteState::Refused),
        (Some(EXPIRED), SiteState::Expired),
    ] {
        let mut site = cluster(one_vip(1, 3), by_number);
        let sites = Vec::from_iter([WWW].into_iter().chain(shop.map(|tls| ("shop", tls))));
        reload(&mut site, 1, &sites, OLD);

        assert_eq!(sites_of(&site, 2, 1).first_lack.as_deref(), Some("shop:443"));
        let overview = site.world.engine(2).sites();
        let first = &overview.table().sites[0];
        assert_eq!((&*first.site, first.hosts["n1"].state), ("shop:443", state));
        assert!(site.move_to(1, false).unwrap_err().contains("its nginx does not serve shop:443"));

        site.world.power_off(0);
        site.until_served_by(2, SECOND);
        assert!(site.command(2, &STANDBY).unwrap_err().contains("shop:443"));
        site.move_to(1, true).unwrap();
        site.run(20 * SECOND);
        assert_eq!(site.owners(), [0, 2, 1]);
    }
}

/// L3
#[test]
fn refusal_for_a_lacking_site_names_force_and_host_sites() {
    let mut site = cluster(one_vip(1, 2), by_number);
    reload(&mut site, 1, &[WWW], OLD);
    for refusal in [site.move_to(1, false).unwrap_err(), site.command(0, &STANDBY).unwrap_err()] {
        assert!(["shop:443", "--force", "`host_sites`"].iter().all(|it| refusal.contains(it)), "{refusal}");
    }
}

#[test]
fn name_that_no_certificate_covers_and_site_of_a_backup_are_no_lacks() {
    let mut site = cluster(one_vip(1, 2), by_number);
    reload(&mut site, 0, &[("www", OTHER_NAME)], OLD);
    reload(&mut site, 1, &[("www", OTHER_NAME), SHOP], OLD);
    site.stays_served_by(0, 10 * SECOND);
    assert_eq!(problems(&site, 0), [""; 0]);
}

/// L1, L2
#[test]
fn vip_returns_with_nginx_from_a_host_that_lacks_a_site() {
    for sites in [&[WWW][..], &[WWW, ("shop", EXPIRED)]] {
        let mut site = cluster(Plan { preempt: false, ..one_vip(1, 2) }, equal);
        reload(&mut site, 1, sites, OLD);
        restart(&mut site, 0, &[WWW, SHOP], OLD);
        site.run(20 * SECOND);
        assert_eq!(site.owners(), [0, 1, 0]);
    }
}

/// L1
#[test]
fn owner_needs_a_site_that_it_has_lacked_until_no_earlier_owner_has_it_also_after_a_restart() {
    let mut site = cluster(one_vip(1, 3), by_number);
    for at in [1, 2] {
        reload(&mut site, at, &[WWW], OLD);
    }
    site.world.power_off(0);
    site.until_served_by(1, SECOND);
    site.world.request_restart(1);
    site.world.run_until(site.world.now + 50 * MS);
    site.world.start(1);
    site.run(5 * SECOND);
    assert!(problems(&site, 2).contains(&"owner_lacks_sites n1".into()), "{:?}", problems(&site, 2));

    site.world.load_nginx(0, survey(&[WWW]), OLD);
    site.world.start(0);
    site.until_served_by(0, 10 * SECOND);
    site.run(SECOND);
    assert_eq!(problems(&site, 2), [""; 0]);
}

/// L1
#[test]
fn host_that_was_off_during_a_removal_by_restarts_does_not_bring_the_site_back() {
    let mut site = cluster(one_vip(1, 3), by_number);
    site.world.power_off(2);
    for at in [1, 0] {
        restart(&mut site, at, &[WWW], NEW);
        site.run(6 * SECOND);
    }
    site.until_served_by(0, 5 * SECOND);

    site.world.start(2);
    site.stays_served_by(0, 20 * SECOND);
    assert_eq!(problems(&site, 0), ["node_behind n2"]);
}

/// L1
#[test]
fn site_of_a_failed_owner_is_still_needed_after_a_second_takeover() {
    let mut site = cluster(Plan { preempt: false, ..one_vip(1, 3) }, by_number);
    for at in [1, 2] {
        reload(&mut site, at, &[WWW], OLD);
    }
    site.world.set_health(0, false);
    site.until_served_by(1, SECOND);
    site.run(2 * SECOND);
    restart(&mut site, 1, &[WWW], OLD);
    site.run(5 * SECOND);

    site.world.set_health(0, true);
    site.run(20 * SECOND);
    assert_eq!(site.owners(), [0, 1, 2, 0]);
}

/// L2: nginx only listens on the VIP, and finds the certificate by a variable. So only the owner can see it.
#[test]
fn unknown_certificate_counts_as_the_owners() {
    let mut site = cluster(one_vip(1, 2), by_number);
    reload(&mut site, 1, &[WWW, ("shop", Tls::None)], OLD);
    reload(&mut site, 0, &[WWW, ("shop", EXPIRED)], OLD);
    site.stays_served_by(0, 20 * SECOND);
}

/// L4
#[test]
fn one_failure_to_read_nginx_does_not_erase_the_earlier_digests() {
    let mut site = cluster(one_vip(1, 2), by_number);
    reload(&mut site, 0, &[WWW, SHOP], NEW);
    site.world.set_listing(0, Listing::Impossible);
    site.run(2 * SECOND);
    reload(&mut site, 0, &[WWW, SHOP], NEW);
    assert_eq!(problems(&site, 0), ["node_behind n1"]);
}

/// L1
#[test]
fn site_that_only_a_host_in_standby_has_is_not_needed_until_it_returns() {
    let mut site = cluster(one_vip(1, 2), equal);
    reload(&mut site, 1, &[WWW], NEW);
    site.command(0, &STANDBY).unwrap();
    site.run(2 * SECOND);
    assert_eq!((site.owners(), sites_of(&site, 0, 1).lacking), (&[0, 1][..], 0));

    site.command(0, &UNSTANDBY).unwrap();
    site.until_served_by(0, 7 * SECOND);
}

/// L2
#[test]
fn vip_leaves_an_expired_certificate_unless_all_hosts_have_it() {
    let mut site = cluster(one_vip(1, 2), by_number);
    reload(&mut site, 0, &[WWW, ("shop", EXPIRED)], OLD);
    reload(&mut site, 1, &[WWW, ("shop", EXPIRED)], OLD);
    site.stays_served_by(0, 20 * SECOND);

    // The backup's clock is late.
    site.world.load_nginx(1, Survey { expired_until: None, ..survey(&[WWW, ("shop", EXPIRED)]) }, OLD);
    site.stays_served_by(0, 20 * SECOND);

    reload(&mut site, 1, &[WWW, SHOP], OLD);
    site.until_served_by(1, 6 * SECOND);
}

#[test]
fn sites_do_not_count_beside_a_container() {
    let mut site = cluster(one_vip(1, 3), by_number);
    site.world.set_listing(2, Listing::Impossible);
    reload(&mut site, 0, &[WWW, SHOP, ("new", VALID)], NEW);
    assert_eq!(sites_of(&site, 0, 1), MemberSites { first_expiry: Some(9000), ..MemberSites::default() });
}

#[test]
fn sites_on_other_addresses_and_unwritten_ports_do_not_count() {
    for (socket, is_written, counts) in [
        ("10.0.0.100:8443", false, true),
        ("0.0.0.0:8443", false, true),
        ("0.0.0.0:8443", true, false),
        ("10.0.0.101:8443", false, false),
        ("[::]:8443", false, false),
    ] {
        let written = |at, config: &mut Config| {
            by_number(at, config);
            config.vips[0].ports.candidates = [80].into();
            config.vips[0].ports.are_written = true;
        };
        let mut site = cluster(one_vip(1, 2), if is_written { written } else { by_number });
        let mut more = survey(&[WWW, SHOP]);
        more.sites.insert(socket.parse().unwrap(), [(String::new(), Tls::None)].into());
        site.world.load_nginx(0, more, OLD);
        site.run(2 * SECOND);
        assert_eq!(sites_of(&site, 0, 1).first_lack.as_deref(), counts.then_some("*:8443"), "{socket}");
    }
}

/// A site is added, removed or renamed on one host after the other. No problem lasts for long enough to be shown.
#[test]
fn rolling_changes_in_any_order_only_move_the_vip_from_a_host_that_stops() {
    let changes: [&[(&str, Tls)]; 3] = [&[WWW, SHOP, ("new", VALID)], &[WWW], &[WWW, ("store", VALID)]];
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        for (sites, way) in
            changes.into_iter().flat_map(|sites| ["reload", "restart", "standby"].map(|way| (sites, way)))
        {
            let mut site = cluster(one_vip(1, 3), by_number);
            for at in order {
                match way {
                    "reload" => reload(&mut site, at, sites, NEW),
                    "restart" => restart(&mut site, at, sites, NEW),
                    _ => {
                        site.command(at, &STANDBY).unwrap_or_else(|why| panic!("{order:?} {sites:?}: {why}"));
                        site.run(SECOND);
                        restart(&mut site, at, sites, NEW);
                        site.command(at, &UNSTANDBY).unwrap();
                    }
                }
                site.run(6 * SECOND);
                let urgent = problems(&site, 0).into_iter().filter(|it| it.starts_with("owner_lacks_sites"));
                assert_eq!(urgent.count(), 0, "{order:?} {way} {sites:?}");
            }

            site.run(5 * SECOND);
            // The VIP stays with a site that is being removed, so the restart of each host can move it.
            let moves = match way {
                "reload" => 0..=0,
                _ if sites.contains(&SHOP) => 2..=2,
                _ => 2..=3,
            };
            assert!(moves.contains(&(site.owners().len() - 1)), "{order:?} {way} {sites:?}");
            assert_eq!(site.answered_by(), Some(0));
            assert_eq!(problems(&site, 0), [""; 0]);
        }
    }
}
