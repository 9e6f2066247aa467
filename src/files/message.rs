//! What two hosts say to each other. Any reply can be [`Reply::Refused`].

use crate::Result;
use crate::host::Unreached;
use crate::tree::{Contents, Digest, List};
use crate::version::{History, MAX_RECORDS, Record, Version, Versions};
use haclusterd_proto::files::SharedScope;
use haclusterd_proto::member::line;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Maximum length in bytes of another host's text, which a terminal will show.
const MAX_TEXT: usize = 4000;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// Asks for [`Reply::Heads`]. It has the IDs of the sender's versions.
    Heads(BTreeMap<PathBuf, Digest>),
    /// Asks for [`Reply::Scope`].
    Scope,
    /// Asks for [`Reply::Outline`].
    Fetch { path: PathBuf, source: Source },
    /// Asks for [`Reply::Contents`].
    Read { path: PathBuf, source: Source, wanted: BTreeSet<Digest> },

    // The steps of a push, in their order. It ends when the conversation does.
    /// The receiver takes no other push until this one ends.
    Reserve,
    /// Asks for [`Reply::Ready`].
    Describe,
    /// Asks for [`Reply::Wants`], [`Reply::Conflicts`] or [`Reply::Unreadable`].
    Offer(Offer),
    /// The receiver asks its sites, before any host writes a file. It has those that count. `None`: all.
    Prepare(Option<BTreeSet<String>>),
    /// Asks for [`Reply::Installed`] or [`Reply::Failed`].
    Install(#[serde(skip)] Contents),
    /// Asks for [`Reply::Inspection`] of these sites.
    Inspect(BTreeSet<String>),
    /// The receiver takes the push back.
    Undo,
    /// The receiver records those of these versions whose files it has. Their lists are empty.
    Supersede(Vec<Outline>),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reply {
    Heads(Heads),
    /// The receiver does not trust the sender, or shares no files.
    Untrusting(String),
    Scope(SharedScope),
    Outline(Box<Outline>),
    Contents(#[serde(skip)] Contents),

    Done,
    /// Another push has reserved the receiver for too long.
    Busy,
    Ready(Ready),
    Wants {
        wanted: BTreeSet<Digest>,
        has_edits: bool,
    },
    /// The receiver has edited these files, and the offer has other changes of them.
    Conflicts(Vec<PathBuf>),
    /// The receiver's disk has something that cannot be shared.
    Unreadable(String),
    Installed {
        text: String,
        new_sites: BTreeSet<String>,
    },
    Failed(Failed),
    Inspection(Inspection),
    /// The last release reads this too.
    Refused(String),
}

/// Which files of a path are meant.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    Version,
    Disk,
    /// Those of an earlier version, by the digest of their list.
    Tree(Digest),
}

/// The files of one path, without their contents.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Outline {
    pub path: PathBuf,
    pub list: List,
    /// `None`: they are not those of the sender's version.
    pub version: Option<Version>,
    /// The history of that version.
    pub records: Vec<Record>,
}

/// What a host has, in short.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Heads {
    pub paths: BTreeMap<PathBuf, Head>,
    /// A digest of the files that nginx has loaded, except the host's own. `None`: they are not known.
    pub loaded: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Head {
    /// The ID and the number of its version.
    pub version: Option<(Digest, u64)>,
    /// That version is the one of the asking host, or has replaced it. It is also true if that host has none.
    pub includes_yours: bool,
    /// A digest of its disk.
    pub disk: Digest,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Ready {
    pub versions: Versions,
    pub history: History,
    /// The labels of the sites in its present files. `None`: these fail their test.
    pub sites: Option<BTreeSet<String>>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Offer {
    pub trees: Vec<Outline>,
    /// The receiver also drops its edits.
    pub overwrite: bool,
    pub force: bool,
    /// It only reloads nginx for a new version.
    pub is_renewal: bool,
    /// The paths in which the receiver's version is not an ancestor of the pusher's.
    pub foreign: BTreeSet<PathBuf>,
}

/// A host has its earlier files again, unless the text says otherwise.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Failed {
    pub text: String,
    /// The same with nginx's own words, if those can only quote the pushed files.
    pub whole: Option<String>,
    pub blame: Blame,
}

/// What has caused a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Blame {
    /// The new files cannot be written or loaded.
    Files,
    /// A site's answer has got worse, a check fails, or a port has closed.
    Answer,
    /// They would remove too much.
    Removal,
    /// The host has edits or a fault of its own, which may be the cause.
    Host,
}

/// What the hosts compare at the end of a push.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Inspection {
    /// The HTTP status of each site that has answered.
    pub codes: BTreeMap<String, u16>,
    /// The digests of the files that nginx has loaded, and that are neither shared nor the host's own.
    pub files: BTreeMap<PathBuf, u64>,
    /// The same for certificates and keys.
    pub certificates: BTreeMap<PathBuf, u64>,
}

