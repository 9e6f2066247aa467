//! Notices a graceful stop (QUIT). nginx then closes its ports at once, but its master lives until the last download has ended.
//!
//! No event reports a closed socket, so this polls one of the master's descriptors. That costs one system call.

use super::super::worker::BlockingWorker;
use super::processes;
use crate::io::locked;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The same while no client reaches this host.
const BACKUP_INTERVAL: Duration = Duration::from_secs(1);
/// The workers close their copies of the sockets a moment after the master. From this pause, it doubles up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Says how often the descriptor is polled.
#[derive(Debug, Default)]
pub(in crate::io::checks) struct Pace {
    is_backup: Mutex<bool>,
    changed: Condvar,
}

impl Pace {
    pub(in crate::io::checks) fn set_serving(&self, is_serving: bool) {
        *locked(&self.is_backup) = !is_serving;
        self.changed.notify_all();
    }

    /// Blocks until the next poll. One is due at once when the host gets a VIP.
    fn wait(&self) {
        let is_backup = locked(&self.is_backup);
        let interval = if *is_backup { BACKUP_INTERVAL } else { POLL_INTERVAL };
        drop(self.changed.wait_timeout(is_backup, interval));
    }
}

enum Ports {
    /// The master listens on this descriptor, whose socket has this inode.
    Open(PathBuf, u32),
    /// The master has no TCP port, or the daemon may not see it.
    Unknown,
    Closed,
}

/// Returns when the master has closed its ports, and no other nginx has inherited them.
pub(super) async fn until_closed(master: u32, pace: Arc<Pace>) {
    let mut worker = BlockingWorker::new("nginx ports", move |(), result| {
        watch(master, &pace, || !result.is_closed());
        let _ = result.send(());
    });
    // Without a thread, the other parts of the check notice the stop.
    if worker.run((), Duration::MAX).await.is_err() {
        std::future::pending().await
    }
}

/// Blocks until the ports are closed, or until nobody waits for that.
fn watch(master: u32, pace: &Pace, is_awaited: impl Fn() -> bool) {
    let (mut inodes, mut pause) = (Vec::new(), FIRST_PAUSE);
    while is_awaited() {
        match look(master, &mut inodes) {
            Ports::Closed => return,
            Ports::Open(descriptor, inode) => {
                while is_awaited() && processes::socket_inode(&descriptor) == Some(inode) {
                    pace.wait();
                }
                pause = FIRST_PAUSE;
            }
            Ports::Unknown => {
                std::thread::sleep(pause);
                pause = MAX_PAUSE.min(pause * 2);
            }
        }
    }
}

/// `inodes`: the sockets on which the master has listened last.
fn look(master: u32, inodes: &mut Vec<u32>) -> Ports {
    let files = processes::open_files(master).unwrap_or_default();
    let listeners = processes::listeners(master, &processes::socket_inodes(&files));
    if let Some(first) = listeners.first() {
        *inodes = listeners.iter().map(|listener| listener.inode).collect();
        let descriptor = files.into_iter().find(|file| processes::socket_inode(file) == Some(first.inode));
        return descriptor.map_or(Ports::Unknown, |descriptor| Ports::Open(descriptor, first.inode));
    }

    // After a binary upgrade, the other master has the sockets. After a reload that leaves only UDP ports, there are new workers.
    let children = processes::children(master);
    let is_stopping = !inodes.is_empty()
        && processes::listeners(master, inodes).is_empty()
        && processes::current_workers(&children).is_empty()
        && children.iter().any(|child| processes::is_shutting_down(*child));
    if is_stopping { Ports::Closed } else { Ports::Unknown }
}
