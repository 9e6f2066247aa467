//! Lets new nodes join: connects the join server with the cluster document.

use super::{releases, tokens};
use crate::daemon::handles::Handles;
use crate::engine::membership;
use crate::io::cluster::join::{JoinServer, Offer};
use crate::io::locked;
use crate::io::sys::clock;
use futures::FutureExt;
use haclusterd_proto::Level;
use haclusterd_proto::document::{Document, Member};
use haclusterd_proto::join::JoinRefusal;
use haclusterd_proto::token::{NEVER, TokenId};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

/// `for_file`: what a new node gets for its configuration file.
pub(in crate::daemon) fn server(node: &Handles, for_file: Arc<Mutex<String>>) -> Arc<JoinServer> {
    let (document, directory) = (node.document.clone(), node.directory.clone());
    let (key_source, dir) = (document.clone(), node.state_dir.clone());
    let find = move |id| {
        let tokens = tokens::with_waiting(&key_source.newest().document, &dir).tokens;
        tokens.into_iter().find(|token| token.id == id)
    };
    let find_key = find.clone();
    let key = move |id| find_key(id).map(|token| token.key);
    let is_lasting = move |id| find(id).is_some_and(|token| token.expires == NEVER);
    let (left, dir) = (directory.clone(), node.state_dir.clone());
    let admit = move |member: Member, token: TokenId, level: Level| {
        let (document, left, levels, dir) = (document.clone(), left.left(), document.clone(), dir.clone());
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
        Offer { peers, settings: locked(&for_file).clone() }
    };
    Arc::new(JoinServer::new(Box::new(key), Box::new(admit), Box::new(offer)).requiring_secret(is_lasting))
}
