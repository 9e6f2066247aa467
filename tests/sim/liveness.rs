//! What must happen in the end: each VIP gets a healthy owner (I8), and all nodes get one document (I9).

use haclusterd_proto::control::Mode;
use haclusterd_sim::world::{SECOND, World};

/// Whether some node that could serve the VIPs is in contact with a majority of the voters.
fn has_candidate(world: &World) -> bool {
    let Some(set) = world.newest_document().map(|document| &document.voters) else { return false };
    let works = |at: &usize| {
        let host = &world.hosts[*at];
        host.runs()
            && !world.engine(*at).is_stopping()
            && host.mode == Mode::Quorum
            && host.voter_set() == Some(set)
    };
    let hosts = || (0..world.hosts.len()).filter(works);
    hosts().any(|at| {
        let in_contact =
            |voter: &usize| world.votes(*voter) && world.reaches(at, *voter) && world.reaches(*voter, at);
        let host = &world.hosts[at];
        host.healthy
            && !host.kernel_refuses
            && !world.is_witness(at)
            && hosts().filter(in_contact).count() >= set.quorum()
    })
}

fn has_healthy_owners(world: &World) -> bool {
    world.vips().into_iter().all(|vip| world.holders(vip).iter().any(|at| world.hosts[*at].healthy))
}

/// I8: waits for three of the longest leases without a new fault. If a candidate has a majority all the time, it or another healthy node
/// must get each VIP.
pub fn check_during_faults(world: &mut World) {
    for step in 0..60 {
        if !has_candidate(world) || (step > 5 && has_healthy_owners(world)) {
            return;
        }
        world.run_until(world.now + SECOND / 10);
    }
    let at = world.now / 1000;
    world
        .violations
        .push(format!("I8: {at} ms: a VIP has no healthy owner, although a candidate has a majority"));
}

/// I9, after a time without faults.
pub fn check_documents(world: &mut World) {
    let running: Vec<usize> = (0..world.hosts.len()).filter(|at| world.hosts[*at].runs()).collect();
    let Some(first) = running.first().copied().filter(|_| !world.votes_lost()) else { return };
    let confirmed = world.confirmed_changes.len();
    world.request_change(first);
    for _ in 0..100 {
        world.run_until(world.now + SECOND / 10);
        if world.confirmed_changes.len() != confirmed {
            break;
        }
    }
    world.run_until(world.now + SECOND / 2);
    let document = world.hosts[first].document().unwrap();
    let lost = world.lost_changes(document);
    let wrong = match () {
        () if world.confirmed_changes.len() == confirmed => "the cluster cannot be changed".into(),
        () if running.iter().any(|at| world.hosts[*at].document() != Some(document)) => {
            "the documents differ".into()
        }
        () if !lost.is_empty() => format!("{:?} lacks the changes of {lost:?}", document.stamp),
        () => return,
    };
    world.violations.push(format!("I9: {wrong}"));
}
