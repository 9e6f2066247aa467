//! An example of every message, and of everything that is signed or hashed. Each must have the bytes that the last release has
//! written to `tests/released/COMMIT/messages.txt`. With `RECORD_MESSAGES=FILE`, the test writes such a file.
//!
//! The examples never change. A new kind of message gets a new example, and the `match` in its list demands that.

use crate::config::Config;
use crate::daemon::cluster::cluster_document::{self, Question};
use crate::daemon::cluster::remote;
use crate::engine::consensus::{self, Ballot};
use crate::engine::time::Instant;
use crate::io::cluster::gossip::wire;
use crate::io::cluster::identity::tls;
use crate::io::cluster::quic::paths::{Addresses, Number};
use data_encoding::HEXLOWER;
use haclusterd_proto::cloud::CloudReport;
use haclusterd_proto::cluster::*;
use haclusterd_proto::control::Degree;
use haclusterd_proto::control::{Health, LoggedEvent, NodeCommand, Request, Response, SettingsVersion};
use haclusterd_proto::document::{Change, Document, Member, ProvenDocument, Split, Stamp};
use haclusterd_proto::findings::{Finding, Findings, Standing};
use haclusterd_proto::join::{self, JoinRefusal, JoinReply, JoinRequest, Welcome};
use haclusterd_proto::key::PublicKey;
use haclusterd_proto::member::{CheckState, MemberRecord, SignedRecord};
use haclusterd_proto::packet::{Entry, Have, List, Packet};
use haclusterd_proto::ports::{Grade, PortReport, PortState};
use haclusterd_proto::reach::{Access, PortTest, Reach, Serving};
use haclusterd_proto::readiness::{Readiness, RouterRank};
use haclusterd_proto::service::Protocol;
use haclusterd_proto::settings::Settings;
use haclusterd_proto::token::{Token, TokenId, TokenRecord};
use haclusterd_proto::{AddrId, ClusterId, Incarnation, MacAddr, NodeId, Priority, Role, Term, VipId, codec};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::path::Path;

const A: NodeId = NodeId([0xa1; 16]);
const B: NodeId = NodeId([0xb2; 16]);
const CLUSTER: ClusterId = ClusterId([0xc3; 16]);
const TOKEN: Token = Token { id: TokenId([1, 2, 3, 4, 5]), secret: [0x5a; 16] };

/// The bytes of each example, by its name.
#[derive(Default)]
struct Examples(BTreeMap<String, Vec<u8>>);

impl Examples {
    fn bytes(&mut self, name: &str, bytes: impl Into<Vec<u8>>) {
        let number =
            self.0.keys().filter(|other| other.rsplit_once('#').is_some_and(|(of, _)| of == name)).count();
        self.0.insert(format!("{name}#{number}"), bytes.into());
    }

    /// Adds a message, and checks that its bytes are read as the same message.
    fn message<T: Serialize + DeserializeOwned + PartialEq + Debug>(&mut self, name: &str, message: &T) {
        let bytes = codec::encode(message, codec::MAX).unwrap();
        assert_eq!(codec::decode::<T>(&bytes).as_ref(), Ok(message));
        self.bytes(name, bytes);
    }

    /// Adds a message that is sent compressed. Other versions of zstd may compress it differently.
    fn packed(&mut self, name: &str, bytes: &[u8]) {
        self.bytes(name, [&bytes[..1], &zstd::bulk::decompress(&bytes[1..], codec::MAX).unwrap()].concat());
    }
}

fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

fn bid(vip: u64) -> Bid {
    let (priority, holds, addresses) =
        (Some(Priority(150)), Some(Term(300)), [AddrId(301), AddrId(302)].into());
    Bid {
        vip: VipId(vip),
        priority,
        ready: true,
        want: false,
        holds,
        pinned: true,
        term: Term(303),
        addresses,
    }
}

fn advert() -> Advert {
    Advert {
        incarnation: Incarnation(u128::MAX - 1),
        seq: 2,
        voters: VoterSetId { version: 3, digest: u64::MAX - 4 },
        session: 5,
        resumes: Some(Incarnation(6)),
        held_down_ms: 70_000,
        unhealthy: true,
        pause_s: 8,
        bids: [bid(9), Bid { priority: None, want: true, holds: None, pinned: false, ..bid(10) }].into(),
    }
}

