//! Begins and answers conversations, and checks the key at their other end.

use super::SharedFiles;
use super::worker::Remote;
use crate::io::cluster::quic::Conversation;
use crate::io::files::channel::{self, Channel};
use crate::io::locked;
use crate::io::sys::patience;
use futures::future::join_all;
use haclusterd_files::host::Unreached;
use haclusterd_files::message::{Message, Reply, Request};
use haclusterd_files::receiver::Session;
use haclusterd_proto::Role;
use haclusterd_proto::document::Member;
use haclusterd_proto::files::SharedScope;
use haclusterd_proto::key::PublicKey;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
/// A question that needs no disk must be answered within this time.
const QUESTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Such a question and its answer have at most this many bytes. Longer messages would delay the checks on this thread.
const MAX_QUESTION: usize = 64 << 10;

impl SharedFiles {
    /// Answers a conversation that another member has begun.
    pub(in crate::daemon) async fn serve(self: Arc<Self>, Conversation { key, send, receive }: Conversation) {
        let mut channel = Channel::new(send, receive);
        let name = match self.trusted_name(&key) {
            Ok(name) if self.member(&name).is_ok_and(|member| !self.is_old(&member)) => name,
            Ok(name) => {
                let why = format!(
                    "{} has a later release, and shares no files with {name} until that is upgraded",
                    self.node.name
                );
                return channel.send(channel::encode(Reply::Refused(why))).await;
            }
            Err(why) => return channel.send(channel::encode(Reply::Untrusting(why))).await,
        };

        let Ok(first) = channel.receive().await else { return };
        if first.len() <= MAX_QUESTION
            && let Some(reply) =
                Request::decode(&first).ok().and_then(|request| self.answer_at_once(&request))
        {
            return channel.send(channel::encode(reply)).await;
        }

        let files = self.clone();
        let result = self.spawn(move |host, worker| {
            let (mut remote, mut session) = (Remote::new(worker, channel), Session::new(&name));
            let mut next = remote.decode(&first);
            while let Ok(request) = next {
                // The trust may have ended while the earlier hosts of a push took their turns.
                let reply =
                    files.trusted_name(&key).map_or_else(Reply::Refused, |_| session.answer(host, request));
                remote.write(reply);
                next = remote.read();
            }
            if let Err(Unreached::Refused(why)) = next {
                remote.write(Reply::Refused(why));
            }
            session.end(host);
        });
        if let Err(why) = result {
            tracing::warn!("{why}");
        }
    }

    /// `None`: the request needs the disk.
    fn answer_at_once(&self, request: &Request) -> Option<Reply> {
        match request {
            Request::Heads(ids) => Some(Reply::Heads(locked(&self.memory).heads(ids))),
            Request::Scope => Some(Reply::Scope(self.files().ok()?.scope.describe())),
            _ => None,
        }
    }

    /// The name of the member with this key, if it may read and replace this host's files.
    fn trusted_name(&self, key: &PublicKey) -> Result<String, String> {
        let (files, members) = (self.files()?, &self.node.identity.members);
        let Some((name, Role::Member)) = members.node_with(key).and_then(|node| members.get(node)) else {
            return Err(format!("{} only shares files with members that are not witnesses", self.node.name));
        };

        if !files.trusts(&key.fingerprint()) {
            let own = &self.node.name;
            return Err(format!(
                "{own} does not trust the key of {name}; run on {own}: haclusterd files trust {name}"
            ));
        }
        Ok(name)
    }

    /// Begins a conversation with a trusted member.
    pub(super) async fn open(&self, member: &Member) -> Result<Channel, Unreached> {
        let (key, channel) = self.connect(member).await?;
        self.trusted_name(&key).map_err(Unreached::Refused)?;
        Ok(channel)
    }

    async fn connect(&self, member: &Member) -> Result<(PublicKey, Channel), Unreached> {
        if self.is_old(member) {
            return Err(Unreached::Refused(format!("{} has the last release: upgrade it", member.name)));
        }
        let opened = patience::timeout(OPEN_TIMEOUT, self.node.transport.converse(member.node())).await;
        let Conversation { key, send, receive } = opened.ok().flatten().ok_or(Unreached::Lost)?;
        Ok((key, Channel::new(send, receive)))
    }

    /// Asks a member something that needs no disk. `None`: it has not answered, or not with its own key.
    pub(super) async fn ask_briefly(&self, member: &Member, request: Request) -> Option<Reply> {
        let ask = async {
            let (_, mut channel) = self.connect(member).await.ok().filter(|(key, _)| *key == member.key)?;
            channel.send(channel::encode(request)).await;
            Reply::decode(&channel.receive().await.ok().filter(|frame| frame.len() <= MAX_QUESTION)?).ok()
        };
        timeout(QUESTION_TIMEOUT, ask).await.ok()?
    }

    /// What the first of these members shares that trusts this host already.
    pub(super) async fn scope_of_others(&self, names: &[String]) -> Option<SharedScope> {
        let mut hosts = self.other_hosts();
        hosts.retain(|member| names.contains(&member.name));
        let replies = join_all(hosts.iter().map(|member| self.ask_briefly(member, Request::Scope))).await;
        replies
            .into_iter()
            .find_map(|reply| if let Reply::Scope(scope) = reply? { Some(scope) } else { None })
    }
}
