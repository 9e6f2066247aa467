//! Runs the [`Fence`] in a thread of its own.
//!
//! While another program changes the nftables ruleset, for example a firewall that loads thousands of rules, the kernel
//! keeps the ruleset locked. The core thread must not wait for that, because it has to send adverts. So it queues
//! commands, which this thread carries out in order. A command that comes late keeps no entry for too long, because it
//! names the time until which the entry is valid.
//!
//! The usual renewal needs no transaction. While the queue is empty, the core thread does it itself, which saves a wake-up.
//!
//! If there is no fence, only the lifetimes of the addresses, in whole seconds, end a VIP when the daemon cannot.

use super::fence::{EventSocket, Fence, FenceEntry, FenceError};
use super::locked;
use super::sockets::Ports;
use super::{clock, realtime};
use crate::engine::time::Instant;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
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

/// The fence's thread, or the reason why there is no fence.
#[derive(Debug)]
pub struct FenceThread {
    thread: Result<Thread, String>,
    counters: Arc<Counters>,
}

#[derive(Debug)]
struct Thread {
    /// With boxes, because the queue allocates all its places at the start.
    commands: SyncSender<Box<Command>>,
    handle: JoinHandle<()>,
    fence: Arc<Mutex<Fence>>,
}

#[derive(Debug, Default)]
struct Counters {
    /// When the present command was started, in microseconds of [`clock`]. 0: the thread has nothing to do.
    started_at: AtomicU64,
    /// Number of commands of the core thread that are in the queue. A renewal must not overtake them.
    pending: AtomicU64,
    repairs: AtomicU64,
    failures: AtomicU64,
}

/// A command for the thread. Those that the caller waits for have a sender for the result.
#[derive(Debug)]
enum Command {
    Open(Vec<FenceEntry>, Option<oneshot::Sender<Result<(), FenceError>>>),
    Guard(Vec<FenceEntry>, Vec<IpAddr>),
    Finish(Vec<FenceEntry>, oneshot::Sender<Result<(), FenceError>>),
    ExtendFinish(Instant),
    SetExtraInterfaces(BTreeSet<u32>),
    SetBalanced(Ports),
    ExtendAll(Instant),
    Quiesce(Vec<IpAddr>),
    ExpectConnections(Vec<IpAddr>),
    Close(Vec<IpAddr>, Option<oneshot::Sender<Result<(), FenceError>>>),
    Release(Vec<IpAddr>),
    /// Another program may have removed the table.
    Repair,
    End,
}

