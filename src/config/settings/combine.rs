//! Makes the configuration of a node from its file and the cluster settings. Reports all mistakes at once.

use super::parsed::ParsedSettings;
use super::{for_node, shared};
use crate::config::error::{self, ConfigError, Fault, Problems};
use crate::config::key::{self, Scope};
use crate::config::parse::section::Section;
use crate::config::parse::{
    Seen, check, cluster, files, hooks, node, service, syntax, track, vips, vrrp, web,
};
use crate::config::{Announce, Config, Copies, ProgramRules, programs_beside};
use haclusterd_proto::Role;
use haclusterd_proto::settings::Settings;
use std::path::Path;
use toml::de::DeTable;

impl Config {
    /// Reads and parses the file. `settings` are the cluster settings, if there are any.
    ///
    /// # Errors
    /// The file cannot be read, is larger than 4 MiB, is not UTF-8, or has mistakes.
    pub(crate) fn load(path: &Path, settings: Option<&Settings>) -> Result<Config, ConfigError> {
        Config::parse_with(&error::read(path)?, path, settings)
    }

    /// Parses a text, without cluster settings. `path` only appears in messages.
    pub fn parse(text: &str, path: &Path) -> Result<Config, ConfigError> {
        Config::parse_with(text, path, None)
    }

    /// Parses a text. `settings` are the cluster settings, if there are any. `path` only appears in messages.
    ///
    /// # Errors
    /// The text or the cluster settings have mistakes, or they do not fit together.
    pub(crate) fn parse_with(
        text: &str,
        path: &Path,
        settings: Option<&Settings>,
    ) -> Result<Config, ConfigError> {
        let settings = settings.map(ParsedSettings::parse).transpose()?;
        config(text, path, settings.as_ref(), &Copies::default())
    }
}

/// See [`Config::parse_with`].
pub(in crate::config) fn config(
    source: &str,
    path: &Path,
    settings: Option<&ParsedSettings<'_>>,
    past: &Copies,
) -> Result<Config, ConfigError> {
    let mut problems = Problems::new(source, path);
    let root = syntax(source, path)?;
    let mut file = Section::of_file(&root);
    let node = node::read(&mut file.table(&mut problems, key::root::NODE), &mut problems);
    let mut cluster = cluster::read(&mut file.table(&mut problems, key::root::CLUSTER), &mut problems);
    let mut seen = node.as_ref().map(Seen::new).unwrap_or_default();
    let mut vips = vips(&mut file, &mut problems, node.as_ref(), &mut seen);
    let (mut shared_tables, mut withheld) = (DeTable::new(), Vec::new());
    let (mut copies, mut unused_notify) = (Copies::default(), Vec::new());
    let mut vip_instances = hooks::instances(&mut file, &mut problems);
    if let Some((settings, node)) = settings.zip(node.as_ref()) {
        let shared = for_node::read(settings, node, &vips, &programs_beside(path), past)?;
        // The settings may have another name for a VIP than the file.
        for instance in &mut vip_instances {
            let id = vips.iter().find(|own| own.name == instance.vip).map(|own| own.id);
            if let Some(vip) = shared.vips.iter().find(|vip| Some(vip.id) == id) {
                instance.vip.clone_from(&vip.name);
            }
        }
        (cluster, vips, seen) = (Some(shared.cluster), shared.vips, shared.seen);
        (shared_tables, withheld, copies) = (shared.tables, shared.withheld, shared.copies);
        unused_notify = shared.unused_notify;
    }
    let routers = vrrp::routers(&mut file, &mut problems, node.as_ref(), &mut seen);
    let is_member = node.as_ref().is_some_and(|node| node.role == Role::Member);
    let needs_bgp = is_member && vips.iter().any(|vip| vip.announce == Announce::Bgp);
    let (merged, mut lacks) = shared::merge(&root, &shared_tables, !is_member, past, &mut copies);
    let mut merged = Section::of_file(&merged);
    // These are read from `merged`.
    for table in key::root::ALL.iter().filter(|table| table.scope() == Scope::HostOverrides) {
        file.mark_known(table);
    }
    file.mark_known(key::root::NGINX);
    if file.has(key::root::NGINX) {
        let remedy = "write [[check]] with kind = \"nginx\" instead";
        file.report(&mut problems, key::root::NGINX, Fault::new("no longer supported", remedy));
    }
    let checks = check::checks(&mut merged, &mut problems, needs_bgp);
    // A check of the cluster settings may be left out on this node.
    let shared_checks = settings.filter(|_| !seen.tracked.is_empty()).map(ParsedSettings::checks);
    seen.tracked.retain(|(_, name)| !shared_checks.iter().flatten().any(|(shared, _)| shared == name));
    track::report_unknown(&mut problems, &seen.tracked, &checks);
    let groups = hooks::groups(&mut file, &mut problems);
    // No error, because the cluster settings may remove or rename a VIP at any time.
    for own in vip_instances.iter().filter(|own| vips.iter().all(|vip| vip.name != own.vip)) {
        lacks.push(format!(
            "instance {}: there is no VIP {}; correct or remove this [[instance]]",
            own.name, own.vip
        ));
    }
    let fifo = hooks::fifo(&mut file, &mut problems);
    let setups = hooks::setups(&mut file, &mut problems);
    let names: Vec<String> =
        vips.iter().chain(routers.iter().map(|r| &r.vip)).map(|vip| vip.name.clone()).collect();
    // The cluster settings may add a VIP later that a hook already names.
    let names = settings.is_none().then_some(names.as_slice());
    let hooks = hooks::hooks(&mut merged, &mut problems, names);
    let mail = hooks::mail(&mut merged, &mut problems);
    let services = service::services(&mut file, &mut problems, &vips).into();
    let ipvs = service::ipvs(&mut file, &mut problems);
    let web = web(&mut file, &mut problems);
    let files = files::read(&mut file, &mut problems);
    file.report_unknown_keys(&mut problems);
    let config = node.zip(cluster).map(|(node, cluster)| Config {
        node,
        cluster,
        vips,
        routers,
        checks,
        services,
        ipvs,
        groups,
        vip_instances,
        fifo,
        setups,
        followers: Vec::new(),
        former_routers: Vec::new(),
        program_rules: ProgramRules::Strict,
        never_finishes: false,
        compared_timers: None,
        hooks,
        mail,
        web,
        files,
        settings: settings.map_or(0, ParsedSettings::version),
        lacks,
        withheld,
        unused_notify,
        copies,
        later: None,
    });
    problems.into_result(config)
}
