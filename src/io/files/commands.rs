//! Runs the commands that test and reload a service. This blocks.

use crate::config::secret::shown_command;
use crate::io::sys::command::{self, Invocation, RunResult};
use haclusterd_files::host::Rejection;
use std::ffi::OsString;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Fails unless the daemon would run this command. `role` says what it does, such as "the test".
pub(crate) fn check(role: &str, words: &[String]) -> Result<(), String> {
    let user = command::Account::own().ids().0.to_string();
    let refusal = command::file_fault(&words[0]).map_or_else(|| command::trust(words, &user), Err);
    refusal.map_err(|why| format!("{role} cannot be run: {why}"))
}

/// The output of a command that fails can quote passwords, so events do not get it.
pub(crate) fn run(
    role: &str,
    words: &[String],
    environment: &[(OsString, OsString)],
) -> Result<(), Rejection> {
    let invocation = Invocation {
        // Caddy and Docker keep files there.
        environment: vec![("HOME", "/root".into())],
        inherited: environment.to_vec(),
        keeps_last_lines: true,
        ..Invocation::new(words, None, TIMEOUT)
    };

    let program = shown_command(words);
    match command::run(&invocation) {
        RunResult::Exited { status, .. } if status.success() => Ok(()),
        RunResult::Exited { status, output } => {
            let failure = format!("{role} has failed ({program}: {})", command::describe_exit(status));
            if output.is_empty() {
                return Err(Rejection::plain(failure));
            }
            tracing::warn!("shared files: {failure}: {}", output.replace('\n', "; "));
            let public = format!("{failure}: haclusterd's log on that host shows the error");
            Err(Rejection {
                whole: format!("{failure}\n    {}", output.replace('\n', "\n    ")),
                ..Rejection::plain(public)
            })
        }
        RunResult::NotStarted(why) => Err(Rejection::of_setup(format!("{role} cannot be run: {why}"))),
        RunResult::TimedOut(running) => {
            // That can take forever.
            let _ = std::thread::Builder::new().spawn(move || running.terminate());
            Err(Rejection::of_setup(format!(
                "{role} ({program}) has not ended within {} s",
                TIMEOUT.as_secs()
            )))
        }
    }
}
