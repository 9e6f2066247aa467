//! What the configuration says about the TCP ports of a VIP (T1 to T3).

use super::{Check, Config, Kind, Vip};
use crate::engine::reach::{PortConfig, WEB_PORTS};
use haclusterd_proto::Role;
use std::collections::BTreeSet;
use std::time::Duration;

/// The ports may be closed on the owner for at least this long, as during a restart of the service.
const MIN_PATIENCE: Duration = Duration::from_secs(2);

impl Config {
    pub(crate) fn ports_of(&self, vip: &Vip) -> PortConfig {
        let mut candidates = BTreeSet::from(WEB_PORTS);
        let mut patience = MIN_PATIENCE;
        let (mut are_binding, mut has_nginx) = (false, false);

        for check in self.checks.iter().filter(|check| self.counts_for(vip, check)) {
            patience = patience.max(check.interval * check.counting.fall);
            match &check.kind {
                Kind::Nginx(nginx) => {
                    candidates.extend(nginx.request.as_ref().map(|page| page.url.address.port()));
                    patience = patience.max(nginx.restart.as_ref().map(|it| it.timeout).unwrap_or_default());
                    has_nginx = true;
                }
                Kind::Http(http) => {
                    candidates.insert(http.url.address.port());
                    are_binding |= vip.placement.counts_all_checks();
                }
                // A VIP that names its checks may be for another service than the one on the web ports.
                kind => are_binding |= kind.is_of_proxy() && vip.placement.counts_all_checks(),
            }
        }

        // A witness may have no checks. It tests the ports that the members list.
        has_nginx |= self.node.role == Role::Witness && !self.ignores_nginx(vip);
        are_binding |= has_nginx;
        match &vip.placement.ports {
            Some(ports) => PortConfig {
                candidates: ports.clone(),
                are_written: true,
                are_binding: !ports.is_empty(),
                patience,
                has_nginx,
            },
            None => PortConfig { candidates, are_written: false, are_binding, patience, has_nginx },
        }
    }

    /// Whether the check counts for the VIP, and is not a role.
    fn counts_for(&self, vip: &Vip, check: &Check) -> bool {
        vip.placement.counts(&check.name) && !self.is_role(&check.name)
    }

    /// All ports that any VIP or virtual router could have.
    pub(crate) fn candidate_ports(&self) -> BTreeSet<u16> {
        let of_vips = self.vips.iter().flat_map(|vip| self.ports_of(vip).candidates);
        of_vips.chain(WEB_PORTS).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    const NGINX: &str = "kind = 'nginx'";
    const HAPROXY: &str = "kind = 'process'\nprogram = 'haproxy'\nis_proxy = true";
    const HTTP: &str = "kind = 'http'\nurl = 'https://127.0.0.1:6443/readyz'";
    const SCRIPT: &str = "kind = 'script'\ncommand = ['/bin/true']";

    fn ports(vip: &str, check: &str) -> PortConfig {
        let text = format!(
            "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n\
             [[vip]]\naddresses = ['10.0.0.9/24']\n{vip}\n[[check]]\nname = 'c'\n{check}\n"
        );
        let config = Config::parse(&text, Path::new("t.toml")).unwrap();
        config.ports_of(&config.vips[0])
    }

    #[test]
    fn ports_bind_if_they_are_written_or_the_service_is_a_web_server() {
        for (vip, check, candidates, are_binding) in [
            ("", NGINX, &[80, 443][..], true),
            ("checks = ['c']", NGINX, &[80, 443], true),
            ("checks = []", NGINX, &[80, 443], false),
            ("", HAPROXY, &[80, 443], true),
            ("checks = ['c']", HAPROXY, &[80, 443], false),
            ("", HTTP, &[80, 443, 6443], true),
            ("checks = ['c']", HTTP, &[80, 443, 6443], false),
            ("role = 'c'", HTTP, &[80, 443], false),
            ("", SCRIPT, &[80, 443], false),
            ("ports = [5432]", SCRIPT, &[5432], true),
            ("ports = [6443]", HTTP, &[6443], true),
            ("ports = []", NGINX, &[], false),
        ] {
            let ports = ports(vip, check);
            assert_eq!(Vec::from_iter(ports.candidates), candidates, "{vip} {check}");
            assert_eq!(ports.are_binding, are_binding, "{vip} {check}");
        }
    }

    #[test]
    fn ports_get_as_much_time_as_the_slowest_check() {
        for (keys, seconds) in [
            ("interval = '500ms'\nfall = 1", 2),
            ("interval = '2s'\nfall = 5", 10),
            ("restart = ['/bin/true']\nrestart_timeout = '30s'", 30),
        ] {
            assert_eq!(ports("", &format!("{NGINX}\n{keys}")).patience.as_secs(), seconds, "{keys}");
        }
    }
}
