use super::*;
use crate::document::consensus::{Ballot, Votes};
use haclusterd_proto::document::{self, Stamp};
use haclusterd_proto::key::PublicKey;
use haclusterd_proto::{ClusterId, Role};

const A: NodeId = NodeId([1; 16]);
const B: NodeId = NodeId([2; 16]);
const SPKI_HEAD: &[u8; 26] =
    b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";
const BALLOT: Ballot = Ballot { round: 1, proposer: 7 };

fn at(ms: u64) -> Instant {
    Instant::from_micros(ms * 1000)
}

/// A document with the voters A and B.
fn document(version: u64, step: Step) -> document::Document {
    let (cluster, both) = (ClusterId([1; 16]), vec![A, B]);
    let first = VoterSet::first(cluster, A);
    document::Document {
        cluster,
        stamp: Stamp { version, ..Stamp::default() },
        members: Vec::new(),
        voters: VoterSet { version, step, voters: both.clone(), confirm: both, lease_us: 500_000, ..first },
        tokens: Vec::new(),
        settings: Default::default(),
        managed_from: Vec::new(),
        changes: Vec::new(),
    }
}

/// The queue of A.
fn queue(document: document::Document) -> ChangeQueue<document::Document> {
    let votes = Votes { state_id: 0, promised: Ballot::default(), accepted: None };
    ChangeQueue::new(Consensus::new(A, document, votes, 1), at(0))
}

#[test]
fn promise_waits_for_its_write_and_is_dropped_if_that_fails() {
    let mut queue = queue(document(1, Step::Plain));
    let prepare = Message::Prepare { after: document(1, Step::Plain).stamp, ballot: BALLOT };
    assert_eq!(queue.receive(B, prepare.clone(), at(1)), [Output::Store]);
    assert_eq!(queue.written(false, at(2)), []);
    assert_eq!(queue.receive(B, prepare.clone(), at(3)), []);
    assert_eq!(queue.advance(queue.deadline().unwrap()), [Output::Store]);
    assert_eq!(queue.receive(B, prepare, at(2500)), [], "a repetition needs no other write");
    assert!(matches!(
        queue.written(true, at(3000))[..],
        [Output::Send { to: B, message: Message::Promise { .. } }]
    ));
}

#[test]
fn other_voters_are_accepted_a_lease_after_the_present_ones() {
    let mut queue = queue(document(1, Step::Plain));
    queue.adopt(document(2, Step::Plain), at(1000)).unwrap();
    queue.written(true, at(1001));
    let accept = Message::Accept {
        after: document(2, Step::Plain).stamp,
        ballot: BALLOT,
        next: document(3, Step::Plain),
    };
    assert_eq!(queue.receive(B, accept.clone(), at(1600)), []);
    assert_eq!(queue.receive(B, accept, at(1700)), [Output::Store]);
}

#[test]
fn commit_waits_until_both_voters_have_stored_prepare() {
    let prepare = document(1, Step::Prepare);
    let mut queue = queue(prepare.clone());
    let asked = queue.request_voters(Some((9, Box::new(|_| Ok(Some(document(2, Step::Commit)))))), at(1));
    assert!(matches!(asked[..], [Output::Send { to: A, .. }, Output::Send { to: B, .. }]), "{asked:?}");
    let promise =
        Message::Promise { after: prepare.stamp, ballot: Ballot { round: 1, proposer: 1 }, accepted: None };
    assert_eq!(queue.receive(A, promise.clone(), at(2)), []);
    assert!(matches!(
        queue.receive(B, promise, at(3))[..],
        [Output::Send { to: A, message: Message::Accept { .. } }]
    ));
}

#[test]
fn one_of_two_voters_decides_no_new_key_alone() {
    let mut present = document(1, Step::Plain);
    let key = |byte| PublicKey::new(&[&SPKI_HEAD[..], &[byte; 65]].concat()).unwrap();
    present.members.push(document::Member {
        key: key(1),
        name: "lb1".into(),
        role: Role::Member,
        state_id: 0,
    });
    let mut next = document::Document { managed_from: vec!["lb1".into()], ..present.clone() };
    let queue = queue(present);
    assert_eq!(queue.alone_after(&next), Some(ALONE_AFTER));
    next.members[0].key = next.members[0].key.replaced_by(&key(2));
    assert_eq!(queue.alone_after(&next), None);
}

#[test]
fn recovery_replaces_what_the_lost_voters_have_decided() {
    let mut queue = queue(document(1, Step::Plain));
    queue.request_voters(Some((9, Box::new(|_| Ok(Some(document(2, Step::Recover)))))), at(0));

    let outputs = queue.advance(at(0) + ALONE_AFTER);
    let Some(Output::Decided { document: recovered, .. }) = outputs.first() else { panic!("{outputs:?}") };
    assert_eq!(recovered.stamp.recoveries(), 1);
    assert!(recovered.replaces(&document(50, Step::Plain)));
}
