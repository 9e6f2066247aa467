//! Finds out which hosts in one of this host's subnets answer, and how far a connection to them gets.

use super::interfaces::Interfaces;
use super::verify::Responses;
use crate::engine::acks::Peer;
use crate::io::locked;
use crate::io::sys::neighbor;
use crate::io::sys::netlink::Kernel;
use crate::io::sys::netlink::vrf::Vrf;
use futures::future::{join, join_all};
use haclusterd_proto::MacAddr;
use haclusterd_proto::reach::Access;
use ipnet::IpNet;
use socket2::SockRef;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;
use tokio::net::TcpSocket;
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// How long to wait for an answer. A single lost packet can make an attempt fail, so the engine requests several.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// Tests that end within this time pay neither for a packet socket nor for further questions.
const USUAL_ANSWER_TIME: Duration = Duration::from_millis(50);
/// Maximum number of neighbors that are asked to find out whether this host still reaches its network: of those that the
/// kernel knows, gateways first, and as many that have asked for a VIP.
const MAX_NEIGHBORS: usize = 4;

/// An interface of this host.
pub(super) struct Network {
    ifindex: u32,
    /// Empty until the kernel was asked, which only an enslaved interface needs.
    vrf: OnceCell<Option<Vrf>>,
    mac: MacAddr,
    /// This host's own addresses there.
    own: Vec<IpNet>,
    /// Hosts there that have asked for a VIP.
    askers: Vec<Peer>,
}

impl Network {
    /// `None`: there is no such interface, or it has no MAC address.
    pub(crate) fn new(
        ifindex: u32,
        interfaces: &Interfaces,
        responses: &Mutex<Responses>,
    ) -> Option<Network> {
        let mac = interfaces.links.values().find(|link| link.index == ifindex)?.mac?;
        let own: Vec<IpNet> =
            interfaces.host_addresses.iter().filter(|(at, _)| *at == ifindex).map(|(_, net)| *net).collect();
        let responses = locked(responses);
        let askers = own.iter().flat_map(|net| responses.askers_in(net).take(MAX_NEIGHBORS)).collect();
        let is_enslaved = interfaces.links.values().any(|link| link.index == ifindex && link.enslaved);
        Some(Network { ifindex, mac, own, askers, vrf: OnceCell::new_with((!is_enslaved).then_some(None)) })
    }

    /// Whether the address is in a subnet of this interface.
    pub(crate) fn is_near(&self, addr: IpAddr) -> bool {
        self.own.iter().any(|net| net.contains(&addr))
    }

    /// Whether a host answers ARP requests or neighbor solicitations for this address.
    pub(crate) async fn answers(&self, addr: IpAddr) -> bool {
        let from = neighbor::source::choose(self.own.iter().copied(), self.mac, addr);
        neighbor::answers(self.ifindex, self.mac, from, addr, ANSWER_TIMEOUT).await.unwrap_or(false)
    }

    /// Whether a regular question for this address should wait for room in the budget.
    pub(crate) fn can_skip(&self, addr: IpAddr) -> bool {
        neighbor::budget::room(self.ifindex) == 0 && neighbor::known::is_steady(self.ifindex, addr)
    }

    /// Whether a neighbor answers that is not the host with the address `except`. One answer is enough, so the others are
    /// only asked if the likeliest one takes long.
    pub(crate) async fn has_neighbor(&self, except: Option<IpAddr>, kernel: &Kernel) -> bool {
        let known = kernel.neighbors(self.ifindex).await.unwrap_or_default();
        let excepted = known.iter().find(|peer| Some(peer.addr) == except).and_then(|peer| peer.mac);
        let counts = |peer: &&Peer| Some(peer.addr) != except && (peer.mac.is_none() || peer.mac != excepted);

        let mut addresses = Vec::new();
        for peer in known.iter().filter(counts).take(MAX_NEIGHBORS).chain(self.askers.iter().filter(counts)) {
            if !addresses.contains(&peer.addr) {
                addresses.push(peer.addr);
            }
        }
        addresses.sort_by_cached_key(|addr| neighbor::known::mac(self.ifindex, *addr).is_none());

        let Some((likeliest, others)) = addresses.split_first() else { return false };
        let mut first = pin!(self.answers(*likeliest));
        let others = || join_all(others.iter().map(|addr| self.answers(*addr)));
        match timeout(USUAL_ANSWER_TIME, &mut first).await {
            Ok(has_answered) => has_answered || others().await.contains(&true),
            Err(_) => {
                let (first, others) = join(first, others()).await;
                first || others.contains(&true)
            }
        }
    }

    /// Runs `test`. Also returns whether a packet for this host may have arrived meanwhile.
    pub(crate) async fn listening<T>(&self, test: impl Future<Output = T>) -> (T, bool) {
        let mut test = pin!(test);
        if let Ok(result) = timeout(USUAL_ANSWER_TIME, &mut test).await {
            return (result, true);
        }

        tokio::select! {
            biased;
            // After an error, nothing shows that there was no packet.
            _ = neighbor::arrivals::next_frame(self.ifindex) => (test.await, true),
            result = &mut test => (result, false),
        }
    }

    /// See [`connect`].
    pub(crate) async fn connect(&self, to: SocketAddr) -> Access {
        let ifindex = self.ifindex;
        let ask = || async move { spawn_blocking(move || Vrf::of_interface(ifindex)).await.ok().flatten() };
        connect(to, *self.vrf.get_or_init(ask).await).await
    }
}

/// Tests a port without a trace: this host answers the SYN-ACK with a reset, so the service never accepts a connection.
/// A missing answer is [`Access::Dropped`], also if the host is gone.
pub(super) async fn connect(to: SocketAddr, vrf: Option<Vrf>) -> Access {
    let connection = async {
        let socket = if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        vrf.map_or(Ok(()), |vrf| vrf.enter(&socket))?;

        // The kernel now delays the last packet of the handshake, and closing the socket sends a reset instead.
        SockRef::from(&socket).set_tcp_quickack(false)?;
        SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
        socket.connect(to).await
    };
    match timeout(ANSWER_TIMEOUT, connection).await {
        Ok(Ok(_)) => Access::Accepted,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Access::Refused,
        _ => Access::Dropped,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    /// The kernel only delays the handshake for some 100 ms, and the machine may stall for longer. So a few tests may be accepted.
    #[tokio::test]
    async fn service_accepts_no_connection_of_a_test() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap();

        for _ in 0..50 {
            assert_eq!(connect(address, None).await, Access::Accepted);
        }
        let accepted = listener.incoming().map_while(Result::ok).count();
        assert!(accepted < 5, "{accepted}");

        drop(listener);
        assert_eq!(connect(address, None).await, Access::Refused);
    }
}
