//! Reads and changes the table of the kernel's load balancer, IPVS, by generic netlink (linux/ip_vs.h).
//!
//! Ports are in network byte order, and all other numbers in that of the host.

pub(crate) mod connections;

use super::netlink::attributes::{Bytes, attribute, octets, text};
use super::netlink::blocking::{BlockingSocket, NETLINK_GENERIC, NLM_F_ACK, NLM_F_DUMP};
use crate::config::service::Scheduling;
use haclusterd_proto::service::{Forwarding, Protocol, Target};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::ControlFlow;
use std::time::Duration;

// The kernel's names and numbers, without `IPVS_` in front.
const GENL_ID_CTRL: u16 = 16;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;

const CMD_NEW_SERVICE: u8 = 1;
const CMD_SET_SERVICE: u8 = 2;
const CMD_DEL_SERVICE: u8 = 3;
const CMD_GET_SERVICE: u8 = 4;
const CMD_NEW_DEST: u8 = 5;
const CMD_SET_DEST: u8 = 6;
const CMD_DEL_DEST: u8 = 7;
const CMD_GET_DEST: u8 = 8;
const CMD_NEW_DAEMON: u8 = 9;
const CMD_DEL_DAEMON: u8 = 10;
const CMD_GET_DAEMON: u8 = 11;
const CMD_SET_CONFIG: u8 = 12;

const CMD_ATTR_SERVICE: u16 = 1;
const CMD_ATTR_DEST: u16 = 2;
const CMD_ATTR_DAEMON: u16 = 3;
const CMD_ATTR_TIMEOUT_TCP: u16 = 4;

const SVC_ATTR_AF: u16 = 1;
const SVC_ATTR_PROTOCOL: u16 = 2;
const SVC_ATTR_ADDR: u16 = 3;
const SVC_ATTR_PORT: u16 = 4;
const SVC_ATTR_FWMARK: u16 = 5;
const SVC_ATTR_SCHED_NAME: u16 = 6;
const SVC_ATTR_FLAGS: u16 = 7;
const SVC_ATTR_TIMEOUT: u16 = 8;
const SVC_ATTR_NETMASK: u16 = 9;
const SVC_F_PERSISTENT: u32 = 1;
const SVC_F_HASHED: u32 = 2;

const DEST_ATTR_ADDR: u16 = 1;
const DEST_ATTR_PORT: u16 = 2;
const DEST_ATTR_FWD_METHOD: u16 = 3;
const DEST_ATTR_WEIGHT: u16 = 4;
const DEST_ATTR_U_THRESH: u16 = 5;
const DEST_ATTR_L_THRESH: u16 = 6;
const DEST_ATTR_ACTIVE_CONNS: u16 = 7;
const DEST_ATTR_INACT_CONNS: u16 = 8;
const DEST_ATTR_ADDR_FAMILY: u16 = 11;

const DAEMON_ATTR_STATE: u16 = 1;
const DAEMON_ATTR_MCAST_IFN: u16 = 2;
const DAEMON_ATTR_SYNC_ID: u16 = 3;

const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;

/// Access to IPVS. Each call waits for the kernel, and returns its error if it refuses.
#[derive(Debug)]
pub(crate) struct Ipvs {
    socket: BlockingSocket,
    /// The number that generic netlink has given to IPVS.
    family: u16,
}

/// The settings of a real server in the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Destination {
    pub method: Forwarding,
    pub weight: u32,
    /// See [`Server`](crate::config::service::Server).
    pub max_connections: u32,
    pub resume_connections: u32,
}

/// The numbers of a real server's connections.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Load {
    pub active: u32,
    pub inactive: u32,
}

/// The kernel's threads that exchange connections by multicast. `ipvsadm` calls them master and backup daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SyncDaemon {
    Sender = 1,
    Receiver = 2,
}

