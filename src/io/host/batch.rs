//! Collects the changes of addresses in one decision, so that the kernel gets those of all VIPs together.

use super::installer::InstallRequest;
use crate::engine::Action;
use crate::engine::time::Instant;
use haclusterd_proto::{Term, VipId};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The actions by their kind. Addresses are added last.
#[derive(Default)]
pub(crate) struct Batch {
    pub quiesced: Vec<VipId>,
    pub awaited: Vec<VipId>,
    pub awaited_http3: Vec<VipId>,
    pub held: Vec<(VipId, Instant)>,
    pub copied: Vec<(VipId, Vec<IpAddr>, Instant)>,
    pub resets: Vec<VipId>,
    pub reset_ends: Vec<(VipId, Instant)>,
    pub removals: Vec<VipId>,
    pub ended: Vec<VipId>,
    pub finishes: Vec<(VipId, Instant)>,
    pub kept: Vec<(VipId, Instant)>,
    pub finish_end: Option<Instant>,
    pub installs: Vec<InstallRequest>,
}

impl Batch {
    /// Returns the action if it does not concern addresses.
    pub(crate) fn add(&mut self, action: Action) -> Option<Action> {
        // A node can take a VIP over and hand it over in one decision. Its addresses must not be added after they were removed (H5).
        if let Action::Remove(vip) | Action::Finish { vip, .. } = action {
            self.installs.retain(|install| install.vip != vip);
        }
        if let Action::EndFinish(vip) = action {
            self.kept.retain(|(other, _)| *other != vip);
        }
        // An extension is carried out at once, and an earlier request must not undo it afterwards.
        match &action {
            Action::ExtendAll(until) => {
                // Virtual routers have no term, and keep their own ends.
                for install in self.installs.iter_mut().filter(|install| install.term != Term::default()) {
                    install.until = *until;
                }
            }
            Action::Extend(ends) if !self.installs.is_empty() => {
                let ends: BTreeMap<VipId, Instant> = ends.iter().copied().collect();
                for install in &mut self.installs {
                    install.until = ends.get(&install.vip).copied().unwrap_or(install.until);
                }
            }
            _ => {}
        }
        match action {
            Action::Install { vip, until, slack, term } => {
                self.installs.push(InstallRequest { vip, until, slack, term })
            }
            Action::Quiesce(vip) => self.quiesced.push(vip),
            Action::AwaitConnections(vip) => self.awaited.push(vip),
            Action::AwaitHttp3(vip) => self.awaited_http3.push(vip),
            Action::HoldResets { vip, until } => self.held.push((vip, until)),
            Action::FinishKept { vip, until } => self.kept.push((vip, until)),
            Action::CopyPackets { vip, to, until } => self.copied.push((vip, to, until)),
            Action::Remove(vip) => self.removals.push(vip),
            Action::EndFinish(vip) => self.ended.push(vip),
            Action::Finish { vip, until } => self.finishes.push((vip, until)),
            Action::ExtendFinish(until) => self.finish_end = Some(until),
            Action::ResetConnections { vip, until } => {
                self.resets.push(vip);
                self.reset_ends.extend(until.map(|until| (vip, until)));
            }
            other => return Some(other),
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_does_not_undo_a_later_extension() {
        let (vip, until, later) = (VipId(1), Instant::from_micros(1), Instant::from_micros(2));
        let (of_vip, of_router) = (Term(1), Term::default());
        for (term, extension, end) in [
            (of_vip, Action::ExtendAll(later), later),
            (of_vip, Action::Extend(vec![(vip, later)]), later),
            (of_vip, Action::Extend(vec![(VipId(2), later)]), until),
            (of_router, Action::ExtendAll(later), until),
            (of_router, Action::Extend(vec![(vip, later)]), later),
        ] {
            let mut batch = Batch::default();
            batch.add(Action::Install { vip, until, slack: Default::default(), term });
            assert!(batch.add(extension).is_some());
            assert_eq!(batch.installs[0].until, end);
        }
    }

    #[test]
    fn last_action_for_a_vip_decides_whether_it_is_added() {
        let (vip, until) = (VipId(1), Instant::default());
        let install = Action::Install { vip, until, slack: Default::default(), term: Default::default() };
        for end in [Action::Remove(vip), Action::Finish { vip, until }] {
            let mut batch = Batch::default();
            for (action, installs) in [(&install, 1), (&end, 0), (&install, 1)] {
                assert_eq!((batch.add(action.clone()), batch.installs.len()), (None, installs));
            }
        }
    }
}