fn answers() -> impl Iterator<Item = Message> {
    let grants = [Grant::Granted, Grant::Free, Grant::Held { by: A }, Grant::Overlaps { by: B }];
    let verdict = |grant| match grant {
        Grant::Granted | Grant::Free | Grant::Held { .. } | Grant::Overlaps { .. } => {
            Verdict { vip: VipId(1), term: Term(2), grant }
        }
    };
    let refusals = [
        Refusal::Booting { left_ms: 3 },
        Refusal::DuplicateId { left_ms: 4 },
        Refusal::OtherVoters,
        Refusal::NotAVoter,
        Refusal::Unsettled,
        Refusal::Witness,
    ];
    let refusals = refusals.map(|refusal| match refusal {
        Refusal::Booting { .. } | Refusal::DuplicateId { .. } | Refusal::OtherVoters => Some(refusal),
        Refusal::NotAVoter | Refusal::Unsettled | Refusal::Witness => Some(refusal),
    });
    [None].into_iter().chain(refusals).map(move |refusal| {
        Message::Answer(Answer {
            asker: Incarnation(5),
            seq: 6,
            incarnation: Incarnation(7),
            voters: VoterSetId { version: 8, digest: 9 },
            session: 10,
            lease_us: 500_000,
            kept_us: 11,
            refusal,
            verdicts: grants.map(verdict).into(),
        })
    })
}

fn reports() -> [Message; 12] {
    let vip = VipId(1);
    let socket = address("10.0.0.11:443");
    let mac = MacAddr([2, 3, 4, 5, 6, 7]);
    let accesses = [Access::Silent, Access::Dropped, Access::Refused, Access::NotListening, Access::Accepted];
    let servings = [Serving::Watching, Serving::Yes, Serving::Doubtful, Serving::No];

    [
        Message::Reach(Reach {
            incarnation: Incarnation(2),
            addresses: vec![(socket.ip(), 24)],
            tests: accesses.map(|access| PortTest { node: A, socket, access }).into(),
            vips: servings.map(|serving| (vip, serving)).into(),
            links_down: vec![VipId(3)],
            is_fenced: true,
        }),
        Message::Release(Release { vips: vec![(vip, Term(2))], cause: "standby".into(), is_outranked: true }),
        Message::Readiness(Readiness {
            misses_gateway: true,
            answers: vec![vip],
            routers: vec![(VipId(2), RouterRank { priority: Some(150), address: Some(socket.ip()) })],
            macs: vec![mac],
        }),
        Message::Overrule(vip, mac),
        Message::Kept(vec![(vip, 2500)]),
        Message::Unanswered(socket.ip()),
        Message::GatewaySilent("gateway".into()),
        Message::GatewayAnswered(GatewayAnswer { check: "gateway".into(), asked_ms: 300, answered_ms: 2 }),
        Message::Ports(PortReport(vec![(
            vip,
            PortState {
                needed: [80, 443].into(),
                open: [80].into(),
                grade: Grade::Lacking,
                was_unreachable: true,
            },
        )])),
        Message::TestMe,
        Message::Tested { has_passed: true },
        Message::Http3(haclusterd_proto::cluster::Http3 { vip, next_hops: vec![[10, 0, 0, 1].into()] }),
    ]
}

