//! Questions and progress messages. Both go to standard error, so they never mix with a command's result.

use crate::cli::fail;
use std::io::{self, IsTerminal, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

pub(in crate::cli) const CANCELED: &str = "canceled; nothing has changed";

/// The option of commands that ask before they act.
#[derive(Debug, Clone, clap::Args)]
pub(in crate::cli) struct Confirmation {
    /// Do not ask; only asked on a terminal
    #[arg(short, long)]
    yes: bool,
}

impl Confirmation {
    /// Runs `action` unless the operator declines. Returns the exit code.
    pub(crate) fn then(&self, question: &str, action: impl FnOnce() -> u8) -> u8 {
        if self.agrees(question) { action() } else { fail(&CANCELED) }
    }

    /// Returns false if the operator declines.
    pub(crate) fn agrees(&self, question: &str) -> bool {
        self.yes || ask(question).unwrap_or(true)
    }
}

/// Returns true if the operator answers yes. `None`: standard input or standard error is not a terminal.
pub(in crate::cli) fn ask(question: &str) -> Option<bool> {
    // Ansible leaves the terminal of ssh as standard input, but nobody would see the question.
    (io::stdin().is_terminal() && io::stderr().is_terminal()).then(|| {
        let _ = write!(io::stderr(), "{question} [y/N] ");
        let mut answer = String::new();
        io::stdin().read_line(&mut answer).is_ok()
            && ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
    })
}

/// Runs `work`. If that takes longer than a second, says for what it is waiting, and for how long.
pub(in crate::cli) fn waiting<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let (done, is_done) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (is_terminal, mut seconds) = (io::stderr().is_terminal(), 0);
            while is_done.recv_timeout(Duration::from_secs(1)) == Err(RecvTimeoutError::Timeout) {
                seconds += 1;
                if is_terminal || seconds % 5 == 1 {
                    let _ = write!(
                        io::stderr(),
                        "waiting {what} ({seconds} s){}",
                        if is_terminal { '\r' } else { '\n' }
                    );
                }
            }
            if is_terminal && seconds > 0 {
                let _ = write!(io::stderr(), "\x1b[K");
            }
        });
        let _done = done;
        work()
    })
}
