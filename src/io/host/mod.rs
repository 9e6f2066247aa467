//! The VIPs on this host: their interfaces, addresses, routes and announcements.

pub(crate) mod address_copies;
pub(crate) mod announcer;
pub(crate) mod batch;
mod borrowed;
pub(crate) mod clients;
pub(crate) mod former_routers;
pub(crate) mod installer;
pub(crate) mod interfaces;
mod network;
mod prefixes;
pub(crate) mod prober;
pub(crate) mod reach;
mod renewals;
pub(crate) mod repeats;
mod routing;
mod source_rules;
pub(crate) mod strays;
mod subnets;
pub(crate) mod tracked_links;
pub(crate) mod verify;

pub use routing::routing_entries_of;
