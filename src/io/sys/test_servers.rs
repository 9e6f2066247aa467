//! Servers on loopback for the tests of clients: broken ones, and ones with a self-signed certificate.

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SigningKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig, ServerConnection, StreamOwned, SupportedProtocolVersion};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

/// A timeout that a test waits for.
pub(crate) const SHORT: Duration = Duration::from_millis(200);
/// A timeout that must not end.
pub(crate) const LONG: Duration = Duration::from_secs(60);

/// The start of a TLS record of 16,128 bytes, and then its content.
pub(crate) const SLOW_HANDSHAKE: Reply = Reply::Dripping("\x16\x03\x03\x3f\x00");
/// HTTP responses whose head is too large.
pub(crate) const LARGE_HEADS: [Reply; 3] = [
    Reply::Endless("HTTP/1.1 200 ", "x"),
    Reply::Endless("HTTP/1.1 200 OK\r\na: ", "x"),
    Reply::Endless("HTTP/1.1 200 OK\r\n", "a: b\r\n"),
];
/// HTTP responses whose head is late.
pub(crate) const LATE_HEADS: [Reply; 2] = [Reply::Missing, Reply::Dripping("HTTP/1.1 200 OK\r\na: ")];
pub(crate) const ENDLESS_INTERIM: Reply = Reply::Endless("", "HTTP/1.1 102 Processing\r\n\r\n");
pub(crate) const ENDLESS_BODY: Reply = Reply::Endless("HTTP/1.1 500 Error\r\n\r\n", "x");
pub(crate) const SLOW_BODY: Reply = Reply::Dripping("HTTP/1.1 500 Error\r\n\r\n");

/// A reply that is never complete.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Reply {
    Missing,
    /// This start, and then one byte at a time, sooner than any timeout.
    Dripping(&'static str),
    /// The first text, and then repetitions of the second at full speed.
    Endless(&'static str, &'static str),
}

impl Reply {
    /// Returns when the client closes the connection.
    pub(crate) fn send(self, mut stream: impl Read + Write) -> io::Result<()> {
        let (start, part, pause) = match self {
            Reply::Missing => return io::copy(&mut stream, &mut io::sink()).map(drop),
            Reply::Dripping(start) => (start, "x".to_owned(), SHORT / 10),
            Reply::Endless(start, part) => (start, part.repeat(8192), Duration::ZERO),
        };

        stream.write_all(start.as_bytes())?;
        loop {
            stream.write_all(part.as_bytes())?;
            std::thread::sleep(pause);
        }
    }

    /// Starts a server that replies once a request begins.
    pub(crate) fn server(self) -> SocketAddr {
        serve(move |mut stream| {
            stream.read_exact(&mut [0])?;
            self.send(stream)
        })
    }
}

/// Starts a server for one connection.
pub(crate) fn serve(handle: impl FnOnce(TcpStream) -> io::Result<()> + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || handle(listener.accept()?.0));
    address
}

/// For each pair, reads up to the first text and then sends the second.
pub(crate) fn converse(mut stream: impl Read + Write, steps: &[(&str, &str)]) -> io::Result<()> {
    for (end, reply) in steps {
        let mut received = Vec::new();
        while !received.ends_with(end.as_bytes()) {
            let mut byte = [0];
            stream.read_exact(&mut byte)?;
            received.extend(byte);
        }
        stream.write_all(reply.as_bytes())?;
    }
    stream.flush()
}

/// A TLS server for 127.0.0.1. Its certificate is marked as a CA, like those of `openssl req -x509`.
#[derive(Clone)]
pub(crate) struct SelfSigned {
    pub certificate: CertificateDer<'static>,
    pub key: Arc<dyn SigningKey>,
    pub version: &'static SupportedProtocolVersion,
}

impl SelfSigned {
    pub(crate) fn new() -> SelfSigned {
        SelfSigned::with(|_| ())
    }

    pub(crate) fn with(change: fn(&mut CertificateParams)) -> SelfSigned {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, "common.test");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        change(&mut params);

        let pair = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&pair).unwrap().der().clone();
        let keys = crate::io::crypto_provider().key_provider;
        let key = keys.load_private_key(pair.serialize_der().try_into().unwrap()).unwrap();
        SelfSigned { certificate, key, version: &rustls::version::TLS13 }
    }

    /// The configuration of a client that trusts this server.
    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        Arc::new(super::trust::config(vec![self.certificate.clone()], "add it").unwrap())
    }

    pub(crate) fn accept<S: Read + Write>(&self, stream: S) -> StreamOwned<ServerConnection, S> {
        let key = CertifiedKey::new(vec![self.certificate.clone()], self.key.clone());
        let config = ServerConfig::builder_with_provider(crate::io::crypto_provider())
            .with_protocol_versions(&[self.version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(key)));
        StreamOwned::new(ServerConnection::new(Arc::new(config)).unwrap(), stream)
    }
}
