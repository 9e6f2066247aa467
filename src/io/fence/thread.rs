//! Runs the [`Fence`] in a thread of its own.
//!
//! While another program changes the nftables ruleset, for example a firewall that loads thousands of rules, the kernel
//! keeps the ruleset locked. The core thread must not wait for that, because it has to send adverts. So it queues
//! commands, which this thread carries out in order. A command that comes late keeps no entry for too long, because it
//! names the time until which the entry is valid.
//!
//! The usual renewal needs no transaction. While the queue is empty, the core thread does it itself, which saves a wake-up.
//!
//! Between commands, the thread polls for changes by other programs. It must not subscribe to them: the kernel would then
//! build a message for each changed element, and keep all until the transaction ends. Reloading a large blocklist could
//! exhaust the host's memory. If the core thread wakes that often anyway, it [polls instead](super::relief).
//!
//! If there is no fence, only the lifetimes of the addresses, in whole seconds, end a VIP when the daemon cannot.

use super::extras::Extras;
use super::layout::Features;
use super::relief::Relief;
use super::{Fence, FenceEntry, FenceError, GUARD_TTL, MAX_ATTEMPTS};
use crate::engine::time::{Instant, Timers};
use crate::io::locked;
use crate::io::sys::patience;
use crate::io::sys::sockets::Ports;
use crate::io::sys::{clock, realtime};
use haclusterd_proto::MacAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::oneshot;

/// Maximum number of queued commands: one for each of 1,024 VIPs, and some seconds of renewals. If there are more, the thread is stuck. Further
/// commands are dropped, and entries then expire by themselves.
const MAX_QUEUED_COMMANDS: usize = 1280;
/// How long to wait for the fence before an address is added. After that, the address is added anyway: a VIP that has
/// no fence for a moment is better than no VIP.
const OPEN_TIMEOUT: Duration = Duration::from_millis(20);
/// Additional time for each entry that is opened at the same time.
const OPEN_TIMEOUT_PER_ENTRY: Duration = Duration::from_micros(100);
/// Maximum time to wait for the fence at a handover, if the lease allows that. Giving up resets all connections.
const FINISH_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval at which the ruleset's generation is read.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The same while the core thread reads it too. If that hangs, an owner polls again before its lease ends.
const OWNER_REST: Duration = Duration::from_millis(250);
const BACKUP_REST: Duration = Duration::from_secs(1);
/// The same while repairs keep failing.
const REPAIR_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The fence's thread, or the reason why there is no fence.
#[derive(Debug)]
pub struct FenceThread {
    thread: Result<Thread, String>,
    counters: Arc<Counters>,
}

#[derive(Debug)]
struct Thread {
    commands: SyncSender<Command>,
    handle: JoinHandle<()>,
    fence: Arc<Mutex<Fence>>,
    first_features: Features,
}

#[derive(Debug, Default)]
struct Counters {
    /// When the present command was started, in microseconds of [`clock`]. 0: the thread has nothing to do.
    started_at: AtomicU64,
    /// Number of commands of the core thread that are in the queue. A renewal must not overtake them.
    pending: AtomicU64,
    repairs: AtomicU64,
    failures: AtomicU64,
    /// The time for which the shortest entry was opened, as of the last completed command.
    shortest_entry: Mutex<Duration>,
    /// See [`FenceThread::fault`].
    fault: Mutex<Option<String>>,
    relief: Mutex<Relief>,
}

/// What the thread does with the fence.
type Job = Box<dyn FnOnce(&mut Fence) -> Result<(), FenceError> + Send>;
/// Where the result of a job is sent if the caller waits for it.
type Answer = Option<oneshot::Sender<Result<(), FenceError>>>;

enum Command {
    Run(Job, Answer),
    /// Another program has changed the ruleset.
    Poll,
    End,
}

