//! Which host is the master if haclusterd and keepalived run with different priorities.

use super::group::{Group, Program};
use super::way::{AdvertFormat, SECOND, V3, V3_IPV6};
use crate::lab::Observation;
use crate::{in_parallel, timed, timing};
use std::fs;
use std::thread::sleep;
use std::time::Duration;

const FORMAT: AdvertFormat = V3;
/// Allowance for the kernel and a busy machine.
const MACHINE_DELAY: Duration = Duration::from_millis(400);

fn haclusterd(priority: u8, more: &str) -> Program {
    Program::haclusterd(FORMAT, priority, more)
}

fn keepalived(priority: u8, more: &str) -> Program {
    Program::keepalived(FORMAT, priority, more)
}

/// Asserts that the address has moved once. RFC 9568 6.4.3: if there are two masters, the one with the lower priority
/// stops at the other's first advert, or at the next one if that is lost.
fn assert_moved_once(seen: &Observation, from: usize, to: usize) {
    assert_eq!(seen.holding.order, [from, to], "{seen:?}");
    assert!(timing::is_timely(seen.holding.overlap, FORMAT.interval()), "{seen:?}");
}

#[test]
fn second_best_of_three_takes_over_and_the_best_takes_back() {
    timed(|| {
        // The third one waits 77 ms longer than the second one, so that a busy machine does not change their order.
        const PRIORITIES: [u8; 3] = [250, 200, 1];
        for place in 0..3 {
            let mut programs = PRIORITIES.map(|priority| keepalived(priority, ""));
            programs[place] = haclusterd(PRIORITIES[place], "");
            let mut group = Group::form(FORMAT, &programs);
            let case = |what: &str| format!("three, haclusterd is no. {}: {what}", place + 1);
            let seen = group.observe(&case("power failure"), |group| {
                group.power_off(1);
                group.until_on(2);
            });
            assert_moved_once(&seen, 1, 2);
            assert!(
                timing::is_timely(seen.holding.unowned, FORMAT.takeover_time(PRIORITIES[1]) + SECOND * 2),
                "{seen:?}"
            );
            let seen = group.observe(&case("power is back"), |group| {
                group.power_on(1);
                group.until_on(1);
            });
            assert_moved_once(&seen, 2, 1);
        }
    });
}

/// A backup takes over from a master whose priority has dropped three intervals after the last advert with a higher
/// priority.
#[test]
fn changed_priority_moves_the_address() {
    const FAILED_FILE: &str = "/run/failed";
    const CHECK: &str = "[[check]]\nkind = 'script'\nname = 'file'\ncommand = ['/usr/bin/test', '!', '-e', '/run/failed']\n\
                         interval = '200ms'\ntimeout = '5s'\nweight = -60\n";
    struct Change {
        name: &'static str,
        programs: [Program; 2],
        change: fn(&mut Group),
    }
    let changes = [
        Change {
            name: "haclusterd: raised by a reload",
            programs: [keepalived(150, ""), haclusterd(100, "")],
            change: |group| group.reload(2, "priority = 100\naddr", "priority = 200\naddr"),
        },
        Change {
            name: "haclusterd: lowered by a reload",
            programs: [haclusterd(150, ""), keepalived(100, "")],
            change: |group| group.reload(1, "priority = 150\naddr", "priority = 50\naddr"),
        },
        Change {
            name: "haclusterd: lowered by a check",
            programs: [haclusterd(150, CHECK), keepalived(100, "")],
            change: |_| fs::write(FAILED_FILE, "").unwrap(),
        },
        Change {
            name: "keepalived: raised by a reload",
            programs: [haclusterd(150, ""), keepalived(100, "")],
            change: |group| group.reload(2, "priority 100", "priority 200"),
        },
        Change {
            name: "keepalived: lowered by a reload",
            programs: [keepalived(150, ""), haclusterd(100, "")],
            change: |group| group.reload(1, "priority 150", "priority 50"),
        },
    ];
    timed(|| {
        for Change { name, programs, change } in changes {
            let mut group = Group::form(FORMAT, &programs);
            let seen = group.observe(name, |group| {
                change(group);
                let time = group.until_on(2);
                assert!(
                    timing::is_timely(time, FORMAT.takeover_time(100) + MACHINE_DELAY),
                    "{name}: {time:?}"
                );
            });
            assert_moved_once(&seen, 1, 2);
        }
    });
}

