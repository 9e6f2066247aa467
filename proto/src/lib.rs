//! The bytes that haclusterd's nodes send to each other, to their neighbors on the network, and to their operators.
//! No clock, no randomness, no socket.
#![warn(missing_docs, unreachable_pub)]
#![forbid(unsafe_code)]

pub mod arp;
pub mod checksum;
pub mod cloud;
pub mod cluster;
pub mod codec;
pub mod control;
pub mod document;
pub mod ethernet;
pub mod files;
pub mod findings;
pub mod founding;
pub mod history;
pub mod join;
pub mod key;
mod level;
pub mod member;
pub mod ndp;
pub mod packet;
pub mod ports;
pub mod problem;
pub mod ranking;
pub mod reach;
pub mod readiness;
pub mod service;
pub mod settings;
pub mod sites;
pub mod summary;
pub mod token;
pub mod units;
pub mod vrrp;

pub use level::Level;
pub use units::{AddrId, ClusterId, Incarnation, MacAddr, NodeId, Priority, Role, Term, VipId};