impl FenceThread {
    /// Starts the fence and its thread. If there can be no fence, logs the reason. For the arguments, see
    /// [`Fence::start`].
    #[must_use]
    pub fn start(keep: &[FenceEntry], leases: &[Duration]) -> FenceThread {
        let counters: Arc<Counters> = Arc::default();
        let thread = Fence::start(keep, leases).map_err(|error| error.to_string()).and_then(|fence| {
            let (commands, inbox) = sync_channel(MAX_QUEUED_COMMANDS);
            let counters = counters.clone();
            let thread = std::thread::Builder::new().name("fence".into());
            let first_features = fence.first_features;
            let fence = Arc::new(Mutex::new(fence));
            let shared = fence.clone();
            let handle = thread.spawn(move || run(&shared, &inbox, &counters));
            handle
                .map(|handle| Thread { commands, handle, fence, first_features })
                .map_err(|error| error.to_string())
        });
        if let Err(reason) = &thread {
            tracing::warn!("no fence: {reason}");
        }
        FenceThread { thread, counters }
    }

    /// Lets the fence copy packets and take its best layout, as soon as a thread has tested the kernel. `delay`: time
    /// that a restarted daemon needs to renew its leases.
    pub(crate) fn add_extras(&self, delay: Duration) {
        let Ok(thread) = &self.thread else { return };
        let (commands, counters) = (thread.commands.clone(), self.counters.clone());
        let first = thread.first_features;
        let test = move || {
            std::thread::sleep(delay);
            let Ok(extras) = super::socket().map(|mut socket| Extras::test(&mut socket, first)) else {
                return;
            };
            counters.pending.fetch_add(1, Ordering::Relaxed);
            let _ = commands.send(Command::Run(Box::new(|fence| fence.set_extras(extras)), None));
        };
        let _ = std::thread::Builder::new().name("fence-extras".into()).spawn(test);
    }

    /// Why there is no fence. `None`: there is one.
    #[must_use]
    pub fn missing(&self) -> Option<&str> {
        self.thread.as_ref().err().map(String::as_str)
    }

    /// Why there is no fence, or why it cannot be repaired. `None`: it works.
    pub(crate) fn fault(&self) -> Option<String> {
        self.missing().map(str::to_owned).or_else(|| locked(&self.counters.fault).clone())
    }

    /// Whether the fence still guards an address after it was removed.
    pub(in crate::io) fn guards_absent_addresses(&self) -> bool {
        self.thread.as_ref().is_ok_and(|thread| thread.first_features.match_local)
    }

    /// How often the fence was rebuilt, because another program had removed or changed it.
    #[must_use]
    pub fn repairs(&self) -> u64 {
        self.counters.repairs.load(Ordering::Relaxed)
    }

