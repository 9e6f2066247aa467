//! Finds nginx and reads its configuration, again after each reload.

use super::super::worker::BlockingWorker;
use super::conf::{self, NginxInfo};
use super::loads::Sample;
use super::master::Source;
use super::processes::{self, Place};
use super::readings::{self, Reading as Passed};
use super::running::{Finder, Master, NoMaster};
use crate::config::Nginx;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::Notify;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, timeout};

/// An inspection waits this long for `nginx -T`, which then goes on in the background. A restarted daemon needs results within 3 s.
const READ_WAIT: Duration = Duration::from_secs(2);
/// How often to look for new workers while all parts pass.
const WORKERS_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout for finding nginx's processes in `/proc`.
const PROC_TIMEOUT: Duration = Duration::from_secs(1);
/// How often to search for nginx while it does not run.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// The pause between attempts to read a configuration grows to this. Each attempt can add a line to the error log.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Notified when the daemon has reloaded nginx. The files must be read at once, because the next edit would count as loaded.
pub(super) static RELOADED: Notify = Notify::const_new();

/// An nginx and its configuration.
pub(super) struct NginxState {
    /// The master, or why none was found.
    pub master: Result<Master, NoMaster>,
    /// From before the configuration was read. A worker that starts later may have a newer configuration.
    pub sample: Sample,
    pub configuration: Configuration,
}

/// What `nginx -T` has shown.
pub(super) enum Configuration {
    Read {
        info: Box<NginxInfo>,
        /// What starts nginx.
        command: Vec<String>,
        /// When the reading began.
        at: SystemTime,
    },
    /// It still runs.
    Reading,
    /// It has failed for this reason.
    Invalid(String),
    /// The daemon cannot run it as nginx was started, or cannot read its output.
    Hidden,
}

impl NginxState {
    pub(super) fn pid(&self) -> Option<u32> {
        self.master.as_ref().ok().map(|master| master.pid)
    }

    /// See [`NoMaster::SeveralBehindPort`].
    pub(super) fn is_unclear(&self) -> bool {
        self.master == Err(NoMaster::SeveralBehindPort)
    }

    /// `None`: the configuration is not known.
    pub(super) fn info(&self) -> Option<&NginxInfo> {
        match &self.configuration {
            Configuration::Read { info, .. } => Some(info),
            Configuration::Reading | Configuration::Invalid(_) | Configuration::Hidden => None,
        }
    }

    pub(super) fn is_reading(&self) -> bool {
        matches!(self.configuration, Configuration::Reading)
    }
}

/// Reads nginx's processes and configuration. Reading other processes in `/proc` can hang, as `ps` does, so threads do it.
pub(super) struct Inspector {
    masters: BlockingWorker<u64, Result<Master, NoMaster>>,
    /// When the master was last seen with the workers that are known, in [`processes::ticks`].
    seen_at: u64,
    /// The pause before the configuration is read again, if that has failed.
    retry_after: Duration,
    samples: BlockingWorker<u32, Sample>,
    reading: Option<Reading>,
    /// Why the configuration could not be read, as last logged.
    read_error: Option<String>,
    pub part_failed: Arc<Notify>,
}

/// A run of `nginx -T`, and the processes for which it was begun.
struct Reading {
    master: u32,
    sample: Sample,
    /// The error says why the configuration is [hidden](Configuration::Hidden).
    task: JoinSet<Result<Configuration, String>>,
}

impl Inspector {
    pub(super) fn new(pid_file: Option<PathBuf>, vips: Arc<[IpAddr]>) -> Inspector {
        let mut finder = Finder::default();
        let find_master = move |seen_at, result: &UnboundedSender<_>| {
            let _ = result.send(finder.find(pid_file.as_deref(), &vips, seen_at));
        };
        let take_sample = |master, result: &UnboundedSender<_>| {
            let _ = result.send(Sample::of(master));
        };
        Inspector {
            masters: BlockingWorker::new("nginx title", find_master),
            samples: BlockingWorker::new("nginx workers", take_sample),
            seen_at: 0,
            retry_after: SEARCH_INTERVAL,
            reading: None,
            read_error: None,
            part_failed: Arc::default(),
        }
    }

    /// Finds nginx and reads its configuration.
    pub(super) async fn inspect(&mut self, nginx: &Nginx) -> NginxState {
        let earlier = self.reading.take();
        let master = self.masters.run(self.seen_at, PROC_TIMEOUT).await;
        let master = master
            .unwrap_or_else(|error| Err(NoMaster::Unknown(error.describe("reading nginx's process hangs"))));
        let Ok(found) = &master else {
            return NginxState { master, sample: Sample::default(), configuration: Configuration::Hidden };
        };

        let sample = self.sample(found.pid).await;
        let is_current = |it: &Reading| it.master == found.pid && !it.sample.is_reloaded_in(&sample);
        let mut reading = earlier.filter(is_current).unwrap_or_else(|| {
            let mut task = JoinSet::new();
            task.spawn(read_configuration(nginx.clone(), found.clone()));
            Reading { master: found.pid, sample: sample.clone(), task }
        });
        let Ok(Some(result)) = timeout(READ_WAIT, reading.task.join_next()).await else {
            self.reading = Some(reading);
            return NginxState { master, sample, configuration: Configuration::Reading };
        };

        let result = result.unwrap_or_else(|error| Err(error.to_string()));
        let error = match &result {
            Ok(Configuration::Invalid(error)) | Err(error) => Some(error.clone()),
            Ok(_) => None,
        };
        if let Some(error) = error.as_ref().filter(|error| self.read_error.as_ref() != Some(error)) {
            tracing::info!(
                "cannot read nginx's configuration: {error}; its processes and sockets are still checked"
            );
        }
        self.retry_after =
            if error.is_none() { SEARCH_INTERVAL } else { RETRY_INTERVAL.min(self.retry_after * 4) };
        self.read_error = error;
        NginxState { master, sample, configuration: result.unwrap_or(Configuration::Hidden) }
    }

