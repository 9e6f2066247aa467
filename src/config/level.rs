//! The [`Level`] that cluster settings or a cluster document need, and the level of this program.

use haclusterd_proto::Level;
use haclusterd_proto::document::Document;
use std::sync::LazyLock;

/// The keys and tables of the cluster settings that the first level lacks, such as `cluster.zones`, each with its level.
/// Releases cannot ask each other which values they accept, so a new kind of value needs a new key too.
const NEW_KEYS: &[(Level, &str)] = &[
    (Level::RECOVERIES, "cluster.level"),
    (Level::PLACEMENT, "vip.checks"),
    (Level::PLACEMENT, "vip.role"),
    (Level::PLACEMENT, "vip.prefer"),
    (Level::PLACEMENT, "vip.only"),
    (Level::ONE_PLACE, "vip.find_interface"),
    (Level::ONE_PLACE, "check"),
    (Level::ONE_PLACE, "hook"),
    (Level::ONE_PLACE, "mail"),
];

/// A test build plays the next release if this variable names a key, which then counts as new in that release.
static MADE_UP_KEY: LazyLock<Option<String>> =
    LazyLock::new(|| if cfg!(test_build) { std::env::var("HACLUSTERD_TEST_NEW_KEY").ok() } else { None });

/// The level that all members must have, and the reason.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    pub level: Level,
    /// What needs the level, for example `cluster.zones`. Empty for the first level.
    pub feature: String,
}

/// The highest level that this program has.
#[must_use]
pub fn own() -> Level {
    Level(Level::NEWEST.0 + u8::from(MADE_UP_KEY.is_some()))
}

/// What a text of the cluster settings needs. Keys that this program does not know need nothing.
#[must_use]
pub fn of_settings(text: &str) -> Need {
    let made_up = MADE_UP_KEY.as_deref().map(|key| (own(), key));
    highest(text, NEW_KEYS.iter().copied().chain(made_up))
}

/// What a cluster document with its settings needs.
#[must_use]
pub fn of_document(document: &Document) -> Need {
    let of_settings = of_settings(&document.settings.text);
    if document.level() > of_settings.level {
        let feature = if document.has_replaced_keys() {
            "a replaced key"
        } else {
            "the unfinished upgrade from 7d0ca8e"
        };
        return Need { level: document.level(), feature: feature.into() };
    }
    of_settings
}

/// The highest need of those `keys` that the text has.
fn highest<'k>(text: &str, keys: impl Iterator<Item = (Level, &'k str)>) -> Need {
    let file = text.parse::<toml::Table>().unwrap_or_default();
    let has = |path: &str| {
        let Some((table, key)) = path.split_once('.') else { return file.contains_key(path) };
        match file.get(table) {
            Some(toml::Value::Array(tables)) => tables.iter().any(|table| table.get(key).is_some()),
            table => table.is_some_and(|table| table.get(key).is_some()),
        }
    };
    let needs = keys.filter(|(_, key)| has(key)).map(|(level, key)| Need { level, feature: key.into() });
    needs.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_need_the_highest_level_of_their_keys() {
        let need = |text| {
            let Need { level, feature } =
                highest(text, [(Level(3), "cluster.zones"), (Level(4), "vip.checks")].into_iter());
            (level.0, feature)
        };
        assert_eq!(need("[cluster]\nprofile = 'lan' # zones\n[[vip]]\nzones = 1"), (1, String::new()));
        assert_eq!(need("cluster.'zones' = []"), (3, "cluster.zones".into()));
        assert_eq!(need("[cluster]\nzones = []\n[[vip]]\n[[vip]]\nchecks = []"), (4, "vip.checks".into()));
        assert_eq!(need("vip = [{ checks = [] }]"), (4, "vip.checks".into()));
    }
}
