//! An idle connection, a busy one and a download, and what becomes of them.
//!
//! They come from a host of their own. The usual client leaves many of its ports in `TIME_WAIT` on the next owner, whose
//! kernel does not reset such a connection.

use crate::bench::clients::{Client, Connection, Protocol};
use crate::lab::Lab;
use crate::net::{Net, STRANGER};
use crate::timing::{self, PATIENCE};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

/// A connection that hangs has no fate: the case fails after [`PATIENCE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Lives,
    /// The client learns that it has ended.
    Ends,
}

pub struct Connections {
    client: Client,
    idle: Option<Connection>,
    busy: Worker,
    download: Worker,
}

/// A thread that uses a connection until that ends, or until the worker is dropped.
struct Worker {
    steps: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Connections {
    /// Returns when all three have got data.
    pub fn open(lab: &Lab, server: SocketAddr) -> Connections {
        for node in &lab.nodes {
            std::fs::File::create(node.nginx.root().join("download")).unwrap().set_len(100 << 20).unwrap();
        }

        let pause = Duration::from_millis(100);
        let client = Client { server, protocol: Protocol::Http, pause, end: Instant::now() + 4 * PATIENCE };
        let connect = || {
            let client = client.clone();
            Net.inside(STRANGER, move || client.ask(None).unwrap().0).join().unwrap()
        };

        let (asker, mut connection) = (client.clone(), Some(connect()));
        let busy = Worker::start(move || {
            sleep(pause);
            connection = asker.ask(connection.take()).ok().map(|(connection, _)| connection);
            connection.is_some()
        });

        let mut stream = Net.inside(STRANGER, move || TcpStream::connect(server).unwrap()).join().unwrap();
        stream.write_all(b"GET /download HTTP/1.1\r\nHost: vip\r\n\r\n").unwrap();
        let mut buffer = vec![0; 1 << 20];
        let download = Worker::start(move || stream.read(&mut buffer).is_ok_and(|length| length > 0));

        assert_eq!([busy.fate(), download.fate()], [Fate::Lives; 2]);
        Connections { idle: Some(connect()), client, busy, download }
    }

    /// Asserts the fates of the idle connection, the busy one and the download. A connection may work for a while before it ends.
    pub fn assert_fates(mut self, event: &str, [idle, busy, download]: [Fate; 3]) {
        for (name, worker, expected) in
            [("download", &self.download, download), ("busy connection", &self.busy, busy)]
        {
            if expected == Fate::Ends {
                timing::until(&format!("{event}: the {name} ends"), || worker.thread.is_finished());
            }
            assert_eq!(worker.fate(), expected, "{event}: the {name}");
        }

        if idle == Fate::Ends {
            timing::until(&format!("{event}: the idle connection ends"), || self.use_idle() == Fate::Ends);
        } else {
            assert_eq!(self.use_idle(), Fate::Lives, "{event}: the idle connection");
        }
    }

    /// The fates of the idle connection, the busy one and the download, if none of them may still end.
    pub fn fates(&mut self) -> [Fate; 3] {
        [self.use_idle(), self.busy.fate(), self.download.fate()]
    }

    fn use_idle(&mut self) -> Fate {
        let client = Client { end: Instant::now() + PATIENCE, ..self.client.clone() };
        self.idle = client.ask(self.idle.take()).ok().map(|(connection, _)| connection);

        assert!(Instant::now() < client.end, "the idle connection hangs");
        if self.idle.is_some() { Fate::Lives } else { Fate::Ends }
    }
}

impl Worker {
    /// `step` returns false once the connection has ended.
    fn start(mut step: impl FnMut() -> bool + Send + 'static) -> Worker {
        let steps: Arc<AtomicU64> = Arc::default();
        let counter = Arc::downgrade(&steps);
        let thread = std::thread::spawn(move || {
            while step()
                && let Some(steps) = counter.upgrade()
            {
                steps.fetch_add(1, Ordering::Relaxed);
            }
        });
        Worker { steps, thread }
    }

    /// Waits for the end, or for two steps: the first one may be made of old data.
    fn fate(&self) -> Fate {
        let before = self.steps.load(Ordering::Relaxed);
        timing::until("a connection works or ends", || {
            self.thread.is_finished() || self.steps.load(Ordering::Relaxed) >= before + 2
        });
        if self.thread.is_finished() { Fate::Ends } else { Fate::Lives }
    }
}