    /// Waits until nginx must be inspected again: it has reloaded or has no worker, a better one runs, or the last inspection has no result.
    pub(super) async fn wait_for_change(&mut self, state: &NginxState) {
        let Some(master) = state.pid() else { return tokio::time::sleep(SEARCH_INTERVAL).await };
        let is_guess = state.master.as_ref().is_ok_and(|master| master.is_guess);
        let started = Instant::now();
        let mut known = state.sample.clone();
        while !state.is_reading() && (state.info().is_some() || started.elapsed() < self.retry_after) {
            let asked_at = processes::ticks();
            let now = self.sample(master).await;
            if known.is_reloaded_in(&now) {
                return;
            }
            let has_workers = !now.workers.is_empty();
            known.advance(now);

            if has_workers {
                self.seen_at = asked_at;
            }
            if (!has_workers || is_guess)
                && !matches!(self.masters.run(self.seen_at, PROC_TIMEOUT).await, Ok(Ok(m)) if m.pid == master)
            {
                return;
            }
            tokio::select! {
                () = self.part_failed.notified() => {}
                () = RELOADED.notified() => {}
                () = tokio::time::sleep(WORKERS_INTERVAL) => {}
            }
        }
    }

    /// Without an answer from `/proc`, the sample has no workers.
    async fn sample(&mut self, master: u32) -> Sample {
        self.samples.run(master, PROC_TIMEOUT).await.unwrap_or_default()
    }
}

/// # Errors
/// Says why the configuration is [hidden](Configuration::Hidden).
async fn read_configuration(nginx: Nginx, master: Master) -> Result<Configuration, String> {
    let command = nginx.command.or(master.command);
    let command = command.ok_or("nginx runs in a container, or its program or user is not trusted")?;
    let (info, at) = match readings::after_reload(&command).await {
        Ok(Passed { info, began, .. }) => (Box::new(info), began),
        // Another user may only lack the right to read a key.
        Err(conf::Error::Failed(error))
            if rustix::process::geteuid().is_root() && master.place < Place::Container =>
        {
            return Ok(Configuration::Invalid(error));
        }
        Err(error) => return Err(error.into()),
    };

    // An nginx with mounts of its own may see other files than the daemon.
    if nginx.pid_file.is_none() && master.place < Place::Container {
        let pid_file = info.pid_file.clone();
        let named = timeout(PROC_TIMEOUT, spawn_blocking(move || Source::File(pid_file).pid())).await;
        if !matches!(named, Ok(Ok(Some(pid))) if pid == master.pid) {
            return Err(format!(
                "its pid file {} does not name process {}",
                info.pid_file.display(),
                master.pid
            ));
        }
    }
    Ok(Configuration::Read { info, command, at })
}

/// Why the files of the running nginx fail their test. `None`: they pass, or cannot be tested.
pub(crate) async fn error_in_files(nginx: &Nginx, vips: Arc<[IpAddr]>) -> Option<String> {
    let mut inspector = Inspector::new(nginx.pid_file.clone(), vips);
    loop {
        match inspector.inspect(nginx).await.configuration {
            Configuration::Reading => {}
            Configuration::Invalid(error) => return Some(error),
            Configuration::Read { .. } | Configuration::Hidden => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Kind};
    use std::assert_matches;

    /// Reads the configuration of an nginx that runs this script for `-T`, after it has printed the first header.
    async fn read(script: &str) -> Result<Configuration, String> {
        let script = format!(
            "[ $0 = -V ] && exec echo configure arguments:; echo '# configuration file /n/main:'; {script}"
        );
        let text = format!(
            "[node]\nname = 'n'\nlisten = '127.0.0.1'\n[[check]]\nkind = 'nginx'\npid_file = '/n/pid'\ncommand = ['/bin/sh', '-c', {script:?}]"
        );
        let Kind::Nginx(nginx) = Config::parse(&text, "t.toml".as_ref()).unwrap().checks.remove(0).kind
        else {
            unreachable!()
        };
        let master = Master {
            pid: 1,
            command: None,
            place: Place::Host,
            shows_files: true,
            is_usual: false,
            is_guess: false,
        };
        read_configuration(*nginx, master).await
    }

    #[tokio::test]
    async fn large_configuration_is_read_and_only_nginx_can_call_one_invalid() {
        if crate::test_support::lacks_root() {
            return;
        }

        let large = read("printf '#'; head -c 20000000 /dev/zero; echo; echo 'http { server { } }'").await;
        assert!(matches!(large, Ok(Configuration::Read { info, .. }) if info.has_server));
        assert!(matches!(read("exit 1").await, Ok(Configuration::Invalid(_))));
        assert_matches!(read("exec cat /dev/zero").await.err(), Some(why) if why.contains("printed more than"));
        assert_matches!(read("echo 'a {'").await.err(), Some(why) if why.contains("missing }"));
    }
}
