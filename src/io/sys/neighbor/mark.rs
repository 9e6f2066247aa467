//! Shows that a question comes from a gateway check, in those parts that its receiver should ignore.

use haclusterd_proto::{MacAddr, arp, ndp};

/// The sender of a question or probe, as its mark shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asker {
    /// A `gateway` check whose last round had no answer.
    UnansweredCheck,
    /// A check whose last round had an answer. So the gateway may only be slow.
    WaitingCheck,
    /// A check that is down, and has just got an answer.
    RecoveringCheck,
    /// There is no mark.
    Unknown,
}

impl Asker {
    pub(super) fn of(question: &[u8]) -> Asker {
        if Mark::SLOW.is_in(question) {
            Asker::WaitingCheck
        } else if Mark::UNANSWERED.is_in(question) {
            Asker::UnansweredCheck
        } else if Mark::RECOVERING.is_in(question) {
            Asker::RecoveringCheck
        } else {
            Asker::Unknown
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Mark {
    /// For ARP: the start of Ethernet's padding. Some switches drop it.
    padding: &'static [u8],
    /// For ARP. It has no meaning in a request (RFC 826).
    target_mac: MacAddr,
    /// For IPv6 (RFC 6437).
    flow_label: u32,
}

impl Mark {
    pub(crate) const NONE: Mark = Mark { padding: &[], target_mac: MacAddr::ZERO, flow_label: 0 };
    /// An [`Asker::UnansweredCheck`] sends this.
    pub(crate) const UNANSWERED: Mark =
        Mark { padding: b"haclusterd", target_mac: MacAddr(*b"\x02hacld"), flow_label: 0x4_ac1d };
    /// An [`Asker::WaitingCheck`] sends this.
    pub(crate) const SLOW: Mark =
        Mark { padding: b"hacl-slow", target_mac: MacAddr(*b"\x02hacls"), flow_label: 0x4_ac1e };
    /// An [`Asker::RecoveringCheck`] sends this, but only for IPv6.
    pub(crate) const RECOVERING: Mark =
        Mark { padding: b"hacl-back", target_mac: MacAddr(*b"\x02haclb"), flow_label: 0x4_ac1f };

    /// Leaves ARP's fields alone, so even a strict router answers.
    pub(crate) fn light(self) -> Mark {
        Mark { target_mac: MacAddr::ZERO, ..self }
    }

    pub(crate) fn arp_frame(self, request: arp::Repr) -> Vec<u8> {
        [&arp::Repr { target_mac: self.target_mac, ..request }.emit(), self.padding].concat()
    }

    pub(crate) fn ndp_frame(self, question: ndp::Repr) -> Vec<u8> {
        ndp::Repr { class_and_flow: self.flow_label, ..question }.emit()
    }

    /// Whether the question has any part of this mark.
    fn is_in(self, question: &[u8]) -> bool {
        let is_marked = |packet: arp::Packet<'_>| {
            question[arp::LEN..].starts_with(self.padding) || packet.target_mac() == self.target_mac
        };

        arp::Packet::check(question).is_ok_and(is_marked)
            || ndp::Repr::parse(question).is_ok_and(|it| it.class_and_flow == self.flow_label)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_of_a_mark_names_the_asker() {
        let mac = MacAddr([2, 0, 0, 0, 0, 1]);
        let request = arp::Repr::request(mac, [10, 0, 0, 11].into(), [10, 0, 0, 1].into());
        let solicitation =
            ndp::Repr::question(mac, "fe80::11".parse().unwrap(), "fe80::1".parse().unwrap(), None);

        for (mark, asker) in [
            (Mark::NONE, Asker::Unknown),
            (Mark::UNANSWERED, Asker::UnansweredCheck),
            (Mark::SLOW, Asker::WaitingCheck),
            (Mark::RECOVERING, Asker::RecoveringCheck),
        ] {
            assert_eq!(Asker::of(&mark.light().arp_frame(request)), asker, "by the padding");
            assert_eq!(Asker::of(&mark.arp_frame(request)[..arp::LEN]), asker, "by the target MAC");
            assert_eq!(Asker::of(&mark.ndp_frame(solicitation.clone())), asker, "by the flow label");
        }
    }
}
