//! What happens to a site while its clients work.

use super::hosts::Hosts;
use super::network::Link;
use super::plan::Plan;
use crate::net::Net;
use crate::sites::site::pick;
use fastrand::Rng;
use rustix::process::Signal;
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
    HostPause(Duration),
    /// Only the daemon stands still.
    DaemonPause(Duration),
    /// After a power failure of the last host.
    SecondHostDown(usize),
}

impl Event {
    pub fn draw(rng: &mut Rng, plan: &Plan) -> Event {
        let host = pick(rng, &[1, 1, 1, 2]);
        let (link, pause) =
            (pick(rng, &Link::all_of(plan)), Duration::from_millis(pick(rng, &[200, 1500, 5000])));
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
            Event::HostPause(pause),
            Event::DaemonPause(pause),
            if plan.hosts > 2 { Event::SecondHostDown(host) } else { Event::PowerFailure(1) },
        ];
        pick(rng, &all)
    }

    /// What has happened before the clients start.
    pub fn prepare(self, hosts: &mut Hosts, plan: &Plan) {
        match self {
            Event::PreferredHostReturns => hosts.power_off(1),
            Event::SecondHostDown(_) => hosts.power_off(plan.hosts),
            _ => {}
        }
    }

    pub fn inject(self, hosts: &mut Hosts, plan: &Plan) {
        match self {
            Event::Nothing => {}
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
            Event::HostPause(time) => {
                hosts.set_forwarding(1, false);
                hosts.daemon(1).signal(Signal::STOP);
                sleep(time);
                hosts.set_forwarding(1, true);
                hosts.daemon(1).signal(Signal::CONT);
            }
            Event::DaemonPause(time) => {
                hosts.daemon(1).signal(Signal::STOP);
                sleep(time);
                hosts.daemon(1).signal(Signal::CONT);
            }
        }
    }
}
