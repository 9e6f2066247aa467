use super::*;

const FROM: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 100));

fn vip(number: u64) -> VipId {
    VipId(number)
}

fn ip(last: u8) -> IpAddr {
    [10, 0, 0, last].into()
}

fn peer(last: u8) -> Peer {
    Peer { addr: ip(last), mac: Some(MacAddr([2, 0, 0, 0, 0, last])), gateway: false }
}

fn gateway() -> Peer {
    Peer { addr: ip(254), mac: None, gateway: true }
}

fn begun(peers: &[Peer]) -> Acks {
    let mut acks = Acks::default();
    begin(&mut acks, vip(1), peers);
    acks
}

fn begin(acks: &mut Acks, vip: VipId, peers: &[Peer]) {
    acks.begin(vip);
    acks.meet(peers.iter().map(|peer| (vip, 7, FROM, *peer)));
}

fn asked(acks: &mut Acks) -> Vec<IpAddr> {
    acks.ask(&[vip(1)]).iter().map(|question| question.to).collect()
}

#[test]
fn neighbors_that_have_answered_are_not_asked_again() {
    let mut acks = begun(&[gateway(), peer(7), peer(8)]);
    assert_eq!(asked(&mut acks), [ip(254), ip(7), ip(8)]);
    acks.answered(vip(1), FROM, ip(7));
    acks.answered(vip(1), FROM, ip(7));
    acks.answered(vip(1), FROM, ip(99));
    assert_eq!(asked(&mut acks), [ip(254), ip(8)]);
    let summary = acks.summary(vip(1)).unwrap();
    assert_eq!((summary.asked, summary.acked), (3, 1));
    assert_eq!(acks.counts, Counts { asked: 5, acked: 1, silent: 0, left_out: 0 });
}

#[test]
fn result_is_reported_once_when_all_have_answered() {
    let mut acks = begun(&[peer(7)]);
    asked(&mut acks);
    acks.answered(vip(1), FROM, ip(7));
    assert_eq!(acks.news(vip(1), false), None, "more neighbors may be found");
    asked(&mut acks);
    asked(&mut acks);
    let news = acks.news(vip(1), false).unwrap();
    assert_eq!(news.to_string(), "1 of 1 neighbor acknowledged its location");
    assert_eq!(acks.news(vip(1), true), None);
    assert_eq!(acks.summary(vip(1)), Some(news));
    assert_eq!(asked(&mut acks), Vec::<IpAddr>::new());
}

#[test]
fn same_result_is_not_reported_after_another_announcement() {
    let mut acks = begun(&[peer(7), peer(8)]);
    for (answers, text) in [
        (&[7][..], Some("1 of 2 neighbors acknowledged its location; no answer from 10.0.0.8")),
        (&[7][..], None),
        (&[7, 8][..], Some("2 of 2 neighbors acknowledged its location")),
    ] {
        asked(&mut acks);
        answers.iter().for_each(|last| acks.answered(vip(1), FROM, ip(*last)));
        let news = acks.news(vip(1), true).map(|summary| summary.to_string());
        assert_eq!(news.as_deref(), text);
        begin(&mut acks, vip(1), &[peer(7), peer(8)]);
    }
}

/// Another host may have announced the VIP since that question.
#[test]
fn answer_to_a_question_from_before_another_announcement_does_not_count() {
    let mut acks = begun(&[peer(7)]);
    asked(&mut acks);

    begin(&mut acks, vip(1), &[peer(7)]);
    for _ in 0..DISCOVERY_ROUNDS {
        assert_eq!(acks.ask_within(&[vip(1)], |_| 0), []);
        acks.answered(vip(1), FROM, ip(7));
        assert_eq!(acks.news(vip(1), false), None);
    }

    assert_eq!(asked(&mut acks), [ip(7)]);
    acks.answered(vip(1), FROM, ip(7));
    assert_eq!(acks.news(vip(1), false), Some(AckSummary { asked: 1, acked: 1, silent: Vec::new() }));
}

#[test]
fn late_round_still_begins_or_ends_the_pings() {
    use Verify::{Again, Begin, End};

    for (requests, merged) in [
        ([Begin, Again], Begin),
        ([Again, Begin], Begin),
        ([Again, End], End),
        ([End, Again], End),
        ([End, Begin], Begin),
    ] {
        let mut acks = Acks::default();
        requests.into_iter().for_each(|what| acks.request(vip(1), what));

        assert_eq!(acks.take_requests(), [(vip(1), merged)].into(), "{requests:?}");
        assert_eq!(acks.take_requests(), BTreeMap::new());
    }
}

