//! Finds out which virtual routers exist on a link, by listening to VRRP adverts. Only masters send them, so backups
//! are not found.

use super::adverts;
use super::{Listener, VrrpError, VrrpPacket, Wire};
use crate::io::locked;
use haclusterd_proto::vrrp::Repr;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Maximum number of results: two hosts for every VRID, for IPv4 and for IPv6.
const MAX_FOUND: usize = 1020;

/// The last advert that one host sent for one virtual router.
#[derive(Debug, Clone)]
pub(crate) struct Found {
    pub repr: Repr,
    pub packet: VrrpPacket,
}

/// Listens on an interface for this long. Returns the adverts found, sorted by VRID, family and host.
pub(crate) async fn listen(ifindex: u32, duration: Duration) -> Result<Vec<Found>, VrrpError> {
    let all: Arc<Mutex<BTreeMap<(u8, IpAddr), Found>>> = Arc::default();
    let found = all.clone();
    let handler = Arc::new(move |packet: VrrpPacket| {
        let Ok(repr) = adverts::read(&packet) else { return };
        let mut all = locked(&found);
        let key = (repr.vrid.get(), packet.source);
        if all.len() < MAX_FOUND || all.contains_key(&key) {
            all.insert(key, Found { repr, packet });
        }
    });
    let open = |wire| Listener::open(ifindex, wire, handler.clone());
    let listeners = [Wire::V4, Wire::V4Ah, Wire::V6].into_iter().map(open).collect::<Result<Vec<_>, _>>()?;
    tokio::time::sleep(duration).await;
    drop(listeners);
    let all = std::mem::take(&mut *locked(&all));
    Ok(all.into_values().collect())
}
