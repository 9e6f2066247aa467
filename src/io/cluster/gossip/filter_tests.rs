//! Tests what a hostile member can do with messages that are formally correct.

use super::*;
use haclusterd_proto::{Incarnation, Role};
use std::sync::Mutex;

#[path = "../../../../tests/integration/gossip/keys.rs"]
mod keys;
use keys::PlainKeys;

const CLUSTER: ClusterId = ClusterId([1; 16]);
const VICTIM: NodeId = NodeId([0; 16]);
const HOSTILE: NodeId = NodeId([0xee; 16]);

struct TestFilter {
    filter: GossipFilter,
    reported: Arc<Mutex<Vec<MemberRecord>>>,
    tally: Arc<Tally>,
    now: Instant,
}

impl TestFilter {
    fn new() -> TestFilter {
        let (reported, tally) = (Arc::new(Mutex::new(Vec::new())), Arc::new(Tally::default()));
        let sink = reported.clone();
        let me = Id { node: VICTIM, generation: 1, addr: ([192, 0, 2, 1], 7400).into() };
        let report: Report = Arc::new(move |record| sink.lock().unwrap().push(record));
        let filter = GossipFilter::new(me, CLUSTER, Arc::new(PlainKeys::new()), report, tally.clone());
        TestFilter { filter, reported, tally, now: Instant::now() }
    }

    fn pass(&mut self, message: &Message) -> Option<Message> {
        let passed = self.filter.pass(HOSTILE, &wire::encode(message), self.now).passed?;
        Some(wire::decode(&passed).unwrap())
    }

    /// Sends records to the filter and returns how many pass.
    fn pass_records(&mut self, delta: Vec<Update>) -> usize {
        let Some(Message::Ack { delta }) = self.pass(&Message::Ack { delta }) else { panic!("not passed") };
        delta.len()
    }

    fn digest(&mut self, sender: NodeId, id: Id, heartbeat: u64) -> Vec<DigestEntry> {
        let digest = vec![DigestEntry { id, heartbeat, version: 1 }];
        let syn = Message::Syn { cluster: CLUSTER.to_string(), digest };
        let passed = self.filter.pass(sender, &wire::encode(&syn), self.now).passed.unwrap();
        let Message::Syn { digest, .. } = wire::decode(&passed).unwrap() else { panic!("no SYN") };
        digest
    }

    fn seqs(&self) -> Vec<(u64, u64)> {
        self.reported.lock().unwrap().iter().map(|record| (record.generation, record.seq)).collect()
    }
}

fn record(keys: &PlainKeys, generation: u64, seq: u64) -> MemberRecord {
    let addr = ([192, 0, 2, 2], 7400).into();
    MemberRecord { generation, seq, ..MemberRecord::new(keys.node(), "lb2".into(), addr, Incarnation(0)) }
}

fn sign(keys: &PlainKeys, record: &MemberRecord) -> SignedRecord {
    let bytes = record.encode().unwrap();
    let signature = keys.sign(&SignedRecord::message(&bytes));
    SignedRecord { record: bytes, signature }
}

fn file(record: &MemberRecord, signed: &SignedRecord) -> Update {
    let id = Id { node: record.node, generation: record.generation, addr: record.addr };
    Update { id, text: signed.encode().unwrap(), version: record.seq }
}

fn update(keys: &PlainKeys, generation: u64, seq: u64) -> Update {
    let record = record(keys, generation, seq);
    file(&record, &sign(keys, &record))
}

#[test]
fn new_record_is_reported_once_and_passes_again() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    let first = update(&keys, 1, 1);
    assert_eq!(test.pass_records(vec![first.clone()]), 1);
    assert_eq!(test.pass_records(vec![first]), 1);
    assert_eq!(test.pass_records(vec![update(&keys, 1, 2)]), 1);
    assert_eq!(test.seqs(), [(1, 1), (1, 2)]);
    assert_eq!(test.tally.snapshot().into_values().max(), Some(0));
}

