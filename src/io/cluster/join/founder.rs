//! Asks and answers other hosts that have no cluster either. [`Founding`] decides.

use super::client::{JoinError, Session, ask};
use super::peers::MAX_PEERS;
use super::{BRIEF_TIMEOUT, NO_CLUSTER, exporter};
use crate::engine::founding::{Founding, Step};
use crate::io::cluster::identity::Identity;
use crate::io::cluster::quic::{self, Transport};
use crate::io::cluster::state;
use crate::io::locked;
use haclusterd_proto::founding::Message;
use haclusterd_proto::join::MAX_REQUEST;
use haclusterd_proto::token::TokenKey;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use tokio::time::timeout;

/// A host that would create a cluster.
pub(crate) struct Founder {
    listen: SocketAddr,
    key: TokenKey,
    state_dir: PathBuf,
    founding: Mutex<Founding>,
}

impl Founder {
    /// Answers other hosts at `listen` until the runtime ends. `least`: the minimum number of hosts.
    ///
    /// # Errors
    /// If the port is in use, or an earlier promise cannot be read.
    pub(crate) fn start(
        listen: SocketAddr,
        least: usize,
        key: TokenKey,
        state_dir: &Path,
    ) -> Result<Arc<Founder>, String> {
        let promised = state::load_promise(state_dir).map_err(|error| error.to_string())?;
        let founding = Mutex::new(Founding::new(listen, least, promised));
        let founder = Arc::new(Founder { listen, key, state_dir: state_dir.into(), founding });

        // The transport limits what outsiders can send.
        let settings =
            Identity::generate().and_then(|identity| quic::Settings::of(&Arc::new(identity), listen));
        let server = founder.clone();
        let events = move |event| {
            if let quic::Event::Join(connection) = event {
                tokio::spawn(server.clone().serve(connection));
            }
        };
        Transport::start(settings.map_err(|error| error.to_string())?, Arc::new(events))
            .map_err(|error| error.to_string())?;
        Ok(founder)
    }

    /// The host that may have created the cluster with this one's promise.
    #[must_use]
    pub(crate) fn promised(&self) -> Option<SocketAddr> {
        locked(&self.founding).promised()
    }

    /// Succeeds if this host must create the cluster now. `others`: the hosts that it expects.
    ///
    /// # Errors
    /// What it waits for.
    pub(crate) async fn try_to_win(&self, others: &[SocketAddr]) -> Result<(), String> {
        // A name can have an address of each family for each host.
        let others = others.iter().copied().filter(|host| host.is_ipv4() == self.listen.is_ipv4());
        let hosts: BTreeSet<SocketAddr> = others.clone().chain([self.listen]).collect();
        if hosts.len() > MAX_PEERS {
            return Err(format!("at most {MAX_PEERS} hosts can create a cluster; start the others later"));
        }

        let step = locked(&self.founding).step(hosts.clone());
        match step {
            Step::Wait(why) => Err(why),
            Step::AskForRelease(creator) => {
                self.ask(creator, &Message::Release).await.map_err(|why| {
                    format!("{creator} may have created the cluster; if that host is gone for good, run `haclusterd reset` and start again: {why}")
                })?;
                self.change(Founding::released)?;
                Err("the expected hosts have changed".into())
            }
            Step::Propose => {
                let others: Vec<SocketAddr> = others.collect();
                self.collect_promises(&others, Message::Propose(hosts))
                    .await
                    .inspect_err(|_| locked(&self.founding).give_up())
            }
        }
    }

    async fn collect_promises(&self, others: &[SocketAddr], proposal: Message) -> Result<(), String> {
        // The first question binds no host. While one is missing, the loss of this host must not block the others.
        for question in [Message::Release, proposal] {
            let answers =
                futures::future::join_all(others.iter().map(|host| self.ask(*host, &question))).await;
            answers.into_iter().collect::<Result<(), String>>()?;
        }
        Ok(())
    }

    async fn ask(&self, peer: SocketAddr, question: &Message) -> Result<(), String> {
        ask_host(peer, self.listen.ip(), &self.key, question).await
    }

    async fn serve(self: Arc<Founder>, connection: quinn::Connection) {
        let exchange = async {
            let (mut send, mut receive) = connection.accept_bi().await.ok()?;
            let bytes = receive.read_to_end(MAX_REQUEST).await.ok()?;
            let exporter = exporter(&connection);
            let question = Message::open(&bytes, &self.key, &exporter)?;

            let answer = self.change(|founding| founding.answer(&question)).unwrap_or_else(Message::No);
            send.write_all(&answer.seal(&self.key, &exporter)).await.ok()?;
            send.finish().ok()?;
            Some(connection.closed().await)
        };
        let _ = timeout(BRIEF_TIMEOUT, exchange).await;
        connection.close(NO_CLUSTER, b"this host has no cluster yet");
    }

    /// Makes a change, if its promise can be stored.
    fn change<T>(&self, change: impl FnOnce(&mut Founding) -> T) -> Result<T, String> {
        let mut founding = locked(&self.founding);
        let mut next = founding.clone();
        let result = change(&mut next);

        if next.promised() != founding.promised() {
            state::store_promise(&self.state_dir, next.promised()).map_err(|error| error.to_string())?;
        }
        *founding = next;
        Ok(result)
    }
}

/// Succeeds if the host answers that it has no cluster, and is not creating one. That binds neither side.
///
/// # Errors
/// What it has answered instead, or why it has not.
pub(crate) async fn has_no_cluster(peer: SocketAddr, own: IpAddr, key: &TokenKey) -> Result<(), String> {
    ask_host(peer, own, key, &Message::Release).await
}

async fn ask_host(peer: SocketAddr, own: IpAddr, key: &TokenKey, question: &Message) -> Result<(), String> {
    let session = Session::open_briefly(peer, own).await.map_err(|error| error.to_string())?;
    let exporter = exporter(&session.connection);
    let answer = timeout(BRIEF_TIMEOUT, ask(&session.connection, &question.seal(key, &exporter))).await;
    session.close().await;

    match answer.unwrap_or(Err(JoinError::Unreachable { peer })) {
        Ok(bytes) => match Message::open(&bytes, key, &exporter) {
            Some(Message::Yes) => Ok(()),
            Some(Message::No(why)) => Err(format!("{peer} does not agree: {}", why.escape_debug())),
            _ => Err(format!("{peer} has a cluster")),
        },
        Err(JoinError::NoCluster { .. }) => {
            Err(format!("{peer} has another token; give all hosts the same one"))
        }
        Err(error) => Err(error.to_string()),
    }
}

impl std::fmt::Debug for Founder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Founder").field("listen", &self.listen).finish_non_exhaustive()
    }
}
