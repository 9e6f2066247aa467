//! A server and a client on QUIC, which stand for HTTP/3. The daemon only reads the first byte of their packets.

use crate::finishing::Answer;
use crate::net::{CLIENT, Net};
use quinn::{ClientConfig, Connection, Endpoint, EndpointConfig, RecvStream, SendStream, ServerConfig};
use quinn_proto::RandomConnectionIdGenerator;
use ring::hmac;
use rustls::pki_types::PrivatePkcs8KeyDer;
use std::error::Error;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep_until, timeout};

const PORT: u16 = 443;
const NAME: &str = "web.example";
/// An answer has a part of this size for each [`PART_TIME`] that it takes.
const PART: [u8; 5000] = [b'.'; 5000];
const PART_TIME: Duration = Duration::from_millis(50);

/// No port is used twice. A host that has owned the VIP lately would take the later connection for its own.
static NEXT_PORT: AtomicU16 = AtomicU16::new(10_000);
static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap());
static CERTIFICATE: LazyLock<rcgen::CertifiedKey<rcgen::KeyPair>> =
    LazyLock::new(|| rcgen::generate_simple_self_signed([NAME.to_owned()]).unwrap());

/// All hosts have the same key, as with nginx's `quic_host_key`. So a packet that reaches the wrong host resets its connection.
fn endpoint(net: Net, host: usize, port: u16, server: Option<ServerConfig>) -> Endpoint {
    let mut config = EndpointConfig::new(Arc::new(hmac::Key::new(hmac::HMAC_SHA256, &[1; 32])));
    config.grease_quic_bit(false).cid_generator(|| Box::new(RandomConnectionIdGenerator::new(8)));

    let socket = net.inside(host, move || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)).unwrap());
    let _inside = RUNTIME.enter();
    Endpoint::new(config, server, socket.join().unwrap(), Arc::new(quinn::TokioRuntime)).unwrap()
}

/// Starts a server. A request names a number of parts, and the answer ends with the host's name.
pub fn start_server(net: Net, host: usize) {
    let key = PrivatePkcs8KeyDer::from(CERTIFICATE.signing_key.serialize_der());
    let config = ServerConfig::with_single_cert(vec![CERTIFICATE.cert.der().clone()], key.into()).unwrap();
    let endpoint = endpoint(net, host, PORT, Some(config));

    RUNTIME.spawn(async move {
        while let Some(incoming) = endpoint.accept().await {
            tokio::spawn(async move {
                let Ok(connection) = incoming.await else { return };
                while let Ok((send, receive)) = connection.accept_bi().await {
                    tokio::spawn(answer(send, receive, host));
                }
            });
        }
    });
}

async fn answer(mut send: SendStream, mut receive: RecvStream, host: usize) -> Option<()> {
    let parts: u32 = String::from_utf8(receive.read_to_end(16).await.ok()?).ok()?.parse().ok()?;
    let began = Instant::now();
    for part in 1..=parts {
        sleep_until(began + PART_TIME * part).await;
        send.write_all(&PART).await.ok()?;
    }
    send.write_all(format!("lb{host}").as_bytes()).await.ok()
}

/// A connection from a port of its own, as browsers make them.
#[derive(Clone)]
pub struct Client(Connection);

impl Client {
    pub fn connect(net: Net, to: IpAddr, patience: Duration) -> Result<Client, String> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CERTIFICATE.cert.der().clone()).unwrap();
        let config = ClientConfig::with_root_certificates(Arc::new(roots)).unwrap();
        let endpoint = endpoint(net, CLIENT, NEXT_PORT.fetch_add(1, Ordering::Relaxed), None);

        within(patience, async {
            Ok(Client(endpoint.connect_with(config, SocketAddr::new(to, PORT), NAME)?.await?))
        })
    }

    /// Downloads an answer that takes this time.
    pub fn request(&self, duration: Duration, patience: Duration) -> Answer {
        let parts = duration.as_millis() / PART_TIME.as_millis();
        within(patience, async {
            let (mut send, mut receive) = self.0.open_bi().await?;
            send.write_all(parts.to_string().as_bytes()).await?;
            send.finish()?;

            let answer = String::from_utf8(receive.read_to_end(usize::MAX).await?)?;
            Ok(answer.trim_start_matches('.').to_owned())
        })
    }
}

fn within<T>(patience: Duration, work: impl Future<Output = Result<T, Box<dyn Error>>>) -> Result<T, String> {
    match RUNTIME.block_on(async { timeout(patience, work).await }) {
        Ok(result) => result.map_err(|error| format!("{error:?}")),
        Err(_) => Err("no answer".into()),
    }
}
