//! Keeps this host from answering ARP requests for addresses on its loopback interface, where the VIPs are whose
//! connections it finishes.
//!
//! The fence does that too, but any program can remove it: `systemctl restart nftables`, for example. IPv6 needs no
//! setting, because the kernel only answers for addresses of the interface that was asked.
//!
//! Each change is first noted in a file, so that the successor of a killed daemon can tell it from the operator's setting.
//! A thread does that, because the file may be on a slow disk.

use crate::io::cluster::saved_state;
use crate::io::sys::{netlink, sysctl};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;

/// By default, the kernel answers for the addresses of all interfaces.
const ANY_INTERFACE: &str = "0";
const SAME_INTERFACE: &str = "1";

/// Indexes of interfaces. Unlike its name, an index follows an interface's settings.
type Indexes = BTreeSet<u32>;

/// The default changes nothing, so only the fence drops the answers.
#[derive(Default)]
pub(super) struct LoopbackArp {
    thread: Option<(Sender<Command>, JoinHandle<()>)>,
    last_command: Option<Command>,
}

#[derive(Clone, PartialEq, Eq)]
enum Command {
    Silence(Indexes),
    Restore { except: Indexes },
}

impl LoopbackArp {
    /// The file is in the state directory, because systemd clears the one in /run if the daemon is killed during its stop.
    pub(crate) fn start(state_dir: &Path) -> LoopbackArp {
        let path = state_dir.join("arp-ignore.json");
        let (commands, inbox) = channel();
        let thread = std::thread::Builder::new().name("arp-ignore".into()).spawn(move || {
            let mut changes = Changes::load(path);
            for command in inbox {
                match command {
                    Command::Silence(interfaces) => changes.silence(interfaces),
                    Command::Restore { except } => changes.restore(&except),
                }
            }
        });
        LoopbackArp { thread: thread.ok().map(|handle| (commands, handle)), last_command: None }
    }

    /// Changes the setting of these interfaces. If that is not possible, only the fence drops the answers.
    pub(crate) fn silence(&mut self, interfaces: Indexes) {
        self.send(Command::Silence(interfaces));
    }

    /// Undoes the changes of this and earlier incarnations.
    pub(crate) fn restore(&mut self, except: Indexes) {
        let command = Command::Restore { except };
        if self.last_command.as_ref() != Some(&command) {
            self.send(command);
        }
    }

    fn send(&mut self, command: Command) {
        if let Some((commands, _)) = &self.thread {
            let _ = commands.send(command.clone());
        }
        self.last_command = Some(command);
    }
}

impl Drop for LoopbackArp {
    fn drop(&mut self) {
        if let Some((commands, handle)) = self.thread.take() {
            drop(commands);
            let _ = handle.join();
        }
    }
}

/// The interfaces whose setting a daemon has changed since the boot, and not restored yet.
struct Changes {
    path: PathBuf,
    noted: Indexes,
}

impl Changes {
    fn load(path: PathBuf) -> Changes {
        // Only a loss of power can damage the file, and that also ends the changes.
        let noted = saved_state::load_of_this_boot(&path).ok().flatten().unwrap_or_default();
        Changes { path, noted }
    }

    fn silence(&mut self, mut interfaces: Indexes) {
        interfaces.retain(|index| setting_with(*index, ANY_INTERFACE).is_some());
        if interfaces.is_empty() {
            return;
        }

        self.noted.extend(&interfaces);
        if let Err(error) = saved_state::store_for_this_boot(&self.path, &self.noted) {
            tracing::warn!(
                "cannot write {}, so arp_ignore stays 1 if the daemon is killed: {error}",
                self.path.display()
            );
        }

        for index in interfaces {
            replace(index, ANY_INTERFACE, SAME_INTERFACE);
        }
    }

    fn restore(&mut self, except: &Indexes) {
        if self.noted.is_subset(except) {
            return;
        }

        for index in self.noted.difference(except) {
            replace(*index, SAME_INTERFACE, ANY_INTERFACE);
        }

        self.noted.retain(|index| except.contains(index));
        // An outdated note would undo a later setting of the operator.
        if self.noted.is_empty() || saved_state::store_for_this_boot(&self.path, &self.noted).is_err() {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Does nothing if the operator has set another value, or if the daemon may not change it.
fn replace(index: u32, old: &str, new: &str) {
    if let Some(setting) = setting_with(index, old) {
        let _ = sysctl::set(&setting, new);
    }
}

/// The path of the interface's setting below /proc/sys. `None`: it has another value, or the interface is gone.
fn setting_with(index: u32, value: &str) -> Option<String> {
    let setting = format!("net/ipv4/conf/{}/arp_ignore", netlink::name_of(index)?);
    (sysctl::read(&setting).ok()? == value).then_some(setting)
}