impl Ipvs {
    /// # Errors
    /// [`io::ErrorKind::NotFound`]: the kernel has no IPVS, or its module is not loaded.
    pub(crate) fn open() -> io::Result<Ipvs> {
        let mut ipvs = Ipvs { socket: BlockingSocket::open(NETLINK_GENERIC)?, family: GENL_ID_CTRL };
        let name = |request: &mut Bytes| {
            request.text(CTRL_ATTR_FAMILY_NAME, "IPVS");
        };
        let ids =
            ipvs.request(CTRL_CMD_GETFAMILY, NLM_F_ACK, name, |answer| field(answer, CTRL_ATTR_FAMILY_ID))?;
        ipvs.family = u16::from_ne_bytes(*ids.first().ok_or(io::ErrorKind::NotFound)?);
        Ok(ipvs)
    }

    /// All services, also those of other programs.
    pub(crate) fn services(&mut self) -> io::Result<BTreeMap<Target, Scheduling>> {
        Ok(self.request(CMD_GET_SERVICE, NLM_F_DUMP, |_| (), read_service)?.into_iter().collect())
    }

    /// The real servers of a service. Empty if there is no such service.
    pub(crate) fn servers(
        &mut self,
        target: Target,
    ) -> io::Result<BTreeMap<SocketAddr, (Destination, Load)>> {
        let service = |request: &mut Bytes| write_service(request, target, None);
        Ok(self.request(CMD_GET_DEST, NLM_F_DUMP, service, read_server)?.into_iter().collect())
    }

    /// Adds a service, or changes it if it `exists`. `None`: removes it.
    pub(crate) fn set_service(
        &mut self,
        target: Target,
        exists: bool,
        scheduling: Option<&Scheduling>,
    ) -> io::Result<()> {
        let command = match scheduling {
            None => CMD_DEL_SERVICE,
            Some(_) if exists => CMD_SET_SERVICE,
            Some(_) => CMD_NEW_SERVICE,
        };
        self.change(command, |request| write_service(request, target, scheduling))
    }

    /// Adds a real server, or changes it if it `exists`. `None`: removes it.
    pub(crate) fn set_server(
        &mut self,
        target: Target,
        server: SocketAddr,
        exists: bool,
        settings: Option<Destination>,
    ) -> io::Result<()> {
        let command = match settings {
            None => CMD_DEL_DEST,
            Some(_) if exists => CMD_SET_DEST,
            Some(_) => CMD_NEW_DEST,
        };
        self.change(command, |request| {
            write_service(request, target, None);
            request.nest(CMD_ATTR_DEST, |dest| {
                dest.bytes(DEST_ATTR_ADDR_FAMILY, &family(server.is_ipv6()))
                    .bytes(DEST_ATTR_ADDR, &padded(server.ip()))
                    .bytes(DEST_ATTR_PORT, &server.port().to_be_bytes());
                if let Some(Destination { method, weight, max_connections, resume_connections }) = settings {
                    dest.bytes(DEST_ATTR_FWD_METHOD, &(method as u32).to_ne_bytes())
                        .bytes(DEST_ATTR_WEIGHT, &weight.to_ne_bytes())
                        .bytes(DEST_ATTR_U_THRESH, &max_connections.to_ne_bytes())
                        .bytes(DEST_ATTR_L_THRESH, &resume_connections.to_ne_bytes());
                }
            });
        })
    }

    /// See [`timeouts`](crate::config::service::Ipvs::timeouts).
    pub(crate) fn set_timeouts(&mut self, timeouts: [Duration; 3]) -> io::Result<()> {
        self.change(CMD_SET_CONFIG, |request| {
            for (kind, timeout) in (CMD_ATTR_TIMEOUT_TCP..).zip(timeouts) {
                request.bytes(kind, &u32::try_from(timeout.as_secs()).unwrap_or(0).to_ne_bytes());
            }
        })
    }

