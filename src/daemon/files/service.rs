//! All that reads this host's shared files, as one service for the rules.

use super::nginx::Nginx;
use super::programs::Driver;
use super::worker::Worker;
use crate::config::files::{Readers, UNKNOWN_SERVICE};
use crate::io::checks::baseline::Baseline;
use crate::io::files::read::Stamp;
use crate::io::locked;
use haclusterd_files::host::{Rejection, Service, Sites};
use haclusterd_files::message::Inspection;
use haclusterd_files::scope::Scope;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::path::PathBuf;

pub(super) struct Services<'a> {
    worker: &'a Worker,
    scope: &'a Scope,
    name: &'static str,
    nginx: Option<Nginx<'a>>,
    /// See [`Readers::has_nginx`]. Most jobs never need to find that out.
    uses_nginx: OnceCell<bool>,
    other: Option<Driver<'a>>,
    /// The last test of this job, with the files that it has read. The pushing host would repeat it twice.
    last_test: RefCell<Option<(Stamp, Result<Sites, Rejection>)>>,
    baseline: Cell<Option<Baseline>>,
}

impl<'a> Services<'a> {
    pub(super) fn new(worker: &'a Worker, scope: &'a Scope, readers: Readers) -> Services<'a> {
        Services {
            worker,
            scope,
            name: readers.name(),
            nginx: readers.has_nginx.then(|| Nginx::new(worker, scope)),
            uses_nginx: if readers.has_commands() { OnceCell::new() } else { true.into() },
            other: readers.other.map(|program| Driver::new(worker, scope, program)),
            last_test: RefCell::default(),
            baseline: Cell::default(),
        }
    }

    fn nginx(&self) -> Option<&Nginx<'a>> {
        let runs_on_host = || {
            let reloader = self.worker.files.nginx();
            self.worker.wait(async move { reloader.runs_on_host().await })
        };
        self.nginx.as_ref().filter(|_| *self.uses_nginx.get_or_init(runs_on_host))
    }

    fn test_all(&self) -> Result<Sites, Rejection> {
        if self.nginx().is_none() && self.other.is_none() {
            return Err(Rejection::of_setup(UNKNOWN_SERVICE.into()));
        }

        let sites = self.nginx().map(Nginx::test).transpose()?.unwrap_or_default();
        self.other.iter().try_for_each(Driver::test).map_err(|rejection| self.of_other(rejection))?;
        Ok(sites)
    }

    /// Nobody knows which file the output of a command quotes.
    fn of_other(&self, rejection: Rejection) -> Rejection {
        Rejection { may_quote_own_file: !self.scope.ignore.is_empty(), ..rejection }
    }
}

impl Service for Services<'_> {
    fn name(&self) -> &str {
        self.name
    }

    fn test(&self) -> Result<Sites, Rejection> {
        let stamp = Stamp::of(self.scope);
        let known = self.last_test.take().filter(|(tested, _)| *tested == stamp);
        let result = known.map_or_else(|| self.test_all(), |(_, result)| result);
        self.last_test.replace(Some((stamp, result.clone())));
        result
    }

    fn test_unless_passed(&self) -> Result<Sites, Rejection> {
        let known = self.nginx().filter(|_| self.other.is_none()).and_then(Nginx::recall_test);
        known.map_or_else(|| self.test(), Ok)
    }

    fn reload(&self) -> Result<bool, Rejection> {
        let runs = self.nginx().map_or(Ok(false), Nginx::reload)?;
        let Some(other) = &self.other else { return Ok(runs) };

        let (stamp, loaded) = (Stamp::of(self.scope), &self.worker.files.loaded_by_other);
        *locked(loaded) = None;
        let other_runs = other.reload().map_err(|rejection| self.of_other(rejection))?;
        *locked(loaded) = other_runs.then_some(stamp);
        Ok(runs || other_runs)
    }

    fn running_sites(&self) -> Sites {
        self.nginx().map(Nginx::running_sites).unwrap_or_default()
    }

    /// Of another service than nginx, the daemon only knows its own reloads.
    fn runs_present_files(&self) -> bool {
        let loaded = *locked(&self.worker.files.loaded_by_other);
        if self.other.is_some() && loaded.is_none_or(|stamp| stamp != Stamp::of(self.scope)) {
            return false;
        }
        self.nginx().map_or(self.other.is_some(), Nginx::runs_present_files)
    }

    fn await_reading(&self) {
        let times = self
            .nginx()
            .into_iter()
            .map(Nginx::reading_time)
            .chain(self.other.iter().map(Driver::reading_time));
        std::thread::sleep(times.max().unwrap_or_default());
    }

    fn note_health(&self, counts_ports: bool) {
        self.baseline.set(Some(self.worker.wait(self.worker.files.baseline().that_holds(counts_ports))));
    }

    fn compare_health(&self) -> Result<(), String> {
        self.baseline.take().map_or(Ok(()), |baseline| self.worker.wait(baseline.compare()))
    }

    fn ask_sites(&self, only: &BTreeSet<String>, changed: &BTreeSet<PathBuf>) {
        if let Some(nginx) = self.nginx() {
            nginx.ask_sites(only, changed);
        }
    }

    fn compare_sites(&self) -> Result<usize, String> {
        self.nginx().map_or(Ok(0), Nginx::compare_sites)
    }

    fn inspect(&self, sites: &BTreeSet<String>) -> Inspection {
        self.nginx().map(|nginx| nginx.inspect(sites)).unwrap_or_default()
    }
}
