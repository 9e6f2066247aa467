use super::*;
use crate::election::succession::{Member, Presence};
use haclusterd_proto::ClusterId;
use std::collections::BTreeSet;

const LEASE: Duration = Duration::from_millis(500);
const CLUSTER: ClusterId = ClusterId([1; 16]);

fn node(n: u8) -> NodeId {
    NodeId([n; 16])
}

fn at(ms: u64) -> Instant {
    Instant::from_micros(ms * 1000)
}

fn other(n: u8, stamp: VoterSetId) -> VoterCandidate {
    VoterCandidate { node: node(n), alive: true, left: false, stamp }
}

/// The node itself, the `others`, and the remaining voters, which are absent.
fn roster(voters: &Voters, others: &[VoterCandidate]) -> Roster {
    let mut nodes = BTreeSet::from([voters.me]);
    nodes.extend(&voters.set().unwrap().voters);
    nodes.extend(others.iter().map(|other| other.node));

    let member = |node| {
        let presence = match others.iter().find(|other| other.node == node) {
            _ if node == voters.me => Presence::Steady,
            Some(other) if other.left => Presence::Left,
            Some(other) if other.alive && other.stamp == voters.stamp => Presence::Steady,
            Some(other) if other.alive => Presence::Changing,
            _ => Presence::Absent,
        };
        Member { presence, ..Member::steady(node, voters.is_witness(node)) }
    };

    Roster { members: nodes.into_iter().map(member).collect(), voters_max: 3, ..Roster::default() }
}

fn proposal(voters: &mut Voters, others: &[VoterCandidate], ms: u64) -> Option<VoterSet> {
    voters.next(&roster(voters, others), false, others, LEASE, at(ms))
}

fn give_up(voters: &mut Voters, ms: u64) -> Option<&str> {
    voters.give_up(&roster(voters, &[]), &[], LEASE, at(ms))
}

/// Has the node propose its next version, if there is one, which is then decided.
fn advance(voters: &mut Voters, others: &[VoterCandidate], ms: u64) -> Option<VoterSet> {
    let set = proposal(voters, others, ms)?;
    voters.adopt(set.clone(), at(ms));
    Some(set)
}

fn three() -> VoterSet {
    VoterSet { voters: vec![node(1), node(2), node(3)], version: 4, ..VoterSet::first(CLUSTER, node(1)) }
}

#[test]
fn one_voter_becomes_three_by_way_of_two_and_a_prepare() {
    let mut voters = Voters::new(node(1), Some(VoterSet::first(CLUSTER, node(1))), at(0));
    assert_eq!(voters.mode(), Mode::Single);

    let one = voters.stamp();
    assert_eq!(advance(&mut voters, &[other(2, one)], 500), None, "not settled yet");
    advance(&mut voters, &[other(2, one)], 1500).unwrap();
    assert_eq!(voters.mode(), Mode::TwoNode);

    let two = voters.stamp();
    assert_eq!(
        advance(&mut voters, &[other(2, two), other(3, two)], 1600),
        None,
        "a majority has acted by it for too short a time"
    );
    let prepare = advance(&mut voters, &[other(2, two), other(3, two)], 3000).unwrap();
    assert_eq!((prepare.step, voters.mode(), voters.stamp()), (Step::Prepare, Mode::TwoNode, two));
    assert!(voters.is_newer_than(two) && !voters.is_newer_than(prepare.stamp()));

    assert_eq!(advance(&mut voters, &[other(2, two), other(3, prepare.stamp())], 3001), None);
    let commit = advance(&mut voters, &[other(2, prepare.stamp())], 3002).unwrap();
    assert_eq!((commit.step, voters.mode()), (Step::Commit, Mode::Quorum));
    assert_eq!(commit.voters, [node(1), node(2), node(3)]);
}

#[test]
fn no_third_voter_is_added_while_one_of_two_is_silent() {
    let pair = VoterSet { voters: vec![node(1), node(2)], ..three() };
    let stamp = pair.stamp();
    let mut voters = Voters::new(node(1), Some(pair), at(0));
    advance(&mut voters, &[other(2, stamp), other(3, stamp)], 0);
    let silent = VoterCandidate { alive: false, ..other(2, stamp) };
    assert_eq!(advance(&mut voters, &[silent, other(3, stamp)], 5000), None);
    assert_eq!(advance(&mut voters, &[other(2, stamp), other(3, stamp)], 5000).unwrap().step, Step::Prepare);
}

#[test]
fn prepare_ends_if_a_version_with_the_earlier_voters_replaces_it() {
    let pair = VoterSet { voters: vec![node(1), node(2)], ..three() };
    let others = [other(2, pair.stamp()), other(3, pair.stamp())];
    let mut voters = Voters::new(node(1), Some(pair.clone()), at(0));
    advance(&mut voters, &others, 0);
    advance(&mut voters, &others, 5000);
    assert!(voters.is_preparing());
    voters.adopt(pair, at(6000));
    assert!(!voters.is_preparing());
}

