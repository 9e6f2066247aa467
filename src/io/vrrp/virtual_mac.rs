//! Keeps track of the interfaces with virtual MAC addresses that VIPs on this host use.
//!
//! Until such an interface is ready, the VIP's addresses are not added, and its adverts are not sent, because neither
//! may be seen with another MAC.

use crate::config::{Address, Vip, VirtualMac, Vrrp};
use crate::engine::time::Instant;
use crate::io::sys::neighbor::Neighbor;
use crate::io::vrrp::Sender;
use crate::io::vrrp::adverts::wire_of;
use crate::io::vrrp::virtual_macs::{InterfaceRequest, InterfaceResult, VirtualMacs};
use haclusterd_proto::VipId;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// An interface with a virtual MAC that is ready.
pub(crate) struct VirtualMacInterface {
    pub index: u32,
    pub sender: Sender,
    pub neighbor: Neighbor,
}

/// A VIP whose addresses wait for their interface.
struct WaitingVip {
    /// Identifies the request for the interface.
    ticket: u64,
    /// When the VIP's lease ends.
    until: Instant,
}

pub(crate) struct VirtualMacInterfaces {
    virtual_macs: VirtualMacs,
    /// The interfaces that are ready.
    ready: BTreeMap<VipId, VirtualMacInterface>,
    /// VIPs whose interfaces are being created.
    waiting: BTreeMap<VipId, WaitingVip>,
    /// Priorities of adverts that wait for an interface.
    delayed_adverts: BTreeMap<VipId, u8>,
}

impl VirtualMacInterfaces {
    pub(crate) fn new(virtual_macs: VirtualMacs) -> VirtualMacInterfaces {
        VirtualMacInterfaces {
            virtual_macs,
            ready: BTreeMap::new(),
            waiting: BTreeMap::new(),
            delayed_adverts: BTreeMap::new(),
        }
    }

    pub(crate) fn get(&self, vip: VipId) -> Option<&VirtualMacInterface> {
        self.ready.get(&vip)
    }

    /// The VIPs that have an interface, or wait for one.
    pub(crate) fn vips(&self) -> impl Iterator<Item = VipId> {
        self.ready.keys().chain(self.waiting.keys()).copied()
    }

    /// Requests the interface that the VIP needs. Returns true if nothing needs to be created.
    /// `host_has`: whether the host has an address from another program.
    pub(crate) fn request(
        &mut self,
        vip: &Vip,
        parent: u32,
        until: Instant,
        host_has: impl Fn(IpAddr) -> bool,
    ) -> Result<bool, String> {
        let Some(own) = vip.virtual_mac.as_ref().filter(|_| !self.ready.contains_key(&vip.id)) else {
            return Ok(true);
        };

        let mut request = interface_request(vip, own, parent);
        // Such an address outlasts a crash. Its packets would then draw the virtual MAC from the next master.
        request.addrs.retain(|addr| !host_has(*addr));

        let ticket = self.virtual_macs.make(request)?;
        self.waiting.insert(vip.id, WaitingVip { ticket, until });
        Ok(false)
    }

    /// The VIP's lease was extended. Returns false if the VIP does not wait for an interface.
    pub(crate) fn extend(&mut self, vip: VipId, until: Instant) -> bool {
        self.waiting.get_mut(&vip).map(|waiting| waiting.until = until).is_some()
    }

    /// An interface is ready, or could not be created. Returns the end of the lease of the VIP that waits for it.
    /// `None`: no VIP waits for this interface any more.
    pub(crate) fn finish_request(&mut self, result: &InterfaceResult) -> Option<Instant> {
        let until = self.waiting.get(&result.vip).filter(|waiting| waiting.ticket == result.ticket)?.until;
        self.waiting.remove(&result.vip);
        Some(until)
    }

    /// Opens the sockets of an interface that is ready.
    pub(crate) fn open(&mut self, router: &Vrrp, own: &VirtualMac, index: u32) -> Result<(), String> {
        let sender = Sender::open(index, wire_of(router)).map_err(|error| error.to_string())?;
        // Claims of other hosts are received on the interface below.
        let neighbor = Neighbor::open(index, own.mac, BTreeSet::new(), Arc::new(|_| {}));
        let neighbor = neighbor.map_err(|error| error.to_string())?;
        self.ready.insert(router.vip.id, VirtualMacInterface { index, sender, neighbor });
        Ok(())
    }

    /// Keeps an advert until the interface is ready.
    pub(crate) fn delay_advert(&mut self, vip: VipId, priority: u8) {
        self.delayed_adverts.insert(vip, priority);
    }

    /// Returns the priority of the advert that waits for the interface.
    pub(crate) fn take_delayed_advert(&mut self, vip: VipId) -> Option<u8> {
        self.delayed_adverts.remove(&vip)
    }

    /// The interface does not work: another program has removed it or set it down. The next renewal of the VIP creates
    /// it again.
    pub(crate) fn forget(&mut self, vip: VipId) {
        self.ready.remove(&vip);
    }

    /// An interface was deleted.
    pub(crate) fn forget_index(&mut self, index: u32) {
        self.ready.retain(|_, mac_interface| mac_interface.index != index);
    }

    /// The VIP's addresses were removed, or will not be added. Removes the interface.
    pub(crate) fn remove(&mut self, vip: VipId) {
        self.ready.remove(&vip);
        self.waiting.remove(&vip);
        self.delayed_adverts.remove(&vip);
        self.virtual_macs.remove(vip);
    }

    /// See [`VirtualMacs::rewrite_rules`].
    pub(crate) fn rewrite_rules(&self) {
        self.virtual_macs.rewrite_rules();
    }

    pub(crate) fn close(self) {
        self.virtual_macs.close();
    }
}

/// The interface that a VIP with a virtual MAC needs. `parent`: index of the interface on which it is created.
#[must_use]
pub(crate) fn interface_request(vip: &Vip, own: &VirtualMac, parent: u32) -> InterfaceRequest {
    let VirtualMac { interface, mac } = own;
    let on_it = vip.all().filter(|address| address.interface.is_none());
    let addrs = on_it.map(Address::ip).collect();
    InterfaceRequest { vip: vip.id, parent, name: interface.clone(), mac: *mac, addrs }
}
