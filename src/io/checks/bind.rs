//! Lets nginx, or another proxy, listen on VIPs that this host does not have.
//!
//! Otherwise, `listen VIP:443` fails on each backup: nginx does not start, or ignores a reload. The kernel's setting `ip_nonlocal_bind`
//! must be on before that. It exists once for IPv4 and once for IPv6, and holds for all programs. So each change is noted in
//! the state directory, and undone when the host is no longer a node. A stop does not undo it, because the proxy runs on.

use crate::config::{Config, Vip};
use crate::io::cluster::identity::store::StateDir;
use crate::io::cluster::saved_state;
use crate::io::sys::sysctl;
use std::collections::BTreeSet;
use std::path::Path;

/// The file with the families whose setting haclusterd has changed since the boot.
const CHANGED: &str = "nonlocal-bind.json";

/// Like [`try_listening_on_vips`], but logs a failure. That is no warning, because most sites listen on all addresses.
pub(crate) fn allow_listening_on_vips(config: &Config, state_dir: &Path) {
    if let Err(error) = try_listening_on_vips(config, state_dir) {
        tracing::info!("a proxy cannot listen on a VIP that this host does not have: {error}");
    }
}

/// Sets `ip_nonlocal_bind` for the families of the VIPs, if a check of a proxy allows that.
fn try_listening_on_vips(config: &Config, state_dir: &Path) -> Result<(), String> {
    if !config.checks.iter().any(|check| check.kind.needs_nonlocal_bind()) {
        return Ok(());
    }

    let addresses = config.all_vips().flat_map(Vip::all);
    let families: BTreeSet<&str> =
        addresses.map(|it| if it.ip().is_ipv4() { "ipv4" } else { "ipv6" }).collect();
    for family in families {
        let key = setting(family);
        if sysctl::read(&key).is_ok_and(|value| value == "1") {
            continue;
        }

        sysctl::set(&key, "1").map_err(|error| error.to_string())?;
        tracing::info!(
            "set {} = 1, so that the proxy can listen on VIPs that this host does not have; to prevent this, set \
             `nonlocal_bind = false` in its check",
            key.replace('/', ".")
        );
        if let Err(error) = note(family, state_dir) {
            let path = state_dir.join(CHANGED);
            tracing::warn!(
                "cannot write {}, so ip_nonlocal_bind stays 1 until the next boot: {error}",
                path.display()
            );
        }
    }
    Ok(())
}

/// Undoes what [`try_listening_on_vips`] has changed since the boot. A value that the operator had set stays.
pub(crate) fn forbid_listening_on_vips(state_dir: &Path) -> Result<(), String> {
    for family in changed(state_dir) {
        sysctl::set(&setting(&family), "0").map_err(|error| error.to_string())?;
    }
    let _ = std::fs::remove_file(state_dir.join(CHANGED));
    Ok(())
}

fn setting(family: &str) -> String {
    format!("net/{family}/ip_nonlocal_bind")
}

fn changed(state_dir: &Path) -> BTreeSet<String> {
    saved_state::load_of_this_boot(&state_dir.join(CHANGED)).ok().flatten().unwrap_or_default()
}

fn note(family: &str, state_dir: &Path) -> std::io::Result<()> {
    let path = state_dir.join(CHANGED);
    let mut families = changed(state_dir);
    families.insert(family.into());
    saved_state::store_for_this_boot(&path, &families)?;

    // At a boot, root writes the file for a daemon that may run as another user.
    if let Ok((user, _)) = StateDir::owner(state_dir) {
        let _ = std::os::unix::fs::lchown(&path, Some(user), None);
    }
    Ok(())
}
