//! The disk, the service and the network, as one command or conversation of a simulated daemon sees them.

use crate::machine::{CHECKED_SITE, Configuration, Node};
use crate::world::World;
use bytes::Bytes;
use haclusterd_files::Result;
use haclusterd_files::host::{
    Cluster, Disk, Host, Link, Member, Reading, Rejection, Service, Sites, Standing, Unreached,
};
use haclusterd_files::message::{Inspection, Message, Reply, Request};
use haclusterd_files::receiver::Session;
use haclusterd_files::scope::Scope;
use haclusterd_files::tree::{List, TOP, Tree, ancestors};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

pub const STORE: &str = "/store";
/// nginx's errors quote this, and no event may have it.
pub const PASSWORD: &str = "PASSWORD";
const DEAD: &str = "the daemon is dead";

pub struct Daemon<'a> {
    world: &'a World,
    at: usize,
    has_turn: Cell<bool>,
    /// The sites that have worked before the change.
    asked: RefCell<Vec<String>>,
    /// The check has passed before the change.
    was_healthy: Cell<bool>,
}

impl<'a> Daemon<'a> {
    pub fn new(world: &'a World, at: usize) -> Daemon<'a> {
        Daemon {
            world,
            at,
            has_turn: Cell::new(false),
            asked: RefCell::default(),
            was_healthy: Cell::new(false),
        }
    }

    pub fn with_host<T>(&self, work: impl FnOnce(&Host) -> T) -> T {
        let machine = self.world.get(self.at);
        let (name, scope, memory) =
            (machine.name.clone(), machine.scope.clone(), Mutex::new(machine.memory.clone()));
        drop(machine);

        let result = work(&Host {
            name: &name,
            scope: &scope,
            disk: self,
            service: self,
            cluster: self,
            memory: &memory,
        });
        self.world.change(self.at).memory = memory.into_inner().unwrap();
        result
    }

    fn step(&self) -> Result<()> {
        if self.world.survives(self.at) { Ok(()) } else { Err(DEAD.into()) }
    }

    /// A service with commands shows none.
    fn known_sites(&self, configuration: Option<&Configuration>) -> Configuration {
        configuration.filter(|_| !self.world.has_commands).cloned().unwrap_or_default()
    }

    fn loaded_sites(&self) -> Configuration {
        self.known_sites(self.world.get(self.at).loaded.as_ref())
    }

    fn passes_check(&self) -> bool {
        self.world
            .get(self.at)
            .loaded
            .as_ref()
            .and_then(|it| it.get(CHECKED_SITE))
            .is_some_and(|site| site.works)
    }

    fn tree(&self, root: &Path, keeps: impl Fn(&str) -> bool) -> Tree {
        let mut tree = Tree::default();
        for (name, node) in
            self.world.get(self.at).files.0.get(root).into_iter().flatten().filter(|it| keeps(it.0))
        {
            tree.list.0.insert(name.clone(), node.entry.clone());
            if let haclusterd_files::tree::Kind::File { digest, .. } = &node.entry.kind {
                tree.contents.insert(digest.clone(), node.text.clone().unwrap());
            }
        }
        tree
    }
}

impl Drop for Daemon<'_> {
    fn drop(&mut self) {
        if self.has_turn.get() {
            self.world.change(self.at).is_reserved = false;
        }
    }
}

