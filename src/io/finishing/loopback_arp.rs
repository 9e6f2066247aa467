//! Keeps this host from answering ARP requests for addresses on its loopback interface, where the VIPs are whose
//! connections it finishes.
//!
//! The fence does that too, but any program can remove it: `systemctl restart nftables`, for example. IPv6 needs no
//! setting, because the kernel only answers for addresses of the interface that was asked.

use crate::io::sys::sysctl;

/// By default, the kernel answers for the addresses of all interfaces.
const ANY_INTERFACE: &str = "0";
const SAME_INTERFACE: &str = "1";

/// The changed settings, by their paths below /proc/sys.
#[derive(Default)]
pub(super) struct LoopbackArp(Vec<String>);

impl LoopbackArp {
    /// Changes the setting of these interfaces. If that is not possible, only the fence drops the answers.
    pub fn silence<'a>(&mut self, interfaces: impl Iterator<Item = &'a String>) {
        for interface in interfaces {
            let setting = format!("net/ipv4/conf/{interface}/arp_ignore");
            if sysctl::read(&setting).is_ok_and(|value| value == ANY_INTERFACE)
                && sysctl::set(&setting, SAME_INTERFACE).is_ok()
            {
                self.0.push(setting);
            }
        }
    }

    /// Restores all settings.
    pub fn restore(&mut self) {
        for setting in self.0.drain(..) {
            // If it fails, the interface is gone.
            let _ = sysctl::set(&setting, ANY_INTERFACE);
        }
    }
}
