//! Single sequences of events for edge cases: a third voter is added to two, kernels refuse an address, clocks are
//! slewed, and removed nodes return.

use super::*;
use haclusterd_engine::restart::ResumeState;
use haclusterd_engine::{Action, Input};
use haclusterd_proto::cluster::{Advert, Message, Step};
use haclusterd_proto::control::NodeCommand;
use haclusterd_sim::connections::Firewall;
use haclusterd_sim::world::mac;
use std::sync::Arc;

const WAN: Timers = Timers { advert: Duration::from_millis(200), lease: Duration::from_millis(2000) };

/// What clients of the first VIP observed, in milliseconds.
#[derive(Debug, Default)]
pub struct Observation {
    /// Longest time without an owner.
    pub gap: u64,
    /// Total time with two owners.
    pub two: u64,
    pub moves: u32,
}

pub fn watch(world: &mut World, span: u64) -> Observation {
    let (vip, end) = (world.vips()[0], world.now + span);
    let (mut seen, mut gap, mut last) = (Observation::default(), 0, world.holders(vip));
    while world.now < end {
        world.run_until(world.now + MS);
        let now = world.holders(vip);
        gap = if now.is_empty() { gap + 1 } else { 0 };
        seen.gap = seen.gap.max(gap);
        seen.two += u64::from(now.len() > 1);
        if !now.is_empty() && now != last {
            seen.moves += 1;
            last = now;
        }
    }
    seen
}

pub fn one_vip(seed: u64, nodes: usize) -> Plan {
    let calm = Plan { nodes, vips: 1, witness: false, loss: 0, duplicates: 0, delay: MS, ..plan(seed) };
    Plan { preempt: true, strict_pair: false, weight: 0, drift: 1000, ..calm }
}

/// Starts the first `started` hosts and runs them for 12 s. Then the first one must own the VIP.
pub fn running(plan: Plan, started: usize) -> World {
    let mut world = World::new(plan);
    (0..started).for_each(|at| world.start(at));
    world.run_until(12 * SECOND);
    assert_eq!(world.holders(world.vips()[0]), [0], "{}", world.log.join("\n"));
    world
}

pub fn isolate(world: &mut World, at: usize) {
    for other in (0..world.hosts.len()).filter(|other| *other != at) {
        world.cut.insert((at, other));
        world.cut.insert((other, at));
    }
}

fn remove(name: &str) -> VoterRequest {
    VoterRequest::Expel { name: name.into(), force: false, is_off: true }
}

/// The operator has confirmed that the removed node is off. In fact it runs, and owns the VIP on its side of a network
/// split.
#[test]
fn removed_node_releases_the_vip_when_it_reaches_a_member() {
    for seed in 0..20 {
        let mut world = running(one_vip(seed, 4), 2);
        world.set_health(0, false);
        world.run_until(world.now + 2 * SECOND);
        assert_eq!(world.holders(world.vips()[0]), [1]);
        isolate(&mut world, 1);
        world.set_health(0, true);
        world.run_until(world.now + 5 * SECOND);
        world.ask_voters(remove("n1"));
        world.run_until(world.now + 3 * SECOND);
        (2..4).for_each(|at| world.start(at));
        world.run_until(world.now + 10 * SECOND);
        assert_eq!(world.hosts[0].mode, Mode::Quorum, "{}", world.log.join("\n"));
        // Its disk may be too slow to store the new voter set.
        world.hosts[1].disk_delay = seed % 2 * 60 * SECOND;
        world.cut.clear();
        world.run_until(world.now + SECOND / 2);
        let seen = watch(&mut world, 10 * SECOND);
        assert_eq!((seen.two, seen.gap), (0, 0), "seed {seed}: {}", world.log.join("\n"));
    }
}

