//! Runs hooks and notify programs. The engine's queues decide what to run next, and each run has its own thread.
//! `tell` adds state changes to the queues, and `farewells` the end of VIPs that are gone.

mod farewells;
mod tell;

use super::fifo::{self, FifoWriter};
use super::instances::Told;
use super::ledger::{self, Ledger};
use super::mail::Mailer;
use super::message::Message;
use super::run::{self, Run};
use super::{Counters, FailingHook, Request};
use crate::config::Config;
use crate::config::hooks::{Fifo, Hook, Program};
use crate::engine::hooks::{Kind, Queue, StateChange};
use crate::engine::time::Instant;
use crate::io::cluster::state::HookRecord;
use crate::io::locked;
use crate::io::sys::clock;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

/// Maximum number of runs at the same time. A hook that hangs must neither stop the others nor use up the host's threads.
const MAX_RUNS: usize = 32;
/// How often to check whether all mails are sent, while `Hooks::stop` waits for that.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Longest sleep when there is nothing to do.
const MAX_SLEEP: Duration = Duration::from_secs(3600);

/// The kind and name of a VIP, virtual router or group.
type Key = (Kind, String);

/// A hook and a VIP. A VIP whose name or addresses have changed counts as a new one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct HookKey {
    hook: String,
    vip: String,
    addresses: Vec<String>,
}

impl HookKey {
    /// The VIP's name and addresses.
    fn words(&self) -> impl Iterator<Item = &str> {
        self.addresses.iter().chain([&self.vip]).map(String::as_str)
    }
}

pub(super) struct Dispatcher {
    config: Arc<Config>,
    /// The addresses of each configured VIP and virtual router, by its name.
    addresses: BTreeMap<String, Vec<String>>,
    /// keepalived's notify programs for each state change. They also run if a reload removes them meanwhile.
    notifies: Queue<Key, Vec<Program>>,
    /// State changes for hooks.
    hooks: Queue<HookKey, StateChange>,
    /// The last change for each hook and VIP, as stored in the ledger.
    records: BTreeMap<HookKey, Arc<HookRecord>>,
    /// The records whose VIP is gone, each with the hook that must still run.
    farewells: BTreeMap<HookKey, Hook>,
    /// The last change of each VIP, virtual router and group.
    last_changes: BTreeMap<Key, StateChange>,
    told: Told,
    ledger: Ledger,
    /// Number of the ledger's newest version.
    ledger_version: u64,
    mailer: Mailer,
    fifo: FifoWriter,
    /// The task that runs the FIFO's reader.
    fifo_reader: JoinSet<()>,
    counters: Arc<Counters>,
    /// Number of threads that run a hook or notify program now.
    running: usize,
    event_sender: mpsc::UnboundedSender<Event>,
    events: mpsc::UnboundedReceiver<Event>,
    /// Requests to answer once nothing runs or waits.
    idle_requests: Vec<oneshot::Sender<()>>,
}

/// What a thread reports to the dispatcher.
enum Event {
    NotifyDone(Key, Result<(), String>),
    HookDone(HookKey, Result<(), String>),
    /// The program of a hook did not exit before its timeout, and still runs.
    TimedOut(HookKey, String),
    FifoOpened(Fifo, Result<OwnedFd, String>),
}

impl Dispatcher {
    pub(crate) fn open(config: Config, state_dir: &Path, counters: Arc<Counters>) -> Dispatcher {
        let (event_sender, events) = mpsc::unbounded_channel();
        let (addresses, config) = (addresses_by_name(&config), Arc::new(config));
        let stored = if config.hooks.is_empty() { Vec::new() } else { ledger::load(state_dir) };
        let mut records = BTreeMap::new();
        for mut record in stored {
            if record.addresses.is_empty() {
                let Some(present) = addresses.get(&record.changed.name) else { continue };
                record.addresses.clone_from(present);
            }
            let (hook, vip) = (record.hook.clone(), record.changed.name.clone());
            records.insert(HookKey { hook, vip, addresses: record.addresses.clone() }, Arc::new(record));
        }

        let mut dispatcher = Dispatcher {
            config: config.clone(),
            addresses,
            notifies: Queue::default(),
            hooks: Queue::default(),
            records,
            farewells: BTreeMap::new(),
            last_changes: BTreeMap::new(),
            told: Told::default(),
            ledger: Ledger::open(state_dir),
            ledger_version: 0,
            mailer: Mailer::open(counters.clone()),
            fifo: FifoWriter::default(),
            fifo_reader: JoinSet::new(),
            counters,
            running: 0,
            event_sender,
            events,
            idle_requests: Vec::new(),
        };
        dispatcher.queue_farewells(&config, clock::now());
        dispatcher.open_fifo(Duration::ZERO);
        dispatcher
    }

