//! Join tokens on a node whose daemon does not run.

use crate::cli::{ANSWER_TIMEOUT, Paths};
use crate::daemon::cluster::tokens::{TokenChange, summaries, with_waiting};
use crate::io::api::control::{self, ControlError};
use crate::io::cluster::identity::Identity;
use crate::io::cluster::identity::store::StateDir;
use crate::io::cluster::state;
use haclusterd_proto::NodeId;
use haclusterd_proto::control::{Request, TokenRequest, TokenSummary};
use haclusterd_proto::document::Document;
use haclusterd_proto::token::TokenId;
use std::path::Path;

/// A node without a daemon that can change the cluster alone.
pub(super) struct Stopped<'a> {
    state_dir: &'a Path,
    me: NodeId,
    document: Document,
}

impl Stopped<'_> {
    /// `None`: the daemon runs, or other voters would have to agree, or this user cannot read the state.
    pub(crate) fn find(paths: &Paths) -> Option<Stopped<'_>> {
        let answer = control::ask(&paths.socket, &Request::Tokens(TokenRequest::List), ANSWER_TIMEOUT);
        if !matches!(answer, Err(ControlError::NotRunning(_) | ControlError::Stale(_))) {
            return None;
        }
        let state_dir = &paths.state_dir;
        state::refuse_left(state_dir).ok()?;
        let me = Identity::load(state_dir).ok()?.node;
        let document = state::load_cluster(state_dir).ok()?.newest.document;
        let voters = &document.voters;
        let needs_no_other = voters.contains(me) && (voters.voters.len() == 1 || voters.is_guarded_pair());
        (needs_no_other && document.may_manage(me)).then_some(Stopped { state_dir, me, document })
    }

    pub(crate) fn list(&self) -> Vec<TokenSummary> {
        summaries(&with_waiting(&self.document, self.state_dir))
    }

    /// Lets the change wait for the daemon. Returns the answer that the daemon would give.
    pub(crate) fn change(&self, request: TokenRequest) -> Result<String, String> {
        let Some(TokenChange { id, edit, done, .. }) = TokenChange::of(request) else {
            return Ok(String::new());
        };
        let state = StateDir::lock(self.state_dir).map_err(|error| error.to_string())?;
        if let Some(mut next) = edit(&with_waiting(&self.document, self.state_dir))? {
            self.check_only_here(id)?;
            next.tokens.retain(|token| token.id == id);
            state::tokens::add(&state, &next.tokens).map_err(|error| error.to_string())?;
        }
        Ok(done)
    }

    /// Fails if another voter may know the token. That voter would still let nodes join with it.
    fn check_only_here(&self, id: TokenId) -> Result<(), String> {
        let document = &self.document;
        let other = document.voters.voters.iter().find(|node| **node != self.me);
        let Some(&other) = other.filter(|_| document.tokens.iter().any(|token| token.id == id)) else {
            return Ok(());
        };
        let name = document.name_of(other);
        let there = if document.may_manage(other) {
            format!("run the command on {name}, or ")
        } else {
            String::new()
        };
        Err(format!(
            "token {id} is not revoked, because the daemon does not run here and {name} would still accept the token: \
             {there}start this daemon and try again"
        ))
    }
}
