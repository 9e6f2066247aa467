//! Parses `[files]`.

use super::section::Section;
use super::{key, values};
use crate::config::error::{Fault, Problems};
use crate::config::files::{Commands, Files, Trusted};
use glob::Pattern;
use haclusterd_files::scope::Scope;
use haclusterd_proto::files::MAX_PATHS;
use haclusterd_proto::key::PublicKey;
use std::path::{Component, PathBuf};

pub(in crate::config) fn read(file: &mut Section<'_>, problems: &mut Problems<'_>) -> Option<Files> {
    let mut section = file.optional_table(problems, key::root::FILES)?;
    let paths = section.get(problems, key::files::PATHS);
    if !(1..=MAX_PATHS).contains(&paths.len()) {
        let fault = Fault::new(format!("{} paths", paths.len()), format!("write 1 to {MAX_PATHS}"));
        section.report(problems, key::files::PATHS, fault);
    }

    for (at, path) in paths.iter().enumerate().take(MAX_PATHS) {
        if let Some(other) = paths[..at].iter().find(|it| it.starts_with(path) || path.starts_with(it)) {
            let what = format!("{} and {} overlap", other.display(), path.display());
            section.report(problems, key::files::PATHS, Fault::new(what, "keep only the outer one"));
        }
    }

    let ignore = section.read(problems, key::files::IGNORE).unwrap_or_default();
    let trusted = section.require(problems, key::files::TRUSTED);
    let mut commands = None;
    if section.has(key::files::TEST) || section.has(key::files::RELOAD) {
        let test = section.require(problems, key::files::TEST);
        let reload = section.require(problems, key::files::RELOAD);
        commands = test.zip(reload).map(|(test, reload)| Commands { test, reload });
    }
    section.report_unknown_keys(problems);
    Some(Files { scope: Scope { paths, ignore }, trusted: trusted?, commands })
}

/// Parses a directory. Hosts compare it as a text, so `/etc/nginx/` becomes `/etc/nginx`.
pub(crate) fn path(text: &str) -> Result<PathBuf, Fault> {
    let path = values::absolute(text)?;
    if path.parent().is_none() || path.components().any(|part| part == Component::ParentDir) {
        return Err(Fault::expected("a directory below /, without `..`", text));
    }
    Ok(path.components().collect())
}

/// Parses a pattern of `files.ignore`.
pub(crate) fn pattern(text: &str) -> Result<Pattern, Fault> {
    let pattern = text.trim_end_matches('/');
    if pattern.is_empty() || (pattern.contains('/') && !pattern.starts_with('/')) {
        return Err(Fault::expected(
            "an absolute path such as /srv/www/uploads, or a name such as *.bak",
            text,
        ));
    }
    Pattern::new(pattern).map_err(|error| {
        Fault::new(format!("{text:?}: {}", error.msg), "write [*] for an asterisk, and [[] for a bracket")
    })
}

pub(super) fn trusted(text: &str) -> Result<Trusted, Fault> {
    match text.split_once(' ') {
        Some((name, key)) if PublicKey::is_fingerprint(key) => {
            Ok(Trusted { name: values::name(name)?, key: key.into() })
        }
        _ => {
            Err(Fault::expected("a name and a key, as `haclusterd files key` prints them on that host", text))
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::Config;
    use std::path::Path;

    fn parse(keys: &str) -> Result<Config, String> {
        let text = format!("[node]\nname = 'a'\nlisten = '10.0.0.1'\n[files]\n{keys}");
        Config::parse(&text, Path::new("h.toml")).map_err(|error| error.to_string())
    }

    #[test]
    fn paths_have_a_default_and_one_spelling() {
        let paths = |keys| format!("{:?}", parse(keys).unwrap().files.unwrap().scope.paths);
        assert_eq!(paths("trusted = []"), r#"["/etc/nginx", "/etc/letsencrypt"]"#);
        assert_eq!(paths("trusted = []\npaths = '/etc//nginx/'"), r#"["/etc/nginx"]"#);
    }

    #[test]
    fn mistakes_name_their_line_and_key() {
        for (keys, error) in [
            ("trusted = ['lb2']", "h.toml:5: files.trusted: expected a name and a key"),
            ("trusted = ['lb2 abc']", "h.toml:5: files.trusted: expected a name and a key"),
            ("paths = ['/a']", "files.trusted: missing"),
            ("trusted = []\npaths = []", "h.toml:6: files.paths: 0 paths"),
            ("trusted = []\npaths = ['/']", "h.toml:6: files.paths: expected a directory below /"),
            ("trusted = []\npaths = ['/etc/../root']", "h.toml:6: files.paths: expected a directory below /"),
            ("trusted = []\npaths = ['/a/b', '/a']", "h.toml:6: files.paths: /a/b and /a overlap"),
            ("trusted = []\ntest = ['true']", "files.reload: missing"),
            ("trusted = []\ntest = []\nreload = ['true']", "h.toml:6: files.test: not a valid command"),
            ("trusted = []\nignore = ['conf.d/a']", "h.toml:6: files.ignore: expected an absolute path"),
            ("trusted = []\nignore = ['/a/[b']", "h.toml:6: files.ignore: \"/a/[b\": invalid range pattern"),
        ] {
            assert!(parse(keys).unwrap_err().contains(error), "{keys}: {:?}", parse(keys).err());
        }
    }
}
