//! Gives the memory of a large, short job back to the kernel.
//!
//! glibc keeps freed memory, and its way to return that, `madvise`, fails while the memory is [locked](super::realtime). So the job's
//! high-water mark would stay in RAM for good. musl unmaps freed memory by itself.

use std::cell::Cell;

/// Jobs that use fewer bytes leave too little behind.
const MIN_BYTES: usize = 512 << 10;

/// Must be dropped on the job's thread, after all that the job has allocated.
#[derive(Default)]
pub(crate) struct Loan {
    is_large: Cell<bool>,
}

impl Loan {
    /// Notes that the job uses about this many bytes.
    pub(crate) fn note(&self, bytes: usize) {
        if bytes >= MIN_BYTES && !self.is_large.replace(true) {
            glibc::postpone_trimming();
        }
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        if self.is_large.get() {
            glibc::trim();
        }
    }
}

#[cfg(target_env = "gnu")]
#[allow(unsafe_code, reason = "only glibc has these calls")]
mod glibc {
    use crate::io::locked;
    use crate::io::sys::realtime;
    use std::sync::Mutex;

    /// The number of large jobs.
    static JOBS: Mutex<usize> = Mutex::new(0);

    /// glibc's own first value of both thresholds.
    const THRESHOLD: i32 = 128 << 10;

    /// glibc would count the end of a heap as returned, although `madvise` has failed, and never try again.
    pub(super) fn postpone_trimming() {
        let mut jobs = locked(&JOBS);
        *jobs += 1;
        // SAFETY: these calls only set parameters, under the allocator's lock.
        unsafe {
            libc::mallopt(libc::M_TRIM_THRESHOLD, i32::MAX);
            libc::mallopt(libc::M_MMAP_THRESHOLD, THRESHOLD);
        }
    }

    pub(super) fn trim() {
        let mut jobs = locked(&JOBS);
        *jobs -= 1;
        realtime::while_unlocked(|| {
            // SAFETY: as above.
            unsafe { libc::mallopt(libc::M_TRIM_THRESHOLD, THRESHOLD) };
            // `malloc_trim` leaves out the end of a thread's heap. Only freeing a large block trims that.
            drop(std::hint::black_box(Vec::<u8>::with_capacity(100 << 10)));
            // SAFETY: it only releases memory that is free.
            unsafe { libc::malloc_trim(0) };
            if *jobs > 0 {
                // SAFETY: as above.
                unsafe { libc::mallopt(libc::M_TRIM_THRESHOLD, i32::MAX) };
            }
        });
    }
}

#[cfg(not(target_env = "gnu"))]
mod glibc {
    pub(super) fn postpone_trimming() {}
    pub(super) fn trim() {}
}
