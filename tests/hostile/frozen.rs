//! Simulates an outsider that begins connections from its own address, answers for a moment, and then never again.

use haclusterd::io::cluster::identity::{Identity, tls};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// Maximum number of clients at a time. After that, each new one replaces the oldest one.
const MAX_CLIENTS: usize = 200;

/// Begins connections to `target` until `stop` is set. Returns their number.
pub fn handshakes(target: SocketAddr, stop: &AtomicBool) -> u64 {
    let mut frozen: Vec<(Runtime, quinn::Endpoint)> = Vec::new();
    let mut begun = 0;
    while !stop.load(Ordering::Relaxed) {
        if frozen.len() == MAX_CLIENTS {
            frozen.remove(0);
        }
        // A client in such a runtime does nothing unless `block_on` runs.
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let _inside = runtime.enter();
        let endpoint = quinn::Endpoint::client(([0, 0, 0, 0], 0).into()).unwrap();
        let config = tls::client_config_for_join(&Identity::generate().unwrap()).unwrap();
        let connecting = endpoint.connect_with(config, target, tls::SERVER_NAME).unwrap();
        // Long enough for none, one or several of its packets.
        let awake = Duration::from_micros(begun % 10 * 200);
        let _ = runtime.block_on(tokio::time::timeout(awake, connecting));
        drop(_inside);
        frozen.push((runtime, endpoint));
        begun += 1;
    }
    begun
}
