//! Changes of the cluster document: members, join tokens, voters and cluster settings. Each function makes the next version from the
//! present one. `Ok(None)`: the document already has the change.

use super::joins;
use crate::election::seats::{IntendedSize, Removal, Seat, Seats};
use crate::election::succession::{self, Roster};
use haclusterd_proto::cluster::VoterSet;
use haclusterd_proto::control::SettingsVersion;
use haclusterd_proto::document::{Document, MAX_MEMBERS, MAX_TOKENS, Member};
use haclusterd_proto::join::JoinRefusal;
use haclusterd_proto::key::PublicKey;
use haclusterd_proto::settings::Settings;
use haclusterd_proto::token::{MAX_USED_BY, TokenId, TokenRecord, TokenState};
use haclusterd_proto::token::{NEVER, UNLIMITED};
use haclusterd_proto::{NodeId, Role};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Maximum number of nodes that can join with one token.
pub(crate) const MAX_USES: u32 = 100;
/// Maximum lifetime of a token in seconds: 30 days.
pub(crate) const MAX_TTL_S: u64 = 30 * 24 * 3600;
/// Time in seconds for which an ended token is kept, so that a node that uses it too late gets the reason.
const ENDED_TOKEN_RETENTION_S: u64 = 24 * 3600;

/// Lets a node join with a token. `left`: members that have left for good, so their names can be used again. `now`: seconds since 1970.
///
/// # Errors
/// Why the node must not join.
pub fn admit(
    document: &Document,
    new: &Member,
    token: TokenId,
    left: &[NodeId],
    now: u64,
) -> Result<Option<Document>, JoinRefusal> {
    let node = new.node();
    match document.member(node) {
        Some(member) if !member.key.is_same(&new.key) => {
            return Err(JoinRefusal::BadRequest("this key was replaced".into()));
        }
        // The reply to an earlier request was lost.
        Some(member) if member.name == new.name && member.role == new.role => return Ok(None),
        Some(_) => {
            return Err(JoinRefusal::BadRequest("this key belongs to a node with another name".into()));
        }
        None if document.voters.removed.contains(&node) => {
            return Err(JoinRefusal::BadRequest("this key belongs to a removed node".into()));
        }
        None => {}
    }
    let mut next = forget(document, left).unwrap_or_else(|| document.clone());
    let record = next.tokens.iter_mut().find(|record| record.id == token).ok_or(JoinRefusal::UnknownToken)?;
    check_token(record, &new.name, new.role, now)?;
    if record.uses_left != UNLIMITED {
        record.uses_left -= 1;
    }
    record.last_used = Some(now);
    record.used_by.push(new.name.clone());
    let surplus = record.used_by.len().saturating_sub(MAX_USED_BY);
    record.used_by.drain(..surplus);
    if let Some(owner) = next.named(&new.name) {
        return Err(JoinRefusal::NameTaken { by: owner.node() });
    }
    if next.members.len() >= MAX_MEMBERS {
        return Err(JoinRefusal::Full);
    }
    next.members.push(new.clone());
    Ok(Some(next))
}

/// Describes a join in the document's changes.
#[must_use]
pub fn describe_join(member: &Member) -> String {
    match member.role {
        Role::Witness => joins::witness_join(&member.name),
        Role::Member => format!("{} joined", member.name),
    }
}

/// The witnesses whose join is among the latest changes.
#[must_use]
pub fn new_witnesses(document: &Document) -> Vec<NodeId> {
    let witnesses = document.members.iter().filter(|member| member.role == Role::Witness);
    witnesses.filter(|witness| joins::has_joined_lately(witness, document)).map(Member::node).collect()
}

/// The voter whose vote this new member will take (F4). `None`: it takes none.
#[must_use]
pub fn displaced_voter(document: &Document, new: NodeId, voters_max: usize) -> Option<NodeId> {
    let members = document.members.iter().map(|member| {
        let is_witness = member.role == Role::Witness || document.voters.witnesses.contains(&member.node());
        succession::Member::steady(member.node(), is_witness)
    });
    let joined = document.members.iter().map(Member::node).collect();
    let roster = Roster { members: members.collect(), joined, voters_max, ..Roster::default() };

    // The cluster may already have reserved the vote.
    let seats = Seats::decode(&document.voters);
    let deputy = roster.deputies(&seats).into_iter().find(|deputy| deputy.stands_for == new);
    let displaced = deputy.map(|deputy| deputy.node).or_else(|| roster.displaced_by_witness(&seats));
    displaced.filter(|_| new_witnesses(document).contains(&new))
}

