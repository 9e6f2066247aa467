//! What the program knows about a key of the configuration. `key/table.rs` has a row for each key.

pub(crate) mod manual;
mod table;
#[cfg(test)]
mod tests;

use crate::config::{Config, Fault};
use haclusterd_proto::Level;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::LazyLock;
pub(crate) use table::*;
use toml::de::DeValue;

/// The parsed defaults, by their texts. Each `[[vip]]` needs several.
static DEFAULTS: LazyLock<BTreeMap<&str, DeValue<'static>>> = LazyLock::new(|| {
    let texts = all().filter_map(|key| key.default);
    texts.filter_map(|text| Some((text, DeValue::parse(text).ok()?.into_inner()))).collect()
});

/// The type of a key: checks a TOML value, and converts it.
pub(crate) type Parser<T> = fn(&DeValue<'_>) -> Result<T, Fault>;

/// A row of the table with its [`Parser`]. If the valid values depend on other keys, the reader brings the parser.
pub(crate) struct Key<P = ()> {
    spec: KeySpec,
    parser: P,
}

/// A row of the table, without its type. The private methods set the optional columns.
pub(crate) struct KeySpec {
    name: &'static str,
    path: &'static str,
    doc: &'static str,
    scope: Scope,
    level: Level,
    default: Option<&'static str>,
    example: &'static str,
    keepalived: Option<&'static str>,
    refusal: (&'static str, &'static str),
    restart: Option<fn(&Config, &Config) -> bool>,
    flags: &'static [Flag],
}

/// Where a key may stand. A node's file may have every key.
///
/// Any member can change the cluster settings. So a key that names a path, a user, a command line or a secret is `Host`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The value is the same on all nodes. An edit in a node's file changes the cluster settings.
    Cluster,
    /// The cluster settings may have it, and a node's file overrides it.
    HostOverrides,
    /// Like `HostOverrides`, but the cluster settings may only name an address of the node itself.
    OwnAddressOnly,
    /// Like `HostOverrides`, but the cluster settings may only name a file in the directory `programs`.
    ProgramNameOnly,
    /// The cluster settings may have it, because earlier releases allowed that. See [`Config::withheld`].
    Withheld,
    /// The cluster settings refuse it.
    Host,
}

/// A property that few keys have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flag {
    /// The value is never shown, and is in no digest.
    Secret,
    /// If the URL comes from a node's file, only its server is shown.
    SecretUrl,
    /// If the URL comes from a node's file, its query is not shown.
    SecretQuery,
    /// Decides where or how a secret is sent. A table with a secret does not inherit it from the cluster settings.
    RoutesSecret,
    /// Says what a check tests, or what a hook runs or calls. It makes a table of a node's file that host's own.
    Subject,
    /// A node uses its file's value of this `Cluster` key, unless that is a copy. It never conflicts with the cluster settings.
    FileWins,
    /// The cluster settings refuse this `Host` key before they are parsed, so other mistakes are not listed with it.
    RefusedFirst,
    /// Says which VIP or check the table is about. `config show` lists keys with this name first.
    Identifies,
    /// `config show` lists this key of `[cluster]` or `[[vip]]` even if it has its default.
    AlwaysShown,
    /// `status` does not report that nodes differ in this key of a check, a hook or the mail.
    MayDiffer,
    /// An unknown key such as `no_preempt` gets the advice to set this key to false.
    Switch,
}

/// All rows.
pub(crate) fn all() -> impl Iterator<Item = &'static KeySpec> {
    TABLES.iter().copied().flatten().copied()
}

