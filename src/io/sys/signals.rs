//! Receives the signals that a service manager or an operator sends to the daemon.

use std::io;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A signal that the daemon has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DaemonSignal {
    /// SIGTERM: systemd stops or restarts the service.
    Terminate,
    /// SIGINT: stop, and hand the VIPs over.
    Stop,
    /// SIGHUP: reload the configuration.
    Reload,
    /// SIGUSR2: stop, and leave the VIPs to the next process. keepalived writes its statistics instead.
    Restart,
    /// SIGUSR1: keepalived writes its state.
    Data,
    /// keepalived writes both as JSON.
    Json,
    /// keepalived writes its statistics, and resets them.
    ClearStatistics,
}

/// The numbers of keepalived's real-time signals, with glibc: SIGRTMIN+2 and SIGRTMAX-1.
pub(crate) const JSON: i32 = 36;
pub(crate) const CLEAR_STATISTICS: i32 = 63;

#[derive(Debug)]
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    user2: Signal,
    user1: Signal,
    json: Signal,
    clear: Signal,
}

/// Keeps the signals that do not stop keepalived from ending this process before [`Signals::listen`].
pub(crate) fn ignore_until_listening() -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _entered = runtime.enter();
    // A handler stays when its receiver is gone.
    [libc::SIGHUP, libc::SIGUSR1, libc::SIGUSR2, JSON, CLEAR_STATISTICS]
        .into_iter()
        .try_for_each(|number| signal(SignalKind::from_raw(number)).map(drop))
}

impl Signals {
    /// Starts to receive signals. Call this first when the daemon starts: until then, each of these signals ends the process.
    pub(crate) fn listen() -> io::Result<Signals> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            user2: signal(SignalKind::user_defined2())?,
            user1: signal(SignalKind::user_defined1())?,
            json: signal(SignalKind::from_raw(JSON))?,
            clear: signal(SignalKind::from_raw(CLEAR_STATISTICS))?,
        })
    }

    /// Returns the next signal, also if it arrived before this call. Safe to cancel.
    pub(crate) async fn next(&mut self) -> DaemonSignal {
        tokio::select! {
            _ = self.terminate.recv() => DaemonSignal::Terminate,
            _ = self.interrupt.recv() => DaemonSignal::Stop,
            _ = self.hangup.recv() => DaemonSignal::Reload,
            _ = self.user2.recv() => DaemonSignal::Restart,
            _ = self.user1.recv() => DaemonSignal::Data,
            _ = self.json.recv() => DaemonSignal::Json,
            _ = self.clear.recv() => DaemonSignal::ClearStatistics,
        }
    }
}
