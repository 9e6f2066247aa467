//! Asks whether one address answers ARP or a neighbor solicitation. Each inquiry has sockets of its own.

use super::{Claim, ClaimKind, Ears, Neighbor, NeighborError, budget, known};
use crate::engine::acks::Question;
use crate::io::locked;
use haclusterd_proto::{MacAddr, arp, ndp};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

/// Shows that a question comes from a gateway check, in those parts that its receiver should ignore.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    /// For ARP: the start of Ethernet's padding.
    padding: &'static [u8],
    /// For ARP. It has no meaning in a request (RFC 826).
    target_mac: MacAddr,
    /// For IPv6 (RFC 6437).
    flow_label: u32,
}

impl Mark {
    pub const NONE: Mark = Mark { padding: &[], target_mac: MacAddr::ZERO, flow_label: 0 };
    /// Leaves ARP's fields alone, so even a strict router answers.
    pub const LIGHT: Mark = Mark { padding: b"haclusterd", flow_label: 0x4_ac1d, ..Mark::NONE };
    /// Also survives a switch that drops the padding.
    pub const FULL: Mark = Mark { target_mac: MacAddr(*b"\x02hacld"), ..Mark::LIGHT };
    /// For the probe of a check whose last round was answered. Its gateway may only be slow.
    pub const SLOW: Mark = Mark { padding: b"hacl-slow", ..Mark::NONE };

    pub fn arp_frame(self, request: arp::Repr) -> Vec<u8> {
        [&arp::Repr { target_mac: self.target_mac, ..request }.emit(), self.padding].concat()
    }

    pub fn ndp_frame(self, question: ndp::Repr) -> Vec<u8> {
        ndp::Repr { class_and_flow: self.flow_label, ..question }.emit()
    }
}

/// Whether a host answers for this address within `max_wait`, when it is asked by ARP or neighbor solicitation. Uses
/// sockets of its own. `from`: the address that asks. Without one, this is a probe, and a host that is just testing whether
/// it may use the address gives it up.
pub async fn answers(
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

/// Whether a probe has [`Mark::SLOW`].
pub(super) fn has_slow_mark(frame: &[u8]) -> bool {
    frame.get(arp::LEN..).is_some_and(|padding| padding.starts_with(Mark::SLOW.padding))
}

/// Whether a question has [`Mark::LIGHT`] or [`Mark::FULL`].
pub(super) fn has_mark(frame: &[u8]) -> bool {
    let Mark { padding, target_mac, flow_label } = Mark::FULL;
    let is_marked =
        |packet: arp::Packet<'_>| packet.target_mac() == target_mac || frame[arp::LEN..].starts_with(padding);

    arp::Packet::check(frame).is_ok_and(is_marked)
        || ndp::Repr::parse(frame).is_ok_and(|question| question.class_and_flow == flow_label)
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
    has_other_question: watch::Sender<bool>,
    unanswered_check_at: Mutex<Option<Instant>>,
    unmarked_probe_at: Mutex<Option<Instant>>,
}

impl Ears for Heard {
    fn claim(&self, claim: Claim) {
        if claim.is_answer(self.from) {
            known::note_answer(claim.ifindex, claim.addr, claim.mac);
            self.answer.notify_one();
        }

        // Checks without an address send probes, and so do those of 0.5.0.
        if claim.kind == ClaimKind::Probe {
            self.has_other_question.send_replace(true);
        }
    }

    fn unanswered_check(&self) {
        self.has_other_question.send_replace(true);
        *locked(&self.unanswered_check_at) = Some(Instant::now());
    }

    fn unmarked_probe(&self) {
        *locked(&self.unmarked_probe_at) = Some(Instant::now());
    }
}

impl Inquiry {
    pub async fn open(
        ifindex: u32,
        mac: MacAddr,
        from: Option<IpAddr>,
        addr: IpAddr,
    ) -> Result<Inquiry, NeighborError> {
        budget::give_way_to_takeover(ifindex).await;

        let heard = Arc::new(Heard {
            from,
            answer: Notify::new(),
            has_other_question: watch::Sender::new(false),
            unanswered_check_at: Mutex::new(None),
            unmarked_probe_at: Mutex::new(None),
        });
        let neighbor = Neighbor::open(ifindex, mac, [addr].into(), heard.clone())?;
        Ok(Inquiry { neighbor, addr, heard })
    }

    /// Takes over what an earlier inquiry has heard of other hosts. Their questions only count within `max_age`,
    /// and not with [`Mark::SLOW`].
    pub fn follow(&self, earlier: &Inquiry, max_age: Duration) {
        let question_at = earlier.unmarked_probe_at().max(*locked(&earlier.heard.unanswered_check_at));
        if question_at.is_some_and(|at| at.elapsed() < max_age) {
            self.heard.has_other_question.send_replace(true);
        }

        let mut probe_at = locked(&self.heard.unmarked_probe_at);
        *probe_at = earlier.unmarked_probe_at().max(*probe_at);
    }

    /// Asks the host `mac`, or else all.
    pub fn send(&self, mac: Option<MacAddr>) -> Result<(), NeighborError> {
        match (self.heard.from, mac) {
            (Some(from), _) => _ = self.neighbor.ask(&[self.question(from, mac)]),
            (None, Some(mac)) => self.neighbor.probe_host(self.addr, mac)?,
            (None, None) => self.neighbor.probe(self.addr)?,
        }
        Ok(())
    }

    /// Asks all hosts, once from each source.
    pub fn send_with_mark(&self, sources: &[IpAddr], mark: Mark) {
        // One at a time, because a filter may refuse one of the sources.
        for from in sources {
            self.neighbor.send_questions(&[self.question(*from, None)], mark);
        }
    }

    pub fn probe_with_mark(&self, mark: Mark) -> Result<(), NeighborError> {
        self.neighbor.send_probe(self.addr, mark)
    }

    fn question(&self, from: IpAddr, mac: Option<MacAddr>) -> Question {
        Question { ifindex: self.neighbor.ifindex, from, to: self.addr, mac }
    }

    /// Returns true if an answer arrives in time.
    pub async fn await_answer(&self, until: Instant) -> bool {
        timeout_at(until, self.heard.answer.notified()).await.is_ok()
    }

    /// Whether another host has sent a probe or a marked question for the address.
    pub fn has_other_question(&self) -> bool {
        *self.heard.has_other_question.borrow()
    }

    /// Waits until there is such a question.
    pub async fn await_other_question(&self) {
        _ = self.heard.has_other_question.subscribe().wait_for(|&has_asked| has_asked).await;
    }

    /// When another host has last sent a probe without a mark.
    pub fn unmarked_probe_at(&self) -> Option<Instant> {
        *locked(&self.heard.unmarked_probe_at)
    }

    pub async fn close(self) {
        self.neighbor.close().await;
    }
}