#[test]
fn voter_that_left_is_replaced_or_removed() {
    let stamp = three().stamp();
    let gone = VoterCandidate { left: true, ..other(3, stamp) };
    let mut voters = Voters::new(node(1), Some(three()), at(0));
    assert_eq!(advance(&mut voters, &[other(2, stamp), gone], 0), None, "not settled yet");
    let four = advance(&mut voters.clone(), &[other(2, stamp), gone, other(4, stamp)], 2000).unwrap();
    assert_eq!(four.voters.len(), 4);
    let two = advance(&mut voters, &[other(2, stamp), gone], 2000).unwrap();
    assert_eq!(two.voters, [node(1), node(2)]);
}

#[test]
fn operators_change_waits_until_the_last_version_has_settled() {
    let stamp = three().stamp();
    let all = [other(2, stamp), other(3, stamp), other(4, stamp)];
    let mut voters = Voters::new(node(1), Some(three()), at(0));
    voters.request_change(
        VoterChange::Add { node: node(4), witness: true },
        "lb4 becomes a voter".into(),
        at(0),
    );
    assert_eq!(advance(&mut voters, &all, 0), None);
    assert_eq!(voters.pending_change(), Some("lb4 becomes a voter"));
    let four = advance(&mut voters, &all, 2000).unwrap();
    assert_eq!((four.voters.len(), four.witnesses, four.chosen), (4, vec![node(4)], true));
    assert_eq!(voters.pending_change(), None);
}

#[test]
fn change_that_cannot_begin_ends_before_its_command() {
    let mut voters = Voters::new(node(1), Some(three()), at(0));
    voters.request_change(VoterChange::Remove(node(3)), "lb3".into(), at(0));
    assert_eq!(advance(&mut voters, &[], 20_000), None, "no adverts from a majority");
    assert_eq!(give_up(&mut voters, 24_999), None);
    assert!(give_up(&mut voters, 25_000).unwrap().ends_with("too few voters have agreed"));
}

/// Two operators each remove the other one's node at the same time.
#[test]
fn last_voter_is_never_removed() {
    let pair = VoterSet { voters: vec![node(1), node(2)], ..three() };
    for change in [VoterChange::Remove(node(1)), VoterChange::Expel(node(1))] {
        let mut voters = Voters::new(node(2), Some(pair.clone()), at(0));
        voters.request_change(change, "lb1".into(), at(0));
        assert_eq!(give_up(&mut voters, 1), None);
        let first = VoterSet { version: 5, voters: vec![node(1)], proposer: node(1), ..three() };
        let stamp = first.stamp();
        voters.adopt(first, at(1));
        assert_eq!(advance(&mut voters, &[other(1, stamp)], 2), None);
        assert_eq!(advance(&mut voters, &[other(1, stamp)], 9000), None);
        assert!(give_up(&mut voters, 9000).unwrap().ends_with("another change of the voters came first"));
    }
}

#[test]
fn removal_of_one_of_three_voters_waits_for_the_other_two() {
    let stamp = three().stamp();
    let mut voters = Voters::new(node(1), Some(three()), at(0));
    advance(&mut voters, &[other(2, stamp)], 0);
    voters.request_change(VoterChange::Expel(node(3)), String::new(), at(1000));
    let prepare = advance(&mut voters, &[other(2, stamp)], 2000).unwrap();
    assert_eq!(prepare.step, Step::Prepare);
    for ms in [2001, 9000, 30_000] {
        assert_eq!(advance(&mut voters, &[other(2, stamp)], ms), None, "lb2 may still grant to lb3");
    }
    voters.request_change(VoterChange::Expel(node(3)), String::new(), at(31_000));
    assert_eq!(advance(&mut voters, &[other(2, stamp)], 40_000), None, "also if it is requested again");
    assert_eq!(advance(&mut voters, &[other(2, prepare.stamp())], 41_000).unwrap().step, Step::Commit);
}

#[test]
fn two_voters_need_each_other_until_a_removed_one_is_replaced() {
    let mut voters = Voters::new(node(1), Some(three()), at(0));
    let others = |stamp| [other(2, stamp), other(4, stamp)];
    advance(&mut voters, &others(three().stamp()), 0);
    voters.request_change(VoterChange::Expel(node(3)), "lb3 is removed".into(), at(0));

    let two = advance(&mut voters, &others(three().stamp()), 1000).unwrap();
    assert_eq!((&two.voters[..], &two.removed[..]), (&[node(1), node(2)][..], &[node(3)][..]));
    assert_eq!((voters.mode(), voters.pending_change()), (Mode::Quorum, None));

    assert_eq!(advance(&mut voters, &others(two.stamp()), 1500), None);
    let next = advance(&mut voters, &others(two.stamp()), 2500).unwrap();
    assert_eq!((next.step, next.voters), (Step::Plain, vec![node(1), node(2), node(4)]));
}

#[test]
fn removed_nodes_stay_removed_after_240_more_removals() {
    let roster = roster(&Voters::new(node(1), Some(three()), at(0)), &[]);
    let expel = |set: VoterSet, n| with_change(&set, &VoterChange::Expel(node(n)), &roster);
    let set = (10..=250).fold(three(), expel);
    assert!(set.is_sound() && set.removed.len() == 241 && set.removed[0] == node(10));
}

