//! Sends each long list of bids or verdicts only once, and its name from then on: see
//! [`haclusterd_proto::packet`].
//!
//! For each peer, the cache keeps the lists that the peer has sent last, and which of this node's lists the peer says
//! it has.
//!
//! A message whose list is not known here is dropped, like a lost one. This node's next message says which lists it
//! has, and the sender then sends the whole list again.

use bytes::Bytes;
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::{Advert, Answer, Bid, MAX_VIPS, Message, Verdict};
use haclusterd_proto::codec::{DecodeError, EncodeError};
use haclusterd_proto::packet::{Entry, Have, LONG, List, ListName, Packet};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Maximum size of a datagram in bytes. It fits into one packet on every path that can carry QUIC.
const MAX_DATAGRAM: usize = 1162;
/// Maximum number of peers to remember. No cluster is this large.
const MAX_PEERS: usize = 256;
/// Maximum number of lists in a [`History`]. In a handover, a node sends several before it learns that the first has arrived.
const MAX_LISTS: usize = 8;

/// A list and its name. Short lists have no name.
type NamedList<T> = Option<(Option<ListName>, Arc<[T]>)>;

#[derive(Debug, Default)]
struct Peer {
    /// The lists of this node that the peer says it has.
    has: Have,
    received_bids: History<Bid>,
    received_verdicts: History<Verdict>,
    /// The list of verdicts that was last sent to the peer.
    answered: NamedList<Verdict>,
}

/// The lists that this node and its peers have sent last.
#[derive(Debug, Default)]
pub struct ListCache {
    peers: BTreeMap<NodeId, Peer>,
    /// The list of bids that was last sent. It is the same for all peers.
    advertised: NamedList<Bid>,
}

/// An encoded message.
#[derive(Debug)]
pub enum Parcel {
    Datagram(Bytes),
    /// Used if the message does not fit into one packet, or must arrive.
    Stream(Vec<u8>),
}

/// Why a received message was dropped.
#[derive(Debug, thiserror::Error)]
pub enum Unread {
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    #[error("the message names a list that this node does not have")]
    Unknown,
}

impl ListCache {
    /// Encodes a message for a peer. Leaves out its list if the peer has it.
    pub fn pack(&mut self, to: NodeId, mut message: Message) -> Result<Parcel, EncodeError> {
        let peer = peer(&mut self.peers, to);
        // The next message does not make up for a lost one.
        let must_arrive = matches!(message, Message::Connections(_));
        let list = match &mut message {
            Message::Advert(Advert { bids, .. }) => leave_out(bids, &mut self.advertised, peer.has.bids)?,
            Message::Answer(Answer { verdicts, .. }) => {
                leave_out(verdicts, &mut peer.answered, peer.has.verdicts)?
            }
            _ => List::Whole,
        };
        let bytes = Packet { have: peer.have(), list, message }.encode()?;
        Ok(match bytes.len() <= MAX_DATAGRAM && !must_arrive {
            true => Parcel::Datagram(bytes.into()),
            false => Parcel::Stream(bytes),
        })
    }

    /// Decodes a message of a peer, and fills in what was left out of its list.
    ///
    /// # Errors
    /// If the message cannot be decoded, or if this node does not have the list.
    pub fn unpack(&mut self, from: NodeId, bytes: &[u8]) -> Result<Message, Unread> {
        let Packet { have, list, mut message } = Packet::decode(bytes)?;
        let peer = peer(&mut self.peers, from);
        peer.has = have;
        if list != List::Whole || bytes.len() > LONG {
            match &mut message {
                Message::Advert(advert) => peer.received_bids.fill_in(&mut advert.bids, list)?,
                Message::Answer(answer) => peer.received_verdicts.fill_in(&mut answer.verdicts, list)?,
                _ => {}
            }
        }
        Ok(message)
    }

    /// Forgets the lists of these nodes.
    pub(crate) fn forget(&mut self, nodes: &[NodeId]) {
        nodes.iter().for_each(|node| drop(self.peers.remove(node)));
    }
}

/// Returns the entry of a peer. If there are too many peers, forgets all of them: each then loses one message at
/// most.
fn peer(peers: &mut BTreeMap<NodeId, Peer>, node: NodeId) -> &mut Peer {
    if peers.len() >= MAX_PEERS && !peers.contains_key(&node) {
        peers.clear();
    }
    peers.entry(node).or_default()
}

impl Peer {
    /// The names of the peer's newest lists that this node has.
    fn have(&self) -> Have {
        Have { bids: self.received_bids.newest(), verdicts: self.received_verdicts.newest() }
    }
}

/// The long lists that a peer has sent, the oldest first. At rest, there is only one.
#[derive(Debug)]
struct History<T>(VecDeque<(ListName, Arc<[T]>)>);