/// The owner cannot reach the issuer. The third voter still grants the VIP to it, because its slow disk has not stored
/// the new voter set yet.
#[test]
fn removed_owner_stops_before_another_node_takes_over() {
    for seed in 0..20 {
        let mut world = running(one_vip(seed, 3), 3);
        world.set_health(0, false);
        world.run_until(world.now + 2 * SECOND);
        let owner = world.holders(world.vips()[0])[0];
        world.cut.extend([(0, owner), (owner, 0)]);
        world.hosts[3 - owner].disk_delay = 5 * SECOND;
        world.set_health(0, true);
        world.run_until(world.now + SECOND);
        world.ask_voters(VoterRequest::Expel { name: format!("n{owner}"), force: true, is_off: false });
        let seen = watch(&mut world, 15 * SECOND);
        assert_eq!(seen.two, 0, "seed {seed}: {}", world.log.join("\n"));
        assert_eq!(world.holders(world.vips()[0]), [0], "seed {seed}: {}", world.log.join("\n"));
    }
}

/// An administrator edits the configuration of one node after the other.
#[test]
fn address_added_on_one_node_causes_no_second_owner() {
    for (nodes, first) in [(2, 0), (2, 1), (3, 0), (3, 1)] {
        let mut world = running(one_vip(7, nodes), nodes);
        for at in [first, 1 - first] {
            world.hosts[at].has_extra_address = true;
            world.reload(at);
            world.run_until(world.now + 100 * MS);
            let seen = watch(&mut world, 8 * SECOND);
            assert_eq!(seen.two, 0, "{nodes} nodes, n{first} first: {}", world.log.join("\n"));
            assert!(seen.gap < 1200, "{nodes} nodes, n{first} first: {seen:?} {}", world.log.join("\n"));
        }
    }
}

/// An operator has chosen a profile with a shorter lease and restarts the voters.
#[test]
fn restarted_voter_grants_nothing_for_the_longest_lease_it_may_have_granted() {
    for seed in 0..30 {
        let mut world = running(Plan { timers: WAN, ..one_vip(seed, 3) }, 3);
        isolate(&mut world, 0);
        for at in [1, 2] {
            world.hosts[at].timers = LAN;
            world.kill(at);
            world.run_until(world.now + 60 * MS);
            world.start(at);
        }
        let seen = watch(&mut world, 5 * SECOND);
        assert_eq!(seen.two, 0, "seed {seed}: {}", world.log.join("\n"));
    }
}

/// chrony slews clocks by up to 83,333 ppm, and the kernel by up to 100,000 ppm.
#[test]
fn slewed_clocks_cause_no_second_owner() {
    for timers in [LAN, WAN] {
        for seed in 0..30 {
            let mut world = World::new(Plan { timers, drift: 0, ..one_vip(seed, 3) });
            (world.hosts[0].ppm, world.hosts[1].ppm, world.hosts[2].ppm) = (-100_000, 100_000, 100_000);
            (0..3).for_each(|at| world.start(at));
            world.run_until(15 * SECOND + seed * 7 * MS);
            isolate(&mut world, 0);
            let seen = watch(&mut world, 5 * SECOND);
            assert_eq!(seen.two, 0, "seed {seed}: {}", world.log.join("\n"));
        }
    }
}

/// The owner has a longer lease than the other nodes. When the third voter has been added, its daemon hangs or it is
/// cut off.
#[test]
fn different_leases_cause_no_second_owner_when_a_third_voter_is_added() {
    for hangs in [true, false] {
        for seed in 0..60 {
            let mut world = World::new(one_vip(seed, 3));
            world.hosts[0].timers = WAN;
            (0..2).for_each(|at| world.start(at));
            world.run_until(12 * SECOND);
            world.start(2);
            while world.hosts[0].mode != Mode::Quorum {
                world.run_until(world.now + MS / 10);
                assert!(world.now < 60 * SECOND, "{}", world.log.join("\n"));
            }
            world.run_until(world.now + seed % 10 * 5 * MS);
            if hangs {
                world.pause(0)
            } else {
                isolate(&mut world, 0)
            }
            let seen = watch(&mut world, 5 * SECOND);
            assert_eq!(seen.two, 0, "seed {seed}, hangs {hangs}: {}", world.log.join("\n"));
        }
    }
}

