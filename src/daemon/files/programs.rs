//! HAProxy, or a service for which the operator has written commands.

use super::worker::Worker;
use crate::config::files::{Commands, Program, UNKNOWN_SERVICE, USE_COMMANDS};
use crate::io::checks::generation::{Cause, Generation};
use crate::io::checks::haproxy::Haproxy;
use crate::io::files::commands;
use crate::io::files::places::{Place, Places};
use haclusterd_files::host::Rejection;
use haclusterd_files::scope::Scope;
use rustix::process::{Pid, Signal, kill_process};
use std::cell::Cell;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

const TEST: &str = "the test command";
const RELOAD: &str = "the reload command";
/// Many commands only send a signal, so the service gets this long before it is examined.
const SIGNAL_TIME: Duration = Duration::from_millis(250);

pub(super) struct Driver<'a> {
    worker: &'a Worker,
    scope: &'a Scope,
    program: Program,
    test_time: Cell<Duration>,
    /// It was reloaded in this job. If that has ended it, the command must get the chance to bring it back.
    has_run: Cell<bool>,
}

impl<'a> Driver<'a> {
    pub(super) fn new(worker: &'a Worker, scope: &'a Scope, program: Program) -> Driver<'a> {
        Driver { worker, scope, program, test_time: Cell::default(), has_run: Cell::new(false) }
    }

    pub(super) fn test(&self) -> Result<(), Rejection> {
        let began = Instant::now();
        match &self.program {
            Program::Haproxy => {
                for Haproxy { test, environment, .. } in
                    find_haproxy(self.scope).map_err(Rejection::of_setup)?
                {
                    commands::run("HAProxy's test", &test, &environment)?;
                }
            }
            Program::Commands(commands) => {
                check_commands(commands).map_err(Rejection::of_setup)?;
                commands::run(TEST, &commands.test, &[])?;
            }
        }
        self.test_time.set(began.elapsed());
        Ok(())
    }

    /// Returns false if the service does not run.
    pub(super) fn reload(&self) -> Result<bool, Rejection> {
        match &self.program {
            Program::Haproxy => self.reload_haproxy(),
            Program::Commands(commands) => self.reload_by(&commands.reload),
        }
    }

    fn reload_haproxy(&self) -> Result<bool, Rejection> {
        for haproxy in find_haproxy(self.scope).map_err(Rejection::of_setup)? {
            let pid = haproxy.master.and_then(|pid| Pid::from_raw(pid.cast_signed()));
            let Some((pid, generation)) = pid.zip(haproxy.generation()) else { return Ok(false) };
            match self.worker.wait(async move { haproxy.unit().await }) {
                Some(unit) => {
                    commands::run("HAProxy's reload", &["systemctl".into(), "reload".into(), unit], &[])?
                }
                None => kill_process(pid, Signal::USR2)
                    .map_err(|error| Rejection::plain(format!("cannot reload HAProxy: {error}")))?,
            }
            self.await_next(generation, Cause::Daemon)?;
        }
        Ok(true)
    }

    fn reload_by(&self, command: &[String]) -> Result<bool, Rejection> {
        let baseline = self.worker.files.baseline();
        if !self.has_run.get() && self.worker.wait(baseline.finds_service_stopped()) {
            return Ok(false);
        }
        self.has_run.set(true);

        // The command cannot know whether these refuse their reload.
        let mut generations = Haproxy::all_generations();
        generations.extend(self.worker.files.nginx().generation());

        commands::run(RELOAD, command, &[])?;
        thread::sleep(SIGNAL_TIME);
        generations.into_iter().try_for_each(|generation| self.await_next(generation, Cause::Command))?;
        Ok(true)
    }

    fn await_next(&self, generation: Generation, cause: Cause) -> Result<(), Rejection> {
        self.worker.wait(generation.await_next(cause, self.test_time.get())).map_err(Rejection::plain)
    }

    /// How long the service may still read its files after a reload.
    pub(super) fn reading_time(&self) -> Duration {
        match self.program {
            Program::Haproxy => Duration::ZERO,
            Program::Commands(_) => Duration::from_secs(1) + self.test_time.get(),
        }
    }
}

pub(super) fn check_commands(Commands { test, reload }: &Commands) -> Result<(), String> {
    commands::check(TEST, test).and_then(|()| commands::check(RELOAD, reload))
}

/// This can block.
pub(super) fn find_haproxy(scope: &Scope) -> Result<Vec<Haproxy>, String> {
    let places = Places::new(scope);
    let is_shared = |file: &Path| scope.locate(file).is_some() || matches!(places.of(file), Place::Shared(_));
    let found = Haproxy::find(is_shared).map_err(|why| format!("{why}: {USE_COMMANDS}"))?;

    // It may only share its certificates.
    let is_its_own = scope.paths.iter().any(|path| path.iter().any(|part| part == "haproxy"));
    if !is_its_own && !found.iter().flat_map(|it| &it.files).any(|file| is_shared(file)) {
        return Err(UNKNOWN_SERVICE.into());
    }
    Ok(found)
}
