//! Which VIPs belong to proxies, whose connections two hosts may serve at the same time.

use super::{Config, Vip};
use haclusterd_proto::service::Target;
use std::time::Duration;

/// The default of `finish` for a proxy. It is enough for most downloads. Endless connections, such as WebSockets, move after that.
pub(super) const USUAL_FINISH: Duration = Duration::from_secs(600);
/// The default of `reset_delay`. It outlasts a pause of 2 s, and keepalived takes about as long to fail over.
const DEFAULT_RESET_DELAY: Duration = Duration::from_secs(3);
/// An operator who chooses a shorter lease wants clients to learn of a failure soon. So the default is zero then.
const MIN_LEASE_FOR_DEFAULT: Duration = Duration::from_millis(500);

impl Config {
    /// Whether one of this node's checks of a proxy counts for the VIP, or the nodes balance it.
    #[must_use]
    pub(crate) fn is_proxy(&self, vip: &Vip) -> bool {
        !vip.balance.is_empty() || self.has_check_of_proxy(vip)
    }

    pub(crate) fn has_check_of_proxy(&self, vip: &Vip) -> bool {
        let mut of_proxies = self.checks.iter().filter(|check| check.kind.is_of_proxy());
        of_proxies.any(|check| vip.placement.counts(&check.name))
    }

    /// For how long a previous owner finishes the VIP's connections.
    #[must_use]
    pub(crate) fn finish(&self, vip: &Vip) -> Duration {
        match vip.finish {
            _ if self.never_finishes => Duration::ZERO,
            Some(time) => time,
            None if self.is_proxy(vip) || self.has_service(vip) => USUAL_FINISH,
            None => Duration::ZERO,
        }
    }

    /// Whether a `[[service]]` gets connections to the VIP. One with a firewall mark may get those of any address.
    pub(crate) fn has_service(&self, vip: &Vip) -> bool {
        self.services.iter().flat_map(|service| &service.targets).any(|target| match target {
            Target::Socket(_, socket) => vip.ips().any(|ip| ip == socket.ip()),
            Target::Mark { .. } => true,
        })
    }

    /// For how long the connections of a silent owner are not reset. Zero unless that host could finish them on its return.
    #[must_use]
    pub(crate) fn reset_delay(&self, vip: &Vip) -> Duration {
        if self.why_no_reset_delay(vip).is_some() {
            return Duration::ZERO;
        }

        let has_short_lease = self.cluster.timers.lease < MIN_LEASE_FOR_DEFAULT;
        vip.reset_delay.unwrap_or(if has_short_lease { Duration::ZERO } else { DEFAULT_RESET_DELAY })
    }

    /// Why the VIP has no `reset_delay`, whatever its key says. `None`: it can have one.
    #[must_use]
    pub(crate) fn why_no_reset_delay(&self, vip: &Vip) -> Option<&'static str> {
        let interface = vip.interface.as_deref();
        if vip.placement.role.is_some() {
            Some("it has a role")
        } else if vip.announce.is_routed() {
            Some("a cloud or BGP moves it")
        } else if self.never_finishes || vip.finish == Some(Duration::ZERO) {
            Some("it has finish = \"0s\"")
        } else if interface == Some("lo") || vip.all().any(|address| vip.link_of(address) != interface) {
            Some("it is on lo, or on several interfaces")
        } else if !self.is_proxy(vip) {
            Some("it has no check of nginx, and no process check with is_proxy")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn config(cluster: &str, vip: &str, check: &str) -> Config {
        let node = "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'";
        let text = format!(
            "{node}\n[cluster]\n{cluster}\n[[vip]]\naddresses = ['10.0.0.9/24']\n{vip}\n[[check]]\n{check}\n"
        );
        Config::parse(&text, Path::new("t.toml")).unwrap()
    }

    #[test]
    fn process_is_only_a_proxy_by_its_key() {
        for (keys, is_proxy, binds) in [
            ("", false, false),
            ("is_proxy = true", true, true),
            ("is_proxy = true\nnonlocal_bind = false", true, false),
        ] {
            let config = config("", "", &format!("kind = 'process'\nprogram = 'haproxy'\n{keys}"));
            assert_eq!(!config.reset_delay(&config.vips[0]).is_zero(), is_proxy, "{keys}");
            assert_eq!(config.checks[0].kind.needs_nonlocal_bind(), binds, "{keys}");
        }
    }

    #[test]
    fn only_proxies_that_can_finish_delay_their_resets() {
        let (nginx, database) = ("kind = 'nginx'", "kind = 'tcp'\naddress = '127.0.0.1:5432'");
        for (cluster, vip, check, seconds) in [
            ("", "", nginx, 3),
            ("profile = 'wan'", "", nginx, 3),
            ("profile = 'fast'", "", nginx, 0),
            ("profile = 'fast'", "reset_delay = '2s'", nginx, 2),
            ("", "reset_delay = '0s'", nginx, 0),
            ("", "balance = [80]", database, 3),
            ("", "", database, 0),
            ("", "reset_delay = '2s'", database, 0),
            ("", "checks = []", nginx, 0),
            ("", "finish = '0s'", nginx, 0),
            ("", "role = 'nginx'\nfinish = '1m'", nginx, 0),
            ("", "interface = 'lo'", nginx, 0),
            ("", "announce = 'bgp'", nginx, 0),
        ] {
            let config = config(cluster, vip, check);
            assert_eq!(config.reset_delay(&config.vips[0]).as_secs(), seconds, "{cluster} {vip} {check}");
        }
    }

    #[test]
    fn only_proxies_finish_by_default() {
        let (nginx, database) = ("kind = 'nginx'", "kind = 'tcp'\naddress = '127.0.0.1:5432'");
        let service = |ip| {
            format!(
                "[[service]]\naddresses = ['{ip}:80']\nmethod = 'dr'\n[[service.server]]\naddress = '10.0.0.20'"
            )
        };
        for (vip, check, seconds) in [
            ("", nginx, 600),
            ("", "kind = 'process'\nprogram = 'haproxy'\nis_proxy = true", 600),
            ("", "kind = 'process'\nprogram = 'haproxy'", 0),
            ("", database, 0),
            ("checks = []", nginx, 0),
            ("role = 'nginx'", nginx, 0),
            ("balance = [80]", database, 600),
            (&service("10.0.0.9"), database, 600),
            (&service("10.0.0.8"), database, 0),
            ("finish = '1m'", database, 60),
        ] {
            let config = config("", vip, check);
            assert_eq!(config.finish(&config.vips[0]).as_secs(), seconds, "{vip} {check}");
        }
    }
}
