//! A packet socket that another thread closes.
//!
//! The kernel waits some milliseconds for each one. A reload with 30 interfaces would hold the core thread up for a lease.

use socket2::Socket;
use std::ops::Deref;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;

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
        // Outside of a runtime, and in one that ends, this thread closes the socket.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn_blocking(move || drop(socket));
        }
    }
}
