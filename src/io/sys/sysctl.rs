//! Reads and writes kernel settings below /proc/sys that netlink does not offer.

use std::fs;
use std::io;

#[derive(Debug, thiserror::Error)]
#[error("cannot {verb} /proc/sys/{key}: {source}{remedy}")]
pub struct SysctlError {
    verb: &'static str,
    key: String,
    source: io::Error,
    remedy: String,
}

/// Reads a setting. `key`: its path below /proc/sys. It is not a name with dots, because interface names can contain
/// dots.
pub(crate) fn read(key: &str) -> Result<String, SysctlError> {
    let text = fs::read_to_string(path(key)).map_err(|source| SysctlError {
        verb: "read",
        key: key.into(),
        source,
        remedy: String::new(),
    })?;
    Ok(text.trim().into())
}

/// Sets a setting, unless it already has this value: a container can often read /proc/sys, but not write to it.
pub(crate) fn set(key: &str, value: &str) -> Result<(), SysctlError> {
    if read(key)? == value {
        return Ok(());
    }
    fs::write(path(key), value).map_err(|source| {
        let remedy = match source.kind() {
            io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied => {
                format!(
                    "; it must be {value}: set it outside the container, or let this process write to \
                     /proc/sys/net"
                )
            }
            _ => String::new(),
        };
        SysctlError { verb: "write", key: key.into(), source, remedy }
    })
}

/// Whether the kernel has this setting. Without IPv6, for example, it has none of IPv6's.
#[must_use]
pub(crate) fn exists(key: &str) -> bool {
    fs::exists(path(key)).unwrap_or(false)
}

fn path(key: &str) -> String {
    format!("/proc/sys/{key}")
}
