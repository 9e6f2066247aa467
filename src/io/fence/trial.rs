//! Finds out what the kernel's nftables can do, by trying it. The kernel's version does not show that, because vendors
//! backport features.

use super::layout::{Features, Layout};
use super::socket::{Refusal, Socket};
use super::table::{self, Family};
use super::wire::{Batch, Bytes, TableFamily};
use super::{FenceError, plain, rules};
use crate::io::sys::netlink::LOOPBACK;
use rustix::io::Errno;

/// The table in which features are tried. The same transaction deletes it.
pub(crate) const TABLE: &str = "haclusterd-trial";
pub(crate) const CHAIN: &str = "trial";

/// Tests what a layout needs, and its [`Features`].
///
/// # Errors
/// If the kernel cannot have this layout.
pub(crate) fn test_layout(socket: &mut Socket, layout: Layout) -> Result<Features, FenceError> {
    let local = |list: &mut Bytes, _| rules::require_local(list, rules::DESTINATION);
    let change = rules::limit_to_one_hop;
    // A restarted daemon is in a hurry, and most kernels have both.
    let has_both = try_rule(socket, layout, |list, family| {
        local(list, family);
        change(list, family);
    })
    .is_ok();
    let match_local = has_both || try_rule(socket, layout, local).is_ok();
    let change_packets =
        has_both || !matches!(try_rule(socket, layout, change), Err(Refusal { errno: Errno::PERM, .. }));
    if !match_local {
        try_rule(socket, layout, |list, _| rules::pass_packet(list))?;
    }
    layout.tables().test_requirements(socket)?;
    Ok(Features { layout, match_local, change_packets })
}

/// Tries a rule in each table of the layout that sees IP packets. `rule` gets an address family that the table sees.
pub(crate) fn try_rule(
    socket: &mut Socket,
    layout: Layout,
    rule: impl Fn(&mut Bytes, Family),
) -> Result<(), Refusal> {
    let loopback = socket.device(LOOPBACK).unwrap_or_default();
    for &table in layout.tables().ip_families() {
        let family = if table.sees(Family::V4) { Family::V4 } else { Family::V6 };
        try_table(socket, table, |batch| {
            layout.tables().new_trial_chain(batch, &loopback);
            rules::add_rule(batch, TABLE, CHAIN, |list| rule(list, family));
        })?;
    }
    Ok(())
}

/// The kernel refuses the transaction if it lacks something that `fill` adds.
pub(crate) fn try_table(
    socket: &mut Socket,
    family: TableFamily,
    fill: impl FnOnce(&mut Batch),
) -> Result<(), Refusal> {
    let mut batch = Batch::begin(None);
    batch.in_family(family, |batch| {
        plain::new_table(batch, TABLE);
        fill(batch);
        table::delete_table(batch, TABLE);
    });
    socket.commit(batch)
}
