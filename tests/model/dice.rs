//! Chooses the steps of a random walk. Usually time passes and packets arrive. Each walk has its own slow paths and
//! likely faults.

use crate::Cluster;
use crate::world::{Fault, HOSTS, Step, World};
use haclusterd_proto::cluster::Message;
use stateright::Chooser;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Clone, Default)]
pub struct StepChooser {
    pub walks: Arc<AtomicUsize>,
}

/// How one walk chooses its steps.
pub struct WalkBias {
    rng: fastrand::Rng,
    /// Paths whose packets are mostly held back. The index follows from sender, receiver, and whether the packet is an
    /// answer.
    slow_paths: Vec<bool>,
    /// Weights of cuts, pauses, restarts and deaths of nginx. 0: this walk has no such fault.
    fault_weights: [u64; 4],
    late_weight: u64,
    hold_weight: u64,
    /// At the moment, packets that were held back arrive.
    burst: bool,
}

impl WalkBias {
    fn is_slow(&self, world: &World) -> bool {
        let path = |packet: &crate::world::Packet| {
            let answer = usize::from(matches!(&*packet.message, Message::Answer(_)));
            (packet.from * HOSTS + packet.to) * 2 + answer
        };
        !self.burst && world.in_flight.front().is_some_and(|packet| self.slow_paths[path(packet)])
    }

    fn weight(&self, step: &Step, is_slow: bool) -> u64 {
        match step {
            Step::Tick | Step::Arrives => {
                if is_slow {
                    20
                } else {
                    200
                }
            }
            Step::HeldBack => {
                if is_slow {
                    200
                } else {
                    self.hold_weight
                }
            }
            Step::ArrivesTwice => 5,
            Step::Decided(_) => 20,
            Step::Stores(_) => 3,
            Step::Learns(_) | Step::ConnectionsEnd(_) => 10,
            Step::Fault(Fault::ChangeVoters(..) | Fault::Recover(_)) => 2,
            Step::Fault(Fault::Stop(_)) => self.fault_weights[3],
            Step::Fault(Fault::Return(_)) => 20,
            Step::ArrivesLate(_) => {
                if self.burst {
                    300
                } else {
                    self.late_weight
                }
            }
            Step::Fault(Fault::Cut(..)) => 3 * self.fault_weights[0],
            Step::Fault(Fault::Pause(_)) => 2 * self.fault_weights[1],
            Step::Fault(Fault::Restart(_)) => self.fault_weights[2],
            Step::Fault(Fault::NginxDies(_)) => 3 * self.fault_weights[3],
            Step::Fault(Fault::Reconnect(..)) => 3,
            Step::Fault(Fault::Continue(_) | Fault::NginxRuns(_)) => 10,
        }
    }
}

impl Chooser<Cluster> for StepChooser {
    type State = WalkBias;

    fn new_state(&self, seed: u64) -> WalkBias {
        self.walks.fetch_add(1, Ordering::Relaxed);
        let mut rng = fastrand::Rng::with_seed(seed);
        let percent = *rng.choice(&[0_u8, 15, 40]).unwrap();
        let slow_paths = (0..HOSTS * HOSTS * 2).map(|_| rng.u8(0..100) < percent).collect();
        let fault_weights = std::array::from_fn(|_| u64::from(rng.u8(0..100) < 70));
        let (late_weight, hold_weight) =
            (*rng.choice(&[1, 5, 40]).unwrap(), *rng.choice(&[2, 10, 40]).unwrap());
        WalkBias { rng, slow_paths, fault_weights, late_weight, hold_weight, burst: false }
    }

    fn choose_initial_state(&self, _: &mut WalkBias, _: &[World]) -> usize {
        0
    }

    fn choose_action(&self, bias: &mut WalkBias, world: &World, steps: &[Step]) -> usize {
        bias.burst = if bias.burst { bias.rng.u8(0..100) >= 15 } else { bias.rng.u16(0..1000) < 30 };
        let is_slow = bias.is_slow(world);
        let weights: Vec<u64> = steps.iter().map(|step| bias.weight(step, is_slow)).collect();
        let mut number = bias.rng.u64(0..weights.iter().sum());
        let chosen = weights.iter().position(|weight| {
            let here = number < *weight;
            number = number.saturating_sub(*weight);
            here
        });
        chosen.unwrap_or(0)
    }
}
