//! Parsers of data from other members and from joining nodes.

#[path = "../benches/cluster/mod.rs"]
#[allow(dead_code, reason = "the benchmarks use the rest")]
mod cluster;

use crate::daemon::cluster::cluster_document;
use crate::engine::time::Instant;
use crate::engine::{Engine, Input, consensus};
use crate::io::cluster::gossip::filter::GossipFilter;
use crate::io::cluster::gossip::{Keys, wire};
use crate::io::cluster::list_cache::ListCache;
use chitchat::{ChitchatMessage, Deserializable};
use cluster::Cluster;
use data_encoding::BASE64_NOPAD;
use haclusterd_proto::cluster::Message;
use haclusterd_proto::codec::{self, MAX};
use haclusterd_proto::control::Snapshot;
use haclusterd_proto::document::{Document, ProvenDocument};
use haclusterd_proto::join::{JoinReply, JoinRequest};
use haclusterd_proto::key::PublicKey;
use haclusterd_proto::member::{MemberRecord, SignedRecord};
use haclusterd_proto::packet::Packet;
use haclusterd_proto::{ClusterId, NodeId, Role};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

/// The member that sends the input. In [`Cluster`], it owns the VIPs.
const SENDER: NodeId = NodeId([1; 16]);
const RECEIVER: NodeId = NodeId([2; 16]);
const CLUSTER: ClusterId = ClusterId([7; 16]);

thread_local! {
    static AT_REST: Cluster = Cluster::at_rest(3, 20);
}

/// Decodes a value, and checks that it is encoded and decoded without a change.
fn decoded<T: Serialize + DeserializeOwned + PartialEq + Debug>(bytes: &[u8]) -> Option<T> {
    let value = codec::decode::<T>(bytes).ok()?;
    assert_eq!(codec::decode::<T>(&codec::encode(&value, MAX).unwrap()).as_ref(), Ok(&value));
    Some(value)
}

/// Decodes a message between members.
pub fn message(bytes: &[u8]) {
    let packet = decoded::<Packet>(bytes);
    let mut lists = ListCache::default();
    let first = lists.unpack(SENDER, bytes).ok();
    assert!(first.is_none() || packet.is_some());
    // The second time, the cache has the message's lists.
    assert_eq!(lists.unpack(SENDER, bytes).ok(), first);
}

/// Gives the engine a sequence of messages, 10 ms apart. Each has a length before it. A member's record is treated as
/// if it came from gossip.
pub fn engine(bytes: &[u8]) {
    let (mut engine, mut now) = AT_REST.with(|cluster| (cluster.engines[1].clone(), cluster.now));
    let mut lists = ListCache::default();
    let mut rest = bytes;
    while let Some((length, tail)) = rest.split_first_chunk() {
        let (message, tail) = tail.split_at(tail.len().min(u16::from_le_bytes(*length).into()));
        rest = tail;
        now = now + Duration::from_millis(10);
        if let Some(input) = input(&mut lists, message) {
            engine.handle(input, now);
        }
        run(&mut engine, now);
    }
    run(&mut engine, now + Duration::from_secs(2));
    let _ = engine.snapshot(now);
}

fn input(lists: &mut ListCache, bytes: &[u8]) -> Option<Input> {
    match lists.unpack(SENDER, bytes) {
        Ok(message) => Some(Input::Message { from: SENDER, message }),
        Err(_) => {
            let record = codec::decode::<MemberRecord>(bytes).ok()?;
            let honest = record.is_sound() && record.node == SENDER;
            honest.then(|| Input::Member(Box::new(record)))
        }
    }
}

fn run(engine: &mut Engine, end: Instant) {
    while let Some(next) = engine.deadline(end).filter(|next| *next < end) {
        engine.handle(Input::Deadline, next);
    }
}

