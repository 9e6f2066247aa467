//! Asks whether one address answers ARP or a neighbor solicitation. Each inquiry has a socket of its own.

use super::budget::Patience;
use super::{Claim, ClaimKind, Ears, Neighbor, NeighborError, known};
use crate::engine::acks::Question;
use haclusterd_proto::MacAddr;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Whether a host answers for this address within `max_wait`. `from`: the address that asks. Without one, this is a probe, and a
/// host that is just testing whether it may use the address gives it up.
pub(crate) async fn answers(
    ifindex: u32,
    mac: MacAddr,
    from: Option<IpAddr>,
    addr: IpAddr,
    max_wait: Duration,
) -> Result<bool, NeighborError> {
    Inquiry::open(ifindex, mac, Vec::from_iter(from), addr).await?.ask(max_wait, false).await
}

pub(crate) struct Inquiry {
    neighbor: Neighbor,
    addr: IpAddr,
    heard: Arc<Heard>,
    patience: Patience,
}

struct Heard {
    /// The addresses that ask, the best one first. Without any, the questions are probes.
    sources: Vec<IpAddr>,
    answer: Notify,
    foreign_probe: Notify,
}

impl Ears for Heard {
    fn claim(&self, claim: Claim) {
        if claim.is_answer(self.sources.first().copied()) {
            known::note_answer(claim.ifindex, claim.addr, claim.mac);
            self.answer.notify_one();
        } else if claim.kind == ClaimKind::Probe {
            self.foreign_probe.notify_one();
        }
    }
}

impl Inquiry {
    /// Begins to listen. `sources`: the addresses that may ask, the best one first.
    pub(crate) async fn open(
        ifindex: u32,
        mac: MacAddr,
        sources: Vec<IpAddr>,
        addr: IpAddr,
    ) -> Result<Inquiry, NeighborError> {
        let mut patience = Patience::new();
        patience.give_way(ifindex).await;

        let heard = Arc::new(Heard { sources, answer: Notify::new(), foreign_probe: Notify::new() });
        let neighbor = Neighbor::open_for(ifindex, mac, addr, heard.clone())?;
        Ok(Inquiry { neighbor, addr, heard, patience })
    }

    /// Returns true if an answer arrives within `max_wait`. `may_be_starting`: a probe to all hosts first waits for a pause in
    /// those of others, which adds to that time.
    pub(crate) async fn ask(
        mut self,
        max_wait: Duration,
        may_be_starting: bool,
    ) -> Result<bool, NeighborError> {
        let result = self.ask_one_and_then_all(max_wait, may_be_starting).await;
        if matches!(result, Ok(false)) {
            known::note_silence(self.neighbor.ifindex, self.addr);
        }
        result
    }

    /// Only asks all hosts, and from all sources, if the first question has had no quick answer.
    async fn ask_one_and_then_all(
        &mut self,
        max_wait: Duration,
        may_be_starting: bool,
    ) -> Result<bool, NeighborError> {
        let (sources, known_mac) = (&self.heard.sources, self.known_mac());
        let mut left = max_wait;

        if known_mac.is_some() || sources.len() > 1 {
            self.send(&sources[..sources.len().min(1)], known_mac)?;
            if self.await_answer(max_wait / 5).await {
                return Ok(true);
            }
            left -= max_wait / 5;

            tokio::select! {
                biased;
                () = self.heard.answer.notified() => return Ok(true),
                () = self.patience.give_way(self.neighbor.ifindex) => {}
            }
        }

        if sources.is_empty() && may_be_starting {
            self.await_pause_in_probes(max_wait).await;
        }
        self.send(sources, None)?;
        Ok(self.await_answer(left).await)
    }

    /// A starting host gives its address up if a probe arrives between its own (RFC 5227). So this waits until no other host has
    /// probed for a third of `max_wait`. It waits no longer than `max_wait`, because those may be the probes of other nodes.
    async fn await_pause_in_probes(&self, max_wait: Duration) {
        let pause =
            async { while timeout(max_wait / 3, self.heard.foreign_probe.notified()).await.is_ok() {} };
        let _ = timeout(max_wait, pause).await;
    }

    /// Asks the host `mac`, or else all, once from each source. A filter may refuse one of the sources, which is no error.
    fn send(&self, sources: &[IpAddr], mac: Option<MacAddr>) -> Result<(), NeighborError> {
        if sources.is_empty() {
            return match mac {
                Some(mac) => self.neighbor.probe_host(self.addr, mac),
                None => self.neighbor.probe(self.addr),
            };
        }

        for &from in sources {
            let question = Question { ifindex: self.neighbor.ifindex, from, to: self.addr, mac };
            let sent = self.neighbor.send_question(&question);
            if matches!(sent, Err(NeighborError::Down { .. })) {
                return sent;
            }
        }
        Ok(())
    }

    fn known_mac(&self) -> Option<MacAddr> {
        known::mac(self.neighbor.ifindex, self.addr)
    }

    async fn await_answer(&self, max_wait: Duration) -> bool {
        timeout(max_wait, self.heard.answer.notified()).await.is_ok()
    }
}
