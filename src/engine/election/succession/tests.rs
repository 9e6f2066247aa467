use super::*;
use Presence::*;
use haclusterd_proto::ClusterId;
use haclusterd_proto::cluster::VoterSet;

fn node(n: usize) -> NodeId {
    NodeId([u8::try_from(n).unwrap() + 1; 16])
}

fn roster(all: &[Presence]) -> Roster {
    let member =
        |(n, presence): (usize, &Presence)| Member { presence: *presence, ..Member::steady(node(n), false) };
    Roster { members: all.iter().enumerate().map(member).collect(), voters_max: 3, ..Roster::default() }
}

fn set(voters: usize) -> VoterSet {
    VoterSet {
        voters: (0..voters).map(node).collect(),
        strict: voters < 3,
        ..VoterSet::first(ClusterId([1; 16]), node(0))
    }
}

/// All voter sets that follow.
fn way(roster: &Roster, set: &VoterSet) -> Vec<VoterSet> {
    let next = |set: &VoterSet| {
        let seats = Seats::decode(set);
        Some(roster.next(&seats).or_else(|| roster.yield_plan(&seats)?.next)?.encode(set))
    };
    std::iter::successors(next(set), next).take(20).collect()
}

fn with_named(roster: &Roster, set: &VoterSet, node: NodeId) -> VoterSet {
    roster.with_change(&Seats::decode(set), &VoterChange::Add { node, witness: false }).encode(set)
}

/// For example `01 013`. A pair without a majority has a `!`.
fn text(way: &[VoterSet]) -> String {
    let one = |set: &VoterSet| {
        let voters = set.voters.iter().map(|node| char::from(b'0' + node.0[0] - 1));
        voters.chain(set.is_guarded_pair().then_some('!')).collect::<String>()
    };
    way.iter().map(one).collect::<Vec<_>>().join(" ")
}

#[test]
fn voters_follow_the_living() {
    for (voters, members, expected) in [
        (3, &[Steady, Steady, Absent, Steady][..], ""),
        (3, &[Steady, Steady, Gone, Steady], "01 013"),
        (3, &[Steady, Steady, Gone, Stopping], ""),
        (3, &[Steady, Steady, Gone], ""),
        (3, &[Steady, Steady, Left], "01!"),
        (3, &[Steady, Steady, Left, Gone], "01 013"),
        (3, &[Steady, Steady, Gone, Flapping], ""),
        (2, &[Stopping, Stopping, Absent], "012"),
        (1, &[Steady, Steady, Gone], "01 012"),
        (3, &[Steady, Absent, Left, Starting], "0123 013"),
        (3, &[Steady, Absent, Left, Gone], "02 0"),
        (3, &[Steady, Left, Left, Gone, Gone], "02 0"),
        (3, &[Steady, Steady, Stopping], ""),
        (3, &[Steady, Stopping, Absent], "01 0"),
        (3, &[Stopping, Stopping, Steady], "02 2"),
        (3, &[Stopping, Stopping, Stopping], ""),
        (3, &[Stopping, Absent, Absent, Steady], ""),
        (1, &[Stopping, Steady, Gone], "01 1"),
        (1, &[Stopping, Starting, Gone], ""),
        (1, &[Steady, Steady, Steady], "01 012"),
        (1, &[Steady, Flapping, Gone], ""),
        (1, &[Steady, Flapping, Flapping], "01 012"),
    ] {
        assert_eq!(text(&way(&roster(members), &set(voters))), expected, "{voters} of {members:?}");
    }
    assert_eq!(way(&roster(&[Steady, Stopping]), &VoterSet { strict: false, ..set(2) }), []);
    let falls_back = Roster { falls_back: true, ..roster(&[Steady, Steady, Gone]) };
    let fallen = way(&falls_back, &set(3));
    assert_eq!(text(&fallen), "01 01!");
    for (other_may_serve, expected) in [(false, "012"), (true, "")] {
        let returned = Roster { falls_back: true, other_may_serve, ..roster(&[Steady, Absent, Steady]) };
        assert_eq!(text(&way(&returned, &fallen[1])), expected);
    }
    assert_eq!(text(&way(&roster(&[Steady, Steady, Gone]), &fallen[1])), "01 012", "the key was removed");
}

#[test]
fn only_voter_shares_its_vote_with_a_host_that_has_run_for_a_while() {
    let mut roster = roster(&[Steady, Steady, Gone]);
    for (is_proven, expected) in [(false, ""), (true, "01 012")] {
        roster.members[1].is_proven = is_proven;
        assert_eq!(text(&way(&roster, &set(1))), expected);
    }
}

#[test]
fn larger_majority_only_depends_on_a_host_that_has_run_for_a_while() {
    for (third, fifth, is_proven, expected) in [
        (Absent, Gone, false, ""),
        (Absent, Gone, true, "0123"),
        (Steady, Gone, false, "0123"),
        (Gone, Gone, false, "01 013"),
        (Absent, Steady, false, "0123 01234"),
    ] {
        let mut roster = Roster { voters_max: 5, ..roster(&[Steady, Steady, third, Steady, fifth]) };
        roster.members[3..].iter_mut().for_each(|member| member.is_proven = is_proven);
        assert_eq!(text(&way(&roster, &set(3))), expected, "{third:?}, {fifth:?}, {is_proven}");
    }
}

#[test]
fn host_that_cannot_store_is_no_heir() {
    let mut roster = roster(&[Stopping, Steady, Steady]);
    roster.members[1].stores = false;

    let heirs: Vec<NodeId> = roster.heirs(&Seats::decode(&set(1))).map(|heir| heir.node).collect();
    assert_eq!(heirs, [node(2)]);
}

