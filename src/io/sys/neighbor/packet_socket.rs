//! A packet socket that another thread closes.
//!
//! The kernel waits some milliseconds for each one. A reload with 30 interfaces would hold the core thread up for a lease.

use socket2::Socket;
use std::ops::Deref;
use tokio::io::unix::AsyncFd;

const STACK_SIZE: usize = 64 * 1024;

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
        let socket = self.0.take().map(AsyncFd::into_inner);
        // If no thread can be started, this one closes the socket.
        let _ = std::thread::Builder::new()
            .name("close".into())
            .stack_size(STACK_SIZE)
            .spawn(move || drop(socket));
    }
}
