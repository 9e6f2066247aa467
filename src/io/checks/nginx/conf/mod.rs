//! Reads nginx's configuration: its pid file, its logs, and the addresses on which it listens.
//!
//! `nginx -T` prints the configuration, but also tests it: it opens every log, creates a missing pid file (empty), and listens for a
//! moment on every address that is free. So it must run rarely, and not while nginx is starting.
//!
//! * `run`: runs nginx. `given`: options on its command line. `built`: defaults from `nginx -V`.
//! * `dump`: the files in the output of `nginx -T`. `lexer`, `lua`: split a file into directives. `walk`: follows the includes.
//! * `listen`, `servers`: where nginx listens. `stream`: where it passes connections on. `logs`: its log files.

mod built;
mod dump;
mod given;
mod lexer;
mod listen;
mod logs;
mod lua;
mod run;
mod servers;
mod stream;
#[cfg(test)]
mod tests;
mod walk;

pub(super) use run::program_of;
pub(crate) use servers::{Site, SiteTls};

use crate::io::sys::heap::Loan;
use built::BuildDefaults;
use dump::Dump;
use given::CommandLine;
use logs::Logs;
use servers::{Inherited, Server, Servers};
use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use stream::Targets;
use walk::walk;

/// Reading a configuration needs about this many bytes for each of its own.
const PARSER_MEMORY: usize = 16;
/// nginx's own default.
pub(crate) const WORKER_CONNECTIONS: u32 = 512;

/// What the checks need to know of nginx's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NginxInfo {
    pub pid_file: PathBuf,
    /// The files that nginx logs to, except those with variables in their path.
    pub logs: Vec<Log>,
    /// The directories of all logs, in which nginx must be able to write.
    pub log_dirs: Vec<PathBuf>,
    /// Maximum number of connections of one worker.
    pub worker_connections: u32,
    /// The addresses at which a connection without data is harmless, the best first. They can be wildcards.
    pub endpoints: Vec<SocketAddr>,
    /// All addresses on which the `http` block listens. They can be wildcards.
    pub http_sockets: Vec<SocketAddr>,
    /// The same for HTTP/3.
    pub quic_sockets: Vec<SocketAddr>,
    /// There is a `server` block.
    pub has_server: bool,
    pub outline: Arc<Outline>,
}

/// What the hosts compare of a configuration, and where it comes from.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Outline {
    pub sites: Vec<Site>,
    /// Of all files, except those that belong to the host.
    pub digest: u64,
    pub files: Vec<PathBuf>,
    /// A hash of each file's text, in the order of `files`.
    pub digests: Vec<u64>,
    /// Those of `files` that belong to the host: they are in `local/` or `modules-enabled/`, beside the main file, or only such files include them.
    pub host_files: Vec<PathBuf>,
    /// The files of certificates and keys, except those with variables in their path.
    pub certificates: Vec<PathBuf>,
    /// The certificates and keys, and the directories in which a new file could be included.
    pub other_paths: Vec<PathBuf>,
}

impl Outline {
    /// The files that do not belong to the host, with their digests.
    pub(crate) fn compared_files(&self) -> Vec<(PathBuf, u64)> {
        let host_files: HashSet<&PathBuf> = self.host_files.iter().collect();
        let all = self.files.iter().cloned().zip(self.digests.iter().copied());
        all.filter(|(file, _)| !host_files.contains(file)).collect()
    }
}

/// A file that nginx logs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Log {
    pub path: PathBuf,
    /// It is an error log, and not an access log too. An access log contains text from clients.
    pub errors: bool,
}

/// Why nginx's configuration is not known.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Error {
    /// nginx would not start: it cannot be run, refuses its files, or does not finish their test.
    Failed(String),
    /// The files have passed their test, but the output is too long, or this program does not understand it.
    Unreadable(String),
}

impl From<Error> for String {
    fn from(error: Error) -> String {
        let (Error::Failed(text) | Error::Unreadable(text)) = error;
        text
    }
}

/// Runs `command` with `-V` and with `-T`, and reads nginx's configuration from the output.
pub(crate) async fn find(command: &[String], timeout: Duration) -> Result<NginxInfo, Error> {
    let (version, dump) = run::version_and_dump(command, timeout).await?;
    // With thousands of sites, this takes too long for a thread that runs checks.
    let command = command.to_vec();
    let result = tokio::task::spawn_blocking(move || {
        let memory = Loan::default();
        memory.note(PARSER_MEMORY * dump.len());
        read(&command, &version, dump)
    })
    .await;
    result.unwrap_or_else(|error| Err(error.to_string())).map_err(Error::Unreadable)
}

