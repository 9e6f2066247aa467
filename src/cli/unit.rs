//! haclusterd's unit of systemd, which a host may lack.

use std::path::Path;

/// Whether systemd runs on this host, and has haclusterd's unit.
pub(super) fn exists() -> bool {
    let has_file = |root| Path::new(root).join("systemd/system/haclusterd.service").exists();
    Path::new("/run/systemd/system").exists()
        && ["/etc", "/usr/local/lib", "/usr/lib", "/lib"].into_iter().any(has_file)
}

/// The command that starts this host's daemon.
pub(super) fn start_command() -> &'static str {
    if exists() { "systemctl start haclusterd" } else { "haclusterd run" }
}
