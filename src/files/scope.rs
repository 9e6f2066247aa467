//! Which files the hosts share, and which belong to one host.

use crate::tree::{List, TOP};
use glob::{MatchOptions, Pattern};
use haclusterd_proto::files::SharedScope;
use std::path::{Path, PathBuf};

/// certbot runs this program, below its directory, after each renewal.
pub const HOOK: &str = "renewal-hooks/deploy/haclusterd";
/// A new file has this name, in its own directory, until it is complete.
pub const TEMPORARY: &str = ".haclusterd-new";

/// What a host shares.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scope {
    /// Directories, none of which contains another one.
    pub paths: Vec<PathBuf>,
    /// Each matches an absolute path, or else a file's name in any directory.
    pub ignore: Vec<Pattern>,
}

impl Scope {
    /// Whether this name within `root` is neither sent, compared nor deleted.
    pub fn belongs_to_host(&self, root: &Path, name: &str) -> bool {
        is_never_shared(root, name)
            || (!self.ignore.is_empty() && name != TOP && self.ignores(&root.join(name)))
    }

    /// Whether `files.ignore` matches the file, or a directory above it.
    pub fn ignores(&self, file: &Path) -> bool {
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        let mut candidates = file.ancestors().take_while(|it| !self.paths.iter().any(|root| root == it));
        candidates.any(|path| {
            let name = path.file_name().unwrap_or_default().as_ref();
            self.ignore.iter().any(|it| it.matches_path_with(path, options) || it.matches_path(name))
        })
    }

    /// The path that contains this file, and the file's name within it.
    pub fn locate<'a>(&self, file: &'a Path) -> Option<(&Path, &'a str)> {
        let root = self.paths.iter().find(|root| file.starts_with(root))?;
        let name = file.strip_prefix(root).ok()?.to_str()?;
        Some((root, if name.is_empty() { TOP } else { name }))
    }

    /// Whether a push would send this file.
    pub fn shares(&self, file: &Path) -> bool {
        self.locate(file).is_some_and(|(root, name)| !self.belongs_to_host(root, name))
    }

    /// Whether the file may differ between the hosts, within the paths or outside of them.
    pub fn may_differ(&self, file: &Path) -> bool {
        self.locate(file).map_or_else(|| self.ignores(file), |(root, name)| self.belongs_to_host(root, name))
    }

    /// The directory that an operator could share for the sake of this file. `None`: that would share far more, as `/etc` would.
    pub fn directory_for<'a>(&self, file: &'a Path) -> Option<&'a Path> {
        let is_narrow =
            |dir: &&Path| dir.components().count() > 2 && !self.paths.iter().any(|it| it.starts_with(dir));
        file.parent().filter(is_narrow)
    }

    pub fn describe(&self) -> SharedScope {
        SharedScope {
            paths: self.paths.clone(),
            ignore: self.ignore.iter().map(Pattern::to_string).collect(),
        }
    }

    /// The entries that this host may write or delete.
    pub(crate) fn shared(&self, root: &Path, list: &List) -> List {
        list.filtered(|name| !self.belongs_to_host(root, name))
    }
}

/// Whether the name belongs to its host on all hosts, whatever their configurations say.
pub(crate) fn is_never_shared(root: &Path, name: &str) -> bool {
    let own: &[&str] = match root.file_name().and_then(|it| it.to_str()) {
        Some("nginx") => &["local", "modules-enabled"],
        Some("letsencrypt") => &["csr", "keys", HOOK],
        _ => &[],
    };
    // certbot also locks nginx's directory.
    let is_private_part = |part| [TEMPORARY, ".certbot.lock", ".git"].contains(&part) || is_swap_file(part);
    own.iter().any(|top| is_within(name, top)) || name.split('/').any(is_private_part)
}

/// vim counts down from `.NAME.swp`.
fn is_swap_file(name: &str) -> bool {
    matches!(name.as_bytes(), [b'.', .., b'.', b's', b'w', b'a'..=b'p'])
}

/// Whether the name is `top`, or below it.
pub(crate) fn is_within(name: &str, top: &str) -> bool {
    top == TOP || name.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

pub fn is_certbots(root: &Path) -> bool {
    root.ends_with("letsencrypt")
}

/// The path that most likely has nginx's sites.
pub(crate) fn main_path<'a>(mut paths: impl Iterator<Item = &'a PathBuf> + Clone) -> Option<&'a PathBuf> {
    paths.clone().find(|it| it.ends_with("nginx")).or_else(|| paths.find(|it| !is_certbots(it)))
}

/// The certificate to which this file of certbot's belongs, as the name of its directory in `live/`.
pub(crate) fn certificate_of(root: &Path, name: &str) -> Option<String> {
    let certificate = match name.split_once('/').filter(|_| is_certbots(root))? {
        ("renewal", file) => file.strip_suffix(".conf")?,
        ("archive", rest) => rest.split_once('/')?.0,
        _ => return None,
    };
    Some(format!("live/{certificate}"))
}

/// certbot writes these whenever it runs, on any host. So they travel with a push, but never conflict or count as a difference.
pub fn is_bookkeeping(root: &Path, name: &str) -> bool {
    is_certbots(root) && ["renewal", "accounts"].iter().any(|top| is_within(name, top))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_advice_shares_a_directory_such_as_etc() {
        let scope = Scope { paths: vec!["/opt/web/nginx".into()], ignore: Vec::new() };
        let advised = ["/etc/a.conf", "/opt/web/a.conf", "/etc/cdn/a.conf"]
            .map(|file| scope.directory_for(Path::new(file)));
        assert_eq!(advised, [None, None, Some(Path::new("/etc/cdn"))]);
    }

    #[test]
    fn patterns_match_paths_names_and_all_below_them() {
        let ignore =
            ["/srv/www/*/uploads", "*.bak", "/etc/ssl/own.pem", "www"].map(|it| Pattern::new(it).unwrap());
        let scope = Scope { paths: vec!["/etc/nginx".into(), "/srv/www".into()], ignore: ignore.into() };
        for (file, may_differ) in [
            ("/etc/nginx/local/a", true),
            ("/etc/nginx/locality", false),
            ("/etc/nginx/conf.d/local", false),
            ("/etc/nginx/conf.d/.a.conf.swo", true),
            ("/etc/nginx/conf.d/a.swp", false),
            ("/etc/nginx/conf.d/a.bak", true),
            ("/srv/www/shop/.git/index", true),
            ("/srv/www/shop/uploads/a", true),
            ("/srv/www/shop/old/uploads/a", false),
            ("/etc/ssl/own.pem", true),
            ("/etc/ssl/shop.pem", false),
        ] {
            assert_eq!(scope.may_differ(Path::new(file)), may_differ, "{file}");
        }
    }
}
