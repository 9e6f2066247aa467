//! The [`Level`] that cluster settings or a cluster document need, and the level of this program.

use crate::config::{ParsedSettings, key};
use haclusterd_proto::Level;
use haclusterd_proto::document::Document;
use std::sync::LazyLock;

static MADE_UP_KEY: LazyLock<Option<String>> = LazyLock::new(crate::test_build::new_key);

/// The level that all members must have, and the reason.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    pub level: Level,
    /// What needs the level, for example `cluster.zones`. Empty for the oldest level.
    pub feature: String,
}

impl Default for Need {
    fn default() -> Need {
        Need { level: Level::OLDEST, feature: String::new() }
    }
}

/// The highest level that this program has.
#[must_use]
pub(crate) fn own() -> Level {
    Level(Level::NEWEST.0 + u8::from(MADE_UP_KEY.is_some()))
}

/// The level that members must have to read these cluster settings. Unknown keys are ignored.
#[must_use]
pub(crate) fn of_parsed(settings: &ParsedSettings<'_>) -> Need {
    let made_up = MADE_UP_KEY.as_deref().map(|key| (own(), key));
    let new_keys = key::all().filter(|key| key.level() > Level::OLDEST).map(|key| (key.level(), key.path()));
    // The unit tests need a key above the oldest level, also while the table has none.
    let of_tests = cfg!(test).then_some((Level::NEWEST, "vip.newest_key"));
    highest(settings, new_keys.chain(made_up).chain(of_tests))
}

/// Like [`of_parsed`], for a text that is stored or was received.
#[must_use]
pub fn of_settings(text: &str) -> Need {
    match ParsedSettings::of_text(text) {
        Ok(settings) => of_parsed(&settings),
        // No level would help. The document must still be stored, so that a later version can replace it.
        Err(_) => Need::default(),
    }
}

/// The level that members must have to read the settings in this cluster document.
#[must_use]
pub(crate) fn of_document(document: &Document) -> Need {
    of_settings(&document.settings.text)
}

/// The key with the highest level that the settings have. `keys` are paths such as `vip.role`, each with its level.
fn highest<'k>(settings: &ParsedSettings<'_>, keys: impl Iterator<Item = (Level, &'k str)>) -> Need {
    let needs =
        keys.filter(|(_, key)| settings.has(key)).map(|(level, key)| Need { level, feature: key.into() });
    needs.max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_need_the_highest_level_of_their_keys() {
        let need = |text| {
            let Need { level, feature } = highest(
                &ParsedSettings::of_text(text).unwrap(),
                [(Level(7), "cluster.zones"), (Level(8), "vip.checks")].into_iter(),
            );
            (level.0, feature)
        };
        assert_eq!(need("[cluster]\nprofile = 'lan' # zones\n[[vip]]\nzones = 1"), (6, String::new()));
        assert_eq!(need("cluster.'zones' = []"), (7, "cluster.zones".into()));
        assert_eq!(need("[cluster]\nzones = []\n[[vip]]\n[[vip]]\nchecks = []"), (8, "vip.checks".into()));
        assert_eq!(need("vip = [{ checks = [] }]"), (8, "vip.checks".into()));
    }
}