    /// How long the present command has taken so far. Some hundred microseconds are normal. If it takes much longer,
    /// another program keeps the ruleset locked.
    #[must_use]
    pub(crate) fn busy_for(&self, now: Instant) -> Duration {
        match self.counters.started_at.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            started_at => now.since(Instant::from_micros(started_at)),
        }
    }

    /// K2: whether the present command has taken so long that the entries may soon end.
    pub(crate) fn is_late(&self, timers: &Timers, now: Instant) -> bool {
        self.busy_for(now) >= timers.fence_patience(*locked(&self.counters.shortest_entry))
    }

    /// Call this whenever the core thread has woken. While the fence's thread rests, it looks for changes by other programs.
    pub(crate) fn poll(&self, now: Instant) {
        let Ok(thread) = &self.thread else { return };
        if !locked(&self.counters.relief).on_wake(now) {
            return;
        }

        if !self.try_directly(|fence| fence.writer.is_untouched()) {
            locked(&self.counters.relief).end_rest();
            let _ = thread.commands.try_send(Command::Poll);
        }
    }

    /// Number of commands that failed, took too long or did not fit the queue.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.counters.failures.load(Ordering::Relaxed)
    }

    /// Adds entries for these addresses or extends them. Call this before an address is added, and with each
    /// renewal of its lifetime. `Ok(false)`: it takes too long, and will be done later.
    pub async fn open(&self, fence_entries: Vec<FenceEntry>) -> Result<bool, String> {
        let (sender, answer) = oneshot::channel();
        let max_wait = timeout_for(fence_entries.len());
        if self.try_directly(|fence| fence.try_open(&fence_entries))
            || !self.queue_open(fence_entries, Some(sender))
        {
            return Ok(true);
        }
        if let Ok(Ok(outcome)) = patience::timeout(max_wait, answer).await {
            return outcome.map(|()| true).map_err(|error| error.to_string());
        }
        self.counters.failures.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(
            "the fence was not updated within {} ms: another program may keep the nftables ruleset locked",
            max_wait.as_millis()
        );
        Ok(false)
    }

    /// Extends entries without waiting. If that fails, the next [`FenceThread::open`] reports it.
    pub fn extend(&self, fence_entries: Vec<FenceEntry>) {
        self.queue_open(fence_entries, None);
    }

    fn queue_open(&self, fence_entries: Vec<FenceEntry>, answer: Answer) -> bool {
        self.queue(answer, move |fence| fence.open(&fence_entries).map(drop))
    }

    /// See [`Fence::keep`]. Only waits if an end that would be too late must be removed.
    pub(crate) fn extend_all(&self, until: Instant) {
        if !self.try_directly(|fence| fence.try_keep(until)) {
            self.queue(None, move |fence| fence.keep(until).map(drop));
        }
    }

    /// Calls `renew` in this thread if the fence's thread has nothing to do. Returns true if that has renewed the fence.
    fn try_directly(&self, renew: impl FnOnce(&mut Fence) -> bool) -> bool {
        let Ok(thread) = &self.thread else { return false };
        let is_idle = self.counters.pending.load(Ordering::Relaxed) == 0;
        is_idle && thread.fence.try_lock().is_ok_and(|mut fence| renew(&mut fence))
    }

    /// See [`Fence::guard`].
    pub(crate) fn guard(&self, fence_entries: Vec<FenceEntry>, present: Vec<IpAddr>) {
        self.queue(None, move |fence| fence.guard(fence_entries, &present));
    }

    /// Removes the entries of these addresses, but lets their existing connections continue, and waits for the result.
    /// Returns true if the fence does that now.
    pub(crate) async fn finish(&self, fence_entries: Vec<FenceEntry>) -> bool {
        let (sender, answer) = oneshot::channel();
        let max_wait = self.finish_timeout(&fence_entries);
        if !self.queue(Some(sender), move |fence| fence.finish(&fence_entries)) {
            return false;
        }

        let Ok(outcome) = patience::timeout(max_wait, answer).await else {
            self.counters.failures.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(
                "connections are reset instead of drained: the fence was not updated within {} ms",
                max_wait.as_millis()
            );
            return false;
        };
        // `Late`: the addresses take no new connections, and their old ones continue with the next renewal.
        matches!(outcome, Ok(Ok(()) | Err(FenceError::Late { .. })))
    }

    /// The core thread sends no adverts while it waits. So it spends at most a quarter of the remaining lease, and does
    /// not spend that again on a thread that is still stuck.
    fn finish_timeout(&self, fence_entries: &[FenceEntry]) -> Duration {
        if let Some(stall) = crate::test_build::fence_stall() {
            return stall;
        }

        let now = clock::now();
        let remaining = fence_entries.iter().map(|entry| entry.until.since(now)).min().unwrap_or_default();
        let affordable = FINISH_TIMEOUT.min(remaining / 4).saturating_sub(self.busy_for(now));
        affordable.max(timeout_for(fence_entries.len()))
    }

    /// See [`Fence::extend_finish`]. Does not wait.
    pub(crate) fn extend_finish(&self, until: Instant) {
        self.queue(None, move |fence| fence.extend_finish(until));
    }

    /// See [`Fence::set_extra_interfaces`].
    pub(crate) fn set_extra_interfaces(&self, interfaces: BTreeSet<u32>) {
        self.queue(None, |fence| fence.set_extra_interfaces(interfaces));
    }

    /// See [`Fence::set_own_interface`].
    pub(crate) fn set_own_interface(&self, ifindex: u32) {
        self.queue(None, move |fence| fence.set_own_interface(ifindex));
    }

    /// Says whether this host may get addresses. Only then is a fence without any repaired.
    pub(crate) fn expect_addresses(&self, expects: bool) {
        self.queue(None, move |fence| {
            fence.wanted.expects_addresses = expects;
            Ok(())
        });
    }

    /// See [`Fence::set_macs`].
    pub(crate) fn set_macs(&self, macs: Vec<MacAddr>) {
        self.queue(None, |fence| fence.set_macs(macs));
    }

    /// See [`Fence::forget`].
    pub(crate) fn forget(&self, addrs: Vec<IpAddr>) {
        self.queue(None, move |fence| fence.forget(&addrs));
    }

    /// Changes another table in the fence's thread, because that may have to wait for the ruleset's lock.
    pub(crate) fn change_other_table(
        &self,
        change: impl FnOnce() -> Result<(), FenceError> + Send + 'static,
    ) {
        self.queue(None, |_| change());
    }

    /// See [`Fence::set_balanced`].
    pub(crate) fn set_balanced(&self, ports: Ports) {
        self.queue(None, |fence| fence.set_balanced(ports));
    }

    /// See [`Fence::set_http3`].
    pub(crate) fn set_http3(&self, ports: BTreeSet<SocketAddr>) {
        self.queue(None, |fence| fence.set_http3(ports));
    }

    /// For a moment, drops the HTTP/3 packets of other hosts' connections. Call this before [`FenceThread::open`], which waits for both.
    pub(crate) fn expect_http3(&self, addrs: Vec<IpAddr>) {
        self.queue(None, move |fence| Ok(fence.http3.expect(&mut fence.writer, &addrs)?));
    }

    /// Sends those packets of each address to its previous owner. This replaces the last call.
    pub(crate) fn forward_http3(&self, hops: BTreeMap<IpAddr, IpAddr>) {
        self.queue(None, move |fence| Ok(fence.http3.forward(&mut fence.writer, hops)?));
    }

    /// Lets these addresses take no new connections, shortly before they are closed.
    pub(crate) fn quiesce(&self, addrs: Vec<IpAddr>) {
        self.queue(None, move |fence| fence.quiet(&addrs));
    }

    /// See [`Fence::expect_connections`]. Call this before [`FenceThread::open`], which waits for both.
    pub(crate) fn expect_connections(&self, addrs: Vec<IpAddr>) {
        self.queue(None, move |fence| fence.expect_connections(&addrs));
    }

    /// See [`Fence::hold_resets`]. Call this before [`FenceThread::open`], which waits for both.
    pub(crate) fn hold_resets(&self, ends: Vec<(IpAddr, Instant)>) {
        self.queue(None, move |fence| fence.hold_resets(&ends));
    }

    /// See [`Fence::copy_packets`]. Call this before [`FenceThread::open`], which waits for both.
    pub(crate) fn copy_packets(&self, pairs: Vec<(IpAddr, (IpAddr, Instant))>) {
        self.queue(None, move |fence| fence.copy_packets(&pairs));
    }

    /// Removes the entries of these addresses, so that all their packets are dropped. If that fails, they end with the
    /// lease.
    pub(crate) fn close(&self, addrs: Vec<IpAddr>) {
        self.queue(None, move |fence| fence.close(&addrs));
    }

    /// Does the same, and waits for the result. Returns true if all
    /// their packets are dropped now.
    pub(crate) async fn silence(&self, addrs: Vec<IpAddr>) -> bool {
        let (sender, answer) = oneshot::channel();
        let max_wait = timeout_for(addrs.len());
        self.queue(Some(sender), move |fence| fence.close(&addrs))
            && matches!(patience::timeout(max_wait, answer).await, Ok(Ok(Ok(()))))
    }

    /// See [`Fence::release`].
    pub(crate) fn release(&self, addrs: Vec<IpAddr>) {
        self.queue(None, move |fence| fence.release(&addrs));
    }

    /// Queues a command. Returns false if there is no fence, or no room in the queue.
    fn queue(
        &self,
        answer: Answer,
        job: impl FnOnce(&mut Fence) -> Result<(), FenceError> + Send + 'static,
    ) -> bool {
        let Ok(thread) = &self.thread else { return false };
        self.counters.pending.fetch_add(1, Ordering::Relaxed);
        let is_queued = thread.commands.try_send(Command::Run(Box::new(job), answer)).is_ok();
        if !is_queued {
            self.counters.pending.fetch_sub(1, Ordering::Relaxed);
            self.counters.failures.fetch_add(1, Ordering::Relaxed);
        }
        is_queued
    }

    /// Ends the thread and removes the fence.
    pub fn remove(self) {
        if let Some(Err(error)) = self.end().map(Fence::remove) {
            tracing::warn!(
                "cannot remove the fence: {error}; it drops nothing after {} s",
                GUARD_TTL.as_secs()
            );
        }
    }

    /// Ends the thread, and leaves the fence to the next incarnation.
    pub(crate) fn leave(self) {
        if let Some(Err(error)) = self.end().map(Fence::leave) {
            tracing::warn!("fence: {error}");
        }
    }

    fn end(self) -> Option<Fence> {
        let Thread { commands, handle, fence, .. } = self.thread.ok()?;
        let _ = commands.send(Command::End);
        let _ = handle.join();
        Arc::into_inner(fence)?.into_inner().ok()
    }
}

