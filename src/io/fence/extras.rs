//! The kernel's features that are only tested after the fence has started, and warnings about missing ones.

use super::layout::{self, Features};
use super::packet_copies::{self, Copies, Purpose};
use super::socket::Socket;
use super::table::Family;
use super::trial::try_rule;
use super::wire::{Batch, Bytes};
use super::{FenceError, rules};
use std::net::IpAddr;

/// The features that the fence does not need for its start.
pub(crate) struct Extras {
    /// The best layout for this kernel, with all its features.
    pub features: Features,
    /// The kernel can send packets to a previous owner.
    can_forward: bool,
    /// The address families for which the kernel can copy packets.
    pub copyable: Vec<Family>,
}

impl Extras {
    /// Tests the kernel. That is slow, because it loads modules and refuses transactions, so no renewal or takeover may
    /// wait for this.
    /// `first`: the result of [`layout::first`].
    pub(crate) fn test(socket: &mut Socket, first: Features) -> Extras {
        let features = layout::best(socket, first);
        let forward = |list: &mut Bytes, family: Family| {
            rules::load_value(list, &[0; 16][..family.length() as usize]);
            features.layout.tables().forward(list, family);
        };
        let can_forward = try_rule(socket, features.layout, forward).is_ok();
        let trial: Copies = [IpAddr::from([0; 4]), IpAddr::from([0; 16])].map(|to| (to, Vec::new())).into();
        let can_copy = |family: &Family| {
            let mut batch = Batch::begin(None);
            packet_copies::replace(&mut batch, Purpose::Trial, *family, &trial);
            packet_copies::replace(&mut batch, Purpose::Trial, *family, &Copies::new());
            socket.commit(batch).is_ok()
        };
        Extras { features, can_forward, copyable: Family::BOTH.into_iter().filter(can_copy).collect() }
    }

    /// A warning for each feature that is missing.
    pub(crate) fn lacks(&self) -> Vec<String> {
        let Features { layout, match_local, change_packets } = self.features;
        let (fib, forwarding) = layout.tables().kernel_options();
        let all = [
            (match_local, fib, "this host briefly answers for a VIP that is added by hand"),
            (
                layout.loads_at_boot(),
                "CONFIG_NF_TABLES_ARP, CONFIG_NFT_FIB_IPV4 or CONFIG_NFT_FIB_IPV6",
                "a saved ruleset may not load at boot",
            ),
            (
                self.can_forward || !change_packets,
                forwarding,
                "a switchover to this host may reset open connections",
            ),
            (
                self.copyable.contains(&Family::V4) || !change_packets,
                "CONFIG_NFT_DUP_IPV4",
                "a switchover to this host delays open connections",
            ),
        ];
        let missing = all.into_iter().filter(|(is_there, ..)| !is_there);
        missing
            .map(|(_, option, effect)| {
                format!("this kernel lacks {option}, so {effect}: use a kernel that has it")
            })
            .chain((!change_packets).then(|| FenceError::Unprivileged.to_string()))
            .collect()
    }
}

/// A warning for each feature that the kernel lacks. Empty if this process may not find that out.
#[must_use]
pub fn missing_features() -> Vec<String> {
    let tested = super::socket().and_then(|mut socket| {
        let first = layout::first(&mut socket)?;
        Ok(Extras::test(&mut socket, first).lacks())
    });
    match tested {
        Ok(lacks) => lacks,
        Err(error @ FenceError::Unsupported { .. }) => vec![format!("no fence: {error}")],
        Err(_) => Vec::new(),
    }
}
