//! Takes a snapshot regularly. So the other nodes learn of this one's problems, `status` knows since when they exist,
//! outages are logged, the history is stored, and alerts are sent.

use super::alerts::Alerts;
use super::outages::{Line, Now, OutageWatch};
use super::owners::Owners;
use super::reports::Reports;
use super::status::Status;
use crate::io::sys::clock;
use haclusterd_proto::control::MemberState;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// Time between two snapshots while all is well. Events end it early.
const CALM_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two snapshots otherwise.
const BUSY_INTERVAL: Duration = Duration::from_millis(400);
/// A snapshot costs more with each pair of a VIP and a member, and its news twice as much with each pair of members. The intervals double at
/// this number of pairs.
const PAIRS_PER_INTERVAL: usize = 1000;

/// Returns the task. `event` is notified of each event of the engine.
pub(in crate::daemon) fn start(
    status: Arc<Status>,
    reports: Arc<Reports>,
    owners: Arc<Owners>,
    mut alerts: Alerts,
    event: Arc<Notify>,
) -> impl Future<Output = ()> {
    let mut stored = owners.history().version();
    let mut outages = OutageWatch::resume(owners.history());
    let started = Instant::now();
    status.date_by(owners.history().clone());
    async move {
        let (mut factor, mut incarnations) = (1, BTreeSet::new());
        loop {
            tokio::time::sleep(BUSY_INTERVAL * factor).await;
            let Some(snapshot) = status.snapshot().await else { continue };
            let is_busy = alerts.step(&snapshot, &owners.spread());

            let uptime_ms = started.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
            let news =
                outages.step(&snapshot, owners.history(), Now { uptime_ms, unix_ms: clock::wall_ms() });
            owners.spread_notes(&news.notes);
            for line in news.lines {
                match line {
                    Line::Error(text) => {
                        tracing::error!("{text}");
                        status.note(true, text);
                    }
                    Line::Info(text) => {
                        tracing::info!("{text}");
                        status.note(false, text);
                    }
                }
            }

            // A connection can outlast a failure or a restart, in which streams were lost.
            let known = std::mem::take(&mut incarnations);
            for member in snapshot
                .members
                .iter()
                .filter(|member| member.state != MemberState::Failed && !member.is_self)
            {
                incarnations.insert(member.incarnation.clone());
                if !known.contains(&member.incarnation) {
                    owners.catch_up(member.id);
                    reports.send(member.id, true);
                }
            }
            if std::mem::replace(&mut stored, owners.history().version()) != stored {
                owners.store();
            }
            let pairs = (snapshot.vips.len() + 2 * snapshot.members.len()) * snapshot.members.len();
            factor = 1 + u32::try_from(pairs / PAIRS_PER_INTERVAL).unwrap_or(0).min(10);
            if !is_busy && !outages.is_busy() && snapshot.summary().problems.is_empty() {
                let _ =
                    tokio::time::timeout((CALM_INTERVAL - BUSY_INTERVAL) * factor, event.notified()).await;
            }
        }
    }
}
