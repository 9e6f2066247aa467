//! quinn's parameters, and the reason for each value.

use super::first_packets::{Filter, KeyedIds};
use super::timer_slack::SlackRuntime;
use super::{Path, Settings, TransportError, locked};
use crate::io::sys::netlink::vrf::Vrf;
use crate::io::sys::{local, priority};
use quinn::congestion::{Controller, ControllerFactory};
use quinn::{AckFrequencyConfig, EndpointConfig, IdleTimeout, TransportConfig, VarInt};
use ring::{hkdf, hmac};
use rustix::net::sockopt;
use socket2::{Domain, Socket, Type};
use std::any::Any;
use std::collections::HashMap;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

/// Maximum delay of an acknowledgement. quinn shortens it to 25 ms or a round trip, and `timer_slack` adds to that, so that an
/// advert can carry it.
const ACK_DELAY: Duration = Duration::from_millis(100);
/// For how long a start waits for a port that is in use.
const PORT_WAIT: Duration = Duration::from_secs(1);
/// Interval of keep-alive packets on unused connections. Members that hold no lease only send an advert every few
/// seconds, less often in larger clusters, and need no packets in between.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// Time without a received packet after which a connection is closed, in milliseconds. Adverts detect a failed node
/// much earlier. Until then, an interrupted connection continues with the first packet that arrives; if the peer has
/// restarted, the first packet ends it.
const IDLE_TIMEOUT_MS: u32 = 60_000;
/// Assumed round-trip time before the first measurement. Members are usually on one LAN. With the default of 333 ms,
/// the loss of the first packet would cost a second.
const INITIAL_RTT: Duration = Duration::from_millis(20);
/// Flow control limits in bytes. The longest gossip message fits into two windows. They also limit the memory that a
/// hostile member can use.
const STREAM_WINDOW: u32 = 48 * 1024;
const CONNECTION_WINDOW: u32 = 128 * 1024;
const SEND_WINDOW: u64 = 128 * 1024;
/// Buffer for datagrams in bytes, enough for about 300 adverts. When it is full, the oldest one is dropped, which
/// newer adverts have replaced anyway.
const DATAGRAM_BUFFER: usize = 64 * 1024;
/// Maximum number of new connections that wait to be accepted.
const MAX_INCOMING: usize = 64;
/// Buffer for the first packets of such a connection, in bytes. A client hello has two packets.
const INCOMING_BUFFER: u64 = 8 * 1024;

/// Size of the socket's kernel buffer in each direction, in bytes. The default of 200 kB is full after 2 ms if 50,000
/// packets arrive per second. It is also full after 300 answers to forged addresses, because each waits 3 s for its
/// neighbor.
const KERNEL_BUFFER: usize = 4 << 20;

/// What is needed to open the endpoints, and to open one again after a failure.
pub(super) struct Config {
    pub bind: SocketAddr,
    pub second_bind: Option<SocketAddr>,
    pub client: quinn::ClientConfig,
    server: quinn::ServerConfig,
    reset_secret: [u8; 32],
    dscp: u8,
    filter: Arc<Filter>,
    /// Copies of the sockets that were opened without their address. See [`enter_vrf_later`].
    early_sockets: Mutex<HashMap<Path, Arc<Socket>>>,
}

