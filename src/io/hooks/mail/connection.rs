//! Opens a connection to a mail server, on which each step has a deadline.
//!
//! lettre limits the size of a reply. But its own connections wait as long as single bytes arrive, and take no
//! verifier for certificates.

use crate::config::hooks::{Mail, Security};
use crate::io::sys::trust;
use lettre::transport::smtp::Error as SmtpError;
use lettre::transport::smtp::client::{AsyncSmtpConnection, AsyncTokioStream};
use lettre::transport::smtp::commands::Starttls;
use lettre::transport::smtp::extension::{ClientId, Extension};
use lettre::transport::smtp::response::Code;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use socket2::SockRef;
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, Sleep, sleep};
use tokio_rustls::TlsConnector;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Smtp(#[from] SmtpError),
    #[error("cannot connect: {0}")]
    Connect(#[from] io::Error),
    #[error("{}", trust::describe(.0))]
    Handshake(io::Error),
    #[error("STARTTLS is not supported on this server")]
    NoStarttls,
    #[error("expected the reply 354 to DATA, got {0}")]
    NoData(Code),
}

/// Connects and greets the server. `tls` is `None` for [`Security::None`].
pub(super) async fn open(
    settings: &Mail,
    tls: Option<Arc<ClientConfig>>,
    hello: &ClientId,
) -> Result<AsyncSmtpConnection, Error> {
    let timeout = settings.timeout;
    let socket = connect(settings).await?;
    let peer = socket.peer_addr()?;
    socket.set_nodelay(true)?;
    let Some(tls) = tls else { return Timed::new(socket, peer, timeout).greet(hello).await };

    let mut greeting: &[u8] = b"";
    if settings.security == Security::Starttls {
        // The end of this block discards all that was received without TLS (RFC 3207, 4.2).
        let copy = TcpStream::from_std(SockRef::from(&socket).try_clone()?.into())?;
        let mut plain = Timed::new(copy, peer, timeout).greet(hello).await?;
        if !plain.server_info().supports_feature(Extension::StartTls) {
            return Err(Error::NoStarttls);
        }
        plain.command(Starttls).await?;
        greeting = b"220 encrypted\r\n";
    }

    let name = ServerName::try_from(settings.host.clone()).map_err(io::Error::other)?;
    let handshake = TlsConnector::from(tls).connect(name, socket);
    let stream = within(timeout, handshake).await.map_err(Error::Handshake)?;
    Timed { greeting, ..Timed::new(stream, peer, timeout) }.greet(hello).await
}

async fn connect(Mail { host, port, timeout, .. }: &Mail) -> io::Result<TcpStream> {
    let mut error = io::Error::other("the name has no address");
    for address in within(*timeout, lookup_host((host.as_str(), *port))).await? {
        match within(*timeout, TcpStream::connect(address)).await {
            Ok(socket) => return Ok(socket),
            Err(last) => error = last,
        }
    }
    Err(error)
}

async fn within<T>(timeout: Duration, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(timeout, step).await.map_err(|_| timed_out(timeout))?
}

fn timed_out(timeout: Duration) -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        format!("no answer within {}", humantime::format_duration(timeout)),
    )
}

trait Stream: AsyncRead + AsyncWrite + Debug + Send + Sync + 'static {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + 'static> Stream for T {}

/// A stream that fails permanently once a command and its whole reply take longer than `timeout`.
#[derive(Debug)]
struct Timed {
    stream: Pin<Box<dyn Stream>>,
    peer: SocketAddr,
    timeout: Duration,
    deadline: Pin<Box<Sleep>>,
    /// The next write begins a command.
    has_read: bool,
    /// Is read before the stream. lettre waits for a greeting, but a server sends none after STARTTLS.
    greeting: &'static [u8],
}

impl Timed {
    fn new(stream: impl Stream, peer: SocketAddr, timeout: Duration) -> Timed {
        let deadline = Box::pin(sleep(timeout));
        Timed { stream: Box::pin(stream), peer, timeout, deadline, has_read: false, greeting: b"" }
    }

    async fn greet(self, hello: &ClientId) -> Result<AsyncSmtpConnection, Error> {
        Ok(AsyncSmtpConnection::connect_with_transport(Box::new(self), hello).await?)
    }

    /// Fails after the deadline. Before it, lets the deadline wake the task.
    fn check_deadline(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.deadline.is_elapsed() || self.deadline.as_mut().poll(cx).is_ready() {
            return Err(timed_out(self.timeout));
        }
        Ok(())
    }
}

impl AsyncRead for Timed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_deadline(cx)?;
        self.has_read = true;

        if !self.greeting.is_empty() {
            return Pin::new(&mut self.greeting).poll_read(cx, buffer);
        }
        self.stream.as_mut().poll_read(cx, buffer)
    }
}

impl AsyncWrite for Timed {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.has_read && !self.deadline.is_elapsed() {
            let deadline = Instant::now() + self.timeout;
            self.deadline.as_mut().reset(deadline);
            self.has_read = false;
        }

        self.check_deadline(cx)?;
        self.stream.as_mut().poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_deadline(cx)?;
        self.stream.as_mut().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_deadline(cx)?;
        self.stream.as_mut().poll_shutdown(cx)
    }
}

impl AsyncTokioStream for Timed {
    fn peer_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test(start_paused = true)]
    async fn each_command_has_the_whole_timeout_until_one_is_late() {
        let timeout = Duration::from_secs(30);
        let (client, mut server) = tokio::io::duplex(4);
        let mut client = Timed::new(client, ([127, 0, 0, 1], 0).into(), timeout);

        for _ in 0..3 {
            client.write_u8(1).await.unwrap();
            sleep(Duration::from_secs(29)).await;
            server.write_u8(2).await.unwrap();
            assert_eq!(client.read_u8().await.unwrap(), 2);
        }

        let started = Instant::now();
        assert!(client.write_all(b"more than the server reads").await.is_err());
        assert!(client.write_all(b"QUIT").await.is_err());
        assert_eq!(started.elapsed(), timeout);
    }
}
