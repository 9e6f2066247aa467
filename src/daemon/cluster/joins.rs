//! Lets new nodes join: connects the join server with the cluster document.

use super::cluster_document::ClusterDocument;
use super::file_offer::FileOffer;
use super::{releases, tokens};
use crate::daemon::core::queues::{QueueSender, ToCore};
use crate::daemon::handles::Handles;
use crate::engine::membership;
use crate::io::cluster::join::{JoinServer, Offer};
use crate::io::locked;
use crate::io::sys::clock;
use futures::FutureExt;
use haclusterd_proto::Level;
use haclusterd_proto::NodeId;
use haclusterd_proto::control::{MemberState, VoterRequest};
use haclusterd_proto::document::{Document, Member};
use haclusterd_proto::join::JoinRefusal;
use haclusterd_proto::token::TokenId;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A member must be silent for this long before a new host gets its name. A restart takes less time.
const NAMESAKE_SILENCE: Duration = Duration::from_secs(5);
/// The new host repeats its request after this time.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// `for_file`: what a new node gets for its configuration file.
pub(in crate::daemon) fn server(node: &Handles, for_file: Arc<Mutex<FileOffer>>) -> Arc<JoinServer> {
    let (document, directory) = (node.document.clone(), node.directory.clone());
    let (key_source, dir) = (document.clone(), node.state_dir.clone());
    let key = move |id| {
        let tokens = tokens::with_waiting(&key_source.newest().document, &dir).tokens;
        tokens.into_iter().find(|token| token.id == id).map(|token| token.key)
    };
    let (left, dir) = (directory.clone(), node.state_dir.clone());
    let core = node.core.clone();
    let admit = move |member: Member, token: TokenId, level: Level| {
        let (document, left, levels, dir) = (document.clone(), left.left(), document.clone(), dir.clone());
        let core = core.clone();
        let text = membership::describe_join(&member);
        let admit = move |document: &Document| {
            let need = levels.required_level(document);
            if level < need.level {
                let why =
                    format!("{} but the new node has level {level}: upgrade it", releases::describe(&need));
                return Err(JoinRefusal::NotAllowed(why));
            }
            let document = tokens::with_waiting(document, &dir);
            membership::admit(&document, &member, token, &left, clock::wall().unsigned_abs())
        };
        async move {
            document.check_permission().map_err(JoinRefusal::NotAllowed)?;
            let newest = document.newest();
            if membership::forgets(&newest.document)
                && let Err(JoinRefusal::NameTaken { by }) = admit(&newest.document)
            {
                remove_namesake(by, &core, &document).await?;
            }

            let refusal = Arc::new(Mutex::new(None));
            let seen = refusal.clone();
            let edit = move |document: &Document| {
                admit(document).map_err(|why| locked(&seen).insert(why).to_string())
            };
            match document.change(text, Box::new(edit)).await {
                Ok(()) => Ok((*document.newest()).clone()),
                Err(why) => {
                    let refusal = locked(&refusal).take();
                    Err(refusal.unwrap_or(JoinRefusal::Undecided(why)))
                }
            }
        }
        .boxed()
    };
    let offer = move |reached: Option<IpAddr>| {
        let (me, my_second) = directory.own_addresses();
        // A node that joins through the second address may not reach the first ones.
        let uses_second = my_second.is_some_and(|second| Some(second.ip()) == reached);
        let mut peers = if uses_second { directory.second_addresses() } else { Vec::new() };
        peers.push(me);
        peers.extend(directory.addresses());
        Offer { peers, settings: locked(&for_file).text() }
    };
    Arc::new(JoinServer::new(Box::new(key), Box::new(admit), Box::new(offer)))
}

/// With `forget_after`, removes the failed member whose name a new host has.
async fn remove_namesake(
    old: NodeId,
    core: &QueueSender<ToCore>,
    document: &ClusterDocument,
) -> Result<(), JoinRefusal> {
    let began = Instant::now();
    let mut obstacle = "the failed member with this name is not removed yet".to_owned();

    while began.elapsed() < REPLACEMENT_TIMEOUT {
        if document.newest().document.member(old).is_none() {
            return Ok(());
        }

        let Some((snapshot, _)) = core.ask(ToCore::Snapshot).await else { break };
        if let Some(member) = snapshot.members.iter().find(|member| member.id == old) {
            if member.state == MemberState::Alive || core.ask(ToCore::OtherMayServe).await != Some(false) {
                return Err(JoinRefusal::NameTaken { by: old });
            }

            let silence = member.last_advert_ms.map_or(began.elapsed(), Duration::from_millis);
            if silence >= NAMESAKE_SILENCE && snapshot.cluster.voters_change.is_none() {
                let request = VoterRequest::Expel { name: old.to_string(), force: false, is_off: true };
                if let Err(why) = core.ask_for_result(|answer| ToCore::Voters(request, answer)).await {
                    obstacle = why;
                    break;
                }
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(JoinRefusal::Undecided(obstacle))
}