/// Checks that a node with this name and role may join with this token now.
fn check_token(token: &TokenRecord, name: &str, role: Role, now: u64) -> Result<(), JoinRefusal> {
    match token.state(now) {
        TokenState::Revoked => return Err(JoinRefusal::Revoked),
        TokenState::Used => return Err(JoinRefusal::Used { by: token.used_by.last().cloned() }),
        TokenState::Expired => return Err(JoinRefusal::Expired { ago_s: now - token.expires }),
        TokenState::Ready => {}
    }
    match &token.node {
        Some(bound_to) if bound_to != name => Err(JoinRefusal::WrongName { bound_to: bound_to.clone() }),
        _ if token.role != role => Err(JoinRefusal::WrongRole { allowed: token.role }),
        _ => Ok(()),
    }
}

/// Removes members that have left the cluster. `None`: there are none.
#[must_use]
pub fn forget(document: &Document, left: &[NodeId]) -> Option<Document> {
    let stays = |member: &Member| !left.contains(&member.node()) || document.voters.contains(member.node());
    if document.members.iter().all(stays) {
        return None;
    }
    let mut next = document.clone();
    next.members.retain(stays);
    Some(next)
}

/// Whether the cluster has removed the node without an operator (F7), or has lost its join in a split.
#[must_use]
pub fn is_forgotten(document: &Document, node: NodeId) -> bool {
    document.lacks(node) || Seats::decode(&document.voters).seat(node) == Seat::Removed(Removal::Forgotten)
}

/// Whether `forget_after` is in force.
#[must_use]
pub fn forgets(document: &Document) -> bool {
    Seats::decode(&document.voters).intended_size.is_some()
}

/// Notes how many members a new cluster with `forget_after` is meant to have.
pub fn set_intended_size(document: &mut Document, members: usize) {
    let mut seats = Seats::decode(&document.voters);
    seats.intended_size = Some(if members == 2 { IntendedSize::Pair } else { IntendedSize::Larger });
    document.voters = seats.encode(&document.voters);
}

/// Notes how many members a new cluster should have (F8).
pub fn expect_members(document: &mut Document, members: u8) {
    let mut seats = Seats::decode(&document.voters);
    seats.expect(members);
    document.voters = seats.encode(&document.voters);
}

/// Adds a join token. Old ones that have ended are removed.
///
/// # Errors
/// If there are too many tokens, or if an option has an invalid value.
pub fn add_token(document: &Document, token: &TokenRecord, now: u64) -> Result<Option<Document>, String> {
    let ttl = token.expires.saturating_sub(now);
    if ttl == 0 || (ttl > MAX_TTL_S && token.expires != NEVER) {
        return Err(format!("--ttl must be from 1s to {}days, or never", MAX_TTL_S / 86400));
    }
    if !(1..=MAX_USES).contains(&token.uses_left) && token.uses_left != UNLIMITED {
        return Err(format!("--uses must be from 1 to {MAX_USES}, or unlimited"));
    }
    if token.uses_left > 1 && token.node.is_some() {
        return Err("a token for one node name can only be used once: omit --uses or --node".into());
    }
    let mut next = document.clone();
    next.tokens.retain(|token| is_kept(token, now));
    if next.tokens.len() >= MAX_TOKENS {
        let ended = next.tokens.iter().position(|token| token.state(now) != TokenState::Ready);
        next.tokens.remove(ended.ok_or_else(|| {
            format!("there are {MAX_TOKENS} unused tokens: revoke some with `haclusterd token revoke ID`")
        })?);
    }
    next.tokens.push(token.clone());
    Ok(Some(next))
}

/// Revokes a join token.
///
/// # Errors
/// If there is no such token.
pub fn revoke_token(document: &Document, id: TokenId, now: u64) -> Result<Option<Document>, String> {
    let mut next = document.clone();
    let token = next.tokens.iter_mut().find(|token| token.id == id);
    let token = token.ok_or_else(|| format!("token {id} does not exist: see `haclusterd token list`"))?;
    if token.revoked.is_some() {
        return Ok(None);
    }
    token.revoked = Some(now);
    Ok(Some(next))
}

