//! Established connections of clients to the first VIP, and what the hosts' kernels do with them.

use crate::world::{MS, Micros, SECOND, World, address};
use haclusterd_engine::{Action, Input};
use haclusterd_proto::NodeId;
use haclusterd_proto::cluster::Connections;
use std::collections::BTreeSet;

/// Time from the first challenge of a client to the last one.
const CHALLENGE_TIME: Micros = 1500 * MS;
/// How often a busy client sends a packet.
const STEP: Micros = 5 * MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Works,
    /// The client has got a reset.
    Reset,
    Hangs,
}

pub struct Sessions {
    all: Vec<Session>,
    kernels: Vec<Kernel>,
}

struct Session {
    /// The host that has accepted it.
    host: usize,
    /// Its client keeps sending. Otherwise, it only waits.
    is_busy: bool,
    /// Its host has closed the socket.
    is_closed: bool,
    is_reset: bool,
}

#[derive(Clone, Default)]
struct Kernel {
    /// Until then, it resets no unknown connection.
    held_until: Micros,
    forwards_to: BTreeSet<NodeId>,
    /// Until then, it challenges the clients of other hosts, and those whose connections it has closed.
    challenges_until: Micros,
    /// The number of the list that the host reports, and when the next report is due.
    report: Option<(u64, Micros)>,
}

impl Sessions {
    pub fn new(hosts: usize) -> Sessions {
        Sessions { all: Vec::new(), kernels: vec![Kernel::default(); hosts] }
    }
}

impl World {
    /// Opens a busy connection and a waiting one to the host.
    pub fn open_sessions(&mut self, host: usize) {
        let session = |is_busy| Session { host, is_busy, is_closed: false, is_reset: false };
        let sessions = self.sessions.get_or_insert_with(|| Sessions::new(self.hosts.len()));
        sessions.all.extend([true, false].map(session));
    }

    /// The present fate of each connection, in the order of their opening.
    pub fn fates(&self) -> Vec<Fate> {
        let sessions = self.sessions.as_ref().unwrap();
        let fate = |session: &Session| match self.server_of(session, sessions) {
            _ if session.is_reset => Fate::Reset,
            Some(host) if host == session.host && !session.is_closed => Fate::Works,
            _ => Fate::Hangs,
        };
        sessions.all.iter().map(fate).collect()
    }

    /// Lets time pass, in which the clients use their connections. Returns each host that begins to serve the VIP.
    pub fn run_sessions(&mut self, span: Micros) -> Vec<usize> {
        let (end, mut owners) = (self.now + span, Vec::from_iter(self.receiver()));
        let known = owners.len();
        while self.now < end {
            self.run_until(end.min(self.now + STEP));
            self.send_reports();
            self.deliver_packets();
            owners.extend(self.receiver().filter(|host| owners.last() != Some(host)));
        }
        owners.split_off(known)
    }

    /// Whether the host's packets reach clients.
    fn is_on_network(&self, at: usize) -> bool {
        let host = &self.hosts[at];
        host.link && !host.is_cut_off && !host.is_off
    }

    /// The host that gets the clients' packets.
    fn receiver(&self) -> Option<usize> {
        self.holders(self.vips()[0]).into_iter().find(|at| self.is_on_network(*at))
    }

    fn finishes(&self, at: usize) -> bool {
        self.is_on_network(at) && self.hosts[at].finishing.values().any(|until| self.local(at) < *until)
    }

    /// The host whose TCP gets the connection's packets.
    fn server_of(&self, session: &Session, sessions: &Sessions) -> Option<usize> {
        let receiver = self.receiver()?;
        if sessions.kernels[receiver].forwards_to.contains(&self.id(session.host)) {
            return Some(session.host).filter(|host| self.finishes(*host));
        }
        Some(receiver)
    }

    fn deliver_packets(&mut self) {
        let mut sessions = self.sessions.take().unwrap();
        for at in 0..sessions.all.len() {
            let session = &sessions.all[at];
            let Some(server) = self.server_of(session, &sessions) else { continue };

            let kernel = &sessions.kernels[server];
            let is_unknown = server != session.host || session.is_closed;
            let sends = session.is_busy || self.now < kernel.challenges_until;
            // A host that only finishes connections resets no unknown ones.
            if is_unknown && sends && kernel.held_until <= self.now && self.receiver() == Some(server) {
                sessions.all[at].is_reset = true;
            }
        }
        self.sessions = Some(sessions);
    }

    fn send_reports(&mut self) {
        for at in 0..self.hosts.len() {
            let sessions = self.sessions.as_mut().unwrap();
            let Some((list, due)) = &mut sessions.kernels[at].report else { continue };
            if self.now < *due || !self.hosts[at].runs() {
                continue;
            }

            *due = self.now + SECOND;
            let open = sessions.all.iter().filter(|session| session.host == at && !session.is_closed);
            let report = Connections {
                list: *list,
                remaining: open.count() as u32,
                vip: self.vips()[0],
                handed_over: true,
                complete: true,
                next_hops: vec![address(at)],
                open: Vec::new(),
                closed: Vec::new(),
            };
            self.feed(at, Input::Connections(report));
        }
    }

    /// Notes what an action of the host does to the connections.
    pub(crate) fn follow_sessions(&mut self, at: usize, action: &Action) {
        let Some(mut sessions) = self.sessions.take() else { return };
        let (kernel, now) = (&mut sessions.kernels[at], self.now);
        match action {
            Action::AwaitConnections(_) => kernel.held_until = kernel.held_until.max(now + SECOND),
            Action::HoldResets { until, .. } => kernel.held_until = self.real(at, *until),
            Action::ResetClients(_) => kernel.challenges_until = now + CHALLENGE_TIME,
            Action::Forward { to, connections } if connections.remaining > 0 => {
                kernel.forwards_to.insert(*to);
            }
            // The clients of connections that were forwarded are challenged.
            Action::Forward { to, .. } | Action::StopForwarding { to, .. }
                if kernel.forwards_to.contains(to) =>
            {
                kernel.forwards_to.remove(to);
                kernel.challenges_until = now + CHALLENGE_TIME;
            }
            Action::ListConnections(_) => kernel.report = Some((now, now)),
            Action::EndFinish(_) | Action::Install { .. } => kernel.report = None,
            Action::ResetConnections { .. } => {
                for session in sessions.all.iter_mut().filter(|session| session.host == at) {
                    session.is_closed = true;
                    session.is_reset |= self.finishes(at);
                }
            }
            _ => {}
        }
        self.sessions = Some(sessions);
    }
}