impl Disk for Daemon<'_> {
    fn read(&self, root: &Path, scope: &Scope) -> Result<Reading> {
        let tree = self.tree(root, |name| !scope.belongs_to_host(root, name));
        let own = self.tree(root, |name| scope.belongs_to_host(root, name)).list;
        let holders =
            own.0.keys().filter_map(|name| ancestors(name).last()).filter(|it| tree.list.0.contains_key(*it));
        Ok(Reading { holders: holders.map(str::to_owned).collect(), tree })
    }

    fn read_some(&self, root: &Path, names: &BTreeSet<&str>) -> Result<Tree> {
        Ok(self.tree(root, |name| names.contains(name)))
    }

    /// Like the real one, it removes from the end, and then creates from the beginning.
    fn write(&self, root: &Path, names: &BTreeSet<&str>, tree: &Tree) -> Result<()> {
        let change = |work: &dyn Fn(&mut BTreeMap<String, Node>) -> bool| {
            self.step()?;
            let mut machine = self.world.change(self.at);
            machine.is_touched |= !root.starts_with(STORE);
            let nodes = machine.files.0.entry(root.into()).or_default();
            nodes.entry(TOP.into()).or_insert_with(|| Node::new(None, 0o755));
            if work(nodes) { Ok(()) } else { Err(format!("cannot write in {}", root.display())) }
        };

        for name in names.iter().rev().filter(|name| **name != TOP) {
            let new = tree.list.0.get(*name).map(|entry| Node::of(tree, entry));
            change(&|nodes| {
                let is_in_the_way = nodes
                    .get(*name)
                    .is_some_and(|old| new.as_ref().is_none_or(|it| it.text.is_some() != old.text.is_some()));
                let is_full = nodes.keys().any(|other| ancestors(other).any(|it| it == *name));
                if is_in_the_way && !is_full {
                    nodes.remove(*name);
                }
                !is_in_the_way || !is_full || new.is_none()
            })?;
        }

        for (name, entry) in tree.list.0.iter().filter(|(name, _)| names.contains(name.as_str())) {
            change(&|nodes| {
                let has_directory =
                    ancestors(name).all(|it| nodes.get(it).is_some_and(|it| it.text.is_none()));
                if has_directory {
                    nodes.insert(name.clone(), Node::of(tree, entry));
                }
                has_directory
            })?;
        }
        Ok(())
    }

    fn sweep(&self, _: &Path, _: &BTreeSet<&str>) {}

    fn check(&self, _: &Path, _: &List, _: &List) -> Result<()> {
        Ok(())
    }

    fn check_replaceable(&self, _: &Path, _: &BTreeSet<PathBuf>) -> Result<()> {
        Ok(())
    }

    fn store(&self) -> &Path {
        Path::new(STORE)
    }

    fn load(&self, name: &str) -> Result<Option<Bytes>> {
        Ok(self.world.get(self.at).stored.get(name).cloned())
    }

    fn save(&self, name: &str, parts: &[&[u8]]) -> Result<()> {
        self.step()?;
        self.world.change(self.at).stored.insert(name.into(), parts.concat().into());
        Ok(())
    }

    fn remove(&self, name: &str) {
        if self.step().is_ok() {
            self.world.change(self.at).stored.remove(name);
        }
    }

    fn stored(&self) -> BTreeMap<String, u64> {
        self.world
            .get(self.at)
            .stored
            .iter()
            .map(|(name, bytes)| (name.clone(), bytes.len() as u64))
            .collect()
    }

    fn new_copies(&self) -> PathBuf {
        self.world.copies.update(|count| count + 1);
        format!("{STORE}/{}", self.world.copies.get()).into()
    }
}

fn sites_of(configuration: &Configuration) -> Sites {
    configuration.iter().map(|(label, site)| (label.clone(), site.ends)).collect()
}

