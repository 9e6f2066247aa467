//! Tells random stories about hosts that share files, and checks guarantees 2 to 7 of protocol.md, "Shared files", after each step.
//!
//! The real rules run on simulated disks and networks. The service is nginx, or in every third story one with commands.
//! `STORIES` sets the number of seeds, `STORY_FIRST` the first one, and
//! `STORY_SEED` tells only that story.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod admin;
mod daemon;
mod guarantees;
mod machine;
mod story;
mod world;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use story::Story;

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap())
}

#[test]
fn random_stories_keep_the_guarantees() {
    let (first, count) = (variable("STORY_FIRST").unwrap_or(0), variable("STORIES").unwrap_or(100));
    let seeds = variable("STORY_SEED").map_or(first..first + count, |seed| seed..seed + 1);

    let mut seen = BTreeMap::new();
    for seed in seeds.clone() {
        let mut story = Story::new(seed);
        let result = catch_unwind(AssertUnwindSafe(|| story.tell()));
        if result.is_err() || variable("STORY_SEED").is_some() {
            println!("{}\nto repeat it: STORY_SEED={seed} make stories", story.log.join("\n"));
        }
        result.unwrap_or_else(|panic| resume_unwind(panic));
        story.seen.into_iter().for_each(|what| *seen.entry(what).or_insert(0) += 1);
    }

    println!("{seen:#?}");
    // A guarantee whose situation never arises is not tested.
    for situation in guarantees::SITUATIONS.iter().filter(|_| seeds.end - seeds.start >= 100) {
        assert!(seen.contains_key(situation), "in no story: {situation}");
    }
}
