//! `keepalived -t`, with keepalived's exit codes, and `-d`.

use super::BAD_CONFIG;
use crate::cli::fail;
use crate::cli::output::print;
use crate::cli::setup::import;
use crate::config::keepalived::{
    Kind, Mode, Node, Read, program_rules, read, scripts_that_keepalived_drops, to_toml,
};
use crate::config::key::{self, Flag};
use crate::config::secret::Filter;
use crate::io::sys::{command, netlink};
use keepalived_conf::At;
use std::path::Path;

/// The file has mistakes, but the daemon would start.
const MISTAKES: u8 = 5;
/// It has scripts without `enable_script_security`.
const INSECURE: u8 = 6;

fn node() -> Node {
    import::node("keepalived".into(), import::LOCAL_ONLY)
}

/// Logs the translated configuration, without its secrets.
pub(super) fn log_translation(file: &Path, id: &str) {
    let is_shown =
        |line: &&str| !line.is_empty() && !key::names_with(Flag::Secret).any(|name| line.starts_with(name));
    for line in to_toml(&mut read(file, id), Mode::Vrrp, &node()).lines().filter(is_shown) {
        tracing::info!("{}", Filter::of_command(&[line.to_owned()]).apply(line));
    }
}

/// Prints the mistakes, or writes them to `output`. Returns the exit code.
pub(super) fn run(file: &Path, id: &str, output: Option<&Path>) -> u8 {
    let mut read = read(file, id);
    let warnings = scripts_that_keepalived_drops(&read.model, &node());
    // The translation finds further mistakes.
    let _ = to_toml(&mut read, Mode::Vrrp, &node());

    let Read { model, mut findings } = read;
    for instance in &model.instances {
        if let Some(name) = instance.interface.as_ref().filter(|name| netlink::index_of(name).is_none()) {
            findings.add(
                Kind::Invalid,
                &instance.at,
                format!("interface {name} does not exist"),
                "correct its name",
            );
        }
    }
    let rules = program_rules(&model);
    let mut usable = Vec::new();
    for own in model.all_commands() {
        match command::check(&own.words, own.user.as_deref().unwrap_or("root"), rules) {
            Ok(()) => usable.push(own),
            Err(refusal) => findings.add(
                Kind::Invalid,
                &own.at,
                format!("the script cannot run: {}", refusal.what),
                refusal.detail,
            ),
        }
    }
    let has_mistakes = findings.all.iter().any(|finding| finding.kind == Kind::Invalid);
    let insecure: Option<&At> = usable.first().filter(|_| !model.global.script_security).map(|own| &own.at);
    if let Some(at) = insecure {
        findings.add(
            Kind::Invalid,
            at,
            "scripts run without enable_script_security",
            "write that in global_defs",
        );
    }
    let shown = findings.all.iter().filter(|finding| finding.kind >= Kind::Invalid);
    let mut text: String = shown.map(|finding| format!("{finding}\n")).collect();
    // The packages print the lines with this prefix.
    text.extend(warnings.iter().map(|warning| format!("warning: {warning}\n")));

    match output.map(|path| (path, std::fs::write(path, &text))) {
        Some((path, Err(error))) => return fail(&format!("cannot write {}: {error}", path.display())),
        None if !text.is_empty() => print::plain_error(text.trim_end()),
        _ => {}
    }
    match () {
        () if findings.is_unusable() => BAD_CONFIG,
        () if insecure.is_some() => INSECURE,
        () if has_mistakes => MISTAKES,
        () => 0,
    }
}
