//! Keeps threads running when other programs use the host's processors: an advert that is sent too late can cause a
//! failover.

use crate::io::locked;
use rustix::mm::{MlockAllFlags, mlock, mlockall};
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};
use std::ops::Range;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

/// With ONFAULT, the unused parts of stacks and heaps take no RAM.
const LOCKING: MlockAllFlags =
    MlockAllFlags::CURRENT.union(MlockAllFlags::FUTURE).union(MlockAllFlags::ONFAULT);
static IS_RESIDENT: Mutex<bool> = Mutex::new(false);

/// Higher than all ordinary threads, lower than all other real-time threads.
const PARAMETER: libc::sched_param = libc::sched_param { sched_priority: 1 };
/// Threads and programs that a real-time thread starts get ordinary priority.
const POLICY: libc::c_int = libc::SCHED_RR | libc::SCHED_RESET_ON_FORK;
/// Number and length of the waits that are measured. Together, they take a third of a second.
const WAITS: usize = 1000;
const WAIT_TIME: Duration = Duration::from_micros(200);

/// Gives the calling thread real-time priority. Returns false if the process lacks `CAP_SYS_NICE`. The kernel reserves
/// a part of each second for other threads, so a thread that hangs in a loop does not stop the host.
#[allow(unsafe_code, reason = "neither std nor rustix sets a scheduling policy")]
pub fn raise() -> bool {
    // SAFETY: 0 is the calling thread, and the parameter outlives the call.
    unsafe { libc::sched_setscheduler(0, POLICY, &PARAMETER) == 0 }
}

/// Keeps each page of the program, its libraries and its memory in RAM once it was used, because reading from a
/// busy disk can take seconds. Returns false if that is not allowed, or only up to a limit: then the process
/// could not allocate more memory than that.
pub(crate) fn stay_resident() -> bool {
    let has_capability =
        capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK));
    let unlimited = getrlimit(Resource::Memlock).current.is_none();
    let is_resident = (has_capability || unlimited) && mlockall(LOCKING).is_ok();
    *locked(&IS_RESIDENT) = is_resident;
    is_resident
}

/// Lifts [`stay_resident`] for a moment. The pages stay in RAM meanwhile, unless `work` releases them.
#[cfg(target_env = "gnu")]
pub(super) fn while_unlocked(work: impl FnOnce()) {
    let is_resident = locked(&IS_RESIDENT);
    if *is_resident {
        let _ = rustix::mm::munlockall();
    }
    work();
    if *is_resident && let Err(error) = mlockall(LOCKING) {
        tracing::warn!("the program is no longer locked in RAM: {error}");
    }
}

/// Reads the code that has not run yet from the disk, so that [`stay_resident`] keeps it too. That can take
/// seconds, so it happens in a thread of its own.
pub(crate) fn load_program() {
    let load = || {
        let maps = std::fs::read("/proc/self/maps").unwrap_or_default();
        for addresses in String::from_utf8_lossy(&maps).lines().filter_map(mapped_file) {
            if let Err(error) = load_and_lock(addresses) {
                tracing::warn!("a part of the program stays on the disk until it is needed: {error}");
            }
        }
    };
    if let Err(error) = thread::Builder::new().name("load".into()).spawn(load) {
        tracing::warn!("the program stays on the disk until it is needed: {error}");
    }
}

/// Returns the addresses in a line of `/proc/self/maps`. `None`: they are not a readable, private mapping of a
/// file, as those of the program and its libraries are.
fn mapped_file(line: &str) -> Option<Range<usize>> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [addresses, access, _offset, _device, inode, ..] = fields[..] else { return None };
    if inode == "0" || !access.starts_with('r') || !access.ends_with('p') {
        return None;
    }
    let (start, end) = addresses.split_once('-')?;
    Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
}

#[allow(unsafe_code, reason = "rustix has no safe mlock")]
fn load_and_lock(addresses: Range<usize>) -> rustix::io::Result<()> {
    // SAFETY: the addresses are mapped and readable, and the call does not change their content.
    unsafe { mlock(std::ptr::with_exposed_provenance_mut(addresses.start), addresses.len()) }
}

/// Measures how late this host wakes a waiting thread. Returns the 99.9th percentile.
pub(crate) fn wakeup_delay(realtime: bool) -> Duration {
    let measure = move || {
        if realtime {
            raise();
        }
        let mut late: Vec<Duration> = (0..WAITS)
            .map(|_| {
                let begin = Instant::now();
                thread::sleep(WAIT_TIME);
                begin.elapsed().saturating_sub(WAIT_TIME)
            })
            .collect();
        late.sort_unstable();
        late[WAITS - 2]
    };
    thread::spawn(measure).join().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wakeup_delay_is_measured() {
        let late = wakeup_delay(false);
        assert!(late > Duration::ZERO && late < Duration::from_secs(5), "{late:?}");
    }
}
