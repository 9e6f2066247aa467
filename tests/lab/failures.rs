//! The ordinary rows of docs/reference/failures.md, as one table. Each event concerns lb1, the owner, unless it names a backup.

pub mod connections;
mod newcomers;
mod site;

use crate::lab::{Lab, Observation};
use crate::net::Net;
use crate::pause::{Frames, pause};
use crate::timing;
use connections::Fate::{self, Ends, Lives};
use rustix::process::Signal;
use site::Site;
use std::thread::sleep;
use std::time::Duration;

/// How much longer than a lease of 500 ms an address may stay, behind the fence: its lifetime is 9 s, and the kernel rounds.
const MAX_ADDRESS_OVERLAP: Duration = Duration::from_millis(10_200);

struct Event {
    name: &'static str,
    inject: fn(&mut Lab),
    repair: fn(&mut Lab),
    expected: Expected,
    /// `None`: a pair fares like three hosts.
    in_a_pair: Option<Expected>,
    /// The longest time in which new clients get no answer.
    max_gap: Duration,
    /// No daemon removes lb1's address. It stays behind the fence until its lifetime ends.
    leaves_address: bool,
    /// Each host of a pair becomes an owner.
    splits_pair: bool,
    /// Further assertions.
    also: fn(&Lab, &Observation),
}

#[derive(Clone, Copy)]
struct Expected {
    /// lb2 takes over, and runs its hook for that. No other host ever runs one.
    moves: bool,
    /// The states for which lb1 runs its hook.
    hooks: &'static [&'static str],
    /// The first word of `status` on the owner.
    verdict: &'static str,
    /// Of an idle connection, a busy one and a download.
    fates: [Fate; 3],
}

const NO_EFFECT: Expected = Expected { moves: false, hooks: &[], verdict: "OK", fates: [Lives; 3] };

const fn failover(hooks: &'static [&'static str]) -> Expected {
    Expected { moves: true, hooks, verdict: "DEGRADED", fates: [Ends; 3] }
}

impl Event {
    fn new(name: &'static str, expected: Expected, inject: fn(&mut Lab)) -> Event {
        Event {
            name,
            inject,
            repair: |_| (),
            expected,
            in_a_pair: None,
            max_gap: Duration::from_secs(3),
            leaves_address: false,
            splits_pair: false,
            also: |_, _| (),
        }
    }

    fn repaired_by(self, repair: fn(&mut Lab)) -> Event {
        Event { repair, ..self }
    }

    fn also(self, also: fn(&Lab, &Observation)) -> Event {
        Event { also, ..self }
    }

    /// For a daemon that hangs or is dead.
    fn leaving_the_address(self) -> Event {
        let also = |_: &Lab, seen: &Observation| {
            assert!(timing::is_timely(seen.holding.overlap, MAX_ADDRESS_OVERLAP), "{seen:?}");
        };
        Event { leaves_address: true, also, ..self }
    }

    fn expected(&self, site: Site) -> Expected {
        self.in_a_pair.filter(|_| site == Site::Pair).unwrap_or(self.expected)
    }
}

fn no_request_fails(_: &Lab, seen: &Observation) {
    assert_eq!((seen.failed(), &seen.holding.order[..]), (0, &[1][..]), "{seen:?}");
}

fn harmless_events() -> Vec<Event> {
    vec![
        Event::new("own address disappears briefly", NO_EFFECT, |_| {
            Net.batch(
                1,
                ["address delete 10.0.0.11/24 dev eth0".into(), "address delete fd00::11/64 dev eth0".into()]
                    .into_iter(),
            );
            sleep(Duration::from_millis(20));
            Net.batch(
                1,
                ["address add 10.0.0.11/24 dev eth0".into(), "address add fd00::11/64 dev eth0 nodad".into()]
                    .into_iter(),
            );
        }),
        Event::new("address of the VIP is deleted", NO_EFFECT, |_| {
            drop(Net.ip(1, "address delete 10.0.0.100/32 dev eth0"))
        })
        .also(|_, seen| assert!(seen.holding.order.iter().all(|host| *host == 1), "{seen:?}")),
        Event::new("interface gets another MAC address", NO_EFFECT, |_| {
            drop(Net.ip(1, "link set eth0 address 02:00:00:00:77:01"))
        })
        .also(|lab, _| assert!(!lab.nodes.iter().any(|node| node.log().contains("conflict")))),
        Event::new("nftables is flushed", NO_EFFECT, |_| drop(Net.nft(1, "flush ruleset"))),
    ]
}

fn restart_events() -> Vec<Event> {
    let resumes = |lab: &Lab, seen: &Observation| {
        no_request_fails(lab, seen);
        assert!(lab.nodes[0].log().contains("this node keeps its VIPs"));
    };

    vec![
        Event::new("daemon is restarted", NO_EFFECT, |lab| lab.node(1).restart()).also(resumes),
        Event::new("daemon is killed and started at once", NO_EFFECT, |lab| {
            lab.node(1).kill();
            lab.node(1).start();
        })
        .also(resumes),
    ]
}

fn nginx_events() -> Vec<Event> {
    // The old workers close the connections that wait for a request.
    let renewal = Expected { fates: [Ends, Ends, Lives], ..NO_EFFECT };

    vec![
        Event::new("nginx is reloaded", renewal, |lab| lab.node(1).nginx.reload()).also(no_request_fails),
        Event::new("nginx is killed", failover(&["fault"]), |lab| lab.node(1).kill_nginx())
            .repaired_by(|lab| lab.node(1).start_nginx()),
        Event::new(
            "nginx is stopped",
            Expected { fates: [Ends, Ends, Lives], ..failover(&["fault"]) },
            |lab| {
                rustix::process::kill_process(lab.node(1).nginx.master(), Signal::QUIT).unwrap();
            },
        )
        .repaired_by(|lab| {
            lab.node(1).kill_nginx();
            lab.node(1).start_nginx();
        }),
        Event {
            // Two checks, one second apart, fail after one second each.
            max_gap: Duration::from_secs(5),
            ..Event::new("nginx hangs", failover(&["fault"]), |lab| lab.node(1).signal_nginx(Signal::STOP))
                .repaired_by(|lab| lab.node(1).signal_nginx(Signal::CONT))
        },
    ]
}