#[test]
fn changed_record_does_not_pass() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    let mut forged = record(&keys, 1, 1);
    let mut signed = sign(&keys, &forged);
    forged.priority = Some(254);
    signed.record = forged.encode().unwrap();
    assert_eq!(test.pass_records(vec![file(&forged, &signed)]), 0);
    assert_eq!((test.tally.snapshot()["gossip_bad_signature"], test.seqs().len()), (1, 0));
}

#[test]
fn record_signed_by_another_node_does_not_pass() {
    let (mut test, keys, other) = (TestFilter::new(), PlainKeys::new(), PlainKeys::new());
    let record = record(&keys, 1, 1);
    assert_eq!(test.pass_records(vec![file(&record, &sign(&other, &record))]), 0);
    let refiled = Update { id: Id { node: other.node(), ..update(&keys, 1, 1).id }, ..update(&keys, 1, 1) };
    assert_eq!(test.pass_records(vec![refiled]), 0);
    let counts = test.tally.snapshot();
    assert_eq!((counts["gossip_bad_signature"], counts["gossip_wrong_author"], test.seqs().len()), (1, 1, 0));
}

#[test]
fn older_record_is_dropped() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    let old = update(&keys, 1, 1);
    test.pass_records(vec![update(&keys, 1, 2)]);
    assert_eq!(test.pass_records(vec![old]), 0);
    assert_eq!((test.tally.snapshot()["gossip_stale"], test.seqs()), (1, vec![(1, 2)]));
}

#[test]
fn old_record_with_a_higher_version_is_dropped() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    let numbered = Update { version: u64::MAX, ..update(&keys, 1, 1) };
    assert_eq!(test.pass_records(vec![numbered]), 0);
    assert_eq!(test.pass_records(vec![update(&keys, 1, 1)]), 1);
    assert_eq!(test.tally.snapshot()["gossip_wrong_author"], 1);
}

#[test]
fn record_of_a_new_incarnation_is_reported_and_of_the_old_one_is_not() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    test.pass_records(vec![update(&keys, 1, 9)]);
    test.pass_records(vec![update(&keys, 2, 1)]);
    test.pass_records(vec![update(&keys, 1, 10)]);
    assert_eq!((test.seqs(), test.tally.snapshot()["gossip_stale"]), (vec![(1, 9), (2, 1)], 1));
}

#[test]
fn record_of_this_node_is_not_accepted_from_others() {
    let keys = PlainKeys::new();
    let mut test = TestFilter::new();
    test.filter.me.node = keys.node();
    assert_eq!(test.pass_records(vec![update(&keys, 9, 9)]), 0);
    assert!(test.seqs().is_empty());
}

#[test]
fn id_without_a_verified_record_does_not_reach_chitchat() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    let id = update(&keys, 1, 1).id;
    assert!(test.digest(HOSTILE, id, 5).is_empty());
    test.pass_records(vec![update(&keys, 1, 1)]);
    assert_eq!(test.digest(HOSTILE, id, 5).len(), 1);
    assert!(test.digest(HOSTILE, Id { generation: 2, ..id }, 5).is_empty());
}

#[test]
fn digest_may_have_the_ids_of_records_in_the_same_message() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    let delta = vec![update(&keys, 1, 1)];
    let digest = vec![DigestEntry { id: delta[0].id, heartbeat: RELAYED_HEARTBEAT, version: 1 }];
    let message = Message::SynAck { digest, delta };
    assert_eq!(test.pass(&message), Some(message));
}

#[test]
fn heartbeat_only_passes_from_the_node_itself() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    test.pass_records(vec![update(&keys, 1, 1)]);
    let id = update(&keys, 1, 1).id;
    assert_eq!(test.digest(HOSTILE, id, u64::MAX)[0].heartbeat, RELAYED_HEARTBEAT);
    assert_eq!(test.digest(keys.node(), id, 7)[0].heartbeat, 7);
    test.pass_records(vec![update(&keys, 2, 1)]);
    assert_eq!(test.digest(keys.node(), id, 8)[0].heartbeat, RELAYED_HEARTBEAT, "an earlier incarnation");
}