/// The client's host was on the other side, so it still sends to the host with the lower priority.
#[test]
fn clients_find_the_master_as_soon_as_a_partition_has_healed() {
    timed(|| {
        for programs in [
            [haclusterd(150, ""), keepalived(100, "")],
            [keepalived(150, ""), haclusterd(100, "")],
            [haclusterd(150, ""), haclusterd(100, "")],
        ] {
            let mut group = Group::form(FORMAT, &programs);
            let seen = group.observe("partition between the hosts", |group| {
                group.net.cut(1);
                timing::until("each side has a master", || group.net.has_address(2, FORMAT.address()));
                group.net.reconnect();
                group.until_on(1);
                sleep(SECOND * 2);
            });
            assert!(timing::is_timely(seen.gap(), FORMAT.takeover_time(100)), "{seen:?}");
        }
    });
}

/// A host with a higher priority starts while another host is the master.
#[test]
fn returning_host_preempts_as_configured() {
    struct Return {
        name: &'static str,
        program: Program,
        /// Time until it takes over. `None`: only after the other host has stopped.
        after: Option<Duration>,
    }
    let at_once = Some(Duration::ZERO);
    let returns = [
        Return { name: "haclusterd", program: haclusterd(150, ""), after: at_once },
        Return {
            name: "haclusterd, preempt = false",
            program: haclusterd(150, "preempt = false\n"),
            after: None,
        },
        Return {
            name: "haclusterd, preempt_delay",
            program: haclusterd(150, "preempt_delay = '1s'\n"),
            after: Some(SECOND),
        },
        Return { name: "keepalived", program: keepalived(150, ""), after: at_once },
        Return { name: "keepalived, nopreempt", program: keepalived(150, "nopreempt"), after: None },
        Return {
            name: "keepalived, preempt_delay",
            program: keepalived(150, "preempt_delay 1"),
            after: Some(SECOND),
        },
    ];
    timed(|| {
        for Return { name, program, after } in returns {
            let other = match program {
                Program::Haclusterd(_) => keepalived(100, ""),
                Program::Keepalived(_) => haclusterd(100, ""),
            };
            let mut group = Group::new(FORMAT, &[other, program]);
            group.start(1);
            group.until_on(1);
            let seen = group.observe(name, |group| {
                group.start(2);
                if let Some(after) = after {
                    let time = group.until_on(2);
                    assert!(time >= after && timing::is_timely(time, after + SECOND * 3), "{name}: {time:?}");
                } else {
                    sleep(FORMAT.takeover_time(150) + SECOND);
                    group.until_on(1);
                    group.stop(1);
                    group.until_on(2);
                }
            });
            assert_moved_once(&seen, 1, 2);
        }
    });
}

/// Both hosts are masters while only one of them has the key of the other.
#[test]
fn adverts_with_an_unknown_key_are_refused() {
    in_parallel(|| {
        const OLD: &str = "hmac_keys = ['1 0123456789abcdef0123456789abcdef']\n";
        const NEW: &str = "hmac_keys = ['2 fedcba9876543210fedcba9876543210']\n";
        for format in [V3, V3_IPV6] {
            let program = |priority, keys| Program::haclusterd(format, priority, keys);
            let mut group = Group::form(format, &[program(150, OLD), program(100, OLD)]);
            group.reload(2, OLD, NEW);
            timing::until("both are masters", || group.net.has_address(2, format.address()));
            assert!(group.log().contains("has a different password or key"), "{}", group.log());
            group.reload(2, NEW, OLD);
            group.until_on(1);
        }
    });
}