#[test]
fn choice_of_an_earlier_release_names_all_its_voters() {
    let single = VoterSet { chosen: true, strict: false, ..set(1) };
    assert_eq!([2, 3].map(|members| text(&way(&roster(&vec![Steady; members]), &single))), ["", "01 012"]);
    let chosen = VoterSet { chosen: true, ..set(5) };
    let replaced = way(&roster(&[Steady, Steady, Steady, Steady, Gone, Steady]), &chosen);
    assert_eq!(text(&replaced), "0123 01235");
    assert_eq!(text(&way(&roster(&[Steady; 6]), &replaced[1])), "012345 01234");
}

#[test]
fn deputies_give_the_votes_back_in_any_order() {
    let mut present = set(3);
    for (members, expected) in [
        ([Steady, Steady, Gone, Steady, Steady], "01 013"),
        ([Steady, Steady, Gone, Gone, Steady], "01 014"),
        ([Steady, Steady, Gone, Steady, Steady], ""),
        ([Gone, Steady, Gone, Steady, Steady], "14 143"),
        ([Gone, Steady, Steady, Steady, Steady], "1243 123"),
        ([Steady; 5], "1203 120"),
    ] {
        let steps = way(&roster(&members), &present);
        assert_eq!(text(&steps), expected, "{members:?}");
        present = steps.last().cloned().unwrap_or(present);
    }
    assert_eq!(present.removed, []);
}

#[test]
fn only_voter_gets_its_vote_back() {
    let single = |members| Roster { voters_max: 1, ..roster(members) };
    let yielded = way(&single(&[Stopping, Steady]), &VoterSet { strict: false, ..set(1) });
    assert_eq!(text(&way(&single(&[Steady, Steady]), &yielded[1])), "01 0");
}

#[test]
fn only_a_new_witness_takes_the_vote_of_the_unnamed_voter_that_joined_last() {
    let mut all = Roster { joined: [0, 2, 1, 3].map(node).into(), ..roster(&[Steady; 4]) };
    all.members[3].is_witness = true;
    assert_eq!(
        (text(&way(&all, &set(3))), all.idle_witnesses(&Seats::decode(&set(3)))),
        (String::new(), vec![node(3)])
    );

    all.new_witnesses = vec![node(3)];
    assert_eq!(text(&way(&all, &set(3))), "021 0231 023");
    let named = with_named(&all, &set(3), node(1));
    assert_eq!(text(&way(&all, &named)), "012 0132 013");
}

#[test]
fn named_deputy_keeps_its_vote() {
    let away = roster(&[Steady, Steady, Gone, Steady]);
    let replaced = way(&away, &set(3)).pop().unwrap();
    assert_eq!(way(&roster(&[Steady; 4]), &with_named(&away, &replaced, node(3))), []);
}

/// The premises of the proof, for all states of five members.
#[test]
fn each_step_changes_one_voter_keeps_a_majority_and_the_steps_end() {
    let states = [Gone, Absent, Stopping, Starting, Steady];
    for (number, voters) in (0..5_usize.pow(5)).flat_map(|number| (1..=5).map(move |voters| (number, voters)))
    {
        let mut roster = roster(&[1, 5, 25, 125, 625].map(|place| states[number / place % 5]));
        roster.members[1].is_witness = true;
        let can_decide = |set: &VoterSet| {
            roster.voters(&Seats::decode(set)).filter(|voter| voter.presence >= Stopping).count()
                >= set.quorum()
        };
        let mut before = set(voters);
        let all = if can_decide(&before) { way(&roster, &before) } else { Vec::new() };
        assert!(all.len() < 20, "{roster:?}");
        for next in all {
            let changed = (0..5).filter(|n| before.contains(node(*n)) != next.contains(node(*n))).count();
            assert!(
                changed == 1 && next.is_sound() && !next.is_guarded_pair() && can_decide(&next),
                "{roster:?} {next:?}"
            );
            before = next;
        }
    }
}

fn expecting(members: u8, set: &VoterSet) -> VoterSet {
    let mut seats = Seats::decode(set);
    seats.expect(members);
    seats.encode(set)
}

#[test]
fn group_of_three_is_never_a_pair_without_a_majority() {
    let two = roster(&[Steady, Steady]);
    let first = VoterSet { strict: false, ..set(1) };
    assert_eq!(text(&way(&two, &first)), "01!");
    assert_eq!(text(&way(&two, &expecting(2, &first))), "01!");
    assert_eq!(text(&way(&two, &expecting(3, &first))), "01", "its third host never came");

    let group = expecting(3, &set(3));
    assert_eq!(text(&way(&roster(&[Steady, Steady, Left]), &group)), "01");
    let unaware = VoterSet { strict: false, ..expecting(3, &set(2)) };
    assert_eq!(text(&way(&two, &unaware)), "01", "an earlier release has made it one");

    for keep in [vec![node(0)], vec![node(0), node(1)]] {
        let recovered = two.with_change(&Seats::decode(&group), &VoterChange::Recover(keep)).encode(&group);
        let steps = [vec![recovered.clone()], way(&two, &recovered)].concat();
        assert!(text(&steps).ends_with("01") && !text(&steps).contains('!'), "{}", text(&steps));
    }
}

#[test]
fn group_becomes_a_pair_if_only_two_members_are_expected() {
    for forgets in [false, true] {
        let two = Roster { forgets, ..roster(&[Steady, Steady]) };
        let mut group = expecting(3, &set(2));
        group = way(&two, &group).pop().unwrap_or(group);

        let pair = two.with_change(&Seats::decode(&group), &VoterChange::Expect(2)).encode(&group);
        assert!(!group.is_guarded_pair() && pair.is_guarded_pair() && way(&two, &pair).is_empty());
    }
}
