//! The record of a node that has left says nothing about the host that has joined again.

use super::sites::Site;
use haclusterd_engine::Input;
use haclusterd_proto::NodeId;
use haclusterd_proto::control::VipState;
use haclusterd_proto::member::MemberRecord;
use haclusterd_sim::world::{SECOND, mac};

/// A site whose owner, n0, has had a lower node ID and this name before.
fn rejoined(name: &str, leaving: bool) -> Site {
    let mut site = Site::on_lan(1);
    let present = site.world.engine(0).record().clone();
    let old =
        MemberRecord { node: NodeId([0; 16]), name: name.into(), macs: vec![mac(0)], leaving, ..present };
    (0..3).for_each(|at| site.world.feed(at, Input::Member(Box::new(old.clone()))));
    site
}

#[test]
fn owner_is_no_conflict_with_its_old_record() {
    for has_left in [true, false] {
        rejoined("old", has_left).stays(10 * SECOND, |site| site.all_show(VipState::Active));
    }
}

#[test]
fn name_that_is_used_again_stands_for_the_new_node() {
    let mut site = rejoined("n0", true);
    site.stays(5 * SECOND, Site::is_ok);
    for at in 0..3 {
        let members = site.world.engine(at).snapshot(site.world.local(at)).members;
        assert_eq!(members.iter().map(|member| &member.name).collect::<Vec<_>>(), ["n0", "n1", "n2"]);
    }
    assert!(!site.world.log.concat().contains("two members are named"));
}

#[test]
fn move_ends_when_its_target_leaves() {
    let mut site = Site::on_lan(1);
    site.move_to(2, false).unwrap();
    site.until_served_by(2, SECOND);
    site.world.stop(2, true);
    site.run(15 * SECOND);
    assert_eq!(site.status(0).moved_to, None);
}

#[test]
fn member_that_was_lost_before_a_start_has_failed_there_too() {
    let mut site = Site::on_lan(1);
    let record = site.world.engine(2).record().clone();
    site.world.power_off(2);
    site.world.kill(1);
    site.world.start(1);
    site.world.feed(1, Input::Member(Box::new(record)));
    site.run(5 * SECOND);

    let state = |at| site.world.engine(at).snapshot(site.world.local(at)).members[2].state;
    assert_eq!(state(1), state(0));
}
