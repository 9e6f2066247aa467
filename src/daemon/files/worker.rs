//! The other hosts and the rest of the daemon, as the rules see them from a job's thread.

use super::SharedFiles;
use crate::daemon::core::queues::NO_ANSWER;
use crate::io::files::channel::{self, Channel};
use crate::io::locked;
use crate::io::sys::clock;
use haclusterd_files::host::{Cluster, Link, Member, Standing, Unreached};
use haclusterd_files::message::{Message, Reply, Request};
use haclusterd_proto::control::{MemberState, Snapshot};
use haclusterd_proto::member::line;
use std::cell::OnceCell;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// How long a command waits for the end of another one.
const TURN_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum length of an event in bytes.
const MAX_EVENT: usize = 2000;

pub(super) struct Worker {
    pub files: Arc<SharedFiles>,
    runtime: Handle,
    turn: OnceCell<OwnedMutexGuard<()>>,
}

impl Worker {
    /// Must be called on the background thread.
    pub(super) fn new(files: Arc<SharedFiles>) -> Worker {
        Worker { files, runtime: Handle::current(), turn: OnceCell::new() }
    }

    /// Runs a future on the background thread. If the daemon ends meanwhile, this never returns, and the journal does the rest.
    pub(super) fn wait<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        let (sender, result) = mpsc::channel();
        self.runtime.spawn(async move { drop(sender.send(future.await)) });
        loop {
            match result.recv() {
                Ok(result) => return result,
                Err(_) => thread::park(),
            }
        }
    }

    fn snapshot(&self) -> Result<Snapshot, String> {
        let status = self.files.status.clone();
        self.wait(async move { status.snapshot().await }).ok_or_else(|| NO_ANSWER.into())
    }
}

impl Cluster for Worker {
    fn members(&self) -> Result<Vec<Member>, String> {
        let (config, snapshot) = (self.files.files()?, self.snapshot()?);
        let member = |name: &str, standing| {
            let seen = snapshot.members.iter().find(|it| it.name == name);
            let (owns_vip, is_in_standby) =
                seen.map_or((false, false), |it| (!it.vips.is_empty(), it.standby));
            Member { name: name.into(), standing, owns_vip, is_in_standby }
        };

        let mut members = vec![member(&self.files.node.name, Standing::Running)];
        for other in self.files.other_hosts() {
            let standing = if !config.names(&other.name) && !config.trusts(&other.key.fingerprint()) {
                Standing::Untrusted
            } else if is_down(&snapshot, &other.name) {
                Standing::Down
            } else if self.files.is_old(&other) {
                Standing::Old
            } else {
                Standing::Running
            };
            members.push(member(&other.name, standing));
        }
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(members)
    }

    fn open(&self, name: &str) -> Result<Box<dyn Link + '_>, Unreached> {
        let (files, member) = (self.files.clone(), self.files.member(name).map_err(Unreached::Refused)?);
        let channel = self.wait(async move { files.open(&member).await })?;
        Ok(Box::new(Remote::new(self, channel)))
    }

    fn has_failed(&self, name: &str) -> bool {
        let Ok(member) = self.files.member(name) else { return true };
        let end = Instant::now() + locked(&self.files.settings).lease;
        while !self.snapshot().is_ok_and(|snapshot| is_down(&snapshot, name)) {
            if Instant::now() >= end || self.files.node.transport.level(member.node()).is_some() {
                return false;
            }
            thread::sleep(POLL_INTERVAL);
        }
        true
    }

    fn reserve(&self) -> bool {
        let turn = self.files.turn.clone();
        let guard = self.wait(async move { tokio::time::timeout(TURN_TIMEOUT, turn.lock_owned()).await });
        guard.is_ok_and(|guard| self.turn.set(guard).is_ok())
    }

    fn publish(&self) {
        self.files.publish();
    }

    fn note(&self, is_warning: bool, event: &str) {
        self.files.status.note(is_warning, line(event, MAX_EVENT));
    }

    fn now_ms(&self) -> u64 {
        self.files.started.elapsed().as_millis().try_into().unwrap_or(u64::MAX)
    }

    fn wall(&self) -> i64 {
        clock::wall()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if self.turn.take().is_some() {
            self.files.compare_soon();
        }
    }
}

fn is_down(snapshot: &Snapshot, name: &str) -> bool {
    let member = snapshot.members.iter().find(|member| member.name == name);
    member.is_none_or(|member| matches!(member.state, MemberState::Failed | MemberState::Left))
}

/// A conversation whose messages are encoded and decoded on the worker's thread.
pub(super) struct Remote<'a> {
    worker: &'a Worker,
    channel: Arc<Mutex<Channel>>,
}

impl<'a> Remote<'a> {
    pub(super) fn new(worker: &'a Worker, channel: Channel) -> Remote<'a> {
        Remote { worker, channel: Arc::new(Mutex::new(channel)) }
    }

    pub(super) fn write(&mut self, message: impl Message) {
        let (channel, frames) = (self.channel.clone(), channel::encode(message));
        self.worker.wait(async move { channel.lock().await.send(frames).await });
    }

    pub(super) fn read<M: Message>(&mut self) -> Result<M, Unreached> {
        let channel = self.channel.clone();
        let frame = self.worker.wait(async move { channel.lock().await.receive().await })?;
        self.decode(&frame)
    }

    /// Completes a message whose first frame has arrived.
    pub(super) fn decode<M: Message>(&mut self, frame: &[u8]) -> Result<M, Unreached> {
        let channel = self.channel.clone();
        channel::decode(frame, || self.worker.wait(async move { channel.lock().await.receive_files().await }))
    }
}

impl Link for Remote<'_> {
    fn send(&mut self, request: Request) {
        self.write(request);
    }

    fn receive(&mut self) -> Result<Reply, Unreached> {
        self.read::<Reply>()?.accepted()
    }
}
