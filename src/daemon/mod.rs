//! The daemon connects the engine, which makes all decisions, to [`crate::io`], which does all input and output.
//!
//! It has two main threads, which exchange messages through bounded queues:
//! - The *core thread* runs the engine, the transport, netlink and the packet sockets. It never waits for anything
//!   else, so a slow disk, a check that hangs or an operator's command cannot delay an advert.
//! - The *background thread* runs gossip, checks, hooks, the control socket, joins and signals, and reads and writes
//!   files.
//!
//! Work that can block has a thread of its own:
//!
//! | Thread | Task |
//! |---|---|
//! | `fence`, `fence-extras` | write and repair the nftables tables; test the kernel once |
//! | `connections`, `resets` | lists, forwards and resets clients' connections |
//! | `renewals`, `lists` | renew addresses and routes; read kernel tables. Both may wait for the RTNL lock |
//! | `clients` | watches new connections, while other nodes cannot connect to this owner |
//! | `services` | IPVS, and the checks of real servers |
//! | `files` | one for each push, conversation and round of the shared files |
//! | `cloud` | calls to clouds |
//! | `virtual-macs` | interfaces with a virtual MAC address |
//! | `arp-ignore` | notes, changes and restores that setting |
//! | `seeds` | one for each lookup of the names in `seeds` |
//! | `close` | one for each packet socket that is closed |
//! | `load` | reads the program into RAM, and then ends |
//! | `journal`, `events`, `hooks.json`, tracing's appender | each writes its file |
//! | `hook`, `mail`, `fifo`, `alert` | one for each run of a hook, and each delivery |
//! | named after a check | the parts of that check that use files or programs |
//! | tokio's blocking pool | state files and name lookups |

mod background;
pub(crate) mod cluster;
mod control;
pub(crate) mod core;
mod error;
pub(crate) mod failure;
mod files;
mod handles;
pub(crate) mod keepalived;
mod options;
pub(crate) mod report;
pub(crate) mod settings;
pub(crate) mod start;
mod state_writer;
mod workers;

use self::core::lateness;
use self::core::queues::QueueSender;
pub(crate) use self::error::DaemonError;
pub(crate) use self::options::{End, Options};
use self::start::Start;
use crate::config::Config;
use crate::io::cluster::quic::Transport;
use crate::io::hooks::setup;
use crate::io::sys::signals::Signals;
use crate::io::sys::{command, realtime};
use haclusterd_journal::{Recorder, Writing};
use std::path::Path;
use std::time::Duration;
use tokio::sync::oneshot;

/// Messages from peers that can wait for the core thread: a report of connections for each VIP, and as many others.
/// That is about 100 ms of work. Messages that do not fit are dropped and counted.
const CORE_NETWORK_QUEUE_SIZE: usize = 2048;
/// Messages from this host that can wait for the core thread: several for each VIP of the largest configuration.
const CORE_LOCAL_QUEUE_SIZE: usize = 8192;
/// If the lease is at most this long, the daemon checks before it starts whether this host wakes threads in time.
const MAX_CHECKED_LEASE: Duration = Duration::from_millis(200);
/// How long the daemon waits at its end for files that are still being written.
const FINAL_WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// Messages from peers that can wait for the background thread. Gossip repeats what is lost.
const BACKGROUND_NETWORK_QUEUE_SIZE: usize = 256;
/// Messages from the core thread that can wait for the background thread. They are not repeated, and each VIP causes up to
/// five in a move. So this is enough for six moves of all VIPs.
const BACKGROUND_LOCAL_QUEUE_SIZE: usize = 32 * 1024;
/// Idle blocking threads never end. glibc can give each new thread another arena, and each arena keeps the 9 MB that it
/// takes to store a full history.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_secs(0xffff_ffff);