/// Decodes a cluster document, and verifies it like one that another member has sent.
pub fn document(bytes: &[u8]) {
    if let Some(received) = cluster_document::decode::<ProvenDocument>(bytes) {
        let known = seeds::a_document();
        let _ = known.verify(received.clone());
        let _ = received.verify(known);
    }
    let _ = cluster_document::decode::<consensus::Message<Document>>(bytes);
}

/// Filters a gossip message. chitchat must be able to read the result, which must pass the filter again.
pub fn gossip(bytes: &[u8]) {
    if let Ok(message) = wire::decode(bytes) {
        assert_eq!(wire::decode(&wire::encode(&message)), Ok(message));
    }
    let me = wire::Id { node: RECEIVER, generation: 1, addr: ([192, 0, 2, 2], 7946).into() };
    let mut filter = GossipFilter::new(me, CLUSTER, Arc::new(TrustAll), Arc::new(drop), Arc::default());
    let now = tokio::time::Instant::now();
    if let Some(passed) = filter.pass(SENDER, bytes, now).passed {
        let mut rest = &passed[..];
        ChitchatMessage::deserialize(&mut rest).unwrap();
        assert!(rest.is_empty());
        assert!(filter.pass(SENDER, &passed, now).passed.is_some());
    }
}

/// Accepts every signature, so that changed inputs reach the code behind the check.
struct TrustAll;

impl Keys for TrustAll {
    fn sign(&self, _: &[u8]) -> Vec<u8> {
        Vec::new()
    }

    fn verify(&self, _: NodeId, _: &[u8], _: &[u8]) -> Option<(String, Role)> {
        Some(("lb1".into(), Role::Member))
    }
}

/// Decodes a member's record. An accepted record must respect the limits that its author applies.
pub fn record(bytes: &[u8]) {
    decoded::<MemberRecord>(bytes);
    let opened = SignedRecord::decode(&BASE64_NOPAD.encode(bytes)).and_then(|signed| signed.open());
    if let Ok(record) = opened {
        record.encode().unwrap();
        assert_eq!(record.clone().bounded(), record);
    }
}

/// Reads a public key, and verifies a signature with it.
pub fn key(bytes: &[u8]) {
    let _ = PublicKey::new(bytes).map(|key| (key.node(), key.verifies(bytes, bytes)));
}

/// Decodes a join request and its reply.
pub fn join(bytes: &[u8]) {
    decoded::<JoinRequest>(bytes);
    if let Some(JoinReply::Refused(refusal)) = decoded::<JoinReply>(bytes) {
        let _ = refusal.to_string();
    }
}

/// The snapshot that a command gets from this cluster.
pub fn snapshot() -> Snapshot {
    AT_REST.with(|cluster| cluster.engines[0].snapshot(cluster.now))
}

pub mod seeds {
    use super::*;
    use crate::engine::Action;
    use haclusterd_proto::cluster::{Freed, GatewayAnswer, Move, Observation, Release, Silent, Takeover};
    use haclusterd_proto::control::Degree;
    use haclusterd_proto::document::Member;
    use haclusterd_proto::findings::{Finding, Findings, Standing};
    use haclusterd_proto::join::{JoinRefusal, Welcome};
    use haclusterd_proto::member::CheckState;
    use haclusterd_proto::packet::{Have, List};
    use haclusterd_proto::ports::{Grade, PortReport, PortState};
    use haclusterd_proto::reach::{Access, PortTest, Reach, Serving};
    use haclusterd_proto::readiness::{Readiness, RouterRank};
    use haclusterd_proto::token::TokenId;
    use haclusterd_proto::{Incarnation, MacAddr, Role, Term, VipId};
    use wire::{DigestEntry, Id, Update};

    fn encoded(value: &impl Serialize) -> Vec<u8> {
        codec::encode(value, MAX).unwrap()
    }

