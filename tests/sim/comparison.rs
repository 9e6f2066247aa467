//! Compares the engine's schedule with a step of all VIPs. If the two decide differently, the schedule has missed a
//! VIP that was due.

use haclusterd_engine::time::Instant;
use haclusterd_engine::{Action, Engine, Input};
use haclusterd_proto::cluster::Message;
use haclusterd_proto::{NodeId, Role};
use std::collections::BTreeSet;

/// What a step of all VIPs would decide now, but the schedule would not, or the other way round. `None`: they agree.
pub fn difference(engine: &Engine, now: Instant) -> Option<String> {
    // The engine keeps these rankings, so a later comparison finds those that are outdated.
    drop(engine.snapshot(now));

    let (voters, scheduled) = decisions(engine.clone(), Input::Deadline, now);
    // This input changes nothing, but it concerns all VIPs.
    let (voters_after_all, all) = decisions(engine.clone(), Input::Displaced(Vec::new()), now);
    // A node also reviews the voters with a step of all VIPs, and otherwise only with its next advert.
    if voters != voters_after_all || scheduled == all {
        return None;
    }
    let (missed, instead) = (all.difference(&scheduled).next(), scheduled.difference(&all).next());
    Some(format!("a step of all VIPs decides {missed:?}, the schedule {instead:?}"))
}

/// Returns the version of the voter set, and all that other nodes, the kernel and operators get to see of the VIPs.
fn decisions(mut engine: Engine, input: Input, now: Instant) -> (u64, BTreeSet<String>) {
    let mut actions = engine.handle(input, now);
    if engine.deadline(now) <= Some(now) {
        actions.extend(engine.handle(Input::Deadline, now));
    }
    let mut decisions: BTreeSet<String> =
        actions.iter().filter(|action| is_urgent(action)).map(|action| format!("{action:?}")).collect();
    let snapshot = engine.snapshot(now);
    for vip in snapshot.vips {
        decisions.insert(format!("{} is {:?} for {:?} ms", vip.name, vip.state, vip.owner_age_ms));
        decisions.insert(format!("{} ranks {:?} with {:?}", vip.name, vip.ranking, vip.priorities));
    }
    // A node that connects gets an advert at once.
    let asker = NodeId([u8::MAX; 16]);
    for action in engine.handle(Input::Connected(asker, Role::Witness), now) {
        let Action::Send { to, message: Message::Advert(advert) } = action else { continue };
        for bid in advert.bids.iter().filter(|_| to == asker) {
            let parts = (bid.priority, bid.ready, bid.want, bid.holds, bid.pinned);
            decisions.insert(format!("bid for {}: {parts:?}", bid.vip));
        }
    }
    (snapshot.cluster.voters_version, decisions)
}

/// Renewals, regular probes, connections of observers and the end of finishing may wait for the next advert.
fn is_urgent(action: &Action) -> bool {
    matches!(
        action,
        Action::Quiesce(_)
            | Action::Remove(_)
            | Action::Finish { .. }
            | Action::FinishKept { .. }
            | Action::ListConnections(_)
            | Action::ResetConnections { .. }
            | Action::StopForwarding { .. }
            | Action::Announce(_)
            | Action::AnnounceAgain(_)
            | Action::Notify(_)
            | Action::Publish(_)
            | Action::SaveState(_)
            | Action::Vrrp { .. }
    )
}
