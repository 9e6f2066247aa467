//! Random faults of the nodes and of a cloud's API. The cloud must follow the owner by the owner's next check.

use super::faults::Faults;
use super::plan::{Kind, Plan};
use super::{Options, SECONDS, clocks};
use crate::cloud::fake::{Fake, Fault};
use crate::cloud::{self, PRIVATE, PUBLIC, ROUTED};
use crate::lab::Lab;
use crate::with_default_timers;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The API carries out a request at most this late.
const MAX_DELAY_MS: u64 = 2000;
const OPERATION_TIME: Duration = Duration::from_millis(500);
/// A late call arrives within 2 s of a takeover, when checks are at most 2 s apart. The check and the move can be late as well.
const MAX_WRONG: Duration = Duration::from_secs(8);
/// With operations and `Retry-After`: the late call's operation and the owner's, one wait, and one interval of A2.
const MAX_WRONG_IF_SLOW: Duration = Duration::from_secs(32);

#[test]
fn random_faults_leave_no_vip_at_a_wrong_host() {
    with_default_timers(|| run("aws", PRIVATE, (Duration::ZERO, MAX_WRONG), SECONDS));
}

macro_rules! with_slow_operations {
    ($($name:ident: $cloud:literal, $vip:expr;)*) => {$(
        #[test]
        fn $name() {
            with_default_timers(|| {
                run($cloud, $vip, (OPERATION_TIME, MAX_WRONG_IF_SLOW), SECONDS / 4);
            });
        }
    )*};
}

with_slow_operations! {
    random_faults_on_aws: "aws", ROUTED;
    random_faults_on_azure: "azure", "172.16.0.1,172.16.0.2";
    random_faults_on_digitalocean: "digitalocean", PUBLIC;
    random_faults_on_google: "google", ROUTED;
    random_faults_on_hetzner: "hetzner", "203.0.113.1,203.0.113.2";
    random_faults_on_oracle: "oracle", PRIVATE;
}

/// `limit`: the longest time for which the cloud may route to a wrong host after the last fault.
fn run(name: &'static str, vip: &'static str, (operation_time, limit): (Duration, Duration), seconds: u64) {
    let Options { seconds, seed, .. } = Options::read(3, seconds, 6);
    println!("NEMESIS_SECONDS={seconds} NEMESIS_SEED={seed} tests/run.sh -v nemesis::cloud");
    let (mut lab, fake) = cloud::form(name, vip, clocks::give_own_clocks);
    fake.state().operation_time = operation_time;
    let mut faults = Faults::new(&mut lab);
    let mut rng = fastrand::Rng::with_seed(seed);
    let is_possible = |kind: Kind| {
        kind.stops_daemon() || kind.stops_nginx() || kind.isolates() && kind != Kind::OwnAddressRenewed
    };
    let (began, mut longest) = (Instant::now(), Duration::ZERO);
    for round in Plan::new(seed, 3, is_possible).take_while(|_| began.elapsed().as_secs() < seconds) {
        let mut rng = rng.fork();
        // Tokens in files do not expire.
        fake.state().credentials += u32::from(rng.bool() && !["hetzner", "digitalocean"].contains(&name));
        fake.state().fault = Box::new(move |_| match rng.u8(..10) {
            0 => Some(Fault::Throttled),
            1 => Some(Fault::AnswerLost),
            2..=4 => Some(Fault::Late(Duration::from_millis(rng.u64(..MAX_DELAY_MS)))),
            5 => Some(Fault::Broken),
            _ => None,
        });
        for (id, fault) in round.faults.iter().enumerate() {
            let owner = fake.state().routed[&faults.lab.vip[0]].unwrap_or(1);
            println!("{}: lb{}", fault.kind.name(), faults.inject(id, fault.kind, fault.target, owner));
            sleep(fault.duration);
        }
        faults.heal_all();
        fake.state().fault = Box::new(|_| None);
        longest = longest.max(time_at_wrong_host(faults.lab, &fake, limit));
    }
    println!("{} moves; at a wrong host for {} ms at most", fake.state().moves.len(), longest.as_millis());
}

/// Waits until the last late call was carried out, and the cloud routes to the owner. Returns the longest time in which it did not.
fn time_at_wrong_host(lab: &Lab, fake: &Fake, limit: Duration) -> Duration {
    let began = Instant::now();
    let (mut right_at, mut longest) = (began, Duration::ZERO);
    let last_effect = Duration::from_millis(MAX_DELAY_MS) + fake.state().operation_time;
    while right_at - began <= last_effect {
        sleep(Duration::from_millis(50));
        let hosts: Vec<_> = fake.state().routed.values().copied().collect();
        longest = longest.max(right_at.elapsed());
        if hosts.iter().all(|host| host.is_some_and(|host| lab.vip_status(host)["owned_here"] == true)) {
            right_at = Instant::now();
        }
        assert!(longest < limit, "the cloud routes to {hosts:?}, and not only to the owner");
    }
    longest
}