    /// One message of each kind. The advert and the answer are the ones that two members really exchange.
    fn messages() -> Vec<Message> {
        let (vip, term, owner) = (VipId(1), Term(9), SENDER);
        let mut cluster = Cluster::at_rest(3, 20);
        let advert = cluster
            .adverts(0)
            .into_iter()
            .find(|(to, message)| *to == 1 && matches!(message, Message::Advert(_)))
            .unwrap()
            .1;
        let input = Input::Message { from: SENDER, message: advert.clone() };
        let answers =
            cluster.engines[1].handle(input, cluster.now).into_iter().filter_map(|action| match action {
                Action::Send { message, .. } => Some(message),
                _ => None,
            });
        let Message::Advert(relayed) = advert.clone() else { panic!("{advert:?}") };
        let others = [
            Message::Missing(haclusterd_proto::cluster::Missing {
                members: vec![(RECEIVER, Some((Incarnation(1), 2)))],
            }),
            Message::Relayed(haclusterd_proto::cluster::Relayed {
                node: SENDER,
                advert: relayed,
                has_bids: true,
                lasts_ms: 350,
            }),
            Message::Findings(Findings {
                incarnation: Incarnation(1),
                standing: Standing { failure: Some(Degree::Page), is_last_resort: true, is_held_down: false },
                vips: vec![(
                    vip,
                    Standing { failure: Some(Degree::Down), is_last_resort: false, is_held_down: true },
                )],
                checks: vec![Finding {
                    check: "nginx".into(),
                    failure: Some(Degree::Page),
                    last_failure: Some((Degree::Page, 20)),
                    passed_ms: vec![("page".into(), 2020)],
                }],
            }),
            Message::RelayedMove(SENDER, Move { vip, to: Some(RECEIVER), for_s: None }),
            Message::Freed(Freed { vips: vec![(vip, term)] }),
            Message::Move(Move { vip, to: Some(RECEIVER), for_s: Some(60) }),
            Message::Overrule(vip, haclusterd_proto::MacAddr([2; 6])),
            Message::Kept(vec![(vip, u32::MAX)]),
            Message::Unanswered([10, 0, 0, 1].into()),
            Message::Ports(PortReport(vec![(
                vip,
                PortState {
                    needed: [0, 80].into(),
                    open: [443].into(),
                    grade: Grade::Dead,
                    was_unreachable: true,
                },
            )])),
            Message::Http3(haclusterd_proto::cluster::Http3 { vip, next_hops: vec![[10, 0, 0, 1].into()] }),
            Message::TestMe,
            Message::Tested { has_passed: false },
            Message::GatewaySilent("nginx".into()),
            Message::GatewayAnswered(GatewayAnswer {
                check: "nginx".into(),
                asked_ms: u32::MAX,
                answered_ms: 1,
            }),
            Message::Silent(Silent { members: vec![(SENDER, Incarnation(1))] }),
            Message::Observation(Observation { vip, owner, missed_ms: Some(5000), reaches: vec![RECEIVER] }),
            Message::Takeover(Takeover { vips: vec![(vip, term)], why: "priority 150 > 100".into() }),
            Message::Release(Release {
                vips: vec![(vip, term)],
                cause: "lb2 went into standby".into(),
                is_outranked: false,
            }),
            Message::Readiness(Readiness {
                misses_gateway: true,
                macs: vec![haclusterd_proto::MacAddr([2; 6])],
                answers: vec![VipId(1)],
                routers: vec![(
                    VipId(2),
                    RouterRank { priority: Some(100), address: Some([10, 0, 0, 12].into()) },
                )],
            }),
            Message::Reach(Reach {
                incarnation: Default::default(),
                addresses: vec![([10, 0, 0, 12].into(), 24)],
                tests: vec![PortTest {
                    node: RECEIVER,
                    socket: ([10, 0, 0, 11], 80).into(),
                    access: Access::Dropped,
                }],
                vips: vec![(vip, Serving::No)],
                is_fenced: true,
                links_down: vec![vip],
            }),
            Message::Cloud(haclusterd_proto::cloud::CloudReport {
                vip,
                incarnation: Default::default(),
                can_move: true,
                term: Some(term),
                routes_here: true,
                took_ms: Some(900),
                problem: Some("throttled".into()),
            }),
        ];
        [advert].into_iter().chain(answers).chain(others).collect()
    }