fn add_packets(examples: &mut Examples) {
    let (vip, client, server) = (VipId(1), address("192.0.2.1:50000"), address("10.0.0.100:443"));
    let balanced = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].map(|protocol| Connection {
        client,
        server,
        balanced: Some((protocol, address("[fd00::2]:80"))),
    });
    let messages = [
        Message::Advert(advert()),
        Message::Freed(Freed { vips: vec![(vip, Term(2))] }),
        Message::Move(Move { vip, to: Some(A), for_s: Some(2) }),
        Message::Silent(Silent { members: vec![(A, Incarnation(2))] }),
        Message::Observation(Observation { vip, owner: A, missed_ms: Some(2), reaches: vec![B] }),
        Message::Takeover(Takeover { vips: vec![(vip, Term(2))], why: "lb1 has failed".into() }),
        Message::Connections(Connections {
            vip,
            list: 2,
            handed_over: true,
            complete: false,
            remaining: 3,
            next_hops: vec![client.ip(), address("[fd00::1]:1").ip()],
            open: balanced.into(),
            closed: vec![Connection { client, server, balanced: None }],
        }),
        Message::Cloud(CloudReport {
            vip,
            incarnation: Incarnation(2),
            can_move: true,
            term: Some(Term(3)),
            routes_here: false,
            took_ms: Some(4),
            problem: Some("denied".into()),
        }),
        Message::Missing(Missing { members: vec![(A, Some((Incarnation(1), 2))), (B, None)] }),
        Message::Relayed(Relayed { node: A, advert: advert(), has_bids: true, lasts_ms: 350 }),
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
        Message::RelayedMove(B, Move { vip, to: Some(A), for_s: Some(2) }),
    ];
    for message in messages.into_iter().chain(answers()).chain(reports()) {
        let name = match message {
            Message::Advert(_) => "advert",
            Message::Answer(_) => "answer",
            Message::Freed(_) => "freed",
            Message::Overrule(..) => "overrule",
            Message::Kept(_) => "kept",
            Message::Http3(_) => "http3",
            Message::Unanswered(_) => "unanswered",
            Message::Ports(_) => "ports",
            Message::TestMe => "test me",
            Message::Tested { .. } => "tested",
            Message::GatewaySilent(_) => "gateway silent",
            Message::GatewayAnswered(_) => "gateway answered",
            Message::Move(_) => "move",
            Message::Silent(_) => "silent",
            Message::Observation(_) => "observation",
            Message::Takeover(_) => "takeover",
            Message::Connections(_) => "connections",
            Message::Cloud(_) => "cloud",
            Message::Missing(_) => "missing",
            Message::Relayed(_) => "relayed",
            Message::RelayedMove(..) => "relayed move",
            Message::Findings(_) => "findings",
            Message::Reach(_) => "reach",
            Message::Readiness(_) => "readiness",
            Message::Release(_) => "release",
        };
        examples.message(name, &Packet { have: Have::default(), list: List::Whole, message });
    }
    let name_of = |count| Bid::name_of(&(0..count).map(bid).collect::<Vec<_>>()).unwrap().unwrap();
    let (one, other) = (name_of(100), name_of(101));
    let list = List::Same(one);
    let (List::Whole | List::Same(_)) = list;
    let have = Have { bids: Some(one), verdicts: Some(other) };
    examples.message("list", &Packet { have, list, message: Message::Advert(advert()) });
}

fn document(step: Step) -> Document {
    let head = HEXLOWER.decode(b"3059301306072a8648ce3d020106082a8648ce3d030107034200").unwrap();
    let member = |byte, name: &str, role| {
        let key = PublicKey::new(&[&head[..], &[byte; 65]].concat()).unwrap();
        Member { key, name: name.into(), role, state_id: byte.into() }
    };
    let members = vec![member(1, "lb1", Role::Member), member(2, "w1", Role::Witness)];
    let (one, other) = (members[0].node(), members[1].node());
    let token = TokenRecord::new(&TOKEN, 1000, 3600, 4, Some("lb2".into()), Role::Member);
    Document {
        cluster: CLUSTER,
        stamp: Stamp { splits: vec![Split { after: 5, by: one }], version: 6, alone: true },
        voters: VoterSet {
            cluster: CLUSTER,
            version: 7,
            step,
            voters: vec![one, other],
            confirm: vec![other, one],
            witnesses: vec![other],
            chosen: true,
            strict: false,
            removed: vec![A],
            lease_us: 500_000,
            proposer: one,
        },
        members,
        tokens: vec![TokenRecord {
            used_by: vec!["lb3".into()],
            last_used: Some(1001),
            revoked: Some(1002),
            ..token
        }],
        settings: Settings { version: 8, text: "[cluster]\n".into() },
        managed_from: vec!["lb1".into()],
        changes: vec![Change { id: 9, version: 6, by: "lb1".into(), text: "w1 joined".into() }],
    }
}

fn proven() -> ProvenDocument {
    ProvenDocument::first(document(Step::Plain)).next(document(Step::Commit), vec![(A, vec![1, 2, 3])])
}

