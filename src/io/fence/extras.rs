//! Finds out what the kernel's nftables can do. Vendors backport features, so its version does not tell.

use super::copies::{self, Copies, Purpose};
use super::layout::{ARP_OUTPUT, Features, Layout, PREROUTING};
use super::socket::{Refusal, Socket};
use super::table::{self, EGRESS, Family, INGRESS, SetKind};
use super::wire::{Batch, Bytes, TableFamily};
use super::{FenceError, elements, plain, rules};
use crate::io::sys::netlink::LOOPBACK;
use rustix::io::Errno;
use std::net::IpAddr;
use std::sync::LazyLock;

/// The table in which features are tried. The same transaction deletes it.
const TRIAL: &str = "haclusterd-trial";

/// What the fence can do without for a moment.
pub struct Extras {
    /// The best layout for this kernel, with all its features.
    pub features: Features,
    /// The kernel can send packets to a previous owner.
    can_forward: bool,
    /// The address families for which the kernel can copy packets.
    pub copyable: Vec<Family>,
}

impl Extras {
    /// This makes the kernel load modules and refuse transactions, for which neither a renewal nor a takeover must wait.
    /// `first`: the result of [`first_layout`].
    pub fn test(socket: &mut Socket, first: Features) -> Extras {
        let mut features = first;
        if !accepts_missing_interfaces() && first.layout == Layout::Netdev {
            features = test_layout(socket, Layout::Ip).ok().filter(|ip| ip.match_local).unwrap_or(first);
        }
        let forward = |list: &mut Bytes, table: TableFamily| {
            let family = if table == TableFamily::Ip6 { Family::V6 } else { Family::V4 };
            rules::load_value(list, &[0; 16][..family.length() as usize]);
            rules::forward(list, table, family);
        };
        let can_forward = try_rule(socket, features.layout, forward).is_ok();
        let trial: Copies = [IpAddr::from([0; 4]), IpAddr::from([0; 16])].map(|to| (to, Vec::new())).into();
        let can_copy = |family: &Family| {
            let mut batch = Batch::begin(None);
            copies::replace(&mut batch, Purpose::Trial, *family, &trial);
            copies::replace(&mut batch, Purpose::Trial, *family, &Copies::new());
            socket.commit(batch).is_ok()
        };
        Extras { features, can_forward, copyable: Family::BOTH.into_iter().filter(can_copy).collect() }
    }

