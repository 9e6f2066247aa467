//! Finds, tests and reloads HAProxy after its files have changed.
//!
//! Any process can call itself `haproxy`, and the daemon runs its program as root. So it only trusts masters that fully belong to root.

use super::generation::{Generation, Server};
use super::nginx::processes::{self, Place, State};
use super::nginx::reload::ErrorLogs;
use crate::config::files::HAPROXY_PATH;
use crate::io::sys::systemd;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

const PROGRAM: &str = "haproxy";
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// These begin the names of the variables that would make a test act as a master that reloads.
const OWN_VARIABLES: [&str; 3] = ["HAPROXY_MWORKER", "HAPROXY_PROCESSES", "HAPROXY_STARTUPLOGS_FD"];

/// One HAProxy of this host. All its methods can block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Haproxy {
    /// `None`: it does not run.
    pub master: Option<u32>,
    /// The files and directories of its `-f` arguments.
    pub files: Vec<PathBuf>,
    /// The command that tests them.
    pub test: Vec<String>,
    /// The files can name these variables.
    pub environment: Vec<(OsString, OsString)>,
}

impl Haproxy {
    /// Those that read shared files. Without any, all others, or else the stopped one of the package.
    pub(crate) fn find(is_shared: impl Fn(&Path) -> bool) -> Result<Vec<Haproxy>, String> {
        let masters = first_processes();
        let all: Vec<Haproxy> = masters.iter().filter_map(|pid| Haproxy::running(*pid)).collect();
        if all.is_empty() && !masters.is_empty() {
            return Err("HAProxy runs in a container, without -W, or not as root".into());
        }

        let (sharing, others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|it| it.files.iter().any(|file| is_shared(file)));
        Ok([sharing, others]
            .into_iter()
            .find(|it| !it.is_empty())
            .unwrap_or_else(|| vec![Haproxy::stopped()]))
    }

    fn running(master: u32) -> Option<Haproxy> {
        let words = strings_of(master, "cmdline")?;
        let words: Vec<&str> = words.iter().filter_map(|word| word.to_str()).collect();
        let is_master =
            words.iter().any(|word| word.starts_with("-W")) || !processes::children(master).is_empty();
        if !is_master || processes::place(master) != Place::Host {
            return None;
        }

        let program = processes::trusted_program(master, &[PROGRAM])?;
        let directory = fs::read_link(format!("/proc/{master}/cwd")).ok()?;
        let (files, test) = test_of(program, &directory, &words);

        let mut environment = Vec::new();
        for variable in strings_of(master, "environ")? {
            let Some(at) = variable.as_bytes().iter().position(|byte| *byte == b'=') else { continue };
            let (name, value) = (&variable.as_bytes()[..at], &variable.as_bytes()[at + 1..]);
            if !OWN_VARIABLES.iter().any(|own| name.starts_with(own.as_bytes())) {
                environment.push((OsStr::from_bytes(name).into(), OsStr::from_bytes(value).into()));
            }
        }
        Some(Haproxy { master: Some(master), files, test, environment })
    }

    /// Red Hat's unit also reads `conf.d`, and Debian's does if it is told to.
    fn stopped() -> Haproxy {
        let more = format!("{HAPROXY_PATH}/conf.d");
        let main = format!("{HAPROXY_PATH}/haproxy.cfg");
        let mut words = vec!["-f", &main];
        if Path::new(&more).is_dir() {
            words.extend(["-f", &more]);
        }
        let (files, test) = test_of(PROGRAM.into(), Path::new("/"), &words);
        Haproxy { master: None, files, test, environment: Vec::new() }
    }

    /// The present workers. `None`: it does not run. Waits for a start or a reload, which may have read the old files.
    pub(crate) fn generation(&self) -> Option<Generation> {
        let (master, end) = (self.master?, Instant::now() + START_TIMEOUT);
        while (processes::children(master).is_empty() || !processes::is_idle(master))
            && processes::state(master) != State::Exited
            && Instant::now() < end
        {
            thread::sleep(Duration::from_millis(10));
        }
        Some(Generation::of(Server::Haproxy, master, ErrorLogs::default()))
    }

    /// The present workers of all masters, also in containers. That only reads `/proc`, so it needs no trust.
    pub(crate) fn all_generations() -> Vec<Generation> {
        let masters = first_processes().into_iter().filter(|pid| !processes::children(*pid).is_empty());
        masters.map(|master| Generation::of(Server::Haproxy, master, ErrorLogs::default())).collect()
    }

    /// The unit whose reload is that of this master. It may do more than send the signal, such as save the servers' states.
    pub(crate) async fn unit(&self) -> Option<String> {
        systemd::unit_with_main_process(self.master?).await
    }
}

/// The processes of HAProxy that are not workers. One that only has a network of its own serves other clients.
fn first_processes() -> Vec<u32> {
    let is_first =
        |stat: processes::Stat| stat.state != State::Exited && processes::name(stat.parent) != PROGRAM;
    let is_elsewhere =
        |pid| processes::place(pid) == Place::OwnNetwork && !processes::has_own_namespace(pid, "pid");
    let named = processes::all().filter(|pid| processes::name(*pid) == PROGRAM);
    named.filter(|pid| processes::stat(*pid).is_some_and(is_first) && !is_elsewhere(*pid)).collect()
}

fn strings_of(pid: u32, file: &str) -> Option<Vec<OsString>> {
    let bytes = fs::read(format!("/proc/{pid}/{file}")).ok()?;
    let strings = bytes.split(|byte| *byte == 0).filter(|it| !it.is_empty());
    Some(strings.map(|it| OsStr::from_bytes(it).into()).collect())
}

/// Returns the files that a master with these arguments reads, and the command that tests them.
fn test_of(program: String, directory: &Path, words: &[&str]) -> (Vec<PathBuf>, Vec<String>) {
    let mut test = vec![program, "-c".into(), "-C".into(), directory.display().to_string()];
    let (options, rest) = words.split_at(words.iter().position(|it| *it == "--").unwrap_or(words.len()));

    let mut files = Vec::new();
    for [option, value] in options.array_windows() {
        match *option {
            "-f" => files.push(directory.join(value)),
            "-L" => test.extend(["-L".into(), (*value).into()]),
            _ => {}
        }
    }
    files.extend(rest.iter().skip(1).map(|file| directory.join(file)));
    test.extend(files.iter().flat_map(|file| ["-f".into(), file.display().to_string()]));
    (files, test)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_gets_the_files_and_the_peer_name_but_stops_no_worker() {
        let words = "haproxy -sf 7 -x sockpair@4 -Ws -f a.cfg -L lb1 -p /run/pid -f /etc/conf.d -- /b.cfg";
        let (files, test) = test_of("haproxy".into(), Path::new("/srv"), &Vec::from_iter(words.split(' ')));
        assert_eq!(files, ["/srv/a.cfg", "/etc/conf.d", "/b.cfg"].map(PathBuf::from));
        assert_eq!(test.join(" "), "haproxy -c -C /srv -L lb1 -f /srv/a.cfg -f /etc/conf.d -f /b.cfg");
    }
}
