//! Simulates a member that sends false values.
//!
//! It repeats what other members have sent, with some values changed: flags are reversed; numbers are changed by one
//! or become as large as possible; names and IDs are replaced by those of other nodes. It does not send anything that
//! would win the VIP by the rules: a higher priority, or an operator's command to move the VIP.

use fastrand::Rng;
use haclusterd::io::cluster::gossip::{self, Gossip};
use haclusterd::io::cluster::identity::Identity;
use haclusterd::io::cluster::list_cache::{ListCache, Parcel};
use haclusterd::io::cluster::quic::{self, Event, Peer, Transport};
use haclusterd::io::cluster::state::load_cluster;
use haclusterd_proto::cluster::Message;
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{ClusterId, Incarnation, NodeId, Priority};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

const SEND_INTERVAL: Duration = Duration::from_millis(2);
/// Number of false messages after which its gossip restarts with the address of another member.
const MESSAGES_PER_GENERATION: usize = 1000;
const MAX_KEPT: usize = 500;

/// What other members have sent, as JSON, and the values of each field.
#[derive(Default)]
struct Received {
    messages: Vec<String>,
    records: Vec<String>,
    datagrams: Vec<bytes::Bytes>,
    values: BTreeMap<String, BTreeSet<String>>,
}

impl Received {
    fn note(&mut self, sent: &impl Serialize, is_record: bool) {
        let text = serde_json::to_string(sent).unwrap();
        for (field, value) in values(&text) {
            let seen = self.values.entry(field.into()).or_default();
            if seen.len() < MAX_KEPT {
                seen.insert(text[value].into());
            }
        }
        keep(if is_record { &mut self.records } else { &mut self.messages }, text);
    }

    /// Returns one of these messages with some values changed.
    fn lie<T: DeserializeOwned>(&self, sent: &[String], random: &mut Rng) -> Option<T> {
        let mut text = random.choice(sent)?.clone();
        for _ in 0..random.usize(1..4) {
            let (field, value) = random.choice(values(&text))?;
            let new = self.other(&text[value.clone()], field, random);
            text.replace_range(value, &new);
        }
        serde_json::from_str(&text).ok()
    }

    /// Returns another value for a field.
    fn other(&self, old: &str, field: &str, random: &mut Rng) -> String {
        match (old, old.parse::<u128>()) {
            ("true", _) => "false".into(),
            ("false", _) => "true".into(),
            (_, Ok(old)) if random.bool() => {
                let edges = [0, 1, old + 1, old.saturating_sub(1), 255, 1 << 47, u64::MAX.into()];
                random.choice(edges).unwrap().to_string()
            }
            _ => self
                .values
                .get(field)
                .and_then(|seen| random.choice(seen))
                .map_or("null".into(), String::clone),
        }
    }
}

fn keep<T>(all: &mut Vec<T>, new: T) {
    if all.len() == MAX_KEPT {
        all.remove(0);
    }
    all.push(new);
}

/// The simple values in a JSON text, each with the name of its field.
fn values(text: &str) -> Vec<(&str, Range<usize>)> {
    let (mut field, mut found, mut rest) = ("", Vec::new(), 0);
    while let Some(start) = text[rest..].find(|char| !"{}[],:".contains(char)).map(|at| rest + at) {
        let ends = |char| if text[start..].starts_with('"') { char == '"' } else { "}],".contains(char) };
        let end = start + 1 + text[start + 1..].find(ends).unwrap();
        rest = if text[end..].starts_with('"') { end + 1 } else { end };
        match text[rest..].starts_with(':') {
            true => field = text[start..rest].trim_matches('"'),
            false => found.push((field, start..rest)),
        }
    }
    found
}

/// Acts as the node with this state directory until `stop` is set. Returns the number of false messages.
pub fn lie(state: &Path, listen: SocketAddr, others: &[SocketAddr], stop: &AtomicBool) -> usize {
    let identity = Arc::new(Identity::load(state).unwrap());
    let cluster = load_cluster(state).unwrap().newest.document;
    identity.members.update(Arc::new(cluster.clone()));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let received = Arc::new(Mutex::new(Received::default()));
        let (gossip_in, mut gossip_out) = mpsc::channel(64);
        let transport = connect(&identity, listen, received.clone(), gossip_in);
        let peers = others.iter().map(|addr| Peer::at(*addr));
        transport.set_peers(&peers.collect::<Vec<_>>());
        let mut random = Rng::new();
        println!("FUZZ_SEED={}", random.get_seed());
        let (mut lists, mut count, mut generation) = (ListCache::default(), 0, 1 << 40);
        while !stop.load(Ordering::Relaxed) {
            generation += 1;
            let advertise = *random.choice(others).unwrap();
            let (inbox, next) = mpsc::channel(64);
            let gossip =
                gossip(&identity, cluster.cluster, &transport, advertise, generation, received.clone(), next)
                    .await;
            for _ in 0..MESSAGES_PER_GENERATION {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                while let Ok(sent) = gossip_out.try_recv() {
                    let _ = inbox.try_send(sent);
                }
                count += send_false_messages(&transport, &gossip, &received, &mut lists, &mut random);
                tokio::time::sleep(SEND_INTERVAL).await;
            }
        }
        count
    })
}

