//! Tests whether nginx itself works, whatever its sites and backends do. There are two tests:
//!
//! - **A connection without data.** The check opens it and ends its own half. Only a worker that runs its event
//!   loop accepts the connection and closes the other half. This needs a harmless address (`conf/servers.rs`).
//! - **Processes and sockets.** nginx hangs if, for the whole timeout, one of its processes is stopped, all
//!   workers wait for a disk, or connections wait at one of its sockets and none is accepted. This test always
//!   runs, but it is weaker: without clients, it misses a worker that loops forever.

use super::super::http::{Failure, FailureKind, connect_error, timeout_reason};
use super::super::worker::BlockingWorker;
use super::master::Source;
use super::processes::{self, State};
use super::running;
use crate::io::sys::local;
use crate::io::sys::sockets::Listener;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// How long a connection stays open before the check ends its half. An nginx that closes it earlier has no room
/// for it.
const OPEN_TIME: Duration = Duration::from_millis(20);
/// How often processes and sockets are read during one timeout, while they look as if nginx hangs.
const SAMPLES: u32 = 20;
/// How long nginx may have no worker. The master replaces a dead one within milliseconds.
const NO_WORKER_TIMEOUT: Duration = Duration::from_millis(200);

/// Tests one nginx.
pub(super) struct Liveness {
    sampler: BlockingWorker<(), Option<Sample>>,
    /// The harmless addresses, as configured.
    endpoints: Vec<SocketAddr>,
    /// A loopback address that has accepted a connection. Any other one may be blocked by a firewall or the
    /// fence, so a failure to connect says nothing about nginx.
    proven: Option<SocketAddr>,
    finding: Finding,
}

/// nginx's processes and sockets at one moment.
#[derive(Debug, Clone)]
struct Sample {
    master: Process,
    /// The workers that must accept connections.
    workers: Vec<Process>,
    /// `None`: the daemon may not see nginx's sockets.
    listeners: Option<Vec<Listener>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Process {
    pid: u32,
    state: State,
    /// CPU time in nanoseconds. Only read if the process is not active.
    cpu_time: Option<u64>,
    /// Number of writes to files and sockets. Only read while connections wait.
    writes: Option<u64>,
}

/// A sign that nginx hangs, if it lasts.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Symptom {
    Stopped {
        role: &'static str,
        pid: u32,
        cpu_time: Option<u64>,
    },
    /// With the CPU time of each worker.
    AllBlocked(Vec<Option<u64>>),
    NoWorker,
    /// Connections wait, and these workers write nothing. Workers that are only overloaded keep writing.
    Queue {
        listener: Listener,
        silent: Vec<Process>,
    },
}

/// Remembers that connections found a hang which processes and sockets do not show. Without this, an nginx that
/// listens only on a VIP would pass as soon as the VIP has gone.
#[derive(Debug, Default)]
struct Finding {
    /// Number of failures in a row after which the check has failed.
    fall: u32,
    failures: u32,
    text: String,
    /// The workers at the last failure.
    workers: Vec<u32>,
    /// The last connection was left waiting at nginx's socket. Once it is accepted, nginx works again.
    is_queued: bool,
}

impl Liveness {
    pub(crate) fn new(master: Source, endpoints: Vec<SocketAddr>, fall: u32) -> Liveness {
        let mut sampler = Sampler { source: master, master: None, children: Vec::new(), inodes: Vec::new() };
        let sampler =
            BlockingWorker::new("nginx state", move |(), result| drop(result.send(sampler.sample())));
        Liveness { sampler, endpoints, proven: None, finding: Finding { fall, ..Finding::default() } }
    }

    /// Forgets all earlier results.
    pub(crate) fn clear(&mut self) {
        self.proven = None;
        self.finding.failures = 0;
    }

