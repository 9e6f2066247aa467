//! The inquiries of one gateway check, and the evidence for G11.
//!
//! A check only asks all hosts if the gateway has not answered it alone. So the checks of other hosts can tell a gateway
//! that is away from one that only they have lost. They count marked questions, and the probes of any host. Other
//! questions do not count, because a host that is cut off can still hear its own guests.
//!
//! IPv6 questions often miss the other hosts. So a check that recovers tells all nodes, and their running rounds ask again.

use super::inquiry::Inquiry;
use super::mark::Mark;
use super::{NeighborError, known};
use haclusterd_proto::MacAddr;
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) enum Reply {
    Answer,
    Silence,
    /// Another host asks for the gateway too.
    SharedSilence,
}

#[derive(Default)]
pub(crate) struct GatewayInquiries {
    /// The last inquiry, if it got no answer. It listens until the next one does.
    unanswered: Option<Inquiry>,
}

impl GatewayInquiries {
    /// Asks the gateway `addr` once. Without `sources`, the questions are probes.
    ///
    /// `is_down`: the check has failed without an excuse. It then needs `rise` shared silences, before the
    /// host that has just begun to ask is ready for the VIP. So its inquiries end as soon as another host asks.
    pub(crate) async fn ask(
        &mut self,
        ifindex: u32,
        mac: MacAddr,
        sources: &[IpAddr],
        addr: IpAddr,
        max_wait: Duration,
        is_down: bool,
    ) -> Result<Reply, NeighborError> {
        let inquiry = Inquiry::open(ifindex, mac, sources.first().copied(), addr).await?;
        if let Some(previous) = self.unanswered.take() {
            // Another host's only probe may have come just before this round.
            if sources.is_empty() {
                inquiry.follow(&previous, max_wait / 5);
            }
            previous.close().await;
        }

        // If a late answer has made it known, the gateway is only slow.
        let known_mac = known::mac(ifindex, addr);
        let is_hurried = is_down && known_mac.is_none();
        let round = Round { inquiry: &inquiry, known_mac, start: Instant::now(), max_wait, is_hurried };

        let questions =
            async { if sources.is_empty() { round.probe().await } else { round.ask(sources).await } };
        let has_answered = tokio::select! {
            has_answered = questions => has_answered?,
            never = round.follow_other_recovery(sources) => match never {},
        };
        let reply = match (has_answered, round.has_other_question()) {
            (true, _) => Reply::Answer,
            (false, true) => Reply::SharedSilence,
            (false, false) => Reply::Silence,
        };

        if has_answered {
            // The checks that are down must pass together, or the VIP moves there and back. An earlier copy would make two
            // hosts that have lost the gateway keep the VIP from a third.
            if is_down {
                inquiry.repeat_for_all_nodes(sources);
            }
            inquiry.close().await;
        } else {
            known::note_silence(ifindex, addr);
            self.unanswered = Some(inquiry);
        }
        Ok(reply)
    }
}

/// The questions of one inquiry. Its methods return true if the gateway has answered.
struct Round<'a> {
    inquiry: &'a Inquiry,
    known_mac: Option<MacAddr>,
    start: Instant,
    max_wait: Duration,
    is_hurried: bool,
}

impl Round<'_> {
    /// Asks at least twice, because another host can be between two of its own inquiries. The first time, only one source asks.
    async fn ask(&self, sources: &[IpAddr]) -> Result<bool, NeighborError> {
        let first_mark = if self.known_mac.is_some() { Mark::NONE } else { self.mark().light() };
        self.inquiry.send_from(&sources[..1], self.known_mac, first_mark)?;
        if self.await_answer(self.quick_end()).await {
            return Ok(true);
        }

        self.inquiry.send_from(sources, None, self.mark())?;

        // A short gap must not fail the check more often than in 0.5.0, where IPv6 answers reach all hosts.
        if sources[0].is_ipv6() && !self.is_hurried {
            if self.await_answer(self.late_end()).await {
                return Ok(true);
            }
            self.inquiry.send_from(sources, None, Mark::NONE)?;
        }
        Ok(self.await_answer(self.end()).await)
    }

    /// A starting router gives its address up if a probe arrives between its own (RFC 5227). So a round broadcasts only one,
    /// and waits for a pause in foreign probes. That only saves a router which needs less than 4/5 of `max_wait`.
    async fn probe(&self) -> Result<bool, NeighborError> {
        if let Some(mac) = self.known_mac {
            self.inquiry.send(Some(mac))?;
            if self.await_answer(self.quick_end()).await {
                return Ok(true);
            }
        }

        while let Some(quiet_at) = self.quiet_at() {
            if self.inquiry.await_answer(quiet_at).await {
                return Ok(true);
            }
        }

        // A strict router must answer the only broadcast. If the padding is lost, other checks still count it,
        // but cannot tell that the router may only be slow.
        self.inquiry.probe_with_mark(self.mark().light())?;
        Ok(self.await_answer(self.end()).await)
    }

    /// Asks once more when another host has found the gateway. That is no answer, because this host may have lost it.
    async fn follow_other_recovery(&self, sources: &[IpAddr]) -> Infallible {
        self.inquiry.await_other_recovery().await;
        _ = self.inquiry.send_from(sources, None, Mark::NONE);
        std::future::pending().await
    }

    fn mark(&self) -> Mark {
        if self.known_mac.is_some() { Mark::SLOW } else { Mark::UNANSWERED }
    }

    /// A check that is down only believes a host that has missed a round. Otherwise, a slow gateway would bring the VIP back.
    fn has_other_question(&self) -> bool {
        self.inquiry.other_question_at().is_some() || (!self.is_hurried && self.inquiry.has_slow_question())
    }

    /// Until when the probe must wait. `None`: it need not wait.
    fn quiet_at(&self) -> Option<Instant> {
        let at = self.late_end().min(self.inquiry.unmarked_probe_at()? + self.max_wait / 3);
        (at > Instant::now()).then_some(at)
    }

    fn quick_end(&self) -> Instant {
        self.start + self.max_wait / 5
    }

    /// The answer to a question at this time still has a fifth of the round.
    fn late_end(&self) -> Instant {
        self.end() - self.max_wait / 5
    }

    fn end(&self) -> Instant {
        self.start + self.max_wait
    }

    async fn await_answer(&self, until: Instant) -> bool {
        tokio::select! {
            biased;
            has_answered = self.inquiry.await_answer(until) => has_answered,
            () = self.inquiry.await_other_question(), if self.is_hurried => false,
        }
    }
}