impl Command {
    /// Whether the kernel would need milliseconds to report each changed address to [`watch`].
    fn is_large(&self) -> bool {
        const MANY: usize = 64;
        match self {
            Command::Open(entries, _) | Command::Finish(entries, _) => entries.len() >= MANY,
            Command::ExpectConnections(addrs) | Command::Close(addrs, _) => addrs.len() >= MANY,
            _ => false,
        }
    }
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
            let events = watch(commands.clone());
            let thread = std::thread::Builder::new().name("fence".into());
            let fence = Arc::new(Mutex::new(fence));
            let shared = fence.clone();
            let handle = thread.spawn(move || run(&shared, &inbox, events.as_deref(), &counters));
            handle.map(|handle| Thread { commands, handle, fence }).map_err(|error| error.to_string())
        });
        if let Err(reason) = &thread {
            tracing::warn!("no fence: {reason}");
        }
        FenceThread { thread, counters }
    }

    /// Why there is no fence. `None`: there is one.
    #[must_use]
    pub fn missing(&self) -> Option<&str> {
        self.thread.as_ref().err().map(String::as_str)
    }

    /// How often the fence was rebuilt, because another program had removed or changed it.
    #[must_use]
    pub fn repairs(&self) -> u64 {
        self.counters.repairs.load(Ordering::Relaxed)
    }

    /// How long the present command has taken so far. Some hundred microseconds are normal. If it takes much longer,
    /// another program keeps the ruleset locked.
    #[must_use]
    pub fn busy_for(&self, now: Instant) -> Duration {
        match self.counters.started_at.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            started_at => now.since(Instant::from_micros(started_at)),
        }
    }

    /// Number of commands that failed, took too long or did not fit the queue.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.counters.failures.load(Ordering::Relaxed)
    }

    /// Adds entries for these addresses or extends them. That begins at once, and must be awaited before an address is
    /// added, and with each renewal of its lifetime. `Ok(false)`: it takes too long, and will be done later.
    pub fn open(&self, fence_entries: Vec<FenceEntry>) -> impl Future<Output = Result<bool, String>> + use<> {
        let (sender, answer) = oneshot::channel();
        let max_wait = timeout_for(&fence_entries);
        let is_queued = !self.try_directly(|fence| fence.try_open(&fence_entries))
            && self.queue(Command::Open(fence_entries, Some(sender)));
        let counters = self.counters.clone();
        async move {
            if !is_queued {
                return Ok(true);
            }
            match tokio::time::timeout(max_wait, answer).await {
                Ok(Ok(outcome)) => outcome.map(|()| true).map_err(|error| error.to_string()),
                _ => {
                    counters.failures.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(
                        "the fence was not updated within {} ms: another program may keep the nftables ruleset \
                     locked",
                        max_wait.as_millis()
                    );
                    Ok(false)
                }
            }
        }
    }

    /// Extends entries without waiting. If that fails, the next [`FenceThread::open`] reports it.
    pub fn extend(&self, fence_entries: Vec<FenceEntry>) {
        self.queue(Command::Open(fence_entries, None));
    }

    /// Extends all entries that are open. Only waits if an end that would be too late must be removed.
    pub fn extend_all(&self, until: Instant) {
        if !self.try_directly(|fence| fence.try_keep(until)) {
            self.queue(Command::ExtendAll(until));
        }
    }

    /// Calls `renew` in this thread if the fence's thread has nothing to do. Returns true if that has renewed the fence.
    fn try_directly(&self, renew: impl FnOnce(&mut Fence) -> bool) -> bool {
        let Ok(thread) = &self.thread else { return false };
        let is_idle = self.counters.pending.load(Ordering::Relaxed) == 0;
        is_idle && thread.fence.try_lock().is_ok_and(|mut fence| renew(&mut fence))
    }

    /// See [`Fence::guard`].
    pub fn guard(&self, fence_entries: Vec<FenceEntry>, present: Vec<IpAddr>) {
        self.queue(Command::Guard(fence_entries, present));
    }

    /// Removes the entries of these addresses, but lets their existing connections continue, and waits for the result.
    /// Returns true if the fence does that now.
    pub async fn finish(&self, fence_entries: Vec<FenceEntry>) -> bool {
        let (sender, answer) = oneshot::channel();
        let max_wait = timeout_for(&fence_entries);
        self.queue(Command::Finish(fence_entries, sender))
            && matches!(tokio::time::timeout(max_wait, answer).await, Ok(Ok(Ok(()))))
    }

    /// See [`Fence::extend_finish`]. Does not wait.
    pub fn extend_finish(&self, until: Instant) {
        self.queue(Command::ExtendFinish(until));
    }

    /// See [`Fence::set_extra_interfaces`].
    pub fn set_extra_interfaces(&self, interfaces: BTreeSet<u32>) {
        self.queue(Command::SetExtraInterfaces(interfaces));
    }

    /// See [`Fence::set_balanced`].
    pub fn set_balanced(&self, ports: Ports) {
        self.queue(Command::SetBalanced(ports));
    }

    /// Lets these addresses take no new connections, shortly before they are closed.
    pub fn quiesce(&self, addrs: &[IpAddr]) {
        self.queue(Command::Quiesce(addrs.to_vec()));
    }

    /// See [`Fence::expect_connections`]. Call this before [`FenceThread::open`], which waits for both.
    pub fn expect_connections(&self, addrs: Vec<IpAddr>) {
        self.queue(Command::ExpectConnections(addrs));
    }

    /// Removes the entries of these addresses, so that all their packets are dropped. If that fails, they end with the
    /// lease.
    pub fn close(&self, addrs: &[IpAddr]) {
        self.queue(Command::Close(addrs.to_vec(), None));
    }

    /// Does the same for addresses that cannot be removed from this host, and waits for the result. Returns true if all
    /// their packets are dropped now.
    pub async fn silence(&self, addrs: &[IpAddr]) -> bool {
        let (sender, answer) = oneshot::channel();
        self.queue(Command::Close(addrs.to_vec(), Some(sender)))
            && matches!(tokio::time::timeout(OPEN_TIMEOUT, answer).await, Ok(Ok(Ok(()))))
    }

    /// See [`Fence::release`].
    pub fn release(&self, addrs: &[IpAddr]) {
        self.queue(Command::Release(addrs.to_vec()));
    }

    /// Queues a command. Returns false if there is no fence, or no room in the queue.
    fn queue(&self, command: Command) -> bool {
        let Ok(thread) = &self.thread else { return false };
        self.counters.pending.fetch_add(1, Ordering::Relaxed);
        match thread.commands.try_send(Box::new(command)) {
            Ok(()) => true,
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => {
                self.counters.pending.fetch_sub(1, Ordering::Relaxed);
                self.counters.failures.fetch_add(1, Ordering::Relaxed);
                false
            }
        }
    }

    /// Ends the thread and removes the fence.
    pub fn remove(self) {
        let Ok(Thread { commands, handle, fence }) = self.thread else { return };
        let _ = commands.send(Box::new(Command::End));
        let _ = handle.join();
        let fence = Arc::into_inner(fence).and_then(|fence| fence.into_inner().ok());
        if let Some(Err(error)) = fence.map(Fence::remove) {
            tracing::warn!("cannot remove the fence: {error}; by hand: nft delete table netdev haclusterd");
        }
    }
}