    /// A warning for each feature that is missing.
    pub fn lacks(&self) -> Vec<String> {
        let Features { layout, match_local, change_packets } = self.features;
        let (fib, forwarding) = match layout {
            Layout::Netdev => ("CONFIG_NFT_FIB_NETDEV", "CONFIG_NFT_FWD_NETDEV"),
            Layout::Ip => {
                ("CONFIG_NFT_FIB_IPV4 or CONFIG_NFT_FIB_IPV6", "CONFIG_NFT_DUP_IPV4 or CONFIG_NFT_DUP_IPV6")
            }
        };
        let all = [
            (match_local, fib, "this host briefly answers for a VIP that is added by hand"),
            (
                layout == Layout::Ip || accepts_missing_interfaces(),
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

/// Whether a saved ruleset loads even if it names an interface that does not exist, as since Linux 6.16. False if this
/// process may not find that out. The first call can take some tens of milliseconds.
#[must_use]
pub fn accepts_missing_interfaces() -> bool {
    static ACCEPTS: LazyLock<bool> = LazyLock::new(|| {
        if cfg!(test_build)
            && std::env::var_os("HACLUSTERD_TEST_OLD_NFTABLES").is_some_and(|value| value == "1")
        {
            return false;
        }
        // No interface can have a slash in its name.
        let fill = |batch: &mut Batch| table::new_chain(batch, TRIAL, &INGRESS, "trial", Some("haclusterd/"));
        super::socket().is_ok_and(|mut socket| try_table(&mut socket, TableFamily::Netdev, fill).is_ok())
    });
    *ACCEPTS
}

/// The layout with which a fence starts. A refusal takes the kernel some milliseconds, so usually this causes none.
///
/// # Errors
/// If there can be no fence.
pub fn first_layout(socket: &mut Socket) -> Result<Features, FenceError> {
    test_layout(socket, Layout::Netdev).or_else(|_| test_layout(socket, Layout::Ip))
}

/// Tests what a layout needs, and its [`Features`].
///
/// # Errors
/// If the kernel cannot have this layout.
pub fn test_layout(socket: &mut Socket, layout: Layout) -> Result<Features, FenceError> {
    let local = |list: &mut Bytes, _| rules::require_local(list, rules::DESTINATION);
    let change = |list: &mut Bytes, table| {
        rules::limit_to_one_hop(list, if table == TableFamily::Ip6 { Family::V6 } else { Family::V4 });
    };
    // A restarted daemon is in a hurry, and most kernels have both.
    let has_both = try_rule(socket, layout, |list, table| {
        local(list, table);
        change(list, table);
    })
    .is_ok();
    let match_local = has_both || try_rule(socket, layout, local).is_ok();
    let change_packets =
        has_both || !matches!(try_rule(socket, layout, change), Err(Refusal { errno: Errno::PERM, .. }));
    if !match_local {
        try_rule(socket, layout, |list, _| rules::pass_packet(list))?;
    }
    // Each kernel with the egress hook has the rest.
    if layout == Layout::Ip {
        try_table(socket, TableFamily::Arp, |batch| {
            table::new_chain(batch, TRIAL, &ARP_OUTPUT, "trial", None);
        })?;
        let expiration = try_table(socket, TableFamily::Ip, |batch| {
            table::new_set(batch, TRIAL, "trial", Family::V4.key(), SetKind::Fixed(1));
            elements::add_with_only_expiration(batch, (TRIAL, "trial"), &[0; 4]);
        });
        if expiration.is_ok() {
            return Err(FenceError::unsupported(table::EXPIRATION_STEP));
        }
    }
    Ok(Features { layout, match_local, change_packets })
}

/// A warning for each feature that the kernel lacks. Empty if this process may not find that out.
#[must_use]
pub fn missing_features() -> Vec<String> {
    let tested = super::socket().and_then(|mut socket| {
        let first = first_layout(&mut socket)?;
        Ok(Extras::test(&mut socket, first).lacks())
    });
    match tested {
        Ok(lacks) => lacks,
        Err(error @ FenceError::Unsupported { .. }) => vec![format!("no fence: {error}")],
        Err(_) => Vec::new(),
    }
}

/// Tries a rule in each table of the layout that sees IP packets. `rule` gets the table's family.
fn try_rule(
    socket: &mut Socket,
    layout: Layout,
    rule: impl Fn(&mut Bytes, TableFamily),
) -> Result<(), Refusal> {
    let loopback = socket.device(LOOPBACK).unwrap_or_default();
    let (hook, device) = match layout {
        Layout::Netdev => (EGRESS, Some(loopback.as_str())),
        Layout::Ip => (PREROUTING, None),
    };
    for &family in layout.families().iter().filter(|family| **family != TableFamily::Arp) {
        try_table(socket, family, |batch| {
            table::new_chain(batch, TRIAL, &hook, "trial", device);
            rules::add_rule(batch, TRIAL, "trial", |list| rule(list, family));
        })?;
    }
    Ok(())
}

/// The kernel refuses the transaction if it lacks something that `fill` adds.
fn try_table(socket: &mut Socket, family: TableFamily, fill: impl FnOnce(&mut Batch)) -> Result<(), Refusal> {
    let mut batch = Batch::begin(None);
    batch.in_family(family, |batch| {
        plain::new_table(batch, TRIAL);
        fill(batch);
        table::delete_table(batch, TRIAL);
    });
    socket.commit(batch)
}