/// Sends false messages to all connected nodes: a repeated datagram, a changed message, and a changed record.
fn send_false_messages(
    transport: &Transport,
    gossip: &Gossip,
    received: &Mutex<Received>,
    lists: &mut ListCache,
    random: &mut Rng,
) -> usize {
    let received = received.lock().unwrap();
    let mut count = 0;
    for (node, _) in transport.connected() {
        if let Some(replay) = random.choice(&received.datagrams) {
            count += usize::from(transport.datagram(node, replay.clone()));
        }
        let lie = received.lie::<Message>(&received.messages, random).and_then(without_winning_values);
        match lie.and_then(|lie| lists.pack(node, lie).ok()) {
            Some(Parcel::Datagram(bytes)) => count += usize::from(transport.datagram(node, bytes)),
            Some(Parcel::Stream(bytes)) => count += usize::from(transport.stream_to(node, bytes)),
            None => {}
        }
    }
    if let Some(lie) = received.lie::<MemberRecord>(&received.records, random) {
        gossip.publish(MemberRecord { priority: lie.priority.map(|_| 1), ..lie });
    }
    count
}

fn without_winning_values(mut message: Message) -> Option<Message> {
    match &mut message {
        Message::Move(_) => return None,
        Message::Advert(advert) => {
            for bid in Arc::make_mut(&mut advert.bids) {
                bid.priority = bid.priority.map(|_| Priority(1));
                bid.pinned = false;
            }
        }
        _ => {}
    }
    Some(message)
}

/// Sends one frame about files to `other`, as the node with this state directory. Returns the first frame of the answer, if one arrives.
pub fn converse(state: &Path, listen: SocketAddr, other: SocketAddr, request: &str) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let identity = Arc::new(Identity::load(state).unwrap());
    identity.members.update(Arc::new(load_cluster(state).unwrap().newest.document));
    let exchange = async {
        let transport = connect(&identity, listen, Arc::default(), mpsc::channel(1).0);
        transport.set_peers(&[Peer::at(other)]);
        while transport.connected().iter().all(|(_, addr)| *addr != other) {
            tokio::time::sleep(SEND_INTERVAL).await;
        }

        let (node, _) = transport.connected().into_iter().find(|(_, addr)| *addr == other)?;
        let mut stream = transport.converse(node).await?;
        stream.send.write_u32(request.len() as u32).await.ok()?;
        stream.send.write_all(request.as_bytes()).await.ok()?;
        let mut answer = Vec::new();
        while answer.is_empty() {
            answer.resize(stream.receive.read_u32().await.ok()? as usize, 0);
        }
        stream.receive.read_exact(&mut answer).await.ok()?;
        String::from_utf8(answer).ok()
    };

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime
        .block_on(async { tokio::time::timeout(Duration::from_secs(20), exchange).await })
        .ok()
        .flatten()
        .unwrap_or_default()
}

fn connect(
    identity: &Arc<Identity>,
    bind: SocketAddr,
    received: Arc<Mutex<Received>>,
    gossip: mpsc::Sender<(NodeId, SocketAddr, Vec<u8>)>,
) -> Transport {
    let lists = Mutex::new(ListCache::default());
    let hear = move |from: NodeId, bytes: &[u8]| {
        let message = lists.lock().unwrap().unpack(from, bytes);
        let Ok(message) = message else { return };
        let mut received = received.lock().unwrap();
        received.note(&message, false);
        if without_winning_values(message.clone()).as_ref() == Some(&message) {
            keep(&mut received.datagrams, bytes.to_vec().into());
        }
    };
    let events = move |event| match event {
        Event::Datagram { from, bytes } => hear(from, &bytes),
        Event::Stream { from, addr, bytes } => {
            hear(from, &bytes);
            let _ = gossip.try_send((from, addr, bytes));
        }
        _ => {}
    };
    let settings = quic::Settings::of(identity, bind).unwrap();
    Transport::start(settings, Arc::new(events)).unwrap()
}

async fn gossip(
    identity: &Arc<Identity>,
    cluster: ClusterId,
    transport: &Transport,
    advertise: SocketAddr,
    generation: u64,
    received: Arc<Mutex<Received>>,
    inbox: gossip::Inbox,
) -> Gossip {
    let settings = gossip::Settings {
        me: identity.node,
        cluster,
        advertise,
        generation,
        interval: Duration::from_millis(100),
        seeds: transport.connected().into_iter().map(|(_, addr)| addr).collect(),
        unreadable: Arc::default(),
    };
    let own = MemberRecord::new(identity.node, "liar".into(), advertise, Incarnation(1));
    received.lock().unwrap().note(&own, true);
    let report = Arc::new(move |record: MemberRecord| received.lock().unwrap().note(&record, true));
    Gossip::start(settings, Arc::new(transport.clone()), identity.clone(), inbox, report).await.unwrap()
}