    /// Runs both tests.
    ///
    /// # Errors
    /// If nginx does not run or hangs. [`FailureKind::Closed`]: it works, but has closed the connection early.
    pub(crate) async fn test(&mut self, timeout: Duration) -> Result<(), Failure> {
        let deadline = Instant::now() + timeout;
        let first = match self.sampler.run((), timeout).await {
            Ok(Some(sample)) => sample,
            Ok(None) => return Err(Failure::new(FailureKind::Other, "nginx is not running")),
            Err(error) => {
                return Err(Failure::new(
                    FailureKind::Other,
                    error.describe("reading nginx's processes hangs"),
                ));
            }
        };
        let address = self.endpoints.iter().find_map(|endpoint| first.address_for(*endpoint));
        let connection = async { Some(connect(address?, timeout).await) };
        let (connected, watched) =
            tokio::join!(connection, watch(&mut self.sampler, &first, deadline, timeout));
        let is_blocked = |result: &Result<(), Failure>| result.as_ref().is_err_and(|error| !error.connected);
        let Some(result) = connected.filter(|result| !is_blocked(result) || address == self.proven) else {
            watched?;
            return self.finding.recall(&first);
        };
        self.proven = address.filter(|address| address.ip().is_loopback());
        match &result {
            Err(failure) if failure.kind != FailureKind::Closed => {
                let last = self.sampler.run((), timeout / SAMPLES).await.ok().flatten();
                self.finding.note(&failure.text, &last.unwrap_or(first));
                result
            }
            _ => {
                self.finding.failures = 0;
                watched.and(result)
            }
        }
    }
}

impl Finding {
    /// Counts a connection that has failed. `sample`: taken after the failure.
    fn note(&mut self, text: &str, sample: &Sample) {
        self.failures = self.failures.saturating_add(1);
        text.clone_into(&mut self.text);
        self.workers = sample.workers.iter().map(|worker| worker.pid).collect();
        self.is_queued = sample.listeners.iter().flatten().any(|listener| listener.waiting > 0);
    }

    /// Returns the earlier failure if it still counts. Call this when only processes and sockets have passed.
    fn recall(&mut self, sample: &Sample) -> Result<(), Failure> {
        let has_same_workers = sample.workers.iter().any(|worker| self.workers.contains(&worker.pid));
        if self.failures < self.fall || self.is_queued || !has_same_workers {
            self.failures = 0;
            return Ok(());
        }
        let text = format!(
            "{}, when it was last tested; reload nginx, or run `haclusterd clear-failures`",
            self.text
        );
        Err(Failure::new(FailureKind::Other, text))
    }
}

/// Opens a connection, sends no data, and waits until nginx closes it. The text of a failure starts with the
/// address.
pub(super) async fn connect(address: SocketAddr, timeout: Duration) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    let failure = |kind, text: String| Failure::new(kind, format!("{address}: {text}"));
    let timed_out = || failure(FailureKind::TimedOut, timeout_reason("answer", timeout));
    let mut stream = match timeout_at(deadline, TcpStream::connect(address)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return Err(failure(FailureKind::Other, connect_error(&error)).before_connecting()),
        Err(_) => return Err(timed_out().before_connecting()),
    };
    if tokio::time::timeout(OPEN_TIME.min(timeout / 10), closed(&mut stream)).await.is_ok() {
        return Err(failure(FailureKind::Closed, "closed the connection at once".into()));
    }
    // If this fails, the connection is closed.
    let _ = stream.shutdown().await;
    timeout_at(deadline, closed(&mut stream)).await.map_err(|_| timed_out())
}

/// Waits until the server closes or resets the connection. A port for HTTP/2 sends its settings first.
async fn closed(stream: &mut TcpStream) {
    while stream.read(&mut [0; 256]).await.is_ok_and(|length| length > 0) {}
}

/// Returns the address to connect to: for a wildcard address, the loopback address.
pub(super) fn reachable(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V4(v4) if v4.ip().is_unspecified() => (Ipv4Addr::LOCALHOST, v4.port()).into(),
        SocketAddr::V6(v6) if v6.ip().is_unspecified() => (Ipv6Addr::LOCALHOST, v6.port()).into(),
        specific => specific,
    }
}