impl<T> Default for History<T> {
    fn default() -> History<T> {
        History(VecDeque::new())
    }
}

impl<T: Entry> History<T> {
    /// Completes a received list, and remembers it. An unchanged list keeps its `Arc`, so that others can compare
    /// pointers instead of contents.
    fn fill_in(&mut self, list: &mut Arc<[T]>, content: List) -> Result<(), Unread> {
        if let List::Same(name) = content {
            *list = self.confirm(name).ok_or(Unread::Unknown)?;
            return Ok(());
        }
        // The engine refuses longer lists.
        if list.len() <= MAX_VIPS
            && let Some(name) = T::name_of(list).map_err(|_| Unread::Unknown)?
        {
            *list = self.add(name, list.clone());
        }
        Ok(())
    }

    fn newest(&self) -> Option<ListName> {
        self.0.back().map(|(name, _)| *name)
    }

    /// Returns the list with this name, which both nodes have. Forgets older ones.
    fn confirm(&mut self, name: ListName) -> Option<Arc<[T]>> {
        self.0.drain(..self.position(name)?);
        self.0.front().map(|(_, list)| list.clone())
    }

    /// Makes this list the newest one. If an equal one is known, keeps and returns that.
    fn add(&mut self, name: ListName, list: Arc<[T]>) -> Arc<[T]> {
        let list = self.position(name).and_then(|at| self.0.remove(at)).map_or(list, |(_, known)| known);
        if self.0.len() == MAX_LISTS {
            self.0.pop_front();
        }
        self.0.push_back((name, list.clone()));
        list
    }

    fn position(&self, name: ListName) -> Option<usize> {
        self.0.iter().position(|(known, _)| *known == name)
    }
}