/// One of two nodes is lost forever, its replacement joins, and then the daemon of the survivor restarts.
#[test]
fn survivor_of_two_owns_the_vip_after_a_restart() {
    for seed in 0..20 {
        let mut world = running(one_vip(seed, 3), 2);
        world.power_off(1);
        world.run_until(world.now + 4 * SECOND);
        world.start(2);
        world.run_until(world.now + 6 * SECOND);
        world.restart(0, 60 * MS);
        world.run_until(world.now + 5 * SECOND);
        assert_eq!(watch(&mut world, 5 * SECOND).gap, 0, "seed {seed}: {}", world.log.join("\n"));
        world.ask_voters(remove("n1"));
        assert_eq!(watch(&mut world, 10 * SECOND).gap, 0, "seed {seed}: {}", world.log.join("\n"));
        assert!(world.votes(2) && !world.votes(1), "seed {seed}: {}", world.log.join("\n"));
    }
}

/// The second voter is lost just when it should confirm that a majority will count.
#[test]
fn voter_lost_while_a_third_one_is_added_can_be_removed() {
    let mut prepared = 0;
    for seed in 0..60 {
        let mut world = running(one_vip(seed, 3), 2);
        world.hosts[1].disk_delay = SECOND;
        world.start(2);
        let end = world.now + 10 * SECOND;
        while world.now < end && !world.hosts[0].prepares() {
            world.run_until(world.now + MS / 10);
        }
        prepared += u32::from(world.hosts[0].prepares());
        world.run_until(world.now + seed * 10 * MS);
        world.power_off(1);
        if seed % 2 == 0 {
            world.restart(0, 60 * MS);
        }
        world.run_until(world.now + 5 * SECOND);
        assert_eq!(watch(&mut world, 5 * SECOND).gap, 0, "seed {seed}: {}", world.log.join("\n"));
        world.ask_voters(remove("n1"));
        world.run_until(world.now + 10 * SECOND);
        assert!(world.votes(2) && !world.votes(1), "seed {seed}: {}", world.log.join("\n"));
    }
    assert!(prepared > 50, "{prepared}");
}

/// Host 0 proposes a third voter, and is lost before it can end its Prepare. `owner`: the host that has the VIP then.
fn prepare_without_its_proposer(seed: u64, owner: usize) -> World {
    let mut world = running(one_vip(seed, 3), 2);
    world.set_health(1 - owner, false);
    world.run_until(world.now + 6 * SECOND);
    if owner == 0 {
        world.set_health(1, true);
    }

    world.start(2);
    world.set_health(2, false);
    while !world.hosts[1].voter_set().is_some_and(|set| set.step == Step::Prepare) {
        world.run_until(world.now + MS / 10);
        assert!(world.now < 60 * SECOND, "{}", world.log.join("\n"));
    }
    assert!(world.hosts[0].prepares());
    isolate(&mut world, 0);
    world
}

#[test]
fn owner_gets_the_vip_back_if_the_proposer_of_a_third_voter_is_lost() {
    for seed in 0..10 {
        let mut world = prepare_without_its_proposer(seed, 1);
        world.power_off(0);
        let seen = watch(&mut world, 10 * SECOND);
        assert!(seen.gap <= 3000, "{seen:?} {}", world.log.join("\n"));
        assert_eq!(world.holders(world.vips()[0]), [1]);

        let protection = world.engine(1).snapshot(world.local(1)).cluster.protection;
        assert!(protection.ends_with("haclusterd remove n0 --powered-off"), "{protection}");
        world.ask_voters_on(1, remove("n0"));
        world.run_until(world.now + 10 * SECOND);
        assert!(world.votes(2) && !world.votes(0), "{}", world.log.join("\n"));
        assert_eq!(world.holders(world.vips()[0]), [1]);
    }
}