    pub fn message() -> Vec<Vec<u8>> {
        let packet = |message| encoded(&Packet { have: Have::default(), list: List::Whole, message });
        messages().into_iter().map(packet).collect()
    }

    pub fn engine() -> Vec<Vec<u8>> {
        let framed = |bytes: Vec<u8>| [&(bytes.len() as u16).to_le_bytes()[..], &bytes].concat();
        let mut seeds: Vec<Vec<u8>> =
            message().into_iter().chain([encoded(&a_record())]).map(framed).collect();
        seeds.push(seeds.concat());
        seeds
    }

    pub fn document() -> Vec<Vec<u8>> {
        vec![cluster_document::encode(0, &a_document()).unwrap().split_off(1)]
    }

    pub fn a_document() -> ProvenDocument {
        let key = PublicKey::new(&key()[0]).unwrap();
        let member = Member { key, name: "lb1".into(), role: Role::Member, state_id: 1 };
        ProvenDocument::first(Document::first(CLUSTER, member))
    }

    /// The base point of the curve.
    pub fn key() -> Vec<Vec<u8>> {
        let hex = "3059301306072a8648ce3d020106082a8648ce3d03010703420004\
                   6b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296\
                   4fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5";
        vec![data_encoding::HEXLOWER.decode(hex.as_bytes()).unwrap()]
    }

    fn a_record() -> MemberRecord {
        let addr = ([192, 0, 2, 1], 7946).into();
        let check = |reason: &str| CheckState {
            name: "nginx".into(),
            health: haclusterd_proto::member::Health::Warn,
            priority_change: Some(-10),
            reason: reason.into(),
        };
        MemberRecord {
            priority: Some(100),
            reason: "one of two workers answers".into(),
            checks: vec![check(""), check("no answer")],
            macs: vec![MacAddr([2; 6])],
            version: "0.1.0".into(),
            generation: 4,
            seq: 9,
            sockets: vec![([0, 0, 0, 0], 80).into()],
            ..MemberRecord::new(SENDER, "lb1".into(), addr, Incarnation(1))
        }
    }

    fn a_signed_record() -> SignedRecord {
        SignedRecord { record: encoded(&a_record()), signature: vec![1; 70] }
    }

    pub fn gossip() -> Vec<Vec<u8>> {
        let MemberRecord { node, generation, addr, seq, .. } = a_record();
        let id = Id { node, generation, addr };
        let digest = vec![DigestEntry { id, heartbeat: 5, version: seq }];
        let delta = vec![Update { id, text: a_signed_record().encode().unwrap(), version: seq }];
        let messages = [
            wire::Message::Syn { cluster: CLUSTER.to_string(), digest: digest.clone() },
            wire::Message::SynAck { digest, delta: delta.clone() },
            wire::Message::Ack { delta },
            wire::Message::BadCluster,
        ];
        messages.iter().map(wire::encode).collect()
    }

    pub fn record() -> Vec<Vec<u8>> {
        vec![encoded(&a_record()), encoded(&a_signed_record())]
    }

    pub fn join() -> Vec<Vec<u8>> {
        let request = JoinRequest {
            version: "0.1.0".into(),
            name: "lb2".into(),
            role: Role::Witness,
            listen: ([192, 0, 2, 2], 7946).into(),
            token: TokenId([1, 2, 3, 4, 5]),
            proof: [0; 32],
        };
        let welcome = Welcome {
            document: a_document(),
            peers: vec![([192, 0, 2, 1], 7946).into()],
            settings: "[cluster]\n".into(),
        };
        let accepted = JoinReply::Accepted { welcome: encoded(&welcome), proof: [0; 32] };
        let refused = JoinReply::Refused(JoinRefusal::WrongName { bound_to: "lb3".into() });
        vec![encoded(&request), encoded(&accepted), encoded(&refused)]
    }
}
