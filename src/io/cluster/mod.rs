//! Communication with the other nodes, and the files in which this node stores its identity and its cluster.

pub mod gossip;
pub mod identity;
pub mod join;
pub mod list_cache;
pub mod quic;
pub(crate) mod saved_state;
pub mod state;
pub(crate) mod unreadable;
