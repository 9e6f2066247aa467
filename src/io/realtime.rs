//! Keeps threads running when other programs use the host's processors: an advert that is sent too late can cause a
//! failover.

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};
use std::os::unix::thread::JoinHandleExt;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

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

/// Gives a new thread real-time priority if the calling one has it. The new thread might not get a processor to call [`raise`].
#[allow(unsafe_code, reason = "neither std nor rustix sets a scheduling policy")]
pub fn share_with(thread: &JoinHandle<()>) {
    // SAFETY: 0 is the calling thread. The handle keeps the other one's ID valid, and the parameter outlives the call.
    unsafe {
        if libc::sched_getscheduler(0) == POLICY {
            libc::pthread_setschedparam(thread.as_pthread_t(), POLICY, &PARAMETER);
        }
    }
}

/// Keeps the memory that this process has used in RAM, because reading it back from a busy disk can take seconds.
/// Returns false if that is not allowed, or only up to a limit: then the process could not allocate more memory than
/// that.
pub fn stay_resident() -> bool {
    let has_capability =
        capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK));
    let unlimited = getrlimit(Resource::Memlock).current.is_none();
    // With ONFAULT, memory that is never used takes no RAM.
    let flags = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    (has_capability || unlimited) && mlockall(flags).is_ok()
}

/// Measures how late this host wakes a waiting thread. Returns the 99.9th percentile.
pub fn wakeup_delay(realtime: bool) -> Duration {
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
