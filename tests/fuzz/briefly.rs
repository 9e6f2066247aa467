//! Tests a target for a short time with random changes of its seeds. Needs neither a nightly compiler nor coverage
//! data.

use super::{MAX_INPUT, Target};
use fastrand::Rng;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};
use std::{env, fs};

/// Duration of the test of each target, after its seeds. The variable FUZZ_SECONDS overrides it.
const SECONDS: u64 = 2;
/// Bytes at the limits of length fields and counters.
const EDGES: [u8; 5] = [0, 1, 0x7f, 0x80, 0xff];

/// Tests a target, first with its seeds and then with changes of them.
///
/// # Panics
/// If an input causes a failure. The input is saved as a seed.
pub fn run(name: &str) {
    let target = Target::named(name);
    let seeds = target.seeds();
    assert!(!seeds.is_empty(), "{name} has no seeds");
    seeds.iter().for_each(|seed| target.run(seed));

    let set = |name: &str| env::var(name).ok().map(|value| value.parse().unwrap());
    let seconds = Duration::from_secs(set("FUZZ_SECONDS").unwrap_or(SECONDS));
    // Only `make fuzz` searches for new faults. A failure of `make test` must come from a change of the code.
    let seed = set("FUZZ_SEED").or(set("FUZZ_SECONDS").map(|_| fastrand::u64(..))).unwrap_or(1);
    let mut random = Rng::with_seed(seed);
    let start = Instant::now();
    let mut count = 0;
    while start.elapsed() < seconds {
        let input = changed_seed(&seeds, &mut random);
        count += 1;
        if let Err(fault) = catch_unwind(AssertUnwindSafe(|| target.run(&input))) {
            let file = target.corpus().join(format!("fault-{seed}-{count}"));
            fs::create_dir_all(target.corpus()).unwrap();
            fs::write(&file, &input).unwrap();
            println!("the input is saved in {}", file.display());
            resume_unwind(fault);
        }
    }
    println!("{name}: {} seeds and {count} changed inputs, FUZZ_SEED={seed}", seeds.len());
}

/// Returns a random seed in which some ranges are replaced.
fn changed_seed(seeds: &[Vec<u8>], random: &mut Rng) -> Vec<u8> {
    let mut input = random.choice(seeds).unwrap().clone();
    for _ in 0..random.usize(1..=6) {
        let range = random_range(&input, random);
        let old = input[range.clone()].to_vec();
        let new = match random.u8(..6) {
            0 => Vec::new(),
            1 => old.repeat(2),
            2 => vec![*random.choice(&EDGES).unwrap(); old.len()],
            3 => old.iter().map(|byte| byte ^ (1 << random.u8(..8))).collect(),
            4 => old.iter().map(|byte| byte.wrapping_add(random.u8(..3)).wrapping_sub(1)).collect(),
            _ => {
                let other = random.choice(seeds).unwrap();
                other[random_range(other, random)].to_vec()
            }
        };
        input.splice(range, new);
    }
    input.truncate(MAX_INPUT);
    input
}

/// Returns a random range, usually a short one, so that most of the input does not change.
fn random_range(bytes: &[u8], random: &mut Rng) -> std::ops::Range<usize> {
    let start = random.usize(..=bytes.len());
    let most = 1 << random.u8(..8);
    start..bytes.len().min(start + random.usize(..=most))
}