/// Adds tokens that were created, used or revoked outside the document. `None`: it already has all that.
///
/// A token that has ended long ago is left out. If there are too many, those that expire first are left out too.
#[must_use]
pub fn merge_tokens(document: &Document, tokens: &[TokenRecord], now: u64) -> Option<Document> {
    let mut next = document.clone();
    for token in tokens {
        match next.tokens.iter_mut().find(|known| known.id == token.id) {
            Some(known) => {
                known.uses_left = known.uses_left.min(token.uses_left);
                known.revoked = known.revoked.or(token.revoked);
            }
            None if is_kept(token, now) => next.tokens.push(token.clone()),
            None => {}
        }
    }
    if next.tokens.len() > MAX_TOKENS {
        next.tokens.sort_by_key(|token| Reverse((token.state(now) == TokenState::Ready, token.expires)));
        next.tokens.truncate(MAX_TOKENS);
    }
    (next != *document).then_some(next)
}

/// Returns true if the token can be used, or has ended recently.
fn is_kept(token: &TokenRecord, now: u64) -> bool {
    token.ended(now).is_none_or(|end| now < end.saturating_add(ENDED_TOKEN_RETENTION_S))
}

/// Adds a node that was upgraded from 0.1.0, as its own document `theirs` describes it. If that has newer settings, they
/// are taken over too.
///
/// # Errors
/// Why the node cannot become a member.
pub fn add_upgraded(
    document: &Document,
    theirs: &Document,
    node: NodeId,
) -> Result<Option<Document>, String> {
    let mut next = document.clone();
    if document.lacks(node) {
        let member =
            theirs.member(node).ok_or_else(|| format!("{} was removed from the cluster", node.short()))?;
        if next.named(&member.name).is_some() {
            return Err(format!(
                "two nodes are named {}; join one of them again under another name",
                member.name
            ));
        }
        if next.members.len() >= MAX_MEMBERS {
            return Err(JoinRefusal::Full.to_string());
        }
        next.members.push(member.clone());
    }
    if next.may_manage(node) && theirs.settings.version > next.settings.version {
        next.settings = theirs.settings.clone();
    }
    Ok((next != *document).then_some(next))
}

/// Like [`add_upgraded`] for two drafts. Also takes over a newer voter set, because only the old cluster's CA has made those.
///
/// # Errors
/// Why the node cannot become a member.
pub fn merge_drafts(draft: &Document, theirs: &Document, node: NodeId) -> Result<Option<Document>, String> {
    let mut next = draft.clone();
    if theirs.voters.version > next.voters.version {
        next.voters = theirs.voters.clone();
        next.members.retain(|member| !theirs.voters.removed.contains(&member.node()));
    }
    let next = add_upgraded(&next, theirs, node)?.unwrap_or(next);
    Ok((next != *draft).then_some(next))
}

/// Describes what is lost because the documents of two nodes contradict each other after an upgrade from 0.1.0. At most one
/// of them is a draft. `history`: the versions of the settings that led to `ours`.
#[must_use]
pub fn lost_changes(ours: &Document, history: &[SettingsVersion], theirs: &Document) -> Vec<String> {
    let voters = match (ours.is_draft(), theirs.is_draft()) {
        (true, _) => lost_voters(theirs, ours),
        (_, true) => lost_voters(ours, theirs),
        _ if !are_decided_apart(ours, theirs) => return Vec::new(),
        _ => (choice(&ours.voters) != choice(&theirs.voters)).then(|| {
            "both sides have decided with their own voters, and both may own the VIPs; if `haclusterd voter list` keeps \
             differing, stop the nodes of one side, run `haclusterd reset` on them, and join them again"
                .into()
        }),
    };
    lost_settings(&ours.settings, history, &theirs.settings).into_iter().chain(voters).collect()
}

/// Returns true if a version has different changes in the two documents, so that neither follows from the other.
fn are_decided_apart(one: &Document, other: &Document) -> bool {
    one.changes.iter().any(|change| {
        other.changes.iter().any(|theirs| theirs.version == change.version)
            && other.changes.iter().all(|theirs| theirs.id != change.id)
    })
}

/// The part of a voter set that operators can choose.
fn choice(set: &VoterSet) -> ([BTreeSet<&NodeId>; 2], bool, bool) {
    ([&set.voters, &set.witnesses].map(BTreeSet::from_iter), set.chosen, set.strict)
}

