//! The real servers of one service: which of them get connections, by their checks and the service's quorum.

use crate::node::health::{CheckConfig, CheckSet, Outcome};
use haclusterd_proto::control::Health;

/// The real servers of a service. They are identified by their position, from 0.
#[derive(Debug)]
pub struct Pool {
    servers: Vec<(Share, CheckSet)>,
    quorum: Quorum,
    has_quorum: bool,
}

/// When a server gets connections, and how many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// Its part of the connections, relative to the other servers. 0: it gets no new ones.
    pub weight: u32,
    /// While it is not used, it keeps its connections. Otherwise it is removed from the kernel.
    pub inhibit_on_failure: bool,
    /// It is a sorry server: it replaces the others while they have no quorum.
    pub sorry: bool,
}

/// How many healthy servers a service needs, as a sum of their weights.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorum {
    /// At least 1.
    pub weight: u32,
    /// The quorum is gained at `weight + hysteresis`, and lost below `weight - hysteresis`.
    pub hysteresis: u32,
}

impl Pool {
    /// `had_quorum`: the state before a reload or restart. False for a new service.
    #[must_use]
    pub fn new(servers: &[(Share, Vec<CheckConfig>)], quorum: Quorum, had_quorum: bool) -> Pool {
        let servers = servers.iter().map(|(share, checks)| (*share, CheckSet::new(checks))).collect();
        let mut pool = Pool { servers, quorum, has_quorum: had_quorum };
        pool.update_quorum();
        pool
    }

    /// Takes in a result of a server's check. A number becomes the server's weight.
    pub fn report(&mut self, server: usize, check: &str, outcome: &Outcome) {
        let (share, checks) = &mut self.servers[server];
        if let Outcome::Number(weight) = outcome {
            share.weight = weight.unsigned_abs();
        }
        checks.report(check, "", outcome);
        self.update_quorum();
    }

    /// The server's checks.
    #[must_use]
    pub fn checks(&self, server: usize) -> &CheckSet {
        &self.servers[server].1
    }

    /// Whether all checks of the server pass.
    #[must_use]
    pub fn is_healthy(&self, server: usize) -> bool {
        !matches!(self.checks(server).health(), Health::Failed | Health::Unknown)
    }

    /// Whether enough servers are healthy.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        self.has_quorum
    }

    /// The weight that the kernel must have for each server. `None`: it must not have the server.
    pub fn weights(&self) -> impl Iterator<Item = Option<u32>> {
        // Without a sorry server, too few servers are better than none.
        let is_sorry = !self.has_quorum && self.healthy().any(|share| share.sorry);
        self.servers.iter().enumerate().map(move |(at, (share, _))| {
            let is_used = self.is_healthy(at) && share.sorry == is_sorry;
            if is_used { Some(share.weight) } else { share.inhibit_on_failure.then_some(0) }
        })
    }

    fn healthy(&self) -> impl Iterator<Item = Share> {
        (0..self.servers.len()).filter(|at| self.is_healthy(*at)).map(|at| self.servers[at].0)
    }

    fn update_quorum(&mut self) {
        let Quorum { weight, hysteresis } = self.quorum;
        let needed = match self.has_quorum {
            true => weight.saturating_sub(hysteresis).max(1),
            false => weight.saturating_add(hysteresis),
        };
        let sum: u64 = self.healthy().filter(|share| !share.sorry).map(|share| u64::from(share.weight)).sum();
        self.has_quorum = sum >= u64::from(needed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::health::Initial;

    const SERVER: Share = Share { weight: 1, inhibit_on_failure: false, sorry: false };

    fn pool(shares: &[Share], weight: u32, hysteresis: u32) -> Pool {
        let check = CheckConfig { initial: Initial::Up, ..CheckConfig::new("tcp", 1, 1, 0) };
        let servers: Vec<_> = shares.iter().map(|share| (*share, vec![check.clone()])).collect();
        Pool::new(&servers, Quorum { weight, hysteresis }, false)
    }

    fn weights_after(pool: &mut Pool, server: usize, passes: bool) -> Vec<Option<u32>> {
        pool.report(server, "tcp", &if passes { Outcome::Pass } else { Outcome::Fail("refused".into()) });
        pool.weights().collect()
    }

    #[test]
    fn failed_server_is_removed_unless_it_is_inhibited() {
        let mut pool = pool(&[SERVER, Share { inhibit_on_failure: true, ..SERVER }], 2, 0);
        assert_eq!(weights_after(&mut pool, 0, false), [None, Some(1)]);
        assert_eq!(weights_after(&mut pool, 1, false), [None, Some(0)]);
    }

    #[test]
    fn sorry_server_replaces_the_others_with_hysteresis() {
        let mut pool = pool(&[SERVER, SERVER, SERVER, Share { sorry: true, ..SERVER }], 2, 1);
        weights_after(&mut pool, 0, false);
        assert_eq!(weights_after(&mut pool, 1, false), [None, None, Some(1), None]);
        assert_eq!(weights_after(&mut pool, 2, false), [None, None, None, Some(1)]);
        weights_after(&mut pool, 0, true);
        assert_eq!(weights_after(&mut pool, 1, true), [None, None, None, Some(1)]);
        assert_eq!(weights_after(&mut pool, 2, true), [Some(1), Some(1), Some(1), None]);
    }

    #[test]
    fn number_becomes_the_weight_and_counts_for_the_quorum() {
        let mut pool = pool(&[SERVER], 5, 0);
        assert!(!pool.has_quorum());
        pool.report(0, "tcp", &Outcome::Number(7));
        assert_eq!((weights_after(&mut pool, 0, true), pool.has_quorum()), (vec![Some(7)], true));
    }
}
