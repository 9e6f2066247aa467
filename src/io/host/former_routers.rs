//! During a migration, the owner of a VIP goes on sending the adverts of its former virtual routers. They elect nobody, but a
//! host that is installed again with the old keepalived.conf stays a backup.

use super::interfaces::Interfaces;
use crate::config::{Config, Vrrp};
use crate::engine::time::Instant;
use crate::io::vrrp::Sender;
use crate::io::vrrp::adverts::wire_of;
use haclusterd_proto::VipId;
use haclusterd_proto::vrrp::VrrpPriority;

/// Each router, and when its next advert is due. `None`: this node does not own its VIP.
pub(crate) struct FormerRouters(Vec<(Vrrp, Option<Instant>)>);

impl FormerRouters {
    pub(crate) fn new(config: &Config) -> FormerRouters {
        let all = config.followers.iter().chain(&config.former_routers);
        FormerRouters(all.map(|router| (router.clone(), None)).collect())
    }

    /// When [`FormerRouters::advertise`] must be called again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.0.iter().filter_map(|(_, due)| *due).min()
    }

    /// Sends the adverts that are due.
    pub(crate) fn advertise(
        &mut self,
        is_owned: impl Fn(VipId) -> bool,
        interfaces: &Interfaces,
        now: Instant,
    ) {
        for (router, due) in &mut self.0 {
            if !router.part_of.is_some_and(&is_owned) {
                *due = None;
            } else if *due <= Some(now) {
                // A host with `state MASTER` only waits for one interval.
                *due = Some(now + router.interval / 2);
                send(router, interfaces);
            }
        }
    }
}

/// Does nothing if the interface cannot be used.
fn send(router: &Vrrp, interfaces: &Interfaces) {
    if let Some(link) = router.vip.interface.as_ref().and_then(|name| interfaces.links.get(name))
        && let Some(source) = interfaces.source_address(router)
        && let Ok(sender) = Sender::open(link.index, wire_of(router))
    {
        interfaces.adverts.send(router, VrrpPriority::ADDRESS_OWNER.0, &sender, source);
    }
}
