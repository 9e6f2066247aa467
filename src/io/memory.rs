//! Gives back the memory that only the daemon's start has needed.
//!
//! The kernel maps code in large pieces, and [`realtime::stay_resident`] keeps them. So nearly the whole program would stay in
//! RAM. `src/link/rare_code.ld` therefore puts rarely used code together. If it is needed after all, the kernel maps it again.

#![allow(unsafe_code, reason = "no library knows the sections of this program")]

use super::realtime;
use crate::config::Config;
use rustix::mm::{Advice, madvise, munlockall};
use std::ffi::{CStr, c_int, c_void};

/// Parts of the paths of libraries that only serve to look up users and groups, or a panic.
const RARE_LIBRARIES: [&str; 4] = ["/libnss_", "/libcap.so", "/libm.so", "/libgcc_s.so"];

/// Releases free parts of the heap, and code that no failover needs with this configuration.
pub fn release_unused(config: &Config) {
    // The C library cannot release locked memory.
    let _ = munlockall();
    // SAFETY: this only affects memory that is free.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
    if config.node.realtime {
        realtime::stay_resident();
    }
    let needs_optional_code = !config.routers.is_empty()
        || !config.services.is_empty()
        || config.vips.iter().any(|vip| vip.announce.cloud().is_some() || !vip.balance.is_empty());
    release_code(needs_optional_code);
    // SAFETY: the callback only reads the description that the C library passes to it.
    unsafe { libc::dl_iterate_phdr(Some(release_library), std::ptr::null_mut()) };
}

/// Releases the code and constants of a shared library if it is one of [`RARE_LIBRARIES`].
unsafe extern "C" fn release_library(library: *mut libc::dl_phdr_info, _: usize, _: *mut c_void) -> c_int {
    // SAFETY: `dl_iterate_phdr` passes a valid description, with a name and this number of segments.
    let (base, path, segments) = unsafe {
        let library = &*library;
        let segments = std::slice::from_raw_parts(library.dlpi_phdr, library.dlpi_phnum.into());
        // A copy, because the list is in the first segment.
        (library.dlpi_addr, CStr::from_ptr(library.dlpi_name), segments.to_vec())
    };
    if RARE_LIBRARIES.iter().any(|name| path.to_string_lossy().contains(name)) {
        for segment in segments.iter().filter(|it| it.p_type == libc::PT_LOAD && it.p_flags & libc::PF_W == 0)
        {
            let start = (base + segment.p_vaddr) as usize;
            // SAFETY: the segment is not writable.
            unsafe { release(start, start + segment.p_filesz as usize) };
        }
    }
    0
}

/// Releases the whole pages between two addresses.
///
/// # Safety
/// They must be a read-only mapping of a file, so that they return unchanged.
unsafe fn release(start: usize, end: usize) {
    // SAFETY: this only reads a number.
    let page = unsafe { libc::getauxval(libc::AT_PAGESZ) } as usize;
    let start = start.next_multiple_of(page);
    let length = end.saturating_sub(start) / page * page;
    // The first advice makes this a mapping of its own, which the use of nearby code does not bring back.
    for advice in [Advice::Random, Advice::LinuxDontneedLocked] {
        // SAFETY: see above.
        let _ = unsafe { madvise(std::ptr::without_provenance_mut(start), length, advice) };
    }
}

#[cfg(not(rare_code))]
fn release_code(_needs_optional_code: bool) {}

#[cfg(rare_code)]
fn release_code(needs_optional_code: bool) {
    unsafe extern "C" {
        static relocations_start: u8;
        static relocations_end: u8;
        static rare_tables_start: u8;
        static rare_tables_end: u8;
        static rare_code_start: u8;
        static optional_code_start: u8;
        static optional_code_end: u8;
    }
    let code_end =
        if needs_optional_code { &raw const optional_code_start } else { &raw const optional_code_end };
    for (start, end) in [
        (&raw const relocations_start, &raw const relocations_end),
        (&raw const rare_tables_start, &raw const rare_tables_end),
        (&raw const rare_code_start, code_end),
    ] {
        // SAFETY: these sections of the program's file are read-only.
        unsafe { release(start.addr(), end.addr()) };
    }
}