fn add_documents(examples: &mut Examples) {
    for step in [Step::Plain, Step::Prepare, Step::Commit, Step::Recover] {
        let (Step::Plain | Step::Prepare | Step::Commit | Step::Recover) = step;
        examples.bytes("signed part of a document", document(step).proof().signed_bytes(CLUSTER));
        examples.message("ID of a voter set", &document(step).voters.stamp());
    }
    let pack = |kind, bytes: Vec<u8>| [vec![kind], bytes].concat();
    examples
        .bytes("document", pack(cluster_document::DOCUMENT, codec::encode(&proven(), codec::MAX).unwrap()));
    let (next, after) = (document(Step::Plain), Stamp { version: 5, ..Stamp::default() });
    let question = Question { stamp: after.clone(), generation: 1, last_generation: 2 };
    examples.packed("question", &cluster_document::encode(cluster_document::QUESTION, &question).unwrap());
    examples.bytes("restored", [cluster_document::RESTORED]);
    let (ballot, promised) = (Ballot { round: 1, proposer: 2 }, Ballot { round: 3, proposer: 4 });
    for message in [
        consensus::Message::Prepare { after: after.clone(), ballot },
        consensus::Message::Promise {
            after: after.clone(),
            ballot,
            accepted: Some((promised, next.clone())),
        },
        consensus::Message::Accept { after: after.clone(), ballot, next },
        consensus::Message::Accepted { after: after.clone(), ballot, signature: vec![5, 6] },
        consensus::Message::Refused { after: after.clone(), ballot, promised },
        consensus::Message::Abstained { after },
    ] {
        use consensus::Message::*;
        let (Prepare { .. }
        | Promise { .. }
        | Accept { .. }
        | Accepted { .. }
        | Refused { .. }
        | Abstained { .. }) = message;
        examples
            .packed("consensus", &cluster_document::encode(cluster_document::CONSENSUS, &message).unwrap());
    }
}

fn add_joins(examples: &mut Examples) {
    let (key, exporter) = (TOKEN.key(), [7; 32]);
    examples.bytes("token", TOKEN.to_string());
    let [cluster, joining] =
        [tls::Protocol::Cluster, tls::Protocol::Join].map(|protocol| protocol.names().last().unwrap().1);
    examples.bytes("ALPN", [&cluster, &joining, join::EXPORTER_LABEL].join(&b' '));
    let (version, name, listen) = ("0.1.0".into(), "lb2".into(), address("10.0.0.12:7946"));
    let request = JoinRequest { version, name, role: Role::Witness, listen, token: TOKEN.id, proof: [0; 32] };
    examples.message("join request", &request.proven(&key, &exporter));
    examples
        .message("welcome", &Welcome { document: proven(), peers: vec![listen], settings: "[[vip]]".into() });
    let proof = join::prove_welcome(&key, &exporter, &[1, 2]);
    examples.message("join reply", &JoinReply::Accepted { welcome: vec![1, 2], proof });
    use JoinRefusal::*;
    for refusal in [
        UnknownToken,
        Expired { ago_s: 1 },
        Used { by: Some("lb3".into()) },
        Revoked,
        WrongName { bound_to: "lb4".into() },
        WrongRole { allowed: Role::Witness },
        NameTaken { by: A },
        BadProof,
        BadRequest("a".into()),
        Full,
        NotAllowed("b".into()),
        Undecided("c".into()),
    ] {
        match refusal {
            UnknownToken | Expired { .. } | Used { .. } | Revoked | WrongName { .. } | WrongRole { .. } => {}
            NameTaken { .. } | BadProof | BadRequest(_) | Full | NotAllowed(_) | Undecided(_) => {}
        }
        examples.message("join reply", &JoinReply::Refused(refusal));
    }
}

fn add_gossip(examples: &mut Examples) {
    use Health::*;
    let check = |health| match health {
        Ok | Warn | Failed | Unknown | Unchecked | Saturated => {
            CheckState { name: "nginx".into(), health, priority_change: Some(-20), reason: "slow".into() }
        }
    };
    let record = MemberRecord {
        node: A,
        name: "lb1".into(),
        addr: address("10.0.0.11:7946"),
        role: Role::Witness,
        base_priority: 150,
        priority: Some(130),
        health: Warn,
        reason: "nginx: slow".into(),
        checks: [Ok, Warn, Failed, Unknown, Unchecked, Saturated].map(check).into(),
        macs: vec![MacAddr([2, 0, 0, 0, 0, 1])],
        config_digest: 1,
        settings: 2,
        version: "0.1.0".into(),
        incarnation: Incarnation(3),
        generation: 4,
        seq: 5,
        leaving: false,
        standby: true,
        sockets: vec![address("[::]:80")],
        dial_key: [6; 16],
        real_servers: vec![(VipId(7), address("10.0.0.11:0").ip())],
    };
    examples.message("member record", &record);
    examples.bytes("signed part of a member record", SignedRecord::message(&[1, 2]));
    let text = SignedRecord { record: vec![1, 2], signature: vec![3] }.encode().unwrap();
    let id = wire::Id { node: A, generation: 4, addr: record.addr };
    let digest = vec![wire::DigestEntry { id, heartbeat: 8, version: 5 }];
    let delta = vec![wire::Update { id, text, version: 5 }];
    for message in [
        wire::Message::Syn { cluster: CLUSTER.to_string(), digest: digest.clone() },
        wire::Message::SynAck { digest, delta: delta.clone() },
        wire::Message::Ack { delta },
        wire::Message::BadCluster,
    ] {
        examples.bytes("gossip", wire::encode(&message));
    }
}

