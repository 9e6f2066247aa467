//! Checks that a program on this host has a BGP connection. That fails if the BGP daemon is dead, if it hangs for longer than the hold time, or
//! if no router accepts it. The kernel knows this, so the check works with every BGP daemon.

use crate::engine::health::Outcome;
use crate::io::sys::sockets::{self, Progress, SocketId};
use haclusterd_proto::cluster::Connection;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Interval;

/// RFC 4271 2.
const PORT: u16 = 179;
const NO_SESSION: &str = "no BGP session";
/// Interval between two searches among all connections of this host, of which there can be very many.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Checker {
    vips: Arc<[IpAddr]>,
    /// The connection that was last found.
    session: Option<SocketId>,
}

impl Checker {
    pub(crate) fn new(vips: Arc<[IpAddr]>) -> Checker {
        Checker { vips, session: None }
    }
}

impl super::Checker for Checker {
    async fn next(&mut self, schedule: &mut Interval) -> Outcome {
        schedule.tick().await;
        if self.session.as_ref().is_some_and(SocketId::is_established) {
            return Outcome::Pass;
        }
        let vips = self.vips.clone();
        // A client of nginx could choose this port too.
        let is_bgp = move |Connection { client, server, .. }: &Connection| {
            (server.port() == PORT || client.port() == PORT && server.port() >= 1024)
                && !vips.contains(&server.ip())
        };
        let found = tokio::task::spawn_blocking(move || sockets::progress(is_bgp)).await;
        let reason = match found.unwrap_or_else(|error| Err(error.into())) {
            Ok(Some(Progress::Established(session))) => {
                self.session = Some(session);
                return Outcome::Pass;
            }
            Ok(Some(Progress::HalfClosed(router))) => {
                format!("{NO_SESSION}: {router} has closed it, and the BGP daemon does not react; restart it")
            }
            Ok(Some(Progress::Connecting(router))) => {
                format!("{NO_SESSION}: {router} does not answer on port {PORT}; check address and firewalls")
            }
            Ok(Some(Progress::Listening)) => {
                format!("{NO_SESSION}: the BGP daemon runs; compare addresses, AS and BFD with the router's")
            }
            Ok(None) => {
                format!("{NO_SESSION}: nothing listens on port {PORT}; configure and start FRR or BIRD")
            }
            Err(error) => format!("cannot list this host's connections: {error}"),
        };
        schedule.reset_after(SEARCH_INTERVAL.max(schedule.period()));
        Outcome::Fail(reason)
    }
}
