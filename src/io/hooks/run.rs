//! Runs a hook or a notify program. This blocks until the end of the run, so each run has its own thread.

use super::ledger::Ledger;
use super::message::Message;
use super::webhook::{self, Post};
use crate::config::hooks::{Deed, Hook, Program};
use crate::config::secret::shown_command;
use crate::io::checks::nginx;
use crate::io::sys::command::{self, Account, Invocation, RunResult};
use std::time::Duration;

/// After this time, a notify program is ended. keepalived does not wait for its programs, but here they run one after the other.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(60);
/// The same for one that holds no other back. It only keeps programs that hang from piling up.
const OVERLAPPING_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long a hook waits until the ledger is on the disk. A disk that takes longer hangs.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs something, and returns once none of its processes is left. Its argument is called earlier, with the reason, if
/// a program does not exit before its timeout.
pub(super) type Run = Box<dyn FnOnce(&dyn Fn(&str)) -> Result<(), String> + Send>;

/// The run of keepalived's notify programs, one after the other.
pub(super) fn of_programs(all: Vec<Program>) -> Run {
    Box::new(move |timed_out| run_programs(&all, timed_out))
}

/// Like [`of_programs`], but a program that takes longer than `wait` goes on in the background. `name`: that of the VIP.
pub(super) fn of_overlapping(all: Vec<Program>, wait: Duration, name: String) -> Run {
    Box::new(move |_| {
        for program in all {
            let (name, (sender, ended)) = (name.clone(), std::sync::mpsc::channel());
            let work = move || {
                if let Err(reason) = run_notify(&program, OVERLAPPING_TIMEOUT, &|_| ()) {
                    tracing::warn!("{name}: a notify program failed: {reason}");
                }
                let _ = sender.send(());
            };

            let thread = std::thread::Builder::new().name("hook".into()).spawn(work);
            thread.map_err(|error| format!("cannot start a thread: {error}"))?;
            let _ = ended.recv_timeout(wait);
        }
        Ok(())
    })
}

/// The run of a hook. It first waits until this version of the ledger is on the disk. That says that the hook must
/// run, so that it does even if the daemon crashes.
pub(super) fn of_hook(hook: Hook, message: &Message<'_>, ledger: Ledger, version: u64) -> Run {
    let (input, environment) = (message.json(matches!(hook.deed, Deed::Webhook(_))), message.environment());
    Box::new(move |timed_out| {
        ledger.wait(version, LEDGER_TIMEOUT);
        match &hook.deed {
            Deed::Webhook(webhook) => webhook::post(webhook, Post::json(input), hook.timeout),
            Deed::Command(words) => run_command(&hook, words, environment, input, timed_out),
        }
    })
}

/// Runs the program of a hook.
pub(super) fn run_command(
    hook: &Hook,
    words: &[String],
    environment: Vec<(&'static str, String)>,
    input: Vec<u8>,
    timed_out: &dyn Fn(&str),
) -> Result<(), String> {
    let invocation = Invocation { environment, input, ..Invocation::new(words, None, hook.timeout) };
    run_program(invocation, hook.user.as_deref(), timed_out)
}

/// Runs all programs, even if some of them fail.
pub(crate) fn run_programs(all: &[Program], timed_out: &dyn Fn(&str)) -> Result<(), String> {
    let failures: Vec<String> =
        all.iter().filter_map(|program| run_notify(program, NOTIFY_TIMEOUT, timed_out).err()).collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
}

fn run_notify(
    Program { words, user }: &Program,
    timeout: Duration,
    timed_out: &dyn Fn(&str),
) -> Result<(), String> {
    let invocation = Invocation { read_output: false, ..Invocation::new(words, None, timeout) };
    run_program(invocation, user.as_deref(), timed_out)
        .map_err(|reason| format!("{}: {reason}", shown_command(words)))
}

pub(super) fn run_program(
    invocation: Invocation,
    user: Option<&str>,
    timed_out: &dyn Fn(&str),
) -> Result<(), String> {
    let account = user.map(Account::find).transpose()?;
    let invocation = Invocation { account, ..invocation };
    match command::run(&invocation) {
        RunResult::Exited { status, .. } if status.success() => Ok(()),
        RunResult::Exited { status, output } if output.is_empty() => Err(command::describe_exit(status)),
        RunResult::Exited { status, output } => {
            Err(format!("{}: {}", command::describe_exit(status), nginx::public_output(&output)))
        }
        RunResult::NotStarted(reason) => Err(reason),
        RunResult::TimedOut(program) => {
            let reason = format!("did not exit within {}", humantime::format_duration(invocation.timeout));
            timed_out(&reason);
            program.terminate(); // can take forever
            Err(reason)
        }
    }
}
