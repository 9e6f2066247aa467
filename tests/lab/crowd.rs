//! Clients that start a request and never finish it, until nginx has no connection left for others.

use crate::net::{CLIENT, Net};
use crate::timing;
use std::io::{ErrorKind, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

const CONNECT_INTERVAL: Duration = Duration::from_millis(5);
/// nginx counts as full after this many rejected connections in a row. A single one may be due to another client's
/// request.
const MAX_REJECTED: u32 = 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps its connections open until it is dropped, and replaces those that nginx closes.
pub struct IdleClients {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl IdleClients {
    /// Opens connections until nginx accepts no more.
    pub fn connect(net: Net, web: SocketAddr) -> IdleClients {
        let stop: Arc<AtomicBool> = Arc::default();
        let (full, is_full) = sync_channel(1);
        let stopped = stop.clone();
        let thread = net.inside(CLIENT, move || hold_connections(web, &stopped, &full));
        let clients = IdleClients { stop, thread: Some(thread) };
        is_full.recv_timeout(timing::PATIENCE).expect("nginx turns clients away");
        clients
    }
}

impl Drop for IdleClients {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn hold_connections(web: SocketAddr, stop: &AtomicBool, full: &SyncSender<()>) {
    let mut open: Vec<TcpStream> = Vec::new();
    let (mut turned_away, mut most) = (0, 0);
    while !stop.load(Ordering::Relaxed) {
        open.extend(start_request(web));
        sleep(CONNECT_INTERVAL);
        open.retain(is_open);
        // On a busy machine, nginx may close a connection some rounds late.
        turned_away = if open.len() > most { 0 } else { turned_away + 1 };
        most = most.max(open.len());
        if turned_away == MAX_REJECTED {
            let _ = full.try_send(());
        }
    }
}

fn start_request(web: SocketAddr) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&web, CONNECT_TIMEOUT)?;
    // nginx would close a connection without the first line of a request in favor of a new one.
    stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n")?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}

fn is_open(stream: &TcpStream) -> bool {
    stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}