fn add_paths(examples: &mut Examples) {
    for second in [None, Some(address("[fd00::11]:7946"))] {
        examples
            .bytes("addresses of a node", Addresses { first: address("10.0.0.11:7946"), second }.encode());
    }
    examples.bytes("numbered message", Number { series: 1, count: 2 }.encode(&[3]));
}

/// These are JSON. The snapshot is left out, because it gets new fields: the mixed lab tests it.
fn add_commands(examples: &mut Examples) {
    let (id, time) = (1, Instant::from_micros(2));
    let requests = [
        Request::History,
        Request::Snapshot,
        Request::Events { after: 3 },
        Request::Priority(120),
        Request::Node(NodeCommand::Standby { on: true, force: false }),
        Request::Node(NodeCommand::ClearFailures),
    ];
    let requests =
        requests.map(|request| remote::Message::Request { id, time: Some(time), request: request.into() });
    let (by, change, text) = ("lb1".into(), "VIP added".into(), "[cluster]".into());
    let responses = [
        Response::History(vec![SettingsVersion { version: 3, unix_ms: Some(4), by, change, text }]),
        Response::Events(vec![LoggedEvent {
            id: 3,
            unix_ms: 4,
            warning: true,
            text: "lb2 has failed".into(),
            kind: None,
        }]),
        Response::Done("done".into()),
        Response::Error("refused".into()),
    ];
    let responses = responses.map(|response| remote::Message::Response { id, unix_ms: 5, response });
    for message in requests.into_iter().chain(responses).chain([remote::Message::Time { id, time }]) {
        examples.packed("command", &remote::encode(&message).unwrap());
    }
}

/// Nodes compare these. With equal files, they must be equal in all releases.
fn add_configuration(examples: &mut Examples) {
    let node = "[node]\nname = 'lb1'\nlisten = '10.0.0.11'\ninterface = 'eth0'\n";
    let plain = "[[vip]]\naddresses = ['10.0.0.100/24', 'fd00::100/64']\n";
    let all = "[cluster]\nprofile = 'wan'\nvoters_max = 5\non_minority = 'release'\nall_failed = 'release'\n\
               strict_health = false\ngateway = '10.0.0.1'\nmanaged_from = ['lb1']\n\
               [[vip]]\nname = 'web'\naddresses = ['10.0.0.100/24']\npreempt = false\npreempt_delay = '5s'\nfinish = '1s'\n\
               balance = [80]\nroutes = ['default via 10.0.0.1 table 9']\nrules = ['from 10.0.0.100 table 9']\n\
               [[vip]]\naddresses = ['10.0.0.101']\ncloud = 'aws'\n[[vip]]\naddresses = ['10.0.0.102']\nannounce = 'bgp'\n";
    let parse = |shared: &str| Config::parse(&format!("{node}{shared}"), Path::new("t.toml")).unwrap();
    // The recorded texts have a written `finish`.
    for (shared, written) in [(plain, "finish = '10m'\n"), (all, "")] {
        let config = parse(shared);
        let ids: Vec<_> = config.vips.iter().map(|vip| (vip.id, vip.addr_ids())).collect();
        examples.message("digest and IDs of a configuration", &(config.digest(), ids));
        examples.bytes("shared part of a configuration", parse(&format!("{shared}{written}")).shared_toml());
    }
}

#[test]
fn messages_have_the_bytes_of_the_releases() {
    let mut examples = Examples::default();
    for add in [add_packets, add_documents, add_joins, add_gossip, add_paths, add_commands, add_configuration]
    {
        add(&mut examples);
    }
    let lines = examples.0.iter().map(|(name, bytes)| format!("{name}: {}\n", HEXLOWER.encode(bytes)));
    let text: String = lines.collect();
    if let Some(file) = std::env::var_os("RECORD_MESSAGES") {
        return std::fs::write(file, text).unwrap();
    }
    let files = glob::glob(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/*/messages.txt")).unwrap();
    let recorded: String = files.map(|file| std::fs::read_to_string(file.unwrap()).unwrap()).collect();
    assert!(!recorded.is_empty());
    let changed: Vec<&str> = recorded.lines().filter(|line| !text.lines().any(|now| now == *line)).collect();
    assert!(changed.is_empty(), "nodes of earlier releases send and expect these bytes: {changed:#?}");
}
