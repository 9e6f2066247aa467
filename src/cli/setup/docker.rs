//! What `init` and `doctor` say about a proxy whose port Docker publishes.

use crate::config::Config;
use crate::engine::time::Timers;
use crate::io::checks;
use haclusterd_proto::Role;
use std::time::Duration;

/// They outlast a pause of 2 s, also in a pair.
const LONG_TIMERS: Timers = Timers { advert: Duration::from_millis(500), lease: Duration::from_secs(3) };

/// `None`: no web port of a VIP is published on this host.
pub(super) fn note(config: &Config) -> Option<String> {
    if config.vips.is_empty() || config.node.role == Role::Witness {
        return None;
    }

    let port = checks::published_port(&config.vips)?;
    let Timers { advert, lease } = config.cluster.timers;
    let fact = format!("Docker publishes port {port}, so its connections break in each move");
    let remedy = "to keep them, use host networking (network_mode: host)";
    if advert >= LONG_TIMERS.advert && lease >= LONG_TIMERS.lease {
        return Some(format!("{fact}; {remedy}"));
    }

    Some(format!(
        "{fact}, and in a short pause of this host; {remedy}; or set advert_interval = \"500ms\" and lease = \"3s\" in \
         [cluster], which only helps in pauses of up to 2 s, and makes a power loss cost all VIPs about 3 s"
    ))
}
