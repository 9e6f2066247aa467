//! Tests several gossip tasks in one process, which are connected in memory. All nodes get the records of all others.
//! A hostile member with a valid certificate can neither give them false records nor stop them.
//!
//! The clock only advances while all tasks wait, so a busy machine delays nothing.

use chitchat::{ChitchatId, Serializable};
use haclusterd::io::cluster::gossip::{Gossip, Keys, Outbox, Settings};
use haclusterd_proto::member::{MemberRecord, SignedRecord};
use haclusterd_proto::{ClusterId, Incarnation, NodeId};
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

mod keys;
use keys::PlainKeys;

const CLUSTER: ClusterId = ClusterId([1; 16]);
/// Long enough that everything the tests see earlier was pushed.
const INTERVAL: Duration = Duration::from_secs(1);

type Received = (NodeId, SocketAddr, Vec<u8>);

/// The network: an inbox for each address, and the pairs of addresses that cannot reach each other.
#[derive(Default)]
struct Network {
    inboxes: Mutex<HashMap<SocketAddr, mpsc::Sender<Received>>>,
    cut: Mutex<HashSet<(SocketAddr, SocketAddr)>>,
}

impl Network {
    fn attach(&self, addr: SocketAddr) -> mpsc::Receiver<Received> {
        let (sender, inbox) = mpsc::channel(256);
        self.inboxes.lock().unwrap().insert(addr, sender);
        inbox
    }

    fn cut(&self, a: u8, b: u8) {
        self.cut.lock().unwrap().extend([(address(a), address(b)), (address(b), address(a))]);
    }

    fn peers(&self, of: SocketAddr) -> Vec<SocketAddr> {
        let cut = self.cut.lock().unwrap();
        let inboxes = self.inboxes.lock().unwrap();
        inboxes.keys().copied().filter(|peer| *peer != of && !cut.contains(&(of, *peer))).collect()
    }

    fn send(&self, from: (NodeId, SocketAddr), to: SocketAddr, bytes: Vec<u8>) -> bool {
        if self.cut.lock().unwrap().contains(&(from.1, to)) {
            return false;
        }
        let inboxes = self.inboxes.lock().unwrap();
        inboxes.get(&to).is_some_and(|inbox| inbox.try_send((from.0, from.1, bytes)).is_ok())
    }
}

struct Link {
    network: Arc<Network>,
    me: (NodeId, SocketAddr),
    panics: AtomicBool,
}

impl Outbox for Link {
    fn send(&self, to: SocketAddr, bytes: Vec<u8>) -> bool {
        assert!(!self.panics.swap(false, Relaxed), "the test ends chitchat's task");
        self.network.send(self.me, to, bytes)
    }

    fn peers(&self) -> Vec<SocketAddr> {
        self.network.peers(self.me.1)
    }
}

struct Node {
    gossip: Gossip,
    keys: Arc<PlainKeys>,
    link: Arc<Link>,
    addr: SocketAddr,
    received: Arc<Mutex<Vec<MemberRecord>>>,
}

impl Node {
    async fn start(network: &Arc<Network>, n: u8, keys: Arc<PlainKeys>, generation: u64) -> Node {
        let addr = address(n);
        let link = Arc::new(Link {
            network: network.clone(),
            me: (keys.node(), addr),
            panics: AtomicBool::new(false),
        });
        let received = Arc::new(Mutex::new(Vec::new()));
        let sink = received.clone();
        let settings = Settings {
            me: keys.node(),
            cluster: CLUSTER,
            advertise: addr,
            generation,
            interval: INTERVAL,
            seeds: vec![address(1)],
            unreadable: Arc::default(),
        };
        let inbox = network.attach(addr);
        let report = Arc::new(move |record| sink.lock().unwrap().push(record));
        let gossip = Gossip::start(settings, link.clone(), keys.clone(), inbox, report).await.unwrap();
        Node { gossip, keys, link, addr, received }
    }

    fn publish(&self, reason: &str) {
        self.gossip.publish(record(reason));
    }

    fn last_record_of(&self, node: NodeId) -> Option<MemberRecord> {
        self.received.lock().unwrap().iter().rfind(|record| record.node == node).cloned()
    }

    fn knows(&self, node: NodeId, reason: &str) -> bool {
        self.last_record_of(node).is_some_and(|record| record.reason == reason)
    }
}

fn address(n: u8) -> SocketAddr {
    ([192, 0, 2, n], 7400).into()
}

