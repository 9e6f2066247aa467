//! Where the C library looks up users, groups and hosts.

/// A static binary would load the plug-ins that /etc/nsswitch.conf names, and crash if they are made for another C library. This lets it use
/// only files and DNS. Call it before any thread is started.
#[allow(unsafe_code, reason = "only glibc has these functions")]
pub(crate) fn limit_if_static() {
    #[cfg(target_env = "gnu")]
    {
        use std::ffi::{c_char, c_int};
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }
        // SAFETY: this only reads a number, the address of the dynamic linker.
        if unsafe { libc::getauxval(libc::AT_BASE) } != 0 {
            return;
        }
        for (database, services) in
            [(c"passwd", c"files"), (c"group", c"files"), (c"initgroups", c"files"), (c"hosts", c"files dns")]
        {
            // SAFETY: both are static strings that end with a zero byte.
            unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
        }
    }
}
