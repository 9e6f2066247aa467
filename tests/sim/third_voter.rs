//! Two voters get a third one, or three become two (S3, S4, P1).

use super::clusters::{WAN, isolate, one_vip, remove, running, watch};
use super::*;
use haclusterd_proto::cluster::Step;

/// The owner has a longer lease than the other nodes. When the third voter has been added, its daemon hangs or it is
/// cut off.
#[test]
fn different_leases_cause_no_second_owner_when_a_third_voter_is_added() {
    for hangs in [true, false] {
        for seed in part_of(0..60) {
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
    for seed in part_of(0..10) {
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
    for seed in part_of(0..12) {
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

/// A slow disk must not cost the owner its lease when the voters change.
#[test]
fn owner_keeps_its_vip_while_a_voter_is_added() {
    let mut world = running(one_vip(4, 4), 4);
    world.ask_voters(VoterRequest::Add { name: "n3".into(), witness: false });
    let seen = watch(&mut world, 6 * SECOND);
    assert_eq!((seen.gap, seen.moves), (0, 0), "{}", world.log.join("\n"));
    assert!(world.votes(3));
}

/// S8
#[test]
fn owner_tells_nobody_of_new_voters_before_its_kernel_has_the_shorter_lease() {
    use haclusterd_engine::{Action, Input};
    use haclusterd_proto::cluster::{Message, VoterSet};

    let world = running(one_vip(4, 4), 4);
    let present = world.hosts[0].voter_set().unwrap();
    let voters = (0..4).map(|at| world.id(at)).collect();
    let next = VoterSet { version: present.version + 1, voters, ..present.clone() };

    let (mut owner, now) = (world.engine(0).clone(), world.local(0));
    let mut advertises = |input| {
        let actions = owner.handle(input, now);
        actions.iter().any(|action| matches!(action, Action::Send { message: Message::Advert(_), .. }))
    };
    assert!(!advertises(Input::Voters(next)));
    assert!(advertises(Input::Installed(vec![(world.vips()[0], Ok(()))])));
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