/// Fails if a symptom of the first sample lasts until the deadline. Returns at once if there is none.
async fn watch(
    sampler: &mut BlockingWorker<(), Option<Sample>>,
    first: &Sample,
    deadline: Instant,
    timeout: Duration,
) -> Result<(), Failure> {
    let started = Instant::now();
    let mut symptoms = first.symptoms();
    while let Some(symptom) = symptoms.first() {
        if symptoms.contains(&Symptom::NoWorker) && started.elapsed() >= NO_WORKER_TIMEOUT {
            return Err(Failure::new(FailureKind::Other, Symptom::NoWorker.describe(timeout)));
        }
        if Instant::now() >= deadline {
            return Err(Failure::new(FailureKind::TimedOut, symptom.describe(timeout)));
        }
        tokio::select! {
            () = sleep(timeout / SAMPLES) => {}
            () = sleep_until(deadline) => {}
        }
        let Ok(Some(sample)) = sampler.run((), timeout).await else { break };
        let lasting = |new: &Symptom| symptoms.iter().find_map(|old| new.lasting_since(old));
        symptoms = sample.symptoms().iter().filter_map(lasting).collect();
    }
    Ok(())
}

impl Sample {
    /// Returns the address at which this host reaches an endpoint now. `None`: nginx does not listen there, or the
    /// address is a VIP of another node, whose nginx would answer.
    fn address_for(&self, endpoint: SocketAddr) -> Option<SocketAddr> {
        let listens =
            self.listeners.as_ref().is_none_or(|all| all.iter().any(|socket| socket.accepts(endpoint)));
        let address = reachable(endpoint);
        (listens && (address.ip().is_loopback() || local::has_address(address.ip()))).then_some(address)
    }

    fn symptoms(&self) -> Vec<Symptom> {
        let mut symptoms = Vec::new();
        let workers = self.workers.iter().map(|worker| ("worker", *worker));
        for (role, process) in workers.chain([("master", self.master)]) {
            if process.state == State::Stopped {
                symptoms.push(Symptom::Stopped { role, pid: process.pid, cpu_time: process.cpu_time });
            }
        }
        if self.workers.is_empty() {
            symptoms.push(Symptom::NoWorker);
        } else if self.workers.iter().all(|worker| worker.state == State::Blocked) {
            symptoms.push(Symptom::AllBlocked(self.workers.iter().map(|worker| worker.cpu_time).collect()));
        }
        let queues = self.listeners.iter().flatten().filter(|listener| listener.waiting > 0);
        symptoms.extend(
            queues.map(|listener| Symptom::Queue { listener: *listener, silent: self.workers.clone() }),
        );
        symptoms
    }
}

impl Symptom {
    /// Returns what is left of an earlier symptom. `None`: the symptom has changed, or nginx has made progress.
    fn lasting_since(&self, earlier: &Symptom) -> Option<Symptom> {
        let (Symptom::Queue { listener, silent }, Symptom::Queue { listener: before, silent: were_silent }) =
            (self, earlier)
        else {
            return (self == earlier).then(|| self.clone());
        };
        if listener.inode != before.inode || listener.waiting < before.waiting {
            return None;
        }
        let was_silent =
            |now: &&Process| were_silent.iter().any(|old| (old.pid, old.writes) == (now.pid, now.writes));
        let silent: Vec<Process> = silent.iter().filter(was_silent).copied().collect();
        (!silent.is_empty()).then_some(Symptom::Queue { listener: *listener, silent })
    }

    fn describe(&self, timeout: Duration) -> String {
        match self {
            Symptom::Stopped { role, pid, .. } => format!("{role} {pid} is stopped"),
            Symptom::AllBlocked(_) => "all workers wait for a disk".into(),
            Symptom::NoWorker => "no worker is running".into(),
            Symptom::Queue { listener, .. } => {
                format!("{}: {}", listener.address, timeout_reason("answer", timeout))
            }
        }
    }
}