impl Service for Daemon<'_> {
    fn name(&self) -> &str {
        "the service"
    }

    fn test_unless_passed(&self) -> Result<Sites, Rejection> {
        self.test()
    }

    fn test(&self) -> Result<Sites, Rejection> {
        let machine = self.world.get(self.at);
        match machine.files.configuration(&machine.name) {
            Ok(configuration) => Ok(sites_of(&self.known_sites(Some(&configuration)))),
            Err(file) => {
                self.world.failures.borrow_mut().push((self.at, None));
                let public = format!("nginx refuses {}", file.display());
                Err(Rejection { whole: format!("{public}: {PASSWORD}"), ..Rejection::plain(public) })
            }
        }
    }

    fn reload(&self) -> Result<bool, Rejection> {
        self.step().map_err(Rejection::plain)?;
        let mut machine = self.world.change(self.at);
        if machine.loaded.is_some() {
            machine.reload();
            machine.is_load_known = true;
        }
        Ok(machine.loaded.is_some())
    }

    fn running_sites(&self) -> Sites {
        sites_of(&self.loaded_sites())
    }

    fn runs_present_files(&self) -> bool {
        let machine = self.world.get(self.at);
        machine.loaded.is_some() && !machine.is_touched && (machine.is_load_known || !self.world.has_commands)
    }

    fn await_reading(&self) {}

    fn note_health(&self, _: bool) {
        self.was_healthy.set(self.world.has_commands && self.passes_check());
    }

    fn compare_health(&self) -> Result<()> {
        if self.was_healthy.take() && !self.passes_check() {
            self.world.failures.borrow_mut().push((self.at, self.world.get(self.at).loaded.clone()));
            return Err("the check now fails".into());
        }
        Ok(())
    }

    fn ask_sites(&self, only: &BTreeSet<String>, _: &BTreeSet<PathBuf>) {
        let loaded = self.loaded_sites();
        let working = loaded.into_iter().filter(|(label, site)| site.works && only.contains(label));
        self.asked.replace(working.map(|(label, _)| label).collect());
    }

    fn compare_sites(&self) -> Result<usize> {
        self.step()?;
        let (loaded, asked) = (self.loaded_sites(), self.asked.take());
        if let Some(label) = asked.iter().find(|label| loaded.get(*label).is_some_and(|site| !site.works)) {
            self.world.failures.borrow_mut().push((self.at, Some(loaded)));
            return Err(format!("{label} now answers 502, before 200"));
        }
        Ok(asked.iter().filter(|label| loaded.contains_key(*label)).count())
    }

    fn inspect(&self, sites: &BTreeSet<String>) -> Inspection {
        let loaded = self.loaded_sites();
        let asked = loaded.into_iter().filter(|(label, _)| sites.contains(label));
        let codes = asked.map(|(label, site)| (label, if site.works { 200 } else { 502 })).collect();
        Inspection { codes, ..Inspection::default() }
    }
}

fn number_of(name: &str) -> usize {
    name[1..].parse().unwrap()
}

impl Cluster for Daemon<'_> {
    fn members(&self) -> Result<Vec<Member>> {
        let member = |at| Member {
            name: format!("h{at}"),
            standing: if self.world.reaches(self.at, at) { Standing::Running } else { Standing::Down },
            owns_vip: at == self.world.owner,
            is_in_standby: false,
        };
        self.step().map(|()| self.world.all().map(member).collect())
    }

    fn open(&self, name: &str) -> Result<Box<dyn Link + '_>, Unreached> {
        let (other, session) =
            (Daemon::new(self.world, number_of(name)), Session::new(&format!("h{}", self.at)));
        Ok(Box::new(Conversation { from: self.at, other, session, reply: None }))
    }

    fn has_failed(&self, name: &str) -> bool {
        !self.world.get(number_of(name)).is_running
    }

    fn reserve(&self) -> bool {
        assert!(!std::mem::replace(&mut self.world.change(self.at).is_reserved, true));
        self.has_turn.set(true);
        true
    }

    fn publish(&self) {}

    fn note(&self, _: bool, event: &str) {
        assert!(!event.contains(PASSWORD), "an event quotes nginx: {event}");
        self.world.change(self.at).events.push(event.into());
    }

    fn now_ms(&self) -> u64 {
        self.world.now_ms
    }

    fn wall(&self) -> i64 {
        // Each host's clock is wrong in its own way.
        self.world.now_ms.cast_signed() / 1000 - 10_000 * self.at as i64
    }
}

struct Conversation<'a> {
    from: usize,
    other: Daemon<'a>,
    session: Session,
    reply: Option<Reply>,
}

impl Conversation<'_> {
    /// Passes a message through its encoding. `None`: it is lost.
    fn carry<M: Message>(&self, mut message: M) -> Option<M> {
        let world = self.other.world;
        if !(world.survives(self.from)
            && world.survives(self.other.at)
            && world.reaches(self.from, self.other.at))
        {
            return None;
        }

        let mut arrived = M::decode(&serde_json::to_vec(&message).unwrap()).unwrap();
        if let (Some(sent), Some(received)) = (message.contents(), arrived.contents()) {
            std::mem::swap(sent, received);
        }
        Some(arrived)
    }
}

impl Link for Conversation<'_> {
    fn send(&mut self, request: Request) {
        self.reply = self
            .carry(request)
            .map(|request| self.other.with_host(|host| self.session.answer(host, request)));
    }

    fn receive(&mut self) -> Result<Reply, Unreached> {
        self.reply.take().and_then(|reply| self.carry(reply)).ok_or(Unreached::Lost)?.accepted()
    }
}

impl Drop for Conversation<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.other.with_host(|host| self.session.end(host));
        }
    }
}
