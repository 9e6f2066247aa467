//! Asks the peers of `haclusterd join` until one admits this host, or all let it create the cluster.

use super::{Args, Failure};
use crate::cli::output::{print, prompt};
use crate::cli::setup::existing::Existing;
use crate::cli::setup::init::{self, Draft, NewCluster};
use crate::cli::{FAILED, Paths};
use crate::config::settings::edit::Shared;
use crate::config::{self, Config, NewNode, Node};
use crate::io::cluster::join::founder::Founder;
use crate::io::cluster::join::peers::{self, Peers};
use crate::io::cluster::join::{JoinError, Joined, NodeRequest, join, token_file};
use crate::io::sys::local;
use haclusterd_proto::join::JoinRefusal;
use haclusterd_proto::settings::Settings;
use haclusterd_proto::token::Token;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Exit code if no member can be reached.
const UNREACHABLE: u8 = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The cluster, and what to write into the node's file. `None`: it has one.
type Found = (Joined, Option<NewNode>);

pub(super) struct Search<'a> {
    args: &'a Args,
    paths: &'a Paths,
    token: Option<Token>,
    /// With `--create-with`, once this host knows its address.
    creator: Option<Creator>,
    /// Why the present attempt has not succeeded so far.
    obstacles: Vec<Failure>,
}

struct Creator {
    founder: Arc<Founder>,
    draft: Draft,
    new_node: Option<NewNode>,
}

/// This host, as it would join through one peer.
struct Way {
    new_node: Option<NewNode>,
    request: NodeRequest,
    source: IpAddr,
}

pub(super) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)
}

fn failed(error: impl ToString) -> Failure {
    (FAILED, error.to_string())
}

