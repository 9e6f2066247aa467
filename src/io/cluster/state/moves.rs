//! Operators' moves of VIPs. They stay in force over a restart.

use super::{MOVES, StateError, format, json, side_files};
use crate::io::cluster::identity::store::StateDir;
use haclusterd_engine::StoredMove;
use haclusterd_proto::{MacAddr, NodeId, VipId};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;

#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    vip: VipId,
    to: Option<NodeId>,
    unaware: Vec<NodeId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    overruled: Vec<MacAddr>,
    /// Seconds that were left at the time `unix_s`.
    for_s: Option<u64>,
    unix_s: i64,
}

/// `wall`: seconds since 1970.
pub(crate) fn store(dir: &Path, moves: &[StoredMove], wall: i64) -> Result<(), StateError> {
    let state = StateDir::lock(dir)?;
    // The end of a move must also last on a full disk.
    if moves.is_empty() {
        state.remove(MOVES);
        return Ok(());
    }

    let stored = |StoredMove { vip, to, rest, unaware, overruled }| {
        let for_s = rest.map(|rest| rest.as_secs() + u64::from(rest.subsec_nanos() > 0));
        Stored { vip, to, unaware, overruled, for_s, unix_s: wall }
    };
    let stored: Vec<Stored> = moves.iter().cloned().map(stored).collect();
    side_files::replace(&state, MOVES, &json(&stored))
}

/// Returns the moves with the times that are left now. A clock that has gone back cannot make them longer.
#[must_use]
pub(crate) fn load(dir: &Path, wall: i64) -> Vec<StoredMove> {
    let stored: Vec<Stored> = format::load(&dir.join(MOVES)).ok().flatten().unwrap_or_default();
    let resume = |Stored { vip, to, unaware, overruled, for_s, unix_s }| {
        let passed = wall.saturating_sub(unix_s).max(0).unsigned_abs();
        let rest = for_s.map(|seconds| Duration::from_secs(seconds.saturating_sub(passed)));
        StoredMove { vip, to, rest, unaware, overruled }
    };
    stored.into_iter().map(resume).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_limit_continues_while_the_daemon_is_down() {
        let dir = tempfile::tempdir().unwrap();
        let dir = &dir.path().join("state");
        let moves = |ms| {
            let lasting = StoredMove {
                vip: VipId(1),
                to: None,
                rest: None,
                unaware: Vec::new(),
                overruled: vec![MacAddr([2; 6])],
            };
            [StoredMove { vip: VipId(2), rest: Some(Duration::from_millis(ms)), ..lasting.clone() }, lasting]
        };
        store(dir, &moves(59_999), 1000).unwrap();
        for (wall, rest) in [(1020, 40_000), (5000, 0), (3, 60_000)] {
            assert_eq!(load(dir, wall), moves(rest));
        }
    }
}