#[test]
fn backup_takes_over_from_the_lost_proposer_of_a_third_voter() {
    for seed in 0..12 {
        let mut world = prepare_without_its_proposer(seed, 0);
        match seed % 3 {
            0 => world.power_off(0),
            1 => world.kill(0),
            _ => {}
        }
        let seen = watch(&mut world, 7 * SECOND);
        assert!(world.holders(world.vips()[0]).contains(&1), "{}", world.log.join("\n"));
        assert!(seen.two == 0 || seed % 3 == 2, "{seen:?} {}", world.log.join("\n"));

        world.heal();
        world.run_until(world.now + 30 * SECOND);
        assert!(world.hosts.iter().all(|host| host.mode == Mode::Quorum), "{}", world.log.join("\n"));
        assert_eq!((world.holders(world.vips()[0]).len(), &world.violations[..]), (1, &[][..]));
    }
}

#[test]
fn silent_proposer_of_a_third_voter_keeps_a_vip_for_which_it_answers() {
    for seed in 0..4 {
        let mut world = running(one_vip(seed, 3), 2);
        world.start(2);
        while world.hosts[1].voter_set().unwrap().step != Step::Prepare {
            // The proposer must not learn that the other voter has confirmed.
            world.hosts[0].is_muted |= world.hosts[0].prepares();
            world.run_until(world.now + MS / 100);
            assert!(world.now < 60 * SECOND, "{}", world.log.join("\n"));
        }

        let seen = watch(&mut world, 20 * SECOND);
        assert_eq!((seen.gap, seen.moves), (0, 0), "{}", world.log.join("\n"));
    }
}

#[test]
fn vip_does_not_keep_moving_to_a_node_whose_kernel_refuses_it() {
    for nodes in [2, 3, 5] {
        let mut world = running(one_vip(3, nodes), nodes);
        world.set_health(0, false);
        world.run_until(world.now + 2 * SECOND);
        world.hosts[0].kernel_adds_nothing = true;
        world.set_health(0, true);
        world.log.clear();

        let seen = watch(&mut world, 300 * SECOND);
        let log = world.log.join("\n");
        assert!(seen.moves <= 3 && seen.gap < 300, "{nodes} nodes: {seen:?} {log}");
        assert_eq!(log.matches("handed over: n0 has").count(), 3, "after 0, 1 and 3 minutes: {log}");

        world.hosts[0].kernel_adds_nothing = false;
        world.reload(0);
        world.run_until(world.now + 5 * SECOND);
        assert_eq!(world.holders(world.vips()[0]), [0], "{}", world.log.join("\n"));
    }
}

#[test]
fn owner_that_cannot_remove_its_address_hands_over() {
    for nodes in [2, 3, 5] {
        let mut world = running(one_vip(4, nodes), nodes);
        world.hosts[0].kernel_refuses = true;
        world.set_health(0, false);
        let seen = watch(&mut world, 10 * SECOND);
        let seen = (seen.gap < 300, seen.two, seen.moves);
        assert_eq!(seen, (true, 0, 1), "{nodes} nodes: {}", world.log.join("\n"));

        world.log.clear();
        world.set_health(0, true);
        world.run_until(world.now + 10 * SECOND);
        let log = world.log.join("\n");
        assert!(!log.contains("handed over"), "the old address is still there: {log}");

        let command = NodeCommand::Move { vip: "vip1000".into(), to: Some("n0".into()), for_s: None };
        let refusal = world.engine(0).validate_command(&command, world.local(0)).unwrap_err();
        assert!(refusal.contains("does not remove the VIP's old address"), "{refusal}");

        world.hosts[0].kernel_refuses = false;
        let seen = watch(&mut world, 10 * SECOND);
        let log = world.log.join("\n");
        assert_eq!((seen.gap < 300, seen.two), (true, 0), "{nodes} nodes: {log}");
        assert_eq!(world.holders(world.vips()[0]), [0], "{nodes} nodes: {log}");
    }
}