/// Describes the settings that are lost when a node of 0.1.0 arrives with `theirs`. `None`: one side merely is behind.
///
/// `history`: the versions that led to `ours`. Those from before the upgrade name no change.
fn lost_settings(ours: &Settings, history: &[SettingsVersion], theirs: &Settings) -> Option<String> {
    let is_known = theirs.text == ours.text
        || history.iter().any(|one| one.version == theirs.version && one.text == theirs.text);
    let was_made_here =
        |one: &SettingsVersion| (1..=theirs.version).contains(&one.version) && !one.change.is_empty();
    let both_changed = ours.version == theirs.version || history.iter().any(was_made_here);
    (both_changed && !is_known).then(|| {
        format!(
            "the cluster settings were changed on both sides, to versions {} and {}, and only one side is kept; see \
             `haclusterd settings show`, and make a missing change again",
            ours.version, theirs.version
        )
    })
}

/// Describes the voters and removals that are lost when `decided` replaces `draft`. `None`: the draft merely is behind.
///
/// The newer voter set of a draft cannot be taken over: its voters have not decided the document, and it has no proof.
fn lost_voters(decided: &Document, draft: &Document) -> Option<String> {
    let (kept, lost) = (&decided.voters, &draft.voters);
    let names = |nodes: &[NodeId]| {
        let name = |node: &NodeId| if decided.lacks(*node) { draft } else { decided }.name_of(*node);
        nodes.iter().map(name).collect::<Vec<_>>().join(", ")
    };
    let back: Vec<NodeId> =
        lost.removed.iter().copied().filter(|node| !kept.removed.contains(node)).collect();
    let mut parts = Vec::new();
    if lost.version >= kept.version && choice(lost) != choice(kept) {
        parts.push(format!("the voters were {}", names(&lost.voters)));
    }
    if !back.is_empty() {
        parts.push(format!("these nodes were removed: {}", names(&back)));
    }
    (!parts.is_empty())
        .then(|| format!("in 0.1.0, {}; make that change again if it is still needed", parts.join(", and ")))
}

/// Replaces the voter set by the next version, and removes the members that it names as removed.
///
/// # Errors
/// If the voters have changed since that version was made, or if the document lacks the key of a new one.
pub fn set_voters(document: &Document, set: &VoterSet) -> Result<Option<Document>, String> {
    if document.voters == *set {
        return Ok(None);
    }
    if document.voters.version + 1 != set.version {
        return Err("the voters have changed in the meantime".into());
    }
    if set.voters.iter().any(|node| !document.voters.contains(*node) && document.member(*node).is_none()) {
        return Err("a new voter is not a member yet".into());
    }
    let mut next = Document { voters: set.clone(), ..document.clone() };
    next.members.retain(|member| !set.removed.contains(&member.node()));
    Ok(Some(next))
}

/// Replaces the key of a member, which keeps its ID.
///
/// # Errors
/// If the node is not a member.
pub fn replace_key(document: &Document, node: NodeId, new: &PublicKey) -> Result<Option<Document>, String> {
    let mut next = document.clone();
    let member = next.members.iter_mut().find(|member| member.node() == node);
    let member = member.ok_or("this node was removed from the cluster")?;
    if member.key.is_same(new) {
        return Ok(None);
    }
    member.key = member.key.replaced_by(new);
    Ok(Some(next))
}

