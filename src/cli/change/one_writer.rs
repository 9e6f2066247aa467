//! Defaults and advice for VIPs whose service may allow only one writer, such as a database.

use crate::config::{Config, ParsedSettings, Placement, key};
use crate::io::cluster::state;
use haclusterd_proto::Role;
use haclusterd_proto::control::Snapshot;
use std::path::Path;

/// What `init` and `vip add` say if they write `finish = "0s"`.
pub(in crate::cli) const RESETS: &str = "note: no nginx check counts for the VIP, so a move resets its connections (finish = \"0s\"); \
    for a proxy, change that with `haclusterd settings edit`\n";

/// What `init --haproxy` and `vip add` say of a proxy's VIP, because proxies are often put before a database.
pub(in crate::cli) const FINISHES: &str = "note: after a move, the previous owner finishes its connections; if the VIP leads to a \
    database, set finish = \"0s\" with `haclusterd settings edit`\n";

/// The names of the checks of proxies, such as nginx.
pub(in crate::cli) struct ProxyChecks(Vec<String>);

impl ProxyChecks {
    /// Other members only report the names of their checks, so those of nginx are known by the default name.
    /// A witness runs no check of the cluster settings, so they are read too.
    pub fn find(config: Option<&Config>, snapshot: Option<&Snapshot>, state_dir: &Path) -> ProxyChecks {
        let own = config.iter().flat_map(|config| &config.checks).filter(|check| check.kind.is_of_proxy());
        let of_members =
            snapshot.iter().flat_map(|snapshot| &snapshot.members).flat_map(|member| &member.checks);
        let of_members = of_members.map(|check| &check.name).filter(|name| *name == "nginx");
        let mut names: Vec<String> = own.map(|check| &check.name).chain(of_members).cloned().collect();

        let settings = state::load_settings(state_dir);
        let shared = settings.iter().flat_map(|settings| ParsedSettings::of_text(&settings.text));
        for (name, keys) in shared.flat_map(|settings| settings.checks()) {
            if keys.get(key::check::IS_PROXY.name()).and_then(toml::Value::as_bool) == Some(true) {
                names.push(name);
            }
        }
        ProxyChecks(names)
    }

    pub fn count_for(&self, placement: &Placement) -> bool {
        self.0.iter().any(|name| placement.counts(name))
    }
}

/// A line for each setting with which a database could get two writers, and for a `reset_delay` without effect.
pub(in crate::cli) fn advice(config: &Config, snapshot: Option<&Snapshot>, state_dir: &Path) -> Vec<String> {
    let (proxies, mut lines) = (ProxyChecks::find(Some(config), snapshot, state_dir), Vec::new());
    for vip in &config.vips {
        let name = &vip.name;
        let is_proxy = config.is_proxy(vip) || proxies.count_for(&vip.placement);
        if !config.finish(vip).is_zero() && !is_proxy {
            lines.push(format!(
                "{name} finishes connections without a check of nginx, so two hosts serve it after a move; for a database, \
                 set finish = \"0s\" with `haclusterd settings edit`"
            ));
        }
        if let Some(delay) =
            vip.reset_delay.filter(|delay| !delay.is_zero() && config.node.role == Role::Member)
        {
            let ends_early =
                (delay <= config.cluster.timers.lease).then_some("it is not longer than the lease");
            let why = config.why_no_reset_delay(vip).or(ends_early);
            lines.extend(why.map(|why| format!("reset_delay has no effect on {name}, because {why}")));
        }
        if vip.preempt && vip.placement.role.is_some() {
            lines.push(format!(
                "{name} has a role but not preempt = false, so an old primary that boots can take it back; to prevent \
                 that: haclusterd vip set {name} --no-preempt"
            ));
        }
    }
    lines
}
