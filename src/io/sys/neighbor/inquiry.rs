//! Asks whether one address answers ARP or a neighbor solicitation. Each inquiry has sockets of its own.
//!
//! A gateway check only asks all hosts if the gateway has not answered it alone. It marks that question, so that the checks of
//! other hosts can tell a gateway that is away from one that only they have lost. A probe for the gateway counts too,
//! whoever sends it. Other questions do not, because a host that is cut off can still hear its own guests.

use super::{Claim, ClaimKind, Ears, Neighbor, NeighborError, budget, known};
use crate::engine::acks::Question;
use haclusterd_proto::{MacAddr, arp, ndp};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, SetOnce};
use tokio::time::sleep;

const MARK: Mark = Mark { target_mac: MacAddr(*b"\x02hacld"), flow_label: 0x4_ac1d };

/// The fields of a question that its sender may choose.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    /// For ARP. It has no meaning in a request (RFC 826).
    pub target_mac: MacAddr,
    /// For IPv6 (RFC 6437).
    pub flow_label: u32,
}

impl Mark {
    pub const NONE: Mark = Mark { target_mac: MacAddr::ZERO, flow_label: 0 };
}

pub(crate) enum Reply {
    Answer,
    Silence,
    /// Another host's check gets no answer either.
    SharedSilence,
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

    let has_answered = match known::mac(ifindex, addr) {
        Some(mac) => {
            inquiry.ask(Some(mac), max_wait / 5).await? || inquiry.ask(None, max_wait * 4 / 5).await?
        }
        None => inquiry.ask(None, max_wait).await?,
    };

    inquiry.close(has_answered).await;
    Ok(has_answered)
}

/// The inquiries of one gateway check.
pub(crate) struct GatewayInquiries {
    rise: u32,
    /// The last one got no answer.
    is_silent: bool,
    /// How many more shared silences the check needs for its excuse (G11). Until then, each ends its inquiry at once, because the
    /// host that has just begun to ask may soon be ready for the VIP. Other inquiries wait, because the gateway may only be slow.
    missing_excuses: u32,
}

impl GatewayInquiries {
    pub fn new(rise: u32) -> GatewayInquiries {
        GatewayInquiries { rise, is_silent: false, missing_excuses: 0 }
    }

    /// Like [`answers`]. The further `sources` only ask if the first one gets no quick answer.
    pub async fn ask(
        &mut self,
        ifindex: u32,
        mac: MacAddr,
        sources: &[IpAddr],
        addr: IpAddr,
        max_wait: Duration,
    ) -> Result<Reply, NeighborError> {
        let mut inquiry = Inquiry::open(ifindex, mac, sources.first().copied(), addr).await?;
        inquiry.ends_if_shared = self.missing_excuses > 0;

        // Another host can be between two of its own inquiries at first, so the later question is the one that must be sent.
        let is_quick = match known::mac(ifindex, addr) {
            Some(mac) => inquiry.ask(Some(mac), max_wait / 5).await?,
            // Each probe can make a starting router give its address up.
            None if self.is_silent && sources.is_empty() => inquiry.await_answer(max_wait / 5).await,
            None => inquiry.ask_with_mark(inquiry.heard.from.as_slice(), max_wait / 5).await?,
        };
        let has_answered = is_quick || inquiry.ask_with_mark(sources, max_wait * 4 / 5).await?;

        let is_shared = inquiry.heard.other_check.initialized();
        inquiry.close(has_answered).await;

        let reply;
        self.is_silent = !has_answered;
        (reply, self.missing_excuses) = match (has_answered, is_shared) {
            (true, _) => (Reply::Answer, 0),
            (false, true) => (Reply::SharedSilence, self.missing_excuses.saturating_sub(1)),
            (false, false) => (Reply::Silence, self.rise),
        };
        Ok(reply)
    }
}

/// Whether a question comes from a gateway check.
pub(super) fn has_mark(frame: &[u8]) -> bool {
    arp::Packet::check(frame).is_ok_and(|packet| packet.target_mac() == MARK.target_mac)
        || ndp::Repr::parse(frame).is_ok_and(|question| question.class_and_flow == MARK.flow_label)
}

struct Inquiry {
    neighbor: Neighbor,
    addr: IpAddr,
    heard: Arc<Heard>,
    /// It stops waiting when another host's check asks too.
    ends_if_shared: bool,
}

struct Heard {
    /// The address that asks. `None`: the questions are probes.
    from: Option<IpAddr>,
    answer: Notify,
    other_check: SetOnce<()>,
}

impl Ears for Heard {
    fn claim(&self, claim: Claim) {
        if claim.is_answer(self.from) {
            known::note_answer(claim.ifindex, claim.addr, claim.mac);
            self.answer.notify_one();
        }

        // Checks without an address send probes, and so do those of 0.5.0.
        if claim.kind == ClaimKind::Probe {
            self.unanswered_check();
        }
    }

    fn unanswered_check(&self) {
        _ = self.other_check.set(());
    }
}

impl Inquiry {
    async fn open(
        ifindex: u32,
        mac: MacAddr,
        from: Option<IpAddr>,
        addr: IpAddr,
    ) -> Result<Inquiry, NeighborError> {
        budget::give_way_to_takeover(ifindex).await;

        let heard = Arc::new(Heard { from, answer: Notify::new(), other_check: SetOnce::new() });
        let neighbor = Neighbor::open(ifindex, mac, [addr].into(), heard.clone())?;
        Ok(Inquiry { neighbor, addr, heard, ends_if_shared: false })
    }

    /// Asks the host `mac`, or else all. Returns true if an answer arrives in time.
    async fn ask(&self, mac: Option<MacAddr>, wait: Duration) -> Result<bool, NeighborError> {
        let Inquiry { neighbor, addr, heard, .. } = self;
        match (heard.from, mac) {
            (Some(from), _) => {
                _ = neighbor.ask(&[Question { ifindex: neighbor.ifindex, from, to: *addr, mac }])
            }
            (None, Some(mac)) => neighbor.probe_host(*addr, mac)?,
            (None, None) => neighbor.probe(*addr)?,
        }

        Ok(self.await_answer(wait).await)
    }

    /// Asks all hosts, once from each source. A probe needs no mark.
    async fn ask_with_mark(&self, sources: &[IpAddr], wait: Duration) -> Result<bool, NeighborError> {
        if sources.is_empty() {
            return self.ask(None, wait).await;
        }

        // One at a time, because a filter may refuse one of the sources.
        for from in sources {
            let question = Question { ifindex: self.neighbor.ifindex, from: *from, to: self.addr, mac: None };
            self.neighbor.send_questions(&[question], MARK);
        }

        Ok(self.await_answer(wait).await)
    }

    /// Returns true if an answer arrives in time.
    async fn await_answer(&self, wait: Duration) -> bool {
        tokio::select! {
            biased;
            () = self.heard.answer.notified() => true,
            () = self.heard.other_check.wait(), if self.ends_if_shared => false,
            () = sleep(wait) => false,
        }
    }

    async fn close(self, has_answered: bool) {
        if !has_answered {
            known::note_silence(self.neighbor.ifindex, self.addr);
        }

        self.neighbor.close().await;
    }
}
