//! `haclusterd hand-over`: the VIPs leave before the daemon stops.

use super::clusters::one_vip;
use super::sites::{PRIVATE, Site};
use haclusterd_engine::Input;
use haclusterd_sim::world::SECOND;

fn site(nodes: usize) -> Site {
    let mut site = Site::new(one_vip(1, nodes), None, PRIVATE);
    site.world.adjust = |at, config| config.record.base_priority = 150 - 10 * at as u8;
    (0..nodes).for_each(|at| site.world.reload(at));
    site.stays_served_by(0, 5 * SECOND);
    site
}

#[test]
fn vip_leaves_at_once_and_returns_if_no_stop_follows() {
    for nodes in [2, 3] {
        let mut site = site(nodes);
        site.world.feed(0, Input::HandOver);
        site.until_served_by(1, SECOND / 10);

        site.stays_served_by(1, 115 * SECOND);
        site.until_served_by(0, 15 * SECOND);
    }
}

#[test]
fn next_incarnation_takes_the_vip_back() {
    let mut site = site(3);
    site.world.feed(0, Input::HandOver);
    site.until_served_by(1, SECOND / 10);

    site.world.stop(0, false);
    site.run(5 * SECOND);
    site.world.start(0);
    site.until_served_by(0, 15 * SECOND);
}