/// A request or a reply. It travels as JSON, and then the contents of its files.
pub trait Message: Serialize + DeserializeOwned {
    fn contents(&mut self) -> Option<&mut Contents>;
    /// Checks that no list could lead outside of its path, and makes the texts harmless.
    fn check(&mut self) -> Result<()>;

    fn decode(bytes: &[u8]) -> Result<Self> {
        let unknown = |error| line(&format!("unknown message: {error}"), MAX_TEXT);
        let mut message: Self = serde_json::from_slice(bytes).map_err(unknown)?;
        message.check()?;
        Ok(message)
    }
}

impl Message for Request {
    fn contents(&mut self) -> Option<&mut Contents> {
        if let Request::Install(contents) = self { Some(contents) } else { None }
    }

    fn check(&mut self) -> Result<()> {
        match self {
            Request::Offer(Offer { trees, .. }) => {
                if trees.iter().map(|it| &it.path).collect::<BTreeSet<_>>().len() < trees.len() {
                    return Err("a path is named twice".into());
                }
                trees.iter().try_for_each(Outline::check)
            }
            Request::Supersede(trees) => {
                trees.iter().try_for_each(|it| check_history(&it.version, &it.records))
            }
            _ => Ok(()),
        }
    }
}

impl Message for Reply {
    fn contents(&mut self) -> Option<&mut Contents> {
        if let Reply::Contents(contents) = self { Some(contents) } else { None }
    }

    fn check(&mut self) -> Result<()> {
        match self {
            Reply::Outline(outline) => outline.check()?,
            Reply::Ready(Ready { versions, history, .. }) => {
                check_history(versions.values(), &[])?;
                history.values().try_for_each(|records| check_history(None, records))?;
            }
            Reply::Refused(text)
            | Reply::Untrusting(text)
            | Reply::Unreadable(text)
            | Reply::Installed { text, .. }
            | Reply::Failed(Failed { text, .. }) => *text = line(text, MAX_TEXT),
            _ => {}
        }
        Ok(())
    }
}

impl Reply {
    /// Makes an error of a refusal.
    pub fn accepted(self) -> Result<Reply, Unreached> {
        if let Reply::Refused(why) = self { Err(Unreached::Refused(why)) } else { Ok(self) }
    }

    /// The error for a reply that does not continue the conversation.
    pub(crate) fn unexpected(self) -> Unreached {
        Unreached::Refused(match self {
            Reply::Untrusting(why) | Reply::Unreadable(why) => why,
            _ => "unexpected message: check that both hosts have the same release".into(),
        })
    }
}

impl Outline {
    fn check(&self) -> Result<()> {
        self.list.check(&self.path)?;
        if self.version.as_ref().is_some_and(|it| it.tree != self.list.digest()) {
            return Err("a version does not fit its files".into());
        }
        check_history(&self.version, &self.records)
    }
}

fn check_history<'a>(versions: impl IntoIterator<Item = &'a Version>, records: &[Record]) -> Result<()> {
    let are_records_sound = records.len() <= MAX_RECORDS && records.iter().all(Record::is_sound);
    if are_records_sound && versions.into_iter().all(Version::is_sound) {
        return Ok(());
    }
    Err("a version is malformed".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{Entry, Kind};

    #[test]
    fn name_that_leaves_the_path_is_refused() {
        let entry = |kind| Entry { kind, mode: 0o644, user: "root".into(), group: "root".into() };
        let link = || entry(Kind::Link { target: "/etc".into() });
        let refused =
            [".", "./a", "../a", "/a", "dir/../../a", "dir//a", "", "link/passwd", "missing/a", "a\0"];
        for name in refused.into_iter().chain(["dir/a"]) {
            let entries = [("dir", entry(Kind::Directory)), ("link", link()), (name, link())];
            let list = List(entries.map(|(name, it)| (name.into(), it)).into());
            let trees = vec![Outline { path: "/etc/nginx".into(), list, version: None, records: Vec::new() }];
            let json = serde_json::to_vec(&Request::Offer(Offer { trees, ..Offer::default() })).unwrap();
            assert_eq!(Request::decode(&json).is_ok(), name == "dir/a", "{name}");
        }
    }

    /// Hosts store such digests, and compare them with those of other releases.
    #[test]
    fn digest_of_a_list_never_changes() {
        let json = r#"{"a":{"kind":"directory","mode":493,"user":"root","group":"adm"},"a/b":{"kind":{"file":{"digest":"00","size":1}},"mode":420,"user":"root","group":"root"},"c":{"kind":{"link":{"target":"a"}},"mode":511,"user":"root","group":"root"}}"#;
        assert_eq!(serde_json::from_str::<List>(json).unwrap().digest(), Digest::of(json.as_bytes()));
    }
}