#[test]
fn recovery_waits_for_no_other_node() {
    let mut voters = Voters::new(node(1), Some(three()), at(0));
    voters.request_change(VoterChange::Recover(vec![node(1)]), String::new(), at(0));
    let alone = advance(&mut voters, &[], 1).unwrap();
    assert_eq!((alone.step, alone.voters, voters.mode()), (Step::Recover, vec![node(1)], Mode::Single));
}

#[test]
fn two_voters_prepare_before_they_need_a_majority() {
    let pair = VoterSet { voters: vec![node(1), node(2)], ..three() };
    let stamp = pair.stamp();
    let mut voters = Voters::new(node(1), Some(pair), at(0));
    let propose = |voters: &mut Voters, others: &[VoterCandidate], ms| {
        let roster = Roster { is_always_strict: true, ..roster(voters, others) };
        voters.next(&roster, false, others, LEASE, at(ms))
    };
    propose(&mut voters, &[other(2, stamp)], 0);
    let prepare = propose(&mut voters, &[other(2, stamp)], 2000).unwrap();
    assert_eq!((prepare.step, prepare.strict), (Step::Prepare, true));
    voters.adopt(prepare.clone(), at(2001));
    assert_eq!(voters.mode(), Mode::TwoNode);
    let commit = propose(&mut voters, &[other(2, prepare.stamp())], 2002).unwrap();
    voters.adopt(commit, at(2003));
    assert_eq!(voters.mode(), Mode::Quorum);
}

#[test]
fn node_that_restarts_during_a_prepare_returns_to_two_voters() {
    let pair = VoterSet { voters: vec![node(1), node(2)], ..three() };
    let prepare = VoterSet {
        step: Step::Prepare,
        version: 5,
        confirm: pair.voters.clone(),
        proposer: node(1),
        ..three()
    };
    let mut voters = Voters::new(node(1), Some(prepare.clone()), at(0));
    let next = advance(&mut voters, &[], 1).unwrap();
    assert_eq!((next.step, &next.voters, voters.mode()), (Step::Plain, &pair.voters, Mode::TwoNode));

    let confirms = [other(2, prepare.stamp())];
    let mut voters = Voters::new(node(1), Some(prepare.clone()), at(0));
    let steps = [1, 19_000, 20_000].map(|ms| proposal(&mut voters, &confirms, ms).unwrap().step);
    assert_eq!(steps, [Step::Commit, Step::Commit, Step::Plain], "also if Commit is never decided");

    let new_witness = VoterSet { witnesses: vec![node(3)], ..prepare.clone() };
    let mut voters = Voters::new(node(1), Some(new_witness), at(0));
    assert!(advance(&mut voters, &[], 1).is_some_and(|next| next.witnesses.is_empty()));
    assert!(voters.is_witness(node(3)), "also without a vote");
    assert_eq!(voters.set().unwrap().voters, pair.voters);

    let mut other = Voters::new(node(2), Some(prepare), at(0));
    assert_eq!(advance(&mut other, &[], 60_000), None, "only the proposer ends it");
    other.request_change(VoterChange::Remove(node(3)), String::new(), at(60_000));
    assert_eq!(advance(&mut other, &[], 61_000), None, "also if an operator requests a change elsewhere");
}

#[test]
fn voter_with_the_lowest_id_proposes_unless_an_operator_has_asked_another_node() {
    let stamp = three().stamp();
    let mut voters = Voters::new(node(2), Some(three()), at(0));
    let others = [other(1, stamp), other(3, stamp)];
    assert!(!voters.is_responsible(false, &others));
    assert!(voters.is_responsible(false, &[other(3, stamp)]));
    assert!(!voters.is_responsible(true, &[other(3, stamp)]), "it leaves");
    voters.request_change(VoterChange::Remove(node(3)), String::new(), at(0));
    assert_eq!(advance(&mut voters, &others, 1), None);
    assert!(advance(&mut voters, &others, 2000).is_some());
}

#[test]
fn change_is_proposed_again_if_another_one_came_first() {
    let stamp = three().stamp();
    let others = |stamp| [other(2, stamp), other(3, stamp), other(4, stamp), other(5, stamp)];
    let mut voters = Voters::new(node(1), Some(three()), at(0));
    voters.request_change(VoterChange::Add { node: node(4), witness: false }, String::new(), at(0));
    advance(&mut voters, &others(stamp), 0);
    assert!(proposal(&mut voters, &others(stamp), 2000).is_some());
    let first = VoterSet {
        version: 5,
        voters: vec![node(1), node(2), node(3), node(5)],
        proposer: node(2),
        ..three()
    };
    assert!(voters.adopt(first.clone(), at(2001)) && voters.pending_change().is_some());
    advance(&mut voters, &others(first.stamp()), 2002);
    let next = advance(&mut voters, &others(first.stamp()), 4000).unwrap();
    assert!(next.contains(node(4)) && next.contains(node(5)) && voters.pending_change().is_none());
}