fn host_events() -> Vec<Event> {
    vec![
        Event::new("link fails", failover(&["fault"]), |_| Net.set_carrier(1, false))
            .repaired_by(|_| Net.set_carrier(1, true)),
        Event {
            in_a_pair: Some(failover(&[])),
            splits_pair: true,
            ..Event::new("host is cut off", failover(&["backup"]), |_| Net.cut(1))
                .repaired_by(|_| Net.reconnect())
        },
        Event::new("host loses power", failover(&[]), |lab| power_off(lab, 1))
            .repaired_by(|lab| boot(lab, 1))
            .leaving_the_address(),
        Event::new("backup loses power", Expected { verdict: "DEGRADED", ..NO_EFFECT }, |lab| {
            power_off(lab, 2)
        })
        .repaired_by(|lab| boot(lab, 2))
        .also(no_request_fails),
        Event::new("interface is set down", failover(&["fault"]), |_| drop(Net.ip(1, "link set eth0 down")))
            .repaired_by(|_| {
                Net.ip(1, "link set eth0 up");
                Net.ip(1, "address add fd00::11/64 dev eth0 nodad");
            }),
    ]
}

fn power_off(lab: &mut Lab, host: usize) {
    Net.cut(host);
    lab.node(host).kill();
    lab.node(host).kill_nginx();
}

fn boot(lab: &mut Lab, host: usize) {
    Net.reconnect();
    lab.node(host).start_nginx();
    lab.node(host).start();
}

/// Needs the default timers, because a patient case's lease outlasts `reset_delay`. Also needs a cluster of its own,
/// because `status` warns after a second pause.
fn pause_event(frames: Frames) -> Event {
    let expected = Expected { verdict: "OK", fates: [Lives; 3], ..failover(&["backup"]) };
    let event = match frames {
        Frames::Lost => {
            Event::new("host pauses, frames are lost", expected, |lab| pause_owner(lab, Frames::Lost))
        }
        Frames::Queued => {
            Event::new("host pauses, frames are queued", expected, |lab| pause_owner(lab, Frames::Queued))
        }
    };

    event.leaving_the_address().repaired_by(|lab| {
        if lab.nodes.len() > 2 {
            lab.node(1).must(&["priority", "set", "150"]);
        }
    })
}

fn pause_owner(lab: &mut Lab, frames: Frames) {
    let node = lab.node(1);
    // With lb2's priority, lb1 does not take the VIP back.
    node.must(&["priority", "set", "100"]);

    // Clients repeat a SYN after 1 s, so lb2 serves them while their first one is still in the queue.
    pause(&["p1".into()], frames, Duration::from_millis(1500), |signal| {
        node.signal(signal);
        node.signal_nginx(signal);
    });
}

fn daemon_events() -> Vec<Event> {
    let loses_one_request_at_most =
        |_: &Lab, seen: &Observation| assert!(seen.failed() <= seen.clients.len(), "{seen:?}");

    let handover = Expected { fates: [Lives; 3], ..failover(&["fault"]) };

    vec![
        Event {
            // No host is left to take over.
            in_a_pair: Some(handover),
            ..Event::new("owner goes into standby", Expected { verdict: "OK", ..handover }, |lab| {
                lab.node(1).must(&["standby"]);
            })
        }
        .repaired_by(|lab| drop(lab.node(1).must(&["unstandby"])))
        .also(loses_one_request_at_most),
        Event::new("daemon is stopped", failover(&["stop"]), |lab| lab.node(1).stop())
            .repaired_by(|lab| lab.node(1).start())
            .also(loses_one_request_at_most),
        Event::new("daemon is killed", failover(&[]), |lab| lab.node(1).kill())
            .repaired_by(|lab| lab.node(1).start())
            .leaving_the_address(),
        Event::new("daemon hangs", failover(&[]), |lab| lab.node(1).signal(Signal::STOP))
            .repaired_by(|lab| lab.node(1).signal(Signal::CONT))
            .leaving_the_address(),
    ]
}

macro_rules! cases_of_each_site {
    ($($name:ident: $site:expr;)*) => {$(
        mod $name {
            use super::*;
            use crate::{in_virtual_time, timed};

            #[test]
            fn harmless() {
                timed(|| $site.run(harmless_events()));
            }

            #[test]
            fn restart() {
                // The owner must have its checks' first results within 3 s.
                in_virtual_time(|| $site.run(restart_events()));
            }

            #[test]
            fn nginx() {
                timed(|| $site.run(nginx_events()));
            }

            #[test]
            fn host() {
                timed(|| $site.run(host_events()));
            }

            #[test]
            fn pause_with_lost_frames() {
                in_virtual_time(|| $site.run(vec![pause_event(Frames::Lost)]));
            }

            #[test]
            fn pause_with_queued_frames() {
                in_virtual_time(|| $site.run(vec![pause_event(Frames::Queued)]));
            }

            #[test]
            fn daemon() {
                timed(|| $site.run(daemon_events()));
            }
        }
    )*};
}

cases_of_each_site! {
    pair: Site::Pair;
    three_hosts: Site::ThreeHosts;
}
