//! The hosts of a story, and what their daemons do.

use crate::daemon::Daemon;
use crate::machine::{Configuration, Files, Machine, Node, PATHS};
use haclusterd_files::scope::Scope;
use haclusterd_files::store::{Copies, Store};
use haclusterd_files::tree::Digest;
use haclusterd_files::version::{History, Versions};
use haclusterd_files::watch::{self, Answer, Memory, News};
use haclusterd_files::{catch_up, push};
use haclusterd_proto::files::{PushOptions, PushReport, RestoreOptions};
use haclusterd_proto::problem::Problem;
use std::cell::{Cell, Ref, RefCell, RefMut};
use std::path::Path;
use std::sync::Mutex;

/// A fault that strikes a host after some of its writes, reloads and messages.
#[derive(Debug, Clone, Copy)]
pub struct Fuse {
    pub host: usize,
    pub steps: u32,
    pub fault: Fault,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    DaemonDies,
    PowerFails,
    IsCutOff,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    Push(PushOptions),
    Restore(RestoreOptions),
}

#[derive(Debug, Clone)]
pub struct World {
    machines: Vec<RefCell<Machine>>,
    /// The keys `test` and `reload` drive the service. It reads the same files as nginx.
    pub has_commands: bool,
    pub owner: usize,
    pub now_ms: u64,
    pub fuse: Cell<Option<Fuse>>,
    /// The fuse that has struck in this step.
    pub struck: Cell<Option<Fuse>>,
    /// The hosts on which files have failed a test in this step, each with what it had loaded if a site has failed.
    pub failures: RefCell<Vec<(usize, Option<Configuration>)>>,
    pub copies: Cell<u32>,
}

impl World {
    pub fn new(scopes: Vec<Scope>, has_commands: bool) -> World {
        let machines = scopes
            .into_iter()
            .enumerate()
            .map(|(at, scope)| Machine::new(format!("h{at}"), scope).into())
            .collect();
        let (fuse, struck, failures, copies) = Default::default();
        World { machines, has_commands, owner: 0, now_ms: 0, fuse, struck, failures, copies }
    }

    pub fn all(&self) -> std::ops::Range<usize> {
        0..self.machines.len()
    }

