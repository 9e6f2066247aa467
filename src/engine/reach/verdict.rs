//! Decides from the evidence whether an owner serves clients.

use crate::interface::reach::Traffic::{self, ClientIgnored, ClientLost, ClientServed, NodeIgnored};
use crate::view::View;
use haclusterd_proto::NodeId;
use haclusterd_proto::reach::Reach;
use haclusterd_proto::reach::Serving::{self, Doubtful, No, Watching, Yes};

/// What the other nodes report about the owner.
#[derive(Clone, Copy, Default)]
pub(super) struct Signs {
    /// Most observers miss the VIP.
    pub is_missed: bool,
    /// The owner's own address does not answer.
    pub is_silent: bool,
}

impl Signs {
    /// Whether one of these signs is missing from `other`.
    pub(crate) fn has_more_than(self, other: Signs) -> bool {
        (self.is_missed && !other.is_missed) || (self.is_silent && !other.is_silent)
    }
}

/// What an owner knows while it watches its clients.
#[derive(Clone, Copy)]
pub(super) struct Evidence {
    pub signs: Signs,
    /// Number of observers that miss the VIP.
    pub missed_by: usize,
    /// What has happened to new connections. `None`: nothing is confirmed.
    pub seen: Option<Traffic>,
    /// The watch has just begun, so a client may still come.
    pub is_early: bool,
    /// The owner's link or its service's queue was recently so full that it delayed answers.
    pub is_link_full: bool,
    /// The verdict so far.
    pub previous: Option<Serving>,
}

impl Evidence {
    /// Whether the owner serves clients. `None`: there is no sign of a problem. Each row has a test below.
    ///
    /// `is_any_better`: whether tests or observers reach another node better. It is only called if it matters, because
    /// it takes long with many members.
    pub(crate) fn verdict(self, is_any_better: impl Fn() -> bool) -> Option<Serving> {
        let Signs { is_missed, is_silent } = self.signs;
        let must_wait = self.is_early && self.seen != Some(ClientServed);
        // A single observer may have a problem of its own, unless its connections arrive here.
        let is_confirmed = self.missed_by > 1 || self.seen == Some(NodeIgnored);
        let verdict = match self.seen {
            _ if must_wait && matches!(self.previous, Some(Doubtful | No)) => self.previous,
            _ if must_wait && is_missed => Some(Watching),
            _ if must_wait => None,
            // If the link only fails to send, this host still answers clients, but its answers do not arrive.
            _ if is_missed && is_silent && is_any_better() => Some(No),
            Some(ClientServed) => Some(Yes),
            Some(ClientLost) => Some(No),
            Some(ClientIgnored) if is_missed || is_any_better() => Some(No),
            Some(ClientIgnored) => Some(Doubtful),
            _ if is_missed && is_confirmed && is_any_better() => Some(No),
            _ if is_missed || is_silent => Some(Doubtful),
            _ => None,
        };
        // A move would not help, because the same clients would fill the next owner's link.
        if verdict == Some(No) && self.is_link_full { Some(Doubtful) } else { verdict }
    }
}

/// Where the verdict comes from while another node owns the VIP.
pub(super) enum Judge<'a> {
    /// The owner sends its verdicts in this message.
    Owner(&'a Reach),
    /// The observers' reports alone decide.
    Observers,
    /// There is no verdict.
    Nobody,
}