fn timeout_for(fence_entries: &[FenceEntry]) -> Duration {
    OPEN_TIMEOUT + OPEN_TIMEOUT_PER_ENTRY * u32::try_from(fence_entries.len()).unwrap_or(u32::MAX)
}

/// Starts a thread that has the fence repaired as soon as a table was deleted. Without it, that happens at the next renewal.
/// The thread ends with the first deletion after the fence's thread. Returns the socket for events. `None`: the thread did not start.
fn watch(commands: SyncSender<Box<Command>>) -> Option<Arc<EventSocket>> {
    let thread = std::thread::Builder::new().name("fence-events".into());
    let outcome = EventSocket::open().map(Arc::new).and_then(|socket| {
        let events = socket.clone();
        thread.spawn(move || {
            realtime::raise();
            while events.wait_for_deletion().is_ok()
                && !matches!(commands.try_send(Box::new(Command::Repair)), Err(TrySendError::Disconnected(_)))
            {
            }
        })?;
        Ok(socket)
    });
    outcome
        .inspect_err(|error| {
            tracing::warn!("the fence is repaired later if another program removes it: {error}")
        })
        .ok()
}

/// Carries out commands until the queue is closed.
fn run(
    fence: &Mutex<Fence>,
    inbox: &Receiver<Box<Command>>,
    events: Option<&EventSocket>,
    counters: &Counters,
) {
    realtime::raise();
    while let Ok(command) = inbox.recv() {
        counters.started_at.store(clock::now().micros(), Ordering::Relaxed);
        let mut fence = locked(fence);
        if !matches!(*command, Command::Repair | Command::End) {
            counters.pending.fetch_sub(1, Ordering::Relaxed);
        }
        let paused = events.filter(|_| command.is_large());
        paused.inspect(|events| events.pause());
        let mut waiting_caller = None;
        let mut outcome = match *command {
            Command::Open(fence_entries, answer) => {
                waiting_caller = answer;
                fence.open(&fence_entries).map(|opened| count_repair(opened.repaired, counters))
            }
            Command::ExtendAll(until) => fence.keep(until).map(|repaired| count_repair(repaired, counters)),
            Command::Guard(fence_entries, present) => fence.guard(fence_entries, &present),
            Command::Finish(fence_entries, answer) => {
                waiting_caller = Some(answer);
                fence.finish(&fence_entries)
            }
            Command::ExtendFinish(until) => fence.extend_finish(until),
            Command::SetExtraInterfaces(interfaces) => {
                fence.set_extra_interfaces(interfaces);
                Ok(())
            }
            Command::SetBalanced(ports) => fence.set_balanced(ports),
            Command::Quiesce(addrs) => fence.quiet(&addrs),
            Command::ExpectConnections(addrs) => fence.expect_connections(&addrs),
            Command::Close(addrs, answer) => {
                waiting_caller = answer;
                fence.close(&addrs)
            }
            Command::Release(addrs) => fence.release(&addrs),
            Command::Repair => fence.repair().map(|repaired| count_repair(repaired, counters)),
            Command::End => break,
        };
        if let Some(events) = paused {
            events.resume();
            if fence.may_be_changed() {
                outcome = outcome.and(fence.repair().map(|repaired| count_repair(repaired, counters)));
            }
        }
        counters.started_at.store(0, Ordering::Relaxed);
        if outcome.is_err() {
            counters.failures.fetch_add(1, Ordering::Relaxed);
        }
        // If the caller no longer waits, the result comes back.
        let unsent = match waiting_caller {
            Some(caller) => caller.send(outcome).err(),
            None => Some(outcome),
        };
        if let Some(Err(error)) = unsent {
            tracing::warn!("fence: {error}");
        }
    }
}

fn count_repair(repaired: bool, counters: &Counters) {
    if repaired {
        counters.repairs.fetch_add(1, Ordering::Relaxed);
        tracing::warn!(
            "another program removed or changed the fence (table netdev haclusterd); it was rebuilt"
        );
    }
}