impl Config {
    /// Opens the endpoints for the first time.
    pub(crate) fn open(
        settings: &Settings,
    ) -> Result<(Config, HashMap<Path, quinn::Endpoint>), TransportError> {
        let (bind, mut server, mut client) =
            (settings.bind, settings.server.clone(), settings.client.clone());
        let Settings { second_bind, reset_secret, dscp, .. } = *settings;
        if let Some(wildcard) = [bind].into_iter().chain(second_bind).find(|addr| addr.ip().is_unspecified())
        {
            return Err(TransportError::Wildcard(wildcard));
        }
        let transport = Arc::new(transport());
        server.transport_config(transport.clone()).migration(false).max_incoming(MAX_INCOMING);
        server.incoming_buffer_size(INCOMING_BUFFER);
        server.incoming_buffer_size_total(INCOMING_BUFFER * MAX_INCOMING as u64);
        client.transport_config(transport);
        let (_, ids) = endpoint(&reset_secret, Path::First);
        let filter = Arc::new(Filter::new(ids, KeyedIds::of_members(settings.dial_key)));
        let early_sockets = Mutex::default();
        let mut config =
            Config { bind, second_bind, client, server, reset_secret, dscp, filter, early_sockets };
        let mut endpoints = HashMap::new();
        for path in [Path::First].into_iter().chain(second_bind.map(|_| Path::Second)) {
            let (opened, addr) = (config.open_when_free(path)?, config.address(path));
            // Tests use port 0, so the kernel chooses the port. A replaced endpoint must use the same one.
            let bound = opened.local_addr().map_err(|source| TransportError::Listen { addr, source })?;
            match path {
                Path::First => config.bind = bound,
                Path::Second => config.second_bind = Some(bound),
            }
            endpoints.insert(path, opened);
        }
        Ok((config, endpoints))
    }

    /// A script that the last daemon was just starting still has that daemon's sockets, until it runs its own program.
    fn open_when_free(&self, path: Path) -> Result<quinn::Endpoint, TransportError> {
        let end = Instant::now() + PORT_WAIT;
        loop {
            match self.reopen(path) {
                Err(TransportError::Listen { source, .. })
                    if source.kind() == ErrorKind::AddrInUse && Instant::now() < end =>
                {
                    std::thread::sleep(Duration::from_millis(5));
                }
                result => return result,
            }
        }
    }

    /// This node's address on a path.
    pub(crate) fn address(&self, path: Path) -> SocketAddr {
        match path {
            Path::First => self.bind,
            Path::Second => self.second_bind.unwrap_or(self.bind),
        }
    }

    /// Opens an endpoint with the same address, port and keys.
    pub(crate) fn reopen(&self, path: Path) -> Result<quinn::Endpoint, TransportError> {
        let addr = self.address(path);
        locked(&self.early_sockets).remove(&path);
        let listen = || {
            let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, None)?;
            // The address may come later in the boot, or with the carrier. Linux applies this option to IPv6 sockets too.
            sockopt::set_ip_freebind(&socket, true)?;
            if !local::has_address(addr.ip()) {
                if !addr.ip().is_loopback() {
                    tracing::warn!(
                        "waiting for the listen address {}, which is not assigned to this host",
                        addr.ip()
                    );
                }
                let copy = Arc::new(socket.try_clone()?);
                tokio::spawn(enter_vrf_later(Arc::downgrade(&copy), addr.ip()));
                locked(&self.early_sockets).insert(path, copy);
            }
            Vrf::of_address(addr.ip()).map_or(Ok(()), |vrf| vrf.enter(&socket))?;
            socket.bind(&addr.into())?;
            // Without CAP_NET_ADMIN, the kernel's default size stays.
            let _ = sockopt::set_socket_recv_buffer_size_force(&socket, KERNEL_BUFFER);
            let _ = sockopt::set_socket_send_buffer_size_force(&socket, KERNEL_BUFFER);
            let socket = UdpSocket::from(socket);
            priority::mark(&socket, self.dscp)?;
            let runtime = Arc::new(SlackRuntime::new(self.filter.clone())?);
            let (config, _) = endpoint(&self.reset_secret, path);
            quinn::Endpoint::new(config, Some(self.server.clone()), socket, runtime)
        };
        listen().map_err(|source| TransportError::Listen { addr, source })
    }
}

