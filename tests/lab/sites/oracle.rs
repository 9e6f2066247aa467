//! What must hold on a site with a fault. It follows from the cables and the fault, never from a daemon's opinion.

use super::fault::{Fault, OWNER};
use super::seen::{Verdict, Window};
use super::site::{Firewall, Network, Site};
use crate::net::CLIENT;

/// The node with the second highest priority.
const NEXT_OWNER: usize = 2;

pub struct Oracle {
    pub site: Site,
    pub fault: Fault,
    /// The voters before the fault.
    pub voters: Vec<usize>,
    /// The owner's term before the fault.
    pub term: u64,
}

impl Oracle {
    /// The hosts whose daemons run.
    pub fn running(&self) -> Vec<usize> {
        self.site.hosts().filter(|host| !self.fault.stops_daemon(*host)).collect()
    }

    /// Returns the rules that the verdicts and the requests break.
    pub fn violations(&self, seen: &Window) -> Vec<String> {
        let mut violations = Vec::new();
        let silent = seen.hosts_with(|verdict| verdict.state.is_empty());
        if !silent.is_empty() {
            violations.push(format!("the daemons of {silent:?} do not answer"));
        }
        let ok = seen.hosts_with(|verdict| verdict.state == "OK");
        let down = seen.hosts_with(|verdict| {
            verdict.state == "DOWN" && !verdict.does_not_know && !verdict.is_about_other_vip
        });
        if seen.is_served() {
            if !down.is_empty() {
                violations.push(format!("DOWN on {down:?}, but the client is served"));
            }
        } else if !self.hides_outage() {
            if !ok.is_empty() {
                violations.push(format!("OK on {ok:?}, but the client is not served"));
            }
            if let Some(host) = self.possible_owner() {
                violations.push(format!("the client is not served, although lb{host} could serve it"));
            }
        }
        let expected_term = |host| (host == OWNER).then_some(self.term);
        let moved = seen.hosts_with(|verdict| verdict.own_term != expected_term(verdict.host));
        if !moved.is_empty() && !self.may_move() {
            violations.push(format!("the owner has no fault, but owner or term have changed on {moved:?}"));
        }
        violations
    }

    /// Returns true if a node has said `OK`, so that the client must be served after the loss of the owner.
    pub fn promises_failover(&self, seen: &Window) -> bool {
        seen.verdicts.iter().any(|verdict| verdict.state == "OK") && !self.hides_broken_successor()
    }

    /// The nodes that name a successor of this owner, each with that successor.
    pub fn claims(&self, verdicts: &[Verdict], owner: usize) -> Vec<(usize, usize)> {
        if self.hides_broken_successor() {
            return Vec::new();
        }
        let informed = verdicts.iter().filter(|verdict| verdict.owner == Some(owner));
        informed.filter_map(|verdict| Some((verdict.host, verdict.next_owner?))).collect()
    }

    /// Describes two nodes that must give the same verdict, but do not. They must if they reach each other and the same
    /// other nodes.
    pub fn disagreement(&self, verdicts: &[Verdict]) -> Option<String> {
        for one in verdicts {
            for other in verdicts {
                let differs = one.state != other.state || one.problems != other.problems;
                if differs && self.contacts(one.host) == self.contacts(other.host) {
                    let text = |it: &Verdict| format!("lb{} says {} {:?}", it.host, it.state, it.problems);
                    return Some(format!("nodes in contact disagree: {}, {}", text(one), text(other)));
                }
            }
        }
        None
    }

    /// The running nodes with which this one exchanges heartbeats in both directions, and the node itself.
    pub fn contacts(&self, host: usize) -> Vec<usize> {
        let has_path = |other| {
            let mut networks = self.site.networks_between(host, other).into_iter();
            networks.any(|it| self.site.has_heartbeats_on(it) && !self.fault.separates(it, host, other))
        };
        self.running().into_iter().filter(|other| *other == host || has_path(*other)).collect()
    }

    /// A healthy member that the client reaches, and that is in contact with a majority of the voters.
    fn possible_owner(&self) -> Option<usize> {
        // Exemption: without a witness, two nodes cannot tell which of them has the fault.
        if self.site.nodes() == 2 {
            return None;
        }
        self.running().into_iter().find(|host| {
            let votes = self.contacts(*host).iter().filter(|other| self.voters.contains(other)).count();
            self.site.is_member(*host)
                && !self.fault.stops_service(*host)
                && !self.fault.separates(Network::Vip, CLIENT, *host)
                && 2 * votes > self.voters.len()
        })
    }

    fn may_move(&self) -> bool {
        // Exemption: if one of two nodes loses contact, that looks like a failed owner to it.
        let is_split = self.site.nodes() == 2 && self.running().len() == 2 && self.contacts(OWNER).len() == 1;
        self.fault.involves(OWNER) || is_split
    }

    /// Exemption: an allowlist refuses the other nodes anyway, so a closed port looks like all others to them. Only an
    /// owner notices that it loses its own clients.
    fn hides_closed_port(&self) -> bool {
        matches!(self.site.firewall, Firewall::Allowlist | Firewall::LateAllowlist)
            && self.fault.closes_port()
    }

    /// Returns true if the client's requests go to a closed port that no node can observe.
    fn hides_outage(&self) -> bool {
        self.hides_closed_port() && self.site.balance
    }

    /// Returns true if they would go there after the loss of the owner.
    fn hides_broken_successor(&self) -> bool {
        let is_backup = self.fault.host != OWNER;
        self.hides_closed_port() && (self.fault.host == NEXT_OWNER || self.site.balance && is_backup)
    }
}
