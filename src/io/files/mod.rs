//! The files that trusted hosts share: their versions, and how they are read, written and sent.
//!
//! * `tree`: the files of one path, in memory. `disk`: reads and writes them.
//! * `store`: the versions that this host keeps, and the journal with which a change is whole or absent.
//! * `channel`: a conversation between two hosts.
//! * `diff`: compares two trees for an operator. `certbot`: makes certbot push its renewals.
//!
//! All that touches the disk blocks. A whole tree is kept in memory, which its limits allow.

pub(crate) mod certbot;
pub mod channel;
pub(crate) mod diff;
pub(crate) mod disk;
pub(crate) mod store;
#[cfg(test)]
mod tests;
pub mod tree;

use std::fmt::Display;
use std::path::Path;

/// Makes the text of an error, such as "cannot read /etc/nginx/a: Permission denied".
fn cannot<E: Display>(verb: &str, path: &Path) -> impl Fn(E) -> String {
    move |error| format!("cannot {verb} {}: {error}", path.display())
}
