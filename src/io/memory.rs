//! Gives back the memory that only the daemon's start has needed.
//!
//! The kernel maps code in large pieces, and [`super::realtime::stay_resident`] keeps them. So nearly the whole program would stay in
//! RAM. `src/link/rare_code.ld` therefore puts rarely used code together. If it is needed after all, the kernel maps it again.

#![allow(unsafe_code, reason = "no library knows the sections of this program")]

use crate::config::Config;

/// Releases free parts of the heap, and code that no failover needs with this configuration.
pub fn release_unused(config: &Config) {
    // SAFETY: this only affects memory that is free.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
    let needs_optional_code = !config.routers.is_empty()
        || !config.services.is_empty()
        || config.vips.iter().any(|vip| vip.announce.cloud().is_some() || !vip.balance.is_empty());
    release_code(needs_optional_code);
}

#[cfg(not(rare_code))]
fn release_code(_needs_optional_code: bool) {}

#[cfg(rare_code)]
fn release_code(needs_optional_code: bool) {
    use rustix::mm::{Advice, madvise};
    unsafe extern "C" {
        static relocations_start: u8;
        static relocations_end: u8;
        static rare_code_start: u8;
        static optional_code_start: u8;
        static optional_code_end: u8;
    }
    let code_end =
        if needs_optional_code { &raw const optional_code_start } else { &raw const optional_code_end };
    for (start, end) in
        [(&raw const relocations_start, &raw const relocations_end), (&raw const rare_code_start, code_end)]
    {
        let length = end.addr().saturating_sub(start.addr());
        // The first advice makes this a mapping of its own, which the use of nearby code does not bring back.
        for advice in [Advice::Random, Advice::LinuxDontneedLocked] {
            // SAFETY: these pages of the program's file are read-only, so they return unchanged.
            let _ = unsafe { madvise(start.cast_mut().cast(), length, advice) };
        }
    }
}
