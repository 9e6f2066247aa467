//! Writes `[[setup]]`: for the startup and shutdown scripts, and for static addresses, routes and rules.

use super::Doc;
use keepalived_conf::At;
use keepalived_conf::model::{Command, Model};
use std::time::Duration;

pub(crate) fn write(doc: &mut Doc<'_>, model: &Model) {
    let global = &model.global;
    script(doc, "start", global.startup_script.as_ref(), global.startup_timeout);
    // The tables stop in the opposite order, so this script runs last.
    script(doc, "stop", global.shutdown_script.as_ref(), global.shutdown_timeout);
    for address in &model.static_addresses {
        let interface =
            address.interface.as_deref().or(global.default_interface.as_deref()).unwrap_or("eth0");
        let label = address.label.as_ref().map(|label| format!(" label {label}")).unwrap_or_default();
        ip(doc, &address.at, "address", &format!("{} dev {interface}{label}", address.net));
    }
    model.static_routes.iter().for_each(|route| ip(doc, &route.at, "route", &route.text));
    model.static_rules.iter().for_each(|rule| ip(doc, &rule.at, "rule", &rule.text));
}

fn script(doc: &mut Doc<'_>, key: &str, command: Option<&Command>, timeout: Option<Duration>) {
    let Some(command) = command else { return };
    doc.table("[[setup]]", &[]);
    let words = doc.command(command);
    doc.key(key, words);
    doc.key("user", command.user.clone().unwrap_or_default());
    if let Some(timeout) = timeout {
        doc.time("timeout", Duration::from_secs(timeout.as_secs()));
    }
}

/// Writes the commands of iproute2 that add and remove an address, route or rule.
fn ip(doc: &mut Doc<'_>, at: &At, object: &str, text: &str) {
    let is_ipv6 = text.split([' ', '/']).any(|word| word.parse::<std::net::Ipv6Addr>().is_ok());
    let family = if is_ipv6 { "-6" } else { "-4" };
    doc.table("[[setup]]", &[]);
    for (key, verb) in [("start", if object == "rule" { "add" } else { "replace" }), ("stop", "delete")] {
        let words =
            ["ip", family, object, verb].into_iter().chain(text.split(' ')).map(str::to_owned).collect();
        let words = doc.command(&Command { at: at.clone(), words, user: None });
        doc.key(key, words);
    }
}
