//! Tests and reloads nginx after its files have changed.

use super::super::generation::{Cause, Generation, Server};
use super::inspector::RELOADED;
use super::processes::{self, Place};
use super::readings::{self, Reading};
use super::running::{Finder, NoMaster};
use super::{Load, conf, errors};
use crate::config::files::USE_COMMANDS;
use crate::config::{Config, Kind, Vip};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::SystemTime;
use tokio::task::spawn_blocking;

/// Maximum number of bytes that are read from an error log at a time.
const MAX_LOG: u64 = 1 << 20;

/// How to find this host's nginx: as its first check does.
#[derive(Debug, Clone)]
pub(crate) struct Reloader {
    command: Option<Vec<String>>,
    pid_file: Option<PathBuf>,
    vips: Vec<IpAddr>,
}

impl Reloader {
    pub(crate) fn new(config: &Config) -> Reloader {
        let check = config
            .checks
            .iter()
            .find_map(|it| if let Kind::Nginx(nginx) = &it.kind { Some(nginx) } else { None });
        Reloader {
            command: check.and_then(|it| it.command.clone()),
            pid_file: check.and_then(|it| it.pid_file.clone()),
            vips: config.all_vips().flat_map(Vip::ips).collect(),
        }
    }

    /// The process ID of the master, if one runs, and the command that starts nginx.
    pub(crate) async fn find(&self) -> Result<(Option<u32>, Vec<String>), String> {
        let Reloader { command, pid_file, vips } = self.clone();
        let found = spawn_blocking(move || Finder::default().find(pid_file.as_deref(), &vips, 0)).await;
        match found.map_err(|error| error.to_string())? {
            Ok(master) if master.place >= Place::Container => Err(format!(
                "nginx runs in a container: {USE_COMMANDS}, and with --path for its mounted directory"
            )),
            Ok(master) => {
                let unknown = "nginx does not run as root: write its `command` into the check of nginx";
                Ok((Some(master.pid), command.or(master.command).ok_or(unknown)?))
            }
            Err(NoMaster::NotRunning) => {
                let command = command.unwrap_or_else(|| vec!["nginx".into()]);
                conf::program_of(&command).map(|_| (None, command))
            }
            Err(why) => Err(why.to_string()),
        }
    }

    pub(crate) async fn runs_on_host(&self) -> bool {
        matches!(self.find().await, Ok((Some(_), _)))
    }

    /// Runs `nginx -T`.
    pub(crate) async fn test(&self) -> Result<Reading, String> {
        Ok(readings::read(&self.find().await?.1).await?)
    }

    /// See [`readings::recall`].
    pub(crate) async fn recall_test(&self) -> Option<Reading> {
        readings::recall(&self.find().await.ok()?.1).await
    }

    /// The present workers, also in a container. `None`: nginx does not run. This can block.
    pub(crate) fn generation(&self) -> Option<Generation> {
        let master = Finder::default().find(self.pid_file.as_deref(), &self.vips, 0).ok()?;
        Some(Generation::of(Server::Nginx, master.pid, ErrorLogs::default()))
    }

    /// When the first worker with the present configuration has started, rounded down. `None`: nginx does not run.
    /// `known`: what the check has last seen. Its workers may have crashed since.
    pub(crate) async fn loaded_at(&self, known: Option<Load>) -> Option<SystemTime> {
        let master = self.find().await.ok()?.0?;
        let oldest = move || {
            let workers = processes::children(master).into_iter().filter_map(processes::accepting);
            let oldest = workers.map(|worker| worker.started).min()?;
            let earlier = known.and_then(|load| load.started_if_current(master));
            processes::start_time(oldest.min(earlier.unwrap_or(oldest)))
        };
        spawn_blocking(oldest).await.ok()?
    }

    /// Makes nginx load its files, and waits until its old workers no longer accept connections. Returns false if it does not run.
    pub(crate) async fn reload(&self, tested: &Reading) -> Result<bool, String> {
        let (Some(master), _) = self.find().await? else { return Ok(false) };
        let logs: Vec<PathBuf> =
            tested.info.logs.iter().filter(|it| it.errors).map(|it| it.path.clone()).collect();
        let found =
            spawn_blocking(move || Generation::of(Server::Nginx, master, ErrorLogs::open(&logs))).await;
        let generation = found.map_err(|error| error.to_string())?;

        let pid = i32::try_from(master).ok().and_then(Pid::from_raw).ok_or("nginx has no process ID")?;
        kill_process(pid, Signal::HUP).map_err(|error| format!("cannot reload nginx: {error}"))?;
        readings::set_loading(true);
        generation
            .await_next(Cause::Daemon, tested.took)
            .await
            .inspect_err(|_| readings::set_loading(false))?;
        RELOADED.notify_waiters();
        Ok(true)
    }
}

