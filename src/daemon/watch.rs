//! Looks at the cluster regularly. So the other nodes learn of this one's problems, `status` knows since when they exist,
//! the history is stored, and alerts are sent.

use super::alerts::Alerts;
use super::control_api::ControlApi;
use super::state_writer::StateWriter;
use crate::io::cluster::state;
use haclusterd_proto::control::MemberState;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Time between two looks while all is well. Events end it early.
const CALM_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two looks otherwise.
const BUSY_INTERVAL: Duration = Duration::from_millis(400);
/// A look costs the core thread more with each VIP and member. With so many of their pairs, the intervals double.
const PAIRS_PER_INTERVAL: usize = 1000;

/// Loads the stored state, and returns the task.
pub(super) fn start(api: Arc<ControlApi>, writer: StateWriter) -> impl Future<Output = ()> {
    api.owners.add(state::load_owners(&api.state_dir));
    let (mut stored, mut alerts) = (api.owners.version(), Alerts::new(api.clone(), writer.clone()));
    async move {
        let (mut factor, mut failed) = (1, BTreeSet::new());
        loop {
            tokio::time::sleep(BUSY_INTERVAL * factor).await;
            let Some(snapshot) = api.snapshot().await else { continue };
            let is_busy = alerts.step(&snapshot, &api.spread_owners());
            // A connection can outlast a failure, in which streams were lost.
            for member in &snapshot.members {
                if member.state == MemberState::Failed {
                    failed.insert(member.id.clone());
                } else if let (true, Ok(node)) = (failed.remove(&member.id), member.id.parse()) {
                    api.catch_up(node);
                    api.send_report(node, true);
                }
            }
            if std::mem::replace(&mut stored, api.owners.version()) != stored {
                store_owners(&api, &writer);
            }
            let pairs = snapshot.vips.len().max(1) * snapshot.members.len();
            factor = 1 + u32::try_from(pairs / PAIRS_PER_INTERVAL).unwrap_or(0).min(10);
            if !is_busy && snapshot.summary().problems.is_empty() {
                let _ =
                    tokio::time::timeout((CALM_INTERVAL - BUSY_INTERVAL) * factor, api.look.notified()).await;
            }
        }
    }
}

pub(super) fn store_owners(api: &ControlApi, writer: &StateWriter) {
    let owners = api.owners.clone();
    writer.store("the history of owners", move |dir| state::store_owners(dir, &owners.last(usize::MAX)));
}
