//! Restarts an nginx that has exited, once, before the node hands its VIPs over.

use super::super::http::Client;
use super::super::worker::BlockingWorker;
use super::master::Master;
use super::{Shared, liveness, public_output};
use crate::config::Restart;
use crate::config::secret::shown_command;
use crate::io::locked;
use crate::io::sys::command::{self, Invocation, RunResult};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// If nginx exits again within this time after a restart, it is not restarted again.
const MIN_RESTART_INTERVAL: Duration = Duration::from_secs(60);
/// Time beyond the command's timeout for the thread to report that the command has timed out.
const EXTRA_TIMEOUT: Duration = Duration::from_millis(100);
/// How often to test whether nginx answers again.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How to find out whether a restarted nginx answers.
pub(super) enum Test {
    Page(Arc<Client>),
    Connection(SocketAddr),
    /// It only has to run.
    Process,
}

pub(super) struct Restarter {
    restart: Restart,
    worker: BlockingWorker<(), Result<(), String>>,
    shared: Arc<Shared>,
}

impl Restarter {
    /// `name`: name of the check.
    pub(crate) fn new(name: &str, restart: &Restart, shared: Arc<Shared>) -> Restarter {
        let Restart { command, timeout } = restart.clone();
        let worker = BlockingWorker::new(&format!("{name} restart"), move |(), sender| {
            let (result, program) = match command::run(&Invocation::new(&command, None, timeout)) {
                RunResult::Exited { status, .. } if status.success() => (Ok(()), None),
                RunResult::Exited { status, output } => {
                    tracing::info!("cannot restart nginx: {output}");
                    (Err(format!("{} {}", command::describe_exit(status), public_output(&output))), None)
                }
                RunResult::NotStarted(reason) => (Err(reason), None),
                RunResult::TimedOut(program) => (Err("it did not exit in time".into()), Some(program)),
            };
            let _ = sender.send(result);
            if let Some(program) = program {
                program.terminate();
            }
        });
        Restarter { restart: restart.clone(), worker, shared }
    }

    /// Returns false if the last restart was less than a minute ago.
    pub(crate) fn may_restart(&self) -> bool {
        locked(&self.shared.restarted_at).is_none_or(|at| at.elapsed() >= MIN_RESTART_INTERVAL)
    }

    /// Runs the command, and waits until nginx runs and answers.
    pub(crate) async fn restart(&mut self, nginx: &mut Master, test: &Test) -> Result<(), String> {
        let deadline = Instant::now() + self.restart.timeout;
        *locked(&self.shared.restarted_at) = Some(Instant::now());
        let command = shown_command(&self.restart.command);
        let result = self.worker.run((), self.restart.timeout + EXTRA_TIMEOUT).await;
        let result = result.unwrap_or_else(|error| Err(error.describe("it hangs")));
        result.map_err(|reason| format!("`{command}` failed: {reason}"))?;
        while let Err(reason) = answers(nginx, test, deadline).await {
            if Instant::now() >= deadline {
                let span = humantime::format_duration(self.restart.timeout);
                return Err(format!("`{command}` did not restart it within {span}: {reason}"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        *locked(&self.shared.restarted_at) = Some(Instant::now());
        Ok(())
    }
}

/// Fails unless nginx runs and answers.
async fn answers(nginx: &mut Master, test: &Test, deadline: Instant) -> Result<(), String> {
    if !nginx.is_running().await {
        return Err("nginx is not running".into());
    }
    let left = deadline.saturating_duration_since(Instant::now()).max(POLL_INTERVAL);
    let result = match test {
        Test::Page(client) => client.ask(left).await.map(drop),
        // A firewall may block this host.
        Test::Connection(address) => liveness::connect(*address, left)
            .await
            .or_else(|failure| if failure.connected { Err(failure) } else { Ok(()) }),
        Test::Process => Ok(()),
    };
    result.map_err(|failure| failure.text)
}