#[test]
fn network_split_while_a_voter_is_removed_causes_no_second_owner() {
    for after in (0..3 * SECOND).step_by(100_000) {
        let mut world = running(one_vip(after, 4), 4);
        world.kill(1);
        world.run_until(world.now + 2 * SECOND);
        world.ask_voters(VoterRequest::Expel { name: "n1".into(), force: true, is_off: false });
        world.run_until(world.now + after);
        isolate(&mut world, 0);
        let seen = watch(&mut world, 5 * SECOND);
        assert_eq!(seen.two, 0, "{after}: {}", world.log.join("\n"));
    }
}

#[test]
fn removed_owner_is_replaced_within_a_lease() {
    let mut world = running(one_vip(2, 5), 5);
    world.set_health(0, false);
    world.run_until(world.now + 6 * SECOND);
    let owner = world.holders(world.vips()[0])[0];

    // Probes are rare, so the owner must have answered one just now.
    for at in (0..5).filter(|at| *at != owner) {
        world.feed(at, Input::AddressAnswered { vip: world.vips()[0], mac: mac(owner) });
    }

    world.ask_voters(VoterRequest::Expel { name: format!("n{owner}"), force: true, is_off: false });
    let seen = watch(&mut world, 10 * SECOND);
    assert!(seen.gap < 700 && seen.two == 0 && seen.moves > 0, "{seen:?} {}", world.log.join("\n"));
}

/// Someone loads a large blocklist on the owner. Until that is done, the kernel cannot renew the fence.
#[test]
fn owner_with_a_locked_ruleset_hands_over_before_its_fence_closes() {
    for nodes in [2, 3] {
        let mut world = running(one_vip(4, nodes), nodes);
        world.lock_ruleset(0, 2 * SECOND);
        let seen = watch(&mut world, SECOND);
        assert!(seen.gap < 100 && seen.two == 0, "{nodes} nodes: {seen:?} {}", world.log.join("\n"));
    }
}

/// Hooks pass the term to storage or cloud systems, which refuse smaller terms.
#[test]
fn terms_rise_after_all_nodes_lose_power() {
    for nodes in [1, 2, 3, 5] {
        let mut world = running(one_vip(6, nodes), nodes);
        for _ in 0..4 {
            world.set_health(0, false);
            world.run_until(world.now + SECOND);
            world.set_health(0, true);
            world.run_until(world.now + SECOND);
        }
        let term = |world: &World| world.term(world.vips()[0]).unwrap();
        let before = term(&world);
        (0..nodes).for_each(|at| world.power_off(at));
        world.run_until(world.now + SECOND);
        (0..nodes).for_each(|at| world.start(at));
        world.run_until(world.now + 12 * SECOND);
        assert!(term(&world) > before, "{nodes} nodes: {}", world.log.join("\n"));
    }
}

/// A delayed voter answers the adverts of an incarnation that has ended.
#[test]
fn answers_to_an_earlier_incarnation_do_not_count() {
    for seed in 0..40 {
        let mut world = running(one_vip(seed, 3), 3);
        for _ in 0..2 {
            world.kill(0);
            world.run_until(world.now + 50 * MS);
            world.slow_answers = Some(200 * MS);
            world.start(0);
            world.run_until(world.now + (60 + seed * 2) * MS);
        }
        isolate(&mut world, 0);
        let seen = watch(&mut world, 2 * SECOND);
        assert_eq!(seen.two, 0, "seed {seed}: {}", world.log.join("\n"));
    }
}

/// A slow disk must not cost the owner its lease when the voters change.
#[test]
fn owner_keeps_its_vip_while_a_voter_is_added() {
    let mut world = running(one_vip(4, 4), 4);
    world.ask_voters(VoterRequest::Add { name: "n3".into(), witness: false });
    let seen = watch(&mut world, 6 * SECOND);
    assert_eq!((seen.gap, seen.moves), (0, 0), "{}", world.log.join("\n"));
    assert!(world.votes(3));
}

/// The daemon is killed while its host is cut off. The next incarnation finds a fence that is about to close.
#[test]
fn resumed_lease_ends_with_the_fence() {
    for seed in 0..20 {
        let mut world = running(one_vip(seed, 3), 3);
        isolate(&mut world, 0);
        world.run_until(world.now + 270 * MS + seed * MS);
        world.kill(0);
        world.run_until(world.now + 20 * MS);
        world.start(0);
        let seen = watch(&mut world, 2 * SECOND);
        assert_eq!(seen.two, 0, "seed {seed}: {}", world.log.join("\n"));
    }
}