/// Reads the configuration from the output of `nginx -V` and `nginx -T`. `command`: the command that starts nginx. This can block.
pub(crate) fn read(command: &[String], version: &str, dump: impl AsRef<[u8]>) -> Result<NginxInfo, String> {
    let command_line = CommandLine::read(command);
    let defaults = BuildDefaults::read(version, &command_line)?;
    let dump = Dump::read(dump.as_ref())?;
    let mut collected = Collected::default();
    let of_host =
        walk(&dump, &command_line.directives, |file, path, words| collected.take(&dump, file, path, words))?;
    Ok(collected.finish(&defaults, &dump, &of_host))
}

/// Collects directives while the configuration is read.
#[derive(Default)]
struct Collected {
    pid: Option<String>,
    worker_connections: Option<u32>,
    logs: Logs,
    servers: Vec<Server>,
    /// By the name of the outermost block.
    inherited: HashMap<String, Inherited>,
    targets: Targets,
    /// The files of certificates and keys. They can be relative.
    certificates: Vec<PathBuf>,
    /// The directories of the patterns in `include` directives. They can be relative.
    included_dirs: Vec<PathBuf>,
}

impl Collected {
    /// Takes a directive of `file`. `path`: names of the blocks that contain it, from the outermost one. `words`: its name and arguments.
    fn take(&mut self, dump: &Dump, file: &str, path: &[&str], words: &[&str]) {
        self.targets.take(path, words);
        if path.last() == Some(&"map") {
            return;
        }

        self.logs.take(path, words);
        match words {
            ["ssl_certificate" | "ssl_certificate_key", file] if !file.contains(['$', ':']) => {
                self.certificates.push(file.into())
            }
            ["include", pattern] => {
                let fixed = pattern.split_once(['*', '?', '[']).map(|(fixed, _)| fixed);
                self.included_dirs
                    .extend(fixed.map(|it| it.rsplit_once('/').map_or("", |(dir, _)| dir).into()));
            }
            _ => {}
        }

        match (path, words) {
            ([], ["pid", file]) => self.pid = Some((*file).into()),
            (["events"], ["worker_connections", count]) => self.worker_connections = count.parse().ok(),
            ([block], ["server"]) => {
                self.servers.push(Server::new(block, file.as_ref(), dump.is_host_file(file)))
            }
            ([block], words) => self.inherited.entry((*block).into()).or_default().take(words),
            ([_, "server"], words) => {
                if let Some(server) = self.servers.last_mut() {
                    server.take(words);
                }
            }
            (["http", "server", ..], words) => {
                if let Some(server) = self.servers.last_mut() {
                    server.rate_limit.take(words);
                }
            }
            _ => {}
        }
    }

    /// `of_host`: the files that only the host's own files include.
    fn finish(self, defaults: &BuildDefaults, dump: &Dump, of_host: &[&str]) -> NginxInfo {
        let dir = dump.directory();
        let names = dump.files.iter().map(|file| &*file.name);
        let other_paths = self.certificates.iter().chain(&self.included_dirs);
        let outline = Outline {
            sites: Servers::new(&self.servers, &self.inherited, dir).sites(&self.targets),
            digest: dump.digest(),
            files: names.clone().map(PathBuf::from).collect(),
            digests: dump.files.iter().map(dump::File::digest).collect(),
            host_files: names
                .filter(|name| dump.is_host_file(name) || of_host.contains(name))
                .map(PathBuf::from)
                .collect(),
            certificates: unique(self.certificates.iter().map(|path| dir.join(path))),
            other_paths: unique(other_paths.map(|path| dir.join(path))),
        };
        let (logs, log_dirs) = self.logs.finish(defaults);
        NginxInfo {
            pid_file: defaults.path(self.pid.as_deref().unwrap_or(&defaults.pid)),
            logs,
            log_dirs,
            worker_connections: self.worker_connections.unwrap_or(WORKER_CONNECTIONS),
            endpoints: servers::endpoints(&self.servers),
            http_sockets: servers::http_sockets(&self.servers),
            quic_sockets: servers::quic_sockets(&self.servers),
            has_server: !self.servers.is_empty(),
            outline: Arc::new(outline),
        }
    }
}

/// Returns the items in the same order, without duplicates.
fn unique<T: Clone + Eq + Hash>(items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut seen = HashSet::new();
    items.into_iter().filter(|item| seen.insert(item.clone())).collect()
}
