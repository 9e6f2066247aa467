//! Remembers which ports were ever open on the owner of a VIP with several subnets.
//!
//! A gateway may close a port on its outer side on purpose. A node without that firewall would serve no client better.

use super::PortTable;
use crate::interface::VipConfig;
use haclusterd_proto::{NodeId, VipId};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of ports for one VIP. Beyond that, all its ports count as used.
const MAX_PORTS: usize = 1024;

/// For each VIP, the ports that one of its owners had open, each with its subnets.
#[derive(Clone, Default)]
pub(crate) struct UsedPorts(BTreeMap<VipId, BTreeSet<(IpNet, u16)>>);

impl UsedPorts {
    /// Notes the open ports of these VIPs' owners, and forgets all other VIPs. Returns true if a port is new.
    pub(crate) fn update<'a>(
        &mut self,
        vips: impl Iterator<Item = (&'a VipConfig, Option<NodeId>)>,
        table: &PortTable,
    ) -> bool {
        let mut earlier = std::mem::take(&mut self.0);
        let mut has_news = false;

        for (vip, owner) in vips.filter(|(vip, _)| vip.ips.len() > 1) {
            let mut used = earlier.remove(&vip.id).unwrap_or_default();
            for port in owner.map_or(&[][..], |owner| table.of(owner)) {
                let is_of_vip = vip.ips.iter().any(|ip| port.net.contains(ip));
                if is_of_vip && port.port > 0 && port.access.is_open() && used.len() < MAX_PORTS {
                    has_news |= used.insert(port.key());
                }
            }
            self.0.insert(vip.id, used);
        }
        has_news
    }

    /// Whether the VIP has had this port open in another subnet, but never in this one.
    pub(crate) fn is_unused(&self, vip: VipId, net: IpNet, port: u16) -> bool {
        let Some(used) = self.0.get(&vip) else { return false };
        !used.contains(&(net.trunc(), port))
            && used.len() < MAX_PORTS
            && used.iter().any(|(_, other)| *other == port)
    }
}
