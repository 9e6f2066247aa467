//! Reads the processes of nginx and other servers, their files and their sockets from `/proc` (proc(5)).
//!
//! Everything here can block, so a `BlockingWorker` runs it.

use crate::io::sys::local;
pub(in crate::io::checks) use crate::io::sys::local::process_ids as all;
use crate::io::sys::sockets::Listener;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Maximum number of children that are watched, the newest ones. Old workers can be many after reloads.
const MAX_WORKERS: usize = 256;
/// Number of a process's open files that are searched for listeners. Servers open their ports first, and can have very many connections.
const MAX_FILES: usize = 4096;
/// nginx starts the workers of one configuration within this number of clock ticks, which last 10 ms.
const GENERATION_TICKS: u64 = 50;
/// Part of the title of a worker that only finishes its connections.
const SHUTTING_DOWN: &str = "is shutting down";
/// Parts of the titles of children that accept no connections.
const OTHER_TITLES: [&str; 3] = [SHUTTING_DOWN, ": cache ", ": privileged agent"];

/// What a process does at this moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::io::checks) enum State {
    /// It runs, or waits for an event.
    Active,
    /// A signal, a debugger or the freezer of its control group has stopped it.
    Stopped,
    /// It waits for a disk.
    Blocked,
    Exited,
}

/// Where a server runs. If several run, the first place counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::io::checks) enum Place {
    /// On the host, as root or as the daemon's user.
    Host,
    /// On the host, as another user.
    OtherUser,
    /// In a container that uses the host's network.
    Container,
    /// In a container with a network of its own.
    OwnNetwork,
}

/// The fields of `/proc/PID/stat` that the check needs.
#[derive(Debug, Clone, Copy)]
pub(in crate::io::checks) struct Stat {
    pub state: State,
    pub parent: u32,
    /// Clock ticks from the boot to the start of the process.
    pub started: u64,
}

/// `None`: there is no such process.
pub(in crate::io::checks) fn stat(pid: u32) -> Option<Stat> {
    let mut bytes = [0; 512];
    let length = File::open(format!("/proc/{pid}/stat")).ok()?.read(&mut bytes).ok()?;
    let text = String::from_utf8_lossy(&bytes[..length]);
    // The name before the fields may contain any character.
    let mut fields = text.rsplit_once(") ")?.1.split(' ');
    let state = match fields.next()? {
        "T" | "t" => State::Stopped,
        "D" => State::Blocked,
        "Z" | "X" => State::Exited,
        _ => State::Active,
    };
    Some(Stat { state, parent: fields.next()?.parse().ok()?, started: fields.nth(17)?.parse().ok()? })
}

/// Like the state in [`stat`], which does not show that a process is frozen, as by `docker pause`.
pub(in crate::io::checks) fn state(pid: u32) -> State {
    let function = fs::read_to_string(format!("/proc/{pid}/wchan")).unwrap_or_default();
    if function.contains("freezer") || function.contains("refrigerator") {
        return State::Stopped;
    }
    stat(pid).map_or(State::Exited, |stat| stat.state)
}

/// Returns the CPU time of a process in nanoseconds.
pub(in crate::io::checks) fn cpu_time(pid: u32) -> Option<u64> {
    fs::read_to_string(format!("/proc/{pid}/schedstat")).ok()?.split(' ').next()?.parse().ok()
}

/// Returns how often a process has written to a file or a socket.
pub(super) fn writes(pid: u32) -> Option<u64> {
    counter(&format!("/proc/{pid}/io"), "syscw: ")
}

/// Returns how often the first thread of a process has read. The count of the whole process would include children that have exited.
pub(in crate::io::checks) fn own_reads(pid: u32) -> Option<u64> {
    counter(&format!("/proc/{pid}/task/{pid}/io"), "syscr: ")
}

fn counter(file: &str, label: &str) -> Option<u64> {
    fs::read_to_string(file).ok()?.lines().find_map(|line| line.strip_prefix(label))?.parse().ok()
}

/// Whether a master waits for its next signal. It blocks signals at all other times.
pub(in crate::io::checks) fn is_idle(master: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{master}/status")).unwrap_or_default();
    let blocked = status.lines().find_map(|line| line.strip_prefix("SigBlk:"));
    blocked.is_some_and(|mask| mask.trim().bytes().all(|digit| digit == b'0'))
}

/// Returns the name of a process's program, which has at most 15 bytes. Empty if it has exited.
pub(in crate::io::checks) fn name(pid: u32) -> String {
    fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default().trim_end().to_owned()
}

