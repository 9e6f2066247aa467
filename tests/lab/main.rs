//! Tests of the whole program on several hosts, with real nginx, real kernel addresses and a real client. They need
//! root, iproute2, nftables and nginx.
//!
//! Each test case runs in its own process, with its own network, process and mount namespaces. So nothing is left on
//! this machine, however the case ends, and no packet leaves it.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod administration;
mod alerts;
mod announce;
mod as_keepalived;
mod bench;
mod bgp;
mod boot;
mod busy;
mod cases;
mod clients;
mod cloud;
mod compare;
mod crowd;
mod dead_ports;
mod disk;
mod edits;
mod everyday;
mod failures;
mod files;
mod finishing;
mod first_day;
mod frr;
mod gateway_check;
mod guide;
mod handover;
mod haproxy;
mod health;
mod hooks;
#[path = "../hostile/mod.rs"]
mod hostile;
mod hosts;
mod http3;
mod kept;
mod lab;
mod many_vips;
mod membership;
mod memory;
mod migrate;
mod nemesis;
mod net;
#[path = "../netns/mod.rs"]
#[allow(dead_code, reason = "the lab creates its own cables")]
mod netns;
mod network;
mod new_key;
mod nginx;
mod nginx_sites;
mod node;
mod one_owner;
mod one_writer;
mod orders;
mod ownership;
mod page;
mod pair;
mod pause;
mod placement;
mod ports;
mod proxy;
mod proxy_arp;
mod quic;
mod releases;
mod removed;
mod renewals;
mod rival;
mod routers;
mod rulesets;
mod scripts;
mod secrets;
mod secure;
mod services;
mod settings;
mod sites;
mod status;
mod strays;
mod succession;
mod timing;
mod two_networks;
mod unattended;
mod voting;
mod vrrp;
mod watch;
mod weighted;

use vipclient as client;

use netns::Machine;
use rustix::fs::{FlockOperation, flock};
use std::fs::File;
use std::path::Path;

const PID_NAMESPACE: [&str; 5] = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// Runs a patient case on this machine's kernel, at the same time as other cases.
fn in_parallel<Case: FnOnce()>(case: Case) {
    run(Machine::Host, true, case);
}

/// Runs a case that counts milliseconds in virtual time. Without a kernel for that, it runs like any other patient case.
fn timed<Case: FnOnce()>(case: Case) {
    let machine = Machine::for_timing();
    run(machine, machine == Machine::Host, case);
}

/// Runs a case that only makes sense in virtual time.
fn in_virtual_time<Case: FnOnce()>(case: Case) {
    match Machine::for_timing() {
        Machine::Virtual => timed(case),
        Machine::Host => println!("NOT RUN: some cases need virtual time: make test-vm"),
    }
}

/// Runs a case that expects stalls, with the default timers.
fn with_default_timers<Case: FnOnce()>(case: Case) {
    run(Machine::Host, false, case);
}

/// Like [`timed`], for a case that needs IPVS.
fn with_ipvs<Case: FnOnce()>(case: Case) {
    // ipvsadm loads the kernel module.
    let has_ipvs = || std::process::Command::new("ipvsadm").arg("-Ln").output().unwrap().status.success();
    if Machine::for_timing() == Machine::Virtual || has_ipvs() {
        return timed(case);
    }
    println!("NOT RUN: this kernel has no IPVS: make test-vm");
}

/// Runs a benchmark while no other case runs on this machine.
fn benchmark<Case: FnOnce()>(case: Case) {
    let _lock = exclusive_lock();
    netns::isolated(&PID_NAMESPACE, case);
}

fn run<Case: FnOnce()>(machine: Machine, is_patient: bool, case: Case) {
    let name = netns::test_name::<Case>();
    // tests/run.sh asks which cases use a virtual machine.
    if std::env::var_os("LAB_LIST_MACHINES").is_some() {
        return println!("\n{machine:?} {name}");
    }
    let _lock = lock(FlockOperation::LockShared);
    let (patient, layout) = (format!("{}=1", timing::PATIENT), fence_layout(name));
    let mut wrapper = vec!["env", &layout];
    wrapper.extend(is_patient.then_some(patient.as_str()));
    wrapper.extend(PID_NAMESPACE);
    netns::isolated_on(machine, &wrapper, case);
}

/// Most users have the fence for kernels before Linux 6.16, and so do two of three cases. Returns the variable that selects
/// it. A case's name decides, unless the variable is already set.
fn fence_layout(case: &str) -> String {
    let is_old = !case.bytes().map(usize::from).sum::<usize>().is_multiple_of(3);
    let (name, value) = if is_old { node::OLD_NFTABLES } else { node::NEW_NFTABLES };
    format!("{name}={}", std::env::var(name).unwrap_or(value.into()))
}

/// Prevents other cases from running until the returned file is dropped.
fn exclusive_lock() -> Option<File> {
    lock(FlockOperation::LockExclusive)
}

/// Locks a file, because each test may run in its own process. Returns `None` inside the namespaces.
fn lock(operation: FlockOperation) -> Option<File> {
    if netns::is_inside() {
        return None; // the process that started this one holds the lock
    }
    let file = File::create(Path::new(env!("CARGO_TARGET_TMPDIR")).join("lock")).unwrap();
    flock(&file, operation).unwrap();
    Some(file)
}

#[test]
#[should_panic(expected = "is not a test")]
fn case_that_would_run_nothing_fails() {
    fn helper() {
        netns::isolated(&[], || ());
    }
    helper();
}