impl<'a> Judge<'a> {
    /// The owner's verdicts can be missing, for example across a broken path. The observers do not decide for a routed VIP, because they
    /// may only lack a route.
    pub(crate) fn of(node: NodeId, is_routed: bool, view: &'a View) -> Judge<'a> {
        match view.of(node).reach() {
            Some(reach) => Judge::Owner(reach),
            None if is_routed => Judge::Nobody,
            None => Judge::Observers,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The owner only watches because its own address refuses port tests.
    const CLOSED: Evidence = Evidence {
        signs: Signs { is_missed: false, is_silent: false },
        missed_by: 0,
        seen: None,
        is_early: false,
        is_link_full: false,
        previous: None,
    };
    const SILENT: Evidence = Evidence { signs: Signs { is_silent: true, ..CLOSED.signs }, ..CLOSED };
    const MISSED: Evidence =
        Evidence { signs: Signs { is_missed: true, ..CLOSED.signs }, missed_by: 1, ..CLOSED };

    /// The verdicts without and with a better node.
    fn verdicts(evidence: Evidence) -> [Option<Serving>; 2] {
        [evidence.verdict(|| false), evidence.verdict(|| true)]
    }

    #[test]
    fn new_watch_keeps_a_bad_verdict() {
        for previous in [Some(Doubtful), Some(No)] {
            assert_eq!(verdicts(Evidence { is_early: true, previous, ..MISSED }), [previous; 2]);
        }
    }

    #[test]
    fn new_watch_of_a_missed_vip_waits_for_clients() {
        assert_eq!(verdicts(Evidence { is_early: true, previous: Some(Yes), ..MISSED }), [Some(Watching); 2]);
    }

    #[test]
    fn new_watch_has_no_verdict_while_observers_reach_the_vip() {
        assert_eq!(verdicts(Evidence { is_early: true, ..SILENT }), [None; 2]);
    }

    #[test]
    fn answers_of_a_silent_and_missed_owner_are_lost_if_another_node_is_better() {
        let signs = Signs { is_silent: true, ..MISSED.signs };
        assert_eq!(verdicts(Evidence { signs, seen: Some(ClientServed), ..MISSED }), [Some(Yes), Some(No)]);
    }

    #[test]
    fn served_client_outweighs_one_sign_at_once() {
        let seen = Some(ClientServed);
        assert_eq!(verdicts(Evidence { seen, is_early: true, missed_by: 3, ..MISSED }), [Some(Yes); 2]);
        assert_eq!(verdicts(Evidence { seen, previous: Some(No), ..SILENT }), [Some(Yes); 2]);
    }

    #[test]
    fn lost_client_is_an_outage() {
        assert_eq!(verdicts(Evidence { seen: Some(ClientLost), ..CLOSED }), [Some(No); 2]);
    }

    #[test]
    fn ignored_client_is_an_outage_if_the_vip_is_missed() {
        assert_eq!(verdicts(Evidence { seen: Some(ClientIgnored), ..MISSED }), [Some(No); 2]);
    }

    #[test]
    fn ignored_client_is_doubtful_unless_another_node_is_better() {
        assert_eq!(verdicts(Evidence { seen: Some(ClientIgnored), ..CLOSED }), [Some(Doubtful), Some(No)]);
    }

    #[test]
    fn confirmed_miss_is_an_outage_if_another_node_is_better() {
        assert_eq!(verdicts(Evidence { missed_by: 2, ..MISSED }), [Some(Doubtful), Some(No)]);
        assert_eq!(verdicts(Evidence { seen: Some(NodeIgnored), ..MISSED }), [Some(Doubtful), Some(No)]);
    }

    #[test]
    fn one_sign_without_clients_is_doubtful() {
        assert_eq!(verdicts(MISSED), [Some(Doubtful); 2]);
        assert_eq!(verdicts(SILENT), [Some(Doubtful); 2]);
    }

    #[test]
    fn closed_ports_alone_give_no_verdict() {
        assert_eq!(verdicts(CLOSED), [None; 2]);
        assert_eq!(verdicts(Evidence { seen: Some(NodeIgnored), ..CLOSED }), [None; 2]);
    }

    #[test]
    fn full_link_makes_an_outage_doubtful() {
        let full = Evidence { is_link_full: true, ..MISSED };
        assert_eq!(verdicts(Evidence { seen: Some(ClientLost), ..full }), [Some(Doubtful); 2]);
        assert_eq!(verdicts(Evidence { seen: Some(ClientServed), ..full }), [Some(Yes); 2]);
    }
}
