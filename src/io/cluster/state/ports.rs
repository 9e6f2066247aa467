//! The ports that the VIPs had last. A node that boots knows them before its service listens.

use super::{PORTS, StateError, format, json, side_files};
use crate::io::cluster::identity::store::StateDir;
use haclusterd_engine::KnownPorts;
use haclusterd_proto::VipId;
use haclusterd_proto::ports::MAX_PORTS;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;

#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    vip: VipId,
    ports: BTreeSet<u16>,
}

pub(crate) fn store(dir: &Path, known: &KnownPorts) -> Result<(), StateError> {
    let state = StateDir::lock(dir)?;
    // `clear-failures` must also last on a full disk.
    if known.is_empty() {
        state.remove(PORTS);
        return Ok(());
    }

    let stored = Vec::from_iter(known.iter().map(|(vip, ports)| Stored { vip: *vip, ports: ports.clone() }));
    side_files::replace(&state, PORTS, &json(&stored))
}

#[must_use]
pub(crate) fn load(dir: &Path) -> KnownPorts {
    let stored: Vec<Stored> = format::load(&dir.join(PORTS)).ok().flatten().unwrap_or_default();
    stored.into_iter().filter(|it| it.ports.len() <= MAX_PORTS).map(|it| (it.vip, it.ports)).collect()
}
