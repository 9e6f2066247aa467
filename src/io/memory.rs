//! Gives back the memory that only the daemon's start has needed.
//!
//! The kernel maps code in large pieces, and [`realtime::stay_resident`] keeps them. So nearly the whole program would stay in
//! RAM. `src/link/rare_code.ld` therefore puts rarely used code together. If it is needed after all, the kernel maps it again.

#![allow(unsafe_code, reason = "no library knows the sections of this program")]

use super::realtime;
use crate::config::Config;
use rustix::mm::{Advice, madvise, munlockall};
use std::ffi::{CStr, c_int, c_void};
use std::ops::Range;

/// Parts of the paths of libraries that only serve the start, a panic, or to look up users and groups.
const RARE_LIBRARIES: [&str; 5] = ["/ld-linux", "/libnss_", "/libcap.so", "/libm.so", "/libgcc_s.so"];
/// Bytes of the stack that stay for the functions which [`release_stack`] calls.
const STACK_MARGIN: usize = 8 * 1024;

/// Releases free parts of the heap and the stack, and code that no failover needs with this configuration. `has_journal`: the
/// daemon records a journal.
pub fn release_unused(config: &Config, has_journal: bool) {
    // The C library cannot release locked memory.
    let _ = munlockall();
    // SAFETY: this only affects memory that is free.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
    release_stack();
    if config.node.realtime {
        realtime::stay_resident();
    }
    let needs_optional_code = has_journal
        || !config.routers.is_empty()
        || !config.services.is_empty()
        || config.vips.iter().any(|vip| vip.announce.cloud().is_some() || !vip.balance.is_empty());
    release_code(needs_optional_code);
    release_libraries();
}

/// Releases the part of the main thread's stack that is no longer in use. Does nothing in other threads.
#[inline(never)] // otherwise, the variables of its caller could lie below `here`
fn release_stack() {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    let range = maps.lines().find(|line| line.ends_with("[stack]")).and_then(|line| {
        let (start, end) = line.split(' ').next()?.split_once('-')?;
        Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
    });
    let here = (&raw const maps).addr();
    if let Some(stack) = range.filter(|stack| stack.contains(&here)) {
        // SAFETY: the stack grows downwards, so no function uses this part.
        unsafe { advise(stack.start..here - STACK_MARGIN, Advice::LinuxDontneedLocked) };
    }
}

/// Releases the code and constants of [`RARE_LIBRARIES`], and the symbol tables of the C library.
fn release_libraries() {
    let mut rare: Vec<Range<usize>> = Vec::new();
    // SAFETY: the callback gets the type of list that it expects.
    unsafe { libc::dl_iterate_phdr(Some(find_rare_segments), (&raw mut rare).cast()) };
    // Only now, because the search needs the dynamic linker.
    for segment in rare {
        // SAFETY: the segment is not writable.
        unsafe { release(segment) };
    }
}

/// Adds the addresses of the library's rarely used segments to `rare`, a `Vec<Range<usize>>`.
unsafe extern "C" fn find_rare_segments(
    library: *mut libc::dl_phdr_info,
    _: usize,
    rare: *mut c_void,
) -> c_int {
    // SAFETY: `dl_iterate_phdr` passes a valid description, with a name and this number of segments, and the list of its caller.
    let (base, path, segments, rare) = unsafe {
        let library = &*library;
        let segments = std::slice::from_raw_parts(library.dlpi_phdr, library.dlpi_phnum.into());
        (
            library.dlpi_addr,
            CStr::from_ptr(library.dlpi_name),
            segments,
            &mut *rare.cast::<Vec<Range<usize>>>(),
        )
    };
    let path = path.to_string_lossy();
    let is_rare = RARE_LIBRARIES.iter().any(|name| path.contains(name));
    for segment in segments.iter().filter(|it| it.p_type == libc::PT_LOAD && it.p_flags & libc::PF_W == 0) {
        let has_only_symbols = segment.p_offset == 0 && segment.p_flags & libc::PF_X == 0;
        if is_rare || has_only_symbols && path.contains("/libc.so") {
            let start = (base + segment.p_vaddr) as usize;
            rare.push(start..start + segment.p_filesz as usize);
        }
    }
    0
}

/// Releases the whole pages in this range of addresses.
///
/// # Safety
/// They must be a read-only mapping of a file, so that they return unchanged.
unsafe fn release(range: Range<usize>) {
    // The first advice makes this a mapping of its own, which the use of nearby code does not bring back.
    for advice in [Advice::Random, Advice::LinuxDontneedLocked] {
        // SAFETY: see above.
        unsafe { advise(range.clone(), advice) };
    }
}

/// Calls madvise(2) for the whole pages in this range of addresses.
///
/// # Safety
/// The advice must not discard data that is still needed.
unsafe fn advise(range: Range<usize>, advice: Advice) {
    // SAFETY: this only reads a number.
    let page = unsafe { libc::getauxval(libc::AT_PAGESZ) } as usize;
    let start = range.start.next_multiple_of(page);
    let length = range.end.saturating_sub(start) / page * page;
    // SAFETY: see above.
    let _ = unsafe { madvise(std::ptr::without_provenance_mut(start), length, advice) };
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
        unsafe { release(start.addr()..end.addr()) };
    }
}
