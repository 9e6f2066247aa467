//! Points out the ports of a checked proxy that count for no VIP.

use crate::config::{Config, Kind, Vip};
use crate::io::checks;
use haclusterd_proto::ports;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The note for `init` and `doctor`. `None`: there is no such port, or the operator has chosen the ports of all its VIPs.
pub(super) fn note(config: &Config) -> Option<String> {
    for check in config.checks.iter().filter(|check| check.kind.is_of_proxy()) {
        let program = match &check.kind {
            Kind::Process(process) => process.programs.name(),
            _ => "nginx",
        };
        let is_open_to_choice =
            |vip: &&Vip| vip.placement.ports.is_none() && vip.placement.counts(&check.name);
        let Some(vip) = config.vips.iter().find(is_open_to_choice) else { continue };

        let all = checks::ports_of_program(program, &vip.ips().collect::<Vec<IpAddr>>());
        let others: BTreeSet<u16> = &all - &config.candidate_ports();
        if !others.is_empty() {
            let list = Vec::from_iter(all.iter().map(u16::to_string)).join(",");
            return Some(format!(
                "{program} listens on {}, which no node tests; if clients depend on all its ports, run: \
                 haclusterd vip set {} --ports {list}",
                ports::in_words(others),
                vip.name
            ));
        }
    }
    None
}