fn record(reason: &str) -> MemberRecord {
    let new = MemberRecord::new(NodeId([0; 16]), "lb".into(), address(0), Incarnation(0));
    MemberRecord { reason: reason.into(), ..new }
}

async fn until(limit: Duration, what: &str, mut is_so: impl FnMut() -> bool) -> Duration {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < limit, "timed out after {limit:?}: {what}");
        sleep(Duration::from_millis(1)).await;
    }
    start.elapsed()
}

/// Starts a cluster and waits until all nodes know each other.
async fn cluster(network: &Arc<Network>, size: u8) -> Vec<Node> {
    let mut nodes = Vec::new();
    for n in 1..=size {
        nodes.push(Node::start(network, n, Arc::new(PlainKeys::new()), 1).await);
    }
    nodes.iter().for_each(|node| node.publish("started"));
    for node in &nodes {
        all_know(&nodes, node, "started", Duration::from_secs(5)).await;
    }
    nodes
}

async fn all_know(nodes: &[Node], author: &Node, reason: &str, limit: Duration) -> Duration {
    let id = author.keys.node();
    let others = || nodes.iter().filter(|node| node.addr != author.addr);
    until(limit, reason, || others().all(|node| node.knows(id, reason))).await
}

/// Checks that gossip still works: a change reaches all nodes.
async fn still_gossip(nodes: &[Node]) {
    nodes[0].publish("still here");
    all_know(nodes, &nodes[0], "still here", Duration::from_secs(1)).await;
    assert!(nodes.iter().all(|node| node.gossip.counters()["gossip_restarts"] == 0));
}

const HOSTILE: (NodeId, u8) = (NodeId([0xee; 16]), 9);

/// Sends a node's record as the hostile member, in an ACK, which needs no earlier message.
fn send_record(network: &Network, to: &Node, about: &MemberRecord, key: &str, value: &str, version: u64) {
    let mut plain = vec![0];
    ChitchatId::new(about.node.to_string(), about.generation, about.addr).serialize(&mut plain);
    plain.extend([0; 16]);
    plain.push(1);
    key.serialize(&mut plain);
    value.serialize(&mut plain);
    plain.extend(version.to_le_bytes());
    plain.push(0);
    let mut ack = vec![0x53, 0xb0, 0, 2];
    for block in plain.chunks(16_384) {
        let block = zstd::bulk::compress(block, 0).unwrap();
        ack.push(1);
        ack.extend((block.len() as u16).to_le_bytes());
        ack.extend(block);
    }
    ack.push(0);
    assert!(network.send((HOSTILE.0, address(HOSTILE.1)), to.addr, ack));
}

/// The record `says`, with the signature that its author has made for `signed`.
fn text(keys: &PlainKeys, signed: &MemberRecord, says: &MemberRecord) -> String {
    let signature = keys.sign(&SignedRecord::message(&signed.encode().unwrap()));
    let record = says.encode().unwrap();
    SignedRecord { record, signature }.encode().unwrap()
}

/// Waits until a counter is above 0.
async fn wait_for_count(node: &Node, what: &str, counter: &str) {
    until(Duration::from_secs(3), what, || node.gossip.counters()[counter] > 0).await;
}

/// Each of them only knows the node through which it has joined, and asks it before the other one's record is there.
#[tokio::test(start_paused = true)]
async fn nodes_that_join_at_the_same_time_learn_of_each_other_before_the_next_round() {
    let network = Arc::new(Network::default());
    network.cut(2, 3);
    let mut nodes = cluster(&network, 1).await;
    for n in [2, 3] {
        let node = Node::start(&network, n, Arc::new(PlainKeys::new()), 1).await;
        node.gossip.greet(address(1));
        nodes.push(node);
    }
    sleep(Duration::from_millis(10)).await;
    nodes[1..].iter().for_each(|node| node.publish("joined"));
    let knows = |node: usize, other: usize| nodes[node].knows(nodes[other].keys.node(), "joined");
    until(INTERVAL * 3 / 4, "both know each other", || knows(1, 2) && knows(2, 1)).await;
}

