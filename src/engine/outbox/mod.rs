//! What the engine passes on: actions for the daemon, answers that wait for the next advert, and log messages.

mod due;
mod first_attempts;
mod probe_turns;
mod slices;

use crate::addresses::AddressAction;
use crate::interface::{Action, Event, SavedState};
use crate::text::event::Notice;
use crate::text::reason::OwnerReason;
use crate::time::Instant;
use due::Due;
use first_attempts::FirstAttempts;
use haclusterd_proto::cluster::{Answer, Message, Release, Takeover};
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{NodeId, Term, VipId};
use probe_turns::ProbeTurns;
use serde::Serialize;
use slices::Slices;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum number of events that `haclusterd status` shows.
const MAX_EVENTS: usize = 100;
/// Minimum interval between two equal warnings, and between two defenses of a VIP against a conflict.
pub(crate) const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Collects the actions of one call of [`Engine::handle`](crate::Engine::handle), and knows what was passed on last.
#[derive(Clone, Serialize)]
pub(crate) struct Outbox {
    /// The adverts and reports that must follow.
    pub due: Due,
    #[serde(skip)] // the model has too few VIPs
    pub slices: Slices,
    #[serde(skip)] // the model has too few VIPs
    pub first_attempts: FirstAttempts,
    #[serde(skip)] // the model has too few VIPs
    pub probe_turns: ProbeTurns,
    #[serde(skip)] // empty between two calls
    pub effects: Vec<Effect>,
    #[serde(skip)] // no decision depends on them
    pub counters: Counters,
    #[serde(skip)] // empty between two calls
    actions: Vec<Action>,
    /// Log messages, hooks and the end of the daemon. They come last, so that they delay no VIP.
    #[serde(skip)] // empty between two calls
    reports: Vec<Action>,
    /// The VIPs whose fence only needs a later end. They become one action, which costs a single kernel call.
    #[serde(skip)] // empty between two calls
    extended: Vec<(VipId, Instant)>,
    /// The VIPs that were taken over, by reason. A message for each of a thousand VIPs could displace adverts from the queues.
    #[serde(skip)] // empty between two calls
    takeovers: BTreeMap<String, Vec<(VipId, Term)>>,
    /// The same for the VIPs that are handed over, by cause and [`Release::is_outranked`].
    #[serde(skip)] // empty between two calls
    releases: BTreeMap<(String, bool), Vec<(VipId, Term)>>,
    /// Answers to voters that need no immediate one, and when each was made. They go out with the next advert.
    delayed_answers: BTreeMap<NodeId, (Answer, Instant)>,
    /// The newest event comes first.
    #[serde(skip)] // no decision depends on them
    events: VecDeque<(Instant, Notice)>,
    /// The last published record of this node. `None`: none yet.
    published: Option<MemberRecord>,
    /// What the next incarnation finds if this one ends now.
    saved_state: SavedState,
}

/// What a VIP's step means for the whole node. The engine applies it after the steps.
#[derive(Clone, Copy)]
pub(crate) enum Effect {
    /// `after_lapse`: the VIP had no owner since this node's lease ended.
    TookOver {
        after_lapse: bool,
    },
    LeaseExpired,
    /// The VIP has another owner, or none.
    OwnerChanged,
    /// A better candidate waits for the next port tests.
    NeedsPortTests,
}

/// How often a conflict and an unreachable VIP were reported.
#[derive(Clone, Default)]
pub(crate) struct Counters {
    pub conflicts: u64,
    pub unreachable: u64,
}

impl Outbox {
    pub(crate) fn new(now: Instant) -> Outbox {
        Outbox {
            due: Due::new(now),
            slices: Slices::default(),
            first_attempts: FirstAttempts::default(),
            probe_turns: ProbeTurns::default(),
            effects: Vec::new(),
            counters: Counters::default(),
            actions: Vec::new(),
            reports: Vec::new(),
            extended: Vec::new(),
            takeovers: BTreeMap::new(),
            releases: BTreeMap::new(),
            delayed_answers: BTreeMap::new(),
            events: VecDeque::new(),
            published: None,
            saved_state: SavedState::default(),
        }
    }

    pub(crate) fn push(&mut self, action: Action) {
        match action {
            Action::Log(_) | Action::Notify(_) | Action::Record(_) | Action::Exit => {
                self.reports.push(action)
            }
            _ => self.actions.push(action),
        }
    }

    /// Returns all actions since the last call, in the order in which the daemon must carry them out.
    pub(crate) fn take(&mut self) -> Vec<Action> {
        self.actions.append(&mut self.reports);
        std::mem::take(&mut self.actions)
    }