    pub fn get(&self, at: usize) -> Ref<'_, Machine> {
        self.machines[at].borrow()
    }

    pub fn change(&self, at: usize) -> RefMut<'_, Machine> {
        self.machines[at].borrow_mut()
    }

    pub fn reaches(&self, from: usize, to: usize) -> bool {
        let (from, to) = (self.get(from), self.get(to));
        from.is_running && to.is_running && from.side == to.side
    }

    /// This host, and those that it reaches.
    pub fn reached(&self, from: usize) -> Vec<usize> {
        self.all().filter(|to| self.reaches(from, *to)).collect()
    }

    /// Counts a step of a daemon. Returns false if that is dead.
    pub fn survives(&self, at: usize) -> bool {
        match self.fuse.get().filter(|fuse| fuse.host == at) {
            Some(fuse @ Fuse { steps: 0, fault, .. }) => {
                self.fuse.set(None);
                self.struck.set(Some(fuse));
                let mut machine = self.change(at);
                match fault {
                    Fault::IsCutOff => machine.side = 1 + at as u8,
                    Fault::DaemonDies | Fault::PowerFails => machine.is_running = false,
                }
            }
            Some(fuse) => self.fuse.set(Some(Fuse { steps: fuse.steps - 1, ..fuse })),
            None => {}
        }
        self.get(at).is_running
    }

    pub fn run(&self, at: usize, command: &Command) -> PushReport {
        let report = Mutex::default();
        Daemon::new(self, at).with_host(|host| match command {
            Command::Push(options) => push::run(host, options, &report),
            Command::Restore(options) => catch_up::restore(host, options, &report),
        });
        report.into_inner().unwrap()
    }

    /// Lets a running daemon compare its host with the others. Returns its problems.
    pub fn round(&self, at: usize) -> Vec<Problem> {
        let ids = self.get(at).memory.ids();
        let mut answers = Vec::new();
        for other in self.all().filter(|other| *other != at) {
            let mut heads = self.get(other).memory.heads(&ids);
            heads.loaded = self.known_load(other);
            answers.push((
                format!("h{other}"),
                if self.reaches(at, other) { Answer::Heads(heads) } else { Answer::None },
            ));
        }
        self.watch(at, &answers)
    }

    /// The digest of what the service has loaded, if the daemon can read that.
    pub fn known_load(&self, at: usize) -> Option<u64> {
        self.get(at).loaded_digest().filter(|_| !self.has_commands)
    }

    fn watch(&self, at: usize, answers: &[(String, Answer)]) -> Vec<Problem> {
        if !self.get(at).is_running {
            return Vec::new();
        }
        let loaded = self.known_load(at);
        self.change(at).memory.loaded = loaded;
        Daemon::new(self, at)
            .with_host(|host| watch::round(host, answers, News { files: true, is_cleared: false }))
            .unwrap_or_else(|why| {
                assert!(!self.get(at).is_running, "{why}");
                Vec::new()
            })
    }

    /// Starts the daemon, which has not met the others yet. `boots`: nginx starts too, after `haclusterd-nginx.service`.
    pub fn start(&self, at: usize, boots: bool) {
        {
            let mut machine = self.change(at);
            (machine.is_running, machine.is_reserved, machine.memory) = (true, false, Memory::default());
            machine.is_load_known = false;
        }
        if boots {
            let daemon = Daemon::new(self, at);
            let _ = Store::open(&daemon).and_then(|mut store| store.roll_back(&mut Copies::default()));
            self.change(at).loaded = None;
            self.change(at).reload();
        }
        let _ = Daemon::new(self, at).with_host(watch::start);
    }

    /// Lets the daemons work until nothing changes. Returns their problems.
    pub fn rest(&mut self) -> Vec<(usize, Problem)> {
        let state = |world: &World| {
            Vec::from_iter(world.all().map(|at| {
                (world.get(at).memory.ids(), world.get(at).memory.disk(), world.get(at).loaded_digest())
            }))
        };
        for _ in 0..10 {
            let before = state(self);
            let problems =
                self.all().flat_map(|at| self.round(at).into_iter().map(move |it| (at, it))).collect();
            if state(self) == before {
                return problems;
            }
        }
        panic!("the hosts do not come to rest");
    }

    fn with_store<T>(&self, at: usize, read: impl FnOnce(&Store) -> T) -> T {
        read(&Store::open(&Daemon::new(self, at)).unwrap())
    }

    pub fn versions(&self, at: usize) -> Versions {
        self.with_store(at, |store| store.versions().clone())
    }

    pub fn history(&self, at: usize) -> History {
        self.with_store(at, |store| store.history().unwrap())
    }

    /// The files of those of these trees that the host has stored.
    pub fn trees<'a>(&self, at: usize, trees: impl IntoIterator<Item = (&'a Path, &'a Digest)>) -> Files {
        let mut files = Files::default();
        for (path, digest) in trees {
            if let Some(tree) = self.with_store(at, |store| store.tree(digest).unwrap()) {
                let nodes = tree.list.0.iter().map(|(name, entry)| (name.clone(), Node::of(&tree, entry)));
                files.0.insert(path.into(), nodes.collect());
            }
        }
        files
    }

    /// The files of the host's versions.
    pub fn pushed(&self, at: usize) -> Files {
        self.trees(at, self.versions(at).iter().map(|(path, version)| (&**path, &version.tree)))
    }

    /// The files in which the host's disk differs from its versions.
    pub fn edits(&self, at: usize) -> Vec<(&'static str, String)> {
        let (machine, pushed) = (self.get(at), self.pushed(at));
        let (disk, pushed) = (machine.files.compared(&[&machine.scope]), pushed.compared(&[&machine.scope]));
        let names = disk.keys().chain(pushed.keys().filter(|name| !disk.contains_key(*name)));
        names
            .filter(|name| disk.get(*name) != pushed.get(*name))
            .map(|(root, name)| (*root, (*name).into()))
            .collect()
    }

    /// Whether the host has a version of each path, and no edit, not of a directory either.
    pub fn is_clean(&self, at: usize) -> bool {
        let world = self.clone();
        world.watch(at, &[]);
        self.versions(at).len() == PATHS.len() && !world.get(at).memory.has_edits()
    }
}