    /// Interface and ID of a sync daemon. `None`: it does not run.
    pub(crate) fn sync_daemon(&mut self, daemon: SyncDaemon) -> io::Result<Option<(String, u8)>> {
        let read = |answer: &[u8]| {
            let found = attribute(answer, CMD_ATTR_DAEMON)?;
            number(found, DAEMON_ATTR_STATE).filter(|state| *state == daemon as u32)?;
            let interface = text(attribute(found, DAEMON_ATTR_MCAST_IFN)?)?.to_owned();
            Some((interface, number(found, DAEMON_ATTR_SYNC_ID)?.try_into().ok()?))
        };
        Ok(self.request(CMD_GET_DAEMON, NLM_F_DUMP, |_| (), read)?.pop())
    }

    /// Has a sync daemon run with this interface and ID. `None`: stops it.
    pub(crate) fn set_sync_daemon(
        &mut self,
        daemon: SyncDaemon,
        wanted: Option<&(String, u8)>,
    ) -> io::Result<()> {
        let running = self.sync_daemon(daemon)?;
        if running.as_ref() == wanted {
            return Ok(());
        }
        for (command, settings) in [(CMD_DEL_DAEMON, running.as_ref()), (CMD_NEW_DAEMON, wanted)] {
            let Some((interface, id)) = settings else { continue };
            self.change(command, |request| {
                request.nest(CMD_ATTR_DAEMON, |inner| {
                    inner
                        .bytes(DAEMON_ATTR_STATE, &(daemon as u32).to_ne_bytes())
                        .text(DAEMON_ATTR_MCAST_IFN, interface)
                        .bytes(DAEMON_ATTR_SYNC_ID, &u32::from(*id).to_ne_bytes());
                });
            })?;
        }
        Ok(())
    }

    fn change(&mut self, command: u8, fill: impl FnOnce(&mut Bytes)) -> io::Result<()> {
        self.request(command, NLM_F_ACK, fill, |_| Some(())).map(drop)
    }

    /// Returns what `read` makes of the attributes of each answer.
    fn request<T>(
        &mut self,
        command: u8,
        flags: u16,
        fill: impl FnOnce(&mut Bytes),
        read: impl Fn(&[u8]) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        const VERSION: u8 = 1;
        let header = [command, VERSION, 0, 0];
        let (mut request, mut answers) = (Bytes(header.into()), Vec::new());
        fill(&mut request);
        self.socket.request(self.family, flags, request.as_ref(), |answer| {
            answers.extend(answer.get(header.len()..).and_then(&read));
            ControlFlow::Continue(())
        })?;
        Ok(answers)
    }
}

fn write_service(request: &mut Bytes, target: Target, scheduling: Option<&Scheduling>) {
    request.nest(CMD_ATTR_SERVICE, |service| {
        service.bytes(SVC_ATTR_AF, &family(target.is_ipv6()));
        match target {
            Target::Mark { mark, .. } => service.bytes(SVC_ATTR_FWMARK, &mark.to_ne_bytes()),
            Target::Socket(protocol, socket) => service
                .bytes(SVC_ATTR_PROTOCOL, &(protocol as u16).to_ne_bytes())
                .bytes(SVC_ATTR_ADDR, &padded(socket.ip()))
                .bytes(SVC_ATTR_PORT, &socket.port().to_be_bytes()),
        };
        let Some(Scheduling { scheduler, flags, persistence, persistence_prefix }) = scheduling else {
            return;
        };
        let flags = flags | if *persistence > 0 { SVC_F_PERSISTENT } else { 0 };
        let netmask = match target.is_ipv6() {
            true => u32::from(persistence_prefix.unwrap_or(128)).to_ne_bytes(),
            false => (u32::MAX << (32 - persistence_prefix.unwrap_or(32))).to_be_bytes(),
        };
        service
            .text(SVC_ATTR_SCHED_NAME, scheduler)
            // The second number says which flags are changed.
            .bytes(SVC_ATTR_FLAGS, &[flags.to_ne_bytes(), [0xff; 4]].concat())
            .bytes(SVC_ATTR_TIMEOUT, &persistence.to_ne_bytes())
            .bytes(SVC_ATTR_NETMASK, &netmask);
    });
}

