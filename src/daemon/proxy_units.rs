//! Tells which of systemd's services are proxies that this node checks.

use crate::config::{Check, Kind};

const LIKE_NGINX: [&str; 3] = ["nginx", "openresty", "angie"];
const HAPROXY: &str = "haproxy";

/// Whether the service is a proxy, and one of the checks may watch it. `service`: its name without `.service`.
pub(super) fn is_checked(service: &str, checks: &[Check]) -> bool {
    let is_like_nginx = LIKE_NGINX.contains(&service);
    let is_known = is_like_nginx || service == HAPROXY;
    // OpenResty's processes are named nginx.
    let is_named_in = |text: &str| text.contains(service) || (is_like_nginx && text.contains("nginx"));

    checks.iter().any(|check| match &check.kind {
        Kind::Nginx(_) => is_like_nginx,
        Kind::Process(process) if is_known => is_named_in(process.programs.name()),
        Kind::Process(process) => process.is_proxy && process.programs.name() == service,
        // These do not say which program they test.
        Kind::Http(_) | Kind::Tcp(_) | Kind::Udp(_) | Kind::Script(_) => is_known,
        Kind::File(_) | Kind::Interface(_) | Kind::Gateway(_) | Kind::Bgp => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use std::collections::BTreeSet;
    use std::path::Path;

    #[test]
    fn units_name_the_same_proxies() {
        let handover = include_str!("../../deploy/haclusterd-handover.service");
        let prepare = include_str!("../../deploy/haclusterd-nginx.service");
        let services = |unit: &'static str, start: &str| -> BTreeSet<&str> {
            let line = unit.lines().find_map(|line| line.trim().strip_prefix(start)).unwrap();
            line.split(' ').filter_map(|word| word.strip_suffix(".service")).collect()
        };

        let mut known = BTreeSet::from(LIKE_NGINX);
        known.insert(HAPROXY);
        assert_eq!(services(prepare, "Before="), known);
        assert_eq!(services(handover, "After=haclusterd.service"), known);

        // haclusterd.service has the order for nginx itself.
        known.remove("nginx");
        assert_eq!(services(handover, "systemctl is-active"), known);
    }

    #[test]
    fn only_proxies_that_a_check_may_watch_count() {
        for (check, expected) in [
            ("kind = 'nginx'", "openresty"),
            ("kind = 'process'\nprogram = 'nginx'", "openresty"),
            ("kind = 'process'\nprogram = 'haproxy'", "haproxy"),
            ("kind = 'process'\nprogram = 'envoy'", ""),
            ("kind = 'process'\nprogram = 'envoy'\nis_proxy = true", "envoy"),
            ("kind = 'script'\ncommand = ['/bin/true']", "openresty haproxy"),
            ("kind = 'tcp'\naddress = '127.0.0.1:80'", "openresty haproxy"),
        ] {
            let text = format!(
                "[node]\nname = 'n'\nlisten = '10.0.0.1'\ninterface = 'eth0'\n\
                 [[vip]]\naddresses = ['10.0.0.9/24']\n[[check]]\n{check}\n"
            );
            let config = Config::parse(&text, Path::new("t.toml")).unwrap();
            let mut services = vec!["openresty", "haproxy", "envoy", "cron"];
            services.retain(|service| is_checked(service, &config.checks));
            assert_eq!(services.join(" "), expected, "{check}");
        }
        assert!(!is_checked("haproxy", &[]));
    }
}