/// Whether one of these programs runs in the daemon's network namespace.
pub(in crate::io::checks) fn runs_here(programs: &[&str]) -> bool {
    let is_alive = |pid| stat(pid).is_some_and(|stat| stat.state != State::Exited);
    all().any(|pid| programs.contains(&name(pid).as_str()) && is_alive(pid) && !has_own_namespace(pid, "net"))
}

/// Returns the title that a process has given itself, or its program. Empty if it has exited.
pub(super) fn title(pid: u32) -> String {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(line.split(|byte| *byte == 0).next().unwrap_or_default()).into_owned()
}

pub(super) fn is_shutting_down(worker: u32) -> bool {
    title(worker).contains(SHUTTING_DOWN)
}

/// Returns the master's children. After a reload, these include old workers until their last connection ends.
pub(in crate::io::checks) fn children(master: u32) -> Vec<u32> {
    match fs::read_to_string(format!("/proc/{master}/task/{master}/children")) {
        Ok(list) => newest(list.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect()),
        // A kernel without CONFIG_PROC_CHILDREN has no such file.
        Err(_) if stat(master).is_some() => search_children(master),
        Err(_) => Vec::new(),
    }
}

/// Finds the children of a process among all processes.
fn search_children(parent: u32) -> Vec<u32> {
    let child = |pid| stat(pid).filter(|stat| stat.parent == parent).map(|stat| (stat.started, pid));
    let mut children: Vec<(u64, u32)> = all().filter_map(child).collect();
    children.sort_unstable();
    newest(children.into_iter().map(|(_, pid)| pid).collect())
}

/// `children`: the oldest first, as the kernel lists them.
fn newest(mut children: Vec<u32>) -> Vec<u32> {
    children.split_off(children.len().saturating_sub(MAX_WORKERS))
}

/// Returns the clock ticks since the boot, as in [`Stat::started`].
pub(super) fn ticks() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    (now.tv_sec * 100 + now.tv_nsec / 10_000_000).unsigned_abs()
}

/// Converts [`Stat::started`] to a time that is up to 20 ms too early, and never too late.
pub(super) fn start_time(started: u64) -> Option<SystemTime> {
    let now = SystemTime::now();
    now.checked_sub(Duration::from_millis((ticks() + 1).saturating_sub(started) * 10))
}

/// Returns the children that must accept connections: the newest workers. A worker that hangs does not notice a
/// reload, so only its age shows that it was replaced.
pub(super) fn current_workers(children: &[u32]) -> Vec<u32> {
    last_set(children.iter().filter_map(|pid| Some((*pid, accepting(*pid)?.started))).collect())
}

/// Like [`stat`], but `None` unless this child of the master is a worker that still accepts connections.
pub(in crate::io::checks) fn accepting(child: u32) -> Option<Stat> {
    let stat = stat(child).filter(|stat| stat.state != State::Exited)?;
    // A process that exits loses its title before its state shows that.
    let title = title(child);
    (!title.is_empty() && !OTHER_TITLES.iter().any(|other| title.contains(other))).then_some(stat)
}

/// Returns the last whole set among these workers with their start times. A smaller number of new workers has only
/// replaced some that have crashed.
fn last_set(mut workers: Vec<(u32, u64)>) -> Vec<u32> {
    workers.sort_by_key(|(_, started)| std::cmp::Reverse(*started));
    let groups = || workers.chunk_by(|(_, later), (_, earlier)| later - earlier <= GENERATION_TICKS);
    let size = groups().map(<[_]>::len).max().unwrap_or_default();
    let mut set = Vec::new();
    for group in groups() {
        set.extend(group.iter().map(|(pid, _)| *pid));
        if group.len() == size {
            break;
        }
    }
    set
}

/// Returns the paths in `/proc` of a process's open files. `None`: the daemon may not see them.
pub(super) fn open_files(pid: u32) -> Option<Vec<PathBuf>> {
    Some(fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().map(|entry| entry.path()).collect())
}

/// Returns the inodes of the sockets among open files.
pub(super) fn socket_inodes(files: &[PathBuf]) -> Vec<u32> {
    files.iter().filter_map(|file| socket_inode(file)).collect()
}

/// The inodes of the sockets among a process's first open files, as far as the daemon may see them.
pub(in crate::io::checks) fn first_sockets(pid: u32) -> impl Iterator<Item = u32> {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.take(MAX_FILES).filter_map(|file| socket_inode(&file.path()))
}

