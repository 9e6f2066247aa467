//! The rules of earlier releases, which this node follows while it shares a cluster with one.
//!
//! Nodes are upgraded one at a time, and they have no arbiter for the order of candidates or for the next voter set. Two nodes
//! with different rules could undo each other's decisions for ever. So the newer node adapts: it parses each member's
//! [`Release`], and uses an earlier rule for as long as a member lacks the present one. The rest of the engine asks for abilities
//! by their names, and knows no version.

mod joins;
mod voters;

pub(crate) use joins::{has_joined_lately, witness_join};