/// Empties a list if it is the one that the receiver `has`. Only computes its name if it is not the `last` one.
fn leave_out<T: Entry>(
    list: &mut Arc<[T]>,
    last: &mut NamedList<T>,
    has: Option<ListName>,
) -> Result<List, EncodeError> {
    let name = match last {
        Some((name, last)) if Arc::ptr_eq(last, list) => *name,
        _ => last.insert((T::name_of(list)?, list.clone())).0,
    };
    match name {
        Some(name) if has == Some(name) => {
            *list = Arc::new([]);
            Ok(List::Same(name))
        }
        _ => Ok(List::Whole),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use haclusterd_proto::cluster::{Grant, VoterSetId};
    use haclusterd_proto::{AddrId, Incarnation, Term, VipId};

    const A: NodeId = NodeId([1; 16]);
    const B: NodeId = NodeId([2; 16]);

    fn bids(count: u64, term: u64) -> Arc<[Bid]> {
        let bid = |vip| Bid {
            vip: VipId(u64::MAX / 2 + vip),
            priority: None,
            ready: true,
            want: true,
            holds: Some(Term(term)),
            pinned: false,
            term: Term(term),
            addresses: vec![AddrId(u64::MAX), AddrId(u64::MAX)].into(),
        };
        (0..count).map(bid).collect()
    }

    fn advert(bids: &Arc<[Bid]>) -> Message {
        Message::Advert(Advert {
            incarnation: Incarnation(1),
            seq: 1,
            voters: VoterSetId::default(),
            session: 1,
            resumes: None,
            held_down_ms: 0,
            unhealthy: false,
            pause_s: 1,
            bids: bids.clone(),
        })
    }

    fn length(parcel: &Parcel) -> (bool, usize) {
        match parcel {
            Parcel::Datagram(bytes) => (true, bytes.len()),
            Parcel::Stream(bytes) => (false, bytes.len()),
        }
    }

    fn bytes(parcel: Parcel) -> Vec<u8> {
        match parcel {
            Parcel::Datagram(bytes) => bytes.to_vec(),
            Parcel::Stream(bytes) => bytes,
        }
    }

    fn list(message: Message) -> Arc<[Bid]> {
        let Message::Advert(advert) = message else { panic!("{message:?}") };
        advert.bids
    }

    #[test]
    fn long_list_is_sent_once_and_keeps_its_pointer() {
        let (mut a, mut b) = (ListCache::default(), ListCache::default());
        let long = bids(1024, u64::from(u32::MAX));
        let whole = a.pack(B, advert(&long)).unwrap();
        assert!(!length(&whole).0);
        let first = list(b.unpack(A, &bytes(whole)).unwrap());
        assert_eq!(first, long);
        // A does not know yet that B has the list.
        assert!(!length(&a.pack(B, advert(&long)).unwrap()).0);
        let answer = b.pack(A, advert(&bids(1, 1))).unwrap();
        a.unpack(B, &bytes(answer)).unwrap();
        let short = a.pack(B, advert(&long)).unwrap();
        assert!(length(&short).0 && length(&short).1 < 100, "{short:?}");
        assert!(Arc::ptr_eq(&first, &list(b.unpack(A, &bytes(short)).unwrap())));
        assert!(!length(&a.pack(B, advert(&bids(1023, 7))).unwrap()).0, "the list has other VIPs");
    }

    /// The caches of A and B after B has said that it has this list.
    fn caches_after_confirmation(long: &Arc<[Bid]>) -> (ListCache, ListCache) {
        let (mut a, mut b) = (ListCache::default(), ListCache::default());
        let whole = a.pack(B, advert(long)).unwrap();
        b.unpack(A, &bytes(whole)).unwrap();
        a.unpack(B, &bytes(b.pack(A, advert(long)).unwrap())).unwrap();
        (a, b)
    }

    /// Returns the list with another term for this VIP.
    fn changed(list: &[Bid], at: usize) -> Arc<[Bid]> {
        let mut list = list.to_vec();
        list[at].term = list[at].term.next();
        list.into()
    }

    fn content(bytes: &[u8]) -> List {
        Packet::decode(bytes).unwrap().list
    }

    #[test]
    fn changed_list_is_sent_whole() {
        let old = bids(1000, 7);
        let (mut a, mut b) = caches_after_confirmation(&old);
        let new = changed(&old, 3);
        let sent = bytes(a.pack(B, advert(&new)).unwrap());
        assert_eq!(content(&sent), List::Whole);
        assert_eq!(list(b.unpack(A, &sent).unwrap()), new);
    }

    #[test]
    fn lost_late_and_repeated_packets_never_cause_a_wrong_list_and_the_caches_recover() {
        for seed in 0..50 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut sent = bids(20, 7);
            let (mut a, mut b) = caches_after_confirmation(&sent);
            let (mut to_b, mut to_a) = (Vec::new(), Vec::new());
            let reply = |b: &mut ListCache| bytes(b.pack(A, advert(&bids(1, 1))).unwrap());
            for _ in 0..60 {
                sent = match rng.u8(..8) {
                    0 => bids(rng.u64(1..30), 7),
                    1 => bids(sent.len() as u64, rng.u64(7..10)),
                    2..4 => sent,
                    _ => changed(&sent, rng.usize(..sent.len())),
                };
                to_b.push((bytes(a.pack(B, advert(&sent)).unwrap()), sent.clone()));
                to_a.push(reply(&mut b));
                let recent = rng.usize(to_b.len().saturating_sub(4)..to_b.len());
                if let Ok(message) = b.unpack(A, &to_b[recent].0) {
                    assert_eq!(list(message), to_b[recent].1, "seed {seed}");
                }
                a.unpack(B, &to_a[recent]).unwrap();
            }
            a.unpack(B, &reply(&mut b)).unwrap();
            assert_eq!(list(b.unpack(A, &bytes(a.pack(B, advert(&sent)).unwrap())).unwrap()), sent);
        }
    }

    #[test]
    fn restarted_node_loses_one_message_and_then_gets_the_whole_list() {
        let long = bids(100, 7);
        let (mut a, _) = caches_after_confirmation(&long);
        let mut restarted = ListCache::default();
        let short = a.pack(B, advert(&long)).unwrap();
        assert!(matches!(restarted.unpack(A, &bytes(short)), Err(Unread::Unknown)));
        a.unpack(B, &bytes(restarted.pack(A, advert(&bids(1, 1))).unwrap())).unwrap();
        let whole = a.pack(B, advert(&long)).unwrap();
        assert_eq!(list(restarted.unpack(A, &bytes(whole)).unwrap()), long);
    }

    /// An advert without its bids would release all VIPs of its sender.
    #[test]
    fn missing_list_is_an_error_even_if_the_cache_is_full() {
        let long = bids(100, 7);
        let short = bytes(caches_after_confirmation(&long).0.pack(B, advert(&long)).unwrap());
        let mut full = ListCache::default();
        for other in 0..MAX_PEERS as u128 {
            full.pack(NodeId((u128::MAX - other).to_be_bytes()), advert(&long)).unwrap();
        }
        assert!(matches!(full.unpack(A, &short), Err(Unread::Unknown)));
    }

    #[test]
    fn longest_lists_can_be_sent() {
        let verdict =
            |vip| Verdict { vip: VipId(u64::MAX - vip), term: Term::MAX, grant: Grant::Held { by: A } };
        let verdicts: Vec<Verdict> = (0..haclusterd_proto::cluster::MAX_VIPS as u64).map(verdict).collect();
        assert!(Verdict::name_of(&verdicts).is_ok());
        let all: Arc<[Bid]> = bids(haclusterd_proto::cluster::MAX_VIPS as u64, Term::MAX.0);
        ListCache::default().pack(A, advert(&all)).unwrap();
    }
}
