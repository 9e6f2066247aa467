//! Virtual routers of haclusterd together with keepalived or FRR on one network: each takes over from the other.

mod adverts;
mod bench;
pub mod cpu;
mod elections;
mod gateway;
mod group;
mod pair;
mod places;
mod two_masters;
mod way;

use crate::{in_parallel, in_virtual_time, timed, timing};
use pair::{HACLUSTERD, OTHER, Pair, StartProgram, frr, keepalived};
use rustix::process::Signal;
use std::thread::sleep;
use std::time::Duration;
use way::{AdvertFormat, SECOND, V2, V3, V3_IPV6};

const ARP_IGNORE: &str = "/proc/sys/net/ipv4/conf/eth0/arp_ignore";

const FORMATS: [AdvertFormat; 9] = [
    V2,
    V3,
    AdvertFormat { name: "v2 PASS", password: Some("secret"), ..V2 },
    AdvertFormat { name: "v2 AH", password: Some("secret"), ah: true, ..V2 },
    AdvertFormat { name: "v2 IPv6", vip: "fd00::100/64", extra_delay: SECOND, ..V2 },
    AdvertFormat { extra_delay: SECOND, ..V3_IPV6 },
    AdvertFormat { name: "v3 unicast", unicast: true, ..V3 },
    VIRTUAL_MAC,
    AdvertFormat {
        name: "v3 IPv6 virtual MAC",
        extra_delay: SECOND,
        virtual_mac: Some("00:00:5e:00:02:33"),
        ..V3_IPV6
    },
];
const VIRTUAL_MAC: AdvertFormat =
    AdvertFormat { name: "v3 virtual MAC", virtual_mac: Some("00:00:5e:00:01:33"), ..V3 };
/// FRR supports neither passwords nor unicast.
const FRR_FORMATS: [AdvertFormat; 4] = [V2, V3, V3_IPV6, VIRTUAL_MAC];

