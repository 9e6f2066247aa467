//! Random faults of the nodes and of a cloud's API. The cloud must follow the owner by the owner's next check.

use super::faults::Faults;
use super::plan::{Kind, Plan};
use super::{Options, SECONDS, clocks};
use crate::cloud::fake::{Fake, Fault};
use crate::cloud::{self, PRIVATE};
use crate::in_parallel_with_output;
use crate::lab::Lab;
use crate::netns::Machine;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The API carries out a request at most this late.
const MAX_DELAY_MS: u64 = 2000;
/// A late call arrives within 2 s of a takeover, when checks are at most 2 s apart. The check and the move can be late as well.
const MAX_WRONG: Duration = Duration::from_secs(8);

#[test]
fn random_faults_leave_no_vip_at_a_wrong_host() {
    let Options { seconds, seed, .. } = Options::read(3, SECONDS, 6);
    in_parallel_with_output(Machine::Host, || {
        println!("NEMESIS_SECONDS={seconds} NEMESIS_SEED={seed} tests/run.sh -v nemesis::cloud");
        let (mut lab, fake) = cloud::form("aws", PRIVATE, clocks::give_own_clocks);
        let mut faults = Faults::new(&mut lab);
        let mut rng = fastrand::Rng::with_seed(seed);
        let is_possible = |kind: Kind| {
            kind.stops_daemon() || kind.stops_nginx() || kind.isolates() && kind != Kind::OwnAddressRenewed
        };
        let (began, mut longest) = (Instant::now(), Duration::ZERO);
        for round in Plan::new(seed, 3, is_possible).take_while(|_| began.elapsed().as_secs() < seconds) {
            let mut rng = rng.fork();
            fake.state().fault = Box::new(move |_| match rng.u8(..10) {
                0 => Some(Fault::Throttled),
                1 => Some(Fault::AnswerLost),
                2..=4 => Some(Fault::Late(Duration::from_millis(rng.u64(..MAX_DELAY_MS)))),
                _ => None,
            });
            for (id, fault) in round.faults.iter().enumerate() {
                let owner = fake.state().holders[0].unwrap_or(1);
                println!("{}: lb{}", fault.kind.name(), faults.inject(id, fault.kind, fault.target, owner));
                sleep(fault.duration);
            }
            faults.heal_all();
            fake.state().fault = Box::new(|_| None);
            longest = longest.max(time_at_wrong_host(faults.lab, &fake));
        }
        println!(
            "{} moves; at a wrong host for {} ms at most",
            fake.state().moves.len(),
            longest.as_millis()
        );
    });
}

/// Waits until the last late call was carried out, and the cloud routes to the owner. Returns the longest time in which it did not.
fn time_at_wrong_host(lab: &Lab, fake: &Fake) -> Duration {
    let began = Instant::now();
    let (mut right_at, mut longest) = (began, Duration::ZERO);
    while right_at - began <= Duration::from_millis(MAX_DELAY_MS) {
        sleep(Duration::from_millis(50));
        let holder = fake.state().holders[0].unwrap();
        longest = longest.max(right_at.elapsed());
        if lab.vip_status(holder)["owned_here"] == true {
            right_at = Instant::now();
        }
        assert!(longest < MAX_WRONG, "the cloud routes to lb{holder}, which is not the owner");
    }
    longest
}