/// Runs the daemon until a signal or `haclusterd leave` ends it.
///
/// # Errors
/// If it cannot start, for example because of the configuration, a missing capability or a second daemon; or if one of
/// its threads fails.
pub(crate) fn run(options: Options) -> Result<End, DaemonError> {
    let runtime = background_runtime()?;
    let socket = options.socket.clone();
    let result = runtime.block_on(async {
        let signals = Signals::listen()?;
        let start = Start::prepare(options)?;
        if start.saved_state.is_none() {
            check_wakeup_delay(&start.config);
        }
        let (core, inbox) = QueueSender::new(CORE_LOCAL_QUEUE_SIZE, CORE_NETWORK_QUEUE_SIZE);
        let (background, work) = QueueSender::new(BACKGROUND_LOCAL_QUEUE_SIZE, BACKGROUND_NETWORK_QUEUE_SIZE);
        // Before the core thread starts: a second daemon with this socket must fail before it removes the first one's
        // addresses.
        let server = crate::io::api::control::Server::bind(&start.options.socket)?;
        keepalived::migration::Running::store(&start.options);
        command::set_rules(start.config.program_rules);
        if std::env::var_os(command::CONTINUES).is_none() {
            setup::change(&[], &start.config.setups);
        }
        let (ready, started) = oneshot::channel::<Result<Transport, DaemonError>>();
        let (end_sender, ended) = oneshot::channel();
        let (journal, writing) = start_journal(start.options.journal.as_deref());
        let args = core::thread::CoreArgs {
            config: start.config.clone(),
            identity: start.identity.clone(),
            engine: start.engine.clone(),
            voters: start.cluster.newest.document.voters.clone(),
            saved_state: start.saved_state.clone(),
            socket: start.options.socket.clone(),
            state_dir: start.options.state_dir.clone(),
            journal,
            sender: core.clone(),
            background,
            unreadable: start.unreadable.clone(),
        };
        let thread = std::thread::Builder::new()
            .name("core".into())
            .spawn(move || core::thread::run(args, inbox, ready, end_sender))?;
        let transport = started.await.map_err(|_| DaemonError::CoreEnded)??;
        failure::forget(&socket);
        let result =
            background::run(start, transport, background::CoreHandle { core, work, ended, signals }, server)
                .await;
        let core = thread.join();
        if let Some(writing) = writing {
            writing.finish();
        }
        core.map_err(|_| DaemonError::CoreEnded)?;
        result
    });
    // Do not wait longer for a write to a disk that hangs.
    runtime.shutdown_timeout(FINAL_WRITE_TIMEOUT);
    result.inspect_err(|error| failure::store(&socket, error))
}

/// Warns if the lease is short and this host wakes threads too late for it. Not called if leases can be
/// resumed, because they would expire during the measurement, which takes a third of a second.
fn check_wakeup_delay(config: &Config) {
    let timers = config.cluster.timers;
    if timers.lease > MAX_CHECKED_LEASE {
        return;
    }
    let late = realtime::wakeup_delay(config.node.realtime);
    let limit = timers.lateness();
    tracing::debug!("threads wake up to {} us late (p99.9)", late.as_micros());
    if late > limit {
        let why = lateness::overload_message(late, limit, config.node.realtime);
        tracing::warn!("the lease of {} ms is too short for this host: {why}", timers.lease.as_millis());
    }
}

/// Starts recording the engine's inputs. If the file cannot be written, the daemon runs without a journal.
fn start_journal(path: Option<&Path>) -> (Recorder, Option<Writing>) {
    let Some(path) = path else { return (Recorder::default(), None) };
    match haclusterd_journal::record(path) {
        Ok((recorder, writing)) => (recorder, Some(writing)),
        Err(error) => {
            tracing::warn!(
                "cannot record a journal in {}: {error}; choose a file in an existing directory with free \
                 space",
                path.display()
            );
            (Recorder::default(), None)
        }
    }
}

fn background_runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(2)
        .thread_keep_alive(BLOCKING_THREAD_KEEP_ALIVE)
        .build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_blocking_thread_is_used_again() {
        let runtime = background_runtime().unwrap();
        let thread = || runtime.block_on(runtime.spawn_blocking(|| std::thread::current().id())).unwrap();
        let first = thread();
        // By default, tokio ends it after 10 s.
        std::thread::sleep(Duration::from_secs(11));
        assert_eq!(thread(), first);
    }
}
