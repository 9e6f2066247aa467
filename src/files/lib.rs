//! The rules of `haclusterd files`. The disk, the service, the other hosts and the time are behind the traits of [`host`], so the same code
//! runs in the daemon and in the random stories of `tests/stories`.
//!
//! A path's *version* is what was last pushed. What a host's disk has beyond its version are that host's *edits*. Only a push says
//! which files are right, and never a reload, a boot or a clock. docs/development/protocol.md lists the guarantees.
//!
//! * [`tree`], [`version`], [`scope`]: the files of a path, its versions, and the names that belong to one host.
//! * `merge`, `plan`, `problems`: the decisions. Lists and versions go in, and a plan, a refusal or a problem comes out.
//! * [`store`]: the versions that a host keeps, and its journal. `install`: writes, tests and loads files, or takes them back.
//! * [`push`]: sends a host's edits. [`receiver`]: the other side of that. [`reader`]: lets hosts read each other's files.
//! * [`catch_up`]: fetches missed versions, and restores files. [`watch`]: compares the hosts every few seconds.
//!
//! All of it blocks. A command keeps whole trees in memory, which their limits allow. Between commands, only digests remain.

pub mod catch_up;
pub mod diff;
pub mod host;
mod install;
mod merge;
pub mod message;
mod plan;
mod present;
mod problems;
pub mod push;
pub mod reader;
pub mod receiver;
pub mod scope;
pub mod store;
pub mod tree;
pub mod version;
pub mod watch;
mod words;

/// An error is a text for the operator. Failures on which a decision depends have types of their own.
pub type Result<T, E = String> = std::result::Result<T, E>;
