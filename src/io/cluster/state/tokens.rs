//! Join tokens that were created or revoked while no daemon ran. They wait in `tokens.json` until the daemon has put them
//! into the cluster document. So only the daemon writes that document, and the voters decide about each token as usual.

use super::{StateError, TOKENS, format, side_files};
use crate::io::cluster::identity::store::StateDir;
use haclusterd_proto::token::TokenRecord;
use std::path::Path;

/// The tokens that wait.
#[must_use]
pub(crate) fn load(dir: &Path) -> Vec<TokenRecord> {
    format::load(&dir.join(TOKENS)).ok().flatten().unwrap_or_default()
}

/// Lets these tokens wait too. If a token waits twice, a use or a revocation in either one counts.
pub(crate) fn add(state: &StateDir, new: &[TokenRecord]) -> Result<(), StateError> {
    let mut waiting = load(state.dir());
    waiting.retain(|token| !new.contains(token));
    waiting.extend_from_slice(new);
    side_files::replace(state, TOKENS, &format::json(&waiting))
}

/// Removes tokens that the cluster document has now.
pub(crate) fn remove(dir: &Path, done: &[TokenRecord]) -> Result<(), StateError> {
    let state = StateDir::lock(dir)?;
    let mut waiting = load(dir);
    if waiting.is_empty() {
        return Ok(());
    }
    waiting.retain(|token| !done.contains(token));
    if waiting.is_empty() {
        state.remove(TOKENS);
        return Ok(());
    }
    side_files::replace(&state, TOKENS, &format::json(&waiting))
}