    /// Handles requests until the other end of `requests` is dropped.
    pub(crate) async fn serve(mut self, mut requests: mpsc::Receiver<Request>) {
        loop {
            self.start_due(clock::now());
            if self.is_idle() {
                for request in self.idle_requests.drain(..) {
                    let _ = request.send(());
                }
            }

            let due = [self.notifies.deadline(), self.hooks.deadline()].into_iter().flatten().min();
            // The thread that sends mails reports nothing when it is done.
            let longest = if self.idle_requests.is_empty() { MAX_SLEEP } else { IDLE_CHECK_INTERVAL };
            let sleep = due.map_or(MAX_SLEEP, |due| due.since(clock::now())).min(longest);
            tokio::select! {
                request = requests.recv() => match request {
                    Some(request) => self.handle_request(request),
                    None => break,
                },
                Some(event) = self.events.recv() => self.handle_event(event),
                () = self.fifo.flow() => {}
                // With the maximum number of runs, nothing can start before one of them ends.
                () = tokio::time::sleep(sleep), if self.running < MAX_RUNS => {}
            }
        }
        self.ledger.close();
    }

    fn handle_request(&mut self, request: Request) {
        match request {
            Request::StateChange(changed) => self.report(&changed, clock::now()),
            Request::Reconfigure(config) => self.reconfigure(*config, clock::now()),
            Request::WaitUntilIdle(answer) => self.idle_requests.push(answer),
        }
    }

    fn is_idle(&self) -> bool {
        let mails = self.counters.mails_waiting.load(Ordering::Relaxed);
        let fifo_written = self.fifo.is_empty() || self.config.fifo.is_none();
        self.notifies.is_idle() && self.hooks.is_idle() && mails == 0 && fifo_written
    }

    /// Starts the runs that are due, up to [`MAX_RUNS`].
    fn start_due(&mut self, now: Instant) {
        for (key, programs) in self.notifies.start(MAX_RUNS - self.running, now) {
            let run = match self.config.node.notify_wait {
                Some(wait) => run::of_overlapping(programs, wait, key.1.clone()),
                None => run::of_programs(programs),
            };
            // `status` only shows failing hooks.
            self.spawn(key, Some(run), Event::NotifyDone, None);
        }

        self.hold_successors();
        for (key, changed) in self.hooks.start(MAX_RUNS - self.running, now) {
            let run = self.hook_run(&key, &changed);
            self.spawn(key.clone(), run, Event::HookDone, Some(key));
        }
    }

    /// Returns `None` if the hook is no longer configured for this VIP.
    fn hook_run(&self, key: &HookKey, changed: &StateChange) -> Option<Run> {
        self.records.get(key)?;
        let configured = self.config.hooks.iter().find(|hook| hook.name == key.hook);
        let hook = self.farewells.get(key).or(configured)?;
        let message = Message::new(&self.config.node.name, &key.hook, &key.addresses, changed);
        Some(run::of_hook(hook.clone(), &message, self.ledger.clone(), self.ledger_version))
    }

