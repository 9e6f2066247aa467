//! Sends alerts about the cluster. An [`Alerter`] for each receiver decides when.

use super::owners::Owners;
use super::reports::{Finder, Reports};
use super::status::Status;
use crate::daemon::handles::Handles;
use crate::engine::alerts::fired::{Condition, Fired};
use crate::engine::alerts::maintenance::{self, Maintenance};
use crate::engine::alerts::{Alerter, Draft, Told};
use crate::engine::time::Instant;
use crate::io::api::events::Events;
use crate::io::cluster::identity::random;
use crate::io::cluster::state;
use crate::io::hooks::alert::{Alert, Flapping, Receiver};
use crate::io::sys::clock;
use arc_swap::ArcSwap;
use futures::future::join_all;
use haclusterd_proto::control::Snapshot;
use haclusterd_proto::history::OwnerChange;
use haclusterd_proto::problem::{Problem, ProblemKind};
use haclusterd_proto::summary::State;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

/// A receiver that has failed for this long is a problem. Until then, other nodes try.
const FAILURE_DELAY: Duration = Duration::from_secs(30);
/// Interval at which the first nodes repeat an alert to a receiver that forgets it, and their number.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
const REPEATING_NODES: u32 = 3;
/// Shorter than the time in which the control socket must answer.
const TEST_TIMEOUT: Duration = Duration::from_secs(25);

/// The result of [`Receiver::send`].
type Outcome = Result<Option<String>, String>;
type Delivery = oneshot::Receiver<Outcome>;

/// The alerts of this node.
pub(in crate::daemon) struct Alerts {
    node: Arc<Handles>,
    receivers: Arc<Receivers>,
    reports: Arc<Reports>,
    owners: Arc<Owners>,
    started: Instant,
    /// By the label of the receiver.
    channels: BTreeMap<String, Channel>,
    /// What the state directory has.
    stored: BTreeMap<String, Told>,
    maintenance: Maintenance,
}

/// The way to one receiver.
struct Channel {
    alerter: Alerter,
    /// The delivery that is under way, with its alert. `None` for an alert that is only repeated.
    delivery: Option<(Delivery, Option<Draft>)>,
    sent_at: Instant,
    /// The lasting alert in the last message of this node.
    sent_condition: Option<Condition>,
    fired: Fired,
    /// Since when deliveries fail, and the last error.
    failure: Option<(Instant, String)>,
}

impl Alerts {
    pub(crate) fn new(
        node: Arc<Handles>,
        receivers: Arc<Receivers>,
        reports: Arc<Reports>,
        owners: Arc<Owners>,
    ) -> Alerts {
        let mut stored = state::load_alerts(&node.state_dir);
        stored.retain(|_, told| told.is_sound());
        Alerts {
            node,
            receivers,
            reports,
            owners,
            started: clock::now(),
            channels: BTreeMap::new(),
            stored,
            maintenance: Maintenance::default(),
        }
    }

    /// Sends what is due. `changes`: the new owners since the last call. Returns true if something waits.
    pub(crate) fn step(&mut self, snapshot: &Snapshot, changes: &[OwnerChange]) -> bool {
        if snapshot.summary().is_of_removed_node() {
            return false;
        }

        let now = clock::now();
        let receivers = self.receivers.0.load_full();
        self.channels.retain(|label, _| receivers.iter().any(|receiver| receiver.label() == *label));
        let moves = self.maintenance.sort(snapshot, changes, now);
        let start_delay = maintenance::start_delay(snapshot);
        for receiver in receivers.iter() {
            let label = receiver.label();
            let channel = self.channels.entry(label.clone()).or_insert_with(|| {
                let told = self.stored.get(&label).cloned().unwrap_or_default();
                let alerter = Alerter::new(self.node.document.newest().document.cluster, told, now);
                Channel {
                    alerter,
                    delivery: None,
                    sent_at: now,
                    sent_condition: None,
                    fired: Fired::default(),
                    failure: None,
                }
            });
            channel.finish_delivery(&label, &self.node.events, now);
            channel.fired.note(channel.alerter.told());
            for told in self.reports.last_alerts(&label) {
                channel.fired.note(&told);
                channel.alerter.adopt(told, now);
            }
            channel.alerter.forget(&moves.excused);
            let situation = channel.alerter.proven_situation(snapshot, now);
            channel.alerter.observe(situation, &moves.unplanned, now);

            if channel.delivery.is_none() && now.since(self.started) >= start_delay {
                channel.send(receiver, self.reports.rank(&label, snapshot), snapshot, &self.owners, now);
            }
        }
        self.publish(now);
        self.channels.values().any(|channel| channel.alerter.has_news() || channel.delivery.is_some())
    }

    /// Reports and stores each receiver's last alert, and reports the receivers that fail.
    fn publish(&mut self, now: Instant) {
        let failing = self.channels.iter().filter_map(|(label, channel)| {
            let (since, error) =
                channel.failure.as_ref().filter(|(since, _)| now.since(*since) >= FAILURE_DELAY)?;
            Some(
                Problem::from(ProblemKind::AlertsFail { receiver: label, error }).with_age(now.since(*since)),
            )
        });
        self.reports.set(Finder::Alerts, failing.collect());
        let told: BTreeMap<String, Told> = self
            .channels
            .iter()
            .map(|(label, channel)| (label.clone(), channel.alerter.told().clone()))
            .collect();
        self.reports.set_alerts(told.clone());
        if told != self.stored {
            self.stored.clone_from(&told);
            self.node.writer.store("the last alerts", move |dir| state::store_alerts(dir, &told));
        }
    }
}