/// The fence closes between the reading of its state and the start of the engine.
#[test]
fn address_that_can_no_longer_be_resumed_is_removed() {
    let world = running(one_vip(1, 3), 3);
    let (vip, now) = (world.vips()[0], world.local(0));
    let mut resume_state = world.resume_state(0);
    resume_state.open_until[0].1 = now;
    let actions = world.new_engine(0, &resume_state).handle(Input::Deadline, now);
    assert!(actions.contains(&Action::Remove(vip)), "{actions:?}");
}

#[test]
fn nothing_is_resumed_under_a_different_voter_set() {
    let world = running(one_vip(1, 3), 3);
    let (vip, now) = (world.vips()[0], world.local(0));
    let mut resume_state = world.resume_state(0);
    assert!(matches!(world.new_engine(0, &resume_state).owner(vip, now), Owner::Us { .. }));
    resume_state.memory.voters.version -= 1;
    assert_eq!(world.new_engine(0, &resume_state).owner(vip, now), Owner::Nobody);
}

/// The next voter set, without this node, relies on that.
#[test]
fn node_that_leaves_grants_nothing() {
    let world = running(one_vip(1, 3), 3);
    let now = world.local(1);
    let mut engine = world.new_engine(1, &ResumeState::default());
    let advert = |seq| {
        let record = world.hosts[0].engine.as_ref().unwrap().record();
        let advert = Advert {
            incarnation: record.incarnation,
            seq,
            voters: world.hosts[0].voters().unwrap(),
            session: 0,
            resumes: None,
            held_down_ms: 0,
            unhealthy: false,
            pause_s: 1,
            bids: Arc::default(),
        };
        Input::Message { from: record.node, message: Message::Advert(advert) }
    };
    let mut refusal = |input, ms| {
        let actions = engine.handle(input, now + Duration::from_millis(ms));
        actions.into_iter().find_map(|action| match action {
            Action::Send { message: Message::Answer(answer), .. } => Some(answer.refusal),
            _ => None,
        })
    };
    assert_eq!(refusal(advert(1), 1000), Some(None));
    refusal(Input::Shutdown { leave: true }, 1001);
    assert_eq!(refusal(advert(2), 1100), Some(None), "another voter may stop at the same moment");
    refusal(Input::Deadline, 1500);
    assert_eq!(refusal(advert(3), 1501), None, "it must not answer");
}

/// For example, a broken configuration was deployed to all hosts.
#[test]
fn vip_has_an_owner_even_if_every_nginx_dies() {
    for (seed, nodes) in [(1, 2), (2, 3), (3, 3), (4, 5)] {
        let mut world = running(one_vip(seed, nodes), nodes);
        (0..nodes).for_each(|at| world.set_health(at, false));
        let seen = watch(&mut world, SECOND);
        assert!(seen.two == 0 && seen.gap < 500, "{seen:?} {}", world.log.join("\n"));
        let seen = watch(&mut world, 10 * SECOND);
        assert_eq!((seen.gap, seen.moves), (0, 0), "{}", world.log.join("\n"));
        (0..nodes).for_each(|at| world.power_off(at));
        (0..nodes).for_each(|at| world.start(at));
        world.run_until(world.now + 5 * SECOND);
        assert_eq!(watch(&mut world, 5 * SECOND).gap, 0, "after a power failure: {}", world.log.join("\n"));
        world.set_health(1, true);
        world.run_until(world.now + SECOND);
        assert_eq!(world.holders(world.vips()[0]), [1], "{}", world.log.join("\n"));
    }
}