impl Search<'_> {
    /// Returns once the state directory has the node.
    pub(crate) fn run(args: &Args, paths: &Paths) -> Result<Found, Failure> {
        let mut search = Search { args, paths, token: None, creator: None, obstacles: Vec::new() };
        let runtime = runtime()?;
        prompt::waiting(&format!("for {}", args.peers[0]), || runtime.block_on(search.repeat()))
    }

    async fn repeat(&mut self) -> Result<Found, Failure> {
        let began = Instant::now();
        let mut printed = Vec::new();
        loop {
            if let Some(found) = self.attempt().await? {
                return Ok(found);
            }

            let mut obstacles = std::mem::take(&mut self.obstacles);
            obstacles.sort();
            obstacles.dedup();
            if !self.args.waits() || self.args.timeout.is_some_and(|limit| began.elapsed() >= limit) {
                let lines: Vec<&str> = obstacles.iter().map(|(_, line)| line.as_str()).collect();
                return Err((obstacles.last().map_or(UNREACHABLE, |(code, _)| *code), lines.join("\n")));
            }

            for (_, line) in obstacles.iter().filter(|it| !printed.contains(*it)) {
                print::error(&format!("{line}; trying again until this works"));
            }
            printed = obstacles;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// `None`: there are obstacles that can end by themselves.
    async fn attempt(&mut self) -> Result<Option<Found>, Failure> {
        let Some(token) = self.read_token()? else { return Ok(None) };
        let seeds = self.args.peers.clone();
        let peers = tokio::task::spawn_blocking(move || Peers::look_up(&seeds)).await.map_err(failed)?;
        self.obstacles.extend(peers.errors.into_iter().map(|error| (UNREACHABLE, error)));

        let mut ways = BTreeMap::new();
        for peer in &peers.addresses {
            if self.lacks_route(*peer) && (self.args.waits() || peers.addresses.len() > 1) {
                self.obstacles.push((UNREACHABLE, format!("this host has no route to {peer}")));
            } else {
                ways.insert(*peer, self.way_through(*peer)?);
            }
        }
        let knows_all = self.obstacles.is_empty();
        if knows_all && let Some((_, way)) = ways.iter().min_by_key(|(peer, _)| peer.ip().is_loopback()) {
            self.start_creator(way, &token)?;
        }

        // One list serves all hosts, so it names this one too.
        if self.args.create_with.is_some() {
            ways.retain(|peer, way| !is_own(*peer, way.request.listen));
        }
        let others: Vec<SocketAddr> = ways.keys().copied().collect();
        if let Some(promised) = self.creator.as_ref().and_then(|it| it.founder.promised()) {
            ways.extend(self.way_through(promised).ok().map(|way| (promised, way)));
        }

        match self.join_any(&ways, &token).await? {
            None if knows_all => self.create(others).await,
            found => Ok(found),
        }
    }

    /// `None`: another program has not written the file yet.
    fn read_token(&mut self) -> Result<Option<Token>, Failure> {
        if self.token.is_none() {
            let file = self.args.token_file.as_deref();
            let is_missing = |file: &&str| {
                *file != "-" && !std::fs::metadata(file).is_ok_and(|it| it.len() > 0 || !it.is_file())
            };
            match file.filter(is_missing).filter(|_| self.args.waits()) {
                Some(file) => self.obstacles.push(failed(format!(
                    "no join token in {file}: create one on a member with `haclusterd token create`"
                ))),
                None => self.token = Some(token_file::read(file).map_err(failed)?),
            }
        }
        Ok(self.token.clone())
    }

    /// A chosen address may be in a VRF, which has its own routes.
    fn lacks_route(&self, peer: SocketAddr) -> bool {
        self.args.node.listen.is_none() && !self.args.node.use_config && local::source_to(peer.ip()).is_none()
    }

    fn way_through(&self, peer: SocketAddr) -> Result<Way, Failure> {
        let path = &self.paths.config;
        let new_node = self.args.node.new_node(vec![peer]).map_err(failed)?;
        let config = match &new_node {
            // The cluster's VIPs and timers are not known yet.
            Some(new_node) => Config::parse(&new_node.to_toml(Some("")), path),
            // A hook may name a VIP of the cluster settings.
            None => Config::load(path, None).or_else(|error| {
                let own = config::read(path).map(|file| Shared::extract(&file))?;
                Config::load(path, Some(&Settings { version: 1, text: own })).map_err(|_| error)
            }),
        };

        let Node { name, role, listen, second_listen, .. } = config.map_err(failed)?.node;
        let request = NodeRequest { name, role, listen, state_dir: self.paths.state_dir.clone() };
        let second = second_listen.filter(|second| local::is_source_to(second.ip(), peer.ip()));
        Ok(Way { new_node, request, source: second.unwrap_or(listen).ip() })
    }

    async fn join_any(
        &mut self,
        ways: &BTreeMap<SocketAddr, Way>,
        token: &Token,
    ) -> Result<Option<Found>, Failure> {
        let peers = match ways.len() {
            1 => ways.keys().copied().map(Ok).collect(),
            _ => peers::answering(ways.iter().map(|(peer, way)| (*peer, way.source))).await,
        };

        let mut errors = Vec::new();
        for peer in peers {
            let attempt = async {
                let peer = peer?;
                let Way { new_node, request, source } = &ways[&peer];
                Ok((join(peer, (*source, 0).into(), token, request.clone()).await?, new_node.clone()))
            };
            match attempt.await {
                Ok(found) => return Ok(Some(found)),
                Err(error) if self.is_final(&error) => return Err((error.exit_code(), error.to_string())),
                Err(error) => errors.push(error),
            }
        }

        // A single such answer can come from an outdated address.
        if let Some(error) = errors.first().filter(|_| errors.iter().all(is_refusal)) {
            return Err((error.exit_code(), error.to_string()));
        }
        errors.retain(|error| self.creator.is_none() || !matches!(error, JoinError::NoCluster { .. }));
        self.obstacles.extend(errors.iter().map(|error| (error.exit_code(), error.to_string())));
        Ok(None)
    }

    /// Whether neither another member nor a later attempt would succeed.
    fn is_final(&self, error: &JoinError) -> bool {
        use JoinRefusal::{BadProof, Expired, NameTaken, Revoked, Used, WrongName, WrongRole};
        match error {
            JoinError::Identity(_) | JoinError::NotStored(_) => true,
            // A host can boot before the one that it replaces has stopped.
            JoinError::Refused(NameTaken { .. }) => self.args.create_with.is_none(),
            JoinError::Refused(why) => matches!(
                why,
                BadProof | Expired { .. } | Used { .. } | Revoked | WrongName { .. } | WrongRole { .. }
            ),
            _ => false,
        }
    }

    /// Checks the options for a new cluster, and begins to answer other hosts.
    fn start_creator(&mut self, way: &Way, token: &Token) -> Result<(), Failure> {
        let (Some(size), None) = (self.args.create_with, &self.creator) else { return Ok(()) };
        let (announce, note) = init::choose_cloud(self.args.cloud, &self.args.node);
        print::text(&note);

        let cluster = NewCluster {
            ports: None,
            announce,
            forget_after: self.args.forget_after,
            token: Some(token.clone()),
            size: Some(size),
            balance: Vec::new(),
        };
        let draft = Draft::new(way.new_node.clone(), &cluster, self.paths).map_err(failed)?;
        let least = if self.args.never_create { usize::MAX } else { size };
        let founder =
            Founder::start(way.request.listen, least, token.key(), &self.paths.state_dir).map_err(failed)?;
        self.creator = Some(Creator { founder, draft, new_node: way.new_node.clone() });
        Ok(())
    }

    async fn create(&mut self, peers: Vec<SocketAddr>) -> Result<Option<Found>, Failure> {
        let Some(Creator { founder, draft, new_node }) = &self.creator else { return Ok(None) };
        if let Err(why) = founder.try_to_win(&peers).await {
            let only_joins =
                "no other host has a cluster, and --never-create keeps this one from creating it";
            self.obstacles.push((UNREACHABLE, if self.args.never_create { only_joins.into() } else { why }));
            return Ok(None);
        }

        let cluster = draft.store(&self.paths.state_dir).map_err(failed)?;
        print::text(&format!("created cluster {cluster}, because no other host has one\n"));
        let node = Existing::find(self.paths).map_err(failed)?;
        Ok(node.map(|Existing { identity, document }| {
            (Joined { identity, document, peers, settings: String::new() }, new_node.clone())
        }))
    }
}

/// Debian gives a host's own name the address 127.0.1.1.
fn is_own(peer: SocketAddr, listen: SocketAddr) -> bool {
    peer == listen
        || peer.port() == listen.port()
            && (peer.ip() == IpAddr::from([127, 0, 1, 1])
                || local::has_address(peer.ip()) && !listen.ip().is_loopback())
}

fn is_refusal(error: &JoinError) -> bool {
    use JoinRefusal::{BadRequest, Full, NotAllowed, UnknownToken};
    matches!(
        error,
        JoinError::WrongCluster { .. }
            | JoinError::Refused(UnknownToken | BadRequest(_) | NotAllowed(_) | Full)
    )
}