#[test]
fn neighbor_must_answer_all_addresses_of_a_vip() {
    let mut acks = begun(&[peer(7)]);
    acks.meet([(vip(1), 7, ip(101), peer(7))]);
    assert_eq!(acks.ask(&[vip(1)]).len(), 2);
    acks.answered(vip(1), ip(101), ip(7));
    assert_eq!(
        acks.news(vip(1), true),
        Some(AckSummary { asked: 1, acked: 0, silent: vec![ip(7)] }),
        "it may have the old hardware address of the other one"
    );
}

#[test]
fn host_with_several_addresses_is_asked_once() {
    let other = Peer { addr: ip(17), ..peer(7) };
    assert_eq!(asked(&mut begun(&[peer(7), other, peer(7)])), [ip(7)]);
}

#[test]
fn third_question_goes_to_all_hosts() {
    let mut acks = begun(&[peer(7)]);
    let mut direct = || acks.ask(&[vip(1)])[0].mac.is_some();
    assert_eq!([direct(), direct(), direct(), direct()], [true, true, false, false]);
}

#[test]
fn many_vips_ask_only_the_gateway() {
    let mut acks = Acks::default();
    let peers: Vec<Peer> = (1..=10).map(peer).chain([gateway()]).collect();
    let vips: Vec<VipId> = (1..=100).map(vip).collect();
    vips.iter().for_each(|vip| begin(&mut acks, *vip, &peers));
    let first = acks.ask(&vips);
    assert_eq!(first.len(), MAX_ROUND);
    assert_eq!(first.iter().filter(|question| question.to == ip(254)).count(), 100);
    acks.ask(&vips);
    acks.meet(vips.iter().flat_map(|vip| peers.iter().map(|peer| (*vip, 7, FROM, *peer))));
    assert_eq!(acks.counts.left_out, 1000 - MAX_OTHERS as u64);
}

#[test]
fn neighbors_that_were_asked_least_come_first() {
    let mut acks = Acks::default();
    let vips: Vec<VipId> = (1..=1000).map(vip).collect();
    vips.iter().for_each(|vip| begin(&mut acks, *vip, &[gateway()]));
    (0..8).for_each(|_| assert_eq!(acks.ask(&vips).len(), MAX_ROUND));
    let asked = |vip: &&VipId| acks.summary(**vip).unwrap().asked == 1;
    assert_eq!(vips.iter().filter(asked).count(), 1000);
}

#[test]
fn neighbor_that_was_not_asked_does_not_count_as_silent() {
    let mut acks = begun(&[peer(7)]);
    assert_eq!(acks.news(vip(1), true), None);
    assert_eq!(acks.summary(vip(1)), Some(AckSummary::default()));
    acks.forget(vip(1));
    assert_eq!(acks.summary(vip(1)), None);
}

#[test]
fn log_line_lists_eight_addresses_and_counts_the_others() {
    let silent = (1..=10).map(ip).collect();
    let text = AckSummary { asked: 12, acked: 2, silent }.to_string();
    assert!(text.starts_with("2 of 12 neighbors"), "{text}");
    assert!(text.ends_with("10.0.0.7, 10.0.0.8 and 2 more"), "{text}");
}

#[test]
fn host_that_finishes_connections_is_not_waited_for() {
    let other_address = Peer { addr: ip(9), ..peer(7) };
    let mut acks = begun(&[peer(7), peer(8)]);
    acks.meet([(vip(1), 7, ip(101), other_address)]);
    acks.leave_out(vip(1), &[ip(7)]);
    assert_eq!(asked(&mut acks), [ip(8)]);
}

#[test]
fn rounds_do_not_end_before_a_late_list_of_neighbors() {
    let (mut acks, vip) = (Acks::default(), VipId(1));
    acks.begin(vip);
    for _ in 0..2 * DISCOVERY_ROUNDS {
        acks.await_neighbors(vip);
        acks.ask(&[vip]);
        assert!(acks.meets(vip));
    }
    (1..DISCOVERY_ROUNDS).for_each(|_| drop(acks.ask(&[vip])));
    acks.await_neighbors(vip);
    assert!(!acks.meets(vip));
}
