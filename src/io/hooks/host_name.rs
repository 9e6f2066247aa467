//! The full name of this host, which many mail servers require (RFC 5321, section 2.3.5).

use crate::io::locked;
use dns_lookup::AddrInfoHints;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

/// Maximum time that a mail waits for a name server.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The last name that was found. The outage that a mail reports may include the name server.
static LAST_FOUND: Mutex<Option<String>> = Mutex::new(None);

/// Returns the host name if it has a domain, otherwise its canonical name. `None`: neither has a domain. Blocks.
///
/// This name is the default of `mail.hello`. It also replaces a `node.name` without a dot after the `@` in `mail.from`. Without a full
/// name, both use `node.name`.
pub(super) fn full() -> Option<String> {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    if is_full(&name) {
        return Some(name);
    }
    let (done, wait) = mpsc::channel();
    let _ = std::thread::Builder::new().name("mail".into()).spawn(move || {
        if let Some(found) = canonical(&name).filter(|found| is_full(found)) {
            *locked(&LAST_FOUND) = Some(found);
        }
        done.send(())
    });
    let _ = wait.recv_timeout(TIMEOUT);
    locked(&LAST_FOUND).clone()
}

fn canonical(name: &str) -> Option<String> {
    let hints = AddrInfoHints { flags: libc::AI_CANONNAME, ..AddrInfoHints::default() };
    dns_lookup::getaddrinfo(Some(name), None, Some(hints)).ok()?.next()?.ok()?.canonname
}

fn is_full(name: &str) -> bool {
    name.contains('.') && !name.starts_with("localhost.") && lettre::Address::new("root", name).is_ok()
}
