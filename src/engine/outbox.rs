//! What the engine passes on: actions for the daemon, answers that wait for the next advert, and log messages.

use super::addresses::AddressAction;
use super::interface::{Action, Event};
use super::restart::SavedState;
use super::time::Instant;
use haclusterd_proto::cluster::{Answer, Message, Takeover};
use haclusterd_proto::member::MemberRecord;
use haclusterd_proto::{NodeId, Term, VipId};
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Maximum number of events that `haclusterd status` shows.
const MAX_EVENTS: usize = 100;
/// Minimum interval between two equal warnings, and between two defenses of a VIP against a conflict.
pub(super) const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Collects the actions of one call of [`Engine::handle`](super::Engine::handle), and knows what was passed on last.
#[derive(Clone, Default, Serialize)]
pub(crate) struct Outbox {
    #[serde(skip)] // empty between two calls
    actions: Vec<Action>,
    /// The VIPs whose fence only needs a later end. They become one action, which costs a single kernel call.
    #[serde(skip)] // empty between two calls
    extended: Vec<(VipId, Instant)>,
    /// The VIPs that were taken over, by reason. A message for each of a thousand VIPs could displace adverts from the queues.
    #[serde(skip)] // empty between two calls
    takeovers: BTreeMap<String, Vec<(VipId, Term)>>,
    /// Answers to voters that need no immediate one, and when each was made. They go out with the next advert.
    delayed_answers: BTreeMap<NodeId, (Answer, Instant)>,
    /// The newest event comes first.
    events: VecDeque<(Instant, Event)>,
    /// The last published record of this node. `None`: none yet.
    published: Option<MemberRecord>,
    /// What the next incarnation finds if this one ends now.
    saved_state: SavedState,
}

impl Outbox {
    pub fn push(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Returns all actions since the last call, in the order in which the daemon must carry them out.
    pub fn take(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Passes on what the addresses of a VIP need. See [`Action::Install`] for `term` and `slack`. Call [`Outbox::extend_fence`] after the last VIP.
    pub fn change_addresses(&mut self, vip: VipId, term: Term, slack: Duration, actions: Vec<AddressAction>) {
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
                AddressAction::Verify(what) => self.push(Action::Verify { vip, what }),
            }
        }
    }

    /// Extends the fence for all VIPs that need it.
    pub fn extend_fence(&mut self) {
        if !self.extended.is_empty() {
            let extended = std::mem::take(&mut self.extended);
            self.push(Action::Extend(extended));
        }
    }

    /// Notes why this node has taken over a VIP. Call [`Outbox::send_takeovers`] after the last VIP.
    pub fn note_takeover(&mut self, vip: VipId, term: Term, why: String) {
        self.takeovers.entry(why).or_default().push((vip, term));
    }

    /// Sends one message for all VIPs that were taken over for the same reason.
    pub fn send_takeovers(&mut self, listeners: impl Fn() -> Vec<NodeId>) {
        for (why, vips) in std::mem::take(&mut self.takeovers) {
            self.send_to_all(listeners(), &Message::Takeover(Takeover { vips, why }));
        }
    }

    pub fn send(&mut self, to: NodeId, message: Message) {
        self.push(Action::Send { to, message });
    }

    pub fn send_to_all(&mut self, nodes: impl IntoIterator<Item = NodeId>, message: &Message) {
        nodes.into_iter().for_each(|to| self.send(to, message.clone()));
    }

    /// Sends an answer now.
    pub fn answer(&mut self, to: NodeId, answer: Answer) {
        self.delayed_answers.remove(&to);
        self.send(to, Message::Answer(answer));
    }

    /// Sends an answer with this node's next advert.
    pub fn answer_later(&mut self, to: NodeId, answer: Answer, now: Instant) {
        self.delayed_answers.insert(to, (answer, now));
    }

    pub fn send_delayed_answers(&mut self, now: Instant) {
        for (to, (answer, since)) in std::mem::take(&mut self.delayed_answers) {
            let kept_us = u32::try_from(now.since(since).as_micros()).unwrap_or(u32::MAX);
            self.send(to, Message::Answer(Answer { kept_us, ..answer }));
        }
    }

    /// Called if their verdicts are no longer right. The next adverts get new answers.
    pub fn drop_delayed_answers(&mut self) {
        self.delayed_answers.clear();
    }

    /// The last published record of this node. `None`: none yet.
    pub fn published(&self) -> Option<&MemberRecord> {
        self.published.as_ref()
    }

    /// Publishes this node's record if it has changed.
    pub fn publish(&mut self, record: MemberRecord) {
        if self.published.as_ref() != Some(&record) {
            self.push(Action::Publish(Box::new(record.clone())));
            self.published = Some(record);
        }
    }

    pub fn saved_state(&self) -> &SavedState {
        &self.saved_state
    }

    pub fn save_state(&mut self, state: SavedState) {
        self.push(Action::SaveState(Box::new(state.clone())));
        self.saved_state = state;
    }

    /// The last events and their times, the newest first.
    pub fn events(&self) -> impl Iterator<Item = &(Instant, Event)> {
        self.events.iter()
    }

    pub fn info(&mut self, text: String, now: Instant) {
        self.log(Event { warning: false, text }, now);
    }

    pub fn warn(&mut self, text: String, now: Instant) {
        self.log(Event { warning: true, text }, now);
    }

    /// Logs a warning unless the same text was logged within [`WARNING_INTERVAL`].
    pub fn warn_once(&mut self, text: String, now: Instant) {
        let recent = |(at, event): &(Instant, Event)| event.text == text && now.since(*at) < WARNING_INTERVAL;
        if !self.events.iter().any(recent) {
            self.warn(text, now);
        }
    }

    fn log(&mut self, event: Event, now: Instant) {
        if self.events.len() == MAX_EVENTS {
            self.events.pop_back();
        }
        self.events.push_front((now, event.clone()));
        self.push(Action::Log(event));
    }
}
