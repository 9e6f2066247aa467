//! Finds the files that nginx logs to.

use super::built::BuildDefaults;
use super::{Log, unique};
use std::collections::HashSet;
use std::path::{Path, PathBuf};

#[derive(Debug, Default)]
pub(super) struct Logs {
    /// The first arguments of all `error_log` and `access_log` directives.
    names: Vec<String>,
    /// Those of `access_log`.
    access: HashSet<String>,
    /// There is an `http` block.
    has_http: bool,
    /// There is an `error_log` outside all blocks, which replaces the default one.
    has_main_error_log: bool,
    /// There is an `access_log` directly in the `http` block, which replaces the default one.
    has_http_access_log: bool,
}

impl Logs {
    /// Takes a directive. `path`: names of the blocks around it.
    pub(super) fn take(&mut self, path: &[&str], words: &[&str]) {
        match words {
            ["http"] if path.is_empty() => self.has_http = true,
            ["error_log", name, ..] => {
                // If this log goes to syslog or memory, nginx also opens the default one.
                self.has_main_error_log |= path.is_empty() && !is_sent(name);
                self.names.push((*name).into());
            }
            ["access_log", name, ..] => {
                self.has_http_access_log |= path == ["http"];
                self.take_access((*name).into());
            }
            _ => {}
        }
    }

    /// Returns the log files without variables in their paths, and the directories of all log files.
    pub(super) fn finish(mut self, defaults: &BuildDefaults) -> (Vec<Log>, Vec<PathBuf>) {
        if !self.has_main_error_log {
            self.names.push(defaults.error_log.clone());
        }
        if self.has_http && !self.has_http_access_log {
            self.take_access(defaults.access_log.clone());
        }
        let files = self.names.iter().filter(|name| is_file(name));
        let files: Vec<PathBuf> = unique(files).into_iter().map(|name| defaults.path(name)).collect();
        let dirs = unique(files.iter().filter_map(|file| directory(file)));
        let access: HashSet<PathBuf> = self.access.iter().map(|name| defaults.path(name)).collect();
        let logs = unique(files.into_iter().filter(|file| !has_variable(file)));
        let log = |path: PathBuf| Log { errors: !access.contains(&path), path };
        (logs.into_iter().map(log).collect(), dirs)
    }

    fn take_access(&mut self, name: String) {
        self.access.insert(name.clone());
        self.names.push(name);
    }
}

/// Whether the log is a device or an open file, such as `/dev/stdout`.
fn is_stream(name: &str) -> bool {
    name.starts_with("/dev/") || name.starts_with("/proc/")
}

/// Whether the log goes to syslog or memory.
fn is_sent(name: &str) -> bool {
    name.starts_with("syslog:") || name.starts_with("memory:")
}

fn is_file(name: &str) -> bool {
    !(name.is_empty() || name == "off" || name == "stderr" || is_sent(name) || is_stream(name))
}

fn has_variable(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().contains(&b'$')
}

/// Returns the directory of a file. If it contains a variable, returns the last parent directory without one.
fn directory(file: &Path) -> Option<PathBuf> {
    file.ancestors().skip(1).find(|directory| !has_variable(directory)).map(Path::to_owned)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::given::CommandLine;
    use super::*;

    const VERSION: &str =
        "configure arguments: --prefix=/p --error-log-path=/d/error.log --http-log-path=/d/access.log";

    fn found(directives: &[(&[&str], &[&str])]) -> (Vec<String>, Vec<String>) {
        let mut logs = Logs::default();
        for (path, words) in directives {
            logs.take(path, words);
        }
        let (files, dirs) = logs.finish(&BuildDefaults::read(VERSION, &CommandLine::default()).unwrap());
        let text = |paths: Vec<PathBuf>| paths.iter().map(|path| path.display().to_string()).collect();
        (text(files.into_iter().map(|log| log.path).collect()), text(dirs))
    }

    #[test]
    fn logs_of_all_blocks_are_found_once() {
        let (files, dirs) = found(&[
            (&[], &["error_log", "/a/e"]),
            (&[], &["http"]),
            (&["http"], &["access_log", "logs/x", "main"]),
            (&["http", "server"], &["access_log", "/a/e"]),
            (&["http", "server"], &["access_log", "/p/logs/x"]),
            (&["stream", "server"], &["error_log", "/s/e", "warn"]),
        ]);
        assert_eq!(files, ["/a/e", "/p/logs/x", "/s/e"]);
        assert_eq!(dirs, ["/a", "/p/logs", "/s"]);
    }

    #[test]
    fn access_log_does_not_count_as_error_log() {
        let mut logs = Logs::default();
        logs.take(&[], &["error_log", "/a/e"]);
        logs.take(&["http"], &["access_log", "/p/both"]);
        logs.take(&["http"], &["error_log", "both"]);
        let (files, _) = logs.finish(&BuildDefaults::read(VERSION, &CommandLine::default()).unwrap());
        let errors = files.into_iter().filter(|log| log.errors).map(|log| log.path);
        assert_eq!(errors.collect::<Vec<_>>(), [Path::new("/a/e")]);
    }

    #[test]
    fn default_logs_apply_if_none_are_configured() {
        assert_eq!(found(&[]).0, ["/d/error.log"]);
        assert_eq!(found(&[(&[], &["error_log", "syslog:server=x"])]).0, ["/d/error.log"]);
        assert_eq!(found(&[(&[], &["error_log", "stderr"])]).0, [""; 0]);
        let server: (&[&str], &[&str]) = (&["http", "server"], &["access_log", "off"]);
        assert_eq!(found(&[(&[], &["http"]), server]).0, ["/d/error.log", "/d/access.log"]);
        assert_eq!(found(&[(&[], &["http"]), (&["http"], &["access_log", "off"])]).0, ["/d/error.log"]);
    }

    #[test]
    fn logs_that_are_not_files_are_left_out() {
        for name in
            ["off", "stderr", "syslog:server=1.2.3.4", "memory:32m", "/dev/stdout", "/proc/self/fd/2", ""]
        {
            let (files, dirs) = found(&[(&[], &["error_log", "stderr"]), (&["http"], &["access_log", name])]);
            assert!(files.is_empty() && dirs.is_empty(), "{name}");
        }
    }

    #[test]
    fn path_with_a_variable_gives_the_directory_before_it() {
        for (name, directory) in
            [("/l/$host.log", "/l"), ("/l/$host/x/y.log", "/l"), ("${dir}x/y", "/p"), ("/$a", "/")]
        {
            let (files, dirs) = found(&[(&[], &["error_log", "stderr"]), (&["http"], &["access_log", name])]);
            assert!(files.is_empty(), "{name}");
            assert_eq!(dirs, [directory], "{name}");
        }
    }
}