    /// Runs something in a new thread, which reports `done` at the end, and a timeout for `watched`. No `run` counts as a success.
    fn spawn<K: Clone + Send + 'static>(
        &mut self,
        key: K,
        run: Option<Run>,
        done: fn(K, Result<(), String>) -> Event,
        watched: Option<HookKey>,
    ) {
        self.running += 1;
        let (events, thread_key) = (self.event_sender.clone(), key.clone());
        let work = move || {
            let timed_out = |reason: &str| {
                if let Some(key) = &watched {
                    let _ = events.send(Event::TimedOut(key.clone(), reason.to_owned()));
                }
            };
            let result = run.map_or(Ok(()), |run| run(&timed_out));
            let _ = events.send(done(thread_key, result));
        };
        if let Err(error) = std::thread::Builder::new().name("hook".into()).spawn(work) {
            let failed = Err(format!("cannot start a thread: {error}"));
            let _ = self.event_sender.send(done(key, failed));
        }
    }

    fn handle_event(&mut self, event: Event) {
        let now = clock::now();
        match event {
            Event::NotifyDone(key, result) => {
                self.running -= 1;
                if let Err(reason) = &result {
                    tracing::warn!("{}: a notify program failed: {reason}", key.1);
                }
                self.notifies.end(&key, result, now);
            }
            Event::HookDone(key, result) => {
                self.running -= 1;
                self.hook_done(&key, result, now);
            }
            Event::TimedOut(key, reason) => {
                self.hooks.hangs(&key, reason, now);
                self.update_failing(now);
            }
            Event::FifoOpened(fifo, opened) if Some(&fifo) == self.config.fifo.as_ref() => {
                self.fifo_opened(fifo, opened);
            }
            Event::FifoOpened(..) => {} // the configuration has changed
        }
    }

    fn hook_done(&mut self, key: &HookKey, result: Result<(), String>, now: Instant) {
        self.counters.run.fetch_add(1, Ordering::Relaxed);
        if let Err(reason) = &result {
            self.counters.failed.fetch_add(1, Ordering::Relaxed);
            tracing::warn!("hook {}: {}: {reason}", key.hook, key.vip);
        }
        self.limit_farewell(key, now);
        self.hooks.end(key, result, now);
        if !self.hooks.owes(key) {
            if self.farewells.remove(key).is_some() {
                self.records.remove(key);
                self.hooks.retain(|other| self.records.contains_key(other));
                self.store_records();
            } else if let Some(record) = self.records.get_mut(key).filter(|record| record.owed) {
                Arc::make_mut(record).owed = false;
                self.store_records();
            }
        }
        self.update_failing(now);
    }

    fn store_records(&mut self) {
        self.ledger_version = self.ledger.put(self.records.values());
    }

    /// Updates the list of failing hooks that `status` shows.
    fn update_failing(&self, now: Instant) {
        let since = |at: Instant| std::time::Instant::now().checked_sub(now.since(at));
        let failing = self.hooks.troubles().map(|(key, trouble)| FailingHook {
            hook: key.hook.clone(),
            since: since(trouble.since).unwrap_or_else(std::time::Instant::now),
            error: trouble.error.clone(),
        });
        *locked(&self.counters.failing) = failing.collect();
    }

    /// Opens the configured FIFO in a new thread, after `delay`.
    fn open_fifo(&self, delay: Duration) {
        let Some(fifo) = self.config.fifo.clone() else { return };
        let events = self.event_sender.clone();
        let work = move || {
            std::thread::sleep(delay);
            let opened = fifo::open(&fifo);
            drop(events.send(Event::FifoOpened(fifo, opened)));
        };
        if let Err(error) = std::thread::Builder::new().name("fifo".into()).spawn(work) {
            tracing::warn!("cannot open the notify FIFO: cannot start a thread: {error}");
        }
    }

    fn fifo_opened(&mut self, fifo: Fifo, opened: Result<OwnedFd, String>) {
        let opened = opened.and_then(|pipe| self.fifo.open(pipe).map_err(|error| error.to_string()));
        match opened {
            Ok(()) => drop(self.fifo_reader.spawn(fifo::run_reader(fifo))),
            Err(reason) => {
                let delay = fifo::RETRY_INTERVAL * 10;
                let shown = humantime::format_duration(delay);
                tracing::warn!("cannot open the notify FIFO, next attempt in {shown}: {reason}");
                self.open_fifo(delay);
            }
        }
    }
}

fn addresses_by_name(config: &Config) -> BTreeMap<String, Vec<String>> {
    let mut all = BTreeMap::new();
    // A VIP comes before a virtual router of the same name.
    for vip in config.all_vips() {
        all.entry(vip.name.clone()).or_insert_with(|| vip.all().map(|it| it.ip().to_string()).collect());
    }
    all
}