fn stdout(output: &std::process::Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn for_each_format(formats: &[AdvertFormat], case: impl Fn(AdvertFormat)) {
    let selected = std::env::var("VRRP_FORMAT").ok();
    let wanted = |format: &&AdvertFormat| selected.as_ref().is_none_or(|selected| format.name == selected);
    formats.iter().filter(wanted).for_each(|format| case(*format));
}

/// Makes the cases for some formats of each program.
macro_rules! takeovers {
    ($of_keepalived:expr, $of_frr:expr) => {
        #[test]
        fn keepalived_takes_over_and_haclusterd_takes_back() {
            in_parallel(|| for_each_format($of_keepalived, |it| test_other_takes_over(keepalived, it)));
        }

        #[test]
        fn haclusterd_takes_over_and_keepalived_takes_back() {
            in_parallel(|| for_each_format($of_keepalived, |it| test_haclusterd_takes_over(keepalived, it)));
        }

        #[test]
        fn frr_takes_over_and_haclusterd_takes_back() {
            in_parallel(|| for_each_format($of_frr, |it| test_other_takes_over(frr, it)));
        }

        #[test]
        fn haclusterd_takes_over_and_frr_takes_back() {
            in_parallel(|| for_each_format($of_frr, |it| test_haclusterd_takes_over(frr, it)));
        }
    };
}

takeovers!(&FORMATS[..2], &FRR_FORMATS[..1]);

/// In parts, which run at the same time.
mod more_formats {
    use super::*;

    mod first_part {
        use super::*;
        takeovers!(&FORMATS[2..5], &FRR_FORMATS[1..3]);
    }

    mod second_part {
        use super::*;
        takeovers!(&FORMATS[5..], &FRR_FORMATS[3..]);
    }
}

#[test]
fn backup_restores_its_tables_after_a_flush() {
    in_parallel(|| {
        let pair = Pair::form(keepalived, V3, 100, 150);
        pair.until_on(OTHER);

        pair.net.nft(HACLUSTERD, "flush ruleset");
        pair.until_logged("it was rebuilt");
    });
}

#[test]
fn takeovers_with_keepalived_take_the_times_of_the_standard() {
    in_virtual_time(|| {
        for format in [V2, V3] {
            test_other_takes_over(keepalived, format);
            test_haclusterd_takes_over(keepalived, format);
        }
    });
}

#[test]
fn master_stays_while_its_ruleset_is_locked_for_a_second() {
    in_virtual_time(|| {
        let mut pair = Pair::form(keepalived, V2, 150, 100);
        pair.until_on(HACLUSTERD);

        let seen = pair.observe("locked for 1 s, at different times between two adverts", SECOND, |pair| {
            for _ in 0..4 {
                pair.haclusterd.lock_ruleset(SECOND);
                sleep(SECOND / 5);
            }
        });
        assert_eq!((seen.failed(), &seen.holding.order[..]), (0, &[HACLUSTERD][..]), "{seen:?}");
    });
}

fn test_other_takes_over(start: StartProgram, format: AdvertFormat) {
    let mut pair = Pair::form(start, format, 150, 100);
    pair.until_on(HACLUSTERD);
    let stop = |pair: &mut Pair| {
        pair.haclusterd.signal(Signal::TERM);
        pair.haclusterd.reap();
        pair.until_on(OTHER);
    };
    let seen = pair.observe("haclusterd stops", SECOND, stop);
    assert_eq!(seen.never_two().holding.holders, [OTHER], "{}: {seen:?}", format.name);
    assert!(
        timing::is_timely(seen.gap(), format.interval() + Duration::from_millis(400) + format.extra_delay),
        "only Skew_Time may pass: {seen:?}"
    );
    pair.haclusterd.start();
    pair.until_on(HACLUSTERD);
    let cut = |pair: &mut Pair| {
        pair.haclusterd.kill();
        pair.until_on(OTHER);
    };
    let seen = pair.observe("haclusterd is killed", SECOND, cut);
    assert_eq!(seen.holding.holders, [OTHER], "{}: {seen:?}", format.name);
    assert!(
        timing::is_timely(seen.gap(), format.takeover_time(100) + format.extra_delay),
        "{}: {seen:?}",
        format.name
    );
}

fn test_haclusterd_takes_over(start: StartProgram, format: AdvertFormat) {
    let mut pair = Pair::form(start, format, 100, 150);
    pair.until_on(OTHER);
    let stop = |pair: &mut Pair| {
        pair.other.stop();
        pair.until_on(HACLUSTERD);
    };
    let seen = pair.observe("other program stops", SECOND, stop);
    assert_eq!(seen.holding.holders, [HACLUSTERD], "{}: {seen:?}", format.name);
    assert!(
        timing::is_timely(seen.holding.overlap, format.extra_delay + Duration::from_nanos(1)),
        "{}: {seen:?}",
        format.name
    );
    pair.other.start_again();
    pair.until_on(OTHER);
    let status = pair.haclusterd.ask("status").unwrap();
    assert_eq!(status["vips"][0]["state"], "active", "{status}");
    let seen = pair.observe("other host is cut off", SECOND, |pair| {
        pair.net.cut(OTHER);
        timing::until("haclusterd takes over", || pair.net.has_address(HACLUSTERD, format.address()));
    });
    assert!(seen.holding.holders.contains(&HACLUSTERD), "{}: {seen:?}", format.name);
    assert!(
        timing::is_timely(seen.gap(), format.takeover_time(100) + format.extra_delay),
        "{}: {seen:?}",
        format.name
    );
}

#[test]
fn restart_keeps_the_master_without_a_failed_request() {
    timed(|| {
        for (case, format, end) in [
            ("restart", V2, Signal::USR2),
            ("killed, started again", V2, Signal::KILL),
            ("restart", VIRTUAL_MAC, Signal::USR2),
        ] {
            let mut pair = Pair::form(keepalived, format, 150, 100);
            pair.until_on(HACLUSTERD);
            let seen = pair.observe(case, SECOND * 5, |pair| {
                pair.haclusterd.signal(end);
                pair.haclusterd.reap();
                pair.haclusterd.start();
            });
            assert_eq!((seen.holding.order.as_slice(), seen.failed()), (&[HACLUSTERD][..], 0), "{seen:?}");
        }
    });
}

#[test]
fn restart_may_take_three_intervals_also_if_an_advert_is_nearly_due() {
    in_virtual_time(|| {
        let mut pair = Pair::form(keepalived, V2, 150, 100);
        pair.until_on(HACLUSTERD);
        let seen = pair.observe("slow restarts", SECOND, |pair| {
            // Each start begins an interval.
            for tenths in [1, 4, 9] {
                sleep(V2.interval() + V2.interval() * tenths / 10);
                pair.haclusterd.signal(Signal::USR2);
                sleep(V2.interval() * 27 / 10);
                pair.haclusterd.reap();
                pair.haclusterd.start();
            }
        });
        assert_eq!((seen.holding.order.as_slice(), seen.failed()), (&[HACLUSTERD][..], 0), "{seen:?}");
        assert!(seen.gap() < SECOND / 10 && seen.holding.unowned.is_zero(), "{seen:?}");
    });
}

/// The other router is stopped, because it would ignore adverts with other addresses.
#[test]
fn reload_that_changes_addresses_or_checks_keeps_the_master() {
    timed(|| {
        let mut pair = Pair::form(keepalived, V3, 150, 100);
        pair.until_on(HACLUSTERD);
        pair.other.stop();
        let config = pair.haclusterd.config();
        let addresses = format!("addresses = ['{}']\n", V3.vip);
        let with = |text: &str| config.replace(&addresses, text);
        let more = format!("addresses = ['{}', '10.0.0.101/24']\nexcluded = ['fd00::100/64']\n", V3.vip);
        let label = format!("addresses = ['{} label eth0:web']\n", V3.vip);
        let check = "\n[[check]]\nname = 'new'\nkind = 'script'\ncommand = ['/bin/true']\ninterval = '1s'\n";
        let (all, one) = (["10.0.0.100", "10.0.0.101", "fd00::100"].as_slice(), ["10.0.0.100"].as_slice());
        for (case, config, installed, place) in [
            ("addresses are added", with(&more), all, "eth0"),
            ("addresses are removed", config.clone(), one, "eth0"),
            ("a check is added", config.clone() + check, one, "eth0"),
            ("a label is added", with(&label), one, "eth0:web"),
            ("a label is removed", config.clone(), one, "eth0"),
            ("a virtual MAC is added", with(&format!("{addresses}virtual_mac = true\n")), one, "vrrp.51"),
            ("a virtual MAC gets addresses", with(&format!("{more}virtual_mac = true\n")), all, "vrrp.51"),
            ("a virtual MAC is removed", config.clone(), one, "eth0"),
        ] {
            let seen = pair.observe(case, SECOND, |pair| pair.reload(&config));
            assert_eq!((seen.holding.holders.as_slice(), seen.failed()), (&[HACLUSTERD][..], 0), "{seen:?}");
            assert!(timing::is_timely(seen.holding.unowned, SECOND / 10), "{seen:?}");
            let shown = String::from_utf8(pair.net.ip(HACLUSTERD, "-o address show").stdout).unwrap();
            let has = |address: &&str| shown.contains(&format!(" {address}/"));
            assert_eq!(all.iter().copied().filter(has).collect::<Vec<_>>(), installed, "{case}: {shown}");
            assert!(shown.contains(&format!(" {place}\\")), "{case}: {shown}");
        }

        let log = pair.haclusterd.log();
        for line in log.lines().filter(|line| line.contains("another program")) {
            // These warnings count milliseconds.
            assert!(timing::is_patient() && line.contains("ruleset locked"), "{log}");
        }
    });
}

/// The interface with the virtual MAC exists while haclusterd is the master, also after a crash. When it is removed,
/// its parent interface gets its old settings back.
#[test]
fn interface_with_the_virtual_mac_exists_only_while_needed() {
    in_parallel(|| {
        let mut pair = Pair::form(keepalived, VIRTUAL_MAC, 150, 100);
        let net = pair.net;
        let interface_exists =
            || String::from_utf8_lossy(&net.ip(HACLUSTERD, "-o link").stdout).contains("vrrp.51");
        let arp_ignore_is_set =
            || net.command(HACLUSTERD, "cat").arg(ARP_IGNORE).output().unwrap().stdout == b"1\n";
        pair.until_on(HACLUSTERD);
        assert!(interface_exists() && arp_ignore_is_set());
        pair.haclusterd.signal(Signal::USR2);
        pair.haclusterd.reap();
        assert!(interface_exists());
        pair.haclusterd.start();
        pair.until_on(HACLUSTERD);
        pair.haclusterd.kill();
        pair.until_on(OTHER);
        assert!(interface_exists(), "no daemon has removed the interface yet");
        let config = pair.haclusterd.config().replace("priority = 150", "priority = 90");
        pair.haclusterd.set_config(&config);
        pair.haclusterd.start();
        pair.until_logged("removed the interface vrrp.51, which an earlier daemon process had left");
        assert!(!interface_exists() && !arp_ignore_is_set());
        pair.reload(&config.replace("priority = 90", "priority = 150"));
        pair.until_on(HACLUSTERD);
        pair.haclusterd.signal(Signal::TERM);
        pair.haclusterd.reap();
        assert!(!interface_exists() && !arp_ignore_is_set(), "a stop must remove the interface");
        pair.haclusterd.start();
        pair.until_on(HACLUSTERD);
        net.ip(HACLUSTERD, "link delete vrrp.51");
        pair.until_on(HACLUSTERD);
        assert!(interface_exists(), "the interface must be created again");
    });
}

#[test]
fn without_preemption_a_higher_priority_does_not_take_over() {
    in_parallel(|| {
        let pair = Pair::form(keepalived, V3, 100, 150);
        pair.until_on(OTHER);
        let better = "priority = 200\npreempt = false\naddr";
        pair.reload(&pair.haclusterd.config().replace("priority = 100\naddr", better));
        sleep(V3.takeover_time(200) + SECOND);
        pair.until_on(OTHER);
    });
}

#[test]
fn wrong_password_and_different_addresses_are_reported() {
    in_parallel(|| {
        let pair = Pair::form(keepalived, AdvertFormat { password: Some("other"), ..V2 }, 100, 150);
        pair.until_on(OTHER);
        // haclusterd soon becomes a master too. keepalived would reject its adverts, but postpone its own ones each time,
        // and might stay silent forever.
        pair.net.nft(OTHER, two_masters::FIREWALL);
        let wrong =
            pair.haclusterd.config().replace("'other'", "'wrong'").replace("10.0.0.100", "10.0.0.101");
        pair.reload(&wrong);
        pair.until_logged("the advert from 10.0.0.12 for VRID 51 has a different password");
        let counted = pair.haclusterd.ask("status").unwrap()["counters"]["vrrp_bad_password"].as_u64();
        assert!(counted > Some(0));
        pair.reload(&wrong.replace("'wrong'", "'other'"));
        let other =
            "the advert from 10.0.0.12 for VRID 51 is for other addresses (10.0.0.100), so it is ignored";
        pair.until_logged(other);
        let status = pair.haclusterd.run(&["status"]);
        assert!(status.status.code() == Some(1) && stdout(&status).contains(other), "{}", stdout(&status));
        let doctor = pair.haclusterd.run(&["doctor", "--vrid", "--seconds", "3"]);
        let text = stdout(&doctor);
        assert_eq!(doctor.status.code(), Some(2), "{text}");
        for part in ["51    IPv4    2        10.0.0.12  150       1s        PASS", other, "VRID 2 is free"] {
            assert!(text.contains(part), "{part} is missing in\n{text}");
        }
    });
}
