//! Runs a hook or a notify program. This blocks until the end of the run, so each run has its own thread.

use super::ledger::Ledger;
use super::message::Message;
use super::webhook;
use crate::config::hooks::{Deed, Hook, Program, Webhook};
use crate::io::command::{self, Account, Invocation, RunResult};
use std::time::Duration;

/// After this time, a notify program is ended. keepalived does not wait for its programs, but here they run one after the other.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a hook waits until the ledger is on the disk. A disk that takes longer hangs.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(2);

/// What to run.
pub(super) enum Run {
    /// keepalived's notify programs, one after the other.
    Programs(Vec<Program>),
    Hook {
        invocation: Invocation,
        user: Option<String>,
        pending: PendingWrite,
    },
    Webhook {
        webhook: Webhook,
        body: Vec<u8>,
        timeout: Duration,
        pending: PendingWrite,
    },
}

/// A version of the ledger that must be on the disk before a hook runs. It says that the hook must run, so that it does even if the
/// daemon crashes.
pub(super) struct PendingWrite {
    pub ledger: Ledger,
    pub version: u64,
}

impl PendingWrite {
    fn wait(&self) {
        self.ledger.wait(self.version, LEDGER_TIMEOUT);
    }
}

impl Run {
    pub fn new(hook: &Hook, message: &Message<'_>, pending: PendingWrite) -> Run {
        let (body, timeout) = (message.json(), hook.timeout);
        match &hook.deed {
            Deed::Webhook(webhook) => Run::Webhook { webhook: webhook.clone(), body, timeout, pending },
            Deed::Command(words) => {
                let environment = message.environment();
                let invocation =
                    Invocation { environment, input: body, ..Invocation::new(words, None, timeout) };
                Run::Hook { invocation, user: hook.user.clone(), pending }
            }
        }
    }

    /// Runs it, and returns once none of its processes is left. `timed_out` is called earlier, with the reason, if a program does not
    /// exit before its timeout.
    pub fn run(self, timed_out: &dyn Fn(&str)) -> Result<(), String> {
        match self {
            Run::Programs(all) => run_programs(&all, timed_out),
            Run::Hook { invocation, user, pending } => {
                pending.wait();
                run_program(invocation, user.as_deref(), timed_out)
            }
            Run::Webhook { webhook, body, timeout, pending } => {
                pending.wait();
                webhook::post(&webhook, body, timeout)
            }
        }
    }
}

/// Runs all programs, even if some of them fail.
pub(crate) fn run_programs(all: &[Program], timed_out: &dyn Fn(&str)) -> Result<(), String> {
    let run = |Program { words, user }: &Program| {
        let invocation = Invocation { read_output: false, ..Invocation::new(words, None, NOTIFY_TIMEOUT) };
        run_program(invocation, user.as_deref(), timed_out)
            .map_err(|reason| format!("{}: {reason}", words.join(" ")))
    };
    let failures: Vec<String> = all.iter().filter_map(|words| run(words).err()).collect();
    if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
}

fn run_program(invocation: Invocation, user: Option<&str>, timed_out: &dyn Fn(&str)) -> Result<(), String> {
    let account = user.map(Account::find).transpose()?;
    let invocation = Invocation { account, ..invocation };
    match command::run(&invocation) {
        RunResult::Exited { status, .. } if status.success() => Ok(()),
        RunResult::Exited { status, output } if output.is_empty() => Err(command::describe_exit(status)),
        RunResult::Exited { status, output } => Err(format!("{}: {output}", command::describe_exit(status))),
        RunResult::NotStarted(reason) => Err(reason),
        RunResult::TimedOut(program) => {
            let reason = format!("did not exit within {}", humantime::format_duration(invocation.timeout));
            timed_out(&reason);
            program.terminate(); // can take forever
            Err(reason)
        }
    }
}