/// Only the address tells to which VRF a socket belongs, so this waits until the host has it.
async fn enter_vrf_later(socket: Weak<Socket>, addr: IpAddr) {
    let has_address = || tokio::task::spawn_blocking(move || local::has_address(addr));
    while socket.strong_count() > 0 && !has_address().await.unwrap_or(false) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    if let Some((socket, vrf)) = socket.upgrade().zip(Vrf::of_address(addr))
        && let Err(error) = vrf.enter(&socket)
    {
        tracing::warn!("cannot listen in the VRF of {addr}: {error}; restart the daemon");
    }
}

fn transport() -> TransportConfig {
    let mut transport = TransportConfig::default();
    transport
        .keep_alive_interval(Some(KEEP_ALIVE_INTERVAL))
        .max_idle_timeout(Some(IdleTimeout::from(VarInt::from_u32(IDLE_TIMEOUT_MS))))
        .initial_rtt(INITIAL_RTT)
        .max_concurrent_uni_streams(VarInt::from_u32(64))
        .max_concurrent_bidi_streams(VarInt::from_u32(8))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW))
        .send_window(SEND_WINDOW)
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER))
        .datagram_send_buffer_size(DATAGRAM_BUFFER)
        // The packets are few and fit into QUIC's smallest packet size. Larger ones would need probes, could shrink
        // the datagrams at run time, and would depend on the offload features of drivers.
        .mtu_discovery_config(None)
        .enable_segmentation_offload(false)
        .congestion_controller_factory(Arc::new(NoCongestionControl))
        .ack_frequency_config(Some(ack_frequency()));
    transport
}

/// Makes acknowledgements wait for the next advert or answer, which carries them. Separate packets would wake up both
/// hosts twenty times a second.
fn ack_frequency() -> AckFrequencyConfig {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(8)).max_ack_delay(Some(ACK_DELAY));
    acks
}

/// A restarted node must recognize the connection IDs of its previous incarnation, to reset those connections. So
/// both keys are derived from the node's secret.
fn endpoint(secret: &[u8; 32], path: Path) -> (EndpointConfig, KeyedIds) {
    let root = hkdf::Salt::new(hkdf::HKDF_SHA256, b"haclusterd quic endpoint").extract(secret);
    // With one key, an endpoint would answer a replayed packet of the other one with a valid reset (RFC 9000, 21.11).
    let label: &[&[u8]] =
        if path == Path::First { &[b"stateless reset"] } else { &[b"second stateless reset"] };
    // Both keys are far shorter than HKDF's limit of 255 hashes.
    let reset = root.expand(label, hmac::HMAC_SHA256).expect("32 bytes");
    let mut key = [0; 32];
    let filled = root.expand(&[b"connection id"], hkdf::HKDF_SHA256).and_then(|okm| okm.fill(&mut key));
    filled.expect("32 bytes");
    let ids = KeyedIds::own(std::array::from_fn(|at| key[at]));
    let mut config = EndpointConfig::new(Arc::new(hmac::Key::from(reset)));
    let generator = ids.clone();
    config.cid_generator(move || Box::new(generator.clone()));
    (config, ids)
}

/// Disables congestion control, which would delay adverts just when they are needed: after packet losses, the usual
/// window shrinks to two packets; a fixed window is full of packets that an unreachable peer has not acknowledged.
/// Both stay so until a probe timer of seconds has expired. It is not needed, because the amount of data is limited.
#[derive(Clone)]
struct NoCongestionControl;

impl ControllerFactory for NoCongestionControl {
    fn build(self: Arc<Self>, _: Instant, _: u16) -> Box<dyn Controller> {
        Box::new(NoCongestionControl)
    }
}

impl Controller for NoCongestionControl {
    fn on_congestion_event(&mut self, _: Instant, _: Instant, _: bool, _: u64) {}

    fn on_mtu_update(&mut self, _: u16) {}

    fn window(&self) -> u64 {
        u64::MAX
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(NoCongestionControl)
    }

    fn initial_window(&self) -> u64 {
        u64::MAX
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
