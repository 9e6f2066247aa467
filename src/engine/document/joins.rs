//! The cluster document has no field that says when a witness has joined. Nodes read that from the description of the change, and
//! all nodes must seat the same witnesses (F4). So these words are a format, and must never change.

use haclusterd_proto::document::{Document, Member};

/// The description of a witness's join.
pub(super) fn witness_join(name: &str) -> String {
    format!("{name} joined as a witness")
}

/// Whether the witness's join is among the latest changes.
pub(super) fn has_joined_lately(witness: &Member, document: &Document) -> bool {
    let words = witness_join(&witness.name);
    document.changes.iter().any(|change| change.text == words)
}
