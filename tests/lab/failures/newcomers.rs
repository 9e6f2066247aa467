//! Clients that connect during an event, and use their connections again after it.

use super::Expected;
use super::connections::Fate;
use crate::bench::clients::{Client, Connection, Protocol};
use crate::net::{Net, STRANGER};
use crate::timing::{self, PATIENCE};
use std::net::SocketAddr;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, Instant};

/// With one in a fifth of a lease, these outlast each failover and each pause.
const MAX_CLIENTS: usize = 30;
/// Time in which the second request gets an answer or a reset.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// A client's first request. Returns the connection, and the host that has answered.
type FirstRequest = JoinHandle<Option<(Connection, usize)>>;

pub struct Newcomers {
    server: SocketAddr,
    /// Dropping it ends the arrivals.
    running: Sender<()>,
    arrivals: JoinHandle<Vec<FirstRequest>>,
}

impl Newcomers {
    pub fn start(server: SocketAddr) -> Newcomers {
        let interval = Duration::from_millis(100) + timing::extra_lease() / 5;
        let (running, stop) = channel();
        let arrivals = Net.inside(STRANGER, move || {
            let mut all = Vec::new();
            while all.len() < MAX_CLIENTS && stop.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                all.push(spawn(move || client(server, 4 * PATIENCE).ask(None).ok()));
            }
            all
        });
        Newcomers { server, running, arrivals }
    }

    /// Asserts that no connection hangs. Only those to lb1 may end, and only if its older idle connection does.
    pub fn assert_fates(self, event: &str, expected: Expected) {
        drop(self.running);
        let lb1_keeps_them = expected.fates[0] == Fate::Lives;

        for (number, first) in self.arrivals.join().unwrap().into_iter().enumerate() {
            let what = format!("{event}: new connection {number}");
            // lb1 may have acknowledged the request just before it failed, too late to list it for a reset.
            if !lb1_keeps_them && !first.is_finished() {
                continue;
            }
            timing::until(&format!("{what} is answered or ends"), || first.is_finished());
            let Some((connection, host)) = first.join().unwrap() else { continue };

            let began = Instant::now();
            let answer = client(self.server, PATIENCE).ask(Some(connection)).map(|(_, host)| host);
            let wait = began.elapsed();
            assert!(
                wait < PATIENCE && timing::is_timely(wait, MAX_WAIT),
                "{what} to lb{host} hangs for {wait:?}"
            );
            if host != 1 || lb1_keeps_them {
                assert_eq!(answer.map_err(|error| error.kind()), Ok(host), "{what}");
            }
        }
    }
}

fn client(server: SocketAddr, limit: Duration) -> Client {
    Client { server, protocol: Protocol::Http, pause: Duration::ZERO, end: Instant::now() + limit }
}
