//! Counts the engine's memory allocations while nothing changes: `cargo bench -p haclusterd-benches --bench rest`.

#![allow(clippy::print_stdout)]

use haclusterd_benches::Cluster;
use haclusterd_engine::Input;
use haclusterd_proto::cluster::Message;
use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicU64, Ordering};

/// The system's allocator, which also counts the allocations.
struct Counting;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);
/// Number of calls that are measured.
const ROUNDS: u64 = 1000;

#[allow(unsafe_code, reason = "a global allocator needs it")]
// SAFETY: it only counts, and passes each call on to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        // SAFETY: as the caller promises.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        // SAFETY: as the caller promises.
        unsafe { System.dealloc(place, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

fn main() {
    println!(
        "| nodes | VIPs | allocations per: advert received and answered | answer received | call with nothing due |\n|---|---|---|---|---|"
    );
    for (nodes, vips) in [(3, 1), (3, 1000), (30, 1)] {
        let mut cluster = Cluster::at_rest(nodes, vips);
        let advert =
            cluster.adverts(0).into_iter().find(|(to, _)| *to == 1).expect("each voter receives an advert").1;
        let Message::Advert(mut advert) = advert else { panic!("not an advert") };
        let now = cluster.now;
        let mut answers = Vec::with_capacity(2 * ROUNDS as usize);
        let mut receive = |cluster: &mut Cluster| {
            advert.seq += 1;
            let message = Message::Advert(advert.clone());
            answers.extend(cluster.engines[1].handle(Cluster::input(0, message), now));
        };
        let received = allocations_per_call(|| receive(&mut cluster));
        let idle = allocations_per_call(|| drop(cluster.engines[1].handle(Input::Deadline, now)));
        let answer = answers.into_iter().find_map(|action| match action {
            haclusterd_engine::Action::Send { message: message @ Message::Answer(_), .. } => Some(message),
            _ => None,
        });
        let Some(Message::Answer(answer)) = answer else { panic!("no answer") };
        let answered = allocations_per_call(|| {
            drop(cluster.engines[0].handle(Cluster::input(1, Message::Answer(answer.clone())), now))
        });
        println!("| {nodes} | {vips} | {received} | {answered} | {idle} |");
    }
}

/// Average number of allocations in one call.
fn allocations_per_call(mut call: impl FnMut()) -> f64 {
    call();
    let before = ALLOCATIONS.load(Ordering::Relaxed);
    (0..ROUNDS).for_each(|_| call());
    (ALLOCATIONS.load(Ordering::Relaxed) - before) as f64 / ROUNDS as f64
}
