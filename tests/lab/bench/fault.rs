//! The faults of the benchmark. Each affects the host that has the VIP, and can be undone.

use super::system::System;
use rustix::process::Signal;

type Action = fn(&mut dyn System, usize);

pub struct Fault {
    pub name: &'static str,
    pub two_paths: bool,
    pub at_stake: Option<AtStake>,
    pub inject: Action,
    pub undo: Action,
}

/// What should survive a fault.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AtStake {
    SlowPages,
    Connections,
}

const NOTHING: Action = |_, _| ();

/// No fault: shows how long the machine itself delays a client. Only runs if `BENCH_FAULT` names it.
pub static NO_FAULT: Fault =
    Fault { name: "nothing at all", two_paths: false, at_stake: None, inject: NOTHING, undo: NOTHING };

pub static FAULTS: [Fault; 10] = [
    Fault {
        name: "host cut off",
        two_paths: false,
        at_stake: None,
        inject: |system, host| system.net().cut(host),
        undo: |system, _| system.net().reconnect(),
    },
    Fault { name: "host powered off", two_paths: false, at_stake: None, inject: power_off, undo: power_on },
    Fault {
        name: "host pauses for 1 s",
        two_paths: false,
        at_stake: Some(AtStake::Connections),
        inject: pause,
        undo: NOTHING,
    },
    Fault {
        name: "nginx killed",
        two_paths: false,
        at_stake: None,
        inject: |system, host| system.nginx(host).kill(),
        undo: |system, host| system.nginx(host).start(),
    },
    Fault {
        name: "nginx stopped (SIGQUIT)",
        two_paths: false,
        at_stake: None,
        inject: |system, host| system.nginx(host).quit_slowly(),
        undo: |system, host| {
            system.nginx(host).kill();
            system.nginx(host).start();
        },
    },
    Fault {
        name: "planned stop (SIGTERM)",
        two_paths: false,
        at_stake: Some(AtStake::SlowPages),
        inject: |system, host| system.stop(host),
        undo: |system, host| system.start(host),
    },
    Fault {
        name: "restart for an upgrade",
        two_paths: false,
        at_stake: Some(AtStake::SlowPages),
        inject: |system, host| system.restart(host),
        undo: NOTHING,
    },
    Fault {
        name: "daemon stopped (SIGSTOP)",
        two_paths: false,
        at_stake: None,
        inject: |system, host| system.signal(host, Signal::STOP),
        undo: |system, host| system.signal(host, Signal::CONT),
    },
    Fault {
        name: "daemon killed (SIGKILL)",
        two_paths: false,
        at_stake: None,
        inject: |system, host| system.kill(host),
        undo: |system, host| system.start(host),
    },
    Fault {
        name: "link down, a second path",
        two_paths: true,
        at_stake: None,
        inject: |system, host| system.net().set_carrier(host, false),
        undo: |system, host| {
            system.net().set_carrier(host, true);
            // G8: for this long, the host would take the next round for the restart of a switch.
            std::thread::sleep(std::time::Duration::from_secs(2));
        },
    },
];

/// As in a snapshot of a virtual machine, except that its clock runs on.
pub fn pause(system: &mut dyn System, host: usize) {
    let signal = |system: &mut dyn System, signal| {
        system.signal(host, signal);
        system.nginx(host).signal(signal);
    };

    system.net().cut(host);
    signal(system, Signal::STOP);
    std::thread::sleep(std::time::Duration::from_secs(1));
    system.net().reconnect();
    signal(system, Signal::CONT);
}

/// Cuts the host off first, so that no last message leaves it and its kernel answers no host.
fn power_off(system: &mut dyn System, host: usize) {
    system.net().cut(host);
    system.net().ip(host, "link set eth0 down");
    system.kill(host);
    system.nginx(host).kill();
}

fn power_on(system: &mut dyn System, host: usize) {
    system.net().ip(host, "address flush dev eth0 to 10.0.0.100");
    system.net().ip(host, "link set eth0 up");
    system.net().reconnect();
    system.nginx(host).start();
    system.start(host);
}