/// `None`: the file is closed, or is not a socket. This does not block.
pub(in crate::io::checks) fn socket_inode(file: &Path) -> Option<u32> {
    let link = fs::read_link(file).ok()?;
    link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

/// Whether a process is in another namespace of this kind than the daemon. False if the daemon may not see that.
pub(in crate::io::checks) fn has_own_namespace(pid: u32, kind: &str) -> bool {
    let own = fs::read_link(format!("/proc/self/ns/{kind}")).ok();
    fs::read_link(format!("/proc/{pid}/ns/{kind}")).is_ok_and(|other| Some(other) != own)
}

pub(in crate::io::checks) fn place(pid: u32) -> Place {
    // The mount namespace does not count: a systemd unit with `PrivateTmp=` has its own, but the same files.
    let has_own_root = root(&pid.to_string()).is_some_and(|other| Some(other) != root("self"));
    if has_own_namespace(pid, "net") {
        Place::OwnNetwork
    } else if has_own_root || has_own_namespace(pid, "pid") || has_own_namespace(pid, "user") {
        Place::Container
    } else if runs_as_trusted_user(pid) {
        Place::Host
    } else {
        Place::OtherUser
    }
}

/// The device and the inode of the root directory of a process, which is a number or `self`. `None`: the daemon may not see its files.
pub(super) fn root(process: &str) -> Option<(u64, u64)> {
    fs::metadata(format!("/proc/{process}/root")).ok().map(|root| (root.dev(), root.ino()))
}

/// The path of a process's program. `None`: its name begins with none of these, or it cannot be trusted.
pub(in crate::io::checks) fn trusted_program(pid: u32, names: &[&str]) -> Option<String> {
    let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    // After an upgrade, the path leads to the new file.
    let program = program.to_str()?.trim_end_matches(" (deleted)");
    let name = Path::new(program).file_name()?.to_str()?;
    let file = fs::metadata(program).ok()?;
    // The file is not setuid or setgid, and only root or the daemon's user can change it.
    let is_safe_file = file.mode() & 0o6022 == 0 && is_trusted(file.uid());
    (is_safe_file && names.iter().any(|known| name.starts_with(known))).then(|| program.into())
}

/// Whether the user is root or the daemon's own.
fn is_trusted(uid: u32) -> bool {
    uid == 0 || uid == rustix::process::geteuid().as_raw()
}

/// Checks all four users of a process: real, effective, saved, and file system (proc(5), `status`).
fn runs_as_trusted_user(pid: u32) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let users = status.lines().find_map(|line| line.strip_prefix("Uid:"));
    let mut users = users.unwrap_or("none").split_whitespace().map(str::parse);
    users.all(|user| user.is_ok_and(is_trusted))
}

/// Returns the start of a table in `/proc/PID/net`, which has room for 8,000 routes. The default route comes
/// first. The time for reading all of `fib_trie` grows with the square of its length.
pub(in crate::io::checks) fn network_table(pid: u32, name: &str) -> String {
    File::open(format!("/proc/{pid}/net/{name}")).map(start_of).unwrap_or_default()
}

fn start_of(table: impl Read) -> String {
    const MAX_BYTES: u64 = 1024 * 1024;
    std::io::read_to_string(table.take(MAX_BYTES)).unwrap_or_default()
}

/// Returns those of a process's sockets that listen for TCP connections.
pub(in crate::io::checks) fn listeners(pid: u32, inodes: &[u32]) -> Vec<Listener> {
    let mut all = if has_own_namespace(pid, "net") {
        local::listeners_in(&pid.to_string())
    } else {
        local::listeners()
    };
    all.retain(|listener| inodes.contains(&listener.inode));
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_start_of_a_long_table_is_read() {
        assert_eq!(start_of(std::io::repeat(b' ').take(64 << 20)).len(), 1 << 20);
    }

    #[test]
    fn reload_replaces_all_workers_and_a_crash_only_one() {
        assert_eq!(last_set(vec![(1, 100), (2, 100), (3, 900), (4, 901)]), [4, 3]);
        assert_eq!(last_set(vec![(1, 100), (2, 100), (3, 100), (4, 900)]), [4, 1, 2, 3]);
    }

    #[test]
    fn start_time_is_rounded_down() {
        let before = SystemTime::now();
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let after = SystemTime::now();
        let time = start_time(stat(child.id()).unwrap().started).unwrap();
        child.kill().and_then(|()| child.wait()).unwrap();
        assert!(before - Duration::from_secs(5) < time && time <= after);
    }

    #[test]
    fn many_old_workers_do_not_hide_the_new_ones() {
        assert_eq!(newest((0..1000).collect()).last(), Some(&999));
    }

    #[test]
    fn children_are_found_without_the_kernels_list() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let (children, grandchildren) = (search_children(std::process::id()), search_children(child.id()));
        child.kill().and_then(|()| child.wait()).unwrap();
        assert!(children.contains(&child.id()) && grandchildren.is_empty());
    }
}
