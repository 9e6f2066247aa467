//! The UDP socket below quinn.

use super::first_packets::Filter;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

/// Filters the packets that it receives, and sends with priority.
#[derive(Debug)]
pub(super) struct ClusterSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    /// The same socket. quinn would pass a traffic class with each packet, which replaces the socket's class and priority.
    sender: UdpSocket,
    filter: Arc<Filter>,
}

impl ClusterSocket {
    pub(crate) fn new(socket: UdpSocket, filter: Arc<Filter>) -> io::Result<ClusterSocket> {
        let sender = socket.try_clone()?;
        Ok(ClusterSocket { socket: TokioRuntime.wrap_udp_socket(socket)?, sender, filter })
    }
}

impl AsyncUdpSocket for ClusterSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // A packet that cannot be sent counts as lost. An error would end the connection.
        let _ = self.sender.send_to(transmit.contents, transmit.destination);
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = ready!(self.socket.poll_recv(cx, buffers, metas))?;
        let now = Instant::now();
        for (buffer, meta) in buffers.iter_mut().zip(metas).take(received) {
            // quinn ignores empty packets.
            meta.len = self.filter.clean(&mut buffer[..meta.len], meta.stride, meta.addr, now);
        }
        Poll::Ready(Ok(received))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}
