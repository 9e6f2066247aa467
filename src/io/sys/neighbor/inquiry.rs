//! Asks whether one address answers ARP or a neighbor solicitation. Each inquiry has sockets of its own.

use super::mark::{Asker, Mark};
use super::{Claim, Ears, Neighbor, NeighborError, broadcasts, budget, known};
use crate::engine::acks::Question;
use crate::io::locked;
use haclusterd_proto::{MacAddr, ndp};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

/// Whether a host answers for this address within `max_wait`, when it is asked by ARP or neighbor solicitation. Uses
/// sockets of its own. `from`: the address that asks. Without one, this is a probe, and a host that is just testing whether
/// it may use the address gives it up.
pub(crate) async fn answers(
    ifindex: u32,
    mac: MacAddr,
    from: Option<IpAddr>,
    addr: IpAddr,
    max_wait: Duration,
) -> Result<bool, NeighborError> {
    let inquiry = Inquiry::open(ifindex, mac, from, addr).await?;
    let ask = async |mac: Option<MacAddr>, wait: Duration| {
        inquiry.send(mac)?;
        Ok::<_, NeighborError>(inquiry.await_answer(Instant::now() + wait).await)
    };

    let has_answered = match known::mac(ifindex, addr) {
        Some(mac) => ask(Some(mac), max_wait / 5).await? || ask(None, max_wait * 4 / 5).await?,
        None => ask(None, max_wait).await?,
    };
    if !has_answered {
        known::note_silence(ifindex, addr);
    }

    inquiry.close().await;
    Ok(has_answered)
}

pub(super) struct Inquiry {
    neighbor: Neighbor,
    addr: IpAddr,
    heard: Arc<Heard>,
}

struct Heard {
    /// The address that asks. `None`: the questions are probes.
    from: Option<IpAddr>,
    answer: Notify,
    other_recovery: Notify,
    other_question_at: watch::Sender<Option<Instant>>,
    has_slow_question: AtomicBool,
    unmarked_probe_at: Mutex<Option<Instant>>,
}

impl Ears for Heard {
    fn claim(&self, claim: Claim) {
        if claim.is_answer(self.from) {
            known::note_answer(claim.ifindex, claim.addr, claim.mac);
            self.answer.notify_one();
        }
    }

    fn asker(&self, asker: Asker) {
        let now = Some(Instant::now());
        match asker {
            Asker::UnansweredCheck => _ = self.other_question_at.send_replace(now),
            Asker::WaitingCheck => self.has_slow_question.store(true, Ordering::Relaxed),
            Asker::RecoveringCheck => self.other_recovery.notify_one(),
            // The checks of 0.5.0 send such probes.
            Asker::Unknown => {
                self.other_question_at.send_replace(now);
                *locked(&self.unmarked_probe_at) = now;
            }
        }
    }
}

impl Inquiry {
    pub(crate) async fn open(
        ifindex: u32,
        mac: MacAddr,
        from: Option<IpAddr>,
        addr: IpAddr,
    ) -> Result<Inquiry, NeighborError> {
        budget::give_way_to_takeover(ifindex).await;

        let heard = Arc::new(Heard {
            from,
            answer: Notify::new(),
            other_recovery: Notify::new(),
            other_question_at: watch::Sender::new(None),
            has_slow_question: AtomicBool::new(false),
            unmarked_probe_at: Mutex::new(None),
        });
        let neighbor = Neighbor::open(ifindex, mac, [addr].into(), heard.clone())?;
        Ok(Inquiry { neighbor, addr, heard })
    }

    /// Takes over what an earlier inquiry has heard of other hosts. Their questions only count within `max_age`,
    /// and not with [`Mark::SLOW`].
    pub(crate) fn follow(&self, earlier: &Inquiry, max_age: Duration) {
        let recent = earlier.other_question_at().filter(|at| at.elapsed() < max_age);
        self.heard.other_question_at.send_modify(|at| *at = recent.max(*at));

        let mut probe_at = locked(&self.heard.unmarked_probe_at);
        *probe_at = earlier.unmarked_probe_at().max(*probe_at);
    }

    /// Asks the host `mac`, or else all.
    pub(crate) fn send(&self, mac: Option<MacAddr>) -> Result<(), NeighborError> {
        match (self.heard.from, mac) {
            (Some(from), _) => _ = self.neighbor.ask(&[self.question(from, mac)]),
            (None, Some(mac)) => self.neighbor.probe_host(self.addr, mac)?,
            (None, None) => self.neighbor.probe(self.addr)?,
        }
        Ok(())
    }

    /// Asks the host `mac`, or else all, once from each source. Only fails if the interface is down, because a filter may
    /// refuse one of the sources.
    pub(crate) fn send_from(
        &self,
        sources: &[IpAddr],
        mac: Option<MacAddr>,
        mark: Mark,
    ) -> Result<(), NeighborError> {
        for from in sources {
            let sent = self.neighbor.send_question(&self.question(*from, mac), mark);
            if matches!(sent, Err(NeighborError::Down { .. })) {
                return sent;
            }
        }
        Ok(())
    }

    /// Cards and switches keep an IPv6 question from hosts that are not in its target's group. This copy reaches their checks.
    pub(crate) fn repeat_for_all_nodes(&self, sources: &[IpAddr]) {
        for from in sources {
            if let (IpAddr::V6(from), IpAddr::V6(to)) = (*from, self.addr) {
                broadcasts::note(self.neighbor.ifindex, self.addr);
                let copy = ndp::Repr::question(self.neighbor.mac, from, to, None).for_all_nodes();
                _ = self.neighbor.send(&self.neighbor.ndp, &Mark::RECOVERING.ndp_frame(copy));
            }
        }
    }

    pub(crate) fn probe_with_mark(&self, mark: Mark) -> Result<(), NeighborError> {
        self.neighbor.send_probe(self.addr, mark)
    }

    fn question(&self, from: IpAddr, mac: Option<MacAddr>) -> Question {
        Question { ifindex: self.neighbor.ifindex, from, to: self.addr, mac }
    }

    /// Returns true if an answer arrives in time.
    pub(crate) async fn await_answer(&self, until: Instant) -> bool {
        timeout_at(until, self.heard.answer.notified()).await.is_ok()
    }

    /// Waits until another host reports that the address answers again.
    pub(crate) async fn await_other_recovery(&self) {
        self.heard.other_recovery.notified().await;
    }

    /// When another host has last asked for the address with [`Mark::UNANSWERED`], or with a probe without a mark.
    pub(crate) fn other_question_at(&self) -> Option<Instant> {
        *self.heard.other_question_at.borrow()
    }

    /// Waits until there is such a question.
    pub(crate) async fn await_other_question(&self) {
        _ = self.heard.other_question_at.subscribe().wait_for(Option::is_some).await;
    }

    /// Whether another host has asked with [`Mark::SLOW`].
    pub(crate) fn has_slow_question(&self) -> bool {
        self.heard.has_slow_question.load(Ordering::Relaxed)
    }

    /// When another host has last sent a probe without a mark.
    pub(crate) fn unmarked_probe_at(&self) -> Option<Instant> {
        *locked(&self.heard.unmarked_probe_at)
    }

    pub(crate) async fn close(self) {
        self.neighbor.close().await;
    }
}