/// Each is read from where it ended before a reload. The methods can block.
#[derive(Default)]
pub(in crate::io::checks) struct ErrorLogs(Vec<File>);

impl ErrorLogs {
    fn open(paths: &[PathBuf]) -> ErrorLogs {
        let mut logs = Vec::new();
        for path in paths.iter().filter(|path| path.is_file()) {
            logs.extend(File::open(path).and_then(|mut log| log.seek(SeekFrom::End(0)).map(|_| log)));
        }
        ErrorLogs(logs)
    }

    /// Why the master has refused files that pass its test, such as a changed `limit_req_zone`.
    pub(in crate::io::checks) fn refusal(&mut self, master: u32) -> Option<String> {
        for log in &mut self.0 {
            let mut bytes = Vec::new();
            let _ = log.take(MAX_LOG).read_to_end(&mut bytes);
            if let Some((_, rest)) = String::from_utf8_lossy(&bytes).split_once(&format!("[emerg] {master}#"))
            {
                let line = rest.lines().next().unwrap_or_default();
                return Some(errors::refused_reload(line.split_once(": ").map_or(line, |it| it.1)));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::super::loads::Sample;
    use super::*;
    use std::fs;
    use std::process::{Child, Command};
    use std::time::Duration;
    use tokio::time::{Instant, sleep};

    const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);
    const POLL_INTERVAL: Duration = Duration::from_millis(20);

    /// Stops nginx with its workers, also if the test fails.
    struct Running(Child);

    impl Drop for Running {
        fn drop(&mut self) {
            let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
            let _ = self.0.wait();
        }
    }

    #[tokio::test]
    async fn reload_ends_when_only_new_workers_accept_and_a_crash_is_none() {
        // nginx creates its temporary directories in /var/lib.
        if crate::test_support::lacks_root() {
            return;
        }
        if !std::path::Path::new("/usr/sbin/nginx").exists() {
            return crate::test_support::not_run("nginx is not installed");
        }

        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().to_str().unwrap();
        let file = format!("{root}/nginx.conf");
        fs::write(&file, "daemon off; pid n.pid; error_log error.log; worker_processes 2; events {}")
            .unwrap();
        let command = ["/usr/sbin/nginx", "-p", root, "-c", &file].map(String::from);
        let reloader = Reloader {
            command: Some(command.to_vec()),
            pid_file: Some(dir.path().join("n.pid")),
            vips: Vec::new(),
        };
        assert_eq!(reloader.loaded_at(None).await, None);

        let nginx = Running(Command::new(&command[0]).args(&command[1..]).spawn().unwrap());
        let end = Instant::now() + RELOAD_TIMEOUT;
        while processes::children(nginx.0.id()).len() < 2 {
            assert!(Instant::now() < end);
            sleep(POLL_INTERVAL).await;
        }
        let master = nginx.0.id();
        while !processes::is_idle(master) {
            assert!(Instant::now() < end);
            sleep(POLL_INTERVAL).await;
        }
        let first = Sample::of(master);
        let load = Some(first.load(master));
        let tested = reloader.test().await.unwrap();
        let before = SystemTime::now();
        assert!(reloader.loaded_at(None).await.unwrap() <= before);

        // More than `loaded_at` rounds down.
        sleep(Duration::from_millis(50)).await;
        for worker in &first.workers {
            kill_process(Pid::from_raw(worker.cast_signed()).unwrap(), Signal::KILL).unwrap();
        }
        while processes::children(master).iter().filter(|pid| !first.workers.contains(pid)).count() < 2 {
            assert!(Instant::now() < end);
            sleep(POLL_INTERVAL).await;
        }
        let respawned = Sample::of(master);
        assert!(!first.is_reloaded_in(&respawned));
        assert!(reloader.loaded_at(load).await.unwrap() <= before);

        assert_eq!(reloader.reload(&tested).await, Ok(true));
        assert!(respawned.workers.into_iter().all(|pid| processes::accepting(pid).is_none()));
        assert!(first.is_reloaded_in(&Sample::of(master)));
        assert!(reloader.loaded_at(load).await.unwrap() > before);
    }
}
