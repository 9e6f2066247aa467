//! Reads nginx's configuration, and lets nginx listen on VIPs that this host does not have.
//!
//! An nginx that listens only on a VIP cannot start without it, and a node whose nginx is down does not get the VIP. The kernel's
//! setting `ip_nonlocal_bind` solves this. It exists once for IPv4 and once for IPv6, and holds for all programs.

use super::conf::{self, NginxInfo};
use crate::config::Nginx;
use crate::io::sys::sysctl;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The first attempt, and one after setting `ip_nonlocal_bind` for each of IPv4 and IPv6. nginx reports one missing address at a time.
const MAX_ATTEMPTS: usize = 3;
/// nginx's message between an address and the text of error 99, `EADDRNOTAVAIL`.
const BIND_FAILED: &str = " failed (99:";

/// Runs `nginx -T` and reads the configuration. If nginx cannot listen on a VIP that this host does not have, sets `ip_nonlocal_bind`
/// and tries again.
pub async fn find(
    nginx: &Nginx,
    command: &[String],
    vips: &[IpAddr],
    timeout: Duration,
) -> Result<NginxInfo, String> {
    let mut info = conf::find(command, timeout).await;
    for _ in 1..MAX_ATTEMPTS {
        let missing = info.as_ref().err().and_then(|reason| missing_address(reason));
        let Some(addr) = missing.filter(|addr| nginx.nonlocal_bind && vips.contains(addr)) else { break };
        if !allow(addr) {
            break;
        }
        info = conf::find(command, timeout).await;
    }
    info
}

/// Returns the address in an error such as `bind() to 10.0.0.100:80 failed (99: Cannot assign requested address)`.
fn missing_address(reason: &str) -> Option<IpAddr> {
    let (_, rest) = reason.split_once("bind() to ")?;
    let address: SocketAddr = rest.split_once(BIND_FAILED)?.0.parse().ok()?;
    Some(address.ip())
}

/// Sets `ip_nonlocal_bind` for the address's family. Returns false if it was already set or cannot be set: then there is no need to
/// try again.
fn allow(addr: IpAddr) -> bool {
    let family = if addr.is_ipv4() { "ipv4" } else { "ipv6" };
    let key = format!("net/{family}/ip_nonlocal_bind");
    if sysctl::read(&key).is_ok_and(|value| value == "1") {
        return false;
    }
    match sysctl::set(&key, "1") {
        Ok(()) => {
            let name = key.replace('/', ".");
            tracing::info!(
                "set {name} = 1, because nginx listens on the VIP {addr}, which this host does not have now; \
                 to prevent this, set `nonlocal_bind = false` in the check of nginx"
            );
            true
        }
        Err(error) => {
            tracing::warn!(
                "nginx cannot start, because it listens on the VIP {addr}, which this host does not have now: {error}"
            );
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_address_is_found_in_the_error_of_nginx() {
        let missing = |text: &str| missing_address(&format!("nginx -T failed: {text}"));
        let v4 = "bind() to 10.0.0.100:80 failed (99: Cannot assign requested address)";
        assert_eq!(missing(v4), Some([10, 0, 0, 100].into()));
        let v6 = "bind() to [fd00::100]:80 failed (99: Cannot assign requested address)";
        assert_eq!(missing(v6), Some("fd00::100".parse().unwrap()));
        assert_eq!(missing("bind() to 0.0.0.0:80 failed (98: Address already in use)"), None);
    }
}
