//! Both hosts of a pair have owned the VIP, and meet again.

use super::clusters::{isolate, one_vip, running, watch};
use super::*;
use haclusterd_engine::Config;
use haclusterd_sim::sessions::Fate;
use haclusterd_sim::world::Micros;
use std::collections::BTreeSet;

struct Pair {
    world: World,
    owner: usize,
    backup: usize,
}

impl Pair {
    /// As in README, with equal priorities. The seed selects the owner, so the hash prefers it in half of the cases.
    fn new(seed: u64) -> Pair {
        let mut world = World::new(one_vip(seed, 2));
        world.adjust = |_, config: &mut Config| {
            config.record.base_priority = 100;
            config.vips[0].finish = Duration::from_secs(600);
        };
        world.compare_every = Some(5);
        (0..2).for_each(|at| world.start(at));
        world.run_until(12 * SECOND);

        let owner = seed as usize % 2;
        for is_healthy in [false, true] {
            world.set_health(1 - owner, is_healthy);
            world.run_until(world.now + 6 * SECOND + seed * 7 * MS);
        }
        assert_eq!(world.holders(world.vips()[0]), [owner]);
        Pair { world, owner, backup: 1 - owner }
    }

    fn cut_off(&mut self, at: usize, span: Micros) {
        self.world.hosts[at].is_cut_off = true;
        self.world.run_sessions(span);
    }

    /// `lag`: for so long, only ARP passes.
    fn heal(&mut self, lag: Micros) {
        self.world.hosts.iter_mut().for_each(|host| host.is_cut_off = false);
        self.world.cut.clear();
        self.world.loses = |_| true;
        self.world.run_sessions(lag);
        self.world.loses = |_| false;
        self.world.run_sessions(8 * SECOND);
    }

    fn only_owner(&self) -> usize {
        let [owner] = self.world.holders(self.world.vips()[0])[..] else { panic!("{}", self.log()) };
        assert_eq!(self.world.violations, [""; 0]);
        owner
    }

    fn log(&self) -> String {
        format!("seed {}:\n{}", self.world.plan.seed, self.world.log.join("\n"))
    }

    /// The previous and the new owner in the last line of `history`. All notes with one term and owner are one line.
    fn last_move(&self) -> (String, String) {
        let mut seen = BTreeSet::new();
        let mut lines = self.world.history.clone();
        lines.retain(|change| seen.insert((change.term, change.to.clone())));

        let last = lines.pop().unwrap();
        (last.from.unwrap_or_default(), last.to)
    }
}

fn new_pair(seed: u64) -> Pair {
    let mut pair = Pair::new(seed);
    pair.world.open_sessions(pair.owner);
    pair
}

#[test]
fn returning_owner_gives_way_without_an_announcement_or_a_reset() {
    for seed in part_of(0..24) {
        let mut pair = new_pair(seed);
        let Pair { owner, backup, .. } = pair;
        let is_paused = seed % 4 >= 2;
        if is_paused {
            // An advert that waits for the host would hide the silence from it.
            pair.cut_off(owner, 2 * MS);
            pair.world.pause(owner);
        }
        pair.cut_off(owner, [700, 4000, 20_000][seed as usize % 3] * MS);
        pair.world.open_sessions(backup);

        pair.world.hosts[owner].announcements.clear();
        if is_paused {
            pair.world.resume(owner);
            pair.world.run_until(pair.world.now + MS);
        }
        pair.heal(seed / 12 * 300 * MS);

        assert_eq!(pair.only_owner(), backup, "{}", pair.log());
        assert_eq!(pair.world.hosts[owner].announcements, [0; 0], "{}", pair.log());
        assert_eq!(pair.world.fates()[2..], [Fate::Works; 2], "{}", pair.log());
    }
}

#[test]
fn owner_that_gives_way_before_adverts_arrive_still_finishes_its_connections() {
    for seed in 0..4 {
        let mut pair = new_pair(seed);
        pair.cut_off(pair.owner, SECOND);
        pair.world.open_sessions(pair.backup);
        pair.heal(1500 * MS);

        pair.only_owner();
        assert_eq!(pair.world.fates(), [Fate::Works; 4], "{}", pair.log());
    }
}

#[test]
fn owner_that_gives_way_finishes_nothing_without_a_reset_delay() {
    let mut pair = new_pair(0);
    pair.world.reset_delay = Duration::ZERO;
    (0..2).for_each(|at| pair.world.reload(at));
    pair.cut_off(pair.owner, SECOND);
    pair.heal(0);

    assert_eq!(pair.only_owner(), pair.backup);
    assert_eq!(pair.world.hosts[pair.owner].resets, 1, "{}", pair.log());
}

