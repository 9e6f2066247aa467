//! Notices a graceful stop (QUIT). nginx then closes its ports at once, but its master lives until the last download has ended.
//!
//! No event reports a closed socket, so this polls one of the master's descriptors. That costs one system call.

use super::super::worker::BlockingWorker;
use super::processes;
use crate::io::sys::clock::{self, Alarm};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The workers close their copies of the sockets a moment after the master. From this pause, it doubles up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_secs(2);
const PROC_TIMEOUT: Duration = Duration::from_secs(1);

enum Ports {
    /// The master listens on this descriptor, whose socket has this inode.
    Open(PathBuf, u32),
    /// The master has no TCP port, or the daemon may not see it.
    Unknown,
    Closed,
}

/// Returns when the master has closed its ports, and no other nginx has inherited them.
pub(super) async fn until_closed(master: u32) {
    let mut inodes = Vec::new();
    let mut worker =
        BlockingWorker::new("nginx ports", move |(), result| drop(result.send(look(master, &mut inodes))));
    let mut pause = FIRST_PAUSE;

    loop {
        match worker.run((), PROC_TIMEOUT).await {
            Ok(Ports::Closed) => return,
            Ok(Ports::Open(descriptor, inode)) => {
                until_replaced(&descriptor, inode).await;
                pause = FIRST_PAUSE;
            }
            Ok(Ports::Unknown) | Err(_) => {
                sleep(pause).await;
                pause = MAX_PAUSE.min(pause * 2);
            }
        }
    }
}

/// Returns once the descriptor no longer has this socket.
async fn until_replaced(descriptor: &Path, inode: u32) {
    // tokio's timer wakes the thread twice for each interval of this length.
    let mut alarm = Alarm::new();

    while processes::socket_inode(descriptor) == Some(inode) {
        match &mut alarm {
            Ok(alarm) => alarm.ring(Some(clock::now() + POLL_INTERVAL)).await,
            Err(_) => sleep(POLL_INTERVAL).await,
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
