//! A cloud on the host `STRANGER`: its metadata service, and its API with TLS. Only the API changes where the client's packets go.

use super::apis;
use crate::net::{CLIENT, Net, STRANGER};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// Time after which the API carries out a request and answers.
pub const API_TIME: Duration = Duration::from_millis(50);
pub const URL: &str = "https://10.0.0.19";
pub const CA_FILE: &str = "/run/cloud-ca.pem";

#[derive(Clone)]
pub struct Fake(Arc<Mutex<State>>);

pub struct State {
    pub vip: IpAddr,
    /// The host that has the VIP. There are two route tables, and the client uses the first one.
    pub holders: [Option<usize>; 2],
    /// Each change of the first holder: when its request arrived, when it was carried out, and the new holder.
    pub moves: Vec<(Instant, Instant, Option<usize>)>,
    /// Google Cloud's routes by their names.
    pub routes: BTreeMap<String, usize>,
    /// The hosts that may read, but not write.
    pub denied: BTreeSet<usize>,
    /// The hosts that get no packets for other addresses than their own.
    pub no_forwarding: BTreeSet<usize>,
    /// Rises when the credentials expire.
    pub credentials: u32,
    pub fault: ChooseFault,
}

/// Chooses what happens to each request to the API.
type ChooseFault = Box<dyn FnMut(&Request) -> Option<Fault> + Send>;

pub enum Fault {
    Throttled,
    /// The request is carried out, and the connection is closed.
    AnswerLost,
    /// The request is carried out this much later, even if its sender no longer waits.
    Late(Duration),
}

pub struct Request {
    pub host: usize,
    pub at: Instant,
    pub method: String,
    pub target: String,
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

impl Request {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

impl State {
    /// Changes a route table, as requested at that time.
    pub fn assign(&mut self, table: usize, host: Option<usize>, requested: Instant) {
        if std::mem::replace(&mut self.holders[table], host) != host && table == 0 {
            self.route();
            self.moves.push((requested, Instant::now(), host));
        }
    }

    fn route(&self) {
        let (vip, network) = (self.vip, if self.vip.is_ipv4() { "10.0.0." } else { "fd00::" });
        let route = self.holders[0]
            .map_or(format!("blackhole {vip}"), |host| format!("{vip} via {network}{}", 10 + host));
        Net.ip(CLIENT, &format!("route replace {route}"));
    }
}

impl Fake {
    pub fn new(vip: IpAddr) -> Fake {
        let (holders, moves, routes, denied, no_forwarding) = Default::default();
        Fake(Arc::new(Mutex::new(State {
            vip,
            holders,
            moves,
            routes,
            denied,
            no_forwarding,
            credentials: 0,
            fault: Box::new(|_| None),
        })))
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Starts both servers. The lab's network must exist.
    pub fn start(&self) {
        self.state().route();
        Net.ip(STRANGER, "address add 169.254.169.254 dev lo");
        let own = rcgen::generate_simple_self_signed(["10.0.0.19".to_owned()]).unwrap();
        std::fs::write(CA_FILE, own.cert.pem()).unwrap();
        let tls = rustls::ServerConfig::builder().with_no_client_auth();
        let key = own.signing_key.serialize_der().try_into().unwrap();
        let tls = Arc::new(tls.with_single_cert(vec![own.cert.der().clone()], key).unwrap());
        self.listen("169.254.169.254:80", |fake, host, stream| {
            serve(host, stream, |request| Some(apis::metadata(&fake.state(), request)))
        });
        self.listen("10.0.0.19:443", move |fake, host, stream| {
            let stream =
                rustls::StreamOwned::new(rustls::ServerConnection::new(tls.clone()).unwrap(), stream);
            serve(host, stream, |request| fake.answer(request))
        });
    }

    fn listen(
        &self,
        address: &'static str,
        serve: impl Fn(Fake, usize, TcpStream) -> Option<()> + Clone + Send + 'static,
    ) {
        let (fake, listener) =
            (self.clone(), Net.inside(STRANGER, move || TcpListener::bind(address).unwrap()).join().unwrap());
        spawn(move || {
            while let Ok((stream, peer)) = listener.accept() {
                let IpAddr::V4(ip) = peer.ip() else { continue };
                let (fake, serve, _) = (fake.clone(), serve.clone(), stream.set_nodelay(true));
                spawn(move || serve(fake, usize::from(ip.octets()[3] - 10), stream));
            }
        });
    }

    fn answer(&self, request: &Request) -> Option<apis::Response> {
        let fault = (self.state().fault)(request);
        sleep(if let Some(Fault::Late(delay)) = fault { delay } else { API_TIME });
        match fault {
            Some(Fault::Throttled) => Some(apis::aws_error(503, "RequestLimitExceeded")),
            _ => Some(apis::answer(&mut self.state(), request))
                .filter(|_| !matches!(fault, Some(Fault::AnswerLost))),
        }
    }
}

/// Answers the requests of one connection until it ends.
fn serve(
    host: usize,
    stream: impl Read + Write,
    answer: impl Fn(&Request) -> Option<apis::Response>,
) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut lines = stream.by_ref().lines().map_while(Result::ok);
        let first = lines.next()?;
        let (method, target) = first.strip_suffix(" HTTP/1.1")?.split_once(' ')?;
        let headers: BTreeMap<String, String> = lines
            .map_while(|line| line.split_once(": ").map(|(name, value)| (name.into(), value.into())))
            .collect();
        let mut body = vec![0; headers.get("content-length").map_or(0, |length| length.parse().unwrap())];
        stream.read_exact(&mut body).ok()?;
        let body = String::from_utf8(body).unwrap();
        let apis::Response { status, etag, text } = answer(&Request {
            host,
            at: Instant::now(),
            method: method.into(),
            target: target.into(),
            headers,
            body,
        })?;
        let response =
            format!("HTTP/1.1 {status} \r\netag: v{etag}\r\ncontent-length: {}\r\n\r\n{text}", text.len());
        stream.get_mut().write_all(response.as_bytes()).ok()?;
    }
}
