//! Why the VIP has changed its owner, and how long it had none. Only operators need this.

use crate::election::peers::Peer;
use crate::interface::Action;
use crate::outbox::Outbox;
use crate::text::reason::{Cause, Handover, Ineligible, OwnerReason};
use crate::time::{Instant, ms};
use crate::view::{Facts, View};
use haclusterd_proto::control::Health;
use haclusterd_proto::history::OwnerChange;
use haclusterd_proto::member::{after_name, line};
use haclusterd_proto::{NodeId, Term, VipId};
use std::time::Duration;

/// What this node knows about the end of the last ownership.
#[derive(Clone, Default)]
pub(crate) struct LastLoss {
    /// `None`: this incarnation has known no owner.
    loss: Option<Loss>,
    /// The owner that has last said why it hands the VIP over, the cause, and whether it was only outranked.
    release: Option<((NodeId, Term), String, bool)>,
    /// This node's release, if the other one of two voters may have missed it.
    unheard: Option<(Term, String, bool)>,
}

#[derive(Clone, Copy)]
struct Loss {
    owner: (NodeId, Term),
    noticed_at: Instant,
    /// How long its adverts had been missing by then. `None`: it has released the VIP.
    silence: Option<Duration>,
}

impl LastLoss {
    /// Notes what an owner has said about its handover.
    pub(crate) fn note_release(&mut self, owner: (NodeId, Term), cause: &str, is_outranked: bool) {
        self.release = Some((owner, line(cause, OwnerChange::MAX_CAUSE), is_outranked));
    }

    /// Reports to all nodes why this one hands the VIP over.
    pub(super) fn announce_release(
        &mut self,
        why: &Handover,
        facts: &Facts,
        view: &View,
        outbox: &mut Outbox,
    ) {
        // If the lease has expired, this node has already noted the loss.
        let lost = self.loss.map(|loss| loss.owner);
        let Some(owner @ (_, term)) = facts.owner.or(lost).filter(|(node, _)| *node == view.me()) else {
            return;
        };
        let cause = cause_of(why, view.name_of(view.me()), view);
        let (text, is_outranked) = (cause.to_string(), matches!(cause, Cause::Outranked(_)));
        self.note_release(owner, &text, is_outranked);

        let text = line(&text, OwnerChange::MAX_CAUSE);
        self.unheard = view.other_voter_is_suspect().then(|| (term, text.clone(), is_outranked));
        outbox.note_release(facts.config.id, term, text, is_outranked);
    }

    /// P8: repeats this node's release when the other voter is back. That may not know yet that the VIP has had a second owner.
    pub(super) fn repeat_release(&mut self, vip: VipId, view: &View, outbox: &mut Outbox) {
        if let Some((term, cause, is_outranked)) = self.unheard.take_if(|_| !view.other_voter_is_suspect()) {
            outbox.note_release(vip, term, cause, is_outranked);
        }
    }

    /// Notes that this owner has had the VIP beside this node, and has stopped.
    pub(super) fn note_contest(&mut self, owner: (NodeId, Term), view: &View) {
        let cause = format!("both hosts owned it, and {} gave way", view.name_of(owner.0));
        self.note_release(owner, &cause, false);
    }

    /// Notes that this owner has lost the VIP. `silent`: the same node, if its last advert still claims the VIP.
    pub(super) fn note(&mut self, owner: (NodeId, Term), silent: Option<&Peer>, view: &View) {
        // The last advert is older if a voter has relayed the later ones.
        let silence = silent.and_then(|peer| peer.last_advert_at()).map(|at| view.now.since(at));
        let silence = silence.map(|silence| silence.min(view.election.timers.lease * 2));
        self.loss = Some(Loss { owner, noticed_at: view.now, silence });
    }