fn read_service(answer: &[u8]) -> Option<(Target, Scheduling)> {
    let service = attribute(answer, CMD_ATTR_SERVICE)?;
    let ipv6 = field(service, SVC_ATTR_AF)? == family(true);
    let target = match number(service, SVC_ATTR_FWMARK) {
        Some(mark) => Target::Mark { mark, ipv6 },
        None => {
            let protocol = u16::from_ne_bytes(field(service, SVC_ATTR_PROTOCOL)?);
            let protocol = Protocol::ALL.into_iter().find(|known| *known as u16 == protocol)?;
            Target::Socket(protocol, socket_address(service, [SVC_ATTR_AF, SVC_ATTR_ADDR, SVC_ATTR_PORT])?)
        }
    };
    let (flags, netmask) = (number(service, SVC_ATTR_FLAGS)?, number(service, SVC_ATTR_NETMASK)?);
    let (prefix, bits) = if ipv6 { (netmask, 128) } else { (netmask.count_ones(), 32) };
    let scheduling = Scheduling {
        scheduler: text(attribute(service, SVC_ATTR_SCHED_NAME)?)?.to_owned(),
        flags: flags & !(SVC_F_PERSISTENT | SVC_F_HASHED),
        persistence: if flags & SVC_F_PERSISTENT == 0 { 0 } else { number(service, SVC_ATTR_TIMEOUT)? },
        persistence_prefix: u8::try_from(prefix).ok().filter(|prefix| *prefix < bits),
    };
    Some((target, scheduling))
}

fn read_server(answer: &[u8]) -> Option<(SocketAddr, (Destination, Load))> {
    let dest = attribute(answer, CMD_ATTR_DEST)?;
    let method = number(dest, DEST_ATTR_FWD_METHOD)?;
    let settings = Destination {
        method: Forwarding::ALL.into_iter().find(|known| *known as u32 == method)?,
        weight: number(dest, DEST_ATTR_WEIGHT)?,
        max_connections: number(dest, DEST_ATTR_U_THRESH)?,
        resume_connections: number(dest, DEST_ATTR_L_THRESH)?,
    };
    let load = Load {
        active: number(dest, DEST_ATTR_ACTIVE_CONNS)?,
        inactive: number(dest, DEST_ATTR_INACT_CONNS)?,
    };
    Some((socket_address(dest, [DEST_ATTR_ADDR_FAMILY, DEST_ATTR_ADDR, DEST_ATTR_PORT])?, (settings, load)))
}

/// Reads the attributes of these kinds.
fn socket_address(attributes: &[u8], [af, addr, port]: [u16; 3]) -> Option<SocketAddr> {
    let ip = match field(attributes, af)? == family(true) {
        true => IpAddr::from(field::<16>(attributes, addr)?),
        false => IpAddr::from(field::<4>(attributes, addr)?),
    };
    Some(SocketAddr::new(ip, u16::from_be_bytes(field(attributes, port)?)))
}

/// The first bytes of an attribute.
fn field<const N: usize>(attributes: &[u8], kind: u16) -> Option<[u8; N]> {
    octets(attribute(attributes, kind)?, 0)
}

fn number(attributes: &[u8], kind: u16) -> Option<u32> {
    field(attributes, kind).map(u32::from_ne_bytes)
}

fn family(ipv6: bool) -> [u8; 2] {
    if ipv6 { AF_INET6 } else { AF_INET }.to_ne_bytes()
}

/// The address, followed by zeros if it is an IPv4 address.
fn padded(addr: IpAddr) -> [u8; 16] {
    match addr {
        IpAddr::V4(addr) => (u128::from(addr.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(addr) => addr.octets(),
    }
}
