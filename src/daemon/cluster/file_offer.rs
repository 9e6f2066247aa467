//! What a joining node gets for its file.

use crate::config::Config;
use crate::config::settings::edit::{self, Shared};
use haclusterd_proto::settings::Settings;

/// Offered instead of the shared tables, if the node must copy them from the cluster settings.
const COPY: &str = "# [cluster] and [[vip]] are in the cluster settings.\n";

/// Joins are rare, so the texts are only compared when one comes.
#[derive(Default)]
pub(in crate::daemon) struct FileOffer {
    /// This node's file, or its shared tables if there are no cluster settings.
    file: String,
    settings: Option<String>,
    vips: usize,
}

impl FileOffer {
    pub(in crate::daemon) fn new(file: &str, config: &Config, settings: Option<&Settings>) -> FileOffer {
        let file = if settings.is_some() { file.to_owned() } else { config.shared_toml() };
        FileOffer { file, settings: settings.map(|settings| settings.text.clone()), vips: config.vips.len() }
    }

    /// While this node's file has all VIPs as they are in force, the operator may work with files, so the new node's file gets them too.
    pub(in crate::daemon) fn text(&self) -> String {
        let Some(settings) = &self.settings else { return self.file.clone() };
        let Ok(own) = Shared::of_file(&self.file, "".as_ref()) else { return String::new() };

        let has_all = !own.is_empty() && own.count() == self.vips;
        if has_all && edit::differences(&own, settings).unwrap_or_default().is_empty() {
            return COPY.into();
        }
        String::new()
    }
}
