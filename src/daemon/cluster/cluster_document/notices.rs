//! Which version of the cluster document a removed node is sent.
//!
//! A removed node must learn of its removal, and only believes a whole, signed version. But later versions have the keys of later
//! tokens. With such a key, the host could pose as the cluster to a joining node, and read the token's secret. So each node keeps
//! the version that has removed it. If this node has missed that version, it sends the last one without a valid token.

use crate::config::ParsedSettings;
use crate::io::cluster::state::removals::Removal;
use bytes::Bytes;
use haclusterd_proto::NodeId;
use haclusterd_proto::document::{Document, Member};
use haclusterd_proto::token::NEVER;

/// Maximum number of versions that are kept, and their size together in bytes.
const MAX_REMOVALS: usize = 32;
const MAX_BYTES: usize = 512 * 1024;

pub(super) struct Notices {
    /// The oldest one first.
    removals: Vec<Removal>,
    /// The message with the newest version.
    newest: Option<Bytes>,
    /// Until this time, the newest version is withheld. In seconds since 1970.
    secret_until: u64,
}

impl Notices {
    /// `message`: that with the `newest` version.
    pub(crate) fn new(stored: Vec<Removal>, newest: &Document, message: Option<&[u8]>) -> Notices {
        let mut notices = Notices { removals: stored, newest: None, secret_until: 0 };
        notices.follow(newest, newest, message, 0);
        notices
    }

    /// Notes that the version `new`, with this message, has replaced `old` at this time, in seconds since 1970.
    pub(crate) fn follow(&mut self, old: &Document, new: &Document, message: Option<&[u8]>, now: u64) {
        let secret_until = withheld_until(new);
        if self.secret_until <= now && now < secret_until {
            let lacking = old.voters.removed.iter().filter(|node| self.removal_of(**node).is_none());
            self.keep_newest_for(lacking.copied().collect(), old);
        }
        self.newest = message.map(Bytes::copy_from_slice);
        self.secret_until = secret_until;

        // After a split, a removal can be lost.
        self.removals.retain_mut(|removal| {
            removal.nodes.retain(|node| new.member(*node).is_none());
            !removal.nodes.is_empty() && removal.stamp.leads_to(&new.stamp)
        });

        // If this node has skipped versions, a new token may be later than the removal.
        let has_new_token =
            new.tokens.iter().any(|token| old.tokens.iter().all(|known| known.id != token.id));
        if !has_new_token {
            let removed =
                old.members.iter().map(Member::node).filter(|node| new.voters.removed.contains(node));
            self.keep_newest_for(removed.collect(), new);
        }
    }

    /// From now on, sends these nodes the version that is the `newest` one now.
    fn keep_newest_for(&mut self, nodes: Vec<NodeId>, newest: &Document) {
        let Some(message) = self.newest.as_ref().filter(|_| !nodes.is_empty()) else { return };
        self.removals.push(Removal::new(nodes, newest.stamp.clone(), message));

        while self.removals.len() > MAX_REMOVALS
            || self.removals.iter().map(Removal::size).sum::<usize>() > MAX_BYTES
        {
            self.removals.remove(0);
        }
    }

    /// The message for a node that is no longer a member. `None`: there is none at this time, in seconds since 1970.
    pub(crate) fn for_node(&self, node: NodeId, now: u64) -> Option<Bytes> {
        match self.removal_of(node) {
            Some(removal) => removal.message(),
            None => self.newest.clone().filter(|_| self.secret_until <= now),
        }
    }

    fn removal_of(&self, node: NodeId) -> Option<&Removal> {
        self.removals.iter().find(|removal| removal.nodes.contains(&node))
    }

    pub(crate) fn removals(&self) -> &[Removal] {
        &self.removals
    }
}

/// When the last token expires for which the version is withheld. No token counts in a cluster with `forget_after`, and neither does
/// one that never expires, because a removed node might then never learn of its removal.
fn withheld_until(document: &Document) -> u64 {
    let settings = ParsedSettings::of_text(&document.settings.text).and_then(|it| it.cluster_and_vips());
    if settings.is_ok_and(|(cluster, _)| cluster.forget_after.is_some()) {
        return 0;
    }

    let unused = document.tokens.iter().filter(|token| token.revoked.is_none() && token.uses_left > 0);
    unused.map(|token| token.expires).filter(|expires| *expires != NEVER).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::cluster::identity::Identity;
    use haclusterd_proto::token::{Token, TokenId, TokenRecord};
    use haclusterd_proto::{ClusterId, Role};

    /// A document with two members, and the second one.
    fn pair() -> (Document, NodeId) {
        let member = |name: &str| {
            let key = Identity::generate().unwrap().public_key();
            Member { key, name: name.into(), role: Role::Member, state_id: 0 }
        };
        let mut document = Document::first(ClusterId([1; 16]), member("lb1"));
        document.members.push(member("lb2"));

        let second = document.members[1].node();
        (document, second)
    }

    fn without(document: &Document, node: NodeId) -> Document {
        let mut next = Document { stamp: document.stamp.next(), ..document.clone() };
        next.members.retain(|member| member.node() != node);
        next.voters.removed.push(node);
        next
    }

    /// The next version, with a token that expires at 100.
    fn with_token(document: &Document) -> Document {
        let token = Token { id: TokenId([7; 5]), secret: [0; 16] };
        let tokens = vec![TokenRecord::new(&token, 0, 100, 1, None, Role::Member)];
        Document { stamp: document.stamp.next(), tokens, ..document.clone() }
    }

    #[test]
    fn node_gets_the_version_that_has_removed_it_until_that_is_lost() {
        let (first, node) = pair();
        let mut notices = Notices::new(Vec::new(), &first, Some(b"first"));
        let removal = Document {
            stamp: first.stamp.next_alone(first.members[0].node(), false),
            ..without(&first, node)
        };
        notices.follow(&first, &removal, Some(b"removal"), 0);

        let later = with_token(&removal);
        notices.follow(&removal, &later, Some(b"later"), 0);
        assert_eq!([0, 200].map(|now| notices.for_node(node, now).unwrap()), ["removal"; 2]);

        notices.follow(&later, &with_token(&first), Some(b"other history"), 0);
        assert!(notices.removals().is_empty());
    }

    #[test]
    fn node_that_has_missed_the_removal_keeps_the_version_before_a_new_token() {
        let (first, node) = pair();
        let upgraded = without(&first, node);
        let mut notices = Notices::new(Vec::new(), &upgraded, Some(b"upgraded"));

        notices.follow(&upgraded, &with_token(&upgraded), Some(b"later"), 0);
        assert_eq!(notices.for_node(node, 0).unwrap(), "upgraded");
    }

    #[test]
    fn later_version_is_only_sent_while_no_token_withholds_it() {
        let (first, node) = pair();
        let notice = |change: fn(&mut Document), now| {
            let mut later = with_token(&without(&first, node));
            change(&mut later);

            let mut notices = Notices::new(Vec::new(), &first, Some(b"first"));
            notices.follow(&first, &later, Some(b"later"), 0);
            notices.for_node(node, now)
        };

        assert_eq!(notice(|_| (), 99), None);
        assert!(notice(|_| (), 100).is_some());
        assert!(notice(|later| later.tokens[0].revoked = Some(1), 99).is_some());
        assert!(notice(|later| later.tokens[0].expires = NEVER, 99).is_some());
        assert!(notice(|later| later.settings.text = "[cluster]\nforget_after = '1h'".into(), 99).is_some());
    }
}