/// Takes samples. That can block.
struct Sampler {
    source: Source,
    /// The last master that the source has named. nginx keeps running if its pid file is deleted.
    master: Option<u32>,
    /// The master's children when `inodes` was read. Its sockets only change with them.
    children: Vec<u32>,
    /// The master's sockets. Empty: the daemon may not see them.
    inodes: Vec<u32>,
}

impl Sampler {
    /// `None`: nginx does not run.
    fn sample(&mut self) -> Option<Sample> {
        self.master = self.source.pid().or(self.master);
        let master = process(self.master?);
        if master.state == State::Exited {
            return None;
        }
        let children = processes::children(master.pid);
        if children != self.children || self.inodes.is_empty() {
            self.inodes = processes::socket_inodes(&processes::open_files(master.pid).unwrap_or_default());
            self.children = children;
        }
        let mut workers: Vec<Process> =
            processes::current_workers(&self.children).into_iter().map(process).collect();
        if workers.is_empty() && running::command_in(&processes::title(master.pid)).is_none() {
            workers.push(master); // `master_process off`
        }
        let listeners = (!self.inodes.is_empty()).then(|| processes::listeners(master.pid, &self.inodes));
        if listeners.iter().flatten().any(|listener| listener.waiting > 0) {
            for worker in &mut workers {
                worker.writes = processes::writes(worker.pid);
            }
        }
        Some(Sample { master, workers, listeners })
    }
}

fn process(pid: u32) -> Process {
    let state = processes::state(pid);
    let cpu_time = if state == State::Active { None } else { processes::cpu_time(pid) };
    Process { pid, state, cpu_time, writes: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(worker: u32, waiting: u32) -> Sample {
        let active = |pid| Process { pid, state: State::Active, cpu_time: None, writes: Some(0) };
        let listener = Listener { inode: 1, waiting, ..Listener::at(([192, 0, 2, 1], 80).into()) };
        Sample { master: active(1), workers: vec![active(worker)], listeners: Some(vec![listener]) }
    }

    fn after_failures(count: u32, waiting: u32) -> Liveness {
        let mut liveness = Liveness::new(Source::Pid(1), Vec::new(), 2);
        for _ in 0..count {
            liveness.finding.note("no answer", &sample(7, waiting));
        }
        liveness
    }

    #[test]
    fn hang_that_only_connections_found_lasts_until_new_workers_or_clear_failures() {
        let mut liveness = after_failures(2, 0);
        for _ in 0..3 {
            assert!(liveness.finding.recall(&sample(7, 0)).is_err());
        }
        liveness.clear();
        assert!(liveness.finding.recall(&sample(7, 0)).is_ok());
        assert!(after_failures(2, 0).finding.recall(&sample(8, 0)).is_ok(), "the worker was replaced");
        assert!(after_failures(2, 1).finding.recall(&sample(7, 0)).is_ok(), "it has accepted the connection");
        assert!(after_failures(1, 0).finding.recall(&sample(7, 0)).is_ok(), "the check had not failed");
    }

    #[test]
    fn queue_is_a_symptom_until_it_shrinks_or_the_workers_write() {
        let lasts = |now: &Sample| now.symptoms()[0].lasting_since(&sample(7, 2).symptoms()[0]).is_some();
        assert_eq!(sample(7, 0).symptoms(), []);
        assert!(lasts(&sample(7, 2)) && lasts(&sample(7, 3)) && !lasts(&sample(7, 1)));
        let mut overloaded = sample(7, 3);
        overloaded.workers[0].writes = Some(9);
        assert!(!lasts(&overloaded));
    }

    #[tokio::test]
    async fn server_that_never_stops_sending_times_out() {
        use crate::io::sys::test_servers::{Reply, SHORT, serve};

        for reply in [Reply::Endless("", "x"), Reply::Dripping("")] {
            let failure = connect(serve(move |stream| reply.send(stream)), SHORT).await.unwrap_err();
            assert_eq!(failure.kind, FailureKind::TimedOut, "{reply:?}");
        }
    }
}