#[tokio::test(start_paused = true)]
async fn change_reaches_all_nodes_within_100_ms() {
    let network = Arc::new(Network::default());
    let nodes = cluster(&network, 5).await;
    // The interval after the last push has passed, so the next one is not delayed.
    sleep(Duration::from_millis(60)).await;
    let mut slowest = Duration::ZERO;
    for n in 0..20 {
        let reason = format!("change {n}");
        let author = &nodes[n % nodes.len()];
        author.publish(&reason);
        slowest = slowest.max(all_know(&nodes, author, &reason, Duration::from_millis(100)).await);
        sleep(Duration::from_millis(10)).await;
    }
    println!("slowest of 20 changes: {slowest:?}");
    for node in &nodes {
        // If a round of chitchat begins just before a change, an older record arrives after the newer one.
        let mut faults = node.gossip.counters();
        faults.retain(|name, count| *name != "gossip_stale" && *count > 0);
        assert!(faults.is_empty(), "honest members cause no faults: {faults:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn records_reach_unconnected_members_through_others() {
    let network = Arc::new(Network::default());
    network.cut(2, 3);
    let nodes = cluster(&network, 3).await;
    nodes[2].publish("changed");
    all_know(&nodes, &nodes[2], "changed", Duration::from_secs(3)).await;
    nodes[1].publish("changed too");
    all_know(&nodes, &nodes[1], "changed too", Duration::from_secs(3)).await;
}

#[tokio::test(start_paused = true)]
async fn burst_of_changes_is_pushed_at_its_start_and_end() {
    let network = Arc::new(Network::default());
    let nodes = cluster(&network, 2).await;
    let before = nodes[1].received.lock().unwrap().len();
    sleep(Duration::from_millis(60)).await;
    let began = Instant::now();
    for n in 0..100 {
        nodes[0].publish(&format!("change {n}"));
        sleep(Duration::from_millis(1)).await;
    }
    all_know(&nodes, &nodes[0], "change 99", Duration::from_millis(100)).await;
    let received = nodes[1].received.lock().unwrap()[before..].to_vec();
    assert!(received.len() <= 8, "{} pushes in {:?}", received.len(), began.elapsed());
    assert!(received.iter().is_sorted_by_key(|record| record.seq));
}

#[tokio::test(start_paused = true)]
async fn restarted_node_is_known_at_once() {
    let network = Arc::new(Network::default());
    let mut nodes = cluster(&network, 3).await;
    let Node { gossip, keys, .. } = nodes.pop().unwrap();
    gossip.stop().await;
    let again = Node::start(&network, 3, keys, 2).await;
    again.publish("restarted");
    all_know(&nodes, &again, "restarted", Duration::from_millis(100)).await;
    let record = nodes[0].last_record_of(again.keys.node()).unwrap();
    assert_eq!((record.generation, record.seq), (2, 1));
    // The restarted node gets the other records in the same exchange.
    until(Duration::from_millis(100), "greeted", || again.knows(nodes[0].keys.node(), "started")).await;
}

#[tokio::test(start_paused = true)]
async fn record_that_is_published_before_the_end_arrives() {
    let network = Arc::new(Network::default());
    let mut nodes = cluster(&network, 3).await;
    let leaver = nodes.pop().unwrap();
    let id = leaver.keys.node();
    leaver.gossip.publish(MemberRecord { leaving: true, ..record("leaving") });
    leaver.gossip.stop().await;
    assert!(nodes.iter().all(|node| node.last_record_of(id).is_some_and(|record| record.leaving)));
}

#[tokio::test(start_paused = true)]
async fn greeting_exchanges_the_records_of_both_nodes() {
    let network = Arc::new(Network::default());
    let first = Node::start(&network, 1, Arc::new(PlainKeys::new()), 1).await;
    first.publish("alone");
    sleep(Duration::from_millis(60)).await;
    let second = Node::start(&network, 2, Arc::new(PlainKeys::new()), 1).await;
    second.publish("new");
    first.gossip.greet(second.addr);
    let both = || first.knows(second.keys.node(), "new") && second.knows(first.keys.node(), "alone");
    until(Duration::from_millis(200), "greeted", both).await;
}

#[tokio::test(start_paused = true)]
async fn lost_record_of_a_connected_peer_is_requested_before_the_next_round() {
    let network = Arc::new(Network::default());
    network.cut(1, 2);
    let first = Node::start(&network, 1, Arc::new(PlainKeys::new()), 1).await;
    let second = Node::start(&network, 2, Arc::new(PlainKeys::new()), 1).await;
    first.publish("lost");
    second.gossip.greet(first.addr);
    sleep(INTERVAL / 10).await;
    network.cut.lock().unwrap().clear();
    until(INTERVAL / 2, "requested", || second.knows(first.keys.node(), "lost")).await;
}

#[tokio::test(start_paused = true)]
async fn restarted_chitchat_still_exchanges_records() {
    let network = Arc::new(Network::default());
    let nodes = cluster(&network, 3).await;
    nodes[1].link.panics.store(true, Relaxed);
    wait_for_count(&nodes[1], "a restart", "gossip_restarts").await;
    nodes[1].publish("back");
    all_know(&nodes, &nodes[1], "back", Duration::from_millis(500)).await;
    nodes[0].publish("after the restart");
    all_know(&nodes, &nodes[0], "after the restart", Duration::from_millis(500)).await;
}

#[tokio::test(start_paused = true)]
async fn forged_record_is_dropped() {
    let network = Arc::new(Network::default());
    let nodes = cluster(&network, 3).await;
    let (keys, honest) = (&nodes[2].keys, nodes[0].last_record_of(nodes[2].keys.node()).unwrap());
    let forged = MemberRecord { priority: Some(254), seq: honest.seq + 1, ..honest.clone() };
    send_record(&network, &nodes[0], &forged, "record", &text(keys, &honest, &forged), forged.seq);
    wait_for_count(&nodes[0], "a false signature", "gossip_bad_signature").await;
    // The genuine record, with such a high version that no later one would be accepted.
    send_record(&network, &nodes[0], &honest, "record", &text(keys, &honest, &honest), u64::MAX);
    wait_for_count(&nodes[0], "a wrong number", "gossip_wrong_author").await;
    assert_eq!(nodes[0].last_record_of(honest.node), Some(honest));
    nodes[2].publish("goes on");
    all_know(&nodes, &nodes[2], "goes on", Duration::from_millis(500)).await;
    still_gossip(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn replayed_record_is_dropped() {
    let network = Arc::new(Network::default());
    let nodes = cluster(&network, 3).await;
    let (keys, old) = (&nodes[2].keys, nodes[0].last_record_of(nodes[2].keys.node()).unwrap());
    nodes[2].publish("newer");
    all_know(&nodes, &nodes[2], "newer", Duration::from_millis(500)).await;
    send_record(&network, &nodes[0], &old, "record", &text(keys, &old, &old), old.seq);
    wait_for_count(&nodes[0], "a replay", "gossip_stale").await;
    assert!(nodes[0].knows(old.node, "newer"));
    still_gossip(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn messages_that_chitchat_cannot_handle_are_dropped() {
    let network = Arc::new(Network::default());
    let nodes = cluster(&network, 3).await;
    let about = nodes[0].last_record_of(nodes[2].keys.node()).unwrap();
    send_record(&network, &nodes[0], &about, "é", "v", 100);
    wait_for_count(&nodes[0], "a key that is not ASCII", "gossip_foreign_key").await;
    send_record(&network, &nodes[0], &about, "record", &"v".repeat(65_000), 100);
    wait_for_count(&nodes[0], "a large value", "gossip_oversize").await;
    // chitchat writes the length of this value as 0, so the bytes after it are misread.
    send_record(&network, &nodes[0], &about, "record", &"v".repeat(65_536), 100);
    until(Duration::from_secs(1), "64 KiB", || nodes[0].gossip.counters()["gossip_foreign_key"] > 1).await;
    still_gossip(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn damaged_messages_and_compression_bombs_are_dropped() {
    let network = Arc::new(Network::default());
    let nodes = cluster(&network, 3).await;
    let from = (HOSTILE.0, address(HOSTILE.1));
    let mut tap = network.attach(from.1);
    nodes[1].publish("tapped");
    let (_, _, real) = timeout(Duration::from_secs(2), tap.recv()).await.unwrap().unwrap();
    for n in 0..real.len() {
        let mut damaged = real.clone();
        damaged[n] ^= 0xff;
        while !network.send(from, address(1), real[..n].to_vec())
            || !network.send(from, address(1), damaged.clone())
        {
            sleep(Duration::from_millis(1)).await;
        }
    }
    let mut bomb = vec![0x53, 0xb0, 0, 2];
    let block = zstd::bulk::compress(&vec![2; 65_000], 0).unwrap();
    while bomb.len() + block.len() + 3 < 65_000 {
        bomb.push(1);
        bomb.extend((block.len() as u16).to_le_bytes());
        bomb.extend(&block);
    }
    bomb.push(0);
    let before = nodes[0].gossip.counters()["gossip_undecodable"];
    assert!(network.send(from, address(1), bomb));
    until(Duration::from_secs(1), "the bomb", || nodes[0].gossip.counters()["gossip_undecodable"] > before)
        .await;
    assert!(before > 100, "{before}");
    still_gossip(&nodes).await;
}