    /// Passes on what the addresses of a VIP need. See [`Action::Install`] for `term` and `slack`. Call [`Outbox::extend_fence`] after the last VIP.
    pub(crate) fn change_addresses(
        &mut self,
        vip: VipId,
        term: Term,
        slack: Duration,
        actions: Vec<AddressAction>,
    ) {
        for action in actions {
            match action {
                AddressAction::Install { until } => self.push(Action::Install { vip, until, slack, term }),
                AddressAction::Extend { until } => self.extended.push((vip, until)),
                AddressAction::Quiesce => self.push(Action::Quiesce(vip)),
                AddressAction::Remove => {
                    self.extended.retain(|(other, _)| *other != vip);
                    self.push(Action::Remove(vip));
                }
                AddressAction::Finish { until } => {
                    self.extended.retain(|(other, _)| *other != vip);
                    self.push(Action::Finish { vip, until });
                }
                AddressAction::Announce => self.push(Action::Announce(vip)),
                AddressAction::AnnounceAgain => self.push(Action::AnnounceAgain(vip)),
                AddressAction::Verify(what) => self.push(Action::Verify { vip, what }),
            }
        }
    }

    /// Extends the fence for all VIPs that need it.
    pub(crate) fn extend_fence(&mut self) {
        if !self.extended.is_empty() {
            let extended = std::mem::take(&mut self.extended);
            self.push(Action::Extend(extended));
        }
    }

    /// Notes why this node has taken over a VIP. Call [`Outbox::send_takeovers`] after the last VIP.
    pub(crate) fn note_takeover(&mut self, vip: VipId, term: Term, why: &OwnerReason) {
        self.takeovers.entry(why.to_string()).or_default().push((vip, term));
    }

    /// Notes why this node hands a VIP over. Call [`Outbox::send_takeovers`] after the last VIP.
    pub(crate) fn note_release(&mut self, vip: VipId, term: Term, cause: String, is_outranked: bool) {
        self.releases.entry((cause, is_outranked)).or_default().push((vip, term));
    }

    /// Sends one message for all VIPs that were taken over or are handed over for the same reason.
    pub(crate) fn send_takeovers(&mut self, listeners: impl Fn() -> Vec<NodeId>) {
        for ((cause, is_outranked), vips) in std::mem::take(&mut self.releases) {
            self.send_to_all(listeners(), &Message::Release(Release { vips, cause, is_outranked }));
        }
        for (why, vips) in std::mem::take(&mut self.takeovers) {
            self.send_to_all(listeners(), &Message::Takeover(Takeover { vips, why }));
        }
    }

    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        self.push(Action::Send { to, message });
    }

    pub(crate) fn send_to_all(&mut self, nodes: impl IntoIterator<Item = NodeId>, message: &Message) {
        nodes.into_iter().for_each(|to| self.send(to, message.clone()));
    }

    /// Sends an answer now.
    pub(crate) fn answer(&mut self, to: NodeId, answer: Answer) {
        self.delayed_answers.remove(&to);
        self.send(to, Message::Answer(answer));
    }

    /// Sends an answer with this node's next advert.
    pub(crate) fn answer_later(&mut self, to: NodeId, answer: Answer, now: Instant) {
        self.delayed_answers.insert(to, (answer, now));
    }

    pub(crate) fn send_delayed_answers(&mut self, now: Instant) {
        for (to, (answer, since)) in std::mem::take(&mut self.delayed_answers) {
            let kept_us = u32::try_from(now.since(since).as_micros()).unwrap_or(u32::MAX);
            self.send(to, Message::Answer(Answer { kept_us: kept_us.max(answer.kept_us), ..answer }));
        }
    }

    /// Called if their verdicts are no longer right. The next adverts get new answers.
    pub(crate) fn drop_delayed_answers(&mut self) {
        self.delayed_answers.clear();
    }

    /// The last published record of this node. `None`: none yet.
    pub(crate) fn published(&self) -> Option<&MemberRecord> {
        self.published.as_ref()
    }

    /// Publishes this node's record if it has changed.
    pub(crate) fn publish(&mut self, record: MemberRecord) {
        if self.published.as_ref() != Some(&record) {
            self.push(Action::Publish(Box::new(record.clone())));
            self.published = Some(record);
        }
    }

    pub(crate) fn saved_state(&self) -> &SavedState {
        &self.saved_state
    }

    pub(crate) fn save_state(&mut self, state: SavedState) {
        self.push(Action::SaveState(Box::new(state.clone())));
        self.saved_state = state;
    }

    /// The last events and their times, the newest first.
    pub(crate) fn events(&self) -> impl Iterator<Item = &(Instant, Notice)> {
        self.events.iter()
    }

    pub(crate) fn info(&mut self, notice: Notice, now: Instant) {
        self.log(notice, false, now);
    }

    pub(crate) fn warn(&mut self, notice: Notice, now: Instant) {
        self.log(notice, true, now);
    }

    /// Logs a warning unless the same one was logged within [`WARNING_INTERVAL`].
    pub(crate) fn warn_once(&mut self, notice: Notice, now: Instant) {
        if !self.events.iter().any(|(at, earlier)| now.since(*at) < WARNING_INTERVAL && *earlier == notice) {
            self.warn(notice, now);
        }
    }

    fn log(&mut self, notice: Notice, warning: bool, now: Instant) {
        self.push(Action::Log(Event { warning, text: notice.to_string() }));
        self.events.truncate(MAX_EVENTS - 1);
        self.events.push_front((now, notice));
    }
}
