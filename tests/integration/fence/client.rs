//! A client in the namespace `peer` that asks a VIP one question after another, and records which were answered.

use super::{V4, V6, index_in, vips};
use crate::netns::{PEERS, SOON};
use haclusterd::engine::time::Instant;
use haclusterd::io::sys::clock;
use haclusterd::io::sys::neighbor::{Claim, Neighbor};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use rustix::time::{ClockId, clock_gettime};
use std::fs::File;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// Time after which a question counts as unanswered. An answer takes 0.1 ms, or longer if the processor is busy.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
pub const ECHO: u16 = 7;

/// How a client asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    Arp,
    /// With neighbor solicitations.
    Ndp,
    /// With datagrams, and a permanent neighbor entry for the VIP.
    Udp4,
    Udp6,
}

pub const ALL_METHODS: [Method; 4] = [Method::Arp, Method::Ndp, Method::Udp4, Method::Udp6];

#[derive(Debug, Clone, Copy)]
pub struct Asked {
    /// The kernel's last tick before the question.
    pub at: Instant,
    pub answered: bool,
}

#[derive(Debug)]
pub struct Client {
    pub method: Method,
    stop: Arc<AtomicBool>,
    started: Receiver<()>,
    thread: JoinHandle<Vec<Asked>>,
}

impl Client {
    /// Asks a question every `pace`, or as fast as possible if it is zero.
    pub fn start(method: Method, pace: Duration) -> Client {
        let stop = Arc::new(AtomicBool::new(false));
        let (start, started) = channel();
        let until = stop.clone();
        let thread = std::thread::spawn(move || {
            enter("peer");
            let mut ask = questions(method);
            let mut asked = Vec::new();
            while !until.load(Ordering::Relaxed) {
                start.send(()).unwrap_or(());
                let at = last_tick();
                asked.push(Asked { at, answered: ask() });
                std::thread::sleep(pace);
            }
            asked
        });
        Client { method, stop, started, thread }
    }

    /// Waits until the first question is asked.
    pub fn wait(self) -> Client {
        self.started.recv().unwrap();
        self
    }

    /// Tells the client to stop after its current question.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Stops the client and returns all questions.
    pub fn finish(self) -> Vec<Asked> {
        self.stop();
        self.thread.join().unwrap()
    }
}

/// Asks until there is an answer. The kernel prepares a new link in the background, and drops packets until then.
pub fn wait_for_answer(method: Method) {
    let thread = std::thread::spawn(move || {
        enter("peer");
        let mut ask = questions(method);
        assert!((0..5).any(|_| ask()), "{method:?} is not answered, even without a fence");
    });
    thread.join().unwrap();
}

/// The time of the kernel's last tick. The fence counts ticks, and they can be many milliseconds late on a virtual
/// machine whose host is busy.
pub fn last_tick() -> Instant {
    let [tick, now] = [ClockId::MonotonicCoarse, ClockId::Monotonic].map(clock_gettime);
    let lateness = Duration::try_from(now - tick).unwrap();
    Instant::from_micros(clock::now().micros() - lateness.as_micros() as u64)
}

/// Moves the calling thread to this network namespace.
pub fn enter(namespace: &str) {
    let file = File::open(format!("/run/netns/{namespace}")).unwrap();
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
}

/// Returns a function that asks once, and returns true if there was an answer.
fn questions(method: Method) -> Box<dyn FnMut() -> bool> {
    match method {
        Method::Arp => Box::new(neighbor(V4)),
        Method::Ndp => Box::new(neighbor(V6)),
        Method::Udp4 => Box::new(datagram(V4, "10.9.0.2")),
        Method::Udp6 => Box::new(datagram(V6, "fd00::2")),
    }
}

fn neighbor(vip: &str) -> impl FnMut() -> bool + use<> {
    let vip: IpAddr = vip.parse().unwrap();
    let (runtime, neighbor, mut claims) = listener(&[vip]);
    move || {
        while claims.try_recv().is_ok() {}
        neighbor.probe(vip).unwrap();
        runtime.block_on(async { tokio::time::timeout(ANSWER_TIMEOUT, claims.recv()).await }).is_ok()
    }
}

/// Receives claims to these addresses, in the peer's namespace, which the calling thread must have entered.
fn listener(to: &[IpAddr]) -> (Runtime, Neighbor, UnboundedReceiver<IpAddr>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (sender, claims) = unbounded_channel();
    let heard = Arc::new(move |claim: Claim| sender.send(claim.addr).unwrap_or(()));
    let context = runtime.enter();
    let neighbor =
        Neighbor::open(index_in("peer", "v1"), PEERS, to.iter().copied().collect(), heard).unwrap();
    drop(context);
    (runtime, neighbor, claims)
}

fn datagram(vip: &str, own: &str) -> impl FnMut() -> bool + use<> {
    let socket = UdpSocket::bind((own, 0)).unwrap();
    socket.connect((vip, ECHO)).unwrap();
    socket.set_read_timeout(Some(ANSWER_TIMEOUT)).unwrap();
    let mut number = 0_u64;
    move || {
        number += 1;
        socket.send(&number.to_be_bytes()).unwrap();
        let mut answer = [0; 8];
        loop {
            match socket.recv(&mut answer) {
                Ok(_) if u64::from_be_bytes(answer) == number => return true,
                // The answer to an earlier question.
                Ok(_) => {}
                Err(_) => return false,
            }
        }
    }
}

/// Returns the claims to the VIPs that the peer receives while `what` runs.
pub fn claims_during(what: impl FnOnce()) -> Vec<IpAddr> {
    let (ready, wait) = channel();
    let (done, end) = tokio::sync::oneshot::channel::<()>();
    let thread = std::thread::spawn(move || {
        enter("peer");
        let (runtime, _neighbor, mut claims) = listener(&vips());
        ready.send(()).unwrap();
        runtime.block_on(end).unwrap();
        std::iter::from_fn(|| claims.try_recv().ok()).collect()
    });
    wait.recv().unwrap();
    what();
    std::thread::sleep(SOON / 5);
    done.send(()).unwrap();
    thread.join().unwrap()
}

/// Makes the peer announce this VIP.
pub fn announce(vip: IpAddr) {
    let announced = std::thread::spawn(move || {
        enter("peer");
        let (_runtime, neighbor, _) = listener(&vips());
        neighbor.announce(vip).unwrap();
    });
    announced.join().unwrap();
}

/// Answers datagrams to both VIPs until the process ends.
pub fn echo() {
    for vip in [V4, V6] {
        let socket = UdpSocket::bind((vip, ECHO)).unwrap();
        std::thread::spawn(move || {
            let mut buffer = [0; 8];
            while let Ok((len, from)) = socket.recv_from(&mut buffer) {
                // If the fence drops it, the kernel may report an error.
                let _ = socket.send_to(&buffer[..len], from);
            }
        });
    }
}
