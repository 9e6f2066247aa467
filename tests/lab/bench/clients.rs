//! Ordinary clients, which wait for TCP's own timers and repeat a request until it is answered.

use rustls::{ClientConfig, ClientConnection, StreamOwned};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

/// Asks for the TXT record of `vip`.
const DNS_QUERY: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03vip\0\0\x10\0\x01";
const DNS_TIMEOUT: Duration = Duration::from_secs(1);
/// No request begins in the last second, because it must have time for an answer.
const LAST_ANSWER: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub enum Protocol {
    Http,
    /// The server's name is `vip`.
    Https(Arc<ClientConfig>),
    /// Each request is a write.
    Redis,
    Dns,
}

/// Call its methods in the client's network namespace. Each answer must end with the name of a host, such as `lb1`.
#[derive(Clone)]
pub struct Client {
    pub server: SocketAddr,
    pub protocol: Protocol,
    /// Time between two requests.
    pub pause: Duration,
    pub end: Instant,
}

#[derive(Debug, Clone, Copy)]
pub struct Request {
    pub began: Instant,
    pub ended: Instant,
    /// The host that has answered. `None`: the client still waited at the end.
    pub host: Option<usize>,
    /// The first attempt has failed, so the client had to connect again.
    pub was_repeated: bool,
}

pub enum Connection {
    Tcp(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
    Udp(UdpSocket),
}

impl Request {
    pub fn wait(&self) -> Duration {
        self.ended - self.began
    }
}

impl Client {
    /// Opens a connection for each request, whether earlier ones still wait or not.
    pub fn new_connections(&self) -> Vec<Request> {
        scope(|scope| {
            let mut all = Vec::new();
            while self.left() > LAST_ANSWER {
                all.push(scope.spawn(|| self.insist(&mut None)));
                sleep(self.pause);
            }
            all.into_iter().map(|request| request.join().unwrap()).collect()
        })
    }

    /// Sends one request after the other on one connection.
    pub fn keep_alive(&self) -> Vec<Request> {
        let (mut connection, mut all) = (None, Vec::new());
        while self.left() > LAST_ANSWER {
            all.push(self.insist(&mut connection));
            sleep(self.pause);
        }
        all
    }

    /// Sends two requests on one connection: one now, and one just before the end.
    pub fn long_pause(&self) -> Vec<Request> {
        let mut connection = None;
        let first = self.insist(&mut connection);
        sleep(self.left().saturating_sub(LAST_ANSWER));
        vec![first, self.insist(&mut connection)]
    }

    /// Starts a client like [`Client::long_pause`] after each pause, for the given time. Returns the requests of each.
    pub fn lasting_connections(&self, time: Duration) -> Vec<Vec<Request>> {
        let began = Instant::now();
        scope(|scope| {
            let mut all = Vec::new();
            while began.elapsed() < time {
                all.push(scope.spawn(|| self.long_pause()));
                sleep(self.pause);
            }
            all.into_iter().map(|requests| requests.join().unwrap()).collect()
        })
    }

    /// Sends one request, and returns when the connection has ended. `None`: it was still open at the end.
    pub fn idle(&self) -> Option<Instant> {
        let outcome = self.ask(None).unwrap().0.read(&mut [0], self.left());
        (!outcome.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)).then(Instant::now)
    }

    /// The host that answers a single request.
    pub fn once(&self) -> Option<usize> {
        self.ask(None).ok().map(|(_, host)| host)
    }

    fn left(&self) -> Duration {
        self.end.saturating_duration_since(Instant::now()).max(Duration::from_millis(1))
    }

    fn insist(&self, connection: &mut Option<Connection>) -> Request {
        let (began, mut host, mut failures) = (Instant::now(), None, 0);
        while host.is_none() && Instant::now() < self.end {
            match self.ask(connection.take()) {
                Ok((open, number)) => (*connection, host) = (Some(open), Some(number)),
                Err(_) => {
                    failures += 1;
                    sleep((self.pause * failures).min(self.left()));
                }
            }
        }
        Request { began, ended: Instant::now(), host, was_repeated: failures > 0 }
    }

    /// Sends a request and reads its answer. Connects first if there is no connection.
    pub fn ask(&self, connection: Option<Connection>) -> io::Result<(Connection, usize)> {
        let mut connection = connection.map_or_else(|| self.connect(), Ok)?;
        connection.write(match self.protocol {
            Protocol::Http | Protocol::Https(_) => b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n",
            Protocol::Redis => b"INCR writes\r\nCONFIG GET dbfilename\r\n",
            Protocol::Dns => DNS_QUERY,
        })?;
        let mut answer = [0; 1000];
        loop {
            let length = connection.read(&mut answer, self.left())?;
            match answer[..length].trim_ascii_end() {
                [] => return Err(ErrorKind::UnexpectedEof.into()),
                [.., b'l', b'b', digit] => return Ok((connection, usize::from(digit - b'0'))),
                _ => {}
            }
        }
    }

    fn connect(&self) -> io::Result<Connection> {
        if let Protocol::Dns = self.protocol {
            let socket = UdpSocket::bind(if self.server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
            socket.connect(self.server)?;
            return Ok(Connection::Udp(socket));
        }
        let stream = TcpStream::connect_timeout(&self.server, self.left())?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(self.left()))?;
        let Protocol::Https(config) = &self.protocol else { return Ok(Connection::Tcp(stream)) };
        let tls = ClientConnection::new(config.clone(), "vip".try_into().unwrap()).unwrap();
        Ok(Connection::Tls(Box::new(StreamOwned::new(tls, stream))))
    }
}

impl Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Connection::Tcp(stream) => stream.write_all(bytes),
            Connection::Tls(stream) => stream.write_all(bytes),
            Connection::Udp(socket) => socket.send(bytes).map(drop),
        }
    }

    fn read(&mut self, buffer: &mut [u8], timeout: Duration) -> io::Result<usize> {
        match self {
            Connection::Tcp(stream) => {
                stream.set_read_timeout(Some(timeout)).and_then(|()| stream.read(buffer))
            }
            Connection::Tls(stream) => {
                stream.sock.set_read_timeout(Some(timeout)).and_then(|()| stream.read(buffer))
            }
            Connection::Udp(socket) => {
                socket.set_read_timeout(Some(timeout.min(DNS_TIMEOUT))).and_then(|()| socket.recv(buffer))
            }
        }
    }
}