fn timeout_for(entries: usize) -> Duration {
    OPEN_TIMEOUT + OPEN_TIMEOUT_PER_ENTRY * u32::try_from(entries).unwrap_or(u32::MAX)
}

/// Carries out commands until the queue is closed.
fn run(fence: &Mutex<Fence>, inbox: &Receiver<Command>, counters: &Counters) {
    realtime::raise();
    let mut poll_at = clock::now() + POLL_INTERVAL;
    let mut failed_polls = 0;
    loop {
        match inbox.recv_timeout(poll_at.since(clock::now())) {
            Ok(Command::Run(job, answer)) => run_job(fence, counters, job, answer),
            Ok(Command::Poll) | Err(RecvTimeoutError::Timeout) => {
                let delay = poll(fence, counters, &mut failed_polls);
                let rest = if failed_polls == 0 { longest_rest(&locked(fence)) } else { None };

                let now = clock::now();
                poll_at = now + locked(&counters.relief).rest(rest, now).unwrap_or(delay);
            }
            Ok(Command::End) | Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// How long this thread may leave the polls to the core thread. `None`: not at all.
fn longest_rest(fence: &Fence) -> Option<Duration> {
    let is_open = fence.wanted.last_end().is_some() || fence.wanted.finishing_interfaces().next().is_some();
    let rest = if is_open { OWNER_REST } else { BACKUP_REST };
    (!fence.writer.is_damaged()).then_some(rest)
}

fn run_job(fence: &Mutex<Fence>, counters: &Counters, job: Job, answer: Answer) {
    let outcome = counted(fence, counters, |fence| {
        counters.pending.fetch_sub(1, Ordering::Relaxed);
        job(fence)
    });

    // If the caller no longer waits, the result comes back.
    let unsent = match answer {
        Some(caller) => caller.send(outcome).err(),
        None => Some(outcome),
    };
    if let Some(Err(error)) = unsent {
        tracing::warn!("fence: {error}");
    }
}

/// Repairs the fence if another program has changed it. Returns the time until the next call. `failures`: in a row.
fn poll(fence: &Mutex<Fence>, counters: &Counters, failures: &mut u32) -> Duration {
    match counted(fence, counters, |fence| fence.repair().map(drop)) {
        Ok(()) => {}
        Err(error @ FenceError::Late { .. }) => tracing::warn!("fence: {error}"),
        // A firewall that flushes twice can disturb a repair.
        Err(_) if *failures < MAX_ATTEMPTS => {
            *failures += 1;
            return POLL_INTERVAL;
        }
        Err(error) => {
            let fault = format!(
                "cannot rebuild the nftables table haclusterd, so this host can serve no VIP: {error}"
            );
            if locked(&counters.fault).replace(fault.clone()).is_none() {
                tracing::warn!("no fence: {fault}");
            }
            return REPAIR_RETRY_DELAY;
        }
    }

    *failures = 0;
    *locked(&counters.fault) = None;
    POLL_INTERVAL
}

/// Works on the fence, and updates the counters.
fn counted(
    fence: &Mutex<Fence>,
    counters: &Counters,
    work: impl FnOnce(&mut Fence) -> Result<(), FenceError>,
) -> Result<(), FenceError> {
    counters.started_at.store(clock::now().micros(), Ordering::Relaxed);
    let mut fence = locked(fence);
    let outcome = work(&mut fence);
    counters.started_at.store(0, Ordering::Relaxed);

    let shortest_entry = fence.wanted.shortest_entry();
    *locked(&counters.shortest_entry) = shortest_entry;

    let repairs = fence.writer.repairs();
    if counters.repairs.swap(repairs, Ordering::Relaxed) != repairs {
        tracing::warn!("another program removed or changed the fence (table haclusterd); it was rebuilt");
    }
    if outcome.is_err() {
        counters.failures.fetch_add(1, Ordering::Relaxed);
    }
    outcome
}
