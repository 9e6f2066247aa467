//! What `doctor` suggests about the keys of VIPs.

use crate::config::Config;
use haclusterd_proto::Role;

/// A line for each `reset_delay` without effect.
pub(super) fn advice(config: &Config) -> Vec<String> {
    let mut lines = Vec::new();
    for vip in &config.vips {
        let name = &vip.name;
        if let Some(delay) =
            vip.reset_delay.filter(|delay| !delay.is_zero() && config.node.role == Role::Member)
        {
            let ends_early =
                (delay <= config.cluster.timers.lease).then_some("it is not longer than the lease");
            let why = config.why_no_reset_delay(vip).or(ends_early);
            lines.extend(why.map(|why| format!("reset_delay has no effect on {name}, because {why}")));
        }
    }
    lines
}