    /// Why the last owner has lost the VIP, and whether it was only outranked. `None`: not known.
    fn cause(&self, view: &View) -> Option<(String, bool)> {
        let Loss { owner, silence, .. } = self.loss?;
        if let Some((_, cause, is_outranked)) = self.release.as_ref().filter(|(by, ..)| *by == owner) {
            return Some((cause.clone(), *is_outranked));
        }
        // The message with the cause can be lost.
        let (name, record) =
            (view.name_of(owner.0), view.election.peers.get(owner.0).and_then(|peer| peer.record()));
        let cause = match record {
            _ if silence.is_some() => Cause::Silent(name),
            Some(record) if record.standby => Cause::Standby(name),
            Some(record) if record.health == Health::Failed => {
                cause_of(&Handover::Ineligible(Ineligible::Reported(record.reason.clone())), name, view)
            }
            _ => return None,
        };
        Some((line(&cause.to_string(), OwnerChange::MAX_CAUSE), false))
    }

    /// Puts the failure of the previous owner before the reason for this node's takeover.
    pub(super) fn with_cause(&self, why: OwnerReason, view: &View) -> OwnerReason {
        match self.cause(view) {
            Some((cause, false)) => OwnerReason::After(cause, Box::new(why)),
            _ => why,
        }
    }

    /// Adds the new owner to the history, unless it had the VIP before and this node has only just learned that.
    ///
    /// `resumed`: an earlier incarnation took the VIP over. `reason` is recorded if the cause of the loss is not known.
    pub(super) fn record_owner(
        &self,
        name: &str,
        owner @ (node, term): (NodeId, Term),
        resumed: bool,
        reason: impl FnOnce() -> OwnerReason,
        view: &View,
        outbox: &mut Outbox,
    ) {
        let loss = self.loss;
        if loss.map_or(node != view.me() || resumed, |loss| loss.owner == owner) {
            return;
        }

        // P8: of two owners, the earlier one has remained. It notes that itself, and in a new term.
        let has_remained = |loss: Loss| {
            let is_at_once = loss.noticed_at == view.now && loss.silence.is_none();
            is_at_once && (term <= loss.owner.1 || node == loss.owner.0)
        };
        let notes_itself = node != view.me() && view.needs_no_grants();
        if notes_itself && loss.is_some_and(has_remained) {
            return;
        }

        let cause = match (self.cause(view), loss) {
            (Some((cause, _)), _) => cause,
            (None, Some(_)) => reason().to_string(),
            (None, None) => Cause::First.to_string(),
        };
        let unowned = |loss: Loss| ms(view.now.since(loss.noticed_at) + loss.silence.unwrap_or_default());
        outbox.push(Action::Record(Box::new(OwnerChange {
            unix_ms: 0,
            vip: name.to_owned(),
            term: term.0,
            from: loss.map(|loss| view.name_of(loss.owner.0)),
            to: view.name_of(node),
            cause,
            unowned_ms: loss.map(unowned),
            noted_by: view.name_of(view.me()),
        })));
    }
}

/// A handover by this node, in words that other nodes can show.
fn cause_of(why: &Handover, node: String, view: &View) -> Cause {
    match why {
        Handover::LeaseExpired => Cause::Lease(node),
        Handover::Ineligible(Ineligible::Standby) => Cause::Standby(node),
        Handover::Ineligible(Ineligible::Stopping) => Cause::Stopped(node),
        Handover::Moved(_)
        | Handover::Preferred(_)
        | Handover::Priority { .. }
        | Handover::HeldDown { .. } => Cause::Outranked(why.to_string()),
        Handover::Outranked(better) => Cause::Outranked(format!("{better} ranks before {node}")),
        Handover::Ineligible(Ineligible::Reported(reason)) => {
            let mut names = view.node.config.checks.iter().map(|check| &check.name);
            match names.find_map(|check| Some((check, after_name(check, reason)?))) {
                Some((check, why)) => Cause::Check { node, check: check.clone(), why: why.to_owned() },
                None => Cause::Unable(node, why.clone()),
            }
        }
        _ => Cause::Unable(node, why.clone()),
    }
}