/// chitchat only spreads the records of nodes that it has heard of more than once. A copied host can be gone before that.
#[test]
fn node_learns_of_a_later_start_with_its_key() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    let (own, copied) = (update(&keys, 1, 1), update(&keys, 2, 1));
    let answer = |generations: &[u64], test: &mut TestFilter| {
        let entry = |generation: &u64| DigestEntry {
            id: Id { generation: *generation, ..own.id },
            heartbeat: 1,
            version: 1,
        };
        let digest = generations.iter().map(entry).collect();
        let syn = Message::Syn { cluster: CLUSTER.to_string(), digest };
        let filtered = test.filter.pass(keys.node(), &wire::encode(&syn), test.now);
        filtered.answer.map(|answer| wire::decode(&answer).unwrap())
    };
    test.pass_records(vec![own.clone()]);
    assert_eq!(answer(&[1], &mut test), None);
    test.pass_records(vec![copied.clone()]);
    assert_eq!(answer(&[1], &mut test), Some(Message::Ack { delta: vec![copied] }));
    assert_eq!(answer(&[1, 3], &mut test), None, "a new start, which knows an old one");
}

#[test]
fn message_of_another_cluster_is_refused() {
    let mut test = TestFilter::new();
    assert!(test.pass(&Message::Syn { cluster: "other".into(), digest: Vec::new() }).is_none());
    assert!(test.pass(&Message::BadCluster).is_none());
    assert_eq!(test.tally.snapshot()["gossip_other_cluster"], 2);
}

#[test]
fn second_record_with_the_same_id_is_dropped() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    assert_eq!(test.pass_records(vec![update(&keys, 1, 1), update(&keys, 1, 2)]), 1);
}

#[test]
fn members_and_incarnations_are_limited_until_silent_ones_are_forgotten() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    for generation in 1..=MAX_INCARNATIONS as u64 {
        test.pass_records(vec![update(&keys, generation, 1)]);
    }
    assert_eq!(test.pass_records(vec![update(&keys, 1000, 1)]), 0);
    for _ in 1..MAX_MEMBERS {
        assert_eq!(test.pass_records(vec![update(&PlainKeys::new(), 1, 1)]), 1);
    }
    assert_eq!(test.pass_records(vec![update(&PlainKeys::new(), 1, 1)]), 0);
    assert_eq!(test.tally.snapshot()["gossip_full"], 2);
    test.now += FORGET_AFTER;
    assert_eq!(test.pass_records(vec![update(&PlainKeys::new(), 1, 1)]), 1);
    assert_eq!(test.pass_records(vec![update(&keys, 1000, 1)]), 1);
}

/// Without its record, this node would not know the other one's new address or MAC address.
#[test]
fn records_of_a_node_that_restarts_very_often_are_reported_once() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    let all: Vec<_> = (1..=2 * MAX_INCARNATIONS as u64).flat_map(|start| [(start, 1), (start, 2)]).collect();
    for (generation, seq) in all.iter().chain(&all) {
        test.pass_records(vec![update(&keys, *generation, *seq)]);
    }
    assert_eq!(test.seqs(), all);
}

#[test]
fn message_with_many_invalid_signatures_is_abandoned() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    let forged = (0..100).map(|n| {
        let record = record(&keys, n, 1);
        let signed = sign(&keys, &record);
        file(&record, &SignedRecord { signature: vec![0; 70], ..signed })
    });
    assert_eq!(test.pass_records(forged.collect()), 0);
    assert_eq!(test.tally.snapshot()["gossip_bad_signature"], MAX_BAD_SIGNATURES as u64);
}

#[test]
fn name_and_role_come_from_the_cluster_document() {
    let (mut test, keys) = (TestFilter::new(), PlainKeys::new());
    let honest = record(&keys, 1, 1);
    let lie = MemberRecord { name: "lb1".into(), role: Role::Witness, ..honest.clone() };
    assert_eq!(test.pass_records(vec![file(&lie, &sign(&keys, &lie))]), 1);
    assert_eq!(*test.reported.lock().unwrap(), [honest]);
}
