//! Which keys a check, hook or mail of a node's file takes from the table with its name in the cluster settings.

use super::shared::{target, word};
use crate::config::key::{self, Flag, Scope};
use std::collections::BTreeSet;
use toml::de::DeTable;

const WHOLE_MAIL: [&str; 3] = [key::mail::SERVER.name(), key::mail::FROM.name(), key::mail::TO.name()];

/// The keys that a node's table inherits.
///
/// A host's own table inherits none. Otherwise, a member could choose when the file's command runs, or what its result means.
pub(super) fn keys(own: &DeTable<'_>, shared: &DeTable<'_>) -> BTreeSet<String> {
    if is_hosts_own(own) {
        return BTreeSet::new();
    }

    let mut keys = harmless_keys(own, shared);
    // A file only supplies a URL that the shared hook lacks, or repeats its URL to add a login. With another URL, a hook
    // for alerts must still not become one for changes of state.
    if own.contains_key(key::hook::WEBHOOK.name())
        && has_key_with(shared, Flag::Subject)
        && !adds_login(own, shared)
    {
        keys.retain(|key| key == key::hook::ALERTS.name() || key == key::hook::FORMAT.name());
    }
    keys
}

/// The keys that releases up to level 2 let a node's table inherit.
pub(super) fn keys_at_level_2(own: &DeTable<'_>, shared: &DeTable<'_>) -> BTreeSet<String> {
    const ALTERNATIVES: [&str; 3] =
        [key::hook::COMMAND.name(), key::hook::WEBHOOK.name(), key::check::PROGRAM.name()];

    let mut keys = harmless_keys(own, shared);
    if ALTERNATIVES.iter().any(|key| own.contains_key(*key)) {
        keys.retain(|key| !ALTERNATIVES.contains(&key.as_str()));
    }
    keys
}

/// The shared keys that a node's table lacks. They must not choose who gets a secret, or what another host is sent.
fn harmless_keys(own: &DeTable<'_>, shared: &DeTable<'_>) -> BTreeSet<String> {
    if word(own, "kind") != word(shared, "kind") || remote_keys(own).next().is_some() {
        return BTreeSet::new();
    }

    let keys = shared.keys().filter_map(|name| key::of_merged_tables(name.get_ref()));
    keys.filter(|key| !(own.contains_key(key.name()) || key.is(Flag::RoutesSecret) && has_secret(own)))
        .map(|key| key.name().to_owned())
        .collect()
}

/// Whether the settings may decide a key of a node's table, because the two have agreed on it.
pub(super) fn may_be_copy(name: &str, own: &DeTable<'_>, shared: &DeTable<'_>) -> bool {
    let Some(key) = key::of_merged_tables(name) else { return false };
    let could_leak = key.is(Flag::RoutesSecret) && has_secret(own);
    // The operator has moved the URL from the settings to the files.
    let has_query = key.is(Flag::SecretQuery) && word(own, name).contains('?');
    let is_now_secret = (key.is(Flag::SecretUrl) || has_query) && !shared.contains_key(name);

    !(is_identity(name) || key.scope() == Scope::ProgramNameOnly || could_leak || is_now_secret)
}

/// Whether the key only says which table is meant.
pub(super) fn is_identity(name: &str) -> bool {
    name == key::check::NAME.name() || name == key::check::KIND.name()
}

/// Whether a table is the host's own because of a value that is not a copy.
pub(super) fn stays_hosts_own(
    own: &DeTable<'_>,
    shared: &DeTable<'_>,
    is_copy: impl Fn(&str) -> bool,
) -> bool {
    let mut subjects =
        key::names_with(Flag::Subject).chain(WHOLE_MAIL).filter(|name| own.contains_key(*name));
    let is_path_of_nginx = |name| name == key::check::COMMAND.name() && word(own, "kind") == "nginx";

    word(own, "kind") != word(shared, "kind")
        || remote_keys(own).any(|name| !is_copy(name))
        || is_hosts_own(own) && subjects.any(|name| !is_copy(name) && !is_path_of_nginx(name))
}

/// The keys with an address other than loopback.
fn remote_keys(table: &DeTable<'_>) -> impl Iterator<Item = &'static str> {
    let addresses = key::all().filter(|key| key.scope() == Scope::OwnAddressOnly).map(|key| key.name());
    addresses.filter(|name| {
        table
            .get(*name)
            .and_then(|value| target(value.get_ref().as_str()?))
            .is_some_and(|ip| !ip.is_loopback())
    })
}

/// The login of a proxy does not count: it only goes to that proxy, whatever the URL is.
fn has_secret(table: &DeTable<'_>) -> bool {
    key::names_with(Flag::Secret).any(|name| name != key::hook::PROXY.name() && table.contains_key(name))
}

/// Whether a node's hook has the URL of the shared one, and a login or headers for it.
fn adds_login(own: &DeTable<'_>, shared: &DeTable<'_>) -> bool {
    let url_of = |table: &DeTable<'_>| {
        key::hook::WEBHOOK.parser()(table.get(key::hook::WEBHOOK.name())?.get_ref()).ok()
    };
    let Some(mut url) = url_of(own) else { return false };
    let has_login = url.login.take().is_some() || own.contains_key(key::hook::HEADERS.name());
    has_login && Some(url) == url_of(shared)
}

/// Whether a table of a node's file is a whole check, hook or mail, and not an addition to a shared one.
fn is_hosts_own(table: &DeTable<'_>) -> bool {
    const SECRET_URL: [&str; 5] = [
        key::hook::NAME.name(),
        key::hook::WEBHOOK.name(),
        key::hook::FORMAT.name(),
        key::hook::HEADERS.name(),
        key::hook::PROXY.name(),
    ];
    // Like `pid_file`, the `command` of nginx only says where this host has it.
    if word(table, "kind") == "nginx" {
        return table.contains_key(key::check::URL.name());
    }
    if table.keys().all(|key| SECRET_URL.contains(&key.get_ref().as_ref())) {
        return false;
    }
    has_key_with(table, Flag::Subject) || WHOLE_MAIL.iter().all(|key| table.contains_key(*key))
}

pub(super) fn has_key_with(table: &DeTable<'_>, flag: Flag) -> bool {
    table.keys().filter_map(|name| key::of_merged_tables(name.get_ref())).any(|key| key.is(flag))
}
