//! Which VIPs the fence must block on this host, in case somebody adds one of their addresses by hand.

use super::Vip;
use crate::interface::Action;
use crate::outbox::Outbox;
use crate::time::Instant;
use haclusterd_proto::VipId;
use std::time::Duration;

/// Interval at which [`Action::Guard`] is repeated: another program may have removed the fence.
const INTERVAL: Duration = Duration::from_secs(5);
/// The interval while this host has an address of a VIP that haclusterd did not add: without the fence, it would answer.
const INTERVAL_UNMANAGED: Duration = Duration::from_millis(100);

/// The VIPs that the fence blocks.
#[derive(Clone, Default)]
pub(super) struct Guard {
    /// Ordered by ID.
    blocked: Vec<VipId>,
    repeat_at: Instant,
}

impl Guard {
    /// Sends the fence the list of VIPs to block, if one of them is new or a repetition is due.
    pub(crate) fn update(&mut self, vips: &[Vip], outbox: &mut Outbox, now: Instant) {
        let is_due = self.repeat_at <= now;
        if !is_due && !outbox.due.must_report() {
            return;
        }
        // Before the VIP has had an owner, an address that haclusterd did not add may already serve clients.
        let must_block = |vip: &&Vip| vip.has_had_owner() && vip.is_released() && !vip.has_router();
        let blocked: Vec<VipId> = vips.iter().filter(must_block).map(Vip::id).collect();
        if is_due || blocked.iter().any(|vip| self.blocked.binary_search(vip).is_err()) {
            let has_unmanaged = vips.iter().any(|vip| vip.conflicts.unmanaged().is_some());
            self.repeat_at = now + if has_unmanaged { INTERVAL_UNMANAGED } else { INTERVAL };
            if !blocked.is_empty() {
                outbox.push(Action::Guard(blocked.clone()));
            }
        }
        self.blocked = blocked;
    }
}
