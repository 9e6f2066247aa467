//! Brings each node's [`SiteReport`] to all members.
//!
//! With thousands of sites, it does not fit into one stream, and is too large to repeat. So the small
//! [`Report`](super::reports::Report) only names its version, and a node that lacks this version asks for it. The answer is JSON that
//! is compressed with zstd, in parts. Each part begins with the byte `L`, the version, its number and the number of parts.

use crate::io::cluster::quic::STREAM_MAX;
use haclusterd_proto::NodeId;
use haclusterd_proto::sites::SiteReport;
use siphasher::sip::SipHasher13;
use std::collections::BTreeMap;

/// First byte of the messages. Alone, it asks for the report.
pub(in crate::daemon) const SITES: u8 = b'L';
const HEADER: usize = 11;
const MAX_PARTS: u8 = 32;
const MAX_JSON: usize = 16 << 20;

#[derive(Default)]
pub(super) struct SiteExchange {
    /// This node's report, ready to be sent.
    parts: Vec<Vec<u8>>,
    inboxes: BTreeMap<NodeId, Inbox>,
}

/// What has arrived of the version that a node has named last.
#[derive(Default)]
struct Inbox {
    version: u64,
    parts: BTreeMap<u8, Vec<u8>>,
    is_complete: bool,
}

impl SiteExchange {
    /// Replaces this node's report, and returns its version. `None`: it is too large.
    pub(super) fn publish(&mut self, report: &SiteReport) -> Option<u64> {
        self.parts.clear();
        let json = serde_json::to_vec(report).ok().filter(|json| json.len() <= MAX_JSON)?;
        let bytes = zstd::bulk::compress(&json, 0).ok()?;
        let (version, chunks) = (SipHasher13::new().hash(&bytes), bytes.chunks(STREAM_MAX - HEADER));
        let count = u8::try_from(chunks.len()).ok().filter(|count| *count <= MAX_PARTS)?;

        for (number, chunk) in (0..count).zip(chunks) {
            self.parts.push([&[SITES][..], &version.to_le_bytes(), &[number, count], chunk].concat());
        }
        Some(version)
    }

    pub(super) fn parts(&self) -> &[Vec<u8>] {
        &self.parts
    }

    /// Notes the version that a node has named. Returns true if this node must ask for it.
    pub(super) fn lacks(&mut self, node: NodeId, version: u64) -> bool {
        let inbox = self.inboxes.entry(node).or_default();
        if inbox.version != version {
            *inbox = Inbox { version, ..Inbox::default() };
        }
        !inbox.is_complete
    }

    /// Stores a part. Returns the report once it is complete, and keeps all limits.
    pub(super) fn receive(&mut self, from: NodeId, bytes: &[u8]) -> Option<SiteReport> {
        let (&[_, version @ .., number, count], chunk) = bytes.split_first_chunk::<HEADER>()?;
        let inbox = self.inboxes.get_mut(&from)?;
        if inbox.version != u64::from_le_bytes(version) || inbox.is_complete || number >= count.min(MAX_PARTS)
        {
            return None;
        }

        inbox.parts.insert(number, chunk.to_vec());
        inbox.is_complete = inbox.parts.len() >= count.into();
        if !inbox.is_complete {
            return None;
        }
        let bytes: Vec<u8> = std::mem::take(&mut inbox.parts).into_values().flatten().collect();
        serde_json::from_slice(&zstd::bulk::decompress(&bytes, MAX_JSON).ok()?)
            .ok()
            .filter(SiteReport::is_sound)
    }

    pub(super) fn retain(&mut self, is_member: impl Fn(&NodeId) -> bool) {
        self.inboxes.retain(|node, _| is_member(node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use haclusterd_proto::sites::{Survey, Tls};
    use std::sync::Arc;

    const NODE: NodeId = NodeId([1; 16]);

    fn report(names: impl Iterator<Item = String>) -> SiteReport {
        let sites = [("0.0.0.0:443".parse().unwrap(), names.map(|name| (name, Tls::None)).collect())].into();
        SiteReport { survey: Some(Arc::new(Survey { sites, expired_until: None })), ..SiteReport::default() }
    }

    #[test]
    fn large_report_arrives_in_any_order_and_is_asked_for_until_then() {
        let sent =
            report((0..20_000u32).map(|n| format!("{:x}.test", SipHasher13::new().hash(&n.to_le_bytes()))));
        let (mut sender, mut receiver) = (SiteExchange::default(), SiteExchange::default());
        let version = sender.publish(&sent).unwrap();
        assert!(sender.parts().len() > 2 && sender.parts().iter().all(|part| part.len() <= STREAM_MAX));

        let mut received = None;
        for part in sender.parts().iter().rev() {
            assert!(receiver.lacks(NODE, version));
            received = receiver.receive(NODE, part);
        }
        assert_eq!(received, Some(sent));
        assert!(!receiver.lacks(NODE, version));
    }

    #[test]
    fn parts_of_another_version_and_reports_beyond_the_limits_are_ignored() {
        for (name, offset, arrives) in [("a.test", 0, true), ("a.test", 1, false), ("a\x1b[2J", 0, false)] {
            let (mut sender, mut receiver) = (SiteExchange::default(), SiteExchange::default());
            let version = sender.publish(&report([name.to_owned()].into_iter())).unwrap();
            receiver.lacks(NODE, version ^ offset);
            assert_eq!(receiver.receive(NODE, &sender.parts()[0]).is_some(), arrives, "{name}");
        }
    }

    #[test]
    fn damaged_parts_cause_no_panic() {
        let mut sender = SiteExchange::default();
        let version = sender.publish(&report(["a.test".to_owned()].into_iter())).unwrap();
        let part = &sender.parts()[0];
        for at in 0..part.len() {
            for damaged in [part[..at].to_vec(), [&part[..at], &[!part[at]], &part[at + 1..]].concat()] {
                let mut receiver = SiteExchange::default();
                receiver.lacks(NODE, version);
                assert!(receiver.receive(NODE, &damaged).is_none_or(|report| report.is_sound()));
            }
        }
    }
}