impl Channel {
    fn finish_delivery(&mut self, label: &str, events: &Events, now: Instant) {
        let result = match self.delivery.as_mut().map(|(delivery, _)| delivery.try_recv()) {
            None | Some(Err(TryRecvError::Empty)) => return,
            Some(Err(TryRecvError::Closed)) => Err(NO_THREAD.into()),
            Some(Ok(result)) => result,
        };
        let draft = self.delivery.take().and_then(|(_, draft)| draft);
        match (result, draft) {
            (Ok(refusals), Some(draft)) => {
                events.note(false, &format!("alert {:016x} was sent to {label}", draft.told.id));
                // As a problem, a deleted mailbox would keep the all-clear from the other recipients.
                if let Some(refusals) = refusals {
                    let text =
                        format!("alert {:016x} has not reached all recipients: {refusals}", draft.told.id);
                    tracing::warn!("{text}");
                    events.note(true, &text);
                }
                self.alerter.delivered(draft, now);
            }
            (Ok(_), None) => {}
            (Err(error), _) => {
                let text = format!("cannot send an alert to {label}: {error}");
                tracing::warn!("{text}");
                if self.failure.is_none() {
                    events.note(true, &text);
                }
                self.alerter.failed(now);
                self.failure = Some((self.failure.as_ref().map_or(now, |(since, _)| *since), error));
                return;
            }
        }
        if let Some(condition) = self.sent_condition {
            self.fired.note_own(condition, self.alerter.told());
        }
        self.failure = None;
    }

    fn send(&mut self, receiver: &Receiver, rank: u32, snapshot: &Snapshot, owners: &Owners, now: Instant) {
        let mut draft = self.alerter.due(rank, now);
        let told = draft.as_ref().map_or(self.alerter.told(), |draft| &draft.told);
        let must_repeat = receiver.forgets()
            && told.situation.state() != State::Ok
            && rank < REPEATING_NODES
            && now.since(self.sent_at) >= REPEAT_INTERVAL;
        if draft.is_none() && !must_repeat {
            if !self.alerter.has_news() {
                self.failure = None;
            }
            return;
        }
        let summary = self.alerter.summary(snapshot);
        self.sent_condition = Condition::of(summary.state, summary.cut_off);
        let mut alert = Alert { summary, fired: self.fired.open(), ..Alert::new(told.id, snapshot) };
        if let Some(draft) = &mut draft {
            draft.told.is_cut_off = alert.summary.cut_off;
            let told = &draft.told;
            alert.moves = owners.history().last(usize::MAX);
            alert.moves.retain(|change| draft.moves.contains(&(change.vip.clone(), change.term)));
            alert.flapping = (told.is_flapping || draft.changes.is_some())
                .then_some(Flapping { changes: draft.changes, goes_on: told.is_flapping });
        }
        self.sent_at = now;
        self.delivery = Some((deliver(receiver, alert), draft));
    }
}

const NO_THREAD: &str = "cannot start a thread";

/// Sends the alert in a thread of its own, because a receiver can hang.
fn deliver(receiver: &Receiver, alert: Alert) -> Delivery {
    let ((sender, delivery), receiver) = (oneshot::channel(), receiver.clone());
    let _ =
        std::thread::Builder::new().name("alert".into()).spawn(move || sender.send(receiver.send(&alert)));
    delivery
}

/// Where this node sends alerts.
#[derive(Default)]
pub(in crate::daemon) struct Receivers(ArcSwap<Vec<Receiver>>);

impl Receivers {
    pub(crate) fn set(&self, receivers: Vec<Receiver>) {
        self.0.store(Arc::new(receivers));
    }

    /// Sends a test alert to each receiver of this node. Returns a line for each, as an error if one has failed.
    pub(crate) async fn test(&self, status: &Status) -> Result<String, String> {
        let receivers = self.0.load_full();
        let snapshot = status.snapshot().await.ok_or("the daemon's core thread does not answer")?;
        if receivers.is_empty() && !snapshot.cluster.keepalived_nodes.is_empty() {
            return Err(
                "a keepalived.conf has no alerts; after `haclusterd migrate`, run `haclusterd migrate --finish` on each host"
                    .into(),
            );
        }
        if receivers.is_empty() {
            return Err(
                "this node has no receiver of alerts: add [mail], or a [[hook]] with alerts = true, with \
                        `haclusterd settings edit`"
                    .into(),
            );
        }
        let alert = Alert { is_test: true, ..Alert::new(u64::from_le_bytes(random()), &snapshot) };
        let results = join_all(receivers.iter().map(async |receiver| {
            match tokio::time::timeout(TEST_TIMEOUT, deliver(receiver, alert.clone())).await {
                Ok(result) => result.unwrap_or_else(|_| Err(NO_THREAD.into())),
                Err(_) => Err(format!("no answer within {} s", TEST_TIMEOUT.as_secs())),
            }
        }))
        .await;
        let line = |(receiver, result): (&Receiver, &Outcome)| match result {
            Ok(None) => format!("{}: sent", receiver.label()),
            Ok(Some(refusals)) => format!("{}: sent only to some recipients: {refusals}", receiver.label()),
            Err(error) => format!("{}: failed: {error}", receiver.label()),
        };
        let text = receivers.iter().zip(&results).map(line).collect::<Vec<_>>().join("\n");
        if results.iter().all(|result| *result == Ok(None)) { Ok(text) } else { Err(text) }
    }
}