/// Replaces the cluster settings. `managed_from`: the names of the nodes that may change the cluster from now on, as the text says.
#[must_use]
pub fn set_settings(document: &Document, text: String, managed_from: Vec<String>) -> Document {
    let settings = Settings { version: document.settings.version + 1, text };
    Document { settings, managed_from, ..document.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use haclusterd_proto::ClusterId;
    use haclusterd_proto::token::Token;

    const DAY_S: u64 = 24 * 3600;

    fn alone(name: &str, byte: u8) -> Document {
        let head = b"\x30\x59\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";
        let key = PublicKey::new(&[&head[..], &[byte; 65]].concat()).unwrap();
        Document::first(
            ClusterId([1; 16]),
            Member { key, name: name.into(), role: Role::Member, state_id: 0 },
        )
    }

    fn token(number: u8, ttl_s: u64) -> TokenRecord {
        TokenRecord::new(
            &Token { id: TokenId([number; 5]), secret: [0; 16] },
            0,
            ttl_s,
            1,
            None,
            Role::Member,
        )
    }

    #[test]
    fn replaced_key_cannot_repeat_its_join() {
        let (document, new) = (alone("lb1", 1), alone("lb1", 2).members[0].key.clone());
        let old = &document.members[0];
        assert_eq!(admit(&document, old, TokenId([1; 5]), &[], 0), Ok(None));
        let next = replace_key(&document, old.node(), &new).unwrap().unwrap();
        assert!(admit(&next, old, TokenId([1; 5]), &[], 0).is_err());
    }

    #[test]
    fn merged_token_does_not_undo_a_use_or_a_revocation() {
        let ended =
            [TokenRecord { uses_left: 0, ..token(1, 9) }, TokenRecord { revoked: Some(1), ..token(2, 9) }];
        let fresh = [token(1, 9), token(2, 9)];
        let document = merge_tokens(&alone("lb1", 1), &[fresh.clone(), ended.clone()].concat(), 2).unwrap();
        assert_eq!(document.tokens, ended);
        assert_eq!(merge_tokens(&document, &fresh, 2), None);
    }

    #[test]
    fn merged_tokens_keep_the_limit_and_those_that_last_longest() {
        let tokens: Vec<_> = (0..200).map(|number| token(number, DAY_S + u64::from(number))).collect();
        let document = merge_tokens(&alone("lb1", 1), &tokens, 0).unwrap();
        assert_eq!((document.tokens.len(), document.tokens[0].id), (MAX_TOKENS, TokenId([199; 5])));
        assert_eq!(merge_tokens(&alone("lb1", 1), &tokens, 3 * DAY_S), None);
    }

    #[test]
    fn settings_are_lost_only_if_both_sides_have_changed_them() {
        let settings = |version, text: &str| Settings { version, text: text.into() };
        let history = [(2, "old", ""), (3, "new", "vip add"), (4, "newer", "vip add")].map(
            |(version, text, change)| SettingsVersion {
                version,
                unix_ms: None,
                by: String::new(),
                change: change.into(),
                text: text.into(),
            },
        );
        let is_lost = |(version, text)| {
            lost_settings(&settings(4, "newer"), &history, &settings(version, text)).is_some()
        };
        assert_eq!([(1, "older"), (2, "old"), (3, "new"), (5, "newer")].map(is_lost), [false; 4]);
        assert_eq!([(3, "other"), (4, "other"), (5, "other")].map(is_lost), [true; 3]);
        assert_eq!(lost_settings(&settings(2, "old"), &history[..1], &settings(3, "other")), None);
        assert!(lost_settings(&settings(2, "old"), &[], &settings(2, "other")).is_some());
    }

    #[test]
    fn newer_voters_and_removals_of_a_draft_are_reported() {
        let (mut decided, mut draft) = (alone("lb1", 1), alone("lb2", 2));
        decided.voters.version = 2;
        assert_eq!(lost_voters(&decided, &draft), None);
        draft.voters.version = 3;
        assert!(lost_voters(&decided, &draft).unwrap().contains("the voters were lb2"));
        draft.voters.removed = decided.voters.voters.clone();
        decided.voters.version = 4;
        assert!(lost_voters(&decided, &draft).unwrap().contains("0.1.0, these nodes were removed: lb1"));
        assert_eq!(lost_voters(&decided, &decided), None);
    }

    #[test]
    fn decided_documents_lose_changes_only_if_they_were_decided_apart() {
        let (ours, mut theirs) = (alone("lb1", 1), alone("lb2", 2));
        theirs.settings.text = "other".into();
        assert!(lost_changes(&ours, &[], &theirs).is_empty());
        theirs.changes[0].id = 7;
        let lost = lost_changes(&ours, &[], &theirs);
        assert!(lost.len() == 2 && lost[1].contains("their own voters"), "{lost:?}");
    }

    #[test]
    fn upgraded_node_adds_only_itself_and_obeys_managed_from() {
        let (mut document, mut theirs) = (alone("lb1", 1), alone("lb2", 2));
        let node = theirs.members[0].node();
        theirs.members.extend(alone("lb3", 3).members);
        theirs.settings.version = 4;
        let next = add_upgraded(&document, &theirs, node).unwrap().unwrap();
        assert_eq!((next.members.len(), next.settings.version), (2, 4));
        assert_eq!(add_upgraded(&next, &theirs, node), Ok(None));
        document.managed_from = vec!["lb1".into()];
        assert_eq!(add_upgraded(&document, &theirs, node).unwrap().unwrap().settings.version, 0);
        document.voters.removed.push(node);
        assert_eq!(add_upgraded(&document, &theirs, node), Ok(None));
        assert!(
            add_upgraded(&alone("lb2", 9), &theirs, node).unwrap_err().contains("two nodes are named lb2")
        );
    }
}
