//! Runs a program of the operator. The check passes if the program exits with 0.

use super::servers;
use super::worker::BlockingWorker;
use crate::config::{Check, ProgramRules, Script};
use crate::engine::health::Outcome;
use crate::io::sys::command::{self, Account, Invocation, RunResult};
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::Interval;

/// Time beyond the program's timeout for the thread to report that the program has timed out.
const EXTRA_TIMEOUT: Duration = Duration::from_millis(100);
/// The exit code that means weight 0, as with keepalived's `misc_dynamic`.
const WEIGHT_OFFSET: i32 = 2;

pub(super) struct Checker {
    worker: BlockingWorker<(), Outcome>,
    timeout: Duration,
}

impl Checker {
    pub(crate) fn new(check: &Check, script: Script) -> Checker {
        let timeout = check.timeout;
        let mut has_passed = false;
        let worker = BlockingWorker::new(&check.name, move |(), result| {
            run(&script, timeout, &mut has_passed, result)
        });
        Checker { worker, timeout }
    }
}

impl super::Checker for Checker {
    async fn next(&mut self, schedule: &mut Interval) -> Outcome {
        schedule.tick().await;
        let result = self.worker.run((), self.timeout + EXTRA_TIMEOUT).await;
        result.unwrap_or_else(|error| Outcome::Fail(error.describe("the previous run has not exited yet")))
    }
}

fn run(script: &Script, timeout: Duration, has_passed: &mut bool, result: &UnboundedSender<Outcome>) {
    let account = match Account::find(&script.user) {
        Ok(account) => account,
        Err(refusal) => return drop(result.send(Outcome::Fail(refusal.into()))),
    };
    // keepalived's scripts may leave programs in the background that go on writing.
    let is_strict = command::rules() == ProgramRules::Strict;
    let invocation =
        Invocation { read_output: is_strict, ..Invocation::new(&script.command, Some(account), timeout) };
    let (reason, program) = match command::run(&invocation) {
        RunResult::Exited { status, .. } if status.success() => {
            *has_passed = true;
            return drop(result.send(Outcome::Pass));
        }
        RunResult::Exited { status, .. } if script.sets_weight && status.code() >= Some(WEIGHT_OFFSET) => {
            return drop(result.send(Outcome::Number(status.code().unwrap_or_default() - WEIGHT_OFFSET)));
        }
        RunResult::Exited { status, output } if output.is_empty() => (command::describe_exit(status), None),
        RunResult::Exited { status, output } => {
            (format!("{}: {}", command::describe_exit(status), super::nginx::public_output(&output)), None)
        }
        RunResult::NotStarted(reason) if !is_strict => {
            return drop(
                result.send(Outcome::Warn(format!("does not run, and passes as in keepalived: {reason}"))),
            );
        }
        RunResult::NotStarted(reason) => (reason, None),
        RunResult::TimedOut(program) => {
            (format!("did not exit within {}", humantime::format_duration(timeout)), Some(program))
        }
    };
    // keepalived counts such a script as passed without running it, so it may never have worked.
    let outcome = if !is_strict && !*has_passed && command::missing_first_line(&script.command[0]).is_some() {
        Outcome::Warn(format!(
            "{reason}, but passes as in keepalived: {} does not begin with #!",
            script.command[0]
        ))
    } else if program.is_none() && misses_server(script) {
        Outcome::NoServer(reason)
    } else {
        Outcome::Fail(reason)
    };
    // Report the failure first, because ending the program can take forever.
    let _ = result.send(outcome);
    if let Some(program) = program {
        program.terminate();
    }
}

/// Whether the script asks for a known server, and that does not run. The script may only lack the rights to see it.
fn misses_server(script: &Script) -> bool {
    let words: Vec<&str> = script.command.iter().map(String::as_str).collect();
    servers::named_server(&words).is_some_and(|server| !servers::runs(server))
}