/// The first row with this name in the tables.
pub(crate) fn find(tables: &[&[&'static KeySpec]], name: &str) -> Option<&'static KeySpec> {
    tables.iter().copied().flatten().copied().find(|key| key.name == name)
}

/// The row with this name in `[[check]]`, `[[hook]]` or `[mail]`: the tables that are merged key by key.
pub(crate) fn of_merged_tables(name: &str) -> Option<&'static KeySpec> {
    find(&[check::ALL, hook::ALL, mail::ALL], name)
}

/// The scope of the key with this name. `None`: the table has no such key.
pub(crate) fn scope_in(table: &[&'static KeySpec], name: &str) -> Option<Scope> {
    find(&[table], name).map(KeySpec::scope)
}

/// Whether this key of a `[[vip]]` has [`Flag::FileWins`].
pub(crate) fn file_wins(name: &str) -> bool {
    find(&[vip::ALL], name).is_some_and(|key| key.is(Flag::FileWins))
}

/// The names of the keys that have the flag, in any table.
pub(crate) fn names_with(flag: Flag) -> impl Iterator<Item = &'static str> {
    all().filter(move |key| key.is(flag)).map(KeySpec::name)
}

impl Config {
    /// The first key whose new value needs a restart, because it is in the cluster document, the socket is bound to it, or
    /// voters have granted leases by it. `None`: the daemon can apply `new` while it runs.
    #[must_use]
    pub(crate) fn needs_restart(&self, new: &Config) -> Option<&'static str> {
        all().find(|key| key.needs_restart(self, new)).map(KeySpec::path)
    }
}

impl<T> Key<Parser<T>> {
    pub(crate) fn parser(&self) -> Parser<T> {
        self.parser
    }

    /// # Panics
    /// If the row has no valid default.
    pub(crate) fn default_value(&self) -> T {
        let value = self.default.and_then(|text| (self.parser)(DEFAULTS.get(text)?).ok());
        value.unwrap_or_else(|| panic!("{} has no valid default", self.path))
    }
}

impl<P> Key<P> {
    /// [`KeySpec::name`], for constants.
    pub(crate) const fn name(&self) -> &'static str {
        self.spec.name
    }
}

impl<P> Deref for Key<P> {
    type Target = KeySpec;

    fn deref(&self) -> &KeySpec {
        &self.spec
    }
}

impl KeySpec {
    const fn new(name: &'static str, path: &'static str, scope: Scope, doc: &'static str) -> KeySpec {
        KeySpec {
            name,
            path,
            doc,
            scope,
            level: Level::OLDEST,
            default: None,
            example: "…",
            keepalived: None,
            refusal: ("belongs to one host", "write it into that node's file"),
            restart: None,
            flags: &[],
        }
    }

    /// The level that all members must have before the cluster settings may have the key. Releases cannot ask each other
    /// which values they accept, so a new kind of value requires a new key too.
    #[expect(dead_code, reason = "no key is newer than the oldest level")]
    const fn since(self, level: Level) -> KeySpec {
        KeySpec { level, ..self }
    }

    /// The value of a missing key, in TOML.
    const fn default(self, toml: &'static str) -> KeySpec {
        KeySpec { default: Some(toml), ..self }
    }

    /// A valid value in TOML, for the message that the key is missing.
    const fn example(self, example: &'static str) -> KeySpec {
        KeySpec { example, ..self }
    }

    /// keepalived's word for the key, for the message that this word is unknown.
    const fn keepalived(self, word: &'static str) -> KeySpec {
        KeySpec { keepalived: Some(word), ..self }
    }

    /// The reason and the remedy with which the cluster settings refuse a `Host` key.
    const fn refusal(self, refusal: (&'static str, &'static str)) -> KeySpec {
        KeySpec { refusal, ..self }
    }

    /// A reload cannot change the key. `differs` compares its values in two configurations.
    const fn restart(self, differs: fn(&Config, &Config) -> bool) -> KeySpec {
        KeySpec { restart: Some(differs), ..self }
    }

    const fn flags(self, flags: &'static [Flag]) -> KeySpec {
        KeySpec { flags, ..self }
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    /// The name with that of its table, such as `node.listen`.
    pub(crate) fn path(&self) -> &'static str {
        self.path
    }

    pub(crate) fn scope(&self) -> Scope {
        self.scope
    }

    pub(crate) fn level(&self) -> Level {
        self.level
    }

    pub(crate) fn is(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    pub(crate) fn keepalived_word(&self) -> Option<&'static str> {
        self.keepalived
    }

    /// `None`: the key has no default, or it depends on other keys.
    pub(crate) fn default_toml(&self) -> Option<toml::Value> {
        self.default?.parse().ok()
    }

    /// Whether the key has changed, and a reload cannot apply that.
    pub(crate) fn needs_restart(&self, old: &Config, new: &Config) -> bool {
        self.restart.is_some_and(|differs| differs(old, new))
    }

    /// The mistake of a table that lacks this required key.
    pub(crate) fn missing(&self) -> Fault {
        Fault::new("missing", format!("write {} = {}", self.name, self.example))
    }

    /// The mistake of cluster settings that have this `Host` key.
    pub(crate) fn refused(&self) -> Fault {
        Fault::new(self.refusal.0, self.refusal.1)
    }
}
