//! Which of several hosts without a cluster creates it (rules N1 to N3).
//!
//! If the creator is destroyed just as it creates the cluster, the other hosts wait until an operator replaces or resets them.

use haclusterd_proto::founding::Message;
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// One host's part in that decision.
#[derive(Clone, Debug)]
pub struct Founding {
    me: SocketAddr,
    least: usize,
    /// The expected hosts, with this one.
    hosts: BTreeSet<SocketAddr>,
    promised: Option<SocketAddr>,
    /// This host collects promises, or has got all of them.
    is_proposing: bool,
}

/// What a host does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing, for this reason.
    Wait(String),
    /// Send [`Message::Release`] to this host. If it agrees, call [`Founding::released`].
    AskForRelease(SocketAddr),
    /// Send [`Message::Propose`] to all other hosts. If all agree, create the cluster. Otherwise, call [`Founding::give_up`].
    Propose,
}

impl Founding {
    /// `least`: the minimum number of hosts. `promised`: what [`Founding::promised`] has last returned on this host.
    #[must_use]
    pub fn new(me: SocketAddr, least: usize, promised: Option<SocketAddr>) -> Founding {
        Founding { me, least, hosts: BTreeSet::new(), promised, is_proposing: false }
    }

    /// The only host that may create this one's cluster. It must be stored before an answer is sent.
    #[must_use]
    pub fn promised(&self) -> Option<SocketAddr> {
        self.promised
    }

    /// Begins a step with the hosts that are expected now, including this one. The last step must have ended.
    pub fn step(&mut self, hosts: BTreeSet<SocketAddr>) -> Step {
        self.hosts = hosts;
        let creator = self.hosts.first().copied().unwrap_or(self.me);

        if let Some(promised) = self.promised.filter(|promised| *promised != creator) {
            return Step::AskForRelease(promised);
        }
        if self.hosts.len() < self.least {
            return Step::Wait(format!("only {} of {} hosts are known", self.hosts.len(), self.least));
        }
        if creator != self.me {
            return Step::Wait(format!("{creator} has the lowest address, and has created no cluster yet"));
        }

        self.is_proposing = true;
        Step::Propose
    }

    /// Ends [`Step::AskForRelease`].
    pub fn released(&mut self) {
        self.promised = None;
    }

    /// Ends [`Step::Propose`]. Its promises no longer count.
    pub fn give_up(&mut self) {
        self.is_proposing = false;
    }

    /// Answers another host's question.
    pub fn answer(&mut self, question: &Message) -> Message {
        if self.is_proposing {
            return Message::No("it tries to create the cluster itself".into());
        }
        let Message::Propose(hosts) = question else { return Message::Yes };

        if let Some(host) = hosts.symmetric_difference(&self.hosts).next() {
            return Message::No(format!("only one of the two hosts expects {host}"));
        }
        if let Some(promised) = self.promised.filter(|promised| Some(promised) != hosts.first()) {
            return Message::No(format!("it waits for the cluster of {promised}"));
        }

        self.promised = hosts.first().copied();
        Message::Yes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Four hosts, of which each expects three or four that change all the time. So any two lists overlap.
    /// Messages are lost, and hosts crash between any two of them. Returns the number of clusters.
    fn clusters(rng: &mut fastrand::Rng) -> usize {
        let address = |at: usize| SocketAddr::from(([10, 0, 0, 1], u16::try_from(at).unwrap()));
        let mut hosts = [0, 1, 2, 3].map(|at| Founding::new(address(at), 3, None));
        let mut unasked: [Vec<SocketAddr>; 4] = Default::default();
        let mut has_created = [false; 4];

        for _ in 0..400 {
            let at = rng.usize(..4);
            if has_created[at] {
                continue;
            }

            if rng.u8(..10) == 0 {
                hosts[at] = Founding::new(address(at), 3, hosts[at].promised());
                unasked[at].clear();
            } else if let Some(peer) = unasked[at].pop() {
                let question = Message::Propose(hosts[at].hosts.clone());
                if hosts[usize::from(peer.port())].answer(&question) == Message::Yes && rng.u8(..10) > 0 {
                    has_created[at] = unasked[at].is_empty();
                } else {
                    hosts[at].give_up();
                    unasked[at].clear();
                }
            } else {
                let missing = rng.usize(..4);
                let expected: BTreeSet<_> =
                    (0..4).filter(|it| *it == at || *it != missing).map(address).collect();
                match hosts[at].step(expected.clone()) {
                    Step::Wait(_) => {}
                    Step::Propose => unasked[at].extend(expected.iter().skip(1)),
                    Step::AskForRelease(peer) => {
                        if hosts[usize::from(peer.port())].answer(&Message::Release) == Message::Yes {
                            hosts[at].released();
                        }
                    }
                }
            }
        }
        has_created.iter().filter(|it| **it).count()
    }

    #[test]
    fn overlapping_lists_and_crashes_make_one_cluster() {
        let rng = &mut fastrand::Rng::with_seed(1);
        assert_eq!((0..2000).map(|_| clusters(rng)).max(), Some(1));
    }
}
