//! Receives the signals that a service manager or an operator sends to the daemon.

use std::io;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A signal that the daemon has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DaemonSignal {
    /// SIGTERM: systemd stops or restarts the service.
    Terminate,
    /// SIGINT: stop, and hand the VIPs over.
    Stop,
    /// SIGHUP: reload the configuration.
    Reload,
    /// SIGUSR2: stop, and leave the VIPs to the next process.
    Restart,
}

#[derive(Debug)]
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    user2: Signal,
}

impl Signals {
    /// Starts to receive signals. Call this first when the daemon starts: until then, each of these signals ends the process.
    pub fn listen() -> io::Result<Signals> {
        Ok(Signals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            user2: signal(SignalKind::user_defined2())?,
        })
    }

    /// Returns the next signal, also if it arrived before this call. Safe to cancel.
    pub async fn next(&mut self) -> DaemonSignal {
        tokio::select! {
            _ = self.terminate.recv() => DaemonSignal::Terminate,
            _ = self.interrupt.recv() => DaemonSignal::Stop,
            _ = self.hangup.recv() => DaemonSignal::Reload,
            _ = self.user2.recv() => DaemonSignal::Restart,
        }
    }
}
