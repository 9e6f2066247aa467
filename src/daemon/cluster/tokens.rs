//! Creates, lists and revokes join tokens, and puts those into the cluster document that have waited for the daemon.

use super::cluster_document::Edit;
use crate::daemon::handles::Handles;
use crate::engine::membership;
use crate::io::cluster::identity::random;
use crate::io::cluster::state::migration::Migration;
use crate::io::cluster::state::tokens;
use crate::io::sys::clock;
use haclusterd_proto::control::{Response, TokenRequest, TokenSummary};
use haclusterd_proto::document::Document;
use haclusterd_proto::token::{Token, TokenId, TokenRecord};
use std::path::Path;

/// The document as it will be with the tokens that wait in the state directory.
pub(crate) fn with_waiting(document: &Document, state_dir: &Path) -> Document {
    let mut waiting = tokens::load(state_dir);
    waiting
        .extend(Migration::find(state_dir).ok().flatten().into_iter().flat_map(|migration| migration.tokens));
    let merged = membership::merge_tokens(document, &waiting, clock::wall().unsigned_abs());
    merged.unwrap_or_else(|| document.clone())
}

/// What operators see of the document's tokens.
pub(crate) fn summaries(document: &Document) -> Vec<TokenSummary> {
    let now = clock::wall().unsigned_abs();
    document.tokens.iter().map(|token| token.summary(now)).collect()
}

/// What a request changes.
pub(crate) struct TokenChange {
    pub id: TokenId,
    /// Describes the change in the events.
    text: String,
    pub edit: Edit,
    /// The answer for the operator.
    pub done: String,
}

impl TokenChange {
    /// `None`: the request changes nothing.
    pub(crate) fn of(request: TokenRequest) -> Option<TokenChange> {
        let now = clock::wall().unsigned_abs();
        match request {
            TokenRequest::List => None,
            TokenRequest::Revoke { id } => Some(TokenChange {
                id,
                text: format!("join token {id} revoked"),
                edit: Box::new(move |document| membership::revoke_token(document, id, now)),
                done: format!("token {id} is revoked"),
            }),
            TokenRequest::Create { ttl_s, uses, node, role } => {
                let token = Token { id: TokenId(random()), secret: random() };
                let record = TokenRecord::new(&token, now, ttl_s, uses, node, role);
                Some(TokenChange {
                    id: token.id,
                    text: format!("join token {} created", token.id),
                    edit: Box::new(move |document| membership::add_token(document, &record, now)),
                    done: token.to_string(),
                })
            }
        }
    }
}

/// Answers an operator's request about join tokens.
pub(in crate::daemon) async fn answer(node: &Handles, request: TokenRequest) -> Response {
    let dir = node.state_dir.clone();
    let Some(TokenChange { text, edit, done, .. }) = TokenChange::of(request) else {
        return Response::Tokens(summaries(&with_waiting(&node.document.newest().document, &dir)));
    };
    let edit = Box::new(move |document: &Document| edit(&with_waiting(document, &dir)));
    node.document.change(text, edit).await.map_or_else(Response::Error, |()| Response::Done(done))
}

/// Has the cluster decide about the tokens that wait. If that fails, they wait for the next call.
pub(in crate::daemon) async fn add_waiting(node: &Handles) {
    let waiting = tokens::load(&node.state_dir);
    // A draft is not decided for their sake, because more of its voters may be about to arrive.
    if waiting.is_empty() || node.document.newest().document.is_draft() {
        return;
    }
    let (new, now) = (waiting.clone(), clock::wall().unsigned_abs());
    let edit = Box::new(move |document: &Document| Ok(membership::merge_tokens(document, &new, now)));
    let text = "join tokens from before the daemon's start added".to_owned();
    if node.document.change(text, edit).await.is_ok() {
        let dir = node.state_dir.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || tokens::remove(&dir, &waiting)).await {
            tracing::warn!("cannot store that the join tokens were added: {error}");
        }
    }
}
