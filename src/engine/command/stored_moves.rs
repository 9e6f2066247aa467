//! Keeps operators' moves and overruled hosts for the next incarnation.

use crate::interface::{Action, Config};
use crate::outbox::Outbox;
use crate::time::Instant;
use crate::vip::Vips;
use crate::vip::pin::Pin;
use haclusterd_proto::{MacAddr, VipId};

/// What the daemon has stored.
#[derive(Clone, Default)]
pub(crate) struct StoredMoves(Vec<(VipId, Pin, Vec<MacAddr>)>);

impl StoredMoves {
    /// Continues the moves that an earlier incarnation has stored.
    pub(crate) fn resume(&mut self, config: &Config, vips: &mut Vips, now: Instant) {
        for stored in &config.moves {
            let pin = Pin::resume(stored, config.record.node, now);
            self.0.push((stored.vip, pin.clone(), stored.overruled.clone()));

            if let Some(vip) = vips.change(stored.vip) {
                vip.pin = pin;
                for mac in &stored.overruled {
                    vip.conflicts.overruled.add(*mac, now);
                }
            }
        }
    }

    /// Has the daemon store the moves, if they have changed.
    pub(crate) fn update(&mut self, vips: &Vips, outbox: &mut Outbox, now: Instant) {
        let mut moves = Vec::new();
        for vip in vips.iter() {
            let overruled: Vec<MacAddr> = vip.conflicts.overruled.macs(now).collect();
            if vip.pin.must_be_stored(now) || !overruled.is_empty() {
                moves.push((vip.id(), vip.pin.clone(), overruled));
            }
        }

        if moves != self.0 {
            let stored = moves.iter().map(|(vip, pin, overruled)| pin.stored(*vip, overruled.clone(), now));
            outbox.push(Action::StoreMoves(stored.collect()));
            self.0 = moves;
        }
    }
}
