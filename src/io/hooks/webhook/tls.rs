//! Gives ureq connections with our TLS configuration. Its own TLS takes a list of CAs, but no verifier.

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;
use ureq::config::Config;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectProxyConnector, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout,
    TcpConnector, Transport, TransportAdapter,
};
use ureq::{Agent, Error};

/// Returns an agent that uses `tls` for servers and proxies with `https://`.
pub(super) fn agent(config: Config, tls: Arc<ClientConfig>) -> Agent {
    let plain = ().chain(ConnectProxyConnector::default()).chain(TcpConnector::default());
    Agent::with_parts(config, plain.chain(Encrypter(tls)), DefaultResolver::default())
}

#[derive(Debug)]
struct Encrypter(Arc<ClientConfig>);

impl<T: Transport> Connector<T> for Encrypter {
    type Out = Either<T, Encrypted<T>>;

    fn connect(&self, details: &ConnectionDetails<'_>, plain: Option<T>) -> Result<Option<Self::Out>, Error> {
        let plain = match plain {
            Some(plain) if details.needs_tls() => plain,
            other => return Ok(other.map(Either::A)),
        };

        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let socket = TransportAdapter::new(plain, details.current_time.clone());

        // The first write makes the handshake, in the time that the request has left.
        Ok(Some(Either::B(Encrypted {
            tls: StreamOwned::new(ClientConnection::new(self.0.clone(), name)?, socket),
            buffers: LazyBuffers::new(
                details.config.input_buffer_size(),
                details.config.output_buffer_size(),
            ),
        })))
    }
}

struct Encrypted<T: Transport> {
    tls: StreamOwned<ClientConnection, TransportAdapter<T>>,
    buffers: LazyBuffers,
}

impl<T: Transport> Transport for Encrypted<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, length: usize, left: NextTimeout) -> Result<(), Error> {
        self.tls.sock.set_timeout(left);
        self.tls.write_all(&self.buffers.output()[..length])?;
        Ok(self.tls.flush()?)
    }

    fn await_input(&mut self, left: NextTimeout) -> Result<bool, Error> {
        self.tls.sock.set_timeout(left);
        let length = self.tls.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(length);
        Ok(length != 0)
    }

    fn is_open(&mut self) -> bool {
        self.tls.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}

impl<T: Transport> fmt::Debug for Encrypted<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Encrypted")
    }
}
