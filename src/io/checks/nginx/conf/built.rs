//! The defaults that nginx was built with, from the output of `nginx -V`.

use super::given::CommandLine;
use std::path::{Path, PathBuf};

const ARGUMENTS: &str = "configure arguments:";

/// Paths that apply if the configuration sets no others. Relative ones start at the prefix.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BuildDefaults {
    prefix: PathBuf,
    pub(super) pid: String,
    pub(super) error_log: String,
    pub(super) access_log: String,
}

impl BuildDefaults {
    /// Reads the output of `nginx -V`. Options on the command line replace the defaults.
    pub(super) fn read(version: &str, command_line: &CommandLine) -> Result<BuildDefaults, String> {
        let line = version.lines().find_map(|line| line.strip_prefix(ARGUMENTS));
        let line =
            line.ok_or("the output of nginx -V has no configure arguments: check that the program is nginx")?;
        let words = words(line);
        let value = |name: &str, default: &str| {
            let set = words.iter().rev().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
            set.unwrap_or(default).to_owned()
        };
        let built_in = value("--prefix", "/usr/local/nginx");
        Ok(BuildDefaults {
            prefix: command_line.prefix.clone().unwrap_or_else(|| built_in.into()),
            pid: value("--pid-path", "logs/nginx.pid"),
            error_log: command_line
                .error_log
                .clone()
                .unwrap_or_else(|| value("--error-log-path", "logs/error.log")),
            access_log: value("--http-log-path", "logs/access.log"),
        })
    }

    /// Returns the full path of a file.
    pub(super) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.prefix.join(name)
    }
}

/// Splits a line at spaces, except inside single quotes.
fn words(line: &str) -> Vec<String> {
    let mut quoted = false;
    let words = line.split(|c: char| {
        quoted ^= c == '\'';
        c.is_whitespace() && !quoted
    });
    words.filter(|word| !word.is_empty()).map(|word| word.replace('\'', "")).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn defaults(arguments: &str) -> BuildDefaults {
        let version = format!("nginx version: x\n{ARGUMENTS}{arguments}\n");
        BuildDefaults::read(&version, &CommandLine::default()).unwrap()
    }

    #[test]
    fn nginx_without_build_options_has_defaults() {
        let defaults = defaults("");
        assert_eq!(defaults.path(&defaults.pid), Path::new("/usr/local/nginx/logs/nginx.pid"));
        assert_eq!(defaults.error_log, "logs/error.log");
        assert_eq!(defaults.access_log, "logs/access.log");
    }

    #[test]
    fn last_value_of_an_option_counts_except_in_quotes() {
        let defaults =
            defaults(" --with-cc-opt='-g --pid-path=/wrong' --prefix='/a b' --pid-path=/x --pid-path=run/y");
        assert_eq!(defaults.path(&defaults.pid), Path::new("/a b/run/y"));
    }

    #[test]
    fn command_line_replaces_the_defaults() {
        let command_line =
            CommandLine { prefix: Some("/p".into()), error_log: Some("e".into()), ..CommandLine::default() };
        let defaults =
            BuildDefaults::read("configure arguments: --prefix=/q --error-log-path=/f", &command_line)
                .unwrap();
        assert_eq!(defaults.path(&defaults.error_log), Path::new("/p/e"));
    }

    #[test]
    fn other_program_is_reported() {
        let error = BuildDefaults::read("GNU bash 5\n", &CommandLine::default()).unwrap_err();
        assert!(error.contains("check that the program is nginx"), "{error}");
    }
}