#[test]
fn backup_that_was_cut_off_draws_no_client_and_resets_none() {
    for seed in part_of(0..12) {
        let mut pair = new_pair(seed);
        pair.world.hosts[pair.backup].announcements.clear();
        pair.cut_off(pair.backup, (500 + seed * 370) * MS);
        pair.heal(seed % 3 * 400 * MS);

        assert_eq!(pair.only_owner(), pair.owner, "{}", pair.log());
        assert_eq!(pair.world.hosts[pair.backup].announcements.len(), 1, "{}", pair.log());
        assert_eq!(pair.world.fates(), [Fate::Works; 2], "{}", pair.log());
    }
}

/// Neither side can know where the clients were.
#[test]
fn rank_decides_if_both_sides_of_a_split_had_neighbors() {
    let mut world = running(Plan { preempt: false, ..one_vip(1, 2) }, 2);
    isolate(&mut world, 0);
    world.run_until(world.now + 2 * SECOND);
    world.cut.clear();

    assert_eq!(watch(&mut world, 3 * SECOND).gap, 0);
    assert_eq!(world.holders(world.vips()[0]), [0]);
}

#[test]
fn history_ends_with_the_owner_that_remains() {
    let faults: [fn(&mut Pair); 4] = [
        |pair| pair.cut_off(pair.owner, 2 * SECOND),
        |pair| pair.cut_off(pair.backup, 2 * SECOND),
        |pair| {
            isolate(&mut pair.world, 0);
            pair.world.run_sessions(2 * SECOND);
        },
        // A switch restarts, and only forwards some time after its links are up.
        |pair| {
            for is_up in [false, true] {
                (0..2).for_each(|at| pair.world.hosts[at].is_cut_off = true);
                (0..2).for_each(|at| pair.world.set_link(at, is_up));
                pair.world.run_sessions(4 * SECOND);
            }
        },
    ];

    for fault in faults {
        for seed in part_of(0..6) {
            let mut pair = new_pair(seed);
            fault(&mut pair);
            assert_eq!(pair.world.holders(pair.world.vips()[0]), [0, 1]);
            pair.heal([0, SECOND, 16 * SECOND][seed as usize / 2]);

            let owner = pair.only_owner();
            assert_eq!(pair.last_move(), (format!("n{}", 1 - owner), format!("n{owner}")), "{}", pair.log());
        }
    }
}

#[test]
fn resets_are_only_held_back_briefly_if_the_backup_fails() {
    let mut pair = new_pair(0);
    let Pair { world, owner, backup } = &mut pair;
    world.open_sessions(*backup);
    world.pause(*backup);
    world.run_until(world.now + 300 * MS);

    world.run_sessions(10 * MS);
    assert_eq!(world.fates()[2], Fate::Reset);
    assert_eq!(world.holders(world.vips()[0]), [*owner]);
}

#[test]
fn owner_that_returns_too_late_finishes_no_dead_connections() {
    for seed in part_of(0..12) {
        let mut pair = new_pair(seed);
        let owner = pair.owner;
        match seed % 3 {
            0 => pair.cut_off(owner, 6 * SECOND),
            // Messages wait for the host, or are lost.
            kind => {
                pair.world.pause(owner);
                pair.world.run_until(pair.world.now + (kind - 1) * 120 * MS);
                pair.cut_off(owner, 6 * SECOND);
                pair.world.resume(owner);
            }
        }
        pair.heal(seed / 6 * 300 * MS);

        assert_eq!(pair.only_owner(), pair.backup, "{}", pair.log());
        assert!(pair.world.hosts[owner].finishing.is_empty(), "{}", pair.log());
    }
}

#[test]
fn owner_that_gives_way_after_a_long_split_finishes_its_connections() {
    for seed in 0..2 {
        let mut pair = new_pair(seed);
        isolate(&mut pair.world, 0);
        pair.world.run_until(pair.world.now + 6 * SECOND);
        pair.world.open_sessions(pair.backup);
        pair.heal(0);

        let loser = 1 - pair.only_owner();
        assert!(!pair.world.hosts[loser].finishing.is_empty(), "{}", pair.log());
    }
}

#[test]
fn rebooted_backup_with_a_late_port_leaves_the_vip_to_the_owner() {
    for seed in part_of(0..8) {
        let mut pair = new_pair(seed);
        let Pair { owner, backup, .. } = pair;
        pair.world.hosts[owner].has_neighbors = seed % 4 < 2;

        pair.world.stop(backup, false);
        pair.world.run_sessions(10 * SECOND);
        pair.world.hosts[backup].is_cut_off = true;
        pair.world.start(backup);
        pair.cut_off(backup, 15 * SECOND);
        pair.heal(seed / 4 % 2 * SECOND);

        assert_eq!(pair.only_owner(), owner, "{}", pair.log());
    }
}
