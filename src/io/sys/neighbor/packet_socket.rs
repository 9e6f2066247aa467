//! A packet socket that another thread closes.
//!
//! The kernel waits some milliseconds for each one. A reload with 30 interfaces would hold the core thread up for a lease.

use crate::io::locked;
use socket2::Socket;
use std::ops::Deref;
use std::sync::Mutex;
use std::sync::mpsc::{Sender, channel};
use tokio::io::unix::AsyncFd;

const STACK_SIZE: usize = 64 * 1024;
/// Enough for the questions that a node at rest asks at the same time.
const MAX_IDLE_CLOSERS: usize = 4;

/// The threads that wait for a socket. Those of tokio would not do, because they may all wait for a disk.
static IDLE_CLOSERS: Mutex<Vec<Sender<Socket>>> = Mutex::new(Vec::new());

/// Only empty while it is dropped.
#[derive(Debug)]
pub(super) struct PacketSocket(Option<AsyncFd<Socket>>);

impl PacketSocket {
    pub(crate) fn new(socket: AsyncFd<Socket>) -> PacketSocket {
        PacketSocket(Some(socket))
    }
}

impl Deref for PacketSocket {
    type Target = AsyncFd<Socket>;

    fn deref(&self) -> &AsyncFd<Socket> {
        self.0.as_ref().expect("the socket is not dropped yet")
    }
}

impl Drop for PacketSocket {
    fn drop(&mut self) {
        let Some(socket) = self.0.take().map(AsyncFd::into_inner) else { return };
        let closer = locked(&IDLE_CLOSERS).pop();
        if let Some(closer) = closer {
            let _ = closer.send(socket);
            return;
        }

        // If no thread can be started, this one closes the socket.
        let thread = std::thread::Builder::new().name("close".into()).stack_size(STACK_SIZE);
        let _ = thread.spawn(move || keep_closing(socket));
    }
}

/// Closes this socket and later ones, until enough other threads wait for them.
fn keep_closing(first: Socket) {
    drop(first);

    let (sender, sockets) = channel();
    loop {
        let mut idle = locked(&IDLE_CLOSERS);
        if idle.len() >= MAX_IDLE_CLOSERS {
            return;
        }
        idle.push(sender.clone());
        drop(idle);

        drop(sockets.recv());
    }
}