/// With some seeds, the first owner's last verdict overtakes the advert with its release.
#[test]
fn next_owner_knows_that_the_vip_was_unreachable() {
    for seed in 0..20 {
        let mut world = running(one_vip(seed, 5), 5);
        world.hosts[0].firewall = Firewall::Closed;
        assert_eq!(watch(&mut world, 15 * SECOND).moves, 1, "seed {seed}");
        world.hosts.iter_mut().for_each(|host| host.firewall = Firewall::Closed);
        assert_eq!(watch(&mut world, 15 * SECOND).moves, 0, "seed {seed}: {}", world.log.join("\n"));
    }
}

#[test]
fn unreachable_vip_moves_at_most_once_in_ten_minutes() {
    for seed in 0..3 {
        let mut world = running(one_vip(seed, 5), 5);
        world.hosts[0].firewall = Firewall::Closed;
        let seen = watch(&mut world, 15 * SECOND);
        assert_eq!((seen.moves, seen.two), (1, 0), "seed {seed}: {}", world.log.join("\n"));
        world.hosts.iter_mut().for_each(|host| host.firewall = Firewall::Closed);
        let seen = watch(&mut world, 300 * SECOND);
        assert_eq!((seen.moves, seen.gap), (0, 0), "seed {seed}: {}", world.log.join("\n"));
        world.hosts.iter_mut().for_each(|host| host.firewall = Firewall::Open);
        world.run_until(world.now + 700 * SECOND);
        assert_eq!(world.holders(world.vips()[0]), [0], "seed {seed}: {}", world.log.join("\n"));
    }
}

#[test]
fn single_wrong_observer_does_not_move_the_vip() {
    for (seed, nodes) in [(1, 2), (2, 3), (3, 4), (4, 5)] {
        let mut world = running(one_vip(seed, nodes), nodes);
        for observer in 1..nodes {
            world.hosts[observer].cannot_reach_vips = true;
            let seen = watch(&mut world, 20 * SECOND);
            assert_eq!((seen.moves, seen.gap), (0, 0), "{nodes} nodes: {}", world.log.join("\n"));
            world.hosts[observer].cannot_reach_vips = false;
        }
    }
}

/// A host that finishes connections is bound to the voters like an owner.
#[test]
fn host_that_finishes_connections_falls_silent_within_a_lease() {
    for seed in 0..20 {
        let mut world = running(one_vip(seed, 3), 3);
        world.set_health(0, false);
        world.run_until(world.now + 10 * MS);
        assert!(!world.hosts[0].finishing.is_empty(), "seed {seed}: {}", world.log.join("\n"));
        isolate(&mut world, 0);
        world.run_until(world.now + 500 * MS);
        let now = world.local(0);
        let silent = world.hosts[0].finishing.values().all(|until| *until <= now);
        assert!(silent, "seed {seed}: {}", world.log.join("\n"));
    }
}

/// The owner loses its vote, and is cut off before it learns that. Its lease goes on.
#[test]
fn two_voters_wait_for_the_lease_of_a_former_voter() {
    let mut world = running(Plan { timers: WAN, ..one_vip(1, 3) }, 3);
    world.ask_voters_on(1, VoterRequest::Remove { name: "n0".into() });
    let end = world.now + 10 * SECOND;
    while world.hosts[1].disk.as_ref().unwrap().1.accepted.is_none() && world.now < end {
        world.run_until(world.now + MS / 10);
    }
    isolate(&mut world, 0);
    let seen = watch(&mut world, 10 * SECOND);
    assert_eq!(
        (seen.two, seen.moves, world.hosts[1].mode),
        (0, 1, Mode::TwoNode),
        "{}",
        world.log.join("\n")
    );
}

#[test]
fn connections_of_a_removed_node_are_closed_also_after_a_restart() {
    let mut world = running(one_vip(1, 3), 3);
    world.power_off(2);
    world.run_until(world.now + SECOND);
    world.ask_voters(remove("n2"));
    world.run_until(world.now + 5 * SECOND);
    let actions = world.new_engine(0, &ResumeState::default()).handle(Input::Deadline, world.local(0));
    assert!(actions.contains(&Action::Dismiss(vec![world.id(2)])), "{actions:?}");
}
