//! What happens to a site while its clients work.

use super::hosts::Hosts;
use super::network::Link;
use super::plan::Plan;
use super::service::MAXCONN;
use crate::net::Net;
use crate::pause::{self, Frames};
use crate::sites::site::pick;
use fastrand::Rng;
use rustix::process::Signal;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

/// A number is a host. Events without one concern lb1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    Nothing,
    PowerFailure(usize),
    LinkDown(usize, Link),
    /// The service still works.
    FailedCheck,
    FailedCheckEverywhere,
    ServiceCrash,
    Stop(usize),
    Restart(usize),
    Reload,
    /// After a power failure.
    PreferredHostReturns,
    /// The whole host stands still, as in a live migration.
    HostPause(usize, Duration, Frames),
    /// Only the daemon stands still.
    DaemonPause(usize, Duration),
    /// The switch drops all frames of the host, which keeps its carrier.
    CutOff(usize, Duration),
    LinkFlap(usize, Link, Duration),
    /// The switch drops all frames of all hosts.
    SwitchPause(Duration),
    /// All hosts lose their carriers. lb1 gets them back last.
    SwitchRestart(Duration),
    /// Like `PreferredHostReturns`, but the daemon starts before this part works.
    SlowBoot(Late),
    /// After a power failure of the last host.
    SecondHostDown(usize),
    /// Silent clients hold HAProxy at its `maxconn`, and fill its queue.
    Rush,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Late {
    Carrier,
    /// The switch port, as with spanning tree.
    Forwarding,
    Check,
}

/// How long the late part of a boot takes.
const BOOT_DELAY: Duration = Duration::from_secs(6);
const RUSH_TIME: Duration = Duration::from_secs(13);

impl Event {
    pub fn draw(rng: &mut Rng, plan: &Plan) -> Event {
        let host = pick(rng, &[1, 1, 2, plan.hosts]);
        let link = pick(rng, &Link::all_of(plan));
        let pause = Duration::from_millis(pick(rng, &[100, 200, 500, 1000, 2000, 5000]));
        let late = pick(rng, &[Late::Carrier, Late::Forwarding, Late::Check]);

        let all = [
            Event::Nothing,
            Event::PowerFailure(host),
            Event::LinkDown(host, Link::Clients),
            Event::LinkDown(host, link),
            Event::FailedCheck,
            Event::FailedCheckEverywhere,
            Event::ServiceCrash,
            Event::Stop(host),
            Event::Restart(host),
            Event::Reload,
            Event::PreferredHostReturns,
            Event::HostPause(host, pause, Frames::Lost),
            Event::DaemonPause(host, pause),
            Event::CutOff(host, pause),
            Event::LinkFlap(host, link, pause),
            Event::SwitchPause(pause),
            Event::SwitchRestart(pause),
            Event::SlowBoot(late),
            if plan.hosts > 2 { Event::SecondHostDown(host.min(2)) } else { Event::PowerFailure(1) },
        ];
        match pick(rng, &all) {
            Event::HostPause(..) if rng.bool() => Event::HostPause(host, pause, Frames::Queued),
            event => event,
        }
    }

    /// What has happened before the clients start.
    pub fn prepare(self, hosts: &mut Hosts, plan: &Plan) {
        match self {
            Event::PreferredHostReturns | Event::SlowBoot(_) => hosts.power_off(1),
            Event::SecondHostDown(_) => hosts.power_off(plan.hosts),
            _ => {}
        }
    }

    pub fn inject(self, hosts: &mut Hosts, plan: &Plan) {
        match self {
            Event::Nothing => {}
            Event::Rush => {
                let web = SocketAddr::new(plan.vip().parse().unwrap(), 80);
                let _crowd = Net.crowd(plan.network.clients(), web, 2 * MAXCONN + 50);
                sleep(RUSH_TIME);
            }
            Event::PowerFailure(host) | Event::SecondHostDown(host) => hosts.power_off(host),
            Event::LinkDown(host, link) => Net.set_switch_port(&link.port(host), false),
            Event::FailedCheck => hosts.server(1).fail_check(),
            Event::FailedCheckEverywhere => {
                (1..=plan.hosts).rev().for_each(|host| hosts.server(host).fail_check())
            }
            Event::ServiceCrash => hosts.server(1).crash(),
            Event::Stop(host) => hosts.daemon(host).stop(),
            Event::Restart(host) => {
                hosts.daemon(host).stop();
                hosts.daemon(host).start_again();
            }
            Event::Reload => (1..=plan.hosts).for_each(|host| hosts.daemon(host).reload("fall 2", "fall 3")),
            Event::PreferredHostReturns => hosts.boot(1),
            Event::HostPause(host, time, frames) => {
                let ports: Vec<String> = Link::all_of(plan).iter().map(|link| link.port(host)).collect();
                pause::pause(&ports, frames, time, |signal| hosts.daemon(host).signal(signal));
            }
            Event::DaemonPause(host, time) => interrupt(time, |works| {
                hosts.daemon(host).signal(if works { Signal::CONT } else { Signal::STOP });
            }),
            Event::CutOff(host, time) => interrupt(time, |works| hosts.set_forwarding(host, works)),
            Event::LinkFlap(host, link, time) => {
                interrupt(time, |works| Net.set_switch_port(&link.port(host), works))
            }
            Event::SwitchPause(time) => {
                Net.add_switch_rules("pause", "forward", "drop");
                sleep(time);
                Net.remove_switch_rules("pause");
            }
            Event::SwitchRestart(time) => interrupt(time, |works| set_carriers(plan, plan.hosts, works)),
            Event::SlowBoot(late) => interrupt(BOOT_DELAY, |works| {
                match (late, works) {
                    (Late::Carrier, _) => set_carriers(plan, 1, works),
                    (Late::Forwarding, false) => Net.cut(1),
                    (Late::Forwarding, true) => Net.reconnect(),
                    (Late::Check, false) => hosts.server(1).fail_check(),
                    (Late::Check, true) => hosts.server(1).pass_check(),
                }
                if !works {
                    hosts.boot(1);
                }
            }),
        }
    }
}

/// Calls `set_working` with false, and after the time with true.
fn interrupt(time: Duration, mut set_working: impl FnMut(bool)) {
    set_working(false);
    sleep(time);
    set_working(true);
}

/// Switches all ports of the first `hosts` hosts on or off.
fn set_carriers(plan: &Plan, hosts: usize, is_up: bool) {
    let mut commands = Vec::new();
    for link in Link::all_of(plan) {
        for host in (1..=hosts).rev() {
            commands.push(format!("link set {} {}", link.port(host), if is_up { "up" } else { "down" }));
        }
    }
    Net.switch_batch(commands.into_iter());
}
