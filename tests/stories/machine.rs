//! One simulated host: its files, its nginx, and what its daemon has stored.

use bytes::Bytes;
use haclusterd_files::scope::{Scope, is_bookkeeping};
use haclusterd_files::tree::{Digest, Entry, Kind, TOP, Tree, ancestors};
use haclusterd_files::watch::Memory;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub const NGINX: &str = "/etc/nginx";
pub const CERTBOT: &str = "/etc/letsencrypt";
pub const PAGES: &str = "/srv/www";
pub const PATHS: [&str; 3] = [NGINX, CERTBOT, PAGES];
/// A service with commands has a check that asks this site. The daemon knows nothing of its other ones.
pub const CHECKED_SITE: &str = "shop:443";

/// A file with its text, or a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub text: Option<Bytes>,
    pub entry: Entry,
}

impl Node {
    pub fn new(text: Option<&str>, mode: u32) -> Node {
        let kind = text.map_or(Kind::Directory, |it| Kind::File {
            digest: Digest::of(it.as_bytes()),
            size: it.len() as u64,
        });
        let entry = Entry { kind, mode, user: "root".into(), group: "root".into() };
        Node { text: text.map(|it| it.to_owned().into()), entry }
    }

    pub fn of(tree: &Tree, entry: &Entry) -> Node {
        let text = if let Kind::File { digest, .. } = &entry.kind {
            Some(tree.contents[digest].clone())
        } else {
            None
        };
        Node { text, entry: entry.clone() }
    }

    fn words(&self) -> Option<&str> {
        str::from_utf8(self.text.as_ref()?).ok()
    }
}

/// The entries of each directory tree by their names. Copies of replaced files are further trees.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Files(pub BTreeMap<PathBuf, BTreeMap<String, Node>>);

impl Files {
    pub fn get(&self, root: impl AsRef<Path>, name: &str) -> Option<&Node> {
        self.0.get(root.as_ref())?.get(name)
    }

    /// Also makes the directories above it.
    pub fn put(&mut self, root: &str, name: &str, node: Node) {
        self.remove(root, name);
        let nodes = self.0.entry(root.into()).or_default();
        for directory in ancestors(name) {
            if nodes.get(directory).is_none_or(|it| it.text.is_some()) {
                nodes.insert(directory.into(), Node::new(None, 0o755));
            }
        }
        nodes.insert(name.into(), node);
    }

    /// Also removes all below it.
    pub fn remove(&mut self, root: &str, name: &str) {
        let nodes = self.0.entry(root.into()).or_default();
        nodes.retain(|other, _| other != name && ancestors(other).all(|it| it != name));
    }

    /// The files, without directories, that hosts with these scopes must have in common.
    pub fn compared(&self, scopes: &[&Scope]) -> BTreeMap<(&'static str, &str), &Node> {
        let mut files = BTreeMap::new();
        for root in PATHS {
            for (name, node) in self.0.get(Path::new(root)).into_iter().flatten() {
                let is_own = scopes.iter().any(|scope| scope.belongs_to_host(Path::new(root), name));
                if node.text.is_some() && !is_own && !is_bookkeeping(Path::new(root), name) {
                    files.insert((root, name.as_str()), node);
                }
            }
        }
        files
    }

    /// What nginx would load, or the file that fails its test.
    ///
    /// Each `NAME.conf` is a site. Its first word is `ok`, `typo`, `502`, `502-on-HOST`, `typo-on-HOST`, or `tls`, which needs `live/NAME`.
    pub fn configuration(&self, host: &str) -> Result<Configuration, PathBuf> {
        let mut sites = Configuration::new();
        self.get(NGINX, TOP).ok_or(NGINX)?;
        for (name, node) in &self.0[Path::new(NGINX)] {
            let (Some(text), Some(site)) = (node.words(), name.strip_suffix(".conf")) else { continue };
            let (site, kind) = (site.rsplit('/').next().unwrap(), text.split(' ').next().unwrap());
            let certificate =
                self.get(CERTBOT, &format!("live/{site}")).and_then(Node::words).filter(|_| kind == "tls");
            if kind == "typo" || kind == format!("typo-on-{host}") || (kind == "tls" && certificate.is_none())
            {
                return Err(Path::new(NGINX).join(name));
            }

            let works = kind != "502" && kind != format!("502-on-{host}");
            let ends = certificate.map(|text| text.rsplit(' ').next().unwrap().parse().unwrap());
            sites.insert(format!("{site}:443"), Site { text: text.into(), works, ends });
        }
        Ok(sites)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Site {
    pub text: String,
    pub works: bool,
    /// When its certificate expires.
    pub ends: Option<i64>,
}

/// The sites by their labels.
pub type Configuration = BTreeMap<String, Site>;

/// The files of a store.
pub type Stored = BTreeMap<String, Bytes>;

#[derive(Debug, Clone)]
pub struct Machine {
    pub name: String,
    pub scope: Scope,
    pub files: Files,
    pub stored: Stored,
    pub memory: Memory,
    /// What nginx serves. `None`: it does not run.
    pub loaded: Option<Configuration>,
    /// A file was written since nginx has loaded them.
    pub is_touched: bool,
    /// The last reload was that of its present daemon.
    pub is_load_known: bool,
    /// Its daemon runs.
    pub is_running: bool,
    /// Hosts only reach those on the same side.
    pub side: u8,
    pub is_reserved: bool,
    /// What a backup has of its store.
    pub archive: Stored,
    pub events: Vec<String>,
}

impl Machine {
    /// A host with the files of nginx's package.
    pub fn new(name: String, scope: Scope) -> Machine {
        let mut files = Files::default();
        for name in ["mime.types", "proxy_params", "local/own"] {
            files.put(NGINX, name, Node::new(Some("of the package"), 0o644));
        }
        files.put(CERTBOT, haclusterd_files::scope::HOOK, Node::new(Some("hook"), 0o755));

        let (stored, archive, memory) = (Stored::new(), Stored::new(), Memory::default());
        let (loaded, events) = (Some(Configuration::new()), Vec::new());
        Machine {
            name,
            scope,
            files,
            stored,
            memory,
            loaded,
            is_touched: false,
            is_load_known: false,
            is_running: true,
            side: 0,
            is_reserved: false,
            archive,
            events,
        }
    }

    /// nginx keeps what it has if the files fail their test.
    pub fn reload(&mut self) {
        if let Ok(configuration) = self.files.configuration(&self.name) {
            self.is_load_known &= !self.is_touched;
            (self.loaded, self.is_touched) = (Some(configuration), false);
        }
    }

    /// A digest of the loaded text, as the hosts compare it.
    pub fn loaded_digest(&self) -> Option<u64> {
        let texts: String =
            self.loaded.as_ref()?.iter().map(|(label, site)| format!("{label} {}\n", site.text)).collect();
        Some(Digest::of(texts.as_bytes()).short())
    }
}
